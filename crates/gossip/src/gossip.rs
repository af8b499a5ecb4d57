//! Finds other members with chitchat, and carries their counts and health over any chain of paths.
//! The only file that uses its types.
//!
//! A seed knows the other members, and they all learn of a new one within a round. Parts of a tier
//! that have lost each other meet again through the seeds. Each address found is sent a heartbeat
//! ([`super::core`]). Members that reach each other send their records directly. For the
//! others, each member has its record as a value here: see [`tidegate_tier::members::gossiped`].
//! chitchat does not decide who is alive.
//!
//! It would resolve seeds itself, with the system's resolver and once a minute, so we call
//! `gossip(addr)` with resolved addresses. Its task is restarted if it ends because of a bug or a
//! bad message. Reading order: `run`, `supervise`, the sealed transport.
//!
//! To detect a failure within a second, chitchat would need ten rounds a second, which costs more
//! than all the rest of the cluster.

use super::datagram::{DatagramKind, RejectReason};
use super::transport::ClusterTransport;
use super::virtual_network::VirtualSocket;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use chitchat::transport::{Socket, Transport};
use chitchat::{
    ChitchatConfig, ChitchatHandle, ChitchatId, ChitchatMessage, Deserializable as _,
    FailureDetectorConfig, Serializable as _, spawn_chitchat,
};
use std::collections::BTreeSet;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tidegate_runtime::clock::{WallClock, unix_nanos};
use tidegate_runtime::timers::sleep_about;
use tidegate_tier::members::view::{ClusterView, MemberState};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// For chitchat's failure detector, which only decides what is forgotten.
const PHI_THRESHOLD: f64 = 12.0;
const SAMPLES: usize = 20;
const MAX_INTERVALS: u32 = 20;

/// Dead members are contacted for this long, and are in digests for half of it.
const DEAD_KEPT: Duration = Duration::from_secs(60);

/// For chitchat, every start of an instance is a new member, except within one minute. Otherwise an
/// instance that crashes every second would fill all digests. The second start in a minute counts
/// as dead until it has sent more than the first.
const START_NANOS: u64 = 60_000_000_000;

/// The generation of this start for chitchat, in minutes. The members' own protocol uses a
/// generation in nanoseconds.
pub(super) fn generation(clock: &WallClock) -> u64 {
    unix_nanos(clock) / START_NANOS
}

/// How long chitchat keeps sending deleted values. It requires the setting, but we delete none.
const DELETED_KEPT: Duration = Duration::from_secs(3600);

/// A constant value, whose arrival reports a new member. Keys must start with an ASCII letter:
/// chitchat slices off the first byte and panics otherwise.
const KEY: &str = "member";

/// A member's record, in Base64 because values are text.
const RECORD_KEY: &str = "record";

/// The members to which a new record goes at once. chitchat's own rounds choose among all members,
/// of which few may be reachable.
const FAN_OUT: usize = 3;

/// Seeds that are contacted in one round while alone, and the time between rounds.
const SEEDS_PER_ROUND: usize = 5;
const ALONE_ROUND: Duration = Duration::from_millis(200);

/// While there are other members, one seed that is not a member is contacted this often.
const SEED_ROUND: Duration = Duration::from_secs(2);

/// Wait before a restart of the task, doubling up to the second value.
const RESTART_WAIT: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(5));

/// Opened gossip messages for chitchat. Shared, because a restarted task continues where the last
/// one stopped.
pub(super) type GossipInbox = Arc<Mutex<mpsc::Receiver<(SocketAddr, Vec<u8>)>>>;

pub(super) struct Gossip {
    pub(super) id: String,
    pub(super) cluster_id: String,
    /// The address that peers send to; it may change.
    pub(super) addr: watch::Receiver<SocketAddr>,
    pub(super) interval: watch::Receiver<Duration>,
    pub(super) transport: Arc<ClusterTransport>,
    pub(super) inbox: GossipInbox,
    pub(super) seeds: watch::Receiver<Arc<Vec<SocketAddr>>>,
    pub(super) view: watch::Receiver<Arc<ClusterView>>,
    /// Addresses of members, known ones included.
    pub(super) found: mpsc::Sender<SocketAddr>,
    /// The records of other members, and that of this one.
    pub(super) records: mpsc::Sender<Vec<u8>>,
    pub(super) own_record: watch::Receiver<Vec<u8>>,
    pub(super) cancel: CancellationToken,
}

enum ExitReason {
    /// The cluster stops.
    Cancelled,
    /// Our address or the interval has changed.
    Changed,
    /// The chitchat task failed to start, ended or panicked, with this error.
    Died(String),
}

impl Gossip {
    pub(super) async fn run(mut self) {
        // The cluster's other tasks end with this one, because no new members would be found.
        let _guard = self.cancel.clone().drop_guard();
        if let Some(socket) = &self.transport.virtual_socket {
            self.cancel.run_until_cancelled(self.report_neighbours(&**socket)).await;
            return;
        }
        let mut number = generation(&self.transport.clock);
        let mut wait = RESTART_WAIT.0;
        loop {
            let started_at = Instant::now();
            let end = match self.start(number).await {
                Ok(handle) => self.supervise(handle).await,
                Err(error) => ExitReason::Died(format!("{error:#}")),
            };
            // Restart with a higher generation, or chitchat would adopt its own old state from the
            // other members.
            number = generation(&self.transport.clock).max(number + 1);
            match end {
                ExitReason::Cancelled => return,
                ExitReason::Changed => continue,
                ExitReason::Died(error) => {
                    tidegate_runtime::error!(error, "gossip task ended, restarting it");
                }
            }
            self.transport.stats.restarts.fetch_add(1, Relaxed);
            if started_at.elapsed() > RESTART_WAIT.1 * 2 {
                wait = RESTART_WAIT.0;
            }
            tokio::select! {
                () = self.cancel.cancelled() => return,
                () = tokio::time::sleep(wait) => wait = (wait * 2).min(RESTART_WAIT.1),
            }
        }
    }

    /// Reports the addresses of possible members in the simulation, where chitchat does not run.
    async fn report_neighbours(&self, socket: &dyn VirtualSocket) {
        loop {
            for addr in socket.neighbours() {
                self.found.try_send(addr).ok();
            }
            let is_alone = self.view.borrow().is_alone();
            tokio::time::sleep(if is_alone { ALONE_ROUND } else { SEED_ROUND }).await;
        }
    }

    async fn start(&mut self, generation: u64) -> anyhow::Result<ChitchatHandle> {
        let addr = *self.addr.borrow_and_update();
        let interval = *self.interval.borrow_and_update();
        let config = ChitchatConfig {
            chitchat_id: ChitchatId::new(self.id.as_str(), generation, addr),
            cluster_id: self.cluster_id.clone(),
            gossip_interval: interval,
            listen_addr: addr,
            seed_nodes: Vec::new(),
            failure_detector_config: FailureDetectorConfig::new(
                PHI_THRESHOLD,
                SAMPLES,
                interval * MAX_INTERVALS,
                interval,
                DEAD_KEPT,
            ),
            marked_for_deletion_grace_period: DELETED_KEPT,
            catchup_callback: None,
            extra_liveness_predicate: None,
        };
        let transport = SealedTransport {
            transport: Arc::clone(&self.transport),
            inbox: Arc::clone(&self.inbox),
        };
        let value = vec![(KEY.to_owned(), "1".to_owned())];
        let handle = spawn_chitchat(config, value, &transport).await?;
        let found = self.found.clone();
        let report = move |event: chitchat::KeyChangeEvent<'_>| {
            // Called under chitchat's lock. If the queue is full, the members left out will send
            // heartbeats themselves.
            found.try_send(event.node.gossip_advertise_addr).ok();
        };
        let records = self.records.clone();
        let stats = Arc::clone(&self.transport.stats);
        let deliver = move |event: chitchat::KeyChangeEvent<'_>| {
            // What is not Base64 counts as a malformed record.
            if records.try_send(BASE64.decode(event.value).unwrap_or_default()).is_err() {
                stats.reject(RejectReason::Overflow);
            }
        };
        handle
            .with_chitchat(|chitchat| {
                chitchat.subscribe_event(KEY, report.clone()).forever();
                chitchat.subscribe_event(RECORD_KEY, deliver.clone()).forever();
            })
            .await;
        self.own_record.mark_changed();
        Ok(handle)
    }

    async fn supervise(&mut self, handle: ChitchatHandle) -> ExitReason {
        let mut terminated = pin!(handle.termination_watcher());
        let mut round = pin!(sleep_about(Duration::ZERO));
        let end = loop {
            tokio::select! {
                // First the stop, then the end of the task. The rest needs no order.
                biased;
                () = self.cancel.cancelled() => break ExitReason::Cancelled,
                result = &mut terminated => {
                    let error = result.err().map_or_else(|| "ended by itself".to_owned(), |error| format!("{error:#}"));
                    return ExitReason::Died(error);
                }
                Ok(()) = self.addr.changed() => break ExitReason::Changed,
                Ok(()) = self.interval.changed() => break ExitReason::Changed,
                Ok(()) = self.seeds.changed() => {}
                Ok(()) = self.own_record.changed() => {
                    self.spread_record(&handle).await;
                    continue;
                }
                () = &mut round => {}
            }
            let alone = self.view.borrow().is_alone();
            self.try_seeds(&handle, alone);
            self.compare_members(&handle).await;
            round.set(sleep_about(if alone { ALONE_ROUND } else { SEED_ROUND }));
        };
        // An error means that the task has already ended.
        drop(handle.shutdown().await);
        end
    }

    async fn spread_record(&self, handle: &ChitchatHandle) {
        let value = BASE64.encode(&*self.own_record.borrow());
        if !value.is_empty() {
            handle
                .with_chitchat(|chitchat| chitchat.self_node_state().set(RECORD_KEY, &value))
                .await;
            self.gossip_with_some(handle, |_| true);
        }
    }

    /// Begins a round of gossip with a few random members that are alive and whose addresses are
    /// wanted.
    fn gossip_with_some(&self, handle: &ChitchatHandle, is_wanted: impl Fn(&SocketAddr) -> bool) {
        let view = Arc::clone(&self.view.borrow());
        let received = view.members.iter().filter(|member| member.state == MemberState::Alive);
        let wanted = received.map(|member| member.addr).filter(is_wanted);
        for addr in fastrand::Rng::new().choose_multiple(wanted, FAN_OUT) {
            drop(handle.gossip(addr));
        }
    }

    /// Reports addresses that chitchat knows and that are not members, because a heartbeat may have
    /// been lost. In turn, chitchat learns of members that it has forgotten in a long
    /// partition, and that heartbeats have found again.
    async fn compare_members(&self, handle: &ChitchatHandle) {
        let known: BTreeSet<SocketAddr> = handle
            .with_chitchat(|chitchat| {
                let nodes = chitchat.node_states().keys();
                nodes.map(|id| id.gossip_advertise_addr).collect()
            })
            .await;
        self.gossip_with_some(handle, |addr| !known.contains(addr));
        let view = Arc::clone(&self.view.borrow());
        for addr in known {
            if !view.counting().any(|member| member.addr == addr) {
                self.found.try_send(addr).ok();
            }
        }
    }

    fn try_seeds(&mut self, handle: &ChitchatHandle, alone: bool) {
        let own = *self.addr.borrow();
        let view = Arc::clone(&self.view.borrow());
        let is_member = |addr: &SocketAddr| view.counting().any(|member| member.addr == *addr);
        let mut candidates: Vec<SocketAddr> = self.seeds.borrow_and_update().to_vec();
        candidates.retain(|addr| *addr != own && !is_member(addr));
        let mut rng = fastrand::Rng::new();
        rng.shuffle(&mut candidates);
        for addr in candidates.into_iter().take(if alone { SEEDS_PER_ROUND } else { 1 }) {
            // The termination watcher notices a closed queue.
            drop(handle.gossip(addr));
            // chitchat ignores instances with its own name, but they must learn of the conflict.
            self.found.try_send(addr).ok();
        }
    }
}

/// chitchat's transport, which is also its only socket.
#[derive(Clone)]
struct SealedTransport {
    transport: Arc<ClusterTransport>,
    inbox: GossipInbox,
}

/// The future that a method of chitchat's traits returns. The traits use a macro that boxes
/// futures, which is written out here.
type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = anyhow::Result<T>> + Send + 'a>>;

impl Transport for SealedTransport {
    fn open<'life0, 'async_trait>(
        &'life0 self,
        _listen_addr: SocketAddr,
    ) -> BoxFuture<'async_trait, Box<dyn Socket>>
    where
        'life0: 'async_trait,
        Self: 'async_trait,
    {
        let socket: Box<dyn Socket> = Box::new(self.clone());
        Box::pin(async move { Ok(socket) })
    }
}

impl Socket for SealedTransport {
    fn send<'life0, 'async_trait>(
        &'life0 mut self,
        to: SocketAddr,
        message: ChitchatMessage,
    ) -> BoxFuture<'async_trait, ()>
    where
        'life0: 'async_trait,
        Self: 'async_trait,
    {
        Box::pin(async move {
            let datagrams = self.transport.seal(DatagramKind::Gossip, &message.serialize_to_vec());
            self.transport.send(to, DatagramKind::Gossip, &datagrams);
            Ok(())
        })
    }

    /// Cancel-safe, as chitchat requires: taking a message from the queue is the last step.
    fn recv<'life0, 'async_trait>(
        &'life0 mut self,
    ) -> BoxFuture<'async_trait, (SocketAddr, ChitchatMessage)>
    where
        'life0: 'async_trait,
        Self: 'async_trait,
    {
        Box::pin(async move {
            let mut inbox = self.inbox.lock().await;
            loop {
                let Some((from, bytes)) = inbox.recv().await else {
                    // The cluster stops, and chitchat is stopped next. After an error, it would log
                    // a warning at every orderly stop.
                    return std::future::pending().await;
                };
                // Decoded in chitchat's own task, so that a panic in its decoder does not end the
                // socket's task.
                match ChitchatMessage::deserialize(&mut bytes.as_slice()) {
                    Ok(message) => return Ok((from, message)),
                    Err(_) => self.transport.stats.reject(RejectReason::Decode),
                }
            }
        })
    }
}

/// A message as chitchat writes it after reading it. `None` if it cannot read it.
#[cfg(test)]
pub(super) fn reencode(message: &[u8]) -> Option<Vec<u8>> {
    let read = ChitchatMessage::deserialize(&mut &*message).ok()?;
    Some(read.serialize_to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_that_crashes_all_the_time_is_one_member_a_minute() {
        let starts = (0..600).map(|second| {
            let clock: WallClock = Arc::new(move || Duration::from_secs(1_800_000_000 + second));
            generation(&clock)
        });
        assert_eq!(starts.collect::<BTreeSet<_>>().len(), 10);
    }
}

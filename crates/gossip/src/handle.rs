//! The handle of the cluster, for the rest of the program.

use super::budget::{QueryBudgets, QueryPurpose};
use super::core::{Core, CoreChannels, CountSink, DeferredNews, FactSource};
use super::error::ClusterError;
use super::gossip::Gossip;
use super::inquiry::{
    ClusterCommand, Inquiries, Inquiry, InquiryReply, Requester, UrgentInquiries,
};
use super::roll_call::RollCall;
use super::seeds::{AdvertisedAddress, SeedResolver, Seeds, is_own_address};
use super::settings::{Seed, Settings};
use super::signal::ChangeSignal;
use super::stats::{ClusterCollector, ClusterStats};
use super::transport::ClusterTransport;
use super::virtual_network::VirtualNetwork;
use std::fmt;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_runtime::clock::{WallClock, unix_nanos};
use tidegate_runtime::orders::Orders;
use tidegate_runtime::secret::Secret;
use tidegate_runtime::tasks::Tasks;
use tidegate_tier::members::own_record::OwnRecord;
use tidegate_tier::members::roster::{Attendance, SeedAddresses};
use tidegate_tier::members::view::ClusterView;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::time::timeout_at;

/// Opened gossip messages that may wait for chitchat, and records that it has delivered. More are
/// dropped and counted.
const GOSSIP_QUEUE: usize = 256;
/// Addresses that were found and wait for a heartbeat.
const FOUND_QUEUE: usize = 1024;
/// Commands that may wait besides the queries.
const COMMAND_QUEUE: usize = 256;

/// A goodbye takes some 20 ms. A stuck task must not delay the stop.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// The longest that a start waits for the members. An introduction takes two or three round trips.
const INTRODUCTION_TIMEOUT: Duration = Duration::from_millis(250);

/// This instance, as the other members see it.
#[derive(Clone)]
pub struct OwnInfo {
    /// `instance.name`: unique in the tier.
    pub name: String,
    /// Release of the binary, for display.
    pub release: String,
    /// Commit of the build; empty if unknown.
    pub commit: String,
    /// Wall clock, for datagrams and orders.
    pub clock: WallClock,
    /// The orders that the members share.
    pub orders: Orders,
    /// The socket of the old process that this one replaces. `None`: bind a new one.
    pub socket: Option<Arc<UdpSocket>>,
    /// Takes the place of UDP. `None` outside the simulation.
    pub network: Option<Arc<dyn VirtualNetwork>>,
}

/// Reads the addresses by which clients reach this instance, as far as it knows them.
pub type PublishedAddresses = Arc<dyn Fn() -> Vec<IpAddr> + Send + Sync>;

/// Connects the cluster with the pools.
#[derive(Clone)]
pub struct PoolSide {
    /// Reads what the pools count and observe here.
    pub facts: FactSource,
    /// Whether the facts are to go with a heartbeat.
    pub has_deferred: DeferredNews,
    /// Receives what the peers count.
    pub counts: CountSink,
    /// Serves the queries about held wills.
    pub urgent: UrgentInquiries,
    /// The addresses of this instance in the tier's name.
    pub published: PublishedAddresses,
}

pub(super) struct Inner {
    started_at: Instant,
    addr: watch::Receiver<SocketAddr>,
    view: watch::Receiver<Arc<ClusterView>>,
    commands: mpsc::Sender<ClusterCommand>,
    budgets: QueryBudgets,
    inquiries: Mutex<Option<mpsc::Receiver<Inquiry>>>,
    pub(super) changed: Arc<ChangeSignal>,
    seeds: watch::Sender<Vec<Seed>>,
    seed_addrs: watch::Receiver<Arc<Vec<SocketAddr>>>,
    seed_origins: watch::Receiver<SeedAddresses>,
    attendance: watch::Receiver<Arc<Attendance>>,
    interval: watch::Sender<Duration>,
    pub(super) transport: Arc<ClusterTransport>,
}

/// This instance's membership in the tier. Clones share it.
#[derive(Clone)]
pub struct Cluster {
    pub(super) inner: Arc<Inner>,
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("addr", &self.addr()).finish_non_exhaustive()
    }
}

impl Cluster {
    /// Binds the socket and starts the tasks. The end of `tasks` ends them without a goodbye.
    /// Unreachable peers are no error: the instance serves alone, and its view shows that.
    ///
    /// # Errors
    /// Invalid keys, or an address that cannot be bound.
    pub async fn spawn(
        settings: Settings,
        mut own: OwnInfo,
        seeds: SeedResolver,
        pools: PoolSide,
        tasks: &Tasks,
    ) -> Result<Self, ClusterError> {
        let (clock, socket) = (Arc::clone(&own.clock), own.socket.take());
        let Settings { bind, id, keys, .. } = &settings;
        let transport = match &own.network {
            Some(network) => {
                ClusterTransport::on_virtual_socket(network.bind(*bind), id, keys, clock)
            }
            None => ClusterTransport::bind(*bind, id, keys, clock, socket),
        }?;
        let advertised = AdvertisedAddress::new(&settings, transport.bound);
        let addr = advertised.find_first(&settings.seeds, &seeds).await;
        tidegate_runtime::info!(name = own.name, bound = %transport.bound, advertise = %addr, "listening for other instances");
        let startup = Startup { settings, own, addr, advertised, transport: Arc::new(transport) };
        // In a group of their own, because a task that ends by itself ends the others.
        Ok(startup.tasks(seeds, pools, &tasks.group()))
    }

    /// The tier as this instance sees it. The last value stays readable.
    pub fn view(&self) -> watch::Receiver<Arc<ClusterView>> {
        self.inner.view.clone()
    }

    /// Returns when the view has the records of all members, or a moment after the start if there
    /// are none, or one is silent.
    pub async fn introduced(&self) {
        let (deadline, mut view) = (self.inner.started_at + INTRODUCTION_TIMEOUT, self.view());
        drop(timeout_at(deadline.into(), view.wait_for(|view| view.is_introduced)).await);
    }

    /// Returns when it is known that the seeds name no other instance.
    pub async fn found_no_other_seeds(&self) {
        // The addresses are published after each seed, and their origins after the last one.
        let mut rounds = self.inner.seed_origins.clone();
        while rounds.changed().await.is_ok() && self.has_other_seeds() {}
    }

    /// The address that peers send to.
    pub fn addr(&self) -> SocketAddr {
        *self.inner.addr.borrow()
    }

    /// Whether there are seeds, and none of them has led to the address of another instance.
    pub fn awaits_seeds(&self) -> bool {
        let own = self.addr();
        !self.inner.seeds.borrow().is_empty()
            && self.inner.seed_addrs.borrow().iter().all(|addr| *addr == own)
    }

    /// Whether this instance's seeds name another instance than this one, or cannot be resolved.
    pub fn has_other_seeds(&self) -> bool {
        let seeds = Arc::clone(&self.inner.seed_addrs.borrow());
        if seeds.is_empty() {
            !self.inner.seeds.borrow().is_empty()
        } else {
            !seeds.iter().all(|seed| self.is_own(*seed))
        }
    }

    /// Which of the members that the seeds name are there.
    pub fn attendance(&self) -> Arc<Attendance> {
        Arc::clone(&self.inner.attendance.borrow())
    }

    fn is_own(&self, addr: SocketAddr) -> bool {
        is_own_address(addr, self.inner.transport.bound, self.addr())
    }

    fn roll_call(
        &self,
        seeds: watch::Receiver<SeedAddresses>,
        attendance: watch::Sender<Arc<Attendance>>,
        published: PublishedAddresses,
    ) -> RollCall {
        let cluster = self.clone();
        let is_own = Box::new(move |addr: SocketAddr| {
            // Behind NAT, a query to the own public address may never arrive.
            cluster.is_own(addr)
                || addr.port() == cluster.addr().port() && published().contains(&addr.ip())
        });
        let cluster = self.clone();
        let inquire = Box::new(move |addr: SocketAddr, text: String, timeout: Duration| {
            cluster.inquire(QueryPurpose::Progress, text, vec![addr], timeout).ok()
        });
        let own_addr = self.inner.addr.clone();
        RollCall { view: self.view(), own_addr, seeds, attendance, is_own, inquire }
    }

    /// A pool's facts have changed: they are pushed as soon as the gap allows. Returns when they
    /// were read. For any thread. Cancel-safe.
    pub async fn notify_change(&self) {
        self.inner.changed.raise_until_read().await;
    }

    /// A pool has a new claim: it is pushed at once. For any thread.
    pub fn notify_claim(&self) {
        self.inner.changed.claimed.notify_one();
    }

    /// Returns when the cluster's task has ended.
    pub async fn ended(&self) {
        self.inner.commands.closed().await;
    }

    /// Applies the keys, seeds and interval of new settings. Other changes need a restart.
    ///
    /// # Errors
    /// [`ClusterError::Keys`]: nothing was applied.
    pub fn configure(&self, settings: &Settings) -> Result<(), ClusterError> {
        // The first three need a restart, and `keys` has the content of `keys_file`.
        let Settings { id: _, bind: _, advertise: _, keys_file: _, keys, seeds, interval } =
            settings;
        self.set_keys(keys)?;
        self.inner.seeds.send_replace(seeds.clone());
        self.inner.interval.send_if_modified(|held| {
            let before = std::mem::replace(held, *interval);
            before != *interval
        });
        Ok(())
    }

    /// Applies only the keys of new settings.
    ///
    /// # Errors
    /// [`ClusterError::Keys`]: the former keys stay.
    pub(crate) fn set_keys(&self, keys: &[Secret]) -> Result<(), ClusterError> {
        Ok(self.inner.transport.keyring.replace(keys)?)
    }

    /// Sends a query to the members at these addresses. The channel closes when all have replied,
    /// or after `timeout`.
    ///
    /// # Errors
    /// [`ClusterError::Busy`].
    pub fn inquire(
        &self,
        purpose: QueryPurpose,
        text: String,
        to: Vec<SocketAddr>,
        timeout: Duration,
    ) -> Result<mpsc::Receiver<InquiryReply>, ClusterError> {
        let (replies, receiver) = mpsc::channel(to.len().max(1));
        let place = self.inner.budgets.take(purpose).ok_or(ClusterError::Busy)?;
        let requester = Requester { replies, _place: place };
        let command = ClusterCommand::Inquire { text, to, timeout, requester };
        let sent = self.inner.commands.try_send(command);
        sent.map(|()| receiver).map_err(|_| ClusterError::Busy)
    }

    /// The queries of other members. Only the first call returns them.
    pub async fn inquiries(&self) -> Option<mpsc::Receiver<Inquiry>> {
        self.inner.inquiries.lock().await.take()
    }

    /// The socket, to hand over to a new process. `None` if one has it.
    pub fn socket(&self) -> Option<Arc<UdpSocket>> {
        self.inner.transport.socket.load_full()
    }

    /// Without a socket, nothing is sent and received, because a new process does so. Returns it,
    /// for [`Self::resume`].
    pub fn release_socket(&self) -> Option<Arc<UdpSocket>> {
        self.inner.transport.socket.swap(None)
    }

    /// The new process has failed, so this one is the member again.
    pub fn resume(&self, socket: Option<Arc<UdpSocket>>) {
        self.inner.transport.socket.store(socket);
        // If the queue is full, the name is taken back within a minute.
        self.inner.commands.try_send(ClusterCommand::Resume).ok();
    }

    /// Publishes that this instance takes no new connections. Those it has are still counted.
    ///
    /// # Errors
    /// [`ClusterError::Busy`].
    pub fn announce_leaving(&self) -> Result<(), ClusterError> {
        self.inner
            .commands
            .try_send(ClusterCommand::AnnounceLeaving)
            .map_err(|_| ClusterError::Busy)
    }

    /// Sends this member's record to the members at these addresses now. Otherwise gossip finds
    /// them a little later.
    pub fn contact(&self, addrs: Vec<SocketAddr>) {
        self.inner.commands.try_send(ClusterCommand::Contact(addrs)).ok();
    }

    /// Publishes that all counts are zero, twice to all members, and ends the tasks. Returns when
    /// that is done, or after a second.
    pub async fn leave(&self) {
        let (done, confirmation) = oneshot::channel();
        let leave = async {
            if self.inner.commands.send(ClusterCommand::Leave(done)).await.is_ok() {
                // On an error the task was stopped in the meantime, and there is nothing to wait
                // for.
                drop(confirmation.await);
            }
        };
        // After a timeout, the peers detect the end within a second.
        drop(tokio::time::timeout(LEAVE_TIMEOUT, leave).await);
    }

    /// The counters.
    pub fn stats(&self) -> &ClusterStats {
        &self.inner.transport.stats
    }

    /// The counters and the members, for a registry.
    pub fn collector(&self) -> ClusterCollector {
        let stats = Arc::clone(&self.inner.transport.stats);
        ClusterCollector { stats, view: self.view(), attendance: self.inner.attendance.clone() }
    }
}

struct Startup {
    settings: Settings,
    own: OwnInfo,
    addr: SocketAddr,
    advertised: AdvertisedAddress,
    transport: Arc<ClusterTransport>,
}

impl Startup {
    fn own_record(&self, now: Instant) -> OwnRecord {
        let generation = unix_nanos(&self.transport.clock);
        let name = Arc::from(self.own.name.as_str());
        let own_record = OwnRecord::new(name, self.own.release.clone(), self.addr, generation, now);
        own_record.built_from(self.own.commit.clone())
    }

    #[expect(clippy::too_many_lines, reason = "only connects the channels of the four tasks")]
    fn tasks(self, resolver: SeedResolver, pools: PoolSide, tasks: &Tasks) -> Cluster {
        let cancel = &tasks.end;
        let now = tokio::time::Instant::now().into_std();
        let (commands, command_queue) = mpsc::channel(COMMAND_QUEUE + QueryBudgets::total());
        let (gossip_messages, inbox) = mpsc::channel(GOSSIP_QUEUE);
        let (records, gossiped) = mpsc::channel(GOSSIP_QUEUE);
        let (own_gossip, own_gossip_reader) = watch::channel(Vec::new());
        let (found, found_queue) = mpsc::channel(FOUND_QUEUE);
        let (seeds, seed_addrs) = watch::channel(Arc::new(Vec::new()));
        let (addr, own_addr) = watch::channel(self.addr);
        let alone = ClusterView::alone(self.own.name.as_str().into(), now);
        let (view, view_reader) = watch::channel(Arc::new(alone));
        let changed = Arc::new(ChangeSignal::default());
        let (origins, seed_origins) = watch::channel(SeedAddresses::default());
        let (attendance, attendance_reader) = watch::channel(Arc::default());

        let own_record = self.own_record(now);
        let (inquiries, received) =
            Inquiries::new(Arc::clone(&self.transport), commands.clone(), pools.urgent);
        let channels = CoreChannels {
            commands: command_queue,
            found: found_queue,
            addr: own_addr.clone(),
            seeds: seed_addrs.clone(),
            gossip_messages,
            gossiped,
            own_gossip,
            view,
            counts: pools.counts,
            has_deferred: pools.has_deferred,
            inquiries,
        };
        let core = Core::new(
            Arc::clone(&self.transport),
            own_record,
            pools.facts,
            Arc::clone(&changed),
            channels,
            self.own.orders,
        );
        let (interval, rounds) = watch::channel(self.settings.interval);
        let (seeds_tx, configured) = watch::channel(self.settings.seeds);
        let gossip = Gossip {
            id: self.own.name,
            cluster_id: self.settings.id,
            addr: own_addr.clone(),
            interval: rounds,
            transport: Arc::clone(&self.transport),
            inbox: Arc::new(Mutex::new(inbox)),
            seeds: seed_addrs.clone(),
            view: view_reader.clone(),
            found,
            records,
            own_record: own_gossip_reader,
            cancel: cancel.clone(),
        };
        let seeds = Seeds {
            configured,
            reloads: 0,
            resolver,
            addrs: seeds,
            origins,
            attendance: attendance_reader.clone(),
            advertised: self.advertised,
            own_addr: addr,
            view: view_reader.clone(),
            cancel: cancel.clone(),
        };
        tasks.spawn_to_completion(core.run(cancel.clone()));
        tasks.spawn_to_completion(gossip.run());
        tasks.spawn_to_completion(seeds.run());
        let cluster = Cluster {
            inner: Arc::new(Inner {
                started_at: now,
                addr: own_addr,
                view: view_reader,
                commands,
                budgets: QueryBudgets::new(),
                inquiries: Mutex::new(Some(received)),
                changed,
                seeds: seeds_tx,
                seed_addrs,
                seed_origins: seed_origins.clone(),
                attendance: attendance_reader,
                interval,
                transport: self.transport,
            }),
        };
        let roll_call = cluster.roll_call(seed_origins, attendance, pools.published);
        tasks.spawn_to_completion(roll_call.run(cancel.clone()));
        cluster
    }
}

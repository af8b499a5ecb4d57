//! The steps of a takeover, in the new and in the old process. The messages are in [`super::handover`].

use super::handover::{
    HandoverSocket, InheritedState, LINE_BYTES_MAX, NewProcess, OldProcess, OutgoingSockets,
    SocketRole,
};
use super::migration::{MigrationReceiver, MigrationSender};
use crate::admin;
use crate::app::history::MetricHistory;
use crate::app::lifecycle::Lifecycle;
use crate::app::reload::{Reloader, refused};
use crate::app::start::StartError;
use crate::app::systemd::service;
use crate::app::{bans, tier};
use crate::cluster::{Cluster, Seed};
use crate::config::Config;
use crate::log::recorder;
use crate::metrics::Metrics;
use crate::relay::POSITION_LAYOUT;
use crate::running::active_config::ReloadRequest;
use crate::running::pool_set::PoolSet;
use crate::running::tier::Tier;
use crate::tasks::Tasks;
use crate::wills::{SuccessorLink, Wills};
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;
use tidegate_tier::event::PoolEvent;
use tidegate_tier::health::snapshot::EndpointState;
use tidegate_tier::members::view::OLD_PROCESS_INFIX;
use tidegate_tier::orders::Order;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep};

/// How long a new process waits for its first probes before it takes over.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long it then waits for the keys of the wills that the old process holds. They were sent before, so it hardly ever does.
const KEYS_TIMEOUT: Duration = Duration::from_millis(500);

/// Events passed on for `tidegate events`.
const EVENTS_MAX: usize = 500;

const PREDECESSOR_POLL_INTERVAL: Duration = Duration::from_millis(250);

const API_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Makes the old process stop accepting when this one is ready, and applies its state. Returns operators' orders for the caller to apply.
pub(crate) async fn take_over(
    old_process: Option<OldProcess>,
    pools: &PoolSet,
    wills: &Arc<Wills>,
    (metrics, history): (&Metrics, &MetricHistory),
) -> Result<(Option<OldProcess>, Vec<Order>), StartError> {
    let Some(mut old_process) = old_process else {
        return Ok((None, Vec::new()));
    };
    let has_keys = old_process.link.take().map(|link| wills.link_predecessor(link));
    let serve = async {
        for running in &pools.now().current {
            // An error means that the pool has ended.
            drop(running.outage.clone().wait_for(Option::is_none).await);
        }
    };
    // A pool may have no working broker. The old process knows whether it has one.
    drop(tokio::time::timeout(PROBE_TIMEOUT, serve).await);
    let without = pools_without_a_broker(pools);
    let taking = tokio::task::spawn_blocking(move || old_process.take_over(without));
    let taken = taking.await.map_err(|error| StartError::Thread(io::Error::other(error)))?;
    let (old_process, inherited_state) = taken?;
    if let Some(has_keys) = has_keys.filter(|_| inherited_state.links_wills) {
        drop(tokio::time::timeout(KEYS_TIMEOUT, has_keys).await);
    } else {
        wills.unlink_predecessor();
    }
    metrics.inherit(&inherited_state.counters);
    recorder::resume(inherited_state.events);
    history.resume(&inherited_state.history);
    for (pool, endpoint, rest, why) in inherited_state.ejected {
        if let Some(running) = pools.load().get(&pool) {
            // If the queue is full, the pool has more important events.
            let ejected = PoolEvent::Ejected(endpoint, rest, why);
            running.pool.events().try_send(ejected).ok();
        }
    }
    Ok((Some(old_process), inherited_state.orders))
}

fn pools_without_a_broker(pools: &PoolSet) -> Vec<String> {
    let pools = pools.now();
    let out = pools.current.iter().filter(|running| running.outage.borrow().is_some());
    out.map(|running| running.pool.name().to_owned()).collect()
}

/// Reports that this process serves, starts to take over the connections, and opens the socket for the next takeover.
pub(crate) fn complete(
    old_process: Option<OldProcess>,
    migration_receiver: MigrationReceiver,
    config: &Config,
) -> Result<Option<HandoverSocket>, StartError> {
    if let Some(old_process) = old_process {
        migration_receiver.spawn(old_process.report_serving()?);
    }
    Ok(open(config))
}

fn open(config: &Config) -> Option<HandoverSocket> {
    let path = service::handover_path(&config.instance)?;
    let failed = |error| tracing::warn!(%error, path = %path.display(), "instance.handover: no new process can take over");
    HandoverSocket::open(&path).map_err(failed).ok()
}

/// Refuses reloads while a new process reads the file. Returns when no more requests can come.
async fn refuse_reloads(requests: &mut mpsc::Receiver<ReloadRequest>) {
    while let Some(ReloadRequest { reply, .. }) = requests.recv().await {
        let mistake = "a new process is taking over, with the file as it was when it started; try again in a moment";
        // The requester may have disconnected.
        reply.send(refused(vec![mistake.to_owned()])).ok();
    }
}

impl Reloader {
    /// `true`: the new process serves. Otherwise, nothing has changed.
    pub(crate) async fn hand_over(&mut self, stream: UnixStream) -> bool {
        match self.try_hand_over(stream).await {
            Ok(()) => true,
            Err(error) => {
                tracing::warn!(%error, "the new process has failed; this one continues");
                false
            }
        }
    }

    async fn try_hand_over(&mut self, stream: UnixStream) -> io::Result<()> {
        if !self.backend.is_ready() {
            let refuse = || NewProcess::refuse(stream, "it is shutting down");
            return tokio::task::spawn_blocking(refuse).await.map_err(io::Error::other)?;
        }
        let config = Arc::clone(&self.active_config.borrow());
        let (config, name) = (&config.config, config.config.instance.name.clone());
        let cluster = self.backend.tier.cluster().cloned();
        let outgoing = match self.outgoing_sockets(config) {
            Ok(outgoing) => outgoing,
            Err(error) => {
                // Without a reply, the new process would assume that this one has ended.
                let refuse = || {
                    NewProcess::refuse(
                        stream,
                        "it has no descriptors left for a copy of its sockets",
                    )
                };
                tokio::task::spawn_blocking(refuse).await.ok();
                return Err(error);
            }
        };
        let pools = self.backend.pools.clone();
        let has_brokers = move |name: &str| {
            let pools = pools.load();
            let running = pools.get(name);
            running.is_some_and(|running| running.outage.borrow().is_none())
        };
        let wills = Arc::clone(&self.listeners.wills);
        let handshake = move || NewProcess::handshake(stream, &name, outgoing, &wills, has_brokers);
        let new_process = tokio::select! {
            result = tokio::task::spawn_blocking(handshake) => result.map_err(io::Error::other)??,
            () = refuse_reloads(&mut self.requests) => return Err(io::ErrorKind::BrokenPipe.into()),
        };
        self.listeners.pause();
        self.admin.pause();
        let gossip = cluster.as_ref().and_then(|cluster| cluster.exchange_socket(None));
        let inherited_state = self.inherited_state();
        let serving = tokio::task::spawn_blocking(move || new_process.hand_over(inherited_state));
        let served = serving.await.unwrap_or_else(|error| Err(io::Error::other(error)));
        let mut new_process = match served {
            Ok(new_process) => new_process,
            Err(error) => {
                if let Some(cluster) = &cluster {
                    cluster.exchange_socket(gossip);
                }
                self.listeners.resume();
                self.reopen_api(&config.admin).await;
                return Err(error);
            }
        };
        let registries = self.pool_deps.registries.clone();
        let adopter = self.listeners.adopter();
        let exported = self.pass_on_wills(new_process.link.take(), cluster.is_none());
        self.migration_sender =
            Some(MigrationSender::new(new_process, registries, adopter, exported));
        tracing::info!("new process took over; draining the connections that cannot be moved");
        // If the new process dies, the next one can bind the addresses.
        self.listeners.close();
        (self.handover_socket, self.admin_socket) = (None, None);
        Ok(())
    }

    /// Keeps the holds of this process within reach of their clients. Returns them if they have to move for that.
    fn pass_on_wills(&self, link: Option<SuccessorLink>, is_alone: bool) -> Option<Arc<Wills>> {
        let wills = Arc::clone(&self.listeners.wills);
        let Some(link) = link else {
            // An earlier release reports no comebacks to pass on.
            wills.unlink_predecessor();
            return is_alone.then_some(wills);
        };
        self.pool_deps.tasks.spawn(link.run());
        None
    }

    /// Copies of the sockets that the new process gets.
    fn outgoing_sockets(&self, config: &Config) -> io::Result<OutgoingSockets> {
        let mut outgoing = OutgoingSockets::default();
        self.listeners.copy_sockets_to(&mut outgoing)?;
        if let Some(socket) = &self.admin_socket {
            outgoing.add(SocketRole::Admin, config.admin.bind, socket)?;
        }
        let gossip = self.backend.tier.cluster().and_then(Cluster::socket);
        if let (Some(socket), Some(settings)) = (gossip, &config.cluster) {
            outgoing.add(SocketRole::Gossip, settings.bind, &socket)?;
        }
        Ok(outgoing)
    }

    fn inherited_state(&self) -> InheritedState {
        let now = Instant::now().into_std();
        let mut ejected = Vec::new();
        for running in &self.backend.pools.load().current {
            for view in &running.pool.snapshot().borrow().endpoints {
                if let (EndpointState::Ejected, Some(until)) = (view.state, view.until) {
                    let rest = until.saturating_duration_since(now);
                    ejected.push((
                        running.pool.name().to_owned(),
                        view.id(),
                        rest,
                        view.why.clone(),
                    ));
                }
            }
        }
        let mut state = InheritedState {
            orders: Vec::clone(&self.backend.tier.orders.now().all),
            ejected,
            counters: self.backend.metrics.encode(),
            events: recorder::after(0, EVENTS_MAX),
            history: String::new(),
            position_layout: POSITION_LAYOUT,
            passes_wills: true,
            links_wills: true,
        };
        // The history gets the bytes that are left in the message.
        let rest = serde_json::to_vec(&state).map_or(usize::MAX, |rest| rest.len());
        state.history = self.backend.history.export(LINE_BYTES_MAX.saturating_sub(rest));
        state
    }

    /// Tries until it succeeds, because only the admin API shows the state of this instance.
    async fn reopen_api(&mut self, settings: &admin::Settings) {
        while let Some(socket) = &self.admin_socket {
            match self.start_api(settings, socket) {
                Ok(started) => {
                    self.admin = started;
                    return;
                }
                Err(error) => tracing::error!(%error, "cannot restart the admin API"),
            }
            sleep(API_RETRY_INTERVAL).await;
        }
    }

    /// Serves the remaining connections, and drains them once `drain_signal` is ready. The cluster counts them under another name.
    pub(crate) async fn serve_remaining(
        &mut self,
        lifecycle: &Lifecycle,
        drain_signal: impl Future<Output = ()>,
    ) {
        let tasks = Tasks::default();
        let cluster = self.join_as_old_process(&tasks).await;
        let over = self.active_config.borrow().config.instance.handover_drain;
        let sender = self.migration_sender.take();
        let all_moved = Notify::new();
        let migrate = async {
            let Some(mut sender) = sender else {
                return std::future::pending().await;
            };
            sender.move_all().await;
            all_moved.notify_one();
            sender.run().await;
        };
        let close_remaining = async {
            // Only the connections that could not move are paced.
            all_moved.notified().await;
            lifecycle.close_remaining(over).await;
            // Without a cluster, the holds of a still older process are only found through this one.
            while cluster.is_none() && self.listeners.wills.has_predecessor() {
                sleep(PREDECESSOR_POLL_INTERVAL).await;
            }
        };
        let end = async {
            tokio::select! {
                () = close_remaining => {}
                () = drain_signal => lifecycle.finish().await,
            }
        };
        // Connections on their way count as open, so this does not end before they have arrived.
        tokio::select! {
            () = end => {}
            () = migrate => {}
        }
        if let Some(cluster) = cluster {
            cluster.leave().await;
        }
        tasks.end.cancel();
    }

    /// Joins the cluster as a member that leaves, with the new process as a seed.
    async fn join_as_old_process(&self, tasks: &Tasks) -> Option<Cluster> {
        let mut config = self.active_config.borrow().config.clone();
        let mut settings = config.cluster.clone()?;
        let new_process = self.backend.tier.cluster()?.addr();
        let seed = Seed::Host { host: new_process.ip().to_string(), port: new_process.port() };
        settings.seeds.insert(0, seed);
        settings.bind.set_port(0);
        settings.advertise = None;
        // Names have at most 64 characters, and there may be several old processes.
        let name: String = config.instance.name.chars().take(55).collect();
        config.instance.name = format!("{name}{OLD_PROCESS_INFIX}{:04x}", fastrand::u16(..));
        let (pool_deps, pools) = (&self.pool_deps, &self.backend.pools);
        let joined = tier::join(
            settings,
            &config,
            (pools, &self.listeners),
            &pool_deps.resolver,
            (self.backend.tier.orders.clone(), None),
            tasks,
        );
        let cluster = match joined.await {
            Ok(cluster) => cluster,
            Err(error) => {
                tracing::warn!(%error, "cannot report the remaining connections to the other members");
                return None;
            }
        };
        let api: Arc<dyn admin::AdminBackend> = Arc::clone(&self.backend) as _;
        tier::serve_queries(Some(&cluster), &api, tasks).await;
        // The cluster's bans now arrive here. They also apply to the remaining connections.
        let tier = Tier::new(self.backend.tier.orders.clone(), cluster.clone());
        self.bans.end.cancel();
        let _until_the_end = bans::start(&tier, &self.listeners, &self.backend.clients, pool_deps);
        // This fails if the cluster's queue is full, and does no harm.
        cluster.announce_leaving().ok();
        for running in &pools.now().current {
            tier::connect(running, &tier);
        }
        Some(cluster)
    }
}

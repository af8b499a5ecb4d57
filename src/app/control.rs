//! The control thread: runs pools, discovery, health, cluster, reloads and the lifecycle of the instance.

use super::api::InstanceBackend;
use super::api::clients::LiveClients;
use super::bans;
use super::history::MetricHistory;
use super::lifecycle::{InstancePhase, Lifecycle};
use super::listeners::{ListenerSet, PreparedListeners};
use super::reload::{self, Reloader};
use super::signals::{ReceivedSignals, SignalHandlers};
use super::start::StartError;
use super::systemd::notify;
use super::systemd::service::ReloadSocket;
use super::tier;
use super::upgrade::handover::OldProcess;
use super::upgrade::migration::MigrationReceiver;
use super::upgrade::takeover;
use super::watch::certificates::CertificateWatch;
use super::watch::config_file::ConfigDrift;
use crate::admin;
use crate::clock::system_clock;
use crate::closing::Closer;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::discovery::Resolver;
use crate::metrics::Metrics;
use crate::orders::Orders;
use crate::running::active_config::{ActiveConfig, ReloadRequest};
use crate::running::limits::ResourceLimits;
use crate::running::orders::file::{OrderFile, StoreErrorCollector};
use crate::running::own_sockets::OwnSockets;
use crate::running::pool_set::{PoolSet, Pools};
use crate::running::pools::PoolDependencies;
use crate::running::tier::Tier;
use crate::tasks::Tasks;
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use std::io;
use std::net::{TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

pub(crate) struct Control {
    pub(crate) config: Config,
    pub(crate) metrics: Metrics,
    pub(crate) phase: watch::Sender<InstancePhase>,
    /// Path and digest of the configuration file. `None`: the instance is embedded in another program, and has no handlers either.
    pub(crate) file: Option<(PathBuf, u64)>,
    pub(crate) handlers: Option<SignalHandlers>,
    pub(crate) drain: CancellationToken,
    pub(crate) stop: CancellationToken,
    pub(crate) admin_socket: TcpListener,
    /// The old process, which serves until this one does, and the gossip socket inherited from it.
    pub(crate) old_process: Option<OldProcess>,
    pub(crate) gossip: Option<UdpSocket>,
    /// They start to accept once there are pools.
    pub(crate) prepared: PreparedListeners,
    pub(crate) listeners: ListenerSet,
    pub(crate) limits: ResourceLimits,
    pub(crate) history: Arc<MetricHistory>,
}

/// Most reloads that can wait. One takes milliseconds.
const RELOADS_MAX: usize = 8;

/// Why operators' orders could not be written to their file, updated after each attempt.
type StoreErrorReceiver = watch::Receiver<Option<String>>;

type StartResult = Result<Arc<InstanceBackend>, StartError>;

struct ControlLoop {
    signals: ReceivedSignals,
    lifecycle: Lifecycle,
    drain: CancellationToken,
    stop: CancellationToken,
    /// Ends after the cluster has announced that this instance leaves.
    cluster: Tasks,
    reloader: Reloader,
    reload_socket: Option<ReloadSocket>,
}

impl Control {
    /// Starts the thread and waits until connections are accepted.
    pub(crate) fn start(self) -> Result<(JoinHandle<()>, Arc<InstanceBackend>), StartError> {
        let (report, started) = sync_channel::<StartResult>(1);
        let thread = std::thread::Builder::new()
            .name("tidegate-control".into())
            .spawn(move || self.run(&report))
            .map_err(StartError::Thread)?;
        let lost = |_gone| StartError::Thread(io::ErrorKind::BrokenPipe.into());
        let backend = started.recv().map_err(lost)??;
        Ok((thread, backend))
    }

    fn run(self, report: &SyncSender<StartResult>) {
        // When this thread ends, the instance stops, even after a panic.
        let _stop_on_exit = self.stop.clone().drop_guard();
        let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => {
                report.send(Err(StartError::Thread(error))).ok();
                return;
            }
        };
        runtime.block_on(async {
            match self.build().await {
                Err(error) => {
                    report.send(Err(error)).ok();
                }
                Ok(running) => {
                    report.send(Ok(Arc::clone(&running.reloader.backend))).ok();
                    running.serve().await;
                }
            }
        });
        // A file system that hangs must not delay the exit.
        runtime.shutdown_timeout(Duration::from_secs(1));
    }

    async fn build(mut self) -> Result<ControlLoop, StartError> {
        let handlers = self.handlers.take();
        let takes_over = self.old_process.is_some();
        let former = (self.old_process.take(), self.gossip.take());
        let (config, metrics) = (&self.config, &self.metrics);
        let (path, digest) = self.file.clone().unzip();
        let active_config = watch::Sender::new(ActiveConfig::new(config, digest));
        let pool_deps = self.pool_dependencies(&active_config);
        let signals = ReceivedSignals::start(handlers, &pool_deps.tasks);
        let cluster = Tasks::default();
        let pools = PoolSet::default();
        pools.register(metrics, Arc::clone(&self.listeners.wills));
        let tasks = (&pool_deps, &cluster);
        let (tier, store_error, old_process) = tokio::select! {
            biased;
            // A process that took over only to drain would leave no instance.
            () = signals.stops(1), if takes_over => return Err(StartError::Stopped),
            joined = self.join(&pools, path.as_deref(), former, tasks) => joined?,
        };
        let (reloads, requests) = mpsc::channel(RELOADS_MAX);
        let backend = self.backend(&pools, (&tier, store_error), &active_config, &reloads);
        let mut listeners = self.listeners;
        listeners.commit(self.prepared, config, &pools);
        let lifecycle = Lifecycle {
            backend: Arc::clone(&backend),
            phase: self.phase,
            registries: pool_deps.registries.clone(),
            stop_accepting: listeners.stop_accepting.clone(),
        };
        backend.start_tasks(path.clone(), Arc::clone(&self.limits.memory), &pool_deps.tasks);
        let api: Arc<dyn admin::AdminBackend> = Arc::<InstanceBackend>::clone(&backend);
        tier::serve_queries(tier.cluster(), &api, &cluster).await;
        let admin_socket = self.admin_socket.try_clone().map_err(StartError::Thread)?;
        let admin = admin::start(config.admin.clone(), api, self.admin_socket)
            .map_err(StartError::Admin)?;
        let (adopter, stop) = (listeners.adopter(), self.stop.clone());
        let migration_receiver = MigrationReceiver { adopter, backend: Arc::clone(&backend), stop };
        let handover_socket = takeover::complete(old_process, migration_receiver, config)?;
        listeners.store_in_systemd();
        let reload_socket =
            path.as_ref().and_then(|_| ReloadSocket::open(&reloads, &pool_deps.tasks));
        let reloader = Reloader {
            bans: bans::start(&tier, &listeners, &backend.clients, &pool_deps),
            path,
            active_config,
            listeners,
            limits: self.limits,
            pool_deps,
            admin,
            admin_socket: Some(admin_socket),
            handover_socket,
            migration_sender: None,
            backend,
            requests,
            certificates: CertificateWatch::new(),
            counts: reload::ReloadCounts::register(metrics),
        };
        Ok(ControlLoop {
            signals,
            lifecycle,
            drain: self.drain,
            stop: self.stop,
            cluster,
            reloader,
            reload_socket,
        })
    }

    fn backend(
        &self,
        pools: &PoolSet,
        (tier, store_error): (&Tier, Option<StoreErrorReceiver>),
        active_config: &watch::Sender<Arc<ActiveConfig>>,
        reloads: &mpsc::Sender<ReloadRequest>,
    ) -> Arc<InstanceBackend> {
        let (config, listeners) = (&self.config, &self.listeners);
        let worker_slots: Arc<[_]> = listeners.worker_slots.as_slice().into();
        let closer = Arc::new(Closer::new(
            Arc::clone(&worker_slots),
            pools.clone(),
            Arc::clone(&listeners.active),
            active_config.subscribe(),
            Arc::clone(&listeners.wills),
        ));
        closer.register(&self.metrics);
        let clients = Arc::new(LiveClients {
            instance: config.instance.name.clone(),
            worker_slots,
            pools: pools.clone(),
            closer: Arc::clone(&closer),
        });
        Arc::new(InstanceBackend {
            name: config.instance.name.clone(),
            started: tokio::time::Instant::now(),
            phase: self.phase.subscribe(),
            active_config: active_config.subscribe(),
            metrics: self.metrics.clone(),
            pools: pools.clone(),
            tier: tier.clone(),
            store_error,
            listeners: Arc::clone(&listeners.active),
            reloads: self.file.as_ref().map(|_| reloads.clone()),
            file_differs: ConfigDrift::register(&self.metrics),
            closer,
            clients,
            connection_limit: Arc::clone(&self.limits.connection_limit),
            history: Arc::clone(&self.history),
            problems: Mutex::default(),
        })
    }

    /// Starts the pools, restores operators' orders and joins the cluster. When this returns, the old process has stopped accepting.
    async fn join(
        &self,
        pools: &PoolSet,
        path: Option<&Path>,
        (old_process, socket): (Option<OldProcess>, Option<UdpSocket>),
        (pool_deps, tasks): (&PoolDependencies, &Tasks),
    ) -> Result<(Tier, Option<StoreErrorReceiver>, Option<OldProcess>), StartError> {
        let config = &self.config;
        let configured = config.pools.iter();
        pools.store(Pools {
            current: configured.map(|settings| pool_deps.start(config, settings)).collect(),
            leaving: Vec::new(),
        });
        let (old_process, inherited_orders) = takeover::take_over(
            old_process,
            pools,
            &self.listeners.wills,
            (&self.metrics, &self.history),
        )
        .await?;
        let file = OrderFile::of(config, path);
        let mut stored = file.as_ref().map(OrderFile::read).unwrap_or_default();
        stored.orders.extend(inherited_orders);
        let name = &config.instance.name;
        let orders = Orders::new(name, Vec::new(), system_clock());
        orders.restore(stored.orders, &stored.lifted);
        let tier = if let Some(settings) = &config.cluster {
            let former = (orders.clone(), socket);
            let (settings, resolver) = (settings.clone(), &pool_deps.resolver);
            let counted = (pools, &self.listeners);
            let joined = tier::join(settings, config, counted, resolver, former, tasks);
            let cluster = joined.await.map_err(|error| StartError::Cluster(Box::new(error)))?;
            self.metrics.collector(Box::new(cluster.collector()));
            if old_process.is_some() {
                tier::wait_for_members(&cluster).await;
            }
            Tier::new(orders, cluster)
        } else {
            tasks.spawn(orders.clone().expire());
            Tier::alone(orders, name)
        };
        let store_error = file.map(|file| {
            let (store_error, failures) = watch::channel(None);
            tasks.spawn(file.store_changes(tier.orders.view(), store_error));
            self.metrics.collector(Box::new(StoreErrorCollector(failures.clone())));
            failures
        });
        for running in &pools.now().current {
            tier::connect(running, &tier);
            running.wait_for_fixed_endpoints().await;
        }
        Ok((tier, store_error, old_process))
    }

    fn pool_dependencies(
        &self,
        active_config: &watch::Sender<Arc<ActiveConfig>>,
    ) -> PoolDependencies {
        let worker_slots = self.listeners.worker_slots.iter();
        let own = self.prepared.addrs(&[]).into_iter();
        PoolDependencies {
            resolver: Arc::new(ArcSwap::from_pointee(Resolver::new(&self.config.dns))),
            own: OwnSockets::new(own.chain(self.admin_socket.local_addr())),
            registries: worker_slots.map(|worker_slot| Arc::clone(&worker_slot.registry)).collect(),
            active_config: active_config.subscribe(),
            tasks: Tasks { end: self.stop.child_token(), ..Tasks::default() },
        }
    }
}

impl ControlLoop {
    async fn serve(mut self) {
        let cluster = self.reloader.backend.tier.cluster().cloned();
        let handles_signals = self.reloader.path.is_some();
        let is_replaced = tokio::select! {
            () = self.stop.cancelled() => false,
            () = until_drained(&self.lifecycle, (&self.signals, handles_signals), &self.drain, cluster.as_ref()) => false,
            () = self.reloader.run(self.signals.clone()) => true,
            () = feed_watchdog(handles_signals, || true) => false,
        };
        if is_replaced {
            // The new process has this instance's name, its sockets and the admin API.
            self.cluster.end.cancel();
            self.serve_remaining(handles_signals).await;
            self.stop.cancel();
            return;
        }
        // Connections are closed first, because the final message to the cluster reports none.
        self.stop.cancel();
        if let Some(cluster) = cluster {
            cluster.leave().await;
        }
        self.cluster.end.cancel();
        self.reloader.admin.stop();
    }

    /// Serves the remaining connections. One signal, even before the takeover, closes them as in a drain, a second one at once.
    async fn serve_remaining(&mut self, handles_signals: bool) {
        let Self { signals, lifecycle, drain, stop, reloader, .. } = self;
        let was_signalled = !reloader.backend.is_ready();
        let first_signal = || async {
            if !was_signalled {
                tokio::select! {
                    () = drain.cancelled() => {}
                    () = signals.stops(1) => {}
                }
            }
        };
        let at_once = async {
            first_signal().await;
            if self
                .reload_socket
                .as_ref()
                .is_some_and(|reload_socket| !reload_socket.is_listening())
            {
                // systemd waits for this process to end before it starts another one, and clients wait for that.
                tracing::warn!("the new process has ended: stopping at once for a restart");
                return;
            }
            signals.stops(2).await;
        };
        let is_watched = || !self.reload_socket.as_ref().is_some_and(ReloadSocket::is_replaced);
        tokio::select! {
            () = stop.cancelled() => {}
            () = reloader.serve_remaining(lifecycle, first_signal()) => {}
            () = at_once => {}
            () = feed_watchdog(handles_signals, is_watched) => {}
        }
    }
}

/// Waits for a signal or `Instance::drain`, then drains. A second signal ends the drain.
async fn until_drained(
    lifecycle: &Lifecycle,
    (signals, handles_signals): (&ReceivedSignals, bool),
    drain: &CancellationToken,
    cluster: Option<&Cluster>,
) {
    tokio::select! {
        () = drain.cancelled() => {}
        () = signals.stops(1) => {}
    }
    if handles_signals {
        notify::stopping();
    }
    if let Some(cluster) = cluster
        && let Err(error) = cluster.announce_leaving()
    {
        tracing::warn!(%error, "cannot announce to the other members that this instance leaves");
    }
    tokio::select! {
        () = lifecycle.drain() => {}
        () = signals.stops(2) => {
            tracing::warn!(connections = lifecycle.open(), "second signal: stopping at once");
        }
    }
    lifecycle.stopping();
}

/// Runs forever. Does nothing for an instance embedded in another program.
async fn feed_watchdog(handles_signals: bool, is_watched: impl Fn() -> bool) {
    if !handles_signals {
        return std::future::pending().await;
    }
    notify::feed_watchdog(is_watched).await;
}

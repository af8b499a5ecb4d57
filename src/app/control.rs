//! Starts the parts that the control thread runs: pools, cluster, closer, admin API, reloads and
//! upgrades.

use super::assembly::Assembly;
use super::start::StartError;
use crate::admin::AdminApi;
use crate::admin::history::MetricHistory;
use crate::admin::instance::InstanceBackend;
use crate::admin::members::serve_members;
use crate::admin::problem_log::log_problems;
use crate::config::Config;
use crate::process::admin_server::AdminServer;
use crate::process::control_loop::{ChangeLoop, ControlLoop, Shutdown};
use crate::process::handover::{KeptState, OldProcess};
use crate::process::listener_set::{ListenerSet, PreparedListeners};
use crate::process::reload::{ReloadCounts, Reloader};
use crate::process::side_servers::{SideServers, SideSockets, SideSources};
use crate::process::signals::{ReceivedSignals, SignalHandlers};
use crate::process::systemd::service::{self, ReloadSocket};
use crate::process::upgrade::takeover;
use crate::process::watch::config_file;
use crate::process::watch::schedule::FileWatch;
use crate::running::active_config::{ActiveConfig, ConfigDrift, ReloadRequest};
use crate::running::cluster_link::ClusterLink;
use crate::running::limits::ResourceLimits;
use crate::running::memory::BufferWatch;
use crate::running::old_members::{self, OldMemberClients};
use crate::running::old_processes::OldProcesses;
use crate::running::orders::file::{OrderFile, StoreErrorCollector, StoreState};
use crate::running::own_sockets::OwnSockets;
use crate::running::phase::InstancePhase;
use crate::running::pool_set::PoolSet;
use crate::running::pools::PoolDependencies;
use crate::running::tier::Tier;
use crate::running::watched_files::{FileWatchHandle, FileWatchLink};
use arc_swap::ArcSwap;
use std::io;
use std::net::{TcpListener, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;
use std::time::Duration;
use tidegate_brokers::discovery::Resolver;
use tidegate_runtime::clock::system_clock;
use tidegate_runtime::metrics::Metrics;
use tidegate_runtime::orders::Orders;
use tidegate_runtime::priority::CONTROL_THREAD;
use tidegate_runtime::tasks::{TaskThread, Tasks};
use tidegate_runtime::timers;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

pub(crate) struct Control {
    pub(crate) config: Config,
    pub(crate) metrics: Metrics,
    pub(crate) phase: watch::Sender<InstancePhase>,
    /// Path and digest of the configuration file. `None`: the instance is embedded in another
    /// program, and has no handlers either.
    pub(crate) file: Option<(PathBuf, u64)>,
    pub(crate) handlers: Option<SignalHandlers>,
    pub(crate) drain: CancellationToken,
    pub(crate) stop: CancellationToken,
    pub(crate) admin_socket: TcpListener,
    /// The old process, which serves until this one does, and the gossip socket inherited from it.
    pub(crate) old_process: Option<OldProcess>,
    pub(crate) gossip: Option<UdpSocket>,
    pub(crate) side_sockets: SideSockets,
    /// The bound listeners, which start to accept once there are pools.
    pub(crate) prepared: PreparedListeners,
    pub(crate) listeners: ListenerSet,
    pub(crate) limits: ResourceLimits,
    pub(crate) history: Arc<MetricHistory>,
}

/// Most reloads that can wait. One takes milliseconds.
const RELOADS_MAX: usize = 8;

/// Why operators' orders could not be written to their file, updated after each attempt.
type StoreStateReceiver = watch::Receiver<StoreState>;

type StartResult = Result<(PoolSet, Tier), StartError>;

/// The pools and the tier, on which all other parts build.
struct Joined {
    link: ClusterLink,
    tier: Tier,
    store_state: Option<StoreStateReceiver>,
    kept: Option<KeptState>,
}

/// The channels between the admin API, the watches on files, and the reloads.
struct ConfigChannels {
    active: watch::Sender<Arc<ActiveConfig>>,
    drift: ConfigDrift,
    reloads: mpsc::Sender<ReloadRequest>,
    files: FileWatchHandle,
}

impl Control {
    /// Starts the thread and waits until connections are accepted.
    pub(crate) fn start(self) -> Result<(JoinHandle<()>, PoolSet, Tier), StartError> {
        let (report, started) = sync_channel::<StartResult>(1);
        let thread = std::thread::Builder::new()
            .name(CONTROL_THREAD.into())
            .spawn(move || self.run(&report))
            .map_err(StartError::Thread)?;
        let lost = |_gone| StartError::Thread(io::ErrorKind::BrokenPipe.into());
        let (pools, tier) = started.recv().map_err(lost)??;
        Ok((thread, pools, tier))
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
            match Box::pin(self.build()).await {
                Err(error) => {
                    report.send(Err(error)).ok();
                }
                Ok(running) => {
                    let Reloader { pools, tier, .. } = &running.changes.reloader;
                    report.send(Ok((pools.clone(), tier.clone()))).ok();
                    Box::pin(running.serve()).await;
                }
            }
        });
        // A file system that hangs must not delay the exit.
        runtime.shutdown_timeout(Duration::from_secs(1));
    }

    async fn build(mut self) -> Result<ControlLoop, StartError> {
        timers::start().map_err(StartError::Thread)?;
        let (path, digest) = self.file.clone().unzip();
        let active = watch::Sender::new(ActiveConfig::new(&self.config, digest));
        let assembly = self.assembly(&active);
        let (tasks, cluster_tasks) = (assembly.pool_deps.tasks.clone(), Tasks::default());
        let signals = ReceivedSignals::start(self.handlers.take(), &tasks);
        let takes_over = self.old_process.is_some();
        let (joined, side) = tokio::select! {
            biased;
            // A process that took over only to drain would leave no instance.
            () = signals.stops(1), if takes_over => return Err(StartError::Stopped),
            joined = self.join(&assembly, &cluster_tasks) => joined?,
        };
        let Joined { link, tier, store_state, kept } = joined;
        let pools = assembly.pools.clone();
        let closer_thread =
            TaskThread::start("tidegate-closer", &tasks).map_err(StartError::Thread)?;
        let closer = assembly.start_closer(&closer_thread.tasks);
        let (channels, requests, loads) = self.open_channels(active);
        self.start_watches(&assembly, &channels, kept.as_ref());
        let backend = assembly.backend(&tier, &closer);
        let api = self.start_api(backend, store_state, &channels, &assembly.duties)?;
        let lifecycle = assembly.lifecycle(&tier, &closer);
        let mut upgrader = assembly.upgrader(link, &tier, Arc::clone(&closer));
        // Before the first accept: banned clients already wait in the queues of inherited sockets.
        let bans = assembly.bans(&tier, Arc::clone(&closer));
        bans.enforce_known();
        let mut listeners = self.listeners;
        listeners.commit(self.prepared, &self.config, &pools);
        let records =
            kept.map(|kept| kept.serve(&listeners, &pools, &closer, channels.active.subscribe()));
        let record_thread = records.transpose().map_err(StartError::Thread)?;
        bans.start(&closer.tasks);
        if let Some(cluster) = tier.cluster() {
            serve_members(cluster, &api, &cluster_tasks).await;
            tasks.spawn(old_members::reload(cluster));
        }
        let admin = AdminServer::start(&self.config.admin, &api, self.admin_socket)
            .map_err(StartError::Admin)?;
        let receiver = assembly.migration_receiver(listeners.adopter(), self.stop.clone());
        upgrader.socket = takeover::complete(self.old_process, receiver, &self.config)?;
        listeners.store_in_systemd();
        let reload_socket =
            path.as_ref().and_then(|_| ReloadSocket::open(&channels.reloads, &tasks));
        let (handles_signals, settings) = (path.is_some(), admin.handle.shared_settings());
        let files = FileWatch::new(assembly.listeners, pools.clone(), settings, loads);
        let reloader = Reloader {
            path,
            phase: self.phase.subscribe(),
            active_config: channels.active,
            drift: channels.drift,
            limits: self.limits,
            files,
            pools,
            pool_deps: assembly.pool_deps,
            tier,
            side,
            counts: ReloadCounts::register(&self.metrics),
        };
        Ok(ControlLoop {
            changes: ChangeLoop { listeners, admin, requests, reloader, upgrader },
            shutdown: Shutdown { signals, handles_signals, drain: self.drain, lifecycle },
            stop: self.stop,
            cluster_tasks,
            reload_socket,
            record_thread,
            _closer_thread: closer_thread,
        })
    }

    /// With the receivers of the requests to reload the configuration and the watched files.
    fn open_channels(
        &self,
        active: watch::Sender<Arc<ActiveConfig>>,
    ) -> (ConfigChannels, mpsc::Receiver<ReloadRequest>, FileWatchLink) {
        let (reloads, requests) = mpsc::channel(RELOADS_MAX);
        let (files, loads) = FileWatchHandle::new();
        let drift = ConfigDrift::register(&self.metrics);
        files.register(&self.metrics, &self.listeners.active, active.subscribe());
        (ConfigChannels { active, drift, reloads, files }, requests, loads)
    }

    /// Starts the pools, restores operators' orders and joins the cluster. When this returns, the
    /// old process has stopped accepting.
    async fn join(
        &mut self,
        assembly: &Assembly,
        tasks: &Tasks,
    ) -> Result<(Joined, SideServers), StartError> {
        let Assembly { config, pools, pool_deps, metrics, phase, goodbyes, .. } = assembly;
        let path = self.file.as_ref().map(|(path, _)| path.as_path());
        let is_upgrade = self.old_process.is_some();
        let first = takeover::first_certificate(config, path, &self.prepared, is_upgrade);
        self.listeners.certificate = first.map_err(|why| StartError::Lockouts(vec![why]))?;
        pools.acme().served.send_replace(self.listeners.certificate.clone());
        assembly.start_pools();
        let taking = takeover::take_over(
            self.old_process.take(),
            pools,
            &goodbyes.returns,
            &self.metrics,
            &self.history,
            self.listeners.workers.slots.len(),
        );
        let (old_process, inherited) = taking.await?;
        self.old_process = old_process;
        let (OldProcesses { keepers, members }, kept) = (&assembly.old_processes, inherited.kept);
        members.inherit(inherited.predecessors, kept.is_none());
        if let Some(kept) = &kept {
            kept.reserve(keepers, pools, pool_deps);
        }
        let file = OrderFile::of(config, path);
        let read = file.as_ref().map(|file| file.read(is_upgrade));
        let (mut stored, unreadable) = read.unwrap_or_default();
        stored.orders.extend(inherited.orders);
        let orders = Orders::new(&config.instance.name, Vec::new(), system_clock());
        orders.restore(stored);
        let side = SideSources { pools, pool_deps, metrics, phase };
        let names = side.start_names(&self.limits.connection_limit, &self.side_sockets);
        let names = names.map_err(StartError::Thread)?;
        let link = assembly.cluster_link(orders);
        let tier = assembly.join_tier(&link, self.gossip.take(), inherited.members, tasks).await?;
        let store_state = file.map(|file| {
            let (store_state, failures) = watch::channel(StoreState { error: None, unreadable });
            tasks.spawn(file.store_changes(tier.orders.view(), store_state));
            self.metrics.collector(Box::new(StoreErrorCollector(failures.clone())));
            failures
        });
        let mut side = SideServers { names, acme: side.start_acme(&tier, path) };
        side.serve(std::mem::take(&mut self.side_sockets)).map_err(StartError::Thread)?;
        Ok((Joined { link, tier, store_state, kept }, side))
    }

    /// Starts the tasks that watch the memory, the old processes, the metrics and the configuration
    /// file.
    fn start_watches(
        &self,
        assembly: &Assembly,
        channels: &ConfigChannels,
        kept: Option<&KeptState>,
    ) {
        let Assembly { pools, old_processes, goodbyes, duties, pool_deps, .. } = assembly;
        let ConfigChannels { active, drift, reloads, .. } = channels;
        let ResourceLimits { memory, connection_limit, buffers } = self.limits.clone();
        let buffers = BufferWatch::new(buffers, self.listeners.workers.clone());
        pool_deps.tasks.spawn(memory.watch(active.subscribe(), connection_limit, buffers));
        old_processes.register(&self.metrics, pools.clone());
        let listeners = Arc::clone(&self.listeners.active);
        let old = OldMemberClients::register(&self.metrics, pools.clone(), listeners);
        if service::handover_path(&self.config.instance).is_some()
            && kept.is_none_or(|kept| kept.has_old_members)
        {
            let (OldProcesses { keepers, members }, returns) =
                (old_processes.clone(), Arc::clone(&goodbyes.returns));
            duties.spawn(old.clone().watch(members, keepers, returns, self.phase.subscribe()));
        }
        duties.spawn(Arc::clone(&self.history).record(self.metrics.clone(), pools.clone(), old));
        if let Some((path, _)) = self.file.clone() {
            duties.spawn(config_file::watch(
                path,
                active.subscribe(),
                drift.clone(),
                reloads.clone(),
            ));
        }
    }

    fn start_api(
        &self,
        backend: InstanceBackend,
        store_state: Option<StoreStateReceiver>,
        channels: &ConfigChannels,
        tasks: &Tasks,
    ) -> Result<AdminApi, StartError> {
        let backend = InstanceBackend {
            store_state,
            reloads: self.file.as_ref().map(|_| channels.reloads.clone()),
            file_differs: channels.drift.clone(),
            files: channels.files.clone(),
            ..backend
        };
        let api = AdminApi::start(Arc::new(backend)).map_err(StartError::Thread)?;
        tasks.spawn(log_problems(api.clone()));
        Ok(api)
    }

    fn assembly(&self, active_config: &watch::Sender<Arc<ActiveConfig>>) -> Assembly {
        let own = self.prepared.addrs(&[]).into_iter();
        Assembly {
            config: self.config.clone(),
            metrics: self.metrics.clone(),
            history: Arc::clone(&self.history),
            phase: self.phase.clone(),
            old_processes: OldProcesses {
                keepers: self.limits.memory.keepers.clone(),
                ..OldProcesses::default()
            },
            duties: Tasks::until(self.stop.child_token()),
            pools: PoolSet::default(),
            pool_deps: PoolDependencies {
                resolver: Arc::new(ArcSwap::from_pointee(Resolver::new(&self.config.dns))),
                own: OwnSockets::new(own.chain(self.admin_socket.local_addr())),
                active_config: active_config.subscribe(),
                prober: None,
                dialer: None,
                tasks: Tasks::until(self.stop.child_token()),
            },
            worker_slots: self.listeners.worker_slots.as_slice().into(),
            goodbyes: Arc::clone(&self.listeners.goodbyes),
            listeners: Arc::clone(&self.listeners.active),
            banned: Arc::clone(self.listeners.banned()),
            abuse_tracker: Arc::clone(self.listeners.abuse_tracker()),
            connection_limit: Arc::clone(&self.limits.connection_limit),
            stop_accepting: self.listeners.stop_accepting.clone(),
        }
    }
}

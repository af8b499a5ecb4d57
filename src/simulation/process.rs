//! One process of an instance, built by `app::assembly`: its threads, its start, its stop, and an
//! upgrade.

use super::brokers::{ZONES, broker_at, endpoint};
use super::threads::{Role, SimulatedThread, ms, now_ms, sleep_ms};
use super::worker::Worker;
use super::world::{Setup, World};
use super::{outages, subscribers};
use crate::admin::members::serve_members;
use crate::admin::{self, AdminApi};
use crate::app::assembly::Assembly;
use crate::config::{self, Config, Environment};
use crate::process::handover::KeptState;
use crate::process::lifecycle::Lifecycle;
use crate::process::upgrade::upgrader::Upgrader;
use crate::running::active_config::ActiveConfig;
use crate::running::cluster_link::ClusterLink;
use crate::running::limits::goodbye_host;
use crate::running::listeners::ActiveListener;
use crate::running::old_processes::OldProcesses;
use crate::running::own_sockets::OwnSockets;
use crate::running::phase::InstancePhase;
use crate::running::pool_set::PoolSet;
use crate::running::pools::PoolDependencies;
use arc_swap::ArcSwap;
use futures_util::FutureExt as _;
use hyper::{Method, StatusCode};
use parking_lot::Mutex;
use serde_json::Value;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tidegate_brokers::discovery::Resolver;
use tidegate_brokers::health::VirtualProber;
use tidegate_brokers::pool::Pool;
use tidegate_brokers::pool::{PickContext, PickReason};
use tidegate_gossip::Cluster;
use tidegate_relay::goodbye::Goodbyes;
use tidegate_relay::goodbye::{HoldMirror, SuccessorLink};
use tidegate_relay::listener::{ConnectionLimit, ListenerLimits, Settings as ListenerSettings};
use tidegate_relay::relay::WorkerSlot;
use tidegate_relay::relay::records::KeeperStage;
use tidegate_relay::relay::socketless::{SocketlessListener, SocketlessPool};
use tidegate_relay::relay::{BufferBudget, ConnectionOrigin, ConnectionRegistry, WorkerClock};
use tidegate_runtime::clock::system_clock;
use tidegate_runtime::metrics::Metrics;
use tidegate_runtime::orders::Orders;
use tidegate_runtime::tasks::Tasks;
use tidegate_tier::orders::book::StoredOrders;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub(super) const POOL: &str = "brokers";

/// The fallback of [`POOL`], in a setup that has one.
const STANDBY: &str = "standby";

pub(super) fn name(instance: usize) -> String {
    format!("lb-{instance:02}")
}

pub(super) fn addr(instance: usize) -> SocketAddr {
    let [zone, host] = [instance % ZONES, instance + 1].map(|part| u8::try_from(part).unwrap());
    SocketAddr::from(([10, zone, 0, host], 7946))
}

/// A host with two files: the configuration, and the cluster's key.
struct Host(String);

impl Environment for Host {
    fn variable(&self, _: &str) -> Option<String> {
        None
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        Ok(if path.ends_with("keys") { format!("{}=\n", "E".repeat(43)) } else { self.0.clone() }
            .into())
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }

    fn host_name(&self) -> String {
        "host".to_owned()
    }

    fn is_folder(&self, _: &Path) -> bool {
        true
    }

    fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }

    fn exposed(&self, _: &Path) -> Option<u32> {
        None
    }

    fn is_own_address(&self, _: IpAddr) -> bool {
        false
    }

    fn descriptors_max(&self) -> u64 {
        1 << 22
    }
}

fn configuration(setup: &Setup, instance: usize) -> Config {
    let seeds: Vec<_> = (0..setup.instances).map(|other| addr(other).to_string()).collect();
    let endpoints: Vec<_> = (0..setup.brokers)
        .map(|broker| {
            let is_backup = broker >= setup.brokers - setup.backups;
            format!("{{ address = '{}', backup = {is_backup} }}", endpoint(broker))
        })
        .collect();
    let fallback = format!(
        "fallback = '{STANDBY}'\n[pools.{STANDBY}]\nendpoints = ['{}']",
        endpoint(setup.brokers)
    );
    let zones = r#"zones.networks = { z0 = ["10.0.0.0/16"], z1 = ["10.1.0.0/16"] }"#;
    let text = format!(
        "instance.name = {name:?}
        instance.zone = 'z{zone}'
        {settings}
        dns.servers = ['10.0.0.253']
        cluster = {{ bind = '{bind}', seeds = {seeds:?}, keys_file = 'keys' }}
        listeners = [{{ bind = '0.0.0.0:1883', pool = '{POOL}' }}]
        [pools.{POOL}]
        endpoints = [{endpoints}]
        {pool_settings}
        {probe}
        {zones}
        {fallback}",
        endpoints = endpoints.join(", "),
        probe = if setup.has_mqtt_probe { "health.probe = 'mqtt'" } else { "" },
        fallback = if setup.has_fallback { &fallback } else { "" },
        name = name(instance),
        zone = instance % ZONES,
        settings = setup.settings,
        pool_settings = setup.pool_settings,
        bind = addr(instance),
        zones = if setup.has_zones { zones } else { "" },
    );
    let loaded = config::load_with(Path::new("/tidegate.toml"), &Host(text));
    loaded.unwrap_or_else(|errors| panic!("{errors}")).config
}

struct ProcessThreads {
    control: SimulatedThread,
    closer: SimulatedThread,
    wills: SimulatedThread,
    admin: SimulatedThread,
    walker: SimulatedThread,
    /// Visits the connections for the holds of other members.
    aside: SimulatedThread,
    /// As fast as all workers together.
    worker: SimulatedThread,
}

impl ProcessThreads {
    fn new(world: &World) -> Self {
        let (scheduler, slowness) = (&world.outside.scheduler, world.setup.slowness);
        let thread = |role| scheduler.thread(role, slowness);
        let aside = thread(Role::Visitor);
        Self {
            control: thread(Role::Control),
            closer: thread(Role::Other),
            wills: thread(Role::Other).with_aside(&aside),
            admin: thread(Role::Other),
            walker: thread(Role::Visitor),
            aside,
            worker: scheduler.thread(Role::Other, slowness / f64::from(world.setup.workers)),
        }
    }

    const fn all(&self) -> [&SimulatedThread; 7] {
        let Self { control, closer, wills, admin, walker, aside, worker } = self;
        [worker, wills, closer, admin, walker, aside, control]
    }
}

pub(super) struct Process {
    world: Arc<World>,
    /// Counts the processes of all instances.
    pub(super) number: usize,
    threads: ProcessThreads,
    pub(super) worker: Arc<Worker>,
    api: AdminApi,
    pub(super) lifecycle: Lifecycle,
    pub(super) upgrader: Upgrader,
    cluster_tasks: Tasks,
    /// The address that it releases when it ends.
    bound: Mutex<Option<SocketAddr>>,
    successor: Mutex<Option<Arc<Self>>>,
}

/// The parts that exist before the process joins the cluster.
struct Starting {
    world: Arc<World>,
    threads: ProcessThreads,
    assembly: Assembly,
    link: ClusterLink,
    /// Pools and closer read it for as long as it exists.
    active: watch::Sender<Arc<ActiveConfig>>,
}

impl Starting {
    fn new(world: &Arc<World>, instance: usize) -> Self {
        let config = configuration(&world.setup, instance);
        let threads = ProcessThreads::new(world);
        let registry = ConnectionRegistry::new(Arc::new(BufferBudget::new(0, 1))).unwrap();
        let slot = WorkerSlot { registry: Arc::new(registry), clock: WorkerClock::default() };
        let connection_limit = ConnectionLimit::new(1 << 21);
        let host = goodbye_host(vec![slot.clone()], Arc::clone(&connection_limit));
        let goodbyes = Goodbyes::spawn(
            config.goodbye.clone(),
            host,
            &Tasks::default().on(threads.wills.clone()),
        );
        let (brokers, outside) = (Arc::clone(&world.brokers), world.outside.clone());
        let dial = move |endpoint| subscribers::connect(&brokers, &outside, broker_at(endpoint));
        let active = watch::Sender::new(ActiveConfig::new(&config, None));
        let pool_deps = PoolDependencies {
            resolver: Arc::new(ArcSwap::from_pointee(Resolver::new(&config.dns))),
            own: OwnSockets::new([]),
            active_config: active.subscribe(),
            prober: Some(prober(world, &config)),
            dialer: Some(Arc::new(dial)),
            tasks: Tasks::default().on(threads.control.clone()),
        };
        let orders = Orders::new(&config.instance.name, Vec::new(), system_clock());
        let assembly = Assembly {
            metrics: Metrics::new("", "", &config.instance.name),
            config,
            history: Arc::default(),
            old_processes: OldProcesses::default(),
            duties: Tasks::default(),
            phase: watch::Sender::new(InstancePhase::Ready),
            pools: PoolSet::default(),
            pool_deps,
            worker_slots: [slot].into(),
            goodbyes,
            listeners: Arc::default(),
            banned: Arc::default(),
            abuse_tracker: Arc::default(),
            connection_limit,
            stop_accepting: CancellationToken::new(),
        };
        assembly.start_pools();
        let link = ClusterLink {
            network: Some(Arc::new(world.network.clone())),
            ..assembly.cluster_link(orders)
        };
        Self { world: Arc::clone(world), threads, assembly, link, active }
    }

    /// `members`: from the process that it replaces.
    async fn join(self, number: usize, members: Vec<SocketAddr>) -> Process {
        let Self { world, threads, assembly, link, active } = self;
        let cluster_tasks = Tasks::default().on(threads.control.clone());
        let tier = assembly.join_tier(&link, None, members, &cluster_tasks).await.unwrap();
        let cluster = tier.cluster().unwrap();
        let closer = assembly.start_closer(&Tasks::default().on(threads.closer.clone()));
        let (api, walker) = AdminApi::new(Arc::new(assembly.backend(&tier, &closer)));
        threads.walker.spawn(walker);
        serve_members(cluster, &api, &cluster_tasks).await;
        let lifecycle = assembly.lifecycle(&tier, &closer);
        let upgrader = assembly.upgrader(link, &tier, closer);
        threads.control.spawn(async move { active.closed().await });
        let pools = pools_of_listener(&assembly.pools);
        let origin = Arc::clone(&pools[0].origin);
        let WorkerSlot { registry, clock } = assembly.worker_slots[0].clone();
        let listener = SocketlessListener { registry, clock, origin, goodbyes: assembly.goodbyes };
        let worker = Worker::start(&world, number, threads.worker.clone(), listener, pools);
        let bound = Mutex::new(Some(cluster.addr()));
        Process {
            world,
            number,
            threads,
            worker,
            api,
            lifecycle,
            upgrader,
            cluster_tasks,
            bound,
            successor: Mutex::default(),
        }
    }
}

/// A probe ends at once, unless the brokers follow a timeline.
fn prober(world: &World, config: &Config) -> VirtualProber {
    let brokers = Arc::clone(&world.brokers);
    let logs_in = world.setup.has_mqtt_probe;
    let pool = config.pools.iter().find(|one| one.pool.name == POOL).unwrap();
    let is_http = pool.health.api_check().is_some();
    VirtualProber(Arc::new(move |endpoint, timeout| {
        let brokers = brokers.lock();
        let broker = broker_at(endpoint);
        let (end, result) = match &brokers.timeline {
            Some(timeline) => {
                outages::probe::probe(timeline, broker, is_http, now_ms()..now_ms() + ms(timeout))
            }
            None => (now_ms(), brokers.probe(broker, logs_in)),
        };
        let delayed = async move {
            if end > now_ms() {
                sleep_ms(end - now_ms()).await;
            }
            result
        };
        delayed.boxed()
    }))
}

/// The listener's pool, and its fallback if it has one.
fn pools_of_listener(pools: &PoolSet) -> Vec<SocketlessPool> {
    let pools = pools.now();
    [(POOL, None), (STANDBY, Some(POOL))]
        .into_iter()
        .filter_map(|(name, instead_of)| {
            let origin = ConnectionOrigin {
                pool: name.to_owned(),
                instead_of: instead_of.map(str::to_owned),
                ..ConnectionOrigin::default()
            };
            let pool = Arc::clone(&pools.get(name)?.pool);
            Some(SocketlessPool { pool, origin: Arc::new(origin) })
        })
        .collect()
}

impl Process {
    pub(super) async fn start(world: &Arc<World>, instance: usize, number: usize) -> Arc<Self> {
        Arc::new(Starting::new(world, instance).join(number, Vec::new()).await)
    }

    pub(super) fn cluster(&self) -> &Cluster {
        self.lifecycle.tier.cluster().unwrap()
    }

    pub(super) fn pool(&self) -> Arc<Pool> {
        Arc::clone(self.worker.pool())
    }

    /// Puts the configured listener in force, with a change. Until then the process has none.
    pub(super) fn set_listener(&self, change: impl FnOnce(&mut ListenerSettings)) {
        let mut settings = self.lifecycle.active_config.borrow().config.listeners[0].clone();
        change(&mut settings);
        let limits = ListenerLimits::new(
            &settings,
            ConnectionLimit::new(1),
            Arc::default(),
            &Arc::default(),
        );
        let access_list = Arc::clone(limits.access_list());
        let listener = ActiveListener { addr: settings.bind, settings, store: None, access_list };
        self.upgrader.link.listeners.replace(vec![listener]);
    }

    /// Sends all new clients to the pool of the fallback, as the reload of a migration does.
    pub(super) fn migrate(&self) {
        let origin = ConnectionOrigin { pool: STANDBY.to_owned(), ..ConnectionOrigin::default() };
        self.set_listener(|settings| {
            settings.name.clone_from(&origin.listener);
            settings.pool.clone_from(&origin.pool);
        });
        let pool = Arc::clone(&self.upgrader.link.pools.now().get(STANDBY).unwrap().pool);
        let new_pool = SocketlessPool { pool, origin: Arc::new(origin) };
        *self.worker.new_pool.lock() = Some(Arc::new(new_pool));
    }

    /// Gives the listener of [`Self::migrate`] a route back to [`POOL`] that no client matches.
    pub(super) fn add_idle_rule(&self) {
        self.set_listener(|settings| {
            settings.name = ConnectionOrigin::default().listener;
            STANDBY.clone_into(&mut settings.pool);
            settings.routes = Some([("unused.test".to_owned(), POOL.to_owned())].into());
        });
    }

    /// Reverts [`Self::migrate`].
    pub(super) fn restore_rules(&self) {
        self.set_listener(|settings| settings.name = ConnectionOrigin::default().listener);
        *self.worker.new_pool.lock() = None;
    }

    pub(super) fn accepts(&self) -> bool {
        !self.lifecycle.stop_accepting.is_cancelled()
    }

    /// A request to its admin API, which is given up after `patience`. `None`: that has happened,
    /// or the process has ended.
    pub(super) async fn request(
        self: &Arc<Self>,
        method: Method,
        target: String,
        patience: Duration,
    ) -> Option<(StatusCode, Value)> {
        let (api, settings) =
            (self.api.clone(), self.lifecycle.active_config.borrow().config.admin.clone());
        let request = async move {
            tokio::time::timeout(patience, admin::tests::execute(&api, &settings, method, &target))
                .await
                .ok()
        };
        self.threads.admin.call(request).await?
    }

    pub(super) fn stall(&self, span: Duration) {
        self.threads.all().into_iter().for_each(|thread| thread.stall(span));
    }

    pub(super) fn kill(&self) {
        self.lifecycle.stop_accepting.cancel();
        self.worker.kill();
        self.threads.all().into_iter().for_each(SimulatedThread::kill);
        self.bound.lock().take().into_iter().for_each(|addr| self.world.network.unbind(addr));
        self.world.record_exit(self.number);
    }

    /// SIGTERM, as in `process::control_loop`. Returns when the process has ended.
    pub(super) async fn stop(self: &Arc<Self>) {
        let process = Arc::clone(self);
        let stop = async move {
            process.cluster().announce_leaving().unwrap();
            process.lifecycle.drain().await;
            process.lifecycle.stopping();
            process.exit(process.cluster()).await;
        };
        self.threads.control.call(stop).await;
    }

    async fn exit(&self, cluster: &Cluster) {
        self.worker.kill();
        self.threads.wills.kill();
        cluster.leave().await;
        self.kill();
    }

    /// Starts a new process that takes over, as in `process::upgrade`. A connection with TLS goes to
    /// the new worker, too, where it stands for its record. This process goes on for its logins and
    /// its holds.
    pub(super) async fn upgrade(self: &Arc<Self>, instance: usize, number: usize) -> Arc<Self> {
        let starting = Starting::new(&self.world, instance);
        let (own_end, new_end) = tokio::io::duplex(200 * 1024);
        let has_keys = starting.link.returns.link_predecessor(new_end);
        let link = self.lifecycle.goodbyes.returns.link_successor(own_end);
        // The first probes.
        sleep_ms(10).await;
        drop(has_keys.await);
        self.lifecycle.stop_accepting.cancel();
        self.upgrader.suspend_queries().await;
        self.bound.lock().take();
        let orders = Vec::clone(&self.upgrader.link.orders.now().all);
        starting.link.orders.restore(StoredOrders { orders, ..StoredOrders::default() });
        let own = self.upgrader.as_keeper();
        let (keeper, kept) = (own.number, self.upgrader.kept_state(own));
        let Assembly { old_processes, pools, pool_deps, .. } = &starting.assembly;
        kept.reserve(&old_processes.keepers, pools, pool_deps);
        let new = Arc::new(starting.join(number, self.upgrader.members()).await);
        let KeptState { orders, .. } = kept;
        new.lifecycle.closer.resume(orders);
        // It starts its listeners and its admin API, and reports that it serves.
        sleep_ms(20).await;
        self.upgrader.resign();
        link.resign(true);
        self.cluster_tasks.end.cancel();
        self.lifecycle.mark_replaced();
        *self.successor.lock() = Some(Arc::clone(&new));
        self.threads.control.spawn(Arc::clone(self).work_for_instance(keeper, link));
        new
    }

    /// The process that decides for this one.
    fn instance(self: &Arc<Self>) -> Arc<Self> {
        let successor = self.successor.lock().clone();
        successor.map_or_else(|| Arc::clone(self), |successor| successor.instance())
    }

    async fn work_for_instance(self: Arc<Self>, keeper: u32, link: SuccessorLink) {
        let holds = Arc::clone(&self.lifecycle.goodbyes.holds);
        let mut link = Some(link);
        let mut instance = self.instance();
        self.mirror_holds(&instance);
        loop {
            if !Arc::ptr_eq(&instance, &self.instance()) {
                instance = self.instance();
                self.mirror_holds(&instance);
            }
            if instance.worker.is_dead() {
                return self.kill();
            }
            let keepers = &instance.lifecycle.closer.keepers;
            self.worker.move_to(&instance.worker, keeper).await;
            let stage =
                if self.lifecycle.open() == 0 { KeeperStage::Settled } else { KeeperStage::Swept };
            if keepers.all().iter().any(|one| one.info.number == keeper && one.stage != stage) {
                keepers.change(keeper, |one| one.stage = stage);
            }
            if stage == KeeperStage::Settled {
                link.take().into_iter().for_each(SuccessorLink::close);
                if keepers.arrivals().is_some() {
                    instance
                        .upgrader
                        .link
                        .pools
                        .load()
                        .counted()
                        .for_each(|one| one.pool.end_reservations());
                }
                if holds.held() == 0 && !instance.worker.has_records_of(keeper) {
                    keepers.remove(keeper);
                    return self.kill();
                }
            }
            sleep_ms(20).await;
        }
    }

    /// Stands in for the socket between the processes, as far as it concerns holds.
    fn mirror_holds(&self, instance: &Arc<Self>) {
        let (holds, pools) =
            (Arc::clone(&self.lifecycle.goodbyes.holds), instance.upgrader.link.pools.clone());
        let (sender, mut news) = tokio::sync::mpsc::channel(1 << 20);
        holds.report_to(move |one| drop(sender.try_send(one)));
        let order = move |number, ending| holds.end(number, ending);
        let mut mirror = HoldMirror::new(Arc::clone(&instance.lifecycle.goodbyes.holds), order);
        instance.threads.wills.spawn(async move {
            while let Some(one) = news.recv().await {
                mirror.apply(one, |pool, broker| {
                    let pools = pools.now();
                    Some(pools.find(pool)?.pool.adopt(
                        broker,
                        PickReason::LeastConnections,
                        PickContext::default(),
                    ))
                });
            }
        });
    }
}

//! Starts and changes pools, and connects each one with its discovery, probes and load reports. The
//! list of pools is in [`super::pool_set`], their connection to the cluster in `cluster_link`.

use super::active_config::ConfigReceiver;
use super::families;
use super::fingerprint::{listeners_fingerprint, pool_fingerprint};
use super::outage::watch_pool;
use super::own_sockets::OwnSockets;
use crate::config::{Config, PoolConfig};
use arc_swap::ArcSwap;
use std::sync::Arc;
use tidegate_brokers::discovery::{self, DiscoveringPool, FixedEndpoint, Resolver, Source, Status};
use tidegate_brokers::health::{self, LoadSettings, ProbeManager, ProbeTls, RoutingProbe};
use tidegate_brokers::pool::{Pool, Transport};
use tidegate_relay::listener;
use tidegate_runtime::clock::{now, wall_time};
use tidegate_runtime::tasks::Tasks;
use tidegate_tier::dual_stack::Aliases;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::health::probe_sharing::ProberSet;
use tidegate_tier::health::probe_verdict::Thresholds;
use tidegate_tier::joining::failover::restart_time;
use tidegate_tier::problems::RoutingFinding;
use tidegate_tls as tls;
use tidegate_wire::websocket::DEFAULT_PATH;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

/// A pool with its settings and tasks.
#[derive(Clone, Debug)]
pub(crate) struct RunningPool {
    pub(crate) pool: Arc<Pool>,
    pub(crate) settings: Arc<PoolConfig>,
    /// Equal on all members that choose among the same brokers by the same rules.
    pub(crate) fingerprint: u64,
    /// The fingerprint of the pool's listeners, equal on all members that configure them alike.
    pub(crate) listeners: u64,
    pub(crate) discovery: watch::Sender<Status>,
    pub(crate) probes: Arc<health::ProbeStats>,
    /// Since when no endpoint has been up.
    pub(crate) outage: watch::Receiver<Option<Instant>>,
    health: watch::Sender<health::Settings>,
    load: watch::Sender<Option<LoadSettings>>,
    /// The configured sharing of probes. `cluster_updates` adds the current members for `probers`.
    pub(crate) sharing: watch::Sender<Option<ProberSet>>,
    pub(crate) probers: watch::Sender<Option<ProberSet>>,
    /// The tasks of discovery.
    discovery_tasks: Tasks,
    /// All tasks of the pool.
    pub(crate) tasks: Tasks,
}

/// Most requests for an immediate probe that can wait. Further ones are dropped, because the
/// running probe answers them, too.
const RECHECKS: usize = 64;

/// A reload may replace the resolver.
pub(crate) type SharedResolver = Arc<ArcSwap<Resolver>>;

pub(crate) struct PoolDependencies {
    pub(crate) resolver: SharedResolver,
    pub(crate) own: OwnSockets,
    pub(crate) active_config: ConfigReceiver,
    /// Takes the place of the network for health checks. `None` outside the simulation.
    pub(crate) prober: Option<health::VirtualProber>,
    /// Takes the place of the network for the routing probe. `None` outside the simulation.
    pub(crate) dialer: Option<health::VirtualDialer>,
    pub(crate) tasks: Tasks,
}

impl RunningPool {
    /// `discover` as configured, or "fixed".
    pub(crate) fn source(&self) -> String {
        self.settings.source.to_string()
    }

    /// The sentence about brokers that do not exchange messages, if the routing probe has found
    /// any.
    pub(crate) fn split(&self) -> Option<RoutingFinding> {
        let snapshot = Arc::clone(&self.pool.snapshot().borrow());
        snapshot.routing.split.as_ref()?;
        let connections = self.pool.tier_connections();
        let count = |broker| connections.get(&broker).copied().unwrap_or(0);
        RoutingFinding::of_split(&snapshot, count, now(), wall_time())
    }

    /// The sentence about a split cluster, if the clients of this broker miss messages because of
    /// it.
    pub(crate) fn split_at(&self, broker: EndpointId) -> Option<String> {
        let routing = Arc::clone(&self.pool.snapshot().borrow().routing);
        routing.split.as_ref()?.apart.iter().find(|group| group.contains(&broker))?;
        Some(self.split()?.text)
    }

    /// Why the routing probe cannot work.
    pub(crate) fn routing_obstacle(&self) -> Option<RoutingFinding> {
        let topic = &self.settings.health.routing.as_ref()?.topic;
        RoutingFinding::of_obstacle(&self.pool.snapshot().borrow(), topic)
    }

    /// Waits until a fixed list of endpoints is loaded. Does not wait for DNS, which may never
    /// answer.
    pub(crate) async fn wait_for_fixed_endpoints(&self) {
        if let Source::Fixed(_) = self.settings.source {
            let mut snapshot = self.pool.snapshot();
            // An error means that the pool has ended.
            drop(snapshot.wait_for(|now| !now.endpoints.is_empty()).await);
        }
    }

    /// Publishes the brokers' DNS names for TLS, so that each broker is verified by its own name.
    fn publish_names(&self, outbound: Option<&tls::OutboundTls>) {
        let Some(outbound) = outbound else {
            return;
        };
        let (weak_names, mut snapshot) = (outbound.names(), self.pool.snapshot());
        self.tasks.spawn(async move {
            snapshot.mark_changed();
            while snapshot.changed().await.is_ok()
                && let Some(names) = weak_names.upgrade()
            {
                let endpoints = snapshot.borrow_and_update();
                let targets = endpoints.endpoints.iter().map(|endpoint| &endpoint.target);
                let named = targets.filter(|target| !target.domain.is_empty());
                let known: tls::BrokerNames =
                    named.map(|target| (target.id.addr(), target.domain.clone())).collect();
                names.store(Arc::new(known));
            }
        });
    }
}

impl PoolDependencies {
    /// Starts a pool with its discovery and probes. Call this on the control runtime.
    pub(crate) fn start(&self, config: &Config, settings: &PoolConfig) -> RunningPool {
        let tasks = self.tasks.group();
        let (recheck, rechecks) = mpsc::channel(RECHECKS);
        // The seed only affects ties and jitter, which should differ between instances.
        let seed = fastrand::u64(..);
        let pool = Pool::spawn(settings.pool.clone(), thresholds(settings), recheck, seed, &tasks);
        let (health, health_rx) = watch::channel(probe_settings(config, settings));
        let sharing = shared_probing(config, settings);
        let (probers, shared) = watch::channel(sharing.clone());
        let probe_manager = ProbeManager {
            pool: settings.pool.name.clone(),
            settings: health_rx,
            snapshot: pool.snapshot(),
            events: pool.events(),
            dual_stack: pool.dual_stack.clone(),
            recheck: rechecks,
            api_checks: Arc::clone(&pool.api_checks),
            shared,
            seed,
        };
        let load = watch::Sender::new(load_settings(settings));
        tasks.spawn(watch_loads(Arc::clone(&pool), load.subscribe()));
        tasks.spawn(watch_evacuations(Arc::clone(&pool), load.subscribe()));
        tasks.spawn(routing_probe(&pool, health.subscribe(), self.dialer.clone(), &tasks).run());
        let running = RunningPool {
            outage: watch_pool(&pool, &tasks),
            pool,
            settings: Arc::new(settings.clone()),
            fingerprint: pool_fingerprint(settings),
            listeners: listeners_fingerprint(config, &settings.pool.name),
            discovery: watch::Sender::default(),
            probes: probe_manager.spawn(self.prober.clone(), &tasks),
            health,
            load,
            sharing: watch::Sender::new(sharing),
            probers,
            discovery_tasks: tasks.group(),
            tasks,
        };
        running.publish_names(settings.tls.as_ref());
        running.publish_names(settings.load_tls.as_ref());
        self.start_discovery(&running);
        running
    }

    /// Starts a pool that only the old process has had, for the connections to these `brokers`. It
    /// gets no client, so only its probes matter.
    pub(crate) fn start_removed(
        &self,
        config: &Config,
        name: &str,
        brokers: impl Iterator<Item = EndpointId>,
    ) -> RunningPool {
        let PoolConfig { pool, health, shown, .. } = config.pools[0].clone();
        let fixed = |id: EndpointId| FixedEndpoint {
            addr: id.addr(),
            weight: 1,
            max_connections: None,
            is_backup: false,
        };
        let settings = PoolConfig {
            pool: tidegate_brokers::pool::Settings {
                name: name.to_owned(),
                fallback: None,
                transport: Transport::Tcp,
                ..pool
            },
            source: Source::Fixed(brokers.map(fixed).collect()),
            health: health::Settings {
                probe: health::Probe::Tcp,
                routing: None,
                shared: false,
                ..health
            },
            tls: None,
            load: None,
            load_tls: None,
            shown,
        };
        self.start(config, &settings)
    }

    /// Applies changed settings to a running pool. Its endpoints stay until discovery reports
    /// others. `dns_changed`: names are resolved again.
    pub(crate) fn change(
        &self,
        running: &RunningPool,
        config: &Config,
        settings: &PoolConfig,
        dns_changed: bool,
    ) -> RunningPool {
        let before = &running.settings;
        let mut settings = settings.clone();
        let has_other_tls = before.tls != settings.tls;
        if !has_other_tls {
            // The existing TLS configuration has sessions that can be resumed.
            settings.tls.clone_from(&before.tls);
        }
        let has_other_load_tls = before.load_tls != settings.load_tls;
        if !has_other_load_tls {
            settings.load_tls.clone_from(&before.load_tls);
        }
        let settings = &settings;
        let PoolConfig { pool, source, health, tls, load, load_tls, shown: _ } = settings;
        let mut changed = RunningPool {
            settings: Arc::new(settings.clone()),
            fingerprint: pool_fingerprint(settings),
            listeners: listeners_fingerprint(config, &settings.pool.name),
            ..running.clone()
        };
        if before.pool != *pool || thresholds(before) != thresholds(settings) {
            running.pool.reconfigure(pool.clone(), thresholds(settings));
        }
        if (before.health.shared, before.health.probers) != (health.shared, health.probers) {
            running.sharing.send_replace(shared_probing(config, settings));
        }
        if has_other_tls {
            changed.publish_names(tls.as_ref());
        }
        if has_other_load_tls {
            changed.publish_names(load_tls.as_ref());
        }
        let source_addresses = |settings: &PoolConfig| settings.pool.source_addresses.clone();
        let probes = probe_settings(config, settings);
        let has_other_path = running.health.borrow().websocket != probes.websocket;
        if before.health != *health
            || has_other_tls
            || has_other_path
            || source_addresses(before) != source_addresses(settings)
        {
            running.health.send_replace(probes);
        }
        let needs_new_tls = (has_other_tls || has_other_load_tls) && load.is_some();
        if before.load != *load || needs_new_tls {
            running.load.send_replace(load_settings(settings));
        }
        let is_looked_up = source.is_looked_up();
        if before.source != *source || dns_changed && is_looked_up {
            running.discovery_tasks.end.cancel();
            changed.discovery_tasks = running.tasks.group();
            running.discovery.send_modify(Status::reset);
            self.start_discovery(&changed);
        }
        changed
    }

    fn start_discovery(&self, running: &RunningPool) {
        let name = running.pool.name();
        let source = running.settings.source.clone();
        let found = match source {
            // Fixed addresses were checked when the file was read, and each is a broker of its own.
            Source::Fixed(_) => {
                running.pool.dual_stack.set(Aliases::default());
                running.pool.events()
            }
            Source::Dns(_) | Source::Several { .. } => {
                let events = families::select_for(&running.pool, &running.discovery_tasks);
                self.own.clone().filter(name, events, &running.discovery_tasks)
            }
        };
        let status = running.discovery.clone();
        let tasks = &running.discovery_tasks;
        let pool = DiscoveringPool { name: name.to_owned(), snapshot: running.pool.snapshot() };
        discovery::spawn(pool, source, &self.resolver.load(), found, status, tasks);
    }
}

async fn watch_loads(pool: Arc<Pool>, settings: watch::Receiver<Option<LoadSettings>>) {
    let on_load = |endpoint, load, every| pool.comparison.record_load(endpoint, load, every);
    let forget = || pool.comparison.forget_loads();
    health::watch_loads(settings, pool.snapshot(), &pool.dual_stack, on_load, forget).await;
}

async fn watch_evacuations(pool: Arc<Pool>, load: watch::Receiver<Option<LoadSettings>>) {
    let is_wanted = || pool.settings().empty_evacuating_after.is_some();
    health::watch_evacuations(
        load,
        pool.snapshot(),
        &pool.dual_stack,
        is_wanted,
        &pool.evacuations,
    )
    .await;
}

fn routing_probe(
    pool: &Arc<Pool>,
    settings: watch::Receiver<health::Settings>,
    stand_in: Option<health::VirtualDialer>,
    tasks: &Tasks,
) -> RoutingProbe {
    let counted = Arc::clone(pool);
    RoutingProbe {
        settings,
        snapshot: pool.snapshot(),
        events: pool.events(),
        dual_stack: pool.dual_stack.clone(),
        connections: Box::new(move || counted.tier_connections()),
        stand_in,
        tasks: tasks.clone(),
    }
}

fn sealing(outbound: &tls::OutboundTls) -> ProbeTls {
    let outbound = outbound.clone();
    ProbeTls::new(move |broker| outbound.towards(broker))
}

fn load_settings(settings: &PoolConfig) -> Option<LoadSettings> {
    let outbound = settings.load_tls.as_ref().or(settings.tls.as_ref());
    let load = settings.load.clone()?;
    let tls = outbound.filter(|_| load.is_https).map(sealing);
    Some(LoadSettings { tls, sources: settings.pool.source_addresses.clone(), ..load })
}

fn probe_settings(config: &Config, settings: &PoolConfig) -> health::Settings {
    let websocket = match &settings.pool.transport {
        Transport::Tcp => None,
        Transport::Ws(upstream) => {
            // By default, brokers get the path that clients request from the listener.
            let uses_pool = |listener: &&listener::Settings| {
                let mut pools = listener.pools().flat_map(|pool| config.with_fallbacks(pool));
                pools.any(|pool| pool == settings.pool.name)
            };
            let mut listeners = config.listeners.iter().filter(uses_pool);
            let listener_path =
                listeners.find_map(|listener| listener.relay.ws.as_ref()?.rules.fixed_path());
            let path = upstream.path.as_deref().or(listener_path);
            Some(path.unwrap_or(DEFAULT_PATH).to_owned())
        }
    };
    health::Settings {
        tls: settings.tls.as_ref().map(sealing),
        websocket,
        sources: settings.pool.source_addresses.clone(),
        ..settings.health.clone()
    }
}

fn thresholds(settings: &PoolConfig) -> Thresholds {
    let (rise, fall) = (settings.health.rise, settings.health.fall);
    let restart_time = restart_time(settings.health.interval, fall);
    let rise_time = settings.health.rise_time();
    Thresholds { rise, rise_time, fall, restart_time, api_check: settings.health.api_check() }
}

/// Without a cluster, this instance probes all endpoints, whatever the setting.
fn shared_probing(config: &Config, settings: &PoolConfig) -> Option<ProberSet> {
    let shared = settings.health.shared && config.cluster.is_some();
    let own = config.instance.name.clone();
    shared.then(|| ProberSet::new(own, [], settings.health.probers))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::running::test_setup::{CLUSTER, config_with, dependencies};
    use parking_lot::Mutex;
    use std::time::Duration;
    use tidegate_tier::event::ProbeResult;
    use tidegate_tier::health::snapshot::EndpointState;
    use tokio::time::sleep;

    /// Checks that a changed pool has the settings of a new one, and names its parts that have
    /// started again. No task gets to run.
    fn restarted(old: &Config, new: &Config, dns_changed: bool) -> String {
        let deps = dependencies(old, |_| ProbeResult::Refused);
        let running = deps.start(old, &old.pools[0]);
        let (probes, load) = (running.health.subscribe(), running.load.subscribe());
        let sharing = running.sharing.subscribe();
        let changed = deps.change(&running, new, &new.pools[0], dns_changed);
        let in_force = |one: &RunningPool| {
            let sent = (one.health.borrow().clone(), one.load.borrow().clone());
            let shown = (one.source(), one.fingerprint, one.listeners);
            format!("{:?} {sent:?} {:?} {shown:?}", one.pool.settings(), *one.sharing.borrow())
        };
        assert_eq!(in_force(&changed), in_force(&deps.start(new, &new.pools[0])));
        assert!(!changed.discovery_tasks.end.is_cancelled());
        let parts = [
            probes.has_changed().unwrap().then_some("probes"),
            load.has_changed().unwrap().then_some("load"),
            sharing.has_changed().unwrap().then_some("sharing"),
            running.discovery_tasks.end.is_cancelled().then_some("discovery"),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(" ")
    }

    #[tokio::test]
    async fn a_key_that_changes_alone_takes_effect_and_restarts_only_what_uses_it() {
        let tls = "tls = { verify = false, server_name = 'a.test' }";
        let https = format!("load.url = 'https://{{address}}:18084/stats'\n{tls}");
        let own_tls = https.replace("\ntls", "\nload.tls");
        let other = |keys: &str| keys.replace("a.test", "b.test");
        for (old, new, expected) in [
            ("", "join_rate = 7", ""),
            ("", "health.interval = '5s'", "probes"),
            ("", "proxy_protocol = 'v2'", "probes"),
            ("", "source_addresses = ['192.0.2.9']", "probes"),
            ("", "transport = 'ws'", "probes"),
            ("", "health.shared = true", "probes sharing"),
            ("health.shared = true", "health = { shared = true, probers = 2 }", "probes sharing"),
            ("", "load = {}", "load"),
            ("load = {}", "load.interval = '9s'", "load"),
            ("", tls, "probes"),
            (tls, other(tls).as_str(), "probes"),
            (https.as_str(), https.as_str(), ""),
            (https.as_str(), other(&https).as_str(), "probes load"),
            (own_tls.as_str(), other(&own_tls).as_str(), "load"),
            ("", "endpoints = ['192.0.2.3:1884']", "discovery"),
            ("", "discover = 'dns+a://brokers.test:1884'", "discovery"),
        ] {
            let [one, two] = [old, new].map(|keys| config_with("", &format!("{keys}\n{CLUSTER}")));
            assert_eq!(restarted(&one, &two, false), expected, "{old} -> {new}");
            assert_eq!(restarted(&two, &one, false), expected, "{new} -> {old}");
        }
    }

    #[tokio::test]
    async fn other_name_servers_restart_only_the_discovery_of_names() {
        let fixed = config_with("", "");
        let named = config_with("", "discover = 'dns+a://brokers.test:1884'");
        assert_eq!(restarted(&fixed, &fixed, true), "");
        assert_eq!(restarted(&named, &named, false), "");
        assert_eq!(restarted(&named, &named, true), "discovery");
    }

    #[tokio::test]
    async fn probes_use_the_websocket_path_of_the_pool_or_else_that_of_its_listener() {
        let (listener, ws) = ("protocol = 'mqtt-ws'\nws.path = '/clients'", "transport = 'ws'");
        let chain =
            "fallback = 'two'\n[pools.two]\nendpoints = ['192.0.2.3:1884']\ntransport = 'ws'";
        for (listener, pool, expected) in [
            (listener, "", None),
            ("", ws, Some("/mqtt")),
            (listener, ws, Some("/clients")),
            ("protocol = 'mqtt-ws'\nws.path = '*'", ws, Some("/mqtt")),
            (listener, "transport = 'ws'\nws.path = '/own'", Some("/own")),
            (listener, chain, Some("/clients")),
        ] {
            let config = config_with(listener, pool);
            let probes = probe_settings(&config, config.pools.last().unwrap());
            assert_eq!(probes.websocket.as_deref(), expected, "{listener} {pool}");
        }
        assert_eq!(restarted(&config_with("", ws), &config_with(listener, ws), false), "probes");
    }

    #[test]
    fn probes_are_shared_only_in_a_cluster_and_on_request() {
        let keys = "health = { shared = true, probers = 2 }";
        let two = ProberSet::new("host".to_owned(), [], 2);
        for (keys, cluster, expected) in
            [(keys, CLUSTER, Some(two)), (keys, "", None), ("", CLUSTER, None)]
        {
            let config = config_with("", &format!("{keys}\n{cluster}"));
            assert_eq!(shared_probing(&config, &config.pools[0]), expected, "{keys} {cluster}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_reload_of_rise_or_fall_alone_changes_how_many_probes_decide() {
        let first = EndpointId(([192, 0, 2, 1], 1884).into());
        for (keys, fall, rise) in
            [("health = { fall = 6, rise = 2 }", 6, 2), ("health.rise = 5", 3, 5)]
        {
            let (old, new) = (config_with("", ""), config_with("", keys));
            // Whether the first broker is down, and its probes since that has changed.
            let broker = Arc::new(Mutex::new((false, 0)));
            let probed = Arc::clone(&broker);
            let deps = dependencies(&old, move |endpoint| {
                let mut probed = probed.lock();
                probed.1 += u32::from(endpoint == first);
                let fails = probed.0 && endpoint == first;
                if fails { ProbeResult::Refused } else { ProbeResult::Up(Duration::from_millis(1)) }
            });
            let running = deps.start(&old, &old.pools[0]);
            sleep(Duration::from_secs(10)).await;
            let running = deps.change(&running, &new, &new.pools[0], false);
            sleep(Duration::from_secs(10)).await;
            let snapshot = running.pool.snapshot();
            for (is_down, expected) in [(true, fall), (false, rise)] {
                *broker.lock() = (is_down, 0);
                let is_noticed = async {
                    while (snapshot.borrow().endpoints[0].state == EndpointState::Down) != is_down {
                        sleep(Duration::from_millis(20)).await;
                    }
                };
                tokio::time::timeout(Duration::from_secs(30), is_noticed).await.unwrap();
                assert_eq!(broker.lock().1, expected, "{keys}, down: {is_down}");
            }
        }
    }
}

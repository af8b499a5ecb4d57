//! Keeps the report of this instance and the addresses of the name up to date.

use super::server::{ServedZone, ZoneReceiver};
use super::{reach, state_query};
use crate::config::{Config, NameServerSettings};
use crate::running::active_config::ConfigReceiver;
use crate::running::phase::PhaseReceiver;
use crate::running::pool_set::PoolSet;
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_gossip::Seed;
use tidegate_relay::listener::ConnectionLimit;
use tidegate_runtime::clock::now;
use tidegate_runtime::metrics::Metrics;
use tidegate_tier::members::view::MemberState;
use tidegate_tier::name::answer::{NameAnswer, NameMember, Standing};
use tidegate_tier::name::reach::ReachChecks;
use tidegate_tier::name::report::{Arrivals, NameReport, PORTS_MAX, Readiness, zone_tag};
use tidegate_tier::name::roster::{SeenMember, SeenRecord, StateQuery};
use tidegate_wire::dns::{DnsZone, state_record};
use tokio::sync::watch;
use tokio::task::JoinSet;

const INTERVAL: Duration = Duration::from_millis(50);

/// After a start, queries wait this long at most for the other members. Then SERVFAIL sends
/// resolvers to the next server.
const HOLD_TIME: Duration = Duration::from_secs(1);

/// What the name server reads of the instance.
pub(crate) struct NameSources {
    pub(crate) active_config: ConfigReceiver,
    pub(crate) pools: PoolSet,
    pub(crate) metrics: Metrics,
    pub(crate) connection_limit: Arc<ConnectionLimit>,
    pub(crate) phase: PhaseReceiver,
}

pub(super) struct Publisher {
    sources: NameSources,
    zone: watch::Sender<Option<Arc<ServedZone>>>,
    started_at: Instant,
    queries: JoinSet<(StateQuery, io::Result<Option<Readiness>>)>,
    arrivals: Arrivals,
    checks: ReachChecks,
    /// The sockets of the other members that should accept clients.
    to_check: Vec<SocketAddr>,
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.sources.pools.name().publish(None);
    }
}

impl Publisher {
    pub(super) fn new(sources: NameSources) -> (Self, ZoneReceiver) {
        let (zone, receiver) = watch::channel(None);
        let expects_others = has_other_seeds(&sources.active_config.borrow().config);
        sources.pools.name().roster().start(expects_others, now());
        let mut publisher = Self {
            sources,
            zone,
            started_at: now(),
            queries: JoinSet::new(),
            arrivals: Arrivals::default(),
            checks: ReachChecks::default(),
            to_check: Vec::new(),
        };
        publisher.update();
        (publisher, receiver)
    }

    /// Runs as long as the instance has a configuration.
    pub(super) async fn run(mut self) {
        let mut round = pin!(reach::round(Vec::new()));
        loop {
            let is_on = self.update();
            if !is_on && self.sources.active_config.changed().await.is_err() {
                return;
            }
            tokio::select! {
                () = tokio::time::sleep(INTERVAL) => {}
                Some(Ok((query, Ok(reply)))) = self.queries.join_next() => {
                    self.sources.pools.name().roster().record_reply(&query, reply);
                }
                results = &mut round => {
                    self.checks.record(results);
                    round.set(reach::round(self.to_check.clone()));
                }
            }
        }
    }

    /// `false`: there is no `[name_server]`.
    fn update(&mut self) -> bool {
        let active = Arc::clone(&self.sources.active_config.borrow());
        let (config, exchange) = (&active.config, Arc::clone(self.sources.pools.name()));
        let Some(settings) = &config.name_server else {
            self.zone.send_replace(None);
            exchange.publish(None);
            exchange.roster().clear();
            return false;
        };
        let report = self.report(config, settings);
        let is_leaving = !self.sources.phase.borrow().is_ready();
        let state = if is_leaving { MemberState::Leaving } else { MemberState::Alive };
        let seen = self.seen_members(config, state, &report);

        let mut roster = exchange.roster();
        roster.update(report.zone, &seen, self.probed_at(), now());
        for query in roster.take_queries(now()) {
            self.send(query, settings);
        }
        let members = roster.members(now());
        let is_stranded = roster.is_stranded(self.has_broker());
        let is_complete = roster.is_complete(now()) && !is_stranded;
        drop(roster);

        self.to_check = sockets_to_check(&members, &config.instance.name, report.zone);
        let mut answer = NameAnswer::decide(report.zone, settings.ttl, &members);
        for entry in &mut answer.0 {
            entry.is_listed &= !is_stranded;
        }
        log_unreachable(exchange.answer().as_deref(), &answer);
        if is_complete || now() >= self.started_at + HOLD_TIME {
            let addresses = is_complete.then(|| answer.addresses());
            self.zone.send_replace(Some(served(
                settings,
                addresses,
                Readiness::of(state, &report),
            )));
        }
        exchange.publish(Some((report, answer)));
        true
    }

    /// The members of the cluster, and this instance.
    fn seen_members(
        &self,
        config: &Config,
        state: MemberState,
        report: &NameReport,
    ) -> Vec<SeenMember> {
        let pools = &self.sources.pools;
        let view = pools.jobs().view();
        let mut seen = view.as_deref().map(SeenMember::all_of).unwrap_or_default();
        let kept = view.map_or(0, |view| view.connections_kept_for(&config.instance.name));
        seen.push(SeenMember {
            id: config.instance.name.as_str().into(),
            state,
            is_unresponsive: false,
            cluster_address: None,
            record: Some(SeenRecord {
                connections: pools.load().connections() + kept,
                report: Some(report.clone()),
            }),
        });
        seen
    }

    /// Members do not publish the port of their name server. Resolvers only use one, so it is the
    /// same as here.
    fn send(&mut self, query: StateQuery, settings: &NameServerSettings) {
        let mut servers = BTreeSet::new();
        for bind in &settings.bind {
            servers.extend(query.addresses.iter().map(|ip| SocketAddr::new(*ip, bind.port())));
        }
        let reply = state_query::ask(settings.zone.clone(), servers.into_iter().collect());
        self.queries.spawn(async move { (query, reply.await) });
    }

    /// When the latest probe began that a broker has answered.
    fn probed_at(&self) -> Option<Instant> {
        self.sources.pools.load().current.iter().filter_map(|pool| pool.probes.answered_at()).max()
    }

    fn has_broker(&self) -> bool {
        self.sources.pools.load().current.iter().any(|pool| pool.outage.borrow().is_none())
    }

    fn report(&mut self, config: &Config, settings: &NameServerSettings) -> NameReport {
        let NameSources { pools, metrics, connection_limit, .. } = &self.sources;
        let is_full = connection_limit.has_waiting() || connection_limit.is_memory_short();
        let totals = metrics.listeners.totals();
        let joins = totals.iter().flat_map(|listener| listener.join_seconds).sum();
        NameReport {
            zone: zone_tag(&settings.zone.to_ascii()),
            addresses: settings.addresses.clone(),
            ports: client_ports(config, &settings.addresses),
            is_ready: self.has_broker() && !is_full,
            is_levelling: pools.name().is_levelling(),
            arrivals: self.arrivals.update(joins, now()),
            reach: self.checks.report(),
        }
    }
}

/// A name among the seeds may stand for any instance.
fn has_other_seeds(config: &Config) -> bool {
    let Some(cluster) = &config.cluster else {
        return false;
    };
    let public = config.name_server.as_ref().map_or(&[][..], |settings| &settings.addresses);
    let is_own = |seed: SocketAddr| {
        let is_on_this_host = seed.ip().is_loopback() || public.contains(&seed.ip());
        let is_bound_to_all =
            cluster.bind.ip().is_unspecified() && cluster.bind.port() == seed.port();
        seed == cluster.bind
            || Some(seed) == cluster.advertise
            || is_bound_to_all && is_on_this_host
    };
    cluster.seeds.iter().any(|seed| match seed {
        Seed::Host { host, port } => {
            !host.parse().is_ok_and(|ip| is_own(SocketAddr::new(ip, *port)))
        }
        Seed::Srv(_) => true,
    })
}

/// The sockets of the other members that should accept clients.
fn sockets_to_check(members: &[NameMember], own_name: &str, zone: u32) -> Vec<SocketAddr> {
    let serving = members.iter().filter(|member| {
        *member.id != *own_name
            && matches!(member.state, MemberState::Alive | MemberState::Indirect)
    });
    let reports = serving.filter_map(|member| member.report.as_ref());
    reports
        .filter(|report| report.zone == zone && report.is_ready)
        .flat_map(NameReport::sockets)
        .collect()
}

/// The ports of the listeners on `addresses`. Behind NAT there may be none, and then those of all
/// listeners count.
fn client_ports(config: &Config, addresses: &[IpAddr]) -> Vec<(bool, u16)> {
    let ports = |is_for_clients: &dyn Fn(IpAddr) -> bool| -> BTreeSet<_> {
        let binds = config.listeners.iter().map(|listener| listener.bind);
        let binds = binds.filter(|bind| bind.port() != 0 && is_for_clients(bind.ip()));
        binds.map(|bind| (bind.is_ipv6(), bind.port())).collect()
    };
    let direct = ports(&|ip| ip.is_unspecified() || addresses.contains(&ip));
    let ports = if direct.is_empty() { ports(&|_| true) } else { direct };
    ports.into_iter().take(PORTS_MAX).collect()
}

fn served(
    settings: &NameServerSettings,
    addresses: Option<Vec<IpAddr>>,
    readiness: Readiness,
) -> Arc<ServedZone> {
    let mut records = Vec::from_iter(state_record(&settings.zone, readiness.label()));
    records.extend_from_slice(&settings.records);
    let zone = DnsZone {
        apex: settings.zone.clone(),
        name_servers: settings.name_servers.clone(),
        ttl_s: u32::try_from(settings.ttl.as_secs()).unwrap_or(0),
        records,
        addresses,
    };
    Arc::new(ServedZone { zone, replies_per_second: settings.replies_per_second })
}

/// Logs changes in whether a member's ports can be reached. Other changes of the answer follow from
/// events that have their own log lines, or are too frequent.
fn log_unreachable(before: Option<&NameAnswer>, answer: &NameAnswer) {
    for entry in &answer.0 {
        let mut former = before.iter().flat_map(|before| &before.0);
        let former = former.find(|former| former.address == entry.address);
        let was_unreachable = former.is_some_and(|former| former.standing == Standing::Unreachable);
        let (member, address) = (&*entry.member, entry.address.map(tracing::field::display));
        if entry.standing == Standing::Unreachable && !was_unreachable {
            tracing::warn!(member, address, ports = ?entry.closed_ports, "instances cannot connect to an address of the name");
        } else if entry.standing < Standing::Unreachable && was_unreachable {
            tracing::info!(
                member,
                address,
                "instances can connect to an address of the name again"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tidegate_tier::name::answer::Fitness;

    /// The configuration of an instance whose public address is 203.0.113.5.
    fn instance(name: &str) -> Config {
        let text = r#"
            name_server = { zone = "mqtt.example", addresses = ["127.0.0.1"], name_servers = ["lb-1.example"] }
            [[listeners]]
            bind = "127.0.0.1:1883"
            [pools.emqx]
            endpoints = ["127.0.0.1:1884"]
        "#;
        let path = std::env::temp_dir().join(format!("tidegate-{name}-{}", std::process::id()));
        std::fs::write(&path, text).unwrap();
        let mut config = crate::config::load(&path).unwrap();
        std::fs::remove_file(path).unwrap();
        config.name_server.as_mut().unwrap().addresses = vec![[203, 0, 113, 5].into()];
        config
    }

    #[test]
    fn other_members_are_expected_unless_every_seed_is_this_instance() {
        let mut config = instance("own-seeds");
        assert!(!has_other_seeds(&config));
        let host = |host: &str, port| Seed::Host { host: host.to_owned(), port };
        for (bind, seed, is_other) in [
            ("10.0.0.5:7946", host("10.0.0.5", 7946), false),
            ("10.0.0.5:7946", host("127.0.0.1", 7946), true),
            ("0.0.0.0:7946", host("127.0.0.1", 7946), false),
            ("0.0.0.0:7946", host("127.0.0.1", 7947), true),
            ("0.0.0.0:7946", host("203.0.113.5", 7946), false),
            ("0.0.0.0:7946", host("203.0.113.6", 7946), true),
            ("0.0.0.0:7946", host("lb-1.example", 7946), true),
            ("0.0.0.0:7946", Seed::Srv("_gossip._udp.example".into()), true),
        ] {
            config.cluster = Some(tidegate_gossip::Settings {
                id: String::new(),
                bind: bind.parse().unwrap(),
                advertise: Some(([192, 0, 2, 1], 7000).into()),
                seeds: vec![host("192.0.2.1", 7000), seed.clone()],
                keys: Vec::new(),
                keys_file: "gossip.keys".into(),
                interval: Duration::from_secs(2),
            });
            assert_eq!(has_other_seeds(&config), is_other, "{bind} {seed:?}");
        }
    }

    #[test]
    fn the_published_ports_are_those_on_the_public_addresses_and_behind_nat_all() {
        let mut config = instance("client-ports");
        let listener = config.listeners.remove(0);
        let mut ports = |binds: &str| {
            config.listeners.clear();
            for bind in binds.split(' ') {
                let mut listener = listener.clone();
                listener.bind = bind.parse().unwrap();
                config.listeners.push(listener);
            }
            client_ports(&config, &[[203, 0, 113, 5].into()])
        };
        assert_eq!(ports("203.0.113.5:1 10.0.0.5:2 [::]:3"), [(false, 1), (true, 3)]);
        assert_eq!(ports("10.0.0.5:2 0.0.0.0:0"), [(false, 2)]);
        let many: Vec<_> = (1..=PORTS_MAX + 1).map(|port| format!("0.0.0.0:{port}")).collect();
        assert_eq!(ports(&many.join(" ")).len(), PORTS_MAX);
    }

    #[test]
    fn only_other_members_that_serve_this_zone_are_checked() {
        for (id, state, zone, is_ready, count) in [
            ("other", MemberState::Alive, 1, true, 1),
            ("other", MemberState::Indirect, 1, true, 1),
            ("own", MemberState::Alive, 1, true, 0),
            ("other", MemberState::Leaving, 1, true, 0),
            ("other", MemberState::Lost, 1, true, 0),
            ("other", MemberState::Alive, 2, true, 0),
            ("other", MemberState::Alive, 1, false, 0),
        ] {
            let (addresses, ports) = (vec![[192, 0, 2, 1].into()], vec![(false, 1883)]);
            let report = NameReport { zone, addresses, ports, is_ready, ..NameReport::default() };
            let (report, fitness) = (Some(report), Fitness::Serves);
            let members = [NameMember { id: id.into(), state, connections: 0, report, fitness }];
            assert_eq!(sockets_to_check(&members, "own", 1).len(), count, "{members:?}");
        }
    }
}

//! Keeps the report of this instance and the addresses of the name up to date.

use super::server::{ServedZone, ZoneReceiver};
use super::{reach, state_query};
use crate::clock::now;
use crate::cluster::Seed;
use crate::config::{Config, NameServerSettings};
use crate::listener::ConnectionLimit;
use crate::metrics::Metrics;
use crate::running::active_config::ConfigReceiver;
use crate::running::phase::PhaseReceiver;
use crate::running::pool_set::PoolSet;
use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_tier::members::view::MemberState;
use tidegate_tier::name::answer::{NameAnswer, NameMember, Standing};
use tidegate_tier::name::reach::ReachChecks;
use tidegate_tier::name::report::{Arrivals, NameReport, PORTS_MAX, Readiness, zone_tag};
use tidegate_tier::name::roster::{SeenMember, SeenRecord, StateQuery};
use tidegate_wire::dns::{DnsZone, state_record};
use tokio::sync::watch;
use tokio::task::JoinSet;

const INTERVAL: Duration = Duration::from_millis(50);

/// After a start, queries wait this long at most for the other members. Then SERVFAIL sends resolvers to the next server.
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
        let is_complete = roster.is_complete(now());
        drop(roster);

        self.to_check = sockets_to_check(&members, &config.instance.name, report.zone);
        let answer = NameAnswer::decide(report.zone, settings.ttl, &members);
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
        let mut seen = pools.jobs().view().as_deref().map(SeenMember::all_of).unwrap_or_default();
        seen.push(SeenMember {
            id: config.instance.name.as_str().into(),
            state,
            is_unresponsive: false,
            cluster_address: None,
            record: Some(SeenRecord {
                connections: pools.load().connections(),
                report: Some(report.clone()),
            }),
        });
        seen
    }

    /// Members do not publish the port of their name server. Resolvers only use one, so it is the same as here.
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

/// The ports of the listeners on `addresses`. Behind NAT there may be none, and then those of all listeners count.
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

/// Other changes of the answer follow from events that have their own log lines, or are too frequent.
fn log_unreachable(before: Option<&NameAnswer>, answer: &NameAnswer) {
    for entry in &answer.0 {
        let mut former = before.iter().flat_map(|before| &before.0);
        let former = former.find(|former| former.address == entry.address);
        let was_unreachable = former.is_some_and(|former| former.standing == Standing::Unreachable);
        let (member, address) = (&*entry.member, entry.address.map(tracing::field::display));
        if entry.standing == Standing::Unreachable && !was_unreachable {
            tracing::warn!(member, address, ports = ?entry.closed_ports, "members cannot connect to an address of the name");
        } else if entry.standing < Standing::Unreachable && was_unreachable {
            tracing::info!(member, address, "members can connect to an address of the name again");
        }
    }
}

//! Keeps the report of this instance and the addresses of the name up to date.

use super::reach;
use super::server::{ServedZone, ZoneReceiver};
use crate::clock::now;
use crate::config::{Config, NameServerSettings};
use crate::listener::ConnectionLimit;
use crate::metrics::Metrics;
use crate::running::active_config::ConfigReceiver;
use crate::running::phase::PhaseReceiver;
use crate::running::pool_set::PoolSet;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_tier::members::view::{ClusterView, MemberState};
use tidegate_tier::name::answer::{NameAnswer, NameMember, Standing};
use tidegate_tier::name::reach::ReachChecks;
use tidegate_tier::name::report::{Arrivals, NameReport, PORTS_MAX, zone_tag};
use tidegate_wire::dns::DnsZone;
use tokio::sync::watch;

const INTERVAL: Duration = Duration::from_millis(50);

/// The records of all members follow that of the first one within this time.
const MEETING_TIME: Duration = Duration::from_millis(200);

/// After a start, queries wait this long at most for those records.
const HOLD_TIME: Duration = Duration::from_secs(1);

/// Until this time after the start, a member that has met no other one sends resolvers to the next server.
const START_TIME: Duration = Duration::from_secs(3);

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
    /// From when on this instance knows the other members.
    known_at: Instant,
    others: Vec<NameMember>,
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
        let mut publisher = Self {
            sources,
            zone,
            started_at: now(),
            known_at: now() + START_TIME,
            others: Vec::new(),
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
            return false;
        };
        let (report, view) = (self.report(config, settings), self.sources.pools.jobs().view());
        self.update_others(view.as_deref());
        let mut members = self.others.clone();
        let serving = members.iter().filter(|member| member.state != MemberState::Leaving);
        let reports = serving.filter_map(|member| member.report.as_ref());
        self.to_check = reports
            .filter(|other| other.zone == report.zone && other.is_ready)
            .flat_map(NameReport::sockets)
            .collect();
        let is_leaving = !self.sources.phase.borrow().is_ready();
        members.push(NameMember {
            id: config.instance.name.as_str().into(),
            state: if is_leaving { MemberState::Leaving } else { MemberState::Alive },
            connections: self.sources.pools.load().connections(),
            report: Some(report.clone()),
        });
        let answer = NameAnswer::decide(report.zone, &members);
        log_unreachable(exchange.answer().as_deref(), &answer);

        let is_known = config.cluster.is_none() || now() >= self.known_at;
        // The others may be alive, and ready. If this one is only full, they have probably died.
        let is_cut_off = view.is_some_and(|view| view.is_alone() && !view.all_left());
        let is_useful = is_known && (!is_cut_off || self.has_broker() && !is_leaving);
        if is_known || now() >= self.started_at + HOLD_TIME {
            self.zone.send_replace(Some(served(settings, is_useful.then(|| answer.addresses()))));
        }
        exchange.publish(Some((report, answer)));
        true
    }

    fn update_others(&mut self, view: Option<&ClusterView>) {
        self.others = view.map(|view| NameMember::others(view, &self.others)).unwrap_or_default();
        if !self.others.is_empty() {
            self.known_at = self.known_at.min(now() + MEETING_TIME);
        }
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

fn served(settings: &NameServerSettings, addresses: Option<Vec<IpAddr>>) -> Arc<ServedZone> {
    let zone = DnsZone {
        apex: settings.zone.clone(),
        name_servers: settings.name_servers.clone(),
        ttl_s: u32::try_from(settings.ttl.as_secs()).unwrap_or(0),
        records: settings.records.clone(),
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

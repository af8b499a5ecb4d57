//! Converts operators' orders and the reports of other members into events for one pool. Reports
//! make an endpoint a last resort at most.

use crate::endpoint::EndpointId;
use crate::event::{PeerVerdict, PoolEvent, ProbeResult};
use crate::health::probe_sharing::ProberSet;
use crate::health::snapshot::{EndpointSnapshot, EndpointState, PoolSnapshot};
use crate::members::peer::ReportedHealth;
use crate::members::view::ClusterView;
use crate::orders::Override;
use crate::orders::book::OrdersView;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What one pool has received so far.
#[derive(Clone, Debug, Default)]
pub struct PeerReports {
    pool: String,
    probers: Option<ProberSet>,
    verdicts: Vec<PeerVerdict>,
    drained: BTreeSet<EndpointId>,
    overrides: BTreeMap<EndpointId, Override>,
    /// Verdicts on endpoints that other members probe for us.
    relayed: BTreeMap<EndpointId, ReportedHealth>,
}

impl PeerReports {
    /// Has no reports yet. `probers`: set if the members share the probes.
    pub fn new(pool: String, probers: Option<ProberSet>) -> Self {
        Self { pool, probers, ..Self::default() }
    }

    /// Which member probes which endpoint, if they share the probes.
    pub const fn probers(&self) -> Option<&ProberSet> {
        self.probers.as_ref()
    }

    /// Changes how the probes are shared. `None`: they are not.
    pub fn share(&mut self, probers: Option<ProberSet>) {
        self.probers = probers;
        self.relayed.clear();
    }

    /// Events for what has changed. `snapshot` is the pool's own.
    pub fn update(
        &mut self,
        view: &ClusterView,
        orders: &OrdersView,
        snapshot: &PoolSnapshot,
    ) -> Vec<PoolEvent> {
        let mut events = Vec::new();
        let verdicts = view.verdicts(&self.pool);
        if verdicts != self.verdicts {
            self.verdicts.clone_from(&verdicts);
            events.push(PoolEvent::PeerVerdicts(verdicts));
        }
        let drained = orders.drained(&self.pool);
        let changed = drained.symmetric_difference(&self.drained);
        events.extend(changed.map(|id| PoolEvent::Drain(*id, drained.contains(id))));
        self.drained = drained;
        let overrides = orders.overrides(&self.pool);
        if overrides != self.overrides {
            let named: BTreeSet<_> = self.overrides.keys().chain(overrides.keys()).collect();
            let of = |all: &BTreeMap<_, Override>, id| all.get(id).copied().unwrap_or_default();
            let changed =
                named.into_iter().filter(|id| of(&overrides, id) != of(&self.overrides, id));
            events.extend(changed.map(|id| PoolEvent::Set(*id, of(&overrides, id))));
            self.overrides = overrides;
        }
        if let Some(probers) = &self.probers {
            let lists = view.records_of_instances(&self.pool).map(|(member, held)| {
                let facts = &held.record.facts;
                (member.id.to_string(), facts.discovered())
            });
            let probers = probers.with_others(lists);
            events.extend(self.relay(&probers, view, snapshot));
            self.probers = Some(probers);
        }
        events
    }

    fn relay(
        &mut self,
        probers: &ProberSet,
        view: &ClusterView,
        snapshot: &PoolSnapshot,
    ) -> Vec<PoolEvent> {
        let mut events = Vec::new();
        for endpoint_view in &snapshot.endpoints {
            let endpoint = endpoint_view.id();
            // A new endpoint, or one that has come back, has not received the verdict yet.
            if probers.probes(endpoint) || endpoint_view.state == EndpointState::Unproven {
                self.relayed.remove(&endpoint);
            }
            if probers.probes(endpoint) || endpoint_view.state == EndpointState::Vanished {
                continue;
            }
            let reported_health: Vec<ReportedHealth> = view
                .reported_health(&self.pool, endpoint)
                .filter(|(id, reported_health)| {
                    let has_result = !matches!(
                        reported_health,
                        ReportedHealth::Unproven | ReportedHealth::Vanished
                    );
                    has_result && probers.probed_by(endpoint, id)
                })
                .map(|(_, reported_health)| reported_health)
                .collect();
            if reported_health.is_empty() {
                continue;
            }
            let verdict = majority(&reported_health);
            if self.relayed.insert(endpoint, verdict) != Some(verdict) {
                let result = describe(verdict, reported_health.len());
                events.push(PoolEvent::ProbedByPeers(endpoint, result));
            }
        }
        // Snapshots are sorted by id.
        let position = |id| snapshot.endpoints.binary_search_by_key(&id, EndpointSnapshot::id);
        self.relayed.retain(|endpoint, _| position(*endpoint).is_ok());
        events
    }
}

/// What more than half of the probes found, and otherwise up. An ejected endpoint counts as up,
/// because its probes succeed.
fn majority(reported_health: &[ReportedHealth]) -> ReportedHealth {
    let is_most = |verdict: &ReportedHealth| {
        2 * reported_health.iter().filter(|reported_health| *reported_health == verdict).count()
            > reported_health.len()
    };
    [
        ReportedHealth::Down,
        ReportedHealth::Evacuating,
        ReportedHealth::Full,
        ReportedHealth::PortOnly,
    ]
    .into_iter()
    .find(is_most)
    .unwrap_or(ReportedHealth::Up)
}

fn describe(verdict: ReportedHealth, probers: usize) -> ProbeResult {
    let source = match probers {
        1 => "the instance that probes it".to_owned(),
        _ => format!("most of the {probers} instances that probe it"),
    };
    match verdict {
        ReportedHealth::Evacuating => {
            ProbeResult::Draining(format!("evacuating, according to {source}"))
        }
        ReportedHealth::Full => ProbeResult::Full(format!("full, according to {source}")),
        ReportedHealth::PortOnly => ProbeResult::PortOnly(format!(
            "its port is open and its API is not, according to {source}"
        )),
        ReportedHealth::Up | ReportedHealth::Failing => ProbeResult::Up(Duration::ZERO),
        ReportedHealth::Down
        | ReportedHealth::Ejected
        | ReportedHealth::Unproven
        | ReportedHealth::Vanished => ProbeResult::Down(format!("down, according to {source}")),
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]
mod tests {
    use crate::endpoint::Target;
    use crate::fixtures::{self, endpoint, facts};
    use crate::health::peer_reports::*;
    use crate::members::view::MemberState;
    use std::time::Instant;

    /// A member, the number of endpoints that it knows, and its reports.
    type MemberSpec<'a> = (&'a str, u8, &'a [(u8, ReportedHealth)]);

    fn tier(members: &[MemberSpec<'_>]) -> ClusterView {
        let members = members.iter().map(|(id, known, reported_health)| {
            (*id, MemberState::Alive, facts(*known, 0, reported_health))
        });
        fixtures::tier(members.collect(), Instant::now())
    }

    fn snapshot(endpoints: u8) -> PoolSnapshot {
        let now = Instant::now();
        let view =
            |last| EndpointSnapshot::new(Target::plain(endpoint(last)), EndpointState::Up, now);
        PoolSnapshot { endpoints: (1..=endpoints).map(view).collect(), ..PoolSnapshot::default() }
    }

    fn shared() -> PeerReports {
        let probers = ProberSet::new("me".to_owned(), [], 1);
        PeerReports::new("emqx".to_owned(), Some(probers))
    }

    #[test]
    fn endpoints_unknown_to_other_members_are_probed_here() {
        let mut peer_reports = shared();
        peer_reports.update(
            &tier(&[("a", 5, &[]), ("b", 5, &[])]),
            &OrdersView::default(),
            &snapshot(40),
        );
        let probers = peer_reports.probers().unwrap();
        assert!((6..=40).all(|last| probers.probes(endpoint(last))));
        assert!(!(1..=5).all(|last| probers.probes(endpoint(last))));
    }

    #[test]
    fn a_relayed_verdict_keeps_its_kind_and_names_its_source() {
        let mut peer_reports = shared();
        let known = snapshot(40);
        let all =
            |reported_health| (1..=40).map(|last| (last, reported_health)).collect::<Vec<_>>();
        let mut receive = |reported_health| {
            let reported_health = all(reported_health);
            let events = peer_reports.update(
                &tier(&[("a", 40, &reported_health)]),
                &OrdersView::default(),
                &known,
            );
            let mut results: Vec<_> = events
                .into_iter()
                .filter_map(|event| match event {
                    PoolEvent::ProbedByPeers(_, result) => Some(result),
                    _ => None,
                })
                .collect();
            results.dedup();
            results
        };
        let source = "according to the instance that probes it";
        assert_eq!(
            receive(ReportedHealth::Unproven),
            [],
            "an instance without a result does not count"
        );
        assert_eq!(receive(ReportedHealth::Up), [ProbeResult::Up(Duration::ZERO)]);
        assert_eq!(receive(ReportedHealth::Up), [], "once");
        let full = ProbeResult::Full(format!("full, {source}"));
        assert_eq!(receive(ReportedHealth::Full), [full]);
        let evacuating = ProbeResult::Draining(format!("evacuating, {source}"));
        assert_eq!(receive(ReportedHealth::Evacuating), [evacuating]);
        assert_eq!(receive(ReportedHealth::Down), [ProbeResult::Down(format!("down, {source}"))]);
    }

    #[test]
    fn most_of_the_probers_decide() {
        use ReportedHealth::{Down, Ejected, Evacuating, Full, Up};
        for (reported_health, expected) in [
            (vec![Down, Up], Up),
            (vec![Down, Down, Up], Down),
            (vec![Down, Ejected, Up], Up),
            (vec![Ejected], Up),
            (vec![Evacuating, Evacuating, Up], Evacuating),
            (vec![Full, Evacuating, Down], Up),
        ] {
            assert_eq!(majority(&reported_health), expected, "{reported_health:?}");
        }
    }

    #[test]
    fn no_endpoint_is_left_to_the_probes_of_an_old_process() {
        let old = ("a.old-0001", MemberState::Leaving, facts(50, 1, &[]));
        let probers = ProberSet::new("me".into(), [], 1);
        let mut reports = PeerReports::new("emqx".into(), Some(probers));
        let view = fixtures::tier(vec![old], fixtures::start());
        reports.update(&view, &OrdersView::default(), &PoolSnapshot::default());
        assert!((1..=50).all(|last| reports.probers().unwrap().probes(endpoint(last))));
    }
}

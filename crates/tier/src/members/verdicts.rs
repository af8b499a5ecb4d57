//! What the other members report about the health of a pool's endpoints.

use crate::endpoint::EndpointId;
use crate::event::PeerVerdict;
use crate::members::peer::ReportedHealth;
use crate::members::view::ClusterView;
use std::collections::BTreeMap;
use std::sync::Arc;

impl ClusterView {
    /// What the other members report about a pool's endpoints, sorted. Endpoints without a
    /// complaint are left out.
    pub fn verdicts(&self, pool: &str) -> Vec<PeerVerdict> {
        let mut complaints: BTreeMap<EndpointId, PeerVerdict> = BTreeMap::new();
        for (_, held) in self.records_of_instances(pool) {
            for (endpoint, reported_health) in &held.record.facts.reported_health {
                if !reported_health.is_down() && *reported_health != ReportedHealth::Evacuating {
                    continue;
                }
                let verdict = complaints.entry(*endpoint);
                let verdict = verdict.or_insert_with(|| PeerVerdict::none(*endpoint));
                verdict.down += u16::from(reported_health.is_down());
                verdict.evacuating += u16::from(*reported_health == ReportedHealth::Evacuating);
            }
        }
        let mut verdicts: Vec<_> = complaints.into_values().collect();
        for (_, held) in self.records_of_instances(pool) {
            let facts = &held.record.facts;
            // All three are sorted by endpoint.
            let mut known = facts.counts.list().ids().iter().peekable();
            let mut reported_health = facts.reported_health.iter().peekable();
            for verdict in &mut verdicts {
                let endpoint = verdict.endpoint;
                while known.next_if(|id| **id < endpoint).is_some() {}
                while reported_health.next_if(|(id, _)| *id < endpoint).is_some() {}
                let reported_health = reported_health.peek().filter(|(id, _)| *id == endpoint);
                // A member that does not probe the endpoint has no vote.
                let has_result = reported_health.is_none_or(|(_, reported_health)| {
                    !matches!(reported_health, ReportedHealth::Unproven | ReportedHealth::Vanished)
                });
                verdict.seen += u16::from(known.peek() == Some(&&endpoint) && has_result);
            }
        }
        verdicts
    }

    /// The health of one endpoint as each member observed it.
    pub fn reported_health<'a>(
        &'a self,
        pool: &'a str,
        endpoint: EndpointId,
    ) -> impl Iterator<Item = (&'a Arc<str>, ReportedHealth)> {
        self.records_of_instances(pool).filter_map(move |(member, held)| {
            Some((&member.id, held.record.facts.reported_health(endpoint)?))
        })
    }

    /// Describes problems of other members with an endpoint that works here. Empty if there are
    /// none.
    pub fn describe_problems(&self, pool: &str, endpoint: EndpointId) -> String {
        let mut parts = Vec::new();
        for (wanted, what) in [
            (ReportedHealth::Failing, "no client gets through by"),
            (ReportedHealth::Ejected, "ejected by"),
            (ReportedHealth::Down, "down for"),
        ] {
            let reported_health = self.reported_health(pool, endpoint);
            let ids: Vec<_> = reported_health
                .filter(|(_, reported_health)| *reported_health == wanted)
                .map(|(id, _)| &**id)
                .collect();
            if !ids.is_empty() {
                parts.push(format!("{what} {}", ids.join(", ")));
            }
        }
        parts.join("; ")
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]
mod tests {
    use super::*;
    use crate::fixtures::{endpoint, facts, tier};
    use crate::members::view::MemberState;
    use std::time::Instant;

    fn view() -> ClusterView {
        use ReportedHealth::{Down, Ejected, Evacuating, Unproven};
        let members = vec![
            ("a", MemberState::Alive, facts(3, 1, &[(1, Down), (3, Unproven)])),
            ("b", MemberState::Leaving, facts(3, 2, &[(1, Ejected), (2, Evacuating), (3, Down)])),
            ("c", MemberState::Gone, facts(3, 4, &[(2, Down)])),
            ("d", MemberState::Lost, facts(3, 8, &[(2, Down)])),
        ];
        tier(members, Instant::now())
    }

    #[test]
    fn verdicts_count_every_peer_that_knows_the_endpoint_once() {
        let verdict = |last, down, evacuating, seen| PeerVerdict {
            endpoint: endpoint(last),
            down,
            evacuating,
            seen,
        };
        let expected = [verdict(1, 2, 0, 2), verdict(2, 0, 1, 2), verdict(3, 1, 0, 1)];
        assert_eq!(view().verdicts("emqx"), expected, "a member without a result does not count");
        let view = view();
        let reported_health: Vec<_> = view.reported_health("emqx", endpoint(2)).collect();
        assert_eq!(
            reported_health,
            [(&"a".into(), ReportedHealth::Up), (&"b".into(), ReportedHealth::Evacuating)]
        );
        assert_eq!(view.reported_health("emqx", endpoint(9)).count(), 0);
        assert_eq!(view.describe_problems("emqx", endpoint(1)), "ejected by b; down for a");
        assert_eq!(view.describe_problems("emqx", endpoint(2)), "", "that is a state");
    }
}

//! Which connections a member closes to level a pool. The shares are computed in
//! [`crate::balance::excess`].

use crate::balance::excess::{EndpointLoad, excess, own_part, shares};
use crate::balance::{Affinity, Policy};
use crate::endpoint::EndpointId;
use crate::health::snapshot::EndpointState;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Automatic levelling closes no connection that is younger, and pauses this long if clients do not
/// come back.
pub const REST: Duration = Duration::from_secs(600);

/// A client that was silent for this long is idle.
const IDLE_FOR: Duration = Duration::from_secs(10);

/// Why a pool cannot be levelled now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LevelObstacle {
    /// Clients would come back to the same endpoints.
    #[error("its policy source-hash decides by the clients' addresses")]
    SourceHash,
    /// Clients would be spread over all endpoints, also over those that they have left.
    #[error("its policy round-robin ignores the brokers' connections; use least-connections")]
    RoundRobin,
    /// The share of this endpoint is about to change.
    #[error("{} is {}", .0, .1.label())]
    InDoubt(EndpointId, EndpointState),
    /// Clients would avoid the endpoint, and come back to where they were.
    #[error("{0} answers no client")]
    Silent(EndpointId),
    /// The counts lack the clients that are reconnecting.
    #[error("it is being levelled, until the clients are back")]
    UnderWay,
    /// A reload has removed the pool.
    #[error("it is not configured")]
    NoSuchPool,
}

impl LevelObstacle {
    /// Why closed clients would not end up at the emptier endpoints, if that is so. Affinity
    /// decides before the policy does. With `RandomTwo`, each round closes a part of the gap.
    pub const fn of_policy(policy: Policy, affinity: Affinity) -> Option<Self> {
        match (policy, affinity) {
            (Policy::SourceHash, _) => Some(Self::SourceHash),
            (Policy::RoundRobin, Affinity::None) => Some(Self::RoundRobin),
            (Policy::LeastConnections | Policy::RoundRobin | Policy::RandomTwo, _) => None,
        }
    }
}

/// An endpoint as levelling sees it.
#[derive(Clone, Copy, Debug)]
pub struct LevelEndpoint {
    /// The endpoint's address.
    pub id: EndpointId,
    /// The endpoint's state on this member.
    pub state: EndpointState,
    /// The endpoint is half-open, and answers no client.
    pub is_silent: bool,
    /// The endpoint's connections.
    pub load: EndpointLoad,
}

impl LevelEndpoint {
    /// An endpoint whose `load.takes_clients` is set from its `state`. A half-open endpoint, which
    /// has yet to prove its recovery with a client, counts as taking clients: if all clients stay
    /// connected, only levelling sends it one.
    pub const fn new(id: EndpointId, state: EndpointState, load: EndpointLoad) -> Self {
        let takes_clients = matches!(state, EndpointState::Up | EndpointState::HalfOpen);
        Self { id, state, is_silent: false, load: EndpointLoad { takes_clients, ..load } }
    }

    /// Why this endpoint prevents levelling, if it does.
    pub const fn obstacle(&self) -> Option<LevelObstacle> {
        match self.state {
            EndpointState::Unproven | EndpointState::Degraded | EndpointState::Ejected => {
                Some(LevelObstacle::InDoubt(self.id, self.state))
            }
            _ if self.is_silent => Some(LevelObstacle::Silent(self.id)),
            _ => None,
        }
    }
}

/// How far above its share an endpoint may be: 0.1 for 10 %.
#[derive(Clone, Copy, Debug, Default)]
pub struct LevelTolerance {
    /// The excess up to which none of the endpoint's connections is closed.
    pub above: f64,
    /// The excess that levelling leaves in place. Instances prefer the endpoints of their own zone
    /// up to this excess, so the closed clients would only come back.
    pub near: f64,
}

/// A connection that levelling may choose.
#[derive(Clone, Copy, Debug)]
pub struct LevelCandidate<C> {
    /// The caller's handle.
    pub connection: C,
    /// The connection's endpoint.
    pub endpoint: EndpointId,
    /// The endpoint that affinity would give its client.
    pub preferred: Option<EndpointId>,
    /// 0 without a will, 1 with a delayed one, 2 with an immediate one.
    pub will_rank: usize,
    /// Time since the connect.
    pub age: Duration,
    /// Time since the connection's last bytes.
    pub idle_time: Duration,
}

/// What is to be closed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LevelPlan {
    /// The number of connections to close over the whole tier.
    pub connections: u64,
    /// The number of connections that this member closes, by endpoint.
    pub own: BTreeMap<EndpointId, usize>,
    /// The endpoints that will get the clients.
    pub receivers: Vec<EndpointId>,
}

impl LevelPlan {
    /// Plans the closes of this member. Every member computes its own part from the same counts.
    pub fn new(
        endpoints: &[LevelEndpoint],
        tolerance: LevelTolerance,
    ) -> Result<Self, LevelObstacle> {
        if let Some(obstacle) = endpoints.iter().find_map(LevelEndpoint::obstacle) {
            return Err(obstacle);
        }
        let loads: Vec<_> = endpoints.iter().map(|endpoint| endpoint.load).collect();
        let excess = excess(&loads, tolerance.above, tolerance.near);
        let parts = endpoints
            .iter()
            .zip(&excess)
            .map(|(endpoint, excess)| (endpoint.id, own_part(&endpoint.load, *excess) as usize));
        let receivers = endpoints.iter().zip(shares(&loads));
        let receivers =
            receivers.filter(|(endpoint, share)| endpoint.load.tier as f64 + 1.0 <= *share);
        Ok(Self {
            connections: excess.iter().sum(),
            own: parts.filter(|(_, part)| *part > 0).collect(),
            receivers: receivers.map(|(endpoint, _)| endpoint.id).collect(),
        })
    }

    /// The connections to close, in their order: clients without a will first, idle ones before
    /// busy ones. Leaves out those that are younger than `age_min`, and those that affinity
    /// would send back to the same endpoint.
    pub fn choose<C>(&self, candidates: Vec<LevelCandidate<C>>, age_min: Duration) -> VecDeque<C> {
        let mut by_endpoint: BTreeMap<EndpointId, Vec<_>> = BTreeMap::new();
        for candidate in candidates {
            if candidate.age >= age_min && candidate.preferred != Some(candidate.endpoint) {
                by_endpoint.entry(candidate.endpoint).or_default().push(candidate);
            }
        }
        // One of each endpoint in turn, so that none gets them all back at once.
        let mut chosen = Vec::new();
        for (endpoint, mut there) in by_endpoint {
            there.sort_by_key(|candidate| (candidate.will_rank, candidate.idle_time < IDLE_FOR));
            there.truncate(self.own.get(&endpoint).copied().unwrap_or(0));
            chosen.extend(there.into_iter().map(|candidate| candidate.connection).enumerate());
        }
        chosen.sort_by_key(|(turn, _)| *turn);
        chosen.into_iter().map(|(_, connection)| connection).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::closing::fixtures::{plan, pool};
    use crate::fixtures::endpoint as id;
    use EndpointState::{Degraded, Down, Ejected, HalfOpen, Unproven, Up};

    #[test]
    fn a_half_open_endpoint_has_a_share_and_one_in_doubt_is_an_obstacle() {
        let with = |state| plan(&pool(&[(state, 0), (Up, 30), (Up, 30)]));
        let own = BTreeMap::from([(id(1), 10), (id(2), 10)]);
        assert_eq!(with(HalfOpen), Ok(LevelPlan { connections: 20, own, receivers: vec![id(0)] }));
        assert_eq!(with(Down).unwrap().connections, 0);
        for state in [Unproven, Degraded, Ejected] {
            assert_eq!(with(state), Err(LevelObstacle::InDoubt(id(0), state)));
        }
        let mut silent = pool(&[(HalfOpen, 0), (Up, 30)]);
        silent[0].is_silent = true;
        assert_eq!(plan(&silent), Err(LevelObstacle::Silent(id(0))));
    }

    #[test]
    fn the_least_affected_clients_are_chosen_and_none_that_rests_or_would_come_back() {
        let plan = plan(&pool(&[(HalfOpen, 0), (Up, 9), (Up, 6)])).unwrap();
        let candidate = |connection| LevelCandidate {
            connection,
            endpoint: id(1),
            preferred: None,
            will_rank: 0,
            age: REST,
            idle_time: IDLE_FOR,
        };
        let candidates = vec![
            LevelCandidate { will_rank: 2, ..candidate("will") },
            LevelCandidate { age: REST / 2, ..candidate("young") },
            LevelCandidate { preferred: Some(id(1)), ..candidate("at home") },
            LevelCandidate { idle_time: Duration::ZERO, ..candidate("busy") },
            LevelCandidate { preferred: Some(id(0)), ..candidate("idle") },
            LevelCandidate { will_rank: 1, ..candidate("delayed will") },
            LevelCandidate { endpoint: id(2), ..candidate("other") },
            LevelCandidate { endpoint: id(2), ..candidate("within the share") },
        ];
        let chosen = plan.choose(candidates.clone(), REST);
        assert_eq!(chosen, ["idle", "other", "busy", "delayed will", "will"]);
        let chosen = plan.choose(candidates, Duration::ZERO);
        assert_eq!(chosen, ["young", "other", "idle", "busy", "delayed will"]);
    }

    #[test]
    fn only_a_policy_that_prefers_emptier_endpoints_can_level() {
        for (policy, affinity, expected) in [
            (Policy::LeastConnections, Affinity::None, None),
            (Policy::RoundRobin, Affinity::None, Some(LevelObstacle::RoundRobin)),
            (Policy::RoundRobin, Affinity::ClientId, None),
            (Policy::RandomTwo, Affinity::None, None),
            (Policy::SourceHash, Affinity::ClientId, Some(LevelObstacle::SourceHash)),
        ] {
            let found = LevelObstacle::of_policy(policy, affinity);
            assert_eq!(found, expected, "{policy:?} {affinity:?}");
        }
    }
}

//! When brokers that discovery no longer lists are emptied. They may serve their clients well, and the answer may be wrong. So they are
//! only emptied if the answer lasts, and if the other brokers can take their clients. A failed look-up removes no broker in the first place.

use crate::endpoint::EndpointId;
use crate::health::snapshot::{EndpointSnapshot, EndpointState};
use std::time::{Duration, Instant};

/// An endpoint with its connections over the tier.
#[derive(Clone, Copy, Debug)]
pub struct Occupancy<'a> {
    /// Its state.
    pub view: &'a EndpointSnapshot,
    /// Its connections, including held ones.
    pub connections: u64,
    /// The most that it may have.
    pub limit: Option<u32>,
}

/// The endpoints that have to be emptied now.
pub fn endpoints_to_empty(
    endpoints: &[Occupancy<'_>],
    grace: Duration,
    now: Instant,
) -> Vec<EndpointId> {
    let with_state = |state| endpoints.iter().filter(move |each| each.view.state == state);
    let vanished = || with_state(EndpointState::Vanished).filter(|each| each.connections > 0);
    let up = || with_state(EndpointState::Up);
    let room = up().map(|each| {
        each.limit.map_or(u64::MAX, |limit| u64::from(limit).saturating_sub(each.connections))
    });
    let has_room =
        room.fold(0, u64::saturating_add) >= vanished().map(|each| each.connections).sum::<u64>();
    // An answer that lacks most brokers is probably partial. Following it would move all clients to the few that are left.
    if vanished().count() > up().count() || !has_room {
        return Vec::new();
    }
    vanished().filter(|each| now >= each.view.since + grace).map(|each| each.view.id()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoint::Target;
    use crate::fixtures::{endpoint as id, start};
    use EndpointState::{Down, Draining, Unproven, Up, Vanished};

    #[test]
    fn a_vanished_broker_is_emptied_after_the_grace_if_the_others_can_take_its_clients() {
        let now = start() + Duration::from_secs(3600);
        // The state, its age in seconds, and the connections.
        for (states, limit, due) in [
            (&[(Up, 99, 50), (Vanished, 10, 50)][..], None, &[2][..]),
            (&[(Up, 99, 50), (Vanished, 9, 50)], None, &[]),
            (&[(Up, 0, 0), (Up, 0, 0), (Vanished, 10, 50), (Vanished, 3, 50)], None, &[3]),
            // A partial answer, also one that shrinks step by step.
            (&[(Up, 99, 50), (Vanished, 99, 50), (Vanished, 99, 50)], None, &[]),
            (&[(Up, 99, 50), (Vanished, 99, 50), (Vanished, 1, 50)], None, &[]),
            (&[(Up, 99, 50), (Vanished, 99, 50), (Vanished, 99, 0)], None, &[2]),
            // An answer with wrong addresses.
            (&[(Unproven, 99, 0), (Down, 99, 0), (Draining, 99, 0), (Vanished, 99, 5)], None, &[]),
            (&[(Up, 99, 50), (Up, 99, 50), (Vanished, 99, 50)], Some(75), &[3]),
            (&[(Up, 99, 50), (Up, 99, 51), (Vanished, 99, 50)], Some(75), &[]),
        ] {
            let views = (1..).zip(states).map(|(last, (state, age_s, _))| {
                let since = now.checked_sub(Duration::from_secs(*age_s)).unwrap();
                EndpointSnapshot::new(Target::plain(id(last)), *state, since)
            });
            let views: Vec<_> = views.collect();
            let endpoints = views.iter().zip(states);
            let endpoints: Vec<_> = endpoints
                .map(|(view, &(_, _, connections))| Occupancy { view, connections, limit })
                .collect();
            let found = endpoints_to_empty(&endpoints, Duration::from_secs(10), now);
            assert_eq!(found, due.iter().copied().map(id).collect::<Vec<_>>(), "{states:?}");
        }
    }
}

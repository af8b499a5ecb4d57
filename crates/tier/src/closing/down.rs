//! When the connections of a broker that is down are closed. A host that fails does not close them itself. Reports of other members do not
//! count: they may fail to reach a broker that serves this member's clients well.

use crate::endpoint::EndpointId;
use crate::health::snapshot::{EndpointSnapshot, EndpointState};
use std::time::{Duration, Instant};

/// The endpoints whose connections have to be closed now. `has_fallback`: another pool could serve their clients.
pub fn overdue_endpoints(
    endpoints: &[EndpointSnapshot],
    grace: Duration,
    has_fallback: bool,
    now: Instant,
) -> Vec<EndpointId> {
    // Clients without an alternative are better off where they are. If the probes of all brokers fail, the probe is probably at fault.
    if !has_fallback && !endpoints.iter().any(|view| view.state == EndpointState::Up) {
        return Vec::new();
    }
    let is_overdue = |view: &&EndpointSnapshot| view.dead_since.is_some_and(|at| now >= at + grace);
    endpoints.iter().filter(is_overdue).map(EndpointSnapshot::id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoint::Target;
    use crate::fixtures::{endpoint as id, start};
    use EndpointState::{Down, Ejected, Up};

    #[test]
    fn an_endpoint_is_due_after_the_grace_if_its_clients_have_an_alternative() {
        let now = start() + Duration::from_secs(3600);
        // The state, and for how long this member's own probes have failed.
        for (states, has_fallback, due) in [
            (&[(Up, None), (Down, Some(11))][..], false, &[2][..]),
            (&[(Up, None), (Down, Some(4))], false, &[]),
            (&[(Down, Some(10)), (Up, None), (Down, Some(1))], false, &[1]),
            (&[(Down, Some(99)), (Down, Some(99))], false, &[]),
            (&[(Down, Some(99)), (Down, Some(99))], true, &[1, 2]),
            (&[(Up, None), (Down, None), (Ejected, None)], false, &[]),
        ] {
            let endpoints = (1..).zip(states).map(|(last, (state, dead_s))| EndpointSnapshot {
                dead_since: dead_s.and_then(|dead_s| now.checked_sub(Duration::from_secs(dead_s))),
                ..EndpointSnapshot::new(Target::plain(id(last)), *state, now)
            });
            let endpoints: Vec<_> = endpoints.collect();
            let found = overdue_endpoints(&endpoints, Duration::from_secs(10), has_fallback, now);
            assert_eq!(found, due.iter().copied().map(id).collect::<Vec<_>>(), "{states:?}");
        }
    }
}

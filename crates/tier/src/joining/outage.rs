//! For how long clients wait for a broker while their pool has none.
//!
//! A plain proxy goes on trying a broker for some seconds after it has failed, and so bridges a
//! restart. Trying a broker that is down would let wrong passwords into a starting EMQX, so clients
//! wait for the health checks instead.
//!
//! Nobody waits for brokers that are drained, or that have never been up: no restart is under way,
//! and a client with a list of servers should get to its next one.
//!
//! All clients wait for a broker that has begun to answer at its MQTT port, however old the outage
//! is. A plain proxy may be using that broker already.

use crate::balance::Eligibility;
use crate::endpoint::EndpointId;
use crate::health::snapshot::{EndpointSnapshot, EndpointState, PoolSnapshot};
use std::time::{Duration, Instant};

/// HAProxy takes up to 6 s to find a broker down, and then up to 6 s for the retries of a client.
const WAIT: Duration = Duration::from_secs(12);

/// The time for the probe that makes a broker up, and for the waiting clients to reach it.
const AFTER_RISE: Duration = Duration::from_secs(2);

/// How long the clients of a pool wait. Both times may be in the past.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutageWait {
    /// Until when clients wait. `None`: a broker can be tried, or none is expected.
    pub until: Option<Instant>,
    /// Until when a client that has closed may begin an attempt, even if its own time is over. It
    /// has spent that time waiting for a broker that had begun to answer.
    pub closed_clients_until: Option<Instant>,
}

/// Follows the brokers of one pool.
#[derive(Debug, Default)]
pub struct OutageWatch {
    serving: Vec<EndpointId>,
    /// When a broker that served clients last went down, or left discovery's answer.
    fell_at: Option<Instant>,
    /// When the broker that last began to answer in an outage should have its clients.
    served_by: Option<Instant>,
}

impl OutageWatch {
    /// Takes each new snapshot.
    pub fn observe(&mut self, pool: &PoolSnapshot, now: Instant) -> OutageWait {
        let has_fallen = |view: &EndpointSnapshot| {
            !view.serves() && matches!(view.state, EndpointState::Down | EndpointState::Vanished)
        };
        if self.serving.iter().any(|id| pool.endpoint(*id).is_none_or(has_fallen)) {
            self.fell_at = Some(now);
        }
        self.serving.clear();
        let serving = pool.endpoints.iter().filter(|view| view.serves());
        self.serving.extend(serving.map(EndpointSnapshot::id));
        let is_closed = pool.endpoints.iter().all(|view| view.eligibility() == Eligibility::Closed);
        let mut until = None;
        if is_closed {
            let returning = pool.endpoints.iter().filter(|view| view.is_returning());
            let served_by = returning.filter_map(|view| Some(view.rises_at? + AFTER_RISE)).min();
            self.served_by = served_by;
            until = self.fell_at.map(|at| at + WAIT).max(served_by);
        }
        OutageWait { until, closed_clients_until: self.served_by }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoint::Target;
    use crate::fixtures::{endpoint, start};

    /// A letter for each broker: up, new, down (x), down but a last resort, drained, vanished, gone,
    /// and down but answering: drained (b), or up in 3 s (a).
    fn snapshot(states: &str, now: Instant) -> PoolSnapshot {
        let view = |(last, letter)| {
            let state = match letter {
                'u' => EndpointState::Up,
                'n' => EndpointState::Unproven,
                'x' | 'r' | 'a' | 'b' => EndpointState::Down,
                'd' => EndpointState::Draining,
                'v' => EndpointState::Vanished,
                _ => return None,
            };
            let view = EndpointSnapshot::new(Target::plain(endpoint(last)), state, now);
            let rises_at = "ab".contains(letter).then(|| now + Duration::from_secs(3));
            let drain = letter == 'b';
            Some(EndpointSnapshot { last_resort: letter == 'r', rises_at, drain, ..view })
        };
        let endpoints = (1..).zip(states.chars()).filter_map(view).collect();
        PoolSnapshot { endpoints, ..PoolSnapshot::default() }
    }

    /// Returns the two times of the wait, in seconds from the first of the states.
    fn wait_after(each_second: &str) -> [Option<u64>; 2] {
        let start = start();
        let mut watch = OutageWatch::default();
        let mut wait = OutageWait::default();
        for (second, states) in (0..).zip(each_second.split(' ')) {
            let now = start + Duration::from_secs(second);
            wait = watch.observe(&snapshot(states, now), now);
        }
        [wait.until, wait.closed_clients_until].map(|time| time.map(|at| (at - start).as_secs()))
    }

    #[test]
    fn clients_wait_for_12_seconds_from_the_last_fall_while_no_broker_can_be_tried() {
        for (each_second, until_s) in [
            ("u x", Some(13)),
            ("u x x x", Some(13)),
            ("uu xu", None),
            ("uu xu xx", Some(14)),
            ("u x u", None),
            ("u x u x", Some(15)),
            ("u r", None),
            ("u r x", Some(14)),
            ("u v", Some(13)),
            ("u -", Some(13)),
            ("u - -n", None),
            ("u - -n -x --n --x", Some(13)),
            ("n x", None),
            ("u d", None),
            ("u d x", None),
            ("uu xu xd", Some(13)),
        ] {
            assert_eq!(wait_after(each_second), [until_s, None], "{each_second}");
        }
    }

    #[test]
    fn clients_go_on_waiting_for_a_broker_that_has_begun_to_answer() {
        for (each_second, expected) in [
            ("u x a", [Some(13), Some(7)]),
            ("u x x x x x x x x x x x a", [Some(17), Some(17)]),
            ("u x x x x x x x x x x x a x", [Some(13), None]),
            ("n x a", [Some(7), Some(7)]),
            ("n x b", [None, None]),
            // Sensors that have waited still get their turn.
            ("u x a u", [None, Some(7)]),
            ("uu ux ua", [None, None]),
        ] {
            assert_eq!(wait_after(each_second), expected, "{each_second}");
        }
    }
}

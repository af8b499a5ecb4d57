//! For how long clients wait for a broker while their pool has none.
//!
//! A plain proxy goes on trying a broker for some seconds after it has failed, and so bridges a
//! restart. Trying a broker that is down would let wrong passwords into a starting EMQX, so clients
//! wait for the health checks instead.
//!
//! Nobody waits for brokers that are drained, or that have never been up: no restart is under way,
//! and a client with a list of servers should get to its next one.

use crate::balance::Eligibility;
use crate::endpoint::EndpointId;
use crate::health::snapshot::{EndpointSnapshot, EndpointState, PoolSnapshot};
use std::time::{Duration, Instant};

/// HAProxy takes up to 6 s to find a broker down, and then up to 6 s for the retries of a client.
const WAIT: Duration = Duration::from_secs(12);

/// Follows the brokers of one pool.
#[derive(Debug, Default)]
pub struct OutageWatch {
    serving: Vec<EndpointId>,
    /// When a broker that served clients last went down, or left discovery's answer.
    fell_at: Option<Instant>,
}

impl OutageWatch {
    /// Takes each new snapshot. Returns until when clients wait, which may be in the past. `None`:
    /// a broker can be tried, or none has gone down.
    pub fn observe(&mut self, pool: &PoolSnapshot, now: Instant) -> Option<Instant> {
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
        self.fell_at.filter(|_| is_closed).map(|at| at + WAIT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoint::Target;
    use crate::fixtures::{endpoint, start};

    /// A letter for each broker: up, new, down (x), down but a last resort, drained, vanished, gone.
    fn snapshot(states: &str, now: Instant) -> PoolSnapshot {
        let view = |(last, letter)| {
            let state = match letter {
                'u' => EndpointState::Up,
                'n' => EndpointState::Unproven,
                'x' | 'r' => EndpointState::Down,
                'd' => EndpointState::Draining,
                'v' => EndpointState::Vanished,
                _ => return None,
            };
            let view = EndpointSnapshot::new(Target::plain(endpoint(last)), state, now);
            Some(EndpointSnapshot { last_resort: letter == 'r', ..view })
        };
        let endpoints = (1..).zip(states.chars()).filter_map(view).collect();
        PoolSnapshot { endpoints, ..PoolSnapshot::default() }
    }

    #[test]
    fn clients_wait_for_12_seconds_from_the_last_fall_while_no_broker_can_be_tried() {
        let start = start();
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
            let mut watch = OutageWatch::default();
            let mut until = None;
            for (second, states) in (0..).zip(each_second.split(' ')) {
                let now = start + Duration::from_secs(second);
                until = watch.observe(&snapshot(states, now), now);
            }
            assert_eq!(until.map(|at| (at - start).as_secs()), until_s, "{each_second}");
        }
    }
}

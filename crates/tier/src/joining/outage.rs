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
//! is. A plain proxy may be using that broker already. A client that has published and closed has no
//! other server to go to, so it waits for its `join_timeout` after any fall.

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
    /// When the last outage ended. From then on, its clients only wait for the [`ReleasePace`].
    pub ended_at: Option<Instant>,
}

/// Whether one more client may wait for a broker, in an instance that has so many `free` places
/// left. The other half of the places stays for the clients of other pools.
pub const fn has_room(waiting: usize, free: usize) -> bool {
    waiting < free
}

/// Lets the clients that have waited go on at `join_rate`. Behind a plain proxy they would come
/// back one by one, and a broker that has just started would not get them all in one second.
#[derive(Clone, Copy, Debug)]
pub struct ReleasePace {
    credit: f64,
    at: Instant,
}

impl ReleasePace {
    /// How often clients are released.
    pub const INTERVAL: Duration = Duration::from_millis(10);

    /// The most credit, in seconds of the rate.
    const BURST_S: f64 = 0.1;

    /// With its full credit.
    pub const fn new(now: Instant) -> Self {
        Self { credit: f64::INFINITY, at: now }
    }

    /// Adds the credit up to `now`. `join_rate` is for each of the `brokers`, and the `instances`
    /// that have waiting clients divide it. 0 is no limit.
    pub fn advance(&mut self, join_rate: u32, brokers: usize, instances: usize, now: Instant) {
        let rate = f64::from(join_rate) * brokers.max(1) as f64 / instances.max(1) as f64;
        let earned = self.credit + rate * (now - self.at).as_secs_f64();
        let credit_max = (rate * Self::BURST_S).max(1.0);
        let credit = if join_rate == 0 { f64::INFINITY } else { earned.min(credit_max) };
        *self = Self { credit, at: now };
    }

    /// Whether another client may go on.
    pub fn has_credit(&self) -> bool {
        self.credit >= 1.0
    }

    /// A client has gone on.
    pub fn spend(&mut self) {
        self.credit -= 1.0;
    }
}

/// Follows the brokers of one pool.
#[derive(Debug, Default)]
pub struct OutageWatch {
    serving: Vec<EndpointId>,
    /// When a broker that served clients last went down, or left discovery's answer.
    fell_at: Option<Instant>,
    wait: OutageWait,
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
            until = self.fell_at.map(|at| at + WAIT).max(served_by);
        }
        if self.wait.until.is_some() && until.is_none() {
            self.wait.ended_at = Some(now);
        }
        self.wait.until = until;
        self.wait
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
        [wait.until, wait.ended_at].map(|time| time.map(|at| (at - start).as_secs()))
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
            assert_eq!(wait_after(each_second)[0], until_s, "{each_second}");
        }
    }

    #[test]
    fn clients_go_on_waiting_for_a_broker_that_has_begun_to_answer() {
        for (each_second, expected) in [
            ("u x a", [Some(13), None]),
            ("u x x x x x x x x x x x a", [Some(17), None]),
            ("u x x x x x x x x x x x a x", [Some(13), None]),
            ("n x a", [Some(7), None]),
            ("n x b", [None, None]),
            ("u x a u u", [None, Some(3)]),
            ("uu ux ua", [None, None]),
        ] {
            assert_eq!(wait_after(each_second), expected, "{each_second}");
        }
    }

    #[test]
    fn a_second_releases_the_rate_of_all_brokers_divided_among_the_instances() {
        for (join_rate, brokers, instances, expected) in [
            (1000, 1, 1, 1099..=1100),
            (1000, 3, 2, 1649..=1650),
            (5, 1, 1, 5..=6),
            (0, 1, 3, 9000..=9000),
        ] {
            let start = start();
            let (mut pace, mut released) = (ReleasePace::new(start), 0);
            for step in 0..=100 {
                pace.advance(join_rate, brokers, instances, start + ReleasePace::INTERVAL * step);
                while released < 9000 && pace.has_credit() {
                    pace.spend();
                    released += 1;
                }
            }
            assert!(expected.contains(&released), "{join_rate}: {released}");
        }
    }
}

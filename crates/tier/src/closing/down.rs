//! When the connections of a broker that is down are closed. A host that fails does not close them
//! itself.
//!
//! Failing probes only show that a broker takes no new connections. It may be out of open files and
//! serve its clients well. So a connection is closed only if the broker's host has also stopped
//! acknowledging on that connection. Reports of other members do not count: they may fail to reach
//! a broker that this member reaches.
//!
//! A connection with traffic may be closed a few seconds later than an idle one, and four minutes
//! later if the broker had stopped reading before its host failed.
//!
//! Each connection is tested, because a sample would prove nothing behind a NAT.

use crate::endpoint::EndpointId;
use crate::health::snapshot::{EndpointSnapshot, EndpointState};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// One packet without an acknowledgement may just have been lost, or be under way.
const UNANSWERED_MIN: u8 = 2;

/// An acknowledgement from anywhere on earth arrives within this time.
const ANSWER_TIME: Duration = Duration::from_millis(400);

/// Retransmissions within [`ANSWER_TIME`]. Linux sends them at least 200 ms apart.
const UNDER_WAY_MAX: u8 = 2;

/// The kernel counts the times of TCP keepalive in whole seconds.
const KEEPALIVE_UNIT: Duration = Duration::from_secs(1);

/// What the kernel knows of the other end of a connection.
#[derive(Clone, Copy, Debug)]
pub struct HostReading {
    /// The time since the last segment from the other end.
    pub silent_for: Duration,
    /// What the kernel has sent in vain.
    pub unanswered: Unacknowledged,
}

/// What the kernel has sent without an acknowledgement. It is either probes or data, because the
/// kernel sends no keepalive probe while data waits.
#[derive(Clone, Copy, Debug)]
pub enum Unacknowledged {
    /// Probes of keepalive or of a closed window.
    Probes(u8),
    /// Data that was sent again and again, with pauses that usually double.
    Retransmissions {
        /// How many.
        count: u8,
        /// The time since the last retransmission.
        ago: Duration,
        /// The pause after the last retransmission, which is about as long as all pauses before
        /// it.
        pause: Duration,
    },
}

/// How the host of a broker that is down is asked whether it is still there, on each connection.
#[derive(Clone, Copy, Debug)]
pub struct HostProbing {
    grace: Duration,
}

impl HostProbing {
    /// The probing for a pool whose `on_down_grace` is `grace`.
    pub const fn new(grace: Duration) -> Self {
        Self { grace }
    }

    /// The silence after which the kernel sends a keepalive probe: a third of the grace, and at
    /// least a second. It is short because a host that has answered one probe may fail right
    /// afterwards, which only the next probe shows.
    pub fn idle(self) -> Duration {
        self.part_of_grace(3)
    }

    /// The time between two probes without an answer.
    pub fn interval(self) -> Duration {
        self.part_of_grace(10)
    }

    /// How often the result is read. Each reading wakes the connection.
    fn reading_interval(self) -> Duration {
        self.grace.max(KEEPALIVE_UNIT) / 4
    }

    /// Whether the host has left data or probes unanswered for the whole grace. The first probe
    /// only came after [`Self::idle`].
    ///
    /// Silence alone is no evidence: while a broker reads nothing and its window is closed, the
    /// kernel has nothing to ask for minutes.
    pub fn finds_silent(self, reading: HostReading) -> bool {
        let HostReading { silent_for, unanswered } = reading;
        match unanswered {
            Unacknowledged::Probes(count) => {
                count >= UNANSWERED_MIN && silent_for >= self.idle() + self.grace
            }
            Unacknowledged::Retransmissions { count, ago, pause } => {
                // The host has not been asked since the last retransmission, and may be back, so
                // only the silence up to then counts. The data itself may have waited for the whole
                // grace.
                let needed =
                    if pause >= self.grace { self.grace } else { self.idle() + self.grace };
                if ago >= ANSWER_TIME {
                    return count >= UNANSWERED_MIN && silent_for > ago + needed;
                }
                // The latest retransmissions may still be answered, so an earlier one has to count.
                // Waiting would not help: where a router answers "unreachable", the pauses stay
                // short (RFC 6069).
                count >= UNANSWERED_MIN + UNDER_WAY_MAX && silent_for > ANSWER_TIME + pause + needed
            }
        }
    }

    fn part_of_grace(self, parts: u64) -> Duration {
        Duration::from_secs(self.grace.as_secs() / parts).max(KEEPALIVE_UNIT)
    }
}

/// The name of a pool, and one of its endpoints.
pub type PoolEndpoint<'p> = (&'p str, EndpointId);

/// The endpoints whose hosts are being asked, and when each is read next.
#[derive(Debug, Default)]
pub struct AskedHosts {
    next: BTreeMap<String, BTreeMap<EndpointId, Instant>>,
    visited_at: Option<Instant>,
}

impl AskedHosts {
    /// Advances the schedule of readings. `down` lists the endpoints whose hosts are to be probed,
    /// each with its grace.
    ///
    /// `Some`: the caller has to visit the connections now, and the map has the endpoints whose
    /// reading is due. It is empty if the only change is that an endpoint has left `down`. Visits
    /// are at least `pause` apart, because a visit for one endpoint costs as much as one for all.
    pub fn advance<'p>(
        &mut self,
        down: &[(PoolEndpoint<'p>, Duration)],
        pause: Duration,
        now: Instant,
    ) -> Option<BTreeMap<PoolEndpoint<'p>, Duration>> {
        if self.visited_at.is_some_and(|at| now < at + pause) {
            return None;
        }
        let mut next = BTreeMap::<_, BTreeMap<_, _>>::new();
        let mut due = BTreeMap::new();
        for &((pool, endpoint), grace) in down {
            let mut at = self.next_at((pool, endpoint)).unwrap_or(now);
            if at <= now {
                due.insert((pool, endpoint), grace);
                at = now.max(at + HostProbing::new(grace).reading_interval());
            }
            next.entry(pool.to_owned()).or_default().insert(endpoint, at);
        }
        if next == self.next {
            return None;
        }
        self.next = next;
        self.visited_at = Some(now);
        Some(due)
    }

    /// Whether no host is being asked.
    pub fn is_empty(&self) -> bool {
        self.next.is_empty()
    }

    /// Whether the host of this endpoint is being asked.
    pub fn contains(&self, place: PoolEndpoint<'_>) -> bool {
        self.next_at(place).is_some()
    }

    fn next_at(&self, (pool, endpoint): PoolEndpoint<'_>) -> Option<Instant> {
        self.next.get(pool)?.get(&endpoint).copied()
    }
}

/// The endpoints that have been down for `grace`, and whose clients have an alternative.
/// `has_fallback`: another pool could serve their clients.
pub fn overdue_endpoints(
    endpoints: &[EndpointSnapshot],
    grace: Duration,
    has_fallback: bool,
    now: Instant,
) -> Vec<EndpointId> {
    // Clients without an alternative are better off where they are. If the probes of all brokers
    // fail, the probe is probably at fault.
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
    fn a_host_is_silent_only_if_it_was_asked_in_vain_for_the_whole_grace() {
        for (grace_s, silent_s, unanswered, expected) in [
            (10, 13, 10, true),
            (10, 12, 9, false),
            // A closed window, between two of its probes and during one.
            (10, 120, 0, false),
            (10, 120, 1, false),
            (10, 240, 2, true),
            (0, 1, 1, false),
            (0, 2, 2, true),
            (3600, 4799, 9, false),
        ] {
            let unanswered = Unacknowledged::Probes(unanswered);
            let reading = HostReading { silent_for: Duration::from_secs(silent_s), unanswered };
            let probing = HostProbing::new(Duration::from_secs(grace_s));
            assert_eq!(probing.finds_silent(reading), expected, "{probing:?} {reading:?}");
        }
    }

    #[test]
    fn the_time_since_the_last_retransmission_is_no_evidence() {
        for (silent_ms, count, ago_ms, pause_ms, expected) in [
            // The host may have been back for five seconds.
            (14_000, 5, 6000, 6500, false),
            (13_500, 6, 700, 13_000, true),
            (12_900, 6, 100, 13_000, false),
            // A ping after a long silence.
            (40_000, 2, 500, 800, true),
            (40_000, 1, 500, 400, false),
            // A router answers each one with "unreachable".
            (14_000, 60, 100, 200, true),
            (13_000, 60, 100, 200, false),
            (40_000, 3, 100, 200, false),
            // The host has answered the last one, but has no room for the data.
            (20_000, 7, 20_000, 26_000, false),
        ] {
            let [silent_for, ago, pause] = [silent_ms, ago_ms, pause_ms].map(Duration::from_millis);
            let reading = HostReading {
                silent_for,
                unanswered: Unacknowledged::Retransmissions { count, ago, pause },
            };
            let probing = HostProbing::new(Duration::from_secs(10));
            assert_eq!(probing.finds_silent(reading), expected, "{reading:?}");
        }
    }

    #[test]
    fn connections_are_visited_four_times_in_a_grace_and_once_more_at_the_end() {
        let down = [(("pool", id(1)), Duration::from_secs(8))];
        let mut asked = AskedHosts::default();
        for (at_ms, down, expected) in [
            (0, &[][..], None),
            (1000, &down, Some(1)),
            (2900, &down, None),
            (3200, &down, Some(1)),
            (5000, &down, Some(1)),
            (5050, &[], None),
            (5100, &[], Some(0)),
            (9000, &[], None),
        ] {
            let now = start() + Duration::from_millis(at_ms);
            let due = asked.advance(down, Duration::from_millis(100), now);
            assert_eq!(due.map(|due| due.len()), expected, "at {at_ms} ms");
        }
        assert!(!asked.contains(down[0].0));
    }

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

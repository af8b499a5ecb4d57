//! What happens to new clients while the whole cluster may be stopping.
//!
//! A stopping EMQX closes its API, and then accepts every password for a moment. A plain proxy goes
//! on sending its part of the clients to the brokers that have stopped already, and they wait there.
//! The tier learns of those brokers at once, and would lead all clients to the last one.
//!
//! With the HTTP check, a client therefore only goes to a broker whose API is still open. Without
//! it, a stopping broker cannot be told from a working one. So a stopped broker keeps its turn, as
//! behind the proxy: its part of the clients with a password waits for `TURN_WAIT`.

use crate::balance::Eligibility;
use crate::endpoint::EndpointId;
use crate::health::failure_kind::FailureKind;
use crate::health::snapshot::{EndpointSnapshot, PoolSnapshot};
use std::time::{Duration, Instant};

/// HAProxy takes up to 6 s to find a broker down. After that, it has the same choice as the tier.
const SUSPECTED_FOR: Duration = Duration::from_secs(6);

/// How long after its arrival a client waits if it has the turn of a stopped broker. HAProxy's
/// three retries at a closed port take as long.
const TURN_WAIT: Duration = Duration::from_secs(3);

/// The wait of a client that has the turn of a stopped broker. It leaves time for the login.
pub fn turn_wait(join_timeout: Duration) -> Duration {
    TURN_WAIT.min(join_timeout / 2)
}

/// A client's place among all, as a fraction of 2^32. Those below the part of the stopped brokers
/// wait.
#[derive(Clone, Copy, Debug, Default)]
pub struct TurnTicket(u32);

impl TurnTicket {
    /// Steps of the golden ratio spread any run of tickets evenly, whatever that part is.
    const fn next(self) -> Self {
        Self(self.0.wrapping_add(0x9E37_79B9))
    }
}

/// A broker that gets new clients, or did so until it stopped.
#[derive(Clone, Copy, Debug)]
struct Broker {
    id: EndpointId,
    weight: u16,
    priority: u16,
}

/// The signs of stopping brokers in one pool.
#[derive(Debug, Default)]
pub struct StopSigns {
    /// When a broker last refused a client's connection.
    latest: Option<Instant>,
    open: Vec<Broker>,
    /// Each with the time at which it first refused a connection.
    stopped: Vec<(Broker, Instant)>,
    last_ticket: TurnTicket,
}

impl StopSigns {
    /// Takes each new snapshot, in which the probes may have found a stop before any client.
    pub fn observe(&mut self, pool: &PoolSnapshot, now: Instant) {
        for view in &pool.endpoints {
            if view.failure == Some(FailureKind::NotListening) {
                self.add_stopped(view.id(), now);
            }
        }
        let is_open = |view: &&EndpointSnapshot| {
            view.serves() && view.eligibility() != Eligibility::LastResort
        };
        let open = pool.endpoints.iter().filter(is_open).map(|view| &view.target);
        self.open = open
            .map(|target| Broker {
                id: target.id,
                weight: target.weight,
                priority: target.priority,
            })
            .collect();
    }

    /// A broker has refused a client's TCP connection.
    pub fn record_closed_port(&mut self, broker: EndpointId, at: Instant) {
        self.latest = self.latest.max(Some(at));
        self.add_stopped(broker, at);
    }

    /// A broker has accepted a connection that was begun `at` this time, so it has only restarted.
    pub fn record_reached(&mut self, broker: EndpointId, at: Instant) {
        self.stopped.retain(|(stopped, since)| stopped.id != broker || at < *since);
    }

    fn add_stopped(&mut self, id: EndpointId, at: Instant) {
        self.stopped.retain(|(_, since)| at < *since + SUSPECTED_FOR);
        if !self.is_stopped(id) {
            let broker = self.open.iter().find(|broker| broker.id == id);
            self.stopped.extend(broker.map(|broker| (*broker, at)));
        }
    }

    fn is_stopped(&self, id: EndpointId) -> bool {
        self.stopped.iter().any(|(broker, _)| broker.id == id)
    }

    /// Whether more brokers may be stopping, so that all clients check the API.
    pub fn are_recent(&self, now: Instant) -> bool {
        self.latest.is_some_and(|at| now < at + SUSPECTED_FOR)
    }

    /// Whether a client has the turn of a stopped broker. It keeps its `ticket` for its next
    /// attempts, so that meeting a closed port does not make it more likely to wait than others.
    ///
    /// Nobody waits if no broker of that priority is left, because the wait would keep the client
    /// from none.
    pub fn is_turn_of_stopped(&mut self, ticket: &mut Option<TurnTicket>, now: Instant) -> bool {
        self.stopped.retain(|(_, since)| now < *since + SUSPECTED_FOR);
        if self.stopped.is_empty() {
            return false;
        }
        let left = || self.open.iter().filter(|broker| !self.is_stopped(broker.id));
        let Some(priority) = left().map(|broker| broker.priority).min() else { return false };
        let weight =
            |broker: &Broker| if broker.priority == priority { broker.weight.into() } else { 0 };
        let of_stopped: u128 = self.stopped.iter().map(|(broker, _)| weight(broker)).sum();
        let of_all = of_stopped + left().map(weight).sum::<u128>();
        let TurnTicket(place) = *ticket.get_or_insert_with(|| {
            self.last_ticket = self.last_ticket.next();
            self.last_ticket
        });
        u128::from(place) * of_all < of_stopped << u32::BITS
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoint::Target;
    use crate::fixtures::{endpoint, start};
    use crate::health::snapshot::EndpointState;

    struct Fixture {
        signs: StopSigns,
        now: Instant,
    }

    impl Fixture {
        fn new(brokers: &str) -> Self {
            let mut pool = Self { signs: StopSigns::default(), now: start() };
            pool.observe(brokers);
            pool
        }

        /// A letter for each broker: up, up with twice the weight (U), backup, drained, down
        /// because it refuses connections (r) or for another reason (x).
        fn observe(&mut self, brokers: &str) {
            let view = |(last, letter)| {
                let state = match letter {
                    'r' | 'x' => EndpointState::Down,
                    'd' => EndpointState::Draining,
                    _ => EndpointState::Up,
                };
                let weight = if letter == 'U' { 2 } else { 1 };
                let priority = u16::from(letter == 'b');
                let target = Target { weight, priority, ..Target::plain(endpoint(last)) };
                let failure = (letter == 'r').then_some(FailureKind::NotListening);
                EndpointSnapshot { failure, ..EndpointSnapshot::new(target, state, self.now) }
            };
            let endpoints = (1..).zip(brokers.chars()).map(view).collect();
            self.signs.observe(&PoolSnapshot { endpoints, ..PoolSnapshot::default() }, self.now);
        }

        fn refuse(&mut self, broker: u8) {
            self.signs.record_closed_port(endpoint(broker), self.now);
        }

        /// How many of twelve clients wait, on average.
        fn waiting_of_12(&mut self) -> usize {
            let waiting = (0..1200).filter(|_| self.signs.is_turn_of_stopped(&mut None, self.now));
            (waiting.count() + 50) / 100
        }
    }

    #[test]
    fn a_stop_is_suspected_for_six_seconds_after_the_latest_sign() {
        let start = start();
        let at = |ms| start + Duration::from_millis(ms);
        let mut signs = StopSigns::default();
        assert!(!signs.are_recent(at(0)));
        signs.record_closed_port(endpoint(1), at(2000));
        signs.record_closed_port(endpoint(1), at(1000));
        assert!(signs.are_recent(at(7999)));
        assert!(!signs.are_recent(at(8000)));
    }

    #[test]
    fn as_many_clients_wait_as_the_stopped_brokers_would_have_got() {
        for (brokers, refusing, expected) in [
            ("uuu", &[][..], 0),
            ("uuu", &[1], 4),
            ("uuu", &[1, 1, 2], 8),
            ("Uuu", &[1], 6),
            ("uub", &[1], 6),
            ("uub", &[3], 0),
            ("duu", &[1], 0),
            ("xuu", &[1, 2], 6),
            // No other broker could get their passwords, or failover to backups has its own wait.
            ("u", &[1], 0),
            ("uu", &[1, 2], 0),
            ("ub", &[1], 0),
        ] {
            let mut pool = Fixture::new(brokers);
            for broker in refusing {
                pool.refuse(*broker);
            }
            assert_eq!(pool.waiting_of_12(), expected, "{brokers} {refusing:?}");
        }
    }

    #[test]
    fn a_broker_keeps_its_turn_for_six_seconds_from_its_first_refusal_whoever_met_that() {
        for is_found_by_client in [true, false] {
            let mut pool = Fixture::new("uuu");
            if is_found_by_client {
                pool.refuse(1);
            } else {
                pool.observe("ruu");
            }
            pool.now += Duration::from_millis(5999);
            pool.refuse(1);
            pool.observe("ruu");
            assert_eq!(pool.waiting_of_12(), 4);
            pool.now += Duration::from_millis(1);
            pool.refuse(1);
            pool.observe("ruu");
            assert_eq!(pool.waiting_of_12(), 0);
        }
    }

    #[test]
    fn nobody_waits_for_a_broker_that_times_out_or_takes_connections_again() {
        let mut pool = Fixture::new("uuu");
        pool.observe("uux");
        assert_eq!(pool.waiting_of_12(), 0);
        let before = pool.now;
        pool.now += Duration::from_millis(1);
        pool.refuse(1);
        pool.signs.record_reached(endpoint(1), before);
        assert_eq!(pool.waiting_of_12(), 6);
        pool.signs.record_reached(endpoint(1), pool.now);
        assert_eq!(pool.waiting_of_12(), 0);
    }

    #[test]
    fn asking_again_does_not_make_a_client_more_likely_to_wait() {
        let mut pool = Fixture::new("uu");
        pool.refuse(1);
        let waits = |_: &u32| {
            let mut ticket = None;
            (0..5).any(|_| pool.signs.is_turn_of_stopped(&mut ticket, pool.now))
        };
        assert!((49..=51).contains(&(0..100).filter(waits).count()));
    }
}

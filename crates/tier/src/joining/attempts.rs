//! The limits of one client's search: which brokers it may still try, and how often.
//!
//! The search goes in rounds, with a pause after each, and tries a broker once in a round.

use super::client::ClientState;
use super::failover::{AttemptEnd, NextStep};
use crate::endpoint::EndpointId;
use std::time::Duration;

/// A broker needs about a second to restart. The pauses grow by this step.
const PAUSE_STEP: Duration = Duration::from_millis(500);

/// With a longer pause than two seconds, a refused client would have come back sooner.
const PAUSE_STEPS_MAX: u32 = 4;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Searching,
    /// A broker has refused the client. The next one that reads its CONNECT is the last.
    Refused,
    /// No broker may get the CONNECT again.
    Over,
}

/// What a client does when the pool has no broker for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoBrokerStep {
    /// The client asks the pool again, now also for a last resort.
    AskAgain,
    /// The client waits this long, and then calls [`Attempts::next_round`].
    Pause(Duration),
    /// The search ends.
    GiveUp,
}

/// One client's attempts.
#[derive(Clone, Debug, Default)]
pub struct Attempts {
    phase: Phase,
    max: u32,
    counted: u32,
    pauses: u32,
    /// The failed attempts, oldest first.
    ends: Vec<(EndpointId, AttemptEnd)>,
    /// The brokers that have failed in this round.
    excluded: Vec<EndpointId>,
    /// The brokers that are full, and so would fail in the next round, too.
    full: Vec<EndpointId>,
    allows_last_resort: bool,
}

impl Attempts {
    /// `max` is the pool's `attempts_max`.
    pub fn new(max: u32) -> Self {
        Self { max, ..Self::default() }
    }

    /// Whether the client is treated as one that waits for its CONNACK. One that has published and
    /// closed will not try again by itself, so it counts as waiting until a broker has read its
    /// CONNECT. Its messages only go to the broker that accepts it.
    pub fn is_waiting(&self, client: ClientState) -> bool {
        match client {
            ClientState::Connected => true,
            ClientState::Published => self.ends.iter().all(|(_, end)| end.is_unread()),
            ClientState::HalfClosed | ClientState::GivenUp(_) | ClientState::Gone => false,
        }
    }

    /// Whether the client gets another attempt. One that does not wait may be gone, so it only goes
    /// on after refused TCP connections.
    pub fn has_next(&self, client: ClientState) -> bool {
        let may_go_on = self.is_waiting(client)
            || self.pauses == 0 && self.ends.iter().all(|(_, end)| end.is_closed_port());
        may_go_on && !self.is_over() && self.counted < self.max
    }

    /// Whether no broker may get the CONNECT again, even after [`Attempts::start_over`].
    pub fn is_over(&self) -> bool {
        self.phase == Phase::Over
    }

    /// Whether a broker has refused the client, and the search goes on.
    pub fn was_refused(&self) -> bool {
        self.phase == Phase::Refused
    }

    /// Whether a broker has refused the TCP connection. The whole cluster may then be stopping, so
    /// with the HTTP check, the client only goes to a broker whose API is still open.
    pub fn has_met_closed_port(&self) -> bool {
        self.ends.iter().any(|(_, end)| end.is_closed_port())
    }

    /// Whether the client may wait for the end of an outage. One that a broker has refused gets
    /// that answer instead.
    pub fn may_outlast_outage(&self, client: ClientState) -> bool {
        self.phase == Phase::Searching && self.is_waiting(client)
    }

    /// The brokers that the next attempt must not use.
    pub fn excluded(&self) -> &[EndpointId] {
        &self.excluded
    }

    /// Whether the next attempt may use a last resort.
    pub fn allows_last_resort(&self) -> bool {
        self.allows_last_resort || self.was_refused()
    }

    /// Records a failed attempt, and the step that follows it.
    pub fn record(&mut self, broker: EndpointId, end: AttemptEnd, step: NextStep) {
        self.ends.push((broker, end));
        if step == NextStep::RetrySameBroker {
            // Other brokers may be restarting, too, and one of them may be back sooner.
            return self.excluded.retain(|excluded| {
                let last = self.ends.iter().rfind(|(tried, _)| tried == excluded);
                last.is_none_or(|(_, end)| !end.is_closed_port())
            });
        }
        self.counted += match end {
            // The broker may be working, and its API be back in a moment.
            AttemptEnd::ApiClosed => 0,
            // It costs only a round trip, so it is free in the first round. When a zone fails, its
            // dead brokers are the emptiest, and are tried first.
            AttemptEnd::TcpRefused if self.pauses == 0 => 0,
            _ => 1,
        };
        self.excluded.push(broker);
        self.full.extend((end == AttemptEnd::ClosedUnread).then_some(broker));
        match step {
            NextStep::TryOneMoreBroker if self.counted < self.max => self.phase = Phase::Refused,
            NextStep::TryOneMoreBroker | NextStep::EndSearch => self.phase = Phase::Over,
            NextStep::TryAnotherBroker | NextStep::RetrySameBroker => {}
        }
    }

    /// Decides how the search goes on if the pool has no broker beside the excluded ones.
    /// `outlasts_stall`: the client also waits for brokers that are down.
    pub fn record_no_broker(&mut self, outlasts_stall: bool) -> NoBrokerStep {
        if self.was_refused() {
            self.phase = Phase::Over;
            NoBrokerStep::GiveUp
        } else if !self.allows_last_resort && !self.excluded.is_empty() {
            self.allows_last_resort = true;
            NoBrokerStep::AskAgain
        } else if self.excluded.len() == self.full.len() && !outlasts_stall {
            NoBrokerStep::GiveUp
        } else {
            NoBrokerStep::Pause(self.next_pause())
        }
    }

    /// Spends the next attempt on a longer wait at the same broker, because there is no other.
    /// Returns the pause that would precede that attempt, or `None` if there is none left.
    pub fn wait_again(&mut self) -> Option<Duration> {
        (self.counted + 1 < self.max).then(|| {
            self.counted += 1;
            self.next_pause()
        })
    }

    fn next_pause(&mut self) -> Duration {
        self.pauses = (self.pauses + 1).min(PAUSE_STEPS_MAX);
        PAUSE_STEP * self.pauses
    }

    /// Gives the brokers another chance, except those that still `hold` a CONNECT of this client.
    /// They would take a second one for a takeover, and publish the will.
    pub fn next_round(&mut self, hold: impl IntoIterator<Item = EndpointId>) {
        if self.phase == Phase::Searching {
            self.excluded = self.full.iter().copied().chain(hold).collect();
            self.allows_last_resort = false;
        }
    }

    /// Gives a client that has waited for a broker or a fallback all of its attempts again, unless
    /// it was refused.
    pub fn start_over(&mut self) {
        if self.was_refused() {
            self.phase = Phase::Over;
        }
        self.counted = 0;
        self.full.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::endpoint;
    use crate::joining::failover::{Destination, Situation, next_step};
    use AttemptEnd::{BrokerBusy, ClosedUnread, NoConnack, TcpRefused};
    use ClientState::Connected;
    use NextStep::{RetrySameBroker, TryAnotherBroker, TryOneMoreBroker};

    #[test]
    fn a_refused_client_gets_one_more_broker_if_the_limit_allows() {
        for (max, expected) in [(5, true), (1, false)] {
            let mut attempts = Attempts::new(max);
            attempts.record(endpoint(1), BrokerBusy, TryOneMoreBroker);
            assert_eq!(attempts.has_next(Connected), expected, "{max}");
            assert_eq!(attempts.is_over(), !expected, "{max}");
        }
    }

    #[test]
    fn a_retry_goes_on_past_brokers_that_it_does_not_reach_and_never_pauses() {
        let mut attempts = Attempts::new(5);
        attempts.record(endpoint(1), BrokerBusy, TryOneMoreBroker);
        attempts.record(endpoint(2), TcpRefused, TryAnotherBroker);
        attempts.record(endpoint(3), ClosedUnread, TryAnotherBroker);
        assert!(attempts.has_next(Connected) && attempts.allows_last_resort());
        assert_eq!(attempts.record_no_broker(false), NoBrokerStep::GiveUp);
        assert!(attempts.is_over());
    }

    #[test]
    fn a_restarting_broker_is_tried_again_after_pauses_and_a_full_one_is_not() {
        let mut attempts = Attempts::new(5);
        attempts.record(endpoint(1), ClosedUnread, TryAnotherBroker);
        let mut pauses_ms = Vec::new();
        while attempts.has_next(Connected) {
            attempts.record(endpoint(2), TcpRefused, TryAnotherBroker);
            assert_eq!(attempts.record_no_broker(false), NoBrokerStep::AskAgain);
            if let NoBrokerStep::Pause(pause) = attempts.record_no_broker(false) {
                pauses_ms.push(pause.as_millis());
            }
            attempts.next_round(std::iter::empty());
            assert_eq!(attempts.excluded(), [endpoint(1)]);
        }
        assert_eq!(pauses_ms, [500, 1000, 1500, 2000, 2000]);
    }

    #[test]
    fn the_wait_for_a_restart_costs_no_attempt_and_includes_the_other_closed_ports() {
        let mut attempts = Attempts::new(2);
        attempts.record(endpoint(1), TcpRefused, TryAnotherBroker);
        attempts.record(endpoint(2), ClosedUnread, TryAnotherBroker);
        (0..9).for_each(|_| attempts.record(endpoint(3), ClosedUnread, RetrySameBroker));
        assert!(attempts.has_next(Connected));
        assert_eq!(attempts.excluded(), [endpoint(2)]);
    }

    #[test]
    fn a_client_that_has_closed_only_goes_on_after_refused_tcp_connections() {
        let mut attempts = Attempts::new(5);
        attempts.record(endpoint(1), TcpRefused, TryAnotherBroker);
        assert!(attempts.has_next(ClientState::HalfClosed));
        attempts.record(endpoint(2), ClosedUnread, TryAnotherBroker);
        assert!(!attempts.has_next(ClientState::HalfClosed) && attempts.has_next(Connected));
    }

    #[test]
    fn a_client_that_has_published_keeps_its_attempts_until_a_broker_reads_its_connect() {
        use AttemptEnd::{ConnectTimeout, LateRefusal, Reset, SetupFailed};
        for read in [BrokerBusy, Reset, LateRefusal, NoConnack] {
            let mut attempts = Attempts::new(16);
            for unread in [ConnectTimeout, TcpRefused, SetupFailed, ClosedUnread] {
                attempts.record(endpoint(1), unread, TryAnotherBroker);
                attempts.wait_again();
                assert!(attempts.has_next(ClientState::Published), "{unread:?}");
            }
            attempts.record(endpoint(2), read, TryAnotherBroker);
            assert!(!attempts.has_next(ClientState::Published) && attempts.has_next(Connected));
        }
    }

    #[test]
    fn only_a_waiting_client_that_no_broker_has_refused_outlasts_an_outage() {
        let mut attempts = Attempts::new(1);
        attempts.record(endpoint(1), ClosedUnread, TryAnotherBroker);
        assert!(!attempts.has_next(Connected) && !attempts.has_met_closed_port());
        let clients = [Connected, ClientState::Published, ClientState::HalfClosed];
        assert_eq!(clients.map(|client| attempts.may_outlast_outage(client)), [true, true, false]);
        attempts.record(endpoint(2), TcpRefused, TryAnotherBroker);
        attempts.start_over();
        assert!(attempts.has_next(Connected) && attempts.has_met_closed_port());
        attempts.record(endpoint(3), BrokerBusy, TryOneMoreBroker);
        assert!(!attempts.may_outlast_outage(Connected));
    }

    #[test]
    fn a_closed_api_costs_no_attempt_in_any_round() {
        let mut attempts = Attempts::new(1);
        for _ in 0..5 {
            attempts.record(endpoint(1), AttemptEnd::ApiClosed, TryAnotherBroker);
            while attempts.record_no_broker(false) == NoBrokerStep::AskAgain {}
            attempts.next_round(std::iter::empty());
            assert!(attempts.has_next(Connected));
        }
        attempts.record(endpoint(1), TcpRefused, TryAnotherBroker);
        assert!(!attempts.has_next(Connected));
    }

    /// Records a failure in a pool with a `connack_timeout`.
    fn fail(attempts: &mut Attempts, broker: EndpointId, end: AttemptEnd) {
        let situation = Situation {
            destination: Destination::SamePriority,
            unreachable_for: Duration::ZERO,
            restart_time: Duration::from_secs(4),
            join_timeout: Duration::from_secs(20),
            has_connack_timeout: true,
            has_retry_budget: true,
            is_first_attempt: attempts.ends.is_empty(),
            was_refused: attempts.was_refused(),
        };
        attempts.record(broker, end, next_step(end, &situation));
    }

    /// Every sequence of seven inputs.
    #[test]
    fn after_a_refusal_one_other_broker_at_most_gets_the_connect() {
        for sequence in 0..6_u32.pow(7) {
            let mut attempts = Attempts::new(16);
            let (mut refused_by, mut further_logins) = (None, 0);
            for input in (0..7).map(|place| sequence / 6_u32.pow(place) % 6) {
                let free = (1..=3).map(endpoint).find(|one| !attempts.excluded().contains(one));
                match (input, free.filter(|_| attempts.has_next(Connected))) {
                    (0 | 1, Some(next)) => {
                        assert_ne!(refused_by, Some(next), "{sequence}");
                        further_logins += u32::from(refused_by.is_some());
                        if input == 0 {
                            refused_by.get_or_insert(next);
                        }
                        fail(&mut attempts, next, if input == 0 { BrokerBusy } else { NoConnack });
                    }
                    (2, Some(next)) => fail(&mut attempts, next, TcpRefused),
                    (3, _) => drop(attempts.record_no_broker(false)),
                    (4, _) => attempts.start_over(),
                    _ => attempts.next_round(std::iter::empty()),
                }
            }
            assert!(further_logins <= 1, "{sequence}");
        }
    }

    #[test]
    fn a_client_goes_on_waiting_for_a_stalled_broker_that_is_down() {
        let mut attempts = Attempts::new(5);
        assert_eq!(attempts.clone().record_no_broker(false), NoBrokerStep::GiveUp);
        assert_eq!(attempts.record_no_broker(true), NoBrokerStep::Pause(PAUSE_STEP));
    }
}

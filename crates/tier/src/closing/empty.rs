//! When a member may empty a broker, and what becomes of the clients.
//!
//! `tidegate empty` sends each member two things: a drain, which keeps new clients off the broker,
//! and a request to close its connections. They travel separately, so either may arrive first, late
//! or not at all. Without the drain, closed clients could return to the same broker.
//!
//! So a member closes only while it sees the drain itself. The request is not a field of the drain
//! order, because the last release needs it as it is, and both ways would have to stay.

use super::job::JobPhase;
use crate::wills::ComebackStage;
use crate::wills::table::{MOVE_TIME, MoveOutcome};
use std::time::{Duration, Instant};

/// How long a request to empty a broker waits for the drain of that broker to reach this member. If
/// the message with the drain is lost, it is repaired after a heartbeat, which takes a fraction of
/// this time.
const DRAIN_WAIT: Duration = Duration::from_secs(3);

/// Lets an `empty` job close connections only while its broker is drained on this member. Otherwise
/// the closed clients could return to the same broker.
#[derive(Clone, Copy, Debug)]
pub struct DrainGate {
    /// When the job ends if the drain has not arrived by then. `None`: the drain has arrived.
    waits_until: Option<Instant>,
}

impl DrainGate {
    /// For a request that arrives now.
    pub fn new(now: Instant) -> Self {
        Self { waits_until: Some(now + DRAIN_WAIT) }
    }

    /// The phase of the job.
    pub fn phase(&mut self, is_drained: bool, now: Instant) -> JobPhase {
        // A drain that comes much later is another order, perhaps one that lets clients leave by
        // themselves.
        if self.waits_until.is_some_and(|until| now >= until) {
            return JobPhase::Ended;
        }
        if is_drained {
            self.waits_until = None;
        }
        if self.waits_until.is_some() {
            JobPhase::AwaitingDrain
        } else {
            JobPhase::closing_while(is_drained)
        }
    }
}

/// Most client libraries reconnect within this time.
const RETURN_TIME: Duration = Duration::from_secs(5);

/// Counts what becomes of the clients that `empty` closes on one member. An operator has ordered
/// that job, so it goes on even if brokers deny the clients' logins. These counts let the command
/// report that.
#[derive(Clone, Copy, Debug)]
pub struct JobReturns {
    away: usize,
    denied: usize,
    closed_at: Instant,
}

impl JobReturns {
    pub(super) const fn new(now: Instant) -> Self {
        Self { away: 0, denied: 0, closed_at: now }
    }

    pub(super) const fn record_close(&mut self, now: Instant) {
        self.away += 1;
        self.closed_at = now;
    }

    pub(super) fn record_return(&mut self, outcome: MoveOutcome) {
        if outcome.stage == ComebackStage::Accepted {
            let was_denied = outcome.before == Some(ComebackStage::Denied);
            self.away = self.away.saturating_sub(1);
            self.denied = self.denied.saturating_sub(was_denied.into());
        }
        self.denied += usize::from(outcome.stage == ComebackStage::Denied);
    }

    /// Whether the last close is so long ago that the return of no client is tracked any more.
    pub(super) fn is_outdated(&self, now: Instant) -> bool {
        now > self.closed_at + MOVE_TIME
    }

    /// The clients whose last login a broker has denied.
    pub const fn denied(&self) -> usize {
        self.denied
    }

    /// The clients that have not got in again, while they can still be expected.
    pub fn returning(&self, now: Instant) -> usize {
        if now < self.closed_at + RETURN_TIME { self.away } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::start;
    use JobPhase::{AwaitingDrain, Closing, Ended};

    #[test]
    fn a_broker_is_emptied_only_while_it_is_drained() {
        for steps in [
            &[(0, true, Closing), (60, true, Closing), (61, false, Ended)][..],
            &[(0, false, AwaitingDrain), (1, true, Closing), (2, false, Ended)],
            // The member has stalled, and has received the end of the drain together with its
            // beginning.
            &[(0, false, AwaitingDrain), (2, false, AwaitingDrain), (3, false, Ended)],
            &[(0, false, AwaitingDrain), (4, true, Ended)],
        ] {
            let begun = start();
            let mut gate = DrainGate::new(begun);
            for (second, is_drained, phase) in steps {
                let now = begun + Duration::from_secs(*second);
                assert_eq!(gate.phase(*is_drained, now), *phase, "{steps:?}");
            }
        }
    }
}

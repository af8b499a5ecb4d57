//! The steps of a [`Join`](super::Join) until its client holds a slot at a broker, and when no
//! broker is left.

use super::{
    Action, Broker, GRACE, JoinNotice, Outcome, PICK_INTERVAL, Pause, Pick, PickError, PickOptions,
    Picked, ProbeState, State, Step, Surroundings, Task,
};
use crate::balance::{PickRefusal, WAIT_MAX};
use crate::event::ConnectFailure;
use crate::health::unserved::{self, REJECTION_DELAY, REPORT_INTERVAL, UnservedCause};
use crate::joining::attempts::NoBrokerStep;
use crate::joining::client::ClientState;
use crate::joining::report::FallbackReport;
use crate::joining::stops::turn_wait;
use std::time::Instant;

/// The waits for the pool as a whole. The outage comes before `admission`, because all clients that
/// have waited in it go on at the same moment.
impl<P: Surroundings> Step<'_, P> {
    pub(super) fn begin(&mut self) -> Action {
        match self.outage_wait() {
            Some(until) => self.await_outage_end(until),
            None => self.await_admission(),
        }
    }

    /// Until when the client waits for a broker, if the pool has none and it may. In a pool with a
    /// fallback, [`Pause::Fallback`] is that wait.
    pub(super) fn outage_wait(&mut self) -> Option<Instant> {
        let of_pool = self.pool.outage().until?;
        let join = &*self.join;
        let until = match join.client {
            ClientState::Published => join.times_out_at,
            _ => join.times_out_at.min(of_pool),
        };
        let may_wait = self.now < until
            && !join.settings.has_fallback
            && join.attempts.may_outlast_outage(join.client);
        (may_wait && self.pool.take_room_to_wait()).then_some(until)
    }

    pub(super) fn await_outage_end(&mut self, until: Instant) -> Action {
        self.pool.notify(JoinNotice::Unserved);
        self.enter(State::Outage { since: self.now, until }, Task::AwaitOutageEnd)
    }

    pub(super) fn outage_timed_out(&mut self, since: Instant) -> Action {
        let until = if self.pool.outage().until.is_some() {
            // A broker may have begun to answer meanwhile, or the client may have published.
            self.outage_wait()
        } else {
            self.excuse_release(since);
            (self.now < self.join.arrived + WAIT_MAX).then(|| self.now + GRACE)
        };
        match until {
            Some(until) => self.stay(State::Outage { since: self.now, until }),
            None => self.outage_ended(false),
        }
    }

    pub(super) fn released(&mut self, since: Instant) -> Action {
        self.excuse_release(since);
        self.outage_ended(true)
    }

    /// Once the pool has a broker, the client only waits in a queue of tidegate.
    fn excuse_release(&mut self, since: Instant) {
        if let Some(ended_at) = self.pool.outage().ended_at {
            self.join.postpone(self.now - ended_at.max(since));
        }
    }

    fn outage_ended(&mut self, is_over: bool) -> Action {
        self.join.attempts.start_over();
        self.next_round();
        if is_over || self.outlasts_stall() {
            return self.await_admission();
        }
        self.join.pick_error = Some(PickError::NoEndpoint);
        self.finish(self.refusal())
    }

    fn await_admission(&mut self) -> Action {
        if !self.pool.has_admission() {
            return self.release_will();
        }
        self.enter(State::Admission { since: self.now }, Task::AwaitAdmission)
    }

    pub(super) fn admitted(&mut self, since: Instant) -> Action {
        self.join.postpone(self.now - since);
        self.release_will()
    }

    /// The hold ends before the pick, because the held connection may have the last place at a
    /// broker. But a client that finds no open broker keeps its will.
    fn release_will(&mut self) -> Action {
        if self.pool.expects_returns() && self.pool.has_open_broker() {
            return self.enter(State::ReleasingWill, Task::ReleaseWill);
        }
        self.next_attempt()
    }

    /// Whether a TCP connect has timed out, as at a broker whose listen queue is full. Its health
    /// checks fail as well, so the client goes on waiting when the pool has no broker.
    fn outlasts_stall(&self) -> bool {
        !self.join.settings.has_fallback
            && self.failures().any(|failure| failure == ConnectFailure::DialTimeout)
    }

    fn failures(&self) -> impl Iterator<Item = ConnectFailure> {
        self.join.failed.iter().map(|attempt| attempt.failure)
    }
}

/// The way to the next attempt.
impl<P: Surroundings> Step<'_, P> {
    pub(super) fn next_attempt(&mut self) -> Action {
        if !self.join.attempts.has_next(self.join.client) || self.now >= self.join.times_out_at {
            return self.out_of_attempts();
        }
        if let Some(until) = self.outage_wait() {
            return self.await_outage_end(until);
        }
        // A client that closes during a look would miss the wait for the end of the outage.
        if self.pool.needs_look() && self.pool.outage().until.is_none() {
            return self.look(None);
        }
        self.choose_broker(false)
    }

    pub(super) fn choose_broker(&mut self, overtakes: bool) -> Action {
        let join = &mut *self.join;
        let was_refused = join.attempts.was_refused();
        if join.settings.has_password && !was_refused {
            let until = join.arrived + turn_wait(join.settings.join_timeout);
            if self.now < until && self.pool.is_turn_of_stopped(&mut join.ticket, self.now) {
                return self.pause(until, Pause::StoppedBroker);
            }
        }
        join.unfit = was_refused.then(|| self.pool.unfit_for_retry(join.attempts.excluded()));
        let last_start = join.times_out_at;
        self.pick(Pick { since: self.now, last_start, may_claim: true, overtakes })
    }

    pub(super) fn pause(&mut self, until: Instant, pause: Pause) -> Action {
        self.enter(State::Paused { until, pause }, Task::Sleep)
    }

    pub(super) fn pause_ended(&mut self, pause: Pause) -> Action {
        match pause {
            Pause::StoppedBroker | Pause::LaterConnection => {}
            Pause::SameBroker => self.pool.notify(JoinNotice::NobodyToBlame),
            Pause::NextRound => self.next_round(),
            Pause::Rejected(outcome) => return self.await_fallback(outcome, true),
            Pause::Fallback => {
                self.join.attempts.start_over();
                self.next_round();
                return self.release_will();
            }
        }
        self.next_attempt()
    }

    /// Every broker has failed this client once, so none of them is to blame.
    fn next_round(&mut self) {
        self.pool.notify(JoinNotice::NobodyToBlame);
        self.join.attempts.next_round(self.pool.brokers_with_connect());
    }
}

/// The choice of a broker.
impl<P: Surroundings> Step<'_, P> {
    fn pick(&mut self, pick: Pick) -> Action {
        self.pick_with(pick, self.join.attempts.allows_last_resort())
    }

    fn pick_with(&mut self, pick: Pick, allows_last_resort: bool) -> Action {
        self.join.state = State::Picking { pick, allows_last_resort };
        Action::Pick(PickOptions { allows_last_resort, may_claim: pick.may_claim })
    }

    /// A last resort is only allowed after the grace. A pick that allows one has waited before.
    pub(super) fn picked_at_once(&mut self, pick: Pick, picked: Picked, is_last: bool) -> Action {
        if is_last {
            return self.picked(pick, picked);
        }
        self.picked_in_grace(pick, picked, pick.last_start.min(self.now + GRACE))
    }

    pub(super) fn picked_in_grace(&mut self, pick: Pick, picked: Picked, until: Instant) -> Action {
        match picked {
            Picked::NoBroker(PickRefusal::NoEndpoint | PickRefusal::Full) => {
                self.await_capacity(pick, until)
            }
            _ => self.picked(pick, picked),
        }
    }

    pub(super) fn await_capacity(&mut self, pick: Pick, until: Instant) -> Action {
        if self.now >= until {
            return self.pick_with(pick, true);
        }
        let state = State::NoCapacity { pick, next_at: until.min(self.now + PICK_INTERVAL), until };
        let options = PickOptions { allows_last_resort: false, may_claim: pick.may_claim };
        self.enter(state, Task::AwaitCapacity(options))
    }

    pub(super) fn picked(&mut self, pick: Pick, picked: Picked) -> Action {
        match picked {
            Picked::Slot { endpoint, is_half_open } => {
                self.await_probe(pick, Broker { endpoint, is_half_open })
            }
            Picked::Claimed => {
                self.enter(State::Claiming(Pick { may_claim: false, ..pick }), Task::AwaitPick)
            }
            Picked::Queued => self.enter(State::Queued { pick, since: self.now }, Task::AwaitPick),
            Picked::Outdated => self.pick(pick),
            Picked::NoBroker(refusal) => self.no_broker(refusal.into()),
        }
    }

    /// Without this wait, all clients that have waited for a broker would reach a starting one as
    /// soon as DNS lists it. Nobody waits beyond the probe's timeout: a probe that this host cannot
    /// make never has a result.
    fn await_probe(&mut self, pick: Pick, broker: Broker) -> Action {
        match self.pool.probe_state(broker.endpoint, self.now) {
            ProbeState::DueBy(due) if self.now < due => {
                let state = State::FirstProbe { pick, broker, until: due.min(self.now + GRACE) };
                self.enter(state, Task::AwaitProbe(broker.endpoint))
            }
            ProbeState::Down => self.pick(pick),
            ProbeState::Usable | ProbeState::DueBy(_) => self.dial(pick, broker),
        }
    }

    pub(super) fn probed(&mut self, pick: Pick, broker: Broker) -> Action {
        match self.pool.probe_state(broker.endpoint, self.now) {
            ProbeState::Down => self.pick(pick),
            ProbeState::Usable | ProbeState::DueBy(_) => self.dial(pick, broker),
        }
    }
}

/// When no broker is left.
impl<P: Surroundings> Step<'_, P> {
    pub(super) fn no_broker(&mut self, error: PickError) -> Action {
        let outlasts_stall = self.outlasts_stall();
        match self.join.attempts.record_no_broker(outlasts_stall) {
            NoBrokerStep::Pause(pause) if self.outage_wait().is_none() => {
                self.pause(self.join.times_out_at.min(self.now + pause), Pause::NextRound)
            }
            NoBrokerStep::AskAgain | NoBrokerStep::Pause(_) => self.next_attempt(),
            NoBrokerStep::GiveUp => {
                self.join.pick_error = Some(error);
                self.out_of_attempts()
            }
        }
    }

    fn out_of_attempts(&mut self) -> Action {
        let outcome = self.refusal();
        if let Some(until) = self.outage_wait() {
            self.await_outage_end(until)
        } else if outcome == Outcome::ClientGone || !self.join.settings.has_fallback {
            self.finish(outcome)
        } else if unserved::is_rejected(self.failures()) || self.join.attempts.is_over() {
            self.pause(self.now + REJECTION_DELAY, Pause::Rejected(outcome))
        } else {
            self.await_fallback(outcome, false)
        }
    }

    /// `is_rejected`: another round over the brokers is of no use.
    fn await_fallback(&mut self, outcome: Outcome, is_rejected: bool) -> Action {
        let (cause, is_connected) = (UnservedCause::of(self.failures()), self.join.is_connected());
        self.pool.notify(JoinNotice::Fallback(FallbackReport::Unserved { cause, is_connected }));
        let has_hope = !is_rejected || self.pool.expects_fallback();
        if has_hope && self.is_waiting() && self.now < self.join.times_out_at {
            return self.pause(self.now + REPORT_INTERVAL, Pause::Fallback);
        }
        self.finish(outcome)
    }

    fn is_waiting(&self) -> bool {
        self.join.attempts.is_waiting(self.join.client)
    }

    /// The outcome of a search in which no broker has answered.
    fn refusal(&self) -> Outcome {
        match self.join.failed.last() {
            _ if !self.is_waiting() && self.join.refusals.code.is_none() => Outcome::ClientGone,
            Some(last) => Outcome::Failed(*last),
            None => Outcome::NoBroker(self.join.pick_error),
        }
    }
}

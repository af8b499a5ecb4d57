//! The steps of a [`Join`] that keep the connections of one client in [order](crate::joining::order).

use super::{
    Action, Attempt, Input, Join, JoinNotice, Look, Outcome, PICK_INTERVAL, Pause, SHOWN_AFTER,
    State, Step, Surroundings, Task, Verdict, Visibility,
};
use crate::joining::client::{ClientEnd, ClientState, SentAhead};
use crate::joining::logins::FAILED_AFTER;
use crate::joining::order::{ASK_TIMEOUT, OrderTurn};
use std::time::{Duration, Instant};

/// The shortest pause between two questions. It grows with the wait, so that a quick login delays
/// the next one little, and a slow one costs few datagrams.
const ASK_PAUSE_MIN: Duration = Duration::from_millis(5);

/// How much later than this instance another one may find an outage over: the default interval of
/// the checks. Until then, the earlier connections that wait there cannot move.
const RECOVERY_SPREAD: Duration = Duration::from_secs(2);

fn milliseconds(span: Duration) -> u32 {
    u32::try_from(span.as_millis()).unwrap_or(u32::MAX)
}

impl Join {
    /// When a look ends, whatever is still ahead. A connected client waits a second, of which the
    /// last look leaves [`ASK_TIMEOUT`] for passing. At the first look, that second begins anew
    /// whenever an earlier connection has left, for up to half of `join_timeout`. The client's
    /// acceptance would drop the messages that still wait, and behind a plain proxy they arrive.
    ///
    /// One that has published and closed waits between half and all of `join_timeout`, in step with
    /// its arrival. Where logins take longer than a sensor's values are apart, they then keep their
    /// distances as behind a plain proxy, even if an outage has released them together. That ends
    /// after the time for an outage and a look on each side of it.
    pub(super) fn look_ends_at(&self, look: Look) -> Instant {
        let usual = look.since + FAILED_AFTER;
        if look.attempt.is_some() {
            return look.since + FAILED_AFTER.saturating_sub(ASK_TIMEOUT);
        }
        let step = self.settings.join_timeout / 2;
        if self.client != ClientState::Published {
            return usual
                .max((usual + Duration::from_millis(look.moved_ms.into())).min(look.since + step));
        }
        let steps = (look.since - self.arrived).as_nanos().checked_div(step.as_nanos());
        let steps = steps.and_then(|steps| u32::try_from(steps).ok()).unwrap_or(0);
        usual.max(self.arrived + step * (steps.min(4) + 2))
    }

    /// When the [`Visibility`] changes. A connected client in one of tidegate's own queues is not
    /// listed, so that a storm costs no datagrams.
    pub(super) fn deadline_of_visibility(&self) -> Option<Instant> {
        match (self.visibility, self.state) {
            (Visibility::Listed, State::LoggingIn(_, request)) => {
                Some(request.sent_at + self.settings.join_timeout)
            }
            (Visibility::Listed | Visibility::Aside, _)
            | (_, State::Over | State::Reporting(_)) => None,
            _ if self.client == ClientState::Published => Some(self.arrived + SHOWN_AFTER),
            (_, State::Dialing(attempt) | State::Upgrading(attempt, _)) => {
                Some(attempt.started + FAILED_AFTER)
            }
            (
                _,
                State::Outage { .. }
                | State::Paused { .. }
                | State::Looking(_)
                | State::BetweenLooks { .. },
            ) => Some(self.arrived + FAILED_AFTER),
            _ => None,
        }
    }
}

/// As the earlier connection.
impl<P: Surroundings> Step<'_, P> {
    pub(super) fn is_visibility_due(&self) -> bool {
        self.join.deadline_of_visibility().is_some_and(|at| at <= self.now)
    }

    pub(super) fn change_visibility(&mut self) -> Action {
        if self.join.is_listed() {
            self.join.visibility = Visibility::Aside;
            self.pool.notify(JoinNotice::StepsAside);
        } else {
            self.join.visibility = Visibility::Listed;
            let is_at_broker =
                matches!(self.join.state, State::LoggingIn(..) | State::ReadingConnack { .. });
            self.pool.notify(JoinNotice::Listed { is_at_broker });
        }
        Action::Continue
    }
}

/// As the later connection.
impl<P: Surroundings> Step<'_, P> {
    pub(super) fn look(&mut self, attempt: Option<Attempt>) -> Action {
        let all_up_at = self.pool.outage().ended_at.map_or(self.now, |at| at + RECOVERY_SPREAD);
        let moved_ms = milliseconds(all_up_at.saturating_duration_since(self.now));
        let look = Look { since: self.now, lead: None, moved_ms, attempt };
        self.enter(State::Looking(look), Task::Look)
    }

    pub(super) fn looked(&mut self, mut look: Look, turn: OrderTurn) -> Action {
        match (turn, look.attempt) {
            (OrderTurn::Superseded, _) => self.break_off(Outcome::Superseded),
            (OrderTurn::AfterEarlier(lead), _) => {
                if look.lead.is_some_and(|former| lead.is_below(former)) {
                    look.moved_ms = look.moved_ms.max(milliseconds(self.now - look.since));
                    look.lead = None;
                }
                look.lead.get_or_insert(lead);
                let pause = ((self.now - look.since) / 4).clamp(ASK_PAUSE_MIN, ASK_TIMEOUT);
                self.enter(State::BetweenLooks { look, until: self.now + pause }, Task::Sleep)
            }
            (OrderTurn::AfterLater, Some(attempt)) => self.step_back(attempt),
            (OrderTurn::AfterLater, None) => {
                self.join.postpone(self.now - look.since);
                self.pause(self.now + PICK_INTERVAL, Pause::LaterConnection)
            }
            (OrderTurn::Free, Some(attempt)) => self.leave_look(attempt, look.since),
            (OrderTurn::Free, None) => self.leave_first_look(look.since, false),
        }
    }

    pub(super) fn look_again(&mut self, look: Look) -> Action {
        if self.now < self.join.look_ends_at(look) {
            return self.enter(State::Looking(look), Task::Look);
        }
        let has_closed = self.join.client == ClientState::Published;
        match look.attempt {
            None if has_closed && self.has_waited_for_release(look) => {
                self.join.postpone(self.now - look.since);
                self.next_attempt()
            }
            None => self.leave_first_look(look.since, has_closed),
            // A broker would close a connection that stays without a CONNECT for so long.
            Some(attempt) if has_closed => self.step_back(attempt),
            Some(attempt) => self.enter(State::Passing { attempt, since: look.since }, Task::Pass),
        }
    }

    /// Whether the earlier connections have spent a part of the look in an outage or its queue.
    fn has_waited_for_release(&self, look: Look) -> bool {
        let outage = self.pool.outage();
        outage.until.is_none() && (outage.ended_at > Some(look.since) || self.pool.is_releasing())
    }

    fn leave_first_look(&mut self, since: Instant, overtakes: bool) -> Action {
        self.join.postpone(self.now - since);
        match self.outage_wait() {
            Some(until) => self.await_outage_end(until),
            None => self.choose_broker(overtakes),
        }
    }

    pub(super) fn leave_look(&mut self, attempt: Attempt, since: Instant) -> Action {
        self.join.postpone(self.now - since);
        self.release_will_last(attempt.excusing(self.now - since))
    }

    /// Nobody would be thrown out if the client has closed, so its earlier messages still go out.
    pub(super) fn supersede_earlier(&mut self) {
        if self.join.is_connected() {
            self.pool.notify(JoinNotice::Accepted);
        }
    }
}

/// A `tcp` client has its broker once its bytes are sent. The CONNACK only matters for the order.
impl<P: Surroundings> Step<'_, P> {
    pub(super) fn joined_unread(&mut self) -> Action {
        let is_half_closed =
            !self.join.is_connected() && self.join.client != ClientState::Published;
        if is_half_closed || !self.pool.is_awaited() {
            return self.finish(Outcome::Answered);
        }
        let until = self.now + self.join.settings.join_timeout;
        self.enter(State::ReadingConnack { until }, Task::ReadConnack)
    }

    /// The forwarding deals with all that has ended the wait.
    pub(super) fn reading_connack(&mut self, input: Input) -> Action {
        match input {
            Input::Superseded | Input::FallbackBegan => return Action::Continue,
            Input::ClientEnded(_) if !self.join.is_connected() => return Action::Continue,
            Input::ClientEnded(ClientEnd::Closed(SentAhead::Publish)) => {
                self.join.client = ClientState::Published;
                self.pool.notify(JoinNotice::Published);
                return Action::Continue;
            }
            Input::Answered(Verdict::Accepted) => self.supersede_earlier(),
            _ => {}
        }
        self.finish(Outcome::Answered)
    }
}

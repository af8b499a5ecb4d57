//! The steps of a [`Join`](super::Join) at one broker, from the slot to the report.

use super::{
    Action, AfterReport, Attempt, Broker, Input, JoinNotice, Leave, Look, Milestone, Outcome, Pick,
    Request, State, Step, Surroundings, Task, Verdict, Visibility,
};
use crate::balance::WAIT_MAX;
use crate::event::ConnectFailure;
use crate::joining::client::{ClientEnd, ClientState, LoginEnd, SentAhead};
use crate::joining::failover::{
    AttemptEnd, Destination, NextStep, PROMPT, RETRY_PAUSE, Situation, next_step, timed_out,
};
use crate::joining::logins::FAILED_AFTER;
use crate::joining::order::OrderTurn;
use crate::joining::report::{
    Abandoned, AttemptFault, AttemptReport, AttemptResult, FailedAttempt, Progress,
};
use std::time::{Duration, Instant};

/// How an attempt has failed.
#[derive(Clone, Copy)]
struct Failure {
    kind: ConnectFailure,
    end: AttemptEnd,
    is_orderly_close: bool,
}

impl Failure {
    const fn new(kind: ConnectFailure, end: AttemptEnd) -> Self {
        Self { kind, end, is_orderly_close: false }
    }
}

/// Until the CONNECT.
impl<P: Surroundings> Step<'_, P> {
    pub(super) fn dial(&mut self, pick: Pick, broker: Broker) -> Action {
        let join = &mut *self.join;
        if self.now > pick.since {
            join.postpone(self.now - pick.since);
        }
        join.begun = join.begun.saturating_add(1);
        let (by, is_retry) = (join.times_out_at, join.begun > 1);
        let attempt = Attempt {
            broker,
            started: self.now,
            excused: Duration::ZERO,
            overtakes: pick.overtakes,
        };
        self.enter(State::Dialing(attempt), Task::Dial { endpoint: broker.endpoint, by, is_retry })
    }

    pub(super) fn dialed(
        &mut self,
        attempt: Attempt,
        failure: Option<ConnectFailure>,
        lag: Duration,
    ) -> Action {
        if !lag.is_zero() {
            self.join.postpone(lag);
        }
        match failure {
            Some(failure) => self.unreached(attempt, failure),
            None if self.join.settings.has_websocket => {
                let state = State::Upgrading(attempt, self.request());
                self.enter(state, Task::Upgrade(attempt.broker.endpoint))
            }
            None => self.reached(attempt),
        }
    }

    /// A status about the client's own request is a denial, like that of a wrong password.
    pub(super) fn upgrade_failed(&mut self, attempt: Attempt, failure: ConnectFailure) -> Action {
        if !(self.join.settings.has_own_request && failure.denies_request()) {
            return self.unreached(attempt, failure);
        }
        let failed = FailedAttempt { endpoint: attempt.broker.endpoint, failure };
        self.join.failed.push(failed);
        let after = AfterReport::Finish(Outcome::RequestDenied(failed));
        let report =
            self.report(attempt, AttemptResult::RequestDenied, AttemptFault::Client, after);
        Action::Report(AttemptReport { is_failed_login: true, ..report }, None)
    }

    fn unreached(&mut self, attempt: Attempt, kind: ConnectFailure) -> Action {
        let report = self.fail(attempt, Failure::new(kind, AttemptEnd::before_connect(kind)));
        Action::Report(report, None)
    }

    /// After a closed port, the whole cluster may be stopping: see [`crate::joining::stops`].
    pub(super) fn reached(&mut self, attempt: Attempt) -> Action {
        self.notify(Progress::Reached(attempt.started));
        if self.join.attempts.has_met_closed_port() || self.pool.may_be_stopping(attempt.started) {
            let state = State::CheckingApi { attempt, since: self.now };
            return self.enter(state, Task::CheckApi(attempt.broker.endpoint));
        }
        self.look_last(attempt)
    }

    pub(super) fn api_open(&mut self, attempt: Attempt, since: Instant) -> Action {
        self.look_last(attempt.excusing(self.now - since))
    }

    /// The broker stops or starts, so operators see it as one that refuses connections.
    pub(super) fn api_closed(&mut self, attempt: Attempt) -> Action {
        let failure = Failure::new(ConnectFailure::TcpRefused, AttemptEnd::ApiClosed);
        Action::Report(self.fail(attempt, failure), None)
    }

    /// An earlier connection may have closed or been listed while this one waited for its broker.
    fn look_last(&mut self, attempt: Attempt) -> Action {
        if !attempt.overtakes && self.pool.needs_look() {
            return self.look(Some(attempt));
        }
        self.release_will_last(attempt)
    }

    /// Gives up a broker that has nothing of the client yet, and is not at fault.
    pub(super) fn step_back(&mut self, attempt: Attempt) -> Action {
        let result = AttemptResult::Abandoned(Abandoned::Connecting);
        let report = self.report(attempt, result, AttemptFault::Client, AfterReport::NextAttempt);
        Action::Report(report, None)
    }

    /// A broker would take the CONNECT for a takeover, and publish a will that is still held.
    pub(super) fn release_will_last(&mut self, attempt: Attempt) -> Action {
        if self.pool.expects_returns() {
            let state = State::ReleasingWillLast { attempt, since: self.now };
            return self.enter(state, Task::ReleaseWill);
        }
        self.log_in(attempt)
    }

    pub(super) fn log_in(&mut self, attempt: Attempt) -> Action {
        if self.join.is_listed() && self.pool.begin_login() != OrderTurn::Free {
            return self.step_back(attempt);
        }
        // A sensor's packets would otherwise follow a round trip after its login, when its next
        // login may have ended the session. A second broker gets them only if the first has closed
        // unread. A fallback, however, takes a client from a broker that may still process them.
        let join = &*self.join;
        let attaches_packets = !join.settings.is_mqtt
            || join.client == ClientState::Published && !join.settings.has_fallback;
        self.enter(State::LoggingIn(attempt, self.request()), Task::LogIn { attaches_packets })
    }

    fn request(&self) -> Request {
        let answer_by = match self.join.settings.connack_timeout {
            Some(timeout) => self.join.times_out_at.min(self.now + timeout),
            None => self.now + WAIT_MAX,
        };
        Request { sent_at: self.now, answer_by, next: Milestone::Shown, end: None }
    }

    fn notify(&mut self, progress: Progress) {
        self.pool.notify(JoinNotice::Attempt(progress));
    }
}

/// While a request has no answer.
impl<P: Surroundings> Step<'_, P> {
    pub(super) fn milestone(&mut self, attempt: Attempt, mut request: Request) -> Action {
        let is_upgrade = matches!(self.join.state, State::Upgrading(..));
        let timeout = self.join.settings.connack_timeout;
        match request.next {
            Milestone::Shown => {
                self.notify(Progress::Unanswered(request.sent_at));
                request.next = Milestone::Unserved;
            }
            Milestone::Unserved => {
                self.pool.notify(JoinNotice::Unserved);
                request.next = if timeout.is_some() { Milestone::End } else { Milestone::Silent };
            }
            Milestone::Silent => {
                if !self.pool.has_answered_since(attempt.broker.endpoint, request.sent_at) {
                    // The request for a WebSocket can be repeated elsewhere without harm. A client
                    // that was refused also has the first broker's answer to fall back on.
                    if is_upgrade && (self.join.attempts.was_refused() || self.has_alternative()) {
                        return self.time_out(attempt, request, is_upgrade);
                    }
                    self.notify(Progress::Overdue);
                }
                request.next = Milestone::End;
            }
            Milestone::End => match timeout.and_then(|timeout| self.wait_again(timeout)) {
                Some(answer_by) => request.answer_by = answer_by,
                None => return self.time_out(attempt, request, is_upgrade),
            },
        }
        self.stay(if is_upgrade { State::Upgrading } else { State::LoggingIn }(attempt, request))
    }

    /// After `connack_timeout`, a client only waits on if no other broker can be tried. Each
    /// further wait costs it one of its attempts.
    fn wait_again(&mut self, timeout: Duration) -> Option<Instant> {
        let has_other = !self.join.attempts.was_refused() && self.has_alternative();
        if has_other || self.now >= self.join.times_out_at || !self.join.is_connected() {
            return None;
        }
        let pause = self.join.attempts.wait_again()?;
        self.join.attempts.next_round(self.pool.brokers_with_connect());
        self.notify(Progress::OverdueAtLastBroker);
        Some(self.join.times_out_at.min(self.now + pause + timeout))
    }

    fn has_alternative(&self) -> bool {
        self.pool.has_alternative(self.join.attempts.excluded(), self.join.settings.answer_time / 2)
    }

    pub(super) fn pass_on_close(
        &mut self,
        attempt: Attempt,
        request: Request,
        sent: SentAhead,
    ) -> Action {
        let is_first_broker = self.join.begun == 1 && !self.join.settings.is_fallback;
        let end = LoginEnd::of_given_up(sent, is_first_broker);
        self.notify(Progress::GivenUp);
        let state = State::LoggingIn(attempt, Request { end: Some(end), ..request });
        self.enter(state, Task::PassOnClose(sent, end))
    }
}

/// The ends of an attempt. Each makes its one report.
impl<P: Surroundings> Step<'_, P> {
    pub(super) fn answered(
        &mut self,
        attempt: Attempt,
        request: Request,
        verdict: Verdict,
    ) -> Action {
        let report = self.judge(attempt, verdict, self.now, AfterReport::Finish(Outcome::Answered));
        let is_failed_login = report.is_failed_login && request.end.is_none();
        let login_took = self.login_took(request);
        Action::Report(AttemptReport { is_failed_login, login_took, ..report }, None)
    }

    /// How long the rest takes is up to the client, so the broker counts as having answered.
    pub(super) fn challenged(&mut self, attempt: Attempt, request: Request) -> Action {
        self.join.visibility = Visibility::Aside;
        self.pool.notify(JoinNotice::StepsAside);
        self.notify(Progress::Challenged(attempt.latency(self.now)));
        self.enter(
            State::Authenticating { attempt, since: self.now },
            Task::Authenticate { reads_client: request.end.is_none() },
        )
    }

    pub(super) fn authenticating(
        &mut self,
        attempt: Attempt,
        since: Instant,
        input: Input,
    ) -> Action {
        let report = match input {
            Input::Answered(verdict) => AttemptReport {
                login_took: Some(attempt.latency(since)),
                ..self.judge(attempt, verdict, since, AfterReport::FinishBound(Outcome::Answered))
            },
            Input::ClientEnded(ClientEnd::Closed(sent) | ClientEnd::Reset(sent)) => {
                let has_published = sent == SentAhead::Publish;
                self.join.client =
                    if has_published { ClientState::Published } else { ClientState::HalfClosed };
                self.join.closed_at = Some(self.now);
                return Action::Begin(Task::Authenticate { reads_client: false });
            }
            Input::Done => self.end_authentication(attempt),
            // The broker may still accept the client, so its will is cancelled.
            Input::Timeout | Input::Cancelled => {
                let has_client_ended = !self.join.is_connected();
                let end = if has_client_ended { LoginEnd::Close } else { LoginEnd::Disconnect };
                let leave =
                    Leave { sent_at: since, end, is_begun: has_client_ended, has_client_ended };
                return Action::Report(self.end_authentication(attempt), Some(leave));
            }
            _ => return Action::Continue,
        };
        Action::Report(report, None)
    }

    /// Any client can bring this end about, so it is no evidence against the broker.
    fn end_authentication(&mut self, attempt: Attempt) -> AttemptReport {
        self.join.refusals.code = None;
        let result = AttemptResult::Abandoned(Abandoned::Authenticating);
        let after = AfterReport::FinishBound(Outcome::NotAuthenticated);
        self.report(attempt, result, AttemptFault::Client, after)
    }

    /// The report of a CONNACK from a broker that has first answered at `answered_at`.
    fn judge(
        &mut self,
        attempt: Attempt,
        verdict: Verdict,
        answered_at: Instant,
        after: AfterReport,
    ) -> AttemptReport {
        let (result, fault, code) = match verdict {
            Verdict::Accepted => (AttemptResult::Accepted, AttemptFault::Unknown, None),
            Verdict::LoginDenied(code) => (AttemptResult::Denied, AttemptFault::Client, Some(code)),
        };
        self.join.refusals.code = code;
        AttemptReport {
            took: attempt.latency(answered_at),
            is_failed_login: code.is_some(),
            ..self.report(attempt, result, fault, after)
        }
    }

    pub(super) fn login_failed(
        &mut self,
        attempt: Attempt,
        request: Request,
        kind: ConnectFailure,
        is_orderly_close: bool,
    ) -> Action {
        if request.end.is_some() && !matches!(kind, ConnectFailure::ConnackUnavailable(_)) {
            self.join.attempts.record(
                attempt.broker.endpoint,
                AttemptEnd::ClientLeft,
                NextStep::EndSearch,
            );
            let report = self.abandon(attempt, Abandoned::Acknowledged, AfterReport::NextAttempt);
            return Action::Report(report, None);
        }
        let end = AttemptEnd::after_connect(kind, is_orderly_close, self.now - request.sent_at);
        let report = AttemptReport {
            is_failed_login: request.end.is_none(),
            login_took: self.login_took(request).filter(|_| kind.is_refusal()),
            ..self.fail(attempt, Failure { kind, end, is_orderly_close })
        };
        Action::Report(report, None)
    }

    fn login_took(&self, request: Request) -> Option<Duration> {
        let is_counted = self.join.closed_at.is_some_and(|at| at > request.sent_at + FAILED_AFTER);
        (!is_counted).then(|| self.now - request.sent_at)
    }

    fn time_out(&mut self, attempt: Attempt, request: Request, is_upgrade: bool) -> Action {
        let leave = self.leave(request, is_upgrade);
        let kind = ConnectFailure::ConnackTimeout;
        let failure = if is_upgrade {
            Failure::new(kind, AttemptEnd::ConnectTimeout)
        } else {
            let kind = timed_out(kind, self.join.settings.answer_time, self.now - request.sent_at);
            Failure::new(kind, AttemptEnd::NoConnack)
        };
        report_and_leave(self.fail(attempt, failure), leave)
    }

    /// Ends the search in any state.
    pub(super) fn break_off(&mut self, outcome: Outcome) -> Action {
        let (attempt, abandoned, leave) = match self.join.state {
            State::Dialing(attempt)
            | State::CheckingApi { attempt, .. }
            | State::ReleasingWillLast { attempt, .. } => (attempt, Abandoned::Connecting, None),
            State::Looking(Look { attempt: Some(attempt), .. })
            | State::BetweenLooks { look: Look { attempt: Some(attempt), .. }, .. }
            | State::Passing { attempt, .. } => {
                let result = AttemptResult::Abandoned(Abandoned::Connecting);
                let after = AfterReport::Finish(outcome);
                return Action::Report(
                    self.report(attempt, result, AttemptFault::Client, after),
                    None,
                );
            }
            State::Upgrading(attempt, request) => {
                (attempt, Abandoned::Unanswered, self.leave(request, true))
            }
            State::LoggingIn(attempt, request) => {
                (attempt, Abandoned::Unanswered, self.leave(request, false))
            }
            _ => return self.finish(outcome),
        };
        report_and_leave(self.abandon(attempt, abandoned, AfterReport::Finish(outcome)), leave)
    }

    /// A broker that is only slow accepts the CONNECT later, so its will is cancelled. `None`:
    /// nothing is known about the protocol of a `tcp` client.
    fn leave(&mut self, request: Request, is_upgrade: bool) -> Option<Leave> {
        if !self.join.settings.is_mqtt {
            return None;
        }
        if request.next == Milestone::Shown {
            self.notify(Progress::Unanswered(request.sent_at));
        }
        let usual = if is_upgrade { LoginEnd::Close } else { LoginEnd::Disconnect };
        Some(Leave {
            sent_at: request.sent_at,
            end: request.end.unwrap_or(usual),
            is_begun: request.end.is_some(),
            has_client_ended: !self.join.is_connected(),
        })
    }

    /// Operators see an attempt that its client has left after a wait. The broker is not blamed.
    fn abandon(&mut self, attempt: Attempt, how: Abandoned, after: AfterReport) -> AttemptReport {
        let mut fault = AttemptFault::Client;
        if self.now - attempt.started >= FAILED_AFTER {
            fault = AttemptFault::Unknown;
            let (endpoint, failure) = (attempt.broker.endpoint, ConnectFailure::ConnackTimeout);
            self.join.failed.push(FailedAttempt { endpoint, failure });
        }
        self.report(attempt, AttemptResult::Abandoned(how), fault, after)
    }

    /// Decides whose fault a failure is, and what follows it.
    fn fail(&mut self, attempt: Attempt, failure: Failure) -> AttemptReport {
        let (Failure { kind, end, .. }, endpoint) = (failure, attempt.broker.endpoint);
        if self.join.is_listed() {
            self.pool.notify(JoinNotice::LeftBroker);
        }
        let step = next_step(end, &self.situation(attempt, end));
        let is_refusal = match end {
            AttemptEnd::Reset => step != NextStep::RetrySameBroker,
            _ => matches!(end, AttemptEnd::BrokerBusy | AttemptEnd::LateRefusal),
        };
        let (result, fault) = match kind {
            _ if is_refusal => self.refused(attempt, failure),
            _ if kind.blames_at_once() => (AttemptResult::Failed(kind, end), AttemptFault::Broker),
            _ => (AttemptResult::Failed(kind, end), AttemptFault::Unknown),
        };
        let (join, took) = (&mut *self.join, self.now - attempt.started);
        let has_stalled = took > PROMPT && end.is_unread() && end != AttemptEnd::ConnectTimeout;
        if has_stalled && join.settings.connack_timeout.is_none() && !join.has_excused_stall {
            join.has_excused_stall = true;
            join.postpone(took);
        }
        join.failed.push(FailedAttempt { endpoint, failure: kind });
        join.attempts.record(endpoint, end, step);
        let after = match step {
            NextStep::RetrySameBroker => AfterReport::RetryAt(attempt.started + RETRY_PAUSE),
            _ => AfterReport::NextAttempt,
        };
        self.report(attempt, result, fault, after)
    }

    fn situation(&mut self, attempt: Attempt, end: AttemptEnd) -> Situation {
        let destination = self.pool.destination(self.join.attempts.excluded());
        let join_timeout = self.join.settings.join_timeout;
        let mut unreachable_for = join_timeout.saturating_sub(self.join.times_out_at - self.now);
        if end.may_be_restart() && destination != Destination::SamePriority {
            self.notify(Progress::Unreachable(attempt.started));
            let since = self.pool.unreachable_since().unwrap_or(self.now);
            unreachable_for = unreachable_for.max(self.now - since);
        }
        Situation {
            destination,
            unreachable_for,
            restart_time: self.pool.restart_time(),
            join_timeout,
            has_connack_timeout: self.join.settings.connack_timeout.is_some(),
            has_retry_budget: attempt.broker.is_half_open || self.pool.allows_retry(),
            is_first_attempt: self.join.begun == 1,
            was_refused: self.join.attempts.was_refused(),
        }
    }

    fn refused(&mut self, attempt: Attempt, failure: Failure) -> (AttemptResult, AttemptFault) {
        let (was_refused, refusals) = (self.join.attempts.was_refused(), &mut self.join.refusals);
        if !was_refused {
            refusals.is_of_half_open = attempt.broker.is_half_open;
        }
        refusals.code = match failure.kind {
            ConnectFailure::ConnackUnavailable(code) => Some(code),
            _ => None,
        };
        if failure.is_orderly_close {
            refusals.is_of_client = self.pool.judge_close();
            refusals.closes += 1;
        }
        let result = AttemptResult::Refused {
            failure: failure.kind,
            is_prompt: failure.end != AttemptEnd::LateRefusal,
            spends_retry: was_refused && !refusals.is_of_half_open,
        };
        let is_of_client = failure.is_orderly_close && refusals.is_of_client;
        (result, if is_of_client { AttemptFault::Client } else { AttemptFault::Unknown })
    }

    /// The report of an attempt without a login.
    fn report(
        &mut self,
        attempt: Attempt,
        result: AttemptResult,
        fault: AttemptFault,
        after: AfterReport,
    ) -> AttemptReport {
        self.join.state = State::Reporting(after);
        AttemptReport {
            endpoint: attempt.broker.endpoint,
            started: attempt.started,
            took: self.now - attempt.started,
            result,
            fault,
            is_failed_login: false,
            login_took: None,
        }
    }
}

fn report_and_leave(report: AttemptReport, leave: Option<Leave>) -> Action {
    let is_failed_login = leave.is_some_and(|leave| !leave.is_begun);
    Action::Report(AttemptReport { is_failed_login, ..report }, leave)
}

//! One client's way from its CONNECT to its CONNACK, in one pool.
//!
//! [`Join::handle`] takes an [`Input`] and returns an [`Action`]. Its caller performs that, and
//! sends [`Input::Timeout`] at [`Join::deadline`]. This file has the states and their deadlines.
//! `search` has the steps until the client holds a slot at a broker, and `attempt` those from there.
//! `looks` has those for the [order](super::order) of one client's connections.
//!
//! | state | the client waits for | at most |
//! |---|---|---|
//! | `Outage` | a broker to come back, and then its release | until the pool's [wait](super::outage) or `join_timeout` ends; then [`WAIT_MAX`] |
//! | `Admission` | the pool's `admission` | its `max_wait` * |
//! | `ReleasingWill` | the end of its hold | the hold's timeout * |
//! | `Looking`, `BetweenLooks` | the earlier connections of its client | see `Join::look_ends_at` |
//! | `Passing` | the members that have those | [`ASK_TIMEOUT`](super::order::ASK_TIMEOUT) * |
//! | `Paused` | nothing but time | see `Pause` |
//! | `NoCapacity` | any broker to become eligible, or to have room | `GRACE` |
//! | `Claiming` | the other members' answer | `CLAIM_WAIT` * |
//! | `Queued` | its turn at its broker | [`WAIT_MAX`] |
//! | `FirstProbe` | the first HTTP check of its broker | `GRACE` |
//! | `Dialing` | TCP and TLS | `connect_timeout` or `join_timeout` * |
//! | `Upgrading` | the broker's WebSocket | see `Milestone` |
//! | `CheckingApi` | the broker's API | the check's timeout * |
//! | `ReleasingWillLast` | the end of its hold | the hold's timeout * |
//! | `LoggingIn` | the CONNACK | see `Milestone`, and [`ClientState::patience`] |
//! | `Authenticating` | the CONNACK, after AUTH packets | [`WAIT_MAX`], and [`ClientState::patience`] |
//! | `ReadingConnack` | the CONNACK of a `tcp` client that others wait for | `join_timeout` |
//!
//! \* The task has that limit itself. `New`, `Picking` and `Reporting` take no time.
//!
//! No attempt begins after `join_timeout`, which leaves out the time in tidegate's own queues.
//! Beside the deadline of its state, a connection has that of its [`Visibility`].

mod attempt;
mod interface;
mod looks;
mod search;
#[cfg(test)]
mod tests;

pub use interface::{
    Action, Input, JoinNotice, JoinSettings, Leave, Outcome, PickError, PickOptions, Picked,
    ProbeState, Surroundings, Task, Verdict,
};

use super::attempts::Attempts;
use super::client::{ClientEnd, ClientState, LoginEnd, SearchStage};
use super::logins::FAILED_AFTER;
use super::report::{FailedAttempt, FallbackReport, Progress};
use super::stops::TurnTicket;
use crate::balance::{SILENT_AFTER, WAIT_MAX};
use crate::endpoint::EndpointId;
use crate::health::unserved::UnservedCause;
use crate::joining::order::Lead;
use std::time::{Duration, Instant};

/// How long a client waits when nothing is eligible, because a first probe may be about to succeed.
/// Then it takes a last resort.
const GRACE: Duration = Duration::from_secs(1);

/// The longest pause between two picks for a client that has no broker. Free capacity wakes only
/// one waiting client, which may not be able to use it, so the others retry by themselves.
const PICK_INTERVAL: Duration = Duration::from_millis(100);

/// The pool and the jobs learn of a waiting client only after this time, which most never reach.
const SHOWN_AFTER: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, Debug)]
enum State {
    New,
    Outage { since: Instant, until: Instant },
    Admission { since: Instant },
    ReleasingWill,
    Looking(Look),
    BetweenLooks { look: Look, until: Instant },
    Passing { attempt: Attempt, since: Instant },
    Paused { until: Instant, pause: Pause },
    Picking { pick: Pick, allows_last_resort: bool },
    NoCapacity { pick: Pick, next_at: Instant, until: Instant },
    Claiming(Pick),
    Queued { pick: Pick, since: Instant },
    FirstProbe { pick: Pick, broker: Broker, until: Instant },
    Dialing(Attempt),
    Upgrading(Attempt, Request),
    CheckingApi { attempt: Attempt, since: Instant },
    ReleasingWillLast { attempt: Attempt, since: Instant },
    LoggingIn(Attempt, Request),
    Authenticating { attempt: Attempt, since: Instant },
    Reporting(AfterReport),
    ReadingConnack { until: Instant },
    Over,
}

/// A wait for the earlier connections of the client, which can take several questions.
#[derive(Clone, Copy, Debug)]
struct Look {
    since: Instant,
    /// The lead of the earliest connection that is still ahead.
    lead: Option<Lead>,
    /// How long after `since` the line has last moved, or may still have to begin.
    moved_ms: u32,
    /// `None` before the pick. The second look comes just before the CONNECT.
    attempt: Option<Attempt>,
}

/// What the client's later connections can find of this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Visibility {
    /// Only those at this instance find it, once it has published and closed. It is listed when it
    /// has then waited for 250 ms, or else when it has lacked a broker for a second.
    Unlisted,
    /// The whole tier finds it, until a broker has left its CONNECT unanswered for `join_timeout`.
    Listed,
    /// Nobody waits for it any more.
    Aside,
}

/// Why a client does nothing for a while.
#[derive(Clone, Copy, Debug)]
enum Pause {
    /// It has the turn of a broker that has just stopped: [`turn_wait`](super::stops::turn_wait).
    StoppedBroker,
    /// A later connection of its client goes first: [`PICK_INTERVAL`].
    LaterConnection,
    /// Its broker may be restarting: [`RETRY_PAUSE`](super::failover::RETRY_PAUSE).
    SameBroker,
    /// It has tried all brokers: [`NoBrokerStep::Pause`](super::attempts::NoBrokerStep::Pause).
    NextRound,
    /// The pool has a fallback, and has rejected it:
    /// [`REJECTION_DELAY`](crate::health::unserved::REJECTION_DELAY).
    Rejected(Outcome),
    /// It stays until a broker is back or the fallback takes over:
    /// [`REPORT_INTERVAL`](crate::health::unserved::REPORT_INTERVAL).
    Fallback,
}

/// The choice of the broker for one attempt, which can take several picks.
#[derive(Clone, Copy, Debug)]
struct Pick {
    since: Instant,
    last_start: Instant,
    may_claim: bool,
    /// The client has closed, and its time behind its earlier connections is over.
    overtakes: bool,
}

#[derive(Clone, Copy, Debug)]
struct Broker {
    endpoint: EndpointId,
    is_half_open: bool,
}

#[derive(Clone, Copy, Debug)]
struct Attempt {
    broker: Broker,
    started: Instant,
    /// The time of the API's check, the look and the will's release, which is not the broker's.
    excused: Duration,
    /// See [`Pick::overtakes`].
    overtakes: bool,
}

/// A request for a WebSocket, or a CONNECT, that has no answer yet.
#[derive(Clone, Copy, Debug)]
struct Request {
    sent_at: Instant,
    answer_by: Instant,
    next: Milestone,
    /// How the client's close was passed on.
    end: Option<LoginEnd>,
}

/// What happens next to a request without an answer.
///
/// A missing CONNACK does not show whether the broker hangs or the login is slow. So the CONNECT
/// stays where it is, as behind a plain proxy, unless an operator has set `connack_timeout`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Milestone {
    /// After [`SHOWN_AFTER`], the pool learns of it.
    Shown,
    /// After [`FAILED_AFTER`], jobs learn of it.
    Unserved,
    /// After [`SILENT_AFTER`], its broker may be silent. Only without a `connack_timeout`.
    Silent,
    /// After `connack_timeout` or else [`WAIT_MAX`], the attempt ends.
    End,
}

#[derive(Clone, Copy, Debug)]
enum AfterReport {
    NextAttempt,
    RetryAt(Instant),
    Finish(Outcome),
    /// The client has exchanged packets with its broker, so it can go nowhere else.
    FinishBound(Outcome),
}

/// What the brokers have said that have read the CONNECT and did not accept it.
#[derive(Clone, Copy, Debug, Default)]
struct Refusals {
    /// The code of the last one, unless that has closed without a CONNACK.
    code: Option<u8>,
    /// The first refusal came from a half-open broker. The retry then needs no budget: while many
    /// clients are refused and the budget is spent, the trial could never fail and eject the
    /// broker again.
    is_of_half_open: bool,
    /// How many have closed in order, without a CONNACK.
    closes: u16,
    /// The last of those has refused only this client, as far as the pool can tell.
    is_of_client: bool,
}

/// One client's search for a broker in one pool.
#[derive(Clone, Debug)]
pub struct Join {
    state: State,
    settings: JoinSettings,
    client: ClientState,
    visibility: Visibility,
    /// When the client's CONNECT was read.
    arrived: Instant,
    closed_at: Option<Instant>,
    /// The end of `join_timeout`. Only [`Join::postpone`] moves it.
    times_out_at: Instant,
    /// A broker may stall, and then fail. One such wait does not use up `join_timeout`.
    has_excused_stall: bool,
    attempts: Attempts,
    begun: u16,
    /// Oldest first.
    failed: Vec<FailedAttempt>,
    refusals: Refusals,
    /// Why the pool had no broker.
    pick_error: Option<PickError>,
    /// The brokers that the pick for a refused client passes over.
    unfit: Option<Vec<EndpointId>>,
    ticket: Option<TurnTicket>,
}

impl Join {
    /// A search that begins `now`, with [`Input::Done`]. `client` and `visibility` are what the
    /// search in another pool has left since the CONNECT `arrived`.
    pub fn new(
        settings: JoinSettings,
        client: ClientState,
        visibility: Visibility,
        arrived: Instant,
        now: Instant,
    ) -> Self {
        Self {
            state: State::New,
            settings,
            client,
            visibility,
            arrived,
            closed_at: None,
            times_out_at: now + settings.join_timeout,
            has_excused_stall: false,
            attempts: Attempts::new(settings.attempts_max),
            begun: 0,
            failed: Vec::new(),
            refusals: Refusals::default(),
            pick_error: None,
            unfit: None,
            ticket: None,
        }
    }

    /// When [`Input::Timeout`] is due. `None`: the running task has a limit of its own.
    pub fn deadline(&self) -> Option<Instant> {
        match (self.deadline_of_state(), self.deadline_of_visibility()) {
            (Some(of_state), Some(of_visibility)) => Some(of_state.min(of_visibility)),
            (of_state, of_visibility) => of_state.or(of_visibility),
        }
    }

    fn deadline_of_state(&self) -> Option<Instant> {
        match self.state {
            State::Outage { until, .. }
            | State::Paused { until, .. }
            | State::FirstProbe { until, .. }
            | State::ReadingConnack { until } => Some(until),
            State::Looking(look) => Some(self.look_ends_at(look)),
            State::BetweenLooks { look, until } => Some(until.min(self.look_ends_at(look))),
            State::NoCapacity { next_at, .. } => Some(next_at),
            State::Queued { since, .. } => Some(since + WAIT_MAX),
            State::Upgrading(_, request) => Some(request.deadline()),
            State::LoggingIn(_, request) => Some(self.or_gone(request.deadline(), request.sent_at)),
            State::Authenticating { since, .. } => Some(self.or_gone(since + WAIT_MAX, since)),
            State::Admission { .. }
            | State::ReleasingWill
            | State::Passing { .. }
            | State::Claiming(_)
            | State::Dialing(_)
            | State::CheckingApi { .. }
            | State::ReleasingWillLast { .. }
            | State::New
            | State::Picking { .. }
            | State::Reporting(_)
            | State::Over => None,
        }
    }

    /// The deadline of a wait for a broker that has begun at `since`, for a client that may have
    /// closed.
    fn or_gone(&self, deadline: Instant, since: Instant) -> Instant {
        let gone_at = self.closed_at.map(|closed_at| closed_at.max(since) + self.client.patience());
        gone_at.map_or(deadline, |gone_at| gone_at.min(deadline))
    }

    /// Takes an input. One that the state does not expect changes nothing.
    pub fn handle(&mut self, now: Instant, input: Input, pool: &mut impl Surroundings) -> Action {
        let step = &mut Step { join: self, pool, now };
        match (step.join.state, input) {
            (State::Reporting(after), Input::Done) => step.after_report(after),
            (State::Reporting(_) | State::Over, _) | (State::LoggingIn(..), Input::Superseded) => {
                Action::Continue
            }
            (State::Authenticating { attempt, since }, _) => {
                step.authenticating(attempt, since, input)
            }
            (_, Input::Timeout) if step.is_visibility_due() => step.change_visibility(),
            (State::ReadingConnack { .. }, _) => step.reading_connack(input),
            (_, Input::Superseded) => step.break_off(Outcome::Superseded),
            (_, Input::ClientEnded(end)) => step.client_ended(end),
            (_, Input::FallbackBegan) => step.fallback_began(),
            (_, Input::Cancelled) => step.break_off(Outcome::ClientGone),
            _ => step.advance(input),
        }
    }

    /// The brokers that the pick must not choose.
    pub fn excluded(&self) -> &[EndpointId] {
        self.unfit.as_deref().unwrap_or_else(|| self.attempts.excluded())
    }

    /// Whether the client has not closed its sending side.
    pub fn is_connected(&self) -> bool {
        self.client == ClientState::Connected
    }

    /// Whether [`Input::Superseded`] can come.
    pub fn is_listed(&self) -> bool {
        self.visibility == Visibility::Listed
    }

    /// The number of attempts so far.
    pub const fn attempts(&self) -> u16 {
        self.begun
    }

    /// The failed attempts, oldest first.
    pub fn failed(&self) -> &[FailedAttempt] {
        &self.failed
    }

    /// The code of the CONNACK with which the last broker has refused or denied the client.
    pub const fn refusal_code(&self) -> Option<u8> {
        self.refusals.code
    }

    /// Whether two brokers, or all that were tried, have read the CONNECT and closed.
    pub const fn all_closed_without_reply(&self) -> bool {
        let closes = self.refusals.closes;
        closes > 1 || closes > 0 && closes == self.begun
    }

    /// Whether the brokers close the connections of this one client, and not those of all.
    pub const fn closes_only_this_client(&self) -> bool {
        self.refusals.is_of_client && self.all_closed_without_reply()
    }

    /// Whether the client got no broker because of the pool's `max_connections` or `pending_max`.
    pub fn has_met_limit(&self) -> bool {
        self.begun == 0 && self.pick_error.is_some_and(|error| error != PickError::NoEndpoint)
    }

    /// Leaves a time out of `join_timeout`.
    fn postpone(&mut self, by: Duration) {
        self.times_out_at += by;
    }
}

impl Attempt {
    fn excusing(self, wait: Duration) -> Self {
        Self { excused: self.excused + wait, ..self }
    }

    fn latency(self, answered_at: Instant) -> Duration {
        (answered_at - self.started).saturating_sub(self.excused)
    }
}

impl Request {
    fn deadline(&self) -> Instant {
        match self.next {
            Milestone::Shown => self.answer_by.min(self.sent_at + SHOWN_AFTER),
            Milestone::Unserved => self.answer_by.min(self.sent_at + FAILED_AFTER),
            Milestone::Silent => self.sent_at + SILENT_AFTER,
            Milestone::End => self.answer_by,
        }
    }
}

/// The handling of one input.
struct Step<'a, P> {
    join: &'a mut Join,
    pool: &'a mut P,
    now: Instant,
}

impl<P: Surroundings> Step<'_, P> {
    /// Takes the result of the running task, or the deadline of the state.
    fn advance(&mut self, input: Input) -> Action {
        match (self.join.state, input) {
            (State::New, Input::Done) => self.begin(),
            (State::Outage { since, .. }, Input::Done) => self.released(since),
            (State::Outage { since, .. }, Input::Timeout) => self.outage_timed_out(since),
            (State::Admission { since }, Input::Done) => self.admitted(since),
            (State::Admission { .. }, Input::NotAdmitted) => self.finish(Outcome::NotAdmitted),
            (State::ReleasingWill, Input::Done) => self.next_attempt(),
            (State::Looking(look), Input::Looked(turn)) => self.looked(look, turn),
            (State::Looking(look) | State::BetweenLooks { look, .. }, Input::Timeout) => {
                self.look_again(look)
            }
            (State::Passing { attempt, since }, Input::Done) => self.leave_look(attempt, since),
            (State::Paused { pause, .. }, Input::Timeout) => self.pause_ended(pause),
            (State::Picking { pick, allows_last_resort }, Input::Picked(picked)) => {
                self.picked_at_once(pick, picked, allows_last_resort)
            }
            (State::NoCapacity { pick, until, .. }, Input::Picked(picked)) => {
                self.picked_in_grace(pick, picked, until)
            }
            (State::NoCapacity { pick, until, .. }, Input::Timeout) => {
                self.await_capacity(pick, until)
            }
            (State::Claiming(pick) | State::Queued { pick, .. }, Input::Picked(picked)) => {
                self.picked(pick, picked)
            }
            (State::Queued { .. }, Input::Timeout) => self.no_broker(PickError::Deadline),
            (State::FirstProbe { pick, broker, .. }, Input::Done | Input::Timeout) => {
                self.probed(pick, broker)
            }

            (State::Dialing(attempt), Input::Dialed { failure, lag }) => {
                self.dialed(attempt, failure, lag)
            }
            (State::Upgrading(attempt, _), Input::Done) => self.reached(attempt),
            (State::Upgrading(attempt, _), Input::Failed { failure, .. }) => {
                self.upgrade_failed(attempt, failure)
            }
            (State::CheckingApi { attempt, since }, Input::Done) => self.api_open(attempt, since),
            (State::CheckingApi { attempt, .. }, Input::ApiClosed) => self.api_closed(attempt),
            (State::ReleasingWillLast { attempt, since }, Input::Done) => {
                self.log_in(attempt.excusing(self.now - since))
            }
            (State::LoggingIn(attempt, request), Input::Answered(verdict)) => {
                self.answered(attempt, request, verdict)
            }
            (State::LoggingIn(attempt, request), Input::Challenged) => {
                self.challenged(attempt, request)
            }
            (State::LoggingIn(attempt, request), Input::Failed { failure, is_orderly_close }) => {
                self.login_failed(attempt, request, failure, is_orderly_close)
            }
            (State::LoggingIn(_, request), Input::Timeout) if self.now < request.deadline() => {
                self.break_off(Outcome::ClientGone)
            }
            (
                State::Upgrading(attempt, request) | State::LoggingIn(attempt, request),
                Input::Timeout,
            ) => self.milestone(attempt, request),
            _ => Action::Continue,
        }
    }
}

/// What can happen in any state.
impl<P: Surroundings> Step<'_, P> {
    fn enter(&mut self, state: State, task: Task) -> Action {
        self.join.state = state;
        Action::Begin(task)
    }

    /// Changes the state, while the task goes on.
    fn stay(&mut self, state: State) -> Action {
        self.join.state = state;
        Action::Continue
    }

    fn client_ended(&mut self, end: ClientEnd) -> Action {
        let join = &mut *self.join;
        // A `tcp` listener passes such a close on, like any of another protocol.
        if !join.settings.is_mqtt && end.is_half_close(self.now - join.arrived) {
            return Action::Continue;
        }
        let (stage, waited) = match join.state {
            State::New | State::Outage { .. } | State::Admission { .. } => {
                (SearchStage::Queued, Duration::ZERO)
            }
            State::LoggingIn(_, request) => (SearchStage::LoggingIn, self.now - request.sent_at),
            _ => (SearchStage::Connecting, Duration::ZERO),
        };
        if waited > FAILED_AFTER {
            self.pool.notify(JoinNotice::Attempt(Progress::ClosedInLogin(waited)));
        }
        join.closed_at = Some(self.now);
        join.client = join.client.ended(end, self.now - join.arrived, stage);
        match (join.client, join.state) {
            (ClientState::Gone, _) => self.break_off(Outcome::ClientGone),
            (ClientState::GivenUp(sent), State::LoggingIn(attempt, request)) => {
                self.pass_on_close(attempt, request, sent)
            }
            (ClientState::Published, _) => {
                self.pool.notify(JoinNotice::Published);
                Action::Continue
            }
            _ => Action::Continue,
        }
    }

    fn fallback_began(&mut self) -> Action {
        match self.join.client {
            ClientState::GivenUp(_) => self.break_off(Outcome::ClientGone),
            _ => self.break_off(Outcome::NoBroker(None)),
        }
    }

    fn after_report(&mut self, after: AfterReport) -> Action {
        match after {
            AfterReport::NextAttempt => self.next_attempt(),
            AfterReport::RetryAt(until) => self.pause(until, Pause::SameBroker),
            AfterReport::Finish(Outcome::Answered) if !self.join.settings.is_mqtt => {
                self.joined_unread()
            }
            AfterReport::Finish(outcome) => self.finish(outcome),
            AfterReport::FinishBound(outcome) => {
                self.conclude(outcome);
                Action::Finish(outcome)
            }
        }
    }

    /// Ends a search that has no open attempt.
    fn finish(&mut self, outcome: Outcome) -> Action {
        let is_denied = self.conclude(outcome) == Some(FallbackReport::Denied);
        let goes_back = is_denied && self.pool.has_fallen_back();
        Action::Finish(if goes_back { Outcome::BackToFallback } else { outcome })
    }

    /// Returns what the pool's fallback has been told.
    fn conclude(&mut self, outcome: Outcome) -> Option<FallbackReport> {
        self.join.state = State::Over;
        let is_accepted = outcome == Outcome::Answered && self.join.refusals.code.is_none();
        if is_accepted && self.join.settings.is_mqtt {
            self.supersede_earlier();
        }
        let report = match outcome {
            _ if !self.join.settings.has_fallback => return None,
            _ if is_accepted => FallbackReport::Served,
            Outcome::Answered => FallbackReport::Denied,
            // These show neither that the pool works, nor that it fails. But a test of it is over.
            Outcome::RequestDenied(_) if self.pool.has_fallen_back() => FallbackReport::Denied,
            Outcome::RequestDenied(_) | Outcome::NotAuthenticated | Outcome::Superseded => {
                return None;
            }
            Outcome::ClientGone | Outcome::NotAdmitted if self.join.failed.is_empty() => {
                return None;
            }
            _ => FallbackReport::Unserved {
                cause: UnservedCause::Failed,
                is_connected: self.join.is_connected(),
            },
        };
        self.pool.notify(JoinNotice::Fallback(report));
        Some(report)
    }
}

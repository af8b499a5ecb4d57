//! Plays a [`Join`] against a pool that only remembers, and checks its invariants at each step.

mod order;
mod sequences;
mod stories;

use super::*;
use crate::balance::PickRefusal;
use crate::event::ConnectFailure;
use crate::fixtures::{endpoint, start};
use crate::joining::client::SentAhead;
use crate::joining::failover::Destination;
use crate::joining::order::OrderTurn;
use crate::joining::outage::OutageWait;
use crate::joining::report::{AttemptFault, AttemptReport, AttemptResult};

const DEFAULTS: JoinSettings = JoinSettings {
    join_timeout: Duration::from_secs(20),
    connack_timeout: None,
    answer_time: Duration::from_secs(5),
    attempts_max: 5,
    has_websocket: false,
    has_own_request: false,
    has_fallback: false,
    is_fallback: false,
    is_mqtt: true,
    has_password: true,
};

const ACCEPTED: Input = Input::Answered(Verdict::Accepted);
const DENIED: Input = Input::Answered(Verdict::LoginDenied(0x87));
const BUSY: Input = failed(ConnectFailure::ConnackUnavailable(0x89));
const CLOSED: Input =
    Input::Failed { failure: ConnectFailure::ClosedBeforeConnack, is_orderly_close: true };
const DIALED: Input = dialed(None);
const PORT_CLOSED: Input = dialed(Some(ConnectFailure::TcpRefused));
const NO_ENDPOINT: Input = Input::Picked(Picked::NoBroker(PickRefusal::NoEndpoint));

const fn failed(failure: ConnectFailure) -> Input {
    Input::Failed { failure, is_orderly_close: false }
}

const fn dialed(failure: Option<ConnectFailure>) -> Input {
    Input::Dialed { failure, lag: Duration::ZERO }
}

const fn closed(sent: SentAhead) -> Input {
    Input::ClientEnded(ClientEnd::Closed(sent))
}

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
struct FakePool {
    outage: OutageWait,
    expects_returns: bool,
    has_room: bool,
    has_other_connections: bool,
    /// What later connections have ordered.
    own_turn: OrderTurn,
    has_stopped_broker: bool,
    probe: ProbeState,
    has_alternative: bool,
    destination: Destination,
    refuses_only_client: bool,
    has_fallen_back: bool,
    notices: Vec<JoinNotice>,
}

impl Surroundings for FakePool {
    fn notify(&mut self, notice: JoinNotice) {
        self.notices.push(notice);
    }
    fn outage(&self) -> OutageWait {
        self.outage
    }
    fn has_admission(&self) -> bool {
        true
    }
    fn has_open_broker(&self) -> bool {
        true
    }
    fn expects_returns(&self) -> bool {
        self.expects_returns
    }
    fn take_room_to_wait(&mut self) -> bool {
        self.has_room
    }
    fn is_releasing(&self) -> bool {
        false
    }
    fn needs_look(&self) -> bool {
        self.has_other_connections
    }
    fn is_awaited(&self) -> bool {
        self.has_other_connections
    }
    fn begin_login(&mut self) -> OrderTurn {
        self.own_turn
    }
    fn is_turn_of_stopped(&mut self, _: &mut Option<TurnTicket>, _: Instant) -> bool {
        self.has_stopped_broker
    }
    fn may_be_stopping(&self, _: Instant) -> bool {
        self.has_stopped_broker
    }
    fn unfit_for_retry(&mut self, excluded: &[EndpointId]) -> Vec<EndpointId> {
        excluded.to_vec()
    }
    fn brokers_with_connect(&mut self) -> Vec<EndpointId> {
        Vec::new()
    }
    fn probe_state(&self, _: EndpointId, _: Instant) -> ProbeState {
        self.probe
    }
    fn has_answered_since(&self, _: EndpointId, _: Instant) -> bool {
        false
    }
    fn has_alternative(&self, _: &[EndpointId], _: Duration) -> bool {
        self.has_alternative
    }
    fn destination(&self, _: &[EndpointId]) -> Destination {
        self.destination
    }
    fn unreachable_since(&self) -> Option<Instant> {
        None
    }
    fn restart_time(&self) -> Duration {
        ms(3500)
    }
    fn allows_retry(&self) -> bool {
        true
    }
    fn judge_close(&mut self) -> bool {
        self.refuses_only_client
    }
    fn expects_fallback(&self) -> bool {
        false
    }
    fn has_fallen_back(&self) -> bool {
        self.has_fallen_back
    }
}

/// What the client holds at a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Held {
    Nothing,
    Slot,
    /// A slot, and an attempt that is not reported.
    Attempt,
    Answer,
}

/// A client in a pool of three brokers.
#[derive(Clone, Debug)]
struct Play {
    join: Join,
    pool: FakePool,
    now: Instant,
    /// The last action that waits for an input.
    action: Action,
    held: Held,
    reports: Vec<AttemptReport>,
    leave: Option<Leave>,
    /// Each input so far, with its milliseconds since the CONNECT.
    inputs: Vec<(u128, Input)>,
}

impl Play {
    fn new(settings: JoinSettings, change: impl FnOnce(&mut FakePool, Instant)) -> Self {
        let now = start();
        let mut pool = FakePool {
            outage: OutageWait::default(),
            expects_returns: false,
            has_room: true,
            has_other_connections: false,
            own_turn: OrderTurn::Free,
            has_stopped_broker: false,
            probe: ProbeState::Usable,
            has_alternative: true,
            destination: Destination::SamePriority,
            refuses_only_client: false,
            has_fallen_back: false,
            notices: Vec::new(),
        };
        change(&mut pool, now);
        let mut play = Self {
            join: Join::new(settings, ClientState::Connected, Visibility::Unlisted, now, now),
            pool,
            now,
            action: Action::Continue,
            held: Held::Nothing,
            reports: Vec::new(),
            leave: None,
            inputs: Vec::new(),
        };
        play.input(Input::Done);
        play
    }

    fn with(settings: JoinSettings) -> Self {
        Self::new(settings, |_, _| ())
    }

    fn elapsed(&self) -> Duration {
        self.now - self.join.arrived
    }

    fn task(&self) -> Option<Task> {
        if let Action::Begin(task) = self.action { Some(task) } else { None }
    }

    fn is_looking(&self) -> bool {
        matches!(
            self.join.state,
            State::Looking(_) | State::BetweenLooks { .. } | State::Passing { .. }
        )
    }

    fn outcome(&self) -> Option<Outcome> {
        if let Action::Finish(outcome) = self.action { Some(outcome) } else { None }
    }

    /// Passes an input, and carries out a report. A timeout comes at its deadline.
    fn input(&mut self, input: Input) -> &mut Self {
        match (input, self.task()) {
            (Input::Timeout, _) => self.now = self.now.max(self.join.deadline().unwrap()),
            (Input::Done, Some(Task::AwaitOutageEnd)) => self.pool.outage.until = None,
            (Input::Picked(Picked::Slot { .. }), _) => self.pass(Held::Nothing, Held::Slot),
            _ => {}
        }
        self.inputs.push((self.elapsed().as_millis(), input));
        let mut action = self.join.handle(self.now, input, &mut self.pool);
        if let Action::Report(report, leave) = action {
            let is_answer =
                matches!(report.result, AttemptResult::Accepted | AttemptResult::Denied);
            self.pass(Held::Attempt, if is_answer { Held::Answer } else { Held::Nothing });
            self.reports.push(report);
            self.leave = leave;
            action = self.join.handle(self.now, Input::Done, &mut self.pool);
            assert!(!matches!(action, Action::Report(..) | Action::Continue), "{self:#?}");
        }
        self.check(action);
        if action != Action::Continue {
            self.action = action;
        }
        self
    }

    fn pass(&mut self, from: Held, to: Held) {
        assert_eq!(self.held, from, "{self:#?}");
        self.held = to;
    }

    /// A slot is only held at a broker, and each attempt is reported before anything else begins.
    fn check(&mut self, action: Action) {
        let allowed: &[Held] = match action {
            Action::Continue => return,
            Action::Begin(Task::Dial { .. }) => return self.pass(Held::Slot, Held::Attempt),
            Action::Begin(Task::AwaitProbe(_)) => &[Held::Slot],
            Action::Begin(Task::ReleaseWill | Task::Look) => &[Held::Nothing, Held::Attempt],
            Action::Begin(Task::Sleep) if self.is_looking() => &[Held::Nothing, Held::Attempt],
            Action::Begin(
                Task::Authenticate { .. }
                | Task::Upgrade(_)
                | Task::CheckApi(_)
                | Task::Pass
                | Task::LogIn { .. }
                | Task::PassOnClose(..),
            ) => &[Held::Attempt],
            Action::Begin(Task::ReadConnack)
            | Action::Finish(Outcome::Answered | Outcome::BackToFallback) => &[Held::Answer],
            // Both give up a slot whose broker has not been dialled.
            Action::Pick(_) | Action::Finish(_) if self.held == Held::Slot => {
                return self.pass(Held::Slot, Held::Nothing);
            }
            _ => &[Held::Nothing],
        };
        assert!(allowed.contains(&self.held), "{action:?} in {self:#?}");
    }

    fn after(&mut self, wait: Duration) -> &mut Self {
        let until = self.now + wait;
        while self.outcome().is_none() && self.join.deadline().is_some_and(|at| at <= until) {
            self.input(Input::Timeout);
        }
        self.now = until;
        self
    }

    fn slot(&self) -> Input {
        let free = (1..=3).map(endpoint).find(|one| !self.join.excluded().contains(one));
        let slot = |endpoint| Picked::Slot { endpoint, is_half_open: false };
        Input::Picked(free.map_or(Picked::NoBroker(PickRefusal::Excluded), slot))
    }

    /// What comes next if all is well.
    fn healthy_input(&self) -> Input {
        match self.task() {
            None | Some(Task::AwaitCapacity(_) | Task::AwaitPick) => self.slot(),
            Some(Task::Sleep) => Input::Timeout,
            Some(Task::Dial { .. }) => DIALED,
            Some(Task::Look) => Input::Looked(OrderTurn::Free),
            Some(
                Task::LogIn { .. }
                | Task::PassOnClose(..)
                | Task::Authenticate { .. }
                | Task::ReadConnack,
            ) => ACCEPTED,
            Some(_) => Input::Done,
        }
    }

    /// Goes on in good health until such a task begins, or the search ends.
    fn until(&mut self, is_meant: fn(Task) -> bool) -> &mut Self {
        while self.outcome().is_none() && !self.task().is_some_and(is_meant) {
            self.input(self.healthy_input());
        }
        self
    }

    fn until_dial(&mut self) -> &mut Self {
        self.until(|task| matches!(task, Task::Dial { .. }))
    }

    fn until_login(&mut self) -> &mut Self {
        self.until(|task| matches!(task, Task::LogIn { .. }))
    }

    fn until_end(&mut self) -> &mut Self {
        self.until(|_| false)
    }

    fn faults(&self) -> Vec<AttemptFault> {
        self.reports.iter().map(|report| report.fault).collect()
    }
}

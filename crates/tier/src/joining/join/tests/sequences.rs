//! Every sequence of up to six inputs, from the CONNECT, from the first dial and from the first
//! login. What is not over by then goes on twice: in good health, and with brokers that hang.

use super::*;
use crate::joining::failover::AttemptEnd;

const INPUTS_MAX: usize = 6;

/// The limits of the tasks that have their own.
const CONNECT_TIMEOUT: Duration = ms(2000);
const OTHER_TIMEOUT: Duration = ms(500);

const CLIENT_ENDS: [Input; 5] = [
    closed(SentAhead::Nothing),
    closed(SentAhead::Publish),
    closed(SentAhead::Disconnect),
    Input::ClientEnded(ClientEnd::Reset(SentAhead::Nothing)),
    Input::ClientEnded(ClientEnd::Reset(SentAhead::Publish)),
];

/// A play, and what its judgement needs to know.
#[derive(Clone)]
struct Sequence {
    play: Play,
    /// The time in tidegate's own queues, which `join_timeout` leaves out.
    queued: Duration,
}

impl Sequence {
    fn has(&self, is_meant: impl Fn(Input) -> bool) -> bool {
        self.play.inputs.iter().any(|(_, input)| is_meant(*input))
    }

    /// All that can happen next.
    fn possible_inputs(&self) -> Vec<Input> {
        let play = &self.play;
        let queued = Input::Picked(Picked::Queued);
        let mut inputs = match play.action {
            Action::Pick(options) => {
                let claimed = options.may_claim.then_some(Input::Picked(Picked::Claimed));
                return [play.slot(), queued, NO_ENDPOINT].into_iter().chain(claimed).collect();
            }
            Action::Begin(Task::Sleep) => vec![],
            Action::Begin(Task::Look) => {
                [OrderTurn::Free, OrderTurn::of_answer(Some(500), ms(1)), OrderTurn::AfterLater]
                    .map(Input::Looked)
                    .into()
            }
            Action::Begin(Task::ReadConnack) => vec![ACCEPTED, Input::Done],
            Action::Begin(Task::LogIn { .. }) if !play.join.settings.is_mqtt => vec![ACCEPTED],
            Action::Begin(Task::AwaitAdmission) => vec![Input::Done, Input::NotAdmitted],
            Action::Begin(Task::AwaitCapacity(_)) => vec![play.slot(), NO_ENDPOINT],
            Action::Begin(Task::AwaitPick) => vec![play.slot(), Input::Picked(Picked::Outdated)],
            Action::Begin(Task::Dial { .. }) => {
                vec![DIALED, PORT_CLOSED, dialed(Some(ConnectFailure::DialTimeout))]
            }
            Action::Begin(Task::Upgrade(_)) => {
                let refused = |status| failed(ConnectFailure::UpgradeRefused(status));
                vec![Input::Done, refused(404), refused(503)]
            }
            Action::Begin(Task::CheckApi(_)) => vec![Input::Done, Input::ApiClosed],
            Action::Begin(Task::LogIn { .. } | Task::PassOnClose(..)) => {
                let reset = failed(ConnectFailure::ClosedBeforeConnack);
                let unread = failed(ConnectFailure::ClosedUnread);
                vec![ACCEPTED, DENIED, Input::Challenged, BUSY, CLOSED, reset, unread]
            }
            Action::Begin(Task::Authenticate { reads_client }) => {
                let ends = CLIENT_ENDS.into_iter().filter(|_| reads_client);
                let others = [ACCEPTED, DENIED, Input::Done, Input::Timeout, Input::Cancelled];
                return ends.chain(others).collect();
            }
            _ => vec![Input::Done],
        };
        inputs.push(Input::Cancelled);
        inputs.extend(play.join.deadline().map(|_| Input::Timeout));
        if play.join.is_listed() && play.pool.has_other_connections {
            inputs.push(Input::Superseded);
        }
        if play.join.is_connected() {
            inputs.extend(CLIENT_ENDS);
        }
        if play.join.settings.has_fallback && !self.has(|input| input == Input::FallbackBegan) {
            inputs.push(Input::FallbackBegan);
        }
        inputs
    }

    /// What comes next if brokers take connections, and answer nothing.
    fn hanging_input(&self) -> Input {
        match self.play.join.deadline() {
            Some(_) => Input::Timeout,
            None => self.play.healthy_input(),
        }
    }

    fn step(&mut self, input: Input) {
        let (before, play) = (self.play.now, &mut self.play);
        let (task, is_looking) = (play.task(), play.is_looking());
        if play.join.deadline_of_state().is_none() && task.is_some() {
            let is_timeout = input == dialed(Some(ConnectFailure::DialTimeout));
            play.now += if is_timeout { CONNECT_TIMEOUT } else { OTHER_TIMEOUT / 10 };
        }
        play.input(input);
        let is_queued = matches!(
            task,
            Some(
                Task::AwaitAdmission
                    | Task::AwaitCapacity(_)
                    | Task::AwaitPick
                    | Task::AwaitProbe(_)
            )
        );
        if is_queued || is_looking {
            self.queued += play.now - before;
        }
        self.check_time();
    }

    fn check_time(&self) {
        let play = &self.play;
        assert!(play.inputs.len() < 1000, "it does not end: {play:#?}");
        let own = play.elapsed().saturating_sub(self.queued);
        let stall = play.reports.iter().map(|report| report.took).max().unwrap_or_default();
        let last_start = DEFAULTS.join_timeout + stall * u32::from(play.join.has_excused_stall);
        let limit = match play.task() {
            Some(Task::Dial { .. }) => last_start,
            // The last attempt: a connect, an upgrade, the API, the will, a login and its AUTH.
            _ => last_start + CONNECT_TIMEOUT + 2 * OTHER_TIMEOUT + 3 * WAIT_MAX,
        };
        assert!(own <= limit, "it is late: {play:#?}");
    }

    fn check_end(&self) {
        let play = &self.play;
        assert_eq!(play.reports.len(), usize::from(play.join.attempts()), "{play:#?}");
        assert_eq!(play.join.deadline(), None);
        let was_read = |report: &&AttemptReport| match report.result {
            AttemptResult::Failed(_, end) => !end.is_unread(),
            result => !matches!(result, AttemptResult::Abandoned(_)),
        };
        let logins = play.reports.iter().filter(was_read).count();
        let has_timeout = play.join.settings.connack_timeout.is_some();
        let has_restart = |report: &AttemptReport| {
            matches!(report.result, AttemptResult::Failed(_, AttemptEnd::Reset))
        };
        let logins_max = 2 + usize::from(play.reports.iter().any(has_restart));
        assert!(has_timeout || logins <= logins_max, "it may be banned for flapping: {play:#?}");
        // A sensor is only given up by an order, or when a broker has had its CONNECT and failed.
        let is_cancelled = self.has(|input| input == Input::Cancelled);
        if self.has(has_published) && play.outcome() == Some(Outcome::ClientGone) && !is_cancelled {
            assert!(logins > 0, "its message is dropped: {play:#?}");
        }
    }

    fn finish(mut self, next: fn(&Self) -> Input) -> Self {
        while self.play.outcome().is_none() {
            self.step(next(&self));
        }
        self.check_end();
        self
    }

    /// Returns the number of sequences.
    fn explore(self, inputs_left: usize) -> usize {
        if self.play.outcome().is_some() {
            self.check_end();
            return 1;
        }
        if inputs_left == 0 {
            let is_at_broker = self.play.held == Held::Attempt && self.has(has_published);
            let healthy = self.clone().finish(|it| it.play.healthy_input()).play;
            let is_served = healthy.outcome() == Some(Outcome::Answered);
            assert!(is_served || !is_at_broker, "its message is dropped: {healthy:#?}");
            self.finish(Self::hanging_input);
            return 1;
        }
        let explore = |input| {
            let mut next = self.clone();
            next.step(input);
            next.explore(inputs_left - 1)
        };
        self.possible_inputs().into_iter().map(explore).sum()
    }
}

fn has_published(input: Input) -> bool {
    let Input::ClientEnded(ClientEnd::Closed(sent) | ClientEnd::Reset(sent)) = input else {
        return false;
    };
    sent == SentAhead::Publish
}

fn explore(settings: JoinSettings, change: impl FnOnce(&mut FakePool, Instant)) {
    let mut play = Play::new(settings, change);
    let starts = [play.clone(), play.until_dial().clone(), play.until_login().clone()];
    for play in starts {
        let count = Sequence { play, queued: Duration::ZERO }.explore(INPUTS_MAX);
        assert!(count > if settings.is_mqtt { 100 } else { 20 }, "{count}");
    }
}

#[test]
fn with_the_defaults() {
    explore(DEFAULTS, |_, _| ());
}

#[test]
fn with_every_wait_on_the_way() {
    explore(DEFAULTS, |pool, now| {
        pool.outage.until = Some(now + ms(12_000));
        pool.probe = ProbeState::DueBy(now + ms(5000));
        (pool.expects_returns, pool.has_stopped_broker) = (true, true);
    });
}

#[test]
fn with_a_websocket() {
    explore(JoinSettings { has_websocket: true, has_own_request: true, ..DEFAULTS }, |_, _| ());
}

#[test]
fn with_a_fallback() {
    explore(JoinSettings { has_fallback: true, ..DEFAULTS }, |_, _| ());
}

#[test]
fn with_a_backup() {
    explore(DEFAULTS, |pool, _| pool.destination = Destination::Backup);
}

#[test]
fn with_a_connack_timeout_and_no_other_broker() {
    let settings = JoinSettings { connack_timeout: Some(ms(5000)), ..DEFAULTS };
    explore(settings, |pool, _| pool.has_alternative = false);
}

#[test]
fn with_other_connections_of_the_client() {
    explore(DEFAULTS, |pool, _| pool.has_other_connections = true);
}

#[test]
fn on_a_tcp_listener_with_other_connections_of_the_client() {
    let settings = JoinSettings { is_mqtt: false, ..DEFAULTS };
    explore(settings, |pool, _| pool.has_other_connections = true);
}

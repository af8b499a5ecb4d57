//! What [`Join`](super::Join) is told, what it orders, and what it may ask.

use crate::balance::PickRefusal;
use crate::endpoint::EndpointId;
use crate::event::ConnectFailure;
use crate::joining::client::{ClientEnd, LoginEnd, SentAhead};
use crate::joining::failover::Destination;
use crate::joining::order::OrderTurn;
use crate::joining::outage::OutageWait;
use crate::joining::report::{AttemptReport, FailedAttempt, FallbackReport, Progress};
use crate::joining::stops::TurnTicket;
use std::time::{Duration, Instant};

/// What is fixed while one client searches in one pool.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct JoinSettings {
    /// The listener's `join_timeout`.
    pub join_timeout: Duration,
    /// The pool's `connack_timeout`. By default it has none.
    pub connack_timeout: Option<Duration>,
    /// The time in which a broker of the pool is expected to answer.
    pub answer_time: Duration,
    /// The pool's `attempts_max`.
    pub attempts_max: u32,
    /// The pool's brokers are reached by WebSocket.
    pub has_websocket: bool,
    /// The client has chosen a part of the request for that WebSocket, such as its path.
    pub has_own_request: bool,
    /// Another pool takes over if this one fails.
    pub has_fallback: bool,
    /// This pool has taken over for another one.
    pub is_fallback: bool,
    /// `false` on a `tcp` listener.
    pub is_mqtt: bool,
    /// The CONNECT has a password.
    pub has_password: bool,
}

/// What has happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// The search begins, or the last action has ended without a result of its own.
    Done,
    /// [`Join::deadline`](super::Join::deadline) has come.
    Timeout,
    /// The client has closed, or reset its connection.
    ClientEnded(ClientEnd),
    /// The pool's fallback takes its waiting clients.
    FallbackBegan,
    /// The connection is closed by an order, or with its process.
    Cancelled,
    /// A broker has accepted a later connection of the client.
    Superseded,
    /// The result of [`Task::Look`].
    Looked(OrderTurn),
    /// The pool's `admission` has refused the client.
    NotAdmitted,
    /// The result of a pick, or of a wait for one.
    Picked(Picked),
    /// The result of [`Task::Dial`].
    Dialed {
        /// `None`: the connection is open.
        failure: Option<ConnectFailure>,
        /// How long it has waited for tidegate's own thread.
        lag: Duration,
    },
    /// The broker's API refuses connections.
    ApiClosed,
    /// The broker has sent a CONNACK that the client is to get.
    Answered(Verdict),
    /// The broker has answered the CONNECT with an AUTH packet (MQTT 5.0 §4.12).
    Challenged,
    /// The request for a WebSocket or the CONNECT has failed.
    Failed {
        /// The cause.
        failure: ConnectFailure,
        /// The broker has read the CONNECT and closed in order.
        is_orderly_close: bool,
    },
}

/// What the pool has for a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Picked {
    /// The client holds a slot at a broker.
    Slot {
        /// The broker.
        endpoint: EndpointId,
        /// The broker was ejected, and this client tests it.
        is_half_open: bool,
    },
    /// The other members have to answer a claim first.
    Claimed,
    /// The client is in the queue of a broker that has too many unanswered CONNECTs.
    Queued,
    /// The brokers have changed during the wait.
    Outdated,
    /// The pool has no broker for the client.
    NoBroker(PickRefusal),
}

/// What a broker has decided about a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The client is in.
    Accepted,
    /// The CONNACK has this code, which is about the client and not about the broker's load.
    LoginDenied(u8),
}

/// What is to be done. Each action but `Continue` ends the running task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The running task goes on.
    Continue,
    /// Give up any slot, pick a broker beside [`Join::excluded`](super::Join::excluded), and
    /// answer with [`Input::Picked`].
    Pick(PickOptions),
    /// Begin this task.
    Begin(Task),
    /// Leave the broker's connection as given, report the attempt, and answer with
    /// [`Input::Done`]. The slot is released, unless the broker has answered.
    Report(AttemptReport, Option<Leave>),
    /// The search is over.
    Finish(Outcome),
}

/// What a pick may do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PickOptions {
    /// It may take a broker that is only a last resort.
    pub allows_last_resort: bool,
    /// It may wait for the other members.
    pub may_claim: bool,
}

/// What takes time. A task ends with [`Input::Done`], unless it names its results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// Nothing but the deadline ends it.
    Sleep,
    /// Wait until the pool has a broker, or expects none any longer, and has released the client.
    AwaitOutageEnd,
    /// Wait for the pool's `admission`. It may end with [`Input::NotAdmitted`].
    AwaitAdmission,
    /// End the hold of the client's will, if it has one.
    ReleaseWill,
    /// Wait for the client's earlier connections at this instance, and ask the members for theirs.
    /// It ends with [`Input::Looked`].
    Look,
    /// Tell the client's earlier connections that this one passes them.
    Pass,
    /// Pick once more. After a refusal, wait for free capacity before [`Input::Picked`].
    AwaitCapacity(PickOptions),
    /// Wait for the answer to a claim, or in the broker's queue. It ends with [`Input::Picked`].
    AwaitPick,
    /// Wait for the first probe of this broker.
    AwaitProbe(EndpointId),
    /// Open TCP and TLS. It ends with [`Input::Dialed`].
    Dial {
        /// The broker.
        endpoint: EndpointId,
        /// The end of `join_timeout`.
        by: Instant,
        /// This is not the client's first attempt.
        is_retry: bool,
    },
    /// Open the WebSocket. It may end with [`Input::Failed`].
    Upgrade(EndpointId),
    /// Connect to the broker's API. It may end with [`Input::ApiClosed`].
    CheckApi(EndpointId),
    /// Send the CONNECT. It ends with [`Input::Answered`], [`Input::Challenged`] or
    /// [`Input::Failed`].
    LogIn {
        /// The client's other packets go with it.
        attaches_packets: bool,
    },
    /// Pass on the requests and the close of a client that has given up, and go on with `LogIn`.
    PassOnClose(SentAhead, LoginEnd),
    /// Relay between client and broker until the CONNACK, which is [`Input::Answered`]. It ends with
    /// [`Input::ClientEnded`] when it has relayed that end. No other input comes meanwhile, except
    /// `Timeout` and `Cancelled`.
    Authenticate {
        /// The client's end has not been relayed.
        reads_client: bool,
    },
    /// Read the broker's first packet for a `tcp` client that is joined already. It ends with
    /// [`Input::Answered`] if that accepts the client.
    ReadConnack,
}

/// How a connection is left whose request has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leave {
    /// When the request was sent.
    pub sent_at: Instant,
    /// How the connection ends.
    pub end: LoginEnd,
    /// [`Task::PassOnClose`] has begun that end.
    pub is_begun: bool,
    /// The client has closed, so the broker's close is an answer, too.
    pub has_client_ended: bool,
}

/// How a search has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The client gets the answer of its last broker.
    Answered,
    /// The broker has denied the client's own request for a WebSocket.
    RequestDenied(FailedAttempt),
    /// The enhanced authentication has ended without a CONNACK.
    NotAuthenticated,
    /// The broker has denied a client that only tested this pool, and that returns to the fallback.
    BackToFallback,
    /// Nobody waits for an answer.
    ClientGone,
    /// A broker has accepted a later connection of the client.
    Superseded,
    /// The pool's `admission` has refused the client.
    NotAdmitted,
    /// The pool had no broker for this reason, or else its fallback takes the client.
    NoBroker(Option<PickError>),
    /// All attempts have failed, the last like this.
    Failed(FailedAttempt),
}

/// Why a client got no broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PickError {
    /// No endpoint is eligible, or the request excludes those that are.
    #[error("no broker takes new connections")]
    NoEndpoint,
    /// All eligible endpoints are at their limit of pending or of all connections.
    #[error("every broker that the client may use is at its connection limit")]
    Saturated,
    /// No endpoint had capacity in time.
    #[error("no broker became free before the deadline")]
    Deadline,
}

impl From<PickRefusal> for PickError {
    fn from(refusal: PickRefusal) -> Self {
        match refusal {
            PickRefusal::NoEndpoint | PickRefusal::Excluded => Self::NoEndpoint,
            PickRefusal::Full => Self::Saturated,
        }
    }
}

/// What the HTTP check knows of a broker that a client has just got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeState {
    /// It is not down, or the pool has another check.
    Usable,
    /// It is down.
    Down,
    /// Its first probe has no result, and times out then.
    DueBy(Instant),
}

/// News that needs no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinNotice {
    /// For the pool, about the open attempt.
    Attempt(Progress),
    /// For the pool's fallback.
    Fallback(FallbackReport),
    /// The client's failures so far will not count against their brokers.
    NobodyToBlame,
    /// For a job that has closed this client: it has got no broker so far.
    Unserved,
    /// The client has published and closed, so its later connections wait for it.
    Published,
    /// The connection has waited for so long that the whole tier has to know of it.
    Listed {
        /// A broker has its CONNECT.
        is_at_broker: bool,
    },
    /// The broker that had the CONNECT of a listed connection has failed.
    LeftBroker,
    /// The client's later connections wait no longer.
    StepsAside,
    /// A broker has accepted the client, which is still connected.
    Accepted,
}

/// The pool and the other connections, as one client sees them. No method waits.
pub trait Surroundings {
    /// Passes news on.
    fn notify(&mut self, notice: JoinNotice);

    /// How long the pool's clients wait while it has no broker.
    fn outage(&self) -> OutageWait;

    /// Whether the pool has a budget for new connections.
    fn has_admission(&self) -> bool;

    /// Whether any broker takes new clients, if it has room.
    fn has_open_broker(&self) -> bool;

    /// Whether any client is expected back after a planned close, so that its will may be held.
    fn expects_returns(&self) -> bool;

    /// Takes one of the instance's places for clients that wait in an outage, unless the client has
    /// one. Returns whether it has one now.
    fn take_room_to_wait(&mut self) -> bool;

    /// Whether clients that have waited in an outage are still in its queue.
    fn is_releasing(&self) -> bool;

    /// Whether a [`Task::Look`] may find another connection of the client.
    fn needs_look(&self) -> bool;

    /// Whether other connections of the client may be waiting for the answer to this one.
    fn is_awaited(&self) -> bool;

    /// See [`Waiter::begin_login`](crate::joining::order::Waiter::begin_login).
    fn begin_login(&mut self) -> OrderTurn;

    /// See [`StopSigns::is_turn_of_stopped`](crate::joining::stops::StopSigns::is_turn_of_stopped).
    fn is_turn_of_stopped(&mut self, ticket: &mut Option<TurnTicket>, now: Instant) -> bool;

    /// Whether a broker had refused a connection shortly before this time.
    fn may_be_stopping(&self, at: Instant) -> bool;

    /// The `excluded` brokers, and those that the retry of a refused client passes over.
    fn unfit_for_retry(&mut self, excluded: &[EndpointId]) -> Vec<EndpointId>;

    /// The brokers that have an unanswered CONNECT of this client, and have not closed.
    fn brokers_with_connect(&mut self) -> Vec<EndpointId>;

    /// What the HTTP check knows of a broker.
    fn probe_state(&self, endpoint: EndpointId, now: Instant) -> ProbeState;

    /// Whether the broker has answered any client since then, if only with a refusal.
    fn has_answered_since(&self, endpoint: EndpointId, since: Instant) -> bool;

    /// Whether a broker beside the client's and the `excluded` ones would take it now, and has not
    /// stalled for `stalled_after`.
    fn has_alternative(&self, excluded: &[EndpointId], stalled_after: Duration) -> bool;

    /// Where the client would go if it left its broker.
    fn destination(&self, excluded: &[EndpointId]) -> Destination;

    /// Since when no attempt of any client has reached the client's broker.
    fn unreachable_since(&self) -> Option<Instant>;

    /// See [`restart_time`](crate::joining::failover::restart_time).
    fn restart_time(&self) -> Duration;

    /// Whether the pool's budget allows a retry after a refusal.
    fn allows_retry(&self) -> bool;

    /// The broker has read the CONNECT and closed. Returns whether it refuses only this client: see
    /// [`PoolService::judge_close`](crate::health::service::PoolService::judge_close).
    fn judge_close(&mut self) -> bool;

    /// Whether the fallback is about to begin, unless a broker answers.
    fn expects_fallback(&self) -> bool;

    /// Whether the fallback is on, and its pool could serve clients.
    fn has_fallen_back(&self) -> bool;
}

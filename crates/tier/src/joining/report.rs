//! What a pool learns about the attempts of its clients. All that judges brokers reads only this.
//!
//! Each attempt ends in one [`AttemptReport`]. [`Progress`] is what cannot wait for that end,
//! because a broker that hangs would otherwise go unnoticed for minutes.

use super::failover::{AttemptEnd, PROMPT};
use crate::endpoint::EndpointId;
use crate::event::ConnectFailure;
use crate::health::unserved::UnservedCause;
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

/// How one attempt at one broker has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AttemptReport {
    /// The broker.
    pub endpoint: EndpointId,
    /// When the attempt began.
    pub started: Instant,
    /// Its length, or the time until the first answer without what the client has waited for tidegate.
    pub took: Duration,
    /// What became of the client.
    pub result: AttemptResult,
    /// Who has caused an end without a session. `Unknown` for an accepted client.
    pub fault: AttemptFault,
    /// A login has ended without a session, and no [`Progress::GivenUp`] has said so before.
    pub is_failed_login: bool,
    /// How long the broker took to accept or reject the CONNECT. `None`: it did neither, or a
    /// [`Progress::ClosedInLogin`] has counted this login.
    pub login_took: Option<Duration>,
}

impl AttemptReport {
    /// Whether the client's earlier failures of unknown cause now count against their brokers.
    pub fn blames_earlier_brokers(&self) -> bool {
        self.result == AttemptResult::Accepted && self.took <= PROMPT
    }
}

/// What became of the client in one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptResult {
    /// The broker has accepted the client.
    Accepted,
    /// The broker has denied the login, as any other would.
    Denied,
    /// The client's own request for a WebSocket is denied. That may be the answer of a gateway, so
    /// it does not show that the broker works.
    RequestDenied,
    /// The broker has read the CONNECT, and was busy or closed.
    Refused {
        /// How it did that.
        failure: ConnectFailure,
        /// It did so within [`PROMPT`].
        is_prompt: bool,
        /// Another broker has refused before, so this one costs the pool's retry budget.
        spends_retry: bool,
    },
    /// Any other failure.
    Failed(ConnectFailure, AttemptEnd),
    /// The client has left, or goes to the fallback pool.
    Abandoned(Abandoned),
}

/// Where a client has left its attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Abandoned {
    /// The broker had no request yet.
    Connecting,
    /// The broker has not answered the request.
    Unanswered,
    /// The broker has got the client's close, and has closed in turn.
    Acknowledged,
    /// The enhanced authentication has ended without a CONNACK.
    Authenticating,
}

/// Who has caused the end of an attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptFault {
    /// It is no failure of the broker, and operators see none.
    Client,
    /// It counts against the broker at once.
    Broker,
    /// Operators see a failure. It only counts against the broker if the next one accepts the
    /// same client promptly.
    Unknown,
}

/// News of an attempt that goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The connection that was begun at this time is open, with its handshakes.
    Reached(Instant),
    /// The connection that was begun at this time has failed, and the client may wait for a
    /// restart of the broker.
    Unreachable(Instant),
    /// The request from this time has no answer yet.
    Unanswered(Instant),
    /// The broker has answered nobody for so long that operators should see it.
    Overdue,
    /// `connack_timeout` is over, and the client waits on because it has no other broker.
    OverdueAtLastBroker,
    /// The broker has answered after this time, and goes on with an enhanced authentication.
    Challenged(Duration),
    /// The client has given up its login, and the broker is told so.
    GivenUp,
    /// The client has closed this long after the broker got its CONNECT.
    ClosedInLogin(Duration),
}

/// How a client has fared in a pool that has a fallback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FallbackReport {
    /// A broker has accepted it.
    Served,
    /// A broker has denied its login.
    Denied,
    /// No broker has answered so far.
    Unserved {
        /// Why not.
        cause: UnservedCause,
        /// The client has not closed its sending side.
        is_connected: bool,
    },
}

/// An endpoint that failed a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedAttempt {
    /// The endpoint.
    pub endpoint: EndpointId,
    /// The kind of failure.
    pub failure: ConnectFailure,
}

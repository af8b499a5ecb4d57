//! Failover: whether a client may leave its broker, its priority or its pool. [`next_step`] decides
//! that after each failed attempt. The picker and the health checks follow the same rules.
//!
//! A CONNACK that accepts the client or denies its login needs no decision: the client gets it.

use crate::event::ConnectFailure;
use std::ops::Range;
use std::time::{Duration, Instant};

/// The longest time after which a refusal still counts as prompt. A later answer says little about
/// its broker, because the cause of the wait may be common to all: an authentication backend that
/// was down, or a hung node that held the cluster's locks.
pub const PROMPT: Duration = Duration::from_secs(1);

/// The pause before a client connects to the same broker again.
pub const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Brokers that answer no CONNECT keep their new clients from the backups for this long.
pub const STALL_MAX: Duration = Duration::from_secs(30);

/// The longest [`restart_time`].
const RESTART_MAX: Duration = Duration::from_secs(10);

/// How an attempt at one broker has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptEnd {
    /// The broker's host has refused the TCP connection.
    TcpRefused,
    /// The broker's API has refused a connection, so the broker stops or starts.
    ApiClosed,
    /// The TCP connect, or the TLS or WebSocket handshake, has timed out.
    ConnectTimeout,
    /// The broker has closed without reading: it is full, or restarts behind a proxy.
    ClosedUnread,
    /// TLS has failed, the port does not speak MQTT, or this host lacks a resource.
    SetupFailed,
    /// The broker has reset the connection after the CONNECT, as in a crash.
    Reset,
    /// The broker has answered "busy", "unavailable" or the like, or read the CONNECT and closed.
    BrokerBusy,
    /// The broker has refused or closed more than [`PROMPT`] after the CONNECT.
    LateRefusal,
    /// No CONNACK has come within `connack_timeout`, or within five minutes if that is not set.
    NoConnack,
    /// The client has given up, and the broker has closed in turn.
    ClientLeft,
}

impl AttemptEnd {
    /// Classifies a failure before the CONNECT, where a `ConnackTimeout` is that of a handshake.
    pub const fn before_connect(failure: ConnectFailure) -> Self {
        match failure {
            ConnectFailure::TcpRefused => Self::TcpRefused,
            ConnectFailure::DialTimeout | ConnectFailure::ConnackTimeout => Self::ConnectTimeout,
            ConnectFailure::ClosedUnread => Self::ClosedUnread,
            _ => Self::SetupFailed,
        }
    }

    /// Whether a broker that restarts fails like this.
    pub const fn may_be_restart(self) -> bool {
        self.is_closed_port() || matches!(self, Self::ConnectTimeout | Self::ClosedUnread)
    }

    /// Whether the broker's host has refused a connection.
    pub const fn is_closed_port(self) -> bool {
        matches!(self, Self::TcpRefused | Self::ApiClosed)
    }

    /// Whether the attempt has ended before a broker read the CONNECT.
    pub const fn is_unread(self) -> bool {
        self.may_be_restart() || matches!(self, Self::SetupFailed)
    }

    /// Classifies a failure that came this long `after` the CONNECT.
    pub fn after_connect(failure: ConnectFailure, is_orderly_close: bool, after: Duration) -> Self {
        match failure {
            _ if after > PROMPT && failure.may_be_limit() => Self::LateRefusal,
            ConnectFailure::ClosedBeforeConnack if !is_orderly_close => Self::Reset,
            _ if failure.is_refusal() => Self::BrokerBusy,
            _ => Self::before_connect(failure),
        }
    }
}

/// Classifies a timeout after a wait. It counts against the broker only if the client's deadline has
/// left the broker at least half of `timeout`. Otherwise it is a local failure.
pub fn timed_out(kind: ConnectFailure, timeout: Duration, waited: Duration) -> ConnectFailure {
    if waited * 2 >= timeout { kind } else { ConnectFailure::Local }
}

/// Where a client would go if it left its broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination {
    /// To a broker of the same priority, if there is one. That costs the client nothing.
    SamePriority,
    /// To a backup, which may share no messages with the main brokers. The client would stay there.
    Backup,
    /// With strict affinity, while its own broker is up: to one that does not have its session.
    WithoutSession,
}

impl Destination {
    /// Where the clients of a broker would go. `next` is the best priority of the other brokers.
    pub fn of(is_sticky: bool, priority: u32, next: Option<u32>) -> Self {
        match next {
            _ if is_sticky => Self::WithoutSession,
            Some(next) if next > priority => Self::Backup,
            _ => Self::SamePriority,
        }
    }
}

/// A broker's failures to connect in a row, of all clients together. Impatient clients would never
/// get past a wait that began anew for each of them.
#[derive(Clone, Copy, Debug)]
pub struct Unreachable {
    /// When the first of these attempts began.
    pub since: Instant,
    last_at: Instant,
}

impl Unreachable {
    /// Adds a failed `attempt` to a streak. A client that the broker has served ends the streak,
    /// and so does a pause in which the broker could have come back and failed again.
    pub fn add(streak: Option<Self>, attempt: Range<Instant>, served_at: Option<Instant>) -> Self {
        let streak = streak
            .filter(|it| served_at < Some(it.last_at) && attempt.start < it.last_at + RESTART_MAX);
        Self { since: streak.map_or(attempt.start, |streak| streak.since), last_at: attempt.end }
    }
}

/// What is known when an attempt has failed.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Situation {
    /// Where the client could go.
    pub destination: Destination,
    /// For how long the broker has been [`Unreachable`], or the client has searched.
    pub unreachable_for: Duration,
    /// The pool's [`restart_time`]: 3.5 s by default.
    pub restart_time: Duration,
    /// The listener's `join_timeout`: 20 s by default.
    pub join_timeout: Duration,
    /// The pool has a `connack_timeout`. By default it has none.
    pub has_connack_timeout: bool,
    /// The pool's [retry budget](super::budget) allows a second login.
    pub has_retry_budget: bool,
    /// This was the client's first attempt.
    pub is_first_attempt: bool,
    /// Another broker has refused the client before.
    pub was_refused: bool,
}

/// What happens to the client. `attempts_max` and `join_timeout` can end its search sooner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextStep {
    /// The client connects again after [`RETRY_PAUSE`], to the same broker unless that is down.
    RetrySameBroker,
    /// The client goes to the [`Destination`].
    TryAnotherBroker,
    /// The client goes to the [`Destination`], and the next broker that reads its CONNECT is the
    /// last that it tries.
    TryOneMoreBroker,
    /// The client gets the broker's refusal, or is closed.
    EndSearch,
}

/// Decides what follows a failed attempt. The first arm that matches applies.
pub fn next_step(end: AttemptEnd, situation: &Situation) -> NextStep {
    use AttemptEnd::{BrokerBusy, Reset};
    let may_retry = !situation.was_refused;
    match end {
        _ if may_retry && situation.unreachable_for < patience(end, situation) => {
            NextStep::RetrySameBroker
        }
        // The broker may still accept the client, and then take over its session at the next one.
        // So only an operator can ask for this failover.
        AttemptEnd::NoConnack if may_retry && situation.has_connack_timeout => {
            NextStep::TryAnotherBroker
        }
        _ if situation.destination == Destination::WithoutSession => NextStep::EndSearch,
        // No broker has read the CONNECT, so another attempt costs no login.
        _ if end.is_unread() => NextStep::TryAnotherBroker,
        // The broker may be full, or the client may be over a quota on every node. One more broker
        // tells these apart. Further logins would make EMQX ban the device for flapping.
        Reset | BrokerBusy if may_retry && situation.has_retry_budget => NextStep::TryOneMoreBroker,
        // Late refusals come in lumps, when a hung authentication backend restarts. Their retries
        // would go by counts that are full of doomed logins, and leave the brokers uneven.
        _ => NextStep::EndSearch,
    }
}

/// For how long clients wait for a broker that fails like this, in case it only restarts. The wait
/// also ends when the health checks find the broker down, but those may not see what fails.
fn patience(end: AttemptEnd, situation: &Situation) -> Duration {
    use AttemptEnd::{ApiClosed, ClosedUnread, ConnectTimeout, Reset, TcpRefused};
    use Destination::{Backup, WithoutSession};
    let longest = situation.join_timeout / 2;
    match (situation.destination, end) {
        (WithoutSession, TcpRefused | ApiClosed | ConnectTimeout) => Duration::MAX,
        (Backup, _) if situation.restart_time.is_zero() => Duration::ZERO,
        (Backup, TcpRefused | ApiClosed | ConnectTimeout) | (WithoutSession, ClosedUnread) => {
            longest
        }
        // If this lasts longer than a restart, the broker is full, which backups are for.
        (Backup, ClosedUnread) => longest.min(situation.restart_time),
        // A broker that crashes resets the connections in its listen queue.
        (Backup | WithoutSession, Reset) if situation.is_first_attempt => Duration::MAX,
        _ => Duration::ZERO,
    }
}

/// Whether a broker that is up keeps its pool's `fallback` from starting, for which one broker is
/// enough. It has neither failed a client since the pool last served one, nor left its clients
/// without an answer for `fallback_after`, which is 5 s by default.
///
/// Once the fallback has started, it gets the new clients, and those that wait or are refused.
pub fn prevents_fallback(has_failed: bool, stalled_for: Duration, after: Duration) -> bool {
    !has_failed && stalled_for < after
}

/// How long a broker may take to restart before its clients go to a backup: a little less than
/// HAProxy takes for `fall` checks, which leaves time for [`RETRY_PAUSE`], and 10 s at most.
pub fn restart_time(interval: Duration, fall: u32) -> Duration {
    RESTART_MAX.min(interval * fall.saturating_sub(1) * 7 / 8)
}

#[cfg(test)]
#[path = "failover_tests.rs"]
mod tests;

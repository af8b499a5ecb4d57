//! Failover: whether a client may leave its broker, its priority or its pool. [`next_step`] decides
//! that after each failed attempt. The picker and the health checks follow the same rules.
//!
//! A CONNACK that accepts the client or denies its login needs no decision: the client gets it.

use crate::event::ConnectFailure;
use std::ops::Range;
use std::time::{Duration, Instant};

/// A later answer says little about its broker, because the cause of the wait may be common to
/// all: an authentication backend that was down, or a hung node that held the cluster's locks.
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
    /// Classifies a failure that came before the CONNECT was sent.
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
        matches!(self, Self::TcpRefused | Self::ConnectTimeout | Self::ClosedUnread)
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

    /// Whether clients wait for a restart of their broker, rather than go there.
    pub fn waits_for_restart(self, restart_time: Duration) -> bool {
        self != Self::SamePriority && !restart_time.is_zero()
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
    /// Adds an `attempt` that has failed. An answer ends the row, and so does a pause in which the
    /// broker could have come back and failed again.
    pub fn add(row: Option<Self>, attempt: Range<Instant>, answered_at: Option<Instant>) -> Self {
        let row = row.filter(|row| {
            answered_at < Some(row.last_at) && attempt.start < row.last_at + RESTART_MAX
        });
        Self { since: row.map_or(attempt.start, |row| row.since), last_at: attempt.end }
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
    /// The same, but the next broker that reads the CONNECT is the last.
    TryOneMoreBroker,
    /// The client gets the broker's refusal, or is closed.
    EndSearch,
}

/// Decides what follows a failed attempt.
pub fn next_step(end: AttemptEnd, situation: &Situation) -> NextStep {
    use AttemptEnd::{BrokerBusy, ClosedUnread, ConnectTimeout, NoConnack, Reset, TcpRefused};
    let Situation { destination, unreachable_for, restart_time, was_refused, .. } = *situation;
    let is_sticky = destination == Destination::WithoutSession;
    let waits = (is_sticky || destination.waits_for_restart(restart_time)) && !was_refused;
    // The wait before a backup has a limit, because the health checks may not see what fails.
    let may_wait = waits && (is_sticky || unreachable_for < situation.join_timeout / 2);
    match end {
        TcpRefused | ConnectTimeout if may_wait => NextStep::RetrySameBroker,
        // If this lasts longer than a restart, the broker is full.
        ClosedUnread if may_wait && unreachable_for < restart_time => NextStep::RetrySameBroker,
        // A broker that crashes resets the connections in its listen queue.
        Reset if waits && situation.is_first_attempt => NextStep::RetrySameBroker,
        // The broker may still accept the client, and then take over its session at the next one.
        // So only an operator can ask for this failover.
        NoConnack if situation.has_connack_timeout && !was_refused => NextStep::TryAnotherBroker,
        _ if is_sticky => NextStep::EndSearch,
        // No broker has read the CONNECT, so another attempt costs no login.
        TcpRefused | ConnectTimeout | ClosedUnread | AttemptEnd::SetupFailed => {
            NextStep::TryAnotherBroker
        }
        // The broker may be full, or the client may be over a quota on every node. One more broker
        // tells these apart. Further logins would make EMQX ban the device for flapping.
        Reset | BrokerBusy if !was_refused && situation.has_retry_budget => {
            NextStep::TryOneMoreBroker
        }
        // Late refusals come in lumps, when a hung authentication backend restarts. Their retries
        // would go by counts that are full of doomed logins, and leave the brokers uneven.
        _ => NextStep::EndSearch,
    }
}

/// Whether a broker that is up keeps its pool's `fallback` from starting: it has neither failed a
/// client since the pool last served one, nor answered none for `fallback_after`.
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

//! Why a client connection ended. Logs, metrics, `tidegate why`, the page and the manual take all
//! texts about a reason from here.

use std::ops::Index;
use strum::{EnumMessage, EnumProperty, IntoStaticStr, VariantArray};
use tidegate_wire::mqtt::ConnectError;

/// The reason for the end of a client connection. In the manual its comment says what happened.
/// `message` says it in few words, after "refused:" or "ended:" in commands and on the page, and
/// `remedy` says what to do about it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, EnumMessage, EnumProperty, IntoStaticStr, VariantArray,
)]
#[strum(serialize_all = "snake_case")]
#[repr(u8)]
pub enum CloseReason {
    /// The client closed the connection.
    #[strum(message = "closed by the client")]
    #[strum(props(remedy = "nothing"))]
    ClientClosed,
    /// The broker closed the connection, for example for a missed keep-alive, a duplicate client id
    /// or a limit, or it has crashed.
    #[strum(message = "closed by the broker")]
    #[strum(props(remedy = "If there are many: the broker's log."))]
    EndpointClosed,
    /// The connection to the client broke: a reset, a TLS alert, a dead peer.
    #[strum(message = "connection to the client broke")]
    #[strum(props(remedy = "nothing; usual in mobile networks"))]
    ClientError,
    /// The connection to the broker broke.
    #[strum(message = "connection to the broker broke")]
    #[strum(props(remedy = "Check whether the broker or the network failed."))]
    EndpointError,
    /// A packet broke a rule of `mqtt.limits`.
    #[strum(message = "a packet broke a rule of mqtt.limits")]
    #[strum(props(remedy = "Correct the client, or try the limit with `shadow = true`."))]
    PacketRefused,
    /// The connection was silent for longer than `idle_timeout`, or than its keep-alive with `idle
    /// = "strict"`.
    #[strum(message = "silent for too long")]
    #[strum(props(remedy = "Raise `idle_timeout` or `keep_alive_slack` if the client was there."))]
    IdleTimeout,
    /// One side closed, and the other one did not follow within `half_closed_timeout`. If it was
    /// `closed by the broker`, the device had usually lost its network some time before.
    #[strum(message = "one side closed, the other did not")]
    #[strum(props(remedy = "nothing"))]
    HalfClosedTimeout,
    /// One side read no data for `slow_timeout`, or the data that waited for it did not fit into
    /// `limits.buffers_max` or `limits.memory`.
    #[strum(
        message = "one side read too slowly",
        props(
            remedy = "Check for a broker that hangs. For clients that read slowly or sleep, leave `slow_timeout` out."
        )
    )]
    SlowConsumer,
    /// The broker was down and its host silent for longer than `on_down_grace`, and another broker
    /// was up.
    #[strum(message = "its broker was down")]
    #[strum(props(remedy = "Check the broker's host."))]
    EndpointDown,
    /// The instance is in a graceful shutdown, or the pool was removed from the configuration.
    #[strum(message = "its instance was shut down")]
    #[strum(props(remedy = "nothing; the client reconnects elsewhere"))]
    Drained,
    /// An operator closed it with `tidegate kick`.
    #[strum(message = "disconnected by an operator")]
    #[strum(props(remedy = "nothing"))]
    Kicked,
    /// A revocation list revoked the client's certificate or its CA during its login or later. Its
    /// further attempts end as `tls_failed`.
    #[strum(message = "its certificate was revoked")]
    #[strum(props(remedy = "Give the device a new certificate if it should get in again."))]
    Revoked,
    /// An operator emptied its broker with `tidegate empty`, or `empty_vanished_after`,
    /// `empty_evacuating_after` or `empty_after` did.
    #[strum(message = "its broker was emptied by an operator, or by a setting of its pool")]
    #[strum(props(remedy = "nothing; the client reconnects to another broker"))]
    Emptied,
    /// A rebalance moved the client off a broker above its share, or to another pool: see `tidegate
    /// level`.
    #[strum(message = "moved to a broker with fewer clients")]
    #[strum(props(remedy = "nothing; the client reconnects to another broker"))]
    Levelled,
    /// A key of TLS 1.2, towards the client or the broker, has encrypted as much as is safe.
    #[strum(message = "its TLS 1.2 key was used up")]
    #[strum(props(remedy = "nothing; the client reconnects. TLS 1.3 changes its key instead."))]
    TlsKeyLimit,
    /// The instance exited before its graceful shutdown was complete.
    #[strum(message = "its instance ended")]
    #[strum(props(remedy = "Raise `drain.timeout` or `drain.rate`."))]
    Shutdown,
    /// An error in tidegate or in the system, never caused by a peer.
    #[strum(message = "internal fault")]
    #[strum(props(remedy = "Report it, with the log around it."))]
    Internal,
    /// The client left before a broker accepted it.
    #[strum(
        message = "left before a broker accepted it",
        props(
            remedy = "If there are many: joins take too long, see `tidegate_join_duration_seconds`, or the instance is full."
        )
    )]
    ClientGone,
    /// The connection still waited for a broker when one accepted a later connection of the same
    /// client. It was closed, because it would have disconnected that one.
    #[strum(message = "a later connection of the client got a broker first")]
    #[strum(props(
        remedy = "Usual after an outage. `error` in the log says if the connection had messages."
    ))]
    Superseded,
    /// A balancer in `accept_proxy.from` sent no valid PROXY header.
    #[strum(message = "no valid PROXY header from the balancer in front")]
    #[strum(props(remedy = "Enable the header there, or remove its address from the list."))]
    ProxyHeader,
    /// The HTTP request opened no WebSocket for MQTT.
    #[strum(message = "not a WebSocket request for MQTT")]
    #[strum(props(remedy = "`error` in the log has the cause: path, origin, protocol."))]
    UpgradeRefused,
    /// A load balancer in front requested `ws.health_path`.
    #[strum(message = "health check of a balancer in front")]
    #[strum(props(remedy = "nothing"))]
    HealthCheck,
    /// The TLS handshake or the CONNECT was not complete in time.
    #[strum(
        message = "no complete CONNECT in time",
        props(
            remedy = "If these are real clients: raise `tls.handshake_timeout` or `preface_timeout`."
        )
    )]
    PrefaceTimeout,
    /// The CONNECT exceeds `preface_bytes_max`.
    #[strum(message = "the CONNECT is too large")]
    #[strum(props(remedy = "Raise `preface_bytes_max` if wills or tokens are that large."))]
    PrefaceTooLarge,
    /// The first packet was no CONNECT.
    #[strum(message = "another protocol than MQTT")]
    #[strum(props(
        remedy = "`error` in the log names what it looks like, such as HTTP. A PROXY header needs `accept_proxy` in the listener, and `proxy_protocol` in the pool if the brokers expect one."
    ))]
    NotMqtt,
    /// A TLS client connected to a port without TLS.
    #[strum(message = "TLS on a port without TLS")]
    #[strum(props(
        remedy = "Correct the client's port, or give the listener `tls`: a certificate, or `passthrough` if TLS ends at the brokers."
    ))]
    TlsOnPlainPort,
    /// The lengths in the CONNECT do not match.
    #[strum(message = "malformed CONNECT")]
    #[strum(props(remedy = "Correct the client."))]
    MalformedConnect,
    /// The client uses neither MQTT 3.1, 3.1.1 nor 5.0.
    #[strum(message = "unsupported MQTT version")]
    #[strum(props(remedy = "Update the client."))]
    UnsupportedVersion,
    /// A rule of `mqtt.deny` applies, a value for `mqtt.rewrite` is missing, the pool is reserved
    /// for a tenant's CA, or the common name of the certificate cannot go into the PROXY header.
    #[strum(message = "denied by a rule of the listener")]
    #[strum(props(remedy = "Check the rule that `error` in the log names."))]
    Denied,
    /// The TLS handshake failed.
    #[strum(message = "the TLS handshake failed")]
    #[strum(props(remedy = "`error` in the log names the cause."))]
    TlsFailed,
    /// The client would have waited for `admission` for too long.
    #[strum(message = "more clients connect than admission lets in")]
    #[strum(props(remedy = "Raise `admission` of the pool if it happens without a storm."))]
    Overloaded,
    /// No broker was available.
    #[strum(message = "no broker was available")]
    #[strum(props(remedy = "`tidegate pools` has the reason for each."))]
    NoEndpoint,
    /// Brokers were tried, and none accepted the client.
    #[strum(message = "no broker answered as it should")]
    #[strum(props(remedy = "`tried` in the log names them, with what failed."))]
    ConnectFailed,
    /// The broker refused the client, which got the broker's CONNACK. Or working brokers closed the
    /// connection after its CONNECT, or denied its request for a WebSocket.
    #[strum(message = "the broker refused, often for a wrong password")]
    #[strum(props(remedy = "Check credentials, bans and any WebSocket path at the broker."))]
    ConnectRefused,
    /// The address is in `deny_file`, or not in `only_file`.
    #[strum(message = "the address is in deny_file, or not in only_file")]
    #[strum(props(
        remedy = "Remove the address from `deny_file`, or add it to `only_file` if the listener has one. `allow_file` overrides both."
    ))]
    AddressDenied,
    /// The address is banned, or the client's common name, client id or user name.
    #[strum(message = "the address or the name is banned")]
    #[strum(props(remedy = "`tidegate bans` has the reason, `tidegate unban` lifts it."))]
    Banned,
    /// The address has `max_connections_per_address` connections.
    #[strum(
        message = "too many connections from the address",
        props(
            remedy = "Raise `max_connections_per_address` of the listener if many clients share the address."
        )
    )]
    AddressLimit,
    /// Address, client id or user name connects more often than `source` allows.
    #[strum(
        message = "connects too often",
        props(
            remedy = "Check for a device that reconnects in a loop. The limit is `source` of the listener."
        )
    )]
    SourceRate,
    /// Address or user name has as many connections as `source` allows.
    #[strum(message = "too many connections from this source")]
    #[strum(props(remedy = "Raise `source` of the listener if many clients share it."))]
    SourceLimit,
    /// The listener has reached `max_connections`. Or the instance is full, and this client had
    /// waited longest for its TLS handshake.
    #[strum(message = "the listener or the instance is full")]
    #[strum(props(
        remedy = "Raise `max_connections` of the listener or of `limits`, or add instances."
    ))]
    ConnectionLimit,
    /// The instance has reached `limits.memory`.
    #[strum(message = "the instance is short of memory")]
    #[strum(props(remedy = "Raise `limits.memory`, or add instances."))]
    MemoryLimit,
}

/// What an end means for the client and for the operator.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// A client that had a broker.
    Served,
    /// tidegate closed the connection as a planned operation, not because of a fault.
    Planned,
    /// The client wanted no broker, or did not wait for one. A port scan is one of them.
    NotServed,
    /// The client wanted a broker and got none, and the client can change that.
    RefusedForClient,
    /// The client wanted a broker and got none, and the operator can change that.
    RefusedForTier,
}

impl CloseReason {
    /// The number of reasons.
    pub const COUNT: usize = Self::VARIANTS.len();

    /// All reasons, in the order of their discriminants.
    pub const ALL: [Self; Self::COUNT] = *Self::VARIANTS.first_chunk().expect("all of them");

    const fn outcome(self) -> Outcome {
        match self {
            Self::ClientClosed
            | Self::EndpointClosed
            | Self::ClientError
            | Self::EndpointError
            | Self::PacketRefused
            | Self::IdleTimeout
            | Self::HalfClosedTimeout
            | Self::SlowConsumer
            | Self::EndpointDown
            | Self::Revoked
            | Self::Shutdown => Outcome::Served,
            Self::Drained | Self::Kicked | Self::Emptied | Self::Levelled | Self::TlsKeyLimit => {
                Outcome::Planned
            }
            Self::Internal
            | Self::ClientGone
            | Self::Superseded
            | Self::HealthCheck
            | Self::PrefaceTimeout => Outcome::NotServed,
            Self::ProxyHeader
            | Self::UpgradeRefused
            | Self::PrefaceTooLarge
            | Self::NotMqtt
            | Self::TlsOnPlainPort
            | Self::MalformedConnect
            | Self::UnsupportedVersion
            | Self::Denied
            | Self::TlsFailed
            | Self::ConnectRefused
            | Self::AddressDenied
            | Self::AddressLimit
            | Self::SourceRate
            | Self::SourceLimit => Outcome::RefusedForClient,
            Self::Overloaded
            | Self::NoEndpoint
            | Self::ConnectFailed
            | Self::Banned
            | Self::ConnectionLimit
            | Self::MemoryLimit => Outcome::RefusedForTier,
        }
    }

    /// Whether tidegate closes the connection as a planned operation, not because of a fault: the
    /// client gets time to leave, and its will may be held.
    pub const fn is_planned(self) -> bool {
        matches!(self.outcome(), Outcome::Planned)
    }

    /// Whether the client wanted a broker and got none. A client that sent nothing, such as a port
    /// scan, wanted none.
    pub const fn is_refusal(self) -> bool {
        matches!(self.outcome(), Outcome::RefusedForClient | Outcome::RefusedForTier)
    }

    /// Whether this reason is a refusal about which the client can do something, and not the
    /// operator.
    pub const fn is_fault_of_client(self) -> bool {
        matches!(self.outcome(), Outcome::RefusedForClient)
    }

    /// The reason with this label.
    pub fn of(label: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.label() == label)
    }

    /// The label in logs and metrics.
    pub fn label(self) -> &'static str {
        self.into()
    }

    /// What happened, in few words.
    pub fn summary(self) -> &'static str {
        self.get_message().unwrap_or_default()
    }

    /// What happened, in a sentence.
    pub fn sentence(self) -> &'static str {
        self.get_documentation().unwrap_or_default()
    }

    /// What to do about it, with names in backticks.
    pub fn remedy(self) -> &'static str {
        self.get_str("remedy").unwrap_or_default()
    }
}

/// The reason for a connection whose first bytes are not a valid CONNECT.
impl From<ConnectError> for CloseReason {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::NotConnect(_)
            | ConnectError::ProtocolName
            | ConnectError::ProxyHeader
            | ConnectError::HttpRequest => Self::NotMqtt,
            ConnectError::TlsRecord => Self::TlsOnPlainPort,
            ConnectError::TooLarge { .. } => Self::PrefaceTooLarge,
            ConnectError::UnsupportedVersion { .. } => Self::UnsupportedVersion,
            ConnectError::Malformed { .. } => Self::MalformedConnect,
        }
    }
}

/// One value per reason, in the order of [`CloseReason::ALL`].
#[derive(Clone, Debug, PartialEq)]
pub struct ByReason<T>(pub [T; CloseReason::COUNT]);

impl<T: Default> Default for ByReason<T> {
    fn default() -> Self {
        Self(std::array::from_fn(|_| T::default()))
    }
}

impl<T> Index<CloseReason> for ByReason<T> {
    type Output = T;

    fn index(&self, reason: CloseReason) -> &T {
        &self.0[reason as usize]
    }
}

impl ByReason<u64> {
    /// Clients that got no broker.
    pub fn refused(&self) -> u64 {
        let refusals = CloseReason::ALL.into_iter().filter(|reason| reason.is_refusal());
        refusals.map(|reason| self[reason]).sum()
    }

    /// What has been added to `earlier`.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        Self(std::array::from_fn(|reason| self.0[reason].saturating_sub(earlier.0[reason])))
    }
}

#[cfg(test)]
mod tests {
    use crate::close_reason::*;
    use std::collections::HashSet;

    #[test]
    fn a_refusal_is_not_the_end_of_a_served_client_nor_a_probe() {
        let refusals = CloseReason::ALL.into_iter().filter(|reason| reason.is_refusal());
        assert_eq!(refusals.count(), 20);
        for reason in [
            CloseReason::Internal,
            CloseReason::ClientGone,
            CloseReason::Superseded,
            CloseReason::HealthCheck,
            CloseReason::PrefaceTimeout,
        ] {
            assert!(!reason.is_refusal(), "{reason:?}");
        }
    }

    #[test]
    fn each_way_not_to_be_a_connect_has_its_reason() {
        use tidegate_wire::mqtt::{PacketViolation, Version};
        let malformed =
            ConnectError::Malformed { version: None, violation: PacketViolation::TrailingBytes };
        let too_large = ConnectError::TooLarge { length: 9, bytes_max: 8, version: Version::V5 };
        let unsupported = ConnectError::UnsupportedVersion { level: 6, reply_version: Version::V5 };
        for (error, reason) in [
            (ConnectError::NotConnect(0x47), CloseReason::NotMqtt),
            (ConnectError::ProtocolName, CloseReason::NotMqtt),
            (ConnectError::ProxyHeader, CloseReason::NotMqtt),
            (ConnectError::HttpRequest, CloseReason::NotMqtt),
            (ConnectError::TlsRecord, CloseReason::TlsOnPlainPort),
            (too_large, CloseReason::PrefaceTooLarge),
            (unsupported, CloseReason::UnsupportedVersion),
            (malformed, CloseReason::MalformedConnect),
        ] {
            assert_eq!(CloseReason::from(error), reason, "{error}");
        }
    }

    #[test]
    fn each_reason_is_explained_in_its_own_words() {
        let texts = [CloseReason::label, CloseReason::summary, CloseReason::sentence];
        for text in texts {
            let distinct: HashSet<_> = CloseReason::ALL.into_iter().map(text).collect();
            assert_eq!(distinct.len(), CloseReason::COUNT);
            assert!(!distinct.contains(""));
        }
        assert!(CloseReason::ALL.into_iter().all(|reason| !reason.remedy().is_empty()));
    }
}

//! Events that discovery, health checks, the relay, the cluster and operators send to a pool.

use crate::endpoint::{EndpointId, Target};
use crate::health::routing::RoutingVerdict;
use crate::health::slowness::ShareFactor;
use crate::orders::Override;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_wire::mqtt::code_description;
use xxhash_rust::xxh3::xxh3_64;

/// An event in a pool's queue.
#[derive(Clone, Debug, PartialEq)]
pub enum PoolEvent {
    /// Discovery's complete answer. Endpoints that are missing from it have vanished and are
    /// drained.
    Resolved(Vec<Target>),
    /// The result of one active probe.
    Probed(EndpointId, ProbeResult),
    /// An attempt that started at this time has failed; the client is set if it has an id.
    /// Successes are counted in the picker, without an event.
    ConnectFailed(EndpointId, ConnectFailure, Instant, Option<ClientKey>),
    /// An attempt that started at this time has failed, perhaps because of the client, which no
    /// other endpoint accepted. It is only reported, not held against the endpoint. An overdue
    /// attempt that is still open has the current time.
    ConnectSuspected(EndpointId, ConnectFailure, Instant),
    /// An attempt succeeded on an endpoint in its half-open trial.
    TrialPassed(EndpointId),
    /// The endpoint has answered or reset an attempt that its client had left for lack of an
    /// answer.
    AnsweredLate(EndpointId),
    /// The old process had ejected the endpoint: the remaining time, and the reason.
    Ejected(EndpointId, Duration, String),
    /// The part of its share of new connections that the endpoint gets, compared with its pool, and
    /// the reason.
    ShareChanged(EndpointId, ShareFactor, String),
    /// Operators: take no new connections (`true`), or take them again (`false`).
    Drain(EndpointId, bool),
    /// Operators: weight and limit in place of discovery's. Both are empty after they were removed.
    Set(EndpointId, Override),
    /// The verdict of the members that probe this endpoint for us (`health.shared`). They have
    /// already applied rise and fall.
    ProbedByPeers(EndpointId, ProbeResult),
    /// The reports of the other members, by endpoint.
    PeerVerdicts(Vec<PeerVerdict>),
    /// What the routing probe has found.
    Routed(Arc<RoutingVerdict>),
}

/// Distinguishes clients by the hash of their client id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientKey(u64);

impl ClientKey {
    /// `None` for an empty client id, which identifies no client.
    pub fn of(client_id: &str) -> Option<Self> {
        (!client_id.is_empty()).then(|| Self(xxh3_64(client_id.as_bytes())))
    }
}

/// What the other live members report about an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerVerdict {
    /// The endpoint.
    pub endpoint: EndpointId,
    /// Live peers that report it as down or ejected.
    pub down: u16,
    /// Live peers whose own probes found it evacuating. If most do, it is a last resort here.
    pub evacuating: u16,
    /// Live peers with a verdict on it.
    pub seen: u16,
}

impl PeerVerdict {
    /// No member has a verdict on the endpoint.
    pub const fn none(endpoint: EndpointId) -> Self {
        Self { endpoint, down: 0, evacuating: 0, seen: 0 }
    }
}

/// The result of one probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    /// The endpoint answered as expected, after this time.
    Up(Duration),
    /// The endpoint answered after this time, with a CONNACK that accepted the probe as a client.
    Accepted(Duration),
    /// Healthy, but accepts no new connections (EMQX evacuation, CONNACK 0x9C/0x9D).
    Draining(String),
    /// Healthy, but full: no new connections until a later probe succeeds (CONNACK 0x88, 0x89,
    /// 0x97, 0x9F; v3 return code 3).
    Full(String),
    /// No valid answer. The reason is for display and has at most 200 bytes.
    Down(String),
    /// The endpoint is down, because its host refuses the connection.
    Refused,
    /// Accepted the connection and did not answer in time. It may still answer others.
    Silent(String),
    /// The MQTT port accepts connections, but the port of the probed API refuses them.
    PortOnly(String),
}

/// Why an attempt to connect a client to an endpoint failed.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub enum ConnectFailure {
    /// TCP connection refused or unreachable.
    #[serde(rename = "Refused")]
    TcpRefused,
    /// TCP connect took longer than `connect_timeout`.
    DialTimeout,
    /// Closed before the CONNACK, and the broker may have read the CONNECT.
    ClosedBeforeConnack,
    /// Closed at once, without reading the CONNECT, as a broker at its limit of connections does.
    /// In labels and in the hand-over of an upgrade, this failure appears as `ClosedBeforeConnack`.
    #[serde(rename = "ClosedBeforeConnack", skip_deserializing)]
    ClosedUnread,
    /// No CONNACK within `connack_timeout`.
    ConnackTimeout,
    /// A CONNACK whose code means that the broker is unavailable: v5 0x88, 0x89, 0x97, 0x9C, 0x9D,
    /// 0x9F; v3 return code 3.
    ConnackUnavailable(u8),
    /// The first packet was neither CONNACK nor AUTH; its first byte.
    NotMqtt(u8),
    /// The TLS handshake failed: its certificate, ours, or no TLS at all.
    TlsFailed,
    /// The reply to the WebSocket upgrade had this status instead of 101.
    UpgradeRefused(u16),
    /// A local cause: no source port or descriptor, a firewall, the client's deadline. Never counts
    /// against the endpoint.
    Local,
}

impl ConnectFailure {
    /// All label values, in the order of [`ConnectFailure::index`].
    pub const LABELS: [&'static str; 9] = [
        "refused",
        "dial_timeout",
        "closed_before_connack",
        "connack_timeout",
        "connack_unavailable",
        "not_mqtt",
        "local",
        "tls_failed",
        "upgrade_refused",
    ];

    /// Position in tables and metrics.
    pub const fn index(self) -> usize {
        match self {
            Self::TcpRefused => 0,
            Self::DialTimeout => 1,
            Self::ClosedBeforeConnack | Self::ClosedUnread => 2,
            Self::ConnackTimeout => 3,
            Self::ConnackUnavailable(_) => 4,
            Self::NotMqtt(_) => 5,
            Self::Local => 6,
            Self::TlsFailed => 7,
            Self::UpgradeRefused(_) => 8,
        }
    }

    /// The label in metrics and logs.
    pub const fn label(self) -> &'static str {
        Self::LABELS[self.index()]
    }

    /// The failure with this label. It has no code.
    pub fn of(label: &str) -> Option<Self> {
        let all: [Self; Self::LABELS.len()] = [
            Self::TcpRefused,
            Self::DialTimeout,
            Self::ClosedBeforeConnack,
            Self::ConnackTimeout,
            Self::ConnackUnavailable(0),
            Self::NotMqtt(0),
            Self::Local,
            Self::TlsFailed,
            Self::UpgradeRefused(0),
        ];
        all.into_iter().find(|failure| failure.label() == label)
    }

    /// Whether there was no TCP connection, which a probe can see as well.
    pub const fn is_unreachable(self) -> bool {
        matches!(self, Self::TcpRefused | Self::DialTimeout)
    }

    /// Whether a broker has read the CONNECT and turned the client away. That has cost a login.
    pub const fn is_refusal(self) -> bool {
        matches!(self, Self::ClosedBeforeConnack | Self::ConnackUnavailable(_))
    }

    /// Whether a broker that works has turned the client away, with or without a login. It may have
    /// room again at any moment.
    pub const fn may_be_limit(self) -> bool {
        match self {
            Self::ClosedUnread => true,
            Self::UpgradeRefused(status) => is_full(status),
            _ => self.is_refusal(),
        }
    }

    /// Whether a broker has found a fault in the request for a WebSocket. A timeout (408) is none.
    pub const fn denies_request(self) -> bool {
        matches!(self, Self::UpgradeRefused(status @ 400..) if !is_full(status) && status != 408)
    }

    /// Whether the failure counts against the endpoint by itself. Any other failure counts only if
    /// another broker then accepts the same client. It may be the client's own, as with a quota, or
    /// common to all brokers, as with a timeout.
    pub const fn blames_at_once(self) -> bool {
        matches!(self, Self::TcpRefused | Self::TlsFailed)
    }

    /// Whether other clients might not have failed like this.
    pub const fn may_be_the_clients_fault(self) -> bool {
        match self {
            Self::ConnackUnavailable(code) => !is_evacuation(code),
            Self::TcpRefused | Self::DialTimeout | Self::TlsFailed | Self::Local => false,
            Self::UpgradeRefused(_)
            | Self::ClosedBeforeConnack
            | Self::ClosedUnread
            | Self::NotMqtt(_)
            | Self::ConnackTimeout => true,
        }
    }

    /// The broker may accept the client a moment later: 5.0 server busy, or 3.x server unavailable.
    pub const fn is_busy(self) -> bool {
        matches!(self, Self::ConnackUnavailable(SERVER_BUSY | 3))
    }

    /// Whether the endpoint has not answered at all.
    pub const fn is_slowness(self) -> bool {
        matches!(self, Self::DialTimeout | Self::ConnackTimeout)
    }

    /// The failure with its hint, for operators.
    pub fn with_hint(self) -> String {
        match self.hint() {
            "" => self.to_string(),
            hint => format!("{self}; {hint}"),
        }
    }

    /// The likely cause if all attempts fail like this, as a question. Empty if the description is
    /// enough.
    pub const fn hint(self) -> &'static str {
        match self {
            Self::TcpRefused => "does the brokers' MQTT listener run on that port?",
            Self::DialTimeout => "are the brokers reachable?",
            Self::ClosedBeforeConnack => {
                "does proxy_protocol match the brokers' listener? does that port expect TLS? do their logins work?"
            }
            Self::ClosedUnread => {
                "does proxy_protocol match the brokers' listener? does that port expect TLS? are they full?"
            }
            Self::ConnackTimeout => {
                "do the brokers hang? does proxy_protocol match the brokers' listener? does that port expect TLS?"
            }
            Self::TlsFailed => {
                "does that port speak TLS? does pools.NAME.tls fit the brokers' certificates? `tidegate pools` has what probes say"
            }
            Self::UpgradeRefused(status) if is_full(status) => "are the brokers full?",
            Self::UpgradeRefused(_) => {
                "is the WebSocket of the brokers at that port and path? do they need another Host, or a header in ws.headers?"
            }
            Self::NotMqtt(TLS_ALERT) => "does that port of the brokers speak TLS?",
            Self::NotMqtt(_) => "is that the MQTT port of the brokers?",
            Self::ConnackUnavailable(USE_ANOTHER_SERVER | SERVER_MOVED) | Self::Local => "",
            Self::ConnackUnavailable(_) => {
                "are the brokers full, over a quota, or without a node that they need?"
            }
        }
    }
}

/// A text with hints, for a broker that serves clients with the present settings. Neither its PROXY
/// header nor TLS can be the cause.
pub fn without_settings_hints(text: &str) -> String {
    const HINT: &str = "does proxy_protocol match the brokers' listener?";
    let text = text.replace(" does that port expect TLS?", "");
    text.replace(&format!(" {HINT}"), "").trim_start_matches(HINT).trim_start().to_owned()
}

/// The first byte of a TLS alert (RFC 8446 §5.1), which a TLS server sends in reply to a plain
/// CONNECT.
const TLS_ALERT: u8 = 0x15;
const SERVER_BUSY: u8 = 0x89;
const USE_ANOTHER_SERVER: u8 = 0x9c;
const SERVER_MOVED: u8 = 0x9d;
pub(crate) const CONNECTION_RATE_EXCEEDED: u8 = 0x9f;

/// Whether a broker sends this code because it is being evacuated, and not because it is full.
pub const fn is_evacuation(connack: u8) -> bool {
    matches!(connack, USE_ANOTHER_SERVER | SERVER_MOVED)
}

/// Whether a broker that replies with this status may accept the same request later.
const fn is_full(status: u16) -> bool {
    matches!(status, 429 | 500..)
}

/// For operators; [`ConnectFailure::label`] is for machines.
impl fmt::Display for ConnectFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::TcpRefused => f.write_str("connection refused"),
            Self::DialTimeout => f.write_str("connect timed out"),
            Self::ClosedBeforeConnack | Self::ClosedUnread => f.write_str("closed before CONNACK"),
            Self::ConnackTimeout => f.write_str("no CONNACK in time"),
            Self::ConnackUnavailable(code) => {
                let evacuating = is_evacuation(code);
                let prefix = if evacuating { "evacuating: " } else { "" };
                write!(f, "{prefix}CONNACK {code:#04x} {}", code_description(code))
            }
            Self::NotMqtt(first) => {
                let what = match first {
                    TLS_ALERT => " (TLS)",
                    b'H' => " (HTTP)",
                    _ => "",
                };
                write!(f, "no MQTT: first byte {first:#04x}{what}")
            }
            Self::TlsFailed => f.write_str("TLS failed"),
            Self::UpgradeRefused(status) => {
                write!(f, "{status} for the request for a WebSocket")
            }
            Self::Local => f.write_str("a problem of this host, such as a lack of ports"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_code_blames_at_once() {
        for failure in (0..=255).map(ConnectFailure::ConnackUnavailable) {
            assert!(failure.is_refusal() && !failure.blames_at_once(), "{failure}");
        }
    }

    #[test]
    fn a_failure_has_a_description_and_a_hint() {
        for (failure, text, hint) in [
            (ConnectFailure::TcpRefused, "connection refused", "run on that port"),
            (ConnectFailure::DialTimeout, "connect timed out", "reachable"),
            (
                ConnectFailure::ClosedBeforeConnack,
                "closed before CONNACK",
                "does proxy_protocol match the brokers' listener?",
            ),
            (ConnectFailure::ConnackTimeout, "no CONNACK in time", "proxy_protocol"),
            (ConnectFailure::ClosedBeforeConnack, "closed before CONNACK", "expect TLS"),
            (ConnectFailure::ClosedUnread, "closed before CONNACK", "expect TLS"),
            (ConnectFailure::TlsFailed, "TLS failed", "speak TLS"),
            (
                ConnectFailure::ConnackUnavailable(0x9c),
                "evacuating: CONNACK 0x9c use another server",
                "",
            ),
            (ConnectFailure::ConnackUnavailable(0x9d), "evacuating: CONNACK 0x9d server moved", ""),
            (ConnectFailure::ConnackUnavailable(0x97), "CONNACK 0x97 quota exceeded", "quota"),
            (ConnectFailure::ConnackUnavailable(3), "CONNACK 0x03 server unavailable", "full"),
            (ConnectFailure::NotMqtt(b'H'), "no MQTT: first byte 0x48 (HTTP)", "MQTT port"),
            (ConnectFailure::NotMqtt(0x15), "no MQTT: first byte 0x15 (TLS)", "speak TLS"),
            (ConnectFailure::TlsFailed, "TLS failed", "pools.NAME.tls"),
            (ConnectFailure::UpgradeRefused(404), "404 for the request for a WebSocket", "path"),
            (ConnectFailure::UpgradeRefused(429), "429 for the request for a WebSocket", "full"),
            (ConnectFailure::NotMqtt(0x30), "no MQTT: first byte 0x30", "MQTT port"),
        ] {
            assert_eq!(failure.to_string(), text);
            assert!(failure.hint().contains(hint), "{failure}: {hint}");
            assert_eq!(failure.hint().is_empty(), hint.is_empty(), "{failure}");
        }
    }

    #[test]
    fn the_question_about_the_proxy_header_can_be_left_out_of_each_hint() {
        for (failure, expected) in [
            (ConnectFailure::ClosedUnread, "closed before CONNACK; are they full?"),
            (ConnectFailure::ClosedBeforeConnack, "closed before CONNACK; do their logins work?"),
            (ConnectFailure::ConnackTimeout, "no CONNACK in time; do the brokers hang?"),
        ] {
            assert_eq!(without_settings_hints(&failure.with_hint()), expected);
            assert!(expected.ends_with(&format!("; {}", without_settings_hints(failure.hint()))));
        }
    }
}

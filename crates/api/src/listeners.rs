//! `GET /api/v1/listeners`

use super::lenient::Lenient;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_runtime::metrics::{ListenerCounts, VERSIONS};
use tidegate_wire::websocket::UpgradeRefusal;

/// `GET /api/v1/listeners`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ListenersView {
    /// The listeners, sorted by name.
    pub listeners: Vec<ListenerView>,
}

/// A listener.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ListenerView {
    /// The listener's name in the configuration.
    pub name: String,
    /// The pool of the listener.
    pub pool: String,
    /// The address the listener listens on.
    pub bind: Lenient<SocketAddr>,
    /// What the listener reads before it picks an endpoint: "mqtt", "tcp" ...
    pub protocol: String,
    /// Whether the listener terminates TLS.
    pub tls: bool,
    /// Connection limit; none if only that of the instance applies.
    pub max_connections: Option<u32>,
    /// The listener's counters.
    #[serde(flatten)]
    pub counts: CountsView,
}

/// The counters of a listener since the process started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct CountsView {
    /// Connections accepted.
    pub accepted: u64,
    /// Connections open now.
    pub open: u64,
    /// Connections joined to an endpoint now.
    pub joined: u64,
    /// Closed connections, by close reason.
    pub closed: BTreeMap<String, u64>,
    /// Networks refused so often that the kernel started to drop their connections.
    pub silent_drops: u64,
    /// Errors of accept(2) itself.
    pub accept_errors: u64,
    /// Accepted sockets handed to a less loaded worker.
    pub handed_over: u64,
    /// Application bytes from clients.
    pub bytes_from_clients: u64,
    /// Application bytes to clients.
    pub bytes_to_clients: u64,
    /// CONNECTs read, by version.
    pub connects: BTreeMap<String, u64>,
    /// Further endpoints tried for a client because an earlier one failed.
    pub retries: u64,
    /// TLS handshakes completed in full.
    pub tls_full: u64,
    /// TLS handshakes completed by resumption.
    pub tls_resumed: u64,
    /// Clients that wait for a worker to begin their TLS handshake now.
    pub tls_waiting: u64,
    /// TLS handshakes that did not end in a connection to a broker.
    pub tls_wasted: u64,
    /// How often reading from a client was paused because it exceeded `mqtt.limits`.
    pub packets_delayed: u64,
    /// How often limits in shadow mode would have paused or closed a connection.
    pub packets_excused: u64,
    /// Requests that did not become a WebSocket, by what was wrong with them.
    pub ws_refused: BTreeMap<String, u64>,
    /// WebSocket frames from clients.
    pub ws_frames: u64,
    /// WebSocket pings from clients, all answered.
    pub ws_pings_received: u64,
    /// WebSocket pings to clients.
    pub ws_pings_sent: u64,
    /// Sum of the times from a CONNECT to its CONNACK, in microseconds.
    pub join_micros_sum: u64,
}

impl From<ListenerCounts<u64>> for CountsView {
    fn from(counts: ListenerCounts<u64>) -> Self {
        Self {
            accepted: counts.accepted,
            open: counts.open,
            joined: counts.joined,
            closed: by_label(CloseReason::ALL.map(CloseReason::label), counts.closed.0),
            silent_drops: counts.silent_drops,
            accept_errors: counts.accept_errors,
            handed_over: counts.handed_over,
            bytes_from_clients: counts.bytes_from_clients,
            bytes_to_clients: counts.bytes_to_clients,
            connects: by_label(VERSIONS, counts.connects),
            retries: counts.retries,
            tls_full: counts.tls_full,
            tls_resumed: counts.tls_resumed,
            tls_waiting: counts.tls_waiting,
            tls_wasted: counts.tls_wasted,
            packets_delayed: counts.packets_delayed,
            packets_excused: counts.packets_excused,
            ws_refused: by_label(UpgradeRefusal::ALL.map(UpgradeRefusal::label), counts.ws_refused),
            ws_frames: counts.ws_frames,
            ws_pings_received: counts.ws_pings_received,
            ws_pings_sent: counts.ws_pings_sent,
            join_micros_sum: counts.join_micros_sum,
        }
    }
}

fn by_label<const N: usize>(labels: [&str; N], counts: [u64; N]) -> BTreeMap<String, u64> {
    labels.into_iter().map(str::to_owned).zip(counts).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_and_versions_are_named_by_their_labels() {
        let mut counts = ListenerCounts { connects: [0, 4, 0], ..ListenerCounts::default() };
        let drained = CloseReason::ALL.iter().position(|reason| *reason == CloseReason::Drained);
        counts.closed.0[drained.unwrap()] = 9;
        let view = CountsView::from(counts);
        assert_eq!((view.closed["drained"], view.closed.len()), (9, CloseReason::COUNT));
        assert_eq!(view.connects["3.1.1"], 4);
    }
}

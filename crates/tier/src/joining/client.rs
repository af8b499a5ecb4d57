//! The state of a client between its CONNECT and its CONNACK.
//!
//! A client that closes its sending side may still want the answer (RFC 9293 §3.6). But a client
//! that has given up sends the same FIN. That one may soon be connected elsewhere, and a broker
//! that does not learn of its end lets the old CONNECT take over the new session.

use std::time::{Duration, Instant};
use tidegate_wire::mqtt::EarlyPacket;

/// A client that still wants its answer has closed together with its CONNECT.
const HALF_CLOSED_WITHIN: Duration = Duration::from_millis(250);

/// How long a CONNACK is still relayed to a client that has closed, and has published nothing.
const CONNACK_WAIT: Duration = Duration::from_secs(5);

/// How far the search for a broker has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SearchStage {
    /// The client waits for the pool's `admission`.
    #[default]
    Queued,
    /// No broker has a request of this client.
    Connecting,
    /// A broker has the request for a WebSocket.
    AwaitingUpgrade,
    /// A broker has the CONNECT, which was sent at this time.
    AwaitingConnack(Instant),
}

/// What the client has done since its CONNECT.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientState {
    /// The client waits with an open connection.
    #[default]
    Connected,
    /// The client has closed together with its CONNECT, and waits for the answer.
    HalfClosed,
    /// The client has published and closed, as sensors do. Its messages are lost if the wait ends.
    Published,
    /// The client has given up. Its broker gets the close at once, as behind a plain proxy.
    GivenUp {
        /// The client has sent a DISCONNECT, which cancels its will.
        sent_disconnect: bool,
    },
    /// Nothing is left to do for the client.
    Gone,
}

impl ClientState {
    /// The state of a client that has sent `packet`, and closed this long `after` its CONNECT.
    pub fn closed(packet: Option<EarlyPacket>, after: Duration, stage: SearchStage) -> Self {
        let sent_disconnect = packet == Some(EarlyPacket::Disconnect);
        let is_late = after > HALF_CLOSED_WITHIN;
        match stage {
            _ if packet == Some(EarlyPacket::Publish) => Self::Published,
            SearchStage::AwaitingConnack(_) if is_late || sent_disconnect => {
                Self::GivenUp { sent_disconnect }
            }
            _ if is_late || stage == SearchStage::Queued => Self::Gone,
            _ => Self::HalfClosed,
        }
    }

    /// How long a client that has closed still waits for the broker that has its CONNECT.
    pub const fn patience(self, join_timeout: Duration) -> Duration {
        match self {
            Self::Gone => Duration::ZERO,
            Self::HalfClosed | Self::GivenUp { .. } => CONNACK_WAIT,
            Self::Connected | Self::Published => join_timeout,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::start;
    use ClientState::{GivenUp, Gone, HalfClosed, Published};
    use EarlyPacket::{Disconnect, Publish};

    #[test]
    fn a_close_means_what_its_time_its_packet_and_the_stage_say() {
        let stages =
            [SearchStage::Queued, SearchStage::Connecting, SearchStage::AwaitingConnack(start())];
        for (packet, after_ms, expected) in [
            (None, 250, [Gone, HalfClosed, HalfClosed]),
            (None, 251, [Gone, Gone, GivenUp { sent_disconnect: false }]),
            (Some(Disconnect), 1, [Gone, HalfClosed, GivenUp { sent_disconnect: true }]),
            (Some(Disconnect), 251, [Gone, Gone, GivenUp { sent_disconnect: true }]),
            (Some(Publish), 0, [Published; 3]),
            (Some(Publish), 9000, [Published; 3]),
        ] {
            let after = Duration::from_millis(after_ms);
            let found = stages.map(|stage| ClientState::closed(packet, after, stage));
            assert_eq!(found, expected, "{packet:?} after {after_ms} ms");
        }
    }
}

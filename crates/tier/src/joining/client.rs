//! The state of a client between its CONNECT and its CONNACK.
//!
//! A client that closes its sending side may still want the answer (RFC 9293 §3.6). But a client
//! that has given up sends the same FIN. That one may soon be connected elsewhere, and a broker
//! that does not learn of its end lets the old CONNECT take over the new session.

use crate::balance::WAIT_MAX;
use std::time::Duration;
use tidegate_wire::mqtt::EarlyPacket;

/// A client that still wants its answer has closed together with its CONNECT.
const HALF_CLOSED_WITHIN: Duration = Duration::from_millis(250);

/// How long a CONNACK is still relayed to a client that has closed, and has published nothing.
const CONNACK_WAIT: Duration = Duration::from_secs(5);

/// How far the search for a broker has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchStage {
    /// The client waits for the end of an outage, or for the pool's `admission`.
    Queued,
    /// No broker has the CONNECT.
    Connecting,
    /// A broker has the CONNECT.
    LoggingIn,
}

/// How a client has closed before its CONNACK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientEnd {
    /// The client has gone for certain, perhaps after further packets.
    Reset(SentAhead),
    /// The client has closed its sending side, perhaps after further packets.
    Closed(SentAhead),
}

impl ClientEnd {
    /// Whether the client has only closed its sending side, this long `after` its CONNECT, and may
    /// still want the answer.
    pub fn is_half_close(self, after: Duration) -> bool {
        let is_silent = |sent| !matches!(sent, SentAhead::Publish | SentAhead::Requests);
        after <= HALF_CLOSED_WITHIN && matches!(self, Self::Closed(sent) if is_silent(sent))
    }
}

/// What a client has sent behind its CONNECT, without waiting for the CONNACK.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SentAhead {
    /// Not a byte.
    Nothing,
    /// A message.
    Publish,
    /// No message, but packets that change the session, such as a SUBSCRIBE.
    Requests,
    /// Only a DISCONNECT that cancels the will.
    Disconnect,
    /// Pings, or a part of a packet.
    Other,
}

impl SentAhead {
    /// Classifies the bytes behind the CONNECT.
    pub fn of(bytes: &[u8]) -> Self {
        match EarlyPacket::find(bytes) {
            Some(EarlyPacket::Publish) => Self::Publish,
            Some(EarlyPacket::Request) => Self::Requests,
            Some(EarlyPacket::Disconnect) => Self::Disconnect,
            None if bytes.is_empty() => Self::Nothing,
            None => Self::Other,
        }
    }
}

/// How the connection to a broker ends that has not answered a CONNECT. Each way begins with a FIN,
/// except that a broker closes first after a DISCONNECT over WebSocket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginEnd {
    /// A DISCONNECT goes first, which cancels the will. No reset may follow: a broker whose CONNACK
    /// fails would publish the will without reading on.
    Disconnect,
    /// The connection closes in order.
    Close,
    /// A reset follows when the wait for the CONNACK is over. A frozen broker then drops the
    /// CONNECT unread, which would otherwise take over the client's next session. That needs a
    /// broker that asks for its peer's address before it reads. NATS does not, and with a PROXY
    /// header, neither do `VerneMQ` and Mosquitto 2.1.
    Reset,
}

impl LoginEnd {
    /// The end for a client that has given up. At any broker but its first, the will is cancelled:
    /// behind a plain proxy, no second broker would know it.
    pub const fn of_given_up(sent: SentAhead, is_first_broker: bool) -> Self {
        match (sent, is_first_broker) {
            (SentAhead::Disconnect, _) | (_, false) => Self::Disconnect,
            (SentAhead::Nothing, true) => Self::Reset,
            (SentAhead::Publish | SentAhead::Requests | SentAhead::Other, true) => Self::Close,
        }
    }
}

/// What the client has done since its CONNECT.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientState {
    /// The client waits with an open connection.
    #[default]
    Connected,
    /// The client has closed together with its CONNECT, and waits for the answer.
    HalfClosed,
    /// The client has published and closed, as sensors do, or has closed right behind other
    /// requests. Its packets are lost if the wait ends.
    Published,
    /// The client has given up. Its broker gets its requests and its close at once, as behind a
    /// plain proxy.
    GivenUp(SentAhead),
    /// Nothing is left to do for the client.
    Gone,
}

impl ClientState {
    /// The state of a client that has ended this long `after` its CONNECT.
    #[must_use]
    pub fn ended(self, end: ClientEnd, after: Duration, stage: SearchStage) -> Self {
        match end {
            _ if self == Self::Published => self,
            ClientEnd::Reset(SentAhead::Nothing | SentAhead::Other) => Self::Gone,
            // What was read counts at any end.
            ClientEnd::Reset(sent) | ClientEnd::Closed(sent) => Self::closed(sent, after, stage),
        }
    }

    fn closed(sent: SentAhead, after: Duration, stage: SearchStage) -> Self {
        let is_late = after > HALF_CLOSED_WITHIN;
        match stage {
            _ if sent == SentAhead::Publish => Self::Published,
            _ if sent == SentAhead::Requests && !is_late => Self::Published,
            SearchStage::LoggingIn if is_late || sent == SentAhead::Disconnect => {
                Self::GivenUp(sent)
            }
            _ if is_late || stage == SearchStage::Queued => Self::Gone,
            _ => Self::HalfClosed,
        }
    }

    /// How long a client that has closed still waits for the broker that has its CONNECT.
    pub const fn patience(self) -> Duration {
        match self {
            Self::Gone => Duration::ZERO,
            Self::HalfClosed | Self::GivenUp(_) => CONNACK_WAIT,
            Self::Connected | Self::Published => WAIT_MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ClientState::{GivenUp, Gone, HalfClosed, Published};
    use SentAhead::{Disconnect, Nothing, Other, Publish, Requests};

    #[test]
    fn a_close_means_what_its_time_its_packet_and_the_stage_say() {
        let stages = [SearchStage::Queued, SearchStage::Connecting, SearchStage::LoggingIn];
        for (packet, after_ms, expected) in [
            (Nothing, 250, [Gone, HalfClosed, HalfClosed]),
            (Nothing, 251, [Gone, Gone, GivenUp(Nothing)]),
            (Other, 250, [Gone, HalfClosed, HalfClosed]),
            (Other, 251, [Gone, Gone, GivenUp(Other)]),
            (Disconnect, 1, [Gone, HalfClosed, GivenUp(Disconnect)]),
            (Disconnect, 251, [Gone, Gone, GivenUp(Disconnect)]),
            (Requests, 250, [Published; 3]),
            (Requests, 251, [Gone, Gone, GivenUp(Requests)]),
            (Publish, 0, [Published; 3]),
            (Publish, 9000, [Published; 3]),
        ] {
            let after = Duration::from_millis(after_ms);
            let found = stages.map(|stage| ClientState::closed(packet, after, stage));
            assert_eq!(found, expected, "{packet:?} after {after_ms} ms");
        }
    }

    #[test]
    fn a_reset_counts_like_a_close_if_the_client_has_sent_a_packet_that_matters() {
        for (sent, expected) in [
            (Nothing, Gone),
            (Other, Gone),
            (Disconnect, GivenUp(Disconnect)),
            (Requests, Published),
            (Publish, Published),
        ] {
            let (end, after) = (ClientEnd::Reset(sent), Duration::from_millis(15));
            assert_eq!(ClientState::Connected.ended(end, after, SearchStage::LoggingIn), expected);
        }
    }

    #[test]
    fn only_a_client_that_has_sent_nothing_more_is_reset_and_only_at_its_first_broker() {
        for (bytes, at_first) in [
            (&b""[..], LoginEnd::Reset),
            (b"\xc0\0", LoginEnd::Close),
            (b"\x30", LoginEnd::Close),
            (b"\x30\x03\0\x01t", LoginEnd::Close),
            (b"\xe0\x01\x04", LoginEnd::Close),
            (b"\x82\x06\0\x01\0\x01t\0\xe0\0", LoginEnd::Close),
            (b"\xe0\0", LoginEnd::Disconnect),
        ] {
            let sent = SentAhead::of(bytes);
            assert_eq!(LoginEnd::of_given_up(sent, true), at_first, "{bytes:?}");
            assert_eq!(LoginEnd::of_given_up(sent, false), LoginEnd::Disconnect, "{bytes:?}");
        }
    }
}

//! The steps of one planned close: when the client is notified, and whether it is waited for.
//!
//! The relay describes the connection, takes the step that [`ClosingConnection::next_step`] names,
//! and asks again, until it is to wait or to end. The deadlines are the relay's.

use std::time::Duration;

/// Where the forwarding in one direction stands in the packets of its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PacketPosition {
    /// The packets are not followed.
    Unknown,
    /// A part of a packet has been forwarded.
    Inside,
    /// The next byte begins a packet.
    Between,
    /// The next byte would begin a packet, and the last packet was a DISCONNECT.
    AfterDisconnect,
}

/// How far one direction has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlowState {
    /// Bytes are still forwarded.
    Open,
    /// Nothing more is forwarded, but the source may still send.
    Ended,
    /// The source has closed, and the sink knows that.
    Over,
}

/// One direction of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flow {
    /// How far this direction has ended.
    pub state: FlowState,
    /// Where the forwarding stands in the packets of the source.
    pub position: PacketPosition,
}

/// How far a hold is prepared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HoldStage {
    /// The other members may not know of the hold yet. The client is not notified, because it could
    /// be back at one of them within a millisecond.
    Announcing,
    /// Packets are forwarded as usual.
    Announced,
    /// Only whole packets are forwarded, so that the hold begins between two.
    Gated,
}

/// What becomes of the broker's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseKind {
    /// The broker's connection ends with that of the client.
    Plain {
        /// The broker may have sent more than has been read. The client gets that first.
        has_unread: bool,
        /// Waiting for the client does harm: its will must come before it is back, or messages for
        /// it are lost meanwhile.
        is_urgent: bool,
    },
    /// The broker's connection is held, so that the client's will is not published.
    Held {
        /// How far the hold is prepared.
        stage: HoldStage,
        /// The client is back, or a message waits that ends the hold and must not be followed by
        /// more.
        is_decided: bool,
    },
}

/// A connection in a planned close.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClosingConnection {
    /// What becomes of the broker's connection.
    pub kind: CloseKind,
    /// From the client to the broker.
    pub up: Flow,
    /// From the broker to the client.
    pub down: Flow,
    /// The client's socket has not taken all that was forwarded to it.
    pub has_backlog: bool,
}

/// What the relay does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseStep {
    /// Forward only whole packets from now on.
    Gate,
    /// End the stream to the client.
    Notify,
    /// End the stream to the broker.
    CutOff,
    /// Close the client's socket without waiting for it.
    Dismiss,
    /// The client has left between two packets, so its hold begins.
    Hold,
    /// Nothing, until a socket or the time changes.
    Wait,
}

impl ClosingConnection {
    /// The step that the relay takes next. It asks again after each step, until it is to wait or to
    /// end.
    pub fn next_step(self) -> CloseStep {
        match self.kind {
            CloseKind::Plain { has_unread, is_urgent } => self.plain_step(has_unread, is_urgent),
            CloseKind::Held { stage, is_decided } => self.held_step(stage, is_decided),
        }
    }

    fn plain_step(self, has_unread: bool, is_urgent: bool) -> CloseStep {
        match self.down.state {
            FlowState::Open if !has_unread && self.has_whole_packets() => CloseStep::Notify,
            FlowState::Open => CloseStep::Wait,
            _ if !is_urgent => CloseStep::Wait,
            _ if self.up.state == FlowState::Open => CloseStep::CutOff,
            // As after a plain proxy's close, the client's sends must fail instead of being
            // discarded.
            FlowState::Over if !self.has_backlog => CloseStep::Dismiss,
            FlowState::Ended | FlowState::Over => CloseStep::Wait,
        }
    }

    fn held_step(self, stage: HoldStage, is_decided: bool) -> CloseStep {
        use PacketPosition::{AfterDisconnect, Between};
        let is_ready = self.down.state == FlowState::Open
            && matches!(self.up.position, Between | AfterDisconnect);
        match stage {
            HoldStage::Announced if is_ready => CloseStep::Gate,
            HoldStage::Gated if is_ready && self.has_whole_packets() => CloseStep::Notify,
            _ if is_decided => CloseStep::Dismiss,
            _ if self.up == (Flow { state: FlowState::Over, position: Between }) => CloseStep::Hold,
            _ => CloseStep::Wait,
        }
    }

    /// Whether the client has received no part of a packet without its rest, as far as that is
    /// known.
    fn has_whole_packets(self) -> bool {
        !self.has_backlog && self.down.position != PacketPosition::Inside
    }
}

/// Which side is the first to close a connection to a broker, once nothing more is to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstClose {
    /// tidegate ends the stream at once.
    Tidegate,
    /// The broker has got a DISCONNECT, and has [`Self::BROKER_TIME`] to close.
    BrokerAfterDisconnect,
    /// The broker gets a WebSocket close frame, which leaves the will in force, and then has
    /// [`Self::BROKER_TIME`] to close.
    ///
    /// EMQX up to 5.9 drops the packets that it reads together with a close frame. So a WebSocket
    /// ping goes first, whose pong shows that the broker has read the client's last packets.
    BrokerAfterCloseFrame,
}

impl FirstClose {
    /// How long a broker has to close. It usually needs a millisecond, but a busy one is the most
    /// likely to lose a session, and one that never closes delays a shutdown by this long.
    pub const BROKER_TIME: Duration = Duration::from_secs(1);

    /// The server of a WebSocket closes first (RFC 6455 §7.1.1). EMQX before 6.1.1 relies on that:
    /// if it is sending when the stream ends, it drops the session and a DISCONNECT before the end.
    ///
    /// `is_planned`: tidegate has closed the client on purpose. If a client ends by itself without
    /// a DISCONNECT, its broker sees just that, as behind a plain proxy.
    pub const fn of(is_websocket: bool, has_sent_disconnect: bool, is_planned: bool) -> Self {
        match (is_websocket, has_sent_disconnect, is_planned) {
            (true, true, _) => Self::BrokerAfterDisconnect,
            (true, false, true) => Self::BrokerAfterCloseFrame,
            _ => Self::Tidegate,
        }
    }
}

/// What happens if a broker does not answer the ping before its close frame. It has stalled, or
/// ignores pings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WithoutPong {
    /// The broker gets the close frame all the same.
    CloseFrame,
    /// tidegate ends the stream, as a plain proxy would. The close frame could cost the client's
    /// last packets.
    EndStream,
}

impl WithoutPong {
    /// `may_be_unread`: the broker has sent nothing since the client's last packet.
    pub const fn of(may_be_unread: bool) -> Self {
        if may_be_unread { Self::EndStream } else { Self::CloseFrame }
    }

    /// How long the pong is waited for. A stalled broker would not publish the will any sooner, and
    /// the end of the stream is the worse end, so that waits longer.
    pub const fn after(self) -> Duration {
        match self {
            Self::CloseFrame => Duration::from_millis(500),
            Self::EndStream => Duration::from_secs(2),
        }
    }
}

#[cfg(test)]
#[path = "goodbye_tests.rs"]
mod tests;

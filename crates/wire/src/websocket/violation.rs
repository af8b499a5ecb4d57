//! Protocol errors of the peer, and their close codes.

use std::fmt;
use std::num::NonZeroU16;

/// A protocol error that ends the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameViolation {
    /// §5.2: without an extension, they must be 0.
    #[error("reserved bits in a frame")]
    ReservedBits,
    /// §5.2
    #[error("a frame of the reserved kind {0:#x}")]
    ReservedOpcode(u8),
    /// §5.5
    #[error("fragmented control frame")]
    FragmentedControl,
    /// §5.5: 125 bytes at most.
    #[error("a control frame that is too long")]
    LongControl,
    /// §5.1
    #[error("a frame of a client without a mask")]
    Unmasked,
    /// §5.1
    #[error("a frame of a server with a mask")]
    Masked,
    /// §5.2: the length must have the shortest form and no sign bit.
    #[error("a length in the wrong form")]
    LengthForm,
    /// §5.4
    #[error("continuation frame without a preceding fragment")]
    NothingToContinue,
    /// §5.4
    #[error("a new message inside of another one")]
    Interleaved,
    /// MQTT 5.0 §6 [MQTT-6.0.0-1]
    #[error("text; MQTT is binary")]
    Text,
    /// `ws.message_bytes_max`
    #[error("a message that is larger than ws.message_bytes_max")]
    TooBig,
    /// §5.5.1
    #[error("truncated close code")]
    HalfCloseCode,
    /// §7.4
    #[error("invalid close code {0}")]
    CloseCode(u16),
    /// §5.5.1
    #[error("a close reason that is no UTF-8")]
    CloseReason,
}

impl FrameViolation {
    /// The code in the close frame.
    pub const fn code(self) -> CloseCode {
        match self {
            Self::Text => CloseCode::UNSUPPORTED,
            Self::TooBig => CloseCode::TOO_BIG,
            Self::CloseReason => CloseCode::INVALID_DATA,
            _ => CloseCode::PROTOCOL_ERROR,
        }
    }
}

/// A code that is allowed in a close frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CloseCode(NonZeroU16);

impl CloseCode {
    /// The connection has served its purpose.
    pub const NORMAL: Self = Self::new(1000);
    /// This side closes the connection, for example because it is idle or its broker is down.
    pub const GOING_AWAY: Self = Self::new(1001);
    /// The peer violated the protocol.
    pub const PROTOCOL_ERROR: Self = Self::new(1002);
    /// The peer sent a type of data that is not supported, such as text.
    pub const UNSUPPORTED: Self = Self::new(1003);
    /// Text that is not valid UTF-8.
    pub const INVALID_DATA: Self = Self::new(1007);
    /// The peer violated a rule of this server.
    pub const POLICY: Self = Self::new(1008);
    /// The message is too long.
    pub const TOO_BIG: Self = Self::new(1009);
    /// An internal error, or an error of the broker.
    pub const INTERNAL: Self = Self::new(1011);
    /// The connection is drained. The client may reconnect.
    pub const RESTART: Self = Self::new(1012);

    /// A received code. `None`: the specification and its registry do not allow it in a frame.
    pub const fn received(code: u16) -> Option<Self> {
        match code {
            1000..=1003 | 1007..=1014 | 3000..=4999 => Some(Self::new(code)),
            _ => None,
        }
    }

    const fn new(code: u16) -> Self {
        Self(NonZeroU16::new(code).expect("no code is 0"))
    }

    /// The number in the frame.
    pub const fn get(self) -> u16 {
        self.0.get()
    }
}

impl fmt::Display for CloseCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

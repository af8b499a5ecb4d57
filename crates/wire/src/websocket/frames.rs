//! Decodes and encodes the frames of one WebSocket connection in place, without its socket. An idle
//! connection holds no buffer.
//!
//! Only the payloads after the first frame of a read are moved, so that the application bytes are
//! contiguous. `websocket-sans-io` handles frame headers and masks; this file has the rules between
//! frames.

use super::violation::{CloseCode, FrameViolation};
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::ops::{Deref, Range};
use websocket_sans_io::{
    FrameInfo, MAX_HEADER_LENGTH, Opcode, WebsocketFrameDecoder, WebsocketFrameEncoder,
    WebsocketFrameEvent, apply_mask,
};

/// §5.5
const CONTROL_BYTES_MAX: u64 = 125;

/// The state of one connection, from the upgrade to its end.
#[derive(Debug)]
pub struct Frames {
    at: FramePosition,
    role: Role,
    peer_state: PeerCloseState,
    close_sent: bool,
    /// A ping was sent, and has no answer yet, see [`Self::ping`].
    is_ping_pending: bool,
}

/// Which end of the WebSocket this side is.
#[derive(Debug)]
enum Role {
    Server { message_bytes_max: u64, sends_fragments: bool },
    Client { masks: fastrand::Rng },
}

/// How far the peer's frames have been read, and this side's have been written. With it, another
/// process can continue.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct FramePosition {
    part: FramePart,
    /// Bytes received so far of an incomplete message.
    message: Option<u64>,
    /// The payload received so far of a control frame.
    control: Box<[u8]>,
    #[serde(default)]
    sent: SentMessage,
}

/// How far this side's last message has been written.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
enum SentMessage {
    #[default]
    Complete,
    /// A fragment has been sent that is not the last.
    Fragmented,
    /// A server has sent a part of a frame. Nothing but the rest of its payload can follow.
    InsideFrame(Option<Box<DeferredPong>>),
}

/// The payload of the latest ping, which is the only one that needs an answer (§5.5.3).
#[derive(Clone, Debug, Serialize, Deserialize)]
struct DeferredPong(Box<[u8]>);

impl FramePosition {
    /// Whether the next byte of each side begins a new frame and a new message.
    pub const fn is_between(&self) -> bool {
        matches!(self.part, FramePart::Header(PartialHeader { length: 0, .. }))
            && self.message.is_none()
            && matches!(self.sent, SentMessage::Complete)
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum FramePart {
    Header(PartialHeader),
    Payload(Frame),
}

/// The first bytes of an incomplete header.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct PartialHeader {
    bytes: [u8; MAX_HEADER_LENGTH - 1],
    length: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum FrameKind {
    Data,
    Ping,
    Pong,
    Close,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Frame {
    kind: FrameKind,
    mask: Option<[u8; 4]>,
    /// Index in the mask for the next byte.
    phase: u8,
    left: u64,
}

/// Whether the peer has ended the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerCloseState {
    /// More data may follow.
    Open,
    /// The peer sent a close frame, with this code if there was one.
    Closed(Option<CloseCode>),
    /// The peer violated the protocol, and was sent the error.
    Failed(FrameViolation),
}

/// The result of [`Frames::open`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenedFrames {
    /// Position of the application bytes, which are contiguous.
    pub plain: Range<usize>,
    /// Number of frames completed.
    pub frames: u32,
    /// Number of pings among them.
    pub pings: u32,
}

impl Frames {
    /// For a client's connection. `message_bytes_max` limits a message over all of its frames.
    pub fn server(message_bytes_max: u64) -> Self {
        Self::new(Role::Server { message_bytes_max, sends_fragments: false })
    }

    /// For a connection to a broker, without a limit for messages. Clients mask their frames with
    /// unpredictable numbers (§5.3).
    pub fn client(masks: fastrand::Rng) -> Self {
        Self::new(Role::Client { masks })
    }

    fn new(role: Role) -> Self {
        Self {
            at: FramePosition::default(),
            role,
            peer_state: PeerCloseState::Open,
            close_sent: false,
            is_ping_pending: false,
        }
    }

    /// Lets a server send a large message in fragments, between which it can answer pings.
    ///
    /// Paho Java disconnects at a continuation frame, and at all else that it does not use itself.
    /// So this is for a client that has shown a complete WebSocket library, by offering an
    /// extension or by a ping.
    pub const fn allow_fragments(&mut self) {
        if let Role::Server { sends_fragments, .. } = &mut self.role {
            *sends_fragments = true;
        }
    }

    /// Whether a large message is sent in fragments.
    pub const fn sends_fragments(&self) -> bool {
        !matches!(self.role, Role::Server { sends_fragments: false, .. })
    }

    /// Whether the peer has ended the connection.
    pub const fn peer_state(&self) -> PeerCloseState {
        self.peer_state
    }

    /// Bytes of memory that are held.
    pub const fn held(&self) -> usize {
        self.at.control.len()
    }

    /// The state for another process to continue with. `None` after either side has closed.
    pub fn position(&self) -> Option<&FramePosition> {
        (self.peer_state == PeerCloseState::Open && !self.close_sent).then_some(&self.at)
    }

    /// Continues from the state of another process.
    pub fn resume(&mut self, position: FramePosition) {
        self.at = position;
    }

    /// Decodes received bytes in place. Appends frames to send in return to `replies`: pongs and
    /// close frames.
    pub fn open(&mut self, data: &mut [u8], replies: &mut Vec<u8>) -> OpenedFrames {
        let mut opened = OpenedFrames::default();
        let mut at = 0;
        self.is_ping_pending &= data.is_empty() || matches!(self.role, Role::Client { .. });
        while at < data.len() && self.peer_state == PeerCloseState::Open {
            match &mut self.at.part {
                FramePart::Header(header) => {
                    let begun = usize::from(header.length);
                    let (read, info) = header.read(&mut data[at..]);
                    at += read;
                    if let Some(info) = info {
                        match self.validate(&info, begun + read) {
                            Ok(frame) => self.at.part = FramePart::Payload(frame),
                            Err(violation) => self.fail(violation, replies),
                        }
                    }
                }
                FramePart::Payload(frame) => {
                    let length = usize::try_from(frame.left).unwrap_or(usize::MAX);
                    let end = at + length.min(data.len() - at);
                    frame.unmask(&mut data[at..end]);
                    if frame.kind != FrameKind::Data {
                        self.at.control = [&self.at.control[..], &data[at..end]].concat().into();
                    } else if opened.plain.is_empty() {
                        opened.plain = at..end;
                    } else {
                        data.copy_within(at..end, opened.plain.end);
                        opened.plain.end += end - at;
                    }
                    at = end;
                }
            }
            if let FramePart::Payload(Frame { left: 0, kind, .. }) = self.at.part {
                self.at.part = FramePart::default();
                opened.frames += 1;
                opened.pings += u32::from(kind == FrameKind::Ping);
                self.end(kind, replies);
            }
        }
        opened
    }

    /// Checks a frame by its header, whose length was `header_bytes`.
    fn validate(&mut self, info: &FrameInfo, header_bytes: usize) -> Result<Frame, FrameViolation> {
        let length = info.payload_length;
        if info.reserved != 0 {
            return Err(FrameViolation::ReservedBits);
        }
        if matches!(info.opcode, Opcode::ConnectionClose | Opcode::Ping | Opcode::Pong) {
            if !info.fin {
                return Err(FrameViolation::FragmentedControl);
            }
            if length > CONTROL_BYTES_MAX {
                return Err(FrameViolation::LongControl);
            }
        }
        match (info.mask, &self.role) {
            // Accept an empty pong without a mask, although RFC 6455 §5.1 forbids it. Paho for
            // Python answers pings that way, and there is no payload that a mask would protect.
            (None, Role::Server { .. }) if matches!(info.opcode, Opcode::Pong) && length == 0 => {}
            (None, Role::Server { .. }) => return Err(FrameViolation::Unmasked),
            (Some(_), Role::Client { .. }) => return Err(FrameViolation::Masked),
            _ => {}
        }
        let shortest = header(info).len();
        if header_bytes != shortest || length > i64::MAX.unsigned_abs() {
            return Err(FrameViolation::LengthForm);
        }
        let kind = match (info.opcode, self.at.message) {
            (Opcode::ConnectionClose, _) => FrameKind::Close,
            (Opcode::Ping, _) => FrameKind::Ping,
            (Opcode::Pong, _) => FrameKind::Pong,
            (Opcode::Continuation, None) => return Err(FrameViolation::NothingToContinue),
            (Opcode::Text | Opcode::Binary, Some(_)) => return Err(FrameViolation::Interleaved),
            (Opcode::Text, None) => return Err(FrameViolation::Text),
            (Opcode::Continuation | Opcode::Binary, so_far) => {
                let bytes = so_far.unwrap_or(0).saturating_add(length);
                if let Role::Server { message_bytes_max, .. } = self.role
                    && bytes > message_bytes_max
                {
                    return Err(FrameViolation::TooBig);
                }
                self.at.message = (!info.fin).then_some(bytes);
                FrameKind::Data
            }
            (other, _) => return Err(FrameViolation::ReservedOpcode(other as u8)),
        };
        Ok(Frame { kind, mask: info.mask, phase: 0, left: length })
    }

    fn end(&mut self, kind: FrameKind, replies: &mut Vec<u8>) {
        let payload = std::mem::take(&mut self.at.control);
        if matches!(kind, FrameKind::Data | FrameKind::Pong) {
            self.is_ping_pending &= kind == FrameKind::Data;
            return;
        }
        if kind == FrameKind::Ping {
            self.allow_fragments();
            match &mut self.at.sent {
                SentMessage::InsideFrame(pong) => *pong = Some(Box::new(DeferredPong(payload))),
                _ => self.send_control(Opcode::Pong, &payload, replies),
            }
            return;
        }
        match read_close(&payload) {
            Ok(code) => {
                self.peer_state = PeerCloseState::Closed(code);
                self.close(code, "", replies);
            }
            Err(violation) => self.fail(violation, replies),
        }
    }

    fn fail(&mut self, violation: FrameViolation, replies: &mut Vec<u8>) {
        self.peer_state = PeerCloseState::Failed(violation);
        self.close(Some(violation.code()), &violation.to_string(), replies);
    }

    /// Sends a close frame, once. The reason may have 123 bytes. Inside a frame, this only ends the
    /// sending, because the peer would take a close frame for the rest of the payload.
    pub fn close(&mut self, code: Option<CloseCode>, reason: &str, out: &mut Vec<u8>) {
        debug_assert!(reason.len() <= 123);
        let mut payload = Vec::new();
        if let Some(code) = code {
            payload.extend_from_slice(&code.get().to_be_bytes());
            payload.extend_from_slice(reason.as_bytes());
        }
        self.send_control(Opcode::ConnectionClose, &payload, out);
        self.close_sent = true;
    }

    /// Sends a ping. Returns `false` if the last one has no answer. A server takes any bytes for an
    /// answer, because it asks whether its peer is alive. A client takes only a pong, because it
    /// asks whether its peer has read all that was sent before. Inside a frame, nothing is asked.
    pub fn ping(&mut self, out: &mut Vec<u8>) -> bool {
        if self.is_ping_pending {
            return false;
        }
        self.is_ping_pending = !self.is_inside_frame();
        self.send_control(Opcode::Ping, &[], out);
        true
    }

    /// Whether a part of a message has been sent.
    pub const fn is_inside_message(&self) -> bool {
        !matches!(self.at.sent, SentMessage::Complete)
    }

    /// Whether a part of a frame has been sent, so that no control frame can be.
    const fn is_inside_frame(&self) -> bool {
        matches!(self.at.sent, SentMessage::InsideFrame(_))
    }

    /// Whether a pong waits for the end of the frame that is being sent.
    pub(super) const fn owes_pong(&self) -> bool {
        matches!(self.at.sent, SentMessage::InsideFrame(Some(_)))
    }

    /// Whether the last ping has no answer yet.
    pub const fn is_ping_pending(&self) -> bool {
        self.is_ping_pending
    }

    /// Whether a close frame was sent, after which nothing may follow.
    pub const fn close_sent(&self) -> bool {
        self.close_sent
    }

    fn send_control(&mut self, opcode: Opcode, payload: &[u8], out: &mut Vec<u8>) {
        if !self.close_sent && !self.is_inside_frame() {
            append_frame(&self.next_frame(opcode, payload.len()), payload, out);
        }
    }

    /// Returns the frame header that makes `payload` a message. Masks the payload in place if this
    /// side is the client.
    pub fn wrap(&mut self, payload: &mut [u8]) -> impl Deref<Target = [u8]> + use<> {
        mask_in_place(&self.next_frame(Opcode::Binary, payload.len()), payload)
    }

    /// Like [`Self::wrap`], for the next part of a message, which `rest_bytes` more will complete.
    /// `None`: the part needs no header. Not to be called if [`Self::owes_pong`].
    #[inline]
    pub(super) fn wrap_part(
        &mut self,
        part: &mut [u8],
        rest_bytes: usize,
    ) -> Option<impl Deref<Target = [u8]> + use<>> {
        debug_assert!(!self.owes_pong());
        let frame = self.frame_of_part(part.len(), rest_bytes);
        self.end_part(rest_bytes);
        frame.map(|frame| mask_in_place(&frame, part))
    }

    /// Appends the next part of a message to `out`, and a pong that has waited for its end.
    #[inline]
    pub(super) fn append_part(&mut self, part: &[u8], rest_bytes: usize, out: &mut Vec<u8>) {
        match self.frame_of_part(part.len(), rest_bytes) {
            Some(frame) => append_frame(&frame, part, out),
            None => out.extend_from_slice(part),
        }
        if let Some(pong) = self.end_part(rest_bytes) {
            self.send_control(Opcode::Pong, &pong.0, out);
        }
    }

    /// Describes the frame that begins with this part of a message, if one does.
    ///
    /// A client sends a fragment for each part (§5.4), as browsers do. A planned close can then send
    /// a broker its ping and its close frame at any time. A server sends one frame with the length
    /// of the whole message, until [`Self::allow_fragments`].
    #[inline]
    fn frame_of_part(&mut self, part_bytes: usize, rest_bytes: usize) -> Option<FrameInfo> {
        let opcode = match self.at.sent {
            SentMessage::Complete => Opcode::Binary,
            SentMessage::Fragmented => Opcode::Continuation,
            SentMessage::InsideFrame(_) => return None,
        };
        Some(if self.sends_fragments() {
            FrameInfo { fin: rest_bytes == 0, ..self.next_frame(opcode, part_bytes) }
        } else {
            self.next_frame(opcode, part_bytes + rest_bytes)
        })
    }

    /// Records that a part has been sent. Returns the pong that can follow now.
    #[inline]
    fn end_part(&mut self, rest_bytes: usize) -> Option<Box<DeferredPong>> {
        match (&mut self.at.sent, rest_bytes) {
            (SentMessage::Complete, 0) | (SentMessage::InsideFrame(_), 1..) => None,
            (SentMessage::InsideFrame(pong), 0) => {
                let pong = pong.take();
                self.at.sent = SentMessage::Complete;
                pong
            }
            (_, 0) => {
                self.at.sent = SentMessage::Complete;
                None
            }
            (_, 1..) => {
                self.at.sent = if self.sends_fragments() {
                    SentMessage::Fragmented
                } else {
                    SentMessage::InsideFrame(None)
                };
                None
            }
        }
    }

    /// Describes a frame to send, with a new mask if this side is the client.
    fn next_frame(&mut self, opcode: Opcode, payload_bytes: usize) -> FrameInfo {
        let mask = match &mut self.role {
            Role::Server { .. } => None,
            Role::Client { masks } => Some(masks.u32(..).to_ne_bytes()),
        };
        FrameInfo { opcode, payload_length: payload_bytes as u64, mask, fin: true, reserved: 0 }
    }
}

/// Masks `payload` if the frame has a mask, and returns the frame's header.
#[inline]
fn mask_in_place(frame: &FrameInfo, payload: &mut [u8]) -> impl Deref<Target = [u8]> + use<> {
    if let Some(mask) = frame.mask {
        apply_mask(mask, payload, 0);
    }
    header(frame)
}

#[inline]
fn append_frame(frame: &FrameInfo, payload: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&header(frame));
    let start = out.len();
    out.extend_from_slice(payload);
    if let Some(mask) = frame.mask {
        apply_mask(mask, &mut out[start..], 0);
    }
}

impl Default for FramePart {
    fn default() -> Self {
        Self::Header(PartialHeader::default())
    }
}

impl PartialHeader {
    /// Continues to read the header. Returns the number of bytes read, and the header if it is
    /// complete. Bytes of earlier reads are decoded again, so that the state of the codec need
    /// not be transferred to another process.
    fn read(&mut self, data: &mut [u8]) -> (usize, Option<FrameInfo>) {
        let mut decoder = WebsocketFrameDecoder::new();
        let begun = usize::from(self.length);
        if let Some(bytes) = self.bytes.clone().get_mut(..begun)
            && !bytes.is_empty()
        {
            read_header(&mut decoder, bytes);
        }
        let (read, info) = read_header(&mut decoder, data);
        if info.is_none()
            && let Some(target) = self.bytes.get_mut(begun..begun + read)
        {
            target.copy_from_slice(&data[..read]);
            self.length += u8::try_from(read).unwrap_or_default();
        }
        (read, info)
    }
}

impl Frame {
    fn unmask(&mut self, data: &mut [u8]) {
        if let Some(mask) = self.mask {
            apply_mask(mask, data, self.phase % 4);
        }
        self.phase = (self.phase % 4 + [0, 1, 2, 3][data.len() % 4]) % 4;
        self.left -= data.len() as u64;
    }
}

/// Continues to read a header. Must not get the payload, because the codec's counter overflows (`ph
/// += … as u8`, 0.1.0).
fn read_header(decoder: &mut WebsocketFrameDecoder, data: &mut [u8]) -> (usize, Option<FrameInfo>) {
    let read = decoder.add_data(data).unwrap_or_else(|never: Infallible| match never {});
    let info = match read.event {
        Some(WebsocketFrameEvent::Start { frame_info, .. }) => Some(frame_info),
        _ => None,
    };
    (read.consumed_bytes, info)
}

fn header(info: &FrameInfo) -> impl Deref<Target = [u8]> + use<> {
    WebsocketFrameEncoder::new().start_frame(info)
}

fn read_close(payload: &[u8]) -> Result<Option<CloseCode>, FrameViolation> {
    let Some((code, reason)) = payload.split_first_chunk() else {
        return match payload {
            [] => Ok(None),
            _ => Err(FrameViolation::HalfCloseCode),
        };
    };
    let code = u16::from_be_bytes(*code);
    let known = CloseCode::received(code).ok_or(FrameViolation::CloseCode(code))?;
    if std::str::from_utf8(reason).is_err() {
        return Err(FrameViolation::CloseReason);
    }
    Ok(Some(known))
}

//! One direction of a joined connection: what is read from its source is written to its sink in the
//! same poll.
//!
//! A message costs one read and one write: no other system call, timer, allocation or lock. For
//! back-pressure the source is read only when the sink has taken everything.

use super::bulk::{BulkDetector, UNPROVEN_READ_BYTES};
use super::gate::PacketGate;
use super::kernel_buffers::KernelBuffers;
use super::packets::PacketLimiter;
use super::pipe::SpliceOutcome;
use super::stream::{ReadOutcome, Stream};
use crate::relay::buffered::PIPE_CAPACITY;
use crate::relay::guard::ConnectionGuard;
use crate::relay::position::DisconnectHint;
use std::io;
use std::task::{Poll, ready};
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::closing::goodbye::{FirstClose, Flow, FlowState, PacketPosition};
use tidegate_tier::sockets::reset::SentPackets;
use tidegate_wire::buffers::{ReadBuffers, Scratch, with_scratch};
use tidegate_wire::mqtt::DISCONNECT;
use tidegate_wire::mqtt::inspection::Framer;

/// A poll ends after this many bytes, so that a bulk transfer leaves time for other connections.
/// The last read or pipe may exceed it. A small read counts as a full one.
const BYTES_PER_POLL: usize = 8 * ReadBuffers::READ_BYTES;

pub(crate) struct ForwardEnv<'a> {
    pub(crate) guard: &'a ConnectionGuard,
    pub(crate) packets: Option<&'a mut PacketLimiter>,
    pub(crate) gate: Option<&'a mut PacketGate>,
    /// The sink has been asked for its room in this poll. A slow one would only report that it has
    /// none left.
    pub(crate) has_asked_room: bool,
}

/// How far this direction has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Open,
    /// The source has ended; the sink does not know yet.
    SourceEnded,
    /// Ended by tidegate; the source may continue to send.
    Cut,
    /// The sink takes no more. Further input is read and dropped: otherwise the kernel would answer
    /// it with a reset, which could overtake what the source still has to read.
    Discarding,
    Over,
}

#[derive(Debug)]
pub(crate) enum DirectionEvent {
    /// The source has ended, and the sink has been informed if that was possible.
    Over,
    /// The source has failed after everything before was read. Poll again to inform the sink.
    SourceFailed(io::Error),
    /// The sink has failed. Poll again to discard further input.
    SinkFailed(io::Error),
}

#[derive(Debug)]
pub(crate) struct Direction {
    state: State,
    bulk: BulkDetector,
    /// How the client's last read ended.
    disconnect_hint: DisconnectHint,
    pub(super) buffers: KernelBuffers,
    /// What was forwarded since [`Self::take_moved`]. A broker's packets all count as settled.
    moved: SentPackets,
    has_messages: bool,
    /// See [`Self::take_deferred_end`].
    is_end_deferred: bool,
    /// The position in the source's packets, see [`super::goodbye`].
    position: Framer,
}

/// Decides whether the sink is informed that the source has ended. If both sockets are closed right
/// after, that has the same effect and costs less.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EndConditions {
    pub(crate) other_is_over: bool,
    /// The protocol ends when either side closes, and nothing is buffered for the source.
    pub(crate) may_close: bool,
    /// The source probably waits for an answer.
    pub(crate) awaits_reply: bool,
    /// What was planned for the broker, see [`Direction::goodbye`]. `None`: the close is not planned.
    pub(crate) goodbye: Option<BrokerGoodbye>,
}

impl Direction {
    /// Starts after bytes that have been forwarded already.
    pub(crate) fn new(disconnect_hint: DisconnectHint, position: Option<Framer>) -> Self {
        Self {
            state: State::Open,
            bulk: BulkDetector::default(),
            disconnect_hint,
            buffers: KernelBuffers::default(),
            moved: SentPackets::None,
            has_messages: false,
            is_end_deferred: false,
            position: position.unwrap_or_else(Framer::untracked),
        }
    }

    /// The position within the packets of this direction. `None`: they are not followed.
    pub(crate) fn position(&self) -> Option<Framer> {
        Some(self.position).filter(|position| !position.is_lost())
    }

    pub(crate) const fn is_followed(&self) -> bool {
        !self.position.is_lost()
    }

    /// Whether the source's next byte begins a packet, if that is known.
    pub(crate) const fn is_between_packets(&self) -> bool {
        self.position.is_between()
    }

    /// Whether the last packet was a DISCONNECT, as far as that is known.
    pub(crate) fn ended_with_disconnect(&self) -> bool {
        const DISCONNECT_TYPE: u8 = 14;
        self.disconnect_hint == DisconnectHint::Disconnect
            || self.position.packet_type() == DISCONNECT_TYPE && self.position.is_between()
    }

    /// The goodbye that the sink can get now, given the `planned` one. Inside a packet and after a
    /// DISCONNECT, only the end makes sense.
    pub(crate) fn goodbye(&self, planned: BrokerGoodbye) -> BrokerGoodbye {
        let is_plain = planned == BrokerGoodbye::End;
        if is_plain || self.ended_with_disconnect() || !self.is_between_packets() {
            return BrokerGoodbye::End;
        }
        planned
    }

    /// This direction as a planned close sees it.
    pub(crate) fn flow(&self) -> Flow {
        let state = match self.state {
            State::Open => FlowState::Open,
            State::SourceEnded | State::Cut | State::Discarding => FlowState::Ended,
            State::Over => FlowState::Over,
        };
        let position = if !self.is_followed() {
            PacketPosition::Unknown
        } else if !self.is_between_packets() {
            PacketPosition::Inside
        } else if self.ended_with_disconnect() {
            PacketPosition::AfterDisconnect
        } else {
            PacketPosition::Between
        };
        Flow { state, position }
    }

    /// Whether the source has ended or is no longer forwarded.
    pub(crate) fn has_ended(&self) -> bool {
        self.state != State::Open
    }

    /// Stops forwarding the source, and ends the sink's stream.
    pub(crate) fn cut_off(&mut self) {
        if self.state == State::Open {
            self.state = State::Cut;
        }
    }

    /// Whether a broker has sent a message, or anything that its client did not get.
    pub(crate) const fn has_messages(&self) -> bool {
        self.has_messages
    }

    /// Whether the source has ended or was cut off, and the sink does not know that yet.
    pub(crate) const fn is_ending(&self) -> bool {
        matches!(self.state, State::SourceEnded | State::Cut)
    }

    /// Whether the end of the sink's stream was not sent, because both sockets were about to be
    /// closed. If they are not, the caller has to send it.
    pub(crate) const fn take_deferred_end(&mut self) -> bool {
        std::mem::replace(&mut self.is_end_deferred, false)
    }

    pub(crate) fn is_over(&self) -> bool {
        self.state == State::Over
    }

    pub(crate) const fn disconnect_hint(&self) -> DisconnectHint {
        self.disconnect_hint
    }

    /// What was forwarded since the last call.
    pub(crate) fn take_moved(&mut self) -> SentPackets {
        std::mem::take(&mut self.moved)
    }

    pub(crate) fn poll(
        &mut self,
        path: RelayPath,
        source: &mut Stream,
        sink: &mut Stream,
        conditions: EndConditions,
        mut env: ForwardEnv<'_>,
    ) -> Poll<DirectionEvent> {
        let mut moved = 0;
        loop {
            let step = match self.state {
                State::Over => return Poll::Ready(DirectionEvent::Over),
                // What a broker sends from now on is left for the hold to read.
                State::Discarding if path == RelayPath::ToClient && env.gate.is_some() => {
                    return Poll::Pending;
                }
                State::Discarding => self.poll_discard(path, source),
                State::SourceEnded | State::Cut => self.poll_forward_end(sink, conditions),
                State::Open => self.poll_move(path, source, sink, &mut env),
            };
            match ready!(step) {
                Ok(length) => moved += length.max(ReadBuffers::READ_BYTES),
                Err(event) => return Poll::Ready(event),
            }
            if moved >= BYTES_PER_POLL {
                // Continue after all other ready connections.
                env.guard.connection.schedule();
                return Poll::Pending;
            }
        }
    }

    fn poll_forward_end(
        &mut self,
        sink: &mut Stream,
        conditions: EndConditions,
    ) -> Poll<Result<usize, DirectionEvent>> {
        match self.goodbye(conditions.goodbye.unwrap_or_default()) {
            BrokerGoodbye::End => {}
            BrokerGoodbye::Disconnect => {
                let sent = ready!(sink.poll_flush()).and_then(|()| {
                    with_scratch(|scratch| sink.poll_send_copy(DISCONNECT, &mut scratch.sealed))
                });
                self.disconnect_hint = DisconnectHint::Disconnect;
                if let Err(error) = sent {
                    self.state = State::Over;
                    return Poll::Ready(Err(DirectionEvent::SinkFailed(error)));
                }
            }
            BrokerGoodbye::Hold => {
                let flushed = ready!(sink.poll_flush());
                self.state = State::Over;
                return Poll::Ready(flushed.map(|()| 0).map_err(DirectionEvent::SinkFailed));
            }
        }
        if sink.first_close(conditions.goodbye.is_some()) != FirstClose::Tidegate {
            // When all is sent, the relay ends and leaves the close to the broker.
            let Err(error) = ready!(sink.poll_flush()) else { return Poll::Pending };
            self.state = State::Over;
            return Poll::Ready(Err(DirectionEvent::SinkFailed(error)));
        }
        let no_reply_due = self.disconnect_hint == DisconnectHint::Disconnect
            || !conditions.awaits_reply && self.moved == SentPackets::None;
        let close_follows = conditions.other_is_over || conditions.may_close && no_reply_due;
        let is_deferred = close_follows && !sink.has_close_message();
        let closed = ready!(if is_deferred { sink.poll_flush() } else { sink.poll_shutdown() });
        self.is_end_deferred = is_deferred;
        self.state = match closed {
            Ok(()) if self.state == State::Cut => State::Discarding,
            Ok(()) => State::Over,
            Err(error) => {
                self.state = State::Over;
                return Poll::Ready(Err(DirectionEvent::SinkFailed(error)));
            }
        };
        Poll::Ready(Ok(0))
    }

    fn poll_discard(
        &mut self,
        path: RelayPath,
        source: &mut Stream,
    ) -> Poll<Result<usize, DirectionEvent>> {
        let read = with_scratch(|scratch| {
            let read = ready!(source.poll_read(&mut scratch.inbound));
            Poll::Ready(match read {
                Ok(ReadOutcome::Data(data)) => {
                    if path == RelayPath::ToClient {
                        // A hold continues from here.
                        self.position.pass(data.bytes());
                    }
                    self.has_messages = true;
                    Some(data.bytes().len())
                }
                Ok(ReadOutcome::Nothing) => Some(0),
                Ok(ReadOutcome::End) | Err(_) => None,
            })
        });
        Poll::Ready(Ok(ready!(read).unwrap_or_else(|| {
            self.state = State::Over;
            0
        })))
    }

    /// Flushes the sink, then forwards one read of the source or one pipe.
    fn poll_move(
        &mut self,
        path: RelayPath,
        source: &mut Stream,
        sink: &mut Stream,
        env: &mut ForwardEnv<'_>,
    ) -> Poll<Result<usize, DirectionEvent>> {
        if let Err(error) = ready!(sink.poll_flush()) {
            return Poll::Ready(Err(self.sink_failed(error)));
        }
        if env.gate.as_ref().is_some_and(|gate| gate.is_shut(path, self.position)) {
            return Poll::Pending;
        }
        if path == RelayPath::ToBroker
            && let Some(packets) = &mut env.packets
        {
            if packets.breach().is_some() {
                self.state = State::Cut;
                return Poll::Ready(Ok(0));
            }
            if packets.holds_back() {
                // After a close only what the kernel has buffered is left, so forward it now: the
                // client may have reconnected already.
                if !source.peer_has_closed() {
                    return Poll::Pending;
                }
            }
        }
        Poll::Ready(match ready!(self.poll_step(path, source, sink, env)) {
            Step::Bytes(length) => {
                let total = match path {
                    RelayPath::ToBroker => {
                        env.guard.moved_from_client(length);
                        env.guard.connection.from_client.get()
                    }
                    RelayPath::ToClient => {
                        env.guard.moved_to_client(length);
                        env.guard.connection.to_client.get()
                    }
                };
                if self.moved == SentPackets::None {
                    self.moved = SentPackets::Settled;
                }
                self.buffers.record(length, total, source, sink, env.guard);
                Ok(length)
            }
            Step::Nothing => Ok(0),
            Step::End => {
                self.state = State::SourceEnded;
                Ok(0)
            }
            Step::SourceFailed(error) => {
                self.state = if source.is_broken() { State::Cut } else { State::SourceEnded };
                Err(DirectionEvent::SourceFailed(error))
            }
            Step::SinkFailed(error) => Err(self.sink_failed(error)),
        })
    }

    fn sink_failed(&mut self, error: io::Error) -> DirectionEvent {
        self.state = State::Discarding;
        DirectionEvent::SinkFailed(error)
    }

    fn poll_step(
        &mut self,
        path: RelayPath,
        source: &mut Stream,
        sink: &mut Stream,
        env: &mut ForwardEnv<'_>,
    ) -> Poll<Step> {
        if self.bulk.may_splice()
            && let spliceable = self.spliceable(path, env)
            && spliceable >= ReadBuffers::READ_BYTES
            && let (Some(from), Some(_)) = (source.plain_socket(), sink.plain_socket())
        {
            let pipes = env.guard.context.registry.buffers().pipes();
            let spliced = sink.poll_splice(from, pipes, spliceable);
            // A pending splice is not a short one: the source will probably send much again.
            if let Poll::Ready(spliced) = &spliced {
                let is_full = matches!(spliced, Ok(SpliceOutcome::Bytes(length)) if *length >= ReadBuffers::READ_BYTES);
                self.bulk.record_splice(!is_full);
            }
            match ready!(spliced) {
                Ok(SpliceOutcome::Bytes(length)) => {
                    self.position.skip(length);
                    if let Some(packets) = &mut env.packets
                        && path == RelayPath::ToBroker
                    {
                        packets.skip(length, env.guard);
                    }
                    return Poll::Ready(Step::Bytes(length));
                }
                Ok(SpliceOutcome::Unknown) => {}
                Err(error) => return Poll::Ready(Step::SourceFailed(error)),
            }
        }
        // Most polls end here. The sink carries no bytes that it could send then, because it does so
        // only after a read that has left the source readable.
        if source.plain_socket().is_some_and(|socket| !socket.can_read()) {
            return Poll::Pending;
        }
        let step = ready!(with_scratch(|scratch| { self.copy(path, source, sink, env, scratch) }));
        let length = if let Step::Bytes(length) = step { length } else { 0 };
        self.bulk.record_read(length, sink.unsent() > 0);
        Poll::Ready(step)
    }

    /// The size of the next read. Packet limits, the gate and the limit of unsent WebSocket frames
    /// rely on the usual size at most.
    fn read_bytes(
        &mut self,
        path: RelayPath,
        source: &Stream,
        sink: &Stream,
        env: &mut ForwardEnv<'_>,
    ) -> usize {
        if let Some(framing) = sink.framing() {
            return framing.read_bytes();
        }
        // Check these before every read: a gate or small buffers may have come since the sink
        // reported its room.
        if env.gate.is_some() {
            return ReadBuffers::READ_BYTES;
        }
        if self.buffers.are_small() {
            return UNPROVEN_READ_BYTES;
        }
        // With TLS or frames, a short read yields even less payload. It would never count as full,
        // and the buffers would never grow.
        let is_short = !self.buffers.are_large() && source.plain_socket().is_some();
        let least = if is_short { UNPROVEN_READ_BYTES } else { ReadBuffers::READ_BYTES };
        self.bulk.read_bytes(least, || {
            let context = &env.guard.context;
            let may_be_large = !std::mem::replace(&mut env.has_asked_room, true)
                && (path == RelayPath::ToClient || env.packets.is_none())
                && context.registry.buffers().allows_large_reads();
            let unsent_max = self.buffers.unsent_max(context.settings.socket_buffer);
            if may_be_large { sink.room(unsent_max) } else { 0 }
        })
    }

    /// Bytes that can be forwarded without inspection. A pipe is a large buffer, too.
    fn spliceable(&self, path: RelayPath, env: &ForwardEnv<'_>) -> usize {
        if self.position.is_subscribe() || env.gate.is_some() || !self.buffers.are_large() {
            return 0;
        }
        let unchecked = env.packets.as_ref().filter(|_| path == RelayPath::ToBroker);
        let unchecked = unchecked.map_or(PIPE_CAPACITY, |packets| packets.spliceable());
        let rest = if self.is_followed() { self.position.body_left() } else { u32::MAX };
        unchecked.min(rest as usize)
    }

    fn copy(
        &mut self,
        path: RelayPath,
        source: &mut Stream,
        sink: &mut Stream,
        env: &mut ForwardEnv<'_>,
        scratch: &mut Scratch,
    ) -> Poll<Step> {
        let bytes_max = self.read_bytes(path, source, sink, env);
        let Poll::Ready(read) = source.poll_read_at_most(&mut scratch.inbound, bytes_max) else {
            return match sink.send_carried(&mut scratch.sealed) {
                Ok(()) => Poll::Pending,
                Err(error) => Poll::Ready(Step::SinkFailed(error)),
            };
        };
        Poll::Ready(match read {
            Ok(ReadOutcome::Data(mut data)) => {
                if let Some(packets) = &mut env.packets
                    && path == RelayPath::ToBroker
                {
                    let allowed = packets.check(data.bytes(), env.guard);
                    data = data.first(allowed);
                    if allowed == 0 {
                        return Poll::Ready(Step::Nothing);
                    }
                }
                if let Some(gate) = &mut env.gate {
                    let passed = gate.admit(data.bytes(), self.position);
                    return Poll::Ready(self.send_passed(
                        path,
                        &passed,
                        sink,
                        env.guard,
                        &mut scratch.sealed,
                    ));
                }
                self.follow(path, data.bytes(), env.guard);
                let length = data.bytes().len();
                let backlog = || match path {
                    RelayPath::ToBroker => PacketLimiter::backlog(env.packets.as_deref(), source),
                    RelayPath::ToClient => source.backlog(),
                };
                match sink.poll_send(data, backlog, &mut scratch.framed, &mut scratch.sealed) {
                    Ok(()) => Step::Bytes(length),
                    Err(error) => Step::SinkFailed(error),
                }
            }
            Ok(ReadOutcome::Nothing) => Step::Nothing,
            Ok(ReadOutcome::End) => match sink.send_carried(&mut scratch.sealed) {
                Ok(()) => Step::End,
                Err(error) => Step::SinkFailed(error),
            },
            Err(error) => {
                // The source's failure is the one to report.
                let _gone = sink.send_carried(&mut scratch.sealed);
                Step::SourceFailed(error)
            }
        })
    }

    /// Processes bytes that are about to be forwarded.
    #[inline]
    fn follow(&mut self, path: RelayPath, bytes: &[u8], guard: &ConnectionGuard) {
        if path == RelayPath::ToClient {
            // The first byte of a PUBLISH. Most reads begin with a packet.
            self.has_messages |= matches!(bytes, [0x30..=0x3f, ..]);
            return self.position.pass(bytes);
        }
        if guard.context.parse_mqtt
            && let Some(subscription) = self.position.pass_from_client(bytes)
        {
            guard.connection.details().subscribe(subscription);
        }
        self.disconnect_hint = DisconnectHint::of(bytes);
        if SentPackets::of(bytes) == SentPackets::Unanswered {
            self.moved = SentPackets::Unanswered;
        }
    }

    /// Sends what has passed a gate.
    #[cold]
    fn send_passed(
        &mut self,
        path: RelayPath,
        passed: &[u8],
        sink: &mut Stream,
        guard: &ConnectionGuard,
        sealed: &mut Vec<u8>,
    ) -> Step {
        if passed.is_empty() {
            return Step::Nothing;
        }
        self.follow(path, passed, guard);
        sink.poll_send_copy(passed, sealed)
            .map_or_else(Step::SinkFailed, |()| Step::Bytes(passed.len()))
    }
}

enum Step {
    Bytes(usize),
    Nothing,
    End,
    SourceFailed(io::Error),
    SinkFailed(io::Error),
}

/// Which side is the source and which is the sink, and the close reasons that follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RelayPath {
    ToBroker,
    ToClient,
}

impl RelayPath {
    pub(crate) const fn source_failed(self) -> CloseReason {
        match self {
            Self::ToBroker => CloseReason::ClientError,
            Self::ToClient => CloseReason::EndpointError,
        }
    }

    pub(crate) const fn sink_failed(self) -> CloseReason {
        match self {
            Self::ToBroker => CloseReason::EndpointError,
            Self::ToClient => CloseReason::ClientError,
        }
    }
}

/// What the broker is sent after a planned close, once the client has left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum BrokerGoodbye {
    /// Only the end of the connection.
    #[default]
    End,
    /// A DISCONNECT.
    Disconnect,
    /// Nothing yet: the connection is held.
    Hold,
}

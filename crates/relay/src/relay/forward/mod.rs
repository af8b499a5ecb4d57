//! Forwards bytes in both directions, in one task, until the connection ends.
//!
//! A connection ends in order when both sides have closed, at once after a DISCONNECT, because then
//! no answer is expected, or by a failure. A WebSocket broker may be left to close first, after the
//! relay has ended. If one side fails, the other one still gets everything
//! that was received before, and time to read it: closing a socket with unread input makes the
//! kernel send a reset, which can overtake the last bytes. The same applies when tidegate ends the
//! connection, as in a drain.

mod bulk;
mod dead_peers;
mod direction;
pub(super) mod framing;
mod gate;
pub(super) mod goodbye;
mod kept;
mod kernel_buffers;
pub(super) mod layers;
pub(super) mod packets;
mod phase;
pub(super) mod pipe;
pub(super) mod send_buffer;
pub(super) mod stream;

use super::admission::Admission;
use super::buffered::BufferedBytes;
use super::connection::Connection;
use super::end::{ConnectionEnd, panicked};
use super::guard::ConnectionGuard;
use super::idle::IdleTimeouts;
use super::kernel::info::TransferInfo;
use super::kernel::reset_on_close;
use super::migration::{MigratedConnection, MigrationGuard, Sockets};
use super::position::{Boundaries, DisconnectHint, RelayPosition};
use crate::goodbye::PartingConnection;
use dead_peers::DeadPeerWatch;
use direction::{BrokerGoodbye, Direction, DirectionEvent, EndConditions, ForwardEnv, RelayPath};
use goodbye::Leaving;
use packets::PacketLimiter;
use phase::Phase;
use std::io;
use std::num::NonZeroU16;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use stream::Stream;
use tidegate_brokers::pool::Slot;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::closing::goodbye::WithoutPong;
use tidegate_tier::sockets::reset::SentPackets;
use tidegate_wire::mqtt::inspection::Breach;

/// After a failure: time for the other side to read what is left and to close.
const LINGER: Duration = Duration::from_secs(1);

/// If a client has sent no more than this in all, its broker's socket is closed as soon as the
/// client has ended, because so much is sent at once. More may still be in the kernel, which
/// discards it if the broker sends something to the closed socket.
const SENT_AT_ONCE_MAX: u64 = 8 * 1024;

/// Replaces [`LINGER`] while the other side still reads slowly.
const LINGER_SLOW: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct JoinedStreams {
    pub(super) client: Stream,
    /// The connection to the broker. What the client sent right after its CONNECT has been
    /// forwarded, or is buffered in this stream.
    pub(super) broker: Stream,
    pub(super) slot: Slot,
    pub(super) idle: IdleTimeouts,
    /// The client has sent something after its CONNECT, or on a `tcp` listener before the join.
    pub(super) awaits_reply: bool,
    pub(super) disconnect_hint: DisconnectHint,
    pub(super) packets: Option<Box<PacketLimiter>>,
    pub(super) boundaries: Boundaries,
}

/// Forwards bytes until the end. Dropping it closes both sides.
///
/// This is a struct because the future of an `async fn` would hold its arguments twice.
pub(super) struct Relay {
    client: Stream,
    broker: Stream,
    up: Direction,
    down: Direction,
    packets: Option<Box<PacketLimiter>>,
    slot: Option<Slot>,
    phase: Phase,
    /// Idle seconds before TCP keepalive probes both sides, if it is enabled.
    keep_alive_s: Option<NonZeroU16>,
    watch: DeadPeerWatch,
    /// The client has sent something since it last received anything. It may wait for an answer
    /// even if it has closed its sending side.
    awaits_reply: bool,
    sent: SentPackets,
    leaving: Option<Box<Leaving>>,
    /// Last field: dropping it counts and logs the end.
    guard: ConnectionGuard,
}

impl Relay {
    pub(super) fn new(mut joined: JoinedStreams, guard: ConnectionGuard) -> Self {
        joined.client.set_key_limit(guard.context.settings.tls_key_bytes_max);
        joined.broker.set_key_limit(guard.context.settings.tls_key_bytes_max);
        guard.watch(&joined.idle);
        let ws = guard.context.settings.ws.as_ref();
        if let Some(interval) = ws.and_then(|ws| ws.ping_interval) {
            guard.watch_ping(interval);
        }
        Self {
            client: joined.client,
            broker: joined.broker,
            up: Direction::new(joined.disconnect_hint, joined.boundaries.client),
            down: Direction::new(DisconnectHint::default(), joined.boundaries.broker),
            packets: joined.packets,
            slot: Some(joined.slot),
            phase: Phase::Open,
            keep_alive_s: joined.idle.tcp_keep_alive_s().and_then(NonZeroU16::new),
            watch: DeadPeerWatch::Off,
            awaits_reply: joined.awaits_reply,
            sent: if joined.awaits_reply { SentPackets::Unanswered } else { SentPackets::None },
            leaving: None,
            guard,
        }
    }

    /// Continues a connection of another process.
    pub(super) fn adopt(joined: JoinedStreams, guard: ConnectionGuard) -> Self {
        let mut relay = Self::new(joined, guard);
        relay.sent = relay.sent.max(SentPackets::Settled);
        // The timeouts of the other process may be shorter, and may have nearly run out.
        relay.enable_keep_alive();
        relay
    }

    pub(super) const fn connection(&self) -> &Arc<Connection> {
        &self.guard.connection
    }

    /// Ends the connection with an internal error.
    pub(super) fn fail(&mut self) {
        self.guard.end_with(panicked());
    }

    /// Ready at the end, which is counted and logged on drop.
    ///
    /// `admitted`: the limits that the connection counts towards.
    pub(super) fn poll(&mut self, admitted: Option<&impl Admission>) -> Poll<()> {
        if self.guard.connection.has_requests() && self.try_migrate(admitted) {
            return Poll::Ready(());
        }
        let Poll::Ready(end) = self.poll_end(admitted) else {
            // Try again, because the poll may have sent the buffered bytes that prevented the move.
            let has_migrated = self.guard.connection.has_requests() && self.try_migrate(admitted);
            return if has_migrated { Poll::Ready(()) } else { Poll::Pending };
        };
        let is_planned = self.leaving.is_some();
        self.close_or_hold_broker(admitted);
        self.end_keep_alive();
        if self.broker.is_left_to_broker(is_planned) && !self.broker.peer_has_closed() {
            self.leave_close_to_broker(is_planned, admitted);
        }
        if end.reason == CloseReason::SlowConsumer {
            self.drop_unsent();
        }
        if let Some(code) = self.client.close_code() {
            self.guard.connection.details().close_code = Some(code);
        }
        self.guard.end_with(end);
        Poll::Ready(())
    }

    /// Keeps the broker's connection open beyond this relay, in the place that the relay has had
    /// within the limit of connections.
    #[cold]
    fn leave_close_to_broker(&mut self, is_planned: bool, admitted: Option<&impl Admission>) {
        let first_close = self.broker.first_close(is_planned);
        let Ok((socket, layers)) = self.broker.detach() else {
            return;
        };
        let context = &self.guard.context;
        let may_be_unsent = !is_planned && !self.sent_little();
        context.goodbyes.partings.part(PartingConnection {
            socket,
            transport: Box::new(layers),
            first_close,
            without_pong: WithoutPong::of(self.awaits_reply),
            linger: if may_be_unsent {
                context.settings.half_closed_timeout
            } else {
                Duration::ZERO
            },
            permit: admitted.map(Admission::pass_permit_on),
        });
    }

    /// Moves to another process if that was requested and nothing is buffered. `true`: it is over
    /// here.
    #[cold]
    #[inline(never)]
    fn try_migrate(&mut self, admitted: Option<&impl Admission>) -> bool {
        let connection = &self.guard.connection;
        let is_ending = self.up.has_ended() || self.down.has_ended() || self.guard.has_end();
        if !connection.should_migrate()
            || is_ending
            || self.client.unsent() > 0
            || self.broker.unsent() > 0
            || self.leaving.as_ref().is_some_and(|leaving| !leaving.withholds_nothing())
        {
            return false;
        }
        if !self.client.can_move() || !self.broker.can_move() {
            connection.cancel_migration();
            return false;
        }
        if !self.client.flush_carried() || !self.broker.flush_carried() {
            return false;
        }
        let broker = self.down.position();
        let position = RelayPosition {
            packets: self.packets.as_deref().map(|packets| packets.position(broker)),
            client: self.client.position(),
            broker: self.broker.position(),
            boundaries: Boundaries { client: self.up.position(), broker },
        };
        if !position.is_between() && !self.guard.context.registry.supports_positions() {
            return false;
        }
        let (client, broker) = (self.client.socket(), self.broker.socket());
        let (Ok(client_copy), Ok(broker_copy)) = (client.duplicate(), broker.duplicate()) else {
            return false;
        };
        let Some(slot) = self.slot.take() else {
            return false;
        };
        // Stop the probes of the broker's host, because the other process would not know of them
        // and never end them.
        connection.host.stop(broker, self.broker_keep_alive(), self.probe_starter());
        self.up.buffers.restore(&self.client, &self.broker, &self.guard);
        self.down.buffers.restore(&self.broker, &self.client, &self.guard);
        let (disconnect_hint, awaits_reply) = (self.up.disconnect_hint(), self.awaits_reply);
        let mut state = self.guard.state(
            position,
            disconnect_hint,
            awaits_reply,
            self.keep_alive_s.map(NonZeroU16::get),
        );
        state.details.is_sharing |= self.down.has_messages();
        state.counts_for = admitted.map(Admission::counts_for).unwrap_or_default();
        let registry = &self.guard.context.registry;
        let migrated = MigratedConnection {
            state,
            sockets: Sockets { client: client_copy, broker: broker_copy },
            slot,
            counted: Some(MigrationGuard::new(&registry.open, registry.reports.get(), connection)),
        };
        if let Some(back) = self.guard.migrate(migrated) {
            self.slot = Some(back.slot);
            return false;
        }
        client.unwatch();
        broker.unwatch();
        true
    }

    fn poll_end(&mut self, admitted: Option<&impl Admission>) -> Poll<ConnectionEnd> {
        if self.guard.connection.has_requests()
            && let Some(end) = self.handle_requests(admitted)
        {
            return Poll::Ready(end);
        }
        for path in [RelayPath::ToBroker, RelayPath::ToClient] {
            if path == RelayPath::ToClient && self.client.sent_close_frame() {
                // The server closes TCP after the close frames, and the client waits for that (RFC
                // 6455 §7.1.1).
                self.down.cut_off();
            }
            if self.drive(path) == DriveOutcome::ClientGone {
                return Poll::Ready(self.conclude());
            }
        }
        if self.leaving.is_some() && self.continue_leaving() {
            return Poll::Ready(self.conclude());
        }
        let buffered = self.buffered();
        self.guard.charge(buffered);
        if buffered.bytes == 0 && self.watch == DeadPeerWatch::Userspace {
            self.enable_keep_alive();
        }
        if self.up.is_over() && self.down.is_over() {
            return Poll::Ready(self.conclude());
        }
        if self.up.has_ended() || self.down.has_ended() {
            if self.is_finished() {
                self.send_close();
                return Poll::Ready(self.conclude());
            }
            self.send_deferred_ends();
        }
        if self.guard.has_end() && !self.phase.is_lingering() && self.leaving.is_none() {
            self.phase.linger();
            let timeout = match buffered.bytes {
                // The client closed in order, and its broker still has to read what it sent.
                _ if self.client_has_left() => self.guard.context.settings.half_closed_timeout,
                0 => LINGER,
                _ => LINGER_SLOW,
            };
            self.guard.close_when_idle(timeout);
        }
        Poll::Pending
    }

    fn drive(&mut self, path: RelayPath) -> DriveOutcome {
        loop {
            let polled = self.poll_direction(path);
            if !self.phase.is_lingering()
                && let Some(breach) = self.breach()
            {
                self.close_for_breach(breach);
            }
            match polled {
                Poll::Pending | Poll::Ready(DirectionEvent::Over) => return DriveOutcome::Pending,
                Poll::Ready(DirectionEvent::SinkFailed(error)) => {
                    self.record_failure(path.sink_failed(), error);
                }
                Poll::Ready(DirectionEvent::SourceFailed(error)) => {
                    let is_reset = error.kind() == io::ErrorKind::ConnectionReset;
                    self.record_failure(path.source_failed(), error);
                    if path == RelayPath::ToBroker && self.client.is_broken() {
                        // The client was sent the reason, and has a moment to read it.
                        self.phase.linger();
                        self.guard.close_after(LINGER);
                    } else if path == RelayPath::ToBroker
                        && self.broker.unsent() == 0
                        && (is_reset && self.pass_reset_on() || self.sent_little())
                    {
                        // The client is gone, and the broker has everything that it sent.
                        return DriveOutcome::ClientGone;
                    }
                }
            }
        }
    }

    /// Lets the broker's connection end with a reset, as the client's has. `false`: that could lose
    /// data, or a planned close has its own end.
    #[cold]
    fn pass_reset_on(&self) -> bool {
        let socket = self.broker.socket();
        self.leaving.is_none()
            && TransferInfo::of(socket).is_ok_and(|info| info.sent.allows_reset(self.sent))
            && reset_on_close(socket).is_ok()
    }

    /// The client has violated a packet rule. It is sent the reason and has a moment to read it;
    /// its broker only sees a close.
    fn close_for_breach(&mut self, breach: Breach) {
        self.guard.end_with(ConnectionEnd::with(CloseReason::PacketRefused, breach.label()));
        self.client.set_close_reason(CloseReason::PacketRefused);
        self.send_disconnect(Some(breach.reason_code()));
        self.up.cut_off();
        self.down.cut_off();
        self.phase.linger();
        self.guard.close_after(LINGER);
        // Poll again, to pass the end on to both sides.
        self.guard.connection.schedule();
    }

    fn poll_direction(&mut self, path: RelayPath) -> Poll<DirectionEvent> {
        let is_mqtt = self.guard.context.parse_mqtt;
        let conditions = match path {
            RelayPath::ToBroker => EndConditions {
                other_is_over: self.down.is_over(),
                may_close: is_mqtt && self.client.unsent() == 0 && self.sent_little(),
                awaits_reply: self.awaits_reply,
                goodbye: self.leaving.is_some().then(|| self.goodbye()),
            },
            // A broker that has closed waits for no answer.
            RelayPath::ToClient => EndConditions {
                other_is_over: self.up.is_over() || is_mqtt && self.disconnect_sent(),
                may_close: false,
                awaits_reply: true,
                goodbye: None,
            },
        };
        let (direction, source, sink) = match path {
            RelayPath::ToBroker => (&mut self.up, &mut self.client, &mut self.broker),
            RelayPath::ToClient => (&mut self.down, &mut self.broker, &mut self.client),
        };
        let had_ended = direction.has_ended();
        let gate = self.leaving.as_mut().and_then(|leaving| leaving.gate(path));
        let env = ForwardEnv {
            guard: &self.guard,
            packets: self.packets.as_deref_mut(),
            gate,
            has_asked_room: false,
        };
        let polled = direction.poll(path, source, sink, conditions, env);
        let moved = direction.take_moved();
        if moved != SentPackets::None {
            self.awaits_reply = path == RelayPath::ToBroker;
            self.sent = match path {
                RelayPath::ToBroker => self.sent.max(moved),
                RelayPath::ToClient => self.sent.min(SentPackets::Settled),
            };
        }
        let direction = match path {
            RelayPath::ToBroker => &self.up,
            RelayPath::ToClient => &self.down,
        };
        if !had_ended && direction.has_ended() {
            let failed = matches!(
                polled,
                Poll::Ready(DirectionEvent::SourceFailed(_) | DirectionEvent::SinkFailed(_))
            );
            if !failed {
                self.ended_in_order(path);
            }
            if is_mqtt {
                let is_first =
                    matches!(self.phase.first_end(), None | Some(CloseReason::EndpointClosed));
                if path == RelayPath::ToClient && is_first && !self.guard.has_end() {
                    self.guard.closed_by_broker();
                }
                // An MQTT connection ends when either side closes. A client that has closed will
                // reconnect soon, while an unreachable broker may hold this
                // connection until a timeout. A broker that has closed no longer serves the client,
                // even if that takes long to notice.
                self.release_slot();
            }
        }
        polled
    }

    /// The connection no longer counts at its broker, unless it is going to be held.
    fn release_slot(&mut self) {
        if self.goodbye() != BrokerGoodbye::Hold {
            self.drop_slot();
        }
    }

    fn ended_in_order(&mut self, path: RelayPath) {
        if self.phase != Phase::Open || self.guard.has_end() || self.breach().is_some() {
            return;
        }
        // A broker closes after a DISCONNECT, often before the client does.
        let by_client = path == RelayPath::ToBroker
            || self.is_mqtt() && self.up.disconnect_hint() != DisconnectHint::Anything;
        self.phase.close(if by_client {
            CloseReason::ClientClosed
        } else {
            CloseReason::EndpointClosed
        });
        self.guard.close_when_idle(self.guard.context.settings.half_closed_timeout);
    }

    fn is_mqtt(&self) -> bool {
        self.guard.context.parse_mqtt
    }

    /// Whether one side has closed, no answer is expected and nothing is buffered. Then both
    /// sockets can be closed. Nothing is unread either, or the directions would not be waiting,
    /// so both sides see an orderly end. It is also finished if only the broker's close is left.
    fn is_finished(&self) -> bool {
        if self.up.is_ending() && self.broker.is_left_to_broker(self.leaving.is_some()) {
            return true;
        }
        let one_has_closed = self.up.has_ended() && (self.disconnect_sent() || !self.awaits_reply)
            || self.down.has_ended() && self.disconnect_sent();
        let is_flushed = self.client.unsent() == 0 && self.broker.unsent() == 0;
        let has_violated = self.client.is_broken() || self.breach().is_some();
        one_has_closed && self.is_mqtt() && is_flushed && self.sent_little() && !has_violated
    }

    /// The connection goes on, so a side that waits for the end of its stream must get it now.
    fn send_deferred_ends(&mut self) {
        for (direction, sink) in
            [(&mut self.up, &mut self.broker), (&mut self.down, &mut self.client)]
        {
            if direction.take_deferred_end() {
                // Nothing is buffered, so this does not wait. The next read reports a failure.
                let _failed = sink.poll_shutdown();
            }
        }
    }

    fn breach(&self) -> Option<Breach> {
        self.packets.as_ref()?.breach()
    }

    fn client_has_left(&self) -> bool {
        self.phase.first_end() == Some(CloseReason::ClientClosed) && !self.down.is_over()
    }

    fn sent_little(&self) -> bool {
        self.guard.connection.from_client.get() <= SENT_AT_ONCE_MAX
    }

    /// Sends the client `close_notify` or a close frame, as far as its socket takes it now. Without
    /// `close_notify` the end would look like an attack.
    fn send_close(&mut self) {
        if self.client.has_close_message() {
            let _best_effort = self.client.poll_shutdown();
        }
    }

    /// Handles requests from other threads: orders, the host watch, pings and checks. Returns the
    /// end if there is one.
    #[cold]
    #[inline(never)]
    fn handle_requests(&mut self, admitted: Option<&impl Admission>) -> Option<ConnectionEnd> {
        if let Some(reason) = self.guard.connection.order() {
            self.client.set_close_reason(reason);
            if reason.is_planned() && self.has_time_to_leave(reason) {
                return None;
            }
            self.send_reason(reason);
            self.send_close();
            return Some(match (reason, self.phase.first_end()) {
                (CloseReason::IdleTimeout, _) if self.phase.is_lingering() => self.conclude(),
                (CloseReason::IdleTimeout, Some(first_end)) => {
                    ConnectionEnd::with(CloseReason::HalfClosedTimeout, first_end.summary())
                }
                _ => reason.into(),
            });
        }
        self.guard.serve_recheck(self.client.tls());
        if self.guard.connection.take_host_request() {
            self.serve_host_watch();
        }
        // While the broker is slow or the client has sent too much, the client's answers are not
        // read.
        let is_reading = self.broker.unsent() == 0 && !self.is_paused();
        let is_ping_due = self.guard.connection.take_ping() && is_reading;
        if is_ping_due && !self.client.ping().unwrap_or(false) {
            let silent = "no answer to a ping";
            return Some(ConnectionEnd::with(CloseReason::ClientError, silent));
        }
        if !self.guard.connection.take_check() {
            return None;
        }
        if self.watch == DeadPeerWatch::Off {
            self.enable_keep_alive();
        }
        self.check_stalled_sides(admitted)
    }

    /// The client has sent too much and has not been read since.
    fn is_paused(&self) -> bool {
        let packets = self.packets.as_ref();
        packets.is_some_and(|packets| packets.is_paused())
    }

    /// Records a failure as the reason, unless a side closed in order before: the reset that can
    /// follow is part of that, because something was sent to a closed socket.
    fn record_failure(&mut self, reason: CloseReason, error: io::Error) {
        if reason == CloseReason::EndpointError {
            self.client.set_close_reason(reason);
        }
        if !self.guard.has_end() {
            let first_end = self.phase.first_end();
            self.guard
                .end_with(first_end.map_or_else(|| ConnectionEnd::with(reason, error), Into::into));
        }
    }

    fn conclude(&mut self) -> ConnectionEnd {
        let recorded = self.guard.take_end();
        match self.phase.first_end() {
            Some(reason) => reason.into(),
            None => recorded.unwrap_or_else(|| CloseReason::ClientClosed.into()),
        }
    }

    /// What is buffered. The client's side decides about progress first, so that a client that
    /// sends but does not read counts as slow.
    #[inline]
    fn buffered(&self) -> BufferedBytes {
        let bytes = self.client.held() + self.broker.held();
        if bytes == 0 {
            return BufferedBytes::default();
        }
        let marks = [
            self.client.unsent(),
            self.broker.unsent(),
            // Do not wait for half a record of a client that is not read.
            if self.is_paused() { 0 } else { self.client.incomplete() },
        ];
        let mark = marks.into_iter().find(|mark| *mark > 0).unwrap_or(0);
        BufferedBytes::new(bytes, mark)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DriveOutcome {
    Pending,
    ClientGone,
}

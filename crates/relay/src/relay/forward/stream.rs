//! One side of a connection, client or broker: its socket, unsent bytes, and TLS and WebSocket if
//! it uses them.

use super::framing::{Framing, FramingEnd};
use super::layers::TransportLayers;
use super::pipe::SpliceOutcome;
use super::send_buffer::SendBuffer;
use crate::relay::kernel::info::PeerClose;
use crate::relay::kernel::keepalive::{TcpKeepalive, clear_user_timeout};
use crate::relay::kernel::{acknowledge, send_room};
use crate::relay::position::FramingPosition;
use crate::relay::socket::Socket;
use rustix::event::{PollFd, PollFlags, Timespec};
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::task::{Poll, ready};
use std::time::Duration;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::closing::goodbye::FirstClose;
use tidegate_tls::TlsState;
use tidegate_wire::buffers::{Payload, ReadBuffers, with_scratch};
use tidegate_wire::websocket::{CloseCode, SourceBacklog};
use tokio::time::Instant;

/// The smallest read with TLS. A record yields nothing before its end, so smaller reads would save
/// no memory, and could take thousands of system calls for one record.
const TLS_READ_BYTES_MIN: usize = 4 * 1024;

#[derive(Debug)]
pub(crate) struct Stream {
    socket: Socket,
    out: SendBuffer,
    transport: TransportLayers,
}

#[derive(Debug)]
pub(crate) enum ReadOutcome<'s> {
    /// Application bytes, never empty.
    Data(Payload<'s>),
    /// No application bytes, but for example a ticket or half a record.
    Nothing,
    /// The peer has closed its sending direction.
    End,
}

/// The result of one read before frames are decoded.
#[derive(Clone, Copy, Debug)]
enum RawRead {
    /// Number of bytes in [`ReadBuffers::plain`].
    Bytes(usize),
    Nothing,
    End,
}

impl Stream {
    pub(crate) const fn plain(socket: Socket) -> Self {
        Self { socket, out: SendBuffer::empty(), transport: TransportLayers(None) }
    }

    pub(crate) fn set_framing(&mut self, framing: Framing) {
        self.transport.layers().framing = Some(Box::new(framing));
    }

    /// Decodes frames that were received before [`Self::set_framing`].
    pub(crate) fn open_early(&mut self, mut bytes: Vec<u8>) -> io::Result<Vec<u8>> {
        if let Some(framing) = self.transport.framing() {
            let (plain, replies) = framing.open(&mut bytes);
            bytes.truncate(plain.end);
            bytes.drain(..plain.start);
            self.send_control(&replies)?;
        }
        Ok(bytes)
    }

    pub(crate) fn framing(&self) -> Option<&Framing> {
        self.transport.0.as_ref()?.framing.as_deref()
    }

    pub(crate) fn tls(&self) -> Option<&TlsState> {
        self.transport.0.as_ref()?.tls.as_deref()
    }

    pub(crate) fn set_tls(&mut self, tls: Box<TlsState>) {
        self.transport.layers().tls = Some(tls);
    }

    /// Sets how much one key encrypts, if the stream has TLS.
    pub(crate) fn set_key_limit(&mut self, bytes_max: u64) {
        if let Some(tls) = self.transport.tls() {
            tls.set_key_limit(bytes_max);
        }
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// The socket, if it has neither TLS nor frames.
    pub(crate) const fn plain_socket(&self) -> Option<&Socket> {
        match self.transport.0 {
            None => Some(&self.socket),
            Some(_) => None,
        }
    }

    /// The socket, for moving it to another process.
    pub(crate) const fn socket(&self) -> &Socket {
        &self.socket
    }

    /// Whether the stream can move to another process: it has no TLS, and its WebSocket is open.
    pub(crate) fn can_move(&self) -> bool {
        self.tls().is_none() && self.framing().is_none_or(Framing::is_open)
    }

    pub(crate) fn position(&self) -> Option<FramingPosition> {
        self.framing()?.position()
    }

    pub(crate) fn poll_read<'s>(
        &mut self,
        inbound: &'s mut ReadBuffers,
    ) -> Poll<io::Result<ReadOutcome<'s>>> {
        self.poll_read_at_most(inbound, ReadBuffers::READ_BYTES)
    }

    /// `bytes_max` is [`ReadBuffers::LARGE_READ_BYTES`] at most. Frames are read in the usual size
    /// at most.
    pub(crate) fn poll_read_at_most<'s>(
        &mut self,
        inbound: &'s mut ReadBuffers,
        bytes_max: usize,
    ) -> Poll<io::Result<ReadOutcome<'s>>> {
        if self.framing().is_some() {
            return self.poll_read_frames(inbound, bytes_max.min(ReadBuffers::READ_BYTES));
        }
        Poll::Ready(Ok(match ready!(self.poll_open(inbound, bytes_max))? {
            RawRead::Bytes(length) => ReadOutcome::Data(inbound.payload(0..length)),
            RawRead::Nothing => ReadOutcome::Nothing,
            RawRead::End => ReadOutcome::End,
        }))
    }

    fn poll_read_frames<'s>(
        &mut self,
        inbound: &'s mut ReadBuffers,
        bytes_max: usize,
    ) -> Poll<io::Result<ReadOutcome<'s>>> {
        match self.transport.framing().map(Framing::take_end) {
            None | Some(FramingEnd::No) => {}
            Some(FramingEnd::Now(end)) => return Poll::Ready(end.map(|()| ReadOutcome::End)),
            // Further input is dropped: otherwise the kernel would answer it with a reset, which
            // could overtake the close frame.
            Some(FramingEnd::Before) => {
                let read = ready!(self.poll_open(inbound, ReadBuffers::READ_BYTES))?;
                let is_end = matches!(read, RawRead::End);
                return Poll::Ready(Ok(if is_end {
                    ReadOutcome::End
                } else {
                    ReadOutcome::Nothing
                }));
            }
        }
        if self.framing().is_some_and(|framing| self.out.unsent() > framing.unsent_bytes_max()) {
            ready!(self.out.poll_flush(&self.socket))?;
        }
        let length = match ready!(self.poll_open(inbound, bytes_max))? {
            RawRead::Bytes(length) => length,
            RawRead::Nothing => return Poll::Ready(Ok(ReadOutcome::Nothing)),
            RawRead::End => return Poll::Ready(Ok(ReadOutcome::End)),
        };
        let Some(framing) = self.transport.framing() else {
            return Poll::Ready(Ok(ReadOutcome::Nothing));
        };
        let (plain, replies) = framing.open(&mut inbound.plain()[..length]);
        let end = if plain.is_empty() { framing.take_end() } else { FramingEnd::No };
        let sent = self.send_control(&replies);
        if !plain.is_empty() {
            // A peer that is gone takes no reply to its close frame, but its last packets count.
            // The next flush reports the failure.
            return Poll::Ready(Ok(ReadOutcome::Data(inbound.payload(plain))));
        }
        sent?;
        Poll::Ready(match end {
            FramingEnd::Now(end) => end.map(|()| ReadOutcome::End),
            FramingEnd::No | FramingEnd::Before => Ok(ReadOutcome::Nothing),
        })
    }

    /// Sends control messages of TLS or WebSocket, and buffers what the socket does not take.
    fn send_control(&mut self, bytes: &[u8]) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        let sealed = self.transport.seal(bytes)?;
        self.out.append(sealed);
        let _pending = self.out.poll_flush(&self.socket)?;
        Ok(())
    }

    /// The socket and the layers of a broker's connection, for a hold or a parting. Nothing may
    /// be read or sent on this stream any more.
    pub(crate) fn detach(&mut self) -> io::Result<(OwnedFd, TransportLayers)> {
        let socket = self.socket.duplicate()?;
        self.socket.unwatch();
        Ok((socket, std::mem::take(&mut self.transport)))
    }

    /// Reads the socket once and decrypts into [`ReadBuffers::plain`].
    fn poll_open(
        &mut self,
        inbound: &mut ReadBuffers,
        bytes_max: usize,
    ) -> Poll<io::Result<RawRead>> {
        let Self { socket, out, transport } = self;
        let Some(tls) = transport.tls() else {
            let buffer = &mut inbound.plain()[..bytes_max];
            let length = ready!(socket.poll_read(buffer))?;
            return Poll::Ready(Ok(match length {
                0 => RawRead::End,
                _ => RawRead::Bytes(length),
            }));
        };
        if tls.peer_closed() {
            return Poll::Ready(Ok(RawRead::End));
        }
        if let Some(error) = tls.take_failure() {
            return Poll::Ready(Err(error.into()));
        }
        let bytes_max = bytes_max.max(TLS_READ_BYTES_MIN);
        let length = ready!(socket.poll_read(&mut tls.read_buffer(inbound)[..bytes_max]))?;
        if length == 0 {
            // Without `close_notify`: many MQTT clients just close the socket.
            return Poll::Ready(Ok(RawRead::End));
        }
        let mut replies = Vec::new();
        let opened = tls.open(inbound, length, &mut replies);
        if !replies.is_empty() {
            // An alert. It is sent now or with the next write.
            out.append(replies);
            let _pending = out.poll_flush(socket)?;
        }
        let opened = opened?;
        Poll::Ready(Ok(match opened.plain {
            0 if opened.closed => RawRead::End,
            0 => RawRead::Nothing,
            length => RawRead::Bytes(length),
        }))
    }

    /// Sends `data` after a TLS ticket that may be waiting for it, and buffers what the socket does
    /// not take. Except for the first time, call it only after a ready [`Self::poll_flush`], so
    /// that at most one call's data is buffered.
    ///
    /// `backlog` is that of the source of `data`. If it is [`SourceBacklog::Waiting`] and the
    /// source's next read has no data, call [`Self::send_carried`].
    #[inline]
    pub(crate) fn poll_send(
        &mut self,
        data: Payload<'_>,
        backlog: impl FnOnce() -> SourceBacklog,
        framed: &mut Vec<u8>,
        sealed: &mut Vec<u8>,
    ) -> io::Result<()> {
        match self.transport.framing() {
            None => self.poll_send_wrapped(data.bytes(), sealed),
            Some(framing) => match framing.wrap(data, backlog, framed) {
                [] => Ok(()),
                messages => self.poll_send_wrapped(messages, sealed),
            },
        }
    }

    /// Like [`Self::poll_send_read`], but nothing waits for another read.
    pub(crate) fn poll_send_copy(&mut self, data: &[u8], sealed: &mut Vec<u8>) -> io::Result<()> {
        self.poll_send_read(data, SourceBacklog::Empty, sealed)
    }

    /// Like [`Self::poll_send`], for bytes without room for a header in front.
    pub(crate) fn poll_send_read(
        &mut self,
        data: &[u8],
        backlog: SourceBacklog,
        sealed: &mut Vec<u8>,
    ) -> io::Result<()> {
        match self.transport.framing() {
            None => self.poll_send_wrapped(data, sealed),
            Some(framing) => {
                let framed = framing.wrap_copy(data, backlog);
                // The answer to a ping may still be buffered; after a close frame there is nothing
                // to send.
                if self.out.unsent() > 0 || framed.is_empty() {
                    return self.send_control(&framed);
                }
                self.poll_send_wrapped(&framed, sealed)
            }
        }
    }

    /// Whether the next read can be made at once, because the last one has filled its buffer.
    pub(crate) fn backlog(&self) -> SourceBacklog {
        if self.socket.can_read() { SourceBacklog::Waiting } else { SourceBacklog::Empty }
    }

    /// Sends the beginning of a packet that was waiting for the next read, if there is one. An
    /// incomplete fixed header goes on waiting.
    #[inline]
    pub(crate) fn send_carried(&mut self, sealed: &mut Vec<u8>) -> io::Result<()> {
        match self.framing().map_or(0, Framing::carried) {
            0 => Ok(()),
            _ => self.poll_send_copy(&[], sealed),
        }
    }

    /// Like [`Self::send_carried`], before a move to another process. `false`: some of it is
    /// still here.
    pub(crate) fn flush_carried(&mut self) -> bool {
        let sent = with_scratch(|scratch| self.send_carried(&mut scratch.sealed));
        sent.is_ok() && self.unsent() == 0 && self.framing().map_or(0, Framing::carried) == 0
    }

    fn poll_send_wrapped(&mut self, data: &[u8], sealed: &mut Vec<u8>) -> io::Result<()> {
        let Self { socket, out, transport } = self;
        match transport.tls() {
            None => out.poll_send(socket, data),
            Some(tls) => {
                let kept = out.take_unsent(sealed);
                let end = tls.seal(data, sealed, kept)?;
                if tls.must_close() {
                    socket.order_close(CloseReason::TlsKeyLimit);
                }
                out.poll_send(socket, &sealed[..end])
            }
        }
    }

    /// Buffers bytes without encryption, to be sent with the next ones or by [`Self::poll_flush`].
    pub(crate) fn enqueue(&mut self, bytes: Vec<u8>) {
        self.out.append(bytes);
    }

    /// Ready when everything has been sent.
    #[inline]
    pub(crate) fn poll_flush(&mut self) -> Poll<io::Result<()>> {
        self.out.poll_flush(&self.socket)
    }

    /// See [`SendBuffer::poll_splice`]. Only for a plain stream.
    pub(crate) fn poll_splice(
        &mut self,
        source: &Socket,
        pipes: usize,
        bytes_max: usize,
    ) -> Poll<io::Result<SpliceOutcome>> {
        self.out.poll_splice(source, pipes, bytes_max)
    }

    /// Closes the sending direction in order, with `close_notify`, and a close frame for a client.
    pub(crate) fn poll_shutdown(&mut self) -> Poll<io::Result<()>> {
        let goodbye = self.transport.seal_end()?;
        let Self { socket, out, .. } = self;
        if !goodbye.is_empty() {
            let kept = out.unsent();
            out.append(goodbye);
            if kept == 0 {
                // Corked, so that it shares a segment with the FIN.
                out.try_send_corked(socket)?;
            }
        }
        ready!(out.poll_flush(socket))?;
        Poll::Ready(socket.shut_down())
    }

    /// Closes the sending direction even if the peer has not taken all before, unless it is a broker
    /// that is to close first.
    pub(crate) fn close_sending_now(&mut self) {
        if !self.is_left_to_broker(false) && self.poll_shutdown().is_pending() {
            let _failed = self.socket.shut_down();
        }
    }

    /// Whether the peer is a broker that is to close first, if nothing more is sent. Such a stream
    /// is not shut down, but detached and left to [`crate::goodbye::Partings`].
    pub(crate) fn first_close(&self, is_planned: bool) -> FirstClose {
        self.framing().map_or(FirstClose::Tidegate, |framing| framing.first_close(is_planned))
    }

    /// Whether the peer is a broker that is to close first, and has been sent everything.
    pub(crate) fn is_left_to_broker(&self, is_planned: bool) -> bool {
        self.first_close(is_planned) != FirstClose::Tidegate && self.unsent() == 0
    }

    pub(crate) fn keep_alive(&self, keepalive: TcpKeepalive) {
        // If the socket is closed, the next read reports it.
        let _failed = keepalive.apply(&self.socket);
    }

    /// The socket's error, if it has failed while it is not being read. An orderly end is no
    /// failure. `POLLHUP` is no sign of one either: it is also set when both directions were
    /// closed and there is still something to read.
    pub(crate) fn failure(&self) -> Option<io::Error> {
        if !self.pending_events(PollFlags::RDHUP).contains(PollFlags::ERR) {
            return None;
        }
        let error = self.socket.take_error();
        Some(error.unwrap_or_else(|| io::ErrorKind::ConnectionReset.into()))
    }

    /// Whether the other side has closed or failed while it is not being read. What it sent before
    /// can still be read.
    pub(crate) fn peer_has_closed(&self) -> bool {
        let gone = PollFlags::RDHUP | PollFlags::HUP | PollFlags::ERR;
        self.pending_events(PollFlags::RDHUP).intersects(gone)
    }

    /// Whether the other side has sent anything that has not been read.
    pub(crate) fn has_input(&self) -> bool {
        !self.pending_events(PollFlags::IN).is_empty()
    }

    /// The wanted events and errors, as the kernel reports them.
    fn pending_events(&self, wanted: PollFlags) -> PollFlags {
        let mut polled = [PollFd::new(&self.socket, wanted)];
        let found = rustix::event::poll(&mut polled, Some(&Timespec::default()));
        found.map_or(PollFlags::empty(), |_| polled[0].revents())
    }

    /// How many bytes the kernel would take now, if it keeps `unsent_max` at most that are not sent
    /// yet.
    pub(crate) fn room(&self, unsent_max: usize) -> usize {
        send_room(&self.socket, unsent_max).unwrap_or(0)
    }

    /// Whether the other side has closed while it waited to be accepted, and not right after
    /// sending its data. It costs a system call only if an end was reported.
    pub(crate) fn closed_in_backlog(&self, accepted: Instant) -> bool {
        /// A client that only half-closes does so at once, and still expects a reply.
        const WAIT_MIN: Duration = Duration::from_millis(200);
        let close = self.socket.is_unsure().then(|| PeerClose::of(&self.socket));
        let Some(Ok(Some(PeerClose { is_reset, since_sent, since_received }))) = close else {
            return false;
        };
        let queued = since_sent.saturating_sub(accepted.elapsed());
        let waited = since_sent.saturating_sub(since_received);
        is_reset || queued.min(waited) >= WAIT_MIN
    }

    pub(crate) fn acknowledge(&self) {
        let _failed = acknowledge(&self.socket);
    }

    /// Makes the next flush try to write although the kernel has reported no room. It does so only
    /// when a half or a third of its buffer is free, which takes minutes on a slow line, but it
    /// takes bytes as soon as there is any room.
    pub(crate) fn retry_write(&self) {
        self.socket.set_writable();
        let _failed = clear_user_timeout(&self.socket);
    }

    /// Buffered memory in bytes: what the socket has not taken, and incomplete records and frames.
    pub(crate) fn held(&self) -> usize {
        let unsent = self.out.held();
        // Carried bytes outlast the next poll only behind unsent ones, or if they are at most four.
        let framing = self
            .framing()
            .map_or(0, |framing| framing.held() + if unsent > 0 { framing.carried() } else { 0 });
        unsent + self.tls().map_or(0, TlsState::held) + framing
    }

    /// Sets the reason for the close frame, if there is one.
    pub(crate) fn set_close_reason(&mut self, reason: CloseReason) {
        if let Some(framing) = self.transport.framing() {
            framing.set_close_reason(reason);
        }
    }

    pub(crate) fn close_code(&self) -> Option<CloseCode> {
        self.framing()?.close_code()
    }

    /// Sends a ping. `false`: nothing has come since the last one.
    pub(crate) fn ping(&mut self) -> io::Result<bool> {
        // Slow peers are detected in another way.
        if self.out.unsent() > 0 {
            return Ok(true);
        }
        let Some(framing) = self.transport.framing() else {
            return Ok(true);
        };
        let Some(ping) = framing.ping() else {
            return Ok(false);
        };
        self.send_control(&ping)?;
        Ok(true)
    }

    /// Whether the other side has violated the WebSocket protocol.
    pub(crate) fn is_broken(&self) -> bool {
        self.framing().is_some_and(Framing::is_broken)
    }

    /// Whether the peer was sent a close frame, after which nothing more may be sent.
    pub(crate) fn sent_close_frame(&self) -> bool {
        self.framing().is_some_and(Framing::sent_close)
    }

    /// Whether the peer was sent a part of a message, and so of a packet.
    pub(crate) fn is_inside_message(&self) -> bool {
        self.framing().is_some_and(Framing::is_inside_message)
    }

    pub(crate) fn unsent(&self) -> usize {
        self.out.unsent()
    }

    /// Received bytes of an incomplete TLS record.
    pub(crate) fn incomplete(&self) -> usize {
        self.tls().map_or(0, TlsState::incomplete)
    }

    /// Whether the stream's protocol has a closing message of its own: `close_notify` or a close
    /// frame.
    pub(crate) const fn has_close_message(&self) -> bool {
        self.transport.0.is_some()
    }

    /// Appends one read to `into`; returns 0 at the end of the stream. Cancel-safe.
    pub(crate) async fn read_into(&mut self, into: &mut Vec<u8>) -> io::Result<usize> {
        /// Reads without application bytes before other connections are polled.
        const EMPTY_READS_MAX: usize = 8;
        poll_fn(|task| {
            self.socket.watch_host();
            with_scratch(|scratch| {
                for _ in 0..EMPTY_READS_MAX {
                    match ready!(self.poll_read(&mut scratch.inbound))? {
                        ReadOutcome::Data(data) => {
                            into.extend_from_slice(data.bytes());
                            return Poll::Ready(Ok(data.bytes().len()));
                        }
                        // For example session tickets. A broker with Nagle's algorithm sends the
                        // CONNACK after them only when they are
                        // acknowledged, which the kernel would do after 40 ms.
                        ReadOutcome::Nothing => self.acknowledge(),
                        ReadOutcome::End => return Poll::Ready(Ok(0)),
                    }
                }
                task.waker().wake_by_ref();
                Poll::Pending
            })
        })
        .await
    }

    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        poll_fn(|_| self.poll_flush()).await
    }

    /// Sends all of `data`. Not cancel-safe: part of it may have been sent.
    pub(crate) async fn send_all(&mut self, data: &[u8]) -> io::Result<()> {
        self.flush().await?;
        poll_fn(|_| {
            Poll::Ready(with_scratch(|scratch| self.poll_send_copy(data, &mut scratch.sealed)))
        })
        .await?;
        self.flush().await
    }
}

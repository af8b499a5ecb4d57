//! The deadline of an admin connection, which moves with each request and response. There is no
//! timer here: the connection's future reads the deadline after each poll. The same transitions are
//! reported to the eviction order (`ConnectionSlot`).

use super::connection_table::ConnectionSlot;
use super::eviction::RequestState;
use super::transport::AdminStream;
use parking_lot::Mutex;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

/// When a connection is closed. Updated while the connection is polled, and read right after.
pub(super) struct ConnectionDeadline {
    state: Mutex<State>,
    request_timeout: Duration,
    idle_timeout: Duration,
    slot: Arc<ConnectionSlot>,
}

struct State {
    at: Instant,
    between_requests: bool,
}

impl ConnectionDeadline {
    /// For a connection that was just accepted and has not sent a request.
    pub(super) fn new(
        request_timeout: Duration,
        idle_timeout: Duration,
        slot: Arc<ConnectionSlot>,
    ) -> Self {
        let state = State { at: Instant::now() + request_timeout, between_requests: false };
        Self { state: Mutex::new(state), request_timeout, idle_timeout, slot }
    }

    pub(super) fn at(&self) -> Instant {
        self.state.lock().at
    }

    /// The first bytes after a response start a new request; later ones do not extend the deadline.
    fn received(&self) {
        let mut state = self.state.lock();
        if state.between_requests {
            *state = State { at: Instant::now() + self.request_timeout, between_requests: false };
            self.slot.set_state(RequestState::Incomplete);
        }
    }

    /// A request was read and its response is ready to be sent.
    pub(super) fn responded(&self) {
        let at = Instant::now() + self.idle_timeout;
        let mut state = self.state.lock();
        *state = State { at, between_requests: true };
        self.slot.set_state(RequestState::Responded);
    }
}

/// A stream that reports received bytes to its [`ConnectionDeadline`].
pub(super) struct DeadlineStream {
    stream: AdminStream,
    deadline: Arc<ConnectionDeadline>,
}

impl DeadlineStream {
    pub(super) const fn new(stream: AdminStream, deadline: Arc<ConnectionDeadline>) -> Self {
        Self { stream, deadline }
    }
}

impl AsyncRead for DeadlineStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        if buffer.filled().len() > before {
            self.deadline.received();
        }
        polled
    }
}

impl AsyncWrite for DeadlineStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

#[cfg(test)]
mod tests {
    use super::super::connection_table::ConnectionTable;
    use super::*;
    use std::net::Ipv4Addr;

    #[tokio::test(start_paused = true)]
    async fn more_bytes_of_a_request_do_not_extend_the_deadline() {
        let (slot, _) = ConnectionTable::new(1).register(Ipv4Addr::LOCALHOST.into());
        let timeouts = (Duration::from_secs(5), Duration::from_secs(60));
        let deadline = ConnectionDeadline::new(timeouts.0, timeouts.1, Arc::new(slot));
        let begun = Instant::now();
        tokio::time::advance(Duration::from_secs(4)).await;
        deadline.received();
        assert_eq!(deadline.at() - begun, Duration::from_secs(5));
        deadline.responded();
        assert_eq!(deadline.at() - begun, Duration::from_secs(64));
        tokio::time::advance(Duration::from_secs(10)).await;
        deadline.received();
        assert_eq!(deadline.at() - begun, Duration::from_secs(19));
        deadline.received();
        assert_eq!(deadline.at() - begun, Duration::from_secs(19));
    }
}

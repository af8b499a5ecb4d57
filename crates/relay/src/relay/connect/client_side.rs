//! Reads a client between its CONNECT and its CONNACK.

use super::pending_client::ConnectInfo;
use crate::relay::forward::stream::Stream;
use crate::relay::guard::ConnectionGuard;
use parking_lot::{Mutex, MutexGuard};
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;
use tidegate_tier::joining::client::{ClientEnd, LAST_ATTEMPT_AFTER, SentAhead};

/// Limit of what a client may send without waiting for the broker's answer. Beyond that it is not
/// read, so its end is not detected.
const LEFTOVER_BYTES_MAX: usize = 64 * 1024;

/// Never contended: the search and the reader of the client run in one task.
pub(super) struct ClientSide<'a>(Mutex<WaitingClient<'a>>);

pub(super) struct WaitingClient<'a> {
    pub(super) stream: &'a mut Stream,
    /// What has come behind the CONNECT.
    pub(super) leftover: &'a mut Vec<u8>,
    pub(super) guard: &'a mut ConnectionGuard,
    connect_bytes: usize,
}

impl WaitingClient<'_> {
    /// Appends one read to `leftover`. Returns 0 at the end of the stream.
    pub(super) fn poll_read(&mut self, task: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let count = ready!(pin!(self.stream.read_into(self.leftover)).poll(task))?;
        if count > 0 {
            self.guard.charge_setup(self.connect_bytes + self.leftover.capacity());
        }
        Poll::Ready(Ok(count))
    }

    /// A client may wait for seconds, and be revoked meanwhile.
    pub(super) fn serve_recheck(&self) {
        self.guard.serve_recheck(self.stream.tls());
    }
}

impl<'a> ClientSide<'a> {
    pub(super) fn new(
        stream: &'a mut Stream,
        leftover: &'a mut Vec<u8>,
        guard: &'a mut ConnectionGuard,
        connect_info: Option<&ConnectInfo>,
    ) -> Self {
        let connect_bytes = connect_info.map_or(0, |connect_info| connect_info.bytes.capacity());
        Self(Mutex::new(WaitingClient { stream, leftover, guard, connect_bytes }))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, WaitingClient<'a>> {
        self.0.lock()
    }

    /// Cancel-safe: what was read stays in `leftover`.
    pub(super) fn read_until_end(&self) -> impl Future<Output = ClientEnd> {
        poll_fn(|task| {
            let mut client = self.lock();
            client.serve_recheck();
            while client.leftover.len() < LEFTOVER_BYTES_MAX {
                let end = match ready!(client.poll_read(task)) {
                    Ok(0) => ClientEnd::Closed,
                    Ok(_) => continue,
                    Err(_) => ClientEnd::Reset,
                };
                return Poll::Ready(end(SentAhead::of(client.leftover)));
            }
            Poll::Pending
        })
    }

    /// A `tcp` client is not read: in a protocol in which the server sends first, it may have closed
    /// its sending side for good. So it counts as a sensor if it has closed, which only matters when
    /// the time for a sensor's attempts is over.
    pub(super) async fn watch_for_end(&self, arrived: Instant) -> ClientEnd {
        let connection = Arc::clone(&self.lock().guard.connection);
        let mut timer = pin!(connection.waker.sleep_until((arrived + LAST_ATTEMPT_AFTER).into()));
        let mut is_late = false;
        poll_fn(|task| {
            let client = self.lock();
            client.serve_recheck();
            is_late = is_late || timer.as_mut().poll(task).is_ready();
            if is_late && client.stream.peer_has_closed() {
                return Poll::Ready(ClientEnd::Closed(SentAhead::Publish));
            }
            Poll::Pending
        })
        .await
    }
}

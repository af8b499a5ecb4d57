//! Reads a client between its CONNECT and its CONNACK.

use super::pending_client::ConnectInfo;
use crate::relay::forward::stream::Stream;
use crate::relay::guard::ConnectionGuard;
use parking_lot::{Mutex, MutexGuard};
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::task::{Context, Poll, ready};
use tidegate_tier::joining::client::{ClientEnd, SentAhead};
use tidegate_tier::wills::WillKey;
use tidegate_wire::mqtt::{Decoded, Version, decode_connect};

/// Limit of what a client may send without waiting for the broker's answer. Beyond that it is not
/// read, so its end is not detected.
const LEFTOVER_BYTES_MAX: usize = 64 * 1024;

/// Never contended: the search and the reader of the client run in one task.
pub(super) struct ClientSide<'a>(Mutex<WaitingClient<'a>>);

pub(super) struct WaitingClient<'a> {
    pub(super) stream: &'a mut Stream,
    /// What has come behind the CONNECT, or all bytes of a `tcp` client.
    pub(super) leftover: &'a mut Vec<u8>,
    pub(super) first_bytes: FirstBytes,
    pub(super) guard: &'a mut ConnectionGuard,
    connect_bytes: usize,
}

/// How a client's bytes begin.
#[derive(Clone, Copy, Debug)]
pub(super) enum FirstBytes {
    /// The listener speaks MQTT, and has taken the CONNECT.
    Parsed,
    /// A `tcp` client has not sent enough to tell.
    Awaited,
    /// A `tcp` client has sent a CONNECT of this `length`.
    Connect { length: usize, version: Version, key: Option<WillKey> },
    /// A `tcp` client has another protocol. It is read no further, and its end does not count,
    /// because it may have closed its sending side for good.
    Other,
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

    /// Reads a `tcp` client until its protocol is known.
    pub(super) fn poll_first_bytes(&mut self, task: &mut Context<'_>) -> Poll<()> {
        while matches!(self.first_bytes, FirstBytes::Awaited) {
            match decode_connect(self.leftover, LEFTOVER_BYTES_MAX) {
                Ok(Decoded::Complete { value: connect, consumed: length }) => {
                    // The connection's own record stays that of a client whose protocol is unknown.
                    let mut details = self.guard.connection.details().clone();
                    details.record_connect(&connect);
                    let key = details.order_key(&self.guard.context.origin);
                    self.first_bytes =
                        FirstBytes::Connect { length, version: connect.version, key };
                }
                Ok(Decoded::Incomplete { .. }) => {
                    if !ready!(self.poll_read(task)).is_ok_and(|count| count > 0) {
                        self.first_bytes = FirstBytes::Other;
                    }
                }
                Err(_) => self.first_bytes = FirstBytes::Other,
            }
        }
        Poll::Ready(())
    }

    /// What the client has sent behind its CONNECT.
    pub(super) fn sent_ahead(&self) -> SentAhead {
        match self.first_bytes {
            FirstBytes::Parsed => SentAhead::of(self.leftover),
            FirstBytes::Connect { length, .. } => {
                SentAhead::of(self.leftover.get(length..).unwrap_or_default())
            }
            FirstBytes::Awaited | FirstBytes::Other => SentAhead::Other,
        }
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
        let first_bytes = connect_info.map_or(FirstBytes::Awaited, |_| FirstBytes::Parsed);
        Self(Mutex::new(WaitingClient { stream, leftover, first_bytes, guard, connect_bytes }))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, WaitingClient<'a>> {
        self.0.lock()
    }

    /// Cancel-safe: what was read stays in `leftover`.
    pub(super) fn read_until_end(&self) -> impl Future<Output = ClientEnd> {
        poll_fn(|task| {
            let mut client = self.lock();
            client.serve_recheck();
            ready!(client.poll_first_bytes(task));
            if matches!(client.first_bytes, FirstBytes::Other) {
                return Poll::Pending;
            }
            while client.leftover.len() < LEFTOVER_BYTES_MAX {
                let end = match ready!(client.poll_read(task)) {
                    Ok(0) => ClientEnd::Closed,
                    Ok(_) => continue,
                    Err(_) => ClientEnd::Reset,
                };
                return Poll::Ready(end(client.sent_ahead()));
            }
            Poll::Pending
        })
    }
}

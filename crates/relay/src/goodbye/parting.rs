//! WebSocket connections whose client has left, and which their broker is to close first. See
//! [`FirstClose`].
//!
//! They wait on a thread of their own, so that neither the client nor its worker waits with them.
//! Each has a permit of the limit of connections, which follows from that of open files.

use super::broker_socket::BrokerSocket;
use super::transport::{BoxedPermit, BrokerTransport, HeldSocket as _};
use rustix::net::{SendFlags, Shutdown};
use std::os::fd::OwnedFd;
use std::time::Duration;
use std::{fmt, io};
use tidegate_runtime::tasks::Tasks;
use tidegate_tier::closing::goodbye::{FirstClose, WithoutPong};
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

/// Acquires a permit of the instance's limit of connections. `None`: the instance is full.
pub(super) type PermitSource = dyn Fn() -> Option<BoxedPermit> + Send + Sync;

/// The connections that wait for their brokers to close.
pub struct Partings {
    tasks: Tasks,
    waiting: TaskTracker,
    permits: Box<PermitSource>,
}

/// A broker's connection on which nothing is left to forward.
#[derive(Debug)]
pub(crate) struct PartingConnection {
    pub(crate) socket: OwnedFd,
    pub(crate) transport: Box<dyn BrokerTransport>,
    pub(crate) first_close: FirstClose,
    pub(crate) without_pong: WithoutPong,
    /// If the broker does not close first: how long it is read after the end of the stream. A
    /// closed socket would answer it with a reset, which discards what it has not received yet.
    pub(crate) linger: Duration,
    pub(crate) permit: Option<BoxedPermit>,
}

impl fmt::Debug for Partings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Partings").finish_non_exhaustive()
    }
}

impl Partings {
    pub(super) fn new(tasks: Tasks, permits: Box<PermitSource>) -> Self {
        Self { tasks, waiting: TaskTracker::new(), permits }
    }

    /// Discards what the broker still sends, until it closes or its time is up.
    pub(crate) fn part(&self, connection: PartingConnection) {
        let PartingConnection { socket, transport, first_close, without_pong, linger, permit } =
            connection;
        self.tasks.spawn_to_completion(self.waiting.track_future(async move {
            if let Ok(mut broker) = BrokerSocket::discarding(socket, transport) {
                broker.part(first_close, without_pong, linger).await;
            }
            drop(permit);
        }));
    }

    /// A permit for [`Self::part_unread`]. `None`: the instance is full.
    pub(crate) fn try_acquire_permit(&self) -> Option<BoxedPermit> {
        (self.permits)()
    }

    /// Like [`Self::part`], for a login that was left without an answer and has got a DISCONNECT.
    /// The socket is not read, because the pool may be watching it for that answer.
    pub(crate) fn part_unread(
        &self,
        socket: OwnedFd,
        mut transport: Box<dyn BrokerTransport>,
        permit: BoxedPermit,
    ) {
        self.tasks.spawn_to_completion(self.waiting.track_future(async move {
            if let Ok(socket) = socket.open() {
                let _late = timeout(FirstClose::BROKER_TIME, closed_by_peer(&socket)).await;
                // These fail if the broker has closed, as it usually has.
                let _closed = rustix::net::send(&socket, &transport.end(), SendFlags::NOSIGNAL);
                let _closed = rustix::net::shutdown(&socket, Shutdown::Write);
            }
            drop(permit);
        }));
    }

    /// Whether a broker still has time to close a connection. The end of this process would close
    /// it first.
    pub fn is_any(&self) -> bool {
        !self.waiting.is_empty()
    }
}

/// Returns when the peer has ended its stream, without reading what came before.
async fn closed_by_peer(socket: &TcpStream) -> io::Result<()> {
    while !socket.ready(Interest::READABLE).await?.is_read_closed() {
        // Clears the readiness, so that the next turn waits for news.
        let _would_block =
            socket.try_io(Interest::READABLE, || Err::<(), _>(io::ErrorKind::WouldBlock.into()));
    }
    Ok(())
}

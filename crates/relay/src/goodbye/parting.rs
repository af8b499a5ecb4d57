//! Connections over WebSocket that have carried a DISCONNECT, and whose client has left. The broker
//! closes them first, see [`FirstClose`].
//!
//! They wait on a thread of their own, so that neither the client nor its worker waits with them.

use super::broker_socket::BrokerSocket;
use super::transport::{BoxedPermit, BrokerTransport};
use rustix::net::{SendFlags, Shutdown};
use std::os::fd::OwnedFd;
use tidegate_runtime::tasks::Tasks;
use tidegate_tier::closing::goodbye::FirstClose;
use tokio::time::sleep;
use tokio_util::task::TaskTracker;

/// The connections that wait for their brokers to close.
#[derive(Debug)]
pub struct Partings {
    tasks: Tasks,
    waiting: TaskTracker,
}

impl Partings {
    pub(super) fn new(tasks: Tasks) -> Self {
        Self { tasks, waiting: TaskTracker::new() }
    }

    /// Discards what the broker still sends, until it closes or its time is up.
    pub(crate) fn part(
        &self,
        socket: OwnedFd,
        transport: Box<dyn BrokerTransport>,
        permit: BoxedPermit,
    ) {
        self.tasks.spawn_to_completion(self.waiting.track_future(async move {
            if let Ok(mut broker) = BrokerSocket::discarding(socket, transport) {
                broker.part().await;
            }
            drop(permit);
        }));
    }

    /// Like [`Self::part`], for a login without an answer. The socket is not read, because the pool
    /// may be watching it for that answer.
    pub(crate) fn part_unread(&self, socket: OwnedFd, mut transport: Box<dyn BrokerTransport>) {
        self.tasks.spawn_to_completion(self.waiting.track_future(async move {
            sleep(FirstClose::BROKER_TIME).await;
            // These fail if the broker has closed, as it usually has.
            let _closed = rustix::net::send(&socket, &transport.end(), SendFlags::NOSIGNAL);
            let _closed = rustix::net::shutdown(&socket, Shutdown::Write);
        }));
    }

    /// Whether a broker still has time to close a connection. The end of this process would close
    /// it first.
    pub fn is_any(&self) -> bool {
        !self.waiting.is_empty()
    }
}

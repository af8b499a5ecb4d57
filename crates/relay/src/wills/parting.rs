//! Connections over WebSocket that have carried a DISCONNECT, and whose client has left. The broker
//! closes them first, see [`FirstClose`].
//!
//! They wait on the thread of the holds, so that neither the client nor its worker waits with them.

use super::held::BrokerSocket;
use super::{BoxedPermit, BrokerTransport, Wills};
use rustix::net::{SendFlags, Shutdown};
use std::os::fd::OwnedFd;
use tidegate_tier::closing::goodbye::FirstClose;
use tokio::time::sleep;

impl Wills {
    /// Discards what the broker still sends, until it closes or its time is up.
    pub(crate) fn part(
        &self,
        socket: OwnedFd,
        transport: Box<dyn BrokerTransport>,
        permit: BoxedPermit,
    ) {
        self.tasks.spawn_to_completion(self.parting.track_future(async move {
            if let Ok(mut broker) = BrokerSocket::discarding(socket, transport) {
                broker.part().await;
            }
            drop(permit);
        }));
    }

    /// Like [`Self::part`], for a login without an answer. The socket is not read, because the pool
    /// may be watching it for that answer.
    pub(crate) fn part_unread(&self, socket: OwnedFd, mut transport: Box<dyn BrokerTransport>) {
        self.tasks.spawn_to_completion(self.parting.track_future(async move {
            sleep(FirstClose::BROKER_TIME).await;
            // These fail if the broker has closed, as it usually has.
            let _closed = rustix::net::send(&socket, &transport.end(), SendFlags::NOSIGNAL);
            let _closed = rustix::net::shutdown(&socket, Shutdown::Write);
        }));
    }

    /// Whether a broker still has time to close a connection. The end of this process would close
    /// it first.
    pub fn is_parting(&self) -> bool {
        !self.parting.is_empty()
    }
}

//! An old process as a worker of its instance. It is called a **keeper** here, because workers are
//! threads. It forwards the messages of the connections that could not move, and reports everything
//! else. This module has what both sides share: `messages` (the protocol), `packets` (its socket)
//! and `record` (a connection as a message). The sides are [`super::keeping`] and [`super::records`].

pub(super) mod messages;
pub(super) mod packets;
mod record;
#[cfg(test)]
mod released_tests;

pub use messages::{KEEPER_PROTOCOL, KeeperSettings};
pub use packets::socket_pair;

use super::connection::Connection;
use crate::goodbye::HoldNews;
use messages::{Base64, ClientRecord, RecordChange, RecordEnd};
use std::sync::Arc;
use tokio::sync::oneshot;

/// What the threads of a keeper pass to the task that has its socket. One queue keeps it in order.
#[derive(Debug)]
pub(super) enum KeeperReport {
    Record(Arc<Connection>, Box<ClientRecord>),
    Changed(Arc<Connection>, RecordChange),
    Chain(Arc<Connection>, Vec<Base64>),
    /// Its sockets are in another process, or back with a new connection of this one.
    Moved(Arc<Connection>),
    Ended(Arc<Connection>, Box<(ClientRecord, RecordEnd)>),
    Hold(HoldNews),
    /// Is dropped when all before it has been sent.
    Pause(oneshot::Sender<()>),
    /// All records for the request with this number have been reported.
    Complete(u64),
    Swept,
    Retire,
}

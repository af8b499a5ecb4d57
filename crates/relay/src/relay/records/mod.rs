//! The connections of the old processes, in their instance. Each is a **record**: a connection
//! without sockets, in a registry beside those of the workers. It has its slot at the broker and its
//! places in the limits, so all that lists, counts or closes connections finds it like any other.
//! The other side is [`super::keeper`].
//!
//! Reading order: `keepers` (the list, for all threads), `thread` (which has the sockets), `host`
//! (what the links share), `link` (the records of one keeper), `past` (what it has remembered).

mod host;
mod keepers;
mod link;
mod past;
mod thread;

pub use host::RecordHost;
pub use keepers::{KeeperInfo, KeeperStage, KeeperState, Keepers};
pub use thread::RecordThread;

use super::{ConnectionOrigin, CountedSource, ListenerContext};
use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;
use tidegate_brokers::pool::Pool;

/// Where a record belongs in this process.
#[derive(Clone, Debug)]
pub struct RecordPlace {
    /// For the registry of the records.
    pub context: Arc<ListenerContext>,
    /// The limits that the record counts towards.
    pub limits: Arc<dyn RecordLimits>,
}

/// The limits of a listener.
pub trait RecordLimits: Debug + Send + Sync {
    /// Counts a connection that was admitted before, until the result is dropped.
    fn count(self: Arc<Self>, client: IpAddr, sources: &[CountedSource]) -> Box<dyn Send>;
}

/// Finds the place of each record. None is refused: its listener or pool may be gone, and then it
/// fares as after a reload.
pub trait RecordPlaces: Send + Sync {
    /// The place of a connection that was `accepted` at that time. `None` after [`Self::clear`].
    fn place(&self, origin: ConnectionOrigin, accepted: Instant) -> Option<RecordPlace>;

    /// The pool with this name, also a removed one.
    fn pool(&self, name: &str) -> Option<Arc<Pool>>;

    /// All records have arrived.
    fn settle(&self);

    /// The last keeper has ended, so no place will be asked for.
    fn clear(&self);
}

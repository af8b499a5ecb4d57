//! The bans by name that a worker enforces. The rules are in [`tidegate_tier::orders::name_bans`].
//!
//! No client slips through while a ban arrives. A connection records its names before it looks at
//! the bans, and the bans are set before the open connections are searched.

use super::details::Details;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tidegate_api::client_query::{ID_BYTES, NAME_BYTES};
use tidegate_tier::orders::name_bans::{BannedField, NameBanSet};

// Exactly the names that are kept whole can be banned.
const _: () = assert!(BannedField::ClientId.bytes_max() == ID_BYTES);
const _: () = assert!(BannedField::Username.bytes_max() == NAME_BYTES);
const _: () = assert!(BannedField::CommonName.bytes_max() == NAME_BYTES);

/// The cause of a connection's end. The name itself has its own field in the access log.
#[derive(Debug, thiserror::Error)]
#[error("its {} is banned", .0.noun())]
pub(super) struct NameIsBanned(pub(super) BannedField);

/// One worker's bans by name. Without any, they cost one atomic load per connection.
#[derive(Debug, Default)]
pub struct WorkerNameBans {
    /// The lock of a connection's details orders this with the search of open connections.
    is_any: AtomicBool,
    /// No other lock is taken under it.
    banned: Mutex<Arc<NameBanSet>>,
}

impl WorkerNameBans {
    /// Replaces all bans.
    pub fn set(&self, banned: Arc<NameBanSet>) {
        let is_any = !banned.is_empty();
        *self.banned.lock() = banned;
        self.is_any.store(is_any, Relaxed);
    }

    /// The bans in force.
    pub fn get(&self) -> Arc<NameBanSet> {
        Arc::clone(&self.banned.lock())
    }

    /// The banned name of a connection, if it has one. `details` is only called if there are bans.
    pub(super) fn find<D: std::ops::Deref<Target = Details>>(
        &self,
        details: impl FnOnce() -> D,
    ) -> Option<NameIsBanned> {
        if !self.is_any.load(Relaxed) {
            return None;
        }
        let details = details();
        let (field, _) = details.banned_name(&self.banned.lock())?;
        Some(NameIsBanned(field))
    }
}

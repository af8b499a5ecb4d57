//! Lets connections wait for earlier ones of their client. The rule is in
//! `tidegate_tier::joining::order`.

use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tidegate_tier::joining::order::{ArrivalOrder, Rank};
use tokio_util::sync::CancellationToken;

/// The connections of one pool that have published and closed, and have no broker yet.
#[derive(Debug, Default)]
pub struct ClientLine {
    order: Mutex<ArrivalOrder<CancellationToken>>,
    /// Spares the usual client the lock.
    is_any: AtomicBool,
    has_silent_clients: AtomicBool,
}

/// Holds up the later connections of its client until it is dropped.
#[derive(Debug)]
pub struct Place {
    line: Arc<ClientLine>,
    rank: Rank,
}

impl ClientLine {
    /// Whether any connection holds up others.
    pub fn is_any(&self) -> bool {
        self.is_any.load(Relaxed)
    }

    /// Whether the last `tcp` client has sent its first bytes at once. In a protocol in which the
    /// server speaks first, each client would otherwise be waited for in vain.
    pub fn client_speaks_first(&self) -> bool {
        !self.has_silent_clients.load(Relaxed)
    }

    /// See [`Self::client_speaks_first`].
    pub fn set_client_speaks_first(&self, has_spoken: bool) {
        self.has_silent_clients.store(!has_spoken, Relaxed);
    }

    /// Lets a connection hold up the later ones.
    pub fn enter(self: &Arc<Self>, rank: Rank) -> Place {
        let mut order = self.order.lock();
        self.is_any.store(true, Relaxed);
        Place { line: Arc::clone(self), rank: order.enter(rank, CancellationToken::new()) }
    }

    /// The signal that the earlier connection has left. See [`ArrivalOrder::earlier_connection`].
    pub fn earlier_connection(&self, rank: Rank) -> Option<CancellationToken> {
        self.order.lock().earlier_connection(rank).cloned()
    }
}

impl Place {
    /// Where the connection stands.
    pub const fn rank(&self) -> Rank {
        self.rank
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut order = self.line.order.lock();
        let has_left = order.leave(self.rank);
        self.line.is_any.store(!order.is_empty(), Relaxed);
        drop(order);
        has_left.iter().for_each(CancellationToken::cancel);
    }
}

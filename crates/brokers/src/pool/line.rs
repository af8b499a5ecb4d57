//! Lets connections wait for earlier ones of their client id. The rule is in
//! `tidegate_tier::joining::order`.

use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Instant;
use tidegate_runtime::clock::now;
use tidegate_tier::joining::order::{ArrivalOrder, Rank};
use tokio_util::sync::CancellationToken;

/// The connections of one pool that have published and closed, and have no broker yet.
#[derive(Debug, Default)]
pub struct ClientLine {
    order: Mutex<ArrivalOrder<CancellationToken>>,
    /// Spares the usual client the lock.
    is_any: AtomicBool,
}

/// Holds up the later connections of its client id until it is dropped.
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

    /// Lets a connection hold up the later ones.
    pub fn enter(self: &Arc<Self>, rank: Rank) -> Place {
        let mut order = self.order.lock();
        self.is_any.store(true, Relaxed);
        Place { line: Arc::clone(self), rank: order.enter(rank, CancellationToken::new()) }
    }

    /// The signal that the earlier connection has left, and the end of the wait for it.
    /// See [`ArrivalOrder::earlier_connection`].
    pub fn earlier_connection(
        &self,
        rank: Rank,
        extended_to: Option<Instant>,
    ) -> Option<(CancellationToken, Instant)> {
        let order = self.order.lock();
        let (has_left, until) = order.earlier_connection(rank, extended_to, now())?;
        Some((has_left.clone(), until))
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

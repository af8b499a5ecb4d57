//! Shares `admin::eviction` between connections, and closes those that it evicts.

use crate::admin::eviction::{EvictionOrder, RequestState, SlotId};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// All open connections of the server. Clones share the state.
#[derive(Clone)]
pub(super) struct ConnectionTable(Arc<Mutex<State>>);

struct State {
    order: EvictionOrder,
    evictions: HashMap<SlotId, CancellationToken>,
}

impl ConnectionTable {
    pub(super) fn new(connections: usize) -> Self {
        Self(Arc::new(Mutex::new(State {
            order: EvictionOrder::new(connections),
            evictions: HashMap::new(),
        })))
    }

    /// Registers an accepted connection. Also returns how many others were closed for it.
    pub(super) fn register(&self, from: IpAddr) -> (ConnectionSlot, usize) {
        let mut state = self.0.lock();
        let (id, evicted) = state.order.register(from, Instant::now().into_std());
        for id in &evicted {
            if let Some(eviction) = state.evictions.remove(id) {
                eviction.cancel();
            }
        }
        let eviction = CancellationToken::new();
        state.evictions.insert(id, eviction.clone());
        let slot = ConnectionSlot { id, eviction, table: self.clone() };
        (slot, evicted.len())
    }
}

/// A connection's registration, removed on drop.
pub(super) struct ConnectionSlot {
    id: SlotId,
    eviction: CancellationToken,
    table: ConnectionTable,
}

impl ConnectionSlot {
    /// Cancelled when the connection is evicted.
    pub(super) fn eviction(&self) -> CancellationToken {
        self.eviction.clone()
    }

    pub(super) fn trust(&self) {
        self.table.0.lock().order.trust(self.id);
    }

    pub(super) fn set_state(&self, state: RequestState) {
        let now = Instant::now().into_std();
        self.table.0.lock().order.set_state(self.id, state, now);
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut state = self.table.0.lock();
        state.order.remove(self.id);
        state.evictions.remove(&self.id);
    }
}

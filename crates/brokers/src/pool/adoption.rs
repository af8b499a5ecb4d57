//! Counts the connections that another process of this instance has opened.

use super::{PickContext, PickReason, Pool, Slot};
use std::sync::Arc;
use tidegate_tier::balance::{Picker, SlotKey};
use tidegate_tier::endpoint::EndpointId;

impl Pool {
    /// This instance's connections by endpoint, for [`Self::reserve`] in the next process.
    pub fn own_connections(&self) -> Vec<(EndpointId, u32)> {
        self.picker.lock().own_connections()
    }

    /// Counts connections of the old process, until each is adopted or [`Self::end_reservations`].
    pub fn reserve(&self, counts: &[(EndpointId, u32)]) {
        let aliases = self.dual_stack.aliases();
        for (endpoint, count) in counts {
            self.picker.lock().reserve(aliases.broker(*endpoint), *count);
        }
        self.traffic_changed.notify_one();
    }

    /// Frees the reserved places that no connection has taken.
    pub fn end_reservations(&self) {
        self.picker.lock().end_reservations();
        self.freed(true);
        self.wake_all_waiting();
    }

    /// Counts a connection that another process keeps, in a reserved place if there is one. `why`
    /// and `context` describe that process's pick.
    pub fn adopt(
        self: &Arc<Self>,
        endpoint: EndpointId,
        why: PickReason,
        context: PickContext,
    ) -> Slot {
        Slot::adopted(Arc::clone(self), self.count(endpoint, Picker::adopt), why, context)
    }

    /// Like [`Self::adopt`], for a connection whose sockets have moved here. Its record has taken
    /// the reserved place, and is about to end.
    pub fn adopt_moved(
        self: &Arc<Self>,
        endpoint: EndpointId,
        why: PickReason,
        context: PickContext,
    ) -> Slot {
        Slot::adopted(Arc::clone(self), self.count(endpoint, Picker::add_connection), why, context)
    }

    fn count(&self, endpoint: EndpointId, add: fn(&mut Picker, EndpointId) -> SlotKey) -> SlotKey {
        let mut picker = self.picker.lock();
        let is_known = picker.knows(endpoint);
        let key = add(&mut picker, endpoint);
        drop(picker);
        self.service.lock().record_adopted();
        self.changed.notify_one();
        if !is_known {
            self.traffic_changed.notify_one();
        }
        key
    }

    /// See [`Picker::freeze`].
    pub fn freeze(&self) {
        self.picker.lock().freeze();
    }
}

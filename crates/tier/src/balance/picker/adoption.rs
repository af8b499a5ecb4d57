//! Connections that another process of this instance has opened.
//!
//! A new process learns their numbers before it serves, and each connection a moment later. It
//! reserves those numbers meanwhile, or a full broker would seem empty to the whole tier.

use super::Picker;
use crate::balance::row::SlotKey;
use crate::endpoint::EndpointId;

impl Picker {
    /// Own connections by endpoint, for [`Self::reserve`] in the next process.
    pub fn own_connections(&self) -> Vec<(EndpointId, u32)> {
        let rows = self.table.keys().map(|key| self.table.row(key));
        rows.filter(|row| row.own > 0).map(|row| (row.id, row.own)).collect()
    }

    /// Counts connections that are about to be adopted.
    pub fn reserve(&mut self, id: EndpointId, count: u32) {
        if count > 0 {
            let key = self.table.add_own(id, count);
            self.table.ledger_mut(key).reserved += count;
        }
    }

    /// Counts a connection that exists already, in a reserved place if there is one. It is neither
    /// a dispatch nor a success. An unknown endpoint counts as vanished.
    pub fn adopt(&mut self, id: EndpointId) -> SlotKey {
        match self.table.key_of(id).filter(|key| self.table.ledger(*key).reserved > 0) {
            Some(key) => {
                self.table.ledger_mut(key).reserved -= 1;
                key
            }
            None => self.add_connection(id),
        }
    }

    /// Like [`Self::adopt`], for a connection that no reserved place is meant for.
    pub fn add_connection(&mut self, id: EndpointId) -> SlotKey {
        self.table.add_own(id, 1)
    }

    /// Whether the endpoint is listed, or has connections.
    pub fn knows(&self, id: EndpointId) -> bool {
        self.table.key_of(id).is_some()
    }

    /// Frees the places that are still reserved: their connections have ended.
    pub fn end_reservations(&mut self) {
        for key in self.table.keys().collect::<Vec<_>>() {
            for _ in 0..std::mem::take(&mut self.table.ledger_mut(key).reserved) {
                self.table.release(key, false);
            }
        }
    }

    /// From now on, the end of an established connection frees no place. A process that has been
    /// replaced cannot tell whether its successor has filled it.
    pub const fn freeze(&mut self) {
        self.is_frozen = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::balance::tests::settings;
    use crate::fixtures::start;

    fn broker() -> EndpointId {
        EndpointId("10.0.0.1:1883".parse().unwrap())
    }

    fn picker() -> Picker {
        Picker::new(settings(), 1, start())
    }

    #[test]
    fn adopted_connections_fill_the_reserved_places_and_the_rest_is_freed() {
        let mut picker = picker();
        picker.reserve(broker(), 3);
        let key = picker.adopt(broker());
        assert_eq!(picker.own_connections(), [(broker(), 3)]);
        picker.add_connection(broker());
        assert_eq!(picker.own_connections(), [(broker(), 4)]);
        picker.end_reservations();
        assert_eq!(picker.own_connections(), [(broker(), 2)]);
        assert!(!picker.release(key, false) && picker.release(key, false));
        assert!(!picker.knows(broker()));
        picker.check_invariants();
    }

    #[test]
    fn a_frozen_picker_gets_no_room_from_connections_that_move_away() {
        let mut picker = picker();
        let key = picker.adopt(broker());
        picker.freeze();
        picker.release(key, false);
        assert_eq!(picker.own_connections(), [(broker(), 1)]);
    }
}

//! Counts the clients of all pools that wait in an outage. The rule is [`has_room`].

use std::fmt;
use std::sync::Arc;
use tidegate_tier::joining::outage::has_room;

pub(crate) struct WaitingRoom {
    /// Each waiting client has a clone.
    seats: Arc<()>,
    free_places: Box<dyn Fn() -> usize + Send + Sync>,
}

/// Counts one client until it is dropped.
#[derive(Debug)]
pub(crate) struct Seat {
    _counted: Arc<()>,
}

impl WaitingRoom {
    pub(crate) fn new(free_places: Box<dyn Fn() -> usize + Send + Sync>) -> Self {
        Self { seats: Arc::default(), free_places }
    }

    pub(crate) fn take_seat(&self) -> Option<Seat> {
        let waiting = Arc::strong_count(&self.seats) - 1;
        has_room(waiting, (self.free_places)()).then(|| Seat { _counted: Arc::clone(&self.seats) })
    }
}

impl fmt::Debug for WaitingRoom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WaitingRoom").finish_non_exhaustive()
    }
}

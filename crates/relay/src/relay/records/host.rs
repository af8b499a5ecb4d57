//! What the records of all keepers share.

use super::RecordPlaces;
use super::keepers::Keepers;
use crate::goodbye::Goodbyes;
use crate::relay::{WorkerClock, WorkerSlot};
use std::sync::Arc;
use std::time::Instant;
use tidegate_runtime::clock::now;
use tidegate_runtime::metrics::ListenerMetrics;

/// The clock of the records begins here, eight years after its zero, because their last bytes are
/// older than this process.
const FIRST_TICK: u32 = 1 << 30;

/// What the records need from the instance.
pub struct RecordHost {
    /// The registry and the clock of the records.
    pub slot: WorkerSlot,
    /// The slots of the workers. That of the records has the next index.
    pub workers: Vec<WorkerSlot>,
    /// Where each record belongs.
    pub places: Arc<dyn RecordPlaces>,
    /// The holds.
    pub goodbyes: Arc<Goodbyes>,
    /// The counters of the listeners.
    pub metrics: Arc<ListenerMetrics>,
}

/// What the links share.
pub(super) struct LinkHost {
    pub(super) parts: RecordHost,
    pub(super) keepers: Keepers,
    began: Instant,
}

impl LinkHost {
    pub(super) fn new(parts: RecordHost, keepers: Keepers) -> Self {
        let host = Self { parts, keepers, began: now() };
        host.advance_clock();
        host
    }

    pub(super) fn remove(&self, number: u32) {
        self.keepers.remove(number);
        self.settle_if_complete();
        if self.keepers.all().is_empty() {
            self.parts.places.clear();
        }
    }

    pub(super) fn settle_if_complete(&self) {
        if self.keepers.arrivals().is_some() {
            self.parts.places.settle();
        }
    }

    /// Call it before records are changed.
    pub(super) fn advance_clock(&self) {
        let (clock, ticks) = (&self.parts.slot.clock, WorkerClock::whole_ticks(now() - self.began));
        clock.advance(
            (FIRST_TICK + ticks).wrapping_sub(clock.now()),
            self.began + WorkerClock::TICK * ticks,
        );
    }
}

//! The coarse clock of a worker, which its event loop advances.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

/// Ticks since the worker started. Activity is recorded in ticks, so that a message needs no clock read and no timer.
#[derive(Clone, Debug, Default)]
pub struct WorkerClock(Arc<AtomicU32>);

impl WorkerClock {
    /// One tick, the resolution of idle timeouts.
    pub const TICK: Duration = Duration::from_millis(250);

    /// The current tick; wraps after 34 years.
    pub(crate) fn now(&self) -> u32 {
        self.0.load(Relaxed)
    }

    /// A time in ticks, with one more because the current tick may be about to end.
    pub(crate) fn ticks(span: Duration) -> u32 {
        let ticks = span.as_millis().div_ceil(Self::TICK.as_millis());
        u32::try_from(ticks).unwrap_or(u32::MAX / 2).min(u32::MAX / 2) + 1
    }

    /// Advances by one tick and returns it. Only for the worker's own thread.
    pub(crate) fn advance(&self) -> u32 {
        self.0.fetch_add(1, Relaxed).wrapping_add(1)
    }
}

//! What other threads have of a worker.

use super::registry::ConnectionRegistry;
use super::worker_clock::WorkerClock;
use std::sync::Arc;

/// The shared state of one worker.
#[derive(Clone, Debug)]
pub struct WorkerSlot {
    /// The worker's connections.
    pub registry: Arc<ConnectionRegistry>,
    /// The worker's clock.
    pub clock: WorkerClock,
}

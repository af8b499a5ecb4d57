//! Finds the connections of a job in the workers' registries, and orders them closed.

use super::Closer;
use crate::clock::now;
use crate::close_reason::CloseReason;
use crate::listener::WorkerSlot;
use crate::relay::{ChosenConnection, ConnectionView};
use std::collections::VecDeque;
use std::time::Duration;
use tidegate_tier::closing::job::JobCause;

/// The shortest pause between two selections of a job.
const INTERVAL_MIN: Duration = Duration::from_millis(200);

/// The pause for each open connection: about a hundred times as long as it takes to visit one.
const INTERVAL_PER_CONNECTION: Duration = Duration::from_micros(20);

/// Runs under the lock of a connection.
pub(super) type Selector = Box<dyn Fn(&ConnectionView<'_>) -> bool + Send>;

/// Runs before each step. `None`: the job keeps the connections that it has.
pub(super) type NextBatch = Box<dyn FnMut(&Closer) -> Option<VecDeque<SelectedConnection>> + Send>;

/// The connections of a job.
pub(super) enum Selection {
    /// These, in this order. A client that comes back is not closed again.
    Once(VecDeque<SelectedConnection>),
    /// All that match while the job lasts.
    Repeated(Selector),
    /// None at first, and more whenever the job asks for them.
    Batches(NextBatch),
}

#[derive(Debug)]
pub(super) struct SelectedConnection {
    pub(super) worker: usize,
    pub(super) chosen: ChosenConnection,
}

pub(super) const fn close_reason(cause: JobCause) -> CloseReason {
    match cause {
        JobCause::Drain | JobCause::Upgrade | JobCause::RemovedPool => CloseReason::Drained,
        JobCause::Empty | JobCause::Vanished => CloseReason::Emptied,
        JobCause::Kick => CloseReason::Kicked,
        JobCause::Ban => CloseReason::Banned,
        JobCause::Level
        | JobCause::Instances
        | JobCause::Rules
        | JobCause::Fallback
        | JobCause::FallbackTrial => CloseReason::Levelled,
        JobCause::EndpointDown => CloseReason::EndpointDown,
    }
}

/// A new process does not know the jobs of this one. So a connection that an operator wants closed stays here while its job lasts. The
/// others may move: it can take hours until they are closed, and an upgrade need not close them.
const fn pins(cause: JobCause) -> bool {
    matches!(cause, JobCause::Empty | JobCause::Kick | JobCause::Ban)
}

impl Closer {
    /// Visits the connections that have no order to close yet, with the index of their worker.
    pub(super) fn visit(&self, mut visitor: impl FnMut(usize, &ConnectionView<'_>)) {
        for (worker, WorkerSlot { registry, clock }) in self.worker_slots.iter().enumerate() {
            registry.scan(clock, 0, |connection| {
                if !connection.is_closing() {
                    visitor(worker, connection);
                }
                true
            });
        }
    }

    /// The matching connections. Those that are about to move to another process come last.
    pub(super) fn select(
        &self,
        cause: JobCause,
        is_selected: impl Fn(&ConnectionView<'_>) -> bool,
    ) -> VecDeque<SelectedConnection> {
        let (mut staying, mut moving) = (VecDeque::new(), Vec::new());
        self.visit(|worker, connection| {
            if is_selected(connection) {
                let chosen = if pins(cause) { connection.pin() } else { connection.choose() };
                if connection.is_moving() {
                    moving.push(SelectedConnection { worker, chosen });
                } else {
                    staying.push_back(SelectedConnection { worker, chosen });
                }
            }
        });
        staying.extend(moving);
        staying
    }

    /// Applies a selector again and again.
    pub(super) fn repeat(&self, cause: JobCause, selector: Selector) -> NextBatch {
        let mut due_at = now() + self.selection_interval();
        Box::new(move |closer| {
            (now() >= due_at).then(|| {
                due_at = now() + closer.selection_interval();
                closer.select(cause, &selector)
            })
        })
    }

    /// Keeps the cost of a repeated selection near a hundredth of a core.
    fn selection_interval(&self) -> Duration {
        let open: usize = self.worker_slots.iter().map(|slot| slot.registry.open()).sum();
        INTERVAL_MIN.max(INTERVAL_PER_CONNECTION * u32::try_from(open).unwrap_or(u32::MAX))
    }

    /// `false`: the connection has ended, or another job was first.
    pub(super) fn close(&self, cause: JobCause, connection: &SelectedConnection) -> bool {
        let registry = &self.worker_slots[connection.worker].registry;
        registry.close_chosen(&connection.chosen, close_reason(cause))
    }
}

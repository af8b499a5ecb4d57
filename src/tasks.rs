//! Tasks of the control thread that end together.

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// A group of tasks. Clones are the same group.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tasks {
    pub(crate) tracker: TaskTracker,
    pub(crate) end: CancellationToken,
}

impl Tasks {
    /// A group that ends with this one, if not before.
    pub(crate) fn group(&self) -> Self {
        Self { tracker: self.tracker.clone(), end: self.end.child_token() }
    }

    /// Runs a task until the group ends.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let end = self.end.clone();
        self.tracker.spawn(async move { end.run_until_cancelled(task).await });
    }
}

//! Closes all connections of a process that ends: after a signal, or after a new process has taken over. This includes connections without
//! a broker. The phases of the process are in `process::lifecycle`.

use super::closer::{CloseJob, Closer};
use super::selection::{Selection, Selector};
use std::sync::Arc;
use std::time::Duration;
use tidegate_runtime::clock::now;
use tidegate_tier::closing::job::{JobCause, JobKey, JobPace, JobPhase};
use tidegate_tier::closing::stop::Stop;
use tokio_util::sync::{CancellationToken, DropGuard};

impl Closer {
    /// Closes at `drain.rate`, which members that stop at the same time share, as far as each can finish in its time.
    pub(crate) fn drain(self: &Arc<Self>, stop: Stop) -> DropGuard {
        self.close_all(JobCause::Drain, stop.pace(now()))
    }

    /// Closes evenly over this time.
    pub(crate) fn drain_after_upgrade(self: &Arc<Self>, over: Duration) -> DropGuard {
        self.close_all(JobCause::Upgrade, JobPace::Spread(over))
    }

    /// The job ends when the result is dropped.
    fn close_all(self: &Arc<Self>, cause: JobCause, pace: JobPace) -> DropGuard {
        let end = CancellationToken::new();
        let guard = end.clone().drop_guard();
        let job = CloseJob {
            key: JobKey::new(cause),
            selection: Selection::Repeated(Selector::Matching(Box::new(|_| true))),
            pace,
            until: Box::new(move |_| JobPhase::closing_while(!end.is_cancelled()).into()),
        };
        let closer = Arc::clone(self);
        self.tasks.spawn(async move {
            closer.submit(job);
        });
        guard
    }
}

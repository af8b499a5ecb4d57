//! Closes all connections of a process that ends: after a signal, or after a new process has taken over. This includes connections without
//! a broker. The phases of the process are in `process::lifecycle`.

use super::closer::{CloseJob, Closer, until_cancelled};
use super::selection::{Selection, Selector};
use crate::clock::now;
use std::time::Duration;
use tidegate_tier::closing::job::{JobCause, JobKey, JobPace};
use tidegate_tier::closing::stop::Stop;

/// Cancels its job when it is dropped.
#[must_use]
pub(crate) struct JobGuard<'a> {
    closer: &'a Closer,
    cause: JobCause,
}

impl Drop for JobGuard<'_> {
    fn drop(&mut self) {
        self.closer.cancel(&JobKey::new(self.cause));
    }
}

impl Closer {
    /// Closes at `drain.rate`, which members that stop at the same time share, as far as each can finish in its time.
    pub(crate) fn drain(&self, stop: Stop) -> JobGuard<'_> {
        self.close_all(JobCause::Drain, stop.pace(now()))
    }

    /// Closes evenly over this time.
    pub(crate) fn drain_after_upgrade(&self, over: Duration) -> JobGuard<'_> {
        self.close_all(JobCause::Upgrade, JobPace::Spread(over))
    }

    fn close_all(&self, cause: JobCause, pace: JobPace) -> JobGuard<'_> {
        let selection = Selection::Repeated(Selector::Matching(Box::new(|_| true)));
        self.submit(CloseJob {
            key: JobKey::new(cause),
            selection,
            pace,
            until: until_cancelled(),
        });
        JobGuard { closer: self, cause }
    }
}

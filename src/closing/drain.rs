//! Closes all connections of an instance that stops, also those without a broker and those of its
//! old processes. The phases of the stop are in `process::lifecycle`.

use super::admission::{AdmissionLimits, close_rates_max};
use super::closer::{CloseJob, Closer};
use super::selection::{Selection, Selector};
use std::sync::Arc;
use std::time::Duration;
use tidegate_runtime::clock::now;
use tidegate_tier::closing::admission::AdmissionRule;
use tidegate_tier::closing::job::{JobCause, JobKey, JobPace, JobPhase};
use tidegate_tier::closing::stop::{Stop, time_for_admission};
use tokio_util::sync::{CancellationToken, DropGuard};

impl Closer {
    /// Closes at `drain.rate`, which members that stop at the same time share, as far as each can
    /// finish in its time.
    pub(crate) fn drain(self: &Arc<Self>, stop: Stop, others_serve: bool) -> DropGuard {
        if !others_serve {
            // The clients have nowhere to go, so a slower stop would only delay the restart.
            return self.close_all(stop.pace(now()), AdmissionRule::Ignore);
        }
        let time = time_for_admission(stop.time, stop.hold);
        self.check_time(time);
        self.close_all(stop.pace(now()), AdmissionRule::FinishBy(now() + time))
    }

    /// The check visits all connections, so it runs on the closer's thread.
    fn check_time(self: &Arc<Self>, time: Duration) {
        let closer = Arc::clone(self);
        self.tasks.spawn(async move { closer.warn_of_wills(JobCause::Drain, time) });
    }

    /// Warns if a stop or an upgrade has too little `time` to close all connections within
    /// `admission`.
    pub(super) fn warn_of_wills(&self, cause: JobCause, time: Duration) {
        let limits = AdmissionLimits::new(self.pools.now(), &self.listeners, |pool, _| {
            close_rates_max(pool)
        });
        if limits.is_empty() || !self.goodbyes.holds_wills() {
            return;
        }
        let all = self.select(|one| cause != JobCause::Upgrade || one.origin().keeper.is_some());
        let rates = all.iter().filter_map(|one| limits.close_rate(cause, &one.chosen));
        // The deadline sets one pace for all connections, also those of pools without a limit.
        let needed =
            Duration::from_secs_f64(all.len() as f64 / rates.fold(f64::INFINITY, f64::min));
        if needed > time {
            let key = if cause == JobCause::Upgrade {
                "instance.handover_drain"
            } else {
                "drain.timeout"
            };
            tracing::warn!(
                connections = all.len(),
                within_s = time.as_secs(),
                needed_s = needed.as_secs(),
                "{key} is too short for admission, so brokers may publish the wills of clients that do not get back in; raise it to avoid that"
            );
        }
    }

    /// The job ends when the result is dropped.
    fn close_all(self: &Arc<Self>, pace: JobPace, admission: AdmissionRule) -> DropGuard {
        let end = CancellationToken::new();
        let guard = end.clone().drop_guard();
        let job = CloseJob {
            key: JobKey::new(JobCause::Drain),
            selection: Selection::Repeated(Selector::Matching(Box::new(|_| true))),
            pace,
            admission,
            until: Box::new(move |_| JobPhase::closing_while(!end.is_cancelled()).into()),
        };
        let closer = Arc::clone(self);
        self.tasks.spawn(async move {
            closer.submit(job);
        });
        guard
    }
}

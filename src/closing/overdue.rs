//! Empties brokers that should have no connections, without an operator: the loop that `down` and `vanished` share.

use super::closer::{CloseJob, Closer};
use super::empty::{is_used, on_endpoint};
use crate::pool::Pool;
use std::sync::Arc;
use tidegate_tier::closing::job::{JobCause, JobKey, JobPace, JobPhase, JobProgress};
use tidegate_tier::closing::table::Job;
use tidegate_tier::endpoint::EndpointId;

/// One reason for which brokers are emptied.
#[derive(Clone, Copy)]
pub(super) struct OverdueRule {
    pub(super) cause: JobCause,
    /// The endpoints of a pool that should have no connections now.
    pub(super) endpoints: fn(&Pool) -> Vec<EndpointId>,
    /// Logs how many connections a job has closed, if any.
    pub(super) log_end: fn(&Pool, EndpointId, usize),
}

impl OverdueRule {
    /// The endpoints that still have connections of this instance and should not.
    fn overdue(self, pool: &Pool) -> Vec<EndpointId> {
        let mut overdue = (self.endpoints)(pool);
        overdue.retain(|endpoint| is_used(pool, *endpoint));
        overdue
    }

    fn phase(self, pool: &Pool, endpoint: EndpointId, progress: &JobProgress) -> JobPhase {
        let is_overdue = self.overdue(pool).contains(&endpoint);
        if !is_overdue && progress.closed > 0 {
            (self.log_end)(pool, endpoint, progress.closed);
        }
        JobPhase::closing_while(is_overdue)
    }
}

impl Closer {
    /// Keeps a job for each overdue endpoint of the pool.
    pub(super) fn watch_overdue(&self, pool: &Arc<Pool>, rule: OverdueRule) {
        let rate = self.rate(None);
        for endpoint in rule.overdue(pool) {
            let key = JobKey::of_pool(rule.cause, pool.name()).with_target(&endpoint);
            // A reload may change the rate of a job that is under way.
            if self.table.lock().get(&key).map(Job::rate) == Some(rate) {
                continue;
            }
            let (selection, pool) = (on_endpoint(pool, endpoint), Arc::clone(pool));
            let until = Box::new(move |progress: &JobProgress| {
                rule.phase(&pool, endpoint, progress).into()
            });
            self.submit(CloseJob { key, selection, pace: JobPace::Rate(rate), until });
        }
    }
}

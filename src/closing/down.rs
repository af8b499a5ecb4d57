//! Closes the connections of brokers that are down, so that their clients connect to another one.

use super::closer::{CloseJob, Closer};
use super::empty::{is_used, on_endpoint};
use crate::clock::now;
use crate::pool::{OnDown, Pool};
use std::sync::Arc;
use tidegate_tier::closing::down::overdue_endpoints;
use tidegate_tier::closing::job::{JobCause, JobKey, JobPace, JobPhase, JobProgress};
use tidegate_tier::closing::table::Job;
use tidegate_tier::endpoint::EndpointId;

/// The endpoints that still have connections and should not.
fn overdue(pool: &Pool) -> Vec<EndpointId> {
    let (settings, snapshot) = (pool.settings(), Arc::clone(&pool.snapshot().borrow()));
    if settings.on_down == OnDown::Keep {
        return Vec::new();
    }
    let has_fallback = pool.fallback().is_ready();
    let mut overdue =
        overdue_endpoints(&snapshot.endpoints, settings.on_down_grace, has_fallback, now());
    overdue.retain(|endpoint| is_used(pool, *endpoint));
    overdue
}

impl Closer {
    pub(super) fn watch_endpoints(&self) {
        let rate = self.rate(None);
        for pool in self.pools.now().counted().map(|running| &running.pool) {
            for endpoint in overdue(pool) {
                let key =
                    JobKey::of_pool(JobCause::EndpointDown, pool.name()).with_target(&endpoint);
                // A reload may change the rate of a job that is under way.
                if self.table.lock().get(&key).map(Job::rate) == Some(rate) {
                    continue;
                }
                let (selection, pool) = (on_endpoint(pool, endpoint), Arc::clone(pool));
                let until =
                    Box::new(move |progress: &JobProgress| phase(&pool, endpoint, progress).into());
                self.submit(CloseJob { key, selection, pace: JobPace::Rate(rate), until });
            }
        }
    }
}

fn phase(pool: &Pool, endpoint: EndpointId, progress: &JobProgress) -> JobPhase {
    let is_overdue = overdue(pool).contains(&endpoint);
    if !is_overdue && progress.closed > 0 {
        let (pool, connections) = (pool.name(), progress.closed);
        tracing::warn!(pool, connections, "closed connections of endpoints that are down");
    }
    JobPhase::closing_while(is_overdue)
}

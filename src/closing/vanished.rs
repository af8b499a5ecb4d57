//! `empty_vanished_after`: empties brokers that discovery no longer lists, such as pods that terminate.

use super::closer::{CloseJob, Closer};
use super::empty::{is_used, on_endpoint};
use crate::clock::now;
use crate::pool::Pool;
use std::sync::Arc;
use tidegate_tier::closing::job::{JobCause, JobKey, JobPace, JobPhase, JobProgress};
use tidegate_tier::closing::table::Job;
use tidegate_tier::closing::vanished::{Occupancy, endpoints_to_empty};
use tidegate_tier::endpoint::EndpointId;

/// The endpoints that still have connections of this instance and should not.
fn overdue(pool: &Pool) -> Vec<EndpointId> {
    let settings = pool.settings();
    let Some(grace) = settings.empty_vanished_after else {
        return Vec::new();
    };
    let (reports, aliases) = (pool.report(), pool.dual_stack.aliases());
    // DNS still lists the other address of a dual-stack broker.
    let reports = reports.iter().filter(|report| !aliases.unused().contains(&report.view.id()));
    let endpoints = reports.map(|report| Occupancy {
        view: &report.view,
        connections: report.cluster,
        limit: report.view.target.max_connections.or(settings.max_connections),
    });
    let mut overdue = endpoints_to_empty(&endpoints.collect::<Vec<_>>(), grace, now());
    overdue.retain(|endpoint| is_used(pool, *endpoint));
    overdue
}

impl Closer {
    pub(super) fn watch_vanished(&self) {
        let rate = self.rate(None);
        for pool in self.pools.now().current.iter().map(|running| &running.pool) {
            for endpoint in overdue(pool) {
                let key = JobKey::of_pool(JobCause::Vanished, pool.name()).with_target(&endpoint);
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
        tracing::info!(pool, %endpoint, connections, "closed connections of a vanished endpoint");
    }
    JobPhase::closing_while(is_overdue)
}

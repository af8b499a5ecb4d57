//! `empty_vanished_after`: empties brokers that discovery no longer lists, such as pods that terminate.

use super::closer::Closer;
use super::overdue::OverdueRule;
use crate::clock::now;
use crate::pool::Pool;
use tidegate_tier::closing::job::{JobCause, JobKey};
use tidegate_tier::closing::vanished::{Occupancy, endpoints_to_empty};
use tidegate_tier::endpoint::EndpointId;

impl Closer {
    pub(super) fn watch_vanished(&self) {
        let rule = OverdueRule { cause: JobCause::Vanished, endpoints, log_end };
        self.watch_overdue(self.pools.now().current.iter().map(|running| &*running.pool), rule);
    }
}

fn endpoints(pool: &Pool) -> Vec<EndpointId> {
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
    endpoints_to_empty(&endpoints.collect::<Vec<_>>(), grace, now())
}

fn log_end(key: &JobKey, connections: usize) {
    let pool = key.pool.as_deref();
    let endpoint = key.target.as_deref().unwrap_or_default();
    tracing::info!(pool, %endpoint, connections, "closed connections of a vanished endpoint");
}

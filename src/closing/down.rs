//! Closes the connections of brokers that are down, so that their clients connect to another one.

use super::closer::Closer;
use super::overdue::OverdueRule;
use crate::clock::now;
use crate::pool::{OnDown, Pool};
use std::sync::Arc;
use tidegate_tier::closing::down::overdue_endpoints;
use tidegate_tier::closing::job::{JobCause, JobKey};
use tidegate_tier::endpoint::EndpointId;

impl Closer {
    pub(super) fn watch_endpoints(&self) {
        let rule = OverdueRule { cause: JobCause::EndpointDown, endpoints, log_end };
        self.watch_overdue(self.pools.now().counted().map(|running| &*running.pool), rule);
    }
}

fn endpoints(pool: &Pool) -> Vec<EndpointId> {
    let (settings, snapshot) = (pool.settings(), Arc::clone(&pool.snapshot().borrow()));
    if settings.on_down == OnDown::Keep {
        return Vec::new();
    }
    let has_fallback = pool.fallback().is_ready();
    overdue_endpoints(&snapshot.endpoints, settings.on_down_grace, has_fallback, now())
}

fn log_end(key: &JobKey, connections: usize) {
    tracing::warn!(
        pool = key.pool.as_deref(),
        connections,
        "closed connections of endpoints that are down"
    );
}

//! Closes the connections of brokers that are down, so that their clients connect to another one.

use super::closer::Closer;
use super::overdue::OverdueRule;
use crate::clock::now;
use crate::pool::{OnDown, Pool};
use std::sync::Arc;
use tidegate_tier::closing::down::overdue_endpoints;
use tidegate_tier::closing::job::JobCause;
use tidegate_tier::endpoint::EndpointId;

impl Closer {
    pub(super) fn watch_endpoints(&self) {
        let rule = OverdueRule { cause: JobCause::EndpointDown, endpoints, log_end };
        for running in self.pools.now().counted() {
            self.watch_overdue(&running.pool, rule);
        }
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

fn log_end(pool: &Pool, _: EndpointId, connections: usize) {
    tracing::warn!(
        pool = pool.name(),
        connections,
        "closed connections of endpoints that are down"
    );
}

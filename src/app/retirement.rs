//! Removes a pool that is no longer configured: waits for its connections to end, then closes the rest at a limited rate.

use crate::close_reason::CloseReason;
use crate::relay::ConnectionRegistry;
use crate::running::active_config::ConfigReceiver;
use crate::running::pace::{ClosePacer, POLL_INTERVAL};
use crate::running::pool_set::{PoolSet, Pools};
use crate::running::pools::RunningPool;
use std::sync::Arc;
use tokio::time::{Instant, sleep};

/// Returns when the pool has ended, or when a reload has added it again.
pub(crate) async fn run(
    running: RunningPool,
    pools: PoolSet,
    registries: Vec<Arc<ConnectionRegistry>>,
    active_config: ConfigReceiver,
) {
    let name = running.pool.name().to_owned();
    let settings = active_config.borrow().config.drain.clone();
    let grace_ends = Instant::now() + settings.grace;
    let mut pace = ClosePacer::new(settings.rate);
    let mut closed = 0;
    // Clients that are connecting to a broker are not counted for a moment.
    sleep(POLL_INTERVAL * 2).await;
    let is_leaving = |pools: &Pools| {
        let mut leaving = pools.leaving.iter();
        leaving.any(|leaving| Arc::ptr_eq(&leaving.pool, &running.pool))
    };
    loop {
        if !is_leaving(&pools.load()) {
            return;
        }
        let reports = running.pool.report();
        let is_unused = reports.iter().all(|report| report.traffic.own == 0);
        // Clients that have not sent CONNECT yet have no broker, but belong to this pool.
        if is_unused && !registries.iter().any(|registry| registry.has_in_pool(&name)) {
            break;
        }
        if Instant::now() >= grace_ends {
            let mut left = pace.next(POLL_INTERVAL);
            for registry in &registries {
                let closed_now = registry.close_in_pool(&name, None, left, CloseReason::Drained);
                left -= closed_now;
                closed += closed_now;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    tracing::info!(pool = name, closed, "removed pool drained");
    let mut now = Pools::clone(&pools.now());
    now.leaving.retain(|leaving| !Arc::ptr_eq(&leaving.pool, &running.pool));
    pools.store(now);
    running.tasks.end.cancel();
}

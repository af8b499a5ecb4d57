//! Ends a pool that is no longer configured: waits `drain.grace` for its connections to end, then
//! closes the rest.

use super::closer::{CloseJob, Closer, until_cancelled};
use super::selection::{Selection, Selector};
use crate::running::pools::RunningPool;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tidegate_relay::relay::WorkerSlot;
use tidegate_runtime::clock::now;
use tidegate_tier::closing::admission::AdmissionRule;
use tidegate_tier::closing::job::{JobCause, JobKey, JobPace};

/// Clients that are connecting to a broker are not counted for a moment, and a reload publishes its
/// `drain.grace` after its pools.
const UNCOUNTED_FOR: Duration = Duration::from_millis(200);

/// When each pool was found removed, by name.
pub(super) type RemovedPools = BTreeMap<String, Instant>;

fn key(pool: &str) -> JobKey {
    JobKey::of_pool(JobCause::RemovedPool, pool)
}

impl Closer {
    pub(super) fn watch_removed_pools(&self, removed: &mut RemovedPools) {
        let pools = self.pools.now();
        removed.retain(|name, _| {
            // A reload may have added it again.
            let is_removed = pools.leaving.iter().any(|running| running.pool.name() == name);
            if !is_removed {
                self.cancel(&key(name));
            }
            is_removed
        });
        for running in &pools.leaving {
            let name = running.pool.name().to_owned();
            let since = *removed.entry(name.clone()).or_insert_with(now);
            let grace = self.active_config.borrow().config.drain.grace;
            if now() >= since + UNCOUNTED_FOR && !self.has_connections(running) {
                self.end_pool(&name);
            } else if now() >= since + grace.max(UNCOUNTED_FOR) && !self.has_job(&key(&name)) {
                self.submit(CloseJob {
                    key: key(&name),
                    selection: Selection::Repeated(Selector::Matching(Box::new(
                        move |connection| connection.origin().pool == name,
                    ))),
                    pace: JobPace::Rate(self.rate(None)),
                    admission: AdmissionRule::Keep,
                    until: until_cancelled(),
                });
            }
        }
    }

    /// Clients that have not sent CONNECT yet have no broker, but belong to the pool.
    fn has_connections(&self, RunningPool { pool, .. }: &RunningPool) -> bool {
        let has_one = |WorkerSlot { registry, clock }: &WorkerSlot| {
            registry.scan(clock, 0, |connection| connection.origin().pool != pool.name()).is_some()
        };
        pool.report().iter().any(|report| report.traffic.own > 0)
            || self.worker_slots.iter().any(has_one)
    }

    /// Does nothing if a reload has just added the pool again.
    fn end_pool(&self, pool: &str) {
        self.pools.change(|before| {
            let mut pools = before.clone();
            for running in pools.leaving.extract_if(.., |running| running.pool.name() == pool) {
                let closed = self.cancel(&key(pool));
                tracing::info!(pool, closed, "removed pool drained");
                running.tasks.end.cancel();
            }
            pools
        });
        self.pools.jobs().announce();
    }
}

//! The operators' jobs across an upgrade. The old process passes on the requests behind those that
//! run, and the new one executes them again. All other jobs follow from what the new process finds.

use super::closer::Closer;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_api::member_request::MemberRequest;
use tidegate_runtime::clock::{now, wall_ms};
use tidegate_tier::closing::job::{JobKey, JobPhase};

/// Its fields are its format in JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RunningOrder {
    /// The text of a [`MemberRequest`].
    request: String,
    /// When the operator has given it, in Unix milliseconds.
    at_ms: u64,
}

impl Closer {
    /// Remembers the request behind a job that is about to be submitted.
    pub(super) fn note_order(&self, key: &JobKey, request: MemberRequest, at: Instant) {
        /// Longer than it takes to submit a job.
        const SUBMITTED_WITHIN: Duration = Duration::from_secs(60);
        let running: Vec<_> = self.table.lock().iter().map(|(key, _)| key.clone()).collect();
        let mut orders = self.orders.lock();
        orders.retain(|key, (_, at)| running.contains(key) || now() < *at + SUBMITTED_WITHIN);
        orders.insert(key.clone(), (request, at));
    }

    /// A paused job is left out: its brake would begin anew, and lock out more clients.
    pub(crate) fn running_orders(&self) -> Vec<RunningOrder> {
        let orders = self.orders.lock().clone();
        let table = self.table.lock();
        let running = orders
            .into_iter()
            .filter(|(key, _)| table.get(key).is_some_and(|job| job.phase() != JobPhase::Paused));
        let order = |(_, (request, at)): (_, (MemberRequest, Instant))| RunningOrder {
            request: request.encode(),
            at_ms: wall_ms()
                .saturating_sub((now() - at).as_millis().try_into().unwrap_or(u64::MAX)),
        };
        running.map(order).collect()
    }

    /// Goes on with the jobs of the old process.
    pub(crate) fn resume(self: &Arc<Self>, orders: Vec<RunningOrder>) {
        for RunningOrder { request, at_ms } in orders {
            let ago = Duration::from_millis(wall_ms().saturating_sub(at_ms));
            let (closer, at) = (Arc::clone(self), now().checked_sub(ago).unwrap_or_else(now));
            self.tasks.spawn(async move {
                match MemberRequest::decode(&request) {
                    Some(MemberRequest::Kick { selector, rate }) => {
                        closer.kick(&selector, rate, at)
                    }
                    Some(MemberRequest::Empty { endpoint, pool, rate }) => {
                        closer.empty(endpoint, pool.as_deref(), rate)
                    }
                    Some(MemberRequest::Level { pool, query }) => {
                        // This job selects only once.
                        let mut changes = closer.keepers.changes();
                        while closer.keepers.arrivals().is_none() && changes.changed().await.is_ok()
                        {
                        }
                        closer.reassign(&pool, query.rate, false)
                    }
                    _ => 0,
                };
            });
        }
    }
}

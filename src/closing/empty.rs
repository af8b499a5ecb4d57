//! `tidegate empty`: closes the connections of a broker as long as it is drained.

use super::closer::{CloseJob, Closer};
use super::selection::{Selection, Selector};
use crate::running::pool_set::Pools;
use std::sync::Arc;
use tidegate_api::member_request::MemberRequest;
use tidegate_brokers::pool::Pool;
use tidegate_runtime::clock::now;
use tidegate_tier::closing::admission::AdmissionRule;
use tidegate_tier::closing::empty::DrainGate;
use tidegate_tier::closing::job::{JobCause, JobKey, JobPace, JobPhase, JobProgress};
use tidegate_tier::endpoint::EndpointId;

/// A removed pool takes no orders, so the drain of any other pool counts for it.
fn is_drained(pools: &Pools, name: &str, endpoint: EndpointId) -> bool {
    let is_removed = pools.get(name).is_none();
    pools.configured().filter(|pool| is_removed || pool.name() == name).any(|pool| {
        pool.snapshot().borrow().endpoints.iter().any(|view| view.id() == endpoint && view.drain)
    })
}

impl Closer {
    /// Empties an endpoint in one pool or in all. Returns how many connections this instance has
    /// yet to close.
    pub(crate) fn empty(
        &self,
        endpoint: EndpointId,
        only: Option<&str>,
        rate: Option<u32>,
    ) -> usize {
        let pools = self.pools.now();
        let has_endpoint = |pool: &&Arc<Pool>| {
            only.is_none_or(|only| only == pool.name())
                && pool.snapshot().borrow().endpoints.iter().any(|view| view.id() == endpoint)
        };
        // One job for each pool, because `undrain` may name a single one.
        let meant = pools.counted().map(|running| &running.pool).filter(has_endpoint);
        self.submit_all(meant.map(|pool| self.empty_job(pool, endpoint, rate)).collect())
    }

    fn empty_job(&self, pool: &Arc<Pool>, endpoint: EndpointId, rate: Option<u32>) -> CloseJob {
        let (pools, emptied, mut gate) =
            (self.pools.clone(), Arc::clone(pool), DrainGate::new(now()));
        let until = move |progress: &JobProgress| {
            let phase =
                gate.phase(is_drained(&pools.load(), emptied.name(), endpoint), progress.now);
            // Until the drain has arrived, further clients may come.
            let is_empty = phase == JobPhase::Closing
                && progress.is_finished
                && !emptied.used_endpoints().contains(&endpoint);
            if is_empty { JobPhase::Ended } else { phase }.into()
        };
        let key = JobKey::of_pool(JobCause::Empty, pool.name()).with_target(&endpoint);
        let request = MemberRequest::Empty { endpoint, pool: Some(pool.name().to_owned()), rate };
        self.note_order(&key, request, now());
        CloseJob {
            key,
            selection: Selection::Repeated(Selector::on_endpoint(pool, endpoint)),
            pace: JobPace::Rate(self.rate(rate)),
            admission: AdmissionRule::of_command(rate),
            until: Box::new(until),
        }
    }
}

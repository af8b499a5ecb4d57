//! Shows the jobs to operators: in the admin API, and as a metric.

use super::Closer;
use super::selection::close_reason;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use tidegate_api::closing::{ClosingMemberView, JobView, SessionsView};
use tidegate_relay::goodbye::SessionsAway;
use tidegate_runtime::clock::now;
use tidegate_runtime::metrics::{Collector, DescriptorEncoder, Families, LiveCollector, Metrics};
use tidegate_tier::closing::empty::JobReturns;
use tidegate_tier::closing::job::{JobCause, JobKey, JobPhase};
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::members::view::{Member, MemberState};

/// The connections left, in the order of [`JobCause::ALL`].
#[derive(Debug)]
struct ClosingCollector([usize; JobCause::ALL.len()]);

impl Collector for ClosingCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let rows = JobCause::ALL.into_iter().zip(self.0);
        Families::new(encoder).gauge(
            "tidegate_closing_connections",
            "Connections that this instance has yet to close on purpose, by cause",
            rows.map(|(cause, left)| {
                ([("cause", cause.label())], i64::try_from(left).unwrap_or(i64::MAX))
            }),
        )
    }
}

impl Closer {
    pub(crate) fn register(self: &Arc<Self>, metrics: &Metrics) {
        let closer = Arc::clone(self);
        metrics.collector(Box::new(LiveCollector(move || {
            let table = closer.table.lock();
            ClosingCollector(JobCause::ALL.map(|cause| {
                let jobs = table.iter().filter(|(key, _)| key.cause == cause);
                jobs.map(|(_, job)| job.connections.len()).sum()
            }))
        })));
    }

    /// The jobs of this instance, whose name is `instance`. Leaves out those that have nothing to
    /// do here.
    pub(crate) fn jobs(&self, instance: &str) -> Vec<JobView> {
        let table = self.table.lock();
        let shown = table.iter().filter(|(key, job)| {
            // Between two batches, that job has no connections.
            let is_batched = key.cause == JobCause::Instances;
            is_batched
                || job.phase() != JobPhase::Closing
                || job.connections.len() + job.closed() > 0
        });
        let views = shown.map(|(key, job)| JobView {
            instance: instance.to_owned(),
            cause: key.cause.label().to_owned(),
            pool: key.pool.clone(),
            target: key.target.clone(),
            reason: close_reason(key.cause).label().to_owned(),
            phase: job.phase().label().to_owned(),
            why: job.pause().map(|pause| pause.to_string()),
            awaits_first_clients: table.awaits_first_clients(key),
            is_waiting: table.is_waiting(key),
            unserved: table.unserved(key),
            rate: job.current_rate(),
            left: job.connections.len(),
            closed: job.closed(),
            age_s: now().saturating_duration_since(job.since()).as_secs(),
        });
        views.collect()
    }

    /// What has become of the clients that this instance has closed on the `drained` endpoints.
    pub(crate) fn sessions(
        &self,
        instance: &str,
        drained: &BTreeSet<EndpointId>,
    ) -> Vec<SessionsView> {
        self.record_returns();
        let pools = self.pools.now();
        let views = drained.iter().map(|endpoint| {
            let SessionsAway { awaited, overdue } = self.goodbyes.returns.sessions_away(*endpoint);
            let returns: Vec<_> = (pools.counted())
                .map(|running| JobKey::of_pool(JobCause::Empty, running.pool.name()))
                .filter_map(|key| self.table.lock().returns(&key.with_target(endpoint)).copied())
                .collect();
            let unread = self.unread.lock().count(*endpoint, now());
            SessionsView {
                instance: instance.to_owned(),
                endpoint: (*endpoint).into(),
                awaited,
                overdue,
                unread,
                returning: returns.iter().map(|returns| returns.returning(now())).sum(),
                denied: returns.iter().map(JobReturns::denied).sum(),
            }
        });
        views
            .filter(|view| {
                view.awaited + view.overdue + view.unread + view.returning + view.denied > 0
            })
            .collect()
    }

    /// This instance and all others, with those of the `drained` endpoints that each of them uses.
    pub(crate) fn members(
        &self,
        instance: &str,
        drained: &BTreeSet<EndpointId>,
    ) -> Vec<ClosingMemberView> {
        let pools = self.pools.now();
        let used = pools.counted().flat_map(|running| running.pool.used_endpoints());
        let own = ClosingMemberView {
            member: instance.to_owned(),
            state: MemberState::Alive.label().to_owned(),
            answered: true,
            is_cut: false,
            reports_jobs: true,
            uses: used.collect::<BTreeSet<_>>().intersection(drained).copied().collect(),
        };
        let other = |member: &Member| ClosingMemberView {
            member: member.id.to_string(),
            state: member.state.label().to_owned(),
            answered: false,
            is_cut: false,
            reports_jobs: member.jobs().is_some(),
            uses: drained.iter().copied().filter(|endpoint| member.uses(*endpoint)).collect(),
        };
        let view = self.pools.jobs().view();
        std::iter::once(own).chain(view.iter().flat_map(|view| &view.members).map(other)).collect()
    }
}

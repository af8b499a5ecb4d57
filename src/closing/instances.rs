//! `tidegate level --instances`: closes the connections that this instance has above the mean of
//! the tier.

use super::closer::{CloseJob, Closer};
use super::selection::{SelectedConnection, Selection};
use crate::config::NameServerSettings;
use crate::running::pool_set::PoolSet;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_relay::goodbye::Holds;
use tidegate_runtime::client_class::ClientClass;
use tidegate_runtime::clock::now;
use tidegate_tier::closing::admission::AdmissionRule;
use tidegate_tier::closing::instances::{InstanceLeveller, InstanceLoads, InstanceObstacle};
use tidegate_tier::closing::job::{JobCause, JobKey, JobPace, JobPhase, JobProgress};
use tidegate_tier::members::view::MemberState;
use tidegate_tier::name::answer::Standing;
use tidegate_tier::name::roster::SeenMember;

const KEY: JobKey = JobKey::new(JobCause::Instances);

/// The members that take part.
pub(crate) struct InstancePlan {
    pub(crate) loads: InstanceLoads,
    /// The names of [`InstanceLoads::others`].
    pub(crate) others: Vec<Arc<str>>,
    /// How long a member waits for resolvers before it closes.
    pub(crate) cache_time: Duration,
}

impl Closer {
    /// What [`Self::level_instances`] would start from.
    pub(crate) fn plan_instances(&self) -> Result<InstancePlan, InstanceObstacle> {
        if self.has_job(&KEY) {
            return Err(InstanceObstacle::UnderWay);
        }
        let active = Arc::clone(&self.active_config.borrow());
        let (loads, others) =
            loads(&self.pools, &self.goodbyes.holds, &active.config.instance.name)?;
        let cache_time = active.config.name_server.as_ref().map(NameServerSettings::cache_time);
        Ok(InstancePlan { loads, others, cache_time: cache_time.unwrap_or_default() })
    }

    /// Starts the job, also if this instance has no excess now: it may get the clients of others.
    pub(crate) fn level_instances(&self, plan: &InstancePlan, rate: Option<u32>) {
        let (started_at, connections) = (now(), plan.loads.excess_of(plan.loads.own));
        tracing::info!(connections, "levelling instances");
        let leveller =
            Arc::new(Mutex::new(InstanceLeveller::new(&plan.loads, plan.cache_time, started_at)));
        let batches = Arc::clone(&leveller);
        let next_batch = move |closer: &Self| {
            let count = batches.lock().take_batch()?;
            Some(closer.choose_for_instances(count, started_at))
        };
        let (pools, holds) = (self.pools.clone(), Arc::clone(&self.goodbyes.holds));
        let name = self.active_config.borrow().config.instance.name.clone();
        let until = move |progress: &JobProgress| {
            let mut leveller = leveller.lock();
            let (verdict, stop) = match loads(&pools, &holds, &name) {
                Ok((loads, _)) => (leveller.review(&loads, progress), leveller.stop()),
                Err(obstacle) => (JobPhase::Ended.into(), Some(obstacle)),
            };
            let has_ended = verdict.phase == JobPhase::Ended;
            pools.name().set_levelling(!has_ended && leveller.is_withdrawn());
            if let Some(stop) = stop {
                tracing::warn!(closed = progress.closed, why = %stop, "levelling of instances stopped");
            } else if has_ended {
                tracing::info!(closed = progress.closed, "instances are level");
            }
            verdict
        };
        self.submit(CloseJob {
            key: KEY,
            selection: Selection::Batches(Box::new(next_batch)),
            pace: JobPace::Rate(self.rate(rate)),
            admission: AdmissionRule::of_command(rate),
            until: Box::new(until),
        });
    }

    /// Clients without a will first. Those that have connected during the run come last: they may
    /// be the ones that always come back.
    fn choose_for_instances(
        &self,
        count: u64,
        started_at: Instant,
    ) -> VecDeque<SelectedConnection> {
        let mut candidates = Vec::new();
        self.visit(|worker, connection| {
            if connection.endpoint().is_some() {
                let will_rank = connection.class().map_or(0, ClientClass::will_rank);
                let rank = (connection.accepted() >= started_at, will_rank, connection.accepted());
                candidates.push((rank, SelectedConnection { worker, chosen: connection.choose() }));
            }
        });
        candidates.sort_unstable_by_key(|(rank, _)| *rank);
        candidates.truncate(usize::try_from(count).unwrap_or(usize::MAX));
        candidates.into_iter().map(|(_, connection)| connection).collect()
    }
}

/// With a name server, only members that it can send clients to take part.
fn loads(
    pools: &PoolSet,
    holds: &Holds,
    own_name: &str,
) -> Result<(InstanceLoads, Vec<Arc<str>>), InstanceObstacle> {
    let (view, answer) = (pools.jobs().view(), pools.name().answer());
    let takes_part = |name: &str| {
        answer.as_ref().is_none_or(|answer| {
            let mut entries = answer.0.iter();
            entries.any(|entry| *entry.member == *name && entry.standing <= Standing::Levelling)
        })
    };
    let members = view.as_deref().map(SeenMember::all_of).unwrap_or_default();
    if !takes_part(own_name) || members.iter().any(|member| member.state == MemberState::Leaving) {
        return Err(InstanceObstacle::Members);
    }
    let members =
        members.into_iter().filter(|member| member.state.counts() && takes_part(&member.id));
    let (names, others) =
        members.filter_map(|member| Some((member.id, member.record?.connections))).unzip();
    let kept = view.map_or(0, |view| view.connections_kept_for(own_name));
    let own = pools.load().connections() + kept;
    Ok((InstanceLoads { own, held: holds.held() as u64, kept, others }, names))
}

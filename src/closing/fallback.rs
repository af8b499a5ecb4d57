//! Brings clients back from the fallback of a pool that has recovered: first one that tries it,
//! later all.

use super::closer::{CloseJob, Closer, until_finished};
use super::selection::{SelectedConnection, Selection};
use crate::running::pool_set::Pools;
use std::sync::Arc;
use tidegate_brokers::pool::{FallbackSettings, Pool};
use tidegate_relay::relay::ConnectionView;
use tidegate_runtime::client_class::ClientClass;
use tidegate_tier::closing::admission::AdmissionRule;
use tidegate_tier::closing::job::{JobCause, JobKey, JobPace, JobPhase, JobProgress};
use tidegate_tier::health::fallback::FallbackChain;
use tidegate_tier::health::snapshot::EndpointSnapshot;

impl Closer {
    pub(super) fn watch_fallbacks(&self) {
        let pools = self.pools.now();
        for pool in pools.current.iter().map(|running| &running.pool) {
            let fallback = pool.fallback();
            let Some((settings, _)) = fallback.status() else {
                continue;
            };
            fallback.set_ready(serves(&pools, &settings.pool));
            if fallback.needs_trial_client() && !self.send_trial_client(&pools, pool) {
                fallback.skip_trial();
            }
            if fallback.calls_back() && settings.rate > 0 {
                self.bring_back(&pools, pool, &settings);
            }
        }
    }

    /// Closes one client at the fallback, preferably one without a will. It is drawn by lot,
    /// because the oldest connections have the oldest passwords. `false`: there is none.
    fn send_trial_client(&self, pools: &Pools, pool: &Pool) -> bool {
        // The only client without a will may be the one that is denied.
        let spares_wills = !pool.fallback().is_trial_denied();
        let pool = pool.name();
        let (is_selected, mut best) = (has_passed(pools, pool), None);
        self.visit(|worker, connection| {
            let class = connection.class().filter(|_| spares_wills);
            let rank = (class.map_or(0, ClientClass::will_rank), fastrand::u32(..));
            if best.as_ref().is_none_or(|(least, _)| rank < *least) && is_selected(connection) {
                best = Some((rank, SelectedConnection { worker, chosen: connection.choose() }));
            }
        });
        let job = CloseJob {
            key: JobKey::of_pool(JobCause::FallbackTrial, pool),
            selection: Selection::Once(
                best.into_iter().map(|(_, connection)| connection).collect(),
            ),
            pace: JobPace::Rate(self.rate(None)),
            admission: AdmissionRule::Keep,
            until: until_finished(),
        };
        self.submit(job) > 0
    }

    /// Stops if the pool fails again, or `fallback_rate` becomes 0.
    fn bring_back(&self, pools: &Pools, pool: &Arc<Pool>, settings: &FallbackSettings) {
        let connections = self.select(has_passed(pools, pool.name()));
        if connections.is_empty() {
            return;
        }
        let primary = Arc::clone(pool);
        let until = move |progress: &JobProgress| {
            let is_wanted = primary.fallback().status().is_none_or(|(now, _)| now.rate > 0);
            JobPhase::closing_while(
                is_wanted && !progress.is_finished && !primary.fallback().is_on(),
            )
            .into()
        };
        let connections = self.submit(CloseJob {
            key: JobKey::of_pool(JobCause::Fallback, pool.name()),
            selection: Selection::Once(connections),
            pace: JobPace::Braked(settings.rate),
            admission: AdmissionRule::Keep,
            until: Box::new(until),
        });
        let (pool, fallback) = (pool.name(), &settings.pool);
        tracing::info!(pool, fallback, connections, "clients come back from the fallback");
    }
}

/// Whether a pool or its fallbacks could serve clients.
fn serves(pools: &Pools, name: &str) -> bool {
    let fallback = |name: &&str| {
        let fallback = pools.get(name)?.settings.pool.fallback.as_ref()?;
        Some(fallback.pool.as_str())
    };
    std::iter::successors(Some(name), fallback).any(|name| {
        let snapshot = pools.get(name).map(|running| running.pool.snapshot());
        snapshot.is_some_and(|now| now.borrow().endpoints.iter().any(EndpointSnapshot::serves))
    })
}

/// Selects the clients that use the fallback of this pool, also those that came to it as the
/// fallback of another one.
fn has_passed(pools: &Pools, pool: &str) -> impl Fn(&ConnectionView<'_>) -> bool + use<> {
    let links = pools.current.iter().filter_map(|running| {
        Some((running.pool.name(), running.settings.pool.fallback.as_ref()?.pool.as_str()))
    });
    let chain = FallbackChain::through(pool, &links.collect::<Vec<_>>());
    move |connection| {
        let origin = connection.origin();
        origin.instead_of.as_deref().is_some_and(|first| chain.is_passed(first, &origin.pool))
    }
}

//! What a pool tells the other members and when, and what it takes from their reports.

use super::Pool;
use std::sync::Arc;
use tidegate_tier::balance::CountNews;
use tidegate_tier::members::peer::{PoolFacts, ReportedHealth};
use tidegate_tier::members::view::ClusterView;
use tokio::sync::Notify;

impl Pool {
    /// Applies the other members' reports. Returns whether their next reports should be read at
    /// once, because clients may wait for them before they get an endpoint.
    pub fn apply_cluster_view(self: &Arc<Self>, view: &ClusterView) -> bool {
        let pool = self.name();
        let view = &*self.dual_stack.aliases().fold_view(view, pool);
        // Collect the counts before the picker is locked, because every pick needs that lock.
        let peers = view.peer_counts(pool);
        self.picker.lock().set_peers(&view.own_id, peers);
        self.serve_claims();
        self.wake_all_waiting();
        self.intake.apply_reports(&view.demands(pool, |facts| facts.demand));
        self.handshakes.apply_reports(&view.demands(pool, |facts| facts.handshakes));
        self.source_limiter.apply_reports(
            view.members(),
            view.instances(),
            &view.source_usages(pool),
        );
        let picker = self.picker.lock();
        self.announce_counts(picker.count_news());
        picker.needs_prompt_news()
    }

    /// What the other members need to know about this pool. The caller has to send it.
    pub fn facts(&self) -> PoolFacts {
        let now = tokio::time::Instant::now().into_std();
        let snapshot = Arc::clone(&self.snapshot.borrow());
        let reported_health =
            snapshot.endpoints.iter().map(|view| (view.id(), view.reported_health));
        let mut picker = self.picker.lock();
        PoolFacts {
            claims: picker.publish_claims(now),
            counts: picker.publish_counts(),
            rate: picker.rate(now),
            reported_health: reported_health
                .filter(|(_, reported_health)| *reported_health != ReportedHealth::Up)
                .collect(),
            demand: self.intake.report(),
            handshakes: self.handshakes.report(),
            source_usage: self.source_limiter.publish(),
            ..PoolFacts::default()
        }
    }

    /// Notified when the other members need [`Self::facts`] at once. It wakes one waiter, the cluster.
    pub fn changed(&self) -> &Notify {
        &self.changed
    }

    /// Whether [`Self::facts`] has news that is to go with the next heartbeat.
    pub fn has_deferred_news(&self) -> bool {
        self.picker.lock().count_news() != CountNews::None || self.source_limiter.has_client_news()
    }

    /// Wakes the cluster's task unless the counts can wait. They cannot while the tier shares a
    /// budget or a limit for a source, whose usage travels with them.
    pub(super) fn announce_counts(&self, news: CountNews) {
        let is_urgent = match news {
            CountNews::None => false,
            CountNews::Deferred => self.intake.counts().is_some() || self.source_limiter.is_used(),
            CountNews::Urgent => true,
        };
        if is_urgent {
            self.changed.notify_one();
        }
    }
}

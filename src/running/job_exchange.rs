//! Connects the closer with the cluster.

use parking_lot::Mutex;
use std::sync::Arc;
use tidegate_gossip::Cluster;
use tidegate_tier::closing::rate::JobReport;
use tidegate_tier::members::view::ClusterView;
use tokio::sync::{Notify, watch};

/// The jobs of this instance for the other members, and the view that has theirs.
#[derive(Debug, Default)]
pub(crate) struct JobExchange {
    own: Mutex<Vec<JobReport>>,
    changed: Notify,
    view: Mutex<Option<watch::Receiver<Arc<ClusterView>>>>,
}

impl JobExchange {
    /// Replaces the jobs of this instance.
    pub(crate) fn publish(&self, reports: Vec<JobReport>) {
        let mut own = self.own.lock();
        if *own != reports {
            *own = reports;
            self.changed.notify_one();
        }
    }

    /// Has this instance's record sent, for a change that no pool reports.
    pub(crate) fn announce(&self) {
        self.changed.notify_one();
    }

    pub(crate) fn own(&self) -> Vec<JobReport> {
        self.own.lock().clone()
    }

    /// `None`: there is no cluster.
    pub(crate) fn view(&self) -> Option<Arc<ClusterView>> {
        self.view.lock().as_ref().map(|view| Arc::clone(&view.borrow()))
    }

    /// Follows the view. `None`: there is no cluster.
    pub(crate) fn views(&self) -> Option<watch::Receiver<Arc<ClusterView>>> {
        self.view.lock().clone()
    }

    /// Uses this cluster from now on, and notifies it of changes. Never returns.
    pub(crate) async fn connect(self: Arc<Self>, cluster: Cluster) {
        *self.view.lock() = Some(cluster.view());
        loop {
            self.changed.notified().await;
            cluster.notify_change().await;
        }
    }
}

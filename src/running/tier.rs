//! The tier as this instance sees it. `cluster_link` joins it, and connects the pools with it.

use std::sync::Arc;
use tidegate_gossip::Cluster;
use tidegate_runtime::orders::Orders;
use tidegate_tier::members::view::ClusterView;
use tokio::sync::watch;

/// The members and the orders that they share. An instance without a cluster is the only member.
#[derive(Clone)]
pub(crate) struct Tier {
    pub(crate) orders: Orders,
    membership: Membership,
}

#[derive(Clone)]
enum Membership {
    Clustered(Cluster),
    Standalone(watch::Sender<Arc<ClusterView>>),
}

impl Tier {
    pub(crate) const fn new(orders: Orders, cluster: Cluster) -> Self {
        Self { orders, membership: Membership::Clustered(cluster) }
    }

    pub(crate) fn alone(orders: Orders, name: &str) -> Self {
        let now = tokio::time::Instant::now().into_std();
        let view = watch::Sender::new(Arc::new(ClusterView::alone(name.into(), now)));
        Self { orders, membership: Membership::Standalone(view) }
    }

    pub(crate) const fn cluster(&self) -> Option<&Cluster> {
        match &self.membership {
            Membership::Clustered(cluster) => Some(cluster),
            Membership::Standalone(_) => None,
        }
    }

    pub(crate) fn view(&self) -> watch::Receiver<Arc<ClusterView>> {
        match &self.membership {
            Membership::Clustered(cluster) => cluster.view(),
            Membership::Standalone(view) => view.subscribe(),
        }
    }
}

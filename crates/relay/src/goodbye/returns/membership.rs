//! The cluster in which the holds query other members. In an upgrade, the old process gives its
//! socket away, and gets it back if the new one fails. Queries wait for the outcome, because without
//! a socket they would go unanswered, as if no member had anything to say.

use std::time::Duration;
use tidegate_gossip::Cluster;
use tokio::sync::watch;
use tokio::time::timeout;

/// The cluster in which the holds query other members. Queries wait while an upgrade leaves this
/// process without one.
#[derive(Debug, Default)]
pub struct Membership(watch::Sender<MembershipState>);

#[derive(Debug, Default)]
struct MembershipState {
    cluster: Option<Cluster>,
    is_suspended: bool,
}

impl Membership {
    /// From now on, holds are shared with the members of this cluster.
    pub fn join(&self, cluster: Cluster) {
        self.0.send_replace(MembershipState { cluster: Some(cluster), is_suspended: false });
    }

    /// Queries wait until [`Self::resume`], or until the new process has taken over.
    pub fn suspend(&self) {
        self.0.send_modify(|state| state.is_suspended = state.cluster.is_some());
    }

    /// The hand-over has failed.
    pub fn resume(&self) {
        self.0.send_modify(|state| state.is_suspended = false);
    }

    /// Another process is the member now.
    pub(super) fn leave(&self) {
        self.0.send_replace(MembershipState::default());
    }

    /// The cluster, if this process is a member.
    pub(super) fn cluster(&self) -> Option<Cluster> {
        self.0.borrow().cluster.clone()
    }

    /// The cluster for a query. `None`: there is none, or none within this time.
    pub(super) async fn ready_within(&self, patience: Duration) -> Option<Cluster> {
        let mut state = self.0.subscribe();
        let ready = timeout(patience, state.wait_for(|state| !state.is_suspended)).await;
        ready.ok()?.ok()?.cluster.clone()
    }
}

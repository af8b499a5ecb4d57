//! The member under whose name the tier counts the connections of an old process.
//!
//! The first message of a new process removes the instance's former record on all members. Without
//! another record of those connections, a pool at `max_connections` would seem to have room, and
//! would admit the clients that wait for it. So the old process joins under a name of its own
//! before it hands over. Members use that record once the new process has replaced the former one.

use crate::running::cluster_link::ClusterLink;
use std::net::SocketAddr;
use tidegate_gossip::{Cluster, ClusterError, Seed, Settings};
use tidegate_runtime::tasks::Tasks;
use tidegate_tier::members::old_processes::old_process_prefix;

/// A second membership of this process, with a socket of its own.
pub(crate) struct OldMember {
    pub(crate) cluster: Cluster,
    pub(super) tasks: Tasks,
}

impl OldMember {
    /// Sends this process's record, under a new name, to `members` and to `new_process`, which
    /// finds it in the queue of the inherited socket.
    pub(super) async fn join(
        link: &ClusterLink,
        instance: &str,
        mut settings: Settings,
        new_process: SocketAddr,
        mut members: Vec<SocketAddr>,
        tasks: Tasks,
    ) -> Result<Self, ClusterError> {
        let seed = Seed::Host { host: new_process.ip().to_string(), port: new_process.port() };
        // The configured seeds may be gone long before this process, and its instance knows the
        // current members.
        settings.seeds = vec![seed];
        settings.bind.set_port(0);
        settings.advertise = None;
        // There may be several old processes.
        let name = format!("{}{:04x}", old_process_prefix(instance), fastrand::u16(..));
        let cluster = link.spawn_member(settings, &name, None, &tasks).await?;
        members.push(new_process);
        cluster.contact(members);
        // The cluster's task runs on this thread, and has to send before the new process does.
        tokio::task::yield_now().await;
        Ok(Self { cluster, tasks })
    }

    /// Withdraws the record, because this process exits or the upgrade has failed.
    pub(super) async fn leave(self) {
        self.cluster.leave().await;
    }
}

impl Drop for OldMember {
    fn drop(&mut self) {
        self.tasks.end.cancel();
    }
}

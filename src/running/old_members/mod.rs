//! The old processes of 0.9.0 that a rolling upgrade leaves behind. They cannot work for their
//! instance, and are members of the tier instead, where `kick`, `ban` and `empty` reach them. The
//! release that no longer upgrades from 0.9.0 can delete this module.
//!
//! `predecessors` knows which of them run, and `clients` counts their clients, if necessary in the
//! kernel's `socket_table`.

mod clients;
mod predecessors;
mod socket_table;

pub(crate) use clients::OldMemberClients;
pub(crate) use predecessors::Predecessors;

use super::member_queries::query_some;
use std::sync::Arc;
use tidegate_api::member_request::MemberRequest;
use tidegate_api::orders::ReloadOrder;
use tidegate_gossip::Cluster;
use tidegate_tier::members::old_processes::is_old_process_of;

/// Has those of this instance read the configuration file that it has just applied, or they would
/// lose the tier at the next change of its key. Nothing depends on the result.
pub(crate) fn reload(cluster: &Cluster) -> impl Future<Output = ()> + use<> {
    let instance = Arc::clone(&cluster.view().borrow().own_id);
    let is_selected = |member: &str| is_old_process_of(member, &instance);
    let request = MemberRequest::Reload(ReloadOrder::Take);
    let responses = query_some(Some(cluster), &request, None, is_selected);
    async move { drop(responses.await) }
}

//! What all members are closing, and whether they have the local ports for one more `empty`.

use super::backend::AdminBackend;
use super::reply::{ApiReply, failure};
use hyper::StatusCode;
use tidegate_api::closing::{ClosingView, JobView, PortShortageView, SessionsView};
use tidegate_api::member_request::MemberRequest;
use tidegate_api::members::MemberResponse;
use tidegate_api::route::FORCE;
use tidegate_runtime::local_ports::LocalPorts;
use tidegate_tier::members::old_processes::is_old_process;
use tidegate_tier::orders::resolve::OrderRequest;
use tidegate_tier::ports::room::may_lack_ports;

pub(super) async fn closing_of_tier(backend: &dyn AdminBackend) -> ClosingView {
    let responses = backend.query_members(&MemberRequest::Closing).await;
    let mut all = ClosingView { members: backend.closing_members(), ..backend.closing() };
    for member in &mut all.members {
        let response = responses.iter().find(|response| response.member == member.member);
        if let Some(view) = response.and_then(MemberResponse::read::<ClosingView>) {
            (member.answered, member.is_cut) = (true, view.is_cut);
            // An old process of 0.9.0 has the name of its instance, and another one as a member.
            let instance = || member.member.clone();
            all.jobs
                .extend(view.jobs.into_iter().map(|job| JobView { instance: instance(), ..job }));
            let sessions = view.sessions.into_iter();
            all.sessions
                .extend(sessions.map(|sessions| SessionsView { instance: instance(), ..sessions }));
            all.port_shortages.extend(view.port_shortages);
            // Its instance has the same list, and knows which of them are members.
            if !is_old_process(&member.member) {
                all.old_processes.extend(view.old_processes);
            }
            all.working_old_processes.extend(view.working_old_processes);
        }
    }
    all
}

/// The refusal of an `empty` that would lock clients out. A member that does not respond is no
/// obstacle.
pub(super) async fn refusal_for_ports(
    backend: &dyn AdminBackend,
    order: &OrderRequest<'_>,
) -> Option<ApiReply> {
    // Skip the query if no instance can lack ports. It waits for a member that has stalled, and
    // meanwhile the broker would be neither drained nor possible to undrain.
    let connections = backend.pools().iter().map(|pool| pool.cluster_connections).sum();
    if order.force || !may_lack_ports(connections, LocalPorts::read().all) {
        return None;
    }
    // The caller reports an invalid order.
    let host = backend.resolve(order).ok()?;
    let tier = closing_of_tier(backend).await;
    let PortShortageView { instance, pool, endpoint, needed, free } =
        tier.port_shortages.iter().find(|shortage| {
            host.ports.iter().any(|decision| {
                decision.pools.contains(&shortage.pool)
                    && decision.addresses.iter().any(|address| shortage.endpoint == *address)
            })
        })?;
    let error = format!(
        "emptying {endpoint} would lock clients out: instance {instance} needs {needed} local ports to the other brokers of {pool}, and has {free}; \
         first widen net.ipv4.ip_local_port_range, or add source_addresses"
    );
    Some(failure(StatusCode::CONFLICT, &error, &[FORCE]))
}

//! Sends a request to other members, and collects their responses.
//!
//! This is how `?tier`, `kick`, `empty` and `level` reach the tier. `admin::handlers` or
//! `admin::reconnects` executes the request here, it travels as a type of
//! `tidegate_api::member_request`, and `admin::members` executes it there.

use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_api::client_query::ClientSort;
use tidegate_api::member_request::MemberRequest;
use tidegate_api::members::{MemberResponse, PendingResponses};
use tidegate_api::orders::ReloadOrder;
use tidegate_gossip::exchange::REPLY_TIMEOUT;
use tidegate_gossip::{Cluster, InquiryReply, QueryPurpose};
use tidegate_tier::members::view::{Member, MemberState};
use tidegate_tier::traffic;

/// A member replies to a reload only when it has read its files.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(4);

/// Which budget the request counts against, on both members.
pub(crate) const fn purpose(request: &MemberRequest) -> QueryPurpose {
    match request {
        MemberRequest::Clients(_)
        | MemberRequest::Problems
        | MemberRequest::Events(_)
        | MemberRequest::History(_)
        | MemberRequest::Reload(ReloadOrder::Check) => QueryPurpose::Look,
        MemberRequest::Status | MemberRequest::Closing => QueryPurpose::Progress,
        MemberRequest::Kick { .. }
        | MemberRequest::LoadFiles
        | MemberRequest::CountBanned(_)
        | MemberRequest::CountNameBanned(_)
        | MemberRequest::Empty { .. }
        | MemberRequest::Level { .. }
        | MemberRequest::LevelInstances(_)
        | MemberRequest::Retire { .. }
        | MemberRequest::Reload(ReloadOrder::Take) => QueryPurpose::Order,
    }
}

/// Sends a query to all other live members. Lost ones are listed without a reply, because they may
/// still serve clients, unless they were removed.
pub(crate) fn query(cluster: Option<&Cluster>, request: &MemberRequest) -> PendingResponses {
    query_some(cluster, request, None, |_| true)
}

/// Like [`query`], for the members whose names are selected. Members that were lost after `begun`
/// get the request all the same.
pub(crate) fn query_some(
    cluster: Option<&Cluster>,
    request: &MemberRequest,
    begun: Option<Instant>,
    is_selected: impl Fn(&str) -> bool,
) -> PendingResponses {
    let Some(cluster) = cluster else {
        return Box::pin(async { Vec::new() });
    };
    let view = Arc::clone(&cluster.view().borrow());
    let attendance = cluster.attendance();
    let others = view
        .members
        .iter()
        .filter(|member| member.state != MemberState::Lost || !attendance.is_removed(&member.id));
    let others =
        others.filter(|member| member.state != MemberState::Gone && is_selected(&member.id));
    let is_asked = |member: &Member| {
        member.state != MemberState::Lost || begun.is_some_and(|begun| member.since > begun)
    };
    let others: Vec<_> =
        others.map(|member| (member.addr, member.id.to_string(), is_asked(member))).collect();
    let reachable = others.iter().filter(|(_, _, is_asked)| *is_asked);
    let to = reachable.map(|(addr, ..)| *addr).collect();
    let timeout = match request {
        MemberRequest::Reload(_) => RELOAD_TIMEOUT,
        MemberRequest::Clients(query) if query.sort == ClientSort::Rate => {
            REPLY_TIMEOUT + traffic::SPAN_MIN
        }
        _ => REPLY_TIMEOUT,
    };
    let replies = cluster.inquire(purpose(request), request.encode(), to, timeout);
    Box::pin(async move {
        let mut responses: Vec<_> = others
            .iter()
            .map(|(_, member, _)| MemberResponse { member: member.clone(), response: None })
            .collect();
        // If the query could not be sent, all members are listed without a reply.
        if let Ok(mut replies) = replies {
            while let Some(InquiryReply { from, text }) = replies.recv().await {
                // A lost member's address may belong to another one by now.
                let index =
                    others.iter().position(|(addr, _, is_asked)| *addr == from && *is_asked);
                if let Some(index) = index {
                    responses[index].response = serde_json::from_str(&text).ok();
                }
            }
        }
        responses
    })
}

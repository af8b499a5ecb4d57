//! Sends a request to all other members, and collects their responses.

use crate::api::member_request::MemberRequest;
use crate::api::members::{MemberResponse, PendingResponses};
use crate::cluster::exchange::REPLY_TIMEOUT;
use crate::cluster::{Cluster, InquiryReply};
use std::sync::Arc;
use tidegate_tier::members::view::MemberState;

/// Sends a query to all other live members. Lost ones are listed without a reply, because they may still serve clients.
pub(crate) fn query(cluster: Option<&Cluster>, request: &MemberRequest) -> PendingResponses {
    let Some(cluster) = cluster else {
        return Box::pin(async { Vec::new() });
    };
    let view = Arc::clone(&cluster.view().borrow());
    let others = view.members.iter();
    let others = others.filter(|member| member.state != MemberState::Gone);
    let others: Vec<_> =
        others.map(|member| (member.addr, member.id.to_string(), member.state)).collect();
    let reachable = others.iter().filter(|(_, _, state)| *state != MemberState::Lost);
    let to = reachable.map(|(addr, ..)| *addr).collect();
    let replies = cluster.inquire(request.encode(), to, REPLY_TIMEOUT);
    Box::pin(async move {
        let mut responses: Vec<_> = others
            .iter()
            .map(|(_, member, _)| MemberResponse { member: member.clone(), response: None })
            .collect();
        // If the query could not be sent, all members are listed without a reply.
        if let Ok(mut replies) = replies {
            while let Some(InquiryReply { from, text }) = replies.recv().await {
                let index = others.iter().position(|(addr, ..)| *addr == from);
                if let Some(index) = index {
                    responses[index].response = serde_json::from_str(&text).ok();
                }
            }
        }
        responses
    })
}

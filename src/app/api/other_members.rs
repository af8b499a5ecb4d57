//! Operators' queries to all members: sends them to the others, and replies to those from the others.

use crate::admin;
use crate::admin::{MemberResponse, PendingResponses};
use crate::app::held_wills;
use crate::cluster::exchange::REPLY_TIMEOUT;
use crate::cluster::{Cluster, Inquiry, InquiryReply, REPLY_BYTES_MAX};
use crate::running::pool_set::PoolSet;
use std::sync::Arc;
use tidegate_tier::members::view::MemberState;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Operators' queries that wait while one is processed.
const WAITING_MAX: usize = 64;

/// Sends a query to all other live members. Lost ones are listed without a reply, because they may still serve clients.
pub(crate) fn query(cluster: Option<&Cluster>, target: &str) -> PendingResponses {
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
    let replies = cluster.inquire(target.to_owned(), to, REPLY_TIMEOUT);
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

/// Serves the other members' queries on blocking threads, because visiting all connections takes milliseconds. Those about wills have
/// clients waiting and go first.
pub(crate) async fn serve(
    mut inquiries: mpsc::Receiver<Inquiry>,
    backend: Arc<dyn admin::AdminBackend>,
    pools: PoolSet,
) {
    let (operators, mut waiting) = mpsc::channel::<Inquiry>(WAITING_MAX);
    let will_queries = async {
        let mut releases = JoinSet::new();
        loop {
            tokio::select! {
                inquiry = inquiries.recv() => match inquiry {
                    Some(inquiry) => match held_wills::release(&inquiry.text, &pools) {
                        Some(ended) => {
                            releases.spawn(async move {
                                ended.await;
                                inquiry.reply(String::new()).await;
                            });
                        }
                        // If the queue is full, the other member gets no reply, as when it sends too many queries.
                        None => drop(operators.try_send(inquiry)),
                    },
                    None => return,
                },
                Some(_) = releases.join_next() => {}
            }
        }
    };
    let operator_queries = async {
        while let Some(inquiry) = waiting.recv().await {
            let (backend, target) = (Arc::clone(&backend), inquiry.text.clone());
            let respond = move || admin::respond_to_member(&*backend, &target, REPLY_BYTES_MAX);
            if let Ok(Some(text)) = tokio::task::spawn_blocking(respond).await {
                inquiry.reply(text).await;
            }
        }
    };
    tokio::join!(will_queries, operator_queries);
}

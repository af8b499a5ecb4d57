//! Responds to the requests of the other members.

use super::backend::AdminBackend;
use super::handlers::matching_events;
use super::reconnects::level_here;
use super::reloads::{RELOADS, reload_for_member};
use crate::api::member_request::MemberRequest;
use crate::api::{clients, closing, events, history, problems};
use crate::cluster::{Cluster, Inquiry, REPLY_BYTES_MAX};
use crate::tasks::Tasks;
use serde_json::json;
use std::sync::Arc;
use tokio::sync::mpsc;

pub(crate) async fn serve_members(
    cluster: &Cluster,
    backend: &Arc<dyn AdminBackend>,
    tasks: &Tasks,
) {
    if let Some(inquiries) = cluster.inquiries().await {
        tasks.spawn(serve(inquiries, Arc::clone(backend), tasks.clone()));
    }
}

/// Serves the other members' queries on blocking threads, because visiting all connections takes milliseconds.
async fn serve(
    mut inquiries: mpsc::Receiver<Inquiry>,
    backend: Arc<dyn AdminBackend>,
    tasks: Tasks,
) {
    while let Some(inquiry) = inquiries.recv().await {
        let Some(request) = MemberRequest::decode(&inquiry.text) else {
            continue;
        };
        let backend = Arc::clone(&backend);
        if let MemberRequest::Reload(order) = request {
            // It may take seconds, in which other queries are served. The queue of reloads limits these tasks.
            tasks.spawn(async move {
                inquiry.reply(reload_for_member(&*backend, order, REPLY_BYTES_MAX).await).await;
            });
            continue;
        }
        let respond = move || respond_to_member(&*backend, request, REPLY_BYTES_MAX);
        if let Ok(Some(text)) = tokio::task::spawn_blocking(respond).await {
            inquiry.reply(text).await;
        }
    }
}

/// Executes a request on this instance only. A list longer than `bytes_max` is cut. `None`: the response does not fit even then.
pub(super) fn respond_to_member(
    backend: &dyn AdminBackend,
    request: MemberRequest,
    bytes_max: usize,
) -> Option<String> {
    let closes = |connections: usize| Some(json!({ "connections": connections }).to_string());
    match request {
        MemberRequest::Status => {
            Some(json!({ "instance": backend.name(), RELOADS: true }).to_string())
        }
        // `serve` awaits it.
        MemberRequest::Reload(_) => None,
        MemberRequest::Problems => problems::fitted(backend.facts(), bytes_max),
        MemberRequest::Closing => closing::fitted(backend.closing(), bytes_max),
        MemberRequest::Clients(query) => clients::fitted(backend.clients(&query), bytes_max),
        MemberRequest::Events(query) => {
            Some(events::fitted_events(backend.name(), matching_events(backend, query), bytes_max))
        }
        MemberRequest::History(query) => {
            history::fitted(|query| backend.history(query), query, bytes_max)
        }
        MemberRequest::Kick { selector, rate } => closes(backend.kick(&selector, rate)),
        MemberRequest::CountBanned(network) => closes(backend.count_banned(network)),
        MemberRequest::Empty { endpoint, pool, rate } => {
            closes(backend.empty(endpoint, pool.as_deref(), rate))
        }
        // If this member is in doubt about a broker, its connections stay.
        MemberRequest::Level { pool, query } => {
            closes(level_here(backend, &pool, query).unwrap_or(0))
        }
        MemberRequest::LevelInstances(query) => {
            closes(backend.level_instances(query).ok()?.connections.try_into().ok()?)
        }
    }
}

//! Responds to the requests of the other members.

use super::backend::WalkingBackend;
use super::handlers::matching_events;
use super::reconnects::level_here;
use super::reloads::reload_for_member;
use super::walker::AdminApi;
use crate::running::member_queries;
use serde_json::json;
use std::sync::Arc;
use tidegate_api::member_reply::{CountReply, StatusReply};
use tidegate_api::member_request::MemberRequest;
use tidegate_api::{clients, closing, events, history, problems};
use tidegate_gossip::{Cluster, Inquiry, QueryPurpose, REPLY_BYTES_MAX};
use tidegate_runtime::tasks::Tasks;
use tokio::sync::{Semaphore, mpsc};

/// Requests that are served at a time. Further ones wait in the cluster's queue.
const SERVED_MAX: usize = 128;

/// How many of the requests served at a time may be read-only ones. Further ones get no reply, so
/// that they never keep an order waiting in the cluster's queue.
const LOOKS_MAX: usize = 64;

pub(crate) async fn serve_members(cluster: &Cluster, api: &AdminApi, tasks: &Tasks) {
    if let Some(inquiries) = cluster.inquiries().await {
        tasks.spawn(serve(inquiries, api.clone(), tasks.clone()));
    }
}

/// Serves each request in a task of its own, so that an order waits neither for looks nor for a
/// reload.
async fn serve(mut inquiries: mpsc::Receiver<Inquiry>, api: AdminApi, tasks: Tasks) {
    let places = Arc::new(Semaphore::new(SERVED_MAX));
    let looks = Arc::new(Semaphore::new(LOOKS_MAX));
    while let Ok(place) = Arc::clone(&places).acquire_owned().await
        && let Some(inquiry) = inquiries.recv().await
    {
        let Some(request) = MemberRequest::decode(&inquiry.text) else {
            continue;
        };
        let look = is_look(&request).then(|| Arc::clone(&looks).try_acquire_owned());
        let Ok(look) = look.transpose() else {
            continue;
        };
        let api = api.clone();
        tasks.spawn(async move {
            if let Some(text) = respond(&api, request).await {
                inquiry.reply(text).await;
            }
            drop((place, look));
        });
    }
}

const fn is_look(request: &MemberRequest) -> bool {
    matches!(member_queries::purpose(request), QueryPurpose::Look)
}

/// Leaves the work to the walker, because this is the control thread.
pub(super) async fn respond(api: &AdminApi, request: MemberRequest) -> Option<String> {
    // A request to load files has to be answered within moments.
    let needs_news = !is_look(&request)
        && !matches!(
            request,
            MemberRequest::Reload(_) | MemberRequest::LoadFiles | MemberRequest::Status
        );
    if needs_news {
        api.backend.catch_up(matches!(request, MemberRequest::Level { .. })).await;
    }
    match request {
        MemberRequest::Reload(order) => {
            Some(reload_for_member(&*api.backend, order, REPLY_BYTES_MAX).await)
        }
        MemberRequest::LoadFiles => Some(json!(api.backend.load_files().await).to_string()),
        MemberRequest::Clients(query) => {
            let view = api.clients(&query).await;
            api.look(|_| clients::fitted(view, REPLY_BYTES_MAX)).await
        }
        _ if is_look(&request) => {
            api.look(|backend| respond_to_member(backend, request, REPLY_BYTES_MAX)).await
        }
        // Orders, and what the commands that give them wait for.
        _ => api.order(|backend| respond_to_member(backend, request, REPLY_BYTES_MAX)).await,
    }
}

/// Executes a request on this instance only. A list longer than `bytes_max` is cut. `None`: the
/// response does not fit even then.
pub(super) fn respond_to_member(
    backend: &dyn WalkingBackend,
    request: MemberRequest,
    bytes_max: usize,
) -> Option<String> {
    let closes = |connections: usize| {
        Some(json!(CountReply { connections: connections as u64 }).to_string())
    };
    match request {
        MemberRequest::Status => {
            Some(json!(StatusReply { instance: backend.name().to_owned() }).to_string())
        }
        // `respond` awaits these.
        MemberRequest::Reload(_) | MemberRequest::LoadFiles => None,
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
        MemberRequest::Retire { rate } => closes(backend.retire(rate)),
        MemberRequest::CountBanned(network) => {
            Some(json!(backend.count_banned(network)).to_string())
        }
        MemberRequest::CountNameBanned(name) => {
            Some(json!(backend.count_name_banned(&name)).to_string())
        }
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

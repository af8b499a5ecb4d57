//! Routes that make clients reconnect, on all members: `kick`, `empty`, `level` and `retire`.

use super::backend::{AdminBackend, WalkingBackend};
use super::closing::refusal_for_ports;
use super::files::load_on_all_members;
use super::orders::{log_and_describe, refusal_reply};
use super::reply::{ApiReply, failure, json};
use super::walker::AdminApi;
use hyper::StatusCode;
use hyper::http::request::Parts;
use serde_json::json;
use std::net::SocketAddr;
use tidegate_api::clients;
use tidegate_api::level_query::LevelQuery;
use tidegate_api::member_request::MemberRequest;
use tidegate_api::name::InstanceLevelQuery;
use tidegate_api::orders::{KickView, OrderView, sum_counts};
use tidegate_api::route::{OverrideQuery, query_of};
use tidegate_runtime::clock::now;
use tidegate_tier::closing::level_plan::LevelObstacle;
use tidegate_tier::orders::EndpointOverride;

/// Closes connections on all instances, because the client may be connected to any of them.
pub(super) async fn kick(
    api: &AdminApi,
    selector: &str,
    request: &Parts,
    peer: SocketAddr,
) -> ApiReply {
    let Some((scope, rate)) = clients::parse_kick(request.uri.query().unwrap_or("")) else {
        let error = "the query is not rate=N or id";
        return failure(StatusCode::BAD_REQUEST, error, &["?rate=100", "?id"]);
    };
    let selector = scope.selector(selector);
    tracing::info!(%peer, whom = %selector, rate, "operator closes connections");
    let begun = now();
    let warnings = load_on_all_members(&*api.backend).await;
    let kicking = api.order(move |backend| {
        let others = backend
            .query_members_since(&MemberRequest::Kick { selector: selector.clone(), rate }, begun);
        (backend.kick(&selector, rate), others)
    });
    let (own, others) = kicking.await;
    let counts = sum_counts(api.backend.name(), own, vec![others]).await;
    json(StatusCode::OK, &json!(KickView { warnings, ..counts }))
}

/// Ends the old processes of all instances.
pub(super) async fn retire(
    backend: &dyn AdminBackend,
    request: &Parts,
    peer: SocketAddr,
) -> ApiReply {
    let Ok(rate) = clients::parse_rate(request.uri.query().unwrap_or("")) else {
        return failure(StatusCode::BAD_REQUEST, "the query is not rate=N", &["?rate=100"]);
    };
    tracing::info!(%peer, rate, "operator retires the old processes");
    let others = backend.query_members(&MemberRequest::Retire { rate });
    json(StatusCode::OK, &sum_counts(backend.name(), backend.retire(rate), vec![others]).await)
}

/// Drains an endpoint and closes its clients.
pub(super) async fn empty(
    api: &AdminApi,
    address: &str,
    request: &Parts,
    peer: SocketAddr,
) -> ApiReply {
    let query = OverrideQuery::parse(request.uri.query().unwrap_or(""));
    let Some(query) = query.filter(|query| query.value.is_none()) else {
        let error = format!("the query is not {}", query_of("empty"));
        return failure(StatusCode::BAD_REQUEST, &error, &["?rate=100", "?for=2h30m"]);
    };
    let order = query.order(address, EndpointOverride::Drain, true);
    if let Some(refusal) = refusal_for_ports(&*api.backend, &order).await {
        return refusal;
    }
    let stored = api.backend.save_result();
    let decision = match api.backend.order(&order) {
        Ok(decision) => decision,
        Err(error) => return refusal_reply(&error),
    };
    let described = log_and_describe(&order, true, &decision, stored.await.as_deref(), peer);
    let (pool, rate) = (query.pool.as_deref().map(str::to_owned), query.rate);
    let emptying = api.order(move |backend| {
        // One request for each address, because a member may have connections under any of them.
        let (mut own, mut others) = (0, Vec::new());
        for endpoint in decision.ports.into_iter().flat_map(|port| port.addresses) {
            let request = MemberRequest::Empty { endpoint, pool: pool.clone(), rate };
            others.push(backend.query_members(&request));
            own += backend.empty(endpoint, pool.as_deref(), rate);
        }
        (own, others)
    });
    let (own, others) = emptying.await;
    let KickView { connections, members, .. } = sum_counts(api.backend.name(), own, others).await;
    json(StatusCode::OK, &json!(OrderView { connections: Some(connections), members, ..described }))
}

/// Closes connections that endpoints have above their shares, or those that belong to another pool.
pub(super) async fn level(
    api: &AdminApi,
    pool: &str,
    request: &Parts,
    peer: SocketAddr,
) -> ApiReply {
    let Some(query) = LevelQuery::parse(request.uri.query().unwrap_or("")) else {
        let error = "the query is not rate=N&rules&dry_run";
        return failure(StatusCode::BAD_REQUEST, error, &["?rate=100", "?rules&dry_run"]);
    };
    let pools = api.backend.pools();
    if !pools.iter().any(|known| known.name == pool) {
        let known: Vec<&str> = pools.iter().map(|pool| pool.name.as_str()).collect();
        return failure(StatusCode::NOT_FOUND, &format!("there is no pool {pool}"), &known);
    }
    let LevelQuery { rate, by_rules, is_dry_run } = query;
    if !is_dry_run {
        tracing::info!(%peer, pool, rate, by_rules, "operator levels a pool");
    }
    let name = pool.to_owned();
    let levelling = api.order(move |backend| {
        level_here(backend, &name, query)
            .map(|own| (own, backend.query_members(&MemberRequest::Level { pool: name, query })))
    });
    let (own, others) = match levelling.await {
        Ok(started) => started,
        Err(why) => {
            let error = format!("pool {pool} cannot be levelled now: {why}");
            return failure(StatusCode::CONFLICT, &error, &["GET /api/v1/pools"]);
        }
    };
    let counts = sum_counts(api.backend.name(), own, vec![others]).await;
    json(StatusCode::OK, &json!(KickView { pool: Some(pool.to_owned()), ..counts }))
}

/// Levels the clients over the instances.
pub(super) async fn level_instances(
    backend: &dyn AdminBackend,
    request: &Parts,
    peer: SocketAddr,
) -> ApiReply {
    let Some(query) = InstanceLevelQuery::parse(request.uri.query().unwrap_or("")) else {
        let error = "the query is not rate=N&dry_run";
        return failure(StatusCode::BAD_REQUEST, error, &["?rate=100", "?dry_run"]);
    };
    let mut view = match backend.level_instances(query) {
        Ok(view) => view,
        Err(why) => {
            let error = format!("the instances cannot be levelled now: {why}");
            return failure(
                StatusCode::CONFLICT,
                &error,
                &["GET /api/v1/closing?tier", "GET /api/v1/members"],
            );
        }
    };
    if view.members.iter().any(|load| load.started) {
        tracing::info!(%peer, rate = query.rate, "operator levels the instances");
        let responses = backend.query_members(&MemberRequest::LevelInstances(query)).await;
        for load in &mut view.members {
            load.started |= responses
                .iter()
                .any(|other| other.member == load.member && other.response.is_some());
        }
    }
    json(StatusCode::OK, &view)
}

pub(super) fn level_here(
    backend: &dyn WalkingBackend,
    pool: &str,
    query: LevelQuery,
) -> Result<usize, LevelObstacle> {
    if query.by_rules {
        Ok(backend.reassign(pool, query.rate, query.is_dry_run))
    } else {
        backend.level(pool, query.rate)
    }
}

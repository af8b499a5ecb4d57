//! Routes that make clients connect anew, on all members: `kick`, `empty` and `level`.

use super::live::{self, MemberAnswer};
use super::orders::{changed, refused};
use super::reply::{Reply, failure, json};
use super::route::{DrainQuery, Route, query_of};
use super::source::{AdminBackend, Asked};
use super::url::{encoded, parse_query};
use hyper::StatusCode;
use hyper::http::request::Parts;
use hyper::http::uri::PathAndQuery;
use serde_json::{Value, json};
use std::net::SocketAddr;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::orders::EndpointOverride;

/// Closes connections on all instances, because the client may be connected to any of them.
pub(super) async fn kick(
    source: &dyn AdminBackend,
    selector: &str,
    request: &Parts,
    peer: SocketAddr,
) -> Reply {
    let Some((scope, rate)) = live::parse_kick(request.uri.query().unwrap_or("")) else {
        let error = "the query is not rate=N or id";
        return failure(StatusCode::BAD_REQUEST, error, &["?rate=100", "?id"]);
    };
    let selector = scope.selector(selector);
    tracing::info!(%peer, whom = %selector, rate, "operator closes connections");
    let target = request.uri.path_and_query().map_or("", PathAndQuery::as_str);
    let others = source.ask_others(target);
    let own = source.kick(&selector, rate);
    json(StatusCode::OK, &of_all(source.name(), own, others).await)
}

/// Drains an endpoint and closes its clients.
pub(super) async fn empty(
    source: &dyn AdminBackend,
    address: &str,
    request: &Parts,
    peer: SocketAddr,
) -> Reply {
    let query = DrainQuery::parse(request.uri.query().unwrap_or(""));
    let Some(query) = query.filter(|query| query.value.is_none()) else {
        let error = format!("the query is not {}", query_of("empty"));
        return failure(StatusCode::BAD_REQUEST, &error, &["?rate=100", "?for=2h30m"]);
    };
    let order = query.order(address, EndpointOverride::Drain, true);
    let stored = source.stored();
    let decision = match source.order(&order) {
        Ok(decision) => decision,
        Err(error) => return refused(&error),
    };
    let mut said = changed(&order, &decision, stored.await.as_deref(), peer);
    let endpoint = decision.endpoint;
    let pool = query.pool.as_deref().map(|pool| format!("&pool={}", encoded(pool)));
    let rate = query.rate.map(|rate| format!("&rate={rate}"));
    let (pool, rate_text) = (pool.unwrap_or_default(), rate.unwrap_or_default());
    let target = format!("/api/v1/endpoints/{endpoint}/empty?{pool}{rate_text}");
    let others = source.ask_others(&target);
    let own = source.empty(endpoint, query.pool.as_deref(), query.rate);
    let counts = of_all(source.name(), own, others).await;
    said["connections"] = counts["connections"].clone();
    said["members"] = counts["members"].clone();
    json(StatusCode::OK, &said)
}

/// Closes connections that endpoints have above their shares, or those that belong to another pool.
pub(super) async fn level(
    source: &dyn AdminBackend,
    pool: &str,
    request: &Parts,
    peer: SocketAddr,
) -> Reply {
    let Some(query) = LevelQuery::parse(request.uri.query().unwrap_or("")) else {
        let error = "the query is not rate=N&rules&dry_run";
        return failure(StatusCode::BAD_REQUEST, error, &["?rate=100", "?rules&dry_run"]);
    };
    let pools = source.pools();
    if !pools.iter().any(|known| known.name == pool) {
        let known: Vec<&str> = pools.iter().map(|pool| pool.name.as_str()).collect();
        return failure(StatusCode::NOT_FOUND, &format!("there is no pool {pool}"), &known);
    }
    let LevelQuery { rate, by_rules, is_dry_run } = query;
    if !is_dry_run {
        tracing::info!(%peer, pool, rate, by_rules, "operator levels a pool");
    }
    let own = match query.act(source, pool) {
        Ok(own) => own,
        Err(why) => {
            let error = format!("pool {pool} cannot be levelled now: {why}");
            return failure(StatusCode::CONFLICT, &error, &["GET /api/v1/pools"]);
        }
    };
    let target = request.uri.path_and_query().map_or("", PathAndQuery::as_str);
    let mut said = of_all(source.name(), own, source.ask_others(target)).await;
    said["pool"] = pool.into();
    json(StatusCode::OK, &said)
}

/// What the route `level` takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LevelQuery {
    rate: Option<u32>,
    /// Connections that the listeners' rules send to another pool now.
    by_rules: bool,
    /// Only with `by_rules`: all other numbers are in the view of the pool.
    is_dry_run: bool,
}

impl LevelQuery {
    fn parse(text: &str) -> Option<Self> {
        let mut query = Self::default();
        parse_query(text, |key, value| {
            match (key, value) {
                ("rate", Some(rate)) => query.rate = Some(live::rate_of(&rate)?),
                ("rules", None) => query.by_rules = true,
                ("dry_run", None) => query.is_dry_run = true,
                _ => return None,
            }
            Some(())
        })
        .ok()?;
        (query.by_rules || !query.is_dry_run).then_some(query)
    }

    fn act(self, source: &dyn AdminBackend, pool: &str) -> Result<usize, String> {
        if self.by_rules {
            Ok(source.reassign(pool, self.rate, self.is_dry_run))
        } else {
            source.level(pool, self.rate)
        }
    }
}

/// What each member closes, and the sum.
async fn of_all(name: &str, own: usize, others: Asked) -> Value {
    let mut members = vec![json!({ "member": name, "answered": true, "connections": own })];
    for MemberAnswer { member, answer } in others.await {
        let connections =
            answer.as_ref().map_or(0, |answer| answer["connections"].as_u64().unwrap_or(0));
        members.push(
            json!({ "member": member, "answered": answer.is_some(), "connections": connections }),
        );
    }
    let total: u64 = members.iter().filter_map(|member| member["connections"].as_u64()).sum();
    json!({ "connections": total, "members": members })
}

/// Does the same for another member, which has told the operator's order to all. `None`: another route, or a bad query.
pub(super) fn answer_member(
    source: &dyn AdminBackend,
    route: &Route<'_>,
    query: &str,
) -> Option<String> {
    let connections = match route {
        Route::Kick(selector) => {
            let (scope, rate) = live::parse_kick(query)?;
            source.kick(&scope.selector(selector), rate)
        }
        Route::Empty(address) => {
            let query = DrainQuery::parse(query)?;
            let endpoint = EndpointId(address.parse().ok()?);
            source.empty(endpoint, query.pool.as_deref(), query.rate)
        }
        // If this member is in doubt about a broker, its connections stay.
        Route::Level(name) => LevelQuery::parse(query)?.act(source, name).unwrap_or(0),
        _ => return None,
    };
    Some(json!({ "connections": connections }).to_string())
}

//! Routes that apply operators' orders, and log them with the client's address.

use super::backend::AdminBackend;
use super::files::unusable_on_any_member;
use super::reply::{ApiReply, failure, json};
use super::walker::AdminApi;
use hyper::StatusCode;
use hyper::http::request::Parts;
use serde_json::json;
use std::collections::BTreeMap;
use std::future::ready;
use std::net::SocketAddr;
use std::time::Duration;
use tidegate_api::bans::{BanChange, BanError, BanOrder, BannedView};
use tidegate_api::member_reply::BanCountReply;
use tidegate_api::member_request::MemberRequest;
use tidegate_api::members::MemberResponse;
use tidegate_api::orders::{OrderView, OverrideError, sum_counts};
use tidegate_api::route::{FORCE, OverrideQuery, query_of};
use tidegate_runtime::units::format_duration;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::orders::EndpointOverride;
use tidegate_tier::orders::resolve::{
    Decision, HostDecision, KnownEndpoint, OrderRefusal, OrderRequest,
};
use tidegate_wire::network::Network;
use tokio::time::{Instant, timeout_at};

/// How long the answer to a ban waits for the members to read their files. A request may take 5 s.
const BAN_WAIT_MAX: Duration = Duration::from_secs(4);

pub(super) async fn order(
    backend: &dyn AdminBackend,
    request: &Parts,
    peer: SocketAddr,
    address: &str,
    command: &str,
) -> ApiReply {
    let query = OverrideQuery::parse(request.uri.query().unwrap_or(""));
    let parsed = query
        .as_ref()
        .filter(|query| (command == "drain" || !query.force) && query.rate.is_none())
        .and_then(|query| EndpointOverride::parse(command, query.value.as_deref()));
    let (Some(query), Some((what, on))) = (&query, parsed) else {
        let error = format!("the query is not {}", query_of(command));
        return failure(StatusCode::BAD_REQUEST, &error, &["?for=2h30m", "?reason=new%20disk"]);
    };
    let order = query.order(address, what, on);
    let stored = backend.save_result();
    match backend.order(&order) {
        Ok(decision) => json(
            StatusCode::OK,
            &json!(log_and_describe(&order, false, &decision, stored.await.as_deref(), peer)),
        ),
        Err(error) => refusal_reply(&error),
    }
}

/// Bans an address or a range, or lifts the ban.
pub(super) async fn ban(api: &AdminApi, order: &BanOrder, peer: SocketAddr) -> ApiReply {
    let (backend, BanOrder { network, on, lasts, reason }) = (&*api.backend, order);
    let begun = Instant::now();
    // The members begin to close connections as soon as they have the ban.
    let mut counts = None;
    let mut warnings = Vec::new();
    if *on {
        let network = *network;
        let others = backend.query_members(&MemberRequest::CountBanned(network));
        let own = api.order(move |backend| backend.count_banned(network)).await;
        let others = others.await;
        warnings = exemption_warnings(backend.name(), own.exempt_on, &others);
        let cidr = network.to_string();
        let former = backend.bans().into_iter().find(|ban| ban.cidr == cidr && !ban.automatic);
        warnings.extend(former.and_then(|former| shortening_warning(*lasts, former.left_s)));
        let others = Box::pin(ready(others));
        counts = Some(sum_counts(backend.name(), own.connections, vec![others]).await);
    }
    let stored = backend.save_result();
    let BanChange { ended, within } = match backend.ban(order) {
        Ok(change) => change,
        Err(error) => {
            let status = match error {
                BanError::TooWide(_) => StatusCode::BAD_REQUEST,
                BanError::NotBanned(_) | BanError::Within(..) | BanError::TooMany(_) => {
                    StatusCode::CONFLICT
                }
            };
            return failure(status, &error.to_string(), &["GET /api/v1/bans"]);
        }
    };
    let lasts = lasts.map(format_duration);
    let ended: Vec<_> = ended.iter().map(Network::to_string).collect();
    tracing::info!(%network, on, lasts, reason, %peer, ?ended, "operator changed a ban");
    let (cidr, not_stored) = (network.to_string(), stored.await);
    let mut unusable_files = Vec::new();
    if *on {
        let unusable = timeout_at(begun + BAN_WAIT_MAX, unusable_on_any_member(backend));
        unusable_files = unusable.await.unwrap_or_default();
        warnings.extend_from_slice(&unusable_files);
    }
    json(
        StatusCode::OK,
        &json!(BannedView {
            cidr,
            banned: *on,
            lasts,
            ended,
            within: within.as_ref().map(Network::to_string),
            not_stored,
            connections: counts.as_ref().map(|counts| counts.connections),
            members: counts.map(|counts| counts.members).unwrap_or_default(),
            warnings,
            unusable_files,
        }),
    )
}

/// A new ban replaces an operator's ban of the same clients, also one that would last longer.
pub(super) fn shortening_warning(
    lasts: Option<Duration>,
    former_left_s: Option<u64>,
) -> Option<String> {
    let lasts = lasts?;
    let length = match former_left_s.map(Duration::from_secs) {
        None => "no end".to_owned(),
        Some(left) if left > lasts => format!("{} left", format_duration(left)),
        Some(_) => return None,
    };
    Some(format!("this shortens the ban that it replaces, which had {length}"))
}

/// One warning for each listener of the tier on which a ban does not keep all its addresses out.
fn exemption_warnings(name: &str, own: Vec<String>, others: &[MemberResponse]) -> Vec<String> {
    let mut instances: BTreeMap<_, _> =
        own.into_iter().map(|listener| (listener, vec![name])).collect();
    for response in others {
        for listener in response.read::<BanCountReply>().unwrap_or_default().exempt_on {
            instances.entry(listener).or_default().push(&response.member);
        }
    }
    let warnings = instances.iter().map(|(listener, instances)| {
        format!(
            "listener {listener} on {} still serves banned addresses that are in its allow_file; if that is not intended, take them out, reload and ban them again",
            instances.join(", ")
        )
    });
    warnings.collect()
}

/// Logs an order, and describes its effect. `empties`: it is the drain with which `empty` begins.
pub(super) fn log_and_describe(
    order: &OrderRequest<'_>,
    empties: bool,
    host: &HostDecision,
    not_stored: Option<&str>,
    peer: SocketAddr,
) -> OrderView {
    let ports =
        host.ports.iter().map(|port| log_and_describe_port(order, empties, port, not_stored, peer));
    let mut view = ports.reduce(OrderView::merged).unwrap_or_default();
    view.warnings.extend(left_out_warning(&host.left_out, order.on));
    view
}

/// Warns of ports of the same host that the order has left out, because the operator's next step is
/// usually to stop this host, or the next one.
fn left_out_warning(others: &[KnownEndpoint], is_drain: bool) -> Option<String> {
    let host = others.first()?.endpoint.addr().ip();
    let others = others.iter().map(|KnownEndpoint { endpoint, pool, connections, .. }| {
        format!("{endpoint} (pool {pool}, connections: {connections})")
    });
    let others = others.collect::<Vec<_>>().join(", ");
    Some(if is_drain {
        format!(
            "this host still serves clients at {others}; before you stop it, `tidegate empty {host}` empties all its ports"
        )
    } else {
        format!(
            "this host stays drained at {others}; `tidegate undrain {host}` ends all its drains"
        )
    })
}

fn log_and_describe_port(
    order: &OrderRequest<'_>,
    empties: bool,
    decision: &Decision,
    not_stored: Option<&str>,
    peer: SocketAddr,
) -> OrderView {
    let OrderRequest { action: what, on, lasts, reason, .. } = *order;
    let lasts = lasts.map(format_duration).unwrap_or_default();
    let Decision { endpoint, addresses, is_unused, pools, without_endpoint, no_longer_ends } =
        decision;
    let (command, value) = what.command(on);
    let command_line =
        [Some(command), value.as_deref()].into_iter().flatten().collect::<Vec<_>>().join(" ");
    let empties = empties.then_some(true);
    // Operators later search the log for when a broker was taken out, and from where.
    if without_endpoint.is_empty() {
        tracing::info!(%endpoint, what = command_line, empties, ?pools, lasts, reason, %peer, "operator changed an endpoint");
    } else {
        tracing::warn!(
            %endpoint, what = command_line, empties, ?pools, lasts, reason, %peer, ?without_endpoint,
            "operator changed an endpoint; no other one accepts clients"
        );
    }
    let warning = |pool: &String| {
        format!("no other broker of {pool} takes clients now: new ones are refused until one does")
    };
    let mut warnings: Vec<_> = without_endpoint.iter().map(warning).collect();
    if no_longer_ends.is_some() {
        warnings.push(
            "this stays until it is revoked: the override that it replaces had an end, and this one was given without `for`"
                .to_owned(),
        );
    }
    if on && *is_unused {
        warnings.push(format!(
            "{endpoint} gets no clients: the brokers of its name are reached by IPv4, so run the command for the IPv4 address"
        ));
    }
    OrderView {
        endpoint: (*endpoint).into(),
        addresses: addresses.iter().copied().map(Into::into).collect(),
        order: what.to_string(),
        on,
        drain: (what == EndpointOverride::Drain).then_some(on),
        pools: pools.clone(),
        warnings,
        not_stored: not_stored.map(str::to_owned),
        ..OrderView::default()
    }
}

pub(super) fn refusal_reply(error: &OverrideError) -> ApiReply {
    let OverrideError::Refused(refusal) = error else {
        return failure(StatusCode::CONFLICT, &error.to_string(), &[]);
    };
    let (status, mut hints) = match refusal {
        OrderRefusal::UnknownPool { pools, .. } => (StatusCode::NOT_FOUND, pools.clone()),
        OrderRefusal::UnknownEndpoint { endpoints, .. } => {
            (StatusCode::NOT_FOUND, describe(endpoints))
        }
        OrderRefusal::Ambiguous { endpoints, .. } => (StatusCode::BAD_REQUEST, describe(endpoints)),
        OrderRefusal::LongReason(_) => (StatusCode::BAD_REQUEST, Vec::new()),
        OrderRefusal::NotOrdered { .. } => (StatusCode::CONFLICT, Vec::new()),
        OrderRefusal::LastEndpoint { .. } => (StatusCode::CONFLICT, vec![FORCE.to_owned()]),
    };
    hints.push("GET /api/v1/pools".to_owned());
    let hints: Vec<_> = hints.iter().map(String::as_str).collect();
    failure(status, &refusal.to_string(), &hints)
}

fn describe(endpoints: &[EndpointId]) -> Vec<String> {
    endpoints.iter().map(EndpointId::to_string).collect()
}

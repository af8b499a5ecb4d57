//! From a request's head to its response. Does no socket I/O.

use super::authorization::{self, ForeignHeader, Grant};
use super::backend::{AdminBackend, WalkingBackend};
use super::body::{EventStream, ReplyBody};
use super::closing::closing_of_tier;
use super::name_bans::ban_name;
use super::orders::{ban, order};
use super::page::{PAGE, POLICY};
use super::peer_user::PeerUser;
use super::reconnects;
use super::reloads::reload;
use super::reply::{ApiReply, dense_json, failure, json, set, text};
use super::walker::AdminApi;
use crate::config::AdminSettings;
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode, header};
use serde_json::json;
use std::net::SocketAddr;
use std::sync::Arc;
use tidegate_api::bans::{self, BanOrder, BansView};
use tidegate_api::events::{self, EventQuery};
use tidegate_api::listeners::ListenersView;
use tidegate_api::member_request::MemberRequest;
use tidegate_api::orders::LogView;
use tidegate_api::route::{self, NO_SUCH_PATH, Route, RouteAccess};
use tidegate_api::url::decoded;
use tidegate_api::views::{DrainsView, PoolsView, StatusView};
use tidegate_api::{clients, history, problems};
use tidegate_runtime::log::journal::Event;
use tidegate_runtime::metrics;
use tidegate_wire::network::InvalidNetwork;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct AdmittedRequest<'p> {
    route: Route<'p>,
    /// A token is configured, and the request contains it.
    pub(super) is_authenticated: bool,
    /// The token allows orders.
    may_write: bool,
    /// The request changes something.
    pub(super) is_order: bool,
}

/// Authorizes a request by its head. The error is the complete response. `user` is called only
/// where no token decides, because it asks the kernel.
pub(super) fn admit<'p>(
    backend: &dyn AdminBackend,
    settings: &AdminSettings,
    request: &'p Parts,
    user: impl Fn() -> PeerUser,
) -> Result<AdmittedRequest<'p>, Box<ApiReply>> {
    let found = Route::parse(&request.method, request.uri.path());
    let access = found.as_ref().map(|(access, _)| *access);
    let is_open = access == Some(RouteAccess::Open);
    let writes = access.is_some_and(RouteAccess::writes);
    let rights = authorization::rights(settings, &request.headers);
    // Metrics name no client, and Prometheus runs as another user.
    let are_open_metrics = settings.token.is_none() && matches!(found, Some((_, Route::Metrics)));
    // This check comes first: without the token, a client does not even learn which paths exist.
    if !is_open && !are_open_metrics && !rights.reads.holds_for(&user) {
        return Err(refuse_reader(settings, user).into());
    }
    if !is_open
        && !rights.is_authenticated
        && let Some(foreign) =
            authorization::foreign(request, settings.scheme(), backend.name(), writes)
    {
        return Err(refuse_foreign(foreign, backend.name()).into());
    }
    // `?check` changes nothing, and reports only what a reader may see.
    let is_check_only =
        request.uri.query() == Some("check") && matches!(found, Some((_, Route::Reload(_))));
    if writes && !is_check_only && !rights.writes.holds_for(&user) {
        let error = "this needs the token that may write";
        return Err(failure(StatusCode::FORBIDDEN, error, &["admin.write_token_file"]).into());
    }
    if writes && !authorization::is_json(&request.headers) {
        let error = "the body's type is not application/json";
        return Err(failure(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            error,
            &["Content-Type: application/json"],
        )
        .into());
    }
    let Some((access, route)) = found else {
        let paths = route::paths();
        let paths: Vec<_> = paths.iter().map(String::as_str).collect();
        return Err(failure(StatusCode::NOT_FOUND, NO_SUCH_PATH, &paths).into());
    };
    if !access.allows(&request.method) {
        let allow = access.methods();
        let mut reply = failure(StatusCode::METHOD_NOT_ALLOWED, "wrong method", &[allow]);
        set(&mut reply, header::ALLOW, allow);
        return Err(reply.into());
    }
    let may_write = rights.writes == Grant::Given;
    let is_order = writes && !is_check_only;
    Ok(AdmittedRequest { route, is_authenticated: rights.is_authenticated, may_write, is_order })
}

/// The response to a request that may not even read.
fn refuse_reader(settings: &AdminSettings, user: impl Fn() -> PeerUser) -> ApiReply {
    if settings.token.is_some() || settings.write_token.is_some() {
        let mut reply = failure(StatusCode::UNAUTHORIZED, "a bearer token is needed", &[]);
        set(&mut reply, header::WWW_AUTHENTICATE, "Bearer");
        return reply;
    }
    let tokens = "set admin.token_file and admin.write_token_file (docs/api.md#access)";
    let remedy = match user() {
        PeerUser::Unknown => format!(
            "it cannot find the user of this connection, not even root; {tokens}. The lookup needs the kernel's sock_diag, which some \
             containers lack, and AF_NETLINK in RestrictAddressFamilies of a systemd unit"
        ),
        PeerUser::Operator | PeerUser::Other => {
            format!("you are another user; run the command with sudo, or {tokens}")
        }
    };
    let error =
        format!("without a token, this instance serves only root and its own user, and {remedy}");
    failure(StatusCode::FORBIDDEN, &error, &[])
}

/// Names the alternatives, because the request may be legitimate: tunnels and reverse proxies use
/// other host names.
fn refuse_foreign(foreign: ForeignHeader, name: &str) -> ApiReply {
    let token = "admin.token_file";
    match foreign {
        ForeignHeader::Host => failure(
            StatusCode::MISDIRECTED_REQUEST,
            &format!(
                "without a token only requests to an address, to localhost or to {name} are answered: any other name can be \
                 that of a web page"
            ),
            &["http://127.0.0.1:PORT", token],
        ),
        ForeignHeader::Origin => failure(
            StatusCode::FORBIDDEN,
            "web pages may not write here, and those of other origins may not read, unless a token is configured",
            &[token],
        ),
    }
}

/// Whether the old processes are asked first, and if so, whether for the traffic of their single
/// connections. A list of clients asks by itself.
const fn needs_news(route: &Route<'_>) -> Option<bool> {
    match route {
        Route::Level(_) => Some(true),
        Route::Metrics
        | Route::Status
        | Route::Listeners
        | Route::Closing
        | Route::Ban
        | Route::BanName
        | Route::Kick(_)
        | Route::Empty(_)
        | Route::Retire => Some(false),
        _ => None,
    }
}

pub(super) async fn respond(
    api: &AdminApi,
    admitted: AdmittedRequest<'_>,
    request: &Parts,
    peer: SocketAddr,
) -> ApiReply {
    let backend = &*api.backend;
    if let Some(with_traffic) = needs_news(&admitted.route) {
        backend.catch_up(with_traffic).await;
    }
    match admitted.route {
        Route::Page => page(),
        Route::Health => text(StatusCode::OK, "text/plain; charset=utf-8", "ok\n".into()),
        Route::Ready => ready(backend),
        Route::Metrics => scrape(api, &request.headers).await,
        Route::Status => {
            json(StatusCode::OK, &StatusView { may_write: admitted.may_write, ..backend.status() })
        }
        Route::Pools => {
            let holds_wills = backend.holds_wills();
            json(StatusCode::OK, &json!(PoolsView { pools: backend.pools(), holds_wills }))
        }
        Route::Pool(name) => pool(backend, &name),
        Route::Members => json(StatusCode::OK, &json!(backend.members())),
        Route::LevelInstances => reconnects::level_instances(backend, request, peer).await,
        Route::Retire => reconnects::retire(backend, request, peer).await,
        Route::Name => json(StatusCode::OK, &backend.own_name()),
        Route::Acme => json(StatusCode::OK, &backend.acme()),
        Route::Renew => renew(backend, request, peer),
        Route::Listeners => {
            json(StatusCode::OK, &json!(ListenersView { listeners: backend.listeners() }))
        }
        Route::Config => json(StatusCode::OK, &backend.config()),
        Route::Problems => problems(api, request).await,
        Route::History => history(backend, request).await,
        Route::Closing => closing(backend, request.uri.query().unwrap_or("")).await,
        Route::Drains => json(StatusCode::OK, &json!(DrainsView { drains: backend.drains() })),
        Route::Bans => {
            let bans = BansView { bans: backend.bans(), names: backend.name_bans() };
            json(StatusCode::OK, &json!(bans))
        }
        Route::Ban => match bans::parse(request.uri.query().unwrap_or("")) {
            Ok(order) => ban(api, &order, peer).await,
            Err(part) => {
                let error = format!("{part:?} is not understood, or there is no cidr");
                failure(StatusCode::BAD_REQUEST, &error, &[bans::QUERY])
            }
        },
        Route::Unban(cidr) => match cidr.parse() {
            Ok(network) => {
                let (on, lasts, reason) = (false, None, String::new());
                ban(api, &BanOrder { network, on, lasts, reason }, peer).await
            }
            Err(error) => failure(StatusCode::BAD_REQUEST, &InvalidNetwork::to_string(&error), &[]),
        },
        Route::BanName => ban_name(api, request.uri.query().unwrap_or(""), true, peer).await,
        Route::UnbanName => ban_name(api, request.uri.query().unwrap_or(""), false, peer).await,
        Route::Override { address, command } => {
            order(backend, request, peer, &address, command).await
        }
        Route::Reload(member) => {
            reload(backend, member.as_deref(), request.uri.query(), peer).await
        }
        Route::Clients => clients(api, None, request).await,
        Route::Client(selector) => clients(api, Some(&selector), request).await,
        Route::Kick(selector) => reconnects::kick(api, &selector, request, peer).await,
        Route::Empty(address) => reconnects::empty(api, &address, request, peer).await,
        Route::Level(name) => reconnects::level(api, &name, request, peer).await,
        Route::Events => events(&api.backend, request).await,
        Route::Log(level) => log(backend, &level, request, peer),
    }
}

fn ready(backend: &dyn AdminBackend) -> ApiReply {
    let ready = backend.ready();
    let status = if ready.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    json(status, &ready)
}

async fn problems(api: &AdminApi, request: &Parts) -> ApiReply {
    let facts = || api.look(WalkingBackend::facts);
    match request.uri.query().unwrap_or("") {
        "" => json(StatusCode::OK, &json!(problems::of_instance(&facts().await))),
        "tier" => {
            let others = api.backend.query_members(&MemberRequest::Problems).await;
            json(StatusCode::OK, &problems::of_tier(facts().await, &others))
        }
        _ => failure(StatusCode::BAD_REQUEST, "the query is not tier", &["?tier"]),
    }
}

async fn history(backend: &dyn AdminBackend, request: &Parts) -> ApiReply {
    let (scope, query) = match history::parse(request.uri.query().unwrap_or("")) {
        Ok(parsed) => parsed,
        Err(part) => {
            let error = format!("{part:?} is not understood");
            return failure(StatusCode::BAD_REQUEST, &error, &[history::QUERY]);
        }
    };
    let own = backend.history(query);
    if !scope.tier {
        return dense_json(&own);
    }
    let others = backend.query_members(&MemberRequest::History(query)).await;
    dense_json(&history::merge(own, others))
}

/// As JSON, of this instance or of all members; or as an event stream if the client accepts one.
async fn events(backend: &Arc<dyn AdminBackend>, request: &Parts) -> ApiReply {
    let Some((scope, query)) = events::parse_events(request.uri.query().unwrap_or("")) else {
        let error =
            "the query is not tier, after=NUMBER (of one instance), since=UNIX_MS or limit=N";
        return failure(StatusCode::BAD_REQUEST, error, &["?after=0&limit=100", "?tier&limit=100"]);
    };
    let accept = request.headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    if accept.is_some_and(|accept| accept.contains("text/event-stream")) {
        let last_id =
            request.headers.get("last-event-id").and_then(|id| id.to_str().ok()?.parse().ok());
        let stream = EventStream::new(Arc::clone(backend), last_id.unwrap_or(query.after));
        let mut reply = text(StatusCode::OK, "text/event-stream", String::new());
        *reply.body_mut() = ReplyBody::Right(stream);
        return reply;
    }
    let own = events::events(backend.name(), matching_events(&**backend, query));
    if !scope.tier {
        return json(StatusCode::OK, &own);
    }
    let others = backend.query_members(&MemberRequest::Events(query)).await;
    json(StatusCode::OK, &events::merge_events(own, &others, query))
}

pub(super) fn matching_events(backend: &dyn AdminBackend, query: EventQuery) -> Vec<Event> {
    let mut events = backend.events(query.after, usize::MAX);
    events.retain(|event| event.at_ms >= query.since);
    query.shorten(&mut events, |event| &event.text);
    events
}

fn renew(backend: &dyn AdminBackend, request: &Parts, peer: SocketAddr) -> ApiReply {
    let leaked = match request.uri.query().unwrap_or("") {
        "" => false,
        "leaked" => true,
        _ => return failure(StatusCode::BAD_REQUEST, "the query is not leaked", &["?leaked"]),
    };
    if let Err(refusal) = backend.renew(leaked) {
        return failure(StatusCode::CONFLICT, &refusal.to_string(), &[]);
    }
    tracing::info!(%peer, leaked, "operator renews the certificate");
    json(StatusCode::OK, &backend.acme())
}

fn log(backend: &dyn AdminBackend, level: &str, request: &Parts, peer: SocketAddr) -> ApiReply {
    let module = match request.uri.query().unwrap_or("") {
        "" => None,
        query => match query.strip_prefix("module=").and_then(decoded) {
            Some(module) if !module.is_empty() => Some(module),
            _ => {
                let error = "the query is not module=NAME";
                return failure(StatusCode::BAD_REQUEST, error, &["?module=tidegate::health"]);
            }
        },
    };
    tracing::info!(%peer, level, module = module.as_deref(), "operator changes the log level");
    match backend.set_log(level, module.as_deref()) {
        Ok(()) => json(
            StatusCode::OK,
            &LogView { level: level.to_owned(), module: module.map(Into::into) },
        ),
        Err(error) => failure(StatusCode::BAD_REQUEST, &error.to_string(), &[]),
    }
}

async fn clients(api: &AdminApi, selector: Option<&str>, request: &Parts) -> ApiReply {
    let query = request.uri.query().unwrap_or("");
    let (scope, query) = match clients::parse(query) {
        Ok((scope, query)) => match selector {
            Some(segment) => (scope, scope.search(segment, query)),
            None => (scope, query),
        },
        Err(part) => {
            let error = format!("{part:?} is not understood");
            return failure(StatusCode::BAD_REQUEST, &error, &[clients::QUERY]);
        }
    };
    if scope.tier && query.cursor != (0, 0) {
        let error = "a cursor is of one instance; ask each by itself, without \"tier\"";
        return failure(StatusCode::BAD_REQUEST, error, &[clients::QUERY]);
    }
    // The response may list ten thousand clients, so the walker encodes it, too.
    if !scope.tier {
        let own = api.clients(&query).await;
        return api.look(move |_| json(StatusCode::OK, &own)).await;
    }
    let request = MemberRequest::Clients(Box::new(query.clone()));
    // At the same time, so that all members measure rates in the same second.
    let (own, others) = tokio::join!(api.clients(&query), api.backend.query_members(&request));
    api.look(move |_| {
        let own = serde_json::to_value(own).unwrap_or_default();
        json(StatusCode::OK, &clients::merge(own, &others, &query))
    })
    .await
}

pub(super) fn needs_tls() -> ApiReply {
    let error = "this admin API has TLS; write https:// instead of http://";
    let mut reply = failure(StatusCode::UPGRADE_REQUIRED, error, &[]);
    set(&mut reply, header::CONNECTION, "close");
    reply
}

pub(super) fn unreadable(too_large: bool) -> ApiReply {
    if too_large {
        failure(StatusCode::PAYLOAD_TOO_LARGE, "the body is too large", &[])
    } else {
        failure(StatusCode::BAD_REQUEST, "the body broke off", &[])
    }
}

fn pool(backend: &dyn AdminBackend, name: &str) -> ApiReply {
    let pools = backend.pools();
    if let Some(pool) = pools.iter().find(|pool| pool.name == name) {
        return json(StatusCode::OK, pool);
    }
    let known: Vec<&str> = pools.iter().map(|pool| pool.name.as_str()).collect();
    failure(StatusCode::NOT_FOUND, &format!("there is no pool {name}"), &known)
}

/// `OpenMetrics` if the client accepts it, as Prometheus does; otherwise the older text format.
async fn scrape(api: &AdminApi, headers: &HeaderMap) -> ApiReply {
    let mut accepts =
        headers.get_all(header::ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let open = accepts.any(|value| value.contains("application/openmetrics-text"));
    let scrape = api.look(WalkingBackend::metrics).await;
    let mut reply = if open {
        text(StatusCode::OK, metrics::OPEN_METRICS_TYPE, scrape)
    } else {
        text(StatusCode::OK, metrics::PLAIN_TEXT_TYPE, metrics::plain_text(&scrape))
    };
    set(&mut reply, header::VARY, "accept");
    reply
}

fn page() -> ApiReply {
    let mut reply = text(StatusCode::OK, "text/html; charset=utf-8", PAGE.to_owned());
    let headers = reply.headers_mut();
    headers.insert(header::CONTENT_SECURITY_POLICY, POLICY.clone());
    set(&mut reply, header::REFERRER_POLICY, "no-referrer");
    reply
}

async fn closing(backend: &dyn AdminBackend, query: &str) -> ApiReply {
    match query {
        "" => json(StatusCode::OK, &backend.closing()),
        "tier" => json(StatusCode::OK, &closing_of_tier(backend).await),
        _ => failure(StatusCode::BAD_REQUEST, "the query is not tier", &["?tier"]),
    }
}

//! Maps request paths to routes, and parses the queries of orders.

use super::name::InstanceLevelQuery;
use super::url::{decoded, parse_query, set_once};
use super::{bans, clients, history, name_bans};
use RouteAccess::{Delete, Open, Read, Write};
use hyper::Method;
use std::borrow::Cow;
use std::time::Duration;
use tidegate_runtime::units::parse_duration;
use tidegate_tier::orders::EndpointOverride;
use tidegate_tier::orders::resolve::OrderRequest;

/// What a request asks for. Texts are the variable segments of its path.
#[derive(Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant is a path of docs/api.md")]
pub enum Route<'p> {
    Page,
    Health,
    Ready,
    Metrics,
    Status,
    Pools,
    Pool(Cow<'p, str>),
    Members,
    LevelInstances,
    Retire,
    Name,
    Acme,
    Renew,
    Listeners,
    Config,
    Problems,
    History,
    Closing,
    Drains,
    Bans,
    Ban,
    Unban(Cow<'p, str>),
    BanName,
    UnbanName,
    /// `command` is the last segment of the path.
    Override {
        address: Cow<'p, str>,
        command: &'static str,
    },
    /// A reload of this instance, or of the member with this name.
    Reload(Option<Cow<'p, str>>),
    Clients,
    Client(Cow<'p, str>),
    Kick(Cow<'p, str>),
    Empty(Cow<'p, str>),
    Level(Cow<'p, str>),
    Events,
    Log(Cow<'p, str>),
}

/// The authorization and the methods of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteAccess {
    /// No token: health checks have none, and neither does a browser that loads the page which asks
    /// for it.
    Open,
    /// Requires the token, if one is configured.
    Read,
    /// Changes something, by POST.
    Write,
    /// Changes something, by DELETE.
    Delete,
}

impl RouteAccess {
    /// Whether such a route is served with this method.
    pub fn allows(self, method: &Method) -> bool {
        match self {
            // HAProxy's `option httpchk` sends OPTIONS by default.
            Self::Open => [Method::GET, Method::HEAD, Method::OPTIONS].contains(method),
            Self::Read => [Method::GET, Method::HEAD].contains(method),
            Self::Write => method == Method::POST,
            Self::Delete => method == Method::DELETE,
        }
    }

    /// Whether such a route needs the token for writing.
    pub const fn writes(self) -> bool {
        matches!(self, Self::Write | Self::Delete)
    }

    /// The value of `Allow`, also used in messages.
    pub const fn methods(self) -> &'static str {
        match self {
            Self::Open => "GET, HEAD, OPTIONS",
            Self::Read => "GET, HEAD",
            Self::Write => "POST",
            Self::Delete => "DELETE",
        }
    }
}

/// A row of the table of routes: the access, the path (a segment in capitals matches any segment),
/// the valid query for error messages, and a function that makes the route from the matched
/// segment.
type RouteEntry = (RouteAccess, &'static str, &'static str, for<'p> fn(Cow<'p, str>) -> Route<'p>);

const ROUTES: [RouteEntry; 37] = [
    (Open, "/", "", |_| Route::Page),
    (Open, "/healthz", "", |_| Route::Health),
    (Open, "/readyz", "", |_| Route::Ready),
    (Read, "/metrics", "", |_| Route::Metrics),
    (Read, "/api/v1/status", "", |_| Route::Status),
    (Read, "/api/v1/pools", "", |_| Route::Pools),
    (Read, "/api/v1/pools/NAME", "", |name| Route::Pool(name)),
    (Read, "/api/v1/members", "", |_| Route::Members),
    (Write, "/api/v1/members/level", InstanceLevelQuery::FORM, |_| Route::LevelInstances),
    (Write, "/api/v1/old-processes/retire", "?rate=N", |_| Route::Retire),
    (Read, "/api/v1/name", "", |_| Route::Name),
    (Read, "/api/v1/acme", "", |_| Route::Acme),
    (Write, "/api/v1/acme/renew", "?leaked", |_| Route::Renew),
    (Read, "/api/v1/listeners", "", |_| Route::Listeners),
    (Read, "/api/v1/config", "", |_| Route::Config),
    (Read, "/api/v1/problems", "?tier", |_| Route::Problems),
    (Read, "/api/v1/history", history::QUERY, |_| Route::History),
    (Read, "/api/v1/closing", "?tier", |_| Route::Closing),
    (Read, "/api/v1/drains", "", |_| Route::Drains),
    (Read, "/api/v1/bans", "", |_| Route::Bans),
    (Write, "/api/v1/bans", bans::QUERY, |_| Route::Ban),
    (Delete, "/api/v1/bans/CIDR", "", |cidr| Route::Unban(cidr)),
    (Write, "/api/v1/banned-names", name_bans::BAN_QUERY, |_| Route::BanName),
    (Delete, "/api/v1/banned-names", name_bans::UNBAN_QUERY, |_| Route::UnbanName),
    (Read, "/api/v1/clients", clients::QUERY, |_| Route::Clients),
    (Read, "/api/v1/clients/ID", "?tier", |selector| Route::Client(selector)),
    (Write, "/api/v1/clients/ID/kick", "?rate=N", |selector| Route::Kick(selector)),
    (Read, "/api/v1/events", "?tier&after=N&limit=N", |_| Route::Events),
    (Write, "/api/v1/log/LEVEL", "?module=NAME", |level| Route::Log(level)),
    (Write, "/api/v1/reload", "?check", |_| Route::Reload(None)),
    (Write, "/api/v1/members/MEMBER/reload", "?check", |member| Route::Reload(Some(member))),
    (Write, "/api/v1/endpoints/ADDRESS/drain", "?pool=NAME&for=2h&reason=TEXT&force", |address| {
        Route::Override { address, command: "drain" }
    }),
    (
        Write,
        "/api/v1/endpoints/ADDRESS/empty",
        "?rate=N&pool=NAME&for=2h&reason=TEXT&force",
        |address| Route::Empty(address),
    ),
    (Write, "/api/v1/pools/NAME/level", "?rate=N&rules&dry_run", |name| Route::Level(name)),
    (Write, "/api/v1/endpoints/ADDRESS/undrain", "?pool=NAME", |address| Route::Override {
        address,
        command: "undrain",
    }),
    (
        Write,
        "/api/v1/endpoints/ADDRESS/weight",
        "?value=1 to 65535|reset&pool=NAME&for=2h&reason=TEXT",
        |address| Route::Override { address, command: "weight" },
    ),
    (
        Write,
        "/api/v1/endpoints/ADDRESS/max",
        "?value=1 to 100000000|reset&pool=NAME&for=2h&reason=TEXT",
        |address| Route::Override { address, command: "max" },
    ),
];

/// The path segment that matches the pattern's placeholder; empty without one. `None`: the path
/// does not match.
fn matched<'p>(pattern: &str, path: &'p str) -> Option<Cow<'p, str>> {
    let mut value = Cow::Borrowed("");
    // A CIDR range contains a slash, which some clients do not escape.
    let segments = if pattern.ends_with("/CIDR") { pattern.split('/').count() } else { usize::MAX };
    let (mut mine, mut theirs) = (pattern.split('/'), path.splitn(segments, '/'));
    loop {
        match (mine.next(), theirs.next()) {
            (None, None) => return Some(value),
            (Some(name), Some(segment)) if name.starts_with(|c: char| c.is_ascii_uppercase()) => {
                value = decoded(segment)?;
            }
            (Some(name), Some(segment)) if name == segment => {}
            _ => return None,
        }
    }
}

impl<'p> Route<'p> {
    /// `None`: no such path. If the path exists but not with this method, the returned access does
    /// not allow the method ([`RouteAccess::allows`]).
    pub fn parse(method: &Method, path: &'p str) -> Option<(RouteAccess, Self)> {
        // A trailing slash is ignored.
        let bare = path.strip_suffix('/');
        let bare = bare.filter(|bare| !bare.is_empty() && !bare.ends_with('/'));
        let path = bare.unwrap_or(path);
        let route = |(access, pattern, _, route): RouteEntry| {
            Some((access, route(matched(pattern, path)?)))
        };
        let mut found = ROUTES.into_iter().filter_map(route);
        let first = found.next()?;
        if first.0.allows(method) {
            return Some(first);
        }
        let other = found.find(|(access, _)| access.allows(method));
        other.or(Some(first))
    }
}

/// The valid paths, as hints for a wrong one.
pub fn paths() -> Vec<String> {
    let describe = |(access, path, query, _): RouteEntry| {
        let method = if access.writes() { format!("{} ", access.methods()) } else { String::new() };
        format!("{method}{path}{query}")
    };
    ROUTES.into_iter().skip(1).map(describe).collect()
}

/// The valid query of a command for an endpoint, for messages.
pub fn query_of(command: &str) -> &'static str {
    let ending = format!("/ADDRESS/{command}");
    let entry = ROUTES.into_iter().find(|(_, path, ..)| path.ends_with(&ending));
    entry.map_or("", |(_, _, query, _)| query)
}

/// Error message for an unknown path. Commands recognise it, also those of other releases, so it
/// must not change.
pub const NO_SUCH_PATH: &str = "no such path";

/// The query key that drains a pool's last endpoint.
pub const FORCE: &str = "?force";

/// The query of an order for an endpoint.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct OverrideQuery<'q> {
    /// The only pool that the order applies to.
    pub pool: Option<Cow<'q, str>>,
    pub(crate) lasts: Option<Duration>,
    pub(crate) reason: Option<Cow<'q, str>>,
    /// `value=N`, for weight and max
    pub value: Option<Cow<'q, str>>,
    /// `rate=N`, for empty
    pub rate: Option<u32>,
    /// `force`: even if no other endpoint accepts clients, or `empty` lacks local ports
    pub force: bool,
}

impl<'q> OverrideQuery<'q> {
    /// Rejects unknown keys: ignoring a misspelt one would drain the endpoint in ALL pools, or
    /// forever.
    pub fn parse(query: &'q str) -> Option<Self> {
        let mut parsed = Self::default();
        parse_query(query, |key, value| match (key, value) {
            (_, Some(value)) if value.is_empty() => None,
            ("force", None) => (!std::mem::replace(&mut parsed.force, true)).then_some(()),
            ("pool", Some(name)) => set_once(&mut parsed.pool, name),
            ("reason", Some(text)) => set_once(&mut parsed.reason, text),
            ("value", Some(value)) => set_once(&mut parsed.value, value),
            ("rate", Some(rate)) => set_once(&mut parsed.rate, clients::rate_of(&rate)?),
            ("for", Some(span)) => {
                set_once(&mut parsed.lasts, parse_duration(&span).filter(|span| !span.is_zero())?)
            }
            _ => None,
        })
        .ok()?;
        Some(parsed)
    }

    /// Builds the order for an endpoint from the query.
    pub fn order<'o>(
        &'o self,
        endpoint: &'o str,
        what: EndpointOverride,
        on: bool,
    ) -> OrderRequest<'o> {
        OrderRequest {
            endpoint,
            pool: self.pool.as_deref(),
            action: what,
            on,
            lasts: self.lasts.filter(|_| on),
            reason: self.reason.as_deref().unwrap_or(""),
            force: self.force,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_query_is_rejected_and_not_ignored() {
        let parse = OverrideQuery::parse;
        assert_eq!(parse(""), Some(OverrideQuery::default()));
        let all = OverrideQuery {
            pool: Some("a&b".into()),
            lasts: Some(Duration::from_secs(5400)),
            reason: Some("new disk".into()),
            value: None,
            rate: None,
            force: true,
        };
        let query = "reason=new%20disk&force&pool=a%26b&for=1h30m";
        assert_eq!(parse(query), Some(all));
        for query in [
            "pol=emqx",
            "pool=",
            "pool",
            "pool=a&pool=b",
            "pool=a&x=1",
            "pool=%",
            "for=2",
            "for=0s",
            "for=1h&for=2h",
            "force=no",
            "force&force",
        ] {
            assert_eq!(parse(query), None, "{query}");
        }
    }

    #[test]
    fn paths_that_are_almost_right_are_unknown() {
        for path in
            ["", "healthz", "/healthz//", "//", "/api/v1/pools/a/b", "/api/v1/pools/%", "/api"]
        {
            assert_eq!(Route::parse(&Method::GET, path), None, "{path}");
        }
        let drain = Route::Override { address: "[::1]:1883".into(), command: "undrain" };
        assert_eq!(
            Route::parse(&Method::POST, "/api/v1/endpoints/%5B::1]:1883/undrain"),
            Some((Write, drain))
        );
    }

    #[test]
    fn a_slash_at_the_end_makes_no_difference() {
        for (path, route) in [
            ("/readyz/", Route::Ready),
            ("/api/v1/pools/", Route::Pools),
            ("/api/v1/pools/a/", Route::Pool("a".into())),
        ] {
            let found = Route::parse(&Method::GET, path).map(|(_, route)| route);
            assert_eq!(found, Some(route), "{path}");
        }
    }

    #[test]
    fn a_path_with_several_methods_has_a_route_for_each() {
        let parse = |method, path| Route::parse(&method, path);
        let bans = "/api/v1/bans";
        assert_eq!(parse(Method::GET, bans), Some((Read, Route::Bans)));
        assert_eq!(parse(Method::POST, bans), Some((Write, Route::Ban)));
        assert_eq!(parse(Method::PUT, bans), Some((Read, Route::Bans)));
        for path in ["/api/v1/bans/10.0.0.0/8", "/api/v1/bans/10.0.0.0%2F8"] {
            let cidr = "10.0.0.0/8".into();
            let unban = (Delete, Route::Unban(cidr));
            assert_eq!(parse(Method::DELETE, path), Some(unban));
        }
    }
}

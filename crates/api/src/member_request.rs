//! The requests of the admin API that a member sends to the others.
//!
//! A request is encoded as the path and query of its route, which all releases read. A member
//! rejects a request with a key that it does not know, so optional keys are only sent when they are
//! used. The requests about held wills are in `wills::request`.

use super::client_query::{ClientQuery, ClientSelector, SORTS};
use super::clients;
use super::events::{EventQuery, parse_events};
use super::history::{self, HistoryQuery};
use super::level_query::LevelQuery;
use super::name::InstanceLevelQuery;
use super::name_bans;
use super::orders::ReloadOrder;
use super::route::{OverrideQuery, Route};
use super::url::encoded;
use hyper::Method;
use std::fmt::{Display, Write as _};
use tidegate_runtime::units::format_duration;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::orders::name_bans::BannedName;
use tidegate_wire::network::Network;

/// A request that a member executes on its own instance only. Rates are connections per second over
/// the tier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberRequest {
    /// Asks for the member's name, which shows that it responds.
    Status,
    /// Load the changed files that decide who gets in.
    LoadFiles,
    /// Asks for the member's problems.
    Problems,
    /// Asks for the member's jobs that close connections.
    Closing,
    /// Asks for the member's connections.
    Clients(Box<ClientQuery>),
    /// Asks for the member's events.
    Events(EventQuery),
    /// Asks for the history of the member's last hours.
    History(HistoryQuery),
    /// Close the connections of some clients.
    Kick {
        /// The clients.
        selector: ClientSelector,
        /// `None`: no limit was requested.
        rate: Option<u32>,
    },
    /// The number of connections that a ban would close.
    CountBanned(Network),
    /// What a ban of this name would do. It is sent as a request for the status, which 0.9.0
    /// answers whatever the query is. So that release can be told from a member that is silent.
    CountNameBanned(BannedName),
    /// Close the connections to a broker.
    Empty {
        /// One address of the broker.
        endpoint: EndpointId,
        /// `None`: in all pools.
        pool: Option<String>,
        /// `None`: the configured rate.
        rate: Option<u32>,
    },
    /// Level a pool.
    Level {
        /// The pool's name.
        pool: String,
        /// The rate, and which connections are closed.
        query: LevelQuery,
    },
    /// Level the clients over the instances.
    LevelInstances(InstanceLevelQuery),
    /// End the member's old processes.
    Retire {
        /// `None`: the configured rate.
        rate: Option<u32>,
    },
    /// Read its configuration file again.
    Reload(ReloadOrder),
}

impl MemberRequest {
    /// `None`: the route is not available to members, or its query is invalid.
    pub fn decode(target: &str) -> Option<Self> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (_, route) = Route::parse(&Method::GET, path)?;
        Some(match route {
            Route::Status if query == "load_files" => Self::LoadFiles,
            Route::Status => match query.strip_prefix("ban&") {
                Some(name) => Self::CountNameBanned(name_bans::parse(name, true).ok()?.name),
                None => Self::Status,
            },
            Route::Problems => Self::Problems,
            Route::Closing => Self::Closing,
            Route::Clients => Self::Clients(Box::new(clients::parse(query).ok()?.1)),
            Route::Client(segment) => {
                let (scope, query) = clients::parse(query).ok()?;
                Self::Clients(Box::new(scope.search(&segment, query)))
            }
            Route::Bans => Self::CountBanned(super::bans::parse(query).ok()?.network),
            Route::Events => Self::Events(parse_events(query)?.1),
            Route::History => Self::History(history::parse(query).ok()?.1),
            Route::Kick(segment) => {
                let (scope, rate) = clients::parse_kick(query)?;
                Self::Kick { selector: scope.selector(&segment), rate }
            }
            Route::Empty(address) => {
                let OverrideQuery { pool, rate, .. } = OverrideQuery::parse(query)?;
                let endpoint = EndpointId(address.parse().ok()?);
                Self::Empty { endpoint, pool: pool.map(String::from), rate }
            }
            Route::Level(pool) => {
                Self::Level { pool: pool.into(), query: LevelQuery::parse(query)? }
            }
            Route::LevelInstances => Self::LevelInstances(InstanceLevelQuery::parse(query)?),
            Route::Retire => Self::Retire { rate: clients::parse_rate(query).ok()? },
            Route::Reload(None) => Self::Reload(ReloadOrder::parse(query)?),
            _ => return None,
        })
    }

    /// The path and query.
    pub fn encode(&self) -> String {
        let target = match self {
            Self::Status => RequestTarget::new("status"),
            Self::LoadFiles => RequestTarget::new("status").flag("load_files", true),
            Self::Problems => RequestTarget::new("problems"),
            Self::Closing => RequestTarget::new("closing"),
            Self::Clients(query) => clients_target(query),
            Self::Events(EventQuery { after, since, limit }) => RequestTarget::new("events")
                .value("after", (*after > 0).then_some(after))
                .value("since", (*since > 0).then_some(since))
                .value("limit", Some(limit)),
            Self::History(HistoryQuery { span, points }) => RequestTarget::new("history")
                .value("span", Some(format_duration(*span)))
                .value("points", Some(points)),
            Self::CountBanned(network) => RequestTarget::new("bans").value("cidr", Some(network)),
            Self::CountNameBanned(name) => RequestTarget::new("status")
                .flag("ban", true)
                .value(name.field().label(), Some(name.text())),
            Self::Kick { selector, rate } => {
                client_target(selector, "/kick", true).value("rate", *rate)
            }
            Self::Empty { endpoint, pool, rate } => {
                RequestTarget::new(&format!("endpoints/{endpoint}/empty"))
                    .value("pool", pool.as_ref())
                    .value("rate", *rate)
            }
            Self::Level { pool, query: LevelQuery { rate, by_rules, is_dry_run } } => {
                RequestTarget::new(&format!("pools/{}/level", encoded(pool)))
                    .value("rate", *rate)
                    .flag("rules", *by_rules)
                    .flag("dry_run", *is_dry_run)
            }
            Self::LevelInstances(InstanceLevelQuery { rate, is_dry_run }) => {
                RequestTarget::new("members/level")
                    .value("rate", *rate)
                    .flag("dry_run", *is_dry_run)
            }
            Self::Retire { rate } => {
                RequestTarget::new("old-processes/retire").value("rate", *rate)
            }
            Self::Reload(order) => {
                RequestTarget::new("reload").flag("check", *order == ReloadOrder::Check)
            }
        };
        target.0
    }
}

/// `is_exact`: a client id stands for nothing else.
fn client_target(selector: &ClientSelector, action: &str, is_exact: bool) -> RequestTarget {
    RequestTarget::new(&format!("clients/{}{action}", encoded(&selector.to_string())))
        .flag("id", is_exact && matches!(selector, ClientSelector::Id(_)))
}

fn clients_target(query: &ClientQuery) -> RequestTarget {
    let ClientQuery {
        selector,
        by_certificate,
        endpoint,
        address,
        user,
        common_name,
        listener,
        pool,
        idle_over,
        sort,
        limit,
        cursor,
    } = query;
    let sort = SORTS.iter().find(|(_, known)| known == sort).map(|(name, _)| name);
    selector
        .as_ref()
        .map_or_else(
            || RequestTarget::new("clients"),
            |selector| client_target(selector, "", !by_certificate),
        )
        .value("endpoint", *endpoint)
        .value("address", *address)
        .value("user", user.as_ref())
        .value("cn", common_name.as_ref())
        .value("listener", listener.as_ref())
        .value("pool", pool.as_ref())
        .value("idle_over", idle_over.map(format_duration))
        .value("sort", sort)
        .value("limit", Some(limit))
        .value("cursor", (*cursor != (0, 0)).then(|| format!("{}.{}", cursor.0, cursor.1)))
}

/// A path, and the query so far.
struct RequestTarget(String);

impl RequestTarget {
    fn new(path: &str) -> Self {
        Self(format!("/api/v1/{path}"))
    }

    fn flag(mut self, parameter: &str, is_set: bool) -> Self {
        if is_set {
            let separator = if self.0.contains('?') { '&' } else { '?' };
            write!(self.0, "{separator}{parameter}").expect("a string takes every write");
        }
        self
    }

    fn value(self, key: &str, value: Option<impl Display>) -> Self {
        match value {
            Some(value) => self.flag(&format!("{key}={}", encoded(&value.to_string())), true),
            None => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn every_request_is_sent_as_the_target_of_its_route() {
        for target in [
            "/api/v1/status",
            "/api/v1/status?load_files",
            "/api/v1/status?ban&cn=a%26b%20%2F",
            "/api/v1/problems",
            "/api/v1/closing",
            "/api/v1/bans?cidr=10.1.0.0%2F16",
            "/api/v1/clients?limit=100",
            "/api/v1/clients?sort=connects&limit=5",
            "/api/v1/clients?endpoint=10.0.0.1%3A1883&address=10.1.0.0%2F16&user=a%2Bb&cn=c%20d\
             &listener=mqtt&pool=emqx&idle_over=1h30m&sort=rate&limit=7&cursor=1.77",
            "/api/v1/clients/10.0.0.1?limit=100",
            "/api/v1/clients/10.0.0.1?id&limit=100",
            "/api/v1/clients/meter-7?limit=100",
            "/api/v1/clients/meter-7?id&limit=100",
            "/api/v1/clients/10.1.0.0%2F16/kick",
            "/api/v1/clients/%5B%3A%3A1%5D%3A1883/kick?rate=5",
            "/api/v1/events?limit=100",
            "/api/v1/events?after=3&since=1800000000000&limit=9",
            "/api/v1/history?span=1h&points=120",
            "/api/v1/endpoints/[::1]:1883/empty",
            "/api/v1/endpoints/10.0.0.1:1883/empty?pool=emqx&rate=5",
            "/api/v1/pools/emqx/level",
            "/api/v1/pools/emqx/level?rate=5&rules&dry_run",
            "/api/v1/members/level?rate=5&dry_run",
            "/api/v1/reload",
            "/api/v1/reload?check",
        ] {
            let request = MemberRequest::decode(target).expect(target);
            assert_eq!(request.encode(), target);
        }
    }

    #[test]
    fn other_routes_and_invalid_queries_are_rejected() {
        for target in [
            "/api/v1/config",
            "/api/v1/members/a/reload",
            "/api/v1/clients?limit=0",
            "wills a 1",
            "",
        ] {
            assert_eq!(MemberRequest::decode(target), None, "{target}");
        }
    }

    proptest! {
        #[test]
        fn any_client_id_arrives_unchanged(id in ".+", rate in proptest::option::of(1_u32..)) {
            let selector = ClientSelector::id(&id);
            let query = ClientQuery { selector: Some(selector.clone()), ..ClientQuery::default() };
            for request in [MemberRequest::Clients(Box::new(query)), MemberRequest::Kick { selector, rate }] {
                prop_assert_eq!(MemberRequest::decode(&request.encode()), Some(request));
            }
        }
    }
}

//! Finds out which endpoint and which pools an operator's order refers to, and which pools it would
//! leave without an endpoint. `running::orders` then writes the order.

use crate::endpoint::EndpointId;
use crate::orders::{EndpointOverride, REASON_BYTES_MAX};
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// An order as the operator gives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OrderRequest<'a> {
    /// `ADDRESS:PORT`, or what is enough to find one host: its address or its DNS name.
    pub endpoint: &'a str,
    /// The pool. `None`: every pool that knows the endpoint.
    pub pool: Option<&'a str>,
    /// The order.
    pub action: EndpointOverride,
    /// Given (`true`) or revoked (`false`).
    pub on: bool,
    /// How long the order lasts. `None`: until it is revoked.
    pub lasts: Option<Duration>,
    /// For display; may be empty.
    pub reason: &'a str,
    /// Permits that a pool is left without an endpoint that takes clients.
    pub force: bool,
}

/// An endpoint of a pool, to which an order may refer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownEndpoint {
    /// The pool.
    pub pool: String,
    /// The endpoint.
    pub endpoint: EndpointId,
    /// The broker's other addresses.
    pub aliases: Vec<EndpointId>,
    /// An IPv6 address of a name whose brokers are reached by IPv4.
    pub is_unused: bool,
    /// The DNS name that led to it. Empty for fixed addresses, and for drained endpoints that
    /// discovery no longer finds.
    pub name: String,
    /// An operator's order of the same kind is active for it.
    pub ordered: bool,
    /// The endpoint takes new connections.
    pub usable: bool,
    /// The endpoint's connections in this pool, over the tier.
    pub connections: u64,
}

/// The effect of an order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The endpoint.
    pub endpoint: EndpointId,
    /// The endpoint and its aliases. The order is written for each, because another member may not
    /// know that they are one broker.
    pub addresses: Vec<EndpointId>,
    /// No pool uses the address: see [`KnownEndpoint::is_unused`].
    pub is_unused: bool,
    /// The pools where the order now applies, or was revoked.
    pub pools: Vec<String>,
    /// The affected pools in which no endpoint takes new connections afterwards.
    pub without_endpoint: Vec<String>,
    /// The end of the order that this one, which has no end, replaces: Unix milliseconds.
    pub no_longer_ends: Option<u64>,
}

/// The effect of an order on a host, which may have several ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostDecision {
    /// One for each port that the order applies to. Never empty.
    pub ports: Vec<Decision>,
    /// Where the host still serves clients after a drain. These are not drained unasked, because
    /// they may be different brokers. After the end of a drain: where the host stays drained.
    pub left_out: Vec<KnownEndpoint>,
}

/// Why an order is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OrderRefusal {
    /// No such pool.
    #[error("there is no pool {pool}")]
    UnknownPool {
        /// The pool's name, as the operator wrote it.
        pool: String,
        /// The existing pools.
        pools: Vec<String>,
    },
    /// No pool knows the endpoint, or not the given pool.
    #[error("{} no broker {endpoint}", holder(pool.as_deref()))]
    UnknownEndpoint {
        /// The endpoint, as the operator wrote it.
        endpoint: String,
        /// The given pool.
        pool: Option<String>,
        /// Some of the existing endpoints.
        endpoints: Vec<EndpointId>,
    },
    /// Several endpoints match.
    #[error("{endpoint} can be any of {} brokers; write ADDRESS:PORT", endpoints.len())]
    Ambiguous {
        /// The endpoint, as the operator wrote it.
        endpoint: String,
        /// The endpoints that match.
        endpoints: Vec<EndpointId>,
    },
    /// The reason is too long. It is not cut, because part of a sentence may mean the opposite.
    #[error("the reason has {0} bytes; the maximum is {REASON_BYTES_MAX}")]
    LongReason(usize),
    /// The order that is to be revoked is not active.
    #[error("{endpoint} {} by an operator in {}", action.absence_text(), pools.join(", "))]
    NotOrdered {
        /// The order.
        action: EndpointOverride,
        /// The endpoint.
        endpoint: EndpointId,
        /// The pools that know the endpoint.
        pools: Vec<String>,
    },
    /// No other endpoint takes clients there, and the order was not forced.
    #[error("{endpoint} is the last broker of {} that takes clients: without it new ones are refused", pools.join(", "))]
    LastEndpoint {
        /// The endpoint.
        endpoint: EndpointId,
        /// The pools whose last endpoint it is.
        pools: Vec<String>,
    },
}

fn holder(pool: Option<&str>) -> String {
    pool.map_or_else(|| "there is".to_owned(), |pool| format!("pool {pool} has"))
}

/// Maximum number of endpoints that a refusal lists.
const LISTED_MAX: usize = 8;

fn is_same_host(one: EndpointId, other: EndpointId) -> bool {
    one.addr().ip() == other.addr().ip()
}

impl KnownEndpoint {
    /// Whether this endpoint is on the same host, and still serves or stays drained. An idle port
    /// in the same pool does not count as serving, because a pool does not list one broker twice.
    fn is_left_out(&self, drained: &[Decision], is_on: bool) -> bool {
        let mut addresses = drained.iter().flat_map(|port| &port.addresses);
        let mut in_pool = drained.iter().filter(|port| port.pools.contains(&self.pool)).peekable();
        let is_other_pool = in_pool.peek().is_none();
        let serves = self.connections > 0 || self.usable && is_other_pool;
        addresses.any(|address| is_same_host(*address, self.endpoint))
            && !in_pool.any(|port| port.addresses.contains(&self.endpoint))
            && if is_on { serves } else { self.ordered }
    }
}

impl OrderRequest<'_> {
    /// Decides, given all endpoints of all pools and the names of the pools. A drain or its end
    /// without a port applies to all ports of the host, or is refused for all.
    ///
    /// # Errors
    /// What the operator has to change.
    pub fn decide_for_host(
        &self,
        known: &[KnownEndpoint],
        pools: &[String],
    ) -> Result<HostDecision, OrderRefusal> {
        let is_drain = self.action == EndpointOverride::Drain;
        let ports = match self.decide(known, pools) {
            Err(OrderRefusal::Ambiguous { endpoints, .. })
                if is_drain && endpoints.iter().all(|other| is_same_host(*other, endpoints[0])) =>
            {
                self.decide_each(&endpoints, known.to_vec(), pools)?
            }
            decision => vec![decision?],
        };
        let others = known.iter().filter(|other| is_drain && other.is_left_out(&ports, self.on));
        let left_out = others.take(LISTED_MAX).cloned().collect();
        Ok(HostDecision { ports, left_out })
    }

    fn decide_each(
        &self,
        endpoints: &[EndpointId],
        mut known: Vec<KnownEndpoint>,
        pools: &[String],
    ) -> Result<Vec<Decision>, OrderRefusal> {
        let mut decisions = Vec::new();
        let mut not_ordered = None;
        for endpoint in endpoints {
            let address = endpoint.to_string();
            let of_port = OrderRequest { endpoint: &address, ..*self };
            match of_port.decide(&known, pools) {
                Err(refusal @ OrderRefusal::NotOrdered { .. }) => not_ordered = Some(refusal),
                decision => decisions.push(decision?),
            }
            // Two ports of the host must not count as each other's substitute.
            for drained in known.iter_mut().filter(|known| known.endpoint == *endpoint) {
                drained.usable = false;
            }
        }
        match not_ordered {
            Some(refusal) if decisions.is_empty() => Err(refusal),
            _ => Ok(decisions),
        }
    }

    /// Decides for a single port.
    fn decide(&self, known: &[KnownEndpoint], pools: &[String]) -> Result<Decision, OrderRefusal> {
        if self.reason.len() > REASON_BYTES_MAX {
            return Err(OrderRefusal::LongReason(self.reason.len()));
        }
        if let Some(pool) = self.pool
            && !pools.iter().any(|known| known == pool)
        {
            return Err(OrderRefusal::UnknownPool { pool: pool.to_owned(), pools: pools.to_vec() });
        }
        let in_pool = |known: &&KnownEndpoint| self.pool.is_none_or(|pool| known.pool == pool);
        let candidates: Vec<_> = known.iter().filter(in_pool).collect();
        let meant: Vec<_> =
            candidates.iter().copied().filter(|known| self.matches(known)).collect();
        let aliases: BTreeSet<_> = meant.iter().flat_map(|known| &known.aliases).copied().collect();
        let brokers = meant.into_iter().filter(|known| !aliases.contains(&known.endpoint));
        let endpoint = self.single_endpoint(&brokers.collect::<Vec<_>>(), &candidates)?;
        let addresses: Vec<_> = std::iter::once(endpoint).chain(aliases).collect();
        let matching =
            candidates.iter().copied().filter(|known| addresses.contains(&known.endpoint));
        let matching: Vec<_> = matching.collect();
        let names = |held: &[&KnownEndpoint]| {
            let mut names: Vec<_> = held.iter().map(|known| known.pool.clone()).collect();
            names.dedup();
            names
        };
        // Draining an endpoint twice changes nothing, as the response shows. Revoking a drain that
        // does not exist is a mistake.
        let affected: Vec<_> =
            matching.iter().copied().filter(|known| self.on || known.ordered).collect();
        if affected.is_empty() {
            return Err(OrderRefusal::NotOrdered {
                action: self.action,
                endpoint,
                pools: names(&matching),
            });
        }
        let emptied = |pool: &&KnownEndpoint| {
            let other = |known: &KnownEndpoint| {
                known.pool == pool.pool && !addresses.contains(&known.endpoint)
            };
            self.action == EndpointOverride::Drain
                && self.on
                && !known.iter().any(|known| other(known) && known.usable)
        };
        let without: Vec<_> = affected.iter().copied().filter(emptied).collect();
        // An endpoint that takes no clients anyway makes no difference.
        let last = without.iter().copied().filter(|known| known.usable);
        let last: Vec<_> = last.collect();
        if !self.force && !last.is_empty() {
            return Err(OrderRefusal::LastEndpoint { endpoint, pools: names(&last) });
        }
        Ok(Decision {
            endpoint,
            addresses,
            is_unused: matching.iter().all(|known| known.is_unused),
            pools: names(&affected),
            without_endpoint: names(&without),
            no_longer_ends: None,
        })
    }

    /// The only endpoint in `matching`, or an error. `candidates`: the endpoints that the operator
    /// could have meant.
    fn single_endpoint(
        &self,
        matching: &[&KnownEndpoint],
        candidates: &[&KnownEndpoint],
    ) -> Result<EndpointId, OrderRefusal> {
        let endpoints: BTreeSet<_> = matching.iter().map(|known| known.endpoint).collect();
        let mut endpoints = endpoints.into_iter();
        match (endpoints.next(), endpoints.len()) {
            (Some(endpoint), 0) => Ok(endpoint),
            (None, _) => {
                let candidates: BTreeSet<_> =
                    candidates.iter().map(|known| known.endpoint).collect();
                Err(OrderRefusal::UnknownEndpoint {
                    endpoint: self.endpoint.to_owned(),
                    pool: self.pool.map(str::to_owned),
                    endpoints: candidates.into_iter().take(LISTED_MAX).collect(),
                })
            }
            (Some(first), _) => Err(OrderRefusal::Ambiguous {
                endpoint: self.endpoint.to_owned(),
                endpoints: std::iter::once(first).chain(endpoints).collect(),
            }),
        }
    }

    /// The endpoint as it was written, read as a DNS name.
    pub fn name_and_port(&self) -> (&str, Option<&str>) {
        let (name, port) = self.endpoint.rsplit_once(':').unzip();
        (name.unwrap_or(self.endpoint).trim_end_matches('.'), port)
    }

    fn matches(&self, known: &KnownEndpoint) -> bool {
        let text = self.endpoint;
        let mut addresses = std::iter::once(&known.endpoint).chain(&known.aliases);
        if let Ok(addr) = text.parse::<SocketAddr>() {
            return addresses.any(|address| address.addr() == addr);
        }
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        if let Ok(ip) = bare.parse::<IpAddr>() {
            return addresses.any(|address| address.addr().ip() == ip);
        }
        let (name, port) = self.name_and_port();
        let own_port = known.endpoint.addr().port().to_string();
        !known.name.is_empty()
            && known.name.eq_ignore_ascii_case(name)
            && port.is_none_or(|port| port == own_port)
    }
}

#[cfg(test)]
mod tests {
    use crate::orders::resolve::*;

    fn known(pool: &str, endpoint: &str, name: &str) -> KnownEndpoint {
        KnownEndpoint {
            pool: pool.to_owned(),
            endpoint: EndpointId(endpoint.parse().unwrap()),
            aliases: Vec::new(),
            is_unused: false,
            name: name.to_owned(),
            ordered: false,
            usable: true,
            connections: 0,
        }
    }

    /// Two pools with one broker in common, which `b` has drained.
    fn tier() -> Vec<KnownEndpoint> {
        vec![
            known("a", "10.0.0.1:1883", ""),
            known("a", "10.0.0.2:1883", "emqx2.test"),
            known("a", "[fd00::1]:1883", ""),
            KnownEndpoint { ordered: true, usable: false, ..known("b", "10.0.0.1:1883", "") },
            known("b", "10.0.0.1:8883", ""),
        ]
    }

    fn order<'a>(endpoint: &'a str, pool: Option<&'a str>, on: bool) -> OrderRequest<'a> {
        let action = EndpointOverride::Drain;
        OrderRequest { endpoint, pool, action, on, lasts: None, reason: "", force: false }
    }

    fn decide(endpoint: &str, pool: Option<&str>, on: bool) -> Result<Decision, OrderRefusal> {
        order(endpoint, pool, on).decide(&tier(), &["a".to_owned(), "b".to_owned()])
    }

    #[track_caller]
    fn assert_applies(endpoint: &str, pool: Option<&str>, on: bool, id: &str, pools: &[&str]) {
        let decision = decide(endpoint, pool, on).unwrap();
        assert_eq!(decision.endpoint.to_string(), id, "{endpoint}");
        assert_eq!(decision.pools, pools, "{endpoint}");
        assert_eq!(decision.without_endpoint, Vec::<String>::new());
    }

    #[track_caller]
    fn refused(endpoint: &str, pool: Option<&str>, on: bool, message: &str) -> OrderRefusal {
        let refusal = decide(endpoint, pool, on).unwrap_err();
        assert_eq!(refusal.to_string(), message);
        refusal
    }

    #[test]
    fn an_endpoint_is_named_by_its_address_or_by_what_is_unique() {
        assert_applies("10.0.0.1:1883", None, true, "10.0.0.1:1883", &["a", "b"]);
        assert_applies("10.0.0.1:1883", Some("a"), true, "10.0.0.1:1883", &["a"]);
        assert_applies("10.0.0.1", Some("a"), true, "10.0.0.1:1883", &["a"]);
        assert_applies("10.0.0.2", None, true, "10.0.0.2:1883", &["a"]);
        assert_applies("[fd00::1]:1883", None, true, "[fd00::1]:1883", &["a"]);
        assert_applies("[fd00::1]", None, true, "[fd00::1]:1883", &["a"]);
        assert_applies("fd00::1", None, true, "[fd00::1]:1883", &["a"]);
        for name in ["emqx2.test", "EMQX2.test.", "emqx2.test:1883"] {
            assert_applies(name, None, true, "10.0.0.2:1883", &["a"]);
        }
    }

    #[test]
    fn an_ambiguous_or_unknown_endpoint_is_refused_with_the_candidates() {
        let message = "10.0.0.1 can be any of 2 brokers; write ADDRESS:PORT";
        let refusal = refused("10.0.0.1", None, true, message);
        let OrderRefusal::Ambiguous { endpoints, .. } = refusal else {
            panic!("{refusal:?}");
        };
        assert_eq!(endpoints.len(), 2);
        for unknown in ["10.0.0.9:1883", "10.0.0.1:1", "emqx2.test:1", "x", "", ":"] {
            for on in [true, false] {
                refused(unknown, None, on, &format!("there is no broker {unknown}"));
            }
        }
        let message = "pool b has no broker 10.0.0.2:1883";
        let refusal = refused("10.0.0.2:1883", Some("b"), true, message);
        let OrderRefusal::UnknownEndpoint { endpoints, .. } = refusal else {
            panic!("{refusal:?}");
        };
        assert_eq!(endpoints.len(), 2, "those of the pool that was named");
        refused("10.0.0.1:1883", Some("c"), true, "there is no pool c");
    }

    #[test]
    fn a_reason_is_taken_whole_or_refused() {
        let text = "é".repeat(REASON_BYTES_MAX / 2);
        let longer = format!("{text}!");
        let decide =
            |reason| OrderRequest { reason, ..order("10.0.0.2", None, true) }.decide(&tier(), &[]);
        assert!(decide(&text).is_ok());
        assert_eq!(decide(&longer), Err(OrderRefusal::LongReason(101)));
    }

    #[test]
    fn a_drain_is_revoked_only_in_pools_that_have_it() {
        assert_applies("10.0.0.1:1883", None, false, "10.0.0.1:1883", &["b"]);
        let message = "10.0.0.1:1883 is not drained by an operator in a";
        refused("10.0.0.1:1883", Some("a"), false, message);
        let message = "10.0.0.1:8883 is not drained by an operator in b";
        refused("10.0.0.1:8883", None, false, message);
    }

    #[test]
    fn a_weight_empties_no_pool_and_is_revoked_only_where_it_is_set() {
        let action = EndpointOverride::Weight(5);
        let order = |on| OrderRequest { action, ..order("10.0.0.1:8883", None, on) };
        let given = order(true).decide(&tier(), &[]).unwrap();
        assert!(given.without_endpoint.is_empty());
        let refusal = order(false).decide(&tier(), &[]).unwrap_err();
        let message = "10.0.0.1:8883 has no weight by an operator in b";
        assert_eq!(refusal.to_string(), message);
    }

    #[test]
    fn the_last_endpoint_of_a_pool_is_drained_only_with_force() {
        let message = "10.0.0.1:8883 is the last broker of b that takes clients: without it new ones are refused";
        refused("10.0.0.1:8883", None, true, message);
        let unforced = order("10.0.0.1:8883", None, true);
        let last = OrderRequest { force: true, ..unforced }.decide(&tier(), &[]).unwrap();
        assert_eq!(last.without_endpoint, ["b"]);
        // The endpoint was drained already, or took no clients before.
        let again = decide("10.0.0.1:1883", Some("b"), true).unwrap();
        assert_eq!(again.without_endpoint, Vec::<String>::new());
        let mut down = tier();
        for known in &mut down {
            known.usable = false;
        }
        assert_eq!(unforced.decide(&down, &[]).unwrap().without_endpoint, ["b"]);
    }

    #[test]
    fn each_address_of_a_broker_and_its_name_mean_all_of_its_addresses() {
        let both =
            ["10.0.0.1:1883", "[fd00::1]:1883"].map(|text| EndpointId(text.parse().unwrap()));
        let tier = [
            KnownEndpoint { aliases: vec![both[1]], ..known("a", "10.0.0.1:1883", "one.test") },
            // It has connections from before the name had an A record.
            known("a", "[fd00::1]:1883", "one.test"),
            known("a", "10.0.0.2:1883", ""),
        ];
        for text in ["10.0.0.1:1883", "[fd00::1]:1883", "fd00::1", "one.test"] {
            let decision = order(text, None, true).decide(&tier, &[]).unwrap();
            assert_eq!((decision.endpoint, &decision.addresses[..]), (both[0], &both[..]));
            assert_eq!(decision.pools, ["a"]);
            let last = order(text, None, true).decide(&tier[..2], &[]);
            assert!(matches!(last, Err(OrderRefusal::LastEndpoint { .. })), "{last:?}");
        }
    }

    /// Two nodes, each with a port for TCP and one for WebSocket.
    fn nodes() -> [KnownEndpoint; 4] {
        [
            known("tcp", "10.0.0.1:1883", "one.test"),
            known("tcp", "10.0.0.2:1883", ""),
            known("ws", "10.0.0.1:8083", "one.test"),
            known("ws", "10.0.0.2:8083", ""),
        ]
    }

    /// The ports that an order applies to, and those that still serve.
    fn ports(
        order: OrderRequest<'_>,
        known: &[KnownEndpoint],
    ) -> Result<[Vec<u16>; 2], OrderRefusal> {
        let host = order.decide_for_host(known, &["tcp".to_owned(), "ws".to_owned()])?;
        Ok([
            host.ports.iter().map(|one| one.endpoint.addr().port()).collect(),
            host.left_out.iter().map(|one| one.endpoint.addr().port()).collect(),
        ])
    }

    #[test]
    fn a_bare_host_means_all_its_ports_and_a_single_port_names_the_others() {
        for (text, pool, expected) in [
            ("10.0.0.1", None, [vec![1883, 8083], vec![]]),
            ("one.test", None, [vec![1883, 8083], vec![]]),
            ("10.0.0.1:1883", None, [vec![1883], vec![8083]]),
            ("one.test", Some("ws"), [vec![8083], vec![1883]]),
        ] {
            assert_eq!(ports(order(text, pool, true), &nodes()), Ok(expected), "{text}");
        }
    }

    #[test]
    fn a_drained_port_is_named_until_it_is_empty_and_is_undrained_with_its_host() {
        let mut nodes = nodes();
        let undrain = order("10.0.0.1", None, false);
        assert!(matches!(ports(undrain, &nodes), Err(OrderRefusal::NotOrdered { .. })));
        nodes[2].ordered = true;
        nodes[2].usable = false;
        assert_eq!(ports(undrain, &nodes), Ok([vec![8083], vec![]]));
        for (connections, named) in [(1, vec![8083]), (0, vec![])] {
            nodes[2].connections = connections;
            assert_eq!(ports(order("10.0.0.1:1883", None, true), &nodes), Ok([vec![1883], named]));
        }
    }

    #[test]
    fn a_bare_host_takes_no_whole_pool_no_second_host_and_no_weight() {
        let drain = order("one.test", None, true);
        let only_host = ["10.0.0.1:1", "10.0.0.1:2"].map(|at| known("tcp", at, "one.test"));
        assert!(matches!(ports(drain, &only_host), Err(OrderRefusal::LastEndpoint { .. })));
        let two_hosts = ["10.0.0.1:1", "10.0.0.2:2"].map(|at| known("tcp", at, "one.test"));
        assert!(matches!(ports(drain, &two_hosts), Err(OrderRefusal::Ambiguous { .. })));
        let weight = OrderRequest { action: EndpointOverride::Weight(2), ..drain };
        assert!(matches!(ports(weight, &nodes()), Err(OrderRefusal::Ambiguous { .. })));
    }

    #[test]
    fn the_end_of_a_drain_names_the_ports_of_its_host_that_stay_drained() {
        let mut nodes = nodes().map(|node| KnownEndpoint { ordered: true, ..node });
        let one_port = order("10.0.0.1:1883", None, false);
        assert_eq!(ports(one_port, &nodes), Ok([vec![1883], vec![8083]]));
        assert_eq!(ports(order("10.0.0.1", None, false), &nodes), Ok([vec![1883, 8083], vec![]]));
        nodes[2].ordered = false;
        assert_eq!(ports(one_port, &nodes), Ok([vec![1883], vec![]]));
    }
}

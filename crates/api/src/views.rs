//! The JSON of the admin API as plain structs, independent of where the values come from.

use super::closing::{JobView, OldProcessView};
use super::lenient::Lenient;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::SocketAddr;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::health::snapshot::EndpointState;

use tidegate_tier::members::view::MemberState;

/// The body of every refusal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ErrorView {
    /// What is wrong.
    pub error: String,
    /// What would be valid, or what exists.
    #[serde(rename = "try", skip_serializing_if = "Vec::is_empty")]
    pub hints: Vec<String>,
}

/// `GET /api/v1/status`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is a question of its own in the API's JSON"
)]
pub struct StatusView {
    /// The configured name of this instance.
    pub name: String,
    /// The version of the program.
    pub version: String,
    /// The commit the program was built from; empty if unknown.
    pub commit: String,
    /// Lifecycle phase: "ready", "leaving", "draining", "stopping".
    pub phase: String,
    /// Whether load balancers should send clients here, as in `/readyz`.
    pub ready: bool,
    /// As in `/readyz`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_certificate: bool,
    /// Number of pools.
    pub pools: usize,
    /// Pools without an endpoint that is up, sorted by name.
    pub outages: Vec<OutageView>,
    /// Seconds since the start of the process.
    pub uptime_s: u64,
    /// Client connections open now.
    pub connections: u64,
    /// Maximum number of client connections.
    pub connections_limit: usize,
    /// Client connections that are joined to an endpoint.
    pub joined: u64,
    /// Live instances of the tier, this one included; 1 without a cluster.
    pub members: u32,
    /// Fingerprint of the pools' configuration; equal on instances with the same one.
    pub config_fingerprint: String,
    /// The configuration file differs from the configuration in force.
    pub config_file_differs: bool,
    /// `limits.memory` is reached and new clients are refused. The instance stays ready, because
    /// removing its address would cut the clients it has.
    pub short_of_memory: bool,
    /// Another instance of the tier uses the same name, so the other members count only one of the
    /// two.
    pub name_taken: bool,
    /// An old process of this instance still runs, and no command reaches it: it is silent, or is
    /// of 0.9.0 and no member of the tier.
    pub old_process_unreachable: bool,
    /// The old processes of this instance that still run.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub old_processes: Vec<OldProcessView>,
    /// The jobs of this instance that close connections.
    pub closing: Vec<JobView>,
    /// The token of this request may give orders; false without one.
    pub may_write: bool,
}

/// A pool without an endpoint that is up; its clients are refused.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct OutageView {
    /// The pool's name.
    pub pool: String,
    /// Seconds since an endpoint of it was last up.
    pub for_s: u64,
}

/// `GET /readyz`. It needs no token, so it contains names but no addresses.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ReadinessView {
    /// Whether load balancers should send clients here: status 200 or 503.
    pub ready: bool,
    /// As in `status`.
    pub phase: String,
    /// Pools without an eligible endpoint.
    pub pools_without_endpoint: Vec<String>,
    /// A listener waits for the certificate of `[acme]`, which another member may have.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_certificate: bool,
    /// "off", "joined", or the problem ("alone: no seed answers"). An instance that is alone is
    /// still ready.
    pub cluster: String,
}

/// `GET /api/v1/pools`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PoolsView {
    /// The pools, sorted by name.
    pub pools: Vec<PoolView>,
    /// Whether this instance holds the wills of the clients that it closes (`goodbye.hold`).
    pub holds_wills: bool,
}

/// One pool of `GET /api/v1/pools`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PoolView {
    /// The pool's name in the configuration.
    pub name: String,
    /// The balancing policy.
    pub policy: String,
    /// The `affinity` that gives each client its own broker; none without it.
    pub affinity: Option<String>,
    /// The zone of this instance, whose endpoints come first; none without zones.
    pub zone: Option<String>,
    /// Number of the pool snapshot that these values come from.
    pub snapshot: u64,
    /// Connections of this instance to all endpoints.
    pub own_connections: u64,
    /// Connections of the whole tier to all endpoints.
    pub cluster_connections: u64,
    /// Imbalance of the tier's connections per weight among the endpoints that are up.
    #[serde(flatten)]
    pub spread: SpreadView,
    /// What `tidegate level` would do.
    #[cfg_attr(test, schemars(with = "LevelView"))]
    pub level: Option<LevelView>,
    /// The most connections per second that planned closes take from `admission`; none without it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub close_rate_max: Option<u32>,
    /// Where clients go while no broker takes them; none without a fallback.
    pub fallback: Option<FallbackView>,
    /// Where the endpoints come from.
    pub discovery: DiscoveryView,
    /// The endpoints, sorted by address.
    pub endpoints: Vec<EndpointView>,
}

/// Connections of a pool that are on the wrong endpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct LevelView {
    /// Connections of the whole tier above the endpoints' shares.
    pub connections: u64,
    /// Number of connections that would be closed per second.
    pub rate: u32,
    /// Why the brokers cannot be levelled now.
    pub obstacle: Option<String>,
}

/// The fallback of a pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct FallbackView {
    /// The name of the fallback pool.
    pub pool: String,
    /// Seconds since clients of this instance go there; none if they do not.
    pub on_for_s: Option<u64>,
}

/// State of a pool's service discovery.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct DiscoveryView {
    /// "fixed", or the value of the `discover` key.
    pub source: String,
    /// Seconds since the last successful answer; none for fixed endpoints and before the first
    /// answer.
    pub last_success_age_s: Option<f64>,
    /// Whether the endpoints are older than they should be.
    pub stale: bool,
    /// The current error, if any.
    pub last_error: Option<String>,
}

/// One endpoint of a pool.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is a question of its own in the API's JSON"
)]
pub struct EndpointView {
    /// The endpoint's address.
    pub address: Lenient<EndpointId>,
    /// The DNS name that resolved to it; empty for fixed addresses.
    pub name: String,
    /// The endpoint's share of the connections relative to the other endpoints.
    pub weight: u16,
    /// SRV priority; 1 for a backup among fixed endpoints.
    pub priority: u16,
    /// The endpoint only gets clients that no endpoint of a better priority takes.
    pub backup: bool,
    /// The endpoint's zone; none if the pool has no zones, or none with this address.
    pub zone: Option<String>,
    /// The endpoint's state as the balancer uses it.
    pub state: Lenient<EndpointState>,
    /// Whether probes and client connections succeed.
    pub healthy: bool,
    /// Whether the endpoint accepts new connections.
    pub eligible: bool,
    /// The endpoint is not eligible, but is used when no eligible endpoint is left.
    pub last_resort: bool,
    /// Reason and duration of the state, as text.
    pub why: String,
    /// Seconds in this state.
    pub state_age_s: f64,
    /// Client attempts fail and none succeeds, whatever the state.
    pub failing: bool,
    /// An operator drains the endpoint.
    pub drain: bool,
    /// Connections of this instance, pending or joined.
    pub own_connections: u64,
    /// Connections of this instance that are not joined yet.
    pub own_pending: u64,
    /// Pending connections of this instance that wait for their turn, because the endpoint has as
    /// many unanswered CONNECTs as it may.
    pub own_queued: u64,
    /// Connections of all live members.
    pub cluster_connections: u64,
    /// Connection limit over the tier.
    pub max_connections: Option<u32>,
    /// Response time of the last successful probe, in milliseconds.
    pub latency_ms: Option<f64>,
    /// How often this instance picked it.
    pub picks_total: u64,
    /// Failed connection attempts.
    pub failures_total: u64,
    /// How often the endpoint was ejected.
    pub ejections_total: u64,
    /// Health as each member reports it; empty without a cluster.
    pub seen_by: Vec<SeenByView>,
}

/// The health of an endpoint as one member reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SeenByView {
    /// The member.
    pub member: String,
    /// Whether probes and client connections of this member succeed.
    pub healthy: bool,
    /// Whether the member's probes report an evacuation.
    pub evacuating: bool,
}

/// `GET /api/v1/members`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MembersView {
    /// All known members; without a cluster this instance alone.
    pub members: Vec<MemberView>,
    /// The addresses of seeds at which no member is.
    pub missing: Vec<MissingView>,
    /// The addresses of seeds at which this instance has seen no member yet, and which it does not
    /// yet call missing.
    pub awaited: Vec<String>,
}

/// The address of a seed at which no member is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MissingView {
    /// The address.
    pub address: String,
    /// The member that was there last; none if this instance has seen none.
    pub id: Option<String>,
    /// Seconds since then, or since this instance has had the seed.
    pub for_s: u64,
}

impl MissingView {
    /// The missing instance's address, after its name if that is known.
    pub fn label(&self) -> String {
        self.id
            .as_ref()
            .map_or_else(|| self.address.clone(), |id| format!("{id} at {}", self.address))
    }
}

impl MembersView {
    /// The rows of a table: the members, then the missing seeds with the state `missing`.
    pub fn rows(&self) -> Vec<MemberView> {
        let missing = self.missing.iter().map(|seed| MemberView {
            id: seed.id.clone().unwrap_or_else(|| seed.address.clone()),
            address: seed.address.parse().ok(),
            state: Lenient::Other("missing".to_owned()),
            record_age_ms: seed.for_s.saturating_mul(1000),
            uncounted: true,
            ..MemberView::default()
        });
        self.members.iter().cloned().chain(missing).collect()
    }
}

/// One member of `GET /api/v1/members`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is a question of its own in the API's JSON"
)]
pub struct MemberView {
    /// The member's id: the configured name of the instance.
    pub id: String,
    /// The member's gossip address; none without a cluster.
    pub address: Option<SocketAddr>,
    /// The member's restart counter, as a string: the value exceeds the integers that jq and
    /// browsers represent exactly.
    pub generation: String,
    /// The member's membership state.
    pub state: Lenient<MemberState>,
    /// Milliseconds since the member wrote its last record; 0 for this instance.
    pub record_age_ms: u64,
    /// Version of the program; empty if unknown.
    pub version: String,
    /// The commit the member was built from; empty if unknown.
    pub commit: String,
    /// Fingerprint of the member's pools' configuration; empty if unknown.
    pub config_fingerprint: String,
    /// Fingerprint of the member's listeners for these pools, without addresses and files; empty
    /// if unknown.
    pub listeners_fingerprint: String,
    /// The member's client connections, over all pools.
    pub connections: u64,
    /// Whether this is the instance that replied.
    #[serde(rename = "self")]
    pub is_self: bool,
    /// The member's counts are not known here, so `connections` is 0 although it may have clients.
    pub uncounted: bool,
    /// The member sends, but receives no other: it gets no orders, and answers no query.
    pub deaf: bool,
    /// The member is lost, and commands do not wait for it: the seeds do not list it, or another
    /// member has its address.
    pub removed: bool,
    /// The member is `removed`, but not by an operator, and no new instance has replaced it.
    pub unreplaced: bool,
}

impl MemberView {
    /// The member's state in a table, where `deaf`, `missing` and `removed` say more than
    /// `indirect` and `lost`.
    pub fn shown_state(&self) -> String {
        match self {
            Self { deaf: true, .. } => "deaf".to_owned(),
            Self { unreplaced: true, .. } => "missing".to_owned(),
            Self { removed: true, .. } => "removed".to_owned(),
            Self { state, .. } => state.to_string(),
        }
    }
}

/// `GET /api/v1/drains`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct DrainsView {
    /// Operators' overrides of endpoints that are in force.
    pub drains: Vec<DrainView>,
}

/// One order of `GET /api/v1/drains`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct DrainView {
    /// "drain", "weight 5", "max 1000".
    pub order: String,
    /// The pool.
    pub pool: String,
    /// The endpoint.
    pub endpoint: Lenient<EndpointId>,
    /// Whether the drain was given by a DNS name, and follows that name to a new address.
    pub by_name: bool,
    /// The DNS name by which the drain was given; none while the pool has no broker with it,
    /// because only its hash is stored.
    pub name: Option<String>,
    /// The member that received the order.
    pub by: String,
    /// Seconds since then.
    pub age_s: u64,
    /// Seconds until the order expires; none if it does not.
    pub left_s: Option<u64>,
    /// The reason that the operator gave.
    pub reason: String,
    /// Whether this instance's pool has the endpoint. If not, the order applies as soon as the
    /// address appears.
    pub known: bool,
}

impl DrainView {
    /// The broker's address, and the name that the drain follows.
    pub fn label(&self) -> String {
        if !self.by_name {
            return self.endpoint.to_string();
        }
        format!("{} (follows {})", self.endpoint, self.name.as_deref().unwrap_or("its name"))
    }
}

/// The result of `POST /api/v1/reload`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ReloadView {
    /// The file is in force.
    pub taken: bool,
    /// Differences between the file and the configuration that was in force.
    pub changes: Vec<ChangeView>,
    /// Why the file was rejected; the former configuration stays in force.
    pub mistakes: Vec<String>,
    /// Valid settings that are probably unintended.
    pub warnings: Vec<String>,
}

/// A configuration key whose value differs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ChangeView {
    /// The key's path: `pools.emqx.policy`.
    pub key: String,
    /// Old value as JSON; none if the key is new.
    pub from: Option<String>,
    /// New value as JSON; none if the key was removed.
    pub to: Option<String>,
}

impl fmt::Display for ChangeView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, from, to } = self;
        match (from, to) {
            (Some(from), Some(to)) => write!(f, "{key}: {from} -> {to}"),
            (None, Some(to)) => write!(f, "{key}: new: {to}"),
            (Some(from), None) => write!(f, "{key}: gone, was {from}"),
            (None, None) => write!(f, "{key}: changed"),
        }
    }
}

/// Imbalance of a pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SpreadView {
    /// (max - min) / mean of the connections per weight; 0 for fewer than two endpoints or no
    /// connections. With only a few connections per endpoint it means little, because a single
    /// one is a large part of the mean.
    #[serde(rename = "spread")]
    pub ratio: f64,
    /// max - min of the connections per weight.
    #[serde(rename = "spread_connections")]
    pub connections: f64,
}

impl SpreadView {
    /// Computed from the connections per weight of each endpoint.
    pub fn of(connections_per_weight: impl IntoIterator<Item = f64>) -> Self {
        let (mut count, mut sum) = (0.0, 0.0);
        let (mut min, mut max) = (f64::INFINITY, 0.0_f64);
        for value in connections_per_weight {
            count += 1.0;
            sum += value;
            min = min.min(value);
            max = max.max(value);
        }
        if sum > 0.0 {
            Self { ratio: (max - min) / (sum / count), connections: max - min }
        } else {
            Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spread_is_zero_for_level_and_empty_pools() {
        for (values, ratio, connections) in [
            (vec![], 0.0, 0.0),
            (vec![0.0, 0.0], 0.0, 0.0),
            (vec![7.0], 0.0, 0.0),
            (vec![10.0, 10.0, 10.0], 0.0, 0.0),
            (vec![9.0, 10.0, 11.0], 0.2, 2.0),
            (vec![0.0, 2.0], 2.0, 2.0),
        ] {
            let spread = SpreadView::of(values.clone());
            assert!((spread.ratio - ratio).abs() < 1e-9, "{values:?}");
            assert!((spread.connections - connections).abs() < 1e-9, "{values:?}");
        }
    }

    #[test]
    fn member_json_has_self_the_state_and_the_exact_generation() {
        let member = MemberView {
            id: "lb-1".into(),
            address: None,
            generation: 1_795_466_502_235_135_509_u64.to_string(),
            state: MemberState::Alive.into(),
            record_age_ms: 0,
            version: "1".into(),
            commit: String::new(),
            config_fingerprint: String::new(),
            listeners_fingerprint: String::new(),
            connections: 0,
            is_self: true,
            ..MemberView::default()
        };
        let json = serde_json::to_value(&member).unwrap();
        assert_eq!((&json["self"], &json["state"]), (&true.into(), &"alive".into()));
        assert_eq!(json["generation"], "1795466502235135509");
    }
}

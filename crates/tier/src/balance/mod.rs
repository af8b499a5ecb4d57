//! Chooses the endpoint for a new connection.
//!
//! [`Picker`] combines this instance's own connection counts, which are exact, the peers' last
//! records, and one policy.
//!
//! Reading order: `row`, `table`, `silence`, `failed_logins` and `ration` (eligibility); `backlog`
//! and `queue` (clients that wait for their turn); `peers` (their records) and `drift` (when to send
//! ours); `least_connections`, the default policy, with `share`, `unevenness`, `claims` and
//! `placement`; `zone`, which prefers near endpoints; `join_pace` with `rate`; the policies
//! `round_robin`, `random_two` and `rendezvous`; `picker`, which joins them. `excess` is for
//! connections that exist, `ledger` and `answer_times` for operators. Locks are in `pool`, verdicts
//! in `health`.

mod answer_times;
mod backlog;
mod claims;
#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any instant does as a beginning")]
#[expect(clippy::similar_names, reason = "what a picker picked")]
mod degraded;
mod drift;
pub mod excess;
mod failed_logins;
mod join_pace;
mod least_connections;
mod ledger;
mod peers;
mod picker;
mod placement;
mod queue;
mod random_two;
mod rate;
mod ration;
mod rendezvous;
mod round_robin;
mod row;
#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any instant does as a beginning")]
mod shadow;
mod share;
mod silence;
mod table;
#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any instant does as a beginning")]
#[expect(clippy::similar_names, reason = "what a picker picked")]
mod tests;
#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any instant does as a beginning")]
mod tier_tests;
mod unevenness;
#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any instant does as a beginning")]
mod waiting_tests;
mod zone;

pub use answer_times::AnswerTimes;
pub use claims::ClaimedClients;
pub use drift::CountNews;
pub use ledger::EndpointTraffic;
pub use picker::{Pick, PickContext, Picker};
pub use queue::{Ticket, Turn};
pub use row::SlotKey;
pub use silence::SILENT_AFTER;
pub use zone::ZoneSettings;

use crate::endpoint::{BrokerName, EndpointId};
use crate::health::slowness::ShareFactor;
use std::net::IpAddr;
use std::time::Duration;
use strum::{IntoStaticStr, VariantArray};

/// The longest wait of a client for its turn at an endpoint, and for the answer. It frees the
/// connections of clients that have vanished.
pub const WAIT_MAX: Duration = Duration::from_secs(300);

/// Values closer than this are equal. Sums of fractions leave noise in the last digits, which must
/// not decide.
const EQUAL: f64 = 1e-9;

/// The setting `policy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, VariantArray)]
#[serde(rename_all = "kebab-case")]
pub enum Policy {
    /// Weighted least connections over the whole tier.
    LeastConnections,
    /// Smooth weighted round robin.
    RoundRobin,
    /// The better of two random endpoints.
    RandomTwo,
    /// Weighted rendezvous hash of the client address.
    SourceHash,
}

impl Policy {
    /// Whether a client that comes back gets the same endpoint again, whatever the load.
    pub const fn is_sticky(self) -> bool {
        match self {
            Self::SourceHash => true,
            Self::LeastConnections | Self::RoundRobin | Self::RandomTwo => false,
        }
    }
}

/// The setting `affinity`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Affinity {
    /// The policy alone decides.
    None,
    /// Clients with the same client id go to the same endpoint, while that keeps the load even.
    ClientId,
    /// Clients with the same user name go to the same endpoint, while that keeps the load even.
    Username,
    /// Clients with the same source address go to the same endpoint, while that keeps the load
    /// even.
    Source,
}

/// The part of a pool's configuration that the picker needs.
#[derive(Clone, Debug, PartialEq)]
pub struct PickerSettings {
    /// How to choose an endpoint.
    pub policy: Policy,
    /// What is tried before the policy.
    pub affinity: Affinity,
    /// A client gets the endpoint of its hash while that is up: also if it is full, ejected or
    /// slow.
    pub is_affinity_strict: bool,
    /// Connections per endpoint over the whole tier, unless the endpoint has its own limit. Peers
    /// can exceed it by what they dispatch before their records arrive: their rate times the
    /// push gap (10 to 100 ms) plus the network delay.
    pub max_connections: Option<u32>,
    /// Unanswered CONNECTs of this instance on an endpoint, at least 1. Further clients queue for
    /// the endpoint. `None`: no limit.
    pub pending_max: Option<u32>,
    /// New connections per second over the whole tier for an endpoint that is clearly emptier than
    /// its share; 0 = no limit.
    pub join_rate: u32,
    /// The zone whose endpoints come first. Only for least connections without affinity.
    pub zone: Option<ZoneSettings>,
}

/// Whether an endpoint may take new connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Eligibility {
    /// The endpoint takes no new connections: it is down, full or draining.
    Closed,
    /// Ejected, or reported down or draining by other members only: used when no other endpoint
    /// takes connections, even busy ones.
    LastResort,
    /// Not proven yet: used when no proven endpoint of its priority or a better one is eligible.
    Unproven,
    /// The endpoint takes connections, and its next answer decides whether it works.
    Trial,
    /// The endpoint takes only this part of its share of new connections.
    Degraded(ShareFactor),
    /// The endpoint takes its whole share of new connections.
    Open,
}

impl Eligibility {
    /// Whether clients may queue for the endpoint: it is neither closed nor a last resort.
    pub(super) const fn is_good(self) -> bool {
        !matches!(self, Self::Closed | Self::LastResort)
    }

    /// Whether a connection that was picked for `why` passes the endpoint's trial when it succeeds.
    /// An ejected endpoint passes only by a pick as a last resort: older connections were part
    /// of what led to the ejection.
    pub const fn is_passed_by(self, why: PickReason) -> bool {
        match self {
            Self::Trial => true,
            Self::LastResort => matches!(why, PickReason::LastResort),
            Self::Closed | Self::Unproven | Self::Degraded(_) | Self::Open => false,
        }
    }
}

/// One endpoint from discovery with its verdict, as the pool passes it to the picker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listing {
    /// The endpoint.
    pub id: EndpointId,
    /// The broker's name, which is hashed in place of its address.
    pub name: Option<BrokerName>,
    /// Share of the connections, 1 to 65535; 0 is read as 1.
    pub weight: u16,
    /// The lowest value that has an eligible endpoint is used.
    pub priority: u16,
    /// Connections over the whole tier; `None` takes [`PickerSettings::max_connections`].
    pub max_connections: Option<u32>,
    /// Whether the endpoint may take new connections, by its health and the operators' orders.
    pub eligibility: Eligibility,
    /// The broker is a last resort, but serves MQTT: it is full or ejected, or its API is closed.
    pub keeps_sticky_clients: bool,
}

/// What is known about the client when an endpoint is picked for it.
#[derive(Clone, Copy, Debug)]
pub struct PickRequest<'a> {
    /// Endpoints that have already failed for this client.
    pub excluded: &'a [EndpointId],
    /// The client's address.
    pub source: IpAddr,
    /// What affinity hashes (client id or user name). `None` or empty: the policy decides.
    pub route_key: Option<&'a [u8]>,
    /// Every good endpoint has failed for this client: try a last resort now, and the good ones
    /// again later.
    pub allows_last_resort: bool,
}

/// Why no endpoint was picked. With several causes, the greatest is reported: it ends soonest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PickRefusal {
    /// No endpoint takes connections.
    NoEndpoint,
    /// Only excluded endpoints take connections.
    Excluded,
    /// The endpoints that take connections have reached `max_connections`.
    Full,
}

/// Why an endpoint was picked, for the access log.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Hash,
    serde::Serialize,
    serde::Deserialize,
    IntoStaticStr,
    VariantArray,
)]
#[strum(serialize_all = "snake_case")]
pub enum PickReason {
    /// Least connections per weight over the tier.
    // 0.9.0 passes on the reason `JoinCapped` of still older releases. The next release can delete
    // the alias.
    #[serde(alias = "JoinCapped")]
    LeastConnections,
    /// Least connections among the endpoints of the own zone.
    // 0.9.0 cannot read this name, but this release can. The next one can delete the attribute.
    #[serde(rename(serialize = "LeastConnections"))]
    OwnZone,
    /// The endpoint's turn.
    RoundRobin,
    /// The better of two random endpoints.
    RandomTwo,
    /// The hash of the client address.
    Hash,
    /// The hash of the route key; the endpoint had capacity.
    Affinity,
    /// The only eligible endpoint.
    OnlyOne,
    /// No proven endpoint of its priority or a better one was eligible.
    Unproven,
    /// On trial after an ejection, or because most other members report it as down.
    HalfOpen,
    /// Ejected, silent, or reported bad by other members, and no better endpoint was available.
    LastResort,
}

impl PickReason {
    /// The value in the access log.
    pub fn label(self) -> &'static str {
        self.into()
    }
}

#[expect(clippy::cast_precision_loss, reason = "connection counts stay below 2^53")]
const fn float(count: u64) -> f64 {
    count as f64
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "sums of counts; `as` saturates"
)]
pub(crate) const fn whole(count: f64) -> u64 {
    count as u64
}

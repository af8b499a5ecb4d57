//! Requests that change an instance, their results, and why they fail.

use super::lenient::Lenient;
use super::member_reply::CountReply;
use super::members::PendingResponses;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::orders::resolve::OrderRefusal;

/// The result of an order for an endpoint.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct OrderView {
    /// The endpoint's address.
    pub endpoint: Lenient<EndpointId>,
    /// All addresses of the broker, `endpoint` first; for a host without a port, those of all its
    /// ports.
    pub addresses: Vec<Lenient<EndpointId>>,
    /// "drain", "weight 5", "max 1000".
    pub order: String,
    /// Whether the order was given or revoked.
    pub on: bool,
    /// Equal to `on`, and present for a drain only.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "bool"))]
    pub drain: Option<bool>,
    /// The pools in which it applies.
    pub pools: Vec<String>,
    /// What the operator should know about it.
    pub warnings: Vec<String>,
    /// Why the order will not outlive a restart of all instances; none if it will.
    pub not_stored: Option<String>,
    /// For `empty`: the number of connections that are being closed.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "u64"))]
    pub connections: Option<u64>,
    /// For `empty`: their number on each member.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<MemberCountView>,
}

impl OrderView {
    /// Adds the result of the same order for a further port of the host.
    #[must_use]
    pub fn merged(mut self, mut other: Self) -> Self {
        other.pools.retain(|pool| !self.pools.contains(pool));
        other.warnings.retain(|warning| !self.warnings.contains(warning));
        self.addresses.extend(other.addresses);
        self.pools.extend(other.pools);
        self.warnings.extend(other.warnings);
        self
    }

    /// The broker for people: `10.0.0.1:1883`, or `10.0.0.1 (ports 1883, 8083)`.
    pub fn label(&self) -> String {
        let addresses = self.addresses.iter().filter_map(Lenient::known);
        let mut ports: Vec<_> =
            addresses.map(|address| address.addr().port().to_string()).collect();
        ports.dedup();
        match self.endpoint.known() {
            Some(first) if ports.len() > 1 => {
                format!("{} (ports {})", first.addr().ip(), ports.join(", "))
            }
            _ => self.endpoint.to_string(),
        }
    }

    /// `addresses` and `endpoint`.
    pub fn all_addresses(&self) -> impl Iterator<Item = &Lenient<EndpointId>> {
        self.addresses.iter().chain([&self.endpoint])
    }
}

/// The result of `kick`, `level` and `retire`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct KickView {
    /// For `level`: the pool.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schemars(with = "String"))]
    pub pool: Option<String>,
    /// The number of connections that are being closed.
    pub connections: u64,
    /// The number of connections that are being closed on each member.
    pub members: Vec<MemberCountView>,
    /// For `kick`: changed files that are not in force, so that the clients may get in again.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// The connections that one member closes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
#[cfg_attr(test, schemars(inline))]
pub struct MemberCountView {
    /// The member's name.
    pub member: String,
    /// Whether the member has answered.
    pub answered: bool,
    /// The number of connections.
    pub connections: u64,
}

/// The result of `POST /api/v1/log/LEVEL`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct LogView {
    /// The level, as it was requested.
    pub level: String,
    /// The module that the log level applies to; none for all.
    pub module: Option<String>,
}

/// What to do with the configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReloadOrder {
    /// Apply the configuration file.
    Take,
    /// Report what would change.
    Check,
}

impl ReloadOrder {
    /// The word in the log.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Take => "reload",
            Self::Check => "check",
        }
    }

    /// Reads the query of a request.
    pub fn parse(query: &str) -> Option<Self> {
        match query {
            "" => Some(Self::Take),
            "check" => Some(Self::Check),
            _ => None,
        }
    }
}

/// Why an order for an endpoint was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OverrideError {
    /// The order is invalid.
    #[error(transparent)]
    Refused(#[from] OrderRefusal),
    /// The limit of stored orders is reached.
    #[error("drain limit reached ({0}); `tidegate drains` lists them")]
    TooMany(usize),
}

/// The number of connections that each member closes for all of the queries, and the sum.
pub async fn sum_counts(name: &str, own: usize, queries: Vec<PendingResponses>) -> KickView {
    let mut others: BTreeMap<String, (bool, u64)> = BTreeMap::new();
    for responses in queries {
        for response in responses.await {
            let reply = response.read::<CountReply>();
            let (answered, connections) = others.entry(response.member).or_insert((true, 0));
            *answered &= reply.is_some();
            *connections += reply.unwrap_or_default().connections;
        }
    }
    let mut members =
        vec![MemberCountView { member: name.to_owned(), answered: true, connections: own as u64 }];
    for (member, (answered, connections)) in others {
        members.push(MemberCountView { member, answered, connections });
    }
    let connections = members.iter().map(|member| member.connections).sum();
    KickView { connections, members, ..KickView::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn counts_add_up_and_a_member_that_misses_one_query_has_not_answered() {
        use crate::members::MemberResponse;
        let query = |counts: [Option<u64>; 2]| -> PendingResponses {
            let responses = ["lb-2", "lb-3"].into_iter().zip(counts).map(|(member, count)| {
                let response = count.map(|count| serde_json::json!({ "connections": count }));
                MemberResponse { member: member.into(), response }
            });
            Box::pin(std::future::ready(responses.collect::<Vec<_>>()))
        };
        let queries = vec![query([Some(2), None]), query([Some(4), Some(8)])];
        let KickView { connections, members, .. } = sum_counts("lb-1", 1, queries).await;
        let members: Vec<_> = members.iter().map(|one| (one.answered, one.connections)).collect();
        assert_eq!((connections, members), (15, vec![(true, 1), (true, 6), (false, 8)]));
    }
}

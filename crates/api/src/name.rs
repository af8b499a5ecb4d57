//! `GET /api/v1/name` and `POST /api/v1/members/level`: the tier's own name, and how clients are
//! spread over the instances.

use super::clients::rate_of;
use super::url::parse_query;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

/// The tier's own name, as one instance answers it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct NameView {
    /// The name, with a final dot; none if the instance has no name server.
    pub zone: Option<String>,
    /// The names of its NS records.
    pub name_servers: Vec<String>,
    /// How long resolvers keep an answer.
    pub ttl_s: u64,
    /// The addresses that the name has now.
    pub answer: Vec<IpAddr>,
    /// Each address of each member, and the members without any.
    pub members: Vec<NameEntryView>,
}

/// One address of a member, or a member without any.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct NameEntryView {
    /// The member's name.
    pub member: String,
    /// By which clients reach it.
    pub address: Option<IpAddr>,
    /// The member's clients.
    pub connections: u64,
    /// Whether the address is in the answer: nothing is known against it, or there is no better
    /// one.
    pub listed: bool,
    /// `ready`, `fuller`, `levelling`, `unreachable`, `not_ready`, `leaving`, `lost`, `other_zone`
    /// or `no_name_server`.
    pub state: String,
    /// The state in words; none if it is ready.
    pub why: Option<String>,
}

/// What levelling the instances does, or would do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct InstanceLevelView {
    /// The connections above the mean, over the tier; 0 if the instances are level.
    pub connections: u64,
    /// About how many connections the run closes. Without `[name_server]` these are more, because
    /// clients return to any instance.
    pub closes: u64,
    /// How long an instance waits for resolvers before it closes any.
    pub wait_s: u64,
    /// The members that take part, by name.
    pub members: Vec<InstanceLoadView>,
}

/// The clients of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct InstanceLoadView {
    /// The member's name.
    pub member: String,
    /// The member's clients.
    pub connections: u64,
    /// The member's clients above the mean.
    pub excess: u64,
    /// Whether the member has begun to level.
    pub started: bool,
}

/// The query of `POST /api/v1/members/level`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InstanceLevelQuery {
    /// Connections closed per second, over the tier.
    pub rate: Option<u32>,
    /// Nothing is closed.
    pub is_dry_run: bool,
}

impl InstanceLevelQuery {
    pub(crate) const FORM: &str = "?rate=N&dry_run";

    /// `None`: the query has an unknown key or an invalid value.
    pub fn parse(text: &str) -> Option<Self> {
        let mut query = Self::default();
        let parsed = parse_query(text, |key, value| {
            match (key, value) {
                ("rate", Some(rate)) => query.rate = Some(rate_of(&rate)?),
                ("dry_run", None) => query.is_dry_run = true,
                _ => return None,
            }
            Some(())
        });
        parsed.ok().map(|()| query)
    }
}

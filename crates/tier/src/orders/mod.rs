//! Operators' orders. Every member stores them, so that they outlive the member that took them. The
//! latest entry for a subject wins.
//!
//! Entries are ordered by the wall clocks of their writers. A stamp is always later than all stamps
//! that the writer has received, so an operator's order replaces whatever the operator could see.
//! Revoked and expired orders are remembered for a week, and [`freshness`] deals with a member that
//! was stopped for longer. Those that exceed the quota move to [`lifted`].
//!
//! Each kind has a quota of its own. So bans never displace a drain, and automatic bans never
//! displace an operator's order. Kinds of later releases are stored and passed on.

pub mod book;
pub mod freshness;
pub mod lifted;
pub mod name_bans;
pub mod named;
pub mod resolve;
#[cfg(test)]
mod tests;

use crate::endpoint::{EndpointId, Target};
use lifted::LiftedOrders;
use name_bans::{BannedName, NameBan};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;
use tidegate_wire::network::Network;
use xxhash_rust::xxh3::Xxh3Default;

/// How long revoked and expired orders are remembered, milliseconds.
pub const RETENTION_MS: u64 = 7 * 24 * 3_600_000;

/// How long automatic bans are remembered after their end, milliseconds. They all expire.
const AUTO_BAN_RETENTION_MS: u64 = 3_600_000;

/// Maximum number of active orders, for each kind of order on endpoints. More are refused.
pub const ACTIVE_MAX: usize = 256;

/// Maximum number of active bans of each kind. Further operators' bans are refused; of automatic
/// ones, the first to end is dropped.
pub const BANS_MAX: usize = 1024;

/// Maximum number of stored orders on endpoints, by kind, and of revoked ones. Merged parts of a
/// tier may exceed [`ACTIVE_MAX`].
pub const STORED_MAX: usize = 1024;

/// Maximum length of a reason, bytes.
pub const REASON_BYTES_MAX: usize = 100;

/// Highest limit of connections.
pub const CONNECTIONS_MAX: u32 = 100_000_000;

/// An operator's order on an endpoint. It determines the kind of the order, whose subject is
/// `ENDPOINT POOL`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EndpointOverride {
    /// No new connections.
    Drain,
    /// A weight in place of discovery's, 1 to 65535.
    Weight(u16),
    /// A limit of connections from the whole tier.
    Max(u32),
}

/// An operator's settings at run time. They replace those of discovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Override {
    /// [`Target::weight`]
    pub weight: Option<u16>,
    /// [`Target::max_connections`]
    pub max_connections: Option<u32>,
}

impl Override {
    fn set(&mut self, action: EndpointOverride) {
        match action {
            EndpointOverride::Weight(weight) => self.weight = Some(weight),
            EndpointOverride::Max(max) => self.max_connections = Some(max),
            EndpointOverride::Drain => {}
        }
    }

    /// The target with these settings applied.
    pub fn apply_to(self, target: &Target) -> Target {
        Target {
            weight: self.weight.unwrap_or(target.weight),
            max_connections: self.max_connections.or(target.max_connections),
            ..target.clone()
        }
    }
}

/// The kind of a drain.
pub const DRAIN: u16 = 1;
const WEIGHT: u16 = 2;
const MAX: u16 = 3;
const BAN: u16 = 4;
const AUTO_BAN: u16 = 5;
const NAME_BAN: u16 = 6;

const _: () = assert!(BANS_MAX <= STORED_MAX, "all active bans by name are stored");

struct Quota {
    /// Active orders; more are refused.
    active_max: usize,
    /// Stored orders that were not revoked, and the same number of revoked ones.
    stored_max: usize,
    /// How long an order is stored after its end.
    retention_ms: u64,
}

impl Quota {
    const fn of(kind: u16) -> Self {
        let (active_max, stored_max, retention_ms) = match kind {
            BAN => (BANS_MAX, 2 * BANS_MAX, RETENTION_MS),
            // Never refused: the ban that ends first is dropped.
            AUTO_BAN => (usize::MAX, BANS_MAX, AUTO_BAN_RETENTION_MS),
            // Stored like an unknown kind, which it is to 0.9.0. Members that dropped different
            // orders would never agree, and would exchange their tables for ever.
            NAME_BAN => (BANS_MAX, STORED_MAX, RETENTION_MS),
            _ => (ACTIVE_MAX, STORED_MAX, RETENTION_MS),
        };
        Self { active_max, stored_max, retention_ms }
    }
}

/// The kind whose quota applies. Kinds of later releases share one, because there may be any number
/// of them. Bans by name share it too, because they do in 0.9.0.
const fn quota_holder(kind: u16) -> u16 {
    match kind {
        DRAIN..=AUTO_BAN => kind,
        _ => 0,
    }
}

impl EndpointOverride {
    /// The kind of the order.
    pub const fn kind(self) -> u16 {
        match self {
            Self::Drain => DRAIN,
            Self::Weight(_) => WEIGHT,
            Self::Max(_) => MAX,
        }
    }

    /// `None`: a kind of a later release.
    fn of(kind: u16, value: u32) -> Option<Self> {
        match kind {
            DRAIN => Some(Self::Drain),
            WEIGHT => Some(Self::Weight(u16::try_from(value).unwrap_or(u16::MAX).max(1))),
            MAX => Some(Self::Max(value)),
            _ => None,
        }
    }

    const fn value(self) -> u32 {
        match self {
            Self::Drain => 0,
            Self::Weight(weight) => weight as u32,
            Self::Max(max) => max,
        }
    }

    /// The message text for an endpoint without such an order.
    const fn absence_text(self) -> &'static str {
        match self {
            Self::Drain => "is not drained",
            Self::Weight(_) => "has no weight",
            Self::Max(_) => "has no limit",
        }
    }

    /// Parses a command such as `drain`, `undrain`, `weight 5` or `weight reset`. Returns whether
    /// the order is given or revoked. `None`: there is no such command, or the value is
    /// invalid.
    pub fn parse(command: &str, value: Option<&str>) -> Option<(Self, bool)> {
        let (kind, max) = match command {
            "drain" | "undrain" => {
                return value.is_none().then_some((Self::Drain, command == "drain"));
            }
            "weight" => (WEIGHT, u32::from(u16::MAX)),
            "max" => (MAX, CONNECTIONS_MAX),
            _ => return None,
        };
        let (value, on) = match value? {
            "reset" => (1, false),
            value => (value.parse().ok().filter(|value| (1..=max).contains(value))?, true),
        };
        Some((Self::of(kind, value)?, on))
    }

    /// The command that [`EndpointOverride::parse`] reads, and its value.
    pub fn command(self, on: bool) -> (&'static str, Option<String>) {
        let name = match self {
            Self::Drain => return (if on { "drain" } else { "undrain" }, None),
            Self::Weight(_) => "weight",
            Self::Max(_) => "max",
        };
        (name, Some(if on { self.value().to_string() } else { "reset".to_owned() }))
    }
}

impl fmt::Display for EndpointOverride {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.command(true) {
            (name, None) => f.write_str(name),
            (name, Some(value)) => write!(f, "{name} {value}"),
        }
    }
}

/// One order in the table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// [`DRAIN`] or another kind, possibly of a later release.
    pub kind: u16,
    /// What the order applies to, in the format of its kind.
    pub subject: String,
    /// The order's content.
    pub word: OrderContent,
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            DRAIN => "drain",
            WEIGHT => "weight",
            MAX => "max",
            BAN | AUTO_BAN => "ban",
            // A client has chosen the name, so it stays out of messages.
            NAME_BAN => return f.write_str("ban by name"),
            _ => "order",
        };
        write!(f, "{kind} {}", self.subject)
    }
}

/// The content of an order. The later one wins.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OrderContent {
    /// Unix milliseconds by the writer's clock, moved past all stamps that the writer had
    /// received.
    pub stamp_ms: u64,
    /// The member that wrote it; breaks ties.
    pub by: String,
    /// Given (`true`) or revoked (`false`).
    pub on: bool,
    /// When the order expires, Unix milliseconds. A revoked order keeps its time.
    pub until_ms: Option<u64>,
    /// For display.
    pub reason: String,
    /// A number, for kinds that have one.
    #[serde(default)]
    pub value: u32,
}

impl OrderContent {
    /// Whether the order is active at that time.
    pub fn is_active(&self, wall_ms: u64) -> bool {
        self.on && self.until_ms.is_none_or(|until_ms| wall_ms < until_ms)
    }

    /// When the order ends. A revoked one ends when it would have expired: until then, a member
    /// that was stopped may bring it back.
    fn end_ms(&self) -> u64 {
        if self.on {
            self.until_ms.unwrap_or(u64::MAX)
        } else {
            self.until_ms.unwrap_or(0).max(self.stamp_ms)
        }
    }

    fn forget_ms(&self, kind: u16) -> u64 {
        self.end_ms().saturating_add(Quota::of(kind).retention_ms)
    }

    fn is_forgotten(&self, kind: u16, wall_ms: u64) -> bool {
        self.forget_ms(kind) < wall_ms
    }
}

/// An operator's active order on an endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointOrder {
    /// The order.
    pub action: EndpointOverride,
    /// Name of the pool.
    pub pool: String,
    /// The endpoint.
    pub endpoint: EndpointId,
    /// The order's content.
    pub word: OrderContent,
}

/// An active ban.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ban {
    /// The banned addresses.
    pub network: Network,
    /// Set by a member, not by an operator.
    pub is_automatic: bool,
    /// The content of the order that set the ban.
    pub word: OrderContent,
}

/// The networks whose automatic bans were revoked at that time or later.
pub fn revoked(orders: &[Order], since_ms: u64) -> impl Iterator<Item = Network> {
    let bans = orders.iter().filter(move |order| {
        order.kind == AUTO_BAN && !order.word.on && order.word.stamp_ms >= since_ms
    });
    bans.filter_map(|order| order.subject.parse().ok())
}

/// What an order applies to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OrderSubject {
    /// An endpoint.
    Endpoint {
        /// Name of the pool.
        pool: String,
        /// The endpoint.
        endpoint: EndpointId,
        /// The order.
        action: EndpointOverride,
    },
    /// A drain that follows its broker's name.
    NamedDrain {
        /// Name of the pool.
        pool: String,
        /// Where the broker is now.
        endpoint: EndpointId,
        /// The broker's name.
        name: named::NameTag,
    },
    /// Clients to refuse.
    Ban {
        /// The addresses of the clients.
        network: Network,
        /// Set by a member, not by an operator.
        is_automatic: bool,
    },
    /// Clients to refuse for one of their names.
    NameBan(BannedName),
}

impl OrderSubject {
    /// Kind, subject and value as the table stores them, the same on all members and releases.
    fn stored_form(&self) -> (u16, String, u32) {
        match self {
            Self::Endpoint { pool, endpoint, action } => {
                (action.kind(), format!("{endpoint} {pool}"), action.value())
            }
            Self::NamedDrain { pool, endpoint, name } => {
                (DRAIN, format!("{endpoint} {pool}"), name.0)
            }
            Self::Ban { network, is_automatic } => {
                let kind = if *is_automatic { AUTO_BAN } else { BAN };
                (kind, network.to_string(), 0)
            }
            Self::NameBan(name) => (NAME_BAN, name.subject(), 0),
        }
    }
}

/// A new order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrderEntry {
    /// What the order is about.
    pub subject: OrderSubject,
    /// Given (`true`) or revoked (`false`).
    pub on: bool,
    /// How long the order lasts. `None`: until it is revoked.
    pub lasts: Option<Duration>,
    /// For display.
    pub reason: String,
}

/// The maximum number of orders of this kind is active.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("override limit reached ({0})")]
pub struct OrderLimitError(pub usize);

/// The table of orders, which becomes the same on all members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OrderTable {
    contents: BTreeMap<(u16, String), OrderContent>,
    /// Not part of the digest.
    lifted: LiftedOrders,
}

impl OrderTable {
    /// Applies an order from another member. `true` if something changed.
    pub fn merge(&mut self, order: Order, wall_ms: u64) -> bool {
        let Order { kind, subject, word } = order;
        let key = (kind, subject);
        let is_known = self.contents.get(&key).is_some_and(|held| *held >= word);
        // A forgotten order must not come back from a member that forgets it a moment later.
        if is_known || word.is_forgotten(kind, wall_ms) {
            return false;
        }
        let word = match self.lifted.replacing(&key, &word) {
            Some(stamp_ms) if word.is_active(wall_ms) => self.revoked_again(kind, word, stamp_ms),
            _ => word,
        };
        self.insert(&key, word, wall_ms)
    }

    /// The answer to a stale copy of a lifted order. It has the stamp of the lifting, so that a
    /// later order still wins. It ends after all others of its quota, so that the tables keep
    /// it until it has reached the member with the copy.
    fn revoked_again(&self, kind: u16, stale: OrderContent, stamp_ms: u64) -> OrderContent {
        let last_ms = self.in_quota(kind, false).map(|(_, word)| word.end_ms()).max();
        let until_ms = last_ms.map(|last_ms| last_ms.saturating_add(1)).max(stale.until_ms);
        OrderContent { stamp_ms, on: false, until_ms, ..stale }
    }

    /// Revoked orders have a quota of their own, so that they displace no active one.
    fn in_quota(
        &self,
        kind: u16,
        on: bool,
    ) -> impl Iterator<Item = (&(u16, String), &OrderContent)> + Clone {
        self.contents.iter().filter(move |((other, _), word)| {
            quota_holder(*other) == quota_holder(kind) && word.on == on
        })
    }

    /// `true` if something changed. Above the quota, every member drops the same order: the first
    /// to end, or else the oldest.
    fn insert(&mut self, key: &(u16, String), word: OrderContent, wall_ms: u64) -> bool {
        let (kind, on) = (key.0, word.on);
        let is_known = self.contents.insert(key.clone(), word).is_some();
        let same_quota = self.in_quota(kind, on);
        if same_quota.clone().count() <= Quota::of(kind).stored_max {
            return true;
        }
        let first =
            same_quota.min_by_key(|(key, word)| (word.end_ms(), word.stamp_ms, &word.by, *key));
        let Some(first) = first.map(|(key, _)| key.clone()) else {
            return true;
        };
        // An expired order may have replaced a longer one. Automatic bans expire by the thousand,
        // and replace no longer ones.
        if let Some(word) = self.contents.remove(&first)
            && !(word.is_active(wall_ms) || word.on && kind == AUTO_BAN)
        {
            self.lifted.insert(&first, word.stamp_ms, word.forget_ms(first.0));
        }
        is_known || first != *key
    }

    /// Writes an order from an operator or from this member itself, whose name is `by`. Returns it
    /// for the other members.
    ///
    /// # Errors
    /// [`OrderLimitError`].
    pub fn write(
        &mut self,
        entry: &OrderEntry,
        wall_ms: u64,
        by: &str,
    ) -> Result<Order, OrderLimitError> {
        let (kind, subject, value) = entry.subject.stored_form();
        let key = (kind, subject);
        let held = self.contents.get(&key);
        let is_active = |(other, word): &(&(u16, String), &OrderContent)| {
            other.0 == kind && word.is_active(wall_ms)
        };
        let is_new = entry.on && !held.is_some_and(|word| word.is_active(wall_ms));
        let active_max = Quota::of(kind).active_max;
        if is_new && self.contents.iter().filter(is_active).count() >= active_max {
            return Err(OrderLimitError(active_max));
        }
        let seen_ms = self.contents.values().map(|word| word.stamp_ms).max();
        let mut reason = entry.reason.clone();
        while reason.len() > REASON_BYTES_MAX {
            reason.pop();
        }
        let end_ms = |span: Duration| {
            let span_ms = u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
            wall_ms.saturating_add(span_ms)
        };
        let until_ms =
            if entry.on { entry.lasts.map(end_ms) } else { held.and_then(|word| word.until_ms) };
        let word = OrderContent {
            // Moved only if a known stamp is ahead of our clock.
            stamp_ms: seen_ms.map_or(wall_ms, |seen_ms| wall_ms.max(seen_ms + 1)),
            by: by.to_owned(),
            on: entry.on,
            until_ms,
            reason,
            value,
        };
        self.insert(&key, word.clone(), wall_ms);
        Ok(Order { kind: key.0, subject: key.1, word })
    }

    /// Removes orders that ended long ago. `true` if something changed.
    pub fn forget(&mut self, wall_ms: u64) -> bool {
        self.lifted.forget(wall_ms);
        let before = self.contents.len();
        self.contents.retain(|(kind, _), word| !word.is_forgotten(*kind, wall_ms));
        self.contents.len() != before
    }

    /// Removes the orders that were given before this time, and not revoked.
    fn drop_given_before(&mut self, before_ms: u64) {
        self.contents.retain(|_, word| !word.on || word.stamp_ms >= before_ms);
    }

    /// The active bans, operators' first.
    pub fn bans(&self, wall_ms: u64) -> Vec<Ban> {
        let contents = self.contents.iter();
        contents
            .filter(|((kind, _), word)| matches!(*kind, BAN | AUTO_BAN) && word.is_active(wall_ms))
            .filter_map(|((kind, subject), word)| {
                Some(Ban {
                    network: subject.parse().ok()?,
                    is_automatic: *kind == AUTO_BAN,
                    word: word.clone(),
                })
            })
            .collect()
    }

    /// The active bans by name, sorted by field and name.
    pub fn name_bans(&self, wall_ms: u64) -> Vec<NameBan> {
        let contents = self.contents.iter();
        contents
            .filter(|((kind, _), word)| *kind == NAME_BAN && word.is_active(wall_ms))
            .filter_map(|((_, subject), word)| {
                Some(NameBan { name: BannedName::of_subject(subject)?, word: word.clone() })
            })
            .collect()
    }

    /// The orders on endpoints that are active and known to this release, sorted by kind, endpoint
    /// and pool.
    pub fn of_endpoints(&self, wall_ms: u64) -> Vec<EndpointOrder> {
        let contents = self.contents.iter();
        contents
            .filter(|(_, word)| word.is_active(wall_ms))
            .filter_map(|((kind, subject), word)| {
                let (endpoint, pool) = subject.split_once(' ')?;
                Some(EndpointOrder {
                    action: EndpointOverride::of(*kind, word.value)?,
                    pool: pool.to_owned(),
                    endpoint: EndpointId(endpoint.parse().ok()?),
                    word: word.clone(),
                })
            })
            .collect()
    }

    /// All orders, those that have ended included.
    pub fn orders(&self) -> Vec<Order> {
        let contents = self.contents.iter();
        contents
            .map(|((kind, subject), word)| Order {
                kind: *kind,
                subject: subject.clone(),
                word: word.clone(),
            })
            .collect()
    }

    /// A digest of the table, the same on every release.
    pub fn digest(&self) -> u64 {
        let mut hasher = Xxh3Default::new();
        for ((kind, subject), word) in &self.contents {
            let until_ms = word.until_ms.unwrap_or(0);
            let text = format!(
                "{kind} {subject}\n{} {} {} {until_ms} {}\n",
                word.stamp_ms, word.by, word.on, word.value
            );
            hasher.update(text.as_bytes());
        }
        hasher.digest()
    }
}

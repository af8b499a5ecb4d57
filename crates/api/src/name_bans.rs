//! `/api/v1/banned-names`: bans of a common name, a client id or a user name. `GET /api/v1/bans`
//! lists them.
//!
//! The name is in the query, because browsers and proxies change a path segment such as `..`.

use super::orders::MemberCountView;
use super::url::{parse_query, set_once};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tidegate_runtime::units::parse_duration;
use tidegate_tier::orders::REASON_BYTES_MAX;
use tidegate_tier::orders::name_bans::{BannedField, BannedName, NameLengthError};

/// A name of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BannedNameView {
    /// `cn`, `id` or `username`.
    pub kind: String,
    /// The common name, client id or user name. It may contain any character.
    pub name: String,
}

impl BannedNameView {
    /// The view of a name in this field.
    pub fn new(field: BannedField, name: &str) -> Self {
        Self { kind: field.label().to_owned(), name: name.to_owned() }
    }
}

impl From<&BannedName> for BannedNameView {
    fn from(name: &BannedName) -> Self {
        Self::new(name.field(), name.text())
    }
}

/// A ban by name in `GET /api/v1/bans`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct NameBanView {
    /// The banned name.
    #[serde(flatten)]
    pub subject: BannedNameView,
    /// The member that created it.
    pub by: String,
    /// Seconds since then.
    pub age_s: u64,
    /// Seconds until the ban expires; none if it does not.
    pub left_s: Option<u64>,
    /// Reason of the ban.
    pub reason: String,
}

/// The result of a request to ban or unban a name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct NameBanResultView {
    /// The name.
    #[serde(flatten)]
    pub subject: BannedNameView,
    /// Whether the name was banned or unbanned.
    pub banned: bool,
    /// Duration of the ban; none if it lasts until it is lifted.
    #[serde(rename = "for")]
    pub lasts: Option<String>,
    /// Why the change will not outlive a restart of all instances; none if it will.
    pub not_stored: Option<String>,
    /// The connections of the tier that a ban closes; none for an unban.
    pub connections: Option<u64>,
    /// The connections that a ban closes on each member.
    pub members: Vec<MemberCountView>,
    /// The members and old processes whose release stores the ban, but does not enforce it.
    pub too_old: Vec<String>,
    /// What the operator should know about the ban, such as listeners that cannot see the name.
    pub warnings: Vec<String>,
}

/// An operator's request to ban or unban a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameBanOrder {
    /// The name.
    pub name: BannedName,
    /// `true` bans, `false` unbans.
    pub on: bool,
    /// Duration; `None`: until it is lifted.
    pub lasts: Option<Duration>,
    /// Reason, up to [`REASON_BYTES_MAX`].
    pub reason: String,
}

/// Why a [`NameBanOrder`] was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameBanError {
    /// The name has no ban to lift.
    #[error("that {} is not banned", .0.noun())]
    NotBanned(BannedField),
    /// The limit of bans by name is reached.
    #[error("limit of bans by name reached ({0}); revoke certificates, or use mqtt.deny")]
    TooMany(usize),
}

/// Why a query is no [`NameBanOrder`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameBanQueryError {
    /// A key is unknown or repeated, or its value is invalid.
    #[error("{0:?} is not understood")]
    Parameter(String),
    /// The query has no name.
    #[error("there is no cn, id or username")]
    NoName,
    /// The name cannot be banned.
    #[error(transparent)]
    Length(#[from] NameLengthError),
}

/// The query keys of a ban, for messages.
pub const BAN_QUERY: &str = "?cn=NAME|id=CLIENT_ID|username=NAME&for=10m&reason=TEXT";

/// The query keys of an unban, for messages.
pub const UNBAN_QUERY: &str = "?cn=NAME|id=CLIENT_ID|username=NAME";

/// Parses the query of a ban (`on`) or of an unban. Unknown keys are rejected: ignoring a misspelt
/// `for` would ban forever.
pub fn parse(query: &str, on: bool) -> Result<NameBanOrder, NameBanQueryError> {
    let (mut name, mut lasts, mut reason) = (None, None, None);
    parse_query(query, |key, value| match (key, value?) {
        ("for", span) if on => {
            set_once(&mut lasts, parse_duration(&span).filter(|span| !span.is_zero())?)
        }
        ("reason", text) if on && text.len() <= REASON_BYTES_MAX => {
            set_once(&mut reason, text.into_owned())
        }
        (label, text) => set_once(&mut name, BannedName::new(BannedField::of(label)?, &text)),
    })
    .map_err(|part| NameBanQueryError::Parameter(part.to_owned()))?;
    let name = name.ok_or(NameBanQueryError::NoName)??;
    Ok(NameBanOrder { name, on, lasts, reason: reason.unwrap_or_default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_needs_exactly_one_name_and_nothing_unknown() {
        let order = parse("for=10m&username=a%26b%2F+%0A&reason=a%20thief", true).unwrap();
        assert_eq!(order.name, BannedName::new(BannedField::Username, "a&b/+\n").unwrap());
        assert_eq!((order.lasts, &*order.reason), (Some(Duration::from_secs(600)), "a thief"));
        for (query, on, message) in [
            ("for=10m", true, "there is no cn"),
            ("cn=a&id=b", true, "\"id=b\" is not"),
            ("cn=a&fro=10m", true, "\"fro=10m\" is not"),
            ("cn=a&for=0s", true, "\"for=0s\" is not"),
            ("cn=a&for=10m", false, "\"for=10m\" is not"),
            ("id=", true, "only a client id of 1 to 256 bytes"),
        ] {
            let error = parse(query, on).unwrap_err().to_string();
            assert!(error.starts_with(message), "{query}: {error}");
        }
    }
}

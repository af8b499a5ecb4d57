//! `/api/v1/bans`: addresses that no instance of the tier accepts.

use super::name_bans::NameBanView;
use super::orders::MemberCountView;
use super::url::{parse_query, set_once};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tidegate_runtime::units::parse_duration;
use tidegate_tier::orders::REASON_BYTES_MAX;
use tidegate_wire::network::Network;

/// `GET /api/v1/bans`
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BansView {
    /// The active bans of addresses, operators' bans first.
    pub bans: Vec<BanView>,
    /// The active bans of common names, client ids and user names.
    pub names: Vec<NameBanView>,
}

/// An entry of `GET /api/v1/bans`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BanView {
    /// An address, or a range such as `203.0.113.0/24`.
    pub cidr: String,
    /// Created by an instance, not by an operator.
    pub automatic: bool,
    /// The member that created it.
    pub by: String,
    /// Seconds since then.
    pub age_s: u64,
    /// Seconds until the ban expires; none if it does not.
    pub left_s: Option<u64>,
    /// Reason of the ban.
    pub reason: String,
    /// The listeners of this instance whose `allow_file` exempts some of the addresses.
    pub exempt_on: Vec<String>,
}

/// The result of a request to ban or unban addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct BannedView {
    /// The addresses.
    pub cidr: String,
    /// Whether the addresses were banned or unbanned.
    pub banned: bool,
    /// Duration of the ban; none if it lasts until it is lifted.
    #[serde(rename = "for")]
    pub lasts: Option<String>,
    /// Bans that were lifted: of the network, and of parts of it.
    pub ended: Vec<String>,
    /// A ban of a larger network that still applies.
    pub within: Option<String>,
    /// Why the change will not outlive a restart of all instances; none if it will.
    pub not_stored: Option<String>,
    /// The connections of the tier that a ban closes; none for an unban.
    pub connections: Option<u64>,
    /// The connections that a ban closes on each member.
    pub members: Vec<MemberCountView>,
    /// What the operator should know about the ban.
    pub warnings: Vec<String>,
    /// Those of the warnings that name a changed list which cannot be used.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unusable_files: Vec<String>,
}

/// An operator's request to ban or unban addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BanOrder {
    /// The addresses.
    pub network: Network,
    /// `true` bans, `false` unbans.
    pub on: bool,
    /// Duration; `None`: until it is lifted.
    pub lasts: Option<Duration>,
    /// Reason, up to [`REASON_BYTES_MAX`].
    pub reason: String,
}

/// The effect of a [`BanOrder`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BanChange {
    /// Bans that it ended: of the network and of parts of it.
    pub ended: Vec<Network>,
    /// A ban of a larger network that still applies.
    pub within: Option<Network>,
}

/// Why a ban was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BanError {
    /// The range is too large to be intended.
    #[error("{0} is more than a ban may be, /8 of IPv4 or /16 of IPv6; deny_file takes any range")]
    TooWide(Network),
    /// The network has no ban to lift.
    #[error("{0} is not banned")]
    NotBanned(Network),
    /// The first network has no ban to lift, but a ban of the second, larger one applies to it.
    #[error("{0} itself is not banned, but {1}, which contains it, is; lift that ban")]
    Within(Network, Network),
    /// The limit of bans is reached.
    #[error("ban limit reached ({0}); deny_file takes a million entries")]
    TooMany(usize),
}

/// The query keys of a ban, for messages.
pub const QUERY: &str = "?cidr=203.0.113.0/24&for=10m&reason=TEXT";

/// Parses the query of a ban. The error is the part that is not understood. Unknown keys are
/// rejected: ignoring a misspelt `for` would ban forever.
pub fn parse(query: &str) -> Result<BanOrder, &str> {
    let (mut network, mut lasts, mut reason) = (None, None, None);
    parse_query(query, |key, value| match (key, value?) {
        ("cidr", cidr) => set_once(&mut network, cidr.parse().ok()?),
        ("for", span) => {
            set_once(&mut lasts, parse_duration(&span).filter(|span| !span.is_zero())?)
        }
        ("reason", text) if text.len() <= REASON_BYTES_MAX => {
            set_once(&mut reason, text.into_owned())
        }
        _ => None,
    })?;
    Ok(BanOrder {
        network: network.ok_or("")?,
        on: true,
        lasts,
        reason: reason.unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ban_query_with_any_invalid_part_is_rejected() {
        let ban = parse("for=10m&cidr=203.0.113.7%2F24&reason=a%20scan").unwrap();
        assert_eq!(ban.network.to_string(), "203.0.113.0/24");
        assert_eq!(ban.lasts, Some(Duration::from_secs(600)));
        assert_eq!((ban.on, &*ban.reason), (true, "a scan"));
        for (query, part) in [
            ("", ""),
            ("for=10m", ""),
            ("cidr=10.0.0.1&fro=10m", "fro=10m"),
            ("cidr=ten", "cidr=ten"),
            ("cidr=10.0.0.1&for=0s", "for=0s"),
            ("cidr=10.0.0.1&cidr=10.0.0.2", "cidr=10.0.0.2"),
        ] {
            assert_eq!(parse(query), Err(part), "{query}");
        }
    }
}

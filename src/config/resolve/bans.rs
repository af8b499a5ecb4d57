//! `[bans]`: limits for automatic bans.

use super::parse::{DAY, HOUR, s};
use crate::config::key::{boolean, duration, integer};
use crate::config::settings::BanSettings;
use crate::config::table::ConfigTable;
use tidegate_tier::admission::Prefixes;
use tidegate_tier::admission::violations::Settings;

/// Default of `lasts`.
const FIRST_BAN_SECONDS: u64 = 600;

pub(super) fn bans(table: &ConfigTable<'_>) -> BanSettings {
    let mistakes = table.context().mistake_count();
    let violations = violations(table);
    let kinds = [
        violations.bad_connects,
        violations.refused_logins,
        violations.tls_failures,
        violations.flaps,
        violations.limits_broken,
    ];
    if kinds.iter().all(Option::is_none) && table.context().mistake_count() == mistakes {
        let message = "has no limit, so it never bans; write bad_connects, refused_logins, tls_failures, flaps or limits_broken, or leave \
                       it out";
        table.context().mistake_at(table.path(), message);
    }
    if violations.ban_max < violations.ban {
        table.mistake("lasts_max", "shorter than lasts; write one that is at least that");
    }
    BanSettings {
        violations,
        shadow: table.key(
            "shadow",
            boolean().or(false),
            "Only log which addresses would be banned. Begin with this to find good limits.",
        ),
    }
}

fn violations(table: &ConfigTable<'_>) -> Settings {
    // A single violation never leads to a ban.
    let count = |key, example, text| table.key(key, integer(2..=u16::MAX).option(example), text);
    Settings {
        bad_connects: count(
            "bad_connects",
            "20",
            "Number of connections without a valid CONNECT that leads to a ban. Health checks of the balancers in accept_proxy and \
             trust_forwarded do not count. Default: not counted.",
        ),
        refused_logins: count(
            "refused_logins",
            "20",
            "Number of refused logins (CONNACK \"not authorized\" or \"bad user name or password\") that leads to a ban. Default: not \
             counted.",
        ),
        tls_failures: count(
            "tls_failures",
            "20",
            "Number of failed TLS handshakes that leads to a ban. While the handshakes of all clients fail, no address is banned for them. \
             Default: not counted.",
        ),
        flaps: count(
            "flaps",
            "60",
            "Number of short connections that leads to a ban: a broker accepted the client, and the connection ended within a second. \
             Or an enhanced authentication was closed before its CONNACK. \
             Default: not counted.",
        ),
        limits_broken: count(
            "limits_broken",
            "1000",
            "Number of connections refused by the limits per address (source, max_connections_per_address) that leads to a ban. Default: \
             not counted.",
        ),
        neighbours: count(
            "neighbours",
            "16",
            "Number of bans in one /24 (IPv4) or /48 (IPv6) within window after which the whole network is banned. Default: never.",
        ),
        window: table.key(
            "window",
            duration(s(1)..=s(HOUR)).or(s(60)),
            "How long each violation counts.",
        ),
        ban: table.key(
            "lasts",
            duration(s(1)..=s(30 * DAY)).or(s(FIRST_BAN_SECONDS)),
            "Length of the first ban, at least window. Each further ban soon after the last one is twice as long, up to lasts_max.",
        ),
        ban_max: table.key(
            "lasts_max",
            duration(s(1)..=s(30 * DAY)).or(s(DAY)),
            "Length of the longest ban. At least lasts.",
        ),
        prefixes: prefixes(table),
    }
}

fn prefixes(table: &ConfigTable<'_>) -> Prefixes {
    Prefixes {
        v4: table.key(
            "prefix_v4",
            integer(8..=32).or(32),
            "Prefix length of IPv4 addresses that are counted and banned as one.",
        ),
        v6: table.key(
            "prefix_v6",
            integer(8..=128).or(64),
            "Prefix length of IPv6 addresses that are counted and banned as one. A household has a /64 or more.",
        ),
    }
}

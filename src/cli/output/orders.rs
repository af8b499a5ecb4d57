//! The output of the commands about operators' orders and bans.

use super::cell::{by_address, listed, optional, plain, span, warning_lines};
use super::clients::closed_lines;
use super::columns::{Columns, Width};
use std::fmt::Write as _;
use tidegate_api::bans::{BannedView, BansView};
use tidegate_api::orders::OrderView;
use tidegate_api::views::DrainsView;
use tidegate_tier::sort::SharedSort as _;

/// `tidegate drains`: one line per order, sorted by pool and address.
pub(crate) fn drains_table(response: &DrainsView) -> String {
    let mut drains = Vec::from_iter(&response.drains);
    if drains.is_empty() {
        return "no drains, and no weights or limits by operators\n".to_owned();
    }
    drains.order_by_key(|drain| (&drain.pool, by_address(&drain.endpoint)));
    Columns::new(drains, Width::Narrow)
        .column("POOL", |one| plain(&one.pool))
        .column("BROKER", |one| {
            plain(&one.label()) + if one.known { "" } else { " (not in the pool now)" }
        })
        .column("OVERRIDE", |one| order_or_drain(&one.order))
        .column("SINCE", |one| span(one.age_s) + " ago")
        .column("ENDS", |one| ends(one.left_s))
        .column("BY", |one| plain(&one.by))
        .column("REASON", |one| plain(&one.reason))
        .print()
}

/// Builds without weights and limits do not name the order.
fn order_or_drain(order: &str) -> String {
    plain(if order.is_empty() { "drain" } else { order })
}

/// `tidegate bans`: one line per ban, operators' bans first.
pub(crate) fn bans_table(response: &BansView) -> String {
    if response.bans.is_empty() {
        return "no active bans\n".to_owned();
    }
    let has_exemptions = response.bans.iter().any(|ban| !ban.exempt_on.is_empty());
    Columns::new(&response.bans, Width::Narrow)
        .column("ADDRESSES", |one| plain(&one.cidr))
        .column("SINCE", |one| span(one.age_s) + " ago")
        .column("ENDS", |one| ends(one.left_s))
        .column("BY", |one| plain(&one.by) + if one.automatic { " (by itself)" } else { "" })
        .column_if(has_exemptions, "EXEMPT", |one| {
            let is_exempt = !one.exempt_on.is_empty();
            optional(is_exempt.then(|| format!("by allow_file of {}", listed(&one.exempt_on))))
        })
        .column("REASON", |one| plain(&one.reason))
        .print()
}

fn ends(left_s: Option<u64>) -> String {
    optional(left_s.map(|left| format!("in {}", span(left))))
}

/// `tidegate ban` and `unban`: the result.
pub(crate) fn ban_lines(response: &BannedView) -> String {
    let cidr = plain(&response.cidr);
    let summary = match (response.banned, &response.lasts) {
        (true, Some(lasts)) => format!("{cidr} is banned for {lasts}\n"),
        (true, None) => format!("{cidr} is banned until `tidegate unban {cidr}`\n"),
        (false, _) => {
            let ended = response.ended.iter().map(plain);
            let others: Vec<_> = ended.filter(|network| *network != cidr).collect();
            let mut line = format!("{cidr} is no longer banned");
            if !others.is_empty() {
                write!(line, ", nor is {}", others.join(", ")).ok();
            }
            if let Some(wider) = &response.within {
                write!(line, "; {wider}, which contains it, is still banned").ok();
            }
            line + "\n"
        }
    };
    let closed = response.connections.map(|count| closed_lines(count, &response.members));
    summary
        + &closed.unwrap_or_default()
        + &warning_lines(&response.warnings)
        + &not_stored(response.not_stored.as_deref())
}

/// `tidegate drain` and `undrain`: the result in one line, and warnings.
pub(crate) fn drain_lines(response: &OrderView) -> String {
    // Builds without weights and limits have only the field `drain`.
    let on = response.drain.unwrap_or(response.on);
    let summary = match (order_or_drain(&response.order).as_str(), on) {
        ("drain", true) => "is draining".to_owned(),
        ("drain", false) => "is no longer drained".to_owned(),
        (order, true) => format!("has {order}"),
        (order, false) => {
            let name = order.split(' ').next().unwrap_or_default();
            format!("has its {name} of the configuration again")
        }
    };
    let pools = if response.pools.len() == 1 { "pool" } else { "pools" };
    let line =
        format!("{} {summary} in {pools} {}\n", plain(&response.label()), listed(&response.pools));
    line + &warning_lines(&response.warnings) + &not_stored(response.not_stored.as_deref())
}

/// `tidegate empty`: the lines of a drain, and how many connections are being closed.
pub(crate) fn empty_lines(response: &OrderView) -> String {
    drain_lines(response) + &closed_lines(response.connections.unwrap_or(0), &response.members)
}

/// Warns that an order is active but was not saved for the next start.
fn not_stored(why: Option<&str>) -> String {
    why.map_or_else(String::new, |why| format!("warning: not stored: {}\n", plain(why)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::output::view;
    use serde_json::{Value, json};

    #[test]
    fn a_drain_is_printed_as_lines() {
        let response = json!({ "endpoint": "10.0.0.9:1883", "drain": true, "on": true, "pools": ["emqx", "other"],
                             "warnings": ["the last one"] });
        assert_eq!(
            drain_lines(&view(&response)),
            "10.0.0.9:1883 is draining in pools emqx, other\nwarning: the last one\n"
        );
        for (drain, summary) in [(true, "is draining"), (false, "is no longer drained")] {
            let old = json!({ "endpoint": "10.0.0.9:1883", "drain": drain, "pools": ["emqx"] });
            assert_eq!(drain_lines(&view(&old)), format!("10.0.0.9:1883 {summary} in pool emqx\n"));
        }
    }

    #[test]
    fn drains_are_listed_with_their_expiry_and_unknown_endpoints_are_marked() {
        let drain = |endpoint: &str, left_s: Value, known: bool| {
            json!({ "pool": "emqx", "endpoint": endpoint, "by": "lb-1", "age_s": 75, "left_s": left_s,
                    "reason": "new disk", "known": known })
        };
        let response = json!({ "drains": [drain("10.0.0.10:1883", json!(null), false), drain("10.0.0.9:1883", json!(3_700), true)] });
        assert_eq!(
            drains_table(&view(&response)),
            "POOL  BROKER                                OVERRIDE  SINCE           ENDS          BY    REASON\n\
             emqx  10.0.0.9:1883                         drain     1 min 15 s ago  in 1 h 1 min  lb-1  new disk\n\
             emqx  10.0.0.10:1883 (not in the pool now)  drain     1 min 15 s ago  -             lb-1  new disk\n"
        );
        assert!(drains_table(&view(&json!({ "drains": [] }))).starts_with("no drains, "));
    }

    #[test]
    fn empty_responses_have_a_text() {
        let nothing = json!({});
        assert!(drains_table(&view(&nothing)).starts_with("no drains"));
        assert!(drain_lines(&view(&nothing)).starts_with("- "));
    }

    #[test]
    fn a_drain_by_name_shows_the_name() {
        let drain = json!({ "endpoint": "10.0.0.9:1883", "by_name": true, "name": "b.test" });
        let table = drains_table(&view(&json!({ "drains": [drain] })));
        assert!(table.contains("10.0.0.9:1883 (follows b.test)"), "{table}");
    }
}

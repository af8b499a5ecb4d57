//! The output of the commands about operators' orders and bans.

use super::cell::{ban_option, by_address, listed, optional, plain, span, warning_lines};
use super::clients::closed_lines;
use super::columns::{Columns, Width};
use std::fmt::Write as _;
use tidegate_api::bans::{BannedView, BansView};
use tidegate_api::name_bans::{NameBanResultView, NameBanView};
use tidegate_api::orders::OrderView;
use tidegate_api::views::DrainsView;
use tidegate_tier::orders::name_bans::BannedField;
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

/// `tidegate bans`: a table of the banned addresses, and one of the banned names.
pub(crate) fn bans_table(response: &BansView) -> String {
    match (response.bans.is_empty(), response.names.is_empty()) {
        (true, true) => "no active bans\n".to_owned(),
        (false, true) => address_bans_table(response),
        (true, false) => name_bans_table(&response.names),
        (false, false) => address_bans_table(response) + "\n" + &name_bans_table(&response.names),
    }
}

fn name_bans_table(bans: &[NameBanView]) -> String {
    Columns::new(bans, Width::Narrow)
        .column("NAME", |one| ban_option(&one.subject))
        .column("SINCE", |one| span(one.age_s) + " ago")
        .column("ENDS", |one| ends(one.left_s))
        .column("BY", |one| plain(&one.by))
        .column("REASON", |one| plain(&one.reason))
        .print()
}

/// One line per ban, operators' bans first.
fn address_bans_table(response: &BansView) -> String {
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

/// `tidegate ban` and `unban` with a name: the result.
pub(crate) fn name_ban_lines(response: &NameBanResultView) -> String {
    let subject = &response.subject;
    let noun = BannedField::of(&subject.kind).map_or("name", BannedField::noun);
    let state = match (response.banned, &response.lasts) {
        (true, Some(lasts)) => format!("banned for {}", plain(lasts)),
        (true, None) => format!("banned until `tidegate unban {}`", ban_option(subject)),
        (false, _) => "no longer banned".to_owned(),
    };
    let closed = response.connections.map(|count| closed_lines(count, &response.members));
    format!("{noun} {} is {state}\n", plain(&subject.name))
        + &closed.unwrap_or_default()
        + &warning_lines(&response.warnings)
        + &not_stored(response.not_stored.as_deref())
}

/// `tidegate why`, for a client of which no connection is remembered: the bans of that name.
pub(crate) fn name_ban_note(response: &BansView, asked: &str) -> String {
    let mut out = String::new();
    for ban in response.names.iter().filter(|ban| ban.subject.name == asked) {
        let option = ban_option(&ban.subject);
        writeln!(out, "that name is banned; `tidegate unban {option}` ends the ban").ok();
    }
    out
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
    use tidegate_api::name_bans::BannedNameView;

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

    #[test]
    fn a_banned_name_is_printed_as_one_word_of_a_shell() {
        for (name, expected) in [
            ("plant/meter-7", "--id plant/meter-7"),
            ("-x", "--id=-x"),
            ("a b; $(c)", "--id 'a b; $(c)'"),
            ("it's", r"--id 'it'\''s'"),
            ("\u{1b}1'`\\", r"--id $'\0331\047\140\134'"),
            ("\u{202e}\u{fc}", "--id $'\\342\\200\\256\u{fc}'"),
        ] {
            assert_eq!(ban_option(&BannedNameView::new(BannedField::ClientId, name)), expected);
        }
    }
}

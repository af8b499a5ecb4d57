//! Formats the API's JSON as tables. It reads JSON rather than the view structs, because the instance may run another release: missing
//! fields print as a dash.

use super::cell::{by_address, cell, plain, rounded, rows, span, text, yes_no};
use super::clients::kick_lines;
use super::columns::{Columns, TableStyle, Width};
use super::levelling::{fallback, uneven};
use crate::api::closing::JobView;
use serde::Deserialize as _;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fmt::Write as _;

/// `tidegate pools`, for all pools or one: a summary line per pool and a table of its endpoints, sorted by name and address.
pub(crate) fn pools_table(response: &Value, style: impl Into<TableStyle>) -> String {
    let style = style.into();
    let mut pools: Vec<&Value> =
        if response["endpoints"].is_array() { vec![response] } else { rows(response, "pools") };
    pools.sort_by_key(|pool| text(pool, "name"));
    let mut out = String::new();
    for pool in pools {
        if !out.is_empty() {
            out.push('\n');
        }
        let zone = pool["zone"].as_str().map(|zone| format!(", zone {}", plain(&zone.into())));
        let line = format!(
            "pool {}: {}, {} here, {} over the tier, spread {}, {}{}\n",
            text(pool, "name"),
            text(pool, "policy"),
            text(pool, "own_connections"),
            text(pool, "cluster_connections"),
            spread(pool),
            discovery(&pool["discovery"]),
            zone.unwrap_or_default(),
        );
        out.push_str(&line);
        out.push_str(&endpoints_table(pool, style).print());
        out.push_str(&fallback(pool));
        out.push_str(&uneven(pool));
    }
    if out.is_empty() { "no pools\n".to_owned() } else { out }
}

fn endpoints_table(pool: &Value, style: TableStyle) -> Columns {
    let mut endpoints = rows(pool, "endpoints");
    endpoints.sort_by_key(|endpoint| by_address(&endpoint["address"]));
    // A column in which all values are equal is shown in wide tables only. Different priorities mean that some brokers are a fallback.
    let where_it_differs = |key: &str| {
        let differs = |pair: &[&Value]| matches!(pair, [one, other] if one[key] != other[key]);
        if endpoints.windows(2).any(differs) { Width::Narrow } else { Width::Wide }
    };
    let columns = [
        ("ENDPOINT", Width::Narrow, "address"),
        ("NAME", Width::Wide, "name"),
        ("ZONE", where_it_differs("zone"), "zone"),
        ("STATE", Width::Narrow, "state"),
        ("ELIGIBLE", Width::Wide, "eligible"),
        (">PRIORITY", where_it_differs("priority"), "priority"),
        (">WEIGHT", where_it_differs("weight"), "weight"),
        (">HERE", Width::Narrow, "own_connections"),
        (">PENDING", Width::Wide, "own_pending"),
        (">TIER", Width::Narrow, "cluster_connections"),
        (">MAX", Width::Wide, "max_connections"),
        (">LATENCY", Width::Narrow, "latency_ms"),
        (">PICKS", Width::Narrow, "picks_total"),
        (">FAILED", Width::Narrow, "failures_total"),
        ("WHY", Width::Narrow, "why"),
    ];
    let mut table = Columns::new(&columns, style, &endpoints, |endpoint, key| match key {
        "eligible" if endpoint["last_resort"] == true => "last".to_owned(),
        "eligible" => yes_no(&endpoint[key]),
        _ => cell(endpoint, key),
    });
    if endpoints.iter().all(|endpoint| endpoint["zone"].is_null()) {
        table.hide("ZONE");
    }
    table
}

/// `tidegate members`: one line per member, sorted by id. A star marks the one that replied.
pub(crate) fn members_table(response: &Value, style: impl Into<TableStyle>) -> String {
    let style = style.into();
    let mut members = rows(response, "members");
    members.sort_by_key(|member| text(member, "id"));
    // A column in which all values are equal is shown in wide tables only.
    let reported = members.iter();
    let reported = reported.filter_map(|member| member["listeners_fingerprint"].as_str());
    let reported: BTreeSet<_> = reported.filter(|reported| !reported.is_empty()).collect();
    let listeners = if reported.len() > 1 { Width::Narrow } else { Width::Wide };
    // The commit distinguishes builds of the same version.
    let differs =
        |pair: &[&Value]| matches!(pair, [one, other] if one["commit"] != other["commit"]);
    let commits = if members.windows(2).any(differs) { Width::Narrow } else { Width::Wide };
    let columns = [
        ("MEMBER", Width::Narrow, "id"),
        ("ADDRESS", Width::Narrow, "address"),
        ("STATE", Width::Narrow, "state"),
        (">CONNECTIONS", Width::Narrow, "connections"),
        (">AGE", Width::Narrow, "record_age_ms"),
        ("VERSION", Width::Narrow, "version"),
        ("COMMIT", commits, "commit"),
        ("CONFIG", Width::Narrow, "config_fingerprint"),
        ("LISTENERS", listeners, "listeners_fingerprint"),
        (">GENERATION", Width::Wide, "generation"),
    ];
    let table = Columns::new(&columns, style, &members, |member, key| match key {
        "id" if member["self"] == true => text(member, key) + " *",
        "config_fingerprint" | "listeners_fingerprint" if style.width == Width::Narrow => {
            text(member, key).chars().take(FINGERPRINT_SHOWN).collect()
        }
        _ => cell(member, key),
    });
    table.print()
}

/// `tidegate drains`: one line per order, sorted by pool and address.
pub(crate) fn drains_table(response: &Value) -> String {
    let mut drains = rows(response, "drains");
    if drains.is_empty() {
        return "no drains, and no weights or limits by operators\n".to_owned();
    }
    drains.sort_by_key(|drain| (text(drain, "pool"), by_address(&drain["endpoint"])));
    let columns = [
        ("POOL", Width::Narrow, "pool"),
        ("ENDPOINT", Width::Narrow, "endpoint"),
        ("ORDER", Width::Narrow, "order"),
        ("SINCE", Width::Narrow, "age_s"),
        ("ENDS", Width::Narrow, "left_s"),
        ("BY", Width::Narrow, "by"),
        ("REASON", Width::Narrow, "reason"),
    ];
    let cell = |drain: &Value, key: &str| match (key, order_cell(drain, key)) {
        ("endpoint", text) if drain["known"] == false => text + " (not in the pool now)",
        ("order", text) if text == "-" => "drain".to_owned(),
        (_, text) => text,
    };
    Columns::new(&columns, Width::Narrow, &drains, cell).print()
}

/// `tidegate bans`: one line per ban, operators' bans first.
pub(crate) fn bans_table(response: &Value) -> String {
    let bans = rows(response, "bans");
    if bans.is_empty() {
        return "no active bans\n".to_owned();
    }
    let columns = [
        ("ADDRESSES", Width::Narrow, "cidr"),
        ("SINCE", Width::Narrow, "age_s"),
        ("ENDS", Width::Narrow, "left_s"),
        ("BY", Width::Narrow, "by"),
        ("REASON", Width::Narrow, "reason"),
    ];
    let cell = |ban: &Value, key: &str| match (key, order_cell(ban, key)) {
        ("by", text) if ban["automatic"] == true => text + " (by itself)",
        (_, text) => text,
    };
    Columns::new(&columns, Width::Narrow, &bans, cell).print()
}

/// A value of a drain or a ban.
fn order_cell(order: &Value, key: &str) -> String {
    match (key, cell(order, key)) {
        ("age_s", since) => format!("{since} ago"),
        ("left_s", left) if left != "-" => format!("in {left}"),
        (_, text) => text,
    }
}

/// `tidegate ban` and `unban`: the result.
pub(crate) fn ban_lines(response: &Value) -> String {
    let cidr = text(response, "cidr");
    let summary = match (response["banned"] == true, response["for"].as_str()) {
        (true, Some(lasts)) => format!("{cidr} is banned for {lasts}\n"),
        (true, None) => format!("{cidr} is banned until `tidegate unban {cidr}`\n"),
        (false, _) => {
            let ended = rows(response, "ended").into_iter().map(plain);
            let others: Vec<_> = ended.filter(|network| *network != cidr).collect();
            let mut line = format!("{cidr} is no longer banned");
            if !others.is_empty() {
                write!(line, ", nor is {}", others.join(", ")).ok();
            }
            if let Some(wider) = response["within"].as_str() {
                write!(line, "; {wider}, which contains it, is still banned").ok();
            }
            line + "\n"
        }
    };
    summary + &not_stored(response)
}

/// Number of fingerprint digits shown; enough to tell two configurations apart.
const FINGERPRINT_SHOWN: usize = 8;

/// `tidegate status`: one value per line.
pub(crate) fn status_table(response: &Value) -> String {
    let mut table = Columns::bare(2);
    // The response of `/readyz` has no name.
    let is_whole = !response["name"].is_null();
    for (label, key) in [
        ("name", "name"),
        ("version", "version"),
        ("commit", "commit"),
        ("phase", "phase"),
        ("ready", "ready"),
        ("uptime", "uptime_s"),
        ("connections", "connections"),
        ("limit", "connections_limit"),
        ("joined", "joined"),
        ("members", "members"),
        ("pools", "pools"),
        ("config", "config_fingerprint"),
    ] {
        if !is_whole && response[key].is_null() {
            continue;
        }
        let value = match (key, response[key].as_u64()) {
            ("uptime_s", Some(seconds)) => span(seconds),
            ("ready", _) => yes_no(&response[key]),
            _ => text(response, key),
        };
        table.row([label.to_owned(), value]);
    }
    if !is_whole {
        table.row(["more".to_owned(), "with the token of the admin API: --token-file".to_owned()]);
    }
    if response["config_file_differs"] == true {
        let value = "is not what is in force; tidegate reload --check says how it differs";
        table.row(["file".to_owned(), value.to_owned()]);
    }
    if response["short_of_memory"] == true {
        let value = "is at limits.memory: new clients are refused";
        table.row(["memory".to_owned(), value.to_owned()]);
    }
    if response["name_taken"] == true {
        let value = "another instance has it too, and the others count one of the two; the log says where it is";
        table.row(["twin".to_owned(), value.to_owned()]);
    }
    for outage in rows(response, "outages") {
        let since = outage["for_s"].as_u64().map_or_else(|| "-".to_owned(), span);
        let value =
            format!("pool {} has had no healthy endpoint for {since}", text(outage, "pool"));
        table.row(["outage".to_owned(), value]);
    }
    for line in job_lines(response) {
        table.row(["closing".to_owned(), line]);
    }
    table.print() + &problem_lines(response)
}

/// `tidegate drain` and `undrain`: the result in one line, and warnings.
pub(crate) fn drain_lines(response: &Value) -> String {
    let pools: Vec<String> = rows(response, "pools").into_iter().map(plain).collect();
    let order = text(response, "order");
    // Releases without weights and limits have the field `drain` instead.
    let on = response["on"].as_bool().or_else(|| response["drain"].as_bool());
    let summary = match (order.as_str(), on == Some(true)) {
        ("drain" | "-", true) => "drains".to_owned(),
        ("drain" | "-", false) => "takes connections again".to_owned(),
        (order, true) => format!("has {order}"),
        (order, false) => {
            let name = order.split(' ').next().unwrap_or_default();
            format!("has its {name} of the configuration again")
        }
    };
    let mut out = format!("{} {summary} in {}\n", text(response, "endpoint"), pools.join(", "));
    for warning in rows(response, "warnings") {
        out.push_str("warning: ");
        out.push_str(&plain(warning));
        out.push('\n');
    }
    out + &not_stored(response)
}

/// `tidegate empty`: the same, and how many connections are being closed.
pub(crate) fn empty_lines(response: &Value) -> String {
    drain_lines(response) + &kick_lines(response)
}

/// Warns that an order is active but was not saved for the next start.
fn not_stored(response: &Value) -> String {
    let why = response["not_stored"].as_str();
    why.map_or_else(String::new, |why| format!("warning: not stored: {}\n", plain(&why.into())))
}

/// `tidegate reload`: the changed keys.
pub(crate) fn reload_lines(response: &Value) -> String {
    let changes = rows(response, "changes");
    let heading = match (response["taken"] == true, changes.is_empty()) {
        (true, true) => {
            "reloaded; files of certificates and keys were read again, nothing else was new"
        }
        (true, false) => "reloaded; it has changed:",
        (false, true) => "nothing would change",
        (false, false) => "this would change:",
    };
    let mut out = format!("{heading}\n");
    for change in changes {
        let (from, to) = (&change["from"], &change["to"]);
        let what = match (from.is_null(), to.is_null()) {
            (false, false) => format!("{} -> {}", plain(from), plain(to)),
            (true, false) => format!("new: {}", plain(to)),
            (false, true) => format!("gone, was {}", plain(from)),
            (true, true) => "another secret".to_owned(),
        };
        writeln!(out, "  {}: {what}", text(change, "key")).ok();
    }
    for warning in rows(response, "warnings") {
        writeln!(out, "warning: {}", plain(warning)).ok();
    }
    out
}

/// Why a reload was rejected.
pub(crate) fn mistakes_of(response: &Value) -> Vec<String> {
    rows(response, "mistakes").into_iter().map(plain).collect()
}

/// Largest minus smallest number of connections per weight, and the percentage of the mean unless the mean is small.
fn spread(pool: &Value) -> String {
    let (ratio, apart) = (&pool["spread"], &pool["spread_connections"]);
    let total = pool["cluster_connections"].as_u64().unwrap_or(0);
    let endpoints = rows(pool, "endpoints").len() as u64;
    let percent = ratio.as_f64().map(|ratio| format!("{:.1} %", ratio * 100.0));
    match (apart.as_f64(), percent) {
        _ if total == 0 => "-".to_owned(),
        // The instance runs another release.
        (None, percent) => percent.unwrap_or_else(|| plain(ratio)),
        (Some(apart), Some(percent)) if total >= MEAN_SHOWN * endpoints => {
            format!("{} ({percent})", rounded(apart))
        }
        (Some(apart), _) => rounded(apart),
    }
}

/// Mean number of connections per endpoint from which the percentage is meaningful.
const MEAN_SHOWN: u64 = 10;

fn discovery(value: &Value) -> String {
    let mut out = text(value, "source");
    if value["stale"] == true {
        out.push_str(" (stale)");
    }
    if value["last_error"].is_string() {
        out.push_str(", last error: ");
        out.push_str(&text(value, "last_error"));
    }
    out
}

/// A line for each job in the response of `/api/v1/status`.
fn job_lines(status: &Value) -> impl Iterator<Item = String> {
    let jobs = rows(status, "closing").into_iter().filter_map(|job| JobView::deserialize(job).ok());
    jobs.map(|JobView { cause, pool, target, phase, rate, left, closed, age_s, .. }| {
        let target = target.map(|target| format!(" {target}")).unwrap_or_default();
        let pool = pool.map(|pool| format!(" in pool {pool}")).unwrap_or_default();
        let phase = if phase == "closing" { format!("up to {rate} a second") } else { phase };
        let age = span(age_s);
        plain(
            &format!("{cause}{target}{pool}: {closed} closed, {left} left, {phase}, for {age}")
                .into(),
        )
    })
}

/// A line for each problem, and its remedy.
fn problem_lines(response: &Value) -> String {
    let line = |problem: &&Value| {
        let since = problem["for_s"].as_u64().map(|seconds| format!(", for {}", span(seconds)));
        let advice = problem["advice"].as_str().filter(|advice| !advice.is_empty());
        let advice =
            advice.map_or_else(String::new, |_| format!("\n  {}", text(problem, "advice")));
        let (level, what) = (text(problem, "level"), text(problem, "text"));
        format!("{level}: {what}{}{advice}\n", since.unwrap_or_default())
    };
    rows(response, "problems").iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn endpoint(address: &str, count: u32, why: &str) -> Value {
        json!({ "address": address, "name": "emqx.test", "state": "up", "eligible": true, "weight": 1, "priority": 0,
                "own_connections": count, "own_pending": 0, "cluster_connections": 30, "max_connections": null,
                "latency_ms": 0.4, "picks_total": 12, "failures_total": 0, "why": why })
    }

    fn pools() -> Value {
        json!({ "pools": [
            { "name": "z", "endpoints": [] },
            { "name": "emqx", "policy": "least-connections", "own_connections": 110, "cluster_connections": 60,
              "spread": 0.014, "spread_connections": 2.0,
              "discovery": { "source": "fixed", "stale": false, "last_error": null },
              "endpoints": [endpoint("10.0.0.10:1883", 100, ""), endpoint("10.0.0.9:1883", 10, "\u{1b}[31mred")] },
        ]})
    }

    #[test]
    fn pools_are_sorted_aligned_and_free_of_escapes() {
        assert_eq!(
            pools_table(&pools(), Width::Narrow),
            "pool emqx: least-connections, 110 here, 60 over the tier, spread 2 (1.4 %), fixed\n\
             ENDPOINT        STATE  HERE  TIER  LATENCY  PICKS  FAILED  WHY\n\
             10.0.0.9:1883   up       10    30   0.4 ms     12       0  \u{fffd}[31mred\n\
             10.0.0.10:1883  up      100    30   0.4 ms     12       0  -\n\
             \npool z: -, - here, - over the tier, spread -, -\n\
             ENDPOINT  STATE  HERE  TIER  LATENCY  PICKS  FAILED  WHY\n"
        );
        let wide = pools_table(&pools(), Width::Wide);
        let heading = wide.lines().nth(1).unwrap();
        assert_eq!(
            heading.split_whitespace().collect::<Vec<_>>(),
            [
                "ENDPOINT", "NAME", "STATE", "ELIGIBLE", "PRIORITY", "WEIGHT", "HERE", "PENDING",
                "TIER", "MAX", "LATENCY", "PICKS", "FAILED", "WHY"
            ]
        );
    }

    #[test]
    fn colours_change_no_column() {
        let mut response = pools();
        response["pools"][1]["endpoints"][0]["state"] = "draining".into();
        response["pools"][1]["endpoints"][1]["state"] = "down".into();
        // Clients and brokers control the text of this column, so it is not coloured.
        response["pools"][1]["endpoints"][1]["why"] = "down".into();
        let style = |colors| TableStyle { width: Width::Narrow, colors };
        let colored = pools_table(&response, style(true));
        for state in ["\x1b[33mdraining\x1b[0m  ", "\x1b[31mdown\x1b[0m      "] {
            assert!(colored.contains(state), "{colored}");
        }
        let bare = ["31", "33", "0"]
            .iter()
            .fold(colored, |text, code| text.replace(&format!("\x1b[{code}m"), ""));
        assert_eq!(bare, pools_table(&response, style(false)));
    }

    #[test]
    fn a_backup_broker_does_not_look_like_the_others() {
        let mut response = pools();
        response["pools"][1]["endpoints"][0]["priority"] = 10.into();
        let table = pools_table(&response, Width::Narrow);
        assert!(table.contains("STATE  PRIORITY  HERE"), "{table}");
        response["pools"][1]["endpoints"][0]["weight"] = 2.into();
        let table = pools_table(&response, Width::Narrow);
        assert!(table.contains("PRIORITY  WEIGHT  HERE"), "{table}");
    }

    #[test]
    fn spread_has_a_percentage_only_when_the_mean_is_large_enough() {
        let check = |total: u64, endpoints: usize, apart: f64, expected: &str| {
            let endpoints = vec![endpoint("10.0.0.1:1", 0, ""); endpoints];
            let pool = json!({ "cluster_connections": total, "spread": apart * endpoints.len() as f64 / total as f64,
                               "spread_connections": apart, "endpoints": endpoints });
            assert_eq!(spread(&pool), expected, "{pool}");
        };
        check(1, 4, 1.0, "1");
        check(110, 3, 40.0, "40 (109.1 %)");
        check(30, 3, 0.0, "0 (0.0 %)");
        check(29, 3, 1.0, "1");
        check(29, 3, 0.5, "0.5");
        check(0, 3, 0.0, "-");
        let old = json!({ "cluster_connections": 30, "spread": 0.5 });
        assert_eq!(spread(&old), "50.0 %");
    }

    #[test]
    fn members_are_sorted_and_the_answering_one_is_marked() {
        let fingerprint = "700e1f51b34ea2cd";
        let response = json!({ "members": [
            { "id": "lb-2", "address": "10.0.0.2:7946", "generation": "7", "state": "lost", "record_age_ms": 12,
              "version": "0.1.0", "config_fingerprint": fingerprint, "connections": 5, "self": false },
            { "id": "lb-1", "address": null, "generation": 7, "state": "alive", "record_age_ms": 0,
              "version": "0.1.0", "config_fingerprint": fingerprint, "connections": 10, "self": true },
        ]});
        assert_eq!(
            members_table(&response, Width::Narrow),
            "MEMBER  ADDRESS        STATE  CONNECTIONS    AGE  VERSION  CONFIG\n\
             lb-1 *  -              alive           10   0 ms  0.1.0    700e1f51\n\
             lb-2    10.0.0.2:7946  lost             5  12 ms  0.1.0    700e1f51\n"
        );
        let mut two_builds = response.clone();
        two_builds["members"][0]["commit"] = "0123456789ab".into();
        let table = members_table(&two_builds, Width::Narrow);
        assert!(table.contains("VERSION  COMMIT        CONFIG\n"), "{table}");
        assert!(table.contains("0.1.0    0123456789ab  "), "{table}");
        let wide = members_table(&response, Width::Wide);
        assert_eq!(wide.matches(fingerprint).count(), 2);
        assert!(wide.contains("GENERATION\n"), "{wide}");
        let mut differing = response;
        for (index, reported) in ["0123456789ab", "ba9876543210"].into_iter().enumerate() {
            differing["members"][index]["listeners_fingerprint"] = reported.into();
        }
        let table = members_table(&differing, Width::Narrow);
        assert!(table.contains("LISTENERS\n") && table.contains("01234567\n"), "{table}");
    }

    #[test]
    fn tables_of_a_usual_tier_fit_80_columns() {
        let mut response = pools();
        response["pools"][1]["endpoints"][0] = json!({ "address": "192.168.100.101:1883", "state": "half_open", "weight": 1, "priority": 0,
            "own_connections": 10_000, "cluster_connections": 30_000, "latency_ms": 0.4, "picks_total": 99_999,
            "failures_total": 0, "why": "" });
        let member = json!({ "members": [
            { "id": "lb-1", "address": "192.168.100.101:7946", "generation": "1795466502235135509", "state": "leaving",
              "record_age_ms": 128, "version": "0.1.0", "config_fingerprint": "700e1f51b34ea2cd", "connections": 10_000,
              "self": true },
        ]});
        let tables = pools_table(&response, Width::Narrow) + &members_table(&member, Width::Narrow);
        for line in tables.lines().filter(|line| !line.starts_with("pool ")) {
            assert!(line.chars().count() <= 80, "{line}");
        }
    }

    #[test]
    fn status_and_drain_are_printed_as_lines() {
        let response = json!({ "name": "lb-1", "version": "0.1.0", "phase": "ready", "ready": true, "uptime_s": 3_700,
                             "connections": 3, "joined": 2, "members": 1, "pools": 5,
                             "outages": [{ "pool": "b", "for_s": 75 }] });
        let table = status_table(&response);
        assert!(table.contains("uptime       1 h 1 min\n"), "{table}");
        assert!(table.contains("ready        yes\n"), "{table}");
        assert!(table.contains("config       -\n"), "{table}");
        let outage = "outage       pool b has had no healthy endpoint for 1 min 15 s\n";
        assert!(table.contains(outage), "{table}");
        let response = json!({ "endpoint": "10.0.0.9:1883", "drain": true, "on": true, "pools": ["emqx", "other"],
                             "warnings": ["the last one"] });
        assert_eq!(
            drain_lines(&response),
            "10.0.0.9:1883 drains in emqx, other\nwarning: the last one\n"
        );
        for (drain, summary) in [(true, "drains"), (false, "takes connections again")] {
            let old = json!({ "endpoint": "10.0.0.9:1883", "drain": drain, "pools": ["emqx"] });
            assert_eq!(drain_lines(&old), format!("10.0.0.9:1883 {summary} in emqx\n"));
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
            drains_table(&response),
            "POOL  ENDPOINT                              ORDER  SINCE           ENDS          BY    REASON\n\
             emqx  10.0.0.9:1883                         drain  1 min 15 s ago  in 1 h 1 min  lb-1  new disk\n\
             emqx  10.0.0.10:1883 (not in the pool now)  drain  1 min 15 s ago  -             lb-1  new disk\n"
        );
        assert!(drains_table(&json!({ "drains": [] })).starts_with("no drains, "));
    }

    #[test]
    fn unexpected_responses_do_not_panic() {
        for response in [json!(null), json!([]), json!({ "pools": 3, "members": "x" })] {
            assert_eq!(pools_table(&response, Width::Narrow), "no pools\n");
            assert!(members_table(&response, Width::Wide).starts_with("MEMBER"));
            assert!(drains_table(&response).starts_with("no drains"));
            assert!(!status_table(&response).is_empty() && !drain_lines(&response).is_empty());
        }
    }

    #[test]
    fn a_problem_is_one_line_with_its_level_and_age() {
        let problems = serde_json::json!({ "problems": [
            { "level": "error", "text": "b", "advice": "", "for_s": 5 },
            { "level": "warn", "text": "a", "advice": "", "for_s": null },
        ] });
        assert_eq!(problem_lines(&problems), "error: b, for 5 s\nwarn: a\n");
    }
}

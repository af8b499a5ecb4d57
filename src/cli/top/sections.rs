//! The sections of `tidegate top`: the same as on the page for browsers, in the same order. Each is a table made from the responses of the
//! instance. Data that an earlier release lacks is left out.

use super::history::{HistoryEntry, endpoint_rates, instance_rates};
use super::queries::{TopQuery, TopResponses};
use super::table::{Cell, Tone, TopTable};
use crate::cli::output::{bytes, clock, plain, span};
use crate::clock::wall_ms;
use serde_json::Value;
use std::collections::BTreeSet;
use strum::VariantArray;

#[derive(Clone, Copy, Debug, PartialEq, Eq, VariantArray)]
pub(super) enum TopSection {
    Problems,
    Brokers,
    Instances,
    Timeline,
    Busiest,
    Orders,
    Listeners,
}

impl TopSection {
    pub(super) const ALL: &[Self] = Self::VARIANTS;

    /// The title, the text that replaces an empty table, and the table.
    pub(super) const fn parts(self) -> (&'static str, &'static str, fn(&TopResponses) -> TopTable) {
        const QUIET: &str = "no connections have ended or were refused in the last 10 minutes";
        match self {
            Self::Problems => ("Problems", "none", problems),
            Self::Brokers => ("Brokers", "no pools", brokers),
            Self::Instances => ("Instances", "no members", instances),
            Self::Timeline => ("Last 24 hours", "no events", events),
            Self::Busiest => ("Busiest clients", QUIET, busiest),
            Self::Orders => ("Orders and bans", "no drains, weights, limits or bans", orders),
            Self::Listeners => ("Listeners", "no listeners", listeners),
        }
    }

    pub(super) fn table(self, responses: &TopResponses) -> TopTable {
        self.parts().2(responses)
    }
}

/// The objects of an array; none if there is no array.
pub(super) fn rows<'a>(value: &'a Value, key: &str) -> impl Iterator<Item = &'a Value> {
    value[key].as_array().into_iter().flatten()
}

fn tone(state: &Value) -> Tone {
    match state.as_str() {
        Some("up" | "alive") => Tone::Good,
        Some("down" | "ejected" | "lost") => Tone::Bad,
        Some("vanished" | "gone") | None => Tone::Plain,
        Some(_) => Tone::Warning,
    }
}

fn seconds(value: &Value) -> Cell {
    Cell::number(value.as_f64(), |_| value.as_u64().map_or_else(|| "-".to_owned(), span))
}

/// Per second, or another small number.
pub(super) fn rate(value: f64) -> String {
    if value >= 9.95 || value == 0.0 { format!("{value:.0}") } else { format!("{value:.1}") }
}

fn problems(responses: &TopResponses) -> TopTable {
    let mut table = TopTable::new([("LEVEL", 0), ("INSTANCE", 1), (">FOR", 2), ("PROBLEM", 0)]);
    let reported = responses.get(TopQuery::Problems);
    let members = rows(responses.get(TopQuery::Members), "members").count();
    let guessed = if reported.is_null() { guessed_problems(responses) } else { Vec::new() };
    for problem in rows(reported, "problems").chain(&guessed) {
        let is_error = problem["level"] == "error";
        let text = plain(&problem["text"]);
        let reporters = problem["instance"].as_str().map_or(0, |names| names.split(", ").count());
        let is_all = reporters > 1 && reporters == members;
        let advice = problem["advice"].as_str().filter(|advice| !advice.is_empty());
        let text = advice.map_or_else(|| text.clone(), |advice| format!("{text}; {advice}"));
        table.row([
            Cell::of(&problem["level"]).with(if is_error { Tone::Bad } else { Tone::Warning }),
            if is_all { Cell::text("all") } else { Cell::of(&problem["instance"]) },
            seconds(&problem["for_s"]),
            Cell::text(&text),
        ]);
    }
    table
}

/// Derives problems from other responses, for an instance that does not list its problems.
fn guessed_problems(responses: &TopResponses) -> Vec<Value> {
    let status = responses.get(TopQuery::Status);
    let own = &status["name"];
    let mut found = Vec::new();
    let mut add = |level: &str, instance: &Value, for_s: &Value, text: String| {
        found.push(serde_json::json!({ "level": level, "instance": instance, "for_s": for_s, "text": text }));
    };
    for outage in rows(status, "outages") {
        let text = format!("pool {} has no healthy endpoint", plain(&outage["pool"]));
        add("error", own, &outage["for_s"], text);
    }
    for pool in rows(responses.get(TopQuery::Pools), "pools") {
        let endpoints = rows(pool, "endpoints");
        for endpoint in endpoints.filter(|endpoint| tone(&endpoint["state"]) == Tone::Bad) {
            let [address, state, why] =
                ["address", "state", "why"].map(|key| plain(&endpoint[key]));
            let for_s = endpoint["state_age_s"].as_f64().map(f64::round).unwrap_or_default();
            // Always a whole number of seconds.
            let for_s = format!("{for_s:.0}").parse::<u64>().unwrap_or_default();
            add("error", own, &for_s.into(), format!("broker {address} is {state}: {why}"));
        }
    }
    for member in rows(responses.get(TopQuery::Members), "members") {
        if member["state"] == "lost" {
            let text = format!("member {} does not answer", plain(&member["id"]));
            add("error", own, &Value::Null, text);
        }
    }
    for (key, text) in [
        ("short_of_memory", "memory is at limits.memory: new clients are refused"),
        ("name_taken", "another instance has the same name"),
        ("config_file_differs", "the configuration file is not in force"),
    ] {
        if status[key] == true {
            add("warn", own, &Value::Null, text.to_owned());
        }
    }
    found
}

/// Those that do not take clients come first.
fn brokers(responses: &TopResponses) -> TopTable {
    let mut table = TopTable::new([
        ("POOL", 3),
        ("BROKER", 0),
        ("STATE", 0),
        (">CLIENTS", 0),
        (">PER S", 2),
        (">FAILED", 1),
        (">CONNACK", 3),
        (">P99", 3),
        (">PROBE", 4),
        ("10 MIN", 5),
        ("WHY", 0),
    ]);
    let history = responses.get(TopQuery::Recent);
    let pools = responses.get(TopQuery::Pools);
    let is_alone = rows(pools, "pools").count() < 2;
    let mut all: Vec<_> = rows(pools, "pools")
        .flat_map(|pool| rows(pool, "endpoints").map(move |endpoint| (&pool["name"], endpoint)))
        .collect();
    all.sort_by_key(|(_, endpoint)| match tone(&endpoint["state"]) {
        Tone::Bad => 0,
        Tone::Warning => 1,
        _ => 2,
    });
    for (pool, endpoint) in all {
        let rates = endpoint_rates(history, pool, &endpoint["address"]);
        let ms = |value: Option<f64>| Cell::number(value, |ms| format!("{ms:.0} ms"));
        let probe = endpoint["latency_ms"].as_f64().filter(|_| history.is_null());
        table.row([
            if is_alone { Cell::text("-") } else { Cell::of(pool) },
            Cell::of(&endpoint["address"]),
            Cell::of(&endpoint["state"]).with(tone(&endpoint["state"])),
            Cell::of(&endpoint["cluster_connections"]),
            rates.last("connects_per_s"),
            alarming(rates.last("failures_per_s")),
            ms(rates.last_known("connack_median_ms")),
            ms(rates.last_known("connack_p99_ms")),
            Cell::number(probe, |ms| format!("{ms:.1} ms")),
            Cell::text(&rates.sparkline("connects_per_s")),
            Cell::of(&endpoint["why"]),
        ]);
    }
    table
}

/// Marks a rate that should be zero.
fn alarming(rate: Cell) -> Cell {
    if matches!(rate.text.as_str(), "0" | "-") { rate } else { rate.with(Tone::Bad) }
}

/// A star marks the queried instance.
fn instances(responses: &TopResponses) -> TopTable {
    let mut table = TopTable::new([
        ("INSTANCE", 0),
        ("STATE", 0),
        (">CLIENTS", 0),
        (">PER S", 1),
        (">REFUSED", 1),
        (">CPU", 0),
        (">MEMORY", 0),
        ("10 MIN", 5),
        ("CONFIG", 2),
        ("VERSION", 4),
    ]);
    let history = responses.get(TopQuery::Recent);
    let members = responses.get(TopQuery::Members);
    let configs: BTreeSet<_> = rows(members, "members")
        .filter_map(|member| member["config_fingerprint"].as_str())
        .collect();
    for member in rows(members, "members") {
        let rates: HistoryEntry<'_> = instance_rates(history, &member["id"]);
        let star = if member["self"] == true { " *" } else { "" };
        // Fingerprints are shown only if they differ.
        let config = member["config_fingerprint"].as_str().filter(|_| configs.len() > 1);
        let config: String = config.unwrap_or("-").chars().take(8).collect();
        table.row([
            Cell::text(&(plain(&member["id"]) + star)),
            Cell::of(&member["state"]).with(tone(&member["state"])),
            Cell::of(&member["connections"]),
            rates.last("connects_per_s"),
            alarming(rates.last("refused_per_s")),
            Cell::number(rates.last_known("cpu_percent"), |percent| format!("{} %", rate(percent))),
            Cell::number(rates.last_known("memory_mb"), |mb| format!("{mb:.0} MB")),
            Cell::text(&rates.sparkline("connects_per_s")),
            Cell::text(&config),
            Cell::of(&member["version"]),
        ]);
    }
    table
}

/// The latest first, with times in UTC as in the log.
fn events(responses: &TopResponses) -> TopTable {
    let mut table = TopTable::new([("UTC", 0), ("INSTANCE", 1), ("LEVEL", 2), ("EVENT", 0)]);
    let today = clock(wall_ms());
    let mut events: Vec<_> = rows(responses.get(TopQuery::Events), "events").collect();
    events.reverse();
    for event in events {
        let at = clock(event["at_ms"].as_u64().unwrap_or(0));
        let is_today = at.get(..10) == today.get(..10);
        let at = if is_today { at.get(11..19) } else { at.get(5..16) };
        let level = event["level"].as_str().filter(|level| *level != "info");
        table.row([
            Cell::text(at.unwrap_or("-")),
            Cell::of(&event["instance"]),
            Cell::text(level.unwrap_or("-")).with(match level {
                Some("error") => Tone::Bad,
                _ => Tone::Warning,
            }),
            Cell::of(&event["text"]),
        ]);
    }
    table
}

fn busiest(responses: &TopResponses) -> TopTable {
    let mut table = TopTable::new([
        ("KIND", 3),
        ("NAME", 0),
        (">CONNECTS", 0),
        (">REFUSED", 0),
        (">BYTES", 2),
        (">PER S", 2),
        ("LAST END", 1),
        (">AGO", 3),
        ("INSTANCE", 4),
    ]);
    let response = responses.get(TopQuery::Busiest);
    let none = || Cell::text("-");
    for client in rows(response, "busiest") {
        let instances: Vec<_> = rows(client, "instances").map(plain).collect();
        let refused = Cell::of(&client["refused"]);
        table.row([
            Cell::text(&plain(&client["kind"]).replace('_', " ")),
            Cell::of(&client["name"]),
            Cell::of(&client["connects"]),
            alarming(refused),
            Cell::number(client["bytes"].as_f64(), |_| bytes(&client["bytes"])),
            none(),
            Cell::of(&client["last_reason"]),
            seconds(&client["last_ago_s"]),
            Cell::text(&instances.join(", ")),
        ]);
    }
    // Live connections of an earlier release.
    for client in rows(response, "clients") {
        let moved = ["from_client_bytes", "to_client_bytes"].map(|key| client[key].as_u64());
        let moved = moved.into_iter().flatten().fold(0, u64::saturating_add);
        let per_s = &client["bytes_per_s"];
        table.row([
            Cell::text("client id"),
            Cell::of(&client["client_id"]),
            none(),
            none(),
            Cell::number(Some(moved as f64), |_| bytes(&moved.into())),
            Cell::number(per_s.as_f64(), |_| bytes(per_s)),
            none(),
            none(),
            Cell::of(&client["instance"]),
        ]);
    }
    table
}

fn orders(responses: &TopResponses) -> TopTable {
    let mut table = TopTable::new([
        ("ORDER", 0),
        ("ON", 0),
        ("POOL", 4),
        (">SINCE", 1),
        (">ENDS IN", 2),
        ("BY", 3),
        ("REASON", 0),
    ]);
    for drain in rows(responses.get(TopQuery::Drains), "drains") {
        table.row([
            Cell::of(&drain["order"]),
            Cell::of(&drain["endpoint"]),
            Cell::of(&drain["pool"]),
            seconds(&drain["age_s"]),
            seconds(&drain["left_s"]),
            Cell::of(&drain["by"]),
            Cell::of(&drain["reason"]),
        ]);
    }
    for ban in rows(responses.get(TopQuery::Bans), "bans") {
        let order = if ban["automatic"] == true { "automatic ban" } else { "ban" };
        table.row([
            Cell::text(order),
            Cell::of(&ban["cidr"]),
            Cell::text("-"),
            seconds(&ban["age_s"]),
            seconds(&ban["left_s"]),
            Cell::of(&ban["by"]),
            Cell::of(&ban["reason"]),
        ]);
    }
    table
}

fn listeners(responses: &TopResponses) -> TopTable {
    let mut table = TopTable::new([
        ("LISTENER", 0),
        ("ADDRESS", 1),
        ("PROTOCOL", 2),
        ("TLS", 3),
        (">CLIENTS", 0),
        (">ACCEPTED", 2),
        ("MOST ENDED BY", 0),
    ]);
    for listener in rows(responses.get(TopQuery::Listeners), "listeners") {
        let closed = listener["closed"].as_object().into_iter().flatten();
        let most = closed.max_by_key(|(_, count)| count.as_u64());
        let most = most.filter(|(_, count)| count.as_u64() > Some(0));
        let most =
            most.map_or_else(|| "-".to_owned(), |(reason, count)| format!("{reason} ({count})"));
        table.row([
            Cell::of(&listener["name"]),
            Cell::of(&listener["bind"]),
            Cell::of(&listener["protocol"]),
            Cell::text(if listener["tls"] == true { "yes" } else { "no" }),
            Cell::of(&listener["open"]),
            Cell::of(&listener["accepted"]),
            Cell::text(&most),
        ]);
    }
    table
}

/// The state of the tier in a line, and whether it is good.
pub(super) fn summary(responses: &TopResponses) -> (String, Tone) {
    let status = responses.get(TopQuery::Status);
    if status.is_null() {
        return ("no answer yet".to_owned(), Tone::Warning);
    }
    let (state, tone) = match (status["ready"].as_bool(), status["phase"].as_str()) {
        (Some(true), _) => ("ready".to_owned(), Tone::Good),
        (_, Some("ready")) => ("NOT READY: a pool has no broker".to_owned(), Tone::Bad),
        _ => (format!("NOT READY: {}", plain(&status["phase"])), Tone::Bad),
    };
    let members = responses.get(TopQuery::Members);
    let clients = rows(members, "members").filter_map(|member| member["connections"].as_u64());
    let (name, count) = (plain(&status["name"]), plain(&status["members"]));
    let clients = clients.fold(0, u64::saturating_add);
    (format!("{name} {state}, members {count}, clients {clients}"), tone)
}

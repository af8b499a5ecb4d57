//! Formats live connections: a table of many, or a detailed report on one client.

use super::cell::{by_address, cell, plain, rows, text};
use super::columns::{Columns, Width};
use crate::close_reason::CloseReason;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use tidegate_wire::mqtt::code_description;
use time::OffsetDateTime;

/// `tidegate clients`: one line per connection, in the order of the response.
pub(crate) fn clients_table(response: &Value, width: Width) -> String {
    let columns = [
        ("CLIENT", Width::Narrow, "client_id"),
        ("ADDRESS", Width::Narrow, "address"),
        ("USER", Width::Wide, "user"),
        ("INSTANCE", Width::Wide, "instance"),
        ("LISTENER", Width::Wide, "listener"),
        ("POOL", Width::Wide, "pool"),
        ("RULE", Width::Wide, "rule"),
        ("TLS", Width::Wide, "tls"),
        ("SESSION", Width::Wide, "session"),
        ("WILL", Width::Wide, "will"),
        ("ENDPOINT", Width::Narrow, "endpoint"),
        (">AGE", Width::Narrow, "age_s"),
        (">QUIET", Width::Wide, "quiet_s"),
        (">IN", Width::Narrow, "from_client_bytes"),
        (">OUT", Width::Narrow, "to_client_bytes"),
        (">PER S", Width::Wide, "bytes_per_s"),
    ];
    let clients = rows(response, "clients");
    let table = Columns::new(&columns, width, &clients, |client, key| match key {
        "client_id" => cut_name(text(client, key), width),
        _ => cell(client, key),
    });
    let out = if clients.is_empty() { "no such clients\n".to_owned() } else { table.print() };
    out + &more_hint(response) + &member_notes(response)
}

fn more_hint(response: &Value) -> String {
    if response["cursor"].is_string() || response["is_cut"] == true {
        return "there are more: `tidegate clients --limit N` shows more of them, and --endpoint or --address fewer\n"
            .to_owned();
    }
    String::new()
}

/// Number of ended connections per client that are shown in full. A client that is closed every second would fill the screen.
const ENDED_SHOWN_MAX: u32 = 2;

/// `tidegate why`: all that is known about each connection. The error says that there is none, and lists the members that did not reply.
pub(crate) fn client_reports(response: &Value) -> Result<String, String> {
    let clients = rows(response, "clients");
    let mut out = String::new();
    let has_conflict = |client: &&&Value| !client["rival"].is_null();
    let conflicts = clients.iter().filter(has_conflict);
    let conflicts: BTreeSet<_> =
        conflicts.map(|client| (name(client), text(client, "rival"))).collect();
    for (id, other_client) in conflicts {
        writeln!(out, "two clients use client id {id}, and the broker closes the one when the other comes: {other_client} is one").ok();
    }
    let (mut ended_counts, mut others) = (BTreeMap::new(), BTreeMap::new());
    for client in &clients {
        let id = name(client);
        let ended_count: &mut u32 = ended_counts.entry(id.clone()).or_default();
        if !client["ended"].is_null() {
            *ended_count += 1;
            if *ended_count > ENDED_SHOWN_MAX {
                let reason = text(&client["ended"], "reason");
                *others.entry((id, reason)).or_insert(0_u32) += 1;
                continue;
            }
        }
        write_report(&mut out, client);
    }
    for ((id, reason), count) in others {
        writeln!(out, "{id}: {count} more before that, ended by {reason}").ok();
    }
    let refused = rows(response, "refused");
    for refusal in &refused {
        refused_line(&mut out, refusal);
    }
    if clients.is_empty() && refused.is_empty() {
        return Err(member_notes(response));
    }
    Ok(out + &more_hint(response) + &member_notes(response))
}

/// A refused source, the reason, and how an operator can change that.
fn refused_line(out: &mut String, refusal: &Value) {
    let [address, instance, listener, reason] =
        ["address", "instance", "listener", "reason"].map(|key| text(refusal, key));
    let times = match refusal["count"].as_u64() {
        Some(1) | None => "once".to_owned(),
        Some(count) => format!("{count} times within {}", cell(refusal, "first_ago_s")),
    };
    let last = cell(refusal, "last_ago_s");
    writeln!(
        out,
        "{address} was refused {times} by listener {listener} on {instance}, last {last} ago: {reason}"
    )
    .ok();
    let remedy = match (refusal["ban"].as_str(), CloseReason::of(&reason)) {
        (Some(ban), _) => {
            format!("`tidegate bans` says why {ban} is banned, `tidegate unban {ban}` ends it")
        }
        (None, Some(CloseReason::Banned)) => "the ban is over".to_owned(),
        (None, reason) => reason.map_or("", CloseReason::remedy).to_owned(),
    };
    line(out, "remedy", &remedy);
}

/// Truncates a name, which clients choose, so that it does not displace the other columns.
pub(super) fn cut_name(id: String, width: Width) -> String {
    const SHOWN: usize = 48;
    if width == Width::Wide || id.chars().count() <= SHOWN {
        return id;
    }
    id.chars().take(SHOWN - 1).chain(['\u{2026}']).collect()
}

fn name(client: &Value) -> String {
    match text(client, "client_id").as_str() {
        "-" => "a client without an id".to_owned(),
        id => id.to_owned(),
    }
}

fn write_report(out: &mut String, client: &Value) {
    let has = |key: &str| !client[key].is_null();
    let id = name(client);
    let (address, instance) = (text(client, "address"), text(client, "instance"));
    let (listener, age) = (text(client, "listener"), cell(client, "age_s"));
    writeln!(out, "{id} from {address}, on {instance} by listener {listener}, for {age}").ok();
    let mut facts = Vec::new();
    for (key, name) in [
        ("protocol", "MQTT"),
        ("tls", ""),
        ("user", "user"),
        ("common_name", "certificate"),
        ("server_name", "asked for"),
    ] {
        if has(key) {
            facts.push(format!("{name} {}", text(client, key)).trim().to_owned());
        }
    }
    for (key, usual, noun) in [("session", "clean", "session"), ("will", "none", "will")] {
        let value = text(client, key);
        if has(key) && value != usual {
            facts.push(format!("{value} {noun}"));
        }
    }
    line(out, "client", &facts.join(", "));
    let tried: Vec<_> = rows(client, "tried").into_iter().map(plain).collect();
    line(out, "tried", &tried.join(", "));
    if has("endpoint") {
        let (endpoint, pool) = (text(client, "endpoint"), text(client, "pool"));
        let joined = client["join_ms"].as_u64().unwrap_or(0);
        line(out, "broker", &format!("{endpoint} of pool {pool}, answered after {joined} ms"));
        if has("rule") {
            line(out, "rule", &text(client, "rule"));
        }
        if has("instead_of") {
            let own = text(client, "instead_of");
            line(out, "pool", &format!("{pool} is the fallback of {own}, which took no clients"));
        }
        line(out, "why", &text(client, "why"));
    } else if has("protocol") && !has("ended") {
        line(out, "broker", "none has accepted it yet; `tidegate pools` shows their state");
    }
    if client["ended"].is_null() {
        let quiet = cell(client, "quiet_s");
        let keep_alive = match client["keep_alive_s"].as_u64() {
            Some(seconds) if seconds > 0 => format!(", keep-alive {seconds} s"),
            _ => String::new(),
        };
        line(out, "quiet", &format!("for {quiet}{keep_alive}"));
    } else {
        line(out, "ended", &ending(client));
        let reason = CloseReason::of(&text(&client["ended"], "reason"));
        let refusal = reason.filter(|reason| reason.is_refusal());
        line(out, "remedy", refusal.map_or("", CloseReason::remedy));
        if client["ended"]["will_in_s"].is_u64() {
            let rest = cell(&client["ended"], "will_in_s");
            line(
                out,
                "will",
                &format!("held: its broker publishes it in {rest}, unless the client comes back"),
            );
        }
    }
    let (from, to) = (&client["from_client_bytes"], &client["to_client_bytes"]);
    if from.as_u64() == Some(0) && to.as_u64() == Some(0) {
        return;
    }
    let rate = bytes(&client["bytes_per_s"]);
    let moved = format!("{} from it, {} to it, {rate} a second", bytes(from), bytes(to));
    line(out, "bytes", &moved);
}

fn ending(client: &Value) -> String {
    let ended = &client["ended"];
    let mut how = format!("{} ago: {}", cell(ended, "ago_s"), text(ended, "reason"));
    let code = client["connack"].as_u64();
    if let Some(code) = code.and_then(|code| u8::try_from(code).ok()) {
        write!(how, ", CONNACK 0x{code:02x} {}", code_description(code)).ok();
    }
    if !ended["error"].is_null() {
        write!(how, ", {}", text(ended, "error")).ok();
    }
    how
}

fn line(out: &mut String, name: &str, what: &str) {
    if !what.is_empty() {
        writeln!(out, "  {name:<8}{what}").ok();
    }
}

/// `tidegate kick`: the number of closed connections, and the members that did not reply.
pub(crate) fn kick_lines(response: &Value) -> String {
    let count = response["connections"].as_u64().unwrap_or(0);
    let mut members = rows(response, "members");
    members.retain(|member| member["connections"].as_u64().unwrap_or(0) > 0);
    let on: Vec<_> = members.iter().map(|member| text(member, "member")).collect();
    let summary = match count {
        0 => "no matching connections\n".to_owned(),
        1 => format!("1 connection is being closed, on {}\n", on.join(", ")),
        _ => format!("{count} connections are being closed, on {}\n", on.join(", ")),
    };
    summary + &member_notes(response)
}

/// `tidegate events`: one line in UTC per event not yet `printed`, and the members that did not reply, once.
pub(crate) fn event_lines(response: &Value, printed: &mut PrintedEvents) -> String {
    let mut out = String::new();
    for event in printed.filter_new(response) {
        let instance = text(event, "instance");
        let at = clock(event["at_ms"].as_u64().unwrap_or(0));
        let level = match text(event, "level").as_str() {
            "info" => String::new(),
            level => format!("{} ", level.to_uppercase()),
        };
        writeln!(out, "{at}  {instance}  {level}{}", text(event, "text")).ok();
    }
    for member in rows(response, "members") {
        let name = text(member, "member");
        let is_unresponsive = member["answered"] == false;
        if is_unresponsive && printed.events.insert((name.clone(), u64::MAX, 0)) {
            writeln!(out, "{name} has not answered").ok();
        }
        if member["is_cut"] == true {
            writeln!(out, "the response of {name} was truncated: query it directly with --admin")
                .ok();
        }
    }
    out
}

/// Events already printed, by instance, number and time: numbers start again when an instance restarts.
#[derive(Debug, Default)]
pub(crate) struct PrintedEvents {
    events: BTreeSet<(String, u64, u64)>,
}

impl PrintedEvents {
    /// Returns the events that no earlier response contained, and remembers them.
    pub(crate) fn filter_new<'a>(&mut self, response: &'a Value) -> Vec<&'a Value> {
        let number = |event: &Value, key: &str| event[key].as_u64().unwrap_or(0);
        let mut events = rows(response, "events");
        events.retain(|event| {
            let (count, at_ms) = (number(event, "number"), number(event, "at_ms"));
            self.events.insert((text(event, "instance"), count, at_ms))
        });
        events
    }

    /// The time of the latest event, in Unix milliseconds.
    pub(crate) fn latest_ms(&self) -> u64 {
        self.events.iter().map(|(_, _, at_ms)| *at_ms).max().unwrap_or(0)
    }
}

/// Formats Unix milliseconds as `2026-11-23 20:41:48.348`.
pub(crate) fn clock(unix_ms: u64) -> String {
    let seconds = i64::try_from(unix_ms / 1000).unwrap_or(i64::MAX);
    let Ok(at) = OffsetDateTime::from_unix_timestamp(seconds) else {
        return format!("second {seconds}");
    };
    let (hours, minutes, seconds) = at.to_hms();
    let (date, ms) = (at.date(), unix_ms % 1000);
    format!("{date} {hours:02}:{minutes:02}:{seconds:02}.{ms:03}")
}

/// Members that did not reply, or whose response was cut.
fn member_notes(response: &Value) -> String {
    let mut members = rows(response, "members");
    members.sort_by_key(|member| by_address(&member["member"]));
    let mut out = String::new();
    for member in members {
        let name = text(member, "member");
        if member["answered"] == false {
            writeln!(out, "{name} has not answered").ok();
        } else if member["is_cut"] == true {
            writeln!(out, "the response of {name} was truncated: query it directly with --admin")
                .ok();
        }
    }
    out
}

/// In the largest unit that leaves at least one digit before the decimal point.
pub(crate) fn bytes(value: &Value) -> String {
    const UNITS: [&str; 5] = ["B", "KB", "MB", "GB", "TB"];
    let Some(mut amount) = value.as_f64() else {
        return plain(value);
    };
    let mut unit = 0;
    while amount >= 999.5 && unit + 1 < UNITS.len() {
        amount /= 1000.0;
        unit += 1;
    }
    let digits = usize::from(unit > 0 && amount < 99.95);
    format!("{amount:.digits$} {}", UNITS[unit])
}

/// `tidegate clients --sort connects`
pub(crate) fn busiest_table(response: &Value, width: Width) -> String {
    let columns = [
        ("WHO", Width::Narrow, "kind"),
        ("", Width::Narrow, "name"),
        (">CONNECTS", Width::Narrow, "connects"),
        (">REFUSED", Width::Narrow, "refused"),
        ("LAST END", Width::Narrow, "last_reason"),
        (">AGO", Width::Narrow, "last_ago_s"),
        (">BYTES", Width::Wide, "bytes"),
        ("INSTANCES", Width::Wide, "instances"),
    ];
    let all = rows(response, "busiest");
    let table = Columns::new(&columns, width, &all, |one, key| match key {
        "kind" => text(one, key).replace('_', " "),
        "name" => cut_name(text(one, key), width),
        "instances" => rows(one, key).into_iter().map(plain).collect::<Vec<_>>().join(", "),
        _ => cell(one, key),
    });
    if all.is_empty() {
        return "no connection ended or was refused in the last 10 minutes\n".to_owned();
    }
    table.print()
}

#[cfg(test)]
mod tests {
    use crate::cli::output::clients::*;
    use serde_json::json;

    #[test]
    fn amounts_are_short_and_no_unit_overflows() {
        for (amount, expected) in [
            (0, "0 B"),
            (999, "999 B"),
            (1000, "1.0 KB"),
            (99_960, "100 KB"),
            (999_600, "1.0 MB"),
            (u64::MAX, "18446744 TB"),
        ] {
            assert_eq!(bytes(&json!(amount)), expected);
        }
    }

    #[test]
    fn a_report_shows_how_a_client_ended_and_unresponsive_members() {
        let client = json!({
            "instance": "lb-2", "client_id": "meter-7", "address": "10.0.0.5:40000", "user": "meter", "protocol": "5.0",
            "tls": "TLSv1.3", "listener": "mqtts", "pool": "emqx", "endpoint": "10.0.1.2:1883",
            "why": "least_connections: 12 connections there, 12.3 on average", "tried": ["10.0.1.1:1883:connack_timeout"],
            "join_ms": 2, "age_s": 75, "from_client_bytes": 1200, "to_client_bytes": 4, "bytes_per_s": 16, "quiet_s": 1,
            "keep_alive_s": 60, "connack": 135, "ended": { "reason": "connect_refused", "error": null, "ago_s": 3 },
        });
        let mut response =
            json!({ "clients": [client], "members": [{ "member": "lb-3", "answered": false }] });
        assert_eq!(
            client_reports(&response).unwrap(),
            "meter-7 from 10.0.0.5:40000, on lb-2 by listener mqtts, for 1 min 15 s\n  \
             client  MQTT 5.0, TLSv1.3, user meter\n  \
             tried   10.0.1.1:1883:connack_timeout\n  \
             broker  10.0.1.2:1883 of pool emqx, answered after 2 ms\n  \
             why     least_connections: 12 connections there, 12.3 on average\n  \
             ended   3 s ago: connect_refused, CONNACK 0x87 not authorized\n  \
             remedy  Check credentials and bans at the broker.\n  \
             bytes   1.2 KB from it, 4 B to it, 16 B a second\n\
             lb-3 has not answered\n"
        );
        let table = clients_table(&response, Width::Narrow);
        assert!(
            table.contains("meter-7  10.0.0.5:40000  10.0.1.2:1883  1 min 15 s  1.2 KB  4 B"),
            "{table}"
        );
        let mut conflicting = response["clients"][0].clone();
        conflicting["rival"] = "10.0.0.6:40000 on lb-3".into();
        response["clients"] = vec![conflicting; 9].into();
        let output = client_reports(&response).unwrap();
        let first = "two clients use client id meter-7, and the broker closes the one when the other comes: \
                     10.0.0.6:40000 on lb-3 is one\n";
        assert!(output.starts_with(first), "{output}");
        let others = "meter-7: 7 more before that, ended by connect_refused\n";
        assert!(output.contains(others), "{output}");
        assert_eq!(output.matches("on lb-2").count(), 2, "{output}");
        response["clients"] = json!([]);
        response["refused"] = json!([
            { "instance": "lb-1", "address": "10.0.0.5", "listener": "mqtt", "reason": "banned", "count": 12, "first_ago_s": 75, "last_ago_s": 3,
              "ban": "10.0.0.0/24" },
            { "instance": "lb-2", "address": "10.0.0.5", "listener": "mqtt", "reason": "source_rate", "count": 1, "first_ago_s": 80,
              "last_ago_s": 80, "ban": null },
        ]);
        assert_eq!(
            client_reports(&response).unwrap(),
            "10.0.0.5 was refused 12 times within 1 min 15 s by listener mqtt on lb-1, last 3 s ago: banned\n  \
             remedy  `tidegate bans` says why 10.0.0.0/24 is banned, `tidegate unban 10.0.0.0/24` ends it\n\
             10.0.0.5 was refused once by listener mqtt on lb-2, last 1 min 20 s ago: source_rate\n  \
             remedy  Check for a device that reconnects in a loop. The limit is `source` of the listener.\n\
             lb-3 has not answered\n"
        );
        response["refused"] = json!([]);
        assert_eq!(client_reports(&response), Err("lb-3 has not answered\n".to_owned()));
        assert_eq!(
            clients_table(&response, Width::Wide),
            "no such clients\nlb-3 has not answered\n"
        );
    }

    #[test]
    fn a_client_without_a_broker_is_shown_as_waiting_until_it_ends() {
        let mut response = json!({ "clients": [{ "client_id": "meter-7", "protocol": "5.0" }] });
        let waits = "broker  none has accepted it yet";
        assert!(client_reports(&response).unwrap().contains(waits));
        response["clients"][0]["ended"] = json!({ "reason": "client_gone" });
        assert!(!client_reports(&response).unwrap().contains(waits));
    }

    #[test]
    fn events_are_printed_once_with_a_readable_time() {
        let event = |number: u64, at_ms: u64, level: &str| json!({ "instance": "a", "number": number, "at_ms": at_ms, "level": level, "text": "x y=1" });
        let mut response = json!({ "events": [event(1, 1_709_210_096_789, "info")], "members": [{ "member": "b", "answered": false }] });
        let mut printed = PrintedEvents::default();
        assert_eq!(
            event_lines(&response, &mut printed),
            "2024-02-29 12:34:56.789  a  x y=1\nb has not answered\n"
        );
        // The same number at another time is an event after a restart.
        response["events"] = json!([event(1, 1_709_210_096_789, "info"), event(1, 0, "warn")]);
        assert_eq!(
            event_lines(&response, &mut printed),
            "1970-01-01 00:00:00.000  a  WARN x y=1\n"
        );
    }

    #[test]
    fn a_kick_prints_the_count_and_the_members() {
        let member = |name: &str, connections: u64| json!({ "member": name, "answered": true, "connections": connections });
        let response = json!({ "connections": 3, "members": [member("a", 1), member("b", 2), member("c", 0)] });
        assert_eq!(kick_lines(&response), "3 connections are being closed, on a, b\n");
        assert_eq!(kick_lines(&json!({ "connections": 0 })), "no matching connections\n");
    }

    #[test]
    fn the_wide_table_of_the_busiest_shows_bytes_with_a_unit() {
        let client = serde_json::json!({ "kind": "client_id", "name": "loop", "bytes": 20_321 });
        let table = busiest_table(&serde_json::json!({ "busiest": [client] }), Width::Wide);
        assert!(table.contains("20.3 KB"), "{table}");
    }
}

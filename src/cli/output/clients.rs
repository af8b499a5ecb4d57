//! Formats live connections and events: a table of many, or a detailed report on one client.

use super::cell::{ban_option, by_address, bytes, listed, optional, plain, span, warning_lines};
use super::columns::{Columns, Width};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use tidegate_api::clients::{ClientView, ClientsView, EndView, MemoryView, RefusalView};
use tidegate_api::events::{EventView, EventsView};
use tidegate_api::members::AnsweredView;
use tidegate_api::orders::{KickView, MemberCountView};
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::sort::SharedSort as _;
use tidegate_wire::mqtt::code_description;
use time::OffsetDateTime;

/// `tidegate clients`: one line per connection, in the order of the response.
pub(crate) fn clients_table(response: &ClientsView, width: Width) -> String {
    let has_rates = response.clients.iter().any(|one| one.rate_span_ms.is_some());
    let table = Columns::new(&response.clients, width)
        .column("CLIENT", |one| cut_name(plain(&one.client_id), width))
        .column("ADDRESS", |one| plain(&one.address))
        .wide("USER", |one| optional(one.user.as_ref()))
        .wide("INSTANCE", |one| plain(&one.instance))
        .wide("LISTENER", |one| plain(&one.listener))
        .wide("POOL", |one| plain(&one.pool))
        .wide("RULE", |one| optional(one.rule.as_ref()))
        .wide("TLS", |one| optional(one.tls.as_ref()))
        .wide("SESSION", |one| optional(one.session.as_ref()))
        .wide("WILL", |one| optional(one.will.as_ref()))
        .column("BROKER", |one| optional(one.endpoint))
        .column(">AGE", |one| span(one.age_s))
        .wide(">QUIET", |one| span(one.quiet_s))
        .column(">IN", |one| bytes(one.from_client_bytes))
        .column(">OUT", |one| bytes(one.to_client_bytes))
        .column_if(has_rates || width == Width::Wide, ">PER S", traffic);
    let out =
        if response.clients.is_empty() { "no such clients\n".to_owned() } else { table.print() };
    out + more_hint(response) + &member_notes(&response.members)
}

/// A client's bytes per second. An average over the whole connection is marked.
pub(crate) fn traffic(client: &ClientView) -> String {
    bytes(client.bytes_per_s) + if client.rate_span_ms.is_some() { "" } else { " avg" }
}

/// `tidegate clients --sort connects`
pub(crate) fn busiest_table(response: &ClientsView, width: Width) -> String {
    if response.busiest.is_empty() {
        return "no connection ended or was refused in the last 10 minutes\n".to_owned();
    }
    Columns::new(&response.busiest, width)
        .column("WHO", |one| plain(&one.kind).replace('_', " "))
        .column("", |one| cut_name(plain(&one.name), width))
        .column(">CONNECTS", |one| plain(&one.connects))
        .column(">REFUSED", |one| plain(&one.refused))
        .column("LAST END", |one| plain(&one.last_reason))
        .column(">AGO", |one| span(one.last_ago_s))
        .wide(">BYTES", |one| bytes(one.bytes))
        .wide("INSTANCES", |one| listed(&one.instances))
        .print()
}

const fn more_hint(response: &ClientsView) -> &'static str {
    if response.cursor.is_some() || response.is_cut {
        return "there are more: `tidegate clients --limit N` shows more of them, and --endpoint or --address fewer\n";
    }
    ""
}

/// Number of ended connections per client and reason that are shown in full. A client that is
/// closed every second would fill the screen, so the others get one line each.
const ENDED_SHOWN_MAX: usize = 2;

/// `tidegate why`: all that is known about each connection and each refusal.
pub(crate) fn client_reports(response: &ClientsView) -> String {
    let mut out = String::new();
    let conflict = |client: &ClientView| Some((name(client), plain(client.rival.as_ref()?)));
    let conflicts: BTreeSet<_> = response.clients.iter().filter_map(conflict).collect();
    for (id, other_client) in conflicts {
        writeln!(out, "two clients use client id {id}, and the broker closes the one when the other comes: {other_client} is one").ok();
    }
    let mut ends = BTreeMap::<_, Vec<(&EndView, u64)>>::new();
    let mut explained = BTreeSet::new();
    for client in &response.clients {
        if let Some(ended) = &client.ended {
            let alike = ends.entry((name_or_certificate(client), &ended.reason)).or_default();
            alike.push((ended, client.age_s));
            if alike.len() > ENDED_SHOWN_MAX {
                continue;
            }
        }
        write_report(&mut out, client, &mut explained);
    }
    for ((name, reason), alike) in ends {
        if let Some(others @ [_, ..]) = alike.get(ENDED_SHOWN_MAX..) {
            let (count, reason) = (others.len(), plain(reason));
            writeln!(out, "{name}: {count} more before that, ended by {reason}").ok();
            for (ended, age_s) in others {
                let when = moment(ended.at_ms, ended.ago_s);
                line(&mut out, "ended", &format!("{when}, after {}", span(*age_s)));
            }
        }
    }
    for refusal in &response.refused {
        refused_line(&mut out, refusal, &mut explained);
    }
    // A member would not show more if it were queried directly.
    let silent = response.members.iter().filter(|member| !member.answered);
    out + rest_hint(response)
        + &memory_notes(&response.memory)
        + &member_notes(&silent.cloned().collect::<Vec<_>>())
}

/// `tidegate why ID`, for a device without an open connection: under which name its failed handshakes
/// are. Without that, a device whose certificate has expired would show only its last good ends.
pub(crate) fn certificate_hint(response: &ClientsView, asked: &str) -> String {
    let is_gone = |client: &ClientView| client.client_id == asked && client.ended.is_some();
    let common_name = response.clients.iter().find_map(|client| client.common_name.as_deref());
    match common_name {
        Some(name) if name != asked && response.clients.iter().all(is_gone) => format!(
            "no open connection of {} was found; a failed TLS handshake has no client id, so also ask for its certificate {}\n",
            plain(asked),
            plain(name)
        ),
        _ => String::new(),
    }
}

/// Since when all instances remember ended connections.
pub(crate) fn memory_notes(memory: &[MemoryView]) -> String {
    let mut out = String::new();
    if let Some(since_ms) = memory.iter().filter_map(|one| one.since_ms).max() {
        write!(out, "ended connections are remembered since {}", time_of_day(since_ms)).ok();
        let frequent_ms = memory.iter().filter_map(|one| one.frequent_since_ms).max();
        if let Some(frequent_ms) = frequent_ms.filter(|frequent_ms| *frequent_ms > since_ms) {
            write!(
                out,
                ", frequent ones of a client or address since {}",
                time_of_day(frequent_ms)
            )
            .ok();
        }
        out.push_str("; the access log has earlier ones\n");
    }
    out
}

/// Formats Unix milliseconds as `2026-11-23 20:41:48 UTC`.
fn time_of_day(unix_ms: u64) -> String {
    format!("{} UTC", clock(unix_ms).split('.').next().unwrap_or_default())
}

/// When something has happened: the time of day if it is known, and how long ago that is.
fn moment(at_ms: Option<u64>, ago_s: u64) -> String {
    let at = at_ms.map(|at_ms| time_of_day(at_ms) + ", ").unwrap_or_default();
    format!("{at}{} ago", span(ago_s))
}

/// Where the connections are that `why` has no room for. Open ones come first, and `tidegate
/// clients` lists only those.
fn rest_hint(response: &ClientsView) -> &'static str {
    if !response.is_cut && response.cursor.is_none() {
        ""
    } else if response.clients.iter().all(|client| client.ended.is_none()) {
        "more are connected: `tidegate clients --address ADDRESS --limit N` lists them\n"
    } else {
        "more connections have ended, which are only in the access log\n"
    }
}

/// The close reasons whose remedy a response has given.
type Explained = BTreeSet<&'static str>;

/// The remedy for a close reason. Empty if the output has explained that reason already.
fn remedy_once(reason: CloseReason, explained: &mut Explained) -> &'static str {
    if explained.insert(reason.label()) { reason.remedy() } else { "" }
}

/// A refused source, the reason, and how an operator can change that.
fn refused_line(out: &mut String, refusal: &RefusalView, explained: &mut Explained) {
    let (address, reason) = (plain(&refusal.address), plain(&refusal.reason));
    let (listener, instance) = (plain(&refusal.listener), plain(&refusal.instance));
    let times = match refusal.count {
        0 | 1 => "once".to_owned(),
        count => format!("{count} times within {}", span(refusal.first_ago_s)),
    };
    let last = moment(refusal.last_at_ms, refusal.last_ago_s);
    writeln!(
        out,
        "{address} was refused {times} by listener {listener} on {instance}, last {last}: {reason}"
    )
    .ok();
    let remedy = match (&refusal.ban, CloseReason::of(&reason)) {
        (Some(ban), _) => {
            format!("`tidegate bans` says why {ban} is banned, `tidegate unban {ban}` ends it")
        }
        (None, Some(CloseReason::Banned)) => "the ban is over".to_owned(),
        (None, reason) => reason.map_or("", |reason| remedy_once(reason, explained)).to_owned(),
    };
    line(out, "remedy", &remedy);
}

/// Truncates a name, which clients choose, so that it does not displace the other columns.
fn cut_name(id: String, width: Width) -> String {
    const SHOWN: usize = 48;
    if width == Width::Wide || id.chars().count() <= SHOWN {
        return id;
    }
    id.chars().take(SHOWN - 1).chain(['\u{2026}']).collect()
}

fn name(client: &ClientView) -> String {
    match plain(&client.client_id).as_str() {
        "-" => "a client without an id".to_owned(),
        id => id.to_owned(),
    }
}

/// Tells apart the clients that did not get to send an id.
fn name_or_certificate(client: &ClientView) -> String {
    match (&client.unverified_common_name, &client.common_name) {
        (Some(refused), _) => format!("unverified certificate {}", plain(refused)),
        (None, Some(verified)) if client.client_id.is_empty() => {
            format!("certificate {}", plain(verified))
        }
        (None, _) => name(client),
    }
}

fn write_report(out: &mut String, client: &ClientView, explained: &mut Explained) {
    let id = name(client);
    let (address, instance) = (plain(&client.address), plain(&client.instance));
    let (listener, age) = (plain(&client.listener), span(client.age_s));
    writeln!(out, "{id} from {address}, on {instance} by listener {listener}, for {age}").ok();
    line(out, "client", &facts(client).join(", "));
    if let Some(option) = client.ban.as_ref().map(ban_option) {
        line(out, "ban", &format!("`tidegate bans` says why, `tidegate unban {option}` ends it"));
        explained.insert(CloseReason::Banned.label());
    }
    line(out, "tried", &listed(&client.tried));
    if let Some(endpoint) = client.endpoint {
        let (pool, joined) = (plain(&client.pool), client.join_ms);
        line(out, "broker", &format!("{endpoint} of pool {pool}, answered after {joined} ms"));
        if let Some(rule) = &client.rule {
            line(out, "rule", &plain(rule));
        }
        if let Some(own) = client.instead_of.as_ref().map(plain) {
            line(out, "pool", &format!("{pool} is the fallback of {own}, which took no clients"));
        }
        line(out, "why", &optional(client.why.as_ref()));
        if let Some(split) = &client.split {
            line(out, "split", &plain(split));
        }
    } else if client.protocol.is_some() && client.ended.is_none() {
        line(out, "broker", "none has accepted it yet; `tidegate pools` shows their state");
    }
    line(out, "began", &client.began_at_ms.map(time_of_day).unwrap_or_default());
    if let Some(ended) = &client.ended {
        let since = client.last_byte_at_ms.map(|at_ms| format!("since {}", time_of_day(at_ms)));
        line(out, "quiet", &since.unwrap_or_default());
        write_end(out, ended, client.connack, explained);
    } else {
        let keep_alive = match client.keep_alive_s {
            0 => String::new(),
            seconds => format!(", keep-alive {seconds} s"),
        };
        line(out, "quiet", &format!("for {}{keep_alive}", span(client.quiet_s)));
        if client.stalled {
            line(out, "stalled", "messages wait for it, and it does not read them");
        }
    }
    let (from, to) = (client.from_client_bytes, client.to_client_bytes);
    if from > 0 || to > 0 {
        let [from, to, rate] = [from, to, client.bytes_per_s].map(bytes);
        line(out, "bytes", &format!("{from} from it, {to} to it, {rate} a second on average"));
    }
}

/// What the client said about itself.
fn facts(client: &ClientView) -> Vec<String> {
    let mut facts = Vec::new();
    for (name, value) in [
        ("MQTT", client.protocol.as_deref()),
        ("", client.tls.as_deref()),
        ("user", client.user.as_deref()),
        ("certificate", client.common_name.as_deref()),
        ("serial", client.serial.as_deref()),
        ("unverified certificate", client.unverified_common_name.as_deref()),
        ("unverified serial", client.unverified_serial.as_deref()),
        ("asked for", client.server_name.as_deref()),
    ] {
        facts.extend(value.map(|value| format!("{name} {}", plain(value)).trim().to_owned()));
    }
    for (value, usual, noun) in
        [(&client.session, "clean", "session"), (&client.will, "none", "will")]
    {
        let unusual = value.as_deref().filter(|value| *value != usual);
        facts.extend(unusual.map(|value| format!("{} {noun}", plain(value))));
    }
    facts
}

fn write_end(out: &mut String, ended: &EndView, connack: Option<u8>, explained: &mut Explained) {
    let mut how = format!("{}: {}", moment(ended.at_ms, ended.ago_s), plain(&ended.reason));
    if let Some(code) = connack {
        write!(how, ", CONNACK 0x{code:02x} {}", code_description(code)).ok();
    }
    if let Some(error) = &ended.error {
        write!(how, ", {}", plain(error)).ok();
    }
    line(out, "ended", &how);
    let has_remedy =
        |reason: &CloseReason| reason.is_refusal() || *reason == CloseReason::SlowConsumer;
    if let Some(reason) = CloseReason::of(&ended.reason).filter(has_remedy) {
        let remedy = remedy_once(reason, explained);
        // Its remedy only leads to the error, which stands above.
        if reason != CloseReason::TlsFailed || ended.error.is_none() {
            line(out, "remedy", remedy);
        }
    }
    if let Some(rest) = ended.will_in_s.map(span) {
        let text = format!("held: its broker publishes it in {rest}, unless the client comes back");
        line(out, "will", &text);
    }
}

fn line(out: &mut String, name: &str, what: &str) {
    if !what.is_empty() {
        writeln!(out, "  {name:<8}{what}").ok();
    }
}

/// `tidegate kick`: the number of closed connections, and the members that did not reply.
pub(crate) fn kick_lines(response: &KickView) -> String {
    closed_lines(response.connections, &response.members) + &warning_lines(&response.warnings)
}

pub(super) fn closed_lines(count: u64, members: &[MemberCountView]) -> String {
    let on = members.iter().filter(|member| member.connections > 0);
    let on = on.map(|member| plain(&member.member)).collect::<Vec<_>>().join(", ");
    let summary = match count {
        0 => "no matching connections\n".to_owned(),
        1 => format!("1 connection is being closed, on {on}\n"),
        _ => format!("{count} connections are being closed, on {on}\n"),
    };
    let answered = |one: &MemberCountView| AnsweredView {
        member: one.member.clone(),
        answered: one.answered,
        is_cut: false,
    };
    summary + &member_notes(&members.iter().map(answered).collect::<Vec<_>>())
}

/// `tidegate events`: one line in UTC per event not yet `printed`, and the members that did not
/// reply, once.
pub(crate) fn event_lines(response: &EventsView, printed: &mut PrintedEvents) -> String {
    let mut out = String::new();
    for EventView { event, instance } in
        response.events.iter().filter(|event| printed.insert(event))
    {
        let level = match event.level.as_str() {
            "info" => String::new(),
            level => format!("{} ", plain(level).to_uppercase()),
        };
        writeln!(out, "{}  {}  {level}{}", clock(event.at_ms), plain(instance), plain(&event.text))
            .ok();
    }
    for member in &response.members {
        let name = plain(&member.member);
        if !member.answered && printed.events.insert((name.clone(), u64::MAX, 0)) {
            writeln!(out, "{name} has not answered").ok();
        }
        if member.is_cut {
            writeln!(out, "the response of {name} was truncated: query it directly with --admin")
                .ok();
        }
    }
    out
}

/// Events already printed, by instance, number and time: numbers start again when an instance
/// restarts.
#[derive(Debug, Default)]
pub(crate) struct PrintedEvents {
    events: BTreeSet<(String, u64, u64)>,
}

impl PrintedEvents {
    /// Remembers an event. Returns whether it is new.
    pub(crate) fn insert(&mut self, view: &EventView) -> bool {
        self.events.insert((view.instance.clone(), view.event.number, view.event.at_ms))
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
pub(crate) fn member_notes(members: &[AnsweredView]) -> String {
    let mut members = Vec::from_iter(members);
    members.order_by_key(|member| by_address(&member.member));
    let mut out = String::new();
    for member in members {
        let name = plain(&member.member);
        if !member.answered {
            writeln!(out, "{name} has not answered").ok();
        } else if member.is_cut {
            writeln!(out, "the response of {name} was truncated: query it directly with --admin")
                .ok();
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use crate::cli::output::clients::*;
    use crate::cli::output::view;
    use serde_json::json;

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
            client_reports(&view(&response)),
            "meter-7 from 10.0.0.5:40000, on lb-2 by listener mqtts, for 1 min 15 s\n  \
             client  MQTT 5.0, TLSv1.3, user meter\n  \
             tried   10.0.1.1:1883:connack_timeout\n  \
             broker  10.0.1.2:1883 of pool emqx, answered after 2 ms\n  \
             why     least_connections: 12 connections there, 12.3 on average\n  \
             ended   3 s ago: connect_refused, CONNACK 0x87 not authorized\n  \
             remedy  Check credentials, bans and any WebSocket path at the broker.\n  \
             bytes   1.2 KB from it, 4 B to it, 16 B a second on average\n\
             lb-3 has not answered\n"
        );
        let table = clients_table(&view(&response), Width::Narrow);
        assert!(
            table.contains("meter-7  10.0.0.5:40000  10.0.1.2:1883  1 min 15 s  1.2 KB  4 B"),
            "{table}"
        );
        let mut conflicting = response["clients"][0].clone();
        conflicting["rival"] = "10.0.0.6:40000 on lb-3".into();
        response["clients"] = vec![conflicting; 9].into();
        let output = client_reports(&view(&response));
        let first = "two clients use client id meter-7, and the broker closes the one when the other comes: \
                     10.0.0.6:40000 on lb-3 is one\n";
        assert!(output.starts_with(first), "{output}");
        let others = "meter-7: 7 more before that, ended by connect_refused\n  ended   3 s ago, ";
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
            client_reports(&view(&response)),
            "10.0.0.5 was refused 12 times within 1 min 15 s by listener mqtt on lb-1, last 3 s ago: banned\n  \
             remedy  `tidegate bans` says why 10.0.0.0/24 is banned, `tidegate unban 10.0.0.0/24` ends it\n\
             10.0.0.5 was refused once by listener mqtt on lb-2, last 1 min 20 s ago: source_rate\n  \
             remedy  Check for a device that reconnects in a loop. The limit is `source` of the listener.\n\
             lb-3 has not answered\n"
        );
        response["refused"] = json!([]);
        assert_eq!(client_reports(&view(&response)), "lb-3 has not answered\n");
        assert_eq!(
            clients_table(&view(&response), Width::Wide),
            "no such clients\nlb-3 has not answered\n"
        );
    }

    #[test]
    fn a_report_has_times_of_day_and_says_how_far_back_it_reaches() {
        const NOON_MS: u64 = 1_709_208_000_000;
        let end = |reason: &str, second: u64| {
            let ended =
                json!({ "reason": reason, "ago_s": 60 - second, "at_ms": NOON_MS + 1000 * second });
            json!({ "client_id": "a", "began_at_ms": NOON_MS, "age_s": 9, "ended": ended })
        };
        let mut clients: Vec<_> = (10..15).rev().map(|second| end("no_endpoint", second)).collect();
        clients.push(end("endpoint_closed", 5));
        let memory = json!([
            { "instance": "lb-1", "since_ms": NOON_MS - 5000, "frequent_since_ms": NOON_MS + 2000 },
            { "instance": "lb-2", "since_ms": NOON_MS },
            { "instance": "lb-3", "since_ms": null },
        ]);
        let text = client_reports(&view(&json!({ "clients": clients, "memory": memory })));
        let last_lines = "  began   2024-02-29 12:00:00 UTC\n  \
            ended   2024-02-29 12:00:05 UTC, 55 s ago: endpoint_closed\n\
            a: 3 more before that, ended by no_endpoint\n  \
            ended   2024-02-29 12:00:12 UTC, 48 s ago, after 9 s\n  \
            ended   2024-02-29 12:00:11 UTC, 49 s ago, after 9 s\n  \
            ended   2024-02-29 12:00:10 UTC, 50 s ago, after 9 s\n\
            ended connections are remembered since 2024-02-29 12:00:00 UTC, frequent ones of a client or address \
            since 2024-02-29 12:00:02 UTC; the access log has earlier ones\n";
        assert!(text.ends_with(last_lines), "{text}");
    }

    #[test]
    fn each_refused_certificate_of_an_address_is_shown_as_unverified_text() {
        let refused = |name: &str| json!({ "unverified_common_name": name, "unverified_serial": "7A", "ended": { "reason": "tls_failed" } });
        let clients = ["a", "a", "a", "b\u{202e}"].map(refused);
        let text = client_reports(&view(&json!({ "clients": clients })));
        assert!(
            text.contains("unverified certificate b\u{fffd}, unverified serial 7A\n"),
            "{text}"
        );
        assert!(text.contains("unverified certificate a: 1 more before that"), "{text}");
    }

    #[test]
    fn a_table_with_current_rates_shows_them_and_marks_averages() {
        let clients =
            json!([{ "bytes_per_s": 24_000, "rate_span_ms": 1000 }, { "bytes_per_s": 9 }]);
        let table = clients_table(&view(&json!({ "clients": clients })), Width::Narrow);
        for end in ["PER S\n", "24.0 KB\n", "9 B avg\n"] {
            assert!(table.contains(end), "{table}");
        }
    }

    #[test]
    fn a_client_without_a_broker_is_shown_as_waiting_until_it_ends() {
        let mut response = json!({ "clients": [{ "client_id": "meter-7", "protocol": "5.0" }] });
        let waits = "broker  none has accepted it yet";
        assert!(client_reports(&view(&response)).contains(waits));
        response["clients"][0]["ended"] = json!({ "reason": "client_gone" });
        assert!(!client_reports(&view(&response)).contains(waits));
    }

    #[test]
    fn events_are_printed_once_with_a_readable_time() {
        let event = |number: u64, at_ms: u64, level: &str| json!({ "instance": "a", "number": number, "at_ms": at_ms, "level": level, "text": "x y=1" });
        let mut response = json!({ "events": [event(1, 1_709_210_096_789, "info")], "members": [{ "member": "b", "answered": false }] });
        let mut printed = PrintedEvents::default();
        assert_eq!(
            event_lines(&view(&response), &mut printed),
            "2024-02-29 12:34:56.789  a  x y=1\nb has not answered\n"
        );
        // The same number at another time is an event after a restart.
        response["events"] = json!([event(1, 1_709_210_096_789, "info"), event(1, 0, "warn")]);
        assert_eq!(
            event_lines(&view(&response), &mut printed),
            "1970-01-01 00:00:00.000  a  WARN x y=1\n"
        );
    }

    #[test]
    fn a_kick_prints_the_count_and_the_members() {
        let member = |name: &str, connections: u64| json!({ "member": name, "answered": true, "connections": connections });
        let response = json!({ "connections": 3, "members": [member("a", 1), member("b", 2), member("c", 0)] });
        assert_eq!(kick_lines(&view(&response)), "3 connections are being closed, on a, b\n");
        assert_eq!(kick_lines(&view(&json!({ "connections": 0 }))), "no matching connections\n");
    }

    #[test]
    fn the_wide_table_of_the_busiest_shows_bytes_with_a_unit() {
        let client = json!({ "kind": "client_id", "name": "loop", "bytes": 20_321 });
        let table = busiest_table(&view(&json!({ "busiest": [client] })), Width::Wide);
        assert!(table.contains("20.3 KB"), "{table}");
    }

    #[test]
    fn a_remedy_is_given_once_and_none_repeats_the_cause_of_a_failed_handshake() {
        for (reason, remedies) in [("connect_refused", 1), ("tls_failed", 0)] {
            let client =
                json!({ "client_id": "a", "ended": { "reason": reason, "error": "a cause" } });
            let response =
                json!({ "clients": [client, client], "refused": [{ "reason": reason }] });
            let text = client_reports(&view(&response));
            assert_eq!(text.matches("remedy").count(), remedies, "{text}");
        }
    }

    #[test]
    fn only_a_device_that_is_gone_and_was_found_by_its_id_gets_a_hint_at_its_certificate() {
        let open = json!({ "client_id": "valve", "common_name": "SN42" });
        let mut gone = open.clone();
        gone["ended"] = json!({ "reason": "client_closed" });
        let hint = |clients, asked| certificate_hint(&view(&json!({ "clients": clients })), asked);
        assert!(hint(json!([gone]), "valve").ends_with("also ask for its certificate SN42\n"));
        assert_eq!(hint(json!([open, gone]), "valve"), "");
        assert_eq!(hint(json!([gone]), "SN42"), "");
        gone["common_name"] = "valve".into();
        assert_eq!(hint(json!([gone]), "valve"), "");
    }

    #[test]
    fn a_report_that_is_cut_says_where_the_rest_is() {
        let members = json!([{ "member": "lb-2", "answered": true, "is_cut": true }]);
        for (ended, last_line) in [
            (json!({ "reason": "client_closed" }), "only in the access log\n"),
            (json!(null), "--limit N` lists them\n"),
        ] {
            let response =
                json!({ "clients": [{ "ended": ended }], "is_cut": true, "members": members });
            let text = client_reports(&view(&response));
            assert!(text.ends_with(last_line), "{text}");
        }
    }
}

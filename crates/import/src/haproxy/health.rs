//! Health checks of servers. They decide about brokers and not about clients, so a difference is a
//! TODO and closes nothing.

use super::keywords::{self, CHECK_OPTIONS};
use super::parameters::Parameters;
use crate::ledger::{Line, WordLedger, is_listed};
use crate::note::{NoteLevel, SourcePos};
use crate::protocol::CHECK_WITHOUT_LOGIN;
use crate::time;
use crate::value::TomlTable;
use tidegate_wire::mqtt::Version;
use tidegate_wire::mqtt::connect::decode_connect;
use tidegate_wire::reader::Decoded;

/// Longest CONNECT of a check.
const CONNECT_BYTES_MAX: usize = 65_536;

/// The default of `inter`. Without `timeout check`, a check may take as long as its interval.
const INTERVAL_MS: u64 = 2000;

/// HAProxy's default of `rise`. Without that key, tidegate takes as long.
const DEFAULT_RISE: u64 = 2;

/// The keys of `health` that are the same for all servers. `section`: where its own lines begin.
pub(super) fn probe(ledger: &WordLedger<'_>, section: SourcePos) -> TomlTable {
    let mut option: Option<&Line<'_>> = None;
    for line in ledger.all(&["option", "no"]) {
        if line.keyword() == "no" && is_listed(CHECK_OPTIONS, line.word(2)) {
            line.carry_all();
            option
                .take_if(|option| option.word(1) == line.word(2))
                .inspect(|option| option.ignore());
        } else if is_listed(CHECK_OPTIONS, line.word(1)) {
            option.replace(line).inspect(|earlier| earlier.carry_all());
        }
    }
    // Rules of the section replace those of its defaults.
    let rules = |keyword| {
        let mut lines = ledger.all(&[keyword]);
        if lines.iter().any(|line| line.pos > section) {
            lines.retain(|line| line.pos > section);
        }
        lines
    };
    let mut health = TomlTable::default();
    match option.map(|line| (line, line.value())) {
        Some((line, "httpchk")) => http(&mut health, line, &rules("http-check")),
        Some((line, "tcp-check")) => tcp(&mut health, line, &rules("tcp-check")),
        Some((line, name)) => {
            line.todo(name, "no check of an MQTT broker: they are probed by a TCP connection");
        }
        None => {}
    }
    ledger.ignore(|line| is_listed("http-check tcp-check external-check", line.keyword()));
    health
}

/// The keys of `health` for one server. Without `check`, HAProxy does not probe it, and tidegate
/// does it with its defaults.
pub(super) fn settings(
    probe: &TomlTable,
    parameters: &Parameters<'_>,
    timeouts: CheckTimeouts,
) -> TomlTable {
    if !parameters.is_on("check", "no-check") {
        parameters.ignore("addr check-* no-check-* downinter fall fastinter inter port rise");
        // Use the time-out that a plain `check` would give, so that servers with and without it
        // have equal settings and fit into one pool.
        let mut health = TomlTable::default();
        health.set("timeout", timeouts.of_probe(&health, INTERVAL_MS));
        return health;
    }
    let mut health = probe.clone();
    let port = parameters.number("port");
    if !health.has("path") {
        let text =
            "only the http probe can use another port: the port of the broker itself is probed";
        parameters.report("port", NoteLevel::Explains, text);
    } else if health.get("port") == Some(&0.into()) {
        health.set_some("port", port);
    }
    for (name, key) in [("inter", "interval"), ("fastinter", "fast_interval")] {
        let Some(parameter) = parameters.last_of(&[name]) else { continue };
        match time::haproxy(parameter.value) {
            Some(time) => health.set(key, time::format(time.clamp(50, 3_600_000))),
            None => parameter.report(NoteLevel::Todo, "the time cannot be read"),
        }
    }
    let interval = parameters.take("inter").and_then(time::haproxy).unwrap_or(INTERVAL_MS);
    health.set("timeout", timeouts.of_probe(&health, interval));
    let [rise, fall] = ["rise", "fall"].map(|name| parameters.number(name).map(|n| n.min(100)));
    // Without `fastinter`, HAProxy's checks of a rising server are a whole interval apart. Ours at
    // the MQTT port are not, so the same count would let clients into a starting broker sooner.
    let is_quicker = !health.has("path") && !health.has("fast_interval");
    if is_quicker && rise > Some(DEFAULT_RISE) {
        health.set("fast_interval", time::format(interval.clamp(50, 3_600_000)));
    }
    health.set_some("rise", rise.filter(|rise| !is_quicker || *rise != DEFAULT_RISE));
    health.set_some("fall", fall);
    // `check-send-proxy` needs no setting: tidegate's probes always send the pool's PROXY header.
    parameters.take("check-send-proxy");
    parameters.ignore("no-check-send-proxy downinter");
    let text = "probes go to the broker's address, with the pool's TLS on its own port and without TLS on others";
    parameters.report(
        "addr check-alpn check-proto check-sni check-ssl no-check-ssl",
        NoteLevel::Todo,
        text,
    );
    health
}

/// `timeout connect` and `timeout check`.
#[derive(Clone, Copy)]
pub(super) struct CheckTimeouts {
    connect_ms: Option<u64>,
    response_ms: Option<u64>,
}

impl CheckTimeouts {
    pub(super) fn read(ledger: &WordLedger<'_>) -> Self {
        let [connect_ms, response_ms] = ["connect", "check"].map(|name| {
            keywords::timeout(ledger, name).map(|(_, time)| time).filter(|time| *time > 0)
        });
        Self { connect_ms, response_ms }
    }

    /// `health.timeout` limits a probe as a whole, whereas `timeout check` begins once the check
    /// has connected.
    fn of_probe(self, health: &TomlTable, interval_ms: u64) -> String {
        let connect_ms = self.connect_ms.unwrap_or(interval_ms).min(interval_ms);
        let has_response = health.get("probe").is_some_and(|probe| *probe != "tcp".into());
        let whole_ms = match self.response_ms {
            None => interval_ms,
            Some(response_ms) if has_response => connect_ms.saturating_add(response_ms),
            // A TCP probe waits for no response.
            Some(_) => connect_ms,
        };
        time::format(whole_ms.clamp(10, 60_000))
    }
}

/// `option httpchk` and `http-check`.
fn http(health: &mut TomlTable, option: &Line<'_>, rules: &[&Line<'_>]) {
    option.carry_all();
    let (mut method, mut path) = match (option.word(2), option.word(3)) {
        (path, "") => ("", path),
        (method, path) => (method, path),
    };
    // The former way to add headers: after the version.
    let version = option.from(4).join(" ");
    let mut headers = TomlTable::default();
    for (name, value) in version.lines().filter_map(|line| line.split_once(':')) {
        headers.put(name.trim(), value.trim().into());
    }
    // 0 is the port of the broker itself.
    let (mut port, mut status) = (0, None);
    let mut seen = Vec::new();
    for line in rules {
        let (verb, mut rest) = (line.word(1), line.from(2));
        let is_first = !seen.contains(&verb) && is_listed("connect send expect comment", verb);
        seen.extend(Some(verb).filter(|_| is_first));
        while let (true, [name, value, after @ ..]) = (is_first, rest) {
            match (verb, &**name, value.parse::<u64>(), after) {
                ("send", "meth", ..) => method = value,
                ("send", "uri", ..) => path = value,
                ("send", "ver", ..) | (_, "comment", ..) => {}
                ("send", "hdr", _, [text, ..]) if !text.contains('%') => {
                    headers.put(value, text.as_str().into());
                }
                ("connect", "port", Ok(number), _) => port = number,
                ("expect", "status", Ok(number), _) => status = Some(number),
                _ => break,
            }
            rest = after.get(usize::from(name == "hdr")..).unwrap_or_default();
        }
        match rest.first().map(String::as_str) {
            None | Some("default") if is_first => line.carry_all(),
            word => {
                let what =
                    format!("http-check {verb} {}", word.filter(|_| is_first).unwrap_or_default());
                line.todo(what.trim_end(), "the probe is one GET request to the broker's address that expects one status; see [pools.NAME.health]");
            }
        }
    }
    health.set("probe", "http");
    health.set("port", port);
    health.set("path", if path.is_empty() { "/" } else { path });
    // Turn off tidegate's second path, which it tries after a 404. For HAProxy, a broker that
    // answers 404 is down.
    health.set("fallback_path", "");
    health.set_some("expected_status", status);
    health.set_some("headers", Some(headers).filter(|headers| !headers.is_empty()));
    if !seen.contains(&"expect") {
        let text = "HAProxy takes every status from 200 to 399; here, only 200 means up, unless health.expected_status has another";
        option.note(NoteLevel::Explains, "httpchk", text);
    }
    if !["", "GET", "HEAD", "OPTIONS"].contains(&method) {
        option.note(NoteLevel::Todo, method, "the probe sends GET");
    }
}

/// `tcp-check`: a connection, or `send-binary` with a CONNECT.
fn tcp(health: &mut TomlTable, option: &Line<'_>, rules: &[&Line<'_>]) {
    let sent = rules.iter().filter(|line| line.word(1) == "send-binary");
    let digits: Vec<u8> = sent
        .flat_map(|line| line.word(2).chars())
        .filter_map(|c| u8::try_from(c.to_digit(16)?).ok())
        .collect();
    let bytes: Vec<u8> = digits.as_chunks().0.iter().map(|[high, low]| high << 4 | low).collect();
    let connect = match decode_connect(&bytes, CONNECT_BYTES_MAX) {
        Ok(Decoded::Complete { value, .. }) => Some(value),
        _ => None,
    };
    for line in rules {
        match line.word(1) {
            "connect" if line.words.len() == 2 => line.carry_all(),
            "connect" => line.todo("tcp-check connect", "probes go to the address and port of the broker itself"),
            "comment" => line.carry_all(),
            "send-binary" | "expect" if connect.is_some() => line.carry_all(),
            _ => line.todo("tcp-check", "not a CONNECT of MQTT: brokers are probed by a TCP connection; health.probe = \"mqtt\" with health.username logs in"),
        }
    }
    let Some(connect) = connect else { return };
    if connect.username.is_none_or(<[u8]>::is_empty) {
        health.set("probe", "tcp");
        return option.note(NoteLevel::Todo, "tcp-check", CHECK_WITHOUT_LOGIN);
    }
    health.set("probe", "mqtt");
    if connect.version != Version::V5 {
        health.set("version", 4);
    }
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).replace("${", "$${");
    for (key, value) in [
        ("client_id", Some(connect.client_id)),
        ("username", connect.username),
        ("password", connect.password),
    ] {
        health.set_some(key, value.filter(|value| !value.is_empty()).map(text));
    }
}

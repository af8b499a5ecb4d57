//! Health checks of servers.

use super::backend::ServerLine;
use super::proxy::Proxy;
use super::section::HaproxyLine;
use crate::model::DraftPool;
use crate::note::Notes;
use crate::time;
use crate::value::TomlTable;
use tidegate_wire::mqtt::Version;
use tidegate_wire::mqtt::connect::decode_connect;
use tidegate_wire::reader::Decoded;

const CHECKS: [&str; 2] = ["tcp-check", "http-check"];

/// Longest CONNECT of a check.
const CONNECT_BYTES_MAX: usize = 65_536;

/// Whether the probe sends a CONNECT.
pub(super) fn probes_mqtt(pool: &DraftPool) -> bool {
    pool.settings.get("health.probe") == Some(&"mqtt".into())
}

/// Sets the keys of `health`. Without `check`, HAProxy does not probe a server, and tidegate does it with its defaults.
pub(super) fn settings(settings: &mut TomlTable, server: &ServerLine<'_, '_>, notes: &mut Notes) {
    let ServerLine { proxy, parameters, .. } = server;
    if !parameters.has("check") {
        return;
    }
    probe(settings, server, notes);
    let time = |name| parameters.get(name).and_then(time::haproxy);
    settings.set_time("health.interval", time("inter"));
    settings.set_time("health.fast_interval", time("fastinter"));
    settings.set_time("health.timeout", proxy.timeout("check").map(|(_, time)| time));
    for name in ["rise", "fall"] {
        let count = parameters.get(name).and_then(|count| count.parse::<u64>().ok());
        settings.set_some(&format!("health.{name}"), count.map(|count| count.clamp(1, 100)));
    }
}

fn probe(settings: &mut TomlTable, server: &ServerLine<'_, '_>, notes: &mut Notes) {
    let ServerLine { proxy, parameters, .. } = server;
    let option = proxy.check.map_or("", |line| line.word(1));
    if parameters.has("port") && option != "httpchk" {
        let text =
            "only the http probe can use another port: the port of the broker itself is probed";
        notes.explain(proxy.section.pos, "check port", text);
    }
    let Some(line) = proxy.check else {
        return;
    };
    match option {
        "httpchk" => http(settings, server, line, notes),
        "tcp-check" => {
            let mut checks = proxy.all(&CHECKS);
            if !tcp(settings, proxy) && checks.any(|line| line.word(1) != "connect") {
                let text = "not a CONNECT of MQTT: brokers are probed by a TCP connection; health.probe = \"mqtt\" sends a CONNECT";
                notes.todo(line.pos, "tcp-check", text);
            }
        }
        option => {
            let text = "no check of an MQTT broker: they are probed by a TCP connection";
            notes.todo(line.pos, option, text);
        }
    }
}

/// `option httpchk` and `http-check`.
fn http(
    settings: &mut TomlTable,
    server: &ServerLine<'_, '_>,
    option: &HaproxyLine,
    notes: &mut Notes,
) {
    let ServerLine { proxy, parameters, .. } = server;
    settings.set("health.probe", "http");
    let port = parameters.get("port").and_then(|port| port.parse::<u64>().ok());
    // 0 is the port of the broker itself.
    settings.set("health.port", port.unwrap_or(0));
    let (mut method, mut path) = match (option.word(2), option.word(3)) {
        (path, "") => ("", path),
        (method, path) => (method, path),
    };
    let mut status = None;
    for line in proxy.all(&CHECKS) {
        let after = |name: &str| {
            let at = line.words.iter().position(|word| word == name)?;
            line.words.get(at + 1).map(String::as_str)
        };
        match line.word(1) {
            "send" => {
                method = after("meth").unwrap_or(method);
                path = after("uri").unwrap_or(path);
            }
            "expect" => match after("status").and_then(|status| status.parse::<u64>().ok()) {
                Some(expected) if !line.words.iter().any(|word| word == "!") => {
                    status = Some(expected);
                }
                _ => {
                    let text = "only one status can be expected: health.expected_status";
                    notes.todo(line.pos, "http-check expect", text);
                }
            },
            _ => {}
        }
    }
    settings.set("health.path", if path.is_empty() { "/" } else { path });
    // A broker that answers 404 is down for HAProxy, whatever it returns at another path.
    settings.set("health.fallback_path", "");
    settings.set_some("health.expected_status", status);
    if status.is_none() && !proxy.all(&CHECKS).any(|line| line.word(1) == "expect") {
        let text = "HAProxy takes every status from 200 to 399; here, only 200 means up, unless health.expected_status has another";
        notes.explain(option.pos, "httpchk", text);
    }
    if !["", "GET", "HEAD", "OPTIONS"].contains(&method) {
        notes.todo(option.pos, method, "the probe sends GET");
    }
}

/// `tcp-check send-binary` with a CONNECT. `false` if it sends something else, or nothing.
fn tcp(settings: &mut TomlTable, proxy: &Proxy<'_>) -> bool {
    let mut bytes = Vec::new();
    for line in proxy.all(&CHECKS).filter(|line| line.word(1) == "send-binary") {
        let digits: Vec<u8> =
            line.word(2).chars().filter_map(|c| u8::try_from(c.to_digit(16)?).ok()).collect();
        bytes.extend(
            digits.chunks_exact(2).map(|pair| pair.iter().fold(0, |byte, digit| byte << 4 | digit)),
        );
    }
    let Ok(Decoded::Complete { value: connect, .. }) = decode_connect(&bytes, CONNECT_BYTES_MAX)
    else {
        return false;
    };
    settings.set("health.probe", "mqtt");
    if connect.version != Version::V5 {
        settings.set("health.version", 4);
    }
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    for (key, value) in [
        ("client_id", Some(connect.client_id)),
        ("username", connect.username),
        ("password", connect.password),
    ] {
        let value = value.filter(|value| !value.is_empty());
        settings.set_some(&format!("health.{key}"), value.map(text));
    }
    true
}

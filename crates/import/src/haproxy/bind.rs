//! `bind` lines: addresses, and the settings of their sockets.

use super::parameters::Parameters;
use crate::ledger::{Difference, Line, Statement, WordLedger};
use crate::model::{DraftListener, ListenError, each_port, is_ipv6_wildcard};
use crate::note::{NoteLevel, Notes};
use crate::ports::UnconvertedPort;

const DIFFERENCES: [Difference; 4] = [
    (
        "transparent",
        NoteLevel::Todo,
        "has no counterpart; for a virtual address, as with keepalived, bind 0.0.0.0 or [::], or set the sysctl ip_nonlocal_bind to 1",
    ),
    (
        "mss",
        NoteLevel::Todo,
        "has no counterpart; if large packets get lost on the way to clients, set advmss on the route, or clamp the MSS in the firewall",
    ),
    ("cc", NoteLevel::Todo, "has no counterpart; net.ipv4.tcp_congestion_control applies"),
    USER_TIMEOUT,
];

/// `tcp-ut`, which servers have as well.
pub(super) const USER_TIMEOUT: Difference = (
    "tcp-ut",
    NoteLevel::Todo,
    "not converted; with tcp_keepalive, a peer that acknowledges nothing is closed after one and a half times that value",
);

/// The addresses that tidegate can listen on. The others are reported.
pub(super) fn addresses(
    line: &Statement,
    notes: &mut Notes,
    unconverted: &mut Vec<UnconvertedPort>,
) -> Vec<String> {
    let is_v6_only = line.words.iter().any(|word| word == "v6only");
    let mut addresses = Vec::new();
    for text in line.word(1).split(',') {
        match address(text, is_v6_only) {
            Ok(found) => addresses.extend(found),
            Err(why) => {
                notes.todo(line.pos, text, why.to_string());
                unconverted.push(UnconvertedPort::unsupported(line.pos, text, &why.to_string()));
            }
        }
    }
    addresses
}

/// Sets the limits of a socket. `has_siblings`: the section has other addresses, too.
pub(super) fn socket(
    ledger: &WordLedger<'_>,
    parameters: &Parameters<'_>,
    has_siblings: bool,
    listener: &mut DraftListener,
) {
    let line = ledger.last("maxconn");
    let of_section = line.and_then(Line::number);
    let most = parameters.number("maxconn").into_iter().chain(of_section).min();
    listener.settings.set_some("max_connections", most);
    if let Some(line) = line.filter(|_| of_section.is_some() && has_siblings) {
        let text = "HAProxy counts the clients of all ports of this section together; here, each listener has the limit";
        line.note(NoteLevel::Explains, "maxconn", text);
    }
    let of_section = ledger.last("backlog").and_then(Line::number);
    let backlog = parameters.number("backlog").or(of_section);
    listener.settings.set_some("backlog", backlog.map(|backlog| backlog.min(65_535)));
    parameters.last_of(&["v4v6", "v6only"]);
    parameters.ignore("defer-accept guid-prefix id nice process shards tfo thread");
    parameters.report_all(&DIFFERENCES);
}

/// `*:1883`, `:::1883`, `10.0.0.5:1883-1885`. IPv6 for all addresses includes IPv4 on Linux, unless
/// `v6only` is set.
pub(super) fn address(text: &str, is_v6_only: bool) -> Result<Vec<String>, ListenError> {
    let (family, text) = text.split_once('@').unwrap_or(("", text));
    if family.starts_with("quic") || family.starts_with("udp") {
        return Err(ListenError::Udp);
    }
    if !["", "ipv4", "ipv6", "tcp", "tcp4", "tcp6"].contains(&family) || text.starts_with('/') {
        return Err(ListenError::NotIp);
    }
    let (host, ports) = text.rsplit_once(':').ok_or(ListenError::NoPort)?;
    let host = host.trim_matches(['[', ']']);
    let is_all_ipv6 = is_ipv6_wildcard(host) || (family.ends_with('6') && matches!(host, "" | "*"));
    let hosts: &[&str] = match host {
        _ if is_all_ipv6 && is_v6_only => &["[::]"],
        _ if is_all_ipv6 => &["0.0.0.0", "[::]"],
        "" | "*" | "0.0.0.0" => &["0.0.0.0"],
        "localhost" => &["127.0.0.1"],
        _ => &[],
    };
    let own = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    let hosts = if hosts.is_empty() { vec![&*own] } else { hosts.to_vec() };
    let Some((first, last)) = ports.split_once('-').filter(|_| !ports.starts_with('$')) else {
        return Ok(hosts.iter().map(|host| format!("{host}:{ports}")).collect());
    };
    let range = first.parse::<u16>().ok().zip(last.parse::<u16>().ok());
    each_port(&hosts, range.ok_or(ListenError::BadRange)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_those_that_haproxy_binds_on_linux() {
        for (text, is_v6_only, expected) in [
            ("*:1883", false, Ok("0.0.0.0:1883")),
            (":1883", false, Ok("0.0.0.0:1883")),
            (":::1883", false, Ok("0.0.0.0:1883 [::]:1883")),
            ("[::]:1883", true, Ok("[::]:1883")),
            ("[::0]:1883", false, Ok("0.0.0.0:1883 [::]:1883")),
            ("ipv6@:1883", false, Ok("0.0.0.0:1883 [::]:1883")),
            ("ipv6@:1883", true, Ok("[::]:1883")),
            ("ipv4@10.0.0.5:1883", false, Ok("10.0.0.5:1883")),
            ("fd00::5:1883", false, Ok("[fd00::5]:1883")),
            ("10.0.0.5:1883-1884", false, Ok("10.0.0.5:1883 10.0.0.5:1884")),
            ("0.0.0.0:${PORT}", false, Ok("0.0.0.0:${PORT}")),
            (":1-65535", false, Err(ListenError::TooManyPorts)),
            ("1883", false, Err(ListenError::NoPort)),
            ("unix@/run/a.sock", false, Err(ListenError::NotIp)),
            ("quic4@:8883", false, Err(ListenError::Udp)),
        ] {
            let found = address(text, is_v6_only).map(|found| found.join(" "));
            assert_eq!(found.as_deref().map_err(|why| *why), expected, "{text}");
        }
    }
}

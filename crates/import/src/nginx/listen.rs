//! `listen`, and what `stream` and `http` have in common for its clients.

use super::scope::{self, Definitions};
use super::tls;
use crate::access::{AccessRules, AccessVerdict, AddressMatch};
use crate::differences::SOCKET_BUFFERS;
use crate::ledger::{Line, Statement, WordLedger, is_listed};
use crate::model::{
    DraftConfig, DraftListener, DraftProtocol, GUESS_PREFIX, ListenError, each_port,
    is_ipv6_wildcard,
};
use crate::note::{NoteLevel, Notes};
use crate::ports::UnconvertedPort;
use crate::protocol;
use crate::ranges::IpRangeSet;
use crate::sources::ImportError;
use crate::time;
use std::collections::HashSet;
use tidegate_wire::network::Network;

/// Directives of both kinds of servers that need no counterpart.
pub(super) const NO_EFFECT: &str = "access_log error_log limit_conn_log_level map_hash_* open_log_file_cache proxy_next_upstream* \
    proxy_socket_keepalive resolver_timeout set status_zone tcp_nodelay variables_hash_*";

/// The addresses of a server, each with its `listen`. `default` stands for a missing one in `http`,
/// where the port may be left out, too.
pub(super) fn sockets<'t>(
    server: &'t Statement,
    default: Option<&'t Statement>,
    notes: &mut Notes,
    config: &mut DraftConfig<'_>,
) -> Result<Vec<(&'t Statement, String)>, ImportError> {
    let mut directives: Vec<_> =
        server.block.iter().filter(|directive| directive.keyword() == "listen").collect();
    if directives.is_empty() {
        directives.extend(default);
    }
    let mut sockets = Vec::new();
    for directive in directives {
        match addresses(directive, default.map(|_| 80)) {
            Ok(found) => {
                config.sources.count_ports(directive.pos.file, found.len(), server.block.len())?;
                sockets.extend(found.into_iter().map(|address| (directive, address)));
            }
            Err(why) => {
                let (pos, why) = (directive.pos, why.to_string());
                config.unconverted.push(UnconvertedPort::unsupported(pos, directive.word(1), &why));
                notes.todo(pos, "listen", why);
            }
        }
    }
    Ok(sockets)
}

/// Records the sockets of a server that is not converted.
pub(super) fn leave_out(sockets: &[(&Statement, String)], why: &str, config: &mut DraftConfig<'_>) {
    let ports = sockets.iter().map(|(line, address)| UnconvertedPort::tcp(line.pos, address, why));
    config.unconverted.extend(ports);
}

/// Adds a listener for each socket. `convert` fills it in, and returns the comments of its ledger.
pub(super) fn add_listeners<'t>(
    sockets: Vec<(&'t Statement, String)>,
    config: &mut DraftConfig<'_>,
    convert: impl Fn(&'t Statement, &mut DraftListener, &mut DraftConfig<'_>) -> Notes,
) -> Result<(), ImportError> {
    // Most comments are about the server, so only its first listener gets them.
    let mut seen = HashSet::new();
    for (ports_left, (directive, bind)) in (0..sockets.len()).rev().zip(sockets) {
        let origin = format!("listen {}", directive.word(1));
        let mut listener =
            DraftListener { pos: directive.pos, origin, bind, ..DraftListener::default() };
        let notes = convert(directive, &mut listener, config);
        listener.notes.extend(notes);
        listener.notes.drop_repeated(&mut seen);
        config.count_copies(&listener, ports_left)?;
        config.add_listener(listener);
    }
    Ok(())
}

fn addresses(directive: &Statement, default_port: Option<u16>) -> Result<Vec<String>, ListenError> {
    let has = |wanted: &str| directive.words.iter().any(|word| word == wanted);
    let text = directive.word(1);
    if text.starts_with("unix:") {
        return Err(ListenError::UnixSocket);
    }
    if has("udp") || has("quic") {
        return Err(ListenError::Udp);
    }
    let is_port = |text: &str| {
        !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-')
    };
    let default = default_port.map(|port| port.to_string());
    let (host, ports) = match text.rsplit_once(':') {
        Some((host, ports)) if is_port(ports) && !text.ends_with(']') => (host, ports.to_owned()),
        _ if is_port(text) => ("*", text.to_owned()),
        _ => (text, default.ok_or(ListenError::NoPort)?),
    };
    let hosts = match host {
        "*" | "" => vec!["0.0.0.0"],
        _ if is_ipv6_wildcard(host) && has("ipv6only=off") => vec!["0.0.0.0", "[::]"],
        _ if is_ipv6_wildcard(host) => vec!["[::]"],
        "localhost" => vec!["127.0.0.1"],
        host => vec![host],
    };
    let (first, last) = ports.split_once('-').unwrap_or((&ports, &ports));
    let range = first.parse::<u16>().ok().zip(last.parse::<u16>().ok());
    each_port(&hosts, range.ok_or(ListenError::BadPort)?)
}

/// The parameters of `listen`, and TLS.
pub(super) fn socket(
    ledger: &WordLedger<'_>,
    definitions: &Definitions<'_>,
    listener: &mut DraftListener,
    config: &DraftConfig<'_>,
) {
    let Some(line) = ledger.last("listen") else { return };
    line.value();
    if scope::parameter(line, "ssl").is_some() | scope::is_on(ledger, "ssl") {
        let mut tls = tls::settings(line, ledger, definitions, config.sources.files());
        // With `ssl_alpn`, NGINX refuses the clients that only offer other protocols, too.
        if listener.protocol != DraftProtocol::MqttWs {
            let alpn = ledger.last("ssl_alpn").inspect(|line| line.carry_all());
            tls.set_some("alpn", alpn.map(|line| line.from(1).to_vec()));
        }
        listener.settings.set("tls", tls);
        if scope::flag(ledger, "ssl_session_tickets") == Some(false) {
            let line = ledger.last("ssl_session_tickets");
            listener.tickets_off = line.map(|line| (line.pos, "ssl_session_tickets"));
        }
        scope::ignore_parameters(line, "http2");
    } else {
        ledger.ignore(|line| {
            line.keyword().starts_with("ssl_")
                && line.keyword() != "ssl_preread"
                && !demands_tls(line, listener)
        });
    }
    let backlog = scope::parameter(line, "backlog").and_then(|text| text.parse::<u64>().ok());
    listener.settings.set_some("backlog", backlog.map(|backlog| backlog.clamp(1, 65_535)));
    let keepalive = scope::parameter(line, "so_keepalive");
    let idle = keepalive.and_then(|text| text.split(':').next());
    listener.settings.set_time("tcp_keepalive", idle.and_then(time::nginx));
    if keepalive == Some("off") {
        let text = "tidegate probes idle connections, unless tcp_keepalive = \"0s\"; it then closes silent clients by their keep-alive";
        line.note(NoteLevel::Todo, "so_keepalive", text);
    }
    for name in ["rcvbuf", "sndbuf"] {
        if scope::parameter(line, name).is_some() {
            line.note(NoteLevel::Explains, name, SOCKET_BUFFERS);
        }
    }
    scope::parameter(line, "ipv6only");
    listener.is_default_server =
        line.from(2).iter().any(|word| is_listed("default default_server", word));
    scope::ignore_parameters(line, "bind default default_server deferred fastopen reuseport");
}

/// Whether a directive may refuse clients on a port without TLS. That depends on the release of
/// NGINX.
fn demands_tls(line: &Statement, listener: &DraftListener) -> bool {
    (listener.protocol == DraftProtocol::MqttWs || listener.is_dashboard)
        && line.keyword() == "ssl_verify_client"
        && line.word(1) == "on"
}

/// Completes a listener that has its protocol and its pools: its name, limits, rules, and the
/// balancers in front.
pub(super) fn access(
    ledger: &WordLedger<'_>,
    definitions: &Definitions<'_>,
    listener: &mut DraftListener,
    config: &mut DraftConfig<'_>,
) {
    listener.name =
        protocol::listener_name(listener.protocol, &listener.bind, listener.settings.has("tls"));
    if listener.is_guess {
        listener.name.insert_str(0, GUESS_PREFIX);
    }
    let mut rules = AccessRules::default();
    let lines = ledger.all(&["allow", "deny"]);
    // Without a rule for IPv4 or for `all`, NGINX applies those for IPv6 to the mapped address.
    let maps_ipv4 =
        has_both_families(ledger) && lines.iter().all(|line| line.word(1).contains(':'));
    for line in lines {
        let verdict =
            if line.keyword() == "allow" { AccessVerdict::Accept } else { AccessVerdict::Refuse };
        if let Some(set) = addresses_of(line) {
            rules.add(
                verdict,
                AddressMatch::new(if maps_ipv4 { set.with_mapped_ipv4() } else { set }),
            );
        }
    }
    limits(ledger, definitions, listener);
    rules.limited = listener.settings.has("max_connections_per_address").then(IpRangeSet::all);
    let by_address = rules.limited.is_some()
        || !rules.refused().is_empty()
        || listener.rules.iter().any(|rule| rule.has("address"));
    let sends_address = listener
        .pool_names()
        .iter()
        .any(|name| config.pool(name).is_some_and(|pool| pool.settings.has("proxy_protocol")));
    balancers(ledger, listener, by_address, sends_address);
    rules.apply(&listener.name.clone(), listener, config);
    ledger.ignore(|line| is_listed(NO_EFFECT, line.keyword()));
}

/// Whether the socket also accepts IPv4 clients, which NGINX then sees as `::ffff:192.0.2.1`.
pub(super) fn has_both_families(ledger: &WordLedger<'_>) -> bool {
    ledger.last("listen").is_some_and(|line| {
        let host = line.word(1).split(']').next().unwrap_or_default();
        is_ipv6_wildcard(host) && line.words.iter().any(|word| word == "ipv6only=off")
    })
}

/// Carries over the addresses of `allow`, `deny` or `set_real_ip_from`.
fn addresses_of(line: &Line<'_>) -> Option<IpRangeSet> {
    let set = match line.value() {
        "all" => Some(IpRangeSet::all()),
        "unix:" => Some(IpRangeSet::default()),
        text => network(text).map(|network| IpRangeSet::new([network])),
    };
    if set.is_none() {
        line.close(
            &format!("{} {}", line.keyword(), line.word(1)),
            "tidegate cannot read this address",
        );
    }
    set
}

/// NGINX reads numbers with leading zeros as decimal. A mapped address such as `::ffff:192.0.2.1`
/// gives `None`, because it matches IPv4 clients only on some sockets.
pub(super) fn network(text: &str) -> Option<Network> {
    if text.contains(':') {
        return text.parse::<Network>().ok().filter(|network| network.first().is_ipv6());
    }
    let (address, prefix) = text.split_once('/').unwrap_or((text, "32"));
    let numbers: Vec<u8> =
        address.split('.').map(|number| number.parse().ok()).collect::<Option<_>>()?;
    let prefix = prefix.parse::<u8>().ok().filter(|prefix| *prefix <= 32)?;
    Some(Network::containing(<[u8; 4]>::try_from(numbers).ok()?.into(), prefix, 128))
}

/// PROXY headers and `real_ip_header`. `by_address`: the client's address decides here;
/// `sends_address`: the brokers get it.
fn balancers(
    ledger: &WordLedger<'_>,
    listener: &mut DraftListener,
    by_address: bool,
    sends_address: bool,
) {
    let Some(listen) = ledger.last("listen") else { return };
    let sets: Vec<_> =
        ledger.all(&["set_real_ip_from"]).into_iter().filter_map(addresses_of).collect();
    let trusted = IpRangeSet::union(&sets);
    let default =
        if listener.protocol == DraftProtocol::MqttWs { "x-real-ip" } else { "proxy_protocol" };
    let header = ledger.value("real_ip_header").unwrap_or(default).to_ascii_lowercase();
    scope::flag(ledger, "real_ip_recursive");
    if !trusted.is_empty() && header != "proxy_protocol" {
        listener.settings.set("trust_forwarded.from", trusted.texts());
        listener.settings.set_some(
            "trust_forwarded.header",
            Some(&*header).filter(|header| *header != "x-forwarded-for"),
        );
        if by_address {
            let text = "tidegate may take another address from this header than NGINX, and rules or limits depend on it";
            listen.note(NoteLevel::Closes, "real_ip_header", text);
        }
    }
    if scope::parameter(listen, "proxy_protocol").is_none() {
        return;
    }
    let everyone = if listener.bind.starts_with('[') { "::/0" } else { "0.0.0.0/0" };
    let is_all = IpRangeSet::new(network(everyone)).without(&trusted).is_empty();
    if trusted.is_empty() || header != "proxy_protocol" {
        listener.settings.set("accept_proxy.from", vec!["0.0.0.0/0", "::/0"]);
        let (level, text) = if by_address {
            (
                NoteLevel::Closes,
                "without set_real_ip_from, the rules of NGINX test the balancer in front, but those of tidegate the address in the PROXY header",
            )
        } else {
            (
                NoteLevel::Todo,
                "NGINX ignored the address in the header, but here whoever connects can claim any; write only the balancers in front into accept_proxy.from",
            )
        };
        listen.note(level, "proxy_protocol", text);
    } else if is_all {
        listener.accept_proxy("proxy_protocol");
    } else if by_address || sends_address {
        listener.settings.set("accept_proxy.from", trusted.texts());
        let text = "NGINX refuses all clients without a PROXY header; tidegate serves them if they are not in accept_proxy.from, so let only the balancers reach this port";
        listen.note(NoteLevel::Closes, "proxy_protocol", text);
    } else {
        listener.settings.set("accept_proxy.from", vec!["0.0.0.0/0", "::/0"]);
        let text = format!(
            "all clients need a header, as before, but they can claim any address; accept_proxy.from = {:?} prevents that, and lets other hosts connect without one",
            trusted.texts()
        );
        listen.note(NoteLevel::Todo, "proxy_protocol", text);
    }
}

/// `limit_conn ZONE NUMBER`
fn limits(ledger: &WordLedger<'_>, definitions: &Definitions<'_>, listener: &mut DraftListener) {
    let mut found = Vec::new();
    for line in ledger.all(&["limit_conn"]) {
        let zone = definitions.zones.get(line.word(1));
        let key = match zone.map(|zone| zone.word(1)) {
            Some("$binary_remote_addr" | "$remote_addr") => Some("max_connections_per_address"),
            Some("$server_name" | "$server_addr" | "$server_port") => Some("max_connections"),
            _ => None,
        };
        let (Some(zone), Some(key), Ok(most @ 1..)) = (zone, key, line.word(2).parse::<u64>())
        else {
            line.close(
                "limit_conn",
                "only connections per address, and of a listener, can be limited",
            );
            continue;
        };
        zone.settle();
        line.carry(0..3);
        found.push((most, key));
        if zone.word(1) != "$server_port" {
            listener.counters.push(format!("zone {}", line.word(1)));
        }
    }
    // Set the limits from the highest to the lowest, so that the lowest one for each key wins.
    found.sort_unstable();
    for (most, key) in found.into_iter().rev() {
        listener.settings.set(key, most);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_those_that_nginx_binds() {
        for (text, expected) in [
            ("1883", Ok("0.0.0.0:1883")),
            ("*:1883", Ok("0.0.0.0:1883")),
            ("10.0.0.5:1883 ssl", Ok("10.0.0.5:1883")),
            ("[::]:1883", Ok("[::]:1883")),
            ("[::]:1883 ipv6only=off", Ok("0.0.0.0:1883 [::]:1883")),
            ("[::0]:1883 ipv6only=off", Ok("0.0.0.0:1883 [::]:1883")),
            ("[fd00::5]", Ok("[fd00::5]:80")),
            ("10.0.0.5", Ok("10.0.0.5:80")),
            ("1883-1884", Ok("0.0.0.0:1883 0.0.0.0:1884")),
            ("1-65535", Err(ListenError::TooManyPorts)),
            ("53 udp", Err(ListenError::Udp)),
        ] {
            let words = format!("listen {text}").split(' ').map(str::to_owned).collect();
            let directive = Statement::new(crate::note::SourcePos::default(), words);
            let found = addresses(&directive, Some(80)).map(|found| found.join(" "));
            assert_eq!(found.as_deref().map_err(|why| *why), expected, "{text}");
        }
    }
}

//! `listen`, and what `stream` and `http` have in common for its clients.

use super::scope::BlockScope;
use super::tree::Directive;
use crate::access::{self, AccessRules, AccessVerdict, AddressMatch, network_of_line};
use crate::certificates;
use crate::model::{DraftConfig, DraftListener, DraftProtocol, each_port};
use crate::note::Notes;
use crate::protocol::{self, NO_IDLE_TIMEOUT, ProtocolHints};
use crate::sources::join;
use crate::time;
use crate::value::{TomlTable, TomlValue};

/// The sockets of a `listen` directive. `default_port` is that of an address without one.
pub(super) fn addresses(
    directive: &Directive,
    default_port: Option<u16>,
) -> Result<Vec<String>, &'static str> {
    let text = directive.argument(0);
    if text.starts_with("unix:") {
        return Err("a Unix socket; tidegate only listens on TCP");
    }
    if directive.has("udp") || directive.has("quic") {
        return Err("UDP and QUIC are not supported");
    }
    let is_port = |text: &str| {
        !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-')
    };
    let default = default_port.map(|port| port.to_string());
    let (host, ports) = match text.rsplit_once(':') {
        Some((host, ports)) if is_port(ports) && !text.ends_with(']') => (host, ports.to_owned()),
        _ if is_port(text) => ("*", text.to_owned()),
        _ => (text, default.ok_or("has no port")?),
    };
    let hosts = match host {
        "*" | "" => vec!["0.0.0.0"],
        "[::]" if directive.parameter("ipv6only") == Some("off") => vec!["0.0.0.0", "[::]"],
        "localhost" => vec!["127.0.0.1"],
        host => vec![host],
    };
    let (first, last) = ports.split_once('-').unwrap_or((&ports, &ports));
    let range = first.parse::<u16>().ok().zip(last.parse::<u16>().ok());
    each_port(&hosts, range.ok_or("not a port")?)
}

pub(super) fn has_tls(directive: &Directive, scope: &BlockScope<'_>) -> bool {
    directive.has("ssl") || scope.is_on("ssl")
}

/// Completes the listener of a socket, which has its pools and, for WebSocket, its protocol.
pub(super) fn listener(
    mut listener: DraftListener,
    directive: &Directive,
    address: &str,
    scope: &BlockScope<'_>,
    config: &mut DraftConfig<'_>,
) -> DraftListener {
    let has_tls = has_tls(directive, scope);
    let is_web = listener.protocol == DraftProtocol::MqttWs;
    listener.pos = directive.pos;
    listener.origin = format!("listen {}", directive.argument(0));
    address.clone_into(&mut listener.bind);
    if !is_web {
        let reads_connect = scope.is_on("mqtt_preread") || scope.is_on("mqtt");
        let hints =
            ProtocolHints { reads_connect, terminates_tls: has_tls, ..ProtocolHints::default() };
        protocol::set(&mut listener, "listen", &hints, config);
    }
    listener.name = protocol::listener_name(listener.protocol, address, has_tls);
    if has_tls {
        let tls = tls(scope, &mut listener);
        listener.settings.set("tls", tls);
    }
    socket(&mut listener, directive, scope);
    if is_web {
        forwarded(&mut listener, scope);
    } else {
        timeouts(&mut listener, scope, config);
    }
    limits(&mut listener, scope);
    if !is_web {
        connect(&mut listener, scope);
    }
    let base = listener.name.clone();
    access::apply(&rules(scope), &base, &mut listener, config);
    listener
}

/// Parameters of `listen`, and PROXY headers of balancers in front.
fn socket(listener: &mut DraftListener, directive: &Directive, scope: &BlockScope<'_>) {
    if directive.has("proxy_protocol") {
        let from = trusted(scope);
        if from.is_empty() {
            listener.accept_proxy("proxy_protocol");
        } else {
            listener.settings.set("accept_proxy.from", from);
        }
    }
    let backlog = directive.parameter("backlog").and_then(|text| text.parse::<u64>().ok());
    listener.settings.set_some("backlog", backlog.map(|backlog| backlog.clamp(1, 65_535)));
    let idle = directive.parameter("so_keepalive").and_then(|text| text.split(':').next());
    listener.settings.set_time("tcp_keepalive", idle.and_then(time::nginx));
}

/// `set_real_ip_from`
fn trusted(scope: &BlockScope<'_>) -> Vec<String> {
    let from = scope.all(&["set_real_ip_from"]);
    let addresses = from.iter().map(|directive| directive.argument(0));
    addresses.filter(|address| *address != "unix:").map(str::to_owned).collect()
}

/// `real_ip_header` of balancers in front.
fn forwarded(listener: &mut DraftListener, scope: &BlockScope<'_>) {
    let from = trusted(scope);
    let header = scope.value("real_ip_header").unwrap_or("X-Real-IP").to_ascii_lowercase();
    if from.is_empty() || header == "proxy_protocol" {
        return;
    }
    listener.settings.set("trust_forwarded.from", from);
    if header != "x-forwarded-for" {
        listener.settings.set("trust_forwarded.header", header);
    }
}

fn timeouts(listener: &mut DraftListener, scope: &BlockScope<'_>, config: &mut DraftConfig<'_>) {
    if listener.protocol != DraftProtocol::Mqtt {
        return listener.settings.set_time("idle_timeout", scope.time("proxy_timeout"));
    }
    listener.settings.set_time("preface_timeout", scope.time("preread_timeout"));
    if let Some(directive) = scope.get("proxy_timeout") {
        config.notes.explain(directive.pos, "proxy_timeout", NO_IDLE_TIMEOUT);
    }
}

/// `limit_conn ZONE NUMBER`
fn limits(listener: &mut DraftListener, scope: &BlockScope<'_>) {
    for limit in scope.all(&["limit_conn"]) {
        let zone = format!("zone={}:", limit.argument(0));
        let zones = scope.all(&["limit_conn_zone"]);
        let zone = zones.iter().find(|directive| directive.argument(1).starts_with(&zone));
        let key = zone.map_or("", |zone| zone.argument(0));
        let key = match key {
            "$binary_remote_addr" | "$remote_addr" => "max_connections_per_address",
            "$server_name" | "$server_addr" | "$server_port" => "max_connections",
            _ => {
                let text = "only connections per address, and of a listener, can be limited";
                listener.notes.todo(limit.pos, "limit_conn", text);
                continue;
            }
        };
        if let Ok(most @ 1..) = limit.argument(1).parse::<u64>() {
            listener.settings.set(key, most);
        }
    }
}

/// `mqtt_set_connect` of NGINX Plus.
fn connect(listener: &mut DraftListener, scope: &BlockScope<'_>) {
    for directive in scope.all(&["mqtt_set_connect"]) {
        let key = match directive.argument(0) {
            "clientid" => "client_id",
            field => field,
        };
        let value = directive.argument(1);
        let template = match value {
            "$ssl_client_serial" => "{serial}",
            "$remote_addr" => "{address}",
            "$ssl_server_name" => "{sni}",
            "$mqtt_preread_clientid" => "{client_id}",
            "$mqtt_preread_username" => "{username}",
            value if !value.contains('$') => value,
            _ => {
                let text = "mqtt.rewrite has other variables: {cn}, {serial}, {sni}, {address} (docs/configuration.md)";
                listener.notes.todo(directive.pos, "mqtt_set_connect", text);
                continue;
            }
        };
        listener.settings.set(&format!("mqtt.rewrite.{key}"), template);
    }
}

/// `allow` and `deny`. The first match decides.
fn rules(scope: &BlockScope<'_>) -> AccessRules {
    let mut rules = AccessRules::new();
    for directive in scope.all(&["allow", "deny"]) {
        let verdict =
            if directive.name == "allow" { AccessVerdict::Accept } else { AccessVerdict::Refuse };
        let addresses = match directive.argument(0) {
            "all" => AddressMatch::everyone(),
            text => AddressMatch {
                networks: network_of_line(text).into_iter().collect(),
                ..AddressMatch::default()
            },
        };
        rules.push((verdict, addresses));
    }
    rules
}

/// The keys of `tls`.
fn tls(scope: &BlockScope<'_>, listener: &mut DraftListener) -> TomlTable {
    let notes = &mut listener.notes;
    let mut tls = TomlTable::default();
    certificate(&mut tls, scope, notes);
    client_auth(&mut tls, scope, notes);
    if let Some(directive) = scope.get("ssl_protocols") {
        let old = ["SSLv2", "SSLv3", "TLSv1", "TLSv1.1"];
        if old.iter().any(|version| directive.has(version)) {
            certificates::report_old_versions(notes, directive.pos);
        } else if directive.has("TLSv1.3") && !directive.has("TLSv1.2") {
            tls.set("min_version", "1.3");
        }
    }
    let ciphers = scope.get("ssl_ciphers").map(|directive| (directive.pos, directive.argument(0)));
    certificates::ciphers(&mut tls, notes, ciphers, None);
    if let Some(directive) = scope.get("ssl_ecdh_curve") {
        certificates::groups(&mut tls, notes, directive.pos, directive.argument(0));
    }
    if scope.value("ssl_prefer_server_ciphers") == Some("off") {
        tls.set("cipher_order", "client");
    }
    tls.set_time("handshake_timeout", scope.time("ssl_handshake_timeout"));
    match scope.get("ssl_alpn") {
        // WebSocket needs HTTP/1.1, which is the default here.
        _ if listener.protocol == DraftProtocol::MqttWs => {}
        Some(directive) => tls.set("alpn", directive.arguments.clone()),
        // The default refuses clients that only offer another protocol, and NGINX serves them.
        None => tls.set("alpn", Vec::<TomlValue>::new()),
    }
    let without_passphrase = "keys have to be without a passphrase: openssl pkey -in OLD -out NEW";
    for (name, text) in [
        ("ssl_password_file", without_passphrase),
        ("ssl_conf_command", "has no counterpart"),
        ("ssl_ocsp", "has no counterpart"),
        ("ssl_engine", "has no counterpart"),
    ] {
        if let Some(directive) = scope.get(name) {
            notes.todo(directive.pos, name, text);
        }
    }
    if !tls.has("cert") {
        let text = "there is no ssl_certificate for this server; write cert and key";
        notes.todo(listener.pos, "ssl", text);
    }
    tls
}

/// One pair, or one for each kind of key.
fn certificate(tls: &mut TomlTable, scope: &BlockScope<'_>, notes: &mut Notes) {
    let keys = scope.all(&["ssl_certificate_key"]);
    let mut more = Vec::new();
    for (index, directive) in scope.all(&["ssl_certificate"]).into_iter().enumerate() {
        let key = keys.get(index).copied().unwrap_or(directive);
        let paths = [directive.argument(0), key.argument(0)];
        if paths.iter().any(|path| path.contains('$') || path.starts_with("data:")) {
            let text = "a path with variables; cert_dir reads all certificates of a folder, and clients get the one for their server name";
            notes.todo(directive.pos, "ssl_certificate", text);
            continue;
        }
        let [certificate, key] = paths.map(|path| join(scope.folder, path));
        let pair = certificates::pair(certificate, key);
        if tls.has("cert") {
            more.push(pair.into());
        } else {
            tls.extend(pair);
        }
    }
    tls.append("certificates", more);
}

fn client_auth(tls: &mut TomlTable, scope: &BlockScope<'_>, notes: &mut Notes) {
    let Some(directive) = scope.get("ssl_verify_client") else {
        return;
    };
    let verify = directive.argument(0);
    if !["on", "optional", "optional_no_ca"].contains(&verify) {
        return;
    }
    let authority = scope.path("ssl_client_certificate");
    match authority.or_else(|| scope.path("ssl_trusted_certificate")) {
        Some(authority) => tls.set("client_ca", authority),
        None => notes.todo(directive.pos, "ssl_verify_client", "there is no CA; write client_ca"),
    }
    if verify != "on" {
        tls.set("client_auth", "optional");
    }
    if verify == "optional_no_ca" {
        let text = "clients with a certificate of another CA are refused";
        notes.todo(directive.pos, "optional_no_ca", text);
    }
    tls.set_some("crl", scope.path("ssl_crl"));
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
            ("[fd00::5]", Ok("[fd00::5]:80")),
            ("10.0.0.5", Ok("10.0.0.5:80")),
            ("1883-1884", Ok("0.0.0.0:1883 0.0.0.0:1884")),
            ("1-65535", Err("too many ports; write a listener for each that you need")),
            ("53 udp", Err("UDP and QUIC are not supported")),
        ] {
            let arguments = text.split(' ').map(str::to_owned).collect();
            let directive = Directive { arguments, ..Directive::default() };
            let found = addresses(&directive, Some(80)).map(|found| found.join(" "));
            assert_eq!(found.as_deref().map_err(|why| *why), expected, "{text}");
        }
    }
}

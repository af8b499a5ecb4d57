//! `upstream` blocks and the `proxy_` settings of a server, as a pool.

use super::scope::{self, Definitions};
use crate::certificates::pair;
use crate::differences::{ATTEMPTS, BROKER_TLS, ONLY_IPV6, OTHER_HASH, SLOW_START};
use crate::ledger::{Line, Statement, WordLedger, is_listed};
use crate::model::{DraftConfig, DraftEndpoint, DraftPool};
use crate::note::{LeftOutLines, NoteLevel, SourcePos};
use crate::protocol::CHECK_WITHOUT_LOGIN;
use crate::resolver::DraftResolver;
use crate::time;
use crate::value::TomlTable;
use std::net::IpAddr;

/// Why a target of `proxy_pass` has no pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum TargetError {
    #[error("has no server that tidegate can use")]
    NoServer,
    #[error("a Unix socket; tidegate only connects by TCP")]
    UnixSocket,
    #[error(
        "the pool depends on a variable that tidegate does not have; write a listener for each pool"
    )]
    Variable,
    #[error("there is no such upstream, so NGINX refuses these clients")]
    NoUpstream,
    #[error("has no port")]
    NoPort,
}

/// The pool for a target of `proxy_pass`: an upstream or a host with a port.
pub(super) fn pool(
    target: &str,
    pos: SourcePos,
    definitions: &Definitions<'_>,
    left_out: &mut LeftOutLines,
) -> Result<DraftPool, TargetError> {
    let pool = match definitions.upstreams.get(target) {
        Some(upstream) => from_upstream(upstream, definitions, left_out),
        None => from_host(target, pos)?,
    };
    if pool.is_empty() && !pool.notes.closes() {
        return Err(TargetError::NoServer);
    }
    Ok(pool)
}

fn from_host(target: &str, pos: SourcePos) -> Result<DraftPool, TargetError> {
    if target.starts_with("unix:") {
        return Err(TargetError::UnixSocket);
    }
    if target.contains('$') {
        return Err(TargetError::Variable);
    }
    let (host, port) = target.rsplit_once(':').ok_or(TargetError::NoUpstream)?;
    if port.parse::<u16>().is_err() {
        return Err(TargetError::NoPort);
    }
    let is_address = host.chars().all(|c| c.is_ascii_digit() || ".:[]".contains(c));
    let label = host.split('.').next().unwrap_or_default();
    let name = match port {
        "18083" | "18084" => "dashboard",
        _ if is_address || label == "localhost" => "brokers",
        _ => label,
    };
    Ok(DraftPool {
        pos,
        origin: "proxy_pass".to_owned(),
        name: name.to_owned(),
        endpoints: vec![DraftEndpoint { address: local(target), ..DraftEndpoint::default() }],
        ..DraftPool::default()
    })
}

/// Replaces `localhost` by its address, which saves a DNS lookup.
fn local(address: &str) -> String {
    match address.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None => address.to_owned(),
    }
}

fn from_upstream(
    upstream: &Statement,
    definitions: &Definitions<'_>,
    left_out: &mut LeftOutLines,
) -> DraftPool {
    let ledger = WordLedger::new([upstream].into_iter().chain(&upstream.block));
    let name = ledger.value("upstream").unwrap_or_default().to_owned();
    let mut pool = DraftPool {
        pos: upstream.pos,
        origin: format!("upstream {name}"),
        name,
        ..DraftPool::default()
    };
    pool.endpoints = ledger.all(&["server"]).into_iter().filter_map(server).collect();
    pool.separate_names("service");
    let methods = ledger.all(&["least_conn", "hash", "ip_hash", "random", "least_time"]);
    for line in &methods {
        line.carry_all();
        match line.keyword() {
            "ip_hash" => pool.set_strict_affinity("source", line, OTHER_HASH),
            "random" => pool.settings.set("policy", "random-two"),
            "hash" => hash(&mut pool, line, definitions),
            "least_time" => {
                let text = "the broker with the fewest connections gets the next client";
                line.note(NoteLevel::Explains, "least_time", text);
            }
            _ => {}
        }
    }
    if methods.is_empty() && pool.has_choice() {
        let text = "without a method, NGINX takes the servers in turn; here, the one with the fewest connections is next, unless policy = \"round-robin\"";
        pool.notes.explain(upstream.pos, "upstream", text);
    }
    for line in ledger.all(&["sticky", "state"]) {
        line.todo(line.keyword(), "has no counterpart; affinity keeps clients on their broker, and discover finds brokers");
    }
    ledger.report(&[(
        "queue",
        NoteLevel::Explains,
        "not converted; join_timeout limits the search for a broker",
    )]);
    ledger.ignore(|line| is_listed("keepalive* ntlm resolver_timeout zone", line.keyword()));
    pool.resolver = resolver(&ledger);
    pool.notes.extend(ledger.finish(left_out));
    pool
}

fn server(line: &Line<'_>) -> Option<DraftEndpoint> {
    let address = line.value();
    let parameter = |name| scope::parameter(line, name);
    if address.starts_with("unix:") {
        line.todo("server", &TargetError::UnixSocket.to_string());
        return None;
    }
    if parameter("down").or_else(|| parameter("drain")).is_some() {
        line.explain(
            address,
            "left out, because it gets no clients; add it to endpoints when it should",
        );
        return None;
    }
    let outlier = "not needed: outlier detection is always on, and also counts missing CONNACKs";
    for (name, level, text) in [
        ("max_fails", NoteLevel::Explains, outlier),
        ("fail_timeout", NoteLevel::Explains, outlier),
        ("slow_start", NoteLevel::Todo, SLOW_START),
    ] {
        if parameter(name).is_some() {
            line.note(level, name, text);
        }
    }
    scope::ignore_parameters(line, "route");
    let url = parameter("service").map(|service| {
        let (service, protocol) = service.split_once('.').unwrap_or((service, "_tcp"));
        let label = |text: &str| format!("_{}", text.trim_start_matches('_'));
        format!("dns+srv://{}.{}.{address}", label(service), label(protocol))
    });
    let number = |name| parameter(name)?.parse::<u64>().ok().filter(|number| *number > 0);
    let has_port = address.rsplit_once(':').is_some_and(|(host, port)| {
        !host.ends_with(':') && port.bytes().all(|byte| byte.is_ascii_digit())
    });
    Some(DraftEndpoint {
        // The default of `http`; `stream` demands a port.
        address: if has_port { local(address) } else { format!("{address}:80") },
        weight: number("weight").filter(|weight| *weight != 1),
        max_connections: number("max_conns"),
        is_backup: parameter("backup").is_some(),
        uses_resolver: parameter("resolve").is_some() || url.is_some(),
        url,
    })
}

fn hash(pool: &mut DraftPool, line: &Line<'_>, definitions: &Definitions<'_>) {
    let variable = line.word(1);
    let is_script =
        definitions.variables.get(variable).is_some_and(|found| found.keyword() == "js_set");
    match variable {
        "$remote_addr" | "$binary_remote_addr" | "$proxy_protocol_addr" => {
            pool.set_strict_affinity("source", line, OTHER_HASH);
        }
        "$mqtt_preread_clientid" => pool.set_strict_affinity("client-id", line, OTHER_HASH),
        "$mqtt_preread_username" => pool.set_strict_affinity("username", line, OTHER_HASH),
        _ if is_script && variable.to_ascii_lowercase().replace('_', "").contains("clientid") => {
            pool.set_strict_affinity("client-id", line, OTHER_HASH);
            let text =
                "taken for the client id because of its name; tidegate needs no script for it";
            line.note(NoteLevel::Explains, variable, text);
        }
        _ => line.note(
            NoteLevel::Todo,
            "hash",
            "affinity can use the client id, the user name or the address",
        ),
    }
}

/// The `proxy_` directives of a server, as settings of its pools.
pub(super) fn settings(
    ledger: &WordLedger<'_>,
    definitions: &Definitions<'_>,
    has_tls: bool,
    config: &mut DraftConfig<'_>,
) -> TomlTable {
    config.resolvers.extend(resolver(ledger));
    for line in ledger.all(&["proxy_next_upstream", "proxy_next_upstream_tries"]) {
        if line.word(1) == "off" || line.keyword() == "proxy_next_upstream_tries" {
            line.explain(line.keyword(), ATTEMPTS);
        }
    }
    let mut settings = TomlTable::default();
    if let Some(line) = ledger.last("proxy_protocol").filter(|line| line.word(1) == "v2") {
        settings.set("proxy_protocol", line.value());
    } else if scope::is_on(ledger, "proxy_protocol") {
        settings.set("proxy_protocol", "v1");
    }
    settings.set_time("connect_timeout", scope::duration(ledger, "proxy_connect_timeout"));
    if let Some(line) = ledger.last("proxy_bind") {
        settings.set_some("source_addresses", sources(line, definitions, &mut config.left_out));
    }
    if has_tls {
        settings.set("tls", tls(ledger, definitions));
    } else {
        ledger.ignore(|line| line.keyword().starts_with("proxy_ssl_"));
    }
    for check in ledger.all(&["health_check"]) {
        health(&mut settings, check);
    }
    settings
}

/// The name servers for `resolve`, and for names in variables.
fn resolver(ledger: &WordLedger<'_>) -> Option<DraftResolver> {
    let line = ledger.last("resolver")?;
    line.carry_all();
    let valid = scope::parameter(line, "valid");
    // With 0, NGINX goes by the TTL.
    let refresh_ms = valid.and_then(time::nginx).filter(|time| *time > 0);
    if scope::parameter(line, "ipv4") == Some("off") {
        line.note(NoteLevel::Todo, "ipv4=off", ONLY_IPV6);
    }
    let servers = line.from(1).iter().filter(|word| !word.contains('=')).cloned().collect();
    Some(DraftResolver { pos: line.pos, keyword: "resolver", servers, refresh_ms })
}

/// `proxy_bind` with an address, or with a `split_clients` that spreads the connections over
/// several.
fn sources(
    line: &Line<'_>,
    definitions: &Definitions<'_>,
    left_out: &mut LeftOutLines,
) -> Option<Vec<String>> {
    let texts = match definitions.variables.get(line.value()) {
        _ if line.word(1) == "off" => return None,
        Some(shares) if shares.keyword() == "split_clients" => {
            shares.leave_out(left_out);
            shares.block.iter().map(|share| share.word(1)).collect()
        }
        _ => vec![line.word(1)],
    };
    let address = |text: &str| {
        let host = text
            .split_once(':')
            .filter(|(_, port)| !port.contains(':'))
            .map_or(text, |(host, _)| host);
        host.parse::<IpAddr>().ok().map(|address| address.to_string())
    };
    let mut addresses: Option<Vec<_>> = texts.into_iter().map(address).collect();
    if line.word(2) == "transparent" {
        line.todo("proxy_bind", "brokers see the clients' addresses by proxy_protocol instead");
        return None;
    }
    match &mut addresses {
        Some(addresses) => addresses.dedup(),
        None => line.todo("proxy_bind", "write the addresses into source_addresses of the pool"),
    }
    addresses
}

/// TLS to the brokers. NGINX only verifies them on request.
fn tls(ledger: &WordLedger<'_>, definitions: &Definitions<'_>) -> TomlTable {
    let path = |name| definitions.path(ledger.last(name)?);
    let mut tls = TomlTable::default();
    let authority = path("proxy_ssl_trusted_certificate");
    if scope::is_on(ledger, "proxy_ssl_verify") {
        tls.set_some("ca", authority);
    } else {
        tls.set("verify", false);
    }
    match ledger.last("proxy_ssl_name") {
        Some(line) if line.word(1).contains('$') => {
            line.todo(
                "proxy_ssl_name",
                "brokers get one server name for all clients: tls.server_name",
            );
        }
        line => tls.set_some("server_name", line.map(Line::value)),
    }
    if let Some((cert, key)) = path("proxy_ssl_certificate").zip(path("proxy_ssl_certificate_key"))
    {
        tls.extend(pair(cert, key));
    }
    ledger.report(&[(
        "proxy_ssl_ciphers proxy_ssl_protocols proxy_ssl_verify_depth",
        NoteLevel::Todo,
BROKER_TLS), ("proxy_ssl_alpn", NoteLevel::Todo, "has no counterpart; if the brokers demand ALPN on this port, as AWS IoT does on 443, use their port for MQTT over TLS")]);
    ledger
        .ignore(|line| is_listed("proxy_ssl_server_name proxy_ssl_session_reuse", line.keyword()));
    tls
}

/// The default `interval` of `health_check`.
const CHECK_INTERVAL_MS: u64 = 5000;

/// `health_check` of NGINX Plus.
fn health(settings: &mut TomlTable, check: &Line<'_>) {
    let parameter = |name| scope::parameter(check, name);
    if parameter("mqtt").is_some() {
        settings.set("health.probe", "tcp");
        check.note(NoteLevel::Todo, "health_check mqtt", CHECK_WITHOUT_LOGIN);
    }
    let interval = parameter("interval").and_then(time::nginx);
    settings.set_time("health.interval", interval);
    let [passes, fails] =
        ["passes", "fails"].map(|name| Some(parameter(name)?.parse::<u64>().ok()?.clamp(1, 100)));
    // Our checks of a rising broker follow each other more quickly by default, so the same count
    // would let clients into a starting broker sooner.
    if passes > Some(1) {
        let interval = interval.or(Some(CHECK_INTERVAL_MS));
        settings.set_time("health.interval", interval);
        settings.set_time("health.fast_interval", interval);
    }
    settings.set_some("health.rise", passes);
    settings.set_some("health.fall", fails);
    check.carry(0..1);
    scope::ignore_parameters(check, "jitter mandatory persistent");
    if check.words.iter().any(|word| is_listed("match=* port=* uri=*", word)) {
        check
            .todo("health_check", "match, port and uri are not converted; see [pools.NAME.health]");
    }
}

//! Converts the servers of a backend and their balancing to a pool.

use super::global::Global;
use super::parameters::Parameters;
use super::section::Proxy;
use super::store::NOT_STORED;
use super::{ImportContext, acl, bind, health, keywords};
use crate::certificates::pair;
use crate::differences::{ATTEMPTS, BROKER_TLS, NO_STICK_TABLE, OTHER_HASH, SLOW_START};
use crate::ledger::{Difference, Line, WordLedger, is_listed};
use crate::model::{DraftEndpoint, DraftPool};
use crate::note::{LeftOutLines, NoteLevel};
use crate::protocol::NO_IDLE_TIMEOUT;
use crate::time;
use crate::value::TomlTable;
use std::net::IpAddr;

/// Parameters of servers that tidegate has in another form, or not at all.
const DIFFERENCES: [Difference; 12] = [
    ("slowstart", NoteLevel::Todo, SLOW_START),
    ("observe on-error", NoteLevel::Explains, "not needed: outlier detection is always on"),
    (
        "agent-check",
        NoteLevel::Todo,
        "no agent is asked; a load table in the pool reads the load of the brokers (docs/emqx.md)",
    ),
    (
        "maxqueue minconn",
        NoteLevel::Explains,
        "clients do not wait for a full broker, but go to another one",
    ),
    (
        "track",
        NoteLevel::Todo,
        "each pool probes its own brokers, so one that fails only the tracked check, such as a standby, gets clients; write that check into health",
    ),
    (
        "hash-key",
        NoteLevel::Explains,
        "cannot be chosen: affinity_strict hashes the host name of a broker that has one of its own, and otherwise the address is hashed",
    ),
    (
        "on-marked-up",
        NoteLevel::Todo,
        "clients stay on a backup when another broker comes back; `tidegate level`, or level in the pool, moves them",
    ),
    (
        "proxy-v2-options",
        NoteLevel::Todo,
        "the fields of tidegate's header cannot be chosen; check that the brokers get those that they need",
    ),
    ("non-stick", NoteLevel::Todo, "has no counterpart: affinity applies to all brokers of a pool"),
    (
        "resolve-net resolve-prefer",
        NoteLevel::Todo,
        "tidegate uses all addresses of a name, and prefers IPv4 for a broker that has both families",
    ),
    (
        "init-state",
        NoteLevel::Explains,
        "has no counterpart: the first probe of a broker decides whether it is up",
    ),
    bind::USER_TIMEOUT,
];

/// Parameters of servers that need no counterpart.
const NO_EFFECT: &str = "agent-* cookie guid id init-addr max-reuse no-agent-check no-ssl-reuse no-tfo no-tls-tickets pool-* \
    resolve-opts ssl-reuse stick strict-maxconn tfo tls-tickets";

/// Lines of a backend section that tidegate has in another form, or not at all.
const LINE_DIFFERENCES: [Difference; 2] = [
    (
        "cookie",
        NoteLevel::Todo,
        "tidegate sets and reads no cookies; affinity keeps a client on its broker",
    ),
    (
        "load-server-state-from-file",
        NoteLevel::Explains,
        "not needed: drains and weights outlive a restart",
    ),
];

/// Parameters for TLS to the servers that have no counterpart.
const OTHER_TLS: &str =
    "alpn ciphers ciphersuites crl-file force-* no-sslv3 no-tlsv* npn ssl-max-ver ssl-min-ver";

const NO_AFFINITY: &str = "affinity can use the client id, the user name or the address";

/// The pool of a section. `listen_port` is the default for servers without a port.
pub(super) fn pool(
    proxy: &Proxy<'_>,
    context: &ImportContext<'_>,
    listen_port: Option<u16>,
    left_out: &mut LeftOutLines,
) -> DraftPool {
    let lines = proxy.lines.iter().copied().filter(|line| keywords::is_for_backend(line));
    let ledger = WordLedger::new([proxy.header].into_iter().chain(lines));
    ledger.value(proxy.header.keyword());
    let (pos, name) = (proxy.header.pos, proxy.name().to_owned());
    let mut pool = DraftPool { pos, origin: proxy.origin(), name, ..DraftPool::default() };
    servers(&mut pool, &ledger, &context.global, listen_port);
    simplify(&mut pool);
    pool.separate_names("server-template");
    policy(&mut pool, &ledger, context);
    if let Some((line, milliseconds)) = keywords::timeout(&ledger, "connect") {
        pool.settings.set_time("connect_timeout", Some(milliseconds));
        if pool.settings.get("connect_timeout") != Some(&time::format(milliseconds).into()) {
            line.note(NoteLevel::Explains, "timeout connect", "the nearest possible value");
        }
    }
    for name in ["server", "tunnel"] {
        // These time-outs become settings of the listener. Only a backend's own lines are explained
        // here; the listener explains those that it shares with this section.
        let own = keywords::timeout(&ledger, name)
            .filter(|(line, _)| line.pos > pos && proxy.last("bind").is_none());
        if let Some((line, _)) = own {
            line.note(NoteLevel::Explains, &line.label(), NO_IDLE_TIMEOUT);
        }
    }
    for line in ledger.all(&["retries"]).into_iter().filter(|line| line.word(1) == "0") {
        line.explain("retries", ATTEMPTS);
    }
    let uses_all_backups = ledger.all(&["option"]).iter().any(|line| line.word(1) == "allbackups");
    if !uses_all_backups && pool.endpoints.iter().filter(|endpoint| endpoint.is_backup).count() > 1
    {
        let text =
            "HAProxy uses only the first backup that is up; here, all backups share the clients";
        pool.notes.todo(pos, "backup", text);
    }
    ledger.report(&LINE_DIFFERENCES);
    keywords::mode(&ledger);
    ledger.ignore(|line| line.keyword() == "disabled");
    keywords::ignore_the_rest(&ledger);
    pool.notes.extend(ledger.finish(left_out));
    pool
}

fn servers(
    pool: &mut DraftPool,
    ledger: &WordLedger<'_>,
    global: &Global<'_>,
    listen_port: Option<u16>,
) {
    let probe = health::probe(ledger, pool.pos);
    let timeouts = health::CheckTimeouts::read(ledger);
    // A `default-server` applies to the servers after it. `source` of the section has the form of
    // that parameter.
    let (mut defaults, mut unused) = (Parameters::default(), Vec::new());
    if let Some(line) = ledger.last("source") {
        defaults.read(line, 0);
    }
    let mut common: Option<TomlTable> = None;
    for line in ledger.all(&["default-server", "server", "server-template"]) {
        if line.keyword() == "default-server" {
            defaults.read(line, 1);
            unused.push(line);
            continue;
        }
        for default in unused.drain(..) {
            default.carry(0..1);
        }
        // `server-template` has a number in front of its address.
        let at = 2 + usize::from(line.keyword() == "server-template");
        let mut parameters = defaults.clone();
        parameters.read(line, at + 1);
        line.carry(0..at + 1);
        let mut settings = settings(&parameters, global);
        let health = health::settings(&probe, &parameters, timeouts);
        settings.set_some("health", Some(health).filter(|health| !health.is_empty()));
        let Some(endpoint) = endpoint(line, line.word(at), &parameters, listen_port) else {
            continue;
        };
        pool.endpoints.push(endpoint);
        if *common.get_or_insert_with(|| settings.clone()) != settings {
            let text =
                "differs from the first server; a pool has the same settings for all brokers";
            line.note(NoteLevel::Todo, line.word(1), text);
        }
    }
    unused.into_iter().for_each(Line::ignore);
    pool.settings = common.unwrap_or_default();
}

fn endpoint(
    line: &Line<'_>,
    address: &str,
    parameters: &Parameters<'_>,
    listen_port: Option<u16>,
) -> Option<DraftEndpoint> {
    let (weight, max_connections) = (parameters.number("weight"), parameters.number("maxconn"));
    let is_backup = parameters.is_on("backup", "no-backup");
    let uses_resolver = parameters.take("resolvers").is_some();
    if parameters.is_on("disabled", "enabled") || parameters.take("weight") == Some("0") {
        let text = "left out, because it gets no clients; add it to endpoints when it should";
        line.note(NoteLevel::Explains, line.word(1), text);
        return None;
    }
    let address = server_address(address, listen_port);
    let address = address
        .inspect_err(|why| line.note(NoteLevel::Todo, line.word(1), why.to_string()))
        .ok()?;
    let url = (line.keyword() == "server-template" || address.starts_with('_')).then(|| {
        match address.rsplit_once(':') {
            Some((host, _)) if host.starts_with('_') => format!("dns+srv://{host}"),
            _ => format!("dns+a://{address}"),
        }
    });
    Some(DraftEndpoint { address, weight, max_connections, is_backup, url, uses_resolver })
}

/// Why the address of a server is left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum ServerError {
    #[error("no TCP address")]
    NotTcp,
    #[error("has a port relative to that of the client; write the port")]
    RelativePort,
    #[error("has no port, and there are several listeners; write the port")]
    NoPort,
}

/// `10.0.0.11:1883`, `emqx-1:1883`, `fd00::11:1883`; without a port, it is the one that the client
/// used.
fn server_address(text: &str, listen_port: Option<u16>) -> Result<String, ServerError> {
    let (family, text) = text.split_once('@').unwrap_or(("", text));
    if ["unix", "abns", "abnsz", "sockpair", "rhttp"].contains(&family) || text.starts_with('/') {
        return Err(ServerError::NotTcp);
    }
    let is_port = |port: &str| {
        port.starts_with('$')
            || (!port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit()))
    };
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if is_port(port) && !host.ends_with(':') => (host, port.to_owned()),
        Some((_, port)) if port.starts_with(['+', '-']) => {
            return Err(ServerError::RelativePort);
        }
        _ => match listen_port {
            Some(port) => (text.trim_end_matches(':'), port.to_string()),
            None if text.starts_with('_') => (text, String::new()),
            None => return Err(ServerError::NoPort),
        },
    };
    let bare = host.trim_matches(['[', ']']);
    Ok(if bare.contains(':') { format!("[{bare}]:{port}") } else { format!("{bare}:{port}") })
}

/// The pool settings that follow from one server. They are usually the same for all servers.
fn settings(parameters: &Parameters<'_>, global: &Global<'_>) -> TomlTable {
    let mut settings = TomlTable::default();
    let v2 = parameters.last_of(&[
        "send-proxy-v2",
        "send-proxy-v2-ssl",
        "send-proxy-v2-ssl-cn",
        "no-send-proxy-v2",
        "no-send-proxy-v2-ssl",
        "no-send-proxy-v2-ssl-cn",
    ]);
    let has_v1 = parameters.is_on("send-proxy", "no-send-proxy");
    if v2.is_some_and(|last| !last.name.starts_with("no-")) {
        settings.set("proxy_protocol", "v2");
    } else if has_v1 {
        settings.set("proxy_protocol", "v1");
    }
    if parameters.is_on("ssl", "no-ssl") {
        settings.set("tls", tls(parameters, global));
    } else {
        parameters.ignore(OTHER_TLS);
        parameters.ignore("ca-file crt sni verify verifyhost");
    }
    let address = parameters
        .take("source")
        .map(|source| source.rsplit_once(':').map_or(source, |(host, _)| host));
    let address = address.filter(|address| !["0.0.0.0", "*", ""].contains(address));
    settings.set_some("source_addresses", address.map(|address| vec![address]));
    parameters.report(
        "usesrc",
        NoteLevel::Todo,
        "brokers see the clients' addresses by proxy_protocol instead",
    );
    settings.set_some(
        "outlier.failures",
        parameters.number("error-limit").map(|count| count.min(1000)),
    );
    if parameters.take("on-marked-down") == Some("shutdown-sessions") {
        let text = "on_down = \"close\" is narrower: it closes a connection only when the broker's host has acknowledged nothing on it for on_down_grace. A broker that only fails its check keeps its clients";
        parameters.report("on-marked-down", NoteLevel::Explains, text);
        settings.set("on_down", "close");
    }
    let is_address = |method: &str| method.parse::<IpAddr>().is_ok();
    for parameter in
        parameters.named(&["init-addr"]).filter(|init| init.value.split(',').any(is_address))
    {
        let text = "tidegate has no address for a name that was never resolved; write it as a backup into endpoints";
        parameter.report(NoteLevel::Todo, text);
    }
    parameters.report_all(&DIFFERENCES);
    parameters.ignore(NO_EFFECT);
    settings
}

/// TLS to the servers, which HAProxy verifies by default.
fn tls(parameters: &Parameters<'_>, global: &Global<'_>) -> TomlTable {
    let mut tls = TomlTable::default();
    let verifies =
        parameters.take("verify").map_or(global.verifies_servers, |verify| verify != "none");
    let authority = parameters.take("ca-file").filter(|path| !path.starts_with('@'));
    if verifies {
        tls.set_some("ca", authority.map(|path| global.authority(path)));
    } else {
        tls.set("verify", false);
    }
    let (sni, host) = (parameters.take("sni"), parameters.take("verifyhost"));
    let sent = sni.and_then(|sni| sni.strip_prefix("str(")?.strip_suffix(')'));
    if sni.is_some() && sent.is_none() {
        parameters.report(
            "sni",
            NoteLevel::Todo,
            "brokers get one server name for all clients: tls.server_name",
        );
    } else if verifies && sent.or(host).is_none() {
        let text = "HAProxy verifies no name without verifyhost, but tidegate does; write the name in the brokers' certificates into tls.server_name";
        parameters.report("ssl", NoteLevel::Todo, text);
    }
    tls.set_some("server_name", sent.or(host));
    if let Some(name) = parameters.take("crt") {
        let own = global.certificates.path(name).map(|path| pair(path.as_str(), path.as_str()));
        match own.or_else(|| global.certificates.stored(name)) {
            Some(pair) => tls.extend(pair),
            None => parameters.report("crt", NoteLevel::Todo, NOT_STORED),
        }
    }
    parameters.report(OTHER_TLS, NoteLevel::Todo, BROKER_TLS);
    tls
}

/// Omits the weights if all are equal, and moves equal connection limits to the pool.
fn simplify(pool: &mut DraftPool) {
    let Some(first) = pool.endpoints.first().cloned() else {
        return;
    };
    if pool.endpoints.iter().all(|endpoint| endpoint.weight == first.weight) {
        pool.endpoints.iter_mut().for_each(|endpoint| endpoint.weight = None);
    }
    let most = first.max_connections;
    if pool.endpoints.iter().all(|endpoint| endpoint.max_connections == most) {
        pool.endpoints.iter_mut().for_each(|endpoint| endpoint.max_connections = None);
        pool.settings.set_some("max_connections", most);
    }
}

/// `balance` and `stick`.
fn policy(pool: &mut DraftPool, ledger: &WordLedger<'_>, context: &ImportContext<'_>) {
    // The value of `affinity` for the expression at the third word, if nothing but the name of a
    // table follows.
    let affinity = |line: &Line<'_>| {
        let (expression, rest) = acl::expression(line.from(2));
        let name = expression.strip_prefix("var(").and_then(|name| name.strip_suffix(')'));
        let assigned = name.and_then(|name| context.variables.get(&*format!("set-var({name})")));
        let expression = assigned.unwrap_or(&expression);
        let affinity = match acl::mqtt_field(expression) {
            Some(("client_id", _)) => Some("client-id"),
            Some(_) => Some("username"),
            None => (expression == "src").then_some("source"),
        };
        let affinity =
            affinity.filter(|_| rest.is_empty() || matches!(rest, [word, _] if word == "table"));
        match affinity {
            Some(_) => line.carry_all(),
            None if expression.contains('，') => {
                line.todo(line.keyword(), "has full-width commas");
            }
            None => line.todo(line.keyword(), NO_AFFINITY),
        }
        affinity
    };
    for line in ledger.all(&["stick"]) {
        if let Some(key) = affinity(line) {
            pool.set_strict_affinity(key, line, NO_STICK_TABLE);
        }
    }
    let has_choice = pool.has_choice() && !pool.settings.has("affinity");
    let Some(line) = ledger.last("balance") else {
        if has_choice {
            let text = "not set, so HAProxy takes the servers in turn, or since 3.3 the better of two random ones; here, the one with the fewest connections is next, unless policy is \"round-robin\" or \"random-two\"";
            pool.notes.explain(pool.pos, "balance", text);
        }
        return;
    };
    match line.value() {
        // With `policy = "round-robin"`, each instance would decide alone.
        name @ ("roundrobin" | "static-rr") if has_choice => {
            let text = "HAProxy takes the servers in turn; here, the one with the fewest connections over all instances is next, which `tidegate level` needs";
            line.note(NoteLevel::Explains, name, text);
        }
        "leastconn" | "roundrobin" | "static-rr" => {}
        "source" => hash(pool, "source", line, ledger),
        name if is_listed("random*", name) => pool.settings.set("policy", "random-two"),
        "hash" => {
            if let Some(key) = affinity(line) {
                hash(pool, key, line, ledger);
            }
        }
        name => line.todo(
            name,
            "has no counterpart; the broker with the fewest connections gets the next client",
        ),
    }
}

/// `balance source` and `balance hash`. `key` is a value of `affinity`.
fn hash(pool: &mut DraftPool, key: &str, balance: &Line<'_>, ledger: &WordLedger<'_>) {
    if pool.settings.has("affinity") {
        // The stick table prevails. The hash has placed only the clients that were not in it.
        if key == "source" {
            pool.settings.set("policy", "source-hash");
        }
        let text = "a pool has one affinity, which is that of the stick line";
        return balance.note(NoteLevel::Explains, "balance", text);
    }
    // HAProxy bounds the load only of a consistent hash.
    let is_consistent = ledger.last("hash-type").is_some_and(|line| line.word(1) == "consistent");
    match ledger.last("hash-balance-factor").filter(|line| is_consistent && line.word(1) != "0") {
        Some(factor) => {
            pool.settings.set("affinity", key);
            balance.note(NoteLevel::Explains, "balance", OTHER_HASH);
            let text = "the bound cannot be chosen: a client gets another broker when its own is 10 % above the even share; affinity_strict = true removes the bound";
            factor.todo("hash-balance-factor", text);
        }
        None => pool.set_strict_affinity(key, balance, OTHER_HASH),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_have_a_host_and_a_port() {
        for (text, listen_port, expected) in [
            ("10.0.0.11:1883", None, Ok("10.0.0.11:1883")),
            ("emqx-1:1883", None, Ok("emqx-1:1883")),
            ("emqx-1", Some(1883), Ok("emqx-1:1883")),
            ("[fd00::11]:1883", None, Ok("[fd00::11]:1883")),
            ("ipv6@fd00::11:1883", None, Ok("[fd00::11]:1883")),
            ("${BROKER}:${PORT}", None, Ok("${BROKER}:${PORT}")),
            ("emqx-1", None, Err(ServerError::NoPort)),
            ("emqx-1:+10", None, Err(ServerError::RelativePort)),
            ("/run/a.sock", None, Err(ServerError::NotTcp)),
        ] {
            let found = server_address(text, listen_port);
            assert_eq!(found.as_deref().map_err(|why| *why), expected, "{text}");
        }
    }
}

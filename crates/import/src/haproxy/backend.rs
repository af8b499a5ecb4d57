//! Converts the servers of a backend and their balancing to a pool.

use super::condition;
use super::global::Global;
use super::health;
use super::parameters::Parameters;
use super::proxy::Proxy;
use super::requests;
use super::section::HaproxyLine;
use crate::certificates::pair;
use crate::model::{DraftEndpoint, DraftPool};
use crate::note::{Notes, SourcePos};
use crate::time;
use crate::value::TomlTable;

/// Parameters of servers that need no counterpart.
const NOT_NEEDED: [(&str, &str); 6] = [
    ("slowstart", "not needed: join_rate limits the new connections of a broker that comes back"),
    ("observe", "not needed: outlier detection is always on"),
    ("agent-check", "a load table in the pool reads the load of the brokers (docs/emqx.md)"),
    ("maxqueue", "clients do not wait for a full broker, but go to another one"),
    ("minconn", "clients do not wait for a full broker, but go to another one"),
    ("track", "has no counterpart: each pool checks its own brokers"),
];

const NO_AFFINITY: &str = "affinity can use the client id, the user name or the address";

/// A `server` line with the defaults of its section.
pub(super) struct ServerLine<'a, 's> {
    pub(super) proxy: &'a Proxy<'s>,
    line: &'s HaproxyLine,
    pub(super) parameters: Parameters,
}

/// The pool of a section. `listen_port` is the default for servers without a port.
pub(super) fn pool(proxy: &Proxy<'_>, global: &Global<'_>, listen_port: Option<u16>) -> DraftPool {
    let section = proxy.section;
    let mut pool = DraftPool {
        pos: section.pos,
        origin: format!("{} {}", section.kind, section.name),
        name: section.name.clone(),
        ..DraftPool::default()
    };
    if section.kind == "backend" {
        pool.notes.extend(proxy.notes.clone());
        requests::of_backend(proxy, &mut pool.notes);
    }
    let mut common: Option<TomlTable> = None;
    let mut defaults = Parameters::default();
    for line in proxy.all(&["default-server"]) {
        defaults.read(line.from(1));
    }
    for line in proxy.servers() {
        let mut parameters = defaults.clone();
        parameters.read(line.from(3 + template_offset(line)));
        let server = ServerLine { proxy, line, parameters };
        add_server(&mut pool, &server, listen_port);
        let settings = settings(&server, global, &mut pool.notes);
        if *common.get_or_insert_with(|| settings.clone()) != settings {
            let text =
                "differs from the first server; a pool has the same settings for all brokers";
            pool.notes.todo(line.pos, line.word(1), text);
        }
    }
    pool.settings = common.unwrap_or_default();
    simplify(&mut pool);
    policy(&mut pool, proxy);
    if let Some((pos, milliseconds)) = proxy.timeout("connect") {
        pool.settings.set_time("connect_timeout", Some(milliseconds));
        if pool.settings.get("connect_timeout") != Some(&time::format(milliseconds).into()) {
            pool.notes.explain(pos, "timeout connect", "the nearest possible value");
        }
    }
    pool
}

/// `server-template` has a number in front of its address.
fn template_offset(line: &HaproxyLine) -> usize {
    usize::from(line.word(0) == "server-template")
}

fn add_server(pool: &mut DraftPool, server: &ServerLine<'_, '_>, listen_port: Option<u16>) {
    let ServerLine { line, parameters, .. } = server;
    let (name, pos) = (line.word(1), line.pos);
    if parameters.has("disabled") || parameters.get("weight") == Some("0") {
        let text = "left out, because it gets no clients; add it to endpoints when it should";
        return pool.notes.todo(pos, name, text);
    }
    let address = match server_address(line.word(2 + template_offset(line)), listen_port) {
        Ok(address) => address,
        Err(why) => return pool.notes.todo(pos, name, why),
    };
    if template_offset(line) == 1 {
        let is_service = address.starts_with('_');
        let host = address.rsplit_once(':').map_or(&*address, |(host, _)| host);
        let url =
            if is_service { format!("dns+srv://{host}") } else { format!("dns+a://{address}") };
        pool.names.push(url);
        return;
    }
    let number = |name| parameters.get(name)?.parse::<u64>().ok().filter(|number| *number > 0);
    pool.endpoints.push(DraftEndpoint {
        address,
        weight: number("weight"),
        max_connections: number("maxconn"),
        is_backup: parameters.has("backup"),
    });
}

/// `10.0.0.11:1883`, `emqx-1:1883`, `fd00::11:1883`; without a port, it is the one that the client used.
fn server_address(text: &str, listen_port: Option<u16>) -> Result<String, &'static str> {
    let (family, text) = text.split_once('@').unwrap_or(("", text));
    if ["unix", "abns", "abnsz", "sockpair", "rhttp"].contains(&family) || text.starts_with('/') {
        return Err("no TCP address");
    }
    let is_port = |port: &str| {
        port.starts_with('$')
            || (!port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit()))
    };
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if is_port(port) && !host.ends_with(':') => (host, port.to_owned()),
        Some((_, port)) if port.starts_with(['+', '-']) => {
            return Err("has a port relative to that of the client; write the port");
        }
        _ => match listen_port {
            Some(port) => (text.trim_end_matches(':'), port.to_string()),
            None => return Err("has no port, and there are several listeners; write the port"),
        },
    };
    let bare = host.trim_matches(['[', ']']);
    Ok(if bare.contains(':') { format!("[{bare}]:{port}") } else { format!("{bare}:{port}") })
}

/// The pool settings that follow from one server. They are usually the same for all servers.
fn settings(server: &ServerLine<'_, '_>, global: &Global<'_>, notes: &mut Notes) -> TomlTable {
    let ServerLine { proxy, line, parameters } = server;
    let mut settings = TomlTable::default();
    let has = |name: &str| parameters.has(name);
    if ["send-proxy-v2", "send-proxy-v2-ssl", "send-proxy-v2-ssl-cn"].into_iter().any(has) {
        settings.set("proxy_protocol", "v2");
    } else if has("send-proxy") {
        settings.set("proxy_protocol", "v1");
    }
    if has("ssl") {
        settings.set("tls", tls(parameters, global, line.pos, notes));
    }
    let source = parameters.get("source").or_else(|| proxy.value("source"));
    let address = source.map(|source| source.rsplit_once(':').map_or(source, |(host, _)| host));
    let address = address.filter(|address| !["0.0.0.0", "*", ""].contains(address));
    settings.set_some("source_addresses", address.map(|address| vec![address]));
    if has("usesrc") {
        let text = "brokers see the clients' addresses by proxy_protocol instead";
        notes.todo(line.pos, "usesrc", text);
    }
    let limit = parameters.get("error-limit").and_then(|count| count.parse::<u64>().ok());
    settings.set_some("outlier.failures", limit.map(|count| count.clamp(1, 1000)));
    for (name, text) in NOT_NEEDED.into_iter().filter(|(name, _)| has(name)) {
        notes.explain(line.pos, name, text);
    }
    health::settings(&mut settings, server, notes);
    settings
}

/// TLS to the servers, which HAProxy verifies by default.
fn tls(
    parameters: &Parameters,
    global: &Global<'_>,
    pos: SourcePos,
    notes: &mut Notes,
) -> TomlTable {
    let mut tls = TomlTable::default();
    let skips_verification = match parameters.get("verify") {
        Some(verify) => verify == "none",
        None => global.value("ssl-server-verify") == "none",
    };
    if skips_verification {
        tls.set("verify", false);
    } else if let Some(authority) = parameters.get("ca-file").filter(|path| !path.starts_with('@'))
    {
        tls.set("ca", global.authority(authority));
    }
    let name = parameters.get("sni").and_then(|sni| sni.strip_prefix("str(")?.strip_suffix(')'));
    if let Some(name) = name.or_else(|| parameters.get("verifyhost")) {
        tls.set("server_name", name);
    } else if parameters.has("sni") {
        notes.todo(pos, "sni", "brokers get one server name for all clients: tls.server_name");
    }
    if let Some(certificate) = parameters.get("crt") {
        let path = global.certificate(certificate);
        tls.extend(pair(path.as_str(), path.as_str()));
    }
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
fn policy(pool: &mut DraftPool, proxy: &Proxy<'_>) {
    for line in proxy.all(&["stick"]) {
        let (expression, _) = condition::expression(line.from(2));
        match affinity(&expression) {
            Some(affinity) => pool.settings.set("affinity", affinity),
            None => pool.notes.todo(line.pos, "stick", NO_AFFINITY),
        }
    }
    let Some(line) = proxy.get("balance") else {
        if pool.endpoints.len() + pool.names.len() > 1 {
            let text = "not set, so HAProxy takes the servers in turn; here, the one with the fewest connections is next, unless policy = \"round-robin\"";
            pool.notes.explain(proxy.section.pos, "balance", text);
        }
        return;
    };
    let algorithm = line.word(1);
    let policy = match algorithm.split('(').next().unwrap_or_default() {
        "leastconn" => return,
        "roundrobin" | "static-rr" => "round-robin",
        "source" => "source-hash",
        "random" => "random-two",
        "hash" => {
            let (expression, _) = condition::expression(line.from(2));
            let resolved = variable(&expression, proxy).unwrap_or(expression);
            match affinity(&resolved) {
                Some("source") => "source-hash",
                Some(affinity) => return pool.settings.set("affinity", affinity),
                None => return pool.notes.todo(line.pos, "balance hash", NO_AFFINITY),
            }
        }
        _ => {
            let text =
                "has no counterpart; the broker with the fewest connections gets the next client";
            return pool.notes.todo(line.pos, algorithm, text);
        }
    };
    pool.settings.set("policy", policy);
}

/// The value of `affinity` for a sample expression.
fn affinity(expression: &str) -> Option<&'static str> {
    match condition::mqtt_field(expression) {
        Some("client_id") => Some("client-id"),
        Some(_) => Some("username"),
        None => (expression == "src" || expression.starts_with("src,")).then_some("source"),
    }
}

/// The expression behind `var(sess.name)`, which a `set-var` of the section defines.
fn variable(expression: &str, proxy: &Proxy<'_>) -> Option<String> {
    let name = expression.strip_prefix("var(")?.split([',', ')']).next()?;
    let action = format!("set-var({name})");
    let found = proxy.requests().find_map(|line| {
        let at = line.words.iter().position(|word| *word == action)?;
        Some(condition::expression(line.from(at + 1)).0)
    });
    // The frontend may set the variable. Its name often shows what it holds.
    found.or_else(|| {
        let name = name.to_ascii_lowercase().replace(['_', '-', '.'], "");
        name.contains("clientid").then(|| "mqtt_field_value(connect,client_identifier)".to_owned())
    })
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
            ("emqx-1", None, Err("has no port, and there are several listeners; write the port")),
            ("emqx-1:+10", None, Err("has a port relative to that of the client; write the port")),
            ("/run/a.sock", None, Err("no TCP address")),
        ] {
            let found = server_address(text, listen_port);
            assert_eq!(found.as_deref().map_err(|why| *why), expected, "{text}");
        }
    }
}

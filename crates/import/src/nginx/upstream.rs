//! `upstream` blocks and the `proxy_` settings of a server, as a pool.

use super::scope::BlockScope;
use super::tree::Directive;
use super::variable::{MapKey, Variables, key_of};
use crate::certificates::pair;
use crate::model::{DraftEndpoint, DraftPool};
use crate::note::{LeftOutLines, Notes, SourcePos};
use crate::time;
use crate::value::TomlTable;

/// The pool for a target of `proxy_pass`: an upstream or a host with a port.
pub(super) fn pool(
    target: &str,
    pos: SourcePos,
    scope: &BlockScope<'_>,
    left_out: &mut LeftOutLines,
) -> Result<DraftPool, &'static str> {
    let mut pool = match scope.upstreams.get(target) {
        Some(upstream) => from_upstream(upstream, scope.variables, left_out),
        None => from_host(target, pos)?,
    };
    if pool.is_empty() {
        return Err("has no server that tidegate can use");
    }
    settings(&mut pool, scope);
    Ok(pool)
}

fn from_host(target: &str, pos: SourcePos) -> Result<DraftPool, &'static str> {
    if target.starts_with("unix:") {
        return Err("a Unix socket; tidegate only connects by TCP");
    }
    if target.contains('$') {
        return Err(
            "the pool depends on a variable that tidegate does not have; write a listener for each pool",
        );
    }
    let (host, port) = target.rsplit_once(':').ok_or("there is no such upstream")?;
    if port.parse::<u16>().is_err() {
        return Err("has no port");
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
    upstream: &Directive,
    variables: &Variables<'_>,
    left_out: &mut LeftOutLines,
) -> DraftPool {
    let name = upstream.argument(0).to_owned();
    let mut pool = DraftPool {
        pos: upstream.pos,
        origin: format!("upstream {name}"),
        name,
        ..DraftPool::default()
    };
    let mut has_method = false;
    for directive in &upstream.block {
        has_method |=
            ["least_conn", "hash", "ip_hash", "random", "least_time"].contains(&&*directive.name);
        match &*directive.name {
            "server" => server(&mut pool, directive),
            "least_conn" | "least_time" => {}
            "ip_hash" => pool.settings.set("policy", "source-hash"),
            "random" => pool.settings.set("policy", "random-two"),
            "hash" => hash(&mut pool, directive, variables),
            "sticky" => {
                let text = "affinity keeps clients on their broker: \"client-id\", \"username\" or \"source\"";
                pool.notes.todo(directive.pos, "sticky", text);
            }
            "zone" | "keepalive" | "keepalive_timeout" | "keepalive_requests"
            | "keepalive_time" | "resolver" | "resolver_timeout" | "state" | "queue" | "ntlm" => {
                left_out.count(directive.pos, &directive.name);
            }
            other => pool.notes.todo(directive.pos, other, "has no counterpart"),
        }
    }
    if !has_method && pool.endpoints.len() + pool.names.len() > 1 {
        let text = "without a method, NGINX takes the servers in turn; here, the one with the fewest connections is next, unless policy = \"round-robin\"";
        pool.notes.explain(upstream.pos, "upstream", text);
    }
    pool
}

fn server(pool: &mut DraftPool, directive: &Directive) {
    let address = directive.argument(0);
    let pos = directive.pos;
    if address.starts_with("unix:") {
        return pool.notes.todo(pos, "server", "a Unix socket; tidegate only connects by TCP");
    }
    if directive.has("down") || directive.has("drain") {
        let text = "left out, because it gets no clients; add it to endpoints when it should";
        return pool.notes.todo(pos, address, text);
    }
    if let Some(service) = directive.parameter("service") {
        let (service, protocol) = service.split_once('.').unwrap_or((service, "_tcp"));
        let label = |text: &str| format!("_{}", text.trim_start_matches('_'));
        pool.names.push(format!("dns+srv://{}.{}.{address}", label(service), label(protocol)));
        return;
    }
    for name in ["max_fails", "fail_timeout"] {
        if directive.parameter(name).is_some() {
            let text =
                "not needed: outlier detection is always on, and also counts missing CONNACKs";
            pool.notes.explain(pos, name, text);
        }
    }
    if directive.parameter("slow_start").is_some() {
        let text = "not needed: join_rate limits the new connections of a broker that comes back";
        pool.notes.explain(pos, "slow_start", text);
    }
    let number = |name| directive.parameter(name)?.parse::<u64>().ok().filter(|number| *number > 0);
    let has_port = address.rsplit_once(':').is_some_and(|(host, port)| {
        !host.ends_with(':') && port.bytes().all(|byte| byte.is_ascii_digit())
    });
    pool.endpoints.push(DraftEndpoint {
        // The default of `http`; `stream` demands a port.
        address: if has_port { local(address) } else { format!("{address}:80") },
        weight: number("weight").filter(|weight| *weight != 1),
        max_connections: number("max_conns"),
        is_backup: directive.has("backup"),
    });
}

fn hash(pool: &mut DraftPool, directive: &Directive, variables: &Variables<'_>) {
    let variable = directive.argument(0);
    let is_script = variables.get(variable).is_some_and(|found| found.name == "js_set");
    let letters = variable.to_ascii_lowercase().replace('_', "");
    match key_of(variable) {
        MapKey::Field("address") => pool.settings.set("policy", "source-hash"),
        MapKey::Field("client_id") => pool.settings.set("affinity", "client-id"),
        MapKey::Field("username") => pool.settings.set("affinity", "username"),
        _ if is_script && letters.contains("clientid") => {
            pool.settings.set("affinity", "client-id");
            let text =
                "taken for the client id because of its name; tidegate needs no script for it";
            pool.notes.explain(directive.pos, variable, text);
        }
        _ => {
            let text = "affinity can use the client id, the user name or the address";
            pool.notes.todo(directive.pos, "hash", text);
        }
    }
}

/// `proxy_` directives for the connections to the brokers.
fn settings(pool: &mut DraftPool, scope: &BlockScope<'_>) {
    if scope.is_on("proxy_protocol") {
        pool.settings.set("proxy_protocol", "v1");
    }
    pool.settings.set_time("connect_timeout", scope.time("proxy_connect_timeout"));
    if let Some(directive) = scope.get("proxy_bind") {
        let address = directive.argument(0);
        if address.starts_with('$') || directive.has("transparent") {
            let text = "brokers see the clients' addresses by proxy_protocol instead";
            pool.notes.todo(directive.pos, "proxy_bind", text);
        } else if address != "off" {
            let host =
                if address.matches(':').count() == 1 { address.split(':').next() } else { None };
            pool.settings.set("source_addresses", vec![host.unwrap_or(address)]);
        }
    }
    if scope.is_on("proxy_ssl") {
        pool.settings.set("tls", tls(scope, &mut pool.notes));
    }
    for check in scope.all(&["health_check"]) {
        health(pool, check);
    }
}

/// TLS to the brokers. NGINX only verifies them on request.
pub(super) fn tls(scope: &BlockScope<'_>, notes: &mut Notes) -> TomlTable {
    let mut tls = TomlTable::default();
    if scope.is_on("proxy_ssl_verify") {
        tls.set_some("ca", scope.path("proxy_ssl_trusted_certificate"));
    } else {
        tls.set("verify", false);
    }
    if let Some(directive) = scope.get("proxy_ssl_name") {
        if directive.argument(0).contains('$') {
            let text = "brokers get one server name for all clients: tls.server_name";
            notes.todo(directive.pos, "proxy_ssl_name", text);
        } else {
            tls.set("server_name", directive.argument(0));
        }
    }
    if let Some(certificate) = scope.path("proxy_ssl_certificate") {
        let key = scope.path("proxy_ssl_certificate_key").unwrap_or_else(|| certificate.clone());
        tls.extend(pair(certificate, key));
    }
    tls
}

/// `health_check` of NGINX Plus.
fn health(pool: &mut DraftPool, check: &Directive) {
    if check.has("mqtt") {
        pool.settings.set("health.probe", "mqtt");
    }
    pool.settings.set_time("health.interval", check.parameter("interval").and_then(time::nginx));
    for (name, key) in [("passes", "health.rise"), ("fails", "health.fall")] {
        let count = check.parameter(name).and_then(|count| count.parse::<u64>().ok());
        pool.settings.set_some(key, count.map(|count| count.clamp(1, 100)));
    }
    if check.parameter("match").is_some() {
        let text = "health.probe = \"mqtt\" or \"http\" tests more than a TCP connection";
        pool.notes.todo(check.pos, "health_check match", text);
    }
}

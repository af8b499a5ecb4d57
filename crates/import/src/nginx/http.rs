//! The `http` block: MQTT over WebSocket is converted, and other web traffic is left to NGINX.

use super::listen;
use super::scope::BlockScope;
use super::tree::Directive;
use super::upstream;
use super::variable::ProxyTarget;
use crate::certificates::pair;
use crate::model::{DraftConfig, DraftListener, DraftPool, DraftProtocol};
use crate::note::{Notes, SourcePos};
use crate::protocol::{self, WEBSOCKET_PORTS};

/// Directives that are converted elsewhere.
const CONVERTED: [&str; 14] = [
    "allow",
    "deny",
    "geo",
    "limit_conn",
    "limit_conn_zone",
    "listen",
    "location",
    "map",
    "proxy_pass",
    "real_ip_header",
    "server",
    "set_real_ip_from",
    "split_clients",
    "upstream",
];

/// Prefixes of directives that never reject a client. All others are reported, because any module may control access.
const NOT_NEEDED: [&str; 62] = [
    "absolute_redirect",
    "access_log",
    "add_header",
    "add_trailer",
    "aio",
    "alias",
    "auth_basic_user_file",
    "auth_delay",
    "auth_jwt_key",
    "auth_request_set",
    "autoindex",
    "brotli",
    "charset",
    "chunked_transfer_encoding",
    "client_",
    "connection_pool_size",
    "default_type",
    "directio",
    "error_",
    "etag",
    "expires",
    "fastcgi_",
    "gunzip",
    "gzip",
    "http2",
    "http3",
    "if_modified_since",
    "ignore_invalid_headers",
    "include",
    "index",
    "keepalive_",
    "large_client_header_buffers",
    "limit_conn_",
    "limit_req_",
    "lingering_",
    "log_",
    "map_hash_",
    "max_ranges",
    "merge_slashes",
    "open_",
    "output_buffers",
    "port_in_redirect",
    "postpone_output",
    "proxy_",
    "quic_",
    "real_ip_recursive",
    "reset_timedout_connection",
    "resolver",
    "root",
    "scgi_",
    "send_timeout",
    "sendfile",
    "server_",
    "set",
    "ssl",
    "status_zone",
    "tcp_",
    "try_files",
    "types",
    "underscores_in_headers",
    "uwsgi_",
    "variables_hash_",
];

fn is_converted(name: &str) -> bool {
    CONVERTED.contains(&name) || name.starts_with("ssl")
}

fn is_needed(name: &str) -> bool {
    !NOT_NEEDED.iter().any(|beginning| name.starts_with(beginning))
}

pub(super) fn import(block: &[Directive], scope: &BlockScope<'_>, config: &mut DraftConfig<'_>) {
    for directive in block {
        match &*directive.name {
            "server" => server(directive, scope, config),
            // Servers inherit those that are needed.
            name if is_converted(name) || is_needed(name) => {}
            name => config.left_out.count(directive.pos, name),
        }
    }
}

struct Location<'t> {
    path: String,
    /// `=`: other locations are for all paths that begin like this.
    is_exact: bool,
    scope: BlockScope<'t>,
    pool: DraftPool,
    /// The upstream.
    source: String,
}

fn server(server: &Directive, outer: &BlockScope<'_>, config: &mut DraftConfig<'_>) {
    let scope = outer.within(&server.block);
    let mut notes = Notes::default();
    let locations: Vec<_> =
        server.block.iter().filter(|directive| directive.name == "location").collect();
    let mut found =
        locations.iter().filter_map(|location| websocket(location, &scope, config, &mut notes));
    let first = found.next();
    let more = found.count();
    let Some(location) = first else {
        let text = "HTTP without MQTT over WebSocket: not converted; leave it to NGINX";
        notes.explain(server.pos, "server", text);
        return config.add_comments(notes);
    };
    report_conditions(&location.scope, config, &mut notes);
    if more > 0 {
        let text = "a listener has one path; write another listener for the others";
        notes.todo(server.pos, "location", text);
    }
    if locations.len() > 1 + more {
        let text = "has other locations, too: NGINX has to keep this port and forward the WebSocket to tidegate on another one (docs/behind-a-balancer.md)";
        notes.todo(server.pos, "server", text);
    }
    let pool = config.add_pool(&format!("http {}", location.source), location.pool.clone());
    for directive in scope.all(&["listen"]) {
        let has_tls = listen::has_tls(directive, &scope);
        let default_port = if has_tls { 443 } else { 80 };
        let addresses = match listen::addresses(directive, Some(default_port)) {
            Ok(addresses) => addresses,
            Err(why) => {
                notes.todo(directive.pos, "listen", why);
                continue;
            }
        };
        for address in addresses {
            let mut listener = DraftListener {
                protocol: DraftProtocol::MqttWs,
                pool: pool.clone(),
                ..DraftListener::default()
            };
            set_path(&mut listener, &location, directive.pos);
            let mut listener =
                listen::listener(listener, directive, &address, &location.scope, config);
            listener.notes.extend(std::mem::take(&mut notes));
            add(config, listener);
        }
    }
    config.add_comments(notes);
}

/// Reports directives that may restrict access to a location, including inherited ones.
fn report_conditions(scope: &BlockScope<'_>, config: &mut DraftConfig<'_>, notes: &mut Notes) {
    for directive in scope.each() {
        let name = &*directive.name;
        // `auth_basic off`, `satisfy all`
        let has_effect = !["off", "all"].contains(&directive.argument(0));
        if is_converted(name) {
            continue;
        }
        if is_needed(name) && has_effect {
            let text = "has no counterpart on a WebSocket listener: clients that it keeps out are served now";
            notes.todo(directive.pos, name, text);
        } else {
            config.left_out.count(directive.pos, name);
        }
    }
}

/// A location that forwards MQTT over WebSocket.
fn websocket<'t>(
    location: &'t Directive,
    outer: &BlockScope<'t>,
    config: &mut DraftConfig<'_>,
    notes: &mut Notes,
) -> Option<Location<'t>> {
    let scope = outer.within(&location.block);
    let pass = location.block.iter().find(|directive| directive.name == "proxy_pass")?;
    let (scheme, rest) = pass.argument(0).split_once("://")?;
    let (target, uri) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let ProxyTarget::One(target) = scope.variables.target(target, notes) else {
        return None;
    };
    let mut pool = upstream::pool(&target, pass.pos, &scope, &mut config.left_out).ok()?;
    let path = location.arguments.last().map_or("/", String::as_str);
    // `~ /mqtt` is a regular expression, and no path.
    let is_expression = location.argument(0).starts_with('~');
    let is_mqtt = path.to_ascii_lowercase().contains("mqtt")
        || uri.contains("mqtt")
        || pool.ports().iter().any(|port| WEBSOCKET_PORTS.contains(port));
    let headers = scope.all(&["proxy_set_header"]);
    let upgrades = headers.iter().any(|header| header.argument(0).eq_ignore_ascii_case("upgrade"));
    if !is_mqtt || !upgrades {
        return None;
    }
    pool.settings.set("transport", "ws");
    if scheme == "https" {
        pool.settings.set("tls", upstream::tls(&scope, &mut pool.notes));
    }
    if uri.len() > 1 && uri != path {
        pool.settings.set("ws.path", uri);
    }
    let is_exact = location.argument(0) == "=";
    let path = if is_expression { format!("~ {path}") } else { path.to_owned() };
    Some(Location { path, is_exact, scope, pool, source: target })
}

/// Sets `ws.path`, which holds a single path.
fn set_path(listener: &mut DraftListener, location: &Location<'_>, pos: SourcePos) {
    let path = &location.path;
    let what = format!("location {path}");
    if path == "/" || !path.starts_with('/') {
        let text = "tidegate only has the path /mqtt, unless ws.path has another";
        return listener.notes.todo(pos, &what, text);
    }
    listener.settings.set("ws.path", path.as_str());
    if !location.is_exact {
        listener.notes.explain(pos, &what, protocol::path_prefix_note(path));
    }
}

/// Adds a listener, or its certificate to the one with the same address: servers of NGINX share a port by their names.
fn add(config: &mut DraftConfig<'_>, listener: DraftListener) {
    let Some(first) = config.listener_at(&listener.bind) else {
        return config.add_listener(listener);
    };
    let is_same = first.pool == listener.pool
        && first.settings.get("ws.path") == listener.settings.get("ws.path");
    let files = ["tls.cert", "tls.key"].map(|key| listener.settings.get(key).cloned());
    let ([Some(cert), Some(key)], true) = (files, is_same) else {
        return config.add_listener(listener);
    };
    if first.settings.get("tls.cert") != Some(&cert) {
        first.settings.append("tls.certificates", vec![pair(cert, key).into()]);
    }
}

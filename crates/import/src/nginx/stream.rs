//! The `stream` block.

use super::choice;
use super::listen;
use super::scope::BlockScope;
use super::tree::Directive;
use super::variable::{ProxyTarget, Variables};
use crate::model::DraftConfig;
use crate::note::{LeftOutLines, Notes};

/// Directives that are converted elsewhere.
const CONVERTED: [&str; 48] = [
    "upstream",
    "server",
    "map",
    "geo",
    "split_clients",
    "set",
    "js_set",
    "listen",
    "proxy_pass",
    "proxy_protocol",
    "proxy_connect_timeout",
    "proxy_timeout",
    "proxy_bind",
    "proxy_ssl",
    "proxy_ssl_verify",
    "proxy_ssl_name",
    "proxy_ssl_trusted_certificate",
    "proxy_ssl_certificate",
    "proxy_ssl_certificate_key",
    "health_check",
    "ssl",
    "ssl_certificate",
    "ssl_certificate_key",
    "ssl_client_certificate",
    "ssl_trusted_certificate",
    "ssl_verify_client",
    "ssl_crl",
    "ssl_protocols",
    "ssl_ciphers",
    "ssl_ecdh_curve",
    "ssl_prefer_server_ciphers",
    "ssl_handshake_timeout",
    "ssl_alpn",
    "ssl_password_file",
    "ssl_conf_command",
    "ssl_ocsp",
    "ssl_engine",
    "ssl_preread",
    "mqtt_preread",
    "preread_timeout",
    "limit_conn",
    "limit_conn_zone",
    "allow",
    "deny",
    "set_real_ip_from",
    "mqtt",
    "mqtt_set_connect",
    "resolver",
];

/// Directives that tidegate needs no counterpart for.
const NOT_NEEDED: [&str; 36] = [
    "access_log",
    "error_log",
    "log_format",
    "open_log_file_cache",
    "tcp_nodelay",
    "proxy_buffer_size",
    "proxy_socket_keepalive",
    "proxy_half_close",
    "proxy_requests",
    "proxy_responses",
    "proxy_next_upstream",
    "proxy_next_upstream_timeout",
    "proxy_next_upstream_tries",
    "proxy_protocol_timeout",
    "proxy_session_drop",
    "proxy_ssl_server_name",
    "proxy_ssl_session_reuse",
    "proxy_ssl_protocols",
    "proxy_ssl_ciphers",
    "proxy_ssl_verify_depth",
    "preread_buffer_size",
    "resolver_timeout",
    "ssl_session_cache",
    "ssl_session_timeout",
    "ssl_session_tickets",
    "ssl_session_ticket_key",
    "ssl_dhparam",
    "ssl_verify_depth",
    "ssl_stapling",
    "status_zone",
    "variables_hash_bucket_size",
    "variables_hash_max_size",
    "map_hash_bucket_size",
    "map_hash_max_size",
    "mqtt_buffers",
    "limit_conn_log_level",
];

pub(super) fn import(block: &[Directive], scope: &BlockScope<'_>, config: &mut DraftConfig<'_>) {
    report_unconverted(block, &mut config.left_out, &mut config.notes);
    if let Some(resolver) = scope.get("resolver") {
        let servers = resolver.arguments.iter().filter(|argument| !argument.contains('='));
        let servers: Vec<_> = servers.cloned().collect();
        if !servers.is_empty() {
            config.global.set("dns.servers", servers);
        }
    }
    for directive in block.iter().filter(|directive| directive.name == "server") {
        server(directive, scope, config);
    }
    // Reports the upstreams that were not converted to a pool.
    let mut notes = Notes::default();
    let upstreams = scope.upstreams.iter().filter(|(name, _)| !config.has_pool_of(name));
    let mut left: Vec<_> = upstreams.collect();
    left.sort_by_key(|(name, _)| **name);
    for (name, upstream) in left {
        let text = "no listener above uses this upstream, so it is left out";
        notes.explain(upstream.pos, name, text);
    }
    config.add_comments(notes);
}

/// Counts or reports the directives that are not converted.
fn report_unconverted(block: &[Directive], left_out: &mut LeftOutLines, notes: &mut Notes) {
    for directive in block {
        let name = &*directive.name;
        if NOT_NEEDED.contains(&name) {
            left_out.count(directive.pos, name);
        } else if !CONVERTED.contains(&name) {
            notes.todo(directive.pos, name, "has no counterpart");
        }
    }
}

fn server(server: &Directive, outer: &BlockScope<'_>, config: &mut DraftConfig<'_>) {
    let mut notes = Notes::default();
    report_unconverted(&server.block, &mut config.left_out, &mut notes);
    listeners(server, &outer.within(&server.block), config, &mut notes);
    config.add_comments(notes);
}

/// Comments about the server are left in `notes` if there is no listener for them.
fn listeners(
    server: &Directive,
    scope: &BlockScope<'_>,
    config: &mut DraftConfig<'_>,
    notes: &mut Notes,
) {
    let Some(target) = scope.get("proxy_pass") else {
        return notes.explain(server.pos, "server", "has no proxy_pass: not converted");
    };
    let mut sockets = Vec::new();
    for directive in scope.all(&["listen"]) {
        match listen::addresses(directive, None) {
            Ok(found) => sockets.extend(found.into_iter().map(|address| (directive, address))),
            Err(why) => notes.todo(directive.pos, "listen", why),
        }
    }
    if sockets.is_empty() {
        return;
    }
    let mut own = Variables::default();
    own.add(&server.block);
    let text = own.target(target.argument(0), notes);
    let text = if let ProxyTarget::One(text) = text { text } else { target.argument(0).to_owned() };
    let resolved = scope.variables.target(&text, notes);
    let Some(pools) = choice::choose(&resolved, target.pos, scope, config, notes) else {
        return;
    };
    for (directive, address) in sockets {
        let mut listener = listen::listener(pools.clone(), directive, &address, scope, config);
        listener.notes.extend(std::mem::take(notes));
        config.add_listener(listener);
    }
}

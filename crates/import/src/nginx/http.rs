//! Servers of the `http` block: MQTT over WebSocket and the dashboard of the brokers are converted,
//! and other web traffic is left to NGINX.

use super::scope::Definitions;
use super::{choice, listen, upstream};
use crate::dashboard;
use crate::ledger::{Statement, WordLedger, is_listed};
use crate::model::{DraftConfig, DraftListener, DraftProtocol};
use crate::note::{LeftOutLines, NoteLevel, Notes};
use crate::protocol::{self, ONE_PATH, SHARED_PORT};
use crate::sources::ImportError;
use crate::value::{TomlTable, size};
use crate::websocket::{self, ACCESS_HEADERS, CHANGED_ACCESS_HEADER, CHANGED_HEADER};
use std::collections::BTreeSet;
use tidegate_wire::websocket::UpgradeRules;

/// Directives that never refuse the request that opens a WebSocket.
const NO_EFFECT: &str = "absolute_redirect add_header add_trailer aio alias auth_basic_user_file auth_delay auth_jwt_key* auth_request_set \
    autoindex* brotli* charset* chunked_transfer_encoding client_body_* client_header_* client_max_body_size connection_pool_size \
    default_type directio error_page etag expires fastcgi_* gunzip gzip* http2 http2_* http3 if_modified_since ignore_invalid_headers \
    index js_import js_path keepalive_* large_client_header_buffers limit_conn_status limit_req_log_level limit_req_status lingering_* \
    log_not_found max_ranges merge_slashes open_file_cache* output_buffers port_in_redirect postpone_output proxy_buffer* \
    proxy_busy_buffers_size proxy_cache* proxy_cookie_* proxy_headers_hash_* proxy_hide_header proxy_http_version proxy_ignore_* \
    proxy_intercept_errors proxy_max_temp_file_size proxy_no_cache proxy_pass_header proxy_read_timeout proxy_redirect \
    proxy_request_buffering proxy_send_timeout proxy_temp_* quic_* reset_timedout_connection root scgi_* send_timeout sendfile* \
    server_name server_name_in_redirect server_names_hash_* server_tokens tcp_nopush types types_hash_* underscores_in_headers uwsgi_*";

/// Headers of the handshake, and those with the client's address, which tidegate sets in its own
/// way.
const OWN_HEADERS: &str =
    "connection host remote-host sec-websocket-* upgrade x-forwarded-* x-nginx-proxy x-real-ip";

/// Each connection makes one request, so a limit of requests is one of connects.
const LIMIT_REQ: &str = "has no exact counterpart, and decides which clients are served. The nearest key is source.connects_per_second in the listener: it counts by client address, and allows a burst of one second";

/// The TODO of a WebSocket that may just as well be that of a web application.
const UNKNOWN_WEBSOCKET: &str = "forwards a WebSocket, but no port, path or name shows MQTT. If its clients speak MQTT, enable the listener: remove the # signs, also at its pool if that has any. If it is a web application, leave it to NGINX";

/// A location that forwards a WebSocket.
struct Location<'t> {
    statement: &'t Statement,
    /// The path that clients most likely request.
    path: &'t str,
    /// The server sends all paths to the brokers, and adds no prefix to them.
    takes_any_path: bool,
    /// A port, a path, a name or the subprotocol shows that the WebSocket carries MQTT.
    is_mqtt: bool,
}

/// The modifier and the path of a location.
fn selector(location: &Statement) -> (&str, &str) {
    match location.from(1) {
        [modifier, path] => (modifier, path),
        _ => location.word(1).split_at(location.word(1).find('/').unwrap_or(0)),
    }
}

/// Whether the scheme is `https`, the host, and the path.
fn split_url(url: &str) -> Option<(bool, &str, &str)> {
    let (scheme, rest) = url.split_once("://")?;
    let (host, uri) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    Some((scheme == "https", host, uri))
}

pub(super) fn server<'t>(
    server: &'t Statement,
    definitions: &Definitions<'t>,
    config: &mut DraftConfig<'_>,
) -> Result<(), ImportError> {
    let mut notes = Notes::default();
    let default = Statement::new(server.pos, vec!["listen".to_owned(), "80".to_owned()]);
    let sockets = listen::sockets(server, Some(&default), &mut notes, config)?;
    let locations: Vec<_> =
        server.block.iter().filter(|directive| directive.keyword() == "location").collect();
    let found = likeliest_websocket(server, &locations, definitions);
    let has_dashboard = locations.iter().any(|location| is_dashboard(location, definitions));
    if let Some(location) = found.filter(|_| !sockets.is_empty()) {
        if has_dashboard && !location.is_mqtt {
            notes.todo(server.pos, "server", dashboard::HAS_RULES);
        }
        listen::add_listeners(sockets, config, |directive, listener, config| {
            let ledger = definitions.ledger(&[server, location.statement], directive);
            location.convert(&ledger, definitions, listener, config);
            location.report_others(&locations, listener);
            ledger.finish(&mut config.left_out)
        })?;
    } else if let ([location], true) = (&*locations, has_dashboard)
        && matches!(selector(location), ("" | "^~", "/"))
    {
        listen::add_listeners(sockets, config, |directive, listener, config| {
            let ledger = definitions.ledger(&[server, location], directive);
            convert_dashboard(&ledger, definitions, listener, config);
            ledger.finish(&mut config.left_out)
        })?;
    } else {
        let why = if has_dashboard && !could_be_mqtt(server) {
            notes.todo(server.pos, "server", dashboard::HAS_RULES);
            dashboard::LEFT_OUT
        } else if could_be_mqtt(server) {
            notes.todo(server.pos, "server", "not converted, but it has an include that was not read, or `mqtt` in a form that is not supported");
            "HTTP that may be MQTT over WebSocket"
        } else {
            notes.explain(
                server.pos,
                "server",
                "HTTP without MQTT over WebSocket: not converted; leave it to NGINX",
            );
            protocol::NO_SIGN_OF_MQTT
        };
        listen::leave_out(&sockets, why, config);
    }
    // The comments above cover its other locations, and the directives that the converted one
    // overrides.
    server.settle();
    config.add_comments(notes);
    Ok(())
}

/// The first location with a sign of MQTT, or else the first that forwards another WebSocket than
/// the dashboard's.
fn likeliest_websocket<'t>(
    server: &'t Statement,
    locations: &[&'t Statement],
    definitions: &Definitions<'t>,
) -> Option<Location<'t>> {
    let all = || locations.iter().filter_map(|location| websocket(server, location, definitions));
    all()
        .find(|location| location.is_mqtt)
        .or_else(|| all().find(|location| !is_dashboard(location.statement, definitions)))
}

fn is_dashboard(location: &Statement, definitions: &Definitions<'_>) -> bool {
    let passes = location.block.iter().filter(|directive| directive.keyword() == "proxy_pass");
    let mut pools = passes.filter_map(|pass| {
        let (_, host, _) = split_url(pass.word(1))?;
        upstream::pool(host, pass.pos, definitions, &mut LeftOutLines::default()).ok()
    });
    pools.any(|pool| protocol::has_dashboard_port(&pool))
}

/// Makes `listener` forward the bytes of the brokers' dashboard. Access rules, and headers that the
/// dashboard may depend on, stay unmarked in the ledger, so that a server with them is not
/// converted.
fn convert_dashboard(
    ledger: &WordLedger<'_>,
    definitions: &Definitions<'_>,
    listener: &mut DraftListener,
    config: &mut DraftConfig<'_>,
) {
    listener.protocol = DraftProtocol::Tcp;
    listener.is_dashboard = true;
    listen::socket(ledger, definitions, listener, config);
    let has_tls = listener.settings.has("tls");
    listener.name = protocol::listener_name(listener.protocol, &listener.bind, has_tls);
    if let Some(pass) = ledger.last("proxy_pass")
        && let Some((uses_tls, host, "" | "/")) = split_url(pass.word(1))
    {
        pass.value();
        let settings = upstream::settings(ledger, definitions, uses_tls, config);
        let readable = choice::Readable { connect: false, hello: false, tls: has_tls };
        choice::UpstreamChooser { ledger, definitions, settings: &settings, readable, config }
            .choose_for(pass, host, listener);
    }
    ledger.ignore(|line| match line.keyword() {
        "proxy_set_header" => is_listed(OWN_HEADERS, &line.word(1).to_ascii_lowercase()),
        "real_ip_header" | "real_ip_recursive" | "set_real_ip_from" => true,
        keyword => has_no_effect(line) || is_listed(listen::NO_EFFECT, keyword),
    });
}

fn has_no_effect(directive: &Statement) -> bool {
    match directive.keyword() {
        "auth_basic" | "auth_jwt" | "auth_request" | "limit_req" => directive.word(1) == "off",
        "satisfy" => directive.word(1) == "all",
        keyword => is_listed(NO_EFFECT, keyword),
    }
}

fn could_be_mqtt(directive: &Statement) -> bool {
    let names_mqtt = is_listed("location proxy_pass", directive.keyword())
        && directive.words.iter().any(|word| word.contains("mqtt"));
    names_mqtt || !directive.doubts.is_empty() || directive.block.iter().any(could_be_mqtt)
}

/// Looks for a WebSocket in a location, and for evidence of MQTT. The ledger that is made here only
/// serves to read directives; its marks are discarded.
fn websocket<'t>(
    server: &'t Statement,
    location: &'t Statement,
    definitions: &Definitions<'t>,
) -> Option<Location<'t>> {
    let pass = location.block.iter().find(|directive| directive.keyword() == "proxy_pass")?;
    let (_, host, uri) = split_url(pass.word(1))?;
    let ledger = definitions.ledger(&[server, location], pass);
    let upgrades = ledger
        .all(&["proxy_set_header"])
        .iter()
        .any(|line| line.word(1).eq_ignore_ascii_case("upgrade"));
    let is_incomplete = !ledger.all(&["include"]).is_empty();
    let host = choice::substitute(host, &ledger);
    let mut pool = upstream::pool(&host, pass.pos, definitions, &mut LeftOutLines::default())
        .unwrap_or_default();
    if !definitions.upstreams.contains_key(&*host) {
        // The pool's name counts as evidence of MQTT. Without an upstream, the import has made that
        // name up, so the host's first label replaces it.
        host.split(['.', ':']).next().unwrap_or_default().clone_into(&mut pool.name);
    }
    let (modifier, path) = selector(location);
    let is_mqtt = protocol::is_mqtt_over_websocket(&pool, &format!("{path}{uri}"), upgrades)
        || ledger
            .all(&["add_header", "proxy_set_header"])
            .iter()
            .any(|line| websocket::names_subprotocol(line));
    let locations = server.block.iter().filter(|directive| directive.keyword() == "location");
    let takes_any_path =
        matches!((modifier, path, uri), ("" | "^~", "/", "" | "/")) && locations.count() == 1;
    let path = if path == "/" || modifier.starts_with('~') { "/mqtt" } else { path };
    (upgrades || (is_mqtt && is_incomplete)).then_some(Location {
        statement: location,
        path,
        takes_any_path,
        is_mqtt,
    })
}

impl Location<'_> {
    fn convert(
        &self,
        ledger: &WordLedger<'_>,
        definitions: &Definitions<'_>,
        listener: &mut DraftListener,
        config: &mut DraftConfig<'_>,
    ) {
        listener.protocol = DraftProtocol::MqttWs;
        listener.settings.set("ws.path", self.path);
        websocket::apply_defaults(listener, request_bytes_max(ledger));
        listen::socket(ledger, definitions, listener, config);
        let (modifier, prefix) = selector(self.statement);
        let what = format!("location {prefix}");
        if !self.is_mqtt {
            listener.is_guess = true;
            let text = UNKNOWN_WEBSOCKET.to_owned();
            listener.notes.add(self.statement.pos, &what, text, NoteLevel::Closes);
        }
        if modifier.starts_with('~')
            || !prefix.starts_with('/')
            || (modifier == "=" && prefix != self.path)
        {
            listener.notes.add(
                self.statement.pos,
                &what,
                "cannot be converted; write the clients' path into ws.path".to_owned(),
                NoteLevel::Closes,
            );
        } else if self.takes_any_path {
            listener.settings.set("ws.path", UpgradeRules::ANY_PATH);
        } else if prefix != self.path {
            listener.notes.todo(listener.pos, &what, ONE_PATH);
        } else if modifier != "=" {
            listener.notes.explain(listener.pos, &what, protocol::path_prefix_note(prefix));
        }
        if let Some(pass) = ledger.last("proxy_pass")
            && let Some((has_tls, host, uri)) = split_url(pass.value())
        {
            let mut settings = upstream::settings(ledger, definitions, has_tls, config);
            settings.set("transport", "ws");
            // NGINX replaces the location's part of the path, or all of it if there are variables.
            let rest =
                self.path.strip_prefix(prefix).filter(|_| !host.contains('$')).unwrap_or_default();
            if uri.contains('$') {
                pass.note(
                    NoteLevel::Todo,
                    "proxy_pass",
                    "brokers get one path for all clients: ws.path of the pool",
                );
            } else if !uri.is_empty() && format!("{uri}{rest}") != self.path {
                settings.set("ws.path", format!("{uri}{rest}"));
            }
            headers(ledger, definitions, &mut settings);
            let readable = choice::Readable {
                connect: false,
                hello: false,
                tls: listener.settings.has("tls"),
            };
            choice::UpstreamChooser { ledger, definitions, settings: &settings, readable, config }
                .choose_for(pass, host, listener);
        }
        listen::access(ledger, definitions, listener, config);
        for line in ledger.all(&["limit_req"]).into_iter().filter(|line| line.word(1) != "off") {
            line.close("limit_req", LIMIT_REQ);
        }
        ledger.ignore(has_no_effect);
    }

    /// Reports the other locations of the server. One that may get the requests for our path closes
    /// the listener.
    fn report_others(&self, all: &[&Statement], listener: &mut DraftListener) {
        let (own_modifier, own_prefix) = selector(self.statement);
        for other in all.iter().filter(|other| !std::ptr::eq(**other, self.statement)) {
            let (modifier, path) = selector(other);
            let prevails = match modifier {
                _ if own_modifier == "=" => false,
                "=" => path == self.path,
                "~" | "~*" => own_modifier != "^~" && (self.path.contains('.') || !needs_dot(path)),
                _ => self.path.starts_with(path) && path.len() > own_prefix.len(),
            };
            if prevails {
                let text = format!("may get the requests for {} instead", self.path);
                listener.notes.add(other.pos, "location", text, NoteLevel::Closes);
            }
            listener.notes.todo(other.pos, "location", SHARED_PORT);
        }
    }
}

/// Whether a regular expression matches only paths with a dot. It knows the usual forms, such as
/// `/\.ht` and `\.(css|js)$`.
fn needs_dot(pattern: &str) -> bool {
    let Some((before, after)) = pattern.split_once(r"\.") else { return false };
    let group = after.strip_prefix('(').and_then(|group| group.split_once(')'));
    let rest = group.map_or(after, |(_, rest)| rest);
    !before.contains(['\\', '(', '[', '|'])
        && !after.starts_with(['?', '*', '{'])
        && !rest.contains('|')
}

/// Whether a value of `Upgrade` or `Connection` is the same for all clients that ask for a
/// WebSocket.
fn is_same_for_all(value: &str, definitions: &Definitions<'_>) -> bool {
    match definitions.variables.get(value) {
        Some(map) => {
            map.keyword() == "map" && is_listed("$http_connection $http_upgrade", map.word(1))
        }
        // `$connection_upgrade` is accepted without a definition. It is the map from the NGINX
        // manual, which is often in another file.
        None => {
            !value.contains('$')
                || is_listed("$connection_upgrade $http_connection $http_upgrade", value)
        }
    }
}

/// `large_client_header_buffers NUMBER SIZE`, by default four of 8 KiB.
fn request_bytes_max(ledger: &WordLedger<'_>) -> u64 {
    let written = ledger.last("large_client_header_buffers").and_then(|line| {
        let bytes = size(line.word(1))?.checked_mul(size(line.word(2))?)?;
        line.carry(0..3);
        Some(bytes)
    });
    written.unwrap_or(4 * 8192)
}

/// Sets `ws.headers`. NGINX passes on the client's headers, except for `Host` and those that
/// `proxy_set_header` replaces.
fn headers(ledger: &WordLedger<'_>, definitions: &Definitions<'_>, settings: &mut TomlTable) {
    let mut passed: BTreeSet<_> = websocket::passed_headers().into_iter().collect();
    passed.remove("host");
    for line in ledger.all(&["proxy_set_header"]) {
        let (name, value) = (line.word(1).to_ascii_lowercase(), line.word(2));
        let what = format!("proxy_set_header {}", line.word(1));
        let is_own = is_listed(OWN_HEADERS, &name) && name != "host";
        let is_clients = value == format!("$http_{}", name.replace('-', "_"))
            || (name == "host" && is_listed("$host $host:*", value));
        passed.remove(&name);
        if is_listed("connection upgrade", &name)
            && (value.is_empty() || !is_same_for_all(value, definitions))
        {
            let text =
                "with this value, the brokers may refuse the WebSocket of some clients or of all";
            line.close(&what, text);
        } else if is_own || (name == "host" && value == "$proxy_host") {
            line.ignore();
        } else if is_clients {
            line.carry(0..3);
            passed.insert(name);
        } else if value.is_empty() {
            line.carry(0..3);
        } else if value.contains('$') && ACCESS_HEADERS.contains(&&*name) {
            line.close(&what, CHANGED_ACCESS_HEADER);
        } else {
            line.todo(&what, CHANGED_HEADER);
        }
    }
    settings.set("ws.headers", Vec::from_iter(passed));
}

//! A listener for each address of a section.

use super::choice::{BackendChoice, BackendChooser};
use super::condition::{Acls, Received, ServedClients};
use super::parameters::Parameters;
use super::requests::{RequestRules, Stage};
use super::section::Proxy;
use super::web::{self, DashboardRoute, WebSocketRoute};
use super::{ImportContext, backend, bind, keywords, tls, unconverted};
use crate::ledger::{Statement, WordLedger, is_listed};
use crate::model::{DraftConfig, DraftListener, DraftProtocol, port_of};
use crate::note::{LeftOutLines, NoteLevel, Notes};
use crate::ports::UnconvertedPort;
use crate::protocol::{self, NO_IDLE_TIMEOUT};
use crate::sources::ImportError;
use crate::websocket::{self, ACCESS_HEADERS, CHANGED_ACCESS_HEADER};
use crate::{dashboard, time};
use std::collections::{HashMap, HashSet};

/// An address that a section listens on.
struct Port<'a> {
    context: &'a ImportContext<'a>,
    proxy: &'a Proxy<'a>,
    bind: &'a Statement,
    address: &'a str,
    /// The route of MQTT over WebSocket, in a section with `mode http`. A port of such a section
    /// without a route is that of the brokers' dashboard.
    route: Option<&'a WebSocketRoute<'a>>,
}

pub(super) fn listeners<'a>(
    proxy: &'a Proxy<'a>,
    context: &'a ImportContext<'a>,
    config: &mut DraftConfig<'_>,
) -> Result<(), ImportError> {
    let mut notes = Notes::default();
    let mut binds = Vec::new();
    for line in proxy.lines.iter().copied().filter(|line| line.keyword() == "bind") {
        let addresses = bind::addresses(line, &mut notes, &mut config.unconverted);
        config.sources.count_ports(line.pos.file, addresses.len(), proxy.lines.len())?;
        binds.push((line, addresses));
    }
    let all = || binds.iter().flat_map(|(_, addresses)| addresses);
    let route = proxy.is_http().then(|| web::find(proxy, context, config.sources.files()));
    let dashboard = match (&route, all().next()) {
        (Some(None), Some(first)) => Some(web::dashboard(proxy, context, port_of(first))),
        _ => None,
    };
    if dashboard.is_some_and(|route| route != DashboardRoute::Plain) || all().next().is_none() {
        let why = if dashboard == Some(DashboardRoute::WithRules) {
            notes.todo(proxy.header.pos, &proxy.origin(), dashboard::HAS_RULES);
            dashboard::LEFT_OUT.to_owned()
        } else {
            let ports: Vec<_> = all().filter_map(|address| port_of(address)).collect();
            unconverted::report(proxy, &ports, context, &mut notes)
        };
        for (bind, addresses) in &binds {
            let ports =
                addresses.iter().map(|address| UnconvertedPort::tcp(bind.pos, address, &why));
            config.unconverted.extend(ports);
        }
        proxy.header.settle();
        config.add_comments(notes);
        return Ok(());
    }
    let has_ports = all().map(|address| port_of(address)).collect::<HashSet<_>>().len() > 1;
    // Most comments are about the section, so only its first listener gets them.
    let mut seen = HashSet::new();
    let mut unserved = Vec::new();
    let mut ports_left = all().count();
    for (bind, addresses) in &binds {
        for address in addresses {
            ports_left -= 1;
            let port = Port {
                context,
                proxy,
                bind,
                address,
                route: route.as_ref().and_then(Option::as_ref),
            };
            let listener = port.listener(has_ports, all().nth(1).is_some(), config);
            context.copied_ranges.finish_listener(config.sources.name(bind.pos.file))?;
            let Some(mut listener) = listener else {
                let why = "HTTP that does not reach the brokers";
                config.unconverted.push(UnconvertedPort::tcp(bind.pos, address, why));
                unserved.push((bind.pos, address));
                continue;
            };
            if address.starts_with("[::]") && addresses.len() > 1 {
                listener.name.push_str("-v6");
            }
            listener.notes.drop_repeated(&mut seen);
            config.count_copies(&listener, ports_left)?;
            config.add_listener(listener);
        }
        bind.settle();
    }
    // Beside a port that serves clients, one that only redirects them is usual.
    let level = if unserved.len() < all().count() { NoteLevel::Explains } else { NoteLevel::Todo };
    for (pos, address) in unserved {
        let text = "its rules and use_backend lines let no request for the WebSocket's path through, so this port is left to HAProxy";
        notes.add(pos, address, text.to_owned(), level);
    }
    config.add_comments(notes);
    Ok(())
}

/// A backend with `mode http` refuses MQTT and TLS, even behind a frontend with `mode tcp`.
fn report_http_backends<'a>(
    backends: impl Iterator<Item = &'a Proxy<'a>>,
    listener: &mut DraftListener,
) {
    if !matches!(listener.protocol, DraftProtocol::Mqtt | DraftProtocol::Passthrough) {
        return;
    }
    for backend in backends.filter(|backend| backend.is_http()) {
        let mode = unconverted::http_mode(backend);
        let text = format!("{mode}, so HAProxy refuses clients of MQTT; tidegate would serve them");
        listener.notes.add(backend.header.pos, backend.name(), text, NoteLevel::Closes);
    }
}

impl<'a> Port<'a> {
    /// `None`: the port has `mode http`, and no request gets from it to the brokers.
    fn listener(
        &self,
        has_ports: bool,
        has_siblings: bool,
        config: &mut DraftConfig<'_>,
    ) -> Option<DraftListener> {
        let is_own =
            |line: &&Statement| keywords::is_for_frontend(line) && line.keyword() != "bind";
        let has_tls = self.bind.words.iter().any(|word| word == "ssl");
        let tls_lines = self.context.global.tls_lines.iter().copied().filter(|_| has_tls);
        let own = self.proxy.lines.iter().copied().filter(is_own);
        let ledger = WordLedger::new(tls_lines.chain([self.proxy.header, self.bind]).chain(own));
        let mut listener = DraftListener {
            pos: self.bind.pos,
            origin: self.proxy.origin(),
            bind: self.address.to_owned(),
            notes: self.context.global.closers.clone(),
            is_dashboard: self.is_dashboard(),
            ..DraftListener::default()
        };
        let mut parameters = Parameters::default();
        for line in ledger.all(&["frontend", "listen", "bind"]) {
            line.carry(0..2);
            parameters.read(line, 2);
        }
        listener.name = match (parameters.take("name"), port_of(self.address).filter(|_| has_ports))
        {
            (Some(name), _) => name.to_owned(),
            (None, Some(port)) => format!("{}-{port}", self.proxy.name()),
            (None, None) => self.proxy.name().to_owned(),
        };
        if parameters.take("ssl").is_some() {
            let (global, files) = (&self.context.global, config.sources.files());
            tls::set(&mut listener, &ledger, &parameters, global, files);
        } else {
            ledger.ignore(|line| line.keyword() == "ssl-f-use");
        }
        if parameters.take("accept-proxy").is_some() {
            listener.accept_proxy("accept-proxy");
        }
        let is_served = self.clients(&ledger, &parameters, &mut listener, config);
        tls::set_alpn(&parameters, &mut listener);
        bind::socket(&ledger, &parameters, has_siblings, &mut listener);
        self.timeouts(&ledger, &mut listener, config);
        self.other_lines(&ledger, &mut listener);
        listener.notes.extend(ledger.finish(&mut config.left_out));
        is_served.then_some(listener)
    }

    fn is_dashboard(&self) -> bool {
        self.proxy.is_http() && self.route.is_none()
    }

    /// The protocol, if the rules show it.
    fn protocol(&self, has_tls: bool) -> Option<DraftProtocol> {
        let default = self.proxy.default_backend().and_then(|name| self.context.backends.get(name));
        let mentions = |text| {
            self.proxy.mentions(text) || default.is_some_and(|default| default.mentions(text))
        };
        let is_plain = || {
            let port = port_of(self.address);
            let pool = default.map(|default| {
                backend::pool(default, self.context, port, &mut LeftOutLines::default())
            });
            pool.is_some_and(|pool| {
                protocol::guess(port, has_tls, &pool).0 == DraftProtocol::Mqtt
                    && !protocol::ports_disagree(port, has_tls, &pool)
            })
        };
        if self.route.is_some() {
            Some(DraftProtocol::MqttWs)
        } else if self.is_dashboard() {
            Some(DraftProtocol::Tcp)
        } else if mentions("mqtt_is_valid") || mentions("mqtt_field_value") {
            Some(DraftProtocol::Mqtt)
        } else if has_tls {
            None
        } else if mentions("ssl_sni") {
            Some(DraftProtocol::Passthrough)
        } else if mentions("ssl_hello_type") || mentions("req.ssl_ver") || mentions("req_ssl_ver") {
            Some(if is_plain() { DraftProtocol::Mqtt } else { DraftProtocol::Passthrough })
        } else {
            None
        }
    }

    /// Sets which clients are served, and by which pools. `false` if it is a port for HTTP that
    /// serves none.
    fn clients(
        &self,
        ledger: &WordLedger<'_>,
        parameters: &Parameters<'_>,
        listener: &mut DraftListener,
        config: &mut DraftConfig<'_>,
    ) -> bool {
        let (files, has_tls) = (config.sources.files(), listener.settings.has("tls"));
        let clients = ServedClients {
            port: port_of(self.address),
            protocol: self.protocol(has_tls),
            has_tls,
            verify: parameters.named(&["verify"]).last().map_or("", |verify| verify.value),
            path: self.route.map_or("", |route| &route.path),
        };
        let mut acls = Acls::new(ledger, clients, files, self.context);
        let mut rules = RequestRules { has_data: self.route.is_some(), ..RequestRules::default() };
        rules.read(self.proxy, ledger, &mut acls);
        let received = if rules.has_data { Received::Data } else { Received::Handshake };
        let sni_fetches: &[&str] = match clients.protocol {
            _ if has_tls => &["ssl_fc_sni"],
            Some(DraftProtocol::Passthrough) if rules.has_data => &["req.ssl_sni", "req_ssl_sni"],
            _ => &[],
        };
        let choice =
            BackendChooser { proxy: self.proxy, acls: &mut acls, received, files, sni_fetches }
                .choose(ledger);
        rules.access.other_files.extend_from_slice(&choice.files);
        rules.access.add_allowlist(&choice.only);
        let names = choice.names();
        let backends = names.iter().filter_map(|name| self.context.backends.get(name).copied());
        let backends = backends.filter(|backend| !std::ptr::eq(*backend, self.proxy));
        let rules_of = |backend: &'a Proxy<'a>| {
            (
                backend,
                WordLedger::new(
                    backend.lines.iter().copied().filter(|line| keywords::is_backend_rule(line)),
                ),
            )
        };
        let backends: Vec<_> = backends.map(rules_of).collect();
        for (backend, ledger) in &backends {
            let known = rules.refusals.len();
            let withheld = rules.withheld_headers.len();
            rules.read(backend, ledger, &mut Acls::new(ledger, clients, files, self.context));
            for (_, line) in rules.refusals.iter().skip(known).filter(|_| names.len() > 1) {
                line.note(NoteLevel::Closes, line.keyword(), "refuses only clients of this backend; the rules of tidegate are for all clients of a listener");
            }
            // The clients of all pools of a listener keep the same headers.
            for name in rules.withheld_headers.iter().skip(withheld) {
                if names.len() > 1 && ACCESS_HEADERS.contains(&&**name) {
                    let text = CHANGED_ACCESS_HEADER.to_owned();
                    listener.notes.add(backend.header.pos, name, text, NoteLevel::Closes);
                }
            }
            self.stats(ledger);
        }
        let is_served = self.route.is_none_or(|route| {
            (choice.is_incomplete || names.contains(&route.backend))
                && !rules.access.refused().complement().is_empty()
        });
        if is_served {
            self.add_pools(&choice, &rules, listener, config);
            protocol::set(listener, self.address, clients.protocol, config);
            report_http_backends(backends.iter().map(|(backend, _)| *backend), listener);
            self.apply(rules, listener, config);
        }
        for (_, ledger) in backends {
            listener.notes.extend(ledger.finish(&mut config.left_out));
        }
        is_served
    }

    fn apply(
        &self,
        mut rules: RequestRules<'_>,
        listener: &mut DraftListener,
        config: &mut DraftConfig<'_>,
    ) {
        if listener.protocol.is_unread() {
            rules.settings.remove("preface_timeout");
        } else if rules.settings.has("preface_timeout") && listener.settings.has("tls") {
            // Set the default explicitly, because a written `preface_timeout` would otherwise limit
            // the TLS handshake as well.
            listener.settings.set("tls.handshake_timeout", "30s");
        }
        listener.settings.extend(rules.settings);
        if let Some(balancers) =
            rules.balancers.filter(|set| !set.is_empty() && !listener.settings.has("accept_proxy"))
        {
            listener.settings.set("accept_proxy.from", balancers.texts());
        }
        let early = rules.refusals.iter().filter(|(stage, _)| *stage == Stage::Connection);
        for (_, line) in early.filter(|_| listener.settings.has("accept_proxy")) {
            let text = "tests the address of the balancer in front, but the rules of tidegate test that in the PROXY header; accept_proxy.from names the balancers";
            line.note(NoteLevel::Closes, &format!("connection {}", line.word(2)), text);
        }
        rules.access.limited = rules.limits.apply(listener, self.context);
        rules.access.apply(self.proxy.name(), listener, config);
    }

    fn add_pools(
        &self,
        choice: &BackendChoice,
        requests: &RequestRules<'_>,
        listener: &mut DraftListener,
        config: &mut DraftConfig<'_>,
    ) {
        let pos = self.proxy.header.pos;
        let mut add = |name: &str, fallback: Option<String>| {
            let backend = self.context.backends.get(name);
            let pool = backend.map(|backend| {
                backend::pool(backend, self.context, port_of(self.address), &mut config.left_out)
            });
            let mut pool = pool.unwrap_or_default();
            if pool.is_empty() {
                let text = "no such backend, or no server in it, so HAProxy refuses its clients"
                    .to_owned();
                listener.notes.add(pos, name, text, NoteLevel::Closes);
                listener.notes.extend(pool.notes);
                return String::new();
            }
            if self.route.is_some() {
                let mut headers = websocket::passed_headers();
                headers.retain(|name| !requests.withheld_headers.contains(name));
                pool.settings.set("transport", "ws");
                pool.settings.set("ws.headers", headers);
            }
            pool.fallback = fallback;
            config.add_pool(name, pool)
        };
        let mut pools: HashMap<&str, String> = HashMap::new();
        let mut rules = Vec::new();
        for (conditions, name) in &choice.rules {
            let mut rule = conditions.clone();
            rule.set("pool", pools.entry(name).or_insert_with(|| add(name, None)).as_str());
            rules.push(rule);
        }
        let fallback = choice.fallback.as_ref().map(|name| add(name, None));
        let default = choice.default.as_ref().map(|name| add(name, fallback));
        if default.is_none() {
            let text = "there is none, so HAProxy refuses the clients that no rule matches; tidegate needs a pool for them";
            listener.notes.add(pos, "default_backend", text.to_owned(), NoteLevel::Closes);
        }
        (listener.rules, listener.pool) = (rules, default.unwrap_or_default());
    }

    fn timeouts(
        &self,
        ledger: &WordLedger<'_>,
        listener: &mut DraftListener,
        config: &mut DraftConfig<'_>,
    ) {
        if listener.settings.has("tls") {
            let handshake = keywords::timeout(ledger, "client-hs");
            listener.settings.set_time("tls.handshake_timeout", handshake.map(|(_, time)| time));
        }
        keywords::explain_timeouts(ledger, self.route.is_some());
        let [client, server, tunnel] =
            ["client", "server", "tunnel"].map(|name| keywords::timeout(ledger, name));
        if matches!(listener.protocol, DraftProtocol::Mqtt | DraftProtocol::MqttWs) {
            for (line, _) in [client, server, tunnel].into_iter().flatten() {
                config.notes.explain(line.pos, &line.label(), NO_IDLE_TIMEOUT);
            }
            return;
        }
        // The time-outs towards the servers are those of the backend. `tunnel` replaces the other
        // two, of which the shorter one decides.
        let default = self.proxy.default_backend().and_then(|name| self.context.backends.get(name));
        let lines = default.map_or(&self.proxy.lines, |default| &default.lines);
        let of_backend = |name| {
            let line =
                lines.iter().rfind(|line| line.keyword() == "timeout" && line.word(1) == name)?;
            time::haproxy(line.word(2))
        };
        let both = client.map(|(_, time)| time).into_iter().chain(of_backend("server"));
        let shortest = both.min_by_key(|time| (*time == 0, *time));
        listener.settings.set_time("idle_timeout", of_backend("tunnel").or(shortest));
    }

    /// Marks unused ACLs and the `stats` lines as without effect. A `stats uri` that is a prefix of
    /// the WebSocket's path stays unmarked, which closes the listener: HAProxy would answer those
    /// requests with its statistics page.
    fn stats(&self, ledger: &WordLedger<'_>) {
        let path = self.route.map_or("", |route| &route.path);
        ledger.ignore(|line| match line.keyword() {
            "stats" => line.word(1) != "uri" || !path.starts_with(line.word(2)),
            // An ACL that is still unmarked is used by no rule.
            keyword => keyword == "acl",
        });
    }

    fn other_lines(&self, ledger: &WordLedger<'_>, listener: &mut DraftListener) {
        keywords::mode(ledger);
        if let Some(route) = self.route {
            route.apply(listener, self.proxy);
            websocket::apply_defaults(listener, self.context.global.buffer_bytes);
            listener.settings.set_some("ws.health_path", ledger.value("monitor-uri"));
        }
        for line in ledger.all(&["rate-limit", "monitor"]) {
            let text = if line.keyword() == "monitor" {
                "ws.health_path fails only while tidegate is shutting down; /readyz at admin.bind also looks at the brokers"
            } else {
                "pools.NAME.admission limits new connections, over the whole tier (docs/storms-and-bans.md)"
            };
            line.todo(line.keyword(), text);
        }
        self.stats(ledger);
        ledger.ignore(|line| is_listed("monitor-uri disabled", line.keyword()));
        keywords::ignore_the_rest(ledger);
    }
}

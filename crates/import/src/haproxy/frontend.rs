//! Listeners for the ports of a section.

use super::bind::{self, Bind};
use super::proxy::Proxy;
use super::{ImportContext, Port, choice, health, requests, web};
use crate::access;
use crate::model::{DraftConfig, DraftListener, DraftProtocol, port_of};
use crate::note::Notes;
use crate::protocol::{self, NO_IDLE_TIMEOUT, ProtocolHints};
use std::collections::BTreeSet;

pub(super) fn listeners(
    proxy: &Proxy<'_>,
    context: &ImportContext<'_, '_>,
    config: &mut DraftConfig<'_>,
) {
    let mut notes = proxy.notes.clone();
    let binds = proxy.all(&["bind"]).map(|line| Bind::read(line, &mut notes));
    let binds: Vec<_> = binds.collect();
    let addresses = binds.iter().flat_map(|bind| &bind.addresses);
    let numbers: BTreeSet<_> = addresses.map(|address| port_of(address)).collect();
    let has_ports = numbers.len() > 1;
    // Most comments are about the section, so only its first listener gets them.
    let mut reported = Notes::default();
    for bind in &binds {
        for address in &bind.addresses {
            let Some(mut listener) = listener(Port { context, proxy, bind, address }, config)
            else {
                return;
            };
            listener.name = name(proxy, bind, address, has_ports);
            listener.notes.extend(std::mem::take(&mut notes));
            listener.notes.split_off(|note, pos| reported.has(note, pos));
            reported.extend(listener.notes.clone());
            config.add_listener(listener);
        }
    }
    config.add_comments(notes);
}

fn name(proxy: &Proxy<'_>, bind: &Bind<'_>, address: &str, has_ports: bool) -> String {
    let own = bind.parameters.get("name");
    let mut name = own.unwrap_or(&proxy.section.name).to_owned();
    if let Some(port) = port_of(address).filter(|_| has_ports && own.is_none()) {
        name = format!("{name}-{port}");
    }
    if address.starts_with("[::]") && bind.addresses.len() > 1 {
        name.push_str("-v6");
    }
    name
}

/// `None`: the section has no MQTT.
fn listener(port: Port<'_, '_>, config: &mut DraftConfig<'_>) -> Option<DraftListener> {
    let Port { proxy, bind, address, .. } = port;
    let requests = requests::read(port, config.sources.files());
    let mut listener = DraftListener {
        pos: bind.line.pos,
        origin: format!("{} {}", proxy.section.kind, proxy.section.name),
        bind: address.to_owned(),
        settings: requests.settings,
        notes: requests.notes,
        ..DraftListener::default()
    };
    if proxy.is_http() {
        web::choose(&mut listener, port, config)?;
    } else {
        choice::choose(&mut listener, port, config);
        let probes_mqtt = config.pool(&listener.pool).is_some_and(health::probes_mqtt);
        let hints = ProtocolHints {
            reads_connect: requests.reads_connect || probes_mqtt,
            name: &proxy.section.name,
            terminates_tls: bind.has_tls(),
        };
        protocol::set(&mut listener, address, &hints, config);
    }
    complete(&mut listener, port, config);
    access::apply(&requests.access, &proxy.section.name, &mut listener, config);
    Some(listener)
}

/// TLS, PROXY protocol, limits and time-outs, which do not depend on the brokers.
fn complete(listener: &mut DraftListener, port: Port<'_, '_>, config: &mut DraftConfig<'_>) {
    let Port { proxy, bind, .. } = port;
    let reads = matches!(listener.protocol, DraftProtocol::Mqtt | DraftProtocol::MqttWs);
    if !reads {
        listener.settings.remove("preface_timeout");
    }
    if bind.has_tls() {
        let mut tls = bind::tls(port, listener, config.sources.files());
        if listener.settings.has("preface_timeout") {
            // It would apply to the handshake as well.
            tls.set("handshake_timeout", "15s");
        }
        listener.settings.set("tls", tls);
    }
    if bind.parameters.has("accept-proxy") && !listener.settings.has("accept_proxy") {
        listener.accept_proxy("accept-proxy");
    }
    let number = |text: &str| text.parse::<u64>().ok().filter(|number| *number > 0);
    let own = bind.parameters.get("maxconn").and_then(number);
    if let Some(most) = own.or_else(|| number(proxy.value("maxconn")?)) {
        listener.settings.set("max_connections", most);
        if own.is_none() && (proxy.all(&["bind"]).count() > 1 || bind.addresses.len() > 1) {
            let text = "HAProxy counts the clients of all ports of this section together; here, each listener has the limit";
            listener.notes.explain(proxy.section.pos, "maxconn", text);
        }
    }
    let backlog = bind.parameters.get("backlog").or_else(|| proxy.value("backlog"));
    let backlog = backlog.and_then(number).map(|backlog| backlog.min(65_535));
    listener.settings.set_some("backlog", backlog);
    for name in ["interface", "namespace", "transparent"] {
        if bind.parameters.has(name) {
            let text = "has no counterpart; bind an address of this host instead";
            listener.notes.todo(listener.pos, name, text);
        }
    }
    if reads {
        for name in ["client", "server", "tunnel"] {
            if let Some((pos, _)) = proxy.timeout(name) {
                config.notes.explain(pos, &format!("timeout {name}"), NO_IDLE_TIMEOUT);
            }
        }
        return;
    }
    // `tunnel` replaces the other two, of which the shorter one decides.
    let time = |name| proxy.timeout(name).map(|(_, milliseconds)| milliseconds);
    let shortest = time("client").into_iter().chain(time("server")).min();
    listener.settings.set_time("idle_timeout", time("tunnel").or(shortest));
}

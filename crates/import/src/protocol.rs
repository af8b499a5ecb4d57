//! Guesses the protocol of a port where the source forwards bytes without naming it.

use crate::model::{DraftConfig, DraftListener, DraftPool, DraftProtocol, port_of};

/// What is known of a listener besides its address and its pool.
#[derive(Default)]
pub(crate) struct ProtocolHints<'a> {
    /// The source reads the CONNECT itself.
    pub(crate) reads_connect: bool,
    /// The name that the operator gave.
    pub(crate) name: &'a str,
    /// The source terminates the clients' TLS.
    pub(crate) terminates_tls: bool,
}

/// Why the time-outs for silent connections are gone.
pub(crate) const NO_IDLE_TIMEOUT: &str = "not needed for MQTT: TCP keepalive finds dead connections; idle = \"strict\" closes silent clients by their own keep-alive";

/// The comment for a source that matches only the prefix of a path.
pub(crate) fn path_prefix_note(path: &str) -> String {
    let path = path.trim_end_matches('/');
    format!(
        "paths that begin with it were served; ws.path is one path, so {path}/v1 is refused now"
    )
}

/// WebSocket ports of EMQX, Mosquitto, `RabbitMQ` and `HiveMQ`.
pub(crate) const WEBSOCKET_PORTS: [u16; 5] = [8083, 8084, 9001, 15_675, 8000];

const DASHBOARD_PORTS: [u16; 3] = [18_083, 18_084, 15_672];

/// Words in names of MQTT listeners and brokers.
const BROKERS: [&str; 8] =
    ["mqtt", "emqx", "mosquitto", "vernemq", "hivemq", "nanomq", "rabbitmq", "broker"];

/// Sets the protocol of a listener that has its pool, and explains the choice if it is not obvious.
pub(crate) fn set(
    listener: &mut DraftListener,
    what: &str,
    hints: &ProtocolHints<'_>,
    config: &DraftConfig<'_>,
) {
    if listener.settings.has("routes") {
        listener.protocol = DraftProtocol::Passthrough;
        return;
    }
    let (protocol, why) = guess(port_of(&listener.bind), config.pool(&listener.pool), hints);
    listener.protocol = protocol;
    if let Some(why) = why {
        listener.notes.explain(listener.pos, what, why);
    }
}

fn guess(
    port: Option<u16>,
    brokers: Option<&DraftPool>,
    hints: &ProtocolHints<'_>,
) -> (DraftProtocol, Option<&'static str>) {
    let ports = brokers.map(DraftPool::ports).unwrap_or_default();
    let has_port = |wanted: &[u16]| ports.iter().any(|port| wanted.contains(port));
    let passes_tls = !hints.terminates_tls && !brokers.is_some_and(|pool| pool.settings.has("tls"));
    let names = brokers.into_iter().flat_map(|pool| pool.names.iter().chain([&pool.name]));
    let names = names.map(String::as_str).chain([hints.name]).map(str::to_ascii_lowercase);
    let names: Vec<_> = names.collect();
    let is_named =
        |words: &[&str]| names.iter().any(|name| words.iter().any(|word| name.contains(word)));
    let has_affinity = brokers.is_some_and(DraftPool::needs_connect);
    if hints.reads_connect || has_affinity || has_port(&[1883]) {
        return (DraftProtocol::Mqtt, None);
    }
    if has_port(&[8883]) {
        return (if passes_tls { DraftProtocol::Passthrough } else { DraftProtocol::Mqtt }, None);
    }
    if has_port(&WEBSOCKET_PORTS) {
        let text = "WebSocket: forwarded without reading, as before; with protocol = \"mqtt-ws\", tidegate reads the CONNECTs (docs/websocket.md)";
        return (DraftProtocol::Tcp, Some(text));
    }
    if has_port(&DASHBOARD_PORTS) {
        return (DraftProtocol::Tcp, None);
    }
    if port == Some(8883) && passes_tls {
        let text = "TLS is taken to end at the brokers, because it does not end here";
        return (DraftProtocol::Passthrough, Some(text));
    }
    if matches!(port, Some(1883 | 8883)) {
        return (DraftProtocol::Mqtt, None);
    }
    if is_named(&BROKERS) && !is_named(&["http", "dashboard", "stats", "api", "ws"]) {
        let text = "taken for MQTT because of its name; otherwise write protocol = \"tcp\"";
        return (DraftProtocol::Mqtt, Some(text));
    }
    let text =
        "no port of MQTT: forwarded without reading; if clients speak MQTT here, remove protocol";
    (DraftProtocol::Tcp, Some(text))
}

/// A name for a listener whose source has none.
pub(crate) fn listener_name(protocol: DraftProtocol, address: &str, has_tls: bool) -> String {
    let (word, usual) = match (protocol, has_tls) {
        (DraftProtocol::Mqtt, false) => ("mqtt", 1883),
        (DraftProtocol::Mqtt, true) | (DraftProtocol::Passthrough, _) => ("mqtts", 8883),
        (DraftProtocol::MqttWs, false) => ("ws", 8083),
        (DraftProtocol::MqttWs, true) => ("wss", 8084),
        (DraftProtocol::Tcp, _) => ("tcp", 0),
    };
    let family = if address.starts_with('[') { "-v6" } else { "" };
    match port_of(address) {
        Some(port) if port != usual => format!("{word}-{port}{family}"),
        _ => format!("{word}{family}"),
    }
}

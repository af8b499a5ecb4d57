//! Decides on the protocol of a port where the source forwards bytes without naming it. Without
//! evidence, tidegate does the same.

use crate::ledger::is_listed;
use crate::model::{DraftConfig, DraftListener, DraftPool, DraftProtocol, port_of};
use std::collections::HashSet;

/// Why the time-outs for silent connections are gone.
pub(crate) const NO_IDLE_TIMEOUT: &str = "not needed for MQTT: TCP keepalive finds dead connections; idle = \"strict\" closes silent clients by their own keep-alive";

/// The comment for a source that forwards most paths, or rewrites them.
pub(crate) const ONE_PATH: &str =
    "other paths were served, too; write the clients' path into ws.path, or \"*\" for any";

/// The TODO for a source whose health check sends a CONNECT without a login.
pub(crate) const CHECK_WITHOUT_LOGIN: &str = "replaced by the TCP check, because a broker may block an address whose logins fail. To find a broker that hangs, write probe = \"mqtt\" with username and password_file in health";

/// The comment for a port that also has other web traffic.
pub(crate) const SHARED_PORT: &str = "has other web traffic, too: the former proxy has to keep this port and forward the WebSocket to tidegate on another one (docs/behind-a-balancer.md)";

const PORTS_DISAGREE: &str = "this port and the brokers' port suggest different protocols, so protocol is \"tcp\". If TLS ends at the brokers, replace it with tls = \"passthrough\"";

const LIKE_OTHER_LISTENER: &str = "its clients are taken to speak MQTT, like those that another listener sends to the same port of the brokers. If they do not, set protocol = \"tcp\"";

/// How the output names a port of a web site.
pub(crate) const NO_SIGN_OF_MQTT: &str = "HTTP without a sign of MQTT";

/// The registered ports of MQTT, without and with TLS.
pub(crate) const MQTT_PORTS: [u16; 2] = [1883, 8883];

/// WebSocket ports of EMQX, Mosquitto, `RabbitMQ` and `HiveMQ`. Web applications use them, too.
const WEBSOCKET_PORTS: [u16; 5] = [8083, 8084, 9001, 15_675, 8000];

const DASHBOARD_PORTS: [u16; 3] = [18_083, 18_084, 15_672];

/// Ports of services that often stand beside MQTT: `MySQL`, `PostgreSQL`, AMQP, Redis, Kafka, STOMP.
const OTHER_SERVICE_PORTS: [u16; 7] = [3306, 5432, 5671, 5672, 6379, 9092, 61_613];

/// The brokers to which some listener sends plain MQTT. They get the same bytes from a listener
/// that ends TLS, so that one has MQTT too, whatever its ports suggest.
#[derive(Default)]
pub(crate) struct MqttBrokers(HashSet<(String, bool)>);

impl MqttBrokers {
    /// Those of a converted source. `None` if knowing them would change no listener.
    pub(crate) fn find(config: &DraftConfig<'_>) -> Option<Self> {
        let pools_where = |is_wanted: fn(&DraftListener) -> bool| {
            let listeners = config.listeners().filter(|listener| is_wanted(listener));
            let names: HashSet<_> = listeners.flat_map(DraftListener::pool_names).collect();
            names.into_iter().filter_map(|name| config.pool(name))
        };
        let read = pools_where(|listener| listener.protocol == DraftProtocol::Mqtt);
        let brokers = Self(read.flat_map(Self::keys).collect());
        let mut unread = pools_where(|listener| {
            listener.protocol == DraftProtocol::Tcp && listener.settings.has("tls")
        });
        unread.any(|pool| brokers.covers(pool)).then_some(brokers)
    }

    /// Each address of a pool, with whether it is reached by TLS.
    fn keys(pool: &DraftPool) -> impl Iterator<Item = (String, bool)> {
        let has_tls = pool.settings.has("tls");
        pool.addresses().map(move |address| (address.to_owned(), has_tls))
    }

    /// Whether all brokers of a pool are known, and on no usual port of WebSocket.
    fn covers(&self, pool: &DraftPool) -> bool {
        !pool.is_empty()
            && Self::keys(pool).all(|key| self.0.contains(&key))
            && !has_websocket_port(pool)
    }
}

/// The comment for a source that matches only the prefix of a path.
pub(crate) fn path_prefix_note(path: &str) -> String {
    let path = path.trim_end_matches('/');
    format!(
        "paths that begin with it were served; ws.path is one path, so {path}/v1 is refused now; \"*\" accepts any"
    )
}

pub(crate) fn has_websocket_port(pool: &DraftPool) -> bool {
    pool.ports().iter().any(|port| WEBSOCKET_PORTS.contains(port))
}

pub(crate) fn has_dashboard_port(pool: &DraftPool) -> bool {
    pool.ports().iter().any(|port| DASHBOARD_PORTS.contains(port))
}

/// Whether the port of a listener or of its pool is that of another service, and none is one of MQTT.
pub(crate) fn is_other_service(listener: &DraftListener, pool: &DraftPool) -> bool {
    let ports: Vec<_> = pool.ports().into_iter().chain(port_of(&listener.bind)).collect();
    ports.iter().any(|port| OTHER_SERVICE_PORTS.contains(port))
        && !ports.iter().any(|port| MQTT_PORTS.contains(port) || WEBSOCKET_PORTS.contains(port))
}

/// Whether the name of a section or an upstream suggests MQTT or a WebSocket.
pub(crate) fn has_mqtt_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let has_word = |list| name.split(['-', '_', '.']).any(|word| is_listed(list, word));
    has_word("mqtt* ws wss websocket* broker* emqx* mosquitto* vernemq* hivemq* nanomq*")
        && !has_word("api dashboard http ui")
}

/// Whether HTTP requests to this pool carry MQTT. That takes a path with `mqtt`, or a WebSocket
/// port and a second sign.
pub(crate) fn is_mqtt_over_websocket(pool: &DraftPool, path: &str, upgrades: bool) -> bool {
    let is_likely = has_mqtt_name(&pool.name) || (upgrades && !pool.ports().contains(&8000));
    path.to_ascii_lowercase().contains("mqtt") || (has_websocket_port(pool) && is_likely)
}

/// Sets the protocol of a listener that has its pools, and explains the choice if it is not
/// obvious. `known`: the source reads it.
pub(crate) fn set(
    listener: &mut DraftListener,
    what: &str,
    known: Option<DraftProtocol>,
    config: &DraftConfig<'_>,
) {
    choose(listener, what, known, config);
    report_contradiction(listener, what, config);
}

/// Writes a TODO if the source suggests plain MQTT, and the brokers' port another protocol.
fn report_contradiction(listener: &mut DraftListener, what: &str, config: &DraftConfig<'_>) {
    let has_tls = listener.settings.has("tls");
    for pool in config.pools_of(listener) {
        let Some((port, other)) = other_protocol(has_tls, pool) else { continue };
        let doubt = format!("the brokers' port {port} is usually one for {other}");
        let text = match listener.protocol {
            DraftProtocol::Mqtt => format!(
                "{doubt}, but this listener expects plain MQTT and refuses other clients. If clients speak {other} here, set protocol = \"tcp\", and remove the settings that need the CONNECT, such as affinity"
            ),
            DraftProtocol::Tcp if pool.needs_connect() => format!(
                "{doubt}, where the source could not read the CONNECT for its affinity, so protocol is \"tcp\". If clients speak plain MQTT here, remove protocol, and set affinity in the pool"
            ),
            _ => continue,
        };
        listener.notes.todo(listener.pos, what, text);
    }
}

/// The brokers' port and its usual protocol, if that is one which clients have to speak themselves,
/// and not plain MQTT. `has_tls`: the listener terminates TLS.
fn other_protocol(has_tls: bool, pool: &DraftPool) -> Option<(u16, &'static str)> {
    let ports = pool.ports();
    if ports.contains(&1883) {
        return None;
    }
    let passes_tls = !has_tls && !pool.settings.has("tls");
    ports.into_iter().find_map(|port| match port {
        8883 => passes_tls.then_some((port, "TLS")),
        _ => WEBSOCKET_PORTS.contains(&port).then_some((port, "WebSocket")),
    })
}

fn choose(
    listener: &mut DraftListener,
    what: &str,
    known: Option<DraftProtocol>,
    config: &DraftConfig<'_>,
) {
    let (port, has_tls) = (port_of(&listener.bind), listener.settings.has("tls"));
    let pools = listener.pool_names().into_iter().filter_map(|name| config.pool(name));
    let guesses: Vec<_> = pools
        .map(|pool| {
            if known.is_none() && ports_disagree(port, has_tls, pool) {
                return (DraftProtocol::Tcp, Some(PORTS_DISAGREE));
            }
            match guess(port, has_tls, pool) {
                (DraftProtocol::Tcp, _) if has_tls && config.mqtt_brokers.covers(pool) => {
                    (DraftProtocol::Mqtt, Some(LIKE_OTHER_LISTENER))
                }
                guessed => guessed,
            }
        })
        .collect();
    if let Some(protocol) = known {
        listener.protocol = protocol;
        let is_plain = |(found, _): &(DraftProtocol, _)| *found == DraftProtocol::Mqtt;
        if protocol == DraftProtocol::Passthrough && guesses.iter().any(is_plain) {
            let text = "clients without TLS are refused now; give them a listener of their own";
            listener.notes.todo(listener.pos, what, text);
        }
        return;
    }
    let (protocol, why) = match &*guesses {
        [first, others @ ..] if others.iter().all(|other| other.0 == first.0) => *first,
        _ => (DraftProtocol::Tcp, None),
    };
    listener.protocol = protocol;
    if let Some(why) = why {
        listener.notes.explain(listener.pos, what, why);
    }
}

/// Whether one side has the port of plain MQTT, and the other a port of TLS or WebSocket, although
/// the source converts nothing. Believing the wrong side would refuse every client.
pub(crate) fn ports_disagree(port: Option<u16>, has_tls: bool, pool: &DraftPool) -> bool {
    if has_tls || pool.settings.has("tls") || pool.needs_connect() {
        return false;
    }
    match port {
        Some(1883) => pool.ports().contains(&8883),
        Some(443 | 8083 | 8084 | 8443 | 8883) => pool.ports().contains(&1883),
        _ => false,
    }
}

/// The protocol between a port and a pool, with a comment if it is not obvious. `has_tls`: the port
/// terminates TLS.
pub(crate) fn guess(
    port: Option<u16>,
    has_tls: bool,
    pool: &DraftPool,
) -> (DraftProtocol, Option<&'static str>) {
    let ports = pool.ports();
    let has_port = |wanted: &[u16]| ports.iter().any(|port| wanted.contains(port));
    let passes_tls = !has_tls && !pool.settings.has("tls");
    let is_service = pool.names.iter().any(|name| name.starts_with("dns+srv://_mqtt."));
    // The TCP check is only written out where it replaces an MQTT check without a login.
    let probe = pool.settings.get("health.probe");
    let probes_mqtt = ["mqtt", "tcp"].into_iter().any(|name| probe == Some(&name.into()));
    if is_service || has_port(&[1883]) {
        return (DraftProtocol::Mqtt, None);
    }
    if pool.needs_connect() {
        // A line for affinity is often copied to ports of TLS or WebSocket, where it has no effect.
        let is_copied = port != Some(1883) && other_protocol(has_tls, pool).is_some();
        return (if is_copied { DraftProtocol::Tcp } else { DraftProtocol::Mqtt }, None);
    }
    if has_port(&[8883]) {
        return (if passes_tls { DraftProtocol::Passthrough } else { DraftProtocol::Mqtt }, None);
    }
    if probes_mqtt {
        return (DraftProtocol::Mqtt, None);
    }
    if has_websocket_port(pool) || has_dashboard_port(pool) {
        return (DraftProtocol::Tcp, None);
    }
    if port == Some(8883) && passes_tls {
        let text = "TLS is taken to end at the brokers, because it does not end here";
        return (DraftProtocol::Passthrough, Some(text));
    }
    if matches!(port, Some(1883 | 8883)) {
        return (DraftProtocol::Mqtt, None);
    }
    (DraftProtocol::Tcp, None)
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

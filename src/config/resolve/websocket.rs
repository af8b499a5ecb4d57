//! WebSocket: `ws`, `trust_forwarded` and `ping_interval` of a listener, `transport` and `ws` of a
//! pool.

use super::ConfigValue;
use super::parse::{HOUR, s};
use crate::config::key::{TEXT, ValueType, duration, list, network, size, word};
use crate::config::table::ConfigTable;
use tidegate_brokers::pool::{Transport, WsUpstream};
use tidegate_relay::listener::ListenerProtocol;
use tidegate_relay::relay::{ForwardedSettings, WebSocketSettings};
use tidegate_wire::websocket::{UpgradeRules, normal_origin};

/// Keys of a listener that only apply to WebSocket.
const KEYS: [&str; 3] = ["ws", "trust_forwarded", "ping_interval"];

const A_PATH: &str = "a path such as \"/mqtt\", without a query";

/// The WebSocket settings of a listener; `None`: it has no WebSocket.
pub(super) fn listener(
    table: &ConfigTable<'_>,
    protocol: ListenerProtocol,
) -> Option<WebSocketSettings> {
    // Read for every protocol, so that the keys are known.
    let mut ws = table.section(
        "ws",
        "Rules for the HTTP requests that open a WebSocket. Only with protocol = \"mqtt-ws\".",
        rules,
    );
    ws.ping_interval = table.key(
        "ping_interval",
        duration(s(1)..=s(HOUR)).option("\"50s\""),
        "Idle time after which a client is sent a WebSocket ping. It is disconnected if it has not answered when the next ping is due. \
         Default: no pings. Only with protocol = \"mqtt-ws\". Paho Java disconnects at each ping. So if a proxy on the way closes idle \
         connections, first raise its timeout, or shorten the keep-alive of the clients.",
    );
    let forwarded = table.option(
        "trust_forwarded",
        "HTTP load balancers in front that report the client's address in a header. Limits, logs and brokers then see that address. Only \
         with protocol = \"mqtt-ws\".",
        forwarded,
    );
    ws.forwarded = forwarded.flatten();
    if protocol == ListenerProtocol::MqttWs {
        return Some(ws);
    }
    table.show("ws", ());
    for key in KEYS.into_iter().filter(|key| table.has(key)) {
        table.mistake(key, "only for protocol = \"mqtt-ws\"; write that, or leave this key out");
    }
    None
}

fn rules(table: &ConfigTable<'_>) -> WebSocketSettings {
    let default = WebSocketSettings::default();
    let headers_bytes_max = table.key(
        "headers_bytes_max",
        size(512..=64 << 10).or(default.headers_bytes_max),
        "Maximum size of the whole request. Raise it for clients that send large cookies or tokens.",
    );
    let message_bytes_max = table.key(
        "message_bytes_max",
        size(1024..=256 << 20).option("\"8MiB\""),
        "Maximum size of a client's WebSocket message, over all of its frames. Most clients send each MQTT packet in a message of its own. \
         Default: no limit, because messages are streamed and take no memory.",
    );
    let rules = UpgradeRules {
        path: table.key(
            "path",
            ValueType::custom(TEXT, listener_path).or(default.rules.path),
            "Path of the WebSocket, or \"*\" for any path. A slash at the end makes no difference, here and in requests.",
        ),
        origins: table.key(
            "origins",
            list(ValueType::custom(TEXT, origin)).or(Vec::new()),
            "Origins of the web pages that may connect, such as \"https://app.example\" or \"https://*.example\". Upper case and the \
             default port of the scheme make no difference. Empty: all. Requests without an origin are accepted (docs/websocket.md).",
        ),
        health_path: table.key(
            "health_path",
            ValueType::custom(TEXT, path).option("\"/healthz\""),
            "Path for health checks of load balancers in front. The answer is 200, or 503 once this instance is shutting down. \
             Default: none.",
        ),
    };
    if rules.health_path.as_ref() == Some(&rules.path) {
        table.mistake("health_path", "the same as path; write another one");
    }
    if rules.fixed_path().is_some_and(|path| path.contains('*')) {
        table.warning("path", "a star within a path is no wildcard; write \"*\" for any path");
    }
    WebSocketSettings { rules, headers_bytes_max, message_bytes_max, ..default }
}

fn listener_path(value: &ConfigValue<'_>) -> Option<String> {
    let text = value.text(A_PATH)?;
    if text == UpgradeRules::ANY_PATH { Some(text) } else { path(value) }
}

fn path(value: &ConfigValue<'_>) -> Option<String> {
    let path = value.text(A_PATH)?;
    let is_path = |byte: u8| byte.is_ascii_graphic() && !b"?#".contains(&byte);
    if !path.starts_with('/') || !path.bytes().all(is_path) {
        return value.wrong("not a path", A_PATH);
    }
    Some(path)
}

/// As browsers and apps write it, or as people copy it from them.
fn origin(value: &ConfigValue<'_>) -> Option<String> {
    let allowed =
        "an origin as browsers write it, such as \"https://app.example\" or \"https://*.example\"";
    let origin = normal_origin(&value.text(allowed)?);
    origin.or_else(|| value.wrong("not an origin", allowed))
}

fn header(value: &ConfigValue<'_>) -> Option<String> {
    let allowed = "the name of a header, such as \"x-forwarded-for\"";
    let name = value.text(allowed)?.to_ascii_lowercase();
    let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if name.is_empty() || !name.bytes().all(is_token) {
        return value.wrong("not a header", allowed);
    }
    Some(name)
}

fn forwarded(table: &ConfigTable<'_>) -> Option<ForwardedSettings> {
    let allowed = "an address or a range of HTTP balancers in front, such as \"10.0.0.0/8\"";
    let what =
        "the addresses of the balancers that send the client's address, such as [\"10.0.0.0/8\"]";
    let from = table.key(
        "from",
        list(network(allowed)).required("[\"10.0.0.0/8\"]", what),
        "Addresses and ranges of the load balancers. The header is ignored in requests from elsewhere.",
    );
    let address_header = |value: &ConfigValue<'_>| match &*header(value)? {
        // Its entries have names of their own.
        "forwarded" => {
            value.wrong("not read", "a header that holds addresses, such as \"x-forwarded-for\"")
        }
        name => Some(name.to_owned()),
    };
    let header = table.key(
        "header",
        ValueType::custom(TEXT, address_header).or("x-forwarded-for".to_owned()),
        "Name of the header. The last address in it that is not in from is the client's. Forwarded (RFC 7239) is not supported.",
    );
    let from = from?;
    if from.is_empty() {
        let message = "is empty; write the addresses of balancers, or leave trust_forwarded out";
        table.mistake("from", message);
    }
    Some(ForwardedSettings { from, header })
}

/// The transport of MQTT to a pool's endpoints.
pub(super) fn transport(table: &ConfigTable<'_>) -> Transport {
    let is_ws = table.key(
        "transport",
        word(&[("tcp", false), ("ws", true)]).or(false),
        "Transport to the brokers, whatever the clients use. \"tcp\": plain MQTT, usually on port 1883, or 8883 with tls; it costs less. \
         \"ws\": WebSocket, usually on port 8083, or 8084 with tls, for brokers that need the client's own request. EMQX 6.3 then needs a \
         setting to learn the client's address (docs/emqx.md).",
    );
    let upstream = table.section(
        "ws",
        "The request that opens a WebSocket to a broker. Only with transport = \"ws\". tidegate adds X-Forwarded-For, X-Forwarded-Port and \
         X-Forwarded-Proto.",
        upstream,
    );
    if is_ws {
        return Transport::Ws(upstream);
    }
    table.show("ws", ());
    if table.has("ws") {
        table.mistake("ws", "only for transport = \"ws\"; write that, or leave this key out");
    }
    Transport::Tcp
}

fn upstream(table: &ConfigTable<'_>) -> WsUpstream {
    WsUpstream {
        path: table.key(
            "path",
            ValueType::custom(TEXT, path).option("\"/mqtt\""),
            "Path at the brokers. Default: the path that the client requested, or /mqtt if it came without WebSocket.",
        ),
        headers: table.key(
            "headers",
            list(ValueType::custom(TEXT, copied_header)).never_quoted().or(Vec::new()),
            "Names of headers that are copied from the client's request, such as \"cookie\". Headers of the handshake and \
             X-Forwarded-* cannot be copied.",
        ),
    }
}

/// A header to copy. Those of the handshake are refused, because tidegate sets them for each
/// connection.
fn copied_header(value: &ConfigValue<'_>) -> Option<String> {
    let name = header(value)?;
    let is_ours =
        matches!(&*name, "upgrade" | "connection" | "content-length" | "transfer-encoding")
            || name.starts_with("sec-websocket-")
            || name.starts_with("x-forwarded-");
    if is_ours {
        return value
            .wrong("set by tidegate for each connection", "other headers, such as \"cookie\"");
    }
    Some(name)
}

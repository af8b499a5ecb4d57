//! Explains why a section with ports has no listener. It gets a TODO unless it is clearly not for
//! MQTT.

use super::section::Proxy;
use super::{ImportContext, backend};
use crate::ledger::is_listed;
use crate::model::DraftPool;
use crate::note::{LeftOutLines, Notes};
use crate::protocol::{self, MQTT_PORTS, NO_SIGN_OF_MQTT};

const MAYBE_WEBSOCKET: &str = "HTTP that may be MQTT over WebSocket";

/// Adds the comment for a section that listens on `ports`, and returns its summary for the output.
pub(super) fn report(
    proxy: &Proxy<'_>,
    ports: &[u16],
    context: &ImportContext<'_>,
    notes: &mut Notes,
) -> String {
    let (pos, origin) = (proxy.header.pos, proxy.origin());
    if !proxy.is_http() {
        let text = "has no address that tidegate can listen on: not converted";
        notes.todo(pos, &origin, text);
        return text.to_owned();
    }
    let chosen = proxy.lines.iter().filter(|line| line.keyword() == "use_backend");
    let names = chosen.map(|line| line.word(1)).chain(proxy.default_backend());
    let backends: Vec<_> = names.filter_map(|name| context.backends.get(name).copied()).collect();
    let pools: Vec<_> = backends
        .iter()
        .map(|backend| backend::pool(backend, context, Some(0), &mut LeftOutLines::default()))
        .collect();
    let sections = || [proxy].into_iter().chain(backends.iter().copied());
    let has_websocket =
        pools.iter().any(protocol::has_websocket_port) || sections().any(tests_upgrade);
    let mut all_ports = pools.iter().flat_map(DraftPool::ports).chain(ports.iter().copied());
    let has_brokers = !backends.is_empty();
    if has_brokers && !has_websocket && all_ports.any(|port| MQTT_PORTS.contains(&port)) {
        let text = format!(
            "{}, so HAProxy refuses clients of MQTT; if the port is for them, write mode tcp",
            http_mode(proxy)
        );
        notes.todo(pos, &origin, format!("not converted: {text}"));
        text
    } else if has_brokers
        && (has_websocket
            || ports.iter().any(|port| [8083, 8084].contains(port))
            || sections().any(|section| protocol::has_mqtt_name(section.name())))
    {
        let text = format!(
            "{MAYBE_WEBSOCKET}, but no path has mqtt: not converted; if it is MQTT, write a listener with protocol = \"mqtt-ws\""
        );
        notes.todo(pos, &origin, text);
        MAYBE_WEBSOCKET.to_owned()
    } else if !has_brokers && proxy.last("stats").is_some() {
        let text =
            "statistics are at admin.bind, for browsers and for Prometheus (docs/monitoring.md)";
        notes.explain(pos, &origin, text);
        "statistics; those of tidegate are on its status page".to_owned()
    } else {
        let text = "HTTP without MQTT over WebSocket, as far as its ports, paths and names show: not converted; leave it to HAProxy, or write a listener with protocol = \"mqtt-ws\" if it is MQTT";
        notes.explain(pos, &origin, text);
        NO_SIGN_OF_MQTT.to_owned()
    }
}

/// Says where a section has `mode http` from. Debian's file sets it in `defaults`.
pub(super) fn http_mode(proxy: &Proxy<'_>) -> &'static str {
    let is_inherited = proxy.last("mode").is_some_and(|line| line.pos < proxy.header.pos);
    if is_inherited { "inherits mode http from defaults" } else { "has mode http" }
}

/// Whether a rule of a section looks for the request that opens a WebSocket.
fn tests_upgrade(proxy: &Proxy<'_>) -> bool {
    let rules =
        proxy.lines.iter().filter(|line| is_listed("acl http-request use_backend", line.keyword()));
    rules.flat_map(|line| &line.words).any(|word| {
        let word = word.to_ascii_lowercase();
        word.contains("websocket") || word.contains("(upgrade)")
    })
}

//! Says what it costs that a listener forwards its clients unread, and names every edit that ends it.
//!
//! The import makes none of these edits itself. They need a certificate, or a port of the brokers,
//! that the source does not name.

use crate::model::{DraftConfig, DraftEntry, DraftListener, DraftPool, DraftProtocol, port_of};
use crate::protocol::{has_dashboard_port, has_websocket_port, ports_disagree};

const COST: &str = "clients are forwarded without reading, as before, so tidegate cannot hold their wills, count their persistent sessions or find them by client id";

/// Ports on which clients usually speak TLS.
const TLS_PORTS: [u16; 4] = [443, 8084, 8443, 8883];

/// What is wrapped around the MQTT of a listener's clients, as far as the ports show it.
#[derive(Clone, Copy)]
struct Wrapping {
    /// TLS that ends at the brokers.
    tls: bool,
    websocket: bool,
}

impl Wrapping {
    /// `None`: the ports show neither, or contradict each other.
    fn of(listener: &DraftListener, pools: &[&DraftPool]) -> Option<Self> {
        let port = port_of(&listener.bind);
        let has_tls = listener.settings.has("tls");
        let websocket = pools.iter().all(|pool| has_websocket_port(pool));
        if listener.protocol == DraftProtocol::Passthrough {
            return Some(Self { tls: true, websocket });
        }
        if pools.iter().any(|pool| ports_disagree(port, has_tls, pool)) {
            return None;
        }
        let passes_tls = |pool: &&DraftPool| {
            let mut ports = pool.ports().into_iter().chain(port);
            !pool.settings.has("tls") && ports.any(|port| TLS_PORTS.contains(&port))
        };
        let tls = !has_tls && pools.iter().all(passes_tls);
        (tls || websocket).then_some(Self { tls, websocket })
    }
}

/// Adds the comment to each listener that may have MQTT clients and does not read them.
pub(crate) fn report(config: &mut DraftConfig<'_>) {
    let comments: Vec<_> = config.listeners().map(|listener| comment(listener, config)).collect();
    let listeners = config.entries.iter_mut().filter_map(|entry| match entry {
        DraftEntry::Listener(listener) => Some(listener),
        DraftEntry::Comments(_) => None,
    });
    for (listener, comment) in listeners.zip(comments) {
        if let Some(comment) = comment {
            listener.notes.explain(listener.pos, &listener.origin, comment);
        }
    }
}

fn comment(listener: &DraftListener, config: &DraftConfig<'_>) -> Option<String> {
    if !listener.protocol.is_unread() || listener.is_dashboard {
        return None;
    }
    let pools = config.pools_of(listener);
    if pools.iter().all(|pool| has_dashboard_port(pool)) {
        return None;
    }
    let Some(wrapping) = Wrapping::of(listener, &pools) else {
        return Some(format!("{COST}. If they speak plain MQTT here, remove protocol"));
    };
    let mut names: Vec<_> = pools.iter().map(|pool| pool.name.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    Some(format!(
        "{COST}. To change that, edit both the listener and {} {}. In the listener, {}. In the pool, {}. Other listeners of the pool need their edits at the same time",
        if names.len() == 1 { "the pool" } else { "each of the pools" },
        names.join(", "),
        listener_edits(listener, wrapping),
        pool_edits(&pools, wrapping, config),
    ))
}

fn listener_edits(listener: &DraftListener, wrapping: Wrapping) -> String {
    let mut edits = Vec::new();
    if wrapping.websocket {
        edits.push("set protocol = \"mqtt-ws\" and ws.path = \"*\"");
    } else if listener.protocol == DraftProtocol::Tcp {
        edits.push("remove protocol");
    }
    if wrapping.tls {
        edits.push("set tls = { cert = \"server.crt\", key = \"server.key\", alpn = [] } with the brokers' certificate, and with client_ca if they verify clients");
    }
    if listener.routes().is_some() {
        edits.push(
            "replace routes with rules = [{ sni = \"NAME\", pool = \"POOL\" }], one for each name",
        );
    }
    edits.join("; ")
}

fn pool_edits(pools: &[&DraftPool], wrapping: Wrapping, config: &DraftConfig<'_>) -> String {
    let mut plain = "change the brokers' port to that of plain MQTT, usually 1883".to_owned();
    if pools.iter().any(|pool| pool.settings.has("tls")) {
        plain.push_str(", and remove tls");
    }
    // Brokers often expect the header on some of their ports only.
    if config.pools.iter().any(|pool| pool.settings.has("proxy_protocol")) {
        plain.push_str(", with proxy_protocol if and only if that port expects it");
    }
    let mut additions = Vec::new();
    if wrapping.websocket {
        additions.push("transport = \"ws\" (with ws.path, unless the brokers serve /mqtt)");
    }
    if wrapping.tls {
        additions
            .push("tls = { ca = \"ca.crt\", server_name = \"NAME\" } for the brokers' certificate");
    }
    format!("either {plain}, or keep the port and set {}", additions.join(" and "))
}

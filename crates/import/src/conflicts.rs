//! What only shows when all listeners are known: shared addresses, counters and session tickets.

use crate::certificates::pair;
use crate::model::{DraftConfig, DraftEntry, DraftListener, port_of};
use crate::note::NoteLevel;
use crate::value::{TomlTable, TomlValue};
use std::collections::{HashMap, HashSet};

/// Adds the certificates of `second` to `first`, which has the same address. `false` if they differ
/// in anything else.
pub(crate) fn merge(first: &mut DraftListener, second: &DraftListener) -> bool {
    let is_same = (first.protocol, &first.pool, &first.rules)
        == (second.protocol, &second.pool, &second.rules)
        && without_certificates(&first.settings) == without_certificates(&second.settings);
    if !is_same || first.notes.closes() || second.notes.closes() {
        return false;
    }
    let mut more = certificates(&second.settings);
    if second.is_default_server {
        // Clients without a known server name get the first certificate.
        more = certificates(&std::mem::replace(&mut first.settings, second.settings.clone()));
    }
    let known = certificates(&first.settings);
    more.retain(|certificate| !known.contains(certificate));
    first.settings.append("tls.certificates", more);
    first.notes.extend(second.notes.clone());
    first.tickets_off = first.tickets_off.or(second.tickets_off);
    true
}

fn without_certificates(settings: &TomlTable) -> TomlTable {
    let mut settings = settings.clone();
    if let Some(TomlValue::Table(mut tls)) = settings.get("tls").cloned() {
        for key in ["cert", "key", "certificates"] {
            tls.remove(key);
        }
        settings.set("tls", tls);
    }
    settings
}

/// The pairs of `cert` and `key` in a listener's settings.
pub(crate) fn certificates(settings: &TomlTable) -> Vec<TomlValue> {
    let own = settings.get("tls.cert").zip(settings.get("tls.key"));
    let mut all = Vec::from_iter(own.map(|(cert, key)| pair(cert.clone(), key.clone()).into()));
    if let Some(TomlValue::List(more)) = settings.get("tls.certificates") {
        all.extend(more.iter().cloned());
    }
    all
}

/// The address for all hosts that includes this one.
fn wildcard(bind: &str) -> String {
    let host = if bind.starts_with('[') { "[::]" } else { "0.0.0.0" };
    format!("{host}:{}", bind.rsplit(':').next().unwrap_or_default())
}

/// Closes listeners that would get the clients of another part of the source, and reports limits
/// that several ports had in common.
pub(crate) fn report(config: &mut DraftConfig<'_>) {
    let mut sockets: HashMap<String, usize> = HashMap::new();
    let mut ports: HashMap<String, HashSet<Option<u16>>> = HashMap::new();
    let binds = config.listeners().map(|listener| &listener.bind);
    let unconverted = config.unconverted.iter().filter(|port| port.is_tcp);
    for bind in binds.chain(unconverted.map(|port| &port.address)) {
        for key in HashSet::from([bind.clone(), wildcard(bind)]) {
            *sockets.entry(key).or_default() += 1;
        }
    }
    for listener in config.listeners() {
        for counter in &listener.counters {
            ports.entry(counter.clone()).or_default().insert(port_of(&listener.bind));
        }
    }
    for entry in &mut config.entries {
        let DraftEntry::Listener(listener) = entry else { continue };
        if sockets.get(&listener.bind) > Some(&1) {
            let text = "another listener or server has this port with other settings, and tidegate cannot choose between them by server_name or address. If that is a web site, the former proxy has to keep this port and forward to tidegate on another one (docs/behind-a-balancer.md)";
            listener.notes.add(listener.pos, &listener.bind, text.to_owned(), NoteLevel::Closes);
        }
        let is_shared =
            |counter: &&String| ports.get(*counter).is_some_and(|ports| ports.len() > 1);
        for counter in listener.counters.iter().filter(is_shared) {
            let text = "counted the connections of several ports together; here, each listener has the whole limit";
            listener.notes.todo(listener.pos, counter, text);
        }
    }
}

/// Adds a comment to pools that have both strict affinity and a connection limit for brokers.
/// tidegate's hash cannot tell a new client from a known one, so it refuses a client whose broker
/// is full, even if others have room.
pub(crate) fn limits(config: &mut DraftConfig<'_>) {
    for pool in config.pools.iter_mut().filter(|pool| pool.settings.has("affinity_strict")) {
        if pool.settings.has("max_connections")
            || pool.endpoints.iter().any(|one| one.max_connections.is_some())
        {
            let text = "with affinity_strict, a client whose broker is at this limit is refused, even if others have room. Raise the limit, or set weights in proportion to the limits; if the brokers form a cluster, delete affinity_strict";
            pool.notes.explain(pool.pos, "max_connections", text);
        }
    }
}

/// Turns session tickets off if one listener has none, because tidegate has one setting for all.
pub(crate) fn tickets(config: &mut DraftConfig<'_>) {
    let has_open = config.has_open_listener();
    let relevant = config.listeners().filter(|listener| !(listener.is_guess && has_open));
    let with_tls = relevant.filter(|listener| listener.settings.has("tls"));
    let words: Vec<_> = with_tls.map(|listener| listener.tickets_off).collect();
    let (level, text) = if words.contains(&None) {
        (
            NoteLevel::Todo,
            "tls.tickets is one setting for all listeners, so clients of the others resume no session either",
        )
    } else {
        (
            NoteLevel::Explains,
            "tidegate has no session cache, so without tickets each client needs a full handshake",
        )
    };
    for (pos, keyword) in words.into_iter().flatten() {
        config.global.set("tls.tickets", "off");
        config.notes.add(pos, keyword, text.to_owned(), level);
    }
}

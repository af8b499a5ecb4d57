//! Sections in HTTP mode: MQTT over WebSocket is converted, and other web traffic is left to HAProxy.

use super::condition::{self, AclTest, Globs, Term};
use super::{Port, backend};
use crate::model::{DraftConfig, DraftListener, DraftProtocol};
use crate::note::SourcePos;
use crate::protocol::{WEBSOCKET_PORTS, path_prefix_note};
use crate::sources::FileAccess;

struct Route<'s> {
    backend: &'s str,
    path: Option<Globs>,
    /// The line whose condition tests more than the path.
    other: Option<SourcePos>,
}

/// Sets what WebSocket clients need. `None`: the section has no MQTT, which is reported in a comment.
pub(super) fn choose(
    listener: &mut DraftListener,
    port: Port<'_, '_>,
    config: &mut DraftConfig<'_>,
) -> Option<()> {
    let proxy = port.proxy;
    let pos = proxy.section.pos;
    let (route, has_others) = route(port, config.sources.files());
    let pool = route.as_ref().and_then(|route| port.pool(route.backend, config));
    let (Some(route), Some(pool)) = (route, pool) else {
        let has_stats = |word| ["enable", "uri"].contains(&word);
        let text = if proxy.all(&["stats"]).any(|line| has_stats(line.word(1))) {
            "statistics are at admin.bind, for browsers and for Prometheus (docs/monitoring.md)"
        } else {
            "HTTP without MQTT over WebSocket: not converted; leave it to HAProxy"
        };
        config.explain(pos, &listener.origin, text);
        return None;
    };
    listener.protocol = DraftProtocol::MqttWs;
    listener.pool = pool;
    set_path(listener, &route, pos);
    listener.settings.set_some("ws.health_path", proxy.value("monitor-uri"));
    if has_others {
        let text = "has other backends, too: HAProxy has to keep this port and forward the WebSocket to tidegate on another one (docs/behind-a-balancer.md)";
        listener.notes.todo(pos, &proxy.section.name, text);
    }
    Some(())
}

/// Sets `ws.path`, which holds a single path, and reports the other paths.
fn set_path(listener: &mut DraftListener, route: &Route<'_>, pos: SourcePos) {
    if let Some(pos) = route.other {
        let text = "more than the path decides in HAProxy; here, all clients of this listener get to the brokers";
        listener.notes.todo(pos, "use_backend", text);
    }
    let Some(texts) = &route.path else {
        let text = "HAProxy forwards every path; tidegate only /mqtt, unless ws.path has another";
        return listener.notes.explain(pos, "path", text);
    };
    let Some(path) = texts.patterns.iter().find(|path| path.starts_with('/')) else {
        let text = "tidegate only has the path /mqtt, unless ws.path has another";
        return listener.notes.todo(pos, &texts.patterns.join(", "), text);
    };
    let whole = path.trim_end_matches('*');
    listener.settings.set("ws.path", whole);
    if whole != path {
        listener.notes.explain(pos, "path_beg", path_prefix_note(whole));
    }
    if texts.patterns.len() > 1 {
        let text = "a listener has one path; write another listener for the others";
        listener.notes.todo(pos, &texts.patterns.join(", "), text);
    }
    if texts.ignores_case {
        listener.notes.todo(pos, "case", "upper and lower case differ in ws.path");
    }
}

/// The backend for WebSocket clients, and whether there are others.
fn route<'s>(port: Port<'_, 's>, files: &dyn FileAccess) -> (Option<Route<'s>>, bool) {
    let proxy = port.proxy;
    let mut routes = Vec::new();
    for line in proxy.all(&["use_backend"]) {
        let condition = condition::condition(line.from(2), &proxy.acls, files);
        let is_known = |test: &AclTest| {
            matches!(
                test,
                AclTest::Path(_)
                    | AclTest::WebSocket
                    | AclTest::Always(_)
                    | AclTest::Port(_)
                    | AclTest::TerminatedTls
            )
        };
        let is_other = |term: &Term| term.is_negated || !term.tests.iter().all(is_known);
        let other = condition.iter().flatten().any(is_other).then_some(line.pos);
        let tests = condition.iter().flatten().filter(|term| !term.is_negated);
        let path = tests.flat_map(|term| &term.tests).find_map(|test| match test {
            AclTest::Path(paths) => Some(paths.clone()),
            _ => None,
        });
        routes.push(Route { backend: line.word(1), path, other });
    }
    let default = proxy.default_backend();
    routes.extend(default.map(|backend| Route { backend, path: None, other: None }));
    let count = routes.len();
    let is_mqtt = |route: &Route<'_>| {
        let mut paths = route.path.iter().flat_map(|texts| &texts.patterns);
        let Some(backend) = port.context.backend(route.backend) else {
            return false;
        };
        let pool = backend::pool(backend, &port.context.global, port.number());
        paths.any(|path| path.to_ascii_lowercase().contains("mqtt"))
            || pool.ports().iter().any(|port| WEBSOCKET_PORTS.contains(port))
    };
    let found = routes.into_iter().find(is_mqtt);
    (found, count > 1)
}

//! Finds MQTT over WebSocket in a section with `mode http`. This only proposes a path; the rules
//! are then evaluated for it. Also finds the dashboard of the brokers.

use super::acl::{self, AclTest};
use super::section::Proxy;
use super::{ImportContext, backend};
use crate::ledger::{Statement, is_listed};
use crate::model::DraftListener;
use crate::note::LeftOutLines;
use crate::protocol::{self, ONE_PATH, SHARED_PORT};
use crate::sources::FileAccess;
use crate::websocket;
use std::collections::{BTreeSet, HashMap, HashSet};
use tidegate_wire::websocket::UpgradeRules;

pub(super) struct WebSocketRoute<'s> {
    pub(super) backend: &'s str,
    /// Patterns of the paths that lead to `backend`. Empty: all do.
    paths: Vec<String>,
    ignores_case: bool,
    pub(super) path: String,
    /// The section has other backends, too.
    has_others: bool,
    /// No rule of the section or of its backends depends on the path.
    takes_any_path: bool,
}

/// The tests in the condition of a line, whatever their role.
fn tests_of(line: &Statement, proxy: &Proxy<'_>, files: &dyn FileAccess) -> Vec<AclTest> {
    let groups = line.words.split(|word| word.trim_start_matches('!') == "{").skip(1);
    let inline = groups.filter_map(|words| words.split(|word| word == "}").next());
    let is_used = |acl: &&&Statement| {
        acl.keyword() == "acl"
            && line.words.iter().any(|word| word.trim_start_matches('!') == acl.word(1))
    };
    let named = proxy.lines.iter().filter(is_used).map(|acl| acl.from(2));
    let is_about_request = |words: &&[String]| words.first().is_some_and(|fetch| fetch != "src");
    inline.chain(named).filter(is_about_request).map(|words| acl::test(words, files)).collect()
}

/// Whether a section tests for some paths. `path_beg /` holds for all.
fn tests_paths(proxy: &Proxy<'_>, files: &dyn FileAccess) -> bool {
    let mut tests = proxy.lines.iter().flat_map(|line| tests_of(line, proxy, files));
    tests.any(|test| matches!(test, AclTest::Path(globs, _) if globs != ["/*"]))
}

fn names_subprotocol(proxy: &Proxy<'_>) -> bool {
    proxy.lines.iter().copied().any(websocket::names_subprotocol)
}

/// The first backend with evidence of MQTT, and its path.
pub(super) fn find<'s>(
    proxy: &Proxy<'s>,
    context: &ImportContext<'s>,
    files: &dyn FileAccess,
) -> Option<WebSocketRoute<'s>> {
    let with = |keyword| proxy.lines.iter().copied().filter(move |line| line.keyword() == keyword);
    let mut routes: Vec<_> =
        with("use_backend").map(|line| (line.word(1), tests_of(line, proxy, files))).collect();
    if let Some(default) = proxy.default_backend() {
        // A rule such as `deny unless { path /x }` names the path that reaches the default backend.
        let is_inverted = |line: &&Statement| {
            line.words.iter().any(|word| word == "unless" || word.starts_with('!'))
        };
        let tests =
            with("http-request").filter(is_inverted).flat_map(|line| tests_of(line, proxy, files));
        routes.push((default, tests.collect()));
    }
    let first = routes.first().map(|(backend, _)| *backend);
    let has_others = routes.iter().any(|(backend, _)| Some(*backend) != first);
    let names: BTreeSet<_> = routes.iter().map(|(name, _)| *name).collect();
    let mut backends = names.into_iter().filter_map(|name| context.backends.get(name));
    let takes_any_path =
        !tests_paths(proxy, files) && !backends.any(|backend| tests_paths(backend, files));
    let mut pools = HashMap::new();
    routes.into_iter().find_map(|(backend, tests)| {
        let (mut paths, mut ignores_case) = (Vec::new(), false);
        for test in &tests {
            if let AclTest::Path(globs, any_case) = test {
                paths.extend(globs.iter().cloned());
                ignores_case |= any_case;
            }
        }
        let whole = paths
            .iter()
            .map(|path| path.trim_end_matches('*'))
            .filter(|path| path.starts_with('/'));
        let path = whole.min_by_key(|path| !path.contains("mqtt")).map(str::to_owned);
        let section = context.backends.get(backend)?;
        let pool = pools.entry(backend).or_insert_with(|| {
            backend::pool(section, context, Some(0), &mut LeftOutLines::default())
        });
        let upgrades = tests.contains(&AclTest::Upgrade(true));
        let is_mqtt = protocol::is_mqtt_over_websocket(pool, &paths.concat(), upgrades)
            || names_subprotocol(section)
            || (!has_others && names_subprotocol(proxy));
        // RabbitMQ has its own default.
        let usual = if pool.ports().contains(&15_675) { "/ws" } else { "/mqtt" };
        let path = path.unwrap_or_else(|| usual.to_owned());
        is_mqtt.then_some(WebSocketRoute {
            backend,
            paths,
            ignores_case,
            path,
            has_others,
            takes_any_path,
        })
    })
}

/// What a section without MQTT has to do with the dashboard of the brokers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DashboardRoute {
    None,
    /// The section passes all requests to the dashboard.
    Plain,
    WithRules,
}

/// Whether and how a section leads to the brokers' dashboard. `port` is the default for servers
/// that have none.
pub(super) fn dashboard(
    proxy: &Proxy<'_>,
    context: &ImportContext<'_>,
    port: Option<u16>,
) -> DashboardRoute {
    let chosen = proxy.lines.iter().filter(|line| line.keyword() == "use_backend");
    let names = chosen.map(|line| line.word(1)).chain(proxy.default_backend());
    let mut seen = HashSet::new();
    let names = names.filter(|name| seen.insert(*name));
    let found = names.filter_map(|name| context.backends.get(name)).find(|backend| {
        protocol::has_dashboard_port(&backend::pool(
            backend,
            context,
            port,
            &mut LeftOutLines::default(),
        ))
    });
    let is_rule = |line: &&Statement| match line.keyword() {
        "http-request" => {
            !is_listed("set-header add-header", line.word(1))
                || !is_listed("x-forwarded-* x-real-ip", &line.word(2).to_ascii_lowercase())
        }
        keyword => is_listed("redirect tcp-request use_backend use-server", keyword),
    };
    match found {
        None => DashboardRoute::None,
        Some(backend) if proxy.lines.iter().chain(&backend.lines).any(is_rule) => {
            DashboardRoute::WithRules
        }
        Some(_) => DashboardRoute::Plain,
    }
}

impl WebSocketRoute<'_> {
    /// Sets `ws.path`, which holds one path or all, and reports the other paths.
    pub(super) fn apply(&self, listener: &mut DraftListener, proxy: &Proxy<'_>) {
        let (pos, notes) = (proxy.header.pos, &mut listener.notes);
        listener.settings.set("ws.path", &*self.path);
        match &*self.paths {
            _ if self.takes_any_path => listener.settings.set("ws.path", UpgradeRules::ANY_PATH),
            [one] if *one == self.path => {}
            [one] if one.trim_end_matches('*') == self.path && self.path != "/" => {
                notes.explain(pos, "path_beg", protocol::path_prefix_note(&self.path));
            }
            [] => notes.todo(pos, "path", ONE_PATH),
            all => notes.todo(
                pos,
                &all.join(", "),
                "a listener has one path; write another listener for the others, or \"*\" into ws.path for any",
            ),
        }
        if self.ignores_case && !self.takes_any_path {
            notes.todo(pos, "case", "upper and lower case differ in ws.path");
        }
        if self.has_others {
            notes.todo(pos, proxy.name(), SHARED_PORT);
        }
    }
}

//! `use_backend` and `default_backend`: which pool a client gets.

use super::Port;
use super::condition::{self, AclTest, Globs, Term};
use super::requests::without_constant_terms;
use super::section::HaproxyLine;
use crate::model::{DraftConfig, DraftListener, DraftRoutes};
use crate::sources::FileAccess;
use crate::value::{TomlTable, TomlValue};

const MAP_MAX: usize = 10_000;

struct Chooser<'a, 's, 'f> {
    port: Port<'a, 's>,
    config: &'a mut DraftConfig<'f>,
    listener: &'a mut DraftListener,
    routes: DraftRoutes,
    default: Option<&'s str>,
    /// The pool of the first backend, for clients that HAProxy would not serve.
    first: Option<String>,
}

/// Sets the pools that the clients of a port go to.
pub(super) fn choose(
    listener: &mut DraftListener,
    port: Port<'_, '_>,
    config: &mut DraftConfig<'_>,
) {
    let (default, routes) = (port.proxy.default_backend(), DraftRoutes::default());
    let mut chooser = Chooser { port, config, listener, routes, default, first: None };
    if !port.proxy.all(&["use_backend"]).any(|line| chooser.line(line)) {
        chooser.set_default_pool();
    }
    let routes = chooser.routes.value();
    listener.settings.set_some("routes", routes);
}

impl Chooser<'_, '_, '_> {
    fn pool(&mut self, name: &str) -> Option<String> {
        let pool = self.port.pool(name, self.config);
        if self.first.is_none() {
            self.first.clone_from(&pool);
        }
        pool
    }

    /// Sets the pool for clients that match no `use_backend`.
    fn set_default_pool(&mut self) {
        let pos = self.port.proxy.section.pos;
        let pool = if let Some(name) = self.default {
            let pool = self.pool(name);
            if pool.is_none() {
                let text = "no such backend, or no server in it; write a pool";
                self.listener.notes.todo(pos, name, text);
            }
            pool
        } else {
            if self.first.is_some() {
                let text = "there is none: clients that no rule matches get to the first backend; HAProxy refuses them";
                self.listener.notes.todo(pos, "default_backend", text);
            }
            self.first.take()
        };
        self.listener.pool = pool.unwrap_or_default();
    }

    /// Converts one `use_backend`. Returns `true` if it matches all clients, so that later ones have no effect.
    fn line(&mut self, line: &HaproxyLine) -> bool {
        let backend = line.word(1);
        if let Some(expression) = backend.strip_prefix("%[") {
            return self.route_by_map(line, expression);
        }
        let port = self.port;
        let files = self.config.sources.files();
        let condition = condition::condition(line.from(2), &port.proxy.acls, files);
        for terms in condition.iter().filter_map(|terms| without_constant_terms(terms, port)) {
            // Tests for TLS always hold: a client without TLS or data does not get this far.
            let matters = |term: &Term| term.is_negated || *term.tests != [AclTest::Tls];
            let terms: Vec<_> = terms.into_iter().filter(matters).collect();
            match &*terms {
                [] => {
                    self.listener.pool = self.pool(backend).unwrap_or_default();
                    return true;
                }
                [Term { is_negated: false, tests }] => {
                    for test in tests {
                        self.apply(line, backend, test);
                    }
                }
                terms => {
                    let tests = terms.iter().map(|term| match &*term.tests {
                        [test] if !term.is_negated => Some(test),
                        _ => None,
                    });
                    match tests.collect::<Option<Vec<_>>>() {
                        Some(tests) => self.rule(line, backend, &tests),
                        None => self.report_unsupported(line, backend, "such a combination"),
                    }
                }
            }
        }
        false
    }

    fn apply(&mut self, line: &HaproxyLine, backend: &str, test: &AclTest) {
        match test {
            AclTest::PassthroughSni(names) if !self.port.bind.has_tls() => {
                let Some(pool) = self.pool(backend) else {
                    return self.report_missing_pool(line, backend);
                };
                for name in names {
                    self.route(line, name, &pool);
                }
            }
            AclTest::ServersBelow { backend: first, count } => {
                self.fallback(line, (first, *count), backend);
            }
            test => self.rule(line, backend, &[test]),
        }
    }

    fn report_missing_pool(&mut self, line: &HaproxyLine, backend: &str) {
        let text = "no such backend, or no server in it: this rule is left out";
        self.listener.notes.todo(line.pos, backend, text);
    }

    /// A server name with at most a wildcard as its first label.
    fn route(&mut self, line: &HaproxyLine, name: &str, pool: &str) {
        let host = name.strip_prefix("*.").unwrap_or(name);
        if host.contains(['*', '?']) {
            let text = "a route has a server name, or a wildcard as its first label: *.example";
            return self.listener.notes.todo(line.pos, name, text);
        }
        self.routes.add(name, pool);
    }

    /// Adds a rule for clients that pass all tests.
    fn rule(&mut self, line: &HaproxyLine, backend: &str, tests: &[&AclTest]) {
        let mut conditions = TomlTable::default();
        for test in tests {
            match condition_of(test, self.config.sources.files()) {
                // A second one with the same key would replace the first.
                Ok((key, _)) if conditions.has(key) => {
                    return self.report_unsupported(line, backend, "such a combination");
                }
                Ok((key, value)) => conditions.set(key, value),
                Err(by) => return self.report_unsupported(line, backend, &by),
            }
            if matches!(test, AclTest::Field(_, Globs { ignores_case: true, .. })) {
                let text = "upper and lower case differ in rules: this one does not match clients in another case";
                self.listener.notes.todo(line.pos, "case", text);
            }
        }
        if conditions.has("percent") {
            let text = "the same clients each time; HAProxy chooses anew for each connection";
            self.listener.notes.explain(line.pos, "rand", text);
        }
        match self.pool(backend) {
            Some(pool) => {
                conditions.set("pool", pool);
                self.listener.rules.push(conditions);
            }
            None => self.report_missing_pool(line, backend),
        }
    }

    /// `use_backend SECOND if { nbsrv(FIRST) lt 1 }`
    fn fallback(&mut self, line: &HaproxyLine, (first, count): (&str, u64), second: &str) {
        if count > 1 {
            let text = "fallback begins when no server is left, not before";
            self.listener.notes.todo(line.pos, "nbsrv", text);
        }
        let Some((first, second)) = self.pool(first).zip(self.pool(second)) else {
            return self.report_missing_pool(line, second);
        };
        if let Some(pool) = self.config.pool_mut(&first) {
            pool.fallback = Some(second);
        }
    }

    /// `use_backend %[req.ssl_sni,lower,map(FILE,DEFAULT)]`. `true` if there is a default, which takes all other clients.
    fn route_by_map(&mut self, line: &HaproxyLine, expression: &str) -> bool {
        let is_by_name =
            ["req.ssl_sni", "req_ssl_sni"].iter().any(|name| expression.starts_with(name));
        let arguments = ["map(", "map_str(", "map_dom(", "map_end("]
            .iter()
            .find_map(|name| expression.split_once(name))
            .and_then(|(_, rest)| rest.split(')').next());
        let (Some(arguments), true) = (arguments, is_by_name && !self.port.bind.has_tls()) else {
            let text = "a pool cannot be computed; write routes or a listener for each";
            self.listener.notes.todo(line.pos, "use_backend", text);
            return false;
        };
        let (file, default) = arguments.split_once(',').unwrap_or((arguments, ""));
        let text = match self.config.sources.files().read(file.trim()) {
            Ok(text) => text,
            Err(why) => {
                let text = format!("{file}: {why}; write its lines into routes");
                self.listener.notes.todo(line.pos, "use_backend", text);
                return false;
            }
        };
        let has_subdomains = ["map_dom(", "map_end("].iter().any(|name| expression.contains(name));
        let lines = text.lines().map(str::trim);
        let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        if lines.clone().nth(MAP_MAX).is_some() {
            let text = format!("only the first {MAP_MAX} lines of {file} are converted");
            self.listener.notes.todo(line.pos, "use_backend", text);
        }
        for entry in lines.take(MAP_MAX) {
            let (name, backend) = entry.split_once(char::is_whitespace).unwrap_or((entry, ""));
            match self.pool(backend.trim()) {
                Some(pool) => {
                    let name = name.trim_start_matches('.');
                    self.route(line, name, &pool);
                    if has_subdomains {
                        self.route(line, &format!("*.{name}"), &pool);
                    }
                }
                None => self.listener.notes.todo(line.pos, name, "its backend does not exist"),
            }
        }
        if !default.is_empty() {
            self.listener.pool = self.pool(default.trim()).unwrap_or_default();
        }
        !self.listener.pool.is_empty()
    }

    fn report_unsupported(&mut self, line: &HaproxyLine, backend: &str, by: &str) {
        let text = match self.default {
            Some(default) => format!("pools are not chosen by {by}: these clients go to {default}"),
            None => format!("pools are not chosen by {by}"),
        };
        self.listener.notes.todo(line.pos, &format!("use_backend {backend}"), text);
    }
}

/// A condition of `rules`. The error names the unsupported criterion.
fn condition_of(
    test: &AclTest,
    files: &dyn FileAccess,
) -> Result<(&'static str, TomlValue), String> {
    let one_or_more = |mut texts: Vec<String>| match texts.len() {
        1 => TomlValue::from(texts.remove(0)),
        _ => texts.into(),
    };
    match test {
        AclTest::Field(key, texts) => Ok((key, one_or_more(texts.patterns.clone()))),
        AclTest::Source(addresses) => Ok(("address", one_or_more(addresses.texts(files)?))),
        AclTest::Percent(share) => Ok(("percent", (*share).into())),
        AclTest::Other(name) => Err(name.clone()),
        _ => Err("this condition".to_owned()),
    }
}

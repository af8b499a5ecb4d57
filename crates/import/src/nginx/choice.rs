//! Which pools the clients of a server go to.

use super::scope::BlockScope;
use super::upstream;
use super::variable::{MapKey, ProxyTarget};
use crate::model::{DraftConfig, DraftListener, DraftRoutes};
use crate::note::{Notes, SourcePos};
use crate::value::{TomlTable, TomlValue};

struct Chooser<'a, 't, 'f> {
    /// Position of `proxy_pass`.
    pos: SourcePos,
    scope: &'a BlockScope<'t>,
    config: &'a mut DraftConfig<'f>,
    notes: &'a mut Notes,
    listener: DraftListener,
    routes: DraftRoutes,
    /// Upstreams that are selected by an unsupported criterion.
    unsupported: Vec<&'a str>,
}

/// A listener with the pools for a target, and nothing else. `None`: there is no pool, which is reported in a comment.
pub(super) fn choose(
    target: &ProxyTarget,
    pos: SourcePos,
    scope: &BlockScope<'_>,
    config: &mut DraftConfig<'_>,
    notes: &mut Notes,
) -> Option<DraftListener> {
    let (listener, routes) = (DraftListener::default(), DraftRoutes::default());
    let mut chooser =
        Chooser { pos, scope, config, notes, listener, routes, unsupported: Vec::new() };
    match target {
        ProxyTarget::One(name) => chooser.listener.pool = chooser.pool(name)?,
        ProxyTarget::Several { pos, key, branches, default } => {
            chooser.default(*pos, default.as_deref());
            for (value, branch) in branches {
                chooser.branch(*pos, key, value, branch);
            }
            chooser.without_default(*pos);
            chooser.report_unsupported(*pos, key);
        }
    }
    let mut listener = chooser.listener;
    listener.settings.set_some("routes", chooser.routes.value());
    (!listener.pool.is_empty()).then_some(listener)
}

impl<'a> Chooser<'a, '_, '_> {
    fn pool(&mut self, name: &str) -> Option<String> {
        let left_out = &mut self.config.left_out;
        match upstream::pool(name, self.pos, self.scope, left_out) {
            Ok(pool) => Some(self.config.add_pool(name, pool)),
            Err(why) => {
                self.notes.todo(self.pos, &format!("proxy_pass {name}"), why);
                None
            }
        }
    }

    fn default(&mut self, pos: SourcePos, default: Option<&ProxyTarget>) {
        match default {
            Some(ProxyTarget::One(name)) if !name.is_empty() => {
                self.listener.pool = self.pool(name).unwrap_or_default();
            }
            Some(ProxyTarget::Several { .. }) => {
                let text = "the default depends on a second variable, which is not supported";
                self.notes.todo(pos, "map", text);
            }
            _ => {}
        }
    }

    fn branch(&mut self, pos: SourcePos, key: &MapKey, value: &str, branch: &'a ProxyTarget) {
        let ProxyTarget::One(name) = branch else {
            let text = "depends on a second variable, which is not supported";
            return self.notes.todo(pos, value, text);
        };
        let (key, value) = match key {
            MapKey::PassthroughSni => return self.route(value, name),
            MapKey::Field(key) => (*key, value.into()),
            MapKey::Percent => {
                ("percent", TomlValue::Number(value.trim_end_matches('%').to_owned()))
            }
            MapKey::Other(_) => return self.unsupported.push(name),
        };
        let has_case =
            value.text().is_some_and(|text| text.contains(|c: char| c.is_ascii_alphabetic()));
        if ["client_id", "username"].contains(&key) && has_case {
            let text = "NGINX ignores case; upper and lower case differ in rules, which do not match clients in another case";
            self.notes.todo(pos, "map", text);
        }
        if let Some(pool) = self.pool(name) {
            let mut rule = TomlTable::default();
            rule.set(key, value);
            rule.set("pool", pool);
            self.listener.rules.push(rule);
        }
    }

    /// `.example` is the name itself and all below it.
    fn route(&mut self, value: &str, name: &str) {
        let Some(pool) = self.pool(name) else {
            return;
        };
        let name = value.strip_prefix('.').unwrap_or(value);
        self.routes.add(name, &pool);
        if name != value {
            self.routes.add(&format!("*.{name}"), &pool);
        }
    }

    /// A listener needs a pool for the clients that match no branch.
    fn without_default(&mut self, pos: SourcePos) {
        let route = self.routes.pools.entries().first().map(|(_, pool)| pool);
        let first = route.or_else(|| self.listener.rules.first()?.get("pool"));
        if let (true, Some(pool)) = (self.listener.pool.is_empty(), first.and_then(TomlValue::text))
        {
            let text =
                format!("has no default: all other clients go to {pool}; NGINX refuses them");
            self.notes.todo(pos, "map", text);
            self.listener.pool = pool.to_owned();
        }
    }

    fn report_unsupported(&mut self, pos: SourcePos, key: &MapKey) {
        self.unsupported.dedup();
        if self.unsupported.is_empty() {
            return;
        }
        if self.listener.pool.is_empty() {
            let first = self.unsupported.remove(0);
            self.listener.pool = self.pool(first).unwrap_or_default();
        }
        let by = match key {
            MapKey::Field(key) => key.replace('_', " "),
            MapKey::Other(name) => name.clone(),
            MapKey::Percent | MapKey::PassthroughSni => "percentage".to_owned(),
        };
        let pool = &self.listener.pool;
        let text = format!("pools are not chosen by {by}: all clients go to {pool}");
        self.notes.todo(pos, &self.unsupported.join(", "), text);
    }
}

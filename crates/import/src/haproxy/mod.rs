//! haproxy.cfg of HAProxy 2 and 3.
//!
//! Reading order: `section` (lines and what sections inherit), `proxy` (a section by purpose), `frontend` and `backend`.

mod backend;
mod bind;
mod choice;
mod condition;
mod fact;
mod frontend;
mod global;
mod health;
mod parameters;
mod proxy;
mod requests;
mod section;
mod web;
mod words;

use crate::model::{DraftConfig, port_of};
use crate::note::Notes;
use crate::sources::ImportError;
use bind::Bind;
use global::Global;
use proxy::Proxy;
use section::{HaproxyLine, HaproxySections};
use std::collections::HashMap;

/// Data that the conversion of every section needs.
struct ImportContext<'a, 's> {
    global: Global<'s>,
    /// Sections with servers. A frontend may have the same name.
    backends: HashMap<&'s str, &'a Proxy<'s>>,
    /// `stick-table` lines by the name of their section.
    tables: HashMap<&'s str, &'s HaproxyLine>,
}

impl<'a, 's> ImportContext<'a, 's> {
    fn backend(&self, name: &str) -> Option<&'a Proxy<'s>> {
        self.backends.get(name).copied().filter(|proxy| !proxy.is_disabled())
    }
}

/// An address that a section listens on.
#[derive(Clone, Copy)]
struct Port<'a, 's> {
    context: &'a ImportContext<'a, 's>,
    proxy: &'a Proxy<'s>,
    bind: &'a Bind<'s>,
    address: &'a str,
}

impl Port<'_, '_> {
    fn number(&self) -> Option<u16> {
        port_of(self.address)
    }

    /// Adds the pool of a backend, once. `None` if there is no such backend or no server in it.
    fn pool(&self, name: &str, config: &mut DraftConfig<'_>) -> Option<String> {
        let backend = self.context.backend(name)?;
        let mut pool = backend::pool(backend, &self.context.global, self.number());
        if self.proxy.is_http() {
            pool.settings.set("transport", "ws");
        }
        (!pool.is_empty()).then(|| config.add_pool(name, pool))
    }
}

/// Converts all files together, as `haproxy -f` reads them.
pub(crate) fn import(
    config: &mut DraftConfig<'_>,
    files: &[(u32, String)],
) -> Result<(), ImportError> {
    let sections = section::read(files, &config.sources, &mut config.notes)?;
    let global = read_other_sections(&sections, config);
    let kinds = ["frontend", "backend", "listen"];
    let proxies = sections.0.iter().filter(|section| kinds.contains(&&*section.kind));
    let proxies: Vec<_> = proxies.map(|section| Proxy::read(section, &sections, config)).collect();
    let backends = proxies.iter().filter(|proxy| proxy.section.kind != "frontend");
    let tables =
        proxies.iter().filter_map(|proxy| Some((&*proxy.section.name, proxy.get("stick-table")?)));
    let context = ImportContext {
        global,
        backends: backends.map(|proxy| (&*proxy.section.name, proxy)).collect(),
        tables: tables.collect(),
    };
    for proxy in proxies.iter().filter(|proxy| proxy.get("bind").is_some()) {
        if proxy.is_disabled() {
            let section = proxy.section;
            config.explain(section.pos, &section.name, "disabled: not converted");
        } else {
            frontend::listeners(proxy, &context, config);
        }
    }
    report_unused_backends(&proxies, config);
    // Comments about inherited lines appear once at the top, not at each table.
    let mut inherited = Notes::default();
    for notes in config.all_notes() {
        inherited.extend(notes.split_off(|_, pos| sections.is_default(pos)));
    }
    config.notes.extend(inherited);
    Ok(())
}

/// Reads the sections other than `defaults`, `frontend`, `backend` and `listen`.
fn read_other_sections<'s>(
    sections: &'s HaproxySections,
    config: &mut DraftConfig<'_>,
) -> Global<'s> {
    let mut global = Global::default();
    let uses_resolvers = sections.0.iter().flat_map(|section| &section.lines).any(|line| {
        line.word(0).contains("server") && line.words.iter().any(|word| word == "resolvers")
    });
    for section in &sections.0 {
        match &*section.kind {
            "global" => global.read(section, config),
            "resolvers" if uses_resolvers => global::resolvers(section, config),
            "peers" => {
                let text = "the instances share their counts with a [cluster] table (docs/tier.md)";
                config.notes.explain(section.pos, "peers", text);
            }
            "defaults" | "frontend" | "backend" | "listen" => {}
            kind => {
                for pos in section.lines.iter().map(|line| line.pos).chain([section.pos]) {
                    config.left_out.count(pos, kind);
                }
            }
        }
    }
    global
}

/// Reports the backends that were not converted to a pool.
fn report_unused_backends(proxies: &[Proxy<'_>], config: &mut DraftConfig<'_>) {
    let mut notes = Notes::default();
    for proxy in proxies.iter().filter(|proxy| proxy.get("bind").is_none()) {
        let section = proxy.section;
        let has_servers = proxy.servers().next().is_some();
        if has_servers && !proxy.is_http() && !config.has_pool_of(&section.name) {
            let text = "no listener above uses this backend, so it is left out";
            notes.explain(section.pos, &section.name, text);
        }
    }
    config.add_comments(notes);
}

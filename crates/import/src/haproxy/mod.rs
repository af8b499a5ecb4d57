//! haproxy.cfg of HAProxy 2 and 3.
//!
//! Reading order: `section` (lines and what sections inherit), `frontend` (a listener for each
//! address), then `requests` (which clients are served), `choice` (by which backend) and `backend`.

mod acl;
mod backend;
mod bind;
mod choice;
mod condition;
mod frontend;
mod global;
mod health;
mod keywords;
mod limits;
mod parameters;
mod requests;
mod section;
mod store;
mod tls;
mod unconverted;
mod web;
mod words;

use crate::ledger::report_unsettled;
use crate::model::DraftConfig;
use crate::note::{NoteLevel, Notes};
use crate::sources::{CopiedRanges, ImportError};
use condition::FileTests;
use global::Global;
use section::{HaproxySections, Proxy};
use std::collections::HashMap;

/// Data that the conversion of every section needs.
struct ImportContext<'s> {
    global: Global<'s>,
    /// Sections with servers. A frontend may have the same name.
    backends: HashMap<&'s str, &'s Proxy<'s>>,
    /// Sections with a `stick-table`.
    tables: HashMap<&'s str, &'s Proxy<'s>>,
    /// The expressions of `set-var`, by the action with the variable's name.
    variables: HashMap<&'s str, String>,
    file_tests: FileTests,
    /// The count for the listener that is being converted.
    copied_ranges: CopiedRanges,
}

/// Converts all files together, as `haproxy -f` reads them.
pub(crate) fn import(
    config: &mut DraftConfig<'_>,
    files: &[(u32, String)],
) -> Result<(), ImportError> {
    let sections = section::read(files, &config.sources)?;
    let proxies = sections.proxies();
    let by_name = |is_wanted: fn(&Proxy<'_>) -> bool| {
        proxies.iter().filter(|proxy| is_wanted(proxy)).map(|proxy| (proxy.name(), proxy)).collect()
    };
    let assignments = proxies.iter().flat_map(|proxy| &proxy.lines).filter_map(|line| {
        let at = line.words.iter().take(3).position(|word| word.starts_with("set-var("))?;
        Some((line.word(at), acl::expression(line.from(at + 1)).0))
    });
    let context = ImportContext {
        global: Global::read(&sections, config),
        backends: by_name(|proxy| proxy.header.keyword() != "frontend" && !proxy.is_disabled()),
        tables: by_name(|proxy| proxy.last("stick-table").is_some()),
        variables: assignments.collect(),
        file_tests: FileTests::default(),
        copied_ranges: CopiedRanges::default(),
    };
    for proxy in proxies.iter().filter(|proxy| proxy.last("bind").is_some()) {
        if proxy.is_disabled() {
            config.explain(proxy.header.pos, proxy.name(), "disabled: not converted");
            proxy.header.settle();
        } else {
            frontend::listeners(proxy, &context, config)?;
        }
    }
    report_unused(&proxies, &sections, config);
    // Comments about inherited lines appear once at the top, not at each table.
    let mut inherited = Notes::default();
    for notes in config.all_notes() {
        inherited
            .extend(notes.split_off(|note, pos| {
                note.level != NoteLevel::Closes && sections.is_default(pos)
            }));
    }
    config.notes.extend(inherited);
    Ok(())
}

/// Reports the sections that no listener uses, and then all lines that are still not accounted for.
fn report_unused(proxies: &[Proxy<'_>], sections: &HaproxySections, config: &mut DraftConfig<'_>) {
    let mut notes = Notes::default();
    for proxy in proxies {
        let has_servers = proxy.last("server").or_else(|| proxy.last("server-template")).is_some();
        if config.has_pool_of(proxy.name()) && proxy.header.keyword() != "frontend" {
            // The section became a pool. Without a `bind`, its remaining lines, which concern the
            // side of the clients, have no effect.
            if proxy.last("bind").is_none() {
                proxy.header.block.iter().for_each(|line| line.leave_out(&mut config.left_out));
            }
        } else if has_servers || proxy.last("bind").is_none() {
            notes.explain(
                proxy.header.pos,
                proxy.name(),
                "no listener above uses this section, so it is left out",
            );
            proxy.header.settle();
        }
    }
    for defaults in sections.of_kind("defaults") {
        // Lines that a converted section inherits are accounted for already. The rest of the
        // defaults has no effect.
        defaults.block.iter().for_each(|line| line.leave_out(&mut config.left_out));
        defaults.settle();
    }
    report_unsettled(sections.all(), &mut notes);
    // Report every undecided `.if`, even if it closes no listener: the branch that was not
    // converted may have whole sections.
    for pos in &sections.undecided {
        notes.todo(*pos, ".if", "cannot be decided here; only one branch is converted");
    }
    config.add_comments(notes);
}

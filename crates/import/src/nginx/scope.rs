//! Which directives apply to a server or a location: the innermost block that has one decides.

use crate::ledger::{Line, Statement, WordLedger, is_listed};
use crate::note::NoteLevel;
use crate::sources::join;
use crate::time;
use std::collections::{HashMap, HashSet};

/// Directives that others refer to by name, and blocks that are converted by themselves.
const DEFINITIONS: &str = "geo js_set limit_conn_zone limit_req_zone location log_format map match server split_clients upstream";

/// Directives that an inner block does not override, because they apply on every level. An
/// `include` that could not be read stands for unknown directives, which may do so.
const NEVER_OVERRIDDEN: &str = "break if include return rewrite set";

/// What a `stream` or `http` block has for all of its servers.
pub(super) struct Definitions<'t> {
    inherited: Vec<&'t Statement>,
    pub(super) upstreams: HashMap<&'t str, &'t Statement>,
    /// The directives that define variables, by the variable's name with its dollar sign.
    pub(super) variables: HashMap<&'t str, &'t Statement>,
    /// `limit_conn_zone` by name.
    pub(super) zones: HashMap<&'t str, &'t Statement>,
    /// The folder that relative paths begin at.
    folder: &'t str,
}

impl<'t> Definitions<'t> {
    pub(super) fn new(block: &'t [Statement], folder: &'t str) -> Self {
        let (mut upstreams, mut variables, mut zones) =
            (HashMap::new(), HashMap::new(), HashMap::new());
        for directive in block {
            match directive.keyword() {
                "upstream" => upstreams.insert(directive.word(1), directive),
                "js_set" => variables.insert(directive.word(1), directive),
                "map" | "split_clients" | "geo" => {
                    variables.insert(directive.word(directive.words.len() - 1), directive)
                }
                "limit_conn_zone" => {
                    let zone = directive
                        .words
                        .iter()
                        .find_map(|word| word.strip_prefix("zone=")?.split(':').next());
                    zones.insert(zone.unwrap_or_default(), directive)
                }
                _ => None,
            };
        }
        let inherited =
            block.iter().filter(|directive| !is_listed(DEFINITIONS, directive.keyword())).collect();
        Self { inherited, upstreams, variables, zones, folder }
    }

    /// A ledger of the directives in effect within `blocks`, of which the outermost comes first.
    /// All `listen` directives are left out, except the one that is passed.
    pub(super) fn ledger(&self, blocks: &[&'t Statement], listen: &'t Statement) -> WordLedger<'t> {
        let group = |directive: &&'t Statement| match directive.keyword() {
            "deny" => "allow",
            keyword => keyword,
        };
        let mut lines = self.inherited.clone();
        for (depth, block) in blocks.iter().enumerate() {
            // The server's locations are converted by themselves. One that is nested in a location
            // stays in the ledger, because it would take some of the requests.
            let is_own = |directive: &&Statement| {
                directive.keyword() != "listen" && (depth > 0 || directive.keyword() != "location")
            };
            let own: Vec<_> = block.block.iter().filter(is_own).collect();
            let mut overriding: HashSet<_> = own.iter().map(group).collect();
            overriding.retain(|keyword| !is_listed(NEVER_OVERRIDDEN, keyword));
            lines.retain(|directive| !overriding.contains(group(directive)));
            lines.extend(own);
        }
        WordLedger::new([listen].into_iter().chain(lines))
    }

    /// Carries over a directive with the path of a file. Paths with variables stay open.
    pub(super) fn path(&self, line: &Line<'_>) -> Option<String> {
        let is_file = !line.word(1).contains('$') && !is_listed("data:* engine:*", line.word(1));
        is_file.then(|| join(self.folder, line.value()))
    }
}

/// Carries over a directive with `on` or `off`. With another value it stays open.
pub(super) fn flag(ledger: &WordLedger<'_>, name: &str) -> Option<bool> {
    let line = ledger.last(name).filter(|line| is_listed("on off", line.word(1)))?;
    Some(line.value() == "on")
}

pub(super) fn is_on(ledger: &WordLedger<'_>, name: &str) -> bool {
    flag(ledger, name) == Some(true)
}

/// Carries over a directive with a time, in milliseconds.
pub(super) fn duration(ledger: &WordLedger<'_>, name: &str) -> Option<u64> {
    let line = ledger.last(name)?;
    let time = time::nginx(line.value());
    if time.is_none() {
        line.note(NoteLevel::Todo, name, "the time cannot be read");
    }
    time
}

/// Carries over a parameter such as `backup` or `weight=5`, and returns its value.
pub(super) fn parameter<'t>(line: &Line<'t>, name: &str) -> Option<&'t str> {
    let words = line.statement.words.iter().enumerate().skip(1);
    let found = words.filter_map(|(index, word)| {
        let (own, value) = word.split_once('=').unwrap_or((word, ""));
        (own == name).then(|| line.carry(index..index + 1)).map(|()| value)
    });
    found.fold(None, |_, last| Some(last))
}

/// Marks the parameters of a list as without effect.
pub(super) fn ignore_parameters(line: &Line<'_>, list: &str) {
    for (index, word) in line.words.iter().enumerate().skip(1) {
        if is_listed(list, word.split('=').next().unwrap_or_default()) {
            line.ignore_parameter(index..index + 1);
        }
    }
}

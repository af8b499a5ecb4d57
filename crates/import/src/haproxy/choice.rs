//! `use_backend` and `default_backend`: which backend a client gets.

use super::acl::{self, AclTest};
use super::condition::{Acls, Alternative, Condition, Received};
use super::section::Proxy;
use crate::access::AddressMatch;
use crate::ledger::{Line, WordLedger};
use crate::note::NoteLevel;
use crate::sources::{FileAccess, read_list};
use crate::value::{TomlTable, TomlValue};
use std::collections::HashSet;

/// The backends of a listener, by their names.
#[derive(Default)]
pub(super) struct BackendChoice {
    /// The conditions of `rules`, each with its backend.
    pub(super) rules: Vec<(TomlTable, String)>,
    pub(super) default: Option<String>,
    /// The backend that takes the clients while `default` has no usable server.
    pub(super) fallback: Option<String>,
    /// A `use_backend` line could not be converted.
    pub(super) is_incomplete: bool,
    /// The files whose addresses are copied into `rules`.
    pub(super) files: Vec<String>,
    /// The clients that get a backend, if the source refuses the others for lack of a default.
    pub(super) only: Vec<AddressMatch>,
    /// The addresses of each entry in `rules`, until [`Self::finish`] writes them there.
    addresses: Vec<AddressMatch>,
}

impl BackendChoice {
    /// All backends once, in the order of their first use.
    pub(super) fn names(&self) -> Vec<&str> {
        let all =
            self.rules.iter().map(|(_, name)| name).chain(&self.default).chain(&self.fallback);
        let mut seen = HashSet::new();
        all.map(String::as_str).filter(|name| seen.insert(*name)).collect()
    }

    fn add_rule(&mut self, tests: TomlTable, addresses: AddressMatch, backend: &str) {
        self.rules.push((tests, backend.to_owned()));
        self.addresses.push(addresses);
    }

    /// Without a default, rules by address alone are an allowlist. The last backend then takes the
    /// place of the default.
    fn finish(mut self) -> Self {
        let is_by_address = self.rules.iter().all(|(tests, _)| tests.is_empty());
        if self.default.is_none() && is_by_address && !self.is_incomplete {
            self.default = self.rules.last().map(|(_, backend)| backend.clone());
            self.only.clone_from(&self.addresses);
            while self.rules.last().is_some_and(|(_, last)| Some(last) == self.default.as_ref()) {
                self.rules.pop();
            }
        }
        for ((rule, _), addresses) in self.rules.iter_mut().zip(&self.addresses) {
            self.files.extend_from_slice(&addresses.files);
            if !addresses.is_everyone() {
                rule.set("address", TomlValue::one_or_more(addresses.set.texts()));
            }
        }
        self
    }
}

pub(super) struct BackendChooser<'a, 'r> {
    pub(super) proxy: &'a Proxy<'a>,
    pub(super) acls: &'r mut Acls<'a>,
    pub(super) received: Received,
    pub(super) files: &'a dyn FileAccess,
    /// The expressions for the server name that work on this listener.
    pub(super) sni_fetches: &'a [&'a str],
}

/// What tidegate cannot choose a pool by.
#[derive(Debug, thiserror::Error)]
enum ChoiceError {
    #[error("a rule after one with nbsrv")]
    AfterFallback,
    #[error("this expression or its map")]
    Expression,
    #[error("{0}")]
    Condition(String),
}

impl<'a> BackendChooser<'a, '_> {
    pub(super) fn choose(mut self, ledger: &'a WordLedger<'a>) -> BackendChoice {
        ledger.value("default_backend");
        let default = self.proxy.default_backend().map(str::to_owned);
        let mut choice = BackendChoice { default, ..BackendChoice::default() };
        let mut is_decided = false;
        let mut by_path = None;
        let lines = ledger.all(&["use_backend"]);
        let last_other =
            lines.iter().rposition(|line| Some(line.word(1)) != self.proxy.default_backend());
        let has_several = lines.windows(2).any(|pair| pair[0].word(1) != pair[1].word(1));
        for (index, line) in lines.iter().copied().enumerate() {
            if is_decided {
                line.ignore();
                continue;
            }
            let condition = self.acls.condition(line, self.received);
            let has_other_route = has_several || choice.default.is_some();
            note_protocol(line, &condition, has_other_route, index + 1 == lines.len());
            if condition.tests_path && !condition.alternatives.is_empty() {
                by_path.get_or_insert(line);
            }
            match self.line(line, condition, &mut choice) {
                Ok(matches_all) => is_decided = matches_all,
                // From here on, each client gets the default backend, whatever the condition says.
                Err(_) if last_other.is_none_or(|last| index > last) => {}
                Err(by) => {
                    choice.is_incomplete = true;
                    line.close(
                        &format!("use_backend {}", line.word(1)),
                        &format!("tidegate cannot choose a pool by {by}"),
                    );
                }
            }
        }
        if self.acls.copied_ranges.is_exceeded() {
            return BackendChoice::default();
        }
        if let Some(line) = by_path {
            self.note_other_paths(line, &lines);
        }
        choice.finish()
    }

    /// Reports a route by path if some clients reach its backend without that path.
    fn note_other_paths(&mut self, route: &Line<'_>, lines: &[&'a Line<'a>]) {
        let backend = route.word(1);
        let mut same = lines.iter().filter(|line| line.word(1) == backend);
        if self.proxy.default_backend() == Some(backend)
            || same.any(|line| self.acls.holds_at_other_path(line, self.received))
        {
            let text = "some clients reach this backend at other paths, too; ws.path is one path for all, or \"*\" for any";
            route.note(NoteLevel::Todo, "path", text);
        }
    }

    /// Converts one `use_backend` line into `choice`. Returns whether it decides about all clients,
    /// so that no later line is reached.
    fn line(
        &self,
        line: &'a Line<'a>,
        condition: Condition,
        choice: &mut BackendChoice,
    ) -> Result<bool, ChoiceError> {
        let backend = line.value();
        let is_always = condition.alternatives.iter().any(Alternative::is_always);
        if choice.fallback.is_some() && !condition.alternatives.is_empty() {
            return Err(ChoiceError::AfterFallback);
        }
        if backend.contains('%') && !condition.alternatives.is_empty() {
            self.by_map(backend, choice).filter(|()| is_always).ok_or(ChoiceError::Expression)?;
            return Ok(true);
        }
        if is_always {
            let matches = condition.alternatives.into_iter().map(|one| one.addresses);
            choice.files.extend(matches.flat_map(|addresses| addresses.files));
            choice.default = Some(backend.to_owned());
            return Ok(true);
        }
        for alternative in &condition.alternatives {
            match &*alternative.tests {
                [(AclTest::NoServer(first), true)]
                    if choice.default.as_ref() == Some(first)
                        && condition.alternatives.len() == 1
                        && alternative.addresses.is_unconditional() =>
                {
                    choice.fallback = Some(backend.to_owned());
                }
                _ if alternative.addresses.set.is_empty() => {
                    choice.files.extend_from_slice(&alternative.addresses.files);
                }
                _ => {
                    let rule = rule(alternative)
                        .ok_or_else(|| ChoiceError::Condition(alternative.describe()))?;
                    if rule.has("percent") {
                        note_share(line, choice);
                    }
                    choice.add_rule(rule, alternative.addresses.clone(), backend);
                }
            }
        }
        Ok(false)
    }

    /// `%[req.ssl_sni,lower,map(FILE,DEFAULT)]`. Clients without a result go to `default_backend`,
    /// as do those without a server name.
    fn by_map(&self, backend: &str, choice: &mut BackendChoice) -> Option<()> {
        let expression = backend.strip_prefix("%[")?.strip_suffix(")]")?;
        let (fetch, converter) = expression.split_once(',')?;
        let (method, arguments) = converter
            .strip_prefix("lower,")
            .unwrap_or(converter)
            .strip_prefix("map")?
            .split_once('(')?;
        if !self.sni_fetches.contains(&fetch) || arguments.contains(')') {
            return None;
        }
        let (file, default) = arguments.split_once(',').unwrap_or((arguments, ""));
        let text = read_list(self.files, file).ok()?;
        let mut add = |pattern: String, backend: &str| {
            let mut rule = TomlTable::default();
            rule.set("sni", pattern);
            choice.add_rule(rule, AddressMatch::everyone(), backend);
        };
        for entry in acl::entries(&text) {
            let (name, backend) = entry.split_once(char::is_whitespace)?;
            // Names in upper case match only some clients, and with map_beg the longest prefix
            // wins.
            let is_exact = !name.contains(char::is_uppercase) && method != "_beg";
            add(
                acl::glob(name, method.trim_start_matches('_')).filter(|_| is_exact)?,
                backend.trim(),
            );
        }
        if !default.is_empty() && self.proxy.default_backend() != Some(default) {
            add("?*".to_owned(), default);
        }
        Some(())
    }
}

/// Reports a route by protocol if the clients of another protocol may get a backend, too.
/// `has_other_route`: the section has a default, or its lines name several backends.
fn note_protocol(line: &Line<'_>, condition: &Condition, has_other_route: bool, is_last: bool) {
    let alternatives = &condition.alternatives;
    // Beside a test of the server name or the client id, that of the protocol is only a guard.
    let is_by_protocol =
        condition.tests_protocol && alternatives.iter().all(|one| one.tests.is_empty());
    let is_for_others = alternatives.is_empty();
    let hides_later_lines = !is_last && alternatives.iter().any(Alternative::is_always);
    if is_by_protocol && (has_other_route || is_for_others || hides_later_lines) {
        let text = "chooses by protocol, but a listener has one; give the other clients a port of their own";
        line.note(NoteLevel::Todo, &format!("use_backend {}", line.word(1)), text);
    }
}

fn note_share(line: &Line<'_>, choice: &BackendChoice) {
    if choice.rules.iter().any(|(rule, _)| rule.has("percent")) {
        line.note(
            NoteLevel::Todo,
            "rand",
            "in HAProxy it is a share of the clients that earlier rules have left; here, of all",
        );
    } else {
        line.note(
            NoteLevel::Explains,
            "rand",
            "the same clients each time; HAProxy chooses anew for each connection",
        );
    }
}

/// The tests of an entry in `rules`, which has each key once and cannot negate.
fn rule(alternative: &Alternative) -> Option<TomlTable> {
    let mut rule = TomlTable::default();
    for test in &alternative.tests {
        let (key, value) = match test {
            (AclTest::Field(key, patterns), true) => {
                (*key, TomlValue::one_or_more(patterns.clone()))
            }
            (AclTest::Percent(share), true) => ("percent", (*share).into()),
            _ => return None,
        };
        if rule.has(key) {
            return None;
        }
        rule.set(key, value);
    }
    Some(rule)
}

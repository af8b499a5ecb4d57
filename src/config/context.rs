//! The state while one file is read: the lines of its keys, the mistakes, and the keys that the
//! code knows.

use super::environment::Environment;
use super::error::ConfigError;
use super::key::{Declaration, KeyDefault, ValueForm};
use super::nearest::{foreign_equivalent, nearest};
use super::table::join;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use tidegate_relay::listener::ListKind;
use tidegate_tier::sort::SharedSort as _;
use tidegate_tls::ServedName;

/// The state while one file is read.
pub(super) struct ConfigContext<'a> {
    file: &'a Path,
    env: &'a dyn Environment,
    /// Byte offset of each line's start.
    lines: Vec<usize>,
    diagnostics: RefCell<Diagnostics>,
    /// The declarations of all keys. `Some` when they are collected instead of reading a file.
    declared: Option<RefCell<Vec<Declaration>>>,
    /// The address lists that have been read without a mistake.
    pub(super) valid_lists: RefCell<Vec<(ListKind, PathBuf)>>,
    /// What `tidegate_tls::check_listener` has found, by the key path of each TLS table.
    pub(super) served_names: RefCell<BTreeMap<String, Vec<ServedName>>>,
    /// What `[acme]` orders, for the listeners that use it.
    pub(super) acme: RefCell<Option<tidegate_tls::AcmeSubject>>,
}

/// What is collected while a file is read.
#[derive(Default)]
struct Diagnostics {
    mistakes: Vec<ConfigError>,
    /// The mistakes about missing keys: the index in `mistakes`, and the keys of which one is
    /// required.
    missing: Vec<(usize, Vec<String>)>,
    lockouts: Vec<ConfigError>,
    warnings: Vec<ConfigError>,
    notes: Vec<ConfigError>,
    /// Evaluated at the end, when the keys of every table are known.
    unknown: Vec<UnknownKey>,
    /// Every key that the code reads, as a pattern: `pools.NAME.health.interval`.
    known: BTreeSet<String>,
    /// Line of every key that is in the file, by key path.
    key_lines: BTreeMap<String, usize>,
}

/// A key in the file that the code does not read.
struct UnknownKey {
    line: usize,
    path: String,
    siblings: Vec<&'static str>,
}

/// The result of reading a file.
pub(super) struct Findings {
    /// In the order of the lines.
    pub(super) mistakes: Vec<ConfigError>,
    /// In the order of the keys.
    pub(super) lockouts: Vec<ConfigError>,
    /// In the order of the lines.
    pub(super) warnings: Vec<ConfigError>,
    /// In the order of the lines.
    pub(super) notes: Vec<ConfigError>,
    /// Every key that the code reads, as a pattern: `pools.NAME.health.interval`.
    pub(super) known: BTreeSet<String>,
}

impl<'a> ConfigContext<'a> {
    pub(super) fn new(file: &'a Path, text: &str, env: &'a dyn Environment) -> Self {
        let starts =
            text.bytes().enumerate().filter(|(_, byte)| *byte == b'\n').map(|(at, _)| at + 1);
        let lines = std::iter::once(0).chain(starts).collect();
        Self {
            file,
            env,
            lines,
            diagnostics: RefCell::default(),
            declared: None,
            valid_lists: RefCell::default(),
            served_names: RefCell::default(),
            acme: RefCell::default(),
        }
    }

    /// Collects declarations instead of reading a file: every table is present and empty.
    pub(super) fn describing(env: &'a dyn Environment) -> Self {
        Self { declared: Some(RefCell::default()), ..Self::new(Path::new(""), "", env) }
    }

    pub(super) const fn is_describing(&self) -> bool {
        self.declared.is_some()
    }

    /// Keeps the first declaration of each key, because some are read twice.
    pub(super) fn declare(
        &self,
        path: String,
        (form, absent, text): (ValueForm, KeyDefault, &'static str),
    ) {
        let Some(declared) = &self.declared else {
            return;
        };
        let mut declared = declared.borrow_mut();
        if declared.iter().all(|known| known.path != path) {
            declared.push(Declaration { path, form, absent, text, is_secret: false });
        }
    }

    /// Adds to the declaration of a key that it can hold a secret.
    pub(super) fn declare_secret(&self, path: &str) {
        if let Some(declared) = &self.declared
            && let Some(key) = declared.borrow_mut().iter_mut().find(|key| key.path == path)
        {
            key.is_secret = true;
        }
    }

    /// The declarations, in the order in which the keys are read.
    pub(super) fn into_declarations(self) -> Vec<Declaration> {
        self.declared.map_or_else(Vec::new, RefCell::into_inner)
    }

    /// Files, environment, host name.
    pub(super) fn env(&self) -> &'a dyn Environment {
        self.env
    }

    /// The file itself.
    pub(super) fn file(&self) -> &'a Path {
        self.file
    }

    /// The folder of the file, which paths in it are relative to.
    pub(super) fn folder(&self) -> &'a Path {
        self.file.parent().unwrap_or_else(|| Path::new(""))
    }

    /// The line of a byte offset, from 1.
    pub(super) fn line(&self, offset: usize) -> usize {
        self.lines.partition_point(|start| *start <= offset)
    }

    /// Records a mistake of the syntax or of the file as a whole.
    pub(super) fn mistake(&self, line: Option<usize>, key: &str, message: impl fmt::Display) {
        let mistake = self.diagnostic(line, key, message);
        self.diagnostics.borrow_mut().mistakes.push(mistake);
    }

    /// The number of mistakes so far.
    pub(super) fn mistake_count(&self) -> usize {
        self.diagnostics.borrow().mistakes.len()
    }

    /// Runs `read`, and records its mistakes as warnings that end with `consequence`.
    pub(super) fn tolerate<T>(&self, consequence: &str, read: impl FnOnce() -> T) -> T {
        let before = self.mistake_count();
        let result = read();
        let mut diagnostics = self.diagnostics.borrow_mut();
        for mut mistake in diagnostics.mistakes.split_off(before) {
            mistake.message = format!("{}; {consequence}", mistake.message);
            diagnostics.warnings.push(mistake);
        }
        result
    }

    /// Records a mistake of a key, on its line, or on the line of the nearest table around it that
    /// is in the file.
    pub(super) fn mistake_at(&self, path: &str, message: impl fmt::Display) {
        self.mistake(self.line_of(path), path, message);
    }

    /// Records that one of `keys` is required. The mistake is dropped if an unknown key is a
    /// misspelling of one of them.
    pub(super) fn record_missing(
        &self,
        path: &str,
        keys: &[impl AsRef<str>],
        message: impl fmt::Display,
    ) {
        let keys = keys.iter().map(|key| key.as_ref().to_owned()).collect();
        let index = self.diagnostics.borrow().mistakes.len();
        self.diagnostics.borrow_mut().missing.push((index, keys));
        self.mistake_at(path, message);
    }

    /// Records an error that a cold start survives: see [`super::Config::lockouts`]. Located like
    /// [`Self::mistake_at`].
    pub(super) fn lockout_at(&self, path: &str, message: impl fmt::Display) {
        let lockout = self.diagnostic(self.line_of(path), path, message);
        self.diagnostics.borrow_mut().lockouts.push(lockout);
    }

    /// Records a warning: the key works but is probably not intended. Located like
    /// [`Self::mistake_at`].
    pub(super) fn warning_at(&self, path: &str, message: impl fmt::Display) {
        let warning = self.diagnostic(self.line_of(path), path, message);
        self.diagnostics.borrow_mut().warnings.push(warning);
    }

    /// Records a note about what follows from a key, or from the files that it names. Located like
    /// [`Self::mistake_at`].
    pub(super) fn note_at(&self, path: &str, message: impl fmt::Display) {
        let note = self.diagnostic(self.line_of(path), path, message);
        self.diagnostics.borrow_mut().notes.push(note);
    }

    /// Whether the file has a key; a default is in no file.
    pub(super) fn is_written(&self, path: &str) -> bool {
        self.diagnostics.borrow().key_lines.contains_key(path)
    }

    /// A key for a message about another one: `listeners[0].bind of line 3`.
    pub(super) fn describe_key(&self, path: &str) -> String {
        match self.line_of(path) {
            Some(line) => format!("{path} of line {line}"),
            None => path.to_owned(),
        }
    }

    fn diagnostic(
        &self,
        line: Option<usize>,
        key: &str,
        message: impl fmt::Display,
    ) -> ConfigError {
        let (file, key, message) = (self.file.to_owned(), key.to_owned(), message.to_string());
        ConfigError { file, line, key, message }
    }

    fn line_of(&self, path: &str) -> Option<usize> {
        let diagnostics = self.diagnostics.borrow();
        let ends = path.match_indices(['.', '[']).map(|(at, _)| at);
        let ends = ends.chain([path.len()]).collect::<Vec<_>>();
        ends.into_iter().rev().find_map(|end| diagnostics.key_lines.get(&path[..end]).copied())
    }

    /// Records that a key is known, by its pattern.
    pub(super) fn record_known(&self, pattern: &str) {
        self.diagnostics.borrow_mut().known.insert(pattern.to_owned());
    }

    /// Records and returns the line of a value.
    pub(super) fn record_line(&self, path: &str, offset: usize) -> usize {
        let line = self.line(offset);
        self.diagnostics.borrow_mut().key_lines.insert(path.to_owned(), line);
        line
    }

    /// Records an unknown key, with the known keys of its table.
    pub(super) fn record_unknown(&self, path: String, offset: usize, siblings: Vec<&'static str>) {
        let line = self.line(offset);
        let unknown = UnknownKey { line, path, siblings };
        self.diagnostics.borrow_mut().unknown.push(unknown);
    }

    /// Reports the unknown keys and sorts everything by line.
    pub(super) fn finish(self) -> Findings {
        let mut diagnostics = self.diagnostics.take();
        let unknown = std::mem::take(&mut diagnostics.unknown);
        let unknown: Vec<_> =
            unknown.into_iter().map(|unknown| (unknown.suggestion(), unknown)).collect();
        let suggestion = unknown
            .iter()
            .filter_map(|(suggestion, unknown)| Some(join(unknown.table(), (*suggestion)?)));
        let suggestion = suggestion.collect::<BTreeSet<_>>();
        let missing = std::mem::take(&mut diagnostics.missing).into_iter();
        let is_misspelt = |keys: &[String]| keys.iter().any(|key| suggestion.contains(key));
        let misspelt = missing.filter(|(_, keys)| is_misspelt(keys));
        let misspelt: BTreeSet<_> = misspelt.map(|(index, _)| index).collect();
        let mistakes = std::mem::take(&mut diagnostics.mistakes).into_iter().enumerate();
        let kept = mistakes.filter(|(index, _)| !misspelt.contains(index));
        diagnostics.mistakes = kept.map(|(_, mistake)| mistake).collect();
        for (suggestion, unknown) in unknown {
            let message = unknown.message(suggestion, &diagnostics.known);
            let mistake = self.diagnostic(Some(unknown.line), &unknown.path, message);
            diagnostics.mistakes.push(mistake);
        }
        diagnostics.mistakes.order_by_key(|mistake| mistake.line);
        diagnostics.warnings.order_by_key(|warning| warning.line);
        diagnostics.notes.order_by_key(|note| note.line);
        Findings {
            mistakes: diagnostics.mistakes,
            lockouts: diagnostics.lockouts,
            warnings: diagnostics.warnings,
            notes: diagnostics.notes,
            known: diagnostics.known,
        }
    }
}

/// How a broker gets settings of its own, for those who have guessed.
pub(super) const BROKER_TABLE: &str = "a broker with settings is a table in the array: \
    endpoints = [{ address = \"10.0.0.11:1883\", weight = 2, backup = false }]";

impl UnknownKey {
    /// The key path of the table that it is in.
    fn table(&self) -> &str {
        self.path.rsplit_once('.').map_or("", |(table, _)| table)
    }

    fn key(&self) -> &str {
        self.path.rsplit('.').next().unwrap_or_default()
    }

    /// The sibling key that was probably intended: this one is a misspelling of it, or its name in
    /// another program.
    fn suggestion(&self) -> Option<&'static str> {
        let siblings = || self.siblings.iter().copied();
        nearest(self.key(), siblings()).or_else(|| foreign_equivalent(self.key(), siblings()))
    }

    /// Suggests a sibling key, or the tables in which this key is valid.
    fn message(&self, suggestion: Option<&str>, known: &BTreeSet<String>) -> String {
        let key = self.key();
        if let Some(sibling) = suggestion {
            return format!("unknown key; did you mean \"{sibling}\"?");
        }
        // Settings of one broker have no table with a heading, so naming the table would not help.
        let is_of_broker = ["weight", "backup"].contains(&key.trim_end_matches('s'));
        if is_of_broker && self.path.starts_with("pools.") {
            return format!("unknown key here; {BROKER_TABLE}");
        }
        let tables = known
            .iter()
            .filter_map(|pattern| match pattern.rsplit_once('.') {
                Some((table, last)) => (last == key).then(|| format!("[{table}]")),
                None => (pattern == key).then(|| "the top level".to_owned()),
            })
            .collect::<Vec<_>>();
        if tables.is_empty() {
            format!("unknown key; known here: {}", self.siblings.join(", "))
        } else {
            format!("unknown key here; it belongs to {}", tables.join(" or "))
        }
    }
}

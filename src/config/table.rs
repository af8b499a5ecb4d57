//! Reading TOML tables so that every mistake is found, not only the first.
//!
//! The keys of a [`ConfigTable`] are read one by one. It records every key that was read, so the
//! rest is unknown; a wrong value is reported with its line, and reading continues. serde's derive
//! is absent on purpose: it stops at the first error and knows no ranges.

use super::context::ConfigContext;
use super::key::{KeyDefault, KeyReader, ValueForm};
use super::resolve::resolve;
use super::settings::Config;
use super::value::ConfigValue;
use serde::Serialize;
use serde_json::{Map, Value as Json};
use std::cell::RefCell;
use std::fmt;
use toml::de::DeTable;

/// One table of the file, or one that is absent and thus holds nothing but defaults.
pub(super) struct ConfigTable<'a> {
    context: &'a ConfigContext<'a>,
    path: String,
    pattern: String,
    entries: Option<&'a DeTable<'a>>,
    known_keys: RefCell<Vec<&'static str>>,
    /// The effective values by key, as the API shows them.
    shown: RefCell<Map<String, Json>>,
}

impl<'a> ConfigTable<'a> {
    /// Reads the whole file.
    pub(super) fn root(context: &'a ConfigContext<'a>, entries: Option<&'a DeTable<'a>>) -> Config {
        Self::read(context, String::new(), String::new(), entries, resolve)
    }

    /// Reads a table, given its path, its pattern and its entries.
    pub(super) fn read<T>(
        context: &'a ConfigContext<'a>,
        path: String,
        pattern: String,
        entries: Option<&'a DeTable<'a>>,
        read: impl FnOnce(&Self) -> T,
    ) -> T {
        let (known_keys, shown) = (RefCell::default(), RefCell::default());
        let table = Self { context, path, pattern, entries, known_keys, shown };
        let result = read(&table);
        table.finish();
        result
    }

    pub(super) fn context(&self) -> &'a ConfigContext<'a> {
        self.context
    }

    /// The key path of this table: `pools.emqx`.
    pub(super) fn path(&self) -> &str {
        &self.path
    }

    /// The key path of one of its keys: `pools.emqx.policy`.
    pub(super) fn path_of(&self, key: &str) -> String {
        join(&self.path, key)
    }

    /// Whether the key is in the file.
    pub(super) fn has(&self, key: &str) -> bool {
        self.entries.is_some_and(|entries| entries.contains_key(key))
    }

    /// Reads a key. `None` when it is absent, or wrong, which `read` has then reported.
    pub(super) fn get<T>(
        &self,
        key: &'static str,
        read: impl FnOnce(&ConfigValue<'a>) -> Option<T>,
    ) -> Option<T> {
        read(&self.look_up(key)?)
    }

    /// Finds the value of a key. This is separate from `get`, which is compiled again for each
    /// reader.
    fn look_up(&self, key: &'static str) -> Option<ConfigValue<'a>> {
        let pattern = join(&self.pattern, key);
        self.context.record_known(&pattern);
        if !self.known_keys.borrow().contains(&key) {
            self.known_keys.borrow_mut().push(key);
        }
        if self.context.is_describing() && !self.has(key) {
            return Some(ConfigValue::placeholder(self.context, self.path_of(key), pattern));
        }
        let (name, value) = self.entries?.get_key_value(key)?;
        let value = (name.span().start, value.get_ref());
        Some(ConfigValue::new(self.context, self.path_of(key), pattern, value))
    }

    /// Reads a key, declares it with this text, and shows the effective value.
    pub(super) fn key<T>(
        &self,
        name: &'static str,
        key: KeyReader<'_, T>,
        text: &'static str,
    ) -> T {
        key(self, name, text)
    }

    /// Reads and declares a table whose defaults apply when it is absent.
    pub(super) fn section<T>(
        &self,
        name: &'static str,
        text: &'static str,
        read: impl FnOnce(&Self) -> T,
    ) -> T {
        self.declare(name, || (ValueForm::Table, KeyDefault::Table(true), text));
        self.table(name, read)
    }

    /// Reads and declares a table that switches something on.
    pub(super) fn option<T>(
        &self,
        name: &'static str,
        text: &'static str,
        read: impl FnOnce(&Self) -> T,
    ) -> Option<T> {
        self.declare(name, || (ValueForm::Table, KeyDefault::Table(false), text));
        self.show(name, Json::Null);
        self.get(name, |value| value.table(|table| self.read_nested(name, table, read)))
    }

    /// Reads this table as if nothing were written in it.
    pub(super) fn with_defaults<T>(&self, read: impl FnOnce(&Self) -> T) -> T {
        let (path, pattern) = (self.path.clone(), self.pattern.clone());
        Self::read(self.context, path, pattern, None, read)
    }

    /// Reads a table in this one, and shows it.
    pub(super) fn read_nested<T>(
        &self,
        name: &str,
        table: &Self,
        read: impl FnOnce(&Self) -> T,
    ) -> T {
        let result = read(table);
        self.show(name, table.shown());
        result
    }

    /// Sets what the API shows of a key.
    pub(super) fn show(&self, key: &str, value: impl Serialize) {
        let value = serde_json::to_value(value).unwrap_or_default();
        self.shown.borrow_mut().insert(key.to_owned(), value);
    }

    /// Sets what the API shows of a key, unless a value is shown already.
    pub(super) fn show_default(&self, key: &str, value: impl Serialize) {
        if self.shown.borrow().get(key).is_none_or(Json::is_null) {
            self.show(key, value);
        }
    }

    /// Hides keys that have no effect from the API. `check` compares the file with what a running
    /// instance shows, so these must be the keys that the last release hides.
    pub(super) fn hide(&self, keys: &[&str]) {
        self.shown.borrow_mut().retain(|key, _| !keys.contains(&key.as_str()));
    }

    /// The whole table as the API shows it, once everything is read.
    pub(super) fn shown(&self) -> Json {
        self.shown.take().into()
    }

    /// Declares a key, if declarations are collected.
    pub(super) fn declare(
        &self,
        name: &str,
        declaration: impl FnOnce() -> (ValueForm, KeyDefault, &'static str),
    ) {
        if self.context.is_describing() {
            self.context.declare(join(&self.pattern, name), declaration());
        }
    }

    /// Records a mistake of a key, which may be missing.
    pub(super) fn mistake(&self, key: &str, message: impl fmt::Display) {
        self.context.mistake_at(&self.path_of(key), message);
    }

    /// Records a warning about a key that works but is probably not intended.
    pub(super) fn warning(&self, key: &str, message: impl fmt::Display) {
        self.context.warning_at(&self.path_of(key), message);
    }

    /// Records that a key has to be written.
    pub(super) fn record_missing(&self, key: &str, what_to_write: &str) {
        let path = self.path_of(key);
        let message = format_args!("missing; write {what_to_write}");
        self.context.record_missing(&path, &[&path], message);
    }

    /// Reads a table that is optional as a whole and whose keys all have defaults.
    pub(super) fn table<T>(&self, key: &'static str, read: impl FnOnce(&Self) -> T) -> T {
        let mut entries = None;
        self.get(key, |value| {
            entries = value.entries();
            Some(())
        });
        let (path, pattern) = (self.path_of(key), join(&self.pattern, key));
        Self::read(self.context, path, pattern, entries, |table| self.read_nested(key, table, read))
    }

    /// Reads the tables of a table whose keys are names that the operator chose: `[pools.NAME]`.
    /// For `subtables` and `advice` see [`ConfigValue::named`].
    pub(super) fn named_tables<T>(
        &self,
        key: &'static str,
        subtables: &[&str],
        advice: &str,
        mut read: impl FnMut(&str, &Self) -> T,
    ) -> Vec<T> {
        if self.context.is_describing() {
            let pattern = join(&join(&self.pattern, key), "NAME");
            let path = pattern.clone();
            return vec![Self::read(self.context, path, pattern, None, |table| {
                read("NAME", table)
            })];
        }
        let read_all = |value: &ConfigValue<'a>| {
            let one =
                |(name, inner): (&str, ConfigValue<'a>)| inner.table(|table| read(name, table));
            Some(value.named(subtables, advice)?.into_iter().filter_map(one).collect())
        };
        self.get(key, read_all).unwrap_or_default()
    }

    /// Records the keys that were not read as unknown.
    fn finish(self) {
        let siblings = self.known_keys.into_inner();
        for (key, _) in self.entries.into_iter().flatten() {
            if !siblings.contains(&key.get_ref().as_ref()) {
                let path = join(&self.path, key.get_ref());
                self.context.record_unknown(path, key.span().start, siblings.clone());
            }
        }
    }
}

/// A key path and one key more.
pub(super) fn join(path: &str, key: &str) -> String {
    if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") }
}

/// `listeners[0].tls` is `listeners.tls` in a header.
pub(super) fn without_indexes(path: &str) -> String {
    let mut plain = String::with_capacity(path.len());
    let mut inside = false;
    for c in path.chars() {
        match c {
            '[' => inside = true,
            ']' => inside = false,
            c if !inside => plain.push(c),
            _ => {}
        }
    }
    plain
}

//! Prints a configuration as TOML, with the comments beside their tables.

use crate::model::{
    DraftConfig, DraftEndpoint, DraftEntry, DraftListener, DraftPool, DraftProtocol,
};
use crate::note::{LeftOutLines, Note, NoteLevel, Notes, SourcePos};
use crate::value::{TomlKey, TomlTable, TomlValue};
use crate::{ClosedListener, EmbeddedText, ImportOutput, ports};
use std::fmt::Write as _;

/// Longest line of a comment, as in the reference file.
const LINE_CHARS_MAX: usize = 117;

/// Longest table or array on one line.
const INLINE_CHARS_MAX: usize = 100;

/// Maximum number of keywords in the last comment.
const LEFT_OUT_SHOWN: usize = 30;

/// How the tables within a pool are printed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InnerTables {
    /// `health = { rise = 2 }`, or with a header of their own if they are long.
    Braces,
    /// `health.rise = 2`, to which later lines can add.
    DottedKeys,
}

/// Prints the parts of one configuration.
struct Writer<'c, 'f> {
    out: String,
    config: &'c DraftConfig<'f>,
    has_open_listener: bool,
    todos: usize,
    closed: Vec<ClosedListener>,
}

/// Prints a whole file.
pub(crate) fn write(config: &DraftConfig<'_>) -> ImportOutput {
    let mut writer = Writer::new(config);
    writer.comment(
        "Made by `tidegate import`. A comment with a file and a line is about what stands there; TODO marks what is left to do. To run \
         several instances as one balancer, add a [cluster] table (docs/tier.md).",
    );
    writer.global(&config.global);
    writer.entries();
    for pool in &config.pools {
        writer.pool(pool, InnerTables::Braces);
    }
    writer.left_out(&config.left_out);
    ImportOutput {
        text: writer.out,
        lists: config.lists.clone(),
        todos: writer.todos,
        closed: writer.closed,
        left_out: ports::left_out(config),
    }
}

/// Prints the tables for a file that has `[instance]`, `[admin]` and `[cluster]` above them.
pub(crate) fn write_embedded(
    config: &DraftConfig<'_>,
    pool_end: impl Fn(&str) -> String,
) -> EmbeddedText {
    let mut writer = Writer::new(config);
    if let Some(TomlValue::Table(instance)) = config.global.get("instance") {
        writer.keys("instance", instance, None);
    }
    let instance_keys = std::mem::take(&mut writer.out);
    let mut global = config.global.clone();
    global.remove("instance");
    writer.comment(
        "The rest is imported. A comment with a file and a line is about what stands there.",
    );
    writer.global(&global);
    writer.entries();
    writer.left_out(&config.left_out);
    for pool in &config.pools {
        writer.pool(pool, InnerTables::DottedKeys);
        writer.out.push_str(&pool_end(&pool.name));
    }
    EmbeddedText { instance_keys, tables: writer.out, todos: writer.todos }
}

fn pool_keys(pool: &DraftPool) -> TomlTable {
    let mut keys = TomlTable::default();
    match &*pool.names {
        [] => {
            let endpoints = pool.endpoints.iter().map(DraftEndpoint::value);
            keys.set("endpoints", endpoints.collect::<Vec<_>>());
        }
        [name] => keys.set("discover", name.as_str()),
        names => keys.set("discover", names.to_vec()),
    }
    keys.extend(pool.settings.clone());
    keys.set_some("fallback", pool.fallback.clone());
    keys
}

fn is_long(key: &str, value: &TomlValue) -> bool {
    format!("{key} = {value}").chars().count() > INLINE_CHARS_MAX
}

fn listener_keys(listener: &DraftListener, has_choice: bool) -> TomlTable {
    let mut keys = TomlTable::default();
    keys.set("name", &*listener.name);
    keys.set("bind", &*listener.bind);
    match listener.protocol {
        DraftProtocol::Mqtt => {}
        DraftProtocol::MqttWs => keys.set("protocol", "mqtt-ws"),
        DraftProtocol::Tcp => keys.set("protocol", "tcp"),
        DraftProtocol::Passthrough => keys.set("tls", "passthrough"),
    }
    if has_choice && !listener.pool.is_empty() {
        keys.set("pool", &*listener.pool);
    }
    match listener.routes() {
        Some(routes) => keys.set("routes", routes),
        None => keys.append("rules", listener.rules.iter().cloned().map(Into::into).collect()),
    }
    keys.extend(listener.settings.clone());
    keys
}

impl<'c, 'f> Writer<'c, 'f> {
    fn new(config: &'c DraftConfig<'f>) -> Self {
        let has_open_listener = config.has_open_listener();
        Self { out: String::new(), config, has_open_listener, todos: 0, closed: Vec::new() }
    }

    /// The comments about the whole configuration, and the tables of the whole instance.
    fn global(&mut self, tables: &TomlTable) {
        self.notes(&self.config.notes);
        for (key, value) in tables.entries() {
            self.out.push('\n');
            if let TomlValue::Table(table) = value {
                self.table(key, table);
            }
        }
    }

    /// The listeners, and the comments between them.
    fn entries(&mut self) {
        for entry in &self.config.entries {
            match entry {
                DraftEntry::Listener(listener) => self.listener(listener),
                DraftEntry::Comments(notes) if notes.is_empty() => {}
                DraftEntry::Comments(notes) => {
                    self.out.push('\n');
                    self.notes(notes);
                }
            }
        }
    }

    fn line(&mut self, text: std::fmt::Arguments<'_>) {
        self.out.write_fmt(text).expect("a string takes every write");
        self.out.push('\n');
    }

    /// A comment in lines of a readable length. TOML allows no control characters in it.
    fn comment(&mut self, text: &str) {
        let text = text.replace(|c: char| c.is_control() && !c.is_whitespace(), "?");
        let mut line = "#".to_owned();
        let mut chars = 1;
        for word in text.split_whitespace() {
            let more = word.chars().count() + 1;
            if chars > 1 && chars + more > LINE_CHARS_MAX {
                self.line(format_args!("{line}"));
                // Continued lines are indented, so that the start of the next comment stands out.
                "#  ".clone_into(&mut line);
                chars = 3;
            }
            line.push(' ');
            line.push_str(word);
            chars += more;
        }
        self.line(format_args!("{line}"));
    }

    fn notes(&mut self, notes: &Notes) {
        for note in notes.clone().sorted() {
            let is_todo = note.level != NoteLevel::Explains;
            self.todos += usize::from(is_todo);
            let mark = if is_todo { "TODO " } else { "" };
            self.comment(&format!("{mark}{}", self.describe(&note)));
        }
    }

    fn describe(&self, note: &Note) -> String {
        let positions = self.config.sources.format_positions(&note.positions);
        let text = format!("{positions}: {}: {}", note.keywords.join(", "), note.text);
        text.replace(char::is_control, "?")
    }

    fn origin(&mut self, pos: SourcePos, origin: &str) {
        let pos = self.config.sources.format_positions(&[pos]);
        self.comment(&format!("{pos}: {origin}"));
    }

    fn listener(&mut self, listener: &DraftListener) {
        let keys = listener_keys(listener, self.config.pools.len() > 1);
        self.out.push('\n');
        if !listener.notes.closes() {
            self.origin(listener.pos, &listener.origin);
            self.line(format_args!("[[listeners]]"));
            return self.keys("listeners", &keys, Some(&listener.notes));
        }
        // A web application beside the MQTT ports is no failure of the import.
        if !(listener.is_guess && self.has_open_listener) {
            let reasons = listener.notes.closers().sorted();
            self.closed.push(ClosedListener {
                name: listener.name.clone(),
                bind: listener.bind.clone(),
                reasons: reasons.iter().map(|note| self.describe(note)).collect(),
            });
        }
        let why = if listener.is_guess {
            "it might not be for MQTT"
        } else {
            "it might not refuse the same clients as before"
        };
        let origin = &listener.origin;
        self.origin(
            listener.pos,
            &format!("{origin}: commented out, because {why}; resolve its TODOs first"),
        );
        self.notes(&listener.notes);
        self.commented_out(|writer| {
            writer.line(format_args!("[[listeners]]"));
            writer.keys("listeners", &keys, None);
        });
    }

    /// Puts a # before each line that `write` prints.
    fn commented_out(&mut self, write: impl FnOnce(&mut Self)) {
        let start = self.out.len();
        write(self);
        for line in self.out.split_off(start).lines().filter(|line| !line.is_empty()) {
            self.line(format_args!("#{line}"));
        }
    }

    fn pool(&mut self, pool: &DraftPool, inner: InnerTables) {
        let keys = &pool_keys(pool);
        let header = format!("pools.{}", TomlKey(&pool.name));
        self.out.push('\n');
        if pool.is_commented_out {
            self.origin(pool.pos, &format!("{}: commented out with its listener", pool.origin));
            self.notes(&pool.notes);
            return self.commented_out(|writer| writer.table(&header, keys));
        }
        self.origin(pool.pos, &pool.origin);
        self.line(format_args!("[{header}]"));
        if inner == InnerTables::Braces {
            return self.keys(&header, keys, Some(&pool.notes));
        }
        for (key, value) in keys.entries() {
            match value {
                TomlValue::Table(table) if !table.is_empty() => {
                    for (inner_key, value) in table.entries() {
                        self.key(&format!("{}.{}", TomlKey(key), TomlKey(inner_key)), value);
                    }
                }
                _ => self.key(&TomlKey(key).to_string(), value),
            }
        }
        self.notes(&pool.notes);
    }

    fn table(&mut self, header: &str, table: &TomlTable) {
        self.line(format_args!("[{header}]"));
        self.keys(header, table, None);
    }

    /// The keys of a table: first those on one line, then the comments, then the tables in it that
    /// need a header of their own.
    fn keys(&mut self, header: &str, table: &TomlTable, notes: Option<&Notes>) {
        let mut long = Vec::new();
        for (key, value) in table.entries() {
            let written = TomlKey(key).to_string();
            match value {
                TomlValue::Table(table) if is_long(&written, value) => long.push((key, table)),
                _ => self.key(&written, value),
            }
        }
        if let Some(notes) = notes {
            self.notes(notes);
        }
        for (key, table) in long {
            self.out.push('\n');
            self.table(&format!("{header}.{}", TomlKey(key)), table);
        }
    }

    /// One key, as it is `written`. A long array gets a line for each item.
    fn key(&mut self, written: &str, value: &TomlValue) {
        match value {
            TomlValue::List(items) if is_long(written, value) => {
                self.line(format_args!("{written} = ["));
                for item in items {
                    self.line(format_args!("    {item},"));
                }
                self.line(format_args!("]"));
            }
            _ => self.line(format_args!("{written} = {value}")),
        }
    }

    fn left_out(&mut self, left_out: &LeftOutLines) {
        if left_out.lines() == 0 && left_out.parameters().is_empty() {
            return;
        }
        let counts = left_out.counts().iter().take(LEFT_OUT_SHOWN);
        let mut words: Vec<_> = counts
            .map(|(word, count)| match count {
                1 => word.clone(),
                count => format!("{word} ({count})"),
            })
            .collect();
        if let Some(more @ 1..) = left_out.counts().len().checked_sub(LEFT_OUT_SHOWN) {
            words.push(format!("{more} other keywords"));
        }
        let mut parts = match left_out.lines() {
            0 => Vec::new(),
            1 => vec![format!("1 line ({})", words.join(", "))],
            lines => vec![format!("{lines} lines ({})", words.join(", "))],
        };
        let parameters: Vec<_> = left_out.parameters().iter().map(String::as_str).collect();
        if !parameters.is_empty() {
            parts.push(format!("parameters ({})", parameters.join(", ")));
        }
        self.out.push('\n');
        self.comment(&format!(
            "Left out, because tidegate does not need them: {}",
            parts.join(" and ")
        ));
    }
}

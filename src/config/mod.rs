//! From the TOML file to validated settings: every mistake at once, each with its line and key
//! path.
//!
//! Reading order: [`load_with`], then `resolve` (the keys), `key` and `table` (how a value and a
//! table are read). The keys themselves are documented on the modules' `Settings` and in
//! `config/tidegate.toml`.
//!
//! Absent on purpose: includes, several files, a key that means two things.

mod context;
mod difference;
mod duplicate;
mod environment;
mod error;
mod key;
pub(crate) mod memory_source;
mod nearest;
mod parse;
mod resolve;
mod secrecy;
mod settings;
mod syntax;
mod table;
#[cfg(test)]
mod tests;
mod value;
mod variables;

pub use difference::{changed_queries, differences};
pub use environment::{Environment, System, files};
pub(crate) use environment::{PARSED_CRLS, within_limit};
pub use error::{ConfigError, ConfigErrors};
pub use key::{Declaration, KeyDefault, ValueForm};
pub(crate) use resolve::capacity::reserved;
pub use settings::{
    AccessLog, AdminSettings, AdminTls, AdminToken, BanSettings, Config, DrainSettings,
    InstanceSettings, LogSettings, NameServerSettings, PoolConfig, TicketMode, TlsSettings,
};

use context::{ConfigContext, Findings};
use std::collections::BTreeSet;
use std::path::Path;
use table::ConfigTable;
use tidegate_runtime::encoding::{self, EncodingError};
use toml::de::DeTable;
use xxhash_rust::xxh3::xxh3_64;

/// The parser's message for a duplicate key. It keeps the first one and recovers fully, so the rest
/// of the file can still be validated; after any other syntax error, keys may have been lost.
const DUPLICATE_KEY: &str = "duplicate key";

/// How the parser's message begins for a header or a dotted key that adds to a finished value. The
/// type of that value follows.
const CANNOT_EXTEND: &str = "cannot extend value of type ";

/// A valid configuration with its warnings and notes.
#[derive(Clone, Debug, PartialEq)]
pub struct LoadedConfig {
    /// The settings.
    pub config: Config,
    /// What works and is probably not intended.
    pub warnings: Vec<ConfigError>,
    /// What was found in the files that it names.
    pub notes: Vec<ConfigError>,
    /// Every key that the code reads, as patterns: `pools.NAME.health.interval`.
    pub known_keys: BTreeSet<String>,
    /// The [`digest`] of the file.
    pub digest: u64,
}

/// Reads and checks a configuration file.
///
/// # Errors
/// Every mistake of the file, not only the first.
pub fn load(path: &Path) -> Result<Config, ConfigErrors> {
    load_with(path, &System).map(|loaded| loaded.config)
}

/// Reads and checks a configuration file in a given environment.
///
/// # Errors
/// Every mistake of the file, not only the first.
pub fn load_with(path: &Path, env: &dyn Environment) -> Result<LoadedConfig, ConfigErrors> {
    let loaded = load_for_start(path, env)?;
    if loaded.config.lockouts.is_empty() {
        return Ok(loaded);
    }
    Err(ConfigErrors { file: path.to_owned(), mistakes: loaded.config.lockouts })
}

/// Like [`load_with`], but leaves the [`Config::lockouts`] to the caller.
///
/// # Errors
/// Every mistake of the file, not only the first.
pub fn load_for_start(path: &Path, env: &dyn Environment) -> Result<LoadedConfig, ConfigErrors> {
    let failed = |line, message: String| {
        let (file, key) = (path.to_owned(), String::new());
        ConfigErrors {
            file: path.to_owned(),
            mistakes: vec![ConfigError { file, line, key, message }],
        }
    };
    let content =
        env.read(path).map_err(|error| failed(None, format!("cannot read the file: {error}")))?;
    let digest = digest(&content);
    let text = encoding::text(content).map_err(|wrong| {
        let line = match wrong {
            EncodingError::OneByte(line) => Some(line),
            EncodingError::Utf16 | EncodingError::Binary => None,
        };
        failed(line, format!("{wrong}; save it as UTF-8 text"))
    })?;
    let loaded = parse(path, &text, env)?;
    Ok(LoadedConfig { digest, ..loaded })
}

/// Every key, in the order of the reference. Each is declared where it is read (`resolve`).
pub fn declarations() -> Vec<Declaration> {
    let context = ConfigContext::describing(&System);
    ConfigTable::root(&context, None);
    context.into_declarations()
}

/// A hash of a file's content, to detect changes.
pub fn digest(content: &[u8]) -> u64 {
    xxh3_64(content)
}

fn parse(path: &Path, text: &str, env: &dyn Environment) -> Result<LoadedConfig, ConfigErrors> {
    let context = ConfigContext::new(path, text, env);
    let (entries, syntax_errors) = DeTable::parse_recoverable(text);
    let entries = entries.into_inner();
    let (duplicates, others): (Vec<_>, Vec<_>) =
        syntax_errors.iter().partition(|error| error.message() == DUPLICATE_KEY);
    if !syntax_errors.is_empty() {
        let key_index = duplicate::KeyIndex::new(text, &entries);
        for error in duplicates {
            duplicate_key(&context, text, &key_index, error);
        }
        syntax_mistakes(&context, text, &key_index, &others);
    }
    let is_complete = others.is_empty();
    let config = is_complete.then(|| ConfigTable::root(&context, Some(&entries)));
    let Findings { mistakes, lockouts, warnings, notes, known } = context.finish();
    match config {
        Some(config) if mistakes.is_empty() => {
            let config = Config { lockouts, ..config };
            Ok(LoadedConfig { config, warnings, notes, known_keys: known, digest: 0 })
        }
        _ => Err(ConfigErrors { file: path.to_owned(), mistakes: [mistakes, lockouts].concat() }),
    }
}

fn duplicate_key(
    context: &ConfigContext<'_>,
    text: &str,
    key_index: &duplicate::KeyIndex<'_>,
    error: &toml::de::Error,
) {
    let span = error.span().unwrap_or_default();
    let line = Some(context.line(span.start));
    let key = text.get(span.clone()).unwrap_or_default();
    match key_index.before(key, span.start) {
        Some(other) => {
            let message =
                format!("duplicate key; it is on line {} as well", context.line(other.offset));
            context.mistake(line, &other.path, message);
        }
        None => context.mistake(line, key, "duplicate key; the same table has it already"),
    }
}

/// The key path and the message, if the error is about a line that adds to a finished value. That
/// line is correct by itself, so the message names the other one.
fn extended_value(
    context: &ConfigContext<'_>,
    text: &str,
    key_index: &duplicate::KeyIndex<'_>,
    error: &toml::de::Error,
) -> Option<(String, String)> {
    let value_type = error.message().strip_prefix(CANNOT_EXTEND)?;
    let span = error.span()?;
    let key = text.get(span.clone())?;
    let first = key_index.before(key, span.start)?;
    let line = context.line(first.offset);
    let message = if value_type.starts_with("inline table") {
        format!(
            "is written in braces on line {line}, and no other line can add to it; replace the braces with one line for each key, as \
             {key}.KEY = VALUE"
        )
    } else {
        format!(
            "is not a table on line {line}, so this line cannot add keys to it; remove one of the two"
        )
    };
    Some((first.path, message))
}

/// Reports one mistake per line, because further errors on a line follow from the first, and only
/// one for a file in another language.
fn syntax_mistakes(
    context: &ConfigContext<'_>,
    text: &str,
    key_index: &duplicate::KeyIndex<'_>,
    errors: &[&toml::de::Error],
) {
    if errors.is_empty() {
        return;
    }
    if let Some((line, message)) = syntax::foreign(text) {
        context.mistake(Some(line), "", message);
        return;
    }
    let mut reported_lines = BTreeSet::new();
    for error in errors {
        let Some(span) = error.span() else {
            context.mistake(None, "", format_args!("syntax: {}", error.message()));
            continue;
        };
        let line = context.line(span.start);
        if !reported_lines.insert(line) {
            continue;
        }
        if let Some((path, message)) = extended_value(context, text, key_index, error) {
            context.mistake(Some(line), &path, message);
            continue;
        }
        let line_text = text.get(context.start_of(line)..).unwrap_or_default();
        let line_text = line_text.lines().next().unwrap_or_default();
        let explanation = syntax::explain(line_text, error.message());
        context.mistake(Some(line), "", &explanation.message);
        if explanation.of_file {
            return;
        }
    }
}

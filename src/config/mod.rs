//! From the TOML file to validated settings: every mistake at once, each with its line and key
//! path. Only a file that is not TOML gets a single error.
//!
//! Reading order: [`load_with`], then `resolve` (the keys), `key` and `table` (how a value and a
//! table are read). The keys themselves are documented on the modules' `Settings` and in
//! `config/tidegate.toml`.
//!
//! Absent on purpose: includes, several files, a key that means two things.

mod context;
mod difference;
mod environment;
mod error;
mod key;
pub(crate) mod memory_source;
mod nearest;
mod parse;
mod resolve;
mod secrecy;
mod settings;
mod table;
#[cfg(test)]
mod tests;
mod value;
mod variables;

pub use difference::{changed_queries, differences};
pub use environment::{Environment, System, files};
pub(crate) use environment::{PARSED_CRLS, server_trust, within_limit};
pub use error::{ConfigError, ConfigErrors};
pub use key::{Declaration, KeyDefault, ValueForm};
pub(crate) use resolve::acme::{ACME_NAMES_MAX, acme_name};
pub(crate) use resolve::capacity::reserved;
pub use settings::{
    AccessLog, AcmeSettings, AdminSettings, AdminTls, AdminToken, BanSettings, Config,
    DrainSettings, InstanceSettings, LogSettings, NameServerSettings, PoolConfig, TenantCa,
    TicketMode, TlsSettings,
};

use context::{ConfigContext, Findings};
use std::collections::BTreeSet;
use std::path::Path;
use table::ConfigTable;
use tidegate_runtime::encoding;
use toml::de::DeTable;
use xxhash_rust::xxh3::xxh3_64;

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
    let text =
        encoding::text(&content).map_err(|wrong| failed(Some(wrong.line), wrong.to_string()))?;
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
    let config = match DeTable::parse(text) {
        Ok(entries) => Some(ConfigTable::root(&context, Some(entries.get_ref()))),
        // The error's `Display` would quote the line, which may hold a secret.
        Err(error) => {
            let line = error.span().map(|span| context.line(span.start));
            context.mistake(line, "", format_args!("invalid TOML: {}", error.message()));
            None
        }
    };
    let Findings { mistakes, lockouts, warnings, notes, known } = context.finish();
    match config {
        Some(config) if mistakes.is_empty() => {
            let config = Config { lockouts, ..config };
            Ok(LoadedConfig { config, warnings, notes, known_keys: known, digest: 0 })
        }
        _ => Err(ConfigErrors { file: path.to_owned(), mistakes: [mistakes, lockouts].concat() }),
    }
}

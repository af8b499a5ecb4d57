//! Converts the configuration of HAProxy, NGINX or ingress-nginx to that of tidegate.
//!
//! Reading order: [`import`], then `ledger` (which accounts for every word), `model` (what all
//! formats are converted to) and `writer` (how it is printed). `haproxy`, `nginx` and
//! `ingress` have one format each. `embedding` has the result for other files. Files and
//! environment variables come from the caller ([`FileAccess`]).
//!
//! A word becomes a setting, a comment, or a count at the end. A listener that may serve other
//! clients than before is commented out.

// Use `expect`, which reports an exception that is no longer needed.
#![warn(clippy::allow_attributes)]

mod access;
mod certificates;
mod ciphers;
mod conflicts;
mod dashboard;
mod differences;
mod embedding;
mod format;
mod haproxy;
mod ingress;
mod ledger;
mod model;
mod nginx;
mod note;
mod old_host;
mod ports;
mod protocol;
mod ranges;
mod resolver;
mod shared_names;
mod sources;
mod time;
mod unread;
mod value;
mod websocket;
mod writer;
mod yaml;

pub use embedding::{
    EmbeddedText, EmqxCheck, EmqxPool, ImportedListener, ImportedTables, SHARED_HOST,
};
pub use ports::LeftOutPort;
pub use sources::{FileAccess, ImportError, SyntaxError};

use format::SourceFormat;
use model::DraftConfig;
use protocol::MqttBrokers;
use std::collections::HashMap;

/// The result of an import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportOutput {
    /// The configuration file of tidegate.
    pub text: String,
    /// Files that it refers to and that do not exist yet.
    pub lists: Vec<AddressList>,
    /// Number of comments that begin with TODO.
    pub todos: usize,
    /// The listeners that are commented out. One that may be for a web application counts only if
    /// no other is left.
    pub closed: Vec<ClosedListener>,
    /// The ports of the source that have no listener, or one that is commented out.
    pub left_out: Vec<LeftOutPort>,
}

/// A listener that is commented out, because something that decides which clients it serves has no
/// exact counterpart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClosedListener {
    /// The listener's `name`.
    pub name: String,
    /// The listener's `bind`.
    pub bind: String,
    /// Each with file and line.
    pub reasons: Vec<String>,
}

/// A file for `allow_file`, `deny_file` or `only_file`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressList {
    /// File name without a folder.
    pub name: String,
    /// One address or range in each line.
    pub text: String,
}

/// Converts configuration files. A folder stands for the files in it that its program would read.
///
/// # Errors
/// If a file cannot be read, or has none of the formats.
pub fn import(paths: &[String], files: &dyn FileAccess) -> Result<ImportOutput, ImportError> {
    Ok(writer::write(&convert(paths, files)?))
}

fn convert<'f>(
    paths: &[String],
    files: &'f dyn FileAccess,
) -> Result<DraftConfig<'f>, ImportError> {
    let mut texts = HashMap::new();
    let mut config = convert_files(paths, DraftConfig::new(files), &mut texts)?;
    // The protocol of a listener can follow from a later one, and decides what its lines become.
    if let Some(mqtt_brokers) = MqttBrokers::find(&config) {
        config = DraftConfig::new(files);
        config.mqtt_brokers = mqtt_brokers;
        config = convert_files(paths, config, &mut texts)?;
    }
    config.finish();
    Ok(config)
}

/// `texts` keeps the named files for a second conversion, because a pipe can be read only once.
fn convert_files<'f>(
    paths: &[String],
    mut config: DraftConfig<'f>,
    texts: &mut HashMap<String, String>,
) -> Result<DraftConfig<'f>, ImportError> {
    let mut haproxy = Vec::new();
    for path in config.sources.expand(paths)? {
        if config.sources.is_read(&path) {
            // A file that another one has included.
            continue;
        }
        let (file, text) = match texts.get(&path) {
            Some(text) => (config.sources.add(&path, text)?, text.clone()),
            None => config.sources.read(&path)?,
        };
        texts.insert(path.clone(), text.clone());
        match format::detect(&path, &text)? {
            // All files together are one configuration, as for `haproxy -f`.
            SourceFormat::HaProxy => haproxy.push((file, text)),
            SourceFormat::Nginx => nginx::import(&mut config, file, &text)?,
            SourceFormat::Ingress => {
                let embedded = ingress::import(&mut config, file, &text)?;
                haproxy.extend(embedded.into_iter().map(|text| (file, text)));
            }
        }
    }
    if !haproxy.is_empty() {
        haproxy::import(&mut config, &haproxy)?;
    }
    Ok(config)
}

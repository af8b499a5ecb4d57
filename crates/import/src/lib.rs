//! Converts the configuration of HAProxy, NGINX or ingress-nginx to that of tidegate.
//!
//! Reading order: [`import`], then `model` (what all formats are converted to) and `writer` (how it is printed). `haproxy`, `nginx` and
//! `ingress` have one format each. Files and environment variables come from the caller ([`FileAccess`]).
//!
//! Nothing is dropped silently: a line becomes a setting, a comment beside the table that it would belong to, or a count at the end.

// Use `expect`, which reports an exception that is no longer needed.
#![warn(clippy::allow_attributes)]

mod access;
mod certificates;
mod format;
mod haproxy;
mod ingress;
mod model;
mod nginx;
mod note;
mod protocol;
mod ranges;
mod sources;
mod time;
mod value;
mod writer;
mod yaml;

pub use sources::{FileAccess, ImportError};

use format::SourceFormat;
use model::DraftConfig;

/// The result of an import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportOutput {
    /// The configuration file of tidegate.
    pub text: String,
    /// Files that it refers to and that do not exist yet.
    pub lists: Vec<AddressList>,
    /// Number of comments that begin with TODO.
    pub todos: usize,
}

/// A file for `allow_file` or `deny_file`.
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
    let mut config = DraftConfig::new(files);
    let mut haproxy = Vec::new();
    for path in config.sources.expand(paths)? {
        if config.sources.is_read(&path) {
            // A file that another one has included.
            continue;
        }
        let (file, text) = config.sources.read(&path)?;
        match format::detect(&path, &text)? {
            // All files together are one configuration, as for `haproxy -f`.
            SourceFormat::HaProxy => haproxy.push((file, text)),
            SourceFormat::Nginx => nginx::import(&mut config, file, &text)?,
            SourceFormat::Ingress => ingress::import(&mut config, file, &text)?,
        }
    }
    if !haproxy.is_empty() {
        haproxy::import(&mut config, &haproxy)?;
    }
    config.finish();
    Ok(writer::write(config))
}

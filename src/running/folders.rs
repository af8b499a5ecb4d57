//! The folders that systemd provides for a service.

use std::path::PathBuf;

/// The first folder in a variable that systemd sets.
pub(crate) fn folder(variable: &str) -> Option<PathBuf> {
    let folders = std::env::var_os(variable)?;
    std::env::split_paths(&folders).next()
}

//! The folders that an instance writes to.

use crate::config::Config;
use std::path::{Path, PathBuf};

/// Set by systemd for a unit with `StateDirectory=`.
const STATE_VARIABLE: &str = "STATE_DIRECTORY";

/// The first folder in a variable that systemd sets.
pub(crate) fn folder(variable: &str) -> Option<PathBuf> {
    let folders = std::env::var_os(variable)?;
    std::env::split_paths(&folders).next()
}

/// `instance.state_dir`, systemd's state directory, or the folder of the configuration. `None`:
/// embedded in another program.
pub(crate) fn state_folder(config: &Config, configuration: Option<&Path>) -> Option<PathBuf> {
    match (&config.instance.state_dir, configuration) {
        (Some(folder), _) => Some(folder.clone()),
        (None, None) => None,
        // The parent of a relative path such as `tidegate.toml` is empty.
        (None, Some(file)) => folder(STATE_VARIABLE)
            .or_else(|| Some(std::path::absolute(file).ok()?.parent()?.to_owned())),
    }
}

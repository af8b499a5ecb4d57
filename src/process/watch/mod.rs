//! Reads the configuration (`config_file`), certificates and address lists (`certificates`) again once they have changed (`settled`).

pub(crate) mod certificates;
pub(crate) mod config_file;
pub(crate) mod settled;

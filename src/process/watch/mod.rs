//! Reads the configuration (`config_file`), certificates, address lists and tokens (`certificates`, `token`) again once they have changed
//! (`settled`).

pub(crate) mod certificates;
pub(crate) mod config_file;
pub(crate) mod settled;
mod token;

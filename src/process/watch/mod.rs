//! Reads the configuration (`config_file`), certificates, address lists and tokens (`certificates`, `token`) again once they have changed
//! (`settled`). `schedule` decides when the latter are checked.

mod certificates;
pub(crate) mod config_file;
pub(crate) mod schedule;
pub(crate) mod settled;
mod token;

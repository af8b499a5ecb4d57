//! Replaces a running process without a gap: `takeover` has the steps of the new process, `upgrader` those of the old one, `migration`
//! moves the connections.

pub(crate) mod migration;
pub(crate) mod takeover;
pub(crate) mod upgrader;

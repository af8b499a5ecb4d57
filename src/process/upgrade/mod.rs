//! Replaces a running process without a gap: `takeover` has the steps of the new process,
//! `upgrader` those of the old one, `migration` moves the connections.
//!
//! The new process finds the old one in `app::instance`, and receives copies of its sockets
//! (`handover`). Connections without TLS then move, and the old process keeps the others, perhaps
//! for weeks: `reload::old_process` has what it still applies. Under systemd, `cli::service` starts the new process.

pub(crate) mod migration;
mod old_member;
pub(crate) mod takeover;
pub(crate) mod upgrader;

//! Replaces a running process without a gap: `takeover` has the steps of the new process,
//! `upgrader` those of the old one, `migration` moves the connections.
//!
//! The new process finds the old one in `app::instance`, and receives copies of its sockets
//! (`handover`). Connections without TLS then move. The old process keeps the others, perhaps for
//! weeks, and works for the new one: `replaced` has that life, `succession` the new process's side,
//! and `places` the listeners of those connections. Under systemd, `cli::service` starts the new
//! process.

pub(crate) mod migration;
mod places;
pub(crate) mod replaced;
pub(crate) mod succession;
pub(crate) mod takeover;
pub(crate) mod upgrader;

//! Changes and ends the running process: reloads, upgrades, signals, the drain, systemd.
//!
//! Reading order:
//! - `control_loop` runs the others one at a time.
//! - `reload` applies a changed configuration, `watch` notices changed files. `listener_set`,
//!   `admin_server` and `side_servers` outlive a reload.
//! - `upgrade` replaces the process, by the protocol in `handover`. `systemd` connects it to the
//!   service manager.
//! - `signals` and `lifecycle` end it.
//! - `host`, `sandbox`, `peer_check` and `start_failure` are for the start and for `tidegate check`.

pub(crate) mod admin_server;
pub(crate) mod control_loop;
pub(crate) mod handover;
pub(crate) mod host;
pub(crate) mod lifecycle;
pub(crate) mod listener_set;
pub(crate) mod peer_check;
pub(crate) mod reload;
pub(crate) mod sandbox;
pub(crate) mod side_servers;
pub(crate) mod signals;
pub(crate) mod start_failure;
pub(crate) mod systemd;
pub(crate) mod upgrade;
pub(crate) mod watch;

pub use handover::HandoverError;
pub use host::{Host, HostFinding, foreign_addresses};
pub use listener_set::ListenerError;
pub use peer_check::check_peers;
pub use side_servers::SideBindError;
pub use signals::SignalHandlers;
pub use systemd::service::{Program, RELOAD, WATCHDOG_VARIABLE, reload_socket_path};

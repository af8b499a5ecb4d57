//! The admin API: health, metrics and JSON. It has its own thread and runtime, so that it responds
//! while the data path is saturated.
//!
//! Reading order:
//! - requests: `authorization` with `peer_user`, `handlers`, `orders`, `name_bans`, `reconnects`,
//!   `reloads`, `page`, and `members` for those of other members. Their types are in
//!   [`tidegate_api`].
//! - their data: `backend` is the interface, `instance` implements it, `walker` runs what visits
//!   all connections, `history` keeps the plots, `problem_log` writes problems to the log
//! - the server: `server`, `connection`, `transport`, `deadline`, and `eviction` with
//!   `connection_table` (which connection is closed when all are in use)
//!
//! Non-goals: accounts, roles, and routes that change the configuration.

mod authorization;
mod backend;
mod body;
mod closing;
mod connection;
mod connection_table;
mod deadline;
pub mod eviction;
mod files;
mod handlers;
pub(crate) mod history;
pub(crate) mod instance;
pub(crate) mod members;
mod name_bans;
mod orders;
mod page;
mod peer_user;
pub(crate) mod problem_log;
mod reconnects;
mod reloads;
mod reply;
mod server;
#[cfg(test)]
pub(crate) mod tests;
mod transport;
mod walker;

pub use backend::{AdminBackend, PendingFiles, PendingSave, WalkingBackend};
pub(crate) use server::SharedSettings;
pub use server::{AdminBindError, AdminHandle, AdminStartError, bind, page_url, start};
pub use walker::AdminApi;

//! Keeps the wills of clients that were closed on purpose from being published while they
//! reconnect.
//!
//! A broker publishes a will when a connection ends without a DISCONNECT, and when another
//! connection takes over the session. So after a planned close, the connection to the broker stays
//! open for `goodbye.hold`. [`tidegate_tier::wills`] decides how it ends. The hold gives way
//! wherever it could cost a message, a true last word, or a client's return: see docs/wills.md.
//!
//! Reading order: `handle` (all holds, and the ticket of one), `held` (one connection), `expiry`
//! (wills of clients that stay away), `collector`, `mirror` (the holds of an old process).

mod collector;
mod expiry;
mod handle;
mod held;
mod mirror;

pub use collector::WillCollector;
pub use handle::{HoldTicket, Holds};
pub use held::HeldConnection;
pub use mirror::HoldMirror;

use super::Returns;
use std::sync::Arc;

impl Holds {
    /// Starts the tasks that end holds. They sleep while there is none.
    pub(super) fn spawn(
        returns: Arc<Returns>,
        has_waiting_client: Box<dyn Fn() -> bool + Send + Sync>,
    ) -> Arc<Self> {
        let holds = Arc::new(Self::new(returns));
        let tasks = &holds.returns.tasks;
        tasks.spawn(expiry::watch(Arc::clone(&holds), has_waiting_client));
        tasks.spawn(expiry::publish_doubtful(Arc::clone(&holds.returns)));
        holds
    }
}

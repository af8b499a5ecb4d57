//! The listeners that accept clients now. Their sockets are in `process::listener_set`, because they pass from process to process.

use arc_swap::ArcSwap;
use std::net::SocketAddr;
use std::sync::Arc;
use tidegate_relay::listener::{AccessList, Settings};
use tidegate_tls::Store;

#[derive(Clone, Debug)]
pub(crate) struct ActiveListener {
    pub(crate) settings: Settings,
    /// The actual address, for port 0 in the configuration.
    pub(crate) addr: SocketAddr,
    pub(crate) store: Option<Arc<Store>>,
    pub(crate) access_list: Arc<AccessList>,
}

/// All accepting listeners, for the admin API and for reloads. Clones share them.
pub(crate) type ActiveListeners = Arc<ArcSwap<Vec<ActiveListener>>>;

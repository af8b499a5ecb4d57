//! The active configuration, as a value to watch for changes.

use super::fingerprint::fingerprint;
use crate::api::orders::ReloadOrder;
use crate::api::views::ReloadView;
use crate::config::Config;
use std::sync::Arc;
use tokio::sync::{oneshot, watch};

#[derive(Debug)]
pub(crate) struct ActiveConfig {
    pub(crate) config: Config,
    /// Fingerprint of the pools, equal on all instances with the same configuration.
    pub(crate) fingerprint: String,
    /// Digest of the file's contents; `None`: there is no file.
    pub(crate) digest: Option<u64>,
}

pub(crate) type ConfigReceiver = watch::Receiver<Arc<ActiveConfig>>;

impl ActiveConfig {
    pub(crate) fn new(config: &Config, digest: Option<u64>) -> Arc<Self> {
        Arc::new(Self { fingerprint: fingerprint(config), config: config.clone(), digest })
    }
}

/// A reload request, and where to send the result.
#[derive(Debug)]
pub(crate) struct ReloadRequest {
    pub(crate) order: ReloadOrder,
    pub(crate) reply: oneshot::Sender<ReloadView>,
}

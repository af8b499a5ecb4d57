//! The active configuration, as a value to watch for changes.

use super::fingerprint::fingerprint;
use crate::config::Config;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Instant;
use tidegate_api::orders::ReloadOrder;
use tidegate_api::views::ReloadView;
use tidegate_runtime::clock::now;
use tidegate_runtime::metrics::{self, DescriptorEncoder, Families, Metrics};
use tokio::sync::{oneshot, watch};

#[derive(Debug)]
pub(crate) struct ActiveConfig {
    pub(crate) config: Config,
    /// Fingerprint of the pools, equal on all instances with the same configuration.
    pub(crate) fingerprint: String,
    /// Digest of the file's contents; `None`: there is no file.
    pub(crate) digest: Option<u64>,
    /// When the configuration was read.
    pub(crate) since: Instant,
}

pub(crate) type ConfigReceiver = watch::Receiver<Arc<ActiveConfig>>;

impl ActiveConfig {
    pub(crate) fn new(config: &Config, digest: Option<u64>) -> Arc<Self> {
        Arc::new(Self {
            fingerprint: fingerprint(config),
            config: config.clone(),
            digest,
            since: now(),
        })
    }
}

/// A reload request, and where to send the result.
#[derive(Debug)]
pub(crate) struct ReloadRequest {
    pub(crate) order: ReloadOrder,
    pub(crate) reply: oneshot::Sender<ReloadView>,
}

/// The result of a reload that has changed nothing.
pub(crate) fn refused(mistakes: Vec<String>) -> ReloadView {
    ReloadView { mistakes, ..ReloadView::default() }
}

/// Since when the file differs from the active configuration. Clones share the value.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConfigDrift(Arc<Mutex<Option<Instant>>>);

impl ConfigDrift {
    pub(crate) fn register(metrics: &Metrics) -> Self {
        let differs = Self::default();
        metrics.collector(Box::new(differs.clone()));
        differs
    }

    pub(crate) fn get(&self) -> bool {
        self.since().is_some()
    }

    pub(crate) fn since(&self) -> Option<Instant> {
        *self.0.lock()
    }

    pub(crate) fn set(&self, differs: bool) {
        let mut since = self.0.lock();
        *since = differs.then(|| since.unwrap_or_else(now));
    }
}

impl metrics::Collector for ConfigDrift {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        Families::new(encoder).gauge(
            "tidegate_config_file_differs",
            "1 while the configuration file differs from the running configuration",
            [([], i64::from(self.get()))],
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn a_file_differs_since_the_first_check_that_found_it_so() {
        let (drift, start) = (ConfigDrift::default(), now());
        for (differs, since_s) in [(true, Some(0)), (true, Some(0)), (false, None), (true, Some(3))]
        {
            drift.set(differs);
            assert_eq!(drift.since().map(|since| (since - start).as_secs()), since_s);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
}

//! Detects a configuration file that differs from the active configuration. If a reload is forgotten, the next restart would apply the
//! change unexpectedly. With `instance.watch_files`, a changed file is reloaded automatically.

use super::settled::stamp;
use crate::api::orders::ReloadOrder;
use crate::config::digest;
use crate::running::active_config::{ConfigDrift, ConfigReceiver, ReloadRequest};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// A changed file is read when it is still the same at the next check, because then it is complete.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Watches the file. Never returns.
pub(crate) async fn watch(
    path: PathBuf,
    active_config: ConfigReceiver,
    drift: ConfigDrift,
    reloads: mpsc::Sender<ReloadRequest>,
) {
    let mut last_stamp = None;
    let mut known = active_config.borrow().digest;
    // The contents that were last reported or reloaded. Each version is handled once.
    let mut handled = known;
    let mut is_read = false;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let stamp = on_blocking_thread(&path, stamp).await;
        if last_stamp != Some(stamp) {
            last_stamp = Some(stamp);
            is_read = false;
        } else if !is_read {
            known = on_blocking_thread(&path, contents).await;
            is_read = true;
        }
        if !is_read {
            continue;
        }
        let active_config = Arc::clone(&active_config.borrow());
        let differs = known != active_config.digest;
        drift.set(differs);
        if !differs {
            handled = known;
        } else if known.is_some() && known != handled {
            handled = known;
            let watches = active_config.config.instance.watch_files;
            handle_change(&path, watches.then_some(&reloads));
        }
    }
}

/// Logs the change, and requests a reload if `reloads` is given.
fn handle_change(path: &Path, reloads: Option<&mpsc::Sender<ReloadRequest>>) {
    let file = path.display();
    let Some(reloads) = reloads else {
        tracing::warn!(%file, "the configuration file has changed, but is not in force: run `tidegate reload`");
        return;
    };
    tracing::info!(%file, "the configuration file has changed: reloading");
    // The result is in the log.
    let (reply, _) = oneshot::channel();
    // If the queue is full, other reloads are waiting, which read the same file.
    reloads.try_send(ReloadRequest { order: ReloadOrder::Take, reply }).ok();
}

/// Runs on a thread that may hang.
async fn on_blocking_thread<T: Send + 'static>(
    path: &Path,
    read: fn(&Path) -> Option<T>,
) -> Option<T> {
    let path = path.to_owned();
    tokio::task::spawn_blocking(move || read(&path)).await.ok().flatten()
}

fn contents(path: &Path) -> Option<u64> {
    std::fs::read(path).ok().map(|content| digest(&content))
}

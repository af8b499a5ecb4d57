//! Lets the closer sleep while there is nothing that time alone could turn into a job.

use super::closer::Closer;
use futures_util::future::select_all;
use std::future::pending;
use std::pin::Pin;
use tokio::sync::watch;

/// Ready when something has changed.
type Change = Pin<Box<dyn Future<Output = ()> + Send>>;

impl Closer {
    /// If no pool has to be watched now, returns a future that is ready when that may have changed.
    pub(super) fn wakeup_if_calm(&self) -> Option<impl Future<Output = ()> + use<>> {
        // Each is subscribed before it is read, so that no change is missed.
        let mut changes = vec![next_change(self.pools.changes())];
        changes.push(next_change(self.active_config.clone()));
        changes.push(next_change(self.keepers.changes()));
        changes.extend(self.pools.jobs().views().map(next_change));
        let pools = self.pools.now();
        if !pools.leaving.is_empty() {
            return None;
        }
        for pool in pools.configured() {
            changes.push(next_change(pool.may_lose_clients()));
            // The phases of a fallback follow time and clients, which no snapshot shows.
            if *pool.may_lose_clients().borrow() || pool.fallback().status().is_some() {
                return None;
            }
        }
        Some(async { drop(select_all(changes).await) })
    }
}

/// Ready at the first change after this call, even if that comes before the first poll.
fn next_change<T: Send + Sync + 'static>(mut receiver: watch::Receiver<T>) -> Change {
    receiver.mark_unchanged();
    Box::pin(async move {
        // A sender that is gone must not wake the closer again and again.
        if receiver.changed().await.is_err() {
            pending::<()>().await;
        }
    })
}

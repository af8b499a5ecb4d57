//! `tls.on_revoked = "close"`: closes the connections whose certificates a new list revokes.
//!
//! After each change of a list, the workers check the certificates of their connections, and a job
//! closes those that they have marked. Clients that are still in their handshake are not asked:
//! they are checked before they get a broker.

use super::closer::{CloseJob, Closer, until_finished};
use super::selection::{SelectedConnection, Selection, Selector};
use std::time::Duration;
use tidegate_relay::relay::{ConnectionView, RevocationState};
use tidegate_tier::closing::admission::AdmissionRule;
use tidegate_tier::closing::job::{JobCause, JobKey, JobPace};
use tokio::time::{sleep, timeout};

/// Connections that are asked at a time. If their CA is revoked, each costs its worker the
/// verification of a chain, and the messages of other clients wait for all of them.
const BATCH: usize = 128;

/// How often the answers of a batch are counted, and for how long. Clients that have not sent their
/// CONNECT answer late.
const BATCH_POLL: Duration = Duration::from_millis(1);
const BATCH_WAIT_MAX: Duration = Duration::from_millis(50);

impl Closer {
    /// Never returns.
    pub(crate) async fn follow_revocations(&self) {
        let mut changes = self.listeners.changes();
        let mut asked = Vec::new();
        loop {
            if self.listeners.take_new_lists() {
                asked = self.ask_tls_connections().await;
            }
            let mut has_revoked = false;
            asked.retain(|SelectedConnection { worker, chosen }| {
                let state = chosen.revocation();
                has_revoked |= state == RevocationState::Revoked;
                state == RevocationState::Asked
                    && self.worker_slots[*worker].registry.can_close(chosen)
            });
            asked.shrink_to_fit();
            if has_revoked {
                self.close_revoked();
            }
            if asked.is_empty() {
                tokio::select! {
                    biased;
                    result = changes.changed() => result.expect("the closer keeps the sender"),
                    // A record is checked when it arrives.
                    () = self.keepers.found_revoked() => self.close_revoked(),
                }
            } else {
                sleep(self.selection_interval()).await;
            }
        }
    }

    async fn ask_tls_connections(&self) -> Vec<SelectedConnection> {
        let all = Vec::from(self.select(|connection| connection.tls().is_some()));
        for batch in all.chunks(BATCH) {
            for connection in batch {
                connection.chosen.ask_revocation();
            }
            let open = batch.iter().filter(|one| one.chosen.revocation() == RevocationState::Asked);
            let _elapsed = timeout(BATCH_WAIT_MAX, async {
                while open.clone().count() > batch.len() / 2 {
                    sleep(BATCH_POLL).await;
                }
            })
            .await;
        }
        all
    }

    fn close_revoked(&self) {
        let is_revoked = |connection: &ConnectionView<'_>| connection.is_revoked();
        let connections = self.submit(CloseJob {
            key: JobKey::new(JobCause::Revoked),
            selection: Selection::Repeated(Selector::Matching(Box::new(is_revoked))),
            pace: JobPace::Rate(self.rate(None)),
            admission: AdmissionRule::Ignore,
            until: until_finished(),
        });
        // The job that this one replaces may have closed them already.
        if connections > 0 {
            tracing::info!(connections, "closing the connections of revoked certificates");
        }
    }
}

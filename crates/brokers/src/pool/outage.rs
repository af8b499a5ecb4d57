//! Keeps the clients that wait for a broker in their order of arrival, and releases them when the
//! outage is over. The rules are in [`tidegate_tier::joining::outage`].

use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use tidegate_runtime::clock::now;
use tidegate_tier::health::snapshot::PoolSnapshot;
use tidegate_tier::joining::outage::{OutageWait, ReleasePace};
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::sleep;

#[derive(Debug, Default)]
pub(super) struct OutageQueue {
    waiting: Mutex<WaitingClients>,
    has_client: Notify,
}

#[derive(Debug, Default)]
struct WaitingClients {
    /// Oldest first. A client that has left stays until it is the first.
    releases: VecDeque<oneshot::Sender<()>>,
    /// The instances that had waiting clients when the last one came.
    instances: usize,
}

impl OutageQueue {
    pub(super) fn enter(&self, instances: usize) -> oneshot::Receiver<()> {
        let (release, released) = oneshot::channel();
        let mut waiting = self.waiting.lock();
        while waiting.releases.front().is_some_and(oneshot::Sender::is_closed) {
            waiting.releases.pop_front();
        }
        waiting.releases.push_back(release);
        waiting.instances = instances;
        self.has_client.notify_one();
        released
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.lock().releases.is_empty()
    }

    /// Releases the clients, for ever.
    pub(super) async fn run(
        &self,
        mut outage: watch::Receiver<OutageWait>,
        snapshot: watch::Receiver<Arc<PoolSnapshot>>,
        join_rate: impl Fn() -> u32,
    ) {
        let mut pace = ReleasePace::new(now());
        loop {
            self.has_client.notified().await;
            while outage.wait_for(|wait| wait.until.is_none()).await.is_ok() {
                let brokers = count_receiving(&snapshot.borrow());
                if self.release_some(&mut pace, join_rate(), brokers) {
                    break;
                }
                sleep(ReleasePace::INTERVAL).await;
            }
        }
    }

    /// Returns whether all clients are released.
    fn release_some(&self, pace: &mut ReleasePace, join_rate: u32, brokers: usize) -> bool {
        let mut waiting = self.waiting.lock();
        pace.advance(join_rate, brokers, waiting.instances, now());
        while pace.has_credit() {
            let Some(release) = waiting.releases.pop_front() else { break };
            if release.send(()).is_ok() {
                pace.spend();
            }
        }
        waiting.releases.is_empty()
    }
}

/// The brokers that get new clients, without the backups of those.
fn count_receiving(snapshot: &PoolSnapshot) -> usize {
    let serving = snapshot.endpoints.iter().filter(|view| view.serves());
    let priorities = serving.map(|view| view.target.priority);
    let best = priorities.clone().min();
    priorities.filter(|priority| Some(*priority) == best).count()
}

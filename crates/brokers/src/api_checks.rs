//! Finds out for clients whether a broker's API refuses connections just now.
//!
//! A stopping EMQX closes its API, accepts every password for a moment, and closes its MQTT port
//! last. That is too short for the periodic checks. When several nodes stop, failover would lead
//! all clients of the others to the last one.
//!
//! Workers ask, and the pool's probes connect on the control thread. A check serves all clients
//! that have asked before it began, so that a storm does not flood the API.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tidegate_runtime::timers;
use tidegate_tier::endpoint::EndpointId;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// A closed port refuses within one round trip. An API that is silent for this long is behind a
/// firewall or overloaded, which keeps no client from its broker.
pub(crate) const API_CHECK_TIMEOUT: Duration = Duration::from_millis(500);

/// The least time between two checks of a broker.
const PAUSE: Duration = Duration::from_millis(20);

/// By broker, where the result goes: whether its API has refused the connection.
pub(crate) type ApiQuestions = BTreeMap<EndpointId, watch::Sender<bool>>;

/// The checks of one pool that clients have asked for, and that have not begun.
#[derive(Debug, Default)]
pub struct ApiChecks {
    questions: Mutex<ApiQuestions>,
    asked: Notify,
}

impl ApiChecks {
    /// Returns the open questions, once there are any. `taken_at`: when it last did so.
    /// Cancel-safe.
    pub(crate) async fn take(&self, taken_at: &mut Option<Instant>) -> ApiQuestions {
        while self.questions.lock().is_empty() {
            self.asked.notified().await;
        }
        if let Some(at) = *taken_at {
            timers::sleep_until((at + PAUSE).into_std()).await;
        }
        *taken_at = Some(Instant::now());
        std::mem::take(&mut self.questions.lock())
    }

    /// Whether the API refuses a connection that begins after this call. `sleep` is the caller's
    /// timer.
    pub(crate) async fn ask<S: Future<Output = ()>>(
        &self,
        endpoint: EndpointId,
        sleep: impl FnOnce(Duration) -> S,
    ) -> bool {
        let mut answer = self.questions.lock().entry(endpoint).or_default().subscribe();
        self.asked.notify_one();
        tokio::select! {
            biased;
            _answered = answer.changed() => {}
            () = sleep(API_CHECK_TIMEOUT) => {}
        }
        *answer.borrow()
    }
}

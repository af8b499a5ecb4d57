//! Watches a CONNECT that its client has left unanswered. The broker's late answer shows that it
//! does not hang, or no longer does. Without that, one client that resets its connection would
//! leave a healthy broker silent until the next client comes.
//!
//! One connection for each endpoint is kept. It is closed for sending, so the broker ends it as
//! soon as it has replied.

use super::Pool;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::time::Duration;
use tidegate_runtime::clock::now;
use tidegate_tier::balance::WAIT_MAX;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::PoolEvent;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// How often a watch checks whether the endpoint has answered another client. The watch is then
/// free for a later CONNECT.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Owns the connection, and returns whether the broker has answered there. It is polled on the
/// pool's thread.
pub type LateAnswer = BoxFuture<'static, bool>;

#[derive(Default)]
pub(super) struct LateAnswers {
    watched: Mutex<BTreeSet<EndpointId>>,
    /// The CONNECTs to watch that the pool's task has not taken yet.
    new: Mutex<Vec<LeftConnect>>,
    work: Notify,
}

struct LeftConnect {
    endpoint: EndpointId,
    sent_at: Instant,
    answer: LateAnswer,
}

impl LateAnswers {
    /// Watches for the answer to a CONNECT from `sent_at`, on the connection that `keep` hands
    /// over. If another CONNECT of the endpoint is watched already, `keep` is not called.
    pub(super) fn watch(
        &self,
        endpoint: EndpointId,
        sent_at: Instant,
        keep: impl FnOnce() -> LateAnswer,
    ) {
        if self.watched.lock().insert(endpoint) {
            let answer = keep();
            self.new.lock().push(LeftConnect { endpoint, sent_at, answer });
            self.work.notify_one();
        }
    }
}

impl Pool {
    /// Waits on the kept connections, for ever.
    pub(super) async fn run_late_answers(&self) {
        let late = &self.late_answers;
        let mut watches = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                () = late.work.notified() => {
                    watches.extend(late.new.lock().drain(..).map(|connect| self.watch(connect)));
                }
                Some(()) = watches.next() => {}
            }
        }
    }

    async fn watch(&self, connect: LeftConnect) {
        let LeftConnect { endpoint, sent_at, answer } = connect;
        let is_answered = tokio::select! {
            biased;
            is_answered = answer => is_answered,
            () = self.needs_no_answer(endpoint, sent_at) => false,
        };
        self.late_answers.watched.lock().remove(&endpoint);
        if is_answered {
            self.record_late_answer(endpoint);
            self.send_event(PoolEvent::AnsweredLate(endpoint));
        }
    }

    /// The endpoint has reacted to a client that has left, so it is not silent.
    pub(super) fn record_late_answer(&self, endpoint: EndpointId) {
        self.picker.lock().record_late_answer(endpoint, now());
        self.wake_all_waiting();
    }

    /// Returns when the endpoint has answered another client, or no client would have waited any
    /// longer.
    async fn needs_no_answer(&self, endpoint: EndpointId, sent_at: Instant) {
        while sent_at.elapsed() < WAIT_MAX && !self.has_answered_since(endpoint, sent_at.into_std())
        {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether the endpoint has answered any client since then, if only with a refusal.
    pub fn has_answered_since(&self, endpoint: EndpointId, since: std::time::Instant) -> bool {
        self.picker.lock().has_answered_since(endpoint, since)
    }
}

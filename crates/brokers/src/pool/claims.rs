//! Clients that wait for a claim before they get an endpoint.
//!
//! Each member may fill only its own part of the connections that an emptier endpoint lacks, or all
//! members together would overfill it. A member with more clients than that publishes a claim, and
//! these clients wait briefly for the other members' answers. The picker counts them and has the
//! rules (`tidegate_tier::balance`); this module hands them their results.

use super::Pool;
use super::turns::PickOutcome;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tidegate_runtime::clock::now;
use tidegate_tier::balance::{ClaimedClients, PickRefusal};
use tidegate_tier::members::timing::CLAIM_WAIT;
use tokio::sync::{Notify, oneshot};
use tokio::time::Instant;

/// The pause before a client whose time is over looks for its result again. Workers read the clock
/// before they lock the picker, so a claim can be a moment younger than one of its clients.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);

type PickResult = Result<PickOutcome, PickRefusal>;

#[derive(Default)]
pub(super) struct ClaimQueue {
    /// The waiting clients, in the picker's order. Locked while the picker is locked, never the
    /// other way round.
    waiting: Mutex<VecDeque<oneshot::Sender<PickResult>>>,
    pub(super) made: Notify,
}

/// A client's position in a claim. A client that gives up still gets its endpoint, which is
/// released at once.
#[derive(Debug)]
pub struct ClaimedPick(oneshot::Receiver<PickResult>);

impl ClaimQueue {
    /// Adds a client to the queue. Call it while the picker that has counted the client is locked,
    /// so that both have the clients in the same order.
    pub(super) fn join(&self) -> ClaimedPick {
        let (sender, receiver) = oneshot::channel();
        self.waiting.lock().push_back(sender);
        ClaimedPick(receiver)
    }
}

impl ClaimedPick {
    /// Waits for the result, which is never another claim. The client's own timer ends the claim,
    /// so that a control thread that hangs delays no client. Cancel-safe.
    pub(super) async fn result<S: Future<Output = ()>>(
        mut self,
        pool: &Arc<Pool>,
        sleep_until: &impl Fn(Instant) -> S,
    ) -> PickResult {
        let mut over_at = Instant::now() + CLAIM_WAIT;
        loop {
            tokio::select! {
                biased;
                result = &mut self.0 => return result.unwrap_or(Err(PickRefusal::NoEndpoint)),
                () = sleep_until(over_at) => pool.serve_claims(),
            }
            over_at = Instant::now() + RETRY_INTERVAL;
        }
    }
}

impl Pool {
    /// Notified when there is a claim to publish, or the next burst of clients will make one. It
    /// wakes one waiter, the task that talks to the other members.
    pub fn claimed(&self) -> &Notify {
        &self.claims.made
    }

    /// Wakes the task that talks to the other members if a burst of clients would now lead to
    /// claims. Call this when the endpoints have changed. At its usual pace, that task would read
    /// the first claim too late for the clients that wait for the answer.
    pub(super) fn prepare_for_claims(&self) {
        if self.picker.lock().needs_prompt_news() {
            self.claims.made.notify_one();
        }
    }

    /// The clients that have waited for a claim since the start.
    pub fn claimed_clients(&self) -> ClaimedClients {
        self.picker.lock().claimed_clients()
    }

    /// Gives their results to the clients whose claim is answered or over.
    pub(super) fn serve_claims(self: &Arc<Self>) {
        let mut picks = Vec::new();
        let mut picker = self.picker.lock();
        picker.serve_claims(now(), &mut picks);
        if picker.take_new_claim() {
            self.claims.made.notify_one();
        }
        if picks.is_empty() {
            return;
        }
        let senders: Vec<_> = self.claims.waiting.lock().drain(..picks.len()).collect();
        let outcomes = picks.into_iter().map(|picked| Ok(PickOutcome::new(self, picked?)));
        let outcomes: Vec<PickResult> = outcomes.collect();
        let news = picker.count_news();
        // Unlock first: an outcome that no client receives is dropped here, and locks the picker to
        // release its connection.
        drop(picker);
        for (sender, outcome) in senders.into_iter().zip(outcomes) {
            drop(sender.send(outcome));
        }
        self.announce_counts(news);
    }
}

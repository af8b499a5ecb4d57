//! The holds of a process, and the ticket of each.

use crate::goodbye::Returns;
use crate::goodbye::returns::HoldNews;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tidegate_runtime::clock::now;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::wills::table::{EntryNumber, HoldOutcome};
use tidegate_tier::wills::{ClientKeys, ClosedClient, HoldEnding, WillKey};
use tokio::sync::{Notify, oneshot};

/// The holds of this process. Each is an entry in the table of [`Returns`].
#[derive(Debug)]
pub struct Holds {
    pub(super) returns: Arc<Returns>,
    /// Wakes the task that watches the holds.
    pub(super) began: Notify,
}

impl Holds {
    pub(super) fn new(returns: Arc<Returns>) -> Self {
        Self { returns, began: Notify::new() }
    }

    /// A client is about to be closed, and its broker's connection to be held for `span`. From now
    /// on, its next CONNECT waits for the ticket. `connected_at`: when its connection began.
    /// `None`: this process holds no wills any more.
    pub fn expect(
        &self,
        pool: &str,
        client: ClosedClient,
        connected_at: Instant,
        span: Duration,
        endpoint: EndpointId,
    ) -> Option<HoldTicket> {
        self.enter(pool, client, connected_at..now(), span, Some(endpoint))
    }

    /// `endpoint` is `None` for the hold of an old process.
    pub(super) fn enter(
        &self,
        pool: &str,
        client: ClosedClient,
        lasted: Range<Instant>,
        span: Duration,
        endpoint: Option<EndpointId>,
    ) -> Option<HoldTicket> {
        let (sender, ending) = oneshot::channel();
        let number = self.returns.expect_held(pool, client, lasted, endpoint, sender)?;
        self.began.notify_one();
        let returns = Arc::clone(&self.returns);
        Some(HoldTicket { returns, number, span, ending, decided: None, outcome: None })
    }

    /// Whether a close that cannot wait gets a hold now.
    pub fn admits(&self, pool: &str) -> bool {
        self.returns.state.lock().table.admits(pool, now())
    }

    /// The part of their rate that planned closes may use if they can wait. It falls while returns
    /// are reported too late.
    pub fn share(&self) -> f64 {
        self.returns.state.lock().table.share.at(now())
    }

    /// Whether a client is connecting whose will a broker's answer would cancel.
    pub fn awaits_verdict(&self) -> bool {
        self.returns.state.lock().table.awaits_verdict(now())
    }

    /// The connections that this process holds, or is about to.
    pub fn held(&self) -> usize {
        self.returns.state.lock().holds.channels.len()
    }

    /// The connections of one pool that this process holds, or is about to.
    pub fn held_in(&self, pool: &str) -> usize {
        self.returns.state.lock().table.counts().get(pool).map_or(0, |counts| counts.held)
    }

    /// For how much longer the will of the client with this login is held here.
    pub fn held_for(&self, login: WillKey) -> Option<Duration> {
        let state = self.returns.state.lock();
        let until = state.holds.channels.get(&state.table.find(login)?)?.until?;
        Some(until.saturating_duration_since(now()))
    }
}

/// A hold's entry in the table. The owner of the broker's connection has the ticket; dropping it
/// counts the outcome and lets the client's next CONNECT go on.
#[derive(Debug)]
pub struct HoldTicket {
    pub(super) returns: Arc<Returns>,
    pub(super) number: EntryNumber,
    span: Duration,
    ending: oneshot::Receiver<HoldEnding>,
    decided: Option<HoldEnding>,
    /// `None`: the client has cancelled its will itself, or another process has the connection.
    pub outcome: Option<HoldOutcome>,
}

impl HoldTicket {
    /// Ready when it is decided how the hold ends.
    pub fn poll_ending(&mut self, task: &mut Context<'_>) -> Poll<HoldEnding> {
        if self.decided.is_none()
            && let Poll::Ready(ending) = Pin::new(&mut self.ending).poll(task)
        {
            self.decided = Some(ending.unwrap_or(HoldEnding::Will));
        }
        self.decided.map_or(Poll::Pending, Poll::Ready)
    }

    /// Tells other members that this connection ends. `keys`: those of the holds that it may still
    /// end.
    pub fn report_departure(&self, keys: ClientKeys, connected_at: Instant) {
        self.returns.report_departure(keys, connected_at, self.span);
    }

    /// The client has left, so the time of the hold begins. Returns its end.
    pub(super) fn begin(&mut self) -> Instant {
        let until = now() + self.span;
        self.last_until(until);
        until
    }

    pub(super) fn last_until(&mut self, until: Instant) {
        let mut state = self.returns.state.lock();
        if let Some(hold) = state.holds.channels.get_mut(&self.number) {
            hold.until = Some(until);
        }
        state.report_hold(self.number);
        drop(state);
        self.outcome = Some(HoldOutcome::Published);
    }

    /// Lets CONNECTs go on although the connection has not ended.
    pub(super) fn release_waiters(&self) {
        let mut state = self.returns.state.lock();
        let waiters =
            state.holds.channels.get_mut(&self.number).and_then(|hold| hold.waiters.take());
        state.report(self.number, HoldNews::Closing(self.number));
        drop(state);
        drop(waiters);
    }
}

impl Drop for HoldTicket {
    fn drop(&mut self) {
        let channels = self.returns.change(|state| {
            state.report(self.number, HoldNews::Ended(self.number, self.outcome));
            state.table.finish(self.number, self.outcome, now());
            state.holds.channels.remove(&self.number)
        });
        // Waking the waiters is a system call, so it happens after the lock.
        drop(channels);
    }
}

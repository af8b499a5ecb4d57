//! Sends the clients of a pool to its fallback pool while none of its brokers takes them. Every instance decides on its own: one that is
//! cut off from a cluster still serves clients.

use super::Pool;
use crate::clock::now;
use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tidegate_tier::event::ClientKey;
use tidegate_tier::health::fallback::{
    FallbackObservation, FallbackPhase, FallbackState, FallbackTimes,
};
use tidegate_tier::health::snapshot::EndpointSnapshot;
use tokio::sync::Notify;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// `fallback` of a pool, and the keys that belong to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FallbackSettings {
    /// `fallback`: the other pool.
    pub pool: String,
    /// `fallback_after` and `fallback_return`
    pub times: FallbackTimes,
    /// `fallback_rate`: connections closed per second, over the tier, so that clients come back; 0 = none.
    pub rate: u32,
}

/// The fallback of one pool. Without the setting, all clients stay.
#[derive(Debug, Default)]
pub struct Fallback {
    settings: ArcSwapOption<FallbackSettings>,
    /// A [`FallbackPhase`], for clients that arrive.
    phase: AtomicU8,
    /// The trial client has arrived.
    is_tried: AtomicBool,
    /// The other pool has brokers.
    is_ready: AtomicBool,
    demand: Mutex<ClientDemand>,
    /// When the phase last changed between own brokers and fallback.
    changed_at: Mutex<Option<Instant>>,
    /// Wakes the task, and clients that wait for a broker.
    changed: Notify,
}

/// Clients that have requested a broker.
#[derive(Debug, Default)]
struct ClientDemand {
    waiting: u32,
    unserved_since: Option<Instant>,
    /// A client that was not served, possibly by its own fault.
    suspect: Option<ClientKey>,
    has_served: bool,
    has_failed: bool,
}

/// The outcome of a client's request for a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokerOutcome {
    /// A broker has answered.
    Served,
    /// No broker has answered. With a key: this client may be the cause.
    Failed(Option<ClientKey>),
    /// The client did not wait.
    Left,
}

/// A client's request for a broker. If it is dropped without an outcome, the client has left.
#[derive(Debug)]
pub struct BrokerRequest<'a> {
    fallback: &'a Fallback,
    outcome: BrokerOutcome,
}

impl BrokerRequest<'_> {
    /// Records the outcome.
    pub fn end(mut self, outcome: BrokerOutcome) {
        self.outcome = outcome;
    }
}

impl Drop for BrokerRequest<'_> {
    fn drop(&mut self) {
        let mut demand = self.fallback.demand.lock();
        demand.waiting = demand.waiting.saturating_sub(1);
        let is_waiting = demand.waiting > 0;
        let is_inconclusive = match self.outcome {
            BrokerOutcome::Served => {
                demand.unserved_since = is_waiting.then(now);
                demand.suspect = None;
                (demand.has_served, demand.has_failed) = (true, false);
                false
            }
            // One failing client may be at fault itself. A second one counts against the brokers.
            BrokerOutcome::Failed(Some(client))
                if demand.suspect.is_none_or(|known| known == client) =>
            {
                demand.suspect = Some(client);
                true
            }
            BrokerOutcome::Failed(_) => {
                demand.has_failed = true;
                false
            }
            BrokerOutcome::Left => true,
        };
        if is_inconclusive {
            if !is_waiting && !demand.has_failed {
                demand.unserved_since = None;
            }
            self.fallback.is_tried.store(false, Relaxed);
        }
    }
}

impl Fallback {
    /// Applies the setting.
    pub(super) fn configure(&self, settings: Option<&FallbackSettings>) {
        let before = self.settings.swap(settings.cloned().map(Arc::new));
        if before.is_none() && settings.is_some() {
            // The old process may have left clients with the fallback, which have to come back as after an outage.
            *self.changed_at.lock() = Some(now());
        }
        if settings.is_none() {
            self.set(FallbackPhase::Own);
            self.set_ready(false);
        }
        self.changed.notify_waiters();
        self.changed.notify_one();
    }

    /// Whether the brokers seem healthy, and no trial client has arrived yet.
    pub fn needs_trial_client(&self) -> bool {
        self.phase.load(Relaxed) == FallbackPhase::Trial as u8 && !self.is_tried.load(Relaxed)
    }

    /// Passes the trial without a client: none is available for it, so none would be affected by a failure.
    pub fn skip_trial(&self) {
        self.demand.lock().has_served = true;
    }

    /// Records whether the other pool could serve clients.
    pub fn set_ready(&self, is_ready: bool) {
        self.is_ready.store(is_ready, Relaxed);
    }

    /// Whether there is another pool that could serve clients.
    pub fn is_ready(&self) -> bool {
        self.is_ready.load(Relaxed)
    }

    /// Whether clients that no broker here takes go to the fallback now.
    pub fn is_on(&self) -> bool {
        self.phase.load(Relaxed) != FallbackPhase::Own as u8
    }

    /// Whether a client that arrives now may stay.
    pub fn accepts_client(&self) -> bool {
        match self.phase.load(Relaxed) {
            own if own == FallbackPhase::Own as u8 => true,
            trial if trial == FallbackPhase::Trial as u8 => !self.is_tried.swap(true, Relaxed),
            _ => false,
        }
    }

    /// Counts a client that requests a broker.
    pub fn begin_request(&self) -> BrokerRequest<'_> {
        let mut demand = self.demand.lock();
        demand.waiting += 1;
        demand.unserved_since.get_or_insert_with(now);
        BrokerRequest { fallback: self, outcome: BrokerOutcome::Left }
    }

    /// Returns when a client that waits for a broker should go to the fallback. `sleep` is the caller's timer.
    pub async fn wait_until_on<S: Future<Output = ()>>(&self, sleep: impl FnOnce(Duration) -> S) {
        if self.is_on() {
            // This is the trial client.
            let after = self.settings.load().as_ref().map(|settings| settings.times.after);
            return sleep(after.unwrap_or_default()).await;
        }
        loop {
            let mut changed = std::pin::pin!(self.changed.notified());
            changed.as_mut().enable();
            if self.is_on() {
                return;
            }
            changed.await;
        }
    }

    /// The setting, and since when clients go to the other pool, if they do.
    pub fn status(&self) -> Option<(Arc<FallbackSettings>, Option<Instant>)> {
        let settings = self.settings.load_full()?;
        Some((settings, self.changed_at.lock().filter(|_| self.is_on())))
    }

    /// Since when the own brokers have served clients after an outage. `None`: there was none.
    pub fn back_since(&self) -> Option<Instant> {
        self.changed_at.lock().filter(|_| !self.is_on())
    }

    /// Updates the phase periodically. Never returns.
    pub(super) async fn run(&self, pool: &Pool) {
        let mut machine = FallbackState::default();
        loop {
            let Some(settings) = self.settings.load_full() else {
                machine = FallbackState::default();
                self.changed.notified().await;
                continue;
            };
            let is_up = pool.snapshot().borrow().endpoints.iter().any(EndpointSnapshot::serves);
            let phase = machine.evaluate(now(), self.observe(is_up), settings.times);
            let was_on = self.is_on();
            let lasted_ms =
                self.changed_at.lock().map(|at| now().saturating_duration_since(at).as_millis());
            self.set(phase);
            let (pool, fallback) = (pool.name(), &settings.pool);
            match (was_on, self.is_on()) {
                (false, true) => tracing::warn!(
                    pool,
                    fallback,
                    "no broker of the pool takes clients: they go to its fallback"
                ),
                (true, false) => tracing::info!(
                    pool,
                    fallback,
                    lasted_ms,
                    "brokers of the pool take clients again: new ones no longer go to its fallback"
                ),
                _ => {}
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn observe(&self, is_up: bool) -> FallbackObservation {
        let mut demand = self.demand.lock();
        let unserved_for =
            demand.unserved_since.map(|since| now().saturating_duration_since(since));
        FallbackObservation {
            is_up,
            unserved_for: unserved_for.unwrap_or_default(),
            has_served: std::mem::take(&mut demand.has_served),
            has_failed: demand.has_failed,
        }
    }

    fn set(&self, phase: FallbackPhase) {
        let before = self.phase.swap(phase as u8, Relaxed);
        if before == phase as u8 {
            return;
        }
        // Earlier outcomes do not apply to the new phase.
        let mut demand = self.demand.lock();
        (demand.has_served, demand.has_failed) = (false, false);
        demand.unserved_since = None;
        drop(demand);
        self.is_tried.store(false, Relaxed);
        if (before == FallbackPhase::Own as u8) != (phase == FallbackPhase::Own) {
            *self.changed_at.lock() = Some(now());
        }
        self.changed.notify_waiters();
    }
}

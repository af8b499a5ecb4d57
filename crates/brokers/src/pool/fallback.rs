//! Sends the clients of a pool to its fallback pool while none of its brokers takes them. Every
//! instance decides on its own: one that is cut off from a cluster still serves clients. The
//! decisions are in `tidegate_tier::health::fallback`.

use super::Pool;
use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tidegate_runtime::clock::now;
use tidegate_tier::event::ClientKey;
use tidegate_tier::health::fallback::{FallbackPhase, FallbackState, FallbackTimes, PoolHealth};
use tidegate_tier::health::unserved::{ClientRequest, REPORT_INTERVAL, UnservedCause};
use tidegate_tier::joining::report::FallbackReport;
use tokio::sync::Notify;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// `fallback` of a pool, and the keys that belong to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FallbackSettings {
    /// `fallback`: the other pool.
    pub pool: String,
    /// `fallback_after` and `fallback_return`
    pub times: FallbackTimes,
    /// `fallback_rate`: connections closed per second, over the tier, so that clients come back; 0
    /// = none.
    pub rate: u32,
}

/// The fallback of one pool. Without the setting, all clients stay.
#[derive(Debug, Default)]
pub struct Fallback {
    settings: ArcSwapOption<FallbackSettings>,
    state: Mutex<FallbackState>,
    /// The phase is not [`FallbackPhase::Own`]. Clients that arrive read this without the lock.
    is_on: AtomicBool,
    /// The fallback pool has brokers that could serve clients.
    is_ready: AtomicBool,
    /// Wakes the task, and clients that wait for a broker.
    changed: Notify,
}

/// A client's request for a broker of a pool that has a fallback.
#[derive(Clone, Copy, Debug)]
pub struct BrokerRequest<'a> {
    fallback: &'a Fallback,
    client: ClientRequest,
}

impl BrokerRequest<'_> {
    /// Records how the client has fared.
    pub fn report(&self, report: FallbackReport) {
        let mut state = self.fallback.state.lock();
        match report {
            FallbackReport::Served => state.record_served(now()),
            FallbackReport::Denied => state.record_denied(now()),
            FallbackReport::Unserved { cause, is_connected } => {
                state.record_unserved(self.client, cause, is_connected, now());
            }
        }
    }

    /// Whether the fallback is about to begin, unless a broker answers. The client should wait for
    /// it.
    pub fn expects_fallback(&self, pool: &Pool) -> bool {
        !self.fallback.is_on()
            && self.fallback.health(pool) != PoolHealth::Working
            && self.fallback.state.lock().shows_outage(now())
    }

    /// Reports the client as waiting, and returns when it should go to the fallback. Cancel-safe.
    /// `sleep` is the caller's timer.
    pub async fn wait_for_fallback<S: Future<Output = ()>>(
        &self,
        sleep: impl Fn(Duration) -> S,
        is_connected: impl Fn() -> bool,
    ) {
        let fallback = self.fallback;
        let trial_ends_at = fallback.is_on().then(|| {
            self.client.since + fallback.times().map(|times| times.after).unwrap_or_default()
        });
        loop {
            let mut changed = std::pin::pin!(fallback.changed.notified());
            changed.as_mut().enable();
            if trial_ends_at.map_or_else(|| fallback.is_on(), |at| now() >= at) {
                return;
            }
            tokio::select! {
                biased;
                () = changed => {}
                () = sleep(REPORT_INTERVAL) => {
                    let (cause, is_connected) = (UnservedCause::Waiting, is_connected());
                    self.report(FallbackReport::Unserved { cause, is_connected });
                }
            }
        }
    }
}

impl Fallback {
    /// Applies the setting.
    pub(super) fn configure(&self, settings: Option<&FallbackSettings>) {
        let mut state = self.state.lock();
        let before = self.settings.swap(settings.cloned().map(Arc::new));
        if before.is_some() != settings.is_some() {
            *state = FallbackState::new(now());
            self.is_on.store(false, Relaxed);
            self.set_ready(false);
        }
        drop(state);
        self.changed.notify_waiters();
        self.changed.notify_one();
    }

    fn times(&self) -> Option<FallbackTimes> {
        self.settings.load().as_ref().map(|settings| settings.times)
    }

    /// Whether to disconnect one client at the fallback now, so that it tries the pool.
    pub fn needs_trial_client(&self) -> bool {
        self.times().is_some_and(|times| self.state.lock().needs_trial_client(now(), times))
    }

    /// Lets the trial, which tests with one client whether the pool works again, pass without one.
    /// Call it when no client is available for the test.
    pub fn skip_trial(&self) {
        self.state.lock().record_served(now());
    }

    /// Whether to begin disconnecting all clients at the fallback now. True once after each outage.
    pub fn calls_back(&self) -> bool {
        self.times().is_some_and(|times| self.state.lock().calls_back(now(), times))
    }

    /// See [`FallbackState::record_inherited_client`].
    pub fn record_inherited_client(&self) {
        self.state.lock().record_inherited_client();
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
        self.is_on.load(Relaxed)
    }

    /// Whether the fallback is on, and its pool could serve clients.
    pub fn takes_over(&self) -> bool {
        self.is_on() && self.is_ready()
    }

    /// Whether clients stay at the fallback because this pool's brokers deny the logins of those
    /// that are sent to test them.
    pub fn is_trial_denied(&self) -> bool {
        self.state.lock().has_denial()
    }

    /// Whether a client that arrives now is served by this pool, and not sent to the fallback.
    /// During a trial, `true` may make it the client that tests the pool.
    pub fn accepts_client(&self) -> bool {
        !self.is_on() || self.state.lock().accepts_client(now())
    }

    /// Begins a client's request for a broker.
    pub fn begin_request(&self, peer: SocketAddr, id: Option<ClientKey>) -> BrokerRequest<'_> {
        BrokerRequest { fallback: self, client: ClientRequest { peer, id, since: now() } }
    }

    /// The setting, and since when clients go to the other pool, if they do.
    pub fn status(&self) -> Option<(Arc<FallbackSettings>, Option<Instant>)> {
        let settings = self.settings.load_full()?;
        Some((settings, self.state.lock().changed_at().filter(|_| self.is_on())))
    }

    /// Updates the phase periodically. Never returns.
    pub(super) async fn run(&self, pool: &Pool) {
        loop {
            if self.evaluate(pool).is_some() {
                tokio::time::sleep(POLL_INTERVAL).await;
            } else {
                self.changed.notified().await;
            }
        }
    }

    fn health(&self, pool: &Pool) -> PoolHealth {
        let by_probes = PoolHealth::of(&pool.snapshot().borrow().endpoints);
        let after = self.times().map(|times| times.after).unwrap_or_default();
        let works =
            by_probes == PoolHealth::Up && pool.picker.lock().has_working_broker(after, now());
        if works { PoolHealth::Working } else { by_probes }
    }

    /// `None`: the pool has no fallback.
    fn evaluate(&self, pool: &Pool) -> Option<FallbackPhase> {
        let health = self.health(pool);
        let mut state = self.state.lock();
        let settings = self.settings.load_full()?;
        let lasted_ms =
            state.changed_at().map(|at| now().saturating_duration_since(at).as_millis());
        let phase = state.evaluate(now(), health, settings.times);
        let is_on = phase != FallbackPhase::Own;
        let was_on = self.is_on.swap(is_on, Relaxed);
        drop(state);
        let (pool, fallback) = (pool.name(), &settings.pool);
        if is_on && !was_on {
            tidegate_runtime::warn!(
                pool,
                fallback,
                "no broker of the pool takes clients: they go to its fallback"
            );
            self.changed.notify_waiters();
        } else if was_on && !is_on {
            tidegate_runtime::info!(
                pool,
                fallback,
                lasted_ms,
                "brokers of the pool take clients again: new ones no longer go to its fallback"
            );
        }
        Some(phase)
    }
}

//! Picks an endpoint for a client, and answers what its search asks about the pool. How long the
//! client waits is decided in `tidegate_tier::joining::join`.

use super::turns::PickOutcome;
use super::{PickRequest, Pool};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tidegate_runtime::clock::now;
use tidegate_tier::balance::PickRefusal;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::health::routing::RoutingStanding;
use tidegate_tier::health::snapshot::{EndpointSnapshot, EndpointState};
use tidegate_tier::joining::join::ProbeState;
use tidegate_tier::joining::outage::OutageWait;
use tidegate_tier::joining::stops::TurnTicket;
use tidegate_tier::members::peer::ReportedHealth;

impl Pool {
    /// Chooses an endpoint, or lets the client wait for one. `now` is the caller's clock reading.
    // scripts/bench/instructions.py counts the calls of this function by its name.
    #[inline(never)]
    pub fn try_pick(
        self: &Arc<Self>,
        now: Instant,
        request: &PickRequest<'_>,
        may_claim: bool,
    ) -> Result<PickOutcome, PickRefusal> {
        let mut picker = self.picker.lock();
        let pick = if may_claim {
            picker.pick_or_claim(now, request)?
        } else {
            Some(picker.pick(now, request)?)
        };
        let chosen = match pick {
            Some(pick) => PickOutcome::new(self, pick),
            None => PickOutcome::Claimed(self.claims.join()),
        };
        let (has_new_claim, news) = (picker.take_new_claim(), picker.count_news());
        drop(picker);
        if has_new_claim {
            self.claims.made.notify_one();
        }
        self.announce_counts(news);
        Ok(chosen)
    }

    /// Like [`Pool::try_pick`], but a refusal for lack of an endpoint or of room only comes when
    /// another pick may succeed. Cancel-safe.
    pub async fn pick_or_await_capacity(
        self: &Arc<Self>,
        request: &PickRequest<'_>,
        may_claim: bool,
    ) -> Result<PickOutcome, PickRefusal> {
        let _waiting = WaitGuard::enter(&self.waiting);
        let mut capacity_freed = std::pin::pin!(self.capacity_freed.notified());
        capacity_freed.as_mut().enable();
        let picked = self.try_pick(now(), request, may_claim);
        if matches!(picked, Err(PickRefusal::NoEndpoint | PickRefusal::Full)) {
            capacity_freed.await;
        }
        picked
    }

    /// What the HTTP check knows of an endpoint.
    pub fn probe_state(&self, endpoint: EndpointId, now: Instant) -> ProbeState {
        let Some(check) = self.settings_tx.borrow().thresholds.api_check else {
            return ProbeState::Usable;
        };
        let snapshot = self.snapshot.borrow();
        match snapshot.is_down(endpoint) {
            Some(false) => ProbeState::Usable,
            Some(true) => ProbeState::Down,
            None => {
                // The picker learns of a new endpoint a moment before the snapshot has it.
                let listed_at = snapshot.endpoint(endpoint).map_or(now, |view| view.since);
                ProbeState::DueBy(listed_at + check.first_timeout)
            }
        }
    }

    /// Returns when a probe of the endpoint has ended. Cancel-safe.
    pub async fn probed(&self, endpoint: EndpointId) {
        let _open = self.snapshot().wait_for(|pool| pool.is_down(endpoint).is_some()).await.is_ok();
    }

    /// The endpoints that the retry of a refused client must not use, including those that are
    /// `excluded` anyway. Waiting for the broker that has refused, which may take the client a
    /// second later, is better than a broker that is down or cut off from its cluster.
    pub fn unfit_for_retry(&self, excluded: &[EndpointId]) -> Vec<EndpointId> {
        let snapshot = Arc::clone(&self.snapshot().borrow());
        let is_routed = snapshot.routing.heard().next().is_some();
        let unfit =
            snapshot.endpoints.iter().filter(|view| match snapshot.routing.standing(view.id()) {
                RoutingStanding::CutOff => true,
                RoutingStanding::Awaited if is_routed && view.state == EndpointState::Unproven => {
                    true
                }
                _ => view.state == EndpointState::Down,
            });
        let mut unfit = excluded.iter().copied().chain(unfit.map(EndpointSnapshot::id)).collect();
        self.picker.lock().aim_retry(&mut unfit);
        unfit
    }

    /// How long clients wait for a broker. The rule is in [`tidegate_tier::joining::outage`].
    pub fn outage(&self) -> OutageWait {
        *self.outage.borrow()
    }

    /// Returns when the pool has a broker, or expects none any longer, and it is this client's
    /// turn. `instances`: how many have waiting clients, including this one.
    pub async fn await_release(&self, instances: usize) {
        self.outage_queue.enter(instances).await.ok();
    }

    /// Whether clients wait in [`Self::await_release`].
    pub fn is_releasing(&self) -> bool {
        !self.outage_queue.is_empty()
    }

    /// Whether a client with a password waits in place of a broker that has just stopped. The rule
    /// is in [`tidegate_tier::joining::stops`]. With strict affinity, that broker's own clients
    /// wait for it anyway.
    pub fn is_turn_of_stopped(&self, ticket: &mut Option<TurnTicket>, now: Instant) -> bool {
        self.stops.lock().is_turn_of_stopped(ticket, now) && {
            let settings = self.settings_tx.borrow();
            settings.thresholds.api_check.is_none() && !settings.is_affinity_strict
        }
    }

    /// Whether a broker had refused a connection shortly before this time.
    pub fn may_be_stopping(&self, at: Instant) -> bool {
        self.stops.lock().are_recent(at)
    }

    /// Whether the broker's API has closed since the HTTP check last used it. `false` with other
    /// checks, and for a last resort whose API has long been closed. Cancel-safe. `sleep` is the
    /// caller's timer.
    pub async fn has_api_closed<S: Future<Output = ()>>(
        &self,
        endpoint: EndpointId,
        sleep: impl FnOnce(Duration) -> S,
    ) -> bool {
        let check = self.settings_tx.borrow().thresholds.api_check;
        let has_api = check.is_some_and(|check| ![0, endpoint.addr().port()].contains(&check.port));
        let health = self.snapshot.borrow().endpoint(endpoint).map(|view| view.reported_health);
        has_api
            && health != Some(ReportedHealth::PortOnly)
            && self.api_checks.ask(endpoint, sleep).await
    }

    /// How long a broker may take to restart before its clients go to a backup. Computed by
    /// [`tidegate_tier::joining::failover::restart_time`].
    pub fn restart_time(&self) -> Duration {
        self.settings_tx.borrow().thresholds.restart_time
    }

    /// Whether the budget allows a retry after a refusal.
    pub fn allows_retry(&self) -> bool {
        self.picker.lock().retry_budget.allows_retry()
    }

    /// Call this when a connection has ended. `emptied`: it was the last one of a vanished endpoint.
    pub(super) fn freed(&self, emptied: bool) {
        let news = self.picker.lock().count_news();
        self.announce_counts(news);
        if emptied {
            self.traffic_changed.notify_one();
        }
        self.wake_waiting();
    }

    /// Wakes waiting clients after a change that may free capacity.
    pub(super) fn wake_waiting(&self) {
        self.wake_next();
        // A waiter increments `waiting` before it tries under the mutex of this change, so either
        // it sees the change or it is woken.
        if self.waiting.load(Ordering::SeqCst) > 0 {
            self.capacity_freed.notify_one();
        }
    }

    pub(super) fn wake_all_waiting(&self) {
        self.wake_next();
        if self.waiting.load(Ordering::SeqCst) > 0 {
            self.capacity_freed.notify_waiters();
        }
    }
}

/// Counts a waiting client until it is dropped.
struct WaitGuard<'a>(&'a AtomicUsize);

impl<'a> WaitGuard<'a> {
    fn enter(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::SeqCst);
        Self(count)
    }
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

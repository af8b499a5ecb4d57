//! Picks an endpoint for a client, and lets the client wait if the picker has none for it yet.

use super::turns::PickOutcome;
use super::{PickRequest, Pool, Slot};
use futures_util::FutureExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tidegate_tier::balance::{PickRefusal, Turn, WAIT_MAX};
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::health::routing::RoutingStanding;
use tidegate_tier::health::snapshot::{EndpointSnapshot, EndpointState};
use tidegate_tier::joining::stops::TurnTicket;
use tidegate_tier::members::peer::ReportedHealth;

/// How long a client waits when nothing is eligible, because a first probe may be about to succeed.
/// Then it takes a last resort.
const GRACE: Duration = Duration::from_secs(1);

/// The longest pause between two picks for a client that has no endpoint. Free capacity wakes only
/// one waiting client, which may not be able to use it, so the others retry by themselves.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Why a client got no endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PickError {
    /// No endpoint is eligible, or the request excludes those that are.
    #[error("no broker takes new connections")]
    NoEndpoint,
    /// All eligible endpoints are at their limit of pending or of all connections.
    #[error("every broker that the client may use is at its connection limit")]
    Saturated,
    /// No endpoint had capacity in time.
    #[error("no broker became free before the deadline")]
    Deadline,
}

impl From<PickRefusal> for PickError {
    fn from(refusal: PickRefusal) -> Self {
        match refusal {
            PickRefusal::NoEndpoint | PickRefusal::Excluded => Self::NoEndpoint,
            PickRefusal::Full => Self::Saturated,
        }
    }
}

impl Pool {
    /// Chooses an endpoint that has capacity now; fails with [`PickError::Saturated`] if the client
    /// would have to wait. `now` is the caller's clock reading.
    pub fn pick(
        self: &Arc<Self>,
        now: Instant,
        request: &PickRequest<'_>,
    ) -> Result<(Slot, EndpointId), PickError> {
        match self.try_pick(now, request, false)? {
            PickOutcome::Now(slot, endpoint) => Ok((slot, endpoint)),
            PickOutcome::Queued(_) | PickOutcome::Claimed(_) => Err(PickError::Saturated),
        }
    }

    // scripts/bench/instructions.py counts the calls of this function by its name.
    #[inline(never)]
    fn try_pick(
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
        let has_new_claim = picker.take_new_claim();
        drop(picker);
        if has_new_claim {
            self.claims.made.notify_one();
        }
        self.changed.notify_one();
        Ok(chosen)
    }

    /// Chooses an endpoint, and waits if necessary: 20 ms at most for the other members' news, and
    /// five minutes at most for capacity at the chosen one. It waits for a second, or until
    /// `deadline`, for any endpoint to become eligible or to fall below its `max_connections`,
    /// and then takes a last resort, if there is one. It does not wait when all eligible endpoints
    /// are excluded.
    ///
    /// Cancel-safe: the counts are corrected. `sleep_until` is the caller's timer, because relays
    /// have no runtime.
    pub async fn pick_until<S>(
        self: &Arc<Self>,
        request: &PickRequest<'_>,
        deadline: tokio::time::Instant,
        sleep_until: impl Fn(tokio::time::Instant) -> S,
    ) -> Result<(Slot, EndpointId), PickError>
    where
        S: Future<Output = ()>,
    {
        let mut may_claim = true;
        loop {
            let mut chosen = self.choose_until(request, may_claim, deadline, &sleep_until).await?;
            if let PickOutcome::Claimed(claimed) = chosen {
                may_claim = false;
                // If the claim ends in a refusal, the endpoints have changed during the wait.
                // Choose again, which finds another endpoint or the current reason.
                let Ok(outcome) = claimed.result(self, &sleep_until).await else { continue };
                chosen = outcome;
            }
            let (slot, endpoint) = match chosen {
                PickOutcome::Claimed(_) => continue,
                PickOutcome::Now(slot, endpoint) => (slot, endpoint),
                PickOutcome::Queued(queued) => {
                    // If the turn and the timeout are both ready, take the turn: the connection
                    // already counts at the endpoint.
                    let turn = tokio::select! {
                        biased;
                        turn = queued.turn() => turn,
                        () = sleep_until(tokio::time::Instant::now() + WAIT_MAX) => return Err(PickError::Deadline),
                    };
                    if turn != Turn::Connect {
                        continue;
                    }
                    queued.into_slot()
                }
            };
            let Some(check) = self.settings_tx.borrow().thresholds.api_check else {
                return Ok((slot, endpoint));
            };
            // Boxed because hardly any client waits there.
            if self.snapshot.borrow().is_down(endpoint) == Some(false)
                || !Box::pin(self.turns_out_down(endpoint, check.first_timeout, &sleep_until)).await
            {
                return Ok((slot, endpoint));
            }
        }
    }

    /// Waits up to [`GRACE`] for an endpoint's first probe. Otherwise all clients that have waited
    /// for a broker would reach a starting one as soon as DNS lists it.
    ///
    /// Nobody waits for an endpoint that is older than `probe_timeout`: a probe that this host
    /// cannot make never has a result.
    async fn turns_out_down<S: Future<Output = ()>>(
        &self,
        endpoint: EndpointId,
        probe_timeout: Duration,
        sleep_until: &impl Fn(tokio::time::Instant) -> S,
    ) -> bool {
        let mut snapshots = self.snapshot();
        let now = tokio::time::Instant::now();
        // The picker learns of a new endpoint a moment before the snapshot has it.
        let listed_at = snapshots.borrow().endpoint(endpoint).map_or(now, |view| view.since.into());
        let until = listed_at + probe_timeout;
        let probed = snapshots.wait_for(|snapshot| snapshot.is_down(endpoint).is_some());
        if now < until {
            tokio::select! {
                biased;
                () = probed.map(drop) => {}
                () = sleep_until(until.min(now + GRACE)) => {}
            }
        }
        self.snapshot.borrow().is_down(endpoint) == Some(true)
    }

    async fn choose_until<S>(
        self: &Arc<Self>,
        request: &PickRequest<'_>,
        may_claim: bool,
        deadline: tokio::time::Instant,
        sleep_until: &impl Fn(tokio::time::Instant) -> S,
    ) -> Result<PickOutcome, PickError>
    where
        S: Future<Output = ()>,
    {
        let start = tokio::time::Instant::now();
        match self.try_pick(start.into_std(), request, may_claim) {
            Ok(chosen) => return Ok(chosen),
            Err(PickRefusal::Excluded) => return Err(PickError::NoEndpoint),
            Err(PickRefusal::NoEndpoint | PickRefusal::Full) => {}
        }
        let _waiting = WaitGuard::enter(&self.waiting);
        // A last resort is normally allowed only after the grace. A request that allows one already
        // has waited in an earlier pick, and does not wait again.
        let grace = if request.allows_last_resort { start } else { deadline.min(start + GRACE) };
        loop {
            let mut capacity_freed = std::pin::pin!(self.capacity_freed.notified());
            capacity_freed.as_mut().enable();
            let now = tokio::time::Instant::now();
            let request = PickRequest { allows_last_resort: now >= grace, ..*request };
            let (until, error) = match self.try_pick(now.into_std(), &request, may_claim) {
                Ok(chosen) => return Ok(chosen),
                Err(refusal @ PickRefusal::Excluded) => (now, refusal.into()),
                Err(refusal) => (grace, refusal.into()),
            };
            if now >= until {
                return Err(error);
            }
            // Both branches repeat the loop, which ends when the time is over.
            tokio::select! {
                biased;
                () = capacity_freed => {}
                () = sleep_until(until.min(now + RETRY_INTERVAL)) => {}
            }
        }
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

    /// Until when clients wait for a broker. `None`: the pool has one, or its outage has lasted too
    /// long. The rule is in [`tidegate_tier::joining::outage`].
    pub fn outage_wait(&self) -> Option<tokio::time::Instant> {
        let until = tokio::time::Instant::from(self.outage.borrow().until?);
        (tokio::time::Instant::now() < until).then_some(until)
    }

    /// See [`tidegate_tier::joining::outage::OutageWait::closed_clients_until`].
    pub fn closed_clients_until(&self) -> Option<tokio::time::Instant> {
        self.outage.borrow().closed_clients_until.map(Into::into)
    }

    /// Returns when the pool has a broker that clients can try, or expects none any longer.
    /// Cancel-safe.
    pub async fn outage_over(&self) {
        // The pool has the sender, so the channel stays open.
        let _open = self.outage.subscribe().wait_for(|wait| wait.until.is_none()).await.is_ok();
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

    /// Charges the retry budget for a retry that was refused, as the client's first attempt was.
    pub fn record_refused_retry(&self) {
        self.picker.lock().retry_budget.record_refused_retry();
    }

    /// Wakes waiting clients after a change that may free capacity. `emptied`: a vanished endpoint
    /// has lost its last connection.
    pub(super) fn freed(&self, emptied: bool) {
        self.changed.notify_one();
        if emptied {
            self.traffic_changed.notify_one();
        }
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

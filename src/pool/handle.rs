//! The handle of a pool.

use super::actor::Actor;
use super::claims::ClaimQueue;
use super::comparison::Comparison;
use super::intake::{Intake, Overloaded};
use super::late_answers::LateAnswers;
use super::report::{self, EndpointReport};
use super::source_limiter::SourceLimiter;
use super::sources::{Lease, SourceAddresses};
use super::turns::{PickOutcome, Turns};
use super::{
    ClientIdConflicts, Fallback, PickContext, PickReason, PickRequest, Settings, Slot, Zones,
};
use crate::dual_stack::DualStack;
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tidegate_tier::balance::{PickRefusal, Picker, PickerSettings, Turn};
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::{ConnectFailure, PoolEvent, is_evacuation};
use tidegate_tier::health::pool_state::{PoolState, PoolStateSettings};
use tidegate_tier::health::probe_verdict::Thresholds;
use tidegate_tier::health::snapshot::{EndpointSnapshot, EndpointState, PoolSnapshot};
use tidegate_tier::members::peer::{PeerCounts, PoolFacts, ReportedHealth};
use tidegate_tier::members::view::ClusterView;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Events in the actor's queue. Probes and look-ups wait for capacity; relays drop events and count them.
const EVENTS_MAX: usize = 1024;

/// How long a client waits when nothing is eligible, because a first probe may be about to succeed. Then it takes a last resort.
const GRACE: Duration = Duration::from_secs(1);

/// How often a client without an endpoint retries at least: the client that was woken may not have been able to use the free capacity.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A pool, shared by all threads.
pub struct Pool {
    name: String,
    settings: ArcSwap<Settings>,
    pub(super) settings_tx: watch::Sender<PoolStateSettings>,
    /// Locked for one pick or one update, never over an `.await`. After a panic under the lock only counts may be wrong, so the pool stays
    /// in use.
    pub(super) picker: Mutex<Picker>,
    events: mpsc::Sender<PoolEvent>,
    events_dropped: AtomicU64,
    snapshot: watch::Receiver<Arc<PoolSnapshot>>,
    changed: Notify,
    /// Clients that wait for capacity at the endpoint chosen for them.
    pub(super) turns: Turns,
    pub(super) claims: ClaimQueue,
    pub(super) late_answers: LateAnswers,
    /// Notified when there may be an eligible endpoint, for clients without one.
    capacity_freed: Notify,
    waiting: AtomicUsize,
    pub(super) emptied: Notify,
    conflicts: ClientIdConflicts,
    fallback: Fallback,
    /// Since when no client gets through to any endpoint, and the last failure.
    pub(super) blocked: Mutex<Option<(Instant, ConnectFailure)>>,
    accepted_at: Mutex<Option<Instant>>,
    pub(super) sources: Arc<SourceAddresses>,
    intake: Intake,
    handshakes: Intake,
    source_limiter: Arc<SourceLimiter>,
    pub(crate) comparison: Comparison,
    pub(crate) dual_stack: DualStack,
}

/// Why a client got no endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PickError {
    /// No endpoint is eligible, or the request excludes those that are.
    #[error("no endpoint takes new connections")]
    NoEndpoint,
    /// All eligible endpoints are at their limit of pending or of all connections.
    #[error("every endpoint is at its connection limit")]
    Saturated,
    /// No endpoint had capacity in time.
    #[error("no endpoint became free before the deadline")]
    Deadline,
}

impl From<PickRefusal> for PickError {
    fn from(refusal: PickRefusal) -> Self {
        match refusal {
            PickRefusal::NoEndpoint | PickRefusal::Excluded => Self::NoEndpoint,
            PickRefusal::Full | PickRefusal::Pending => Self::Saturated,
        }
    }
}

impl Pool {
    /// When a broker last accepted a client. For the picker, a refusal is a success as well.
    pub fn accepted_at(&self) -> Option<Instant> {
        *self.accepted_at.lock()
    }

    /// A broker has accepted a client.
    pub fn record_accepted(&self, at: Instant) {
        *self.accepted_at.lock() = Some(at);
    }

    /// Since when no client gets through to any endpoint, and the last failure.
    pub fn blocked(&self) -> Option<(Instant, ConnectFailure)> {
        *self.blocked.lock()
    }

    /// Creates a pool without endpoints and starts its actor on the current tokio runtime (the control runtime). `recheck` receives
    /// endpoints to probe at once; they are dropped when it is full, as the regular probe is near. `seed` is for jitter and the random
    /// policies.
    pub fn spawn(
        settings: Settings,
        thresholds: Thresholds,
        recheck: mpsc::Sender<EndpointId>,
        seed: u64,
        tracker: &TaskTracker,
        cancel: &CancellationToken,
    ) -> Arc<Self> {
        let now = tokio::time::Instant::now().into_std();
        let (settings_tx, _) = watch::channel(state_settings(&settings, thresholds));
        let state = PoolState::new(settings_tx.borrow().clone(), seed);
        let degrades = settings.outlier.degrade;
        let (events, inbox) = mpsc::channel(EVENTS_MAX);
        let (publish, snapshot) = watch::channel(Arc::new(state.snapshot()));
        let pool = Arc::new(Self {
            name: settings.name.clone(),
            picker: Mutex::new(Picker::new(picker_settings(&settings), seed, now)),
            intake: Intake::new(settings.admission.map(|all| all.connects()), seed, now),
            handshakes: Intake::new(settings.admission.and_then(|all| all.handshakes()), seed, now),
            settings: ArcSwap::from_pointee(settings),
            settings_tx,
            events,
            events_dropped: AtomicU64::new(0),
            snapshot,
            changed: Notify::new(),
            turns: Turns::default(),
            dual_stack: DualStack::default(),
            claims: ClaimQueue::default(),
            late_answers: LateAnswers::default(),
            capacity_freed: Notify::new(),
            waiting: AtomicUsize::new(0),
            emptied: Notify::new(),
            conflicts: ClientIdConflicts::default(),
            fallback: Fallback::default(),
            blocked: Mutex::default(),
            accepted_at: Mutex::default(),
            sources: Arc::default(),
            source_limiter: Arc::default(),
            comparison: Comparison::default(),
        });
        pool.comparison.set_enabled(degrades);
        pool.fallback.configure(pool.settings.load().fallback.as_ref());
        let actor = Actor::new(Arc::clone(&pool), state, publish, recheck);
        tracker.spawn(actor.run(inbox, cancel.clone()));
        let (serving, cancel) = (Arc::clone(&pool), cancel.clone());
        tracker.spawn(async move {
            let (name, changed) = (&serving.name, &serving.changed);
            let serve = serving.intake.run(name, "connections", changed);
            let serve_handshakes = serving.handshakes.run(name, "handshakes", changed);
            let report_usage = serving.source_limiter.run(changed);
            let compare = serving.comparison.run(serving.events());
            let wake = serving.run_turns();
            let fall_back = serving.fallback.run(&serving);
            let watch = Box::pin(serving.run_late_answers());
            let all = async {
                tokio::join!(serve, serve_handshakes, report_usage, compare, wake, fall_back, watch)
            };
            cancel.run_until_cancelled(all).await;
        });
        pool
    }

    /// Leases a port for a connection to an endpoint, on the least used of these addresses.
    pub fn lease(
        &self,
        endpoint: EndpointId,
        addresses: impl Iterator<Item = IpAddr>,
    ) -> Option<Lease> {
        self.sources.take(endpoint, addresses)
    }

    /// The name in the configuration.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The current settings.
    pub fn settings(&self) -> Arc<Settings> {
        self.settings.load_full()
    }

    /// Applies the settings of a reload. Existing connections stay, even above the new limits. The name does not change.
    pub fn reconfigure(&self, settings: Settings, thresholds: Thresholds) {
        // Without `..`: see `process::reload`.
        let Settings {
            admission,
            ref fallback,
            ref outlier,
            // In `picker_settings` or `state_settings`, or read at each use.
            name: _,
            policy: _,
            affinity: _,
            proxy_protocol: _,
            transport: _,
            connect_timeout: _,
            connack_timeout: _,
            attempts_max: _,
            max_connections: _,
            pending_max: _,
            join_rate: _,
            on_down: _,
            on_down_grace: _,
            empty_vanished_after: _,
            source_addresses: _,
            level: _,
            zones: _,
        } = settings;
        self.picker.lock().configure(picker_settings(&settings));
        self.settings_tx.send_replace(state_settings(&settings, thresholds));
        let now = tokio::time::Instant::now().into_std();
        self.intake.configure(admission.map(|all| all.connects()), now);
        self.handshakes.configure(admission.and_then(|all| all.handshakes()), now);
        self.comparison.set_enabled(outlier.degrade);
        self.fallback.configure(fallback.as_ref());
        self.settings.store(Arc::new(settings));
        self.wake_all_waiting();
    }

    /// Waits until `admission` admits the client; returns at once without a budget. Fails if that would take longer than `max_wait`.
    /// Cancel-safe. `sleep` is the caller's timer.
    pub async fn admit<S: Future<Output = ()>>(
        &self,
        client: IpAddr,
        client_id: impl FnOnce() -> Option<Box<str>>,
        sleep: impl FnOnce(Duration) -> S,
    ) -> Result<(), Overloaded> {
        self.intake.enter(client, client_id, sleep).await
    }

    /// The same for the budget of TLS handshakes.
    pub async fn admit_handshake<S: Future<Output = ()>>(
        &self,
        client: IpAddr,
        sleep: impl FnOnce(Duration) -> S,
    ) -> Result<(), Overloaded> {
        self.handshakes.enter(client, || None, sleep).await
    }

    /// Whether there is a budget for handshakes.
    pub fn counts_handshakes(&self) -> bool {
        self.handshakes.counts().is_some()
    }

    /// Refunds part of the cost of a handshake: a resumed one counts as a fifth in the budget.
    pub fn record_resumption(&self) {
        const CHEAPER: f64 = 0.8;
        self.handshakes.refund(CHEAPER);
    }

    /// Records how long an endpoint took to accept a client. In a storm (`is_calm` is false) the time is not compared with other endpoints.
    pub(super) fn record_answer(&self, endpoint: EndpointId, latency: Duration, is_calm: bool) {
        self.intake.record_answer(Some(latency));
        if is_calm {
            self.comparison.record_answer(endpoint, latency, false);
        }
    }

    /// Records a failure that shows how much an endpoint can take.
    pub fn record_overload(&self, endpoint: EndpointId, failure: ConnectFailure) {
        if failure.is_busy() || failure.is_slowness() {
            self.intake.record_answer(None);
        }
        if matches!(failure, ConnectFailure::ConnackUnavailable(code) if !is_evacuation(code)) {
            self.comparison.record_answer(endpoint, Duration::ZERO, true);
        }
    }

    /// Remembers a disconnected client that a broker had accepted: when it reconnects, it has priority over new clients.
    pub fn remember(&self, client: IpAddr, client_id: Option<&str>) {
        self.intake.remember(client, client_id);
        self.handshakes.remember(client, None);
    }

    /// Number of clients that wait for a budget, and of those refused since the start. `None`: there is no budget.
    pub fn intake_counts(&self) -> Option<(u32, u64)> {
        let (waiting, refused) = self.intake.counts()?;
        let (handshakes_waiting, handshakes_refused) = self.handshakes.counts().unwrap_or_default();
        Some((waiting + handshakes_waiting, refused + handshakes_refused))
    }

    /// The queue for events of discovery, health, cluster and operators. It holds 1024; senders wait when it is full.
    pub fn events(&self) -> mpsc::Sender<PoolEvent> {
        self.events.clone()
    }

    /// The published snapshot.
    pub fn snapshot(&self) -> watch::Receiver<Arc<PoolSnapshot>> {
        self.snapshot.clone()
    }

    /// Chooses an endpoint that has capacity now; fails with [`PickError::Saturated`] if the client would have to wait. `now` is the
    /// caller's clock reading.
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

    /// Chooses an endpoint, and waits if necessary: 20 ms at most for the other members' news, until `deadline` for capacity at the chosen
    /// one, and at most a second for any endpoint to become eligible or to fall below its `max_connections`. After that second it takes a
    /// last resort, if there is one. It does not wait when all eligible endpoints are excluded.
    ///
    /// Cancel-safe: the counts are corrected. `sleep_until` is the caller's timer, because relays have no runtime.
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
                // After a refusal, the endpoints have changed meanwhile. The next choice finds out how.
                let Ok(outcome) = claimed.result(self, &sleep_until).await else { continue };
                chosen = outcome;
            }
            match chosen {
                PickOutcome::Claimed(_) => {}
                PickOutcome::Now(slot, endpoint) => return Ok((slot, endpoint)),
                PickOutcome::Queued(queued) => {
                    // The turn first, because the connection already counts at the endpoint.
                    let turn = tokio::select! {
                        biased;
                        turn = queued.turn() => turn,
                        () = sleep_until(deadline) => return Err(PickError::Deadline),
                    };
                    if turn == Turn::Connect {
                        return Ok(queued.into_slot());
                    }
                }
            }
        }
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
            Err(PickRefusal::NoEndpoint | PickRefusal::Full | PickRefusal::Pending) => {}
        }
        let _waiting = WaitGuard::enter(&self.waiting);
        // A request that allows a last resort has waited before.
        let grace = if request.allows_last_resort { start } else { deadline.min(start + GRACE) };
        loop {
            let mut capacity_freed = std::pin::pin!(self.capacity_freed.notified());
            capacity_freed.as_mut().enable();
            let now = tokio::time::Instant::now();
            let request = PickRequest { allows_last_resort: now >= grace, ..*request };
            let (until, error) = match self.try_pick(now.into_std(), &request, may_claim) {
                Ok(chosen) => return Ok(chosen),
                Err(PickRefusal::Pending) => (deadline, PickError::Deadline),
                Err(refusal @ PickRefusal::Excluded) => (now, refusal.into()),
                Err(refusal) => (grace, refusal.into()),
            };
            if now >= until {
                return Err(error);
            }
            // Both branches repeat the loop, which ends when the time is over.
            tokio::select! {
                () = capacity_freed => {}
                () = sleep_until(until.min(now + RETRY_INTERVAL)) => {}
            }
        }
    }

    /// Counts a connection that another process opened to `endpoint`. `None`: the pool does not have that endpoint.
    pub fn adopt(
        self: &Arc<Self>,
        endpoint: EndpointId,
        why: PickReason,
        pick_context: PickContext,
    ) -> Option<Slot> {
        let key = self.picker.lock().adopt(endpoint)?;
        self.changed.notify_one();
        Some(Slot::adopted(Arc::clone(self), key, why, pick_context))
    }

    /// Applies the other members' reports. Returns whether clients may have to wait for the next ones.
    pub fn apply_cluster_view(self: &Arc<Self>, view: &ClusterView) -> bool {
        let pool = self.name();
        let view = &*self.dual_stack.aliases().fold_view(view, pool);
        // Collected first: every pick needs the lock.
        let peers = view.peer_counts(pool);
        self.picker.lock().set_peers(&view.own_id, peers);
        self.serve_claims();
        self.wake_all_waiting();
        self.intake.apply_reports(&view.demands(pool, |facts| facts.demand));
        self.handshakes.apply_reports(&view.demands(pool, |facts| facts.handshakes));
        self.source_limiter.apply_reports(view.members(), &view.source_usages(pool));
        self.picker.lock().needs_prompt_news()
    }

    /// The limits per source of clients.
    pub const fn source_limiter(&self) -> &Arc<SourceLimiter> {
        &self.source_limiter
    }

    /// What the other members need to know about this pool.
    pub fn facts(&self) -> PoolFacts {
        let now = tokio::time::Instant::now().into_std();
        let snapshot = Arc::clone(&self.snapshot.borrow());
        let reported_health =
            snapshot.endpoints.iter().map(|view| (view.id(), view.reported_health));
        let mut picker = self.picker.lock();
        PoolFacts {
            claims: Some(picker.publish_claims(now)),
            counts: picker.counts(),
            rate: picker.rate(now),
            reported_health: reported_health
                .filter(|(_, reported_health)| *reported_health != ReportedHealth::Up)
                .collect(),
            demand: self.intake.report(),
            handshakes: self.handshakes.report(),
            source_usage: self.source_limiter.report(),
            ..PoolFacts::default()
        }
    }

    /// Notified when own counts or verdicts change. It wakes one waiter, the cluster.
    pub fn changed(&self) -> &Notify {
        &self.changed
    }

    /// A report on each endpoint, sorted by endpoint, including those on which only other members have connections.
    pub fn report(&self) -> Vec<EndpointReport> {
        let snapshot = Arc::clone(&self.snapshot.borrow());
        let mut traffic = Vec::with_capacity(snapshot.endpoints.len());
        let peers: Vec<_> = {
            let picker = self.picker.lock();
            picker.traffic(&mut traffic);
            picker.peers().map(|peer| peer.counts.clone()).collect()
        };
        report::join(&snapshot, &traffic, &peers)
    }

    /// The other members' records, as the choice of an endpoint uses them.
    pub fn peers(&self) -> Vec<PeerCounts> {
        self.picker.lock().peers().cloned().collect()
    }

    /// Failures and passed trials that the actor did not receive because its queue was full. The picker's counts include them.
    pub fn events_dropped(&self) -> u64 {
        self.events_dropped.load(Ordering::Relaxed)
    }

    /// Conflicts between clients with the same id.
    pub const fn conflicts(&self) -> &ClientIdConflicts {
        &self.conflicts
    }

    /// Whether any endpoint takes new clients, if it has room.
    pub fn has_open_endpoint(&self) -> bool {
        let is_open = |view: &EndpointSnapshot| view.serves() || view.state == EndpointState::Full;
        self.snapshot.borrow().endpoints.iter().any(is_open)
    }

    /// Whether clients go to another pool, because no broker of this one takes them.
    pub const fn fallback(&self) -> &Fallback {
        &self.fallback
    }

    /// Sends an event to the actor. Never waits, because the data path must not.
    pub(super) fn send_event(&self, event: PoolEvent) {
        if self.events.try_send(event).is_err() {
            self.events_dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Wakes waiting clients after a change that may free capacity. `emptied`: a vanished endpoint has lost its last connection.
    pub(super) fn freed(&self, emptied: bool) {
        self.changed.notify_one();
        if emptied {
            self.emptied.notify_one();
        }
        self.wake_next();
        // A waiter increments `waiting` before it tries under the mutex of this change, so either it sees the change or it is woken.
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

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool").field("name", &self.name).finish_non_exhaustive()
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

fn picker_settings(settings: &Settings) -> PickerSettings {
    PickerSettings {
        zone: settings.preferring_zones().and_then(Zones::preferred),
        policy: settings.policy,
        affinity: settings.affinity,
        max_connections: settings.max_connections,
        pending_max: settings.pending_max.unwrap_or(Settings::PENDING_MAX).max(1),
        pending_grows: settings.pending_max.is_none(),
        connack_timeout: settings.connack_timeout,
        join_rate: settings.join_rate,
    }
}

fn state_settings(settings: &Settings, thresholds: Thresholds) -> PoolStateSettings {
    PoolStateSettings {
        name: settings.name.clone(),
        thresholds,
        outlier: settings.outlier,
        connect_timeout: settings.connect_timeout,
        connack_timeout: settings.connack_timeout,
    }
}

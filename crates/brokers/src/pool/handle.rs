//! The handle of a pool.

use super::actor::Actor;
use super::claims::ClaimQueue;
use super::comparison::Comparison;
use super::intake::{Intake, Overloaded};
use super::late_answers::LateAnswers;
use super::outage::OutageQueue;
use super::report::{self, EndpointReport};
use super::source_limiter::SourceLimiter;
use super::sources::{Lease, PortsUsedUp, SourceAddresses};
use super::turns::Turns;
use super::{ClientIdConflicts, ClientLine, Fallback, Settings, Zones};
use crate::api_checks::ApiChecks;
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tidegate_runtime::dual_stack::DualStack;
use tidegate_runtime::tasks::Tasks;
use tidegate_tier::balance::{Picker, PickerSettings};
use tidegate_tier::closing::admission::{CloseRates, QueueRule};
use tidegate_tier::closing::unfit::Evacuations;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::{ConnectFailure, PoolEvent};
use tidegate_tier::health::departures::Departures;
use tidegate_tier::health::pool_state::{PoolState, PoolStateSettings};
use tidegate_tier::health::probe_verdict::Thresholds;
use tidegate_tier::health::served::FormerClients;
use tidegate_tier::health::service::{PoolService, SettingsProof};
use tidegate_tier::health::snapshot::{EndpointSnapshot, EndpointState, PoolSnapshot};
use tidegate_tier::joining::logins::{FailingLogins, LoginWatch};
use tidegate_tier::joining::outage::OutageWait;
use tidegate_tier::joining::stops::StopSigns;
use tidegate_tier::members::peer::PeerCounts;
use tidegate_tier::ports::room::PortUsage;
use tidegate_tier::ports::used_up::AddressPair;
use tokio::sync::{Notify, mpsc, watch};

/// Events in the actor's queue. Probes and look-ups wait for capacity; relays drop events and count
/// them.
const EVENTS_MAX: usize = 1024;

/// A pool, shared by all threads.
pub struct Pool {
    name: String,
    settings: ArcSwap<Settings>,
    pub(super) settings_tx: watch::Sender<PoolStateSettings>,
    /// Locked for one pick or one update, never over an `.await`. After a panic under the lock
    /// only counts may be wrong, so the pool stays in use.
    pub(super) picker: Mutex<Picker>,
    events: mpsc::Sender<PoolEvent>,
    events_dropped: AtomicU64,
    pub(super) snapshot: watch::Receiver<Arc<PoolSnapshot>>,
    pub(super) may_lose_clients: watch::Sender<bool>,
    /// Until when clients wait for a broker, while the pool has none.
    pub(super) outage: watch::Sender<OutageWait>,
    pub(super) outage_queue: OutageQueue,
    pub(super) changed: Notify,
    /// Clients that wait for capacity at the endpoint chosen for them.
    pub(super) turns: Turns,
    pub(super) claims: ClaimQueue,
    pub(super) late_answers: LateAnswers,
    /// Notified when there may be an eligible endpoint, for clients without one.
    pub(super) capacity_freed: Notify,
    pub(super) waiting: AtomicUsize,
    /// Notified when the picker has news for the actor: a vanished endpoint is empty, or one may
    /// become silent.
    pub(super) traffic_changed: Notify,
    conflicts: ClientIdConflicts,
    fallback: Fallback,
    /// Since when no client gets through to any endpoint, and the last failure.
    pub(super) blocked: Mutex<Option<(Instant, ConnectFailure)>>,
    pub(super) service: Mutex<PoolService>,
    pub(super) served: Mutex<FormerClients>,
    pub(super) logins: Mutex<LoginWatch>,
    pub(super) sources: Arc<SourceAddresses>,
    pub(super) intake: Intake,
    pub(super) handshakes: Intake,
    pub(super) source_limiter: Arc<SourceLimiter>,
    /// Keeps the connections of one client in order.
    pub line: Arc<ClientLine>,
    /// What clients have asked the probes.
    pub api_checks: Arc<ApiChecks>,
    /// The brokers that have just stopped.
    pub(super) stops: Mutex<StopSigns>,
    /// The brokers that have lost their clients and left DNS.
    pub departures: Mutex<Departures>,
    /// Finds the endpoints that are slower than the others.
    pub comparison: Comparison,
    /// The addresses of endpoints that have IPv4 and IPv6.
    pub dual_stack: DualStack,
    /// Why endpoints report an evacuation, if the pool has `empty_evacuating_after`.
    pub evacuations: watch::Sender<Evacuations>,
}

impl Pool {
    /// The connections of each endpoint, over the tier.
    pub fn tier_connections(&self) -> BTreeMap<EndpointId, u64> {
        self.report().iter().map(|report| (report.view.id(), report.cluster)).collect()
    }

    /// When a broker last accepted a client. The picker cannot tell that, because it also counts a
    /// refusing CONNACK as a success of the broker.
    pub fn accepted_at(&self) -> Option<Instant> {
        self.service.lock().accepted_at()
    }

    /// Whether most logins keep failing after a wait.
    pub fn failing_logins(&self) -> Option<FailingLogins> {
        self.logins.lock().failing(tidegate_runtime::clock::now())
    }

    /// Whether a broker has served this client before.
    pub fn has_served(&self, client: IpAddr, client_id: Option<&str>) -> bool {
        self.served.lock().contains(client, client_id)
    }

    /// Whether the brokers accept what this instance sends them.
    pub fn settings_proof(&self) -> SettingsProof {
        self.service.lock().proof()
    }

    /// A broker has read a CONNECT and closed. Returns whether it has refused only this client: see
    /// [`PoolService::judge_close`].
    pub fn judge_close(&self, address: IpAddr, login: &str) -> bool {
        let has_clients = self.source_limiter.has_clients();
        self.service.lock().judge_close(address, login, has_clients, tidegate_runtime::clock::now())
    }

    /// Since when no client gets through to any endpoint, and the last failure.
    pub fn blocked(&self) -> Option<(Instant, ConnectFailure)> {
        *self.blocked.lock()
    }

    /// Creates a pool without endpoints and starts its actor among `tasks`, those of the control
    /// thread. `recheck` receives endpoints to probe at once; they are dropped when it is full,
    /// as the regular probe is near. `seed` is for jitter and the random policies.
    pub fn spawn(
        settings: Settings,
        thresholds: Thresholds,
        recheck: mpsc::Sender<EndpointId>,
        seed: u64,
        tasks: &Tasks,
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
            may_lose_clients: watch::Sender::new(false),
            outage: watch::Sender::default(),
            outage_queue: OutageQueue::default(),
            line: Arc::default(),
            api_checks: Arc::default(),
            stops: Mutex::default(),
            changed: Notify::new(),
            turns: Turns::default(),
            dual_stack: DualStack::default(),
            evacuations: watch::Sender::default(),
            claims: ClaimQueue::default(),
            late_answers: LateAnswers::default(),
            capacity_freed: Notify::new(),
            waiting: AtomicUsize::new(0),
            traffic_changed: Notify::new(),
            conflicts: ClientIdConflicts::default(),
            fallback: Fallback::default(),
            blocked: Mutex::default(),
            departures: Mutex::default(),
            service: Mutex::default(),
            served: Mutex::new(FormerClients::new(seed, now)),
            logins: Mutex::new(LoginWatch::new(now)),
            sources: Arc::default(),
            source_limiter: Arc::default(),
            comparison: Comparison::default(),
        });
        pool.comparison.set_enabled(degrades);
        pool.fallback.configure(pool.settings.load().fallback.as_ref());
        let actor = Actor::new(Arc::clone(&pool), state, publish, recheck);
        tasks.spawn_to_completion(actor.run(inbox, tasks.end.clone()));
        let serving = Arc::clone(&pool);
        tasks.spawn(async move {
            let (name, changed) = (&serving.name, &serving.changed);
            let serve = serving.intake.run(name, "connections", changed);
            let serve_handshakes = serving.handshakes.run(name, "handshakes", changed);
            let report_usage = serving.source_limiter.run(changed);
            let compare = serving.comparison.run(serving.events());
            let wake = serving.run_turns();
            let fall_back = serving.fallback.run(&serving);
            let watch = Box::pin(serving.run_late_answers());
            tokio::join!(serve, serve_handshakes, report_usage, compare, wake, fall_back, watch);
        });
        let releasing = Arc::clone(&pool);
        tasks.spawn(async move {
            let (outage, snapshot) = (releasing.outage.subscribe(), releasing.snapshot());
            releasing.outage_queue.run(outage, snapshot, || releasing.settings().join_rate).await;
        });
        pool
    }

    /// Leases a port for a connection to an endpoint at the address `to`, on the least used of the
    /// `sources` that have one. `None`: the kernel chooses the source.
    pub fn lease(
        &self,
        endpoint: EndpointId,
        to: SocketAddr,
        sources: &[IpAddr],
    ) -> Result<Option<Lease>, PortsUsedUp> {
        self.sources.take(endpoint, to, sources, || self.picker.lock().established_at(endpoint))
    }

    /// A connect has found no local port, so [`Pool::lease`] avoids that pair for a moment.
    pub fn record_used_up(&self, pair: AddressPair) {
        self.sources.record_used_up(pair);
    }

    /// The local ports towards an endpoint, if each source address has `ports`.
    pub fn port_usage(&self, report: &EndpointReport, ports: u32) -> PortUsage {
        let to = self.dual_stack.current(report.view.id());
        PortUsage { used: report.traffic.own, all: self.settings.load().ports_towards(to, ports) }
    }

    /// The name in the configuration.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The current settings.
    pub fn settings(&self) -> Arc<Settings> {
        self.settings.load_full()
    }

    /// Applies the settings of a reload. Existing connections stay, even above the new limits. The
    /// name does not change.
    pub fn reconfigure(&self, settings: Settings, thresholds: Thresholds) {
        // The pattern has no `..`, so that a new setting does not compile until a reload handles
        // it.
        let Settings {
            admission,
            ref fallback,
            ref outlier,
            proxy_protocol,
            ref transport,
            // In `picker_settings` or `state_settings`, or read at each use.
            name: _,
            policy: _,
            affinity: _,
            is_affinity_strict: _,
            connect_timeout: _,
            connack_timeout: _,
            attempts_max: _,
            max_connections: _,
            pending_max: _,
            join_rate: _,
            on_down: _,
            on_down_grace: _,
            empty_vanished_after: _,
            empty_evacuating_after: _,
            empty_cut_off_after: _,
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
        let before = self.settings();
        if before.proxy_protocol != proxy_protocol || before.transport != *transport {
            self.service.lock().record_change();
        }
        self.settings.store(Arc::new(settings));
        self.wake_all_waiting();
    }

    /// Waits until `admission` admits the client; returns at once without a budget. Fails if that
    /// would take longer than `max_wait`. Cancel-safe. `sleep` is the caller's timer.
    pub async fn admit<S: Future<Output = ()>>(
        &self,
        client: IpAddr,
        client_id: impl FnOnce() -> Option<Box<str>>,
        sleep: impl FnOnce(Duration) -> S,
    ) -> Result<(), Overloaded> {
        self.intake.enter(client, client_id, sleep).await
    }

    /// Waits until the budget of TLS handshakes admits the client; returns at once without such a
    /// budget. Fails if that would take longer than `max_wait`. Cancel-safe. `sleep` is the
    /// caller's timer.
    pub async fn admit_handshake<S: Future<Output = ()>>(
        &self,
        client: IpAddr,
        sleep: impl FnOnce(Duration) -> S,
    ) -> Result<(), Overloaded> {
        self.handshakes.enter(client, || None, sleep).await
    }

    /// How fast `admission` now allows planned closes. `None`: there is no budget.
    pub fn close_rates(&self, rule: QueueRule) -> Option<CloseRates> {
        Some(CloseRates {
            connects: self.intake.close_rate(rule)?,
            handshakes: self.handshakes.close_rate(rule),
        })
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

    /// Remembers a disconnected client that a broker had accepted: when it reconnects, it has
    /// priority over new clients.
    pub fn remember(&self, client: IpAddr, client_id: Option<&str>) {
        self.intake.remember(client, client_id);
        self.handshakes.remember(client, None);
        self.served.lock().record_departure(client, client_id, tidegate_runtime::clock::now());
    }

    /// Number of clients that wait for a budget, and of those refused since the start. `None`:
    /// there is no budget.
    pub fn intake_counts(&self) -> Option<(u32, u64)> {
        let (waiting, refused) = self.intake.counts()?;
        let (handshakes_waiting, handshakes_refused) = self.handshakes.counts().unwrap_or_default();
        Some((waiting + handshakes_waiting, refused + handshakes_refused))
    }

    /// The queue for events of discovery, health, cluster and operators. It holds 1024; senders
    /// wait when it is full.
    pub fn events(&self) -> mpsc::Sender<PoolEvent> {
        self.events.clone()
    }

    /// Whether [`EndpointSnapshot::may_lose_clients`] holds for any endpoint. Unlike the snapshot,
    /// it does not change with each latency.
    pub fn may_lose_clients(&self) -> watch::Receiver<bool> {
        self.may_lose_clients.subscribe()
    }

    /// The published snapshot.
    pub fn snapshot(&self) -> watch::Receiver<Arc<PoolSnapshot>> {
        self.snapshot.clone()
    }

    /// The limits per source of clients.
    pub const fn source_limiter(&self) -> &Arc<SourceLimiter> {
        &self.source_limiter
    }

    /// A report on each endpoint, sorted by endpoint, including those on which only other members
    /// have connections.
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

    /// The endpoints at which this instance counts a connection, which may be held or still wait
    /// for its CONNACK.
    pub fn used_endpoints(&self) -> BTreeSet<EndpointId> {
        let mut traffic = Vec::new();
        self.picker.lock().traffic(&mut traffic);
        traffic.iter().filter(|counted| counted.own > 0).map(|counted| counted.id).collect()
    }

    /// The records of the other members, as the choice of an endpoint uses them.
    pub fn peers(&self) -> Vec<PeerCounts> {
        self.picker.lock().peers().cloned().collect()
    }

    /// Failures and passed trials that the actor did not receive because its queue was full. The
    /// picker's counts include them.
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
}

impl fmt::Debug for Pool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool").field("name", &self.name).finish_non_exhaustive()
    }
}

fn picker_settings(settings: &Settings) -> PickerSettings {
    PickerSettings {
        zone: settings.preferring_zones().and_then(Zones::preferred),
        policy: settings.policy,
        affinity: settings.affinity,
        is_affinity_strict: settings.is_affinity_strict,
        max_connections: settings.max_connections,
        pending_max: settings.pending_max,
        join_rate: settings.join_rate,
    }
}

fn state_settings(settings: &Settings, thresholds: Thresholds) -> PoolStateSettings {
    PoolStateSettings {
        name: settings.name.clone(),
        thresholds,
        outlier: settings.outlier,
        is_affinity_strict: settings.is_affinity_strict,
    }
}

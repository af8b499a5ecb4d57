//! The task that evaluates a pool's events. It alone writes the snapshot and the endpoints'
//! eligibility.

use super::Pool;
use std::sync::Arc;
use std::time::Instant;
use tidegate_runtime::timers;
use tidegate_tier::balance::EndpointTraffic;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::{ConnectFailure, PoolEvent, without_settings_hints};
use tidegate_tier::health::pool_state::{
    Effects, Notice, PoolState, PoolStateSettings, Transition,
};
use tidegate_tier::health::service::SettingsProof;
use tidegate_tier::health::snapshot::{EndpointSnapshot, EndpointState, PoolSnapshot};
use tidegate_tier::joining::outage::OutageWatch;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

/// How many events are applied before timers and cancellation are checked again.
const BATCH_MAX: usize = 128;

pub(super) struct Actor {
    pool: Arc<Pool>,
    state: PoolState,
    publish: watch::Sender<Arc<PoolSnapshot>>,
    recheck: mpsc::Sender<EndpointId>,
    traffic: Vec<EndpointTraffic>,
    /// When an unanswered CONNECT becomes overdue.
    review_at: Option<Instant>,
    settings_rx: watch::Receiver<PoolStateSettings>,
    outage: OutageWatch,
}

impl Actor {
    pub(super) fn new(
        pool: Arc<Pool>,
        state: PoolState,
        publish: watch::Sender<Arc<PoolSnapshot>>,
        recheck: mpsc::Sender<EndpointId>,
    ) -> Self {
        // Subscribed here and not in the task, so that a change before its first step is not
        // missed.
        let settings_rx = pool.settings_tx.subscribe();
        Self {
            pool,
            state,
            publish,
            recheck,
            traffic: Vec::new(),
            review_at: None,
            settings_rx,
            outage: OutageWatch::default(),
        }
    }

    pub(super) async fn run(
        mut self,
        mut inbox: mpsc::Receiver<PoolEvent>,
        cancel: CancellationToken,
    ) {
        loop {
            let timer = self.state.next_timer().into_iter().chain(self.review_at).min();
            // Cancellation first, then timers, so that a stream of events cannot delay them.
            tokio::select! {
                biased;
                () = cancel.cancelled() => return,
                () = at(timer) => self.tick(),
                () = self.pool.traffic_changed.notified() => self.tick(),
                // The handle holds the senders, so both channels outlive the task.
                Ok(()) = self.settings_rx.changed() => {
                    let settings = self.settings_rx.borrow_and_update().clone();
                    self.state.configure(settings);
                    self.update_picker();
                    self.tick();
                }
                Some(event) = inbox.recv() => self.apply(event, &mut inbox),
            }
        }
    }

    /// Applies an event and those queued behind it, then evaluates the pool once. When a thousand
    /// endpoints come or go at once, every probe changes something.
    fn apply(&mut self, first: PoolEvent, inbox: &mut mpsc::Receiver<PoolEvent>) {
        let mut has_changed = false;
        let waiting = std::iter::from_fn(|| inbox.try_recv().ok());
        for event in std::iter::once(first).chain(waiting).take(BATCH_MAX) {
            match event {
                PoolEvent::Probed(id, result) => {
                    has_changed |= self.state.probed(id, result, tidegate_runtime::clock::now());
                }
                PoolEvent::ProbedByPeers(id, result) => {
                    has_changed |=
                        self.state.probed_by_peers(id, result, tidegate_runtime::clock::now());
                }
                event => {
                    // This evaluates the whole pool.
                    self.evaluate(event);
                    has_changed = false;
                }
            }
        }
        if has_changed {
            self.tick();
        }
    }

    fn evaluate(&mut self, event: PoolEvent) {
        let now = self.read_traffic();
        let effects = self.state.apply(event, &self.traffic, now);
        self.apply_effects(effects);
    }

    fn tick(&mut self) {
        let now = self.read_traffic();
        let effects = self.state.tick(&self.traffic, now);
        self.apply_effects(effects);
    }

    fn read_traffic(&mut self) -> Instant {
        self.traffic.clear();
        let now = tokio::time::Instant::now().into_std();
        let mut picker = self.pool.picker.lock();
        self.review_at = picker.review_silence(now);
        picker.traffic(&mut self.traffic);
        now
    }

    fn apply_effects(&mut self, effects: Effects) {
        if let Some(endpoint) = effects.drain_refused {
            tidegate_runtime::warn!(pool = self.pool.name(), %endpoint, "drain not stored: too many drains");
        }
        for endpoint in effects.ejected {
            self.pool.picker.lock().count_ejection(endpoint);
        }
        if effects.changed {
            // The picker first, so that it already follows the snapshot that others read.
            self.update_picker();
            self.publish_snapshot();
            self.pool.changed().notify_one();
            self.pool.wake_all_waiting();
        }
        for transition in &effects.transitions {
            self.log_transition(transition);
        }
        for notice in effects.notices {
            self.handle_notice(notice);
        }
        for endpoint in effects.recheck {
            if self.recheck.try_send(endpoint).is_err() {
                tidegate_runtime::debug!(pool = self.pool.name(), %endpoint, "probe queue full: waiting for the regular probe");
            }
        }
    }

    fn publish_snapshot(&mut self) {
        let snapshot = self.state.snapshot();
        self.pool.departures.lock().observe(&snapshot, tidegate_runtime::clock::now());
        self.pool.stops.lock().observe(&snapshot, tidegate_runtime::clock::now());
        let may_lose = snapshot.endpoints.iter().any(EndpointSnapshot::may_lose_clients);
        let wait = self.outage.observe(&snapshot, tidegate_runtime::clock::now());
        self.publish.send_replace(Arc::new(snapshot));
        self.pool.outage.send_if_modified(|held| std::mem::replace(held, wait) != wait);
        self.pool
            .may_lose_clients
            .send_if_modified(|held| std::mem::replace(held, may_lose) != may_lose);
    }

    fn update_picker(&self) {
        let listings = self.state.listings();
        self.pool.picker.lock().set_endpoints(&listings);
        self.pool.prepare_for_claims();
    }

    fn log_transition(&self, transition: &Transition) {
        // Do not report that a new endpoint is unproven: the result of its first probe follows at
        // once.
        if transition.from.is_none() && transition.to == Some(EndpointState::Unproven) {
            return;
        }
        let label = |state: Option<EndpointState>| state.map_or("none", EndpointState::label);
        tidegate_runtime::info!(
            pool = self.pool.name(),
            endpoint = %transition.endpoint,
            from = label(transition.from),
            to = label(transition.to),
            why = transition.why,
            "broker state changed"
        );
    }

    /// The likely cause of a failure, for the log. Hints at the PROXY header or TLS are left out if
    /// the broker serves clients with the present settings, because those cannot be the cause.
    /// Without an `endpoint`, any broker of the pool counts.
    fn hint(&self, endpoint: Option<EndpointId>, failure: ConnectFailure) -> String {
        let has_clients = self.pool.report().iter().any(|one| {
            endpoint.is_none_or(|id| id == one.view.id()) && one.traffic.own > one.traffic.pending
        });
        if has_clients && self.pool.settings_proof() == SettingsProof::Accepted {
            without_settings_hints(failure.hint())
        } else {
            failure.hint().to_owned()
        }
    }

    fn handle_notice(&self, notice: Notice) {
        let pool = self.pool.name();
        match notice {
            Notice::NoClientConnects { endpoint: None, last, .. } => {
                let now = tokio::time::Instant::now().into_std();
                *self.pool.blocked.lock() = Some((now, last));
            }
            Notice::ClientsConnectAgain { endpoint: None } => *self.pool.blocked.lock() = None,
            _ => {}
        }
        let of = |endpoint: Option<EndpointId>| endpoint.map(tidegate_runtime::log::display);
        match notice {
            Notice::NothingEligible(endpoints) => tidegate_runtime::warn!(
                pool,
                endpoints,
                "no broker takes new connections, clients wait or are refused; `tidegate pools` shows why"
            ),
            Notice::LastResort(endpoints) => tidegate_runtime::warn!(
                pool,
                endpoints,
                "no healthy broker, clients are sent to brokers of last resort; `tidegate pools` shows why"
            ),
            Notice::EligibleAgain => {
                tidegate_runtime::info!(pool, "a broker takes new connections again");
            }
            Notice::NoClientConnects { endpoint, attempts, last } => tidegate_runtime::warn!(
                pool,
                endpoint = of(endpoint),
                attempts,
                last = last.to_string(),
                hint = self.hint(endpoint, last),
                "no client gets through: all attempts since the last success failed"
            ),
            Notice::ClientsConnectAgain { endpoint } => {
                tidegate_runtime::info!(pool, endpoint = of(endpoint), "clients can connect again");
            }
        }
    }
}

async fn at(timer: Option<Instant>) {
    match timer {
        Some(instant) => timers::sleep_until(instant).await,
        None => std::future::pending().await,
    }
}

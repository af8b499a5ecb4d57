//! One task per pool that runs a checker for each endpoint.
//!
//! It follows the pool's snapshot and, when members share the probing, the set of probers. Reading
//! order: [`ProbeManager`], `Probes::reconcile`, then `checker.rs`.

use super::Settings;
use super::checker::Checker;
use super::pace::ProbePace;
use super::prober::{NetworkProber, Prober, VirtualProber};
use super::stats::ProbeStats;
use crate::api_checks::{ApiChecks, ApiQuestions};
use std::collections::BTreeMap;
use std::sync::Arc;
use tidegate_runtime::dual_stack::DualStack;
use tidegate_runtime::tasks::Tasks;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::PoolEvent;
use tidegate_tier::health::probe_sharing::{ProberSet, endpoint_key};
use tidegate_tier::health::snapshot::{EndpointSnapshot, EndpointState, PoolSnapshot};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::DropGuard;

/// The inputs and outputs of one pool's checkers.
#[derive(Debug)]
pub struct ProbeManager {
    /// The pool's name.
    pub pool: String,
    /// A change restarts all checkers.
    pub settings: watch::Receiver<Settings>,
    /// The pool's published snapshot. All checkers end when its sender is dropped.
    pub snapshot: watch::Receiver<Arc<PoolSnapshot>>,
    /// The pool's queue.
    pub events: mpsc::Sender<PoolEvent>,
    /// The endpoints that have several addresses.
    pub dual_stack: DualStack,
    /// Endpoints to probe now, because a client failed there or a peer reports it down. Senders
    /// may drop requests when the queue is full: an endpoint is probed at most every
    /// `fast_interval` / 5 anyway.
    pub recheck: mpsc::Receiver<EndpointId>,
    /// Brokers of which clients have to know whether their API is open.
    pub api_checks: Arc<ApiChecks>,
    /// Which member probes which endpoint, when members share the probing; `None`: this one probes
    /// all.
    pub shared: watch::Receiver<Option<ProberSet>>,
    /// Seed of the jitter, different on each instance.
    pub seed: u64,
}

impl ProbeManager {
    /// Starts the checkers and returns their metrics. They end with `tasks`. `stand_in` replaces
    /// the network.
    pub fn spawn(self, stand_in: Option<VirtualProber>, tasks: &Tasks) -> Arc<ProbeStats> {
        if let Some(prober) = stand_in {
            return self.spawn_with(move |_| prober.clone(), tasks);
        }
        let (pool, dual_stack) = (self.pool.clone(), self.dual_stack.clone());
        let prober = move |settings: &Settings| NetworkProber {
            pool: pool.clone(),
            settings: settings.clone(),
            dual_stack: dual_stack.clone(),
            missing_paths: parking_lot::Mutex::default(),
        };
        self.spawn_with(prober, tasks)
    }

    fn spawn_with<P: Prober>(
        self,
        make: impl Fn(&Settings) -> P + Send + 'static,
        tasks: &Tasks,
    ) -> Arc<ProbeStats> {
        let stats = Arc::new(ProbeStats::new(self.pool.clone()));
        let initial = Arc::new(make(&self.settings.borrow()));
        let probes = Probes {
            manager: self,
            make,
            prober: initial,
            stats: Arc::clone(&stats),
            tasks: tasks.clone(),
            checkers: BTreeMap::new(),
            api_checked_at: None,
        };
        // Checkers end with `probes`, which holds their guards.
        tasks.spawn(probes.follow());
        stats
    }
}

struct Probes<P, F> {
    manager: ProbeManager,
    make: F,
    prober: Arc<P>,
    stats: Arc<ProbeStats>,
    tasks: Tasks,
    checkers: BTreeMap<EndpointId, CheckerHandle>,
    api_checked_at: Option<Instant>,
}

struct CheckerHandle {
    /// The name from discovery. It is part of the probe, so a new name needs a new checker.
    name: String,
    /// Whether discovery no longer listed the broker. One that comes back needs a probe at once,
    /// so it gets a new checker.
    is_vanished: bool,
    recheck: Arc<Notify>,
    _end: DropGuard,
}

impl<P: Prober, F: Fn(&Settings) -> P> Probes<P, F> {
    async fn follow(mut self) {
        loop {
            self.reconcile();
            tokio::select! {
                biased;
                changed = self.manager.snapshot.changed() => if changed.is_err() { return },
                // The other branches are disabled when their senders are dropped.
                Ok(()) = self.manager.shared.changed() => {}
                Ok(()) = self.manager.settings.changed() => self.restart(),
                Some(endpoint) = self.manager.recheck.recv() => self.recheck(endpoint),
                questions = self.manager.api_checks.take(&mut self.api_checked_at) => {
                    self.check_apis(questions);
                }
            }
        }
    }

    fn check_apis(&self, questions: ApiQuestions) {
        for (endpoint, answer) in questions {
            let prober = Arc::clone(&self.prober);
            self.tasks.spawn(async move {
                answer.send_replace(prober.is_api_closed(endpoint).await);
            });
        }
    }

    /// Ignores an endpoint without a checker here: it is new, vanished or probed by another member.
    fn recheck(&self, endpoint: EndpointId) {
        if let Some(handle) = self.checkers.get(&endpoint) {
            handle.recheck.notify_one();
        }
    }

    fn restart(&mut self) {
        self.prober = Arc::new((self.make)(&self.manager.settings.borrow_and_update()));
        self.checkers.clear();
    }

    fn reconcile(&mut self) {
        let snapshot = Arc::clone(&self.manager.snapshot.borrow_and_update());
        let probers = self.manager.shared.borrow_and_update().clone();
        // Kubernetes takes an evacuated pod out of DNS. Only members with connections there still
        // know it, so they share no probes.
        let sees_evacuations = self.manager.settings.borrow().probe.sees_evacuations();
        let is_wanted = |view: &&EndpointSnapshot| match view.state {
            EndpointState::Vanished => sees_evacuations,
            _ => probers.as_ref().is_none_or(|set| set.probes(view.id())),
        };
        let wanted: BTreeMap<_, _> =
            snapshot.endpoints.iter().filter(is_wanted).map(|view| (view.id(), view)).collect();
        self.checkers.retain(|id, handle| {
            wanted.get(id).is_some_and(|view| {
                view.target.name == handle.name
                    && (view.state == EndpointState::Vanished) == handle.is_vanished
            })
        });
        for (id, view) in wanted {
            if !self.checkers.contains_key(&id) {
                let handle = self.start(view);
                self.checkers.insert(id, handle);
            }
        }
        // The snapshot is sorted by id.
        self.stats.retain(|id| {
            snapshot.endpoints.binary_search_by_key(&id, |view| view.target.id).is_ok()
        });
    }

    fn start(&self, view: &EndpointSnapshot) -> CheckerHandle {
        let target = &view.target;
        let cancel = self.tasks.end.child_token();
        let recheck = Arc::new(Notify::new());
        let seed = self.manager.seed ^ endpoint_key(target.id);
        let settings = self.manager.settings.borrow();
        let is_new = view.state == EndpointState::Unproven;
        let checker = Checker {
            pool: self.manager.pool.clone(),
            target: target.clone(),
            prober: Arc::clone(&self.prober),
            timeout: settings.timeout,
            first_timeout: settings.first_timeout.filter(|_| is_new),
            pace: ProbePace::new(&settings, fastrand::Rng::with_seed(seed)),
            events: self.manager.events.clone(),
            recheck: Arc::clone(&recheck),
            stats: Arc::clone(&self.stats),
        };
        self.tasks.spawn_to_completion(checker.run(cancel.clone()));
        CheckerHandle {
            name: target.name.clone(),
            is_vanished: view.state == EndpointState::Vanished,
            recheck,
            _end: cancel.drop_guard(),
        }
    }
}

#[cfg(test)]
#[path = "probe_manager_tests.rs"]
mod tests;

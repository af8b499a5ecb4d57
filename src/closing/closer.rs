//! The table of jobs, and the task that runs it.

use super::admission::AdmissionLimits;
use super::level::LevelTimer;
use super::removed_pool::RemovedPools;
use super::selection::{
    AnnouncedCloses, NextBatch, SelectedConnection, Selection, Selector, is_being_emptied,
};
use crate::running::active_config::ConfigReceiver;
use crate::running::listeners::ActiveListeners;
use crate::running::pool_set::PoolSet;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_api::member_request::MemberRequest;
use tidegate_brokers::pool::Pool;
use tidegate_relay::goodbye::Goodbyes;
use tidegate_relay::relay::WorkerSlot;
use tidegate_relay::relay::records::Keepers;
use tidegate_runtime::clock::now;
use tidegate_runtime::tasks::Tasks;
use tidegate_tier::closing::admission::AdmissionRule;
use tidegate_tier::closing::down::AskedHosts;
use tidegate_tier::closing::job::{JobCause, JobKey, JobPace, JobPhase, JobProgress, JobVerdict};
use tidegate_tier::closing::rate::PeerJobs;
use tidegate_tier::closing::table::{JobRequest, JobTable, STEP};
use tidegate_tier::closing::unread::UnreadCloses;
use tokio::sync::Notify;

/// How often an instance without jobs checks for brokers that are down or have vanished, fallbacks
/// that end, and removed pools. While it has none of those, it sleeps.
const IDLE_STEP: Duration = Duration::from_millis(250);

/// Decides the phase of a job in each step, under the lock of the table.
pub(super) type Until = Box<dyn FnMut(&JobProgress) -> JobVerdict + Send>;

/// What a cause submits.
pub(super) struct CloseJob {
    pub(super) key: JobKey,
    pub(super) selection: Selection,
    pub(super) pace: JobPace,
    pub(super) admission: AdmissionRule,
    pub(super) until: Until,
}

/// The part of a job that the table keeps for the closer.
pub(super) struct JobRule {
    until: Until,
    /// For [`Selection::Repeated`].
    selector: Option<Arc<Selector>>,
    /// For [`Selection::Batches`] and [`Selection::Watched`].
    next_batch: Option<Arc<Mutex<NextBatch>>>,
}

/// Runs the jobs that close connections on purpose. Jobs may be submitted from any thread.
pub(crate) struct Closer {
    pub(super) worker_slots: Arc<[WorkerSlot]>,
    pub(super) pools: PoolSet,
    pub(super) listeners: ActiveListeners,
    pub(super) active_config: ConfigReceiver,
    pub(crate) goodbyes: Arc<Goodbyes>,
    pub(crate) keepers: Keepers,
    /// The tasks of the closer's own thread. On the control thread, a visit of a million
    /// connections would take longer than the pause between two heartbeats.
    pub(crate) tasks: Tasks,
    /// Locked before any registry. The admin thread reads it, so no connections are visited under
    /// it.
    pub(super) table: Mutex<JobTable<SelectedConnection, JobRule>>,
    /// No other lock is taken under it.
    pub(super) unread: Mutex<UnreadCloses>,
    /// The requests behind the operators' jobs. No other lock is taken under it.
    pub(super) orders: Mutex<BTreeMap<JobKey, (MemberRequest, Instant)>>,
    submitted: Notify,
}

/// Ends a job when no member has a connection left for it.
pub(super) fn until_finished() -> Until {
    Box::new(|progress| JobPhase::closing_while(!progress.is_finished).into())
}

/// Keeps a job until it is cancelled.
pub(super) fn until_cancelled() -> Until {
    Box::new(|_| JobPhase::Closing.into())
}

impl Closer {
    pub(crate) fn new(
        (worker_slots, keepers): (Arc<[WorkerSlot]>, Keepers),
        pools: PoolSet,
        listeners: ActiveListeners,
        active_config: ConfigReceiver,
        goodbyes: Arc<Goodbyes>,
        tasks: Tasks,
    ) -> Self {
        let table = Mutex::new(JobTable::new(fastrand::u64(..)));
        Self {
            worker_slots,
            pools,
            listeners,
            active_config,
            goodbyes,
            keepers,
            orders: Mutex::default(),
            tasks,
            table,
            unread: Mutex::default(),
            submitted: Notify::new(),
        }
    }

    /// Watches for causes of jobs, and runs the jobs step by step. Never returns.
    pub(crate) async fn run(self: Arc<Self>) {
        let (mut removed_pools, mut level_timer) = (RemovedPools::default(), LevelTimer::new());
        let mut logged_obstacles = BTreeMap::new();
        let mut asked_hosts = AskedHosts::default();
        let mut announced = AnnouncedCloses::default();
        let (mut select_at, mut selected_for) = (now(), None);
        let mut retirements = BTreeMap::new();
        loop {
            let wakeup = self.wakeup_if_calm();
            self.record_returns();
            // Close the announced connections before selecting, so that no job selects them again.
            self.close_announced(&mut announced);
            if now() >= select_at {
                selected_for = self.keepers.arrivals();
                self.select_again();
                select_at = now() + self.selection_interval();
            }
            self.watch_endpoints(&mut asked_hosts);
            self.watch_vanished(&mut logged_obstacles);
            self.watch_unfit();
            self.watch_fallbacks();
            self.watch_removed_pools(&mut removed_pools);
            self.watch_levels(&mut level_timer).await;
            self.watch_keepers(&mut retirements);
            let has_unseen = selected_for.is_none() || selected_for != self.keepers.arrivals();
            let has_jobs = self.step(&mut announced, has_unseen);
            let is_idle = !has_jobs && announced.is_empty() && asked_hosts.is_empty();
            let wakeup = wakeup.filter(|_| is_idle);
            let pause = async {
                tokio::time::sleep(if has_jobs { STEP } else { IDLE_STEP }).await;
                if let Some(wakeup) = wakeup {
                    wakeup.await;
                }
            };
            tokio::select! {
                biased;
                _either = tokio::time::timeout(level_timer.due_in(), pause) => {}
                () = self.submitted.notified() => {}
            }
        }
    }

    /// Passes the clients that have come back to their jobs. Call it before any job is submitted,
    /// because returns that arrived during a sleep belong to jobs that have ended.
    pub(super) fn record_returns(&self) {
        for outcome in self.goodbyes.returns.take_moves() {
            self.table.lock().record_return(outcome);
        }
    }

    /// Closes what is due. Returns whether there are jobs. `has_unseen`: connections of an old
    /// process may arrive after the last selection, so no job that repeats it is finished.
    fn step(&self, announced: &mut AnnouncedCloses, has_unseen: bool) -> bool {
        self.select_batches();
        let hold_share = self.goodbyes.holds.share();
        let mut table = self.table.lock();
        let has_jobs = table.iter().next().is_some();
        if has_jobs {
            let (peers, now) = (self.peers(), now());
            table.review(&peers, now, |rule, progress| {
                let is_finished = progress.is_finished && !(has_unseen && rule.selector.is_some());
                (rule.until)(&JobProgress { is_finished, ..*progress })
            });
            let limits = AdmissionLimits::new(self.pools.now(), &self.listeners, Pool::close_rates);
            table.close_due(
                &peers,
                hold_share,
                now,
                |cause, connection| limits.close_rate(cause, &connection.chosen),
                |key, connection, brake| {
                    if brake.is_some() || key.cause == JobCause::Empty {
                        self.announce(key, connection, brake, announced)
                    } else {
                        // A connection that two jobs have chosen takes one turn of the rate.
                        !is_being_emptied(announced, &connection)
                            && self.close(key.cause, &connection)
                    }
                },
            );
        }
        self.pools.jobs().publish(table.reports().collect());
        has_jobs
    }

    /// Repeats the selections that are to be repeated.
    fn select_again(&self) {
        let table = self.table.lock();
        let selectors =
            table.iter().filter_map(|(key, job)| Some((key.clone(), job.rule.selector.clone()?)));
        let selectors: BTreeMap<_, _> = selectors.collect();
        drop(table);
        let jobs: Vec<_> = selectors.values().map(|own| &**own).collect();
        let mut selected: BTreeMap<_, _> = selectors.keys().zip(self.select_each(&jobs)).collect();
        for (key, job) in self.table.lock().iter_mut() {
            // The job may have been replaced since.
            if let Some(connections) = selected.get_mut(key)
                && job.rule.selector.as_ref().is_some_and(|own| Arc::ptr_eq(own, &selectors[key]))
            {
                std::mem::swap(&mut job.connections, connections);
            }
        }
    }

    /// Gives the jobs their next batches.
    fn select_batches(&self) {
        let table = self.table.lock();
        let all: Vec<_> = table.iter().filter_map(|(_, job)| job.rule.next_batch.clone()).collect();
        drop(table);
        for next_batch in all {
            let Some(mut batch) = next_batch.lock()(self) else {
                continue;
            };
            // The job may have been replaced or cancelled since.
            let is_same = |own: &Arc<_>| Arc::ptr_eq(own, &next_batch);
            for (_, job) in self.table.lock().iter_mut() {
                if job.rule.next_batch.as_ref().is_some_and(is_same) {
                    std::mem::swap(&mut job.connections, &mut batch);
                }
            }
        }
    }

    /// Starts a job, or replaces the one with its key. Returns how many connections it has selected
    /// on this instance.
    pub(super) fn submit(&self, job: CloseJob) -> usize {
        self.submit_all(vec![job])
    }

    /// Submits several jobs with one visit of the connections.
    pub(super) fn submit_all(&self, jobs: Vec<CloseJob>) -> usize {
        let repeated = jobs.iter().filter_map(|job| match &job.selection {
            Selection::Repeated(selector) => Some(selector),
            Selection::Once(_) | Selection::Batches(_) | Selection::Watched(..) => None,
        });
        let mut selected = self.select_each(&repeated.collect::<Vec<_>>()).into_iter();
        let peers = self.peers();
        let mut count = 0;
        for CloseJob { key, selection, pace, admission, until } in jobs {
            let mut rule = JobRule { until, selector: None, next_batch: None };
            let connections = match selection {
                Selection::Once(connections) => connections,
                Selection::Repeated(selector) => {
                    rule.selector = Some(Arc::new(selector));
                    selected.next().unwrap_or_default()
                }
                Selection::Batches(next_batch) => {
                    rule.next_batch = Some(Arc::new(Mutex::new(next_batch)));
                    VecDeque::new()
                }
                Selection::Watched(connections, watch) => {
                    rule.next_batch = Some(Arc::new(Mutex::new(watch)));
                    connections
                }
            };
            count += connections.len();
            let followed = connections.iter().take_while(|_| key.cause.is_optional());
            let sources = followed.filter_map(|one| one.chosen.broker_key()).collect();
            let tag = key.tag();
            // The time is read under the lock, so that it is not before the last step.
            let mut table = self.table.lock();
            table.submit(JobRequest { key, pace, admission, connections, rule }, &peers, now());
            table.set_sources(tag, sources);
            drop(table);
            self.submitted.notify_one();
        }
        count
    }

    /// Ends a job. Returns how many connections it has closed.
    pub(super) fn cancel(&self, key: &JobKey) -> usize {
        self.table.lock().cancel(key).map_or(0, |job| job.closed())
    }

    pub(super) fn has_job(&self, key: &JobKey) -> bool {
        self.table.lock().get(key).is_some()
    }

    pub(super) fn peers(&self) -> PeerJobs {
        self.pools.jobs().view().map(|view| PeerJobs::of(&view)).unwrap_or_default()
    }

    /// The rate that an operator has given, or `drain.rate`.
    pub(super) fn rate(&self, given: Option<u32>) -> u32 {
        given.unwrap_or_else(|| self.active_config.borrow().config.drain.rate)
    }
}

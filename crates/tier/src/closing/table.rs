//! The jobs of one member, and how many connections each of them closes in a step.
//!
//! The table owns the connections that a job has selected, so a job that ends leaves nothing
//! behind.

use super::admission::{AdmissionRule, CloseAllowance, shown_rate};
use super::brake::{BrakePause, MoveBrake};
use super::empty::JobReturns;
use super::job::{JobCause, JobKey, JobPace, JobPhase, JobProgress, JobVerdict};
use super::rate::{JobReport, PeerJobs};
use super::schedule::CloseSchedule;
use crate::wills::WillKey;
use crate::wills::table::{MOVE_TIME, MoveOutcome};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

/// Call [`JobTable::review`] and [`JobTable::close_due`] this often while there are jobs.
pub const STEP: Duration = Duration::from_millis(100);

/// The longest time that one step accounts for, so that a member that has stalled does not close a
/// burst of connections.
const STEP_MAX: Duration = Duration::from_millis(250);

/// A request reaches all members, and their reports come back, within this time.
const NEWS_TIME: Duration = Duration::from_millis(500);

/// How often the number of held wills in a report may change.
const HELD_INTERVAL: Duration = Duration::from_millis(500);

/// The pause between two closes in [`JobPhase::Trial`]. In that phase a job closes one connection
/// at a time, until a client that reconnects has shown that a recovering broker accepts clients.
const TRIAL_INTERVAL: Duration = Duration::from_secs(2);

/// A request to close connections of type `C`. `R` is the caller's rule for its phases.
#[derive(Debug)]
pub struct JobRequest<C, R> {
    /// Identifies the job.
    pub key: JobKey,
    /// How fast the job closes connections.
    pub pace: JobPace,
    /// Whether the job slows down for `admission`.
    pub admission: AdmissionRule,
    /// The connections to close, in the order of closing.
    pub connections: VecDeque<C>,
    /// The caller's rule for the phases of the job, which is passed back to it in each step.
    pub rule: R,
}

/// A job in the table.
#[derive(Debug)]
pub struct Job<C, R> {
    /// The connections that are left. The caller may replace them.
    pub connections: VecDeque<C>,
    /// The caller's rule.
    pub rule: R,
    pace: JobPace,
    rate: u32,
    admission: AdmissionRule,
    allowance: CloseAllowance,
    /// The rate over the tier that `admission` has allowed for the job's latest connection.
    admitted_rate: f64,
    phase: JobPhase,
    since: Instant,
    closed: usize,
    closed_at: Option<Instant>,
    stepped_at: Option<Instant>,
    /// The part of a connection that earlier steps have left over.
    credit: f64,
    schedule: Option<CloseSchedule>,
    held: i32,
    held_at: Instant,
    pause: Option<BrakePause>,
}

impl<C, R> Job<C, R> {
    /// The job's rate over the tier, in closes per second.
    pub const fn rate(&self) -> u32 {
        self.rate
    }

    /// The job's rate over the tier, or less while `admission` slows it.
    pub fn current_rate(&self) -> u32 {
        self.rate.min(shown_rate(self.admitted_rate))
    }

    /// The result of the last review.
    pub const fn phase(&self) -> JobPhase {
        if self.pause.is_some() { JobPhase::Paused } else { self.phase }
    }

    /// Why the job is paused.
    pub const fn pause(&self) -> Option<BrakePause> {
        self.pause
    }

    /// When the job was first requested.
    pub const fn since(&self) -> Instant {
        self.since
    }

    /// Connections that the job has closed.
    pub const fn closed(&self) -> usize {
        self.closed
    }

    fn is_new(&self, now: Instant) -> bool {
        now < self.since + NEWS_TIME
    }

    fn is_closing(&self) -> bool {
        matches!(self.phase, JobPhase::Closing | JobPhase::Trial) && !self.connections.is_empty()
    }

    fn brake<'b>(
        &self,
        key: &JobKey,
        brakes: &'b mut BTreeMap<u32, MoveBrake>,
    ) -> Option<&'b mut MoveBrake> {
        matches!(self.pace, JobPace::Braked(_)).then(|| brakes.get_mut(&key.tag())).flatten()
    }

    /// How many connections are due. `share`: what this member may close per second.
    fn due(&mut self, share: f64, now: Instant) -> usize {
        let step = self.stepped_at.replace(now).map_or(STEP, |at| now.duration_since(at));
        let left = self.connections.len();
        if !self.is_closing() {
            return 0;
        }
        if let Some(schedule) = &mut self.schedule {
            return schedule.due(now.duration_since(self.since), left);
        }
        let mut rate = share;
        if let JobPace::RateUntil { deadline, .. } = self.pace {
            let needed = left as f64 / deadline.duration_since(now).as_secs_f64();
            rate = rate.max(needed.min(f64::from(self.rate)));
        }
        self.credit += rate * step.min(STEP_MAX).as_secs_f64();
        let due = usize::try_from(crate::balance::whole(self.credit)).unwrap_or(usize::MAX);
        self.credit = self.credit.fract();
        if self.phase == JobPhase::Trial {
            let is_paused = self.closed_at.is_some_and(|at| now < at + TRIAL_INTERVAL);
            return due.min(usize::from(!is_paused));
        }
        due
    }
}

/// The jobs of one member. The table owns the connections that a job has selected, so a job that
/// ends leaves nothing behind.
#[derive(Debug)]
pub struct JobTable<C, R> {
    jobs: BTreeMap<JobKey, Job<C, R>>,
    /// The brakes, which pause a job whose clients do not get in again, by the tag of their job.
    brakes: BTreeMap<u32, MoveBrake>,
    /// What has become of the clients of each `empty`, by the tag of its job.
    returns: BTreeMap<u32, JobReturns>,
    rng: fastrand::Rng,
}

impl<C, R> JobTable<C, R> {
    /// The seed should differ between members, so that they do not close at the same moments.
    pub fn new(seed: u64) -> Self {
        Self {
            jobs: BTreeMap::new(),
            brakes: BTreeMap::new(),
            returns: BTreeMap::new(),
            rng: fastrand::Rng::with_seed(seed),
        }
    }

    /// All jobs, by key.
    pub fn iter(&self) -> impl Iterator<Item = (&JobKey, &Job<C, R>)> {
        self.jobs.iter()
    }

    /// The job with this key.
    pub fn get(&self, key: &JobKey) -> Option<&Job<C, R>> {
        self.jobs.get(key)
    }

    /// The job with this key, if this member or another one has connections left for it.
    pub fn unfinished(&self, key: &JobKey, peers: &PeerJobs) -> Option<&Job<C, R>> {
        self.get(key).filter(|job| !job.connections.is_empty() || peers.has(key.tag()))
    }

    /// Adds a job, or replaces the one with the same key. An unfinished one keeps its progress, so
    /// repeating a request gains no speed.
    pub fn submit(&mut self, request: JobRequest<C, R>, peers: &PeerJobs, now: Instant) {
        let JobRequest { key, pace, admission, mut connections, rule } = request;
        if key.cause.is_optional() {
            // Close in random order. The brake judges by the first clients, and the oldest
            // connections would be no fair sample: they have the oldest passwords.
            self.rng.shuffle(connections.make_contiguous());
        }
        let (rate, schedule) = match pace {
            JobPace::Rate(rate) | JobPace::Braked(rate) | JobPace::RateUntil { rate, .. } => {
                (rate, None)
            }
            JobPace::Spread(over) => {
                let rate = (connections.len() as u64).div_ceil(over.as_secs().max(1));
                (u32::try_from(rate).unwrap_or(u32::MAX), Some(CloseSchedule::over(over)))
            }
        };
        let mut job = Job {
            connections,
            rule,
            pace,
            rate,
            admission,
            allowance: CloseAllowance::new(now),
            admitted_rate: f64::INFINITY,
            phase: JobPhase::Closing,
            since: now,
            closed: 0,
            closed_at: None,
            stepped_at: None,
            credit: self.rng.f64(),
            schedule,
            held: 0,
            held_at: now,
            pause: None,
        };
        if matches!(pace, JobPace::Braked(_)) && !self.jobs.contains_key(&key) {
            self.brakes.retain(|_, brake| now < brake.reviewed_at() + MOVE_TIME);
            let brake = self.brakes.entry(key.tag());
            brake.or_insert_with(|| MoveBrake::new(key.cause, now)).restart(now);
        }
        if key.cause == JobCause::Empty && !self.jobs.contains_key(&key) {
            let running: Vec<_> = self.jobs.keys().map(JobKey::tag).collect();
            self.returns.retain(|tag, returns| running.contains(tag) || !returns.is_outdated(now));
            self.returns.insert(key.tag(), JobReturns::new(now));
        }
        if let Some(former) = self.unfinished(&key, peers) {
            let Job { allowance, since, closed, closed_at, stepped_at, credit, .. } = *former;
            job = Job { allowance, since, closed, closed_at, stepped_at, credit, ..job };
        }
        self.jobs.insert(key, job);
    }

    /// Tells the brake of a job from which brokers its clients come.
    pub fn set_sources(&mut self, tag: u32, sources: BTreeSet<WillKey>) {
        self.brakes.entry(tag).and_modify(|brake| brake.sources = sources);
    }

    /// Removes a job.
    pub fn cancel(&mut self, key: &JobKey) -> Option<Job<C, R>> {
        self.jobs.remove(key)
    }

    /// Removes a job and its brake, so that the next one with this key begins afresh.
    pub fn forget(&mut self, key: &JobKey) {
        self.jobs.remove(key);
        self.brakes.remove(&key.tag());
    }

    /// Whether this job closes only a few clients until those have got in.
    pub fn awaits_first_clients(&self, key: &JobKey) -> bool {
        self.get(key).zip(self.brakes.get(&key.tag())).is_some_and(|(job, brake)| {
            job.is_closing() && brake.awaits_first_clients()
                || job.closed_at.is_some_and(|at| brake.awaits_verdict(at))
        })
    }

    /// Whether this job has connections to close, and waits for closed clients to get in first.
    pub fn is_waiting(&self, key: &JobKey) -> bool {
        self.get(key).is_some_and(Job::is_closing)
            && self.brakes.get(&key.tag()).is_some_and(MoveBrake::is_waiting)
    }

    /// How many of the latest clients of a braked job have come back and failed.
    pub fn unserved(&self, key: &JobKey) -> usize {
        self.brakes.get(&key.tag()).map_or(0, MoveBrake::unserved)
    }

    /// What has become of the clients of an `empty`. This outlives the job.
    pub fn returns(&self, key: &JobKey) -> Option<&JobReturns> {
        self.returns.get(&key.tag())
    }

    /// All jobs, for the caller to select their connections again.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&JobKey, &mut Job<C, R>)> {
        self.jobs.iter_mut()
    }

    /// A client has come back that `empty` or a braked job has closed.
    pub fn record_return(&mut self, outcome: MoveOutcome) {
        if let Some(returns) = self.returns.get_mut(&outcome.job) {
            returns.record_return(outcome);
        }
        if let Some(brake) = self.brakes.get_mut(&outcome.job) {
            brake.record_return(outcome);
        }
    }

    /// Sets the phase of each job by its rule, and removes those that have ended.
    pub fn review(
        &mut self,
        peers: &PeerJobs,
        now: Instant,
        mut decide: impl FnMut(&mut R, &JobProgress) -> JobVerdict,
    ) {
        self.jobs.retain(|key, job| {
            let (left, is_new) = (job.connections.len(), job.is_new(now));
            let progress = JobProgress {
                now,
                left,
                closed: job.closed,
                held_elsewhere: peers.held(key.tag()),
                is_paused: job.pause.is_some(),
                is_finished: left == 0 && !is_new && !peers.has(key.tag()),
            };
            let verdict = decide(&mut job.rule, &progress);
            job.phase = verdict.phase;
            if now >= job.held_at + HELD_INTERVAL {
                (job.held, job.held_at) = (verdict.held, now);
            }
            if matches!(job.phase, JobPhase::AwaitingClients | JobPhase::Resting) {
                job.connections = VecDeque::new();
            }
            if let Some(brake) = job.brake(key, &mut self.brakes) {
                brake.review(now);
                job.pause = brake.pause().filter(|_| job.is_closing());
                // `tidegate level --rules` polls this job to learn whether the first clients got in
                // again, so the job stays in the table until that is known. A plain `tidegate
                // level` needs no such help: its rule, in `decide`, waits for the clients.
                if key.cause == JobCause::Rules
                    && progress.is_finished
                    && job.closed_at.is_some_and(|at| brake.awaits_verdict(at))
                {
                    job.phase = JobPhase::AwaitingClients;
                }
            }
            job.phase != JobPhase::Ended
        });
    }

    /// Passes the connections that are due to `close`, with the brake that has to learn of them. If
    /// that returns `false`, the connection had ended and does not count.
    ///
    /// `hold_share`, at most 1, scales the rate of jobs that are not urgent. It falls while the
    /// tier reports the returns of clients too late to cancel their wills ([`crate::wills::load`]).
    ///
    /// `close_rate` returns the most closes per second, over the tier, at which the `admission`
    /// limits let a connection's client back in ([`super::admission`]). `None`: no limit applies.
    pub fn close_due(
        &mut self,
        peers: &PeerJobs,
        hold_share: f64,
        now: Instant,
        close_rate: impl Fn(JobCause, &C) -> Option<f64>,
        mut close: impl FnMut(&JobKey, C, Option<&mut MoveBrake>) -> bool,
    ) {
        let limits = peers.rate_max(self.reports());
        let competing = peers.competing(self.reports());
        for (key, job) in &mut self.jobs {
            // Each member plans its part of a levelling from the counts, so they must not change
            // before all have the request.
            if key.cause == JobCause::Level && job.is_new(now) {
                continue;
            }
            let sharers = peers.sharers(key, job.is_new(now));
            let share = if key.cause.can_wait() { hold_share } else { 1.0 } / f64::from(sharers);
            let rate_max = match key.cause {
                // A paused job has no part in the common rate. It needs no limit here, because its
                // brake allows single closes at most.
                _ if job.pause.is_some() => f64::INFINITY,
                JobCause::Drain => limits.drain,
                _ => limits.other,
            };
            let mut due = job.due(rate_max.min(f64::from(job.rate)) * share, now);
            let mut brake = job.brake(key, &mut self.brakes);
            let is_empty = key.cause == JobCause::Empty;
            let mut returns = is_empty.then(|| self.returns.get_mut(&key.tag())).flatten();
            let rate_min = job.admission.rate_min(job.connections.len(), now);
            while due > 0
                && brake.as_deref().is_none_or(MoveBrake::allows_close)
                && let Some(connection) = job.connections.pop_front()
            {
                let part = close_rate(key.cause, &connection)
                    .map_or(f64::INFINITY, |limit| competing.part(key.cause, limit));
                job.admitted_rate = part.max(rate_min);
                let own_rate = rate_min.max(part * share);
                let Some(allowance) = job.allowance.after_close(own_rate, STEP_MAX, now) else {
                    job.connections.push_front(connection);
                    break;
                };
                if close(key, connection, brake.as_deref_mut()) {
                    job.allowance = allowance;
                    due -= 1;
                    job.closed += 1;
                    job.closed_at = Some(now);
                    if let Some(returns) = &mut returns {
                        returns.record_close(now);
                    }
                }
            }
        }
    }

    /// What this member publishes.
    pub fn reports(&self) -> impl Iterator<Item = JobReport> {
        // A paused job leaves its part of the rate to the others.
        let is_closing = |job: &Job<C, R>| job.is_closing() && job.pause.is_none();
        let reported = self.jobs.iter().filter(move |(_, job)| is_closing(job) || job.held != 0);
        reported.map(move |(key, job)| JobReport {
            // Jobs with a schedule share no rate, so the members have to recognise each of them.
            tag: job.schedule.as_ref().map_or_else(|| key.tag(), |_| JobKey::new(key.cause).tag()),
            rate: if is_closing(job) { job.rate } else { 0 },
            held: job.held,
        })
    }
}

#[cfg(test)]
#[path = "table_tests.rs"]
mod tests;

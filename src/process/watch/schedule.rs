//! Decides when the files of listeners, pools and the admin API are checked.
//!
//! Each owner of files has its own checks, on threads that may hang, so a slow file delays no other
//! owner. Results are only applied while [`FileWatch::run`] is polled, and thus never between the
//! moments at which a reload reads the same files and applies them.

use super::certificates::{FileOwner, FileOwners, FileUpdate};
use super::settled::FileState;
use crate::admin::SharedSettings;
use crate::running::listeners::ActiveListeners;
use crate::running::pool_set::PoolSet;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;
use tidegate_runtime::timers::sleep_about;
use tokio::task::{self, JoinError, JoinSet};
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Thousands of files take some 10 ms to check. With this pause for each, that is about 1/500 of the
/// time. Measuring the checks instead would slow them down on a busy machine.
const PAUSE_PER_FILE: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// How often changed files are checked until they are complete.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

/// If reading takes longer, the file system hangs.
const HANG_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct FileWatch {
    listeners: ActiveListeners,
    pools: PoolSet,
    pub(crate) admin: SharedSettings,
    /// By the name of their owner.
    watched: BTreeMap<String, WatchedFiles>,
    checks: JoinSet<CheckResult>,
    poll_at: Instant,
    recheck_at: Option<Instant>,
}

type CheckResult = (FileState, Option<FileUpdate>);

/// What is known about the files of one owner.
#[derive(Default)]
struct WatchedFiles {
    state: FileState,
    running: Option<RunningCheck>,
    /// When the last check began that has left no change unread.
    current_at: Option<Instant>,
}

struct RunningCheck {
    task: task::Id,
    since: Instant,
    owner: FileOwner,
    /// Set when the check was reported as hanging: the number of mistakes before that.
    hangs: Option<usize>,
}

impl WatchedFiles {
    fn has_paused(&self) -> bool {
        let files = u32::try_from(self.state.file_count()).unwrap_or(u32::MAX);
        self.current_at.is_none_or(|at| at.elapsed() >= PAUSE_MAX.min(PAUSE_PER_FILE * files))
    }
}

impl FileWatch {
    pub(crate) fn new(listeners: ActiveListeners, pools: PoolSet, admin: SharedSettings) -> Self {
        Self {
            listeners,
            pools,
            admin,
            watched: BTreeMap::new(),
            checks: JoinSet::new(),
            poll_at: Instant::now() + POLL_INTERVAL,
            recheck_at: None,
        }
    }

    /// Call this after a reload. The results of running checks are dropped, because they are for the
    /// former settings.
    pub(crate) fn reset(&mut self) {
        self.checks = JoinSet::new();
        for watched in self.watched.values_mut() {
            watched.running = None;
        }
    }

    /// Applies changed files. Cancel-safe.
    pub(crate) async fn run(&mut self) -> Infallible {
        loop {
            self.step().await;
        }
    }

    async fn step(&mut self) {
        let wake_at = self.recheck_at.map_or(self.poll_at, |at| at.min(self.poll_at));
        tokio::select! {
            Some(result) = self.checks.join_next_with_id() => self.finish(result),
            () = sleep_about(wake_at.duration_since(Instant::now())) => {
                let is_poll = wake_at == self.poll_at;
                if is_poll {
                    self.poll_at = Instant::now() + POLL_INTERVAL;
                }
                self.recheck_at = None;
                self.start_checks(is_poll);
            }
        }
    }

    fn owners(&self) -> FileOwners {
        FileOwner::all(&self.listeners, &self.pools.load().current, &self.admin.load())
    }

    /// `is_poll`: also for the files of which no change is known.
    fn start_checks(&mut self, is_poll: bool) {
        let owners = self.owners();
        self.watched.retain(|whose, _| owners.contains_key(whose));
        for (whose, owner) in owners {
            let watched = self.watched.entry(whose.clone()).or_default();
            if let Some(running) = &mut watched.running {
                if running.hangs.is_none() && running.since.elapsed() > HANG_TIMEOUT {
                    running.hangs = Some(owner.report_hang(&whose));
                }
            } else if watched.state.is_pending() || (is_poll && watched.has_paused()) {
                let since = Instant::now();
                let state = watched.state.clone();
                let checked = owner.clone();
                let task = self.checks.spawn_blocking(move || checked.check(&whose, state));
                watched.running = Some(RunningCheck { task: task.id(), since, owner, hangs: None });
            }
        }
    }

    fn finish(&mut self, result: Result<(task::Id, CheckResult), JoinError>) {
        let task = result.as_ref().map_or_else(JoinError::id, |(task, _)| *task);
        let found = self.watched.iter_mut().find_map(|(whose, watched)| {
            Some((whose, watched.running.take_if(|running| running.task == task)?, watched))
        });
        // A panic is in the log, and the next check may succeed.
        let (Some((whose, check, watched)), Ok((_, (state, update)))) = (found, result) else {
            return;
        };
        if let Some(before) = check.hangs {
            check.owner.set_mistakes(before);
        }
        if update.is_some_and(|update| check.owner.apply(whose, update, &self.admin)) {
            self.listeners.announce_change();
        }
        if state.is_pending() {
            self.recheck_at.get_or_insert_with(|| Instant::now() + RECHECK_INTERVAL);
        } else {
            watched.current_at = Some(check.since);
        }
        watched.state = state;
    }
}

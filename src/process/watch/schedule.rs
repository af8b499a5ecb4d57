//! Decides when the files of listeners, pools and the admin API are checked: at intervals, and at
//! once for `kick` and `reload`, which act on the files as they are now.
//!
//! Each owner of files has its own checks, on threads that may hang, so a slow file delays no other
//! owner. Results are only applied while [`FileWatch::run`] is polled, because a reload must
//! not overwrite them with what it has read earlier. It takes the address lists from here.

use super::certificates_lists_tokens::{
    FileOwner, FileOwners, FileUpdate, why_not_loaded, withdrawn_tokens,
};
use super::settled::FileState;
use crate::admin::SharedSettings;
use crate::running::listeners::ActiveListeners;
use crate::running::pool_set::PoolSet;
use crate::running::watched_files::{ANSWER_TIME, FileFault, FileWatchLink};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;
use tidegate_api::member_reply::FilesReply;
use tidegate_runtime::timers::sleep_about;
use tokio::sync::oneshot;
use tokio::task::{self, JoinError, JoinSet};
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Thousands of files take some 10 ms to check. With this pause for each, that is about 1/500 of
/// the time. Measuring the checks instead would slow them down on a busy machine.
const PAUSE_PER_FILE: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_secs(8);

/// How often changed files are checked until they are complete.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How often unusable files are tried again without a change, and how often for a command. A `kick`
/// asks several times, and has to get its answer between two tries.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
const COMMAND_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// If reading takes longer, the file system hangs.
const HANG_TIMEOUT: Duration = Duration::from_secs(20);

/// A list settles in 2 s, and the operator waits 4 s for the whole reload.
const RELOAD_WAIT_MAX: Duration = Duration::from_millis(2600);

/// Most files that an answer names of each kind, so that it fits into a reply to another member.
const NAMED_MAX: usize = 8;

pub(crate) struct FileWatch {
    listeners: ActiveListeners,
    pools: PoolSet,
    pub(crate) admin: SharedSettings,
    /// By the name of their owner.
    watched: BTreeMap<String, WatchedFiles>,
    checks: JoinSet<CheckResult>,
    poll_at: Instant,
    recheck_at: Option<Instant>,
    link: FileWatchLink,
    commands: Vec<WaitingCommand>,
    /// Only address lists are checked.
    is_reloading: bool,
}

/// A command that waits until the files of some owners are in force as they were `since`.
struct WaitingCommand {
    owners: Vec<String>,
    since: Instant,
    until: Instant,
    reply: oneshot::Sender<FilesReply>,
}

impl WaitingCommand {
    fn needs(&self, whose: &String, watched: &WatchedFiles) -> bool {
        watched.current_at < Some(self.since) && self.owners.binary_search(whose).is_ok()
    }

    fn answer(self, watched: &BTreeMap<String, WatchedFiles>) {
        let mut reply = FilesReply::default();
        for (whose, watched) in self.owners.iter().filter_map(|whose| watched.get_key_value(whose))
        {
            if self.needs(whose, watched) {
                reply.loading.push(format!("{whose}: {}", why_not_loaded(&watched.state)));
            } else if let Some(mistake) = watched.state.mistake()
                && !watched.has_client_files
            {
                reply.unusable.push(format!("{whose}: a changed file cannot be used: {mistake}"));
            }
        }
        for texts in [&mut reply.loading, &mut reply.unusable] {
            let more = texts.drain(NAMED_MAX.min(texts.len())..).count();
            texts.extend((more > 0).then(|| format!("{more} more files are not loaded")));
        }
        // The requester may have left.
        self.reply.send(reply).ok();
    }
}

type CheckResult = (FileState, Option<FileUpdate>);

/// What is known about the files of one owner.
#[derive(Default)]
struct WatchedFiles {
    state: FileState,
    running: Option<RunningCheck>,
    /// When the last check began that has left no change unread.
    current_at: Option<Instant>,
    /// The mistakes of a listener are only in its own certificates, which let no client in.
    has_client_files: bool,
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
    pub(crate) fn new(
        listeners: ActiveListeners,
        pools: PoolSet,
        admin: SharedSettings,
        link: FileWatchLink,
    ) -> Self {
        let watch = Self {
            listeners,
            pools,
            admin,
            watched: BTreeMap::new(),
            checks: JoinSet::new(),
            poll_at: Instant::now() + POLL_INTERVAL,
            recheck_at: None,
            link,
            commands: Vec::new(),
            is_reloading: false,
        };
        watch.show_withdrawn_tokens();
        watch
    }

    /// Call this after a reload. The results of running checks are dropped, because they are for
    /// the former settings.
    pub(crate) fn reset(&mut self) {
        self.checks = JoinSet::new();
        self.link.faults.lock().clear();
        self.show_withdrawn_tokens();
        for watched in self.watched.values_mut() {
            watched.running = None;
            watched.state.record_reload();
        }
    }

    /// Applies changed files. Cancel-safe.
    pub(crate) async fn run(&mut self) -> Infallible {
        self.is_reloading = false;
        loop {
            self.step().await;
        }
    }

    /// Loads the changed address lists, while a reload reads all other files. Returns warnings
    /// about the lists that are not complete in time.
    pub(crate) async fn load_lists(&mut self) -> Vec<String> {
        for watched in self.watched.values_mut() {
            watched.running.take_if(|check| !check.owner.is_list());
        }
        self.is_reloading = true;
        let (reply, mut answer) = oneshot::channel();
        self.add_command(FileOwner::is_list, RELOAD_WAIT_MAX, reply);
        self.answer_commands();
        loop {
            if let Ok(reply) = answer.try_recv() {
                return reply.loading;
            }
            self.step().await;
        }
    }

    async fn step(&mut self) {
        let wake_at = self.recheck_at.map_or(self.poll_at, |at| at.min(self.poll_at));
        tokio::select! {
            Some(result) = self.checks.join_next_with_id() => self.finish(result),
            Some(reply) = self.link.requests.recv() => self.add_command(FileOwner::is_access_control, ANSWER_TIME, reply),
            () = sleep_about(wake_at.duration_since(Instant::now())) => {
                let is_poll = wake_at == self.poll_at;
                if is_poll {
                    self.poll_at = Instant::now() + POLL_INTERVAL;
                }
                self.recheck_at = None;
                self.start_checks(is_poll);
            }
        }
        self.show_withdrawn_tokens();
        self.answer_commands();
    }

    /// The faults follow the tokens in force, which a start or a reload may have withdrawn, too.
    fn show_withdrawn_tokens(&self) {
        let mut faults = self.link.faults.lock();
        for key in withdrawn_tokens(&self.admin.load()) {
            faults.insert(key.to_owned(), FileFault::WithdrawnToken);
        }
    }

    fn add_command(
        &mut self,
        is_needed: fn(&FileOwner) -> bool,
        wait_max: Duration,
        reply: oneshot::Sender<FilesReply>,
    ) {
        let owners = self.owners().into_iter().filter(|(_, owner)| is_needed(owner));
        let owners = owners.map(|(whose, _)| whose).collect();
        let since = Instant::now();
        self.commands.push(WaitingCommand { owners, since, until: since + wait_max, reply });
        self.start_checks(false);
    }

    fn answer_commands(&mut self) {
        let now = Instant::now();
        let due = self.commands.extract_if(.., |command| {
            now >= command.until
                || !self.watched.iter().any(|(whose, one)| command.needs(whose, one))
        });
        due.for_each(|command| command.answer(&self.watched));
        if !self.commands.is_empty() {
            self.recheck_at.get_or_insert(now + RECHECK_INTERVAL);
        }
    }

    fn owners(&self) -> FileOwners {
        FileOwner::all(&self.listeners, &self.pools.load().current, &self.admin.load())
    }

    /// `is_poll`: also for the files of which no change is known, and for which no command waits.
    fn start_checks(&mut self, is_poll: bool) {
        let owners = self.owners();
        self.watched.retain(|whose, _| owners.contains_key(whose));
        for (whose, owner) in owners {
            let watched = self.watched.entry(whose.clone()).or_default();
            if self.is_reloading && !owner.is_list() {
                continue;
            }
            let is_awaited = self.commands.iter().any(|command| command.needs(&whose, watched));
            if let Some(running) = &mut watched.running {
                owner.withdraw_if_overdue(&whose, running.since.elapsed(), &self.admin);
                if running.hangs.is_none() && running.since.elapsed() > HANG_TIMEOUT {
                    running.hangs = Some(owner.report_hang(&whose));
                }
            } else if is_awaited
                || watched.state.is_unsettled()
                || (is_poll && watched.has_paused())
            {
                let since = Instant::now();
                let mut state = watched.state.clone();
                state.retry_after(if is_awaited { COMMAND_RETRY_PAUSE } else { RETRY_PAUSE });
                let checked = owner.clone();
                let task = self.checks.spawn_blocking(move || {
                    checked.skip_if_loaded(&mut state, is_awaited);
                    checked.check(&whose, state)
                });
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
        let mut faults = self.link.faults.lock();
        let is_emptied = check.owner.is_emptied(update.as_ref(), faults.remove(whose).is_some());
        let fault = check.owner.fault(&state, is_emptied && !watched.state.is_confirmed());
        faults.extend(fault.map(|fault| (whose.clone(), fault)));
        drop(faults);
        if let Some(FileUpdate::Certificates(renewal)) = &update {
            watched.has_client_files = renewal.has_client_files();
        }
        if update.is_some_and(|update| check.owner.apply(whose, update, &self.admin)) {
            self.listeners.announce_change();
        }
        if state.is_unsettled() {
            self.recheck_at.get_or_insert_with(|| Instant::now() + RECHECK_INTERVAL);
        } else {
            watched.current_at = Some(check.since);
        }
        watched.state = state;
    }
}

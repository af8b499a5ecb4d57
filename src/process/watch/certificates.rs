//! Applies renewed certificates, address lists and admin tokens without a reload, so that certbot, cert-manager or an operator only need
//! to write the files.
//!
//! The files are checked every two seconds, or less often if there are thousands, on threads that may hang. They are read after a change. A
//! certificate and its key are written one after the other: until they match, the previous pair stays in use. If they still do not match at
//! the next check, this is logged once and shown in a metric. Part of a file may be valid, too, so no file is read while it is being
//! written.

use super::settled::FileState;
use super::token;
use crate::admin::AdminHandle;
use crate::config::{AdminSettings, AdminToken, Environment as _, System, files};
use crate::process::listener_set::log_certificates;
use crate::running::listeners::{ActiveListener, ActiveListeners};
use crate::running::pool_set::PoolSet;
use crate::running::pools::RunningPool;
use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tidegate_relay::listener::{AccessList, AddressSet, ListKind, read_list};
use tidegate_runtime::error_chain::Chain;
use tidegate_runtime::secret::Secret;
use tidegate_runtime::timers::sleep_about;
use tidegate_tls::{IdentityRenewal, OutboundTls, ServerSettings, Store, TlsFinding};
use tokio::task::{self, JoinError, JoinSet};
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Checks take at most 1/500 of the time, as long as each file is checked every [`POLL_INTERVAL_MAX`]. Thousands of files take some 10 ms.
const CHECK_TIME_RATIO: u32 = 500;
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The polling interval after a change.
const POLL_INTERVAL_AFTER_CHANGE: Duration = Duration::from_millis(400);

/// A file is read when it has not changed for this long.
const QUIET: Duration = Duration::from_millis(300);

/// The same for an address list, and for one without a final line feed. Any part of a list is valid: "10.0.0.0/2" may be cut off.
const QUIET_LIST: Duration = Duration::from_secs(2);
const QUIET_INCOMPLETE_LIST: Duration = Duration::from_secs(10);

/// If reading takes longer, the file system hangs.
const HANG_TIMEOUT: Duration = Duration::from_secs(20);

/// Watches the files of all listeners and pools. Each has its own check, so one that hangs does not delay the others.
pub(crate) struct CertificateWatch {
    next_check: Instant,
    checks: JoinSet<CheckResult>,
    busy: HashMap<task::Id, RunningCheck>,
    states: BTreeMap<String, FileState>,
}

struct RunningCheck {
    whose: String,
    since: Instant,
    owner: FileOwner,
    /// Set when the check was reported as hanging: the number of mistakes before that.
    hangs: Option<usize>,
}

/// The component that uses the files, and reports changed ones that cannot be used.
#[derive(Clone)]
enum FileOwner {
    Certificates(Arc<Store>),
    List(Arc<AccessList>, ListKind),
    Pool,
    Token(TokenField),
}

/// Selects one of the admin API's tokens.
type TokenField = fn(&mut AdminSettings) -> &mut Option<AdminToken>;

const TOKENS: [(&str, TokenField); 2] = [
    ("admin.token_file", |settings| &mut settings.token),
    ("admin.write_token_file", |settings| &mut settings.write_token),
];

impl FileOwner {
    /// Replaces the number of mistakes in changed files. Returns the former one.
    fn set_mistakes(&self, mistakes: usize) -> usize {
        match self {
            Self::Certificates(store) => store.set_mistake_count(mistakes),
            Self::List(access_list, which) => access_list.set_refused(*which, mistakes > 0).into(),
            Self::Pool | Self::Token(_) => 0,
        }
    }
}

struct CheckResult {
    whose: String,
    took: Duration,
    state: FileState,
    read: Option<FileUpdate>,
}

/// New contents to apply.
enum FileUpdate {
    Certificates(StoreRenewal),
    /// `None`: the file cannot be used.
    List(Option<AddressSet>),
    Token(Secret),
}

impl CertificateWatch {
    pub(crate) fn new() -> Self {
        Self {
            next_check: Instant::now() + POLL_INTERVAL,
            checks: JoinSet::new(),
            busy: HashMap::new(),
            states: BTreeMap::new(),
        }
    }

    /// Resets the watch for changed listeners. The results of running checks are dropped. A list that has changed since it was read is
    /// still to be read, because a reload keeps the known ones.
    pub(crate) fn reset(&mut self) {
        let states = std::mem::take(&mut self.states);
        *self = Self { states, ..Self::new() };
    }

    /// Returns renewed certificates, and applies changed address lists and tokens. Cancel-safe.
    pub(crate) async fn changed(
        &mut self,
        active: &ActiveListeners,
        pools: &PoolSet,
        admin: &AdminHandle,
    ) -> StoreRenewal {
        loop {
            tokio::select! {
                Some(result) = self.checks.join_next_with_id() => {
                    let id = result.as_ref().map_or_else(JoinError::id, |(id, _)| *id);
                    let busy = self.busy.remove(&id);
                    // The panic is in the log, and the next check may succeed.
                    let Ok((_, CheckResult { whose, took, state, read })) = result else {
                        continue;
                    };
                    let now = Instant::now();
                    if state.is_pending() {
                        self.next_check = self.next_check.min(now + POLL_INTERVAL_AFTER_CHANGE);
                    } else {
                        let pause = (CHECK_TIME_RATIO * took).min(POLL_INTERVAL_MAX);
                        self.next_check = self.next_check.max(now + pause);
                    }
                    self.states.insert(whose.clone(), state);
                    let Some(RunningCheck { owner, hangs, .. }) = busy else {
                        continue;
                    };
                    match (read, &owner) {
                        (Some(FileUpdate::Certificates(renewal)), _) => return renewal,
                        (Some(FileUpdate::List(Some(addresses))), FileOwner::List(access_list, which)) => {
                            tracing::info!(whose, ranges = addresses.ranges(), "address list read");
                            access_list.replace_list(*which, addresses);
                            active.announce_change();
                        }
                        (Some(FileUpdate::List(_)), _) => {
                            owner.set_mistakes(1);
                        }
                        (Some(FileUpdate::Token(secret)), FileOwner::Token(field)) => {
                            replace_token(&whose, admin, *field, secret);
                        }
                        (None | Some(FileUpdate::Token(_)), _) => {
                            if let Some(before) = hangs {
                                owner.set_mistakes(before);
                            }
                        }
                    }
                }
                () = sleep_about(self.next_check.duration_since(Instant::now())) => {
                    self.next_check = Instant::now() + POLL_INTERVAL;
                    self.start_checks(&active.load(), &pools.load().current);
                    self.start_token_checks(admin.settings());
                    self.report_hanging_checks();
                }
            }
        }
    }

    /// Starts a check for each listener and pool without a running one.
    fn start_checks(&mut self, active: &[ActiveListener], pools: &[RunningPool]) {
        for listener in active {
            if let (Some(store), Some(settings)) = (&listener.store, &listener.settings.tls) {
                let whose = format!("listener {}", store.name());
                let (used, settings) = (Arc::clone(store), settings.clone());
                let read = move |whose: &str, state: FileState| {
                    check_listener(whose, state, used, &settings)
                };
                self.begin(whose, FileOwner::Certificates(Arc::clone(store)), read);
            }
        }
        for listener in active {
            // Each list has its own check, so that an error in one does not block changes in the other.
            for (which, path) in listener.settings.lists.paths() {
                let whose = format!("{} of listener {}", which.key(), listener.settings.name);
                let path = path.clone();
                let read = move |whose: &str, state: FileState| check_list(whose, state, &path);
                self.begin(whose, FileOwner::List(Arc::clone(&listener.access_list), which), read);
            }
        }
        for running in pools {
            let settings = &running.settings;
            for (prefix, outbound) in [("", &settings.tls), ("load of ", &settings.load_tls)] {
                let Some(outbound) = outbound.clone() else {
                    continue;
                };
                let whose = format!("{prefix}pool {}", running.pool.name());
                let read = move |whose: &str, state: FileState| {
                    (check_pool(whose, state, &outbound), None)
                };
                self.begin(whose, FileOwner::Pool, read);
            }
        }
    }

    fn start_token_checks(&mut self, mut settings: AdminSettings) {
        for (whose, field) in TOKENS {
            if let Some(in_force) = field(&mut settings).take() {
                let read = move |whose: &str, state| check_token(whose, state, &in_force);
                self.begin(whose.to_owned(), FileOwner::Token(field), read);
            }
        }
    }

    fn begin(
        &mut self,
        whose: String,
        owner: FileOwner,
        read: impl FnOnce(&str, FileState) -> (FileState, Option<FileUpdate>) + Send + 'static,
    ) {
        if self.busy.values().any(|busy| busy.whose == whose) {
            return;
        }
        let state = self.states.get(&whose).cloned().unwrap_or_default();
        let busy = RunningCheck { whose: whose.clone(), since: Instant::now(), owner, hangs: None };
        let handle = self.checks.spawn_blocking(move || {
            let begun = Instant::now();
            let (state, read) = read(&whose, state);
            let took = begun.elapsed();
            CheckResult { whose, took, state, read }
        });
        self.busy.insert(handle.id(), busy);
    }

    fn report_hanging_checks(&mut self) {
        for busy in self.busy.values_mut() {
            if busy.hangs.is_none() && busy.since.elapsed() > HANG_TIMEOUT {
                busy.hangs = Some(busy.owner.set_mistakes(1));
                tracing::error!(
                    whose = busy.whose,
                    "cannot read changed files: the file system hangs; the previous contents stay in use"
                );
            }
        }
    }
}

fn check_listener(
    whose: &str,
    state: FileState,
    store: Arc<Store>,
    settings: &ServerSettings,
) -> (FileState, Option<FileUpdate>) {
    let mut renewal = None;
    let quiet = || QUIET;
    let state = state.check(whose, store.files(), quiet, |_| {
        let renewed = store.renew(settings, &files(&System), System.now());
        let mistakes = describe(&renewed.mistakes);
        renewal = Some(renewed);
        mistakes
    });
    (state, renewal.map(|renewal| FileUpdate::Certificates(StoreRenewal { store, renewal })))
}

fn check_pool(whose: &str, state: FileState, outbound: &OutboundTls) -> FileState {
    let quiet = || QUIET;
    state.check(whose, outbound.files(), quiet, |_| match outbound.renew(&files(&System)) {
        Ok(false) => Vec::new(),
        Ok(true) => {
            tracing::info!(whose, "certificates for brokers read");
            Vec::new()
        }
        Err(mistakes) => describe(&mistakes),
    })
}

fn check_list(whose: &str, state: FileState, path: &Path) -> (FileState, Option<FileUpdate>) {
    let quiet = || {
        if is_incomplete(path) { QUIET_INCOMPLETE_LIST } else { QUIET_LIST }
    };
    let mut read = None;
    let state = state.check(whose, vec![path.to_owned()], quiet, |is_being_written| {
        let content = |path: &Path| {
            let mut content = System.read_long(path)?;
            if is_being_written {
                let end = content.iter().rposition(|byte| *byte == b'\n');
                content.truncate(end.map_or(0, |end| end + 1));
            }
            Ok(content)
        };
        match read_list(path, content) {
            Ok(addresses) => {
                read = Some(FileUpdate::List(Some(addresses)));
                Vec::new()
            }
            Err(error) => {
                read = Some(FileUpdate::List(None));
                vec![Chain(&error).to_string()]
            }
        }
    });
    (state, read)
}

fn check_token(
    whose: &str,
    state: FileState,
    in_force: &AdminToken,
) -> (FileState, Option<FileUpdate>) {
    let mut update = None;
    let file = &in_force.file;
    let state = state.check(
        whose,
        vec![file.clone()],
        || QUIET,
        |_| match token::read(in_force) {
            Ok(secret) => {
                update = (secret != in_force.secret).then_some(FileUpdate::Token(secret));
                Vec::new()
            }
            Err(error) => vec![format!("{}: {error}", file.display())],
        },
    );
    (state, update)
}

fn replace_token(whose: &str, admin: &AdminHandle, field: TokenField, secret: Secret) {
    let mut settings = admin.settings();
    if let Some(token) = field(&mut settings) {
        token.secret = secret;
        admin.configure(settings);
        tracing::info!(whose, "token read");
    }
}

/// Whether the list may be incomplete, because it does not end with a line feed.
fn is_incomplete(path: &Path) -> bool {
    let is_file = std::fs::metadata(path).is_ok_and(|found| found.is_file());
    let last = || {
        let (mut file, mut last) = (File::open(path)?, [0]);
        file.seek(SeekFrom::End(-1))?;
        file.read_exact(&mut last)?;
        Ok::<_, std::io::Error>(last)
    };
    is_file && last().ok() != Some(*b"\n")
}

fn describe(mistakes: &[TlsFinding]) -> Vec<String> {
    mistakes.iter().map(TlsFinding::to_string).collect()
}

/// What was read from the TLS files of a listener, and the store that it is for.
pub(crate) struct StoreRenewal {
    store: Arc<Store>,
    renewal: IdentityRenewal,
}

pub(crate) fn apply(StoreRenewal { store, renewal }: StoreRenewal) {
    let prepared = renewal.prepared;
    if let Some(prepared) = prepared.filter(|prepared| store.differs(prepared)) {
        for warning in renewal.warnings {
            tracing::warn!(listener = store.name(), %warning, "certificate warning");
        }
        store.commit(prepared);
        log_certificates(&store.contents());
    }
    store.set_mistake_count(renewal.mistakes.len());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_last_line_that_may_be_cut_off_counts_late_and_not_while_the_list_grows() {
        let path = std::env::temp_dir().join(format!("tidegate-cut-off-{}", std::process::id()));
        // The second of the only read, and whether it has the address of the last line.
        for (last_line, grows, expected) in [
            ("192.0.2.1\n", false, (2, true)),
            ("192.0.2.1", false, (10, true)),
            ("192.0.2.1\n", true, (30, true)),
            ("192.0.2.1", true, (30, false)),
        ] {
            let (mut state, mut reads) = (FileState::default(), Vec::new());
            for second in 0..35_usize {
                if second == 0 || grows {
                    let content = format!("#{}\n10.0.0.1\n{last_line}", "x".repeat(second));
                    std::fs::write(&path, content).unwrap();
                }
                let (next, update) = check_list("nobody", state, &path);
                state = next;
                if let Some(FileUpdate::List(Some(addresses))) = update {
                    assert!(addresses.contains([10, 0, 0, 1].into()));
                    reads.push((second, addresses.contains([192, 0, 2, 1].into())));
                }
                tokio::time::advance(Duration::from_secs(1)).await;
            }
            std::fs::remove_file(&path).unwrap();
            assert_eq!(reads, [expected], "{last_line:?}, {grows}");
        }
    }
}

//! Applies renewed certificates, address lists and admin tokens without a reload, so that certbot,
//! cert-manager or an operator only need to write the files.
//!
//! A certificate and its key are written one after the other: until they match, the previous pair
//! stays in use. If they still do not match at the next check, this is logged once and shown in a
//! metric. Part of a file may be valid, too, so no file is read while it is being written.

use super::settled::FileState;
use super::token;
use crate::admin::SharedSettings;
use crate::config::{AdminSettings, AdminTls, AdminToken, Environment as _, System, files};
use crate::process::listener_set::log_certificates;
use crate::running::listeners::ListenerTable;
use crate::running::pools::RunningPool;
use crate::running::watched_files::{FileFault, TOKEN_KEYS};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tidegate_relay::listener::{AccessList, AddressSet, ListKind, read_list};
use tidegate_runtime::error_chain::Chain;
use tidegate_runtime::secret::Secret;
use tidegate_tls::{IdentityRenewal, OutboundTls, ServerSettings, Store, TlsFinding};
use tokio::time::Instant;

/// Operators filter the log by this released target.
const LOG_TARGET: &str = "tidegate::process::watch::certificates";

/// A file is read when it has not changed for this long.
const QUIET: Duration = Duration::from_millis(300);

/// How long an address list has to stay unchanged, and one without a final line feed. Any part of a
/// list is valid: "10.0.0.0/2" may be cut off.
const QUIET_LIST: Duration = Duration::from_secs(2);
const QUIET_INCOMPLETE_LIST: Duration = Duration::from_secs(10);

/// Files that are read together, with the component that uses them.
#[derive(Clone)]
pub(super) enum FileOwner {
    Listener(Arc<Store>, Arc<ServerSettings>),
    RemovedListener(Arc<Store>, Arc<ServerSettings>),
    List(Arc<AccessList>, ListKind, PathBuf),
    Pool(OutboundTls),
    Token(TokenField, AdminToken),
}

/// Owners by their names in the log.
pub(super) type FileOwners = BTreeMap<String, FileOwner>;

/// Selects one of the admin API's tokens.
type TokenField = fn(&mut AdminSettings) -> &mut Option<AdminToken>;

const TOKENS: [(&str, TokenField); 2] = [
    (TOKEN_KEYS[0], |settings| &mut settings.token),
    (TOKEN_KEYS[1], |settings| &mut settings.write_token),
];

/// New contents to apply.
pub(super) enum FileUpdate {
    Certificates(Box<IdentityRenewal>),
    /// `None`: the file cannot be used.
    List(Option<AddressSet>),
    /// An empty token matches no request.
    Token(Secret),
}

impl FileOwner {
    pub(super) fn all(
        listeners: &ListenerTable,
        pools: &[RunningPool],
        admin: &AdminSettings,
    ) -> FileOwners {
        let mut all = FileOwners::new();
        for listener in listeners.load().iter() {
            let name = &listener.settings.name;
            if let (Some(store), Some(settings)) = (&listener.store, &listener.settings.tls) {
                let owner = Self::Listener(Arc::clone(store), settings.clone().into());
                all.insert(format!("listener {name}"), owner);
            }
            // Each list has its own check, so that an error in one does not block changes in the
            // others.
            for (which, path) in listener.settings.lists.paths() {
                let owner = Self::List(Arc::clone(&listener.access_list), which, path.clone());
                all.insert(format!("{} of listener {name}", which.key()), owner);
            }
        }
        for (name, store, settings) in listeners.removed_stores() {
            let mut whose = format!("removed listener {name}");
            // A name may have been added and removed again.
            while all.contains_key(&whose) {
                whose.insert_str(0, "earlier ");
            }
            all.insert(whose, Self::RemovedListener(store, settings));
        }
        for RunningPool { pool, settings, .. } in pools {
            for (prefix, outbound) in [("", &settings.tls), ("load of ", &settings.load_tls)] {
                if let Some(outbound) = outbound {
                    all.insert(
                        format!("{prefix}pool {}", pool.name()),
                        Self::Pool(outbound.clone()),
                    );
                }
            }
        }
        if let Some(AdminTls { settings, store }) = admin.tls.clone() {
            all.insert("admin.tls".to_owned(), Self::Listener(store, settings));
        }
        let mut admin = admin.clone();
        for (whose, field) in TOKENS {
            if let Some(in_force) = field(&mut admin).take() {
                all.insert(whose.to_owned(), Self::Token(field, in_force));
            }
        }
        all
    }

    pub(super) const fn is_list(&self) -> bool {
        matches!(self, Self::List(..))
    }

    /// Whether the files decide which clients get in.
    pub(super) fn is_access_control(&self) -> bool {
        match self {
            Self::Listener(store, _) => store.client_digest().is_some(),
            Self::List(..) => true,
            Self::RemovedListener(..) | Self::Pool(_) | Self::Token(..) => false,
        }
    }

    /// Skips files that only seem changed, as they do after a start or a reload. That takes the
    /// parsing of an address list, so it is only done for one if a command `is_waiting`.
    /// Blocks.
    pub(super) fn skip_if_loaded(&self, state: &mut FileState, is_waiting: bool) {
        match self {
            Self::Listener(store, _) | Self::RemovedListener(store, _) => {
                state.skip_if(store.files(), || store.has_loaded(&files(&System)));
            }
            Self::List(access_list, which, path) if is_waiting => {
                state.skip_if(vec![path.clone()], || {
                    let read = read_list(*which, path, |path| System.read_long(path));
                    read.is_ok_and(|addresses| addresses == *access_list.lists().get(*which))
                });
            }
            Self::List(..) | Self::Pool(_) | Self::Token(..) => {}
        }
    }

    /// Reads the files if they have changed and are complete. Blocks.
    pub(super) fn check(&self, whose: &str, state: FileState) -> (FileState, Option<FileUpdate>) {
        match self {
            Self::Listener(store, settings) | Self::RemovedListener(store, settings) => {
                check_listener(whose, state, store, settings)
            }
            Self::List(_, which, path) => check_list(whose, state, *which, path),
            Self::Pool(outbound) => (check_pool(whose, state, outbound), None),
            Self::Token(_, in_force) => check_token(whose, state, in_force),
        }
    }

    /// Puts the result of [`Self::check`] in force. Returns whether a listener has changed.
    pub(super) fn apply(&self, whose: &str, update: FileUpdate, admin: &SharedSettings) -> bool {
        match (self, update) {
            (
                Self::Listener(store, _) | Self::RemovedListener(store, _),
                FileUpdate::Certificates(renewal),
            ) => renew(store, *renewal),
            (Self::List(access_list, which, _), FileUpdate::List(Some(addresses))) => {
                tracing::info!(target: LOG_TARGET, whose, ranges = addresses.ranges(), "address list read");
                access_list.replace_list(*which, addresses);
                true
            }
            (Self::Token(field, _), FileUpdate::Token(secret)) => {
                replace_token(whose, admin, *field, secret);
                false
            }
            _ => {
                self.set_mistakes(1);
                false
            }
        }
    }

    /// Whether a `deny_file` has lost all its entries, once `update` is applied.
    pub(super) fn is_emptied(&self, update: Option<&FileUpdate>, was_emptied: bool) -> bool {
        let Self::List(access_list, ListKind::Deny, _) = self else {
            return false;
        };
        let Some(FileUpdate::List(Some(addresses))) = update else {
            return was_emptied;
        };
        addresses.ranges() == 0
            && (was_emptied || access_list.lists().get(ListKind::Deny).ranges() > 0)
    }

    /// What to show as a problem after a check that has ended in `state`.
    pub(super) fn fault(&self, state: &FileState, is_emptied: bool) -> Option<FileFault> {
        match self {
            Self::Token(..) => state.mistake().map(|_| FileFault::UnusableToken),
            Self::Pool(_) => state.mistake().map(|_| FileFault::UnusableBrokerTls),
            _ => is_emptied.then_some(FileFault::EmptiedDenyFile),
        }
    }

    /// Replaces the number of mistakes in changed files. Returns the former one.
    pub(super) fn set_mistakes(&self, mistakes: usize) -> usize {
        match self {
            Self::Listener(store, _) => store.set_mistake_count(mistakes),
            Self::List(access_list, which, _) => {
                access_list.set_refused(*which, mistakes > 0).into()
            }
            Self::RemovedListener(..) | Self::Pool(_) | Self::Token(..) => 0,
        }
    }

    /// Withdraws a token whose check has not returned for `waited`, as on a file system that hangs.
    pub(super) fn withdraw_if_overdue(
        &self,
        whose: &str,
        waited: Duration,
        admin: &SharedSettings,
    ) {
        if let Self::Token(field, _) = self
            && waited >= token::WITHDRAWN_AFTER
        {
            replace_token(whose, admin, *field, Secret::new(String::new()));
        }
    }

    /// Reports a check that does not return. Returns the number of mistakes before that.
    pub(super) fn report_hang(&self, whose: &str) -> usize {
        tracing::error!(target: LOG_TARGET,
            whose,
            "cannot read changed files: the file system hangs; the previous contents stay in use"
        );
        self.set_mistakes(1)
    }
}

/// Why files for which a command has waited are not in force yet.
pub(super) fn why_not_loaded(state: &FileState) -> String {
    if state.awaited_quiet() == Some(QUIET_INCOMPLETE_LIST) {
        let seconds = QUIET_INCOMPLETE_LIST.as_secs();
        return format!(
            "the file is empty or does not end with a line feed, so it may be cut off and is only loaded after {seconds} s"
        );
    }
    "a file is not loaded yet, because it is still being written or read".to_owned()
}

fn check_listener(
    whose: &str,
    state: FileState,
    store: &Store,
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
    (state, renewal.map(|renewal| FileUpdate::Certificates(Box::new(renewal))))
}

fn check_pool(whose: &str, state: FileState, outbound: &OutboundTls) -> FileState {
    let quiet = || QUIET;
    state.check(whose, outbound.files(), quiet, |_| match outbound.renew(&files(&System)) {
        Ok(false) => Vec::new(),
        Ok(true) => {
            tracing::info!(target: LOG_TARGET, whose, "certificates for brokers read");
            Vec::new()
        }
        Err(mistakes) => describe(&mistakes),
    })
}

fn check_list(
    whose: &str,
    state: FileState,
    which: ListKind,
    path: &Path,
) -> (FileState, Option<FileUpdate>) {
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
        match read_list(which, path, content) {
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
    let file = &in_force.file;
    let lapsed_at = state.token_lapsed_at;
    // A missing or empty file is a step of many replacements, and no error until it lasts.
    let quiet = || match token::read(in_force) {
        Err(error) if error.is_absence() => token::WITHDRAWN_AFTER,
        _ => QUIET,
    };
    let mut has_changed = false;
    let mut state = state.check(whose, vec![file.clone()], quiet, |_| {
        has_changed = true;
        // The log says of a mistake that the previous contents stay in use.
        let error = token::read(in_force).err();
        let error = error.filter(|error| !error.is_absence() && !in_force.is_withdrawn());
        Vec::from_iter(error.map(|error| format!("{}: {error}", file.display())))
    });
    // An untouched file is not read, so that a lack of descriptors withdraws no token.
    if !(has_changed || state.is_pending() || lapsed_at.is_some() || in_force.is_withdrawn()) {
        return (state, None);
    }
    state.token_lapsed_at = None;
    let secret = match token::read(in_force) {
        Ok(secret) if secret == in_force.secret => None,
        Ok(secret) if !state.is_pending() => Some(secret),
        _ if in_force.is_withdrawn() => None,
        _ if lapsed_at.is_some_and(|at| at.elapsed() >= token::WITHDRAWN_AFTER) => {
            Some(Secret::new(String::new()))
        }
        _ => {
            state.token_lapsed_at = Some(lapsed_at.unwrap_or_else(Instant::now));
            None
        }
    };
    (state, secret.map(FileUpdate::Token))
}

/// The keys of the withdrawn tokens.
pub(super) fn withdrawn_tokens(admin: &AdminSettings) -> impl Iterator<Item = &'static str> {
    let tokens = TOKEN_KEYS.into_iter().zip([&admin.token, &admin.write_token]);
    let withdrawn =
        tokens.filter(|(_, token)| token.as_ref().is_some_and(AdminToken::is_withdrawn));
    withdrawn.map(|(key, _)| key)
}

fn replace_token(whose: &str, admin: &SharedSettings, field: TokenField, secret: Secret) {
    let mut settings = AdminSettings::clone(&admin.load());
    if let Some(token) = field(&mut settings).as_mut().filter(|token| token.secret != secret) {
        token.secret = secret;
        let is_withdrawn = token.is_withdrawn();
        admin.store(Arc::new(settings));
        if is_withdrawn {
            tracing::warn!(target: LOG_TARGET, whose, "token withdrawn, because its file is missing, empty or unusable; write a new one");
        } else {
            tracing::info!(target: LOG_TARGET, whose, "token read");
        }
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

/// Returns whether the files differ from those in use.
fn renew(store: &Store, renewal: IdentityRenewal) -> bool {
    let prepared = renewal.prepared.filter(|prepared| store.differs(prepared));
    let differs = prepared.is_some();
    if let Some(prepared) = prepared {
        for warning in renewal.warnings {
            tracing::warn!(target: LOG_TARGET, listener = store.name(), %warning, "certificate warning");
        }
        store.commit(prepared);
        log_certificates(&store.contents());
    }
    store.set_mistake_count(renewal.mistakes.len());
    differs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_token_is_withdrawn_when_its_file_has_been_missing_or_empty_for_ten_seconds() {
        let file = std::env::temp_dir().join(format!("tidegate-withdrawn-{}", std::process::id()));
        // The file is absent from the fifth second until `back_at`. Each update is the second and
        // the token.
        for (is_deleted, back_at, expected) in [
            (true, 14, &[(15, "new")][..]),
            (false, 14, &[(15, "new")]),
            (true, 20, &[(15, ""), (21, "new")]),
            (false, 20, &[(15, ""), (21, "new")]),
        ] {
            let mut token = AdminToken {
                file: file.clone(),
                is_stream: false,
                secret: Secret::new("old".into()),
            };
            let mut state = FileState::default();
            let mut updates = Vec::new();
            for second in 0..30 {
                match second {
                    0 => std::fs::write(&file, "old\n").unwrap(),
                    5 if is_deleted => std::fs::remove_file(&file).unwrap(),
                    5 => std::fs::write(&file, "\n").unwrap(),
                    _ if second == back_at => std::fs::write(&file, "new\n").unwrap(),
                    _ => {}
                }
                let (next, update) = check_token("nobody", state, &token);
                state = next;
                if let Some(FileUpdate::Token(secret)) = update {
                    updates.push((second, secret.expose().to_owned()));
                    token.secret = secret;
                }
                tokio::time::advance(Duration::from_secs(1)).await;
            }
            std::fs::remove_file(&file).unwrap();
            let updates: Vec<_> = updates.iter().map(|(at, token)| (*at, token.as_str())).collect();
            assert_eq!(updates, expected, "{is_deleted}");
        }
    }

    /// The tokens that come into force within 30 s, each with its second. The file has the token
    /// "old" at first, and `change` is called for each second from the fifth on.
    async fn token_updates(name: &str, change: impl Fn(&Path, u64)) -> Vec<(u64, String)> {
        let folder = std::env::temp_dir().join(format!("tidegate-{name}-{}", std::process::id()));
        let file = folder.join("token");
        std::fs::create_dir(&folder).unwrap();
        std::fs::write(&file, "old\n").unwrap();
        let mut token =
            AdminToken { file: file.clone(), is_stream: false, secret: Secret::new("old".into()) };
        let mut state = FileState::default();
        let mut updates = Vec::new();
        for second in 0..30 {
            if second >= 5 {
                change(&file, second);
            }
            if second == 9 {
                state.record_reload();
            }
            let (next, update) = check_token("nobody", state, &token);
            state = next;
            if let Some(FileUpdate::Token(secret)) = update {
                updates.push((second, secret.expose().to_owned()));
                token.secret = secret;
            }
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        std::fs::remove_dir_all(folder).unwrap();
        updates
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_is_withdrawn_after_ten_seconds_whatever_has_replaced_its_file() {
        use std::os::unix::fs::symlink;
        let replacements: [fn(&Path) -> std::io::Result<()>; 6] = [
            |file| std::fs::write(file, "two\nlines\n"),
            |file| std::fs::write(file, b"\xff\0"),
            |file| std::fs::write(file, "n"),
            |file| std::fs::create_dir(file),
            |file| symlink("/dev/null", file),
            |file| symlink(file, file),
        ];
        for (index, replace) in replacements.into_iter().enumerate() {
            let updates = token_updates("replaced", |file, second| {
                if second == 5 {
                    std::fs::remove_file(file).and_then(|()| replace(file)).unwrap();
                }
            });
            assert_eq!(updates.await, [(15, String::new())], "{index}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_file_that_keeps_changing_does_not_keep_its_former_token_valid() {
        let updates = token_updates("changing", |file, second| {
            std::fs::write(file, format!("a\n{:1$}b\n", "", second.try_into().unwrap())).unwrap();
        });
        assert_eq!(updates.await, [(15, String::new())]);
    }

    #[tokio::test(start_paused = true)]
    async fn short_gaps_in_the_file_do_not_add_up_to_a_withdrawal() {
        let updates = token_updates("gaps", |file, second| {
            std::fs::write(file, if second % 8 == 0 { "old\n" } else { "\0" }).unwrap();
        });
        assert_eq!(updates.await, []);
    }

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
                let (next, update) = check_list("nobody", state, ListKind::Deny, &path);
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

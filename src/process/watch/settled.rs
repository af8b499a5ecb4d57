//! Detects changed files by their metadata, and waits until they are completely written.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tidegate_runtime::clock::system_clock;
use tokio::time::Instant;

/// Files that are written for longer than this are read anyway. Someone may be adding lines one by
/// one, perhaps during an attack.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Files that have not changed for this long at the first check are the same as at the start. No
/// two clocks differ by that much.
const LONG_AGO: Duration = Duration::from_secs(60 * 60);

/// The last state of the files of one listener or pool, and the errors in them.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct FileState {
    stamps: Stamps,
    pending: Option<PendingChange>,
    /// The stamps of files whose content is known to differ from that in force.
    differing: Stamps,
    /// The stamps of a change that was still unread at the last reload.
    reloaded: Option<Stamps>,
    mistakes: Vec<String>,
    is_logged: bool,
    /// When the files were last read. `None` has files with mistakes read again.
    read_at: Option<Instant>,
    /// Since when the file of a token has not yielded the token in force. Neither further changes
    /// of the file nor reloads postpone its withdrawal.
    pub(super) token_lapsed_at: Option<Instant>,
}

/// Changed files that may still be written.
#[derive(Clone, PartialEq)]
struct PendingChange {
    stamps: Stamps,
    /// The time of the last change.
    since: Instant,
    /// The time of the first change.
    begun: Instant,
    /// For how long the files have to stay the same.
    quiet: Duration,
}

type Stamps = BTreeMap<PathBuf, Option<MetadataStamp>>;

/// Metadata that shows a change without reading the file: device, inode, size, and the times of the
/// last modification and status change. `chmod` and `chown` only change the latter. The times of a
/// folder change with its entries.
pub(super) type MetadataStamp = ([u64; 3], [(i64, i64); 2]);

impl FileState {
    /// The files have changed, and were not read yet.
    pub(crate) const fn is_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Whether the next check has something to decide even without another change.
    pub(super) const fn is_unsettled(&self) -> bool {
        self.is_pending() || self.token_lapsed_at.is_some()
    }

    pub(super) fn file_count(&self) -> usize {
        self.stamps.len()
    }

    /// For how long changed files have to stay the same before they are read.
    pub(super) fn awaited_quiet(&self) -> Option<Duration> {
        self.pending.as_ref().map(|pending| pending.quiet)
    }

    /// The first reason why the files could not be used when they were last read.
    pub(super) fn mistake(&self) -> Option<&str> {
        self.mistakes.first().map(String::as_str)
    }

    /// Has the next check read files with mistakes again, unless they were read within `pause`. An
    /// error such as a lack of descriptors passes without a change of the file.
    pub(super) fn retry_after(&mut self, pause: Duration) {
        self.read_at.take_if(|at| at.elapsed() >= pause);
    }

    /// A reload has accepted the files.
    pub(super) fn record_reload(&mut self) {
        self.mistakes.clear();
        self.differing.clear();
        self.is_logged = false;
        self.reloaded = self.pending.as_ref().map(|pending| pending.stamps.clone());
    }

    /// Whether an operator has reloaded since the change that is about to be read.
    pub(super) fn is_confirmed(&self) -> bool {
        self.pending.as_ref().is_some_and(|pending| Some(&pending.stamps) == self.reloaded.as_ref())
    }

    /// Takes files with new metadata as read if their content `is_loaded` already.
    pub(super) fn skip_if(&mut self, files: Vec<PathBuf>, is_loaded: impl FnOnce() -> bool) {
        let stamps = stamps_of(files);
        // Only reading the files ends the report of a mistake.
        if stamps == self.stamps || stamps == self.differing || !self.mistakes.is_empty() {
            return;
        }
        if is_loaded() {
            self.stamps = stamps;
        } else {
            self.differing = stamps;
        }
    }

    /// Reads the files if they have changed and then stayed the same for `quiet`, or if they had
    /// errors that were not logged yet. The argument of `read`: whether the files may still be
    /// written.
    pub(crate) fn check(
        mut self,
        whose: &str,
        files: Vec<PathBuf>,
        quiet: impl FnOnce() -> Duration,
        read: impl FnOnce(bool) -> Vec<String>,
    ) -> Self {
        let stamps = stamps_of(files);
        let is_first =
            self.stamps.is_empty() && self.pending.is_none() && self.differing.is_empty();
        if is_first && are_old(&stamps, system_clock()()) {
            self.stamps.clone_from(&stamps);
        }
        let retries = !self.mistakes.is_empty() && (!self.is_logged || self.read_at.is_none());
        let mut is_being_written = false;
        if self.stamps != stamps {
            let now = Instant::now();
            let pending = self.pending.take();
            let begun = pending.as_ref().map_or(now, |pending| pending.begun);
            let since = pending.filter(|pending| pending.stamps == stamps);
            let since = since.map_or(now, |pending| pending.since);
            let quiet = quiet();
            is_being_written = now - since < quiet;
            if is_being_written && now - begun < TIMEOUT {
                let pending = PendingChange { stamps, since, begun, quiet };
                self.pending = Some(pending);
                return self;
            }
        } else if !retries {
            self.pending = None;
            return self;
        }
        let mistakes = read(is_being_written);
        let persists = !mistakes.is_empty() && mistakes == self.mistakes;
        if persists && !self.is_logged {
            log_mistakes(whose, &mistakes);
        }
        Self {
            stamps,
            mistakes,
            is_logged: persists,
            read_at: Some(Instant::now()),
            ..Self::default()
        }
    }
}

fn stamps_of(files: Vec<PathBuf>) -> Stamps {
    files.into_iter().map(|path| (path.clone(), stamp(&path))).collect()
}

/// `now`: since the Unix epoch.
fn are_old(stamps: &Stamps, now: Duration) -> bool {
    let long_ago = now.saturating_sub(LONG_AGO).as_secs().cast_signed();
    let mut stamps = stamps.values();
    stamps.all(|stamp| stamp.is_some_and(|(_, [_, (changed, _)])| changed < long_ago))
}

fn log_mistakes(whose: &str, mistakes: &[String]) {
    for mistake in mistakes {
        tracing::error!(whose, %mistake, "a changed file cannot be used; the previous contents stay in use");
    }
}

pub(super) fn stamp(path: &Path) -> Option<MetadataStamp> {
    let found = std::fs::metadata(path).ok()?;
    let written = (found.mtime(), found.mtime_nsec());
    let changed = (found.ctime(), found.ctime_nsec());
    Some(([found.dev(), found.ino(), found.size()], [written, changed]))
}

#[cfg(test)]
mod tests {
    use crate::process::watch::settled::*;
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt as _;

    #[tokio::test(start_paused = true)]
    async fn files_are_read_when_writes_stop_or_after_half_a_minute() {
        let path = std::env::temp_dir().join(format!("tidegate-fresh-{}", std::process::id()));
        let (mut state, mut reads) = (FileState::default(), Vec::new());
        for second in 0..50_usize {
            // The file is written once, and continuously from the tenth second on.
            if second == 0 || second >= 10 {
                std::fs::write(&path, "x".repeat(second)).unwrap();
            }
            let quiet = || Duration::from_secs(2);
            state = state.check("nobody", vec![path.clone()], quiet, |is_being_written| {
                reads.push((second, is_being_written));
                Vec::new()
            });
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        std::fs::remove_file(path).unwrap();
        assert_eq!(reads, [(2, false), (40, true)]);
    }

    #[test]
    fn nobody_waits_for_files_whose_content_is_loaded() {
        for is_loaded in [true, false] {
            let mut state = FileState::default();
            state.skip_if(vec![PathBuf::new()], || is_loaded);
            state.skip_if(vec![PathBuf::new()], || panic!("compared twice"));
            let state = state.check("nobody", vec![PathBuf::new()], || TIMEOUT, |_| panic!("read"));
            assert_eq!(state.is_pending(), !is_loaded);
        }
    }

    #[test]
    fn a_reload_confirms_the_unread_change_and_no_later_one() {
        let change = |state: FileState, file: &str| {
            state.check("nobody", vec![file.into()], || TIMEOUT, |_| panic!("read"))
        };
        let mut state = change(FileState::default(), "missing");
        assert!(!state.is_confirmed());
        state.record_reload();
        assert!(change(state.clone(), "missing").is_confirmed());
        assert!(!change(state, "another").is_confirmed());
    }

    #[tokio::test(start_paused = true)]
    async fn an_error_that_passes_without_a_change_ends_at_the_next_retry() {
        let mut state = FileState::default();
        let mut reads = Vec::new();
        for second in 0..30 {
            state.retry_after(Duration::from_secs(10));
            state = state.check(
                "nobody",
                vec![PathBuf::new()],
                || Duration::ZERO,
                |_| {
                    reads.push(second);
                    Vec::from_iter((second < 5).then(|| "too many open files".to_owned()))
                },
            );
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!((reads, state.mistake()), (vec![0, 1, 11], None));
    }

    #[test]
    fn old_files_are_not_read_again_at_the_first_check() {
        let file = |changed| ("a".into(), Some(([0; 3], [(0, 0), (changed, 0)])));
        let now = Duration::from_secs(10_000);
        assert!(are_old(&[file(6000)].into(), now));
        assert!(!are_old(&[file(9999)].into(), now));
        assert!(!are_old(&[("a".into(), None)].into(), now));
    }

    #[test]
    fn a_change_of_permissions_counts_as_a_change() {
        let path = std::env::temp_dir().join(format!("tidegate-mode-{}", std::process::id()));
        std::fs::write(&path, "x").unwrap();
        let before = stamp(&path).unwrap();
        // File timestamps may not advance for some milliseconds.
        let change = |mode| std::fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        let mut modes = [0o600, 0o644].into_iter().cycle().take(1_000_000);
        let is_seen = modes.any(|mode| {
            change(mode);
            stamp(&path).unwrap() != before
        });
        std::fs::remove_file(&path).unwrap();
        assert!(is_seen);
    }

    #[test]
    fn files_with_mistakes_are_read_again_until_the_same_ones_are_found_twice() {
        for found in [&[""][..], &["a", ""], &["a", "a"], &["a", "b", "b"]] {
            let (mut state, mut results) = (FileState::default(), found.iter());
            for _ in 0..5 {
                let read = |_| {
                    let mistakes = results.next().expect("read too often");
                    mistakes.split_whitespace().map(str::to_owned).collect()
                };
                state = state.check("nobody", vec![PathBuf::new()], || Duration::ZERO, read);
            }
            assert_eq!(results.next(), None, "{found:?}");
        }
    }
}

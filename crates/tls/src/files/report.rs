//! Findings in the files of a listener: mistakes, warnings and notes.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

/// Most mistakes, and most warnings, that are reported for one file.
const FINDINGS_MAX: usize = 20;

/// A mistake, warning or note, and its location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFinding {
    /// The configuration key of the file in the TLS table: `cert`, `certificates[1].key`.
    pub key: String,
    /// The file.
    pub path: PathBuf,
    /// The line, from 1. `None`: the file as a whole.
    pub line: Option<usize>,
    /// The text for operators. It never contains key material.
    pub message: String,
}

/// All findings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsReport {
    /// Why files cannot be used.
    pub mistakes: Vec<TlsFinding>,
    /// Why some peers will be refused although the files can be used. A cold start goes on and
    /// serves the others; wherever a running instance can stay as it is, these count as mistakes.
    pub lockouts: Vec<TlsFinding>,
    /// What works but is probably not intended.
    pub warnings: Vec<TlsFinding>,
    /// What was read from each file.
    pub notes: Vec<TlsFinding>,
    /// The time at which certificates have to be valid, in seconds since the epoch. `None`:
    /// validity is not checked.
    pub(crate) now: Option<i64>,
}

impl TlsReport {
    /// An empty report that checks the validity of certificates at this time.
    pub(crate) fn at(now: SystemTime) -> Self {
        let seconds = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        Self { now: Some(i64::try_from(seconds).unwrap_or(i64::MAX)), ..Self::default() }
    }

    /// Turns the mistakes from this index on into warnings. They are about a pair that the
    /// configuration does not name, so it is left out.
    pub(crate) fn leave_out(&mut self, since: usize) {
        let mistakes = self.mistakes.split_off(since.min(self.mistakes.len()));
        self.warnings.extend(mistakes.into_iter().map(|mut finding| {
            finding.message.push_str("; this pair is left out");
            finding
        }));
    }
}

impl fmt::Display for TlsFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.display();
        match self.line {
            Some(line) => write!(f, "{path}, line {line}: {}", self.message),
            None => write!(f, "{path}: {}", self.message),
        }
    }
}

pub(crate) struct FileReport<'a> {
    pub(crate) key: String,
    pub(crate) path: &'a Path,
    pub(crate) report: &'a mut TlsReport,
}

impl FileReport<'_> {
    /// Records a mistake. Always returns `None`, so that a reader can end with it.
    pub(crate) fn mistake<T>(
        &mut self,
        line: Option<usize>,
        message: impl fmt::Display,
    ) -> Option<T> {
        let finding = self.finding(line, message);
        push(&mut self.report.mistakes, finding);
        None
    }

    pub(crate) fn lockout(&mut self, line: Option<usize>, message: impl fmt::Display) {
        let finding = self.finding(line, message);
        push(&mut self.report.lockouts, finding);
    }

    pub(crate) fn warning(&mut self, line: Option<usize>, message: impl fmt::Display) {
        let finding = self.finding(line, message);
        push(&mut self.report.warnings, finding);
    }

    pub(crate) fn note(&mut self, message: impl fmt::Display) {
        let finding = self.finding(None, message);
        self.report.notes.push(finding);
    }

    /// A note on one section of the file.
    pub(crate) fn note_at(&mut self, line: usize, message: impl fmt::Display) {
        let finding = self.finding(Some(line), message);
        self.report.notes.push(finding);
    }

    fn finding(&self, line: Option<usize>, message: impl fmt::Display) -> TlsFinding {
        TlsFinding {
            key: self.key.clone(),
            path: self.path.to_owned(),
            line,
            message: message.to_string(),
        }
    }
}

/// The first items, and how many more there are.
pub(crate) fn shortened(mut items: impl Iterator<Item = String>) -> String {
    const NAMED_MAX: usize = 4;
    let mut named: Vec<_> = items.by_ref().take(NAMED_MAX).collect();
    if let more @ 1.. = items.count() {
        named.push(format!("and {more} more"));
    }
    named.join(", ")
}

/// Adds a finding. After [`FINDINGS_MAX`] of one file, one more says that the others are not shown.
fn push(findings: &mut Vec<TlsFinding>, mut finding: TlsFinding) {
    let is_of_file = |other: &&TlsFinding| other.key == finding.key && other.path == finding.path;
    let of_file = findings.iter().filter(is_of_file);
    match of_file.count() {
        0..FINDINGS_MAX => findings.push(finding),
        FINDINGS_MAX => {
            "more of these are not shown".clone_into(&mut finding.message);
            finding.line = None;
            findings.push(finding);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use crate::files::report::*;

    #[test]
    fn the_mistakes_of_one_file_are_limited() {
        let mut report = TlsReport::default();
        for key in ["cert", "key"] {
            let mut file =
                FileReport { key: key.to_owned(), path: Path::new("a.pem"), report: &mut report };
            for line in 1..=1000 {
                file.mistake::<()>(Some(line), "not base64");
            }
        }
        assert_eq!(report.mistakes.len(), 2 * (FINDINGS_MAX + 1));
        assert_eq!(report.mistakes[0].to_string(), "a.pem, line 1: not base64");
        let last = report.mistakes[FINDINGS_MAX].to_string();
        assert_eq!(last, "a.pem: more of these are not shown");
    }
}

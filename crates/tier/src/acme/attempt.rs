//! The record of the tier's last attempt to get a certificate. Members store and exchange it, so
//! that neither a restart nor another member cuts a pause short. Its JSON is a stored format.

use super::{ATTEMPT_TIMEOUT_S, CLOCK_SLACK_S};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

/// Longest text of a failure, in characters. A CA may send any amount.
const TEXT_CHARS_MAX: usize = 400;

/// The errors of RFC 8555 §6.7 that operators meet, and those of tidegate. They are a label of a
/// metric, so the set is closed.
const KINDS: [&str; 19] = [
    "accountDoesNotExist",
    "badCSR",
    "badNonce",
    "caa",
    "connection",
    "dns",
    "externalAccountRequired",
    "incorrectResponse",
    "malformed",
    "rateLimited",
    "rejectedIdentifier",
    "serverInternal",
    "unauthorized",
    "userActionRequired",
    OrderFailure::BAD_CERTIFICATE,
    OrderFailure::CA_UNREACHABLE,
    OrderFailure::CLOCK,
    OrderFailure::INTERRUPTED,
    OrderFailure::UNSTORED,
];

/// Why an attempt has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderFailure {
    kind: String,
    text: String,
}

impl OrderFailure {
    /// The CA has sent a certificate that is of no use.
    pub const BAD_CERTIFICATE: &str = "badCertificate";
    /// The CA has not answered, or not in its protocol.
    pub const CA_UNREACHABLE: &str = "caUnreachable";
    /// The clocks of this host and the CA disagree on whether the certificate is due.
    pub const CLOCK: &str = "clock";
    /// The member has ended, or has given way to another one.
    pub const INTERRUPTED: &str = "interrupted";
    /// The member could not record the attempt on its disk.
    pub const UNSTORED: &str = "unstored";

    /// `text` becomes one short line.
    pub fn new(kind: &str, text: &str) -> Self {
        let line = text.chars().map(|one| if one.is_control() { ' ' } else { one });
        Self { kind: known(kind).to_owned(), text: line.take(TEXT_CHARS_MAX).collect() }
    }

    /// The type of the error, as in RFC 8555 without its prefix, or `other`.
    pub fn kind(&self) -> &'static str {
        known(&self.kind)
    }

    /// The error in words.
    pub fn text(&self) -> &str {
        &self.text
    }

    pub(super) fn interrupted(member: &str) -> Self {
        Self::new(Self::INTERRUPTED, &format!("instance {member} did not finish its order"))
    }
}

fn known(kind: &str) -> &'static str {
    KINDS.into_iter().find(|known| *known == kind).unwrap_or("other")
}

/// The last attempt that a member knows of.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrderAttempt {
    /// The start of the newest certificate that was known. A success thereby outranks any number
    /// of failures in another part of a split tier.
    pub(super) after: u64,
    /// Counts the attempts.
    pub(super) number: u64,
    /// The member that orders.
    pub by: String,
    pub(super) began: u64,
    pub(super) has_ended: bool,
    /// The attempts in a row that have failed.
    pub failures: u32,
    /// The last of those failures.
    pub failure: Option<OrderFailure>,
    /// Nobody orders before this time. It is set when the attempt begins, in case it never ends.
    pub(super) pause_until: u64,
}

impl OrderAttempt {
    /// Whether this record is newer. Of two members that begin at once, the earlier one goes on.
    pub fn replaces(&self, held: Option<&Self>) -> bool {
        fn rank(it: &OrderAttempt) -> impl Ord {
            (it.after, it.number, Reverse((it.began, &it.by)), it.has_ended, it.pause_until)
        }
        held.is_none_or(|held| rank(self) > rank(held))
    }

    /// Whether the clock that made this record was not ahead. Otherwise its times mean nothing.
    pub(super) const fn is_dated_right(&self, now: u64) -> bool {
        self.began <= now.saturating_add(CLOCK_SLACK_S)
    }

    /// When the attempt is overdue. `None`: it has ended, or is overdue already.
    pub fn runs_until(&self, now: u64) -> Option<u64> {
        let overdue_at = self.began.saturating_add(ATTEMPT_TIMEOUT_S + CLOCK_SLACK_S);
        (!self.has_ended && self.is_dated_right(now) && now < overdue_at).then_some(overdue_at)
    }
}

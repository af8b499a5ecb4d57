//! Which of two certificates wins, and when one is renewed.

use super::{CLOCK_SLACK_S, DAY_S, HOUR_S};
use serde::{Deserialize, Serialize};

/// The longest pause between two attempts. A dead address in DNS fails most validations, so a day
/// needs several.
pub const PAUSE_MAX_S: u64 = 6 * HOUR_S;

/// The longest pause is also at most the lifetime divided by this.
const PAUSE_DIVISOR: u64 = 20;

/// A shorter lifetime is renewed after a half, and a longer one after two thirds, as Let's Encrypt
/// advises.
const SHORT_LIFETIME_S: u64 = 10 * DAY_S;

/// No window renews a younger certificate. Let's Encrypt allows one in 34 hours for a set of names,
/// so a CA that always asks for a renewal cannot use up that limit, even if some orders are lost.
const WINDOW_AGE_MIN_S: u64 = 2 * DAY_S;

/// What the members know of each other's certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateDates {
    /// The start of the validity.
    pub not_before: u64,
    /// The end of the validity.
    pub not_after: u64,
    /// A hash of the certificate, which breaks ties.
    pub digest: u64,
}

/// When the CA wants a certificate to be renewed (RFC 9773).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RenewalWindow {
    /// The first second.
    pub start: u64,
    /// The second after the last one.
    pub end: u64,
}

impl CertificateDates {
    const fn lifetime_s(self) -> u64 {
        self.not_after.saturating_sub(self.not_before)
    }

    /// Whether clients would refuse the certificate as not yet valid.
    pub const fn is_ahead(self, now: u64) -> bool {
        self.not_before > now.saturating_add(CLOCK_SLACK_S)
    }

    /// Whether the certificate has expired.
    pub const fn is_expired(self, now: u64) -> bool {
        now > self.not_after
    }

    /// Whether this certificate wins against the one that is `held`. The later expiry must not
    /// decide: when a CA shortens its lifetimes, a revoked certificate would beat its replacement.
    pub fn replaces(self, held: Option<Self>, now: u64) -> bool {
        let rank = |dates: Self| (dates.not_before, dates.digest);
        !self.is_ahead(now) && held.is_none_or(|held| rank(self) > rank(held))
    }

    /// When the certificate is to be renewed. All members choose the same moment of a window.
    /// `parts`: how many parts of a split tier may each order a successor.
    pub fn due_at(self, window: Option<RenewalWindow>, parts: u64) -> u64 {
        let lifetime_s = self.lifetime_s();
        let left_s = if lifetime_s < SHORT_LIFETIME_S { lifetime_s / 2 } else { lifetime_s / 3 };
        let latest = self.not_after - left_s;
        let Some(RenewalWindow { start, end }) = window.filter(|it| it.start < it.end) else {
            return latest;
        };
        let earliest = self.not_before + parts * WINDOW_AGE_MIN_S.min(lifetime_s / PAUSE_DIVISOR);
        (start + self.digest % (end - start)).max(earliest).min(latest)
    }

    /// The longest pause between two attempts to renew this certificate.
    pub fn pause_max_s(self) -> u64 {
        (self.lifetime_s() / PAUSE_DIVISOR).clamp(1, PAUSE_MAX_S)
    }
}

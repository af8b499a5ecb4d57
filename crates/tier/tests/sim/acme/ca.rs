//! A CA with the limits of Let's Encrypt, which is sometimes away, asks for a pause, or lies.

use super::{DAY, HOUR, MINUTE};
use std::collections::BTreeMap;
use tidegate_tier::acme::dates::{CertificateDates, RenewalWindow};

/// What the CA does wrong at present.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CaFault {
    Away,
    /// Refuses with a `Retry-After` of this many seconds.
    Busy(u64),
    /// Sends certificates that are nearly expired, or begin next month. They do not count against
    /// its limits.
    WrongDates,
    /// Asks for the renewal of every certificate at once.
    AlwaysRenew,
}

/// Allows five events, and one more after each `refill`.
struct Limit {
    refill: u64,
    full_at: u64,
}

impl Limit {
    fn take(&mut self, now: u64) -> bool {
        self.full_at = self.full_at.max(now) + self.refill;
        self.full_at <= now + 5 * self.refill
    }
}

pub(super) struct Ca {
    pub(super) fault: Option<CaFault>,
    lifetime: u64,
    has_windows: bool,
    /// No order is exempt, although those within a window would be.
    certificates: Limit,
    failures_by_account: BTreeMap<u64, Limit>,
    pub(super) issued: u64,
    pub(super) exceeded: Option<String>,
}

impl Ca {
    pub(super) const fn new(lifetime: u64, has_windows: bool) -> Self {
        Self {
            fault: None,
            lifetime,
            has_windows,
            certificates: Limit { refill: 34 * HOUR, full_at: 0 },
            failures_by_account: BTreeMap::new(),
            issued: 0,
            exceeded: None,
        }
    }

    pub(super) fn fail_validation(&mut self, account: u64, now: u64) {
        let new = Limit { refill: 12 * MINUTE, full_at: 0 };
        if !self.failures_by_account.entry(account).or_insert(new).take(now) {
            self.exceeded = Some(format!("too many failed validations at {now}"));
        }
    }

    pub(super) fn issue(&mut self, digest: u64, now: u64) -> CertificateDates {
        let not_before = match self.fault {
            Some(CaFault::WrongDates) if digest.is_multiple_of(2) => now + 30 * DAY,
            Some(CaFault::WrongDates) => now - self.lifetime + HOUR,
            _ => {
                self.issued += 1;
                if !self.certificates.take(now) {
                    self.exceeded = Some(format!("too many certificates at {now}"));
                }
                now - HOUR
            }
        };
        CertificateDates { not_before, not_after: not_before + self.lifetime, digest }
    }

    pub(super) fn window(&self, of: CertificateDates) -> Option<RenewalWindow> {
        let usual = of.not_after - self.lifetime / 3 - self.lifetime / 100;
        let start = match self.fault {
            Some(CaFault::Away | CaFault::Busy(_)) => return None,
            Some(CaFault::AlwaysRenew) => of.not_before - 2 * DAY,
            Some(CaFault::WrongDates) => of.not_after + DAY,
            None => usual,
        };
        self.has_windows.then_some(RenewalWindow { start, end: start + self.lifetime / 50 })
    }
}

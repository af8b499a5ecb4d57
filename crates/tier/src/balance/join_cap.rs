//! Limits new connections per second and endpoint over the whole tier: without it, a new and therefore empty endpoint would get every
//! connection of a storm. The rate is absolute, because a slow start relative to the other endpoints makes harmless scale-outs four times
//! slower.
//!
//! Each instance gets a share of the limit in proportion to its own rate, as one token bucket per endpoint. A client pays a token when the
//! endpoint is chosen for it, and waits there while the bucket is in debt. The cap decides when a client connects, never where: the debt
//! ends at a second's worth, and beyond it the cap gives way. When the buckets of all eligible endpoints are empty, the whole tier is beyond
//! the cap, and no client waits for it.

use super::row::Row;

/// The bucket holds what arrives in this time.
const BURST_S: f64 = 0.1;

/// No client waits longer than this for its token.
pub(super) const WAIT_MAX_S: f64 = 1.0;

/// Refills closer together than this are postponed: rounding would swallow them.
const REFILL_STEP_S: f64 = 0.001;

#[derive(Debug)]
pub(super) struct JoinCap {
    /// Over the tier; 0 = no cap.
    per_second: f64,
    /// From 0 to 1.
    share: f64,
    /// When [`Self::refill`] last had something to do.
    pub(super) refilled_at: f64,
}

impl JoinCap {
    pub(super) const fn new(per_second: f64) -> Self {
        Self { per_second, share: 1.0, refilled_at: 0.0 }
    }

    /// Applies a new rate; the buckets start full.
    pub(super) fn configure(&mut self, join_rate: u32, rows: &mut [Row]) {
        self.per_second = f64::from(join_rate);
        for row in rows {
            self.fill(row);
        }
    }

    /// `own` and `peers`: dispatches per second; `members`: live instances, including this one. An idle instance keeps half of an equal
    /// share, so that its first connections need not wait until it has a rate.
    pub(super) fn share_by_rate(&mut self, own: f64, peers: f64, members: u32) {
        let members = f64::from(members);
        let by_rate = (own + 0.5) / (own + peers + 0.5 * members);
        self.share = by_rate.max(0.5 / members).min(1.0);
    }

    pub(super) fn fill(&self, row: &mut Row) {
        row.tokens = self.burst();
    }

    pub(super) fn refill(&mut self, now: f64, rows: &mut [Row]) {
        self.refill_rows(now, rows.iter_mut());
    }

    /// The same for some of the endpoints, which have a cap of their own.
    #[inline]
    pub(super) fn refill_rows<'r>(&mut self, now: f64, rows: impl Iterator<Item = &'r mut Row>) {
        let passed = now - self.refilled_at;
        if passed < REFILL_STEP_S {
            return;
        }
        self.refilled_at = now;
        let burst = self.burst();
        if burst.is_infinite() {
            return;
        }
        let more = passed * self.per_second * self.share;
        let debt_max = self.debt_max();
        for row in rows {
            row.tokens = (row.tokens + more).clamp(debt_max, burst);
        }
    }

    /// Cancels the debt that all eligible endpoints have in common, so that one has a token again. False: one had a token already.
    pub(super) fn cancel_debt(rows: &mut [Row], precedence: u32) -> bool {
        Self::cancel_debt_of(rows, |row| row.belongs(precedence))
    }

    /// The same among some of the endpoints.
    #[inline]
    pub(super) fn cancel_debt_of(rows: &mut [Row], is_included: impl Fn(&Row) -> bool) -> bool {
        let eligible = rows.iter().filter(|row| is_included(row));
        let most = eligible.map(|row| row.tokens * row.weight_inverse);
        let most = most.fold(f64::NEG_INFINITY, f64::max);
        if most >= 1.0 || most.is_infinite() {
            return false;
        }
        for row in rows.iter_mut().filter(|row| is_included(row)) {
            row.tokens += (1.0 - most) * row.weight;
        }
        true
    }

    /// The lowest token balance.
    fn debt_max(&self) -> f64 {
        -self.per_second * self.share * WAIT_MAX_S
    }

    fn burst(&self) -> f64 {
        if self.per_second > 0.0 {
            (self.per_second * self.share * BURST_S).max(1.0)
        } else {
            f64::INFINITY
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_follows_the_rates() {
        let mut cap = JoinCap::new(1000.0);
        for (own, peers, members, expected) in [
            (0.0, 0.0, 1, 1.0),
            (500.0, 0.0, 1, 1.0),
            (0.0, 0.0, 4, 0.25),
            (100.0, 300.0, 4, 0.25),
            (0.0, 10_000.0, 4, 0.125),
        ] {
            cap.share_by_rate(own, peers, members);
            assert!((cap.share - expected).abs() < 0.01, "{own} of {peers}: {}", cap.share);
        }
    }

    #[test]
    fn zero_is_no_cap() {
        let mut cap = JoinCap::new(0.0);
        let mut row = Row::for_test();
        cap.fill(&mut row);
        for step in 0..1000 {
            row.tokens -= 1.0;
            cap.refill(f64::from(step), std::slice::from_mut(&mut row));
        }
        assert!(row.tokens >= 1.0);
    }

    #[test]
    fn half_a_second_gives_no_more_than_rate_and_burst() {
        let mut cap = JoinCap::new(1000.0);
        let mut row = Row::for_test();
        cap.fill(&mut row);
        let mut taken = 0;
        for step in 0..5000 {
            cap.refill(f64::from(step) * 1e-4, std::slice::from_mut(&mut row));
            if row.tokens >= 1.0 {
                row.tokens -= 1.0;
                taken += 1;
            }
        }
        assert!((590..=601).contains(&taken), "{taken}");
    }
}

//! Paces the closing of connections.

use std::time::Duration;

/// The interval of the loops that close connections at a rate.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// One connection, in thousandths.
const WHOLE: u64 = 1000;

/// Paces a rate per second over steps of any length. Fractions carry over to the next step.
#[derive(Debug)]
pub(crate) struct ClosePacer {
    per_second: u32,
    members: u32,
    /// Thousandths of one, times `members`.
    credit: u64,
}

impl ClosePacer {
    pub(crate) const fn new(per_second: u32) -> Self {
        Self { per_second, members: 1, credit: 0 }
    }

    /// This member's share of a rate. It starts at a random point, so that members do not act at the same moment.
    pub(crate) fn shared(per_second: u32, members: u32) -> Self {
        let members = members.max(1);
        Self { per_second, members, credit: fastrand::u64(..WHOLE * u64::from(members)) }
    }

    pub(crate) const fn set(&mut self, per_second: u32) {
        self.per_second = per_second;
    }

    pub(crate) const fn share_among(&mut self, members: u32) {
        if members != self.members {
            self.credit = self.credit / self.members as u64 * members as u64;
            self.members = members;
        }
    }

    /// How many are allowed after a step of this length. Saves up no more than one second's worth.
    pub(crate) fn next(&mut self, step: Duration) -> usize {
        let whole = WHOLE * u64::from(self.members);
        let rate = u64::from(self.per_second);
        let step_ms = u64::try_from(step.as_millis()).unwrap_or(u64::MAX);
        let credit = self.credit.saturating_add(rate.saturating_mul(step_ms));
        let credit = credit.min(rate.saturating_mul(WHOLE).max(whole));
        self.credit = credit % whole;
        usize::try_from(credit / whole).unwrap_or(usize::MAX)
    }
}

/// Spreads closes evenly over a time: of N connections, the k-th is due after k/N of it. Each one that ends by itself leaves the others
/// more time.
#[derive(Debug)]
pub(crate) struct CloseSchedule {
    over: Duration,
    /// Closes due until then have been counted.
    since: Duration,
}

impl CloseSchedule {
    pub(crate) const fn over(over: Duration) -> Self {
        Self { over, since: Duration::ZERO }
    }

    /// How many of the `left` connections are due at `now`, measured from the start.
    pub(crate) fn due(&mut self, now: Duration, left: usize) -> usize {
        if now >= self.over {
            return left;
        }
        let connections = u32::try_from(left).unwrap_or(u32::MAX);
        let Some(interval) = self.over.saturating_sub(self.since).checked_div(connections) else {
            return 0;
        };
        let passed = now.saturating_sub(self.since).as_nanos();
        let due = passed / interval.as_nanos().max(1);
        let due = u32::try_from(due).unwrap_or(u32::MAX).min(connections);
        self.since += interval * due;
        due as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ends_are_spread_evenly_over_their_time_and_none_is_early() {
        let over = Duration::from_secs(900);
        for all in [1, 2, 3, 20, 7000] {
            let (mut schedule, mut left, mut now) =
                (CloseSchedule::over(over), all, Duration::ZERO);
            while left > 0 {
                let due = schedule.due(now, left);
                left -= due;
                let closed = all - left;
                let expected = closed as f64 / all as f64;
                let passed = now.as_secs_f64() / over.as_secs_f64();
                let (early, late) = (expected - passed, passed - expected);
                assert!(early < 1e-6, "{closed} of {all} after {now:?}");
                assert!(late < 1.0 / all as f64 + 1e-6, "{closed} of {all}");
                now += POLL_INTERVAL;
            }
            assert!(now <= over + POLL_INTERVAL, "{all}");
        }
        // Connections that end by themselves do not make the others close earlier.
        let mut schedule = CloseSchedule::over(Duration::from_secs(100));
        assert_eq!(schedule.due(Duration::from_secs(10), 10), 1);
        assert_eq!(schedule.due(Duration::from_secs(20), 3), 0);
        assert_eq!(schedule.due(Duration::from_secs(39), 3), 0);
        assert_eq!(schedule.due(Duration::from_secs(40), 3), 1);
        assert_eq!(schedule.due(Duration::from_secs(100), 2), 2);
        assert_eq!(schedule.due(Duration::from_secs(100), 0), 0);
    }

    #[test]
    fn a_rate_is_kept_however_small_its_steps_are() {
        for (rate, expected) in [(1, 1), (3, 3), (19, 19), (500, 500), (100_000, 100_000)] {
            let mut pace = ClosePacer::new(rate);
            let first: usize = (0..10).map(|_| pace.next(POLL_INTERVAL)).sum();
            let second: usize = (0..10).map(|_| pace.next(POLL_INTERVAL)).sum();
            assert_eq!((first, second), (expected, expected), "{rate}");
        }
        // At most one second's worth is saved up.
        assert_eq!(ClosePacer::new(20).next(Duration::from_secs(3600)), 20);
        // Three members share one per second, so each has one in three seconds.
        let mut pace = ClosePacer::shared(1, 3);
        let closed: usize = (0..300).map(|_| pace.next(Duration::from_millis(100))).sum();
        assert_eq!(closed, 10);
    }
}

//! Holds give way to load: the part of the planned closes for which the tier can report returns in
//! time.
//!
//! A return is late if it is reported after the broker has ended the hold. Such a hold has cost
//! datagrams and saved no will. A hold that is lost without any report proves nothing: its client
//! may have gone to another balancer.
//!
//! Under load, `empty`, `level` and `kick` slow down. Shutdowns, upgrades and the removal of a pool
//! have a deadline, so they close some clients without a hold.

use std::time::{Duration, Instant};

/// Returns are judged together over this time.
const WINDOW: Duration = Duration::from_secs(1);

/// Fewer late returns in a window do not show load.
const LATE_MIN: u32 = 10;

/// Some holds go on, to show when returns are in time again.
const SHARE_MIN: f64 = 1.0 / 16.0;

/// What the share regains in a second.
const RECOVERY: f64 = 1.0 / 16.0;

/// The share of planned closes that get a hold. It halves while most returns are reported late, and
/// recovers evenly otherwise.
#[derive(Debug, Default)]
pub struct HoldShare {
    /// One minus the share.
    cut: f64,
    cut_at: Option<Instant>,
    window_start: Option<Instant>,
    in_time: u32,
    late: u32,
    /// The part of a close without a hold that earlier ones have left over.
    owed: f64,
}

impl HoldShare {
    /// A client is back. If its close began before the last cut, it says nothing about the present
    /// share.
    pub fn record_return(&mut self, closed_at: Option<Instant>, is_late: bool) {
        if closed_at >= self.cut_at {
            let count = if is_late { &mut self.late } else { &mut self.in_time };
            *count = count.saturating_add(1);
        }
    }

    /// From 1/16 to 1. Call it at least once a second while returns are recorded.
    pub fn at(&mut self, now: Instant) -> f64 {
        let span = now.saturating_duration_since(*self.window_start.get_or_insert(now));
        if span >= WINDOW {
            if self.late >= LATE_MIN && self.late > self.in_time {
                self.cut = 1.0 - ((1.0 - self.cut) / 2.0).max(SHARE_MIN);
                self.cut_at = Some(now);
            } else {
                self.cut = (self.cut - RECOVERY * span.as_secs_f64()).max(0.0);
            }
            (self.window_start, self.in_time, self.late) = (Some(now), 0, 0);
        }
        1.0 - self.cut
    }

    /// Whether a close that cannot wait gets a hold.
    pub fn admits(&mut self, now: Instant) -> bool {
        self.owed += 1.0 - self.at(now);
        let is_plain = self.owed >= 1.0;
        self.owed = self.owed.fract();
        !is_plain
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::start;

    /// How many of 160 closes get a hold after each second with these returns: late, and in time.
    fn admitted(seconds: &[(u32, u32)]) -> Vec<usize> {
        let (mut share, mut now) = (HoldShare::default(), start());
        share.at(now);
        let after_second = |(late, in_time): &(u32, u32)| {
            (0..*late).for_each(|_| share.record_return(Some(now), true));
            (0..*in_time).for_each(|_| share.record_return(Some(now), false));
            now += WINDOW;
            (0..160).filter(|_| share.admits(now)).count()
        };
        seconds.iter().map(after_second).collect()
    }

    #[test]
    fn a_few_late_returns_and_a_minority_of_them_change_nothing() {
        assert_eq!(admitted(&[(9, 0), (200, 200), (0, 0)]), [160; 3]);
    }

    #[test]
    fn clients_that_were_closed_before_a_cut_cause_no_further_one() {
        let (mut share, closed_at) = (HoldShare::default(), start());
        let after_second = |second| {
            (0..50).for_each(|_| share.record_return(Some(closed_at), true));
            share.at(closed_at + WINDOW * second)
        };
        assert_eq!((0..4).map(after_second).collect::<Vec<_>>(), [1.0, 0.5, 0.5625, 0.625]);
    }

    #[test]
    fn the_share_halves_down_to_a_floor_and_recovers_without_any_return() {
        assert_eq!(admitted(&[(50, 10); 6]), [80, 40, 20, 10, 10, 10]);
        let recovery = admitted(&[[(50, 10)].as_slice(), &[(0, 0); 9]].concat());
        assert_eq!(recovery, [80, 90, 100, 110, 120, 130, 140, 150, 160, 160]);
    }
}

//! When this instance's record is sent: a moment after a change, once per gap on average but more
//! often in a burst, and once again because a datagram may be lost. Clients wait for claims, so
//! these are sent at once, and again every few milliseconds until they have ended.
//!
//! Clients that connect some milliseconds apart are balanced exactly without a claim if each one's
//! record arrives before the next client, hence the bursts. Counts that decide nothing are no such
//! change: they wait for the next heartbeat (`balance::drift`).

use crate::members::timing::{CLAIM_GAP_MAX, PUSH_DELAY, REPEAT_AFTER, gap};
use std::time::{Duration, Instant};

/// How many pushes a burst may take in advance.
const BURST: u32 = 32;

/// In a burst, pushes are this fraction of a gap apart.
const BURST_SHARE: u32 = 5;

/// How long a member may hold back a change. Connections open and close, so `rate` dispatches per
/// second are twice as many changes. Below one change per gap, no push waits for the gap.
pub fn push_delay_max(members: usize, rate: f64) -> Duration {
    let gap = gap(members);
    if 2.0 * rate * gap.as_secs_f64() < 1.0 { PUSH_DELAY.max(gap / BURST_SHARE) } else { gap }
}

/// The content of a push.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Push {
    /// What has changed since the last one.
    Changes,
    /// Like [`Self::Changes`], for changes that have waited for a heartbeat. It is not repeated,
    /// because the next heartbeat shows its loss soon enough.
    Deferred,
    /// All records again, in case the last push was lost.
    Repeat,
    /// All records, as a complete list.
    All,
}

/// The schedule of one member's pushes.
#[derive(Clone, Debug, Default)]
pub struct PushSchedule {
    changed_at: Option<Instant>,
    all: bool,
    last_at: Option<Instant>,
    /// When the pushes so far would end if they kept the gap. Bursts move it ahead of now.
    paced_until: Option<Instant>,
    /// The last push with changes was repeated.
    repeated: bool,
    /// This member has open claims, published or not.
    has_claims: bool,
    /// When claims were last pushed.
    claimed_at: Option<Instant>,
}

impl PushSchedule {
    /// Records a change.
    pub fn change(&mut self, now: Instant) {
        self.changed_at.get_or_insert(now);
    }

    /// Records a change that needs a complete push: a new generation, or leaving.
    pub fn change_all(&mut self, now: Instant) {
        self.change(now);
        self.all = true;
    }

    /// Whether deferred changes need a push of their own. Any planned one takes them along.
    pub fn is_idle(&self, members: usize) -> bool {
        self.last_at.is_some() && self.due(members).is_none()
    }

    /// Records a new claim.
    pub fn claim(&mut self, now: Instant) {
        self.change(now);
        self.has_claims = true;
    }

    /// Records whether the push that was just taken contained claims.
    pub const fn mark_claims(&mut self, has_claims: bool) {
        // The end of a claim is news, too.
        self.repeated &= !self.has_claims;
        self.has_claims = has_claims;
        if has_claims {
            self.claimed_at = self.last_at;
        }
    }

    /// When the next push is due. `None` if everything was sent, and before the first push, which
    /// is due at once.
    pub fn due(&self, members: usize) -> Option<Instant> {
        let last = self.last_at?;
        if self.has_claims {
            let claim_gap = (gap(members) / BURST_SHARE).min(CLAIM_GAP_MAX);
            return Some(self.claimed_at.map_or(last, |at| at + claim_gap));
        }
        let Some(changed_at) = self.changed_at else {
            return (!self.repeated).then_some(last + REPEAT_AFTER);
        };
        let next = last + gap(members) / BURST_SHARE;
        let allowed = self.allowed(members);
        Some(allowed.map_or(next, |at| at.max(next)).max(changed_at + PUSH_DELAY))
    }

    /// When the average rate allows the next push: at most one gap after the last one, even if the
    /// gap was longer before members left.
    fn allowed(&self, members: usize) -> Option<Instant> {
        let gap = gap(members);
        let allowed = self.paced_until?.checked_sub(gap * BURST)?;
        Some(allowed.min(self.last_at? + gap))
    }

    /// During many changes: when the next push may be sent. Changes need not wake the task before.
    pub fn paced(&self, members: usize, now: Instant) -> Option<Instant> {
        let soon = now + gap(members) / BURST_SHARE;
        self.allowed(members).filter(|at| *at > soon)
    }

    /// New data was sent and has to be repeated.
    pub const fn mark_sent(&mut self) {
        self.repeated = false;
    }

    /// The push to send now, if one is due.
    pub fn take(&mut self, members: usize, now: Instant) -> Option<Push> {
        let is_due = match self.due(members) {
            Some(due) => now >= due,
            None => self.last_at.is_none(),
        };
        if !is_due {
            return None;
        }
        let changed = self.changed_at.take().is_some() || self.last_at.is_none();
        let push = if self.all || self.last_at.is_none() {
            Push::All
        } else if changed {
            Push::Changes
        } else {
            Push::Repeat
        };
        if changed && !self.has_claims {
            let paced = self.paced_until.map_or(now, |until| until.max(now));
            self.paced_until = Some(paced + gap(members));
        }
        if push == Push::Repeat {
            self.repeated = true;
        }
        self.all = false;
        self.last_at = Some(now);
        Some(push)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]
mod tests {
    use crate::members::push_schedule::*;

    fn run(changes_ms: &[u64], members: usize, until_ms: u64) -> Vec<(u64, Push)> {
        let start = Instant::now();
        let mut schedule = PushSchedule::default();
        let mut sent = Vec::new();
        for ms in 0..until_ms {
            let now = start + Duration::from_millis(ms);
            if changes_ms.contains(&ms) {
                schedule.change(now);
            }
            if let Some(push) = schedule.take(members, now) {
                sent.push((ms, push));
                if push != Push::Repeat {
                    schedule.mark_sent();
                }
            }
        }
        sent
    }

    fn times(sent: &[(u64, Push)], from_ms: u64) -> Vec<u64> {
        let times = sent.iter().map(|(ms, _)| *ms);
        times.filter(|ms| *ms >= from_ms).collect()
    }

    #[test]
    fn a_change_after_silence_goes_out_a_moment_later_and_is_repeated_once() {
        assert_eq!(
            run(&[500], 3, 1900),
            vec![(0, Push::All), (50, Push::Repeat), (501, Push::Changes), (551, Push::Repeat),]
        );
    }

    #[test]
    fn a_burst_is_pushed_as_it_comes_and_its_last_change_is_not_lost() {
        let changes: Vec<u64> = (1000..1010).collect();
        let sent = run(&changes, 3, 1045);
        assert_eq!(times(&sent, 1000), vec![1001, 1003, 1005, 1007, 1009]);
    }

    #[test]
    fn it_is_idle_only_after_the_repetition() {
        let start = Instant::now();
        let mut schedule = PushSchedule::default();
        assert!(!schedule.is_idle(3));
        let idle = [0, 10, 50].map(|ms| {
            schedule.take(3, start + Duration::from_millis(ms));
            schedule.is_idle(3)
        });
        assert_eq!(idle, [false, false, true]);
    }

    #[test]
    fn in_the_long_run_the_gap_is_kept() {
        let changes: Vec<u64> = (1000..3000).collect();
        for (members, gap_ms) in [(3, 10), (10, 20), (50, 100)] {
            let sent = times(&run(&changes, members, 3000), 1000);
            let most = 2000 / gap_ms + usize::try_from(BURST).unwrap() + 1;
            assert!(sent.len() <= most, "{members} members: {} pushes", sent.len());
            let late = sent.windows(2).rev().take(3);
            let mut apart = late.map(|pair| pair[1] - pair[0]);
            assert!(apart.all(|apart| apart == gap_ms as u64), "{members} members: {sent:?}");
        }
    }

    #[test]
    fn under_steady_changes_the_time_of_the_next_push_is_known() {
        let start = Instant::now();
        let mut schedule = PushSchedule::default();
        let at = |ms| start + Duration::from_millis(ms);
        for ms in 0..1000 {
            schedule.change(at(ms));
            if schedule.take(3, at(ms)).is_some() {
                let next = schedule.paced(3, at(ms));
                assert!(next.is_none() || ms >= 50, "{ms}: a burst is let through");
                assert!(next.is_some() || ms < 200, "{ms}");
                assert!(next.is_none_or(|next| next <= at(ms + 10)));
            }
        }
        assert_eq!(schedule.paced(3, at(2000)), None);
    }

    #[test]
    fn no_push_waits_longer_than_a_gap_when_the_tier_shrinks() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut schedule = PushSchedule::default();
        let mut last = 0;
        for ms in 0..6000 {
            schedule.change(at(ms));
            let members = if ms < 5000 { 50 } else { 5 };
            if schedule.take(members, at(ms)).is_some() {
                assert!(ms - last <= 100 && (ms < 5100 || ms - last <= 10), "{last}, {ms}");
                last = ms;
            }
        }
    }

    #[test]
    fn the_maximum_push_delay_depends_on_the_members_and_the_rate() {
        assert_eq!(push_delay_max(3, 0.0), Duration::from_millis(2));
        assert_eq!(push_delay_max(3, 49.0), Duration::from_millis(2));
        assert_eq!(push_delay_max(3, 51.0), Duration::from_millis(10));
        assert_eq!(push_delay_max(50, 1.0), Duration::from_millis(20));
        assert_eq!(push_delay_max(50, 6.0), Duration::from_millis(100));
    }
}

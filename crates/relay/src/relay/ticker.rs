//! Advances the clock of a worker, and decides how long the worker may sleep.
//!
//! A worker wakes for ticks only as the check of a connection comes near, and then counts those
//! that it has slept through. Time in which the process did not run (stopped, or on a host that was
//! paused or moved) must not count as idle, because nothing could be received. Such a pause shows
//! as a wake-up that comes late.
//!
//! A pause of less than 5 s can end within a sleep, and then counts as idle time. Each such pause
//! can bring a silent client's timeout forward by up to a quarter.

use super::worker_clock::WorkerClock;
use tokio::time::Instant;

/// A pause that ends before the sleep does goes unnoticed. So a sleep takes only this fraction of
/// the time until the first check, and a pause cannot use up a short timeout.
const SLEEP_FRACTION: u32 = 4;

/// The longest sleep while a check is pending: five seconds, which is half of the default
/// `keep_alive_slack`.
const SLEEP_TICKS_MAX: u32 = 20;

/// The longest sleep while no check is pending: a day.
const SLEEP_TICKS_WITHOUT_CHECK: u32 = 345_600;

/// The tick of a check if there is none.
pub(super) const NEVER: u32 = u32::MAX;

#[derive(Debug)]
pub(super) struct Ticker {
    clock: WorkerClock,
    next_tick: Instant,
    /// The tick of the first check, for which `wake_at` was computed. `None`: the clock has
    /// advanced since.
    planned_for: Option<u32>,
    wake_at: Instant,
    /// A late wake-up has been postponed by one turn.
    was_late: bool,
    /// Before this tick, a sleep lasts one tick. Otherwise pauses that recur could each discard a
    /// whole sleep, and no check would come due.
    short_sleeps_until: u32,
}

impl Ticker {
    pub(super) fn new(clock: WorkerClock, now: Instant) -> Self {
        clock.advance(0, now.into_std());
        let next_tick = now + WorkerClock::TICK;
        Self {
            clock,
            next_tick,
            planned_for: None,
            wake_at: next_tick,
            was_late: false,
            short_sleeps_until: 0,
        }
    }

    pub(super) fn tick(&self) -> u32 {
        self.clock.now()
    }

    /// When to wake for a check at the tick `due`. That may be in the past.
    #[inline]
    pub(super) fn wake_at(&mut self, due: u32) -> Instant {
        if self.planned_for != Some(due) {
            self.plan(due);
        }
        self.wake_at
    }

    fn plan(&mut self, due: u32) {
        let ticks_max = if self.tick() < self.short_sleeps_until { 1 } else { SLEEP_TICKS_MAX };
        let ticks = match due {
            NEVER => SLEEP_TICKS_WITHOUT_CHECK,
            _ => due.saturating_sub(self.tick()).div_ceil(SLEEP_FRACTION).min(ticks_max),
        };
        self.planned_for = Some(due);
        self.wake_at = self.next_tick + WorkerClock::TICK * ticks - WorkerClock::TICK;
    }

    /// Call this after each wait, before any connection reads the clock.
    #[inline]
    pub(super) fn advance(&mut self, now: Instant) {
        if now >= self.next_tick {
            self.catch_up(now);
        }
    }

    fn catch_up(&mut self, now: Instant) {
        let is_late = now > self.wake_at.max(self.next_tick) + WorkerClock::TICK;
        if is_late && !std::mem::replace(&mut self.was_late, true) {
            // Nobody knows when the pause began, so the whole sleep counts as one tick. That comes
            // in the next turn, because the events of this one may have been fetched
            // before the pause.
            (self.next_tick, self.wake_at) = (now, now);
            self.short_sleeps_until = self.tick().saturating_add(SLEEP_TICKS_MAX);
            return;
        }
        if is_late {
            self.next_tick = now;
        }
        let missed = WorkerClock::whole_ticks(now - self.next_tick);
        let began_at = self.next_tick + WorkerClock::TICK * missed;
        self.clock.advance(missed + 1, began_at.into_std());
        self.next_tick = began_at + WorkerClock::TICK;
        self.planned_for = None;
        self.was_late = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn started() -> (Ticker, Instant) {
        let start = Instant::now();
        (Ticker::new(WorkerClock::default(), start), start)
    }

    #[test]
    fn a_worker_wakes_more_often_as_its_first_check_comes_near_and_never_after_it() {
        let (mut ticker, start) = started();
        let mut slept_ticks = Vec::new();
        while ticker.tick() < 120 {
            let (before, at) = (ticker.tick(), ticker.wake_at(120));
            ticker.advance(at + ms(1));
            slept_ticks.push(ticker.tick() - before);
        }
        assert_eq!(slept_ticks, [20, 20, 20, 15, 12, 9, 6, 5, 4, 3, 2, 1, 1, 1, 1]);
        assert_eq!(ticker.wake_at(120), start + ms(30_000), "a check that is left is due at once");
        assert!(ticker.wake_at(NEVER) > start + Duration::from_secs(3600));
        assert_eq!(ticker.wake_at(121), start + ms(30_250));
    }

    #[test]
    fn the_clock_is_right_for_an_event_and_for_other_threads_during_a_sleep() {
        let (mut ticker, start) = started();
        ticker.wake_at(NEVER);
        assert_eq!(ticker.clock.at((start + ms(60_100)).into_std()), 240);
        ticker.advance(start + ms(60_100));
        assert_eq!(ticker.tick(), 240);
        assert_eq!(ticker.clock.at((start + ms(60_300)).into_std()), 241);
    }

    #[test]
    fn a_pause_counts_as_one_tick_and_only_after_another_turn() {
        for due in [1, 8, 400] {
            let (mut ticker, start) = started();
            ticker.wake_at(due);
            let resumed = start + ms(600_000);
            ticker.advance(resumed);
            assert_eq!((ticker.tick(), ticker.wake_at(due)), (0, resumed));
            ticker.advance(resumed + ms(1));
            assert_eq!(ticker.tick(), 1);
        }
    }

    #[test]
    fn pauses_in_any_rhythm_leave_the_clock_about_half_of_the_running_time_at_least() {
        const PERIODS: u64 = 50;
        for run_ms in (1000..20_000).step_by(200) {
            for pause_ms in [300, 1000, 4000, 20_000] {
                let (mut ticker, start) = started();
                let (period_ms, mut now_ms) = (run_ms + pause_ms, 0);
                while now_ms < PERIODS * period_ms {
                    let wake_ms = (ticker.wake_at(1_000_000) - start).as_millis();
                    now_ms = u64::try_from(wake_ms).unwrap().max(now_ms + 1);
                    if now_ms % period_ms >= run_ms {
                        now_ms = now_ms.next_multiple_of(period_ms);
                    }
                    ticker.advance(start + ms(now_ms));
                }
                let counted = WorkerClock::TICK * ticker.tick();
                assert!(counted >= ms(PERIODS * run_ms) * 2 / 5, "{run_ms} {pause_ms} {counted:?}");
            }
        }
    }

    #[test]
    fn sleeps_are_long_again_five_seconds_after_a_pause() {
        let (mut ticker, start) = started();
        ticker.wake_at(400);
        ticker.advance(start + ms(6000));
        let mut slept_ticks = Vec::new();
        while ticker.tick() < 40 {
            let (before, at) = (ticker.tick(), ticker.wake_at(400));
            ticker.advance(at + ms(1));
            slept_ticks.push(ticker.tick() - before);
        }
        assert_eq!(slept_ticks, [&[1; 20][..], &[20]].concat());
    }

    #[test]
    fn the_clock_advances_although_every_turn_is_late() {
        let (mut ticker, start) = started();
        for turn in 1..=10 {
            ticker.wake_at(1);
            ticker.advance(start + ms(1000 * turn));
        }
        assert_eq!(ticker.tick(), 5);
    }
}

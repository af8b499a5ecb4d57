//! When to probe next: at `interval` while the verdict is settled, at `fast_interval` while it is
//! changing.
//!
//! The verdict itself is the pool's. This only follows `rise` and `fall` closely enough to know
//! when fast probes are worth their cost.

use super::Settings;
use super::outcome::OutcomeKind;
use std::time::Duration;

/// Share by which an interval varies both ways, so that instances that started together drift
/// apart.
const JITTER: f64 = 0.1;

/// `fast_interval` divided by this is the minimum pause between two probes of an endpoint.
const PAUSES_PER_FAST_INTERVAL: u32 = 5;

#[derive(Debug)]
pub(super) struct ProbePace {
    interval: Duration,
    fast_interval: Duration,
    rise: u32,
    fall: u32,
    asks_api: bool,
    random: fastrand::Rng,
    settled: Option<OutcomeKind>,
    /// The kind of the last results if it differs from `settled`, and how many there were in a
    /// row.
    candidate: Option<(OutcomeKind, u32)>,
}

impl ProbePace {
    pub(super) fn new(settings: &Settings, random: fastrand::Rng) -> Self {
        Self {
            interval: settings.interval,
            fast_interval: settings.fast_interval.min(settings.interval),
            rise: settings.rise,
            fall: settings.fall,
            asks_api: settings.api_check().is_some(),
            random,
            settled: None,
            candidate: None,
        }
    }

    /// The minimum time from the end of a probe to the start of the next. Each failed client
    /// requests a re-check, and this limits the probes that result. Call it after
    /// [`Self::after`].
    ///
    /// While a broker fails the HTTP check and is not down yet, the pause is HAProxy's: a whole
    /// `fast_interval`. Otherwise a network fault of 7 s would close a pool that HAProxy keeps
    /// open. `is_refused`: the MQTT port is closed, so the broker has to be down before it
    /// starts.
    pub(super) fn pause(&self, is_refused: bool) -> Duration {
        match self.candidate {
            Some((OutcomeKind::Down, _)) if self.asks_api && !is_refused => self.fast_interval,
            _ => self.fast_interval / PAUSES_PER_FAST_INTERVAL,
        }
    }

    /// How much earlier the next probe may start, to share a wake-up with others or with a heartbeat.
    /// None while the verdict is changing, because `rise` and `fall` also stand for a time.
    pub(super) fn leeway(&self) -> Duration {
        match (self.settled, self.candidate) {
            (Some(_), None) => self.interval / 8,
            _ => Duration::ZERO,
        }
    }

    /// Takes a result and returns the time from the start of that probe to the start of the next.
    pub(super) fn after(&mut self, kind: OutcomeKind) -> Duration {
        if kind == OutcomeKind::Local {
            return self.vary(self.interval);
        }
        let Some(settled) = self.settled else {
            self.settled = Some(kind);
            return self.first_phase();
        };
        if kind == settled {
            self.candidate = None;
            return self.vary(self.interval);
        }
        let in_a_row = match self.candidate {
            Some((candidate, count)) if candidate == kind => count.saturating_add(1),
            _ => 1,
        };
        if in_a_row >= self.needed(settled, kind) {
            self.settled = Some(kind);
            self.candidate = None;
            return self.vary(self.interval);
        }
        self.candidate = Some((kind, in_a_row));
        self.vary(self.fast_interval)
    }

    /// How many equal results change the verdict. One is enough between up, draining and full,
    /// which the endpoint reports itself.
    fn needed(&self, settled: OutcomeKind, kind: OutcomeKind) -> u32 {
        match (settled, kind) {
            (_, OutcomeKind::Down) => self.fall,
            (OutcomeKind::Down, _) => self.rise,
            _ => 1,
        }
    }

    fn vary(&mut self, interval: Duration) -> Duration {
        interval.mul_f64(1.0 - JITTER + 2.0 * JITTER * self.random.f64())
    }

    /// All endpoints of a DNS answer get their first probe at the same time. A random delay before
    /// the second spreads those that follow.
    fn first_phase(&mut self) -> Duration {
        // With the HTTP check, `fast_interval` is usually the whole interval.
        let least = if self.asks_api { self.interval / 4 } else { self.fast_interval };
        least + self.interval.saturating_sub(least).mul_f64(self.random.f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(10);
    const FAST: Duration = Duration::from_secs(1);
    const SPREAD: Duration = Duration::from_secs(9);

    fn pace(seed: u64) -> ProbePace {
        let settings = Settings {
            interval: INTERVAL,
            fast_interval: FAST,
            rise: 2,
            fall: 3,
            ..Settings::default()
        };
        ProbePace::new(&settings, fastrand::Rng::with_seed(seed))
    }

    /// 's' slow, 'f' fast.
    fn symbol(delay: Duration) -> char {
        if delay >= INTERVAL.mul_f64(0.9) && delay <= INTERVAL.mul_f64(1.1) {
            's'
        } else if delay >= FAST.mul_f64(0.9) && delay <= FAST.mul_f64(1.1) {
            'f'
        } else {
            '?'
        }
    }

    #[test]
    fn a_probe_only_starts_early_while_the_verdict_is_settled() {
        use OutcomeKind::{Down, Up};
        let mut pace = pace(7);
        let has_leeway = [Up, Down, Down, Down, Up, Up].map(|kind| {
            pace.after(kind);
            !pace.leeway().is_zero()
        });
        assert_eq!(has_leeway, [true, false, false, true, false, true]);
    }

    #[test]
    fn it_is_fast_while_the_verdict_changes() {
        use OutcomeKind::{Down, Draining, Full, Local, Up};
        for (results, expected) in [
            (&[Up, Up, Up][..], "ss"),
            (&[Up, Down, Down, Down, Down], "ffss"),
            (&[Up, Down, Up, Down, Down, Up], "fsffs"),
            (&[Down, Up, Up, Up], "fss"),
            (&[Down, Up, Down, Up, Up], "fsfs"),
            (&[Up, Draining, Full, Up], "sss"),
            (&[Down, Up, Full, Full], "ffs"),
            (&[Up, Local, Down, Local, Down, Down], "sfsfs"),
        ] {
            let mut pace = pace(7);
            pace.after(results[0]);
            let symbols: String =
                results[1..].iter().map(|kind| symbol(pace.after(*kind))).collect();
            assert_eq!(symbols, expected, "{results:?}");
        }
    }

    #[test]
    fn only_a_broker_that_begins_to_fail_the_http_check_gets_a_whole_pause() {
        use OutcomeKind::{Down, Up};
        for (asks_api, is_refused, expected_ms) in [
            (true, false, [200, 1000, 1000, 200, 200, 200]),
            (true, true, [200; 6]),
            (false, false, [200; 6]),
        ] {
            let mut pace = ProbePace { asks_api, ..pace(7) };
            let pauses_ms = [Up, Down, Down, Down, Up, Up].map(|kind| {
                pace.after(kind);
                pace.pause(is_refused).as_millis()
            });
            assert_eq!(pauses_ms, expected_ms, "{asks_api} {is_refused}");
        }
    }

    #[test]
    fn the_first_phase_spreads_over_the_interval() {
        let mut delays: Vec<_> = (0..200).map(|seed| pace(seed).after(OutcomeKind::Up)).collect();
        delays.sort_unstable();
        assert!(delays[0] >= FAST && delays[199] <= INTERVAL);
        for quarter in 0..4 {
            let low = FAST + SPREAD * quarter / 4;
            let high = FAST + SPREAD * (quarter + 1) / 4;
            let count = delays.iter().filter(|delay| (low..high).contains(*delay)).count();
            assert!((30..70).contains(&count), "{count} of 200 in quarter {quarter}");
        }
    }

    #[test]
    fn the_first_phase_of_the_http_check_spreads_without_a_shorter_fast_interval() {
        let http = |seed| ProbePace { asks_api: true, fast_interval: INTERVAL, ..pace(seed) };
        let early = (0..200).filter(|seed| http(*seed).after(OutcomeKind::Up) < INTERVAL * 5 / 8);
        assert!((70..130).contains(&early.count()));
    }

    #[test]
    fn a_fast_interval_above_the_interval_is_the_interval() {
        let settings = Settings { interval: FAST, fast_interval: INTERVAL, ..Settings::default() };
        let mut pace = ProbePace::new(&settings, fastrand::Rng::with_seed(1));
        assert_eq!(pace.after(OutcomeKind::Up), FAST);
        assert_eq!(symbol(pace.after(OutcomeKind::Down)), 'f');
    }
}

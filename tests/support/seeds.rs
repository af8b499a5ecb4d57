//! Which seeds a generated test of either simulation plays, and how many of them may fail.
//!
//! An invariant holds in every seed. Where chance or a known cause fails some seeds, their share
//! has been measured, and may not grow. No bound names a seed, so each holds for fresh seeds, and
//! after a change of the random draws. A better result always passes.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::num::NonZero;
use std::ops::Range;
use std::sync::Mutex;

/// Each bound of a generated test comes from `TIDEGATE_SIM_FROM=1000000 scripts/sim.sh 1000 TEST`.
pub(super) const MEASURED_SEEDS: u32 = 1000;

/// How often chance alone may exceed one bound. A run has about fifty bounds.
const FALSE_ALARMS: f64 = 1.0 / 5000.0;

/// The same for a sum, in standard deviations.
pub(super) const DEVIATIONS: f64 = 3.5;

/// How often the scenario of a known cause is played.
const CAUSE_PLAYS: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Selection {
    /// The first seeds.
    Fixed,
    /// `TIDEGATE_SIM_SEEDS` seeds from `TIDEGATE_SIM_FROM` on.
    Range,
    /// `TIDEGATE_SIM_SEED`. It has to pass, whatever share may fail.
    Replay,
}

/// The seeds that the environment asks for, or the first `count`.
pub(super) fn seeds(count: u64) -> Range<u64> {
    Seeds::of("", count).range
}

#[derive(Debug)]
pub(super) struct Seeds {
    pub(super) test: &'static str,
    pub(super) selection: Selection,
    range: Range<u64>,
}

impl Seeds {
    /// `test` is a part of the test's name, and `count` is how many seeds it plays by default.
    pub(super) fn of(test: &'static str, count: u64) -> Self {
        let number = |name| std::env::var(name).ok().map(|value| value.parse::<u64>().expect(name));
        let count = number("TIDEGATE_SIM_SEEDS").unwrap_or(count);
        match (number("TIDEGATE_SIM_SEED"), number("TIDEGATE_SIM_FROM")) {
            (Some(seed), _) => Self::new(test, Selection::Replay, seed..seed + 1),
            (None, Some(first)) => Self::new(test, Selection::Range, first..first + count),
            (None, None) => Self::new(test, Selection::Fixed, 0..count),
        }
    }

    pub(super) const fn new(test: &'static str, selection: Selection, range: Range<u64>) -> Self {
        Self { test, selection, range }
    }

    pub(super) fn range(&self) -> Range<u64> {
        self.range.clone()
    }

    pub(super) fn play<T: Send>(&self, play: fn(u64) -> T) -> BTreeMap<u64, T> {
        play_on_all_cores(self.range(), play)
    }

    /// The commands that replay the first ten of these seeds, each on a new line.
    pub(super) fn replays(&self, failed: impl IntoIterator<Item = u64>) -> String {
        let command =
            |seed| format!("\nto replay: TIDEGATE_SIM_SEED={seed} scripts/sim.sh 1 {}", self.test);
        failed.into_iter().take(10).map(command).collect::<Vec<_>>().concat()
    }

    /// Judges an invariant.
    #[track_caller]
    pub(super) fn assert_none_fails(&self, failed: &BTreeSet<u64>) {
        let replays = self.replays(failed.iter().copied());
        assert!(failed.is_empty(), "these seeds fail: {failed:?}{replays}");
    }

    /// Judges the share of seeds that do `what`. `measured`: how many of the [`MEASURED_SEEDS`]
    /// did.
    #[track_caller]
    pub(super) fn assert_share_has_not_grown(
        &self,
        what: &str,
        failed: &BTreeSet<u64>,
        measured: u32,
    ) {
        let Self { test, range, .. } = self;
        let allowed = self.failures_allowed(measured);
        let result =
            format!("{test}: {} of the seeds {range:?} {what}, {allowed} may", failed.len());
        report(&result);
        println!("{failed:?}{}", self.replays(failed.iter().copied()));
        assert!(failed.len() <= allowed, "{result}");
    }

    /// The most seeds that chance lets fail, if `measured` of the [`MEASURED_SEEDS`] have failed.
    ///
    /// The measurement was subject to chance, too, so the count has a beta-binomial distribution
    /// (with Jeffreys' prior). A normal distribution would be too narrow for rare failures.
    pub(super) fn failures_allowed(&self, measured: u32) -> usize {
        if self.selection == Selection::Replay {
            return 0;
        }
        let count = self.range().count();
        let failed = f64::from(measured) + 0.5;
        let passed = f64::from(MEASURED_SEEDS - measured) + 0.5;
        let log_passes = |seed| ((passed + seed as f64) / (failed + passed + seed as f64)).ln();
        let mut log_of_exactly: f64 = (0..count).map(log_passes).sum();
        let mut of_more = 1.0;
        for allowed in 0..count {
            of_more -= log_of_exactly.exp();
            if of_more < FALSE_ALARMS {
                return allowed;
            }
            let others = (count - allowed) as f64;
            let ways = others / (allowed + 1) as f64;
            log_of_exactly += (ways * (failed + allowed as f64) / (passed + others - 1.0)).ln();
        }
        count
    }
}

/// Plays the scenario of a known cause with several seeds, and asserts that its mean harm has not
/// grown beyond the `measured` one. The allowance is what chance explains, or a quarter if that is
/// more. Whoever mends the cause makes its scenario a test without an allowance.
#[track_caller]
pub(super) fn assert_known_cause(cause: &str, measured: f64, harm: impl Fn(u64) -> f64) {
    let first = seeds(CAUSE_PLAYS).start;
    let harms: Vec<_> = (first..first + CAUSE_PLAYS).map(harm).collect();
    let allowed = harm_allowed(measured, &harms);
    let found = mean(&harms);
    report(&format!("known cause: {cause}: {found:.1}, measured {measured}, allowed {allowed:.1}"));
    assert!(found <= allowed, "{cause}: {harms:.1?} from seed {first} on");
}

fn harm_allowed(measured: f64, harms: &[f64]) -> f64 {
    // Without a limit, uneven harm would raise its own allowance.
    let of_one_play = deviation(harms).min(measured);
    // The measured mean may be as far off as this one.
    let by_chance = DEVIATIONS * of_one_play * (2.0 / harms.len() as f64).sqrt();
    measured + by_chance.max(measured / 4.0)
}

pub(super) fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

/// The standard deviation of a sample.
pub(super) fn deviation(values: &[f64]) -> f64 {
    let mean = mean(values);
    let squares: f64 = values.iter().map(|value| (value - mean).powi(2)).sum();
    (squares / (values.len().max(2) - 1) as f64).sqrt()
}

/// Prints a result even if the test passes, which `println!` would not.
pub(super) fn report(text: &str) {
    writeln!(std::io::stdout().lock(), "\n{text}").unwrap();
}

pub(super) fn play_on_all_cores<T: Send>(
    seeds: impl Iterator<Item = u64>,
    play: fn(u64) -> T,
) -> BTreeMap<u64, T> {
    let waiting = Mutex::new(seeds.collect::<BTreeSet<_>>());
    let results = Mutex::new(BTreeMap::new());
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, NonZero::get) {
            scope.spawn(|| {
                for seed in std::iter::from_fn(|| waiting.lock().unwrap().pop_first()) {
                    let result = std::panic::catch_unwind(|| play(seed));
                    let result = result.unwrap_or_else(|_| panic!("seed {seed} has panicked"));
                    results.lock().unwrap().insert(seed, result);
                }
            });
        }
    });
    results.into_inner().unwrap()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fresh(count: u64) -> Seeds {
        Seeds::new("a_test", Selection::Range, 50..50 + count)
    }

    /// The expected values are from the closed form of the distribution.
    #[test]
    fn the_allowance_for_a_share_shrinks_with_the_number_of_seeds() {
        let allowed =
            |measured| [100, 1000, 5000].map(|count| fresh(count).failures_allowed(measured));
        assert_eq!(allowed(0), [3, 10, 38]);
        assert_eq!(allowed(30), [11, 63, 278]);
        assert_eq!(allowed(300), [48, 375, 1790]);
    }

    #[test]
    #[should_panic = "to replay: TIDEGATE_SIM_SEED=70 scripts/sim.sh 1 a_test"]
    fn an_invariant_has_no_allowance() {
        fresh(5000).assert_none_fails(&[70].into());
    }

    #[test]
    fn a_replayed_seed_has_to_pass_whatever_the_share_is() {
        assert_eq!(Seeds::new("a_test", Selection::Replay, 70..71).failures_allowed(300), 0);
    }

    #[test]
    fn a_known_cause_may_vary_as_its_plays_do_or_by_a_quarter() {
        assert_eq!(format!("{:.1}", harm_allowed(10.0, &[20.0; 10])), "12.5");
        assert_eq!(format!("{:.1}", harm_allowed(10.0, &[8.0, 12.0].repeat(5))), "13.3");
        assert_eq!(format!("{:.1}", harm_allowed(10.0, &[0.0, 300.0].repeat(5))), "25.7");
    }
}

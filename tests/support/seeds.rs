//! Which seeds a generated test of either simulation plays, and which of them may fail: exactly
//! those in `known_failures.txt`.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZero;
use std::ops::Range;
use std::path::Path;
use std::sync::Mutex;

/// The list is read when a test runs, so that an edit needs no build.
const KNOWN_FAILURES: &str = "src/simulation/known_failures.txt";

/// The tests that read the list. Each is a part of one test's name, and of no other's.
const TESTS: [&str; 12] = [
    "a_flaw",
    "no_arrivals",
    "no_brake",
    "no_conduct",
    "no_failover",
    "no_fleet",
    "no_incident",
    "no_outage",
    "no_promise",
    "no_start",
    "the_judge_passes",
    "without_holds",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Selection {
    /// The first seeds, and all that are listed.
    Fixed,
    /// `TIDEGATE_SIM_SEEDS` seeds from `TIDEGATE_SIM_FROM` on.
    Range,
    /// `TIDEGATE_SIM_SEED`. It has to pass, even if it is listed.
    Replay,
}

#[derive(Debug)]
pub(super) struct Seeds {
    test: &'static str,
    pub(super) selection: Selection,
    range: Range<u64>,
    /// The seeds that are played and have to fail.
    pub(super) known: BTreeSet<u64>,
}

impl Seeds {
    /// `test` is one of [`TESTS`], and `count` is how many seeds it plays by default.
    pub(super) fn of(test: &'static str, count: u64) -> Self {
        let number = |name| std::env::var(name).ok().map(|value| value.parse::<u64>().expect(name));
        let count = number("TIDEGATE_SIM_SEEDS").unwrap_or(count);
        let (selection, range) = match (number("TIDEGATE_SIM_SEED"), number("TIDEGATE_SIM_FROM")) {
            (Some(seed), _) => (Selection::Replay, seed..seed + 1),
            (None, Some(first)) => (Selection::Range, first..first + count),
            (None, None) => (Selection::Fixed, 0..count),
        };
        let mut folders = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors();
        let list = folders.find_map(|one| std::fs::read_to_string(one.join(KNOWN_FAILURES)).ok());
        Self::new(test, selection, range, &list.expect(KNOWN_FAILURES))
    }

    fn new(test: &'static str, selection: Selection, range: Range<u64>, list: &str) -> Self {
        assert!(TESTS.contains(&test), "{test} is none of {TESTS:?}");
        let mut known = listed_seeds(list, test);
        known.retain(|seed| match selection {
            Selection::Fixed => true,
            Selection::Range => range.contains(seed),
            Selection::Replay => false,
        });
        Self { test, selection, range, known }
    }

    /// Without the listed seeds that lie outside of it.
    pub(super) fn range(&self) -> Range<u64> {
        self.range.clone()
    }

    pub(super) fn play<T: Send>(&self, play: fn(u64) -> T) -> BTreeMap<u64, T> {
        play_on_all_cores(self.range().chain(self.known.iter().copied()), play)
    }

    /// The search reads the lines "to replay", and plays them with the last release.
    #[track_caller]
    pub(super) fn assert_no_new_failure(&self, failed: &BTreeSet<u64>) {
        println!("{} seeds fail: {failed:?}", failed.len());
        for seed in failed - &self.known {
            println!("to replay: TIDEGATE_SIM_SEED={seed} scripts/sim.sh 1 {}", self.test);
        }
        if let Some(objection) = self.objection(failed) {
            panic!("{objection}");
        }
    }

    fn objection(&self, failed: &BTreeSet<u64>) -> Option<String> {
        (*failed != self.known).then(|| {
            format!(
                "these seeds fail: {:?}; these pass, and have to leave {KNOWN_FAILURES}: {:?}",
                failed - &self.known,
                &self.known - failed
            )
        })
    }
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

fn listed_seeds(list: &str, test: &str) -> BTreeSet<u64> {
    let mut seeds = BTreeSet::new();
    let mut current = None;
    for line in list.trim_start_matches('\u{feff}').lines().filter(|line| !line.starts_with('#')) {
        if let Some((name, cause)) = line.split_once(':') {
            assert!(TESTS.contains(&name), "{KNOWN_FAILURES}: {name} is none of {TESTS:?}");
            assert!(!cause.trim().is_empty(), "{KNOWN_FAILURES}: {name} has no cause");
            current = Some(name);
            continue;
        }
        for word in line.split_whitespace() {
            let (Some(name), Ok(seed)) = (current, word.parse()) else {
                panic!("{KNOWN_FAILURES}: {word} is not a seed below a cause");
            };
            if name == test {
                seeds.insert(seed);
            }
        }
    }
    seeds
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seeds(selection: Selection, range: Range<u64>) -> Seeds {
        let list = "# A remark: none.\nno_conduct: one\n1 70\n\nno_promise: another\n80\n";
        Seeds::new("no_conduct", selection, range, list)
    }

    #[test]
    fn a_listed_seed_is_played_and_has_to_fail_and_no_other_may() {
        let seeds = seeds(Selection::Fixed, 0..3);
        assert!(seeds.play(|_| ()).into_keys().eq([0, 1, 2, 70]));
        assert_eq!(seeds.objection(&[1, 70].into()), None);
        assert!(seeds.objection(&[1].into()).unwrap().ends_with(".txt: {70}"));
        assert!(seeds.objection(&[1, 2, 70].into()).unwrap().contains("fail: {2}"));
    }

    #[test]
    fn a_range_has_no_allowance_however_long_it_is() {
        let seeds = seeds(Selection::Range, 50..2050);
        assert!(seeds.play(|_| ()).into_keys().eq(50..2050));
        assert_eq!(seeds.objection(&[70].into()), None);
        assert!(seeds.objection(&[70, 80].into()).unwrap().contains("fail: {80}"));
        assert!(seeds.objection(&[71].into()).is_some(), "as many as are listed, but others");
    }

    #[test]
    fn a_replayed_seed_has_to_pass_even_if_it_is_listed() {
        assert!(seeds(Selection::Replay, 70..71).objection(&[70].into()).is_some());
    }
}

//! Which seeds a generated test plays, and which of them may fail. `known_failures.txt` lists the seeds that do, with their causes.

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZero;
use std::ops::Range;

const KNOWN_FAILURES: &str = "src/simulation/known_failures.txt";

/// The tests that read the list.
const TESTS: [&str; 6] =
    ["no_brake", "no_conduct", "no_fleet", "no_incident", "no_promise", "no_start"];

#[derive(Clone, Debug)]
pub(super) enum Seeds {
    /// The first seeds, and all that are known to fail. Exactly the known ones have to fail.
    Fixed { count: u64, known: BTreeSet<u64> },
    /// `TIDEGATE_SIM_SEEDS` seeds from `TIDEGATE_SIM_FROM` on.
    Fresh(Range<u64>),
    /// `TIDEGATE_SIM_SEED`. It has to pass, even if it is listed.
    Replay(u64),
}

impl Seeds {
    /// `test` is its name in the list.
    pub(super) fn of(test: &str, count: u64) -> Self {
        let number = |name| std::env::var(name).ok().map(|value| value.parse().expect(name));
        if let Some(seed) = number("TIDEGATE_SIM_SEED") {
            return Self::Replay(seed);
        }
        let count = number("TIDEGATE_SIM_SEEDS").unwrap_or(count);
        if let Some(first) = number("TIDEGATE_SIM_FROM") {
            return Self::Fresh(first..first + count);
        }
        let list = std::fs::read_to_string(KNOWN_FAILURES).expect(KNOWN_FAILURES);
        Self::Fixed { count, known: listed_seeds(&list, test) }
    }

    /// Without the listed seeds.
    pub(super) fn range(&self) -> Range<u64> {
        match self {
            Self::Fixed { count, .. } => 0..*count,
            Self::Fresh(range) => range.clone(),
            Self::Replay(seed) => *seed..seed + 1,
        }
    }

    pub(super) fn is_known_to_fail(&self, seed: u64) -> bool {
        matches!(self, Self::Fixed { known, .. } if known.contains(&seed))
    }

    /// Plays them on all cores.
    pub(super) fn play<T: Send>(&self, play: fn(u64) -> T) -> BTreeMap<u64, T> {
        let mut all: BTreeSet<_> = self.range().collect();
        if let Self::Fixed { known, .. } = self {
            all.extend(known);
        }
        let waiting = Mutex::new(all);
        let results = Mutex::new(BTreeMap::new());
        std::thread::scope(|scope| {
            for _ in 0..std::thread::available_parallelism().map_or(1, NonZero::get) {
                scope.spawn(|| {
                    for seed in std::iter::from_fn(|| waiting.lock().pop_first()) {
                        let result = std::panic::catch_unwind(|| play(seed));
                        let result = result.unwrap_or_else(|_| panic!("seed {seed} has panicked"));
                        results.lock().insert(seed, result);
                    }
                });
            }
        });
        results.into_inner()
    }

    /// `known_share`: the share of all seeds that is known to fail.
    #[track_caller]
    pub(super) fn assert_no_new_failure(&self, failed: &BTreeSet<u64>, known_share: f64) {
        println!("{} seeds fail: {failed:?}", failed.len());
        if let Some(objection) = self.objection(failed, known_share) {
            panic!("{objection}; TIDEGATE_SIM_SEED replays one");
        }
    }

    fn objection(&self, failed: &BTreeSet<u64>, known_share: f64) -> Option<String> {
        match self {
            Self::Fixed { known, .. } => (failed != known).then(|| {
                format!(
                    "these seeds fail: {:?}; these pass, and have to leave {KNOWN_FAILURES}: {:?}",
                    failed - known,
                    known - failed
                )
            }),
            Self::Fresh(range) => {
                // Three standard deviations, so that chance alone fails one run in several hundred.
                let expected = (range.end - range.start) as f64 * known_share;
                let limit = (expected + 3.0 * (expected * (1.0 - known_share)).sqrt()).floor();
                (failed.len() as f64 > limit)
                    .then(|| format!("more than {limit} seeds fail: {failed:?}"))
            }
            Self::Replay(seed) => failed.contains(seed).then(|| format!("seed {seed} fails")),
        }
    }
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

#[test]
fn a_listed_seed_is_played_and_has_to_fail_and_no_other_may() {
    let list = "# A remark: none.\nno_conduct: one\n1 70\n\nno_promise: another\n80\n";
    let seeds = Seeds::Fixed { count: 3, known: listed_seeds(list, "no_conduct") };
    assert!(seeds.play(|_| ()).into_keys().eq([0, 1, 2, 70]));
    assert_eq!(seeds.objection(&[1, 70].into(), 0.5), None);
    assert!(seeds.objection(&[1].into(), 0.5).unwrap().ends_with(".txt: {70}"));
    assert!(seeds.objection(&[1, 2, 70].into(), 0.5).unwrap().contains("fail: {2}"));
}

#[test]
fn fresh_seeds_may_exceed_the_known_share_of_failures_only_by_chance() {
    let seeds = Seeds::Fresh(0..2000);
    assert_eq!(seeds.objection(&(0..45).collect(), 38.0 / 2000.0), None);
    assert!(seeds.objection(&(0..60).collect(), 38.0 / 2000.0).is_some());
    assert!(seeds.objection(&[7].into(), 0.0).is_some());
    assert!(Seeds::Replay(7).objection(&[7].into(), 0.5).is_some());
}

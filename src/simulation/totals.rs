//! Judges what chance decides: each measure is summed over the seeds, beside a reference that has
//! played the same seeds.
//!
//! One seed says little, because even the reference is often worse than another play of itself.
//! So two figures of each measure may not grow: the ratio of the totals, which shows much harm in
//! a few seeds, and the share of seeds that are worse, which shows a little harm in many.

use super::seeds::{DEVIATIONS, MEASURED_SEEDS, Seeds, Selection, deviation, report};
use std::collections::{BTreeMap, BTreeSet};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Harm comes in clusters, which must not fail a run. So one seed in this many may have any amount.
const SEEDS_PER_CLUSTER: usize = 334;

/// A measure in one seed. Less is better.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pair {
    pub(super) ours: f64,
    pub(super) reference: f64,
    pub(super) is_worse: bool,
}

/// A measure in the [`MEASURED_SEEDS`], as the table has printed it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Measured {
    /// The tier's total, divided by the reference's.
    ratio: f64,
    /// The standard deviation of what one seed has beyond that ratio.
    deviation: f64,
    worse_seeds: u32,
    /// Why the ratio is above 1.
    cause: Option<&'static str>,
}

impl Measured {
    pub(super) const fn new(ratio: f64, deviation: f64, worse_seeds: u32) -> Self {
        Self { ratio, deviation, worse_seeds, cause: None }
    }

    pub(super) const fn because(self, cause: &'static str) -> Self {
        Self { cause: Some(cause), ..self }
    }

    /// The greatest total that chance explains.
    fn total_allowed(self, pairs: &BTreeMap<u64, Pair>) -> f64 {
        let count = pairs.len() as f64;
        // The second term is the error of the measured ratio.
        let of_total = self.deviation * (count + count * count / f64::from(MEASURED_SEEDS)).sqrt();
        let mut excesses = excesses(self.ratio, pairs);
        excesses.sort_by(|one, other| other.total_cmp(one));
        let clusters = excesses.iter().take(pairs.len().div_ceil(SEEDS_PER_CLUSTER));
        self.ratio * pairs.values().map(|pair| pair.reference).sum::<f64>()
            + DEVIATIONS * of_total
            + clusters.map(|excess| excess.max(0.0)).sum::<f64>()
    }
}

/// What each seed has beyond this ratio.
fn excesses(ratio: f64, pairs: &BTreeMap<u64, Pair>) -> Vec<f64> {
    pairs.values().map(|pair| pair.ours - ratio * pair.reference).collect()
}

/// The table of one test.
pub(super) struct Totals<'a> {
    seeds: &'a Seeds,
    lines: Vec<String>,
    objections: Vec<String>,
    /// The seeds that are worse in a measure that is judged.
    failed: BTreeSet<u64>,
    /// Changes with any figure of any seed. A refactoring must keep it.
    digest: u64,
}

impl<'a> Totals<'a> {
    pub(super) fn new(seeds: &'a Seeds, reference: &str) -> Self {
        let head = format!(
            "{:<26}{:>10}{reference:>10}  ratio  deviation  worse seeds   allowed total, seeds",
            seeds.test, "tier"
        );
        Self { seeds, lines: vec![head], objections: vec![], failed: BTreeSet::new(), digest: 0 }
    }

    /// Adds a row from each seed's pair. Without `measured`, it is only printed.
    pub(super) fn add(
        &mut self,
        name: &str,
        measured: Option<Measured>,
        pairs: &BTreeMap<u64, Pair>,
    ) {
        self.digest = xxh3_64_with_seed(format!("{pairs:?}").as_bytes(), self.digest);
        let ours: f64 = pairs.values().map(|pair| pair.ours).sum();
        let reference: f64 = pairs.values().map(|pair| pair.reference).sum();
        let ratio = ours / reference.max(1.0);
        let mut worse: Vec<_> = pairs.keys().copied().filter(|seed| pairs[seed].is_worse).collect();
        let row = format!(
            "{name:<26}{ours:>10.0}{reference:>10.0}{ratio:>7.3}{:>11.2}{:>13}",
            deviation(&excesses(ratio, pairs)),
            worse.len()
        );
        let Some(measured) = measured else { return self.lines.push(row) };
        assert_eq!(
            measured.ratio > 1.0,
            measured.cause.is_some(),
            "{name}: a ratio above 1 has a cause"
        );
        let total_max = measured.total_allowed(pairs);
        let worse_max = self.seeds.failures_allowed(measured.worse_seeds);
        let cause =
            measured.cause.map(|cause| format!("  known cause: {cause}")).unwrap_or_default();
        self.lines.push(format!("{row}{total_max:>16.0}{worse_max:>7}{cause}"));
        self.failed.extend(&worse);

        let has_grown = ours > total_max && self.seeds.selection != Selection::Replay;
        if has_grown || worse.len() > worse_max {
            let excess = |seed: &u64| pairs[seed].ours - pairs[seed].reference;
            worse.sort_by(|one, other| excess(other).total_cmp(&excess(one)));
            self.objections.push(format!(
                "{name}: {ours:.0} where {total_max:.0} are allowed, and worse in {} seeds where {worse_max} may be{}",
                worse.len(),
                self.seeds.replays(worse.iter().copied().take(3)),
            ));
        }
    }

    /// Prints the table, and judges it. `failed_seeds`: how many of the [`MEASURED_SEEDS`] were
    /// worse in any measure.
    #[track_caller]
    pub(super) fn assert_none_has_grown(self, failed_seeds: u32) {
        report(&format!("{}\ndigest {:016x}", self.lines.join("\n"), self.digest));
        assert!(self.objections.is_empty(), "{}", self.objections.join("\n"));
        self.seeds.assert_share_has_not_grown(
            "are worse in some measure",
            &self.failed,
            failed_seeds,
        );
    }
}

/// Whether a hundred seeds pass, in each of which the reference has 10.
fn passes(measured: Measured, ours: fn(u64) -> f64) -> bool {
    let seeds = Seeds::new("a_test", Selection::Range, 0..100);
    let pair = |seed| Pair { ours: ours(seed), reference: 10.0, is_worse: ours(seed) > 10.0 };
    let mut totals = Totals::new(&seeds, "reference");
    totals.add("harm", Some(measured), &seeds.range().map(|seed| (seed, pair(seed))).collect());
    totals.objections.is_empty()
}

#[test]
fn a_total_may_not_grow_even_while_it_is_below_the_reference() {
    let measured = Measured::new(0.5, 2.0, 0);
    assert!(passes(measured, |_| 0.0));
    assert!(passes(measured, |_| 5.7));
    assert!(!passes(measured, |_| 5.8));
}

#[test]
fn one_cluster_of_harm_passes_and_neither_two_do_nor_a_little_harm_in_many_seeds() {
    let measured = Measured::new(1.0, 2.0, 10);
    assert!(passes(measured, |seed| if seed == 0 { 1000.0 } else { 10.0 }));
    assert!(!passes(measured, |seed| if seed < 2 { 1000.0 } else { 10.0 }));
    assert!(!passes(measured, |seed| if seed < 10 { 11.0 } else { 10.0 }));
}

#[test]
#[should_panic = "a ratio above 1 has a cause"]
fn a_total_above_the_reference_needs_a_named_cause() {
    passes(Measured::new(1.1, 2.0, 10), |_| 0.0);
}

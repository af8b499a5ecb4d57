//! Writes down what the model of HAProxy predicts for the first seeds. `scripts/testbed.sh outages`
//! plays that file with the real HAProxy, and a test here plays those seeds with the simulated one.

use super::haproxy::{Fate, Haproxy};
use super::scenario::{AFTERMATH, Scenario};
use super::timeline::{CALM, Fault, Timeline};
use crate::simulation::threads::Ms;
use crate::simulation::world::Balancer;
use serde_json::json;
use std::path::Path;

const FILE: &str = "scripts/testbed/outages.jsonl";

const TIMELINES: u64 = 24;

/// The time between two clients.
const PACE: Ms = 250;

/// By this much a real machine may miss the start or the end of a fault.
const TOLERANCE: i32 = 150;

/// The timeline with the borders of its faults moved. Faults that touch each other still do.
fn shifted(timeline: &Timeline, starts_by: i32, ends_by: i32) -> Timeline {
    let faults = timeline.0.iter().map(|fault| {
        let follows_another = timeline.0.iter().any(|one| one.during.end == fault.during.start);
        let starts_by = if follows_another { ends_by } else { starts_by };
        let start = fault.during.start.saturating_add_signed(starts_by);
        Fault { during: start..fault.during.end.saturating_add_signed(ends_by), ..fault.clone() }
    });
    Timeline(faults.collect())
}

fn prediction(seed: u64) -> String {
    let Scenario { brokers, check, timeline, .. } = Scenario::generate(seed);
    let shifts = [-TOLERANCE, 0, TOLERANCE];
    let pairs = shifts.iter().flat_map(|start| shifts.map(|end| (*start, end)));
    let variants: Vec<_> = pairs.map(|(start, end)| shifted(&timeline, start, end)).collect();
    let models: Vec<_> = variants.iter().map(|one| Haproxy::new(one, brokers, check)).collect();
    let arrivals = (CALM..timeline.end() + AFTERMATH).step_by(PACE as usize);
    let fates: String = arrivals
        .map(|at| match Fate::any_of(models.iter().map(|model| model.fate(at))) {
            Fate::Served => '+',
            Fate::Lost => '-',
            Fate::Either => '?',
        })
        .collect();
    let line = json!({
        "seed": seed, "brokers": brokers, "check": check, "faults": timeline,
        "first_client": CALM, "pace": PACE, "fates": fates,
    });
    format!("{line}\n")
}

#[test]
fn the_playing_haproxy_does_no_harm_that_the_model_rules_out() {
    for seed in 0..TIMELINES {
        let outcome = Scenario::generate(seed).judge(Balancer::Plain);
        assert!(outcome.owed > 0, "seed {seed}");
        assert!(outcome.harms.is_empty() && outcome.excused == 0, "seed {seed}: {outcome:?}");
    }
}

#[test]
fn the_predictions_for_the_real_haproxy_are_those_of_the_model() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(FILE);
    let predictions: String = (0..TIMELINES).map(prediction).collect();
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, &predictions).unwrap();
    }
    let is_current = std::fs::read_to_string(path).is_ok_and(|written| written == predictions);
    assert!(
        is_current,
        "run `UPDATE=1 scripts/sim.sh --fixed predictions`, and `testbed.sh outages`"
    );
}

//! Tests: the floor with a distant instance, and with broken paths.

use super::scenario::{Instances, Paths, Scenario, Start, Step};
use super::{Run, SEEDS, Tally, assert_few_seeds_miss, broker_comes_back};
use crate::instance::name;
use crate::seeds::{Seeds, assert_known_cause, seeds};
use crate::world::{Setup, World};
use std::collections::BTreeMap;
use std::time::Duration;

/// The measured seeds that miss the bound.
const FAILED_SEEDS: u32 = 11;

#[test]
fn a_flaw_of_the_network_seldom_leaves_the_brokers_less_level_than_independent_proxies() {
    let seeds = Seeds::of("a_flaw", SEEDS);
    let all = seeds.play(|seed| Run::play(&Scenario::generate_with_flaw(seed)));
    let mut by_kind = BTreeMap::<&str, Tally>::new();
    for (seed, outcomes) in &all {
        let Scenario { paths, .. } = Scenario::generate_with_flaw(*seed);
        let tally = by_kind.entry(paths.into()).or_default();
        for outcome in outcomes {
            tally.add(*seed, outcome.clone());
        }
    }
    for (kind, tally) in &by_kind {
        print!("F  {kind}: {tally}");
    }
    let failed: Vec<_> = by_kind.into_values().flat_map(|tally| tally.failed).collect();
    assert_few_seeds_miss(&seeds, Scenario::generate_with_flaw, &failed, FAILED_SEEDS);
}

/// By how many connections the tier ends less level than independent proxies. A broker is empty,
/// and `level` runs twice: its clients return at the first instances, and then at the last one.
fn spread_beyond_proxies(seed: u64, paths: Paths, connected: u32, first_count: usize) -> f64 {
    let steps = vec![
        Step::Level { back_at: Instances { first: 0, count: first_count } },
        Step::Level { back_at: Instances { first: 3, count: 1 } },
    ];
    let scenario = Scenario {
        instances: 4,
        weights: vec![1; 2],
        paths,
        connected,
        start: Start::WasDrained,
        ..broker_comes_back(seed, steps)
    };
    let outcome = Run::play(&scenario).pop().expect("it ends with a pause");
    outcome.spread(&outcome.tier) - outcome.spread(&outcome.independent)
}

/// The answers to its claims come too late.
#[test]
fn clients_at_a_distant_instance_are_less_level() {
    let paths = Paths::OneDistant(Duration::from_millis(100));
    assert_known_cause("spread at a distant instance", 8.0, |seed| {
        spread_beyond_proxies(seed, paths, 248, 1)
    });
}

/// Its records are a second old.
#[test]
fn clients_at_an_instance_that_reaches_the_others_through_a_third_are_less_level() {
    assert_known_cause("spread over a broken path", 6.5, |seed| {
        spread_beyond_proxies(seed, Paths::OneApart, 167, 2)
    });
}

/// The brokers have 0, 300 and 300 clients, and the third instance is far away. 300 clients come to
/// the first one, and then `later` ones to the other two.
fn assert_level_after_trickle(distance_ms: u64, per_second: u32, later: u32) {
    let second = Duration::from_secs(1);
    for seed in 0..4 {
        let steps = vec![
            Step::Lot {
                clients: 300,
                at: Instances { first: 0, count: 1 },
                over: 300 * second / per_second,
            },
            Step::Pause(2 * second),
            Step::Lot { clients: later, at: Instances { first: 1, count: 2 }, over: second },
        ];
        let scenario = Scenario {
            paths: Paths::OneDistant(Duration::from_millis(distance_ms)),
            connected: 600,
            start: Start::WasDrained,
            ..broker_comes_back(seed, steps)
        };
        let outcome = Run::play(&scenario).pop().expect("it ends with a pause");
        assert!(outcome.spread(&outcome.tier) <= 10.0, "{scenario}{outcome}");
    }
}

#[test]
fn a_gap_that_one_member_has_filled_is_not_filled_again_by_the_others() {
    assert_level_after_trickle(15, 10, 200);
}

#[test]
fn a_trickle_at_one_member_fills_the_whole_gap_beside_a_distant_one() {
    assert_level_after_trickle(40, 20, 0);
}

/// Up to eight instances. Each has a path to a random earlier one, and some further paths work in
/// one direction or both.
fn connected_somehow(seed: u64) -> World {
    let mut rng = fastrand::Rng::with_seed(seed);
    let count = rng.usize(3..=8);
    let mut world = World::stopped(Setup::new(count, 3, seed));
    (0..count).for_each(|instance| world.start(instance));
    world.run_for(Duration::from_secs(rng.u64(..2) * 3));
    for high in 1..count {
        let parent = rng.usize(..high);
        for low in (0..high).filter(|low| *low != parent) {
            let cuts = [(low, high), (high, low)].into_iter();
            world.network.cuts.extend(cuts.filter(|_| rng.u8(..5) > 0));
        }
    }
    world
}

#[test]
fn every_member_counts_all_clients_over_any_chain_and_a_killed_one_never_comes_back() {
    for seed in seeds(40) {
        let mut world = connected_somehow(seed);
        let last = world.instances.len() - 1;
        world.run_for(Duration::from_secs(1));
        (0..100).for_each(|client| world.connect(client % (last + 1)));
        world.run_for(Duration::from_secs(30));
        for _ in 0..100 {
            world.run_for(Duration::from_millis(200));
            for (index, process) in world.instances.iter().flat_map(|one| &one.process).enumerate()
            {
                let counted: u64 = process.known_totals(3).iter().sum();
                assert_eq!(
                    counted, 100,
                    "seed {seed}, instance {index}, without {:?}",
                    world.network.cuts
                );
            }
        }
        world.kill(last);
        let mut counting: Vec<_> = (0..last).collect();
        for _ in 0..150 {
            world.run_for(Duration::from_millis(200));
            for (index, process) in world.instances.iter().flat_map(|one| &one.process).enumerate()
            {
                let counts =
                    process.protocol.view().counting().any(|member| *member.id == name(last));
                assert!(!counts || counting.contains(&index), "seed {seed}: it is back at {index}");
                counting.retain(|other| counts || *other != index);
            }
        }
        assert!(counting.is_empty(), "seed {seed}: {counting:?} still count it");
    }
}

//! Test: whatever brokers do with logins, clients are no worse off behind the tier than behind
//! plain proxies.
//!
//! Each seed is one fleet and one [`Conduct`], of some brokers or of all. Reading order:
//! `scenario`, `play`, `spread`, `comparison`, `causes` (where the tier is known to be worse). The
//! judge has tests of its own: it has to pass plain proxies, and to fail planted faults.

mod causes;
mod comparison;
mod play;
mod scenario;
mod spread;

use super::devices::Device;
use super::logins::{Conduct, NOT_AUTHORIZED, Refusal, is_over_quota};
use super::seeds::{Seeds, Selection, play_on_all_cores};
use super::threads::{Ms, sleep_ms};
use super::totals::{Pair, Totals};
use super::world::{Balancer, Setup};
use comparison::{Comparison, Measure};
use play::{Guess, Rule, play};
use scenario::{Fleet, Scenario};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use strum::IntoEnumIterator as _;

const SEEDS: u64 = 100;

/// The measured seeds in which the tier is worse in some measure.
const FAILED_SEEDS: u32 = 309;

/// The measured seeds in which plain proxies are worse than themselves.
const FAILED_BY_CHANCE: u32 = 11;

/// Settings that each turn a rule off. A replay tries them, to show the cause of a failure.
const REMEDIES: [&str; 3] =
    ["outlier.enabled = false", "outlier.degrade = false", "attempts_max = 1"];

#[test]
fn no_conduct_of_brokers_adds_to_the_harm_beside_plain_proxies() {
    let seeds = Seeds::of("no_conduct", SEEDS);
    let all = seeds.play(|seed| Comparison::of(Scenario::generate(seed), Balancer::Tier));
    if seeds.selection == Selection::Replay {
        all.values().for_each(explain);
    }
    let broken = all.iter().filter(|(_, one)| !one.outcome.has_few_logins());
    seeds.assert_none_fails(&broken.map(|(seed, _)| *seed).collect());
    let mut totals = Totals::new(&seeds, "proxies");
    for measure in Measure::iter() {
        let pairs = all.iter().map(|(seed, one)| (*seed, one.pair(measure))).collect();
        totals.add(&format!("{measure:?}"), Some(measure.measured()), &pairs);
    }
    totals.assert_none_has_grown(FAILED_SEEDS);
    if seeds.selection == Selection::Fixed {
        assert_each_rule_has_acted(&all);
    }
}

fn explain(one: &Comparison) {
    println!("{:?}\n{:?}\nworse in {:?}", one.scenario, one.outcome, one.faults());
    for remedy in REMEDIES {
        println!("with {remedy}: {:?}", compare_with(one.scenario.clone(), remedy).faults());
    }
}

fn assert_each_rule_has_acted(all: &BTreeMap<u64, Comparison>) {
    let examples = Scenario::examples().map(|example| Comparison::of(example, Balancer::Tier));
    for example in &examples {
        assert_eq!(example.unexplained_faults(), [], "{:?}", example.scenario);
    }
    for guess in Rule::iter().flat_map(|rule| [Guess::Right(rule), Guess::Wrong(rule)]) {
        let is_seen = all.values().chain(&examples).any(|one| one.outcome.guesses.contains(&guess));
        assert!(is_seen, "no play has seen {guess:?}");
    }
}

fn compare_with(mut scenario: Scenario, pool_settings: &str) -> Comparison {
    pool_settings.clone_into(&mut scenario.setup.pool_settings);
    Comparison::of(scenario, Balancer::Tier)
}

#[test]
fn the_judge_passes_most_plays_of_plain_proxies() {
    let seeds = Seeds::of("the_judge_passes", 30);
    let mut all = seeds.play(|seed| Comparison::of(Scenario::generate(seed), Balancer::Plain));
    all.retain(|_, one| !one.faults().is_empty());
    seeds.assert_share_has_not_grown("are worse", &all.into_keys().collect(), FAILED_BY_CHANCE);
}

#[test]
fn the_judge_fails_proxies_that_favour_one_broker() {
    // Among two or three brokers, 30 % are less than a fair share, and the other clients make up
    // for them.
    let of_five = (0..60).filter(|seed| Scenario::generate(*seed).setup.brokers == 5);
    let all = play_on_all_cores(of_five, |seed| {
        Comparison::of(Scenario::generate(seed), Balancer::Skewed(30))
    });
    let failed = all.values().filter(|one| !one.unexplained_faults().is_empty()).count();
    assert!(failed * 10 >= all.len() * 9, "{failed} of {} seeds fail", all.len());
}

#[test]
fn the_judge_fails_an_ejection_that_outlasts_a_full_broker() {
    let conduct = Conduct { limit: Some((2, Refusal::CloseUnread)), ..Conduct::default() };
    let scenario = Scenario { newcomers: 150, ..Scenario::example(1, conduct, Fleet::Steady(2)) };
    let outlasting = compare_with(scenario.clone(), "outlier.ejection = '4m'");
    assert!(outlasting.pair(Measure::FinalUnexplained).is_worse);
    assert_eq!(compare_with(scenario, "").unexplained_faults(), []);
}

/// Devices over a quota use up the budget, so a full broker is only kept out because the retries of
/// its trials need none.
#[test]
fn good_clients_get_in_at_once_beside_a_full_broker_and_many_that_are_over_a_quota() {
    const PERCENT: u8 = 50;
    Setup::new(1, 1, 3).run(async |world| {
        let quota = Conduct {
            during: 0..Ms::MAX,
            refuses_devices: Some((PERCENT, Refusal::Connack(0x97))),
            ..Conduct::default()
        };
        for broker in 0..3 {
            let limit = (broker == 0).then_some((0, Refusal::Connack(0x89)));
            world.brokers.lock().desks.entry(broker).or_default().conduct =
                Conduct { limit, ..quota.clone() };
        }
        let mut late = Vec::new();
        for id in 0..240 {
            let away = world.away.load(Relaxed);
            world.arrive(Device::plain(id), None);
            sleep_ms(300).await;
            if !is_over_quota(id as usize, PERCENT) && world.away.load(Relaxed) > away {
                late.push(id);
            }
        }
        let logins = world.brokers.lock().logins.read;
        assert!(logins < world.attempts.load(Relaxed) * 5 / 4, "the budget is used up");
        assert_eq!(late, [] as [u32; 0]);
    });
}

#[test]
fn nearly_all_clients_get_in_at_their_first_attempt_while_three_of_four_brokers_are_full() {
    let refusals = [Refusal::Connack(0x89), Refusal::Close, Refusal::CloseUnread];
    for (refusal, gap) in refusals.into_iter().flat_map(|one| [(one, 10), (one, 200)]) {
        Setup::new(1, 3, 4).run(async move |world| {
            world.populate((0..40).map(|id| (Device::plain(id), None)), 1).await;
            for broker in 0..3 {
                world.brokers.lock().desks.entry(broker).or_default().conduct = Conduct {
                    during: 0..Ms::MAX,
                    limit: Some((10, refusal)),
                    ..Conduct::default()
                };
            }
            for id in 40..1040 {
                world.arrive(Device::plain(id), None);
                sleep_ms(gap).await;
            }
            assert!(world.settle(10_000).await);
            let repeated = world.attempts.load(Relaxed) - 1040;
            println!(
                "{refusal:?}, a client every {gap} ms: 1000 clients repeat {repeated} attempts"
            );
            assert!(repeated <= 10);
        });
    }
}

/// Five clients in a row then fail at one broker and get in at another, which must not eject it.
#[test]
fn brokers_that_all_refuse_most_logins_by_chance_stay_level() {
    let refuses_by_chance = Some((60, Refusal::Connack(0x89)));
    let conduct = Conduct { refuses_by_chance, ..Conduct::default() };
    let tier = Comparison::of(Scenario::example(3, conduct, Fleet::Steady(5)), Balancer::Tier);
    assert!(tier.outcome.greatest_spread.whole <= 10, "{:?}", tier.outcome);
    let Pair { ours, reference, .. } = tier.pair(Measure::SecondsWaited);
    assert!(ours < reference * 0.6, "{:?} {reference}", tier.outcome);
}

/// The faulty broker is the emptiest, and the devices give up after 3 s.
#[test]
fn devices_get_in_beside_a_broker_that_denies_everyone_or_whose_logins_hang() {
    let denies = Some((100, Refusal::Connack(NOT_AUTHORIZED)));
    for conduct in [
        Conduct { refuses_devices: denies, ..Conduct::default() },
        Conduct { ignores: 100, drops_abandoned: true, ..Conduct::default() },
    ] {
        let scenario = Scenario::example(1, conduct, Fleet::Steady(3));
        let tier = Comparison::of(scenario, Balancer::Tier);
        let Pair { ours, reference, .. } = tier.pair(Measure::SecondsWaited);
        assert!(ours < reference / 2.0, "{:?} {reference}", tier.outcome);
    }
}

/// As EMQX does when its authenticator times out. The clients are patient, so none gives up.
#[test]
fn logins_that_are_refused_after_a_wait_are_a_problem() {
    let conduct =
        Conduct { queue: Some((600, 0)), refuses_after: Some(5000), ..Conduct::default() };
    let scenario =
        Scenario { patience: None, ..Scenario::example(3, conduct, Fleet::Burst(80, 0)) };
    assert!(play(&scenario, Balancer::Tier, 0).guesses.contains(&Guess::Right(Rule::LoginProblem)));
}

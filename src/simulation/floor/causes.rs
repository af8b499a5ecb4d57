//! The known causes for which the tier is worse than plain proxies: one scenario for each, whose
//! harm may not grow.

use super::comparison::Measure;
use super::play::play;
use super::scenario::{BEFORE, Fleet, Habits, Scenario};
use crate::simulation::logins::{Conduct, Refusal};
use crate::simulation::seeds::assert_known_cause;
use crate::simulation::world::{Balancer, Setup};

const BUSY: Refusal = Refusal::Connack(0x89);

/// `measured`: by how much the measure exceeds that behind plain proxies, on average.
#[track_caller]
fn assert_excess(cause: &str, scenario: &Scenario, measure: Measure, measured: f64) {
    assert_known_cause(&format!("{measure:?} {cause}"), measured, |seed| {
        let scenario =
            Scenario { setup: Setup { seed, ..scenario.setup.clone() }, ..scenario.clone() };
        measure.of(&play(&scenario, Balancer::Tier, 0))
            - measure.of(&play(&scenario, Balancer::Plain, 0))
    });
}

/// As [`Scenario::example`], with `faulty` of so many `brokers`.
fn among(brokers: usize, faulty: usize, conduct: Conduct, fleet: Fleet) -> Scenario {
    let mut scenario = Scenario::example(faulty, conduct, fleet);
    scenario.setup.brokers = brokers;
    scenario
}

#[test]
fn a_device_that_all_brokers_refuse_makes_two_logins_in_an_attempt() {
    let conduct = Conduct { refuses_devices: Some((30, BUSY)), ..Conduct::default() };
    let scenario = Scenario::example(3, conduct, Fleet::Quiet(8, 1000));
    assert_excess("by second logins", &scenario, Measure::Logins, 33.5);
}

/// Behind a plain proxy, they wait for that broker.
#[test]
fn clients_that_go_around_a_full_broker_stay_where_they_got_in() {
    let conduct = Conduct { limit: Some((2, BUSY)), ..Conduct::default() };
    let scenario = Scenario::example(1, conduct, Fleet::Steady(2));
    assert_excess("beside a full broker", &scenario, Measure::FinalSpread, 43.0);
}

/// It passes with `attempts_max = 1`.
#[test]
fn second_logins_of_refused_clients_leave_the_brokers_less_level() {
    let conduct = Conduct { refuses_by_chance: Some((50, BUSY)), ..Conduct::default() };
    let scenario = Scenario::example(1, conduct, Fleet::Burst(100, 0));
    assert_excess("by second logins", &scenario, Measure::LastingSpread, 7.2);
}

/// Departures make room at a broker that is still ejected. It passes with `outlier.enabled =
/// false`.
#[test]
fn an_ejection_leaves_the_brokers_less_level_than_the_refusals_explain() {
    let conduct = Conduct { limit: Some((7, Refusal::CloseUnread)), ..Conduct::default() };
    let scenario = Scenario { old: 7, turnover: 30, ..among(4, 2, conduct, Fleet::Steady(6)) };
    assert_excess("by an ejection", &scenario, Measure::GreatestUnexplained, 27.7);
}

/// It passes with `outlier.degrade = false`.
#[test]
fn a_slow_broker_gets_a_smaller_share_and_stays_behind() {
    let conduct = Conduct { login: 1200, ..Conduct::default() };
    let scenario = Scenario::example(1, conduct, Fleet::Steady(6));
    assert_excess("beside a slow broker", &scenario, Measure::LastingSpread, 80.6);
}

/// The devices have given up at one broker, and have got in at another.
#[test]
fn the_late_logins_of_a_broker_that_has_hung_throw_devices_out() {
    let conduct = Conduct { hangs: true, queue: Some((245, 30)), ..Conduct::default() };
    let mut scenario =
        Scenario { patience: Some(30_000), ..among(5, 4, conduct, Fleet::Steady(6)) };
    scenario.conduct.during = BEFORE..38_000;
    assert_excess("by late logins", &scenario, Measure::ThrownOut, 10.3);
}

/// A broker at which logins have failed gets only its even turn, however empty it is.
#[test]
fn brokers_at_which_logins_have_failed_catch_up_slowly() {
    let conduct = Conduct { ignores: 77, ..Conduct::default() };
    let mut scenario = Scenario::example(3, conduct, Fleet::Burst(216, 6000));
    scenario.setup.instances = 3;
    scenario.patience = Some(30_000);
    scenario.newcomers = 120;
    assert_excess("by even turns", &scenario, Measure::FinalUnexplained, 20.3);
}

/// They are denied sooner, because they go around the slow broker.
#[test]
fn devices_with_wrong_passwords_retry_more_often() {
    let conduct = Conduct { login: 4000, ..Conduct::default() };
    let habits = Habits { expired: 50, ..Habits::default() };
    let scenario = Scenario { habits, patience: None, ..among(2, 1, conduct, Fleet::Steady(4)) };
    assert_excess("of wrong passwords", &scenario, Measure::Attempts, 148.9);
}

/// A plain proxy goes on counting those logins, and so sends the broker fewer devices.
#[test]
fn a_broker_that_neither_answers_nor_closes_some_logins_keeps_its_share() {
    let conduct = Conduct { ignores: 62, ..Conduct::default() };
    let scenario = Scenario { patience: Some(10_000), ..among(4, 2, conduct, Fleet::Steady(8)) };
    assert_excess("by ignored logins", &scenario, Measure::SecondsWaited, 548.5);
}

/// So few devices show little of the brokers, and the tier guesses wrongly which one is silent.
#[test]
fn a_lone_device_loses_an_attempt_while_all_brokers_hang() {
    let conduct = Conduct { hangs: true, ..Conduct::default() };
    let mut scenario = among(4, 4, conduct, Fleet::Quiet(2, 5800));
    scenario.conduct.during = BEFORE..8800;
    assert_excess("of lone devices", &scenario, Measure::SecondsWaited, 1.8);
}

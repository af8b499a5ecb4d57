//! Test: when the brokers' ports fail for a while, clients fare no worse than behind HAProxy with
//! the same health check.
//!
//! Each generated outage is played behind the tier and behind HAProxy, with the same devices. The
//! invariants have to hold in each, and the harm is compared in total. Directed tests are stricter:
//! no client may suffer what cannot happen behind HAProxy.
//!
//! Reading order: `timeline` (the faults), `fleet` (the clients), `haproxy` (the reference),
//! `probe` (what the tier's health checks find), `scenario`, `tally` (invariants and measures),
//! `judge` (for directed tests), `order` (those of one client's connections), `causes`
//! (where the tier is known to be worse), and `predictions`
//! (how the reference is checked).

mod causes;
mod fleet;
pub(super) mod haproxy;
mod judge;
mod order;
mod predictions;
pub(super) mod probe;
mod scenario;
mod tally;
pub(super) mod timeline;

use super::devices::Device;
use super::seeds::{Seeds, Selection};
use super::threads::{Ms, now_ms, sleep_ms};
use super::totals::{Measured, Pair, Totals};
use super::world::{Balancer, Setup};
use haproxy::Check;
use scenario::Scenario;
use std::collections::{BTreeMap, BTreeSet};
use strum::IntoEnumIterator as _;
use tally::{Measure, Tally};
use timeline::PortState::{Open, Refused, Silent, Slow};
use timeline::{Fault, PortState, Timeline};

const SEEDS: u64 = 100;

/// The measured seeds in which an instance sends a sensor's old value after its last one. One cause
/// is a last value that has waited for its whole time, behind connections whose TCP connects hang.
/// With none, that would be an invariant.
const SEEDS_OUT_OF_ORDER: u32 = 4;

#[test]
fn no_outage_breaks_an_invariant_or_adds_to_the_harm_beside_haproxy() {
    let seeds = Seeds::of("no_outage", SEEDS);
    let all = seeds.play(|seed| tallies(&Scenario::generate(seed)));
    assert_no_worse(&seeds, &all, Measure::measured, 378);
    let swapped = all.iter().filter(|(_, [tier, _])| !tier.sent_out_of_order.is_empty());
    let swapped = swapped.map(|(seed, _)| *seed).collect();
    seeds.assert_share_has_not_grown("send an old value last", &swapped, SEEDS_OUT_OF_ORDER);
}

#[test]
fn the_harm_of_a_member_that_is_cut_off_in_an_outage_does_not_grow() {
    let seeds = Seeds::of("cut_off_in_an_outage", SEEDS / 4);
    let all = seeds.play(|seed| tallies(&Scenario::generate(seed).with_member_cut_off()));
    assert_no_worse(&seeds, &all, Measure::measured_with_member_cut_off, 512);
}

fn tallies(scenario: &Scenario) -> [Tally; 2] {
    [Balancer::Tier, Balancer::Plain].map(|balancer| scenario.clone().tally(balancer))
}

/// `failed_seeds`: the measured seeds in which the tier has more of some harm than HAProxy.
fn assert_no_worse(
    seeds: &Seeds,
    all: &BTreeMap<u64, [Tally; 2]>,
    measured: fn(Measure) -> Option<Measured>,
    failed_seeds: u32,
) {
    let mut broken = BTreeSet::new();
    for (&seed, [tier, haproxy]) in all {
        assert_eq!(tier.get(Measure::Messages).to_bits(), haproxy.get(Measure::Messages).to_bits());
        if !tier.broken.is_empty() {
            broken.insert(seed);
        }
        if !tier.broken.is_empty() || seeds.selection == Selection::Replay {
            println!("{:?}\n{}", Scenario::generate(seed), tier.broken.join("\n"));
            println!("thrown out:\n{}", tier.thrown_out.join("\n"));
            println!("sent out of order:\n{}", tier.sent_out_of_order.join("\n"));
        }
    }
    let mut totals = Totals::new(seeds, "HAProxy");
    for measure in Measure::iter() {
        let pair = |[tier, haproxy]: &[Tally; 2]| Pair {
            ours: tier.get(measure),
            reference: haproxy.get(measure),
            is_worse: tier.get(measure) > haproxy.get(measure),
        };
        let pairs = all.iter().map(|(seed, tallies)| (*seed, pair(tallies))).collect();
        totals.add(&format!("{measure:?}"), measured(measure), &pairs);
    }
    totals.assert_none_has_grown(failed_seeds);
    seeds.assert_none_fails(&broken);
}

/// Plays [`Scenario::in_a_row`]. Not even a starting broker excuses a missed client here.
fn assert_no_harm(size: (usize, usize), check: Check, faults: &[(Ms, PortState, PortState)]) {
    for seed in 0..10 {
        let outcome = Scenario::in_a_row(seed, size, check, faults).judge(Balancer::Tier);
        assert!(outcome.owed > 100, "seed {seed}: {outcome:?}");
        assert!(outcome.harms.is_empty() && outcome.excused == 0, "seed {seed}: {outcome:?}");
    }
}

#[test]
fn a_restart_of_the_only_broker_costs_no_login_and_no_message() {
    for check in [Check::TCP, Check::HTTP] {
        for length in [1500, 2500] {
            assert_no_harm((1, 1), check, &[(length, Refused, Refused)]);
        }
    }
}

#[test]
fn no_old_attempt_throws_a_device_out_after_a_network_fault_of_11_to_15_seconds() {
    for length in [11_000, 13_000, 15_000] {
        assert_no_harm((1, 3), Check::TCP, &[(length, Silent, Silent)]);
    }
}

#[test]
fn the_clients_of_stopped_nodes_do_not_reach_one_that_accepts_every_password() {
    let pool_settings = "health.probe = 'http'".to_owned();
    let setup = Setup { pool_settings, back_off: 60_000..60_001, ..Setup::new(1, 1, 3) };
    let got_in = setup.run(async |world| {
        let stop = |brokers, mqtt| Fault { during: now_ms()..Ms::MAX, brokers, api: Refused, mqtt };
        world.brokers.lock().timeline = Some(Timeline(vec![stop(0..2, Refused), stop(2..3, Open)]));
        for id in 0..24 {
            world.arrive(Device { expires_at: 0, ..Device::plain(id) }, None);
        }
        sleep_ms(400).await;
        world.served.lock().len()
    });
    assert_eq!(got_in, 0);
}

#[test]
fn a_stopped_broker_keeps_its_turn_for_six_seconds_unless_it_was_drained() {
    for (is_drained, expected) in [(false, 19..=21), (true, 0..=0)] {
        Setup { back_off: 60_000..60_001, ..Setup::new(1, 1, 3) }.run(async move |world| {
            if is_drained {
                world.order_for(0, "drain").await;
            }
            world.kill_brokers(0..1);
            for id in 0..100 {
                world.arrive(Device::plain(id), None);
                sleep_ms(100).await;
            }
            sleep_ms(3000).await;
            let links = &world.brokers.lock().links;
            let waits: Vec<_> =
                links.iter().map(|link| link.waited).filter(|ms| *ms > 50).collect();
            assert_eq!(links.len(), 100);
            assert!(expected.contains(&waits.len()), "{waits:?}");
            assert!(waits.iter().all(|ms| (3000..3050).contains(ms)), "{waits:?}");
        });
    }
}

#[test]
fn brokers_that_restart_together_get_their_waiting_clients_evenly_and_after_three_seconds() {
    for outage in [2500, 5000, 11_000] {
        Setup { back_off: 60_000..60_001, ..Setup::new(1, 1, 3) }.run(async move |world| {
            world.kill_brokers(0..3);
            for id in 0..300 {
                world.arrive(Device::plain(id), None);
                sleep_ms(outage / 300).await;
            }
            world.revive_brokers();
            let open_at = now_ms();
            sleep_ms(7000).await;
            let links = &world.brokers.lock().links;
            assert!(links.iter().all(|link| link.accepted_at >= open_at + 3000), "{outage}");
            let counts = [0, 1, 2].map(|at| links.iter().filter(|link| link.broker == at).count());
            assert_eq!(counts, [100; 3], "{outage}");
        });
    }
}

#[test]
fn a_restart_of_two_seconds_sends_nobody_to_the_standby_cluster() {
    for seed in 0..10 {
        let setup =
            Setup { has_fallback: true, back_off: 60_000..60_001, ..Setup::new(seed, 1, 1) };
        setup.run(async |world| {
            world.kill_brokers(0..1);
            for id in 0..100 {
                if id == 20 {
                    world.revive_brokers();
                }
                let device = if id % 2 == 0 { Device::plain(id) } else { fleet::sensor(id) };
                world.arrive(device, None);
                sleep_ms(100).await;
            }
            let links = &world.brokers.lock().links;
            assert_eq!(links.iter().filter(|link| link.broker == 0).count(), 100, "{links:?}");
        });
    }
}

#[test]
fn a_sensor_waits_for_a_slow_login_and_its_values_keep_their_order() {
    Setup { back_off: 60_000..60_001, ..Setup::new(1, 1, 1) }.run(async |world| {
        let during = now_ms()..now_ms() + 100;
        let fault = Fault { during, brokers: 0..1, api: Open, mqtt: Slow(24_000) };
        let restart = Fault { during: 30_000..32_500, mqtt: Refused, ..fault.clone() };
        world.brokers.lock().timeline = Some(Timeline(vec![fault, restart]));
        world.arrive(fleet::sensor(0), None);
        sleep_ms(30_000 - now_ms()).await;
        for _ in 0..10 {
            world.call_back(0, 0);
            sleep_ms(300).await;
        }
        sleep_ms(10_000).await;
        let links = &world.brokers.lock().links;
        assert_eq!(links.iter().filter(|link| link.joined_at.is_some()).count(), 11, "{links:?}");
        assert!(links.is_sorted_by_key(|link| link.began_at), "{links:?}");
    });
}

#[test]
fn slow_logins_cost_no_message_of_sensors_that_share_a_client_id() {
    Setup { back_off: 60_000..60_001, ..Setup::new(1, 1, 1) }.run(async |world| {
        let fault = Fault { during: 0..Ms::MAX, brokers: 0..1, api: Open, mqtt: Slow(1500) };
        world.brokers.lock().timeline = Some(Timeline(vec![fault]));
        world.arrive(fleet::sensor(0), None);
        for _ in 1..300 {
            sleep_ms(70).await;
            world.call_back(0, 0);
        }
        sleep_ms(scenario::SEARCH_MAX).await;
        let links = &world.brokers.lock().links;
        assert_eq!(links.iter().filter(|link| link.joined_at.is_some()).count(), 300);
        assert!(links.is_sorted_by_key(|link| link.began_at));
    });
}

#[test]
fn clients_that_have_waited_for_a_broker_keep_to_admission() {
    let pool_settings = "admission.connects_per_second = 200".to_owned();
    Setup { pool_settings, back_off: 60_000..60_001, ..Setup::new(1, 1, 1) }.run(async |world| {
        world.kill_brokers(0..1);
        for id in 0..800 {
            world.arrive(Device::plain(id), None);
            sleep_ms(8).await;
        }
        world.revive_brokers();
        sleep_ms(15_000).await;
        let times: Vec<_> =
            world.brokers.lock().links.iter().map(|link| link.accepted_at).collect();
        assert_eq!(times.len(), 800);
        assert!(times[799] - times[0] >= 2900, "{} ms", times[799] - times[0]);
    });
}

#[test]
fn a_client_is_refused_12_seconds_after_the_last_broker_went_down_and_then_within_a_second() {
    Setup { back_off: 10..11, ..Setup::new(1, 1, 1) }.run(async |world| {
        world.kill_brokers(0..1);
        let pool = world.process(0).pool();
        assert!(world.wait_until(10_000, || !pool.has_open_endpoint()).await);
        world.arrive(Device::plain(0), None);
        let attempts = || world.attempts.load(std::sync::atomic::Ordering::Relaxed);
        sleep_ms(11_800).await;
        assert_eq!(attempts(), 1);
        sleep_ms(5500).await;
        assert_eq!(attempts(), 7);
    });
}

#[test]
fn a_network_fault_of_5_seconds_costs_no_login() {
    assert_no_harm((2, 3), Check::HTTP, &[(5000, Silent, Silent)]);
}

#[test]
fn a_network_fault_of_7_seconds_costs_no_login() {
    assert_no_harm((2, 3), Check::HTTP, &[(7000, Silent, Silent)]);
}

#[test]
fn apis_that_close_for_a_moment_cost_no_login() {
    for length in [3000, 3900, 5000] {
        assert_no_harm((2, 3), Check::HTTP, &[(length, Refused, Open)]);
    }
}

#[test]
fn apis_that_close_and_then_are_slow_cost_no_login() {
    assert_no_harm((2, 3), Check::HTTP, &[(2500, Refused, Open), (30_000, Slow(1400), Open)]);
}

#[test]
fn sensors_lose_no_message_in_a_network_fault_of_3_seconds() {
    assert_no_harm((2, 3), Check::TCP, &[(3000, Silent, Silent)]);
}

/// The tier's check also tests the MQTT port, and HAProxy never has the broker down.
#[test]
fn sensors_lose_no_message_while_only_the_mqtt_port_fails() {
    for seed in 0..10 {
        let scenario = Scenario::in_a_row(seed, (1, 1), Check::HTTP, &[(20_000, Open, Silent)]);
        let kinds = &[fleet::ClientKind::Sensor];
        let outcome = Scenario { kinds, ..scenario }.judge(Balancer::Tier);
        assert!(!outcome.harms.contains_key(&judge::Harm::LostMessage), "{outcome:?}");
    }
}

#[test]
fn sensors_wait_for_the_standby_cluster_like_other_clients() {
    for state in [Refused, Silent] {
        let setup = Setup { has_fallback: true, back_off: 60_000..60_001, ..Setup::new(1, 1, 2) };
        let served = setup.run(async move |world| {
            let fault = Fault { during: 0..Ms::MAX, brokers: 0..2, api: state, mqtt: state };
            world.brokers.lock().timeline = Some(Timeline(vec![fault]));
            for id in 0..100 {
                world.arrive(fleet::sensor(id), None);
                sleep_ms(100).await;
            }
            sleep_ms(20_000).await;
            world.served.lock().len()
        });
        assert_eq!(served, 100, "{state:?}");
    }
}

#[test]
fn a_long_interval_lets_nobody_wait_long_for_the_first_check_of_a_silent_api() {
    let pool_settings = "health = { probe = 'http', interval = '30s' }".to_owned();
    Setup { pool_settings, ..Setup::new(1, 1, 2) }.run(async |world| {
        world.kill(0);
        let fault = Fault { during: 0..Ms::MAX, brokers: 0..2, api: Slow(60_000), mqtt: Open };
        world.brokers.lock().timeline = Some(Timeline(vec![fault]));
        tokio::join!(world.start(0), sleep_ms(2100));
        let snapshot = std::sync::Arc::clone(&world.process(0).pool().snapshot().borrow());
        assert!(snapshot.endpoints.iter().all(|view| view.last_resort), "{snapshot:?}");
    });
}

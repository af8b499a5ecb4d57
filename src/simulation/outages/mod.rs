//! Test: when the brokers' ports fail for a while, the tier serves each client that HAProxy is sure
//! to serve with the same health check.
//!
//! Reading order: `timeline` (the faults), `haproxy` (the reference), `probe` (what the tier's
//! health checks find), `scenario`, `differences` (the known exceptions), and `predictions` (how
//! the reference is checked).

mod differences;
mod haproxy;
mod predictions;
pub(super) mod probe;
mod scenario;
pub(super) mod timeline;

use super::devices::Device;
use super::seeds::Seeds;
use super::threads::{Ms, sleep_ms};
use super::world::Setup;
use haproxy::Check;
use scenario::Scenario;
use std::collections::{BTreeMap, BTreeSet};
use timeline::PortState::{Open, Refused, Silent, Slow};
use timeline::{CALM, Fault, PortState, Timeline};

const SEEDS: u64 = 300;

#[test]
fn no_outage_costs_a_client_that_haproxy_serves() {
    let seeds = Seeds::of("no_outage", SEEDS);
    let mut owed = 0;
    let mut kinds = BTreeMap::<_, (BTreeSet<u64>, usize)>::new();
    for (seed, outcome) in seeds.play(|seed| Scenario::generate(seed).play()) {
        owed += outcome.owed;
        for (_, kind) in &outcome.missed {
            let (seeds, clients) = kinds.entry(*kind).or_default();
            seeds.insert(seed);
            *clients += 1;
        }
        let unexplained = outcome.missed.iter().filter(|(_, kind)| kind.is_none());
        let times: Vec<_> = unexplained.map(|(client, _)| client.at).collect();
        if !times.is_empty() {
            println!("seed {seed}: the clients of {times:?} in {:?}", Scenario::generate(seed));
        }
    }
    println!("seeds {:?}: HAProxy is sure to serve {owed} clients", seeds.range());
    assert!(owed > 0);
    for (kind, (seeds, clients)) in &kinds {
        let kind = kind.map_or_else(|| "no known cause".to_owned(), |kind| format!("{kind:?}"));
        println!("{kind}: {clients} are missed, in {} seeds", seeds.len());
    }
    seeds.assert_no_new_failure(&kinds.remove(&None).unwrap_or_default().0);
}

/// Plays faults of all three brokers that follow each other, each with its length, its API and its
/// MQTT port. No kind of difference excuses a client here.
fn assert_none_is_missed(check: Check, faults: &[(Ms, PortState, PortState)]) {
    for seed in 0..10 {
        let mut start = CALM + 200 * u32::try_from(seed).unwrap();
        let faults = faults.iter().map(|&(length, api, mqtt)| {
            start += length;
            Fault { during: start - length..start, brokers: 0..3, api, mqtt }
        });
        let timeline = Timeline(faults.collect());
        let outcome =
            Scenario { seed, instances: 2, brokers: 3, check, timeline, pace: 100 }.play();
        let sensors = outcome.missed.iter().filter(|(client, _)| client.is_sensor).count();
        let (missed, owed) = (outcome.missed.len(), outcome.owed);
        assert!(owed > 100, "seed {seed}: {owed}");
        assert_eq!(missed, 0, "seed {seed}: of {owed} clients; {sensors} were sensors");
    }
}

#[test]
fn a_network_fault_of_5_seconds_costs_no_login() {
    assert_none_is_missed(Check::HTTP, &[(5000, Silent, Silent)]);
}

#[test]
fn a_network_fault_of_7_seconds_costs_no_login() {
    assert_none_is_missed(Check::HTTP, &[(7000, Silent, Silent)]);
}

#[test]
fn apis_that_close_for_a_moment_cost_no_login() {
    for length in [3000, 3900, 5000] {
        assert_none_is_missed(Check::HTTP, &[(length, Refused, Open)]);
    }
}

#[test]
fn apis_that_close_and_then_are_slow_cost_no_login() {
    assert_none_is_missed(Check::HTTP, &[(2500, Refused, Open), (30_000, Slow(1400), Open)]);
}

#[test]
fn sensors_lose_no_message_in_a_network_fault_of_3_seconds() {
    assert_none_is_missed(Check::TCP, &[(3000, Silent, Silent)]);
}

#[test]
fn sensors_wait_for_the_standby_cluster_like_other_clients() {
    for state in [Refused, Silent] {
        let setup = Setup { has_fallback: true, back_off: 60_000..60_001, ..Setup::new(1, 1, 2) };
        let served = setup.run(async move |world| {
            let fault = Fault { during: 0..Ms::MAX, brokers: 0..2, api: state, mqtt: state };
            world.brokers.lock().timeline = Some(Timeline(vec![fault]));
            for id in 0..100 {
                world.arrive(Device { is_sensor: true, absence: None, ..Device::plain(id) }, None);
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

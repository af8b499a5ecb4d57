//! Directed tests of the order of one client's connections, and of the release after an outage.

use super::fleet::{self, ClientKind};
use super::haproxy::Check;
use super::scenario::Scenario;
use super::tally::Measure;
use super::timeline::PortState::{self, Open, Refused, Silent, Slow};
use super::timeline::{Fault, Timeline};
use crate::simulation::devices::Device;
use crate::simulation::threads::{Ms, now_ms, sleep_ms};
use crate::simulation::world::{Balancer, Listener, Setup, World};
use std::sync::Arc;

const SENSORS: [ClientKind; 3] =
    [ClientKind::Sensor, ClientKind::RoamingSensor, ClientKind::LingeringSensor];

const DEVICES: [ClientKind; 2] = [ClientKind::Impatient, ClientKind::Abandoning];

/// Plays the faults of the only broker behind three instances, on both kinds of listener.
#[track_caller]
fn assert_none(
    harms: &[Measure],
    kinds: &'static [ClientKind],
    check: Check,
    faults: &[(Ms, PortState, PortState)],
) {
    for (seed, listener) in (0..6).zip([Listener::Mqtt, Listener::Tcp].into_iter().cycle()) {
        let scenario = Scenario::in_a_row(seed, (3, 1), check, faults);
        let tally = Scenario { kinds, listener, ..scenario }.tally(Balancer::Tier);
        let is_unharmed = harms.iter().all(|harm| tally.get(*harm) < 1.0);
        assert!(is_unharmed && tally.broken.is_empty(), "seed {seed}: {tally:?}");
    }
}

#[test]
fn sensors_that_change_instances_or_close_late_keep_all_values_in_order_in_a_restart() {
    let harms = [Measure::LostMessages, Measure::OldValues];
    assert_none(&harms, &SENSORS, Check::TCP, &[(2500, Refused, Refused)]);
}

#[test]
fn no_attempt_that_waits_at_one_instance_throws_its_device_out_at_another() {
    assert_none(&[Measure::ThrowOuts], &DEVICES, Check::HTTP, &[(7000, Refused, Refused)]);
}

#[test]
fn no_old_connect_follows_a_newer_one_at_the_end_of_a_network_fault() {
    let harms = [Measure::LateConnects];
    for kinds in [&SENSORS[..], &DEVICES] {
        assert_none(&harms, kinds, Check::HTTP, &[(9300, Silent, Silent)]);
    }
}

#[test]
fn no_quick_login_overtakes_the_slow_one_before_it() {
    for seed in 0..6 {
        let scenario = Scenario::in_a_row(seed, (2, 1), Check::TCP, &[(6000, Open, Slow(1700))]);
        let tally = Scenario { kinds: &SENSORS, ..scenario }.tally(Balancer::Tier);
        assert!(
            tally.get(Measure::OldValues) + tally.get(Measure::LostMessages) < 1.0,
            "{tally:?}"
        );
    }
}

fn without_retries(seed: u64, instances: usize) -> Setup {
    Setup { back_off: 600_000..600_001, ..Setup::new(seed, instances, 1) }
}

/// Each of so many sensors sends a value, to the instance that `round` chooses for it.
async fn send_values(world: &Arc<World>, sensors: usize, round: usize, over: Ms) {
    let per_ms = sensors.div_ceil(over as usize);
    for sensor in 0..sensors {
        if round == 0 {
            world.brokers.lock().add_device(fleet::sensor(sensor.try_into().unwrap()));
        }
        world.call_back(sensor, (sensor + round) % world.setup.instances);
        if sensor % per_ms == 0 {
            sleep_ms(over / Ms::try_from(sensors / per_ms).unwrap()).await;
        }
    }
}

#[track_caller]
fn assert_all_in_order(world: &World, sensors: usize, rounds: usize) {
    let mut began = vec![Vec::new(); sensors];
    for link in world.brokers.lock().links.iter().filter(|link| link.joined_at.is_some()) {
        began[link.device].push(link.began_at);
    }
    began.retain(|times| times.len() != rounds || !times.is_sorted());
    assert!(began.is_empty(), "{} sensors, such as {:?}", began.len(), began[0]);
}

/// The new process has the keys of the old one's connections, and passes their questions back.
#[test]
fn an_upgrade_in_an_outage_keeps_the_order_and_lets_no_connection_wait_for_itself() {
    for (seed, instances) in [(1, 1), (2, 2), (3, 3)] {
        without_retries(seed, instances).run(async |world| {
            world.kill_brokers(0..1);
            for round in 0..6 {
                if round == 3 {
                    world.upgrade(0).await;
                }
                send_values(&world, 20, round, 1000).await;
            }
            world.revive_brokers();
            sleep_ms(7000).await;
            assert_all_in_order(&world, 20, 6);
        });
    }
}

#[test]
fn sensors_keep_their_order_on_the_way_to_the_standby_cluster() {
    for seed in 0..5 {
        Setup { has_fallback: true, ..without_retries(seed, 2) }.run(async |world| {
            world.kill_brokers(0..1);
            for round in 0..12 {
                send_values(&world, 20, round, 1000).await;
            }
            sleep_ms(5000).await;
            assert_all_in_order(&world, 20, 12);
        });
    }
}

#[test]
fn nine_thousand_waiting_sensors_reach_a_returning_broker_in_order_and_at_the_join_rate() {
    without_retries(1, 3).run(async |world| {
        world.kill_brokers(0..1);
        for round in 0..3 {
            send_values(&world, 3000, round, 3000).await;
        }
        world.revive_brokers();
        sleep_ms(20_000).await;
        assert_all_in_order(&world, 3000, 3);
        let links = &world.brokers.lock().links;
        let busiest = links.windows(1200).map(|some| some[1199].sent_at - some[0].sent_at).min();
        assert!(busiest >= Some(1000), "1200 logins in {busiest:?} ms");
    });
}

/// Another device has the client id and the user name of one that waits, and comes later.
#[test]
fn a_later_connection_ends_a_waiting_one_only_if_its_password_is_right() {
    for (expires_at, expected) in [(0, [0]), (Ms::MAX, [1])] {
        without_retries(1, 2).run(async move |world| {
            let device = Device { absence: None, ..Device::plain(0) };
            world.kill_brokers(0..1);
            world.arrive(device, Some(0));
            sleep_ms(2000).await;
            world.arrive(Device { expires_at, ..device }, Some(1));
            sleep_ms(2000).await;
            world.revive_brokers();
            sleep_ms(6000).await;
            let links = &world.brokers.lock().links;
            assert_eq!(links.iter().map(|link| link.device).collect::<Vec<_>>(), expected);
        });
    }
}

#[test]
fn a_device_that_connects_behind_its_waiting_values_loses_none_of_them_and_stays() {
    for (seed, instances) in [(1, 1), (2, 2), (3, 3)] {
        without_retries(seed, instances).run(async |world| {
            let (begin, end) = (now_ms(), now_ms() + 3000);
            let outage = Fault { during: begin..end, brokers: 0..1, api: Refused, mqtt: Refused };
            let slow = Fault { during: end..Ms::MAX, api: Open, mqtt: Slow(400), ..outage.clone() };
            world.brokers.lock().timeline = Some(Timeline(vec![outage, slow]));
            for round in 0..10 {
                send_values(&world, 1, round, 300).await;
                sleep_ms(begin + 300 * (Ms::try_from(round).unwrap() + 1) - now_ms()).await;
            }
            let device = world.brokers.lock().add_device(Device::plain(0));
            world.call_back(device, 0);
            sleep_ms(15_000).await;
            let links = &world.brokers.lock().links;
            assert_eq!(
                links.iter().filter(|link| link.joined_at.is_some()).count(),
                11,
                "{links:?}"
            );
            assert!(links.is_sorted_by_key(|link| link.began_at), "{links:?}");
            assert!(links[10].end.is_none(), "{links:?}");
        });
    }
}

//! Tests: jobs that close connections, on several members.

use super::brokers::endpoint;
use super::devices::Device;
use super::process::POOL;
use super::threads::{Ms, now_ms, sleep_ms};
use super::world::{Setup, World, spread};
use std::sync::Arc;

const KICK_ALL: &str = "clients/172.16.0.0%2F12/kick";

/// The first instances get so many clients each, on the first `used` brokers.
async fn populate(
    world: &Arc<World>,
    device: impl Fn(u32) -> Device,
    clients: &[usize],
    used: usize,
) {
    for broker in used..world.setup.brokers {
        world.order_for(broker, "drain").await;
    }
    sleep_ms(500).await;
    let instances =
        clients.iter().enumerate().flat_map(|(instance, count)| vec![Some(instance); *count]);
    world.populate((0..).map(device).zip(instances).collect::<Vec<_>>(), 20).await;
    for broker in used..world.setup.brokers {
        world.order_for(broker, "undrain").await;
    }
    sleep_ms(2000).await;
}

async fn closed_within(world: &World, span: Ms) -> usize {
    let before = world.closed();
    sleep_ms(span).await;
    world.closed() - before
}

const fn staying_away(id: u32) -> Device {
    Device { absence: None, ..Device::with_will(id) }
}

#[test]
fn all_jobs_of_all_members_share_one_rate_however_often_they_are_requested() {
    for seed in 0..3 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let clients: Vec<_> = (0..rng.usize(1..4)).map(|_| rng.usize(1000..1200)).collect();
        Setup { loss: 0.02, ..Setup::new(seed, rng.usize(3..7), 3) }.run(move |world| async move {
            populate(&world, |id| Device { absence: None, ..Device::plain(id) }, &clients, 2).await;
            world.order_for(1, "empty?rate=40").await;
            for round in 0..4 {
                let repeated = world.order_for(0, "empty?rate=40");
                let (closed, _) = tokio::join!(biased; closed_within(&world, 5000), repeated);
                // Members without connections have a part in the first half second.
                let least = if round == 0 { 170 } else { 190 };
                assert!((least..=210).contains(&closed), "seed {seed}, round {round}: {closed}");
            }
        });
    }
}

#[test]
fn a_member_that_finishes_or_dies_leaves_its_part_to_the_others() {
    Setup::new(41, 3, 3).run(|world| async move {
        populate(&world, |id| Device { absence: None, ..Device::plain(id) }, &[700, 400, 20], 1)
            .await;
        world.order(0, &format!("{KICK_ALL}?rate=30")).await;
        assert!(closed_within(&world, 10_000).await.abs_diff(300) <= 10);
        world.kill(1);
        sleep_ms(2000).await;
        assert!(closed_within(&world, 10_000).await.abs_diff(300) <= 1);
    });
}

#[test]
fn an_empty_that_was_called_off_during_a_stall_does_not_go_on() {
    for seed in 0..6 {
        Setup::new(seed.into(), 2, 3).run(move |world| async move {
            populate(&world, Device::plain, &[0, 90], 3).await;
            world.stall(1, 400 + 500 * (seed % 3));
            let undrain = async {
                sleep_ms(1 + seed * 15).await;
                world.order_for(0, "undrain").await
            };
            tokio::join!(biased; world.order_for(0, "empty?rate=10"), undrain);
            sleep_ms(10_000).await;
            assert!(world.closed() <= 1, "seed {seed}: {}", world.closed());
            assert_eq!(world.process(1).lifecycle.closer.jobs(""), []);
        });
    }
}

#[test]
fn levelling_closes_the_excess_once_and_leaves_the_brokers_level() {
    Setup::new(44, 5, 3).run(|world| async move {
        populate(&world, Device::plain, &[900, 200, 100], 2).await;
        world.order(0, &format!("pools/{POOL}/level?rate=50")).await;
        assert!(world.settle(30_000).await);
        assert_eq!(world.closed(), 400);
        assert!(spread(&world.counts()) <= 4, "{:?}", world.counts());
    });
}

#[test]
fn a_drain_of_the_only_broker_with_room_ends_the_levelling() {
    Setup::new(44, 2, 3).run(|world| async move {
        populate(&world, Device::plain, &[300, 300], 2).await;
        world.order(0, &format!("pools/{POOL}/level?rate=5")).await;
        assert!(closed_within(&world, 10_000).await > 0);
        world.order_for(2, "drain").await;
        sleep_ms(1000).await;
        assert_eq!(closed_within(&world, 60_000).await, 0);
    });
}

#[test]
fn members_that_get_the_request_to_level_later_plan_from_the_same_counts() {
    for seed in 0..4 {
        Setup { delay: 1..=200, ..Setup::new(seed, 3, 3) }.run(move |world| async move {
            populate(&world, Device::plain, &[41, 37, 42], 2).await;
            world.order(0, &format!("pools/{POOL}/level?rate=200")).await;
            assert!(world.settle(30_000).await);
            assert_eq!(world.closed(), 40, "seed {seed}");
        });
    }
}

#[test]
fn levelling_stops_on_all_members_when_clients_with_wills_stay_away() {
    for clients in [&[2000][..], &[500; 4], &[1700, 250, 50]] {
        Setup::new(45, 4, 3).run(move |world| async move {
            populate(&world, staying_away, clients, 1).await;
            world.order(0, &format!("pools/{POOL}/level?rate=10")).await;
            let first = closed_within(&world, 30_000).await;
            assert_eq!(first, 3 * clients.len(), "each member waits for its first clients");
            // 15 s of the rate and a twentieth of the pool, and what the others close until they
            // know.
            let closed = first + closed_within(&world, 45_000).await;
            assert!((250..=270).contains(&closed), "{clients:?}: {closed}");
        });
    }
}

#[test]
fn readers_keep_no_order_and_no_return_from_another_member() {
    // On this machine, a look at 200 clients takes as long as one at 8000 on an idle one.
    Setup { slowness: 40.0, ..Setup::new(46, 2, 2) }.holding().run(|world| async move {
        populate(
            &world,
            |id| Device { absence: Some((0, 5)), ..Device::with_will(id) },
            &[0, 200],
            2,
        )
        .await;
        world.start_readers(0, 10);
        for device in 0..10 {
            sleep_ms(300).await;
            let (_, body) =
                world.order(0, &format!("clients/device-{device}-0/kick")).await.unwrap();
            assert_eq!(body["connections"], 1, "{body}");
        }
        assert!(world.settle(10_000).await);
        world.assert_all_wills_held();
    });
}

#[test]
fn a_silent_member_is_remembered_with_the_brokers_that_it_used() {
    Setup::new(43, 3, 3).run(|world| async move {
        populate(&world, Device::plain, &[0, 10], 1).await;
        world.partition(0..1, 5000).await;
        let view = Arc::clone(&world.process(0).cluster().view().borrow());
        assert_eq!(view.counting().count(), 0);
        let uses = |broker| view.members.iter().map(move |member| member.uses(endpoint(broker)));
        assert_eq!(uses(0).chain(uses(1)).collect::<Vec<_>>(), [true, false, false, false]);
    });
}

#[test]
fn a_broker_that_is_down_keeps_its_clients_until_its_host_has_been_silent_for_the_grace() {
    let settings = "drain.rate = 50".to_owned();
    Setup { settings, ..Setup::new(5, 3, 2) }.closing_on_down().run(|world| async move {
        populate(&world, |id| Device { absence: None, ..Device::plain(id) }, &[100; 3], 1).await;
        let set_silent = |is_silent: bool| {
            world.brokers.lock().silent_hosts =
                is_silent.then(|| (0, now_ms())).into_iter().collect();
        };
        world.brokers.lock().down.insert(0);
        assert_eq!(closed_within(&world, 60_000).await, 0, "it only takes no new connections");
        for is_silent in [true, false, true] {
            set_silent(is_silent);
            assert_eq!(closed_within(&world, 9500).await, 0, "a pause within the grace");
        }
        assert!(world.wait_until(7000, || world.closed() > 0).await);
        // The brake waits 3 s for the first clients, which stay away.
        sleep_ms(5000).await;
        let closed = closed_within(&world, 2000).await;
        assert!((90..=110).contains(&closed), "{closed} at the tier's rate of 50 a second");
        assert!(world.wait_until(5000, || world.closed() == 300).await);
    });
}

#[test]
fn by_default_a_broker_keeps_its_clients_however_long_its_host_is_silent() {
    Setup::new(5, 3, 2).run(|world| async move {
        populate(&world, Device::with_will, &[100; 3], 1).await;
        world.brokers.lock().down.insert(0);
        world.brokers.lock().silent_hosts.insert(0, now_ms());
        assert_eq!(closed_within(&world, 120_000).await, 0);
    });
}

//! Tests: planned closes in a pool with `admission`. All devices have held wills, and come back within
//! five seconds.

use super::devices::Device;
use super::incidents::{EVACUATION_WAIT, Incident};
use super::logins::Conduct;
use super::process::POOL;
use super::threads::{Ms, now_ms, sleep_ms};
use super::world::{Setup, World};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

const FIXED: &str = "admission.connects_per_second = 20";
const ADAPTIVE: &str = "admission = { connects_per_second = 200, mode = 'adaptive' }";

fn setup(pool_settings: &str) -> Setup {
    Setup { pool_settings: pool_settings.to_owned(), ..Setup::new(1, 3, 3) }.holding()
}

/// Eight a second, which no budget notices.
async fn arrive(world: &Arc<World>, ids: std::ops::Range<u32>, instance: Option<usize>) {
    for id in ids {
        world.arrive(Device::with_will(id), instance);
        sleep_ms(125).await;
    }
}

async fn fill_first_broker(world: &Arc<World>, count: u32, instance: Option<usize>) {
    for broker in 1..3 {
        world.order_for(broker, "drain").await;
    }
    sleep_ms(500).await;
    arrive(world, 0..count, instance).await;
    for broker in 1..3 {
        world.order_for(broker, "undrain").await;
    }
    sleep_ms(2000).await;
}

async fn assert_harmless(world: &World, closed: usize, within: Ms) {
    assert!(world.settle(within).await, "{} closed in {within} ms", world.closed());
    assert_eq!(world.closed(), closed);
    world.assert_all_wills_held();
    let links = world.brokers.lock().links.len();
    assert_eq!(world.attempts.load(Relaxed) as usize, links, "no client is refused");
}

#[test]
fn two_jobs_on_three_members_stay_below_the_budget_together() {
    setup(FIXED).run(|world| async move {
        fill_first_broker(&world, 300, None).await;
        world.order_for(0, "empty").await;
        world.order(1, "clients/172.16.0.0%2F12/kick").await;
        sleep_ms(10_000).await;
        assert!((140..=175).contains(&world.closed()), "{}", world.closed());
        assert_harmless(&world, 300, 20_000).await;
    });
}

#[test]
fn levelling_gives_way_to_new_clients_that_need_more_than_their_fifth() {
    setup(FIXED).run(|world| async move {
        fill_first_broker(&world, 450, None).await;
        world.order(0, &format!("pools/{POOL}/level")).await;
        sleep_ms(500).await;
        arrive(&world, 450..600, None).await;
        assert_harmless(&world, 300, 20_000).await;
    });
}

#[test]
fn a_stop_uses_its_time_to_get_all_clients_admitted() {
    for admission in [FIXED, ADAPTIVE] {
        // That leaves 15 s for the closes, so they need the whole of the fixed budget.
        let settings = "drain.timeout = '32s'".to_owned();
        Setup { settings, ..setup(admission) }.holding().run(move |world| async move {
            fill_first_broker(&world, 300, Some(0)).await;
            world.stop(0).await;
            assert_harmless(&world, 300, 1000).await;
        });
    }
}

#[test]
fn an_empty_makes_an_adaptive_budget_grow_as_far_as_the_brokers_follow() {
    // Below the budget's first rate it would take 50 s. The slow brokers take 25 clients a second
    // together.
    for (login, within) in [(1, 30_000), (80, 60_000)] {
        setup(ADAPTIVE).run(move |world| async move {
            fill_first_broker(&world, 400, None).await;
            for broker in 1..3 {
                let conduct =
                    Conduct { during: 0..Ms::MAX, queue: Some((login, 0)), ..Conduct::default() };
                world.brokers.lock().desks.entry(broker).or_default().conduct = conduct;
            }
            world.order_for(0, "empty").await;
            assert_harmless(&world, 400, within).await;
        });
    }
}

#[test]
fn an_evacuation_moves_all_clients_before_the_broker_closes_them() {
    let settings = format!("{FIXED}\nempty_evacuating_after = '5s'\nhealth.probe = 'http'");
    setup(&settings).run(|world| async move {
        fill_first_broker(&world, 300, None).await;
        world.brokers.lock().incident =
            Incident::Evacuation { node: 0, at: now_ms(), leaves_dns_at: None };
        assert!(
            world.wait_until(EVACUATION_WAIT, || world.closed() == 300).await,
            "{}",
            world.closed()
        );
        assert_harmless(&world, 300, 10_000).await;
    });
}

#[test]
fn an_evacuation_keeps_its_rate_while_denied_devices_fill_the_queue() {
    let settings = format!("{FIXED}\nempty_evacuating_after = '5s'\nhealth.probe = 'http'");
    setup(&settings).run(|world| async move {
        fill_first_broker(&world, 300, None).await;
        for id in 300..370 {
            world.arrive(Device { expires_at: 0, ..Device::plain(id) }, None);
        }
        sleep_ms(5000).await;
        world.brokers.lock().incident =
            Incident::Evacuation { node: 0, at: now_ms(), leaves_dns_at: None };
        assert!(world.wait_until(30_000, || world.closed() == 300).await, "{}", world.closed());
        sleep_ms(40_000).await;
        world.assert_all_wills_held();
    });
}

#[test]
fn the_clients_of_a_dead_host_do_not_wait_for_the_budget() {
    setup(FIXED).closing_on_down().run(|world| async move {
        fill_first_broker(&world, 400, None).await;
        world.brokers.lock().down.insert(0);
        world.brokers.lock().silent_hosts.insert(0, now_ms());
        assert!(world.wait_until(60_000, || world.closed() > 0).await);
        // Within the budget it would take 25 s.
        assert!(world.wait_until(20_000, || world.closed() == 400).await, "{}", world.closed());
    });
}

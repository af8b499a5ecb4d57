//! Tests: a tier whose listeners have access control.

use super::devices::Device;
use super::threads::sleep_ms;
use super::world::{Setup, World};
use hyper::Method;
use std::time::Duration;

/// Until this is called, an instance publishes no access control.
fn set_listener(world: &World, instance: usize, deny_file: Option<&str>) {
    world
        .process(instance)
        .set_listener(|settings| settings.lists.deny = deny_file.map(Into::into));
}

async fn has_problem(world: &World) -> bool {
    let target = "/api/v1/problems?tier".to_owned();
    let response = world.process(0).request(Method::GET, target, Duration::from_secs(5)).await;
    response.unwrap().1.to_string().contains("access_differs")
}

#[test]
fn missing_access_control_is_a_problem_after_ten_minutes_and_an_unpublished_one_is_none() {
    Setup::new(0, 3, 2).run(|world| async move {
        set_listener(&world, 0, Some("deny.cidr"));
        set_listener(&world, 1, None);
        for (wait_ms, is_problem) in [(2000, false), (590_000, false), (20_000, true)] {
            sleep_ms(wait_ms).await;
            assert_eq!(has_problem(&world).await, is_problem, "after {wait_ms} ms more");
        }
        set_listener(&world, 1, Some("another/path"));
        sleep_ms(2000).await;
        assert!(!has_problem(&world).await);
    });
}

#[test]
fn a_kick_reaches_an_instance_that_stalls_while_it_is_asked_to_load_its_files() {
    Setup::new(0, 3, 2).run(|world| async move {
        set_listener(&world, 0, Some("deny.cidr"));
        world.populate((0..5).map(|id| (Device::with_will(id), Some(1))), 50).await;
        world.stall(1, 2500);
        world.order(0, "clients/172.16.0.0%2F12/kick").await.unwrap();
        sleep_ms(5000).await;
        assert_eq!(world.closed(), 5);
    });
}

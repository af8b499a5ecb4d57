//! With the HTTP check, a client is picked for an endpoint whose first probe has not ended.

use super::*;
use tidegate_tier::health::probe_verdict::ApiCheck;

/// Returns whether the client gets the endpoint, and after how many milliseconds. The probe ends
/// after 100.
async fn pick_before(result: Option<ProbeResult>, asks_api: bool) -> (bool, u128) {
    pick_at_age(Duration::ZERO, result, asks_api).await
}

async fn pick_at_age(age: Duration, result: Option<ProbeResult>, asks_api: bool) -> (bool, u128) {
    let fixture = Fixture::up(0, settings()).await;
    let first_timeout = Duration::from_secs(2);
    let api_check = asks_api.then_some(ApiCheck { port: 18083, first_timeout });
    let rise_time = asks_api.then_some(Duration::ZERO);
    fixture
        .pool
        .reconfigure(settings(), Thresholds { api_check, rise_time, ..Thresholds::new(2, 3) });
    fixture.resolve(1).await;
    sleep_until(Instant::now() + age).await;
    let began = Instant::now();
    let pick = async {
        let picked = fixture.pick_within(10, &request()).await;
        (picked.is_ok(), began.elapsed().as_millis())
    };
    let probe = async {
        sleep_until(began + Duration::from_millis(100)).await;
        if let Some(result) = result {
            fixture.probe(1, result).await;
        }
    };
    tokio::join!(pick, probe).0
}

#[tokio::test(start_paused = true)]
async fn a_client_waits_up_to_a_second_for_the_first_probe_and_gets_no_starting_broker() {
    assert_eq!(pick_before(Some(ProbeResult::Up(Duration::ZERO)), true).await, (true, 100));
    assert_eq!(pick_before(Some(ProbeResult::PortOnly(String::new())), true).await, (false, 1100));
    assert_eq!(pick_before(Some(ProbeResult::Refused), true).await, (false, 1100));
    assert_eq!(pick_before(None, true).await, (true, 1000));
    assert_eq!(pick_before(None, false).await, (true, 0));
}

#[tokio::test(start_paused = true)]
async fn no_client_waits_for_a_first_probe_that_is_overdue() {
    let (is_picked, waited_ms) = pick_at_age(Duration::from_millis(1600), None, true).await;
    assert!(is_picked && (390..=400).contains(&waited_ms), "{waited_ms}");
    assert_eq!(pick_at_age(Duration::from_secs(2), None, true).await, (true, 0));
}

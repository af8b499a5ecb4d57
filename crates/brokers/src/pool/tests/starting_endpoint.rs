//! With the HTTP check, a client is picked for an endpoint whose first probe has not ended.

use super::*;
use tidegate_tier::health::probe_verdict::ApiCheck;
use tidegate_tier::joining::join::ProbeState;

#[tokio::test(start_paused = true)]
async fn the_first_probe_is_due_by_its_timeout_and_its_result_wakes_the_clients() {
    let first_timeout = Duration::from_secs(2);
    for (result, expected) in [
        (ProbeResult::Up(Duration::ZERO), ProbeState::Usable),
        (ProbeResult::PortOnly(String::new()), ProbeState::Down),
        (ProbeResult::Refused, ProbeState::Down),
    ] {
        let fixture = Fixture::up(0, settings()).await;
        let (api_check, rise_time) =
            (Some(ApiCheck { port: 18083, first_timeout }), Some(Duration::ZERO));
        let thresholds = Thresholds { api_check, rise_time, ..Thresholds::new(2, 3) };
        fixture.pool.reconfigure(settings(), thresholds);
        fixture.resolve(1).await;
        let due = ProbeState::DueBy(now() + first_timeout);
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(fixture.pool.probe_state(id(1), now()), due);
        assert!(fixture.pool.probed(id(1)).now_or_never().is_none());
        tokio::join!(fixture.pool.probed(id(1)), fixture.probe(1, result));
        assert_eq!(fixture.pool.probe_state(id(1), now()), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn no_client_waits_for_the_first_probe_of_another_check() {
    let fixture = Fixture::up(0, settings()).await;
    fixture.resolve(1).await;
    assert_eq!(fixture.pool.probe_state(id(1), now()), ProbeState::Usable);
}

//! The share of a slow endpoint.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_burst_is_level_right_after_an_endpoint_was_slow_at_four_clients_a_second() {
    let fixture = Fixture::up(3, settings()).await;
    let mut slots = Vec::new();
    for _ in 0..120 {
        let slot = fixture.pick().unwrap();
        let took = Duration::from_millis(if slot.endpoint() == id(3) { 2000 } else { 5 });
        slots.push(slot.accepted_after(took, &mut Suspects::default()));
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
    assert_eq!(fixture.states(), ["up", "up", "degraded"]);
    // The burst ends before the next evaluation is due.
    for _ in 0..300 {
        let slot = fixture.pick().unwrap();
        slots.push(slot.accepted_after(Duration::from_millis(5), &mut Suspects::default()));
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    assert_eq!(fixture.states(), ["up"; 3]);
    let own: Vec<u32> = fixture.pool.report().iter().map(|report| report.traffic.own).collect();
    assert_eq!(own, [140; 3]);
}

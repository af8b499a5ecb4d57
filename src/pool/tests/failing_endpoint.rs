//! The effect of a failing endpoint on clients.

use super::*;

/// 500 clients per second for 30 s on three endpoints, of which the first fails. Returns the number of failed attempts, and the longest
/// time that a client has waited for an endpoint to connect to.
async fn run_with_one_failing(failure: ConnectFailure, fails_after: Duration) -> (u64, Duration) {
    let fixture = Fixture::up(3, settings()).await;
    let mut clients = tokio::task::JoinSet::new();
    for _ in 0..15_000 {
        tokio::time::sleep(Duration::from_millis(2)).await;
        let pool = Arc::clone(&fixture.pool);
        clients.spawn(async move {
            let start = Instant::now();
            let deadline = start + Duration::from_secs(20);
            let picked = pool.pick_until(&request(), deadline, sleep_until).await;
            let ((mut slot, endpoint), waited) = (picked.unwrap(), start.elapsed());
            if endpoint == id(1) {
                tokio::time::sleep(fails_after).await;
                slot.failed(failure);
                return (None, waited);
            }
            slot.established();
            (Some(slot), waited)
        });
    }
    let joined = clients.join_all().await;
    assert!(fixture.pool.report()[0].traffic.ejections_total >= 2, "tried again, ejected again");
    let waited = joined.iter().map(|(_, waited)| *waited).max().unwrap();
    (fixture.pool.report()[0].traffic.failures_total.iter().sum(), waited)
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_that_never_answers_costs_few_attempts() {
    let fails_after = Duration::from_secs(5);
    let (failures, waited) =
        run_with_one_failing(ConnectFailure::ConnackTimeout, fails_after).await;
    assert!(failures <= 80, "{failures}");
    assert!(waited <= fails_after, "no longer than for its answer, but {waited:?}");
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_that_accepts_and_closes_costs_few_attempts() {
    let fails_after = Duration::from_millis(3);
    let (failures, _) =
        run_with_one_failing(ConnectFailure::ClosedBeforeConnack, fails_after).await;
    assert!(failures <= 20, "{failures}");
}

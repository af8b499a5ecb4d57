//! The effect of a failing endpoint on clients.

use super::*;

/// 500 clients per second for 30 s on three endpoints. Those that are sent to the first one go through `at_first`.
async fn run<F>(fixture: &Fixture, at_first: fn(Slot) -> F)
where
    F: Future<Output = Option<Slot>> + Send + 'static,
{
    let mut clients = tokio::task::JoinSet::new();
    for _ in 0..15_000 {
        tokio::time::sleep(Duration::from_millis(2)).await;
        let pool = Arc::clone(&fixture.pool);
        clients.spawn(async move {
            let deadline = Instant::now() + Duration::from_secs(20);
            let (mut slot, endpoint) =
                pool.pick_until(&request(), deadline, sleep_until).await.unwrap();
            if endpoint == id(1) {
                return at_first(slot).await;
            }
            slot.established();
            Some(slot)
        });
    }
    clients.join_all().await;
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_that_never_answers_gets_an_eighth_of_its_share_after_five_seconds_and_is_not_ejected()
 {
    let fixture = Fixture::up(3, settings()).await;
    let wait = |slot: Slot| async move {
        slot.record_unanswered(Instant::now());
        Some(slot)
    };
    run(&fixture, wait).await;
    let traffic = fixture.pool.report().remove(0).traffic;
    assert!(traffic.picks_total.abs_diff(2500 / 3 + 12_500 / 24) <= 5, "{}", traffic.picks_total);
    assert_eq!(traffic.ejections_total, 0);
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_that_accepts_and_closes_costs_few_attempts() {
    let fixture = Fixture::up(3, settings()).await;
    let fail = |slot: Slot| async move {
        tokio::time::sleep(Duration::from_millis(3)).await;
        slot.failed(ConnectFailure::ClosedBeforeConnack);
        None
    };
    run(&fixture, fail).await;
    let traffic = fixture.pool.report().remove(0).traffic;
    assert!(traffic.ejections_total >= 2, "tried again, ejected again");
    let failures: u64 = traffic.failures_total.iter().sum();
    assert!(failures <= 20, "{failures}");
}

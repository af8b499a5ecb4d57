//! The effect of a failing endpoint on clients.

use super::*;
use tidegate_tier::health::routing::{ProbeRound, RoutedBroker, RoutingJudge};

/// 500 clients per second for 30 s on three endpoints. Those that are sent to the first one go
/// through `at_first`.
async fn run<F>(fixture: &Fixture, at_first: fn(Slot) -> F)
where
    F: Future<Output = Option<Slot>> + Send + 'static,
{
    let mut clients = tokio::task::JoinSet::new();
    for _ in 0..15_000 {
        tokio::time::sleep(Duration::from_millis(2)).await;
        let pool = Arc::clone(&fixture.pool);
        clients.spawn(async move {
            let slot = pick_in_turn(&pool).await;
            if slot.endpoint() == id(1) { at_first(slot).await } else { Some(slot.accepted()) }
        });
    }
    clients.join_all().await;
}

#[tokio::test(start_paused = true)]
async fn an_endpoint_that_never_answers_gets_an_eighth_of_its_share_after_five_seconds_and_is_not_ejected()
 {
    let fixture = Fixture::up(3, settings()).await;
    let wait = |mut slot: Slot| async move {
        slot.unanswered();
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

#[tokio::test(start_paused = true)]
async fn refusals_from_the_last_moment_of_an_outage_eject_no_endpoint_that_has_accepted_since() {
    let fixture = Fixture::up(2, settings()).await;
    let excluded = [id(2)];
    let request = PickRequest { excluded: &excluded, ..request() };
    let first = || pick_now(&fixture.pool, &request).unwrap();
    let busy = ConnectFailure::ConnackUnavailable(0x88);
    let refused = [0; 20].map(|_| first().fail_with(busy, AttemptFault::Unknown, Instant::now()));
    tokio::time::sleep(Duration::from_millis(1)).await;
    for mut suspects in refused {
        first().accepted_after(Duration::ZERO, &mut suspects);
    }
    settle().await;
    assert_eq!(fixture.states(), ["up", "up"]);
}

#[tokio::test(start_paused = true)]
async fn connects_that_time_out_after_a_short_outage_eject_an_endpoint_only_once() {
    let sleep_ms = |ms| tokio::time::sleep(Duration::from_millis(ms));
    let mut ejected = 0;
    for seed in 0..50 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (outage_ms, probe_ms) = (rng.u64(500..2000), rng.u64(5..50) * 20);
        let fixture = Fixture::up(2, settings()).await;
        let mut clients = tokio::task::JoinSet::new();
        for ms in (0..6000).step_by(20) {
            sleep_ms(20).await;
            if ms >= outage_ms && ms % probe_ms == 0 {
                fixture.probe(1, ProbeResult::Up(Duration::from_millis(1))).await;
            }
            // Most clients come during the outage, which has cut them.
            if ms >= outage_ms && rng.u8(..10) > 0 {
                continue;
            }
            let (usual, excluded) = (request(), [id(2)]);
            let (started, retry_ms) = (Instant::now(), rng.u64(1..100));
            match pick_now(&fixture.pool, &PickRequest { excluded: &excluded, ..usual }) {
                Ok(slot) if ms < outage_ms => {
                    let pool = Arc::clone(&fixture.pool);
                    clients.spawn(async move {
                        sleep_ms(2000).await;
                        let failure = ConnectFailure::DialTimeout;
                        let mut suspects = slot.fail_with(failure, AttemptFault::Unknown, started);
                        sleep_ms(retry_ms).await;
                        let other = pick_now(&pool, &PickRequest { excluded: &[id(1)], ..usual });
                        other.unwrap().accepted_after(Duration::ZERO, &mut suspects);
                    });
                }
                Ok(slot) => drop(slot.accepted()),
                Err(_) => {}
            }
        }
        clients.join_all().await;
        let ejections = fixture.pool.report()[0].traffic.ejections_total;
        assert!(ejections <= 1, "seed {seed}: {ejections}");
        assert_ne!(fixture.states()[0], "ejected", "seed {seed}");
        ejected += ejections;
    }
    assert!(ejected > 25, "most seeds must reach an ejection: {ejected}");
}

#[tokio::test(start_paused = true)]
async fn a_retry_goes_to_no_endpoint_that_is_down_cut_off_or_not_yet_in_its_cluster() {
    let fixture = Fixture::up(5, settings()).await;
    assert_eq!(fixture.pool.unfit_for_retry(&[id(1)]), [id(1)]);
    let mut judge = RoutingJudge::default();
    judge.set_brokers(&[1, 2, 3, 4].map(|index| RoutedBroker { id: id(index), is_backup: false }));
    for _ in 0..3 {
        let mut round = ProbeRound::new((1..=4).map(id), Instant::now().into_std());
        for route in round.missing().collect::<Vec<_>>() {
            if route.from == route.to || route.from.max(route.to) < id(4) {
                judge.record_arrival(&mut round, route);
            }
        }
        judge.end_round(&round, |_| 1);
    }
    fixture.send(PoolEvent::Routed(judge.verdict().into())).await;
    for _ in 0..3 {
        fixture.probe(3, ProbeResult::Silent("no CONNACK".into())).await;
    }
    assert_eq!(fixture.pool.unfit_for_retry(&[id(1)]), [1, 3, 4, 5].map(id));
}

#[tokio::test(start_paused = true)]
async fn only_a_late_answer_ends_a_silence_and_a_close_frees_the_watch() {
    let fixture = Fixture::up(1, settings()).await;
    for (is_answered, expected) in [(false, "half_open"), (true, "up")] {
        let (mut slot, sent_at) = (fixture.pick().unwrap(), now());
        let answer = async move {
            tokio::time::sleep(Duration::from_secs(6)).await;
            is_answered
        };
        slot.unanswered();
        slot.watch_for_late_answer(sent_at, || Box::pin(answer));
        drop(slot);
        tokio::time::sleep(Duration::from_secs(7)).await;
        assert_eq!(fixture.states(), [expected]);
    }
}

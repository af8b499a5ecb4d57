//! Ejections that end early, because their failure is seen to be over.

use super::*;
use Eligibility::{LastResort, Open, Trial};

const UP: ProbeResult = ProbeResult::Up(Duration::from_millis(1));

/// Two endpoints, of which the first is ejected.
fn ejected(failure: ConnectFailure) -> Fixture {
    let mut fixture = Fixture::up(2);
    fixture.fail(1, 5, failure);
    assert_eq!(fixture.states(), ["ejected", "up"]);
    fixture
}

#[test]
fn a_broker_that_restarts_before_it_is_down_is_back_with_its_first_good_probe() {
    for failure in [ConnectFailure::TcpRefused, ConnectFailure::DialTimeout] {
        let mut fixture = ejected(failure);
        fixture.probe(1, ProbeResult::Down("refused".into()));
        assert_eq!(fixture.eligibilities(), [LastResort, Open]);
        fixture.probe(1, UP);
        assert_eq!(fixture.eligibilities(), [Trial, Open]);
        fixture.apply(PoolEvent::TrialPassed(id(1)));
        assert_eq!(fixture.eligibilities(), [Open, Open]);
    }
}

#[test]
fn attempts_from_before_the_end_of_an_ejection_only_request_a_probe() {
    let timeout = ConnectFailure::DialTimeout;
    let ends: [fn(&mut Fixture) -> Effects; 5] = [
        |fixture| fixture.advance(7),
        |fixture| {
            fixture.apply(PoolEvent::Drain(id(2), true));
            fixture.apply(PoolEvent::Drain(id(2), false))
        },
        |fixture| fixture.probe(1, UP),
        |fixture| fixture.apply(PoolEvent::ProbedByPeers(id(1), UP)),
        |fixture| fixture.apply(PoolEvent::TrialPassed(id(1))),
    ];
    for end in ends {
        let mut fixture = ejected(timeout);
        fixture.advance(1);
        let started = fixture.now;
        fixture.advance(1);
        end(&mut fixture);
        // On trial, and after it.
        for _ in 0..2 {
            for _ in 0..10 {
                fixture.now += RECHECK_GAP;
                let suspected = fixture.apply(PoolEvent::ConnectSuspected(id(1), timeout, started));
                assert_eq!(suspected, Effects::default());
                let blamed = fixture.apply(PoolEvent::ConnectFailed(id(1), timeout, started, None));
                assert_eq!(blamed, Effects { recheck: vec![id(1)], ..Effects::default() });
            }
            fixture.apply(PoolEvent::TrialPassed(id(1)));
        }
        assert_eq!(fixture.fail(1, 5, timeout).ejected, [id(1)], "new attempts count");
    }
}

#[test]
fn only_an_attempt_that_began_after_the_first_good_probe_disproves_it() {
    for (began_after, expected) in [(false, Trial), (true, LastResort)] {
        let mut fixture = ejected(ConnectFailure::TcpRefused);
        fixture.advance(7);
        if began_after {
            fixture.probe(1, UP);
        }
        let started = fixture.now;
        fixture.advance(1);
        fixture.probe(1, UP);
        fixture.apply(PoolEvent::ConnectFailed(id(1), ConnectFailure::DialTimeout, started, None));
        fixture.probe(1, UP);
        assert_eq!(fixture.eligibilities(), [expected, Open]);
    }
}

#[test]
fn a_broker_that_was_down_is_on_trial_whatever_ejected_it() {
    let mut fixture = ejected(ConnectFailure::ClosedBeforeConnack);
    fixture.down(1);
    fixture.probe(1, UP);
    fixture.probe(1, UP);
    assert_eq!(fixture.eligibilities(), [Trial, Open]);
}

#[test]
fn good_probes_that_a_client_has_disproved_count_again_only_after_a_failed_one() {
    let mut fixture = ejected(ConnectFailure::TcpRefused);
    fixture.probe(1, UP);
    fixture.fail(1, 1, ConnectFailure::TcpRefused);
    fixture.probe(1, UP);
    fixture.advance(7);
    assert_eq!(fixture.eligibilities(), [LastResort, Open], "twice as long");
    fixture.probe(1, ProbeResult::Down("refused".into()));
    fixture.probe(1, UP);
    assert_eq!(fixture.eligibilities(), [Trial, Open]);
}

#[test]
fn a_late_answer_ends_only_an_ejection_for_the_lack_of_answers() {
    for (failure, expected) in [
        (ConnectFailure::ConnackTimeout, Trial),
        (ConnectFailure::ConnackUnavailable(0x89), LastResort),
    ] {
        let mut fixture = ejected(failure);
        fixture.probe(1, UP);
        assert_eq!(fixture.eligibilities(), [LastResort, Open]);
        fixture.apply(PoolEvent::AnsweredLate(id(1)));
        assert_eq!(fixture.eligibilities(), [expected, Open]);
    }
}

#[test]
fn a_broker_that_answers_every_client_too_late_gets_one_early_trial() {
    let mut fixture = ejected(ConnectFailure::ConnackTimeout);
    fixture.apply(PoolEvent::AnsweredLate(id(1)));
    for _ in 0..3 {
        fixture.fail(1, 1, ConnectFailure::ConnackTimeout);
        fixture.apply(PoolEvent::AnsweredLate(id(1)));
        assert_eq!(fixture.eligibilities(), [LastResort, Open]);
        fixture.advance(60);
        assert_eq!(fixture.eligibilities(), [Trial, Open]);
    }
}

#[test]
fn a_late_answer_still_counts_after_a_trial_that_time_alone_began() {
    let mut fixture = ejected(ConnectFailure::ConnackTimeout);
    fixture.advance(7);
    assert_eq!(fixture.fail(1, 1, ConnectFailure::ConnackTimeout).ejected, [id(1)]);
    fixture.apply(PoolEvent::AnsweredLate(id(1)));
    assert_eq!(fixture.eligibilities(), [Trial, Open]);
}

#[test]
fn only_the_last_broker_before_a_backup_has_time_to_restart() {
    let mut fixture = Fixture::up(3);
    fixture.state.settings.thresholds.restart_time = Duration::from_secs(3);
    let target = |index| Target { priority: (index == 3).into(), ..Target::plain(id(index)) };
    fixture.apply(PoolEvent::Resolved((1..=3).map(target).collect()));
    fixture.down(1);
    for is_back in [true, false] {
        fixture.fail(2, 10, ConnectFailure::TcpRefused);
        fixture.down(2);
        fixture.fail(2, 1, ConnectFailure::ClosedBeforeConnack);
        fixture.advance(2);
        fixture.down(2);
        assert_eq!(fixture.states(), ["down", "up", "up"]);
        fixture.advance(1);
        fixture
            .probe(2, if is_back { ProbeResult::Up(Duration::ZERO) } else { ProbeResult::Refused });
    }
    assert_eq!(fixture.states(), ["down", "down", "up"]);
}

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
    for failure in [ConnectFailure::Refused, ConnectFailure::DialTimeout] {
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
fn a_broker_that_was_down_is_on_trial_whatever_ejected_it() {
    let mut fixture = ejected(ConnectFailure::ClosedBeforeConnack);
    fixture.down(1);
    fixture.probe(1, UP);
    fixture.probe(1, UP);
    assert_eq!(fixture.eligibilities(), [Trial, Open]);
}

#[test]
fn good_probes_that_a_client_has_disproved_count_again_only_after_a_failed_one() {
    let mut fixture = ejected(ConnectFailure::Refused);
    fixture.probe(1, UP);
    fixture.fail(1, 1, ConnectFailure::Refused);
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

//! Trials to which no client comes.

use super::*;

const ACCEPTED: ProbeResult = ProbeResult::Accepted(Duration::from_millis(1));
const UP: ProbeResult = ProbeResult::Up(Duration::from_millis(1));

/// Two endpoints, of which the first is on trial.
fn on_trial(failure: ConnectFailure) -> Fixture {
    let mut fixture = Fixture::up(2);
    fixture.fail(1, 5, failure);
    if !failure.is_unreachable() {
        fixture.probe(1, ACCEPTED);
    }
    fixture.advance(7);
    assert_eq!(fixture.states(), ["half_open", "up"], "probes during the ejection do not count");
    fixture
}

/// Lets time pass with no other ticks than those that the pool requests.
fn wait(fixture: &mut Fixture, seconds: u64) {
    let end = fixture.now + Duration::from_secs(seconds);
    while let Some(at) = fixture.state.next_timer().filter(|at| *at <= end) {
        fixture.now = at;
        fixture.advance(0);
    }
    fixture.now = end;
}

#[test]
fn an_accepted_mqtt_probe_ends_the_trial_and_the_report_of_failures() {
    let mut fixture = on_trial(ConnectFailure::TcpRefused);
    let effects = fixture.probe(1, ACCEPTED);
    assert_eq!(effects.transitions[0].why, "its probes succeed, and no client has come to try it");
    let view = view_of(&fixture.state, id(1));
    assert_eq!((view.state, view.failing), (EndpointState::Up, None));
    assert_eq!(view.reported_health, ReportedHealth::Up);
}

#[test]
fn other_probes_end_the_trial_when_all_have_succeeded_for_the_window() {
    let mut fixture = on_trial(ConnectFailure::ClosedBeforeConnack);
    wait(&mut fixture, 20);
    fixture.probe(1, ProbeResult::Down("refused".into()));
    wait(&mut fixture, 60);
    fixture.probe(1, UP);
    wait(&mut fixture, 29);
    assert_eq!(fixture.states(), ["half_open", "up"]);
    wait(&mut fixture, 1);
    assert_eq!(fixture.states(), ["up", "up"]);
}

#[test]
fn the_probes_of_other_members_end_the_trial_too() {
    let mut fixture = on_trial(ConnectFailure::TcpRefused);
    fixture.apply(PoolEvent::ProbedByPeers(id(1), UP));
    wait(&mut fixture, 30);
    assert_eq!(fixture.states(), ["up", "up"]);
}

#[test]
fn probes_do_not_end_the_trial_while_a_client_waits_for_the_broker() {
    let mut fixture = on_trial(ConnectFailure::TcpRefused);
    fixture.traffic[0].pending = 1;
    fixture.probe(1, ACCEPTED);
    wait(&mut fixture, 60);
    assert_eq!(fixture.states(), ["half_open", "up"]);
}

#[test]
fn the_first_client_after_the_probes_comes_alone_and_decides() {
    let mut fixture = on_trial(ConnectFailure::NotMqtt(0));
    fixture.probe(1, ACCEPTED);
    wait(&mut fixture, 3600);
    assert_eq!(fixture.state.listings()[0].eligibility, Eligibility::Trial);
    fixture.fail(1, 1, ConnectFailure::NotMqtt(0));
    let view = view_of(&fixture.state, id(1));
    assert!(view.failing.is_some_and(|failing| failing.is_certain()));
    assert!(view.until.unwrap() >= fixture.now + Duration::from_secs(8), "twice as long");

    wait(&mut fixture, 13);
    fixture.probe(1, ACCEPTED);
    assert_eq!(fixture.states(), ["half_open", "up"], "such a probe was wrong before");
    wait(&mut fixture, 30);
    assert_eq!(fixture.states(), ["up", "up"]);
    assert!(fixture.apply(PoolEvent::TrialPassed(id(1))).changed);
    assert_eq!(fixture.state.listings()[0].eligibility, Eligibility::Open);
}

#[test]
fn a_broker_that_stays_full_is_logged_once_and_is_not_up_between_rare_clients() {
    let mut fixture = on_trial(ConnectFailure::ClosedUnread);
    assert_eq!(fixture.fail(1, 1, ConnectFailure::ClosedUnread).transitions.len(), 1);
    let since = fixture.now;
    for _ in 0..5 {
        assert_eq!(fixture.advance(5).transitions, []);
        fixture.probe(1, UP);
        wait(&mut fixture, 200);
        assert_eq!(fixture.states(), ["half_open", "up"]);
        assert_eq!(fixture.fail(1, 1, ConnectFailure::ClosedUnread).transitions, []);
    }
    assert_eq!(view_of(&fixture.state, id(1)).since, since);
    fixture.advance(5);
    assert_eq!(fixture.apply(PoolEvent::TrialPassed(id(1))).transitions.len(), 1);
}

#[test]
fn without_an_ejection_probes_disprove_only_failures_to_connect() {
    for (failure, is_shown) in
        [(ConnectFailure::TcpRefused, false), (ConnectFailure::ClosedBeforeConnack, true)]
    {
        let mut fixture = Fixture::up(1);
        fixture.fail(1, 5, failure);
        fixture.probe(1, ACCEPTED);
        wait(&mut fixture, 60);
        assert_eq!(view_of(&fixture.state, id(1)).failing.is_some(), is_shown, "{failure}");
    }
}

#[test]
fn a_broker_stays_at_its_limit_while_it_refuses_clients_that_others_accept() {
    let full = ConnectFailure::ConnackUnavailable(3);
    for (is_blamed, pause_s, expected) in
        [(true, 12, Some(full)), (true, 21, None), (false, 12, None)]
    {
        let mut fixture = on_trial(full);
        for _ in 0..5 {
            fixture.apply(PoolEvent::TrialPassed(id(1)));
            fixture.advance(pause_s);
            fixture.apply(if is_blamed {
                PoolEvent::ConnectFailed(id(1), full, fixture.now, None)
            } else {
                PoolEvent::ConnectSuspected(id(1), full, fixture.now)
            });
            fixture.advance(1);
        }
        assert_eq!(view_of(&fixture.state, id(1)).refusal_at_limit, expected, "{is_blamed}");
    }
}

#[test]
fn a_limit_is_forgotten_without_any_further_event() {
    let full = ConnectFailure::ConnackUnavailable(3);
    let mut fixture = on_trial(full);
    fixture.apply(PoolEvent::TrialPassed(id(1)));
    wait(&mut fixture, 12);
    assert_eq!(view_of(&fixture.state, id(1)).refusal_at_limit, Some(full));
    wait(&mut fixture, 2);
    assert_eq!(view_of(&fixture.state, id(1)).refusal_at_limit, None);
}

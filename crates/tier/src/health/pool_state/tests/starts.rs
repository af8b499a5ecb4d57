//! A broker with an HTTP check restarts, and its MQTT port opens before its API.

use super::*;
use crate::health::failure_kind::FailureKind;

/// A pool of one broker, which has had no probe yet.
fn with_start_time(start_time: Duration) -> Fixture {
    let mut fixture = Fixture::up(0);
    fixture.state.settings.thresholds.start_time = start_time;
    fixture.traffic.push(EndpointTraffic { listed: true, ..EndpointTraffic::zero(id(1)) });
    fixture.resolve(1);
    fixture
}

/// Results: `u` up, `r` refused, `t` the connect times out, `p` only the MQTT port is open, `s` the
/// API is silent, `e` the API answers with an error. `.` is half a minute without a probe.
///
/// Returns what the broker is after each: `U` up, `X` down, `S` starting, `L` a last resort.
fn play(fixture: &mut Fixture, results: &str) -> String {
    let mut states = String::new();
    for result in results.chars() {
        let why = "a reason".to_owned();
        match result {
            '.' => fixture.advance(30),
            'u' => fixture.probe(1, ProbeResult::Up(Duration::from_millis(1))),
            'r' => fixture.probe(1, ProbeResult::Refused),
            't' => fixture.probe(1, ProbeResult::Unreachable(why)),
            'p' => fixture.probe(1, ProbeResult::PortOnly(why)),
            's' => fixture.probe(1, ProbeResult::Silent(why)),
            _ => fixture.probe(1, ProbeResult::Down(why)),
        };
        let view = view_of(&fixture.state, id(1));
        states.push(match view.state {
            _ if view.last_resort => 'L',
            EndpointState::Down if view.failure == Some(FailureKind::Starting) => 'S',
            EndpointState::Down => 'X',
            EndpointState::Up => 'U',
            other => panic!("{other:?} after {results}"),
        });
    }
    states
}

#[track_caller]
fn check(results: &str, expected: &str) {
    assert_eq!(play(&mut with_start_time(START_TIME), results), expected, "{results}");
}

#[test]
fn a_restarted_broker_stays_down_until_its_api_answers() {
    check("urrrppuu", "UUUXSSSU");
    check("utttppuu", "UUUXSSSU");
    check("urrrssuu", "UUUXSSSU");
    // EMQX closes its API first in a stop, and answers with 404 for a moment in a start.
    check("uppprpeuu", "UUULXSSSU");
    check("usssrpuu", "UUULLSSU");
    check("urrrpupuu", "UUUXSSSSU");
    check("urrrupuu", "UUUXXSSU");
    // The port was closed for fewer probes than `fall`.
    check("urppuu", "UUUSSU");
}

#[test]
fn an_api_that_stays_dead_keeps_clients_away_for_one_minute_and_only_once() {
    check("urrrp.p.prpuu", "UUUXSSSLLXLLU");
    check("urrrs..", "UUUXSSL");
    // A further crash begins the minute anew, and so does a restart after the API has answered.
    check("urrrp.rp..", "UUUXSSXSSL");
    check("urrrp..uurrrp", "UUUXSSLLUUUXS");
}

#[test]
fn the_log_gets_one_line_when_a_broker_that_is_down_begins_to_start() {
    let mut fixture = with_start_time(START_TIME);
    play(&mut fixture, "urrr");
    let lines =
        [(); 2].map(|()| fixture.probe(1, ProbeResult::PortOnly("closed".into())).transitions);
    assert!(lines[0][0].why.starts_with("starting"), "{lines:?}");
    assert_eq!(lines[1], []);
}

#[test]
fn the_minute_ends_without_a_further_probe() {
    let mut fixture = with_start_time(START_TIME);
    play(&mut fixture, "urrrp");
    assert!(view_of(&fixture.state, id(1)).why.starts_with("starting"));
    assert_eq!(fixture.state.next_timer(), Some(fixture.now + START_TIME));
    play(&mut fixture, "..");
    assert_eq!(view_of(&fixture.state, id(1)).why, "a reason");
}

#[test]
fn an_api_that_has_never_answered_or_fails_beside_an_open_port_shows_no_start() {
    check("rrp", "XXL");
    check("uppp", "UUUL");
    check("usssp", "UUULL");
    check("ueeep", "UUUXL");
    check("urrruuppp", "UUUXXUUUL");
    check("uruppp", "UUUUUL");
    check("uppp..prp", "UUULLLLXL");
}

#[test]
fn a_probe_that_asks_no_api_sees_no_start() {
    assert_eq!(play(&mut with_start_time(Duration::ZERO), "urrrs"), "UUUXL");
}

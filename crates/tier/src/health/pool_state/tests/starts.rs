//! A broker starts, and its MQTT port opens before its API and its logins.

use super::*;
use crate::health::failure_kind::FailureKind;
use crate::health::probe_verdict::ApiCheck;

const CHECK: ApiCheck = ApiCheck { port: 18083, first_timeout: Duration::from_secs(2) };
const API_RISE_TIME: Duration = Duration::from_secs(2);
const PORT_RISE_TIME: Duration = Duration::from_secs(3);

/// A pool whose brokers have had no probe yet.
fn pool(brokers: u8, api_check: Option<ApiCheck>) -> Fixture {
    let mut fixture = Fixture::up(0);
    fixture.state.settings.thresholds.api_check = api_check;
    fixture.state.settings.thresholds.rise_time =
        Some(if api_check.is_some() { API_RISE_TIME } else { PORT_RISE_TIME });
    let traffic = |index| EndpointTraffic { listed: true, ..EndpointTraffic::zero(id(index)) };
    fixture.traffic.extend((1..=brokers).map(traffic));
    fixture.resolve(brokers);
    fixture
}

/// Results: `u` up, `a` a login is accepted, `r` refused, `p` only the MQTT port is open, `s` the API is silent, `d` the
/// broker evacuates, `e` an error or a connect that times out. `,` is a second without a probe, and
/// `.` half a minute.
///
/// Returns what the broker is after each: `U` up, `X` down, `S` starting, `L` a last resort, `D`
/// draining.
fn play(fixture: &mut Fixture, broker: u8, results: &str) -> String {
    let mut states = String::new();
    for result in results.chars() {
        let why = "a reason".to_owned();
        match result {
            ',' => fixture.advance(1),
            '.' => fixture.advance(30),
            'u' => fixture.probe(broker, ProbeResult::Up(Duration::from_millis(1))),
            'a' => fixture.probe(broker, ProbeResult::Accepted(Duration::from_millis(1))),
            'r' => fixture.probe(broker, ProbeResult::Refused),
            'p' => fixture.probe(broker, ProbeResult::PortOnly(why)),
            's' => fixture.probe(broker, ProbeResult::Silent(why)),
            'd' => fixture.probe(broker, ProbeResult::Draining(why)),
            _ => fixture.probe(broker, ProbeResult::Down(why)),
        };
        let view = view_of(&fixture.state, id(broker));
        states.push(match view.state {
            _ if view.last_resort => 'L',
            EndpointState::Down if view.failure == Some(FailureKind::Starting) => 'S',
            EndpointState::Down => 'X',
            EndpointState::Draining => 'D',
            EndpointState::Up => 'U',
            other => panic!("{other:?} after {results}"),
        });
    }
    states
}

#[track_caller]
fn check(results: &str, expected: &str) {
    assert_eq!(play(&mut pool(1, Some(CHECK)), 1, results), expected, "{results}");
}

#[test]
fn a_refused_api_beside_an_open_port_is_a_start_whatever_came_before() {
    check("p", "S");
    check("rp", "XS");
    check("urrrp", "UUUXS");
    check("ueeep", "UUUXS");
    check("usssp", "UUULS");
    check("uppp", "UUUS");
}

#[test]
fn fall_spares_a_broker_whose_api_refuses_once_but_not_one_that_has_restarted() {
    check("uppu", "UUUU");
    check("urp", "UUS");

    // With strict affinity, its clients would otherwise wait for it, and get in too early.
    let mut fixture = pool(2, Some(CHECK));
    fixture.state.settings.is_affinity_strict = true;
    fixture.state.settings.thresholds.restart_time = Duration::from_secs(3);
    play(&mut fixture, 2, "u");
    assert_eq!(play(&mut fixture, 1, "urrrp"), "UUUUS");
}

#[test]
fn a_timeout_or_a_slow_answer_begins_no_start_and_ends_none() {
    check("uess", "UUUL");
    check("ueees", "UUUXL");
    check("urrrs", "UUUXL");
    check("psesus", "SSXSSS");
    check("ussspe", "UUULSX");
}

#[test]
fn the_minute_begins_again_only_after_an_answer_or_a_closed_mqtt_port() {
    check("p.p.p", "SSSSL");
    check("p..s", "SSSL");
    check("p..pepsp", "SSSLXLLL");
    check("p..prp.p.p", "SSSLXSSSSL");
    check("p.up.p.p", "SSSSSSSL");
    check("p..pdppp", "SSSLDDDS");
}

#[test]
fn a_broker_rises_when_its_api_has_answered_for_the_rise_time_without_a_break() {
    check("puuuu,u,u", "SSSSSSSSU");
    check("ru,u,u", "XXXXXU");
    check("ru,eu,u,u", "XXXXXXXXU");
    check("rdu,u,u", "XDDDDDU");
    check("p..pu,u,u", "SSSLLLLLU");
    // A slow API has left it a last resort, which a quick answer must not end.
    check("su,u,u", "LLLLLU");
}

#[test]
fn a_broker_that_was_not_down_needs_one_answer() {
    check("u", "U");
    check("udu", "UDU");
    check("ru,,udu", "XXXXUDU");
}

#[test]
fn the_rise_of_another_broker_shortens_no_wait() {
    let mut fixture = pool(2, Some(CHECK));
    play(&mut fixture, 2, "p");
    play(&mut fixture, 1, "pu,");
    play(&mut fixture, 2, "u,");
    assert_eq!(play(&mut fixture, 1, "u"), "U");
    assert_eq!(play(&mut fixture, 2, "u,u"), "SSU");
}

#[test]
fn brokers_that_return_together_are_probed_together() {
    let mut fixture = pool(2, Some(CHECK));
    play(&mut fixture, 1, "p");
    play(&mut fixture, 2, "p");
    assert_eq!(fixture.probe(1, ProbeResult::Up(Duration::ZERO)).recheck, [id(2)]);
    play(&mut fixture, 2, "u");
    assert_eq!(fixture.state.next_timer(), Some(fixture.now + API_RISE_TIME));
    assert_eq!(fixture.advance(2).recheck, [id(1), id(2)]);
    assert_eq!(fixture.advance(1).recheck, []);
}

#[test]
fn a_probe_is_requested_when_the_minute_ends() {
    let mut fixture = pool(1, Some(CHECK));
    play(&mut fixture, 1, "p.");
    assert_eq!(view_of(&fixture.state, id(1)).why, "starting, or port 18083 is closed");
    assert_eq!(fixture.state.next_timer(), Some(fixture.now + Duration::from_secs(30)));
    assert_eq!(fixture.advance(30).recheck, [id(1)]);
    play(&mut fixture, 1, "p");
    assert_eq!(view_of(&fixture.state, id(1)).why, "a reason");
}

#[test]
fn a_broker_with_connections_gets_no_further_minute_for_a_gap_in_dns() {
    let mut fixture = pool(1, Some(CHECK));
    fixture.traffic[0].own = 1;
    play(&mut fixture, 1, "p..p");
    fixture.resolve(0);
    fixture.resolve(1);
    assert_eq!(play(&mut fixture, 1, "p"), "L");
}

#[test]
fn the_log_gets_one_line_when_a_broker_that_is_down_begins_to_start() {
    let mut fixture = pool(1, Some(CHECK));
    play(&mut fixture, 1, "urrr");
    let lines =
        [(); 2].map(|()| fixture.probe(1, ProbeResult::PortOnly("closed".into())).transitions);
    assert!(lines[0][0].why.starts_with("starting"), "{lines:?}");
    assert_eq!(lines[1], []);
}

#[test]
fn a_reload_to_a_probe_that_asks_no_api_ends_a_start() {
    let mut fixture = pool(1, Some(CHECK));
    play(&mut fixture, 1, "p");
    fixture.state.settings.thresholds.api_check = None;
    assert_eq!(play(&mut fixture, 1, "u,,u"), "XXXU");
}

#[test]
fn a_broker_that_was_down_has_to_answer_at_its_port_for_the_whole_time() {
    for (results, expected) in [
        ("u", "U"),
        ("urru", "UUUU"),
        ("ruuuu,,u,u", "XXXXXXXXXU"),
        ("raa,,u,a", "XXXXXXXU"),
        ("eu,,ru,,u,u", "XXXXXXXXXXU"),
    ] {
        assert_eq!(play(&mut pool(1, None), 1, results), expected, "{results}");
    }
}

#[test]
fn a_broker_that_has_begun_to_answer_says_so_and_is_probed_when_its_time_is_over() {
    let mut fixture = pool(1, None);
    play(&mut fixture, 1, "ru");
    let view = view_of(&fixture.state, id(1));
    assert_eq!(view.rises_at, Some(fixture.now + PORT_RISE_TIME));
    assert_eq!(view.why, "answers again, but may still be starting");
    assert_eq!(fixture.advance(3).recheck, [id(1)]);
    play(&mut fixture, 1, "r");
    assert_eq!(view_of(&fixture.state, id(1)).rises_at, None);
}

#[test]
fn ports_that_open_together_rise_together_and_one_that_opens_later_has_its_own_time() {
    let mut fixture = pool(3, None);
    for broker in 1..=3 {
        play(&mut fixture, broker, "r");
    }
    play(&mut fixture, 1, "u");
    fixture.now += Duration::from_millis(30);
    play(&mut fixture, 2, "u,");
    play(&mut fixture, 3, "u,,");
    assert_eq!(play(&mut fixture, 1, "u"), "X");
    fixture.now += RECHECK_GAP;
    play(&mut fixture, 1, "u");
    let states = [1, 2, 3].map(|broker| view_of(&fixture.state, id(broker)).state);
    assert_eq!(states, [EndpointState::Up, EndpointState::Up, EndpointState::Down]);
    assert_eq!(play(&mut fixture, 3, "u,u"), "XXU");
}

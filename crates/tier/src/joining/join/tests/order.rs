//! The order of one client's connections.

use super::stories::wait_for_end;
use super::*;

const PUBLISHED: Input = closed(SentAhead::Publish);

fn among_others(settings: JoinSettings) -> Play {
    let mut play = Play::new(settings, |pool, _| pool.has_other_connections = true);
    play.until(|task| task == Task::Look);
    play
}

fn behind(lead_ms: u32) -> Input {
    Input::Looked(OrderTurn::of_answer(Some(lead_ms), ms(3)))
}

/// Finds an earlier connection at each question, until the look ends.
fn held_up(play: &mut Play) -> &mut Play {
    while play.is_looking() && play.task() != Some(Task::Pass) {
        let is_asking = play.task() == Some(Task::Look);
        play.input(if is_asking { behind(5000) } else { Input::Timeout });
    }
    play
}

#[test]
fn a_connected_client_waits_a_second_at_each_look_and_then_passes_and_supersedes() {
    let mut play = among_others(DEFAULTS);
    assert_eq!(held_up(&mut play).elapsed(), ms(1000));
    play.until_dial().input(DIALED);
    assert_eq!(held_up(&mut play).elapsed(), ms(1800));
    assert_eq!(play.task(), Some(Task::Pass));
    assert!(play.inputs.len() < 100, "the questions get rarer");
    assert_eq!(play.until_end().pool.notices.last(), Some(&JoinNotice::Accepted));
    assert_eq!((play.join.attempts(), play.reports[0].took), (1, ms(0)));
}

#[test]
fn a_connected_client_waits_for_as_long_as_its_line_moves_but_at_most_ten_seconds() {
    // An earlier connection leaves every 400 ms. A lead that falls by less than the round trip may
    // be that of the same connection.
    for (leaving, fall_ms, expected_ms) in
        [(10, 300, 5000..=5200), (100, 300, 10_000..=10_000), (1, 4, 1000..=1000)]
    {
        let mut play = among_others(DEFAULTS);
        while play.is_looking() {
            let left = u32::try_from(play.elapsed().as_millis() / 400).unwrap().min(leaving);
            let is_asking = play.task() == Some(Task::Look);
            play.input(if is_asking { behind(50_000 - left * fall_ms) } else { Input::Timeout });
        }
        assert!(expected_ms.contains(&play.elapsed().as_millis()), "{:?}", play.elapsed());
    }
}

#[test]
fn a_denied_client_and_a_sensor_supersede_nobody() {
    let mut denied = among_others(DEFAULTS);
    denied.until_login().input(DENIED);
    let mut sensor = among_others(DEFAULTS);
    sensor.input(PUBLISHED).until_end();
    for play in [denied, sensor] {
        assert_eq!(play.outcome(), Some(Outcome::Answered));
        assert!(!play.pool.notices.contains(&JoinNotice::Accepted));
    }
}

#[test]
fn a_sensor_waits_in_step_with_its_arrival_and_then_goes_without_a_second_look() {
    for (queued_ms, expected_ms) in
        [(0, 20_000), (9000, 20_000), (11_000, 30_000), (70_000, 71_000)]
    {
        let mut play = Play::new(DEFAULTS, |pool, _| pool.has_other_connections = true);
        play.input(PUBLISHED).after(ms(queued_ms)).input(Input::Done);
        assert_eq!(held_up(&mut play).elapsed(), ms(expected_ms));
        play.until_dial().input(DIALED);
        assert_eq!(play.task(), Some(Task::LogIn { attaches_packets: true }));
    }
}

#[test]
fn an_outage_does_not_use_up_the_time_behind_the_earlier_connections() {
    let mut play = among_others(DEFAULTS);
    play.input(PUBLISHED).after(ms(19_990));
    play.pool.outage.ended_at = Some(play.now);
    assert_eq!(held_up(&mut play).elapsed(), ms(40_000));

    let mut play = Play::new(DEFAULTS, |pool, now| {
        pool.outage.until = Some(now);
        pool.has_other_connections = true;
    });
    play.input(Input::Done).input(NO_ENDPOINT).input(PUBLISHED);
    assert_eq!(wait_for_end(&mut play).1, 20_000);
}

#[test]
fn a_sensor_that_is_held_up_before_its_connect_gives_its_broker_up_and_blames_none() {
    let mut play = among_others(DEFAULTS);
    play.input(PUBLISHED).until_dial().input(DIALED).after(ms(800));
    assert_eq!((play.held, play.task()), (Held::Nothing, Some(Task::Look)));
    assert_eq!(play.faults(), [AttemptFault::Client]);
    assert_eq!(play.until_end().outcome(), Some(Outcome::Answered));
}

#[test]
fn a_sensor_is_listed_after_250_ms_and_steps_aside_when_its_broker_is_silent_for_join_timeout() {
    let mut play = Play::with(DEFAULTS);
    play.until_login().input(PUBLISHED);
    for (wait_ms, notice) in
        [(249, JoinNotice::Listed { is_at_broker: true }), (19_749, JoinNotice::StepsAside)]
    {
        assert!(!play.after(ms(wait_ms)).pool.notices.contains(&notice));
        assert!(play.after(ms(1)).pool.notices.contains(&notice));
    }
}

#[test]
fn a_connected_client_is_listed_only_when_it_has_lacked_a_broker_for_a_second() {
    let in_outage = Play::new(DEFAULTS, |pool, now| pool.outage.until = Some(now + ms(12_000)));
    let in_admission = Play::with(DEFAULTS);
    let dialing = in_admission.clone().until_dial().clone();
    let in_login = in_admission.clone().until_login().clone();
    for (mut play, expected) in
        [(in_outage, true), (dialing, true), (in_admission, false), (in_login, false)]
    {
        assert!(!play.after(ms(999)).join.is_listed());
        assert_eq!(play.after(ms(1)).join.is_listed(), expected);
    }
}

#[test]
fn a_connection_waits_for_the_answer_to_a_later_one_and_ends_if_that_is_accepted() {
    let mut play = among_others(DEFAULTS);
    play.until_dial().after(ms(1500)).pool.own_turn = OrderTurn::AfterLater;
    play.input(DIALED).input(Input::Looked(OrderTurn::Free));
    assert_eq!(play.held, Held::Nothing, "the news has come after the last look");
    let mut released = play.clone();
    released.pool.own_turn = OrderTurn::Free;
    assert_eq!(released.until_end().outcome(), Some(Outcome::Answered));
    let mut superseded = play.clone();
    assert_eq!(superseded.input(Input::Superseded).outcome(), Some(Outcome::Superseded));
    while play.outcome().is_none() {
        play.input(Input::Looked(OrderTurn::AfterLater)).input(Input::Timeout);
    }
    assert_eq!(play.elapsed(), ms(20_000));
}

#[test]
fn a_connect_that_a_broker_has_is_not_taken_back() {
    let mut play = Play::with(DEFAULTS);
    play.until_login().input(PUBLISHED).after(ms(300)).input(Input::Superseded);
    assert_eq!(play.until_end().outcome(), Some(Outcome::Answered));
}

#[test]
fn the_connack_of_a_tcp_client_is_only_read_if_other_connections_wait_for_it() {
    let tcp = JoinSettings { is_mqtt: false, ..DEFAULTS };
    let mut alone = Play::with(tcp);
    assert_eq!(alone.until_login().input(ACCEPTED).outcome(), Some(Outcome::Answered));
    assert_eq!(alone.pool.notices.last(), Some(&JoinNotice::Attempt(Progress::Reached(alone.now))));

    let mut play = among_others(tcp);
    assert_eq!(play.until_login().input(ACCEPTED).task(), Some(Task::ReadConnack));
    for (input, supersedes) in
        [(ACCEPTED, true), (Input::Done, false), (closed(SentAhead::Nothing), false)]
    {
        let mut play = play.clone();
        assert_eq!(play.input(input).outcome(), Some(Outcome::Answered));
        assert_eq!(play.pool.notices.contains(&JoinNotice::Accepted), supersedes);
    }
    assert!(play.input(PUBLISHED).pool.notices.contains(&JoinNotice::Published));
    assert_eq!(wait_for_end(&mut play), (Outcome::Answered, 20_000));
}

#[test]
fn a_tcp_client_outlasts_an_outage_if_it_has_closed_with_its_connect_and_not_if_it_has_given_up() {
    for (after_ms, expected) in [(250, Outcome::Answered), (251, Outcome::ClientGone)] {
        let tcp = JoinSettings { is_mqtt: false, ..DEFAULTS };
        let mut play = Play::new(tcp, |pool, now| pool.outage.until = Some(now + ms(12_000)));
        play.after(ms(after_ms)).input(closed(SentAhead::Nothing));
        assert_eq!(play.until_end().outcome(), Some(expected));
    }
}

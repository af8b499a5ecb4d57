//! One rule of the search at a time.

use super::*;
use crate::joining::report::Abandoned;

pub(super) fn wait_for_end(play: &mut Play) -> (Outcome, u128) {
    while play.outcome().is_none() {
        let is_pick = matches!(play.action, Action::Pick(_));
        play.input(if is_pick { NO_ENDPOINT } else { Input::Timeout });
    }
    (play.outcome().unwrap(), play.elapsed().as_millis())
}

#[test]
fn a_usual_client_is_admitted_gets_a_broker_and_logs_in() {
    let mut play = Play::with(DEFAULTS);
    let inputs: Vec<Input> = play.until_end().inputs.iter().map(|(_, input)| *input).collect();
    let slot = Input::Picked(Picked::Slot { endpoint: endpoint(1), is_half_open: false });
    assert_eq!(inputs, [Input::Done, Input::Done, slot, DIALED, ACCEPTED]);
    assert_eq!(play.outcome(), Some(Outcome::Answered));
}

#[test]
fn without_a_broker_a_client_waits_a_second_and_then_asks_for_a_last_resort() {
    let mut play = Play::with(DEFAULTS);
    play.input(Input::Done).input(NO_ENDPOINT).after(ms(1000));
    assert_eq!(
        play.action,
        Action::Pick(PickOptions { allows_last_resort: true, may_claim: true })
    );
    assert_eq!(wait_for_end(&mut play), (Outcome::NoBroker(Some(PickError::NoEndpoint)), 1000));
    assert!(!play.join.has_met_limit());
}

#[test]
fn a_queue_lasts_five_minutes_at_most_and_costs_no_join_timeout() {
    let mut play = Play::with(DEFAULTS);
    play.input(Input::Done).input(Input::Picked(Picked::Queued));
    let mut served = play.clone();
    served.after(ms(60_000)).until_dial().input(PORT_CLOSED).until_end();
    assert_eq!(served.outcome(), Some(Outcome::Answered));
    assert_eq!(wait_for_end(&mut play), (Outcome::NoBroker(Some(PickError::Deadline)), 300_000));
    assert!(play.join.has_met_limit());
}

#[test]
fn a_client_waits_up_to_a_second_for_a_first_probe_that_is_not_overdue() {
    for (due_ms, expected_ms) in [(2000, 1000), (400, 400), (0, 0)] {
        let mut play =
            Play::new(DEFAULTS, |pool, now| pool.probe = ProbeState::DueBy(now + ms(due_ms)));
        let slot = play.input(Input::Done).slot();
        play.input(slot);
        if play.join.deadline_of_state().is_some() {
            play.input(Input::Timeout);
        }
        assert!(matches!(play.task(), Some(Task::Dial { .. })));
        assert_eq!(play.elapsed(), ms(expected_ms));
    }
}

#[test]
fn a_broker_whose_first_probe_fails_gets_no_client() {
    let mut play = Play::new(DEFAULTS, |pool, now| pool.probe = ProbeState::DueBy(now + ms(2000)));
    play.until(|task| matches!(task, Task::AwaitProbe(_))).pool.probe = ProbeState::Down;
    assert!(matches!(play.input(Input::Done).action, Action::Pick(_)));
}

#[test]
fn a_sensor_waits_its_join_timeout_in_an_outage_and_a_connected_client_as_long_as_the_pool_says() {
    let play = Play::new(DEFAULTS, |pool, now| pool.outage.until = Some(now + ms(12_000)));
    let no_broker = Outcome::NoBroker(Some(PickError::NoEndpoint));
    assert_eq!(wait_for_end(&mut play.clone()), (no_broker, 12_000));
    assert_eq!(wait_for_end(play.clone().input(closed(SentAhead::Publish))), (no_broker, 20_000));
    assert_eq!(
        wait_for_end(play.clone().input(closed(SentAhead::Nothing))),
        (Outcome::ClientGone, 0)
    );
}

#[test]
fn in_an_old_outage_only_a_sensor_waits_and_only_if_the_instance_has_room() {
    for (sent, has_room, expected_ms) in [
        (None, true, 1000),
        (Some(SentAhead::Publish), true, 20_000),
        (Some(SentAhead::Publish), false, 1000),
    ] {
        let mut play = Play::new(DEFAULTS, |pool, now| {
            pool.outage.until = Some(now);
            pool.has_room = has_room;
        });
        play.input(Input::Done).input(NO_ENDPOINT);
        if let Some(sent) = sent {
            play.input(closed(sent));
        }
        assert_eq!(wait_for_end(&mut play).1, expected_ms);
    }
}

#[test]
fn the_wait_for_the_release_after_an_outage_costs_no_join_timeout() {
    let mut play = Play::new(DEFAULTS, |pool, now| pool.outage.until = Some(now + ms(12_000)));
    play.after(ms(11_000));
    play.pool.outage = OutageWait { until: None, ended_at: Some(play.now) };
    play.after(ms(30_500)).until_dial();
    let Some(Task::Dial { by, .. }) = play.task() else { panic!("{play:#?}") };
    assert_eq!(by - play.now, ms(9000));
}

#[test]
fn only_a_client_with_a_password_waits_for_the_turn_of_a_stopped_broker() {
    for (has_password, expected_ms) in [(true, 3000), (false, 0)] {
        let settings = JoinSettings { has_password, ..DEFAULTS };
        let mut play = Play::new(settings, |pool, _| pool.has_stopped_broker = true);
        assert_eq!(play.until_dial().elapsed(), ms(expected_ms));
    }
}

#[test]
fn each_report_says_whose_fault_the_end_was() {
    let mut play = Play::with(DEFAULTS);
    play.until_dial().input(PORT_CLOSED).until_login().input(BUSY).until_login().input(DENIED);
    assert_eq!(play.faults(), [AttemptFault::Broker, AttemptFault::Unknown, AttemptFault::Client]);
    assert_eq!((play.outcome(), play.join.refusal_code()), (Some(Outcome::Answered), Some(0x87)));

    let mut play = Play::new(DEFAULTS, |pool, _| pool.refuses_only_client = true);
    play.until_login().input(CLOSED).until_login().input(CLOSED);
    assert_eq!(play.faults(), [AttemptFault::Client; 2]);
    assert!(
        play.join.closes_only_this_client() && matches!(play.outcome(), Some(Outcome::Failed(_)))
    );
}

#[test]
fn only_a_prompt_acceptance_blames_the_earlier_brokers_and_our_own_waits_do_not_count() {
    for (api_ms, login_ms, expected) in [(0, 1000, true), (0, 1001, false), (400, 1000, true)] {
        let mut play = Play::with(DEFAULTS);
        play.until_dial().input(PORT_CLOSED).until(|task| matches!(task, Task::CheckApi(_)));
        play.after(ms(api_ms)).until_login().after(ms(login_ms)).input(ACCEPTED);
        assert_eq!(play.reports[1].blames_earlier_brokers(), expected, "{api_ms} {login_ms}");
    }
}

#[test]
fn a_connect_stays_five_minutes_at_a_broker_that_hangs_and_its_will_is_then_cancelled() {
    let mut play = Play::with(DEFAULTS);
    let sent_at = play.until_login().now;
    play.pool.notices.clear();
    assert_eq!(wait_for_end(&mut play).1, 300_000);
    let [unanswered, overdue] =
        [Progress::Unanswered(sent_at), Progress::Overdue].map(JoinNotice::Attempt);
    assert_eq!(play.pool.notices, [unanswered, JoinNotice::Unserved, overdue]);
    assert_eq!((play.reports.len(), play.leave.unwrap().end), (1, LoginEnd::Disconnect));
}

#[test]
fn the_close_of_a_client_that_gives_up_is_passed_on_and_counts_as_one_failed_login() {
    let mut play = Play::with(DEFAULTS);
    play.until_login().after(ms(4000)).input(closed(SentAhead::Nothing));
    assert_eq!(play.task(), Some(Task::PassOnClose(SentAhead::Nothing, LoginEnd::Reset)));
    assert!(play.pool.notices.contains(&JoinNotice::Attempt(Progress::GivenUp)));
    assert_eq!(wait_for_end(&mut play), (Outcome::ClientGone, 9000));
    let report = play.reports[0];
    assert_eq!(report.result, AttemptResult::Abandoned(Abandoned::Unanswered));
    assert!(!report.is_failed_login && play.leave.unwrap().is_begun);
}

#[test]
fn a_denied_client_returns_to_a_fallback_that_is_on() {
    for (is_on, expected) in [(false, Outcome::Answered), (true, Outcome::BackToFallback)] {
        let settings = JoinSettings { has_fallback: true, ..DEFAULTS };
        let mut play = Play::new(settings, |pool, _| pool.has_fallen_back = is_on);
        assert_eq!(play.until_login().input(DENIED).outcome(), Some(expected));
        assert_eq!(play.pool.notices.last(), Some(&JoinNotice::Fallback(FallbackReport::Denied)));
    }
}

#[test]
fn only_a_4xx_for_the_clients_own_request_is_a_denial() {
    for (has_own_request, status, is_denial) in [
        (true, 404, true),
        (true, 401, true),
        (true, 408, false),
        (true, 429, false),
        (true, 503, false),
        (true, 301, false),
        (false, 404, false),
    ] {
        let settings =
            JoinSettings { has_websocket: true, has_own_request, has_fallback: true, ..DEFAULTS };
        let mut play = Play::with(settings);
        play.until(|task| matches!(task, Task::Upgrade(_)));
        play.input(failed(ConnectFailure::UpgradeRefused(status)));
        if is_denial {
            assert!(matches!(play.outcome(), Some(Outcome::RequestDenied(_))), "{status}");
            assert_eq!(play.faults(), [AttemptFault::Client]);
            assert_eq!(play.pool.notices, [], "the fallback learns nothing");
        } else {
            assert!(matches!(play.action, Action::Pick(_)), "{status}");
            assert_eq!(play.faults(), [AttemptFault::Unknown]);
        }
    }
}

#[test]
fn after_a_challenge_the_connack_decides_and_the_clients_time_is_not_the_brokers() {
    for (connack, result, code) in
        [(ACCEPTED, AttemptResult::Accepted, None), (DENIED, AttemptResult::Denied, Some(0x87))]
    {
        let settings = JoinSettings { has_fallback: true, ..DEFAULTS };
        let mut play = Play::new(settings, |pool, _| pool.has_fallen_back = true);
        play.until_login().after(ms(5)).input(Input::Challenged);
        assert_eq!(
            play.pool.notices.last(),
            Some(&JoinNotice::Attempt(Progress::Challenged(ms(5))))
        );
        play.after(ms(60_000)).input(Input::FallbackBegan).input(connack);
        assert_eq!((play.outcome(), play.join.refusal_code()), (Some(Outcome::Answered), code));
        assert_eq!((play.reports[0].result, play.reports[0].took), (result, ms(5)));
    }
}

#[test]
fn an_authentication_that_stalls_ends_after_five_minutes_and_blames_no_broker() {
    let mut play = Play::with(DEFAULTS);
    play.until_login().input(Input::Challenged);
    let mut left = play.clone();
    assert_eq!(wait_for_end(&mut play), (Outcome::NotAuthenticated, 300_000));
    assert_eq!(play.faults(), [AttemptFault::Client]);
    assert_eq!(play.leave.unwrap().end, LoginEnd::Disconnect, "its will is cancelled");
    left.after(ms(1000)).input(closed(SentAhead::Other));
    assert_eq!(wait_for_end(&mut left), (Outcome::NotAuthenticated, 6000), "unless it has closed");
}

//! What follows each kind of failed attempt, and the limits of that.

use super::*;
use AttemptEnd::{
    BrokerBusy, ClientLeft, ClosedUnread, ConnectTimeout, LateRefusal, NoConnack, Reset,
    SetupFailed, TcpRefused,
};
use Destination::{Backup, SamePriority, WithoutSession};
use NextStep::{
    EndSearch as End, RetrySameBroker as Same, TryAnotherBroker as Another,
    TryOneMoreBroker as OneMore,
};

const DESTINATIONS: [Destination; 3] = [SamePriority, Backup, WithoutSession];

/// A client's first attempt with default settings.
fn first_attempt() -> Situation {
    Situation {
        destination: SamePriority,
        unreachable_for: Duration::ZERO,
        restart_time: restart_time(Duration::from_secs(2), 3),
        join_timeout: Duration::from_secs(20),
        has_connack_timeout: false,
        has_retry_budget: true,
        is_first_attempt: true,
        was_refused: false,
    }
}

/// Each row has the steps for [`DESTINATIONS`].
#[track_caller]
fn check(situation: Situation, table: &[(AttemptEnd, [NextStep; 3])]) {
    for (end, expected) in table {
        let steps = DESTINATIONS
            .map(|destination| next_step(*end, &Situation { destination, ..situation }));
        assert_eq!(steps, *expected, "{end:?}");
    }
}

fn later_attempt(unreachable_ms: u64) -> Situation {
    let unreachable_for = Duration::from_millis(unreachable_ms);
    Situation { unreachable_for, is_first_attempt: false, ..first_attempt() }
}

#[test]
fn the_first_failure_moves_a_client_only_if_that_costs_it_nothing_or_the_broker_is_busy() {
    check(
        first_attempt(),
        &[
            (TcpRefused, [Another, Same, Same]),
            (ConnectTimeout, [Another, Same, Same]),
            (ClosedUnread, [Another, Same, Same]),
            (SetupFailed, [Another, Another, End]),
            (Reset, [OneMore, Same, Same]),
            (BrokerBusy, [OneMore, OneMore, End]),
            (LateRefusal, [End, End, End]),
            (NoConnack, [End, End, End]),
            (ClientLeft, [End, End, End]),
        ],
    );
}

#[test]
fn the_wait_for_a_restart_ends() {
    check(later_attempt(3499), &[(ClosedUnread, [Another, Same, Same])]);
    check(later_attempt(3500), &[(ClosedUnread, [Another, Another, Same])]);
    check(
        later_attempt(9999),
        &[
            (TcpRefused, [Another, Same, Same]),
            (ConnectTimeout, [Another, Same, Same]),
            (Reset, [OneMore, OneMore, End]),
        ],
    );
    check(
        later_attempt(10_000),
        &[
            (TcpRefused, [Another, Another, Same]),
            (ConnectTimeout, [Another, Another, Same]),
            (ClosedUnread, [Another, Another, End]),
        ],
    );
}

#[test]
fn a_refused_client_gets_one_more_login_at_most_and_only_within_the_budget() {
    let refused = Situation { was_refused: true, has_connack_timeout: true, ..later_attempt(0) };
    for destination in [SamePriority, Backup] {
        let situation = Situation { destination, ..refused };
        for end in [Reset, BrokerBusy, LateRefusal, NoConnack] {
            assert_eq!(next_step(end, &situation), End, "{end:?}");
        }
        for end in [TcpRefused, ConnectTimeout, ClosedUnread, SetupFailed] {
            assert_eq!(next_step(end, &situation), Another, "{end:?}");
        }
    }
    check(Situation { has_retry_budget: false, ..first_attempt() }, &[(BrokerBusy, [End; 3])]);
}

#[test]
fn with_fall_1_no_client_waits_for_a_restart_before_a_backup() {
    let restart_time = restart_time(Duration::from_secs(2), 1);
    let situation = Situation { destination: Backup, restart_time, ..first_attempt() };
    assert_eq!([TcpRefused, Reset].map(|end| next_step(end, &situation)), [Another, OneMore]);
}

#[test]
fn failures_are_in_a_row_until_the_broker_answers_or_none_comes_for_ten_seconds() {
    let origin = crate::fixtures::start();
    let at = |second| origin + Duration::from_secs(second);
    let first = Unreachable::add(None, at(1)..at(4), Some(at(0)));
    for (start, answered, expected) in [(13, 0, 1), (14, 0, 14), (6, 5, 6), (6, 3, 1)] {
        let streak = Unreachable::add(Some(first), at(start)..at(start + 3), Some(at(answered)));
        assert_eq!(streak.since, at(expected), "at {start} s, with an answer at {answered} s");
    }
}

#[test]
fn only_a_connack_timeout_moves_a_sticky_client() {
    for flags in 0..32 {
        let flag = |bit: u8| flags & (1 << bit) != 0;
        let situation = Situation {
            destination: WithoutSession,
            restart_time: Duration::from_secs(if flag(0) { 0 } else { 4 }),
            has_retry_budget: flag(1),
            is_first_attempt: flag(2),
            was_refused: flag(3),
            ..later_attempt(if flag(4) { 0 } else { 60_000 })
        };
        let before_connect = [TcpRefused, ConnectTimeout, ClosedUnread, SetupFailed];
        let after_connect = [Reset, BrokerBusy, LateRefusal, NoConnack, ClientLeft];
        for end in before_connect.into_iter().chain(after_connect) {
            assert!(matches!(next_step(end, &situation), Same | End), "{end:?} {situation:?}");
        }
    }
}

#[test]
fn a_connack_timeout_moves_every_client() {
    check(Situation { has_connack_timeout: true, ..first_attempt() }, &[(NoConnack, [Another; 3])]);
}

#[test]
fn a_failure_after_the_connect_is_classified_by_its_kind_and_its_time() {
    use ConnectFailure::{ClosedBeforeConnack, ConnackUnavailable, NotMqtt};
    for (failure, is_orderly_close, after_ms, expected) in [
        (ConnackUnavailable(0x89), false, 1000, BrokerBusy),
        (ConnackUnavailable(0x89), false, 1001, LateRefusal),
        (ClosedBeforeConnack, true, 0, BrokerBusy),
        (ClosedBeforeConnack, false, 0, Reset),
        (ClosedBeforeConnack, false, 1001, LateRefusal),
        (ConnectFailure::ClosedUnread, false, 0, ClosedUnread),
        (ConnectFailure::ClosedUnread, false, 1001, LateRefusal),
        (NotMqtt(b'H'), false, 1001, SetupFailed),
    ] {
        let after = Duration::from_millis(after_ms);
        let end = AttemptEnd::after_connect(failure, is_orderly_close, after);
        assert_eq!(end, expected, "{failure} after {after_ms} ms");
    }
}

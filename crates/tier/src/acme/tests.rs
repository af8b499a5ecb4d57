//! Each rule of the schedule by itself. `tests/sim/acme` plays them together.

use super::attempt::OrderFailure;
use super::challenges::Challenges;
use super::dates::{CertificateDates, RenewalWindow};
use super::schedule::RenewalStep::{Order, WaitUntil};
use super::schedule::{AcmeRoll, RenewalSchedule};
use super::{DAY_S, HOUR_S};

const NOW: u64 = 1_800_000_000;
const NAMES: [&str; 3] = ["a", "b", "c"];

fn dates(not_before: u64, lifetime_s: u64) -> CertificateDates {
    CertificateDates { not_before, not_after: not_before + lifetime_s, digest: 7 }
}

fn member(name: &str, held: Option<CertificateDates>) -> RenewalSchedule {
    let mut schedule = RenewalSchedule::new(name, 1, NOW);
    if let Some(held) = held {
        schedule.restore(held, NOW);
    }
    schedule
}

fn roll_of(own: &str) -> AcmeRoll {
    let others: Vec<_> = NAMES.iter().filter(|it| **it != own).map(ToString::to_string).collect();
    AcmeRoll { live: others.clone(), candidates: others, ..AcmeRoll::default() }
}

/// Lets an attempt fail at once, and returns the pause.
fn fail(schedule: &mut RenewalSchedule, retry_after_s: u64, roll: &AcmeRoll, now: u64) -> u64 {
    schedule.begin(roll, now);
    schedule.fail(OrderFailure::new("connection", "no"), retry_after_s, roll, now);
    schedule.next_attempt_at(now) - now
}

#[test]
fn the_latest_start_wins_unless_it_is_over_a_minute_ahead() {
    let held = Some(dates(NOW - DAY_S, 90 * DAY_S));
    for (offered, wins) in [
        (dates(NOW, 45 * DAY_S), true),
        (dates(NOW + 60, DAY_S), true),
        (dates(NOW + 61, DAY_S), false),
        (dates(NOW - DAY_S - 1, 400 * DAY_S), false),
        (dates(NOW - DAY_S, 90 * DAY_S), false),
    ] {
        assert_eq!(offered.replaces(held, NOW), wins, "{offered:?}");
    }
}

#[test]
fn a_stored_certificate_is_served_before_the_clock_is_set() {
    let mut schedule = RenewalSchedule::new("a", 1, 0);
    assert!(!schedule.offer(dates(NOW, DAY_S), 0));
    assert!(schedule.restore(dates(NOW, DAY_S), 0));
}

#[test]
fn a_renewal_is_in_the_window_and_at_the_latest_with_a_third_or_a_half_left() {
    let window = |start, end| Some(RenewalWindow { start: NOW + start, end: NOW + end });
    for (days, window, due_s) in [
        (90, None, 60 * DAY_S),
        (6, None, 3 * DAY_S),
        (90, window(10 * DAY_S, 11 * DAY_S), 10 * DAY_S + 7),
        (90, window(80 * DAY_S, 81 * DAY_S), 60 * DAY_S),
        (90, window(0, 1), 2 * DAY_S),
        (90, window(DAY_S, DAY_S), 60 * DAY_S),
    ] {
        assert_eq!(dates(NOW, days * DAY_S).due_at(window, 1), NOW + due_s, "{days} {window:?}");
    }
}

#[test]
fn one_member_orders_at_once_and_the_others_when_those_before_are_overdue() {
    let mut steps = NAMES.map(|name| member(name, None).decide(&roll_of(name), false, NOW));
    steps.sort_by_key(|step| if let WaitUntil(at) = step { *at } else { 0 });
    assert_eq!(steps, [Order, WaitUntil(NOW + 300), WaitUntil(NOW + 600)]);
}

#[test]
fn each_failure_passes_the_first_place_on() {
    let mut members = NAMES.map(|name| member(name, None));
    let mut now = NOW;
    let mut orderers = Vec::new();
    for _ in NAMES {
        let is_first = |at: &usize| members[*at].decide(&roll_of(NAMES[*at]), false, now) == Order;
        let first: Vec<_> = (0..3).filter(is_first).collect();
        assert_eq!(first.len(), 1);
        now += fail(&mut members[first[0]], 0, &AcmeRoll::default(), now);
        let record = members[first[0]].attempt().unwrap().clone();
        for member in &mut members {
            member.merge(&record);
        }
        orderers.push(first[0]);
    }
    orderers.sort_unstable();
    assert_eq!(orderers, [0, 1, 2]);
}

#[test]
fn pauses_double_up_to_six_hours_or_a_twentieth_of_the_lifetime() {
    let due = |lifetime_s| Some(dates(NOW - lifetime_s + 1, lifetime_s));
    for (held, expected) in [
        (None, [1, 2, 4, 8, 16, 32, 64, 128, 256, 360, 360]),
        (due(10 * HOUR_S), [1, 2, 4, 8, 16, 30, 30, 30, 30, 30, 30]),
    ] {
        let mut schedule = member("a", held);
        let pauses = expected.map(|_| fail(&mut schedule, 0, &AcmeRoll::default(), NOW) / 60);
        assert_eq!(pauses, expected);
    }
}

#[test]
fn a_pause_obeys_a_bounded_retry_after_and_leaves_room_for_missing_members() {
    let due = Some(dates(NOW - 70 * DAY_S, 90 * DAY_S));
    for (held, retry_after_s, missing, pause_s) in [
        (None, 7200, 0, 7200),
        (None, u64::MAX, 0, 2 * DAY_S),
        (due, 0, 2, 36 * 60),
        // The first host of a new tier must not wait long for the others.
        (None, 0, 2, 60),
    ] {
        let roll = AcmeRoll { missing, ..AcmeRoll::default() };
        assert_eq!(fail(&mut member("a", held), retry_after_s, &roll, NOW), pause_s);
    }
}

#[test]
fn a_running_attempt_holds_the_others_up_until_its_member_is_lost_or_overdue() {
    let mut first = member("a", None);
    first.begin(&roll_of("a"), NOW);
    let mut second = member("b", None);
    second.merge(first.attempt().unwrap());
    let live = AcmeRoll { live: vec!["a".to_owned()], ..AcmeRoll::default() };
    for is_forced in [false, true] {
        assert_eq!(second.decide(&live, is_forced, NOW + 100), WaitUntil(NOW + 180));
    }
    assert_eq!(second.decide(&live, false, NOW + 180), Order);
    assert_eq!(second.decide(&AcmeRoll::default(), false, NOW + 1), WaitUntil(NOW + 60));
    assert_eq!(second.decide(&AcmeRoll::default(), true, NOW + 1), Order);
}

#[test]
fn a_restart_in_an_order_counts_as_a_failure_and_keeps_the_pause() {
    let mut before = member("a", None);
    before.begin(&AcmeRoll::default(), NOW);
    let mut after = member("a", None);
    after.merge(before.attempt().unwrap());
    assert_eq!(after.decide(&AcmeRoll::default(), false, NOW + 1), WaitUntil(NOW + 60));
    let attempt = after.attempt().unwrap();
    assert_eq!((attempt.failures, attempt.failure.as_ref().unwrap().kind()), (1, "interrupted"));
}

#[test]
fn of_two_members_that_begin_together_the_earlier_goes_on() {
    let [mut early, mut late] = ["b", "a"].map(|name| member(name, None));
    early.begin(&AcmeRoll::default(), NOW);
    late.begin(&AcmeRoll::default(), NOW + 1);
    early.merge(&late.attempt().unwrap().clone());
    late.merge(early.attempt().unwrap());
    assert_eq!((early.is_own_attempt(), late.is_own_attempt()), (true, false));
}

#[test]
fn a_success_outranks_the_failures_of_another_part() {
    let [mut lucky, mut unlucky] = ["a", "b"].map(|name| member(name, None));
    for _ in 0..9 {
        fail(&mut unlucky, 0, &AcmeRoll::default(), NOW);
    }
    lucky.begin(&AcmeRoll::default(), NOW);
    lucky.receive(dates(NOW, 90 * DAY_S), NOW, NOW).unwrap();
    assert!(!lucky.merge(unlucky.attempt().unwrap()));
    assert!(unlucky.merge(lucky.attempt().unwrap()));
    assert_eq!(unlucky.attempt().unwrap().failures, 0);
}

#[test]
fn a_pause_from_a_clock_that_was_ahead_is_ignored() {
    let mut schedule = member("a", None);
    fail(&mut schedule, 0, &AcmeRoll::default(), NOW + 400 * DAY_S);
    assert_eq!(schedule.decide(&AcmeRoll::default(), false, NOW), Order);
}

#[test]
fn a_useless_certificate_replaces_nothing() {
    let held = dates(NOW - 70 * DAY_S, 90 * DAY_S);
    for issued in [
        dates(NOW + HOUR_S, 90 * DAY_S),
        dates(NOW - HOUR_S, HOUR_S + 1),
        dates(NOW - 71 * DAY_S, 400 * DAY_S),
    ] {
        let mut schedule = member("a", Some(held));
        schedule.begin(&AcmeRoll::default(), NOW);
        assert_eq!(schedule.receive(issued, NOW, NOW).unwrap_err().kind(), "badCertificate");
        assert_eq!(schedule.certificate(), Some(held));
    }
}

#[test]
fn a_first_order_waits_for_seeds_and_silent_members_but_not_for_ever() {
    for (awaits_seeds, has_silent, wait_s) in [(true, false, 180), (false, true, 30)] {
        let roll = AcmeRoll { has_silent, awaits_seeds, ..AcmeRoll::default() };
        let mut schedule = member("a", None);
        assert_eq!(schedule.decide(&roll, false, NOW), WaitUntil(NOW + wait_s));
        assert_eq!(schedule.decide(&roll, false, NOW + wait_s), Order);
    }
}

#[test]
fn a_failure_is_one_short_line_with_a_known_kind() {
    let failure = OrderFailure::new("anything", &"a\n\u{1b}".repeat(1000));
    assert_eq!(
        (failure.kind(), &failure.text()[..4], failure.text().len()),
        ("other", "a  a", 400)
    );
}

#[test]
fn only_published_tokens_are_answered_and_only_for_a_while() {
    let mut first = Challenges::default();
    first.publish(&["to-ken.print_1".to_owned(), "<b>.x".to_owned(), "a.b.c".to_owned()], NOW);
    let mut second = Challenges::default();
    assert!(second.merge(&first, NOW));
    assert!(!second.merge(&first, NOW));
    assert_eq!(second.answer("to-ken", NOW + 179), Some("to-ken.print_1"));
    for (token, at) in [("to-ken", NOW + 180), ("to", NOW), ("", NOW), ("<b>", NOW), ("a", NOW)] {
        assert_eq!(second.answer(token, at), None, "{token}");
    }
}

#[test]
fn the_newest_hundred_answers_are_held() {
    let mut challenges = Challenges::default();
    let answers: Vec<_> = (0..150).map(|number| format!("t{number}.x")).collect();
    for (at, answer) in (NOW..).zip(&answers) {
        challenges.publish(std::slice::from_ref(answer), at);
    }
    assert!(challenges.holds(&answers[50..]));
    assert!(!challenges.holds(&answers[49..]));
}

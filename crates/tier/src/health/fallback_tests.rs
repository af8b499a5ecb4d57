//! Outages and clients, as the fallback of one pool sees them.
#![expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]

use crate::event::ClientKey;
use crate::health::fallback::FallbackPhase::{Fallback, Own, Trial};
use crate::health::fallback::*;
use crate::health::unserved::UnservedCause::{Failed, Unreachable, Waiting};
use crate::health::unserved::{REPORT_INTERVAL, is_rejected};

const TIMES: FallbackTimes =
    FallbackTimes { after: Duration::from_secs(5), back_after: Duration::from_secs(30) };

struct Fixture {
    state: FallbackState,
    health: PoolHealth,
    now: Instant,
    port: u16,
}

impl Fixture {
    fn new(health: PoolHealth) -> Self {
        let now = Instant::now();
        Self { state: FallbackState::new(now), health, now, port: 0 }
    }

    fn on_trial() -> Self {
        let mut pool = Self::new(PoolHealth::Down);
        assert_eq!(pool.run(6, &[]), Fallback);
        pool.health = PoolHealth::Up;
        assert_eq!(pool.run(31, &[]), Trial);
        pool
    }

    /// A new connection from 192.0.2.`host`.
    fn request(&mut self, host: u8, id: &str) -> ClientRequest {
        self.port += 1;
        let peer = ([192, 0, 2, host], self.port).into();
        ClientRequest { peer, id: ClientKey::of(id), since: self.now }
    }

    /// A client connects and fails at once.
    fn fail(&mut self, host: u8, id: &str) {
        let request = self.request(host, id);
        self.state.record_unserved(request, Failed, true, self.now);
    }

    /// Time passes while these requests wait. Returns the phase after it.
    fn run(&mut self, seconds: u32, waiting: &[ClientRequest]) -> FallbackPhase {
        for _ in 0..4 * seconds {
            self.now += REPORT_INTERVAL;
            for request in waiting {
                self.state.record_unserved(*request, Waiting, true, self.now);
            }
            self.state.evaluate(self.now, self.health, TIMES);
        }
        self.state.phase()
    }
}

#[test]
fn clients_that_wait_or_fail_start_no_fallback_while_a_broker_works() {
    let mut pool = Fixture::new(PoolHealth::Working);
    let waiting = [pool.request(1, "one"), pool.request(2, "two")];
    pool.fail(3, "three");
    assert_eq!(pool.run(60, &waiting), Own);
    pool.health = PoolHealth::Up;
    assert_eq!(pool.run(1, &waiting), Fallback);
}

#[test]
fn a_broker_that_has_begun_to_answer_delays_the_fallback_only_while_it_answers() {
    for (then, expected) in [(PoolHealth::Down, Fallback), (PoolHealth::Up, Own)] {
        let mut pool = Fixture::new(PoolHealth::Down);
        let waiting = [pool.request(1, "one"), pool.request(2, "two")];
        assert_eq!(pool.run(4, &waiting), Own);
        pool.health = PoolHealth::Returning;
        assert_eq!(pool.run(3, &waiting), Own);
        pool.health = then;
        assert_eq!(pool.run(1, &waiting), expected);
        assert_eq!(pool.run(5, &waiting), Fallback);
    }
}

#[test]
fn a_denial_neither_passes_a_trial_nor_fails_it() {
    let mut pool = Fixture::on_trial();
    assert!(pool.state.needs_trial_client(pool.now, TIMES));
    for _ in 0..39 {
        assert!(pool.state.accepts_client(pool.now));
        pool.state.record_denied(pool.now);
        assert_eq!(pool.run(1, &[]), Trial);
        assert!(!pool.state.needs_trial_client(pool.now, TIMES));
    }
    pool.run(1, &[]);
    assert!(pool.state.needs_trial_client(pool.now, TIMES) && pool.state.has_denial());
    pool.state.record_served(pool.now);
    assert_eq!(pool.run(1, &[]), Own);
    assert!(!pool.state.has_denial());
}

/// An id for each try: the same, none, and a new one.
const IDS: [fn(u32) -> String; 3] = [|_| "same".into(), |_| String::new(), |n| format!("try-{n}")];

#[test]
fn clients_go_after_an_outage_and_come_back_after_one_was_served() {
    let mut pool = Fixture::new(PoolHealth::Down);
    assert_eq!([pool.run(5, &[]), pool.run(1, &[])], [Own, Fallback]);
    assert!(!pool.state.accepts_client(pool.now));
    pool.health = PoolHealth::Up;
    assert_eq!([pool.run(30, &[]), pool.run(1, &[])], [Fallback, Trial]);
    assert_eq!(pool.run(999, &[]), Trial, "probes alone do not end the fallback");
    assert_eq!([(); 2].map(|()| pool.state.accepts_client(pool.now)), [true, false]);
    pool.state.record_served(pool.now);
    assert_eq!(pool.run(30, &[]), Own);
    assert!(!pool.state.calls_back(pool.now, TIMES));
    pool.run(1, &[]);
    assert_eq!([(); 2].map(|()| pool.state.calls_back(pool.now, TIMES)), [true, false]);
    pool.state.record_inherited_client();
    assert_eq!([(); 2].map(|()| pool.state.calls_back(pool.now, TIMES)), [true, false]);
}

#[test]
fn a_short_outage_changes_nothing_and_a_new_outage_restarts_the_return_delay() {
    use PoolHealth::{Down, Up};
    let mut pool = Fixture::new(Up);
    for (health, seconds, phase) in [
        (Down, 4, Own),
        (Up, 1, Own),
        (Down, 4, Own),
        (Down, 2, Fallback),
        (Up, 25, Fallback),
        (Down, 1, Fallback),
        (Up, 29, Fallback),
    ] {
        pool.health = health;
        assert_eq!(pool.run(seconds, &[]), phase);
    }
}

#[test]
fn brokers_before_their_first_probe_neither_start_nor_end_the_fallback() {
    let mut pool = Fixture::new(PoolHealth::Unproven);
    assert_eq!(pool.run(60, &[]), Own);
    pool.health = PoolHealth::Down;
    pool.run(6, &[]);
    pool.health = PoolHealth::Unproven;
    assert_eq!(pool.run(60, &[]), Fallback);
}

#[test]
fn one_client_that_is_rejected_or_left_waiting_never_starts_the_fallback() {
    for id in IDS {
        for waits_s in [0, 2, 20] {
            let mut pool = Fixture::new(PoolHealth::Up);
            for number in 0..100 {
                let request = pool.request(1, &id(number));
                pool.run(waits_s, &[request]);
                pool.state.record_unserved(request, Failed, true, pool.now);
                assert_eq!(pool.run(u32::from(waits_s == 0), &[]), Own, "{waits_s} s");
            }
        }
    }
}

#[test]
fn a_client_that_has_given_up_does_not_wait_beside_its_next_try() {
    let mut pool = Fixture::new(PoolHealth::Up);
    let mut former = pool.request(1, "");
    for _ in 0..30 {
        pool.run(1, &[former]);
        let next = pool.request(1, "");
        assert_eq!(pool.run(1, &[next]), Own);
        pool.state.record_unserved(former, Failed, false, pool.now);
        former = next;
    }
}

#[test]
fn two_clients_that_wait_together_start_the_fallback_unless_they_have_one_id() {
    for (id, phase) in IDS.into_iter().zip([Own, Fallback, Fallback]) {
        let mut pool = Fixture::new(PoolHealth::Up);
        let both = [pool.request(1, &id(1)), pool.request(1, &id(2))];
        assert_eq!([pool.run(4, &both), pool.run(1, &both)], [Own, phase]);
    }
}

#[test]
fn clients_that_fail_in_turn_start_the_fallback_if_addresses_or_lasting_ids_differ() {
    for (clients, phase) in [
        ([(1, ""), (2, "")], Fallback),
        ([(1, "a"), (1, "b")], Fallback),
        ([(1, "a"), (2, "a")], Own),
    ] {
        let mut pool = Fixture::new(PoolHealth::Up);
        for (host, id) in clients.into_iter().cycle().take(10) {
            pool.fail(host, id);
            pool.run(1, &[]);
        }
        assert_eq!(pool.state.phase(), phase, "{clients:?}");
    }
}

#[test]
fn a_storm_of_failing_clients_starts_the_fallback_on_time() {
    let mut pool = Fixture::new(PoolHealth::Up);
    for second in 0..6 {
        assert_eq!(pool.state.phase(), Own, "{second}");
        (0..=255).for_each(|host| pool.fail(host, ""));
        pool.run(1, &[]);
    }
    assert_eq!(pool.state.phase(), Fallback);
}

#[test]
fn one_client_is_enough_if_probes_agree_or_it_reaches_no_broker() {
    for (health, cause) in [(PoolHealth::Doubtful, Waiting), (PoolHealth::Up, Unreachable)] {
        let mut pool = Fixture::new(health);
        let request = pool.request(1, "a");
        pool.state.record_unserved(request, cause, true, pool.now);
        assert_eq!([pool.run(4, &[request]), pool.run(1, &[request])], [Own, Fallback]);
    }
}

#[test]
fn the_time_counts_from_the_second_client_and_from_the_last_success() {
    let mut pool = Fixture::new(PoolHealth::Up);
    let bad = pool.request(1, "bad");
    pool.run(60, &[bad]);
    let both = [bad, pool.request(2, "good")];
    assert_eq!(pool.run(4, &both), Own);
    pool.state.record_served(pool.now);
    assert_eq!([pool.run(4, &both), pool.run(1, &both)], [Own, Fallback]);
}

#[test]
fn failures_that_no_later_client_confirms_start_nothing() {
    let mut pool = Fixture::new(PoolHealth::Up);
    pool.fail(1, "a");
    pool.fail(2, "b");
    assert_eq!(pool.run(61, &[]), Own);
    pool.fail(3, "c");
    assert_eq!(pool.run(10, &[]), Own);
}

#[test]
fn one_bad_client_does_not_fail_the_trial_and_does_not_keep_others_from_it() {
    for id in IDS {
        let mut pool = Fixture::on_trial();
        for number in 0..10 {
            assert!(pool.state.accepts_client(pool.now));
            pool.fail(1, &id(number));
            assert_eq!(pool.run(1, &[]), Trial);
        }
        assert!(pool.state.accepts_client(pool.now));
        let unanswered = pool.request(1, &id(10));
        pool.run(1, &[unanswered]);
        assert!(pool.state.accepts_client(pool.now));
        pool.state.record_served(pool.now);
        assert_eq!(pool.run(1, &[unanswered]), Own);
    }
}

/// Each instance sends a client, and they may all come back to one. Those that it sent to the
/// fallback would be closed a second time.
#[test]
fn clients_stay_from_the_moment_at_which_the_trial_is_passed() {
    let mut pool = Fixture::on_trial();
    assert!(pool.state.accepts_client(pool.now));
    pool.state.record_served(pool.now);
    assert_eq!([(); 2].map(|()| pool.state.accepts_client(pool.now)), [true; 2]);
    assert!(!pool.state.needs_trial_client(pool.now + Duration::from_secs(2), TIMES));
}

/// A kick, a ban or a lack of memory ends a connection in any state, without a report.
#[test]
fn a_trial_client_that_disappears_makes_room_for_the_next_one() {
    let mut pool = Fixture::on_trial();
    assert!(pool.state.accepts_client(pool.now));
    assert!(!pool.state.needs_trial_client(pool.now, TIMES));
    assert_eq!(pool.run(1, &[]), Trial);
    assert!(pool.state.needs_trial_client(pool.now, TIMES));
    assert_eq!([(); 2].map(|()| pool.state.accepts_client(pool.now)), [true, false]);
}

#[test]
fn a_trial_on_brokers_that_do_not_answer_costs_two_clients() {
    let mut pool = Fixture::on_trial();
    let mut trying = Vec::new();
    for _ in 0..5 {
        if pool.state.accepts_client(pool.now) {
            trying.push(pool.request(1, ""));
        }
        assert_eq!(pool.run(1, &trying), Trial);
    }
    assert_eq!(trying.len(), 2);
    for request in trying {
        pool.state.record_unserved(request, Failed, true, pool.now);
    }
    assert_eq!([pool.run(30, &[]), pool.run(1, &[])], [Fallback, Trial]);
}

#[test]
fn clients_are_sent_to_a_trial_one_by_one_and_more_slowly_after_a_failure() {
    let mut pool = Fixture::on_trial();
    let mut needs_after = |seconds, fails| {
        if fails {
            pool.fail(1, "a");
        }
        pool.run(seconds, &[]);
        pool.state.needs_trial_client(pool.now, TIMES)
    };
    let steps = [(0, false), (9, false), (1, false), (39, true), (1, false)];
    let needs = steps.map(|(seconds, fails)| needs_after(seconds, fails));
    assert_eq!(needs, [true, false, true, false, true]);
}

#[test]
fn a_pool_in_a_chain_is_passed_by_the_clients_of_the_pools_before_it() {
    let links = [("a", "b"), ("b", "c"), ("c", "d"), ("x", "c")];
    let chain = FallbackChain::through("b", &links);
    for (first, current, expected) in [
        ("b", "c", true),
        ("a", "c", true),
        ("a", "d", true),
        ("a", "b", false),
        ("c", "d", false),
        ("x", "c", false),
    ] {
        assert_eq!(chain.is_passed(first, current), expected, "{first} on {current}");
    }
}

#[test]
fn a_client_is_suspected_if_any_broker_has_read_its_connect() {
    use crate::event::ConnectFailure::{
        ClosedBeforeConnack, ConnackTimeout, ConnackUnavailable, DialTimeout, TcpRefused,
    };
    for (failures, cause, rejected) in [
        (&[][..], Unreachable, false),
        (&[TcpRefused, DialTimeout, ConnackUnavailable(0x9c)], Unreachable, false),
        (&[TcpRefused, ClosedBeforeConnack], Failed, false),
        (&[ConnackTimeout], Failed, false),
        (&[ConnackUnavailable(0x97)], Failed, true),
        (&[ClosedBeforeConnack, ConnackUnavailable(0x89)], Failed, true),
    ] {
        let each = || failures.iter().copied();
        assert_eq!((UnservedCause::of(each()), is_rejected(each())), (cause, rejected));
    }
}

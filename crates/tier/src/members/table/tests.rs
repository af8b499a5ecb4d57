//! Tests of [`MemberTable`].
#![expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]

use crate::fixtures::{facts, record};
use crate::members::record::MemberPhase;
use crate::members::table::*;
use crate::members::timing::{
    DEAD_ALONE_AFTER, HEARTBEAT_INTERVAL_IN_DOUBT, INDIRECT_AFTER, UNRESPONSIVE_AFTER,
};
use crate::members::view::MemberState;
use ApplyOutcome::Merged;
use UpdateOrigin::{Another, Itself};
use proptest::prelude::*;
use std::time::Duration;

const MS: Duration = Duration::from_millis(1);

fn addr(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

fn update(id: &str, generation: u64, version: u64, count: u32) -> MemberUpdate {
    MemberUpdate {
        id: id.into(),
        generation,
        addr: addr(1),
        release: "1".into(),
        commit: String::new(),
        phase: MemberPhase::Serving,
        complete: false,
        sent_us: version,
        follows_us: Some(0),
        pools: vec![("emqx".into(), record(version, facts(1, count, &[])))],
        orders: Vec::new(),
        heartbeat: None,
        answers: Vec::new(),
        sections: Vec::new(),
    }
}

/// A heartbeat without news, from a member that has just received these.
fn heartbeat_of(id: &str, received: &[&str]) -> MemberUpdate {
    let mut others: Vec<_> =
        received.iter().map(|id| (MemberTag::of(id), SinceLastHeard(0))).collect();
    others.sort_unstable();
    MemberUpdate {
        heartbeat: Some(Heartbeat { published_us: 0, orders: 0, silences: others }),
        ..update(id, 1, 100_000, 0).without_content()
    }
}

/// The table of a member that has been running for a while, and the current time.
fn table() -> (MemberTable, Instant) {
    let now = Instant::now();
    let table = MemberTable { is_introduced: true, ..MemberTable::new("me".into(), now) };
    (table, now + Duration::from_secs(100))
}

fn total(table: &MemberTable) -> u64 {
    let counts = table.view(1).peer_counts("emqx");
    counts.iter().map(|peer| peer.counts.total()).sum()
}

fn state(table: &MemberTable, id: &str) -> MemberState {
    table.view(1).members.iter().find(|member| &*member.id == id).expect("member").state
}

#[test]
fn the_connections_of_an_upgraded_instance_count_exactly_once_at_each_step() {
    let (mut table, now) = table();
    let leaving = |update| MemberUpdate { phase: MemberPhase::Leaving, ..update };
    for (message, expected) in [
        (update("a", 1, 10, 7), 7),
        (update("a.old-00ff", 2, 10, 7), 7),
        (update("a", 3, 10, 0), 7),
        (leaving(update("a.old-00ff", 2, 11, 7)), 7),
        // An old process joins after the new one.
        (update("b", 1, 10, 0), 7),
        (leaving(update("b.old-00ff", 2, 10, 5)), 12),
    ] {
        table.apply(message.clone(), Itself, now, 0);
        assert_eq!(total(&table), expected, "{message:?}");
    }
}

#[test]
fn a_restarted_member_is_counted_once_from_its_first_message() {
    let (mut table, now) = table();
    assert_eq!(table.apply(update("a", 1, 10, 7), Itself, now, 0), Merged(Staleness::Facts));
    assert_eq!(table.apply(update("a", 2, 1, 2), Itself, now, 0), Merged(Staleness::Facts));
    assert_eq!(total(&table), 2);
    // The old generation's record arrives late, from another member.
    let late = table.apply(update("a", 1, 11, 9), Another, now, 0);
    assert_eq!(late, ApplyOutcome::Outdated);
    assert_eq!((total(&table), table.view(1).members.len()), (2, 1));
}

#[test]
fn changed_counts_are_distinguished_from_other_changes() {
    let (mut table, now) = table();
    let mut apply = |version, count| table.apply(update("a", 1, version, count), Itself, now, 0);
    assert_eq!(apply(10, 7), Merged(Staleness::Facts));
    assert_eq!(apply(11, 8), Merged(Staleness::Counts));
    assert_eq!(apply(11, 8), Merged(Staleness::No));
}

#[test]
fn a_silent_member_is_lost_and_its_counts_return_with_its_next_record() {
    let (mut table, now) = table();
    table.apply(update("a", 1, 10, 7), Itself, now, 0);
    assert!(!table.view(1).is_alone());
    table.check_until(now + DEAD_ALONE_AFTER.saturating_sub(MS));
    assert_eq!((total(&table), table.next_expiry(now)), (7, Some(now + DOUBTED_AFTER)));
    let dead = now + DEAD_ALONE_AFTER;
    assert!(table.expire(dead));
    assert_eq!((total(&table), state(&table, "a")), (0, MemberState::Lost));
    assert_eq!(table.view(1).alone_since, Some(dead));
    assert!(table.targets().is_empty());
    assert_eq!(table.heartbeat_targets(dead), [addr(1)], "it is tried");
    assert_eq!(table.heartbeat_targets(dead + LOST_RETRY_INTERVAL / 2), []);

    // It is alive. The news that it sent before was dropped here.
    let mut message = heartbeat_of("a", &["me"]);
    message.heartbeat.as_mut().unwrap().published_us = 10;
    table.take_outgoing();
    assert_eq!(table.apply(message, Itself, dead + MS, 0), Merged(Staleness::Facts));
    let query = MemberQuery::Record(MemberTag::of("a"));
    assert_eq!(table.take_outgoing(), [Outgoing::Query(addr(1), query)]);
    assert_eq!(total(&table), 0, "what it said before is not believed");
    table.apply(update("a", 1, 11, 8), Itself, dead + MS, 0);
    assert_eq!(total(&table), 8);

    let dead = table.check_until(dead + 2 * DEAD_ALONE_AFTER);
    assert!(table.expire(dead + LOST_KEPT));
    assert!(table.view(1).members.is_empty());
}

impl MemberTable {
    /// Checks with every heartbeat, as a running instance does.
    fn check_until(&mut self, until: Instant) -> Instant {
        while self.checked_at < until {
            let next = self.checked_at + HEARTBEAT_INTERVAL;
            self.expire(next.min(until));
        }
        until
    }

    fn set_checked_at(&mut self, now: Instant) {
        self.checked_at = now;
    }
}

#[test]
fn a_member_that_others_receive_is_not_dead_and_its_counts_are_relayed() {
    let (mut table, now) = table();
    table.set_checked_at(now);
    table.apply(update("c", 1, 10, 7), Itself, now, 0);
    let steps = INDIRECT_AFTER.as_millis() / HEARTBEAT_INTERVAL.as_millis();
    let mut queries = 0;
    for step in 1..=u32::try_from(steps).unwrap() {
        let then = now + HEARTBEAT_INTERVAL * step;
        table.apply(heartbeat_of("a", &["me", "c"]), Itself, then, 0);
        table.apply(heartbeat_of("b", &["me"]), Itself, then, 0);
        let of_c = Outgoing::Query(addr(1), MemberQuery::Record(MemberTag::of("c")));
        queries += table.take_outgoing().iter().filter(|outgoing| **outgoing == of_c).count();
        table.expire(then);
        assert!(state(&table, "c").counts(), "one of two others hears it, {step}");
        assert_eq!(unresponsive(&table), "", "{step}");
    }
    assert!((2..=4).contains(&queries), "once a second: {queries}");
    assert_eq!(state(&table, "c"), MemberState::Indirect);
    let later = now + INDIRECT_AFTER;
    assert_eq!(table.apply(update("c", 1, 20, 9), Another, later, 0), Merged(Staleness::Counts));
    assert!(table.view(1).peer_counts("emqx")[0].is_indirect);
    assert_eq!(total(&table), 9);
    table.apply(heartbeat_of("c", &["me"]), Itself, later, 0);
    assert_eq!(state(&table, "c"), MemberState::Alive);

    // Now no member receives it.
    for step in 1..=5 {
        let then = later + HEARTBEAT_INTERVAL * step;
        table.apply(heartbeat_of("a", &["me"]), Itself, then, 0);
        table.apply(heartbeat_of("b", &["me"]), Itself, then, 0);
        table.expire(then);
    }
    assert_eq!(state(&table, "c"), MemberState::Lost);
}

#[test]
fn a_lost_member_is_back_when_most_others_have_received_it_for_a_while() {
    let (mut table, mut now) = table();
    table.set_checked_at(now);
    table.apply(update("c", 1, 10, 7), Itself, now, 0);
    let mut play = |of_a: &[&str], of_b: &[&str], heartbeats: u32| {
        for _ in 0..heartbeats {
            now += HEARTBEAT_INTERVAL;
            table.apply(heartbeat_of("a", of_a), Itself, now, 0);
            table.apply(heartbeat_of("b", of_b), Itself, now, 0);
            table.expire(now);
        }
        let of_c = Outgoing::Query(addr(1), MemberQuery::Record(MemberTag::of("c")));
        (state(&table, "c"), table.take_outgoing().contains(&of_c))
    };
    assert_eq!(play(&["me"], &["me"], 40), (MemberState::Lost, false));
    assert_eq!(play(&["me", "c"], &["me"], 20), (MemberState::Lost, false));
    // As after a stall of those two.
    assert_eq!(play(&["me", "c"], &["me", "c"], 5), (MemberState::Lost, false));
    assert_eq!(play(&["me"], &["me"], 20), (MemberState::Lost, false));
    assert_eq!(play(&["me", "c"], &["me", "c"], 14), (MemberState::Indirect, true));
    assert_eq!(play(&["me", "c"], &["me"], 8), (MemberState::Indirect, true));
    assert_eq!(play(&["me"], &["me"], 1).0, MemberState::Lost);
}

/// The ids of the unresponsive members, joined.
fn unresponsive(table: &MemberTable) -> String {
    let peers = table.view(1).peer_counts("emqx");
    peers.iter().filter(|peer| peer.is_unresponsive).map(|peer| &*peer.id).collect()
}

#[test]
fn members_that_answer_no_query_are_unresponsive_until_their_next_message() {
    let (mut table, now) = table();
    table.set_checked_at(now);
    // They die together, so the last report of each says that the other one is alive.
    for (id, other) in [("a", "b"), ("b", "a")] {
        table.apply(update(id, 1, 10, 7), Itself, now, 0);
        table.apply(heartbeat_of(id, &["me", other]), Itself, now, 0);
    }
    let queried = table.check_until(now + DOUBTED_AFTER);
    assert!(!table.expire(queried + HEARTBEAT_INTERVAL_IN_DOUBT));
    let later = now + UNRESPONSIVE_AFTER;
    assert!(table.expire(later));
    assert_eq!(unresponsive(&table), "ab");
    assert_eq!((total(&table), state(&table, "a")), (14, MemberState::Alive));
    let before = table.view(1).members;
    assert_eq!(table.apply(heartbeat_of("a", &["me"]), Itself, later, 0), Merged(Staleness::Facts));
    assert!(!table.expire(later + MS));
    assert_eq!(unresponsive(&table), "b");
    let witness = MemberUpdate { sent_us: 800_000, ..heartbeat_of("a", &["me", "b"]) };
    table.apply(witness, Itself, later + MS, 0);
    assert!(table.expire(later + 2 * MS));
    let after = table.view(1).members;
    assert_eq!(unresponsive(&table), "");
    assert!(after[0].has_recovered_since(&before[0]));
    assert!(!after[1].has_recovered_since(&before[1]), "b itself has sent nothing");
}

#[test]
fn a_stall_of_this_process_makes_no_member_unresponsive() {
    for stalls_after in [HEARTBEAT_INTERVAL, DOUBTED_AFTER] {
        let (mut table, now) = table();
        table.apply(update("a", 1, 10, 7), Itself, now, 0);
        table.set_checked_at(now);
        table.check_until(now + stalls_after);
        table.expire(now + Duration::from_secs(30));
        assert_eq!((total(&table), &*unresponsive(&table)), (7, ""), "{stalls_after:?}");
    }
}

#[test]
fn a_stall_of_this_process_does_not_count_as_silence_of_others() {
    let (mut table, now) = table();
    table.apply(update("a", 1, 10, 7), Itself, now, 0);
    table.set_checked_at(now);
    let back = now + Duration::from_secs(30);
    assert!(!table.expire(back));
    table.apply(heartbeat_of("a", &["me"]), Itself, back + HEARTBEAT_INTERVAL, 0);
    assert!(!table.expire(back + HEARTBEAT_INTERVAL));
    assert_eq!(state(&table, "a"), MemberState::Alive);
}

#[test]
fn a_full_socket_delays_the_loss_of_a_member_for_a_limited_time() {
    for (full_beats, lost_at_beat) in [(0, 5), (6, 10), (99, 16)] {
        let (mut table, now) = table();
        table.apply(update("a", 1, 10, 7), Itself, now, 0);
        table.set_checked_at(now);
        let lost_at = (1..99).find(|&beat| {
            if beat <= full_beats {
                table.record_backlog(now + beat * HEARTBEAT_INTERVAL);
            }
            table.expire(now + beat * HEARTBEAT_INTERVAL);
            state(&table, "a") == MemberState::Lost
        });
        assert_eq!(lost_at, Some(lost_at_beat));
    }
}

#[test]
fn a_heartbeat_triggers_repair_of_what_either_side_is_missing() {
    let (mut table, now) = table();
    let mut message = heartbeat_of("a", &["b"]);
    message.heartbeat.as_mut().unwrap().published_us = 10;
    let orders = 7;
    table.apply(message.clone(), Itself, now, orders);
    assert_eq!(
        table.take_outgoing(),
        [
            Outgoing::Query(addr(1), MemberQuery::Orders),
            Outgoing::Query(addr(1), MemberQuery::Record(MemberTag::of("a"))),
            Outgoing::Heartbeat(addr(1)),
            Outgoing::Query(addr(1), MemberQuery::Record(MemberTag::of("b"))),
        ],
        "orders, news, a heartbeat for a member that does not receive ours, and a member that is not known"
    );
    table.apply(update("a", 1, 10, 7), Itself, now, 0);
    table.apply(update("b", 1, 10, 7), Another, now, 0);
    let heartbeat = Heartbeat {
        published_us: 10,
        orders,
        silences: vec![(MemberTag::of("me"), SinceLastHeard(0))],
    };
    message.heartbeat = Some(heartbeat);
    table.apply(message, Itself, now, orders);
    assert_eq!(table.take_outgoing(), []);
}

#[test]
fn a_gap_in_the_pushes_triggers_a_query() {
    let (mut table, now) = table();
    table.apply(update("a", 1, 10, 7), Itself, now, 0);
    let follows =
        |follows_us| MemberUpdate { follows_us: Some(follows_us), ..update("a", 1, 30, 8) };
    table.apply(follows(20), Itself, now, 0);
    let mut message = heartbeat_of("a", &["me"]);
    message.heartbeat.as_mut().unwrap().published_us = 30;
    table.apply(message.clone(), Itself, now, 0);
    let query = MemberQuery::Record(MemberTag::of("a"));
    assert_eq!(table.take_outgoing(), [Outgoing::Query(addr(1), query)]);
    table.apply(follows(10), Itself, now, 0);
    table.apply(message, Itself, now + Duration::from_secs(9), 0);
    assert_eq!(table.take_outgoing(), []);
}

#[test]
fn leaving_is_counted_and_gone_is_not_and_neither_is_taken_back() {
    let (mut table, now) = table();
    let update_in = |phase, version| MemberUpdate { phase, ..update("a", 1, version, 5) };
    for (phase, version, expected, sum) in [
        (MemberPhase::Serving, 1, MemberState::Alive, 5),
        (MemberPhase::Leaving, 2, MemberState::Leaving, 5),
        (MemberPhase::Gone, 3, MemberState::Gone, 0),
        (MemberPhase::Serving, 4, MemberState::Gone, 0),
    ] {
        table.apply(update_in(phase, version), Itself, now, 0);
        assert_eq!((state(&table, "a"), total(&table)), (expected, sum), "{phase:?}");
    }
    table.apply(update("a", 2, 1, 3), Itself, now, 0);
    assert_eq!(total(&table), 3, "a new start serves again");
}

#[test]
fn a_member_stays_gone_after_its_goodbye_and_is_removed_after_a_minute() {
    let (mut table, now) = table();
    table.set_checked_at(now);
    for id in ["a", "b"] {
        table.apply(update(id, 1, 1, 5), Itself, now, 0);
    }
    let goodbye = MemberUpdate { phase: MemberPhase::Gone, ..update("a", 1, 2, 0) };
    table.apply(goodbye, Itself, now, 0);
    // Both are silent from now on, and b has sent no goodbye.
    let later = table.check_until(now + DEAD_ALONE_AFTER);
    let states = ["a", "b"].map(|id| state(&table, id));
    assert_eq!(states, [MemberState::Gone, MemberState::Lost]);
    assert_eq!(table.view(1).members[0].since, now, "since its goodbye");
    assert_eq!(table.heartbeat_targets(later), [addr(1)], "only the lost one is tried");

    assert_eq!(table.next_expiry(later), Some(now + GONE_KEPT));
    assert!(!table.expire(now + GONE_KEPT.saturating_sub(MS)));
    assert!(table.expire(now + GONE_KEPT));
    assert_eq!(table.view(1).members.len(), 1, "the lost one stays");
}

#[test]
fn a_later_start_holds_the_name_and_both_are_notified_when_both_live() {
    let (mut table, now) = table();
    let at = |generation, port| MemberUpdate { addr: addr(port), ..update("a", generation, 1, 3) };
    table.apply(at(9, 1), Itself, now, 0);
    assert!(table.is_outdated(&at(8, 2)));
    let (held, elsewhere) = table.name_holder("a", addr(2), now).unwrap();
    assert_eq!((held.generation, elsewhere), (9, Some(addr(1))));
    assert_eq!(table.name_holder("a", addr(1), now).unwrap().1, None, "one address is one process");
}

#[test]
fn a_complete_list_removes_pools_that_are_gone_but_none_that_are_younger() {
    let (mut table, now) = table();
    table.apply(update("a", 1, 10, 7), Itself, now, 0);
    let complete = |sent_us| MemberUpdate {
        complete: true,
        sent_us,
        pools: Vec::new(),
        ..update("a", 1, 0, 0)
    };
    assert_eq!(table.apply(complete(9), Itself, now, 0), Merged(Staleness::No));
    assert_eq!(total(&table), 7);
    assert_eq!(table.apply(complete(11), Itself, now, 0), Merged(Staleness::Facts));
    assert_eq!(total(&table), 0);
}

#[test]
fn our_own_name_is_never_a_peer() {
    let (mut table, now) = table();
    let own = table.apply(update("me", 9, 1, 1), Itself, now, 0);
    assert_eq!(own, ApplyOutcome::Own);
    assert!(table.view(1).members.is_empty());
}

#[test]
fn members_are_bounded() {
    let (mut table, now) = table();
    let mut add = |id: &str, version| table.apply(update(id, 1, version, 1), Itself, now, 0);
    for index in 0..MEMBERS_MAX {
        assert_eq!(add(&index.to_string(), 1), Merged(Staleness::Facts));
    }
    assert_eq!(add("one more", 1), ApplyOutcome::Refused);
    assert_eq!(add("0", 2), Merged(Staleness::Counts), "known ones still speak");
}

#[test]
fn a_relayed_record_is_dated_by_its_origin() {
    let (mut table, now) = table();
    table.apply(update("a", 1, 1_000_000, 1), Itself, now, 0);
    // Sent 80 ms later, received 200 ms later: 120 ms were spent on the way.
    table.apply(update("a", 1, 1_080_000, 2), Another, now + 200 * MS, 0);
    assert_eq!(table.view(1).peer_counts("emqx")[0].taken_at, now + 80 * MS);
}

#[test]
fn the_tiers_time_is_the_median_and_a_member_that_differs_reports_its_skew() {
    let (mut table, now) = table();
    let mut add = |id: &str, ahead_ms| {
        table.apply(update(id, 1, 1, 1), Itself, now, 0);
        table.record_clock(MemberTag::of(id), ahead_ms, now);
        (table.tier_ahead_ms(), table.view(1).clock_skew_ms)
    };
    assert_eq!(add("a", 3_600_000), (0, 3_600_000), "each of two uses its own clock");
    assert_eq!(add("b", 7), (7, 7), "that of the first one is wrong");
    assert_eq!(add("c", 3_600_100), (7, 3_600_000));
    assert_eq!(add("d", 3_600_200), (3_600_000, 3_600_000), "ours is wrong");
}

proptest! {
    /// The result does not depend on the order and never contains two generations.
    #[test]
    fn the_order_of_messages_does_not_matter(
        messages in proptest::collection::vec((0u8..3, 1u64..4, 1u64..6), 0..24),
        seed in any::<u64>(),
    ) {
        // A version has one count only, so the count follows from the rest.
        let mut updates: Vec<_> = messages
            .into_iter()
            .map(|(id, generation, version)| {
                let count = u32::try_from(generation * 100 + version).unwrap();
                update(&id.to_string(), generation, version, count)
            })
            .collect();
        let expected: BTreeMap<String, (u64, u64)> = updates.iter().fold(BTreeMap::new(), |mut map, update| {
            let order = (update.generation, update.sent_us);
            let held = map.entry(update.id.clone()).or_insert(order);
            *held = order.max(*held);
            map
        });
        let merged = |updates: &[MemberUpdate]| {
            let (mut table, now) = table();
            for update in updates {
                table.apply(update.clone(), Itself, now, 0);
            }
            let view = table.view(1);
            let held = view.members.iter().map(|member| {
                let held = &member.pools["emqx"].record;
                assert_eq!(held.facts.counts.numbers()[0], u32::try_from(member.generation * 100 + held.version).unwrap());
                (member.id.to_string(), (member.generation, held.version))
            });
            held.collect::<BTreeMap<_, _>>()
        };
        prop_assert_eq!(&merged(&updates), &expected);
        fastrand::Rng::with_seed(seed).shuffle(&mut updates);
        prop_assert_eq!(&merged(&updates), &expected);
    }
}

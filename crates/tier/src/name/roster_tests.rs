//! Tests of the roster, through the answer that follows from it.

use crate::fixtures::start;
use crate::name::answer::NameAnswer;
use crate::name::roster::*;

const STEP: Duration = Duration::from_millis(250);

/// A tier as its first member sees it. Member n has the addresses 192.0.2.n and 10.0.0.n.
struct Tier {
    roster: Roster,
    now: Instant,
    seen: Vec<SeenMember>,
    /// What the name server of each member replies.
    replies: Vec<Option<Readiness>>,
    probed_at: Option<Instant>,
    has_broker: bool,
}

fn member(index: u8) -> SeenMember {
    let addresses = vec![[192, 0, 2, index].into()];
    let report = NameReport { addresses, is_ready: true, ..NameReport::default() };
    SeenMember {
        id: format!("lb-{index}").into(),
        state: MemberState::Alive,
        is_unresponsive: false,
        cluster_address: (index > 0).then(|| [10, 0, 0, index].into()),
        record: Some(SeenRecord { connections: 0, report: Some(report) }),
    }
}

impl Tier {
    fn new(count: u8) -> Self {
        let mut tier = Self {
            roster: Roster::default(),
            now: start(),
            seen: (0..count).map(member).collect(),
            replies: vec![None; count.into()],
            probed_at: None,
            has_broker: true,
        };
        tier.roster.start(true, tier.now);
        assert_eq!(tier.after(10).len(), usize::from(count));
        tier
    }

    fn lose(&mut self, index: usize, reply: Option<Readiness>) {
        self.seen[index].state = MemberState::Lost;
        self.seen[index].record = None;
        self.replies[index] = reply;
    }

    fn report(&mut self, index: usize) -> &mut NameReport {
        self.seen[index].record.as_mut().unwrap().report.as_mut().unwrap()
    }

    /// The last byte of each address of the answer.
    fn after(&mut self, seconds: u32) -> Vec<u8> {
        for _ in 0..4 * seconds {
            self.now += STEP;
            if self.has_broker {
                self.probed_at = Some(self.now);
            }
            self.roster.update(0, &self.seen, self.probed_at, self.now);
            for query in self.roster.take_queries(self.now) {
                let index: usize = query.member.trim_start_matches("lb-").parse().unwrap();
                let reply = self.replies[index].filter(|_| !query.addresses.is_empty());
                self.roster.record_reply(&query, reply);
            }
        }
        let answer = NameAnswer::decide(0, Duration::from_secs(10), &self.roster.members(self.now));
        let last = |address: &IpAddr| address.to_string().rsplit('.').next()?.parse().ok();
        answer.addresses().iter().filter_map(last).collect()
    }
}

#[test]
fn a_silent_member_is_dead_only_if_a_majority_or_a_broker_shows_that_the_network_works() {
    for (count, lost, has_broker, expected) in [
        (3, &[2][..], false, &[0, 1][..]),
        (3, &[1, 2], true, &[0]),
        (3, &[1, 2], false, &[0, 1, 2]),
        (2, &[1], true, &[0]),
        (2, &[1], false, &[0, 1]),
        (4, &[2, 3], false, &[0, 1, 2, 3]),
    ] {
        let mut tier = Tier::new(count);
        tier.has_broker = has_broker;
        for index in lost {
            tier.lose(*index, None);
        }
        assert_eq!(tier.after(1), expected, "{count}, {lost:?}, {has_broker}");
        assert_eq!(tier.after(1000), expected, "{count}, {lost:?}, {has_broker}");
    }
}

#[test]
fn a_lost_member_is_listed_for_as_long_as_it_replies_and_a_dead_one_is_forgotten() {
    let mut tier = Tier::new(3);
    tier.lose(1, Some(Readiness::Ready));
    tier.lose(2, Some(Readiness::Unknown));
    assert_eq!(tier.after(600), [0, 1, 2]);
    tier.seen.truncate(1);
    assert_eq!(tier.after(1000), [0, 1, 2]);
    tier.replies[2] = None;
    assert_eq!(tier.after(2), [0, 1]);
    tier.replies[2] = Some(Readiness::Ready);
    assert_eq!(tier.after(2), [0, 1, 2]);
    tier.replies[2] = None;
    tier.after(590);
    assert_eq!(tier.roster.members(tier.now).len(), 3);
    tier.after(20);
    assert_eq!(tier.roster.members(tier.now).len(), 2);
}

#[test]
fn a_member_that_is_cut_off_lists_the_dead_again_because_they_may_be_back() {
    let mut tier = Tier::new(3);
    tier.lose(2, None);
    tier.has_broker = false;
    tier.report(0).is_ready = false;
    tier.report(1).is_ready = false;
    assert_eq!(tier.after(10), [0, 1]);
    tier.lose(1, None);
    assert_eq!(tier.after(10), [0, 1, 2]);
    tier.seen[1] = member(1);
    assert_eq!(tier.after(10), [1]);
}

#[test]
fn a_probe_counts_only_if_it_began_after_the_last_reply() {
    let mut tier = Tier::new(2);
    tier.lose(1, Some(Readiness::Ready));
    tier.after(60);
    tier.has_broker = false;
    tier.replies[1] = None;
    assert_eq!(tier.after(60), [0, 1]);
}

#[test]
fn a_member_without_records_is_left_out_by_its_own_reply() {
    for state in [MemberState::Lost, MemberState::Indirect] {
        for reply in [Readiness::NotReady, Readiness::Leaving] {
            let mut tier = Tier::new(3);
            tier.lose(2, Some(reply));
            tier.seen[2].state = state;
            assert_eq!(tier.after(4), [0, 1], "{state:?}, {reply:?}");
            tier.replies[2] = Some(Readiness::Ready);
            assert_eq!(tier.after(1), [0, 1, 2], "{state:?}, {reply:?}");
        }
    }
}

#[test]
fn a_member_that_sends_heartbeats_keeps_its_addresses_without_records_or_replies() {
    let mut tier = Tier::new(3);
    tier.seen[2].record = None;
    assert_eq!(tier.after(60), [0, 1, 2]);
    tier.seen.push(SeenMember { record: None, ..member(3) });
    tier.after(1);
    assert_eq!(tier.roster.members(tier.now).len(), 3, "nothing is known of the new one yet");
}

#[test]
fn a_member_that_is_not_ready_yields_only_to_one_that_is_known_to_be() {
    for (reply, expected) in [
        (Readiness::Ready, &[1][..]),
        (Readiness::NotReady, &[0, 1]),
        (Readiness::Unknown, &[0, 1]),
    ] {
        let mut tier = Tier::new(2);
        tier.lose(1, Some(reply));
        tier.report(0).is_ready = false;
        assert_eq!(tier.after(10), expected, "{reply:?}");
    }
}

#[test]
fn members_that_lose_and_regain_the_brokers_a_moment_apart_all_stay_listed() {
    let mut tier = Tier::new(3);
    for is_ready in [false, true] {
        for index in 0..3 {
            tier.report(index).is_ready = is_ready;
            assert_eq!(tier.after(1), [0, 1, 2], "{index}, {is_ready}");
        }
        assert_eq!(tier.after(60), [0, 1, 2]);
    }
    tier.report(1).is_ready = false;
    assert_eq!(tier.after(3), [0, 1, 2]);
    assert_eq!(tier.after(1), [0, 2]);
}

#[test]
fn the_last_member_lists_itself_without_a_broker_and_while_it_stops() {
    let mut tier = Tier::new(2);
    tier.lose(1, None);
    tier.after(1);
    tier.has_broker = false;
    tier.report(0).is_ready = false;
    assert_eq!(tier.after(120), [0]);
    tier.seen[0].state = MemberState::Leaving;
    assert_eq!(tier.after(10), [0]);
}

#[test]
fn a_member_that_has_ended_in_order_is_neither_listed_nor_queried() {
    let mut tier = Tier::new(2);
    tier.has_broker = false;
    tier.lose(1, Some(Readiness::Ready));
    tier.seen[1].state = MemberState::Gone;
    assert_eq!(tier.after(1), [0]);
    tier.seen.truncate(1);
    assert_eq!(tier.after(10), [0]);
}

#[test]
fn the_successor_at_an_address_does_not_keep_a_dead_member_alive() {
    let mut tier = Tier::new(3);
    tier.lose(2, Some(Readiness::Ready));
    tier.seen.push(SeenMember { id: "successor".into(), ..member(2) });
    tier.after(2);
    tier.seen[3].state = MemberState::Leaving;
    assert_eq!(tier.after(1), [0, 1]);
}

#[test]
fn a_starting_member_waits_for_the_others_only_if_it_expects_any() {
    let now = start();
    for (expects_others, count, expected_ms) in [(false, 1, 0), (true, 1, 3000), (true, 2, 200)] {
        let mut roster = Roster::default();
        roster.start(expects_others, now);
        roster.update(0, &(0..count).map(member).collect::<Vec<_>>(), None, now);
        let complete = (0..10_000).find(|ms| roster.is_complete(now + Duration::from_millis(*ms)));
        assert_eq!(complete, Some(expected_ms));
        assert_eq!(roster.export(now).is_some(), !expects_others);
    }
}

#[test]
fn a_new_process_has_the_answer_of_the_old_one_at_once() {
    let mut tier = Tier::new(3);
    tier.lose(1, Some(Readiness::Ready));
    tier.lose(2, None);
    assert_eq!(tier.after(5), [0, 1]);
    let inherited = tier.roster.export(tier.now).unwrap();
    tier.roster = Roster::default();
    tier.roster.inherit(inherited, tier.now);
    tier.roster.start(true, tier.now);
    tier.seen.truncate(1);
    tier.roster.update(0, &tier.seen, None, tier.now);
    assert!(tier.roster.is_complete(tier.now));
    assert_eq!(tier.after(0), [0, 1]);
    assert_eq!(tier.after(60), [0, 1]);
}

#[test]
fn an_instance_without_a_broker_is_stranded_until_it_has_met_one_that_it_expects() {
    let now = start();
    for (expects_others, met, has_broker, expected) in [
        (true, 0, false, true),
        (true, 0, true, false),
        (true, 1, false, false),
        (false, 0, false, false),
    ] {
        let mut roster = Roster::default();
        roster.start(expects_others, now);
        roster.update(0, &(0..=met).map(member).collect::<Vec<_>>(), None, now);
        // It is alone again.
        roster.update(0, &[member(0)], None, now + START_TIME);
        assert_eq!(roster.is_stranded(has_broker), expected, "{expects_others} {met} {has_broker}");
    }
}

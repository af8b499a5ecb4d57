//! Tests of the protocol between members: a few instances that exchange their messages directly.
#![expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]

use crate::endpoint::EndpointId;
use crate::fixtures::{endpoint, facts, order};
use crate::members::claims::Claim;
use crate::members::protocol::*;
use crate::members::timing::DEAD_AFTER;
use crate::members::view::{Member, MemberState};
use crate::orders::book::StoredOrders;
use crate::orders::{EndpointOverride, OrderEntry, OrderTable};

const MS: Duration = Duration::from_millis(1);

/// Instances by address, on a network that can lose messages.
struct TestTier {
    now: ClockReading,
    instances: Vec<MemberProtocol>,
    orders: Vec<OrderBook>,
    /// Connections that lose everything: the sender's port and the receiver's.
    cut: Vec<(u16, u16)>,
}

fn addr(port: u16) -> SocketAddr {
    ([10, 0, 0, 1], port).into()
}

fn drain_order(endpoint: EndpointId, on: bool) -> OrderEntry {
    order("emqx", endpoint, EndpointOverride::Drain, on)
}

fn reports(count: u32) -> Vec<PoolReport> {
    vec![PoolReport {
        pool: "emqx".to_owned(),
        fingerprint: 1,
        listeners: 0,
        jobs: None,
        name: None,
        access_control: None,
        facts: facts(1, count, &[]),
    }]
}

impl TestTier {
    fn new(names: &[&str]) -> Self {
        let at = Instant::now() + Duration::from_secs(100);
        let mut tier = Self {
            now: ClockReading { at, wall_ms: 1_800_000_000_000 },
            instances: Vec::new(),
            orders: Vec::new(),
            cut: Vec::new(),
        };
        for name in names {
            tier.add_instance(name, tier.instances.len() as u64 + 1);
        }
        tier.contact_all();
        tier
    }

    fn add_instance(&mut self, name: &str, generation: u64) {
        let port = u16::try_from(self.instances.len()).unwrap();
        let own_record =
            OwnRecord::new(name.into(), "1".into(), addr(port), generation, self.now.at);
        let orders = OrderBook::new((*name).into(), Vec::new(), self.now.wall_ms);
        self.orders.push(orders.clone());
        self.instances.push(MemberProtocol::new(own_record, orders, self.now.at));
    }

    fn contact_all(&mut self) {
        for protocol in &mut self.instances {
            for port in 0..4 {
                protocol.contact(addr(port), self.now.at);
            }
        }
        self.deliver();
    }

    /// Delivers messages until there are no more.
    fn deliver(&mut self) {
        for _ in 0..20 {
            let mut sent = Vec::new();
            for (port, protocol) in (0..).zip(&mut self.instances) {
                sent.extend(protocol.take_messages().into_iter().map(|envelope| (port, envelope)));
            }
            if sent.is_empty() {
                return;
            }
            for (from, AddressedMessage { message, to }) in sent {
                let receipt = Receipt { from: addr(from), clock_ahead_ms: 0, lacks_list: false };
                for to in to.iter().map(SocketAddr::port) {
                    if !self.cut.contains(&(from, to))
                        && let Some(protocol) = self.instances.get_mut(usize::from(to))
                    {
                        protocol.receive(message.clone(), receipt, self.now);
                    }
                }
            }
        }
        panic!("they do not stop talking");
    }

    fn advance(&mut self, span: Duration) {
        for _ in 0..span.as_millis() / 10 {
            self.now.at += 10 * MS;
            self.now.wall_ms += 10;
            for protocol in &mut self.instances {
                protocol.send_heartbeat_if_due(self.now);
            }
            self.deliver();
        }
    }

    fn push_count(&mut self, instance: usize, count: u32) {
        self.instances[instance].push(Push::Changes, reports(count), self.now.at);
    }

    fn members_of(&self, instance: usize) -> Vec<(String, MemberState, u64)> {
        let total = |member: &Member| {
            let pools = member.pools.values();
            pools.map(|held| held.record.facts.counts.total()).sum()
        };
        let view = self.instances[instance].view();
        let members = view.members.iter();
        members.map(|member| (member.id.to_string(), member.state, total(member))).collect()
    }
}

fn alive(id: &str, count: u64) -> (String, MemberState, u64) {
    (id.to_owned(), MemberState::Alive, count)
}

#[test]
fn a_new_member_learns_all_members_and_their_counts_from_one_contact() {
    let mut tier = TestTier::new(&["a", "b"]);
    tier.push_count(0, 5);
    tier.deliver();
    tier.add_instance("c", 3);
    tier.instances[2].contact(addr(1), tier.now.at);
    tier.deliver();
    // b named a as well, and each of them was queried.
    assert_eq!(tier.members_of(2), [alive("a", 5), alive("b", 0)]);
    tier.advance(2 * HEARTBEAT_INTERVAL);
    assert_eq!(tier.members_of(0), [alive("b", 0), alive("c", 0)]);
}

#[test]
fn a_new_member_is_introduced_when_all_that_are_named_have_sent_their_records() {
    for (cut, is_introduced) in [(vec![], true), (vec![(0, 2)], false), (vec![(2, 0)], false)] {
        let mut tier = TestTier::new(&["a", "b"]);
        tier.advance(DEAD_AFTER);
        tier.add_instance("c", 3);
        tier.cut = cut;
        tier.instances[2].contact(addr(1), tier.now.at);
        tier.deliver();
        assert_eq!(tier.instances[2].view().is_introduced, is_introduced, "{:?}", tier.cut);
        // Without a heartbeat's time, a knows that c wants its news.
        assert_eq!(tier.members_of(0).len(), if tier.cut == [(2, 0)] { 1 } else { 2 });
        tier.advance(2 * DEAD_AFTER);
        assert!(tier.instances[2].view().is_introduced);
    }
}

#[test]
fn a_new_member_asks_for_the_orders_before_the_records_that_introduce_it() {
    let mut tier = TestTier::new(&["a", "b"]);
    tier.orders[1].write(&[drain_order(endpoint(1), true)], tier.now.wall_ms).unwrap();
    tier.push_count(1, 5);
    tier.advance(DEAD_AFTER);
    tier.add_instance("c", 3);
    tier.instances[1].contact(addr(2), tier.now.at);
    let heartbeat = tier.instances[1].take_messages().remove(0).message;
    let receipt = Receipt { from: addr(1), clock_ahead_ms: 0, lacks_list: false };
    tier.instances[2].receive(heartbeat, receipt, tier.now);
    assert_eq!(tier.instances[2].take_messages()[0].message, Message::Query(MemberQuery::Orders));
}

#[test]
fn members_that_start_together_do_not_introduce_each_other() {
    let tier = TestTier::new(&["a", "b"]);
    assert_eq!(tier.members_of(0), [alive("b", 0)]);
    assert!(!tier.instances[0].view().is_introduced);
}

#[test]
fn lost_news_is_requested_once_after_the_next_heartbeat() {
    let mut tier = TestTier::new(&["a", "b"]);
    tier.push_count(0, 5);
    tier.deliver();
    tier.cut = vec![(0, 1)];
    tier.push_count(0, 6);
    tier.deliver();
    assert_eq!(tier.members_of(1), [alive("a", 5)]);
    tier.cut.clear();
    tier.advance(HEARTBEAT_INTERVAL * 3 / 2);
    assert_eq!(tier.members_of(1), [alive("a", 6)]);
    tier.now.at += HEARTBEAT_INTERVAL;
    tier.instances[0].send_heartbeat_if_due(tier.now);
    let sent = tier.instances[0].take_messages();
    assert!(
        matches!(sent[..], [AddressedMessage { message: Message::Heartbeat(_), .. }]),
        "{sent:?}"
    );
    let receipt = Receipt { from: addr(0), clock_ahead_ms: 0, lacks_list: false };
    for envelope in sent {
        tier.instances[1].receive(envelope.message, receipt, tier.now);
    }
    assert_eq!(tier.instances[1].take_messages(), [], "all is known");
}

#[test]
fn the_first_heartbeat_in_doubt_is_answered() {
    let mut tier = TestTier::new(&["a", "b"]);
    tier.cut = vec![(1, 0)];
    tier.advance(490 * MS);
    tier.cut.clear();
    tier.now.at += 10 * MS;
    assert!(tier.instances[0].table.is_in_doubt(tier.now.at));
    assert!(tier.instances[0].send_heartbeat_if_due(tier.now));
    tier.deliver();
    assert!(!tier.instances[0].table.is_in_doubt(tier.now.at));
}

#[test]
fn two_members_without_a_path_count_each_other_through_a_third() {
    let mut tier = TestTier::new(&["a", "b", "c"]);
    tier.cut = vec![(0, 1), (1, 0)];
    tier.advance(Duration::from_secs(5));
    tier.push_count(0, 5);
    tier.advance(Duration::from_secs(2));
    let indirect = ("a".to_owned(), MemberState::Indirect, 5);
    assert_eq!(tier.members_of(1), [indirect, alive("c", 0)]);
    tier.cut.clear();
    tier.advance(HEARTBEAT_INTERVAL * 2);
    assert_eq!(tier.members_of(1), [alive("a", 5), alive("c", 0)]);
}

#[test]
fn a_member_that_receives_nothing_is_deaf_and_its_connections_still_count() {
    let mut tier = TestTier::new(&["a", "b", "c"]);
    let is_deaf = |tier: &TestTier| tier.instances[1].view().members[0].is_deaf;
    tier.cut = vec![(1, 0)];
    tier.advance(Duration::from_secs(10));
    assert!(!is_deaf(&tier), "it receives c");
    tier.cut = vec![(1, 0), (2, 0)];
    for count in 1..=30 {
        tier.push_count(0, count);
        tier.advance(Duration::from_secs(1));
        // As the search for members does.
        tier.contact_all();
        if count > 6 {
            assert!(is_deaf(&tier));
            assert_eq!(tier.members_of(1)[0], ("a".into(), MemberState::Indirect, count.into()));
        }
    }
    tier.cut.clear();
    tier.advance(Duration::from_secs(2));
    assert!(!is_deaf(&tier));
    assert_eq!(tier.members_of(1)[0], alive("a", 30));
}

#[test]
fn all_members_detect_a_death_and_a_return_within_a_second_and_a_half() {
    for others in 1..4 {
        let names = ["a", "b", "c", "d"];
        let mut tier = TestTier::new(&names[..=others]);
        tier.advance(Duration::from_millis(690));
        let ports = 1..=u16::try_from(others).unwrap();
        tier.cut = ports.flat_map(|port| [(0, port), (port, 0)]).collect();
        tier.advance(Duration::from_millis(1500));
        for instance in 1..=others {
            assert_eq!(tier.members_of(instance)[0].1, MemberState::Lost, "{others} others");
        }
        tier.cut.clear();
        tier.advance(Duration::from_millis(1500));
        for instance in 1..=others {
            assert_eq!(tier.members_of(instance)[0].1, MemberState::Alive, "{others} others");
        }
    }
}

#[test]
fn the_latest_drain_order_wins_after_a_partition() {
    let mut tier = TestTier::new(&["a", "b", "c"]);
    tier.cut = vec![(0, 1), (1, 0), (0, 2), (2, 0)];
    let write = |tier: &mut TestTier, instance: usize, order: OrderEntry| {
        let now = tier.now;
        tier.orders[instance].write(&[order], now.wall_ms).unwrap();
        tier.instances[instance].change(now.at);
    };
    write(&mut tier, 0, drain_order(endpoint(1), true));
    tier.advance(Duration::from_secs(2));
    for (endpoint, on) in [(endpoint(1), false), (EndpointId(addr(9)), true)] {
        write(&mut tier, 1, drain_order(endpoint, on));
    }
    tier.cut.clear();
    tier.advance(Duration::from_secs(3));
    let drained = [EndpointId(addr(9))].into();
    for orders in &tier.orders {
        assert_eq!(orders.view().drained("emqx"), drained);
    }
}

const DAY_MS: u64 = 86_400_000;

/// A file that was saved so many days ago. Its drains, by the last byte of their endpoints, were
/// given (`true`) or revoked just before.
type File = (u64, &'static [(u8, bool)]);

impl TestTier {
    /// Starts an instance, which contacts nobody yet.
    fn start_with(&mut self, file: Option<File>) {
        let index = self.instances.len();
        self.add_instance(&format!("lb-{index}"), 1);
        let Some((days, drains)) = file else { return };
        let saved_ms = self.now.wall_ms - days * DAY_MS;
        let mut table = OrderTable::default();
        for (last, on) in drains {
            table.write(&drain_order(endpoint(*last), *on), saved_ms - 1000, "former").unwrap();
        }
        let freshness = Freshness::of_file(saved_ms, None, self.now.wall_ms);
        let stored = StoredOrders { orders: table.orders(), freshness, ..StoredOrders::default() };
        self.orders[index].restore(stored, self.now.wall_ms);
    }

    fn drained_at(&self, instance: usize) -> Vec<EndpointId> {
        self.orders[instance].view().drained("emqx").into_iter().collect()
    }
}

#[test]
fn old_files_apply_to_the_tier_unless_a_member_is_over_a_week_newer_in_any_order_of_starts() {
    const ONE: &[(u8, bool)] = &[(1, true)];
    const BOTH: &[(u8, bool)] = &[(1, true), (2, true)];
    let cases: [([Option<File>; 3], &[u8]); 6] = [
        ([Some((8, ONE)); 3], &[1]),
        ([Some((400, ONE)), None, None], &[1]),
        // The member that ran longest has another drain, and has revoked the first.
        ([Some((10, ONE)), Some((9, &[(1, false), (2, true)])), None], &[2]),
        // The running tier has revoked a drain, and forgotten that.
        ([Some((9, BOTH)), Some((0, ONE)), None], &[1]),
        ([Some((9, BOTH)), Some((9, BOTH)), Some((0, &[]))], &[]),
        // A cold standby starts together with a tier that was off for a while.
        ([Some((200, BOTH)), Some((8, ONE)), None], &[1]),
    ];
    for (files, expected) in cases {
        let expected: Vec<_> = expected.iter().copied().map(endpoint).collect();
        for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            for is_one_by_one in [false, true] {
                let mut tier = TestTier::new(&[]);
                for index in order {
                    tier.start_with(files[index]);
                    if is_one_by_one {
                        tier.contact_all();
                        tier.advance(2 * HEARTBEAT_INTERVAL);
                    }
                }
                tier.contact_all();
                tier.advance(4 * HEARTBEAT_INTERVAL);
                for instance in 0..3 {
                    assert_eq!(tier.drained_at(instance), expected, "{files:?} in {order:?}");
                }
            }
        }
    }
}

#[test]
fn an_old_file_gives_way_without_the_orders_that_its_instance_has_got_since_its_start() {
    let mut tier = TestTier::new(&[]);
    tier.start_with(Some((9, &[(1, true)])));
    tier.start_with(Some((0, &[])));
    tier.orders[0].write(&[drain_order(endpoint(2), true)], tier.now.wall_ms).unwrap();
    // A member of the last release would take whatever it is sent.
    let receipt = Receipt { from: addr(1), clock_ahead_ms: 0, lacks_list: false };
    tier.instances[0].receive(Message::Query(MemberQuery::Orders), receipt, tier.now);
    assert_eq!(tier.instances[0].take_messages(), []);
    tier.contact_all();
    tier.advance(2 * HEARTBEAT_INTERVAL);
    assert_eq!([tier.drained_at(0), tier.drained_at(1)], [[endpoint(2)]; 2]);
    assert!(tier.instances[0].take_events().contains(&ProtocolEvent::OrdersReplaced(addr(1))));
}

#[test]
fn two_instances_of_one_name_learn_of_each_other() {
    let mut tier = TestTier::new(&["a", "b", "a"]);
    tier.advance(Duration::from_secs(3));
    let duplicates = [0, 2].map(|instance| tier.instances[instance].view().duplicate);
    assert_eq!(duplicates, [Some(addr(2)), Some(addr(0))]);
    for (instance, other) in [(0, 2), (2, 0)] {
        let events = tier.instances[instance].take_events();
        let duplicate = |event: &&ProtocolEvent| matches!(event, ProtocolEvent::Duplicate(duplicate) if duplicate.addr == addr(other));
        assert_eq!(events.iter().filter(duplicate).count(), 1, "{events:?}");
        assert!(
            !events.contains(&ProtocolEvent::RestartWithGeneration),
            "they do not bid for ever"
        );
    }
    assert_eq!(tier.members_of(1).len(), 1, "one name is one member");
    for instance in [0, 2] {
        assert_eq!(tier.members_of(instance), [alive("b", 0)], "both hear the others");
    }
}

#[test]
fn a_restart_with_a_lower_generation_raises_it() {
    let mut tier = TestTier::new(&["a", "b"]);
    tier.advance(HEARTBEAT_INTERVAL);
    // The process ends and starts again, at another address, with a clock that was set back.
    tier.cut = vec![(1, 0), (0, 1), (1, 2), (2, 1)];
    tier.add_instance("b", 0);
    tier.instances[2].contact(addr(0), tier.now.at);
    tier.advance(Duration::from_secs(3));
    assert!(tier.instances[2].take_events().contains(&ProtocolEvent::RestartWithGeneration));
    tier.instances[2].contact(addr(0), tier.now.at);
    tier.deliver();
    tier.push_count(2, 4);
    tier.advance(HEARTBEAT_INTERVAL * 2);
    assert_eq!(tier.members_of(0), [alive("b", 4)]);
}

fn claiming(count: u32, number: u64) -> Vec<PoolReport> {
    let mut reports = reports(count);
    reports[0].facts.claims = vec![Claim { number, clients: 5, evens_member: true }];
    reports
}

#[test]
fn a_claim_is_answered_to_its_member_alone_with_the_present_counts() {
    let mut tier = TestTier::new(&["a", "b", "c"]);
    tier.push_count(1, 1);
    tier.instances[0].push(Push::Changes, claiming(0, 7), tier.now.at);
    tier.deliver();
    assert!(tier.instances[1].owes_answers());
    tier.instances[1].answer(&claiming(2, 8), tier.now.at);
    tier.deliver();
    assert!(!tier.instances[0].owes_answers(), "an answer is not answered");
    let of_b = |tier: &TestTier, instance: usize| {
        let peers = tier.instances[instance].view().peer_counts("emqx");
        let b = peers.iter().find(|peer| &*peer.id == "b").unwrap();
        (b.answered, b.counts.total())
    };
    assert_eq!([of_b(&tier, 0), of_b(&tier, 2)], [(7, 2), (0, 1)]);
    // The counts are back at those of the last push, which a no longer has.
    tier.push_count(1, 1);
    tier.deliver();
    assert_eq!([of_b(&tier, 0), of_b(&tier, 2)], [(7, 1), (0, 1)]);
}

#[test]
fn claims_are_pushed_at_once_and_again_until_they_end() {
    let mut tier = TestTier::new(&["a", "b"]);
    let (protocol, start) = (&mut tier.instances[0], tier.now.at);
    let mut pushed = Vec::new();
    for ms in 0..40 {
        let now = start + ms * MS;
        if ms == 1 {
            protocol.claim(now);
        }
        if let Some(push) = protocol.take_push(now) {
            protocol.push(
                push,
                if (1..6).contains(&ms) { claiming(0, 1) } else { reports(0) },
                now,
            );
            pushed.push(ms);
        }
    }
    assert_eq!(pushed, [0, 1, 3, 5, 7]);
}

#[test]
fn claims_in_two_pools_are_both_repeated_and_answered() {
    let mut tier = TestTier::new(&["a", "b"]);
    let two = |first: Vec<PoolReport>, mut second: Vec<PoolReport>| {
        "other".clone_into(&mut second[0].pool);
        [first, second].concat()
    };
    tier.instances[0].push(Push::Changes, two(claiming(0, 7), reports(0)), tier.now.at);
    tier.instances[0].take_messages();
    // That was lost. Only the other pool changes now.
    tier.instances[0].push(Push::Changes, two(claiming(0, 7), reports(2)), tier.now.at);
    tier.instances[0].push(Push::Changes, two(reports(0), claiming(2, 3)), tier.now.at);
    tier.deliver();
    tier.instances[1].answer(&two(reports(0), reports(0)), tier.now.at);
    tier.deliver();
    let view = tier.instances[0].view();
    assert_eq!(["emqx", "other"].map(|pool| view.peer_counts(pool)[0].answered), [7, 3]);
}

/// a and b lose each other. Returns what a gossips in answer to a record of b from before that, and
/// to one from after it.
fn gossip_after_loss(tier: &mut TestTier) -> [GossipedRecord; 2] {
    tier.push_count(0, 5);
    tier.deliver();
    tier.cut = vec![(0, 1), (1, 0)];
    [(); 2].map(|()| {
        let of_b = tier.instances[1].take_gossip(tier.now.at);
        tier.advance(2000 * MS);
        if let Some(of_b) = of_b {
            tier.instances[0].receive_gossip(of_b, tier.now.at);
        }
        tier.instances[0].take_gossip(tier.now.at).unwrap()
    })
}

#[test]
fn only_a_recent_record_from_after_its_loss_brings_a_member_back() {
    for (index, under_way_ms, is_back) in
        [(0, 0, false), (1, 0, true), (1, 9000, true), (1, 19_000, false)]
    {
        let mut tier = TestTier::new(&["a", "b"]);
        let record = gossip_after_loss(&mut tier)[index].clone();
        tier.advance(under_way_ms * MS);
        tier.instances[1].receive_gossip(record.clone(), tier.now.at);
        tier.advance(9000 * MS);
        let is_counted = tier.members_of(1) == [("a".to_owned(), MemberState::Indirect, 5)];
        assert_eq!(is_counted, is_back, "record {index} after {under_way_ms} ms");
        tier.instances[1].receive_gossip(record, tier.now.at);
        tier.advance(1500 * MS);
        assert_eq!(tier.members_of(1)[0].1, MemberState::Lost, "the same record renews nothing");
    }
}

#[test]
fn a_new_member_ignores_gossip_from_before_its_start() {
    let mut tier = TestTier::new(&["a", "b"]);
    let records = gossip_after_loss(&mut tier);
    tier.add_instance("b", 3);
    for record in records {
        tier.instances[2].receive_gossip(record, tier.now.at);
    }
    assert_eq!(tier.members_of(2), []);
}

#[test]
fn gossip_is_not_renewed_for_a_member_that_has_a_path_or_has_not_answered() {
    let mut tier = TestTier::new(&["a", "b"]);
    let [first, _] = [0, 1].map(|one| tier.instances[one].take_gossip(tier.now.at).unwrap());
    tier.instances[1].receive_gossip(first, tier.now.at);
    tier.advance(3000 * MS);
    assert_eq!(tier.instances[1].take_gossip(tier.now.at), None);
    gossip_after_loss(&mut tier);
    tier.advance(10_000 * MS);
    assert_eq!(tier.instances[0].take_gossip(tier.now.at), None);
}

/// In a failed upgrade, the old process's second name leaves before its first one has answered.
#[test]
fn a_member_that_has_only_got_the_record_also_gets_the_goodbye() {
    let mut tier = TestTier::new(&["a"]);
    tier.add_instance("a.old-00ff", 2);
    let (now, second) = (tier.now.at, &mut tier.instances[1]);
    second.push(Push::All, reports(7), now);
    second.introduce_to(addr(0), now);
    second.set_phase(MemberPhase::Gone, now + MS);
    second.push(Push::All, reports(7), now + MS);
    tier.deliver();
    let states: Vec<_> = tier.instances[0].view().members.iter().map(|one| one.state).collect();
    assert_eq!(states, [MemberState::Gone]);
}

//! Tests of the protocol between members: a few instances that exchange their messages directly.
#![expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]

use crate::endpoint::EndpointId;
use crate::fixtures::{endpoint, facts, order};
use crate::members::protocol::*;
use crate::members::view::{Member, MemberState};
use crate::orders::{EndpointOverride, OrderEntry};

const MS: Duration = Duration::from_millis(1);

/// Instances by address, on a network that can lose messages.
struct Room {
    now: Now,
    here: Vec<MemberProtocol>,
    orders: Vec<OrderBook>,
    /// Connections that lose everything: the sender's port and the receiver's.
    cut: Vec<(u16, u16)>,
}

fn addr(port: u16) -> SocketAddr {
    ([10, 0, 0, 1], port).into()
}

fn said(endpoint: EndpointId, on: bool) -> OrderEntry {
    order("emqx", endpoint, EndpointOverride::Drain, on)
}

fn holds(count: u32) -> Vec<PoolReport> {
    vec![PoolReport {
        pool: "emqx".to_owned(),
        fingerprint: 1,
        listeners: 0,
        facts: facts(1, count, &[]),
    }]
}

impl Room {
    fn new(names: &[&str]) -> Self {
        let at = Instant::now() + Duration::from_secs(100);
        let mut room = Self {
            now: Now { at, wall_ms: 1_800_000_000_000 },
            here: Vec::new(),
            orders: Vec::new(),
            cut: Vec::new(),
        };
        for name in names {
            room.enter(name, room.here.len() as u64 + 1);
        }
        room.greet_all();
        room
    }

    fn enter(&mut self, name: &str, generation: u64) {
        let port = u16::try_from(self.here.len()).unwrap();
        let own_record =
            OwnRecord::new(name.into(), "1".into(), addr(port), generation, self.now.at);
        let orders = OrderBook::new((*name).into(), Vec::new(), self.now.wall_ms);
        self.orders.push(orders.clone());
        self.here.push(MemberProtocol::new(own_record, orders, self.now.at));
    }

    fn greet_all(&mut self) {
        for protocol in &mut self.here {
            for port in 0..4 {
                protocol.greet(addr(port), self.now.at);
            }
        }
        self.talk();
    }

    /// Delivers messages until there are no more.
    fn talk(&mut self) {
        for _ in 0..20 {
            let mut said = Vec::new();
            for (port, protocol) in (0..).zip(&mut self.here) {
                said.extend(protocol.take_messages().into_iter().map(|message| (port, message)));
            }
            if said.is_empty() {
                return;
            }
            for (from, Envelope { words, to }) in said {
                let receipt = Receipt { from: addr(from), clock_ahead_ms: 0, lacks_list: false };
                for to in to.iter().map(SocketAddr::port) {
                    if !self.cut.contains(&(from, to))
                        && let Some(protocol) = self.here.get_mut(usize::from(to))
                    {
                        protocol.hear(words.clone(), receipt, self.now);
                    }
                }
            }
        }
        panic!("they do not stop talking");
    }

    fn pass(&mut self, span: Duration) {
        for _ in 0..span.as_millis() / 10 {
            self.now.at += 10 * MS;
            self.now.wall_ms += 10;
            for protocol in &mut self.here {
                protocol.send_heartbeat_if_due(self.now);
            }
            self.talk();
        }
    }

    fn say(&mut self, instance: usize, count: u32) {
        self.here[instance].push(Push::Changes, holds(count), self.now.at);
    }

    fn seen(&self, instance: usize) -> Vec<(String, MemberState, u64)> {
        let total = |member: &Member| {
            let pools = member.pools.values();
            pools.map(|held| held.record.facts.counts.total()).sum()
        };
        let view = self.here[instance].view();
        let members = view.members.iter();
        members.map(|member| (member.id.to_string(), member.state, total(member))).collect()
    }
}

fn alive(id: &str, count: u64) -> (String, MemberState, u64) {
    (id.to_owned(), MemberState::Alive, count)
}

#[test]
fn who_was_found_is_known_after_a_word_each_and_asked_for_what_it_holds() {
    let mut room = Room::new(&["a", "b"]);
    room.say(0, 5);
    room.talk();
    room.enter("c", 3);
    room.here[2].greet(addr(1), room.now.at);
    room.talk();
    // b named a as well, and each of them was queried.
    assert_eq!(room.seen(2), [alive("a", 5), alive("b", 0)]);
    room.pass(2 * BEAT);
    assert_eq!(room.seen(0), [alive("b", 0), alive("c", 0)]);
}

#[test]
fn lost_news_are_asked_for_with_the_next_beat_and_nothing_is_asked_twice() {
    let mut room = Room::new(&["a", "b"]);
    room.say(0, 5);
    room.talk();
    room.cut = vec![(0, 1)];
    room.say(0, 6);
    room.talk();
    assert_eq!(room.seen(1), [alive("a", 5)]);
    room.cut.clear();
    room.pass(BEAT * 3 / 2);
    assert_eq!(room.seen(1), [alive("a", 6)]);
    room.now.at += BEAT;
    room.here[0].send_heartbeat_if_due(room.now);
    let beat = room.here[0].take_messages();
    assert!(matches!(beat[..], [Envelope { words: Message::Beat(_), .. }]), "{beat:?}");
    let receipt = Receipt { from: addr(0), clock_ahead_ms: 0, lacks_list: false };
    for message in beat {
        room.here[1].hear(message.words, receipt, room.now);
    }
    assert_eq!(room.here[1].take_messages(), [], "all is known");
}

#[test]
fn the_first_heartbeat_in_doubt_is_answered() {
    let mut room = Room::new(&["a", "b"]);
    room.cut = vec![(1, 0)];
    room.pass(490 * MS);
    room.cut.clear();
    room.now.at += 10 * MS;
    assert!(room.here[0].table.is_in_doubt(room.now.at));
    assert!(room.here[0].send_heartbeat_if_due(room.now));
    room.talk();
    assert!(!room.here[0].table.is_in_doubt(room.now.at));
}

#[test]
fn two_that_do_not_hear_each_other_count_each_other_by_the_third() {
    let mut room = Room::new(&["a", "b", "c"]);
    room.cut = vec![(0, 1), (1, 0)];
    room.pass(Duration::from_secs(5));
    room.say(0, 5);
    room.pass(Duration::from_secs(2));
    let indirect = ("a".to_owned(), MemberState::Indirect, 5);
    assert_eq!(room.seen(1), [indirect, alive("c", 0)]);
    room.cut.clear();
    room.pass(BEAT * 2);
    assert_eq!(room.seen(1), [alive("a", 5), alive("c", 0)]);
}

#[test]
fn a_death_is_seen_by_all_within_a_second_and_a_half_and_a_heal_by_itself() {
    for others in 1..4 {
        let names = ["a", "b", "c", "d"];
        let mut room = Room::new(&names[..=others]);
        room.pass(Duration::from_millis(690));
        let ports = 1..=u16::try_from(others).unwrap();
        room.cut = ports.flat_map(|port| [(0, port), (port, 0)]).collect();
        room.pass(Duration::from_millis(1500));
        for instance in 1..=others {
            assert_eq!(room.seen(instance)[0].1, MemberState::Lost, "{others} others");
        }
        room.cut.clear();
        room.pass(Duration::from_millis(1500));
        for instance in 1..=others {
            assert_eq!(room.seen(instance)[0].1, MemberState::Alive, "{others} others");
        }
    }
}

#[test]
fn drains_agree_after_a_cut_whoever_spoke_last() {
    let mut room = Room::new(&["a", "b", "c"]);
    room.cut = vec![(0, 1), (1, 0), (0, 2), (2, 0)];
    let write = |room: &mut Room, instance: usize, order: OrderEntry| {
        let now = room.now;
        room.orders[instance].write(&[order], now.wall_ms).unwrap();
        room.here[instance].change(now.at);
    };
    write(&mut room, 0, said(endpoint(1), true));
    room.pass(Duration::from_secs(2));
    for (endpoint, on) in [(endpoint(1), false), (EndpointId(addr(9)), true)] {
        write(&mut room, 1, said(endpoint, on));
    }
    room.cut.clear();
    room.pass(Duration::from_secs(3));
    let drained = [EndpointId(addr(9))].into();
    for orders in &room.orders {
        assert_eq!(orders.view().drained("emqx"), drained);
    }
}

#[test]
fn two_instances_of_one_name_learn_of_each_other() {
    let mut room = Room::new(&["a", "b", "a"]);
    room.pass(Duration::from_secs(3));
    let duplicates = [0, 2].map(|instance| room.here[instance].view().duplicate);
    assert_eq!(duplicates, [Some(addr(2)), Some(addr(0))]);
    for (instance, other) in [(0, 2), (2, 0)] {
        let notes = room.here[instance].take_notes();
        let duplicate = |note: &&Note| matches!(note, Note::Duplicate(duplicate) if duplicate.addr == addr(other));
        assert_eq!(notes.iter().filter(duplicate).count(), 1, "{notes:?}");
        assert!(!notes.contains(&Note::RestartWithGeneration), "they do not bid for ever");
    }
    assert_eq!(room.seen(1).len(), 1, "one name is one member");
    for instance in [0, 2] {
        assert_eq!(room.seen(instance), [alive("b", 0)], "both hear the others");
    }
}

#[test]
fn a_start_with_an_earlier_number_outbids_its_former_self() {
    let mut room = Room::new(&["a", "b"]);
    room.pass(BEAT);
    // The process ends and starts again, at another address, with a clock that was set back.
    room.cut = vec![(1, 0), (0, 1), (1, 2), (2, 1)];
    room.enter("b", 0);
    room.here[2].greet(addr(0), room.now.at);
    room.pass(Duration::from_secs(3));
    assert!(room.here[2].take_notes().contains(&Note::RestartWithGeneration));
    room.here[2].greet(addr(0), room.now.at);
    room.talk();
    room.say(2, 4);
    room.pass(BEAT * 2);
    assert_eq!(room.seen(0), [alive("b", 4)]);
}

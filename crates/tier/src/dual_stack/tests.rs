//! Tests of names with both families.

use super::*;
use crate::fixtures;
use crate::members::peer::{PoolFacts, ReportedHealth};
use crate::members::view::MemberState;
use crate::orders::EndpointOverride;
use crate::orders::book::OrderBook;
use std::borrow::Cow;
use std::time::Instant;

fn v4(last: u8) -> EndpointId {
    EndpointId(([10, 0, 0, last], 1883).into())
}

fn v6(last: u16) -> EndpointId {
    EndpointId(([0xfd00, 0, 0, 0, 0, 0, 0, last], 1883).into())
}

fn select(found: &[(&str, EndpointId)], states: &[(EndpointId, EndpointState)]) -> FamilySelection {
    let named = |(name, id): &(&str, _)| Target { name: (*name).to_owned(), ..Target::plain(*id) };
    let view =
        |(id, state): &(_, _)| EndpointSnapshot::new(Target::plain(*id), *state, Instant::now());
    let snapshot =
        PoolSnapshot { endpoints: states.iter().map(view).collect(), ..PoolSnapshot::default() };
    FamilySelection::of(&found.iter().map(named).collect::<Vec<_>>(), &snapshot)
}

fn ids(selection: &FamilySelection) -> Vec<EndpointId> {
    selection.targets.iter().map(|target| target.id).collect()
}

fn aliases() -> Aliases {
    select(&[("a", v4(1)), ("a", v6(1))], &[]).aliases
}

#[test]
fn the_addresses_of_one_host_and_port_are_one_endpoint() {
    let other_port = EndpointId((v6(1).addr().ip(), 1884).into());
    let found = [
        ("a", v4(1)),
        ("b", v4(2)),
        ("", v4(3)),
        ("a", v6(1)),
        ("a", other_port),
        ("a", v6(2)),
        ("", v6(3)),
        ("c", v6(4)),
    ];
    let selection = select(&found, &[(v4(1), EndpointState::Down)]);
    assert_eq!(ids(&selection), [v4(1), v4(2), v4(3), other_port, v6(3), v6(4)]);
    assert_eq!(selection.aliases.of(v4(1)), [v6(1), v6(2)]);
    assert_eq!([v6(2), v6(3)].map(|id| selection.aliases.broker(id)), [v4(1), v6(3)]);
}

#[test]
fn a_name_with_many_addresses_uses_ipv6_only_while_ipv4_does_not_work() {
    use EndpointState::{Down, Draining, Unproven, Up, Vanished};
    let all = [v4(1), v4(2), v6(1), v6(2)];
    for (states, uses_ipv6) in [
        (&[][..], false),
        (&[Down, Unproven], false),
        (&[Down, Up], false),
        (&[Draining, Draining], false),
        (&[Down, Down], true),
        (&[Down, Up, Up, Up], true),
        (&[Down, Up, Down, Up], false),
        (&[Up, Up, Up, Up], false),
        (&[Down, Up, Vanished, Vanished], false),
    ] {
        let states: Vec<_> = all.into_iter().zip(states.iter().copied()).collect();
        let selection = select(&all.map(|id| ("all", id)), &states);
        assert_eq!(selection.uses_ipv6["all"], uses_ipv6, "{states:?}");
        let (used, unused) = all.split_at(if uses_ipv6 { 4 } else { 2 });
        assert_eq!(ids(&selection), used);
        assert!(selection.aliases.unused().iter().eq(unused));
    }
}

#[test]
fn an_order_on_either_address_applies_to_the_broker_and_the_later_one_wins() {
    let book = OrderBook::new("a".into(), Vec::new(), 0);
    for (address, action) in [
        (v6(1), EndpointOverride::Drain),
        (v6(1), EndpointOverride::Weight(2)),
        (v4(1), EndpointOverride::Weight(3)),
        (v4(1), EndpointOverride::Max(4)),
        (v6(1), EndpointOverride::Max(5)),
    ] {
        book.write(&[fixtures::order("emqx", address, action, true)], 0).unwrap();
    }
    let orders = book.view();
    let folded = aliases().fold_orders(&orders, "emqx");
    assert!(folded.drained("emqx").contains(&v4(1)));
    let set = folded.overrides("emqx")[&v4(1)];
    assert_eq!((set.weight, set.max_connections), (Some(3), Some(5)));
    assert!(matches!(aliases().fold_orders(&orders, "other"), Cow::Borrowed(_)));
}

#[test]
fn a_member_that_counts_each_address_adds_up_to_one_count_and_one_verdict() {
    let facts = |counts: &[(EndpointId, u32)], down: &[EndpointId]| PoolFacts {
        counts: counts.iter().copied().collect(),
        reported_health: down.iter().map(|id| (*id, ReportedHealth::Down)).collect(),
        ..PoolFacts::default()
    };
    let both = [(v4(1), 3), (v4(2), 5), (v6(1), 4)];
    let one = [(v4(1), 7), (v4(2), 5)];
    for (sent, expected) in [
        (facts(&both, &[v4(1)]), facts(&one, &[])),
        (facts(&both, &[v4(1), v6(1)]), facts(&one, &[v4(1)])),
        (facts(&[(v4(2), 5), (v6(1), 7)], &[]), facts(&one, &[])),
    ] {
        let view = fixtures::tier(vec![("a", MemberState::Alive, sent)], Instant::now());
        let folded = aliases().fold_view(&view, "emqx");
        assert_eq!(folded.records("emqx").next().unwrap().1.record.facts, expected);
        assert!(matches!(aliases().fold_view(&folded, "emqx"), Cow::Borrowed(_)));
    }
}

//! Strict affinity, and a name whose addresses change.

use super::*;

/// Two brokers with a name each. The tests change the addresses of `a`.
fn sticky_pool() -> Fixture {
    let mut fixture = Fixture::up(0);
    fixture.state.settings.is_affinity_strict = true;
    answer(&mut fixture, &[("b", 1), ("a", 5)]);
    fixture
}

fn answer(fixture: &mut Fixture, records: &[(&str, u8)]) {
    let targets = records
        .iter()
        .map(|(name, last)| Target { name: (*name).into(), ..Target::plain(id(*last)) });
    fixture.apply(PoolEvent::Resolved(targets.collect()));
    for (_, last) in records {
        fixture.probe(*last, ProbeResult::Up(Duration::from_millis(1)));
    }
}

/// The endpoints that get clients, without `b`. Each has `true` if it is hashed as the name `a`.
fn in_use(fixture: &Fixture) -> Vec<(EndpointId, bool)> {
    let name = BrokerName::new("a", id(1).addr().port());
    let names = fixture.state.snapshot().broker_names();
    let mut listings = fixture.state.listings();
    assert!(listings.iter().all(|listing| listing.name == names.get(&listing.id).copied()));
    listings.retain(|listing| listing.id != id(1) && listing.eligibility == Eligibility::Open);
    listings.iter().map(|listing| (listing.id, listing.name == Some(name))).collect()
}

#[test]
fn a_name_with_a_second_address_stays_one_broker_at_its_older_address() {
    let mut fixture = sticky_pool();
    for (addresses, expected) in [([3, 5], 5), ([2, 3], 3), ([8, 7], 7)] {
        answer(&mut fixture, &[("b", 1), ("a", addresses[0]), ("a", addresses[1])]);
        assert_eq!(in_use(&fixture), [(id(expected), true)], "{addresses:?}");
    }
    answer(&mut fixture, &[("b", 1), ("a", 8)]);
    assert_eq!(in_use(&fixture), [(id(8), true)]);
}

#[test]
fn the_second_address_gets_the_clients_while_the_first_is_down_or_drained() {
    let mut fixture = sticky_pool();
    answer(&mut fixture, &[("b", 1), ("a", 5), ("a", 6)]);
    fixture.apply(PoolEvent::Drain(id(5), true));
    assert_eq!(in_use(&fixture), [(id(6), true)]);
    fixture.apply(PoolEvent::Drain(id(5), false));
    assert_eq!(in_use(&fixture), [(id(5), true)]);
    fixture.down(5);
    assert_eq!(in_use(&fixture), [(id(6), true)]);
}

#[test]
fn a_name_is_a_list_of_brokers_if_it_has_had_three_addresses_or_is_the_whole_pool() {
    let two_brokers = [(id(5), false), (id(6), false)];
    let mut fixture = sticky_pool();
    answer(&mut fixture, &[("b", 1), ("a", 5), ("a", 6), ("a", 7)]);
    answer(&mut fixture, &[("b", 1), ("a", 5), ("a", 6)]);
    assert_eq!(in_use(&fixture), two_brokers);

    let mut fixture = sticky_pool();
    answer(&mut fixture, &[("a", 5), ("a", 6)]);
    assert_eq!(in_use(&fixture), two_brokers);
}

#[test]
fn without_strict_affinity_each_address_is_a_broker() {
    let mut fixture = sticky_pool();
    fixture.state.settings.is_affinity_strict = false;
    answer(&mut fixture, &[("b", 1), ("a", 5), ("a", 6)]);
    assert_eq!(fixture.eligibilities(), [Eligibility::Open; 3]);
}

#[test]
fn a_list_of_brokers_stays_one_through_a_restart_until_its_name_is_removed() {
    let mut fixture = sticky_pool();
    answer(&mut fixture, &[("b", 1)]);
    answer(&mut fixture, &[("b", 1), ("a", 5), ("a", 6)]);
    answer(&mut fixture, &[("b", 1), ("a", 5)]);
    answer(&mut fixture, &[("b", 1), ("a", 5), ("a", 7)]);
    assert_eq!(in_use(&fixture), [(id(5), false), (id(7), false)]);

    answer(&mut fixture, &[("b", 1)]);
    for (old, new) in [(5, 6), (6, 7)] {
        answer(&mut fixture, &[("b", 1), ("a", old)]);
        answer(&mut fixture, &[("b", 1), ("a", old), ("a", new)]);
        assert_eq!(in_use(&fixture), [(id(old), true)], "each replacement is one broker");
    }
}

#[test]
fn a_backup_does_not_make_the_only_main_name_one_broker() {
    let mut fixture = sticky_pool();
    let backup = Target { priority: 1, ..Target::plain(id(1)) };
    let main = [5, 6].map(|last| Target { name: "a".into(), ..Target::plain(id(last)) });
    fixture.apply(PoolEvent::Resolved([backup].into_iter().chain(main).collect()));
    assert!(fixture.state.snapshot().listed().all(|view| !view.is_spare_address));
}

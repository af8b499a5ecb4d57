//! Tests of the orders.

use super::*;
use crate::fixtures;
use proptest::prelude::*;

const HOUR: Duration = Duration::from_secs(3600);

fn drain(last: usize, on: bool) -> OrderEntry {
    entry(EndpointOverride::Drain, last, on)
}

fn entry(action: EndpointOverride, last: usize, on: bool) -> OrderEntry {
    let port = u16::try_from(last).unwrap();
    fixtures::order("emqx", EndpointId(([10, 0, 0, 1], port).into()), action, on)
}

fn ban(network: &str, is_automatic: bool, lasts: Option<Duration>) -> OrderEntry {
    OrderEntry {
        subject: OrderSubject::Ban { network: network.parse().unwrap(), is_automatic },
        on: true,
        lasts,
        reason: String::new(),
    }
}

fn order(subject: u8, stamp_ms: u64, by: u8, on: bool) -> Order {
    Order {
        kind: DRAIN,
        subject: format!("10.0.0.{subject}:1883 emqx"),
        word: OrderContent {
            stamp_ms,
            by: by.to_string(),
            on,
            until_ms: None,
            reason: String::new(),
            value: 0,
        },
    }
}

fn count(table: &OrderTable, wall_ms: u64) -> usize {
    table.of_endpoints(wall_ms).len()
}

#[test]
fn a_new_order_wins_over_a_stamp_from_the_future() {
    let mut table = OrderTable::default();
    assert!(table.merge(order(1, 90_000, 2, true), 1000));
    let order = table.write(&drain(1883, false), 1000, "a").unwrap();
    assert_eq!(order.word.stamp_ms, 90_001);
    assert_eq!(count(&table, 1000), 0);
    assert!(!table.merge(self::order(1, 90_000, 2, true), 1000));
}

#[test]
fn a_drain_with_an_end_ends_by_itself_and_is_forgotten_after_a_week() {
    let mut table = OrderTable::default();
    let for_an_hour = OrderEntry { lasts: Some(HOUR), reason: "é".repeat(80), ..drain(1, true) };
    let order = table.write(&for_an_hour, 1000, "a").unwrap();
    assert_eq!(order.word.reason.len(), REASON_BYTES_MAX);
    let end_ms = 3_601_000;
    assert_eq!([count(&table, end_ms - 1), count(&table, end_ms)], [1, 0]);
    assert!(!table.forget(end_ms + RETENTION_MS));
    assert!(table.forget(end_ms + RETENTION_MS + 1));
    assert!(!table.merge(order, end_ms + RETENTION_MS + 1), "and stays forgotten");
}

#[test]
fn revoked_orders_do_not_count_towards_the_limit_of_active_ones() {
    let mut table = OrderTable::default();
    for round in 0..6 {
        for last in 1..=ACTIVE_MAX {
            let last = round * ACTIVE_MAX + last;
            assert!(table.write(&drain(last, true), 1, "a").is_ok(), "{last}");
        }
        assert_eq!(table.write(&drain(9999, true), 1, "a"), Err(OrderLimitError(ACTIVE_MAX)));
        assert!(table.write(&drain(round * ACTIVE_MAX + 1, true), 1, "a").is_ok());
        for last in 1..=ACTIVE_MAX {
            let back = drain(round * ACTIVE_MAX + last, false);
            assert!(table.write(&back, 1, "a").is_ok());
        }
    }
    assert_eq!((count(&table, 1), table.contents.len()), (0, STORED_MAX));
}

#[test]
fn weight_and_limit_of_an_endpoint_stand_beside_its_drain() {
    let mut table = OrderTable::default();
    for action in [
        EndpointOverride::Drain,
        EndpointOverride::Weight(5),
        EndpointOverride::Max(100),
        EndpointOverride::Weight(7),
    ] {
        table.write(&entry(action, 1, true), 1, "a").unwrap();
    }
    let orders: Vec<_> = table.of_endpoints(1).iter().map(|order| order.action).collect();
    let weight = EndpointOverride::Weight(7);
    assert_eq!(orders, [EndpointOverride::Drain, weight, EndpointOverride::Max(100)]);
    let back = entry(EndpointOverride::Weight(1), 1, false);
    table.write(&back, 1, "a").unwrap();
    assert_eq!(count(&table, 1), 2);
}

#[test]
fn orders_that_only_a_later_release_understands_are_kept() {
    let mut table = OrderTable::default();
    let later = Order { kind: 9, subject: "?".into(), ..order(1, 5, 1, true) };
    assert!(table.merge(later.clone(), 5));
    assert_eq!((table.orders(), count(&table, 5)), (vec![later], 0));
}

#[test]
fn bans_are_keyed_by_their_canonical_network_and_keep_their_kind() {
    let mut table = OrderTable::default();
    let one = table.write(&ban("10.1.2.3/24", false, None), 1, "a").unwrap();
    let other = table.write(&ban("10.1.2.0/24", false, None), 1, "b").unwrap();
    assert_eq!([&*one.subject, &*other.subject], ["10.1.2.0/24"; 2]);
    let single = table.write(&ban("10.1.2.3", true, Some(HOUR)), 1, "a");
    assert_eq!(single.unwrap().subject, "10.1.2.3");
    let bans = table.bans(1);
    let bans: Vec<_> = bans.iter().map(|ban| (ban.network.to_string(), ban.is_automatic)).collect();
    assert_eq!(bans, [("10.1.2.0/24".into(), false), ("10.1.2.3".into(), true)]);
    assert_eq!(table.bans(3_600_001).len(), 1, "it ends by itself");
    assert_eq!(count(&table, 1), 0);
}

#[test]
fn bans_displace_no_order_of_an_operator() {
    let mut table = OrderTable::default();
    for last in 1..=ACTIVE_MAX {
        table.write(&drain(last, true), 1, "a").unwrap();
    }
    let address = |host: usize| format!("10.0.{}.{}", host / 256, host % 256);
    for host in 0..BANS_MAX {
        let forever = ban(&address(host), false, None);
        table.write(&forever, 2, "a").unwrap();
    }
    for host in 0..2 * BANS_MAX {
        let automatic = ban(&address(host), true, Some(HOUR));
        table.write(&automatic, 3, "a").unwrap();
    }
    let one_more = table.write(&ban("::1", false, None), 4, "a");
    assert_eq!(one_more, Err(OrderLimitError(BANS_MAX)));
    let automatic = |ban: &Ban| ban.is_automatic;
    let (automatic, by_operators): (Vec<_>, Vec<_>) =
        table.bans(4).into_iter().partition(automatic);
    assert_eq!(automatic.len(), BANS_MAX);
    assert_eq!(by_operators.len(), BANS_MAX);
    assert_eq!(count(&table, 4), ACTIVE_MAX);
}

#[test]
fn expired_bans_do_not_displace_a_permanent_one() {
    let mut table = OrderTable::default();
    table.write(&ban("10.0.0.0/8", false, None), 1, "a").unwrap();
    for host in 0..3 * BANS_MAX {
        let brief = ban(&format!("::{host:x}"), false, Some(Duration::from_millis(9)));
        table.write(&brief, 10 * host as u64, "a").unwrap();
    }
    let bans = table.bans(u64::MAX);
    assert_eq!(bans.len(), 1);
}

#[test]
fn of_too_many_automatic_bans_every_member_keeps_those_that_end_last() {
    let mut orders = Vec::new();
    for (member, by) in ["a", "b"].into_iter().enumerate() {
        let mut table = OrderTable::default();
        for host in 0..BANS_MAX {
            let lasts = Duration::from_secs(60 + 2 * host as u64 + member as u64);
            let ban = ban(&format!("2001:db8:{member}::{host:x}"), true, Some(lasts));
            orders.push(table.write(&ban, 1, by).unwrap());
        }
    }
    let merged = |orders: &[Order]| {
        let mut table = OrderTable::default();
        for order in orders {
            table.merge(order.clone(), 1);
        }
        table
    };
    let mut table = merged(&orders);
    let ends = table.bans(1).into_iter().filter_map(|ban| ban.word.until_ms);
    assert_eq!(ends.min(), Some(1 + 1000 * (60 + BANS_MAX as u64)));
    assert_eq!(table.bans(1).len(), BANS_MAX);
    fastrand::Rng::with_seed(1).shuffle(&mut orders);
    assert_eq!(merged(&orders).digest(), table.digest());
    let changes = orders.into_iter().filter(|order| table.merge(order.clone(), 1));
    assert_eq!(changes.count(), 0, "what gave way does not come back");
}

#[test]
fn an_automatic_ban_is_forgotten_an_hour_after_its_end_even_if_it_was_revoked() {
    const HOUR_MS: u64 = AUTO_BAN_RETENTION_MS;
    let mut table = OrderTable::default();
    let day = ban("10.0.0.1", true, Some(24 * HOUR));
    let written = table.write(&day, 0, "a").unwrap();
    let back = OrderEntry { on: false, lasts: None, ..day };
    table.write(&back, HOUR_MS, "a").unwrap();
    assert!(!table.forget(25 * HOUR_MS));
    let was_off = table.merge(written.clone(), 23 * HOUR_MS);
    assert!(!was_off, "a member that was off for long still has it");
    assert!(table.forget(25 * HOUR_MS + 1));
    assert!(!table.merge(written, 25 * HOUR_MS + 1));
    assert_eq!(table, OrderTable::default());
}

/// Gives and revokes so many other orders that the table has no room for earlier revoked ones.
fn crowd(table: &mut OrderTable, other: impl Fn(usize) -> OrderEntry, quota: usize) {
    for index in 2..quota + 12 {
        let given = OrderEntry { lasts: Some(2 * HOUR), ..other(index) };
        table.write(&given, 9000, "a").unwrap();
        table.write(&OrderEntry { on: false, ..given }, 9000, "a").unwrap();
    }
}

fn send_all(from: &OrderTable, to: &mut OrderTable) {
    for order in from.orders() {
        to.merge(order, 10_000);
    }
}

#[test]
fn a_lifted_order_stays_lifted_after_it_has_left_the_table() {
    type Given = fn(usize) -> OrderEntry;
    let kinds: [(Given, usize); 4] = [
        (|host| ban(&format!("::{host:x}"), false, None), 2 * BANS_MAX),
        (|host| ban(&format!("::{host:x}"), true, Some(HOUR)), BANS_MAX),
        (|last| drain(last, true), STORED_MAX),
        (|last| entry(EndpointOverride::Weight(5), last, true), STORED_MAX),
    ];
    for (given, quota) in kinds {
        let mut running = OrderTable::default();
        let stale = running.write(&given(0), 1000, "a").unwrap();
        let mut stopped = running.clone();
        let unseen = stopped.write(&given(1), 1001, "b").unwrap();
        running.write(&OrderEntry { on: false, ..given(0) }, 2000, "a").unwrap();
        crowd(&mut running, given, quota);
        assert!(running.orders().iter().all(|order| order.subject != stale.subject));

        send_all(&stopped, &mut running);
        send_all(&running, &mut stopped);
        let active = running.orders().into_iter().filter(|order| order.word.is_active(10_000));
        assert_eq!(active.collect::<Vec<_>>(), [unseen], "an order of the same age is not lost");
        assert_eq!(running.digest(), stopped.digest());
        assert_eq!(running.contents.len(), quota + 1);

        let word = OrderContent { stamp_ms: 2001, ..stale.word.clone() };
        let again = Order { word, ..stale };
        running.merge(again.clone(), 10_000);
        assert!(running.orders().contains(&again), "it was given again after the lifting");
    }
}

#[test]
fn a_ban_that_was_shortened_does_not_return_after_it_has_left_the_table() {
    let mut table = OrderTable::default();
    let for_ever = table.write(&ban("::", false, None), 1, "a").unwrap();
    for host in 0..=2 * BANS_MAX {
        let brief = ban(&format!("::{host:x}"), false, Some(Duration::from_millis(9)));
        table.write(&brief, 10 + 10 * host as u64, "a").unwrap();
    }
    table.merge(for_ever, 100_000);
    assert_eq!(table.bans(100_000), []);
}

proptest! {
    #[test]
    fn the_order_of_merging_does_not_matter(
        inputs in proptest::collection::vec((0u8..3, 0u64..5, 0u8..3, any::<bool>()), 0..12),
        seed in any::<u64>(),
    ) {
        let mut orders: Vec<_> = inputs
            .into_iter()
            .map(|(subject, stamp_ms, by, on)| order(subject, stamp_ms, by, on))
            .collect();
        let merged = |orders: &[Order]| {
            let mut table = OrderTable::default();
            for order in orders {
                table.merge(order.clone(), 5);
            }
            (table.digest(), table)
        };
        let one = merged(&orders);
        fastrand::Rng::with_seed(seed).shuffle(&mut orders);
        prop_assert_eq!(one, merged(&orders));
    }
}

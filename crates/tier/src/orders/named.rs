//! Drains that follow a broker's own name to a new address.
//!
//! Such a drain is an ordinary one of an address, with a hash of the name as its value.
//!
//! Each member applies the drain to the addresses that it has for the name. When it sees that
//! address change, it also moves the order. Members whose name servers disagree see no change, so
//! they do not move it back and forth.
//!
//! While a name has two addresses, a new drain by that name is refused as ambiguous. If the name
//! leaves DNS and another broker gets its address, a drain of that other broker replaces the first.

use super::book::OrdersView;
use super::resolve::{Decision, OrderRequest};
use super::{EndpointOrder, EndpointOverride, OrderEntry, OrderSubject};
use crate::dual_stack::Aliases;
use crate::endpoint::{BrokerName, EndpointId};
use crate::health::snapshot::PoolSnapshot;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What a drain stores of a [`BrokerName`]. Never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NameTag(pub(super) u32);

impl NameTag {
    /// The tag that the broker at `endpoint` would have with this name.
    pub fn new(name: &str, endpoint: EndpointId) -> Self {
        BrokerName::new(name, endpoint.addr().port()).into()
    }
}

impl From<BrokerName> for NameTag {
    fn from(BrokerName(hash): BrokerName) -> Self {
        Self(((hash >> 32) as u32).max(1))
    }
}

impl EndpointOrder {
    /// The name by which this drain was given.
    pub fn name(&self) -> Option<NameTag> {
        (self.action == EndpointOverride::Drain && self.word.value != 0)
            .then_some(NameTag(self.word.value))
    }

    /// The text of [`Self::name`], if a broker of the pool has that name.
    pub fn name_in(&self, pool: &PoolSnapshot) -> Option<String> {
        let name = self.name()?;
        let named = pool
            .endpoints
            .iter()
            .find(|view| NameTag::new(&view.target.name, view.id()) == name)?;
        Some(named.target.name.clone())
    }

    /// Whether this is a drain by name whose address now belongs to another name.
    fn is_displaced(&self, pool: &PoolSnapshot) -> bool {
        let Some(name) = self.name().filter(|_| self.pool == pool.pool) else {
            return false;
        };
        let mut named = pool.listed().filter(|view| !view.target.name.is_empty());
        named.any(|view| {
            view.id() == self.endpoint && NameTag::new(&view.target.name, view.id()) != name
        })
    }

    fn moved(&self, endpoint: EndpointId, name: NameTag, wall_ms: u64) -> OrderEntry {
        OrderEntry {
            subject: OrderSubject::NamedDrain { pool: self.pool.clone(), endpoint, name },
            on: true,
            lasts: self
                .word
                .until_ms
                .map(|until_ms| Duration::from_millis(until_ms.saturating_sub(wall_ms))),
            reason: self.word.reason.clone(),
        }
    }

    fn revocation(&self) -> OrderEntry {
        let Self { pool, endpoint, action, .. } = self.clone();
        OrderEntry {
            subject: OrderSubject::Endpoint { pool, endpoint, action },
            on: false,
            lasts: None,
            reason: String::new(),
        }
    }
}

impl OrdersView {
    /// Whether a drain of the pool was given by name.
    pub fn has_named(&self, pool: &str) -> bool {
        self.of_pool(pool).any(|order| order.name().is_some())
    }

    fn named(&self, pool: &str, name: NameTag) -> impl Iterator<Item = &EndpointOrder> {
        self.of_pool(pool).filter(move |order| order.name() == Some(name))
    }

    /// The listed addresses of the brokers that have a name of their own. A drain by name shows
    /// that the name is one broker, so it keeps further addresses, unless they are the whole pool.
    pub fn broker_names(&self, pool: &PoolSnapshot) -> BTreeMap<EndpointId, BrokerName> {
        let mut names = pool.broker_names();
        for view in pool.listed() {
            let name = BrokerName::new(&view.target.name, view.id().addr().port());
            if self.named(&pool.pool, name.into()).next().is_some()
                && pool.listed().any(|other| other.target.name != view.target.name)
            {
                names.insert(view.id(), name);
            }
        }
        names
    }

    /// The drains that apply nowhere: their name has no address, and another name has got its last
    /// one. They apply again when their name returns, unless they are revoked.
    pub fn waiting_for_name(&self, pool: &PoolSnapshot) -> impl Iterator<Item = &EndpointOrder> {
        let listed: Vec<_> = self.broker_names(pool).into_values().map(NameTag::from).collect();
        self.of_pool(&pool.pool).filter(move |order| {
            order.is_displaced(pool) && order.name().is_some_and(|name| !listed.contains(&name))
        })
    }

    /// The orders, with the drains of names at the addresses that these have in the pool. That
    /// includes a former one with connections.
    pub fn follow_names(&self, pool: &PoolSnapshot) -> Cow<'_, Self> {
        let mut followed = Cow::Borrowed(self);
        if !self.has_named(&pool.pool) {
            return followed;
        }
        followed.to_mut().of_endpoints.retain(|order| !order.is_displaced(pool));
        for name in self.broker_names(pool).into_values().map(NameTag::from) {
            let Some(drain) = self.named(&pool.pool, name).next() else { continue };
            let orders = &mut followed.to_mut().of_endpoints;
            orders.retain(|order| order.pool != pool.pool || order.name() != Some(name));
            let views = pool
                .endpoints
                .iter()
                .filter(|view| NameTag::new(&view.target.name, view.id()) == name);
            orders.extend(views.map(|view| EndpointOrder { endpoint: view.id(), ..drain.clone() }));
        }
        followed
    }

    /// What to write for an operator's order in one pool. A drain or its end replaces that of the
    /// broker's name, wherever that is stored.
    pub fn entries(
        &self,
        order: &OrderRequest<'_>,
        decision: &Decision,
        pool: &str,
        snapshot: &PoolSnapshot,
        wall_ms: u64,
    ) -> Vec<OrderEntry> {
        let OrderRequest { action, on, lasts, reason, .. } = *order;
        let is_drain = action == EndpointOverride::Drain;
        let names = if is_drain { self.broker_names(snapshot) } else { BTreeMap::new() };
        let own = names.get(&decision.endpoint).copied().map(NameTag::from);
        let written = NameTag::new(order.name_and_port().0, decision.endpoint);
        let is_held = |name: &NameTag| is_drain && self.named(pool, *name).next().is_some();
        // A drain by name stays one when it is repeated by address, as by `empty`.
        let name = own
            .filter(|own| *own == written)
            .or_else(|| own.into_iter().chain([written]).find(is_held));
        let elsewhere = own
            .into_iter()
            .flat_map(|own| self.named(pool, own))
            .filter(|held| !decision.addresses.contains(&held.endpoint));
        let mut entries: Vec<_> = elsewhere.map(EndpointOrder::revocation).collect();
        for &endpoint in &decision.addresses {
            // The drain of another broker that has not moved yet goes to that broker's address.
            let held = self.of_pool(pool).find(|held| {
                held.endpoint == endpoint && held.name().is_some_and(|name| Some(name) != own)
            });
            if let Some((held, name)) = held.zip(held.and_then(EndpointOrder::name))
                && let Some((broker, _)) =
                    names.iter().find(|(_, other)| NameTag::from(**other) == name)
            {
                entries.push(held.moved(*broker, name, wall_ms));
            }
            let pool = pool.to_owned();
            let subject = if let Some(name) = name {
                OrderSubject::NamedDrain { pool, endpoint, name }
            } else {
                OrderSubject::Endpoint { pool, endpoint, action }
            };
            entries.push(OrderEntry { subject, on, lasts, reason: reason.to_owned() });
        }
        entries
    }
}

/// Moves the drains of one pool.
#[derive(Debug, Default)]
pub struct DrainMover {
    seen: BTreeMap<EndpointId, BrokerName>,
    /// The pool had no such drain at the last call, so its names were not watched.
    was_idle: bool,
}

impl DrainMover {
    /// What to write for the names whose address has changed since the last call.
    pub fn moves(
        &mut self,
        orders: &OrdersView,
        snapshot: &PoolSnapshot,
        aliases: &Aliases,
        wall_ms: u64,
    ) -> Vec<OrderEntry> {
        let pool = &snapshot.pool;
        let is_idle = !orders.has_named(pool);
        let names = if is_idle { BTreeMap::new() } else { snapshot.broker_names() };
        let before = std::mem::replace(&mut self.seen, names);
        if std::mem::replace(&mut self.was_idle, is_idle) {
            return Vec::new();
        }
        let drained = orders.drained(pool);
        let mut entries = Vec::new();
        self.seen.retain(|broker, name| {
            let is_changed = before.get(broker) != Some(name);
            let name = NameTag::from(*name);
            let old: BTreeSet<_> = orders.named(pool, name).map(|drain| drain.endpoint).collect();
            let Some(drain) =
                orders.named(pool, name).next().filter(|_| is_changed && !old.contains(broker))
            else {
                return true;
            };
            // An address has one drain. This one moves when the other has left.
            if drained.contains(broker) {
                return false;
            }
            entries.extend(orders.named(pool, name).map(EndpointOrder::revocation));
            entries.extend(
                aliases
                    .of(*broker)
                    .iter()
                    .chain([broker])
                    .map(|endpoint| drain.moved(*endpoint, name, wall_ms)),
            );
            true
        });
        entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoint::Target;
    use crate::fixtures::{endpoint, start};
    use crate::health::snapshot::{EndpointSnapshot, EndpointState};
    use crate::orders::book::OrderBook;

    fn pool(brokers: &[(&str, u8)]) -> PoolSnapshot {
        let view = |(name, last): &(&str, u8)| {
            let target = Target { name: (*name).into(), ..Target::plain(endpoint(*last)) };
            EndpointSnapshot::new(target, EndpointState::Up, start())
        };
        PoolSnapshot {
            pool: "p".into(),
            endpoints: brokers.iter().map(view).collect(),
            ..PoolSnapshot::default()
        }
    }

    fn book(drains: &[(&str, u8)]) -> OrderBook {
        let book = OrderBook::new("lb".into(), Vec::new(), 0);
        for (name, last) in drains {
            let endpoint = endpoint(*last);
            let subject = OrderSubject::NamedDrain {
                pool: "p".into(),
                endpoint,
                name: NameTag::new(name, endpoint),
            };
            book.write(
                &[OrderEntry {
                    subject,
                    on: true,
                    lasts: Some(Duration::from_secs(9)),
                    reason: "disk".into(),
                }],
                0,
            )
            .unwrap();
        }
        book
    }

    fn follow(mover: &mut DrainMover, book: &OrderBook, pool: &PoolSnapshot) {
        book.write(&mover.moves(&book.view(), pool, &Aliases::default(), 1000), 1000).unwrap();
    }

    #[test]
    fn a_drain_follows_only_a_name_that_has_one_broker() {
        let orders = book(&[("A.test.", 1)]).view();
        for (brokers, expected) in [
            ([("b.test", 1), ("a.test", 3)], 3),
            ([("b.test", 2), ("c.test", 3)], 1),
            ([("a.test", 2), ("a.test", 3)], 1),
        ] {
            assert_eq!(
                orders.follow_names(&pool(&brokers)).drained("p"),
                [endpoint(expected)].into()
            );
        }
    }

    #[test]
    fn the_order_moves_with_its_end_and_reason_and_a_stale_answer_does_not_move_it_back() {
        let book = book(&[("a", 1)]);
        let (mut fresh, mut stale) = (DrainMover::default(), DrainMover::default());
        for last in [1, 3, 3] {
            follow(&mut fresh, &book, &pool(&[("a", last)]));
            follow(&mut stale, &book, &pool(&[("a", 1)]));
            assert_eq!(book.view().drained("p"), [endpoint(last)].into());
        }
        let word = &book.view().of_endpoints[0].word;
        assert_eq!((word.until_ms, word.reason.as_str()), (Some(9000), "disk"));
    }

    #[test]
    fn a_member_with_a_stale_answer_leaves_a_new_drain_where_it_is() {
        let (mut stale, pool) = (DrainMover::default(), pool(&[("a", 1)]));
        follow(&mut stale, &book(&[]), &pool);
        let book = book(&[("a", 3)]);
        follow(&mut stale, &book, &pool);
        assert_eq!(book.view().drained("p"), [endpoint(3)].into());
    }

    #[test]
    fn no_drain_is_lost_when_brokers_take_each_others_addresses() {
        for (a, b) in [(2, 1), (2, 3)] {
            let (book, mut mover) = (book(&[("a", 1), ("b", 2)]), DrainMover::default());
            let pool = pool(&[("a", a), ("b", b)]);
            for _ in 0..2 {
                follow(&mut mover, &book, &pool);
                assert_eq!(
                    book.view().follow_names(&pool).drained("p"),
                    [a, b].map(endpoint).into()
                );
            }
            assert_eq!(book.view().drained("p"), [a, b].map(endpoint).into());
        }
    }

    #[test]
    fn the_hash_of_a_name_is_a_contract_between_releases() {
        assert_eq!(BrokerName::new("b1.test", 1883).0, 10_057_046_945_100_677_167);
    }

    #[test]
    fn a_drain_covers_all_addresses_that_its_name_gains() {
        let orders = book(&[("a", 1)]).view();
        for addresses in [[1, 3], [3, 4]] {
            let pool = pool(&[("a", addresses[0]), ("a", addresses[1]), ("b", 9)]);
            assert_eq!(orders.follow_names(&pool).drained("p"), addresses.map(endpoint).into());
        }
    }

    #[test]
    fn a_drain_frees_an_address_that_another_name_has_got_and_waits_for_its_own_name() {
        let orders = book(&[("a", 1)]).view();
        let without_a = pool(&[("b", 1)]);
        assert_eq!(orders.follow_names(&without_a).drained("p"), BTreeSet::new());
        assert_eq!(orders.waiting_for_name(&without_a).count(), 1);
        let with_a = pool(&[("b", 1), ("a", 2)]);
        assert_eq!(orders.follow_names(&with_a).drained("p"), [endpoint(2)].into());
        assert_eq!(orders.follow_names(&pool(&[("", 1)])).drained("p"), [endpoint(1)].into());
    }

    #[test]
    fn a_drain_shows_its_own_name_and_not_that_of_its_former_address() {
        let orders = book(&[("a", 1)]).view();
        let drain = &orders.of_endpoints[0];
        assert_eq!(drain.name_in(&pool(&[("b", 1), ("a", 2)])).as_deref(), Some("a"));
        assert_eq!(drain.name_in(&pool(&[("b", 1)])), None);
    }
}

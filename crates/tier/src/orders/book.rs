//! The orders of this instance: one table, written by its operators and by the other members.

use super::freshness::{Freshness, Meeting};
use super::lifted::LiftedOrders;
use super::name_bans::NameBan;
use super::{
    Ban, EndpointOrder, EndpointOverride, Order, OrderEntry, OrderLimitError, OrderSubject,
    OrderTable, Override,
};
use crate::endpoint::EndpointId;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The content of the table at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OrdersView {
    /// All orders, those that have ended included.
    pub all: Arc<Vec<Order>>,
    /// Drains, weights and limits of endpoints that are active, sorted by kind, endpoint and pool.
    pub of_endpoints: Vec<EndpointOrder>,
    /// The active bans of addresses.
    pub bans: Arc<Vec<Ban>>,
    /// The active bans by name.
    pub name_bans: Arc<Vec<NameBan>>,
    /// Orders that have ended and are no longer in `all`, for the file.
    pub lifted: LiftedOrders,
    /// How up to date the table is.
    pub freshness: Freshness,
    /// Equal on two members whose tables are equal.
    pub digest: u64,
    /// The wall time of this view.
    pub at_ms: u64,
}

impl OrdersView {
    fn of(table: &OrderTable, freshness: Freshness, at_ms: u64) -> Arc<Self> {
        Arc::new(Self {
            all: Arc::new(table.orders()),
            of_endpoints: table.of_endpoints(at_ms),
            bans: Arc::new(table.bans(at_ms)),
            name_bans: Arc::new(table.name_bans(at_ms)),
            lifted: table.lifted.clone(),
            freshness,
            digest: table.digest(),
            at_ms,
        })
    }

    /// The time until the next active order ends. The view may be older than `wall_ms`.
    pub fn next_end_in(&self, wall_ms: u64) -> Option<Duration> {
        let active = self.all.iter().filter(|order| order.word.is_active(self.at_ms));
        let next = active.filter_map(|order| order.word.until_ms).min()?;
        Some(Duration::from_millis(next.saturating_sub(wall_ms)))
    }

    pub(super) fn of_pool(&self, pool: &str) -> impl Iterator<Item = &EndpointOrder> {
        self.of_endpoints.iter().filter(move |order| order.pool == pool)
    }

    /// The drained endpoints of a pool.
    pub fn drained(&self, pool: &str) -> BTreeSet<EndpointId> {
        let drains = self.of_pool(pool).filter(|order| order.action == EndpointOverride::Drain);
        drains.map(|drain| drain.endpoint).collect()
    }

    /// The endpoints that are drained in at least one pool.
    pub fn drained_in_any_pool(&self) -> BTreeSet<EndpointId> {
        let drains = self.of_endpoints.iter().filter(|one| one.action == EndpointOverride::Drain);
        drains.map(|drain| drain.endpoint).collect()
    }

    /// Weights and limits of the endpoints of a pool.
    pub fn overrides(&self, pool: &str) -> BTreeMap<EndpointId, Override> {
        let mut overrides: BTreeMap<EndpointId, Override> = BTreeMap::new();
        for order in self.of_pool(pool).filter(|order| order.action != EndpointOverride::Drain) {
            overrides.entry(order.endpoint).or_default().set(order.action);
        }
        overrides
    }
}

/// What an instance knows from before its start.
#[derive(Clone, Debug, Default)]
pub struct StoredOrders {
    /// All orders, those that have ended included.
    pub orders: Vec<Order>,
    /// See [`OrdersView::lifted`].
    pub lifted: LiftedOrders,
    /// How up to date they are.
    pub freshness: Freshness,
}

/// The orders of this instance: one table, written by its operators and by the other members.
/// Clones share the table.
#[derive(Clone, Debug)]
pub struct OrderBook(Arc<Mutex<Book>>);

#[derive(Debug)]
struct Book {
    member: Arc<str>,
    table: OrderTable,
    freshness: Freshness,
    view: Arc<OrdersView>,
    /// Written here, and not sent to the other members yet.
    unsent: Vec<Order>,
    /// How far the tier's clock is ahead of this instance's, milliseconds.
    ahead_ms: i64,
}

impl OrderBook {
    /// `member` is this instance's name, `former` the orders from before a restart.
    pub fn new(member: Arc<str>, former: Vec<Order>, wall_ms: u64) -> Self {
        let book = Self(Arc::new(Mutex::new(Book {
            member,
            table: OrderTable::default(),
            freshness: Freshness::Blank,
            view: OrdersView::of(&OrderTable::default(), Freshness::Blank, wall_ms),
            unsent: Vec::new(),
            ahead_ms: 0,
        })));
        book.merge(former, wall_ms);
        book
    }

    /// Adds what was stored before a restart.
    pub fn restore(&self, stored: StoredOrders, wall_ms: u64) {
        self.lock().table.lifted.extend(&stored.lifted);
        self.meet(stored.freshness, wall_ms);
        self.merge(stored.orders, wall_ms);
    }

    /// Takes the freshness of another member's table. Its orders may be merged unless this returns
    /// [`Meeting::Ignore`].
    pub fn meet(&self, other: Freshness, wall_ms: u64) -> Meeting {
        let mut book = self.lock();
        let wall_ms = book.tier_ms(wall_ms);
        let meeting = book.freshness.meet(other, wall_ms);
        let freshness = match meeting {
            Meeting::Merge(freshness) => freshness,
            Meeting::Ignore => book.freshness,
            Meeting::GiveWay { before_ms } => {
                book.table.drop_given_before(before_ms);
                other
            }
        };
        if std::mem::replace(&mut book.freshness, freshness) != freshness {
            book.refresh(wall_ms);
        }
        meeting
    }

    fn lock(&self) -> MutexGuard<'_, Book> {
        self.0.lock()
    }

    /// Writes orders that were given on this instance: all, or none on an error.
    ///
    /// # Errors
    /// [`OrderLimitError`].
    pub fn write(&self, entries: &[OrderEntry], wall_ms: u64) -> Result<(), OrderLimitError> {
        let mut book = self.lock();
        let wall_ms = book.tier_ms(wall_ms);
        let mut table = book.table.clone();
        let written = entries.iter().map(|entry| table.write(entry, wall_ms, &book.member));
        let written = written.collect::<Result<Vec<_>, _>>()?;
        book.unsent.extend(written);
        book.table = table;
        // A stranger can cause an automatic ban, which must not make other members give way.
        let is_of_operator = |entry: &OrderEntry| {
            !matches!(entry.subject, OrderSubject::Ban { is_automatic: true, .. })
        };
        if book.freshness == Freshness::Blank && entries.iter().any(is_of_operator) {
            book.freshness = Freshness::Current;
        }
        book.refresh(wall_ms);
        Ok(())
    }

    /// Applies orders from another member. `true` if something changed.
    pub fn merge(&self, orders: Vec<Order>, wall_ms: u64) -> bool {
        let mut book = self.lock();
        let wall_ms = book.tier_ms(wall_ms);
        let as_of_ms = book.freshness.as_of_ms(wall_ms);
        let mut changed = false;
        for order in orders {
            changed |= book.table.merge(order, as_of_ms);
        }
        if changed {
            book.refresh(wall_ms);
        }
        changed
    }

    /// Updates which orders are active. `true` if something changed. An expired one is active again
    /// if the tier's clock is behind.
    pub fn expire(&self, wall_ms: u64) -> bool {
        let mut book = self.lock();
        let wall_ms = book.tier_ms(wall_ms);
        let (all, at_ms) = (Arc::clone(&book.view.all), book.view.at_ms);
        let turns = |order: &Order| {
            let word = &order.word;
            word.is_active(at_ms) != word.is_active(wall_ms)
        };
        let freshness = book.freshness.at(wall_ms);
        let has_aged = std::mem::replace(&mut book.freshness, freshness) != freshness;
        let changed =
            book.table.forget(freshness.as_of_ms(wall_ms)) || has_aged || all.iter().any(turns);
        if changed {
            book.refresh(wall_ms);
        }
        changed
    }

    /// The current orders.
    pub fn view(&self) -> Arc<OrdersView> {
        Arc::clone(&self.lock().view)
    }

    /// Orders for the other members. Each is returned once.
    pub fn take_unsent(&self) -> Vec<Order> {
        std::mem::take(&mut self.lock().unsent)
    }

    /// Sets how far the tier's clock, which dates orders, is ahead of this instance's.
    pub fn set_ahead(&self, ahead_ms: i64) {
        self.lock().ahead_ms = ahead_ms;
    }

    /// Converts this instance's time to the tier's.
    pub fn tier_ms(&self, wall_ms: u64) -> u64 {
        self.lock().tier_ms(wall_ms)
    }
}

impl Book {
    const fn tier_ms(&self, wall_ms: u64) -> u64 {
        wall_ms.saturating_add_signed(self.ahead_ms)
    }

    fn refresh(&mut self, wall_ms: u64) {
        self.view = OrdersView::of(&self.table, self.freshness, wall_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::order;
    use crate::orders::ACTIVE_MAX;

    fn drain(port: u16, pool: &str) -> OrderEntry {
        order(pool, EndpointId(([10, 0, 0, 1], port).into()), EndpointOverride::Drain, true)
    }

    #[test]
    fn the_next_end_is_counted_from_now_and_not_from_the_last_change() {
        let book = OrderBook::new("a".into(), Vec::new(), 0);
        let lasting = |port, seconds| OrderEntry {
            lasts: Some(Duration::from_secs(seconds)),
            ..drain(port, "emqx")
        };
        book.write(&[drain(1, "emqx"), lasting(2, 60), lasting(3, 15)], 1000).unwrap();
        let next = |wall_ms| book.view().next_end_in(wall_ms);
        assert_eq!(next(1000), Some(Duration::from_secs(15)));
        assert_eq!(next(11_000), Some(Duration::from_secs(5)));
        assert_eq!(next(20_000), Some(Duration::ZERO));
    }

    #[test]
    fn orders_are_written_together_or_not_at_all_and_can_be_read_at_once() {
        let book = OrderBook::new("a".into(), Vec::new(), 0);
        for port in 2..=u16::try_from(ACTIVE_MAX).unwrap() {
            book.write(&[drain(port, "emqx")], 1).unwrap();
        }
        let both = [drain(1, "emqx"), drain(1, "other")];
        assert_eq!(book.write(&both, 1), Err(OrderLimitError(ACTIVE_MAX)));
        assert_eq!(book.view().of_endpoints.len(), ACTIVE_MAX - 1);
        assert_eq!(book.take_unsent().len(), ACTIVE_MAX - 1);
        book.write(&both[..1], 1).unwrap();
        assert_eq!(book.view().of_endpoints.len(), ACTIVE_MAX);
        // The endpoint is drained already, so the limit does not apply.
        book.write(&both[..1], 1).unwrap();
        assert_eq!(book.take_unsent().len(), 2);
    }

    #[test]
    fn an_expired_order_is_active_again_when_the_tiers_clock_is_behind() {
        let book = OrderBook::new("a".into(), Vec::new(), 0);
        let lasts = Some(Duration::from_secs(10));
        let ban = OrderEntry {
            subject: OrderSubject::Ban {
                network: "192.0.2.0/24".parse().unwrap(),
                is_automatic: false,
            },
            lasts,
            ..drain(1, "emqx")
        };
        book.write(&[ban], 1000).unwrap();
        for (wall_ms, ahead_ms, changes, bans) in [
            (10_999, 0, false, 1),
            (11_000, 0, true, 0),
            (11_001, 0, false, 0),
            (11_001, -6000, true, 1),
            (11_002, -6000, false, 1),
        ] {
            book.set_ahead(ahead_ms);
            assert_eq!(book.expire(wall_ms), changes, "{wall_ms}");
            assert_eq!(book.view().bans.len(), bans, "{wall_ms}");
        }
    }
}

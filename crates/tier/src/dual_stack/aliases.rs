//! The addresses of a pool that are no endpoints, and what orders and members' records mean that
//! name one.
//!
//! Stored orders may name them, and so may a member that has an endpoint for each address.

use crate::endpoint::EndpointId;
use crate::members::peer::{PoolFacts, ReportedHealth};
use crate::members::view::ClusterView;
use crate::orders::EndpointOrder;
use crate::orders::book::OrdersView;
use crate::sort::SharedSort as _;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The addresses of a pool that are no endpoints: further addresses of its brokers, and unused
/// ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Aliases {
    by_broker: BTreeMap<EndpointId, Vec<EndpointId>>,
    brokers: BTreeMap<EndpointId, EndpointId>,
    unused: BTreeSet<EndpointId>,
}

impl Aliases {
    pub(super) fn add(&mut self, broker: EndpointId, aliases: &[EndpointId]) {
        self.by_broker.insert(broker, aliases.to_vec());
        self.brokers.extend(aliases.iter().map(|alias| (*alias, broker)));
    }

    pub(super) fn add_unused(&mut self, addresses: &[EndpointId]) {
        self.unused.extend(addresses);
    }

    /// Each broker that has aliases, with its aliases.
    pub fn iter(&self) -> impl Iterator<Item = (EndpointId, &[EndpointId])> {
        self.by_broker.iter().map(|(broker, aliases)| (*broker, &aliases[..]))
    }

    /// The aliases of one broker.
    pub fn of(&self, broker: EndpointId) -> &[EndpointId] {
        self.by_broker.get(&broker).map_or(&[], Vec::as_slice)
    }

    /// The endpoint that an address stands for: the address itself, unless it is an alias.
    pub fn broker(&self, address: EndpointId) -> EndpointId {
        self.brokers.get(&address).copied().unwrap_or(address)
    }

    /// The addresses that belong to some of the endpoints, without DNS saying to which.
    pub const fn unused(&self) -> &BTreeSet<EndpointId> {
        &self.unused
    }

    /// The orders, with a copy for the broker of each one in `pool` that names an alias. The later
    /// of two weights or limits comes last.
    pub fn fold_orders<'o>(&self, orders: &'o OrdersView, pool: &str) -> Cow<'o, OrdersView> {
        let mut folded = Cow::Borrowed(orders);
        for order in orders.of_endpoints.iter().filter(|order| order.pool == pool) {
            if let Some(broker) = self.brokers.get(&order.endpoint) {
                let copy = EndpointOrder { endpoint: *broker, ..order.clone() };
                folded.to_mut().of_endpoints.push(copy);
            }
        }
        if let Cow::Owned(folded) = &mut folded {
            folded.of_endpoints.order_by_key(|order| order.word.stamp_ms);
        }
        folded
    }

    /// The view, with one count and one verdict for each broker in the records of `pool`.
    pub fn fold_view<'v>(&self, view: &'v ClusterView, pool: &str) -> Cow<'v, ClusterView> {
        let mut folded = Cow::Borrowed(view);
        if self.brokers.is_empty() {
            return folded;
        }
        for (index, member) in view.members.iter().enumerate() {
            let ids = member.pools.get(pool).map(|held| held.record.facts.counts.list().ids());
            // IPv6 addresses are sorted last.
            let mut ipv6 = ids.into_iter().flatten().rev().take_while(|id| id.addr().is_ipv6());
            if ipv6.any(|id| self.brokers.contains_key(id))
                && let Some(held) =
                    Arc::make_mut(&mut folded.to_mut().members[index].pools).get_mut(pool)
            {
                self.fold_facts(&mut Arc::make_mut(held).record.facts);
            }
        }
        folded
    }

    fn fold_facts(&self, facts: &mut PoolFacts) {
        let mut brokers: BTreeMap<EndpointId, (u32, ReportedHealth)> = BTreeMap::new();
        for (address, count) in facts.counts.iter() {
            let health = facts.reported_health(address).unwrap_or_default();
            let (sum, best) = brokers.entry(self.broker(address)).or_insert((0, health));
            *sum = sum.saturating_add(count);
            *best = std::cmp::min_by_key(*best, health, |health| precedence(*health));
        }
        facts.counts = brokers.iter().map(|(broker, (sum, _))| (*broker, *sum)).collect();
        let health = brokers.into_iter().map(|(broker, (_, health))| (broker, health));
        facts.reported_health =
            health.filter(|(_, health)| *health != ReportedHealth::Up).collect();
    }
}

/// Which verdict on an address holds for the broker: the lowest. A broker is as healthy as its best
/// address.
const fn precedence(health: ReportedHealth) -> u8 {
    match health {
        ReportedHealth::Up => 0,
        ReportedHealth::Evacuating | ReportedHealth::Full => 1,
        ReportedHealth::Failing | ReportedHealth::Ejected | ReportedHealth::PortOnly => 2,
        ReportedHealth::Down => 3,
        ReportedHealth::Unproven => 4,
        ReportedHealth::Vanished => 5,
    }
}

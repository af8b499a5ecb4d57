//! Names that had one address and now have two, as while a DNS record is replaced.
//!
//! Strict affinity hashes a broker's name. If such a name counted as two new brokers, its clients
//! would be scattered, and clients of other brokers would move to it. So one address stands for
//! the name, and the other one gets no clients.
//!
//! A name is taken for a list of brokers if it begins with two addresses, has three, or gains a
//! second one while no other broker has its priority. It remains a list for as long as it is
//! listed: otherwise a broker that returns from a restart would never get clients again.

use crate::endpoint::{BrokerName, EndpointId, Target};
use std::collections::{BTreeMap, BTreeSet};

/// A name and an address family, with `true` for IPv4.
type NameInFamily = (BrokerName, bool);

/// The two addresses of one broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BrokerAddressPair {
    /// The address that has been listed for longer.
    pub(super) first: EndpointId,
    pub(super) second: EndpointId,
}

/// Follows the names of a pool through discovery's answers.
#[derive(Debug, Default)]
pub(super) struct AddressPairs {
    /// The addresses of each name that is one broker, the older one first.
    brokers: BTreeMap<NameInFamily, Vec<EndpointId>>,
    /// The names that are lists of brokers, even while they have only one address.
    lists: BTreeSet<NameInFamily>,
}

impl AddressPairs {
    /// Takes the complete list of the pool's targets.
    pub(super) fn update(&mut self, targets: &[Target]) {
        let mut listed: BTreeMap<NameInFamily, Vec<EndpointId>> = BTreeMap::new();
        for target in targets.iter().filter(|target| !target.name.is_empty()) {
            let addr = target.id.addr();
            let name = BrokerName::new(&target.name, addr.port());
            listed.entry((name, addr.is_ipv4())).or_default().push(target.id);
        }
        let names: Vec<_> = listed.keys().copied().collect();
        listed.retain(|name, _| !self.lists.contains(name));
        listed.retain(|name, addresses| match (addresses.as_slice(), self.brokers.get(name)) {
            ([_], _) => true,
            (&[one, other], Some(before)) if has_other_brokers(targets, [one, other]) => {
                let kept = before.iter().copied().find(|id| addresses.contains(id));
                let first = kept.unwrap_or_else(|| one.min(other));
                *addresses = vec![first, if first == one { other } else { one }];
                true
            }
            _ => false,
        });
        self.lists = names.into_iter().filter(|name| !listed.contains_key(name)).collect();
        self.brokers = listed;
    }

    /// The brokers that have two addresses now.
    pub(super) fn iter(&self) -> impl Iterator<Item = BrokerAddressPair> {
        self.brokers.values().filter_map(|addresses| match addresses[..] {
            [first, second] => Some(BrokerAddressPair { first, second }),
            _ => None,
        })
    }
}

/// Whether a further target has the priority of these two. A backup does not share their clients.
fn has_other_brokers(targets: &[Target], pair: [EndpointId; 2]) -> bool {
    let mut own = targets.iter().filter(|target| pair.contains(&target.id));
    own.any(|own| {
        targets.iter().any(|other| other.priority == own.priority && !pair.contains(&other.id))
    })
}

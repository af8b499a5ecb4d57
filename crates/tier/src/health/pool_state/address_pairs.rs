//! Names that had one address and now have two, as while a DNS record is replaced.
//!
//! Strict affinity hashes a broker's name. If such a name counted as two new brokers, its clients
//! would be scattered, and clients of other brokers would move to it. So one address stands for
//! the name, and the other one gets no clients.
//!
//! A name with three addresses, or the only name of a pool, is taken for a list of brokers.

use crate::endpoint::{BrokerName, EndpointId, Target};
use std::collections::BTreeMap;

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
        let has_other_brokers = targets.len() > 2;
        listed.retain(|name, addresses| match (addresses.as_slice(), self.brokers.get(name)) {
            ([_], _) => true,
            (&[one, other], Some(before)) if has_other_brokers => {
                let kept = before.iter().copied().find(|id| addresses.contains(id));
                let first = kept.unwrap_or_else(|| one.min(other));
                *addresses = vec![first, if first == one { other } else { one }];
                true
            }
            _ => false,
        });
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

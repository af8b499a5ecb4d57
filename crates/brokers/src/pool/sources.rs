//! Chooses the local address for the next connection to an endpoint: the one with the fewest connections there. An address has one port for
//! each connection to an endpoint, about 28 000 with the kernel's defaults.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use tidegate_tier::endpoint::EndpointId;

/// Position of an address in [`PortCounts::addresses`].
pub(super) type Index = u8;

#[derive(Debug, Default)]
pub(super) struct SourceAddresses(Mutex<PortCounts>);

#[derive(Debug, Default)]
struct PortCounts {
    /// All addresses that were ever configured, so that positions stay valid.
    addresses: Vec<IpAddr>,
    connections: HashMap<(EndpointId, Index), u32>,
}

/// A leased port. It is released with this, or with the [`Slot`](super::Slot) that keeps it.
#[derive(Debug)]
pub struct Lease {
    sources: Arc<SourceAddresses>,
    endpoint: EndpointId,
    index: Option<Index>,
    address: IpAddr,
}

impl Lease {
    /// The address to connect from.
    pub const fn address(&self) -> IpAddr {
        self.address
    }

    pub(super) fn keep(mut self) -> Option<Index> {
        self.index.take()
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some(index) = self.index {
            self.sources.release(self.endpoint, index);
        }
    }
}

impl SourceAddresses {
    pub(super) fn release(&self, endpoint: EndpointId, index: Index) {
        let mut counts = self.0.lock();
        if let Some(count) = counts.connections.get_mut(&(endpoint, index)) {
            *count = count.saturating_sub(1);
            // The table only contains endpoints with connections.
            if *count == 0 {
                counts.connections.remove(&(endpoint, index));
            }
        }
    }

    pub(super) fn take(
        self: &Arc<Self>,
        endpoint: EndpointId,
        addresses: impl Iterator<Item = IpAddr>,
    ) -> Option<Lease> {
        let mut counts = self.0.lock();
        let mut best: Option<(u32, Index, IpAddr)> = None;
        for address in addresses {
            let Some(index) = counts.index(address) else {
                continue;
            };
            let used = counts.connections.get(&(endpoint, index));
            let used = used.copied().unwrap_or(0);
            if best.is_none_or(|(least, ..)| used < least) {
                best = Some((used, index, address));
            }
        }
        let (_, index, address) = best?;
        *counts.connections.entry((endpoint, index)).or_insert(0) += 1;
        drop(counts);
        Some(Lease { sources: Arc::clone(self), endpoint, index: Some(index), address })
    }
}

impl PortCounts {
    /// `None`: more than 256 addresses were configured so far.
    fn index(&mut self, address: IpAddr) -> Option<Index> {
        let known = self.addresses.iter().position(|known| *known == address);
        let index = known.unwrap_or(self.addresses.len());
        let index = Index::try_from(index).ok()?;
        if known.is_none() {
            self.addresses.push(address);
        }
        Some(index)
    }
}

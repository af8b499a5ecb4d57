//! A set of networks, up to millions, for allow and deny lists.
//!
//! Networks become sorted ranges that neither overlap nor touch. A table over the leading bits
//! narrows the binary search to two ranges if a million are spread over the address space, and to
//! twenty steps if nearly all are close together.
//!
//! An address such as `::ffff:10.0.0.5` counts as IPv4, and `::/0` contains no IPv4 address. Unlike
//! in HAProxy, an IPv4 entry matches neither its 6to4 addresses nor its IPv4-compatible one.

use std::net::IpAddr;
use std::ops::Sub;
use tidegate_wire::network::{Network, NetworkBounds};

/// A set of networks. The default is empty, and lookups in it cost nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressSet {
    v4: Ranges<u32>,
    /// IPv6 networks by the upper half of their addresses, which halves the memory and the time to
    /// read it.
    v6: Ranges<u64>,
    /// IPv6 networks narrower than a /64, which are few.
    v6_narrow: Ranges<u128>,
}

impl FromIterator<Network> for AddressSet {
    fn from_iter<I: IntoIterator<Item = Network>>(networks: I) -> Self {
        let (mut v4, mut v6, mut v6_narrow) = (Vec::new(), Vec::new(), Vec::new());
        for network in networks {
            match network.bounds() {
                NetworkBounds::V4(first, last) => v4.push((first, last)),
                NetworkBounds::V6(first, last) if last - first < u64::MAX.into() => {
                    v6_narrow.push((first, last));
                }
                NetworkBounds::V6(first, last) => v6.push((upper_half(first), upper_half(last))),
            }
        }
        Self { v4: Ranges::new(v4), v6: Ranges::new(v6), v6_narrow: Ranges::new(v6_narrow) }
    }
}

impl AddressSet {
    /// Whether the set contains an address. An IPv4 address from an IPv6 socket counts as IPv4.
    // Without inlining, the address is copied, which doubles the time of an IPv6 lookup.
    #[inline]
    pub fn contains(&self, address: IpAddr) -> bool {
        // Most instances have no list.
        if self.ranges() == 0 {
            return false;
        }
        match address.to_canonical() {
            IpAddr::V4(address) => self.v4.contains(address.to_bits()),
            IpAddr::V6(address) => {
                let bits = address.to_bits();
                self.v6.contains(upper_half(bits)) || self.v6_narrow.contains(bits)
            }
        }
    }

    /// Whether the set contains any address of a network.
    pub fn touches(&self, network: Network) -> bool {
        match network.bounds() {
            NetworkBounds::V4(first, last) => self.v4.touches(first, last),
            NetworkBounds::V6(first, last) => {
                let upper = (upper_half(first), upper_half(last));
                self.v6.touches(upper.0, upper.1) || self.v6_narrow.touches(first, last)
            }
        }
    }

    /// Whether the set contains all addresses of a network. Entries of the set that are narrower
    /// than an IPv6 /64 do not count.
    pub fn covers(&self, network: Network) -> bool {
        match network.bounds() {
            NetworkBounds::V4(first, last) => self.v4.covers(first, last),
            NetworkBounds::V6(first, last) => self.v6.covers(upper_half(first), upper_half(last)),
        }
    }

    /// The first and the last address of each range.
    pub fn bounds(&self) -> impl Iterator<Item = NetworkBounds> {
        let v4 = self.v4.ends.iter().map(|(first, last)| NetworkBounds::V4(*first, *last));
        let wide = self.v6.ends.iter();
        let wide = wide.map(|(first, last)| (u128::from(*first) << 64, last_address(*last)));
        let v6 = wide.chain(self.v6_narrow.ends.iter().copied());
        v4.chain(v6.map(|(first, last)| NetworkBounds::V6(first, last)))
    }

    /// Whether each address of a range is in this set or in the other one.
    pub fn covers_with(&self, other: &Self, range: NetworkBounds) -> bool {
        match range {
            NetworkBounds::V4(first, last) => has_no_gap(first.into(), last.into(), |address| {
                let address = u32::try_from(address).ok()?;
                self.v4.end_of(address).max(other.v4.end_of(address)).map(u128::from)
            }),
            NetworkBounds::V6(first, last) => has_no_gap(first, last, |address| {
                self.end_of_v6(address).max(other.end_of_v6(address))
            }),
        }
    }

    /// The last address of a range that contains this IPv6 address.
    fn end_of_v6(&self, address: u128) -> Option<u128> {
        let wide = self.v6.end_of(upper_half(address)).map(last_address);
        wide.max(self.v6_narrow.end_of(address))
    }

    /// Number of ranges. Networks that overlap or touch are one range.
    pub fn ranges(&self) -> usize {
        self.v4.ends.len() + self.v6.ends.len() + self.v6_narrow.ends.len()
    }

    /// Memory in use.
    pub fn bytes(&self) -> usize {
        self.v4.bytes() + self.v6.bytes() + self.v6_narrow.bytes()
    }
}

/// Whether ranges reach from `first` to `last`. `end_of` finds the end of a range around a number.
fn has_no_gap(mut first: u128, last: u128, end_of: impl Fn(u128) -> Option<u128>) -> bool {
    while let Some(end) = end_of(first) {
        if end >= last {
            return true;
        }
        first = end + 1;
    }
    false
}

/// The last IPv6 address with this upper half.
fn last_address(upper_half: u64) -> u128 {
    (u128::from(upper_half) << 64) | u128::from(u64::MAX)
}

fn upper_half(bits: u128) -> u64 {
    u64::try_from(bits >> 64).unwrap_or(u64::MAX)
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Ranges<T> {
    /// First and last number of each, ascending.
    ends: Box<[(T, T)]>,
    /// How many ranges begin before a slot. Slots are the leading bits of the distance from the
    /// first range.
    table: Box<[u32]>,
    /// Number of the other bits of that distance.
    shift: u32,
}

impl<T> Ranges<T>
where
    T: Copy + Default + Ord + Sub<Output = T> + From<u8> + Into<u128>,
{
    fn new(mut ends: Vec<(T, T)>) -> Self {
        ends.sort_unstable();
        ends.dedup_by(|next, previous| {
            let is_one = next.0 <= previous.1 || next.0 - previous.1 == 1.into();
            if is_one {
                previous.1 = previous.1.max(next.1);
            }
            is_one
        });
        let [(start, _), .., (end, _)] = *ends else {
            // Fewer than two ranges need no table.
            return Self { ends: ends.into(), ..Self::default() };
        };
        let distance: u128 = (end - start).into();
        let shift = (u128::BITS - distance.leading_zeros()).saturating_sub(ends.len().ilog2());
        let begin_before = |slot| {
            let is_before = |(first, _): &(T, T)| (*first - start).into() >> shift < slot;
            // Four billion ranges do not fit into memory.
            u32::try_from(ends.partition_point(is_before)).unwrap_or(u32::MAX)
        };
        Self {
            table: (0..=distance >> shift).map(begin_before).collect(),
            ends: ends.into(),
            shift,
        }
    }

    fn contains(&self, number: T) -> bool {
        let start = self.ends.first().filter(|(first, _)| *first <= number);
        let Some((start, _)) = start else {
            return false;
        };
        let distance: u128 = (number - *start).into();
        let slot = usize::try_from(distance >> self.shift).unwrap_or(usize::MAX);
        let begin_before = |slot| {
            let begun = self.table.get(slot);
            begun.map_or(self.ends.len(), |begun| *begun as usize)
        };
        let (from, to) = (begin_before(slot), begin_before(slot.saturating_add(1)));
        let here = self.ends.get(from..to).unwrap_or_default();
        let begun = from + here.partition_point(|(first, _)| *first <= number);
        let nearest = begun.checked_sub(1).and_then(|last| self.ends.get(last));
        nearest.is_some_and(|(_, last)| number <= *last)
    }

    fn touches(&self, first: T, last: T) -> bool {
        let before = self.ends.partition_point(|(_, end)| *end < first);
        let next = self.ends.get(before);
        next.is_some_and(|(begin, _)| *begin <= last)
    }

    fn covers(&self, first: T, last: T) -> bool {
        self.end_of(first).is_some_and(|end| last <= end)
    }

    /// The last number of the range that contains this one.
    fn end_of(&self, number: T) -> Option<T> {
        let begun = self.ends.partition_point(|(begin, _)| *begin <= number);
        let (_, end) = *self.ends.get(begun.checked_sub(1)?)?;
        (number <= end).then_some(end)
    }

    fn bytes(&self) -> usize {
        size_of_val(&*self.ends) + size_of_val(&*self.table)
    }
}

#[cfg(test)]
mod tests {
    use crate::listener::access::address_set::*;
    use proptest::prelude::*;
    use std::net::{Ipv4Addr, Ipv6Addr};

    fn set(networks: &[&str]) -> AddressSet {
        networks.iter().map(|text| text.parse::<Network>().unwrap()).collect()
    }

    #[test]
    fn two_sets_cover_a_network_unless_an_address_is_in_neither() {
        for (one, other, network, expected) in [
            (&["10.0.0.0", "10.0.0.2/31"][..], "10.0.0.1", "10.0.0.0/30", true),
            (&["10.0.0.0", "10.0.0.3"], "10.0.0.1", "10.0.0.0/30", false),
            (&["10.0.0.0", "10.0.0.2"], "10.0.0.1", "10.0.0.0/30", false),
            (&["::/1"], "8000::/1", "::/0", true),
            (&["1::/64", "1:0:0:1:8000::/65"], "1:0:0:1::/65", "1::/63", true),
            (&["1::/64", "1:0:0:1:8000::/65"], "1:0:0:1::/66", "1::/63", false),
            (&[], "::/0", "0.0.0.0/0", false),
        ] {
            let range = network.parse::<Network>().unwrap().bounds();
            let is_covered = set(one).covers_with(&set(&[other]), range);
            assert_eq!(is_covered, expected, "{one:?} {other}");
        }
    }

    #[test]
    fn networks_that_overlap_or_touch_are_one_range() {
        for (networks, ranges) in [
            (&["10.0.0.0/8", "10.1.0.0/16", "10.255.255.255"][..], 1),
            (&["10.0.0.1", "10.0.0.0", "10.0.0.2/31"], 1),
            (&["10.0.0.0", "10.0.0.2"], 2),
            (&["255.255.255.255", "0.0.0.0", "0.0.0.0/0"], 1),
            (&["::/1", "8000::/1", "0.0.0.0/0"], 2),
            (&["2001:db8::/65", "2001:db8:0:0:8000::/65"], 1),
            (&[], 0),
        ] {
            assert_eq!(set(networks).ranges(), ranges, "{networks:?}");
        }
    }

    #[test]
    fn a_network_is_covered_when_all_of_it_is_in_the_set() {
        let set = set(&["10.0.0.0/24", "10.0.1.0/25", "10.0.1.128/25", "2001:db8::/48", "::/65"]);
        for (network, is_covered) in [
            ("10.0.0.0/23", true),
            ("10.0.1.77", true),
            ("10.0.0.0/22", false),
            ("9.0.0.0/24", false),
            ("2001:db8:0:7::/64", true),
            ("2001:db8::/47", false),
            ("::/64", false),
        ] {
            assert_eq!(set.covers(network.parse().unwrap()), is_covered, "{network}");
        }
    }

    #[test]
    fn the_default_set_is_empty_and_takes_no_memory() {
        let none = AddressSet::default();
        assert!(!none.contains("0.0.0.0".parse().unwrap()));
        assert!(!none.contains("::".parse().unwrap()));
        assert_eq!((none.ranges(), none.bytes()), (0, 0));
    }

    /// Addresses clustered in a few regions, including both ends of the address space, so that
    /// networks overlap.
    fn address((region, low): (u8, u16)) -> IpAddr {
        let v4 = |base: u32| Ipv4Addr::from_bits(base + u32::from(low) % 0x400);
        let v6 = |base: u128| Ipv6Addr::from_bits(base + u128::from(low) % 0x400);
        match region % 8 {
            0 => v4(0).into(),
            1 => v4(0x0a00_0000).into(),
            2 => v4(0x0a00_0000).to_ipv6_mapped().into(),
            3 => v4(0xffff_fc00).into(),
            4 => v6(0).into(),
            5 => v6(0x2001_0db8 << 96).into(),
            6 => v6(0x2001_0db9 << 96).into(),
            _ => v6(u128::MAX << 10).into(),
        }
    }

    proptest! {
        #[test]
        fn an_address_is_in_the_set_when_it_is_in_one_of_the_networks(
            networks in proptest::collection::vec((any::<(u8, u16)>(), 0u8..8), 0..200),
            addresses in proptest::collection::vec(any::<(u8, u16)>(), 200),
        ) {
            let networks: Vec<_> = networks
                .into_iter()
                .map(|(at, host_bits)| Network::containing(address(at), 32 - host_bits, 128 - host_bits))
                .collect();
            let set: AddressSet = networks.iter().copied().collect();
            for address in addresses.into_iter().map(address) {
                let expected = networks.iter().any(|network| network.contains(address));
                prop_assert_eq!(set.contains(address), expected, "{}", address);
            }
        }
    }
}

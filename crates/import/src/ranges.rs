//! Sets of IP addresses, for first-match access rules.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use tidegate_wire::network::{Network, NetworkBounds};

/// Ranges of one family as numbers: sorted, disjoint, both ends included.
type Ranges = Vec<(u128, u128)>;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct IpRangeSet {
    v4: Ranges,
    v6: Ranges,
}

impl IpRangeSet {
    pub(crate) fn all() -> Self {
        Self { v4: vec![(0, u32::MAX.into())], v6: vec![(0, u128::MAX)] }
    }

    pub(crate) fn new(networks: impl IntoIterator<Item = Network>) -> Self {
        let mut set = Self::default();
        for network in networks {
            match network.bounds() {
                NetworkBounds::V4(first, last) => set.v4.push((first.into(), last.into())),
                NetworkBounds::V6(first, last) => set.v6.push((first, last)),
            }
        }
        Self { v4: merged(set.v4), v6: merged(set.v6) }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.v4.is_empty() && self.v6.is_empty()
    }

    /// The number of its ranges.
    pub(crate) fn len(&self) -> usize {
        self.v4.len() + self.v6.len()
    }

    /// Whether the set stands for "all addresses but some". It then has the last address of both
    /// families, which no client has and nobody lists.
    pub(crate) fn is_all_others(&self) -> bool {
        let last = |ranges: &Ranges| ranges.last().map(|(_, last)| *last);
        last(&self.v4) == Some(u32::MAX.into()) && last(&self.v6) == Some(u128::MAX)
    }

    /// Whether the set has addresses, and all of them are on loopback.
    pub(crate) fn is_loopback(&self) -> bool {
        let loopback = Self { v4: vec![(127 << 24, (128 << 24) - 1)], v6: vec![(1, 1)] };
        !self.is_empty() && self.without(&loopback).is_empty()
    }

    pub(crate) fn union<'a>(sets: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut all = Self::default();
        for set in sets {
            all.v4.extend(&set.v4);
            all.v6.extend(&set.v6);
        }
        Self { v4: merged(all.v4), v6: merged(all.v6) }
    }

    /// Adds all IPv4 addresses if the set has their mapped form, `::ffff:0:0/96`.
    pub(crate) fn with_mapped_ipv4(self) -> Self {
        let mapped = Ipv4Addr::UNSPECIFIED.to_ipv6_mapped().to_bits();
        let has_them = self.v6.iter().any(|(first, last)| (*first..=*last).contains(&mapped));
        if has_them { Self { v4: Self::all().v4, ..self } } else { self }
    }

    pub(crate) fn complement(&self) -> Self {
        Self::all().without(self)
    }

    pub(crate) fn within(&self, other: &Self) -> Self {
        self.without(&other.complement())
    }

    pub(crate) fn texts(&self) -> Vec<String> {
        self.networks().iter().map(ToString::to_string).collect()
    }

    pub(crate) fn without(&self, other: &Self) -> Self {
        Self { v4: difference(&self.v4, &other.v4), v6: difference(&self.v6, &other.v6) }
    }

    /// The fewest networks that have exactly these addresses.
    pub(crate) fn networks(&self) -> Vec<Network> {
        let v4 = self.v4.iter().flat_map(|range| blocks(*range, 32));
        let v4 = v4.map(|(first, prefix)| {
            let address = Ipv4Addr::from(u32::try_from(first).unwrap_or(u32::MAX));
            Network::containing(address.into(), prefix, 128)
        });
        let v6 = self.v6.iter().flat_map(|range| blocks(*range, 128));
        let v6 = v6.map(|(first, prefix)| {
            let address = IpAddr::from(Ipv6Addr::from(first));
            Network::containing(address, 32, prefix)
        });
        v4.chain(v6).collect()
    }
}

/// The addresses that no rule has matched so far.
pub(crate) struct UndecidedRanges {
    v4: RemainingRanges,
    v6: RemainingRanges,
}

/// The undecided addresses of one family.
enum RemainingRanges {
    /// Each rule takes a pass over all ranges, which is fastest for a few rules with long lists.
    Sorted { ranges: Ranges, passes: usize },
    /// The last address of each range by its first one. Removing a range takes logarithmic time,
    /// so that long lists of rules stay fast.
    Tree(BTreeMap<u128, u128>),
}

/// The number of rules after which the undecided ranges move into a tree.
const PASSES_MAX: usize = 8;

impl Default for UndecidedRanges {
    fn default() -> Self {
        let IpRangeSet { v4, v6 } = IpRangeSet::all();
        let sorted = |ranges| RemainingRanges::Sorted { ranges, passes: 0 };
        Self { v4: sorted(v4), v6: sorted(v6) }
    }
}

impl UndecidedRanges {
    /// Removes addresses, and returns those that were there.
    pub(crate) fn take(&mut self, set: &IpRangeSet) -> IpRangeSet {
        IpRangeSet { v4: self.v4.take(&set.v4), v6: self.v6.take(&set.v6) }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The number of its ranges.
    pub(crate) fn len(&self) -> usize {
        self.v4.len() + self.v6.len()
    }

    pub(crate) fn to_set(&self) -> IpRangeSet {
        IpRangeSet { v4: self.v4.to_ranges(), v6: self.v6.to_ranges() }
    }
}

impl RemainingRanges {
    fn take(&mut self, wanted: &Ranges) -> Ranges {
        match self {
            Self::Tree(tree) => take(tree, wanted),
            Self::Sorted { ranges, passes } => {
                let rest = difference(ranges, wanted);
                let taken = difference(ranges, &rest);
                *self = match *passes + 1 {
                    PASSES_MAX => Self::Tree(rest.into_iter().collect()),
                    passes => Self::Sorted { ranges: rest, passes },
                };
                taken
            }
        }
    }

    fn len(&self) -> usize {
        match self {
            Self::Sorted { ranges, .. } => ranges.len(),
            Self::Tree(tree) => tree.len(),
        }
    }

    fn to_ranges(&self) -> Ranges {
        match self {
            Self::Sorted { ranges, .. } => ranges.clone(),
            Self::Tree(tree) => tree.clone().into_iter().collect(),
        }
    }
}

fn take(left: &mut BTreeMap<u128, u128>, wanted: &Ranges) -> Ranges {
    let mut taken = Vec::new();
    for (first, last) in wanted.iter().copied() {
        while let Some((&start, &end)) = left.range(..=last).next_back()
            && end >= first
        {
            left.remove(&start);
            if start < first {
                left.insert(start, first - 1);
            }
            if end > last {
                left.insert(last + 1, end);
            }
            taken.push((start.max(first), end.min(last)));
        }
    }
    merged(taken)
}

fn merged(mut ranges: Ranges) -> Ranges {
    ranges.sort_unstable();
    let mut merged: Ranges = Vec::with_capacity(ranges.len());
    for (first, last) in ranges {
        match merged.last_mut() {
            Some((_, end)) if first <= end.saturating_add(1) => *end = last.max(*end),
            _ => merged.push((first, last)),
        }
    }
    merged
}

fn difference(ranges: &Ranges, holes: &Ranges) -> Ranges {
    let mut rest = Vec::new();
    let mut holes = holes.iter().copied().peekable();
    for (mut first, last) in ranges.iter().copied() {
        while holes.next_if(|(_, end)| *end < first).is_some() {}
        let mut is_open = true;
        while let Some((start, end)) = holes.peek().copied().filter(|(start, _)| *start <= last) {
            if start > first {
                rest.push((first, start - 1));
            }
            if end >= last {
                is_open = false;
                break;
            }
            first = end + 1;
            holes.next();
        }
        if is_open {
            rest.push((first, last));
        }
    }
    rest
}

/// Splits a range into networks: first address and prefix length.
fn blocks((first, last): (u128, u128), bits: u32) -> Vec<(u128, u8)> {
    let mut blocks = Vec::new();
    let mut next = Some(first);
    while let Some(start) = next.filter(|start| *start <= last) {
        let mut size = start.trailing_zeros().min(bits);
        let end = |size: u32| match 1_u128.checked_shl(size) {
            Some(count) => start + (count - 1),
            None => u128::MAX,
        };
        while end(size) > last {
            size -= 1;
        }
        blocks.push((start, u8::try_from(bits - size).unwrap_or(128)));
        next = end(size).checked_add(1);
    }
    blocks
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn set(text: &str) -> IpRangeSet {
        IpRangeSet::new(text.split_whitespace().map(|network| network.parse().unwrap()))
    }

    fn text(set: &IpRangeSet) -> String {
        set.networks().iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn a_complement_has_the_fewest_networks() {
        for (inside, outside) in [
            ("", "0.0.0.0/0 ::/0"),
            ("0.0.0.0/0 ::/0", ""),
            ("0.0.0.0/1 ::/0", "128.0.0.0/1"),
            (
                "10.0.0.0/8",
                "0.0.0.0/5 8.0.0.0/7 11.0.0.0/8 12.0.0.0/6 16.0.0.0/4 32.0.0.0/3 64.0.0.0/2 128.0.0.0/1 ::/0",
            ),
        ] {
            let rest = IpRangeSet::all().without(&set(inside));
            assert_eq!(text(&rest), outside, "{inside}");
            assert_eq!(IpRangeSet::all().without(&rest), set(inside));
        }
        assert_eq!(text(&set("10.0.0.0/9 10.128.0.0/9 10.1.2.3")), "10.0.0.0/8");
    }

    proptest! {
        #[test]
        fn a_difference_has_the_addresses_of_one_and_not_of_the_other(
            left in prop::collection::vec((0_u8..16, 28_u8..=32), 0..6),
            right in prop::collection::vec((0_u8..16, 28_u8..=32), 0..6),
            earlier_rules in 0..=PASSES_MAX,
        ) {
            let set = |parts: &[(u8, u8)]| {
                let networks = parts.iter().map(|(low, prefix)| {
                    Network::containing(Ipv4Addr::new(10, 0, 0, *low).into(), *prefix, 128)
                });
                IpRangeSet::new(networks)
            };
            let (left, right) = (set(&left), set(&right));
            let has = |set: &IpRangeSet, low| {
                let address = Ipv4Addr::new(10, 0, 0, low).into();
                set.networks().iter().any(|network| network.contains(address))
            };
            let (less, both) = (left.without(&right), IpRangeSet::union([&left, &right]));
            let mut undecided = UndecidedRanges::default();
            for _ in 0..earlier_rules {
                undecided.take(&IpRangeSet::default());
            }
            prop_assert_eq!(&undecided.take(&right), &right);
            prop_assert_eq!(&undecided.take(&left), &less);
            prop_assert_eq!(undecided.to_set(), both.complement());
            for low in 0..=17 {
                prop_assert_eq!(has(&less, low), has(&left, low) && !has(&right, low));
                prop_assert_eq!(has(&both, low), has(&left, low) || has(&right, low));
            }
        }
    }
}

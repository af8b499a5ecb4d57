//! IP addresses and ranges in CIDR notation.

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// A range of addresses. Ranges with the same addresses are equal and print alike: `10.0.0.0/8`, or
/// a single address without a prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Network(IpNet);

/// The first and the last address of a network.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NetworkBounds {
    /// IPv4.
    V4(u32, u32),
    /// IPv6.
    V6(u128, u128),
}

/// The text is neither an address nor a range: `10.0.0.5`, `10.0.0.0/8`, `2001:db8::/32`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("write an address such as 10.0.0.5, or a range such as 10.0.0.0/8")]
pub struct InvalidNetwork;

impl FromStr for Network {
    type Err = InvalidNetwork;

    fn from_str(text: &str) -> Result<Self, InvalidNetwork> {
        // The standard library validates the address, because `010.0.0.0` is 8.0.0.0 for some
        // programs and 10.0.0.0 for ipnet.
        let address: IpAddr =
            text.split('/').next().unwrap_or_default().parse().map_err(|_| InvalidNetwork)?;
        let network = if text.contains('/') {
            text.parse().map_err(|_| InvalidNetwork)?
        } else {
            IpNet::from(address)
        };
        Ok(Self::new(network))
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.prefix_len() == self.0.max_prefix_len() {
            write!(f, "{}", self.0.addr())
        } else {
            write!(f, "{}", self.0)
        }
    }
}

impl Network {
    /// The network of an address, with the given prefix length for IPv4 or IPv6. Used to count
    /// neighbouring addresses together.
    pub fn containing(address: IpAddr, v4_prefix: u8, v6_prefix: u8) -> Self {
        Self::new(match address.to_canonical() {
            IpAddr::V4(address) => Ipv4Net::new_assert(address, v4_prefix.min(32)).into(),
            IpAddr::V6(address) => Ipv6Net::new_assert(address, v6_prefix.min(128)).into(),
        })
    }

    /// Whether a text such as `10.0.0.5/0` names a host, but stands for all addresses. Some people
    /// take `/0` for "no range".
    pub fn is_host_with_prefix_zero(text: &str) -> bool {
        let network = text.parse::<IpNet>();
        network.is_ok_and(|network| network.prefix_len() == 0 && !network.addr().is_unspecified())
    }

    fn new(network: IpNet) -> Self {
        // An IPv4-mapped IPv6 address, as an IPv6 socket reports it, is treated as IPv4.
        let mapped = match (network.addr().to_canonical(), network.prefix_len().checked_sub(96)) {
            (IpAddr::V4(address), Some(prefix)) if network.addr().is_ipv6() => {
                Ipv4Net::new(address, prefix).ok().map(IpNet::from)
            }
            _ => None,
        };
        Self(mapped.unwrap_or(network).trunc())
    }

    /// The first address.
    pub fn first(&self) -> IpAddr {
        self.0.addr()
    }

    /// The first and the last address.
    pub fn bounds(&self) -> NetworkBounds {
        match self.0 {
            IpNet::V4(network) => {
                NetworkBounds::V4(network.network().into(), network.broadcast().into())
            }
            IpNet::V6(network) => {
                NetworkBounds::V6(network.network().into(), network.broadcast().into())
            }
        }
    }

    /// Whether this network contains all addresses of `other`.
    pub fn contains_network(&self, other: Self) -> bool {
        self.0.contains(&other.0)
    }

    /// Whether the two have an address in common.
    pub fn overlaps(&self, other: Self) -> bool {
        self.contains_network(other) || other.contains_network(*self)
    }

    /// Whether this network contains the address. An IPv4-mapped IPv6 address counts as IPv4.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.contains(&address.to_canonical())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_has_its_addresses_and_no_others() {
        for (network, inside, outside) in [
            ("10.0.0.0/8", "10.255.0.1", "11.0.0.1"),
            ("10.0.0.5", "10.0.0.5", "10.0.0.4"),
            ("10.0.0.5", "::ffff:10.0.0.5", "::1"),
            ("0.0.0.0/0", "255.1.2.3", "::1"),
            ("2001:db8::/32", "2001:db8:ffff::1", "2001:db9::1"),
            ("::/0", "::1", "10.0.0.1"),
        ] {
            let network: Network = network.parse().unwrap();
            assert!(network.contains(inside.parse().unwrap()), "{inside}");
            assert!(!network.contains(outside.parse().unwrap()), "{outside}");
        }
        for text in
            ["", "10.0.0", "010.0.0.0/8", "10.0.0.0/33", "10.0.0.0/", "10.0.0.0/+8", "::/129", "a"]
        {
            assert_eq!(text.parse::<Network>(), Err(InvalidNetwork), "{text}");
        }
    }

    #[test]
    fn networks_with_the_same_addresses_are_equal_and_print_alike() {
        for (written, printed) in [
            ("10.1.2.3/8", "10.0.0.0/8"),
            ("10.1.2.3/32", "10.1.2.3"),
            ("10.1.2.3/0", "0.0.0.0/0"),
            ("2001:DB8::1/32", "2001:db8::/32"),
            ("2001:db8:0::1/128", "2001:db8::1"),
            ("::ffff:10.1.2.3", "10.1.2.3"),
            ("::ffff:10.1.2.3/104", "10.0.0.0/8"),
            ("::ffff:10.1.2.3/95", "::fffe:0:0/95"),
        ] {
            let network: Network = written.parse().unwrap();
            assert_eq!(network.to_string(), printed);
            assert_eq!(Ok(network), printed.parse());
        }
    }

    #[test]
    fn the_network_of_an_address_keeps_its_leading_bits() {
        for (address, expected) in [
            ("10.1.2.3", "10.1.2.0/24"),
            ("::ffff:10.1.2.3", "10.1.2.0/24"),
            ("2001:db8:1:2:3::4", "2001:db8:1:2::/64"),
        ] {
            let network = Network::containing(address.parse().unwrap(), 24, 64);
            assert_eq!(network.to_string(), expected);
        }
        let one = Network::containing("10.1.2.3".parse().unwrap(), 200, 200);
        assert_eq!(one.to_string(), "10.1.2.3");
    }
}

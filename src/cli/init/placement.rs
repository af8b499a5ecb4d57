//! Decides where the instances of a tier listen for each imported listener.
//!
//! The source's addresses belong to the former host, and `--tier` names one address for each new
//! host. If the source has several, they keep networks apart, so only one of them moves there. The
//! listeners of an inner network must not appear at the address of all clients.
//!
//! The address that moves is the wildcard address, or else a public one, or else a private one. An
//! address that `--tier` names moves, too. None moves if the choice is unclear, as between two
//! private ones. The wildcard address of the other IP version stays. In a tier on loopback, all
//! listeners move.

use super::host::{HostAddress, is_private};
use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};

/// What becomes of a listener's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Placement {
    /// The address stays, because each host has it.
    Unchanged,
    /// The address stays on loopback, where the programs of the former host no longer reach it.
    Loopback,
    /// Each instance listens on its own address.
    OwnAddress,
    /// Like `OwnAddress`, but for a host name that is the wildcard address, unlike in the source.
    AllAddresses,
    /// The address stays, because nothing shows whether it is that of the clients. Other hosts
    /// cannot listen there. The listener is not commented out, since a file needs at least one.
    Undecided,
    /// A private address stays, because an instance would listen on a public one. The listener is
    /// not commented out either.
    Private,
    /// The address is in another network than the one that moves.
    OtherNetwork,
    /// Another listener has this port at the instance's own address.
    PortTaken,
}

impl Placement {
    pub(super) const fn is_commented_out(self) -> bool {
        matches!(self, Self::OtherNetwork | Self::PortTaken)
    }

    /// What the operator has to decide.
    pub(super) const fn todo(self) -> Option<&'static str> {
        match self {
            Self::Unchanged | Self::OwnAddress => None,
            Self::Loopback => Some(
                "only programs on the old host could connect here, and they do not reach the new hosts. Run them there, or write another address into bind. If you keep this host, leave it as it is",
            ),
            Self::AllAddresses => Some(
                "the source listened only on this address, but with a host name in --tier, an instance listens on all of its addresses. If that opens the listener to another network, write this host's address into bind",
            ),
            Self::Undecided => Some(
                "the source has several addresses, and nothing shows which of them --tier replaces. This one belongs to the former host; write this host's address in the same network into bind. If you keep the address, such as a virtual IP, leave it as it is",
            ),
            Self::Private => Some(
                "the source listened only on this private address, and --tier has a public one or a host name, which would open the listener to other networks. Write this host's address in the same network into bind. If you keep the address, leave it as it is",
            ),
            Self::OtherNetwork => Some(
                "the source has several addresses, and --tier names one for each host. Write this host's address in the same network into bind, and remove the # signs",
            ),
            Self::PortTaken => Some(
                "another listener has this port at the instance's address. If this one is needed, write another address of this host into bind, and remove the # signs",
            ),
        }
    }
}

/// Returns a placement for each of `binds`. `others`: the addresses of the source's ports that have
/// no listener, such as that of a web site. Without a tier, the instance is on the source's host.
pub(super) fn place(
    binds: &[SocketAddr],
    others: &[IpAddr],
    tier: &[HostAddress],
) -> Vec<Placement> {
    let mut placements = vec![Placement::Unchanged; binds.len()];
    let Some(first) = tier.first() else { return placements };
    let has_family = |ip: IpAddr| ip.is_ipv6() == first.is_ipv6();
    let is_instance = |ip| tier.contains(&HostAddress::Ip(ip));
    let has_name = tier.iter().any(|host| matches!(host, HostAddress::Name(_)));
    let addresses = || binds.iter().map(SocketAddr::ip).filter(|ip| !ip.is_loopback());
    // The higher, the more clients can reach an address.
    let reach =
        |ip: IpAddr| (has_family(ip), ip.is_unspecified(), !is_private(ip), is_instance(ip));
    let widest = addresses().map(reach).max();
    // Beside a private address, the clients may just as well come over the other IP version.
    let has_rival =
        |ip| addresses().any(|other| other != ip && (is_private(ip) || reach(other) == reach(ip)));
    // The tier may just as well replace the address of another service. A wildcard names no
    // network.
    let has_other = |ip: IpAddr| {
        let specific =
            others.iter().filter(|other| !other.is_loopback() && !other.is_unspecified());
        let mut rivals = specific.filter(|other| **other != ip && !ip.is_unspecified());
        rivals.any(|other| reach(*other) == reach(ip) || is_instance(*other))
    };
    let is_tier_private = tier.iter().all(HostAddress::is_private);
    let mut order: Vec<_> = binds.iter().zip(&mut placements).collect();
    order.sort_by_key(|(bind, _)| !has_family(bind.ip()));
    let mut ports = HashSet::new();
    for (bind, placement) in order {
        let ip = bind.ip();
        let is_on_each_host = ip.is_loopback() || (ip.is_unspecified() && !has_family(ip));
        let is_widest = !is_on_each_host && Some(reach(ip)) == widest;
        // Instances on loopback share a host, and no other host reaches them.
        let moves = first.is_loopback()
            || (!is_on_each_host && is_instance(ip))
            || (is_widest && !has_rival(ip) && !has_other(ip));
        *placement = match (moves, is_on_each_host) {
            (true, _) if is_private(ip) && !is_tier_private => Placement::Private,
            (true, _) if !ports.insert(bind.port()) => Placement::PortTaken,
            (true, _) if has_name && !ip.is_unspecified() => Placement::AllAddresses,
            (true, _) => Placement::OwnAddress,
            (false, true) if ip.is_loopback() => Placement::Loopback,
            (false, true) => Placement::Unchanged,
            (false, false) if is_widest => Placement::Undecided,
            (false, false) => Placement::OtherNetwork,
        };
    }
    placements
}

/// Whether the whole tier is on the host of the source, which listens on the `known` addresses.
/// That the command runs on the tier's host does not show it, since the source may be a copy.
pub(super) fn keeps_host(
    known: &[IpAddr],
    tier: &[HostAddress],
    is_own: impl Fn(IpAddr) -> bool,
) -> bool {
    matches!(tier, [HostAddress::Ip(ip)] if known.contains(ip) && is_own(*ip))
}

#[cfg(test)]
mod tests {
    use super::Placement::{
        AllAddresses, Loopback, OtherNetwork, OwnAddress, PortTaken, Private, Unchanged, Undecided,
    };
    use super::*;

    #[test]
    fn only_the_widest_address_of_the_source_moves_to_the_instances() {
        let hosts = "10.0.0.5 10.0.0.6";
        for (binds, tier, expected) in [
            ("0.0.0.0:1 10.9.0.1:2", "", [Unchanged, Unchanged]),
            ("10.9.0.1:1 10.9.0.1:2", hosts, [OwnAddress, OwnAddress]),
            ("[::]:1 0.0.0.0:1", hosts, [Unchanged, OwnAddress]),
            ("[::]:1 0.0.0.0:1", "fd00::5", [OwnAddress, Unchanged]),
            ("127.0.0.1:1 0.0.0.0:2", hosts, [Loopback, OwnAddress]),
            ("10.9.0.1:1 0.0.0.0:2", hosts, [OtherNetwork, OwnAddress]),
            ("10.9.0.1:1 203.0.113.8:2", hosts, [OtherNetwork, OwnAddress]),
            ("100.64.0.1:1 203.0.113.8:2", "a.test", [OtherNetwork, AllAddresses]),
            ("10.9.0.1:1 10.9.0.1:2", "10.0.0.5 a.test", [Private, Private]),
            ("10.9.0.1:1 10.9.0.1:2", "10.9.0.1 203.0.113.9", [Private, Private]),
            ("[fd00::1]:1 [fd00::1]:2", "2001:db8::5", [Private, Private]),
            ("203.0.113.8:1 203.0.113.8:2", hosts, [OwnAddress, OwnAddress]),
            ("127.0.0.1:1 0.0.0.0:2", "a.test", [Loopback, OwnAddress]),
            ("10.9.0.1:1 10.8.0.1:2", hosts, [Undecided, Undecided]),
            ("203.0.113.8:1 203.0.113.9:1", "a.test", [Undecided, Undecided]),
            ("10.9.0.1:1 [::]:2", hosts, [Undecided, Unchanged]),
            ("10.9.0.1:1 [2001:db8::1]:2", hosts, [Undecided, OtherNetwork]),
            ("203.0.113.8:1 [2001:db8::1]:1", hosts, [OwnAddress, OtherNetwork]),
            ("10.9.0.1:1 10.0.0.6:2", hosts, [OtherNetwork, OwnAddress]),
            ("10.0.0.5:1 0.0.0.0:2", hosts, [OwnAddress, OwnAddress]),
            ("10.0.0.5:1 10.0.0.6:1", hosts, [OwnAddress, PortTaken]),
            ("127.0.0.1:1 10.9.0.1:2", "127.0.0.2", [OwnAddress, OwnAddress]),
            ("[::]:1 0.0.0.0:1", "127.0.0.2", [PortTaken, OwnAddress]),
        ] {
            let parsed: Vec<_> = binds.split(' ').map(|bind| bind.parse().unwrap()).collect();
            let hosts: Vec<_> = tier.split_whitespace().map(|host| host.parse().unwrap()).collect();
            assert_eq!(place(&parsed, &[], &hosts), expected, "{binds} for {tier}");
        }
    }

    #[test]
    fn a_host_is_kept_only_if_the_source_and_this_machine_have_the_address_of_the_tier() {
        for (known, tier, is_own, expected) in [
            ("10.0.0.5", "10.0.0.5", true, true),
            ("10.0.0.5", "10.0.0.5", false, false),
            ("0.0.0.0", "10.0.0.5", true, false),
            ("10.0.0.5", "10.0.0.5 10.0.0.6", true, false),
        ] {
            let hosts: Vec<_> = tier.split(' ').map(|host| host.parse().unwrap()).collect();
            let found = keeps_host(&[known.parse().unwrap()], &hosts, |_| is_own);
            assert_eq!(found, expected, "{known} for {tier}");
        }
    }

    #[test]
    fn a_listener_does_not_move_to_the_network_of_a_port_that_is_left_out() {
        for (bind, other, tier, expected) in [
            ("10.9.0.1:1", "10.8.0.1", "10.8.0.5", Undecided),
            ("10.9.0.1:1", "10.8.0.1", "10.9.0.1", OwnAddress),
            ("10.9.0.1:1", "203.0.113.8", "203.0.113.8", Undecided),
            ("10.9.0.1:1", "203.0.113.8", "203.0.113.9", Private),
            ("10.9.0.1:1", "203.0.113.8", "10.9.0.5", OwnAddress),
            ("10.9.0.1:1", "10.9.0.1", "10.9.0.5", OwnAddress),
            ("10.9.0.1:1", "0.0.0.0", "10.9.0.5", OwnAddress),
            ("203.0.113.8:1", "127.0.0.1", "203.0.113.9", OwnAddress),
            ("0.0.0.0:1", "203.0.113.8", "203.0.113.8", OwnAddress),
        ] {
            let found = place(
                &[bind.parse().unwrap()],
                &[other.parse().unwrap()],
                &[tier.parse().unwrap()],
            );
            assert_eq!(found, [expected], "{bind} beside {other} for {tier}");
        }
    }
}

//! Decides the names, addresses and ports of the instances.
//!
//! An instance listens on the address that it was given, so that several can share a host. With a
//! host name, or without `--tier`, it listens on all IPv4 addresses, unless that would open brokers
//! on loopback to the network. Each port is the first one from its default, plus the offset, that is
//! free for all instances.

use super::host::{BrokerAddress, HostAddress};
use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

/// Why these hosts cannot form a tier.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PlanError {
    #[error("{0} is named twice; each instance needs its own address")]
    Twice(HostAddress),
    #[error("{0} and {1} cannot reach each other; write loopback addresses for all, or for none")]
    Loopback(HostAddress, HostAddress),
    #[error("{0} and {1} cannot reach each other; write IPv6 addresses for all, or for none")]
    Families(HostAddress, HostAddress),
    #[error("no port from {0} on is free")]
    NoPort(u16),
}

/// What a port is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PortUse {
    Mqtt,
    Tls,
    Admin,
    Gossip,
}

impl PortUse {
    pub(super) const ALL: [Self; 4] = [Self::Mqtt, Self::Tls, Self::Admin, Self::Gossip];

    const fn default_port(self) -> u16 {
        match self {
            Self::Mqtt => 1883,
            Self::Tls => 8883,
            Self::Admin => 9090,
            Self::Gossip => 7946,
        }
    }
}

/// How many ports are tried. The ranges of two uses do not overlap.
const PORTS_TRIED: u16 = 100;

/// The largest `--port-offset`, with which all ports that are tried still exist.
pub(super) const PORT_OFFSET_MAX: u16 = u16::MAX - PortUse::Admin.default_port() - PORTS_TRIED;

/// The port at which a CA validates a name (RFC 8555 §8.3).
pub(super) const CHALLENGE_PORT: u16 = 80;

/// The certificate that the tier orders.
#[derive(Debug)]
pub(super) struct PlannedAcme {
    /// At least one. The printed commands use the first.
    pub(super) names: Vec<String>,
    pub(super) accepts_terms: bool,
}

#[derive(Debug)]
pub(super) struct PlannedInstance {
    /// The instance's name. `None`: it is the only one, and has the name of its host.
    pub(super) name: Option<String>,
    /// Where members, operators and the first client reach the instance.
    pub(super) host: HostAddress,
    /// No address was given, and all brokers are on loopback. Such brokers often accept anybody,
    /// because only this host reaches them.
    pub(super) stays_local: bool,
}

impl PlannedInstance {
    pub(super) fn file(&self) -> String {
        format!("{}.toml", self.stem())
    }

    /// The socket of `instance.handover`. Instances on one host share the folder.
    pub(super) fn socket(&self) -> String {
        format!("{}.sock", self.stem())
    }

    fn stem(&self) -> &str {
        self.name.as_deref().unwrap_or("tidegate")
    }

    pub(super) fn bind_ip(&self, purpose: PortUse) -> IpAddr {
        let is_for_clients = matches!(purpose, PortUse::Mqtt | PortUse::Tls);
        match self.host {
            HostAddress::Ip(ip) if self.name.is_some() || self.stays_local || !is_for_clients => ip,
            _ => Ipv4Addr::UNSPECIFIED.into(),
        }
    }

    /// Whether a broker would have this address of the instance, running or not.
    fn collides(&self, bind: SocketAddr, broker: &BrokerAddress) -> bool {
        // The operator may open a local instance to all addresses.
        let may_be_everywhere = bind.ip().is_unspecified() || self.stays_local;
        let is_on_host = broker.host == self.host || may_be_everywhere && broker.host.is_loopback();
        is_on_host && broker.port == bind.port()
    }
}

#[derive(Debug)]
pub(super) struct TierPlan {
    /// At least one.
    pub(super) instances: Vec<PlannedInstance>,
    /// `None`: without `--acme`.
    pub(super) acme: Option<PlannedAcme>,
    /// In the order of [`PortUse::ALL`].
    ports: [u16; 4],
    port_offset: u16,
}

impl TierPlan {
    /// `imported_ports`: those of the listeners of `--from`. `is_in_use`: whether a program on this
    /// host has an address.
    pub(super) fn new(
        tier: &[HostAddress],
        brokers: &[BrokerAddress],
        imported_ports: &[u16],
        port_offset: u16,
        is_in_use: impl Fn(PortUse, SocketAddr) -> bool,
    ) -> Result<Self, PlanError> {
        check(tier)?;
        let member = |(host, number): (&HostAddress, u32)| PlannedInstance {
            name: Some(format!("lb-{number}")),
            host: host.clone(),
            stays_local: false,
        };
        let mut instances: Vec<_> = tier.iter().zip(1..).map(member).collect();
        if instances.is_empty() {
            let stays_local =
                !brokers.is_empty() && brokers.iter().all(|broker| broker.host.is_loopback());
            instances.push(PlannedInstance {
                name: None,
                host: HostAddress::LOOPBACK,
                stays_local,
            });
        }
        let mut ports = [0; 4];
        for (purpose, chosen) in PortUse::ALL.into_iter().zip(&mut ports) {
            let is_taken = |instance: &PlannedInstance, port| {
                let bind = SocketAddr::new(instance.bind_ip(purpose), port);
                // The sockets of this host say nothing about a host with a name.
                matches!(instance.host, HostAddress::Ip(_)) && is_in_use(purpose, bind)
                    || brokers.iter().any(|broker| instance.collides(bind, broker))
            };
            let first = purpose.default_port() + port_offset;
            *chosen = (first..first + PORTS_TRIED)
                .filter(|port| purpose != PortUse::Admin || !imported_ports.contains(port))
                .find(|port| !instances.iter().any(|instance| is_taken(instance, *port)))
                .ok_or(PlanError::NoPort(first))?;
        }
        Ok(Self { instances, acme: None, ports, port_offset })
    }

    /// Whether the admin API gets TLS, because its token might cross a public network.
    pub(super) fn has_admin_tls(&self) -> bool {
        !self.instances.iter().all(|instance| instance.host.is_private())
    }

    /// The port that the instances have unless it is taken.
    pub(super) const fn preferred_port(&self, purpose: PortUse) -> u16 {
        purpose.default_port() + self.port_offset
    }

    /// The port of `acme.bind`. It does not move if it is taken, since the CA would not follow.
    pub(super) const fn challenge_port(&self) -> u16 {
        CHALLENGE_PORT + self.port_offset
    }

    pub(super) const fn port(&self, purpose: PortUse) -> u16 {
        self.ports[purpose as usize]
    }

    pub(super) fn bind(&self, instance: &PlannedInstance, purpose: PortUse) -> SocketAddr {
        SocketAddr::new(instance.bind_ip(purpose), self.port(purpose))
    }

    /// `HOST:PORT`, as others reach it.
    pub(super) fn address(&self, instance: &PlannedInstance, purpose: PortUse) -> String {
        format!("{}:{}", instance.host.bracketed(), self.port(purpose))
    }
}

fn check(tier: &[HostAddress]) -> Result<(), PlanError> {
    for (index, host) in tier.iter().enumerate() {
        let first = &tier[0];
        if tier[..index].contains(host) {
            return Err(PlanError::Twice(host.clone()));
        }
        if host.is_loopback() != first.is_loopback() {
            return Err(PlanError::Loopback(first.clone(), host.clone()));
        }
        if host.is_ipv6() != first.is_ipv6() {
            return Err(PlanError::Families(first.clone(), host.clone()));
        }
    }
    Ok(())
}

/// Asks the kernel, by binding the address for a moment. An address of another host is not in use.
pub(super) fn is_in_use(purpose: PortUse, addr: SocketAddr) -> bool {
    let error = match purpose {
        PortUse::Gossip => UdpSocket::bind(addr).err(),
        PortUse::Mqtt | PortUse::Tls | PortUse::Admin => bind_without_listening(addr).err(),
    };
    error.is_some_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

/// Fails if the address has a listener, and is in the way of none that starts meanwhile.
fn bind_without_listening(addr: SocketAddr) -> io::Result<()> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&addr.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(tier: &str, broker: &str, in_use: &[&str]) -> Result<TierPlan, PlanError> {
        let tier: Vec<_> = tier.split_terminator(',').map(|host| host.parse().unwrap()).collect();
        let is_in_use = |_, addr: SocketAddr| in_use.contains(&addr.to_string().as_str());
        TierPlan::new(&tier, &[broker.parse().unwrap()], &[], 0, is_in_use)
    }

    #[test]
    fn an_instance_listens_on_its_address_or_on_all() {
        for (tier, mqtt, admin) in [
            ("", "0.0.0.0:1883", "127.0.0.1:9090"),
            ("127.0.0.2,127.0.0.3", "127.0.0.2:1883", "127.0.0.2:9090"),
            ("fd00::5", "[fd00::5]:1883", "[fd00::5]:9090"),
            ("lb.example,10.0.0.6", "0.0.0.0:1883", "0.0.0.0:9090"),
        ] {
            let plan = plan(tier, "emqx:1883", &[]).unwrap();
            let bind = |purpose| plan.bind(&plan.instances[0], purpose).to_string();
            assert_eq!([bind(PortUse::Mqtt), bind(PortUse::Admin)], [mqtt, admin]);
        }
    }

    #[test]
    fn brokers_on_loopback_are_opened_only_to_an_address_that_was_given() {
        for (tier, broker, expected) in [
            ("", "localhost:1", "127.0.0.1"),
            ("", "127.0.0.7:1", "127.0.0.1"),
            ("", "[::1]:1", "127.0.0.1"),
            ("", "10.0.0.11:1", "0.0.0.0"),
            ("10.0.0.5", "localhost:1", "10.0.0.5"),
        ] {
            let plan = plan(tier, broker, &[]).unwrap();
            for purpose in [PortUse::Mqtt, PortUse::Tls] {
                assert_eq!(plan.instances[0].bind_ip(purpose).to_string(), expected, "{broker}");
            }
        }
    }

    #[test]
    fn ports_of_brokers_and_other_programs_are_left_to_them() {
        for (tier, broker, in_use, ports) in [
            ("", "localhost:1883", &[][..], [1884, 8883, 9090, 7946]),
            ("", "localhost:1883", &["127.0.0.1:1884", "127.0.0.1:9090"], [1885, 8883, 9091, 7946]),
            ("127.0.0.2", "localhost:1883", &[], [1883, 8883, 9090, 7946]),
            ("10.0.0.5,10.0.0.6", "10.0.0.6:1883", &["10.0.0.5:7946"], [1884, 8883, 9090, 7947]),
            ("a.example", "a.example:1883", &["0.0.0.0:8883"], [1884, 8883, 9090, 7946]),
        ] {
            assert_eq!(plan(tier, broker, in_use).unwrap().ports, ports, "{tier} {broker}");
        }
        assert_eq!(
            TierPlan::new(&[], &[], &[], 0, |_, _| true).unwrap_err(),
            PlanError::NoPort(1883)
        );
    }

    #[test]
    fn an_offset_moves_all_ports() {
        let plan = TierPlan::new(&[], &[], &[], 20_000, |_, addr| addr.port() == 29_090).unwrap();
        assert_eq!(plan.ports, [21_883, 28_883, 29_091, 27_946]);
        let admin_is_full = |purpose, _| purpose == PortUse::Admin;
        let error = TierPlan::new(&[], &[], &[], PORT_OFFSET_MAX, admin_is_full).unwrap_err();
        assert_eq!(error, PlanError::NoPort(65_435));
    }

    #[test]
    fn hosts_that_cannot_form_a_tier_are_refused() {
        let error = |tier| plan(tier, "emqx:1883", &[]).unwrap_err();
        assert!(matches!(error("a,b,A"), PlanError::Twice(_)));
        assert!(matches!(error("localhost,10.0.0.6"), PlanError::Loopback(..)));
        assert!(matches!(error("10.0.0.5,fd00::6"), PlanError::Families(..)));
        assert!(matches!(error("fd00::5,lb-2"), PlanError::Families(..)));
    }
}

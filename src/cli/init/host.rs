//! The hosts on the command line of `init`. What is accepted here needs no escaping in TOML, a
//! certificate or a shell.

use rustls::pki_types::DnsName;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// Why a host is invalid. clap puts the option and the value before the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum HostAddressError {
    #[error("write an IP address or a host name, without a port")]
    Host,
    #[error("write a DNS name, such as mqtt.example.com")]
    Name,
    #[error("write an address at which one host can be reached")]
    Unreachable,
    #[error("write NAME:PORT, such as emqx.internal:1883, 10.0.0.11:1883 or [fd00::11]:1883")]
    Broker,
}

/// The host of an instance or a broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum HostAddress {
    Ip(IpAddr),
    Name(String),
}

impl HostAddress {
    pub(super) const LOOPBACK: Self = Self::Ip(IpAddr::V4(Ipv4Addr::LOCALHOST));

    pub(super) const fn is_loopback(&self) -> bool {
        matches!(self, Self::Ip(ip) if ip.is_loopback())
    }

    /// Whether only a private network can reach the host at this address. A name may have any
    /// address.
    pub(super) const fn is_private(&self) -> bool {
        matches!(self, Self::Ip(ip) if ip.is_loopback() || is_private(*ip))
    }

    pub(super) const fn is_ipv6(&self) -> bool {
        matches!(self, Self::Ip(IpAddr::V6(_)))
    }

    /// As before a colon: an IPv6 address has brackets.
    pub(super) fn bracketed(&self) -> String {
        if self.is_ipv6() { format!("[{self}]") } else { self.to_string() }
    }
}

impl fmt::Display for HostAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) => ip.fmt(f),
            Self::Name(name) => name.fmt(f),
        }
    }
}

impl FromStr for HostAddress {
    type Err = HostAddressError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        let Ok(ip) = bare.parse().map(|ip: IpAddr| ip.to_canonical()) else {
            let name = dns_name(text).map_err(|_| HostAddressError::Host)?;
            return Ok(if name == "localhost" { Self::LOOPBACK } else { Self::Name(name) });
        };
        let is_special = match ip {
            IpAddr::V4(ip) => ip.is_broadcast(),
            // It would need the name of an interface.
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        if is_special || ip.is_unspecified() || ip.is_multicast() {
            return Err(HostAddressError::Unreachable);
        }
        Ok(Self::Ip(ip))
    }
}

pub(super) const fn is_private(ip: IpAddr) -> bool {
    match ip {
        // The last is the shared address space of RFC 6598, which overlay networks use.
        IpAddr::V4(ip) => {
            ip.is_private() || ip.is_link_local() || matches!(ip.octets(), [100, 64..128, ..])
        }
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_unicast_link_local(),
    }
}

/// A name as certificates have it: in lower case, without a dot at the end. A mistyped IPv4 address
/// is none.
pub(super) fn dns_name(text: &str) -> Result<String, HostAddressError> {
    let name = DnsName::try_from(text).map_err(|_| HostAddressError::Name)?;
    Ok(name.as_ref().trim_end_matches('.').to_ascii_lowercase())
}

/// One broker, or the name of several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BrokerAddress {
    pub(super) host: HostAddress,
    pub(super) port: u16,
}

/// Whether two brokers have the same host and different ports.
pub(super) fn has_shared_host(brokers: &[BrokerAddress]) -> bool {
    brokers
        .iter()
        .any(|one| brokers.iter().any(|other| other.host == one.host && other.port != one.port))
}

impl fmt::Display for BrokerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host.bracketed(), self.port)
    }
}

impl FromStr for BrokerAddress {
    type Err = HostAddressError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        // The form that the configuration has.
        let text = text.strip_prefix("dns+a://").unwrap_or(text);
        let (written, port) = text.rsplit_once(':').ok_or(HostAddressError::Broker)?;
        let port = port.parse().ok().filter(|port| *port > 0).ok_or(HostAddressError::Broker)?;
        // Without brackets, the port may be the last group of the address.
        if written.parse::<Ipv6Addr>().is_ok() {
            return Err(HostAddressError::Broker);
        }
        let host = match written.parse() {
            // The dot keeps the name out of the search list.
            Ok(HostAddress::Name(name)) if written.ends_with('.') => HostAddress::Name(name + "."),
            Err(HostAddressError::Host) => return Err(HostAddressError::Broker),
            host => host?,
        };
        Ok(Self { host, port })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_have_one_spelling() {
        for (text, expected) in [
            (" 10.0.0.5", "10.0.0.5"),
            ("::ffff:10.0.0.5", "10.0.0.5"),
            ("[FD00:0::5]", "fd00::5"),
            ("LB-1.Example.", "lb-1.example"),
            ("localhost", "127.0.0.1"),
        ] {
            assert_eq!(text.parse::<HostAddress>().unwrap().to_string(), expected);
        }
    }

    #[test]
    fn what_is_no_host_is_refused() {
        for text in ["", "10.0.0.5:7946", "10.0.0.256", "10.0.0", "a b", "a\"", "-a", "ä", "[a]"] {
            assert_eq!(text.parse::<HostAddress>(), Err(HostAddressError::Host), "{text}");
        }
        for text in ["0.0.0.0", "::", "224.0.0.1", "255.255.255.255", "fe80::1"] {
            assert_eq!(text.parse::<HostAddress>(), Err(HostAddressError::Unreachable), "{text}");
        }
    }

    #[test]
    fn a_broker_needs_a_port() {
        for text in ["emqx:1883", "emqx.internal.:1", "10.0.0.11:1883", "[fd00::11]:1883"] {
            assert_eq!(text.parse::<BrokerAddress>().unwrap().to_string(), text);
        }
        assert_eq!("dns+a://emqx:1883".parse::<BrokerAddress>(), "emqx:1883".parse());
        for text in ["emqx", "emqx:", "emqx:0", "emqx:65536", ":1883", "fd00::1:1", "mqtt://a:1"] {
            assert_eq!(text.parse::<BrokerAddress>(), Err(HostAddressError::Broker), "{text}");
        }
    }
}

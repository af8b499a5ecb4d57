//! The PROXY protocol of HAProxy (`doc/proxy-protocol.txt`), versions 1 and 2. Section numbers in
//! comments refer to that document.
//!
//! Whether a header is expected is set in the configuration and never detected (section 5).

#![cfg_attr(
    not(test),
    deny(clippy::indexing_slicing, clippy::arithmetic_side_effects, clippy::as_conversions)
)]

mod checksum;
pub mod decode;
pub mod encode;
pub mod tlv;

#[cfg(test)]
mod round_trip_tests;

pub use crate::reader::Decoded;
pub use decode::{DecodedHeader, ProxyError, decode};
pub use encode::{HEADER_BYTES_MAX, V1_UNKNOWN, carries_name, encode_v1, encode_v2, v2_local};
pub use tlv::{Ssl, Tlvs};

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The first twelve bytes of a version 2 header (section 2.2).
pub(crate) const V2_SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";

/// The data about a client that a header contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header<'a> {
    /// The client's address.
    pub source: SocketAddr,
    /// The address that the client connected to.
    pub destination: SocketAddr,
    /// Only in version 2. `None` for a client without TLS.
    pub tls: Option<TlsInfo<'a>>,
    /// Only in version 2: the TLVs from a load balancer in front of tidegate. They are added if
    /// they fit and `tls` does not replace them.
    pub forwarded: Tlvs<'a>,
}

/// The TLS properties of a client. Strings that the format or a receiver does not accept are
/// omitted from the header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TlsInfo<'a> {
    /// For example `TLSv1.3`; US-ASCII.
    pub version: &'a str,
    /// Name of the cipher suite; US-ASCII.
    pub cipher: &'a str,
    /// The negotiated protocol.
    pub alpn: Option<&'a [u8]>,
    /// The server name (SNI) that the client requested.
    pub authority: Option<&'a str>,
    /// Common name of the client's certificate. Written only if it was verified, because brokers
    /// use it as the client's identity.
    pub client_cn: Option<&'a str>,
    /// Whether the client sent a certificate, on this connection or in the session that it
    /// resumes.
    pub client_cert_presented: bool,
    /// Whether the connection resumes a session. The certificate was then sent on an earlier
    /// connection.
    pub resumed: bool,
    /// Whether the certificate was verified.
    pub verified: bool,
}

/// Source and destination of the same family, as encoded.
#[derive(Clone, Copy)]
enum AddressPair {
    V4(Ipv4Addr, Ipv4Addr),
    V6(Ipv6Addr, Ipv6Addr),
}

impl AddressPair {
    /// IPv4 if both are, including IPv4-mapped IPv6 from a dual-stack socket. Otherwise an IPv4
    /// address is mapped to IPv6.
    const fn of(source: SocketAddr, destination: SocketAddr) -> Self {
        match (source.ip().to_canonical(), destination.ip().to_canonical()) {
            (IpAddr::V4(source), IpAddr::V4(destination)) => Self::V4(source, destination),
            (source, destination) => Self::V6(mapped(source), mapped(destination)),
        }
    }
}

const fn mapped(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    }
}

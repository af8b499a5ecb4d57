//! Encodes PROXY headers. Doubtful values are omitted, because brokers close the connection on a
//! value that they do not accept.
//!
//! EMQX rejects control characters, and no receiver expects a name of more than 255 bytes.

use super::checksum::crc32c;
use super::tlv::{self, Ssl, tlv_length};
use super::{AddressPair, Header, TlsInfo, V2_SIGNATURE};
use std::fmt;
use std::net::{Ipv6Addr, SocketAddr};

/// Maximum size of a header from [`encode_v2`]: one TCP segment with the minimum MSS of IPv4 (576 -
/// 40). It then arrives in one piece, which receivers may require (section 2.2). Names that do not
/// fit are omitted.
pub const HEADER_BYTES_MAX: usize = 536;

const NAME_BYTES_MAX: usize = 255;

/// Version 1 without addresses. Section 2.1 advises against it for health checks; they use
/// [`encode_v1`] with their socket's addresses.
pub const V1_UNKNOWN: &[u8] = b"PROXY UNKNOWN\r\n";

/// Version 2 with the command LOCAL, for tidegate's own connections: the receiver uses the
/// addresses of the socket. Some brokers do not support it (`health::ProxyHeader`), so it is sent
/// only if configured.
///
/// The document allows a length of 0, but EMQX 5.8.9 then discards the first bytes after the
/// header. It therefore contains an empty NOOP.
pub const fn v2_local() -> &'static [u8] {
    b"\r\n\r\n\0\r\nQUIT\n\x20\x00\x00\x03\x04\x00\x00"
}

/// Version 1 (section 2.1): at most 104 bytes, without TLS properties.
pub fn encode_v1(header: &Header<'_>) -> Vec<u8> {
    let (source, destination) = (header.source.port(), header.destination.port());
    match AddressPair::of(header.source, header.destination) {
        AddressPair::V4(from, to) => {
            format!("PROXY TCP4 {from} {to} {source} {destination}\r\n").into_bytes()
        }
        AddressPair::V6(from, to) => {
            let (from, to) = (HexGroups(from), HexGroups(to));
            format!("PROXY TCP6 {from} {to} {source} {destination}\r\n").into_bytes()
        }
    }
}

/// IPv6 in hexadecimal groups, as section 2.1 requires. `Display` writes the end of an IPv4-mapped
/// address with dots.
struct HexGroups(Ipv6Addr);

impl fmt::Display for HexGroups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.segments() {
            [0, 0, 0, 0, 0, 0xffff, high, low] => write!(f, "::ffff:{high:x}:{low:x}"),
            _ => self.0.fmt(f),
        }
    }
}

/// Version 2 (section 2.2): at most [`HEADER_BYTES_MAX`] bytes.
pub fn encode_v2(header: &Header<'_>) -> Vec<u8> {
    let mut out = Vec::with_capacity(128);
    out.extend(V2_SIGNATURE);
    // Family and length are filled in at the end.
    out.extend([0x21, 0, 0, 0]);
    let family = write_addresses(header.source, header.destination, &mut out);
    if let Some(tls) = &header.tls {
        write_tls(tls, &mut out);
    }
    let has_sum = header.forwarded.find(tlv::CRC32C).is_some();
    forward_tlvs(header, has_sum, &mut out);
    if has_sum {
        tlv::write(tlv::CRC32C, &[0; 4], &mut out);
    }
    let length = u16::try_from(out.len().saturating_sub(16)).unwrap_or_default();
    let [high, low] = length.to_be_bytes();
    for (byte, value) in out.iter_mut().skip(13).zip([family, high, low]) {
        *byte = value;
    }
    if has_sum {
        let sum = crc32c(&[&out]).to_be_bytes();
        out.truncate(out.len().saturating_sub(sum.len()));
        out.extend(sum);
    }
    out
}

/// Appends the TLVs from a load balancer in front: one of each type, those that brokers use first,
/// as far as they fit. Padding and its checksum, which is invalid for the new header, are dropped.
fn forward_tlvs(header: &Header<'_>, has_sum: bool, out: &mut Vec<u8>) {
    const PREFERRED: [u8; 3] = [tlv::SSL, tlv::AUTHORITY, tlv::ALPN];
    let bytes_max = HEADER_BYTES_MAX.saturating_sub(if has_sum { tlv_length(4) } else { 0 });
    let mut written = Vec::new();
    if header.tls.is_some() {
        written.extend(PREFERRED);
    }
    let all = header.forwarded.iter().map(|(kind, _)| kind);
    for kind in PREFERRED.into_iter().chain(all) {
        if matches!(kind, tlv::CRC32C | tlv::NOOP) || written.contains(&kind) {
            continue;
        }
        written.push(kind);
        let Some(value) = header.forwarded.find(kind) else {
            continue;
        };
        let space = bytes_max.saturating_sub(out.len());
        if let Some(ssl) = header.forwarded.ssl().filter(|_| kind == tlv::SSL) {
            tlv::write(kind, &filter_ssl(&ssl, space), out);
        } else if tlv_length(value.len()) <= space {
            tlv::write(kind, value, out);
        }
    }
}

/// Filters an SSL TLV. Drops what is too long (a whole certificate), and an identity that was not
/// verified, because brokers use the name whatever the other fields contain. Keeps one TLV of each
/// type, because receivers differ in which of two names they use.
fn filter_ssl(ssl: &Ssl<'_>, space: usize) -> Vec<u8> {
    let mut value = vec![ssl.client];
    value.extend(ssl.verify.to_be_bytes());
    let mut written = Vec::new();
    for (kind, inner) in ssl.tlvs.iter() {
        let is_good = match kind {
            tlv::SSL_CN => ssl.verified_common_name().is_some(),
            tlv::SSL_CLIENT_CERT => ssl.is_verified(),
            _ => true,
        };
        let length = value.len().saturating_add(tlv_length(inner.len()));
        if is_good && !written.contains(&kind) && tlv_length(length) <= space {
            tlv::write(kind, inner, &mut value);
        }
        written.push(kind);
    }
    value
}

/// Appends the addresses. Returns the byte for family and transport.
fn write_addresses(source: SocketAddr, destination: SocketAddr, out: &mut Vec<u8>) -> u8 {
    let family = match AddressPair::of(source, destination) {
        AddressPair::V4(from, to) => {
            out.extend(from.octets());
            out.extend(to.octets());
            0x11
        }
        AddressPair::V6(from, to) => {
            out.extend(from.octets());
            out.extend(to.octets());
            0x21
        }
    };
    out.extend(source.port().to_be_bytes());
    out.extend(destination.port().to_be_bytes());
    family
}

fn write_tls<'a>(tls: &TlsInfo<'a>, out: &mut Vec<u8>) {
    // Values are selected by importance until the header is full: the client's identity, the
    // version, which the document requires, the server name, and the others. Space for the SSL
    // TLV itself is reserved first.
    let mut space = HEADER_BYTES_MAX.saturating_sub(out.len()).saturating_sub(tlv_length(5));
    let mut choose = |value: Option<&'a [u8]>| {
        let left = space.checked_sub(tlv_length(value?.len()))?;
        space = left;
        value
    };
    let is_known = tls.client_cert_presented && tls.verified;
    let client_cn = choose(tls.client_cn.filter(|_| is_known).and_then(name));
    let version = choose(ascii(tls.version.as_bytes()));
    let authority = choose(tls.authority.and_then(name));
    let alpn = choose(tls.alpn.and_then(ascii));
    let cipher = choose(ascii(tls.cipher.as_bytes()));
    let put = |kind, value: Option<&[u8]>, out: &mut Vec<u8>| {
        if let Some(value) = value {
            tlv::write(kind, value, out);
        }
    };
    let certificate = match (tls.client_cert_presented, tls.resumed) {
        (false, _) => 0,
        (true, false) => tlv::CLIENT_CERT_CONN | tlv::CLIENT_CERT_SESS,
        (true, true) => tlv::CLIENT_CERT_SESS,
    };
    let mut ssl = Vec::with_capacity(64);
    ssl.push(tlv::CLIENT_SSL | certificate);
    // Zero means that the client sent a certificate and it was verified.
    ssl.extend(u32::from(!is_known).to_be_bytes());
    put(tlv::SSL_VERSION, version, &mut ssl);
    put(tlv::SSL_CN, client_cn, &mut ssl);
    put(tlv::SSL_CIPHER, cipher, &mut ssl);
    put(tlv::ALPN, alpn, out);
    put(tlv::AUTHORITY, authority, out);
    tlv::write(tlv::SSL, &ssl, out);
}

/// Whether a header of version 2 can carry this common name.
pub fn carries_name(text: &str) -> bool {
    name(text).is_some()
}

/// A common name or host name: UTF-8 without control characters.
fn name(text: &str) -> Option<&[u8]> {
    let good = (1..=NAME_BYTES_MAX).contains(&text.len()) && !text.chars().any(char::is_control);
    good.then_some(text.as_bytes())
}

/// A name from the protocol: printable US-ASCII.
fn ascii(bytes: &[u8]) -> Option<&[u8]> {
    let printable = |byte: &u8| byte.is_ascii_graphic() || *byte == b' ';
    let good = (1..=NAME_BYTES_MAX).contains(&bytes.len()) && bytes.iter().all(printable);
    good.then_some(bytes)
}

#[cfg(test)]
#[path = "encode_tests.rs"]
mod tests;

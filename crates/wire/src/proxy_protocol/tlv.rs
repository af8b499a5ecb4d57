//! The TLVs of a version 2 header (section 2.2): type, length (2), value.

use super::checksum::crc32c;
use super::decode::ProxyError;
use crate::reader::Reader;

/// ALPN (2.2.1).
pub const ALPN: u8 = 0x01;
/// The server name (SNI) that the client requested (2.2.2).
pub const AUTHORITY: u8 = 0x02;
/// CRC-32C of the whole header (2.2.3).
pub const CRC32C: u8 = 0x03;
/// Padding (2.2.4).
pub const NOOP: u8 = 0x04;
/// Up to 128 opaque bytes (2.2.5).
pub const UNIQUE_ID: u8 = 0x05;
/// Client flags, verification result, and nested TLVs (2.2.6).
pub const SSL: u8 = 0x20;
/// Inside [`SSL`]: the TLS version.
pub const SSL_VERSION: u8 = 0x21;
/// Inside [`SSL`]: the common name of the client's certificate.
pub const SSL_CN: u8 = 0x22;
/// Inside [`SSL`]: the cipher suite.
pub const SSL_CIPHER: u8 = 0x23;
/// Inside [`SSL`]: the client's whole certificate.
pub const SSL_CLIENT_CERT: u8 = 0x28;

/// The client is connected by TLS.
pub const CLIENT_SSL: u8 = 0x01;
/// The client sent a certificate on this connection.
pub const CLIENT_CERT_CONN: u8 = 0x02;
/// The client sent a certificate at least once in this TLS session.
pub const CLIENT_CERT_SESS: u8 = 0x04;

/// A sequence of well-formed TLVs. It may contain unknown types, and values are as received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tlvs<'a> {
    bytes: &'a [u8],
}

impl<'a> Tlvs<'a> {
    /// No TLVs.
    pub const EMPTY: Self = Self { bytes: &[] };

    /// Checks the framing, also inside [`SSL`], and the lengths that the document defines.
    /// Checksums need the whole header: see `check_sum`.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, ProxyError> {
        let mut reader = Reader::new(bytes);
        while !reader.is_empty() {
            let (kind, value) = read(&mut reader).ok_or(ProxyError::Tlv)?;
            let right = match kind {
                CRC32C => value.len() == 4,
                UNIQUE_ID => value.len() <= 128,
                SSL => Ssl::parse(value).is_some(),
                _ => true,
            };
            if !right {
                return Err(ProxyError::Tlv);
            }
        }
        Ok(Self { bytes })
    }

    /// Checks every [`CRC32C`] against `header`, which must end with these TLVs (2.2.3).
    pub(super) fn check_sum(&self, header: &[u8]) -> Result<(), ProxyError> {
        let mut reader = Reader::new(self.bytes);
        while let Some((kind, value)) = read(&mut reader) {
            if kind != CRC32C {
                continue;
            }
            let after = reader.rest();
            let before = after
                .len()
                .checked_add(value.len())
                .and_then(|tail| header.len().checked_sub(tail))
                .and_then(|length| header.get(..length))
                .ok_or(ProxyError::Checksum)?;
            if crc32c(&[before, &[0; 4], after]).to_be_bytes() != value {
                return Err(ProxyError::Checksum);
            }
        }
        Ok(())
    }

    /// The encoded TLVs.
    pub const fn as_bytes(&self) -> &'a [u8] {
        self.bytes
    }

    /// Types and values, in order.
    pub fn iter(&self) -> impl Iterator<Item = (u8, &'a [u8])> + use<'a> {
        let mut reader = Reader::new(self.bytes);
        std::iter::from_fn(move || read(&mut reader))
    }

    /// The first value of this type.
    pub fn find(&self, kind: u8) -> Option<&'a [u8]> {
        self.iter().find(|(found, _)| *found == kind).map(|(_, value)| value)
    }

    /// The server name that the client requested, if it is valid text.
    pub fn authority(&self) -> Option<&'a str> {
        text(self.find(AUTHORITY)?)
    }

    /// The SSL TLV of a sender that terminated TLS itself. If the sender only forwarded the
    /// client's TLS, the flag for TLS is not set.
    pub fn terminated_tls(&self) -> Option<Ssl<'a>> {
        self.ssl().filter(|ssl| ssl.client & CLIENT_SSL != 0)
    }

    /// The SSL TLV, if there is one.
    pub fn ssl(&self) -> Option<Ssl<'a>> {
        self.find(SSL).and_then(Ssl::parse)
    }
}

/// The value of [`SSL`] (2.2.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ssl<'a> {
    /// Flags: [`CLIENT_SSL`], [`CLIENT_CERT_CONN`], [`CLIENT_CERT_SESS`].
    pub client: u8,
    /// 0 = the client sent a certificate and it was verified.
    pub verify: u32,
    /// Nested TLVs: [`SSL_VERSION`], [`SSL_CN`], [`SSL_CIPHER`] ...
    pub tlvs: Tlvs<'a>,
}

impl<'a> Ssl<'a> {
    fn parse(value: &'a [u8]) -> Option<Self> {
        let mut reader = Reader::new(value);
        let client = reader.u8()?;
        let verify = reader.u32()?;
        let bytes = reader.rest();
        while !reader.is_empty() {
            read(&mut reader)?;
        }
        Some(Self { client, verify, tlvs: Tlvs { bytes } })
    }

    /// The common name of a certificate that the sender verified, if it is valid text.
    pub fn verified_common_name(&self) -> Option<&'a str> {
        let name = self.tlvs.find(SSL_CN).filter(|_| self.is_verified())?;
        text(name)
    }

    /// Whether the sender has verified a certificate whose common name is not valid text.
    pub fn has_unusable_common_name(&self) -> bool {
        self.is_verified() && self.tlvs.find(SSL_CN).is_some_and(|name| text(name).is_none())
    }

    /// Whether the client sent a certificate and the sender verified it. Both the flags and the
    /// result must say so.
    pub const fn is_verified(&self) -> bool {
        self.verify == 0 && self.client & (CLIENT_CERT_CONN | CLIENT_CERT_SESS) != 0
    }
}

/// UTF-8 without control characters, fit for logs and brokers.
fn text(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok()?;
    (!text.is_empty() && !text.contains(char::is_control)).then_some(text)
}

fn read<'a>(reader: &mut Reader<'a>) -> Option<(u8, &'a [u8])> {
    let mut ahead = *reader;
    let found = (ahead.u8()?, ahead.prefixed()?);
    *reader = ahead;
    Some(found)
}

pub(super) const fn tlv_length(value_length: usize) -> usize {
    value_length.saturating_add(3)
}

/// Appends one TLV. Appends nothing if the value is longer than 65535 bytes.
pub(super) fn write(kind: u8, value: &[u8], out: &mut Vec<u8>) {
    if let Ok(length) = u16::try_from(value.len()) {
        out.push(kind);
        out.extend(length.to_be_bytes());
        out.extend(value);
    }
}

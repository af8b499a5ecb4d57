//! The common name of a certificate's subject, in any of the ASN.1 string types, and its serial
//! number.
//!
//! The result equals that of OpenSSL (`ASN1_STRING_to_UTF8`), because brokers compare it with names
//! that OpenSSL produced.

use std::fmt::Write as _;
use x509_parser::asn1_rs::{Any, Class, Tag};

/// Bytes that are kept of a serial number. RFC 5280 §4.1.2.2 allows 20, and some CAs exceed that.
const SERIAL_BYTES_MAX: usize = 32;

/// What operators know a certificate by.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateNames {
    /// The first common name of the subject.
    pub common_name: Option<Box<str>>,
    /// The serial number in hexadecimal, as `openssl x509 -serial` prints it.
    pub serial: Box<str>,
}

impl CertificateNames {
    /// `None`: the certificate is malformed.
    pub fn read(der: &[u8]) -> Option<Self> {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
        let name = certificate.subject().iter_common_name().next();
        let common_name = name.and_then(|name| text(name.attr_value())).map(Into::into);
        Some(Self { common_name, serial: serial_text(certificate.raw_serial()) })
    }
}

fn serial_text(integer: &[u8]) -> Box<str> {
    // DER puts a zero before a first byte that would read as a sign.
    let bytes = integer.strip_prefix(&[0]).filter(|rest| !rest.is_empty()).unwrap_or(integer);
    let mut digits = String::new();
    for byte in bytes.iter().take(SERIAL_BYTES_MAX) {
        // Writing to a string does not fail.
        write!(digits, "{byte:02X}").ok();
    }
    digits.into()
}

/// The first common name of the subject.
pub fn common_name(der: &[u8]) -> Option<Box<str>> {
    CertificateNames::read(der)?.common_name
}

/// Whether the subject has a common name at all, even one that [`common_name`] does not return.
pub fn has_common_name(der: &[u8]) -> bool {
    let parsed = x509_parser::parse_x509_certificate(der);
    parsed.is_ok_and(|(_, certificate)| certificate.subject().iter_common_name().next().is_some())
}

/// `None`: not a string, empty, or with control characters.
fn text(value: &Any<'_>) -> Option<String> {
    string(value).filter(|text| !text.is_empty() && !text.contains(char::is_control))
}

/// `None`: not a string type, or incomplete or invalid characters.
pub fn string(value: &Any<'_>) -> Option<String> {
    let bytes = value.data;
    // DER has no constructed strings.
    if value.class() != Class::Universal || value.header.is_constructed() {
        return None;
    }
    match value.tag() {
        Tag::Utf8String => String::from_utf8(bytes.to_vec()).ok(),
        // One byte is one character. T.61 is read as Latin-1, because that is what certificates
        // contain, whatever the standard says.
        Tag::NumericString
        | Tag::PrintableString
        | Tag::T61String
        | Tag::Ia5String
        | Tag::VisibleString => Some(bytes.iter().copied().map(char::from).collect()),
        // UCS-2, which has no surrogates, neither alone nor in pairs.
        Tag::BmpString => characters::<2>(bytes),
        Tag::UniversalString => characters::<4>(bytes),
        _ => None,
    }
}

fn characters<const WIDTH: usize>(bytes: &[u8]) -> Option<String> {
    let units = bytes.chunks(WIDTH).map(|unit| {
        let unit: [u8; WIDTH] = unit.try_into().ok()?;
        let number = unit.iter().fold(0, |number, byte| number << 8 | u32::from(*byte));
        char::from_u32(number)
    });
    units.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_serial_number_has_the_digits_that_openssl_prints() {
        for (integer, expected) in
            [(&[0x7a, 0x0c][..], "7A0C"), (&[0, 0x80, 0], "8000"), (&[0], "00"), (&[1], "01")]
        {
            assert_eq!(&*serial_text(integer), expected);
        }
        assert_eq!(serial_text(&[1; 5000]).len(), 64);
    }
}

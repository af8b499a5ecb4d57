//! The common name of a certificate's subject, in any of the ASN.1 string types.
//!
//! The result equals that of OpenSSL (`ASN1_STRING_to_UTF8`), because brokers compare it with names
//! that OpenSSL produced.

use x509_parser::asn1_rs::{Any, Class, Tag};

/// The first common name of the subject.
pub fn common_name(der: &[u8]) -> Option<Box<str>> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let name = certificate.subject().iter_common_name().next()?;
    text(name.attr_value()).map(String::into_boxed_str)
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

//! The subject of a client certificate, for templates.

use aws_lc_rs::digest;
use tidegate_wire::mqtt::SubjectFields;
use tidegate_wire::mqtt::rewrite::TemplateField;
use tidegate_wire::tls::common_name::common_name;
use x509_parser::extensions::GeneralName;

/// Reads a certificate that has been verified.
pub fn subject(der: &[u8]) -> SubjectFields {
    let fingerprint = hexadecimal(digest::digest(&digest::SHA256, der).as_ref());
    let mut subject = SubjectFields::from([(TemplateField::Fingerprint, fingerprint)]);
    subject.extend(common_name(der).map(|name| (TemplateField::CommonName, name.into())));
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(der) else {
        return subject;
    };
    subject.insert(TemplateField::Serial, hexadecimal(certificate.raw_serial()));
    let names = certificate.subject_alternative_name().ok().flatten();
    for name in names.iter().flat_map(|names| &names.value.general_names) {
        let (field, text) = match name {
            GeneralName::DNSName(name) => (TemplateField::DnsName, name),
            GeneralName::URI(uri) => (TemplateField::Uri, uri),
            GeneralName::RFC822Name(address) => (TemplateField::Email, address),
            _ => continue,
        };
        subject.entry(field).or_insert_with(|| (*text).to_owned());
    }
    subject
}

/// Two digits per byte.
pub(super) fn hexadecimal(bytes: &[u8]) -> String {
    let digit = |nibble: u8| char::from_digit(nibble.into(), 16).unwrap_or_default();
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(digit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::params;
    use rcgen::{KeyPair, SanType};

    #[test]
    fn the_subject_has_the_fields_of_the_certificate() {
        let mut params = params("meter-7");
        params.serial_number = Some(0x0a0b.into());
        params.subject_alt_names = vec![
            SanType::DnsName("a.example".try_into().unwrap()),
            SanType::DnsName("b.example".try_into().unwrap()),
            SanType::URI("urn:device:7".try_into().unwrap()),
            SanType::Rfc822Name("ops@example.com".try_into().unwrap()),
        ];
        let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let subject = subject(certificate.der());
        for (field, expected) in [
            (TemplateField::CommonName, "meter-7"),
            (TemplateField::Serial, "0a0b"),
            (TemplateField::DnsName, "a.example"),
            (TemplateField::Uri, "urn:device:7"),
            (TemplateField::Email, "ops@example.com"),
        ] {
            assert_eq!(subject[&field], expected);
        }
        assert_eq!(subject[&TemplateField::Fingerprint].len(), 64);
        assert_eq!(super::subject(b"no certificate").get(&TemplateField::Serial), None);
    }
}

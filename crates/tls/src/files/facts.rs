//! The properties of an X.509 certificate that checks and messages need.

use super::key_kind::KeyKind;
use crate::der;
use crate::distinguished_name::canonical;
use crate::profile::{NotACa, Profile};
use rustls::pki_types::{CertificateDer, TrustAnchor};
use rustls::server::ParsedCertificate;
use std::net::IpAddr;
use tidegate_wire::tls::common_name::common_name;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::x509::X509Version;

#[derive(Clone, Debug)]
pub(crate) struct CertificateFacts {
    /// The line where its section begins.
    pub(crate) line: usize,
    pub(crate) der: CertificateDer<'static>,
    /// `CN=...`, or without one the whole subject, or without that `DNS:...`; control characters
    /// are escaped.
    pub(crate) name: String,
    /// The host names that it is for, including wildcards: the subject alternative names, or else
    /// the common name.
    pub(crate) names: Vec<String>,
    /// When it becomes valid and expires, in seconds since the epoch. `None`: see `parse_error`.
    pub(crate) validity: Option<(i64, i64)>,
    /// Why it could not be read in full, although rustls accepts it.
    pub(crate) parse_error: Option<String>,
    /// X.509 v1 or v2, without extensions and thus without host names.
    pub(crate) is_before_v3: bool,
    /// Subject and issuer are canonical, for comparison.
    pub(crate) subject: Vec<u8>,
    pub(crate) issuer: Vec<u8>,
    /// The serial number, as written.
    pub(crate) serial: Vec<u8>,
    /// The subject key identifier (RFC 5280 §4.2.1.2).
    pub(crate) key_id: Option<Vec<u8>>,
    /// `SubjectPublicKeyInfo`, as DER.
    pub(crate) public_key: Vec<u8>,
    /// `None`: the certificate does not say.
    pub(crate) key_kind: Option<KeyKind>,
}

/// Why bytes are no certificate.
#[derive(Debug, thiserror::Error)]
pub(crate) enum X509Fault {
    #[error("{0}")]
    Malformed(x509_parser::nom::Err<x509_parser::error::X509Error>),
    #[error("{0} bytes too many")]
    TrailingBytes(usize),
}

impl CertificateFacts {
    pub(crate) fn read(line: usize, der: Vec<u8>) -> Result<Self, X509Fault> {
        match read_in_full(line, &der) {
            Ok(facts) => Ok(facts),
            // It may be malformed where rustls never looks, such as in the dates of a root.
            Err(error) => accepted_by_rustls(line, der, &error).ok_or(error),
        }
    }

    /// The certificate as a trust anchor. An error: it cannot be a CA.
    pub(crate) fn anchor(&self) -> Result<TrustAnchor<'static>, webpki::Error> {
        webpki::anchor_from_trusted_cert(&self.der).map(|anchor| anchor.to_owned())
    }

    /// Whether its key may sign certificates.
    pub(crate) fn may_sign(&self) -> Result<(), NotACa> {
        Profile::read(&self.der).ok_or(NotACa::Unmarked)?.may_sign()
    }
}

fn read_in_full(line: usize, der: &[u8]) -> Result<CertificateFacts, X509Fault> {
    let (rest, certificate) =
        x509_parser::parse_x509_certificate(der).map_err(X509Fault::Malformed)?;
    if !rest.is_empty() {
        return Err(X509Fault::TrailingBytes(rest.len()));
    }
    let names = host_names(&certificate);
    let subject = certificate.subject().to_string();
    let name = match (common_name(der), names.first()) {
        (Some(name), _) => format!("CN={name}"),
        (None, Some(name)) if subject.is_empty() => format!("DNS:{}", name.escape_debug()),
        (None, _) => subject.escape_debug().to_string(),
    };
    let validity = certificate.validity();
    let public_key = certificate.public_key().raw.to_vec();
    Ok(CertificateFacts {
        line,
        der: CertificateDer::from(der.to_vec()),
        name,
        names,
        validity: Some((validity.not_before.timestamp(), validity.not_after.timestamp())),
        parse_error: None,
        is_before_v3: certificate.version() != X509Version::V3,
        subject: canonical(der::contents(certificate.subject().as_raw())),
        issuer: canonical(der::contents(certificate.issuer().as_raw())),
        serial: certificate.raw_serial().to_vec(),
        key_id: key_id(&certificate),
        key_kind: KeyKind::of_public(&public_key),
        public_key,
    })
}

/// The IP addresses among the subject alternative names of a certificate.
pub(crate) fn addresses(der: &[u8]) -> Vec<IpAddr> {
    let Ok((_, certificate)) = x509_parser::parse_x509_certificate(der) else {
        return Vec::new();
    };
    let alternative = certificate.subject_alternative_name().ok().flatten();
    let names = alternative.iter().flat_map(|extension| &extension.value.general_names);
    let addresses = names.filter_map(|name| match *name {
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
        }
        _ => None,
    });
    addresses.collect()
}

fn host_names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let alternative = certificate.subject_alternative_name().ok().flatten();
    let Some(alternative) = alternative else {
        let common_name = common_name(certificate.as_raw());
        return common_name.into_iter().map(String::from).collect();
    };
    let names = alternative.value.general_names.iter();
    let dns_name = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        _ => None,
    };
    names.filter_map(dns_name).collect()
}

/// When a certificate expires, in seconds since the epoch, and the canonical name of its issuer.
pub(crate) fn end_and_issuer_of(der: &[u8]) -> Option<(i64, Vec<u8>)> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let end = certificate.validity().not_after.timestamp();
    let issuer = certificate.tbs_certificate.issuer.as_raw();
    Some((end, canonical(der::contents(issuer))))
}

/// See [`CertificateFacts::key_id`].
pub(crate) fn key_id_of(der: &[u8]) -> Option<Vec<u8>> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    key_id(&certificate)
}

fn key_id(certificate: &X509Certificate<'_>) -> Option<Vec<u8>> {
    let mut extensions = certificate.extensions().iter();
    extensions.find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
        _ => None,
    })
}

fn accepted_by_rustls(line: usize, der: Vec<u8>, error: &X509Fault) -> Option<CertificateFacts> {
    let der = CertificateDer::from(der);
    let public_key = ParsedCertificate::try_from(&der).ok()?.subject_public_key_info().to_vec();
    Some(CertificateFacts {
        line,
        name: "a certificate without a readable name".to_owned(),
        names: Vec::new(),
        validity: None,
        parse_error: Some(error.to_string()),
        is_before_v3: false,
        subject: Vec::new(),
        issuer: Vec::new(),
        serial: Vec::new(),
        key_id: None,
        key_kind: KeyKind::of_public(&public_key),
        public_key,
        der,
    })
}

#[cfg(test)]
mod tests {
    use crate::files::facts::*;
    use crate::testing::certificate;

    #[test]
    fn a_certificate_with_invalid_dates_is_accepted_with_a_parse_error() {
        let good = certificate("device", 1_798_761_600, 1_830_297_599);
        let mut der = good.der.to_vec();
        let date = b"270101000000Z";
        let at = der.windows(date.len()).position(|window| window == date).unwrap();
        der[at] = b'x';
        let facts = CertificateFacts::read(7, der).unwrap();
        assert!(facts.parse_error.is_some() && facts.validity.is_none());
        assert_eq!((facts.line, &facts.public_key), (7, &good.public_key));
    }

    #[test]
    fn a_damaged_certificate_is_refused() {
        let mut der = certificate("device", 1_798_761_600, 1_830_297_599).der.to_vec();
        for damaged in [&b""[..], b"\x30\x00", &der[..der.len() - 1]] {
            assert!(CertificateFacts::read(1, damaged.to_vec()).is_err());
        }
        der.push(0);
        assert!(
            CertificateFacts::read(1, der).unwrap_err().to_string().contains("1 bytes too many")
        );
    }
}

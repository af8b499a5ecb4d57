//! What a list of revoked certificates says (RFC 5280 §5), whichever listener uses it.
//!
//! The entries are parsed one at a time and stay in the list's own bytes. A tree of all of them
//! would take fifteen times the size of the file.

use super::crl_scope::CrlScope;
use super::signature_checks::SignatureChecks;
use crate::der::{self, SEQUENCE, contents};
use crate::distinguished_name::X509Name;
use std::cmp::Ordering;
use std::ops::Range;
use x509_parser::asn1_rs::{Any, Class, FromDer as _, Tag};
use x509_parser::error::X509Error;
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::nom::{self, Offset as _};
use x509_parser::num_bigint::BigUint;
use x509_parser::oid_registry::{
    OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER, OID_X509_EXT_CRL_NUMBER,
    OID_X509_EXT_DELTA_CRL_INDICATOR, OID_X509_EXT_ISSUER_DISTRIBUTION_POINT,
};
use x509_parser::revocation_list::{CertificateRevocationList, RevokedCertificate};
use x509_parser::x509::ReasonCode;

/// How far a CA's clock may be ahead before its list counts as signed in advance. A list is often
/// read within seconds of its signing, and the choice between lists lasts until the next reading.
const CLOCK_SKEW_SECONDS_MAX: i64 = 600;

#[derive(Debug)]
pub(crate) struct CrlContent {
    pub(crate) der: Vec<u8>,
    pub(crate) signature_checks: SignatureChecks,
    pub(crate) issuer: X509Name,
    /// The issuer as messages name it.
    pub(crate) issuer_name: String,
    /// The authority key identifier (§5.2.1).
    pub(crate) key_id: Option<Vec<u8>>,
    /// The extension that limits the list to some of the certificates (§5.2.5).
    pub(crate) distribution_point: Option<Vec<u8>>,
    /// What that extension says.
    pub(crate) scope: CrlScope,
    /// The CRL number (§5.2.3).
    number: Option<BigUint>,
    /// When the list was issued, in seconds since the epoch.
    pub(crate) issued_at: i64,
    /// When the list expires.
    pub(crate) expires_at: Option<i64>,
    /// Where `der` has the serial numbers of the revoked certificates, sorted by those numbers.
    serials: Vec<Range<usize>>,
}

/// Why bytes are not a usable list of a CA.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CrlFault {
    #[error("the list of revoked certificates is damaged or cut off; fetch it again ({0})")]
    Malformed(#[from] nom::Err<X509Error>),
    #[error("only what has changed since another list (a delta CRL); name the complete list")]
    Delta,
    #[error(
        "a list for several CAs (an indirect CRL), which is not supported; name that of each CA"
    )]
    Indirect,
    #[error("a list of attribute certificates, which clients do not use")]
    OfAttributes,
    #[error("it has a critical extension that is not supported ({0})")]
    CriticalExtension(String),
    #[error("certificates in it have critical extensions that are not supported")]
    CriticalEntry,
}

impl CrlContent {
    pub(crate) fn parse(der: Vec<u8>) -> Result<Self, CrlFault> {
        let (frame, entries) = split_off_entries(&der).unwrap_or_else(|| (der.clone(), &[]));
        let (_, list) = x509_parser::parse_x509_crl(&frame)?;
        if list.iter_revoked_certificates().next().is_some() {
            // Only the entries that were split off are read below. If any are left here, refuse the
            // list, or their certificates would not count as revoked.
            return Err(nom::Err::Error(X509Error::InvalidCertificate).into());
        }
        let scope = check_extensions(&list)?;
        let extension = |id| list.extensions().iter().find(|one| one.oid == id);
        let key_id = extension(OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER).and_then(key_id);
        let distribution_point = extension(OID_X509_EXT_ISSUER_DISTRIBUTION_POINT);
        Ok(Self {
            scope,
            signature_checks: SignatureChecks::default(),
            issuer: X509Name::new(contents(list.issuer().as_raw())),
            issuer_name: list.issuer().to_string().escape_debug().to_string(),
            key_id,
            distribution_point: distribution_point.map(|extension| extension.value.to_vec()),
            number: list.crl_number().cloned(),
            issued_at: list.last_update().timestamp(),
            expires_at: list.next_update().map(|time| time.timestamp()),
            serials: revoked_serials(&der, entries)?,
            der,
        })
    }

    /// Compares two lists of a CA: the newer one is greater. Dates decide, because a CA that is
    /// restored from a backup repeats its numbers. But a list that was signed in advance must not
    /// hide today's, so the numbers decide if a date is well after `now`, in seconds since the
    /// epoch.
    pub(crate) fn compare_age(&self, other: &Self, now: i64) -> Ordering {
        let by_date = self.issued_at.cmp(&other.issued_at);
        let numbers = self.number.as_ref().zip(other.number.as_ref());
        let by_number = numbers.map_or(Ordering::Equal, |(own, other)| own.cmp(other));
        if self.issued_at.max(other.issued_at) > now.saturating_add(CLOCK_SKEW_SECONDS_MAX) {
            by_number.then(by_date)
        } else {
            by_date.then(by_number)
        }
    }

    /// Whether the list revokes this serial number.
    pub(crate) fn has(&self, serial: &[u8]) -> bool {
        let serial = without_zeros(serial);
        self.serials.binary_search_by(|at| self.der[at.clone()].cmp(serial)).is_ok()
    }

    /// The serial numbers of the revoked certificates, sorted.
    pub(crate) fn serials(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        self.serials.iter().map(|at| &self.der[at.clone()])
    }
}

/// The list without its entries, and the entries. `None`: it has none, or is malformed.
fn split_off_entries(list: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let (signed, signature) = der::first(der::tagged(SEQUENCE, list)?)?;
    let fields = der::tagged(SEQUENCE, signed)?;
    let mut rest = fields;
    let values = std::iter::from_fn(|| {
        let (value, behind) = der::first(rest)?;
        rest = behind;
        Some(value)
    });
    // The algorithm and the issuer come first.
    let entries = values.filter(|value| value.first() == Some(&SEQUENCE)).nth(2)?;
    let mut inside = Vec::new();
    der::write(SEQUENCE, &[&fields[..fields.offset(entries)], rest].concat(), &mut inside);
    inside.extend_from_slice(signature);
    let mut frame = Vec::new();
    der::write(SEQUENCE, &inside, &mut frame);
    Some((frame, contents(entries)))
}

/// `entries` is a part of `list`.
fn revoked_serials(list: &[u8], mut entries: &[u8]) -> Result<Vec<Range<usize>>, CrlFault> {
    let mut serials = Vec::new();
    while !entries.is_empty() {
        let (rest, entry) = RevokedCertificate::from_der(entries)?;
        entries = rest;
        if entry.extensions().iter().any(|extension| extension.critical) {
            return Err(CrlFault::CriticalEntry);
        }
        // `removeFromCRL` takes back a temporary revocation (§6.3.3 k). It is meant for delta
        // lists, but some CAs also write it into complete ones.
        if entry.reason_code().is_some_and(|(_, reason)| reason == ReasonCode::RemoveFromCRL) {
            continue;
        }
        let serial = without_zeros(entry.raw_serial());
        let start = list.offset(serial);
        serials.push(start..start + serial.len());
    }
    serials.sort_unstable_by_key(|at| &list[at.clone()]);
    serials.shrink_to_fit();
    Ok(serials)
}

/// A number without the leading zeros that some CAs write.
fn without_zeros(number: &[u8]) -> &[u8] {
    let zeros = number.iter().take_while(|byte| **byte == 0).count();
    &number[zeros..]
}

fn key_id(extension: &X509Extension<'_>) -> Option<Vec<u8>> {
    match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(id) => Some(id.key_identifier.as_ref()?.0.to_vec()),
        _ => None,
    }
}

/// Checks that all extensions are supported, and returns the scope that they give the list.
fn check_extensions(list: &CertificateRevocationList<'_>) -> Result<CrlScope, CrlFault> {
    const INDIRECT: Tag = Tag(4);
    const OF_ATTRIBUTES: Tag = Tag(5);
    let known = [
        OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER,
        OID_X509_EXT_CRL_NUMBER,
        OID_X509_EXT_ISSUER_DISTRIBUTION_POINT,
    ];
    let mut scope = CrlScope::COMPLETE;
    for extension in list.extensions() {
        let is_distribution_point = extension.oid == OID_X509_EXT_ISSUER_DISTRIBUTION_POINT;
        if extension.oid == OID_X509_EXT_DELTA_CRL_INDICATOR {
            return Err(CrlFault::Delta);
        } else if is_distribution_point && has_flag(extension.value, INDIRECT) {
            return Err(CrlFault::Indirect);
        } else if is_distribution_point && has_flag(extension.value, OF_ATTRIBUTES) {
            return Err(CrlFault::OfAttributes);
        } else if extension.critical && !known.contains(&extension.oid) {
            return Err(CrlFault::CriticalExtension(extension.oid.to_string()));
        } else if is_distribution_point {
            scope = CrlScope::read(extension.value, contents(list.issuer().as_raw()))
                .ok_or(nom::Err::Error(X509Error::InvalidExtensions))?;
        }
    }
    Ok(scope)
}

/// Whether a flag of an `IssuingDistributionPoint` is set.
fn has_flag(distribution_point: &[u8], flag: Tag) -> bool {
    let mut rest = contents(distribution_point);
    while let Ok((behind, field)) = Any::from_der(rest) {
        if field.class() == Class::ContextSpecific && field.tag() == flag {
            return field.data != [0];
        }
        rest = behind;
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Ca, der_of};
    use proptest::prelude::*;

    #[test]
    fn a_list_that_is_cut_off_anywhere_is_called_damaged() {
        let der = der_of(&Ca::new("devices").list(&[7, 8]));
        for length in 0..der.len() {
            let message = CrlContent::parse(der[..length].to_vec()).unwrap_err().to_string();
            assert!(
                message.contains("is damaged or cut off; fetch it again"),
                "{length}: {message}"
            );
        }
    }

    proptest! {
        /// The library's parser of whole lists is the reference, also for damaged ones.
        #[test]
        fn entries_are_read_as_by_a_parser_of_the_whole_list(
            serials in prop::collection::vec(any::<u64>(), 0..4),
            damage in prop::option::of(any::<(prop::sample::Index, u8)>()),
        ) {
            let mut der = der_of(&Ca::new("devices").list(&serials));
            // The library overlooks two faults that are not DER, and for which we may refuse a list.
            let mut is_overlooked = false;
            if let Some((at, byte)) = damage {
                let at = at.index(der.len());
                let is_wrong_class = der[at] == SEQUENCE && byte & 0x1f == SEQUENCE & 0x1f;
                let is_length_of_extensions = der[..at].ends_with(&[0xa0]);
                is_overlooked = is_wrong_class || is_length_of_extensions;
                der[at] = byte;
            }
            let content = CrlContent::parse(der.clone());
            let whole = x509_parser::parse_x509_crl(&der);
            prop_assert!(damage.is_some() || content.is_ok());
            let is_usable = whole.as_ref().is_ok_and(|(_, list)| {
                let mut extensions = list.iter_revoked_certificates().flat_map(RevokedCertificate::extensions);
                check_extensions(list).is_ok() && !extensions.any(|extension| extension.critical)
            });
            prop_assert!(content.is_ok() == is_usable || is_overlooked, "{:?}", content.err());
            if let Ok(content) = content {
                let (_, whole) = whole.unwrap();
                let entries = whole.iter_revoked_certificates();
                let mut expected: Vec<_> =
                    entries.map(|entry| without_zeros(entry.raw_serial())).collect();
                expected.sort_unstable();
                prop_assert!(expected.iter().all(|serial| content.has(serial)));
                prop_assert_eq!(content.serials().collect::<Vec<_>>(), expected);
            }
        }
    }
}

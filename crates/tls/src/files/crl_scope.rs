//! Which certificates a revocation list speaks for (RFC 5280 §5.2.5 and §6.3.3 b to d).
//!
//! A CA may split its list into partitions: by distribution point, by CAs and devices, and by the
//! reason of a revocation. That a certificate is on none of the partitions at hand proves nothing,
//! unless these are the ones on which it would be.
//!
//! Unlike in the RFC, a certificate that names no distribution point is covered by every partition.
//! step-ca names a point in its only list, and none in its certificates.

use crate::der::{self, SEQUENCE, SET};
use crate::distinguished_name::canonical;
use crate::profile::{Profile, first_bits_of};

/// The reasons for a revocation, as the first byte of `ReasonFlags`. Its first bit is unused, and
/// the second byte only concerns attribute certificates.
const ALL_REASONS: u8 = 0x7f;

/// The tag of `distributionPoint`, in both extensions.
const POINT_NAME: u8 = 0xa0;

/// The certificates that a list is limited to.
#[derive(Clone, Debug)]
pub(crate) struct CrlScope {
    /// The names of its distribution point. Empty: it is not limited to one.
    names: Vec<PointName>,
    has_devices: bool,
    has_cas: bool,
    reasons: u8,
}

/// What a certificate needs of the lists of its issuer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NeededScope {
    is_ca: bool,
    /// The names of its distribution points, each with the reasons that are published there.
    points: Vec<(PointName, u8)>,
}

/// One name of a distribution point.
#[derive(Clone, Debug, PartialEq, Eq)]
enum PointName {
    Uri(Vec<u8>),
    /// A canonical distinguished name.
    Directory(Vec<u8>),
    /// Another kind of name, with its header.
    Other(Vec<u8>),
}

impl CrlScope {
    /// The scope of a list without the extension `issuingDistributionPoint`.
    pub(crate) const COMPLETE: Self =
        Self { names: Vec::new(), has_devices: true, has_cas: true, reasons: ALL_REASONS };

    /// Reads the value of that extension in a list of `issuer`. `None`: it is malformed.
    pub(crate) fn read(extension: &[u8], issuer: &[u8]) -> Option<Self> {
        const ONLY_DEVICES: u8 = 0x81;
        const ONLY_CAS: u8 = 0x82;
        const SOME_REASONS: u8 = 0x83;
        let mut scope = Self::COMPLETE;
        for field in der::values(der::tagged(SEQUENCE, extension)?)? {
            let value = der::contents(field);
            match *field.first()? {
                POINT_NAME => scope.names = point_names(value, issuer)?,
                ONLY_DEVICES => scope.has_cas = value == [0],
                ONLY_CAS => scope.has_devices = value == [0],
                SOME_REASONS => scope.reasons = first_bits_of(value)? & ALL_REASONS,
                _ => {}
            }
        }
        Some(scope)
    }

    /// Whether lists of these scopes, together, would have the certificate if it were revoked.
    pub(crate) fn cover<'a>(scopes: impl Iterator<Item = &'a Self>, needed: &NeededScope) -> bool {
        scopes.fold(0, |reasons, scope| reasons | scope.reasons_for(needed)) == ALL_REASONS
    }

    /// Whether the list would have the certificate if it were revoked for a suitable reason.
    pub(crate) fn includes(&self, needed: &NeededScope) -> bool {
        self.reasons_for(needed) != 0
    }

    fn reasons_for(&self, needed: &NeededScope) -> u8 {
        let has_kind = if needed.is_ca { self.has_cas } else { self.has_devices };
        if !has_kind {
            return 0;
        }
        if self.names.is_empty() || needed.points.is_empty() {
            return self.reasons;
        }
        let points = needed.points.iter().filter(|(name, _)| self.names.contains(name));
        self.reasons & points.fold(0, |all, (_, reasons)| all | reasons)
    }

    /// The limits in words, such as `http://ca.example/1.crl (only CAs)`. `None`: there are none.
    pub(crate) fn describe(&self) -> Option<String> {
        let limits = [
            (!self.has_cas, " (no CAs)"),
            (!self.has_devices, " (only CAs)"),
            (self.reasons != ALL_REASONS, " (only some reasons)"),
        ];
        let limits = limits.into_iter().filter(|(is_limited, _)| *is_limited);
        let limits: String = limits.map(|(_, limit)| limit).collect();
        if self.names.is_empty() && limits.is_empty() {
            return None;
        }
        let uri = self.names.iter().find_map(PointName::uri);
        Some(uri.unwrap_or_else(|| "some certificates".to_owned()) + &limits)
    }
}

impl NeededScope {
    /// The need of a device's certificate, or of a CA's, that names no distribution point.
    pub(crate) const fn without_point(is_ca: bool) -> Self {
        Self { is_ca, points: Vec::new() }
    }

    /// The need of this certificate. If its distribution points are malformed, only a list that is
    /// not limited to a point covers it.
    pub(crate) fn of(certificate: &[u8], is_ca: bool) -> Self {
        let points = Profile::read(certificate).and_then(|profile| match profile.crl_points {
            Some(extension) => certificate_points(extension, profile.issuer),
            None => Some(Vec::new()),
        });
        let unknown = || vec![(PointName::Other(Vec::new()), 0)];
        Self { is_ca, points: points.unwrap_or_else(unknown) }
    }

    /// The certificates with this need in words, such as `devices of http://ca.example/1.crl`.
    pub(crate) fn describe(&self) -> String {
        let kind = if self.is_ca { "intermediate CAs" } else { "devices" };
        match self.points.iter().find_map(|(name, _)| name.uri()) {
            Some(uri) => format!("{kind} with the distribution point {uri}"),
            None if self.points.is_empty() => kind.to_owned(),
            None => format!("{kind} with another distribution point"),
        }
    }
}

impl PointName {
    fn uri(&self) -> Option<String> {
        match self {
            Self::Uri(uri) => Some(uri.escape_ascii().to_string()),
            Self::Directory(_) | Self::Other(_) => None,
        }
    }
}

/// Reads the value of `cRLDistributionPoints` (§4.2.1.13).
fn certificate_points(extension: &[u8], issuer: &[u8]) -> Option<Vec<(PointName, u8)>> {
    const REASONS: u8 = 0x81;
    let mut points = Vec::new();
    for point in der::values(der::tagged(SEQUENCE, extension)?)? {
        let fields = der::values(der::tagged(SEQUENCE, point)?)?;
        let field = |tag| fields.iter().find_map(|field| der::tagged(tag, field));
        let reasons = field(REASONS).map_or(Some(ALL_REASONS), first_bits_of)?;
        if let Some(name) = field(POINT_NAME) {
            points.extend(point_names(name, issuer)?.into_iter().map(|name| (name, reasons)));
        }
    }
    Some(points)
}

/// Reads a `DistributionPointName`. `issuer` is the CA's name without its outer header.
fn point_names(name: &[u8], issuer: &[u8]) -> Option<Vec<PointName>> {
    const FULL_NAME: u8 = 0xa0;
    const RELATIVE_NAME: u8 = 0xa1;
    const DIRECTORY: u8 = 0xa4;
    const URI: u8 = 0x86;
    if let Some(last_part) = der::tagged(RELATIVE_NAME, name) {
        let mut whole = issuer.to_vec();
        der::write(SET, last_part, &mut whole);
        return Some(vec![PointName::Directory(canonical(&whole))]);
    }
    let names = der::values(der::tagged(FULL_NAME, name)?)?.into_iter();
    let names = names.map(|name| match name.first() {
        Some(&URI) => PointName::Uri(der::contents(name).to_vec()),
        Some(&DIRECTORY) => PointName::Directory(canonical(der::contents(der::contents(name)))),
        _ => PointName::Other(name.to_vec()),
    });
    Some(names.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::distinguished_name;
    use proptest::prelude::*;

    const PRINTABLE_STRING: u8 = 0x13;

    fn value(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
        let mut written = Vec::new();
        der::write(tag, &parts.concat(), &mut written);
        written
    }

    /// The field `distributionPoint` with these URIs.
    fn uris(all: &[&str]) -> Vec<u8> {
        let names: Vec<_> = all.iter().flat_map(|uri| value(0x86, &[uri.as_bytes()])).collect();
        value(POINT_NAME, &[&value(0xa0, &[&names])])
    }

    fn issuer() -> Vec<u8> {
        distinguished_name(der::UTF8_STRING, b"ca")
    }

    /// Each list is given by the fields of its extension, and each point by its own fields.
    fn covers(lists: &[&[&[u8]]], points: &[&[&[u8]]], is_ca: bool) -> bool {
        let read = |fields: &&[&[u8]]| CrlScope::read(&value(SEQUENCE, fields), &issuer()).unwrap();
        let scopes: Vec<_> = lists.iter().map(read).collect();
        let points: Vec<_> = points.iter().flat_map(|fields| value(SEQUENCE, fields)).collect();
        let points = certificate_points(&value(SEQUENCE, &[&points]), &issuer()).unwrap();
        CrlScope::cover(scopes.iter(), &NeededScope { is_ca, points })
    }

    #[test]
    fn one_common_name_of_a_distribution_point_is_enough() {
        let [a, b, c, a_and_b] = [&["a"][..], &["b"], &["c"], &["a", "b"]].map(uris);
        assert!(covers(&[&[&a_and_b]], &[&[&b]], false));
        assert!(covers(&[&[&b]], &[&[&a_and_b]], false));
        assert!(covers(&[&[&b]], &[&[&a], &[&b]], false));
        assert!(!covers(&[&[&a], &[&b]], &[&[&c]], false));
        assert!(!covers(&[], &[], false));
    }

    #[test]
    fn a_directory_name_is_compared_in_any_encoding_and_also_relative_to_the_ca() {
        let full = |tag, last: &[u8]| {
            let name = value(SEQUENCE, &[&issuer(), &distinguished_name(tag, last)]);
            value(POINT_NAME, &[&value(0xa0, &[&value(0xa4, &[&name])])])
        };
        let last_part = distinguished_name(der::UTF8_STRING, b"CRL1");
        let relative = value(POINT_NAME, &[&value(0xa1, &[der::contents(&last_part)])]);
        for point in [full(der::UTF8_STRING, b"crl1"), relative] {
            assert!(covers(&[&[&full(PRINTABLE_STRING, b"CRL1")]], &[&[&point]], false));
            assert!(!covers(&[&[&full(PRINTABLE_STRING, b"CRL2")]], &[&[&point]], false));
        }
    }

    #[test]
    fn a_list_for_one_kind_of_certificates_does_not_cover_the_other() {
        let (only_devices, only_cas): (&[u8], &[u8]) = (b"\x81\x01\xff", b"\x82\x01\xff");
        for is_ca in [false, true] {
            assert_eq!(covers(&[&[only_devices]], &[], is_ca), !is_ca);
            assert_eq!(covers(&[&[only_cas]], &[], is_ca), is_ca);
            assert!(covers(&[&[only_cas], &[only_devices]], &[], is_ca));
            assert!(covers(&[&[b"\x81\x01\x00", b"\x82\x01\x00"]], &[], is_ca));
        }
    }

    #[test]
    fn lists_for_some_reasons_have_to_add_up_to_all() {
        let (compromise, others): (&[u8], &[u8]) = (b"\x83\x02\x05\x60", b"\x83\x02\x00\x1f");
        assert!(!covers(&[&[compromise]], &[], false));
        assert!(!covers(&[&[others]], &[], false));
        assert!(covers(&[&[compromise], &[others]], &[], false));
        // The certificate, too, may say which reasons are published at a point.
        let [a, b] = [["a"], ["b"]].map(|names| uris(&names));
        let points: [&[&[u8]]; 2] = [&[&a, b"\x81\x02\x05\x60"], &[&b, b"\x81\x02\x00\x1f"]];
        assert!(!covers(&[&[&a]], &points, false));
        assert!(covers(&[&[&a], &[&b]], &points, false));
        assert!(covers(&[&[]], &points, false));
    }

    proptest! {
        #[test]
        fn a_complete_list_covers_any_bytes(bytes: Vec<u8>, is_ca: bool) {
            let extension = value(SEQUENCE, &[&bytes]);
            let points = certificate_points(&extension, &issuer()).unwrap_or_default();
            let scopes = CrlScope::read(&extension, &issuer()).into_iter();
            let scopes: Vec<_> = scopes.chain([CrlScope::COMPLETE]).collect();
            for needed in [NeededScope { is_ca, points }, NeededScope::of(&bytes, is_ca)] {
                prop_assert!(CrlScope::cover(scopes.iter(), &needed));
            }
        }
    }
}

//! Critical extensions of a peer's certificates that webpki does not know, and that are checked here
//! instead.
//!
//! A verifier must refuse a critical extension that it does not process (RFC 5280 §4.2). Two are
//! common in devices, and OpenSSL accepts them. Once such an extension has passed its check here,
//! webpki gets the certificate without the mark. All others stay refused.
//!
//! Name constraints and the length of a path are left out altogether, because `clients::path`
//! applies them in webpki's place. webpki would count a CA's certificate for its own next key
//! towards that length.
//!
//! So these may be critical: `basicConstraints`, `keyUsage`, `extendedKeyUsage`, `subjectAltName`,
//! `nameConstraints`, `cRLDistributionPoints`, `certificatePolicies`, and an `nsCertType` that
//! allows the peer's side.

use super::der::{self, SEQUENCE};
use super::profile::{
    BASIC_CONSTRAINTS, CERTIFICATE_POLICIES, CRITICAL, EXTENSIONS, NAME_CONSTRAINTS, NETSCAPE_TYPE,
    TlsSide,
};

const BIT_STRING: u8 = 0x03;
const NETSCAPE_SSL_CA: u8 = 0x04;
/// The value of basic constraints with `cA` and nothing else.
const UNLIMITED_CA: &[u8] = &[0x04, 5, SEQUENCE, 3, 0x01, 1, 0xff];

/// The place of a certificate in a peer's chain.
#[derive(Clone, Copy, Debug)]
pub(super) enum ChainPlace {
    Own(TlsSide),
    Issuer,
}

/// Rewrites the last `fields` of a certificate, which end with its extensions, for webpki. Removes
/// name constraints, the limit on the path length, and the critical flag of extensions that pass
/// their check here. `None`: nothing changes, or the fields are malformed.
pub(super) fn unmark_passed(fields: &[u8], place: ChainPlace) -> Option<Vec<u8>> {
    let fields = der::values(fields)?;
    let (extensions, before) = fields.split_last()?;
    if extensions.first() != Some(&EXTENSIONS) {
        return None;
    }
    let written = der::contents(der::contents(extensions));
    let mut unmarked = Vec::with_capacity(written.len());
    for extension in der::values(written)? {
        match der::values(der::contents(extension))?[..] {
            [NAME_CONSTRAINTS, ..] => {}
            [BASIC_CONSTRAINTS, .., value] if limits_path_length(der::contents(value)) => {
                der::write(SEQUENCE, &[BASIC_CONSTRAINTS, UNLIMITED_CA].concat(), &mut unmarked);
            }
            [id, CRITICAL, value] if passes(id, der::contents(value), place) => {
                der::write(SEQUENCE, &[id, value].concat(), &mut unmarked);
            }
            _ => unmarked.extend_from_slice(extension),
        }
    }
    if unmarked == written {
        return None;
    }
    let mut list = Vec::new();
    der::write(SEQUENCE, &unmarked, &mut list);
    let mut fields = before.concat();
    der::write(EXTENSIONS, &list, &mut fields);
    Some(fields)
}

/// Whether basic constraints have `cA`, and a number behind it.
const fn limits_path_length(value: &[u8]) -> bool {
    matches!(value, [SEQUENCE, _, 0x01, 1, 0xff, 0x02, ..])
}

fn passes(id: &[u8], value: &[u8], place: ChainPlace) -> bool {
    let purpose = match place {
        ChainPlace::Own(peer) => peer.netscape_type(),
        ChainPlace::Issuer => NETSCAPE_SSL_CA,
    };
    match (id, value) {
        // tidegate demands no policy, so every one is valid (RFC 5280 §6.1). A CA can demand one,
        // by `policyConstraints`: that is critical, and stays refused.
        (CERTIFICATE_POLICIES, [SEQUENCE, ..]) => true,
        (NETSCAPE_TYPE, [BIT_STRING, 2, _unused_bits, purposes]) => purposes & purpose != 0,
        _ => false,
    }
}

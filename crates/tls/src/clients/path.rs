//! The rules for the path of a client's or a server's certificate that webpki does not apply, and
//! OpenSSL does.
//!
//! webpki keeps only the name and the key of a listed certificate, one in `client_ca` or `ca`, so it
//! would let any of them sign anything. Here the limits of such a certificate apply like those of
//! an intermediate, and so do the limits of the listed certificates that have signed it.

use super::name_constraints;
use crate::files::facts::CertificateFacts;
use crate::files::validity::date;
use crate::profile::{NotACa, Profile, TlsSide};
use rustls::{CertificateError, OtherError};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Most listed certificates that are checked for one path. CAs that have signed each other
/// allow very many ways to a root.
const STEPS_MAX: usize = 64;

/// Why a path with valid signatures is refused.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{holder} {fault}")]
pub(crate) struct PathRefusal {
    holder: Holder,
    fault: Fault,
}

impl PathRefusal {
    /// For a CA whose revocation list is missing, or only the `part` for some certificates.
    pub(super) fn without_list(ca: String, is_listed: bool, part: Option<String>) -> Self {
        let holder = if is_listed { Holder::Listed(ca, TlsSide::Client) } else { Holder::Sent(ca) };
        Self { holder, fault: part.map_or(Fault::NoList, Fault::NoPartition) }
    }
}

impl From<PathRefusal> for rustls::Error {
    fn from(refusal: PathRefusal) -> Self {
        CertificateError::Other(OtherError(Arc::new(refusal))).into()
    }
}

/// The certificate that has a fault.
#[derive(Clone, Debug, thiserror::Error)]
enum Holder {
    #[error("the {0}'s certificate")]
    Own(TlsSide),
    #[error("an intermediate of the {0}")]
    Intermediate(TlsSide),
    #[error("the client's intermediate {0}")]
    Sent(String),
    #[error("{0} in {key}", key = ca_key(*.1))]
    Listed(String, TlsSide),
}

/// The configuration key of the file with the listed certificates.
const fn ca_key(peer: TlsSide) -> &'static str {
    match peer {
        TlsSide::Client => "client_ca",
        TlsSide::Server => "ca",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Fault {
    #[error("has a malformed or repeated extension; sign it again")]
    Malformed,
    #[error("has a keyUsage without digitalSignature; sign it again")]
    KeyUsage,
    #[error("has an nsCertType that does not allow TLS {0}s; sign it again")]
    NetscapeType(TlsSide),
    #[error("may not sign this chain, because {0}")]
    NotACa(NotACa),
    #[error("has an extendedKeyUsage without {0}Auth, so it may not sign for {0}s")]
    Purpose(TlsSide),
    #[error("has an unknown critical extension, so it may not sign")]
    UnknownCritical,
    #[error("allows fewer intermediates below it (pathlen) than this chain has")]
    PathLength,
    #[error("may not sign a name in this chain, by its nameConstraints")]
    NameOutside,
    #[error(
        "has nameConstraints that cannot be applied to a name in this chain, such as an otherName or a URI without a host"
    )]
    NameUnsupported,
    #[error("expired on {}; add the new CA to that file", date(*.0))]
    AuthorityExpired(i64),
    #[error("is not valid before {}", date(*.0))]
    AuthorityNotYetValid(i64),
    #[error("has too many ways to a root; remove certificates that sign each other")]
    TooManyPaths,
    #[error("leads to its root only through a CA that it has signed itself")]
    Circle,
    #[error("has no revocation list in crl; add one, an empty one if it has revoked nothing")]
    NoList,
    #[error("has no revocation list in crl for {0}; add that partition, or the CA's complete list")]
    NoPartition(String),
}

/// A certificate in `client_ca` or `ca`.
#[derive(Debug)]
pub(crate) struct ListedCertificate {
    pub(crate) facts: CertificateFacts,
    pub(super) is_self_signed: bool,
    /// The positions of the others that have signed it. A root has none, and neither has an
    /// intermediate whose root is not in the file.
    pub(super) issuers: Vec<usize>,
}

/// Checks a path whose signatures are valid. `sent` is the peer's certificate and then its
/// intermediates, and the last of them was signed by `listed[anchor]`. `now` is in seconds since
/// the epoch.
pub(crate) fn check(
    peer: TlsSide,
    sent: &[&[u8]],
    listed: &[ListedCertificate],
    anchor: usize,
    now: i64,
) -> Result<(), PathRefusal> {
    let mut below = Vec::with_capacity(sent.len() + 1);
    for certificate in sent {
        let is_own = below.is_empty();
        let holder = if is_own { Holder::Own(peer) } else { Holder::Intermediate(peer) };
        let checked = Profile::read(certificate).ok_or(Fault::Malformed).and_then(|profile| {
            if is_own { check_own(peer, &profile) } else { check_issuer(peer, &profile, &below) }?;
            Ok(profile)
        });
        below.push(checked.map_err(|fault| PathRefusal { holder, fault })?);
    }
    // A device's own certificate need not be a CA to vouch for itself.
    if sent == [&*listed[anchor].facts.der] {
        return Ok(());
    }
    Ascent { peer, listed, now, below, keys: Vec::new(), steps: 0 }.climb(anchor)
}

/// The way up through the listed certificates.
struct Ascent<'a> {
    peer: TlsSide,
    listed: &'a [ListedCertificate],
    now: i64,
    /// The path so far, beginning with the peer.
    below: Vec<Profile<'a>>,
    /// The keys of its listed certificates.
    keys: Vec<&'a [u8]>,
    steps: usize,
}

impl<'a> Ascent<'a> {
    /// Checks a listed certificate as the next issuer. If others have signed it, one of them has to
    /// pass, too.
    fn climb(&mut self, at: usize) -> Result<(), PathRefusal> {
        let ListedCertificate { facts, issuers, .. } = &self.listed[at];
        let peer = self.peer;
        let refusal =
            |fault| PathRefusal { holder: Holder::Listed(facts.name.clone(), peer), fault };
        let profile = self.check_listed(facts, issuers.is_empty()).map_err(refusal)?;
        self.below.push(profile);
        self.keys.push(&facts.public_key);
        let mut outcome = None;
        for issuer in issuers {
            if !self.keys.contains(&&*self.listed[*issuer].facts.public_key) {
                let climbed = self.climb(*issuer);
                if climbed.is_ok() {
                    outcome = Some(climbed);
                    break;
                }
                outcome.get_or_insert(climbed);
            }
        }
        self.keys.pop();
        self.below.pop();
        outcome.unwrap_or_else(|| {
            if is_top(self.listed, at) { Ok(()) } else { Err(refusal(Fault::Circle)) }
        })
    }

    fn check_listed(
        &mut self,
        facts: &'a CertificateFacts,
        is_last: bool,
    ) -> Result<Profile<'a>, Fault> {
        self.steps += 1;
        if self.steps > STEPS_MAX {
            return Err(Fault::TooManyPaths);
        }
        let profile = Profile::read(&facts.der).ok_or(Fault::Malformed)?;
        // Only a root may be a CA by `keyCertSign` alone, without basicConstraints. `check_issuer`
        // takes any certificate whose subject equals its issuer for a root, but a device can have
        // the name of its CA. If another listed certificate has signed this one, it is no root.
        if !is_last && profile.signs_by_key_usage() {
            return Err(Fault::NotACa(NotACa::OnlyByKeyUsage));
        }
        check_issuer(self.peer, &profile, &self.below)?;
        match facts.validity {
            Some((begin, _)) if self.now < begin => Err(Fault::AuthorityNotYetValid(begin)),
            Some((_, end)) if self.now > end => Err(Fault::AuthorityExpired(end)),
            _ => Ok(profile),
        }
    }
}

/// Whether a path may end at this certificate: it has no issuer in `client_ca`, or all CAs above it
/// are also below it, because they have signed each other.
pub(super) fn is_top(listed: &[ListedCertificate], at: usize) -> bool {
    above(listed, at).into_iter().all(|other| above(listed, other).contains(&at))
}

/// The issuers of a certificate, and theirs.
fn above(listed: &[ListedCertificate], at: usize) -> BTreeSet<usize> {
    let mut found = BTreeSet::new();
    let mut open = listed[at].issuers.clone();
    while let Some(next) = open.pop() {
        if found.insert(next) {
            open.extend(&listed[next].issuers);
        }
    }
    found
}

fn check_own(peer: TlsSide, own: &Profile<'_>) -> Result<(), Fault> {
    if !own.allows_handshakes(peer) {
        return Err(Fault::KeyUsage);
    }
    if own.has_netscape_type(peer) { Ok(()) } else { Err(Fault::NetscapeType(peer)) }
}

/// Whether a certificate may sign for this side at all.
pub(crate) fn check_authority(peer: TlsSide, authority: &Profile<'_>) -> Result<(), Fault> {
    authority.may_sign().map_err(Fault::NotACa)?;
    if authority.has_unknown_critical {
        return Err(Fault::UnknownCritical);
    }
    if authority.has_purpose(peer) { Ok(()) } else { Err(Fault::Purpose(peer)) }
}

/// `below` is the path that the issuer has signed, beginning with the peer.
fn check_issuer(peer: TlsSide, issuer: &Profile<'_>, below: &[Profile<'_>]) -> Result<(), Fault> {
    check_authority(peer, issuer)?;
    // A CA's certificate for its own next key neither counts nor has to fit the constraints (RFC
    // 5280 §6.1.3 b, §6.1.4 l).
    let counted = below.iter().enumerate().filter(|(at, one)| *at == 0 || !one.is_self_issued());
    if issuer.path_length.is_some_and(|most| counted.clone().skip(1).count() > most) {
        return Err(Fault::PathLength);
    }
    let Some(constraints) = issuer.name_constraints else {
        return Ok(());
    };
    for (at, certificate) in counted {
        let names = name_constraints::names_of(certificate, at == 0);
        match names.and_then(|names| name_constraints::allow(constraints, &names)) {
            Some(true) => {}
            Some(false) => return Err(Fault::NameOutside),
            None => return Err(Fault::NameUnsupported),
        }
    }
    Ok(())
}

/// The last second in which each certificate can vouch for a peer, by its own expiry and that of
/// its issuers.
pub(crate) fn ends(listed: &[ListedCertificate]) -> Vec<i64> {
    let own = |one: &ListedCertificate| one.facts.validity.map_or(i64::MAX, |(_, end)| end);
    let mut ends: Vec<_> = (0..listed.len())
        .map(|at| if is_top(listed, at) { own(&listed[at]) } else { i64::MIN })
        .collect();
    // Each round carries an expiry at least one level down.
    for _ in 0..STEPS_MAX {
        for (at, one) in listed.iter().enumerate() {
            if let Some(above) = one.issuers.iter().map(|issuer| ends[*issuer]).max() {
                ends[at] = own(one).min(above);
            }
        }
    }
    ends
}

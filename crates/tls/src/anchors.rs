//! The CAs that certificates are verified against, however their names are encoded.
//!
//! webpki compares the names of issuers byte by byte. If it refuses a certificate although a CA has
//! its issuer's name in another encoding, it verifies again with canonical names. The same goes for
//! a peer's `critical_extensions`, and a client's certificate of X.509 v1. Signatures are
//! still verified over the original bytes.

use super::critical_extensions::{ChainPlace, unmark_passed};
use super::der::{self, SEQUENCE};
use super::distinguished_name::{X509Name, canonical};
use super::profile::TlsSide;
use rustls::RootCertStore;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, FipsStatus, InvalidSignature,
    SignatureVerificationAlgorithm, TrustAnchor,
};
use std::borrow::Cow;
use std::iter::{once, repeat};

const VERSION_3: &[u8] = &[0xa0, 3, 0x02, 1, 2];

/// The trusted CAs in two spellings of their names, both in the same order.
#[derive(Debug)]
pub(super) struct Anchors {
    written: RootCertStore,
    canonical: RootCertStore,
    peer: TlsSide,
}

/// The certificates that a peer has sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerChain<'a> {
    pub(super) end_entity: &'a CertificateDer<'a>,
    pub(super) intermediates: &'a [CertificateDer<'a>],
    /// If the certificates have been rewritten, what each of them was.
    originals: Option<Originals<'a>>,
}

impl<'a> PeerChain<'a> {
    pub(super) const fn new(
        end_entity: &'a CertificateDer<'a>,
        intermediates: &'a [CertificateDer<'a>],
    ) -> Self {
        Self { end_entity, intermediates, originals: None }
    }

    /// A certificate of this chain as the peer has sent it. `None`: these bytes are not borrowed
    /// from the chain.
    pub(super) fn as_sent<'c>(&self, certificate: &'c [u8]) -> Option<&'c [u8]>
    where
        'a: 'c,
    {
        match self.originals {
            None => Some(certificate),
            Some(originals) => Some(originals.of(certificate)?.whole),
        }
    }
}

/// A certificate as the peer has sent it.
#[derive(Clone, Copy, Debug)]
struct Original<'a> {
    whole: &'a [u8],
    /// The bytes that the issuer signed.
    signed: &'a [u8],
}

/// Rewritten certificates and their originals, in the same order.
#[derive(Clone, Copy, Debug)]
struct Originals<'a> {
    rewritten: &'a [CertificateDer<'static>],
    sent: &'a [Original<'a>],
}

impl<'a> Originals<'a> {
    /// The original of the certificate that `part` is borrowed from. It is found by address, not by
    /// content, because different certificates can be rewritten to the same bytes.
    fn of(&self, part: &[u8]) -> Option<Original<'a>> {
        let mut both = self.rewritten.iter().zip(self.sent);
        let found = both.find(|(der, _)| der.as_ptr_range().contains(&part.as_ptr()));
        found.map(|(_, original)| *original)
    }
}

impl Anchors {
    /// The CAs for verifying one side, with their name constraints removed. The caller has to apply
    /// the name constraints and path lengths, both of these CAs and of the peer's intermediates.
    pub(super) fn new(mut anchors: Vec<TrustAnchor<'static>>, peer: TlsSide) -> Self {
        for anchor in &mut anchors {
            anchor.name_constraints = None;
        }
        let renamed = |anchor: &TrustAnchor<'static>| TrustAnchor {
            subject: canonical(&anchor.subject).into(),
            ..anchor.clone()
        };
        Self {
            canonical: anchors.iter().map(renamed).collect(),
            written: anchors.into_iter().collect(),
            peer,
        }
    }

    pub(super) fn as_written(&self) -> &[TrustAnchor<'static>] {
        &self.written.roots
    }

    /// The index of the CA at which a path ends.
    pub(super) fn position(&self, anchor: &TrustAnchor<'_>) -> Option<usize> {
        let is_same = |own: &TrustAnchor<'_>| std::ptr::eq(own, anchor);
        let mut both = [&self.written, &self.canonical].into_iter();
        both.find_map(|store| store.roots.iter().position(is_same))
    }

    /// Verifies certificates. `verify` does the work, with the certificates, CAs and algorithms
    /// that it receives.
    pub(super) fn verify<E>(
        &self,
        chain: PeerChain<'_>,
        algorithms: &WebPkiSupportedAlgorithms,
        verify: impl Fn(
            PeerChain<'_>,
            &RootCertStore,
            &[&dyn SignatureVerificationAlgorithm],
        ) -> Result<(), E>,
    ) -> Result<(), E> {
        let Err(refused) = verify(chain, &self.written, algorithms.all) else {
            return Ok(());
        };
        let Some(certificates) = self.rewritten(chain) else {
            return Err(refused);
        };
        let (ders, sent): (Vec<_>, Vec<_>) = certificates.into_iter().unzip();
        let originals = Originals { rewritten: &ders, sent: &sent };
        let verifiers = algorithms.all.iter();
        let verifiers =
            verifiers.map(|algorithm| OriginalBytesVerifier { algorithm: *algorithm, originals });
        let verifiers: Vec<_> = verifiers.collect();
        let algorithms: Vec<_> = verifiers.iter().map(|one| one as _).collect();
        let Some((end_entity, intermediates)) = ders.split_first() else {
            return Err(refused);
        };
        let chain = PeerChain { end_entity, intermediates, originals: Some(originals) };
        verify(chain, &self.canonical, &algorithms)
    }

    /// Each certificate with canonical names, and its original. `None`: webpki would not judge them
    /// differently.
    fn rewritten<'a>(
        &self,
        chain: PeerChain<'a>,
    ) -> Option<Vec<(CertificateDer<'static>, Original<'a>)>> {
        let mut certificates = vec![CertificateParts::read(chain.end_entity)?];
        // No path leads through an invalid certificate.
        certificates
            .extend(chain.intermediates.iter().filter_map(|der| CertificateParts::read(der)));
        let mut are_adapted = false;
        let places = once(ChainPlace::Own(self.peer)).chain(repeat(ChainPlace::Issuer));
        for (certificate, place) in certificates.iter_mut().zip(places) {
            are_adapted |= certificate.adapt(place);
        }
        let canonical = self.canonical.roots.iter();
        let anchors = self.written.roots.iter().zip(canonical);
        let anchors = anchors.map(|(written, canonical)| (&*written.subject, &*canonical.subject));
        let subjects = certificates.iter().map(|one| &one.subject);
        let issuers = anchors.chain(subjects.map(|name| (&*name.written, &*name.canonical)));
        let is_missed = |name: &X509Name| {
            let mut issuers = issuers.clone();
            issuers
                .any(|(written, canonical)| name.canonical == canonical && name.written != written)
        };
        let are_missed = certificates.iter().any(|one| is_missed(&one.issuer));
        let rewritten = || certificates.iter().map(|one| (one.rewritten(), one.original));
        (are_missed || are_adapted).then(|| rewritten().collect())
    }
}

/// A peer's certificate, rewritten so that webpki can parse it and read its key, as one of X.509
/// v1 needs. `None`: the certificate needs no rewriting, or is malformed.
pub(super) fn with_readable_key(der: &[u8], peer: TlsSide) -> Option<CertificateDer<'static>> {
    let mut certificate = CertificateParts::read(der)?;
    certificate.adapt(ChainPlace::Own(peer)).then(|| certificate.rewritten())
}

/// A certificate, split around its names (RFC 5280 §4.1).
struct CertificateParts<'a> {
    original: Original<'a>,
    /// The algorithm and the signature.
    signature: &'a [u8],
    /// Empty for X.509 v1.
    version: &'a [u8],
    /// Serial number and algorithm.
    begin: &'a [u8],
    issuer: X509Name,
    validity: &'a [u8],
    subject: X509Name,
    /// The key and the extensions.
    end: Cow<'a, [u8]>,
}

impl<'a> CertificateParts<'a> {
    fn read(der: &'a [u8]) -> Option<Self> {
        // No signature covers the outer header, or bytes behind the certificate. If they could
        // vary, so could its fingerprint.
        let mut whole = Vec::with_capacity(der.len());
        der::write(SEQUENCE, der::contents(der), &mut whole);
        if whole != der {
            return None;
        }
        let (signed, signature) = der::first(der::contents(der))?;
        let fields = der::contents(signed);
        let (version, inside) = if fields.first() == VERSION_3.first() {
            der::first(fields)?
        } else {
            (&[][..], fields)
        };
        let (_serial, rest) = der::first(inside)?;
        let (_algorithm, names) = der::first(rest)?;
        let (issuer, rest) = der::first(names)?;
        let (validity, rest) = der::first(rest)?;
        let (subject, end) = der::first(rest)?;
        Some(Self {
            original: Original { whole: der, signed },
            signature,
            version,
            begin: inside.get(..inside.len() - names.len())?,
            issuer: X509Name::new(der::contents(issuer)),
            validity,
            subject: X509Name::new(der::contents(subject)),
            end: end.into(),
        })
    }

    /// Changes what webpki would needlessly refuse in a peer's chain: X.509 v1, and extensions
    /// that tidegate checks itself. Returns whether anything was changed.
    fn adapt(&mut self, place: ChainPlace) -> bool {
        // A client's certificate of version 1 is treated as version 3 without extensions. An
        // issuer's is not, because without extensions nothing says that it is a CA, and neither is
        // a server's, which would have no name.
        let is_upgraded =
            self.version.is_empty() && matches!(place, ChainPlace::Own(TlsSide::Client));
        if is_upgraded {
            self.version = VERSION_3;
        }
        unmark_passed(&self.end, place).map(|end| self.end = end.into()).is_some() || is_upgraded
    }

    fn rewritten(&self) -> CertificateDer<'static> {
        let mut inside = [self.version, self.begin].concat();
        der::write(SEQUENCE, &self.issuer.canonical, &mut inside);
        inside.extend_from_slice(self.validity);
        der::write(SEQUENCE, &self.subject.canonical, &mut inside);
        inside.extend_from_slice(&self.end);
        let mut both = Vec::with_capacity(inside.len() + self.signature.len() + 4);
        der::write(SEQUENCE, &inside, &mut both);
        both.extend_from_slice(self.signature);
        let mut whole = Vec::with_capacity(both.len() + 4);
        der::write(SEQUENCE, &both, &mut whole);
        whole.into()
    }
}

/// Verifies the signature of a rewritten certificate over the original bytes.
#[derive(Debug)]
struct OriginalBytesVerifier<'a> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    originals: Originals<'a>,
}

impl SignatureVerificationAlgorithm for OriginalBytesVerifier<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let signed = self.originals.of(message).map_or(message, |original| original.signed);
        self.algorithm.verify_signature(public_key, signed, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.algorithm.signature_alg_id()
    }

    fn fips_status(&self) -> FipsStatus {
        self.algorithm.fips_status()
    }
}

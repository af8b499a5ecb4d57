//! The CAs that certificates are verified against, however their names are encoded.
//!
//! webpki compares the names of issuers byte by byte. If it refuses a certificate although a CA has its issuer's name in another encoding,
//! it verifies again with canonical names. Signatures are still verified over the original names.

use super::der::{self, SEQUENCE};
use super::distinguished_name::{X509Name, canonical};
use rustls::RootCertStore;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, FipsStatus, InvalidSignature,
    SignatureVerificationAlgorithm, TrustAnchor,
};

/// The same CAs twice, in the same order.
#[derive(Debug)]
pub(super) struct Anchors {
    written: RootCertStore,
    canonical: RootCertStore,
}

/// The certificates that a peer has sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct PeerChain<'a> {
    pub(super) end_entity: &'a CertificateDer<'a>,
    pub(super) intermediates: &'a [CertificateDer<'a>],
}

impl Anchors {
    pub(super) fn new(anchors: Vec<TrustAnchor<'static>>) -> Self {
        let renamed = |anchor: &TrustAnchor<'static>| TrustAnchor {
            subject: canonical(&anchor.subject).into(),
            ..anchor.clone()
        };
        Self {
            canonical: anchors.iter().map(renamed).collect(),
            written: anchors.into_iter().collect(),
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

    /// Verifies certificates. `verify` does the work, with the certificates, CAs and algorithms that it receives.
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
        let Some(certificates) = self.renamed(chain) else {
            return Err(refused);
        };
        let (ders, signed): (Vec<_>, Vec<_>) = certificates.into_iter().unzip();
        let verifiers = algorithms.all.iter().map(|algorithm| OriginalBytesVerifier {
            algorithm: *algorithm,
            certificates: &ders,
            signed: &signed,
        });
        let verifiers: Vec<_> = verifiers.collect();
        let algorithms: Vec<_> = verifiers.iter().map(|one| one as _).collect();
        let Some((end_entity, intermediates)) = ders.split_first() else {
            return Err(refused);
        };
        let chain = PeerChain { end_entity, intermediates };
        verify(chain, &self.canonical, &algorithms)
    }

    /// Each certificate with canonical names, and the bytes that its issuer signed. `None`: webpki has already found every issuer.
    fn renamed<'a>(
        &self,
        chain: PeerChain<'a>,
    ) -> Option<Vec<(CertificateDer<'static>, &'a [u8])>> {
        let mut certificates = vec![CertificateParts::read(chain.end_entity)?];
        // No path leads through an invalid certificate.
        certificates
            .extend(chain.intermediates.iter().filter_map(|der| CertificateParts::read(der)));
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
        let renamed = || certificates.iter().map(|one| (one.renamed(), one.signed));
        are_missed.then(|| renamed().collect())
    }
}

/// A certificate, split around its names (RFC 5280 §4.1).
struct CertificateParts<'a> {
    /// The bytes that the issuer signed.
    signed: &'a [u8],
    /// The algorithm and the signature.
    signature: &'a [u8],
    /// Version, serial number and algorithm.
    begin: &'a [u8],
    issuer: X509Name,
    validity: &'a [u8],
    subject: X509Name,
    /// The key and the extensions.
    end: &'a [u8],
}

impl<'a> CertificateParts<'a> {
    fn read(der: &'a [u8]) -> Option<Self> {
        let (signed, signature) = der::first(der::contents(der))?;
        let inside = der::contents(signed);
        let (_version, rest) = der::first(inside)?;
        let (_serial, rest) = der::first(rest)?;
        let (_algorithm, names) = der::first(rest)?;
        let (issuer, rest) = der::first(names)?;
        let (validity, rest) = der::first(rest)?;
        let (subject, end) = der::first(rest)?;
        Some(Self {
            signed,
            signature,
            begin: inside.get(..inside.len() - names.len())?,
            issuer: X509Name::new(der::contents(issuer)),
            validity,
            subject: X509Name::new(der::contents(subject)),
            end,
        })
    }

    fn renamed(&self) -> CertificateDer<'static> {
        let mut inside = self.begin.to_vec();
        der::write(SEQUENCE, &self.issuer.canonical, &mut inside);
        inside.extend_from_slice(self.validity);
        der::write(SEQUENCE, &self.subject.canonical, &mut inside);
        inside.extend_from_slice(self.end);
        let mut both = Vec::with_capacity(inside.len() + self.signature.len() + 4);
        der::write(SEQUENCE, &inside, &mut both);
        both.extend_from_slice(self.signature);
        let mut whole = Vec::with_capacity(both.len() + 4);
        der::write(SEQUENCE, &both, &mut whole);
        whole.into()
    }
}

/// Verifies the signature of a renamed certificate over the original bytes.
#[derive(Debug)]
struct OriginalBytesVerifier<'a> {
    algorithm: &'static dyn SignatureVerificationAlgorithm,
    certificates: &'a [CertificateDer<'static>],
    /// The original bytes of each certificate.
    signed: &'a [&'a [u8]],
}

impl SignatureVerificationAlgorithm for OriginalBytesVerifier<'_> {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        // Found by address, not by content: certificates that differ only in the encoding of a name need separate signatures.
        let address = message.as_ptr();
        let mut certificates = self.certificates.iter().zip(self.signed);
        let renamed = certificates.find(|(der, _)| der.as_ptr_range().contains(&address));
        let signed = renamed.map_or(message, |(_, signed)| *signed);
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

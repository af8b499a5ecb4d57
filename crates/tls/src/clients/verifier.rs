//! Verifies client certificates.
//!
//! webpki finds paths from the certificate to a CA and verifies them. Each path is then checked by
//! the rules of `path`, for revoked certificates, and for CAs without a list. If one path fails, another may succeed, as
//! after the renewal of a CA.
//!
//! rustls' own verifier does not expose the path, and without it two CAs of one name, and their
//! lists, cannot be told apart.

use super::path::{self, ListedCertificate, PathRefusal};
use super::revocation::{Revocation, RevocationRules, seconds};
use crate::anchors::{Anchors, PeerChain, with_readable_key};
use crate::settings::{ClientAuth, ClientSettings};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, ExtendedKeyPurpose, OtherError,
    SignatureScheme,
};
use std::cell::OnceCell;
use std::collections::HashMap;
use std::iter::once;
use std::sync::Arc;
use webpki::{Cert, EndEntityCert, Error, KeyUsage, VerifiedPath};

/// Most intermediates of a client that are used, as many as webpki allows on one path.
pub(super) const INTERMEDIATES_MAX: usize = 6;

/// Most intermediates of one name: a CA and its successor. webpki tries them in every order, before
/// the client has proved that it has a key. Six would be 1957 paths, and as much work as 20
/// handshakes.
const SAME_NAME_MAX: usize = 2;

/// Most bytes of CA names in a `CertificateRequest`. Their list has a length of 16 bits, which in
/// TLS 1.3 also covers the other extensions.
const NAMES_BYTES_MAX: usize = 65_000;

#[derive(Debug)]
pub(crate) struct ClientVerifier {
    anchors: Anchors,
    /// The certificates of `client_ca`, in the same order as `anchors`.
    listed: Vec<ListedCertificate>,
    /// The positions of the self-signed ones among them, by their bytes.
    devices: HashMap<Vec<u8>, usize>,
    names: Vec<DistinguishedName>,
    revocation: Revocation,
    /// For each of `listed`, the position of a CA from there up to the root that has no revocation
    /// list. `None`: no lists are demanded.
    gaps: Option<Vec<Option<usize>>>,
    rules: RevocationRules,
    /// Clients without a certificate are accepted.
    is_optional: bool,
    intermediates_max: usize,
}

impl ClientVerifier {
    pub(super) fn new(
        listed: Vec<ListedCertificate>,
        revocation: Revocation,
        rules: RevocationRules,
        settings: &ClientSettings,
    ) -> Self {
        let anchors = listed.iter().map(|one| one.facts.anchor());
        let anchors = anchors.collect::<Result<_, _>>();
        let anchors = Anchors::for_clients(anchors.expect("a file with another one is refused"));
        let names = anchors.as_written().iter();
        let names = names.map(|anchor| DistinguishedName::in_sequence(&anchor.subject));
        let mut names: Vec<_> = names.collect();
        // A part of the names would keep the clients of the other CAs from sending their
        // certificates. An empty list allows all.
        if names.iter().map(|name| 2 + name.as_ref().len()).sum::<usize>() > NAMES_BYTES_MAX {
            names.clear();
        }
        let devices = listed.iter().enumerate().filter(|(_, one)| one.is_self_signed);
        Self {
            devices: devices.map(|(at, one)| (one.facts.der.to_vec(), at)).collect(),
            gaps: settings.demands_lists().then(|| gaps(&listed, &revocation)),
            names,
            anchors,
            listed,
            revocation,
            rules,
            is_optional: settings.auth == ClientAuth::Optional,
            intermediates_max: settings.intermediates_max.map_or(INTERMEDIATES_MAX, usize::from),
        }
    }

    /// The certificates of `client_ca`.
    pub(super) fn listed(&self) -> &[ListedCertificate] {
        &self.listed
    }

    /// Looks for a path that is valid at `now` and passes `check_revocation`, which also gets the
    /// position of its anchor in [`Self::listed`].
    pub(super) fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        check_revocation: &dyn Fn(&VerifiedPath<'_>, usize) -> Result<(), Error>,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let refusal = OnceCell::new();
        let intermediates = intermediates.get(..INTERMEDIATES_MAX).unwrap_or(intermediates);
        let chain = PeerChain::new(end_entity, intermediates);
        let algorithms = &self.rules.algorithms;
        // A self-signed certificate that is itself in `client_ca` is verified against that entry
        // alone. Many devices may have one name, and webpki gives up after 100 signatures.
        let device = self.devices.get(&**end_entity);
        let verified = self.anchors.verify(chain, algorithms, |chain, anchors, algorithms| {
            let certificate = EndEntityCert::try_from(chain.end_entity)?;
            let intermediates = few_of_each_name(chain.intermediates);
            let check_path = |path: &VerifiedPath<'_>| {
                check_revocation(path, self.check_path(chain, path, now, &refusal)?)
            };
            let verified = certificate.verify_for_usage(
                algorithms,
                device.map_or(&anchors.roots, |at| &anchors.roots[*at..=*at]),
                &intermediates,
                now,
                KeyUsage::client_auth(),
                None,
                Some(&check_path),
            );
            verified.map(drop)
        });
        match (verified, refusal.into_inner()) {
            (Ok(()), _) => Ok(ClientCertVerified::assertion()),
            (Err(error @ Error::CertRevoked), _) | (Err(error), None) => {
                Err(to_rustls_error(error))
            }
            // The path that `check_path` refused had valid signatures, so it is the one that the
            // client meant. Its fault says more than webpki's error.
            (Err(_), Some(refusal)) => Err(refusal.into()),
        }
    }

    /// Refuses a path with a CA that has no revocation list, if lists are demanded. A pinned
    /// certificate is its own anchor, and no CA has signed it.
    fn check_lists(
        &self,
        path: &VerifiedPath<'_>,
        anchor: usize,
        is_pinned: bool,
    ) -> Result<(), PathRefusal> {
        let Some(gaps) = &self.gaps else {
            return Ok(());
        };
        let mut sent = path.intermediate_certificates();
        if let Some(ca) = sent.find(|ca| !self.revocation.has_list_of(ca, &self.rules)) {
            return Err(PathRefusal::sent_without_list(&ca.der()));
        }
        match gaps[anchor].filter(|_| !is_pinned) {
            Some(at) => Err(PathRefusal::listed_without_list(&self.listed[at].facts)),
            None => Ok(()),
        }
    }

    /// Checks a path that webpki has verified. webpki's errors cannot hold a [`PathRefusal`], so
    /// the first one is put into `refusal`. Returns the position of its anchor.
    fn check_path(
        &self,
        chain: PeerChain<'_>,
        path: &VerifiedPath<'_>,
        now: UnixTime,
        refusal: &OnceCell<PathRefusal>,
    ) -> Result<usize, Error> {
        if path.intermediate_certificates().count() > self.intermediates_max {
            return Err(Error::MaximumPathDepthExceeded);
        }
        let certificates = once(&**path.end_entity()).chain(path.intermediate_certificates());
        let certificates: Vec<_> = certificates.map(Cert::der).collect();
        let sent: Option<Vec<_>> = certificates.iter().map(|der| chain.as_sent(der)).collect();
        let (Some(sent), Some(anchor)) = (sent, self.anchors.position(path.anchor())) else {
            return Err(Error::UnknownIssuer);
        };
        if let Err(refused) = path::check(&sent, &self.listed, anchor, seconds(now)) {
            refusal.get_or_init(|| refused);
            return Err(Error::UnknownIssuer);
        }
        Ok(anchor)
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        !self.is_optional
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.names
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let gap = OnceCell::new();
        let verified = self.verify(end_entity, intermediates, now, &|path, anchor| {
            self.revocation.check_path(path, &self.rules, now)?;
            let is_pinned = self.listed[anchor].facts.der == *end_entity;
            self.check_lists(path, anchor, is_pinned).map_err(|refusal| {
                gap.get_or_init(|| refusal);
                Error::UnknownRevocationStatus
            })
        });
        match (verified, gap.into_inner()) {
            (Err(error), Some(gap)) if error != CertificateError::Revoked.into() => Err(gap.into()),
            (verified, _) => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        with_key_of(cert, |cert| verify_tls12_signature(message, cert, dss, &self.rules.algorithms))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        with_key_of(cert, |cert| verify_tls13_signature(message, cert, dss, &self.rules.algorithms))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.rules.algorithms.supported_schemes()
    }
}

/// For each listed certificate, the position of a CA without a revocation list on its way to the
/// root, beginning with itself. `None`: on one of its ways, each CA has a list.
fn gaps(listed: &[ListedCertificate], revocation: &Revocation) -> Vec<Option<usize>> {
    let has_list = |at: usize| revocation.signed_by(&listed[at].facts.public_key).next().is_some();
    let mut gaps: Vec<_> = (0..listed.len()).map(|at| (!has_list(at)).then_some(at)).collect();
    let below_others: Vec<_> =
        (0..listed.len()).filter(|at| has_list(*at) && !path::is_top(listed, *at)).collect();
    for at in &below_others {
        gaps[*at] = listed[*at].issuers.first().copied();
    }
    // Each round carries the result at least one level down.
    for _ in 0..below_others.len() {
        for at in &below_others {
            gaps[*at] = listed[*at].issuers.iter().map(|issuer| gaps[*issuer]).min().flatten();
        }
    }
    gaps
}

/// Verifies a signature of the handshake. For that, webpki parses the certificate again.
fn with_key_of(
    certificate: &CertificateDer<'_>,
    verify: impl Fn(&CertificateDer<'_>) -> Result<HandshakeSignatureValid, rustls::Error>,
) -> Result<HandshakeSignatureValid, rustls::Error> {
    verify(certificate).or_else(|error| verify(&with_readable_key(certificate).ok_or(error)?))
}

/// At most [`SAME_NAME_MAX`] certificates of each name, which limits the number of paths.
fn few_of_each_name<'a>(intermediates: &'a [CertificateDer<'_>]) -> Vec<CertificateDer<'a>> {
    let mut names = Vec::new();
    let mut is_one_of_few = |der: &&CertificateDer<'_>| {
        let Ok(certificate) = EndEntityCert::try_from(*der) else {
            // No path leads through it, and webpki reports why.
            return true;
        };
        let name = certificate.subject().to_vec();
        let same_name = names.iter().filter(|other| **other == name).count();
        names.push(name);
        same_name < SAME_NAME_MAX
    };
    let few = intermediates.iter().filter(|der| is_one_of_few(der));
    few.map(|der| CertificateDer::from(der.as_ref())).collect()
}

/// Converts an error to that of rustls, which decides on the alert.
fn to_rustls_error(error: Error) -> rustls::Error {
    let reason = match error {
        Error::BadDer | Error::BadDerTime | Error::TrailingData(_) => CertificateError::BadEncoding,
        Error::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        Error::CertExpired { time, not_after } => {
            CertificateError::ExpiredContext { time, not_after }
        }
        Error::InvalidCertValidity => CertificateError::Expired,
        Error::UnknownIssuer => CertificateError::UnknownIssuer,
        Error::CertRevoked => CertificateError::Revoked,
        Error::CrlExpired { time, next_update } => {
            CertificateError::ExpiredRevocationListContext { time, next_update }
        }
        Error::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        Error::RequiredEkuNotFoundContext(context) => CertificateError::InvalidPurposeContext {
            required: ExtendedKeyPurpose::ClientAuth,
            presented: context.present.iter().map(|id| purpose(id)).collect(),
        },
        other => CertificateError::Other(OtherError(Arc::new(other))),
    };
    reason.into()
}

/// RFC 5280 §4.2.1.12.
fn purpose(id: &[usize]) -> ExtendedKeyPurpose {
    match id {
        [1, 3, 6, 1, 5, 5, 7, 3, 1] => ExtendedKeyPurpose::ServerAuth,
        [1, 3, 6, 1, 5, 5, 7, 3, 2] => ExtendedKeyPurpose::ClientAuth,
        other => ExtendedKeyPurpose::Other(other.to_vec()),
    }
}

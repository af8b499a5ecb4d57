//! Finds a valid path from a peer's certificate to a listed one, for clients and brokers alike.
//!
//! webpki finds paths and verifies their signatures. Each path is then checked by the rules of
//! `path`, and by the caller. If one path fails, another may succeed, as after the renewal of a CA.
//!
//! rustls' own verifiers do not expose the path, and without it two CAs of one name, and their
//! limits and lists, cannot be told apart.

use super::path::{self, ListedCertificate, PathRefusal};
use super::revocation::seconds;
use crate::anchors::{Anchors, PeerChain, with_readable_key};
use crate::profile::TlsSide;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use rustls::{CertificateError, ExtendedKeyPurpose, OtherError};
use std::cell::OnceCell;
use std::collections::HashMap;
use std::iter::once;
use std::sync::Arc;
use webpki::{Cert, EndEntityCert, Error, KeyUsage, VerifiedPath};

/// Most intermediates of a peer that are used, as many as webpki allows on one path.
pub(crate) const INTERMEDIATES_MAX: usize = 6;

/// Most intermediates of one name: a CA and its successor. webpki tries them in every order, before
/// the peer has proved that it has a key. Six would be 1957 paths, and as much work as 20
/// handshakes.
const SAME_NAME_MAX: usize = 2;

#[derive(Debug)]
pub(crate) struct PathSearch {
    peer: TlsSide,
    anchors: Anchors,
    /// The certificates of `client_ca` or `ca`, in the same order as `anchors`.
    listed: Vec<ListedCertificate>,
    /// The positions of the self-signed ones among them, by their bytes.
    devices: HashMap<Vec<u8>, usize>,
    algorithms: WebPkiSupportedAlgorithms,
    intermediates_max: usize,
}

impl PathSearch {
    /// Each of `listed` must be fit for an anchor.
    pub(crate) fn new(
        peer: TlsSide,
        listed: Vec<ListedCertificate>,
        algorithms: WebPkiSupportedAlgorithms,
        intermediates_max: usize,
    ) -> Self {
        let anchors = listed.iter().map(|one| one.facts.anchor());
        let anchors = anchors.collect::<Result<_, _>>();
        let anchors = Anchors::new(anchors.expect("a file with another one is refused"), peer);
        let devices = listed.iter().enumerate().filter(|(_, one)| one.is_self_signed);
        let devices = devices.map(|(at, one)| (one.facts.der.to_vec(), at)).collect();
        Self { peer, anchors, listed, devices, algorithms, intermediates_max }
    }

    pub(crate) fn listed(&self) -> &[ListedCertificate] {
        &self.listed
    }

    pub(super) fn anchors(&self) -> &[TrustAnchor<'static>] {
        self.anchors.as_written()
    }

    /// Looks for a path that is valid at `now` and passes `check`, which also gets the position of
    /// its anchor in [`Self::listed`].
    pub(crate) fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        check: &dyn Fn(&VerifiedPath<'_>, usize) -> Result<(), Error>,
    ) -> Result<(), rustls::Error> {
        let refusal = OnceCell::new();
        let intermediates = intermediates.get(..INTERMEDIATES_MAX).unwrap_or(intermediates);
        let chain = PeerChain::new(end_entity, intermediates);
        let usage = match self.peer {
            TlsSide::Client => KeyUsage::client_auth(),
            TlsSide::Server => KeyUsage::server_auth(),
        };
        // A self-signed certificate that is listed itself is verified against that entry alone.
        // Many devices may have one name, and webpki gives up after 100 signatures.
        let device = self.devices.get(&**end_entity);
        let verified =
            self.anchors.verify(chain, &self.algorithms, |chain, anchors, algorithms| {
                let certificate = EndEntityCert::try_from(chain.end_entity)?;
                let intermediates = few_of_each_name(chain.intermediates);
                let check_path = |path: &VerifiedPath<'_>| {
                    check(path, self.check_path(chain, path, now, &refusal)?)
                };
                let verified = certificate.verify_for_usage(
                    algorithms,
                    device.map_or(&anchors.roots, |at| &anchors.roots[*at..=*at]),
                    &intermediates,
                    now,
                    usage,
                    None,
                    Some(&check_path),
                );
                verified.map(drop)
            });
        match (verified, refusal.into_inner()) {
            (Ok(()), _) => Ok(()),
            (Err(error @ Error::CertRevoked), _) | (Err(error), None) => {
                Err(to_rustls_error(error, self.peer))
            }
            // The path that `check_path` refused had valid signatures, so it is the one that the
            // peer meant. Its fault says more than webpki's error.
            (Err(_), Some(refusal)) => Err(refusal.into()),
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
        if let Err(refused) = path::check(self.peer, &sent, &self.listed, anchor, seconds(now)) {
            refusal.get_or_init(|| refused);
            return Err(Error::UnknownIssuer);
        }
        Ok(anchor)
    }
}

/// Runs a check for which webpki parses the peer's certificate again, such as that of a signature
/// in the handshake.
pub(crate) fn with_key_of<T>(
    certificate: &CertificateDer<'_>,
    peer: TlsSide,
    verify: impl Fn(&CertificateDer<'_>) -> Result<T, rustls::Error>,
) -> Result<T, rustls::Error> {
    verify(certificate).or_else(|error| verify(&with_readable_key(certificate, peer).ok_or(error)?))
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
fn to_rustls_error(error: Error, peer: TlsSide) -> rustls::Error {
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
            required: match peer {
                TlsSide::Client => ExtendedKeyPurpose::ClientAuth,
                TlsSide::Server => ExtendedKeyPurpose::ServerAuth,
            },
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

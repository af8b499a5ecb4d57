//! Verifies client certificates.
//!
//! webpki finds paths from the certificate to a CA and verifies them. Each path is then checked here for an expired CA and for revoked
//! certificates. If one path fails, another may succeed, as after the renewal of a CA.
//!
//! rustls' own verifier does not expose the path, and without it two CAs of one name, and their lists, cannot be told apart.

use super::crl::Issuer;
use super::revocation::{Revocation, RevocationRules};
use crate::tls::anchors::{Anchors, PeerChain, with_readable_key};
use crate::tls::files::facts::CertificateFacts;
use crate::tls::files::validity::unix_time;
use crate::tls::settings::{ClientAuth, ClientSettings};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, ExtendedKeyPurpose, OtherError,
    SignatureScheme,
};
use std::cell::Cell;
use std::sync::Arc;
use webpki::{EndEntityCert, Error, KeyUsage, VerifiedPath, spki_for_anchor};

/// Most intermediates of a client that are used, as many as webpki allows on one path.
const INTERMEDIATES_MAX: usize = 6;

/// Most intermediates of one name: a CA and its successor. webpki tries them in every order, before the client has proved that it has a
/// key. Six would be 1957 paths, and as much work as 20 handshakes.
const SAME_NAME_MAX: usize = 2;

#[derive(Debug)]
pub(crate) struct ClientVerifier {
    anchors: Anchors,
    /// When each CA expires.
    ends: Vec<Option<UnixTime>>,
    names: Vec<DistinguishedName>,
    revocation: Revocation,
    rules: RevocationRules,
    /// Clients without a certificate are accepted.
    is_optional: bool,
    intermediates_max: usize,
}

/// An error that webpki does not have. `tls::describe` finds it by its name.
#[derive(Debug, thiserror::Error)]
#[error("the CA that has signed the certificate has expired")]
struct AuthorityExpired;

impl ClientVerifier {
    pub(crate) fn new<'a>(
        authorities: impl Iterator<Item = &'a CertificateFacts>,
        revocation: Revocation,
        rules: RevocationRules,
        settings: &ClientSettings,
    ) -> Self {
        let end = |facts: &CertificateFacts| Some(unix_time(facts.validity?.1));
        let usable = authorities.filter_map(|facts| Some((facts.anchor().ok()?, end(facts))));
        let (anchors, ends) = usable.unzip();
        let anchors = Anchors::for_clients(anchors);
        let names = anchors.as_written().iter();
        let names = names.map(|anchor| DistinguishedName::in_sequence(&anchor.subject));
        Self {
            names: names.collect(),
            anchors,
            ends,
            revocation,
            rules,
            is_optional: settings.auth == ClientAuth::Optional,
            intermediates_max: settings.intermediates_max.map_or(INTERMEDIATES_MAX, usize::from),
        }
    }

    /// Checks a path that webpki has verified.
    fn check_path(
        &self,
        path: &VerifiedPath<'_>,
        now: UnixTime,
        is_ca_expired: &Cell<bool>,
    ) -> Result<(), Error> {
        if path.intermediate_certificates().count() > self.intermediates_max {
            return Err(Error::MaximumPathDepthExceeded);
        }
        let at = self.anchors.position(path.anchor());
        let end = at.and_then(|at| *self.ends.get(at)?);
        if let Some(not_after) = end.filter(|end| *end < now) {
            is_ca_expired.set(true);
            return Err(Error::CertExpired { time: now, not_after });
        }
        let mut certificate = &**path.end_entity();
        for issuer in path.intermediate_certificates() {
            let by =
                || Issuer { key: issuer.subject_public_key_info(), intermediate: Some(issuer) };
            self.revocation.check(certificate, by, &self.rules, now)?;
            certificate = issuer;
        }
        let by = || Issuer { key: spki_for_anchor(path.anchor()), intermediate: None };
        self.revocation.check(certificate, by, &self.rules, now)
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
        let is_ca_expired = Cell::new(false);
        let check_path = |path: &VerifiedPath<'_>| self.check_path(path, now, &is_ca_expired);
        let chain = PeerChain {
            end_entity,
            intermediates: intermediates.get(..INTERMEDIATES_MAX).unwrap_or(intermediates),
        };
        let algorithms = &self.rules.algorithms;
        let verified = self.anchors.verify(chain, algorithms, |chain, anchors, algorithms| {
            let certificate = EndEntityCert::try_from(chain.end_entity)?;
            let intermediates = few_of_each_name(chain.intermediates);
            let verified = certificate.verify_for_usage(
                algorithms,
                &anchors.roots,
                &intermediates,
                now,
                KeyUsage::client_auth(),
                None,
                Some(&check_path),
            );
            verified.map(drop)
        });
        match verified {
            Ok(()) => Ok(ClientCertVerified::assertion()),
            Err(Error::CertExpired { .. }) if is_ca_expired.get() => {
                Err(CertificateError::Other(OtherError(Arc::new(AuthorityExpired))).into())
            }
            Err(error) => Err(to_rustls_error(error)),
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

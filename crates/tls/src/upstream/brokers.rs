//! Verifies the certificates of brokers.
//!
//! A broker needs its name in `subjectAltName`, because rustls ignores the common name. A broker
//! with a P-521 key and only TLS 1.2 fails: rustls offers no key exchange on that curve, so the
//! broker may not use its key.

use crate::clients::path::PathRefusal;
use crate::clients::search::{PathSearch, with_key_of};
use crate::files::facts::CertificateFacts;
use crate::files::validity::unix_time;
use crate::profile::TlsSide;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, OtherError, SignatureScheme};
use std::sync::Arc;
use webpki::RawPublicKeyEntity;

/// Accepts certificates that a CA has signed, and those in `ca` themselves. A certificate that was
/// made in one step (`openssl req -x509`) claims to be a CA, and strictly speaking cannot identify
/// a server.
#[derive(Debug)]
pub(crate) struct BrokerVerifier {
    /// `false`: accepts any certificate. Signatures are not verified either, because an unverified
    /// key proves nothing.
    pub(crate) verify: bool,
    pub(crate) search: PathSearch,
    /// Whether a broker may have a listed certificate itself, as it may one in `ca`.
    pub(crate) pins: bool,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

/// Why a broker's certificate is refused, in words. rustls would print only the name of an error
/// variant.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Unfit(String);

impl BrokerVerifier {
    fn known(&self, certificate: &CertificateDer<'_>) -> Option<&CertificateFacts> {
        let mut listed = self.search.listed().iter().map(|one| &one.facts);
        listed.find(|facts| self.pins && facts.der == *certificate)
    }

    fn verify_name(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), Error> {
        with_key_of(certificate, TlsSide::Server, |own| {
            verify_server_name(&ParsedCertificate::try_from(own)?, name)
        })
    }

    /// A certificate that is in `ca` itself has to be valid now, and for the server name if it has
    /// any names.
    fn verify_known(
        certificate: &CertificateDer<'_>,
        facts: &CertificateFacts,
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !facts.is_before_v3 {
            match Self::verify_name(certificate, name) {
                Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
                    presented,
                    ..
                })) if presented.is_empty() => {}
                result => result?,
            }
        }
        let validity = facts.validity.ok_or(CertificateError::BadEncoding)?;
        let (time, not_before, not_after) = (now, unix_time(validity.0), unix_time(validity.1));
        if time < not_before {
            return Err(CertificateError::NotValidYetContext { time, not_before }.into());
        }
        if time > not_after {
            return Err(CertificateError::ExpiredContext { time, not_after }.into());
        }
        Ok(ServerCertVerified::assertion())
    }

    /// Verifies a handshake signature in the two cases that rustls' functions do not cover:
    /// `verify` is off, so any signature passes, or the certificate is of X.509 v1 and itself in
    /// `ca`. `None`: the caller has to use rustls' functions.
    fn verify_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Option<Result<HandshakeSignatureValid, Error>> {
        if !self.verify {
            return Some(Ok(HandshakeSignatureValid::assertion()));
        }
        let facts = self.known(certificate).filter(|facts| facts.is_before_v3)?;
        let key = SubjectPublicKeyInfoDer::from(&*facts.public_key);
        let mut schemes = self.algorithms.mapping.iter();
        let scheme = schemes.find(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = scheme.into_iter().flat_map(|(_, algorithms)| *algorithms);
        let is_good = RawPublicKeyEntity::try_from(&key).is_ok_and(|key| {
            algorithms.any(|algorithm| {
                let verified = key.verify_signature(*algorithm, message, signed.signature());
                verified.is_ok()
            })
        });
        Some(if is_good {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        })
    }
}

/// The commands verify the admin API in the same way, so the words fit any server.
fn describe(error: Error) -> Error {
    let Error::InvalidCertificate(CertificateError::Other(other)) = &error else {
        return error;
    };
    if other.0.is::<PathRefusal>() {
        return Error::Other(OtherError(Arc::new(Unfit(other.to_string()))));
    }
    let explanation = match other.0.downcast_ref() {
        Some(webpki::Error::CaUsedAsEndEntity) => {
            "the server's certificate is a CA's (basicConstraints CA:TRUE); put it into the CA file itself, or sign one without"
        }
        Some(webpki::Error::UnsupportedCertVersion) => {
            "the server's certificate is X.509 v1, which says no names of hosts; put it into the CA file itself, or sign one with a subjectAltName \
             (openssl x509 -req -extfile)"
        }
        _ => return error,
    };
    Error::Other(OtherError(Arc::new(Unfit(explanation.to_owned()))))
}

impl ServerCertVerifier for BrokerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.verify {
            return Ok(ServerCertVerified::assertion());
        }
        if let Some(facts) = self.known(end_entity) {
            return Self::verify_known(end_entity, facts, server_name, now);
        }
        self.search.verify(end_entity, intermediates, now, &|_, _| Ok(())).map_err(describe)?;
        Self::verify_name(end_entity, server_name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, cert, dss).unwrap_or_else(|| {
            with_key_of(cert, TlsSide::Server, |cert| {
                verify_tls12_signature(message, cert, dss, &self.algorithms)
            })
        })
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, cert, dss).unwrap_or_else(|| {
            with_key_of(cert, TlsSide::Server, |cert| {
                verify_tls13_signature(message, cert, dss, &self.algorithms)
            })
        })
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
#[path = "brokers_tests.rs"]
mod tests;

//! Verifies client certificates.
//!
//! `search` finds the paths from the certificate to a CA. Each is then checked for revoked
//! certificates, and for missing lists.

use super::crl::Issuer;
use super::missing_lists::{self, MissingList, RefusedForLists};
use super::path::{ListedCertificate, PathRefusal};
use super::revocation::{Revocation, RevocationRules};
use super::search::{INTERMEDIATES_MAX, PathSearch, with_key_of};
use crate::files::crl_scope::NeededScope;
use crate::files::facts::CertificateFacts;
use crate::profile::TlsSide;
use crate::refused;
use crate::settings::{ClientAuth, ClientSettings};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};
use std::cell::OnceCell;
use std::sync::Arc;
use webpki::{Cert, Error, VerifiedPath};

/// Most bytes of CA names in a `CertificateRequest`. Their list has a length of 16 bits, which in
/// TLS 1.3 also covers the other extensions.
const NAMES_BYTES_MAX: usize = 65_000;

#[derive(Debug)]
pub(crate) struct ClientVerifier {
    search: PathSearch,
    names: Vec<DistinguishedName>,
    revocation: Revocation,
    /// For each listed certificate, a list that is missing on its way to the root. `None`: no lists
    /// are demanded.
    missing_above: Option<Vec<Option<MissingList>>>,
    pub(super) refused_for_lists: Arc<RefusedForLists>,
    rules: RevocationRules,
    /// Clients without a certificate are accepted.
    is_optional: bool,
}

impl ClientVerifier {
    pub(super) fn new(
        listed: Vec<ListedCertificate>,
        revocation: Revocation,
        rules: RevocationRules,
        settings: &ClientSettings,
    ) -> Self {
        let missing_above =
            settings.demands_lists().then(|| missing_lists::above(&listed, &revocation));
        let intermediates_max = settings.intermediates_max.map_or(INTERMEDIATES_MAX, usize::from);
        let search = PathSearch::new(TlsSide::Client, listed, rules.algorithms, intermediates_max);
        let names = search.anchors().iter();
        let names = names.map(|anchor| DistinguishedName::in_sequence(&anchor.subject));
        let mut names: Vec<_> = names.collect();
        // A part of the names would keep the clients of the other CAs from sending their
        // certificates. An empty list allows all.
        if names.iter().map(|name| 2 + name.as_ref().len()).sum::<usize>() > NAMES_BYTES_MAX {
            names.clear();
        }
        let is_optional = settings.auth == ClientAuth::Optional;
        let refused_for_lists = Arc::default();
        Self { search, names, revocation, missing_above, refused_for_lists, rules, is_optional }
    }

    /// Refuses a path with a certificate that the lists of its CA do not cover, if lists are
    /// demanded.
    fn check_lists(&self, path: &VerifiedPath<'_>, anchor: usize) -> Result<(), MissingList> {
        let Some(missing_above) = &self.missing_above else {
            return Ok(());
        };
        let mut certificate = &**path.end_entity();
        let listed = &self.search.listed()[anchor].facts;
        // A damaged list has refused the path before.
        let lists_for = |certificate: &Cert<'_>, issuer: Issuer<'_>| {
            self.revocation.lists_for(certificate, &issuer, &self.rules).unwrap_or_default()
        };
        let mut needed = NeededScope::of(&certificate.der(), false);
        for ca in path.intermediate_certificates() {
            MissingList::check(&lists_for(certificate, Issuer::sent(ca)), &needed, false, || {
                let facts = CertificateFacts::read(0, ca.der().to_vec());
                facts.map_or_else(|_| "a CA without a readable name".to_owned(), |facts| facts.name)
            })?;
            certificate = ca;
            needed = NeededScope::of(&ca.der(), true);
        }
        let lists = lists_for(certificate, Issuer::listed(path.anchor()));
        MissingList::check(&lists, &needed, true, || listed.name.clone())?;
        missing_above[anchor].clone().map_or(Ok(()), Err)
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
        let missing = OnceCell::new();
        let verified = self.search.verify(end_entity, intermediates, now, &|path, anchor| {
            self.revocation.check_path(path, &self.rules, now)?;
            // A pinned certificate is its own anchor, and no CA has signed it.
            if self.search.listed()[anchor].facts.der == *end_entity {
                return Ok(());
            }
            self.check_lists(path, anchor).map_err(|list| {
                missing.get_or_init(|| list);
                Error::UnknownRevocationStatus
            })
        });
        if verified.is_err() {
            refused::record(end_entity);
        }
        match (verified, missing.into_inner()) {
            (Err(error), Some(missing)) if error != CertificateError::Revoked.into() => {
                self.refused_for_lists.record(&missing, end_entity, intermediates);
                Err(PathRefusal::without_list(missing.ca, missing.is_listed, missing.part).into())
            }
            (verified, _) => verified.map(|()| ClientCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        with_key_of(cert, TlsSide::Client, |cert| {
            verify_tls12_signature(message, cert, dss, &self.rules.algorithms)
        })
        .inspect_err(|_| refused::record(cert))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        with_key_of(cert, TlsSide::Client, |cert| {
            verify_tls13_signature(message, cert, dss, &self.rules.algorithms)
        })
        .inspect_err(|_| refused::record(cert))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.rules.algorithms.supported_schemes()
    }
}

//! Verifies client certificates.
//!
//! `search` finds the paths from the certificate to a CA. Each is then checked for revoked
//! certificates, and for CAs without a list.

use super::path::{self, ListedCertificate, PathRefusal};
use super::revocation::{Revocation, RevocationRules};
use super::search::{INTERMEDIATES_MAX, PathSearch, with_key_of};
use crate::profile::TlsSide;
use crate::refused;
use crate::settings::{ClientAuth, ClientSettings};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};
use std::cell::OnceCell;
use webpki::{Error, VerifiedPath};

/// Most bytes of CA names in a `CertificateRequest`. Their list has a length of 16 bits, which in
/// TLS 1.3 also covers the other extensions.
const NAMES_BYTES_MAX: usize = 65_000;

#[derive(Debug)]
pub(crate) struct ClientVerifier {
    search: PathSearch,
    names: Vec<DistinguishedName>,
    revocation: Revocation,
    /// For each listed certificate, the position of a CA from there up to the root that has no revocation
    /// list. `None`: no lists are demanded.
    gaps: Option<Vec<Option<usize>>>,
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
        let gaps = settings.demands_lists().then(|| gaps(&listed, &revocation));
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
        Self { search, names, revocation, gaps, rules, is_optional }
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
            Some(at) => Err(PathRefusal::listed_without_list(&self.search.listed()[at].facts)),
            None => Ok(()),
        }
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
        let verified = self.search.verify(end_entity, intermediates, now, &|path, anchor| {
            self.revocation.check_path(path, &self.rules, now)?;
            let is_pinned = self.search.listed()[anchor].facts.der == *end_entity;
            self.check_lists(path, anchor, is_pinned).map_err(|refusal| {
                gap.get_or_init(|| refusal);
                Error::UnknownRevocationStatus
            })
        });
        if verified.is_err() {
            refused::record(end_entity);
        }
        match (verified, gap.into_inner()) {
            (Err(error), Some(gap)) if error != CertificateError::Revoked.into() => Err(gap.into()),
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

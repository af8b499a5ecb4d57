//! Which client certificates a listener accepts.

use super::authorities::{CaFile, with_issuers};
use super::missing_lists::RefusedForLists;
use super::path::{self, ListedCertificate};
use super::revocability::{self, CasWithoutList};
use super::revocation::{Revocation, RevocationRules};
use super::verifier::ClientVerifier;
use crate::files::facts::CertificateFacts;
use crate::files::report::TlsReport;
use crate::settings::{ClientAuth, ClientSettings, CrlExpired};
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256;
use rustls::pki_types::UnixTime;
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

#[derive(Clone, Debug)]
pub(crate) struct ClientTrust {
    pub(crate) verifier: Arc<dyn ClientCertVerifier>,
    pub(crate) fingerprint: Fingerprint,
    /// The certificates of `client_ca` as they were read; none if no certificate is requested.
    pub(crate) authorities: Arc<[CertificateFacts]>,
    pub(crate) expiry: SessionExpiry,
    /// The missing lists that the files show.
    cas_without_list: Vec<CasWithoutList>,
    refused_for_lists: Arc<RefusedForLists>,
}

/// When a session is no longer enough and the client is verified again, in seconds since the epoch.
#[derive(Clone, Debug, Default)]
pub(crate) struct SessionExpiry {
    /// For all clients.
    pub(crate) good_until: Option<i64>,
    /// For the clients of a CA, by its canonical name.
    pub(crate) authorities: Arc<BTreeMap<Vec<u8>, i64>>,
}

/// SHA-256 over everything that decides whether a session may resume: the listener, `client_auth`,
/// the CAs, and the revoked certificates.
///
/// rustls does not verify a client certificate again when a session resumes, so none of this may
/// have changed. The order of the bundle, comments, duplicates and the server's own certificate do
/// not matter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint([u8; 32]);

impl ClientTrust {
    /// Accepts all clients and requests no certificate.
    pub(crate) fn accept_all(listener: &str) -> Self {
        Self {
            verifier: WebPkiClientVerifier::no_client_auth(),
            fingerprint: Fingerprint::of_listener(listener),
            authorities: Arc::default(),
            expiry: SessionExpiry::default(),
            cas_without_list: Vec::new(),
            refused_for_lists: Arc::default(),
        }
    }

    /// Accepts the clients of these CAs. CAs that are left out have been reported.
    pub(crate) fn new(
        listener: &str,
        (ca, authorities): (&CaFile<'_>, Arc<[CertificateFacts]>),
        revocation: &Revocation,
        settings: &ClientSettings,
        provider: &CryptoProvider,
        report: &mut TlsReport,
    ) -> Self {
        let rules = RevocationRules {
            crl_expired: settings.crl_expired,
            algorithms: provider.signature_verification_algorithms,
        };
        let trusted = ca.trusted(&authorities, revocation, &rules.algorithms, report);
        let listed = with_issuers(&trusted, &rules.algorithms);
        let refuses = settings.crl_expired == CrlExpired::Refuse;
        let expiry = SessionExpiry {
            good_until: revocation.good_until().filter(|_| refuses),
            authorities: ends(&listed).into(),
        };
        let cas_without_list = revocability::report(
            &listed,
            &authorities,
            revocation,
            settings.crl_missing,
            &mut ca.report(report),
        );
        let verifier = ClientVerifier::new(listed, revocation.clone(), rules, settings);
        if verifier.root_hint_subjects().is_empty() && !trusted.is_empty() {
            let message = "the names of these CAs do not fit into the 64 KiB that TLS has for them, so none is sent; a client with several certificates may send the wrong one";
            ca.report(report).warning(None, message);
        }
        Self {
            fingerprint: Fingerprint::of(
                listener,
                settings.auth,
                settings.intermediates_max,
                settings.demands_lists(),
                &trusted,
                revocation,
            ),
            expiry,
            cas_without_list,
            refused_for_lists: Arc::clone(&verifier.refused_for_lists),
            verifier: Arc::new(verifier),
            authorities,
        }
    }

    /// The lists that are missing by the files, and those for which a client has been refused.
    pub(crate) fn missing_lists(&self) -> Vec<CasWithoutList> {
        let mut revealed = self.refused_for_lists.missing();
        revealed.retain(|one| !self.cas_without_list.iter().any(|known| known.includes(one)));
        let revealed = revealed.into_iter().map(CasWithoutList::from);
        self.cas_without_list.iter().cloned().chain(revealed).collect()
    }

    /// Verifies the clients that `former` has refused for missing lists, so that a list which is
    /// still missing stays known.
    pub(super) fn verify_refused_of(&self, former: &Self, now: UnixTime) {
        for chain in former.refused_for_lists.chains() {
            if let Some((own, intermediates)) = chain.split_first() {
                // The verifier records the only result that matters.
                self.verifier.verify_client_cert(own, intermediates, now).ok();
            }
        }
    }

    /// When the CA that expires first becomes valid and expires, in seconds since the epoch.
    pub(crate) fn first_to_expire(&self) -> Option<(i64, i64)> {
        let dates = self.authorities.iter().filter_map(|facts| facts.validity);
        dates.min_by_key(|(_, end)| *end)
    }
}

/// Until when the CAs of each canonical name can vouch for clients. A renewed CA is in the file
/// twice, and the later time counts.
fn ends(listed: &[ListedCertificate]) -> BTreeMap<Vec<u8>, i64> {
    let mut ends = BTreeMap::new();
    for (ListedCertificate { facts, .. }, end) in listed.iter().zip(path::ends(listed)) {
        let last = ends.entry(facts.subject.clone()).or_insert(end);
        *last = end.max(*last);
    }
    ends
}

impl Fingerprint {
    pub(crate) const fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// For a listener that requests no certificates.
    pub(crate) fn of_listener(listener: &str) -> Self {
        Self::of(listener, ClientAuth::Off, None, false, &[], &Revocation::default())
    }

    fn of(
        listener: &str,
        auth: ClientAuth,
        intermediates_max: Option<u8>,
        demands_lists: bool,
        authorities: &[&CertificateFacts],
        revocation: &Revocation,
    ) -> Self {
        let authorities: BTreeSet<&[u8]> =
            authorities.iter().map(|facts| facts.der.as_ref()).collect();
        let auth: &[u8] = match auth {
            ClientAuth::Off => b"off",
            ClientAuth::Optional => b"optional",
            ClientAuth::Required => b"required",
        };
        // A listener without a name is named after its address, which differs between hosts, so
        // only the port counts.
        let port = listener.parse::<SocketAddr>().map(|addr| addr.port().to_string());
        let listener = port.as_deref().unwrap_or(listener);
        let suite = TLS13_AES_128_GCM_SHA256.tls13().expect("its name says TLS 1.3");
        let mut hash = suite.common.hash_provider.start();
        let limit = intermediates_max.as_ref().map(std::slice::from_ref);
        let parts = [listener.as_bytes(), auth].into_iter().chain(limit);
        // A client that got in while its CA had no list must not resume where lists are demanded.
        let parts = parts.chain(demands_lists.then_some(&b"each CA has a list"[..]));
        for part in parts.chain(authorities).chain(revocation.parts()) {
            // With its length, so that different parts cannot yield the same bytes.
            hash.update(&(part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        let digest = hash.finish();
        Self(digest.as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }
}

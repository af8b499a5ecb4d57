//! Tells when a client sends CA certificates that are new to a listener.
//!
//! A handshake ends at the first path that passes, but the same certificates may also lead to
//! another CA of `client_ca`. Finding that out costs signatures, so it is done once for each chain.

use super::path::ListedCertificate;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use std::collections::{BTreeSet, HashSet};
use std::hash::{BuildHasher as _, RandomState};
use webpki::{Cert, VerifiedPath};

/// Most chains that are remembered. A fleet has a few, but a client can pad its own with anything.
const CHAINS_MAX: usize = 1000;

#[derive(Debug)]
pub(super) struct SeenChains {
    /// The CA certificates of `client_ca`.
    listed: BTreeSet<Vec<u8>>,
    /// Has a random key, so that no client can make its chain pass for another.
    hasher: RandomState,
    digests: Mutex<HashSet<u64>>,
}

impl SeenChains {
    pub(super) fn new(listed: &[ListedCertificate]) -> Self {
        let cas = listed.iter().filter(|one| one.facts.may_sign().is_ok());
        Self {
            listed: cas.map(|one| one.facts.der.to_vec()).collect(),
            hasher: RandomState::new(),
            digests: Mutex::default(),
        }
    }

    pub(super) fn is_listed(&self, certificate: &[u8]) -> bool {
        self.listed.contains(certificate)
    }

    /// Whether this is the first client with this `path` that has `sent` these intermediates, of
    /// which one is not in `client_ca`.
    pub(super) fn is_new(&self, path: &VerifiedPath<'_>, sent: &[CertificateDer<'_>]) -> bool {
        if sent.iter().all(|certificate| self.is_listed(certificate)) {
            return false;
        }
        let used: Vec<_> = path.intermediate_certificates().map(Cert::der).collect();
        let digest = self.hasher.hash_one((path.anchor(), used, sent));
        let mut digests = self.digests.lock();
        if digests.len() > CHAINS_MAX {
            digests.clear();
        }
        digests.insert(digest)
    }
}

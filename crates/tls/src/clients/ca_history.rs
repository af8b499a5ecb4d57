//! The CAs that a listener has and has had in `client_ca`, to tell whose clients can still get in.
//!
//! A revocation list does not say whether a root or an intermediate has signed it. The clients of
//! a root that has left are out, but those of an intermediate get in by sending it.

use super::authorities::has_signed;
use super::crl::{Crl, is_signed_by};
use super::revocation::Revocation;
use crate::files::facts::CertificateFacts;
use rustls::crypto::WebPkiSupportedAlgorithms;
use std::collections::BTreeSet;

/// Most former CAs that are remembered. The list of a forgotten one counts as an intermediate's.
const FORMER_MAX: usize = 256;

/// Whether the clients of a CA can get in, unless they are revoked themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CaAccess {
    Closed,
    /// Only if the CA is an intermediate below one in `client_ca`.
    Possible,
    Open,
}

#[derive(Debug, Default)]
pub(super) struct CaHistory {
    listed: Vec<CertificateFacts>,
    /// The CAs that have been removed from `client_ca`, the latest first.
    former: Vec<CertificateFacts>,
}

/// The CAs before and after a reading of the files.
pub(super) struct CaChange<'a> {
    pub(super) before: &'a CaHistory,
    pub(super) after: &'a CaHistory,
    /// The lists that were read.
    pub(super) revocation: &'a Revocation,
    pub(super) algorithms: &'a WebPkiSupportedAlgorithms,
}

impl CaHistory {
    /// The history once `client_ca` has these certificates.
    pub(super) fn next(&self, authorities: &[&CertificateFacts]) -> Self {
        let cas = authorities.iter().filter(|facts| facts.may_sign().is_ok());
        let listed: Vec<_> = cas.map(|facts| (*facts).clone()).collect();
        let former = self.all().filter(|former| listed.iter().all(|ca| ca.der != former.der));
        Self { former: former.take(FORMER_MAX).cloned().collect(), listed }
    }

    fn all(&self) -> impl Iterator<Item = &CertificateFacts> {
        self.listed.iter().chain(&self.former)
    }

    fn lists(&self, key: &[u8]) -> bool {
        self.listed.iter().any(|ca| ca.public_key == key)
    }
}

impl CaChange<'_> {
    /// Whether the clients of the list's CA can get in after the change.
    pub(super) fn access(&self, list: &Crl) -> CaAccess {
        let Some(key) = self.signer_of(list) else {
            // The list's CA is unknown, so it may be below any CA that stays in `client_ca`.
            let has_former_ca =
                self.before.listed.iter().any(|ca| self.after.lists(&ca.public_key));
            return if has_former_ca { CaAccess::Possible } else { CaAccess::Closed };
        };
        match self.access_of(key, &mut Vec::new()) {
            // The operator has removed the CA together with its list, so that is no accident.
            CaAccess::Possible if self.before.lists(key) && !self.after.lists(key) => {
                CaAccess::Closed
            }
            access => access,
        }
    }

    /// The key of the present or former CA that has signed the list.
    fn signer_of(&self, list: &Crl) -> Option<&[u8]> {
        let is_signer = |ca: &&CertificateFacts| match list.signer() {
            Some(key) => key == ca.public_key,
            None => list.may_be_of(ca) && is_signed_by(list, &ca.public_key, self.algorithms),
        };
        self.after.all().find(is_signer).map(|ca| &*ca.public_key)
    }

    /// Whether the clients of the CA with this key can get in, by any of its certificates.
    /// `visited` has the keys that were tried, which ends the search where CAs have signed each
    /// other.
    fn access_of(&self, key: &[u8], visited: &mut Vec<Vec<u8>>) -> CaAccess {
        if visited.iter().any(|other| other == key) {
            return if self.after.lists(key) { CaAccess::Open } else { CaAccess::Closed };
        }
        visited.push(key.to_vec());
        let certificates = self.after.all().filter(|ca| ca.public_key == key);
        let access = certificates.map(|certificate| self.access_by(certificate, visited));
        access.max().unwrap_or(CaAccess::Closed)
    }

    /// The access that one certificate of a CA gives.
    fn access_by(&self, ca: &CertificateFacts, visited: &mut Vec<Vec<u8>>) -> CaAccess {
        let issuers = self.after.all().filter(|issuer| has_signed(issuer, ca, self.algorithms));
        let issuers: BTreeSet<&[u8]> = issuers.map(|issuer| &*issuer.public_key).collect();
        if self.after.lists(&ca.public_key) && !issuers.iter().any(|key| self.after.lists(key)) {
            return CaAccess::Open;
        }
        if issuers.is_empty() {
            // The issuer of this intermediate is unknown, so it may be below any listed CA, except
            // another intermediate of the same issuer.
            let is_below_one = ca.issuer != ca.subject
                && (self.after.listed.iter())
                    .any(|other| other.issuer != ca.issuer || other.issuer == other.subject);
            return if is_below_one { CaAccess::Possible } else { CaAccess::Closed };
        }
        let issuers = issuers.into_iter().filter(|key| !self.revocation.has(key, &ca.serial));
        issuers.map(|key| self.access_of(key, visited)).max().unwrap_or(CaAccess::Closed)
    }
}

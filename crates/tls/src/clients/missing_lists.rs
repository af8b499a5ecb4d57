//! The revocation lists for whose lack clients are refused.
//!
//! The files do not show the intermediates that only devices send, or the partitions that their
//! certificates name. So the first refused client reveals such a list. Its certificates are kept,
//! and verified again with each new reading of the files: the list counts as missing until that
//! client would get in, or would be refused for another reason.

use super::crl::{self, Crl};
use super::path::{self, ListedCertificate};
use super::revocation::Revocation;
use super::search::INTERMEDIATES_MAX;
use crate::files::crl_scope::NeededScope;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;

/// Most missing lists that are remembered for one file of CAs. Only a certificate with a valid path
/// can add one, but a CA may have thousands of partitions.
const REMEMBERED_MAX: usize = 8;

/// A list that a certificate on a client's path needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MissingList {
    /// The name of the CA that has to sign it.
    pub(super) ca: String,
    /// Whether that CA is in `client_ca`. Otherwise the client has sent it.
    pub(super) is_listed: bool,
    /// The certificates that the CA's lists leave out, in words. `None`: it has no list at all.
    pub(super) part: Option<String>,
}

impl MissingList {
    /// Checks that the `lists` of a CA cover a certificate that it has signed. `ca` returns the
    /// CA's name.
    pub(super) fn check(
        lists: &[&Crl],
        needed: &NeededScope,
        is_listed: bool,
        ca: impl FnOnce() -> String,
    ) -> Result<(), Self> {
        if crl::rely_on(lists, needed) {
            return Ok(());
        }
        Err(Self { ca: ca(), is_listed, part: (!lists.is_empty()).then(|| needed.describe()) })
    }

    /// The CA, and the part of its certificates, to follow the words "no list of".
    pub(super) fn whose(&self) -> String {
        match &self.part {
            Some(part) => format!("{} for {part}", self.ca),
            None => self.ca.clone(),
        }
    }
}

/// For each listed certificate, a list that is missing for it or for a CA above it. `None`: on one
/// of its ways to a root, each certificate is covered.
pub(super) fn above(
    listed: &[ListedCertificate],
    revocation: &Revocation,
) -> Vec<Option<MissingList>> {
    let check = |at: usize, by: usize| {
        let issuer = &listed[by].facts;
        let needed = NeededScope::of(&listed[at].facts.der, true);
        MissingList::check(&revocation.lists_of(issuer), &needed, true, || issuer.name.clone())
    };
    let mut open: Vec<_> = (0..listed.len()).filter(|at| !path::is_top(listed, *at)).collect();
    // The search goes down from the roots, because CAs may have signed each other.
    while let Some(reached) = open.iter().position(|at| {
        listed[*at].issuers.iter().any(|by| !open.contains(by) && check(*at, *by).is_ok())
    }) {
        open.remove(reached);
    }
    let mut missing = vec![None; listed.len()];
    // Each round carries a missing list at least one level down.
    for _ in 0..open.len() {
        for &at in &open {
            let mut issuers = listed[at].issuers.iter();
            missing[at] =
                issuers.find_map(|by| check(at, *by).err().or_else(|| missing[*by].clone()));
        }
    }
    missing
}

/// The first client that was refused for each missing list.
#[derive(Debug, Default)]
pub(crate) struct RefusedForLists(Mutex<Vec<(MissingList, Vec<CertificateDer<'static>>)>>);

impl RefusedForLists {
    pub(super) fn record(
        &self,
        missing: &MissingList,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) {
        let mut refused = self.0.lock();
        if refused.len() < REMEMBERED_MAX && refused.iter().all(|(known, _)| known != missing) {
            let chain = [own].into_iter().chain(intermediates.iter().take(INTERMEDIATES_MAX));
            refused.push((missing.clone(), chain.map(|der| der.clone().into_owned()).collect()));
        }
    }

    pub(super) fn missing(&self) -> Vec<MissingList> {
        self.0.lock().iter().map(|(missing, _)| missing.clone()).collect()
    }

    /// The certificates of each client, its own first.
    pub(super) fn chains(&self) -> Vec<Vec<CertificateDer<'static>>> {
        self.0.lock().iter().map(|(_, chain)| chain.clone()).collect()
    }
}

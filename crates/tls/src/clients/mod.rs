//! How a listener verifies its clients: the CAs for each server name, and the certificates that
//! these have revoked.
//!
//! Besides those in docs/certificates.md, these rare chains are refused although OpenSSL accepts
//! them. `scripts/testbed/chains/differences.py` looks for their words here.
//!
//! - A signature with SHA-224 or an unusual RSA-PSS salt. The salt has to be as long as the hash.
//! - An intermediate whose critical `nsCertType` lacks `sslCA`, or that is not of X.509 v3.
//! - A chain with a certificate of X.509 v2, or with a date before 1970.
//! - More than six intermediates, or more than two of one name. That limits the work for a client
//!   that is not authenticated yet.
//! - If a listed device's own signature is invalid or made with SHA-1. Every signature is verified.
//! - A root of X.509 v3, if only its `nsCertType` marks it as a CA. RFC 5280 forbids it to sign,
//!   and it cannot be told from a device's own certificate. Its name and key have to be signed
//!   again with `CA:TRUE`.
//! - If a certificate in `client_ca` has a repeated or malformed standard extension, its limits
//!   cannot be read, and the whole file is refused. HAProxy serves the clients of the other CAs.

use super::files::TlsFiles;
use super::files::facts::CertificateFacts;
use super::files::report::TlsReport;
use super::files::validity::unix_time;
use super::policy::TlsPolicy;
use super::settings::{ClientAuth, ClientSettings, CrlExpired, CrlMissing, ServerSettings};
use authorities::CaFile;
use coverage::ListCoverage;
use crl::CrlContext;
use recheck::RevocationRecheck;
use revocation::Revocation;
use rustls::pki_types::UnixTime;
use search::INTERMEDIATES_MAX;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use trust::ClientTrust;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

#[derive(Debug)]
pub(super) struct ClientVerification {
    /// The first is for server names without CAs of their own. The others are identified by the
    /// file of their CAs.
    pub(super) trusts: Vec<(Option<Box<Path>>, ClientTrust)>,
    pub(super) revocation: Revocation,
    coverage: ListCoverage,
    /// `None`: no certificate is revoked.
    pub(super) recheck: Option<RevocationRecheck>,
    /// A certificate is revoked, and `on_revoked` is "close".
    pub(super) closes_revoked: bool,
    /// A digest that is equal on all instances that accept the same client certificates. `None`:
    /// no certificates are requested.
    pub(super) digest: Option<u64>,
}

/// The verification that is in use while files are read again.
#[derive(Clone, Copy, Debug)]
pub(super) struct FormerVerification<'a> {
    pub(super) clients: &'a ClientVerification,
    /// Whether parts of the former verification replace files that cannot be used now. Otherwise
    /// it only serves to notice revocation lists that have gone missing.
    pub(super) keeps_last_good: bool,
}

impl<'a> FormerVerification<'a> {
    fn last_good(self) -> Option<&'a ClientVerification> {
        self.keeps_last_good.then_some(self.clients)
    }
}

impl ClientVerification {
    /// Reads all files. `None`: mistakes have been reported.
    pub(super) fn read(
        listener: &str,
        settings: &ServerSettings,
        files: &TlsFiles<'_>,
        policy: &TlsPolicy,
        former: Option<FormerVerification<'_>>,
        report: &mut TlsReport,
    ) -> Option<Self> {
        let mut names = vec![None];
        for pair in &settings.pairs {
            let own = pair.client_ca.as_deref();
            if own.is_some() && !names.contains(&own) {
                names.push(own);
            }
        }
        let is_requested = settings.clients.auth != ClientAuth::Off;
        let ca_files = names.iter().map(|own| ca_file(settings, *own));
        let ca_files: Vec<_> = ca_files.map(|ca| ca.filter(|_| is_requested)).collect();
        let read = |(own, ca): (Option<&Path>, &Option<CaFile<'_>>)| match ca {
            None => Some(Arc::default()),
            Some(ca) => {
                let last_good = || Some(Arc::clone(&former?.last_good()?.trust(own)?.authorities));
                ca.read(files, report).or_else(last_good)
            }
        };
        // Read all of them, so that every mistake is reported.
        let authorities: Vec<_> = names.iter().copied().zip(&ca_files).map(read).collect();
        let (revocation, coverage) =
            revocation(settings, &authorities, files, policy, former, report)?;
        let mut authorities = authorities.into_iter().collect::<Option<Vec<_>>>()?;
        let last_good = former.and_then(FormerVerification::last_good);
        let last_good = last_good.filter(|_| settings.clients.crl_missing == CrlMissing::Refuse);
        for ((own, ca), read) in names.iter().zip(&ca_files).zip(&mut authorities) {
            if let (Some(ca), Some(before)) = (ca, last_good.and_then(|all| all.trust(*own))) {
                let before = &before.authorities;
                revocability::keep_if_locked_out(read, before, &revocation, &mut ca.report(report));
            }
        }
        let trusts = ca_files.iter().zip(authorities).map(|(ca, authorities)| {
            let Some(ca) = ca else {
                return ClientTrust::accept_all(listener);
            };
            let provider = &policy.provider;
            let read = (ca, authorities);
            ClientTrust::new(listener, read, &revocation, &settings.clients, provider, report)
        });
        let trusts: Vec<_> = trusts.collect();
        for (own, trust) in names.iter().zip(&trusts) {
            if let Some(before) = former.and_then(|former| former.clients.trust(*own)) {
                trust.verify_refused_of(before, unix_time(revocation.read_at()));
            }
        }
        let recheck = (revocation.count() > 0).then(|| {
            let algorithms = policy.provider.signature_verification_algorithms;
            RevocationRecheck::new(&trusts, revocation.clone(), algorithms)
        });
        let closes_revoked = recheck.is_some() && settings.clients.closes_revoked();
        let digest = digest(&settings.clients, &trusts, &revocation);
        let names = names.into_iter().map(|own| own.map(Into::into));
        Some(Self {
            trusts: names.zip(trusts).collect(),
            revocation,
            coverage,
            recheck,
            closes_revoked,
            digest,
        })
    }

    pub(super) fn trust(&self, own: Option<&Path>) -> Option<&ClientTrust> {
        let mut trusts = self.trusts.iter();
        let found = trusts.find(|(ca, _)| ca.as_deref() == own);
        found.map(|(_, trust)| trust)
    }

    /// The keys of the CAs for all server names.
    pub(super) fn authority_keys(&self) -> BTreeSet<&[u8]> {
        let authorities = self.trusts.iter().flat_map(|(_, trust)| trust.authorities.iter());
        authorities.map(|facts| &*facts.public_key).collect()
    }

    pub(super) fn authorities(&self) -> usize {
        let trusts = self.trusts.iter();
        trusts.map(|(_, trust)| trust.authorities.len()).sum()
    }

    /// When the CA that expires first becomes valid and expires, in seconds since the epoch.
    pub(super) fn first_to_expire(&self) -> Option<(i64, i64)> {
        let trusts = self.trusts.iter();
        let dates = trusts.filter_map(|(_, trust)| trust.first_to_expire());
        dates.min_by_key(|(_, end)| *end)
    }
}

/// Instances of different releases compare this digest, so what goes into it must not change.
/// Paths, the order within files and the dates of lists do not count. The first of `trusts` is the
/// default.
fn digest(
    settings: &ClientSettings,
    trusts: &[ClientTrust],
    revocation: &Revocation,
) -> Option<u64> {
    trusts.iter().find(|trust| !trust.authorities.is_empty())?;
    let mut parts = BTreeSet::new();
    for (index, trust) in trusts.iter().enumerate() {
        let cas: BTreeSet<&[u8]> = trust.authorities.iter().map(|facts| &*facts.der).collect();
        parts.insert(xxh3_64_with_seed(&Vec::from_iter(cas).concat(), (index == 0).into()));
    }
    for list in revocation.lists() {
        let issuer = xxh3_64(&list.issuer.canonical);
        parts.extend(list.serials().map(|serial| xxh3_64_with_seed(serial, issuer)));
    }
    if !settings.crl.is_empty() && settings.crl_missing == CrlMissing::Accept {
        parts.insert(xxh3_64(b"crl_missing"));
    }
    let rules = [
        u8::from(settings.auth == ClientAuth::Optional),
        u8::from(settings.crl_expired == CrlExpired::Refuse),
        u8::from(settings.closes_revoked()),
        settings
            .intermediates_max
            .filter(|max| usize::from(*max) < INTERMEDIATES_MAX)
            .unwrap_or(u8::MAX),
    ];
    Some(parts.into_iter().fold(xxh3_64(&rules), u64::wrapping_add))
}

/// The file `own` with the client CAs of some server names, or that of the listener.
fn ca_file<'a>(settings: &'a ServerSettings, own: Option<&'a Path>) -> Option<CaFile<'a>> {
    let Some(path) = own else {
        return settings
            .clients
            .ca
            .as_deref()
            .map(|path| CaFile { key: "client_ca".to_owned(), path });
    };
    let mut pairs = settings.pairs.iter();
    let pair = pairs.find(|pair| pair.client_ca.as_deref() == Some(path))?;
    Some(CaFile { key: pair.key_of("client_ca"), path })
}

/// The lists of all CAs. They are read together, because any list may belong to any server name.
fn revocation(
    settings: &ServerSettings,
    authorities: &[Option<Arc<[CertificateFacts]>>],
    files: &TlsFiles<'_>,
    policy: &TlsPolicy,
    former: Option<FormerVerification<'_>>,
    report: &mut TlsReport,
) -> Option<(Revocation, ListCoverage)> {
    let clients = &settings.clients;
    if clients.auth == ClientAuth::Off {
        return Some(Default::default());
    }
    let known = authorities.iter().flatten();
    let lists = Revocation::read_files(&clients.crl, files, report);
    let context = CrlContext {
        settings: clients,
        lists: &lists,
        authorities: known.flat_map(|authorities| authorities.iter()).collect(),
        algorithms: policy.provider.signature_verification_algorithms,
        now: report.now.unwrap_or_else(|| revocation::seconds(UnixTime::now())),
    };
    let last_good = former.and_then(FormerVerification::last_good);
    let last_good = last_good.map(|last_good| &last_good.revocation);
    let mut read = Revocation::new(&context, last_good, report)?;
    let no_coverage = ListCoverage::default();
    let coverage = former.map_or(&no_coverage, |former| &former.clients.coverage);
    let coverage = coverage.follow(&mut read, &context, report);
    (!coverage.has_lost_list || last_good.is_some()).then_some((read, coverage))
}

pub(super) mod authorities;
mod ca_history;
mod coverage;
pub(super) mod crl;
mod missing_lists;
mod name_constraints;
#[cfg(test)]
mod partition_tests;
pub(super) mod path;
#[cfg(test)]
mod path_tests;
pub(crate) mod recheck;
pub(super) mod revocability;
pub(super) mod revocation;
pub(super) mod search;
pub(super) mod signed;
#[cfg(test)]
mod tests;
pub(super) mod trust;
pub(super) mod verifier;

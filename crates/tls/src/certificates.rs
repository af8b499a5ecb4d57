//! The certificates of a listener, and which one a client gets.
//!
//! The choice depends on the server name: the certificate of that name, of the wildcard above it,
//! or the first one of the listener. No client is refused for its name, because many devices send
//! whatever address they were configured with. Of several certificates, a client gets one
//! that it can verify and that is valid now, ECDSA before RSA, which makes a handshake four times
//! as expensive, then the last to expire. Only if there is none, a key signs with another hash than
//! that of its curve (`other_hash`).

use super::acme;
use super::files::pair::CertificatePair;
use super::files::report::{FileReport, TlsFinding, TlsReport};
use super::files::{TlsFiles, cert_dir};
use super::settings::{PairSettings, ServerSettings};
use rustls::crypto::CryptoProvider;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::time_provider::{DefaultTimeProvider, TimeProvider as _};
use rustls::{CipherSuite, SignatureAlgorithm, SupportedCipherSuite};
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tidegate_wire::server_names::ServerNames;

#[derive(Debug)]
pub(super) struct Certificates {
    /// In the order of the configuration; never empty.
    pub(super) pairs: Vec<Arc<CertificatePair>>,
    names: ServerNames<Vec<Arc<CertificatePair>>>,
    /// The listener's cipher suites of TLS 1.3. rustls does not show a resolver the version, but a
    /// client that offers none of these cannot get TLS 1.3.
    tls13_suites: Vec<CipherSuite>,
}

impl Certificates {
    /// Reads all files, even after a mistake. `None`: mistakes have been reported. `last_good`
    /// replaces what cannot be used now. `of_acme` comes before the pairs of the files.
    pub(super) fn read(
        settings: &ServerSettings,
        files: &TlsFiles<'_>,
        provider: &CryptoProvider,
        of_acme: Option<Arc<CertificatePair>>,
        last_good: Option<&Self>,
        report: &mut TlsReport,
    ) -> Option<Self> {
        let known: Vec<PairSettings> =
            last_good.iter().flat_map(|last_good| last_good.found()).collect();
        let former = last_good.map(Self::by_files);
        let found = match &settings.cert_dir {
            None => Some(Vec::new()),
            Some(folder) => {
                let found = cert_dir::pairs(folder, files, &known, report);
                found.or_else(|| last_good.map(|_| known))
            }
        };
        let read = |one: &PairSettings, report: &mut TlsReport| {
            let pair = CertificatePair::read(one, files, provider, report).map(Arc::new);
            pair.or_else(|| former.as_ref()?.get(&files_of(one)).copied().cloned())
        };
        let written = settings.pairs.iter();
        let written: Vec<_> = written.map(|one| read(one, report)).collect();
        let mut pairs_found = Vec::new();
        for one in &found? {
            let before = report.mistakes.len();
            let pair = read(one, report);
            // A damaged pair outside of the plain layouts of `cert_dir` may be a leftover of
            // another program, and must not prevent a start.
            let is_needed = cert_dir::is_plain(settings, one);
            if pair.is_none() && !is_needed {
                report.leave_out(before);
            }
            // A new, damaged pair in the folder must not prevent the renewal of the others.
            if pair.is_some() || (is_needed && last_good.is_none()) {
                pairs_found.push(pair);
            }
        }
        let pairs = of_acme.map(Some).into_iter().chain(written).chain(pairs_found);
        let pairs = pairs.collect::<Option<Vec<_>>>()?;
        let pairs = without_conflicts(pairs, settings, former.as_ref(), report)?;
        let names = by_name(&pairs);
        let tls13_suites = provider.cipher_suites.iter().filter_map(SupportedCipherSuite::tls13);
        let tls13_suites = tls13_suites.map(|suite| suite.common.suite).collect();
        (!pairs.is_empty()).then_some(Self { pairs, names, tls13_suites })
    }

    /// These certificates, with another one in place of that of `acme`.
    pub(super) fn with_acme(&self, pair: Arc<CertificatePair>) -> Self {
        let others = self.pairs.iter().filter(|other| other.settings.config_key != acme::KEY);
        let pairs: Vec<_> = [pair].into_iter().chain(others.cloned()).collect();
        Self { names: by_name(&pairs), pairs, tls13_suites: self.tls13_suites.clone() }
    }

    /// The pairs of `cert_dir`.
    fn found(&self) -> impl Iterator<Item = PairSettings> {
        let settings = self.pairs.iter().map(|pair| &pair.settings);
        settings.filter(|pair| pair.config_key == cert_dir::KEY).cloned()
    }

    fn by_files(&self) -> PairsByFiles<'_> {
        self.pairs.iter().map(|pair| (files_of(&pair.settings), pair)).collect()
    }

    /// For clients that send no server name, or one that no certificate has.
    pub(super) fn first(&self) -> &Arc<CertificatePair> {
        self.pairs.first().expect("there is always one")
    }

    /// Whether a certificate is for this server name.
    pub(super) fn covers(&self, name: &str) -> bool {
        self.names.find(name).is_some()
    }

    /// The certificates that a client may get, in the order of the configuration; never empty.
    pub(super) fn for_name(&self, name: Option<&str>) -> &[Arc<CertificatePair>] {
        let found = name.and_then(|name| self.names.find(name));
        let of_first = || {
            let mut names = self.first().leaf().names.iter();
            names.find_map(|name| self.names.find(name))
        };
        found.or_else(of_first).map_or(&self.pairs[..1], Vec::as_slice)
    }
}

/// The certificates that were read before, by their files, because there may be thousands.
type PairsByFiles<'a> = HashMap<(&'a Path, &'a Path), &'a Arc<CertificatePair>>;

fn files_of(settings: &PairSettings) -> (&Path, &Path) {
    (&settings.cert, &settings.key)
}

/// The certificate and client CA of each server name, as far as certificates have been accepted.
type ClientCaByName<'a> = BTreeMap<String, (&'a CertificatePair, Option<&'a PathBuf>)>;

/// Clients get a certificate that they can verify, and this must not decide which CA verifies them.
/// So all certificates of one name need the same client CA. With `last_good`, one that is new or
/// changed and conflicts is left out or keeps its former version.
fn without_conflicts(
    pairs: Vec<Arc<CertificatePair>>,
    settings: &ServerSettings,
    last_good: Option<&PairsByFiles<'_>>,
    report: &mut TlsReport,
) -> Option<Vec<Arc<CertificatePair>>> {
    let former = |pair: &CertificatePair| last_good?.get(&files_of(&pair.settings)).copied();
    let has_changed = |pair: &CertificatePair| {
        former(pair).is_none_or(|former| former.leaf().der != pair.leaf().der)
    };
    // Unchanged certificates register their names first, so that a changed one loses a conflict.
    // Each keeps its position in the configuration.
    let mut candidates: Vec<_> = pairs.into_iter().enumerate().collect();
    candidates.sort_by_cached_key(|(_, pair)| has_changed(pair));
    let candidates: Vec<_> =
        candidates.into_iter().map(|(at, pair)| (at, former(&pair), pair)).collect();
    let mut client_cas = ClientCaByName::new();
    let mut taken = Vec::new();
    for (at, former, pair) in &candidates {
        if register_names(pair, &mut client_cas, settings, report).is_some() {
            taken.push((at, pair));
            continue;
        }
        last_good?;
        let mut silent = TlsReport::default();
        let former = former
            .filter(|one| register_names(one, &mut client_cas, settings, &mut silent).is_some());
        taken.extend(former.map(|former| (at, former)));
    }
    taken.sort_by_key(|(at, _)| **at);
    let taken = taken.into_iter();
    Some(taken.map(|(_, pair)| Arc::clone(pair)).collect())
}

/// Registers the names of a certificate. `None`: another certificate has one of them and another
/// client CA, which has been reported.
fn register_names<'a>(
    pair: &'a CertificatePair,
    client_cas: &mut ClientCaByName<'a>,
    settings: &'a ServerSettings,
    report: &mut TlsReport,
) -> Option<()> {
    let ca = pair.settings.client_ca.as_ref();
    let ca = ca.or(settings.clients.ca.as_ref());
    let names = pair.leaf().names.iter();
    let names: Vec<_> = names.map(|name| name.to_ascii_lowercase()).collect();
    let mut known = names.iter().filter_map(|name| client_cas.get(name));
    if let Some((other, _)) = known.find(|(_, of_other)| *of_other != ca) {
        let mut both = [pair, other].into_iter();
        let own = both.find(|pair| pair.settings.client_ca.is_some());
        let pair_settings = &own.unwrap_or(pair).settings;
        let mut file = FileReport {
            key: pair_settings.key_of("client_ca"),
            path: pair_settings.client_ca.as_deref().unwrap_or(&pair_settings.cert),
            report,
        };
        let message = format_args!(
            "several certificates are for one name, but their client_ca differs; write the same client_ca for all of them ({} and {})",
            other.settings.cert.display(),
            pair.settings.cert.display()
        );
        return file.mistake(None, message);
    }
    for name in names {
        client_cas.entry(name).or_insert((pair, ca));
    }
    Some(())
}

fn by_name(pairs: &[Arc<CertificatePair>]) -> ServerNames<Vec<Arc<CertificatePair>>> {
    let mut names = ServerNames::<Vec<_>>::default();
    for pair in pairs {
        for name in &pair.leaf().names {
            names.entry(name).push(Arc::clone(pair));
        }
    }
    names
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let pairs = self.for_name(hello.server_name());
        if let [only] = pairs
            && only.with_other_hash.is_none()
        {
            return Some(Arc::clone(&only.certified));
        }
        let now = DefaultTimeProvider.current_time();
        let now = now.map_or(0, |time| time.as_secs()).cast_signed();
        let is_tls12 = !self.tls13_suites.iter().any(|one| hello.cipher_suites().contains(one));
        let candidates = pairs.iter().map(|pair| {
            let key = &pair.certified.key;
            let has_own_hash = key.choose_scheme(hello.signature_schemes()).is_some();
            let other = pair.with_other_hash.as_ref().filter(|_| is_tls12 && !has_own_hash);
            let other = other.and_then(|other| other.for_client(&hello));
            let (begin, end) = pair.leaf().validity.unwrap_or_default();
            let rank = (
                has_own_hash,
                other.is_some(),
                (begin..=end).contains(&now),
                key.algorithm() != SignatureAlgorithm::RSA,
                end,
            );
            (rank, other.unwrap_or(&pair.certified))
        });
        candidates.max_by_key(|(rank, _)| *rank).map(|(_, best)| Arc::clone(best))
    }
}

/// All mistakes in a listener's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateError {
    /// At least one.
    pub mistakes: Vec<TlsFinding>,
}

impl fmt::Display for CertificateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mistakes: Vec<_> = self.mistakes.iter().map(ToString::to_string).collect();
        f.write_str(&mistakes.join("; "))
    }
}

impl std::error::Error for CertificateError {}

//! Holds the TLS identity of a listener, which can be replaced while connections run.

use super::acme::{self, IssuedCertificate};
use super::certificates::CertificateError;
use super::clients::ClientVerification;
use super::clients::revocability::CasWithoutList;
use super::files::report::{TlsFinding, TlsReport};
use super::files::{FileDigests, TlsFiles, facts, validity};
use super::identity::{ClientCaFile, ServedName, TlsIdentity};
use super::settings::{AcmeSubject, ServerSettings, TicketKeys};
use super::upstream::{OutboundSettings, OutboundTls};
use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{ServerConfig, SignatureAlgorithm};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{
    AtomicBool, AtomicUsize,
    Ordering::{Acquire, Relaxed, Release},
};
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;
use tidegate_runtime::metrics::{self, DescriptorEncoder, Families};
use tidegate_wire::client_hello::ClientHello;
use tidegate_wire::tls::state::{TlsError, TlsState};

/// The TLS identity of one listener. Handshakes use the current one; [`Store::commit`] replaces it.
#[derive(Debug)]
pub struct Store {
    name: String,
    current: ArcSwap<TlsIdentity>,
    digests: Mutex<FileDigests>,
    /// The number of mistakes that keep changed files from being used, for the metric.
    mistake_count: AtomicUsize,
    /// The revocation lists may have changed since [`Store::take_new_lists`] was last called, so
    /// connected clients have to be checked again.
    has_new_lists: AtomicBool,
    /// The store of the listener that has taken over this one's connections.
    successor: OnceLock<Arc<Self>>,
}

/// A summary of a listener's files, for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentitySummary {
    /// The listener.
    pub listener: String,
    /// Number of certificates that are sent to clients, including intermediates.
    pub certificates: usize,
    /// Number of private keys.
    pub keys: usize,
    /// Name of the first certificate.
    pub name: String,
    /// Date on which the first certificate expires, in UTC.
    pub valid_until: String,
    /// Number of CAs that clients are verified against.
    pub client_cas: usize,
    /// Number of revoked client certificates.
    pub revoked: usize,
}

/// The content of valid files.
#[derive(Debug)]
pub struct PreparedIdentity {
    identity: TlsIdentity,
    digests: FileDigests,
}

/// The result of reading files that have changed.
#[derive(Debug)]
pub struct IdentityRenewal {
    /// `None`: nothing can be used.
    pub prepared: Option<PreparedIdentity>,
    /// Why files cannot be used. Their former content stays in use.
    pub mistakes: Vec<TlsFinding>,
    /// What is used but probably not intended, such as an expired certificate.
    pub warnings: Vec<TlsFinding>,
}

impl IdentityRenewal {
    /// Whether the client CAs and revocation lists are all usable, whatever the other files are.
    pub fn has_client_files(&self) -> bool {
        let mut keys = self.mistakes.iter().map(|mistake| &mistake.key);
        self.prepared.is_some()
            && !keys.any(|key| key.ends_with("client_ca") || key.starts_with("crl"))
    }
}

/// A handshake that has the client's first bytes.
#[derive(Debug)]
pub struct BegunHandshake {
    /// The connection.
    pub tls: TlsState,
    /// The server name that the client has sent.
    pub server_name: Option<Box<str>>,
    /// The CAs that will verify the client, whatever is renewed meanwhile.
    pub ca_file: Option<ClientCaFile>,
}

impl Store {
    /// Reads the files for the listener `name`.
    pub fn load(
        name: &str,
        settings: &ServerSettings,
        files: &TlsFiles<'_>,
    ) -> Result<Self, CertificateError> {
        read(name, settings, files, None).map(|prepared| Self::new(name, prepared))
    }

    /// Reads the files for this listener under a new name. As in any reload, they are compared with
    /// those in use, so that a CA cannot lose its revocation list unnoticed.
    pub fn renamed(
        &self,
        name: &str,
        settings: &ServerSettings,
        files: &TlsFiles<'_>,
    ) -> Result<Self, CertificateError> {
        let before = self.current.load();
        read(name, settings, files, Some(&before)).map(|prepared| Self::new(name, prepared))
    }

    fn new(name: &str, PreparedIdentity { identity, digests }: PreparedIdentity) -> Self {
        Self {
            name: name.to_owned(),
            has_new_lists: identity.clients.closes_revoked.into(),
            successor: OnceLock::new(),
            current: ArcSwap::from_pointee(identity),
            digests: Mutex::new(digests),
            mistake_count: AtomicUsize::new(0),
        }
    }

    /// The listener's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Reads the files again, or other ones, for [`Store::commit`]. Tickets stay valid unless
    /// client verification has changed.
    pub fn prepare(
        &self,
        settings: &ServerSettings,
        files: &TlsFiles<'_>,
    ) -> Result<PreparedIdentity, CertificateError> {
        let before = self.current.load();
        read(&self.name, settings, files, Some(&before))
    }

    /// Like [`Store::prepare`], for files that change without a reload. A certificate and its key
    /// are written one after the other, and a broken one must not prevent the renewal of the
    /// others, so what cannot be used now stays as it was.
    pub fn renew(
        &self,
        settings: &ServerSettings,
        files: &TlsFiles<'_>,
        now: SystemTime,
    ) -> IdentityRenewal {
        let before = self.current.load();
        let mut report = TlsReport::at(now);
        let identity =
            TlsIdentity::read(&self.name, settings, files, Some(&before), true, &mut report);
        let digests = files.take_digests();
        if identity.is_none() {
            // These files are watched from now on, because a change in any of them may fix the
            // mistake.
            let mut known = self.digests.lock();
            for path in digests.keys() {
                known.entry(path.clone()).or_insert(None);
            }
        }
        IdentityRenewal {
            prepared: identity.map(|identity| PreparedIdentity { identity, digests }),
            mistakes: report.mistakes,
            warnings: [report.lockouts, report.warnings].concat(),
        }
    }

    /// Uses what was prepared from the next handshake on, and resets the count of
    /// [mistakes](Self::set_mistake_count).
    pub fn commit(&self, prepared: PreparedIdentity) {
        let PreparedIdentity { mut identity, digests } = prepared;
        // A certificate may have been installed while the files were read.
        if identity.settings.acme.is_some()
            && let Some(installed) = acme::kept_of(&self.current.load().certificates.pairs)
        {
            identity = identity.with_acme(installed);
        }
        *self.digests.lock() = digests;
        let closes = identity.clients.closes_revoked;
        let before = self.current.swap(Arc::new(identity));
        // Also signal a change if only the former lists closed clients. When an operator takes a
        // wrong list back, the clients that are not closed yet are then spared.
        self.has_new_lists.fetch_or(closes || before.clients.closes_revoked, Release);
        self.set_mistake_count(0);
    }

    /// Serves this certificate from the next handshake on, if the listener has `acme` for this
    /// subject. An expired one replaces no valid one. Returns whether that is a change. Call it on
    /// the thread that commits.
    pub fn install(&self, subject: &AcmeSubject, issued: &IssuedCertificate) -> bool {
        let identity = self.current.load();
        let former = identity.certificates.first();
        let now = UnixTime::now().as_secs();
        let is_valid = |(_, end): (i64, i64)| now <= end.unsigned_abs();
        let is_step_back = issued.validity().1 < now
            && !acme::is_stand_in(former)
            && former.leaf().validity.is_some_and(is_valid);
        let is_new = identity.settings.acme.as_ref() == Some(subject)
            && former.leaf().der != *issued.der()
            && !is_step_back;
        if is_new {
            self.current.store(Arc::new(identity.with_acme(Arc::clone(&issued.0))));
        }
        is_new
    }

    /// The certificate for clients that send no server name.
    #[cfg(test)]
    pub(crate) fn first_certificate(&self) -> CertificateDer<'static> {
        self.current.load().certificates.first().leaf().der.clone()
    }

    /// Whether the listener has `acme` and no certificate yet, so that handshakes would fail.
    pub fn awaits_certificate(&self) -> bool {
        acme::is_stand_in(self.current.load().certificates.first())
    }

    /// The files and folders that it was read from, including missing ones.
    pub fn files(&self) -> Vec<PathBuf> {
        self.digests.lock().keys().cloned().collect()
    }

    /// Whether the files still have the content that they were loaded with. Nothing is parsed.
    pub fn has_loaded(&self, files: &TlsFiles<'_>) -> bool {
        for path in self.files() {
            if files.list(&path).is_err() {
                // Only the digest matters, which also records a failure.
                drop(files.read_long(&path));
            }
        }
        files.take_digests() == *self.digests.lock()
    }

    /// Whether the files have changed.
    pub fn differs(&self, prepared: &PreparedIdentity) -> bool {
        *self.digests.lock() != prepared.digests
    }

    /// Sets the number of mistakes that keep changed files from being used, for the metric. Returns
    /// the former one.
    pub fn set_mistake_count(&self, mistakes: usize) -> usize {
        self.mistake_count.swap(mistakes, Relaxed)
    }

    /// A summary of the files in use.
    pub fn contents(&self) -> IdentitySummary {
        let identity = self.current.load();
        let pairs = &identity.certificates.pairs;
        let ends = pairs.iter().map(|pair| pair.leaf());
        let first_end = ends.min_by_key(|leaf| leaf.validity.map(|(_, end)| end));
        IdentitySummary {
            listener: self.name.clone(),
            certificates: pairs.iter().map(|pair| pair.chain.len()).sum(),
            keys: pairs.len(),
            name: identity.certificates.first().leaf().name.clone(),
            valid_until: first_end.map(validity::end).unwrap_or_default(),
            client_cas: identity.clients.authorities(),
            revoked: identity.clients.revocation.count(),
        }
    }

    /// Certificates, CAs and lists that are not valid at `now`, in seconds since the epoch, or
    /// expire soon: which one, whether it fails already, and since or until when.
    pub fn findings(&self, now: i64) -> Vec<(String, bool, String)> {
        let identities = [(self.name.as_str(), self.current.load_full())];
        let dates = first_to_expire(&identities).into_iter();
        let of_certificates =
            dates.map(|((_, name), (end, begin))| (format!("certificate {name}"), (begin, end)));
        let clients = &identities[0].1.clients;
        let of_cas =
            clients.first_to_expire().map(|dates| ("a CA of the clients".to_owned(), dates));
        // A list is reported only once it has expired, because it is normal to renew lists shortly
        // before that.
        let of_lists = clients.revocation.good_until().filter(|end| *end < now);
        let of_lists = of_lists.map(|end| ("a list of revoked clients".to_owned(), (0, end)));
        let all = of_certificates.chain(of_cas).chain(of_lists);
        let findings = all.filter_map(|(which, (begin, end))| {
            Some((which, !(begin..=end).contains(&now), validity::finding((begin, end), now)?))
        });
        findings.collect()
    }

    /// The IP addresses that the first certificate is for.
    pub fn addresses(&self) -> Vec<IpAddr> {
        facts::addresses(&self.current.load().certificates.first().leaf().der)
    }

    /// The CAs whose clients are refused because a revocation list is missing.
    pub fn cas_without_list(&self) -> Vec<CasWithoutList> {
        let trusts = &self.current.load().clients.trusts;
        trusts.iter().flat_map(|(_, trust)| trust.missing_lists()).collect()
    }

    /// A digest that is equal wherever the same client certificates are accepted. `None`: no
    /// certificates are requested.
    pub fn client_digest(&self) -> Option<u64> {
        self.current.load().clients.digest
    }

    /// Whether both listeners have a CA of the same key in `client_ca`.
    pub fn shares_client_ca_with(&self, other: &Self) -> bool {
        let own = self.current.load();
        let other = other.current.load();
        !own.clients.authority_keys().is_disjoint(&other.clients.authority_keys())
    }

    /// The identity whose lists apply to the connections of this listener, under its latest name.
    fn latest(&self) -> Guard<Arc<TlsIdentity>> {
        self.successor.get().map_or_else(|| self.current.load(), |successor| successor.latest())
    }

    /// The store whose lists apply to the connections of this one.
    pub fn last_successor(self: &Arc<Self>) -> &Arc<Self> {
        self.successor.get().map_or(self, Self::last_successor)
    }

    /// Whether `on_revoked = "close"` ends the connection with this chain.
    pub fn closes(&self, chain: &[CertificateDer<'_>]) -> bool {
        self.latest().clients.closes_revoked && self.revokes(chain)
    }

    /// Whether [`Self::closes`] may hold for a chain that has a certificate with these
    /// [fields](crate::serial_and_issuer).
    pub fn may_close(&self, serial: &[u8], issuer: &[u8]) -> bool {
        let clients = &self.latest().clients;
        clients.closes_revoked
            && clients.recheck.as_ref().is_some_and(|recheck| recheck.may_revoke(serial, issuer))
    }

    /// Whether the current lists revoke a client that has sent this chain in its handshake.
    pub fn revokes(&self, chain: &[CertificateDer<'_>]) -> bool {
        let identity = self.latest();
        let recheck = identity.clients.recheck.as_ref();
        recheck.is_some_and(|recheck| recheck.revokes(chain, UnixTime::now()))
    }

    /// Whether [`Self::closes`] may give other answers than before the last call of this.
    pub fn take_new_lists(&self) -> bool {
        self.has_new_lists.swap(false, Acquire)
    }

    /// The listener was renamed: from now on, the lists of `successor` apply to its connections.
    pub fn pass_on(&self, successor: Arc<Self>) {
        self.successor.get_or_init(|| successor).has_new_lists.store(true, Release);
    }

    /// Errors in changed files, which are not used.
    pub fn mistake_count(&self) -> usize {
        self.mistake_count.load(Relaxed)
    }

    /// Begins a handshake with the bytes in `wire`, which decode to `hello`. `tenant_cas`: the
    /// owners of the reserved pool to which the client's server name leads.
    pub fn accept(
        &self,
        wire: Vec<u8>,
        hello: Option<&ClientHello>,
        tenant_cas: &[PathBuf],
    ) -> Result<BegunHandshake, TlsError> {
        let identity = self.current.load();
        let profile = identity.profile(hello.and_then(ClientHello::name), tenant_cas);
        let (tls, server_name) = profile.configs.begin(wire, hello)?;
        Ok(BegunHandshake { tls, server_name, ca_file: profile.ca_file.clone() })
    }

    /// [`Self::accept`] without tenants: the connection, and the client's server name.
    #[cfg(test)]
    pub(crate) fn begin(
        &self,
        wire: Vec<u8>,
        hello: Option<&ClientHello>,
    ) -> Result<(TlsState, Option<Box<str>>), TlsError> {
        self.accept(wire, hello, &[]).map(|begun| (begun.tls, begun.server_name))
    }

    /// Whether a handshake would accept this chain now, under a certificate's own `client_ca`.
    pub(crate) fn verifies(&self, client_ca: &Path, chain: &[CertificateDer<'_>]) -> bool {
        let identity = self.current.load();
        let trust = identity.clients.trust(Some(client_ca));
        trust.zip(chain.split_first()).is_some_and(|(trust, (leaf, intermediates))| {
            trust.verifier.verify_client_cert(leaf, intermediates, UnixTime::now()).is_ok()
        })
    }

    /// Whether rules may choose a pool by the server name of a handshake.
    pub fn routes_by(&self, server_name: Option<&str>) -> bool {
        self.current.load().routes_by(server_name)
    }

    /// Whether the client offers a version and a cipher suite of this listener.
    pub fn can_serve(&self, hello: &ClientHello) -> bool {
        self.current.load().can_serve(hello)
    }

    /// Whether this error in answering `hello` follows from the listener's settings, and not from a
    /// limit of tidegate.
    pub fn is_refusal_by_policy(&self, hello: &ClientHello, error: &TlsError) -> bool {
        matches!(error, TlsError::Tls(rustls::Error::NoApplicationProtocol))
            || self.current.load().forbids(hello)
    }

    /// The configuration for the next client that sends no server name.
    pub fn server_config(&self) -> Arc<ServerConfig> {
        Arc::clone(self.current.load().profile(None, &[]).configs.general())
    }
}

fn read(
    name: &str,
    settings: &ServerSettings,
    files: &TlsFiles<'_>,
    before: Option<&TlsIdentity>,
) -> Result<PreparedIdentity, CertificateError> {
    let mut report = TlsReport::default();
    let identity = TlsIdentity::read(name, settings, files, before, false, &mut report);
    let digests = files.take_digests();
    identity
        .map(|identity| PreparedIdentity { identity, digests })
        .ok_or(CertificateError { mistakes: report.mistakes })
}

/// Checks the files of a listener and reports what is in them. Certificates have to be valid at
/// `now`. If certificates have client CAs of their own, it also returns the names that they serve.
pub fn check_listener(
    settings: &ServerSettings,
    files: &TlsFiles<'_>,
    now: SystemTime,
) -> (Vec<ServedName>, TlsReport) {
    let mut report = TlsReport::at(now);
    // No tickets are needed, and creating keys would fix the local secret, which this process may
    // still inherit.
    let settings = &ServerSettings { tickets: TicketKeys::Off, ..settings.clone() };
    let identity = TlsIdentity::read("", settings, files, None, false, &mut report);
    (identity.map(|identity| identity.served_names()).unwrap_or_default(), report)
}

/// Checks the files of a pool and reports what is in them. Also returns the configuration that they
/// result in.
pub fn check_outbound(
    settings: &OutboundSettings,
    files: &TlsFiles<'_>,
    now: SystemTime,
) -> (Option<OutboundTls>, TlsReport) {
    let mut report = TlsReport::at(now);
    (OutboundTls::load(settings, files, &mut report), report)
}

/// Metrics of all stores: the validity of certificates, CAs and lists, refused files, and tickets
/// that no key opened.
#[derive(Debug)]
pub struct TlsCollector(pub Vec<Arc<Store>>);

impl metrics::Collector for TlsCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        if self.0.is_empty() {
            return Ok(());
        }
        let mut families = Families::new(encoder);
        let identities: Vec<_> =
            self.0.iter().map(|store| (store.name.as_str(), store.current.load_full())).collect();
        let first = first_to_expire(&identities);
        let of_certificates = |date: fn((i64, i64)) -> i64| {
            let dates = first.iter();
            dates.map(move |((listener, certificate), dates)| {
                let labels = [("listener", *listener), ("certificate", *certificate)];
                (labels, date(*dates))
            })
        };
        let of_clients = |date: fn(&ClientVerification) -> Option<i64>| {
            let dates = identities.iter();
            let dates = dates.filter_map(move |(listener, identity)| {
                Some(([("listener", *listener)], date(&identity.clients)?))
            });
            dates.collect::<Vec<_>>()
        };
        families.gauge(
            "tidegate_client_ca_expiry_timestamp_seconds",
            "Expiry time of the client CA that expires first, in seconds since the epoch",
            of_clients(|clients| Some(clients.first_to_expire()?.1)),
        )?;
        families.gauge(
            "tidegate_client_ca_not_before_timestamp_seconds",
            "Start of validity of the client CA that expires first, in seconds since the epoch",
            of_clients(|clients| Some(clients.first_to_expire()?.0)),
        )?;
        families.gauge(
            "tidegate_crl_expiry_timestamp_seconds",
            "Expiry time of the CRL that expires first, in seconds since the epoch",
            of_clients(|clients| clients.revocation.good_until()),
        )?;
        families.gauge(
            "tidegate_certificate_expiry_timestamp_seconds",
            "Expiry time of a certificate of the listener, in seconds since the epoch",
            of_certificates(|(end, _)| end),
        )?;
        families.gauge(
            "tidegate_certificate_not_before_timestamp_seconds",
            "Start of validity of a certificate of the listener, in seconds since the epoch",
            of_certificates(|(_, begin)| begin),
        )?;
        families.gauge(
            "tidegate_certificate_files_refused",
            "Errors in changed certificate files; the previous contents stay in use",
            self.0.iter().map(|store| {
                ([("listener", store.name.as_str())], store.mistake_count.load(Relaxed) as u64)
            }),
        )?;
        families.counter(
            "tidegate_tls_tickets_unknown",
            "Session tickets that could not be used: expired, from another tier, of TLS 1.2 from another instance, or issued under other rules for client certificates",
            identities
                .iter()
                .map(|(listener, identity)| ([("listener", *listener)], identity.unknown_tickets())),
        )
    }
}

/// When certificates expire and become valid, by listener and name. If several have one name, the
/// first to expire counts.
fn first_to_expire<'a>(
    identities: &'a [(&'a str, Arc<TlsIdentity>)],
) -> BTreeMap<(&'a str, &'a str), (i64, i64)> {
    let mut latest = BTreeMap::new();
    for (listener, identity) in identities {
        for pair in identity.certificates.pairs.iter().filter(|pair| !acme::is_stand_in(pair)) {
            let leaf = pair.leaf();
            // Without a readable date it counts as expired, so that it is noticed.
            let (begin, end) = leaf.validity.unwrap_or_default();
            let is_rsa = pair.certified.key.algorithm() == SignatureAlgorithm::RSA;
            // A certificate that was renewed under another file name replaces the old one. One with
            // another kind of key does not.
            let alike = (*listener, leaf.name.as_str(), &leaf.names, is_rsa);
            let latest = latest.entry(alike).or_insert((end, begin));
            *latest = (end, begin).max(*latest);
        }
    }
    let mut first = BTreeMap::new();
    for ((listener, name, ..), dates) in latest {
        let first = first.entry((listener, name)).or_insert(dates);
        *first = dates.min(*first);
    }
    first
}

#[cfg(test)]
#[path = "ca_life_tests.rs"]
mod ca_life_tests;
#[cfg(test)]
#[path = "store_tests.rs"]
mod tests;

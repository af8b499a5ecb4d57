//! TLS towards brokers: how they are verified, and the certificate of this instance.

pub(super) mod brokers;

use super::clients::authorities::with_issuers;
use super::clients::path::{self, Fault, ListedCertificate};
use super::clients::search::{INTERMEDIATES_MAX, PathSearch};
use super::files::facts::CertificateFacts;
use super::files::pair::{A_CERTIFICATE, CertificatePair};
use super::files::pem_file::{ExpectedContent, PemFile};
use super::files::report::{FileReport, TlsFinding, TlsReport};
use super::files::{FileDigests, TlsFiles, validity};
use super::profile::{Profile, TlsSide};
use super::settings::PairSettings;
use arc_swap::ArcSwap;
use brokers::BrokerVerifier;
use parking_lot::Mutex;
use rustls::client::{ClientConfig, KeyShareSelection, KeyShareSelector, Resumption};
use rustls::crypto::{CryptoProvider, SupportedKxGroup, WebPkiSupportedAlgorithms, aws_lc_rs};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::sign::SingleCertAndKey;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use tidegate_wire::tls::key_usage::without_record_limit;
use tidegate_wire::tls::state::{TlsError, TlsState};

/// `pools.NAME.tls`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutboundSettings {
    /// `ca`: PEM file with the CAs that sign the brokers' certificates; default those of the
    /// system.
    pub ca: Option<PathBuf>,
    /// `server_name`: the name in the brokers' certificates and in SNI; default the name that was
    /// resolved, or else the address.
    pub server_name: Option<String>,
    /// `cert` and `key`: the certificate for brokers that request one.
    pub pair: Option<PairSettings>,
    /// `verify`: whether the broker's certificate is verified, default true.
    pub verify: bool,
}

const BROKERS_CAS: ExpectedContent = ExpectedContent {
    what: "the certificates of the CAs that sign the brokers' certificates",
    is_trust_anchor: true,
    ..A_CERTIFICATE
};

/// The system's CAs on Debian and Alpine, Red Hat, openSUSE, and others.
const SYSTEMS_CAS: [&str; 4] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// Most brokers with sessions to resume. One more clears all sessions.
const REMEMBERED_MAX: usize = 1024;

/// The TLS configuration for the brokers of one pool. Clones share it.
#[derive(Clone, Debug)]
pub struct OutboundTls {
    settings: OutboundSettings,
    current: Arc<ArcSwap<LoadedFiles>>,
    names: Arc<ArcSwap<BrokerNames>>,
}

/// The names that brokers were resolved from, by address.
pub type BrokerNames = HashMap<SocketAddr, String>;

#[derive(Debug)]
struct LoadedFiles {
    config: Arc<ClientConfig>,
    digests: FileDigests,
    /// The configuration per broker, each with its own sessions, because brokers do not share
    /// them.
    remembered: Mutex<HashMap<SocketAddr, Arc<ClientConfig>>>,
}

impl PartialEq for OutboundTls {
    fn eq(&self, other: &Self) -> bool {
        self.settings == other.settings
            && self.current.load().digests == other.current.load().digests
    }
}

impl OutboundTls {
    /// Reads all files. Mistakes are reported in the report.
    pub fn load(
        settings: &OutboundSettings,
        files: &TlsFiles<'_>,
        report: &mut TlsReport,
    ) -> Option<Self> {
        let loaded = LoadedFiles::read(settings, files, report)?;
        Some(Self {
            settings: settings.clone(),
            current: Arc::new(ArcSwap::from_pointee(loaded)),
            names: Arc::default(),
        })
    }

    /// The settings that it was loaded with.
    pub const fn settings(&self) -> &OutboundSettings {
        &self.settings
    }

    /// The files that it was read from.
    pub fn files(&self) -> Vec<PathBuf> {
        self.current.load().digests.keys().cloned().collect()
    }

    /// Reads the files again and uses them if they have changed, which is returned. After an error
    /// everything stays as it was.
    pub fn renew(&self, files: &TlsFiles<'_>) -> Result<bool, Vec<TlsFinding>> {
        let mut report = TlsReport::default();
        let Some(loaded) = LoadedFiles::read(&self.settings, files, &mut report) else {
            return Err(report.mistakes);
        };
        let differs = loaded.digests != self.current.load().digests;
        if differs {
            self.current.store(Arc::new(loaded));
        }
        Ok(differs)
    }

    /// Where to publish the names of brokers, as long as this configuration is in use.
    pub fn names(&self) -> Weak<ArcSwap<BrokerNames>> {
        Arc::downgrade(&self.names)
    }

    /// The configuration and server name for a connection to this broker, for callers with their
    /// own TLS library.
    pub fn towards(&self, broker: SocketAddr) -> (Arc<ClientConfig>, ServerName<'static>) {
        let name = self.settings.server_name.clone();
        let name = name.or_else(|| self.names.load().get(&broker).cloned());
        let name = name.and_then(|name| ServerName::try_from(name).ok());
        let name = name.unwrap_or_else(|| broker.ip().to_canonical().into());
        (self.current.load().for_broker(broker), name)
    }

    /// The configuration for a server that is no broker of a pool, whose name the caller gives.
    pub fn client_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.current.load().config)
    }

    /// Begins a handshake with this broker.
    pub fn begin(&self, broker: SocketAddr) -> Result<TlsState, TlsError> {
        let (config, name) = self.towards(broker);
        TlsState::client(config, name)
    }
}

/// Sends one key share: for the group that the broker chose last time, or else the first. rustls
/// would add one for the hybrid group, which costs each connect a second key and 1.2 KB.
#[derive(Debug)]
struct OneKeyShare;

impl KeyShareSelector for OneKeyShare {
    fn select_key_shares(
        &self,
        hint: Option<usize>,
        _groups: &[&'static dyn SupportedKxGroup],
    ) -> KeyShareSelection {
        KeyShareSelection::new().with(hint.unwrap_or(0))
    }
}

/// The cheapest groups come first.
pub(crate) fn provider() -> CryptoProvider {
    use aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
    let kx_groups = vec![X25519, SECP256R1, SECP384R1, X25519MLKEM768];
    without_record_limit(CryptoProvider { kx_groups, ..aws_lc_rs::default_provider() })
}

impl LoadedFiles {
    fn read(
        settings: &OutboundSettings,
        files: &TlsFiles<'_>,
        report: &mut TlsReport,
    ) -> Option<Self> {
        let provider = Arc::new(provider());
        let verifier = verifier(settings, files, &provider, report);
        let pair = settings
            .pair
            .as_ref()
            .map(|pair| CertificatePair::read(pair, files, &provider, report));
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .expect("the provider has suites for TLS 1.2 and 1.3")
            .dangerous()
            .with_custom_certificate_verifier(verifier?);
        let mut config = match pair {
            None => builder.with_no_client_auth(),
            Some(pair) => {
                let certified = Arc::clone(&pair?.certified);
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(certified)))
            }
        };
        config.kx_selector = &OneKeyShare;
        Some(Self {
            config: Arc::new(config),
            digests: files.take_digests(),
            remembered: Mutex::default(),
        })
    }

    fn for_broker(&self, broker: SocketAddr) -> Arc<ClientConfig> {
        /// Server names per configuration.
        const NAMES: usize = 1;
        let mut remembered = self.remembered.lock();
        if remembered.len() >= REMEMBERED_MAX && !remembered.contains_key(&broker) {
            remembered.clear();
        }
        let own = remembered.entry(broker).or_insert_with(|| {
            let mut config = (*self.config).clone();
            config.resumption = Resumption::in_memory_sessions(NAMES);
            Arc::new(config)
        });
        Arc::clone(own)
    }
}

pub(super) fn verifier(
    settings: &OutboundSettings,
    files: &TlsFiles<'_>,
    provider: &CryptoProvider,
    report: &mut TlsReport,
) -> Option<Arc<BrokerVerifier>> {
    let algorithms = provider.signature_verification_algorithms;
    let listed = match &settings.ca {
        _ if !settings.verify => Vec::new(),
        Some(path) => listed_in(path, files, &algorithms, report)?,
        None => with_issuers(&systems_cas(files, report)?.iter().collect::<Vec<_>>(), &algorithms),
    };
    Some(Arc::new(BrokerVerifier {
        verify: settings.verify,
        search: PathSearch::new(TlsSide::Server, listed, algorithms, INTERMEDIATES_MAX),
        pins: settings.ca.is_some(),
        algorithms,
    }))
}

/// The certificates in `ca`.
fn listed_in(
    path: &Path,
    files: &TlsFiles<'_>,
    algorithms: &WebPkiSupportedAlgorithms,
    report: &mut TlsReport,
) -> Option<Vec<ListedCertificate>> {
    let mut file = FileReport { key: "ca".to_owned(), path, report };
    let pem = PemFile::read(files, &BROKERS_CAS, &mut file)?;
    let known = pem.certificates(&mut file)?;
    if known.is_empty() {
        let found = pem.listed(|_| true);
        return file.mistake(None, format_args!("no certificate in it, but {found}"));
    }
    let mut may_vouch = Vec::new();
    for facts in &known {
        let name = &facts.name;
        if let Err(error) = facts.anchor() {
            return file.mistake(Some(facts.line), format_args!("{name} cannot be a CA: {error}"));
        }
        let profile = Profile::read(&facts.der).ok_or(Fault::Malformed);
        let checked = profile.and_then(|profile| path::check_authority(TlsSide::Server, &profile));
        may_vouch.push(matches!(checked, Ok(()) | Err(Fault::NotACa(_))));
        match checked {
            Ok(()) => {}
            Err(Fault::NotACa(why)) => {
                file.note_at(
                    facts.line,
                    format_args!("{name} vouches only for itself, because {why}"),
                );
            }
            Err(fault) => file.warning(Some(facts.line), format_args!("{name} {fault}")),
        }
    }
    let listed = with_issuers(&known.iter().collect::<Vec<_>>(), algorithms);
    report_lockout(&listed, &may_vouch, &mut file);
    Some(listed)
}

/// Reports if no certificate in `ca` can vouch for a broker now. A bundle may well have some that
/// cannot, so only the last one to expire is warned of. `may_vouch`: whether each of `listed` may
/// sign for servers or be a broker's own.
fn report_lockout(listed: &[ListedCertificate], may_vouch: &[bool], file: &mut FileReport<'_>) {
    let Some(now) = file.report.now else {
        return;
    };
    let dated = listed.iter().zip(path::ends(listed)).zip(may_vouch);
    let dated = dated.filter_map(|(dated, may_vouch)| may_vouch.then_some(dated));
    let begun = dated.filter(|(one, _)| one.facts.validity.is_none_or(|(begin, _)| begin <= now));
    if let Some((last, _)) = begun.max_by_key(|(_, end)| *end).filter(|(_, end)| now <= *end) {
        validity::check(std::slice::from_ref(&last.facts), "", file);
        return;
    }
    let all: Vec<_> = listed.iter().map(|one| one.facts.clone()).collect();
    let message = format!(
        "no certificate in it is valid for servers now ({}), so all brokers are refused; add the brokers' current CA",
        validity::listed(&all)
    );
    file.lockout(None, message);
}

/// Operators did not choose the content of this bundle, so unreadable certificates in it are
/// skipped.
fn systems_cas(files: &TlsFiles<'_>, report: &mut TlsReport) -> Option<Vec<CertificateFacts>> {
    let mut usual = SYSTEMS_CAS.iter().map(Path::new);
    let usual = usual.find_map(|path| files.read(path).ok());
    // The environment adds to the system's CAs, so brokers that were trusted without it stay
    // trusted.
    let named = files.systems_cas().and_then(|path| files.read(path).ok());
    let content = [usual.unwrap_or_default(), named.unwrap_or_default()].join(&b'\n');
    let certificates = CertificateDer::pem_slice_iter(&content).flatten();
    let cas = certificates.filter_map(|der| CertificateFacts::read(0, der.to_vec()).ok());
    let cas: Vec<_> = cas.filter(|facts| facts.anchor().is_ok()).collect();
    if cas.is_empty() {
        let path = files.systems_cas().unwrap_or_else(|| Path::new(SYSTEMS_CAS[0]));
        let advice = "this system has no CA certificates (package ca-certificates, or SSL_CERT_FILE); write the file with the CA of the brokers";
        return FileReport { key: "ca".to_owned(), path, report }.mistake(None, advice);
    }
    Some(cas)
}

#[cfg(test)]
mod tests {
    use crate::testing::{Ca, MemoryFolder};
    use crate::upstream::*;

    #[test]
    fn a_broker_gets_one_key_share_for_x25519() {
        use tidegate_wire::client_hello::{DecodedHello, decode_client_hello};
        let mut folder = MemoryFolder::default();
        folder.write("ca.crt", &Ca::new("brokers").pem());
        let settings = OutboundSettings {
            ca: Some("ca.crt".into()),
            server_name: None,
            pair: None,
            verify: true,
        };
        let loaded = LoadedFiles::read(&settings, &folder.files(), &mut TlsReport::default());
        let name = "broker".try_into().unwrap();
        let mut client = rustls::ClientConnection::new(loaded.unwrap().config, name).unwrap();
        let wire = crate::handshake_pair::sent_by(&mut client);
        let DecodedHello::Complete(hello) = decode_client_hello(&wire) else { panic!() };
        assert!(hello.key_shares.iter().eq([u16::from(rustls::NamedGroup::X25519)]));
    }

    #[test]
    fn the_systems_cas_are_found_where_it_keeps_them() {
        let settings = OutboundSettings { ca: None, server_name: None, pair: None, verify: true };
        let mut folder = MemoryFolder::default();
        let load = |folder: &MemoryFolder, named: Option<&str>| {
            let files = folder.files().with_systems_cas(named.map(PathBuf::from));
            let mut report = TlsReport::default();
            let loaded = OutboundTls::load(&settings, &files, &mut report);
            let mut mistakes = report.mistakes.iter().map(ToString::to_string);
            (loaded.map(|loaded| loaded.files()), mistakes.next())
        };
        let (loaded, mistake) = load(&folder, None);
        assert!(loaded.is_none() && mistake.unwrap().contains("package ca-certificates"));
        folder.write("/etc/ssl/ca-bundle.pem", &Ca::new("everybody").pem());
        assert!(load(&folder, None).0.is_some());
        // The CAs from the environment are trusted in addition, and a missing file is not an error.
        assert!(load(&folder, Some("/own.pem")).0.is_some());
        let mut bare = MemoryFolder::default();
        assert!(load(&bare, Some("/own.pem")).0.is_none());
        bare.write("/own.pem", &Ca::new("own").pem());
        assert!(load(&bare, Some("/own.pem")).0.is_some());
    }
}

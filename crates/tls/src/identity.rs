//! Assembles what a handshake needs: certificates, client trust, tickets and policy.

use super::acme;
use super::certificates::Certificates;
use super::clients::trust::ClientTrust;
use super::clients::{ClientVerification, FormerVerification};
use super::files::TlsFiles;
use super::files::pair::CertificatePair;
use super::files::report::{FileReport, TlsReport};
use super::policy::TlsPolicy;
use super::settings::ServerSettings;
use super::tickets::SessionTickets;
use rustls::ServerConfig;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tidegate_wire::client_hello::ClientHello;
use tidegate_wire::tls::server_configs::{ServerConfigs, limit_records};

#[derive(Debug)]
pub(super) struct TlsIdentity {
    pub(super) settings: ServerSettings,
    policy: TlsPolicy,
    pub(super) certificates: Arc<Certificates>,
    pub(super) clients: Arc<ClientVerification>,
    /// The first is the listener's. The others are for server names with client CAs of their own.
    profiles: Vec<ClientProfile>,
}

/// The server names that one name of a listener's certificate stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServedName {
    /// `a.example` or `*.a.example`, in lower case. `None`: no name, and all names that no
    /// certificate covers.
    pub name: Option<String>,
    /// What the clients that send such a name are verified against.
    pub ca: NameCa,
    /// The file of those CAs.
    pub ca_file: Option<PathBuf>,
}

/// The client CAs of a server name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NameCa {
    /// Clients need no certificate.
    Absent,
    /// The listener's `client_ca`, or a file with the same CAs.
    OfListener,
    /// The `client_ca` of the name's certificate. Files with the same CAs have the same number.
    Own(usize),
}

impl NameCa {
    /// The number of the certificate's own CAs, if it has any.
    pub const fn tenant(self) -> Option<usize> {
        match self {
            Self::Own(number) => Some(number),
            Self::Absent | Self::OfListener => None,
        }
    }
}

/// The file of client CAs that a handshake verifies its client against.
#[derive(Clone, Debug)]
pub struct ClientCaFile(pub(crate) Arc<PathBuf>);

/// The configuration for clients that are verified alike.
#[derive(Debug)]
pub(super) struct ClientProfile {
    /// The file of its own client CAs, if any.
    ca: Option<Box<Path>>,
    /// That file, or else the listener's.
    pub(super) ca_file: Option<ClientCaFile>,
    tickets: SessionTickets,
    pub(super) configs: ServerConfigs,
}

impl TlsIdentity {
    /// Reads all files of a listener. Tickets of the identity `before` stay valid if possible. With
    /// `keeps_last_good`, its other parts replace what cannot be read now. `None`: mistakes
    /// have been reported.
    pub(super) fn read(
        listener: &str,
        settings: &ServerSettings,
        files: &TlsFiles<'_>,
        before: Option<&Self>,
        keeps_last_good: bool,
        report: &mut TlsReport,
    ) -> Option<Self> {
        let policy = TlsPolicy::new(settings);
        let last_good = before.filter(|_| keeps_last_good);
        let of_acme = settings.acme.as_ref().and_then(|subject| {
            let kept = before.and_then(|before| acme::kept_of(&before.certificates.pairs));
            // A listener that has only had tenants goes on serving them.
            let serves = before.is_some_and(|it| !acme::is_stand_in(it.certificates.first()));
            let goes_on = serves && !settings.pairs.is_empty();
            kept.or_else(|| if goes_on { None } else { subject.stand_in() })
        });
        let certificates = Certificates::read(
            settings,
            files,
            &policy.provider,
            of_acme,
            last_good.map(|last_good| &*last_good.certificates),
            report,
        );
        let former =
            before.map(|before| FormerVerification { clients: &before.clients, keeps_last_good });
        let clients = ClientVerification::read(listener, settings, files, &policy, former, report);
        let certificates = Arc::new(certificates?);
        has_ciphers_for_all(&certificates, &policy, report)?;
        Some(Self::assemble(settings, policy, certificates, Arc::new(clients?), before))
    }

    /// This identity with another certificate for `acme`. No file is read, and tickets stay valid.
    pub(super) fn with_acme(&self, pair: Arc<CertificatePair>) -> Self {
        let certificates = Arc::new(self.certificates.with_acme(pair));
        let clients = Arc::clone(&self.clients);
        Self::assemble(&self.settings, self.policy.clone(), certificates, clients, Some(self))
    }

    fn assemble(
        settings: &ServerSettings,
        policy: TlsPolicy,
        certificates: Arc<Certificates>,
        clients: Arc<ClientVerification>,
        before: Option<&Self>,
    ) -> Self {
        let profiles = clients.trusts.iter().map(|(own, trust)| {
            let earlier = before.and_then(|before| before.profile_of(own.as_deref()));
            let earlier = earlier.map(|profile| &profile.tickets);
            let tickets = SessionTickets::bound_to(trust, &settings.tickets, earlier);
            let ca_file = own.as_deref().or(settings.clients.ca.as_deref());
            ClientProfile {
                ca: own.clone(),
                ca_file: ca_file.map(|file| ClientCaFile(Arc::new(file.to_owned()))),
                configs: configs(settings, &policy, &certificates, trust, &tickets),
                tickets,
            }
        });
        let profiles = profiles.collect();
        Self { settings: settings.clone(), policy, certificates, clients, profiles }
    }

    fn profile_of(&self, ca: Option<&Path>) -> Option<&ClientProfile> {
        self.profiles.iter().find(|profile| profile.ca.as_deref() == ca)
    }

    /// The configuration for a client that sends this server name. `tenant_cas`: the owners of the
    /// pool to which the name leads. If a wildcard of theirs covers the name, their CA applies even
    /// though another certificate has the exact name, or its renewal would lock their devices out.
    pub(super) fn profile(
        &self,
        server_name: Option<&str>,
        tenant_cas: &[PathBuf],
    ) -> &ClientProfile {
        if self.profiles.len() == 1 {
            return self.default_profile();
        }
        let is_of_tenant = |profile: &&ClientProfile| {
            profile.ca_file.as_ref().is_some_and(|file| tenant_cas.contains(&file.0))
        };
        let usual = self.profile_of_certificate(server_name);
        if tenant_cas.is_empty() || is_of_tenant(&usual) {
            return usual;
        }
        let parent = server_name.and_then(|name| name.split_once('.'));
        let wildcard = parent.map(|(_, parent)| format!("*.{parent}"));
        let wildcard = wildcard.filter(|name| self.certificates.covers(name));
        let of_wildcard = wildcard.map(|name| self.profile_of_certificate(Some(&name)));
        of_wildcard.filter(is_of_tenant).unwrap_or(usual)
    }

    fn profile_of_certificate(&self, server_name: Option<&str>) -> &ClientProfile {
        let pair = &self.certificates.for_name(server_name)[0];
        let profile = self.profile_of(pair.settings.client_ca.as_deref());
        profile.unwrap_or_else(|| self.default_profile())
    }

    /// Whether rules may choose a pool by this server name. Where the name selects the client CA,
    /// one that no certificate covers gets the default CA, and must not pass for a tenant's.
    pub(super) fn routes_by(&self, server_name: Option<&str>) -> bool {
        !self.has_own_cas() || server_name.is_some_and(|name| self.certificates.covers(name))
    }

    fn has_own_cas(&self) -> bool {
        self.clients
            .trusts
            .iter()
            .any(|(own, trust)| own.is_some() && !trust.authorities.is_empty())
    }

    /// Which server names need a client certificate. Empty unless certificates have their own CAs.
    pub(super) fn served_names(&self) -> Vec<ServedName> {
        if !self.has_own_cas() {
            return Vec::new();
        }
        let of_listener = &self.clients.trusts[0].1;
        let names = self.certificates.pairs.iter().flat_map(|pair| &pair.leaf().names);
        let names: BTreeSet<_> = names.map(|name| Some(name.to_ascii_lowercase())).collect();
        let served = names.into_iter().chain([None]).map(|name| {
            let pair = &self.certificates.for_name(name.as_deref())[0];
            let trust = self.clients.trust(pair.settings.client_ca.as_deref());
            let fingerprint = trust.unwrap_or(of_listener).fingerprint;
            let mut trusts = self.clients.trusts.iter();
            let ca = match trusts.position(|(_, other)| other.fingerprint == fingerprint) {
                Some(first @ 1..) => NameCa::Own(first),
                _ if of_listener.authorities.is_empty() => NameCa::Absent,
                _ => NameCa::OfListener,
            };
            let ca_file = self.profile_of_certificate(name.as_deref()).ca_file.as_ref();
            ServedName { name, ca, ca_file: ca_file.map(|file| file.0.to_path_buf()) }
        });
        served.collect()
    }

    /// Whether the client offers a version and a cipher suite for one of the certificates that it
    /// may get.
    pub(super) fn can_serve(&self, hello: &ClientHello) -> bool {
        let pairs = self.certificates.for_name(hello.name());
        pairs.iter().any(|pair| self.policy.has_suite_for(hello, pair.certified.key.algorithm()))
    }

    /// Whether only the operator's choice of versions, suites or groups keeps this client out.
    pub(super) fn forbids(&self, hello: &ClientHello) -> bool {
        let pairs = self.certificates.for_name(hello.name());
        let agrees = |policy: &TlsPolicy| {
            pairs.iter().any(|pair| policy.agrees_with(hello, pair.certified.key.algorithm()))
        };
        !agrees(&self.policy) && agrees(TlsPolicy::unrestricted())
    }

    fn default_profile(&self) -> &ClientProfile {
        self.profiles.first().expect("there is always the listener's own")
    }

    /// Tickets that were refused because no key opened them.
    pub(super) fn unknown_tickets(&self) -> u64 {
        self.profiles.iter().map(|profile| profile.tickets.unknown()).sum()
    }
}

/// Checks that each certificate has a cipher suite, because a suite of TLS 1.2 is for one kind of
/// key.
fn has_ciphers_for_all(
    certificates: &Certificates,
    policy: &TlsPolicy,
    report: &mut TlsReport,
) -> Option<()> {
    for pair in &certificates.pairs {
        let kind = pair.certified.key.algorithm();
        let mut suites = policy.provider.cipher_suites.iter();
        if !suites.any(|suite| suite.usable_for_signature_algorithm(kind)) {
            let mut file =
                FileReport { key: "ciphers".to_owned(), path: &pair.settings.cert, report };
            let message = format_args!(
                "its key is {kind:?}, and none of the cipher suites is for that; add one, or one of TLS 1.3"
            );
            return file.mistake(None, message);
        }
    }
    Some(())
}

fn configs(
    settings: &ServerSettings,
    policy: &TlsPolicy,
    certificates: &Arc<Certificates>,
    trust: &ClientTrust,
    tickets: &SessionTickets,
) -> ServerConfigs {
    ServerConfigs::new(
        &policy.provider,
        &trust.verifier,
        settings.alpn_mismatch,
        |provider, verifier| {
            let mut config = ServerConfig::builder_with_provider(Arc::new(provider))
                .with_protocol_versions(&policy.versions)
                .expect("the provider has suites for TLS 1.2 and 1.3")
                .with_client_cert_verifier(verifier)
                .with_cert_resolver(Arc::<Certificates>::clone(certificates));
            config.alpn_protocols.clone_from(&policy.alpn);
            config.ignore_client_order = policy.own_order;
            // One ticket is enough to resume. rustls' default of two costs a write and 200 more bytes.
            config.send_tls13_tickets = usize::from(tickets.keys.enabled());
            config.ticketer = Arc::clone(&tickets.keys);
            config.session_storage = Arc::clone(&tickets.sessions);
            if let Some(bytes_max) = settings.record_bytes_max {
                limit_records(&mut config, bytes_max);
            }
            config
        },
    )
}

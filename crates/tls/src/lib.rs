//! TLS towards clients and brokers. Certificates are replaced without a restart.
//! `tidegate_wire::tls` has the connections.
//!
//! Reading order: `store` holds the `identity` of a listener, which consists of `certificates`,
//! `clients`, `tickets` and `policy`. `files` finds, reads and checks the files for it.
//! `session_value` decides which sessions may resume. `upstream` is TLS towards brokers. Both sides
//! verify certificates against `anchors`, however a `distinguished_name` is encoded. `profile`
//! reads what a certificate may be used for. `tenants` decides who may use a reserved pool. `acme`
//! is the certificate that comes from a CA instead of a file.

// Exceptions use `expect`, which warns when they are no longer needed.
#![warn(clippy::allow_attributes)]

mod acme;
mod anchors;
mod certificates;
mod clients;
#[cfg(test)]
mod common_name_tests;
mod critical_extensions;
mod der;
mod describe;
#[cfg(test)]
mod device_certificate_tests;
#[cfg(test)]
mod device_tests;
mod distinguished_name;
mod files;
#[cfg(feature = "fuzzing")]
mod fuzzing;
#[cfg(test)]
mod handshake_pair;
mod identity;
mod other_hash;
mod p521;
mod policy;
mod profile;
mod refused;
#[cfg(test)]
mod resumption_tests;
mod revocation_files;
#[cfg(test)]
mod rewritten_sni_tests;
mod session_value;
mod settings;
#[cfg(test)]
mod state_tests;
mod store;
mod subject;
mod tenants;
#[cfg(test)]
mod testing;
mod tickets;
mod upstream;

pub use acme::IssuedCertificate;
pub use certificates::CertificateError;
pub use clients::recheck::serial_and_issuer;
pub use clients::revocability::CasWithoutList;
pub use describe::{LEGACY_ADVICE, describe};
pub use files::TlsFiles;
pub use files::cert_dir::keys_in_folder;
pub use files::crl_file::ParsedCrls;
pub use files::report::{TlsFinding, TlsReport};
#[cfg(feature = "fuzzing")]
pub use fuzzing::client_verifier;
pub use identity::{ClientCaFile, NameCa, ServedName};
pub use policy::{GROUPS, ciphers};
pub use refused::with_refused_certificate;
pub use revocation_files::RevocationFiles;
pub use settings::{
    AcmeKeyType, AcmeSubject, CipherOrder, ClientAuth, ClientSettings, CrlExpired, CrlMissing,
    MinVersion, OnRevoked, PairSettings, ServerSettings, TicketKeys,
};
pub use store::{
    BegunHandshake, IdentityRenewal, IdentitySummary, PreparedIdentity, Store, TlsCollector,
    check_listener, check_outbound,
};
pub use subject::subject;
pub use tenants::TenantCas;
pub use tickets::{inherit_local_secret, local_secret};
pub use tidegate_wire::tls::info::TlsFacts;
pub use tidegate_wire::tls::server_configs::AlpnMismatch;
pub use tidegate_wire::tls::state::{OpenedRecords, TlsError, TlsState};
pub use upstream::{BrokerNames, OutboundSettings, OutboundTls};

/// Seeds the random numbers of the TLS library, unless that has been done. It takes a tenth of a
/// second, for which the first handshake would otherwise stop its worker.
pub fn seed_random_numbers() {
    // Without randomness, every handshake fails and says so.
    aws_lc_rs::rand::fill(&mut [0]).ok();
}

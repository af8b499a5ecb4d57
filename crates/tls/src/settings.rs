//! The TLS configuration of a listener.

use rustls::{CipherSuite, NamedGroup};
use std::path::PathBuf;
use tidegate_runtime::secret::Secret;
use tidegate_wire::tls::server_configs::AlpnMismatch;

/// `listeners.tls`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerSettings {
    /// `acme`: the first certificate is the tier's own, for this subject.
    pub acme: Option<AcmeSubject>,
    /// `cert` and `key`, followed by `certificates`. The first is for clients that send no server
    /// name, or one that no certificate has.
    pub pairs: Vec<PairSettings>,
    /// `cert_dir`: a folder of certificates with their keys.
    pub cert_dir: Option<PathBuf>,
    /// `client_ca`, `client_auth`, `crl`, `crl_expired`, `crl_missing`, `on_revoked`.
    pub clients: ClientSettings,
    /// `min_version`: "1.2" (default) or "1.3".
    pub min_version: MinVersion,
    /// `cipher_order`: whose order decides on the cipher suite, `server` (default) or `client`.
    pub cipher_order: CipherOrder,
    /// `ciphers`: cipher suites in the server's order; empty (default): all, the cheapest first.
    pub ciphers: Vec<CipherSuite>,
    /// `groups`: key exchange groups; empty (default): all. The client decides between common
    /// ones.
    pub groups: Vec<NamedGroup>,
    /// `alpn`: the protocols that are confirmed, default `["mqtt"]` with `protocol = "mqtt"` and
    /// none with `"tcp"`. A client without ALPN is accepted, and an empty list accepts all.
    pub alpn: Vec<String>,
    /// Only a listener that sets `alpn` refuses the clients that offer none of its protocols.
    pub alpn_mismatch: AlpnMismatch,
    /// `record_size_max`: most plaintext in one record to a client, 512 B to 16 KiB; default 16
    /// KiB.
    pub record_bytes_max: Option<usize>,
    /// `legacy_pool`: the pool to which clients are passed through whose hello this listener
    /// cannot answer.
    pub legacy_pool: Option<String>,
    /// `tls.tickets`
    pub tickets: TicketKeys,
}

impl ServerSettings {
    /// For a server of HTTP with one certificate, whose clients need none.
    pub fn for_https(pair: PairSettings) -> Self {
        Self {
            acme: None,
            pairs: vec![pair],
            cert_dir: None,
            clients: ClientSettings {
                ca: None,
                auth: ClientAuth::Off,
                intermediates_max: None,
                crl: Vec::new(),
                crl_expired: CrlExpired::Accept,
                crl_missing: CrlMissing::Refuse,
                on_revoked: OnRevoked::Keep,
            },
            min_version: MinVersion::Tls12,
            cipher_order: CipherOrder::Server,
            ciphers: Vec::new(),
            groups: Vec::new(),
            alpn: Vec::new(),
            alpn_mismatch: AlpnMismatch::Serve,
            record_bytes_max: None,
            legacy_pool: None,
            tickets: TicketKeys::Off,
        }
    }
}

/// What a certificate belongs to. Certificates of different subjects never replace each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcmeSubject {
    /// The URL of the CA's directory.
    pub directory: String,
    /// Host names in lower case, sorted.
    pub names: Vec<String>,
    /// The kind of key.
    pub key_type: AcmeKeyType,
}

/// `acme.key_type`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcmeKeyType {
    /// ECDSA on P-256.
    P256,
    /// RSA with 2048 bits.
    Rsa2048,
}

/// A certificate with its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PairSettings {
    /// The pair's configuration key in `[listeners.tls]`: `certificates[1]`, `cert_dir`; empty for
    /// `cert` and `key` themselves.
    pub config_key: String,
    /// `cert`: PEM file, leaf first. `config` has resolved relative paths against the folder of
    /// the configuration file.
    pub cert: PathBuf,
    /// `key`: PEM file, PKCS#8, PKCS#1 or SEC1.
    pub key: PathBuf,
    /// `client_ca`: for clients that send a server name of this certificate; default the
    /// listener's.
    pub client_ca: Option<PathBuf>,
}

impl PairSettings {
    /// The configuration key of its certificate or its key.
    pub(super) fn key_of(&self, part: &str) -> String {
        match self.config_key.as_str() {
            "" => part.to_owned(),
            config_key if config_key.ends_with(']') => format!("{config_key}.{part}"),
            folder => folder.to_owned(),
        }
    }
}

/// Which client certificates are accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientSettings {
    /// `client_ca`: PEM bundle; clients' certificates are verified against it.
    pub ca: Option<PathBuf>,
    /// `client_auth`: `required` (default with `client_ca`), `optional` or `off`.
    pub auth: ClientAuth,
    /// `client_intermediates_max`: most intermediates between a client's certificate and a CA.
    /// `None`: as many as webpki allows.
    pub intermediates_max: Option<u8>,
    /// `crl`: PEM files with lists of revoked certificates.
    pub crl: Vec<PathBuf>,
    /// `crl_expired`: whether clients are accepted when a list has expired.
    pub crl_expired: CrlExpired,
    /// `crl_missing`: whether clients are accepted when a CA on their path has no list.
    pub crl_missing: CrlMissing,
    /// `on_revoked`: what happens to a connected client when its certificate is revoked.
    pub on_revoked: OnRevoked,
}

impl ClientSettings {
    /// Whether each CA on a client's path needs a revocation list.
    pub(crate) fn demands_lists(&self) -> bool {
        !self.crl.is_empty() && self.crl_missing == CrlMissing::Refuse
    }

    /// Whether a revocation list can close connected clients.
    pub fn closes_revoked(&self) -> bool {
        !self.crl.is_empty() && self.on_revoked == OnRevoked::Close
    }
}

/// `listeners.tls.crl_missing`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrlMissing {
    /// The clients of a CA without a list are refused, because any of them may be revoked (RFC 5280
    /// §6.3.3).
    Refuse,
    /// A CA without a list counts as having revoked nothing.
    Accept,
}

/// `listeners.tls.on_revoked`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnRevoked {
    /// The client stays connected, and is refused at its next handshake.
    Keep,
    /// The client's connection is closed.
    Close,
}

/// `listeners.tls.client_auth`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientAuth {
    /// Clients without a certificate are refused.
    Required,
    /// A certificate is verified if the client sends one.
    Optional,
    /// No certificate is requested.
    Off,
}

/// `listeners.tls.crl_expired`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrlExpired {
    /// Clients that are not on the list are accepted, so a late CA locks no clients out.
    Accept,
    /// All clients that the list applies to are refused.
    Refuse,
}

/// `listeners.tls.cipher_order`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CipherOrder {
    /// The cheapest first: AES-128-GCM with SHA-256, which processors have instructions for. Most
    /// clients prefer AES-256 and SHA-384 without needing them, and SHA-384 alone takes an
    /// eighth of a handshake's CPU time.
    Server,
    /// The client's order, for devices without AES instructions, which put `ChaCha20` first.
    Client,
}

/// `listeners.tls.min_version`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MinVersion {
    /// TLS 1.2
    Tls12,
    /// TLS 1.3
    Tls13,
}

/// `tls.tickets`: where the keys of session tickets come from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TicketKeys {
    /// `shared-tls13`: secrets of the cluster for TLS 1.3, whose tickets reveal no traffic, and
    /// [`Self::Local`] for TLS 1.2.
    SharedTls13(Vec<Secret>),
    /// `shared`: secrets of the cluster, so clients can resume on any instance. They decrypt TLS
    /// 1.2 sessions with such tickets.
    Shared(Vec<Secret>),
    /// `local`: a random secret that this instance keeps in memory only.
    Local,
    /// `off`: there are no tickets, and each handshake is a full one.
    Off,
}

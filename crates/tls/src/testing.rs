//! Certificates, a folder in memory for them, and handshakes, for the tests of this module.

use super::der::{self, SEQUENCE, SET};
use super::files::facts::CertificateFacts;
use super::{ClientAuth, ClientSettings, PairSettings, ServerSettings, TicketKeys, TlsFiles};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CertificateRevocationListParams,
    CertifiedKey, CrlDistributionPoint, CrlIssuingDistributionPoint, CrlScope, DnType, DnValue,
    IsCa, Issuer, KeyIdMethod, KeyPair, RevocationReason, RevokedCertParams, SigningKey as _,
};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::SingleCertAndKey;
use rustls::{
    ClientConfig, ClientConnection, Error, HandshakeKind, RootCertStore, ServerConfig,
    ServerConnection, SupportedProtocolVersion,
};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use x509_parser::time::ASN1Time;

/// A moment, in seconds since the epoch.
pub(super) const IN_2027: u64 = 1_800_000_000;

#[derive(Default)]
pub(super) struct MemoryFolder(BTreeMap<PathBuf, Vec<u8>>);

impl MemoryFolder {
    pub(super) fn with(pair: &CertifiedKey<KeyPair>) -> Self {
        let mut folder = Self::default();
        folder.write_pair("server", pair);
        folder
    }

    pub(super) fn write_pair(&mut self, name: &str, pair: &CertifiedKey<KeyPair>) {
        self.write(&format!("{name}.crt"), &pair.cert.pem());
        self.write(&format!("{name}.key"), &pair.signing_key.serialize_pem());
    }

    pub(super) fn write(&mut self, name: &str, content: &str) {
        self.0.insert(name.into(), content.into());
    }

    pub(super) fn write_bytes(&mut self, name: &str, content: &[u8]) {
        self.0.insert(name.into(), content.into());
    }

    pub(super) fn text(&self, name: &str) -> &str {
        std::str::from_utf8(&self.0[Path::new(name)]).unwrap()
    }

    pub(super) fn files(&self) -> TlsFiles<'_> {
        let missing = || io::Error::from(io::ErrorKind::NotFound);
        let read = move |path: &Path| self.0.get(path).cloned().ok_or_else(missing);
        let list = move |folder: &Path| {
            let inside = self.0.keys().filter_map(|path| path.strip_prefix(folder).ok());
            let entries = inside.filter_map(|path| path.iter().next());
            let entries: BTreeSet<_> = entries.map(|entry| folder.join(entry)).collect();
            // A file only contains its own empty name.
            if entries.is_empty() { Err(missing()) } else { Ok(entries.into_iter().collect()) }
        };
        TlsFiles::new(read, read, list)
    }
}

pub(super) fn params(common_name: impl Into<DnValue>) -> CertificateParams {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

pub(super) struct Ca {
    pub(super) issuer: Issuer<'static, KeyPair>,
    pub(super) certificate: Certificate,
    pub(super) key_id: KeyIdMethod,
}

/// Optional fields of a list of revoked certificates.
#[derive(Clone, Default)]
pub(super) struct CrlOptions {
    pub(super) uri: Option<&'static str>,
    /// Another key identifier than that of its CA.
    pub(super) key_id: Option<KeyIdMethod>,
    pub(super) scope: Option<CrlScope>,
    /// The CRL number.
    pub(super) number: u64,
    /// The serial number of an entry with the reason `removeFromCRL`.
    pub(super) released: Option<u64>,
}

impl Ca {
    pub(super) fn new(name: &str) -> Self {
        Self::until(2040, name, None)
    }

    /// Valid until the first day of this year. `signer`: with the serial number that it gives.
    pub(super) fn until(year: i32, name: &str, signer: Option<(&Self, u64)>) -> Self {
        let mut params = params(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        let key = KeyPair::generate().unwrap();
        let certificate = match signer {
            None => params.self_signed(&key),
            Some((signer, serial)) => {
                params.serial_number = Some(serial.into());
                params.signed_by(&key, &signer.issuer)
            }
        };
        Self {
            certificate: certificate.unwrap(),
            key_id: params.key_identifier_method.clone(),
            issuer: Issuer::new(params, key),
        }
    }

    /// A copy of this CA, with another name in what it signs.
    pub(super) fn renamed(&self, name: impl Into<DnValue>) -> Self {
        let key = KeyPair::try_from(self.issuer.key().serialize_der()).unwrap();
        Self {
            certificate: self.certificate.clone(),
            key_id: self.key_id.clone(),
            issuer: Issuer::new(params(name), key),
        }
    }

    /// A further CA certificate for this key, with this name and issuer.
    pub(super) fn certified(&self, name: &str, signer: &Self) -> Certificate {
        let mut params = params(name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.signed_by(self.issuer.key(), &signer.issuer).unwrap()
    }

    pub(super) fn pem(&self) -> String {
        self.certificate.pem()
    }

    /// The list of revoked certificates.
    pub(super) fn list(&self, serials: &[u64]) -> String {
        self.list_with(2026, serials, &CrlOptions::default())
    }

    /// The partition of the list for one distribution point.
    pub(super) fn partition(&self, uri: &'static str, serials: &[u64]) -> String {
        self.list_with(2026, serials, &CrlOptions { uri: Some(uri), ..CrlOptions::default() })
    }

    /// Written on the first day of the year.
    pub(super) fn list_with(&self, year: i32, serials: &[u64], options: &CrlOptions) -> String {
        let this_update = rcgen::date_time_ymd(year, 1, 1);
        let released = options.released.map(|one| (one, Some(RevocationReason::RemoveFromCrl)));
        let entries = serials.iter().map(|serial| (*serial, None)).chain(released);
        let revoked = entries.map(|(serial, reason_code)| RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: this_update,
            reason_code,
            invalidity_date: None,
        });
        let point = |uri: &str| CrlIssuingDistributionPoint {
            distribution_point: CrlDistributionPoint { uris: vec![uri.into()] },
            scope: options.scope,
        };
        let params = CertificateRevocationListParams {
            this_update,
            next_update: rcgen::date_time_ymd(2049, 1, 1),
            crl_number: options.number.into(),
            issuing_distribution_point: options.uri.map(point),
            revoked_certs: revoked.collect(),
            key_identifier_method: options.key_id.clone().unwrap_or_else(|| self.key_id.clone()),
        };
        params.signed_by(&self.issuer).unwrap().pem().unwrap()
    }

    /// A client certificate that names a distribution point.
    pub(super) fn client(&self, serial: u64) -> CertificateDer<'static> {
        self.client_at(serial, Some("http://old.example/a.crl"))
    }

    /// A client certificate with this distribution point, or without one.
    pub(super) fn client_at(&self, serial: u64, uri: Option<&str>) -> CertificateDer<'static> {
        let mut params = params("device");
        params.serial_number = Some(serial.into());
        let point = uri.map(|uri| CrlDistributionPoint { uris: vec![uri.into()] });
        params.crl_distribution_points = Vec::from_iter(point);
        let key = KeyPair::generate().unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        certificate.der().clone()
    }

    /// Followed by the certificate of this CA, as clients of an intermediate send it.
    pub(super) fn chain(&self, serial: u64) -> [CertificateDer<'static>; 2] {
        [self.client(serial), self.certificate.der().clone()]
    }

    /// A list without an authority key identifier, as OpenSSL writes them.
    pub(super) fn list_without_key_id(&self, year: i32, serials: &[u64]) -> String {
        let list = der_of(&self.list_with(year, serials, &CrlOptions::default()));
        pem("X509 CRL", &without_extensions(&list, self.issuer.key()))
    }

    /// A client with its own certificate, for servers with a [`pair`].
    pub(super) fn client_config(
        &self,
        common_name: &str,
        version: &'static SupportedProtocolVersion,
        provider: CryptoProvider,
    ) -> ClientConfig {
        let key = KeyPair::generate().unwrap();
        let certificate = params(common_name).signed_by(&key, &self.issuer).unwrap();
        client_with(vec![certificate.der().clone()], &key, version, provider)
    }
}

pub(super) fn der_of(list: &str) -> Vec<u8> {
    CertificateRevocationListDer::from_pem_slice(list.as_bytes()).unwrap().to_vec()
}

/// A client for servers with a [`pair`]. It does not check its own certificates.
pub(super) fn client_with(
    chain: Vec<CertificateDer<'static>>,
    key: &KeyPair,
    version: &'static SupportedProtocolVersion,
    provider: CryptoProvider,
) -> ClientConfig {
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let key = provider.key_provider.load_private_key(key).unwrap();
    let identity = SingleCertAndKey::from(rustls::sign::CertifiedKey::new(chain, key));
    let mut roots = RootCertStore::empty();
    roots.add(SERVER_CA.certificate.der().clone()).unwrap();
    ClientConfig::builder_with_provider(provider.into())
        .with_protocol_versions(&[version])
        .unwrap()
        .with_root_certificates(roots)
        .with_client_cert_resolver(Arc::new(identity))
}

static SERVER_CA: LazyLock<Ca> = LazyLock::new(|| Ca::new("servers"));

/// A server's certificate and key, for the names that the clients of these tests request.
pub(super) fn pair() -> CertifiedKey<KeyPair> {
    pair_with(&rcgen::PKCS_ECDSA_P256_SHA256)
}

/// A [`pair`] with this kind of key.
pub(super) fn pair_with(algorithm: &'static rcgen::SignatureAlgorithm) -> CertifiedKey<KeyPair> {
    let names = ["localhost", "host-8883.example"].map(String::from);
    let signing_key = KeyPair::generate_for(algorithm).unwrap();
    let cert = CertificateParams::new(names).unwrap().signed_by(&signing_key, &SERVER_CA.issuer);
    CertifiedKey { cert: cert.unwrap(), signing_key }
}

/// A certificate with this validity, in seconds since the epoch.
pub(super) fn certificate(name: &str, not_before: i64, not_after: i64) -> CertificateFacts {
    let day = |seconds| ASN1Time::from_timestamp(seconds).unwrap().to_datetime();
    let mut params = params(name);
    params.not_before = day(not_before);
    params.not_after = day(not_after);
    let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
    CertificateFacts::read(1, certificate.der().to_vec()).unwrap()
}

/// `CN=` and these bytes.
pub(super) fn distinguished_name(tag: u8, value: &[u8]) -> Vec<u8> {
    let mut inside = b"\x06\x03\x55\x04\x03".to_vec();
    der::write(tag, value, &mut inside);
    let (mut attribute, mut name) = (Vec::new(), Vec::new());
    der::write(SEQUENCE, &inside, &mut attribute);
    der::write(SET, &attribute, &mut name);
    name
}

/// A certificate or a list with other fields, signed again. `edit` gets the position and the bytes
/// of each.
pub(super) fn edited(
    signed: &[u8],
    key: &KeyPair,
    edit: impl Fn(usize, &[u8]) -> Vec<u8>,
) -> Vec<u8> {
    const BIT_STRING: u8 = 0x03;
    let (content, rest) = der::first(der::contents(signed)).unwrap();
    let (algorithm, _) = der::first(rest).unwrap();
    let mut left = der::contents(content);
    let fields = std::iter::from_fn(|| {
        let (field, behind) = der::first(left)?;
        left = behind;
        Some(field)
    });
    let fields: Vec<_> = fields.enumerate().flat_map(|(at, field)| edit(at, field)).collect();
    let (mut inside, mut whole) = (Vec::new(), Vec::new());
    der::write(SEQUENCE, &fields, &mut inside);
    let signature = key.sign(&inside).unwrap();
    inside.extend_from_slice(algorithm);
    der::write(BIT_STRING, &[&[0], &signature[..]].concat(), &mut inside);
    der::write(SEQUENCE, &inside, &mut whole);
    whole
}

/// A certificate or list without its extensions. A certificate also loses its version: X.509 v1.
pub(super) fn without_extensions(signed: &[u8], key: &KeyPair) -> Vec<u8> {
    let is_numbered = |field: &[u8]| field[0] & 0xc0 == 0x80;
    edited(signed, key, |_, field| if is_numbered(field) { Vec::new() } else { field.to_vec() })
}

pub(super) fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der))
}

/// Connects in memory, and returns the kind of handshake.
pub(super) fn connect(
    client: &Arc<ClientConfig>,
    server: &Arc<ServerConfig>,
) -> Result<HandshakeKind, Error> {
    let name = "localhost".try_into().unwrap();
    let mut client = ClientConnection::new(Arc::clone(client), name)?;
    let mut server = ServerConnection::new(Arc::clone(server))?;
    // In TLS 1.3 the ticket follows the handshake.
    server.writer().write_all(b"hello").unwrap();
    while client.wants_write() || server.wants_write() {
        let mut wire = Vec::new();
        client.write_tls(&mut wire).unwrap();
        server.read_tls(&mut wire.as_slice()).unwrap();
        server.process_new_packets()?;
        wire.clear();
        server.write_tls(&mut wire).unwrap();
        client.read_tls(&mut wire.as_slice()).unwrap();
        client.process_new_packets()?;
    }
    Ok(client.handshake_kind().unwrap())
}

/// `NAME.crt` and `NAME.key`.
pub(super) fn files_of(config_key: &str, name: &str) -> PairSettings {
    PairSettings {
        config_key: config_key.into(),
        cert: format!("{name}.crt").into(),
        key: format!("{name}.key").into(),
        client_ca: None,
    }
}

/// `server.crt`, `server.key` and the defaults.
pub(super) fn settings() -> ServerSettings {
    let mut settings = ServerSettings::for_https(files_of("", "server"));
    // Most tests are about one list, and give the other CAs none.
    settings.clients.crl_missing = crate::CrlMissing::Accept;
    settings.alpn_mismatch = crate::AlpnMismatch::Refuse;
    ServerSettings { alpn: vec!["mqtt".into()], tickets: TicketKeys::Local, ..settings }
}

/// The [`settings`], with client certificates verified against this CA.
pub(super) fn with_client_ca(path: &str, auth: ClientAuth) -> ServerSettings {
    ServerSettings {
        clients: ClientSettings { ca: Some(path.into()), auth, ..settings().clients },
        ..settings()
    }
}

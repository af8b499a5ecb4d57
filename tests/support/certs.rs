//! A certificate authority for a test, and temporary folders.

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer,
    KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams,
};
use rustls::client::WantsClientCert;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, crypto};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// Signs P-256 certificates.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pub cert_pem: String,
}

pub struct Identity {
    pub cert_pem: String,
    pub key_pem: String,
}

impl Authority {
    pub fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).expect("no names");
        params.distinguished_name.push(DnType::CommonName, "tidegate test authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let cert_pem = params.self_signed(&key).expect("self-signed").pem();
        Self { issuer: Issuer::new(params, key), cert_pem }
    }

    /// A certificate for a listener. `names`: DNS names or IP addresses.
    pub fn listener(&self, names: &[&str]) -> Identity {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        self.sign(&CertificateParams::new(names).expect("valid names"))
    }

    /// A certificate for a client. PROXY headers contain its common name.
    pub fn client(&self, common_name: &str) -> Identity {
        let mut params = CertificateParams::new(Vec::new()).expect("no names");
        params.distinguished_name.push(DnType::CommonName, common_name);
        self.sign(&params)
    }

    /// Like [`Authority::client`], with a serial number by which it can be revoked.
    pub fn numbered_client(&self, common_name: &str, serial: u64) -> Identity {
        let mut params = CertificateParams::new(Vec::new()).expect("no names");
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.serial_number = Some(serial.into());
        self.sign(&params)
    }

    /// A certificate revocation list as PEM, valid until 2049.
    pub fn revocation_list(&self, serials: &[u64]) -> String {
        let this_update = rcgen::date_time_ymd(2026, 1, 1);
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: (*serial).into(),
            revocation_time: this_update,
            reason_code: None,
            invalidity_date: None,
        });
        let params = CertificateRevocationListParams {
            this_update,
            next_update: rcgen::date_time_ymd(2049, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let list = params.signed_by(&self.issuer).expect("signed");
        list.pem().expect("PEM")
    }

    fn sign(&self, params: &CertificateParams) -> Identity {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        let cert = params.signed_by(&key, &self.issuer).expect("signed");
        Identity { cert_pem: cert.pem(), key_pem: key.serialize_pem() }
    }

    /// A client configuration that trusts only this authority, without a client certificate and ALPN.
    pub fn client_config(&self) -> Arc<ClientConfig> {
        trusting(&self.cert_pem)
    }

    pub fn client_config_with(&self, identity: &Identity) -> Arc<ClientConfig> {
        let cert = CertificateDer::from_pem_slice(identity.cert_pem.as_bytes()).expect("own PEM");
        let key = PrivateKeyDer::from_pem_slice(identity.key_pem.as_bytes()).expect("own PEM");
        Arc::new(builder(&self.cert_pem).with_client_auth_cert(vec![cert], key).expect("own key"))
    }
}

/// A client configuration that trusts only the authority with this certificate.
pub fn trusting(cert_pem: &str) -> Arc<ClientConfig> {
    Arc::new(builder(cert_pem).with_no_client_auth())
}

fn builder(cert_pem: &str) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    let mut roots = RootCertStore::empty();
    let own = CertificateDer::from_pem_slice(cert_pem.as_bytes()).expect("PEM");
    roots.add(own).expect("a certificate");
    // The test brokers add a second provider to the build, so rustls has no default one.
    ClientConfig::builder_with_provider(Arc::new(crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("aws-lc-rs has TLS 1.2 and 1.3")
        .with_root_certificates(roots)
}

/// A temporary folder, removed on drop.
pub struct Folder(PathBuf);

impl Folder {
    pub fn new() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        loop {
            let number = NEXT.fetch_add(1, Ordering::Relaxed);
            let path =
                std::env::temp_dir().join(format!("tidegate-{}-{number}", std::process::id()));
            // tidegate warns of keys in a folder that others can read.
            let created = std::fs::DirBuilder::new().mode(0o700).create(&path);
            // A killed process with the same id may have left it, also one of another user.
            if !created
                .as_ref()
                .is_err_and(|error| error.kind() == std::io::ErrorKind::AlreadyExists)
            {
                created.expect("a temporary folder");
                return Self(path);
            }
        }
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn write(&self, name: &str, content: &str) -> PathBuf {
        let path = self.0.join(name);
        std::fs::write(&path, content).expect("a temporary file");
        path
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        drop(std::fs::remove_dir_all(&self.0));
    }
}

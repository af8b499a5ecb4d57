//! The certificate of a listener with `acme = true`. It comes from memory and not from a file.
//!
//! Until there is one, the listener has a stand-in with the same names and kind of key. So its
//! client CAs, cipher suites and tenants are checked like those of any other. No client may see the
//! stand-in: ask `Store::awaits_certificate` before accepting any.

use super::files::TlsFiles;
use super::files::key_kind::KeyKind;
use super::files::pair::CertificatePair;
use super::files::report::TlsReport;
use super::policy::TlsPolicy;
use super::settings::{AcmeKeyType, AcmeSubject, PairSettings};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use rustls::pki_types::CertificateDer;
use std::io;
use std::path::Path;
use std::sync::Arc;
use tidegate_runtime::secret::Secret;
use xxhash_rust::xxh3::xxh3_64;

/// The configuration key, which also marks the pair among those of a listener.
pub(super) const KEY: &str = "acme";

/// The names of the parts of a pair in messages, in place of paths.
const CHAIN: &str = "the certificate";
const PRIVATE_KEY: &str = "its key";
const STAND_IN: &str = "the certificate of [acme]";

const P256_OID: &str = "1.2.840.10045.3.1.7";

impl AcmeKeyType {
    /// The word in the configuration and in the stored file.
    pub const fn word(self) -> &'static str {
        match self {
            Self::P256 => "p256",
            Self::Rsa2048 => "rsa2048",
        }
    }

    fn generate(self) -> Result<KeyPair, rcgen::Error> {
        match self {
            Self::P256 => KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256),
            Self::Rsa2048 => {
                KeyPair::generate_rsa_for(&rcgen::PKCS_RSA_SHA256, rcgen::RsaKeySize::_2048)
            }
        }
    }

    fn matches(self, kind: &KeyKind) -> bool {
        match self {
            Self::P256 => matches!(kind, KeyKind::Ec(curve) if curve == P256_OID),
            Self::Rsa2048 => *kind == KeyKind::Rsa(2048),
        }
    }
}

impl AcmeSubject {
    /// A hash that is equal in all releases, because it names the stored file.
    pub fn id(&self) -> u64 {
        let Self { directory, names, key_type } = self;
        xxh3_64(format!("{directory}\n{}\n{}", names.join(" "), key_type.word()).as_bytes())
    }

    fn parameters(&self) -> Result<CertificateParams, rcgen::Error> {
        let mut parameters = CertificateParams::new(self.names.clone())?;
        parameters.distinguished_name = DistinguishedName::new();
        Ok(parameters)
    }

    /// A new key as PEM, and a signing request for it as DER. Blocks for up to a second.
    pub fn new_request(&self) -> Result<(Secret, Vec<u8>), rcgen::Error> {
        let key = self.key_type.generate()?;
        let request = self.parameters()?.serialize_request(&key)?;
        Ok((Secret::new(key.serialize_pem()), request.der().to_vec()))
    }

    /// The stand-in. `None`: there is no randomness.
    pub(super) fn stand_in(&self) -> Option<Arc<CertificatePair>> {
        let key = self.key_type.generate().ok()?;
        let certificate = self.parameters().ok()?.self_signed(&key).ok()?;
        read_pair(STAND_IN, &certificate.pem(), &key.serialize_pem()).ok().map(Arc::new)
    }
}

/// A certificate with its key, which has been checked against its subject.
#[derive(Clone, Debug)]
pub struct IssuedCertificate(pub(super) Arc<CertificatePair>);

impl IssuedCertificate {
    /// Reads PEM texts. The error says why they are of no use, without any part of the key.
    pub fn parse(subject: &AcmeSubject, chain: &str, key: &Secret) -> Result<Self, String> {
        let pair = read_pair(CHAIN, chain, key.expose())?;
        let leaf = pair.leaf();
        let mut names: Vec<_> = leaf.names.iter().map(|name| name.to_ascii_lowercase()).collect();
        names.sort();
        names.dedup();
        if names != subject.names {
            return Err(format!("the certificate is for other names: {names:?}"));
        }
        if !leaf.key_kind.as_ref().is_some_and(|kind| subject.key_type.matches(kind)) {
            return Err("the certificate has another kind of key".to_owned());
        }
        if !leaf.validity.is_some_and(|(begin, end)| 0 <= begin && begin < end) {
            return Err("the dates of the certificate cannot be read".to_owned());
        }
        Ok(Self(Arc::new(pair)))
    }

    /// The certificate without its intermediates.
    pub fn der(&self) -> &CertificateDer<'static> {
        &self.0.leaf().der
    }

    /// When the certificate becomes valid and expires, in seconds since the epoch.
    pub fn validity(&self) -> (u64, u64) {
        let (begin, end) = self.0.leaf().validity.unwrap_or_default();
        (begin.unsigned_abs(), end.unsigned_abs())
    }
}

fn settings_of(chain_name: &str) -> PairSettings {
    let (cert, key) = (chain_name.into(), PRIVATE_KEY.into());
    PairSettings { config_key: KEY.to_owned(), cert, key, client_ca: None }
}

/// Applies the checks for files.
fn read_pair(chain_name: &str, chain: &str, key: &str) -> Result<CertificatePair, String> {
    let read = |path: &Path| {
        Ok(if path == Path::new(PRIVATE_KEY) { key } else { chain }.as_bytes().to_vec())
    };
    let files = TlsFiles::new(read, read, |_| Err(io::ErrorKind::NotFound.into()));
    let mut report = TlsReport::default();
    let provider = &TlsPolicy::unrestricted().provider;
    CertificatePair::read(&settings_of(chain_name), &files, provider, &mut report)
        .ok_or_else(|| report.mistakes.first().map(ToString::to_string).unwrap_or_default())
}

pub(super) fn is_stand_in(pair: &CertificatePair) -> bool {
    pair.settings.config_key == KEY && pair.settings.cert == Path::new(STAND_IN)
}

/// The pair that a listener keeps until the CA has issued one: the first of those that it had,
/// unless that belongs to a tenant.
pub(super) fn kept_of(former: &[Arc<CertificatePair>]) -> Option<Arc<CertificatePair>> {
    let pair = former.iter().find(|pair| pair.settings.client_ca.is_none());
    let pair = pair.filter(|pair| !is_stand_in(pair))?;
    if pair.settings.config_key == KEY {
        return Some(Arc::clone(pair));
    }
    Some(Arc::new(CertificatePair { settings: settings_of(CHAIN), ..CertificatePair::clone(pair) }))
}

#[cfg(test)]
#[path = "acme_tests.rs"]
mod tests;

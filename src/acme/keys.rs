//! The secrets of the tier, and how they travel between members.
//!
//! All datagrams are encrypted with the gossip key. The secrets are also sealed to a one-time key of
//! the member that asks (RFC 9180), so that recorded traffic stays closed if that key leaks later.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use rustls::crypto::aws_lc_rs::hpke::DH_KEM_X25519_HKDF_SHA256_AES_128;
use rustls::crypto::hpke::{EncapsulatedSecret, Hpke, HpkePrivateKey, HpkePublicKey};
use rustls::pki_types::PrivatePkcs8KeyDer;
use serde::{Deserialize, Serialize};
use tidegate_runtime::secret::Secret;
use tidegate_tier::acme::dates::CertificateDates;
use tidegate_tls::{AcmeSubject, IssuedCertificate};
use xxhash_rust::xxh3::xxh3_64;

/// A longer chain would not fit into a reply to a member. One of Let's Encrypt has 4 KB.
const CHAIN_BYTES_MAX: usize = 20 * 1024;

const SUITE: &dyn Hpke = DH_KEM_X25519_HKDF_SHA256_AES_128;
const PURPOSE: &[u8] = b"tidegate acme keys 1";

/// The key of a CA account: PKCS#8 in base64. Like the other secrets here, it has no `Debug`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct AccountKey(String);

impl AccountKey {
    pub(super) fn generate() -> Result<Self, instant_acme::Error> {
        let (_, der) = instant_acme::Key::generate_pkcs8()?;
        Ok(Self(BASE64.encode(der.secret_pkcs8_der())))
    }

    pub(super) fn der(&self) -> PrivatePkcs8KeyDer<'static> {
        BASE64.decode(&self.0).unwrap_or_default().into()
    }

    pub(super) fn is_usable(&self) -> bool {
        instant_acme::Key::from_pkcs8_der(self.der()).is_ok()
    }
}

/// A certificate, its key, and the account that has ordered it. Its JSON is a stored format.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TierKeys {
    /// PEM, leaf first.
    pub(super) chain: String,
    /// PEM.
    pub(super) key: String,
    pub(super) account: AccountKey,
}

/// Keys that match their subject.
#[derive(Clone)]
pub(super) struct CheckedKeys {
    pub(super) keys: TierKeys,
    pub(super) certificate: IssuedCertificate,
    pub(super) dates: CertificateDates,
}

impl TierKeys {
    /// The error says what is wrong, without any part of a key.
    pub(super) fn check(self, subject: &AcmeSubject) -> Result<CheckedKeys, String> {
        if self.chain.len() > CHAIN_BYTES_MAX {
            return Err(format!("the chain has more than {CHAIN_BYTES_MAX} bytes"));
        }
        let key = Secret::new(self.key.clone());
        let certificate = IssuedCertificate::parse(subject, &self.chain, &key)?;
        let (not_before, not_after) = certificate.validity();
        let dates = CertificateDates { not_before, not_after, digest: xxh3_64(certificate.der()) };
        Ok(CheckedKeys { keys: self, certificate, dates })
    }

    /// `recipient` is the [`OneTimeKey::public`] of another member. `None`: it is no such key.
    pub(super) fn seal(&self, recipient: &str) -> Option<SealedKeys> {
        let recipient = HpkePublicKey(BASE64.decode(recipient).ok()?);
        let plain = serde_json::to_vec(self).ok()?;
        let (secret, sealed) = SUITE.seal(PURPOSE, &[], &plain, &recipient).ok()?;
        Some(SealedKeys { secret: BASE64.encode(secret.0), sealed: BASE64.encode(sealed) })
    }
}

/// [`TierKeys`] that only the owner of one [`OneTimeKey`] can read.
#[derive(Serialize, Deserialize)]
pub(super) struct SealedKeys {
    secret: String,
    sealed: String,
}

/// The key for the replies to one query.
pub(super) struct OneTimeKey {
    pub(super) public: String,
    private: HpkePrivateKey,
}

impl OneTimeKey {
    /// `None`: there is no randomness.
    pub(super) fn generate() -> Option<Self> {
        let (public, private) = SUITE.generate_key_pair().ok()?;
        Some(Self { public: BASE64.encode(public.0), private })
    }

    pub(super) fn open(&self, keys: &SealedKeys) -> Option<TierKeys> {
        let secret = EncapsulatedSecret(BASE64.decode(&keys.secret).ok()?);
        let sealed = BASE64.decode(&keys.sealed).ok()?;
        let plain = SUITE.open(&secret, PURPOSE, &[], &sealed, &self.private).ok()?;
        serde_json::from_slice(&plain).ok()
    }
}

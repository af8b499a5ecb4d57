//! Signs the handshake of TLS 1.2 with a P-384 or P-521 key for a client that lacks the hash of that
//! curve. Small devices, such as those with Tasmota, have only SHA-256.
//!
//! TLS 1.3 ties the hash to the curve, and rustls does so in both versions. In TLS 1.2, a signature
//! scheme only names the hash (RFC 5246 §7.4.1.4.1), and the curves are among the client's groups.

use aws_lc_rs::digest::{self, SHA256, SHA384, SHA512};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    ECDSA_P384_SHA384_ASN1_SIGNING, ECDSA_P521_SHA512_ASN1_SIGNING, EcdsaKeyPair,
    EcdsaSignatureFormat, EcdsaSigningAlgorithm,
};
use rustls::pki_types::CertificateDer;
use rustls::server::ClientHello;
use rustls::sign::{CertifiedKey, Signer, SigningKey};
use rustls::{Error, NamedGroup, SignatureAlgorithm, SignatureScheme};
use std::sync::Arc;

/// The hashes of ECDSA, the strongest first, with the schemes that stand for them in TLS 1.2.
static HASHES: [(SignatureScheme, &digest::Algorithm); 3] = [
    (SignatureScheme::ECDSA_NISTP521_SHA512, &SHA512),
    (SignatureScheme::ECDSA_NISTP384_SHA384, &SHA384),
    (SignatureScheme::ECDSA_NISTP256_SHA256, &SHA256),
];

/// A certificate whose key signs with any hash that a client of TLS 1.2 offers.
#[derive(Clone, Debug)]
pub(crate) struct OtherHashKey {
    curve: NamedGroup,
    certified: Arc<CertifiedKey>,
}

impl OtherHashKey {
    /// `key` is PKCS#8 or SEC1. `None`: it is neither on P-384 nor on P-521.
    pub(crate) fn new(chain: &[CertificateDer<'static>], key: &[u8]) -> Option<Self> {
        let curves = [
            (NamedGroup::secp384r1, &ECDSA_P384_SHA384_ASN1_SIGNING),
            (NamedGroup::secp521r1, &ECDSA_P521_SHA512_ASN1_SIGNING),
        ];
        curves.into_iter().find_map(|(curve, algorithm)| {
            let key = AnyHashKey(EcdsaKeyPair::from_private_key_der(algorithm, key).ok()?);
            let certified = Arc::new(CertifiedKey::new(chain.to_vec(), Arc::new(key)));
            Some(Self { curve, certified })
        })
    }

    /// The certificate for a client of TLS 1.2. `None`: the client could not verify its signature,
    /// and has to be refused at its hello, so that `legacy_pool` can take it.
    pub(crate) fn for_client(&self, hello: &ClientHello<'_>) -> Option<&Arc<CertifiedKey>> {
        let has_curve = hello.named_groups().is_none_or(|groups| groups.contains(&self.curve));
        let has_hash = HASHES.iter().any(|(scheme, _)| hello.signature_schemes().contains(scheme));
        (has_curve && has_hash).then_some(&self.certified)
    }
}

#[derive(Debug)]
struct AnyHashKey(EcdsaKeyPair);

impl SigningKey for AnyHashKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let (scheme, hash) = HASHES.iter().find(|(scheme, _)| offered.contains(scheme))?;
        let curve = self.0.algorithm().curve();
        let algorithm = EcdsaSigningAlgorithm::get(curve, hash, EcdsaSignatureFormat::ASN1)?;
        Some(Box::new(HashSigner { key: self.0.with_algorithm(algorithm).ok()?, scheme: *scheme }))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

#[derive(Debug)]
struct HashSigner {
    key: EcdsaKeyPair,
    scheme: SignatureScheme,
}

impl Signer for HashSigner {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        match self.key.sign(&SystemRandom::new(), message) {
            Ok(signature) => Ok(signature.as_ref().to_vec()),
            Err(_unspecified) => Err(Error::General("signing failed".into())),
        }
    }

    fn scheme(&self) -> SignatureScheme {
        self.scheme
    }
}

#[cfg(test)]
mod tests {
    use crate::p521::SECP521R1;
    use crate::store::Store;
    use crate::testing::{Ca, MemoryFolder, connect, files_of, pair_with, settings};
    use rcgen::{PKCS_ECDSA_P384_SHA384, PKCS_ECDSA_P521_SHA512, PKCS_RSA_SHA256};
    use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1};
    use rustls::crypto::{CryptoProvider, SupportedKxGroup, aws_lc_rs};
    use rustls::version::{TLS12, TLS13};
    use rustls::{ClientConfig, Error, SignatureScheme, SupportedProtocolVersion};
    use std::sync::Arc;

    /// A client whose only hash is SHA-256.
    fn small_device(
        version: &'static SupportedProtocolVersion,
        curves: &[&'static dyn SupportedKxGroup],
    ) -> Arc<ClientConfig> {
        let mut provider =
            CryptoProvider { kx_groups: curves.to_vec(), ..aws_lc_rs::default_provider() };
        provider.cipher_suites.retain(|suite| suite.version() == version);
        let algorithms = &mut provider.signature_verification_algorithms;
        let with_sha256 = algorithms.mapping.iter().copied().filter(|(scheme, _)| {
            [SignatureScheme::ECDSA_NISTP256_SHA256, SignatureScheme::RSA_PKCS1_SHA256]
                .contains(scheme)
        });
        algorithms.mapping = with_sha256.collect::<Vec<_>>().leak();
        Arc::new(Ca::new("any").client_config("device", version, provider))
    }

    #[test]
    fn a_large_curve_signs_with_sha256_only_in_tls_1_2_and_for_a_device_that_has_the_curve() {
        let curves = [SECP256R1, SECP384R1, SECP521R1];
        for algorithm in [&PKCS_ECDSA_P384_SHA384, &PKCS_ECDSA_P521_SHA512] {
            let folder = MemoryFolder::with(&pair_with(algorithm));
            let server = Store::load("a", &settings(), &folder.files()).unwrap().server_config();
            connect(&small_device(&TLS12, &curves), &server).unwrap();
            // These have to fail at the server, and not at the client, which gets a signature.
            for device in [small_device(&TLS13, &curves), small_device(&TLS12, &[SECP256R1])] {
                let error = connect(&device, &server).unwrap_err();
                let is_refused = matches!(error, Error::PeerIncompatible(_) | Error::General(_));
                assert!(is_refused, "{error:?}");
            }
        }
    }

    #[test]
    fn a_certificate_that_needs_no_other_hash_is_preferred() {
        let rsa = pair_with(&PKCS_RSA_SHA256);
        let mut folder = MemoryFolder::with(&pair_with(&PKCS_ECDSA_P384_SHA384));
        folder.write_pair("rsa", &rsa);
        let mut settings = settings();
        settings.pairs.push(files_of("certificates[0]", "rsa"));
        let store = Store::load("a", &settings, &folder.files()).unwrap();
        let device = small_device(&TLS12, &[SECP256R1, SECP384R1]);
        let mut peers = crate::handshake_pair::HandshakePair::new(&device, &store, |_| None);
        peers.handshake();
        assert_eq!(peers.client.peer_certificates().unwrap()[0], *rsa.cert.der());
    }
}

//! The kind of a key, for messages that name an unsupported one. rustls' provider decides which
//! keys can be used.

use std::fmt;
use std::ops::RangeInclusive;
use x509_parser::asn1_rs::{Any, FromDer as _, Oid, Tag};

/// Sizes that aws-lc supports, in bits.
const RSA_BITS: RangeInclusive<usize> = 2048..=8192;

/// Algorithms and curves by their object identifiers.
const RSA: &str = "1.2.840.113549.1.1.1";
const EC: &str = "1.2.840.10045.2.1";
const CURVES: [(&str, &str); 3] =
    [("1.2.840.10045.3.1.7", "P-256"), ("1.3.132.0.34", "P-384"), ("1.3.132.0.35", "P-521")];
const USABLE: [(&str, &str); 4] = [
    ("1.3.101.112", "Ed25519"),
    ("2.16.840.1.101.3.4.3.17", "ML-DSA-44"),
    ("2.16.840.1.101.3.4.3.18", "ML-DSA-65"),
    ("2.16.840.1.101.3.4.3.19", "ML-DSA-87"),
];
const OTHERS: [(&str, &str); 12] = [
    ("1.2.840.113549.1.1.10", "RSA-PSS"),
    ("1.2.840.10040.4.1", "DSA"),
    ("1.3.101.113", "Ed448"),
    ("1.3.101.110", "X25519"),
    ("1.3.101.111", "X448"),
    ("1.3.132.0.10", "secp256k1"),
    ("1.3.132.0.33", "P-224"),
    ("1.2.840.10045.3.1.1", "P-192"),
    ("1.3.36.3.3.2.8.1.1.7", "brainpoolP256r1"),
    ("1.3.36.3.3.2.8.1.1.11", "brainpoolP384r1"),
    ("1.3.36.3.3.2.8.1.1.13", "brainpoolP512r1"),
    ("1.2.156.10197.1.301", "SM2"),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeyKind {
    /// Bits of the modulus.
    Rsa(usize),
    /// The curve's object identifier.
    Ec(String),
    /// The algorithm's object identifier.
    Other(String),
}

impl KeyKind {
    /// Reads a private key in PKCS#8, PKCS#1 or SEC1. `None`: it is none of them.
    pub(crate) fn of_private(der: &[u8]) -> Option<Self> {
        let (_, key) = Any::from_der(der).ok()?;
        let (rest, version) = Any::from_der(key.data).ok()?;
        let (rest, second) = Any::from_der(rest).ok()?;
        match (version.tag(), second.tag()) {
            // PKCS#8 (RFC 5958 §2): version, algorithm, key.
            (Tag::Integer, Tag::Sequence) => {
                let (_, inner) = Any::from_der(rest).ok()?;
                Self::of_algorithm(second.data, || rsa_bits_of_private(inner.data))
            }
            // PKCS#1 (RFC 8017 A.1.2): version, modulus, and so on.
            (Tag::Integer, Tag::Integer) => Some(Self::Rsa(bits(second.data))),
            // SEC1 (RFC 5915 §3): version, key, [0] curve.
            (Tag::Integer, Tag::OctetString) => {
                let curve = Any::from_der(rest).ok().map(|(_, curve)| curve.data);
                Some(Self::Ec(curve.and_then(oid).unwrap_or_default()))
            }
            _ => None,
        }
    }

    /// Reads a `SubjectPublicKeyInfo`.
    pub(crate) fn of_public(der: &[u8]) -> Option<Self> {
        let (_, key) = Any::from_der(der).ok()?;
        let (rest, algorithm) = Any::from_der(key.data).ok()?;
        let modulus_bits = || {
            let (_, key) = Any::from_der(rest).ok()?;
            // A BIT STRING begins with the number of unused bits. RSAPublicKey (RFC 8017 A.1.1):
            // modulus, exponent.
            let (_, rsa) = Any::from_der(key.data.get(1..)?).ok()?;
            let (_, modulus) = Any::from_der(rsa.data).ok()?;
            Some(bits(modulus.data))
        };
        Self::of_algorithm(algorithm.data, modulus_bits)
    }

    /// `AlgorithmIdentifier` (RFC 5280 §4.1.1.2): the algorithm, and for elliptic curves which one.
    fn of_algorithm(data: &[u8], rsa_bits: impl FnOnce() -> Option<usize>) -> Option<Self> {
        let (rest, _) = Any::from_der(data).ok()?;
        match oid(data)?.as_str() {
            RSA => Some(Self::Rsa(rsa_bits()?)),
            EC => Some(Self::Ec(oid(rest).unwrap_or_default())),
            other => Some(Self::Other(other.to_owned())),
        }
    }

    /// Whether keys of this kind are supported. Unknown kinds are left to the provider.
    pub(crate) fn is_usable(&self) -> bool {
        let is_named =
            |names: &[(&str, &str)], id: &str| names.iter().any(|(known, _)| *known == id);
        match self {
            Self::Rsa(bits) => RSA_BITS.contains(bits),
            Self::Ec(curve) => is_named(&CURVES, curve),
            Self::Other(algorithm) => !is_named(&OTHERS, algorithm),
        }
    }

    pub(crate) fn unusable_reason(&self) -> String {
        match self {
            Self::Rsa(bits) if bits < RSA_BITS.start() => {
                format!("too weak: {self}, below {}", RSA_BITS.start())
            }
            Self::Rsa(bits) if bits > RSA_BITS.end() => {
                format!("too large: {self}, above {}", RSA_BITS.end())
            }
            _ => format!("a kind of key that is not supported ({self})"),
        }
    }
}

impl fmt::Display for KeyKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |id: &String| {
            let mut all = CURVES.iter().chain(&USABLE).chain(&OTHERS);
            all.find(|(known, _)| known == id)
                .map_or_else(|| id.clone(), |(_, name)| (*name).to_owned())
        };
        match self {
            Self::Rsa(bits) => write!(f, "RSA of {bits} bits"),
            Self::Ec(curve) if curve.is_empty() => f.write_str("EC without a named curve"),
            Self::Ec(curve) => write!(f, "EC on {}", name(curve)),
            Self::Other(algorithm) => f.write_str(&name(algorithm)),
        }
    }
}

/// The object identifier at the beginning, in dotted notation.
fn oid(data: &[u8]) -> Option<String> {
    let (_, oid) = Oid::from_der(data).ok()?;
    Some(oid.to_id_string())
}

fn rsa_bits_of_private(pkcs1: &[u8]) -> Option<usize> {
    let (_, key) = Any::from_der(pkcs1).ok()?;
    let (rest, _version) = Any::from_der(key.data).ok()?;
    let (_, modulus) = Any::from_der(rest).ok()?;
    Some(bits(modulus.data))
}

/// Bits of an unsigned number without its leading zeros.
fn bits(number: &[u8]) -> usize {
    let zeros = number.iter().take_while(|byte| **byte == 0).count();
    let rest = &number[zeros..];
    let first = rest.first().map_or(0, |byte| byte.leading_zeros() as usize);
    rest.len() * 8 - first
}

#[cfg(test)]
mod tests {
    use crate::files::key_kind::*;
    use proptest::prelude::*;
    use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PKCS_ED25519};

    #[test]
    fn both_halves_of_a_key_are_of_one_kind() {
        for (algorithm, expected) in [
            (&PKCS_ECDSA_P256_SHA256, "EC on P-256"),
            (&PKCS_ECDSA_P384_SHA384, "EC on P-384"),
            (&PKCS_ED25519, "Ed25519"),
        ] {
            let key = KeyPair::generate_for(algorithm).unwrap();
            let private = KeyKind::of_private(&key.serialize_der()).unwrap();
            let public =
                KeyKind::of_public(&rcgen::PublicKeyData::subject_public_key_info(&key)).unwrap();
            assert_eq!((private.to_string().as_str(), &private), (expected, &public));
            assert!(private.is_usable());
        }
    }

    #[test]
    fn a_key_of_ml_dsa_is_named_and_the_provider_signs_with_it() {
        use aws_lc_rs::signature::{
            ML_DSA_44_SIGNING, ML_DSA_65_SIGNING, ML_DSA_87_SIGNING, PqdsaKeyPair,
        };
        for (algorithm, expected) in [
            (&ML_DSA_44_SIGNING, "ML-DSA-44"),
            (&ML_DSA_65_SIGNING, "ML-DSA-65"),
            (&ML_DSA_87_SIGNING, "ML-DSA-87"),
        ] {
            let key = PqdsaKeyPair::generate(algorithm).unwrap().to_pkcs8v1().unwrap();
            let private = KeyKind::of_private(key.as_ref()).unwrap();
            let provider = rustls::crypto::aws_lc_rs::default_provider().key_provider;
            let signing = provider.load_private_key(key.as_ref().to_vec().try_into().unwrap());
            let public = KeyKind::of_public(&signing.unwrap().public_key().unwrap()).unwrap();
            assert_eq!((private.to_string().as_str(), &private), (expected, &public));
        }
    }

    #[test]
    fn an_unusable_kind_has_a_reason() {
        let other = |id: &str| KeyKind::Other(id.to_owned());
        for (kind, expected) in [
            (KeyKind::Rsa(1024), "too weak: RSA of 1024 bits, below 2048"),
            (KeyKind::Rsa(16384), "too large: RSA of 16384 bits, above 8192"),
            (
                KeyKind::Ec("1.3.132.0.10".into()),
                "a kind of key that is not supported (EC on secp256k1)",
            ),
            (KeyKind::Ec("1.2.3".into()), "a kind of key that is not supported (EC on 1.2.3)"),
            (
                KeyKind::Ec(String::new()),
                "a kind of key that is not supported (EC without a named curve)",
            ),
            (other("1.2.840.113549.1.1.10"), "a kind of key that is not supported (RSA-PSS)"),
        ] {
            assert!(!kind.is_usable(), "{kind}");
            assert_eq!(kind.unusable_reason(), expected);
        }
        // The provider decides on unknown kinds.
        assert!(KeyKind::Rsa(2048).is_usable() && other("1.2.3").is_usable());
    }

    proptest! {
        #[test]
        fn any_bytes_have_a_kind_or_none(bytes: Vec<u8>) {
            KeyKind::of_private(&bytes);
            KeyKind::of_public(&bytes);
        }
    }
}

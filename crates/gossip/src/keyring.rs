//! The keys of a cluster: the first one seals, all of them open.
//!
//! To rotate keys, reload all members after each step: add the new key at the end, move it to the
//! front, remove the old one.

use arc_swap::ArcSwap;
use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chacha20::cipher::consts::U10;
use std::sync::Arc;
use tidegate_runtime::secret::Secret;

/// Bytes of a key.
pub const KEY_BYTES: usize = 32;

/// Maximum number of keys: every datagram with an unknown key costs one comparison per key.
pub const KEYS_MAX: usize = 16;

/// The nonce with which a key encrypts its own id. No datagram has it, because theirs begin with a
/// random session.
const KEY_ID_NONCE: &[u8; 24] = b"tidegate key id, fixed 1";

/// What is wrong with a list of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// No key at all.
    #[error("there is no key")]
    Empty,
    /// More than [`KEYS_MAX`].
    #[error("there are more than {KEYS_MAX} keys")]
    TooMany,
    /// Neither base64 nor 32 bytes.
    #[error("key {line} is not base64 of {KEY_BYTES} bytes")]
    Malformed {
        /// Position in the list, from 1.
        line: usize,
    },
    /// Two keys have the same id, most likely because they are the same key.
    #[error("key {line} is in the list twice")]
    Duplicate {
        /// Position of the second one, from 1.
        line: usize,
    },
    /// The system provides no randomness.
    #[error("cannot get random bytes from the system")]
    NoRandomness,
}

/// The id of a key in the clear header. It shows which key to use, and nothing about the key.
pub(super) type KeyId = [u8; 4];

/// A new key as base64, one line of a keys file.
///
/// # Errors
/// [`KeyError::NoRandomness`].
pub fn generate_key() -> Result<Secret, KeyError> {
    let mut bytes = [0u8; KEY_BYTES];
    getrandom::fill(&mut bytes).map_err(|_| KeyError::NoRandomness)?;
    Ok(Secret::new(STANDARD.encode(bytes)))
}

/// The keys in the text of a keys file, unchecked, each with the number of its line.
pub fn key_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = tidegate_runtime::encoding::lines(text);
    let keys = lines.map(|line| line.split('#').next().unwrap_or_default().trim());
    (1..).zip(keys).filter(|(_, key)| !key.is_empty())
}

struct NamedKey {
    id: KeyId,
    cipher: Cipher,
}

impl NamedKey {
    fn parse(line: usize, secret: &Secret) -> Result<Self, KeyError> {
        let bytes =
            STANDARD.decode(secret.expose().trim()).map_err(|_| KeyError::Malformed { line })?;
        let bytes: [u8; KEY_BYTES] = bytes.try_into().map_err(|_| KeyError::Malformed { line })?;
        let cipher = Cipher(bytes);
        let mut id = KeyId::default();
        cipher.seal(KEY_ID_NONCE, b"", &mut id).ok_or(KeyError::Malformed { line })?;
        Ok(Self { id, cipher })
    }
}

/// The keys, replaced as a whole at a reload.
pub(super) struct Keyring {
    keys: ArcSwap<Vec<NamedKey>>,
}

impl Keyring {
    pub(super) fn new(secrets: &[Secret]) -> Result<Self, KeyError> {
        Ok(Self { keys: ArcSwap::from_pointee(parse(secrets)?) })
    }

    /// Uses new keys from the next datagram on. On an error the old ones stay.
    pub(super) fn replace(&self, secrets: &[Secret]) -> Result<(), KeyError> {
        self.keys.store(Arc::new(parse(secrets)?));
        Ok(())
    }

    pub(super) fn sealing<T>(&self, seal: impl FnOnce(KeyId, &Cipher) -> T) -> Option<T> {
        let keys = self.keys.load();
        let key = keys.first()?;
        Some(seal(key.id, &key.cipher))
    }

    pub(super) fn knows(&self, id: KeyId) -> bool {
        self.keys.load().iter().any(|key| key.id == id)
    }

    /// Opens in place. `false` if the key is unknown, or the bytes were not sealed with it.
    pub(super) fn open(
        &self,
        id: KeyId,
        nonce: &[u8; 24],
        aad: &[u8],
        body: &mut [u8],
        tag: &[u8; 16],
    ) -> bool {
        let keys = self.keys.load();
        keys.iter()
            .find(|key| key.id == id)
            .is_some_and(|key| key.cipher.open(nonce, aad, body, tag))
    }
}

/// XChaCha20-Poly1305 (draft-irtf-cfrg-xchacha-03, section 2): ChaCha20-Poly1305 with a key that is
/// derived from the first 16 bytes of the nonce. aws-lc-rs lacks that step. The crate that has it
/// all takes several times as long for a short datagram.
pub(super) struct Cipher([u8; KEY_BYTES]);

impl Cipher {
    /// Encrypts in place and returns the tag; `None` only for bodies beyond 256 GB.
    pub(super) fn seal(&self, nonce: &[u8; 24], aad: &[u8], body: &mut [u8]) -> Option<[u8; 16]> {
        let (key, nonce) = self.derive(nonce)?;
        let tag = key.seal_in_place_separate_tag(nonce, Aad::from(aad), body).ok()?;
        tag.as_ref().try_into().ok()
    }

    /// Leaves `body` as it is if it is not authentic.
    fn open(&self, nonce: &[u8; 24], aad: &[u8], body: &mut [u8], tag: &[u8; 16]) -> bool {
        let Some((key, nonce)) = self.derive(nonce) else {
            return false;
        };
        let mut sealed = [body, &tag[..]].concat();
        let opened = key.open_in_place(nonce, Aad::from(aad), &mut sealed);
        opened.map(|plain| body.copy_from_slice(plain)).is_ok()
    }

    fn derive(&self, nonce: &[u8; 24]) -> Option<(LessSafeKey, Nonce)> {
        let (first, last) = nonce.split_first_chunk::<16>()?;
        // Ten double rounds.
        let key = chacha20::hchacha::<U10>(&self.0.into(), first.into());
        let key = UnboundKey::new(&CHACHA20_POLY1305, &key).ok()?;
        let mut short = [0; 12];
        short[4..].copy_from_slice(last);
        Some((LessSafeKey::new(key), Nonce::assume_unique_for_key(short)))
    }
}

fn parse(secrets: &[Secret]) -> Result<Vec<NamedKey>, KeyError> {
    if secrets.is_empty() {
        return Err(KeyError::Empty);
    }
    if secrets.len() > KEYS_MAX {
        return Err(KeyError::TooMany);
    }
    let mut keys: Vec<NamedKey> = Vec::with_capacity(secrets.len());
    for (index, secret) in secrets.iter().enumerate() {
        let key = NamedKey::parse(index + 1, secret)?;
        if keys.iter().any(|known| known.id == key.id) {
            return Err(KeyError::Duplicate { line: index + 1 });
        }
        keys.push(key);
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(byte: u8) -> Secret {
        Secret::new(STANDARD.encode([byte; KEY_BYTES]))
    }

    proptest::proptest! {
        #[test]
        fn the_cipher_is_xchacha20_poly1305(
            key: [u8; KEY_BYTES],
            nonce: [u8; 24],
            aad: Vec<u8>,
            plain in proptest::collection::vec(0_u8.., 0..2000),
            flipped in 0..128_usize,
        ) {
            use chacha20poly1305::aead::{AeadInPlace as _, KeyInit as _};
            let reference = chacha20poly1305::XChaCha20Poly1305::new(&key.into());
            let mut expected = plain.clone();
            let tag = reference.encrypt_in_place_detached(&nonce.into(), &aad, &mut expected).unwrap().into();
            let mut body = plain.clone();
            assert_eq!(Cipher(key).seal(&nonce, &aad, &mut body), Some(tag));
            assert_eq!(body, expected);
            let mut wrong = tag;
            wrong[flipped / 8] ^= 1 << (flipped % 8);
            assert!(!Cipher(key).open(&nonce, &aad, &mut body, &wrong));
            assert!(Cipher(key).open(&nonce, &aad, &mut body, &tag));
            assert_eq!(body, plain);
        }
    }

    #[test]
    fn a_list_of_keys_is_checked_as_a_whole() {
        let parsed = |secrets: &[Secret]| Keyring::new(secrets).map(|_| ());
        assert_eq!(parsed(&[]), Err(KeyError::Empty));
        assert_eq!(parsed(&[key(1), key(2)]), Ok(()));
        assert_eq!(
            parsed(&[key(1), Secret::new("c2hvcnQ=".into())]),
            Err(KeyError::Malformed { line: 2 })
        );
        assert_eq!(
            parsed(&[Secret::new("not base64!".into())]),
            Err(KeyError::Malformed { line: 1 })
        );
        assert_eq!(parsed(&[key(1), key(2), key(1)]), Err(KeyError::Duplicate { line: 3 }));
        assert_eq!(parsed(&vec![key(1); KEYS_MAX + 1]), Err(KeyError::TooMany));
    }

    #[test]
    fn generated_keys_are_good_and_differ() {
        let (one, other) = (generate_key().unwrap(), generate_key().unwrap());
        assert_ne!(one, other);
        assert!(Keyring::new(&[one, other]).is_ok());
    }

    #[test]
    fn a_bad_list_leaves_the_old_keys() {
        let ring = Keyring::new(&[key(1)]).unwrap();
        let id = ring.sealing(|id, _| id).unwrap();
        assert_eq!(ring.replace(&[]), Err(KeyError::Empty));
        assert!(ring.knows(id));
        ring.replace(&[key(2)]).unwrap();
        assert!(!ring.knows(id));
    }

    #[test]
    fn the_first_key_seals_and_every_key_opens() {
        let writer = Keyring::new(&[key(2)]).unwrap();
        let reader = Keyring::new(&[key(1), key(2)]).unwrap();
        let other_ring = Keyring::new(&[key(3)]).unwrap();
        let mut body = *b"hello";
        let nonce = [9; 24];
        let (id, tag) =
            writer.sealing(|id, key| (id, key.seal(&nonce, b"aad", &mut body).unwrap())).unwrap();
        assert_ne!(&body, b"hello");
        assert!(!other_ring.open(id, &nonce, b"aad", &mut body.clone(), &tag));
        assert!(!reader.open(id, &nonce, b"AAD", &mut body.clone(), &tag));
        assert!(reader.open(id, &nonce, b"aad", &mut body, &tag));
        assert_eq!(&body, b"hello");
    }
}

//! The key that signed a list of revoked certificates. It may be unknown until a client sends the CA's certificate.
//!
//! Key identifiers do not matter: the same key may have several, and many lists have none. A signature fits only one key.

use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::OnceLock;

/// Most keys that are remembered as not being the signer. They belong to intermediates that a client CA has signed, so a client without a
/// certificate cannot fill the set. A key beyond the limit costs a verification of the whole list in each handshake.
const OTHERS_MAX: usize = 1000;

/// The signer of one list. Keys are `SubjectPublicKeyInfo`s.
#[derive(Debug)]
pub(crate) struct ListSigner {
    key: OnceLock<Vec<u8>>,
    /// The whole list, if the signer was unknown when it was read.
    list: Vec<u8>,
    /// Keys that did not sign it.
    others: Mutex<BTreeSet<Vec<u8>>>,
}

impl ListSigner {
    pub(crate) fn known(key: &[u8]) -> Self {
        Self { key: key.to_vec().into(), ..Self::unknown(Vec::new()) }
    }

    pub(crate) fn unknown(list: Vec<u8>) -> Self {
        Self { key: OnceLock::new(), list, others: Mutex::default() }
    }

    pub(crate) fn get(&self) -> Option<&[u8]> {
        self.key.get().map(Vec::as_slice)
    }

    /// Whether `key` is the signer. `has_signed` verifies the whole list with it, and runs once per key.
    pub(crate) fn is(&self, key: &[u8], has_signed: impl FnOnce(&[u8]) -> bool) -> bool {
        if let Some(known) = self.get() {
            return known == key;
        }
        let others = || self.others.lock();
        if others().contains(key) {
            return false;
        }
        // Without the lock, because other workers have handshakes, too.
        if has_signed(&self.list) {
            self.key.get_or_init(|| key.to_vec());
            return true;
        }
        let mut others = others();
        if others.len() < OTHERS_MAX {
            others.insert(key.to_vec());
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use crate::clients::list_signer::*;

    #[test]
    fn a_list_is_verified_once_with_each_key() {
        let signer = ListSigner::unknown(b"list".to_vec());
        let mut verified_keys = Vec::new();
        for key in [b"a", b"b", b"a", b"c", b"b", b"c", b"a"] {
            let is_signer = signer.is(key, |list| {
                assert_eq!(list, b"list");
                verified_keys.push(key);
                key == b"c"
            });
            assert_eq!(is_signer, key == b"c");
        }
        assert_eq!(verified_keys, [b"a", b"b", b"c"]);
        assert_eq!(signer.get(), Some(&b"c"[..]));
    }
}

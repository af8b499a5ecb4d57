//! Remembers which keys have signed a list of revoked certificates, because each verification
//! hashes the whole list.

use parking_lot::Mutex;
use std::collections::BTreeMap;

/// Most keys that are remembered as not being the signer. They belong to intermediates that a
/// client CA has signed, so a client without a certificate cannot fill the table. A key beyond the
/// limit costs a verification of the whole list in each handshake.
const OTHERS_MAX: usize = 1000;

/// The results for one list, by `SubjectPublicKeyInfo`.
#[derive(Debug, Default)]
pub(crate) struct SignatureChecks(Mutex<BTreeMap<Vec<u8>, bool>>);

impl SignatureChecks {
    /// Whether `key` has signed the list. `verify` finds that out, and runs once per key.
    pub(crate) fn is_signer(&self, key: &[u8], verify: impl FnOnce() -> bool) -> bool {
        if let Some(known) = self.0.lock().get(key) {
            return *known;
        }
        // Without the lock, because other workers have handshakes, too.
        let is_signer = verify();
        let mut results = self.0.lock();
        if is_signer || results.len() < OTHERS_MAX {
            results.insert(key.to_vec(), is_signer);
        }
        is_signer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_verified_once_with_each_key() {
        let checks = SignatureChecks::default();
        let mut verified_keys = Vec::new();
        for key in [b"a", b"b", b"a", b"c", b"b", b"c", b"a"] {
            let is_signer = checks.is_signer(key, || {
                verified_keys.push(key);
                key == b"c"
            });
            assert_eq!(is_signer, key == b"c");
        }
        assert_eq!(verified_keys, [b"a", b"b", b"c"]);
    }
}

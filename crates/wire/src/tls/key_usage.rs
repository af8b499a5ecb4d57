//! How much a TLS key has encrypted, and when it has to be replaced.
//!
//! AES-GCM keeps its safety margin for 2^24.5 records of full size (RFC 8446 §5.5). rustls counts
//! records, whatever their size, and allows 2^24. But most MQTT messages are small and get a record
//! each, so 1000 messages a second would use a key up in under five hours. The margin depends on
//! the cipher's blocks, so rustls' limit is lifted, and `KeyUsage` counts in its place.

use parking_lot::Mutex;
use rustls::crypto::CryptoProvider;
use rustls::{
    CipherSuite, CipherSuiteCommon, SupportedCipherSuite, Tls12CipherSuite, Tls13CipherSuite,
};

/// What a key may still encrypt after its limit, so that a connection with TLS 1.2 can close in
/// order. That takes a few seconds.
const RESERVE_BYTES: u64 = 1 << 32;

/// The limit of a key. With the reserve, that is 256 GiB, as in 2^24 records of full size.
pub const KEY_BYTES_MAX: u64 = (1 << 38) - RESERVE_BYTES;

/// What a connection has encrypted with its current key.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyUsage {
    /// At least 16 bytes for each block of the cipher.
    bytes: u64,
    pub(super) bytes_max: u64,
}

/// What has to happen before a key that has reached its limit encrypts more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyLimitAction {
    /// Nothing: the cipher has no limit that a connection could reach.
    None,
    /// TLS 1.3 sends a `KeyUpdate`.
    Update,
    /// TLS 1.2 cannot change its key, so the connection has to close soon.
    Close,
    /// The connection has not closed, and the reserve is used up.
    Refuse,
}

impl Default for KeyUsage {
    fn default() -> Self {
        Self { bytes: 0, bytes_max: KEY_BYTES_MAX }
    }
}

impl KeyUsage {
    /// Counts `plain` bytes that have become records of `sealed` bytes.
    ///
    /// A record costs up to 32 bytes more than its data: a block for its tag, and the rest of its
    /// last block. On the wire it is at least 22 bytes longer. So one and a half times that
    /// overhead covers the cost, and the records need not be counted.
    pub(super) const fn record(&mut self, plain: usize, sealed: usize) {
        self.bytes += (sealed + (sealed - plain) / 2) as u64;
    }

    pub(super) const fn is_at_limit(&self) -> bool {
        self.bytes >= self.bytes_max
    }

    /// Decides for a key at its limit. The count starts again unless the connection has to close.
    #[cold]
    pub(super) fn renew(&mut self, suite: Option<CipherSuite>, is_tls13: bool) -> KeyLimitAction {
        let action = match suite {
            Some(
                CipherSuite::TLS13_CHACHA20_POLY1305_SHA256
                | CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256
                | CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
            ) => KeyLimitAction::None,
            _ if is_tls13 => KeyLimitAction::Update,
            _ if self.bytes - self.bytes_max < RESERVE_BYTES => return KeyLimitAction::Close,
            _ => return KeyLimitAction::Refuse,
        };
        self.bytes = 0;
        action
    }
}

/// Lifts rustls' limit of records from all suites, for connections that
/// [`TlsState`](super::state::TlsState) runs.
pub fn without_record_limit(mut provider: CryptoProvider) -> CryptoProvider {
    /// rustls requires `'static` suites, so each is created only once in a process.
    static SUITES: Mutex<Vec<SupportedCipherSuite>> = Mutex::new(Vec::new());
    let mut known = SUITES.lock();
    for suite in &mut provider.cipher_suites {
        if let Some(unlimited) = known.iter().find(|other| other.suite() == suite.suite()) {
            *suite = *unlimited;
        } else {
            *suite = leak_changed(*suite, |common| CipherSuiteCommon {
                confidentiality_limit: u64::MAX,
                ..*common
            });
            known.push(*suite);
        }
    }
    provider
}

/// A copy of a suite with another common part. It is never freed.
pub(super) fn leak_changed(
    suite: SupportedCipherSuite,
    change: impl FnOnce(&CipherSuiteCommon) -> CipherSuiteCommon,
) -> SupportedCipherSuite {
    match suite {
        SupportedCipherSuite::Tls12(suite) => {
            let changed = Tls12CipherSuite { common: change(&suite.common), ..*suite };
            SupportedCipherSuite::Tls12(Box::leak(Box::new(changed)))
        }
        SupportedCipherSuite::Tls13(suite) => {
            let changed = Tls13CipherSuite { common: change(&suite.common), ..*suite };
            SupportedCipherSuite::Tls13(Box::leak(Box::new(changed)))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_counts_for_all_its_blocks_and_little_more() {
        // TLS 1.3 encrypts the content type, too.
        for (overhead, extra) in [(22, 1), (29, 0)] {
            for plain in 1..=16_384_usize {
                let mut usage = KeyUsage::default();
                usage.record(plain, plain + overhead);
                let cost = 16 * ((plain + extra).div_ceil(16) as u64 + 1);
                assert!((cost..cost + 32).contains(&usage.bytes), "{plain}: {usage:?}");
            }
        }
    }

    #[test]
    fn the_action_at_the_limit_depends_on_cipher_and_version() {
        use CipherSuite::{
            TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 as TLS12_AES,
            TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256 as TLS12_CHACHA,
        };
        for (suite, is_tls13, bytes, expected, stays_at_limit) in [
            (
                CipherSuite::TLS13_AES_256_GCM_SHA384,
                true,
                KEY_BYTES_MAX,
                KeyLimitAction::Update,
                false,
            ),
            (
                CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
                true,
                1 << 38,
                KeyLimitAction::None,
                false,
            ),
            (TLS12_CHACHA, false, KEY_BYTES_MAX, KeyLimitAction::None, false),
            (TLS12_AES, false, KEY_BYTES_MAX, KeyLimitAction::Close, true),
            (TLS12_AES, false, 1 << 38, KeyLimitAction::Refuse, true),
        ] {
            let mut usage = KeyUsage { bytes, ..KeyUsage::default() };
            assert_eq!(usage.renew(Some(suite), is_tls13), expected, "{suite:?}");
            assert_eq!(usage.is_at_limit(), stays_at_limit, "{suite:?}");
        }
    }
}

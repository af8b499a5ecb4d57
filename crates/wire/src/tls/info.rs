//! The result of a TLS handshake, with the names that the PROXY protocol uses.

use super::common_name::{common_name, has_common_name};
use rustls::{CipherSuite, CommonState, NamedGroup, ProtocolVersion};

/// Properties of a TLS connection for the PROXY header and the access log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFacts {
    /// "TLSv1.2" or "TLSv1.3", as in the PROXY protocol specification.
    pub version: &'static str,
    /// The OpenSSL name of the cipher suite, as in the example of the PROXY protocol
    /// specification.
    pub cipher: &'static str,
    /// The key exchange group, named as in `tidegate_tls::GROUPS`. Empty for a resumed TLS 1.2
    /// session, which has none.
    pub group: &'static str,
    /// The negotiated ALPN protocol.
    pub alpn: Option<Box<[u8]>>,
    /// The server name (SNI) that the client requested.
    pub server_name: Option<Box<str>>,
    /// Whether the client sent a certificate. rustls has verified it, otherwise the handshake
    /// would have failed.
    pub client_certificate: bool,
    /// The common name in the subject of that certificate.
    pub client_common_name: Option<Box<str>>,
    /// That certificate has a common name that is empty, no text, or has control characters.
    pub has_unusable_common_name: bool,
    /// Whether the handshake resumed an earlier session.
    pub resumed: bool,
}

impl TlsFacts {
    /// Reads the facts from a connection whose handshake is complete.
    pub fn read(state: &CommonState, server_name: Option<Box<str>>) -> Self {
        let leaf = state.peer_certificates().and_then(<[_]>::first);
        let client_common_name = leaf.and_then(|der| common_name(der));
        Self {
            version: match state.protocol_version() {
                Some(ProtocolVersion::TLSv1_2) => "TLSv1.2",
                _ => "TLSv1.3",
            },
            cipher: state.negotiated_cipher_suite().map_or("", |suite| openssl_name(suite.suite())),
            group: state
                .negotiated_key_exchange_group()
                .map_or("", |group| group_name(group.name())),
            alpn: state.alpn_protocol().map(Box::from),
            server_name,
            client_certificate: leaf.is_some(),
            has_unusable_common_name: client_common_name.is_none()
                && leaf.is_some_and(|der| has_common_name(der)),
            client_common_name,
            resumed: state.handshake_kind() == Some(rustls::HandshakeKind::Resumed),
        }
    }
}

const fn group_name(group: NamedGroup) -> &'static str {
    match group {
        NamedGroup::X25519 => "X25519",
        NamedGroup::secp256r1 => "P-256",
        NamedGroup::secp384r1 => "P-384",
        NamedGroup::secp521r1 => "P-521",
        NamedGroup::X25519MLKEM768 => "X25519MLKEM768",
        _ => "other",
    }
}

/// Covers the nine suites of rustls' aws-lc-rs provider.
pub const fn openssl_name(suite: CipherSuite) -> &'static str {
    match suite {
        CipherSuite::TLS13_AES_256_GCM_SHA384 => "TLS_AES_256_GCM_SHA384",
        CipherSuite::TLS13_AES_128_GCM_SHA256 => "TLS_AES_128_GCM_SHA256",
        CipherSuite::TLS13_CHACHA20_POLY1305_SHA256 => "TLS_CHACHA20_POLY1305_SHA256",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384 => "ECDHE-ECDSA-AES256-GCM-SHA384",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256 => "ECDHE-ECDSA-AES128-GCM-SHA256",
        CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256 => {
            "ECDHE-ECDSA-CHACHA20-POLY1305"
        }
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384 => "ECDHE-RSA-AES256-GCM-SHA384",
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 => "ECDHE-RSA-AES128-GCM-SHA256",
        CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256 => "ECDHE-RSA-CHACHA20-POLY1305",
        _ => "unknown",
    }
}

//! Explains why a client is refused, where the TLS library only has the name of a variant or a
//! misleading reason.

use super::clients::path::PathRefusal;
use rustls::{AlertDescription, CertificateError, Error, PeerIncompatible};
use tidegate_wire::client_hello::ClientHello;
use tidegate_wire::tls::state::TlsError;

const UNSUPPORTED_SIGNATURE: &str = "a certificate of the client is signed in an unsupported way, such as with SHA-1 or SHA-224, with a key other than RSA, P-256, \
     P-384, P-521, Ed25519 or ML-DSA, or with RSA-PSS and a salt that is not as long as the hash; sign it again, or let the brokers verify it with tls = \"passthrough\"";

/// The remedy for a client whose version, cipher suites, groups or signatures are not supported.
pub const LEGACY_ADVICE: &str = "tls.legacy_pool passes such clients through to the brokers";

const NAMES_MAX: usize = 4;

/// `None`: the error is clear enough. `hello` is the client's first message.
pub fn describe(error: &TlsError, hello: Option<&ClientHello>) -> Option<String> {
    let TlsError::Tls(error) = error else {
        return None;
    };
    match error {
        _ if hello.is_some_and(|hello| hello.is_ssl2_format) => {
            Some(format!("the client's hello has the format of SSL 2.0; {LEGACY_ADVICE}"))
        }
        Error::InvalidCertificate(CertificateError::Other(other))
            if other.0.is::<PathRefusal>() =>
        {
            Some(other.to_string())
        }
        Error::InvalidCertificate(error) => describe_certificate(error).map(str::to_owned),
        Error::AlertReceived(alert) => describe_alert(*alert).map(str::to_owned),
        Error::NoApplicationProtocol => {
            let names = hello.into_iter().flat_map(ClientHello::protocols);
            let names = names.take(NAMES_MAX).map(String::from_utf8_lossy);
            let names: Vec<_> = names.map(|name| format!("{name:?}")).collect();
            let names = names.join(", ");
            Some(format!(
                "the client asks for {names} by ALPN, which is not in tls.alpn; add it there, or remove that key to serve all"
            ))
        }
        // Without a suite that needs them, most clients send no groups or signature algorithms, and
        // rustls reports that first.
        Error::PeerIncompatible(_) if hello.is_some_and(|hello| hello.supported_suites == 0) => {
            Some(format!(
                "the client offers no cipher suite that is supported: TLS 1.3, or TLS 1.2 with ECDHE and an AEAD cipher; {LEGACY_ADVICE}"
            ))
        }
        Error::PeerIncompatible(PeerIncompatible::NoCipherSuitesInCommon) => Some(format!(
            "the client offers no cipher suite that tls.ciphers and the certificate's key allow; if it needs RSA, add such a certificate, or else {LEGACY_ADVICE}"
        )),
        Error::PeerIncompatible(PeerIncompatible::NoKxGroupsInCommon) => {
            Some(if hello.is_some_and(|hello| hello.groups.iter().next().is_some()) {
                "the client offers no group for the key exchange that tls.groups allows".to_owned()
            } else {
                format!(
                    "the client offers none of the groups X25519, P-256, P-384 and P-521 for the key exchange; {LEGACY_ADVICE}"
                )
            })
        }
        Error::PeerIncompatible(
            PeerIncompatible::NoSignatureSchemesInCommon
            | PeerIncompatible::SignatureAlgorithmsExtensionRequired,
        ) => Some(no_common_signature()),
        // rustls has no variant for this.
        Error::General(text) if text == "incompatible signing key" => Some(no_common_signature()),
        _ => None,
    }
}

fn describe_certificate(error: &CertificateError) -> Option<&'static str> {
    Some(match error {
        CertificateError::UnknownIssuer => {
            "no CA in tls.client_ca has signed the client's certificate, or the client omits an intermediate"
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "a certificate of the client has expired; renew it"
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "a certificate of the client is not valid yet; check the clocks of its CA and of this host"
        }
        CertificateError::Revoked => "a certificate of the client is revoked",
        CertificateError::BadSignature => {
            "a signature of the client or in its chain is invalid, or was made with an unsupported key, such as RSA with fewer than 2048 bits"
        }
        CertificateError::BadEncoding => {
            "a certificate of the client is malformed, or has a date before 1970; sign it again"
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            UNSUPPORTED_SIGNATURE
        }
        CertificateError::Other(other) => return describe_path(other.0.downcast_ref()?),
        _ => return None,
    })
}

/// Explains the errors of path validation that arrive wrapped in [`CertificateError::Other`].
const fn describe_path(error: &webpki::Error) -> Option<&'static str> {
    Some(match error {
        webpki::Error::CaUsedAsEndEntity => {
            "the client's certificate is a CA certificate (basicConstraints CA:TRUE); sign one without that"
        }
        webpki::Error::UnsupportedCertVersion => {
            "a certificate of the client is X.509 v2, or an intermediate is v1, so that nothing says that it is a CA; sign it with extensions"
        }
        webpki::Error::UnsupportedCriticalExtension => {
            "a certificate of the client has a critical extension that is unknown, or that does not allow its use by a TLS client; \
             sign one without it, or let the brokers verify it with tls = \"passthrough\""
        }
        webpki::Error::EndEntityUsedAsCa => {
            "an intermediate of the client may not sign, because it has no basicConstraints with CA:TRUE"
        }
        webpki::Error::InvalidCrlSignatureForPublicKey => {
            "the CRL of the intermediate that signed the client's certificate is damaged, or another CA signed it"
        }
        webpki::Error::UnsupportedSignatureAlgorithmContext(_)
        | webpki::Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            UNSUPPORTED_SIGNATURE
        }
        _ => return None,
    })
}

/// Why a client has given up. The names in parentheses are those of RFC 8446 §6.
const fn describe_alert(alert: AlertDescription) -> Option<&'static str> {
    Some(match alert {
        AlertDescription::UnknownCA => {
            "the client does not trust the CA of the listener's certificate (unknown_ca); give it that CA, or add the missing intermediates to the chain in tls.cert"
        }
        // libmosquitto sends this when its own check of the name fails.
        AlertDescription::InternalError | AlertDescription::HandshakeFailure => {
            "the client has aborted the handshake (internal_error or handshake_failure); check the names and intermediates of the listener's certificate, and the client's log"
        }
        AlertDescription::CertificateExpired => {
            "the client finds the listener's certificate expired (certificate_expired); check its dates and the client's clock"
        }
        AlertDescription::BadCertificate => {
            "the client rejects the listener's certificate (bad_certificate); check its names, dates and intermediates, and the client's CAs"
        }
        AlertDescription::CertificateUnknown => {
            "the client rejects the listener's certificate (certificate_unknown); check its names, dates and intermediates, and the client's CAs"
        }
        _ => return None,
    })
}

fn no_common_signature() -> String {
    format!(
        "the client accepts no signature that the certificate's key makes: it lacks the key's curve, or with TLS 1.3 that curve's hash, or it only has SHA-1; \
         add a certificate with another key, or else {LEGACY_ADVICE}"
    )
}

#[cfg(test)]
mod tests {
    use crate::describe::*;
    use crate::testing::{Ca, IN_2027};
    use rustls::RootCertStore;
    use rustls::pki_types::UnixTime;
    use rustls::server::WebPkiClientVerifier;
    use std::sync::Arc;
    use std::time::Duration;

    #[test]
    fn a_ca_certificate_used_by_a_client_is_explained() {
        let authority = Ca::new("devices").certificate;
        let mut roots = RootCertStore::empty();
        roots.add(authority.der().clone()).unwrap();
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let verifier =
            WebPkiClientVerifier::builder_with_provider(roots.into(), provider.into()).build();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(IN_2027));
        let refused = verifier.unwrap().verify_client_cert(authority.der(), &[], now);
        let error = TlsError::Tls(refused.unwrap_err());
        let explanation = describe(&error, None).unwrap();
        assert!(explanation.contains("CA:TRUE"), "{error:?}");
        let plain = TlsError::Tls(Error::NoCertificatesPresented);
        assert_eq!(describe(&plain, None), None);
    }

    #[test]
    fn unsupported_protocols_and_cipher_suites_are_explained() {
        let hello =
            ClientHello { alpn: b"\x0ex-amzn-mqtt-ca\x02a\n".to_vec(), ..ClientHello::default() };
        let explain = |error| describe(&TlsError::Tls(error), Some(&hello));
        let alpn = explain(Error::NoApplicationProtocol).unwrap();
        assert!(alpn.contains(r#"for "x-amzn-mqtt-ca", "a\n" by ALPN"#), "{alpn}");
        let missed = || Error::PeerIncompatible(PeerIncompatible::NoKxGroupsInCommon);
        assert!(explain(missed()).unwrap().contains("no cipher suite"));
        let good = ClientHello { supported_suites: 1, ..hello };
        let groups = describe(&TlsError::Tls(missed()), Some(&good)).unwrap();
        assert!(
            groups.contains("none of the groups") && groups.contains(LEGACY_ADVICE),
            "{groups}"
        );
    }

    #[test]
    fn distrust_on_either_side_is_explained_in_words() {
        for (error, expected) in [
            (Error::AlertReceived(AlertDescription::UnknownCA), "does not trust the CA"),
            (Error::AlertReceived(AlertDescription::UnknownCA), "missing intermediates"),
            (Error::AlertReceived(AlertDescription::InternalError), "names and intermediates"),
            (CertificateError::UnknownIssuer.into(), "no CA in tls.client_ca"),
            (CertificateError::Expired.into(), "has expired"),
            (CertificateError::Revoked.into(), "is revoked"),
        ] {
            let text = describe(&TlsError::Tls(error), None).unwrap();
            assert!(text.contains(expected), "{text}");
        }
        let old_list = TlsError::Tls(CertificateError::ExpiredRevocationList.into());
        assert_eq!(
            describe(&old_list, None),
            None,
            "it is not the client's certificate that has expired"
        );
    }

    #[test]
    fn a_wrapped_error_is_explained_by_its_type_and_not_by_its_text() {
        let explain =
            |error| describe_certificate(&CertificateError::Other(rustls::OtherError(error)));
        assert!(
            explain(Arc::new(webpki::Error::EndEntityUsedAsCa)).unwrap().contains("may not sign")
        );
        assert_eq!(explain(Arc::new(std::io::Error::other("Revoked"))), None);
    }
}

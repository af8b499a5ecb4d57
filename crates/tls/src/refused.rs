//! Names the client certificate that a handshake has failed on.
//!
//! rustls keeps no certificate that it has refused, and chooses its alert by the verifier's error,
//! which therefore cannot carry a name. The verifier runs inside the step of the handshake, so it
//! leaves the names with the thread.

use std::cell::Cell;
use tidegate_wire::tls::common_name::CertificateNames;

thread_local! {
    static REFUSED: Cell<Option<CertificateNames>> = const { Cell::new(None) };
}

/// Runs a step of a handshake, and also returns the names of a certificate that was refused in it.
/// Anybody can make a certificate with any names, so they are only text for operators.
pub fn with_refused_certificate<T>(step: impl FnOnce() -> T) -> (T, Option<CertificateNames>) {
    REFUSED.set(None);
    let result = step();
    (result, REFUSED.take())
}

/// Records that the certificate, or the signature of its holder, is refused.
pub(crate) fn record(certificate: &[u8]) {
    REFUSED.set(CertificateNames::read(certificate));
}

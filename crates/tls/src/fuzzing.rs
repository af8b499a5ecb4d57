//! The verifier of client certificates without a listener, for its fuzz target. The feature
//! `fuzzing` is never in the binary that ships.

use super::TlsFiles;
use super::clients::authorities::CaFile;
use super::clients::revocation::Revocation;
use super::clients::trust::ClientTrust;
use super::files::report::TlsReport;
use super::settings::{ClientAuth, ClientSettings, CrlExpired, CrlMissing, OnRevoked};
use rustls::crypto::CryptoProvider;
use rustls::server::danger::ClientCertVerifier;
use std::path::Path;
use std::sync::Arc;

/// The verifier of a listener whose `client_ca` has this content. `None`: the file is refused.
pub fn client_verifier(
    client_ca: &[u8],
    provider: &CryptoProvider,
) -> Option<Arc<dyn ClientCertVerifier>> {
    let read = |_: &Path| Ok(client_ca.to_vec());
    let files = TlsFiles::new(read, read, |_| Ok(Vec::new()));
    let file = CaFile { key: "client_ca".to_owned(), path: Path::new("client_ca") };
    let settings = ClientSettings {
        ca: Some(file.path.into()),
        auth: ClientAuth::Required,
        intermediates_max: None,
        crl: Vec::new(),
        crl_expired: CrlExpired::Accept,
        crl_missing: CrlMissing::Refuse,
        on_revoked: OnRevoked::Keep,
    };
    let mut report = TlsReport::default();
    let authorities = file.read(&files, &mut report)?;
    let revocation = Revocation::default();
    let trust = ClientTrust::new(
        "fuzz",
        (&file, authorities),
        &revocation,
        &settings,
        provider,
        &mut report,
    );
    Some(trust.verifier)
}

//! A certificate for trials, and the authority that clients verify it with.
//!
//! A self-signed certificate would not do: some libraries refuse an authority as the server's
//! certificate, others trust only authorities. The authority's key is never stored, so a client
//! that trusts it trusts this one certificate.

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose,
};
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use std::path::Path;
use std::time::Duration;
use time::OffsetDateTime;

pub(super) const VALID_DAYS: u32 = 90;

/// The admin API keeps its certificate when the clients get a real one. Apple's systems refuse more
/// than 825 days, including the day by which a certificate is dated back.
pub(super) const ADMIN_VALID_DAYS: u32 = 820;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// All in PEM. The keys are P-256.
pub(super) struct TrialCertificate {
    pub(super) authority: String,
    pub(super) certificate: String,
    pub(super) key: String,
}

impl TrialCertificate {
    /// `names`: DNS names and IP addresses. `now`: since the Unix epoch.
    pub(super) fn new(names: Vec<String>, now: Duration) -> Result<Self, rcgen::Error> {
        Self::named("tidegate test", names, now, VALID_DAYS)
    }

    /// Like [`Self::new`], for the admin API.
    pub(super) fn for_admin(names: Vec<String>, now: Duration) -> Result<Self, rcgen::Error> {
        Self::named("tidegate admin", names, now, ADMIN_VALID_DAYS)
    }

    fn named(
        common_name: &str,
        names: Vec<String>,
        now: Duration,
        days: u32,
    ) -> Result<Self, rcgen::Error> {
        let mut authority = parameters(&format!("{common_name} CA"), Vec::new(), now, days)?;
        authority.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        authority.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let authority_key = new_key()?;
        let authority_pem = authority.self_signed(&authority_key)?.pem();

        let mut server = parameters(common_name, names, now, days)?;
        // Strict verification, the default of Python 3.13, needs the key identifiers. Apple's needs
        // the extended usage.
        server.is_ca = IsCa::ExplicitNoCa;
        server.use_authority_key_identifier_extension = true;
        server.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        server.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let key = new_key()?;
        let certificate = server.signed_by(&key, &Issuer::new(authority, authority_key))?.pem();
        Ok(Self { authority: authority_pem, certificate, key: key.serialize_pem() })
    }
}

/// Whether a client that connects by this name or address would accept the certificate for it.
pub(super) fn has_name(file: &Path, name: &str) -> anyhow::Result<bool> {
    let der = CertificateDer::from_pem_file(file)?;
    Ok(verify_server_name(&(&der).try_into()?, &name.try_into()?).is_ok())
}

/// P-256 is the cheapest for a handshake, and the one that all devices know. rcgen's default is
/// another.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}

fn parameters(
    common_name: &str,
    names: Vec<String>,
    now: Duration,
    days: u32,
) -> Result<CertificateParams, rcgen::Error> {
    let mut parameters = CertificateParams::new(names)?;
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, common_name);
    let now = OffsetDateTime::UNIX_EPOCH + now;
    // The clock of a client may be behind.
    parameters.not_before = now - DAY;
    parameters.not_after = now + DAY * days;
    Ok(parameters)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_is_p_256() {
        let names = vec!["localhost".to_owned()];
        let trial = TrialCertificate::new(names, 20_000 * DAY).unwrap();
        let key = KeyPair::from_pem(&trial.key).unwrap();
        assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
    }
}

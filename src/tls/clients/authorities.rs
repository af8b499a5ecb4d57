//! The CAs that sign client certificates, and which of them are still trusted.

use super::revocation::Revocation;
use super::signed::SignedData;
use crate::tls::files::facts::CertificateFacts;
use crate::tls::files::pair::A_CERTIFICATE;
use crate::tls::files::pem_file::{ExpectedContent, PemFile};
use crate::tls::files::report::{FileReport, TlsReport};
use crate::tls::files::{TlsFiles, validity};
use rustls::crypto::WebPkiSupportedAlgorithms;
use std::path::Path;
use std::sync::Arc;

const CLIENT_CAS: ExpectedContent = ExpectedContent {
    what: "the certificates of the CAs that sign clients' certificates",
    is_trust_anchor: true,
    ..A_CERTIFICATE
};

/// The file with the CAs of clients, and its configuration key.
#[derive(Clone, Debug)]
pub(crate) struct CaFile<'a> {
    pub(crate) key: String,
    pub(crate) path: &'a Path,
}

impl CaFile<'_> {
    /// Reads all CAs or none, because devices of a missing CA would be refused. `None`: mistakes have been reported.
    pub(crate) fn read(
        &self,
        files: &TlsFiles<'_>,
        report: &mut TlsReport,
    ) -> Option<Arc<[CertificateFacts]>> {
        let mut file = self.report(report);
        let pem = PemFile::read(files, &CLIENT_CAS, &mut file)?;
        authorities(&pem, &mut file).map(Into::into)
    }

    fn report<'r>(&'r self, report: &'r mut TlsReport) -> FileReport<'r> {
        FileReport { key: self.key.clone(), path: self.path, report }
    }

    /// The CAs that are neither revoked nor signed by a revoked one. Each CA of a bundle is trusted by itself.
    pub(crate) fn trusted<'f>(
        &self,
        authorities: &'f [CertificateFacts],
        revocation: &Revocation,
        algorithms: &WebPkiSupportedAlgorithms,
        report: &mut TlsReport,
    ) -> Vec<&'f CertificateFacts> {
        let mut left: Vec<_> = authorities.iter().collect();
        if revocation.count() == 0 {
            return left;
        }
        let mut file = self.report(report);
        loop {
            let is_out = |facts: &&CertificateFacts| {
                let mut issuers = issuers(facts, authorities, algorithms).peekable();
                let has_issuers = issuers.peek().is_some();
                let is_revoked =
                    |issuer: &CertificateFacts| revocation.has(&issuer.public_key, &facts.serial);
                let is_left =
                    |issuer: &CertificateFacts| left.iter().any(|left| left.der == issuer.der);
                has_issuers && issuers.all(|issuer| is_revoked(issuer) || !is_left(issuer))
            };
            let Some(at) = left.iter().position(is_out) else {
                return left;
            };
            let facts = left.remove(at);
            let message = format_args!(
                "{} is revoked, or the CA that signed it is; it is not used, and its clients are refused",
                facts.name
            );
            file.warning(Some(facts.line), message);
        }
    }
}

/// The other CAs that have signed this one.
fn issuers<'f>(
    facts: &'f CertificateFacts,
    authorities: &'f [CertificateFacts],
    algorithms: &'f WebPkiSupportedAlgorithms,
) -> impl Iterator<Item = &'f CertificateFacts> {
    let named = authorities.iter().filter(move |issuer| {
        issuer.subject == facts.issuer && issuer.public_key != facts.public_key
    });
    named.filter(move |issuer| {
        let signed = SignedData::read(&facts.der);
        signed.is_some_and(|signed| signed.is_by(&issuer.public_key, algorithms))
    })
}

fn authorities(pem: &PemFile, file: &mut FileReport<'_>) -> Option<Vec<CertificateFacts>> {
    for (_, section) in pem.sections.iter().filter(|(content, _)| content.is_key()) {
        let message = "a private key, which is not needed here; a user who can read it can sign certificates for any client";
        file.warning(Some(section.line), message);
    }
    pem.warn_of_unused(|content| content.is_certificate() || content.is_key(), file);
    let authorities = pem.certificates(file)?;
    if authorities.is_empty() {
        let found = pem.listed(|_| true);
        return file.mistake(None, format_args!("no certificate in it, but {found}"));
    }
    let mut all_good = true;
    for facts in &authorities {
        if let Err(error) = facts.anchor() {
            all_good = false;
            let message = format_args!("{} cannot be a client CA: {error}", facts.name);
            file.mistake::<()>(Some(facts.line), message);
        }
        if let Some(kind) = facts.key_kind.as_ref().filter(|kind| !kind.is_usable()) {
            let message = format_args!(
                "{} signs with {kind}, which is not supported; its clients will be refused",
                facts.name
            );
            file.warning(Some(facts.line), message);
        }
    }
    validity::check(&authorities, "; its clients are refused", file);
    let noun = if authorities.len() == 1 { "client CA" } else { "client CAs" };
    file.note(format_args!("{} {noun}: {}", authorities.len(), validity::listed(&authorities)));
    all_good.then_some(authorities)
}

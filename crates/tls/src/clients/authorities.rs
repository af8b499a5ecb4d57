//! The CAs that sign client certificates, and which of them are still trusted.

use super::path::{Fault, ListedCertificate, check_authority, is_top};
use super::revocation::Revocation;
use super::signed::SignedData;
use crate::files::facts::CertificateFacts;
use crate::files::pair::A_CERTIFICATE;
use crate::files::pem_file::{ExpectedContent, PemFile};
use crate::files::report::{FileReport, TlsReport};
use crate::files::{TlsFiles, validity};
use crate::profile::{NotACa, Profile, TlsSide};
use rustls::crypto::WebPkiSupportedAlgorithms;
use std::path::Path;
use std::sync::Arc;

const CLIENT_CAS: ExpectedContent = ExpectedContent {
    what: "the certificates of the CAs that sign clients' certificates",
    is_trust_anchor: true,
    ..A_CERTIFICATE
};

const SIGN_AGAIN: &str =
    "if it is meant as a CA, sign its name and key again, with CA:TRUE and keyCertSign";

/// The file with the CAs of clients, and its configuration key.
#[derive(Clone, Debug)]
pub(crate) struct CaFile<'a> {
    pub(crate) key: String,
    pub(crate) path: &'a Path,
}

impl CaFile<'_> {
    /// Reads all CAs or none, because devices of a missing CA would be refused. `None`: mistakes
    /// have been reported.
    pub(crate) fn read(
        &self,
        files: &TlsFiles<'_>,
        report: &mut TlsReport,
    ) -> Option<Arc<[CertificateFacts]>> {
        let mut file = self.report(report);
        let pem = PemFile::read(files, &CLIENT_CAS, &mut file)?;
        authorities(&pem, &mut file).map(Into::into)
    }

    pub(super) fn report<'r>(&'r self, report: &'r mut TlsReport) -> FileReport<'r> {
        FileReport { key: self.key.clone(), path: self.path, report }
    }

    /// The CAs that are neither revoked nor signed by a revoked one.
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
        let cut_off = cut_off(&with_issuers(&left, algorithms), revocation);
        loop {
            let is_out = |facts: &&CertificateFacts| {
                if cut_off.iter().any(|at| authorities[*at].der == facts.der) {
                    return true;
                }
                let issuers = authorities.iter();
                let mut issuers =
                    issuers.filter(|issuer| has_signed(issuer, facts, algorithms)).peekable();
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

/// The positions of the certificates whose every path to a root has a revoked certificate. The
/// search goes down from the roots, because two CAs that have signed each other would otherwise
/// keep each other trusted.
pub(super) fn cut_off(listed: &[ListedCertificate], revocation: &Revocation) -> Vec<usize> {
    let mut open: Vec<_> = (0..listed.len()).filter(|at| !is_top(listed, *at)).collect();
    let is_reached = |at: usize, open: &[usize]| {
        let ListedCertificate { facts, issuers, .. } = &listed[at];
        issuers.iter().any(|by| {
            !open.contains(by) && !revocation.has(&listed[*by].facts.public_key, &facts.serial)
        })
    };
    while let Some(reached) = open.iter().position(|at| is_reached(*at, &open)) {
        open.remove(reached);
    }
    open
}

/// Finds out which of the certificates have signed each other.
pub(crate) fn with_issuers(
    all: &[&CertificateFacts],
    algorithms: &WebPkiSupportedAlgorithms,
) -> Vec<ListedCertificate> {
    let listed = all.iter().map(|facts| {
        let is_self_signed = is_signed_by(facts, facts, algorithms);
        // No path goes on above a device or a root. Hundreds of them may have one name, and each
        // pair would cost a verification.
        let is_last = facts.may_sign().is_err() || is_self_signed;
        let issuers =
            (0..all.len()).filter(|at| !is_last && has_signed(all[*at], facts, algorithms));
        ListedCertificate { facts: (*facts).clone(), is_self_signed, issuers: issuers.collect() }
    });
    listed.collect()
}

/// Whether `issuer` has signed this certificate of another key.
pub(super) fn has_signed(
    issuer: &CertificateFacts,
    facts: &CertificateFacts,
    algorithms: &WebPkiSupportedAlgorithms,
) -> bool {
    issuer.public_key != facts.public_key && is_signed_by(facts, issuer, algorithms)
}

fn is_signed_by(
    facts: &CertificateFacts,
    issuer: &CertificateFacts,
    algorithms: &WebPkiSupportedAlgorithms,
) -> bool {
    issuer.subject == facts.issuer
        && SignedData::read(&facts.der)
            .is_some_and(|signed| signed.is_by(&issuer.public_key, algorithms))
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
    let cas: Vec<_> =
        authorities.iter().filter(|facts| facts.may_sign().is_ok()).cloned().collect();
    if !cas.is_empty() {
        let noun = if cas.len() == 1 { "client CA" } else { "client CAs" };
        file.note(format_args!("{} {noun}: {}", cas.len(), validity::listed(&cas)));
    }
    for facts in &authorities {
        report_limit(facts, &authorities, file);
    }
    let looks_like_root = |facts: &&CertificateFacts| {
        Profile::read(&facts.der).is_some_and(|profile| profile.looks_like_root())
    };
    if cas.is_empty()
        && let Some(root) = authorities.iter().find(looks_like_root)
    {
        let message = format!(
            "no certificate in this file can sign, so only those listed get in; {} looks like a root; {SIGN_AGAIN}",
            root.name
        );
        file.warning(Some(root.line), message);
    }
    all_good.then_some(authorities)
}

/// Reports two kinds of certificates in `client_ca`: one that cannot sign for clients, which is
/// intended if it is a device's own, and one that can sign although it is not marked as a CA.
fn report_limit(facts: &CertificateFacts, all: &[CertificateFacts], file: &mut FileReport<'_>) {
    let profile = Profile::read(&facts.der).ok_or(Fault::Malformed);
    let name = &facts.name;
    let signs_by_key_usage = profile.as_ref().is_ok_and(Profile::signs_by_key_usage);
    let Err(fault) = profile.and_then(|profile| check_authority(TlsSide::Client, &profile)) else {
        if facts.is_before_v3 || signs_by_key_usage {
            let mark = if signs_by_key_usage {
                "has keyCertSign without basicConstraints"
            } else {
                "of X.509 v1"
            };
            let effect = "so it counts as a CA: its key can sign for any name";
            file.note_at(facts.line, format_args!("{name} is self-signed and {mark}, {effect}"));
        }
        return;
    };
    let line = Some(facts.line);
    let Fault::NotACa(why) = fault else {
        return file.warning(line, format_args!("{name} {fault}"));
    };
    let limit = format!("{name} vouches only for itself, because {why}");
    if matches!(why, NotACa::OnlyByKeyUsage | NotACa::KeyUsage) {
        file.warning(line, format_args!("{limit}; {SIGN_AGAIN}"));
    } else if !all.iter().any(|issuer| issuer.subject == facts.issuer) {
        let remedy = "its own client is refused, too, until the CA that signed it is in this file";
        file.warning(line, format_args!("{limit}; {remedy}"));
    } else {
        file.note_at(facts.line, limit);
    }
}

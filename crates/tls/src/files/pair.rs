//! A certificate with its chain and its private key.

use super::TlsFiles;
use super::facts::CertificateFacts;
use super::key_kind::KeyKind;
use super::pem_file::{ExpectedContent, PemFile, SectionContent};
use super::pem_sections::PemSection;
use super::report::{FileReport, TlsReport};
use super::validity;
use crate::other_hash::OtherHashKey;
use crate::settings::PairSettings;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{CertifiedKey, SigningKey};
use std::sync::Arc;

pub(crate) const A_CERTIFICATE: ExpectedContent = ExpectedContent {
    what: "the server's certificate, followed by its intermediates",
    is_trust_anchor: false,
    is_long: false,
};

const A_KEY: ExpectedContent =
    ExpectedContent { what: "the private key", is_trust_anchor: false, is_long: false };

#[derive(Clone, Debug)]
pub(crate) struct CertificatePair {
    pub(crate) certified: Arc<CertifiedKey>,
    /// For a key on P-384 or P-521.
    pub(crate) with_other_hash: Option<OtherHashKey>,
    /// Leaf first; never empty.
    pub(crate) chain: Vec<CertificateFacts>,
    pub(crate) settings: PairSettings,
}

/// A private key that the provider supports, and its line.
struct LoadedKey {
    signing: Arc<dyn SigningKey>,
    der: Vec<u8>,
    line: usize,
}

impl CertificatePair {
    /// Reads both files, even if one of them has mistakes. `None`: mistakes have been reported.
    pub(crate) fn read(
        settings: &PairSettings,
        files: &TlsFiles<'_>,
        provider: &CryptoProvider,
        report: &mut TlsReport,
    ) -> Option<Self> {
        let cert = PemFile::read(files, &A_CERTIFICATE, &mut of_cert(settings, report));
        let key = PemFile::read(files, &A_KEY, &mut of_key(settings, report));
        if let (Some(cert), Some(key)) = (&cert, &key)
            && are_swapped(cert, key)
        {
            let found = cert.listed(SectionContent::is_key);
            let message = format_args!(
                "a private key ({found}), and {} holds a certificate; cert and key are swapped",
                settings.key.display()
            );
            return of_cert(settings, report).mistake(None, message);
        }
        let chain = cert.and_then(|pem| chain(&pem, &mut of_cert(settings, report)));
        let key = key.and_then(|pem| private_key(&pem, provider, &mut of_key(settings, report)));
        let (chain, key) = (chain?, key?);
        check_pair(settings, &chain, &key, report)?;
        let ders: Vec<_> = chain.iter().map(|facts| facts.der.clone()).collect();
        Some(Self {
            with_other_hash: OtherHashKey::new(&ders, &key.der),
            certified: Arc::new(CertifiedKey::new(ders, key.signing)),
            chain,
            settings: settings.clone(),
        })
    }

    pub(crate) fn leaf(&self) -> &CertificateFacts {
        self.chain.first().expect("a chain is never empty")
    }
}

fn of_cert<'r>(settings: &'r PairSettings, report: &'r mut TlsReport) -> FileReport<'r> {
    FileReport { key: settings.key_of("cert"), path: &settings.cert, report }
}

fn of_key<'r>(settings: &'r PairSettings, report: &'r mut TlsReport) -> FileReport<'r> {
    FileReport { key: settings.key_of("key"), path: &settings.key, report }
}

fn are_swapped(cert: &PemFile, key: &PemFile) -> bool {
    cert.has(SectionContent::is_key)
        && !cert.has(SectionContent::is_certificate)
        && key.has(SectionContent::is_certificate)
        && !key.has(SectionContent::is_key)
}

fn chain(pem: &PemFile, file: &mut FileReport<'_>) -> Option<Vec<CertificateFacts>> {
    let certificates = pem.certificates(file)?;
    if certificates.is_empty() {
        let found = pem.listed(|_| true);
        let advice = if pem.has(SectionContent::is_key) {
            "; the certificate is another file"
        } else if pem.sections.iter().any(|(_, section)| section.label.ends_with("REQUEST")) {
            "; the CA answers a request with the certificate, which belongs here"
        } else {
            ""
        };
        return file.mistake(None, format_args!("no certificate in it, but {found}{advice}"));
    }
    // Files with a key and certificates are common, and can be configured for both.
    pem.warn_of_unused(|content| content.is_certificate() || content.is_key(), file);
    let leaf = &certificates[0];
    if leaf.is_before_v3 {
        let advice = "clients that want v3 (rustls, webpki) refuse it; sign it with extensions: openssl x509 -req -extfile";
        file.warning(Some(leaf.line), format_args!("{} is X.509 v1; {advice}", leaf.name));
    }
    for pair in certificates.windows(2) {
        let [certificate, issuer] = pair else {
            continue;
        };
        let are_known = certificate.parse_error.is_none() && issuer.parse_error.is_none();
        if are_known && certificate.issuer != issuer.subject {
            let message = format_args!(
                "{} did not sign {} before it; each certificate is signed by the one behind it",
                issuer.name, certificate.name
            );
            file.warning(Some(issuer.line), message);
        }
    }
    validity::check(&certificates, "", file);
    let noun = if certificates.len() == 1 { "certificate" } else { "certificates" };
    file.note(format_args!("{} {noun}: {}", certificates.len(), validity::listed(&certificates)));
    Some(certificates)
}

fn private_key(
    pem: &PemFile,
    provider: &CryptoProvider,
    file: &mut FileReport<'_>,
) -> Option<LoadedKey> {
    let mut keys = pem.sections.iter().filter(|(content, _)| content.is_key());
    let Some((content, section)) = keys.next() else {
        let found = pem.listed(|_| true);
        return file.mistake(None, format_args!("no private key in it, but {found}"));
    };
    for (_, second) in keys {
        let message = format_args!("a second private key ({}) is not used", second.label);
        file.warning(Some(second.line), message);
    }
    pem.warn_of_unused(
        |content| {
            content.is_certificate() || content.is_key() || content == SectionContent::Parameters
        },
        file,
    );
    let path = file.path.display();
    match content {
        SectionContent::EncryptedKey => {
            let message = format_args!(
                "encrypted ({}), and tidegate cannot ask for the passphrase; write the key without one: \
                 openssl pkey -in {path} -out {path}.plain",
                section.label
            );
            file.mistake(Some(section.line), message)
        }
        SectionContent::ForeignKey => {
            let message = format_args!(
                "a kind of key that is not supported ({}); {USABLE_KEYS}",
                section.label
            );
            file.mistake(Some(section.line), message)
        }
        _ => load(section, provider, file),
    }
}

const USABLE_KEYS: &str = "write RSA of 2048 to 8192 bits, EC on P-256, P-384 or P-521, Ed25519 or ML-DSA, as PKCS#8, PKCS#1 or SEC1";

fn load(
    section: &PemSection,
    provider: &CryptoProvider,
    file: &mut FileReport<'_>,
) -> Option<LoadedKey> {
    let der = section.der.clone();
    let kind = KeyKind::of_private(&der);
    let line = section.line;
    // The content decides the form of the key. Some tools write PKCS#8 under the label of another.
    if let Ok(key) = PrivateKeyDer::try_from(der.clone())
        && let Ok(signing) = provider.key_provider.load_private_key(key)
    {
        if let Some(kind) = &kind {
            file.note(format_args!("a private key, {kind}"));
        }
        return Some(LoadedKey { signing, der, line });
    }
    let label = &section.label;
    let message = match kind {
        Some(kind) if !kind.is_usable() => format!("{}; {USABLE_KEYS}", kind.unusable_reason()),
        Some(kind) => format!("the key ({kind}) is damaged; openssl pkey -in FILE writes it anew"),
        None => format!("the section {label} holds no private key; {USABLE_KEYS}"),
    };
    file.mistake(Some(line), message)
}

/// Checks that the key belongs to the first certificate. If not, the message names the certificate
/// that it belongs to.
fn check_pair(
    settings: &PairSettings,
    chain: &[CertificateFacts],
    key: &LoadedKey,
    report: &mut TlsReport,
) -> Option<()> {
    // A key that does not reveal its public half is accepted.
    let Some(public) = key.signing.public_key() else {
        return Some(());
    };
    let fits = |facts: &CertificateFacts| facts.public_key == public.as_ref();
    match chain.iter().position(fits) {
        Some(0) => Some(()),
        Some(index) => {
            let facts = &chain[index];
            let message = format_args!(
                "the private key matches this certificate ({}), which has to be the first one",
                facts.name
            );
            of_cert(settings, report).mistake(Some(facts.line), message)
        }
        None => {
            let leaf = &chain[0];
            let message = format_args!(
                "does not match the certificate in {}, line {} ({}); one of the two files belongs to another pair",
                settings.cert.display(),
                leaf.line,
                leaf.name
            );
            of_key(settings, report).mistake(Some(key.line), message)
        }
    }
}

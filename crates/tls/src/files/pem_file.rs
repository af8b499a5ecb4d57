//! One file of a listener: its PEM sections by their content.

use super::TlsFiles;
use super::facts::CertificateFacts;
use super::pem_sections::{self, PemSection};
use super::report::{FileReport, shortened};
use tidegate_runtime::encoding;
use x509_parser::asn1_rs::{Any, Class, FromDer as _, Tag};

/// The content of a section, by its label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SectionContent {
    Certificate,
    /// X.509 followed by OpenSSL's own trust settings.
    TrustedCertificate,
    /// PKCS#8, PKCS#1 or SEC1.
    PrivateKey,
    /// A private key with a pass phrase.
    EncryptedKey,
    /// A private key in an SSH format, or of an algorithm that TLS no longer supports.
    ForeignKey,
    /// Certificates in a container.
    Pkcs7,
    Crl,
    /// Parameters of a key, which are not needed: a curve's name, Diffie-Hellman groups.
    Parameters,
    /// Anything else: a request, a public key.
    Other,
}

impl SectionContent {
    fn of(section: &PemSection) -> Self {
        match section.label.as_str() {
            // `X509 CERTIFICATE` is the label that SSLeay, the predecessor of OpenSSL, wrote.
            "CERTIFICATE" | "X509 CERTIFICATE" => Self::Certificate,
            "TRUSTED CERTIFICATE" => Self::TrustedCertificate,
            "ENCRYPTED PRIVATE KEY" => Self::EncryptedKey,
            "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" if section.is_encrypted => {
                Self::EncryptedKey
            }
            "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => Self::PrivateKey,
            label if label.ends_with("PRIVATE KEY") => Self::ForeignKey,
            "X509 CRL" => Self::Crl,
            "PKCS7" | "CMS" | "PKCS #7 SIGNED DATA" => Self::Pkcs7,
            label if label.ends_with("PARAMETERS") => Self::Parameters,
            _ => Self::Other,
        }
    }

    pub(crate) fn is_key(self) -> bool {
        matches!(self, Self::PrivateKey | Self::EncryptedKey | Self::ForeignKey)
    }

    pub(crate) fn is_certificate(self) -> bool {
        matches!(self, Self::Certificate | Self::TrustedCertificate)
    }
}

#[derive(Debug)]
pub(crate) struct PemFile {
    pub(crate) sections: Vec<(SectionContent, PemSection)>,
    is_trust_anchor: bool,
}

impl PemFile {
    /// Reads a file. `None`: it is not valid PEM, which has been reported. `expected` describes the
    /// content.
    pub(crate) fn read(
        files: &TlsFiles<'_>,
        expected: &ExpectedContent,
        file: &mut FileReport<'_>,
    ) -> Option<Self> {
        Self::parse(&Self::content(files, expected, file)?, expected, file)
    }

    /// The bytes of a file. `None`: it cannot be read, which has been reported.
    pub(super) fn content(
        files: &TlsFiles<'_>,
        expected: &ExpectedContent,
        file: &mut FileReport<'_>,
    ) -> Option<Vec<u8>> {
        let content =
            if expected.is_long { files.read_long(file.path) } else { files.read(file.path) };
        match content {
            Ok(content) => Some(content),
            Err(error) => file.mistake(None, format_args!("cannot read it: {error}")),
        }
    }

    /// Splits the bytes of a file. `None`: they are not valid PEM, which has been reported.
    pub(super) fn parse(
        content: &[u8],
        expected: &ExpectedContent,
        file: &mut FileReport<'_>,
    ) -> Option<Self> {
        // The text around sections may have any encoding.
        let sections = match encoding::text_of_c_strings(content) {
            Ok(text) => pem_sections::read(&text, file)?,
            Err(error) if error.is_mixed => return file.mistake(Some(error.line), error),
            Err(_) => Vec::new(),
        };
        if sections.is_empty() {
            let message = format_args!(
                "no PEM section in it, or it is not text; it needs {}, and openssl converts DER and PKCS#12 to PEM",
                expected.what
            );
            return file.mistake(None, message);
        }
        let sections = sections.into_iter().map(|section| (SectionContent::of(&section), section));
        Some(Self { sections: sections.collect(), is_trust_anchor: expected.is_trust_anchor })
    }

    /// All certificates. `None`: one of them is invalid or cannot be extracted, which has been
    /// reported.
    pub(crate) fn certificates(&self, file: &mut FileReport<'_>) -> Option<Vec<CertificateFacts>> {
        let mut certificates = Vec::new();
        let mut all_good = true;
        for (content, section) in &self.sections {
            let facts = match content {
                SectionContent::Certificate => facts(section, section.der.clone(), file),
                SectionContent::TrustedCertificate => {
                    trusted_certificate(section, self.is_trust_anchor, file)
                }
                SectionContent::Pkcs7 => {
                    let path = file.path.display();
                    let message = format_args!(
                        "certificates in an envelope ({}); take them out: openssl pkcs7 -in {path} -print_certs -out {path}.pem",
                        section.label
                    );
                    file.mistake(Some(section.line), message)
                }
                _ => continue,
            };
            all_good &= facts.is_some();
            certificates.extend(facts);
        }
        all_good.then_some(certificates)
    }

    /// Warns of sections that are not used, except the `expected` ones and parameters of keys.
    pub(crate) fn warn_of_unused(
        &self,
        expected: impl Fn(SectionContent) -> bool,
        file: &mut FileReport<'_>,
    ) {
        for (content, section) in &self.sections {
            if !expected(*content)
                && !matches!(content, SectionContent::Parameters | SectionContent::Pkcs7)
            {
                let consequence = match section.label.as_str() {
                    "X509 CRL" => ", so the certificates that it revokes are accepted",
                    _ => "",
                };
                let message = format_args!("a section {} is left out{consequence}", section.label);
                file.warning(Some(section.line), message);
            }
        }
    }

    pub(crate) fn has(&self, is: fn(SectionContent) -> bool) -> bool {
        self.sections.iter().any(|(content, _)| is(*content))
    }

    /// Labels and lines of the first sections with this content: `PRIVATE KEY of line 1, ...`.
    pub(crate) fn listed(&self, is: impl Fn(SectionContent) -> bool) -> String {
        let of_sort = self.sections.iter().filter(|(content, _)| is(*content));
        shortened(of_sort.map(|(_, section)| format!("{} of line {}", section.label, section.line)))
    }
}

fn facts(
    section: &PemSection,
    der: Vec<u8>,
    file: &mut FileReport<'_>,
) -> Option<CertificateFacts> {
    match CertificateFacts::read(section.line, der) {
        Ok(facts) => {
            if let Some(parse_error) = &facts.parse_error {
                let message =
                    format_args!("taken, though it cannot be read in full: {parse_error}");
                file.warning(Some(section.line), message);
            }
            Some(facts)
        }
        Err(error) => {
            let message = format_args!("no X.509 certificate: {error}");
            file.mistake(Some(section.line), message)
        }
    }
}

/// OpenSSL writes its own settings after the certificate (`X509_CERT_AUX`): trusted uses, `[0]`
/// rejected uses, a name, and so on. A CA whose uses are restricted there would be unrestricted
/// here, so it is refused. For the server's own certificate they do not matter.
fn trusted_certificate(
    section: &PemSection,
    is_trust_anchor: bool,
    file: &mut FileReport<'_>,
) -> Option<CertificateFacts> {
    let mut der = section.der.clone();
    let Ok((settings, _)) = Any::from_der(&der) else {
        return facts(section, der, file);
    };
    let certificate_bytes = der.len() - settings.len();
    let restricts = match Any::from_der(settings) {
        Ok((_, settings)) => Any::from_der(settings.data).is_ok_and(|(_, first)| {
            first.tag() == Tag::Sequence || first.class() == Class::ContextSpecific
        }),
        Err(_) => !settings.is_empty(),
    };
    if restricts && is_trust_anchor {
        let message = format_args!(
            "{} with OpenSSL settings that trust this CA only for some uses, which tidegate does not support; \
             `openssl x509` prints the certificate without them",
            section.label
        );
        return file.mistake(Some(section.line), message);
    }
    der.truncate(certificate_bytes);
    facts(section, der, file)
}

/// The expected content of a file.
pub(crate) struct ExpectedContent {
    /// The content in words: `a certificate`.
    pub(crate) what: &'static str,
    /// Other certificates are verified against it, so its restrictions must not be lost.
    pub(crate) is_trust_anchor: bool,
    /// The file grows with the number of clients.
    pub(crate) is_long: bool,
}

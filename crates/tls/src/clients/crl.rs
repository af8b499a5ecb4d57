//! One list of revoked certificates (RFC 5280 §5).
//!
//! A list is verified with the key of its CA when it is read, and identified by that key: a renewed CA may have the same name and another
//! key. The list of a CA that is not in `client_ca` is verified when a client first sends that CA's certificate as an intermediate.

use super::list_signer::ListSigner;
use super::signed::SignedData;
use crate::der::contents;
use crate::distinguished_name::X509Name;
use crate::files::facts::{CertificateFacts, key_id_of};
use crate::files::pem_file::{ExpectedContent, PemFile, SectionContent, decode};
use crate::files::report::FileReport;
use crate::files::{TlsFiles, validity};
use crate::settings::{ClientSettings, CrlExpired};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::SubjectPublicKeyInfoDer;
use std::path::PathBuf;
use tidegate_wire::pem::PemSection;
use webpki::{Cert, Error};
use x509_parser::asn1_rs::{Any, Class, FromDer as _, Tag};
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::oid_registry::{
    OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER, OID_X509_EXT_CRL_NUMBER,
    OID_X509_EXT_DELTA_CRL_INDICATOR, OID_X509_EXT_ISSUER_DISTRIBUTION_POINT,
};
use x509_parser::revocation_list::CertificateRevocationList;

const A_CRL: ExpectedContent = ExpectedContent {
    what: "a list of revoked certificates",
    begins: "-----BEGIN X509 CRL-----",
    from_der: "crl",
    from_pkcs12: "-nokeys",
    is_trust_anchor: false,
    is_long: true,
};

#[derive(Debug)]
pub(crate) struct Crl {
    pub(crate) path: PathBuf,
    pub(crate) issuer: X509Name,
    /// The issuer as messages name it.
    pub(crate) issuer_name: String,
    /// The key that signed the list belongs to a CA of another name. The list then applies to everything that this key has signed.
    pub(crate) is_misnamed: bool,
    /// The list encodes the issuer's name in other bytes than the CA's certificate.
    pub(crate) is_reencoded: bool,
    pub(crate) signer: ListSigner,
    /// The authority key identifier (RFC 5280 §5.2.1).
    pub(crate) key_id: Option<Vec<u8>>,
    /// The extension that limits the list to some of the certificates (§5.2.5).
    pub(crate) distribution_point: Option<Vec<u8>>,
    /// When it was issued, in seconds since the epoch.
    pub(crate) issued_at: i64,
    /// When it expires.
    pub(crate) expires_at: Option<i64>,
    /// The serial numbers of the revoked certificates, sorted.
    pub(crate) serials: Vec<Box<[u8]>>,
}

pub(crate) struct CrlContext<'a> {
    pub(crate) settings: &'a ClientSettings,
    /// The CAs for all server names of the listener.
    pub(crate) authorities: Vec<&'a CertificateFacts>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

/// The issuer of a client certificate, or of an intermediate that a client has sent.
pub(crate) struct Issuer<'a> {
    pub(crate) key: SubjectPublicKeyInfoDer<'static>,
    /// The intermediate. `None`: a CA of `client_ca`.
    pub(crate) intermediate: Option<&'a Cert<'a>>,
}

impl Crl {
    /// Whether one of the lists replaces the other. Never before both signers are known, because a list may name no signer, or a wrong one.
    pub(crate) fn has_same_scope(&self, other: &Self) -> bool {
        let is_by_one_key = self.signer.get().is_some() && self.signer.get() == other.signer.get();
        let is_of_one_name = self.issuer.canonical == other.issuer.canonical;
        is_of_one_name && self.distribution_point == other.distribution_point && is_by_one_key
    }

    pub(crate) fn has(&self, serial: &[u8]) -> bool {
        let serial = number(serial);
        let found = self.serials.binary_search_by(|known| (**known).cmp(serial));
        found.is_ok()
    }

    /// Whether the list applies to what this issuer signed under this name. An error: it names this key, but another signed it.
    pub(crate) fn applies_to(
        &self,
        name: &[u8],
        issuer: &Issuer<'_>,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<bool, Error> {
        let is_known = self.signer.get().is_some();
        if is_known && self.signer.get() != Some(&issuer.key) {
            return Ok(false);
        }
        // One key may have two names, each with its own serial numbers.
        if !self.is_misnamed && !self.issuer.is(name) {
            return Ok(false);
        }
        if is_known {
            return Ok(true);
        }
        if self.is_signed_by(&issuer.key, algorithms) {
            return Ok(true);
        }
        // Another handshake may have found the signer in the meantime.
        if self.signer.get().is_some() || self.key_id.is_none() {
            return Ok(false);
        }
        let sent = issuer.intermediate.and_then(|sent| key_id_of(&sent.der()));
        if self.key_id == sent {
            return Err(Error::InvalidCrlSignatureForPublicKey);
        }
        Ok(false)
    }

    fn is_signed_by(&self, key: &[u8], algorithms: &WebPkiSupportedAlgorithms) -> bool {
        self.signer.is(key, |list| {
            SignedData::read(list).is_some_and(|signed| signed.is_by(key, algorithms))
        })
    }

    /// Whether one CA has issued both lists. The signature decides if the key of either is known.
    /// Until a client has sent that key, names and key identifiers have to do.
    pub(crate) fn is_by_ca_of(&self, other: &Self, algorithms: &WebPkiSupportedAlgorithms) -> bool {
        match (self.signer.get(), other.signer.get()) {
            (Some(key), Some(other_key)) => key == other_key,
            _ if self.issuer.canonical != other.issuer.canonical => false,
            (Some(key), None) => other.is_signed_by(key, algorithms),
            (None, Some(key)) => self.is_signed_by(key, algorithms),
            (None, None) => self.may_be_by(other.key_id.as_deref()),
        }
    }

    /// Whether the list names this key as its signer.
    pub(crate) fn names_signer(&self, key_id: Option<&[u8]>) -> bool {
        self.key_id.is_some() && self.key_id.as_deref() == key_id
    }

    /// Two CAs of one name have different keys, and most lists name theirs.
    fn may_be_by(&self, key_id: Option<&[u8]>) -> bool {
        match (self.key_id.as_deref(), key_id) {
            (Some(own), Some(other)) => own == other,
            _ => true,
        }
    }
}

/// Without leading zeros, which some CAs write.
fn number(serial: &[u8]) -> &[u8] {
    let zeros = serial.iter().take_while(|byte| **byte == 0).count();
    &serial[zeros..]
}

/// Reads the lists of a file, each with its line. `None`: mistakes have been reported.
pub(crate) fn read(
    context: &CrlContext<'_>,
    files: &TlsFiles<'_>,
    file: &mut FileReport<'_>,
) -> Option<Vec<(usize, Crl)>> {
    let pem = PemFile::read(files, &A_CRL, file)?;
    pem.warn_of_unused(|content| content == SectionContent::Crl, file);
    if !pem.has(|content| content == SectionContent::Crl) {
        let found = pem.listed(|_| true);
        return file.mistake(None, format_args!("no X509 CRL in it, but {found}"));
    }
    let lists = pem.sections.iter();
    let lists = lists.filter(|(content, _)| *content == SectionContent::Crl);
    let mut one = |section: &PemSection| {
        let der = decode(section, file)?;
        Some((section.line, list(der, section.line, context, file)?))
    };
    // Read all of them, so that every mistake is reported.
    let lists: Vec<_> = lists.map(|(_, section)| one(section)).collect();
    lists.into_iter().collect()
}

fn list(
    der: Vec<u8>,
    line: usize,
    context: &CrlContext<'_>,
    file: &mut FileReport<'_>,
) -> Option<Crl> {
    let parsed = match x509_parser::parse_x509_crl(&der) {
        Ok((_, parsed)) => parsed,
        Err(error) => {
            let message = format_args!("no list of revoked certificates: {error}");
            return file.mistake(Some(line), message);
        }
    };
    if let Some(message) = unusable(&parsed) {
        return file.mistake(Some(line), message);
    }
    let extension = |id| parsed.extensions().iter().find(|one| one.oid == id);
    let key_id = extension(OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER);
    let key_id = key_id.and_then(|extension| match extension.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(id) => Some(id.key_identifier.as_ref()?.0.to_vec()),
        _ => None,
    });
    let distribution_point = extension(OID_X509_EXT_ISSUER_DISTRIBUTION_POINT);
    let revoked = parsed.iter_revoked_certificates();
    let mut serials: Vec<_> = revoked.map(|one| number(one.raw_serial()).into()).collect();
    serials.sort_unstable();
    let name = parsed.issuer().to_string().escape_debug().to_string();
    let mut list = Crl {
        path: file.path.to_owned(),
        issuer: X509Name::new(contents(parsed.issuer().as_raw())),
        issuer_name: name.clone(),
        is_misnamed: false,
        is_reencoded: false,
        signer: ListSigner::unknown(Vec::new()),
        key_id,
        distribution_point: distribution_point.map(|extension| extension.value.to_vec()),
        issued_at: parsed.last_update().timestamp(),
        expires_at: parsed.next_update().map(|time| time.timestamp()),
        serials,
    };
    list.signer = match signer(&list, &der, &name, line, context, file)? {
        Some(signer) => {
            list.is_misnamed = signer.subject != list.issuer.canonical;
            let anchor = webpki::anchor_from_trusted_cert(&signer.der);
            list.is_reencoded = anchor.is_ok_and(|ca| *ca.subject != *list.issuer.written);
            ListSigner::known(&signer.public_key)
        }
        None => ListSigner::unknown(der),
    };
    report_dates(&list, &name, line, context.settings.crl_expired, file);
    Some(list)
}

/// The CA of `client_ca` that signed a list. `Some(None)`: another CA did. `None`: the list is unusable, which has been reported.
#[expect(clippy::option_option, reason = "an unusable list, and an unknown CA")]
fn signer<'a>(
    list: &Crl,
    der: &[u8],
    name: &str,
    line: usize,
    context: &CrlContext<'a>,
    file: &mut FileReport<'_>,
) -> Option<Option<&'a CertificateFacts>> {
    let algorithms = &context.algorithms;
    let signed = SignedData::read(der);
    if !signed.is_some_and(|signed| signed.is_known(algorithms)) {
        let message = "signed in a way that is not verified here; have the CA sign it with SHA-256";
        return file.mistake(Some(line), message);
    }
    let is_named = |facts: &CertificateFacts| facts.subject == list.issuer.canonical;
    // The signature decides. It takes long for long lists, so CAs that the list names come first, and those it excludes are skipped.
    let mut candidates = context.authorities.clone();
    candidates.retain(|facts| is_named(facts) || list.may_be_by(facts.key_id.as_deref()));
    candidates.sort_by_key(|facts| (!is_named(facts), !list.names_signer(facts.key_id.as_deref())));
    let is_by = |facts: &CertificateFacts| {
        signed.is_some_and(|one| one.is_by(&facts.public_key, algorithms))
    };
    if let Some(facts) = candidates.iter().find(|facts| is_by(facts)) {
        return Some(Some(facts));
    }
    let is_claimed = |facts: &&CertificateFacts| {
        let key_id = facts.key_id.as_deref();
        list.names_signer(key_id) || (is_named(facts) && list.may_be_by(key_id))
    };
    if let Some(facts) = candidates.iter().copied().find(is_claimed) {
        let message = format_args!(
            "not signed by {}, which is in client_ca: the list is damaged, or another CA signed it",
            facts.name
        );
        return file.mistake(Some(line), message);
    }
    let which = if candidates.iter().any(|facts| is_named(facts)) {
        format!("a list of another {name} than that in client_ca, with another key")
    } else {
        format!("a list of {name}, which is not in client_ca")
    };
    let message = format_args!(
        "{which}: it only applies to certificates from an intermediate with that name, and is verified when a client sends that \
         intermediate"
    );
    file.warning(Some(line), message);
    Some(None)
}

/// Why a list is not the complete list of its CA.
fn unusable(list: &CertificateRevocationList<'_>) -> Option<String> {
    const INDIRECT: Tag = Tag(4);
    const OF_ATTRIBUTES: Tag = Tag(5);
    let known = [
        OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER,
        OID_X509_EXT_CRL_NUMBER,
        OID_X509_EXT_ISSUER_DISTRIBUTION_POINT,
    ];
    for extension in list.extensions() {
        let is_distribution_point = extension.oid == OID_X509_EXT_ISSUER_DISTRIBUTION_POINT;
        let message = if extension.oid == OID_X509_EXT_DELTA_CRL_INDICATOR {
            "only what has changed since another list (a delta CRL); name the complete list"
        } else if is_distribution_point && has_flag(extension, INDIRECT) {
            "a list for several CAs (an indirect CRL), which is not supported; name that of each CA"
        } else if is_distribution_point && has_flag(extension, OF_ATTRIBUTES) {
            "a list of attribute certificates, which clients do not use"
        } else if extension.critical && !known.contains(&extension.oid) {
            let id = &extension.oid;
            return Some(format!("it has a critical extension that is not supported ({id})"));
        } else {
            continue;
        };
        return Some(message.to_owned());
    }
    let mut revoked = list.iter_revoked_certificates();
    let is_odd = revoked.any(|one| one.extensions().iter().any(|extension| extension.critical));
    is_odd.then(|| "certificates in it have critical extensions that are not supported".to_owned())
}

/// Whether a flag of `IssuingDistributionPoint` is set.
fn has_flag(extension: &X509Extension<'_>, flag: Tag) -> bool {
    let mut rest = contents(extension.value);
    while let Ok((behind, field)) = Any::from_der(rest) {
        if field.class() == Class::ContextSpecific && field.tag() == flag {
            return field.data != [0];
        }
        rest = behind;
    }
    false
}

fn report_dates(
    list: &Crl,
    name: &str,
    line: usize,
    expired: CrlExpired,
    file: &mut FileReport<'_>,
) {
    let count = list.serials.len();
    let Some(expires_at) = list.expires_at else {
        file.note(format_args!("{count} revoked by {name}"));
        return;
    };
    let date = validity::date(expires_at);
    if file.report.now.is_some_and(|now| expires_at < now) {
        let consequence = match expired {
            CrlExpired::Accept => "it is used all the same (crl_expired = \"accept\")",
            CrlExpired::Refuse => "clients of this CA are refused (crl_expired = \"refuse\")",
        };
        let message = format_args!("the list of {name} was good until {date}; {consequence}");
        file.warning(Some(line), message);
    }
    file.note(format_args!("{count} revoked by {name}, good until {date}"));
}

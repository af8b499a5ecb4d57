//! One list of revoked certificates (RFC 5280 §5) at one listener: the CA to which it belongs.
//!
//! A list is verified with the key of its CA when it is read, and identified by that key: a renewed
//! CA may have the same name and another key. The list of a CA that is not in `client_ca` is
//! verified when a client first sends that CA's certificate as an intermediate.
//!
//! RFC 5280 lets a CA's new key revoke the certificates of its old one. That is not done, because
//! two unrelated CAs of one name can use the same serial numbers. CAs that share a key also share a
//! list, unless each name has a list of its own.
//!
//! If the list of a CA in `client_ca` has a damaged signature, its file is not used. A damaged list
//! of another CA refuses all clients of that CA if it has a key identifier, and none if it has no
//! key identifier. An instance that has verified the previous list keeps that one instead.

use super::signed::SignedData;
use crate::files::crl_content::CrlContent;
use crate::files::crl_file::CrlSections;
use crate::files::crl_scope::{CrlScope, NeededScope};
use crate::files::facts::{CertificateFacts, key_id_of};
use crate::files::report::FileReport;
use crate::files::validity;
use crate::settings::{ClientSettings, CrlExpired};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{SubjectPublicKeyInfoDer, TrustAnchor};
use std::cell::OnceCell;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use webpki::{Cert, Error, spki_for_anchor};

#[derive(Debug)]
pub(crate) struct Crl {
    content: Arc<CrlContent>,
    pub(crate) path: PathBuf,
    /// The line where the list begins. `None`: the file is DER.
    pub(crate) line: Option<usize>,
    signer: OnceLock<Vec<u8>>,
    /// The need of the first certificate that was accepted by this list, or by one that it has
    /// replaced. The list's successors have to cover that, too.
    pub(super) relied_on_for: OnceLock<NeededScope>,
}

impl Deref for Crl {
    type Target = CrlContent;

    fn deref(&self) -> &CrlContent {
        &self.content
    }
}

pub(crate) struct CrlContext<'a> {
    pub(crate) settings: &'a ClientSettings,
    /// The CAs for all server names of the listener.
    pub(crate) authorities: Vec<&'a CertificateFacts>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
    /// The lists of all files.
    pub(crate) lists: &'a [Option<CrlSections>],
    /// In seconds since the epoch.
    pub(crate) now: i64,
}

/// The issuer of a client certificate, or of an intermediate that a client has sent.
pub(crate) struct Issuer<'a> {
    pub(crate) key: SubjectPublicKeyInfoDer<'static>,
    /// The intermediate. `None`: a CA of `client_ca`.
    intermediate: Option<&'a Cert<'a>>,
    key_id: OnceCell<Option<Vec<u8>>>,
}

impl<'a> Issuer<'a> {
    pub(crate) fn sent(intermediate: &'a Cert<'a>) -> Self {
        let key = intermediate.subject_public_key_info();
        Self { key, intermediate: Some(intermediate), key_id: OnceCell::new() }
    }

    pub(crate) fn listed(anchor: &TrustAnchor<'_>) -> Self {
        Self { key: spki_for_anchor(anchor), intermediate: None, key_id: OnceCell::new() }
    }

    /// The key identifier of an intermediate. Most handshakes do not need it, and save its parsing.
    fn sent_key_id(&self) -> Option<&[u8]> {
        self.key_id.get_or_init(|| key_id_of(&self.intermediate?.der())).as_deref()
    }
}

impl Crl {
    /// The `SubjectPublicKeyInfo` that has signed the list. It may be unknown until a client sends
    /// the CA's certificate.
    pub(crate) fn signer(&self) -> Option<&[u8]> {
        self.signer.get().map(Vec::as_slice)
    }

    /// Whether one of the lists replaces the other. Never before both signers are known, because a
    /// list may name no signer, or a wrong one.
    pub(crate) fn has_same_scope(&self, other: &Self) -> bool {
        let is_by_one_key = self.signer().is_some() && self.signer() == other.signer();
        let is_of_one_name = self.issuer.canonical == other.issuer.canonical;
        is_of_one_name && self.distribution_point == other.distribution_point && is_by_one_key
    }

    /// Whether the list applies to what this issuer signed under this name. An error: it names this
    /// key, but another signed it.
    pub(crate) fn applies_to(
        &self,
        name: &[u8],
        issuer: &Issuer<'_>,
        algorithms: &WebPkiSupportedAlgorithms,
    ) -> Result<bool, Error> {
        if let Some(signer) = self.signer() {
            return Ok(signer == &*issuer.key);
        }
        let is_named = self.issuer.is(name);
        // The CAs of `client_ca` were tried when the list was read.
        let is_candidate =
            is_named || (issuer.intermediate.is_some() && self.may_be_by(issuer.sent_key_id()));
        if is_candidate && self.is_signed_by(&issuer.key, algorithms) {
            return Ok(true);
        }
        // Another handshake may have found the signer in the meantime.
        if is_named && self.signer().is_none() && self.names_signer(issuer.sent_key_id()) {
            return Err(Error::InvalidCrlSignatureForPublicKey);
        }
        Ok(false)
    }

    /// Whether this key is the signer, which is then known.
    fn is_signed_by(&self, key: &[u8], algorithms: &WebPkiSupportedAlgorithms) -> bool {
        let is_signer = is_signed_by(self, key, algorithms);
        is_signer && self.signer.get_or_init(|| key.to_vec()) == key
    }

    /// Whether one CA has issued both lists. The signature decides if the key of either is known.
    /// Until a client has sent that key, names and key identifiers have to do.
    pub(crate) fn is_by_ca_of(&self, other: &Self, algorithms: &WebPkiSupportedAlgorithms) -> bool {
        match (self.signer(), other.signer()) {
            (Some(key), Some(other_key)) => key == other_key,
            _ if self.issuer.canonical != other.issuer.canonical
                && !self.may_be_by(other.key_id.as_deref()) =>
            {
                false
            }
            (Some(key), None) => other.is_signed_by(key, algorithms),
            (None, Some(key)) => self.is_signed_by(key, algorithms),
            (None, None) if self.issuer.canonical == other.issuer.canonical => {
                self.may_be_by(other.key_id.as_deref())
            }
            (None, None) => self.names_signer(other.key_id.as_deref()),
        }
    }

    /// Whether the list names this key as its signer.
    pub(crate) fn names_signer(&self, key_id: Option<&[u8]>) -> bool {
        self.key_id.is_some() && self.key_id.as_deref() == key_id
    }

    /// Whether name or key identifier allow that this CA has signed the list.
    pub(crate) fn may_be_of(&self, ca: &CertificateFacts) -> bool {
        ca.subject == self.issuer.canonical || self.may_be_by(ca.key_id.as_deref())
    }

    /// Whether the list may be signed by the key with this identifier, which tells two CAs of one
    /// name apart. `true` if either identifier is missing.
    fn may_be_by(&self, key_id: Option<&[u8]>) -> bool {
        match (self.key_id.as_deref(), key_id) {
            (Some(own), Some(other)) => own == other,
            _ => true,
        }
    }
}

/// Whether these lists of a CA cover a certificate that it has signed. If so, those that take part
/// remember it.
pub(super) fn rely_on(lists: &[&Crl], needed: &NeededScope) -> bool {
    let is_covered = CrlScope::cover(lists.iter().map(|list| &list.scope), needed);
    for list in lists.iter().filter(|list| is_covered && list.scope.includes(needed)) {
        list.relied_on_for.get_or_init(|| needed.clone());
    }
    is_covered
}

/// Whether this `SubjectPublicKeyInfo` has signed the list.
pub(super) fn is_signed_by(
    list: &CrlContent,
    key: &[u8],
    algorithms: &WebPkiSupportedAlgorithms,
) -> bool {
    list.signature_checks.is_signer(key, || {
        SignedData::read(&list.der).is_some_and(|signed| signed.is_by(key, algorithms))
    })
}

/// Finds the CAs of the lists in one file. `None`: mistakes have been reported.
pub(crate) fn with_signers(
    lists: &CrlSections,
    context: &CrlContext<'_>,
    file: &mut FileReport<'_>,
) -> Option<Vec<Crl>> {
    let lists = lists.iter().map(|(line, parsed)| with_signer(parsed, *line, context, file));
    // Check all of them, so that every mistake is reported.
    lists.collect::<Vec<_>>().into_iter().collect()
}

fn with_signer(
    parsed: &Arc<CrlContent>,
    line: Option<usize>,
    context: &CrlContext<'_>,
    file: &mut FileReport<'_>,
) -> Option<Crl> {
    let mut list = Crl {
        content: Arc::clone(parsed),
        path: file.path.to_owned(),
        line,
        signer: OnceLock::new(),
        relied_on_for: OnceLock::new(),
    };
    if let Some(signer) = signer(&list, context, file)? {
        list.signer = signer.public_key.clone().into();
    }
    report_dates(&list, context.settings.crl_expired, file);
    Some(list)
}

/// The CA of `client_ca` that signed a list. `Some(None)`: another CA did. `None`: the list is
/// unusable, which has been reported.
#[expect(clippy::option_option, reason = "an unusable list, and an unknown CA")]
fn signer<'a>(
    list: &Crl,
    context: &CrlContext<'a>,
    file: &mut FileReport<'_>,
) -> Option<Option<&'a CertificateFacts>> {
    let algorithms = &context.algorithms;
    let Crl { line, .. } = *list;
    let name = &list.issuer_name;
    if !SignedData::read(&list.der).is_some_and(|signed| signed.is_known(algorithms)) {
        let message = "signed in a way that is not verified here; have the CA sign it with SHA-256";
        return file.mistake(line, message);
    }
    let is_named = |facts: &CertificateFacts| facts.subject == list.issuer.canonical;
    // The signature decides. It takes long for long lists, so CAs that the list names come first,
    // and those it excludes are skipped.
    let mut candidates = context.authorities.clone();
    candidates.retain(|facts| list.may_be_of(facts));
    candidates.sort_by_key(|facts| (!is_named(facts), !list.names_signer(facts.key_id.as_deref())));
    if let Some(facts) = candidates.iter().find(|ca| is_signed_by(list, &ca.public_key, algorithms))
    {
        return Some(Some(facts));
    }
    let is_claimed = |facts: &&CertificateFacts| {
        let key_id = facts.key_id.as_deref();
        list.names_signer(key_id)
            || (is_named(facts) && list.may_be_by(key_id) && !is_outdated(list, facts, context))
    };
    if let Some(facts) = candidates.iter().copied().find(is_claimed) {
        let message = format_args!(
            "not signed by {}, which is in client_ca: the list is damaged, or another CA signed it, such as a former key of that name",
            facts.name
        );
        return file.mistake(line, message);
    }
    let which = if candidates.iter().any(|facts| is_named(facts)) {
        format!("a list of another {name} than that in client_ca, with another key")
    } else {
        format!("a list of {name}, which is not in client_ca")
    };
    let message = format_args!(
        "{which}: it only applies to what its own key has signed, and is verified when a client sends that CA as an intermediate"
    );
    file.warning(line, message);
    Some(None)
}

/// Whether `ca` has signed another list that replaces `list`. If a list has the CA's name, no key
/// identifier (as OpenSSL writes it) and a signature that does not match, it may be damaged or be
/// signed by the CA's former key. With a replacement, that need not be reported as a mistake.
fn is_outdated(list: &Crl, ca: &CertificateFacts, context: &CrlContext<'_>) -> bool {
    context.lists.iter().flatten().flatten().any(|(_, other)| {
        other.issuer.canonical == list.issuer.canonical
            && other.distribution_point == list.distribution_point
            && other.compare_age(list, context.now).is_ge()
            && is_signed_by(other, &ca.public_key, &context.algorithms)
    })
}

fn report_dates(list: &Crl, expired: CrlExpired, file: &mut FileReport<'_>) {
    let name = &list.issuer_name;
    let partition =
        list.scope.describe().map(|partition| format!(" in the partition for {partition}"));
    let revoked =
        format!("{} revoked by {name}{}", list.serials().len(), partition.unwrap_or_default());
    let Some(expires_at) = list.expires_at else {
        file.note(revoked);
        return;
    };
    let date = validity::date(expires_at);
    if file.report.now.is_some_and(|now| expires_at < now) {
        let consequence = match expired {
            CrlExpired::Accept => "it is used all the same (crl_expired = \"accept\")",
            CrlExpired::Refuse => "clients of this CA are refused (crl_expired = \"refuse\")",
        };
        let message = format_args!("the list of {name} was good until {date}; {consequence}");
        file.warning(list.line, message);
    }
    file.note(format_args!("{revoked}, good until {date}"));
}

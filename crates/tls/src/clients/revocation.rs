//! The revoked clients of a listener, by all lists together.
//!
//! webpki's own check hashes a whole list in every handshake, and ignores a list whose distribution point is encoded differently than in
//! the certificate. Here, a list applies to everything that its CA has signed, and all lists of a CA apply together.

use super::crl;
use super::crl::{Crl, CrlContext, Issuer};
use crate::files::report::{FileReport, TlsReport};
use crate::files::{TlsFiles, crl_file, validity};
use crate::settings::CrlExpired;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::UnixTime;
use std::path::Path;
use std::sync::Arc;
use webpki::{Cert, Error, VerifiedPath, spki_for_anchor};

#[derive(Clone, Debug, Default)]
pub(crate) struct Revocation(Vec<Arc<Crl>>);

#[derive(Clone, Copy, Debug)]
pub(crate) struct RevocationRules {
    pub(crate) crl_expired: CrlExpired,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl Revocation {
    /// Reads all files of `crl`. `None`: mistakes have been reported. A file that cannot be used keeps its lists of `last_good`.
    pub(crate) fn read(
        context: &CrlContext<'_>,
        last_good: Option<&Self>,
        files: &TlsFiles<'_>,
        report: &mut TlsReport,
    ) -> Option<Self> {
        let paths = &context.settings.crl;
        let mut all = Self::default();
        let mut is_good = true;
        for (index, path) in paths.iter().enumerate() {
            let key = match paths.len() {
                1 => "crl".to_owned(),
                _ => format!("crl[{index}]"),
            };
            let mut file = FileReport { key, path, report };
            let lists = crl_file::read(files, &mut file);
            if let Some(lists) = lists.and_then(|all| crl::with_signers(&all, context, &mut file)) {
                for list in lists {
                    let line = list.line;
                    all.add(list.into(), Some(line), &mut file);
                }
                continue;
            }
            let former = last_good.map(|last_good| last_good.of_file(path)).unwrap_or_default();
            is_good &= !former.is_empty();
            for list in former {
                all.add(list, None, &mut file);
            }
        }
        // The later of two lists counts, even if only a handshake shows that both are by one CA.
        all.0.sort_by_key(|list| list.issued_at);
        is_good.then_some(all)
    }

    fn of_file(&self, path: &Path) -> Vec<Arc<Crl>> {
        let lists = self.0.iter();
        lists.filter(|list| list.path == path).cloned().collect()
    }

    /// The newest list of a CA, or of a part of its certificates, counts: a list that is appended to a file replaces the older one.
    fn add(&mut self, list: Arc<Crl>, line: Option<usize>, file: &mut FileReport<'_>) {
        let mut others = self.0.iter_mut();
        let Some(other) = others.find(|other| other.has_same_scope(&list)) else {
            self.0.push(list);
            return;
        };
        let (date, other_date) = (validity::date(list.issued_at), validity::date(other.issued_at));
        let is_newer = list.issued_at >= other.issued_at;
        let consequence = if is_newer { "takes the place of" } else { "is left out for" };
        let message = format_args!(
            "this list of {date} {consequence} another one by the same CA, of {other_date}"
        );
        file.warning(line, message);
        if is_newer {
            *other = list;
        }
    }

    pub(crate) fn lists(&self) -> &[Arc<Crl>] {
        &self.0
    }

    /// Keeps a former list in force.
    pub(crate) fn keep(&mut self, former: &Arc<Crl>) {
        if former.signer().is_some() {
            // A successor with a damaged signature would refuse all clients of the CA.
            let key_id = former.key_id.as_deref();
            self.0.retain(|list| list.signer().is_some() || !list.names_signer(key_id));
        }
        self.0.push(Arc::clone(former));
        self.0.sort_by_key(|list| list.issued_at);
    }

    /// Whether the CA with this key has revoked this serial number.
    pub(crate) fn has(&self, key: &[u8], serial: &[u8]) -> bool {
        self.signed_by(key).any(|list| list.has(serial))
    }

    pub(crate) fn signed_by(&self, key: &[u8]) -> impl Iterator<Item = &Arc<Crl>> {
        let is_by = move |list: &&Arc<Crl>| list.signer() == Some(key);
        self.0.iter().filter(is_by)
    }

    /// Only the lists that have not expired.
    pub(crate) fn valid_at(&self, now: UnixTime) -> Self {
        let valid =
            self.0.iter().filter(|list| list.expires_at.is_none_or(|at| seconds(now) <= at));
        Self(valid.cloned().collect())
    }

    /// Checks the client's certificate and each of its intermediates.
    pub(crate) fn check_path(
        &self,
        path: &VerifiedPath<'_>,
        rules: &RevocationRules,
        now: UnixTime,
    ) -> Result<(), Error> {
        let mut certificate = &**path.end_entity();
        for issuer in path.intermediate_certificates() {
            let by =
                || Issuer { key: issuer.subject_public_key_info(), intermediate: Some(issuer) };
            self.check(certificate, by, rules, now)?;
            certificate = issuer;
        }
        let by = || Issuer { key: spki_for_anchor(path.anchor()), intermediate: None };
        self.check(certificate, by, rules, now)
    }

    fn check<'a>(
        &self,
        certificate: &Cert<'_>,
        issuer: impl FnOnce() -> Issuer<'a>,
        rules: &RevocationRules,
        now: UnixTime,
    ) -> Result<(), Error> {
        if self.0.is_empty() {
            return Ok(());
        }
        let (name, issuer) = (certificate.issuer(), issuer());
        // A CA without a list has revoked nothing.
        let mut lists = Vec::new();
        for list in self.0.iter().rev() {
            if list.applies_to(name, &issuer, &rules.algorithms)? {
                lists.push(list);
            }
        }
        // A CA with two names may issue a list under each, with separate serial numbers.
        if lists.iter().any(|list| list.issuer.is(name)) {
            lists.retain(|list| list.issuer.is(name));
        }
        let mut expired_at = None;
        let mut parts = Vec::new();
        for list in lists {
            let part = (&list.issuer.canonical, &list.distribution_point);
            if parts.contains(&part) {
                continue;
            }
            parts.push(part);
            if list.has(certificate.serial()) {
                return Err(Error::CertRevoked);
            }
            expired_at =
                expired_at.or_else(|| list.expires_at.filter(|until| *until < seconds(now)));
        }
        match expired_at.filter(|_| rules.crl_expired == CrlExpired::Refuse) {
            None => Ok(()),
            Some(until) => {
                Err(Error::CrlExpired { time: now, next_update: validity::unix_time(until) })
            }
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.0.iter().map(|list| list.serials().len()).sum()
    }

    /// When the first list expires, in seconds since the epoch.
    pub(crate) fn good_until(&self) -> Option<i64> {
        let lists = self.0.iter().enumerate();
        let current = lists.filter(|(at, list)| {
            let mut later = self.0.iter().skip(at + 1);
            !later.any(|later| later.has_same_scope(list))
        });
        current.filter_map(|(_, list)| list.expires_at).min()
    }

    /// The revoked certificates in a fixed order. A list that was issued again with the same content yields the same parts.
    pub(crate) fn parts(&self) -> impl Iterator<Item = &[u8]> {
        let mut lists: Vec<_> = self.0.iter().collect();
        lists.sort_by(|a, b| {
            let [left, right] =
                [a, b].map(|list| (&list.issuer.written, &list.key_id, &list.distribution_point));
            left.cmp(&right).then_with(|| a.serials().cmp(b.serials()))
        });
        lists.into_iter().flat_map(|list| {
            let key_id = list.key_id.as_deref().unwrap_or_default();
            let issuer = &*list.issuer.written;
            // Earlier releases accept the clients that such a list revokes, so their tickets are not valid here.
            let reencoded = list.is_reencoded.then_some(&b"respelt"[..]);
            [issuer, key_id].into_iter().chain(reencoded).chain(list.serials())
        })
    }
}

pub(super) fn seconds(now: UnixTime) -> i64 {
    i64::try_from(now.as_secs()).unwrap_or(i64::MAX)
}

//! The revoked clients of a listener, by all lists together.
//!
//! webpki's own check hashes a whole list in every handshake, and ignores a list whose distribution
//! point is encoded differently than in the certificate. Here, an entry revokes whatever the
//! scope of its list is, and all lists of a CA apply together. The scope only decides whether a
//! list is missing.

use super::crl;
use super::crl::{Crl, CrlContext, Issuer};
use crate::files::crl_file::CrlSections;
use crate::files::facts::CertificateFacts;
use crate::files::report::{FileReport, TlsReport};
use crate::files::{TlsFiles, crl_file, validity};
use crate::settings::CrlExpired;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::UnixTime;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use webpki::{Cert, Error, VerifiedPath};

#[derive(Clone, Debug, Default)]
pub(crate) struct Revocation {
    /// Sorted by their dates.
    lists: Vec<Arc<Crl>>,
    /// When the lists were read, in seconds since the epoch.
    read_at: i64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct RevocationRules {
    pub(crate) crl_expired: CrlExpired,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl Revocation {
    /// Reads all files of `crl`. `None` stands for a file whose mistakes have been reported.
    pub(crate) fn read_files(
        paths: &[PathBuf],
        files: &TlsFiles<'_>,
        report: &mut TlsReport,
    ) -> Vec<Option<CrlSections>> {
        let read = |index| crl_file::read(files, &mut report_of(paths, index, report));
        (0..paths.len()).map(read).collect()
    }

    /// Assigns the lists of all files to their CAs. `None`: mistakes have been reported. A file
    /// that cannot be used keeps its lists of `last_good`.
    pub(crate) fn new(
        context: &CrlContext<'_>,
        last_good: Option<&Self>,
        report: &mut TlsReport,
    ) -> Option<Self> {
        let mut all = Self { lists: Vec::new(), read_at: context.now };
        let mut is_good = true;
        for (index, lists) in context.lists.iter().enumerate() {
            let mut file = report_of(&context.settings.crl, index, report);
            let lists = lists.as_ref().and_then(|all| crl::with_signers(all, context, &mut file));
            if let Some(lists) = lists {
                for list in lists {
                    let line = list.line;
                    all.add(list.into(), line, &mut file);
                }
                continue;
            }
            let former =
                last_good.map(|last_good| last_good.of_file(file.path)).unwrap_or_default();
            is_good &= !former.is_empty();
            for list in former {
                all.add(list, None, &mut file);
            }
        }
        // The later of two lists counts, even if only a handshake shows that both are by one CA.
        all.lists.sort_by_key(|list| list.issued_at);
        is_good.then_some(all)
    }

    fn of_file(&self, path: &Path) -> Vec<Arc<Crl>> {
        let lists = self.lists.iter();
        lists.filter(|list| list.path == path).cloned().collect()
    }

    /// The newest list of a CA, or of a part of its certificates, counts: a list that is appended
    /// to a file replaces the older one.
    fn add(&mut self, list: Arc<Crl>, line: Option<usize>, file: &mut FileReport<'_>) {
        let mut others = self.lists.iter_mut();
        let Some(other) = others.find(|other| other.has_same_scope(&list)) else {
            self.lists.push(list);
            return;
        };
        let (date, other_date) = (validity::date(list.issued_at), validity::date(other.issued_at));
        let is_newer = list.compare_age(other, self.read_at).is_ge();
        let consequence = if is_newer { "takes the place of" } else { "is left out for" };
        let message = format_args!(
            "this list of {date} {consequence} another one by the same CA, of {other_date}"
        );
        file.warning(line, message);
        if is_newer {
            *other = list;
        }
    }

    /// When the lists were read, in seconds since the epoch.
    pub(crate) const fn read_at(&self) -> i64 {
        self.read_at
    }

    pub(crate) fn lists(&self) -> &[Arc<Crl>] {
        &self.lists
    }

    /// Keeps a former list in force.
    pub(crate) fn keep(&mut self, former: &Arc<Crl>) {
        if former.signer().is_some() {
            // Drop new lists that name the same key but were not verified with it. With a damaged
            // signature, such a list would refuse all clients of the CA.
            let key_id = former.key_id.as_deref();
            self.lists.retain(|list| list.signer().is_some() || !list.names_signer(key_id));
        }
        self.lists.push(Arc::clone(former));
        self.lists.sort_by_key(|list| list.issued_at);
    }

    /// Whether the CA with this key has revoked this serial number.
    pub(crate) fn has(&self, key: &[u8], serial: &[u8]) -> bool {
        self.signed_by(key).any(|list| list.has(serial))
    }

    pub(crate) fn signed_by(&self, key: &[u8]) -> impl Iterator<Item = &Arc<Crl>> {
        let is_by = move |list: &&Arc<Crl>| list.signer() == Some(key);
        self.lists.iter().filter(is_by)
    }

    /// The lists that apply to the clients of a listed CA: those of its own name, or else the others
    /// of its key.
    pub(crate) fn lists_of(&self, ca: &CertificateFacts) -> Vec<&Crl> {
        let signed = self.signed_by(&ca.public_key).map(|list| &**list);
        let (named, others): (Vec<_>, Vec<_>) =
            signed.partition(|list| list.issuer.canonical == ca.subject);
        if named.is_empty() { others } else { named }
    }

    /// Only the lists that have not expired.
    pub(crate) fn valid_at(&self, now: UnixTime) -> Self {
        let valid =
            self.lists.iter().filter(|list| list.expires_at.is_none_or(|at| seconds(now) <= at));
        Self { lists: valid.cloned().collect(), read_at: self.read_at }
    }

    /// Checks that no list revokes the client's certificate or one of its intermediates.
    pub(crate) fn check_path(
        &self,
        path: &VerifiedPath<'_>,
        rules: &RevocationRules,
        now: UnixTime,
    ) -> Result<(), Error> {
        let mut certificate = &**path.end_entity();
        for issuer in path.intermediate_certificates() {
            self.check(certificate, || Issuer::sent(issuer), rules, now)?;
            certificate = issuer;
        }
        self.check(certificate, || Issuer::listed(path.anchor()), rules, now)
    }

    /// The lists that apply to a certificate, which `issuer` has signed.
    pub(crate) fn lists_for(
        &self,
        certificate: &Cert<'_>,
        issuer: &Issuer<'_>,
        rules: &RevocationRules,
    ) -> Result<Vec<&Crl>, Error> {
        let name = certificate.issuer();
        let mut lists = Vec::new();
        for list in &self.lists {
            if list.applies_to(name, issuer, &rules.algorithms)? {
                lists.push(&**list);
            }
        }
        // A CA with two names may issue a list under each, with separate serial numbers.
        if lists.iter().any(|list| list.issuer.is(name)) {
            lists.retain(|list| list.issuer.is(name));
        }
        Ok(lists)
    }

    fn check<'a>(
        &self,
        certificate: &Cert<'_>,
        issuer: impl FnOnce() -> Issuer<'a>,
        rules: &RevocationRules,
        now: UnixTime,
    ) -> Result<(), Error> {
        if self.lists.is_empty() {
            return Ok(());
        }
        let lists = self.lists_for(certificate, &issuer(), rules)?;
        let mut expired_at = None;
        let is_same_part = |a: &Crl, b: &Crl| {
            a.issuer.canonical == b.issuer.canonical && a.distribution_point == b.distribution_point
        };
        for list in self.newest(lists, is_same_part) {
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
        self.lists.iter().map(|list| list.serials().len()).sum()
    }

    /// When the first list expires, in seconds since the epoch.
    pub(crate) fn good_until(&self) -> Option<i64> {
        let current = self.newest(self.lists.iter().map(|list| &**list), Crl::has_same_scope);
        current.iter().filter_map(|list| list.expires_at).min()
    }

    /// Whether `list` was issued after `other`.
    pub(crate) fn is_newer(&self, list: &Crl, other: &Crl) -> bool {
        list.compare_age(other, self.read_at).is_gt()
    }

    /// The newest of those `lists` that `is_same_part` takes for versions of each other.
    fn newest<'a>(
        &self,
        lists: impl IntoIterator<Item = &'a Crl>,
        is_same_part: impl Fn(&Crl, &Crl) -> bool,
    ) -> Vec<&'a Crl> {
        let mut newest: Vec<&Crl> = Vec::new();
        for list in lists {
            match newest.iter_mut().find(|other| is_same_part(other, list)) {
                Some(other) if list.compare_age(other, self.read_at).is_ge() => *other = list,
                Some(_) => {}
                None => newest.push(list),
            }
        }
        newest
    }

    /// The revoked certificates in a fixed order. A list that was issued again with the same
    /// content yields the same parts.
    pub(crate) fn parts(&self) -> impl Iterator<Item = &[u8]> {
        let mut lists: Vec<_> = self.lists.iter().collect();
        lists.sort_by(|a, b| {
            let [left, right] =
                [a, b].map(|list| (&list.issuer.written, &list.key_id, &list.distribution_point));
            left.cmp(&right).then_with(|| a.serials().cmp(b.serials()))
        });
        lists.into_iter().flat_map(|list| {
            let key_id = list.key_id.as_deref().unwrap_or_default();
            let issuer = &*list.issuer.written;
            // A client that one partition has let in must not resume where there is another one.
            let scope = list.distribution_point.as_deref();
            [issuer, key_id].into_iter().chain(scope).chain(list.serials())
        })
    }
}

/// The report of one of the files in `crl`.
fn report_of<'a>(paths: &'a [PathBuf], index: usize, report: &'a mut TlsReport) -> FileReport<'a> {
    let key = match paths.len() {
        1 => "crl".to_owned(),
        _ => format!("crl[{index}]"),
    };
    FileReport { key, path: &paths[index], report }
}

pub(super) fn seconds(now: UnixTime) -> i64 {
    i64::try_from(now.as_secs()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use crate::clients::tests::Fixture;
    use crate::files::crl_content::CrlContent;
    use crate::testing::{Ca, CrlOptions, der_of};

    /// The fixture's time is in 2027.
    #[test]
    fn the_crl_number_only_decides_between_equal_or_future_dates() {
        let root = Ca::new("root");
        let issuing = Ca::until(2040, "issuing", Some((&root, 1)));
        // The year and the number of each list.
        for (winner, loser) in [
            ((2026, 1), (2025, 2)),
            ((2026, 256), (2026, 255)),
            ((2026, 2), (2030, 1)),
            ((2030, 2), (2026, 1)),
            ((2030, 1), (2026, 1)),
        ] {
            let [winner, loser] = [(winner, 7), (loser, 8)].map(|((year, number), serial)| {
                issuing.list_with(year, &[serial], &CrlOptions { number, ..CrlOptions::default() })
            });
            for text in [format!("{winner}{loser}"), format!("{loser}{winner}")] {
                for listed in [&root, &issuing] {
                    let fixture = Fixture::new(&[listed], std::slice::from_ref(&text));
                    fixture.verify(&issuing.chain(7)).unwrap_err();
                    fixture.verify(&issuing.chain(8)).unwrap();
                }
            }
        }
    }

    #[test]
    fn a_list_from_a_clock_that_is_minutes_ahead_counts_by_its_date() {
        let ca = Ca::new("devices");
        let [old, new] = [(2026, 9), (2027, 3)].map(|(year, number)| {
            let list = ca.list_with(year, &[], &CrlOptions { number, ..CrlOptions::default() });
            CrlContent::parse(der_of(&list)).unwrap()
        });
        for (seconds_ahead, is_newer) in [(0, true), (4, true), (600, true), (601, false)] {
            let age = new.compare_age(&old, new.issued_at - seconds_ahead);
            assert_eq!(age.is_gt(), is_newer, "{seconds_ahead}");
        }
    }

    #[test]
    fn a_single_list_applies_whatever_its_date_except_for_a_released_certificate() {
        let ca = Ca::new("devices");
        let options = CrlOptions { released: Some(8), ..CrlOptions::default() };
        let fixture = Fixture::new(&[&ca], &[ca.list_with(2030, &[7], &options)]);
        fixture.verify(&[ca.client(7)]).unwrap_err();
        fixture.verify(&[ca.client(8)]).unwrap();
    }

    #[test]
    fn the_list_of_a_sent_ca_counts_for_its_key_under_any_name() {
        let root = Ca::new("root");
        let issuing = Ca::until(2040, "issuing", Some((&root, 1)));
        let namesake = Ca::until(2040, "respelt", Some((&root, 2)));
        let respelt = issuing.renamed("respelt");
        for list in [respelt.list(&[7]), respelt.list_without_key_id(2026, &[7])] {
            let fixture = Fixture::new(&[&root], &[list]);
            for _ in 0..2 {
                fixture.verify(&namesake.chain(7)).unwrap();
                fixture.verify(&issuing.chain(7)).unwrap_err();
                fixture.verify(&issuing.chain(8)).unwrap();
            }
        }
    }
}

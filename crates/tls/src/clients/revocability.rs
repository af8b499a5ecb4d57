//! Reports what can be revoked: the lists that cover each CA of `client_ca`, and where a revocation
//! would have no effect. Nothing here decides who gets in.
//!
//! The files do not show the CAs that only devices send, whether a CA has further partitions, or
//! which key has signed a revoked device. So the warning about the list of an old key is harmless
//! if all entries of the new key's list are of the new key. Any entry in a newer list of the old
//! key ends that warning, even if a device is still on the wrong list.

use super::crl::Crl;
use super::missing_lists::{self, MissingList};
use super::path::{self, ListedCertificate};
use super::revocation::Revocation;
use crate::files::crl_scope::{CrlScope, NeededScope};
use crate::files::facts::CertificateFacts;
use crate::files::report::{FileReport, shortened};
use crate::profile::{Profile, TlsSide};
use crate::settings::CrlMissing;
use std::sync::Arc;

const ADD_LIST: &str = "add a list for each CA to crl, an empty one if it has revoked nothing";

const ADD_PARTITION: &str = "add that partition to crl, or the CA's complete list";

/// The advice for a CA that has no list, while another key of the same name has one. The usual
/// advice, an empty list, would end the message, but the clients of this key that the other list
/// names would still get in.
const SIGN_WITH_EACH_KEY: &str = "the list of another key of that name does not apply, so have each key sign a list of its own \
                                  revoked certificates, and add it to crl";

/// CAs whose clients are refused, because a revocation list is missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CasWithoutList {
    /// Their names, for a message. If only a partition is missing, its description follows.
    pub names: String,
    /// What the operator has to do.
    pub advice: &'static str,
    lists: Vec<MissingList>,
}

impl CasWithoutList {
    pub(super) fn includes(&self, list: &MissingList) -> bool {
        self.lists.contains(list)
    }
}

impl From<MissingList> for CasWithoutList {
    fn from(list: MissingList) -> Self {
        let advice = if list.part.is_some() { ADD_PARTITION } else { ADD_LIST };
        Self { names: list.whose(), advice, lists: vec![list] }
    }
}

/// Reports on the trusted certificates of one file, if the listener has revocation lists. `all`
/// also has the revoked ones, whose lists an operator may take for those of an earlier key.
pub(super) fn report(
    listed: &[ListedCertificate],
    all: &[CertificateFacts],
    revocation: &Revocation,
    crl_missing: CrlMissing,
    file: &mut FileReport<'_>,
) -> Vec<CasWithoutList> {
    if revocation.lists().is_empty() {
        return Vec::new();
    }
    let mut missing = report_missing_lists(listed, revocation, crl_missing, file);
    if crl_missing == CrlMissing::Refuse {
        missing.extend(report_missing_partitions(listed, revocation, file));
    }
    let listed: Vec<_> = listed.iter().filter(|one| one.facts.may_sign().is_ok()).collect();
    let cas: Vec<_> = listed.iter().map(|one| &one.facts).collect();
    let all: Vec<_> = all.iter().filter(|facts| facts.may_sign().is_ok()).collect();
    for one in &listed {
        report_lists(&one.facts, &all, revocation, file);
        report_list_of_later_key(&one.facts, &all, revocation, file);
        report_missing_issuer(one, &cas, file);
    }
    missing
}

/// For a file that has changed without a reload: puts the CAs from `before` back if `read` adds the
/// issuer of one of them, and that issuer has no list. All clients of that CA would be refused
/// within seconds, on every host that has got the file.
pub(super) fn keep_if_locked_out(
    read: &mut Arc<[CertificateFacts]>,
    before: &Arc<[CertificateFacts]>,
    revocation: &Revocation,
    file: &mut FileReport<'_>,
) {
    let has_key = |all: &[CertificateFacts], ca: &CertificateFacts| {
        all.iter().any(|one| one.public_key == ca.public_key)
    };
    let locks_out = |added: &&CertificateFacts| {
        let mut below =
            before.iter().filter(|ca| ca.issuer == added.subject && ca.issuer != ca.subject);
        !has_key(before, added)
            && !before.iter().any(|ca| ca.subject == added.subject)
            && revocation.signed_by(&added.public_key).next().is_none()
            && below.any(|ca| has_key(read, ca))
    };
    let Some(added) = read.iter().find(locks_out).filter(|_| !revocation.lists().is_empty()) else {
        return;
    };
    let message = format_args!(
        "crl has no list of {}, so the clients of the CAs below it would be refused; {ADD_LIST}",
        added.name
    );
    file.mistake::<()>(Some(added.line), message);
    *read = Arc::clone(before);
}

/// The CAs that can still vouch for a client. Those that have expired or sign only for servers sign
/// no list either, and need none.
fn in_service(listed: &[ListedCertificate], now: i64) -> Vec<&CertificateFacts> {
    let signs_clients = |facts: &CertificateFacts| {
        Profile::read(&facts.der)
            .is_some_and(|profile| path::check_authority(TlsSide::Client, &profile).is_ok())
    };
    let living = listed.iter().zip(path::ends(listed)).filter(|(_, end)| now <= *end);
    living.map(|(one, _)| &one.facts).filter(|facts| signs_clients(facts)).collect()
}

fn report_missing_lists(
    listed: &[ListedCertificate],
    revocation: &Revocation,
    crl_missing: CrlMissing,
    file: &mut FileReport<'_>,
) -> Vec<CasWithoutList> {
    let cas = in_service(listed, revocation.read_at());
    let without = cas.iter().filter(|ca| revocation.signed_by(&ca.public_key).next().is_none());
    let (doubtful, without): (Vec<&CertificateFacts>, Vec<_>) = without
        .partition(|ca| crl_missing == CrlMissing::Refuse && may_be_pinned(ca, listed, revocation));
    if let Some(first) = doubtful.first() {
        let message = format_args!(
            "crl has no list of {}; a device with that very certificate gets in, but clients that it has signed are refused; if it \
             is a CA, {ADD_LIST}",
            shortened(doubtful.iter().map(|ca| ca.name.clone()))
        );
        file.warning(Some(first.line), message);
    }
    let (rekeyed, others): (Vec<&CertificateFacts>, _) = without.into_iter().partition(|ca| {
        cas.iter().any(|other| is_other_key_of(other, ca))
            || revocation.lists().iter().any(|list| list.issuer.canonical == ca.subject)
    });
    let mut missing = Vec::new();
    for (cas, advice) in [(others, ADD_LIST), (rekeyed, SIGN_WITH_EACH_KEY)] {
        let Some(line) = cas.first().map(|first| Some(first.line)) else {
            continue;
        };
        let names = shortened(cas.iter().map(|ca| ca.name.clone()));
        let gap = format!("crl has no list of {names}");
        if crl_missing == CrlMissing::Accept {
            file.warning(
                line,
                format_args!("{gap}, so no certificate from there counts as revoked; {advice}"),
            );
            continue;
        }
        let remedy = format!("{advice}, or write crl_missing = \"accept\"");
        file.lockout(line, format_args!("{gap}, so all clients from there are refused; {remedy}"));
        let lists =
            cas.iter().map(|ca| MissingList { ca: ca.name.clone(), is_listed: true, part: None });
        missing.push(CasWithoutList { names, advice, lists: lists.collect() });
    }
    missing
}

/// Reports the partitions whose lack the files show: that for a listed intermediate, and the rest
/// of lists that are only for some reasons.
fn report_missing_partitions(
    listed: &[ListedCertificate],
    revocation: &Revocation,
    file: &mut FileReport<'_>,
) -> Vec<CasWithoutList> {
    let cas = in_service(listed, revocation.read_at());
    let above = missing_lists::above(listed, revocation);
    let mut missing: Vec<CasWithoutList> = Vec::new();
    for (ListedCertificate { facts, .. }, list) in listed.iter().zip(&above) {
        // A renewed CA is in the file twice, and one covered certificate is enough.
        let mut all = listed.iter().zip(&above);
        let is_covered =
            all.any(|(other, list)| other.facts.public_key == facts.public_key && list.is_none());
        let list = list.clone().filter(|list| list.part.is_some() && !is_covered).or_else(|| {
            let lists = revocation.lists_of(facts);
            let covers_nobody = !covers_kind(&lists, false) && !covers_kind(&lists, true);
            let part = Some("all reasons of a revocation".to_owned());
            let list = MissingList { ca: facts.name.clone(), is_listed: true, part };
            (covers_nobody && !lists.is_empty()).then_some(list)
        });
        if let Some(list) = list
            && cas.iter().any(|ca| ca.der == facts.der)
            && !missing.iter().any(|known| known.includes(&list))
        {
            let message = format_args!(
                "crl has no list of {}, so all clients of {} are refused; {ADD_PARTITION}, or write crl_missing = \"accept\"",
                list.whose(),
                facts.name
            );
            file.lockout(Some(facts.line), message);
            missing.push(list.into());
        }
    }
    missing
}

/// Whether the lists of a CA cover any of its intermediates, or any of its devices.
fn covers_kind(lists: &[&Crl], is_ca: bool) -> bool {
    CrlScope::cover(lists.iter().map(|list| &list.scope), &NeededScope::without_point(is_ca))
}

/// Whether a certificate that counts as a CA may be a device's own, which needs no list. It is a
/// CA if the files show that it signs. It also is if no list is by a listed CA, because those lists
/// then belong to intermediates that need a root.
fn may_be_pinned(
    facts: &CertificateFacts,
    listed: &[ListedCertificate],
    revocation: &Revocation,
) -> bool {
    let lists = revocation.lists();
    let mut issuers = listed.iter().flat_map(|one| &one.issuers);
    Profile::read(&facts.der).is_some_and(|profile| profile.is_root_or_device())
        && lists.iter().any(|list| list.signer().is_some())
        && lists.iter().all(|list| list.issuer.canonical != facts.subject)
        && issuers.all(|at| listed[*at].facts.public_key != facts.public_key)
}

fn is_other_key_of(other: &CertificateFacts, ca: &CertificateFacts) -> bool {
    other.subject == ca.subject && other.public_key != ca.public_key
}

fn place(list: &Crl) -> String {
    let line = list.line.map(|line| format!(", line {line}"));
    format!("in {}{}", list.path.display(), line.unwrap_or_default())
}

fn report_lists(
    ca: &CertificateFacts,
    cas: &[&CertificateFacts],
    revocation: &Revocation,
    file: &mut FileReport<'_>,
) {
    let name = &ca.name;
    let lists = revocation.lists_of(ca);
    if lists.is_empty() {
        return;
    }
    let described = shortened(lists.iter().map(|list| match list.scope.describe() {
        Some(partition) => format!("the partition for {partition} {}", place(list)),
        None => format!("the list {}", place(list)),
    }));
    let mut note = format!("the clients of {name} are covered by {described}");
    if !covers_kind(&lists, false) {
        note.push_str("; that covers no device which this CA has signed itself");
    } else if lists.iter().all(|list| list.scope.describe().is_some()) {
        note.push_str("; if the CA has further partitions, crl needs all of them");
    }
    if cas.iter().any(|other| is_other_key_of(other, ca)) {
        note.push_str("; the list of another key of that name does not apply to them");
    }
    file.note_at(ca.line, note);
    let same_key = || cas.iter().filter(|other| other.public_key == ca.public_key);
    let unused = revocation.signed_by(&ca.public_key).filter(|list| {
        same_key().all(|other| other.subject != list.issuer.canonical)
            && !lists.iter().any(|used| used.issuer == list.issuer)
    });
    for list in unused {
        let message = format_args!(
            "the list of {} {} does not apply to the clients of {name}, whose key has signed it, because that CA has a list under its own \
             name; remove the outdated one",
            list.issuer_name,
            place(list)
        );
        file.warning(Some(ca.line), message);
    }
}

/// Warns if the list of a later key of this CA has entries that the list of this key lacks. After a
/// change of keys, many CAs put all revoked certificates on one list and sign it with the new key,
/// which revokes no certificate of the old key. A list of the old key that is empty or no longer
/// renewed hides that.
fn report_list_of_later_key(
    ca: &CertificateFacts,
    cas: &[&CertificateFacts],
    revocation: &Revocation,
    file: &mut FileReport<'_>,
) {
    let own = revocation.lists_of(ca);
    let age = |facts: &CertificateFacts| (facts.validity.map(|(begin, _)| begin), facts.line);
    let later_keys = cas.iter().filter(|other| is_other_key_of(other, ca) && age(other) > age(ca));
    let mut later_lists = later_keys.flat_map(|other| revocation.lists_of(other));
    let is_left_behind = |by: &Crl| {
        own.iter().all(|list| list.serials().len() == 0 || revocation.is_newer(by, list))
            && by.serials().any(|serial| !own.iter().any(|list| list.has(serial)))
    };
    if !own.is_empty()
        && let Some(later) = later_lists.find(|list| is_left_behind(list))
    {
        let message = format_args!(
            "the list {} is by another key of {}, and has entries that this key's older or empty list lacks; they revoke no certificate \
             of this key, so revoke each device with the key that signed it, and have this key go on signing its own list",
            place(later),
            ca.name
        );
        file.warning(Some(ca.line), message);
    }
}

/// Warns of an intermediate whose issuer is not in the file. A client's path ends at that
/// intermediate, so no list that could revoke it is consulted.
fn report_missing_issuer(
    ca: &ListedCertificate,
    cas: &[&CertificateFacts],
    file: &mut FileReport<'_>,
) {
    let ListedCertificate { facts, issuers, .. } = ca;
    let is_root = |other: &&CertificateFacts| {
        other.public_key == facts.public_key && other.issuer == other.subject
    };
    if issuers.is_empty() && !cas.iter().any(is_root) {
        let message = format_args!(
            "{} cannot be revoked, because its issuer is not in this file; to refuse its clients, you would have to remove it, or else \
             list every CA up to the root, which also trusts what else they sign",
            facts.name
        );
        file.warning(Some(facts.line), message);
    }
}

#[cfg(test)]
mod tests {
    use crate::clients::tests::Fixture;
    use crate::testing::{Ca, CrlOptions};
    use rcgen::CrlScope;

    fn notes(fixture: &Fixture) -> String {
        fixture.report.notes.iter().map(|note| format!("{note}\n")).collect::<Vec<_>>().concat()
    }

    #[test]
    fn each_ca_is_shown_with_its_list_and_a_partition_as_such() {
        let root = Ca::new("root");
        let issuing = Ca::until(2040, "issuing", Some((&root, 1)));
        let uri = Some("http://a.test/1.crl");
        let options = CrlOptions { uri, scope: Some(CrlScope::CaCertsOnly), ..Default::default() };
        let lists = [root.list(&[]), issuing.list_with(2026, &[], &options)];
        let fixture = Fixture::new(&[&root, &issuing], &lists);
        let notes = notes(&fixture);
        for expected in [
            "CN=root are covered by the list in 0.crl, line 1\n",
            "CN=issuing are covered by the partition for http://a.test/1.crl (only CAs) in 1.crl, line 1; that covers no device",
        ] {
            assert!(notes.contains(expected), "{notes}");
        }
        assert_eq!(fixture.warnings(), "");
    }

    #[test]
    fn a_ca_without_a_list_is_named_only_beside_one_that_has_a_list() {
        let root = Ca::new("root");
        let issuing = Ca::until(2040, "issuing", Some((&root, 1)));
        for (lists, is_named) in [
            (vec![], false),
            (vec![root.list(&[])], true),
            (vec![root.list(&[]), issuing.list(&[])], false),
            // A revoked CA has no clients.
            (vec![root.list(&[1])], false),
        ] {
            let warnings = Fixture::new(&[&root, &issuing], &lists).warnings();
            assert_eq!(warnings.contains("no list of CN=issuing"), is_named, "{warnings}");
            assert_eq!(warnings.contains("an empty one"), is_named, "{warnings}");
        }
    }

    #[test]
    fn an_old_key_is_warned_of_until_it_signs_a_current_list_of_its_own() {
        let [old, new] = ["devices", "devices"].map(Ca::new);
        let of_old = |year, serials| old.list_with(year, serials, &CrlOptions::default());
        for (own, is_warned) in [
            (String::new(), true),
            (of_old(2027, &[]), true),
            (of_old(2025, &[6]), true),
            (of_old(2025, &[6, 7]), false),
            (of_old(2026, &[6]), false),
        ] {
            let warnings = Fixture::new(&[&old, &new], &[own + &new.list(&[7])]).warnings();
            assert_eq!(warnings.contains("another key"), is_warned, "{warnings}");
            assert!(!warnings.contains("an empty one"), "{warnings}");
            let advises_key = warnings.contains("revoke each device with the key that signed it");
            assert_eq!(advises_key, warnings.contains("has entries"), "{warnings}");
        }
    }

    #[test]
    fn the_list_of_a_revoked_later_key_is_warned_of_too() {
        let root = Ca::new("root");
        let [old, new] = [1, 2].map(|serial| Ca::until(2040, "issuing", Some((&root, serial))));
        let lists = [root.list(&[2]), old.list(&[]), new.list(&[7])];
        let warnings = Fixture::new(&[&root, &old, &new], &lists).warnings();
        assert!(warnings.contains("another key of CN=issuing"), "{warnings}");
    }

    #[test]
    fn an_intermediate_without_its_issuer_is_warned_of_if_there_are_lists() {
        let root = Ca::new("root");
        let policy = Ca::until(2040, "policy", Some((&root, 1)));
        let issuing = Ca::until(2040, "issuing", Some((&policy, 1)));
        let lists = [&root, &policy, &issuing].map(|ca| ca.list(&[]));
        let warnings = Fixture::new(&[&root, &issuing], &lists).warnings();
        assert!(warnings.contains("CN=issuing cannot be revoked"), "{warnings}");
        assert_eq!(Fixture::new(&[&root, &policy, &issuing], &lists).warnings(), "");
        assert_eq!(Fixture::new(&[&root, &issuing], &[]).warnings(), "");
    }

    #[test]
    fn a_list_covers_each_name_of_its_key_that_has_none_of_its_own() {
        let new = Ca::new("new");
        let mut old = new.renamed("old");
        old.certificate = new.certified("old", &old);
        for (own, revoked, file) in [(None, 7, 0), (Some(old.list(&[8])), 8, 1)] {
            let lists: Vec<_> = [new.list(&[7])].into_iter().chain(own).collect();
            let fixture = Fixture::new(&[&old, &new], &lists);
            for serial in [7, 8] {
                assert_eq!(fixture.verify(&[old.client(serial)]).is_err(), serial == revoked);
                assert_eq!(fixture.verify(&[new.client(serial)]).is_err(), serial == 7);
            }
            let notes = notes(&fixture);
            assert!(notes.contains(&format!("CN=old are covered by the list in {file}.crl")));
            assert!(notes.contains("CN=new are covered by the list in 0.crl"), "{notes}");
            assert_eq!(fixture.warnings(), "");
        }
    }

    #[test]
    fn a_misnamed_list_that_another_one_hides_is_warned_of() {
        let ca = Ca::new("devices");
        let lists = [ca.list(&[]), ca.renamed("respelt").list(&[7])];
        let warnings = Fixture::new(&[&ca], &lists).warnings();
        assert!(warnings.contains("CN=respelt in 1.crl, line 1 does not apply"), "{warnings}");
    }
}

//! Notices when a CA is left without its revocation list, because its revoked clients would get in.
//!
//! Within a process, each list needs a successor, or it stays in force. After a start there is
//! nothing to compare with, so only the CAs of `client_ca` can be seen to lack a list.

use super::crl::{Crl, CrlContext};
use super::revocation::Revocation;
use crate::files::facts::CertificateFacts;
use crate::files::report::{FileReport, TlsReport, shortened};
use std::sync::Arc;

/// Which CAs of a listener have revocation lists.
#[derive(Debug, Default)]
pub(crate) struct ListCoverage {
    /// The lists that need a successor when the files are read again.
    expected: Vec<Arc<Crl>>,
    /// The files lack a list that is still in force.
    pub(crate) has_lost_list: bool,
}

impl ListCoverage {
    /// Compares newly `read` lists with the former ones, and adds those that are lost, each with a
    /// mistake. `former_cas` were in `client_ca` until now.
    pub(super) fn follow(
        &self,
        former_cas: &[&CertificateFacts],
        read: &mut Revocation,
        context: &CrlContext<'_>,
        report: &mut TlsReport,
    ) -> Self {
        let mut lost = Vec::new();
        let mut expected = Vec::new();
        for former in &self.expected {
            let successors = read.lists().iter();
            let successors: Vec<_> =
                successors.filter(|list| list.is_by_ca_of(former, &context.algorithms)).collect();
            // If the configuration names other files, the list was removed on purpose.
            let is_needed = context.settings.crl.contains(&former.path)
                && may_have_clients(former, former_cas, &context.authorities, read);
            if is_needed && self.is_lost(former, &successors, context) {
                lost.push(Arc::clone(former));
            }
            expected.extend(successors.into_iter().map(Arc::as_ptr));
        }
        for list in &lost {
            read.keep(list);
            expected.push(Arc::as_ptr(list));
            let message = format_args!(
                "the list of {} is missing in this file, so the certificates that it revokes might be accepted again; put it back, or rename \
                 the file in crl to confirm the removal",
                list.issuer_name
            );
            FileReport { key: "crl".to_owned(), path: &list.path, report }
                .mistake::<()>(None, message);
        }
        // A stranger's list that came with a wrong file may leave with it.
        let lists = read.lists().iter().filter(|list| {
            lost.is_empty() || list.signer().is_some() || expected.contains(&Arc::as_ptr(list))
        });
        Self { expected: lists.cloned().collect(), has_lost_list: !lost.is_empty() }
    }

    /// A CA may split its list by distribution points, and may move them. So a part only counts as
    /// lost if fewer parts are left. `successors`: the new lists of its CA.
    fn is_lost(&self, former: &Crl, successors: &[&Arc<Crl>], context: &CrlContext<'_>) -> bool {
        let is_replaced = successors.iter().any(|list| {
            list.distribution_point.is_none()
                || list.distribution_point == former.distribution_point
        });
        let parts =
            self.expected.iter().filter(|list| list.is_by_ca_of(former, &context.algorithms));
        !is_replaced && successors.len() < parts.count()
    }
}

/// Whether clients of the list's CA can still get in: the CA is in `client_ca`, or they can send it
/// as an intermediate, and it is not revoked itself.
fn may_have_clients(
    list: &Crl,
    former_cas: &[&CertificateFacts],
    cas: &[&CertificateFacts],
    read: &Revocation,
) -> bool {
    let stays = |former: &CertificateFacts| cas.iter().any(|ca| ca.public_key == former.public_key);
    match former_cas.iter().find(|ca| list.signer() == Some(&ca.public_key)) {
        Some(root) if root.issuer == root.subject => stays(root),
        Some(listed) => {
            let mut issuers = cas.iter().filter(|ca| ca.subject == listed.issuer).peekable();
            let is_alone = issuers.peek().is_none() && stays(listed);
            is_alone || issuers.any(|ca| !read.has(&ca.public_key, &listed.serial))
        }
        // It is unknown which of the former CAs has signed this intermediate.
        None => former_cas.iter().any(|former| stays(former)),
    }
}

/// Warns of the `trusted` CAs that have no list while others have one. Returns their names.
pub(super) fn report_cas_without_list(
    trusted: &[&CertificateFacts],
    revocation: &Revocation,
    file: &mut FileReport<'_>,
) -> Option<String> {
    revocation.lists().first()?;
    let without = trusted.iter().filter(|facts| {
        facts.may_sign().is_ok() && revocation.signed_by(&facts.public_key).next().is_none()
    });
    let line = without.clone().next()?.line;
    let names = shortened(without.map(|facts| facts.name.clone()));
    let message = format_args!(
        "crl has no list of {names}, so no certificate from there counts as revoked; add a list for each CA, an empty one if it has \
         revoked nothing"
    );
    file.warning(Some(line), message);
    Some(names)
}

#[cfg(test)]
mod tests {
    use crate::clients::tests::Fixture;
    use crate::testing::{Ca, CrlOptions, der_of, pem};

    fn root_and_issuing() -> (Ca, Ca) {
        let root = Ca::new("root");
        let issuing = Ca::until(2040, "issuing", Some((&root, 1)));
        (root, issuing)
    }

    /// Returns the number of mistakes.
    fn replace_lists(fixture: &mut Fixture, lists: &str) -> usize {
        fixture.folder.write("0.crl", lists);
        fixture.read();
        fixture.mistakes().len()
    }

    #[test]
    fn the_list_of_a_ca_that_only_devices_send_stays_until_it_has_a_successor() {
        let (root, issuing) = root_and_issuing();
        let twin = Ca::until(2040, "issuing", Some((&root, 2)));
        for was_sent in [false, true] {
            let mut fixture = Fixture::new(&[&root], &[root.list(&[]) + &issuing.list(&[7])]);
            if was_sent {
                fixture.verify(&issuing.chain(8)).unwrap();
            }
            for instead in [twin.list(&[]), String::new()] {
                assert_eq!(replace_lists(&mut fixture, &(root.list(&[]) + &instead)), 1);
                assert!(fixture.mistakes()[0].contains("the list of CN=issuing is missing"));
                fixture.verify(&issuing.chain(7)).unwrap_err();
                fixture.verify(&issuing.chain(8)).unwrap();
            }
            assert_eq!(replace_lists(&mut fixture, &(root.list(&[]) + &issuing.list(&[]))), 0);
            fixture.verify(&issuing.chain(7)).unwrap();
        }
    }

    #[test]
    fn a_list_with_a_damaged_signature_is_no_successor() {
        let (root, issuing) = root_and_issuing();
        for next in [issuing.list(&[]), issuing.list_without_key_id(2026, &[])] {
            let mut fixture = Fixture::new(&[&root], &[issuing.list(&[7])]);
            fixture.verify(&issuing.chain(8)).unwrap();
            let mut damaged = der_of(&next);
            *damaged.last_mut().unwrap() ^= 1;
            assert_eq!(replace_lists(&mut fixture, &pem("X509 CRL", &damaged)), 1);
            fixture.verify(&issuing.chain(7)).unwrap_err();
            fixture.verify(&issuing.chain(8)).unwrap();
        }
    }

    #[test]
    fn a_list_leaves_with_its_ca_unless_devices_can_still_send_that() {
        let (root, issuing) = root_and_issuing();
        let other = Ca::new("other");
        for (staying, revoked, lost) in [(&other, 7, 0), (&root, 7, 1), (&root, 1, 0)] {
            let all = [&root, &issuing, &other];
            let mut fixture = Fixture::new(&all, &[all.map(|ca| ca.list(&[7])).concat()]);
            fixture.folder.write("ca.crt", &staying.pem());
            assert_eq!(replace_lists(&mut fixture, &staying.list(&[revoked])), lost);
            fixture.verify(&issuing.chain(7)).unwrap_err();
        }
    }

    #[test]
    fn the_parts_of_a_list_may_move_or_merge_but_not_become_fewer() {
        let ca = Ca::new("devices");
        let [a, b, c] = ["http://a.test", "http://b.test", "http://c.test"].map(|uri| {
            ca.list_with(2026, &[7], &CrlOptions { uri: Some(uri), ..CrlOptions::default() })
        });
        for (next, lost) in [(format!("{a}{c}"), 0), (ca.list(&[7]), 0), (a.clone(), 1)] {
            let mut fixture = Fixture::new(&[&ca], &[format!("{a}{b}")]);
            assert_eq!(replace_lists(&mut fixture, &next), lost);
        }
    }

    #[test]
    fn a_ca_without_a_list_is_named_only_beside_one_that_has_a_list() {
        let (root, issuing) = root_and_issuing();
        for (lists, is_named) in [
            (vec![], false),
            (vec![root.list(&[])], true),
            (vec![root.list(&[]), issuing.list(&[])], false),
            // A revoked CA has no clients.
            (vec![root.list(&[1])], false),
        ] {
            let warnings = Fixture::new(&[&root, &issuing], &lists).warnings();
            assert_eq!(warnings.contains("no list of CN=issuing"), is_named, "{warnings}");
        }
    }
}

//! Keeps the revocation list of a CA in force when it vanishes from the files, as after a failed
//! download. Without it, all clients of that CA would be refused, or with `crl_missing = "accept"`
//! the revoked ones would get in.
//!
//! Within a process, each list needs a successor, or it stays in force for as long as clients of
//! its CA can get in. After a start there is nothing to compare with.
//!
//! That includes the list of a CA which `client_ca` has never had, because devices may send it as
//! an intermediate. Such a list leaves only when `crl` names other files, or when all of
//! `client_ca` is replaced at once. The list of a removed CA is still needed while its devices can
//! reach a listed one, as by a cross certificate.

use super::ca_history::{CaAccess, CaChange, CaHistory};
use super::crl::{self, Crl, CrlContext};
use super::revocation::Revocation;
use crate::files::report::{FileReport, TlsReport};
use std::sync::Arc;

/// Which CAs of a listener have revocation lists.
#[derive(Debug, Default)]
pub(crate) struct ListCoverage {
    /// The lists in force. When the files are read again, they must still have each of them, or a
    /// list that replaces it.
    expected: Vec<Arc<Crl>>,
    cas: CaHistory,
    /// The files lack a list that is still in force.
    pub(crate) has_lost_list: bool,
}

impl ListCoverage {
    /// Compares the newly `read` lists with the former ones, and returns the new coverage. A former
    /// list that is missing but still needed is reported as a mistake and added to `read`.
    pub(super) fn follow(
        &self,
        read: &mut Revocation,
        context: &CrlContext<'_>,
        report: &mut TlsReport,
    ) -> Self {
        let cas = self.cas.next(&context.authorities);
        let algorithms = &context.algorithms;
        let change = CaChange { before: &self.cas, after: &cas, revocation: read, algorithms };
        // As a side effect, `is_lost` finds the signers of the new lists. `access` needs those to
        // see which CAs are revoked, so all results are collected first.
        let missing = self.expected.iter().filter(|one| self.is_lost(one, read, context));
        let mut lost = Vec::new();
        for former in missing.collect::<Vec<_>>() {
            // If the configuration names other files, the list was removed on purpose.
            let is_named = context.settings.crl.contains(&former.path);
            let access = change.access(former);
            if is_named && access != CaAccess::Closed {
                report_lost(former, access, report);
                lost.push(former);
            }
        }
        for list in &lost {
            read.keep(list);
        }
        // If lists were lost, the file may be a wrong one. A new list of an unknown CA in it is not
        // expected again, or restoring the right file would count as a loss.
        let expected = read.lists().iter().filter(|list| {
            let has_predecessor = (self.expected.iter())
                .any(|former| Arc::ptr_eq(list, former) || list.is_by_ca_of(former, algorithms));
            lost.is_empty() || has_predecessor || list.signer().is_some()
        });
        Self { expected: expected.cloned().collect(), cas, has_lost_list: !lost.is_empty() }
    }

    /// Whether `read` has no replacement for the `former` list. A CA may split its list by
    /// distribution points, and may change these. So a part only counts as lost if the CA has fewer
    /// parts than before, or if a certificate that has relied on it is no longer covered.
    fn is_lost(&self, former: &Crl, read: &Revocation, context: &CrlContext<'_>) -> bool {
        let is_of_ca = |list: &&Arc<Crl>| list.is_by_ca_of(former, &context.algorithms);
        let successors: Vec<_> = read.lists().iter().filter(is_of_ca).collect();
        if let Some(needed) = former.relied_on_for.get() {
            let successors: Vec<&Crl> = successors.iter().map(|list| &***list).collect();
            if !crl::rely_on(&successors, needed) {
                return true;
            }
        }
        let is_replaced = successors.iter().any(|list| {
            list.distribution_point.is_none()
                || list.distribution_point == former.distribution_point
        });
        let parts = self.expected.iter().filter(is_of_ca);
        !is_replaced && successors.len() < parts.count()
    }
}

fn report_lost(list: &Crl, access: CaAccess, report: &mut TlsReport) {
    let reason = match access {
        CaAccess::Open => "clients of that CA can still get in",
        _ => "it is unknown whether clients still send that CA as an intermediate",
    };
    let message = format_args!(
        "the list of {}{} is missing in this file, and {reason}; put it back, or rename the file in crl to confirm the removal",
        list.issuer_name,
        list.scope.describe().map(|part| format!(" for {part}")).unwrap_or_default()
    );
    FileReport { key: "crl".to_owned(), path: &list.path, report }.mistake::<()>(None, message);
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

    /// Writes `client_ca`, and has the files read.
    fn replace_cas(fixture: &mut Fixture, cas: &[&Ca]) {
        fixture.folder.write("ca.crt", &cas.iter().map(|ca| ca.pem()).collect::<String>());
        fixture.read();
        assert_eq!(fixture.mistakes(), [""; 0]);
    }

    #[test]
    fn a_list_may_leave_long_after_its_root_also_beside_a_new_key_of_that_name() {
        let (root, issuing) = root_and_issuing();
        for name in ["root", "other"] {
            let next = Ca::new(name);
            let lists = || [&root, &issuing, &next].map(|ca| ca.list_without_key_id(2026, &[7]));
            let mut fixture = Fixture::new(&[&root, &issuing, &next], &[lists().concat()]);
            replace_cas(&mut fixture, &[&next]);
            assert_eq!(replace_lists(&mut fixture, &lists().concat()), 0);
            assert_eq!(replace_lists(&mut fixture, &next.list(&[7])), 0);
        }
    }

    #[test]
    fn a_list_that_may_be_damaged_is_refused_unless_a_newer_one_replaces_it() {
        let [ours, namesake] = ["devices", "devices"].map(Ca::new);
        for (year, is_refused) in [(2025, false), (2027, true)] {
            let lists = [namesake.list_without_key_id(year, &[]), ours.list(&[7])];
            assert_eq!(Fixture::new(&[&ours], &lists).clients.is_none(), is_refused);
        }
    }

    #[test]
    fn the_list_of_an_intermediate_outlasts_its_place_in_client_ca() {
        let (root, upper) = root_and_issuing();
        let lower = Ca::until(2040, "lower", Some((&upper, 1)));
        for (leaving, reason) in [(&upper, "can still get in"), (&lower, "it is unknown")] {
            let mut fixture =
                Fixture::new(&[&root, leaving], &[root.list(&[]) + &leaving.list(&[7])]);
            replace_cas(&mut fixture, &[&root]);
            assert_eq!(replace_lists(&mut fixture, &root.list(&[])), 1);
            assert!(fixture.mistakes()[0].contains(reason), "{:?}", fixture.mistakes());
        }
    }

    #[test]
    fn the_list_of_a_sent_ca_outlasts_the_root_below_which_it_was_seen() {
        let (root, issuing) = root_and_issuing();
        let next = Ca::new("next");
        let mut fixture = Fixture::new(&[&root, &next], &[next.list(&[]) + &issuing.list(&[7])]);
        fixture.verify(&issuing.chain(8)).unwrap();
        replace_cas(&mut fixture, &[&next]);
        assert_eq!(replace_lists(&mut fixture, &next.list(&[])), 1);
        let below_next = issuing.certified("issuing", &next);
        let chain = |serial| [issuing.client(serial), below_next.der().clone()];
        fixture.verify(&chain(7)).unwrap_err();
        fixture.verify(&chain(8)).unwrap();
    }

    #[test]
    fn the_devices_of_a_ca_that_has_left_with_its_list_stay_out_whatever_they_send() {
        let [old, next] = ["old", "next"].map(Ca::new);
        let crossed = old.certified("old", &next);
        let chain = |serial| [old.client(serial), crossed.der().clone()];
        let mut fixture = Fixture::demanding(&[&old, &next], &[old.list(&[7]) + &next.list(&[])]);
        replace_cas(&mut fixture, &[&next]);
        fixture.verify(&chain(8)).unwrap();
        fixture.verify(&chain(7)).unwrap_err();
        assert_eq!(replace_lists(&mut fixture, &next.list(&[])), 0);
        fixture.verify(&chain(7)).unwrap_err();
    }

    #[test]
    fn a_list_that_vanishes_from_a_running_listener_locks_no_device_out() {
        let (root, issuing) = root_and_issuing();
        for listed in [&[&root][..], &[&root, &issuing]] {
            for left in [root.list(&[]), issuing.list(&[7]), String::new()] {
                let mut fixture =
                    Fixture::demanding(listed, &[root.list(&[]) + &issuing.list(&[7])]);
                assert_eq!(replace_lists(&mut fixture, &left), 1);
                fixture.verify(&issuing.chain(8)).unwrap();
                fixture.verify(&issuing.chain(7)).unwrap_err();
            }
        }
    }

    #[test]
    fn the_list_of_a_revoked_ca_may_leave_although_clients_send_that_ca() {
        let (root, issuing) = root_and_issuing();
        let chain = [&issuing.chain(8)[..], &[Ca::new("other").certificate.der().clone()]].concat();
        let mut fixture = Fixture::new(&[&root, &issuing], &[root.list(&[]) + &issuing.list(&[7])]);
        fixture.verify(&chain).unwrap();
        assert_eq!(replace_lists(&mut fixture, &(root.list(&[1]) + &issuing.list(&[7]))), 0);
        fixture.verify(&chain).unwrap_err();
        assert_eq!(replace_lists(&mut fixture, &root.list(&[1])), 0);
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
}

//! Lists that a CA has split, and what operators learn of a missing one.

use super::tests::Fixture;
use crate::testing::{Ca, CrlOptions};
use rcgen::CrlScope;
use rustls::pki_types::CertificateDer;

const A: &str = "http://ca.test/a.crl";
const B: &str = "http://ca.test/b.crl";
const C: &str = "http://ca.test/c.crl";

fn root_and_issuing() -> (Ca, Ca) {
    let root = Ca::new("root");
    let issuing = Ca::until(2040, "issuing", Some((&root, 1)));
    (root, issuing)
}

fn chain(ca: &Ca, serial: u64, uri: Option<&str>) -> [CertificateDer<'static>; 2] {
    [ca.client_at(serial, uri), ca.certificate.der().clone()]
}

/// The partition [`A`], limited to one kind of certificates.
fn only(ca: &Ca, scope: CrlScope, serials: &[u64]) -> String {
    let options = CrlOptions { uri: Some(A), scope: Some(scope), ..CrlOptions::default() };
    ca.list_with(2026, serials, &options)
}

fn missing(fixture: &Fixture) -> Vec<String> {
    let trust = fixture.clients.as_ref().unwrap().trust(None).unwrap();
    trust.missing_lists().into_iter().map(|list| list.names).collect()
}

fn replace_lists(fixture: &mut Fixture, lists: &str) {
    fixture.folder.write("0.crl", lists);
    fixture.read();
}

#[test]
fn a_device_needs_the_partition_that_it_names_or_a_complete_list() {
    let (root, issuing) = root_and_issuing();
    // Whether a device gets in that names A, that names B, and that names no point.
    for (lists, expected) in [
        (issuing.list(&[7]), [true, true, true]),
        (issuing.partition(A, &[7]), [true, false, true]),
        (issuing.partition(A, &[7]) + &issuing.partition(B, &[]), [true, true, true]),
        (issuing.partition(C, &[7]) + &issuing.list(&[]), [true, true, true]),
        // The list of step-ca.
        (only(&issuing, CrlScope::UserCertsOnly, &[7]), [true, false, true]),
        (only(&issuing, CrlScope::CaCertsOnly, &[7]), [false, false, false]),
    ] {
        let lists = [lists + &only(&root, CrlScope::CaCertsOnly, &[])];
        for listed in [&[&root][..], &[&issuing], &[&root, &issuing]] {
            let [demanding, accepting] =
                [Fixture::demanding, Fixture::new].map(|new| new(listed, &lists));
            assert_eq!(demanding.report.lockouts, []);
            for (uri, gets_in) in [Some(A), Some(B), None].into_iter().zip(expected) {
                assert_eq!(demanding.verify(&chain(&issuing, 8, uri)).is_ok(), gets_in, "{uri:?}");
                accepting.verify(&chain(&issuing, 8, uri)).unwrap();
                let refusal = demanding.verify(&chain(&issuing, 7, uri)).unwrap_err();
                assert!(refusal.contains("Revoked"), "{refusal}");
            }
        }
    }
}

#[test]
fn an_intermediate_needs_a_list_for_cas_and_the_files_show_that_if_it_is_listed() {
    let (root, issuing) = root_and_issuing();
    let lower = Ca::until(2040, "lower", Some((&issuing, 1)));
    let lists = [only(&root, CrlScope::UserCertsOnly, &[]), issuing.list(&[]), lower.list(&[])];
    let sent = [&lower.chain(8)[..], &[issuing.certificate.der().clone()]].concat();
    for (listed, lockouts) in [(&[&root][..], 0), (&[&root, &issuing, &lower], 1)] {
        let fixture = Fixture::demanding(listed, &lists);
        assert_eq!((fixture.report.lockouts.len(), missing(&fixture).len()), (lockouts, lockouts));
        fixture.verify(&[root.client_at(8, None)]).unwrap();
        fixture.verify(&sent).unwrap_err();
        assert_eq!(missing(&fixture), ["CN=root for intermediate CAs"]);
    }
}

#[test]
fn a_list_counts_as_missing_from_the_first_refused_client_until_it_comes() {
    let (root, issuing) = root_and_issuing();
    let of_b = "CN=issuing for devices with the distribution point http://ca.test/b.crl";
    let mut fixture = Fixture::demanding(&[&root], &[root.list(&[])]);
    fixture.verify(&Ca::new("stranger").chain(8)).unwrap_err();
    assert_eq!(missing(&fixture), [""; 0]);
    for serial in [8, 9] {
        fixture.verify(&chain(&issuing, serial, Some(B))).unwrap_err();
    }
    assert_eq!(missing(&fixture), ["CN=issuing"]);
    for (lists, expected) in [
        (String::new(), &["CN=issuing"][..]),
        (issuing.partition(A, &[]), &[of_b]),
        (issuing.partition(A, &[]) + &issuing.partition(B, &[]), &[]),
    ] {
        replace_lists(&mut fixture, &(root.list(&[]) + &lists));
        assert_eq!(missing(&fixture), expected);
    }
}

#[test]
fn the_list_of_a_ca_is_no_longer_missing_once_that_ca_is_revoked() {
    let (root, issuing) = root_and_issuing();
    for listed in [&[&root][..], &[&root, &issuing]] {
        let mut fixture = Fixture::demanding(listed, &[root.list(&[])]);
        fixture.verify(&issuing.chain(8)).unwrap_err();
        assert_eq!(missing(&fixture), ["CN=issuing"]);
        replace_lists(&mut fixture, &root.list(&[1]));
        assert_eq!(missing(&fixture), [""; 0]);
    }
}

#[test]
fn a_running_listener_keeps_a_partition_that_devices_need_whatever_takes_its_place() {
    let ca = Ca::new("devices");
    for (before, after) in [
        (ca.partition(A, &[]) + &ca.partition(B, &[7]), ca.partition(A, &[])),
        (ca.partition(B, &[7]), ca.partition(C, &[])),
        (ca.list(&[7]), only(&ca, CrlScope::CaCertsOnly, &[])),
    ] {
        let mut fixture = Fixture::demanding(&[&ca], std::slice::from_ref(&before));
        let [stolen, good] = [7, 8].map(|serial| [ca.client_at(serial, Some(B))]);
        fixture.verify(&good).unwrap();
        for (lists, mistakes) in [(&before, 0), (&after, 1), (&after, 1), (&ca.list(&[7]), 0)] {
            replace_lists(&mut fixture, lists);
            assert_eq!(fixture.mistakes().len(), mistakes, "{:?}", fixture.mistakes());
            assert!(fixture.verify(&stolen).unwrap_err().contains("Revoked"));
            if mistakes > 0 {
                fixture.verify(&good).unwrap();
            }
        }
    }
}

#[test]
fn the_only_list_may_move_if_the_devices_name_no_point() {
    let ca = Ca::new("devices");
    let mut fixture = Fixture::demanding(&[&ca], &[ca.partition(A, &[])]);
    fixture.verify(&[ca.client_at(8, None)]).unwrap();
    replace_lists(&mut fixture, &ca.partition(B, &[]));
    assert_eq!(fixture.mistakes(), [""; 0]);
    fixture.verify(&[ca.client_at(8, None)]).unwrap();
}

#[test]
fn a_session_does_not_resume_under_other_partitions() {
    let ca = Ca::new("devices");
    let fingerprint = |list: String| {
        Fixture::demanding(&[&ca], &[list]).clients.unwrap().trust(None).unwrap().fingerprint
    };
    let of_a = fingerprint(ca.partition(A, &[]));
    assert_eq!(of_a, fingerprint(ca.partition(A, &[])));
    assert_ne!(of_a, fingerprint(ca.partition(B, &[])));
    assert_ne!(of_a, fingerprint(ca.list(&[])));
}

#[test]
fn a_missing_partition_closes_no_connected_device() {
    let ca = Ca::new("devices");
    let fixture = Fixture::demanding(&[&ca], &[ca.partition(A, &[7])]);
    let recheck = fixture.clients.unwrap().recheck.unwrap();
    let now = crate::files::validity::unix_time(crate::testing::IN_2027.cast_signed());
    assert!(!recheck.revokes(&[ca.client_at(8, Some(B))], now));
    assert!(recheck.revokes(&[ca.client_at(7, Some(A))], now));
}

//! Which text is a section or a fault, and that none is ignored.

use proptest::prelude::*;
use std::collections::BTreeSet;
use tidegate_wire::pem::{Pem, PemFaultKind, read};

const A: &str = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
const B: &str = "-----BEGIN CERTIFICATE-----\nBBBB\nCCCC\n-----END CERTIFICATE-----\n";

/// Bodies and lines of the sections, and the faults and oddities as `LINE: TEXT`.
fn check(text: &str, sections: &[(&str, usize)], named: &[&str]) {
    let pem = read(text.as_bytes());
    let found: Vec<_> =
        pem.sections.iter().map(|section| (section.body.as_str(), section.line)).collect();
    assert_eq!(found, sections, "{text}");
    let faults = pem.faults.iter().map(|fault| format!("{}: {fault}", fault.line));
    let warnings = pem.warnings.iter().map(|warning| format!("{}: {}", warning.line, warning.kind));
    assert_eq!(faults.chain(warnings).collect::<Vec<_>>(), named, "{text}");
}

#[test]
fn clean_sections_are_read_whatever_surrounds_them() {
    check("", &[], &[]);
    check(&[A, B].concat(), &[("AAAA", 1), ("BBBBCCCC", 4)], &[]);
    let both = &[("AAAA", 1), ("BBBBCCCC", 4)];
    check([A, B].concat().trim_end(), both, &[]);
    check(&[A, B].concat().replace('\n', "\r\n"), both, &[]);
    check(&[A, B].concat().replace('\n', "\r"), both, &[]);
    check(&[A, B].concat().replace('\n', " \t\n"), both, &[]);
    let bags = format!("Bag Attributes\n    localKeyID: 01\nsubject=CN = x--y\n\n{A}");
    check(&bags, &[("AAAA", 5)], &[]);
    check(&format!("{A}\n# -- our other CA --\n====\n{B}"), &[("AAAA", 1), ("BBBBCCCC", 7)], &[]);
}

#[test]
fn a_byte_order_mark_in_front_of_any_file_of_a_bundle_hides_nothing() {
    let text = format!("\u{feff}{A}\u{feff}{B}");
    check(&text, &[("AAAA", 1), ("BBBBCCCC", 4)], &[]);
}

#[test]
fn indented_sections_are_read_with_a_warning() {
    let indented = format!("  {}\n", A.trim_end().replace('\n', "\n  "));
    let named = "1: the section is indented; tidegate reads it, but other programs ignore it";
    check(&(indented + B), &[("AAAA", 1), ("BBBBCCCC", 4)], &[named]);
}

#[test]
fn a_missing_line_feed_between_two_files_is_a_fault_and_not_a_lost_section() {
    check(
        &format!("{}{B}{A}", A.trim_end()),
        &[("BBBBCCCC", 3), ("AAAA", 7)],
        &["3: two boundaries on one line; put a line break between END and BEGIN; \
           in the section CERTIFICATE of line 1"],
    );
}

#[test]
fn damage_is_reported_with_its_line_and_section() {
    let cases = [
        (
            A.replace("-----END CERTIFICATE-----\n", ""),
            "1: the section CERTIFICATE has no end; the file is cut off, or the END line is missing",
        ),
        (
            A.replace("-----BEGIN CERTIFICATE-----\n", ""),
            "2: the end of a section CERTIFICATE without a beginning; the BEGIN line is missing",
        ),
        (
            A.replace("END CERTIFICATE", "END PRIVATE KEY"),
            "3: the end of a section PRIVATE KEY; in the section CERTIFICATE of line 1",
        ),
        (A.replace("AAAA", "AA!A"), "2: not base64; in the section CERTIFICATE of line 1"),
        (A.replace("AAAA", "AAAA\nx: y"), "3: not base64; in the section CERTIFICATE of line 1"),
        (
            A.replace("AAAA", "# -----BEGIN X: Y-----\nAAAA"),
            "2: not base64; in the section CERTIFICATE of line 1",
        ),
        (
            A.replace("AAAA", "\u{0}"),
            "2: binary data and no text; in the section CERTIFICATE of line 1",
        ),
        (
            A.replace("BEGIN CERTIFICATE-----", "BEGIN CERTIFICATE----"),
            "1: a damaged boundary (\"-----BEGIN CERTIFICATE----\"); one has five dashes on both \
             sides and a line of its own",
        ),
        (
            A.replace("END CERTIFICATE-----", "END CERTIFICATE--"),
            "3: a damaged boundary (\"-----END CERTIFICATE--\"); one has five dashes on both sides \
             and a line of its own; in the section CERTIFICATE of line 1",
        ),
    ];
    for (damaged, named) in cases {
        let lines = damaged.lines().count();
        check(&(damaged + B), &[("BBBBCCCC", lines + 1)], &[named]);
    }
}

#[test]
fn a_damaged_boundary_is_a_fault() {
    for line in [
        "----BEGIN CERTIFICATE----",
        "—BEGIN CERTIFICATE—",
        "-BEGIN RSA PRIVATE KEY-",
        "--- END X509 CRL ---",
        "ca: -----BEGIN CERTIFICATE-----",
        "-----BEGIN CERTIFICATE----- MIIB",
        "-----BEGIN -----",
        "-----BEGIN",
        "-----BEGIN A--B-----",
        &format!("-----BEGIN {}-----", "A ".repeat(40)),
        &format!("-----BEGIN {}-----", "A".repeat(65)),
        "-----END CERTIFICATE",
    ] {
        let faults = read(line.as_bytes()).faults;
        let is_boundary = |kind: &PemFaultKind| matches!(kind, PemFaultKind::Boundary(_));
        assert!(faults.len() == 1 && is_boundary(&faults[0].kind), "{line}: {faults:?}");
    }
    for line in ["BEGIN CERTIFICATE", "-- BEGIN of our CAs --", "the END", "-----", "--BEGIN--"] {
        assert_eq!(read(line.as_bytes()), Pem::default(), "{line}");
    }
}

#[test]
fn a_key_that_is_written_on_one_line_is_not_shown() {
    let key = "MC4CAQAwBQYDK2VwBCIEIG1vc3Qgc2VjcmV0IG9mIGFsbCBzZWNyZXQga2V5cyE=";
    for between in [" ", "\\n", "", "\t"] {
        let line =
            format!("-----BEGIN PRIVATE KEY-----{between}{key}{between}-----END PRIVATE KEY-----");
        let faults = read(line.as_bytes()).faults;
        let message = faults.iter().map(ToString::to_string).collect::<String>();
        assert!(message.contains("BEGIN PRIVATE KEY-----") && message.contains("..."), "{message}");
        let leaks = key
            .as_bytes()
            .windows(12)
            .any(|part| message.contains(std::str::from_utf8(part).unwrap()));
        assert!(!leaks, "{message}");
    }
}

#[test]
fn sections_that_are_left_out_are_named() {
    let commented = format!("#{}\n", A.trim_end().replace('\n', "\n#"));
    let stray = format!("{}\n{}\n\nwords\n", "M".repeat(64), "N".repeat(64));
    check(
        &format!("{commented}{stray}{B}"),
        &[("BBBBCCCC", 8)],
        &[
            "1: ignoring a section that is commented out",
            "4: ignoring base64 outside of a section; its BEGIN line is missing",
        ],
    );
}

#[test]
fn headers_are_not_in_the_body_and_mark_encryption() {
    let headers = "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,2E1F\n\n";
    for (headers, encrypted) in [(headers, true), ("Comment: mine\n\n", false)] {
        let pem = read(A.replace("AAAA", &format!("{headers}AAAA")).as_bytes());
        assert_eq!(pem.faults, []);
        assert_eq!((pem.sections[0].body.as_str(), pem.sections[0].encrypted), ("AAAA", encrypted));
    }
}

#[test]
fn a_binary_file_yields_few_faults() {
    let content: Vec<u8> = (0..200_000_u32).map(|at| (at * 7919 % 251) as u8).collect();
    let faults = read(&content).faults;
    assert!((1..10).contains(&faults.len()), "{}", faults.len());
}

/// Pieces that texts like these are made of, so that the generator meets boundaries.
fn pieces() -> impl Strategy<Value = String> {
    let piece = prop_oneof![
        Just("-----BEGIN CERTIFICATE-----".to_owned()),
        Just("-----END CERTIFICATE-----".to_owned()),
        Just("-----BEGIN PRIVATE KEY-----".to_owned()),
        Just("-----END PRIVATE KEY-----".to_owned()),
        Just("-----BEGIN ".to_owned()),
        Just("\n".to_owned()),
        Just("\r\n".to_owned()),
        Just(" ".to_owned()),
        Just("#".to_owned()),
        Just("AAAA".to_owned()),
        "\\PC{0,3}",
    ];
    proptest::collection::vec(piece, 0..40).prop_map(|pieces| pieces.concat())
}

proptest! {
    #[test]
    fn every_beginning_is_a_section_or_is_named(text in pieces()) {
        let pem = read(text.as_bytes());
        let faults = pem.faults.iter().flat_map(|fault| {
            [Some(fault.line), fault.section.as_ref().map(|(_, line)| *line)]
        });
        let named: BTreeSet<_> = faults
            .flatten()
            .chain(pem.sections.iter().map(|section| section.line))
            .chain(pem.warnings.iter().map(|oddity| oddity.line))
            .collect();
        let unix = text.replace("\r\n", "\n");
        for (index, line) in unix.split(['\n', '\r']).enumerate() {
            prop_assert!(!line.contains("-----BEGIN") || named.contains(&(index + 1)), "{line}");
        }
    }

    #[test]
    fn sections_round_trip_in_canonical_form(text in pieces()) {
        let pem = read(text.as_bytes());
        let again: String = pem.sections.iter().map(|section| section.canonical(&section.label)).collect();
        let again = read(again.as_bytes());
        let content = |pem: &Pem| -> Vec<_> {
            pem.sections.iter().map(|section| (section.label.clone(), section.body.clone())).collect()
        };
        prop_assert_eq!(content(&again), content(&pem));
        prop_assert!(again.faults.is_empty() && again.warnings.is_empty());
    }

    #[test]
    fn any_bytes_are_read_without_a_panic(bytes: Vec<u8>) {
        read(&bytes);
    }
}

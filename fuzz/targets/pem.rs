//! PEM files: no section is skipped silently, and the result matches that of another parser.

#![no_main]

use libfuzzer_sys::fuzz_target;
use rustls_pki_types::pem::{PemObject, SectionKind};
use std::collections::BTreeSet;
use tidegate_wire::pem::{Pem, PemSection, read};

fuzz_target!(|bytes: &[u8]| {
    let pem = read(bytes);
    check_identity(bytes, &pem);
    check_own_form(&pem);
    check_against_the_other_reader(bytes, &pem);
});

/// Every section is either accepted or reported.
fn check_identity(bytes: &[u8], pem: &Pem) {
    let mut named: BTreeSet<usize> = pem.sections.iter().map(|section| section.line).collect();
    assert_eq!(named.len(), pem.sections.len(), "two sections on one line");
    named.extend(pem.warnings.iter().map(|oddity| oddity.line));
    for fault in &pem.faults {
        named.insert(fault.line);
        named.extend(fault.section.as_ref().map(|(_, line)| *line));
    }
    let begun: BTreeSet<usize> = lines(bytes)
        .enumerate()
        .filter(|(_, line)| line.windows(10).any(|part| part == b"-----BEGIN"))
        .map(|(index, _)| index + 1)
        .collect();
    assert!(begun.is_subset(&named), "{begun:?} in {pem:?}");
    assert!(pem.sections.iter().all(|section| begun.contains(&section.line)));
}

/// Splits at LF, CR LF and CR.
fn lines(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let ends = |at: &usize| match bytes[*at] {
        b'\n' => true,
        b'\r' => bytes.get(at + 1) != Some(&b'\n'),
        _ => false,
    };
    let ends: Vec<usize> = (0..bytes.len()).filter(ends).chain([bytes.len()]).collect();
    let starts: Vec<usize> = std::iter::once(0).chain(ends.iter().map(|end| end + 1)).collect();
    starts.into_iter().zip(ends).map(|(start, end)| &bytes[start..end])
}

/// A section in canonical form has no faults, and is parsed to the same.
fn check_own_form(pem: &Pem) {
    let text: String =
        pem.sections.iter().map(|section| section.canonical(&section.label)).collect();
    let again = read(text.as_bytes());
    assert!(again.faults.is_empty() && again.warnings.is_empty(), "{again:?}");
    let content = |section: &PemSection| (section.label.clone(), section.body.clone());
    assert!(again.sections.iter().map(content).eq(pem.sections.iter().map(content)));
}

/// If neither parser reports a problem, both have the same result.
fn check_against_the_other_reader(bytes: &[u8], pem: &Pem) {
    let has_marks = bytes.windows(3).any(|part| part == b"\xef\xbb\xbf");
    if has_marks || !pem.faults.is_empty() || !pem.warnings.is_empty() {
        return;
    }
    let theirs = <(SectionKind, Vec<u8>)>::pem_slice_iter(bytes).collect::<Result<Vec<_>, _>>();
    let Ok(theirs) = theirs else {
        return;
    };
    let ours = pem
        .sections
        .iter()
        .filter(|section| SectionKind::try_from(section.label.as_bytes()).is_ok());
    let ours: Vec<_> = ours
        .map(|section| {
            let text = section.canonical(&section.label);
            <(SectionKind, Vec<u8>)>::from_pem_slice(text.as_bytes()).expect("they took it before")
        })
        .collect();
    assert_eq!(ours, theirs);
}

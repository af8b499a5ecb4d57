//! Reads a file of revocation lists, and parses it only if it has changed.
//!
//! A start or a reload reads the file twice for each listener, and a long list takes seconds.

use super::TlsFiles;
use super::crl_content::CrlContent;
use super::pem_file::{ExpectedContent, PemFile, SectionContent};
use super::report::{FileReport, TlsFinding};
use crate::der::{self, SEQUENCE};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

const A_CRL: ExpectedContent = ExpectedContent {
    what: "lists of revoked certificates, all in PEM or all in DER",
    is_trust_anchor: false,
    is_long: true,
};

/// The lists of a file, each with the line where it begins. DER has no lines.
pub(crate) type CrlSections = Vec<(Option<usize>, Arc<CrlContent>)>;

/// The last usable content of each file of revocation lists, which listeners share.
#[derive(Debug, Default)]
pub struct ParsedCrls(Mutex<BTreeMap<PathBuf, ParsedFile>>);

#[derive(Debug)]
struct ParsedFile {
    digest: Option<u64>,
    lists: CrlSections,
    warnings: Vec<TlsFinding>,
}

impl ParsedCrls {
    /// Has no file yet.
    pub const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Frees the files of which no listener uses a list. Does not wait for a file that is being
    /// parsed, and then leaves the work to the next call.
    pub fn forget_unused(&self) {
        if let Some(mut files) = self.0.try_lock() {
            files.retain(|_, file| file.lists.iter().any(|(_, list)| Arc::strong_count(list) > 1));
        }
    }
}

/// Reads the lists of a file. `None`: mistakes have been reported.
pub(crate) fn read(files: &TlsFiles<'_>, file: &mut FileReport<'_>) -> Option<CrlSections> {
    let content = PemFile::content(files, &A_CRL, file)?;
    let Some(parsed_crls) = files.parsed_crls else {
        return parse(content, files, file);
    };
    let digest = files.digest_of(file.path);
    // Listeners notice a change at the same time. With the lock, only the first one parses it.
    let mut parsed = parsed_crls.0.lock();
    if let Some(known) = parsed.get(file.path).filter(|known| known.digest == digest) {
        for warning in &known.warnings {
            file.warning(warning.line, &warning.message);
        }
        return Some(known.lists.clone());
    }
    let earlier_warnings = file.report.warnings.len();
    let lists = parse(content, files, file)?;
    let warnings = file.report.warnings[earlier_warnings..].to_vec();
    parsed.insert(file.path.to_owned(), ParsedFile { digest, lists: lists.clone(), warnings });
    Some(lists)
}

fn parse(content: Vec<u8>, files: &TlsFiles<'_>, file: &mut FileReport<'_>) -> Option<CrlSections> {
    // A list is too long for a length of one byte, and no text begins with these two bytes.
    let is_der = matches!(content[..], [SEQUENCE, 0x81..=0x84, ..]);
    let pem_bytes = if is_der { content.len() / 3 * 4 } else { section_bytes(&content) };
    if let Err(error) = files.check_room(file.path, pem_bytes) {
        return file.mistake(None, error);
    }
    if is_der {
        return parse_der(&content, file);
    }
    let pem = PemFile::parse(&content, &A_CRL, file)?;
    // Parsing makes further copies of a long list.
    drop(content);
    pem.warn_of_unused(|content| content == SectionContent::Crl, file);
    if !pem.has(|content| content == SectionContent::Crl) {
        let found = pem.listed(|_| true);
        return file.mistake(None, format_args!("no X509 CRL in it, but {found}"));
    }
    let sections = pem.sections.into_iter().filter(|(content, _)| *content == SectionContent::Crl);
    // Read all of them, so that every mistake is reported.
    let lists: Vec<_> =
        sections.map(|(_, one)| parse_list(one.der, Some(one.line), file)).collect();
    lists.into_iter().collect()
}

/// The size of a file without the text around its sections, which takes no memory to parse.
/// `openssl crl -text` writes three times as much text as base64.
fn section_bytes(content: &[u8]) -> usize {
    let mut is_inside = false;
    let lines = content.split(|byte| matches!(byte, b'\n' | b'\r')).map(<[u8]>::trim_ascii);
    let inside = lines.filter(|line| {
        if line.ends_with(b"-----") {
            is_inside = !line.starts_with(b"-----END");
        }
        is_inside
    });
    inside.map(<[u8]>::len).sum()
}

/// Reads one list, or several that `cat` has joined.
fn parse_der(mut content: &[u8], file: &mut FileReport<'_>) -> Option<CrlSections> {
    let mut lists = Vec::new();
    while !content.is_empty() {
        let Some((list, rest)) = der::first(content).filter(|_| content[0] == SEQUENCE) else {
            let message = "a list in DER is cut off, or something else follows it; fetch it again, or name each file in crl";
            return file.mistake(None, message);
        };
        lists.push(parse_list(list.to_vec(), None, file)?);
        content = rest.trim_ascii_start();
    }
    Some(lists)
}

fn parse_list(
    der: Vec<u8>,
    line: Option<usize>,
    file: &mut FileReport<'_>,
) -> Option<(Option<usize>, Arc<CrlContent>)> {
    match CrlContent::parse(der) {
        Ok(list) => Some((line, Arc::new(list))),
        Err(fault) => file.mistake(line, fault),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::report::TlsReport;
    use crate::testing::{Ca, MemoryFolder, der_of};

    /// The first list of the file, and the number of warnings.
    fn read_list(folder: &MemoryFolder, parsed: &ParsedCrls) -> (Arc<CrlContent>, usize) {
        let mut report = TlsReport::default();
        let mut file =
            FileReport { key: "crl".into(), path: "a.crl".as_ref(), report: &mut report };
        let mut lists = read(&folder.files().with_parsed_crls(parsed), &mut file).unwrap();
        (lists.remove(0).1, report.warnings.len())
    }

    #[test]
    fn a_file_is_parsed_once_until_it_changes_and_keeps_its_warnings() {
        let ca = Ca::new("devices");
        let parsed = ParsedCrls::new();
        let mut folder = MemoryFolder::default();
        folder.write("a.crl", &(ca.list(&[7]) + &ca.pem()));
        let (first, _) = read_list(&folder, &parsed);
        let (again, warnings) = read_list(&folder, &parsed);
        assert!(Arc::ptr_eq(&first, &again));
        assert_eq!(warnings, 1);
        folder.write("a.crl", &ca.list(&[8]));
        let (changed, warnings) = read_list(&folder, &parsed);
        assert!(changed.has(&[8]) && !changed.has(&[7]));
        assert_eq!(warnings, 0);
    }

    #[test]
    fn only_a_changed_file_needs_room_for_parsing() {
        let ca = Ca::new("devices");
        let parsed = ParsedCrls::new();
        let mut folder = MemoryFolder::default();
        let unchanged = ca.list(&[7]);
        folder.write("a.crl", &unchanged);
        read_list(&folder, &parsed);
        for (list, is_read) in [(unchanged, true), (ca.list(&[8]), false)] {
            folder.write("a.crl", &list);
            let files = folder.files().with_parsed_crls(&parsed);
            let files = files.with_room_check(|_| Err(std::io::ErrorKind::OutOfMemory.into()));
            let mut report = TlsReport::default();
            let mut file =
                FileReport { key: "crl".into(), path: "a.crl".as_ref(), report: &mut report };
            assert_eq!(read(&files, &mut file).is_some(), is_read);
            assert_eq!(report.mistakes.is_empty(), is_read);
            assert_eq!(files.digest_of("a.crl".as_ref()).is_some(), is_read);
        }
    }

    #[test]
    fn text_around_a_list_needs_no_room_for_parsing() {
        let list = Ca::new("devices").list(&(1..=100).collect::<Vec<_>>());
        let text = "    Serial Number: 07\n".repeat(1000);
        let mut folder = MemoryFolder::default();
        folder.write("a.crl", &format!("{text}{list}{text}{list}"));
        let asked = std::cell::Cell::new(0);
        let files = folder.files().with_room_check(|bytes| {
            asked.set(usize::try_from(bytes).unwrap());
            Ok(())
        });
        let report = &mut TlsReport::default();
        read(&files, &mut FileReport { key: "crl".into(), path: "a.crl".as_ref(), report })
            .unwrap();
        assert!((list.len() * 19 / 10..=list.len() * 2).contains(&asked.get()), "{asked:?}");
    }

    #[test]
    fn lists_in_der_are_read_to_the_end_of_the_file_or_not_at_all() {
        let ca = Ca::new("devices");
        let text = ca.list(&[9]);
        let [first, second] = [7, 8].map(|serial| der_of(&ca.list(&[serial])));
        for (parts, expected) in [
            (&[&first[..]][..], Some(vec![7])),
            (&[&first, &second, b"\r\n"], Some(vec![7, 8])),
            (&[&first, b"\n", &second], Some(vec![7, 8])),
            (&[&first, &second[..second.len() - 1]], None),
            (&[&first, text.as_bytes()], None),
            (&[text.as_bytes(), &first], None),
            (&[ca.certificate.der()], None),
        ] {
            let mut folder = MemoryFolder::default();
            folder.write_bytes("a.crl", &parts.concat());
            let report = &mut TlsReport::default();
            let mut file = FileReport { key: "crl".into(), path: "a.crl".as_ref(), report };
            let serials = read(&folder.files(), &mut file).map(|lists| {
                lists.iter().flat_map(|(_, list)| list.serials().flatten()).copied().collect()
            });
            assert_eq!(report.mistakes.is_empty(), expected.is_some(), "{report:?}");
            assert_eq!(serials, expected);
        }
    }

    #[test]
    fn a_long_list_is_read_whole() {
        let list = Ca::new("devices").list(&(1..=5000).collect::<Vec<_>>());
        let mut folder = MemoryFolder::default();
        folder.write("a.crl", &list);
        assert_eq!(read_list(&folder, &ParsedCrls::new()).0.der, der_of(&list));
    }

    #[test]
    fn a_file_is_forgotten_once_no_listener_uses_it() {
        let parsed = ParsedCrls::new();
        let mut folder = MemoryFolder::default();
        folder.write("a.crl", &Ca::new("devices").list(&[7]));
        let (list, _) = read_list(&folder, &parsed);
        parsed.forget_unused();
        let weak = Arc::downgrade(&list);
        drop(list);
        assert_eq!(weak.strong_count(), 1);
        parsed.forget_unused();
        assert_eq!(weak.strong_count(), 0);
    }
}

//! Reads a file of revocation lists, and parses it only if it has changed.
//!
//! A start or a reload reads the file twice for each listener, and a long list takes seconds.

use super::TlsFiles;
use super::crl_content::CrlContent;
use super::pem_file::{ExpectedContent, PemFile, SectionContent};
use super::pem_sections::PemSection;
use super::report::{FileReport, TlsFinding};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

const A_CRL: ExpectedContent = ExpectedContent {
    what: "a list of revoked certificates",
    is_trust_anchor: false,
    is_long: true,
};

/// The lists of a file, each with the line where it begins.
pub(crate) type CrlSections = Vec<(usize, Arc<CrlContent>)>;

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
    if let Err(error) = files.check_room(file.path, section_bytes(&content)) {
        return file.mistake(None, error);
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
    let lists: Vec<_> = sections.map(|(_, section)| parse_section(section, file)).collect();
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

fn parse_section(
    section: PemSection,
    file: &mut FileReport<'_>,
) -> Option<(usize, Arc<CrlContent>)> {
    match CrlContent::parse(section.der) {
        Ok(list) => Some((section.line, Arc::new(list))),
        Err(fault) => file.mistake(Some(section.line), fault),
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

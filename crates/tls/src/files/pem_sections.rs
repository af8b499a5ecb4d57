//! The sections of a PEM text (RFC 7468), each with its line.
//!
//! Libraries skip what is not a clean section, and a skipped revocation list admits revoked
//! devices. So the library gets the text from each BEGIN to the next, and has to return a section.

use super::report::FileReport;
use std::borrow::Cow;
use tidegate_runtime::encoding;

const BEGIN: &str = "-----BEGIN";

/// How a certificate or a list begins whose dashes are damaged, as by a word processor.
const BARE_BEGINS: [&str; 2] = ["BEGIN CERTIFICATE", "BEGIN X509 CRL"];

const BLANKS: [char; 4] = [' ', '\t', '\0', '\u{feff}'];
const COMMENT_MARKS: [char; 2] = ['#', ';'];

const END: &str = "-----END ";

/// What stands between `-----BEGIN LABEL-----` and `-----END LABEL-----`.
#[derive(Debug)]
pub(crate) struct PemSection {
    /// `CERTIFICATE`, `PRIVATE KEY` and so on.
    pub(crate) label: String,
    /// The line of its BEGIN, from 1.
    pub(crate) line: usize,
    /// Whether it has the header `Proc-Type: 4,ENCRYPTED` (RFC 1421 §4.6.1.1).
    pub(crate) is_encrypted: bool,
    pub(crate) der: Vec<u8>,
}

/// All sections that are not commented out. `None`: one is damaged, which has been reported.
pub(super) fn read(text: &str, file: &mut FileReport<'_>) -> Option<Vec<PemSection>> {
    // The library's errors can quote a line of a key.
    const DAMAGED: &str = "a PEM section is damaged or cut off; it needs a BEGIN line, base64, an END line and a line break";
    let mut sections = Vec::new();
    let mut line = 1;
    for part in parts(text) {
        let first = encoding::lines(part).next().unwrap_or_default();
        let ends = encoding::lines(part).filter(|line| !is_comment(line));
        let ends: usize = ends.map(|line| line.matches(END).count()).sum();
        // The library finds a BEGIN behind any text, and returns only the first of two sections.
        let unmarked =
            first.trim_start_matches(|c| BLANKS.contains(&c) || COMMENT_MARKS.contains(&c));
        let has_own_line = is_begin(first) && unmarked.find(BEGIN).is_none_or(|at| at == 0);
        if ends > usize::from(has_own_line) || first.matches(BEGIN).count() > 1 {
            return file
                .mistake(Some(line), "a PEM section here or below lacks a BEGIN line of its own");
        }
        if is_begin(first) && is_comment(first) {
            file.warning(Some(line), "ignoring a section that is commented out");
        } else if is_begin(first) {
            let section = pem::parse(&*without_empty_lines(part)).ok();
            let Some(section) = section.filter(|one| !one.contents().is_empty()) else {
                return file.mistake(Some(line), DAMAGED);
            };
            let label = section.tag().to_owned();
            let is_encrypted = section.headers().get("Proc-Type") == Some("4,ENCRYPTED");
            sections.push(PemSection { label, line, is_encrypted, der: section.into_contents() });
        }
        line += part.matches(['\n', '\r']).count() - part.matches("\r\n").count();
    }
    Some(sections)
}

/// The section at the beginning of `part`, without the empty lines that pasting from a mail leaves.
/// The library takes all above an empty line for headers, so one stays behind the real headers.
fn without_empty_lines(part: &str) -> Cow<'_, str> {
    let inside = &part[..part.find(END).unwrap_or(part.len())];
    // A copy of a long revocation list would count for the memory that its loading takes.
    if !encoding::lines(inside).any(str::is_empty) {
        return part.into();
    }
    let mut text = String::with_capacity(part.len());
    let mut was_header = false;
    for line in encoding::lines(part).map(str::trim).filter(|line| !line.is_empty()) {
        let is_header = line.contains(':');
        text.extend([if was_header && !is_header { "\n" } else { "" }, line, "\n"]);
        was_header = is_header;
    }
    text.into()
}

/// Cuts a text in front of each line with a BEGIN.
fn parts(text: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let (mut start, mut end) = (0, 0);
    for line in text.split_inclusive(['\n', '\r']) {
        if is_begin(line) {
            parts.push(&text[start..end]);
            start = end;
        }
        end += line.len();
    }
    parts.push(&text[start..]);
    parts
}

fn is_begin(line: &str) -> bool {
    let words = line.trim_start_matches(|c: char| !c.is_ascii_alphanumeric());
    line.contains(BEGIN) || BARE_BEGINS.iter().any(|begin| words.starts_with(begin))
}

fn is_comment(line: &str) -> bool {
    line.trim_start_matches(BLANKS).starts_with(COMMENT_MARKS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::report::TlsReport;
    use proptest::prelude::*;

    const A: &str = "-----BEGIN X509 CRL-----\nAQID\n-----END X509 CRL-----\n";
    const B: &str = "-----BEGIN CERTIFICATE-----\nBAUG\nBwgJ\n-----END CERTIFICATE-----\n";

    /// The line and the first byte of each section, and the report.
    fn found(text: &str) -> (Option<Vec<(usize, u8)>>, TlsReport) {
        let mut report = TlsReport::default();
        let mut file = FileReport { key: "crl".into(), path: "a".as_ref(), report: &mut report };
        let sections = read(text, &mut file);
        (sections.map(|all| all.iter().map(|one| (one.line, one.der[0])).collect()), report)
    }

    #[test]
    fn line_ends_indentation_marks_and_text_around_sections_change_nothing() {
        let both = [A, B].concat();
        for text in [
            both.clone(),
            both.trim_end().to_owned(),
            both.replace('\n', "\r\n"),
            both.replace('\n', "\r"),
            both.replace('\n', " \t\n  "),
            format!("{A}\u{feff}{B}"),
            format!("{A}\0{B}\0"),
            format!("{both}\n# -- BEGIN of nothing --\nsubject=CN = x--y\n"),
            format!("{both}# -----END of file-----\nPaste from BEGIN CERTIFICATE on\n"),
        ] {
            assert_eq!(found(&text), (Some(vec![(1, 1), (4, 4)]), TlsReport::default()), "{text}");
        }
    }

    #[test]
    fn empty_lines_in_a_section_change_neither_its_content_nor_its_headers() {
        let encrypted =
            B.replacen('\n', "\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n", 1);
        for (section, is_encrypted) in [(B, false), (&encrypted, true)] {
            for text in [
                section.replace('\n', "\n\n"),
                section.replace('\n', "\r\n\r\n \r\n"),
                section.replace('\n', "\r\r\n"),
                section.replace("BAUG\n", "BAUG\n\n"),
                section.replace("-----END", "\n-----END"),
            ] {
                let report = &mut TlsReport::default();
                let mut file = FileReport { key: "cert".into(), path: "a".as_ref(), report };
                let sections = read(&text, &mut file).expect(&text);
                assert_eq!(sections[0].der, [4, 5, 6, 7, 8, 9], "{text}");
                assert_eq!(sections[0].is_encrypted, is_encrypted, "{text}");
            }
        }
    }

    #[test]
    fn a_damaged_section_is_a_mistake_wherever_it_stands() {
        for damaged in [
            A.replace("-----END X509 CRL-----\n", ""),
            A.replace("-----BEGIN X509 CRL-----\n", ""),
            A.replace("END X509 CRL", "END CERTIFICATE"),
            A.replace("AQID\n", ""),
            A.replace("AQID", "AQ!D"),
            A.replace("-----", "----"),
            A.replace("-----", "\u{2014}"),
            A.replace('\n', "\\n") + "\n",
            A.trim_end().to_owned() + A,
            format!("//{A}"),
            format!("# a comment without a line break{A}"),
            format!("{} {A}", A.replace('\n', " ")),
        ] {
            for text in [damaged.clone(), format!("{damaged}{B}"), format!("{B}{damaged}")] {
                let (sections, report) = found(&text);
                assert_eq!((sections, report.mistakes.len()), (None, 1), "{text}");
                assert!(!report.mistakes[0].message.contains("AQ"), "{report:?}");
            }
        }
    }

    #[test]
    fn a_section_that_is_commented_out_is_left_out_with_a_warning() {
        for commented in [format!("#{A}"), format!("; {}\n", A.trim_end().replace('\n', "\n; "))] {
            let (sections, report) = found(&(commented + B));
            assert_eq!((sections, report.warnings[0].line), (Some(vec![(4, 4)]), Some(1)));
        }
    }

    proptest! {
        #[test]
        fn a_text_is_refused_unless_each_begin_gives_a_section(
            text in "(-----BEGIN A-----|-----END A-----|-----BEGIN |AQID|\n|\r| |é|\
                     -----BEGIN A-----\nAQID\n-----END A-----\n){0,8}",
        ) {
            if let (Some(sections), _) = found(&text) {
                prop_assert_eq!(sections.len(), text.matches("-----BEGIN").count());
            }
        }
    }
}

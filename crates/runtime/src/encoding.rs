//! Turns the bytes of a file into text, and makes JSON safe to show in a terminal.

use encoding_rs::UTF_8;
use std::borrow::Cow;
use std::fmt::{self, Write as _};

/// Bytes that are not text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}; save it as UTF-8", if *.is_mixed { MIXED } else { "not text in UTF-8" })]
pub struct NotText {
    /// The first line with such bytes, from 1.
    pub line: usize,
    /// The file begins as UTF-16.
    pub is_mixed: bool,
}

const MIXED: &str = "UTF-16 that seems to go on in another encoding";

impl NotText {
    fn of(text: &str) -> Self {
        let is_valid = |line: &&str| !line.contains(['\0', char::REPLACEMENT_CHARACTER]);
        Self { line: 1 + text.lines().take_while(is_valid).count(), is_mixed: false }
    }
}

/// The text of a file in UTF-8, or in UTF-16 with a byte order mark. Invalid bytes are an error,
/// because replacing them would change a secret. So are zero bytes, which a crash leaves in a file.
pub fn text(content: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let (text, has_invalid_bytes) = decode(content)?;
    if has_invalid_bytes || text.contains('\0') { Err(NotText::of(&text)) } else { Ok(text) }
}

/// Like [`text`], but replaces bytes that are invalid in UTF-8. It is for the files of other
/// programs, which accept any bytes in comments.
pub fn text_lenient(content: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let (text, _) = decode(content)?;
    if text.contains('\0') { Err(NotText::of(&text)) } else { Ok(text) }
}

/// Like [`text_lenient`], but a line may begin or end with one zero byte. A PEM file that was
/// written from a C string ends with one, and `cat` joins such files.
pub fn text_of_c_strings(content: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let (text, _) = decode(content)?;
    let has_other_zeros =
        text.contains("\0\0") || lines(&text).any(|line| line.trim_matches('\0').contains('\0'));
    if has_other_zeros { Err(NotText::of(&text)) } else { Ok(text) }
}

/// The text, and whether invalid bytes were replaced.
fn decode(content: &[u8]) -> Result<(Cow<'_, str>, bool), NotText> {
    let (text, encoding, has_invalid_bytes) = UTF_8.decode(content);
    if encoding != UTF_8
        && let Some(index) = text.split_inclusive('\n').position(is_other_encoding)
    {
        return Err(NotText { line: index + 1, is_mixed: true });
    }
    Ok((text, has_invalid_bytes))
}

/// Whether a line of UTF-16, with its line break, has the bytes of another file, as `cat` or `>>`
/// appends them. Nearly any bytes are valid UTF-16, and read as Chinese characters. In a comment,
/// or between PEM sections, a revocation list or a denied address would be skipped silently.
fn is_other_encoding(line: &str) -> bool {
    // Two bytes of ASCII text give at least this character.
    const LOWEST: char = '\u{900}';
    // The shortest IPv4 address and its line break take four characters.
    const LINE_CHARS_MIN: usize = 4;
    // The second is the mark of the other byte order.
    const INVALID: [char; 2] = [char::REPLACEMENT_CHARACTER, '\u{fffe}'];
    if line.contains(INVALID) {
        return true;
    }
    // Appended bytes end with no line break of UTF-16.
    let last_line = line.rsplit(['\n', '\r']).next().unwrap_or_default();
    if last_line.chars().any(|c| c >= LOWEST && c != '\u{feff}') {
        return true;
    }
    // If more UTF-16 follows them, they still have their own line breaks.
    let units: Vec<_> = line.encode_utf16().map(u16::to_le_bytes).collect();
    let is_text = |byte: &u8| byte.is_ascii_graphic() || byte.is_ascii_whitespace();
    let mut runs = units.split(|unit| !unit.iter().all(is_text));
    runs.any(|run| run.len() >= LINE_CHARS_MIN && run.as_flattened().contains(&b'\n'))
}

/// The lines of a text, whether they end with LF, CRLF or CR. With `str::lines`, a comment would
/// swallow what follows a single CR.
pub fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().flat_map(|line| line.split('\r'))
}

/// Escapes U+007F to U+009F, which JSON allows in strings and some terminals interpret.
pub fn terminal_safe(json: &impl fmt::Display) -> String {
    let text = json.to_string();
    if text.is_ascii() && !text.contains('\u{7f}') {
        return text;
    }
    let mut out = String::new();
    for c in text.chars() {
        if ('\u{7f}'..='\u{9f}').contains(&c) {
            write!(out, "\\u{:04x}", u32::from(c)).ok();
        } else {
            out.push(c);
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_chooses_the_encoding_and_only_lenient_text_replaces_bytes() {
        for (content, strict, lenient) in [
            (&b"\xef\xbb\xbfa"[..], Ok("a"), Ok("a")),
            (b"\xff\xfea\0\n\0", Ok("a\n"), Ok("a\n")),
            (b"\xfe\xff\0a\0\n", Ok("a\n"), Ok("a\n")),
            (b"a\n# caf\xe9\n", Err(2), Ok("a\n# caf\u{fffd}\n")),
            (b"\xff\xfea\0b", Err(1), Err(1)),
            (b"a\0b\0", Err(1), Err(1)),
        ] {
            let line = |error: &NotText| error.line;
            assert_eq!(text(content).as_deref().map_err(line), strict, "{content:?}");
            assert_eq!(text_lenient(content).as_deref().map_err(line), lenient, "{content:?}");
        }
    }

    fn utf16(text: &str, bytes_of: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(bytes_of).collect()
    }

    #[test]
    fn bytes_of_another_encoding_behind_or_within_utf16_are_an_error() {
        let orders: [fn(u16) -> [u8; 2]; 2] = [u16::to_le_bytes, u16::to_be_bytes];
        for (own, other) in [(orders[0], orders[1]), (orders[1], orders[0])] {
            let check = |parts: &[&[u8]]| {
                let content = [&utf16("10.0.0.1\r\n# denied", own), &parts.concat()[..]].concat();
                for read in [text, text_lenient, text_of_c_strings] {
                    assert_eq!(
                        read(&content),
                        Err(NotText { line: 2, is_mixed: true }),
                        "{parts:?}"
                    );
                }
            };
            for lines in [&b"1.2.3.4\n"[..], b"10.2.3.4\n", b"a = 1\r\nb\r\n", &utf16("a\n", other)]
            {
                check(&[lines]);
                check(&[lines, &utf16("10.0.0.2\r\n", own)]);
            }
            for end in [&b"::1\n"[..], b"10.2.3.4", b"\x30\x82\x01\x0c"] {
                check(&[end]);
            }
        }
    }

    #[test]
    fn utf16_may_have_comments_in_any_language_and_be_joined_from_several_files() {
        let written =
            "# 以上の設定です\r\n# ください\n# 上海的设备 – 5 €\r\u{feff}# Ключ für Zähler";
        for bytes_of in [u16::to_le_bytes, u16::to_be_bytes] {
            assert_eq!(text(&utf16(written, bytes_of)).as_deref(), Ok(written));
        }
    }

    #[test]
    fn c_strings_have_single_zero_bytes_between_their_lines() {
        for (content, is_text) in [
            (&b"a\n\0"[..], true),
            (b"a\0\n\0b\0", true),
            (b"a\n\0\0", false),
            (b"a\nb\0c\0", false),
        ] {
            assert_eq!(text_of_c_strings(content).is_ok(), is_text, "{content:?}");
        }
    }

    #[test]
    fn all_three_line_ends_may_be_mixed() {
        assert!(lines("a\rb\r\n\nc\r\rd\n").eq(["a", "b", "", "c", "", "d"]));
    }
}

//! Turns the bytes of a file into text, and makes JSON safe to show in a terminal.

use encoding_rs::UTF_8;
use std::borrow::Cow;
use std::fmt::{self, Write as _};

/// Bytes that are not text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not text in UTF-8; save it as UTF-8")]
pub struct NotText {
    /// The first line with such bytes, from 1.
    pub line: usize,
}

impl NotText {
    fn of(text: &str) -> Self {
        let is_valid = |line: &&str| !line.contains(['\0', char::REPLACEMENT_CHARACTER]);
        Self { line: 1 + text.lines().take_while(is_valid).count() }
    }
}

/// The text of a file in UTF-8, or in UTF-16 with a byte order mark. Invalid bytes are an error,
/// because replacing them would change a secret. So are zero bytes, which a crash leaves in a file.
pub fn text(content: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let (text, _, has_invalid_bytes) = UTF_8.decode(content);
    if has_invalid_bytes || text.contains('\0') { Err(NotText::of(&text)) } else { Ok(text) }
}

/// Like [`text`], but replaces invalid bytes. It is for the files of other programs, which accept
/// any bytes in comments.
pub fn text_lenient(content: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let (text, _, _) = UTF_8.decode(content);
    if text.contains('\0') { Err(NotText::of(&text)) } else { Ok(text) }
}

/// The lines of a text, whether they end with LF, CRLF or CR. With `str::lines`, a comment would
/// swallow what follows a single CR.
pub fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().flat_map(|line| line.split('\r'))
}

/// Escapes U+007F to U+009F, which JSON allows in strings and some terminals interpret.
pub fn terminal_safe(json: &impl fmt::Display) -> String {
    let mut out = String::new();
    for c in json.to_string().chars() {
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
            (b"\xff\xfea\0b", Err(1), Ok("a\u{fffd}")),
            (b"a\0b\0", Err(1), Err(1)),
        ] {
            let line = |error: &NotText| error.line;
            assert_eq!(text(content).as_deref().map_err(line), strict, "{content:?}");
            assert_eq!(text_lenient(content).as_deref().map_err(line), lenient, "{content:?}");
        }
    }

    #[test]
    fn all_three_line_ends_may_be_mixed() {
        assert!(lines("a\rb\r\n\nc\r\rd\n").eq(["a", "b", "", "c", "", "d"]));
    }
}

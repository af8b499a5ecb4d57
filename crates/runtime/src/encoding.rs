//! Decodes the bytes of a file as UTF-8 text, or reports which encoding they have instead.
//! Also makes JSON safe to show in a terminal.

use std::fmt::{self, Write as _};

/// This many bytes are enough to detect UTF-16.
const START_BYTES: usize = 64;

/// Why bytes are not UTF-8 text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EncodingError {
    /// Two bytes per character, as PowerShell's `>` and some editors write it.
    Utf16,
    /// One byte per character above ASCII, such as Latin-1; the line, from 1.
    OneByte(usize),
    /// No text at all.
    Binary,
}

impl fmt::Display for EncodingError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Utf16 => f.write_str("UTF-16 text"),
            Self::OneByte(_) => f.write_str("not UTF-8, but Latin-1, Windows-1252 or the like"),
            Self::Binary => f.write_str("binary data and no text"),
        }
    }
}

/// An [`EncodingError`] with its remedy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}; save it as UTF-8 text")]
pub struct NotText(EncodingError);

/// The text, without a byte order mark.
pub fn text(content: Vec<u8>) -> Result<String, EncodingError> {
    if content.starts_with(b"\xff\xfe") || content.starts_with(b"\xfe\xff") {
        return Err(EncodingError::Utf16);
    }
    if content.contains(&0) {
        // In UTF-16, every second byte of ASCII text is zero.
        let start = content.get(..START_BYTES).unwrap_or(&content);
        let is_wide = |first| start.iter().skip(first).step_by(2).all(|byte| *byte == 0);
        let wide = is_wide(0) || is_wide(1);
        return Err(if wide { EncodingError::Utf16 } else { EncodingError::Binary });
    }
    match String::from_utf8(content) {
        Ok(text) => Ok(match text.strip_prefix('\u{feff}') {
            Some(text) => text.to_owned(),
            None => text,
        }),
        Err(error) => {
            let bytes = error.as_bytes();
            let controls =
                bytes.iter().filter(|byte| byte.is_ascii_control() && !byte.is_ascii_whitespace());
            if controls.count() > 0 {
                return Err(EncodingError::Binary);
            }
            let good = bytes.get(..error.utf8_error().valid_up_to()).unwrap_or_default();
            let line = good.split(|byte| *byte == b'\n').count();
            Err(EncodingError::OneByte(line))
        }
    }
}

/// The text of a file of another program. Such programs accept any bytes in comments, and
/// PowerShell writes the output of kubectl in UTF-16.
pub fn text_lenient(content: Vec<u8>) -> Result<String, NotText> {
    let unit: fn([u8; 2]) -> u16 = match content.get(..2) {
        Some(b"\xff\xfe") => u16::from_le_bytes,
        Some(b"\xfe\xff") => u16::from_be_bytes,
        _ => {
            // Only needed if the bytes are not UTF-8.
            let lossy = |content: &[u8]| String::from_utf8_lossy(content).into_owned();
            let fallback = std::str::from_utf8(&content).is_err().then(|| lossy(&content));
            return match (text(content), fallback) {
                (Err(EncodingError::OneByte(_)), Some(lossy)) => Ok(lossy),
                (text, _) => text.map_err(NotText),
            };
        }
    };
    let (pairs, _) = content.as_chunks::<2>();
    let units = pairs.iter().skip(1).map(|pair| unit(*pair));
    let chars = char::decode_utf16(units).map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER));
    Ok(chars.collect())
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
    fn text_is_taken_and_everything_else_is_named() {
        for (content, expected) in [
            (&b""[..], Ok("")),
            (b"a = 1\n", Ok("a = 1\n")),
            (b"\xef\xbb\xbfa", Ok("a")),
            ("# caf\u{e9}".as_bytes(), Ok("# caf\u{e9}")),
            (b"\xff\xfea\0", Err(EncodingError::Utf16)),
            (b"\xfe\xff\0a", Err(EncodingError::Utf16)),
            (b"a\0=\x001\0\n\0", Err(EncodingError::Utf16)),
            (b"\0a\0=\x001", Err(EncodingError::Utf16)),
            (b"a = 1\n# caf\xe9\n", Err(EncodingError::OneByte(2))),
            (b"a = \"\0\"", Err(EncodingError::Binary)),
            (b"\x7fELF\x02\x01\x01\0\0\0\0\0", Err(EncodingError::Binary)),
            (b"\x01\x02\xff", Err(EncodingError::Binary)),
        ] {
            let found = text(content.to_vec());
            assert_eq!(found.as_deref(), expected.as_ref().copied(), "{content:?}");
        }
    }

    #[test]
    fn all_three_line_ends_may_be_mixed() {
        assert!(lines("a\rb\r\n\nc\r\rd\n").eq(["a", "b", "", "c", "", "d"]));
    }

    #[test]
    fn lenient_decoding_accepts_utf16_and_latin1() {
        for (content, expected) in [
            (&b"\xff\xfea\0\n\0"[..], Ok("a\n")),
            (b"\xfe\xff\0a\0\n\0", Ok("a\n")),
            (b"\xef\xbb\xbfa", Ok("a")),
            (b"# caf\xe9\n", Ok("# caf\u{fffd}\n")),
            (b"a\0b\0", Err("UTF-16 text; save it as UTF-8 text")),
            (
                b"\x7fELF\x02\x01\x01\0\0\0\0\0",
                Err("binary data and no text; save it as UTF-8 text"),
            ),
        ] {
            let found = text_lenient(content.to_vec()).map_err(|error| error.to_string());
            assert_eq!(found.as_deref().map_err(String::as_str), expected, "{content:?}");
        }
    }
}

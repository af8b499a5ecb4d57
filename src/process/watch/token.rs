//! Decides whether a changed token file of the admin API replaces the token in force.
//!
//! Any part of a token is a valid token, and a short one is easy to guess. So a file only counts as
//! complete if it ends with a line feed, or if its token is as long as the one in force or too long
//! to guess. A reload takes any token.
//!
//! A token that its file does not yield for a while is withdrawn, whatever the reason. After a leak,
//! an operator may delete the file, or replace it with one that the instance cannot read.

use crate::config::{AdminToken, Environment as _, System};
use std::io;
use std::time::Duration;
use tidegate_runtime::secret::{Secret, SecretError};
use tidegate_runtime::{encoding, files};

/// In hexadecimal digits, these are 96 bits.
const UNGUESSABLE_BYTES: usize = 24;

/// How long a file may fail to yield the token in force until that is withdrawn. A file that is
/// being replaced does so for a moment, and must not lock anybody out.
pub(super) const WITHDRAWN_AFTER: Duration = Duration::from_secs(10);

/// Why a file has no new token. No message contains a part of the file.
#[derive(Debug, thiserror::Error)]
pub(super) enum TokenFileError {
    #[error("cannot read it: {0}")]
    Read(io::Error),
    #[error("it is empty")]
    Empty,
    #[error("it is not one line of text")]
    NotOneLine,
    #[error(
        "it may be cut off: its token is shorter than the one in force; end it with a line feed"
    )]
    Incomplete,
}

impl TokenFileError {
    /// Whether the file is missing or empty.
    pub(super) fn is_absence(&self) -> bool {
        match self {
            Self::Read(error) => error.kind() == io::ErrorKind::NotFound,
            Self::Empty => true,
            Self::NotOneLine | Self::Incomplete => false,
        }
    }
}

/// The token that the file has now.
pub(super) fn read(in_force: &AdminToken) -> Result<Secret, TokenFileError> {
    // A pipe that was named as such cannot be read again. A pipe or a link to /dev/null that has
    // replaced the file has no token.
    let file = &in_force.file;
    if files::is_stream(file) && in_force.is_stream {
        return Ok(in_force.secret.clone());
    }
    parse(&System.read(file).map_err(TokenFileError::Read)?, &in_force.secret)
}

fn parse(content: &[u8], in_force: &Secret) -> Result<Secret, TokenFileError> {
    let text = encoding::text(content).map_err(|_| TokenFileError::NotOneLine)?;
    let token = match Secret::from_text(&text) {
        Ok(token) if token.fits_header() => token,
        Err(SecretError::Empty) => return Err(TokenFileError::Empty),
        Ok(_) | Err(SecretError::SeveralLines) => return Err(TokenFileError::NotOneLine),
    };
    let bytes_min = match in_force.expose().len() {
        // The token has been withdrawn.
        0 => UNGUESSABLE_BYTES,
        length => length.min(UNGUESSABLE_BYTES),
    };
    let is_short = token.expose().len() < bytes_min;
    if is_short && !text.ends_with('\n') {
        return Err(TokenFileError::Incomplete);
    }
    Ok(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_keeps_only_a_token_that_has_come_from_it() {
        for is_stream in [true, false] {
            let secret = Secret::new("old".into());
            let token = AdminToken { file: "/dev/null".into(), is_stream, secret };
            assert_eq!(read(&token).is_ok(), is_stream);
        }
    }

    #[test]
    fn a_long_token_needs_no_line_feed_to_replace_a_longer_one() {
        let in_force = Secret::new("0".repeat(64));
        let is_taken = |length| parse(&vec![b'1'; length], &in_force).is_ok();
        assert_eq!([23, 24, 43].map(is_taken), [false, true, true]);
    }

    #[test]
    fn the_beginning_of_a_token_does_not_follow_a_withdrawn_one() {
        let withdrawn = Secret::new(String::new());
        assert!(parse(b"n", &withdrawn).is_err());
        assert!(parse(b"new\n", &withdrawn).is_ok());
    }

    #[test]
    fn only_a_complete_token_replaces_the_one_in_force() {
        for (content, expected) in [
            (&b"new-token\n"[..], Some("new-token")),
            (b"new-token", Some("new-token")),
            (b"\xef\xbb\xbf new-token\r\n", Some("new-token")),
            (b"short\n", Some("short")),
            (b"new-tok", None),
            (b"\nn", None),
            (b"", None),
            (b" \n", None),
            (b"new-token\nand another\n", None),
            (b"\0\0\0\0\0\0\0\0\0\0", None),
            (b"new-token\xff\n", None),
        ] {
            let found = parse(content, &Secret::new("old-token".to_owned())).ok();
            assert_eq!(found.as_ref().map(Secret::expose), expected, "{content:?}");
        }
    }
}

//! The format of allow and deny lists: one address or range per line, such as `203.0.113.0/24`.
//!
//! A `#` or `;` begins a comment, also after an entry. Blank lines, spaces around an entry and a
//! byte-order mark are ignored. Lines end with LF, CRLF or CR. Two forms are refused because they
//! would not do what their writer meant: `10.0.0.1;10.0.0.2` and `10.0.0.1/0`.

use crate::listener::AddressSet;
use std::fmt;
use tidegate_runtime::encoding;
use tidegate_wire::network::{InvalidNetwork, Network, NetworkBounds};

/// The most IPv6 entries in a list: as many lines of 16 bytes as fit into the largest file. Reading
/// one takes up to 32 bytes, so a file full of `::1` would take half a gigabyte, and twice that
/// while its vector grows. The size of the file is limit enough for IPv4.
const IPV6_ENTRIES_MAX: usize = 1 << 22;

/// Number of invalid lines that an error lists. The others are only counted.
const LISTED_MAX: usize = 5;

/// Longest line that an error shows.
const SHOWN_BYTES_MAX: usize = 40;

/// Why the text of a list cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidList {
    /// Some lines are neither an address nor a range.
    #[error(transparent)]
    Lines(InvalidLines),
    /// The list would take too much memory.
    #[error("has more than {IPV6_ENTRIES_MAX} IPv6 entries; remove repeated ones, or write ranges")]
    TooLong,
}

/// The invalid lines of a list, for an error on one line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InvalidLines {
    /// The number of each line, from 1, and its text if that resembles an address.
    named: Vec<String>,
    more: usize,
}

impl InvalidLines {
    /// `hint` follows the text of the line.
    fn record(&mut self, line: usize, entry: &str, hint: &str) {
        if self.named.len() >= LISTED_MAX {
            self.more += 1;
            return;
        }
        // Anything else may be a secret: the configuration may name the wrong file.
        let resembles_address = entry.len() <= SHOWN_BYTES_MAX
            && entry.contains(['.', ':'])
            && entry.chars().all(|c| c.is_ascii_hexdigit() || ".:/-*,; ".contains(c));
        let shown = if resembles_address { format!(" \"{entry}\"") } else { String::new() };
        self.named.push(format!("line {line}{shown}{hint}"));
    }
}

impl fmt::Display for InvalidLines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "neither an address nor a range: {}", self.named.join(", "))?;
        if self.more > 0 {
            write!(f, ", and {} more", self.more)?;
        }
        write!(f, "; {InvalidNetwork}")
    }
}

impl std::error::Error for InvalidLines {}

/// Parses a list. One invalid line rejects the whole list, because it may be the one that matters.
pub(super) fn parse(text: &str) -> Result<AddressSet, InvalidList> {
    let mut invalid = InvalidLines::default();
    let entries = encoding::lines(text).zip(1..).filter_map(|(line, number)| {
        let line = line.split('#').next().unwrap_or_default().trim();
        let (entry, comment) = line.split_once(';').unwrap_or((line, ""));
        match entry.trim_end() {
            "" => {}
            _ if is_another_entry(comment) => {
                invalid.record(number, line, " (write each address in a line of its own)");
            }
            entry if entry.ends_with("/0") && Network::is_host_with_prefix_zero(entry) => {
                invalid.record(number, entry, " (/0 means all addresses)");
            }
            entry => return entry.parse().map_err(|_| invalid.record(number, entry, "")).ok(),
        }
        None
    });
    let mut ipv6_entries = 0;
    let entries = entries.take_while(|network: &Network| {
        ipv6_entries += usize::from(matches!(network.bounds(), NetworkBounds::V6(..)));
        ipv6_entries <= IPV6_ENTRIES_MAX
    });
    let set = entries.collect();
    if ipv6_entries > IPV6_ENTRIES_MAX {
        return Err(InvalidList::TooLong);
    }
    if invalid.named.is_empty() { Ok(set) } else { Err(InvalidList::Lines(invalid)) }
}

/// Whether the text after a `;` is no comment, but the rest of a list with separators.
fn is_another_entry(comment: &str) -> bool {
    let next = comment.split([';', ',']).next().unwrap_or_default().trim();
    !next.is_empty() && next.parse::<Network>().is_ok()
}

#[cfg(test)]
mod tests {
    use crate::listener::access::address_list::*;

    #[test]
    fn comments_and_whitespace_around_an_entry_are_ignored() {
        let text =
            "10.0.0.5/8\r\n\r\n# 1.1.1.1\n \t192.0.2.7 \t; a camera\n;\n2001:db8::/32#all\r\n::1";
        let set = parse(text).unwrap();
        assert_eq!(set.ranges(), 4);
        for address in ["10.255.0.1", "192.0.2.7", "2001:db8:1::", "::1"] {
            assert!(set.contains(address.parse().unwrap()), "{address}");
        }
        assert_eq!(parse("\n# none\n").unwrap().ranges(), 0);
    }

    #[test]
    #[ignore = "long: the release gate runs it"]
    fn ipv6_entries_are_limited_and_neither_ipv4_nor_comments_count() {
        let longest = "::\n".repeat(4_194_304) + "10.0.0.1\n# ::1\n";
        assert_eq!(parse(&longest).unwrap().ranges(), 2);
        assert_eq!(parse(&(longest + "1::/64")), Err(InvalidList::TooLong));
    }

    #[test]
    fn an_entry_that_would_be_misread_is_refused_with_the_cause() {
        let (own_line, all) = ("a line of its own", "/0 means all addresses");
        for (line, expected) in [
            ("10.0.0.7;10.0.0.8", Some(own_line)),
            ("10.0.0.7 ; 2001:db8::/32; 10.0.0.9 # three", Some(own_line)),
            ("10.0.0.7/0", Some(all)),
            ("2001:db8::1/0 ; one host", Some(all)),
            ("10.0.0.7; 10.0.0.8 was its former address", None),
            ("10.0.0.7 # 10.0.0.8;10.0.0.9", None),
            (";10.0.0.7;10.0.0.8", None),
            ("10.0.0.7;", None),
            ("0.0.0.0/0", None),
            ("::/0", None),
            ("10.0.0.7/10", None),
        ] {
            let error = parse(line).err().map(|error| error.to_string());
            match (error, expected) {
                (Some(error), Some(cause)) => assert!(error.contains(cause), "{line}: {error}"),
                (error, _) => assert_eq!(error.as_deref(), expected, "{line}"),
            }
        }
    }

    #[test]
    fn a_comment_ends_at_a_single_cr() {
        let set = parse("# unwanted\r192.0.2.1 # one\r192.0.2.9\r").unwrap();
        assert_eq!(set.ranges(), 2);
    }

    #[test]
    fn the_error_is_one_line_and_lists_five_invalid_lines() {
        let one = parse("10.0.0.1\r\n10.0.0.256 # typo\r\n").unwrap_err();
        let hint = "write an address such as 10.0.0.5, or a range such as 10.0.0.0/8";
        assert_eq!(
            one.to_string(),
            format!("neither an address nor a range: line 2 \"10.0.0.256\"; {hint}")
        );
        // A key, in a file that was named by mistake.
        let key = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
        let text = format!("{key}\n10.0.0.0/33\n::1\n1.1.1.1 2.2.2.2\n") + &"x\n".repeat(1000);
        assert_eq!(
            parse(&text).unwrap_err().to_string(),
            format!(
                "neither an address nor a range: line 1, line 2 \"10.0.0.0/33\", \
                 line 4 \"1.1.1.1 2.2.2.2\", line 5, line 6, and 998 more; {hint}"
            )
        );
    }
}

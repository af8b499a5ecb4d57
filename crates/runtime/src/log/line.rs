//! Builds a line of the access log, as the subscriber would write it. The subscriber and
//! `core::fmt` would take as many instructions for that line as the rest of the connection.

use super::LogFormat;
use super::fields::is_one_word;
use std::fmt::Display;
use std::io::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

/// The target of the lines, by which `log.level` can select them.
pub(super) const TARGET: &str = "tidegate::access";

/// One line after the other, in the same memory. Writing to it cannot fail.
#[derive(Debug, Default)]
pub struct AccessLine {
    bytes: Vec<u8>,
    is_json: bool,
    /// The last line's time in whole seconds, and as text.
    second: u64,
    second_text: String,
}

impl AccessLine {
    /// Begins a new line. `message` must need no escaping.
    pub(super) fn begin(&mut self, format: LogFormat, since_epoch: Duration, message: &str) {
        self.bytes.clear();
        self.is_json = format == LogFormat::Json;
        if self.is_json {
            self.push("{\"timestamp\":\"");
            self.push_time(since_epoch);
            self.push("\",\"level\":\"INFO\",\"message\":\"");
            self.push(message);
            self.push("\"");
        } else {
            self.push_time(since_epoch);
            self.push("  INFO tidegate::access: ");
            self.push(message);
        }
    }

    /// Returns the whole line, with its line break.
    pub(super) fn end(&mut self) -> &[u8] {
        self.push(if self.is_json { ",\"target\":\"tidegate::access\"}\n" } else { "\n" });
        &self.bytes
    }

    /// Adds a text in quotes. Like the other methods, it leaves out a field without a value.
    #[inline]
    pub fn text(&mut self, name: &str, value: Option<&str>) {
        if let Some(value) = value {
            self.push_name(name);
            self.push_quoted(value);
        }
    }

    /// Adds a text that the format for people only quotes if it is not one word.
    pub fn word(&mut self, name: &str, value: &str) {
        self.push_name(name);
        if !self.is_json && is_one_word(value) {
            self.push(value);
        } else {
            self.push_quoted(value);
        }
    }

    /// Adds a field with any value that can be displayed. Too slow for the fields of every line.
    pub fn display(&mut self, name: &str, value: Option<impl Display>) {
        if let Some(value) = value {
            self.word(name, &value.to_string());
        }
    }

    /// Adds a field with a number, if there is one.
    #[inline]
    pub fn number(&mut self, name: &str, value: Option<impl Into<u64>>) {
        if let Some(value) = value {
            self.push_name(name);
            self.push_number(value.into());
        }
    }

    /// Adds a field with an address, if there is one.
    pub fn addr(&mut self, name: &str, value: Option<SocketAddr>) {
        let Some(SocketAddr::V4(addr)) = value else {
            return self.display(name, value);
        };
        let quote = if self.is_json { "\"" } else { "" };
        self.push_name(name);
        self.push(quote);
        for (octet, separator) in addr.ip().octets().into_iter().zip(*b"...:") {
            self.push_number(octet.into());
            self.bytes.push(separator);
        }
        self.push_number(addr.port().into());
        self.push(quote);
    }

    fn push(&mut self, text: &str) {
        self.bytes.extend_from_slice(text.as_bytes());
    }

    #[inline(never)]
    fn push_name(&mut self, name: &str) {
        if self.is_json {
            self.push(",\"");
            self.push(name);
            self.push("\":");
        } else {
            self.push(" ");
            self.push(name);
            self.push("=");
        }
    }

    #[inline(never)]
    fn push_number(&mut self, number: u64) {
        self.push(itoa::Buffer::new().format(number));
    }

    fn push_quoted(&mut self, text: &str) {
        if text.bytes().all(|byte| matches!(byte, b' '..=b'~') && byte != b'"' && byte != b'\\') {
            self.push("\"");
            self.push(text);
            self.push("\"");
        } else if self.is_json {
            serde_json::to_writer(&mut self.bytes, text).ok();
        } else {
            write!(self.bytes, "{text:?}").ok();
        }
    }

    fn push_time(&mut self, since_epoch: Duration) {
        if self.second != since_epoch.as_secs() || self.second_text.is_empty() {
            self.second = since_epoch.as_secs();
            self.second_text = second_text(self.second);
        }
        self.bytes.extend_from_slice(self.second_text.as_bytes());
        // A leading 1 keeps the zeros after it, and becomes the point.
        let point = self.bytes.len();
        self.push_number(1_000_000 + u64::from(since_epoch.subsec_micros()));
        self.bytes[point] = b'.';
        self.push("Z");
    }
}

#[cold]
fn second_text(second: u64) -> String {
    let at = time::OffsetDateTime::from_unix_timestamp(second.cast_signed());
    let at = at.unwrap_or(time::OffsetDateTime::UNIX_EPOCH);
    let (year, month, day) = at.to_calendar_date();
    let (hour, minute, second) = at.to_hms();
    format!("{year:04}-{:02}-{day:02}T{hour:02}:{minute:02}:{second:02}", u8::from(month))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::fields::tests::Capture;
    use proptest::prelude::*;
    use tracing_subscriber::layer::SubscriberExt as _;

    fn without_digits_of_time(line: &[u8]) -> String {
        let line = std::str::from_utf8(line).unwrap();
        let (time, rest) = line.split_once('Z').unwrap();
        time.replace(|c: char| c.is_ascii_digit(), "0") + rest
    }

    #[test]
    fn the_time_is_utc_with_microseconds() {
        let mut line = AccessLine::default();
        for (micros, expected) in [
            (0, "1970-01-01T00:00:00.000000Z"),
            (1_709_251_199_000_042, "2024-02-29T23:59:59.000042Z"),
            (1_709_251_199_999_999, "2024-02-29T23:59:59.999999Z"),
            (1_709_251_200_100_000, "2024-03-01T00:00:00.100000Z"),
        ] {
            line.begin(LogFormat::Text, Duration::from_micros(micros), "closed");
            assert_eq!(line.end(), format!("{expected}  INFO {TARGET}: closed\n").as_bytes());
        }
    }

    proptest! {
        #[test]
        fn a_line_is_what_the_subscriber_writes(
            format in prop::sample::select(vec![LogFormat::Text, LogFormat::Json]),
            text in prop::option::of("[ -~]{0,6}|(?s).{0,6}"),
            word in "[ -~]{0,6}|(?s).{0,6}",
            number in prop::option::of(any::<u64>()),
            addr in any::<SocketAddr>(),
        ) {
            let capture = Capture::default();
            let subscriber = tracing_subscriber::registry().with(crate::log::format(format, capture.clone()));
            tracing::subscriber::with_default(subscriber, || {
                tracing::info!(target: TARGET, text = text.as_deref(), %word, number, %addr, "it closed");
            });
            let mut line = AccessLine::default();
            line.begin(format, Duration::ZERO, "it closed");
            line.text("text", text.as_deref());
            line.word("word", &word);
            line.number("number", number);
            line.addr("addr", Some(addr));
            prop_assert_eq!(without_digits_of_time(line.end()), without_digits_of_time(&capture.bytes()));
        }
    }
}

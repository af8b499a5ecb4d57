//! Formats single values for the terminal, and removes what the terminal would interpret.

use std::fmt::Display;
use std::net::SocketAddr;
use tidegate_api::name_bans::BannedNameView;

/// Characters that change the text direction (Unicode Technical Report 36 §2.7), and could make a
/// row read as another one.
const fn is_bidi_control(c: char) -> bool {
    matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// A value as text, and a dash for an empty one. Control characters are replaced: some texts come
/// from clients, brokers and name servers, and a terminal interprets escape sequences.
pub(crate) fn plain(value: &(impl Display + ?Sized)) -> String {
    let text = value.to_string();
    if text.is_empty() {
        return "-".to_owned();
    }
    text.chars()
        .map(|c| if c.is_control() || is_bidi_control(c) { '\u{fffd}' } else { c })
        .collect()
}

/// A banned name as the option of `ban` and `unban`, such as `--cn meter`. It can be pasted into a
/// shell whatever the client has put into its name.
pub(crate) fn ban_option(BannedNameView { kind, name }: &BannedNameView) -> String {
    let separator = if name.starts_with('-') { '=' } else { ' ' };
    format!("--{}{separator}{}", plain(kind), shell_word(name))
}

/// Quotes a text for a shell. Only `$'...'` can express characters that are not shown. It is also
/// used for backticks, which end a command in our messages.
fn shell_word(text: &str) -> String {
    if text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:/@+,".contains(c)) {
        return text.to_owned();
    }
    let is_escaped = |c: char| c.is_control() || is_bidi_control(c) || c == '`';
    if !text.contains(is_escaped) {
        return format!("'{}'", text.replace('\'', r"'\''"));
    }
    let mut word = "$'".to_owned();
    for c in text.chars() {
        if is_escaped(c) || matches!(c, '\'' | '\\') {
            word.extend(c.to_string().bytes().map(|byte| format!("\\{byte:03o}")));
        } else {
            word.push(c);
        }
    }
    word + "'"
}

/// [`plain`], and a dash for no value.
pub(super) fn optional(value: Option<impl Display>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| plain(&value))
}

/// [`plain`] texts with commas between them.
pub(crate) fn listed(texts: &[String]) -> String {
    texts.iter().map(plain).collect::<Vec<_>>().join(", ")
}

pub(super) fn yes_no(value: bool) -> String {
    if value { "yes" } else { "no" }.to_owned()
}

/// Without a fraction, unless weights produce one.
pub(super) fn rounded(value: f64) -> String {
    if value.fract().abs() < 0.05 { format!("{value:.0}") } else { format!("{value:.1}") }
}

/// Per second, or another small number.
pub(crate) fn rate(value: f64) -> String {
    if value >= 9.95 || value == 0.0 { format!("{value:.0}") } else { format!("{value:.1}") }
}

/// A time that was rounded to milliseconds.
pub(crate) fn milliseconds(ms: f64) -> String {
    if ms < 1.0 { "<1 ms".to_owned() } else { format!("{ms:.0} ms") }
}

/// An age that is usually below a second, and can be hours.
pub(crate) fn age(ms: u64) -> String {
    if ms < 10_000 { format!("{ms} ms") } else { span(ms / 1000) }
}

/// A duration in its two largest units.
pub(crate) fn span(seconds: u64) -> String {
    let (days, hours) = (seconds / 86_400, seconds / 3_600 % 24);
    let (minutes, seconds) = (seconds / 60 % 60, seconds % 60);
    if days > 0 {
        format!("{days} d {hours} h")
    } else if hours > 0 {
        format!("{hours} h {minutes} min")
    } else if minutes > 0 {
        format!("{minutes} min {seconds} s")
    } else {
        format!("{seconds} s")
    }
}

/// In the largest unit that leaves at least one digit before the decimal point.
pub(crate) fn bytes(count: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KB", "MB", "GB", "TB"];
    let (mut amount, mut unit) = (count as f64, 0);
    while amount >= 999.5 && unit + 1 < UNITS.len() {
        amount /= 1000.0;
        unit += 1;
    }
    let digits = usize::from(unit > 0 && amount < 99.95);
    format!("{amount:.digits$} {}", UNITS[unit])
}

/// Sort key: addresses in numeric order, so that .9 comes before .10, then other texts
/// alphabetically.
pub(super) fn by_address(value: &impl Display) -> (bool, Option<SocketAddr>, String) {
    let text = plain(value);
    let addr = text.parse().ok();
    (addr.is_none(), addr, text)
}

pub(super) fn warning_lines(warnings: &[String]) -> String {
    warnings.iter().flat_map(|warning| ["warning: ".to_owned(), plain(warning) + "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_are_short_and_no_unit_overflows() {
        for (amount, expected) in [
            (0, "0 B"),
            (999, "999 B"),
            (1000, "1.0 KB"),
            (99_960, "100 KB"),
            (999_600, "1.0 MB"),
            (u64::MAX, "18446744 TB"),
        ] {
            assert_eq!(bytes(amount), expected);
        }
    }

    #[test]
    fn addresses_sort_by_number_and_other_words_last() {
        let mut values = ["x", "10.0.0.10:1", "[::1]:1", "10.0.0.9:1", ""];
        values.sort_by_key(by_address);
        assert_eq!(values.map(plain), ["10.0.0.9:1", "10.0.0.10:1", "[::1]:1", "-", "x"]);
    }

    #[test]
    fn a_duration_has_its_two_largest_units() {
        let spans = [59, 61, 3_599, 3_720, 86_399, 93_600].map(span);
        let expected = ["59 s", "1 min 1 s", "59 min 59 s", "1 h 2 min", "23 h 59 min", "1 d 2 h"];
        assert_eq!(spans, expected);
    }
}

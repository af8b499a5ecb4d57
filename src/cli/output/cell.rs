//! Formats JSON values for the terminal, and removes what the terminal would interpret.

use super::clients::bytes;
use serde_json::Value;
use std::net::SocketAddr;

pub(super) fn rows<'v>(value: &'v Value, key: &str) -> Vec<&'v Value> {
    value[key].as_array().into_iter().flatten().collect()
}

pub(super) fn text(value: &Value, key: &str) -> String {
    plain(&value[key])
}

/// Characters that change the text direction (Unicode Technical Report 36 §2.7), and could make a row read as another one.
const fn is_bidi_control(c: char) -> bool {
    matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// A value as text. Control characters are replaced: some texts come from clients, brokers and name servers, and a terminal interprets
/// escape sequences.
pub(crate) fn plain(value: &Value) -> String {
    let text = match value {
        Value::Null => "-".to_owned(),
        Value::String(text) if text.is_empty() => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    text.chars()
        .map(|c| if c.is_control() || is_bidi_control(c) { '\u{fffd}' } else { c })
        .collect()
}

/// A value of a row in the unit that its key ends in.
pub(super) fn cell(row: &Value, key: &str) -> String {
    let value = &row[key];
    match key {
        _ if key.split('_').any(|word| word == "bytes") => bytes(value),
        _ if key.ends_with("_ms") => milliseconds(value),
        _ if key.ends_with("_s") => value.as_u64().map_or_else(|| "-".to_owned(), span),
        _ => plain(value),
    }
}

pub(super) fn yes_no(value: &Value) -> String {
    match value.as_bool() {
        Some(true) => "yes".to_owned(),
        Some(false) => "no".to_owned(),
        None => plain(value),
    }
}

/// Without a fraction, unless weights produce one.
pub(super) fn rounded(value: f64) -> String {
    if value.fract().abs() < 0.05 { format!("{value:.0}") } else { format!("{value:.1}") }
}

fn milliseconds(value: &Value) -> String {
    match (value.as_u64(), value.as_f64()) {
        (Some(whole), _) => format!("{whole} ms"),
        (None, Some(part)) => format!("{part:.1} ms"),
        (None, None) => plain(value),
    }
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

/// Sort key: addresses in numeric order, so that .9 comes before .10, then other texts alphabetically.
pub(super) fn by_address(value: &Value) -> (bool, Option<SocketAddr>, String) {
    let text = plain(value);
    let addr = text.parse().ok();
    (addr.is_none(), addr, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn addresses_sort_by_number_and_other_words_last() {
        let mut values =
            [json!("x"), json!("10.0.0.10:1"), json!("[::1]:1"), json!("10.0.0.9:1"), json!(null)];
        values.sort_by_key(by_address);
        let sorted = ["10.0.0.9:1", "10.0.0.10:1", "[::1]:1", "-", "x"];
        assert_eq!(values.iter().map(plain).collect::<Vec<_>>(), sorted);
    }
}

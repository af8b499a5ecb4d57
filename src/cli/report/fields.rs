//! Classifies the fields of the API, of events and of metrics, to decide which values may stay in a
//! report. A field that is not listed here has its text replaced. Numbers, `true` and `false` stay
//! in JSON, where they cannot be names.

use super::names::NameKind;
use super::text::{Cleaner, is_number, is_separator};
use serde_json::{Map, Value};
use std::fmt::Write as _;
use tidegate_api::client_query::beginning;
use tidegate_runtime::log::split::{closing_quote, split_event, unescaped};

/// Maximum length of an event. Only a peer's text in it could make it longer.
const EVENT_BYTES: usize = 8192;

/// What a string field contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FieldContent {
    /// A word from a fixed set: a state, a close reason.
    Word,
    /// Words of the program with names in between.
    Text,
    /// A source location, as in a panic.
    Code,
    /// A whole number, as text because of its size, or a date.
    Number,
    /// The program's version or commit.
    Version,
    Name(NameKind),
}

/// `parent`: the object or the list in which the field is; `events` for fields of events, `metrics`
/// for labels.
#[expect(
    clippy::match_same_arms,
    reason = "the first match counts, and related fields are together"
)]
fn content(parent: &str, key: &str) -> FieldContent {
    use FieldContent::{Code, Name, Number, Text, Version, Word};
    match (parent, key) {
        ("status" | "metrics", "name") => Name(NameKind::Member),
        ("pools" | "pool", "name") => Name(NameKind::Pool),
        ("listeners", "name") => Name(NameKind::Listener),
        ("endpoints" | "drains", "name") => Name(NameKind::Host),
        // What operators type.
        ("drains" | "bans" | "names" | "orders", "reason") => Name(NameKind::Reason),
        ("events", "reason") => Text,
        (
            "events" | "orders",
            "state" | "from" | "to" | "signal" | "outcome" | "phase" | "level" | "order",
        ) => Word,
        (
            "metrics",
            "le" | "quantile" | "direction" | "scope" | "how" | "result" | "outcome" | "group"
            | "session" | "will",
        ) => Word,
        ("metrics", "reason" | "failure" | "transport")
        | ("metrics" | "closing" | "problems" | "events", "cause") => Word,
        ("events" | "orders", "module" | "location" | "thread" | "backtrace") => Code,
        (_, "generation" | "valid_until") => Number,
        (_, "version" | "release" | "commit") => Version,
        (_, "config_fingerprint" | "listeners_fingerprint") => Name(NameKind::Fingerprint),
        (
            _,
            "phase" | "policy" | "affinity" | "state" | "protocol" | "kind" | "level" | "section"
            | "last_reason" | "last_refusal" | "reason",
        ) => Word,
        (
            _,
            "why" | "obstacle" | "last_error" | "error" | "text" | "advice" | "order" | "cluster"
            | "source" | "what" | "last" | "hint" | "warning" | "mistake" | "problem" | "changes"
            | "changed" | "orders" | "whose" | "seed" | "seeds" | "message" | "findings"
            | "mistakes" | "warnings" | "split",
        ) => Text,
        (_, "pool" | "pools" | "fallback" | "pools_without_endpoint" | "without_endpoint") => {
            Name(NameKind::Pool)
        }
        (_, "listener" | "exempt_on") => Name(NameKind::Listener),
        (_, "zone") => Name(NameKind::Zone),
        (_, "rule") => Name(NameKind::Rule),
        (_, "client_id" | "whom") => Name(NameKind::Client),
        (_, "user") => Name(NameKind::User),
        (_, "common_name") => Name(NameKind::Certificate),
        (_, "server_name") => Name(NameKind::Host),
        (_, "instance" | "instances" | "member" | "id" | "by" | "rival_on") => {
            Name(NameKind::Member)
        }
        (_, "file" | "path" | "folders" | "origin") => Name(NameKind::Path),
        _ => Name(NameKind::Text),
    }
}

/// Whether a field of an event is numeric. Other fields may contain names that consist of digits.
fn is_count(key: &str) -> bool {
    match key {
        "attempts" | "auth" | "away" | "certificates" | "client_cas" | "clients" | "closed"
        | "cluster_id" | "configured" | "connections" | "count" | "descriptors" | "dropped"
        | "endpoints" | "kept" | "key" | "keys" | "left" | "let_in" | "limit" | "max"
        | "members" | "more" | "of" | "of_tier" | "per_second" | "ranges" | "rate" | "revoked"
        | "sockets" | "stale" | "taken" | "tries" | "used" | "waiting" | "wills" | "worker"
        | "workers" | "generation" | "on" | "by_rules" | "lasts" => true,
        _ => ["_s", "_ms", "_bytes"].iter().any(|unit| key.ends_with(unit)),
    }
}

impl Cleaner<'_> {
    /// Cleans a whole response of the API. `parent`: its name.
    pub(super) fn json(&mut self, parent: &str, key: &str, value: &Value) -> Value {
        match value {
            Value::String(text) => self.field(parent, key, text).into(),
            Value::Array(items) => items.iter().map(|item| self.json(parent, key, item)).collect(),
            Value::Object(fields) => {
                let cleaned = fields.iter().map(|(name, value)| {
                    let value = match (key, name.as_str()) {
                        ("busiest" | "names" | "ban", "name") => {
                            self.client_name(&fields["kind"], value)
                        }
                        // The instance itself gives the reason of its own bans.
                        ("bans", "reason") if fields.get("automatic") == Some(&true.into()) => {
                            self.json("events", name, value)
                        }
                        _ => self.json(key, name, value),
                    };
                    (self.key(name), value)
                });
                Value::Object(cleaned.collect::<Map<_, _>>())
            }
            other => other.clone(),
        }
    }

    /// Names of fields are the program's own. Those of a map, such as counts by reason, are as
    /// well, unless another release differs.
    fn key(&mut self, name: &str) -> String {
        if self.is_first_pass || self.words.has(name) || is_number(name) {
            return name.to_owned();
        }
        self.names.replace(NameKind::Text, name)
    }

    fn client_name(&mut self, kind: &Value, name: &Value) -> Value {
        let kind = match kind.as_str() {
            Some("user" | "username") => NameKind::User,
            Some("unverified_cn" | "cn") => NameKind::Certificate,
            _ => NameKind::Client,
        };
        self.names.replace(kind, name.as_str().unwrap_or_default()).into()
    }

    fn field(&mut self, parent: &str, key: &str, text: &str) -> String {
        let (kind, stays) = match content(parent, key) {
            FieldContent::Text => return self.text(text),
            FieldContent::Code => return self.code(text),
            FieldContent::Name(kind) => (kind, false),
            FieldContent::Word => (NameKind::Text, self.words.has(text) || is_number(text)),
            FieldContent::Number => {
                (NameKind::Text, text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-'))
            }
            FieldContent::Version => (NameKind::Text, is_version(text)),
        };
        if stays || self.is_first_pass && kind == NameKind::Text {
            return text.to_owned();
        }
        // A list of the members that report the same problem.
        if matches!(key, "instance") && text.contains(", ") {
            let each = text.split(", ").map(|name| self.names.replace(kind, name));
            return each.collect::<Vec<_>>().join(", ");
        }
        self.names.replace(kind, text)
    }

    /// Keeps source locations of this program and of libraries: `src/app/mod.rs:12:5`,
    /// `tidegate::pool::actor`.
    fn code(&mut self, text: &str) -> String {
        const CRATES: [&str; 14] = [
            "tidegate",
            "tidegate_api",
            "tidegate_brokers",
            "tidegate_gossip",
            "tidegate_relay",
            "tidegate_runtime",
            "tidegate_tier",
            "tidegate_tls",
            "tidegate_wire",
            "std",
            "core",
            "alloc",
            "tokio",
            "rustls",
        ];
        let is_code = |token: &str| {
            let name = |c: char| c.is_ascii_alphanumeric() || "_:.-/".contains(c);
            let begins = token.split(':').next().is_some_and(|first| CRATES.contains(&first));
            let is_file = ["src/", "crates/"].iter().any(|folder| token.starts_with(folder));
            (begins || is_file && token.contains(".rs")) && token.chars().all(name)
        };
        let mut out = String::new();
        for token in text.split_inclusive(is_separator) {
            let bare = token.trim_end_matches(is_separator);
            if is_code(bare.trim()) {
                out.push_str(bare.trim());
            } else {
                out.push_str(&self.text(bare));
            }
            out.push_str(&token[bare.len()..]);
        }
        out
    }

    /// The text of an event: a message, then `name=value` for each field.
    pub(super) fn event(&mut self, text: &str) -> String {
        let (message, fields) = split_event(beginning(text, EVENT_BYTES));
        let parent = if message.starts_with("operator") { "orders" } else { "events" };
        let mut out = self.text(message);
        for (name, value) in fields {
            let name = self.key(name);
            let clean = self.event_field(parent, &name, &value);
            let is_word =
                !clean.is_empty() && !clean.contains(|c: char| c.is_whitespace() || c == '"');
            let clean = if is_word { clean } else { format!("{clean:?}") };
            write!(out, " {name}={clean}").ok();
        }
        out
    }

    fn event_field(&mut self, parent: &str, name: &str, value: &str) -> String {
        if ["true", "false"].contains(&value) || is_count(name) && is_number(value) {
            return value.to_owned();
        }
        // A list: `["a", "b"]`, `[10.0.0.0/8]`.
        let list = value.strip_prefix('[').and_then(|list| list.strip_suffix(']'));
        if let Some(list) = list
            && value.parse::<std::net::SocketAddr>().is_err()
        {
            let items =
                list.split(", ").map(|item| self.field(parent, name, item.trim_matches('"')));
            return format!("[{}]", items.collect::<Vec<_>>().join(", "));
        }
        self.field(parent, name, value)
    }

    /// A sample of `/metrics`: `name{label="value"} 1`. `None`: a comment.
    pub(super) fn sample(&mut self, line: &str) -> Option<String> {
        let (series, value) = line.rsplit_once(' ')?;
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        let is_ours = name.starts_with("tidegate_") || name.starts_with("process_");
        let is_name =
            name.bytes().all(|byte| byte.is_ascii_lowercase() || b"_0123456789".contains(&byte));
        if !(is_ours && is_name && value.parse::<f64>().is_ok()) {
            return None;
        }
        let mut out = name.to_owned();
        let mut rest = labels.trim_end_matches('}');
        let mut separator = '{';
        while let Some((label, after)) = rest.split_once("=\"") {
            let end = closing_quote(after)?;
            let text = self.field("metrics", label, &unescaped(&after[..end]));
            write!(out, "{separator}{}={text:?}", self.key(label)).ok();
            separator = ',';
            rest = after[end + 1..].trim_start_matches(',');
        }
        if separator == ',' {
            out.push('}');
        }
        Some(format!("{out} {value}"))
    }
}

fn is_version(text: &str) -> bool {
    let is_hash = text.len() <= 40 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let (numbers, rest) = text.split_once('-').unwrap_or((text, "rc"));
    let numbers = numbers.split('.').all(|part| part.len() < 4 && part.parse::<u16>().is_ok());
    is_hash
        || numbers
            && ["rc", "beta", "alpha"].iter().any(|word| {
                rest.strip_prefix(word)
                    .is_some_and(|rest| rest.bytes().all(|b| b == b'.' || b.is_ascii_digit()))
            })
}

#[cfg(test)]
mod tests {
    use super::super::names::Pseudonyms;
    use super::super::words::Vocabulary;
    use super::*;
    use serde_json::json;

    #[test]
    fn an_event_keeps_its_message_and_loses_its_names() {
        let (mut names, words) = (Pseudonyms::default(), Vocabulary::new());
        let mut cleaner = Cleaner { names: &mut names, words: &words, is_first_pass: false };
        for (text, clean) in [
            (
                "banned network=203.0.113.0/24 lasts_s=600 reason=\"logins refused for Mallory\" more=0",
                "banned network=address-1-public/24 lasts_s=600 reason=\"logins refused for text-1\" more=0",
            ),
            (
                "operator changed a ban network=203.0.113.0/24 on=true reason=\"new disk\" peer=127.0.0.1:1",
                "operator changed a ban network=address-1-public/24 on=true reason=reason-1 peer=address-2-loopback:1",
            ),
            (
                "operator closes connections peer=127.0.0.1:4711 whom=867530912 rate=10",
                "operator closes connections peer=address-2-loopback:4711 whom=client-1 rate=10",
            ),
            (
                r#"two clients use the same client id: the broker closes one client_id="a\"\u{1b}b \n=\\" pool="emqx""#,
                "two clients use the same client id: the broker closes one client_id=client-2 pool=pool-1",
            ),
            (
                "limits.max_connections is too high; raise LimitNOFILE= or ulimit -n taken=5",
                "limits.max_connections is too high; raise LimitNOFILE= or ulimit -n taken=5",
            ),
            (
                r#"endpoint state changed pool="emqx" from="up" to="down" why="connection refused""#,
                r#"endpoint state changed pool=pool-1 from=up to=down why="connection refused""#,
            ),
            (
                r#"operator changed an endpoint pools="[\"emqx\", \"x y\"]" ended=[10.0.0.0/8]"#,
                r#"operator changed an endpoint pools="[pool-1, pool-2]" ended=[address-3-private/8]"#,
            ),
            ("", ""),
        ] {
            assert_eq!(cleaner.event(text), clean);
        }
        assert_eq!(unescaped(r#"a\"\u{1b}b \n=\\\'"#), "a\"\u{1b}b \n=\\'");
    }

    #[test]
    fn fields_of_responses_stay_if_they_cannot_be_names() {
        let (mut names, words) = (Pseudonyms::default(), Vocabulary::new());
        let mut cleaner = Cleaner { names: &mut names, words: &words, is_first_pass: false };
        let bans = json!({ "bans": [{ "cidr": "10.0.0.0/8", "automatic": false, "by": "lb-1", "age_s": 5, "reason": "banned" }] });
        assert_eq!(
            cleaner.json("", "bans", &bans),
            json!({ "bans": [{ "cidr": "address-1-private/8", "automatic": false, "by": "member-1", "age_s": 5, "reason": "reason-1" }] })
        );
        let members = json!({ "members": [{ "id": "lb-1", "generation": "1795466502235135509", "version": "0.1.0", "commit": "d0b36df76da4",
            "state": "alive", "new_field": "lb-1 of plant" }] });
        assert_eq!(
            cleaner.json("", "members", &members),
            json!({ "members": [{ "id": "member-1", "generation": "1795466502235135509", "version": "0.1.0", "commit": "d0b36df76da4",
                "state": "alive", "text-2": "text-1" }] })
        );
    }

    #[test]
    fn a_banned_name_has_one_pseudonym_in_the_list_and_in_events() {
        let (mut names, words) = (Pseudonyms::default(), Vocabulary::new());
        let mut cleaner = Cleaner { names: &mut names, words: &words, is_first_pass: false };
        let bans =
            |name, reason| json!({ "names": [{ "kind": "cn", "name": name, "reason": reason }] });
        assert_eq!(
            cleaner.json("", "bans", &bans("4711", "banned")),
            bans("certificate-1", "reason-1")
        );
        assert_eq!(
            cleaner.event(r#"operator changed a ban by name common_name="4711" on=true"#),
            "operator changed a ban by name common_name=certificate-1 on=true"
        );
    }

    #[test]
    fn samples_keep_their_names_and_values() {
        let (mut names, words) = (Pseudonyms::default(), Vocabulary::new());
        let mut cleaner = Cleaner { names: &mut names, words: &words, is_first_pass: false };
        for (line, clean) in [
            ("# HELP tidegate_clients x", None),
            ("tidegate_connections_open 5", Some("tidegate_connections_open 5")),
            (
                r#"tidegate_connections_closed_total{listener="mq}tt\"s",reason="kicked"} 3"#,
                Some(
                    r#"tidegate_connections_closed_total{listener="listener-1",reason="kicked"} 3"#,
                ),
            ),
            (
                r#"tidegate_join_duration_seconds_bucket{le="0.005"} 1e3"#,
                Some(r#"tidegate_join_duration_seconds_bucket{le="0.005"} 1e3"#),
            ),
            ("meter_7 5", None),
        ] {
            assert_eq!(cleaner.sample(line).as_deref(), clean);
        }
    }
}

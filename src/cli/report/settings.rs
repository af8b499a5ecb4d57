//! The configuration for a report. The declarations of the keys say which texts are durations,
//! sizes or words; all others are replaced.

use super::names::NameKind;
use super::text::Cleaner;
use crate::config::ValueForm;
use serde_json::Value;
use tidegate_runtime::units::{parse_duration, parse_size};

/// The placeholder for a secret in the response of an instance.
const REDACTED: &str = "[redacted]";

/// The kind of the names below a key. It applies to the keys of a map as well.
fn kind(path: &str) -> NameKind {
    let mut keys = path.rsplit('.').filter(|key| *key != "NAME");
    match (keys.next().unwrap_or_default(), path) {
        ("pools" | "pool" | "fallback", _) => NameKind::Pool,
        ("name", "listeners.name") => NameKind::Listener,
        ("name", "instance.name") | ("id", _) => NameKind::Member,
        ("zone" | "networks", _) => NameKind::Zone,
        ("client_id" | "client_ids", _) => NameKind::Client,
        ("username" | "user", _) => NameKind::User,
        ("cn", _) => NameKind::Certificate,
        ("sni" | "server_name" | "routes" | "origins" | "names", _) => NameKind::Host,
        ("cert" | "key" | "handover", _) => NameKind::Path,
        (key, _) if key.ends_with("_file") => NameKind::Path,
        _ => NameKind::Text,
    }
}

/// Whether a text can be nothing but a value of the program.
fn is_plain(form: &ValueForm, text: &str) -> bool {
    match form {
        ValueForm::Words(words) => words.iter().any(|word| word == text),
        ValueForm::Duration(..) => parse_duration(text).is_some(),
        ValueForm::Size(..) => parse_size(text).is_some(),
        ValueForm::List(item) | ValueForm::Members(item) => is_plain(item, text),
        ValueForm::Either(forms) => forms.iter().any(|form| is_plain(form, text)),
        ValueForm::Text(_) => {
            let number = text.strip_suffix('%');
            number.is_some_and(|number| number.len() < 4 && number.parse::<u8>().is_ok())
        }
        ValueForm::Boolean | ValueForm::Integer(..) | ValueForm::Number(..) | ValueForm::Table => {
            false
        }
    }
}

impl Cleaner<'_> {
    /// `path`: of the key that has this value, as it is declared; empty for the whole
    /// configuration.
    pub(super) fn settings(&mut self, path: &str, value: &Value) -> Value {
        match value {
            Value::String(text) if text == REDACTED => value.clone(),
            Value::String(text) => {
                let form = self.words.form(path);
                let is_plain = form.is_some_and(|form| is_plain(form, text));
                if text.is_empty() || is_plain || self.words.is_default(path, text) {
                    return value.clone();
                }
                match kind(path) {
                    NameKind::Text => self.address_or_path(text).into(),
                    kind => self.names.replace(kind, text).into(),
                }
            }
            Value::Array(items) => items.iter().map(|item| self.settings(path, item)).collect(),
            Value::Object(fields) => {
                let cleaned = fields.iter().map(|(name, value)| {
                    let dot = if path.is_empty() { "" } else { "." };
                    let declared = format!("{path}{dot}{name}");
                    if self.words.has_key(&declared) {
                        return (name.clone(), self.settings(&declared, value));
                    }
                    // The operator has chosen the name.
                    let member = format!("{path}.NAME");
                    let below = format!("{member}.");
                    let inner = if self.words.has_key(&member) || self.words.has_below(&below) {
                        member
                    } else {
                        path.to_owned()
                    };
                    (self.names.replace(kind(path), name), self.settings(&inner, value))
                });
                Value::Object(cleaned.collect())
            }
            other => other.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::names::Pseudonyms;
    use super::super::words::Vocabulary;
    use super::*;
    use serde_json::json;

    #[test]
    fn settings_keep_their_values_and_lose_their_names() {
        let (mut names, words) = (Pseudonyms::default(), Vocabulary::new());
        let mut cleaner = Cleaner { names: &mut names, words: &words, is_first_pass: false };
        let config = json!({
            "instance": { "name": "lb-plant-1", "workers": 2, "state_dir": "/var/lib/plant" },
            "admin": { "bind": "10.0.0.5:9090", "token_file": "[redacted]" },
            "limits": { "memory": "80%", "buffers_max": "64MiB" },
            "listeners": [{ "name": "mqtt-plant", "protocol": "mqtt", "pool": "emqx", "routes": { "plant.test": "emqx" }, "join_timeout": "10s",
                "mqtt": { "deny": { "client_ids": ["test-*"], "versions": ["3.1"] } } }],
            "pools": { "emqx": { "policy": "least-connections", "discover": "dns+a://emqx.plant.test:1883", "health": { "interval": "5s" } } },
            "unheard": "of",
        });
        let clean = cleaner.settings("", &config);
        let text = clean.to_string();
        for name in ["plant", "10.0.0.5", "emqx", "test", "unheard"] {
            assert!(!text.contains(name), "{name} in {clean:#}");
        }
        for (pointer, value) in [
            ("/instance/workers", json!(2)),
            ("/admin/bind", json!("address-1-private:9090")),
            ("/admin/token_file", json!("[redacted]")),
            ("/limits/memory", json!("80%")),
            ("/limits/buffers_max", json!("64MiB")),
            ("/listeners/0/protocol", json!("mqtt")),
            ("/listeners/0/pool", json!("pool-1")),
            ("/listeners/0/join_timeout", json!("10s")),
            ("/listeners/0/mqtt/deny/versions/0", json!("3.1")),
            ("/pools/pool-1/policy", json!("least-connections")),
            ("/pools/pool-1/discover", json!("dns+a://host-2:1883")),
            ("/pools/pool-1/health/interval", json!("5s")),
        ] {
            assert_eq!(clean.pointer(pointer), Some(&value), "{pointer} in {clean:#}");
        }
    }
}

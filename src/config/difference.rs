//! The differences between two configurations, key by key, as [`super::Config::redacted_json`]
//! writes them.
//!
//! Secrets are not compared, because they are redacted there.

use super::context::ConfigContext;
use super::environment::System;
use super::secrecy::{KEYS_WITH_QUERY, without_query};
use super::settings::Config;
use super::table::ConfigTable;
use serde_json::{Map, Value};
use std::path::Path;
use tidegate_api::views::ChangeView;
use toml::de::DeTable;

/// Every key whose value differs, in the order of the document. A listener, pool or table that was
/// added or removed is shown without its defaults.
pub fn differences(old: &Value, new: &Value) -> Vec<ChangeView> {
    if old == new {
        return Vec::new();
    }
    let mut found = Vec::new();
    compare("", (Some(old), Some(new)), &effective_json(BASELINE), &mut found);
    found
}

/// The URLs that differ only in their queries, which [`differences`] cannot see.
pub fn changed_queries(old: &Config, new: &Config) -> Vec<ChangeView> {
    let mut found = Vec::new();
    for pool in &new.pools {
        let name = &pool.pool.name;
        let Some(former) = old.pools.iter().find(|former| former.pool.name == *name) else {
            continue;
        };
        for (table, key) in KEYS_WITH_QUERY {
            let from = former.shown[table][key].as_str();
            let to = pool.shown[table][key].as_str();
            if from != to && from.map(without_query) == to.map(without_query) {
                let key = format!("pools.{name}.{table}.{key}");
                found.push(ChangeView { key, from: None, to: None });
            }
        }
    }
    found
}

fn compare(
    path: &str,
    (old, new): (Option<&Value>, Option<&Value>),
    default: &Value,
    found: &mut Vec<ChangeView>,
) {
    let old = old.filter(|value| !value.is_null());
    let new = new.filter(|value| !value.is_null());
    if old == new {
        return;
    }
    if let (Some(old), Some(new)) = (old.and_then(by_name), new.and_then(by_name)) {
        let keys = old.keys().chain(new.keys().filter(|key| !old.contains_key(*key)));
        for key in keys {
            let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
            let pair = (old.get(key), new.get(key));
            let value = pair.1.or(pair.0).unwrap_or(&Value::Null);
            compare(&path, pair, default_of(default, key, value), found);
        }
        return;
    }
    let render = |value: &Value| without_defaults(value, default).to_string();
    found.push(ChangeView { key: path.to_owned(), from: old.map(render), to: new.map(render) });
}

/// A listener of each protocol, by its name, and a pool, with defaults, or with values that no real
/// configuration has. Without `ca`, each reload would verify all CAs of the system.
const BASELINE: &str = r#"
bans = {}
[[listeners]]
name = "mqtt"
bind = "127.0.0.1:1"
protocol = "mqtt"
tls = { cert = "/dev/null", key = "/dev/null" }
source = { concurrent = 99_999_999 }
[[listeners]]
name = "mqtt-ws"
bind = "127.0.0.1:2"
protocol = "mqtt-ws"
tls = { cert = "/dev/null", key = "/dev/null" }
source = { concurrent = 99_999_999 }
[[listeners]]
name = "tcp"
bind = "127.0.0.1:3"
protocol = "tcp"
tls = { cert = "/dev/null", key = "/dev/null" }
source = { concurrent = 99_999_999 }
[pools.any]
endpoints = ["127.0.0.1:4"]
admission = { connects_per_second = 999_999 }
tls = { ca = "/dev/null" }
load = {}
"#;

/// A configuration as [`super::Config::redacted_json`] writes it. [`BASELINE`] has mistakes, such
/// as invalid certificates, which change no default.
fn effective_json(text: &str) -> Value {
    let context = ConfigContext::new(Path::new(""), text, &System);
    let (entries, _) = DeTable::parse_recoverable(text);
    ConfigTable::root(&context, Some(entries.get_ref())).redacted_json()
}

/// The default for a key. A listener gets the defaults of its protocol, a pool those of the pool
/// `any`.
fn default_of<'d>(defaults: &'d Value, key: &str, value: &Value) -> &'d Value {
    let named = |name: &str| {
        let mut items = defaults.as_array()?.iter();
        items.find(|item| item["name"] == name)
    };
    let of_protocol = value["protocol"].as_str().and_then(named);
    let found = of_protocol.or_else(|| defaults.get(key));
    let found = found.or_else(|| defaults.get("any"));
    found.unwrap_or(&Value::Null)
}

/// The value without its default and empty parts.
fn without_defaults(value: &Value, default: &Value) -> Value {
    let table = match value {
        Value::Object(table) => table,
        Value::Array(items) => {
            let default = default.get(0).unwrap_or(&Value::Null);
            let items = items.iter().map(|item| without_defaults(item, default));
            return items.collect();
        }
        _ => return value.clone(),
    };
    let is_explicit = |value: &Value, default: &Value| {
        let is_empty = value.is_null() || value.as_array().is_some_and(Vec::is_empty);
        !is_empty && value != default
    };
    let explicit = table.iter().filter_map(|(key, value)| {
        let default = default.get(key).unwrap_or(&Value::Null);
        is_explicit(value, default).then(|| (key.clone(), without_defaults(value, default)))
    });
    Value::Object(explicit.collect())
}

/// A table, or a list of tables that have a name or an address each: items are matched by name, not
/// by position.
fn by_name(value: &Value) -> Option<Map<String, Value>> {
    if let Value::Object(table) = value {
        return Some(table.clone());
    }
    let named = |item: &Value| {
        let name = item.get("name").or_else(|| item.get("address"))?;
        Some((name.as_str()?.to_owned(), item.clone()))
    };
    let items = value.as_array().filter(|items| !items.is_empty())?;
    items.iter().map(named).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_new_table_is_shown_without_its_defaults() {
        let pool = "[pools.emqx]\nendpoints = [\"10.0.0.1:1883\"]\n";
        let listener = "[[listeners]]\nbind = \"0.0.0.0:1883\"\npool = \"emqx\"\n";
        let old = effective_json(&format!("{listener}{pool}"));
        let more = "[[listeners]]\nname = \"wss\"\nbind = \"0.0.0.0:8084\"\nprotocol = \"mqtt-ws\"\npool = \"more\"\nbacklog = 7\n\
                    tls = { cert = \"/dev/null\", key = \"/dev/null\", min_version = \"1.3\" }\n";
        let other = "[pools.more]\nendpoints = [\"10.0.0.2:1883\"]\npolicy = \"round-robin\"\nhealth = { fall = 9 }\n\
                     tls = { verify = false }\n";
        let new = effective_json(&format!("{listener}{more}{pool}{other}"));
        let found = differences(&old, &new);
        let found: Vec<_> = found.iter().map(ToString::to_string).collect();
        assert_eq!(
            found,
            [
                r#"listeners.wss: new: {"backlog":7,"bind":"0.0.0.0:8084","name":"wss","pool":"more","tls":{"min_version":"1.3"}}"#,
                r#"pools.more: new: {"endpoints":[{"address":"10.0.0.2:1883"}],"health":{"fall":9},"policy":"round-robin","tls":{"verify":false}}"#,
            ]
        );
    }

    #[test]
    fn a_difference_has_the_key_and_both_values() {
        let old = json!({
            "log": { "level": "info", "access": "all" },
            "cluster": null,
            "listeners": [{ "name": "a", "bind": "x" }, { "name": "b", "bind": "y" }],
            "pools": { "emqx": { "endpoints": [{ "address": "10.0.0.1:1", "weight": 1 }], "policy": "p" } },
            "seeds": ["a", "b"],
        });
        assert!(differences(&old, &old).is_empty());
        let new = json!({
            "log": { "level": "debug", "access": "all" },
            "cluster": { "id": "tidegate" },
            "listeners": [{ "name": "b", "bind": "z" }],
            "pools": { "emqx": { "endpoints": [{ "address": "10.0.0.1:1", "weight": 2 }], "policy": "p" } },
            "seeds": ["a"],
        });
        let found = differences(&old, &new);
        let found: Vec<_> = found.iter().map(ToString::to_string).collect();
        assert_eq!(
            found,
            [
                r#"cluster: new: {"id":"tidegate"}"#,
                r#"listeners.a: gone, was {"bind":"x","name":"a"}"#,
                r#"listeners.b.bind: "y" -> "z""#,
                r#"log.level: "info" -> "debug""#,
                "pools.emqx.endpoints.10.0.0.1:1.weight: 1 -> 2",
                r#"seeds: ["a","b"] -> ["a"]"#,
            ]
        );
    }
}

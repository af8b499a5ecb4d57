//! What messages and the API may show of a value.
//!
//! Messages reach the log, and holders of the read-only token. A key that can hold a secret is
//! declared so, and its value is never quoted. Any other key may get a pasted URL or private key
//! by mistake, so those are recognised by their form.

use super::environment::Environment;
use serde_json::Value as Json;
use std::path::Path;

/// The placeholder for a secret.
pub(super) const REDACTED: &str = "[redacted]";

/// The keys of a pool, each with its table, whose valid values can have a token in a query.
pub(super) const KEYS_WITH_QUERY: [(&str, &str); 3] =
    [("health", "path"), ("health", "fallback_path"), ("load", "url")];

/// Whether a message may quote a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Secrecy {
    /// The value is quoted, [`without_credentials`].
    Public,
    /// The value should name a secret's file, but may be the secret itself. It becomes public
    /// once it is known to be a path.
    File,
    /// The value is never quoted, and neither are its items or members.
    Secret,
}

/// The text without the user information and the query of a URL, and without a private key.
pub(super) fn without_credentials(text: &str) -> String {
    if text.contains("PRIVATE KEY") {
        return REDACTED.to_owned();
    }
    let is_scheme = |scheme: &str| scheme.chars().all(|c| c.is_ascii_alphabetic() || c == '+');
    let start = match text.split_once("://") {
        Some((scheme, rest)) if is_scheme(scheme) => text.len() - rest.len(),
        _ => 0,
    };
    let (scheme, rest) = text.split_at(start);
    // Paths and DNS records have at signs, too.
    match rest.rsplit_once('@').filter(|_| !text.starts_with(['/', '@'])) {
        // Either a password has the question mark, or a query has the at sign.
        Some((login, _)) if login.contains('?') => format!("{scheme}{REDACTED}"),
        Some((_, host)) => format!("{scheme}{REDACTED}@{}", without_query(host)),
        None => without_query(text),
    }
}

pub(super) fn without_query(url: &str) -> String {
    match url.split_once('?') {
        Some((path, query)) if !query.is_empty() => format!("{path}?{REDACTED}"),
        _ => url.to_owned(),
    }
}

/// Redacts the queries of [`KEYS_WITH_QUERY`] in a whole configuration. The pools themselves
/// keep them, because their released fingerprints include them.
pub(super) fn without_queries(mut config: Json) -> Json {
    let pools = config.get_mut("pools").and_then(Json::as_object_mut);
    for (_, pool) in pools.into_iter().flatten() {
        for (table, key) in KEYS_WITH_QUERY {
            if let Some(Json::String(url)) = pool.pointer_mut(&format!("/{table}/{key}")) {
                *url = without_query(url);
            }
        }
    }
    config
}

/// Whether the text is a path although no such file exists: it has the usual ending of a secret's
/// file, or names an existing directory. A slash alone proves nothing, because base64 has slashes.
pub(super) fn is_evidently_path(text: &str, folder: &Path, env: &dyn Environment) -> bool {
    let path = Path::new(text);
    let ending = path.extension().and_then(|ending| ending.to_str());
    let directory = path.parent().filter(|parent| parent.file_name().is_some());
    matches!(ending, Some("key" | "keys" | "pem" | "token"))
        || directory.is_some_and(|directory| env.is_folder(&folder.join(directory)))
}

#[cfg(test)]
mod tests {
    use super::super::tests::{BareHost, load};
    use super::super::{Declaration, ValueForm, changed_queries, declarations, differences, parse};
    use super::*;

    /// The part of each made-up secret that no output may have.
    const MARK: &str = "4711";

    /// Secrets as TOML, of every type, and with mistakes of every kind.
    const SECRETS: [&str; 21] = [
        "'Zq:4711'",
        "'/Zq/4711 ='",
        "'Zq{4711'",
        "'Z{q4711} '",
        "'Z${q4711}'",
        "'Z${4711'",
        r#""Zq:\n4711""#,
        "4711",
        "4711.5",
        "4711-01-01",
        "['authorization: 4711']",
        "[{ a = 4711 }]",
        "{ a = 4711 }",
        "{ a = 'Z{q4711}' }",
        "Zq4711",
        "'Zq4711",
        "'Z'q4711'",
        r#""Z\q4711""#,
        "\nZq4711=\n",
        "4711, a = 4711, a = 4711",
        "'-----BEGIN PRIVATE KEY----- 4711'",
    ];

    /// The messages about files that have only this key, with each kind of probe.
    fn messages(declared: &[Declaration], path: &str, value: &str) -> String {
        let mut messages = String::new();
        let probes = if path.contains(".health.") { &["http", "mqtt"][..] } else { &[""] };
        for probe in probes {
            let mut text = value.to_owned();
            let mut rest = path;
            while let Some((table, key)) = rest.rsplit_once('.') {
                text = if table == "pools.NAME.health" && key != "probe" {
                    format!("{{ probe = '{probe}', {key} = {text} }}")
                } else {
                    format!("{{ {key} = {text} }}")
                };
                let parent = declared.iter().find(|parent| parent.path == table);
                if parent.is_some_and(|parent| matches!(parent.form, ValueForm::List(_))) {
                    text = format!("[{text}]");
                }
                rest = table;
            }
            let parsed = parse(Path::new("a.toml"), &format!("{rest} = {text}"), &BareHost);
            messages += &parsed.unwrap_err().to_string();
        }
        messages
    }

    fn assert_never_quoted(is_tried: impl Fn(&Declaration) -> bool, values: &[&str]) {
        let declared = declarations();
        assert!(declared.iter().any(&is_tried));
        let mut quoted = Vec::new();
        for key in declared.iter().filter(|key| is_tried(key)) {
            for value in values {
                let messages = messages(&declared, &key.path, value);
                quoted.extend(messages.lines().find(|line| line.contains(MARK)).map(str::to_owned));
            }
        }
        assert!(quoted.is_empty(), "{quoted:#?}");
    }

    #[test]
    fn a_key_whose_name_suggests_a_secret_is_declared_as_one() {
        let words = ["password", "token", "secret", "key", "keys", "url", "headers", "user"];
        let declared = declarations();
        for key in &declared {
            let name = key.path.rsplit('.').next().unwrap();
            let is_text = key.form.allowed().is_empty();
            if is_text && name.split('_').any(|word| words.contains(&word)) {
                assert!(key.is_secret, "{}", key.path);
                let expected = format!("{name}: is an integer ({REDACTED})");
                assert!(messages(&declared, &key.path, MARK).contains(&expected), "{}", key.path);
            }
        }
    }

    #[test]
    fn no_message_quotes_a_key_that_can_hold_a_secret() {
        assert_never_quoted(|key| key.is_secret, &SECRETS);
        let whole_header = "{ 'authorization: 4711' = '' }";
        assert_never_quoted(|key| key.path == "pools.NAME.health.headers", &[whole_header]);
    }

    #[test]
    fn no_message_quotes_a_table_that_is_written_as_a_string() {
        assert_never_quoted(|key| key.form == ValueForm::Table, &["'{ password = 4711 }'"]);
    }

    #[test]
    fn no_message_about_any_key_quotes_the_credentials_of_a_url() {
        let urls = ["'mqtt://a:4711@b.test:1883'", "['dns+a://a:4711@b:1']", "'http://b/?t=4711'"];
        assert_never_quoted(|_| true, &urls);
    }

    #[test]
    fn a_url_keeps_all_but_its_credentials() {
        for (text, expected) in [
            ("mqtt://b.test:1883", "mqtt://b.test:1883"),
            ("mqtt://a:p@/w@b.test/?t=1", "mqtt://[redacted]@b.test/?[redacted]"),
            ("/run/tidegate@1/a.crt", "/run/tidegate@1/a.crt"),
            ("a:p://w@b.test", "[redacted]@b.test"),
            ("http://b.test/?user=a@b&t=1", "http://[redacted]"),
            ("-----BEGIN EC PRIVATE KEY-----\nMHc", "[redacted]"),
        ] {
            assert_eq!(without_credentials(text), expected);
        }
    }

    #[test]
    fn a_missing_file_or_variable_is_named_where_it_cannot_be_the_secret() {
        for (path, value, expected) in [
            ("pools.NAME.load.token_file", "'read.token'", "cannot read read.token"),
            ("pools.NAME.health.password", "'${PROBE}'", "PROBE is not set"),
            ("pools.NAME.health.headers", "{ a = 'Basic ${KEY}' }", "KEY is not set"),
        ] {
            assert!(messages(&declarations(), path, value).contains(expected), "{path}");
        }
    }

    #[test]
    fn a_query_is_not_shown_and_its_change_is_named() {
        for (key, url) in [
            ("health.path", "/a"),
            ("health.fallback_path", "/a"),
            ("load.url", "http://{address}/a"),
        ] {
            let [plain, old, new] = ["", "?t=4711", "?u=4711"].map(|query| {
                let keys = format!("pool.health.probe = 'http'; pool.{key} = '{url}{query}'");
                load(&keys).unwrap().config
            });
            assert!(!old.redacted_json().to_string().contains(MARK), "{key}");
            let added = differences(&plain.redacted_json(), &old.redacted_json());
            assert!(added[0].to_string().ends_with("/a?[redacted]\""), "{added:?}");
            assert_eq!(changed_queries(&plain, &old), []);
            assert_eq!(changed_queries(&old, &old), []);
            assert_eq!(changed_queries(&old, &new)[0].key, format!("pools.p.{key}"));
        }
    }

    #[test]
    fn a_token_in_place_of_its_file_is_withdrawn_and_not_shown() {
        for key in ["token_file", "write_token_file"] {
            let loaded = load(&format!("admin.{key} = 'Zq4711'")).unwrap();
            let shown = format!("{:?} {}", loaded.warnings, loaded.config.redacted_json());
            assert!(shown.contains("the token is withdrawn") && !shown.contains(MARK), "{shown}");
        }
    }

    #[test]
    fn debug_output_lacks_the_password_for_brokers() {
        let loaded = load("listener.mqtt.rewrite.password = 'Zq4711'").unwrap();
        assert!(!format!("{loaded:?}").contains(MARK));
    }
}

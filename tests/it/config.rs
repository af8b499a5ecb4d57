//! Loads the configuration fixtures and the files in `config/`, and runs the binary's `check`.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tidegate::config::{ConfigErrors, Environment, LoadedConfig, load_with};
use tidegate_runtime::secret::Secret;

/// Passwords of the fixtures and of [`FakeEnvironment`], which no message, JSON or Debug output may
/// contain.
const SECRETS: [&str; 4] = ["hunter2", "correct horse", "admin-token", GOOD_KEY];

const GOOD_KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";
const OTHER_KEY: &str = "//79/Pv6+fj39vX08/Lx8O/u7ezr6uno5+bl5OPi4eA=";

/// Certificates and keys; `make.sh` there describes them.
const TLS: &str = "tests/fixtures/tls";

/// Real configuration files, but fixtures for everything that they refer to.
#[derive(Default)]
struct FakeEnvironment {
    /// Replaces the content of every configuration file.
    content: Option<Vec<u8>>,
    /// Limit of open files; 20 000 if not set.
    descriptors: Option<u64>,
    /// The addresses of a host that has no routes.
    unrouted: Vec<IpAddr>,
}

impl FakeEnvironment {
    fn file(name: &str) -> Option<Vec<u8>> {
        let content = match name {
            "admin.token" | "read.token" | "write.token" | "probe.password" | "world.token"
            | "writable.password" | "emqx.secret" => " admin-token\n".to_owned(),
            "emqx.token" => "key:admin-token\n".to_owned(),
            "empty.token" => " \n".to_owned(),
            "two_lines.token" => "correct horse\nbattery staple\n".to_owned(),
            "gossip.keys" | "world.keys" => {
                format!("# ours\n\n{GOOD_KEY}\n  {OTHER_KEY} # the old one\n")
            }
            "allow.cidr" | "deny.cidr" => "# ours\n10.0.0.0/8 ; and\n".to_owned(),
            "ipv4.cidr" => "0.0.0.0/0\n".to_owned(),
            "everyone.cidr" => "0.0.0.0/0\n::/0\n".to_owned(),
            "comments.keys" => "# none yet\n".to_owned(),
            "broken.keys" => {
                format!("{GOOD_KEY}\nhunter2\n# fine\n{}=\nhunter2!\n", &GOOD_KEY[..39])
            }
            "binary.token" => return Some(b"caf\xe9".to_vec()),
            _ => return None,
        };
        Some(content.into_bytes())
    }
}

impl Environment for FakeEnvironment {
    fn variable(&self, name: &str) -> Option<String> {
        let value = match name {
            "MQTT_PASSWORD" => "correct horse",
            "KEYS_FOLDER" => "keys",
            "DOMAIN" => "emqx.internal",
            "EMPTY" => "",
            _ => return None,
        };
        Some(value.to_owned())
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let is_config = path.extension().is_some_and(|extension| extension == "toml");
        match &self.content {
            Some(content) if is_config => Ok(content.clone()),
            None if is_config => std::fs::read(path),
            _ if name.ends_with("clients.crt") => std::fs::read(Path::new(TLS).join("clients.crt")),
            _ if name == "brokers.crt" => std::fs::read(Path::new(TLS).join("two-cas.crt")),
            _ if name == "clients.crl" => std::fs::read(Path::new(TLS).join(name)),
            _ if name.starts_with("server.")
                || name.starts_with("other.")
                || path.parent().is_some_and(|at| at.ends_with("tls")) =>
            {
                std::fs::read(Path::new(TLS).join(name))
            }
            _ => Self::file(name).ok_or_else(|| io::Error::from_raw_os_error(2)),
        }
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(["server.crt", "server.key"].map(|name| folder.join(name)).into())
    }

    fn host_name(&self) -> String {
        "host-1".to_owned()
    }

    fn is_folder(&self, path: &Path) -> bool {
        path.ends_with("tidegate") || path.ends_with("certs")
    }

    /// 2 June 2026, noon: a few days before one of the certificates expires.
    fn now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(1_780_401_600)
    }

    fn exposed(&self, path: &Path) -> Option<u32> {
        let name = path.file_name().and_then(|name| name.to_str())?;
        match name {
            "world.token" | "world.keys" | "secrets.toml" => Some(0o644),
            "writable.password" => Some(0o666),
            "v1.crt" | "soon.key" => Some(0o604),
            _ => None,
        }
    }

    fn is_own_address(&self, ip: IpAddr) -> bool {
        ip.is_loopback() || ip.to_string() == "10.0.0.5"
    }

    /// One interface at 10.0.0.5, with a default route.
    fn source_towards(&self, ip: IpAddr) -> Option<IpAddr> {
        (ip.is_ipv4() && self.unrouted.is_empty()).then(|| [10, 0, 0, 5].into())
    }

    fn interface_addresses(&self) -> Vec<IpAddr> {
        self.unrouted.clone()
    }

    fn descriptors_max(&self) -> u64 {
        self.descriptors.unwrap_or(20_000)
    }
}

fn load_file(path: &Path) -> Result<LoadedConfig, ConfigErrors> {
    load_with(path, &FakeEnvironment::default())
}

fn load_text(text: &str) -> Result<LoadedConfig, ConfigErrors> {
    load_bytes(text.as_bytes())
}

fn load_bytes(content: &[u8]) -> Result<LoadedConfig, ConfigErrors> {
    load_with(
        Path::new("test.toml"),
        &FakeEnvironment { content: Some(content.to_owned()), ..FakeEnvironment::default() },
    )
}

/// The TOML files of a folder, by paths relative to the package, so that messages are the same
/// everywhere. Fails if there are none.
pub(crate) fn toml_files(folder: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = entries
        .filter(|path| path.extension().is_some_and(|extension| extension == "toml"))
        .collect();
    files.sort();
    assert!(!files.is_empty(), "no file in {folder}");
    files
}

fn assert_no_secret(text: &str) {
    for secret in SECRETS {
        assert!(!text.contains(secret), "shows {secret:?}: {text}");
    }
}

#[test]
fn broken_files_give_every_mistake_word_for_word() {
    let files = toml_files("tests/fixtures/config/invalid");
    assert!(files.len() >= 23, "{} files", files.len());
    for file in files {
        let errors = load_file(&file).expect_err(&file.display().to_string());
        assert_expected(&file, &format!("{errors}\n"));
    }
}

#[test]
fn doubtful_files_give_every_warning_and_note_word_for_word() {
    let files = toml_files("tests/fixtures/config/doubtful");
    assert!(files.len() >= 5, "{} files", files.len());
    for file in files {
        let loaded = load_file(&file).unwrap_or_else(|errors| panic!("{errors}"));
        assert_ne!(loaded.warnings, [], "{}", file.display());
        let warnings = loaded.warnings.iter().map(|warning| format!("warning: {warning}\n"));
        let notes = loaded.notes.iter().map(|note| format!("{note}\n"));
        assert_expected(&file, &warnings.chain(notes).collect::<String>());
    }
}

/// `UPDATE=1 cargo test` replaces the expected output with the current one, for review in the diff.
fn assert_expected(file: &Path, printed: &str) {
    assert_no_secret(printed);
    let expected = file.with_extension("expected");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&expected, printed).unwrap();
    }
    let expected = std::fs::read_to_string(&expected).unwrap_or_default();
    assert!(printed == expected, "{}\n{printed}\nexpected:\n{expected}", file.display());
}

#[test]
fn good_files_give_no_mistake_and_no_warning() {
    let folders = ["tests/fixtures/config/valid", "config"];
    for file in folders.into_iter().flat_map(toml_files) {
        let loaded = load_file(&file).unwrap_or_else(|errors| panic!("{errors}"));
        assert_eq!(loaded.warnings, [], "{}", file.display());
        assert_no_secret(&loaded.config.redacted_json().to_string());
        assert_no_secret(&format!("{:?}", loaded.config));
    }
}

/// Every key with a value, valid as a whole.
pub(crate) fn reference_with_every_key() -> String {
    std::fs::read_to_string("tests/fixtures/config/every_key.toml").unwrap()
}

pub(crate) fn load_reference() -> LoadedConfig {
    load_text(&reference_with_every_key()).unwrap_or_else(|errors| panic!("{errors}"))
}

/// Key paths of a JSON or TOML tree, with NAME for the pools' names and without array indexes.
fn key_patterns(tree: &serde_json::Value, path: &str, patterns: &mut BTreeSet<String>) {
    match tree {
        serde_json::Value::Object(entries) => {
            for (key, inner) in entries {
                let is_name = [
                    "pools",
                    "pools.NAME.zones.networks",
                    "listeners.routes",
                    "listeners.mqtt.rewrite.user_properties",
                ]
                .contains(&path);
                let key = if is_name { "NAME" } else { key };
                let path = if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") };
                key_patterns(inner, &path, patterns);
                patterns.insert(path);
            }
        }
        serde_json::Value::Array(items) => {
            for item in items {
                key_patterns(item, path, patterns);
            }
        }
        _ => {}
    }
    patterns.retain(|pattern| pattern.rsplit('.').next() != Some("NAME"));
}

#[test]
fn the_reference_names_every_key_that_the_code_knows() {
    let known = load_reference().known_keys;
    assert!(known.contains("pools.NAME.health.interval"), "{known:?}");
    let tree: serde_json::Value = toml::from_str(&reference_with_every_key()).unwrap();
    let mut named = BTreeSet::new();
    key_patterns(&tree, "", &mut named);
    assert_eq!(known.difference(&named).collect::<Vec<_>>(), Vec::<&String>::new(), "not named");
    assert_eq!(named.difference(&known).collect::<Vec<_>>(), Vec::<&String>::new(), "not known");
}

#[test]
fn the_preface_and_the_handshake_have_timeouts_of_their_own() {
    for (preface, handshake, expected) in [
        ("", "", [30, 30]),
        ("preface_timeout = '20s'", "", [20, 30]),
        ("", "tls.handshake_timeout = '20s'", [30, 20]),
    ] {
        let text = format!(
            "[[listeners]]\nbind = '127.0.0.1:1883'\ntls.cert = 'server.crt'\ntls.key = 'server.key'\n{preface}\n{handshake}\n\
             [pools.p]\nendpoints = ['10.0.0.1:1883']"
        );
        let loaded = load_text(&text).unwrap();
        let relay = &loaded.config.listeners[0].relay;
        let timeouts = [relay.preface_timeout, relay.handshake_timeout];
        assert_eq!(timeouts.map(|timeout| timeout.as_secs()), expected, "{text}");
        let shown = &loaded.config.redacted_json()["listeners"][0]["tls"]["handshake_timeout"];
        assert_eq!(*shown, format!("{}s", expected[1]), "{text}");
    }
}

#[test]
fn every_line_of_the_reference_that_is_not_commented_out_is_a_default() {
    let reference = load_file(Path::new("config/tidegate.toml")).unwrap().config;
    let minimal = load_file(Path::new("config/minimal.toml")).unwrap().config;
    assert_eq!(reference, minimal);
}

#[test]
fn the_probes_of_the_reference_show_their_defaults() {
    let reference = load_reference().config.redacted_json();
    let defaults = |probe: &str| {
        let text = format!(
            "[[listeners]]\nbind = '0.0.0.0:1883'\n[pools.p]\nendpoints = ['127.0.0.1:1']\nhealth.probe = '{probe}'"
        );
        load_text(&text).unwrap().config.redacted_json()["pools"]["p"]["health"].clone()
    };
    let http = &reference["pools"]["http-probe"]["health"];
    assert_eq!(*http, defaults("http"));
    let mut mqtt = reference["pools"]["mqtt-probe"]["health"].clone();
    mqtt["client_id"] = "tidegate-probe-host-1".into();
    mqtt["username"] = serde_json::Value::Null;
    mqtt["password"] = serde_json::Value::Null;
    assert_eq!(mqtt["routing"].take()["interval"], "5s");
    assert_eq!(mqtt, defaults("mqtt"));
}

#[test]
fn the_routing_probe_needs_a_plain_topic_and_has_a_login_with_any_probe() {
    let load = |health: &str| {
        load_text(&format!(
            "[[listeners]]\nbind = '0.0.0.0:1883'\n[pools.p]\nendpoints = ['127.0.0.1:1']\nhealth = {{ {health} }}"
        ))
    };
    let loaded = load("probe = 'http', username = 'lb', routing.topic = 'lb/probe/'").unwrap();
    let routing = loaded.config.pools[0].health.routing.as_ref().unwrap();
    assert_eq!(routing.topic, "lb/probe");
    assert_eq!(routing.login.username.as_deref(), Some("lb"));
    for wrong in [
        "probe = 'http', username = 'lb'",
        "routing = {}",
        "routing.topic = '/'",
        "routing.topic = 'lb/#'",
        "routing.topic = '$share/group/lb'",
        "routing.topic = '$q/lb'",
    ] {
        assert!(load(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn fixed_endpoints_beyond_the_capacity_of_a_pool_give_a_warning() {
    let warnings = |count: u16| {
        let endpoints: Vec<_> = (1..=count).map(|port| format!("'10.9.0.1:{port}'")).collect();
        let endpoints = endpoints.join(", ");
        let text =
            format!("[[listeners]]\nbind = '0.0.0.0:1883'\n[pools.p]\nendpoints = [{endpoints}]");
        let warnings = load_text(&text).unwrap().warnings;
        let warnings: Vec<_> = warnings.iter().map(ToString::to_string).collect();
        warnings.join("\n")
    };
    assert_eq!(warnings(1024), "");
    let message = warnings(1026);
    assert!(message.contains("the last 2 in the order"), "{message}");
}

#[test]
fn the_secrets_of_a_load_are_shown_nowhere_and_its_keys_are_checked() {
    let load = |load: &str| {
        load_text(&format!(
            "[[listeners]]\nbind = '0.0.0.0:1883'\n[pools.p]\nendpoints = ['127.0.0.1:1']\nload = {{ {load} }}"
        ))
    };
    let https = "url = 'https://{address}:18084/stats'";
    for good in [
        "token_file = 'emqx.token'",
        "user = 'key', password_file = 'emqx.secret'",
        &format!("{https}, tls = {{ ca = 'brokers.crt' }}"),
    ] {
        let config = load(good).unwrap_or_else(|errors| panic!("{errors}")).config;
        assert_no_secret(&config.redacted_json().to_string());
        assert_no_secret(&format!("{config:?}"));
    }
    for (bad, message) in [
        ("token_file = 'none.token'", "load.token_file"),
        ("token_file = 'emqx.token', user = 'key'", "write one of them"),
        ("user = 'key'", "load.password_file"),
        ("password_file = 'emqx.secret'", "load.user"),
        ("user = 'a:b', password_file = 'emqx.secret'", "has a colon"),
        ("tls = { ca = 'brokers.crt' }", "https://"),
        ("url = 'ftp://{address}/stats'", "no such address"),
    ] {
        let errors = load(bad).expect_err(bad).to_string();
        assert!(errors.contains(message), "{bad}: {errors}");
    }
}

#[test]
fn the_api_shows_every_key_that_the_file_can_have() {
    let loaded = load_reference();
    let mut shown = BTreeSet::new();
    key_patterns(&loaded.config.redacted_json(), "", &mut shown);
    // A password has two sources but is shown once.
    shown.insert("pools.NAME.health.password_file".to_owned());
    assert_eq!(shown, loaded.known_keys);
}

#[test]
fn the_configuration_that_the_api_shows_loads_to_the_same_settings() {
    for file in ["config/minimal.toml", "tests/fixtures/config/valid/every_form.toml"] {
        let config = load_file(Path::new(file)).unwrap().config;
        let shown = without_null(config.redacted_json());
        let shown = toml_text(&shown).replace("[redacted]", "correct horse");
        let again = load_text(&shown).unwrap_or_else(|errors| panic!("{errors}\n{shown}")).config;
        assert_eq!(again.redacted_json(), config.redacted_json(), "{file}");
    }
}

fn without_null(tree: serde_json::Value) -> serde_json::Value {
    use serde_json::Value;
    match tree {
        Value::Object(entries) => {
            let entries = entries.into_iter().filter(|(_, value)| !value.is_null());
            Value::Object(entries.map(|(key, value)| (key, without_null(value))).collect())
        }
        Value::Array(items) => Value::Array(items.into_iter().map(without_null).collect()),
        other => other,
    }
}

/// Writes a JSON tree as one line of TOML per top-level key. Inline tables differ from objects only
/// in the sign between key and value.
fn toml_text(tree: &serde_json::Value) -> String {
    use serde_json::Value;
    fn inline(value: &Value) -> String {
        match value {
            Value::Object(entries) => {
                let entries =
                    entries.iter().map(|(key, value)| format!("{key:?} = {}", inline(value)));
                format!("{{ {} }}", entries.collect::<Vec<_>>().join(", "))
            }
            Value::Array(items) => {
                format!("[{}]", items.iter().map(inline).collect::<Vec<_>>().join(", "))
            }
            scalar => scalar.to_string(),
        }
    }
    let entries = tree.as_object().unwrap().iter();
    entries.map(|(key, value)| format!("{key} = {}", inline(value))).collect::<Vec<_>>().join("\n")
}

#[test]
fn the_contract_is_accepted_as_it_is_written() {
    let config = load_file(Path::new("tests/fixtures/config/valid/contract.toml")).unwrap().config;
    assert_eq!(config.instance.name, "lb-1");
    assert_eq!(config.admin.token.as_ref().map(|token| token.secret.expose()), Some("admin-token"));
    let cluster = config.cluster.as_ref().unwrap();
    let keys = cluster.keys.iter().map(Secret::expose).collect::<Vec<_>>();
    assert_eq!(keys, [GOOD_KEY, OTHER_KEY]);
    assert_eq!(cluster.keys_file, Path::new("tests/fixtures/config/valid/gossip.keys"));
    let tls = config.listeners[1].tls.as_ref().unwrap();
    assert_eq!(tls.pairs[0].cert, Path::new("tests/fixtures/config/valid/server.crt"));
    assert_eq!(tls.alpn, ["mqtt"]);
    assert_eq!(config.pools[0].pool, tidegate_brokers::pool::Settings::named("emqx"));
    let health = tidegate_brokers::health::Settings { is_rise_set: true, ..Default::default() };
    assert_eq!(config.pools[0].health, health);
}

#[test]
fn a_header_of_the_http_probe_may_have_any_letters() {
    let pool =
        "endpoints = ['10.0.0.1:1']\nhealth = { probe = 'http', headers = { x-site = 'Zürich' } }";
    load_text(&format!("[[listeners]]\nbind = '0.0.0.0:1'\n[pools.p]\n{pool}")).unwrap();
}

#[test]
fn a_tcp_listener_has_no_alpn_by_default() {
    let alpn = |listener: &str| {
        let tls = "tls.cert = 'server.crt'\ntls.key = 'server.key'";
        let text = format!(
            "[[listeners]]\nbind = '0.0.0.0:1'\n{tls}\n{listener}\n[pools.p]\nendpoints = ['10.0.0.1:1']"
        );
        let config = load_text(&text).unwrap().config;
        config.listeners[0].tls.as_ref().unwrap().alpn.join(",")
    };
    assert_eq!(alpn(""), "mqtt");
    assert_eq!(alpn("protocol = 'mqtt'"), "mqtt");
    assert_eq!(alpn("protocol = 'tcp'"), "");
    assert_eq!(alpn("protocol = 'tcp'\ntls.alpn = ['mqtt']"), "mqtt");
    assert_eq!(alpn("tls.alpn = []"), "");
}

#[test]
fn without_a_route_a_network_stands_for_the_only_address_in_it() {
    let text = r#"
        name_server = { zone = "mqtt.example.com", addresses = ["0.0.0.0/0"], name_servers = ["lb.example.com"] }
        listeners = [{ bind = "0.0.0.0:1883" }]
        pools.brokers.endpoints = ["10.0.0.9:1883"]
    "#;
    let addresses = |own: &[&str]| {
        let unrouted = own.iter().map(|ip| ip.parse().unwrap()).collect();
        let host = FakeEnvironment { content: Some(text.into()), unrouted, ..Default::default() };
        let loaded = load_with(Path::new("test.toml"), &host).ok()?;
        Some(loaded.config.name_server.unwrap().addresses)
    };
    assert_eq!(addresses(&["10.0.0.5", "fd00::5"]), Some(vec![[10, 0, 0, 5].into()]));
    assert_eq!(addresses(&["10.0.0.5", "172.18.0.2"]), None);
}

#[test]
fn variables_reach_the_settings() {
    let config =
        load_file(Path::new("tests/fixtures/config/valid/every_form.toml")).unwrap().config;
    let shown = config.redacted_json();
    assert_eq!(shown["pools"]["services"]["discover"], "dns+srv://_mqtt._tcp.emqx.internal");
    assert_eq!(shown["pools"]["fixed"]["health"]["password"], "[redacted]");
    let pool = config.pools.iter().find(|pool| pool.pool.name == "fixed").unwrap();
    let tidegate_brokers::health::Probe::Mqtt(login) = &pool.health.probe else {
        panic!("{:?}", pool.health.probe);
    };
    assert_eq!(login.password.as_ref().map(Secret::expose), Some("correct horse"));
}

#[test]
fn limits_from_which_allow_file_exempts_every_client_give_a_warning() {
    let limit = "max_connections_per_address = 2";
    let only = |name| format!("{limit}\nonly_file = '{name}.cidr'");
    let proxied = "source.concurrent = 2\naccept_proxy.from = ['10.0.0.1']";
    for (bind, allow, deny, keys, expected) in [
        ("0.0.0.0", "allow", "everyone", limit, Some("max_connections_per_address")),
        ("0.0.0.0", "allow", "ipv4", "source.concurrent = 2", Some("source.concurrent")),
        ("0.0.0.0", "ipv4", "", "source.connects_per_second = 2", Some("connects_per_second")),
        ("[::]", "everyone", "deny", "[bans]\nflaps = 9", Some("[bans]")),
        ("0.0.0.0", "allow", "everyone", proxied, Some("source.concurrent")),
        ("0.0.0.0", "allow", "ipv4", proxied, None),
        ("0.0.0.0", "allow", "everyone", "source.username_concurrent = 2", None),
        ("0.0.0.0", "allow", "deny", limit, None),
        ("[::]", "allow", "ipv4", limit, None),
        ("[::]", "allow", "everyone", limit, None),
        ("0.0.0.0", "allow", "", &only("allow"), Some("max_connections_per_address")),
        ("0.0.0.0", "ipv4", "", &only("everyone"), Some("max_connections_per_address")),
        ("0.0.0.0", "allow", "", &only("ipv4"), None),
    ] {
        let deny =
            if deny.is_empty() { String::new() } else { format!("deny_file = '{deny}.cidr'") };
        let text = format!(
            "pools.p.endpoints = ['127.0.0.11:2883']\n[[listeners]]\nbind = '{bind}:1883'\n\
             allow_file = '{allow}.cidr'\n{deny}\n{keys}"
        );
        let warnings = load_text(&text).unwrap().warnings;
        assert_eq!(warnings.len(), usize::from(expected.is_some()), "{text}\n{warnings:?}");
        if let Some(key) = expected {
            assert!(warnings[0].message.contains(&format!("{key} applies to nobody")), "{text}");
        }
    }
}

#[test]
fn valid_but_doubtful_settings_give_warnings() {
    let text = "
        [drain]
        timeout = '5s'
        [cluster]
        bind = '127.0.0.1:7946'
        keys_file = 'gossip.keys'
        [[listeners]]
        bind = '0.0.0.0:1883'
        pool = 'emqx'
        [pools.emqx]
        endpoints = ['10.0.0.11:1883']
        health = { interval = '500ms' }
        [pools.spare]
        endpoints = ['10.0.0.12:1883']";
    let warnings = load_text(text).unwrap().warnings;
    let locations = warnings.iter().map(|warning| (warning.line.unwrap(), warning.key.as_str()));
    let expected = [(3, "drain.timeout"), (12, "pools.emqx.health.timeout"), (13, "pools.spare")];
    assert_eq!(locations.collect::<Vec<_>>(), expected);
}

#[test]
fn one_mistake_is_one_message_that_says_what_to_write() {
    let listener = "[[listeners]]\nbind = '0.0.0.0:1883'\n";
    let brokers = "endpoints = ['10.0.0.11:1883']\n";
    let nameless =
        "is no pool; write [pools.NAME], with a name of your choice, above the keys of a pool";
    for (text, expected) in [
        (
            format!("{listener}pool = 'emqx'\n[[pools.emqx]]\n{brokers}"),
            "4: pools.emqx: is a list of tables; write one, [pools.emqx]".to_owned(),
        ),
        (
            format!("{listener}[[pools]]\n{brokers}"),
            "3: pools: is a list of tables; write [pools.NAME] for each".to_owned(),
        ),
        (
            format!("{listener}pool = 'emqx'\n[pools]\n{brokers}"),
            format!("5: pools.endpoints: {nameless}"),
        ),
        (
            format!("{listener}[pools]\nendpoints = [{{ address = '10.0.0.11:1883' }}]\n"),
            format!("4: pools.endpoints: {nameless}"),
        ),
        (
            format!(
                "{listener}[pools]\npolicy = 'round-robin'\n{brokers}[pools.health]\nprobe = 'http'\n"
            ),
            format!("4: pools.policy: {nameless}"),
        ),
        (
            format!("{listener}pool = 'emqx'\n"),
            ": pools: missing; write at least one [pools.NAME]".to_owned(),
        ),
        (
            format!("{listener}pool = 'emqx'\n[pool.emqx]\n{brokers}"),
            "4: pool: unknown key; did you mean \"pools\"?".to_owned(),
        ),
        (
            format!("[[listener]]\nbind = '0.0.0.0:1883'\n[pools.emqx]\n{brokers}"),
            "1: listener: unknown key; did you mean \"listeners\"?".to_owned(),
        ),
        (
            format!("{listener}[pools.emqx]\nendpoint = ['10.0.0.11:1883']\n"),
            "4: pools.emqx.endpoint: unknown key; did you mean \"endpoints\"?".to_owned(),
        ),
        (
            format!("{listener}[pools.emqx]\n{brokers}[[pools.emqx.health]]\nprobe = 'http'\n"),
            "5: pools.emqx.health: is a list of tables; write one, [pools.emqx.health]".to_owned(),
        ),
        (
            format!(
                "{listener}[[listeners.tls]]\ncert = 'server.crt'\nkey = 'server.key'\n[pools.emqx]\n{brokers}"
            ),
            "3: listeners[0].tls: is a list of tables; write one, [listeners.tls]".to_owned(),
        ),
    ] {
        let errors = load_text(&text).expect_err(&text);
        let separator = if expected.starts_with(':') { "" } else { ":" };
        let expected = format!("test.toml{separator}{expected}\n1 error in test.toml");
        assert_eq!(errors.to_string(), expected, "{text}");
    }
}

#[test]
fn a_password_that_brokers_are_given_is_not_shown() {
    let file = |password: &str| {
        let text = format!(
            "[[listeners]]\nbind = '0.0.0.0:1883'\nmqtt = {{ rewrite = {{ password = '{password}' }} }}\n\
             [pools.p]\nendpoints = ['127.0.0.11:1883']"
        );
        load_text(&text).unwrap().config.redacted_json().to_string()
    };
    assert_no_secret(&file("hunter2"));
    assert_no_secret(&file("hunter2-{client_id}"));
    assert!(file("{client_id}").contains("{client_id}"));
}

#[test]
fn a_low_limit_of_open_files_gives_a_warning_with_the_connections_it_allows() {
    let warned = |descriptors, settings: &str| {
        let text = format!(
            "{settings}\n[[listeners]]\nbind = '0.0.0.0:1883'\n[pools.p]\nendpoints = ['10.0.0.11:1883']"
        );
        let environment = FakeEnvironment {
            content: Some(text.into_bytes()),
            descriptors: Some(descriptors),
            ..Default::default()
        };
        let warnings = load_with(Path::new("test.toml"), &environment).unwrap().warnings;
        let messages = warnings.iter().map(|warning| warning.message.as_str());
        messages.collect::<Vec<_>>().join("\n")
    };
    let carries = |limit, connections| {
        format!(
            "this process may open {limit} files (ulimit -Hn), which is enough for {connections}; raise it to 257 and two per connection"
        )
    };
    assert_eq!(warned(1024, "instance.workers = 1"), "");
    assert_eq!(warned(256, ""), carries(256, "1 connection"));
    assert_eq!(warned(300, "instance.workers = 1"), carries(300, "21 connections"));
    assert_eq!(warned(300, "limits.max_connections = 22"), carries(300, "21 connections"));
    assert_eq!(warned(300, "limits.max_connections = 21"), "");
    assert_eq!(
        warned(1024, "limits.max_connections = 1000"),
        "1000 connections need more files than this process may open (1024, ulimit -Hn), which is enough for 383; \
         write 0 for as many as possible"
    );
    assert_eq!(
        warned(256, "instance.workers = 100"),
        "this process may open 256 files (ulimit -Hn), too few for 100 workers with 1 listener and a client; \
         write 76 at most, or raise it"
    );
    assert_eq!(
        warned(16, ""),
        "this process may open 16 files (ulimit -Hn), too few for 1 worker with 1 listener and a client; \
         raise it to 31 at least"
    );
}

#[test]
fn a_file_that_cannot_be_read_is_one_mistake() {
    let errors = load_file(Path::new("no/such/file.toml")).unwrap_err();
    assert_eq!(
        errors.to_string(),
        "no/such/file.toml: cannot read the file: No such file or directory (os error 2)\n\
         1 error in no/such/file.toml"
    );
}

#[test]
fn a_file_that_is_not_text_or_not_toml_is_one_mistake_with_its_line_and_no_value() {
    for (content, expected) in [
        (&b"[admin]\n# caf\xe9\n"[..], "test.toml:2: not text in UTF-8; save it as UTF-8"),
        (b"[\0a\0]\0", "test.toml:1: not text in UTF-8; save it as UTF-8"),
        (b"[admin]\n\x7fELF\0\xff", "test.toml:2: not text in UTF-8; save it as UTF-8"),
        (b"[admin]\ntoken_file = hunter2\n", "test.toml:2: invalid TOML: "),
        (b"a = 1\na = 'hunter2'\n", "test.toml:2: invalid TOML: duplicate key"),
        (b"hunter2=\n", "test.toml:1: invalid TOML: "),
    ] {
        let errors = load_bytes(content).unwrap_err();
        assert_eq!(errors.mistakes.len(), 1, "{errors}");
        let message = errors.to_string();
        assert!(message.starts_with(expected) && !message.contains("hunter2"), "{message}");
    }
    let marked = "\u{feff}[[listeners]]\nbind = '0.0.0.0:1'\n[pools.p]\ndiscover = 'dns+a://a:1'\n";
    let wide: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    assert_eq!(load_bytes(marked.as_bytes()).unwrap().config, load_bytes(&wide).unwrap().config);
}

/// Removes, doubles and splits each line of the reference: nothing panics, and no secret is
/// printed.
#[test]
#[ignore = "long: the release gate runs it"]
fn damage_to_any_line_is_survived() {
    let text = reference_with_every_key();
    let lines = text.lines().collect::<Vec<_>>();
    for index in 0..lines.len() {
        let (before, line, after) = (&lines[..index], lines[index], &lines[index + 1..]);
        let middle = line.char_indices().nth(line.chars().count() / 2).map_or(0, |(at, _)| at);
        for damaged in [&[][..], &[line, line], &[&line[..middle]], &[&line[middle..]]] {
            let text = [before, damaged, after].concat().join("\n");
            if let Err(errors) = load_text(&text) {
                assert!(!errors.mistakes.is_empty(), "{text}");
                assert_no_secret(&errors.to_string());
            }
        }
    }
}

fn tidegate(arguments: &[&str]) -> Output {
    let binary = env!("CARGO_BIN_EXE_tidegate");
    Command::new(binary).args(arguments).env_remove("TIDEGATE_CONFIG").output().unwrap()
}

fn check_binary(arguments: &[&str], code: i32, stdout: &str, stderr: &str) {
    let output = tidegate(arguments);
    assert_eq!(String::from_utf8_lossy(&output.stderr), stderr, "{arguments:?}");
    assert_eq!(String::from_utf8_lossy(&output.stdout), stdout, "{arguments:?}");
    assert_eq!(output.status.code(), Some(code), "{arguments:?}");
}

#[test]
fn check_prints_ok_or_names_every_mistake_and_exits_64() {
    let good = "config/minimal.toml";
    check_binary(&["check", "-c", good], 0, &format!("{good}: ok: 1 listener, 1 pool\n"), "");
    let bad = "tests/fixtures/config/invalid/units.toml";
    let expected = std::fs::read_to_string(Path::new(bad).with_extension("expected")).unwrap();
    check_binary(&["check", "-c", bad], 64, "", &expected);
    check_binary(&["run", "--config", bad], 64, "", &expected);
}

#[test]
fn bad_usage_exits_64_and_help_and_version_are_good() {
    for arguments in [&[][..], &["chekc"], &["check", "--nonsense"], &["check", "-c"]] {
        let output = tidegate(arguments);
        assert_eq!(output.status.code(), Some(64), "{arguments:?}");
        assert!(!output.stderr.is_empty() && output.stdout.is_empty(), "{arguments:?}");
    }
    for arguments in [&["--help"][..], &["check", "--help"]] {
        let output = tidegate(arguments);
        assert_eq!(output.status.code(), Some(0), "{arguments:?}");
        assert!(!output.stdout.is_empty(), "{arguments:?}");
    }
    // Not by the macro, or every commit would rebuild these tests.
    let of_git = || {
        let said =
            Command::new("git").args(["rev-parse", "--show-prefix", "HEAD"]).output().ok()?;
        Some(String::from_utf8(said.stdout).ok()?.strip_prefix('\n')?.get(..12)?.to_owned())
    };
    let given = std::env::var("TIDEGATE_COMMIT").ok().filter(|given| !given.is_empty());
    let commit = given.or_else(of_git).unwrap_or_else(|| "unknown: built without git".to_owned());
    let version = env!("CARGO_PKG_VERSION");
    let version = format!("tidegate {version} (commit {commit})\n");
    check_binary(&["version"], 0, &version, "");
    check_binary(&["--version"], 0, &version, "");
}

#[test]
fn the_configuration_path_comes_from_the_environment_or_is_the_default() {
    let check = |path: Option<&str>| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
        command.arg("check").env_remove("TIDEGATE_CONFIG");
        command.envs(path.map(|path| ("TIDEGATE_CONFIG", path)));
        command.output().unwrap()
    };
    assert_eq!(check(Some("config/minimal.toml")).status.code(), Some(0));
    if !Path::new("/etc/tidegate/tidegate.toml").exists() {
        let stderr = String::from_utf8(check(None).stderr).unwrap();
        assert!(stderr.starts_with("/etc/tidegate/tidegate.toml: cannot read"), "{stderr}");
    }
}

#[test]
fn keygen_makes_keys_that_the_cluster_takes_and_never_overwrites_one() {
    use std::os::unix::fs::PermissionsExt as _;
    let folder =
        PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("keygen-{}", std::process::id()));
    std::fs::create_dir_all(&folder).unwrap();
    let (keys_file, config_file) = (folder.join("gossip.keys"), folder.join("tidegate.toml"));
    let (keys_path, config_path) = (keys_file.to_str().unwrap(), config_file.to_str().unwrap());
    check_binary(&["keygen", keys_path], 0, "", "");
    assert_eq!(keys_file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let first = std::fs::read_to_string(&keys_file).unwrap();
    let again = tidegate(&["keygen", keys_path]);
    assert_eq!(again.status.code(), Some(1));
    assert_eq!(std::fs::read_to_string(&keys_file).unwrap(), first);

    let printed = String::from_utf8(tidegate(&["keygen"]).stdout).unwrap();
    assert_ne!(printed, first);
    std::fs::write(&keys_file, first + &printed).unwrap();
    let config = "cluster = { keys_file = 'gossip.keys', seeds = ['lb-2:7946'] }\n\
                  listeners = [{ bind = '0.0.0.0:1883' }]\n\
                  pools.emqx.endpoints = ['10.0.0.11:1883']\n";
    std::fs::write(&config_file, config).unwrap();
    let ok = format!("{config_path}: ok: 1 listener, 1 pool\n");
    check_binary(&["check", "-c", config_path], 0, &ok, "");
    std::fs::remove_dir_all(&folder).unwrap();
}

//! Rules between keys at their boundaries, and settings that are derived from other keys. The
//! wording of messages is left to `tests/fixtures/config`.

use super::{ConfigError, ConfigErrors, Environment, LoadedConfig, parse};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// A host without files, on which 1256 descriptors are enough for 500 connections, or 499 beside
/// the probe of a broker.
pub(super) struct BareHost;

impl Environment for BareHost {
    fn variable(&self, _: &str) -> Option<String> {
        None
    }
    fn read(&self, _: &Path) -> io::Result<Vec<u8>> {
        Err(io::ErrorKind::NotFound.into())
    }
    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }
    fn host_name(&self) -> String {
        "lb-1".to_owned()
    }
    fn is_folder(&self, _: &Path) -> bool {
        false
    }
    fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }
    fn exposed(&self, _: &Path) -> Option<u32> {
        None
    }
    fn is_own_address(&self, ip: IpAddr) -> bool {
        ip.is_loopback()
    }
    fn descriptors_max(&self) -> u64 {
        1256
    }
}

/// Reads one listener and one pool with more keys, which "; " separates. Those of the two begin
/// with `listener.` and `pool.`.
pub(super) fn load(keys: &str) -> Result<LoadedConfig, ConfigErrors> {
    let mut top = vec!["pools.p.endpoints = ['127.0.0.11:1883']".to_owned()];
    let mut listener = vec!["[[listeners]]", "bind = '127.0.0.1:1883'", "pool = 'p'"];
    for key in keys.split("; ") {
        match key.strip_prefix("listener.") {
            Some(key) => listener.push(key),
            None => top.push(key.replace("pool.", "pools.p.")),
        }
    }
    let text = [top.join("\n"), listener.join("\n")].join("\n");
    parse(Path::new("tidegate.toml"), &text, &BareHost)
}

fn paths(found: &[ConfigError]) -> Vec<&str> {
    found.iter().map(|one| one.key.as_str()).collect()
}

/// The keys with the left and with the right value of their `<left|right>`.
fn both(keys: &str) -> [String; 2] {
    let (before, rest) = keys.split_once('<').unwrap();
    let (values, after) = rest.split_once('>').unwrap();
    let (left, right) = values.split_once('|').unwrap();
    [left, right].map(|value| format!("{before}{value}{after}"))
}

const NAME_SERVER: &str = "name_server.zone = 'mqtt.test'; name_server.name_servers = ['lb.test']; \
                           name_server.addresses = ['127.0.0.1']";

#[test]
fn the_last_valid_value_is_accepted_and_the_next_is_a_mistake() {
    let longest = |key, bytes| format!("{key} = '{}<|x>'", "x".repeat(bytes));
    let mqtt = "pool.health.probe = 'mqtt'";
    for (keys, path) in [
        ("bans.flaps = 2; bans.lasts = '1h'; bans.lasts_max = '<3600|3599>s'", "bans.lasts_max"),
        ("bans.flaps = <2|1>", "bans.flaps"),
        ("dns.ttl_floor = '5s'; dns.ttl_ceiling = '<5000|4999>ms'", "dns.ttl_ceiling"),
        ("limits.memory = '<100|101>%'", "limits.memory"),
        ("limits.memory = '<1|0>%'", "limits.memory"),
        ("pool.level.above = '<1000|1001>%'", "pools.p.level.above"),
        ("pool.level.above = '<1|0>%'", "pools.p.level.above"),
        (
            "pool.outlier = { ejection = '1m', ejection_max = '<60|59>s' }",
            "pools.p.outlier.ejection_max",
        ),
        ("pool.health.fast_interval = '<2000|2001>ms'", "pools.p.health.fast_interval"),
        (
            "pool.health = { probe = 'http', drain_status = <100|99> }",
            "pools.p.health.drain_status",
        ),
        (
            "pool.health = { probe = 'mqtt', password = 'x', version = <5|4> }",
            "pools.p.health.username",
        ),
        ("listener.protocol = 'tcp'; pool.affinity = '<source|username>'", "pools.p.affinity"),
        ("listener.protocol = 'tcp'; pool.affinity = '<none|client-id>'", "pools.p.affinity"),
        (&longest("instance.name", 64), "instance.name"),
        (&longest("pool.health.routing.topic", 200), "pools.p.health.routing.topic"),
        (&format!("{mqtt}; {}", longest("pool.health.client_id", 256)), "pools.p.health.client_id"),
        (&format!("{NAME_SERVER}; name_server.ttl = '<2000|2001>ms'"), "name_server.ttl"),
        (&format!("{NAME_SERVER}; admin.bind = '127.0.0.1:<54|53>'"), "name_server.bind"),
    ] {
        let [valid, invalid] = both(keys);
        assert_eq!(load(&valid).err(), None, "{valid}");
        assert_eq!(paths(&load(&invalid).expect_err(&invalid).mistakes), [path], "{invalid}");
    }
}

#[test]
fn long_chains_of_fallbacks_and_many_records_are_one_mistake() {
    let chain = |length: usize| {
        let mut keys = vec!["pool.fallback = 'q1'".to_owned()];
        keys.extend((1..=length).map(|at| format!("pools.q{at}.endpoints = ['127.0.0.12:1883']")));
        keys.extend((1..length).map(|at| format!("pools.q{at}.fallback = 'q{}'", at + 1)));
        keys.join("; ")
    };
    let records = |count: usize| {
        let lines: Vec<_> = (0..count).map(|at| format!("r{at} TXT x")).collect();
        format!("{NAME_SERVER}; name_server.records = {lines:?}")
    };
    for valid in [chain(100), records(1000)] {
        assert_eq!(load(&valid).err(), None);
    }
    for (invalid, path) in [
        (chain(101), "pools.p.fallback"),
        (chain(300), "pools.p.fallback"),
        (records(1001), "name_server.records[1000]"),
        (records(3000), "name_server.records[1000]"),
    ] {
        assert_eq!(paths(&load(&invalid).unwrap_err().mistakes), [path]);
    }
}

#[test]
fn the_last_harmless_value_gives_no_warning_and_the_next_gives_one() {
    let join = "listeners[0].join_timeout";
    let fallback = "pools.q.endpoints = ['127.0.0.12:1883']; pool.fallback = 'q'";
    let evacuating = "goodbye.hold = '30s'; pool.empty_evacuating_after = '5s'; pool.health";
    for (keys, path) in [
        ("drain = { delay = '3s', grace = '7s', timeout = '<10001|10000>ms' }", "drain.timeout"),
        ("dns.retry = '<60|61>s'", "dns.retry"),
        ("goodbye.hold = '<1|0>s'; goodbye.except = [{ client_id = 'a' }]", "goodbye.except"),
        (
            "goodbye.hold = '<1|0>s'; pool.empty_evacuating_after = '5s'; pool.health = { probe = 'http', fallback_path = '' }",
            "pools.p.empty_evacuating_after",
        ),
        ("limits.max_connections = <499|500>", "limits.max_connections"),
        (
            "limits.max_connections = 9; listener.max_connections = <9|10>",
            "listeners[0].max_connections",
        ),
        (
            "listener.max_connections = 9; listener.max_connections_per_address = <9|10>",
            "listeners[0].max_connections_per_address",
        ),
        ("pool.health.timeout = '<2000|2001>ms'", "pools.p.health.timeout"),
        ("listener.join_timeout = '<2000|1999>ms'", join),
        ("pool.connack_timeout = '<18000|18001>ms'", join),
        ("pool.connack_timeout = '30s'; pool.attempts_max = <1|2>", join),
        ("pool.connack_timeout = '30s'; listener.protocol = '<tcp|mqtt>'", join),
        (
            "listener.idle = 'strict'; listener.keep_alive_factor = 1.0; listener.keep_alive_slack = '<30|29>s'",
            "listeners[0].keep_alive_factor",
        ),
        ("pool.fallback_rate = <20|21>", "pools.p.fallback_rate"),
        (&format!("{fallback}; pool.fallback_after = '<19999|20000>ms'"), "pools.p.fallback_after"),
        (&format!("{NAME_SERVER}; name_server.ttl = '<53|54>s'"), "name_server.ttl"),
        (
            &format!("{evacuating} = {{ probe = 'mqtt', version = <5|4> }}"),
            "pools.p.empty_evacuating_after",
        ),
        (
            &format!(
                "{evacuating} = {{ probe = 'http', fallback_path = '', drain_status = <503|0> }}"
            ),
            "pools.p.empty_evacuating_after",
        ),
    ] {
        let [harmless, doubtful] = both(keys);
        assert_eq!(load(&harmless).expect(&harmless).warnings, [], "{harmless}");
        assert_eq!(paths(&load(&doubtful).expect(&doubtful).warnings), [path], "{doubtful}");
    }
}

#[test]
fn join_timeout_is_compared_once_with_each_pool_that_rules_name() {
    let [harmless, doubtful] = both(
        "listener.rules = [{ client_id = 'a*', pool = 'q' }, { client_id = 'b*', pool = 'q' }]; \
         pools.q.endpoints = ['127.0.0.12:1883']; pools.q.connect_timeout = '<20000|20001>ms'",
    );
    assert_eq!(load(&harmless).unwrap().warnings, []);
    assert_eq!(paths(&load(&doubtful).unwrap().warnings), ["listeners[0].join_timeout"]);
}

#[test]
fn a_drain_waits_for_the_longer_of_its_delay_and_the_caches_of_resolvers() {
    let keys = both(&format!("{NAME_SERVER}; name_server.ttl = '10s'; drain.delay = '<10|12>s'"));
    let delays = keys.map(|keys| load(&keys).unwrap().config.drain.delay);
    assert_eq!(delays, [11, 12].map(Duration::from_secs));
}

#[test]
fn the_fast_interval_is_a_quarter_of_the_interval_and_50ms_at_least() {
    let keys = both("pool.health.interval = '<100ms|10s>'");
    let fast = keys.map(|keys| load(&keys).unwrap().config.pools[0].health.fast_interval);
    assert_eq!(fast, [50, 2500].map(Duration::from_millis));
}

#[test]
fn a_broker_has_to_answer_at_its_port_for_3_seconds_unless_the_file_has_another_timing() {
    for (keys, expected_ms) in [
        ("probe = 'tcp'", Some(3000)),
        ("probe = 'mqtt'", Some(3000)),
        ("fast_interval = '100ms'", Some(3000)),
        ("interval = '10s'", Some(3000)),
        ("interval = '1m'", Some(15_000)),
        ("interval = '200ms'", Some(300)),
        ("rise = 2", None),
    ] {
        let loaded = load(&format!("pool.health = {{ {keys} }}")).unwrap();
        let found = loaded.config.pools[0].health.rise_time();
        assert_eq!(found, expected_ms.map(Duration::from_millis), "{keys}");
    }
}

#[test]
fn the_http_check_has_the_timing_of_haproxy_unless_the_file_has_another() {
    // The keys, and then fast_interval, timeout and the time to rise.
    for (keys, expected_ms) in [
        ("rise = 2", [2000, 2000, 2000]),
        ("rise = 1", [2000, 2000, 0]),
        ("interval = '500ms'", [500, 1000, 500]),
        ("interval = '2m'", [120_000, 60_000, 120_000]),
        ("timeout = '1s', fast_interval = '500ms'", [500, 1000, 2000]),
        ("interval = '10s', fast_interval = '1s', rise = 4", [1000, 10_000, 3000]),
    ] {
        let loaded = load(&format!("pool.health = {{ probe = 'http', {keys} }}")).unwrap();
        let health = &loaded.config.pools[0].health;
        let times = [health.fast_interval, health.timeout, health.rise_time().unwrap()];
        assert_eq!(times, expected_ms.map(Duration::from_millis), "{keys}");
    }
    let other = load("pool.health = { probe = 'mqtt', interval = '8s' }").unwrap();
    assert_eq!(other.config.pools[0].health.timeout, Duration::from_secs(1));
}

#[test]
fn connack_timeout_means_what_is_written() {
    for (written, seconds, shown) in
        [("off", None, "off"), ("5s", Some(5), "5s"), ("5000ms", Some(5), "5s")]
    {
        let loaded = load(&format!("pool.connack_timeout = '{written}'")).unwrap();
        let pool = &loaded.config.pools[0];
        assert_eq!(pool.pool.connack_timeout, seconds.map(Duration::from_secs), "{written}");
        assert_eq!(pool.shown["connack_timeout"], shown);
        assert_eq!(loaded.warnings, [], "{written}");
    }
    let mistakes = load("pool.connack_timeout = 'never'").unwrap_err().mistakes;
    assert!(mistakes[0].message.ends_with("\"off\", or 10ms to 1m"), "{mistakes:?}");
}

#[test]
fn auto_is_the_default_of_the_timeouts_that_wait_for_the_keep_alive() {
    let config = |keys: &str| load(keys).unwrap().config;
    assert_eq!(
        config("listener.slow_timeout = 'auto'; listener.tcp_keepalive = 'auto'"),
        config("")
    );
    let auto = config("").listeners.remove(0).relay;
    assert!(!auto.is_slow_timeout_set && !auto.is_tcp_keepalive_set);
    let mut written = config("listener.slow_timeout = '30s'; listener.tcp_keepalive = '1m'");
    let written = written.listeners.remove(0).relay;
    assert!(written.is_slow_timeout_set && written.is_tcp_keepalive_set);
    assert_eq!(written.slow_timeout, auto.slow_timeout);
    assert_eq!(written.tcp_keepalive, auto.tcp_keepalive);
}

/// A host on which each file is a list with one address.
#[derive(Default)]
struct ListHost {
    reads: std::cell::Cell<usize>,
}

impl Environment for ListHost {
    fn variable(&self, name: &str) -> Option<String> {
        BareHost.variable(name)
    }
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.reads.set(self.reads.get() + usize::from(path.ends_with("list.cidr")));
        Ok(b"10.0.0.1\n".to_vec())
    }
    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        BareHost.list(folder)
    }
    fn host_name(&self) -> String {
        BareHost.host_name()
    }
    fn is_folder(&self, path: &Path) -> bool {
        BareHost.is_folder(path)
    }
    fn now(&self) -> SystemTime {
        BareHost.now()
    }
    fn exposed(&self, path: &Path) -> Option<u32> {
        BareHost.exposed(path)
    }
    fn is_own_address(&self, ip: IpAddr) -> bool {
        BareHost.is_own_address(ip)
    }
    fn descriptors_max(&self) -> u64 {
        BareHost.descriptors_max()
    }
}

#[test]
fn a_list_is_read_no_more_often_for_three_listeners_than_for_one() {
    let reads = |ports: &[u16], keys: &str| {
        let listener = |port| format!("[[listeners]]\nbind = '127.0.0.1:{port}'\n{keys}\n");
        let listeners: String = ports.iter().map(listener).collect();
        let text = format!("pools.p.endpoints = ['127.0.0.11:1883']\n{listeners}");
        let host = ListHost::default();
        parse(Path::new("tidegate.toml"), &text, &host).unwrap();
        host.reads.get()
    };
    for keys in ["only_file = 'list.cidr'", "allow_file = 'list.cidr'\nsource.concurrent = 5"] {
        let one = reads(&[1883], keys);
        assert!(one > 0, "{keys}");
        assert_eq!(reads(&[1883, 1884, 1885], keys), one, "{keys}");
    }
}

#[test]
fn one_http_check_for_two_brokers_of_a_host_is_a_warning() {
    for (brokers, health, is_shared) in [
        ("'10.0.0.1:1883', '10.0.0.1:1884'", "probe = 'http'", true),
        ("'a.test:1883', 'A.test.:1884'", "probe = 'http', port = 8080", true),
        ("'10.0.0.1:1883', '10.0.0.2:1884'", "probe = 'http'", false),
        ("'10.0.0.1:1883', '10.0.0.1:1884'", "probe = 'http', port = 0", false),
        ("'10.0.0.1:1883', '10.0.0.1:1884'", "probe = 'mqtt'", false),
    ] {
        let text = format!(
            "listeners = [{{ bind = '127.0.0.1:1883' }}]\n[pools.p]\nendpoints = [{brokers}]\nhealth = {{ {health} }}"
        );
        let warnings = parse(Path::new("tidegate.toml"), &text, &BareHost).unwrap().warnings;
        assert_eq!(paths(&warnings).contains(&"pools.p.health"), is_shared, "{text}");
    }
}

#[test]
fn one_http_check_for_a_broker_and_its_fallback_is_a_warning() {
    for (broker, health, is_shared) in [
        ("10.0.0.1:1884", "probe = 'http'", true),
        ("10.0.0.1:1883", "probe = 'http'", false),
        ("10.0.0.2:1884", "probe = 'http'", false),
        ("10.0.0.1:1884", "probe = 'http', port = 18084", false),
        ("10.0.0.1:1884", "probe = 'mqtt'", false),
    ] {
        let text = format!(
            "listeners = [{{ bind = '127.0.0.1:1883', pool = 'p' }}]\n\
             [pools.p]\nendpoints = ['10.0.0.1:1883']\nhealth.probe = 'http'\nfallback = 'q'\n\
             [pools.q]\nendpoints = ['{broker}']\nhealth = {{ {health} }}"
        );
        let warnings = parse(Path::new("tidegate.toml"), &text, &BareHost).unwrap().warnings;
        assert_eq!(paths(&warnings).contains(&"pools.p.health"), is_shared, "{text}");
    }
}

#[test]
fn automatic_levelling_with_a_policy_that_cannot_level_is_a_warning() {
    for (keys, is_useless) in [
        ("policy = 'round-robin'\nlevel = {}", true),
        ("policy = 'source-hash'\nlevel = {}", true),
        ("policy = 'round-robin'\naffinity = 'client-id'\nlevel = {}", false),
        ("policy = 'random-two'\nlevel = {}", false),
        ("policy = 'round-robin'", false),
    ] {
        let text = format!(
            "listeners = [{{ bind = '127.0.0.1:1883' }}]\n[pools.p]\nendpoints = ['10.0.0.1:1883']\n{keys}"
        );
        let warnings = parse(Path::new("tidegate.toml"), &text, &BareHost).unwrap().warnings;
        assert_eq!(paths(&warnings).contains(&"pools.p.level"), is_useless, "{text}");
    }
}

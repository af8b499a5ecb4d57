//! The part of a reload that can fail: reads the file and all files that it names, and binds new
//! addresses. It runs on its own thread, because a file system that hangs must not block health
//! checks or gossip. It does not change anything that is running.

use super::error::ReloadError;
use crate::admin;
use crate::config::{self, Config, ConfigError, LoadedConfig, PoolConfig, System};
use crate::process::handover::InheritedSockets;
use crate::process::listener_set::{self, PreparedListeners};
use crate::process::side_servers::SideSockets;
use crate::running::active_config::ActiveConfig;
use crate::running::listeners::ActiveListener;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tidegate_api::views::ChangeView;
use tidegate_brokers::health::Probe;
use tidegate_runtime::clock::system_clock;

/// If reading takes longer, the file system hangs.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A file that was modified within this time may be incomplete.
const SETTLE_TIME: Duration = Duration::from_millis(250);

/// Settings that need a restart: the identity of the instance, and its threads.
const FIXED: [&str; 9] = [
    "instance.name",
    "instance.workers",
    "instance.state_dir",
    "instance.handover",
    "instance.sandbox",
    "cluster",
    "cluster.id",
    "cluster.bind",
    "cluster.advertise",
];

/// Whether a reload refuses a file with this change.
pub(crate) fn needs_restart(change: &ChangeView) -> bool {
    FIXED.contains(&change.key.as_str())
}

pub(super) struct PreparedReload {
    pub(super) active_config: Arc<ActiveConfig>,
    pub(super) listeners: PreparedListeners,
    /// For a new address of the admin API.
    pub(super) admin_socket: Option<TcpListener>,
    pub(super) side_sockets: SideSockets,
    pub(super) changes: Vec<ChangeView>,
    pub(super) warnings: Vec<ConfigError>,
}

/// Reads the file and prepares its differences from `running`. `active`: the accepting listeners.
pub(super) async fn prepare(
    path: PathBuf,
    running: Arc<ActiveConfig>,
    active: Arc<Vec<ActiveListener>>,
    side_sockets: SideSockets,
    workers: usize,
) -> Result<PreparedReload, ReloadError> {
    let reading = async {
        wait_until_written(&path).await;
        tokio::task::spawn_blocking(move || read(&path, &running, &active, &side_sockets, workers))
            .await
    };
    match tokio::time::timeout(TIMEOUT, reading).await {
        Ok(Ok(prepared)) => prepared,
        Ok(Err(_panicked)) => Err(ReloadError::Panicked),
        Err(_elapsed) => Err(ReloadError::Timeout(TIMEOUT)),
    }
}

fn read(
    path: &Path,
    running: &ActiveConfig,
    active: &[ActiveListener],
    side_sockets: &SideSockets,
    workers: usize,
) -> Result<PreparedReload, ReloadError> {
    let loaded = config::load_with(path, &System);
    let LoadedConfig { config, warnings, digest, .. } = loaded.map_err(ReloadError::Config)?;
    let old = &running.config;
    let mut changes = config::differences(&old.redacted_json(), &config.redacted_json());
    let fixed: Vec<_> = changes.iter().filter(|change| needs_restart(change)).cloned().collect();
    if !fixed.is_empty() {
        return Err(ReloadError::Restart(fixed));
    }
    changes.extend(changed_secrets(old, &config));
    changes.extend(config::changed_queries(old, &config));
    let listeners =
        listener_set::prepare(active, &config, workers, &mut InheritedSockets::default());
    let listeners = listeners.map_err(ReloadError::Listeners)?;
    let admin_socket = if config.admin.bind == old.admin.bind {
        None
    } else {
        let bound = admin::bind(&config.admin).map_err(ReloadError::AdminBind)?;
        Some(bound)
    };
    let side_sockets = side_sockets.prepare(&config, &mut InheritedSockets::default());
    Ok(PreparedReload {
        active_config: ActiveConfig::new(&config, Some(digest)),
        listeners,
        admin_socket,
        side_sockets: side_sockets.map_err(ReloadError::SideBind)?,
        changes,
        warnings,
    })
}

/// Editors and copies write a file in several steps. The wait is limited: a file that keeps
/// changing is read as it is.
async fn wait_until_written(path: &Path) {
    const POLLS_MAX: u32 = 20;
    for _ in 0..POLLS_MAX {
        let path = path.to_owned();
        let age = tokio::task::spawn_blocking(move || age(&path)).await;
        // Errors are reported when the file is read.
        match age.ok().flatten().and_then(|age| SETTLE_TIME.checked_sub(age)) {
            Some(left) => tokio::time::sleep(left + Duration::from_millis(1)).await,
            None => return,
        }
    }
}

fn age(path: &Path) -> Option<Duration> {
    let modified = std::fs::metadata(path).ok()?.modified().ok()?;
    system_clock()().checked_sub(modified.duration_since(UNIX_EPOCH).ok()?)
}

/// Changed secrets, which the redacted documents do not show.
fn changed_secrets(old: &Config, new: &Config) -> Vec<ChangeView> {
    let mut keys = Vec::new();
    if old.admin.token != new.admin.token {
        keys.push("admin.token_file".to_owned());
    }
    if old.admin.write_token != new.admin.write_token {
        keys.push("admin.write_token_file".to_owned());
    }
    let gossip_keys = |config: &Config| config.cluster.as_ref().map(|it| it.keys.clone());
    if gossip_keys(old) != gossip_keys(new) {
        keys.push("cluster.keys_file".to_owned());
    }
    for pool in &new.pools {
        let mut pools = old.pools.iter();
        if let Some(before) = pools.find(|before| before.pool.name == pool.pool.name) {
            keys.extend(changed_pool_secrets(before, pool));
        }
    }
    for listener in &new.listeners {
        let password = |config: &Config| {
            let mut listeners = config.listeners.iter();
            let found = listeners.find(|other| other.name == listener.name)?;
            Some(found.relay.mqtt.rewrite.password.clone())
        };
        if password(old).is_some_and(|before| Some(before) != password(new)) {
            keys.push(format!("listeners.{}.mqtt.rewrite.password", listener.name));
        }
    }
    let changed = |key| ChangeView { key, from: None, to: None };
    keys.into_iter().map(changed).collect()
}

/// If the settings of a table differ and it is shown the same, its secret has changed.
fn changed_pool_secrets(old: &PoolConfig, new: &PoolConfig) -> impl Iterator<Item = String> {
    // Not all of `health`: its PROXY header depends on a key outside the table.
    let probe_differs = old.health.probe != new.health.probe;
    let probe_secret = match new.health.probe {
        Probe::Tcp => None,
        Probe::Http { .. } => Some("headers"),
        Probe::Mqtt(_) => Some("password"),
    };
    let probe_secret = probe_secret.filter(|_| probe_differs);
    // The routing probe logs in with the password of the mqtt probe.
    let routing_secret = (old.health.routing != new.health.routing).then_some("password");
    let routing_secret = routing_secret.filter(|key| Some(*key) != probe_secret);
    let user = new.load.as_ref().and_then(|load| load.login.as_ref()?.user.as_ref());
    let load_key = if user.is_some() { "password_file" } else { "token_file" };
    let load_secret = (old.load != new.load).then_some(load_key);
    [("health", probe_secret), ("health", routing_secret), ("load", load_secret)]
        .into_iter()
        .filter(move |&(table, _)| old.shown[table] == new.shown[table])
        .filter_map(move |(table, key)| Some(format!("pools.{}.{table}.{}", new.pool.name, key?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::running::test_setup::{CLUSTER, config_with};

    /// A misspelt or renamed key would match no change, and a reload would accept it without
    /// effect.
    #[test]
    fn every_key_that_needs_a_restart_is_declared() {
        let declared = config::declarations();
        for key in FIXED {
            assert!(declared.iter().any(|declaration| declaration.path == key), "{key}");
        }
    }

    /// The list is that of docs/operations.md.
    #[test]
    fn only_the_identity_and_the_threads_of_an_instance_need_a_restart() {
        let instance = |key| format!("{CLUSTER}\n[instance]\n{key}");
        let old = config_with("", CLUSTER).redacted_json();
        for (keys, is_refused) in [
            (instance("name = 'other'"), true),
            (instance("workers = 7"), true),
            (instance("state_dir = '/state'"), true),
            (instance("handover = '/next.sock'"), true),
            (instance("sandbox = true"), true),
            (String::new(), true),
            (format!("{CLUSTER}\nid = 'other'"), true),
            (format!("{CLUSTER}\nadvertise = '127.0.0.2:7946'"), true),
            (CLUSTER.replace("7946", "7947"), true),
            (instance("watch_files = true"), false),
            (instance("handover_drain = '1m'"), false),
            (format!("{CLUSTER}\nseeds = ['127.0.0.2:7946']"), false),
        ] {
            let changes = config::differences(&old, &config_with("", &keys).redacted_json());
            assert_eq!(changes.iter().any(needs_restart), is_refused, "{keys}: {changes:?}");
        }
    }

    #[test]
    fn a_secret_that_changes_alone_is_named_among_the_changes() {
        let probe = "health = { probe = 'mqtt', password = 'A.secret' }";
        let routing = "health = { password = 'A.secret', routing = { topic = 'probe' } }";
        let both = routing.replace("password", "probe = 'mqtt', password");
        let headers = "health = { probe = 'http', headers = { authorization = 'A.secret' } }";
        let beside_http = routing.replace("password", "probe = 'http', password");
        let load = |login| format!("outlier.degrade = true\nload = {{ {login} }}");
        let token = load("token_file = 'A.secret'");
        let password = load("user = 'a', password_file = 'A.secret'");
        let rewrite = "name = 'mqtt'\nmqtt.rewrite = { username = 'a', password = 'A.secret' }";
        let write_token = "[admin]\ntoken_file = 'Q.secret'\nwrite_token_file = 'A.secret'";
        for (listener, rest, key) in [
            ("", "[admin]\ntoken_file = 'A.secret'", "admin.token_file"),
            ("", write_token, "admin.write_token_file"),
            ("", CLUSTER, "cluster.keys_file"),
            ("", probe, "pools.one.health.password"),
            ("", routing, "pools.one.health.password"),
            ("", both.as_str(), "pools.one.health.password"),
            ("", beside_http.as_str(), "pools.one.health.password"),
            ("", headers, "pools.one.health.headers"),
            ("", token.as_str(), "pools.one.load.token_file"),
            ("", password.as_str(), "pools.one.load.password_file"),
            (rewrite, "", "listeners.mqtt.mqtt.rewrite.password"),
        ] {
            let old = config_with(listener, rest);
            let new = config_with(&listener.replace("A.", "E."), &rest.replace("A.", "E."));
            let named = ChangeView { key: key.to_owned(), from: None, to: None };
            assert_eq!(changed_secrets(&old, &new), [named]);
            assert!(changed_secrets(&old, &old).is_empty(), "{key}");
        }
        for shown in ["health.probe = 'mqtt'", "proxy_protocol = 'v1'", routing, token.as_str()] {
            let changes = changed_secrets(&config_with("", ""), &config_with("", shown));
            assert!(changes.is_empty(), "{shown}");
        }
    }
}

//! The result of an import as a part of other files, which `tidegate init --from` writes.
//!
//! Those files lie in another directory and run on other hosts, so paths and addresses can be
//! changed here. Nothing in this file reads the source again.

use crate::model::{DraftConfig, DraftListener, DraftPool, host_of, port_of};
use crate::note::NoteLevel;
use crate::protocol::has_dashboard_port;
use crate::sources::{FileAccess, ImportError, join};
use crate::value::{TomlTable, TomlValue};
use crate::{ImportOutput, LeftOutPort, old_host, ports, unread, writer};
use std::collections::{BTreeSet, HashMap, HashSet};

/// The keys of listeners and pools whose values are paths, also in the tables within them.
const PATH_KEYS: [&str; 9] =
    ["allow_file", "ca", "cert", "cert_dir", "client_ca", "crl", "deny_file", "key", "only_file"];

/// The keys that hold those tables. In others, such as `routes`, the operator chooses the keys.
const TABLES_WITH_PATHS: [&str; 2] = ["certificates", "tls"];

/// The ports of EMQX's own listeners for clients.
const EMQX_PORTS: [u16; 4] = [1883, 8083, 8084, 8883];

/// The TODO of a pool whose EMQX nodes share a host.
pub const SHARED_HOST: &str = "two nodes share a host, and one health.port cannot check the API of both. The present check does not keep clients away from a starting node, which may accept wrong passwords. Give each node an address of its own, and then write health.probe = \"http\" (docs/emqx.md#a-node-that-starts)";

/// The listeners, pools and comments of an import.
pub struct ImportedTables<'f>(DraftConfig<'f>);

/// What a caller needs to know about a listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportedListener {
    /// The listener's `name`.
    pub name: String,
    /// The listener's `bind`.
    pub bind: String,
    /// `false` if it is commented out.
    pub is_open: bool,
    /// The listener may have MQTT clients, and forwards them without reading.
    pub is_unread: bool,
}

/// A pool whose brokers are taken for EMQX nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EmqxPool {
    /// The pool's name.
    pub name: String,
    /// What has become of its health check.
    pub check: EmqxCheck,
    /// tidegate can speak MQTT with its brokers, as a probe does. It cannot where it only passes
    /// on the clients' TLS or WebSocket.
    pub speaks_mqtt: bool,
    /// The keys that the pool has, and `health.username` if its check has a login.
    pub keys: Vec<String>,
}

/// The health check of a pool of EMQX nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EmqxCheck {
    /// The pool has neither `health` nor `on_down` now, and is ready for those of EMQX.
    Replaced,
    /// The source has an HTTP check, which stays.
    OwnHttp,
    /// The source's check stays, with a TODO, because two nodes share a host.
    SharedHost,
}

/// The text for one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EmbeddedText {
    /// Lines for the table `[instance]`, which the file has already.
    pub instance_keys: String,
    /// All other tables. Pools have dotted keys, because TOML lets nothing add to a table in
    /// braces.
    pub tables: String,
    /// Number of comments that begin with TODO.
    pub todos: usize,
}

impl<'f> ImportedTables<'f> {
    /// Converts configuration files.
    ///
    /// # Errors
    /// Those of [`crate::import`].
    pub fn read(paths: &[String], files: &'f dyn FileAccess) -> Result<Self, ImportError> {
        crate::convert(paths, files).map(Self)
    }

    /// The tables as a file of their own.
    pub fn output(&self) -> ImportOutput {
        writer::write(&self.0)
    }

    /// The tables as a part of a file. `pool_end` returns further lines for the pool with a name.
    pub fn embedded(&self, pool_end: impl Fn(&str) -> String) -> EmbeddedText {
        writer::write_embedded(&self.0, pool_end)
    }

    /// All listeners, in the order of the file.
    pub fn listeners(&self) -> Vec<ImportedListener> {
        let describe = |listener: &DraftListener| ImportedListener {
            name: listener.name.clone(),
            bind: listener.bind.clone(),
            is_open: !listener.notes.closes(),
            is_unread: unread::has_cost(listener, &self.0),
        };
        self.0.listeners().map(describe).collect()
    }

    /// The ports of the source that have no listener, or one that is commented out.
    pub fn left_out_ports(&self) -> Vec<LeftOutPort> {
        ports::left_out(&self.0)
    }

    /// The names of the pools that are not commented out.
    pub fn pool_names(&self) -> Vec<String> {
        let pools = self.0.pools.iter().filter(|pool| !pool.is_commented_out);
        pools.map(|pool| pool.name.clone()).collect()
    }

    /// The names of the pools in which a hash chooses among several brokers, whatever their load.
    pub fn hashing_pool_names(&self) -> Vec<String> {
        let pools = self.0.pools.iter().filter(|pool| {
            !pool.is_commented_out && pool.has_choice() && pool.settings.has("affinity_strict")
        });
        pools.map(|pool| pool.name.clone()).collect()
    }

    /// Whether a health check has a password or a header, which may hold one.
    pub fn has_secret(&self) -> bool {
        let keys = ["health.password", "health.headers"];
        self.0.pools.iter().any(|pool| {
            let path = pool.settings.get("health.path").and_then(TomlValue::text);
            // A query may have a key in it.
            keys.iter().any(|key| pool.settings.has(key))
                || path.is_some_and(|path| path.contains('?'))
        })
    }

    /// Gives the listeners these addresses, in the order of [`Self::listeners`].
    pub fn set_binds(&mut self, binds: impl IntoIterator<Item = String>) {
        for (listener, bind) in self.0.listeners_mut().zip(binds) {
            listener.bind = bind;
        }
    }

    /// Comments out the listener with this name, and gives it a TODO.
    pub fn comment_out(&mut self, name: &str, todo: &str) {
        self.note_bind(name, todo, NoteLevel::Closes);
    }

    /// Gives the listener with this name a TODO about its address.
    pub fn add_todo(&mut self, name: &str, todo: &str) {
        self.note_bind(name, todo, NoteLevel::Todo);
    }

    fn note_bind(&mut self, name: &str, text: &str, level: NoteLevel) {
        for listener in self.0.listeners_mut().filter(|listener| listener.name == name) {
            listener.notes.add(listener.pos, &listener.bind, text.to_owned(), level);
        }
    }

    /// Replaces `source_addresses` with a TODO, because other hosts cannot connect from them.
    /// Loopback addresses stay, since each host has those.
    pub fn leave_out_source_addresses(&mut self) {
        let is_loopback = |address: &TomlValue| {
            let ip = address.text().and_then(|text| text.parse::<std::net::IpAddr>().ok());
            ip.is_some_and(|ip| ip.is_loopback())
        };
        for pool in &mut self.0.pools {
            if let Some(value @ TomlValue::List(addresses)) = pool.settings.get("source_addresses")
                && !addresses.iter().all(is_loopback)
            {
                let text = format!(
                    "left out, because {value} belongs to one host; write this host's addresses if the brokers or a firewall depend on them"
                );
                pool.notes.todo(pool.pos, "source_addresses", text);
                pool.settings.remove("source_addresses");
            }
        }
    }

    /// Adds a TODO for each broker and name server that other hosts may not reach: those on
    /// loopback, and names in /etc/hosts. Rules for clients on loopback get one, too.
    pub fn report_old_host(&mut self) {
        old_host::report(&mut self.0);
    }

    /// Adds a TODO for each broker whose name only a container may be able to look up.
    pub fn report_container_names(&mut self) {
        old_host::report_container_names(&mut self.0);
    }

    /// Lets the relative paths of the source's files begin at `directory`. Returns the files that
    /// are in use, without the lists that the import has made.
    pub fn resolve_paths(&mut self, directory: &str) -> BTreeSet<String> {
        // tidegate would take `${` for a variable.
        let directory = directory.replace("${", "$${");
        let made: HashSet<_> = self.0.lists.iter().map(|list| list.name.clone()).collect();
        let mut in_use = BTreeSet::new();
        let mut resolve = |settings: &mut TomlTable, is_in_use: bool| {
            for_each_path(settings, &mut |path| {
                if made.contains(path) {
                    return;
                }
                if !path.starts_with("${") {
                    *path = join(&directory, path);
                }
                if is_in_use {
                    in_use.insert(path.replace("$${", "${"));
                }
            });
        };
        for listener in self.0.listeners_mut() {
            resolve(&mut listener.settings, !listener.notes.closes());
        }
        for pool in &mut self.0.pools {
            resolve(&mut pool.settings, !pool.is_commented_out);
        }
        in_use
    }

    /// Finds the pools that serve MQTT, and makes room in them for the health check of EMQX.
    pub fn prepare_for_emqx(&mut self) -> Vec<EmqxPool> {
        let read = self.pools_where(|listener, _| !listener.protocol.is_unread());
        let mut serving = self.pools_where(|listener, pool| {
            let mut ports = pool.ports().into_iter().chain(port_of(&listener.bind));
            !listener.protocol.is_unread() || ports.any(|port| EMQX_PORTS.contains(&port))
        });
        if serving.is_empty() {
            // All ports are unusual, and the operator has said that EMQX is behind them.
            serving = self.pools_where(|_, _| true);
        }
        let sharing = self.pools_with_shared_host();
        let pools = self.0.pools.iter_mut().filter(|pool| serving.contains(&pool.name));
        let prepare = |pool: &mut DraftPool| {
            let check = if pool.settings.get("health.probe") == Some(&"http".into()) {
                EmqxCheck::OwnHttp
            } else if sharing.contains(&pool.name) {
                pool.notes.todo(pool.pos, "--emqx", SHARED_HOST);
                EmqxCheck::SharedHost
            } else {
                remove_check(pool);
                EmqxCheck::Replaced
            };
            let mut keys: Vec<_> =
                pool.settings.entries().iter().map(|(key, _)| key.clone()).collect();
            keys.extend(pool.settings.has("health.username").then(|| "health.username".to_owned()));
            EmqxPool {
                name: pool.name.clone(),
                check,
                speaks_mqtt: read.contains(&pool.name),
                keys,
            }
        };
        pools.map(prepare).collect()
    }

    /// The names of the pools with a node that shares its host with another one of the pool, or
    /// with one on the other side of a fallback.
    fn pools_with_shared_host(&self) -> HashSet<String> {
        let mut names = HashSet::new();
        for pool in &self.0.pools {
            if has_shared_host(pool) {
                names.insert(pool.name.clone());
            }
            let fallback = pool.fallback.as_ref().and_then(|name| self.0.pool(name));
            if let Some(fallback) = fallback.filter(|fallback| share_host(pool, fallback)) {
                names.extend([pool.name.clone(), fallback.name.clone()]);
            }
        }
        names
    }

    /// The names of the pools that meet a condition with one of their listeners. Those of web
    /// applications and dashboards are left out.
    fn pools_where(
        &self,
        condition: impl Fn(&DraftListener, &DraftPool) -> bool,
    ) -> HashSet<String> {
        let mut names = HashSet::new();
        for listener in self.0.listeners().filter(|one| !one.is_dashboard && !one.is_guess) {
            let pools = self.0.pools_of(listener).into_iter();
            let pools = pools.filter(|pool| !has_dashboard_port(pool) && condition(listener, pool));
            names.extend(pools.map(|pool| pool.name.clone()));
        }
        names
    }
}

fn has_shared_host(pool: &DraftPool) -> bool {
    let mut hosts = HashSet::new();
    !pool.addresses().all(|address| hosts.insert(host_of(address)))
}

/// Whether two pools have different ports of one host. With the same port, it is the same node.
fn share_host(pool: &DraftPool, other: &DraftPool) -> bool {
    let ports: HashMap<_, _> = pool.addresses().map(|own| (host_of(own), port_of(own))).collect();
    other
        .addresses()
        .any(|address| ports.get(&host_of(address)).is_some_and(|port| *port != port_of(address)))
}

/// Removes the health check and `on_down`. Intervals and counts that suit another check would
/// shorten the wait for a starting node.
fn remove_check(pool: &mut DraftPool) {
    // A check of HAProxy has a timeout even if the source sets nothing.
    let is_tuned = matches!(pool.settings.get("health"), Some(TomlValue::Table(health))
        if health.entries().iter().any(|(key, _)| key != "timeout"));
    if is_tuned {
        let text = "the check of EMQX's API replaces the source's check, with its intervals, counts and login";
        pool.notes.explain(pool.pos, "--emqx", text);
    }
    if pool.settings.has("on_down") {
        let text = "the source closed the connections of a broker that is down; on_down is left out, because the other EMQX nodes refuse those clients for two minutes";
        pool.notes.explain(pool.pos, "--emqx", text);
    }
    pool.settings.remove("on_down");
    pool.settings.remove("health");
}

fn for_each_path(table: &mut TomlTable, visit: &mut impl FnMut(&mut String)) {
    for (key, value) in table.entries_mut() {
        let values = match value {
            TomlValue::List(items) => items.as_mut_slice(),
            value => std::slice::from_mut(value),
        };
        for value in values {
            match value {
                TomlValue::Text(path) if PATH_KEYS.contains(&key) => visit(path),
                TomlValue::Table(below) if TABLES_WITH_PATHS.contains(&key) => {
                    for_each_path(below, visit);
                }
                _ => {}
            }
        }
    }
}

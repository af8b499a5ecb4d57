//! What all formats are converted to: listeners and pools, with tidegate's settings and comments.

use crate::AddressList;
use crate::access::ConvertedAccess;
use crate::differences::{
    LEGACY_SUITES, NO_STICK_TABLE, OTHER_CERTIFICATE, OTHER_HASH, WAITS_FOR_BROKER,
};
use crate::ledger::Statement;
use crate::note::{LeftOutLines, Note, NoteLevel, Notes, SourcePos};
use crate::ports::UnconvertedPort;
use crate::protocol::MqttBrokers;
use crate::resolver::{self, DraftResolver};
use crate::sources::{FileAccess, ImportError, InputFiles};
use crate::value::{TomlTable, TomlValue};
use crate::{conflicts, dashboard, shared_names, unread};
use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Maximum number of ports in a range such as `1883-1890`.
const PORTS_MAX: u16 = 64;

/// Longest name of a listener or pool.
const NAME_CHARS_MAX: usize = 64;

/// Begins the names of a guessed listener and of its pools, so that they take none from the others.
pub(crate) const GUESS_PREFIX: &str = "maybe-";

/// A configuration of tidegate under construction.
pub(crate) struct DraftConfig<'f> {
    pub(crate) sources: InputFiles<'f>,
    /// Tables of the whole instance: `limits`, `dns`, `instance`.
    pub(crate) global: TomlTable,
    /// Comments about lines that affect the whole configuration.
    pub(crate) notes: Notes,
    pub(crate) entries: Vec<DraftEntry>,
    pub(crate) pools: Vec<DraftPool>,
    pub(crate) lists: Vec<AddressList>,
    /// The access rules of the last listener.
    pub(crate) last_access: Option<ConvertedAccess>,
    pub(crate) left_out: LeftOutLines,
    pub(crate) resolvers: Vec<DraftResolver>,
    /// The resolver that became `dns.servers`.
    pub(crate) resolver_in_use: Option<DraftResolver>,
    pub(crate) unconverted: Vec<UnconvertedPort>,
    /// What an earlier conversion of the same source has found.
    pub(crate) mqtt_brokers: MqttBrokers,
    listener_names: TakenNames,
    pool_names: TakenNames,
    /// Indices in `pools` by name.
    by_name: HashMap<String, usize>,
    /// Indices in `entries` by the address of the first listener that has it.
    by_bind: HashMap<String, usize>,
    /// Indices in `pools` by the name in the source.
    by_source: HashMap<String, Vec<usize>>,
}

/// A listener, or comments between two listeners.
pub(crate) enum DraftEntry {
    Listener(Box<DraftListener>),
    /// Comments about a part of the source that was not converted to a listener.
    Comments(Notes),
}

/// How a listener treats bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum DraftProtocol {
    #[default]
    Mqtt,
    MqttWs,
    Tcp,
    /// `tls = "passthrough"`
    Passthrough,
}

impl DraftProtocol {
    /// Whether tidegate forwards the clients' bytes without reading MQTT.
    pub(crate) const fn is_unread(self) -> bool {
        matches!(self, Self::Tcp | Self::Passthrough)
    }
}

#[derive(Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts about the source")]
pub(crate) struct DraftListener {
    pub(crate) pos: SourcePos,
    /// Where the listener comes from: `frontend mqtt`.
    pub(crate) origin: String,
    pub(crate) name: String,
    pub(crate) bind: String,
    pub(crate) protocol: DraftProtocol,
    /// Empty only if the listener is closed.
    pub(crate) pool: String,
    /// Pools for some of the clients: `client_id`, `username`, `cn`, `sni`, `address` or
    /// `percent`, all of which have to hold, and `pool`.
    pub(crate) rules: Vec<TomlTable>,
    pub(crate) settings: TomlTable,
    /// The stick tables or zones in which the source counts for this listener's limits.
    pub(crate) counters: Vec<String>,
    /// The line and the word that turn session tickets off.
    pub(crate) tickets_off: Option<(SourcePos, &'static str)>,
    /// Of the servers of NGINX on this port, it gets the clients without a known server name.
    pub(crate) is_default_server: bool,
    /// The source has read HTTP on this port, and tidegate only forwards it.
    pub(crate) is_dashboard: bool,
    /// It may be for a web application, so it is commented out and must not affect the others.
    pub(crate) is_guess: bool,
    /// The access rules refuse all clients but those on loopback.
    pub(crate) serves_only_loopback: bool,
    pub(crate) notes: Notes,
}

impl DraftListener {
    /// The pools of its rules, and its own.
    pub(crate) fn pool_names(&self) -> Vec<&str> {
        let of_rules = self.rules.iter().filter_map(|rule| rule.get("pool")?.text());
        of_rules.chain([&*self.pool]).collect()
    }

    /// The rules as `routes`, if they are for passthrough and have only whole server names.
    /// Wildcards in `routes` match just one label.
    pub(crate) fn routes(&self) -> Option<TomlTable> {
        let is_label = |label: &str| {
            !label.is_empty()
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        };
        let (mut routes, mut known) = (TomlTable::default(), HashSet::new());
        for rule in &self.rules {
            let names = match rule.get("sni").filter(|_| rule.entries().len() == 2)? {
                TomlValue::List(names) => names.as_slice(),
                name => std::slice::from_ref(name),
            };
            for name in names {
                let name = name.text()?.to_ascii_lowercase();
                if !name.split('.').all(is_label) || name == "default" {
                    return None;
                }
                if known.insert(name.clone()) {
                    routes.add(name, rule.get("pool")?.clone());
                }
            }
        }
        (self.protocol == DraftProtocol::Passthrough && !routes.is_empty()).then_some(routes)
    }

    /// Accepts PROXY headers from all addresses, as the source does.
    pub(crate) fn accept_proxy(&mut self, keyword: &str) {
        self.settings.set("accept_proxy.from", vec!["0.0.0.0/0", "::/0"]);
        let text = "as before, whoever connects can claim any address; write only the balancers in front into accept_proxy.from";
        self.notes.todo(self.pos, keyword, text);
    }
}

#[derive(Clone, Default)]
pub(crate) struct DraftPool {
    pub(crate) pos: SourcePos,
    pub(crate) origin: String,
    pub(crate) name: String,
    pub(crate) endpoints: Vec<DraftEndpoint>,
    /// URLs for `discover`.
    pub(crate) names: Vec<String>,
    /// Whether the source asks its own name servers, and not the system, for any of the `names`.
    pub(crate) names_use_resolver: bool,
    /// Name servers of this pool alone.
    pub(crate) resolver: Option<DraftResolver>,
    /// The pool to use while this one has no broker.
    pub(crate) fallback: Option<String>,
    /// Only guessed listeners use it, and its health checks would go to a web application.
    pub(crate) is_commented_out: bool,
    pub(crate) settings: TomlTable,
    pub(crate) notes: Notes,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DraftEndpoint {
    pub(crate) address: String,
    pub(crate) weight: Option<u64>,
    pub(crate) max_connections: Option<u64>,
    pub(crate) is_backup: bool,
    /// The URL for `discover`, if the address is a name of several brokers.
    pub(crate) url: Option<String>,
    /// The source asks its own name servers for the address, and not the system.
    pub(crate) uses_resolver: bool,
}

impl DraftEndpoint {
    /// A string if only the address is set, otherwise a table.
    pub(crate) fn value(&self) -> TomlValue {
        let mut table = TomlTable::default();
        table.set("address", self.address.as_str());
        table.set_some("weight", self.weight);
        table.set_some("max_connections", self.max_connections);
        if self.is_backup {
            table.set("backup", true);
        }
        if table.entries().len() == 1 { self.address.as_str().into() } else { table.into() }
    }
}

/// The port of an address or URL, if it is a number.
pub(crate) fn port_of(address: &str) -> Option<u16> {
    address.rsplit_once(':')?.1.parse().ok()
}

/// The host of an address or URL, in one spelling: an IP address without brackets, or a name in
/// lower case without a dot at its end.
pub(crate) fn host_of(text: &str) -> String {
    let address = text.rsplit('/').next().unwrap_or_default();
    let has_port = !address.ends_with(']') && address.parse::<IpAddr>().is_err();
    let host = address.rsplit_once(':').filter(|_| has_port).map_or(address, |(host, _)| host);
    let host = host.trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
    match host.parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().to_string(),
        Err(_) if host == "localhost" => Ipv4Addr::LOCALHOST.to_string(),
        Err(_) => host,
    }
}

/// Whether a host is the wildcard address of IPv6, in any spelling: `::`, `[::0]`.
pub(crate) fn is_ipv6_wildcard(host: &str) -> bool {
    host.trim_matches(['[', ']']).parse() == Ok(Ipv6Addr::UNSPECIFIED)
}

/// Why tidegate cannot listen on an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ListenError {
    #[error("UDP and QUIC are not supported")]
    Udp,
    #[error("not an IP address; tidegate only listens on TCP")]
    NotIp,
    #[error("a Unix socket; tidegate only listens on TCP")]
    UnixSocket,
    #[error("has no port")]
    NoPort,
    #[error("not a port")]
    BadPort,
    #[error("not a range of ports")]
    BadRange,
    #[error("too many ports; write a listener for each that you need")]
    TooManyPorts,
}

/// The addresses of these hosts with each port of a range.
pub(crate) fn each_port(
    hosts: &[&str],
    (first, last): (u16, u16),
) -> Result<Vec<String>, ListenError> {
    if last.saturating_sub(first) >= PORTS_MAX {
        return Err(ListenError::TooManyPorts);
    }
    let ports = first..=last;
    Ok(ports.flat_map(|port| hosts.iter().map(move |host| format!("{host}:{port}"))).collect())
}

impl DraftPool {
    /// The addresses of its endpoints, and the URLs for `discover`.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = &str> {
        let endpoints = self.endpoints.iter().map(|endpoint| &endpoint.address);
        endpoints.chain(&self.names).map(String::as_str)
    }

    pub(crate) fn ports(&self) -> Vec<u16> {
        self.addresses().filter_map(port_of).collect()
    }

    /// Moves DNS names that stand for several brokers to `discover`. That key cannot be combined
    /// with fixed endpoints or with settings for single ones, so such a pool gets a TODO instead.
    pub(crate) fn separate_names(&mut self, keyword: &str) {
        let is_plain = |endpoint: &DraftEndpoint| {
            let url = endpoint.url.clone().filter(|_| !endpoint.is_backup)?;
            endpoint.weight.or(endpoint.max_connections).is_none().then_some(url)
        };
        if let Some(names) = self.endpoints.iter().map(is_plain).collect() {
            self.names = names;
            self.names_use_resolver = self.endpoints.iter().any(|endpoint| endpoint.uses_resolver);
            self.endpoints.clear();
        } else if self.endpoints.iter().any(|endpoint| endpoint.url.is_some()) {
            let text = "discover cannot be combined with fixed brokers or with settings for some names: host names are endpoints now, and SRV names are left out";
            self.notes.todo(self.pos, keyword, text);
            let is_service = |url: &String| url.starts_with("dns+srv");
            self.endpoints.retain(|endpoint| !endpoint.url.as_ref().is_some_and(is_service));
        }
    }

    /// Whether there may be several brokers to choose from. One name can stand for many.
    pub(crate) fn has_choice(&self) -> bool {
        self.endpoints.len() > 1 || !self.names.is_empty()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.endpoints.is_empty() && self.names.is_empty()
    }

    /// Keeps each client on its broker whatever the load, as stick tables and plain hashes do.
    /// `key` is a value of `affinity`.
    pub(crate) fn set_strict_affinity(&mut self, key: &str, line: &Statement, difference: &str) {
        self.settings.set("affinity", key);
        self.settings.set("affinity_strict", true);
        self.notes.explain(line.pos, line.keyword(), difference);
        self.notes.explain(line.pos, line.keyword(), WAITS_FOR_BROKER);
    }

    fn remove_affinity(&mut self) {
        self.settings.remove("affinity");
        self.settings.remove("affinity_strict");
        self.notes.split_off(|note, _| {
            [NO_STICK_TABLE, OTHER_HASH, WAITS_FOR_BROKER].contains(&&*note.text)
        });
    }

    /// Whether the pool's brokers are chosen by what clients send.
    pub(crate) fn needs_connect(&self) -> bool {
        let by = ["client-id", "username"].map(TomlValue::from);
        self.settings.get("affinity").is_some_and(|value| by.contains(value))
    }

    fn is_like(&self, other: &Self) -> bool {
        self.endpoints == other.endpoints
            && self.names == other.names
            && self.settings == other.settings
            && self.fallback == other.fallback
    }
}

impl<'f> DraftConfig<'f> {
    pub(crate) fn new(files: &'f dyn FileAccess) -> Self {
        Self {
            sources: InputFiles::new(files),
            global: TomlTable::default(),
            notes: Notes::default(),
            entries: Vec::new(),
            pools: Vec::new(),
            lists: Vec::new(),
            last_access: None,
            left_out: LeftOutLines::default(),
            resolvers: Vec::new(),
            resolver_in_use: None,
            mqtt_brokers: MqttBrokers::default(),
            listener_names: TakenNames::new(),
            pool_names: TakenNames::new(),
            by_name: HashMap::new(),
            by_bind: HashMap::new(),
            unconverted: Vec::new(),
            by_source: HashMap::new(),
        }
    }

    /// Adds comments between the listeners.
    pub(crate) fn add_comments(&mut self, notes: Notes) {
        self.entries.push(DraftEntry::Comments(notes));
    }

    /// Adds a comment between the listeners that explains why a part of the source was not
    /// converted.
    pub(crate) fn explain(&mut self, pos: SourcePos, what: &str, text: &str) {
        let mut notes = Notes::default();
        notes.explain(pos, what, text);
        self.add_comments(notes);
    }

    /// Counts the values in a listener's rules and its brokers towards the limit of words. Each
    /// port gets a copy of them, so this fails at once if `ports_left` more copies would not fit.
    pub(crate) fn count_copies(
        &self,
        listener: &DraftListener,
        ports_left: usize,
    ) -> Result<(), ImportError> {
        let values = listener.rules.iter().flat_map(TomlTable::entries);
        let values = values.map(|(_, value)| match value {
            TomlValue::List(values) => values.len(),
            _ => 1,
        });
        let names: HashSet<_> = listener.pool_names().into_iter().collect();
        let pools = names.into_iter().filter_map(|name| self.pool(name));
        let brokers = pools.map(|pool| pool.endpoints.len());
        self.sources.count_for_port(listener.pos.file, values.chain(brokers).sum(), ports_left)
    }

    /// Adds a listener under a free name, or merges it into an equal one with the same address.
    /// What closes one of its pools closes it.
    pub(crate) fn add_listener(&mut self, mut listener: DraftListener) {
        let mut closers = Notes::default();
        for pool in self.pools_of(&listener) {
            closers.extend(pool.notes.closers());
        }
        listener.notes.extend(closers);
        let index = *self.by_bind.entry(listener.bind.clone()).or_insert(self.entries.len());
        if let Some(DraftEntry::Listener(first)) = self.entries.get_mut(index)
            && conflicts::merge(first, &listener)
        {
            return;
        }
        listener.name = free_name(&listener.name, &mut self.listener_names);
        self.entries.push(DraftEntry::Listener(Box::new(listener)));
    }

    pub(crate) fn listeners(&self) -> impl Iterator<Item = &DraftListener> {
        self.entries.iter().filter_map(|entry| match entry {
            DraftEntry::Listener(listener) => Some(&**listener),
            DraftEntry::Comments(_) => None,
        })
    }

    pub(crate) fn listeners_mut(&mut self) -> impl Iterator<Item = &mut DraftListener> {
        self.entries.iter_mut().filter_map(|entry| match entry {
            DraftEntry::Listener(listener) => Some(&mut **listener),
            DraftEntry::Comments(_) => None,
        })
    }

    /// The pools that a listener's clients can reach.
    pub(crate) fn pools_of(&self, listener: &DraftListener) -> Vec<&DraftPool> {
        let own = listener.pool_names().into_iter().filter_map(|name| self.pool(name));
        let with_fallback = own
            .flat_map(|pool| [Some(pool), pool.fallback.as_ref().and_then(|name| self.pool(name))]);
        with_fallback.flatten().collect()
    }

    /// Adds a pool, or finds the one that was made of the same source with the same settings.
    /// Returns its name.
    pub(crate) fn add_pool(&mut self, source: &str, mut pool: DraftPool) -> String {
        let known = self.by_source.entry(source.to_owned()).or_default();
        let is_same =
            |index: &&usize| self.pools.get(**index).is_some_and(|known| known.is_like(&pool));
        let same = known.iter().find(is_same).copied();
        if let Some(same) = same.and_then(|index| self.pools.get_mut(index)) {
            same.notes.extend(pool.notes);
            return same.name.clone();
        }
        pool.name = free_name(&pool.name, &mut self.pool_names);
        known.push(self.pools.len());
        let name = pool.name.clone();
        self.by_name.insert(name.clone(), self.pools.len());
        self.pools.push(pool);
        name
    }

    /// Whether something of the source with this name became a pool.
    pub(crate) fn has_pool_of(&self, source: &str) -> bool {
        self.by_source.contains_key(source)
    }

    pub(crate) fn all_notes(&mut self) -> impl Iterator<Item = &mut Notes> {
        let entries = self.entries.iter_mut().map(|entry| match entry {
            DraftEntry::Listener(listener) => &mut listener.notes,
            DraftEntry::Comments(notes) => notes,
        });
        entries.chain(self.pools.iter_mut().map(|pool| &mut pool.notes))
    }

    /// Moves comments that several tables share to the top, and resolves conflicts between tables.
    pub(crate) fn finish(&mut self) {
        conflicts::report(self);
        dashboard::report(self);
        conflicts::tickets(self);
        self.drop_unusable_affinity();
        unread::report(self);
        shared_names::report(self);
        self.drop_unused_pools();
        self.comment_out_guessed_pools();
        conflicts::limits(self);
        resolver::apply(self);
        let mut counts = HashMap::new();
        for notes in self.all_notes() {
            for text in notes.explanations() {
                *counts.entry(text.to_owned()).or_insert(0) += 1;
            }
        }
        let mut common = Notes::default();
        for notes in self.all_notes() {
            let is_common = |note: &Note, _| {
                // These TODOs ask one question about the devices, however many ports they use.
                [LEGACY_SUITES, OTHER_CERTIFICATE].contains(&&*note.text)
                    || (note.level == NoteLevel::Explains && counts.get(&note.text) > Some(&1))
            };
            common.extend(notes.split_off(is_common));
        }
        self.notes.extend(common);
    }

    /// Leaves out the pools of listeners that could not be converted.
    fn drop_unused_pools(&mut self) {
        let used = self.listeners().flat_map(|listener| self.pools_of(listener));
        let used: HashSet<_> = used.map(|pool| pool.name.clone()).collect();
        let pools = std::mem::take(&mut self.pools).into_iter();
        let (kept, unused): (Vec<_>, Vec<_>) = pools.partition(|pool| used.contains(&pool.name));
        self.pools = kept;
        for pool in &mut self.pools {
            // Comments that close a listener are printed with that listener, and not again with its
            // pool.
            pool.notes.split_off(|note, _| note.level == NoteLevel::Closes);
        }
        self.by_name = self.pools.iter().map(|pool| pool.name.clone()).zip(0..).collect();
        for DraftPool { pos, origin, mut notes, .. } in unused {
            notes.explain(pos, &origin, "no listener above uses it, so it is left out");
            self.add_comments(notes);
        }
    }

    /// Whether any listener is not commented out.
    pub(crate) fn has_open_listener(&self) -> bool {
        self.listeners().any(|listener| !listener.notes.closes())
    }

    /// Comments out the pools of guessed listeners, if the result can run without those listeners.
    fn comment_out_guessed_pools(&mut self) {
        if !self.has_open_listener() {
            return;
        }
        let certain = self.listeners().filter(|listener| !listener.is_guess);
        let needed = certain.flat_map(|listener| self.pools_of(listener));
        let needed: HashSet<_> = needed.map(|pool| pool.name.clone()).collect();
        for pool in &mut self.pools {
            pool.is_commented_out = !needed.contains(&pool.name);
        }
    }

    /// Affinity by a field of the CONNECT only works where it is read.
    fn drop_unusable_affinity(&mut self) {
        for entry in &mut self.entries {
            let DraftEntry::Listener(listener) = entry else { continue };
            if !listener.protocol.is_unread() {
                continue;
            }
            let names = listener.pool_names().into_iter();
            let indices: Vec<_> = names.filter_map(|name| self.by_name.get(name)).collect();
            for index in indices {
                if let Some(pool) = self.pools.get_mut(*index).filter(|pool| pool.needs_connect()) {
                    pool.remove_affinity();
                    let text = "affinity needs the CONNECT, which is not read on this listener: any broker may get a client";
                    listener.notes.todo(listener.pos, &listener.origin, text);
                }
            }
        }
    }

    pub(crate) fn pool(&self, name: &str) -> Option<&DraftPool> {
        self.by_name.get(name).and_then(|index| self.pools.get(*index))
    }
}

/// Each name with the next number to try for another of its kind.
type TakenNames = HashMap<String, u64>;

/// A valid name that is not taken yet: other characters become hyphens, and a number is added.
fn free_name(wanted: &str, taken: &mut TakenNames) -> String {
    let good = |c: char| if c.is_ascii_alphanumeric() || "._-".contains(c) { c } else { '-' };
    let mut name: String = wanted.chars().map(good).take(NAME_CHARS_MAX).collect();
    if name.is_empty() {
        name.push_str("unnamed");
    }
    let mut number = taken.get(&name).copied().unwrap_or(2);
    let mut free = name.clone();
    while taken.contains_key(&free) {
        let ending = format!("-{number}");
        let kept = name.len().min(NAME_CHARS_MAX - ending.len());
        free = format!("{}{ending}", name.get(..kept).unwrap_or_default());
        number += 1;
    }
    taken.extend([(free.clone(), 2), (name, number)]);
    free
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_valid_and_unique() {
        let mut taken = TakenNames::new();
        let long = "a".repeat(70);
        for (wanted, expected) in [
            ("mqtt", "mqtt".to_owned()),
            ("mqtt", "mqtt-2".to_owned()),
            ("mqtt", "mqtt-3".to_owned()),
            ("mq:tt über", "mq-tt--ber".to_owned()),
            ("", "unnamed".to_owned()),
            (&long, "a".repeat(64)),
            (&long, format!("{}-2", "a".repeat(62))),
        ] {
            assert_eq!(free_name(wanted, &mut taken), expected);
        }
    }
}

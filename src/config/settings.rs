//! The whole configuration after validation: the modules' own settings side by side.

use super::error::ConfigError;
use super::secrecy::without_queries;
use hickory_proto::rr::Name;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tidegate_brokers::discovery;
use tidegate_brokers::health;
use tidegate_brokers::pool;
use tidegate_gossip as cluster;
use tidegate_relay::listener;
pub use tidegate_relay::relay::AccessLog;
use tidegate_runtime::log::LogFormat;
use tidegate_runtime::secret::Secret;
use tidegate_tier::admission::violations::Settings as ViolationSettings;
use tidegate_tls::{self as tls, TicketKeys};
use tidegate_wire::dns::ZoneRecord;

/// A valid configuration.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// `[bans]`; `None`: only operators ban.
    pub bans: Option<BanSettings>,
    /// `[instance]`
    pub instance: InstanceSettings,
    /// `[admin]`
    pub admin: AdminSettings,
    /// `[log]`
    pub log: LogSettings,
    /// `[limits]`
    pub limits: listener::LimitSettings,
    /// `[drain]`
    pub drain: DrainSettings,
    /// `[goodbye]`
    pub goodbye: tidegate_relay::goodbye::Settings,
    /// `[dns]`
    pub dns: discovery::DnsSettings,
    /// `[cluster]`; `None`: a standalone instance.
    pub cluster: Option<cluster::Settings>,
    /// `[name_server]`; `None`: this instance answers no queries, and is in no answer.
    pub name_server: Option<NameServerSettings>,
    /// `[acme]`; `None`: all certificates come from files.
    pub acme: Option<AcmeSettings>,
    /// `[tls]`
    pub tls: TlsSettings,
    /// `[[listeners]]`, at least one.
    pub listeners: Vec<listener::Settings>,
    /// `[pools]`, sorted by name, at least one.
    pub pools: Vec<PoolConfig>,
    /// The pools that rules reserve for tenants.
    pub reserved_pools: ReservedPools,
    /// Errors that keep only some clients out. They fail `check`, a reload and an upgrade, after
    /// which the running instance goes on. A cold start has no such instance, and serves the other
    /// clients. Empty unless the file was read by [`super::load_for_start`].
    pub lockouts: Vec<ConfigError>,
    /// The effective values of all other tables, as the API shows it: see
    /// [`Config::redacted_json`].
    pub shown: Value,
}

impl Config {
    /// Every effective value in the words and units of the configuration file; secrets as
    /// `[redacted]`, and `null` where nothing is set.
    pub fn redacted_json(&self) -> Value {
        let mut shown = self.shown.clone();
        let pools = self.pools.iter();
        shown["pools"] = pools.map(|pool| (pool.pool.name.as_str(), pool.shown.clone())).collect();
        without_queries(shown)
    }

    /// Whether clients or brokers use TLS with this instance.
    pub fn uses_tls(&self) -> bool {
        self.listeners.iter().any(|listener| listener.tls.is_some())
            || self.pools.iter().any(|pool| pool.tls.is_some())
    }

    /// A pool, its fallback, the fallback of that, and so on.
    pub fn with_fallbacks<'a>(&'a self, pool: &'a str) -> impl Iterator<Item = &'a str> {
        let next = |name: &&'a str| {
            let pool = self.pools.iter().find(|pool| pool.pool.name == **name)?;
            pool.pool.fallback.as_ref().map(|fallback| fallback.pool.as_str())
        };
        std::iter::successors(Some(pool), next)
    }
}

/// The CAs whose clients may use a pool, by the pool's name. Other pools are open to all clients.
pub(super) type ReservedPools = BTreeMap<String, BTreeSet<TenantCa>>;

/// The `client_ca` of a tenant's certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TenantCa {
    /// The name of the listener that has the certificate.
    pub listener: String,
    /// The file of the CAs.
    pub file: PathBuf,
}

/// `[instance]`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstanceSettings {
    /// `name`, default the host name.
    pub name: String,
    /// `zone`, default the one that has an address of this host.
    pub zone: Option<String>,
    /// `workers`: data path threads, 0 (default) = one per core.
    pub workers: usize,
    /// `state_dir`: where operators' orders outlive a restart; default systemd's folder of the
    /// service, or the configuration's.
    pub state_dir: Option<PathBuf>,
    /// `watch_files`: reload the configuration file when it has changed, default false.
    pub watch_files: bool,
    /// `sandbox`: have the kernel take away what an instance does not need, default false.
    pub sandbox: bool,
    /// `handover`: a Unix socket by which a new process takes over from the one that runs; default
    /// none, or in systemd's `RUNTIME_DIRECTORY`.
    pub handover: Option<PathBuf>,
    /// `handover_drain`: time over which the instance closes the clients of an old process, 0s to
    /// 7d, default 0s = they end by themselves.
    pub handover_drain: Duration,
}

/// `[admin]`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdminSettings {
    /// `bind`, default 127.0.0.1:9090.
    pub bind: SocketAddr,
    /// `token_file`: bearer token for everything but `/`, `/healthz` and `/readyz`; required when
    /// `bind` is not loopback.
    pub token: Option<AdminToken>,
    /// `write_token_file`: token for requests that change something; it also allows reading.
    /// Without it, `token` allows both.
    pub write_token: Option<AdminToken>,
    /// `tls`; `None`: plain HTTP.
    pub tls: Option<AdminTls>,
}

/// `admin.tls`, with what its files hold. Clones share the certificate, and see its renewals.
#[derive(Clone, Debug)]
pub struct AdminTls {
    /// The files.
    pub settings: Arc<tls::ServerSettings>,
    /// The certificate in use.
    pub store: Arc<tls::Store>,
}

impl PartialEq for AdminTls {
    fn eq(&self, other: &Self) -> bool {
        self.settings == other.settings
    }
}

impl Eq for AdminTls {}

impl AdminSettings {
    /// How a URL of the API begins.
    pub const fn scheme(&self) -> &'static str {
        if self.tls.is_some() { "https://" } else { "http://" }
    }

    /// These settings, with the tokens `in_force` where the same file has none now. That file may
    /// be in the middle of its replacement, and the watch on it withdraws the token otherwise.
    pub(crate) fn keeping_tokens(mut self, in_force: &Self) -> Self {
        for (new, old) in
            [(&mut self.token, &in_force.token), (&mut self.write_token, &in_force.write_token)]
        {
            if let (Some(new), Some(old)) = (new, old)
                && new.is_withdrawn()
                && new.file == old.file
            {
                new.secret = old.secret.clone();
            }
        }
        self
    }
}

/// A token of the admin API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdminToken {
    /// The token's file, which is read again when it changes.
    pub file: PathBuf,
    /// The file was a pipe or a device when it was read, so it cannot be read again.
    pub is_stream: bool,
    /// The token. It is empty while it is withdrawn.
    pub secret: Secret,
}

impl AdminToken {
    /// Whether the token matches nothing, because its file has no usable one.
    pub fn is_withdrawn(&self) -> bool {
        self.secret.expose().is_empty()
    }
}

impl Default for AdminSettings {
    fn default() -> Self {
        Self {
            bind: SocketAddr::from(([127, 0, 0, 1], 9090)),
            token: None,
            write_token: None,
            tls: None,
        }
    }
}

/// `[log]`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSettings {
    /// `level`: a tracing filter, default "info".
    pub level: String,
    /// `format`: "text" (default) or "json".
    pub format: LogFormat,
    /// `access`: one line per connection: "all" (default), "errors" (those that did not end in
    /// order), "off".
    pub access: AccessLog,
}

/// `[tls]`: what all listeners share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// `tickets`: where a client resumes its TLS session: `shared-tls13` (default), `shared`, `local` or `off`.
    pub tickets: TicketMode,
}

/// `tls.tickets`
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum TicketMode {
    /// Like `shared` with TLS 1.3, and like `local` with TLS 1.2.
    SharedTls13,
    /// On every instance of the tier, by keys that each derives from `cluster.keys_file`. Without a
    /// cluster the same as `local`.
    Shared,
    /// On this instance, and on the process that takes over from it.
    Local,
    /// Nowhere.
    Off,
}

impl TlsSettings {
    /// The source of the ticket keys.
    pub(super) fn ticket_keys(&self, cluster: Option<&cluster::Settings>) -> TicketKeys {
        match (self.tickets, cluster) {
            (TicketMode::Shared, Some(cluster)) => TicketKeys::Shared(cluster.keys.clone()),
            (TicketMode::SharedTls13, Some(cluster)) => {
                TicketKeys::SharedTls13(cluster.keys.clone())
            }
            (TicketMode::Shared | TicketMode::SharedTls13, None) | (TicketMode::Local, _) => {
                TicketKeys::Local
            }
            (TicketMode::Off, _) => TicketKeys::Off,
        }
    }
}

/// `[acme]`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcmeSettings {
    /// `directory`, `names` and `key_type`.
    pub subject: tls::AcmeSubject,
    /// `ca_file`: verifies the CA's own server; default the CAs of the system.
    pub ca_file: Option<PathBuf>,
    /// `bind`, default [`Self::DEFAULT_BIND`].
    pub bind: Vec<SocketAddr>,
}

impl AcmeSettings {
    /// The CA only connects to port 80 (RFC 8555 §8.3).
    pub const DEFAULT_BIND: [SocketAddr; 2] = [
        SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 80),
        SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), 80),
    ];
}

/// `[name_server]`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameServerSettings {
    /// `zone`: absolute, in lower case.
    pub zone: Name,
    /// `bind`, default port 53 of `addresses`.
    pub bind: Vec<SocketAddr>,
    /// `addresses`: by which clients reach this instance.
    pub addresses: Vec<IpAddr>,
    /// `name_servers`: as delegated in the parent zone.
    pub name_servers: Vec<Name>,
    /// `ttl`: whole seconds, 1s to 1h, default 10s.
    pub ttl: Duration,
    /// `records`
    pub records: Vec<ZoneRecord>,
    /// `replies_per_second`: complete ones by UDP to one network, default 1000; 0 = no limit.
    pub replies_per_second: u32,
}

impl NameServerSettings {
    /// How long an answer may be in use. Resolvers count whole seconds, which adds up to one.
    pub fn cache_time(&self) -> Duration {
        self.ttl + Duration::from_secs(1)
    }
}

/// `[drain]`: what SIGTERM does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DrainSettings {
    /// `delay`: readiness returns 503 for this long before listeners close, 0s to 10m, default 2s.
    /// With a name server, at least its [`NameServerSettings::cache_time`].
    pub delay: Duration,
    /// `grace`: relays may end by themselves for this long after that, 0s to 1d, default 5s.
    pub grace: Duration,
    /// `rate`: connections closed per second after that, 1 to 1000000, default 500.
    pub rate: u32,
    /// `timeout`: from the signal to the exit, whatever is left, 1s to 1d, default 60s.
    pub timeout: Duration,
}

impl Default for DrainSettings {
    fn default() -> Self {
        Self {
            delay: Duration::from_secs(2),
            grace: Duration::from_secs(5),
            rate: 500,
            timeout: Duration::from_secs(60),
        }
    }
}

/// `[pools.NAME]`
#[derive(Clone, Debug, PartialEq)]
pub struct PoolConfig {
    /// Policy, limits, time-outs.
    pub pool: pool::Settings,
    /// `discover` or `endpoints`.
    pub source: discovery::Source,
    /// `health`
    pub health: health::Settings,
    /// `tls`: towards the brokers, with what its files hold.
    pub tls: Option<tls::OutboundTls>,
    /// `load`: the load that brokers report.
    pub load: Option<health::LoadSettings>,
    /// `load.tls`: for requests by https; `None` uses `tls`.
    pub load_tls: Option<tls::OutboundTls>,
    /// The effective values for [`Config::redacted_json`], still with the queries of URLs.
    pub shown: Value,
}

/// `[bans]`: limits for automatic bans.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BanSettings {
    /// What leads to a ban.
    pub violations: ViolationSettings,
    /// `shadow`: bans are only logged.
    pub shadow: bool,
}

//! The configuration of a listener.

use super::access::access_list::ListFiles;
use crate::relay;
use std::net::SocketAddr;
use tidegate_tier::admission::Prefixes;
use tidegate_tier::rules::Rule;
use tidegate_tls as tls;

/// `[[listeners]]`
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// `name`, unique.
    pub name: String,
    /// `bind`: IPv4 or IPv6 address and port. `[::]` accepts IPv6 only, so it can be used beside
    /// `0.0.0.0`.
    pub bind: SocketAddr,
    /// `protocol`
    pub protocol: ListenerProtocol,
    /// `pool`: a key of `[pools]`.
    pub pool: String,
    /// `tls`
    pub tls: Option<tls::ServerSettings>,
    /// `tls = "passthrough"`, `routes`: pools by server name, for TLS that is passed through; all
    /// others go to `pool`.
    pub routes: Option<Vec<(String, String)>>,
    /// `rules`: other pools for some of the clients.
    pub rules: Vec<Rule>,
    /// `backlog`: connections that wait for accept, 1 to 65535, default 4096 (the kernel caps it
    /// at somaxconn).
    pub backlog: u32,
    /// `max_connections`: of this listener on this instance, default none.
    pub max_connections: Option<u32>,
    /// `max_connections_per_address`: of one client address on this listener and instance, default
    /// none.
    pub max_connections_per_address: Option<u32>,
    /// `source`
    pub source: SourceLimits,
    /// `allow_file`, `deny_file`, `only_file`
    pub lists: ListFiles,
    /// Timeouts and limits of its connections.
    pub relay: relay::Settings,
}

impl Settings {
    /// Whether the listener serves the certificate of `[acme]`, which it may have to wait for.
    pub fn has_acme(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.acme.is_some())
    }

    /// All pools that the listener's clients may go to, without their fallbacks. Some may be there
    /// twice.
    pub fn pools(&self) -> impl Iterator<Item = &str> {
        let routes = self.routes.iter().flatten().map(|(_, pool)| pool);
        let rules = self.rules.iter().map(|rule| &rule.pool);
        let pools = std::iter::once(&self.pool).chain(routes).chain(rules).map(String::as_str);
        pools.chain(self.legacy_pool())
    }

    /// Whether `tls.client_auth` is "optional". Such a listener reserves no pool for tenants, and
    /// is bound by no reservation.
    pub fn is_client_auth_optional(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.clients.auth == tidegate_tls::ClientAuth::Optional)
    }

    /// `tls.legacy_pool`
    pub fn legacy_pool(&self) -> Option<&str> {
        self.tls.as_ref()?.legacy_pool.as_deref()
    }

    /// Whether the listener has a rule with this label in metrics, for this pool.
    pub fn has_rule(&self, label: &str, pool: &str) -> bool {
        self.rules.iter().any(|rule| rule.pool == pool && rule.label() == label)
            || label == relay::LEGACY_RULE && self.legacy_pool() == Some(pool)
    }
}

#[cfg(test)]
impl Settings {
    /// Plain MQTT on this address for the pool `emqx`.
    pub(crate) fn on(bind: SocketAddr) -> Self {
        Self {
            name: "mqtt".into(),
            bind,
            protocol: ListenerProtocol::Mqtt,
            pool: "emqx".into(),
            tls: None,
            routes: None,
            rules: Vec::new(),
            backlog: 128,
            max_connections: None,
            max_connections_per_address: None,
            source: SourceLimits::default(),
            lists: ListFiles::default(),
            relay: relay::Settings::default(),
        }
    }
}

/// `listeners.source`: limits per source of clients, over the whole tier.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SourceLimits {
    /// `connects_per_second`, `concurrent`: per address or prefix.
    pub address: Allowance,
    /// `prefix_v4`, `prefix_v6`: length of the prefix that counts as one source, default 32 and
    /// 64.
    pub prefixes: Prefixes,
    /// `client_id_connects_per_second`
    pub client_id: Allowance,
    /// `username_connects_per_second`, `username_concurrent`
    pub username: Allowance,
    /// `shadow`: no client is refused. Those that would be are counted and logged.
    pub shadow: bool,
}

impl SourceLimits {
    /// Whether anything is limited.
    pub fn is_limited(&self) -> bool {
        let all = [self.address, self.client_id, self.username];
        all.iter().any(Allowance::is_limited)
    }
}

impl Default for SourceLimits {
    fn default() -> Self {
        Self {
            address: Allowance::default(),
            prefixes: Prefixes { v4: 32, v6: 64 },
            client_id: Allowance::default(),
            username: Allowance::default(),
            shadow: false,
        }
    }
}

/// The limits of one source.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Allowance {
    /// New connections, 0.001 to 1000000, default unlimited.
    pub connects_per_second: Option<f64>,
    /// Concurrent connections, 1 to 100000000, default unlimited.
    pub concurrent: Option<u32>,
}

impl Allowance {
    /// Whether there is a limit.
    pub const fn is_limited(&self) -> bool {
        self.connects_per_second.is_some() || self.concurrent.is_some()
    }
}

/// `listeners.protocol`
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ListenerProtocol {
    /// MQTT. The CONNECT is read before a broker is picked.
    Mqtt,
    /// MQTT in WebSocket frames.
    MqttWs,
    /// Any protocol: bytes are forwarded without parsing.
    Tcp,
}

/// `[limits]`, for the whole instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LimitSettings {
    /// `max_connections`: 0 (default) is what the file descriptor limit allows: (nofile - 256) /
    /// 2.
    pub max_connections: u32,
    /// `handshakes_max`: most TLS handshakes in a row before messages are forwarded, 1 to 16,
    /// default 1.
    pub handshakes_max: u32,
    /// `buffers_max`: bytes buffered for peers that do not read them, over all connections, 64 KiB
    /// to 64 GiB. By default, only `memory` bounds them.
    pub buffers_max: Option<usize>,
    /// `memory`: above it no new clients are accepted, default 80 %.
    pub memory: MemoryMax,
}

/// `limits.memory`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryMax {
    /// No limit.
    Any,
    /// Percentage of the cgroup's limit, or of the host's memory if there is none; 1 to 100.
    Percent(u8),
    /// At least 1 MiB.
    Bytes(u64),
}

impl LimitSettings {
    /// The largest `handshakes_max`. More handshakes in a row would only delay messages, without
    /// more handshakes per second.
    pub const HANDSHAKES_MAX: u32 = 16;
}

impl Default for LimitSettings {
    fn default() -> Self {
        Self {
            max_connections: 0,
            handshakes_max: 1,
            buffers_max: None,
            memory: MemoryMax::Percent(80),
        }
    }
}

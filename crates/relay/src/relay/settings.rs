//! The settings of a listener for its connections.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tidegate_wire::mqtt::inspection::PacketLimits;
use tidegate_wire::mqtt::{DenyRules, Rewrite};
use tidegate_wire::network::Network;
use tidegate_wire::tls::key_usage::KEY_BYTES_MAX;
use tidegate_wire::websocket::UpgradeRules;

/// `log.access`: which connections are logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessLog {
    /// Every connection when it ends.
    All,
    /// Every connection when it ends, and also when it is joined to a broker.
    Joins,
    /// Connections that ended with an error.
    Errors,
    /// None.
    Off,
}

/// `listeners.idle`
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum IdleRule {
    /// TCP keepalive probes both sides, and the connection is closed only if one does not answer.
    Probe,
    /// The connection is closed.
    Strict,
}

/// `listeners.without_broker`: what an MQTT client gets if no broker has answered it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WithoutBroker {
    /// The end of the connection, as behind a plain proxy.
    Close,
    /// "Server unavailable", unless the brokers have read its CONNECT and closed.
    Connack,
}

/// `listeners.mqtt`
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MqttRules {
    /// `deny`. Its lists may be long, so copies of these settings share them.
    pub deny: Arc<DenyRules>,
    /// `rewrite`
    pub rewrite: Rewrite,
    /// `limits`: for the packets after the CONNECT; `None`: packets are not inspected.
    pub limits: Option<Arc<PacketLimits>>,
}

impl MqttRules {
    /// Whether any client is denied, changed or limited.
    pub fn has_any(&self) -> bool {
        let none = DenyRules { clamps: self.deny.clamps, ..DenyRules::default() };
        *self.deny != none || !self.rewrite.is_empty() || self.limits.is_some()
    }
}

/// Keys of `[[listeners]]` that apply to its connections.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// `preface_timeout`: from accept, or from the end of the TLS handshake, to the end of the
    /// CONNECT; 100ms to 5m, default 30s.
    pub preface_timeout: Duration,
    /// `mqtt`: the operator's rules for CONNECTs.
    pub mqtt: MqttRules,
    /// `accept_proxy.from`: balancers whose connections begin with a PROXY header; default none.
    pub accept_proxy: Vec<Network>,
    /// `protocol = "mqtt-ws"`: `ws`, `trust_forwarded`, `ping_interval`.
    pub ws: Option<WebSocketSettings>,
    /// `tls.handshake_timeout`: from accept to the end of the TLS handshake, without the time in
    /// our queues; 100ms to 5m, default 30s.
    pub handshake_timeout: Duration,
    /// `preface_bytes_max`: largest CONNECT and CONNACK, 64 B to 1 MiB, default 256KiB: a will, a
    /// user name and a password may have 64 KiB each.
    pub preface_bytes_max: usize,
    /// `join_timeout`: for the search for a broker, over all attempts; 100ms to 5m, default 20s.
    pub join_timeout: Duration,
    /// `without_broker`, default close.
    pub without_broker: WithoutBroker,
    /// `keep_alive_factor`: an MQTT connection is idle after this times its keep-alive; 1.0 to
    /// 10.0, default 1.5, as for brokers (MQTT 5.0 §3.1.2.10).
    pub keep_alive_factor: f64,
    /// `keep_alive_slack`: added to that, so that the broker closes first and not tidegate; 0s to
    /// 10m, default 10s.
    pub keep_alive_slack: Duration,
    /// `idle_timeout`: for `tcp`, and for MQTT clients with keep-alive 0; 1s to 30d, default
    /// 0s = never.
    pub idle_timeout: Duration,
    /// `half_closed_timeout`: how long one side may continue after the other has closed; 100ms to
    /// 1h, default 30s.
    pub half_closed_timeout: Duration,
    /// `idle`: what happens to an MQTT client after its keep-alive times the factor, plus the
    /// slack; default probe.
    pub idle: IdleRule,
    /// `slow_timeout`: close a connection whose peer has not read any buffered data for this long;
    /// 1s to 1h, default 30s; 0s = never.
    pub slow_timeout: Duration,
    /// The operator has set `slow_timeout`, so it also applies within a client's keep-alive.
    pub is_slow_timeout_set: bool,
    /// `socket_buffer`: the most to which the kernel's buffers grow for a receiver that keeps up;
    /// 16 KiB to 16 MiB, default 1MiB. With less, a download costs more CPU time than in HAProxy.
    pub socket_buffer: usize,
    /// `tcp_keepalive`: idle time before the kernel probes both sides, 1s to 1d, default 60s; 0s =
    /// off.
    pub tcp_keepalive: Duration,
    /// The operator has set `tcp_keepalive`, so unanswered probes also close a client within its
    /// keep-alive.
    pub is_tcp_keepalive_set: bool,
    /// How much one TLS key encrypts, towards client and broker. Only tests change it.
    pub tls_key_bytes_max: u64,
}

impl Settings {
    /// Whether this address is a balancer that reports its clients' addresses, by PROXY header or
    /// HTTP header.
    pub fn is_trusted_proxy(&self, address: IpAddr) -> bool {
        self.is_balancer(address) || self.is_forwarder(address)
    }

    /// Whether that is true for any address of a network.
    pub fn has_trusted_proxy_in(&self, network: Network) -> bool {
        let forwarded = self.ws.as_ref().and_then(|ws| ws.forwarded.as_ref());
        let forwarders = forwarded.into_iter().flat_map(|trusted| &trusted.from);
        let mut all = self.accept_proxy.iter().chain(forwarders);
        all.any(|one| one.overlaps(network))
    }

    /// Whether requests from this address have a header with the client's address.
    pub fn is_forwarder(&self, address: IpAddr) -> bool {
        let forwarded = self.ws.as_ref().and_then(|ws| ws.forwarded.as_ref());
        forwarded
            .is_some_and(|trusted| trusted.from.iter().any(|network| network.contains(address)))
    }

    /// Whether connections from this address begin with a PROXY header.
    pub fn is_balancer(&self, address: IpAddr) -> bool {
        let mut networks = self.accept_proxy.iter();
        networks.any(|network| network.contains(address))
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            preface_timeout: Duration::from_secs(30),
            mqtt: MqttRules::default(),
            accept_proxy: Vec::new(),
            ws: None,
            handshake_timeout: Duration::from_secs(30),
            preface_bytes_max: 256 * 1024,
            join_timeout: Duration::from_secs(20),
            without_broker: WithoutBroker::Close,
            keep_alive_factor: 1.5,
            keep_alive_slack: Duration::from_secs(10),
            idle_timeout: Duration::ZERO,
            half_closed_timeout: Duration::from_secs(30),
            idle: IdleRule::Probe,
            slow_timeout: Duration::from_secs(30),
            is_slow_timeout_set: false,
            socket_buffer: 1024 * 1024,
            tcp_keepalive: Duration::from_secs(60),
            is_tcp_keepalive_set: false,
            tls_key_bytes_max: KEY_BYTES_MAX,
        }
    }
}

/// `listeners.ws` and related keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebSocketSettings {
    /// `path`, `origins`, `health_path`
    pub rules: UpgradeRules,
    /// `headers_bytes_max`: size of a request including everything before its end; 512 B to 64
    /// KiB, default 8KiB.
    pub headers_bytes_max: usize,
    /// `message_bytes_max`: size of a client's message over all of its frames; 1 KiB to 256 MiB,
    /// default none.
    pub message_bytes_max: Option<u64>,
    /// `ping_interval`: send a ping after this long without traffic, and close the client if it
    /// has not answered by the next one; 1s to 1h, default never.
    pub ping_interval: Option<Duration>,
    /// `trust_forwarded`
    pub forwarded: Option<ForwardedSettings>,
    /// The `ws.headers` of all pools that the listener's clients can reach. The request is read
    /// before a rule or a fallback chooses the pool.
    pub headers_of_pools: Vec<String>,
}

/// `listeners.trust_forwarded`: HTTP balancers, and the header in which they report the client's
/// address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardedSettings {
    /// `from`
    pub from: Vec<Network>,
    /// `header`, default `x-forwarded-for`.
    pub header: String,
}

impl Default for WebSocketSettings {
    fn default() -> Self {
        Self {
            rules: UpgradeRules {
                path: UpgradeRules::ANY_PATH.into(),
                origins: Vec::new(),
                health_path: None,
            },
            headers_bytes_max: 8 * 1024,
            message_bytes_max: None,
            ping_interval: None,
            forwarded: None,
            headers_of_pools: Vec::new(),
        }
    }
}

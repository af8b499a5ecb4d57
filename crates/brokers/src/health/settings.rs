//! Settings of health checks.

use hyper::HeaderMap;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tidegate_tier::health::probe_verdict::ApiCheck;

/// How long after its API has opened EMQX 5.8.9 was seen to mishandle logins. A short
/// `fast_interval` must not let clients in before that.
const LOGINS_READY_AFTER: Duration = Duration::from_secs(2);

/// How long a broker that was down has to answer at its MQTT port: as long as HAProxy takes on
/// average to use it again. With 2 s, a starting EMQX let in more wrong passwords than there.
const PORT_RISE_TIME: Duration = Duration::from_secs(3);

/// `pools.NAME.health`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `probe`, default tcp.
    pub probe: Probe,
    /// `interval`: between two probes of a settled endpoint, plus or minus 10 % jitter; 50ms to
    /// 1h, default 2s.
    pub interval: Duration,
    /// `fast_interval`: between two probes while the verdict is changing; 50ms to `interval`,
    /// default `interval` for the http probe, and otherwise a quarter of it, at least 50ms.
    pub fast_interval: Duration,
    /// `timeout`: limit for a whole probe, 10ms to 60s, default 1s; for the http probe
    /// `interval`, if that is longer.
    pub timeout: Duration,
    /// The limit for the first probe of a new endpoint, if it is shorter than `timeout`.
    pub first_timeout: Option<Duration>,
    /// `rise`: successful probes in a row that make a down endpoint up, 1 to 100, default 2. The
    /// first verdict of a new endpoint needs one probe. See [`Self::rise_time`].
    pub rise: u32,
    /// Whether the file has `rise`.
    pub is_rise_set: bool,
    /// `fall`: failed probes in a row that make an up endpoint down, 1 to 100, default 3.
    pub fall: u32,
    /// `shared`: each endpoint is probed by `probers` members only, and the others use their
    /// results; default false.
    pub shared: bool,
    /// `probers`: how many members probe an endpoint when `shared`, 1 to 100, default 3.
    pub probers: u32,
    /// `routing`; `None`: off.
    pub routing: Option<RoutingSettings>,
    /// From the pool's `proxy_protocol` and from `proxy_command`: the header that starts a
    /// connection to the pool's own port.
    pub proxy_header: ProxyHeader,
    /// From the pool's `source_addresses`.
    pub sources: Vec<IpAddr>,
    /// From the pool's `transport`: the path of the WebSocket upgrade request; `None` for MQTT
    /// over TCP.
    pub websocket: Option<String>,
    /// From the pool's `tls`.
    pub tls: Option<ProbeTls>,
}

impl Settings {
    /// `None`: the probe asks no HTTP API.
    pub fn api_check(&self) -> Option<ApiCheck> {
        let Probe::Http { port, .. } = self.probe else { return None };
        let first_timeout = self.first_timeout.unwrap_or(self.timeout);
        Some(ApiCheck { port: port.unwrap_or(0), first_timeout })
    }

    /// How long a broker that was down has to answer until it is up. `None`: `rise` counts probes.
    pub fn rise_time(&self) -> Option<Duration> {
        // HAProxy's time from the first good check to the last one that `rise` needs.
        let pauses = self.rise.saturating_sub(1);
        let least = match self.probe {
            Probe::Http { .. } => LOGINS_READY_AFTER.min(self.interval * pauses),
            Probe::Tcp | Probe::Mqtt(_) if self.is_rise_set => return None,
            Probe::Tcp | Probe::Mqtt(_) => PORT_RISE_TIME.min(self.interval * 3 / 2),
        };
        Some(least.max(self.fast_interval * pauses))
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            probe: Probe::Tcp,
            interval: Duration::from_secs(2),
            fast_interval: Duration::from_millis(500),
            timeout: Duration::from_secs(1),
            first_timeout: None,
            rise: 2,
            is_rise_set: false,
            fall: 3,
            shared: false,
            probers: 3,
            routing: None,
            proxy_header: ProxyHeader::None,
            sources: Vec::new(),
            websocket: None,
            tls: None,
        }
    }
}

/// Returns the TLS configuration and the server name for a broker.
type TlsConfigFn = dyn Fn(SocketAddr) -> (Arc<ClientConfig>, ServerName<'static>) + Send + Sync;

/// TLS to the brokers of a pool, as for the connections of clients.
#[derive(Clone)]
pub struct ProbeTls(Arc<TlsConfigFn>);

impl ProbeTls {
    /// `config_for` is called before each handshake.
    pub fn new(
        config_for: impl Fn(SocketAddr) -> (Arc<ClientConfig>, ServerName<'static>)
        + Send
        + Sync
        + 'static,
    ) -> Self {
        Self(Arc::new(config_for))
    }

    pub(super) fn for_broker(
        &self,
        broker: SocketAddr,
    ) -> (Arc<ClientConfig>, ServerName<'static>) {
        (self.0)(broker)
    }
}

impl fmt::Debug for ProbeTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sealing")
    }
}

impl PartialEq for ProbeTls {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for ProbeTls {}

/// The PROXY protocol header that a probe sends first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ProxyHeader {
    /// No header.
    #[default]
    None,
    /// A v1 header with the probe's own addresses (v1 has no LOCAL, and some parsers reject
    /// `UNKNOWN`).
    V1,
    /// `proxy_command = "proxy"`, the default: a v2 PROXY header with the probe's own addresses, as
    /// for every client. Brokers handle LOCAL in separate code: mosquitto 2.1.2, `VerneMQ` 1.10
    /// and TBMQ 2.3 close the connection, and in EMQX 6.3 each one crashes a process.
    V2,
    /// `proxy_command = "local"`: a v2 LOCAL header, for receivers that count or log PROXY
    /// connections as clients.
    V2Local,
}

/// The kind of probe.
#[derive(Clone, Debug, PartialEq, Eq, strum::EnumCount)]
pub enum Probe {
    /// The TCP connect succeeds. With a PROXY header, the header is sent and the connection closed.
    Tcp,
    /// An HTTP GET. The PROXY header is only sent when `port` is the pool's own.
    Http {
        /// `path`, default `/api/v5/load_rebalance/availability_check`.
        path: String,
        /// `port`, default 18083. 0 in the file, `None` here: the endpoint's own port.
        port: Option<u16>,
        /// `expected_status`, default 200.
        expected_status: u16,
        /// `drain_status`: means draining, default 503 for EMQX's check and none for any other. 0
        /// in the file, `None` here: every unexpected status means down.
        drain_status: Option<u16>,
        /// `fallback_path`: requested when `path` returns 404, default `/status` (there 200 = up,
        /// everything else = down).
        fallback_path: Option<String>,
        /// `headers`: they replace the probe's own ones of the same name. The values are marked as
        /// sensitive, and never printed.
        headers: HeaderMap,
    },
    /// CONNECT, CONNACK, DISCONNECT.
    Mqtt(MqttLogin),
}

impl Probe {
    /// Whether a broker can tell this probe that it is being evacuated.
    pub const fn sees_evacuations(&self) -> bool {
        match self {
            Self::Tcp => false,
            Self::Http { drain_status, .. } => drain_status.is_some(),
            Self::Mqtt(login) => login.version == 5,
        }
    }
}

/// How the mqtt probe and the routing probe log in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MqttLogin {
    /// `version`: 4 (3.1.1) or 5, default 5.
    pub version: u8,
    /// `client_id`, default `tidegate-probe-<instance>`, which the config layer fills in.
    pub client_id: String,
    /// `username`
    pub username: Option<String>,
    /// `password`, `password_file` or `${ENV}`; never printed.
    pub password: Option<tidegate_runtime::secret::Secret>,
}

/// `pools.NAME.health.routing`
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoutingSettings {
    /// `topic`: the prefix of the probe's topics, without a slash at its end.
    pub topic: String,
    /// `interval`: the length of a round, 200ms to 5m, default 5s.
    pub interval: Duration,
    /// `empty_after`: a broker that has been cut off for this long is emptied, 0s to 1h. `None`:
    /// never.
    pub empty_after: Option<Duration>,
    /// From the `health` table.
    pub login: MqttLogin,
}

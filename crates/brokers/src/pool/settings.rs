//! Settings of a pool, without those of discovery and health.

use super::{FallbackSettings, Zones};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tidegate_runtime::local_addresses;
use tidegate_tier::admission::Budget;
use tidegate_tier::closing::admission::{CloseRates, close_rate_max};

pub use tidegate_tier::balance::{Affinity, Policy};
pub use tidegate_tier::health::outlier::OutlierSettings;

/// `pools.NAME.on_down`
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnDown {
    /// Connections on which its host is silent are closed at a limited rate, while another endpoint
    /// is up.
    Close,
    /// Connections stay until TCP detects that the endpoint is dead.
    Keep,
}

/// `pools.NAME`
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// The table's name.
    pub name: String,
    /// `policy`, default least-connections.
    pub policy: Policy,
    /// `affinity`, default none. Only `none` and `source` work without the CONNECT of an `mqtt`
    /// listener.
    pub affinity: Affinity,
    /// `affinity_strict`, default off.
    pub is_affinity_strict: bool,
    /// `proxy_protocol`: the header sent to endpoints, default off.
    pub proxy_protocol: ProxyProtocol,
    /// `transport`: the protocol below MQTT, default tcp.
    pub transport: Transport,
    /// `connect_timeout`: one TCP connect, 10ms to 60s, default 2s.
    pub connect_timeout: Duration,
    /// `connack_timeout`: after how long a client leaves a broker that has its CONNECT, 10ms to
    /// 60s. `None`, the default: it stays.
    pub connack_timeout: Option<Duration>,
    /// `attempts_max`: endpoints tried for one client, 1 to 16, default 5; the listener's deadline
    /// applies too.
    pub attempts_max: u32,
    /// `max_connections`: per endpoint over the whole tier, default none.
    pub max_connections: Option<u32>,
    /// `pending_max`: unanswered CONNECTs of this instance on one endpoint, 1 to 65535. Default:
    /// no limit.
    pub pending_max: Option<u32>,
    /// `join_rate`: new connections per second over the whole tier for an endpoint that is clearly
    /// emptier than its share, 1 to 1000000, default 1000; 0 = no limit.
    pub join_rate: u32,
    /// `on_down`: what happens to the connections of an endpoint that is down, default keep.
    pub on_down: OnDown,
    /// `on_down_grace`: an endpoint that is back within this time keeps its connections, 0s to 1h,
    /// default 10s.
    pub on_down_grace: Duration,
    /// `empty_vanished_after`: an endpoint that discovery has not listed for this long is emptied,
    /// 0s to 1h. `None`: never.
    pub empty_vanished_after: Option<Duration>,
    /// `empty_evacuating_after`: an endpoint that has reported an evacuation for this long is
    /// emptied. `None`: never.
    pub empty_evacuating_after: Option<Duration>,
    /// From `health.routing.empty_after`: an endpoint that has been cut off from its cluster for
    /// this long is emptied. `None`: never.
    pub empty_cut_off_after: Option<Duration>,
    /// `source_addresses`: local addresses for connections to endpoints, the least used first;
    /// default: the kernel's choice.
    pub source_addresses: Vec<IpAddr>,
    /// `outlier`
    pub outlier: OutlierSettings,
    /// `admission`; `None`: no limit.
    pub admission: Option<AdmissionSettings>,
    /// `level`; `None`: only operators level the endpoints.
    pub level: Option<LevelSettings>,
    /// `fallback` and the keys that belong to it; `None`: clients without a broker are refused.
    pub fallback: Option<FallbackSettings>,
    /// `zones`; `None`: the zone of an endpoint does not matter.
    pub zones: Option<Zones>,
}

impl Settings {
    /// The local ports of all source addresses towards a broker, if each address has `ports`.
    pub fn ports_towards(&self, broker: SocketAddr, ports: u32) -> u32 {
        let addresses = local_addresses::for_broker(&self.source_addresses, broker).count();
        ports.saturating_mul(u32::try_from(addresses.max(1)).unwrap_or(u32::MAX))
    }

    /// The time in which a working broker is expected to answer, such as one step of its TLS
    /// handshake.
    pub fn answer_time(&self) -> Duration {
        self.connack_timeout.unwrap_or(Duration::from_secs(5))
    }

    /// The zones, if they affect the choice of an endpoint.
    pub fn preferring_zones(&self) -> Option<&Zones> {
        let is_free = self.policy == Policy::LeastConnections && self.affinity == Affinity::None;
        self.zones.as_ref().filter(|_| is_free)
    }

    /// The defaults, with a name.
    pub fn named(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            policy: Policy::LeastConnections,
            affinity: Affinity::None,
            is_affinity_strict: false,
            proxy_protocol: ProxyProtocol::Off,
            transport: Transport::Tcp,
            connect_timeout: Duration::from_secs(2),
            connack_timeout: None,
            attempts_max: 5,
            max_connections: None,
            pending_max: None,
            join_rate: 1000,
            empty_vanished_after: None,
            empty_evacuating_after: None,
            empty_cut_off_after: None,
            on_down: OnDown::Keep,
            on_down_grace: Duration::from_secs(10),
            source_addresses: Vec::new(),
            outlier: OutlierSettings::default(),
            admission: None,
            level: None,
            fallback: None,
            zones: None,
        }
    }
}

/// `pools.NAME.level`
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LevelSettings {
    /// `above`: connections above an endpoint's share that are tolerated, as a part of the share;
    /// 1 % to 1000 %, default 10 %.
    pub above: f64,
    /// `rate`: connections closed per second over the whole tier, 1 to 1000000, default 20.
    pub rate: u32,
}

/// `pools.NAME.admission`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AdmissionSettings {
    /// `connects_per_second`: over the whole tier, 1 to 1000000.
    pub connects_per_second: u32,
    /// `handshakes_per_second`: TLS handshakes with clients, over the whole tier, 1 to 1000000,
    /// default no limit.
    pub handshakes_per_second: Option<u32>,
    /// `mode`: the budget is an upper limit, and is reduced to what the brokers can take.
    pub is_adaptive: bool,
    /// `queue`: waiting clients on this instance, 0 to 1000000, default 10000.
    pub queue: usize,
    /// `max_wait`: clients that would wait for longer are refused at once, 100ms to 5m, default
    /// 10s.
    pub max_wait: Duration,
}

impl AdmissionSettings {
    /// How fast the `admission` table allows planned closes at best.
    pub fn close_rates_max(&self) -> CloseRates {
        CloseRates {
            connects: close_rate_max(self.connects_per_second),
            handshakes: self.handshakes_per_second.map(close_rate_max),
        }
    }

    pub(super) const fn connects(&self) -> Budget {
        Budget {
            per_second: self.connects_per_second,
            queue: self.queue,
            max_wait: self.max_wait,
            is_adaptive: self.is_adaptive,
        }
    }

    pub(super) fn handshakes(&self) -> Option<Budget> {
        self.handshakes_per_second.map(|per_second| Budget {
            per_second,
            is_adaptive: false,
            ..self.connects()
        })
    }
}

/// `transport`
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Transport {
    /// MQTT over TCP or TLS.
    Tcp,
    /// WebSocket.
    Ws(WsUpstream),
}

/// `pools.NAME.ws`
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WsUpstream {
    /// `path`: of the upgrade request; default: the path of the client's own, or `/mqtt` if it has
    /// none.
    pub path: Option<String>,
    /// `headers`: names of headers that are copied from the client's request, default none.
    pub headers: Vec<String>,
}

/// `proxy_protocol`
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProxyProtocol {
    /// No header.
    Off,
    /// The text header.
    V1,
    /// The binary header, with TLVs for TLS clients.
    V2,
}

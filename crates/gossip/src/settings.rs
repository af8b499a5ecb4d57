//! The settings of the cluster.

use std::net::SocketAddr;
use std::time::Duration;
use tidegate_runtime::secret::Secret;

/// `[cluster]`
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// `id`: datagrams of other clusters are dropped; default "tidegate".
    pub id: String,
    /// `bind`: UDP.
    pub bind: SocketAddr,
    /// `advertise`: the address that peers send to. Default: `bind`, or the local address that routes to the first seed.
    pub advertise: Option<SocketAddr>,
    /// `seeds`
    pub seeds: Vec<Seed>,
    /// `keys_file`: the keys as base64. The first one seals, all of them open. Never empty.
    pub keys: Vec<Secret>,
    /// `keys_file` itself, for reload.
    pub keys_file: std::path::PathBuf,
    /// `interval` of the gossip rounds in which members learn of new ones, 20ms to 10s, default 2s. Nothing else depends on it.
    pub interval: Duration,
}

/// One entry of `cluster.seeds`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seed {
    /// `host:port`, an address or a name of A/AAAA records.
    Host {
        /// Name or address.
        host: String,
        /// UDP port.
        port: u16,
    },
    /// `dns+srv://_gossip._udp.name`
    Srv(String),
}

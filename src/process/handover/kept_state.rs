//! What a new process needs to serve the connections that stay in old processes. The fields are the
//! format in JSON.

use crate::closing::RunningOrder;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::PathBuf;
use tidegate_relay::relay::records::KeeperInfo;
use tidegate_runtime::metrics::NamedCounter;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tls::RevocationFiles;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct KeptState {
    /// The oldest first. The last one is the old process itself.
    pub(crate) keepers: Vec<KeeperInfo>,
    /// The instance's connections by pool and broker, which count until their records are there.
    pub(crate) counts: Vec<(String, Vec<(EndpointId, u32)>)>,
    /// The listeners' counters. The keeper sends what they gain afterwards.
    pub(crate) counters: Vec<NamedCounter>,
    /// The listeners that may have clients. Removed ones come first.
    pub(crate) listeners: Vec<InheritedListener>,
    pub(crate) orders: Vec<RunningOrder>,
    /// Old processes of 0.9.0 may still run.
    pub(crate) has_old_members: bool,
}

/// The name and the configured address of a listener.
pub(crate) type ListenerKey = (String, SocketAddr);

/// A listener under which connections were accepted.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct InheritedListener {
    pub(crate) name: String,
    /// When a reload has removed or renamed it, in Unix milliseconds.
    pub(crate) removed_at_ms: Option<u64>,
    /// The accepting listener whose limits and address lists apply to its clients.
    pub(crate) successor: Option<ListenerKey>,
    /// The accepting listener whose revocation lists apply to them.
    pub(crate) heir: Option<ListenerKey>,
    /// The files for the case that the new process has no such listeners.
    pub(crate) allow_file: Option<PathBuf>,
    pub(crate) revocation: Option<RevocationFiles>,
}

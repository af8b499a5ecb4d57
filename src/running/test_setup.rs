//! For unit tests: configurations without files, and pools whose probes use no network.

use super::active_config::ActiveConfig;
use super::own_sockets::OwnSockets;
use super::pools::PoolDependencies;
use crate::config::{self, Config, Environment};
use arc_swap::ArcSwap;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;
use tidegate_brokers::discovery::Resolver;
use tidegate_brokers::health::VirtualProber;
use tidegate_runtime::tasks::Tasks;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::ProbeResult;
use tokio::sync::watch;

pub(crate) const CLUSTER: &str = "[cluster]\nbind = '127.0.0.1:7946'\nkeys_file = 'A.secret'";

/// Has this configuration file. Any other file but `next.sock` is a key or token that consists of
/// the first letter of its name.
struct OneFile(String);

impl Environment for OneFile {
    fn variable(&self, _: &str) -> Option<String> {
        None
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        Ok(match path.file_name().unwrap().to_str().unwrap() {
            "tidegate.toml" => self.0.clone().into(),
            "next.sock" => return Err(io::ErrorKind::NotFound.into()),
            name => (name[..1].repeat(43) + "=\n").into(),
        })
    }

    fn list(&self, _: &Path) -> io::Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }

    fn host_name(&self) -> String {
        "host".to_owned()
    }

    fn is_folder(&self, path: &Path) -> bool {
        path.extension().is_none()
    }

    fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH
    }

    fn exposed(&self, _: &Path) -> Option<u32> {
        None
    }

    fn is_own_address(&self, _: IpAddr) -> bool {
        true
    }

    fn descriptors_max(&self) -> u64 {
        1 << 20
    }
}

/// A listener and the pool `one`, with these keys. More tables may follow those of the pool. `bind`
/// and the brokers have defaults.
pub(crate) fn config_with(listener: &str, pool: &str) -> Config {
    let bind = if listener.starts_with("bind") { "" } else { "bind = '0.0.0.0:1883'" };
    let has_brokers = pool.starts_with("endpoints") || pool.starts_with("discover");
    let brokers = if has_brokers { "" } else { "endpoints = ['192.0.2.1:1884', '192.0.2.2:1884']" };
    let text =
        format!("[[listeners]]\npool = 'one'\n{bind}\n{listener}\n[pools.one]\n{brokers}\n{pool}");
    config::load_with(Path::new("/etc/tidegate.toml"), &OneFile(text)).unwrap().config
}

/// Names, `load` and `routing` would still use the network, so a test with them must not await.
pub(crate) fn dependencies(
    config: &Config,
    probe: impl Fn(EndpointId) -> ProbeResult + Send + Sync + 'static,
) -> PoolDependencies {
    PoolDependencies {
        resolver: Arc::new(ArcSwap::from_pointee(Resolver::new(&config.dns))),
        own: OwnSockets::new([]),
        active_config: watch::channel(ActiveConfig::new(config, None)).1,
        prober: Some(VirtualProber(Arc::new(move |id, _| Box::pin(std::future::ready(probe(id)))))),
        dialer: None,
        tasks: Tasks::default(),
    }
}

//! Warns where one HTTP health check would decide about two brokers: in a pool, or in a pool and
//! its fallback.

use crate::config::context::ConfigContext;
use crate::config::settings::PoolConfig;
use crate::config::table::ConfigTable;
use std::collections::HashMap;
use tidegate_brokers::discovery::{DnsSource, Source};
use tidegate_brokers::health::Probe;

/// Checks the pool in `table`. Names are compared as they are written, without a look-up.
pub(super) fn check(table: &ConfigTable<'_>, source: &Source, probe: &Probe) {
    let Probe::Http { port: Some(port), .. } = probe else { return };
    let mut ports = HashMap::new();
    let shared =
        brokers(source).find(|(host, own)| *ports.entry(host.clone()).or_insert(*own) != *own);
    if let Some((host, _)) = shared {
        let message = format_args!(
            "port {port} of {host} decides about several brokers, so all of them get no clients when one stops; give each broker an address of its own, or write probe = \"tcp\""
        );
        table.warning("health", message);
    }
}

/// Compares a pool with its fallbacks, which would be down just when they are needed.
pub(super) fn check_fallbacks<'p>(
    context: &ConfigContext<'_>,
    pool: &PoolConfig,
    fallbacks: impl Iterator<Item = &'p PoolConfig>,
) {
    let Probe::Http { port: Some(port), .. } = pool.health.probe else { return };
    let ports: HashMap<_, _> = brokers(&pool.source).collect();
    let shared = fallbacks
        .filter(|other| matches!(other.health.probe, Probe::Http { port: Some(same), .. } if same == port))
        .flat_map(|other| brokers(&other.source))
        .find(|(host, other)| ports.get(host).is_some_and(|own| own != other));
    if let Some((host, _)) = shared {
        let message = format_args!(
            "port {port} of {host} also decides about a broker of the fallback, so both get no clients when one stops; give each broker an address of its own, or write probe = \"tcp\""
        );
        context.warning_at(&format!("pools.{}.health", pool.pool.name), message);
    }
}

/// The host and the port of each broker that the file names.
fn brokers(source: &Source) -> impl Iterator<Item = (String, u16)> {
    let (fixed, names) = match source {
        Source::Fixed(fixed) => (fixed.as_slice(), [].as_slice()),
        Source::Several { fixed, names } => (fixed.as_slice(), names.as_slice()),
        Source::Dns(_) => Default::default(),
    };
    let fixed = fixed.iter().map(|broker| (broker.addr.ip().to_string(), broker.addr.port()));
    fixed.chain(names.iter().filter_map(|named| match &named.source {
        DnsSource::Addresses { name, port, .. } => {
            Some((name.trim_end_matches('.').to_ascii_lowercase(), *port))
        }
        DnsSource::Srv { .. } => None,
    }))
}

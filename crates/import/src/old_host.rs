//! Finds the brokers and name servers that only the host of the source can reach or look up.

use crate::model::{DraftConfig, host_of};
use crate::resolver;
use std::net::IpAddr;

/// Adds a TODO for each of them. The settings stay, because the new hosts may have the same.
pub(crate) fn report(config: &mut DraftConfig<'_>) {
    let listed = resolver::names_in_hosts_file(config.sources.files());
    for pool in config.pools.iter_mut().filter(|pool| !pool.is_commented_out) {
        let endpoints = pool.endpoints.iter().map(|endpoint| &endpoint.address);
        for address in endpoints.chain(&pool.names) {
            let host = host_of(address);
            let text = if is_local(&host) {
                "a broker on the old host, where each instance would connect to its own host instead; write an address at which all instances reach the broker, and let it listen there"
            } else if listed.contains(&host) {
                "this name is in /etc/hosts of the old host; make sure that it has the broker's address on the new hosts"
            } else {
                continue;
            };
            pool.notes.todo(pool.pos, address, text);
        }
    }
    if let Some(resolver) = &config.resolver_in_use {
        for server in resolver.servers.iter().filter(|server| is_local(&host_of(server))) {
            let text = "a name server on the old host or in its container; write one that the new hosts reach into dns.servers, or delete that key";
            config.notes.todo(resolver.pos, server, text);
        }
    }
}

/// Whether a connection to this host stays on the machine that makes it (RFC 6761 §6.3).
fn is_local(host: &str) -> bool {
    match host.parse::<IpAddr>() {
        Ok(ip) => ip.is_loopback() || ip.is_unspecified(),
        Err(_) => host.ends_with(".localhost"),
    }
}

//! Finds the brokers and name servers that only the host of the source can reach or look up, and
//! the rules for programs on that host.

use crate::model::{DraftConfig, DraftListener, host_of};
use crate::ranges::IpRangeSet;
use crate::resolver;
use crate::value::TomlValue;
use std::net::IpAddr;

/// Adds a TODO for each of them. The settings stay, because the new hosts may have the same.
pub(crate) fn report(config: &mut DraftConfig<'_>) {
    let listed = resolver::names_in_hosts_file(config.sources.files());
    for pool in config.pools.iter_mut().filter(|pool| !pool.is_commented_out) {
        let endpoints = pool.endpoints.iter().map(|endpoint| &endpoint.address);
        for address in endpoints.chain(&pool.names) {
            let host = host_of(address);
            let text = if is_local(&host) {
                "a server on the old host, where each instance would connect to its own host instead; write an address at which all instances reach the server, and let it listen there"
            } else if listed.contains(&host) {
                "this name is in /etc/hosts of the old host; make sure that it has the server's address on the new hosts"
            } else {
                continue;
            };
            pool.notes.todo(pool.pos, address, unless_kept(text));
        }
    }
    if let Some(resolver) = &config.resolver_in_use {
        for server in resolver.servers.iter().filter(|server| is_local(&host_of(server))) {
            let text = "a name server on the old host or in its container; write one that the new hosts reach into dns.servers, or delete that key";
            config.notes.todo(resolver.pos, server, unless_kept(text));
        }
    }
    config.listeners_mut().for_each(report_rules);
}

/// Adds a TODO for each broker with a name that only a container may be able to look up. Unlike
/// those of [`report`], such a name fails on the old host, too.
pub(crate) fn report_container_names(config: &mut DraftConfig<'_>) {
    // A name server in the network answers all hosts alike, unless it is a container engine's.
    let mut servers = config.resolver_in_use.iter().flat_map(|resolver| &resolver.servers);
    let has_name_server = servers.any(|server| !is_local(&host_of(server)));
    let listed = resolver::names_in_hosts_file(config.sources.files());
    for pool in config.pools.iter_mut().filter(|pool| !pool.is_commented_out) {
        let endpoints = pool.endpoints.iter().map(|endpoint| &endpoint.address);
        for address in endpoints.chain(&pool.names) {
            let host = host_of(address);
            let is_resolved = has_name_server && !host.contains('.') || listed.contains(&host);
            if is_container_name(&host) && !is_resolved {
                let text = "this name may be known only in the old proxy's container or by its search domain; write a name or address at which all instances reach the server. If `getent hosts` finds it on each of their hosts, leave it as it is";
                pool.notes.todo(pool.pos, address, text);
            }
        }
    }
}

/// Whether a host is a name without a domain, as the services of Compose are, or in a domain of
/// Docker, Podman or Kubernetes. That includes Swarm's `tasks.SERVICE`, and a name that ends with a
/// network or service such as `site_default` or `emqx-headless`, which no top-level domain is like.
fn is_container_name(host: &str) -> bool {
    const DOMAINS: [&str; 6] = [
        ".docker.internal",
        ".containers.internal",
        ".dns.podman",
        ".svc",
        ".cluster.local",
        ".default",
    ];
    let is_name = host.parse::<IpAddr>().is_err() && !host.contains('$');
    let Some((rest, last)) = host.rsplit_once('.') else { return is_name };
    let is_service = rest == "tasks" || last.contains(['_', '-']) && !last.starts_with("xn--");
    is_name && (is_service || DOMAINS.iter().any(|domain| host.ends_with(domain)))
}

/// A program on the old host comes from another address than loopback when it connects to a new one.
fn report_rules(listener: &mut DraftListener) {
    for key in ["accept_proxy.from", "trust_forwarded.from"] {
        if entries(listener.settings.get(key)).any(is_loopback) {
            let text = "trusts a proxy on the old host's loopback; run that proxy on each new host, or write the address from which it will connect";
            listener.notes.todo(listener.pos, key, unless_kept(text));
        }
    }
    let mut routes = listener.rules.iter().filter_map(|rule| rule.get("address"));
    if routes.any(|addresses| entries(Some(addresses)).all(is_loopback)) {
        let text = "a rule is only for programs on the old host's loopback; write the address from which they will connect";
        listener.notes.todo(listener.pos, "rules", unless_kept(text));
    }
    if listener.serves_only_loopback {
        let text = "only programs on the old host's loopback were served; run them on the new hosts, or allow the address from which they will connect";
        listener.notes.todo(listener.pos, "access rules", unless_kept(text));
    }
}

/// Nothing in the source shows whether its host is one of the tier.
fn unless_kept(todo: &str) -> String {
    format!("{todo}. If you keep this host, leave it as it is")
}

/// The texts of a value that has one or a list.
fn entries(value: Option<&TomlValue>) -> impl Iterator<Item = &str> {
    let values = match value {
        Some(TomlValue::List(values)) => values.as_slice(),
        Some(value) => std::slice::from_ref(value),
        None => &[],
    };
    values.iter().filter_map(TomlValue::text)
}

fn is_loopback(network: &str) -> bool {
    IpRangeSet::new(network.parse().ok()).is_loopback()
}

/// Whether a connection to this host stays on the machine that makes it (RFC 6761 §6.3).
fn is_local(host: &str) -> bool {
    match host.parse::<IpAddr>() {
        Ok(ip) => ip.is_loopback() || ip.is_unspecified(),
        Err(_) => host.ends_with(".localhost"),
    }
}

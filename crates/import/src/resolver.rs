//! Decides whether the name servers of the source become `dns.servers`, and carries over how often
//! they are asked.
//!
//! HAProxy and NGINX ask their own name servers only for some names, and the system for the others.
//! tidegate has one setting for all, and does not read /etc/hosts with it. So the setting is only
//! written if no broker needs the system.

use crate::model::{DraftConfig, DraftPool, host_of};
use crate::note::SourcePos;
use crate::sources::FileAccess;
use crate::time;
use std::collections::HashSet;
use std::net::IpAddr;

/// A section `resolvers` of HAProxy, or a `resolver` of NGINX.
#[derive(Clone)]
pub(crate) struct DraftResolver {
    pub(crate) pos: SourcePos,
    pub(crate) keyword: &'static str,
    /// Empty: those of /etc/resolv.conf.
    pub(crate) servers: Vec<String>,
    /// How long the source uses an answer. `None`: for its TTL.
    pub(crate) refresh_ms: Option<u64>,
}

/// The default of `dns.ttl_floor`.
const TTL_FLOOR_MS: u64 = 1000;

/// The default of `dns.ttl_ceiling`.
const TTL_CEILING_MS: u64 = 60_000;

/// The least value of both keys.
const TTL_MS_MIN: u64 = 100;

pub(crate) fn apply(config: &mut DraftConfig<'_>) {
    let mut resolvers = std::mem::take(&mut config.resolvers);
    let pools = || config.pools.iter().filter(|pool| !pool.is_commented_out);
    resolvers.extend(pools().filter_map(|pool| pool.resolver.clone()));
    let names: Vec<_> = pools().flat_map(host_names).collect();
    if !names.iter().any(|(_, uses_resolver)| *uses_resolver) {
        for resolver in &resolvers {
            config.left_out.count(resolver.pos, resolver.keyword);
        }
        return;
    }
    set_refresh(&resolvers, config);
    let Some(first) = resolvers.iter().find(|resolver| !resolver.servers.is_empty()) else {
        return;
    };
    // HAProxy starts with the address that the system has for a name, even if it has name servers
    // for it.
    let listed = names_in_hosts_file(config.sources.files());
    let of_system =
        names.iter().find(|(name, uses_resolver)| !uses_resolver || listed.contains(name));
    let why = match of_system {
        Some((name, _)) => format!(
            "{name} is looked up by the system, and dns.servers would turn off /etc/hosts and the search list"
        ),
        None if resolvers.iter().any(|other| other.servers != first.servers) => {
            "there are several sets of name servers, and dns.servers is one for all names"
                .to_owned()
        }
        None => {
            config.resolver_in_use = Some(first.clone());
            return config.global.set("dns.servers", first.servers.clone());
        }
    };
    let text = format!("not converted, so all names are looked up as /etc/resolv.conf says: {why}");
    for resolver in &resolvers {
        config.notes.todo(resolver.pos, resolver.keyword, text.as_str());
    }
}

/// The names in /etc/hosts, in lower case.
pub(crate) fn names_in_hosts_file(files: &dyn FileAccess) -> HashSet<String> {
    let hosts = files.read("/etc/hosts").unwrap_or_default().to_ascii_lowercase();
    let lines = hosts.lines().filter_map(|line| line.split('#').next());
    lines.flat_map(|line| line.split_whitespace().skip(1)).map(str::to_owned).collect()
}

/// Looks names up at least as often as the source. Docker's name server gives a TTL of ten minutes,
/// also to a container that is made again.
fn set_refresh(resolvers: &[DraftResolver], config: &mut DraftConfig<'_>) {
    let shortest = resolvers.iter().filter_map(|resolver| resolver.refresh_ms).min();
    let Some(refresh_ms) = shortest.filter(|time| *time < TTL_CEILING_MS) else { return };
    let refresh = time::format(refresh_ms.max(TTL_MS_MIN));
    config.global.set("dns.ttl_ceiling", &*refresh);
    if refresh_ms < TTL_FLOOR_MS {
        config.global.set("dns.ttl_floor", &*refresh);
        config.global.set("dns.retry", refresh);
    }
}

/// The names of a pool's brokers, each with whether the source asks its own name servers for it.
fn host_names(pool: &DraftPool) -> impl Iterator<Item = (String, bool)> {
    let fixed = pool.endpoints.iter().map(|endpoint| (&endpoint.address, endpoint.uses_resolver));
    let discovered = pool.names.iter().map(|url| (url, pool.names_use_resolver));
    fixed.chain(discovered).filter_map(|(text, uses_resolver)| {
        let host = host_of(text);
        host.parse::<IpAddr>().is_err().then_some((host, uses_resolver))
    })
}

//! Decides whether the name servers of the source become `dns.servers`.
//!
//! HAProxy and NGINX ask their own name servers only for some names, and the system for the others. tidegate has one setting for all, and
//! does not read /etc/hosts with it. So the setting is only written if no broker needs the system.

use crate::model::{DraftConfig, DraftPool};
use crate::note::SourcePos;
use std::collections::HashSet;
use std::net::IpAddr;

/// A section `resolvers` of HAProxy, or a `resolver` of NGINX.
#[derive(Clone)]
pub(crate) struct DraftResolver {
    pub(crate) pos: SourcePos,
    pub(crate) keyword: &'static str,
    /// Empty: those of /etc/resolv.conf.
    pub(crate) servers: Vec<String>,
}

pub(crate) fn apply(config: &mut DraftConfig<'_>) {
    let mut resolvers = std::mem::take(&mut config.resolvers);
    resolvers.extend(config.pools.iter().filter_map(|pool| pool.resolver.clone()));
    let Some(first) = resolvers.iter().find(|resolver| !resolver.servers.is_empty()) else {
        return;
    };
    let names: Vec<_> = config.pools.iter().flat_map(host_names).collect();
    if !names.iter().any(|(_, uses_resolver)| *uses_resolver) {
        for resolver in &resolvers {
            config.left_out.count(resolver.pos, resolver.keyword);
        }
        return;
    }
    // HAProxy starts with the address that the system has for a name, even if it has name servers for it.
    let hosts = config.sources.files().read("/etc/hosts").unwrap_or_default().to_ascii_lowercase();
    let lines = hosts.lines().filter_map(|line| line.split('#').next());
    let listed: HashSet<_> = lines.flat_map(|line| line.split_whitespace().skip(1)).collect();
    let of_system =
        names.iter().find(|(name, uses_resolver)| !uses_resolver || listed.contains(&**name));
    let why = match of_system {
        Some((name, _)) => format!(
            "{name} is looked up by the system, and dns.servers would turn off /etc/hosts and the search list"
        ),
        None if resolvers.iter().any(|other| other.servers != first.servers) => {
            "there are several sets of name servers, and dns.servers is one for all names"
                .to_owned()
        }
        None => return config.global.set("dns.servers", first.servers.clone()),
    };
    let text = format!("not converted, so all names are looked up as /etc/resolv.conf says: {why}");
    for resolver in &resolvers {
        config.notes.todo(resolver.pos, resolver.keyword, text.as_str());
    }
}

/// The names of a pool's brokers, each with whether the source asks its own name servers for it.
fn host_names(pool: &DraftPool) -> impl Iterator<Item = (String, bool)> {
    let fixed = pool.endpoints.iter().map(|endpoint| (&endpoint.address, endpoint.uses_resolver));
    let discovered = pool.names.iter().map(|url| (url, pool.names_use_resolver));
    fixed.chain(discovered).filter_map(|(text, uses_resolver)| {
        let address = text.rsplit('/').next()?;
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let is_address =
            host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
        (!is_address).then(|| (host.to_ascii_lowercase(), uses_resolver))
    })
}

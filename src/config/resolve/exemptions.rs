//! Warns of limits per address and automatic bans from which `allow_file` exempts every client.

use super::ListenerSettings;
use crate::config::context::ConfigContext;
use crate::config::environment::Environment;
use crate::config::settings::Config;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use tidegate_relay::listener::{AddressSet, read_list};
use tidegate_wire::network::Network;

/// Checks the listener at this key path.
pub(super) fn check(
    context: &ConfigContext<'_>,
    config: &Config,
    path: &str,
    listener: &ListenerSettings,
) {
    let limits = [
        ("max_connections_per_address", listener.max_connections_per_address.is_some()),
        ("source.connects_per_second", listener.source.address.connects_per_second.is_some()),
        ("source.concurrent", listener.source.address.concurrent.is_some()),
        ("[bans]", config.bans.is_some()),
    ];
    let keys: Vec<_> =
        limits.into_iter().filter_map(|(key, is_set)| is_set.then_some(key)).collect();
    if keys.is_empty() || exempts_everyone(listener, context.env()) != Some(true) {
        return;
    }
    let verb = if keys.len() == 1 { "applies" } else { "apply" };
    let message = format!(
        "exempts every address that can connect, so {} {verb} to nobody on this listener; to accept only these addresses, list all \
         others in deny_file and leave allow_file out (docs/access-control.md)",
        keys.join(" and ")
    );
    context.warning_at(&format!("{path}.allow_file"), message);
}

/// Whether some addresses can connect, and all of them are in `allow_file`. `None`: there is no
/// such file, or a list cannot be read.
fn exempts_everyone(listener: &ListenerSettings, env: &dyn Environment) -> Option<bool> {
    let allow = addresses(listener.lists.allow.as_ref()?, env)?;
    let deny = match &listener.lists.deny {
        Some(path) => addresses(path, env)?,
        None => AddressSet::default(),
    };
    let families = client_families(listener);
    let has_clients = families.iter().any(|family| allow.touches(*family));
    Some(has_clients && families.iter().all(|family| allow.covers_with(&deny, *family)))
}

fn addresses(path: &Path, env: &dyn Environment) -> Option<AddressSet> {
    read_list(path, |path| env.read_long(path)).ok()
}

/// All addresses that clients can have. A socket accepts one family, but a balancer in front can
/// report addresses of both.
fn client_families(listener: &ListenerSettings) -> Vec<Network> {
    let both: [IpAddr; 2] = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    let own = Network::containing(listener.bind.ip(), 0, 0);
    if listener.relay.has_trusted_proxy_in(own) {
        both.map(|address| Network::containing(address, 0, 0)).into()
    } else {
        vec![own]
    }
}

//! Warns of limits per address and automatic bans from which `allow_file` exempts every client.

use super::ListenerSettings;
use crate::config::context::ConfigContext;
use crate::config::environment::Environment;
use crate::config::settings::Config;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use tidegate_relay::listener::{AddressLists, ListFiles, ListKind};
use tidegate_wire::network::{Network, NetworkBounds};

/// The lists that were read last. Listeners that follow each other often have the same.
pub(super) type LastLists = Option<(ListFiles, AddressLists)>;

/// Checks the listener at this key path.
pub(super) fn check(
    context: &ConfigContext<'_>,
    config: &Config,
    path: &str,
    listener: &ListenerSettings,
    last: &mut LastLists,
) {
    let limits = [
        ("max_connections_per_address", listener.max_connections_per_address.is_some()),
        ("source.connects_per_second", listener.source.address.connects_per_second.is_some()),
        ("source.concurrent", listener.source.address.concurrent.is_some()),
        ("[bans]", config.bans.is_some()),
    ];
    let keys: Vec<_> =
        limits.into_iter().filter_map(|(key, is_set)| is_set.then_some(key)).collect();
    if keys.is_empty() || exempts_everyone(listener, context.env(), last) != Some(true) {
        return;
    }
    let verb = if keys.len() == 1 { "applies" } else { "apply" };
    let message = format!(
        "exempts every address that can connect, so {} {verb} to nobody on this listener; to accept only these addresses, name their \
         file in only_file and leave allow_file out (docs/access-control.md)",
        keys.join(" and ")
    );
    context.warning_at(&format!("{path}.allow_file"), message);
}

/// Whether some addresses can connect, and all of them are in `allow_file`. `None`: there is no
/// such file, or a list cannot be read.
fn exempts_everyone(
    listener: &ListenerSettings,
    env: &dyn Environment,
    last: &mut LastLists,
) -> Option<bool> {
    listener.lists.allow.as_ref()?;
    if last.as_ref().is_none_or(|(files, _)| *files != listener.lists) {
        let lists = listener.lists.read(|path| env.read_long(path)).ok()?;
        *last = Some((listener.lists.clone(), lists));
    }
    let (_, lists) = last.as_ref()?;
    let allow = lists.get(ListKind::Allow);
    let families = client_families(listener);
    let has_clients = families.iter().any(|family| allow.touches(*family));
    let is_never_limited = |range| allow.covers_with(lists.get(ListKind::Deny), range);
    let limits_nobody = if listener.lists.only.is_some() {
        let listed = lists.get(ListKind::Only).bounds();
        listed.filter(|range| is_in_families(*range, &families)).all(is_never_limited)
    } else {
        families.iter().map(Network::bounds).all(is_never_limited)
    };
    Some(has_clients && limits_nobody)
}

fn is_in_families(range: NetworkBounds, families: &[Network]) -> bool {
    let is_ipv4 = matches!(range, NetworkBounds::V4(..));
    families.iter().any(|family| family.first().is_ipv4() == is_ipv4)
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

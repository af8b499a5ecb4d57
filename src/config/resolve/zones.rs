//! `[pools.NAME.zones]`, and in which zone this instance is. All instances can share one file, so
//! each finds its own zone.

use super::ConfigValue;
use super::pool::percentage;
use crate::config::context::ConfigContext;
use crate::config::environment::Environment;
use crate::config::key::{NETWORK, ValueForm, ValueType};
use crate::config::parse;
use crate::config::settings::Config;
use crate::config::table::ConfigTable;
use serde_json::Value as Json;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use tidegate_brokers::pool::Zones;
use tidegate_wire::network::{Network, NetworkBounds};

/// Reads the key of a pool.
pub(super) fn zones(pool: &ConfigTable<'_>) -> Option<Zones> {
    let zones = pool.option(
        "zones",
        "Prefer brokers in the zone of this instance, because clouds charge for traffic between zones, and it is slower. Only for policy \
         = \"least-connections\" without affinity. Default: the zone of a broker does not matter.",
        settings,
    );
    if zones.is_none() {
        pool.hide(&["zones"]);
    }
    zones.flatten()
}

fn settings(table: &ConfigTable<'_>) -> Option<Zones> {
    let form = ValueForm::Members(Box::new(ValueForm::List(Box::new(NETWORK))));
    let example = "{ eu-1a = [\"10.0.1.0/24\"], eu-1b = [\"10.0.2.0/24\"] }";
    let what = "the networks of each zone, such as { eu-1a = [\"10.0.1.0/24\"] }";
    let shown = |zones: &BTreeMap<String, Vec<Network>>| {
        let texts =
            |networks: &[Network]| networks.iter().map(ToString::to_string).collect::<Json>();
        zones.iter().map(|(name, networks)| (name.as_str(), texts(networks))).collect::<Json>()
    };
    let networks = table.key(
        "networks",
        ValueType::shown(form, networks, shown).required(example, what),
        "The addresses of each zone: those of its brokers and of its instances. An instance is in the zone that has its address. \
         instance.zone can name another one.",
    );
    let above = table.key(
        "above",
        percentage().or(0.05),
        "How far this preference may take a broker above its share, from \"1%\" to \"1000%\". Further clients go to other zones. Raise it \
         when the zones have very different numbers of clients and traffic between them costs more than uneven brokers.",
    );
    Some(Zones { networks: networks?, above, own: None })
}

fn networks(value: &ConfigValue<'_>) -> Option<BTreeMap<String, Vec<Network>>> {
    let mut zones: BTreeMap<String, Vec<Network>> = BTreeMap::new();
    for (name, listed) in value.members()? {
        if !parse::is_name(name) {
            listed.mistake::<()>(format_args!("not a name for a zone; {}", parse::NAME_ALLOWED));
            continue;
        }
        let mut found = Vec::new();
        for item in listed.items("write an array, [\"10.0.1.0/24\"]").unwrap_or_default() {
            let Some(network) = network(&item) else {
                continue;
            };
            let touches = |(_, others): &(&String, &Vec<Network>)| {
                others.iter().any(|other| other.overlaps(network))
            };
            if let Some((other, _)) = zones.iter().find(touches) {
                let advice = "each address belongs to one zone";
                item.wrong::<()>(format_args!("has addresses of zone {other}"), advice);
            }
            found.push(network);
        }
        zones.insert(name.to_owned(), found);
    }
    if zones.is_empty() {
        return value.mistake("is empty; write the networks of each zone");
    }
    Some(zones)
}

fn network(value: &ConfigValue<'_>) -> Option<Network> {
    let allowed = "a network such as \"10.0.1.0/24\", or an address";
    match value.text(allowed)?.parse() {
        Ok(network) => Some(network),
        Err(_) => value.wrong("not a network", allowed),
    }
}

/// Finds the zone of this instance for each pool, and warns where zones have no effect.
pub(super) fn find_own(context: &ConfigContext<'_>, config: &mut Config) {
    let named = config.instance.zone.as_deref();
    let mut has_zones = false;
    let advertised =
        config.cluster.as_ref().map(|cluster| cluster.advertise.unwrap_or(cluster.bind).ip());
    for pool in &mut config.pools {
        let path = format!("pools.{}.zones", pool.pool.name);
        let has_effect = pool.pool.preferring_zones().is_some();
        let Some(zones) = &mut pool.pool.zones else {
            continue;
        };
        has_zones = true;
        let own = match named {
            Some(name) => named_zone(zones, name),
            None => local_zone(zones, context.env()),
        };
        if !has_effect {
            let message = "no effect: only policy = \"least-connections\" without affinity can prefer the brokers of a zone";
            context.warning_at(&path, message);
        } else if let Err(why) = &own {
            context.warning_at(
                &path,
                format_args!("{why}; until then, this instance prefers no brokers"),
            );
        }
        zones.own = own.ok();
        // An unspecified address belongs to no zone.
        let advertised =
            advertised.filter(|address| !address.is_unspecified() && zones.own.is_some());
        if let Some(address) = advertised.filter(|address| !zones.is_near(*address)) {
            let message = format_args!(
                "the other instances know this instance by {address}, which is not in its zone; add the address to the zone, or they count \
                 it among the instances of other zones"
            );
            context.warning_at(&path, message);
        }
    }
    if named.is_some() && !has_zones {
        context.warning_at("instance.zone", "no effect: no pool has zones");
    }
}

/// Why this instance is in no zone of a pool.
#[derive(Debug, thiserror::Error)]
enum OwnZoneError {
    #[error("this instance is in zone {0} (instance.zone), which has no networks here; add them")]
    NoNetworks(String),
    #[error("no network has an address of this host; add its network, or set instance.zone")]
    NoAddress,
    #[error("this host has addresses in zones {}; set instance.zone", .0.join(" and "))]
    Several(Vec<String>),
}

fn named_zone(zones: &Zones, name: &str) -> Result<String, OwnZoneError> {
    if zones.networks.contains_key(name) {
        return Ok(name.to_owned());
    }
    Err(OwnZoneError::NoNetworks(name.to_owned()))
}

fn local_zone(zones: &Zones, env: &dyn Environment) -> Result<String, OwnZoneError> {
    let is_here = |networks: &[Network]| {
        networks.iter().any(|network| own_address_in(env, network).is_some())
    };
    let here = zones.networks.iter().filter(|(_, networks)| is_here(networks));
    let here: Vec<_> = here.map(|(name, _)| name.as_str()).collect();
    match here[..] {
        [zone] => Ok(zone.to_owned()),
        [] => Err(OwnZoneError::NoAddress),
        _ => Err(OwnZoneError::Several(here.into_iter().map(str::to_owned).collect())),
    }
}

/// The address in a network from which this host would reach it. Without a route, as in Docker's
/// internal networks, it is the only one that the host's interfaces have in that network.
pub(super) fn own_address_in(env: &dyn Environment, network: &Network) -> Option<IpAddr> {
    // The first address of a network is not a host address.
    let inside = match network.bounds() {
        NetworkBounds::V4(first, last) => Ipv4Addr::from(first + u32::from(last > first)).into(),
        NetworkBounds::V6(first, last) => Ipv6Addr::from(first + u128::from(last > first)).into(),
    };
    if let Some(source) = env.source_towards(inside) {
        return network.contains(source).then_some(source);
    }
    let mut addresses = env.interface_addresses();
    addresses.retain(|address| network.contains(*address));
    match addresses[..] {
        [only] => Some(only),
        _ => None,
    }
}

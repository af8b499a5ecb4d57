//! Checks a listener whose certificates have client CAs of their own, so that the server name
//! decides which clients need a certificate.

use super::ListenerSettings;
use crate::config::context::ConfigContext;
use crate::config::settings::Config;
use std::collections::{BTreeMap, BTreeSet};
use tidegate_tier::rules::reach::{NameGroup, Reach};
use tidegate_tls::{ClientAuth, NameCa};

/// `path`: the key path of the listener.
pub(super) fn check(
    context: &ConfigContext<'_>,
    config: &Config,
    path: &str,
    listener: &ListenerSettings,
) {
    let served = context.served_names.borrow();
    let Some(served) = served.get(&format!("{path}.tls")).filter(|names| !names.is_empty()) else {
        return;
    };
    let all_names = served.iter().filter_map(|one| one.name.as_deref()).collect();
    let groups = served.iter().map(|one| {
        let has_ca = one.ca != NameCa::Absent;
        (one.ca, NameGroup { name: one.name.as_deref(), all_names: &all_names, has_ca })
    });
    let groups: Vec<_> = groups.collect();
    uncovered_patterns(context, path, listener, &groups);
    if listener.tls.as_ref().is_some_and(|tls| tls.clients.auth == ClientAuth::Required) {
        open_pools(context, config, path, listener, &groups);
        pools_of_other_tenants(context, config, path, listener, &groups);
    }
}

/// Reports the patterns that match no name of a certificate, and so no client.
fn uncovered_patterns(
    context: &ConfigContext<'_>,
    path: &str,
    listener: &ListenerSettings,
    groups: &[(NameCa, NameGroup<'_>)],
) {
    for (index, rule) in listener.rules.iter().enumerate() {
        let patterns = rule.sni.iter();
        for pattern in patterns.filter(|one| !groups.iter().any(|(_, group)| group.overlaps(one))) {
            let message = format!(
                "\"{}\" matches no client: where certificates have their own client_ca, a rule matches only names that a certificate of \
                 the listener covers; add a certificate for that name, or remove the pattern",
                pattern.as_str()
            );
            let key = format!("{path}.rules[{index}].sni");
            // A balancer in front that has terminated TLS sends names of its own certificates.
            if listener.relay.accept_proxy.is_empty() {
                context.lockout_at(&key, message);
            } else {
                context.warning_at(&key, format_args!("unless a balancer ends TLS, {message}"));
            }
        }
    }
}

/// Reports the pools that clients reach under a certificate's own CA, and without it by another
/// name. Clients of several CAs may share the listener's own pool.
fn open_pools(
    context: &ConfigContext<'_>,
    config: &Config,
    path: &str,
    listener: &ListenerSettings,
    groups: &[(NameCa, NameGroup<'_>)],
) {
    let mut guarded = BTreeSet::new();
    let mut of_tenants = BTreeSet::new();
    let mut others = BTreeMap::new();
    for (ca, group) in groups {
        let reach = group.reach(&listener.rules);
        if matches!(ca, NameCa::Own(_)) {
            let rest = reach.has_rest.then_some(listener.pool.as_str());
            // Rules may list the names in use below a wildcard. The others are of no device.
            let is_wildcard = group.name.is_some_and(|name| name.starts_with('*'));
            guarded.extend(rest.filter(|_| !is_wildcard || reach.named.is_empty()));
            guarded.extend(reach.pools);
            of_tenants.extend(reach.named.into_iter().filter(|pool| *pool != listener.pool));
        } else {
            let pools = all_pools(config, listener, &reach);
            others.extend(pools.into_iter().map(|pool| (pool, (*ca, group.name))));
        }
    }
    for (pool, (ca, name)) in others {
        let way = way(name, pool);
        if ca == NameCa::Absent && guarded.contains(pool) {
            let message = format_args!(
                "missing, so {way} without a certificate, while other names need one for it; write client_ca, give those names a pool of \
                 their own by a rule with sni, or write client_auth = \"optional\""
            );
            context.mistake_at(&format!("{path}.tls.client_ca"), message);
        } else if of_tenants.contains(pool) {
            let message = format_args!(
                "{way} under the listener's client_ca, although a rule gives that pool to names with a CA of their own; narrow the rules \
                 or the fallback that lead there, or give these clients another pool"
            );
            context.mistake_at(&format!("{path}.rules"), message);
        }
    }
}

/// Reports the pools that a rule gives to the names of one tenant, and that the clients of another
/// tenant's CA reach, too. Tenants share a pool on purpose if each has a pattern of its own for it.
fn pools_of_other_tenants(
    context: &ConfigContext<'_>,
    config: &Config,
    path: &str,
    listener: &ListenerSettings,
    groups: &[(NameCa, NameGroup<'_>)],
) {
    let mut tenants = Vec::new();
    let mut owners: BTreeMap<&str, BTreeSet<NameCa>> = BTreeMap::new();
    for (ca, group) in groups.iter().filter(|(ca, _)| matches!(ca, NameCa::Own(_))) {
        let reach = group.reach(&listener.rules);
        for pool in reach.named.iter().filter(|pool| **pool != listener.pool) {
            owners.entry(pool).or_default().insert(*ca);
        }
        tenants.push((*ca, group.name, reach));
    }
    let invited = pools_by_own_pattern(listener, groups);
    let mut intruders = BTreeMap::new();
    for (ca, name, reach) in tenants {
        for pool in all_pools(config, listener, &reach) {
            let has_other_owner =
                owners.get(pool).is_some_and(|all| all.iter().any(|one| *one != ca));
            if has_other_owner && !invited.contains(&(pool, ca)) {
                intruders.insert(pool, name);
            }
        }
    }
    for (pool, name) in intruders {
        let message = format!(
            "{}, although a rule gives that pool to names with another client_ca; narrow the rules or the fallback that lead there, \
             or, to share the pool, give it an sni pattern for each tenant that matches no other tenant's names",
            way(name, pool)
        );
        context.mistake_at(&format!("{path}.rules"), message);
    }
}

/// The pool of each pattern that matches the names of only one CA, with that CA.
fn pools_by_own_pattern<'l>(
    listener: &'l ListenerSettings,
    groups: &[(NameCa, NameGroup<'_>)],
) -> BTreeSet<(&'l str, NameCa)> {
    let mut found = BTreeSet::new();
    for rule in &listener.rules {
        for pattern in &rule.sni {
            let matched = groups.iter().filter(|(_, group)| group.overlaps(pattern));
            let mut cas = matched.map(|(ca, _)| *ca);
            let only = cas.next().filter(|first| cas.all(|other| other == *first));
            found.extend(only.map(|ca| (rule.pool.as_str(), ca)));
        }
    }
    found
}

/// The pools that clients reach by rules or as the rest, and the fallbacks of those.
fn all_pools<'a>(
    config: &'a Config,
    listener: &'a ListenerSettings,
    reach: &Reach<'a>,
) -> Vec<&'a str> {
    let rest = reach.has_rest.then_some(listener.pool.as_str());
    let pools = reach.pools.iter().copied().chain(rest);
    // A circle of fallbacks is a mistake of its own.
    pools.flat_map(|pool| config.with_fallbacks(pool).take(config.pools.len())).collect()
}

fn way(name: Option<&str>, pool: &str) -> String {
    let name = name.map_or_else(
        || "no server name".to_owned(),
        |name| format!("the server name {}", name.escape_debug()),
    );
    format!("clients that send {name} reach pool {pool}")
}

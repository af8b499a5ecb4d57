//! Checks a listener whose certificates have client CAs of their own, so that the server name
//! decides which clients need a certificate.

use super::ListenerSettings;
use crate::config::context::ConfigContext;
use crate::config::settings::Config;
use std::collections::{BTreeMap, BTreeSet};
use tidegate_tier::rules::reach::NameGroup;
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
            let message = format_args!(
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
        let rest = reach.has_rest.then_some(listener.pool.as_str());
        if *ca == NameCa::Own {
            // Rules may list the names in use below a wildcard. The others are of no device.
            let is_wildcard = group.name.is_some_and(|name| name.starts_with('*'));
            guarded.extend(rest.filter(|_| !is_wildcard || reach.named.is_empty()));
            guarded.extend(reach.pools);
            of_tenants.extend(reach.named.into_iter().filter(|pool| *pool != listener.pool));
        } else {
            let pools = reach.pools.into_iter().chain(rest);
            // A circle of fallbacks is a mistake of its own.
            let pools = pools.flat_map(|pool| config.with_fallbacks(pool).take(config.pools.len()));
            others.extend(pools.map(|pool| (pool, (*ca, group.name))));
        }
    }
    for (pool, (ca, name)) in others {
        let name = name.map_or_else(
            || "no server name".to_owned(),
            |name| format!("the server name {}", name.escape_debug()),
        );
        let way = format!("clients that send {name} reach pool {pool}");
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

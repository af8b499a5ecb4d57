//! Checks across tables that are each valid by themselves.

use super::listener::COMPARED_MAX;
use super::pool::AFFINITIES;
use super::{ConflictIndex, ListenerSettings, addresses, capacity, legacy, timeouts};
use crate::config::context::ConfigContext;
use crate::config::nearest::did_you_mean;
use crate::config::settings::{Config, PoolConfig};
use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use tidegate_brokers::pool::Affinity;
use tidegate_relay::listener::ListenerProtocol;

pub(super) fn check(
    context: &ConfigContext<'_>,
    config: &Config,
    listeners: &[(String, ListenerSettings)],
    seen: &ConflictIndex,
) {
    let listeners_of = by_pool(&config.listeners);
    fallbacks(context, &config.pools);
    for pool in &config.pools {
        let listeners = listeners_of.get(pool.pool.name.as_str());
        affinity(context, pool, listeners.map_or(&[], Vec::as_slice));
        let name = Some(&pool.pool.name);
        let is_fallback = config.pools.iter().any(|other| fallback_of(other) == name);
        if !config.listeners.is_empty() && listeners.is_none() && !is_fallback {
            let message = "no listener uses this pool";
            context.warning_at(&format!("pools.{}", pool.pool.name), message);
        }
    }
    let pools = config.pools.iter();
    let pools: HashMap<_, _> = pools.map(|pool| (&pool.pool.name, pool)).collect();
    for (path, listener) in listeners {
        if let Some(pool) = pools.get(&listener.pool) {
            timeouts::check(context, path, listener, pool);
        }
        let legacy = listener.tls.as_ref().and_then(|tls| pools.get(tls.legacy_pool.as_ref()?));
        if let Some(pool) = legacy {
            legacy::check_pool(context, path, pool);
        }
        let route_pools = listener.routes.iter().flatten().map(|(_, pool)| pool);
        let rule_pools = listener.rules.iter().map(|rule| &rule.pool);
        for name in route_pools.chain(rule_pools).collect::<BTreeSet<_>>() {
            if let Some(pool) = pools.get(name).filter(|_| *name != listener.pool) {
                timeouts::join(context, path, listener, pool);
                timeouts::fallback(context, path, listener, pool);
            }
        }
    }
    admin_port(context, config.admin.bind, seen);
    addresses::check(context, seen, config.admin.bind);
    capacity::check(context, config, listeners);
}

/// The listeners whose clients go to a pool, each once.
fn by_pool(listeners: &[ListenerSettings]) -> HashMap<&str, Vec<&ListenerSettings>> {
    let mut found: HashMap<&str, Vec<&ListenerSettings>> = HashMap::new();
    for listener in listeners {
        for pool in listener.pools().collect::<BTreeSet<_>>() {
            found.entry(pool).or_default().push(listener);
        }
    }
    found
}

fn fallback_of(pool: &PoolConfig) -> Option<&String> {
    pool.pool.fallback.as_ref().map(|fallback| &fallback.pool)
}

/// Every fallback exists, and none leads back to where the clients came from.
fn fallbacks(context: &ConfigContext<'_>, pools: &[PoolConfig]) {
    let next = |name: &String| {
        let pool = pools.iter().find(|pool| pool.pool.name == *name);
        pool.and_then(fallback_of)
    };
    for pool in pools {
        let (own, Some(fallback)) = (&pool.pool.name, fallback_of(pool)) else {
            continue;
        };
        let path = format!("pools.{own}.fallback");
        if !pools.iter().any(|pool| pool.pool.name == *fallback) {
            let known = pools.iter().map(|pool| pool.pool.name.as_str()).filter(|name| name != own);
            let suggestion = did_you_mean(fallback, known.take(COMPARED_MAX));
            let message = format_args!(
                "no such pool (\"{fallback}\"); write the name of another one{suggestion}"
            );
            context.mistake_at(&path, message);
        } else if std::iter::successors(Some(fallback), |name| next(name))
            .take(pools.len())
            .any(|name| name == own)
        {
            context.mistake_at(&path, "leads back to this pool; leave out one of the fallbacks");
        }
    }
}

/// Affinity by client id or user name needs listeners that read the CONNECT.
fn affinity(context: &ConfigContext<'_>, pool: &PoolConfig, listeners: &[&ListenerSettings]) {
    if !matches!(pool.pool.affinity, Affinity::ClientId | Affinity::Username) {
        return;
    }
    let word = AFFINITIES.iter().find(|(_, affinity)| *affinity == pool.pool.affinity);
    let word = word.map_or("", |(word, _)| *word);
    let unread = listeners.iter();
    for listener in unread.filter(|listener| listener.protocol == ListenerProtocol::Tcp) {
        let message = format!(
            "needs the CONNECT (\"{word}\"), and listener \"{}\" has protocol \"tcp\"; none or source, \
             or protocol = \"mqtt\" on every listener of the pool",
            listener.name
        );
        context.mistake_at(&format!("pools.{}.affinity", pool.pool.name), message);
    }
}

/// The admin API shares no port with a listener: one of the two would not start.
fn admin_port(context: &ConfigContext<'_>, admin: SocketAddr, seen: &ConflictIndex) {
    let overlapping = addresses::occupied_by(admin).find_map(|addr| seen.binds.overlapping(addr));
    if let Some((bind, path)) = overlapping {
        let listener = context.describe_key(path);
        let message = format_args!(
            "{admin} overlaps {listener} ({bind}); one of the two would not start; write another port"
        );
        context.mistake_at("admin.bind", message);
    }
}

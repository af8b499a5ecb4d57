//! Checks across tables that are each valid by themselves.

use super::listener::COMPARED_MAX;
use super::pool::AFFINITIES;
use super::{
    ConflictIndex, ListenerSettings, addresses, capacity, deadlines, exemptions, goodbye, instance,
    legacy, shared_host, tenants, timeouts,
};
use crate::config::context::ConfigContext;
use crate::config::nearest::did_you_mean;
use crate::config::secrecy::without_credentials;
use crate::config::settings::{Config, PoolConfig};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;
use tidegate_brokers::pool::Affinity;
use tidegate_relay::listener::ListenerProtocol;

/// Most fallbacks in a row. Each listener has a context for each of them on every worker.
const FALLBACKS_MAX: usize = 100;

pub(super) fn check(
    context: &ConfigContext<'_>,
    config: &Config,
    listeners: &[(String, ListenerSettings)],
    seen: &ConflictIndex,
) {
    let listeners_of = by_pool(&config.listeners);
    fallbacks(context, &config.pools);
    goodbye::check_unheld(context, config);
    let used_as_fallback: HashSet<_> = config.pools.iter().filter_map(fallback_of).collect();
    for pool in &config.pools {
        let listeners = listeners_of.get(pool.pool.name.as_str());
        affinity(context, pool, listeners.map_or(&[], Vec::as_slice));
        deadlines::check(context, config, pool, listeners.map_or(&[], Vec::as_slice));
        let is_fallback = used_as_fallback.contains(&pool.pool.name);
        if !config.listeners.is_empty() && listeners.is_none() && !is_fallback {
            let message = "no listener uses this pool";
            context.warning_at(&format!("pools.{}", pool.pool.name), message);
        }
    }
    let pools = config.pools.iter();
    let pools: HashMap<_, _> = pools.map(|pool| (&pool.pool.name, pool)).collect();
    for pool in &config.pools {
        let next = |pool: &&PoolConfig| pools.get(fallback_of(pool)?).copied();
        let chain = std::iter::successors(next(&pool), next).take(FALLBACKS_MAX);
        shared_host::check_fallbacks(context, pool, chain);
    }
    let mut last_lists = None;
    for (path, listener) in listeners {
        exemptions::check(context, config, path, listener, &mut last_lists);
        tenants::check(context, config, path, listener);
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
    instance::check_admin_certificate(context, config);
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
    let next: HashMap<_, _> =
        pools.iter().map(|pool| (&pool.pool.name, fallback_of(pool))).collect();
    for pool in pools {
        let (own, Some(fallback)) = (&pool.pool.name, fallback_of(pool)) else {
            continue;
        };
        let path = format!("pools.{own}.fallback");
        if !next.contains_key(fallback) {
            let known = pools.iter().map(|pool| pool.pool.name.as_str()).filter(|name| name != own);
            let suggestion = did_you_mean(fallback, known.take(COMPARED_MAX));
            let fallback = without_credentials(fallback);
            let message = format_args!(
                "no such pool (\"{fallback}\"); write the name of another one{suggestion}"
            );
            context.mistake_at(&path, message);
            continue;
        }
        let chain = std::iter::successors(Some(fallback), |name| *next.get(name)?);
        let reached: HashSet<_> = chain.take(FALLBACKS_MAX + 1).collect();
        if reached.contains(own) {
            context.mistake_at(&path, "leads back to this pool; leave out one of the fallbacks");
        } else if reached.len() > FALLBACKS_MAX {
            // Once, because most pools of a long chain have this mistake.
            let message = format_args!("begins a chain of more than {FALLBACKS_MAX} fallbacks");
            return context.mistake_at(&path, message);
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

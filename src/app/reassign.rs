//! Moves clients that now belong to another pool, because rules have changed or a pool has recovered while they use its fallback. Their
//! connections are closed at a limited rate, so that they reconnect to the right pool.

use super::api::InstanceBackend;
use super::levelling::level_one;
use crate::close_reason::CloseReason;
use crate::listener::Settings;
use crate::pool::{FallbackSettings, Pool};
use crate::relay::ConnectionView;
use crate::running::listeners::ActiveListener;
use crate::running::pool_set::Pools;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tidegate_tier::health::fallback::FallbackChain;
use tidegate_tier::health::snapshot::EndpointSnapshot;
use tidegate_tier::rules::Rule;
use tidegate_wire::server_names::ServerNames;

/// Pools by the server name of TLS that is passed through.
type PoolsByServerName = ServerNames<Option<String>>;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Closes this instance's connections of a pool whose clients now belong to another one, at `rate` per second over all members. Returns
/// their number. In a dry run they are counted and stay.
pub(crate) fn by_rules(
    backend: &InstanceBackend,
    pool: &str,
    rate: Option<u32>,
    is_dry_run: bool,
) -> usize {
    let (pools, pool) = (backend.pools.now(), pool.to_owned());
    let of_listener = |active: &ActiveListener| {
        let mut names = PoolsByServerName::default();
        for (name, pool) in active.settings.routes.iter().flatten() {
            *names.entry(name) = Some(pool.clone());
        }
        (active.settings.name.clone(), (active.settings.clone(), names))
    };
    let listeners: HashMap<_, _> = backend.listeners.load().iter().map(of_listener).collect();
    let is_selected = move |connection: &ConnectionView<'_>| {
        let origin = connection.origin();
        // Connections of a listener that is gone belong nowhere else.
        let belongs = |(settings, names)| {
            pools_of(connection, settings, names, &pools).any(|one| one == pool)
        };
        origin.pool == pool
            && connection.endpoint().is_some()
            && listeners
                .get(&origin.listener)
                .is_some_and(|(settings, names)| !belongs((settings, names)))
    };
    if is_dry_run {
        return backend.clients.count(is_selected);
    }
    backend.clients.close(
        CloseReason::Levelled,
        is_selected,
        (rate, backend.member_count()),
        || true,
    )
}

/// The pool that a new connection of the client would go to, and the fallbacks that replace it now.
fn pools_of<'a>(
    connection: &ConnectionView<'_>,
    settings: &'a Settings,
    names: &'a PoolsByServerName,
    pools: &'a Pools,
) -> impl Iterator<Item = &'a str> {
    let facts = connection.facts();
    let by_rule = settings.rules.iter().find(|rule: &&Rule| rule.matches(&facts));
    let by_name = || names.find(facts.sni?)?.as_deref();
    let first = by_rule.map(|rule| rule.pool.as_str()).or_else(by_name).unwrap_or(&settings.pool);
    let next = move |name: &&'a str| {
        let running = pools.get(name)?;
        let fallback = running.settings.pool.fallback.as_ref()?;
        running.pool.fallback().is_on().then_some(fallback.pool.as_str())
    };
    std::iter::successors(Some(first), next)
}

/// Brings clients back from the fallbacks of pools that have been healthy for long enough. Never returns.
pub(crate) async fn watch_fallbacks(backend: Arc<InstanceBackend>) {
    let clients = &backend.clients;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let all = backend.pools.now();
        for running in &all.current {
            let fallback = running.pool.fallback();
            let Some((settings, _)) = fallback.status() else {
                continue;
            };
            fallback.set_ready(serves(&all, &settings.pool));
            if fallback.needs_trial_client()
                && !level_one(&clients.worker_slots, has_passed(&all, running.pool.name()))
            {
                fallback.skip_trial();
            }
            if fallback.calls_back() {
                bring_back(&backend, &running.pool, &settings);
            }
        }
    }
}

/// Whether a pool or its fallbacks could serve clients.
fn serves(pools: &Pools, name: &str) -> bool {
    let fallback = |name: &&str| {
        let fallback = pools.get(name)?.settings.pool.fallback.as_ref()?;
        Some(fallback.pool.as_str())
    };
    std::iter::successors(Some(name), fallback).any(|name| {
        let snapshot = pools.get(name).map(|running| running.pool.snapshot());
        snapshot.is_some_and(|now| now.borrow().endpoints.iter().any(EndpointSnapshot::serves))
    })
}

/// Selects the clients that use the fallback of this pool, also those that came to it as the fallback of another one.
fn has_passed(pools: &Pools, pool: &str) -> impl Fn(&ConnectionView<'_>) -> bool + use<> {
    let links = pools.current.iter().filter_map(|running| {
        Some((running.pool.name(), running.settings.pool.fallback.as_ref()?.pool.as_str()))
    });
    let chain = FallbackChain::through(pool, &links.collect::<Vec<_>>());
    move |connection| {
        let origin = connection.origin();
        origin.instead_of.as_deref().is_some_and(|first| chain.is_passed(first, &origin.pool))
    }
}

fn bring_back(backend: &InstanceBackend, pool: &Arc<Pool>, settings: &FallbackSettings) {
    if settings.rate == 0 {
        return;
    }
    let (clients, primary) = (&backend.clients, Arc::clone(pool));
    let is_selected = has_passed(&backend.pools.now(), pool.name());
    let should_continue = move || !primary.fallback().is_on();
    let pace = (Some(settings.rate), backend.member_count());
    let connections = clients.close(CloseReason::Levelled, is_selected, pace, should_continue);
    if connections > 0 {
        let (pool, fallback) = (pool.name(), &settings.pool);
        tracing::info!(pool, fallback, connections, "clients come back from the fallback");
    }
}

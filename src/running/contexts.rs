//! Builds what the connections of a listener share, for each worker: one context for the listener's
//! own pool, and one for each pool that a rule, a server name, `tls.legacy_pool` or a fallback
//! leads to.

use super::pool_set::Pools;
use crate::config::Config;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use tidegate_brokers::pool::Transport;
use tidegate_relay::goodbye::Goodbyes;
use tidegate_relay::listener::{ListenerProtocol, Settings};
use tidegate_relay::relay::WorkerSlot;
use tidegate_relay::relay::{
    AbuseTracker, ConnectionOrigin, LEGACY_RULE, ListenerContext, MqttRules,
    Settings as RelaySettings, ZoneContexts,
};
use tidegate_runtime::metrics::Metrics;
use tidegate_tls::{Store, TenantCas};

/// What the contexts of all listeners have in common.
pub(crate) struct ContextDependencies<'a> {
    pub(crate) worker_slots: &'a [WorkerSlot],
    pub(crate) metrics: &'a Metrics,
    pub(crate) abuse_tracker: &'a Arc<AbuseTracker>,
    pub(crate) goodbyes: &'a Arc<Goodbyes>,
    pub(crate) config: &'a Config,
    pub(crate) pools: &'a Pools,
    pub(crate) tenants: &'a TenantsByPool,
}

/// The owners of the reserved pools.
pub(crate) type TenantsByPool = HashMap<String, Arc<TenantCas>>;

/// `stores`: those of all listeners with TLS.
pub(crate) fn tenants_by_pool(config: &Config, stores: &[&Arc<Store>]) -> TenantsByPool {
    let pools = config.reserved_pools.iter().map(|(pool, owners)| {
        let owners = owners.iter().filter_map(|ca| {
            let store = stores.iter().find(|store| store.name() == ca.listener)?;
            Some((Arc::clone(store), ca.file.clone()))
        });
        (pool.clone(), Arc::new(TenantCas::new(owners)))
    });
    pools.collect()
}

/// One listener. Each method returns a context for each worker, and those share their settings.
struct Builder<'a> {
    shared: &'a ContextDependencies<'a>,
    settings: &'a Settings,
    store: Option<&'a Arc<Store>>,
    relay: &'a Arc<RelaySettings>,
}

/// What led a client to a pool.
#[derive(Clone, Copy, Default)]
struct PoolRoute<'a> {
    rule: Option<&'a RouteRule>,
    instead_of: Option<&'a str>,
}

/// A rule as operators see it.
struct RouteRule {
    /// For logs and `tidegate why`.
    text: String,
    /// For metrics.
    label: String,
    pool: String,
}

impl ContextDependencies<'_> {
    /// The contexts of a listener, one for each worker.
    pub(crate) fn contexts(
        &self,
        settings: &Settings,
        store: Option<&Arc<Store>>,
    ) -> Vec<Arc<ListenerContext>> {
        let mut relay = settings.relay.clone();
        if let Some(ws) = &mut relay.ws {
            ws.headers_of_pools = self.headers_of_pools(settings);
        }
        Builder { shared: self, settings, store, relay: &Arc::new(relay) }.listener()
    }

    /// The `ws.headers` of all pools that the clients of a listener can reach, each once.
    fn headers_of_pools(&self, settings: &Settings) -> Vec<String> {
        let chosen: BTreeSet<_> = settings.pools().collect();
        let reached = chosen.into_iter().flat_map(|pool| self.config.with_fallbacks(pool));
        let mut headers = BTreeSet::new();
        for running in reached.filter_map(|pool| self.pools.get(pool)) {
            if let Transport::Ws(upstream) = &running.settings.pool.transport {
                headers.extend(upstream.headers.iter().cloned());
            }
        }
        Vec::from_iter(headers)
    }
}

impl Builder<'_> {
    fn listener(&self) -> Vec<Arc<ListenerContext>> {
        let without_rules = self.of_pool(&self.settings.pool, PoolRoute::default());
        let Settings { routes, rules, .. } = self.settings;
        let legacy = self.settings.legacy_pool().map(|pool| self.legacy(pool));
        if routes.is_none() && legacy.is_none() && rules.is_empty() {
            return without_rules;
        }
        let mut contexts: Vec<_> = (without_rules.iter().enumerate())
            .map(|(worker, own)| ListenerContext {
                routes: routes.as_ref().map(|_| Box::default()),
                legacy: legacy.as_ref().map(|legacy| Arc::clone(&legacy[worker])),
                rules: Vec::with_capacity(rules.len()),
                without_rules: Some(Arc::clone(own)),
                ..ListenerContext::clone(own)
            })
            .collect();
        for (name, pool) in routes.iter().flatten() {
            let tables = contexts.iter_mut().filter_map(|context| context.routes.as_mut());
            for (table, target) in tables.zip(self.of_pool(pool, PoolRoute::default())) {
                *table.entry(name) = Some(target);
            }
        }
        for rule in rules.iter().cloned().map(Arc::new) {
            let shown =
                RouteRule { text: rule.to_string(), label: rule.label(), pool: rule.pool.clone() };
            for (context, target) in contexts.iter_mut().zip(self.of_rule(&shown)) {
                context.rules.push((Arc::clone(&rule), target));
            }
        }
        contexts.into_iter().map(Arc::new).collect()
    }

    fn of_rule(&self, rule: &RouteRule) -> Vec<Arc<ListenerContext>> {
        self.of_pool(&rule.pool, PoolRoute { rule: Some(rule), ..PoolRoute::default() })
    }

    /// The contexts for `tls.legacy_pool`, which treat this listener as if it passed TLS through.
    fn legacy(&self, pool: &str) -> Vec<Arc<ListenerContext>> {
        let mut settings = self.settings.clone();
        (settings.protocol, settings.routes) = (ListenerProtocol::Tcp, Some(Vec::new()));
        (settings.relay.mqtt, settings.relay.ws) = (MqttRules::default(), None);
        let rule =
            RouteRule { text: LEGACY_RULE.into(), label: LEGACY_RULE.into(), pool: pool.into() };
        let relay = &Arc::new(settings.relay.clone());
        Builder { settings: &settings, store: None, relay, ..*self }.of_rule(&rule)
    }

    /// The contexts of one pool, with its fallbacks: the configuration was checked to have no loop
    /// of them.
    fn of_pool(&self, name: &str, route: PoolRoute<'_>) -> Vec<Arc<ListenerContext>> {
        let ContextDependencies {
            worker_slots,
            metrics,
            abuse_tracker,
            goodbyes,
            config,
            pools,
            tenants,
        } = self.shared;
        let settings = self.settings;
        let running = pools.get(name).expect("the configuration was checked: every pool exists");
        let fallback = running.settings.pool.fallback.as_ref().map(|fallback| {
            let route = PoolRoute { instead_of: Some(route.instead_of.unwrap_or(name)), ..route };
            self.of_pool(&fallback.pool, route)
        });
        let origin = Arc::new(ConnectionOrigin {
            listener: settings.name.clone(),
            pool: name.to_owned(),
            rule: route.rule.map(|rule| rule.text.clone()),
            instead_of: route.instead_of.map(str::to_owned),
            keeper: None,
        });
        // With routes, the client's own TLS goes through to the broker and is not encrypted again.
        let outbound = running.settings.tls.clone().filter(|_| settings.routes.is_none());
        let outbound = outbound.map(Arc::new);
        // Beside `client_ca`, a `legacy_pool` needs the operator's word that its brokers verify the
        // clients.
        let brokers_verify = settings.routes.is_some()
            && settings.tls.as_ref().is_some_and(|tls| tls.clients.ca.is_some());
        let tenants =
            tenants.get(name).filter(|_| !settings.is_client_auth_optional() && !brokers_verify);
        let zones = running.settings.pool.zones.clone().filter(|zones| zones.own.is_some());
        let zones = zones.map(Arc::new);
        let contexts = worker_slots.iter().enumerate().map(|(worker, worker_slot)| {
            let context = ListenerContext {
                origin: Arc::clone(&origin),
                parse_mqtt: settings.protocol != ListenerProtocol::Tcp,
                settings: Arc::clone(self.relay),
                pool: Arc::clone(&running.pool),
                tenants: tenants.cloned(),
                tls: self.store.cloned(),
                routes: None,
                legacy: None,
                rules: Vec::new(),
                without_rules: None,
                fallback: None,
                goodbyes: Arc::clone(goodbyes),
                outbound: outbound.clone(),
                tallies: metrics.listeners.for_worker(&settings.name, &settings.pool, worker),
                // Also for clients that go on to a fallback.
                by_rule: route.rule.map(|rule| {
                    let labels = [settings.name.clone(), rule.label.clone(), rule.pool.clone()];
                    metrics.rules.for_worker(labels, worker)
                }),
                by_zone: None,
                registry: Arc::clone(&worker_slot.registry),
                clock: worker_slot.clock.clone(),
                handshakes_max: config.limits.handshakes_max,
                abuse_tracker: Arc::clone(abuse_tracker),
                access: config.log.access,
            };
            let by_zone = zones.clone().map(|zones| {
                let [near, far] = [true, false].map(|is_near| {
                    let tallies = metrics.listeners.for_zone(&settings.name, name, is_near, worker);
                    Arc::new(ListenerContext { tallies, ..context.clone() })
                });
                ZoneContexts { zones, near, far }
            });
            let fallback = fallback.as_ref().map(|contexts| Arc::clone(&contexts[worker]));
            Arc::new(ListenerContext { fallback, by_zone, ..context })
        });
        contexts.collect()
    }
}

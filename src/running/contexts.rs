//! Builds what the connections of a listener share, for each worker: one context for the listener's own pool, and one for each pool that a
//! rule, a server name, `tls.legacy_pool` or a fallback leads to.

use super::pool_set::Pools;
use crate::config::Config;
use std::sync::Arc;
use tidegate_brokers::pool::Pool;
use tidegate_relay::listener::{ListenerProtocol, Settings, WorkerSlot};
use tidegate_relay::relay::{
    AbuseTracker, ConnectionOrigin, LEGACY_RULE, ListenerContext, MqttRules, SniRoutes,
    ZoneContexts,
};
use tidegate_relay::wills::Wills;
use tidegate_runtime::metrics::Metrics;
use tidegate_tier::rules::Rule;
use tidegate_tls::Store;

/// What the contexts of all listeners have in common.
pub(crate) struct ContextDependencies<'a> {
    pub(crate) worker_slots: &'a [WorkerSlot],
    pub(crate) metrics: &'a Metrics,
    pub(crate) abuse_tracker: &'a Arc<AbuseTracker>,
    pub(crate) wills: &'a Arc<Wills>,
    pub(crate) config: &'a Config,
    pub(crate) pools: &'a Pools,
}

/// One listener on one worker.
struct Builder<'a> {
    shared: &'a ContextDependencies<'a>,
    settings: &'a Settings,
    store: Option<&'a Arc<Store>>,
    worker: usize,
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
        let of_worker = |worker| Builder { shared: self, settings, store, worker }.listener();
        (0..self.worker_slots.len()).map(of_worker).collect()
    }

    fn pool(&self, name: &str) -> &Arc<Pool> {
        &self.pools.get(name).expect("the configuration was checked: every pool exists").pool
    }
}

impl Builder<'_> {
    fn listener(&self) -> Arc<ListenerContext> {
        let Settings { routes, rules, .. } = self.settings;
        let routes = routes.as_ref().map(|configured| {
            let mut routes = SniRoutes::default();
            for (name, pool) in configured {
                *routes.entry(name) = Some(Arc::new(self.context(pool, PoolRoute::default())));
            }
            routes
        });
        let by_rule = |rule: &Rule| {
            let shown =
                RouteRule { text: rule.to_string(), label: rule.label(), pool: rule.pool.clone() };
            (rule.clone(), self.of_rule(&shown))
        };
        let rules: Vec<_> = rules.iter().map(by_rule).collect();
        let own = self.context(&self.settings.pool, PoolRoute::default());
        let legacy = self.settings.legacy_pool().map(|pool| self.legacy(pool));
        let has_rules = routes.is_some() || legacy.is_some() || !rules.is_empty();
        let without_rules = has_rules.then(|| Arc::new(own.clone()));
        Arc::new(ListenerContext { routes, legacy, rules, without_rules, ..own })
    }

    fn of_rule(&self, rule: &RouteRule) -> Arc<ListenerContext> {
        Arc::new(self.context(&rule.pool, PoolRoute { rule: Some(rule), ..PoolRoute::default() }))
    }

    /// The same listener as if it passed TLS through.
    fn legacy(&self, pool: &str) -> Arc<ListenerContext> {
        let mut settings = self.settings.clone();
        (settings.protocol, settings.routes) = (ListenerProtocol::Tcp, Some(Vec::new()));
        (settings.relay.mqtt, settings.relay.ws) = (MqttRules::default(), None);
        let rule =
            RouteRule { text: LEGACY_RULE.into(), label: LEGACY_RULE.into(), pool: pool.into() };
        Builder { settings: &settings, store: None, ..*self }.of_rule(&rule)
    }

    /// The context of one pool, with its fallbacks: the configuration was checked to have no loop of them.
    fn context(&self, name: &str, route: PoolRoute<'_>) -> ListenerContext {
        let ContextDependencies { worker_slots, metrics, abuse_tracker, wills, config, pools } =
            self.shared;
        let Self { settings, worker, .. } = *self;
        let pool = self.shared.pool(name);
        let of_pool = pools.get(name).map(|running| &running.settings);
        let outbound = of_pool.and_then(|settings| settings.tls.clone());
        let rule = route.rule.map(|rule| rule.text.clone());
        let fallback = of_pool.and_then(|settings| settings.pool.fallback.as_ref());
        let fallback = fallback.map(|fallback| {
            let route = PoolRoute { instead_of: Some(route.instead_of.unwrap_or(name)), ..route };
            Arc::new(self.context(&fallback.pool, route))
        });
        // Also for clients that go on to a fallback.
        let by_rule = route.rule.map(|rule| {
            let labels = [settings.name.clone(), rule.label.clone(), rule.pool.clone()];
            metrics.rules.for_worker(labels, worker)
        });
        let origin = Arc::new(ConnectionOrigin {
            listener: settings.name.clone(),
            pool: name.to_owned(),
            rule,
            instead_of: route.instead_of.map(str::to_owned),
        });
        let worker_slot = &worker_slots[worker];
        // With routes, the client's own TLS goes through to the broker and is not encrypted again.
        let outbound = outbound.filter(|_| settings.routes.is_none());
        let one = |tallies, by_zone| ListenerContext {
            origin: Arc::clone(&origin),
            parse_mqtt: settings.protocol != ListenerProtocol::Tcp,
            settings: settings.relay.clone(),
            pool: Arc::clone(pool),
            tls: self.store.cloned(),
            routes: None,
            legacy: None,
            rules: Vec::new(),
            without_rules: None,
            fallback: None,
            wills: Arc::clone(wills),
            outbound: outbound.clone(),
            tallies,
            by_rule: by_rule.clone(),
            by_zone,
            registry: Arc::clone(&worker_slot.registry),
            clock: worker_slot.clock.clone(),
            handshakes_max: config.limits.handshakes(),
            abuse_tracker: Arc::clone(abuse_tracker),
            access: config.log.access,
        };
        let zones = of_pool.and_then(|settings| settings.pool.zones.clone());
        let by_zone = zones.filter(|zones| zones.own.is_some()).map(|zones| {
            let of = |is_near| {
                let tallies = metrics.listeners.for_zone(&settings.name, name, is_near, worker);
                Arc::new(one(tallies, None))
            };
            ZoneContexts { zones, near: of(true), far: of(false) }
        });
        let tallies = metrics.listeners.for_worker(&settings.name, &settings.pool, worker);
        ListenerContext { fallback, ..one(tallies, by_zone) }
    }
}

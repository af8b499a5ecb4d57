//! What the connections of a listener share.

use super::abuse_tracker::AbuseTracker;
use super::details::ConnectionOrigin;
use super::migration::ConnectionState;
use super::registry::ConnectionRegistry;
use super::settings::{AccessLog, Settings};
use super::worker_clock::WorkerClock;
use crate::goodbye::Goodbyes;
use std::path::PathBuf;
use std::sync::Arc;
use tidegate_brokers::pool::{Pool, Zones};
use tidegate_runtime::metrics::{ListenerTallies, RuleTallies};
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::rules::{ClientFacts, Rule, normalize_sni};
use tidegate_tls as tls;
use tidegate_wire::server_names::ServerNames;

/// What logs, metrics and `tidegate why` show as the rule for clients of `tls.legacy_pool`.
pub const LEGACY_RULE: &str = "tls.legacy_pool";

/// The contexts of other pools by TLS server name; `None` only while they are built.
pub type SniRoutes = ServerNames<Option<Arc<ListenerContext>>>;

/// Two copies of a context with separate tallies, one for near brokers and one for far ones. So the
/// bytes of a connection are counted by zone, and a message costs no more.
#[derive(Clone, Debug)]
pub struct ZoneContexts {
    /// Decides which of the two applies.
    pub zones: Arc<Zones>,
    /// For brokers in the zone of this instance.
    pub near: Arc<ListenerContext>,
    /// For all others.
    pub far: Arc<ListenerContext>,
}

impl ZoneContexts {
    /// The context for connections to a broker.
    pub fn of(&self, endpoint: EndpointId) -> &Arc<ListenerContext> {
        if self.zones.is_near(endpoint.addr().ip()) { &self.near } else { &self.far }
    }
}

/// What all connections of one listener on one worker share.
///
/// There is one for each rule and worker, so all that is large is behind a pointer.
#[derive(Clone, Debug)]
pub struct ListenerContext {
    /// The names of listener and pool.
    pub origin: Arc<ConnectionOrigin>,
    /// Read the CONNECT before choosing a broker; `false` forwards bytes unchanged.
    pub parse_mqtt: bool,
    /// Timeouts and limits.
    pub settings: Arc<Settings>,
    /// The pool that chooses the brokers.
    pub pool: Arc<Pool>,
    /// Set if the pool is reserved for tenants: only the clients of these CAs may use it.
    pub tenants: Option<Arc<tls::TenantCas>>,
    /// Terminate TLS with this identity.
    pub tls: Option<Arc<tls::Store>>,
    /// Pass TLS through: the client's server name selects one of these contexts. Without a match
    /// this one is used.
    pub routes: Option<Box<SniRoutes>>,
    /// `tls.legacy_pool`: passes clients through that [`Self::tls`] cannot serve.
    pub legacy: Option<Arc<Self>>,
    /// The listener's rules, with the contexts of their pools. Empty in those contexts.
    pub rules: Vec<(Arc<Rule>, Arc<Self>)>,
    /// A copy of this context without `routes`, `legacy` and `rules`, if it has any. A joined
    /// client changes to the copy, or it would keep the contexts of all rules alive after a
    /// reload.
    pub without_rules: Option<Arc<Self>>,
    /// This listener's context for the fallback pool, to which clients go while this pool accepts
    /// none.
    pub fallback: Option<Arc<Self>>,
    /// The held wills of the instance.
    pub goodbyes: Arc<Goodbyes>,
    /// Use TLS towards the brokers.
    pub outbound: Option<Arc<tls::OutboundTls>>,
    /// The worker's counters for the listener.
    pub tallies: Arc<ListenerTallies>,
    /// The worker's counters for the rule that leads here.
    pub by_rule: Option<Arc<RuleTallies>>,
    /// What replaces this context once the broker is known, if the pool has zones.
    pub by_zone: Option<ZoneContexts>,
    /// The worker's connections.
    pub registry: Arc<ConnectionRegistry>,
    /// The worker's clock.
    pub clock: WorkerClock,
    /// How many steps of TLS handshakes the worker computes in one turn.
    pub handshakes_max: u32,
    /// Counts violations of clients.
    pub abuse_tracker: Arc<AbuseTracker>,
    /// Which connections are logged.
    pub access: AccessLog,
}

impl ListenerContext {
    /// The context that the first matching rule selects.
    pub(super) fn by_rules(&self, client: &ClientFacts<'_>) -> Option<&Arc<Self>> {
        let mut rules = self.rules.iter();
        rules.find(|(rule, _)| rule.matches(client)).map(|(_, context)| context)
    }

    /// The owners' CAs of the pool of the first rule for this server name, if that is reserved.
    pub(super) fn tenant_cas_of(&self, server_name: Option<&str>) -> &[PathBuf] {
        // Most listeners have no tenants, and need not match any pattern for this.
        let has_tenants = self.rules.iter().any(|(_, context)| context.tenants.is_some());
        let Some(name) = server_name.filter(|_| has_tenants).map(normalize_sni) else {
            return &[];
        };
        let is_for_name = |rule: &Rule| rule.sni.iter().any(|one| one.matches(name.as_bytes()));
        let first = self.rules.iter().find(|(rule, _)| is_for_name(rule));
        let tenants = first.and_then(|(_, context)| context.tenants.as_deref());
        tenants.map(tls::TenantCas::files).unwrap_or_default()
    }

    /// The context for a client that another process has joined to a broker.
    pub(super) fn for_adopted(self: &Arc<Self>, state: &ConnectionState) -> Arc<Self> {
        let client = &state.details.facts(state.client);
        // Connections whose TLS is terminated here never move, so this one is passed through.
        if let Some(legacy) = self.legacy.as_ref().filter(|_| !client.is_mqtt) {
            return legacy.for_adopted(state);
        }
        let by_name = self.routes.as_ref().and_then(|routes| routes.find(client.sni?)?.as_ref());
        let by_rule = self.by_rules(client);
        let near = [by_rule, by_name, Some(self)];
        let near = near.into_iter().flatten().flat_map(Self::with_fallbacks);
        let all = near.chain(self.rules.iter().map(|(_, context)| context));
        let same = all.filter(|context| {
            context.origin.pool == state.pool && context.origin.instead_of == state.instead_of
        });
        // A client stays with the rule that has chosen its pool, as it does in a reload.
        let has_rule = |context: &&Arc<Self>| context.origin.rule == state.rule;
        Arc::clone(same.clone().find(has_rule).or_else(|| same.clone().next()).unwrap_or(self))
    }

    /// The context of the records with this origin, if this one is that of the listener that goes
    /// on in their listener's place. A record forwards nothing, so it needs no routes.
    #[must_use]
    pub fn for_records(&self, origin: ConnectionOrigin) -> Self {
        let plain = self.without_rules.as_deref().unwrap_or(self);
        Self { origin: Arc::new(origin), fallback: None, by_zone: None, ..plain.clone() }
    }

    fn with_fallbacks(self: &Arc<Self>) -> impl Iterator<Item = &Arc<Self>> + Clone {
        std::iter::successors(Some(self), |context| context.fallback.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With 500 rules and 96 workers, each byte costs 48 kB.
    #[test]
    fn a_context_is_small() {
        let size = size_of::<ListenerContext>();
        assert!(size <= 184, "{size}");
    }
}

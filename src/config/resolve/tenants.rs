//! Finds the pools that rules reserve for tenants, and checks the listeners against them. A tenant
//! is a client CA that only some certificates of a listener have.
//!
//! The relay keeps strangers out of a reserved pool, connection by connection. So what a renewed
//! certificate can cause is only a warning here: it must not fail the next reload or start.

use super::ListenerSettings;
use super::tls::verifies_clients;
use crate::config::context::ConfigContext;
use crate::config::settings::{Config, ReservedPools, TenantCa};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use tidegate_tier::rules::reach::{NameGroup, Reach};
use tidegate_tier::rules::reservations::{NamesWithTenant, reservations, selected_by_name};
use tidegate_tls::{NameCa, ServedName};

/// The names of a listener's certificates. Empty unless some have client CAs of their own.
struct ListenerNames<'a> {
    served: &'a [ServedName],
    all_names: BTreeSet<&'a str>,
}

impl<'a> ListenerNames<'a> {
    /// `path`: the key path of the listener.
    fn new(of_tables: &'a BTreeMap<String, Vec<ServedName>>, path: &str) -> Self {
        let served = of_tables.get(&format!("{path}.tls")).map_or(&[][..], Vec::as_slice);
        Self { served, all_names: served.iter().filter_map(|one| one.name.as_deref()).collect() }
    }

    /// In the order of `served`.
    fn groups(&self) -> Vec<NamesWithTenant<'_>> {
        let groups = self.served.iter().map(|one| {
            let has_ca = one.ca != NameCa::Absent;
            let name = one.name.as_deref();
            (one.ca.tenant(), NameGroup { name, all_names: &self.all_names, has_ca })
        });
        groups.collect()
    }
}

/// The reserved pools of all listeners, which come with their key paths.
pub(super) fn reserve(
    context: &ConfigContext<'_>,
    listeners: &[(String, ListenerSettings)],
) -> ReservedPools {
    let served = context.served_names.borrow();
    let mut reserved = ReservedPools::new();
    for (path, listener) in listeners.iter().filter(|(_, one)| !one.is_client_auth_optional()) {
        let names = ListenerNames::new(&served, path);
        for (pool, owners) in reservations(&listener.rules, &listener.pool, &names.groups()) {
            if owners.is_empty() {
                let message = format_args!(
                    "the patterns for pool {pool} match the names of several tenants, so it is reserved for none of them; give each \
                     tenant an sni pattern that matches no other tenant's names, also if they are to share the pool"
                );
                context.lockout_at(&format!("{path}.rules"), message);
            }
            let is_owner = |one: &&ServedName| one.ca.tenant().is_some_and(|n| owners.contains(&n));
            let files = names.served.iter().filter(is_owner).filter_map(|one| one.ca_file.clone());
            let cas = files.map(|file| TenantCa { listener: listener.name.clone(), file });
            reserved.entry(pool.to_owned()).or_default().extend(cas);
        }
    }
    reserved
}

/// `path`: the key path of the listener.
pub(super) fn check(
    context: &ConfigContext<'_>,
    config: &Config,
    path: &str,
    listener: &ListenerSettings,
) {
    let served = context.served_names.borrow();
    let names = ListenerNames::new(&served, path);
    let check = TenantCheck { context, config, path, listener };
    let groups = names.groups();
    if !groups.is_empty() {
        check.uncovered_patterns(&groups);
    }
    if listener.is_client_auth_optional() {
        return;
    }
    if groups.is_empty() {
        check.refused_listener();
    } else {
        check.refused_names(names.served, &groups);
        check.open_pools(&groups);
    }
}

/// The checks of one listener.
struct TenantCheck<'a> {
    context: &'a ConfigContext<'a>,
    config: &'a Config,
    path: &'a str,
    listener: &'a ListenerSettings,
}

impl<'a> TenantCheck<'a> {
    /// Reports the patterns that match no name of a certificate, and so no client.
    fn uncovered_patterns(&self, groups: &[NamesWithTenant<'_>]) {
        for (index, rule) in self.listener.rules.iter().enumerate() {
            let patterns = rule.sni.iter();
            for pattern in patterns.filter(|one| !groups.iter().any(|(_, it)| it.overlaps(one))) {
                let message = format!(
                    "\"{}\" matches no client: where certificates have their own client_ca, a rule matches only names that a certificate of \
                     the listener covers; add a certificate for that name, or remove the pattern",
                    pattern.as_str()
                );
                let key = format!("{}.rules[{index}].sni", self.path);
                // A balancer in front that has terminated TLS sends names of its own certificates.
                if self.listener.relay.accept_proxy.is_empty() {
                    self.context.lockout_at(&key, message);
                } else {
                    let message = format_args!("unless a balancer ends TLS, {message}");
                    self.context.warning_at(&key, message);
                }
            }
        }
    }

    /// Reports the reserved pools to which a listener without tenants sends clients.
    fn refused_listener(&self) {
        let tls = self.listener.tls.as_ref().filter(|tls| verifies_clients(Some(tls)));
        let ca_file = tls.and_then(|tls| tls.clients.ca.as_deref());
        let pools = self.listener.pools();
        let closed: BTreeSet<_> = pools.filter_map(|pool| self.closed_to(ca_file, pool)).collect();
        for pool in closed {
            let reservation = self.reservation(pool);
            if tls.is_some() {
                let message = format_args!(
                    "{reservation}, so the clients of this listener's other CAs are refused there"
                );
                self.context.warning_at(self.path, message);
            } else {
                let message = format_args!(
                    "{reservation}, and this listener sends clients there without a certificate, which are all refused; give it the \
                     tenant's client_ca, or give these clients another pool, which may have the same brokers"
                );
                self.context.lockout_at(self.path, message);
            }
        }
    }

    /// Warns of the reserved pools to which server names of other certificates lead.
    fn refused_names(&self, served: &[ServedName], groups: &[NamesWithTenant<'a>]) {
        let mut closed = BTreeMap::new();
        for (one, (_, group)) in served.iter().zip(groups) {
            for pool in self.chosen_pools(&group.reach(&self.listener.rules)) {
                let pool = self.closed_to(one.ca_file.as_deref(), pool);
                closed.extend(pool.map(|pool| (pool, group.name)));
            }
        }
        for (pool, name) in closed {
            let message = format_args!(
                "{}, but {} are sent there, too, and are refused unless they are the tenant's; check the names of the certificates, the rules \
                 and the fallbacks",
                self.reservation(pool),
                senders_of(name)
            );
            self.context.warning_at(&format!("{}.rules", self.path), message);
        }
    }

    /// Reports the pools that no rule reserves, and that clients reach both under a tenant's CA and
    /// without a certificate.
    fn open_pools(&self, groups: &[NamesWithTenant<'a>]) {
        let rules = &self.listener.rules;
        let with_rule: BTreeSet<_> =
            selected_by_name(rules, groups).into_values().flatten().collect();
        let mut guarded = BTreeSet::new();
        let mut of_spare_names = BTreeSet::new();
        let mut open = BTreeMap::new();
        for (tenant, group) in groups {
            let mut reach = group.reach(rules);
            match tenant {
                // A renewal may add a name that none of the tenant's rules has.
                Some(tenant) if reach.named.is_empty() && with_rule.contains(tenant) => {
                    of_spare_names.extend(self.chosen_pools(&reach));
                }
                Some(_) => {
                    // Rules may list the names in use below a wildcard. The others are of no device.
                    let is_wildcard = group.name.is_some_and(|name| name.starts_with('*'));
                    reach.has_rest &= !is_wildcard || reach.named.is_empty();
                    guarded.extend(self.chosen_pools(&reach));
                }
                None if group.has_ca => {}
                None => {
                    for first in self.chosen_pools(&reach) {
                        let pools = self.with_fallbacks(first);
                        let pools = pools
                            .take_while(|pool| !self.config.reserved_pools.contains_key(*pool));
                        open.extend(pools.map(|pool| (pool, group.name)));
                    }
                }
            }
        }
        for (pool, name) in open {
            let key = format!("{}.tls.client_ca", self.path);
            let message = format!(
                "missing, so {} reach pool {pool} without a certificate, while other names need one for it; write client_ca, give those \
                 names a pool of their own by a rule with sni, or write client_auth = \"optional\"",
                senders_of(name)
            );
            if guarded.contains(pool) {
                self.context.mistake_at(&key, message);
            } else if of_spare_names.contains(pool) {
                self.context.warning_at(&key, message);
            }
        }
    }

    /// The pools that clients reach by rules or as the rest, without their fallbacks.
    fn chosen_pools(&self, reach: &Reach<'a>) -> Vec<&'a str> {
        let rest = reach.has_rest.then_some(self.listener.pool.as_str());
        reach.pools.iter().copied().chain(rest).collect()
    }

    fn with_fallbacks(&self, pool: &'a str) -> impl Iterator<Item = &'a str> {
        // A circle of fallbacks is a mistake of its own.
        self.config.with_fallbacks(pool).take(self.config.pools.len())
    }

    /// The first of a pool and its fallbacks that is reserved for other CAs than those of `ca_file`.
    fn closed_to(&self, ca_file: Option<&Path>, pool: &'a str) -> Option<&'a str> {
        let reserved = &self.config.reserved_pools;
        if reserved.is_empty() {
            return None;
        }
        self.with_fallbacks(pool).find(|pool| {
            // A pool without owners has been reported.
            let owners = reserved.get(*pool).filter(|owners| !owners.is_empty());
            owners.is_some_and(|owners| owners.iter().all(|ca| Some(&*ca.file) != ca_file))
        })
    }

    /// Says for whom a pool is reserved.
    fn reservation(&self, pool: &str) -> String {
        let owners = self.config.reserved_pools[pool].iter();
        let files: BTreeSet<_> = owners.map(|ca| ca.file.display().to_string()).collect();
        let files = Vec::from_iter(files).join(" and ");
        format!("a rule reserves pool {pool} for the clients of {files}")
    }
}

fn senders_of(name: Option<&str>) -> String {
    name.map_or_else(
        || "clients that send no server name".to_owned(),
        |name| format!("clients that send the server name {}", name.escape_debug()),
    )
}

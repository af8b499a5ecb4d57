//! Which pools the rules of a listener reserve for tenants.
//!
//! A tenant is a client CA that only some certificates of the listener have. A rule that selects a
//! tenant's server names reserves its pool for that tenant. Certificates gain names when they are
//! renewed, so a name that has strayed into another certificate must neither end a reservation nor
//! add an owner to it.

use super::Rule;
use super::reach::NameGroup;
use std::collections::{BTreeMap, BTreeSet};
use tidegate_wire::mqtt::Pattern;

/// The number of a tenant's CA within its listener.
pub type TenantNumber = usize;

/// The clients of one server name, with their tenant. `None`: the listener's own CA, or no CA.
pub type NamesWithTenant<'a> = (Option<TenantNumber>, NameGroup<'a>);

/// Tenants by pool.
pub type Reservations<'r> = BTreeMap<&'r str, BTreeSet<TenantNumber>>;

/// The reserved pools with their owners. A pool has no owner if the rules leave open which of
/// several tenants it is for. `shared_pool` is the listener's own, which is never reserved.
pub fn reservations<'r>(
    rules: &'r [Rule],
    shared_pool: &str,
    groups: &[NamesWithTenant<'_>],
) -> Reservations<'r> {
    let selected = selected_by_name(rules, groups);
    let mut reserved = Reservations::new();
    for rule in rules {
        let Some(tenants) = selected.get(rule.pool.as_str()) else {
            continue;
        };
        let owners = rule.sni.iter().filter_map(|pattern| owner_of(pattern, groups));
        reserved.entry(&rule.pool).or_default().extend(owners.filter(|one| tenants.contains(one)));
    }
    let with_own_pattern: BTreeSet<_> = reserved.values().flatten().copied().collect();
    for (pool, owners) in reserved.iter_mut().filter(|(_, owners)| owners.is_empty()) {
        // Its patterns match several tenants. Those with a pattern of their own belong elsewhere.
        let mut tenants = selected[pool].clone();
        if tenants.len() > 1 {
            tenants.retain(|tenant| !with_own_pattern.contains(tenant));
        }
        if tenants.len() == 1 {
            *owners = tenants;
        }
    }
    // If the only name of a tenant's rule has strayed, no rule selects that tenant any more.
    let with_rule: BTreeSet<_> = selected.values().flatten().copied().collect();
    for rule in rules.iter().filter(|rule| !selected.contains_key(rule.pool.as_str())) {
        let above = rule.sni.iter().filter_map(|pattern| wildcard_above(pattern, groups));
        for tenant in above.filter(|tenant| !with_rule.contains(tenant)) {
            reserved.entry(&rule.pool).or_default().insert(tenant);
        }
    }
    reserved.remove(shared_pool);
    reserved
}

/// The tenants that rules send to each pool by their server names.
pub fn selected_by_name<'r>(rules: &'r [Rule], groups: &[NamesWithTenant<'_>]) -> Reservations<'r> {
    let mut selected = Reservations::new();
    for (tenant, group) in groups {
        let Some(tenant) = tenant else {
            continue;
        };
        for pool in group.reach(rules).named {
            selected.entry(pool).or_default().insert(*tenant);
        }
    }
    selected
}

/// The only tenant whose names the pattern matches, or else the one that has the pattern itself as
/// a name.
fn owner_of(pattern: &Pattern, groups: &[NamesWithTenant<'_>]) -> Option<TenantNumber> {
    let matched = groups.iter().filter(|(_, group)| group.overlaps(pattern));
    let tenants: BTreeSet<_> = matched.filter_map(|(tenant, _)| *tenant).collect();
    if tenants.len() == 1 { tenants.first().copied() } else { holder_of(pattern.as_str(), groups) }
}

/// The tenant whose wildcard covers the pattern, if that is a name of the listener's own.
fn wildcard_above(pattern: &Pattern, groups: &[NamesWithTenant<'_>]) -> Option<TenantNumber> {
    let name = pattern.as_str();
    groups.iter().find(|(tenant, group)| tenant.is_none() && group.name == Some(name))?;
    let (_, parent) = name.split_once('.')?;
    holder_of(&format!("*.{parent}"), groups)
}

fn holder_of(name: &str, groups: &[NamesWithTenant<'_>]) -> Option<TenantNumber> {
    groups.iter().find(|(_, group)| group.name == Some(name))?.0
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `names`: `NAME=TENANT`, or a name of the listener's own. `rules` and `expected`:
    /// `PATTERN=POOL` and `POOL=OWNERS`.
    #[track_caller]
    fn check(names: &str, rules: &str, expected: &str) {
        let names = names.split(' ').map(|text| text.split_once('=').unwrap_or((text, "")));
        let all_names = names.clone().map(|(name, _)| name).collect();
        let groups = names.map(|(name, tenant)| {
            let group = NameGroup { name: Some(name), all_names: &all_names, has_ca: true };
            (tenant.parse().ok(), group)
        });
        let rules = rules.split(' ').map(|text| {
            let (pattern, pool) = text.split_once('=').unwrap();
            Rule { sni: vec![Pattern::new(pattern.into())], pool: pool.into(), ..Rule::default() }
        });
        let rules: Vec<_> = rules.collect();
        let found = reservations(&rules, "main", &groups.collect::<Vec<_>>());
        let found = found.iter().map(|(pool, owners)| {
            format!("{pool}={}", owners.iter().map(TenantNumber::to_string).collect::<String>())
        });
        assert_eq!(found.collect::<Vec<_>>().join(" "), expected);
    }

    #[test]
    fn a_rule_for_the_names_of_a_tenant_reserves_its_pool() {
        check("m.x *.b.x=1", "*.b.x=b m.x=ours", "b=1");
        check("m.x *.b.x=1", "a.b.x=b", "b=1");
        check("m.x *.b.x=1", "*.b.x=main", "");
        check("*.b.x=1 *.c.x=2", "*.b.x=both *.c.x=both", "both=12");
    }

    #[test]
    fn a_name_that_strays_into_the_listeners_certificate_ends_no_reservation() {
        check("s.b.x *.b.x=1", "*.b.x=b", "b=1");
        check("s.b.x *.b.x=1", "s.b.x=b", "b=1");
        check("s.b.x *.b.x=1", "s.b.x=b a.b.x=b", "b=1");
        check("*.b.x a.b.x=1", "*.b.x=b", "b=1");
    }

    #[test]
    fn a_name_that_strays_into_the_certificate_of_another_tenant_adds_no_owner() {
        check("*.b.x=1 s.b.x=2", "*.b.x=b", "b=1");
        check("a.b.x=1 s.b.x=2 *.c.x=2", "*.b.x=b *.c.x=c", "b=1 c=2");
    }

    #[test]
    fn a_name_below_a_wildcard_can_have_a_pool_of_its_own() {
        check("s.b.x *.b.x=1", "s.b.x=status *.b.x=b", "b=1");
        check("s.b.x *.b.x=1", "s.b.x=status *.b.x=main", "");
        check("*.x=1 b.x=2", "b.x=b *.x=a", "a=1 b=2");
        check("*.x=1 b.x=2", "b.x=b", "b=2");
    }

    #[test]
    fn a_pattern_for_several_tenants_shares_no_pool() {
        check("*.b.x=1 *.c.x=2", "*.?.x=b", "b=");
        check("*.b.x=1 *.c.x=2", "*.b.x=b *.?.x=b", "b=1");
        check("*.b.x=1 *.c.x=2", "*.c.x=c *.?.x=b", "b=1 c=2");
    }
}

//! Builds the admin API's views of pools and members.

use crate::closing::{Closer, admitted_rate, close_rate_max, unfit_obstacle, vanished_obstacle};
use crate::running::fingerprint::combine;
use crate::running::pools::RunningPool;
use std::time::Duration;
use tidegate_api::bans::BanView;
use tidegate_api::name_bans::NameBanView;
use tidegate_api::views::{
    DiscoveryView, EndpointView, FallbackView, LevelView, MemberView, MissingView, PoolView,
    SeenByView, SpreadView,
};
use tidegate_brokers::pool::{self, EndpointReport, comparable};
use tidegate_tier::balance::Affinity;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::without_settings_hints;
use tidegate_tier::health::pool_state::takes_connections;
use tidegate_tier::health::service::SettingsProof;
use tidegate_tier::health::snapshot::EndpointState;
use tidegate_tier::members::access_control::AccessDigest;
use tidegate_tier::members::old_processes::is_old_process;
use tidegate_tier::members::peer::ReportedHealth;
use tidegate_tier::members::roster::Attendance;
use tidegate_tier::members::vacancies::Vacancy;
use tidegate_tier::members::view::{ClusterView, Member, MemberState};
use tidegate_tier::orders::Ban;
use tidegate_tier::orders::book::OrdersView;
use tidegate_tier::orders::name_bans::NameBan;
use tokio::time::Instant;

pub(crate) fn pool_view(
    running: &RunningPool,
    closer: &Closer,
    orders: &OrdersView,
    view: Option<&ClusterView>,
) -> PoolView {
    let (name, dual_stack) = (running.pool.name(), &running.pool.dual_stack);
    let aliases = dual_stack.aliases();
    let orders = orders.follow_names(&running.pool.snapshot().borrow());
    let drained = aliases.fold_orders(&orders, name).drained(name);
    let view = view.map(|view| aliases.fold_view(view, name));
    let reports = running.pool.report();
    let settings = running.pool.settings();
    let obstacle = vanished_obstacle(&running.pool);
    // Read outside the struct literal, which would hold the lock until its last field. `excess`
    // takes the lock again, and would deadlock if the pool changed in between.
    let snapshot = running.pool.snapshot().borrow().number;
    PoolView {
        name: running.pool.name().to_owned(),
        policy: serde_json::to_value(settings.policy)
            .ok()
            .and_then(|v| v.as_str().map(str::to_owned))
            .unwrap_or_default(),
        affinity: serde_json::json!(settings.affinity)
            .as_str()
            .filter(|_| settings.affinity != Affinity::None)
            .map(str::to_owned),
        zone: settings.zones.as_ref().and_then(|zones| zones.own.clone()),
        snapshot,
        own_connections: reports.iter().map(|report| u64::from(report.traffic.own)).sum(),
        cluster_connections: reports.iter().map(|report| report.cluster).sum(),
        spread: {
            let proven = reports.iter().filter(|report| is_proven(report));
            let groups = comparable(proven, settings.preferring_zones());
            let spreads = groups.into_iter().map(SpreadView::of);
            spreads.max_by(|a, b| a.connections.total_cmp(&b.connections)).unwrap_or_default()
        },
        level: Some(level_view(running, closer)),
        close_rate_max: close_rate_max(&running.pool),
        fallback: running.pool.fallback().status().map(|(settings, since)| {
            let now = Instant::now().into_std();
            let on_for = since.map(|since| now.saturating_duration_since(since));
            FallbackView {
                pool: settings.pool.clone(),
                on_for_s: on_for.map(|span| span.as_secs()),
            }
        }),
        discovery: discovery_view(running),
        endpoints: reports
            .into_iter()
            .map(|report| {
                let id = report.view.id();
                let is_drained = drained.contains(&id);
                let is_vanished = report.view.state == EndpointState::Vanished;
                let is_cut_off = report.view.cut_off_since.is_some();
                let split = running.split_at(id).filter(|_| is_cut_off);
                let kept = obstacle.filter(|_| is_vanished).map(|obstacle| obstacle.to_string());
                let kept = kept.or_else(|| unfit_obstacle(&running.pool, &report.view));
                let kept = kept.or_else(|| Some(closer.pause_at(name, id)?.to_string()));
                let accepts_settings = accepts_settings(&running.pool, &report);
                let mut endpoint = endpoint_view(report, &settings, is_drained, view.as_deref());
                if accepts_settings {
                    endpoint.why = without_settings_hints(&endpoint.why);
                }
                let current = dual_stack.current(id);
                if endpoint.why.is_empty() && current != id.addr() {
                    endpoint.why = format!("reached at {current}");
                }
                if let Some(split) = split {
                    endpoint.why = split;
                }
                if let Some(obstacle) = kept {
                    endpoint.why = format!("{}; not emptied: {obstacle}", endpoint.why);
                }
                endpoint
            })
            .collect(),
    }
}

fn level_view(running: &RunningPool, closer: &Closer) -> LevelView {
    match closer.excess(&running.pool) {
        Ok(connections) => {
            let rate = admitted_rate(&running.pool, closer.level_rate(running.pool.name(), None));
            LevelView { connections, rate, obstacle: None }
        }
        Err(why) => LevelView { obstacle: Some(why.to_string()), ..LevelView::default() },
    }
}

fn discovery_view(running: &RunningPool) -> DiscoveryView {
    let status = running.discovery.borrow().clone();
    DiscoveryView {
        source: running.source(),
        last_success_age_s: status.last_success.map(|at| at.elapsed().as_secs_f64()),
        stale: status.stale_since.is_some(),
        last_error: status.last_error,
    }
}

/// Whether the broker still has clients of this instance, and the pool has got some in with its
/// present settings.
pub(super) fn accepts_settings(pool: &pool::Pool, report: &EndpointReport) -> bool {
    report.traffic.own > report.traffic.pending && pool.settings_proof() == SettingsProof::Accepted
}

fn endpoint_view(
    report: EndpointReport,
    settings: &pool::Settings,
    drain: bool,
    tier: Option<&ClusterView>,
) -> EndpointView {
    let address = report.view.id().addr().ip();
    let seen_by =
        tier.map(|view| seen_by(view, &settings.name, report.view.id())).unwrap_or_default();
    let now = Instant::now().into_std();
    let EndpointReport { view, is_elsewhere, traffic, cluster, is_backup, .. } = report;
    let mut why = if is_elsewhere {
        "not in discovery's answer; only other instances have connections on it".to_owned()
    } else {
        view.explain(now)
    };
    if let (true, Some(tier)) = (why.is_empty(), tier) {
        why = tier.describe_problems(&settings.name, view.id());
    }
    let max_connections = view.target.max_connections.or(settings.max_connections);
    if let (true, Some(max)) = (why.is_empty(), max_connections)
        && cluster >= u64::from(max)
    {
        why = format!("full: {cluster} connections, and max_connections is {max}");
    }
    if why.is_empty() && is_backup {
        "backup: it only gets clients that no other broker takes".clone_into(&mut why);
    }
    if drain && view.state == EndpointState::Down {
        why = format!("drained; down {why}");
    }
    let failing = view.failing.is_some_and(|failing| failing.is_certain());
    EndpointView {
        address: view.id().into(),
        name: view.target.name,
        weight: view.target.weight,
        priority: view.target.priority,
        backup: is_backup,
        zone: settings.zones.as_ref().and_then(|zones| zones.of(address)).map(str::to_owned),
        state: view.state.into(),
        healthy: !failing
            && !matches!(
                view.state,
                EndpointState::Down | EndpointState::Ejected | EndpointState::Unproven
            ),
        eligible: takes_connections(view.state) && !view.last_resort,
        last_resort: view.last_resort,
        why,
        state_age_s: now.saturating_duration_since(view.since).as_secs_f64(),
        failing,
        drain,
        own_connections: traffic.own.into(),
        own_pending: traffic.pending.into(),
        own_queued: traffic.queued.into(),
        cluster_connections: cluster,
        max_connections,
        latency_ms: view.latency.map(|latency| latency.as_secs_f64() * 1000.0),
        picks_total: traffic.picks_total,
        failures_total: traffic.failures_total.iter().sum(),
        ejections_total: traffic.ejections_total,
        seen_by,
    }
}

/// Whether a probe or a client has shown that the endpoint works.
pub(crate) const fn is_proven(report: &EndpointReport) -> bool {
    matches!(
        report.view.state,
        EndpointState::Up | EndpointState::Degraded | EndpointState::HalfOpen
    )
}

fn seen_by(view: &ClusterView, pool: &str, endpoint: EndpointId) -> Vec<SeenByView> {
    let reported_health = view.reported_health(pool, endpoint);
    reported_health
        .map(|(id, reported_health)| SeenByView {
            member: id.to_string(),
            healthy: !reported_health.is_down(),
            evacuating: reported_health == ReportedHealth::Evacuating,
        })
        .collect()
}

pub(crate) fn member_view(
    member: &Member,
    attendance: &Attendance,
    now: std::time::Instant,
) -> MemberView {
    let age = member.last_message_at.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
    let records = member.pools.values();
    let fingerprint = combine(records.clone().map(|held| held.record.fingerprint));
    let listeners = records.clone().filter_map(|held| held.record.listeners());
    let listeners =
        combine(listeners.chain(member.access_control().map(AccessDigest::fingerprint)));
    let counts = records.map(|held| held.record.facts.counts.total());
    MemberView {
        id: member.id.to_string(),
        address: Some(member.addr),
        generation: member.generation.to_string(),
        state: member.state.into(),
        record_age_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
        version: member.release.to_string(),
        commit: member.commit.to_string(),
        config_fingerprint: fingerprint,
        listeners_fingerprint: listeners,
        connections: counts.sum(),
        is_self: false,
        uncounted: member.pools.is_empty() && member.state != MemberState::Gone,
        deaf: member.is_deaf,
        removed: member.state == MemberState::Lost && attendance.is_removed(&member.id),
        unreplaced: member.state == MemberState::Lost && attendance.is_unreplaced(&member.id),
    }
}

/// A crashed instance keeps its row after the table of members has forgotten it.
pub(super) fn vacancy_view(vacancy: &Vacancy, now: std::time::Instant) -> MemberView {
    let age = now.saturating_duration_since(vacancy.since);
    MemberView {
        id: vacancy.name.to_string(),
        address: Some(vacancy.address),
        generation: "0".to_owned(),
        state: MemberState::Lost.into(),
        record_age_ms: u64::try_from(age.as_millis()).unwrap_or(u64::MAX),
        uncounted: true,
        removed: true,
        unreplaced: true,
        ..MemberView::default()
    }
}

/// Fingerprints include the defaults, so another build may have others for the same file. Those
/// that differ prove nothing, and are unknown. Only access control compares between builds. An old
/// process accepts no clients, so none of its differences matter.
pub(super) fn compared_with(
    own: &MemberView,
    mut other: MemberView,
    has_other_access_control: bool,
) -> MemberView {
    let is_old = is_old_process(&other.id);
    let has_other_access_control = has_other_access_control && !is_old;
    if is_old || other.version != own.version || other.commit != own.commit {
        if other.config_fingerprint != own.config_fingerprint {
            other.config_fingerprint.clear();
        }
        if other.listeners_fingerprint != own.listeners_fingerprint && !has_other_access_control {
            other.listeners_fingerprint.clear();
        }
    }
    other
}

pub(super) fn missing_views(attendance: &Attendance, now: std::time::Instant) -> Vec<MissingView> {
    let views = attendance.missing().map(|(member, since)| MissingView {
        address: member.address.to_string(),
        id: member.name.as_deref().map(str::to_owned),
        for_s: now.saturating_duration_since(since).as_secs(),
    });
    views.collect()
}

pub(crate) fn ban_view(ban: &Ban, exempt_on: Vec<String>, wall_ms: u64) -> BanView {
    let until_ms = ban.word.until_ms;
    BanView {
        cidr: ban.network.to_string(),
        automatic: ban.is_automatic,
        by: ban.word.by.clone(),
        age_s: wall_ms.saturating_sub(ban.word.stamp_ms) / 1000,
        left_s: until_ms.map(|until_ms| until_ms.saturating_sub(wall_ms) / 1000),
        reason: ban.word.reason.clone(),
        exempt_on,
    }
}

pub(super) fn name_ban_view(NameBan { name, word }: &NameBan, wall_ms: u64) -> NameBanView {
    NameBanView {
        subject: name.into(),
        by: word.by.clone(),
        age_s: wall_ms.saturating_sub(word.stamp_ms) / 1000,
        left_s: word.until_ms.map(|until_ms| until_ms.saturating_sub(wall_ms) / 1000),
        reason: word.reason.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_build_can_have_a_fingerprint_that_differs() {
        let member = |version: &str, commit: &str, listeners: &str| MemberView {
            version: version.into(),
            commit: commit.into(),
            config_fingerprint: "pools".into(),
            listeners_fingerprint: listeners.into(),
            ..MemberView::default()
        };
        let own = member("0.2.0", "a", "own");
        for (version, commit, shown) in
            [("0.2.0", "a", "other"), ("0.2.0", "b", ""), ("0.1.0", "a", "")]
        {
            let other = compared_with(&own, member(version, commit, "other"), false);
            assert_eq!(other, member(version, commit, shown));
            let with_other_access_control =
                compared_with(&own, member(version, commit, "other"), true);
            assert_eq!(with_other_access_control.listeners_fingerprint, "other");
        }
    }
}

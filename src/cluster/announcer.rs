//! Logs the changes of the tier: members that join or leave, different configurations, wrong clocks.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use tidegate_tier::members::incompatible::Incompatibility;
use tidegate_tier::members::name_conflict::OtherInstance;
use tidegate_tier::members::own_record::OwnRecord;
use tidegate_tier::members::view::{ClusterView, MemberState};

/// A clock difference that is logged, milliseconds. At 30 s, the other members would ignore this instance after a restart.
const SKEW_MAX_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(super) struct ChangeLogger {
    /// Members and pools whose difference was logged.
    differing: BTreeSet<(Arc<str>, Arc<str>)>,
    clock_is_wrong: bool,
}

impl ChangeLogger {
    pub(super) fn log_changes(&mut self, before: &ClusterView, view: &ClusterView) {
        log_members(before, view);
        log_incompatible(before, view);
        self.log_differing(view);
    }

    /// A pool that is configured differently is balanced differently. Both members log a warning, once.
    fn log_differing(&mut self, view: &ClusterView) {
        if view.differing.is_empty() && self.differing.is_empty() {
            return;
        }
        let found: BTreeSet<_> = view.differing.iter().cloned().collect();
        for (member, pool) in found.difference(&self.differing) {
            tracing::warn!(
                %member,
                %pool,
                "the pool is configured differently on that member; only endpoints that both have are counted together"
            );
        }
        for (member, pool) in self.differing.difference(&found) {
            tracing::info!(%member, %pool, "the pool's configuration no longer differs on that member");
        }
        self.differing = found;
    }

    /// Checked with every view, because a clock may step at any time.
    pub(super) fn log_clock(&mut self, view: &ClusterView) {
        let ahead_s = view.clock_skew_ms / 1000;
        let is_wrong = view.clock_skew_ms.unsigned_abs() >= SKEW_MAX_MS;
        if is_wrong && !self.clock_is_wrong {
            tracing::warn!(
                tier_is_ahead_s = ahead_s,
                "this instance's clock differs from the tier's: correct it (NTP); at 30 s the other members ignore an instance that starts"
            );
        }
        self.clock_is_wrong = is_wrong;
    }
}

pub(super) fn log_generation_raised(own: &OwnRecord) {
    tracing::warn!(
        name = &**own.id(),
        "the tier knew a later start of this instance: the clock was set back, or a new process failed to take over"
    );
}

pub(super) fn log_duplicate_name(own: &OwnRecord, duplicate: OtherInstance) {
    let is_later = duplicate.generation > own.generation();
    tracing::warn!(
        name = &**own.id(),
        own = %own.addr(),
        other = %duplicate.addr,
        counted = %if is_later { duplicate.addr } else { own.addr() },
        "two instances have the same name, and the tier counts only the later one: set instance.name"
    );
}

fn log_incompatible(before: &ClusterView, view: &ClusterView) {
    let is_new = |found: &&(SocketAddr, Incompatibility)| !before.incompatible.contains(found);
    for (addr, obstacle) in view.incompatible.iter().filter(is_new) {
        tracing::warn!(%addr, "an instance of this tier cannot be a member here: {obstacle}");
    }
}

fn log_members(before: &ClusterView, view: &ClusterView) {
    for member in &view.members {
        // Both are sorted. With fifty members, a linear search for each would take most of the time here.
        let index = before.members.binary_search_by(|old| old.id.cmp(&member.id));
        let old = index.ok().and_then(|index| before.members.get(index));
        let same_start = old.is_some_and(|old| old.generation == member.generation);
        if same_start && old.is_some_and(|old| old.state == member.state) {
            if old.is_some_and(|old| member.has_recovered_since(old)) {
                tracing::info!(member = &*member.id, addr = %member.addr, "member answers again after a short silence");
            }
            continue;
        }
        let (id, addr, generation) = (&*member.id, member.addr, member.generation);
        match member.state {
            MemberState::Lost => tracing::warn!(member = id, %addr, generation, "member lost"),
            MemberState::Indirect => tracing::warn!(
                member = id,
                %addr,
                "datagrams between this member and this instance are lost in at least one direction, and other members receive both; check UDP between the two hosts, and cluster.advertise"
            ),
            state => {
                tracing::info!(member = id, %addr, generation, state = state.label(), "member");
            }
        }
    }
    match (before.is_alone(), view.is_alone()) {
        (false, true) if view.all_left() => {
            tracing::info!("all other members have left: serving alone");
        }
        (false, true) => tracing::warn!("no other member answers: serving alone"),
        (true, false) => tracing::info!(members = view.counting().count() + 1, "joined cluster"),
        _ => {}
    }
}

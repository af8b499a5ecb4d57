//! The cluster's metrics.

use super::datagram::{DatagramKind, RejectReason};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tidegate_runtime::metrics::{Collector, DescriptorEncoder, Families};
use tidegate_tier::members::roster::{Attendance, SeedState};
use tidegate_tier::members::view::{ClusterView, MemberState};
use tokio::sync::watch;

#[derive(Debug, Default)]
pub(super) struct Traffic {
    datagrams: AtomicU64,
    bytes: AtomicU64,
}

impl Traffic {
    pub(super) fn add(&self, bytes: usize) {
        self.datagrams.fetch_add(1, Relaxed);
        self.bytes.fetch_add(bytes as u64, Relaxed);
    }
}

/// The counters. Plain atomics suffice, because tasks rarely write at the same time, and not on the
/// data path.
#[derive(Debug, Default)]
pub struct ClusterStats {
    /// By [`DatagramKind::index`]; inbound datagrams only if authentic.
    pub(super) received: [Traffic; DatagramKind::ALL.len()],
    pub(super) sent: [Traffic; DatagramKind::ALL.len()],
    rejected: [AtomicU64; RejectReason::ALL.len()],
    pub(super) send_errors: AtomicU64,
    pub(super) oversize: AtomicU64,
    /// How often the gossip task ended by itself and was restarted.
    pub(super) restarts: AtomicU64,
}

impl ClusterStats {
    pub(super) fn reject(&self, reason: RejectReason) {
        self.rejected[reason.index()].fetch_add(1, Relaxed);
    }

    /// How many heartbeats this member has sent.
    #[cfg(any(test, feature = "simulation"))]
    pub fn heartbeats_sent(&self) -> u64 {
        self.sent[DatagramKind::Heartbeat.index()].datagrams.load(Relaxed)
    }

    /// Datagrams and messages dropped for one reason.
    pub fn rejected(&self, reason: RejectReason) -> u64 {
        self.rejected[reason.index()].load(Relaxed)
    }
}

/// Exports the counters, and the members of the view.
#[derive(Debug)]
pub struct ClusterCollector {
    pub(super) stats: Arc<ClusterStats>,
    pub(super) view: watch::Receiver<Arc<ClusterView>>,
    pub(super) attendance: watch::Receiver<Arc<Attendance>>,
}

impl Collector for ClusterCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let families = &mut Families::new(encoder);
        let view = Arc::clone(&self.view.borrow());
        let attendance = Arc::clone(&self.attendance.borrow());
        members(&view, &attendance, families)?;
        seeds(&attendance, families)?;
        self.traffic(families)?;
        self.errors(families)
    }
}

fn members(
    view: &ClusterView,
    attendance: &Attendance,
    families: &mut Families<'_>,
) -> fmt::Result {
    let count = |state| {
        let forgotten = attendance.forgotten(view).map(|_| MemberState::Lost);
        let wanted = view.members.iter().filter(|one| !attendance.dismissed.contains(&one.id));
        // Alerts compare this with the number of targets, and an old process would hide a loss.
        let instances = wanted.filter(|member| !member.is_old_process());
        let states = instances.map(|member| member.state).chain(forgotten);
        states.filter(|other| *other == state).count() as u64
    };
    families.gauge(
        "tidegate_cluster_members",
        "Other instances of the tier, by state",
        MemberState::ALL.map(|state| ([("state", state.label())], count(state))),
    )?;
    let lacking = view.members.iter().filter(|one| {
        one.state == MemberState::Lost && !one.is_old_process() && attendance.is_lacking(&one.id)
    });
    families.gauge(
        "tidegate_cluster_lacking_members",
        "Lost instances that no new one has replaced",
        [([], (lacking.count() + attendance.forgotten(view).count()) as u64)],
    )?;
    let now = tokio::time::Instant::now().into_std();
    families.gauge(
        "tidegate_cluster_record_age_seconds",
        "Time since the last message from a member; only members that are counted",
        view.counting().filter_map(|member| {
            let age = now.saturating_duration_since(member.last_message_at?);
            Some(([("member", &*member.id)], age.as_secs_f64()))
        }),
    )?;
    families.gauge(
        "tidegate_cluster_differing_pools",
        "Pools that are configured differently on a member",
        view.counting().map(|member| {
            let pools = view.differing.iter().filter(|(id, _)| *id == member.id);
            ([("member", &*member.id)], pools.count() as u64)
        }),
    )?;
    families.gauge(
        "tidegate_cluster_clock_skew_seconds",
        "Difference between the median clock of the tier and that of this instance; positive if the tier is ahead",
        [([], view.clock_skew_ms as f64 / 1000.0)],
    )?;
    families.gauge(
        "tidegate_cluster_name_taken",
        "1 while another instance uses the name of this one",
        [([], u32::from(view.duplicate.is_some()))],
    )
}

/// Each instance reports all addresses, so that an alert can ask whether any of them finds a member
/// there.
fn seeds(attendance: &Attendance, families: &mut Families<'_>) -> fmt::Result {
    let known = attendance.expected.iter().filter(|member| member.state != SeedState::Awaited);
    let rows: Vec<_> = known.map(|member| (member.address.to_string(), member.state)).collect();
    families.gauge(
        "tidegate_cluster_seed_missing",
        "1 while no member is at this address of a seed",
        rows.iter().map(|(address, state)| {
            ([("address", address.as_str())], u32::from(matches!(state, SeedState::Missing(_))))
        }),
    )
}

impl ClusterCollector {
    fn traffic(&self, families: &mut Families<'_>) -> fmt::Result {
        let directions = [("in", &self.stats.received), ("out", &self.stats.sent)];
        let rows = |count: fn(&Traffic) -> &AtomicU64| {
            directions.into_iter().flat_map(move |(direction, traffic)| {
                DatagramKind::ALL.map(|(kind, label)| {
                    let labels = [("direction", direction), ("kind", label)];
                    (labels, count(&traffic[kind.index()]).load(Relaxed))
                })
            })
        };
        families.counter(
            "tidegate_cluster_datagrams",
            "Encrypted datagrams by direction and kind; inbound ones only if authentic",
            rows(|traffic| &traffic.datagrams),
        )?;
        families.counter(
            "tidegate_cluster_bytes",
            "UDP payload bytes of these datagrams, with encryption overhead",
            rows(|traffic| &traffic.bytes),
        )
    }

    fn errors(&self, families: &mut Families<'_>) -> fmt::Result {
        let stats = &*self.stats;
        families.counter(
            "tidegate_cluster_datagrams_rejected",
            "Dropped datagrams and messages, by reason",
            RejectReason::ALL.map(|(reason, label)| ([("reason", label)], stats.rejected(reason))),
        )?;
        for (name, help, count) in [
            (
                "tidegate_cluster_send_errors",
                "Datagrams that the kernel refused to send",
                &stats.send_errors,
            ),
            (
                "tidegate_cluster_oversize",
                "Records and messages too large to send",
                &stats.oversize,
            ),
            ("tidegate_cluster_restarts", "Restarts of the gossip task", &stats.restarts),
        ] {
            families.counter(name, help, [([], count.load(Relaxed))])?;
        }
        Ok(())
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]
mod tests {
    use super::*;

    #[test]
    fn the_page_names_every_number_with_bounded_labels() {
        let stats = Arc::new(ClusterStats::default());
        stats.received[DatagramKind::Push.index()].add(100);
        stats.reject(RejectReason::Replay);
        stats.restarts.fetch_add(1, Relaxed);
        let view = Arc::new(ClusterView::alone("me".into(), std::time::Instant::now()));
        let (_keep, view) = watch::channel(view);
        let mut registry = prometheus_client::registry::Registry::default();
        let attendance = watch::channel(Arc::default()).1;
        registry.register_collector(Box::new(ClusterCollector { stats, view, attendance }));
        let mut page = String::new();
        prometheus_client::encoding::text::encode(&mut page, &registry).unwrap();
        for line in [
            "tidegate_cluster_members{state=\"alive\"} 0",
            "tidegate_cluster_datagrams_total{direction=\"in\",kind=\"push\"} 1",
            "tidegate_cluster_bytes_total{direction=\"in\",kind=\"push\"} 100",
            "tidegate_cluster_datagrams_rejected_total{reason=\"replay\"} 1",
            "tidegate_cluster_restarts_total 1",
        ] {
            assert!(page.lines().any(|found| found == line), "{line} is not in\n{page}");
        }
    }
}

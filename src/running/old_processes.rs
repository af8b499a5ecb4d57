//! The old processes of this instance as operators see them: the keepers, and those of 0.9.0.

use super::old_members::Predecessors;
use super::pool_set::PoolSet;
use std::fmt;
use tidegate_api::closing::OldProcessView;
use tidegate_relay::relay::records::{KeeperStage, Keepers};
use tidegate_runtime::clock::wall_ms;
use tidegate_runtime::metrics::{Collector, DescriptorEncoder, Families, LiveCollector, Metrics};
use tidegate_tier::members::release::OLDEST_RELEASE;
use tidegate_tier::members::view::ClusterView;

/// Clones share the lists.
#[derive(Clone, Default)]
pub(crate) struct OldProcesses {
    pub(crate) keepers: Keepers,
    pub(crate) members: Predecessors,
}

/// One old process.
#[derive(Debug)]
struct ShownOldProcess {
    view: OldProcessView,
    replaced_at_ms: Option<u64>,
}

impl OldProcesses {
    /// Registers the metric `tidegate_old_process_clients`.
    pub(crate) fn register(&self, metrics: &Metrics, pools: PoolSet) {
        let old = self.clone();
        let collector = move || ClientCollector(old.all(pools.jobs().view().as_deref()));
        metrics.collector(Box::new(LiveCollector(collector)));
    }

    /// The oldest first. `view`: `None` without a cluster.
    pub(crate) fn views(&self, instance: &str, view: Option<&ClusterView>) -> Vec<OldProcessView> {
        let named =
            |old: ShownOldProcess| OldProcessView { instance: instance.to_owned(), ..old.view };
        self.all(view).into_iter().map(named).collect()
    }

    fn all(&self, view: Option<&ClusterView>) -> Vec<ShownOldProcess> {
        let show = |view, replaced_at_ms: Option<u64>| {
            let age_s = replaced_at_ms.map(|at| wall_ms().saturating_sub(at) / 1000);
            ShownOldProcess { view: OldProcessView { age_s, ..view }, replaced_at_ms }
        };
        let members = self.members.all(view).into_iter().map(|old| {
            let is_known = old.pid.is_some() || old.member.is_some();
            let view = OldProcessView {
                pid: old.pid,
                member: old.member.as_deref().map(str::to_owned),
                version: is_known.then(|| OLDEST_RELEASE.to_string()),
                connections: old.connections,
                retiring: old.is_signalled,
                silent: !old.is_received,
                apart: true,
                ..OldProcessView::default()
            };
            show(view, old.replaced_at_ms)
        });
        let keepers = self.keepers.all().into_iter().map(|old| {
            let view = OldProcessView {
                pid: old.info.pid,
                version: Some(old.info.version),
                connections: (old.stage >= KeeperStage::Complete).then_some(old.records as u64),
                retiring: old.info.is_retiring,
                silent: old.is_silent,
                ..OldProcessView::default()
            };
            show(view, Some(old.info.replaced_at_ms))
        });
        members.chain(keepers).collect()
    }

    /// Orders all of them to end. Returns the number of their clients.
    pub(crate) fn retire(&self, rate: Option<u32>, view: Option<&ClusterView>) -> u64 {
        let connections = self.all(view).iter().filter_map(|old| old.view.connections).sum();
        for keeper in self.keepers.all() {
            self.keepers.change(keeper.info.number, |keeper| {
                (keeper.info.is_retiring, keeper.info.retire_rate) = (true, rate);
            });
        }
        self.members.retire();
        connections
    }
}

#[derive(Debug)]
struct ClientCollector(Vec<ShownOldProcess>);

impl Collector for ClientCollector {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let text = |number: Option<u64>| number.map(|it| it.to_string()).unwrap_or_default();
        let mut rows = std::collections::BTreeMap::<_, u64>::new();
        for ShownOldProcess { view, replaced_at_ms, .. } in &self.0 {
            if let Some(connections) = view.connections {
                let version = view.version.clone().unwrap_or_default();
                let replaced = text(replaced_at_ms.map(|ms| ms / 1000));
                *rows.entry([version, text(view.pid.map(u64::from)), replaced]).or_default() +=
                    connections;
            }
        }
        Families::new(encoder).gauge(
            "tidegate_old_process_clients",
            "Client connections in each old process of this instance; replaced is the time of its upgrade, in seconds since the epoch",
            rows.iter().map(|([version, pid, replaced], connections)| {
                ([("version", &**version), ("pid", &**pid), ("replaced", &**replaced)], *connections)
            }),
        )
    }
}

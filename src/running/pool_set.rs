//! The current pools. A reload replaces the list; readers use a snapshot.

use super::acme_exchange::AcmeExchange;
use super::job_exchange::JobExchange;
use super::name_exchange::NameExchange;
use super::pools::RunningPool;
use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use std::sync::Arc;
use tidegate_brokers::discovery::DiscoveryCollector;
use tidegate_brokers::health::ProbeCollector;
use tidegate_brokers::pool::{Pool, PoolCollector};
use tidegate_relay::goodbye::{Holds, WillCollector};
use tidegate_runtime::metrics::{LiveCollector, Metrics};
use tidegate_tier::dual_stack::Aliases;
use tokio::sync::watch;

/// Clones share the list.
#[derive(Clone, Debug, Default)]
pub(crate) struct PoolSet {
    pools: Arc<ArcSwap<Pools>>,
    /// Reloads and the closer both change the list.
    changing: Arc<Mutex<()>>,
    changed: watch::Sender<()>,
    jobs: Arc<JobExchange>,
    name: Arc<NameExchange>,
    acme: Arc<AcmeExchange>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Pools {
    /// The configured pools, sorted by name.
    pub(crate) current: Vec<RunningPool>,
    /// Removed pools that still have connections, which count like others.
    pub(crate) leaving: Vec<RunningPool>,
}

impl Pools {
    /// The pools of the active configuration.
    pub(crate) fn configured(&self) -> impl Iterator<Item = &Pool> {
        self.current.iter().map(|running| &*running.pool)
    }

    /// All pools whose connections count.
    pub(crate) fn counted(&self) -> impl Iterator<Item = &RunningPool> {
        self.current.iter().chain(&self.leaving)
    }

    /// The connections of this instance to all endpoints, as the other members count them.
    pub(crate) fn connections(&self) -> u64 {
        let reports = self.counted().flat_map(|running| running.pool.report());
        reports.map(|report| u64::from(report.traffic.own)).sum()
    }

    /// The second addresses of the brokers of each pool.
    pub(crate) fn aliases(&self) -> Vec<Arc<Aliases>> {
        self.counted().map(|running| running.pool.dual_stack.aliases()).collect()
    }

    /// A configured pool, or a removed one that still counts.
    pub(crate) fn find(&self, name: &str) -> Option<&RunningPool> {
        self.counted().find(|running| running.pool.name() == name)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&RunningPool> {
        let mut current = self.current.iter();
        current.find(|running| running.pool.name() == name)
    }
}

impl PoolSet {
    /// The current pools, for short use: do not hold the result over an `.await`.
    pub(crate) fn load(&self) -> Guard<Arc<Pools>> {
        self.pools.load()
    }

    /// The current pools, as a snapshot that may be kept.
    pub(crate) fn now(&self) -> Arc<Pools> {
        self.pools.load_full()
    }

    pub(crate) const fn acme(&self) -> &Arc<AcmeExchange> {
        &self.acme
    }

    /// Replaces the list with what `change` makes of it. No other change runs meanwhile.
    pub(crate) fn change(&self, change: impl FnOnce(&Pools) -> Pools) {
        let _changing = self.changing.lock();
        self.pools.store(Arc::new(change(&self.now())));
        self.changed.send_replace(());
    }

    /// Signals each change of the list.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// The jobs that close connections, which travel in the records of the pools.
    pub(crate) const fn jobs(&self) -> &Arc<JobExchange> {
        &self.jobs
    }

    /// What this instance publishes for the tier's name, which travels in the records of the pools.
    pub(crate) const fn name(&self) -> &Arc<NameExchange> {
        &self.name
    }

    /// Registers metrics that use the current list at each scrape.
    pub(crate) fn register(&self, metrics: &Metrics, holds: Arc<Holds>) {
        let set = self.clone();
        metrics.collector(Box::new(LiveCollector(move || {
            WillCollector::new(&holds, set.load().counted().map(|running| running.pool.name()))
        })));
        let set = self.clone();
        metrics.collector(Box::new(LiveCollector(move || {
            let pools = set.load();
            let pool = |running: &RunningPool| -> Arc<Pool> { Arc::clone(&running.pool) };
            PoolCollector(pools.counted().map(pool).collect())
        })));
        let set = self.clone();
        metrics.collector(Box::new(LiveCollector(move || {
            let pools = set.load();
            let status = |running: &RunningPool| {
                let name = running.pool.name().to_owned();
                (name, running.discovery.subscribe())
            };
            DiscoveryCollector(pools.counted().map(status).collect())
        })));
        let set = self.clone();
        metrics.collector(Box::new(LiveCollector(move || {
            let pools = set.load();
            let probes = |running: &RunningPool| Arc::clone(&running.probes);
            ProbeCollector(pools.counted().map(probes).collect())
        })));
    }
}

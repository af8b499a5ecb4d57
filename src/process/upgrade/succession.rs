//! How a new process takes on the connections that stay in old ones.

use super::places::Places;
use crate::closing::Closer;
use crate::config::Config;
use crate::process::handover::KeptState;
use crate::process::listener_set::ListenerSet;
use crate::running::active_config::ConfigReceiver;
use crate::running::pool_set::{PoolSet, Pools};
use crate::running::pools::PoolDependencies;
use std::io;
use std::sync::Arc;
use tidegate_relay::listener::MemoryMax;
use tidegate_relay::relay::keeper::KeeperSettings;
use tidegate_relay::relay::records::{Keepers, RecordHost, RecordThread};
use tidegate_runtime::log::LogFormat;

impl KeptState {
    /// Counts all connections, before the first record of this process goes to the members. A pool
    /// that only the old process has is treated like one that a reload has removed.
    pub(crate) fn reserve(&self, keepers: &Keepers, pools: &PoolSet, pool_deps: &PoolDependencies) {
        keepers.expect(self.keepers.clone());
        let active = Arc::clone(&pool_deps.active_config.borrow());
        pools.change(|before| {
            let removed = self
                .counts
                .iter()
                .filter(|(name, counts)| !counts.is_empty() && before.get(name).is_none());
            let start = |(name, counts): &(String, Vec<(_, u32)>)| {
                pool_deps.start_removed(
                    &active.config,
                    name,
                    counts.iter().map(|(broker, _)| *broker),
                )
            };
            Pools { current: before.current.clone(), leaving: removed.map(start).collect() }
        });
        for (name, counts) in &self.counts {
            if let Some(running) = pools.load().find(name) {
                running.pool.reserve(counts);
            }
        }
    }

    /// Starts the thread for the records, and goes on with the operators' jobs. Call it when the
    /// listeners are in force.
    pub(crate) fn serve(
        self,
        listeners: &ListenerSet,
        pools: &PoolSet,
        closer: &Arc<Closer>,
        mut active_config: ConfigReceiver,
    ) -> io::Result<RecordThread> {
        let host = RecordHost {
            slot: listeners.records().clone(),
            workers: listeners.workers.slots.clone(),
            places: Arc::new(Places::new(self.listeners, listeners, pools.clone())),
            goodbyes: Arc::clone(&listeners.goodbyes),
            metrics: Arc::clone(&listeners.metrics.listeners),
        };
        let keepers = closer.keepers.clone();
        let thread =
            keepers.start(host, keeper_settings(&active_config.borrow_and_update().config))?;
        closer.tasks.spawn(async move {
            while active_config.changed().await.is_ok() {
                keepers.configure(keeper_settings(&active_config.borrow_and_update().config));
            }
        });
        closer.resume(self.orders);
        Ok(thread)
    }
}

fn keeper_settings(config: &Config) -> KeeperSettings {
    let (memory_percent, memory_bytes) = match config.limits.memory {
        MemoryMax::Any => (None, None),
        MemoryMax::Percent(percent) => (Some(percent), None),
        MemoryMax::Bytes(bytes) => (None, Some(bytes)),
    };
    KeeperSettings {
        memory_percent,
        memory_bytes,
        buffers_max: config.limits.buffers_max,
        drain_rate: config.drain.rate,
        disconnect: config.goodbye.disconnect,
        log_level: config.log.level.clone(),
        logs_json: config.log.format == LogFormat::Json,
    }
}

/// The configuration of a keeper, with the settings of its instance.
pub(super) fn with_settings(config: &Config, settings: KeeperSettings) -> Config {
    let KeeperSettings {
        memory_percent,
        memory_bytes,
        buffers_max,
        drain_rate,
        disconnect,
        log_level,
        logs_json,
    } = settings;
    let mut config = config.clone();
    let memory =
        memory_percent.map(MemoryMax::Percent).or_else(|| memory_bytes.map(MemoryMax::Bytes));
    config.limits.memory = memory.unwrap_or(MemoryMax::Any);
    config.limits.buffers_max = buffers_max;
    config.drain.rate = drain_rate.max(1);
    config.goodbye.disconnect = disconnect;
    config.log.level = log_level;
    config.log.format = if logs_json { LogFormat::Json } else { LogFormat::Text };
    config
}

//! Reloads after SIGHUP, an operator's request or a change of the file. They run one after another,
//! and each succeeds completely or changes nothing. Everything that can fail is prepared on another
//! thread ([`transaction`]), then all changes are applied at once.
//!
//! A setting takes effect in one of three ways: its owner gets all of its settings anew, it is read
//! from the active configuration at each use, or code applies it. Such code destructures its
//! settings without `..`, so a new key does not compile until it is applied there or named as one
//! of the other kinds. A key that needs a restart is also listed in `transaction::FIXED`.
//!
//! The owners are mostly `process::listener_set` and `running::pools`.

mod error;
mod transaction;

pub(crate) use transaction::needs_restart;

use super::admin_server::AdminServer;
use super::listener_set::{ListenerSet, PreparedListeners};
use super::side_servers::SideServers;
use super::watch::schedule::FileWatch;
use crate::config::{Config, ConfigError, InstanceSettings, LogSettings};
use crate::running::active_config::{ActiveConfig, ConfigDrift, refused};
use crate::running::cluster_link;
use crate::running::limits::ResourceLimits;
use crate::running::old_members;
use crate::running::phase::PhaseReceiver;
use crate::running::pool_set::{PoolSet, Pools};
use crate::running::pools::{PoolDependencies, RunningPool};
use crate::running::tier::Tier;
use error::ReloadError;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tidegate_api::orders::ReloadOrder;
use tidegate_api::views::ReloadView;
use tidegate_brokers::discovery::Resolver;
use tidegate_runtime::log;
use tidegate_runtime::metrics::{self, DescriptorEncoder, Families, Metrics};
use tokio::sync::watch;
use transaction::PreparedReload;

pub(crate) struct Reloader {
    /// `None`: there is no file.
    pub(crate) path: Option<PathBuf>,
    pub(crate) phase: PhaseReceiver,
    pub(crate) active_config: watch::Sender<Arc<ActiveConfig>>,
    pub(crate) drift: ConfigDrift,
    pub(crate) limits: ResourceLimits,
    pub(crate) pools: PoolSet,
    pub(crate) pool_deps: PoolDependencies,
    pub(crate) tier: Tier,
    pub(crate) side: SideServers,
    pub(crate) files: FileWatch,
    pub(crate) counts: ReloadCounts,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ReloadCounts(Arc<[AtomicU64; 2]>);

impl ReloadCounts {
    pub(crate) fn register(metrics: &Metrics) -> Self {
        let counts = Self::default();
        metrics.collector(Box::new(counts.clone()));
        counts
    }
}

impl metrics::Collector for ReloadCounts {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let [taken, refused] = &*self.0;
        Families::new(encoder).counter(
            "tidegate_reloads",
            "Reloads of the configuration file, by result",
            [("taken", taken), ("refused", refused)]
                .map(|(result, count)| ([("result", result)], count.load(Relaxed))),
        )
    }
}

impl Reloader {
    pub(super) async fn reload(
        &mut self,
        order: ReloadOrder,
        listeners: &mut ListenerSet,
        admin: &mut AdminServer,
    ) -> ReloadView {
        let running = Arc::clone(&self.active_config.borrow());
        if !self.phase.borrow().is_ready() {
            return refused(vec!["the instance is shutting down".to_owned()]);
        }
        let Some(path) = self.path.clone() else {
            return refused(vec!["there is no configuration file".to_owned()]);
        };
        let (active, workers) = (listeners.active.load_full(), listeners.workers.slots.len());
        let side_sockets = self.side.sockets();
        let reading =
            transaction::prepare(path, Arc::clone(&running), active, side_sockets, workers);
        // Both may take seconds, and the operator does not wait for their sum.
        let (prepared, mut warnings) = match order {
            ReloadOrder::Take => tokio::join!(reading, self.files.load_lists()),
            ReloadOrder::Check => (reading.await, Vec::new()),
        };
        if let Ok(prepared) = &prepared {
            warnings.extend(self.removed_pool_warnings(prepared));
        }
        let with_warnings = |mut view: ReloadView| {
            view.warnings.extend(warnings);
            view
        };
        let prepared = match prepared {
            Ok(prepared) if order == ReloadOrder::Check => {
                return with_warnings(view_of(&prepared, false));
            }
            Ok(prepared) => prepared,
            Err(refusal) if order == ReloadOrder::Check => return refused(refusal.mistakes()),
            Err(refusal) => return self.refuse(&refusal),
        };
        let view = with_warnings(view_of(&prepared, true));
        if let Err(error) = self.commit(prepared, listeners, admin) {
            return self.refuse(&error);
        }
        // A later change of the file is found at the next check.
        self.drift.set(false);
        let [taken, _] = &*self.counts.0;
        taken.fetch_add(1, Relaxed);
        let changes: Vec<_> = view.changes.iter().map(|change| change.key.as_str()).collect();
        tracing::info!(changes = changes.join(" "), "reloaded");
        view
    }

    /// Warnings about removed pools whose connections will be closed.
    fn removed_pool_warnings(&self, prepared: &PreparedReload) -> Vec<String> {
        let stays = |pool: &str| {
            let mut pools = prepared.active_config.config.pools.iter();
            pools.any(|settings| settings.pool.name == pool)
        };
        let pools = self.pools.load();
        let gone = pools.configured().filter(|pool| !stays(pool.name()));
        let warnings = gone.filter_map(|pool| {
            let own = pool.report().iter().map(|report| u64::from(report.traffic.own)).sum::<u64>();
            (own > 0).then(|| {
                format!(
                    "pool {} is gone, and its clients here are disconnected: {own}",
                    pool.name()
                )
            })
        });
        warnings.collect()
    }

    fn refuse(&self, error: &ReloadError) -> ReloadView {
        let [_, count] = &*self.counts.0;
        count.fetch_add(1, Relaxed);
        let view = refused(error.mistakes());
        for mistake in &view.mistakes {
            tracing::error!(%mistake, "reload refused");
        }
        view
    }

    /// Applies the configuration. Steps that can fail come first, so nothing has changed after an
    /// error.
    fn commit(
        &mut self,
        prepared: PreparedReload,
        listeners: &mut ListenerSet,
        admin: &mut AdminServer,
    ) -> Result<(), ReloadError> {
        let PreparedReload {
            active_config,
            listeners: opened,
            admin_socket,
            side_sockets,
            warnings,
            ..
        } = prepared;
        let running = Arc::clone(&self.active_config.borrow());
        let (old, new) = (&running.config, &active_config.config);
        let Config {
            admin: admin_settings,
            cluster: cluster_settings,
            dns,
            // `access` is in the listeners' settings.
            log: LogSettings { level, format, access: _ },
            // Applied by `ResourceLimits::change` and `Self::change_pools`.
            limits: _,
            pools: _,
            // Applied by `ListenerSet::commit`, as at the start.
            listeners: _,
            reserved_pools: _,
            tls: _,
            bans: _,
            goodbye: _,
            // Read at each use.
            drain: _,
            name_server: _,
            acme: _,
            shown: _,
            lockouts: _,
            instance:
                InstanceSettings {
                    watch_files: _,
                    handover_drain: _,
                    // In the pools' settings.
                    zone: _,
                    // These need a restart, and are listed in `transaction::FIXED`.
                    name: _,
                    workers: _,
                    state_dir: _,
                    sandbox: _,
                    handover: _,
                },
        } = new;
        let cluster = self.tier.cluster().cloned();
        let admin_settings = admin_settings.clone().keeping_tokens(&admin.handle.settings());
        let moved =
            admin_socket.map(|socket| AdminServer::start(&admin_settings, &admin.backend, socket));
        let moved = moved.transpose().map_err(ReloadError::AdminStart)?;
        self.side.serve(side_sockets).map_err(ReloadError::SideServer)?;
        if let (Some(cluster), Some(settings)) = (&cluster, cluster_settings) {
            cluster.configure(settings).map_err(ReloadError::Cluster)?;
        }
        match moved {
            Some(moved) => admin.replace(moved),
            None => admin.handle.configure(admin_settings),
        }
        let dns_changed = old.dns != *dns;
        if dns_changed {
            self.pool_deps.resolver.store(Arc::new(Resolver::new(dns)));
        }
        self.limits.change(new);
        self.pools.change(|before| self.change_pools(before, new, dns_changed));
        // Operators may have set another level in the meantime.
        log::change(level, *format);
        self.change_listeners(listeners, opened, new);
        self.files.admin = admin.handle.shared_settings();
        self.files.reset();
        self.active_config.send_replace(active_config);
        if let Some(cluster) = cluster {
            self.pool_deps.tasks.spawn(old_members::reload(&cluster));
            // Changes of the pools are sent with the next push.
            let notification = async move { cluster.notify_change().await };
            self.pool_deps.tasks.spawn(notification);
        }
        log_warnings(&warnings);
        Ok(())
    }

    fn change_listeners(
        &self,
        listeners: &mut ListenerSet,
        opened: PreparedListeners,
        new: &Config,
    ) {
        listeners.commit(opened, new, &self.pools);
        listeners.store_in_systemd();
        let accepting = listeners.active.load_full();
        let accepting = accepting.iter().map(|active| active.addr);
        self.pool_deps.own.set(accepting.chain([new.admin.bind]));
    }

    fn change_pools(&self, before: &Pools, new: &Config, dns_changed: bool) -> Pools {
        let change = |settings: &crate::config::PoolConfig| {
            let name = &settings.pool.name;
            let known = before.counted().find(|running| running.pool.name() == name);
            if let Some(running) = known {
                running.pool.departures.lock().dismiss();
                return self.pool_deps.change(running, new, settings, dns_changed);
            }
            let running = self.pool_deps.start(new, settings);
            cluster_link::connect(&running, &self.tier);
            running
        };
        let current: Vec<RunningPool> = new.pools.iter().map(change).collect();
        let is_gone = |running: &&RunningPool| {
            let mut current = current.iter();
            !current.any(|other| other.pool.name() == running.pool.name())
        };
        let leaving: Vec<_> = before.counted().filter(is_gone).cloned().collect();
        // The closer ends the pools that leave.
        Pools { current, leaving }
    }
}

fn view_of(prepared: &PreparedReload, taken: bool) -> ReloadView {
    ReloadView {
        taken,
        changes: prepared.changes.clone(),
        mistakes: Vec::new(),
        warnings: prepared.warnings.iter().map(ToString::to_string).collect(),
    }
}

/// Logs settings that are valid but probably not intended, at start and at each reload.
pub(crate) fn log_warnings(warnings: &[ConfigError]) {
    for warning in warnings {
        tracing::warn!(warning = warning.to_string(), "configuration warning");
    }
}

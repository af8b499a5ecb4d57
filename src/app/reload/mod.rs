//! Reloads after SIGHUP, an operator's request or a change of the file. They run one after another, and each succeeds completely or changes
//! nothing. Everything that can fail is prepared on another thread ([`transaction`]), then all changes are applied at once.

pub(crate) mod transaction;

use super::api::InstanceBackend;
use super::listeners::ListenerSet;
use super::systemd::notify;
use super::tier;
use super::upgrade::handover::HandoverSocket;
use super::upgrade::migration::MigrationSender;
use super::watch::certificates::{self, CertificateWatch};
use crate::admin;
use crate::api::orders::ReloadOrder;
use crate::api::views::ReloadView;
use crate::app::signals::ReceivedSignals;
use crate::config::Config;
use crate::log;
use crate::metrics::{self, DescriptorEncoder, Families, Metrics};
use crate::running::active_config::{ActiveConfig, ReloadRequest};
use crate::running::limits::ResourceLimits;
use crate::running::pool_set::Pools;
use crate::running::pools::{PoolDependencies, RunningPool};
use crate::tasks::Tasks;
use std::io;
use std::net::TcpListener;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use transaction::{PreparedReload, ReloadMistakes, mistake};

pub(crate) struct Reloader {
    /// `None`: there is no file.
    pub(crate) path: Option<PathBuf>,
    pub(crate) active_config: watch::Sender<Arc<ActiveConfig>>,
    pub(crate) listeners: ListenerSet,
    pub(crate) limits: ResourceLimits,
    pub(crate) pool_deps: PoolDependencies,
    pub(crate) admin: admin::AdminHandle,
    /// The admin API's socket, for a new process; `None` after it was handed over.
    pub(crate) admin_socket: Option<TcpListener>,
    /// Accepts a new process that takes over.
    pub(crate) handover_socket: Option<HandoverSocket>,
    /// Moves connections to the new process.
    pub(crate) migration_sender: Option<MigrationSender>,
    /// The tasks of [`super::bans::start`].
    pub(crate) bans: Tasks,
    /// The instance, and the backend for another admin server, if its address changes.
    pub(crate) backend: Arc<InstanceBackend>,
    pub(crate) requests: mpsc::Receiver<ReloadRequest>,
    pub(crate) certificates: CertificateWatch,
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
    /// Runs until a new process has taken over.
    pub(crate) async fn run(&mut self, mut signals: ReceivedSignals) {
        let mut accepts = true;
        loop {
            let request = tokio::select! {
                () = signals.hangup() => None,
                // The accept loops keep the sockets open until their queues are empty.
                () = self.listeners.stopped(), if accepts => {
                    self.listeners.close_permanently();
                    (self.handover_socket, accepts) = (None, false);
                    continue;
                }
                renewals = self.certificates.changed(&self.listeners.active, &self.backend.pools) => {
                    certificates::apply(renewals);
                    continue;
                }
                Some(request) = self.requests.recv() => Some(request),
                stream = accept_new_process(self.handover_socket.as_ref()) => {
                    if self.hand_over(stream).await {
                        return;
                    }
                    continue;
                }
            };
            let order = request.as_ref().map_or(ReloadOrder::Take, |request| request.order);
            notify::reloading();
            let view = self.reload(order).await;
            notify::ready();
            if let Some(ReloadRequest { reply, .. }) = request {
                // The requester may have disconnected.
                reply.send(view).ok();
            }
        }
    }

    async fn reload(&mut self, order: ReloadOrder) -> ReloadView {
        let running = Arc::clone(&self.active_config.borrow());
        if !self.backend.is_ready() {
            return refused(vec!["the instance is shutting down".to_owned()]);
        }
        let Some(path) = self.path.clone() else {
            return refused(vec!["there is no configuration file".to_owned()]);
        };
        let (active, workers) =
            (self.listeners.active.load_full(), self.listeners.worker_slots.len());
        let prepared = transaction::prepare(path, Arc::clone(&running), active, workers).await;
        let warnings = prepared
            .as_ref()
            .map(|prepared| self.removed_pool_warnings(prepared))
            .unwrap_or_default();
        let with_warnings = |mut view: ReloadView| {
            view.warnings.extend(warnings);
            view
        };
        let prepared = match prepared {
            Ok(prepared) if order == ReloadOrder::Check => {
                return with_warnings(view_of(&prepared, false));
            }
            Ok(prepared) => prepared,
            Err(refusal) if order == ReloadOrder::Check => return refused(refusal),
            Err(refusal) => return self.refuse(refusal),
        };
        let view = with_warnings(view_of(&prepared, true));
        if let Err(error) = self.commit(prepared) {
            return self.refuse(error);
        }
        self.backend.file_differs.reloaded();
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
        let pools = self.backend.pools.load();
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

    fn refuse(&self, mistakes: ReloadMistakes) -> ReloadView {
        let [_, count] = &*self.counts.0;
        count.fetch_add(1, Relaxed);
        let view = refused(mistakes);
        for mistake in &view.mistakes {
            tracing::error!(%mistake, "reload refused");
        }
        view
    }

    /// Starts another admin server. Dropping the handle stops it.
    pub(crate) fn start_api(
        &self,
        settings: &admin::Settings,
        socket: &TcpListener,
    ) -> io::Result<admin::AdminHandle> {
        let api: Arc<dyn admin::AdminBackend> = Arc::clone(&self.backend) as _;
        admin::start(settings.clone(), api, socket.try_clone()?).map_err(io::Error::other)
    }

    /// Applies the configuration. Steps that can fail come first, so nothing has changed after an error.
    fn commit(&mut self, prepared: PreparedReload) -> Result<(), ReloadMistakes> {
        let PreparedReload { active_config, listeners, admin_socket, warnings, .. } = prepared;
        let running = Arc::clone(&self.active_config.borrow());
        let (old, new) = (&running.config, &active_config.config);
        let cluster = self.backend.tier.cluster().cloned();
        let api = admin_socket.map(|socket| Ok((self.start_api(&new.admin, &socket)?, socket)));
        let api = api.transpose().map_err(|error: io::Error| mistake(&error))?;
        if let (Some(cluster), Some(settings)) = (&cluster, &new.cluster) {
            cluster.configure(settings).map_err(|error| mistake(&error))?;
        }
        if let Some((started, socket)) = api {
            self.admin_socket = Some(socket);
            let before = std::mem::replace(&mut self.admin, started);
            // It completes running requests within a second, including the one for this reload.
            tokio::task::spawn_blocking(move || before.stop());
        } else {
            self.admin.configure(new.admin.clone());
        }
        let dns_changed = old.dns != new.dns;
        if dns_changed {
            let resolver = crate::discovery::Resolver::new(&new.dns);
            self.pool_deps.resolver.store(Arc::new(resolver));
        }
        self.limits.change(new);
        self.change_pools(new, dns_changed);
        // Operators may have set another level in the meantime.
        log::change(&new.log.level, new.log.format);
        self.listeners.commit(listeners, new, &self.backend.pools);
        self.listeners.store_in_systemd();
        self.certificates.reset();
        let accepting = self.listeners.active.load_full();
        let accepting = accepting.iter().map(|active| active.addr);
        self.pool_deps.own.set(accepting.chain([new.admin.bind]));
        self.active_config.send_replace(active_config);
        if let Some(cluster) = cluster {
            // Changes of the pools are sent with the next push.
            let notification = async move { cluster.notify_change().await };
            self.pool_deps.tasks.spawn(notification);
        }
        super::log_warnings(&warnings);
        Ok(())
    }

    fn change_pools(&self, new: &Config, dns_changed: bool) {
        let before = self.backend.pools.now();
        let change = |settings: &crate::config::PoolConfig| {
            let name = &settings.pool.name;
            let known = before.counted().find(|running| running.pool.name() == name);
            if let Some(running) = known {
                return self.pool_deps.change(running, new, settings, dns_changed);
            }
            let running = self.pool_deps.start(new, settings);
            tier::connect(&running, &self.backend.tier);
            running
        };
        let current: Vec<RunningPool> = new.pools.iter().map(change).collect();
        let is_gone = |running: &&RunningPool| {
            let mut current = current.iter();
            !current.any(|other| other.pool.name() == running.pool.name())
        };
        let leaving: Vec<_> = before.counted().filter(is_gone).cloned().collect();
        // The closer ends the pools that leave.
        self.backend.pools.store(Pools { current, leaving });
    }
}

async fn accept_new_process(handover_socket: Option<&HandoverSocket>) -> UnixStream {
    if let Some(handover_socket) = handover_socket {
        loop {
            match handover_socket.accept().await {
                Ok(stream) => return stream,
                Err(error) => {
                    tracing::warn!(%error, "instance.handover: cannot accept a new process");
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
        }
    }
    std::future::pending().await
}

fn view_of(prepared: &PreparedReload, taken: bool) -> ReloadView {
    ReloadView {
        taken,
        changes: prepared.changes.clone(),
        mistakes: Vec::new(),
        warnings: prepared.warnings.iter().map(ToString::to_string).collect(),
    }
}

pub(crate) fn refused(mistakes: ReloadMistakes) -> ReloadView {
    ReloadView { mistakes, ..ReloadView::default() }
}

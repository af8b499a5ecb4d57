//! One instance: its threads (ARCHITECTURE.md, "Threads"), and what connects them.

use super::control::Control;
use super::start::{Signals, StartError};
use crate::admin;
use crate::admin::instance::views;
use crate::config::Config;
use crate::process::handover::OldProcess;
use crate::process::host;
use crate::process::listener_set::{self, ListenerError, ListenerSet};
use crate::process::side_servers::SideSockets;
use crate::process::systemd::fd_store::FdStore;
use crate::process::systemd::service;
use crate::release::{self, VERSION};
use crate::running::limits::{ResourceLimits, goodbye_host, worker_count};
use crate::running::listeners::ActiveListener;
use crate::running::phase::{InstancePhase, PhaseReceiver};
use crate::running::pool_set::PoolSet;
use crate::running::tier::Tier;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use tidegate_brokers::pool::Pool;
use tidegate_relay::goodbye::Goodbyes;
use tidegate_relay::listener::Workers;
use tidegate_relay::relay::WorkerSlot;
use tidegate_runtime::metrics::{LiveCollector, LostLogLines, Metrics};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// A running instance. Dropping it does not stop it: call [`Instance::drain`] or
/// [`Instance::stop`], then [`Instance::wait`].
pub struct Instance {
    listeners: Vec<(String, SocketAddr)>,
    admin: SocketAddr,
    phase: PhaseReceiver,
    pools: PoolSet,
    tier: Tier,
    drain: CancellationToken,
    stop: CancellationToken,
    control: JoinHandle<()>,
    workers: Vec<JoinHandle<()>>,
}

impl Instance {
    /// Starts everything in `config`. When this returns, connections are accepted.
    pub fn start(config: &Config, signals: Signals) -> Result<Self, StartError> {
        host::prepare(config);
        let metrics = Metrics::new(VERSION, release::commit(), &config.instance.name);
        let lost_lines = || LostLogLines(tidegate_runtime::log::lost_lines());
        metrics.collector(Box::new(LiveCollector(lost_lines)));
        let worker_count = worker_count(config);
        let (file, handlers) = signals.into_parts();
        let handles_signals = handlers.is_some();
        let handover = service::handover_path(&config.instance).filter(|_| handles_signals);
        let found = OldProcess::find(handover.as_deref(), &config.instance.name, VERSION)?;
        let (old_process, mut inherited) = found.unzip();
        refuse_lockouts(config, old_process.is_some())?;
        let inherited = inherited.get_or_insert_default();
        let store = FdStore::open(handles_signals, inherited);
        let prepared = listener_set::prepare(&[], config, worker_count, inherited);
        let prepared = prepared.map_err(|errors| StartError::Listener(first(errors)))?;
        let admin_socket = inherited.admin(config.admin.bind);
        let admin_socket = admin_socket.map_or_else(|| admin::bind(&config.admin), Ok)?;
        let admin = admin_socket.local_addr().map_err(StartError::Thread)?;
        let cluster = config.cluster.as_ref();
        let gossip = cluster.and_then(|cluster| inherited.gossip(cluster.bind));
        let side_sockets = SideSockets::default().prepare(config, inherited)?;

        let drain = CancellationToken::new();
        let stop = CancellationToken::new();
        let limits = ResourceLimits::of(config, worker_count);
        metrics.collector(Box::new(limits.clone()));
        let (mut slots, records) = limits.slots(worker_count).map_err(StartError::Thread)?;
        let stop_accepting = stop.child_token();
        let (workers, threads) =
            Workers::start(&slots, &stop).map_err(|error| stopped(&stop, error))?;
        slots.push(records.clone());
        let goodbyes = start_goodbyes(config, slots, &limits, &stop)?;
        let control = Control {
            config: config.clone(),
            metrics: metrics.clone(),
            phase: watch::Sender::new(InstancePhase::Ready),
            file,
            handlers,
            drain: drain.clone(),
            stop: stop.clone(),
            admin_socket,
            old_process,
            gossip,
            side_sockets,
            prepared,
            listeners: ListenerSet::new(
                (workers, records),
                goodbyes,
                metrics,
                Arc::clone(&limits.connection_limit),
                stop_accepting,
                store,
            ),
            limits,
            history: Arc::default(),
        };
        let (phase, active) = (control.phase.subscribe(), Arc::clone(&control.listeners.active));
        let (control, pools, tier) = control.start().inspect_err(|_error| stop.cancel())?;
        tracing::info!(instance = %config.instance.name, version = VERSION, commit = release::commit(), %admin, page = %admin::page_url(&config.admin, admin), "started");
        let named = |active: &ActiveListener| (active.settings.name.clone(), active.addr);
        Ok(Self {
            listeners: active.load().iter().map(named).collect(),
            admin,
            phase,
            pools,
            tier,
            drain,
            stop,
            control,
            workers: threads,
        })
    }

    /// Name and address of every listener at the start, in the order of the configuration.
    pub fn listeners(&self) -> &[(String, SocketAddr)] {
        &self.listeners
    }

    /// The address of the admin API.
    pub const fn admin(&self) -> SocketAddr {
        self.admin
    }

    /// The current phase.
    pub fn phase(&self) -> InstancePhase {
        *self.phase.borrow()
    }

    /// Number of endpoints that are up, degraded or half-open, over all pools.
    pub fn eligible_endpoints(&self) -> usize {
        let pools = self.pools.load();
        pools.configured().flat_map(Pool::report).filter(views::is_proven).count()
    }

    /// Live members of the cluster, including this one.
    pub fn members(&self) -> usize {
        self.tier.view().borrow().members() as usize
    }

    /// Starts the drain, as SIGTERM does.
    pub fn drain(&self) {
        self.drain.cancel();
    }

    /// Stops at once and closes all connections.
    pub fn stop(&self) {
        self.stop.cancel();
    }

    /// Waits for the end. `false`: a thread panicked.
    pub fn wait(self) -> bool {
        let mut clean = self.control.join().is_ok();
        for worker in self.workers {
            clean &= worker.join().is_ok();
        }
        clean
    }
}

/// The first error; `tidegate check` prints all of them.
fn first(errors: Vec<ListenerError>) -> ListenerError {
    let mut errors = errors.into_iter();
    errors.next().expect("what fails says why")
}

fn stopped(stop: &CancellationToken, error: io::Error) -> StartError {
    stop.cancel();
    StartError::Thread(error)
}

fn start_goodbyes(
    config: &Config,
    workers: Vec<WorkerSlot>,
    limits: &ResourceLimits,
    stop: &CancellationToken,
) -> Result<Arc<Goodbyes>, StartError> {
    let host = goodbye_host(workers, Arc::clone(&limits.connection_limit));
    Goodbyes::start(config.goodbye.clone(), host, stop.clone())
        .map_err(|error| stopped(stop, error))
}

/// A running instance serves the clients that this configuration would refuse, so it stays.
fn refuse_lockouts(config: &Config, is_upgrade: bool) -> Result<(), StartError> {
    if is_upgrade && !config.lockouts.is_empty() {
        return Err(StartError::Lockouts(
            config.lockouts.iter().map(ToString::to_string).collect(),
        ));
    }
    Ok(())
}

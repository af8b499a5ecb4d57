//! The steps of an upgrade in the new process. The messages are in [`crate::process::handover`].

use super::migration::MigrationReceiver;
use crate::acme::certificate_for_start;
use crate::admin::history::MetricHistory;
use crate::config::Config;
use crate::process::handover::{HandoverError, HandoverSocket, KeptState, OldProcess};
use crate::process::listener_set::PreparedListeners;
use crate::process::systemd::service;
use crate::running::acme_exchange::ServedCertificate;
use crate::running::folders::state_folder;
use crate::running::pool_set::PoolSet;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tidegate_relay::goodbye::Returns;
use tidegate_runtime::clock::now;
use tidegate_runtime::log::recorder;
use tidegate_runtime::metrics::Metrics;
use tidegate_tier::event::PoolEvent;
use tidegate_tier::health::failure_kind::FailureKind;
use tidegate_tier::members::predecessors::Predecessor;
use tidegate_tier::orders::Order;

/// How long a new process waits for its first probes before it takes over.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long it then waits for the keys of the wills that the old process holds. They were sent
/// before, so it hardly ever does.
const KEYS_TIMEOUT: Duration = Duration::from_millis(500);

/// What the caller applies when it joins the cluster.
#[derive(Default)]
pub(crate) struct InheritedTier {
    pub(crate) orders: Vec<Order>,
    pub(crate) members: Vec<SocketAddr>,
    pub(crate) predecessors: Vec<Predecessor>,
    pub(crate) kept: Option<KeptState>,
}

/// Makes the old process stop accepting when this one is ready, and applies its state. `workers`: their
/// number.
pub(crate) async fn take_over(
    old_process: Option<OldProcess>,
    pools: &PoolSet,
    returns: &Arc<Returns>,
    metrics: &Metrics,
    history: &MetricHistory,
    workers: usize,
) -> Result<(Option<OldProcess>, InheritedTier), HandoverError> {
    let Some(mut old_process) = old_process else {
        return Ok((None, InheritedTier::default()));
    };
    let has_keys = old_process.link.take().map(|link| returns.link_predecessor(link));
    let serve = async {
        for running in &pools.now().current {
            // An error means that the pool has ended.
            drop(running.outage.clone().wait_for(Option::is_none).await);
        }
    };
    // A pool may have no working broker. The old process knows whether it has one.
    drop(tokio::time::timeout(PROBE_TIMEOUT, serve).await);
    let without = pools_without_a_broker(pools);
    let taking = tokio::task::spawn_blocking(move || old_process.take_over(without));
    let taken = taking.await.map_err(|error| HandoverError::Io(io::Error::other(error)))?;
    let (old_process, mut inherited_state) =
        taken.map_err(|error| name_closed_api(error, pools))?;
    if let Some(has_keys) = has_keys {
        drop(tokio::time::timeout(KEYS_TIMEOUT, has_keys).await);
    }
    let predecessors = inherited_state.predecessors_with(old_process.pid());
    let kept = inherited_state.take_kept(old_process.pid());
    metrics.inherit(
        &inherited_state.counters,
        kept.as_ref().map_or(&[], |kept| &kept.counters),
        workers,
    );
    recorder::resume(inherited_state.events);
    history.resume(&inherited_state.history);
    if let Some(members) = inherited_state.name_members {
        pools.name().roster().inherit(members, now());
    }
    for (pool, endpoint, rest, why) in inherited_state.ejected {
        if let Some(running) = pools.load().get(&pool) {
            // If the queue is full, the pool has more important events.
            let ejected = PoolEvent::Ejected(endpoint, rest, why);
            running.pool.events().try_send(ejected).ok();
        }
    }
    let (orders, members) = (inherited_state.orders, inherited_state.members);
    Ok((Some(old_process), InheritedTier { orders, members, predecessors, kept }))
}

fn pools_without_a_broker(pools: &PoolSet) -> Vec<String> {
    let pools = pools.now();
    let out = pools.current.iter().filter(|running| running.outage.borrow().is_some());
    out.map(|running| running.pool.name().to_owned()).collect()
}

/// Adds a closed API to the old process's refusal, which blames the brokers' addresses.
fn name_closed_api(error: HandoverError, pools: &PoolSet) -> HandoverError {
    let pools = pools.now();
    let mut out = pools.current.iter().filter(|running| running.outage.borrow().is_some());
    let closed = out.find_map(|running| {
        let snapshot = Arc::clone(&running.pool.snapshot().borrow());
        let mut views = snapshot.endpoints.iter();
        let view = views.find(|view| view.failure == Some(FailureKind::Starting))?;
        Some(format!("broker {} is down for the new process: {}", view.id(), view.why))
    });
    match (error, closed) {
        (HandoverError::Refused(why), Some(closed)) => HandoverError::Refused(format!(
            "{closed}; open that port to this host, or correct health.port, and try again ({why})"
        )),
        (error, _) => error,
    }
}

/// Reports that this process serves, starts to take over the connections, and opens the socket for
/// the next takeover.
pub(crate) fn complete(
    old_process: Option<OldProcess>,
    migration_receiver: MigrationReceiver,
    config: &Config,
) -> Result<Option<HandoverSocket>, HandoverError> {
    if let Some(old_process) = old_process {
        migration_receiver.spawn(old_process.report_serving()?);
    }
    Ok(open(config))
}

fn open(config: &Config) -> Option<HandoverSocket> {
    let path = service::handover_path(&config.instance)?;
    let failed = |error| tracing::warn!(%error, path = %path.display(), "instance.handover: no new process can take over");
    HandoverSocket::open(&path).map_err(failed).ok()
}

/// The stored certificate of `[acme]`, with which the listeners begin.
///
/// # Errors
/// There is none, and a takeover would therefore stop a listener that serves clients.
pub(crate) fn first_certificate(
    config: &Config,
    configuration: Option<&Path>,
    listeners: &PreparedListeners,
    is_upgrade: bool,
) -> Result<Option<ServedCertificate>, String> {
    let stored = config.acme.as_ref().zip(state_folder(config, configuration));
    let stored =
        stored.and_then(|(acme, folder)| certificate_for_start(&folder, &acme.subject, is_upgrade));
    match listeners.inheriting_with_acme().filter(|_| is_upgrade && stored.is_none()) {
        Some(listener) => Err(format!(
            "listener {listener}: no certificate of [acme] is stored yet; upgrade with the former certificate, and change to [acme] by a reload"
        )),
        None => Ok(stored),
    }
}

//! Levels a pool: closes connections on endpoints that have more than their share, quietly and at a pace, so that their clients connect to
//! the others. An operator starts it, or `pools.NAME.level` does so automatically. Every member closes its own part.

use super::api::clients::LiveClients;
use crate::client_class::ClientClass;
use crate::clock::{system_clock, unix_ms};
use crate::close_reason::CloseReason;
use crate::listener::WorkerSlot;
use crate::pool::{Affinity, EndpointReport, Policy, Pool, Zones};
use crate::relay::{ChosenConnection, ConnectionView};
use crate::running::pace::{CloseSchedule, POLL_INTERVAL};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tidegate_tier::balance::level::{
    AffinityKey, EndpointLoad, Rank, excess, own_part, preferred_endpoint,
};
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::health::snapshot::EndpointState;
use tidegate_tier::members::peer::PeerCounts;
use tidegate_tier::members::view::ClusterView;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// Why a pool cannot be levelled now.
pub(crate) const UNDER_WAY: &str = "it is being levelled, until the clients are back";

/// All members check at the same time of the wall clock, so that they compute their parts from the same counts.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Endpoints and members have to be unchanged for this long before connections are levelled without an operator.
const STABLE_FOR: Duration = Duration::from_secs(60);

/// A client is not levelled again within this time.
const COOLDOWN: Duration = Duration::from_secs(600);

/// Clients that reconnect at all do so within this time.
const RECONNECT_TIME: Duration = Duration::from_secs(15);

/// A client that was silent for this long is idle.
const IDLE_FOR: Duration = Duration::from_secs(10);

/// See the module. Call its methods on the control thread or the admin thread.
pub(crate) struct Levelling {
    pub(crate) clients: Arc<LiveClients>,
    pub(crate) tier: watch::Receiver<Arc<ClusterView>>,
    /// The last run of each pool.
    pub(crate) runs: Mutex<BTreeMap<String, LastRun>>,
}

#[derive(Debug)]
pub(crate) struct LastRun {
    task: JoinHandle<()>,
    /// Clients did not reconnect. Only an operator may begin another run now.
    is_cooling_down: Arc<AtomicBool>,
}

/// What is to be closed.
struct Plan {
    /// Over the tier.
    connections: u64,
    /// On this instance, by endpoint.
    own: BTreeMap<EndpointId, usize>,
}

/// The connections above the shares of a pool's endpoints, over the tier; the error is the reason why they cannot be levelled now.
pub(crate) fn excess_of(pool: &Pool, above: f64) -> Result<Vec<(EndpointId, u64)>, String> {
    let reports = pool.report();
    if pool.settings().policy == Policy::SourceHash {
        return Err("its policy source-hash decides by the clients' addresses".to_owned());
    }
    for report in &reports {
        let is_unsure = matches!(
            report.view.state,
            EndpointState::Unproven
                | EndpointState::Degraded
                | EndpointState::HalfOpen
                | EndpointState::Ejected
        );
        if is_unsure {
            let state = report.view.state.label();
            let hint = match report.view.state {
                EndpointState::HalfOpen => {
                    " until a client has tried it; another instance may do it now"
                }
                _ => "",
            };
            return Err(format!("{} is {state}{hint}", report.view.id()));
        }
    }
    let max = pool.settings().max_connections;
    let loads: Vec<_> = reports.iter().map(|report| load(report, max)).collect();
    let near = pool.settings().preferring_zones().map_or(0.0, |zones| zones.above);
    let excess = excess(&loads, above, near);
    Ok(reports.iter().map(|report| report.view.id()).zip(excess).collect())
}

/// `max`: of the pool's endpoints.
fn load(report: &EndpointReport, max: Option<u32>) -> EndpointLoad {
    EndpointLoad {
        own: report.traffic.own,
        tier: report.cluster,
        weight: report.weight,
        priority: report.view.target.priority,
        max: report.view.target.max_connections.or(max),
        takes_clients: report.view.state == EndpointState::Up,
        ..EndpointLoad::default()
    }
}

/// Adds which part of the connections crosses zones.
fn by_zone(
    load: EndpointLoad,
    endpoint: EndpointId,
    zones: &Zones,
    peers: &[PeerCounts],
) -> EndpointLoad {
    let zone = zones.of(endpoint.addr().ip());
    let is_far = zones.own.as_deref() != zone;
    let far = peers.iter().filter(|peer| zones.of(peer.address) != zone);
    let there = far.flat_map(|peer| peer.counts.iter()).filter(|(id, _)| *id == endpoint);
    let of_peers: u64 = there.map(|(_, count)| u64::from(count)).sum();
    EndpointLoad { is_far, far: of_peers + if is_far { load.own.into() } else { 0 }, ..load }
}

/// Closes one of the selected connections, preferably of a client without a will, so that its client tries another broker. `false`:
/// there is none.
pub(crate) fn level_one(
    worker_slots: &[WorkerSlot],
    is_selected: impl Fn(&ConnectionView<'_>) -> bool,
) -> bool {
    let mut best: Option<(_, &WorkerSlot, ChosenConnection)> = None;
    for worker_slot in worker_slots {
        worker_slot.registry.scan(&worker_slot.clock, 0, |connection| {
            let will = connection.class().map_or(0, ClientClass::will_rank);
            if is_selected(connection) && best.as_ref().is_none_or(|(least, ..)| will < *least) {
                best = Some((will, worker_slot, connection.choose()));
            }
            best.as_ref().is_none_or(|(least, ..)| *least > 0)
        });
    }
    best.is_some_and(|(_, worker_slot, candidate)| {
        worker_slot.registry.close_chosen(&candidate, CloseReason::Levelled)
    })
}

impl Levelling {
    /// Closes this instance's part at `rate` per second over the tier, and returns how many connections that is.
    ///
    /// # Errors
    /// Why the pool cannot be levelled now.
    pub(crate) fn begin(&self, pool: &str, rate: u32) -> Result<usize, String> {
        let pools = self.clients.pools.load();
        let running = pools.get(pool).ok_or_else(|| format!("there is no pool {pool}"))?;
        if self.is_under_way(pool) {
            return Err(UNDER_WAY.to_owned());
        }
        self.start(&running.pool, (0.0, rate), Duration::ZERO)
    }

    /// Whether a run still closes connections, or waits for their clients.
    pub(crate) fn is_under_way(&self, pool: &str) -> bool {
        let runs = self.runs.lock();
        runs.get(pool)
            .is_some_and(|run| !run.task.is_finished() && !run.is_cooling_down.load(Relaxed))
    }

    fn start(
        &self,
        pool: &Arc<Pool>,
        (above, rate): (f64, u32),
        older_than: Duration,
    ) -> Result<usize, String> {
        let plan = self.plan(pool, above).inspect_err(|_| self.send_one_to_half_open(pool))?;
        let chosen = self.choose(pool, &plan, older_than);
        let count = chosen.len();
        // Also if this instance closes none, because another run would count clients that are still reconnecting.
        if plan.connections > 0 {
            tracing::info!(
                pool = pool.name(),
                connections = count,
                of_tier = plan.connections,
                "levelling connections"
            );
            let is_cooling_down = Arc::new(AtomicBool::new(false));
            let (worker_slots, cooldown_flag) =
                (Arc::clone(&self.clients.worker_slots), Arc::clone(&is_cooling_down));
            let closing = close(
                worker_slots,
                Arc::clone(pool),
                chosen,
                (plan.connections, rate),
                cooldown_flag,
            );
            let run = LastRun { task: self.clients.runtime.spawn(closing), is_cooling_down };
            if let Some(former) = self.runs.lock().insert(pool.name().to_owned(), run) {
                former.task.abort();
            }
        }
        Ok(count)
    }

    /// An endpoint that was ejected needs a client that tries it. If all clients stay connected, no new one arrives.
    fn send_one_to_half_open(&self, pool: &Pool) {
        let reports = pool.report();
        let mut endpoints = reports.iter().map(|report| &report.view);
        let Some(tried) = endpoints.find(|view| view.state == EndpointState::HalfOpen) else {
            return;
        };
        level_one(&self.clients.worker_slots, |connection| {
            let is_elsewhere = connection.endpoint().is_some_and(|endpoint| endpoint != tried.id());
            connection.origin().pool == pool.name() && is_elsewhere
        });
    }

    fn plan(&self, pool: &Pool, above: f64) -> Result<Plan, String> {
        let excess = excess_of(pool, above)?;
        let rank = self.rank();
        let reports = pool.report();
        let (settings, peers) = (pool.settings(), self.tier.borrow().peer_counts(pool.name()));
        let load = |report: &EndpointReport, endpoint| {
            let load = load(report, None);
            let zones = settings.preferring_zones();
            zones.map_or(load, |zones| by_zone(load, endpoint, zones, &peers))
        };
        let mut own = BTreeMap::new();
        for (index, (endpoint, excess)) in excess.iter().enumerate() {
            // One that discovery has found meanwhile has nothing to close.
            let report = reports.iter().find(|report| report.view.id() == *endpoint);
            let part =
                report.map_or(0, |report| own_part(&load(report, *endpoint), *excess, rank, index));
            if part > 0 {
                own.insert(*endpoint, part as usize);
            }
        }
        Ok(Plan { connections: excess.iter().map(|(_, excess)| excess).sum(), own })
    }

    fn rank(&self) -> Rank {
        let view = self.tier.borrow();
        let before = view.counting().filter(|member| member.id < view.own_id).count();
        Rank { position: u32::try_from(before).unwrap_or(0), members: view.members() }
    }

    /// Clients without a will first, idle ones before busy ones. With affinity, only those that it maps to another endpoint: the others
    /// would reconnect to the same one.
    fn choose(
        &self,
        pool: &Pool,
        plan: &Plan,
        older_than: Duration,
    ) -> VecDeque<(usize, ChosenConnection)> {
        if plan.own.is_empty() {
            // Automatic levelling comes here every minute, and need not visit all connections.
            return VecDeque::new();
        }
        let affinity = pool.settings().affinity;
        let reports = pool.report();
        let taking = reports.iter().filter(|report| report.view.state == EndpointState::Up);
        let taking: Vec<_> = taking.map(|report| (report.view.id(), report.weight)).collect();
        let is_on_preferred_endpoint = |connection: &ConnectionView<'_>| {
            affinity != Affinity::None && {
                let client = AffinityKey {
                    source: connection.client().ip(),
                    client_id: connection.client_id().unwrap_or_default(),
                    user: connection.facts().username,
                };
                preferred_endpoint(affinity, &client, &taking) == connection.endpoint()
            }
        };
        let mut found: BTreeMap<EndpointId, Vec<_>> = BTreeMap::new();
        for (worker, WorkerSlot { registry, clock }) in self.clients.worker_slots.iter().enumerate()
        {
            registry.scan(clock, 0, |connection| {
                if let Some(endpoint) = connection.endpoint()
                    && plan.own.contains_key(&endpoint)
                    && connection.origin().pool == pool.name()
                    && connection.age() >= older_than
                    && !is_on_preferred_endpoint(connection)
                {
                    let will = connection.class().map_or(0, ClientClass::will_rank);
                    let rank = (will, connection.idle_time() < IDLE_FOR);
                    found.entry(endpoint).or_default().push((rank, worker, connection.choose()));
                }
                true
            });
        }
        // One of each endpoint in turn, so that none gets them all back at once.
        let mut chosen = Vec::new();
        for (endpoint, mut there) in found {
            there.sort_by_key(|(rank, ..)| *rank);
            there.truncate(plan.own.get(&endpoint).copied().unwrap_or(0));
            let turns = there.into_iter().enumerate();
            chosen.extend(turns.map(|(turn, (_, worker, candidate))| (turn, worker, candidate)));
        }
        chosen.sort_by_key(|(turn, ..)| *turn);
        chosen.into_iter().map(|(_, worker, candidate)| (worker, candidate)).collect()
    }

    /// Levels the pools that have `level`. Never returns.
    pub(crate) async fn watch(self: Arc<Self>) {
        let clock = system_clock();
        let (mut members, mut since) = (self.rank().members, Instant::now());
        loop {
            let every = u64::try_from(CHECK_INTERVAL.as_millis()).unwrap_or(u64::MAX);
            sleep(Duration::from_millis(every - unix_ms(&clock) % every)).await;
            let now = self.rank().members;
            if now != std::mem::replace(&mut members, now) {
                since = Instant::now();
            }
            if since.elapsed() >= STABLE_FOR {
                self.level_all();
            }
        }
    }

    fn level_all(&self) {
        for running in &self.clients.pools.now().current {
            let pool = &running.pool;
            let Some(level) = pool.settings().level else {
                continue;
            };
            let now = Instant::now().into_std();
            let is_stable = pool
                .snapshot()
                .borrow()
                .endpoints
                .iter()
                .all(|view| now.saturating_duration_since(view.since) >= STABLE_FOR);
            let is_running =
                self.runs.lock().get(pool.name()).is_some_and(|run| !run.task.is_finished());
            if is_stable && !is_running && !pool.wills().is_any() {
                // Obstacles are temporary, and the next check is in a minute.
                self.start(pool, (level.above, level.rate), COOLDOWN).ok();
            }
        }
    }
}

/// Closes the chosen connections evenly, as part of `connections` that the whole tier closes at this rate. Ends early when the brokers or
/// the clients do not cope. If clients do not reconnect, it ends only after [`COOLDOWN`], which keeps the next automatic run from losing
/// more.
async fn close(
    worker_slots: Arc<[WorkerSlot]>,
    pool: Arc<Pool>,
    mut chosen: VecDeque<(usize, ChosenConnection)>,
    (connections, rate): (u64, u32),
    is_cooling_down: Arc<AtomicBool>,
) {
    let total = || pool.report().iter().map(|report| report.cluster).sum::<u64>();
    let (begun, before) = (Instant::now(), total());
    let away = || before.saturating_sub(total());
    let away_max = connections.min(u64::from(rate) * RECONNECT_TIME.as_secs()) + before / 20;
    let mut schedule =
        CloseSchedule::over(Duration::from_secs_f64(connections as f64 / f64::from(rate.max(1))));
    while !chosen.is_empty() && away() <= away_max {
        if let Err(why) = excess_of(&pool, 0.0) {
            tracing::warn!(pool = pool.name(), left = chosen.len(), why, "levelling stopped");
            return;
        }
        for (worker, candidate) in chosen.drain(..schedule.due(begun.elapsed(), chosen.len())) {
            worker_slots[worker].registry.close_chosen(&candidate, CloseReason::Levelled);
        }
        sleep(POLL_INTERVAL).await;
    }
    sleep(RECONNECT_TIME).await;
    // A held connection still counts at the broker that the client has left.
    let held_until = Instant::now() + pool.settings().hold;
    while pool.wills().is_any() && Instant::now() < held_until {
        sleep(POLL_INTERVAL).await;
    }
    if away() > connections / 2 + before / 100 {
        let why = "clients do not come back";
        tracing::warn!(
            pool = pool.name(),
            left = chosen.len(),
            away = away(),
            why,
            "levelling stopped"
        );
        is_cooling_down.store(true, Relaxed);
        sleep(COOLDOWN).await;
    }
}

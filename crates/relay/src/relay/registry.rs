//! The connections of one worker, for the rest of the process to list and close.

use super::buffered::{BufferBudget, BufferCharge, BufferedBytes, SlowQueue};
use super::connection::Connection;
use super::connection_view::{ChosenConnection, CloseRecord, ConnectionView, ViewTime};
use super::details::ConnectionOrigin;
use super::idle::{self, IdleWatch, NO_TIMEOUT};
use super::inherited::InheritedAttempts;
use super::keepalive_pacer::KeepalivePacer;
use super::keeper::KeeperReport;
use super::kernel::info::KernelSupport;
use super::memory_pressure::WorkerPressure;
use super::migration::MigratedConnection;
use super::name_bans::WorkerNameBans;
use super::ticker::NEVER;
use super::worker_clock::WorkerClock;
use crate::reactor::Reactor;
use crate::reactor::waker::Waker;
use crate::relay::busiest::{self, BusiestClients, ConnectStats, EndedConnection, RefusedAddress};
use crate::relay::refusals::{RefusalSummary, RefusalTable};
use parking_lot::Mutex;
use slab::Slab;
use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_runtime::priority::{CONTROL_THREAD, give_way};
use tidegate_tier::ends::{EndKeys, EndMemory, EndReach};
use tidegate_tier::wills::ClientKeys;
use tidegate_wire::network::Network;
use tokio::sync::mpsc::{self, error::TrySendError};
use tokio::time::Instant;

/// All connections of one worker.
#[derive(Debug)]
pub struct ConnectionRegistry {
    table: Mutex<Table>,
    pub(super) open: Arc<AtomicUsize>,
    /// Connections were marked for closing to free memory; the event loop polls them first.
    has_shed: AtomicBool,
    /// No connection has to be checked before this tick. Only the worker's own thread uses it.
    first_check: AtomicU32,
    is_leaving: AtomicBool,
    /// The process that takes over connections can continue inside packets and frames.
    supports_positions: AtomicBool,
    reactor: Arc<Reactor>,
    /// The names for which this worker refuses clients.
    pub name_bans: WorkerNameBans,
    pub(super) keepalive: KeepalivePacer,
    pub(super) pressure: WorkerPressure,
    buffers: Arc<BufferBudget>,
    /// Clients that this worker refused.
    refused: Mutex<RefusalTable>,
    /// The clients that connected most often. It exists from the start: the first connection may
    /// end because memory is short.
    busiest: Mutex<BusiestClients>,
    /// For records: the attempts that the old process has seen.
    pub(super) inherited: Mutex<InheritedAttempts>,
    /// In an old process: the way to its instance.
    pub(super) reports: OnceLock<mpsc::UnboundedSender<KeeperReport>>,
}

/// Locked when a connection changes state, and to list or close connections. Valid after every
/// statement: a panic in a connection must not stop the worker.
#[derive(Debug)]
struct Table {
    connections: Slab<Arc<Connection>>,
    idle: IdleWatch,
    pings: IdleWatch,
    slow: SlowQueue,
    shed: Vec<u32>,
    /// The records whose clients do not read.
    stalled: BTreeSet<u32>,
    ended: EndMemory<(Arc<Connection>, CloseRecord)>,
    /// Sends connections to another process.
    migration_tx: Option<mpsc::Sender<MigratedConnection>>,
}

/// Sends connections to the process that takes over.
#[derive(Clone, Debug)]
pub struct MigrationSink {
    /// The queue to the other process. Its capacity limits how many connections can wait.
    pub to: mpsc::Sender<MigratedConnection>,
    /// The receiving process has our [`super::POSITION_LAYOUT`], so connections can move in the
    /// middle of a packet.
    pub supports_positions: bool,
}

/// Connections per lock: clients of a worker must not wait until a hundred thousand have been
/// visited.
const BATCH: usize = 1024;

/// Connections that a scan visits before it gives way to the worker: some microseconds.
const PIECE: usize = 64;

/// Slow connections among which stalled clients are looked for.
const SLOWEST_MAX: usize = 128;

/// The latest closed connections that are remembered, over all workers. As many earlier ones are.
const ENDED_MAX: usize = 4096;

impl ConnectionRegistry {
    /// Creates an empty registry. All workers of the instance share `buffers`. Fails if the system
    /// has no descriptor for a reactor.
    pub fn new(buffers: Arc<BufferBudget>) -> io::Result<Self> {
        let workers = buffers.workers();
        Self::with_share(buffers, workers)
    }

    /// The registry of the records. It stands for all workers of the old processes, so it remembers
    /// as many ends as those together.
    pub fn for_records(buffers: Arc<BufferBudget>) -> io::Result<Self> {
        Self::with_share(buffers, 1)
    }

    /// Remembers one in `sharers` of the instance's ends.
    fn with_share(buffers: Arc<BufferBudget>, sharers: usize) -> io::Result<Self> {
        // At the start, while there are descriptors.
        let kernel = KernelSupport::get();
        let reactor = Arc::new(Reactor::new()?);
        let workers = buffers.workers();
        let now = Instant::now().into_std();
        Ok(Self {
            name_bans: WorkerNameBans::default(),
            table: Mutex::new(Table {
                connections: Slab::new(),
                idle: IdleWatch::default(),
                pings: IdleWatch::default(),
                slow: SlowQueue::new(Arc::clone(&buffers)),
                shed: Vec::new(),
                stalled: BTreeSet::new(),
                ended: EndMemory::new(ENDED_MAX / sharers, now),
                migration_tx: None,
            }),
            open: Arc::default(),
            has_shed: AtomicBool::new(false),
            first_check: AtomicU32::new(NEVER),
            is_leaving: AtomicBool::new(false),
            supports_positions: AtomicBool::new(false),
            keepalive: KeepalivePacer::new(Arc::clone(&reactor), workers, kernel),
            pressure: WorkerPressure::new(Arc::clone(buffers.pressure())),
            reactor,
            buffers,
            refused: Mutex::new(RefusalTable::new(fastrand::u64(..), workers, now)),
            busiest: Mutex::new(BusiestClients::new(fastrand::u64(..), workers, now)),
            inherited: Mutex::default(),
            reports: OnceLock::new(),
        })
    }

    pub(super) const fn reactor(&self) -> &Arc<Reactor> {
        &self.reactor
    }

    pub(super) fn buffers(&self) -> &BufferBudget {
        &self.buffers
    }

    /// The instance will shut down: listeners answer health checks accordingly from now on.
    pub fn announce_shutdown(&self) {
        self.is_leaving.store(true, Relaxed);
    }

    /// Whether [`Self::announce_shutdown`] was called.
    pub fn is_leaving(&self) -> bool {
        self.is_leaving.load(Relaxed)
    }

    /// Number of connections between accept and close.
    pub fn open(&self) -> usize {
        self.open.load(Relaxed)
    }

    /// In an old process, tells its instance. `false`: this process counts and logs by itself.
    pub(super) fn report(&self, report: impl FnOnce() -> KeeperReport) -> bool {
        self.reports.get().is_some_and(|to| !to.is_closed() && to.send(report()).is_ok())
    }

    /// Whether [`Self::report`] would succeed.
    pub(super) fn is_kept(&self) -> bool {
        self.reports.get().is_some_and(|to| !to.is_closed())
    }

    pub(super) fn get(&self, key: u32) -> Option<Arc<Connection>> {
        self.table.lock().connections.get(key as usize).cloned()
    }

    /// Adds an end that an old process has remembered.
    pub(super) fn remember(&self, connection: Connection, keys: EndKeys, ending: CloseRecord) {
        let forgotten =
            self.table.lock().ended.push(keys, ending.at, (Arc::new(connection), ending));
        drop(forgotten);
    }

    /// Takes over how far back the old process has remembered.
    pub(super) fn inherit_reach(&self, reach: EndReach) {
        self.table.lock().ended.inherit(reach);
    }

    /// For a record: whether its client does not read.
    pub(super) fn set_stalled(&self, connection: &Connection, is_stalled: bool) {
        connection.is_stalled.store(is_stalled, Relaxed);
        let (stalled, key) = (&mut self.table.lock().stalled, connection.waker.key);
        if is_stalled {
            stalled.insert(key)
        } else {
            stalled.remove(&key)
        };
    }

    /// Orders up to `count` further connections to close, from index `from` on. Returns their
    /// number, and the index to continue from, or `None` at the end.
    pub fn close_some(
        &self,
        from: usize,
        count: usize,
        reason: CloseReason,
    ) -> (usize, Option<usize>) {
        let mut closed = 0;
        let next = self.walk_batch(from, |connection| {
            closed += usize::from(connection.order_close(reason));
            closed < count
        });
        (closed, next)
    }

    /// Records a client that was refused, if the reason is of interest to operators.
    pub(super) fn record_refusal(&self, client: IpAddr, reason: CloseReason, listener: &str) {
        if RefusalTable::is_refusal(reason) {
            self.refused.lock().record(client, reason, listener, Instant::now().into_std());
        }
    }

    /// Counts a connection that has ended, for [`Self::connect_stats`].
    pub(super) fn record_ended(&self, ended: EndedConnection<'_>, now: std::time::Instant) {
        self.busiest.lock().record(ended, now);
    }

    /// Records a client that was refused at accept, of which only the address is known.
    pub fn record_refusal_at_accept(&self, address: IpAddr, reason: CloseReason, listener: &str) {
        self.record_refusal(address, reason, listener);
        let ended = EndedConnection {
            client_id: None,
            user: None,
            unverified_cn: None,
            address,
            reason,
            bytes: 0,
        };
        self.record_ended(ended, Instant::now().into_std());
    }

    /// The clients that connected to this worker most often.
    pub fn connect_stats(&self) -> Vec<ConnectStats> {
        let now = Instant::now().into_std();
        let mut stats = Vec::new();
        for piece in 0..busiest::PIECES {
            stats.extend(self.busiest.lock().stats(piece, now));
            give_way();
        }
        stats.extend(self.inherited.lock().connects(now));
        stats
    }

    /// The addresses that this worker has refused, and that have connected within `span`.
    pub fn refused_addresses(&self, span: Duration) -> Vec<RefusedAddress> {
        let now = Instant::now().into_std();
        let mut addresses = self.busiest.lock().refused_addresses(span, now);
        addresses.extend(self.inherited.lock().refused_addresses(span, now));
        addresses
    }

    /// Clients of a network that were refused lately.
    pub fn refused(&self, network: Network) -> Vec<RefusalSummary> {
        let now = Instant::now().into_std();
        let mut refused: Vec<_> = self.refused.lock().in_network(network, now).collect();
        refused.extend(self.inherited.lock().refusals(network, now));
        refused
    }

    /// Calls `visitor` for one batch of connections from index `from` on, until it returns `false`.
    /// Returns the index to continue from, or `None` at the end.
    fn walk_batch(
        &self,
        from: usize,
        mut visitor: impl FnMut(&Arc<Connection>) -> bool,
    ) -> Option<usize> {
        let table = self.table.lock();
        let end = table.connections.capacity().min(from + BATCH);
        for key in from..end {
            if let Some(connection) = table.connections.get(key)
                && !visitor(connection)
            {
                return Some(key + 1);
            }
        }
        (end < table.connections.capacity()).then_some(end)
    }

    /// Calls `visitor` for the connections from index `from` on, until it returns `false`. Returns
    /// the index to continue from, or `None` at the end. `clock` is the worker's.
    ///
    /// The table is locked only to copy a piece of its pointers, so a connection may have ended
    /// just before it is visited.
    pub fn scan(
        &self,
        clock: &WorkerClock,
        from: usize,
        mut visitor: impl FnMut(&ConnectionView<'_>) -> bool,
    ) -> Option<usize> {
        debug_assert_ne!(std::thread::current().name(), Some(CONTROL_THREAD));
        let (mut first, mut piece) = (from, Vec::with_capacity(PIECE));
        loop {
            let table = self.table.lock();
            let end = table.connections.capacity();
            let keys = first..end.min(first.saturating_add(PIECE));
            piece.extend(keys.filter_map(|key| table.connections.get(key).cloned()));
            drop(table);
            let at = ViewTime::read(clock);
            for connection in piece.drain(..) {
                if !at.view(&connection, None, &mut visitor) {
                    return Some(connection.waker.key as usize + 1);
                }
            }
            first = first.saturating_add(PIECE);
            if first >= end {
                return None;
            }
            give_way();
        }
    }

    /// Visits the keys and the age of each client that a broker has accepted.
    pub fn scan_accepted(&self, clock: &WorkerClock, visit: &mut dyn FnMut(ClientKeys, Duration)) {
        self.scan(clock, 0, |connection| {
            if connection.is_accepted() {
                visit(connection.comeback_keys(), connection.age());
            }
            true
        });
    }

    /// Like [`Self::scan`], for the ended connections in memory, newest first. Leaves out those
    /// that end meanwhile.
    pub fn scan_ended(
        &self,
        clock: &WorkerClock,
        mut visitor: impl FnMut(&ConnectionView<'_>) -> bool,
    ) {
        let (mut before, mut piece) = (u64::MAX, Vec::with_capacity(PIECE));
        loop {
            for (number, ended) in self.table.lock().ended.before(before).take(PIECE) {
                before = number;
                piece.push(ended.clone());
            }
            let is_last = piece.len() < PIECE;
            let at = ViewTime::read(clock);
            let mut ended = piece.drain(..);
            if !ended.all(|(connection, ending)| at.view(&connection, Some(&ending), &mut visitor))
                || is_last
            {
                return;
            }
            give_way();
        }
    }

    /// How far back [`Self::scan_ended`] is complete.
    pub fn reach(&self) -> EndReach {
        self.table.lock().ended.reach()
    }

    /// Calls `visitor` for the clients that do not read, among the few connections that have been
    /// slow for longest.
    pub fn scan_stalled(&self, clock: &WorkerClock, mut visitor: impl FnMut(&ConnectionView<'_>)) {
        let table = self.table.lock();
        let slow = table.slow.keys().chain(table.stalled.iter().copied()).take(SLOWEST_MAX);
        let slow = slow.filter_map(|key| table.connections.get(key as usize));
        let stalled: Vec<_> =
            slow.filter(|connection| connection.is_stalled.load(Relaxed)).cloned().collect();
        drop(table);
        let at = ViewTime::read(clock);
        for connection in &stalled {
            at.view(connection, None, &mut visitor);
        }
    }

    /// Marks a connection for closing. `false`: it has ended, belongs to another worker, or was
    /// marked before.
    pub fn close_chosen(&self, chosen: &ChosenConnection, reason: CloseReason) -> bool {
        let (table, connection) = (self.table.lock(), &chosen.connection);
        // The key of a connection that has ended may have been reused.
        let held = table.connections.get(connection.waker.key as usize);
        held.is_some_and(|held| Arc::ptr_eq(held, connection)) && connection.order_close(reason)
    }

    /// Whether [`Self::close_chosen`] would succeed now.
    pub fn can_close(&self, chosen: &ChosenConnection) -> bool {
        let (table, connection) = (self.table.lock(), &chosen.connection);
        let held = table.connections.get(connection.waker.key as usize);
        held.is_some_and(|held| Arc::ptr_eq(held, connection)) && !connection.has_close_order()
    }

    /// Whether a TLS client has waited for its handshake for so long that newer ones go first.
    pub fn has_long_hello_queue(&self) -> bool {
        self.reactor.hellos().is_long(Instant::now().into_std())
    }

    /// Closes the TLS client that has waited longest, to make room for a new one. `false`: the
    /// queue is not long.
    pub fn close_oldest_hello(&self, reason: CloseReason) -> bool {
        // Locked first, so that the worker cannot give the key to another connection meanwhile.
        let table = self.table.lock();
        let Some(key) = self.reactor.hellos().evict(Instant::now().into_std()) else {
            return false;
        };
        if let Some(connection) = table.connections.get(key as usize) {
            connection.order_close(reason);
        }
        true
    }

    /// Requests that connections without TLS move to `sink` if `is_selected` is true for them, from
    /// index `from` on, until `count` of them are joined ones or a batch has ended. Returns
    /// that number, and the index to continue from, or `None` at the end. Connections that cannot
    /// move yet do so as soon as they can.
    pub fn migrate_some(
        &self,
        from: usize,
        count: usize,
        sink: &MigrationSink,
        is_selected: impl Fn(&ConnectionOrigin) -> bool,
    ) -> (usize, Option<usize>) {
        self.supports_positions.store(sink.supports_positions, Relaxed);
        self.table.lock().migration_tx = Some(sink.to.clone());
        let mut requested = 0;
        let next = self.walk_batch(from, |connection| {
            let details = connection.details();
            let (is_joined, has_tls) = (details.endpoint.is_some(), details.tls.is_some());
            drop(details);
            if !has_tls && is_selected(connection.origin()) {
                connection.request_migration();
                requested += usize::from(is_joined);
            }
            requested != count
        });
        (requested, next)
    }

    pub(super) fn supports_positions(&self) -> bool {
        self.supports_positions.load(Relaxed)
    }

    /// Sends a connection to the other process. Returns it if the queue is full or closed.
    pub(super) fn migrate(
        &self,
        migrated: MigratedConnection,
    ) -> Option<TrySendError<MigratedConnection>> {
        match self.table.lock().migration_tx.clone() {
            Some(migration_tx) => migration_tx.try_send(migrated).err(),
            None => Some(TrySendError::Closed(migrated)),
        }
    }

    pub(super) fn idle_timeout(&self, key: u32) -> Option<Duration> {
        let ticks = self.table.lock().idle.timeout(key)?;
        // `Clock::ticks` adds one for the current tick.
        Some(WorkerClock::TICK * ticks.saturating_sub(1))
    }

    /// Adds a connection. It keeps its key until [`Self::leave`].
    pub(super) fn enter(&self, connection: impl FnOnce(Waker) -> Connection) -> Arc<Connection> {
        self.open.fetch_add(1, Relaxed);
        let mut table = self.table.lock();
        let entry = table.connections.vacant_entry();
        // The process runs out of descriptors long before.
        let key = u32::try_from(entry.key()).unwrap_or(u32::MAX);
        let reactor = Arc::clone(&self.reactor);
        let waker = Waker { reactor, key };
        Arc::clone(entry.insert(Arc::new(connection(waker))))
    }

    /// Removes the connection at `key`. With an `ending` it is remembered among those that ended
    /// last.
    pub(super) fn leave(
        &self,
        key: u32,
        charge: &mut BufferCharge,
        ending: Option<(EndKeys, CloseRecord)>,
    ) {
        let mut table = self.table.lock();
        if charge.buffered() != BufferedBytes::default() {
            table.slow.charge(key, charge, BufferedBytes::default(), 0);
        }
        table.idle.forget(key);
        table.pings.forget(key);
        table.stalled.remove(&key);
        let ended = table.connections.try_remove(key as usize);
        let forgotten = ended.zip(ending).map(|(connection, (keys, ending))| {
            table.ended.push(keys, ending.at, (connection, ending))
        });
        drop(table);
        drop(forgotten);
        self.open.fetch_sub(1, Relaxed);
    }

    /// Checks the connection at `key` at tick `at`, and closes it if it has been idle for `timeout`
    /// ticks by then.
    pub(super) fn watch_idle(&self, key: u32, timeout: u32, at: u32) {
        self.table.lock().idle.watch(key, timeout, at);
        self.check_by(at);
    }

    /// The tick for which the worker has to wake. It may be earlier than necessary.
    #[inline]
    pub(super) fn first_check(&self) -> u32 {
        self.first_check.load(Relaxed)
    }

    fn check_by(&self, tick: u32) {
        self.first_check.store(self.first_check().min(tick), Relaxed);
    }

    /// The idle time of the connection at `key` counts from tick `until`, which is in the future.
    pub(super) fn postpone_idle(&self, key: u32, until: u32) {
        self.table.lock().idle.postpone(key, until);
    }

    /// Sends the client at `key` a ping whenever nothing was forwarded for `interval` ticks.
    pub(super) fn watch_ping(&self, key: u32, interval: u32, now: u32) {
        let at = now.saturating_add(interval);
        self.table.lock().pings.watch(key, interval, at);
        self.check_by(at);
    }

    /// Updates what is buffered for the connection at `key`. Over the instance's limit, the
    /// connections that have been slow for longest are marked for closing.
    pub(super) fn charge(
        &self,
        key: u32,
        charge: &mut BufferCharge,
        buffered: BufferedBytes,
        now: u32,
    ) {
        let mut table = self.table.lock();
        table.slow.charge(key, charge, buffered, now);
        if buffered.bytes > 0 {
            self.check_by(now + 1);
        }
        if table.shed() {
            self.has_shed.store(true, Relaxed);
        }
    }

    /// Closes a connection for `limits.memory`, right after the current poll.
    pub(super) fn shed(&self, connection: &Connection) {
        if connection.order_close(CloseReason::SlowConsumer) {
            self.table.lock().shed.push(connection.waker.key);
            self.has_shed.store(true, Relaxed);
            self.buffers.pressure().count_close();
        }
    }

    /// Returns a connection that was marked for closing to free memory. The event loop polls these
    /// first.
    pub(super) fn next_shed(&self) -> Option<u32> {
        if !self.has_shed.load(Relaxed) {
            return None;
        }
        let next = self.table.lock().shed.pop();
        self.has_shed.store(next.is_some(), Relaxed);
        next
    }

    /// Requests a check of slow connections. Once per tick.
    pub(super) fn check_slow(&self) {
        let mut table = self.table.lock();
        // Another worker may have exceeded the limit while the slowest connections are here.
        if table.shed() {
            self.has_shed.store(true, Relaxed);
        }
        let Table { connections, slow, .. } = &mut *table;
        for key in slow.next_to_check() {
            if let Some(connection) = connections.get(key as usize) {
                connection.request_check();
            }
        }
    }

    /// Closes connections that have been idle for too long, and requests pings. If some are left,
    /// the first check is due at once.
    pub(super) fn close_idle(&self, now: u32) {
        let mut table = self.table.lock();
        let Table { connections, idle, pings, slow, .. } = &mut *table;
        for _ in 0..BATCH {
            let Some(idle::DueCheck { key, timeout: interval }) = pings.pop(now) else {
                break;
            };
            if let Some(connection) = connections.get(key as usize) {
                let mut next = connection.active_at().saturating_add(interval);
                if next <= now {
                    connection.request_ping();
                    next = now.saturating_add(interval);
                }
                pings.watch(key, interval, next);
            }
        }
        for _ in 0..BATCH {
            let Some(check) = idle.pop(now) else {
                break;
            };
            let Some(connection) = connections.get(check.key as usize) else {
                continue;
            };
            if !connection.was_checked() {
                connection.request_check();
            }
            let active_at = connection.active_at();
            if check.timeout == NO_TIMEOUT {
                // From now on TCP keepalive detects a dead peer.
            } else if now.wrapping_sub(active_at) < check.timeout {
                let at = active_at.saturating_add(check.timeout);
                idle.watch(check.key, check.timeout, at);
            } else if !connection.order_close(CloseReason::IdleTimeout) {
                // The connection is closing already by another order, and may be waiting for time
                // to pass.
                connection.schedule();
                idle.watch(check.key, check.timeout, now + 1);
            }
        }
        // Pings that are left wait for the next tick.
        let first_ping = pings.first_check().map(|at| at.max(now + 1));
        let checks = [idle.first_check(), first_ping, slow.keys().next().map(|_| now + 1)];
        self.first_check.store(checks.into_iter().flatten().min().unwrap_or(NEVER), Relaxed);
    }
}

impl Table {
    /// While too much is buffered, marks the connections for closing that have been slow for
    /// longest. Returns whether any are left to poll.
    fn shed(&mut self) -> bool {
        while let Some(key) = self.slow.pop_over_budget() {
            if let Some(connection) = self.connections.get(key as usize) {
                connection.order_close(CloseReason::SlowConsumer);
                self.shed.push(key);
            }
        }
        !self.shed.is_empty()
    }
}

#[cfg(test)]
#[path = "registry_tests.rs"]
mod tests;

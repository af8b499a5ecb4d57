//! The part of a connection that other threads can see, and how they send it requests.

use super::details::{ConnectionOrigin, Details};
use super::host_watch::HostWatch;
use super::worker_clock::WorkerClock;
use crate::reactor::Side;
use crate::reactor::readiness::SocketReadiness;
use crate::reactor::waker::Waker;
use once_cell::race::OnceBox;
use parking_lot::{Mutex, MutexGuard};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{
    AtomicBool, AtomicU8, AtomicU32,
    Ordering::{AcqRel, Acquire, Relaxed, Release},
};
use std::task::Wake;
use std::time::{Duration, Instant};
use tidegate_runtime::close_reason::CloseReason;
use tidegate_runtime::metrics::Tally;

/// Check for what no read reports: a failed side that is not being read, or a slow peer.
const CHECK: u8 = 1;
/// An order to close is stored in the details.
const ORDER: u8 = 2;
/// The event loop has been woken for this connection and has not polled it yet.
const SCHEDULED: u8 = 4;
/// Move to another process as soon as possible.
const MIGRATE: u8 = 8;
/// Send the client a ping.
const PING: u8 = 16;
/// Serve the [`HostWatch`].
const HOST: u8 = 32;
/// Check whether the client's certificate is revoked. This bit and the next hold a
/// [`RevocationState`].
const RECHECK: u8 = 64;
const REVOKED: u8 = 128;

/// What a connection's worker has found out about its client's certificate. Only the worker can
/// read the certificate, in the TLS state, and a copy for other threads would cost memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RevocationState {
    /// The certificate is not revoked, or nobody has asked.
    Clear,
    /// The worker has not answered yet. It answers once the client has sent its CONNECT.
    Asked,
    /// The connection is to be closed.
    Revoked,
}

/// The shared state of a connection. Its sockets belong to the session.
#[derive(Debug)]
pub(super) struct Connection {
    /// Wakes the connection. The waker's key is the connection's index in the registry.
    pub(super) waker: Waker,
    accepted_as: Arc<ConnectionOrigin>,
    /// Set when another pool than the listener's serves the client, or has refused it. Half the
    /// size of a `OnceLock`, in every connection.
    routed: OnceBox<Arc<ConnectionOrigin>>,
    /// The remote address of the client's socket, which may be a balancer's; see
    /// [`Details::client`].
    pub(super) peer: SocketAddr,
    pub(super) accepted: Instant,
    client_readiness: SocketReadiness,
    broker_readiness: SocketReadiness,
    /// Pending requests, as bits: [`CHECK`], [`ORDER`], [`SCHEDULED`], [`MIGRATE`], [`PING`],
    /// [`HOST`], [`RECHECK`]. The session reads them without a lock.
    requests: AtomicU8,
    /// The first [`CHECK`], which enables TCP keepalive, has been requested.
    was_checked: AtomicBool,
    /// At the last [`CHECK`], data had waited for the client for a long time.
    pub(super) is_stalled: AtomicBool,
    pub(super) host: HostWatch,
    /// The worker's tick at which bytes were last forwarded.
    active_at: AtomicU32,
    /// The same for the client's bytes alone. It may lie before the worker's first tick.
    client_active_at: AtomicU32,
    pub(super) from_client: Tally,
    pub(super) to_client: Tally,
    details: Mutex<Details>,
}

impl Connection {
    pub(super) fn new(
        waker: Waker,
        origin: Arc<ConnectionOrigin>,
        peer: SocketAddr,
        accepted: Instant,
        clock: &WorkerClock,
    ) -> Self {
        Self {
            waker,
            accepted_as: origin,
            routed: OnceBox::new(),
            peer,
            accepted,
            client_readiness: SocketReadiness::default(),
            broker_readiness: SocketReadiness::default(),
            requests: AtomicU8::new(0),
            was_checked: AtomicBool::new(false),
            is_stalled: AtomicBool::new(false),
            host: HostWatch::default(),
            active_at: AtomicU32::new(clock.now()),
            client_active_at: AtomicU32::new(clock.now()),
            from_client: Tally::default(),
            to_client: Tally::default(),
            details: Mutex::default(),
        }
    }

    pub(super) fn origin(&self) -> &Arc<ConnectionOrigin> {
        self.routed.get().unwrap_or(&self.accepted_as)
    }

    /// Sets which pool the connection belongs to. Only the first call counts.
    pub(super) fn set_origin(&self, origin: &Arc<ConnectionOrigin>) {
        if !Arc::ptr_eq(origin, &self.accepted_as) {
            self.routed.get_or_init(|| Box::new(Arc::clone(origin)));
        }
    }

    pub(super) const fn readiness(&self, side: Side) -> &SocketReadiness {
        match side {
            Side::Client => &self.client_readiness,
            Side::Broker => &self.broker_readiness,
        }
    }

    /// Schedules a poll of this connection by the event loop.
    pub(super) fn schedule(&self) {
        self.request(SCHEDULED);
    }

    fn request(&self, flag: u8) {
        if self.requests.fetch_or(flag | SCHEDULED, Release) & SCHEDULED == 0 {
            self.waker.wake();
        }
    }

    /// Called by the event loop when it postpones a poll: until then, it needs no further wake-up.
    pub(super) fn mark_scheduled(&self) {
        self.requests.fetch_or(SCHEDULED, Relaxed);
    }

    /// Whether the event loop has been woken for this connection and has not polled it yet.
    pub(super) fn is_scheduled(&self) -> bool {
        self.requests.load(Relaxed) & SCHEDULED != 0
    }

    /// Called by the event loop before it polls a connection that woke it.
    pub(super) fn clear_scheduled(&self) {
        self.requests.fetch_and(!SCHEDULED, Acquire);
    }

    /// Whether any request is pending: an order, a check, a ping, a migration, or one about the
    /// broker's host or the client's certificate.
    pub(super) fn has_requests(&self) -> bool {
        self.requests.load(Relaxed) & (CHECK | ORDER | MIGRATE | PING | HOST | RECHECK) != 0
    }

    /// The reason for which the connection is to be closed, if that was ordered. It is final: a
    /// connection gets no second order.
    pub(super) fn order(&self) -> Option<CloseReason> {
        if self.requests.load(Acquire) & ORDER == 0 {
            return None;
        }
        self.details().order
    }

    pub(super) fn has_close_order(&self) -> bool {
        self.requests.load(Relaxed) & ORDER != 0
    }

    /// Whether a check was requested. Clears the request.
    pub(super) fn take_check(&self) -> bool {
        self.requests.fetch_and(!CHECK, Relaxed) & CHECK != 0
    }

    /// Requests a move to another process as soon as possible.
    pub(super) fn request_migration(&self) {
        self.request(MIGRATE);
    }

    /// Whether a move to another process was requested. Unlike [`Self::should_migrate`], this takes
    /// no lock.
    pub(super) fn is_migration_requested(&self) -> bool {
        self.requests.load(Relaxed) & MIGRATE != 0
    }

    /// Requests a look at the broker's host, with this grace. `None` requests the end of the watch.
    pub(super) fn request_host_watch(&self, grace: Option<Duration>) {
        self.host.set_grace(grace);
        self.request(HOST);
    }

    /// Whether the [`HostWatch`] is to be served. Clears the request.
    pub(super) fn take_host_request(&self) -> bool {
        self.requests.load(Relaxed) & HOST != 0
            && self.requests.fetch_and(!HOST, Acquire) & HOST != 0
    }

    /// Requests a check of the client's certificate. The result of a running check is discarded.
    pub(super) fn request_recheck(&self) {
        self.requests.fetch_update(AcqRel, Acquire, |bits| Some(bits & !REVOKED | RECHECK)).ok();
        self.schedule();
    }

    /// Answers [`Self::request_recheck`], if that was called.
    pub(super) fn serve_recheck(&self, is_revoked: impl FnOnce() -> bool) {
        if self.revocation() != RevocationState::Asked {
            return;
        }
        // Both bits are set while the check runs, so a new request shows in the missing one.
        self.requests.fetch_or(REVOKED, AcqRel);
        let cleared = if is_revoked() { RECHECK } else { RECHECK | REVOKED };
        self.requests
            .fetch_update(AcqRel, Acquire, |bits| (bits & REVOKED != 0).then_some(bits & !cleared))
            .ok();
    }

    pub(super) fn revocation(&self) -> RevocationState {
        match self.requests.load(Acquire) & (RECHECK | REVOKED) {
            0 => RevocationState::Clear,
            REVOKED => RevocationState::Revoked,
            _ => RevocationState::Asked,
        }
    }

    pub(super) fn request_ping(&self) {
        self.request(PING);
    }

    /// Whether a ping was requested. Clears the request.
    pub(super) fn take_ping(&self) -> bool {
        self.requests.fetch_and(!PING, Relaxed) & PING != 0
    }

    /// Whether the connection is to move to another process. One that is being drained may still
    /// move until the last moment; with any other order to close it stays.
    pub(super) fn should_migrate(&self) -> bool {
        self.is_migration_requested()
            && self.order().is_none_or(|reason| reason == CloseReason::Drained)
    }

    /// Withdraws the request to move: the connection cannot, or the other process takes no more.
    pub(super) fn cancel_migration(&self) {
        self.requests.fetch_and(!MIGRATE, Relaxed);
    }

    /// Records that bytes were forwarded.
    pub(super) fn mark_active(&self, clock: &WorkerClock) {
        self.active_at.store(clock.now(), Relaxed);
    }

    /// For a record: its connection has last forwarded bytes at this tick.
    pub(super) fn set_active_at(&self, tick: u32) {
        self.active_at.store(tick, Relaxed);
    }

    pub(super) fn active_at(&self) -> u32 {
        self.active_at.load(Relaxed)
    }

    /// Records that the client's last byte came at this tick.
    pub(super) fn mark_client_active(&self, tick: u32) {
        self.client_active_at.store(tick, Relaxed);
    }

    /// The time from the client's last byte until this tick. Whatever the broker sends or does
    /// says nothing about the client.
    pub(super) fn quiet_time(&self, tick: u32) -> Duration {
        // Another thread's reading of the clock may be older than the last byte.
        let ticks = tick.wrapping_sub(self.client_active_at.load(Relaxed)).cast_signed();
        WorkerClock::TICK * ticks.max(0).cast_unsigned()
    }

    /// Locks the details. A panic in another connection must not stop the worker: the data under
    /// this lock is valid after every statement.
    pub(super) fn details(&self) -> MutexGuard<'_, Details> {
        self.details.lock()
    }

    /// Takes the details of a connection that has moved, or has come back because the other process
    /// refused it. An order to close ends with the move, and its job gives a new one.
    pub(super) fn restore_details(&self, details: &Details) {
        *self.details() = Details { order: None, ..details.clone() };
    }

    /// Orders the connection to close. `false`: there was an order already.
    pub(super) fn order_close(&self, reason: CloseReason) -> bool {
        let mut details = self.details();
        if details.order.is_some() {
            return false;
        }
        details.order = Some(reason);
        drop(details);
        self.request(ORDER);
        true
    }

    pub(super) fn request_check(&self) {
        self.was_checked.store(true, Relaxed);
        self.request(CHECK);
    }

    pub(super) fn was_checked(&self) -> bool {
        self.was_checked.load(Relaxed)
    }
}

/// Wakes the connection for everything but its sockets: timers, permits, endpoints.
impl Wake for Connection {
    fn wake(self: Arc<Self>) {
        self.schedule();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.schedule();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reactor::Reactor;

    #[test]
    fn a_list_that_arrives_during_a_recheck_gets_a_check_of_its_own() {
        let waker = Waker { reactor: Arc::new(Reactor::new().unwrap()), key: 0 };
        let peer = ([127, 0, 0, 1], 1883).into();
        let now = tidegate_runtime::clock::now();
        let connection = Connection::new(waker, Arc::default(), peer, now, &WorkerClock::default());
        connection.request_recheck();
        connection.serve_recheck(|| {
            connection.request_recheck();
            false
        });
        for (is_revoked, state) in
            [(true, RevocationState::Revoked), (false, RevocationState::Clear)]
        {
            assert!(connection.has_requests());
            connection.serve_recheck(|| is_revoked);
            assert_eq!((connection.revocation(), connection.has_requests()), (state, false));
            connection.request_recheck();
        }
    }

    #[test]
    fn a_drained_connection_that_another_process_has_refused_can_be_closed_again() {
        let reactor = Arc::new(Reactor::new().unwrap());
        let [before, after] = [0, 1].map(|key| {
            let waker = Waker { reactor: Arc::clone(&reactor), key };
            let (peer, now) = (([127, 0, 0, 1], 1883).into(), tidegate_runtime::clock::now());
            Connection::new(waker, Arc::default(), peer, now, &WorkerClock::default())
        });
        assert!(before.order_close(CloseReason::Drained));
        after.restore_details(&before.details());
        assert!(after.order_close(CloseReason::Drained));
        assert_eq!(after.order(), Some(CloseReason::Drained));
    }
}

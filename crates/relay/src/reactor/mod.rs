//! What the event loop of a worker waits for: events of sockets, by epoll, and wake-ups from
//! elsewhere, now or at a given time.

pub mod background;
pub(crate) mod backlog;
pub(crate) mod readiness;
pub(crate) mod waker;

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::event::{EventfdFlags, Timespec, eventfd};
use rustix::io::Errno;
use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tidegate_tier::storm::HelloQueue;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::Instant;

/// Events per turn. Further ones wait for the next turn.
pub(crate) const EVENTS: usize = 256;

#[derive(Debug)]
pub(crate) struct Reactor {
    epoll: OwnedFd,
    /// An eventfd that wakes the sleeping event loop. It is never read, because each write causes
    /// an event.
    wakeup_fd: OwnedFd,
    wakeups: Mutex<Wakeups>,
    /// How long the connection that is polled now has waited for that. Only the event loop's
    /// thread uses it.
    lag_ms: AtomicU32,
    /// Other work waits while the current connection is polled.
    is_busy: AtomicBool,
    /// `limits.handshakes_max`, as the last hello brought it.
    hellos_in_row: AtomicUsize,
}

#[derive(Debug, Default)]
struct Wakeups {
    keys: Vec<u32>,
    timers: BTreeSet<(Instant, u32)>,
    hellos: HelloQueue,
    asleep: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    Client,
    Broker,
}

/// Attached to each event: the key of the connection or task, the side, and the number of the
/// socket on that side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EventToken {
    pub(crate) key: u32,
    pub(crate) side: Side,
    pub(crate) number: u8,
}

impl EventToken {
    const WAKEUP: Self = Self { key: u32::MAX, side: Side::Client, number: 0 };

    fn pack(self) -> u64 {
        let side = u64::from(self.side == Side::Broker);
        u64::from(self.key) | side << 32 | u64::from(self.number) << 40
    }

    #[expect(clippy::cast_possible_truncation, reason = "packed from these widths")]
    const fn unpack(data: u64) -> Self {
        Self {
            key: data as u32,
            side: if data & 1 << 32 == 0 { Side::Client } else { Side::Broker },
            number: (data >> 40) as u8,
        }
    }
}

impl Reactor {
    pub(crate) fn new() -> io::Result<Self> {
        let reactor = Self {
            epoll: epoll::create(CreateFlags::CLOEXEC)?,
            wakeup_fd: eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?,
            wakeups: Mutex::default(),
            lag_ms: AtomicU32::new(0),
            is_busy: AtomicBool::new(false),
            hellos_in_row: AtomicUsize::new(1),
        };
        reactor.add(&reactor.wakeup_fd, EventToken::WAKEUP, EventFlags::IN)?;
        Ok(reactor)
    }

    /// Reports events of `socket` from now on, until it is closed.
    pub(crate) fn watch(&self, socket: impl AsFd, token: EventToken) -> io::Result<()> {
        /// `PRI` is for urgent data, at which reads end early.
        const INTEREST: EventFlags =
            EventFlags::IN.union(EventFlags::OUT).union(EventFlags::RDHUP).union(EventFlags::PRI);
        self.add(socket, token, INTEREST)
    }

    pub(crate) fn unwatch(&self, socket: impl AsFd) {
        // Fails if the socket was not watched.
        epoll::delete(&self.epoll, socket).ok();
    }

    fn add(&self, source: impl AsFd, token: EventToken, interest: EventFlags) -> io::Result<()> {
        let data = EventData::new_u64(token.pack());
        Ok(epoll::add(&self.epoll, source, data, interest | EventFlags::ET)?)
    }

    pub(crate) fn schedule(&self, key: u32) {
        let mut wakeups = self.wakeups.lock();
        wakeups.keys.push(key);
        self.wake(wakeups);
    }

    /// Wakes the event loop without a key to poll.
    pub(crate) fn notify(&self) {
        self.wake(self.wakeups.lock());
    }

    fn wake(&self, mut wakeups: MutexGuard<'_, Wakeups>) {
        let was_asleep = std::mem::take(&mut wakeups.asleep);
        drop(wakeups);
        if was_asleep {
            self.queue_wakeup();
        }
    }

    /// Queues the event of a wake-up after all that are pending, unless it is among them.
    pub(crate) fn queue_wakeup(&self) {
        // Fails only after 2^64 wake-ups.
        let _written = rustix::io::write(&self.wakeup_fd, &1_u64.to_ne_bytes());
    }

    /// Takes the place of an event loop on a thread of tokio, for connections without sockets.
    /// Only returns an error.
    pub(crate) async fn follow_wakeups(&self, mut on_woken: impl FnMut(u32)) -> io::Result<()> {
        #[expect(deprecated, reason = "its successor is unsafe, and this descriptor outlives it")]
        let wakeup = AsyncFd::with_interest(self.wakeup_fd.as_fd(), Interest::READABLE)?;
        let mut keys = Vec::new();
        loop {
            let now = Instant::now();
            if self.park(now, now + Duration::from_secs(1)).is_zero() {
                tokio::task::yield_now().await;
            } else {
                wakeup.readable().await?.clear_ready();
            }
            self.unpark(&mut keys);
            keys.drain(..).for_each(&mut on_woken);
        }
    }

    fn has_due_timer(&self, now: Instant) -> bool {
        self.wakeups.lock().timers.first().is_some_and(|(at, _)| *at <= now)
    }

    pub(crate) fn set_timer(&self, at: Instant, key: u32) {
        self.wakeups.lock().timers.insert((at, key));
    }

    pub(crate) fn cancel_timer(&self, at: Instant, key: u32) {
        self.wakeups.lock().timers.remove(&(at, key));
    }

    /// How long the event loop may sleep, until `until` at most. From now on, scheduling a key
    /// wakes it.
    #[inline]
    pub(crate) fn park(&self, now: Instant, until: Instant) -> Duration {
        let mut wakeups = self.wakeups.lock();
        if !wakeups.keys.is_empty() || !wakeups.hellos.is_empty() {
            return Duration::ZERO;
        }
        wakeups.asleep = true;
        let next = wakeups.timers.first().map_or(until, |(at, _)| until.min(*at));
        next.saturating_duration_since(now)
    }

    /// Fills `events` up to their capacity, and waits if there are none.
    pub(crate) fn wait(&self, events: &mut Vec<Event>, timeout: Duration) -> io::Result<()> {
        events.clear();
        // Round up to whole milliseconds: waking too early would cost another turn.
        let millis = timeout.subsec_nanos().div_ceil(1_000_000);
        let timeout = Timespec {
            tv_sec: timeout.as_secs().min(1 << 20).cast_signed() + i64::from(millis / 1000),
            tv_nsec: (millis % 1000 * 1_000_000).into(),
        };
        match epoll::wait(&self.epoll, spare_capacity(events), Some(&timeout)) {
            Err(Errno::INTR) => {}
            waited => {
                waited?;
                return Ok(());
            }
        }
        // The process may have been stopped for a long time. Fetch what has arrived since, before
        // any timeout.
        match epoll::wait(&self.epoll, spare_capacity(events), Some(&Timespec::default())) {
            Ok(_) | Err(Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Call this after the wait. Appends the keys that were scheduled, and returns whether hellos
    /// wait.
    #[inline]
    pub(crate) fn unpark(&self, keys: &mut Vec<u32>) -> bool {
        let mut wakeups = self.wakeups.lock();
        wakeups.asleep = false;
        if !wakeups.keys.is_empty() {
            keys.append(&mut wakeups.keys);
        }
        !wakeups.hellos.is_empty()
    }

    /// The TLS clients that wait for a signature. Do not schedule or poll anything while this is
    /// held.
    pub(crate) fn hellos(&self) -> MappedMutexGuard<'_, HelloQueue> {
        MutexGuard::map(self.wakeups.lock(), |wakeups| &mut wakeups.hellos)
    }

    /// How many hellos may be answered before the next events are fetched.
    pub(crate) fn hellos_in_row(&self) -> usize {
        self.hellos_in_row.load(Relaxed)
    }

    /// See [`waker::Waker::queue_hello`].
    #[inline]
    pub(crate) fn set_busy(&self, is_busy: bool) {
        self.is_busy.store(is_busy, Relaxed);
    }

    /// See [`waker::Waker::lag`].
    #[inline]
    pub(crate) fn set_lag(&self, lag: Duration) {
        self.lag_ms.store(u32::try_from(lag.as_millis()).unwrap_or(u32::MAX), Relaxed);
    }

    #[inline]
    pub(crate) fn take_due_timers(&self, now: Instant, keys: &mut Vec<u32>) {
        let mut wakeups = self.wakeups.lock();
        while let Some((_, key)) = wakeups.timers.first().filter(|(at, _)| *at <= now) {
            keys.push(*key);
            wakeups.timers.pop_first();
        }
    }
}

/// The token and flags of an event; `None` for a wake-up.
pub(crate) fn decode_event(event: &Event) -> Option<(EventToken, EventFlags)> {
    // The struct is packed, so copy its fields before use.
    let (data, flags) = (event.data, event.flags);
    let token = EventToken::unpack(data.u64());
    (token != EventToken::WAKEUP).then_some((token, flags))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_survives_packing_and_unpacking() {
        for (key, number) in [(0, 0), (u32::MAX, 255), (7, 1)] {
            for side in [Side::Client, Side::Broker] {
                let token = EventToken { key, side, number };
                assert_eq!(EventToken::unpack(token.pack()), token);
            }
        }
    }

    #[test]
    fn scheduling_wakes_a_parked_loop_and_keeps_a_running_one_from_parking() {
        let reactor = Reactor::new().unwrap();
        let now = Instant::now();
        let late = now + Duration::from_secs(3600);
        let (mut events, mut keys) = (Vec::with_capacity(4), Vec::new());
        for round in 0..3 {
            assert!(!reactor.park(now, late).is_zero());
            std::thread::scope(|scope| {
                scope.spawn(|| reactor.schedule(round));
                // A signal, such as SIGCONT, ends a wait without an event.
                for _ in 0..3 {
                    reactor.wait(&mut events, Duration::from_secs(20)).unwrap();
                    if !events.is_empty() {
                        break;
                    }
                }
            });
            assert!(events.iter().all(|event| decode_event(event).is_none()) && events.len() == 1);
            reactor.unpark(&mut keys);
            assert_eq!(std::mem::take(&mut keys), [round]);
        }
        reactor.schedule(9);
        assert!(reactor.park(now, late).is_zero());
        reactor.wait(&mut events, Duration::ZERO).unwrap();
        assert!(events.is_empty(), "no task was parked");
    }

    #[test]
    fn a_timer_fires_when_it_is_due_unless_it_was_cancelled() {
        let reactor = Reactor::new().unwrap();
        let now = Instant::now();
        let at = |millis| now + Duration::from_millis(millis);
        for (millis, key) in [(20, 1), (10, 2), (10, 3)] {
            reactor.set_timer(at(millis), key);
        }
        reactor.cancel_timer(at(10), 3);
        assert_eq!(reactor.park(now, at(15)), Duration::from_millis(10));
        let mut keys = Vec::new();
        reactor.take_due_timers(at(9), &mut keys);
        assert!(keys.is_empty());
        reactor.take_due_timers(at(10), &mut keys);
        assert_eq!(keys, [2]);
        assert_eq!(reactor.park(at(10), at(15)), Duration::from_millis(5));
    }

    #[test]
    fn a_wait_is_rounded_up_to_a_millisecond() {
        let (reactor, start) = (Reactor::new().unwrap(), Instant::now());
        // Several, because a signal may end one early.
        for _ in 0..4 {
            reactor.wait(&mut Vec::with_capacity(1), Duration::from_micros(1)).unwrap();
        }
        assert!(start.elapsed() >= Duration::from_millis(1));
    }
}

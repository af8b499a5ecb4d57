//! Paces the TCP keepalive probes of a large instance.
//!
//! Linux fires timers of a minute in steps of two to four seconds, so the probes of thousands of
//! sockets leave at once. That overflows queues, such as the kernel's own of 1000 packets. The
//! repeats leave together as well, and healthy connections are closed. Random times do not help:
//! with 100 000 connections, even a perfect spread leaves thousands in one step.
//!
//! So each socket waits in its worker's [`KeepaliveQueue`], and [`KeepaliveTiming`] says what
//! happens in its turn.
//!
//! A probe can wait for 2.5 s at 10 000 connections, and for about 30 s from 120 000 on. A dead
//! peer is found that much later, and a NAT gets its packet that much later.

use crate::closing::down::{HostReading, Unacknowledged};
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// Unacknowledged keepalive probes after which a peer counts as dead.
pub const PROBES: u32 = 3;

/// The kernel probes this many connections of an instance by itself. Their burst fits into its
/// queue, and a small instance need not wake.
const UNPACED_CONNECTIONS: usize = 256;

/// Probes that the workers of an instance may start at the same moment.
const BURST: usize = 256;

/// Probes of an instance in a second, unless it has too many sockets for [`ROUND_MAX_S`].
const RATE_MIN: usize = 8000;

/// If all sockets are due at once, the last one waits so many seconds. It is half of the default
/// `tcp_keepalive`.
const ROUND_MAX_S: usize = 30;

/// Turns in one batch, with or without a probe. Messages wait meanwhile, for about half a
/// millisecond.
const TURNS_MAX: usize = 256;

/// The resolution of the queue. Its 32 bits last for 17 years.
const SLOT: Duration = Duration::from_millis(125);

/// A wait may be rounded up by its length divided by this, as in the kernel. Sockets then share
/// wake-ups, and most devices that ping once in `tcp_keepalive` get no probe just before their
/// ping.
const ROUNDING_PARTS: u32 = 16;

/// Whether the connection at this index of its worker takes turns.
pub fn is_paced(index: u32, workers: usize) -> bool {
    index as usize >= UNPACED_CONNECTIONS / workers.max(1)
}

/// When a socket is probed, and when the kernel gives up on it.
#[derive(Clone, Copy, Debug)]
pub struct KeepaliveTiming {
    /// The silence before the first probe.
    pub idle: Duration,
    /// The time between two probes without an answer.
    pub interval: Duration,
    /// After so much silence, the kernel closes the socket in place of a repeated probe. Zero: it
    /// counts the probes.
    pub user_timeout: Duration,
}

/// What happens in the turn of a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeepaliveTurn {
    /// A probe is due.
    pub is_probe: bool,
    /// The user timeout for that probe.
    pub user_timeout: Duration,
    /// The time until the next turn.
    pub wait: Duration,
}

impl KeepaliveTiming {
    /// The turn of a socket with this reading.
    pub fn turn(self, reading: HostReading) -> KeepaliveTurn {
        let until_probe = self.idle.saturating_sub(reading.silent_for);
        let is_probe = until_probe.is_zero();
        let is_repeat = matches!(reading.unanswered, Unacknowledged::Probes(count) if (1..PROBES).contains(&count.into()));
        // The wait for a turn is not the peer's silence. If it counted, one lost probe could close
        // a connection.
        let user_timeout = if is_repeat && !self.user_timeout.is_zero() {
            self.user_timeout.max(reading.silent_for + self.interval)
        } else {
            self.user_timeout
        };
        KeepaliveTurn {
            is_probe,
            user_timeout,
            wait: if is_probe { self.interval } else { until_probe },
        }
    }
}

/// The sockets of one worker, by the time of their next turn. Their numbers are small and dense.
#[derive(Debug)]
pub struct KeepaliveQueue {
    started_at: Instant,
    workers: usize,
    waiting: BTreeMap<u32, VecDeque<u32>>,
    /// The slot of each socket, or 0. An entry of `waiting` in another slot has been replaced.
    slots: Vec<u32>,
    count: usize,
    paused_until: Instant,
}

impl KeepaliveQueue {
    /// For one of so many workers, which share the rate of the instance.
    pub fn new(workers: usize, now: Instant) -> Self {
        Self {
            started_at: now,
            workers: workers.max(1),
            waiting: BTreeMap::new(),
            slots: Vec::new(),
            count: 0,
            paused_until: now,
        }
    }

    /// Gives a socket its next turn after `wait`, in place of the one that it has.
    pub fn schedule(&mut self, socket: u32, wait: Duration, now: Instant) {
        let step = 1 << (whole_slots(wait) / ROUNDING_PARTS).max(1).ilog2();
        let slot = (self.slot_at(now + wait) + 1).next_multiple_of(step);
        let index = socket as usize;
        if self.slots.len() <= index {
            self.slots.resize(index + 1, 0);
        }
        self.count += usize::from(std::mem::replace(&mut self.slots[index], slot) == 0);
        self.waiting.entry(slot).or_default().push_back(socket);
    }

    /// When to call [`Self::run_batch`].
    pub fn next_batch_at(&self) -> Option<Instant> {
        let (slot, _) = self.waiting.first_key_value()?;
        Some(self.paused_until.max(self.started_at + SLOT * *slot))
    }

    /// Gives some of the sockets that are due their turn. One for which `take_turn` returns `None`
    /// leaves the queue.
    pub fn run_batch(
        &mut self,
        now: Instant,
        mut take_turn: impl FnMut(u32) -> Option<KeepaliveTurn>,
    ) {
        let (mut turns, mut probes) = (0, 0);
        while turns < TURNS_MAX
            && probes < BURST.div_ceil(self.workers)
            && let Some(socket) = self.pop(now)
        {
            turns += 1;
            if let Some(turn) = take_turn(socket) {
                probes += usize::from(turn.is_probe);
                self.schedule(socket, turn.wait, now);
            }
        }
        // Time in which the worker was busy gives no credit, or it would end with a burst.
        let rate = RATE_MIN.div_ceil(self.workers).max(self.count / ROUND_MAX_S);
        self.paused_until = now + Duration::from_secs_f64(probes as f64 / rate as f64);
    }

    fn pop(&mut self, now: Instant) -> Option<u32> {
        let current = self.slot_at(now);
        loop {
            let mut first = self.waiting.first_entry().filter(|first| *first.key() <= current)?;
            let Some(socket) = first.get_mut().pop_front() else {
                first.remove();
                continue;
            };
            if self.slots[socket as usize] == *first.key() {
                self.slots[socket as usize] = 0;
                self.count -= 1;
                return Some(socket);
            }
        }
    }

    fn slot_at(&self, at: Instant) -> u32 {
        whole_slots(at.saturating_duration_since(self.started_at))
    }
}

fn whole_slots(span: Duration) -> u32 {
    u32::try_from(span.as_millis() / SLOT.as_millis()).unwrap_or(u32::MAX / 2)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::start;

    const fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    #[test]
    fn a_peer_gets_all_of_its_probes_however_late_they_are() {
        let timing =
            KeepaliveTiming { idle: seconds(60), interval: seconds(10), user_timeout: seconds(90) };
        for (silent_s, unanswered, is_probe, user_timeout_s, wait_s) in [
            (45, 0, false, 90, 15),
            (60, 0, true, 90, 10),
            (70, 1, true, 90, 10),
            (95, 1, true, 105, 10),
            (130, 2, true, 140, 10),
            (140, 3, true, 90, 10),
        ] {
            let reading = HostReading {
                silent_for: seconds(silent_s),
                unanswered: Unacknowledged::Probes(unanswered),
            };
            let expected = KeepaliveTurn {
                is_probe,
                user_timeout: seconds(user_timeout_s),
                wait: seconds(wait_s),
            };
            assert_eq!(timing.turn(reading), expected, "{reading:?}");
            let counting = KeepaliveTiming { user_timeout: Duration::ZERO, ..timing };
            assert_eq!(counting.turn(reading).user_timeout, Duration::ZERO);
        }
    }

    #[test]
    fn a_socket_has_only_the_turn_that_it_was_given_last() {
        let began = start();
        let mut queue = KeepaliveQueue::new(1, began);
        for (socket, wait_s) in [(7, 60), (7, 0), (3, 10), (3, 60), (3, 60)] {
            queue.schedule(socket, seconds(wait_s), began);
        }
        let mut turns = Vec::new();
        while let Some(now) = queue.next_batch_at() {
            queue.run_batch(now, |socket| {
                turns.push((socket, (now - began).as_millis()));
                None
            });
        }
        assert_eq!(turns, [(7, 125), (3, 62_000)]);
        assert_eq!(queue.count, 0);
    }
}

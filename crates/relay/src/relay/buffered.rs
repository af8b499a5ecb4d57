//! Limits what is buffered for slow peers, and knows which connections have been slow for longest.
//!
//! One connection buffers at most one read per side, or one of the few pipes. The sum over
//! thousands of them is bounded by what `limits.memory` leaves, and by `buffers_max` if that is set.
//! Above either, the connections whose peers have not read anything for longest are closed.

use super::memory_pressure::MemoryPressure;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Capacity of a pipe, and the most that it buffers for a slow peer. With 256 KiB it takes 60 %
/// more CPU time. Without privileges the kernel allows this size (`fs.pipe-max-size`) for 64 pipes
/// per user (`fs.pipe-user-pages-soft`); further ones are not worth their system calls.
pub(crate) const PIPE_CAPACITY: usize = 1024 * 1024;

/// Pipes of an instance, lent or not. Their descriptors are among the 256 that `max_connections`
/// leaves for other purposes.
const PIPES_MAX: usize = 64;

const WORKER_PIPES_MAX: usize = 16;

/// Without `buffers_max`, pipes and large reads get their parts of this. Both only save CPU time, and
/// must not take the memory that a whole fleet of slow clients needs.
const BULK_BUDGET_BYTES: usize = 256 << 20;

/// What all workers of an instance buffer for slow peers.
#[derive(Debug)]
pub struct BufferBudget {
    max: AtomicUsize,
    /// What `limits.memory` leaves for these buffers, by the last reading of the memory.
    memory_max: AtomicUsize,
    workers: usize,
    held: AtomicUsize,
    pressure: Arc<MemoryPressure>,
}

impl BufferBudget {
    /// The limit that stands for a missing `limits.buffers_max`.
    pub const UNLIMITED: usize = usize::MAX;

    /// `max`: `limits.buffers_max` in bytes, for all `workers` together.
    pub fn new(max: usize, workers: usize) -> Self {
        Self {
            max: AtomicUsize::new(max),
            memory_max: AtomicUsize::new(Self::UNLIMITED),
            workers: workers.max(1),
            held: AtomicUsize::new(0),
            pressure: Arc::default(),
        }
    }

    /// Bytes buffered now, without connections that are being closed because of the limit.
    pub fn held(&self) -> usize {
        self.held.load(Relaxed)
    }

    /// The limit in bytes.
    pub fn max(&self) -> usize {
        self.max.load(Relaxed)
    }

    pub(crate) const fn workers(&self) -> usize {
        self.workers
    }

    /// How these buffers and those of the kernel stand towards `limits.memory`.
    pub const fn pressure(&self) -> &Arc<MemoryPressure> {
        &self.pressure
    }

    /// Changes the limit.
    pub fn set_max(&self, max: usize) {
        self.max.store(max, Relaxed);
    }

    /// Sets the bound that follows from a reading of the memory.
    pub fn set_memory_max(&self, max: usize) {
        self.memory_max.store(max, Relaxed);
    }

    /// How many pipes a worker may lend. None while half of the limit is in use, because a pipe
    /// buffers much for a slow peer.
    pub(crate) fn pipes(&self) -> usize {
        if self.held() + PIPE_CAPACITY > self.bulk_budget() / 2 {
            return 0;
        }
        (PIPES_MAX / self.workers).clamp(1, WORKER_PIPES_MAX)
    }

    /// Whether reads may be large. A kernel that is short of memory takes less than it has reported
    /// room for, and the rest is then up to four times the usual one. Such rests must not fill
    /// much of the limit, or slow clients would be shed sooner.
    pub(crate) fn allows_large_reads(&self) -> bool {
        self.held() < self.bulk_budget() / 16
    }

    fn bulk_budget(&self) -> usize {
        match self.max() {
            Self::UNLIMITED => BULK_BUDGET_BYTES,
            max => max,
        }
    }

    /// Replaces one connection's buffered bytes in the total. It is one atomic step, so that other
    /// threads never see the sum of the old and the new amount.
    fn change(&self, before: u32, after: u32) {
        let difference = (after as usize).wrapping_sub(before as usize);
        self.held.fetch_add(difference, Relaxed);
    }
}

/// What is buffered for one connection at one time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BufferedBytes {
    pub(crate) bytes: u32,
    /// Bytes that the slow side still has to read, or if there are none, to send. A change means
    /// that it has made progress.
    pub(crate) pending: u32,
}

impl BufferedBytes {
    pub(crate) fn new(bytes: usize, pending: usize) -> Self {
        let short = |bytes| u32::try_from(bytes).unwrap_or(u32::MAX);
        Self { bytes: short(bytes), pending: short(pending) }
    }
}

/// The buffered bytes of a connection as last charged to the budget.
#[derive(Debug, Default)]
pub(crate) struct BufferCharge {
    /// The connection's position in its worker's queue.
    sequence: u64,
    buffered: BufferedBytes,
    /// The tick of the slow side's last progress.
    since: u32,
}

impl BufferCharge {
    pub(crate) const fn buffered(&self) -> BufferedBytes {
        self.buffered
    }

    /// Since when the slow side has made no progress; `None` if nothing is buffered.
    pub(crate) fn slow_since(&self) -> Option<u32> {
        (self.buffered.bytes > 0).then_some(self.since)
    }
}

/// The connections of one worker with buffered data.
#[derive(Debug)]
pub(crate) struct SlowQueue {
    budget: Arc<BufferBudget>,
    /// Key and bytes of each connection by sequence number: the one without progress for longest
    /// is first.
    queue: BTreeMap<u64, (u32, u32)>,
    own: usize,
    sequence: u64,
    next_check: u64,
}

/// Slow connections that are checked per tick: 4096 a second, at a microsecond each.
const CHECKS_PER_TICK: usize = 1024;

impl SlowQueue {
    pub(crate) const fn new(budget: Arc<BufferBudget>) -> Self {
        Self { budget, queue: BTreeMap::new(), own: 0, sequence: 0, next_check: 0 }
    }

    /// Updates what is buffered for connection `key`. With progress it moves to the end of the
    /// queue, without bytes it leaves it. A connection that is being closed stays out.
    pub(crate) fn charge(
        &mut self,
        key: u32,
        charge: &mut BufferCharge,
        buffered: BufferedBytes,
        now: u32,
    ) {
        let before = match self.queue.remove(&charge.sequence) {
            Some((_, before)) => before,
            None if charge.buffered.bytes == 0 => 0,
            None => return,
        };
        self.budget.change(before, buffered.bytes);
        self.own = self.own - before as usize + buffered.bytes as usize;
        let moved = before == 0 || buffered.pending != charge.buffered.pending;
        charge.buffered = buffered;
        if buffered.bytes == 0 {
            return;
        }
        if moved {
            self.sequence += 1;
            charge.sequence = self.sequence;
            charge.since = now;
        }
        self.queue.insert(charge.sequence, (key, buffered.bytes));
    }

    /// The connections, beginning with the one that has been without progress for longest.
    pub(crate) fn keys(&self) -> impl Iterator<Item = u32> {
        self.queue.values().map(|(key, _)| *key)
    }

    /// The next connections to check, a limited number in turn.
    pub(crate) fn next_to_check(&mut self) -> Vec<u32> {
        let mut keys = Vec::new();
        let mut last = None;
        for (sequence, (key, _)) in self.queue.range(self.next_check..).take(CHECKS_PER_TICK) {
            keys.push(*key);
            last = Some(*sequence);
        }
        self.next_check = match last {
            Some(sequence) if keys.len() == CHECKS_PER_TICK => sequence + 1,
            _ => 0,
        };
        keys
    }

    /// If the instance exceeds a bound and this worker its share, removes the connection that has
    /// been slow for longest. Its bytes no longer count, because it will be closed.
    pub(crate) fn pop_over_budget(&mut self) -> Option<u32> {
        let memory_max = self.budget.memory_max.load(Relaxed);
        let max = self.budget.max().min(memory_max);
        if self.budget.held() <= max || self.own <= max / self.budget.workers {
            return None;
        }
        let (_, (key, bytes)) = self.queue.pop_first()?;
        if max == memory_max {
            self.budget.pressure.count_close();
        }
        self.budget.change(bytes, 0);
        self.own -= bytes as usize;
        Some(key)
    }
}

#[cfg(test)]
mod tests {
    use crate::relay::buffered::*;

    fn fixture(max: usize, workers: usize) -> (Arc<BufferBudget>, SlowQueue) {
        let budget = Arc::new(BufferBudget::new(max, workers));
        (Arc::clone(&budget), SlowQueue::new(budget))
    }

    const fn buffered(bytes: u32, pending: u32) -> BufferedBytes {
        BufferedBytes { bytes, pending }
    }

    const NOTHING: BufferedBytes = buffered(0, 0);

    #[test]
    fn over_the_limit_the_connection_stalled_longest_is_shed_first() {
        let (budget, mut slow) = fixture(100, 1);
        let mut held = [BufferCharge::default(), BufferCharge::default(), BufferCharge::default()];
        for (key, held) in (0..).zip(&mut held) {
            slow.charge(key, held, buffered(40, 40), 0);
        }
        assert_eq!(budget.held(), 120);
        assert_eq!(slow.pop_over_budget(), Some(0));
        assert_eq!(slow.pop_over_budget(), None);
        assert_eq!(budget.held(), 80);
        // A removed connection is neither subtracted twice nor counted again.
        slow.charge(0, &mut held[0], buffered(70, 70), 0);
        slow.charge(0, &mut held[0], NOTHING, 0);
        assert_eq!(budget.held(), 80);
        slow.charge(1, &mut held[1], NOTHING, 0);
        slow.charge(2, &mut held[2], NOTHING, 0);
        assert_eq!((budget.held(), slow.own), (0, 0));
        assert!(slow.queue.is_empty());
    }

    #[test]
    fn a_connection_with_progress_moves_to_the_end_of_the_queue() {
        let (_, mut slow) = fixture(100, 1);
        let (mut taking, mut stuck) = (BufferCharge::default(), BufferCharge::default());
        slow.charge(1, &mut taking, buffered(60, 60), 0);
        slow.charge(2, &mut stuck, buffered(10, 10), 0);
        // The same memory, fewer bytes to send.
        slow.charge(1, &mut taking, buffered(60, 20), 0);
        slow.charge(3, &mut BufferCharge::default(), buffered(40, 40), 0);
        assert_eq!(slow.pop_over_budget(), Some(2));
        assert_eq!(slow.pop_over_budget(), None);
    }

    #[test]
    fn only_a_worker_over_its_share_of_the_limit_sheds() {
        let (budget, mut one) = fixture(100, 2);
        let mut other = SlowQueue::new(Arc::clone(&budget));
        let (mut a, mut b) = (BufferCharge::default(), BufferCharge::default());
        one.charge(1, &mut a, buffered(90, 90), 0);
        other.charge(9, &mut b, buffered(20, 20), 0);
        assert_eq!(other.pop_over_budget(), None);
        assert_eq!(one.pop_over_budget(), Some(1));
        assert_eq!(budget.held(), 20);
    }

    #[test]
    fn the_rests_of_large_reads_take_a_sixteenth_of_the_limit_at_most() {
        let (budget, mut slow) = fixture(256 << 20, 1);
        for key in 0..128 {
            assert!(budget.allows_large_reads());
            slow.charge(key, &mut BufferCharge::default(), buffered(128 << 10, 1), 0);
        }
        assert!(!budget.allows_large_reads());
    }

    #[test]
    fn without_a_limit_nobody_is_shed_but_pipes_and_large_reads_still_end() {
        let (budget, mut slow) = fixture(BufferBudget::UNLIMITED, 1);
        assert!(budget.allows_large_reads() && budget.pipes() > 0);
        for key in 0..100_000 {
            slow.charge(key, &mut BufferCharge::default(), buffered(32 << 10, 1), 0);
        }
        assert_eq!(slow.pop_over_budget(), None);
        assert_eq!((budget.allows_large_reads(), budget.pipes()), (false, 0));
    }

    #[test]
    fn the_bound_of_the_memory_sheds_without_another_reading_and_is_named_as_the_cause() {
        for (max, closes_for_memory) in [(BufferBudget::UNLIMITED, 1), (90, 0)] {
            let (budget, mut slow) = fixture(max, 1);
            budget.set_memory_max(100);
            for key in 0..3 {
                slow.charge(key, &mut BufferCharge::default(), buffered(40, 40), 0);
            }
            assert_eq!([slow.pop_over_budget(), slow.pop_over_budget()], [Some(0), None]);
            assert_eq!(budget.pressure().take_closes(), closes_for_memory);
        }
    }

    #[test]
    fn pipes_are_few_and_none_when_half_of_the_limit_is_in_use() {
        let (budget, mut slow) = fixture(64 << 20, 1);
        assert_eq!(budget.pipes(), WORKER_PIPES_MAX);
        slow.charge(1, &mut BufferCharge::default(), buffered(32 << 20, 1), 0);
        assert_eq!(budget.pipes(), 0);
        assert_eq!(BufferBudget::new(64 << 20, 8).pipes(), 8);
        assert_eq!(BufferBudget::new(64 << 20, 500).pipes(), 1);
        assert_eq!(BufferBudget::new(64 << 10, 1).pipes(), 0);
    }
}

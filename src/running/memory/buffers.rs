//! Applies each reading of the memory to the buffers of the connections: makes them small, and
//! closes the largest holders.

use std::sync::Arc;
use std::time::Instant;
use tidegate_relay::listener::Workers;
use tidegate_relay::relay::BufferBudget;
use tidegate_runtime::clock::now;
use tidegate_runtime::log::limiter::SPAN;
use tidegate_tier::sockets::memory::MemoryUse;

/// A search stops the workers. One that finds nothing to close is followed by a pause of so many
/// times its length.
const PAUSE_FACTOR: u32 = 4;

#[derive(Debug)]
pub(crate) struct BufferWatch {
    budget: Arc<BufferBudget>,
    workers: Workers,
    is_tight: bool,
    next_search_at: Instant,
    /// What has changed is logged then, because it may change many times in a second.
    next_log_at: Instant,
    is_logged_as_tight: bool,
}

impl BufferWatch {
    pub(crate) fn new(budget: Arc<BufferBudget>, workers: Workers) -> Self {
        Self {
            budget,
            workers,
            is_tight: false,
            next_search_at: now(),
            next_log_at: now(),
            is_logged_as_tight: false,
        }
    }

    /// Waits until so much has been forwarded that the memory has to be read again. Cancel-safe.
    pub(super) async fn reading_due(&self) {
        self.budget.pressure().reading_due().await;
    }

    /// Makes a reading with `read`, bounds the buffers of the process by it, and adds them to it.
    pub(super) fn measure(&self, read: impl FnOnce() -> Option<MemoryUse>) -> Option<MemoryUse> {
        // Taken first: what is buffered during the reading may be missing from it, and must not
        // raise the bound.
        let before = self.budget.held() as u64;
        let reading = read();
        let max = reading.and_then(|memory| memory.own_buffers_max(before).try_into().ok());
        self.budget.set_memory_max(max.unwrap_or(BufferBudget::UNLIMITED));
        let own = self.budget.held() as u64;
        reading.map(|memory| MemoryUse { buffers: memory.buffers + own, ..memory })
    }

    /// `reading` is a result of [`Self::measure`].
    pub(super) async fn act_on(
        &mut self,
        reading: Option<MemoryUse>,
        read_again: impl Fn() -> Option<MemoryUse>,
    ) {
        let Some(memory) = reading else {
            self.is_tight = false;
            return self.budget.pressure().set(false, false, 0);
        };
        self.is_tight = memory.is_tight(self.is_tight);
        self.publish(memory);
        let began = now();
        if memory.excess() > 0 && began >= self.next_search_at && self.search(read_again).await == 0
        {
            self.next_search_at = now() + (now() - began) * PAUSE_FACTOR;
        }
        if began >= self.next_log_at {
            self.log_changes(memory);
        }
    }

    /// Closes the largest holders, and returns their number. Readings go on meanwhile, because the
    /// workers close others by them.
    async fn search(&self, read: impl Fn() -> Option<MemoryUse>) -> usize {
        let read = || self.measure(&read).inspect(|memory| self.publish(*memory));
        let mut closing = std::pin::pin!(self.workers.close_largest_holders(&read));
        loop {
            let closed = tokio::select! {
                closed = &mut closing => Some(closed),
                () = self.reading_due() => None,
            };
            read();
            if let Some(closed) = closed {
                return closed;
            }
        }
    }

    fn publish(&self, memory: MemoryUse) {
        self.budget.pressure().set(
            self.is_tight,
            memory.excess() > 0,
            memory.bytes_until_reading(),
        );
    }

    fn log_changes(&mut self, memory: MemoryUse) {
        let MemoryUse { used, buffers, max, .. } = memory;
        let has_changed =
            std::mem::replace(&mut self.is_logged_as_tight, self.is_tight) != self.is_tight;
        let connections = self.budget.pressure().take_closes();
        if has_changed && self.is_tight {
            tracing::info!(
                used,
                buffers,
                max,
                "buffers take much of limits.memory: holding less for slow receivers"
            );
        } else if has_changed {
            tracing::info!(used, buffers, max, "buffers have drained: socket_buffer applies again");
        }
        if connections > 0 {
            tracing::warn!(
                connections,
                max,
                "buffers have taken memory beyond limits.memory: closed the connections that held most; raise the limit, or send large messages to fewer clients at once"
            );
        }
        if has_changed || connections > 0 {
            self.next_log_at = now() + SPAN;
        }
    }
}

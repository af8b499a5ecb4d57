//! Applies each reading of the memory to the buffers of the connections: makes them small, and closes the largest holders.

use std::sync::Arc;
use std::time::Instant;
use tidegate_relay::listener::Workers;
use tidegate_relay::relay::BufferBudget;
use tidegate_runtime::clock::now;
use tidegate_runtime::log::limiter::SPAN;
use tidegate_tier::sockets::memory::MemoryUse;

/// A search stops the workers. One that finds nothing to close is followed by a pause of so many times its length.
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
    unlogged_closes: usize,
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
            unlogged_closes: 0,
        }
    }

    /// Waits until so much has been forwarded that the memory has to be read again. Cancel-safe.
    pub(super) async fn reading_due(&self) {
        self.budget.pressure().reading_due().await;
    }

    pub(super) async fn act_on(
        &mut self,
        reading: Option<MemoryUse>,
        read_again: impl FnOnce() -> Option<MemoryUse>,
    ) {
        let Some(memory) = self.with_own_buffers(reading) else {
            self.is_tight = false;
            return self.budget.pressure().set(false, 0);
        };
        self.is_tight = memory.is_tight(self.is_tight);
        self.budget.pressure().set(self.is_tight, memory.bytes_until_reading());
        let began = now();
        if memory.excess() > 0 && began >= self.next_search_at {
            let closed =
                self.workers.close_largest_holders(|| self.with_own_buffers(read_again())).await;
            self.unlogged_closes += closed;
            if closed == 0 {
                self.next_search_at = now() + (now() - began) * PAUSE_FACTOR;
            }
        }
        if began >= self.next_log_at {
            self.log_changes(memory);
        }
    }

    fn with_own_buffers(&self, reading: Option<MemoryUse>) -> Option<MemoryUse> {
        let own = self.budget.held() as u64;
        reading.map(|memory| MemoryUse { buffers: memory.buffers + own, ..memory })
    }

    fn log_changes(&mut self, memory: MemoryUse) {
        let MemoryUse { used, buffers, max, .. } = memory;
        let has_changed =
            std::mem::replace(&mut self.is_logged_as_tight, self.is_tight) != self.is_tight;
        let connections = std::mem::take(&mut self.unlogged_closes);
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

//! Bounds the kernel's buffers of one direction: what its source has received, and what its sink
//! has not sent.
//!
//! [`tidegate_tier::sockets::buffers`] has the rules.

use super::bulk::UNPROVEN_READ_BYTES;
use super::stream::Stream;
use crate::reactor::Side;
use crate::relay::guard::ConnectionGuard;
use crate::relay::kernel::info::{SocketMemory, TransferInfo};
use crate::relay::kernel::{bound_received, bound_unsent, received_bound};
use crate::relay::worker_clock::WorkerClock;
use parking_lot::MappedMutexGuard;
use std::time::Duration;
use tidegate_tier::sockets::buffers::{BufferBound, BufferSizing, ForwardedRead, SMALL_BYTES};

/// Bytes for a quick receiver rarely stay in a buffer, so they count this many times less towards a
/// reading of the memory. In a small container, the readings would otherwise cost a third as much
/// as the transfer.
const QUICK_DISCOUNT: usize = 16;

/// Short reads are looked at once in so many bytes, so that a message costs only a comparison.
const SAMPLE_BYTES: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct KernelBuffers {
    /// The bound in force. `None`: this direction has not used its [`BufferSizing`] yet. The
    /// worker keeps those, so that idle connections need not.
    bound: Option<BufferBound>,
}

impl KernelBuffers {
    /// Call this for each read that has been forwarded. `total` counts all bytes of the direction,
    /// including these.
    #[inline]
    pub(super) fn record(
        &mut self,
        bytes: usize,
        total: u64,
        source: &Stream,
        sink: &Stream,
        guard: &ConnectionGuard,
    ) {
        if total % (SAMPLE_BYTES as u64) < bytes as u64 {
            self.record_sample(bytes.max(SAMPLE_BYTES), total, source, sink, guard);
        }
    }

    #[cold]
    #[inline(never)]
    fn record_sample(
        &mut self,
        bytes: usize,
        total: u64,
        source: &Stream,
        sink: &Stream,
        guard: &ConnectionGuard,
    ) {
        let pressure = &guard.context.registry.pressure;
        pressure.count_forwarded(if self.are_large() { bytes / QUICK_DISCOUNT } else { bytes });
        let may_change = bytes >= SMALL_BYTES || pressure.is_tight() || self.are_small();
        // So little would fit into small buffers anyway.
        if !may_change || total < SMALL_BYTES as u64 {
            return;
        }
        let read = ForwardedRead {
            bytes,
            is_full: bytes >= UNPROVEN_READ_BYTES,
            second: second(guard),
            is_memory_tight: pressure.is_tight(),
        };
        let mut sizing = sizing(source, guard);
        if self.bound.is_none() {
            // Reset the entry at its first use, because an earlier connection with this key may
            // have left it.
            *sizing = BufferSizing::default();
        }
        if sizing.record(read).is_some() {
            apply(&mut sizing, source, sink, guard);
        }
        self.bound = Some(sizing.bound());
        let unread = || SocketMemory::of(source.socket()).map_or(0, |memory| memory.received);
        if pressure.has_excess() && sink.unsent() > 0 && sizing.is_large_holder(unread) {
            guard.context.registry.shed(&guard.connection);
        }
    }

    /// Gives small buffers their initial size again. Call it before a move to another process, which
    /// would not know that they are small.
    pub(super) fn restore(&mut self, source: &Stream, sink: &Stream, guard: &ConnectionGuard) {
        if self.are_small() {
            let mut sizing = sizing(source, guard);
            sizing.restore();
            apply(&mut sizing, source, sink, guard);
            self.bound = Some(sizing.bound());
        }
    }

    #[inline]
    pub(super) fn are_small(&self) -> bool {
        self.bound == Some(BufferBound::SMALL)
    }

    #[inline]
    pub(super) fn are_large(&self) -> bool {
        self.bound.is_some_and(BufferBound::is_large)
    }

    /// The limit for what the sink has not sent.
    pub(super) fn unsent_max(&self, socket_buffer: usize) -> usize {
        self.bound.unwrap_or_default().unsent(socket_buffer)
    }

    pub(super) fn has_quick_receiver(&self, source: &Stream, guard: &ConnectionGuard) -> bool {
        self.bound.is_some() && sizing(source, guard).is_quick(second(guard))
    }
}

fn sizing<'g>(source: &Stream, guard: &'g ConnectionGuard) -> MappedMutexGuard<'g, BufferSizing> {
    guard.context.registry.pressure.sizing(guard.connection.waker.key, source.socket().side())
}

/// If a socket has failed, the next read or write reports it.
fn apply(sizing: &mut BufferSizing, source: &Stream, sink: &Stream, guard: &ConnectionGuard) {
    let socket_buffer = guard.context.settings.socket_buffer;
    let _failed = bound_unsent(sink.socket(), sizing.bound().unsent(socket_buffer));
    if let Ok(info) = TransferInfo::of(source.socket())
        && sizing.finds_near(info.path, source.socket().side() == Side::Client)
        && let Ok(current) = received_bound(source.socket())
    {
        let bytes = sizing.bound().received(socket_buffer, info.path, current);
        let _failed = bound_received(source.socket(), bytes);
    }
}

fn second(guard: &ConnectionGuard) -> u32 {
    guard.context.clock.now() / WorkerClock::whole_ticks(Duration::from_secs(1))
}

//! Keeps the buffers of slow receivers from getting the process killed.
//!
//! A cgroup (v2) pays for the buffers of its sockets, and firmware for a thousand devices fills
//! them within a second. Refusing new clients does not stop that. So there are two further steps:
//! slow receivers get small buffers ([`super::buffers`]), and at the limit the connections that
//! hold most are closed. Both depend on the buffers, so that an instance that is full of idle
//! clients takes neither.
//!
//! Both steps wait for a reading of the memory, which a busy host delays. So each reading also gives
//! the process's own buffers a bound, which the workers keep by themselves.

use std::cmp::Reverse;

/// Memory is tight once the buffers exceed the free memory divided by this. Most has to be left,
/// because each further receiver can take the kernel's initial 128 KiB before its first read.
const TIGHT_PARTS: u64 = 4;

/// Memory stays tight while the buffers exceed the free memory divided by this, because buffers
/// that return to their usual size grow about tenfold.
const STILL_TIGHT_PARTS: u64 = 32;

/// Buffers may exceed `limits.memory` by the limit divided by this. An instance that refuses new
/// clients is at the limit, and must still carry messages.
const MARGIN_PARTS: u64 = 16;

/// Memory is read again when the free memory divided by this has been forwarded. Up to four times
/// as much waits unread behind it.
const READING_PARTS: u64 = 32;

/// The kernel charges for buffers in pages. An idle connection holds one at most, while a ping is
/// under way.
pub const PAGE_BYTES: u64 = 4096;

/// One reading of the memory, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct MemoryUse {
    /// All that counts towards `max`.
    pub used: u64,
    /// The part of `used` that is data on its way, in the process and in the kernel.
    pub buffers: u64,
    /// `limits.memory`.
    pub max: u64,
    /// Where the kernel kills the process.
    pub fatal: u64,
}

impl MemoryUse {
    /// Whether slow receivers get small buffers.
    pub fn is_tight(self, was_tight: bool) -> bool {
        self.buffers > self.free() / if was_tight { STILL_TIGHT_PARTS } else { TIGHT_PARTS }
    }

    /// How much has to be freed by closing connections. It includes the margin, so that the search
    /// for them is rare.
    pub fn excess(self) -> u64 {
        let excess = self.used.saturating_sub(self.max).min(self.buffers);
        if excess > self.margin() { excess } else { 0 }
    }

    /// How large the process's own buffers may become until the next reading. They had `own` bytes
    /// at this one.
    ///
    /// The bound lies beyond the margin, because a search chooses better whom to close. It is never
    /// below `own`: the allocator returns freed memory only later, so all would be closed.
    pub fn own_buffers_max(self, own: u64) -> u64 {
        let allowance = self.margin() + self.margin() / 2;
        let room = (self.max + allowance).saturating_sub(self.used);
        (own + room).max(allowance)
    }

    /// How much may be forwarded until the next reading.
    pub fn bytes_until_reading(self) -> u64 {
        self.free() / READING_PARTS
    }

    /// The bytes that are left. They never fall below the margin, which buffers have even at the
    /// limit.
    fn free(self) -> u64 {
        self.max.saturating_sub(self.used).max(self.max / MARGIN_PARTS)
    }

    fn margin(self) -> u64 {
        (self.max / MARGIN_PARTS).min(self.fatal.saturating_sub(self.max) / 2)
    }
}

/// A connection whose data waits in buffers.
#[derive(Clone, Copy, Debug)]
pub struct BufferHolder<C> {
    /// The caller's name for it.
    pub connection: C,
    /// What closing the connection would free.
    pub bytes: u64,
    /// The connection has a quick receiver, so its buffers are at work.
    pub is_quick: bool,
}

/// The connections to close: the largest holders, and those with a quick receiver last.
pub fn holders_to_close<C>(mut holders: Vec<BufferHolder<C>>, memory: MemoryUse) -> Vec<C> {
    // In a storm, most buffers belong to clients that wait to get in. Connected clients do not pay
    // for those.
    let buffers = memory.buffers.min(holders.iter().map(|holder| holder.bytes).sum());
    let mut excess = MemoryUse { buffers, ..memory }.excess();
    holders.sort_unstable_by_key(|holder| (holder.is_quick, Reverse(holder.bytes)));
    let mut chosen = Vec::new();
    for holder in holders {
        if excess == 0 {
            break;
        }
        excess = excess.saturating_sub(holder.bytes);
        chosen.push(holder.connection);
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_shrink_early_and_connections_are_closed_only_for_buffers_beyond_the_limit() {
        for (used, buffers, is_tight, excess) in [
            (300, 100, false, 0),
            (330, 130, true, 0),
            (850, 650, true, 0),
            (851, 651, true, 51),
            // Full of idle clients, and then with a lowered limit.
            (800, 10, false, 0),
            (950, 10, false, 0),
            (950, 60, true, 60),
        ] {
            let memory = MemoryUse { used, buffers, max: 800, fatal: 1000 };
            assert_eq!((memory.is_tight(false), memory.excess()), (is_tight, excess), "{memory:?}");
        }
        assert!(MemoryUse { used: 230, buffers: 30, max: 800, fatal: 1000 }.is_tight(true));
        assert_eq!(MemoryUse { used: 980, buffers: 500, max: 950, fatal: 1000 }.excess(), 30);
    }

    #[test]
    fn own_buffers_may_fill_the_room_that_is_left_and_stop_short_of_the_kernels_limit() {
        for (used, own, max, expected) in [
            (100, 0, 800, 775),
            (700, 600, 800, 775),
            (900, 600, 800, 600),
            // Full of idle clients, which still get their messages.
            (900, 0, 800, 75),
            (900, 600, 960, 690),
        ] {
            let memory = MemoryUse { used, buffers: own, max, fatal: 1000 };
            assert_eq!(memory.own_buffers_max(own), expected, "{memory:?}");
        }
    }

    #[test]
    fn the_largest_slow_holders_are_closed_and_no_more_than_needed() {
        let holders = [('a', 10, false), ('b', 900, true), ('c', 70, false), ('d', 20, false)]
            .map(|(connection, bytes, is_quick)| BufferHolder { connection, bytes, is_quick });
        let memory = |used| MemoryUse { used, buffers: 700, max: 800, fatal: 1000 };
        for (used, expected) in [(850, ""), (870, "c"), (871, "cd"), (901, "cdab")] {
            assert_eq!(
                String::from_iter(holders_to_close(holders.to_vec(), memory(used))),
                expected
            );
        }
        assert!(
            holders_to_close(holders[..1].to_vec(), memory(901)).is_empty(),
            "others hold the rest"
        );
    }
}

//! How much the kernel may buffer for one direction of a connection.
//!
//! Buffers begin as small as Linux makes them, and grow with what their receiver has taken. A large
//! one saves wake-ups while its receiver reads, and is only lost memory once that stalls.

use std::num::NonZeroU8;
use std::time::Duration;

/// The receive buffer is bounded only for peers whose round trip is shorter. For them the default
/// allows 100 MB/s or more, and the kernel would grow the buffer to many megabytes. A distant peer
/// needs those, and a bound cannot be lifted again reliably.
const NEAR_ROUND_TRIP: Duration = Duration::from_millis(2);

/// Size of the receive buffer in sixteenths of its bound; the kernel adds as much again for
/// its own bookkeeping.
const RECEIVED_PARTS: usize = 13;

/// Gives the 128 KiB with which Linux begins (`tcp_rmem`).
const INITIAL_RECEIVED_BYTES: usize = 64 * 1024;

/// The bound of the receive buffer for a quick receiver, or a quarter of the unsent bytes if that is
/// more. A larger one saves no CPU time.
const QUICK_RECEIVED_BYTES: usize = 256 * 1024;

/// With a smaller window, the sender waits for a timer before each segment. On loopback a segment
/// has 64 KiB.
const WINDOW_SEGMENTS_MIN: usize = 3;

/// The size of [`BufferBound::SMALL`].
pub const SMALL_BYTES: usize = 16 * 1024;

/// What a quick receiver has taken recently. Small buffers allow six times as much in a second from
/// the farthest of the near senders.
const QUICK_KIB: u16 = 1024;

/// What the kernel knows of the path from a sender.
#[derive(Clone, Copy, Debug)]
pub struct SenderPath {
    /// The least round trip, including that of the handshake.
    pub least: Duration,
    /// The estimate from data that was sent to the peer, or zero. Delayed acknowledgements
    /// lengthen it.
    pub sending: Duration,
    /// The estimate from received data, or zero. Pauses of the sender lengthen it.
    pub receiving: Duration,
    /// The largest segment that the peer may send.
    pub segment_bytes: usize,
}

impl SenderPath {
    /// Whether the sender is known to be near. For all others, the kernel tunes the receive buffer.
    pub fn is_near(self, is_client: bool) -> bool {
        self.least < NEAR_ROUND_TRIP && (!is_client || self.is_near_after_handshake())
    }

    /// A client's handshake may have been with a SYN proxy next to this host. Both later estimates
    /// only err upwards, so one is enough.
    fn is_near_after_handshake(self) -> bool {
        [self.sending, self.receiving].iter().any(|time| !time.is_zero() && *time < NEAR_ROUND_TRIP)
    }
}

/// The bound for the buffers of one direction: so many doublings of a KiB. `socket_buffer` limits it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BufferBound(NonZeroU8);

impl BufferBound {
    /// The least value of `socket_buffer`. Data then waits at the sender.
    pub const SMALL: Self = Self::of_kib(16);
    /// What the send buffer holds with which Linux begins.
    pub const INITIAL: Self = Self::of_kib(64);
    /// For a quick receiver while memory is tight.
    const TIGHT: Self = Self::of_kib(256);
    /// The first that only a quick receiver gets.
    const LARGE: Self = Self::of_kib(QUICK_KIB / 2);

    /// The largest bound within `kib`.
    const fn of_kib(kib: u16) -> Self {
        #[expect(clippy::cast_possible_truncation, reason = "below 16")]
        let doublings = (kib | 2).ilog2() as u8;
        Self(NonZeroU8::MIN.saturating_add(doublings - 1))
    }

    /// Whether the receiver has proved quick, and memory is not tight.
    pub fn is_large(self) -> bool {
        self >= Self::LARGE
    }

    /// The limit for what the receiver's socket has not sent.
    pub fn unsent(self, socket_buffer: usize) -> usize {
        socket_buffer.min(1024 << self.0.get())
    }

    /// The size of a near sender's receive buffer, which is `current` now.
    pub fn received(self, socket_buffer: usize, path: SenderPath, current: usize) -> usize {
        let bound = match self {
            Self::SMALL => SMALL_BYTES,
            _ => socket_buffer.min(QUICK_RECEIVED_BYTES.max(self.unsent(socket_buffer) / 4)),
        };
        let bytes = (bound / 16 * RECEIVED_PARTS).max(path.segment_bytes * WINDOW_SEGMENTS_MIN);
        // It stays as the kernel has made it, which may have offered a window for all of it. Data
        // that no longer fits would be dropped, and stall for 200 ms.
        if self.is_large() { bytes } else { bytes.min(current.max(INITIAL_RECEIVED_BYTES)) }
    }
}

impl Default for BufferBound {
    fn default() -> Self {
        Self::INITIAL
    }
}

/// One read that a direction has forwarded.
#[derive(Clone, Copy, Debug)]
pub struct ForwardedRead {
    /// The number of bytes read.
    pub bytes: usize,
    /// The read has filled the buffer, so the sender probably has more.
    pub is_full: bool,
    /// The time, by any clock that counts seconds.
    pub second: u32,
    /// See [`super::memory::MemoryUse::is_tight`].
    pub is_memory_tight: bool,
}

/// When the buffers of a direction get which bound. Most connections never need more than their
/// initial ones, and save the system calls.
///
/// A receiver counts as slow until it has proved quick. The other way round would be too late,
/// because a sender fills large buffers in a millisecond.
#[derive(Clone, Copy, Debug, Default)]
pub struct BufferSizing {
    bound: BufferBound,
    is_near: bool,
    full_reads: u8,
    /// The forwarded bytes, halved each second: what the receiver takes in one to two seconds.
    recent_kib: u16,
    second: u32,
}

impl BufferSizing {
    /// Returns the bound to set now, if any.
    pub fn record(&mut self, read: ForwardedRead) -> Option<BufferBound> {
        let kib = u16::try_from(read.bytes.div_ceil(1024)).unwrap_or(u16::MAX);
        self.recent_kib = self.recent_kib(read.second).saturating_add(kib);
        self.second = read.second;
        self.full_reads = self.full_reads.saturating_add(read.is_full.into());
        // Without this margin, each halving would shrink the buffers of a steady receiver.
        let stays_quick = self.bound >= BufferBound::TIGHT && self.recent_kib >= QUICK_KIB / 2;
        let bound = match (read.is_memory_tight, stays_quick || self.is_quick(read.second)) {
            (true, false) => BufferBound::SMALL,
            (true, true) => BufferBound::TIGHT,
            // Half, because what fills the buffers counts as forwarded, too. They never shrink: that
            // can drop data that is under way, which a receiver of bursts would pay for each time.
            (false, _) => {
                BufferBound::of_kib(self.recent_kib / 2).max(self.bound).max(BufferBound::INITIAL)
            }
        };
        // The kernel may need more data to find a sender near, and can grow the buffer to megabytes
        // in the next two reads.
        let is_due = read.is_full && !self.is_near && self.full_reads < u8::MAX;
        (std::mem::replace(&mut self.bound, bound) != bound || is_due).then_some(bound)
    }

    /// Whether the bound applies to the receive buffer. Once it does, it always does: otherwise a
    /// small buffer might never grow again.
    pub fn finds_near(&mut self, path: SenderPath, is_client: bool) -> bool {
        self.is_near |= path.is_near(is_client);
        self.is_near
    }

    /// Whether a receiver that has not taken all of a read is slow and holds much. `unread` returns
    /// the memory of the sender's receive buffer. A small one has less than half of the initial one,
    /// also with jumbo frames.
    ///
    /// Beyond the limit, such a connection is closed at once. A broker can fill the remaining
    /// memory during one search for the largest.
    pub fn is_large_holder(self, unread: impl FnOnce() -> usize) -> bool {
        self.bound == BufferBound::SMALL && unread() > INITIAL_RECEIVED_BYTES
    }

    /// Returns to the initial bound.
    pub const fn restore(&mut self) {
        self.bound = BufferBound::INITIAL;
    }

    /// The bound in force.
    pub const fn bound(self) -> BufferBound {
        self.bound
    }

    /// Whether the receiver takes about a megabyte in a second, or more.
    pub fn is_quick(self, second: u32) -> bool {
        self.recent_kib(second) >= QUICK_KIB
    }

    fn recent_kib(self, second: u32) -> u16 {
        match second.saturating_sub(self.second) {
            0 => self.recent_kib,
            // However quick it was, a receiver that stalls is slow in the third second.
            seconds => self.recent_kib.min(4 * QUICK_KIB).checked_shr(seconds).unwrap_or(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: usize = 1024;

    fn path(round_trips_us: [u64; 3], segment_bytes: usize) -> SenderPath {
        let [least, sending, receiving] = round_trips_us.map(Duration::from_micros);
        SenderPath { least, sending, receiving, segment_bytes }
    }

    #[test]
    fn a_quick_handshake_alone_makes_no_client_near() {
        for (round_trips_us, is_near) in [
            ([20, 30, 0], true),
            ([1500, 1520, 0], true),
            // It delays its acknowledgements.
            ([20, 30_000, 1000], true),
            // Behind a SYN proxy: 200 ms away, 5 ms away, and before anything was sent to it.
            ([20, 200_000, 200_000], false),
            ([20, 5000, 0], false),
            ([20, 0, 200_000], false),
            ([40_000, 40_100, 1000], false),
        ] {
            assert_eq!(path(round_trips_us, 1448).is_near(true), is_near, "{round_trips_us:?}");
        }
        assert!(path([20, 30_000, 0], 1448).is_near(false));
    }

    #[test]
    fn a_window_has_room_for_three_segments() {
        for (segment_bytes, expected) in [(1448, 13 * KIB), (8948, 26_844), (65_483, 196_449)] {
            let size = BufferBound::LARGE.received(16 * KIB, path([20, 30, 0], segment_bytes), 0);
            assert_eq!(size, expected);
        }
    }

    /// The bounds in KiB that are set during these seconds, each with its full reads of 32 KiB, and
    /// whether memory is tight.
    fn bounds(seconds: &[(usize, bool)]) -> Vec<usize> {
        let (mut sizing, mut bounds) = (BufferSizing::default(), Vec::new());
        for (second, &(reads, is_memory_tight)) in (0..).zip(seconds) {
            let read = ForwardedRead { bytes: 32 * KIB, is_full: true, second, is_memory_tight };
            for _ in 0..reads {
                bounds.extend(sizing.record(read).map(|bound| bound.unsent(usize::MAX) / KIB));
                assert!(sizing.finds_near(path([20, 30, 0], 1448), true));
            }
        }
        bounds
    }

    #[test]
    fn buffers_grow_with_what_their_receiver_takes_and_stay() {
        assert_eq!(bounds(&[(2, false); 9]), [64]);
        assert_eq!(bounds(&[(6, false); 9]), [64, 128]);
        assert_eq!(bounds(&[(40, false); 9]), [64, 128, 256, 512, 1024]);
        assert_eq!(bounds(&[(32, false), (1, false), (1, false)]), [64, 128, 256, 512]);
    }

    #[test]
    fn a_receiver_that_stalls_does_not_earn_larger_buffers_by_filling_them() {
        for (own_kib, expected) in [(4, 64), (128, 64), (256, 128)] {
            let (mut sizing, mut forwarded) = (BufferSizing::default(), 0);
            while forwarded <= own_kib * KIB + sizing.bound().unsent(usize::MAX) {
                let bytes = 16 * KIB;
                sizing.record(ForwardedRead {
                    bytes,
                    is_full: true,
                    second: 0,
                    is_memory_tight: false,
                });
                forwarded += bytes;
            }
            assert_eq!(sizing.bound().unsent(usize::MAX) / KIB, expected, "{own_kib}");
        }
    }

    #[test]
    fn while_memory_is_tight_buffers_are_small_and_less_large_for_a_quick_receiver() {
        assert_eq!(bounds(&[(10, true); 9]), [16]);
        assert_eq!(bounds(&[(2, false), (1, true), (1, false)]), [64, 16, 64]);
        assert_eq!(bounds(&[(100, true); 9]), [16, 256]);
        assert_eq!(bounds(&[(20, true); 9]), [16, 256]);
        let slowing = [(2000, false), (1, true), (1, true), (1, true), (1, true)];
        assert!(bounds(&slowing).ends_with(&[256, 16]));
    }

    #[test]
    fn a_receive_buffer_only_grows_for_a_quick_receiver_and_within_socket_buffer() {
        let bounds = [BufferBound::SMALL, BufferBound::INITIAL, BufferBound::of_kib(8192)];
        for (socket_buffer, segment_bytes, current, expected) in [
            (1024, 1448, 13, [13, 64, 208]),
            (1024, 1448, 64, [13, 64, 208]),
            (1024, 1448, 150, [13, 150, 208]),
            (1024, 1448, 3000, [13, 208, 208]),
            (1024, 65_483, 64, [64, 64, 208]),
            (64, 1448, 3000, [13, 52, 52]),
            (4096, 1448, 64, [13, 64, 832]),
        ] {
            let path = path([20, 30, 0], segment_bytes);
            let size =
                |bound: BufferBound| bound.received(socket_buffer * KIB, path, current * KIB);
            assert_eq!(
                bounds.map(size),
                expected.map(|kib| kib * KIB),
                "{socket_buffer} {current}"
            );
        }
    }

    #[test]
    fn only_a_slow_receiver_with_a_backlog_on_both_sides_is_closed_without_a_search() {
        for (reads, unread_kib, expected) in [(2, 90, true), (2, 53, false), (40, 90, false)] {
            let mut sizing = BufferSizing::default();
            let read =
                ForwardedRead { bytes: 32 * KIB, is_full: true, second: 0, is_memory_tight: true };
            for _ in 0..reads {
                sizing.record(read);
            }
            assert_eq!(
                sizing.is_large_holder(|| unread_kib * KIB),
                expected,
                "{reads} {unread_kib}"
            );
        }
    }
}

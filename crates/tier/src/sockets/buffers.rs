//! How much the kernel may buffer for one direction of a connection.

use std::time::Duration;

/// The receive buffer is bounded only for peers whose round trip is shorter. For them the default allows 100 MB/s or more, and the
/// kernel would grow the buffer to many megabytes. A distant peer needs those, and a bound cannot be lifted again reliably.
const NEAR_ROUND_TRIP: Duration = Duration::from_millis(2);

/// Size of the receive buffer in sixteenths of `socket_buffer`; the kernel adds as much again for its own bookkeeping.
const RECEIVED_PARTS: usize = 13;

/// With a smaller window, the sender waits for a timer before each segment. On loopback a segment has 64 KiB.
const WINDOW_SEGMENTS_MIN: usize = 3;

/// A new sample moves the smoothed round trip by one such part of the difference (RFC 6298).
const SMOOTHING_PARTS: u32 = 8;

/// What the kernel knows of the path from a sender.
#[derive(Clone, Copy, Debug)]
pub struct SenderPath {
    /// The least round trip, including that of the handshake.
    pub least: Duration,
    /// The smoothed round trip of what was sent to the peer. Delayed acknowledgements lengthen it.
    pub smoothed: Duration,
    /// The estimate from received data, or zero. Pauses of the sender lengthen it.
    pub receiving: Duration,
    /// The largest segment that the peer may send.
    pub segment_bytes: usize,
}

impl SenderPath {
    /// The size of the receive buffer for this `socket_buffer`. `None`: the peer is not known to be near, so the kernel tunes the buffer.
    pub fn receive_buffer(self, socket_buffer: usize, is_client: bool) -> Option<usize> {
        let is_near =
            self.least < NEAR_ROUND_TRIP && (!is_client || self.is_near_after_handshake());
        let bytes = socket_buffer / 16 * RECEIVED_PARTS;
        is_near.then_some(bytes.max(self.segment_bytes * WINDOW_SEGMENTS_MIN))
    }

    /// A client's handshake may have been with a SYN proxy next to this host. Both later estimates only err upwards, so one is enough.
    fn is_near_after_handshake(self) -> bool {
        // The only other sample may be that of the CONNACK.
        let sending = self.least + self.smoothed.saturating_sub(self.least) * SMOOTHING_PARTS;
        let has_sample = self.smoothed != self.least;
        has_sample && sending < NEAR_ROUND_TRIP
            || !self.receiving.is_zero() && self.receiving < NEAR_ROUND_TRIP
    }
}

/// When the buffers of a direction are bounded. Most connections never need more than their initial ones, and save the system calls.
#[derive(Clone, Copy, Debug, Default)]
pub struct BufferSizing {
    /// Full reads so far, or `u8::MAX` once there is nothing left to bound.
    full_reads: u8,
}

impl BufferSizing {
    /// Whether to bound the buffers now. The kernel may need more data to find a sender near, so this is repeated at growing distances.
    pub const fn record_full_read(&mut self) -> bool {
        self.full_reads = self.full_reads.saturating_add(1);
        self.full_reads.is_power_of_two()
    }

    /// The receive buffer has its bound.
    pub const fn settle(&mut self) {
        self.full_reads = u8::MAX;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: usize = 1024;

    fn path(round_trips_us: [u64; 3], segment_bytes: usize) -> SenderPath {
        let [least, smoothed, receiving] = round_trips_us.map(Duration::from_micros);
        SenderPath { least, smoothed, receiving, segment_bytes }
    }

    #[test]
    fn a_quick_handshake_alone_makes_no_client_near() {
        for (round_trips_us, is_near) in [
            ([20, 30, 0], true),
            ([1500, 1520, 0], true),
            // It delays its acknowledgements.
            ([20, 30_000, 1000], true),
            // Behind a SYN proxy: 200 ms away, 5 ms away, and before anything was sent to it.
            ([20, 25_017, 200_000], false),
            ([20, 642, 0], false),
            ([20, 20, 200_000], false),
            ([40_000, 40_100, 1000], false),
        ] {
            let size = path(round_trips_us, 1448).receive_buffer(256 * KIB, true);
            assert_eq!(size, is_near.then_some(208 * KIB), "{round_trips_us:?}");
        }
        assert!(path([20, 30_000, 0], 1448).receive_buffer(256 * KIB, false).is_some());
    }

    #[test]
    fn a_window_has_room_for_three_segments() {
        for (segment_bytes, expected) in [(1448, 13 * KIB), (8948, 26_844), (65_483, 196_449)] {
            let size = path([20, 30, 0], segment_bytes).receive_buffer(16 * KIB, false);
            assert_eq!(size, Some(expected));
        }
    }
}

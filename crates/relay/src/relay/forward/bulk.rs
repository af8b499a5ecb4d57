//! Recognises a bulk transfer by its reads, and chooses their size.
//!
//! A large read costs less for each byte, mostly in the kernel, but what the sink does not take has
//! to be buffered. So a read exceeds the room that the kernel reports for the sink by no more than the
//! usual size, or by half of that until the receiver has proved quick.

use tidegate_wire::buffers::ReadBuffers;

/// The size of a read until its receiver has proved quick, and so the most that stays in the process
/// if that stalls. HAProxy's buffer has the same size.
pub(super) const UNPROVEN_READ_BYTES: usize = ReadBuffers::READ_BYTES / 2;

/// Full reads in a row after which the kernel moves the bytes, if both sides are plain.
const SPLICE_AFTER: u8 = 4;

/// The unit in which room is counted, so that it fits into a byte of each connection. It is the
/// content of a full TLS record.
const ROOM_UNIT_BYTES: usize = 16 * 1024;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BulkDetector {
    /// Full reads in a row that have left no rest, up to [`SPLICE_AFTER`].
    in_a_row: u8,
    /// The last read was full, so the source probably has more.
    was_full: bool,
    /// What the sink is known to take.
    room: u8,
}

impl BulkDetector {
    /// The size of the next read, which is `least` for a sink without room. `sink_room` costs system
    /// calls, and is only asked when the room that it has reported is used up.
    #[inline]
    pub(super) fn read_bytes(&mut self, least: usize, sink_room: impl FnOnce() -> usize) -> usize {
        if !self.was_full {
            return least;
        }
        if self.room == 0 {
            self.room = u8::try_from(sink_room() / ROOM_UNIT_BYTES).unwrap_or(u8::MAX);
        }
        let room = usize::from(self.room) * ROOM_UNIT_BYTES;
        ReadBuffers::LARGE_READ_BYTES.min(least + room)
    }

    #[inline]
    pub(super) fn record_read(&mut self, length: usize, has_rest: bool) {
        self.was_full = length >= UNPROVEN_READ_BYTES;
        if self.was_full && !has_rest {
            let is_long = length >= ReadBuffers::READ_BYTES;
            self.in_a_row = if is_long { (self.in_a_row + 1).min(SPLICE_AFTER) } else { 0 };
            let used = u8::try_from(length.div_ceil(ROOM_UNIT_BYTES)).unwrap_or(u8::MAX);
            self.room = self.room.saturating_sub(used);
        } else {
            (self.in_a_row, self.room) = (0, 0);
        }
    }

    /// A splice has used up room. `is_short`: it found little data, or no pipe; the next full read
    /// allows another one.
    pub(super) const fn record_splice(&mut self, is_short: bool) {
        self.room = 0;
        if is_short {
            self.in_a_row = SPLICE_AFTER - 1;
        }
    }

    pub(super) const fn may_splice(self) -> bool {
        self.in_a_row == SPLICE_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const KIB: usize = 1024;

    #[test]
    fn messages_never_ask_for_the_room_and_a_quick_receiver_is_asked_once_for_two_large_reads() {
        let (mut bulk, mut asked) = (BulkDetector::default(), 0);
        let mut sizes = Vec::new();
        for available in [300, 300, usize::MAX, usize::MAX, usize::MAX, usize::MAX, usize::MAX] {
            let size = bulk.read_bytes(ReadBuffers::READ_BYTES, || {
                asked += 1;
                256 * KIB
            });
            bulk.record_read(size.min(available), false);
            sizes.push(size / KIB);
        }
        assert_eq!((sizes, asked), (vec![32, 32, 32, 128, 128, 128, 128], 2));
    }

    #[test]
    fn a_receiver_that_may_stall_gets_longer_reads_only_for_the_room_that_it_has() {
        let mut bulk = BulkDetector::default();
        let sizes = [64, 48, 0, 0, 0].map(|room_kib| {
            let size = bulk.read_bytes(UNPROVEN_READ_BYTES, || room_kib * KIB);
            bulk.record_read(size, false);
            size / KIB
        });
        assert_eq!((sizes, bulk.may_splice()), ([16, 64, 16, 16, 16], false));
    }

    proptest! {
        #[test]
        fn no_rest_is_larger_than_a_usual_read(
            steps in prop::collection::vec((0..300 * KIB, 1..300 * KIB), 1..60)
        ) {
            let (mut bulk, mut room, mut rest) = (BulkDetector::default(), 0, 0);
            for (freed, available) in steps {
                let flushed = rest.min(room + freed);
                (room, rest) = (room + freed - flushed, rest - flushed);
                if rest == 0 {
                    let length = bulk.read_bytes(ReadBuffers::READ_BYTES, || room).min(available);
                    (room, rest) = (room.saturating_sub(length), length.saturating_sub(room));
                    bulk.record_read(length, rest > 0);
                    prop_assert!(rest <= ReadBuffers::READ_BYTES);
                }
            }
        }
    }
}

//! Recognises a bulk transfer by its reads. Larger steps cost less for each byte, but leave a larger rest to buffer if the sink is slow.

/// Full reads in a row after which the kernel moves the bytes, if both sides are plain.
const SPLICE_AFTER: u8 = 4;

/// Full reads that the sink has to take without a rest before reads become large. That is 2 MiB, more than the kernel takes for a slow
/// peer. Unlike pipes, large rests are not limited in number.
const LARGE_READS_AFTER: u8 = 64;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct BulkDetector {
    /// Full reads in a row, up to [`SPLICE_AFTER`].
    in_a_row: u8,
    /// Full reads since the sink last left a rest.
    since_rest: u8,
}

impl BulkDetector {
    #[inline]
    pub(super) fn record_read(&mut self, is_full: bool, has_rest: bool) {
        if has_rest {
            *self = Self::default();
        } else if is_full {
            self.in_a_row = (self.in_a_row + 1).min(SPLICE_AFTER);
            self.since_rest = self.since_rest.saturating_add(1);
        } else {
            self.in_a_row = 0;
        }
    }

    /// A splice found little data, or no pipe. The next full read allows another one.
    pub(super) const fn record_short_splice(&mut self) {
        self.in_a_row = SPLICE_AFTER - 1;
    }

    pub(super) const fn may_splice(self) -> bool {
        self.in_a_row == SPLICE_AFTER
    }

    pub(super) const fn may_read_large(self) -> bool {
        self.since_rest >= LARGE_READS_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_are_large_only_for_a_sink_that_has_kept_up_for_long() {
        let mut bulk = BulkDetector::default();
        for _ in 0..3 {
            // The kernel's buffers of a slow peer take a megabyte at most.
            for _ in 0..32 {
                bulk.record_read(true, false);
                assert!(!bulk.may_read_large());
            }
            bulk.record_read(true, true);
        }
        for _ in 0..1000 {
            bulk.record_read(true, false);
            bulk.record_read(false, false);
        }
        assert!(bulk.may_read_large() && !bulk.may_splice());
        bulk.record_read(false, true);
        assert!(!bulk.may_read_large());
    }
}

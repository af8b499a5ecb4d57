//! The current rate of each connection, from readings of its byte counter.
//!
//! Readings are only taken when an operator asks, so forwarding pays nothing. The first question
//! waits for [`SPAN_MIN`]. Those that follow soon, as from `top`, compare with an earlier reading.
//! They need not wait, and also see devices that send only every few seconds.

use std::time::{Duration, Instant};

/// The shortest time over which a rate is measured.
pub const SPAN_MIN: Duration = Duration::from_secs(1);

/// An older reading says nothing about the present. The status page asks every ten seconds.
const SPAN_MAX: Duration = Duration::from_secs(15);

/// The time between two readings, however often operators ask.
const READING_INTERVAL: Duration = Duration::from_secs(5);

/// A reading of this age is no longer in use by any question that has begun.
const UNUSED_AFTER: Duration = Duration::from_secs(30);

/// The byte counter of one connection.
#[derive(Clone, Copy, Debug)]
pub struct ByteCount {
    /// When the connection began. It tells apart the connections that have had the same key.
    pub accepted: Instant,
    /// Bytes in both directions.
    pub bytes: u64,
}

/// The byte counters of all connections at one time.
#[derive(Debug)]
pub struct TrafficReading {
    at: Instant,
    /// By worker, and by the connection's key there.
    counts: Vec<Vec<Option<ByteCount>>>,
}

impl TrafficReading {
    /// Begins a reading.
    pub fn new(workers: usize, now: Instant) -> Self {
        Self { at: now, counts: vec![Vec::new(); workers] }
    }

    /// Adds a connection.
    pub fn record(&mut self, worker: usize, key: usize, count: ByteCount) {
        let counts = &mut self.counts[worker];
        counts.resize(counts.len().max(key + 1), None);
        counts[key] = Some(count);
    }

    /// The time from the reading until `now`.
    pub fn age(&self, now: Instant) -> Duration {
        now.saturating_duration_since(self.at)
    }

    /// Bytes per second since the reading, rounded up so that only silence is zero. `None`: the
    /// connection has come from another process meanwhile, with bytes of unknown age.
    pub fn rate(&self, worker: usize, key: usize, count: ByteCount, now: Instant) -> Option<u64> {
        let before = match self.counts.get(worker)?.get(key) {
            Some(Some(earlier)) if earlier.accepted == count.accepted => earlier.bytes,
            _ if count.accepted >= self.at => 0,
            _ => return None,
        };
        let bytes = u128::from(count.bytes.saturating_sub(before));
        u64::try_from((bytes * 1000).div_ceil(self.age(now).max(SPAN_MIN).as_millis())).ok()
    }
}

/// The last two readings of an instance.
#[derive(Debug, Default)]
pub struct TrafficReadings {
    /// The older one first.
    readings: Vec<TrafficReading>,
}

impl TrafficReadings {
    /// Prepares for a question, and calls `read` if a reading is due. Returns how long the question
    /// has to wait.
    pub fn prepare(&mut self, now: Instant, read: impl FnOnce() -> TrafficReading) -> Duration {
        self.readings.retain(|reading| reading.age(now) <= SPAN_MAX);
        if self.readings.last().is_none_or(|last| last.age(now) >= READING_INTERVAL) {
            self.readings.drain(..self.readings.len().saturating_sub(1));
            self.readings.push(read());
        }
        self.baseline().map_or(SPAN_MIN, |first| SPAN_MIN.saturating_sub(first.age(now)))
    }

    /// The reading that a question compares with.
    pub fn baseline(&self) -> Option<&TrafficReading> {
        self.readings.first()
    }

    /// Frees the memory once operators have stopped asking.
    pub fn forget_unused(&mut self, now: Instant) {
        self.readings.retain(|reading| reading.age(now) < UNUSED_AFTER);
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]
mod tests {
    use super::*;

    #[test]
    fn a_rate_counts_only_the_bytes_since_the_reading() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let count = |accepted, bytes| ByteCount { accepted: at(accepted), bytes };
        let mut reading = TrafficReading::new(2, at(100));
        reading.record(1, 7, count(0, 1_000_000));
        for (key, count, expected) in [
            (7, count(0, 1_000_000), Some(0)),
            (7, count(0, 1_000_001), Some(1)),
            (7, count(0, 1_050_000), Some(10_000)),
            // A new connection, with the key of one that has ended or with a new one.
            (7, count(104, 500), Some(100)),
            (8, count(104, 500), Some(100)),
            (3, count(50, 500), None),
        ] {
            assert_eq!(reading.rate(1, key, count, at(105)), expected, "{key} {count:?}");
        }
    }

    #[test]
    fn only_the_first_question_waits_and_no_span_is_long() {
        let start = Instant::now();
        let mut readings = TrafficReadings::default();
        for (ms, is_read, wait_ms, span_ms) in [
            (0, true, 1000, 0),
            (400, false, 600, 400),
            (4000, false, 0, 4000),
            (5000, true, 0, 5000),
            (9000, false, 0, 9000),
            (10_000, true, 0, 5000),
            (21_000, true, 0, 11_000),
            (37_000, true, 1000, 0),
        ] {
            let now = start + Duration::from_millis(ms);
            let mut was_read = false;
            let wait = readings.prepare(now, || {
                was_read = true;
                TrafficReading::new(1, now)
            });
            let span = readings.baseline().unwrap().age(now);
            assert_eq!((was_read, wait.as_millis(), span.as_millis()), (is_read, wait_ms, span_ms));
        }
        readings.forget_unused(start + Duration::from_secs(60));
        assert!(readings.baseline().is_some());
        readings.forget_unused(start + Duration::from_secs(67));
        assert!(readings.baseline().is_none());
    }
}

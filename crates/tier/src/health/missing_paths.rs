//! The brokers whose API lacks the path of the HTTP health check, and when to try that path again.
//!
//! Open-source EMQX has no availability check, and logs a warning for each request to it. So after
//! a 404, the health check only requests its fallback path. The path is still tried now and then:
//! a node may answer 404 while it starts, or be upgraded between two checks, and its evacuations
//! would then go unnoticed.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The pause after the first 404. It is long enough for a node to finish its start.
const FIRST_PAUSE: Duration = Duration::from_secs(30);

/// Each further pause is so many times as long.
const GROWTH: u32 = 4;

/// The longest pause, which leaves 24 warnings a day for each instance.
const PAUSE_MAX: Duration = Duration::from_secs(3600);

#[derive(Clone, Copy, Debug)]
struct Pause {
    length: Duration,
    ends_at: Instant,
}

/// The brokers of one pool that have answered 404.
#[derive(Debug, Default)]
pub struct MissingPaths(BTreeMap<SocketAddr, Pause>);

impl MissingPaths {
    /// Whether the health check should go straight to the fallback path.
    pub fn skips(&self, broker: SocketAddr, now: Instant) -> bool {
        self.0.get(&broker).is_some_and(|pause| now < pause.ends_at)
    }

    /// Records that a broker has answered 404 for the path.
    pub fn record(&mut self, broker: SocketAddr, now: Instant) {
        // Brokers that have left the pool are not checked any more.
        self.0.retain(|_, pause| now < pause.ends_at + PAUSE_MAX);
        let before = self.0.get(&broker);
        let length = before.map_or(FIRST_PAUSE, |pause| (pause.length * GROWTH).min(PAUSE_MAX));
        self.0.insert(broker, Pause { length, ends_at: now + length });
    }

    /// Forgets a broker that has failed a check, because it may return as another version.
    pub fn forget(&mut self, broker: SocketAddr) {
        self.0.remove(&broker);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{endpoint, start};

    #[test]
    fn a_missing_path_is_tried_ever_more_rarely_and_at_once_after_a_failed_check() {
        let start = start();
        let broker = endpoint(1).addr();
        let mut paths = MissingPaths::default();
        let mut tried_at = Vec::new();
        for second in (0..10_000).step_by(2) {
            let now = start + Duration::from_secs(second);
            if !paths.skips(broker, now) {
                paths.record(broker, now);
                tried_at.push(second);
            }
        }
        assert_eq!(tried_at, [0, 30, 150, 630, 2550, 6150, 9750]);
        paths.forget(broker);
        assert!(!paths.skips(broker, start + Duration::from_secs(10_000)));
    }

    #[test]
    fn brokers_that_are_no_longer_checked_take_no_memory() {
        let start = start();
        let mut paths = MissingPaths::default();
        paths.record(endpoint(1).addr(), start);
        paths.record(endpoint(2).addr(), start + 2 * PAUSE_MAX);
        assert_eq!(paths.0.len(), 1);
    }
}

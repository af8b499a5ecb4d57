//! Counts the clients that were closed to empty a broker, and whose CONNECT was never read.
//!
//! Any of them may have left a persistent session there, and its return cannot be recognised. So
//! `empty` must not report that no client is missing.

use crate::endpoint::EndpointId;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long a broker's count is kept after its last close. Clients with kept sessions that have not
/// come back are remembered just as long (`OVERDUE_FOR` in `wills::table`), so that a repeated
/// `empty` reports both kinds.
const KEPT_FOR: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug)]
struct Closes {
    count: usize,
    expires_at: Instant,
}

/// The closes of unread clients on one member, by broker.
#[derive(Debug, Default)]
pub struct UnreadCloses(BTreeMap<EndpointId, Closes>);

impl UnreadCloses {
    /// Records that an unread client of `broker` was closed.
    pub fn record(&mut self, broker: EndpointId, now: Instant) {
        let count = self.count(broker, now) + 1;
        self.0.retain(|_, closes| now < closes.expires_at);
        self.0.insert(broker, Closes { count, expires_at: now + KEPT_FOR });
    }

    /// The number of unread clients of `broker` that were closed recently.
    pub fn count(&self, broker: EndpointId, now: Instant) -> usize {
        let closes = self.0.get(&broker).filter(|closes| now < closes.expires_at);
        closes.map_or(0, |closes| closes.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::start;

    #[test]
    fn closes_are_counted_by_broker_until_ten_minutes_after_the_last_one() {
        let [one, other] = [1, 2].map(|host| EndpointId(([10, 0, 0, host], 8883).into()));
        let begun = start();
        let minute = |minutes: u64| begun + Duration::from_secs(60 * minutes);
        let mut closes = UnreadCloses::default();
        closes.record(one, minute(0));
        closes.record(one, minute(9));
        assert_eq!([one, other].map(|broker| closes.count(broker, minute(18))), [2, 0]);
        assert_eq!(closes.count(one, minute(19)), 0);
        closes.record(other, minute(19));
        assert_eq!(closes.0.len(), 1, "expired counts are dropped");
    }
}

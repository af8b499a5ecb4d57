//! When the whole cluster may be stopping, so that a client only goes to a broker whose API is open.
//!
//! A stopping EMQX closes its API, and then accepts every password for a moment. A plain proxy goes
//! on sending its part of the clients to the brokers that have stopped already, and they wait there.
//! The tier learns of those brokers at once, and leads all clients to the last one. So it is not
//! enough to check the API for the few clients that have met a closed port themselves.

use std::time::{Duration, Instant};

/// HAProxy takes up to 6 s to find a broker down. After that, it has the same choice as the tier.
const SUSPECTED_FOR: Duration = Duration::from_secs(6);

/// The signs of stopping brokers in one pool.
#[derive(Debug, Default)]
pub struct StopSigns {
    latest: Option<Instant>,
}

impl StopSigns {
    /// A broker has refused a client's TCP connection.
    pub fn record(&mut self, at: Instant) {
        self.latest = self.latest.max(Some(at));
    }

    /// Whether more brokers may be stopping.
    pub fn are_recent(&self, now: Instant) -> bool {
        self.latest.is_some_and(|at| now < at + SUSPECTED_FOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::start;

    #[test]
    fn a_stop_is_suspected_for_six_seconds_after_the_latest_sign() {
        let start = start();
        let at = |ms| start + Duration::from_millis(ms);
        let mut signs = StopSigns::default();
        assert!(!signs.are_recent(at(0)));
        signs.record(at(2000));
        signs.record(at(1000));
        assert!(signs.are_recent(at(7999)));
        assert!(!signs.are_recent(at(8000)));
    }
}

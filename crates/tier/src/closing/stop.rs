//! How fast an instance that stops closes its connections. What is left at its deadline is cut in
//! one moment, with the wills, and comes back to the other instances as one storm. So `drain.rate`
//! gives way to the deadline.

use super::job::JobPace;
use std::time::{Duration, Instant};

/// The last clients are closed this long before the deadline.
const MARGIN: Duration = Duration::from_secs(1);

/// The time that a stop with holds leaves between its last close and its deadline if `admission` slows it, so
/// that the last clients can come back and be admitted. Leaving a whole `goodbye.hold` would force
/// the closes into less time, and the wills of clients that exceed the budget would be published
/// anyway.
const RETURN_TIME: Duration = Duration::from_secs(10);

/// How long `admission` may stretch the closes of a stop that has this `time` and `hold`, as in
/// [`Stop`].
pub fn time_for_admission(time: Duration, hold: Duration) -> Duration {
    let reserved = if hold.is_zero() { MARGIN } else { RETURN_TIME };
    time.saturating_sub(reserved).max(time / 2)
}

/// An instance that is about to close all its connections.
#[derive(Clone, Copy, Debug)]
pub struct Stop {
    /// The number of open connections.
    pub connections: usize,
    /// `drain.rate`
    pub rate: u32,
    /// From the first close until the deadline.
    pub time: Duration,
    /// The time that a closed client needs to come back without its will. Zero without holds.
    pub hold: Duration,
}

impl Stop {
    /// The time over which the closes are spread if `rate` would take longer than that.
    ///
    /// The closes should end `hold` before the deadline, so that the last client can come back
    /// before its will is published. But they get at least half of the time: a reconnect storm
    /// harms all clients, and a shorter hold only the last ones that are slow to come back. A stop
    /// that kept to `rate` beyond this time would give its last clients shorter holds than a larger
    /// stop.
    pub fn hurries_over(&self) -> Option<Duration> {
        let time = self.time_before_holds().max(self.time / 2);
        let at_rate = f64::from(self.rate) * time.as_secs_f64();
        (self.connections as f64 > at_rate).then_some(time)
    }

    /// The most connections that `rate` closes so early that each gets a whole hold.
    pub fn connections_in_order(&self) -> u64 {
        u64::from(self.rate).saturating_mul(self.time_before_holds().as_secs())
    }

    /// The pace of the stop's job, which begins `now`.
    pub fn pace(&self, now: Instant) -> JobPace {
        let deadline = now + self.time_before_holds();
        self.hurries_over()
            .map_or(JobPace::RateUntil { rate: self.rate, deadline }, JobPace::Spread)
    }

    fn time_before_holds(&self) -> Duration {
        self.time.saturating_sub(self.hold + MARGIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::closing::admission::AdmissionRule;
    use crate::closing::job::{JobCause, JobKey};
    use crate::closing::rate::PeerJobs;
    use crate::closing::table::{JobRequest, JobTable, STEP};
    use crate::fixtures::start;

    /// With holds, and otherwise the default settings.
    const fn stop(connections: usize) -> Stop {
        Stop {
            connections,
            rate: 500,
            time: Duration::from_secs(53),
            hold: Duration::from_secs(30),
        }
    }

    #[test]
    fn a_stop_without_holds_uses_all_of_its_time() {
        let stop = Stop { hold: Duration::ZERO, ..stop(26_000) };
        assert_eq!((stop.hurries_over(), stop.connections_in_order()), (None, 26_000));
        assert_eq!(time_for_admission(stop.time, stop.hold), Duration::from_secs(52));
    }

    /// The closes of each second until the deadline.
    fn closes(stop: Stop) -> Vec<usize> {
        closes_below(stop, None)
    }

    fn closes_below(stop: Stop, limit: Option<f64>) -> Vec<usize> {
        let (start, peers) = (start(), PeerJobs::default());
        let mut table = JobTable::new(1);
        let request = JobRequest {
            key: JobKey::new(JobCause::Drain),
            pace: stop.pace(start),
            admission: AdmissionRule::FinishBy(start + time_for_admission(stop.time, stop.hold)),
            connections: vec![(); stop.connections].into(),
            rule: (),
        };
        table.submit(request, &peers, start);
        let mut seconds = Vec::new();
        let mut now = start;
        while now < start + stop.time {
            let mut closed = 0;
            for _ in 0..10 {
                now += STEP;
                table.close_due(
                    &peers,
                    1.0,
                    now,
                    |_, ()| limit,
                    |_, (), _| {
                        closed += 1;
                        true
                    },
                );
            }
            seconds.push(closed);
        }
        seconds
    }

    #[test]
    fn a_stop_that_fits_its_time_keeps_to_the_rate() {
        for connections in [1, 11_000, 13_250] {
            let seconds = closes(stop(connections));
            assert_eq!(seconds.iter().sum::<usize>(), connections);
            assert!(seconds.iter().all(|closed| *closed <= 501), "{seconds:?}");
        }
    }

    #[test]
    fn a_larger_stop_closes_all_in_time_and_no_twentieth_in_one_second() {
        for connections in [13_251, 25_000, 100_000, 1_000_000] {
            let seconds = closes(stop(connections));
            assert_eq!(seconds[..27].iter().sum::<usize>(), connections);
            assert!(seconds.iter().all(|closed| *closed <= connections / 20), "{seconds:?}");
        }
    }

    #[test]
    fn a_stop_with_fewer_clients_never_closes_its_last_one_later() {
        for hold_s in [0, 10, 30, 120] {
            let last_closes = (1..=30).map(|thousands| {
                let stop = Stop { hold: Duration::from_secs(hold_s), ..stop(thousands * 1000) };
                closes(stop).iter().rposition(|closed| *closed > 0)
            });
            let last_closes: Vec<_> = last_closes.collect();
            assert!(last_closes.is_sorted(), "hold of {hold_s} s: {last_closes:?}");
        }
    }

    #[test]
    fn a_stop_exceeds_admission_only_as_far_as_its_deadline_requires() {
        for (connections, per_second) in [(1000, 80), (3440, 80), (4300, 100), (43_000, 1000)] {
            let seconds = closes_below(stop(connections), Some(80.0));
            assert_eq!(seconds[..43].iter().sum::<usize>(), connections);
            assert!(
                seconds[1..].iter().all(|closed| *closed <= per_second * 21 / 20),
                "{seconds:?}"
            );
        }
    }

    #[test]
    fn the_defaults_give_eleven_thousand_clients_a_whole_hold() {
        assert_eq!(stop(0).connections_in_order(), 11_000);
        assert_eq!(closes(stop(11_000))[22..].iter().sum::<usize>(), 0);
    }

    #[test]
    fn a_few_connections_need_no_haste_in_the_last_second() {
        let short = Stop { time: Duration::from_secs(1), ..stop(200) };
        assert_eq!(short.hurries_over(), None);
        assert_eq!(closes(short), [200]);
    }

    #[test]
    fn with_enough_time_the_last_client_gets_a_whole_hold() {
        let long = Stop { time: Duration::from_secs(300), ..stop(1_000_000) };
        assert_eq!(long.hurries_over(), Some(Duration::from_secs(269)));
    }
}

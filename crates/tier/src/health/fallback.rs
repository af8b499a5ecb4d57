//! When the clients of a pool go to its fallback pool, and when they come back.
//!
//! Probes alone do not decide: a broker can answer them and take no client. So after an outage, one client at a time tries the pool before
//! all come back. If no new one comes, [`FallbackPhase::Trial`] requests one of those at the fallback.

use std::time::{Duration, Instant};

/// `fallback_after` and `fallback_return` of a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FallbackTimes {
    /// Clients go to the fallback when the pool has accepted none for this long.
    pub after: Duration,
    /// Brokers have to be up for this long before clients come back.
    pub back_after: Duration,
}

/// Where the clients of the pool are sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FallbackPhase {
    /// To its own brokers.
    #[default]
    Own,
    /// To the fallback.
    Fallback,
    /// To the fallback, except for one client at a time, which tries the pool's own brokers.
    Trial,
}

/// What has happened since the last evaluation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FallbackObservation {
    /// An endpoint is up.
    pub is_up: bool,
    /// For how long clients have tried to connect without success; zero if they have not.
    pub unserved_for: Duration,
    /// A broker has answered a client.
    pub has_served: bool,
    /// A client was not served.
    pub has_failed: bool,
}

/// The state machine that decides where the clients of a pool are sent.
#[derive(Clone, Copy, Debug, Default)]
pub struct FallbackState {
    phase: FallbackPhase,
    /// Since when endpoints are up, or down in the phase [`FallbackPhase::Own`].
    since: Option<Instant>,
}

impl FallbackState {
    /// Updates the phase and returns it. Call it at least every second.
    pub fn evaluate(
        &mut self,
        now: Instant,
        observed: FallbackObservation,
        times: FallbackTimes,
    ) -> FallbackPhase {
        let elapsed = |since: Instant| now.saturating_duration_since(since);
        let (phase, since) = match self.phase {
            FallbackPhase::Own => {
                let since = if observed.is_up { None } else { Some(self.since.unwrap_or(now)) };
                let is_out = since.is_some_and(|since| elapsed(since) >= times.after);
                if is_out || observed.unserved_for >= times.after {
                    (FallbackPhase::Fallback, None)
                } else {
                    (FallbackPhase::Own, since)
                }
            }
            _ if !observed.is_up => (FallbackPhase::Fallback, None),
            FallbackPhase::Fallback => {
                let since = self.since.unwrap_or(now);
                if elapsed(since) >= times.back_after {
                    (FallbackPhase::Trial, None)
                } else {
                    (FallbackPhase::Fallback, Some(since))
                }
            }
            FallbackPhase::Trial if observed.has_served => (FallbackPhase::Own, None),
            FallbackPhase::Trial if observed.has_failed => (FallbackPhase::Fallback, Some(now)),
            FallbackPhase::Trial => (FallbackPhase::Trial, None),
        };
        *self = Self { phase, since };
        phase
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "any instant does as a beginning")]
mod tests {
    use super::*;

    const TIMES: FallbackTimes =
        FallbackTimes { after: Duration::from_secs(5), back_after: Duration::from_secs(30) };

    /// The phases at these seconds.
    fn phases(observations: &[(u64, FallbackObservation)]) -> Vec<FallbackPhase> {
        let (start, mut fallback) = (Instant::now(), FallbackState::default());
        let evaluate = |(at, observed): &(u64, FallbackObservation)| {
            fallback.evaluate(start + Duration::from_secs(*at), *observed, TIMES)
        };
        observations.iter().map(evaluate).collect()
    }

    #[test]
    fn clients_go_after_an_outage_and_come_back_after_one_was_served() {
        use FallbackPhase::{Fallback, Own, Trial};
        let down = FallbackObservation::default();
        let up = FallbackObservation { is_up: true, ..down };
        let served = FallbackObservation { has_served: true, ..up };
        let observations = [(0, up), (1, down), (5, down), (6, down), (7, up), (36, up), (37, up)];
        let phases = phases(&[&observations[..], &[(38, up), (39, served), (40, up)]].concat());
        let expected = [Own, Own, Own, Fallback, Fallback, Fallback, Trial, Trial, Own, Own];
        assert_eq!(phases, expected);
    }

    #[test]
    fn brokers_that_are_up_and_accept_no_client_count_as_an_outage() {
        use FallbackPhase::{Fallback, Own, Trial};
        let up = FallbackObservation { is_up: true, ..FallbackObservation::default() };
        let unserved = |s| FallbackObservation { unserved_for: Duration::from_secs(s), ..up };
        let failed = FallbackObservation { has_failed: true, ..up };
        let observations =
            [(0, unserved(4)), (1, unserved(5)), (2, up), (32, up), (33, failed), (34, up)];
        let expected = [Own, Fallback, Fallback, Trial, Fallback, Fallback];
        assert_eq!(phases(&observations), expected);
    }

    #[test]
    fn a_short_outage_changes_nothing_and_a_new_outage_restarts_the_return_delay() {
        use FallbackPhase::{Fallback, Own};
        let down = FallbackObservation::default();
        let up = FallbackObservation { is_up: true, ..down };
        assert_eq!(phases(&[(0, down), (4, up), (5, down), (9, down)]), [Own; 4]);
        let observations = [(0, down), (5, down), (6, up), (30, down), (31, up), (60, up)];
        let expected = [Own, Fallback, Fallback, Fallback, Fallback, Fallback];
        assert_eq!(phases(&observations), expected);
    }

    #[test]
    fn probes_alone_do_not_end_the_fallback() {
        let down = FallbackObservation::default();
        let up = FallbackObservation { is_up: true, ..down };
        let observations = [(0, down), (5, down), (6, up), (36, up), (66, up), (999, up)];
        assert_eq!(phases(&observations)[3..], [FallbackPhase::Trial; 3]);
    }
}

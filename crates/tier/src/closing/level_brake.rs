//! Watches a run of levelling, and slows or stops it when brokers or clients do not cope.

use super::job::{JobPhase, JobProgress, JobVerdict};
use super::level_plan::{LevelEndpoint, LevelObstacle, LevelPlan, REST};
use super::return_time;
use crate::endpoint::EndpointId;
use crate::health::snapshot::EndpointState;
use std::time::{Duration, Instant};

/// Clients that reconnect at all do so within this time.
pub(super) const RECONNECT_TIME: Duration = Duration::from_secs(15);

/// How long after the last close the counts of all members are sure to reflect it. Before that,
/// closed connections may still be counted, and hide that their clients are missing.
const COUNTED_AFTER: Duration = Duration::from_secs(2);

/// A half-open endpoint that has got no client after this time will get none: its clients go
/// elsewhere.
const TRIAL_TIME: Duration = Duration::from_secs(60);

/// A pool at one moment.
#[derive(Clone, Debug)]
pub struct LevelState {
    /// The pool's endpoints. Their counts include held connections.
    pub endpoints: Vec<LevelEndpoint>,
    /// Connections that this member holds for wills: their clients are away.
    pub held: usize,
}

impl LevelState {
    fn counted(&self) -> u64 {
        self.endpoints.iter().map(|endpoint| endpoint.load.tier).sum()
    }

    /// The connections that endpoints have more than before.
    fn gained_since(&self, before: &Self) -> u64 {
        let pairs = self.endpoints.iter().zip(&before.endpoints);
        let same = pairs.filter(|(now, before)| now.id == before.id);
        same.map(|(now, before)| now.load.tier.saturating_sub(before.load.tier)).sum()
    }

    /// The connections of other members to an endpoint that is half-open here.
    fn of_others(&self, id: EndpointId) -> Option<u64> {
        let endpoint = self.endpoints.iter().find(|endpoint| endpoint.id == id)?;
        let others = endpoint.load.tier.saturating_sub(endpoint.load.own.into());
        (endpoint.state == EndpointState::HalfOpen).then_some(others)
    }
}

/// Why a run has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LevelStop {
    /// An endpoint has changed its state.
    #[error(transparent)]
    Obstacle(LevelObstacle),
    /// The clients that were sent to try this endpoint have not reached it.
    #[error("no client has reached {0}, which is half_open")]
    Untried(EndpointId),
    /// Closed clients could only come back to where they were.
    #[error("the brokers with room are drained or gone")]
    NoReceiver,
    /// This many clients are missing.
    #[error("clients do not come back")]
    ClientsAway(u64),
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Closing,
    AwaitingClients { since: Instant },
    Resting { until: Instant },
}

/// One run on one member.
#[derive(Clone, Debug)]
pub struct LevelBrake {
    before: LevelState,
    plan: LevelPlan,
    rate: u32,
    hold: Duration,
    began_at: Instant,
    stage: Stage,
    stop: Option<LevelStop>,
}

impl LevelBrake {
    /// `rate`: over the tier. `hold`: how long wills are held.
    pub const fn new(
        before: LevelState,
        plan: LevelPlan,
        rate: u32,
        hold: Duration,
        now: Instant,
    ) -> Self {
        Self { before, plan, rate, hold, began_at: now, stage: Stage::Closing, stop: None }
    }

    /// Why the last review has stopped the run, once.
    pub const fn take_stop(&mut self) -> Option<LevelStop> {
        self.stop.take()
    }

    /// Decides how the job goes on.
    pub fn review(&mut self, state: &LevelState, progress: &JobProgress) -> JobVerdict {
        let signed = |held| i32::try_from(held).unwrap_or(i32::MAX);
        let held = signed(state.held) - signed(self.before.held);
        let phase = self.phase(state, i64::from(held) + progress.held_elsewhere, progress);
        JobVerdict { phase, held }
    }

    /// `held`: how many more wills the tier holds than before the run.
    fn phase(&mut self, state: &LevelState, held: i64, progress: &JobProgress) -> JobPhase {
        let (now, before) = (progress.now, self.before.counted());
        let away = before.saturating_add_signed(held).saturating_sub(state.counted());
        match self.stage {
            Stage::Closing if progress.is_finished => {
                self.stage = Stage::AwaitingClients { since: now };
                JobPhase::AwaitingClients
            }
            Stage::Closing => {
                let on_their_way = u64::from(self.rate) * RECONNECT_TIME.as_secs();
                if away > self.plan.connections.min(on_their_way) + before / 20 {
                    return self.rest(away, now);
                }
                self.check_endpoints(state, progress)
            }
            Stage::AwaitingClients { since } => {
                let longer = if held > 0 { self.hold } else { Duration::ZERO };
                let have_moved = state.gained_since(&self.before) >= self.plan.connections;
                if have_moved && away == 0 && held <= 0 && now >= since + COUNTED_AFTER {
                    JobPhase::Ended
                } else if now < since + return_time(self.hold).max(RECONNECT_TIME + longer) {
                    JobPhase::AwaitingClients
                } else if away > self.plan.connections / 2 + before / 100 {
                    self.rest(away, now)
                } else {
                    JobPhase::Ended
                }
            }
            Stage::Resting { until } if now < until => JobPhase::Resting,
            Stage::Resting { .. } => JobPhase::Ended,
        }
    }

    fn check_endpoints(&mut self, state: &LevelState, progress: &JobProgress) -> JobPhase {
        if progress.left == 0 {
            return JobPhase::Closing;
        }
        // A half-open endpoint has been tried if other members have gained connections there. A
        // closed client may reconnect through another member, and this one then never sees its
        // success.
        let is_untried = |id: &&EndpointId| {
            let before = self.before.of_others(**id);
            state.of_others(**id).is_some_and(|now| before.is_some_and(|before| now <= before))
        };
        let untried = self.plan.receivers.iter().find(is_untried);
        let obstacle = state.endpoints.iter().find_map(LevelEndpoint::obstacle);
        let mut receivers =
            state.endpoints.iter().filter(|one| self.plan.receivers.contains(&one.id));
        let is_pointless = !self.plan.receivers.is_empty()
            && receivers.all(|one| one.state == EndpointState::Draining);
        self.stop = Some(match (obstacle, untried) {
            (None, None) if is_pointless => LevelStop::NoReceiver,
            (None, None) => return JobPhase::Closing,
            (None, Some(_)) if progress.now < self.began_at + TRIAL_TIME => return JobPhase::Trial,
            (None, Some(id)) => LevelStop::Untried(*id),
            (Some(obstacle), _) => LevelStop::Obstacle(obstacle),
        });
        JobPhase::Ended
    }

    fn rest(&mut self, away: u64, now: Instant) -> JobPhase {
        self.stop = Some(LevelStop::ClientsAway(away));
        self.stage = Stage::Resting { until: now + REST };
        JobPhase::Resting
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::closing::fixtures::{plan, pool};
    use crate::fixtures::{endpoint as id, start};
    use EndpointState::{Ejected, HalfOpen, Up};
    use JobPhase::{AwaitingClients, Closing, Ended, Resting, Trial};

    struct Run {
        brake: LevelBrake,
        held_elsewhere: i64,
    }

    fn state(endpoints: &[(EndpointState, u32)], held: usize) -> LevelState {
        LevelState { endpoints: pool(endpoints), held }
    }

    impl Run {
        /// From 4000 and 0 connections, at 20 a second.
        fn new(second: EndpointState) -> Self {
            let before = state(&[(Up, 4000), (second, 0)], 0);
            let plan = plan(&before.endpoints).unwrap();
            Self {
                brake: LevelBrake::new(before, plan, 20, Duration::from_secs(30), start()),
                held_elsewhere: 0,
            }
        }

        fn at(&mut self, second: u64, left: usize, state: &LevelState) -> JobPhase {
            let now = self.brake.began_at + Duration::from_secs(second);
            let progress = JobProgress {
                now,
                left,
                closed: 0,
                held_elsewhere: self.held_elsewhere,
                is_paused: false,
                is_finished: left == 0,
            };
            self.brake.review(state, &progress).phase
        }
    }

    #[test]
    fn clients_that_stay_away_stop_a_run_whether_or_not_their_wills_are_held() {
        for (counted, held, held_elsewhere) in [(3499, 0, 0), (4000, 501, 0), (3900, 1, 400)] {
            let mut run = Run { held_elsewhere, ..Run::new(Up) };
            let fewer = state(&[(Up, counted + 1), (Up, 0)], held);
            assert_eq!(run.at(24, 1500, &fewer), Closing);
            let gone = state(&[(Up, counted), (Up, 0)], held);
            assert_eq!(run.at(25, 1499, &gone), Resting);
            assert_eq!(run.brake.take_stop(), Some(LevelStop::ClientsAway(501)));
            assert_eq!([624, 625].map(|second| run.at(second, 0, &gone)), [Resting, Ended]);
            assert_eq!(run.brake.take_stop(), None);
        }
    }

    #[test]
    fn a_finished_run_waits_for_its_clients_and_rests_if_half_are_missing() {
        for (back, held, phases) in [
            (2000, 0, [AwaitingClients, Ended, Ended, Ended]),
            (1990, 10, [AwaitingClients, AwaitingClients, AwaitingClients, Ended]),
            (900, 0, [AwaitingClients, AwaitingClients, Resting, Resting]),
        ] {
            let (mut run, after) = (Run::new(Up), state(&[(Up, 2000), (Up, back)], held));
            assert_eq!([100, 129, 130, 145].map(|second| run.at(second, 0, &after)), phases);
        }
    }

    #[test]
    fn a_run_ends_early_only_when_all_clients_are_back_at_other_endpoints() {
        for (stayed, back, last) in
            [(2000, 2000, Ended), (2000, 1999, AwaitingClients), (4000, 0, AwaitingClients)]
        {
            let (mut run, after) = (Run::new(Up), state(&[(Up, stayed), (Up, back)], 0));
            let phases = [100, 101, 102].map(|second| run.at(second, 0, &after));
            assert_eq!(phases, [AwaitingClients, AwaitingClients, last], "{stayed} {back}");
        }
    }

    #[test]
    fn a_half_open_endpoint_is_tried_first() {
        let untried = state(&[(Up, 3999), (HalfOpen, 0)], 0);
        let mut elsewhere = untried.clone();
        elsewhere.endpoints[1].load.tier = 1;
        let ejected = LevelStop::Obstacle(LevelObstacle::InDoubt(id(1), Ejected));
        for (second, then, phase, stop) in [
            (5, &state(&[(Up, 3999), (Up, 1)], 0), Closing, None),
            (5, &elsewhere, Closing, None),
            (5, &state(&[(Up, 3999), (HalfOpen, 1)], 0), Trial, None),
            (5, &state(&[(Up, 4000), (Ejected, 0)], 0), Ended, Some(ejected)),
            (60, &untried, Ended, Some(LevelStop::Untried(id(1)))),
        ] {
            let mut run = Run::new(HalfOpen);
            assert_eq!(run.at(0, 2000, &untried), Trial);
            assert_eq!((run.at(second, 1999, then), run.brake.take_stop()), (phase, stop));
        }
    }
}

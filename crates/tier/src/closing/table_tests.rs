//! Tests of the table of jobs, on one member. The simulation has several.

use super::*;
use crate::closing::rate::MemberJobs;
use crate::fixtures::start;
use std::rc::Rc;

const KICK: JobKey = JobKey::new(JobCause::Kick);
const BAN: JobKey = JobKey::new(JobCause::Ban);

/// A connection is whether it is still open, and a rule is the phase that it returns.
struct Member {
    table: JobTable<Rc<bool>, JobPhase>,
    peers: PeerJobs,
    hold_share: f64,
    admission: AdmissionRule,
    close_rate: Option<f64>,
    now: Instant,
}

impl Member {
    fn new() -> Self {
        Self {
            table: JobTable::new(1),
            peers: PeerJobs::default(),
            hold_share: 1.0,
            admission: AdmissionRule::Keep,
            close_rate: None,
            now: start(),
        }
    }

    fn submit(&mut self, key: JobKey, pace: JobPace, count: usize, rule: JobPhase) -> Rc<bool> {
        let open = Rc::new(true);
        let connections = vec![Rc::clone(&open); count].into();
        self.table.submit(
            JobRequest { key, pace, admission: self.admission, connections, rule },
            &self.peers,
            self.now,
        );
        open
    }

    /// Returns how many connections were closed.
    fn step(&mut self, after: Duration) -> usize {
        let mut closed = 0;
        self.now += after;
        self.table.review(&self.peers, self.now, |rule, progress| {
            if progress.is_finished { JobPhase::Ended } else { *rule }.into()
        });
        self.table.close_due(
            &self.peers,
            self.hold_share,
            self.now,
            |_, _| self.close_rate,
            |_, is_open, _| {
                closed += usize::from(*is_open);
                *is_open
            },
        );
        closed
    }

    fn run(&mut self, seconds: usize) -> usize {
        (0..seconds * 10).map(|_| self.step(STEP)).sum()
    }

    fn add_peers(&mut self, count: usize, key: &JobKey, rate: u32) {
        let reports = Some(vec![JobReport { tag: key.tag(), rate, held: 0 }]);
        self.peers.0.extend(vec![MemberJobs { reports, is_shutting_down: false }; count]);
    }
}

#[test]
fn only_jobs_that_can_wait_slow_down_for_the_holds() {
    for (key, closed) in [(KICK, 250), (BAN, 1000)] {
        let mut member = Member { hold_share: 0.25, ..Member::new() };
        member.submit(key, JobPace::Rate(100), 5000, JobPhase::Closing);
        assert_eq!(member.run(10), closed);
    }
}

#[test]
fn a_rate_is_kept_however_small_its_steps_are() {
    for (rate, peers, expected) in [(1, 0, 30), (19, 0, 570), (500, 0, 15_000), (1, 2, 10)] {
        let mut member = Member::new();
        member.add_peers(peers, &KICK, rate);
        member.submit(KICK, JobPace::Rate(rate), 20_000, JobPhase::Closing);
        assert_eq!(member.run(30), expected, "{rate}");
    }
}

#[test]
fn a_repeated_request_gains_no_speed() {
    let mut member = Member::new();
    let steps = (0..1000).map(|_| {
        member.submit(KICK, JobPace::Rate(5), 100, JobPhase::Closing);
        member.step(STEP / 10)
    });
    assert!((50..=51).contains(&steps.sum::<usize>()));
}

#[test]
fn two_jobs_close_no_faster_than_the_faster_one() {
    let mut member = Member::new();
    member.submit(KICK, JobPace::Rate(100), 5000, JobPhase::Closing);
    member.submit(BAN, JobPace::Rate(10), 5000, JobPhase::Closing);
    assert_eq!(member.run(10), 1000);
    assert_eq!(member.table.get(&BAN).unwrap().closed(), 100);
}

#[test]
fn a_member_that_has_stalled_does_not_catch_up() {
    let mut member = Member::new();
    member.submit(KICK, JobPace::Rate(20), 5000, JobPhase::Closing);
    member.run(1);
    assert_eq!(member.step(Duration::from_secs(3600)), 5);
}

#[test]
fn connections_that_have_ended_take_nothing_from_the_rate() {
    let mut member = Member::new();
    member.submit(KICK, JobPace::Rate(10), 50, JobPhase::Closing);
    let (_, job) = member.table.iter_mut().next().unwrap();
    (0..1000).for_each(|_| job.connections.push_front(Rc::new(false)));
    assert_eq!(member.run(1), 10);
}

#[test]
fn a_job_that_ends_or_rests_keeps_no_connection() {
    for phase in [JobPhase::Ended, JobPhase::Resting] {
        let mut member = Member::new();
        let connection = member.submit(KICK, JobPace::Rate(10), 50, phase);
        assert_eq!(member.step(STEP), 0);
        assert_eq!(Rc::strong_count(&connection), 1);
        assert_eq!(member.table.reports().count(), 0);
    }
}

#[test]
fn a_job_is_unfinished_as_long_as_any_member_runs_it() {
    let mut member = Member::new();
    member.add_peers(1, &KICK, 10);
    member.submit(KICK, JobPace::Rate(10), 1, JobPhase::Closing);
    assert_eq!(member.run(5), 1);
    assert!(member.table.unfinished(&KICK, &member.peers).is_some());
    member.peers.0.clear();
    assert!(member.table.unfinished(&KICK, &member.peers).is_none());
    member.step(STEP);
    assert_eq!(member.table.iter().count(), 0);
}

#[test]
fn a_member_exceeds_its_share_only_as_far_as_its_deadline_requires() {
    // The share is 5 of 20 a second.
    for (deadline_s, per_second) in [(100, 5), (20, 10), (2, 20), (0, 20)] {
        let mut member = Member::new();
        member.add_peers(3, &KICK, 20);
        let deadline = member.now + STEP + Duration::from_secs(deadline_s);
        member.submit(KICK, JobPace::RateUntil { rate: 20, deadline }, 200, JobPhase::Closing);
        assert!(member.run(5).abs_diff(5 * per_second) <= 1, "{deadline_s}");
    }
}

#[test]
fn a_job_with_a_duration_keeps_it_and_slows_the_others() {
    let mut member = Member::new();
    member.submit(KICK, JobPace::Spread(Duration::from_secs(10)), 100, JobPhase::Closing);
    member.submit(BAN, JobPace::Rate(50), 5000, JobPhase::Closing);
    assert_eq!(member.run(10), 500);
    assert_eq!(member.table.get(&KICK).unwrap().closed(), 100);
}

#[test]
fn a_trial_closes_one_connection_at_a_time() {
    let mut member = Member::new();
    member.submit(KICK, JobPace::Rate(500), 100, JobPhase::Trial);
    assert_eq!(member.step(STEP), 1);
    assert_eq!(member.run(10), 5);
}

#[test]
fn a_paused_job_leaves_the_rate_to_others_and_still_tries_a_client_after_a_minute() {
    use crate::wills::table::EntryNumber;
    let key = JobKey::new(JobCause::CutOff);
    let mut member = Member::new();
    member.submit(key.clone(), JobPace::Braked(100), 50, JobPhase::Closing);
    let mut closed = 0;
    let mut closed_after = |member: &mut Member, seconds| {
        for _ in 0..seconds * 10 {
            member.now += STEP;
            member.table.review(&member.peers, member.now, |rule, _| (*rule).into());
            let before = closed;
            member.table.close_due(
                &member.peers,
                1.0,
                member.now,
                |_, _| None,
                |_, _, brake| {
                    brake.unwrap().record_close(EntryNumber::for_test(closed));
                    closed += 1;
                    true
                },
            );
            for client in (before..closed).map(EntryNumber::for_test) {
                let outcome = MoveOutcome {
                    job: key.tag(),
                    client,
                    stage: crate::wills::ComebackStage::Unserved,
                    before: None,
                    broker: None,
                };
                member.table.record_return(outcome);
            }
        }
        closed
    };
    assert_eq!(closed_after(&mut member, 59), 3);
    assert_eq!(member.table.get(&key).unwrap().phase(), JobPhase::Paused);
    assert_eq!(member.table.reports().count(), 0);
    assert_eq!(closed_after(&mut member, 2), 4);
}

#[test]
fn empty_goes_on_and_counts_its_denied_clients() {
    use crate::wills::ComebackStage::{Accepted, Denied};
    let key = JobKey::new(JobCause::Empty);
    let mut member = Member::new();
    member.submit(key.clone(), JobPace::Rate(10), 30, JobPhase::Closing);
    let mut closed = 0;
    for number in 0..20 {
        closed += member.step(STEP);
        let client = crate::wills::table::EntryNumber::for_test(number);
        let stage = if number < 15 { Denied } else { Accepted };
        member.table.record_return(MoveOutcome {
            job: key.tag(),
            client,
            stage,
            before: None,
            broker: None,
        });
        if number < 4 {
            let renewed = MoveOutcome {
                job: key.tag(),
                client,
                stage: Accepted,
                before: Some(Denied),
                broker: None,
            };
            member.table.record_return(renewed);
        }
    }
    assert_eq!(closed + member.run(2), 30);
    assert!(member.table.get(&key).is_none());
    let returns = *member.table.returns(&key).unwrap();
    assert_eq!((returns.denied(), returns.returning(member.now)), (11, 21));
    assert_eq!(returns.returning(member.now + Duration::from_secs(5)), 0);
}

#[test]
fn a_job_follows_the_limit_of_admission_as_it_changes() {
    let mut member = Member::new();
    member.submit(KICK, JobPace::Rate(500), 50_000, JobPhase::Closing);
    for (limit, expected) in [(Some(80.0), 800), (Some(0.8), 8), (Some(900.0), 5000), (None, 5000)]
    {
        member.close_rate = limit;
        member.run(1);
        assert!(member.run(10).abs_diff(expected) <= 1, "{limit:?}");
    }
}

#[test]
fn jobs_share_that_limit_after_those_with_a_deadline() {
    for (cause, peers, rate, expected) in [
        (JobCause::Kick, 3, 500, 200),
        (JobCause::Empty, 3, 500, 400),
        (JobCause::Level, 3, 20, 600),
        (JobCause::Upgrade, 2, 30, 200),
        (JobCause::Drain, 1, 500, 80),
    ] {
        let mut member = Member { close_rate: Some(80.0), ..Member::new() };
        member.add_peers(peers, &JobKey::new(cause), rate);
        member.submit(KICK, JobPace::Rate(500), 5000, JobPhase::Closing);
        member.run(1);
        assert!(member.run(10).abs_diff(expected) <= 1, "{cause:?}");
    }
}

#[test]
fn a_repeated_command_exceeds_that_limit_only_with_a_rate_of_its_own() {
    for (rate, expected) in [(None, 82), (Some(500), 5000)] {
        let admission = AdmissionRule::of_command(rate);
        let mut member = Member { close_rate: Some(8.0), admission, ..Member::new() };
        let steps = (0..100).map(|_| {
            member.submit(KICK, JobPace::Rate(500), 100, JobPhase::Closing);
            member.step(STEP)
        });
        assert_eq!(steps.sum::<usize>(), expected);
    }
}

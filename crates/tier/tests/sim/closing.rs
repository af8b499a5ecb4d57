//! Tests: jobs that close connections. Each member has a `JobTable`, and learns of the others' jobs from their records.

use crate::instance::{endpoint, name};
use crate::scenarios::{report, spread};
use crate::world::{Setup, World};
use std::collections::VecDeque;
use std::time::Duration;
use tidegate_tier::balance::level::EndpointLoad;
use tidegate_tier::closing::brake::{LevelBrake, LevelState};
use tidegate_tier::closing::empty::DrainGate;
use tidegate_tier::closing::job::{JobCause, JobKey, JobPace, JobPhase};
use tidegate_tier::closing::level::{LevelCandidate, LevelEndpoint, LevelPlan, LevelTolerance};
use tidegate_tier::closing::rate::PeerJobs;
use tidegate_tier::closing::table::{JobRequest, JobTable, STEP};

const SECOND: Duration = Duration::from_secs(1);
const HOLD: Duration = Duration::from_secs(30);

/// The index and the serial number of a connection.
type Chosen = (usize, u64);

enum Rule {
    UntilFinished,
    WhileDrained(usize, DrainGate),
    Level(Box<LevelBrake>),
}

struct ClosingTier {
    world: World,
    tables: Vec<JobTable<Chosen, Rule>>,
    /// Closed clients have wills and stay away, so their connections count until the hold has passed.
    clients_stay_away: bool,
    /// By member: until when which connection is held.
    held: Vec<VecDeque<(Duration, usize)>>,
    closed: usize,
}

impl ClosingTier {
    /// The first members have `clients` each, on the first `used` of three endpoints.
    fn new(members: usize, clients: &[usize], used: usize, seed: u64) -> Self {
        let mut world = World::new(Setup::new(members, 3, seed));
        world.run_for(2 * SECOND);
        (used..3).for_each(|index| world.drain(0, index, true));
        world.run_for(SECOND);
        for (member, count) in clients.iter().enumerate() {
            for _ in 0..*count {
                world.connect(member);
                world.run_for(Duration::from_millis(2));
            }
        }
        (used..3).for_each(|index| world.drain(0, index, false));
        world.run_for(2 * SECOND);
        let tables = (0..members).map(|_| JobTable::new(world.rng.u64(..))).collect();
        let held = vec![VecDeque::new(); members];
        Self { world, tables, clients_stay_away: false, held, closed: 0 }
    }

    fn on(&self, member: usize, index: usize) -> VecDeque<Chosen> {
        let there = self.world.clients.among(|it| (it.instance, it.endpoint) == (member, index));
        there.into_iter().map(|at| (at, self.world.serial(at).expect("it is open"))).collect()
    }

    fn submit(&mut self, member: usize, request: JobRequest<Chosen, Rule>) {
        let (process, now) = self.world.process(member).expect("it runs");
        self.tables[member].submit(request, &PeerJobs::of(&process.protocol.view()), now);
    }

    /// Closes the connections of an endpoint on all members. `empty` needs a drain as well.
    fn close(&mut self, cause: JobCause, index: usize, rate: u32) {
        for member in self.world.alive() {
            let (_, now) = self.world.process(member).expect("it runs");
            let rule = match cause {
                JobCause::Empty => Rule::WhileDrained(index, DrainGate::new(now)),
                _ => Rule::UntilFinished,
            };
            let key = JobKey::new(cause).with_target(&index);
            let connections = self.on(member, index);
            self.submit(member, JobRequest { key, pace: JobPace::Rate(rate), connections, rule });
        }
    }

    fn state(&mut self, member: usize) -> LevelState {
        let own = self.world.clients.held[member].clone();
        let (process, _) = self.world.process(member).expect("it runs");
        let tier = process.known_totals(3);
        let endpoints = process.views().iter().enumerate().map(|(index, view)| {
            let (own, tier) = (own[index], tier[index]);
            let earlier = process.picker.peers().filter(|peer| *peer.id < *name(member));
            let preceding =
                earlier.filter_map(|peer| peer.counts.get(view.id())).map(u64::from).sum();
            let load = EndpointLoad { own, tier, preceding, weight: 1, ..EndpointLoad::default() };
            LevelEndpoint::new(view.id(), view.state, load)
        });
        LevelState { endpoints: endpoints.collect(), held: self.held[member].len() }
    }

    fn level(&mut self, rate: u32) {
        (0..self.tables.len()).for_each(|member| self.level_on(member, rate));
    }

    fn level_on(&mut self, member: usize, rate: u32) {
        let state = self.state(member);
        let plan = LevelPlan::new(&state.endpoints, LevelTolerance::default())
            .expect("all endpoints are up");
        let candidates = (0..3).flat_map(|index| {
            self.on(member, index).into_iter().map(move |connection| LevelCandidate {
                connection,
                endpoint: endpoint(index),
                preferred: None,
                will_rank: 0,
                age: SECOND,
                idle_time: SECOND,
            })
        });
        let connections = plan.choose(candidates.collect(), Duration::ZERO);
        let (_, now) = self.world.process(member).expect("it runs");
        let rule = Rule::Level(Box::new(LevelBrake::new(state, plan, rate, HOLD, now)));
        let key = JobKey::new(JobCause::Level);
        self.submit(member, JobRequest { key, pace: JobPace::Rate(rate), connections, rule });
    }

    /// What the closer's task does on one member.
    fn step(&mut self, member: usize) {
        while let Some((until, at)) = self.held[member].front().copied()
            && until <= self.world.now
        {
            self.held[member].pop_front();
            self.world.close(at);
        }
        let state = self.state(member);
        let (process, now) = self.world.process(member).expect("it runs");
        let (peers, table) = (PeerJobs::of(&process.protocol.view()), &mut self.tables[member]);
        table.review(&peers, now, |rule, progress| match rule {
            Rule::Level(brake) => brake.review(&state, progress),
            _ if progress.is_finished => JobPhase::Ended.into(),
            Rule::UntilFinished => JobPhase::Closing.into(),
            Rule::WhileDrained(index, gate) => {
                gate.phase(process.views()[*index].drain, now).into()
            }
        });
        table.close_due(&peers, now, |_, (at, serial)| {
            if self.world.serial(at) != Some(serial) {
                return false;
            }
            if self.clients_stay_away {
                self.held[member].push_back((self.world.now + HOLD, at));
            } else {
                self.world.close(at);
                self.world.reconnect_later();
            }
            self.closed += 1;
            true
        });
        let (process, _) = self.world.process(member).expect("it runs");
        let reports: Vec<_> = table.reports().collect();
        if let Some(published) = process.jobs.as_mut().filter(|published| **published != reports) {
            *published = reports;
            self.world.changed(member);
        }
    }

    /// Returns how many connections the tier has closed in that time.
    fn run(&mut self, seconds: u32) -> usize {
        let (before, members) = (self.closed, self.tables.len());
        for member in (0..seconds * 10).flat_map(|_| 0..members) {
            let instance = &self.world.instances[member];
            if instance.process.is_some() && instance.paused_until <= self.world.now {
                self.step(member);
            }
            self.world.run_for(STEP / u32::try_from(members).expect("few members"));
        }
        self.closed - before
    }

    fn has_jobs(&self) -> bool {
        self.tables.iter().any(|table| table.iter().next().is_some())
    }
}

#[test]
fn all_jobs_of_all_members_share_one_rate_however_often_they_are_requested() {
    let mut highest = 0;
    for seed in 0..8 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let clients: Vec<_> = (0..rng.usize(1..5)).map(|_| rng.usize(1200..1800)).collect();
        let mut tier = ClosingTier::new(rng.usize(4..12), &clients, 2, seed);
        tier.world.network.loss = 0.02;
        tier.world.drain(0, 0, true);
        tier.close(JobCause::EndpointDown, 1, 40);
        for round in 0..4 {
            tier.close(JobCause::Empty, 0, 40);
            let closed = tier.run(5);
            // Members without connections have a part in the first half second.
            let least = if round == 0 { 170 } else { 190 };
            assert!((least..=210).contains(&closed), "seed {seed}, round {round}: {closed}");
            highest = highest.max(closed);
        }
    }
    report("C", "closes a second of two jobs with a rate of 40", highest as f64 / 5.0, 42.0);
}

#[test]
fn a_member_that_finishes_or_dies_leaves_its_part_to_the_others() {
    let mut tier = ClosingTier::new(3, &[1500, 600, 20], 1, 41);
    tier.close(JobCause::Kick, 0, 30);
    assert!(tier.run(10).abs_diff(300) <= 10);
    tier.world.kill(1);
    tier.run(2);
    assert!(tier.run(10).abs_diff(300) <= 1);
}

#[test]
fn a_member_of_an_earlier_release_keeps_its_part() {
    let mut tier = ClosingTier::new(3, &[600], 1, 42);
    tier.world.process(2).unwrap().0.jobs = None;
    tier.world.changed(2);
    tier.run(1);
    tier.close(JobCause::Kick, 0, 30);
    tier.run(1);
    assert!(tier.run(10).abs_diff(150) <= 1);
}

#[test]
fn an_empty_that_was_called_off_during_a_stall_does_not_go_on() {
    for seed in 0..16 {
        let mut tier = ClosingTier::new(2, &[0, 90], 3, seed);
        tier.world.pause(1, SECOND * u32::try_from(1 + seed % 3).unwrap());
        tier.world.drain(0, 0, true);
        tier.world.run_for(Duration::from_millis(seed * 5));
        tier.world.drain(0, 0, false);
        tier.world.run_for(tier.world.instances[1].paused_until.saturating_sub(tier.world.now));
        tier.close(JobCause::Empty, 0, 10);
        assert!(tier.run(10) <= 1, "seed {seed}");
        assert!(!tier.has_jobs(), "seed {seed}");
    }
}

#[test]
fn a_silent_member_is_remembered_with_the_brokers_that_it_used() {
    let mut tier = ClosingTier::new(3, &[0, 10], 1, 43);
    tier.world.partition(&[0]);
    tier.run(5);
    let view = tier.world.process(0).unwrap().0.protocol.view();
    assert_eq!(view.counting().count(), 0);
    let uses = |index| view.members.iter().map(move |member| member.uses(endpoint(index)));
    assert_eq!(uses(0).chain(uses(1)).collect::<Vec<_>>(), [true, false, false, false]);
}

#[test]
fn levelling_closes_the_excess_once_and_leaves_the_brokers_level() {
    let mut tier = ClosingTier::new(5, &[900, 200, 100], 2, 44);
    tier.level(50);
    assert_eq!(tier.run(30), 400);
    assert!(spread(&tier.world.clients.totals) <= 4, "{:?}", tier.world.clients.totals);
    assert!(!tier.has_jobs());
}

#[test]
fn members_that_get_the_request_to_level_later_plan_from_the_same_counts() {
    for seed in 0..8 {
        let mut tier = ClosingTier::new(3, &[41, 37, 42], 2, seed);
        for member in 0..3 {
            tier.level_on(member, 200);
            tier.step(member);
            tier.world.run_for(STEP);
        }
        tier.run(10);
        assert_eq!(tier.closed, 40, "seed {seed}");
    }
}

#[test]
fn levelling_stops_on_all_members_when_clients_with_wills_stay_away() {
    for clients in [&[4000][..], &[1000; 4], &[3400, 500, 100]] {
        let mut tier = ClosingTier::new(4, clients, 1, 45);
        tier.clients_stay_away = true;
        tier.level(20);
        // 15 s of the rate and a twentieth of the pool, and what the others close until they know.
        let closed = tier.run(90);
        report("C", "clients that levelling closes although none comes back", closed as f64, 530.0);
        assert!((500..=530).contains(&closed), "{clients:?}: {closed}");
    }
}

//! Tests: a budget of new connections over the tier, during storms that hit any members while members come and go.

use crate::clients::Attempt;
use crate::intake::budget;
use crate::scenarios::report;
use crate::world::{Setup, World};
use std::ops::RangeInclusive;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// Distance between the starts of the measured one-second windows.
const STEP: Duration = Duration::from_millis(100);

/// Percent of the budget that the tier admits in every second, unless a test says otherwise.
const KEPT: RangeInclusive<f64> = 95.0..=110.0;

/// The same without a queue, where unused budget is lost.
const KEPT_WITHOUT_QUEUE: RangeInclusive<f64> = 90.0..=110.0;

/// The fewest and the most clients admitted within a second, in percent of the budget.
#[derive(Clone, Copy, Debug)]
struct AdmittedRange {
    least: f64,
    most: f64,
}

impl AdmittedRange {
    fn are_kept(self) -> bool {
        self.are_within(&KEPT)
    }

    fn are_within(self, bounds: &RangeInclusive<f64>) -> bool {
        bounds.contains(&self.least) && bounds.contains(&self.most)
    }

    fn report(self, what: &str) {
        let least = self.least;
        let what = format!("{what}: most in a second, % (least {least:.0})");
        report("B", &what, self.most, *KEPT.end());
    }
}

fn storm(members: usize, per_second: u32, max_wait: Duration, seed: u64) -> World {
    let mut setup = Setup::new(members, 3, seed);
    setup.picker.join_rate = 0;
    setup.budget = Some(budget(per_second, max_wait));
    World::new(setup)
}

impl World {
    /// Clients that arrive at random, at this rate per instance, and do not come back when refused.
    pub(crate) fn offer(&mut self, per_second: &[f64], span: Duration) {
        let all: f64 = per_second.iter().sum();
        let end = self.now + span;
        loop {
            let gap = Duration::from_secs_f64(-(1.0 - self.rng.f64()).ln() / all);
            if self.now + gap >= end {
                return self.run_for(end.saturating_sub(self.now));
            }
            self.run_for(gap);
            let mut point = self.rng.f64() * all;
            let via = per_second.iter().position(|here| {
                point -= here;
                point < 0.0
            });
            self.attempt(Attempt { via, gives_up: true, ..Attempt::default() });
        }
    }

    /// What some instances admit in each one-second window of a period.
    fn seconds(&self, among: &[usize], since: Duration, until: Duration) -> AdmittedRange {
        let budget = self.setup.budget.expect("a budget").per_second;
        let admissions = self.clients.admissions.iter();
        let times = admissions.filter(|(_, via)| among.contains(via));
        let times: Vec<Duration> = times.map(|(at, _)| *at).collect();
        let before = |end: Duration| times.partition_point(|at| *at < end);
        let mut seconds = AdmittedRange { least: f64::INFINITY, most: 0.0 };
        let mut from = since;
        while from + SECOND <= until {
            let count = before(from + SECOND) - before(from);
            let percent = count as f64 * 100.0 / f64::from(budget);
            seconds.least = seconds.least.min(percent);
            seconds.most = seconds.most.max(percent);
            from += STEP;
        }
        seconds
    }

    fn seconds_of_tier(&self, since: Duration) -> AdmittedRange {
        let all: Vec<usize> = (0..self.instances.len()).collect();
        self.seconds(&all, since, self.now)
    }
}

#[test]
fn three_members_keep_their_budget_in_every_second_while_clients_move() {
    for (max_wait, bounds) in [(Duration::ZERO, KEPT_WITHOUT_QUEUE), (5 * SECOND, KEPT)] {
        let mut all = AdmittedRange { least: f64::INFINITY, most: 0.0 };
        for seed in 0..2 {
            let mut world = storm(3, 100, max_wait, seed);
            let since = world.now + SECOND;
            for turn in 0..8 {
                let mut offered = [240.0, 45.0, 15.0];
                offered.rotate_right(turn % 3);
                if turn % 2 == 1 {
                    offered.reverse();
                }
                world.offer(&offered, 3 * SECOND);
            }
            let seconds = world.seconds_of_tier(since);
            assert!(seconds.are_within(&bounds), "seed {seed}, {max_wait:?}: {seconds:?}");
            all.least = all.least.min(seconds.least);
            all.most = all.most.max(seconds.most);
        }
        all.report(&format!("3 members, clients move, wait {max_wait:?}"));
    }
}

#[test]
fn fifty_members_keep_their_budget_in_every_second() {
    let mut world = storm(50, 1000, Duration::from_secs(5), 1);
    let since = world.now + SECOND;
    for turn in 0..2 {
        let per_second = |member: usize| match (member + turn * 10) % 50 {
            0..10 => 240.0,
            10..30 => 22.5,
            _ => 7.5,
        };
        let offered: Vec<f64> = (0..50).map(per_second).collect();
        world.offer(&offered, 2 * SECOND);
    }
    let seconds = world.seconds_of_tier(since);
    seconds.report("50 members, clients move");
    assert!(seconds.are_kept(), "{seconds:?}");
}

#[test]
fn the_share_of_a_killed_member_is_lost_for_a_second_and_a_half_and_a_new_one_has_its_own_at_once()
{
    let mut world = storm(4, 100, Duration::from_secs(5), 2);
    world.kill(3);
    world.offer(&[240.0, 45.0, 15.0, 0.0], 5 * SECOND);
    let killed_at = world.now;
    world.kill(0);
    world.offer(&[0.0, 150.0, 150.0, 0.0], 6 * SECOND);
    let noticed_at = killed_at + Duration::from_millis(1500);
    let unnoticed = world.seconds(&[1, 2], killed_at, noticed_at);
    unnoticed.report("a member killed that was asked for 80 %, unnoticed");
    let noticed = world.seconds(&[1, 2], noticed_at, world.now);
    noticed.report("a member killed, 1.5 s after");
    assert!(unnoticed.least >= 20.0, "{unnoticed:?}");
    assert!(unnoticed.most <= *KEPT.end(), "{unnoticed:?}");
    assert!(noticed.are_kept(), "{noticed:?}");
    let started_at = world.now;
    world.start(3);
    world.offer(&[0.0, 100.0, 50.0, 150.0], 5 * SECOND);
    let seconds = world.seconds_of_tier(started_at);
    seconds.report("a member added");
    assert!(seconds.are_kept(), "{seconds:?}");
    let new = world.seconds(&[3], started_at + SECOND, world.now);
    assert!(new.least >= 10.0, "{new:?} by the new one");
}

#[test]
fn each_partition_has_the_whole_budget_until_the_tier_heals() {
    let mut world = storm(3, 100, Duration::from_secs(2), 3);
    let offered = [200.0, 100.0, 300.0];
    world.offer(&offered, 3 * SECOND);
    let cut_at = world.now;
    world.partition(&[2]);
    world.offer(&offered, 6 * SECOND);
    let noticed_at = cut_at + Duration::from_millis(1500);
    for part in [[0, 1].as_slice(), &[2]] {
        let unnoticed = world.seconds(part, cut_at, noticed_at);
        let seconds = world.seconds(part, noticed_at, world.now);
        seconds.report(&format!("a part of the tier {part:?}"));
        assert!(unnoticed.most <= *KEPT.end(), "{part:?}: {unnoticed:?}");
        assert!(seconds.are_kept(), "{part:?}: {seconds:?}");
    }
    let healed_at = world.now;
    world.heal();
    world.offer(&offered, 6 * SECOND);
    let seconds = world.seconds_of_tier(healed_at + 2 * SECOND);
    seconds.report("healed, 2 s after");
    assert!(seconds.are_kept(), "{seconds:?}");
}

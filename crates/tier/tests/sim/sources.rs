//! Tests: limits per source over the tier, for its connection rate and open connections, on any number of members.

use crate::scenarios::report;
use crate::world::{Setup, World};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

const GREEDY: u64 = 0x5eed_0007;

impl World {
    /// The source sends `per_second` clients a second to these members in turn. Returns how many were admitted.
    fn flood(&mut self, members: &[usize], per_second: u32, limit: f64, span: Duration) -> u32 {
        let end = self.now + span;
        let mut admitted = 0;
        for via in members.iter().cycle() {
            if self.now >= end {
                break;
            }
            admitted += u32::from(self.arrive(*via, GREEDY, limit));
            self.run_for(SECOND / per_second);
        }
        admitted
    }

    /// The source opens as many connections as it can, on these members in turn.
    pub(crate) fn fill_up(&mut self, members: &[usize], source: u64, max: u32, apart: Duration) {
        let mut refused = 0;
        for via in members.iter().cycle() {
            if refused >= members.len() {
                break;
            }
            let is_open = self.hold(*via, source, max);
            refused = if is_open { 0 } else { refused + 1 };
            self.run_for(apart);
        }
    }
}

#[test]
fn a_greedy_source_gets_its_limit_and_half_as_much_again_at_most_wherever_it_comes() {
    for (members, on) in [(3, 1), (3, 3), (5, 2), (10, 10)] {
        let mut world = World::new(Setup::new(members, 1, 21));
        let on: Vec<usize> = (0..on).collect();
        // Then the burst is used up, and all members have the reports.
        world.flood(&on, 500, 50.0, 2 * SECOND);
        let admitted = world.flood(&on, 500, 50.0, 5 * SECOND);
        let part = f64::from(admitted) / 250.0;
        let what = format!("a greedy source on {} of {members} members", on.len());
        report("S", &format!("{what}: part of its limit"), part, 1.5);
        assert!((0.9..=1.5).contains(&part), "{what}: {part}");
    }
}

#[test]
fn a_source_below_the_report_threshold_elsewhere_gets_at_most_half_as_much_again() {
    for members in [3, 10] {
        let mut world = World::new(Setup::new(members, 1, 23));
        let often = Duration::from_millis(5);
        // Half of an equal part of 50 per second.
        let seldom = SECOND * 2 * u32::try_from(members).expect("few") / 50;
        let mut next = vec![world.now; members];
        let (since, mut admitted) = (world.now + 2 * SECOND, 0);
        while world.now < since + 5 * SECOND {
            for (via, next) in next.iter_mut().enumerate() {
                if world.now >= *next {
                    *next = world.now + if via == 0 { often } else { seldom };
                    let is_admitted = world.arrive(via, GREEDY, 50.0);
                    admitted += u32::from(is_admitted && world.now >= since);
                }
            }
            world.run_for(often);
        }
        let part = f64::from(admitted) / 250.0;
        let what = format!("a sly source on {members} members");
        report("S", &format!("{what}: part of its limit"), part, 1.5);
        assert!((1.2..=1.5).contains(&part), "{what}: {part}");
    }
}

#[test]
fn a_source_keeps_its_connection_limit_and_a_dead_members_part_is_freed() {
    for (members, max) in [(3, 60), (5, 100), (10, 100)] {
        let mut world = World::new(Setup::new(members, 1, 22));
        let all: Vec<usize> = (0..members).collect();
        let apart = Duration::from_millis(20);
        world.fill_up(&all, GREEDY, max, apart);
        let held: u32 = world.held_by(GREEDY).iter().sum();
        let part = f64::from(held) / f64::from(max);
        let what = format!("a source on {members} members");
        report("S", &format!("{what}: part of its connections"), part, 1.5);
        assert!((1.0..=1.5).contains(&part), "{what}: {held} of {max}");
        world.kill(0);
        // Time to detect that the member is gone.
        world.run_for(Duration::from_millis(1500));
        world.fill_up(&all[1..], GREEDY, max, apart);
        let held: u32 = world.held_by(GREEDY).iter().sum();
        assert!(held >= max && held <= max * 3 / 2, "{what}: {held} of {max} after a death");
        world.start(0);
        world.run_for(2 * SECOND);
        let is_open = world.hold(0, GREEDY, max);
        let had = held + u32::from(is_open);
        assert!(had <= max * 3 / 2, "{what}: {had} of {max} after a start");
    }
}

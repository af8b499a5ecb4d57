//! Tests: held wills. A client that was disconnected on purpose reconnects to any member, which has to know which member to query.

use crate::scenarios::report;
use crate::world::{Setup, World};
use std::collections::VecDeque;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// From the moment at which a member expects to hold a client's will until the client is notified, see `relay::forward`.
const NOTICE: Duration = Duration::from_millis(250);

impl World {
    fn expect_will(&mut self, member: usize, key: u64) {
        if let Some((process, _)) = self.process(member)
            && process.wills.add(key)
        {
            self.changed(member);
        }
    }

    /// The members that this one would query before it forwards the client's CONNECT.
    fn holders_to_query(&mut self, member: usize, key: u64) -> Vec<usize> {
        let Some((process, _)) = self.process(member) else {
            return Vec::new();
        };
        let filters = process.protocol.view().wills(crate::instance::POOL);
        let holders = filters.into_iter().filter(|(_, wills)| wills.may_hold(key));
        holders.map(|(addr, _)| crate::instance::instance_at(addr)).collect()
    }

    /// Drains member 0 at 500 clients per second. They reconnect as soon as they are notified, at members chosen at random. Returns how
    /// many reached a member that would not query member 0.
    fn drain_and_return(&mut self, clients: u64) -> u32 {
        let (mut disconnects, mut missed) = (VecDeque::new(), 0);
        let members = self.instances.len();
        for number in 0..clients {
            // Spread like hashes.
            let key = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 7;
            self.expect_will(0, key);
            disconnects.push_back((self.now + NOTICE, key));
            self.run_for(SECOND / 500);
            while let Some((at, key)) = disconnects.front().copied()
                && at <= self.now
            {
                disconnects.pop_front();
                let via = 1 + self.rng.usize(..members - 1);
                missed += u32::from(!self.holders_to_query(via, key).contains(&0));
            }
        }
        missed
    }
}

#[test]
fn all_fifty_members_know_the_holder_of_a_will_before_the_client_is_back() {
    let mut world = World::new(Setup::new(50, 3, 31));
    world.run_for(2 * SECOND);
    let missed = world.drain_and_return(1000);
    report(
        "W",
        "clients of a drain that come back to a member that asks nobody",
        f64::from(missed),
        0.0,
    );
    assert_eq!(missed, 0);
}

#[test]
fn a_dead_or_partitioned_member_is_not_queried() {
    let mut world = World::new(Setup::new(50, 3, 32));
    world.run_for(2 * SECOND);
    world.expect_will(0, 7);
    world.expect_will(1, 7);
    world.run_for(SECOND);
    assert_eq!(world.holders_to_query(9, 7), [0, 1]);
    world.kill(0);
    world.partition(&[1, 2]);
    world.run_for(3 * SECOND);
    assert!(world.holders_to_query(9, 7).is_empty());
    assert_eq!(world.holders_to_query(2, 7), [1], "on the same side");
    world.heal();
    world.run_for(5 * SECOND);
    assert_eq!(world.holders_to_query(9, 7), [1]);
}

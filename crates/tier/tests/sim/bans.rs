//! Tests: bans over the tier, by operators and by members themselves.

use crate::scenarios::report;
use crate::world::{Setup, World};
use std::sync::Arc;
use std::time::Duration;
use tidegate_tier::orders::name_bans::{BannedField, BannedName};
use tidegate_tier::orders::{Ban, OrderEntry, OrderSubject};

const SECOND: Duration = Duration::from_secs(1);

/// An order that bans a network, or lifts the ban.
pub(crate) fn ban(network: u8, is_automatic: bool, on: bool) -> OrderEntry {
    let network = format!("192.0.{network}.0/24");
    OrderEntry {
        subject: OrderSubject::Ban { network: network.parse().expect("a network"), is_automatic },
        on,
        lasts: None,
        reason: "floods".to_owned(),
    }
}

impl World {
    /// The bans that an instance enforces; none if it is not running.
    pub(crate) fn bans(&self, index: usize) -> Arc<Vec<Ban>> {
        let process = self.instances[index].process.as_ref();
        process.map_or_else(Arc::default, |process| Arc::clone(&process.orders.view().bans))
    }

    /// Time until each of these members enforces the same bans, and this many.
    fn until_all_ban(&mut self, members: &[usize], bans: usize) -> Duration {
        let since = self.now;
        loop {
            let first = self.bans(members[0]);
            let is_same = |member: &usize| self.bans(*member) == first;
            if first.len() == bans && members.iter().all(is_same) {
                return self.now.saturating_sub(since);
            }
            assert!(self.now < since + 10 * SECOND, "{bans} bans never came, {first:?}");
            self.run_for(Duration::from_millis(5));
        }
    }
}

/// Reports a duration in milliseconds and checks its bound.
fn check(what: &str, took: Duration, bound: Duration) {
    let ms = |span: Duration| span.as_secs_f64() * 1000.0;
    report("N", &format!("{what}, ms"), ms(took), ms(bound));
    assert!(took <= bound, "{what}: {took:?}");
}

#[test]
fn a_ban_and_its_lifting_reach_all_members_within_a_second() {
    for (members, loss) in [(3, 0.0), (3, 0.2), (20, 0.0), (20, 0.2)] {
        let mut world = World::new(Setup::new(members, 1, 41));
        let all: Vec<usize> = (0..members).collect();
        world.network.loss = loss;
        let mut took = Duration::ZERO;
        for (turn, is_automatic) in [false, true].into_iter().enumerate() {
            let issued_by = turn + 1;
            world.order(issued_by, &ban(2, is_automatic, true));
            took = took.max(world.until_all_ban(&all, 1));
            world.order(0, &ban(2, is_automatic, false));
            took = took.max(world.until_all_ban(&all, 0));
        }
        let what = format!("a ban on {members} members, {loss} lost");
        check(&what, took, SECOND);
    }
}

#[test]
fn a_ban_crosses_a_healed_partition_and_reaches_a_restarted_member() {
    let mut world = World::new(Setup::new(5, 1, 42));
    let all = [0, 1, 2, 3, 4];
    world.partition(&[3, 4]);
    world.run_for(2 * SECOND);
    world.order(0, &ban(1, false, true));
    world.order(4, &ban(2, true, true));
    check("within a part", world.until_all_ban(&all[..3], 1), SECOND);
    world.run_for(2 * SECOND);
    assert_eq!([0, 3].map(|member| world.bans(member).len()), [1, 1]);
    world.heal();
    let took = world.until_all_ban(&all, 2);
    check("after a partition", took, 2 * SECOND);
    world.kill(1);
    world.run_for(3 * SECOND);
    world.start(1);
    check("on a restart", world.until_all_ban(&all, 2), SECOND);
}

#[test]
fn a_ban_ends_by_itself_on_all_members_together() {
    // The members' wall clocks differ by up to four seconds.
    for seed in 0..5 {
        let mut world = World::new(Setup::new(5, 1, seed));
        let all = [0, 1, 2, 3, 4];
        let order = OrderEntry { lasts: Some(5 * SECOND), ..ban(2, true, true) };
        world.order(3, &order);
        world.until_all_ban(&all, 1);
        let banned = |world: &World| all.iter().filter(|at| !world.bans(**at).is_empty()).count();
        let mut first_at = None;
        while banned(&world) > 0 {
            if banned(&world) < all.len() {
                first_at.get_or_insert(world.now);
            }
            world.run_for(Duration::from_millis(5));
        }
        let apart = first_at.map_or(Duration::ZERO, |at| world.now.saturating_sub(at));
        check("from the first end to the last", apart, SECOND / 2);
        // The first second passed before the ban.
        let lasted = world.now.saturating_sub(SECOND);
        assert!(lasted.abs_diff(5 * SECOND) <= SECOND / 2, "{lasted:?}");
    }
}

#[test]
fn conflicting_ban_orders_converge() {
    for seed in 0..10 {
        for apart in [false, true] {
            let mut world = World::new(Setup::new(4, 1, seed));
            if apart {
                world.partition(&[2, 3]);
            }
            let short = OrderEntry { lasts: Some(60 * SECOND), ..ban(1, false, true) };
            world.order(0, &ban(1, false, true));
            world.order(3, &short);
            world.order(1, &ban(2, true, true));
            world.order(2, &ban(2, true, false));
            world.run_for(SECOND);
            world.heal();
            world.run_for(2 * SECOND);
            let first = world.bans(0);
            assert!(!first.is_empty(), "seed {seed}");
            for member in 1..4 {
                assert_eq!(world.bans(member), first, "seed {seed}, apart: {apart}");
            }
        }
    }
}

#[test]
fn a_ban_by_name_and_its_lifting_reach_all_members_despite_losses() {
    let mut world = World::new(Setup::new(3, 1, 41));
    world.network.loss = 0.2;
    let name = BannedName::new(BannedField::CommonName, "meter 7").expect("a short name");
    for (issued_by, on) in [(0, true), (1, false)] {
        let subject = OrderSubject::NameBan(name.clone());
        world.order(issued_by, &OrderEntry { subject, ..ban(0, false, on) });
        world.run_for(3 * SECOND);
        for instance in &world.instances {
            let orders = instance.process.as_ref().expect("it runs").orders.view();
            assert_eq!(orders.name_bans.len(), usize::from(on));
        }
    }
}

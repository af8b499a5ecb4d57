//! Tests: the acceptance numbers of the design, in full size. Each prints its result.
//!
//! They use a fifth of the connections, unless `TIDEGATE_SIM_FULL` is set.

use crate::world::{Behaviour, Setup, World};
use std::time::Duration;
use tidegate_tier::members::timing::gap;

/// Whether to run in full size, as `scripts/sim.sh` does.
pub(crate) fn full() -> bool {
    std::env::var_os("TIDEGATE_SIM_FULL").is_some()
}

fn scaled(connections: u32) -> u32 {
    if full() { connections } else { connections / PART }
}

/// Bounds relative to a mean are meant for all connections; fewer are rounded more coarsely.
fn bound(share: f64) -> f64 {
    if full() { share } else { share * f64::from(PART) }
}

/// See [`scaled`].
const PART: u32 = 5;

/// Prints a figure that a scenario reached; `--nocapture` shows it.
#[expect(clippy::print_stdout, reason = "figures are what this is for")]
pub(crate) fn report(number: &str, what: &str, figure: f64, bound: f64) {
    println!("{number:1}  {what:<72} {figure:>10.4}  bound {bound}");
}

pub(crate) fn spread(counts: &[u32]) -> u32 {
    let (least, most) = (counts.iter().min(), counts.iter().max());
    most.copied().unwrap_or(0) - least.copied().unwrap_or(0)
}

impl World {
    /// Connects new clients through random instances, evenly over time.
    pub(crate) fn ramp(&mut self, connections: u32, over: Duration) {
        let step = over / connections;
        for _ in 0..connections {
            self.connect_anywhere();
            self.run_for(step);
        }
    }

    /// Closes connections and opens new ones, this many of each per second.
    pub(crate) fn churn(&mut self, per_second: u32, over: Duration) {
        let step = Duration::from_secs(1) / per_second;
        let end = self.now + over;
        while self.now < end {
            self.close_one();
            self.connect_anywhere();
            self.run_for(step);
        }
    }
}

/// Thirty connections through three instances to three endpoints. Returns the final counts.
fn thirty(setup: Setup, cycle: bool, apart: Duration) -> Vec<u32> {
    let instances = setup.instances;
    let mut world = World::new(setup);
    // Each seed has another phase of records and gossip rounds.
    let begin = world.random_us(0..100_000);
    world.run_for(begin);
    for client in 0..30 {
        if cycle {
            world.connect(client % instances);
        } else {
            world.connect_anywhere();
        }
        world.run_for(apart);
    }
    world.run_for(Duration::from_millis(100));
    assert_eq!(world.clients.live, 30);
    world.clients.totals
}

const EVEN: [u32; 3] = [10, 10, 10];

#[test]
fn thirty_connections_in_turn_are_ten_each() {
    for apart_ms in [0, 10, 100] {
        let apart = Duration::from_millis(apart_ms);
        let even = |local: bool| {
            let runs = (0..20).map(|seed| {
                let setup = Setup::new(3, 3, seed);
                thirty(if local { setup.local_only() } else { setup }, true, apart)
            });
            runs.filter(|counts| *counts == EVEN).count()
        };
        let (reached, local) = (even(false), even(true));
        report(
            "1",
            &format!("in turn, {apart_ms} ms apart: 10/10/10 of 20 (local only: {local})"),
            reached as f64,
            20.0,
        );
        assert_eq!(reached, 20, "{apart_ms} ms apart");
    }
}

/// In turn; ten in a row per instance, as when clients connect at once and the kernel runs one
/// process after the other; or random.
#[derive(Clone, Copy, Debug)]
enum ConnectOrder {
    InTurn,
    InBlocks,
    Shuffled,
}

/// Repeats thirty connections on one tier, which remembers its dispatches. Returns the exact
/// results of 120, and the worst deviation.
fn rounds(order: ConnectOrder, apart: Duration) -> (u32, u32) {
    let (mut exact, mut worst) = (0, 0);
    for seed in 0..15 {
        let mut world = World::new(Setup::new(3, 3, seed));
        for _ in 0..8 {
            let pause = world.random_us(20_000..400_000);
            world.run_for(pause);
            let mut via: Vec<usize> = (0..30).map(|client| client % 3).collect();
            match order {
                ConnectOrder::InTurn => {}
                ConnectOrder::InBlocks => via.sort_unstable(),
                ConnectOrder::Shuffled => world.rng.shuffle(&mut via),
            }
            for instance in via {
                world.connect(instance);
                world.run_for(apart);
            }
            world.run_for(Duration::from_millis(100));
            let distance = spread(&world.clients.totals);
            exact += u32::from(distance == 0);
            worst = worst.max(distance);
            let all = world.clients.among(|_| true);
            all.into_iter().rev().for_each(|at| world.close(at));
        }
    }
    (exact, worst)
}

#[test]
fn thirty_connections_are_ten_each_whatever_was_before_them() {
    for order in [ConnectOrder::InTurn, ConnectOrder::InBlocks, ConnectOrder::Shuffled] {
        for apart_us in [0, 30, 100, 300, 1000, 2000, 3000, 5000, 10_000, 100_000] {
            let (exact, worst) = rounds(order, Duration::from_micros(apart_us));
            report(
                "1",
                &format!(
                    "{order:?}, {apart_us} us apart: 10/10/10 of 120 (worst distance {worst})"
                ),
                f64::from(exact),
                120.0,
            );
            // Between 0 and 5 ms apart, the last record may still be on its way.
            let exactly = apart_us == 0 || apart_us >= 5000;
            assert!(!exactly || exact >= 118, "{order:?}, {apart_us} us apart: {exact} of 120");
            // One connection for each instance.
            assert!(worst <= 3, "{order:?}, {apart_us} us apart: {worst}");
        }
    }
}

#[test]
fn thirty_connections_anywhere_are_ten_each_nearly_always() {
    for apart_ms in [10, 30, 100] {
        let apart = Duration::from_millis(apart_ms);
        let runs: Vec<Vec<u32>> =
            (0..100).map(|seed| thirty(Setup::new(3, 3, seed), false, apart)).collect();
        let even = runs.iter().filter(|counts| **counts == EVEN).count();
        let worst = runs.iter().map(|counts| spread(counts)).max().unwrap_or(0);
        report(
            "1",
            &format!("anywhere, {apart_ms} ms apart: 10/10/10 of 100 (worst spread {worst})"),
            even as f64,
            95.0,
        );
        assert!(even >= 95, "{apart_ms} ms apart: {even} of 100");
    }
}

#[test]
fn with_one_instance_counts_differ_by_at_most_one() {
    let mut worst = 0;
    for seed in 0..20 {
        let mut world = World::new(Setup::new(1, 3, seed));
        for _ in 0..100 {
            world.connect(0);
            worst = worst.max(spread(&world.clients.totals));
            let pause = world.random_us(0..2000);
            world.run_for(pause);
        }
    }
    report("1", "alone: max - min at every instant", f64::from(worst), 1.0);
    assert!(worst <= 1);
}

fn hundred_thousand(setup: Setup, seconds: u64) -> World {
    let mut world = World::new(setup);
    world.watch(0..10);
    let all = scaled(100_000);
    world.ramp(all, Duration::from_secs(seconds) * all / 100_000);
    world.run_for(Duration::from_millis(100));
    world
}

#[test]
fn a_ramp_of_a_hundred_thousand_ends_even() {
    // At the join cap of 1000/s per endpoint, without a cap, and at twice the cap.
    for (join_rate, seconds, most) in [(1000, 10, 10.0), (0, 10, 6.0), (1000, 5, 10.0)] {
        let mut setup = Setup::new(5, 10, 2);
        setup.picker.join_rate = join_rate;
        let world = hundred_thousand(setup, seconds);
        let totals = &world.clients.totals;
        let mean = world.clients.live as f64 / 10.0;
        let peak = f64::from(totals.iter().copied().max().unwrap_or(0)) / mean;
        let during = world.watch.as_ref().map_or(0, |watch| watch.spread_max);
        let what = format!("5x10, 100k in {seconds} s, join_rate {join_rate}");
        let end = f64::from(spread(totals));
        report("2", &format!("{what}: max - min (during: {during})"), end, most);
        report("2", &format!("{what}: max / mean"), peak, 1.001);
        assert!(end <= most, "{what}: {totals:?}");
        assert!(peak - 1.0 <= bound(0.001), "{what}: {peak}");
    }
    let local = hundred_thousand(Setup::new(5, 10, 2).local_only(), 10);
    let end = f64::from(spread(&local.clients.totals));
    report("2", "5x10, 100k in 10 s, local only: max - min", end, f64::INFINITY);
}

#[test]
fn the_limit_of_an_endpoint_is_kept_over_the_tier() {
    // Beyond it: dispatches of the tier to one endpoint within the push gap, its slack and the
    // delay of a record, 17 ms at 1667/s.
    let few = (0..5).map(|seed| (3, seed, 200, 2000, 14));
    for (instances, seed, limit, per_second, beyond) in few.chain([(5, 10, 1000, 5000, 28)]) {
        let mut setup = Setup::new(instances, 3, seed);
        setup.picker.max_connections = Some(limit);
        setup.picker.join_rate = 0;
        let mut world = World::new(setup);
        let mut most = 0;
        for _ in 0..5 * limit {
            world.connect_anywhere();
            world.run_for(Duration::from_secs(1) / per_second);
            most = most.max(world.clients.totals.iter().copied().max().unwrap_or(0));
        }
        let what = format!("max_connections {limit} under {per_second}/s: most on one endpoint");
        report("+", &what, f64::from(most), f64::from(limit + beyond));
        assert!(most <= limit + beyond, "{most}, seed {seed}");
        assert!(world.clients.totals.iter().all(|total| *total >= limit), "all are filled");
    }
}

#[test]
fn steady_churn_stays_even() {
    let mut world = World::new(Setup::new(5, 10, 3));
    world.ramp(scaled(30_000), Duration::from_secs(10));
    world.watch(0..10);
    world.churn(500, Duration::from_secs(u64::from(scaled(60))));
    let watch = world.watch.clone().unwrap_or_default();
    report("3", "churn 500/s: mean max - min", watch.spread_mean(), 8.0);
    report("3", "churn 500/s: largest max - min", f64::from(watch.spread_max), f64::INFINITY);
    assert!(watch.spread_mean() <= 8.0, "{watch:?}");
}

/// The first two are the load of `scripts/testbed.sh cluster-cost`. On so few connections, chance
/// makes gaps that are claimed all the time.
#[test]
fn steady_churn_costs_no_claims_on_many_connections() {
    let loads = [(3, 100, 100, 250), (10, 100, 100, 150), (3, 3, 100, 250), (3, 3, 10_000, 250)];
    for (instances, endpoints, connections, per_second) in loads {
        let mut world = World::new(Setup::new(instances as usize, endpoints, 12));
        world.ramp(connections * instances, Duration::from_secs(3));
        // By then the allowance for bursts is used up.
        world.churn(per_second * instances, Duration::from_secs(2));
        let sent = |world: &World| world.traffic.iter().map(|it| it.sent).sum::<u64>();
        let before = sent(&world);
        world.churn(per_second * instances, Duration::from_secs(2));
        let datagrams = (sent(&world) - before) as f64 / f64::from(2 * instances);
        let peers = f64::from(instances - 1);
        let most = if connections > 100 {
            1.2 * peers / gap(instances as usize).as_secs_f64()
        } else {
            // A claim every 2 ms, and the answer to the other member's.
            1000.0 * peers
        };
        let what = format!("churn, {instances} members x {connections}, {endpoints} endpoints");
        report("3", &format!("{what}: datagrams/s each"), datagrams, most);
        assert!(datagrams <= most, "{what}: {datagrams}");
    }
}

#[test]
fn steady_churn_on_many_connections_sends_few_counts_and_hides_less_than_a_per_cent() {
    let mut world = World::new(Setup::new(3, 3, 12));
    world.ramp(30_000, Duration::from_secs(3));
    world.churn(600, Duration::from_secs(2));
    let sent = |world: &World| world.traffic.iter().map(|it| it.non_heartbeats).sum::<u64>();
    let before = sent(&world);
    world.watch(0..3);
    world.churn(600, Duration::from_secs(5));
    // Without deferred counts there is one for each gap: a hundred.
    let pushes = (sent(&world) - before) as f64 / f64::from(5 * 3 * 2);
    let watch = world.watch.clone().unwrap_or_default();
    report("3", "churn 200/s each: pushes/s each", pushes, 20.0);
    report("3", "churn 200/s each: spread at every instant, %", watch.relative_max * 100.0, 1.0);
    assert!(pushes <= 20.0 && watch.relative_max <= 0.01, "{pushes} {watch:?}");
}

#[test]
fn survivors_of_an_endpoint_stay_even() {
    let mut world = World::new(Setup::new(5, 10, 4));
    world.ramp(scaled(30_000), Duration::from_secs(10));
    world.run_for(Duration::from_secs(2));
    world.watch((0..10).filter(|index| *index != 4));
    world.set_behaviour(4, Behaviour::Dead);
    world.run_for(Duration::from_secs(10));
    let watch = world.watch.clone().unwrap_or_default();
    assert_eq!(world.clients.totals[4], 0);
    assert_eq!(world.clients.live, scaled(30_000) as usize);
    report("4", "endpoint killed: survivors' max / mean throughout", watch.peak_max, 1.003);
    report("4", "endpoint killed: failed connects", world.clients.failed as f64, f64::INFINITY);
    assert!(watch.peak_max - 1.0 <= bound(0.003), "{watch:?}");
}

#[test]
fn the_death_of_an_instance_does_not_tilt_the_rest() {
    let mut world = World::new(Setup::new(5, 10, 5));
    world.ramp(scaled(30_000), Duration::from_secs(10));
    world.watch(0..10);
    world.kill(2);
    world.run_for(Duration::from_secs(10));
    let watch = world.watch.clone().unwrap_or_default();
    assert_eq!(world.clients.live, scaled(30_000) as usize);
    report("5", "instance killed: spread at every instant, %", watch.relative_max * 100.0, 1.0);
    assert!(watch.relative_max <= bound(0.01), "{watch:?}");
}

#[test]
fn a_storm_spreads_the_connections_of_each_instance_like_those_of_the_tier() {
    let mut worst = 0;
    for (seed, millis) in (0..30).zip([100, 500, 3000].into_iter().cycle()) {
        let mut world = World::new(Setup::new(3, 3, seed));
        world.ramp(1500, Duration::from_millis(millis));
        world.run_for(Duration::from_millis(100));
        worst = world.clients.held.iter().map(|held| spread(held)).fold(worst, u32::max);
    }
    report("5", "1500 clients: largest max - min of one instance", worst.into(), 5.0);
    assert!(worst <= 5, "1 % of the mean, but {worst}");
}

/// Kills one instance of a small tier. Returns the spread of its own connections, and that of the
/// tier when its clients are back.
fn killed_after_churn(setup: Setup) -> (u32, u32) {
    let mut world = World::new(setup);
    world.ramp(320, Duration::from_secs(2));
    world.set_behaviour(0, Behaviour::Dead);
    world.run_for(Duration::from_secs(5));
    world.set_behaviour(0, Behaviour::Healthy);
    world.run_for(Duration::from_secs(30));
    // The empty endpoint gets every client until it has caught up. That levels the tier, but not
    // the part of each instance.
    for connection in world.clients.among(|_| true) {
        world.close(connection);
        world.run_for(Duration::from_millis(2));
        world.connect_anywhere();
        world.run_for(Duration::from_millis(10));
    }
    let any_phase_of_heartbeats = world.random_us(1_000_000..2_000_000);
    world.run_for(any_phase_of_heartbeats);
    let own = spread(&world.clients.held[0]);
    world.kill(0);
    world.run_for(Duration::from_secs(3));
    assert_eq!(world.clients.live, 320);
    (own, spread(&world.clients.totals))
}

#[test]
fn clients_that_are_back_before_their_instance_is_lost_fill_its_gaps() {
    for instances in [2, 3, 5] {
        let setup = |seed| Setup { reconnect_ms: 200..1000, ..Setup::new(instances, 3, seed) };
        let runs: Vec<_> =
            (0..scaled(200)).map(|seed| killed_after_churn(setup(seed.into()))).collect();
        assert!(runs.iter().any(|(own, _)| *own > 8), "there were gaps: {runs:?}");
        let worst = runs.iter().map(|(_, tier)| *tier).max().unwrap_or(0);
        let what =
            format!("one of {instances} killed, clients back in 0.2 to 1 s: largest max - min");
        report("5", &what, worst.into(), 4.0);
        assert!(worst <= 4, "{instances} instances: {runs:?}");
    }
}

#[test]
fn clients_that_are_back_at_once_leave_no_more_than_the_gaps_of_their_instance() {
    for seed in 0..scaled(200) {
        let setup = Setup { reconnect_ms: 0..100, ..Setup::new(3, 3, seed.into()) };
        let (own, tier) = killed_after_churn(setup);
        assert!(tier <= own + 4, "seed {seed}: {tier} after {own}");
    }
}

#[test]
fn a_partition_and_its_healing_do_not_tilt() {
    let mut world = World::new(Setup::new(5, 10, 6));
    world.ramp(scaled(30_000), Duration::from_secs(10));
    world.watch(0..10);
    world.partition(&[0, 3]);
    world.churn(500, Duration::from_secs(5));
    world.ramp(scaled(10_000), Duration::from_secs(5));
    let apart = world.watch.clone().unwrap_or_default();
    world.watch(0..10);
    world.heal();
    world.ramp(scaled(10_000), Duration::from_secs(5));
    world.churn(500, Duration::from_secs(5));
    let healed = world.watch.clone().unwrap_or_default();
    report("5", "partition: spread at every instant, %", apart.relative_max * 100.0, 1.0);
    report("5", "its healing: spread at every instant, %", healed.relative_max * 100.0, 1.0);
    assert!(apart.relative_max <= bound(0.01), "{apart:?}");
    assert!(healed.relative_max <= bound(0.01), "{healed:?}");
}

/// An instance and an endpoint join together. From then on the new instance gets four of five
/// clients. Measures the final counts, and the spread from when the new endpoint has caught up.
fn joined(setup: Setup) -> World {
    let (newcomer, endpoint) = (setup.instances - 1, setup.endpoints - 1);
    let mut world = World::stopped(setup);
    for index in 0..newcomer {
        world.instances[index].resolved.remove(&endpoint);
        world.start(index);
    }
    world.run_for(Duration::from_secs(1));
    world.ramp(scaled(30_000), Duration::from_secs(10));
    world.start(newcomer);
    for index in 0..newcomer {
        world.set_resolved(index, endpoint, true);
    }
    world.run_for(Duration::from_millis(500));
    let more = scaled(10_000);
    for _ in 0..more {
        let via = if world.rng.u8(..10) < 8 { newcomer } else { world.rng.usize(..newcomer) };
        world.connect(via);
        world.run_for(Duration::from_secs(10) / more);
        let totals = &world.clients.totals;
        let mean = world.clients.live as f64 / totals.len() as f64;
        if world.watch.is_none() && f64::from(totals[endpoint]) >= mean * 0.999 {
            world.watch(0..=endpoint);
        }
    }
    world.run_for(Duration::from_millis(100));
    world
}

#[test]
fn an_instance_and_an_endpoint_that_join_together_are_filled_evenly() {
    let relative = |world: &World| {
        let mean = world.clients.live as f64 / world.clients.totals.len() as f64;
        f64::from(spread(&world.clients.totals)) / mean
    };
    let world = joined(Setup::new(6, 11, 7));
    let local = relative(&joined(Setup::new(6, 11, 7).local_only()));
    let watch = world.watch.clone().unwrap_or_default();
    report(
        "6",
        &format!("joined together: spread at the end, % (local only: {:.1})", local * 100.0),
        relative(&world) * 100.0,
        0.5,
    );
    report("6", "joined together: spread once level, %", watch.relative_max * 100.0, 0.5);
    assert!(watch.samples > 0, "the newcomer became level");
    assert!(relative(&world) <= bound(0.005), "{:?}", world.clients.totals);
    assert!(watch.relative_max <= bound(0.005), "{watch:?}");
}

fn most_in_half_second(times: &[Duration]) -> usize {
    let window = Duration::from_millis(500);
    let counts = times
        .iter()
        .enumerate()
        .map(|(from, start)| times[from..].partition_point(|at| *at < *start + window));
    counts.max().unwrap_or(0)
}

/// An eleventh endpoint joins ten with `each` connections, and 5000 clients a second arrive for
/// three seconds.
fn newcomer_under_a_storm(each: u32) -> World {
    let mut world = World::stopped(Setup::new(5, 11, 8));
    for index in 0..5 {
        world.instances[index].resolved.remove(&10);
        world.start(index);
    }
    world.run_for(Duration::from_secs(1));
    world.ramp(10 * each, Duration::from_millis(2) * each);
    world.clients.traced = Some(10);
    for index in 0..5 {
        world.set_resolved(index, 10, true);
    }
    world.ramp(5000 * 3, Duration::from_secs(3));
    world.run_for(Duration::from_secs(1));
    world
}

#[test]
fn a_newcomer_under_a_storm_gets_the_join_rate() {
    let world = newcomer_under_a_storm(800);
    let most = most_in_half_second(&world.clients.trace) * 2;
    report("7", "join under a storm of 5000/s: most to the newcomer, /s", most as f64, 1300.0);
    assert!((1000..=1300).contains(&most), "{most}");
}

#[test]
fn the_join_rate_gives_way_before_a_client_waits_longer_than_a_second() {
    let world = newcomer_under_a_storm(5000);
    let waited = world.clients.waited_max.as_secs_f64();
    report("7", "join far below the others: longest wait, s", waited, 1.02);
    assert!(waited <= 1.02, "a second, and the wait for news, but {waited}");
    assert!(spread(&world.clients.totals) <= 20, "{:?}", world.clients.totals);
}

#[test]
fn an_endpoint_that_hangs_gets_an_eighth_of_its_share_after_five_seconds_and_none_is_moved() {
    let mut world = World::new(Setup::new(5, 10, 9));
    world.ramp(5000, Duration::from_secs(10));
    world.set_behaviour(3, Behaviour::Silent);
    world.ramp(500 * 30, Duration::from_secs(30));
    // Its share is 50 clients a second: 250 in the first 5 s, and 156 in the other 25. Independent
    // proxies would send it 1500.
    let overdue = world.clients.overdue;
    report(
        "8",
        "an endpoint hangs, 500/s for 30 s: clients that wait for it",
        overdue as f64,
        450.0,
    );
    assert!((350..=450).contains(&overdue), "{overdue}");
    world.set_behaviour(3, Behaviour::Healthy);
    world.ramp(3000, Duration::from_secs(6));
    assert_eq!(world.clients.failed, 0);
    assert!(spread(&world.clients.totals) <= 23, "{:?}", world.clients.totals);
}

#[test]
fn fifty_members_find_each_other_and_send_little() {
    let mut world = World::new(Setup::new(50, 100, 11));
    let counted = |world: &World| {
        let mut members = world.instances.iter().map(|instance| &instance.process);
        members.all(|process| process.as_ref().is_some_and(|it| it.members() == 50))
    };
    assert!(counted(&world), "within a second");
    let rates = |world: &mut World, clients: u32| {
        // By then the allowance for bursts is used up.
        world.setup.counts_bytes = false;
        world.churn(50 * clients, Duration::from_secs(8));
        world.setup.counts_bytes = true;
        let before: Vec<_> = world.traffic.clone();
        world.churn(50 * clients, Duration::from_secs(1));
        let span = 50.0;
        let traffic = world.traffic.iter().zip(&before);
        let (mut datagrams, mut bytes) = (0, 0);
        for (now, before) in traffic {
            datagrams += now.sent - before.sent;
            bytes += now.bytes - before.bytes;
        }
        (datagrams as f64 / span, bytes as f64 / span)
    };
    world.ramp(1000, Duration::from_secs(1));
    world.run_for(Duration::from_secs(1));
    for (changes, datagrams_max, bytes_max) in [(1, 400.0, 110_000.0), (10, 900.0, 220_000.0)] {
        let (datagrams, bytes) = rates(&mut world, changes);
        let what = format!("50 members, {changes} clients/s each");
        report("+", &format!("{what}: datagrams/s each"), datagrams, datagrams_max);
        report("+", &format!("{what}: bytes/s each, unsealed"), bytes, bytes_max);
        assert!(datagrams <= datagrams_max, "{what}: {datagrams}");
        assert!(bytes <= bytes_max, "{what}: {bytes}");
    }
    assert_eq!(world.false_deaths, 0);
}

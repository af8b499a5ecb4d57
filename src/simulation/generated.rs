//! Test: generated tiers, fleets, orders and faults break no promise.

use super::brokers::endpoint;
use super::devices::{Change, Device, DeviceWill, Feed};
use super::judge::{Finding, Verdict, judge};
use super::limits::{Storm, budget, fill_up};
use super::process::POOL;
use super::seeds::{Seeds, seeds};
use super::threads::{Ms, now_ms, sleep_ms};
use super::world::{Setup, World, spread};
use fastrand::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

const SEEDS: u64 = 16;

/// New connections a second, in the tiers that have a budget.
const BUDGET: u32 = 200;

/// Topics from here on are those of several devices.
const SHARED_TOPICS: u32 = 1 << 20;

/// What happens to the tier. Numbers are instances or brokers.
#[derive(Clone, Copy, Debug)]
enum Step {
    Restart(usize),
    Upgrade(usize),
    /// Kills the instance, which starts again after this time.
    Kill(usize, Ms),
    Stall(usize, Ms),
    /// This many instances are cut off from the others, for this time.
    Partition(usize, Ms),
    Empty(usize),
    Level,
    /// The devices with addresses in the n-th network of 32.
    Kick(u8),
    BrokersDie(usize, Ms),
}

#[derive(Clone, Debug)]
struct Scenario {
    setup: Setup,
    devices: u32,
    readers: usize,
    /// Each with the time until the next one begins. They overlap.
    steps: Vec<(Step, Ms)>,
}

impl Scenario {
    /// A scenario with holds, and with old processes that close their clients.
    fn generate(seed: u64) -> Self {
        Self::generate_with(seed, "goodbye.hold = '4s'\ninstance.handover_drain = '4s'")
    }

    fn generate_with(seed: u64, closing: &str) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let instances = if rng.u8(..8) == 0 { rng.usize(6..=10) } else { rng.usize(2..=4) };
        let brokers = if rng.u8(..40) == 0 { rng.usize(100..=200) } else { rng.usize(2..=6) };
        let settings = format!(
            "{closing}\ndrain = {{ delay = '1s', grace = '0s', timeout = '12s', rate = {} }}",
            [10, 40, 200][rng.usize(..3)]
        );
        let setup = Setup {
            settings,
            pool_settings: if rng.u8(..4) == 0 { budget(BUDGET, 3000) } else { String::new() },
            has_zones: rng.u8(..6) == 0,
            delay: 1..=[1, 2, 5, 20][rng.usize(..4)],
            loss: [0.0, 0.0, 0.0, 0.02][rng.usize(..4)],
            broker_latency: [1, 5, 40][rng.usize(..3)],
            handshake: if seed.is_multiple_of(2) { 150 } else { 0 },
            ..Setup::new(seed, instances, brokers)
        };
        let step = |rng: &mut Rng| match rng.u8(..14) {
            0..2 => Step::Restart(rng.usize(..instances)),
            2..4 => Step::Upgrade(rng.usize(..instances)),
            4..6 => Step::Empty(rng.usize(..brokers)),
            6..8 => Step::Kick(rng.u8(..3)),
            8..10 => Step::Level,
            10 => Step::Kill(rng.usize(..instances), rng.u32(100..4000)),
            11 => Step::Stall(rng.usize(..instances), rng.u32(50..3000)),
            12 => Step::Partition(rng.usize(1..instances), rng.u32(500..5000)),
            _ => Step::BrokersDie(rng.usize(1..=brokers / 2), rng.u32(1000..6000)),
        };
        Self {
            setup,
            devices: rng.u32(60..200),
            readers: if rng.u8(..12) == 0 { 4 } else { 0 },
            steps: (0..rng.usize(2..=5)).map(|_| (step(rng), rng.u32(..4000))).collect(),
        }
    }

    /// Plays the scenario. Returns the verdict, and a hash of all that happened.
    fn play(self) -> (Verdict, u64) {
        self.setup.clone().run(move |world| async move {
            world
                .populate(
                    (0..self.devices).flat_map(generate_devices).map(|device| (device, None)),
                    2,
                )
                .await;
            world.start_readers(0, self.readers);
            let mut unanswered = Vec::new();
            // An instance does one thing at a time, and so do the network and the brokers.
            let mut under_way = BTreeMap::new();
            for (step, pause) in self.steps {
                let (subject, asked) = subject(step, world.setup.instances);
                if let Some(earlier) = under_way.remove(&subject) {
                    unanswered.extend(earlier.await);
                }
                under_way
                    .insert(subject, world.outside.call(take(Arc::clone(&world), step, asked)));
                sleep_ms(pause).await;
            }
            for step in under_way.into_values() {
                unanswered.extend(step.await);
            }
            let mut verdict = conclude(&world).await;
            for body in unanswered.into_iter().flatten() {
                verdict.add(Finding::OrderUnanswered, || body);
            }
            let mut hasher = DefaultHasher::new();
            (&world.brokers.lock().links, world.network.0.lock().counts.sent, now_ms())
                .hash(&mut hasher);
            (verdict, hasher.finish())
        })
    }
}

/// What a step occupies, and the instance that gets it if it is an order.
fn subject(step: Step, instances: usize) -> (usize, usize) {
    let asked = fastrand::usize(..instances);
    let subject = match step {
        Step::Restart(instance) | Step::Upgrade(instance) | Step::Kill(instance, _) => instance,
        Step::Empty(_) | Step::Level | Step::Kick(_) => asked,
        Step::Stall(instance, _) => instances + 2 + instance,
        Step::Partition(..) => instances,
        Step::BrokersDie(..) => instances + 1,
    };
    (subject, asked)
}

/// One device, or two of different tenants with the same id.
fn generate_devices(id: u32) -> Vec<Device> {
    let absence = || match fastrand::u8(..8) {
        0 => None,
        1 => Some((0, 5)),
        2 => Some((3000, 6000)),
        _ => Some((100, 2000)),
    };
    let device = Device {
        absence: absence(),
        has_tls: fastrand::bool(),
        keeps_session: fastrand::bool(),
        ..Device::with_will(id)
    };
    let delayed = Some(DeviceWill { topic: id, delay_s: 2 });
    let shared = Some(DeviceWill { topic: SHARED_TOPICS + id / 16, delay_s: 0 });
    vec![match fastrand::u8(..16) {
        0..2 => Device { will: None, ..device },
        2 => Device { will: delayed, ..device },
        3 => Device { change: Change::Password, ..device },
        4..6 => Device { change: Change::ClientId, keeps_session: false, ..device },
        6 => Device { feed: Some(Feed::BrokerMadeShare), keeps_session: false, ..device },
        7 => Device { feed: Some(Feed::AtMostOnce), keeps_session: true, ..device },
        8..11 => Device { will: shared, ..device },
        11 => {
            let device = Device { has_twin: true, will: delayed, absence: None, ..device };
            return vec![device, Device { tenant: 1, absence: absence(), ..device }];
        }
        _ => device,
    }]
}

/// Returns the reply to an order that a member has not answered, although it could have.
async fn take(world: Arc<World>, step: Step, asked: usize) -> Option<String> {
    let route = match step {
        Step::Empty(broker) => format!("endpoints/{}/empty?for=10s", endpoint(broker)),
        Step::Level => format!("pools/{POOL}/level"),
        Step::Kick(network) => format!("clients/172.16.0.{}%2F27/kick", 32 * network),
        _ => {
            disturb(&world, step).await;
            return None;
        }
    };
    let processes = |world: &World| {
        world.running(None).iter().map(|process| process.number).collect::<Vec<_>>()
    };
    let (before, was_whole) = (processes(&world), world.is_whole());
    let (status, body) = world.order(asked, &route).await?;
    assert!(status.is_success() || status == hyper::StatusCode::CONFLICT, "{route}: {body}");
    let is_calm = was_whole
        && before == processes(&world)
        && world.faults.lock().is_empty()
        && world.setup.loss == 0.0;
    let has_silent = body["members"].as_array()?.iter().any(|member| member["answered"] == false);
    (is_calm && has_silent).then(|| format!("{route}: {body}"))
}

async fn disturb(world: &Arc<World>, step: Step) {
    match step {
        Step::Restart(instance) => {
            world.stop(instance).await;
            sleep_ms(100).await;
            world.start(instance).await;
        }
        Step::Upgrade(instance) => world.upgrade(instance).await,
        Step::Kill(instance, lasts) => {
            world.kill(instance);
            sleep_ms(lasts).await;
            world.start(instance).await;
        }
        Step::Stall(instance, lasts) => {
            world.stall(instance, lasts);
            sleep_ms(lasts).await;
        }
        Step::Partition(count, lasts) => world.partition(0..count, lasts).await,
        Step::BrokersDie(count, lasts) => {
            world.kill_brokers(0..count);
            sleep_ms(lasts).await;
            world.revive_brokers();
        }
        Step::Empty(_) | Step::Level | Step::Kick(_) => unreachable!("an order"),
    }
}

/// After any history, the tier balances and limits as one.
async fn conclude(world: &Arc<World>) -> Verdict {
    world.settle(120_000).await;
    let mut verdict = judge(world);
    // A broker that was ejected needs a client to show that it works again.
    for id in (2 * SHARED_TOPICS..).take(1200).take_while(|_| !world.is_whole()) {
        world.arrive(Device::plain(id), None);
        sleep_ms(100).await;
    }
    world.settle(10_000).await;
    if !world.is_whole() {
        verdict.add(Finding::NotHealed, || world.describe_views());
        return verdict;
    }
    let Setup { instances, has_zones, loss, ref delay, ref pool_settings, .. } = world.setup;
    if !pool_settings.is_empty() {
        let mut offered = vec![BUDGET / u32::try_from(instances).unwrap(); instances];
        offered[fastrand::usize(..instances)] += BUDGET;
        let storm = Storm::new(world, BUDGET);
        storm.offer(&offered, 2000).await;
        let [percent, _] = storm.admitted(0..instances, now_ms() - 1000..now_ms());
        verdict.add(
            if (90..=115).contains(&percent) { Finding::BudgetKept } else { Finding::BudgetMissed },
            || format!("{percent} %"),
        );
    } else if !has_zones && loss == 0.0 && *delay.end() <= 5 {
        compare_balance(world, &mut verdict).await;
    } else {
        let opened = fill_up(world, 0..instances, 40).await;
        if !(40..=60).contains(&opened.iter().sum::<u32>()) {
            verdict.add(Finding::SourceLimitMissed, || format!("{opened:?}"));
        }
    }
    verdict
}

async fn compare_balance(world: &Arc<World>, verdict: &mut Verdict) {
    let instances = world.setup.instances;
    // New clients arrive at some instances. Behind independent proxies, each would go to the broker
    // with the fewest of its instance.
    let (mut independent, used) = (world.counts(), fastrand::usize(1..=instances));
    let arrivals: Vec<_> = (0..fastrand::u32(20..200))
        .map(|id| (Device::plain(SHARED_TOPICS + id), Some(fastrand::usize(..used))))
        .collect();
    for (_, instance) in &arrivals {
        *independent[instance.unwrap()].iter_mut().min().unwrap() += 1;
    }
    world.populate(arrivals, [1, 4, 200][fastrand::usize(..3)]).await;
    let counts = world.counts();
    let is_even = spread(&counts) <= spread(&independent) + u32::try_from(instances).unwrap();
    verdict.add(if is_even { Finding::FloorCompared } else { Finding::Uneven }, || {
        format!("{counts:?}, and {independent:?} behind proxies")
    });
}

#[test]
fn no_promise_is_broken() {
    let (mut reached, mut failed) = (BTreeMap::<Finding, (usize, usize)>::new(), BTreeSet::new());
    let seeds = Seeds::of("no_promise", SEEDS);
    for (seed, verdict) in seeds.play(|seed| Scenario::generate(seed).play().0) {
        for (finding, (count, _)) in &verdict.0 {
            let (seeds, all) = reached.entry(*finding).or_default();
            (*seeds, *all) = (*seeds + 1, *all + count);
        }
        if !verdict.broken().is_empty() && failed.insert(seed) && failed.len() <= 20 {
            let scenario = Scenario::generate(seed);
            println!("seed {seed}: {scenario:?}\n{}\n", verdict.broken().join("\n"));
        }
    }
    println!("seeds {:?}: in how many, and how often: {reached:?}", seeds.range());
    seeds.assert_none_fails(&failed);
    let rare = [
        Finding::Released,
        Finding::ReleasedByTopic,
        Finding::ReleasedByOldProcess,
        Finding::Expired,
        Finding::ExpiredOnSharedTopic,
        Finding::ExpiredBesideTwin,
        Finding::EndedByMessage,
        Finding::MemberLost,
        Finding::FloorCompared,
        Finding::BudgetKept,
    ];
    for state in rare.iter().filter(|_| seeds.range().count() as u64 >= SEEDS) {
        assert!(reached.contains_key(state), "no seed has reached {state:?}");
    }
}

#[test]
fn without_holds_each_will_comes_at_once_and_all_other_promises_are_kept() {
    let seeds = Seeds::of("without_holds", SEEDS);
    let mut failed = BTreeSet::new();
    for (seed, verdict) in seeds.play(|seed| Scenario::generate_with(seed, "").play().0) {
        if !verdict.broken().is_empty() {
            let scenario = Scenario::generate_with(seed, "");
            println!("seed {seed}: {scenario:?}\n{}\n", verdict.broken().join("\n"));
            failed.insert(seed);
        }
    }
    seeds.assert_none_fails(&failed);
}

#[test]
fn a_seed_replays_exactly() {
    let hash = |seed| Scenario::generate(seed).play().1;
    let seeds = seeds(SEEDS);
    for seed in seeds.clone().take(2.max(seeds.count() / 20)) {
        assert_eq!(hash(seed), hash(seed), "seed {seed}");
    }
}

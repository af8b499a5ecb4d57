//! Random faults on a small tier. Every invariant is checked after every event, and all members
//! must agree at the end.

use crate::bans::ban;
use crate::seeds::seeds;
use crate::world::{Behaviour, Setup, World};
use std::fmt::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;
use tidegate_tier::orders::OrderEntry;

const SEEDS: u64 = 100;

const STEPS: u32 = 40;

#[derive(Clone, Copy, Debug)]
enum Action {
    Connect(u32),
    Close(u32),
    Behave(usize, Behaviour),
    Drain {
        said_by: usize,
        endpoint: usize,
        drain: bool,
    },
    Ban {
        said_by: usize,
        network: u8,
        is_automatic: bool,
        on: bool,
        lasts: Option<Duration>,
    },
    /// An endpoint behaves like this towards one instance only.
    Seem {
        to: usize,
        endpoint: usize,
        behaviour: Behaviour,
    },
    Partition(usize),
    Cut(usize, usize),
    Heal,
    Pause(usize, Duration),
    Leave(usize),
    Kill(usize),
    Stop(usize),
    Start(usize),
    Lose(f64),
    Flap {
        at: usize,
        endpoint: usize,
        present: bool,
    },
    SetWallClock {
        of: usize,
        ahead_ms: i64,
    },
}

fn action(world: &mut World) -> Action {
    let instance = world.rng.usize(..world.instances.len());
    let endpoint = world.rng.usize(..world.behaviours.len());
    let instances = world.instances.len();
    let rng = &mut world.rng;
    match rng.u32(..100) {
        0..25 => Action::Connect(rng.u32(1..60)),
        25..40 => Action::Close(rng.u32(1..40)),
        40..48 => Action::Ban {
            said_by: instance,
            network: rng.u8(..3),
            is_automatic: rng.bool(),
            on: rng.u8(..3) > 0,
            lasts: rng.bool().then(|| Duration::from_millis(rng.u64(..9000))),
        },
        48..60 => {
            let behaviours = [
                Behaviour::Healthy,
                Behaviour::Healthy,
                Behaviour::Slow,
                Behaviour::Dead,
                Behaviour::Silent,
                Behaviour::Full,
                Behaviour::Evacuating,
            ];
            let behaviour = behaviours[rng.usize(..behaviours.len())];
            if rng.u8(..4) == 0 {
                Action::Seem { to: instance, endpoint, behaviour }
            } else {
                Action::Behave(endpoint, behaviour)
            }
        }
        60..67 => Action::Drain { said_by: instance, endpoint, drain: rng.bool() },
        67..69 => Action::Partition(instance),
        69..71 => Action::Cut(instance, rng.usize(..instances)),
        71..73 => Action::Pause(instance, Duration::from_millis(rng.u64(100..6000))),
        73..77 => Action::Heal,
        77..80 => Action::Kill(instance),
        80..81 => Action::Stop(instance),
        81..82 => Action::Leave(instance),
        82..87 => Action::Start(instance),
        87..91 => Action::Lose(if rng.bool() { 0.0 } else { rng.f64() * 0.5 }),
        91..97 => Action::Flap { at: instance, endpoint, present: rng.bool() },
        _ => Action::SetWallClock { of: instance, ahead_ms: rng.i64(-600_000..600_000) },
    }
}

fn act(world: &mut World, action: Action) {
    world.record_links();
    match action {
        Action::Connect(count) => (0..count).for_each(|_| world.connect_anywhere()),
        Action::Close(count) => (0..count).for_each(|_| world.close_one()),
        Action::Behave(endpoint, behaviour) => world.set_behaviour(endpoint, behaviour),
        Action::Drain { said_by, endpoint, drain } => world.drain(said_by, endpoint, drain),
        Action::Ban { said_by, network, is_automatic, on, lasts } => {
            let order = ban(network, is_automatic, on);
            world.order(said_by, &OrderEntry { lasts, ..order });
        }
        Action::Seem { to, endpoint, behaviour } => {
            world.behaviour_overrides.insert((to, endpoint), behaviour);
        }
        Action::Partition(instance) => world.partition(&[instance]),
        Action::Cut(from, to) => world.cut(from, to),
        Action::Pause(instance, span) => world.pause(instance, span),
        Action::Leave(instance) => world.leave(instance),
        Action::Heal => world.heal(),
        Action::Kill(instance) => world.kill(instance),
        Action::Stop(instance) => world.stop(instance),
        Action::Start(instance) if world.instances[instance].process.is_none() => {
            world.start(instance);
        }
        Action::Start(_) => {}
        Action::Lose(share) => world.network.loss = share,
        Action::Flap { at, endpoint, present } => world.set_resolved(at, endpoint, present),
        Action::SetWallClock { of, ahead_ms } => {
            world.instances[of].clock.wall_ahead_ms = ahead_ms;
        }
    }
    world.check_order_propagation();
    world.check();
}

fn setup(seed: u64) -> Setup {
    let mut rng = fastrand::Rng::with_seed(seed ^ 0x7469_6465);
    let mut setup = Setup::new(rng.usize(1..=5), rng.usize(1..=6), seed);
    setup.strict = true;
    setup.connack_timeout = Duration::from_secs([1, 3, 5, 5][rng.usize(..4)]);
    setup.picker.join_rate = [0, 20, 1000][rng.usize(..3)];
    setup.picker.pending_max = [Some(1), Some(8), Some(64), None, None][rng.usize(..5)];
    setup.probers = [None, None, Some(1), Some(2)][rng.usize(..4)];
    setup.evaluate_every = rng.bool().then(|| Duration::from_secs(1));
    setup
}

fn run(seed: u64, log: &mut String) -> World {
    let mut world = World::new(setup(seed));
    for _ in 0..STEPS {
        let action = action(&mut world);
        writeln!(log, "{:>10.6} {action:?}", world.now.as_secs_f64()).expect("a string takes all");
        act(&mut world, action);
        let pause = world.random_us(0..250_000);
        world.run_for(pause);
    }
    writeln!(log, "{:>10.6} settle", world.now.as_secs_f64()).expect("a string takes all");
    world.settle();
    world.check_agreement();
    world.check_idle_traffic();
    world
}

#[test]
fn random_faults_break_no_invariant() {
    let seeds = seeds(SEEDS);
    let many = seeds.end - seeds.start >= SEEDS;
    let (mut failed, mut refused, mut events, mut orders_checked) = (0, 0, 0, 0);
    for seed in seeds {
        let mut log = String::new();
        let Ok(world) = catch_unwind(AssertUnwindSafe(|| run(seed, &mut log))) else {
            println!("{log}");
            println!("to replay: TIDEGATE_SIM_SEED={seed} scripts/sim.sh 1 random_faults");
            panic!("seed {seed} has panicked");
        };
        failed += world.clients.failed;
        refused += world.clients.refused;
        events += world.events;
        orders_checked += world.links.checked;
    }
    println!(
        "{events} events, {failed} failed connects, {refused} clients sent away, {orders_checked} words"
    );
    // Fewer would mean that the faults have no effect.
    assert!(!many || failed > 1000, "{failed} failed connects");
    assert!(!many || refused > 400, "{refused} clients sent away");
    assert!(!many || orders_checked > 400, "{orders_checked} words had to be known");
}

#[test]
fn the_same_seed_gives_the_same_run() {
    for seed in [3, 4] {
        let events = || {
            let mut world = World::new(setup(seed));
            for _ in 0..20 {
                let action = action(&mut world);
                act(&mut world, action);
                let pause = world.random_us(0..250_000);
                world.run_for(pause);
            }
            (world.events, world.now, world.clients.totals)
        };
        assert_eq!(events(), events(), "seed {seed}");
    }
}

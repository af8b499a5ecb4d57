//! Test: a move that an operator has started locks few clients out if their new brokers deny
//! everybody, also when some of the first clients sleep or take new ids. If nobody is denied, the
//! same fleets are moved after one wait of the brake.

use super::brokers::Link;
use super::devices::{Change, Device};
use super::logins::{Conduct, NOT_AUTHORIZED, Refusal};
use super::process::{POOL, Process};
use super::seeds::Seeds;
use super::threads::{Ms, now_ms, sleep_ms};
use super::world::{Setup, World};
use fastrand::Rng;
use tidegate_tier::closing::brake::FIRST_CLIENTS;

const SEEDS: u64 = 30;

const DEVICES: u32 = 150;

/// Connections a second.
const RATE: u32 = 50;

/// How long a brake waits for clients that do not come back.
const PATIENCE: Ms = 30_000;

/// How long the move is watched.
const SPAN: Ms = 100_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Job {
    /// `level --rules`, to another pool.
    Migration,
    /// `level --rules` to another pool, but the former rules are restored after this time.
    MigrationCalledOff(Ms),
    /// `level`, from the first broker to the second.
    Rebalancing,
}

#[derive(Clone, Debug)]
struct Scenario {
    setup: Setup,
    job: Job,
    /// The broker that is to get the clients denies all of them.
    is_denying: bool,
    sleeping_percent: u8,
    changing_id_percent: u8,
    /// The least and the most time until a device is back.
    absence: (Ms, Ms),
}

impl Scenario {
    fn generate(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let called_off = Job::MigrationCalledOff(rng.u32(500..PATIENCE + 2000));
        let job = [Job::Migration, Job::Migration, called_off, Job::Rebalancing][rng.usize(..4)];
        Self {
            setup: Setup {
                // A migration goes to the pool that the simulation otherwise uses as a fallback.
                has_fallback: job != Job::Rebalancing,
                ..Setup::new(seed, rng.usize(1..=3), if job == Job::Rebalancing { 2 } else { 1 })
            },
            job,
            is_denying: rng.u8(..3) > 0,
            sleeping_percent: [0, 10, 20, 40][rng.usize(..4)],
            changing_id_percent: [0, 0, 10, 30, 100][rng.usize(..5)],
            absence: [(500, 1500), (1000, 5000), (9000, 11_000)][rng.usize(..3)],
        }
    }

    fn device(&self, id: u32) -> Device {
        let changes_id = fastrand::u8(..100) < self.changing_id_percent;
        Device {
            change: if changes_id { Change::ClientId } else { Change::Nothing },
            absence: Some(self.absence).filter(|_| fastrand::u8(..100) >= self.sleeping_percent),
            ..Device::with_will(id)
        }
    }

    /// Returns what was worse than promised.
    fn play(self) -> Result<(), String> {
        self.setup.clone().run(async move |world| {
            self.begin(&world).await;
            if let Job::MigrationCalledOff(after) = self.job {
                sleep_ms(after).await;
                world.running(None).iter().for_each(|process| process.restore_rules());
                // A close that was announced to the other members still follows.
                sleep_ms(300).await;
                let before = world.closed();
                sleep_ms(SPAN).await;
                let late = world.closed() - before;
                return if late == 0 { Ok(()) } else { Err(format!("{late} closes after it")) };
            }
            // A reload that sends the same clients to the same pool changes nothing.
            if self.job == Job::Migration {
                sleep_ms(500).await;
                world.running(None).iter().for_each(|process| process.add_idle_rule());
            }
            if self.is_denying {
                sleep_ms(SPAN).await;
                world.running(None).iter().try_for_each(|process| check_closes(&world, process))
            } else {
                self.check_speed(&world).await
            }
        })
    }

    /// Connects the fleet to the first broker, and orders the move to the second.
    async fn begin(&self, world: &std::sync::Arc<World>) {
        let is_rebalancing = self.job == Job::Rebalancing;
        if is_rebalancing {
            world.order_for(1, "drain").await;
            sleep_ms(500).await;
        }
        let fleet: Vec<_> = (0..DEVICES).map(|id| (self.device(id), None)).collect();
        world.populate(fleet, 1).await;
        if self.is_denying {
            let refuses_devices = Some((100, Refusal::Connack(NOT_AUTHORIZED)));
            world.brokers.lock().desks.entry(1).or_default().conduct =
                Conduct { during: 0..Ms::MAX, refuses_devices, ..Conduct::default() };
        }
        if is_rebalancing {
            world.order_for(1, "undrain").await;
        } else {
            world.running(None).iter().for_each(|process| process.migrate());
        }
        sleep_ms(2000).await;
        let rules = if is_rebalancing { "" } else { "&rules" };
        world.order(0, &format!("pools/{POOL}/level?rate={RATE}{rules}")).await;
    }

    /// The brake may wait for its patience in all, and for its rounds of clients that get in.
    async fn check_speed(&self, world: &World) -> Result<(), String> {
        let began = now_ms();
        let limit = PATIENCE + 1000 * DEVICES / RATE + 3000;
        let has_moved = || {
            let processes = world.running(None);
            let mut jobs = processes.iter().flat_map(|one| one.lifecycle.closer.jobs(""));
            jobs.all(|job| job.left == 0)
        };
        let least = if self.job == Job::Migration { DEVICES as usize } else { 1 };
        let has_ended = world.wait_until(limit, has_moved).await;
        sleep_ms(500).await;
        if has_ended && world.closed() >= least {
            Ok(())
        } else {
            Err(format!("only {} closes in {} ms", world.closed(), now_ms() - began))
        }
    }
}

/// An instance that has seen one of its first clients denied closes one more for each wait. One
/// whose first clients all sleep or change their ids cannot know of the denials.
fn check_closes(world: &World, process: &Process) -> Result<(), String> {
    let brokers = world.brokers.lock();
    let own = brokers.links.iter().filter(|link| link.process == process.number);
    let mut closed: Vec<_> = own.filter(|link| link.close.is_some()).collect();
    closed.sort_by_key(|link| link.close.map(|(at, _)| at));
    let is_seen_denied = |link: &&Link| {
        brokers.devices[link.device].change == Change::Nothing
            && brokers.denials.iter().any(|(_, device)| *device == link.device)
    };
    // Where denied clients go back to their old broker, others get in there without a denial.
    let is_seen_accepted = |link: &&Link| {
        brokers.devices[link.device].change == Change::Nothing
            && link.next.is_some()
            && !is_seen_denied(link)
    };
    let has_only_seen_denials = closed.iter().take(FIRST_CLIENTS).any(is_seen_denied)
        && !closed.iter().take(closes_max()).any(is_seen_accepted);
    if has_only_seen_denials && closed.len() > closes_max() {
        return Err(format!("process {} has closed {} clients", process.number, closed.len()));
    }
    Ok(())
}

/// The first clients, and one more for each wait.
const fn closes_max() -> usize {
    FIRST_CLIENTS + (SPAN / PATIENCE) as usize
}

#[test]
fn no_brake_opens_while_it_has_only_seen_denials() {
    let seeds = Seeds::of("no_brake", SEEDS);
    let mut failed = seeds.play(|seed| Scenario::generate(seed).play());
    failed.retain(|_, result| result.is_err());
    for (seed, result) in &failed {
        println!("seed {seed}: {result:?} in {:?}", Scenario::generate(*seed));
    }
    seeds.assert_none_fails(&failed.into_keys().collect());
}

//! Test: a broker whose MQTT port opens before its API gets no client until the API answers.
//!
//! That is the outcome behind a plain proxy with the same HTTP check. Such a proxy never uses a
//! broker whose API stays dead, so there the tier is only held to its own limit of a minute.

use super::devices::Device;
use super::logins::{Conduct, NOT_AUTHORIZED, Refusal};
use super::seeds::Seeds;
use super::threads::{Ms, now_ms, sleep_ms};
use super::world::{Setup, World};
use fastrand::Rng;
use std::sync::atomic::Ordering::Relaxed;
use tidegate_tier::health::snapshot::EndpointState;

const SEEDS: u64 = 40;

/// The longest time for which a broker counts as starting.
const START_MAX: Ms = 60_000;

/// A probe's interval, a second probe for `rise`, and a device's pause between two attempts.
const RETURN_MAX: Ms = 2200 + 550 + 1500 + 500;

/// What becomes of the API of the affected brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Api {
    /// The brokers restart, and their API opens this long after their MQTT port.
    OpensLate(Ms),
    /// The brokers restart and serve clients, but their API never opens again.
    StaysDead,
    /// The API closes, and the brokers go on serving.
    DiesAlone,
}

#[derive(Clone, Debug)]
struct Scenario {
    setup: Setup,
    /// So many of the first brokers are affected.
    affected: usize,
    api: Api,
    /// How long the MQTT port is closed in a restart.
    outage: Ms,
    /// The whole host restarts, so connects time out in the outage.
    is_host_away: bool,
    /// How a starting broker turns valid logins away.
    refusal: Refusal,
    devices: u32,
}

impl Scenario {
    fn generate(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let brokers = [1, 1, 2, 3, 5][rng.usize(..5)];
        let affinity = ["", "", "affinity = 'client-id'\naffinity_strict = true"][rng.usize(..3)];
        Self {
            setup: Setup {
                pool_settings: format!("health.probe = 'http'\n{affinity}"),
                backups: usize::from(brokers > 1 && rng.u8(..4) == 0),
                ..Setup::new(seed, rng.usize(1..=3), brokers)
            },
            affected: if rng.bool() { brokers } else { rng.usize(1..=brokers) },
            api: match rng.u8(..8) {
                0 => Api::StaysDead,
                1 => Api::DiesAlone,
                2 => Api::OpensLate(rng.u32(10_000..START_MAX)),
                _ => Api::OpensLate(rng.u32(500..10_000)),
            },
            outage: rng.u32(7000..20_000),
            is_host_away: rng.u8(..4) == 0,
            refusal: [Refusal::Connack(NOT_AUTHORIZED), Refusal::CloseUnread][rng.usize(..2)],
            devices: rng.u32(5..60),
        }
    }

    /// Returns what was worse than promised.
    fn play(self) -> Result<(), String> {
        self.setup.clone().run(async move |world| {
            world.populate((0..self.devices).map(|id| (Device::with_will(id), None)), 1).await;
            sleep_ms(fastrand::u32(..3000)).await;
            world.brokers.lock().closed_apis = (0..self.affected).collect();
            match self.api {
                Api::OpensLate(after) => {
                    self.restart(&world).await;
                    self.check_start(&world, after).await?;
                    all_get_in(&world, RETURN_MAX).await
                }
                Api::StaysDead => {
                    self.restart(&world).await;
                    let has_others = self.affected < self.setup.brokers;
                    all_get_in(&world, if has_others { 0 } else { START_MAX } + RETURN_MAX).await
                }
                Api::DiesAlone => {
                    sleep_ms(self.outage).await;
                    world.arrive(Device::plain(self.devices), None);
                    all_get_in(&world, 200).await
                }
            }
        })
    }

    /// Returns when the MQTT ports open again.
    async fn restart(&self, world: &World) {
        world.kill_brokers(0..self.affected);
        if self.is_host_away {
            let mut brokers = world.brokers.lock();
            brokers.unreachable = std::mem::take(&mut brokers.down);
        }
        sleep_ms(self.outage).await;
        world.brokers.lock().unreachable.clear();
        world.revive_brokers();
    }

    /// Lets the brokers refuse all logins for `span`, and then opens their API.
    async fn check_start(&self, world: &World, span: Ms) -> Result<(), String> {
        let during = now_ms()..now_ms() + span;
        let mut conduct = Conduct { during: during.clone(), ..Conduct::default() };
        match self.refusal {
            Refusal::CloseUnread => conduct.limit = Some((0, self.refusal)),
            refusal => conduct.refuses_devices = Some((100, refusal)),
        }
        for broker in 0..self.affected {
            world.brokers.lock().desks.entry(broker).or_default().conduct = conduct.clone();
        }
        sleep_ms(span).await;
        let mut brokers = world.brokers.lock();
        brokers.closed_apis.clear();
        let desks = brokers.desks.range(..self.affected);
        let arrivals = desks.flat_map(|(_, desk)| &desk.arrivals);
        let early = arrivals.filter(|at| during.contains(at)).count();
        if early > 0 {
            return Err(format!("{early} CONNECTs reach a starting broker"));
        }
        drop(brokers);
        for process in world.running(None) {
            let snapshot = process.pool().snapshot();
            let view = &snapshot.borrow().endpoints[0];
            let has_been_probed = span > 2200;
            if view.state != EndpointState::Down || has_been_probed && !view.why.contains("start") {
                return Err(format!("a starting broker is {:?}: {}", view.state, view.why));
            }
        }
        Ok(())
    }
}

async fn all_get_in(world: &World, limit: Ms) -> Result<(), String> {
    if world.wait_until(limit, || world.away.load(Relaxed) == 0).await {
        Ok(())
    } else {
        Err(format!("{} devices are out after {limit} ms", world.away.load(Relaxed)))
    }
}

#[test]
fn no_start_of_a_broker_turns_clients_away() {
    let seeds = Seeds::of("no_start", SEEDS);
    let mut failed = seeds.play(|seed| Scenario::generate(seed).play());
    failed.retain(|_, result| result.is_err());
    for (seed, result) in &failed {
        println!("seed {seed}: {result:?} in {:?}", Scenario::generate(*seed));
    }
    seeds.assert_no_new_failure(&failed.into_keys().collect());
}

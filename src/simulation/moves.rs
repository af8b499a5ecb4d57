//! Test: a job that no operator has started moves the devices that the other brokers accept,
//! whatever the rest of the fleet does.

use super::brokers::endpoint;
use super::devices::{Change, Device};
use super::incidents::{EVACUATION_WAIT, Incident};
use super::logins::Conduct;
use super::seeds::Seeds;
use super::threads::{Ms, now_ms, sleep_ms};
use super::world::{Setup, World};
use fastrand::Rng;
use tidegate_tier::endpoint::Target;
use tidegate_tier::event::PoolEvent;

const SEEDS: u64 = 30;

const DEVICES: u32 = 300;

/// The fleet is in by then.
const BEGIN: Ms = 10_000;

const SETTINGS: &str =
    "health.probe = 'http'\nempty_evacuating_after = '5s'\nempty_vanished_after = '5s'";

/// What happens to the first of three brokers.
#[derive(Clone, Copy, Debug)]
enum Cause {
    Evacuation,
    LeavesDns,
    HostDies,
}

#[derive(Clone, Debug)]
struct Scenario {
    setup: Setup,
    cause: Cause,
    /// The passwords of so many of the oldest devices have expired, and of this percentage of the
    /// others.
    expired_first: u32,
    expired_percent: u8,
    changing_id_percent: u8,
    /// The time of a login during the move.
    login: Ms,
}

impl Scenario {
    fn generate(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        Self {
            setup: Setup {
                pool_settings: SETTINGS.to_owned(),
                ..Setup::new(seed, rng.usize(1..=3), 3)
            },
            cause: [Cause::Evacuation, Cause::LeavesDns, Cause::HostDies][rng.usize(..3)],
            expired_first: [0, 3, 30][rng.usize(..3)],
            expired_percent: [0, 2, 10, 30][rng.usize(..4)],
            changing_id_percent: [0, 30, 90][rng.usize(..3)],
            login: [0, 0, 1500][rng.usize(..3)],
        }
    }

    fn device(&self, id: u32) -> Device {
        let expires = id < self.expired_first || fastrand::u8(..100) < self.expired_percent;
        let changes_id = !expires && fastrand::u8(..100) < self.changing_id_percent;
        Device {
            expires_at: if expires { BEGIN } else { Ms::MAX },
            change: if changes_id { Change::ClientId } else { Change::Nothing },
            absence: Some((500, 1500)),
            ..Device::with_will(id)
        }
    }

    /// Returns how many devices are still on the broker when EMQX would close them.
    fn play(self) -> usize {
        self.setup.clone().closing_on_down().run(async move |world| {
            let fleet: Vec<_> = (0..DEVICES).map(|id| (self.device(id), None)).collect();
            world.populate(fleet, 1).await;
            sleep_ms(BEGIN - now_ms()).await;
            self.begin(&world).await;
            sleep_ms(EVACUATION_WAIT).await;
            let brokers = world.brokers.lock();
            brokers.open_links().filter(|link| link.broker == 0 && link.close.is_none()).count()
        })
    }

    async fn begin(&self, world: &World) {
        for broker in 1..3 {
            world.brokers.lock().desks.entry(broker).or_default().conduct =
                Conduct { during: BEGIN..Ms::MAX, login: self.login, ..Conduct::default() };
        }
        match self.cause {
            Cause::Evacuation => {
                world.brokers.lock().incident =
                    Incident::Evacuation { node: 0, at: BEGIN, leaves_dns_at: None };
            }
            Cause::LeavesDns => {
                for process in world.running(None) {
                    let targets = (1..3).map(endpoint).map(Target::plain).collect();
                    process.pool().events().send(PoolEvent::Resolved(targets)).await.unwrap();
                }
            }
            Cause::HostDies => {
                let mut brokers = world.brokers.lock();
                brokers.down.insert(0);
                brokers.silent_hosts.insert(0, BEGIN);
            }
        }
    }
}

#[test]
fn no_fleet_is_left_behind_by_an_automatic_move() {
    let seeds = Seeds::of("no_fleet", SEEDS);
    let mut left = seeds.play(|seed| Scenario::generate(seed).play());
    left.retain(|_, count| *count > 0);
    for (seed, count) in &left {
        println!("seed {seed}: {count} devices are left in {:?}", Scenario::generate(*seed));
    }
    seeds.assert_none_fails(&left.into_keys().collect());
}

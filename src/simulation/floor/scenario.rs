//! What a seed stands for: a tier, a fault of its brokers, a fleet that comes during the fault, and
//! newcomers after it.

use crate::simulation::brokers::LinkEnd;
use crate::simulation::devices::{Change, Device};
use crate::simulation::logins::{Conduct, NOT_AUTHORIZED, Refusal};
use crate::simulation::threads::Ms;
use crate::simulation::world::Setup;
use fastrand::Rng;
use std::ops::Range;

/// The fault begins this long after the old devices are in.
pub(super) const BEFORE: Ms = 1000;

/// The pause of a device between two attempts.
pub(super) const BACK_OFF: Range<Ms> = 1000..4000;

#[derive(Clone, Copy, Debug)]
pub(super) enum Fleet {
    /// This many devices connect, with this time between them.
    Quiet(u32, Ms),
    /// Devices a second, for as long as the fault lasts.
    Steady(u32),
    /// This many devices connect at once, this long after the fault has begun.
    Burst(u32, Ms),
}

#[derive(Clone, Debug)]
pub(super) struct Scenario {
    pub(super) setup: Setup,
    /// Devices for each broker that are connected before.
    pub(super) old: u32,
    /// How many brokers have the conduct.
    pub(super) faulty: usize,
    /// How the faulty brokers behave. The times count from the end of the old devices' arrival.
    pub(super) conduct: Conduct,
    pub(super) fleet: Fleet,
    pub(super) patience: Option<Ms>,
    /// Devices that come when the fault is long over. They show a rule that outlasts its cause.
    pub(super) newcomers: u32,
    /// With this percentage of the fleet's arrivals, unless they are a burst, a connected device
    /// leaves for good.
    pub(super) turnover: u8,
    pub(super) habits: Habits,
}

/// Percentages of the new devices.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Habits {
    pub(super) with_will: u8,
    pub(super) changing_id: u8,
    /// The percentage of devices that send a DISCONNECT when they give up.
    pub(super) disconnecting: u8,
    /// No broker accepts their password. Newcomers have good ones.
    pub(super) expired: u8,
}

fn refusal(rng: &mut Rng) -> Refusal {
    let code = Refusal::Connack;
    [code(0x88), code(0x89), code(0x97), code(0x9c), code(0x9f), Refusal::Close][rng.usize(..6)]
}

/// The kinds of fault, of which a broker has up to three.
const KINDS: u64 = 10;

fn add_fault(conduct: &mut Conduct, kind: u64, old: u32, rng: &mut Rng) {
    match kind {
        0 => conduct.hangs = true,
        1 => (conduct.hangs, conduct.during.end) = (true, BEFORE + rng.u32(500..8000)),
        2 => {
            let how = if rng.bool() { Refusal::CloseUnread } else { refusal(rng) };
            conduct.limit = Some((old as usize + rng.usize(..10), how));
        }
        3 => conduct.refuses_devices = Some((rng.u8(10..70), refusal(rng))),
        4 => conduct.refuses_devices = Some((100, refusal(rng))),
        5 => conduct.refuses_by_chance = Some((rng.u8(10..70), refusal(rng))),
        6 => conduct.ignores = rng.u8(10..80),
        7 => conduct.login = [400, 1200, 4000, 9000][rng.usize(..4)],
        8 => conduct.queue = Some((rng.u32(50..600), [0, 5, 30][rng.usize(..3)])),
        _ => (conduct.queue, conduct.refuses_after) = (Some((rng.u32(50..600), 0)), Some(5000)),
    }
}

impl Scenario {
    pub(super) fn generate(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let (instances, brokers) = (rng.usize(1..=3), rng.usize(2..=5));
        let old = rng.u32(..12);
        let during = BEFORE..BEFORE + rng.u32(15_000..50_000);
        let mut conduct = Conduct { during, drops_abandoned: rng.bool(), ..Conduct::default() };
        add_fault(&mut conduct, seed % KINDS, old, rng);
        for _ in 0..[0, 0, 1, 2][rng.usize(..4)] {
            add_fault(&mut conduct, rng.u64(..KINDS), old, rng);
        }
        let mut scenario = Self {
            setup: Setup {
                broker_latency: [1, 5, 40][rng.usize(..3)],
                back_off: BACK_OFF,
                ..Setup::new(seed, instances, brokers)
            },
            old,
            faulty: if rng.bool() { brokers } else { rng.usize(1..brokers) },
            conduct,
            fleet: match seed / KINDS % 3 {
                0 => Fleet::Steady(rng.u32(2..=10)),
                1 => Fleet::Burst(rng.u32(40..300), rng.u32(..12_000)),
                _ => Fleet::Quiet(rng.u32(1..=8), rng.u32(1000..8000)),
            },
            patience: [None, Some(3000), Some(5000), Some(10_000), Some(30_000)][rng.usize(..5)],
            newcomers: rng.u32(30..150),
            turnover: [0, 0, 30][rng.usize(..3)],
            habits: Habits {
                with_will: [0, 50, 100][rng.usize(..3)],
                changing_id: [0, 0, 30, 100][rng.usize(..4)],
                disconnecting: [0, 0, 30, 100][rng.usize(..4)],
                expired: [0, 0, 2, 20][rng.usize(..4)],
            },
        };
        if let Some((_, refusal)) = &mut scenario.conduct.refuses_devices
            && rng.u8(..4) == 0
        {
            *refusal = Refusal::Connack(NOT_AUTHORIZED);
        }
        scenario
    }

    /// A device of the fleet. It is the same in each play.
    pub(super) fn device(&self, id: u32) -> Device {
        let Habits { with_will, changing_id, disconnecting, expired } = self.habits;
        let mut rng = Rng::with_seed(self.setup.seed << 16 | u64::from(id));
        Device {
            will: Device::with_will(id).will.filter(|_| rng.u8(..100) < with_will),
            change: if rng.u8(..100) < changing_id { Change::ClientId } else { Change::Nothing },
            gives_up: if rng.u8(..100) < disconnecting { LinkEnd::InOrder } else { LinkEnd::Cut },
            expires_at: if rng.u8(..100) < expired { 0 } else { Ms::MAX },
            patience: self.patience,
            ..Device::plain(id)
        }
    }

    /// One instance, three brokers, and devices that give up after 3 s.
    pub(super) fn example(faulty: usize, mut conduct: Conduct, fleet: Fleet) -> Self {
        conduct.during = BEFORE..45_000;
        Self {
            setup: Setup { back_off: BACK_OFF, ..Setup::new(0, 1, 3) },
            old: 2,
            faulty,
            conduct,
            fleet,
            patience: Some(3000),
            newcomers: 0,
            turnover: 0,
            habits: Habits::default(),
        }
    }

    /// Rare states, in which the gate's few seeds would leave a rule unseen.
    pub(super) fn examples() -> [Self; 6] {
        let none = Conduct::default;
        let quota = Conduct { refuses_devices: Some((66, Refusal::Connack(0x97))), ..none() };
        [
            Self::example(3, Conduct { ignores: 70, ..none() }, Fleet::Quiet(8, 4000)),
            Self::example(1, Conduct { login: 1200, ..none() }, Fleet::Steady(6)),
            Self::example(3, Conduct { queue: Some((600, 5)), ..none() }, Fleet::Burst(80, 0)),
            Self::example(3, Conduct { login: 9000, ..none() }, Fleet::Burst(40, 0)),
            Self::example(3, quota.clone(), Fleet::Steady(3)),
            Self {
                setup: Setup { back_off: BACK_OFF, ..Setup::new(0, 3, 5) },
                ..Self::example(4, quota, Fleet::Steady(10))
            },
        ]
    }

    /// When the new devices come, in order.
    pub(super) fn arrivals(&self) -> Vec<Ms> {
        match self.fleet {
            Fleet::Quiet(count, gap) => (0..count).map(|index| BEFORE + index * gap).collect(),
            Fleet::Steady(rate) => {
                self.conduct.during.clone().step_by((1000 / rate) as usize).collect()
            }
            Fleet::Burst(count, after) => {
                (0..count).map(|index| BEFORE + after + index / 4).collect()
            }
        }
    }
}

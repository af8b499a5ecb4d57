//! Generated arrivals, as data: a scenario can be printed, and made smaller while it still fails.

use crate::network::Network;
use fastrand::Rng;
use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

/// Members that are silent for longer are taken for dead (docs/contributors/design.md, "When an
/// instance dies").
const STALL_MAX_MS: u32 = 300;

#[derive(Clone, Debug)]
pub(super) struct Scenario {
    pub(super) seed: u64,
    pub(super) instances: usize,
    /// One for each broker.
    pub(super) weights: Vec<u16>,
    /// The longest usual delay of a datagram. The shortest is half of it.
    pub(super) delay: Duration,
    pub(super) loss_percent: u8,
    pub(super) paths: Paths,
    /// Clients that are connected at the start, evenly over the instances.
    pub(super) connected: u32,
    pub(super) start: Start,
    pub(super) steps: Vec<Step>,
}

/// How the instances reach each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
pub(super) enum Paths {
    Equal,
    /// The last instance is so much farther away.
    OneDistant(Duration),
    /// The first instance and the last have no path between them.
    OneBroken,
    /// The last instance reaches only the first.
    OneApart,
    /// Each instance reaches only its neighbours.
    Chain,
}

impl Paths {
    pub(super) fn cuts(self, instances: usize) -> BTreeSet<(usize, usize)> {
        let last = instances - 1;
        let pairs = (0..instances).flat_map(|high| (0..high).map(move |low| (low, high)));
        let cut = pairs.filter(|&(low, high)| match self {
            Self::Equal | Self::OneDistant(_) => false,
            Self::OneBroken => instances > 2 && low == 0 && high == last,
            Self::OneApart => low > 0 && high == last,
            Self::Chain => high > low + 1,
        });
        cut.flat_map(|(low, high)| [(low, high), (high, low)]).collect()
    }
}

/// What the first broker did while those clients connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    Served,
    /// The broker has been empty and ready for some seconds.
    WasDrained,
    /// The first step follows the probe that finds it up again.
    WasDown,
}

#[derive(Clone, Debug)]
pub(super) enum Step {
    /// Clients arrive evenly over a time, each at a random one of these instances.
    Lot {
        clients: u32,
        at: Instances,
        over: Duration,
    },
    Pause(Duration),
    /// Random clients leave for good.
    Depart {
        percent: u32,
        from: Group,
    },
    /// Random clients reconnect, each once: one after the other leaves, and is back at once at a
    /// random one of these instances.
    Turnover {
        percent: u32,
        back_at: Instances,
        apart: Duration,
    },
    /// `tidegate level`. The clients that it closes return together after a second.
    Level {
        back_at: Instances,
    },
    /// An instance sends and receives nothing, and still serves clients.
    Stall {
        instance: usize,
        lasts: Duration,
    },
}

/// Consecutive instances. Their numbers wrap, so that a scenario stays valid with fewer instances.
#[derive(Clone, Copy, Debug)]
pub(super) struct Instances {
    pub(super) first: usize,
    pub(super) count: usize,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Group {
    All,
    Instance(usize),
    Broker(usize),
}

impl Scenario {
    pub(super) fn generate(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed ^ 0x666c_6f6f);
        let instances = match rng.u8(..20) {
            0..12 => rng.usize(1..=5),
            12..18 => rng.usize(6..=15),
            _ => rng.usize(16..=50),
        };
        let weight_max = if rng.u8(..4) == 0 { 5 } else { 1 };
        let brokers = log_uniform(rng, 2..=12);
        let delay_us = if rng.u8(..3) == 0 { 2000..=150_000 } else { 100..=2000 };
        let mut scenario = Self {
            seed,
            instances,
            weights: (0..brokers).map(|_| rng.u16(1..=weight_max)).collect(),
            delay: Duration::from_micros(log_uniform(rng, delay_us).into()),
            loss_percent: if rng.u8(..5) == 0 { rng.u8(1..=10) } else { 0 },
            paths: Paths::Equal,
            connected: if rng.u8(..8) == 0 { 0 } else { log_uniform(rng, 30..=10_000) },
            start: [Start::Served, Start::WasDrained, Start::WasDown][rng.usize(..3)],
            steps: (0..rng.u8(1..=8)).flat_map(|_| steps(rng, instances)).collect(),
        };
        if rng.u8(..3) == 0 {
            let back_at = Instances {
                first: 0,
                count: [rng.usize(1..=instances), instances][rng.usize(..2)],
            };
            let percent = [rng.u32(1..=100), 100][rng.usize(..2)];
            let turnover = Step::Turnover { percent, back_at, apart: millis(rng, 1..=30) };
            let before = rng.usize(..=scenario.steps.len() / 2) * 2;
            scenario.steps.insert([0, before][rng.usize(..2)], turnover);
        }
        scenario
    }

    /// Generates a scenario on a network with a flaw. In half of the seeds, a long trickle comes
    /// first, and then a lot at the other instances.
    pub(super) fn generate_with_flaw(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed ^ 0x666c_6177);
        let instances = rng.usize(3..=6);
        let distant = Paths::OneDistant(millis(rng, 10..=150));
        let paths =
            [distant, distant, Paths::OneBroken, Paths::OneApart, Paths::Chain][rng.usize(..5)];
        let mut scenario = Self { instances, paths, ..Self::generate(seed) };
        if rng.bool() {
            let gap = log_uniform(rng, 30..=600);
            scenario.connected = gap * u32::try_from(scenario.weights.len() - 1).expect("few");
            let at = Instances { first: rng.usize(..instances), count: rng.usize(1..=2) };
            let others = Instances { first: at.first + at.count, count: instances - at.count };
            let first = [
                Step::Lot {
                    clients: rng.u32(gap / 2..=gap * 3 / 2),
                    at,
                    over: millis(rng, 3000..=60_000),
                },
                Step::Pause(millis(rng, 20..=10_000)),
                Step::Lot { clients: rng.u32(1..=gap), at: others, over: millis(rng, 1..=10_000) },
                Step::Pause(millis(rng, 20..=10_000)),
            ];
            scenario.steps.splice(..0, first);
        }
        scenario
    }

    pub(super) fn network(&self) -> Network {
        let delay_us = u64::try_from(self.delay.as_micros()).expect("less than a second");
        Network {
            delay_us: delay_us / 2..delay_us + 1,
            loss: f64::from(self.loss_percent) / 100.0,
            distant: match self.paths {
                Paths::OneDistant(more) => Some((self.instances - 1, more)),
                _ => None,
            },
            cuts: self.paths.cuts(self.instances),
            ..Network::local()
        }
    }

    /// The smallest scenario that is found by simplifying one thing at a time, and for which
    /// `fails` holds.
    pub(super) fn shrink(mut self, fails: impl Fn(&Self) -> bool) -> Self {
        while let Some(simpler) = self.simpler().into_iter().find(&fails) {
            self = simpler;
        }
        self
    }

    fn simpler(&self) -> Vec<Self> {
        let mut all = Vec::new();
        let mut add = |applies: bool, change: &dyn Fn(&mut Self)| {
            if applies {
                let mut simpler = self.clone();
                change(&mut simpler);
                all.push(simpler);
            }
        };
        for index in (0..self.steps.len()).rev() {
            add(true, &|it| {
                it.steps.remove(index);
            });
        }
        add(self.instances > 3, &|it| it.instances /= 2);
        add(self.instances > 1, &|it| it.instances -= 1);
        add(self.weights.len() > 2, &|it| it.weights.truncate(it.weights.len() - 1));
        add(self.weights.iter().any(|weight| *weight > 1), &|it| it.weights.fill(1));
        add(self.paths != Paths::Equal, &|it| it.paths = Paths::Equal);
        add(self.loss_percent > 0, &|it| it.loss_percent = 0);
        add(self.delay > Duration::from_millis(1), &|it| it.delay /= 2);
        add(self.start != Start::Served, &|it| it.start = Start::Served);
        add(self.connected > 0, &|it| it.connected /= 2);
        for (index, step) in self.steps.iter().enumerate() {
            if let Step::Lot { clients, at, over } = *step {
                let fewer = Step::Lot { clients: clients / 2, at, over };
                add(clients > 1, &|it| it.steps[index] = fewer.clone());
                let at_once = Step::Lot { clients, at, over: Duration::ZERO };
                add(!over.is_zero(), &|it| it.steps[index] = at_once.clone());
            }
        }
        all
    }
}

/// Something that happens, and the pause after it.
fn steps(rng: &mut Rng, instances: usize) -> [Step; 2] {
    let count = [1, 1, rng.usize(1..=instances), instances][rng.usize(..4)];
    let at = Instances { first: rng.usize(..instances), count };
    let step = match rng.u8(..20) {
        0..14 => {
            let over = if rng.bool() { Duration::ZERO } else { millis(rng, 1..=3000) };
            Step::Lot { clients: log_uniform(rng, 1..=5000), at, over }
        }
        14..17 => {
            let groups = [Group::All, Group::Instance(at.first), Group::Broker(rng.usize(..12))];
            Step::Depart { percent: rng.u32(1..=100), from: groups[rng.usize(..3)] }
        }
        17..19 => Step::Level { back_at: at },
        _ => Step::Stall { instance: at.first, lasts: millis(rng, 5..=STALL_MAX_MS) },
    };
    let pause = if rng.u8(..4) == 0 { Duration::ZERO } else { millis(rng, 1..=10_000) };
    [step, Step::Pause(pause)]
}

/// Every order of magnitude is equally likely.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "within the range")]
fn log_uniform(rng: &mut Rng, range: RangeInclusive<u32>) -> u32 {
    let (least, most) = (f64::from(*range.start()), f64::from(*range.end()));
    (least * (most / least).powf(rng.f64())).round() as u32
}

fn millis(rng: &mut Rng, range: RangeInclusive<u32>) -> Duration {
    Duration::from_millis(log_uniform(rng, range).into())
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, instances, weights, delay, loss_percent, paths, connected, start, steps } =
            self;
        writeln!(f, "seed {seed}: {instances} instances, brokers with weights {weights:?}")?;
        writeln!(f, "  delay {delay:?}, loss {loss_percent} %, paths {paths:?}")?;
        writeln!(f, "  {connected} clients are connected; the first broker: {start:?}")?;
        let named = |at: &Instances| -> Vec<_> {
            (0..at.count.min(*instances)).map(|nth| (at.first + nth) % instances).collect()
        };
        for step in steps {
            match step {
                Step::Lot { clients, at, over } => {
                    writeln!(f, "  {clients} clients arrive at {:?} within {over:?}", named(at))
                }
                Step::Pause(span) => writeln!(f, "  pause of {span:?}"),
                Step::Depart { percent, from } => writeln!(f, "  {percent} % of {from:?} leave"),
                Step::Turnover { percent, back_at, apart } => {
                    writeln!(f, "  {percent} % reconnect at {:?}, {apart:?} apart", named(back_at))
                }
                Step::Level { back_at } => writeln!(f, "  level, back at {:?}", named(back_at)),
                Step::Stall { instance, lasts } => {
                    writeln!(f, "  instance {} stalls for {lasts:?}", instance % instances)
                }
            }?;
        }
        Ok(())
    }
}

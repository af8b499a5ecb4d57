//! Test: whatever brokers do with logins, clients are no worse off behind the tier than behind plain proxies.
//!
//! Each seed is one fleet and one [`Conduct`], of some brokers or of all. It is played behind both, and sampled during the fault and after
//! it. Single plays differ by chance, so the reference is the range of several, and the tier is only worse if it is so in each of three.

use super::brokers::broker_at;
use super::devices::Device;
use super::generated::{play_all, seeds};
use super::logins::{Conduct, LoginCounts, Refusal, is_over_quota};
use super::threads::{Ms, now_ms, sleep_ms};
use super::world::{Setup, World};
use fastrand::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use strum::{EnumIter, IntoEnumIterator as _};
use tidegate_tier::health::snapshot::EndpointState;

const SEEDS: u64 = 30;
const PLAIN_PLAYS: u64 = 4;
const TIER_PLAYS: u64 = 3;
const SAMPLE_INTERVAL: Ms = 250;

/// The fault begins this long after the old devices are in, and the play ends this long after the fault.
const BEFORE: Ms = 1000;
const AFTER: Ms = 15_000;

/// A silent broker gets a client after so many rounds over the brokers at most. If it is healthy, that ends the silence.
const ROUNDS_TO_CLEAR: f64 = 8.0;

/// The pause of a device between two attempts.
const BACK_OFF: Range<Ms> = 1000..4000;

#[derive(Clone, Copy, Debug)]
enum Fleet {
    /// So many devices, with this time between them.
    Quiet(u32, Ms),
    /// Devices a second, for as long as the fault lasts.
    Steady(u32),
    /// So many devices at once, this long after the fault has begun.
    Burst(u32, Ms),
}

#[derive(Clone, Debug)]
struct Scenario {
    setup: Setup,
    /// Devices for each broker that are connected before.
    old: u32,
    /// So many brokers have the conduct.
    faulty: usize,
    /// Its times count from the end of the old devices' arrival.
    conduct: Conduct,
    fleet: Fleet,
    patience: Option<Ms>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, EnumIter)]
enum Rule {
    Retry,
    RetryBudget,
    Ejection,
    Silence,
    Slowness,
    /// A client's close is passed on.
    Departure,
    LoginProblem,
}

/// A rule has acted where the brokers were as it assumes, or where they were not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Guess {
    Right(Rule),
    Wrong(Rule),
}

impl Guess {
    const fn of(rule: Rule, is_right: bool) -> Self {
        if is_right { Self::Right(rule) } else { Self::Wrong(rule) }
    }

    const fn rule(self) -> Rule {
        let (Self::Right(rule) | Self::Wrong(rule)) = self;
        rule
    }
}

/// The rows of docs/why.md that a seed has needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Exception {
    TwoLogins,
    LoneDeviceLosesAttempt,
    LessLevelAfterSilence,
    LessLevelAfterSlowness,
}

#[derive(Clone, Debug, Default)]
struct Outcome {
    /// The sum of the seconds for which devices were not connected.
    waited_s: f64,
    /// Devices that are not connected at the end.
    out: f64,
    /// The greatest difference between the connections of brokers that should be level.
    spread: f64,
    /// The same at the end of the play.
    last_spread: f64,
    /// Devices that got in while a broker was spared that hung or was slow.
    diverted: f64,
    connected: usize,
    has_seen_silence: bool,
    devices: u32,
    attempts: u32,
    logins: LoginCounts,
    guesses: BTreeSet<Guess>,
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
    fn generate(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let (instances, brokers) = (rng.usize(1..=3), rng.usize(2..=5));
        let old = rng.u32(..12);
        let during = BEFORE..BEFORE + rng.u32(15_000..50_000);
        let mut conduct = Conduct { during, drops_abandoned: rng.bool(), ..Conduct::default() };
        add_fault(&mut conduct, seed % KINDS, old, rng);
        for _ in 0..[0, 0, 1, 2][rng.usize(..4)] {
            add_fault(&mut conduct, rng.u64(..KINDS), old, rng);
        }
        Self {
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
        }
    }

    /// One instance, three brokers, and devices that give up after 3 s.
    fn example(faulty: usize, mut conduct: Conduct, fleet: Fleet) -> Self {
        conduct.during = BEFORE..45_000;
        Self {
            setup: Setup { back_off: BACK_OFF, ..Setup::new(0, 1, 3) },
            old: 2,
            faulty,
            conduct,
            fleet,
            patience: Some(3000),
        }
    }

    /// Rare states, in which the gate's few seeds would leave a rule unseen.
    fn examples() -> [Self; 4] {
        let none = Conduct::default;
        [
            Self::example(3, Conduct { ignores: 70, ..none() }, Fleet::Quiet(8, 4000)),
            Self::example(1, Conduct { login: 1200, ..none() }, Fleet::Steady(6)),
            Self::example(3, Conduct { queue: Some((600, 5)), ..none() }, Fleet::Burst(80, 0)),
            Self::example(3, Conduct { login: 9000, ..none() }, Fleet::Burst(40, 0)),
        ]
    }

    /// When the new devices come, in order.
    fn arrivals(&self) -> Vec<Ms> {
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

    /// `stream` chooses all that is left to chance.
    fn play(&self, is_plain: bool, stream: u64) -> Outcome {
        let seed = self.setup.seed.wrapping_add(stream << 48);
        let scenario = self.clone();
        Setup { seed, is_plain, ..self.setup.clone() }.run(async move |world| {
            let old = scenario.old * u32::try_from(world.setup.brokers).unwrap();
            world.populate((0..old).map(|id| (Device::plain(id), None)), 1).await;
            let start = now_ms();
            let during = start + BEFORE..start + scenario.conduct.during.end;
            // Each balancer has its own order among equal brokers.
            let first = fastrand::usize(..world.setup.brokers);
            for broker in (first..first + scenario.faulty).map(|one| one % world.setup.brokers) {
                world.brokers.lock().desks.entry(broker).or_default().conduct =
                    Conduct { during: during.clone(), ..scenario.conduct.clone() };
            }
            let arrivals = scenario.arrivals();
            let devices = u32::try_from(arrivals.len()).unwrap();
            let end = during.end.max(start + arrivals.last().unwrap()) + AFTER;
            let (arriving, patience) = (Arc::clone(&world), scenario.patience);
            world.outside.spawn(async move {
                for (id, at) in (old..).zip(arrivals) {
                    sleep_ms((start + at).saturating_sub(now_ms())).await;
                    arriving.arrive(Device { patience, ..Device::plain(id) }, None);
                }
            });
            let mut outcome = Outcome { devices, ..Outcome::default() };
            while now_ms() < end {
                sleep_ms(SAMPLE_INTERVAL).await;
                scenario.sample(&world, first, &mut outcome);
            }
            outcome.attempts = world.attempts.load(Relaxed);
            outcome.logins = world.brokers.lock().logins;
            outcome
        })
    }

    /// `first` is the first of the faulty brokers.
    fn sample(&self, world: &World, first: usize, outcome: &mut Outcome) {
        outcome.out = world.away.load(Relaxed) as f64;
        outcome.waited_s += outcome.out * f64::from(SAMPLE_INTERVAL) / 1000.0;
        let mut brokers = world.brokers.lock();
        let counts: Vec<_> = (0..self.setup.brokers).map(|one| brokers.connections(one)).collect();
        // Plain proxies keep brokers that refuse level with the others only by keeping their clients out.
        let from_first = [&counts[first..], &counts[..first]].concat();
        let (faulty, healthy) = from_first.split_at(if self.refuses() { self.faulty } else { 0 });
        outcome.last_spread = 0.0;
        for group in [faulty, healthy] {
            let spread =
                group.iter().max().zip(group.iter().min()).map_or(0, |(max, min)| max - min);
            outcome.last_spread = outcome.last_spread.max(spread as f64);
        }
        outcome.spread = outcome.spread.max(outcome.last_spread);
        let is_healthy = |broker: usize| {
            brokers.desks.entry(broker).or_default().conduct.is_healthy(counts[broker])
        };
        let healthy: Vec<_> = (0..counts.len()).map(is_healthy).collect();
        let is_during = brokers.desks[&first].conduct.during.contains(&now_ms());
        drop(brokers);
        let guesses = self.guesses(world, &healthy);
        let connected = counts.iter().sum::<usize>();
        let new = connected.saturating_sub(std::mem::replace(&mut outcome.connected, connected));
        if [Rule::Silence, Rule::Slowness].iter().any(|rule| guesses.contains(&Guess::Right(*rule)))
        {
            outcome.diverted += new as f64;
        }
        // That a guess outlasts its fault does not make it a wrong one, except for slowness, which has no other way to be wrong here.
        let counts = |guess: &Guess| is_during || *guess == Guess::Wrong(Rule::Slowness);
        outcome.has_seen_silence |= guesses.iter().any(|guess| guess.rule() == Rule::Silence);
        outcome.guesses.extend(guesses.into_iter().filter(counts));
    }

    /// The rules that act now. `healthy` is by broker.
    fn guesses(&self, world: &World, healthy: &[bool]) -> BTreeSet<Guess> {
        let mut guesses = BTreeSet::new();
        for process in world.running(None) {
            let pool = process.pool();
            for view in &pool.snapshot().borrow().endpoints {
                let rule = match view.state {
                    EndpointState::Ejected => Rule::Ejection,
                    EndpointState::Degraded => Rule::Slowness,
                    _ if view.is_silent => Rule::Silence,
                    _ => continue,
                };
                guesses.insert(Guess::of(rule, !healthy[broker_at(view.id())]));
            }
            if !pool.allows_retry() {
                guesses.insert(Guess::of(Rule::RetryBudget, !healthy.contains(&true)));
            }
            if pool.failing_logins().is_some() {
                guesses.insert(Guess::of(Rule::LoginProblem, self.conduct.queue.is_some()));
            }
        }
        guesses
    }

    const fn refuses(&self) -> bool {
        let Conduct { limit, refuses_devices, refuses_by_chance, .. } = &self.conduct;
        limit.is_some() || refuses_devices.is_some() || refuses_by_chance.is_some()
    }

    fn compare(&self) -> Comparison {
        let plain: Vec<_> = (0..PLAIN_PLAYS).map(|stream| self.play(true, stream)).collect();
        let mut plays = (0..TIER_PLAYS).map(|stream| self.judge(self.play(false, stream), &plain));
        let first = plays.next().unwrap();
        if first.faults.is_empty() {
            first
        } else {
            plays.find(|play| play.faults.is_empty()).unwrap_or(first)
        }
    }

    fn judge(&self, mut tier: Outcome, plain: &[Outcome]) -> Comparison {
        // The worst plain play, and what chance may add to it.
        let bound = |of: fn(&Outcome) -> f64| {
            let worst = plain.iter().map(of).fold(0.0, f64::max);
            let best = plain.iter().map(of).fold(worst, f64::min);
            worst + (worst - best).max(worst / 10.0)
        };
        let (mut faults, mut exceptions) = (Vec::new(), BTreeSet::new());
        let mut check =
            |what: &str, found: f64, bound: f64, excused: Option<(Exception, f64)>| match excused {
                _ if found <= bound => {}
                Some((exception, more)) if found <= bound + more => exceptions.extend([exception]),
                _ => faults.push(format!(
                    "{what}: {found:.1}, and {bound:.1} at most behind plain proxies"
                )),
            };
        let instances = self.setup.instances as f64;
        let one_try_s =
            f64::from(self.patience.unwrap_or(self.conduct.during.end) + BACK_OFF.end) / 1000.0;
        let is_lone = matches!(self.fleet, Fleet::Quiet(..)) && tier.has_seen_silence;
        let lost =
            |cost: f64| is_lone.then_some((Exception::LoneDeviceLosesAttempt, instances * cost));
        // A device may be seen waiting in one sample, however quick it is.
        let sampled_s = f64::from(tier.devices * SAMPLE_INTERVAL) / 1000.0;
        check(
            "seconds waited",
            tier.waited_s,
            bound(|one| one.waited_s) + sampled_s,
            lost(one_try_s),
        );
        check("devices that are out", tier.out, bound(|one| one.out), lost(1.0));
        let less_level = if tier.has_seen_silence {
            let until_cleared = ROUNDS_TO_CLEAR * self.setup.brokers as f64 * instances;
            (Exception::LessLevelAfterSilence, tier.diverted + until_cleared)
        } else {
            (Exception::LessLevelAfterSlowness, tier.diverted)
        };
        check("spread", tier.spread, bound(|one| one.spread) + instances, Some(less_level));
        // Behind a plain proxy, an attempt is one login.
        let attempts = f64::from(tier.attempts);
        let second = Some((Exception::TwoLogins, attempts.min(tier.logins.refused.into())));
        check("logins", tier.logins.read.into(), attempts, second);

        let has_retried = tier.logins.read > tier.attempts;
        let guesses = [
            has_retried.then(|| Guess::of(Rule::Retry, self.faulty < self.setup.brokers)),
            (tier.logins.dropped > 0).then_some(Guess::Right(Rule::Departure)),
            (tier.logins.accepted_late > 0).then_some(Guess::Wrong(Rule::Departure)),
        ];
        tier.guesses.extend(guesses.into_iter().flatten());
        let plain_waited_s = plain.iter().map(|one| one.waited_s).sum::<f64>() / plain.len() as f64;
        Comparison { faults, exceptions, tier, plain_waited_s }
    }
}

#[derive(Debug)]
struct Comparison {
    faults: Vec<String>,
    exceptions: BTreeSet<Exception>,
    tier: Outcome,
    plain_waited_s: f64,
}

#[test]
fn no_conduct_of_brokers_is_worse_than_behind_plain_proxies() {
    let seeds = seeds(SEEDS);
    let all = play_all(&seeds, |seed| Scenario::generate(seed).compare());
    let (mut guesses, mut exceptions) = (BTreeMap::<_, u32>::new(), BTreeMap::<_, u32>::new());
    let mut failed = Vec::new();
    for (seed, comparison) in &all {
        comparison.tier.guesses.iter().for_each(|guess| *guesses.entry(*guess).or_default() += 1);
        comparison.exceptions.iter().for_each(|one| *exceptions.entry(*one).or_default() += 1);
        if !comparison.faults.is_empty() {
            failed.push(seed);
            println!(
                "seed {seed}: {:?}\n  {:?}\n  {:?}",
                comparison.faults,
                Scenario::generate(*seed),
                comparison.tier
            );
        }
    }
    let sum = |of: fn(&Comparison) -> f64| all.values().map(of).sum::<f64>();
    println!(
        "seeds {seeds:?}: devices waited {:.0} s, and {:.0} s behind plain proxies; {:.0} logins for {:.0} attempts; spreads {:.0}",
        sum(|one| one.tier.waited_s),
        sum(|one| one.plain_waited_s),
        sum(|one| one.tier.logins.read.into()),
        sum(|one| one.tier.attempts.into()),
        sum(|one| one.tier.spread),
    );
    let excused = all.values().filter(|one| !one.exceptions.is_empty()).count();
    println!("{excused} need an exception: {exceptions:?}\nrules that acted: {guesses:?}");
    assert!(failed.is_empty(), "these seeds fail: {failed:?}; TIDEGATE_SIM_SEED replays one");
    if seeds == (0..SEEDS) {
        for example in Scenario::examples().map(|example| example.compare()) {
            assert_eq!(example.faults, [] as [String; 0]);
            guesses.extend(example.tier.guesses.iter().map(|guess| (*guess, 1)));
        }
        for guess in Rule::iter().flat_map(|rule| [Guess::Right(rule), Guess::Wrong(rule)]) {
            assert!(guesses.contains_key(&guess), "no play has seen {guess:?}");
        }
    }
}

/// Devices over a quota use up the budget, so a full broker is only kept out because the retries of its trials need none.
#[test]
fn good_clients_get_in_at_once_beside_a_full_broker_and_many_that_are_over_a_quota() {
    const PERCENT: u8 = 50;
    Setup::new(1, 1, 3).run(async |world| {
        let quota = Conduct {
            during: 0..Ms::MAX,
            refuses_devices: Some((PERCENT, Refusal::Connack(0x97))),
            ..Conduct::default()
        };
        for broker in 0..3 {
            let limit = (broker == 0).then_some((0, Refusal::Connack(0x89)));
            world.brokers.lock().desks.entry(broker).or_default().conduct =
                Conduct { limit, ..quota.clone() };
        }
        let mut late = Vec::new();
        for id in 0..240 {
            let away = world.away.load(Relaxed);
            world.arrive(Device::plain(id), None);
            sleep_ms(300).await;
            if !is_over_quota(id as usize, PERCENT) && world.away.load(Relaxed) > away {
                late.push(id);
            }
        }
        let logins = world.brokers.lock().logins.read;
        assert!(logins < world.attempts.load(Relaxed) * 5 / 4, "the budget is used up");
        assert_eq!(late, [] as [u32; 0]);
    });
}

/// Five clients in a row then fail at one broker and get in at another, which is all that an ejection asks for. This is worse than behind
/// plain proxies in balance, and no exception covers it.
#[test]
fn brokers_that_all_refuse_most_logins_by_chance_are_less_level_by_the_clients_of_an_ejection() {
    let refuses_by_chance = Some((60, Refusal::Connack(0x89)));
    let conduct = Conduct { refuses_by_chance, ..Conduct::default() };
    let Comparison { tier, plain_waited_s, .. } =
        Scenario::example(3, conduct, Fleet::Steady(5)).compare();
    assert!(tier.spread <= 5.0 * 6.0, "{tier:?}");
    assert!(tier.waited_s < plain_waited_s * 0.6, "{tier:?} {plain_waited_s}");
}

/// As EMQX does when its authenticator times out. The clients are patient, so none gives up.
#[test]
fn logins_that_are_refused_after_a_wait_are_a_problem() {
    let conduct =
        Conduct { queue: Some((600, 0)), refuses_after: Some(5000), ..Conduct::default() };
    let scenario =
        Scenario { patience: None, ..Scenario::example(3, conduct, Fleet::Burst(80, 0)) };
    assert!(scenario.play(false, 0).guesses.contains(&Guess::Right(Rule::LoginProblem)));
}

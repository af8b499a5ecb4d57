//! Plays a scenario once, and samples the devices, the brokers and the tier's rules.

use super::scenario::{BEFORE, Fleet, Scenario};
use super::spread::{Handicap, Handicaps, Spread};
use crate::simulation::brokers::broker_at;
use crate::simulation::devices::Device;
use crate::simulation::logins::{Conduct, LoginCounts};
use crate::simulation::threads::{Ms, now_ms, sleep_ms};
use crate::simulation::world::{Balancer, Setup, World};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use strum::EnumIter;
use tidegate_tier::health::snapshot::EndpointState;

pub(super) const SAMPLE_INTERVAL: Ms = 250;

/// The newcomers come this long after the fault and the last device of the fleet, with this time
/// between them.
const AFTER: Ms = 15_000;
pub(super) const NEWCOMER_GAP: Ms = 40;

/// A silent broker gets a client after so many rounds over the brokers at most. If it is healthy,
/// that ends the silence.
const ROUNDS_TO_CLEAR: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, EnumIter)]
pub(super) enum Rule {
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
pub(super) enum Guess {
    Right(Rule),
    Wrong(Rule),
}

impl Guess {
    pub(super) const fn of(rule: Rule, is_right: bool) -> Self {
        if is_right { Self::Right(rule) } else { Self::Wrong(rule) }
    }
}

/// Waiting, attempts and logins are counted until the newcomers begin.
#[derive(Clone, Debug, Default)]
pub(super) struct Outcome {
    /// The sum of the seconds for which devices were not connected.
    pub(super) waited_s: f64,
    pub(super) newcomers_waited_s: f64,
    /// Devices that are not connected when the newcomers begin, or at the end if those are more.
    pub(super) out: usize,
    pub(super) attempts: u32,
    /// Connections that an older CONNECT of their own device has taken over.
    pub(super) thrown_out: usize,
    pub(super) wills: usize,
    pub(super) logins: LoginCounts,
    pub(super) guesses: BTreeSet<Guess>,
    /// At any time before the newcomers, just before them, and after them.
    pub(super) greatest_spread: Spread,
    pub(super) lasting_spread: Spread,
    pub(super) final_spread: Spread,
    /// The connections of each broker at the end.
    pub(super) counts: Vec<usize>,
}

impl Outcome {
    /// The invariant of each play: an attempt has a second login only after a refusal, and no
    /// third.
    pub(super) fn has_few_logins(&self) -> bool {
        self.logins.read <= self.attempts + self.attempts.min(self.logins.refused)
    }
}

/// `stream` chooses all that is left to chance.
pub(super) fn play(scenario: &Scenario, balancer: Balancer, stream: u64) -> Outcome {
    let seed = scenario.setup.seed.wrapping_add(stream << 48);
    let scenario = scenario.clone();
    Setup { seed, balancer, ..scenario.setup.clone() }
        .run(async move |world| Play::begin(scenario, world).await.finish().await)
}

struct Play {
    scenario: Scenario,
    world: Arc<World>,
    /// The scenario's times count from here.
    start: Ms,
    handicaps: Handicaps,
    outcome: Outcome,
}

impl Play {
    /// Connects the old devices, and gives the brokers their conduct.
    async fn begin(scenario: Scenario, world: Arc<World>) -> Self {
        let Setup { brokers, instances, .. } = world.setup;
        // In whole rounds, because an uneven start would leave plain proxies room below a broker's
        // limit that the tier lacks.
        let old = (0..).zip(0..scenario.old as usize * brokers);
        world
            .populate(
                old.map(|(id, index)| (Device::plain(id), Some(index / brokers % instances))),
                1,
            )
            .await;
        let start = now_ms();
        let during = start + BEFORE..start + scenario.conduct.during.end;
        // Each balancer has its own order among equal brokers.
        let first = fastrand::usize(..brokers);
        for broker in (first..first + scenario.faulty).map(|one| one % brokers) {
            world.brokers.lock().desks.entry(broker).or_default().conduct =
                Conduct { during: during.clone(), ..scenario.conduct.clone() };
        }
        let handicaps = Handicaps::new(brokers, ROUNDS_TO_CLEAR * brokers * instances);
        Self { scenario, world, start, handicaps, outcome: Outcome::default() }
    }

    async fn finish(mut self) -> Outcome {
        let arrivals = self.scenario.arrivals();
        let end =
            self.start + self.scenario.conduct.during.end.max(*arrivals.last().unwrap()) + AFTER;
        let is_burst = matches!(self.scenario.fleet, Fleet::Burst(..));
        self.send_devices(arrivals, if is_burst { 0 } else { self.scenario.turnover });
        while now_ms() < end {
            self.sample().await;
            self.outcome.out = self.world.away.load(Relaxed);
            self.outcome.waited_s += self.outcome.out as f64 * f64::from(SAMPLE_INTERVAL) / 1000.0;
            // A spread takes long to explain, and no part of it is greater than the whole.
            let counts = || self.outcome.counts.iter().map(|count| i32::try_from(*count).unwrap());
            let whole = counts().max().unwrap() - counts().min().unwrap();
            if whole > self.outcome.greatest_spread.unexplained {
                self.outcome.greatest_spread =
                    self.outcome.greatest_spread.max(self.spread(Ms::MAX));
            }
        }
        self.outcome.lasting_spread = self.spread(Ms::MAX);
        self.outcome.attempts = self.world.attempts.load(Relaxed);
        self.outcome.logins = self.world.brokers.lock().logins;

        let newcomers_at = now_ms();
        self.scenario.habits.expired = 0;
        let arrivals = (0..self.scenario.newcomers).map(|index| index * NEWCOMER_GAP);
        self.send_devices(arrivals.collect(), 0);
        while now_ms() < newcomers_at + self.scenario.newcomers * NEWCOMER_GAP + SAMPLE_INTERVAL {
            self.sample().await;
            let waiting = self.world.away.load(Relaxed).saturating_sub(self.outcome.out);
            self.outcome.newcomers_waited_s += waiting as f64 * f64::from(SAMPLE_INTERVAL) / 1000.0;
        }
        self.outcome.out = self.outcome.out.max(self.world.away.load(Relaxed));
        self.outcome.final_spread = self.spread(newcomers_at);
        self.count_ends();
        self.record_guesses();
        self.outcome
    }

    fn count_ends(&mut self) {
        let brokers = self.world.brokers.lock();
        for link in &brokers.links {
            self.outcome.thrown_out += usize::from(brokers.thrown_out_by(link).is_some());
            self.outcome.wills += usize::from(link.will_at.is_some());
        }
    }

    /// Records the rules that show only in the brokers' counts.
    fn record_guesses(&mut self) {
        let Outcome { logins, attempts, .. } = self.outcome;
        let has_healthy_broker = self.scenario.faulty < self.scenario.setup.brokers;
        let guesses = [
            (logins.read > attempts).then(|| Guess::of(Rule::Retry, has_healthy_broker)),
            (logins.dropped > 0).then_some(Guess::Right(Rule::Departure)),
            (logins.accepted_late > 0).then_some(Guess::Wrong(Rule::Departure)),
        ];
        self.outcome.guesses.extend(guesses.into_iter().flatten());
    }

    /// `arrivals` count from now.
    fn send_devices(&self, arrivals: Vec<Ms>, turnover: u8) {
        let world = Arc::clone(&self.world);
        let first_id = u32::try_from(world.brokers.lock().devices.len()).unwrap();
        let scenario = self.scenario.clone();
        let start = now_ms();
        self.world.outside.spawn(async move {
            for (id, at) in (first_id..).zip(arrivals) {
                sleep_ms((start + at).saturating_sub(now_ms())).await;
                if fastrand::u8(..100) < turnover {
                    world.let_one_leave();
                }
                world.arrive(scenario.device(id), None);
            }
        });
    }

    fn spread(&self, newcomers_at: Ms) -> Spread {
        let mut open: Vec<_> = self.world.brokers.lock().open_links().copied().collect();
        open.sort_by_key(|link| link.began_at);
        self.handicaps.spread(&open, newcomers_at)
    }

    /// Waits for the next sample, and takes it.
    async fn sample(&mut self) {
        sleep_ms(SAMPLE_INTERVAL).await;
        let mut brokers = self.world.brokers.lock();
        self.outcome.counts =
            (0..self.world.setup.brokers).map(|one| brokers.connections(one)).collect();
        let mut healthy = Vec::new();
        let mut handicaps = Vec::new();
        for (broker, &count) in self.outcome.counts.iter().enumerate() {
            let conduct = &brokers.desks.entry(broker).or_default().conduct;
            healthy.push(conduct.is_healthy(count));
            let refuses = conduct.refuses(count).then_some(Handicap::Refuses);
            let delays =
                (conduct.is_slow() && !conduct.is_healthy(count)).then_some(Handicap::Delays);
            handicaps.push(refuses.into_iter().chain(delays).collect());
        }
        let made = brokers.links.len();
        drop(brokers);
        self.sample_rules(&healthy, &mut handicaps);
        self.handicaps.record(now_ms(), made, handicaps);
    }

    /// Records the rules that act now. The arguments are by broker.
    fn sample_rules(&mut self, healthy: &[bool], handicaps: &mut [BTreeSet<Handicap>]) {
        let conduct = &self.scenario.conduct;
        let mut guesses = BTreeSet::new();
        for process in self.world.running(None) {
            let pool = process.pool();
            for view in &pool.snapshot().borrow().endpoints {
                let broker = broker_at(view.id());
                let (rule, handicap) = match view.state {
                    EndpointState::Ejected => (Rule::Ejection, None),
                    EndpointState::Degraded => (
                        Rule::Slowness,
                        conduct.is_slow().then_some(Handicap::Slow(process.number)),
                    ),
                    _ if view.is_silent => (Rule::Silence, Some(Handicap::Silent(process.number))),
                    _ => continue,
                };
                guesses.insert(Guess::of(rule, !healthy[broker]));
                handicaps[broker].extend(handicap.map(|one| {
                    if healthy[broker] { Handicap::Misjudged(process.number) } else { one }
                }));
            }
            if !pool.allows_retry() {
                guesses.insert(Guess::of(Rule::RetryBudget, !healthy.contains(&true)));
            }
            if pool.failing_logins().is_some() {
                guesses.insert(Guess::of(Rule::LoginProblem, conduct.queue.is_some()));
            }
        }
        // That a guess outlasts its fault does not make it a wrong one, except for slowness, which
        // has no other way to be wrong here.
        let is_during = conduct.during.contains(&(now_ms() - self.start));
        guesses.retain(|guess| is_during || *guess == Guess::Wrong(Rule::Slowness));
        self.outcome.guesses.extend(guesses);
    }
}

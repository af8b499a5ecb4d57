//! Test: however clients arrive, the tier leaves the brokers as level as independent proxies, and
//! as one dispatcher that knows everything.
//!
//! Every seed plays a generated [`Scenario`] on the tier and on both [`References`]. Whenever
//! arrivals pause, the tier's spread may exceed theirs by 1 % of the mean, or by one connection for
//! each instance if that is more. The dispatcher is left out where news can be late.
//! After departures both references go on from the tier's state, because it is chance which brokers
//! lose them.
//!
//! With late news, the bound is missed in rare cases, for four known causes:
//!
//! - The proxies get a head start. In the tier's state, their own counts can add up to a larger gap
//!   than there is. If only some proxies then get clients, they fill more of the gap than a member
//!   may. If all get clients, they overfill it. A member cannot know which it will be.
//! - A member stalls while its claim is being answered. The others cannot tell whether it has
//!   filled their parts.
//! - Records are old. With 100 ms between members, a broker still looks emptier when it has caught
//!   up. Over a broken path, records are a second old, while a member that reaches all others gets
//!   prompt answers and fills their parts.
//! - Weights differ, and no record arrives. An unfinished round can then look like a gap, so about
//!   one start in a thousand ends a few connections less level. A new seed can therefore fail
//!   `the_shares_of_all_members_add_up_to_the_gaps`.
//!
//! Three remedies were rejected. If a member chose by its own counts after the first late claims, a
//! tier in one network would become uneven after each stall. If it did so only up to the known gap,
//! several members with bursts would overfill the gap. If it went on filling a gap of more than 64
//! beyond its part, slowly enough for the others to see it, chains of members would overfill it.

mod networks;
mod references;
mod scenario;

use crate::seeds::{Seeds, Selection};
use crate::world::{Behaviour, Setup, World};
use references::References;
use scenario::{Group, Instances, Paths, Scenario, Start, Step};
use std::fmt;
use std::time::Duration;
use tidegate_tier::balance::Eligibility;
use tidegate_tier::balance::excess::{EndpointLoad, excess, own_part};

const SEEDS: u64 = 80;

/// The measured seeds that miss the bound with late news.
const FAILED_SEEDS: u32 = 1;

/// A client waits this long for news at most, so after such a pause all have a broker.
const NEWS_WAIT: Duration = Duration::from_millis(20);

/// With this delay, the news that follows a claim is back within [`NEWS_WAIT`].
const PROMPT_DELAY_MAX: Duration = Duration::from_millis(5);

/// A turnover ends after this time, because a longer one is slow to simulate.
const TURNOVER_MAX: Duration = Duration::from_secs(3);

/// The members have found out by then which paths are broken.
const PATHS_KNOWN_AFTER: Duration = Duration::from_secs(15);

/// The connections of the brokers in one pause.
#[derive(Clone, Debug, Default)]
struct Outcome {
    weights: Vec<u16>,
    instances: usize,
    tier: Vec<u32>,
    independent: Vec<u32>,
    all_knowing: Vec<u32>,
    head_start: f64,
    is_prompt: bool,
}

impl Outcome {
    fn lightest(&self) -> f64 {
        self.weights.iter().copied().min().unwrap_or(1).into()
    }

    /// Each broker's connections, as if it had the smallest weight.
    fn levels(&self, counts: &[u32]) -> Vec<f64> {
        let lightest = self.lightest();
        let level =
            |(count, weight): (&u32, &u16)| f64::from(*count) * lightest / f64::from(*weight);
        counts.iter().zip(&self.weights).map(level).collect()
    }

    fn spread(&self, counts: &[u32]) -> f64 {
        let levels = self.levels(counts);
        let most = levels.iter().copied().fold(0.0, f64::max);
        most - levels.into_iter().fold(most, f64::min)
    }

    fn tolerance(&self) -> f64 {
        let mean = self.levels(&self.tier).iter().sum::<f64>() / self.tier.len() as f64;
        (mean / 100.0).max(self.instances as f64)
    }

    /// By how many times the tolerance the tier's spread exceeds that of the better reference.
    fn excess(&self) -> f64 {
        let mut best = self.spread(&self.independent);
        if self.is_prompt {
            best = best.min(self.spread(&self.all_knowing));
        }
        (self.spread(&self.tier) - best) / self.tolerance()
    }

    fn fails(&self) -> bool {
        self.excess() > 1.0 + 1e-9
    }

    fn fails_beyond_head_start(&self) -> bool {
        self.excess() - self.head_start * self.lightest() / self.tolerance() > 1.0 + 1e-9
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "  tolerance {:.1}", self.tolerance())?;
        for (name, counts) in [
            ("tier", &self.tier),
            ("independent", &self.independent),
            ("all-knowing", &self.all_knowing),
        ] {
            writeln!(f, "  {name:<12} spread {:>6.1}  {counts:?}", self.spread(counts))?;
        }
        Ok(())
    }
}

struct Run<'a> {
    scenario: &'a Scenario,
    world: World,
    references: References,
    /// No client has arrived while news could be late, since the references began.
    is_prompt: bool,
    /// Until then, a stall makes news late.
    late_until: Duration,
    outcomes: Vec<Outcome>,
}

impl<'a> Run<'a> {
    fn new(scenario: &'a Scenario) -> Self {
        let world = start(scenario);
        let references = References::starting_from(&world.clients.held, &scenario.weights);
        Self {
            scenario,
            world,
            references,
            is_prompt: true,
            late_until: Duration::ZERO,
            outcomes: Vec::new(),
        }
    }

    fn play(scenario: &'a Scenario) -> Vec<Outcome> {
        let mut run = Self::new(scenario);
        for step in &scenario.steps {
            run.step(step);
        }
        run.pause(NEWS_WAIT);
        run.outcomes
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Lot { clients, at, over } => self.lot(clients, at, over),
            Step::Pause(span) => self.pause(span),
            Step::Depart { percent, from } => self.depart(percent, from),
            Step::Turnover { percent, back_at, apart } => self.turn_over(percent, back_at, apart),
            Step::Level { back_at } => {
                let closed = self.level();
                self.world.run_for(Duration::from_secs(1));
                self.lot(closed, back_at, Duration::ZERO);
            }
            Step::Stall { instance, lasts } => {
                // Stalls that follow each other would add up to a death.
                self.world.run_for(self.late_until.saturating_sub(self.world.now));
                // Clients that wait for a claim now may get no answer.
                self.is_prompt &= self.world.clients.away == 0;
                self.world.pause(instance % self.scenario.instances, lasts);
                self.late_until = self.world.now + lasts + NEWS_WAIT;
            }
        }
    }

    fn lot(&mut self, clients: u32, at: Instances, over: Duration) {
        let Scenario { instances, delay, loss_percent, paths, .. } = *self.scenario;
        self.is_prompt &= instances == 1
            || (delay <= PROMPT_DELAY_MAX
                && loss_percent == 0
                && paths == Paths::Equal
                && self.world.now >= self.late_until);
        for _ in 0..clients {
            let instance = (at.first + self.world.rng.usize(..at.count)) % instances;
            self.world.connect(instance);
            self.references.connect(instance);
            self.world.run_for(over / clients);
        }
    }

    fn pause(&mut self, span: Duration) {
        self.world.run_for(span);
        if span < NEWS_WAIT {
            return;
        }
        let outcome = Outcome {
            weights: self.scenario.weights.clone(),
            instances: self.scenario.instances,
            tier: self.world.clients.totals.clone(),
            independent: self.references.independent(),
            all_knowing: self.references.all_knowing(),
            head_start: self.references.head_start(),
            is_prompt: self.is_prompt,
        };
        let all: u32 = outcome.all_knowing.iter().sum();
        assert_eq!(self.world.clients.live, all as usize, "all have a broker\n{}", self.scenario);
        self.outcomes.push(outcome);
    }

    fn depart(&mut self, percent: u32, from: Group) {
        self.pause(NEWS_WAIT);
        let (instances, brokers) = (self.scenario.instances, self.scenario.weights.len());
        let group = self.world.clients.among(|connection| match from {
            Group::All => true,
            Group::Instance(instance) => connection.instance == instance % instances,
            Group::Broker(broker) => connection.endpoint == broker % brokers,
        });
        for connection in group {
            if self.world.rng.u32(..100) < percent {
                self.world.close(connection);
            }
        }
        self.restart_references();
        self.world.run_for(NEWS_WAIT);
    }

    /// The references begin with the tier's connections, so the same clients can leave all three.
    fn turn_over(&mut self, percent: u32, back_at: Instances, apart: Duration) {
        self.pause(NEWS_WAIT);
        self.restart_references();
        let mut leaving = self.world.clients.among(|_| true);
        self.world.rng.shuffle(&mut leaving);
        leaving.truncate(leaving.len() * percent as usize / 100);
        let until = self.world.now + TURNOVER_MAX;
        for at in leaving {
            if self.world.now >= until {
                break;
            }
            self.reconnect(at, back_at, apart);
        }
        self.pause(NEWS_WAIT);
    }

    fn reconnect(&mut self, at: usize, back_at: Instances, then_wait: Duration) {
        let connection = self.world.clients.connections[at].as_ref().expect("it has not left");
        self.references.close(connection.instance, connection.endpoint);
        self.world.close(at);
        self.lot(1, back_at, then_wait);
    }

    /// Each member closes its part of the excess. Returns how many clients that are.
    fn level(&mut self) -> u32 {
        self.pause(NEWS_WAIT);
        let before = self.world.clients.live;
        let totals = self.world.clients.totals.clone();
        let held = self.world.clients.held.clone();
        for instance in 0..self.scenario.instances {
            let load = |broker: usize| EndpointLoad {
                own: held[instance][broker],
                preceding: held[..instance].iter().map(|own| u64::from(own[broker])).sum(),
                tier: totals[broker].into(),
                weight: self.scenario.weights[broker],
                takes_clients: true,
                ..EndpointLoad::default()
            };
            let loads: Vec<_> = (0..totals.len()).map(load).collect();
            for (broker, excess) in excess(&loads, 0.0, 0.0).into_iter().enumerate() {
                let part = own_part(&loads[broker], excess);
                let there =
                    self.world.clients.among(|it| (it.instance, it.endpoint) == (instance, broker));
                there.into_iter().take(part as usize).for_each(|it| self.world.close(it));
            }
        }
        self.restart_references();
        u32::try_from(before - self.world.clients.live).expect("thousands")
    }

    fn restart_references(&mut self) {
        self.references =
            References::starting_from(&self.world.clients.held, &self.scenario.weights);
        self.is_prompt = true;
    }
}

/// A tier in the state that the scenario begins with.
fn start(scenario: &Scenario) -> World {
    let mut setup = Setup::new(scenario.instances, scenario.weights.len(), scenario.seed);
    setup.weights.clone_from(&scenario.weights);
    let mut world = World::new(setup);
    world.network = scenario.network();
    if !world.network.cuts.is_empty() {
        world.run_for(PATHS_KNOWN_AFTER);
    }
    match scenario.start {
        Start::Served => {}
        Start::WasDrained => world.drain(0, 0, true),
        Start::WasDown => world.set_behaviour(0, Behaviour::Dead),
    }
    if scenario.start != Start::Served {
        run_until_first_broker(&mut world, |eligibility| eligibility == Eligibility::Closed);
    }
    for client in 0..scenario.connected as usize {
        world.connect(client % scenario.instances);
    }
    world.run_for(Duration::from_secs(1));
    world.drain(0, 0, false);
    world.set_behaviour(0, Behaviour::Healthy);
    run_until_first_broker(&mut world, |eligibility| eligibility == Eligibility::Open);
    if scenario.start == Start::WasDrained {
        world.run_for(Duration::from_secs(2));
    }
    world
}

/// Runs until all instances have such a verdict on the first broker.
fn run_until_first_broker(world: &mut World, is_wanted: impl Fn(Eligibility) -> bool) {
    let deadline = world.now + Duration::from_secs(30);
    let processes = |world: &World| {
        let mut all = world.instances.iter().flat_map(|instance| &instance.process);
        all.all(|process| is_wanted(process.views()[0].eligibility()))
    };
    while !processes(world) {
        assert!(world.now < deadline, "the verdicts on the first broker change");
        world.run_for(Duration::from_millis(1));
    }
}

/// Describes the first of these seeds, made as small as it gets while a pause `misses`.
fn explain(generate: fn(u64) -> Scenario, failed: &[u64], misses: fn(&Outcome) -> bool) -> String {
    let first_miss = |scenario: &Scenario| Run::play(scenario).into_iter().find(misses);
    let small = generate(failed[0]).shrink(|scenario| first_miss(scenario).is_some());
    format!(
        "{} seeds fail: {:?}\nThe first one, made smaller:\n{small}{}",
        failed.len(),
        &failed[..failed.len().min(20)],
        first_miss(&small).expect("it still fails"),
    )
}

/// With late news, no rule holds the bound for every seed: see the head of this file.
#[expect(clippy::print_stdout, reason = "the report of a test")]
fn assert_few_seeds_miss(
    seeds: &Seeds,
    generate: fn(u64) -> Scenario,
    failed: &[u64],
    measured: u32,
) {
    if seeds.selection == Selection::Replay && !failed.is_empty() {
        println!("{}", explain(generate, failed, Outcome::fails));
    }
    seeds.assert_share_has_not_grown("miss the bound", &failed.iter().copied().collect(), measured);
}

/// The pauses with prompt news, or those with late news.
#[derive(Default)]
struct Tally {
    pauses: u32,
    failed: Vec<u64>,
    beyond_head_start: Vec<u64>,
    worst: Option<(u64, Outcome)>,
}

impl Tally {
    fn add(&mut self, seed: u64, outcome: Outcome) {
        self.pauses += 1;
        if outcome.fails() && self.failed.last() != Some(&seed) {
            self.failed.push(seed);
        }
        if outcome.fails_beyond_head_start() && self.beyond_head_start.last() != Some(&seed) {
            self.beyond_head_start.push(seed);
        }
        if self.worst.as_ref().is_none_or(|(_, worst)| outcome.excess() > worst.excess()) {
            self.worst = Some((seed, outcome));
        }
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let failed = &self.failed;
        writeln!(
            f,
            "{} pauses, {} seeds miss the bound: {:?}, {} of them beyond the proxies' head start",
            self.pauses,
            failed.len(),
            &failed[..failed.len().min(30)],
            self.beyond_head_start.len(),
        )?;
        match &self.worst {
            Some((seed, worst)) => write!(f, "  the worst, of seed {seed}:\n{worst}"),
            None => Ok(()),
        }
    }
}

#[test]
fn no_arrivals_leave_the_brokers_less_level_than_the_references() {
    let (mut prompt, mut late) = (Tally::default(), Tally::default());
    let seeds = Seeds::of("no_arrivals", SEEDS);
    for (seed, outcomes) in seeds.play(|seed| Run::play(&Scenario::generate(seed))) {
        for outcome in outcomes {
            if outcome.is_prompt { &mut prompt } else { &mut late }.add(seed, outcome);
        }
    }
    print!("F  prompt news: {prompt}F  late news: {late}");
    let is_prompt_miss = |outcome: &Outcome| outcome.is_prompt && outcome.fails();
    assert!(
        prompt.failed.is_empty(),
        "{}{}",
        explain(Scenario::generate, &prompt.failed, is_prompt_miss),
        seeds.replays(prompt.failed.iter().copied())
    );
    assert_few_seeds_miss(&seeds, Scenario::generate, &late.failed, FAILED_SEEDS);
    let count = seeds.range().count() as u64;
    let pauses = u64::from(prompt.pauses.min(late.pauses));
    assert!(count < SEEDS || pauses > count.min(80) * 5 / 8, "both kinds were played");
}

/// Three instances with 300 clients, and an empty broker. No client leaves that one, so it keeps
/// every connection that it gets too many.
fn broker_comes_back(seed: u64, steps: Vec<Step>) -> Scenario {
    Scenario {
        seed,
        instances: 3,
        weights: vec![1; 3],
        delay: Duration::from_millis(1),
        loss_percent: 0,
        paths: Paths::Equal,
        connected: 300,
        start: Start::WasDown,
        steps,
    }
}

const ALL_THREE: Instances = Instances { first: 0, count: 3 };

#[test]
fn a_turnover_does_not_overfill_a_broker_that_has_come_back() {
    for (seed, apart_ms) in (0..6).zip([1, 3, 10].into_iter().cycle()) {
        let apart = Duration::from_millis(apart_ms);
        let turnover = Step::Turnover { percent: 100, back_at: ALL_THREE, apart };
        let scenario = broker_comes_back(seed, vec![turnover]);
        let outcome = Run::play(&scenario).pop().expect("it ends with a pause");
        assert!(outcome.spread(&outcome.tier) <= 2.0, "{scenario}{outcome}");
    }
}

/// About 2 in 100 seeds miss the bound. If the members never go by their own connections, more than
/// half do.
#[test]
fn distant_members_seldom_overfill_it_more_than_independent_proxies() {
    let is_miss = |(seed, delay_ms): &(u64, u64)| {
        let (both, apart) = (Instances { first: 0, count: 2 }, Duration::from_millis(1));
        let turnover = Step::Turnover { percent: 100, back_at: both, apart };
        let scenario = Scenario {
            instances: 2,
            weights: vec![1; 2],
            delay: Duration::from_millis(*delay_ms),
            connected: 200,
            ..broker_comes_back(*seed, vec![turnover])
        };
        Run::play(&scenario).iter().any(Outcome::fails)
    };
    let missed: Vec<_> = (0..99).zip([17, 22, 35].into_iter().cycle()).filter(is_miss).collect();
    assert!(missed.len() <= 6, "{missed:?}");
}

/// The member's own connections are uneven, so it must not balance by them because of a few late
/// claims.
#[test]
fn a_stall_does_not_make_a_member_undo_what_it_has_filled_for_the_tier() {
    for seed in 0..6 {
        let (at, over) = (Instances { first: 0, count: 1 }, Duration::from_millis(200));
        let steps = vec![
            Step::Lot { clients: 120, at, over },
            Step::Pause(Duration::from_secs(2)),
            Step::Stall { instance: 1, lasts: Duration::from_millis(100) },
            Step::Lot { clients: 150, at, over: over / 2 },
        ];
        let scenario = broker_comes_back(seed, steps);
        let outcome = Run::play(&scenario).pop().expect("it ends with a pause");
        assert!(outcome.spread(&outcome.tier) <= 32.0, "the gap was 30\n{scenario}{outcome}");
    }
}

#[test]
fn the_first_burst_after_a_stall_waits_for_its_claim_again() {
    for seed in 0..6 {
        let at = Instances { first: 0, count: 1 };
        let steps = vec![
            Step::Stall { instance: 1, lasts: Duration::from_millis(200) },
            Step::Lot { clients: 30, at, over: Duration::from_millis(30) },
            Step::Pause(Duration::from_secs(2)),
            Step::Lot { clients: 120, at, over: Duration::ZERO },
        ];
        let scenario = broker_comes_back(seed, steps);
        let outcome = Run::play(&scenario).pop().expect("it ends with a pause");
        assert!(outcome.spread(&outcome.tier) <= 3.0, "{scenario}{outcome}");
    }
}

/// As on a busy machine. The bound is that of the containers' scenario `broker_kill`.
#[test]
fn short_stalls_in_a_turnover_do_not_overfill_it_either() {
    for seed in 0..12 {
        let scenario = broker_comes_back(seed, Vec::new());
        let mut run = Run::new(&scenario);
        let mut leaving = run.world.clients.among(|_| true);
        run.world.rng.shuffle(&mut leaving);
        for (clients, instance) in leaving.chunks(30).zip(0..) {
            run.step(&Step::Stall { instance, lasts: Duration::from_millis(30) });
            for at in clients {
                run.reconnect(*at, ALL_THREE, Duration::from_millis(10));
            }
        }
        run.pause(NEWS_WAIT);
        let outcome = run.outcomes.pop().expect("it ends with a pause");
        assert!(outcome.spread(&outcome.tier) <= 4.0, "{scenario}{outcome}");
    }
}

fn assert_holds_the_bound(scenario: &Scenario) {
    for outcome in Run::play(scenario) {
        assert!(!outcome.fails(), "{scenario}{outcome}");
    }
}

/// Some members get their answers in time, and others do not.
#[test]
fn bursts_at_all_instances_hold_the_bound_when_answers_come_around_the_deadline() {
    for (seed, delay_ms) in (0..60).zip((10..16).cycle()) {
        let lot = Step::Lot { clients: 900, at: ALL_THREE, over: Duration::ZERO };
        let delay = Duration::from_millis(delay_ms);
        assert_holds_the_bound(&Scenario { delay, ..broker_comes_back(seed, vec![lot]) });
    }
}

#[test]
fn light_brokers_get_no_extra_client_from_each_distant_member() {
    for seed in 0..60 {
        let clients = 690 + u32::try_from(seed).expect("small");
        let lot = Step::Lot { clients, at: ALL_THREE, over: Duration::ZERO };
        let scenario = Scenario {
            weights: vec![5, 5, 1, 5, 1, 1],
            delay: Duration::from_millis(40),
            start: Start::Served,
            ..broker_comes_back(seed, vec![lot])
        };
        assert_holds_the_bound(&scenario);
    }
}

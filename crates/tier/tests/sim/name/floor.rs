//! Test: whatever fails, the tier's name costs no more connects than static records, and makes no
//! instance fuller.
//!
//! Every seed plays a generated [`Scenario`] with both. A seed that is worse with the name is
//! played again, with all addresses in exactly those answers that an [`Exception`] covers. Then it
//! has to pass, so an exception does not excuse the rest of a run.

use super::scenario::{DURATION, FaultKind, Habit, Scenario};
use super::tier::{Load, STEP, Tier, address};
use super::{RETRY, TTL};
use crate::seeds::seeds;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tidegate_tier::name::answer::Standing;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const SEEDS: u64 = 50;

/// The fullest instance is compared by its mean over each such span.
const WINDOW: Duration = Duration::from_secs(20);

/// An instance that works again is in all answers after this time: one probe interval, the probes
/// of the verdict, and one query.
const RETURN_TIME: Duration = Duration::from_secs(4);

/// Members know of a fault after this time, at the latest: one probe interval, and three probes
/// that time out.
const NOTICE_TIME: Duration = Duration::from_secs(5);

/// The number of clients that must have failed to arrive at an instance to show that it is
/// unreachable, and the time after which that shows at the latest.
const HIDDEN_NOTICE: (u32, Duration) = (32, Duration::from_secs(30));

/// The known costs of the name. docs/name.md lists those that an operator can act on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Exception {
    /// A resolver keeps an answer for a TTL. It lacks an instance that has just returned, or one
    /// that was fuller or stopping before a fault.
    OldAnswer,
    /// An instance has started, and has not received the others.
    Stranger,
    /// An instance has no path to a member that runs, not even for a query, and has had a broker or
    /// a majority since it lost that path.
    NoPath,
    /// Clients that would have waited for an instance are at the others instead, and stay there
    /// when it is back.
    Diverted,
    /// An emptier instance was filled up, and then the surplus of the others left by itself. It is
    /// no fuller than they were.
    Echo,
}

impl Exception {
    const ALL: [Self; 5] =
        [Self::OldAnswer, Self::Stranger, Self::NoPath, Self::Diverted, Self::Echo];
}

#[derive(Clone, Copy)]
enum Records<'a> {
    Static,
    /// The answers that these exceptions cover have all addresses.
    Name(&'a [Exception]),
}

struct Client {
    number: u64,
    attempts: u64,
    leaves_at: Duration,
    /// `None`: it is not connected.
    instance: Option<usize>,
    connects_at: Duration,
    /// Static records would have sent it to an instance that did not serve.
    is_diverted: bool,
}

#[derive(Clone, Default)]
struct Cache {
    instances: Vec<usize>,
    expires_at: Duration,
}

#[derive(Debug, Default)]
struct Outcome {
    failed: u64,
    /// For each [`WINDOW`], the mean clients of the fullest instance.
    fullest: Vec<f64>,
    /// For each [`WINDOW`], the mean clients of the fullest instance, including those that
    /// [`Exception::Diverted`] leaves out.
    fullest_in_all: Vec<f64>,
    /// For each [`WINDOW`], the mean number of clients that are not connected.
    waiting: Vec<f64>,
}

impl Outcome {
    /// Chance moves a count of n by about √n. Clients that static records keep out could be at the
    /// fullest instance.
    ///
    /// `look_back`: the fullest instance may also be as full as this long before, with static
    /// records or with the diverted clients.
    fn fault_beside(&self, reference: &Self, look_back: Duration) -> Option<String> {
        let exceeds = |count: f64, limit: f64| count > limit + 3.0 * limit.max(1.0).sqrt();
        if exceeds(self.failed as f64, reference.failed as f64) {
            return Some(format!(
                "{} failed connects, static records {}",
                self.failed, reference.failed
            ));
        }
        let earlier =
            usize::try_from(look_back.as_secs().div_ceil(WINDOW.as_secs())).expect("a short time");
        let window = (0..self.fullest.len()).find(|window| {
            let mut compared = window.saturating_sub(earlier)..=*window;
            compared.all(|at| {
                let diverted =
                    if at < *window { self.fullest_in_all[at] - self.fullest[at] } else { 0.0 };
                exceeds(
                    self.fullest[*window],
                    reference.fullest[at] + reference.waiting[at].max(diverted),
                )
            })
        })?;
        Some(format!(
            "window {window}: {:.0?}, static records {:.0?}",
            self.fullest, reference.fullest
        ))
    }
}

struct Run<'a> {
    scenario: &'a Scenario,
    records: Records<'a>,
    tier: Tier<'a>,
    clients: Vec<Client>,
    arrived: u64,
    loads: Vec<Load>,
    caches: Vec<Cache>,
    /// When each instance last had a fault of its own.
    useless_at: Vec<Option<Duration>>,
    /// When [`Exception::NoPath`] last applied to each instance.
    missed_at: Vec<Option<Duration>>,
    /// The instances to which it applies now, each with the member that it misses.
    missed: BTreeSet<(usize, usize)>,
    failed: u64,
}

impl<'a> Run<'a> {
    fn play(scenario: &'a Scenario, records: Records<'a>) -> Outcome {
        let instances = scenario.loads.len();
        let mut run = Self {
            scenario,
            records,
            tier: Tier::new(scenario),
            clients: Vec::new(),
            arrived: 0,
            loads: vec![Load::default(); instances],
            caches: vec![Cache::default(); scenario.resolvers],
            useless_at: vec![None; instances],
            missed_at: vec![None; instances],
            missed: BTreeSet::new(),
            failed: 0,
        };
        for (index, load) in scenario.loads.iter().enumerate() {
            (0..*load).for_each(|_| run.arrive(Some(index)));
        }
        let mut outcome = Outcome::default();
        let steps = WINDOW.div_duration_f64(STEP);
        while run.tier.time < DURATION {
            let end = run.tier.time + WINDOW;
            let mut fullest = 0;
            let mut fullest_in_all = 0;
            let mut waiting = 0;
            while run.tier.time < end {
                run.step();
                fullest += run.fullest();
                fullest_in_all += run.loads.iter().map(|load| load.connections).max().unwrap_or(0);
                waiting += run.clients.iter().filter(|client| client.instance.is_none()).count();
            }
            outcome.fullest.push(fullest as f64 / steps);
            outcome.fullest_in_all.push(fullest_in_all as f64 / steps);
            outcome.waiting.push(waiting as f64 / steps);
        }
        Outcome { failed: run.failed, ..outcome }
    }

    fn excepts(&self, exception: Exception) -> bool {
        matches!(self.records, Records::Name(excepted) if excepted.contains(&exception))
    }

    fn fullest(&self) -> u64 {
        let mut counts: Vec<_> = self.loads.iter().map(|load| load.connections).collect();
        if self.excepts(Exception::Diverted) {
            let diverted = self.clients.iter().filter(|client| client.is_diverted);
            for index in diverted.filter_map(|client| client.instance) {
                counts[index] -= 1;
            }
        }
        counts.into_iter().max().unwrap_or(0)
    }

    /// A random number that is the same with both kinds of records, so that they differ by the
    /// answers and little by chance.
    fn dice(&self, keys: [u64; 3]) -> u64 {
        xxh3_64_with_seed(keys.map(u64::to_le_bytes).as_flattened(), self.scenario.seed)
    }

    fn arrive(&mut self, instance: Option<usize>) {
        self.arrived += 1;
        let leaves_at = self.tier.time + self.scenario.stay;
        let connects_at = self.tier.time;
        self.clients.push(Client {
            number: self.arrived,
            attempts: 0,
            leaves_at,
            instance,
            connects_at,
            is_diverted: false,
        });
    }

    fn step(&mut self) {
        self.tier.advance();
        let time = self.tier.time;
        if let Records::Name(_) = self.records {
            self.tier.exchange(&self.loads);
            self.note_exceptions();
        }
        // The members meet first.
        if time > Duration::from_secs(1) {
            let due_by = |time: Duration| (time * self.scenario.arrivals_per_second).as_secs();
            for _ in due_by(time.saturating_sub(STEP))..due_by(time) {
                self.arrive(None);
            }
        }
        let serves: Vec<_> = (0..self.loads.len()).map(|index| self.tier.serves(index)).collect();
        let mut clients = std::mem::take(&mut self.clients);
        clients.retain(|client| time < client.leaves_at);
        self.loads.iter_mut().for_each(|load| load.connections = 0);
        for client in &mut clients {
            if client.instance.take_if(|index| !serves[*index]).is_some() {
                let [pause, ..] = self.dice([client.number, 0, 0]).to_le_bytes();
                client.connects_at = time + RETRY * u32::from(pause) / 256;
            }
            if client.instance.is_none() && time >= client.connects_at {
                self.connect(client, &serves);
            }
            if let Some(index) = client.instance {
                self.loads[index].connections += 1;
            }
        }
        self.clients = clients;
    }

    fn connect(&mut self, client: &mut Client, serves: &[bool]) {
        let habit = self.scenario.habit;
        client.attempts += 1;
        let round = if habit == Habit::Preferred { 1 } else { client.attempts };
        let resolver = usize::try_from(client.number).expect("few clients") % self.caches.len();
        if self.tier.time >= self.caches[resolver].expires_at {
            self.caches[resolver] = self.look_up(resolver);
        }
        let listed = self.caches[resolver].instances.iter().copied();
        let tried = listed.filter(|index| habit != Habit::All || serves[*index]);
        let rank = |index: &usize| self.dice([client.number, round, *index as u64]);
        let chosen = tried.min_by_key(rank);
        let of_all = (0..serves.len()).min_by_key(rank);
        client.is_diverted = habit != Habit::All && of_all.is_some_and(|index| !serves[index]);
        client.instance = chosen.filter(|index| serves[*index]);
        if let Some(index) = client.instance {
            self.loads[index].joins += 1;
        } else {
            self.failed += 1;
            client.connects_at = self.tier.time + RETRY;
        }
    }

    /// A resolver tries the name servers in any order, until one has addresses.
    fn look_up(&self, resolver: usize) -> Cache {
        let time = self.tier.time;
        let all = Cache { instances: (0..self.loads.len()).collect(), expires_at: time + TTL };
        let Records::Name(excepted) = self.records else {
            return all;
        };
        let mut servers = all.instances.clone();
        servers.sort_by_key(|index| {
            self.dice([time.as_secs(), resolver as u64, 1000 + *index as u64])
        });
        let Some((server, answer)) =
            servers.iter().find_map(|index| Some((*index, self.tier.answer(*index)?)))
        else {
            let is_starting = servers.iter().any(|index| self.tier.is_starting(*index));
            return if is_starting && excepted.contains(&Exception::Stranger) {
                all
            } else {
                Cache::default()
            };
        };
        let is_recent = |at: Option<Duration>| at.is_some_and(|at| time <= at + RETURN_TIME);
        let is_covered = excepted.iter().any(|exception| match exception {
            Exception::OldAnswer => {
                let mut standings = answer.0.iter().map(|entry| entry.standing);
                standings.any(|standing| matches!(standing, Standing::Fuller | Standing::Leaving))
                    && self.is_near_a_change()
            }
            Exception::Stranger => self.tier.is_stranger(server),
            Exception::NoPath => is_recent(self.missed_at[server]),
            Exception::Diverted | Exception::Echo => false,
        });
        if is_covered {
            return all;
        }
        let addresses = answer.addresses();
        let mut cache = all;
        cache.instances.retain(|index| {
            addresses.contains(&address(*index))
                || excepted.contains(&Exception::OldAnswer)
                    && !self.tier.is_useless(*index)
                    && is_recent(self.useless_at[*index])
        });
        cache
    }

    /// Whether an answer of this moment is still in use when a fault begins or ends, or comes
    /// before the members know of that.
    fn is_near_a_change(&self) -> bool {
        let time = self.tier.time;
        let is_near = |change: Duration, notice| change <= time + TTL && time <= change + notice;
        let (arrivals, time_max) = HIDDEN_NOTICE;
        let instances = u32::try_from(self.loads.len()).expect("tiers are small");
        let missed = Duration::from_secs(1) * arrivals * instances;
        let hidden_notice =
            missed.checked_div(self.scenario.arrivals_per_second).unwrap_or(time_max);
        let hidden_notice = hidden_notice.clamp(NOTICE_TIME, time_max);
        self.scenario.faults.iter().any(|fault| {
            let is_hidden = matches!(fault.kind, FaultKind::Hidden(_));
            is_near(fault.during.start, if is_hidden { hidden_notice } else { NOTICE_TIME })
                || is_near(fault.during.end, NOTICE_TIME)
        })
    }

    fn note_exceptions(&mut self) {
        let time = self.tier.time;
        let renews = self.excepts(Exception::OldAnswer);
        for index in 0..self.loads.len() {
            for other in 0..self.loads.len() {
                let was_missed = self.missed.remove(&(index, other));
                if self.tier.misses(index, other)
                    && (was_missed || self.tier.trusts_its_network(index))
                {
                    self.missed.insert((index, other));
                    self.missed_at[index] = Some(time);
                }
            }
            if self.tier.is_useless(index) {
                self.useless_at[index] = Some(time);
            } else if renews && self.useless_at[index] == time.checked_sub(STEP) {
                for cache in
                    self.caches.iter_mut().filter(|cache| !cache.instances.contains(&index))
                {
                    cache.instances.push(index);
                }
            }
        }
    }
}

#[test]
fn the_name_is_no_worse_than_static_records() {
    let seeds = seeds(SEEDS);
    let mut needed: BTreeMap<String, u64> = BTreeMap::new();
    let mut faults = Vec::new();
    let mut failed_with_name = 0;
    let mut failed_with_static = 0;
    for seed in seeds.clone() {
        let scenario = Scenario::generate(seed);
        let reference = Run::play(&scenario, Records::Static);
        let outcome = Run::play(&scenario, Records::Name(&[]));
        failed_with_name += outcome.failed;
        failed_with_static += reference.failed;
        if outcome.fault_beside(&reference, Duration::ZERO).is_none() {
            continue;
        }
        let fault_with = |excepted: &[Exception]| {
            let has_echo = excepted.contains(&Exception::Echo) && scenario.stay < DURATION;
            let look_back = if has_echo { scenario.stay } else { Duration::ZERO };
            Run::play(&scenario, Records::Name(excepted)).fault_beside(&reference, look_back)
        };
        if let Some(alone) = Exception::ALL.iter().find(|one| fault_with(&[**one]).is_none()) {
            *needed.entry(format!("{alone:?}")).or_default() += 1;
        } else if let Some(fault) = fault_with(&Exception::ALL) {
            let replay = format!("TIDEGATE_SIM_SEED={seed} scripts/sim.sh 1 name::floor");
            faults.push(format!("{fault}\n{scenario:?}\nto replay: {replay}"));
        } else {
            *needed.entry("several".to_owned()).or_default() += 1;
        }
    }
    println!(
        "seeds {seeds:?}: {failed_with_name} failed connects, static records {failed_with_static}; worse only by exceptions: {needed:?}"
    );
    for fault in &faults {
        println!("{fault}");
    }
    assert!(faults.is_empty(), "{} seeds are worse", faults.len());
}

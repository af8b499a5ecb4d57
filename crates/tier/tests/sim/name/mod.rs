//! The tier's name behind caching resolvers, with clients that use one address of an answer. The
//! answer and the levelling of instances are production code. Members see each other's counts at
//! once, and a death after 1.5 s, which `scenarios` proves for the protocol.
//!
//! `floor` has generated faults instead (`scenario`), and members that each have a view of their
//! own (`tier`).

mod floor;
mod scenario;
mod tier;

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};
use tidegate_tier::closing::instances::{InstanceLeveller, InstanceLoads, InstanceObstacle};
use tidegate_tier::closing::job::{JobPhase, JobProgress};
use tidegate_tier::closing::table::STEP;
use tidegate_tier::members::view::MemberState;
use tidegate_tier::name::answer::{Fitness, NameAnswer, NameMember};
use tidegate_tier::name::report::{Arrivals, NameReport};

const TTL: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_secs(2);
const DEATH_NOTICED: Duration = Duration::from_millis(1500);
const CLOSES_PER_STEP: usize = 25;

/// Which address of an answer a client uses.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Choice {
    /// The first, behind a resolver that rotates.
    First,
    /// The lowest, as after the sorting of `getaddrinfo`.
    Lowest,
    /// The address that the client had before.
    Former,
}

#[derive(Default)]
struct Instance {
    died_at: Option<Instant>,
    /// Only the other members reach it.
    is_hidden: bool,
    clients: VecDeque<usize>,
    joins: u64,
    arrivals: Arrivals,
    /// The run, with the connections that it has left and has closed.
    run: Option<(InstanceLeveller, usize, usize)>,
    stop: Option<InstanceObstacle>,
}

struct Site {
    now: Instant,
    rng: fastrand::Rng,
    /// `false`: static records.
    has_name_server: bool,
    choice: Choice,
    instances: Vec<Instance>,
    /// For each resolver, its answer and when that expires.
    caches: Vec<(Vec<usize>, Instant)>,
    /// When each absent client connects, its number, and its former instance.
    absent: Vec<(Instant, usize, usize)>,
    failed: usize,
    closed: usize,
}

impl Site {
    #[expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]
    fn new(loads: &[usize], choice: Choice, resolvers: usize, seed: u64) -> Self {
        let now = Instant::now();
        let instance =
            |load: &usize| Instance { clients: (0..*load).collect(), ..Instance::default() };
        Self {
            now,
            rng: fastrand::Rng::with_seed(seed),
            has_name_server: true,
            choice,
            instances: loads.iter().map(instance).collect(),
            caches: vec![(Vec::new(), now); resolvers],
            absent: Vec::new(),
            failed: 0,
            closed: 0,
        }
    }

    fn counts(&self) -> Vec<u64> {
        self.instances.iter().map(|instance| instance.clients.len() as u64).collect()
    }

    /// The largest distance from the mean, as a fraction of it.
    fn spread(&self) -> f64 {
        let counts = self.counts();
        let mean = counts.iter().sum::<u64>() as f64 / counts.len() as f64;
        counts.iter().map(|count| (*count as f64 / mean - 1.0).abs()).fold(0.0, f64::max)
    }

    fn answer(&mut self) -> Vec<usize> {
        if !self.has_name_server {
            return (0..self.instances.len()).collect();
        }
        let now = self.now;
        let member = |(index, instance): (u32, &mut Instance)| {
            let is_lost = instance.died_at.is_some_and(|at| now >= at + DEATH_NOTICED);
            NameMember {
                id: index.to_string().into(),
                state: if is_lost { MemberState::Lost } else { MemberState::Alive },
                connections: instance.clients.len() as u64,
                fitness: Fitness::Serves,
                report: (!is_lost).then(|| NameReport {
                    addresses: vec![Ipv4Addr::from_bits(index).into()],
                    is_ready: true,
                    is_levelling: instance.run.as_ref().is_some_and(|run| run.0.is_withdrawn()),
                    arrivals: instance.arrivals.update(instance.joins, now),
                    ..NameReport::default()
                }),
            }
        };
        let members: Vec<_> = (0..).zip(&mut self.instances).map(member).collect();
        let index = |address| match address {
            IpAddr::V4(address) => address.to_bits() as usize,
            IpAddr::V6(_) => unreachable!("all addresses are of IPv4"),
        };
        NameAnswer::decide(0, TTL, &members).addresses().into_iter().map(index).collect()
    }

    fn step(&mut self) {
        self.now += STEP;
        (0..self.instances.len()).for_each(|index| self.level(index));
        let (now, answer) = (self.now, self.answer());
        // Other users keep the caches filled, each at its own time.
        for (cached, expires_at) in self.caches.iter_mut().filter(|cache| now >= cache.1) {
            *expires_at = now + if cached.is_empty() { TTL.mul_f64(self.rng.f64()) } else { TTL };
            cached.clone_from(&answer);
        }
        for (_, client, former) in
            self.absent.extract_if(.., |absent| now >= absent.0).collect::<Vec<_>>()
        {
            let (cached, _) = &self.caches[client % self.caches.len()];
            let chosen = match self.choice {
                Choice::First => cached[self.rng.usize(..cached.len())],
                Choice::Lowest => cached[0],
                Choice::Former => former,
            };
            let instance = &mut self.instances[chosen];
            if instance.is_hidden || instance.died_at.is_some() {
                self.failed += 1;
                self.absent.push((now + RETRY, client, former));
            } else {
                instance.clients.push_back(client);
                instance.joins += 1;
            }
        }
    }

    fn loads(&self, index: usize) -> InstanceLoads {
        let mut others = self.counts();
        InstanceLoads { own: others.remove(index), held: 0, kept: 0, others }
    }

    fn level(&mut self, index: usize) {
        let (loads, now) = (self.loads(index), self.now);
        let instance = &mut self.instances[index];
        let Some((leveller, left, closed)) = &mut instance.run else {
            return;
        };
        *left += usize::try_from(leveller.take_batch().unwrap_or(0)).expect("a batch is small");
        let progress = JobProgress {
            now,
            left: *left,
            closed: *closed,
            held_elsewhere: 0,
            is_paused: false,
            is_finished: false,
        };
        if leveller.review(&loads, &progress).phase == JobPhase::Ended {
            (instance.stop, instance.run) = (leveller.stop(), None);
            return;
        }
        let due = CLOSES_PER_STEP.min(*left);
        (*left, *closed, self.closed) = (*left - due, *closed + due, self.closed + due);
        self.absent
            .extend(instance.clients.drain(..due).map(|client| (now + RETRY, client, index)));
    }

    /// Returns how long it has taken. `None`: five minutes were not enough.
    fn until(&mut self, holds: impl Fn(&Self) -> bool) -> Option<Duration> {
        let start = self.now;
        while !holds(self) && self.now < start + Duration::from_secs(300) {
            self.step();
        }
        holds(self).then(|| self.now - start)
    }

    fn run_level(&mut self) {
        self.step();
        let cache_time =
            if self.has_name_server { TTL + Duration::from_secs(1) } else { Duration::ZERO };
        for index in 0..self.instances.len() {
            let leveller = InstanceLeveller::new(&self.loads(index), cache_time, self.now);
            self.instances[index].run = Some((leveller, 0, 0));
        }
        let has_ended = |site: &Self| site.instances.iter().all(|instance| instance.run.is_none());
        self.until(|site| has_ended(site) && site.absent.is_empty()).expect("the run ends");
    }

    /// New clients connect, twenty a second.
    fn arrive(&mut self, count: u32) {
        let now = self.now;
        self.absent.extend((0..count).map(|client| (now + STEP * client / 2, client as usize, 0)));
    }
}

/// Clients that take the first or the lowest address, behind one resolver or many, with several
/// seeds.
fn sites(loads: &[usize]) -> impl Iterator<Item = Site> {
    let kinds =
        [Choice::First, Choice::Lowest].into_iter().flat_map(|choice| [(choice, 1), (choice, 50)]);
    kinds.flat_map(move |(choice, resolvers)| {
        (0..4).map(move |seed| Site::new(loads, choice, resolvers, seed))
    })
}

#[test]
fn the_clients_of_a_dead_instance_are_back_within_the_ttl_which_static_records_do_not_achieve() {
    for has_name_server in [true, false] {
        for mut site in
            sites(&[100; 3]).filter(|site| has_name_server || site.choice == Choice::Lowest)
        {
            site.has_name_server = has_name_server;
            site.step();
            let (now, dead) = (site.now, &mut site.instances[0]);
            dead.died_at = Some(now);
            site.absent.extend(dead.clients.drain(..).map(|client| (now + RETRY, client, 0)));
            let took = site.until(|site| site.absent.is_empty());
            let is_in_time = took.is_some_and(|took| took <= DEATH_NOTICED + TTL + RETRY);
            assert_eq!(is_in_time, has_name_server, "{:?}: {took:?}", site.choice);
        }
    }
}

#[test]
fn an_instance_that_clients_cannot_reach_costs_no_more_connects_than_with_static_records() {
    for hidden in 0..5 {
        let mut loads = [300, 100, 300, 100, 100];
        loads[hidden] = 0;
        let failed = |has_name_server| {
            let failed = sites(&loads).step_by(4).map(|mut site| {
                (site.has_name_server, site.instances[hidden].is_hidden) = (has_name_server, true);
                site.arrive(600);
                let end = site.now + 4 * TTL;
                site.until(|site| site.now >= end);
                site.failed
            });
            failed.collect::<Vec<_>>()
        };
        let (with, without) = (failed(true), failed(false));
        assert!(
            with.iter().zip(&without).all(|(with, without)| with <= without),
            "{with:?} {without:?}"
        );
    }
}

#[test]
fn new_clients_go_to_the_emptier_instances() {
    for mut site in sites(&[600, 0, 0]).filter(|site| site.choice == Choice::First) {
        site.arrive(1200);
        site.until(|site| site.absent.is_empty()).unwrap();
        // Static records would end at 1000/400/400.
        assert!(site.spread() < 0.25, "{:?}", site.counts());
    }
}

#[test]
fn levelling_ends_near_the_mean_whichever_address_clients_take() {
    for loads in [&[294, 0, 0][..], &[150, 150, 0], &[0, 200], &[900, 700, 400, 0, 0]] {
        for mut site in sites(loads) {
            let total: usize = loads.iter().sum();
            site.run_level();
            assert!(site.spread() <= 0.1, "{loads:?}, {:?}: {:?}", site.choice, site.counts());
            assert!(site.closed <= total * 3 / 2 && site.failed == 0, "{loads:?}: {}", site.closed);
            let fewest = site.caches.iter().map(|(cached, _)| cached.len()).min();
            assert!(fewest >= Some(loads.len().div_ceil(2).max(2)), "{loads:?}: {:?}", site.caches);
        }
    }
}

#[test]
fn levelling_needs_no_name_where_clients_spread_by_themselves() {
    for loads in [&[150, 150, 0][..], &[400, 0], &[500, 500, 500, 500, 500, 500, 500, 0]] {
        for seed in 0..8 {
            let mut site =
                Site { has_name_server: false, ..Site::new(loads, Choice::First, 1, seed) };
            site.run_level();
            assert!(site.spread() <= 0.1, "{loads:?}, seed {seed}: {:?}", site.counts());
        }
    }
}

#[test]
fn levelling_closes_about_what_it_announces_and_takes_no_chance_for_a_fault() {
    let cases =
        [&[200, 100, 0][..], &[75, 75, 0], &[400, 0], &[260, 170, 170], &[90, 90, 90, 90, 0]];
    for (loads, has_name_server) in
        cases.into_iter().flat_map(|loads| [(loads, true), (loads, false)])
    {
        let mut stopped = 0;
        for seed in 0..40 {
            let mut site = Site { has_name_server, ..Site::new(loads, Choice::First, 50, seed) };
            site.step();
            let announced = usize::try_from(site.loads(0).closes(has_name_server)).unwrap();
            site.run_level();
            let is_near = site.closed <= 2 * announced && announced <= 2 * site.closed;
            assert!(
                is_near,
                "{loads:?}, {has_name_server}, seed {seed}: {} for {announced}",
                site.closed
            );
            let mut stops = site.instances.iter().map(|instance| instance.stop);
            stopped += usize::from(stops.any(|stop| stop == Some(InstanceObstacle::ClientsReturn)));
        }
        assert!(stopped <= 1, "{loads:?}, {has_name_server}: {stopped} of 40 runs stopped");
    }
}

#[test]
fn levelling_without_a_name_stops_after_one_batch_that_comes_back() {
    let mut site =
        Site { has_name_server: false, ..Site::new(&[200, 50, 50], Choice::Former, 1, 0) };
    site.run_level();
    assert_eq!((site.instances[0].stop, site.closed), (Some(InstanceObstacle::ClientsReturn), 20));
}

#[test]
fn levelling_stops_after_one_batch_that_comes_back_or_stays_away() {
    for (choice, is_hidden, stop) in [
        (Choice::Former, false, InstanceObstacle::ClientsReturn),
        (Choice::First, true, InstanceObstacle::ClientsAway),
    ] {
        let mut site = Site::new(&[1000, 0], choice, 1, 0);
        site.instances[1].is_hidden = is_hidden;
        site.run_level();
        assert_eq!((site.instances[0].stop, site.closed), (Some(stop), 50));
        assert_eq!(site.counts(), [1000, 0]);
    }
}

//! Test: when EMQX splits, heals, gains a node or evacuates one, no client is worse off with the
//! routing probe, `empty_after` and `empty_evacuating_after` than behind the same tier without
//! them.
//!
//! Each device receives one acknowledged message a second, from any device that is connected. What
//! becomes of those messages and of the sessions follows from the record of the connections and
//! from the [`Incident`].

use super::brokers::{Brokers, Link, LinkEnd, broker_at, endpoint};
use super::devices::Device;
use super::incidents::{Delivery, EVACUATION_WAIT, Incident, RESTART_TIME, Split};
use super::logins::{Conduct, Refusal};
use super::seeds::Seeds;
use super::threads::{Ms, now_ms, sleep_ms};
use super::world::{Setup, World};
use fastrand::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::Sum;
use std::sync::Arc;
use tidegate_tier::closing::brake::FIRST_CLIENTS;
use tidegate_tier::endpoint::Target;
use tidegate_tier::event::PoolEvent;
use tidegate_tier::health::routing::ProbeObstacle;

const SEEDS: u64 = 6;

/// The devices are in by then, and the probe has heard all brokers.
const BEGIN: Ms = 10_000;

/// The play ends this long after the incident.
const AFTER: Ms = 20_000;

const PROBE: &str = "health.probe = 'http'\nhealth.routing.topic = 'probe'";

#[derive(Clone, Debug)]
struct Scenario {
    setup: Setup,
    /// The devices of each broker before the incident.
    old: Vec<u32>,
    incident: Incident,
    empty_after_s: u32,
    patience: Option<Ms>,
    /// The least and the most time that a device needs to come back.
    absence: (Ms, Ms),
    /// The time between two new devices, and between two that lose their connection by themselves.
    arrivals: Option<Ms>,
    dropouts: Option<Ms>,
}

fn split(brokers: usize, drops_packets: bool, rng: &mut Rng) -> Split {
    let apart = rng.usize(1..=brokers / 2);
    let lasts = if drops_packets { rng.u32(20_000..170_000) } else { rng.u32(5000..80_000) };
    let declared_after = if drops_packets { rng.u32(120_000..143_000) } else { 0 };
    Split {
        apart: rng.choose_multiple(0..brokers, apart).into_iter().collect(),
        during: BEGIN..BEGIN + lasts,
        declared_at: (declared_after < lasts).then_some(BEGIN + declared_after),
        autoheal: rng.u32(6000..11_000),
        locked: [75, 100][rng.usize(..2)],
    }
}

impl Scenario {
    fn generate(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let brokers = [3, 3, 4, 5][rng.usize(..4)];
        let level = rng.u32(8..25);
        let is_uneven = rng.u8(..3) == 0;
        let mut old: Vec<_> = (0..brokers)
            .map(|_| if is_uneven { rng.u32(..3) * rng.u32(..30) } else { level })
            .collect();
        let node = rng.usize(..brokers);
        let incident = match seed % 6 {
            0..4 => Incident::Split(split(brokers, seed % 6 < 2, rng)),
            4 => {
                old[node] = 0;
                let during = BEGIN..BEGIN + rng.u32(3000..45_000);
                Incident::Join { node, during, knows_users: rng.bool() }
            }
            _ => {
                let leaves_dns_at = (rng.u8(..4) > 0).then(|| BEGIN + rng.u32(..20_000));
                Incident::Evacuation { node, at: BEGIN + 6000, leaves_dns_at }
            }
        };
        Self {
            setup: Setup::new(seed, rng.usize(1..=3), brokers),
            old,
            incident,
            empty_after_s: [5, 10, 60][rng.usize(..3)],
            patience: [None, Some(5000), Some(30_000)][rng.usize(..3)],
            absence: [(0, 20), (1000, 1000), (1000, 5000), (5000, 12_000)][rng.usize(..4)],
            arrivals: rng.bool().then(|| rng.u32(1000..6000)),
            dropouts: (rng.u8(..4) == 0).then(|| rng.u32(5000..20_000)),
        }
    }

    /// Three instances, and three brokers with so many devices each, which are back after a second.
    fn example(each: u32, incident: Incident) -> Self {
        Self {
            setup: Setup::new(0, 3, 3),
            old: vec![each; 3],
            incident,
            empty_after_s: 5,
            patience: None,
            absence: (1000, 1000),
            arrivals: None,
            dropouts: None,
        }
    }

    /// The device with this id, which is the same in each play of the scenario.
    fn device(&self, id: u32) -> Device {
        let mut rng = Rng::with_seed(self.setup.seed << 16 | u64::from(id));
        let absence = rng.u32(self.absence.0..=self.absence.1);
        let device = if rng.bool() { Device::with_will(id) } else { Device::plain(id) };
        let keeps_session = rng.bool();
        Device {
            keeps_session,
            absence: Some((absence, absence)),
            patience: self.patience,
            ..device
        }
    }

    fn setup(&self, has_features: bool, play: u64) -> Setup {
        let pool_settings = if has_features {
            let after = self.empty_after_s;
            format!(
                "{PROBE}\nhealth.routing.empty_after = '{after}s'\nempty_evacuating_after = '5s'"
            )
        } else {
            "health.probe = 'http'".to_owned()
        };
        let setup =
            Setup { seed: self.setup.seed ^ play << 40, pool_settings, ..self.setup.clone() };
        // `empty_evacuating_after` is meant for holds.
        if has_features { setup.holding() } else { setup }
    }

    fn play(&self, has_features: bool, play: u64) -> Outcome {
        let scenario = self.clone();
        self.setup(has_features, play).run(move |world| async move {
            scenario.begin(&world).await;
            let mut has_chosen_doomed_side = false;
            let mut next_id = scenario.old.iter().sum();
            let mut arrivals = Vec::new();
            while now_ms() < scenario.incident.end() + AFTER {
                let from = now_ms();
                sleep_ms(250).await;
                let is_due =
                    |every: Option<Ms>| every.is_some_and(|gap| from / gap < now_ms() / gap);
                if is_due(scenario.arrivals) {
                    world.arrive(scenario.device(next_id), None);
                    arrivals.push((next_id as usize, now_ms()));
                    next_id += 1;
                }
                if is_due(scenario.dropouts) {
                    drop_out(
                        &mut world.brokers.lock(),
                        now_ms() as usize % (next_id as usize).max(1),
                    );
                }
                has_chosen_doomed_side |= prefers_doomed_side(&world, &scenario.incident);
            }
            let brokers = world.brokers.lock();
            let outcome = Outcome::of(&brokers).with_waits(&brokers, &arrivals);
            Outcome { has_chosen_doomed_side, ..outcome }
        })
    }

    /// Puts the old devices on their brokers, and starts the incident.
    async fn begin(&self, world: &Arc<World>) {
        let mut ids = 0..;
        for (broker, count) in self.old.iter().enumerate() {
            let others = || (0..self.old.len()).filter(|other| *other != broker);
            for other in others() {
                world.order_for(other, "drain").await;
            }
            sleep_ms(300).await;
            let devices = ids.by_ref().take(*count as usize).map(|id| (self.device(id), None));
            world.populate(devices.collect::<Vec<_>>(), 20).await;
            for other in others() {
                world.order_for(other, "undrain").await;
            }
            sleep_ms(100).await;
        }
        world.brokers.lock().incident = self.incident.clone();
        world.outside.spawn(run_incident(Arc::clone(world), self.incident.clone()));
    }
}

async fn sleep_until(at: Ms) {
    sleep_ms(at.saturating_sub(now_ms())).await;
}

/// DNS lists all brokers but this one from now on.
async fn list_all_but(world: &World, missing: Option<usize>) {
    let listed = (0..world.setup.brokers).filter(|broker| Some(*broker) != missing);
    let targets: Vec<_> = listed.map(endpoint).map(Target::plain).collect();
    for process in world.running(None) {
        process.pool().events().send(PoolEvent::Resolved(targets.clone())).await.unwrap();
        // Their caches do not expire together.
        sleep_ms(fastrand::u32(..1000)).await;
    }
}

/// The parts of an incident that the brokers do not ask it about.
async fn run_incident(world: Arc<World>, incident: Incident) {
    match incident {
        Incident::Join { node, ref during, .. } => {
            list_all_but(&world, Some(node)).await;
            sleep_until(during.start).await;
            list_all_but(&world, None).await;
        }
        Incident::Evacuation { node, at, leaves_dns_at } => {
            if let Some(at) = leaves_dns_at {
                sleep_until(at).await;
                list_all_but(&world, Some(node)).await;
            }
            sleep_until(at + EVACUATION_WAIT).await;
            world.brokers.lock().close_all(node, LinkEnd::Cut);
        }
        Incident::Nothing | Incident::Split(_) => {}
    }
    if let Some((at, nodes)) = incident.restart() {
        sleep_until(at).await;
        for node in nodes {
            world.brokers.lock().kill(node);
        }
        sleep_ms(RESTART_TIME).await;
        world.revive_brokers();
    }
}

fn drop_out(brokers: &mut Brokers, device: usize) {
    if let Some(number) = brokers.links.iter().rposition(|link| link.device == device) {
        brokers.end_by_broker(number, LinkEnd::Cut);
    }
}

/// Whether the probe sends the new clients to the side that EMQX would restart.
fn prefers_doomed_side(world: &World, incident: &Incident) -> bool {
    let Incident::Split(Split { apart, .. }) = incident else {
        return false;
    };
    world.running(None).iter().any(|process| {
        let routing = Arc::clone(&process.pool().snapshot().borrow().routing);
        let chosen = routing.split.iter().flat_map(|split| &split.cluster);
        chosen.copied().any(|broker| apart.contains(&broker_at(broker)))
    })
}

/// What has happened to one device, or to several.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Harm {
    offline_s: f64,
    sessions: f64,
    messages: f64,
    wills: f64,
}

impl Harm {
    fn combine(self, other: Self, with: fn(f64, f64) -> f64) -> Self {
        Self {
            offline_s: with(self.offline_s, other.offline_s),
            sessions: with(self.sessions, other.sessions),
            messages: with(self.messages, other.messages),
            wills: with(self.wills, other.wills),
        }
    }

    /// Beyond chance: ties put a device or two on other brokers, and a planned close takes half a
    /// second longer.
    fn is_worse_than(&self, reference: &Self) -> bool {
        self.offline_s > 1.1 * reference.offline_s + 15.0
            || self.sessions > reference.sessions + 2.0
            || self.messages > 1.05 * reference.messages + 15.0
            || self.wills > reference.wills + 2.0
    }
}

impl Sum for Harm {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| sum.combine(one, |left, right| left + right))
    }
}

#[derive(Clone, Debug, Default)]
struct Outcome {
    by_device: Vec<Harm>,
    /// The connections that a job has closed, and those of them in a split that was not declared
    /// yet.
    closed: usize,
    closed_too_early: usize,
    /// The devices that lost their connection in such a split, for any cause.
    locked_out: BTreeSet<usize>,
    has_chosen_doomed_side: bool,
}

/// When the device lost this connection.
fn left_at(link: &Link) -> Ms {
    link.left_at.into_iter().chain(link.end.map(|(at, _)| at)).min().unwrap_or(Ms::MAX)
}

impl Outcome {
    fn of(brokers: &Brokers) -> Self {
        let mut outcome =
            Self { by_device: vec![Harm::default(); brokers.devices.len()], ..Self::default() };
        let undeclared = match &brokers.incident {
            Incident::Split(split) => split.undeclared(),
            _ => 0..0,
        };
        for link in &brokers.links {
            let harm = &mut outcome.by_device[link.device];
            let back_at = link.next.map_or_else(now_ms, |next| brokers.links[next].accepted_at);
            harm.offline_s += f64::from(back_at.saturating_sub(left_at(link))) / 1000.0;
            harm.wills += f64::from(u8::from(link.will_at.is_some()));
            if brokers.devices[link.device].keeps_session && !hands_on_session(brokers, link) {
                harm.sessions += 1.0;
            }
            outcome.closed += usize::from(link.close.is_some());
            if undeclared.contains(&left_at(link)) {
                outcome.closed_too_early += usize::from(link.close.is_some());
                outcome.locked_out.insert(link.device);
            }
        }
        for now in (BEGIN..now_ms()).step_by(1000) {
            outcome.add_lost_messages(brokers, now);
        }
        outcome
    }

    /// Adds the time until each new device first got in. Otherwise a tier that keeps devices out
    /// would spare them all harm.
    fn with_waits(mut self, brokers: &Brokers, arrivals: &[(usize, Ms)]) -> Self {
        for &(device, arrived_at) in arrivals {
            let first = brokers.links.iter().find(|link| link.device == device);
            let waited = first.map_or_else(now_ms, |link| link.accepted_at) - arrived_at;
            self.by_device[device].offline_s += f64::from(waited) / 1000.0;
            self.by_device[device].messages += f64::from(waited / 1000);
        }
        self
    }

    fn add_lost_messages(&mut self, brokers: &Brokers, now: Ms) {
        let is_latest = |link: &&Link| {
            link.accepted_at <= now
                && link.next.is_none_or(|next| brokers.links[next].accepted_at > now)
        };
        let latest: Vec<_> = brokers.links.iter().filter(is_latest).collect();
        let mut senders = BTreeMap::<usize, f64>::new();
        for link in latest.iter().filter(|link| now < left_at(link)) {
            *senders.entry(link.broker).or_default() += 1.0;
        }
        let all: f64 = senders.values().sum();
        for link in latest {
            let is_kept =
                brokers.devices[link.device].keeps_session && hands_on_session(brokers, link);
            for (from, count) in &senders {
                match brokers.incident.delivery(*from, link.broker, link.accepted_at, now) {
                    Delivery::At(at) if is_kept || at < left_at(link) => {}
                    _ => self.by_device[link.device].messages += count / all,
                }
            }
        }
    }

    fn harm(&self, except: &BTreeSet<usize>) -> Harm {
        let devices = self.by_device.iter().enumerate();
        devices.filter(|(device, _)| !except.contains(device)).map(|(_, harm)| *harm).sum()
    }
}

/// Whether the device's next connection finds the session of this one.
fn hands_on_session(brokers: &Brokers, link: &Link) -> bool {
    let next = link.next.map(|next| &brokers.links[next]);
    let lasted = link.accepted_at..next.map_or(Ms::MAX, |next| next.accepted_at);
    let incident = &brokers.incident;
    let is_wiped = incident
        .restart()
        .is_some_and(|(at, nodes)| nodes.contains(&link.broker) && lasted.contains(&at));
    !is_wiped
        && next.is_none_or(|next| !incident.separates(link.broker, next.broker, next.accepted_at))
}

/// The costs that docs/emqx.md admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    NoWorse,
    /// Only the devices are worse off that had to reconnect before EMQX had declared the split.
    FirstClientsLockedOut,
    /// The probe has sent the new clients to the side with the most connections, which has no more
    /// nodes. No client was moved.
    ChoiceOfSide,
    Worse,
}

struct Comparison {
    verdict: Verdict,
    with: Outcome,
    without: Outcome,
}

impl Comparison {
    fn of(scenario: &Scenario) -> Self {
        let (with, without) = (scenario.play(true, 0), scenario.play(false, 0));
        let nobody = BTreeSet::new();
        let is_worse = |except| with.harm(except).is_worse_than(&without.harm(except));
        // Where a device lands after its broker has restarted is chance, and decides much of a
        // single play.
        let is_worse_than_any = |except| {
            let others = (1..4).map(|play| scenario.play(false, play).harm(except));
            let worst =
                others.fold(without.harm(except), |worst, one| worst.combine(one, f64::max));
            with.harm(except).is_worse_than(&worst)
        };
        // Each job has its first clients, and one more after each of two minutes. If a quarter gets
        // in, the brake's own tests have the odds.
        let has_escaped_brake = match &scenario.incident {
            Incident::Split(Split { locked: 100, apart, .. }) => {
                with.closed_too_early > scenario.setup.instances * apart.len() * (FIRST_CLIENTS + 2)
            }
            _ => false,
        };
        let verdict = if has_escaped_brake {
            Verdict::Worse
        } else if !is_worse(&nobody) {
            Verdict::NoWorse
        } else if with.has_chosen_doomed_side && with.closed == 0 {
            Verdict::ChoiceOfSide
        } else if !with.locked_out.is_empty() && !is_worse(&with.locked_out) {
            Verdict::FirstClientsLockedOut
        } else if is_worse_than_any(&with.locked_out) {
            Verdict::Worse
        } else if with.locked_out.is_empty() {
            Verdict::NoWorse
        } else {
            Verdict::FirstClientsLockedOut
        };
        Self { verdict, with, without }
    }
}

#[test]
fn no_incident_is_worse_with_the_probe_and_its_keys() {
    let seeds = Seeds::of("no_incident", SEEDS);
    let results = seeds.play(|seed| Comparison::of(&Scenario::generate(seed)));
    let mut verdicts = BTreeMap::<_, usize>::new();
    let mut sums = BTreeMap::<_, [Harm; 2]>::new();
    let mut early = BTreeMap::<_, usize>::new();
    let mut failed = BTreeSet::new();
    for (seed, Comparison { verdict, with, without }) in &results {
        let scenario = Scenario::generate(*seed);
        let harms = [with, without].map(|outcome| outcome.harm(&BTreeSet::new()));
        let kind = match &scenario.incident {
            Incident::Split(split) if split.undeclared().is_empty() => "resets",
            Incident::Split(_) => "packets dropped",
            Incident::Join { .. } => "join",
            Incident::Evacuation { .. } | Incident::Nothing => "evacuation",
        };
        let sum = sums.entry(kind).or_default();
        *sum = [0, 1].map(|side| [sum[side], harms[side]].into_iter().sum());
        *verdicts.entry(*verdict).or_default() += 1;
        if with.closed_too_early > 0 {
            *early.entry(with.closed_too_early.div_ceil(scenario.setup.instances)).or_default() +=
                1;
        }
        if *verdict == Verdict::Worse {
            println!(
                "seed {seed}: {scenario:?}\nwith and without: {harms:.0?}, {} closed\n",
                with.closed
            );
            failed.insert(*seed);
        }
    }
    println!("seeds {:?}: {verdicts:?}\nwith and without: {sums:#.0?}", seeds.range());
    println!(
        "seeds by the clients that each instance has closed in an undeclared split: {early:?}"
    );
    seeds.assert_none_fails(&failed);
}

fn silent_split(lasts: Ms, declared_after: Option<Ms>) -> Incident {
    Incident::Split(Split {
        apart: [2].into(),
        during: BEGIN..BEGIN + lasts,
        declared_at: declared_after.map(|after| BEGIN + after),
        autoheal: 8000,
        locked: 100,
    })
}

#[test]
fn a_split_that_is_never_declared_costs_the_first_clients_of_each_instance_and_no_others() {
    for absence in [0, 1000, 10_000] {
        let scenario = Scenario::example(60, silent_split(50_000, None));
        let outcome = Scenario { absence: (absence, absence), ..scenario }.play(true, 0);
        assert_eq!(outcome.closed, 3 * FIRST_CLIENTS, "{absence}");
        assert_eq!(outcome.harm(&outcome.locked_out), Harm::default(), "{absence}");
    }
}

#[test]
fn a_paused_job_says_why_and_goes_on_when_the_split_is_declared() {
    let scenario = Scenario::example(30, silent_split(90_000, Some(50_000)));
    scenario.setup(true, 0).run(|world| async move {
        scenario.begin(&world).await;
        sleep_until(BEGIN + 35_000).await;
        // New clients show that the other brokers work. If those are silent, the job ends for lack
        // of a target.
        world.populate((100..130).map(|id| (Device::plain(id), None)), 1).await;
        sleep_until(BEGIN + 45_000).await;
        let closer = Arc::clone(&world.process(0).lifecycle.closer);
        let job = closer.jobs("").remove(0);
        let why = "3 of the last 3 closed clients that came back got no broker";
        assert_eq!((&*job.phase, job.why.as_deref()), ("paused", Some(why)));
        assert_eq!(closer.problems().count(), 1);
        sleep_until(BEGIN + 55_000).await;
        assert_eq!((world.brokers.lock().connections(2), closer.problems().count()), (0, 0));
    });
}

#[test]
fn an_evacuated_node_causes_no_will_whenever_it_leaves_dns() {
    for leaves_dns_at in [BEGIN, BEGIN + 7000, BEGIN + 13_000] {
        let at = BEGIN + 6000;
        let incident = Incident::Evacuation { node: 2, at, leaves_dns_at: Some(leaves_dns_at) };
        let outcome = Scenario::example(40, incident).play(true, 0);
        assert_eq!(outcome.closed, 40, "{leaves_dns_at}");
        assert!(outcome.harm(&BTreeSet::new()).wills < 1.0, "{leaves_dns_at}");
    }
}

#[test]
fn two_jobs_at_one_broker_close_at_the_whole_rate() {
    let incident = Incident::Evacuation { node: 2, at: BEGIN, leaves_dns_at: Some(BEGIN) };
    let scenario = Scenario::example(150, incident);
    let mut setup =
        Setup { instances: 1, settings: "drain.rate = 10".to_owned(), ..scenario.setup(true, 0) };
    setup.pool_settings += "\nempty_vanished_after = '5s'";
    setup.run(|world| async move {
        scenario.begin(&world).await;
        sleep_until(BEGIN + 25_000).await;
        assert_eq!(world.closed(), 150);
    });
}

#[test]
fn a_node_that_only_old_subscriptions_reach_gets_no_client() {
    let Incident::Split(split) = silent_split(25_000, Some(0)) else { unreachable!() };
    let incident = Incident::Split(Split { autoheal: 60_000, ..split });
    let scenario = Scenario::example(5, incident);
    scenario.setup(true, 0).run(|world| async move {
        scenario.begin(&world).await;
        sleep_until(BEGIN + 80_000).await;
        world.populate((100..130).map(|id| (Device::plain(id), None)), 1).await;
        assert_eq!(world.brokers.lock().connections(2), 0);
        sleep_until(BEGIN + 110_000).await;
        assert!(world.is_whole(), "after its restart");
    });
}

/// Where the guess that a refusing node has not joined is wrong.
#[test]
fn a_changed_password_of_the_probe_keeps_a_restarted_broker_waiting_for_four_rounds_at_most() {
    // The health checks see a slow restart. A quick one shows in the end of the probe's connection,
    // if that has lasted.
    for (at, outage) in [(BEGIN, 7000), (2 * BEGIN, RESTART_TIME)] {
        let setup = Setup { pool_settings: PROBE.to_owned(), ..Setup::new(0, 2, 3) };
        setup.run(async move |world| {
            sleep_until(at).await;
            world.brokers.lock().subscribers.refuses_password = true;
            world.kill_brokers(2..3);
            sleep_ms(outage).await;
            world.revive_brokers();
            sleep_ms(5000).await;
            assert!(!world.is_whole(), "{outage}");
            assert!(world.wait_until(15_000, || world.is_whole()).await, "{outage}");
        });
    }
}

#[test]
fn connections_of_the_probe_that_throw_each_other_out_are_reported() {
    Setup { pool_settings: PROBE.to_owned(), ..Setup::new(0, 2, 3) }.run(|world| async move {
        world.brokers.lock().subscribers.share_client_id = true;
        world.brokers.lock().subscribers.kill(0);
        sleep_ms(45_000).await;
        for _ in 0..10 {
            let routing = Arc::clone(&world.process(0).pool().snapshot().borrow().routing);
            assert_eq!(routing.obstacles.values().min(), Some(&ProbeObstacle::Closed));
            assert!(world.is_whole(), "all brokers are used");
            sleep_ms(5000).await;
        }
    });
}

#[test]
fn a_device_over_its_quota_is_not_banned_for_the_retries_of_the_tier() {
    Setup { back_off: 5000..5001, ..Setup::new(0, 1, 3) }.run(|world| async move {
        for broker in 0..3 {
            let refuses_devices = Some((100, Refusal::Connack(0x97)));
            let conduct = Conduct { during: 0..Ms::MAX, refuses_devices, ..Conduct::default() };
            world.brokers.lock().desks.entry(broker).or_default().conduct = conduct;
        }
        world.arrive(Device::plain(0), None);
        sleep_ms(120_000).await;
        let brokers = world.brokers.lock();
        assert!(brokers.logins.refused >= 24);
        assert!(!brokers.desks.values().any(|desk| desk.has_banned(0)));
    });
}

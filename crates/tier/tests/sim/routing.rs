//! Generated splits of a broker cluster. Three members run the routing probe and the pool's state,
//! with losses of their own, while clients come and go by least connections.

use crate::seeds::seeds;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use tidegate_tier::balance::Eligibility;
use tidegate_tier::endpoint::{EndpointId, Target};
use tidegate_tier::event::{PoolEvent, ProbeResult};
use tidegate_tier::health::outlier::OutlierSettings;
use tidegate_tier::health::pool_state::{PoolState, PoolStateSettings};
use tidegate_tier::health::probe_verdict::Thresholds;
use tidegate_tier::health::routing::{PARTNERS_MAX, ProbeRound, RoutedBroker, RoutingJudge, STEPS};

const MEMBERS: usize = 3;

/// Three rounds to cut off and two to come back, and the same again if the clients' moves change
/// which side is fuller.
const SETTLING_ROUNDS: usize = 10;

fn id(broker: usize) -> EndpointId {
    EndpointId(([10, 0, 0, u8::try_from(broker).expect("at most 100")], 1883).into())
}

fn index(broker: EndpointId) -> usize {
    match broker.addr().ip() {
        std::net::IpAddr::V4(address) => address.octets()[3].into(),
        std::net::IpAddr::V6(_) => unreachable!(),
    }
}

struct Member {
    judge: RoutingJudge,
    pool: PoolState,
}

struct Site {
    rng: fastrand::Rng,
    now: Instant,
    members: Vec<Member>,
    connections: Vec<u64>,
    loss: f64,
}

impl Site {
    #[expect(clippy::disallowed_methods, reason = "any instant does as a beginning")]
    fn new(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let brokers = if rng.u8(..20) == 0 { rng.usize(14..=100) } else { rng.usize(2..=13) };
        let now = Instant::now();
        let members = (0..MEMBERS).map(|_| Member::new(brokers, now)).collect();
        let (level, spread) = (rng.u64(..300), rng.choice([1, 2, 300]).expect("not empty"));
        let connections = (0..brokers).map(|_| level + rng.u64(..spread)).collect();
        let loss = rng.choice([0.0, 0.05]).expect("not empty");
        Self { rng, now, members, connections, loss }
    }

    /// One round on each member. Returns the brokers that each has cut off.
    fn round(&mut self, hears: &[Vec<bool>]) -> Vec<BTreeSet<usize>> {
        let brokers = self.connections.len();
        self.now += Duration::from_secs(5);
        let mut cut_off = Vec::new();
        for member in &mut self.members {
            let mut round = ProbeRound::new((0..brokers).map(id), self.now);
            for step in 0..STEPS {
                let missing: Vec<_> = round.missing().collect();
                assert!(missing.len() <= brokers * (PARTNERS_MAX + 1), "traffic in step {step}");
                for route in missing {
                    if hears[index(route.from)][index(route.to)] && self.rng.f64() >= self.loss {
                        member.judge.record_arrival(&mut round, route);
                    }
                }
            }
            for route in member.judge.renewals().collect::<Vec<_>>() {
                if hears[index(route.from)][index(route.to)] {
                    member.judge.record_renewal(route);
                }
            }
            member.judge.end_round(&round, |broker| self.connections[index(broker)]);
            member.pool.apply(PoolEvent::Routed(member.judge.verdict().into()), &[], self.now);
            let open = member.with(Eligibility::Open);
            assert!(!open.is_empty(), "no broker is left");
            // A client of this member leaves, and comes back to the emptiest broker.
            let left = self.rng.usize(..brokers);
            if self.connections[left] > 0 {
                self.connections[left] -= 1;
                let emptiest = open.into_iter().min_by_key(|broker| self.connections[*broker]);
                self.connections[emptiest.expect("one is open")] += 1;
            }
            cut_off.push(member.with(Eligibility::LastResort));
        }
        cut_off
    }

    /// Who hears whom, and the side of each broker if the split is a clean one.
    fn fault(&mut self) -> (Vec<Vec<bool>>, Option<Vec<usize>>) {
        let (brokers, rng) = (self.connections.len(), &mut self.rng);
        let side_count = rng.usize(1..=3);
        let sides: Vec<_> = (0..brokers).map(|_| rng.usize(..side_count)).collect();
        let mut hears: Vec<Vec<_>> =
            sides.iter().map(|from| sides.iter().map(|to| from == to).collect()).collect();
        if rng.bool() {
            return (hears, Some(sides));
        }
        let flips = rng.choice([1, 2, brokers, brokers * brokers]).expect("not empty");
        for _ in 0..flips {
            hears[rng.usize(..brokers)][rng.usize(..brokers)] ^= true;
        }
        (hears, None)
    }
}

impl Member {
    fn new(brokers: usize, now: Instant) -> Self {
        let settings = PoolStateSettings {
            is_affinity_strict: false,
            name: "emqx".into(),
            thresholds: Thresholds::new(2, 3),
            outlier: OutlierSettings::default(),
        };
        let mut pool = PoolState::new(settings, 1);
        pool.apply(
            PoolEvent::Resolved((0..brokers).map(id).map(Target::plain).collect()),
            &[],
            now,
        );
        for broker in 0..brokers {
            pool.probed(id(broker), ProbeResult::Up(Duration::from_millis(1)), now);
        }
        let mut judge = RoutingJudge::default();
        let routed = (0..brokers).map(|broker| RoutedBroker { id: id(broker), is_backup: false });
        judge.set_brokers(&routed.collect::<Vec<_>>());
        Self { judge, pool }
    }

    fn with(&self, eligibility: Eligibility) -> BTreeSet<usize> {
        let listings = self.pool.listings().into_iter();
        listings.filter(|one| one.eligibility == eligibility).map(|one| index(one.id)).collect()
    }
}

#[test]
fn generated_splits_leave_a_broker_do_not_flap_and_end_with_their_cause() {
    let (mut with_cut_off, mut only_reported, mut failed) = (0, 0, Vec::new());
    let seeds = seeds(64);
    for seed in seeds.clone() {
        let mut site = Site::new(seed);
        let brokers = site.connections.len();
        let whole = vec![vec![true; brokers]; brokers];
        for _ in 0..4 {
            assert!(site.round(&whole).iter().all(BTreeSet::is_empty), "seed {seed}: all hear all");
        }
        let (hears, sides) = site.fault();
        for _ in 0..SETTLING_ROUNDS {
            site.round(&hears);
        }
        let rounds: Vec<_> = (0..16).map(|_| site.round(&hears)).collect();
        // Clients that move can still make a result certain or uncertain, once. Members must never
        // choose different sides.
        let results: BTreeSet<_> =
            rounds.iter().flatten().filter(|cut_off| !cut_off.is_empty()).collect();
        let flaps = (0..MEMBERS).any(|member| {
            rounds.windows(2).filter(|pair| pair[0][member] != pair[1][member]).count() > 1
        });
        if results.len() > 1 || flaps {
            failed.push(format!("seed {seed}: {rounds:?}"));
        }
        let settled = &rounds[rounds.len() - 1];
        if let Some(sides) = sides.filter(|_| !settled[0].is_empty() && brokers <= PARTNERS_MAX + 1)
        {
            let used = (0..brokers).filter(|broker| !settled[0].contains(broker));
            let chosen = sides[used.clone().next().unwrap()];
            let whole_side = (0..brokers).filter(|broker| sides[*broker] == chosen);
            assert!(used.eq(whole_side), "seed {seed}: exactly one side is used");
        }
        let is_reported = site.members[0].judge.verdict().split.is_some();
        with_cut_off += u64::from(!settled[0].is_empty());
        only_reported += u64::from(settled[0].is_empty() && is_reported);
        for _ in 0..3 {
            site.round(&whole);
        }
        assert!(site.round(&whole).iter().all(BTreeSet::is_empty), "seed {seed}: healed");
        assert_eq!(site.members[0].judge.verdict().split, None, "seed {seed}: healed");
    }
    println!(
        "routing: seeds {seeds:?}, {with_cut_off} with brokers cut off, {only_reported} only reported"
    );
    assert!(failed.is_empty(), "{} seeds:\n{}", failed.len(), failed.join("\n"));
    assert!(seeds.count() < 64 || with_cut_off > 0 && only_reported > 0);
}

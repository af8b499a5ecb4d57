//! A tier, its health check and a timeline: how they are generated, and how they are played.

use super::fleet::{self, Client, ClientKind};
use super::haproxy::{Check, Haproxy};
use super::judge::{Judge, Outcome};
use super::tally::Tally;
use super::timeline::{CALM, Fault, PortState, Timeline};
use crate::simulation::threads::{Ms, now_ms, sleep_ms};
use crate::simulation::world::{Balancer, Listener, Setup, World};
use fastrand::Rng;

/// For how long clients go on arriving after the last fault.
pub(super) const AFTERMATH: Ms = 15_000;

/// `join_timeout`, and the slowest CONNACK.
pub(super) const SEARCH_MAX: Ms = 20_000 + 6000;

#[derive(Clone, Debug)]
pub(super) struct Scenario {
    pub(super) seed: u64,
    pub(super) instances: usize,
    pub(super) brokers: usize,
    pub(super) check: Check,
    pub(super) timeline: Timeline,
    /// The mean time between two clients.
    pub(super) pace: Ms,
    /// Each client is of one of these kinds.
    pub(super) kinds: &'static [ClientKind],
    pub(super) listener: Listener,
    /// The first instance reaches no other, from the first fault until the last client has come.
    pub(super) has_member_cut_off: bool,
}

impl Scenario {
    pub(super) fn generate(seed: u64) -> Self {
        let rng = &mut Rng::with_seed(seed);
        let brokers = rng.usize(1..=3);
        let mut check = if rng.u8(..3) == 0 { Check::TCP } else { Check::HTTP };
        if rng.u8(..3) == 0 {
            check.inter = [1000, 2000, 3000, 5000][rng.usize(..4)];
            check.fastinter = rng.bool().then(|| check.inter / rng.u32(1..=4));
            check.rise = rng.u32(1..=4);
            check.fall = rng.u32(1..=5);
        }
        Self {
            seed,
            instances: [1, 1, 2, 3][rng.usize(..4)],
            brokers,
            check,
            timeline: Timeline::generate(rng, brokers),
            pace: [50, 250, 1000][rng.usize(..3)],
            // The TCP check is not for brokers that accept every password while they start.
            kinds: if check.is_http { &ClientKind::ALL } else { &ClientKind::ALL[1..] },
            listener: if rng.u8(..4) == 0 { Listener::Tcp } else { Listener::Mqtt },
            has_member_cut_off: false,
        }
    }

    pub(super) fn with_member_cut_off(self) -> Self {
        Self { instances: self.instances.max(2), has_member_cut_off: true, ..self }
    }

    /// Faults of all brokers that follow each other, each with its length, its API and its MQTT
    /// port. The seed moves them against the health checks.
    pub(super) fn in_a_row(
        seed: u64,
        (instances, brokers): (usize, usize),
        check: Check,
        faults: &[(Ms, PortState, PortState)],
    ) -> Self {
        let mut start = CALM + 200 * u32::try_from(seed % 10).unwrap();
        let faults = faults.iter().map(|&(length, api, mqtt)| {
            start += length;
            Fault { during: start - length..start, brokers: 0..brokers, api, mqtt }
        });
        let timeline = Timeline(faults.collect());
        let kinds = &[ClientKind::Login, ClientKind::Sensor, ClientKind::Impatient];
        Self {
            seed,
            instances,
            brokers,
            check,
            timeline,
            pace: 100,
            kinds,
            listener: Listener::Mqtt,
            has_member_cut_off: false,
        }
    }

    /// When the check that was under way at the end of the last fault, and `rise` more, are over.
    pub(super) fn recovered_at(&self) -> Ms {
        self.timeline.end() + (self.check.rise + 1) * self.check.inter
    }

    /// The keys for the check. Where HAProxy's file has no option, the tier's has no key.
    fn pool_settings(&self) -> String {
        let Check { is_http, inter, fastinter, rise, fall } = self.check;
        let usual = Check::HTTP;
        let keys = [
            is_http.then(|| "health.probe = 'http'".to_owned()),
            (inter != usual.inter).then(|| format!("health.interval = '{inter}ms'")),
            fastinter.map(|fastinter| format!("health.fast_interval = '{fastinter}ms'")),
            (rise != usual.rise).then(|| format!("health.rise = {rise}")),
            (fall != usual.fall).then(|| format!("health.fall = {fall}")),
        ];
        keys.into_iter().flatten().collect::<Vec<_>>().join("\n")
    }

    /// Plays the scenario, and counts what the fleet has suffered.
    pub(super) fn tally(self, balancer: Balancer) -> Tally {
        self.play(balancer, |scenario, clients, world| {
            Tally::of(scenario, clients, &world.brokers.lock(), &world.refusals.lock())
        })
    }

    /// Plays the scenario, and compares each client with the model of HAProxy.
    pub(super) fn judge(self, balancer: Balancer) -> Outcome {
        self.play(balancer, |scenario, clients, world| {
            let haproxy = Haproxy::new(&scenario.timeline, scenario.brokers, scenario.check);
            Judge { scenario, haproxy, brokers: &world.brokers.lock() }.judge(clients)
        })
    }

    fn play<T: Send + 'static>(
        self,
        balancer: Balancer,
        look: fn(&Self, &[Client], &World) -> T,
    ) -> T {
        let setup = Setup {
            pool_settings: self.pool_settings(),
            // Only the devices that have a time of their own come back before the end.
            back_off: Ms::MAX / 2..Ms::MAX / 2 + 1,
            balancer,
            listener: self.listener,
            ..Setup::new(self.seed, self.instances, self.brokers)
        };
        setup.run(async move |world| {
            world.brokers.lock().timeline = Some(self.timeline.clone());
            for proxy in &*world.proxies.lock() {
                let in_any_phase = |broker| {
                    let first = fastrand::choice(self.check.phases()).expect("a phase");
                    self.check.down_spans(&self.timeline, broker, first)
                };
                *proxy.down_spans.lock() = (0..self.brokers).map(in_any_phase).collect();
            }
            sleep_ms(CALM - now_ms()).await;
            let until = self.timeline.end() + AFTERMATH;
            let cut_off = async {
                if self.has_member_cut_off {
                    sleep_ms(self.timeline.0[0].during.start - now_ms()).await;
                    world.partition(0..1, until - now_ms()).await;
                }
            };
            let fleet = fleet::send(&world, self.kinds, self.pace, until);
            let (clients, ()) = tokio::join!(biased; fleet, cut_off);
            sleep_ms(SEARCH_MAX).await;
            look(&self, &clients, &world)
        })
    }
}

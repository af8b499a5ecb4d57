//! Test: with the HTTP check, a starting broker gets no client before it checks logins, and a
//! broker that has not restarted is not taken for a starting one.
//!
//! That is the outcome behind a plain proxy with the same check. Such a proxy never uses a broker
//! whose API stays dead or slow, so there the tier is only held to its own limits.

use super::brokers::endpoint;
use super::devices::Device;
use super::logins::{Conduct, NOT_AUTHORIZED, Refusal};
use super::seeds::Seeds;
use super::threads::{Ms, now_ms, sleep_ms};
use super::world::{Setup, World};
use fastrand::Rng;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tidegate_tier::endpoint::Target;
use tidegate_tier::event::PoolEvent;
use tidegate_tier::health::snapshot::EndpointState;

const SEEDS: u64 = 80;

/// The longest time for which a broker counts as starting.
const START_MAX: Ms = 60_000;

const INTERVAL: Ms = 2000;

/// The longest time from one probe to the next.
const NEXT_PROBE: Ms = INTERVAL + INTERVAL / 10;

/// A device's pause between two attempts, and the time for its login.
const NEXT_ATTEMPT: Ms = 1500 + 500;

/// What happens to the affected brokers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Event {
    /// The brokers restart. Their API opens this long after their MQTT port.
    Start(Ms, Meanwhile),
    /// The brokers restart and serve clients, but their API never opens again.
    ApiStaysDead,
    /// The API closes, and the brokers go on serving.
    ApiDiesAlone,
    /// The network fails for this long, several times, and the API is too slow for the probe.
    NetworkFaults(Ms),
}

/// What else happens while brokers restart, before their API opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Meanwhile {
    Nothing,
    /// The instances die with the brokers, and start at some time.
    PowerCut,
    Upgrade,
    /// DNS drops the brokers, and lists them under other addresses at some time.
    NewAddresses,
}

#[derive(Clone, Debug)]
struct Scenario {
    setup: Setup,
    /// So many of the first brokers are affected.
    affected: usize,
    event: Event,
    /// How long the MQTT port is closed in a restart.
    outage: Ms,
    /// The whole host restarts, so connects time out in the outage.
    is_host_away: bool,
    /// The time from a plain proxy's first good check to its last one that `rise` needs.
    rise_time: Ms,
    /// How a starting broker turns valid logins away.
    refusal: Refusal,
    devices: u32,
}

impl Scenario {
    fn generate(seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let brokers = [1, 1, 2, 3, 5][rng.usize(..5)];
        let affinity = ["", "", "affinity = 'client-id'\naffinity_strict = true"][rng.usize(..3)];
        let rise = [2, 2, 2, 3, 5][rng.usize(..5)];
        let meanwhile =
            [Meanwhile::Nothing, Meanwhile::PowerCut, Meanwhile::Upgrade, Meanwhile::NewAddresses]
                [rng.usize(..4)];
        Self {
            setup: Setup {
                pool_settings: format!("health.probe = 'http'\nhealth.rise = {rise}\n{affinity}"),
                backups: usize::from(brokers > 1 && rng.u8(..4) == 0),
                ..Setup::new(seed, rng.usize(1..=3), brokers)
            },
            affected: if rng.bool() { brokers } else { rng.usize(1..=brokers) },
            event: match rng.u8(..10) {
                0 => Event::ApiStaysDead,
                1 => Event::ApiDiesAlone,
                2 | 3 => Event::NetworkFaults(rng.u32(2000..10_000)),
                4 => Event::Start(rng.u32(10_000..START_MAX - INTERVAL), meanwhile),
                _ => Event::Start(rng.u32(500..10_000), meanwhile),
            },
            outage: rng.u32(7000..20_000),
            is_host_away: rng.u8(..4) == 0,
            rise_time: (rise - 1) * INTERVAL,
            refusal: [Refusal::Connack(NOT_AUTHORIZED), Refusal::CloseUnread][rng.usize(..2)],
            devices: rng.u32(5..60),
        }
    }

    /// Returns what was worse than promised.
    fn play(self) -> Result<(), String> {
        self.setup.clone().run(async move |world| {
            world.populate((0..self.devices).map(|id| (Device::with_will(id), None)), 1).await;
            sleep_ms(fastrand::u32(..3000)).await;
            match self.event {
                Event::Start(api_after, meanwhile) => {
                    Box::pin(self.start(&world, api_after, meanwhile)).await
                }
                Event::ApiStaysDead => {
                    self.close_apis(&world);
                    self.restart(&world, 0..self.affected).await;
                    all_get_in(&world, self.wait_without_api()).await
                }
                Event::ApiDiesAlone => self.lose_api(&world).await,
                Event::NetworkFaults(span) => self.lose_packets(&world, span).await,
            }
        })
    }

    fn close_apis(&self, world: &World) {
        world.brokers.lock().closed_apis = (0..self.affected).collect();
    }

    /// How long devices may stay out if the API of the affected brokers never opens.
    const fn wait_without_api(&self) -> Ms {
        let has_others = self.affected < self.setup.brokers;
        NEXT_PROBE + NEXT_ATTEMPT + if has_others { 0 } else { START_MAX }
    }

    /// Kills the affected brokers, and returns when the MQTT ports of the `returning` ones open.
    async fn restart(&self, world: &World, returning: Range<usize>) {
        world.kill_brokers(0..self.affected);
        world.kill_brokers(returning.clone());
        if self.is_host_away {
            let mut brokers = world.brokers.lock();
            brokers.unreachable = std::mem::take(&mut brokers.down);
        }
        sleep_ms(self.outage).await;
        let mut brokers = world.brokers.lock();
        brokers.down.retain(|broker| !returning.contains(broker));
        brokers.unreachable.retain(|broker| !returning.contains(broker));
    }

    async fn start(
        &self,
        world: &Arc<World>,
        api_after: Ms,
        meanwhile: Meanwhile,
    ) -> Result<(), String> {
        let first = if meanwhile == Meanwhile::NewAddresses { self.setup.brokers } else { 0 };
        let starting = first..first + self.affected;
        world.brokers.lock().closed_apis = starting.clone().collect();
        let ports_open_at = now_ms() + self.outage;
        let tier = async {
            // The last 400 ms are for the instances' own start.
            self.change_tier(world, meanwhile, self.outage + api_after - 400).await;
            sleep_ms((ports_open_at + api_after - 1).saturating_sub(now_ms())).await;
            check_views(world, starting.start, api_after > NEXT_PROBE)
        };
        let brokers = async {
            self.restart(world, starting.clone()).await;
            let starts = starting.clone().map(|broker| self.start_one(world, broker, api_after));
            futures_util::future::join_all(starts).await.into_iter().sum::<usize>()
        };
        let (views, early) = tokio::join!(tier, brokers);
        if early > 0 {
            return Err(format!("{early} CONNECTs reach a starting broker"));
        }
        views?;
        all_get_in(world, NEXT_PROBE + self.rise_time + NEXT_ATTEMPT).await
    }

    /// Does what happens to the instances, at some time within `span`.
    async fn change_tier(&self, world: &Arc<World>, meanwhile: Meanwhile, span: Ms) {
        let instances = 0..self.setup.instances;
        if meanwhile == Meanwhile::PowerCut {
            instances.clone().for_each(|instance| world.kill(instance));
        }
        sleep_ms(fastrand::u32(..span)).await;
        for instance in instances {
            match meanwhile {
                Meanwhile::Nothing => {}
                Meanwhile::PowerCut => world.start(instance).await,
                Meanwhile::Upgrade => world.upgrade(instance).await,
                Meanwhile::NewAddresses => {
                    let listed = self.affected..self.setup.brokers + self.affected;
                    let targets = listed.map(endpoint).map(Target::plain).collect();
                    let events = world.process(instance).pool().events().clone();
                    events.send(PoolEvent::Resolved(targets)).await.unwrap();
                }
            }
        }
    }

    /// Opens the broker's API, and lets the broker refuse all logins until a little later. Returns
    /// how many CONNECTs it has got until then.
    async fn start_one(&self, world: &World, broker: usize, api_after: Ms) -> usize {
        let api_after = api_after + fastrand::u32(..INTERVAL);
        let unready_with_api = fastrand::u32(..self.rise_time);
        let during = now_ms()..now_ms() + api_after + unready_with_api;
        let mut conduct = Conduct { during: during.clone(), ..Conduct::default() };
        match self.refusal {
            Refusal::CloseUnread => conduct.limit = Some((0, self.refusal)),
            refusal => conduct.refuses_devices = Some((100, refusal)),
        }
        world.brokers.lock().desks.entry(broker).or_default().conduct = conduct;
        sleep_ms(api_after).await;
        world.brokers.lock().closed_apis.remove(&broker);
        sleep_ms(unready_with_api).await;
        let brokers = world.brokers.lock();
        brokers.desks[&broker].arrivals.iter().filter(|at| during.contains(at)).count()
    }

    /// The tier takes this for a start. That may cost new clients a minute, once, and connected
    /// clients nothing.
    async fn lose_api(&self, world: &Arc<World>) -> Result<(), String> {
        self.close_apis(world);
        sleep_ms(self.outage).await;
        world.arrive(Device::plain(self.devices), None);
        all_get_in(world, self.wait_without_api().saturating_sub(self.outage).max(200)).await?;
        sleep_ms(START_MAX).await;
        world.arrive(Device::plain(self.devices + 1), None);
        all_get_in(world, 200).await?;
        match world.brokers.lock().links.iter().filter(|link| link.end.is_some()).count() {
            0 => Ok(()),
            ended => Err(format!("{ended} connections have ended")),
        }
    }

    async fn lose_packets(&self, world: &Arc<World>, span: Ms) -> Result<(), String> {
        for round in 0..3 {
            world.brokers.lock().unreachable = (0..self.affected).collect();
            sleep_ms(span).await;
            world.brokers.lock().slow_apis = (0..self.affected).collect();
            world.brokers.lock().unreachable.clear();
            sleep_ms(NEXT_PROBE + fastrand::u32(..20_000)).await;
            world.arrive(Device::plain(self.devices + round), None);
            all_get_in(world, 200).await?;
        }
        Ok(())
    }
}

/// Checks what the instances that take clients show of a broker whose API is about to open.
fn check_views(world: &World, broker: usize, has_been_probed: bool) -> Result<(), String> {
    for process in world.running(None).iter().filter(|process| process.accepts()) {
        let snapshot = Arc::clone(&process.pool().snapshot().borrow());
        let view = snapshot.endpoints.iter().find(|view| view.id() == endpoint(broker)).unwrap();
        if view.state != EndpointState::Down || has_been_probed && !view.why.contains("start") {
            return Err(format!("a starting broker is {:?}: {}", view.state, view.why));
        }
    }
    Ok(())
}

async fn all_get_in(world: &World, limit: Ms) -> Result<(), String> {
    if world.wait_until(limit, || world.away.load(Relaxed) == 0).await {
        Ok(())
    } else {
        Err(format!("{} devices are out after {limit} ms", world.away.load(Relaxed)))
    }
}

#[test]
fn no_start_of_a_broker_turns_clients_away() {
    let seeds = Seeds::of("no_start", SEEDS);
    let mut failed = seeds.play(|seed| Scenario::generate(seed).play());
    failed.retain(|_, result| result.is_err());
    for (seed, result) in &failed {
        println!("seed {seed}: {result:?} in {:?}", Scenario::generate(*seed));
    }
    seeds.assert_none_fails(&failed.into_keys().collect());
}

//! A tier, its health check and a timeline: how they are generated, and how they are played.

use super::differences::{Difference, DownSpans, Evidence};
use super::haproxy::{Check, Fate, Haproxy};
use super::timeline::{CALM, Timeline};
use crate::simulation::brokers::broker_at;
use crate::simulation::devices::Device;
use crate::simulation::threads::{Ms, now_ms, sleep_ms};
use crate::simulation::world::{Setup, World};
use fastrand::Rng;
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use tidegate_tier::health::snapshot::EndpointState;

/// For how long clients go on arriving after the last fault.
pub(super) const AFTERMATH: Ms = 15_000;

/// A simulated instance takes this long at most to begin its connect. The model takes no time.
const DIAL_DELAY: Ms = 2;

/// `join_timeout`, and the slowest CONNACK.
const SEARCH_MAX: Ms = 20_000 + 6000;

#[derive(Clone, Debug)]
pub(super) struct Scenario {
    pub(super) seed: u64,
    pub(super) instances: usize,
    pub(super) brokers: usize,
    pub(super) check: Check,
    pub(super) timeline: Timeline,
    /// The mean time between two clients.
    pub(super) pace: Ms,
}

/// A client tries once. Half of them are sensors, which publish and close.
#[derive(Clone, Copy, Debug)]
pub(super) struct Client {
    pub(super) at: Ms,
    instance: usize,
    pub(super) is_sensor: bool,
}

pub(super) struct Outcome {
    /// How many clients HAProxy is sure to serve.
    pub(super) owed: usize,
    /// Those of them that the tier has not served, and why, if that is known.
    pub(super) missed: Vec<(Client, Option<Difference>)>,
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
        }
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

    pub(super) fn play(self) -> Outcome {
        let setup = Setup {
            pool_settings: self.pool_settings(),
            // No client comes back before the end.
            back_off: Ms::MAX / 2..Ms::MAX / 2 + 1,
            ..Setup::new(self.seed, self.instances, self.brokers)
        };
        setup.run(async move |world| {
            world.brokers.lock().timeline = Some(self.timeline.clone());
            let down: Vec<_> = (0..self.instances).map(|one| watch_pool(&world, one)).collect();
            let clients = self.send_clients(&world).await;
            sleep_ms(SEARCH_MAX).await;

            let haproxy = Haproxy::new(&self.timeline, self.brokers, self.check);
            let mut outcome = Outcome { owed: 0, missed: Vec::new() };
            for (device, client) in clients.into_iter().enumerate() {
                let fates = (client.at..=client.at + DIAL_DELAY).map(|at| haproxy.fate(at));
                if Fate::any_of(fates) != Fate::Served {
                    continue;
                }
                outcome.owed += 1;
                if !world.served.lock().contains(&device) {
                    let evidence = Evidence {
                        timeline: &self.timeline,
                        check: self.check,
                        haproxy: &haproxy,
                        down: &down[client.instance].lock(),
                    };
                    outcome.missed.push((client, evidence.explain(client.at)));
                }
            }
            outcome
        })
    }

    async fn send_clients(&self, world: &Arc<World>) -> Vec<Client> {
        sleep_ms(CALM - now_ms()).await;
        let mut clients = Vec::new();
        while now_ms() < self.timeline.end() + AFTERMATH {
            let instance = fastrand::usize(..self.instances);
            let is_sensor = fastrand::bool();
            let id = u32::try_from(clients.len()).unwrap();
            clients.push(Client { at: now_ms(), instance, is_sensor });
            world.arrive(Device { is_sensor, absence: None, ..Device::plain(id) }, Some(instance));
            sleep_ms(fastrand::u32(1..2 * self.pace)).await;
        }
        clients
    }
}

fn watch_pool(world: &World, instance: usize) -> Arc<Mutex<DownSpans>> {
    let spans = Arc::new(Mutex::new(vec![Vec::<Range<Ms>>::new(); world.setup.brokers]));
    let recorded = Arc::clone(&spans);
    let mut snapshots = world.process(instance).pool().snapshot();
    world.outside.spawn(async move {
        while snapshots.changed().await.is_ok() {
            for view in &snapshots.borrow_and_update().endpoints {
                let is_down = view.state == EndpointState::Down;
                let spans = &mut recorded.lock()[broker_at(view.id())];
                match spans.last_mut().filter(|span| span.end == Ms::MAX) {
                    Some(span) if !is_down => span.end = now_ms(),
                    None if is_down => spans.push(now_ms()..Ms::MAX),
                    _ => {}
                }
            }
        }
    });
    spans
}

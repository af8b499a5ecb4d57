//! A tier, its health check and a timeline: how they are generated, and how they are played.

use super::fleet::{self, ClientKind};
use super::haproxy::{Check, Haproxy};
use super::judge::{Judge, Outcome};
use super::timeline::{CALM, Timeline};
use crate::simulation::threads::{Ms, now_ms, sleep_ms};
use crate::simulation::world::Setup;
use fastrand::Rng;

/// For how long clients go on arriving after the last fault.
pub(super) const AFTERMATH: Ms = 15_000;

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
    /// Each client is of one of these kinds.
    pub(super) kinds: &'static [ClientKind],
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
            // Only the devices that have a time of their own come back before the end.
            back_off: Ms::MAX / 2..Ms::MAX / 2 + 1,
            ..Setup::new(self.seed, self.instances, self.brokers)
        };
        setup.run(async move |world| {
            world.brokers.lock().timeline = Some(self.timeline.clone());
            sleep_ms(CALM - now_ms()).await;
            let until = self.timeline.end() + AFTERMATH;
            let clients = fleet::send(&world, self.kinds, self.pace, until).await;
            sleep_ms(SEARCH_MAX).await;

            let haproxy = Haproxy::new(&self.timeline, self.brokers, self.check);
            let brokers = world.brokers.lock();
            Judge { scenario: &self, haproxy, brokers: &brokers }.judge(&clients)
        })
    }
}

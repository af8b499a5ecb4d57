//! The clients that come during an outage.

use crate::simulation::brokers::LinkEnd;
use crate::simulation::devices::{Device, Publishing};
use crate::simulation::threads::{Ms, now_ms, sleep_ms};
use crate::simulation::world::World;
use fastrand::Rng;
use futures_util::future::join_all;
use std::sync::Arc;

/// When a [`ClientKind::LingeringSensor`] closes.
pub(super) const LINGERING: Ms = 400;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientKind {
    /// Tries once, with a wrong password.
    Stranger,
    /// Tries once, and waits for its CONNACK.
    Login,
    /// Publishes and closes, one to five times at the same instance.
    Sensor,
    /// A sensor that takes any instance each time, as behind DNS round-robin.
    RoamingSensor,
    /// A sensor that closes only after a moment, and so looks like a device that gives up.
    LingeringSensor,
    /// Has a will, publishes behind its CONNECT, gives up after some seconds, and tries again under
    /// the same id: half of these devices at the same instance, and half at any.
    Impatient,
    /// Like `Impatient`, but sends no FIN when it gives up. Half of these devices publish nothing.
    Abandoning,
}

impl ClientKind {
    pub(super) const ALL: [Self; 7] = [
        Self::Stranger,
        Self::Login,
        Self::Sensor,
        Self::RoamingSensor,
        Self::LingeringSensor,
        Self::Impatient,
        Self::Abandoning,
    ];

    pub(super) const fn keeps_trying(self) -> bool {
        matches!(self, Self::Impatient | Self::Abandoning)
    }

    pub(super) const fn is_sensor(self) -> bool {
        matches!(self, Self::Sensor | Self::RoamingSensor | Self::LingeringSensor)
    }
}

/// A device. Its number is its position in the fleet.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) kind: ClientKind,
    /// When it connects, apart from its retries.
    pub(super) times: Vec<Ms>,
}

pub(super) const fn sensor(id: u32) -> Device {
    let (publishing, gives_up) = (Publishing::AheadAndCloses, LinkEnd::InOrder);
    Device { publishing, gives_up, absence: None, ..Device::plain(id) }
}

fn device(kind: ClientKind, id: u32, instance: usize, rng: &mut Rng) -> Device {
    match kind {
        ClientKind::Stranger => Device { expires_at: 0, absence: None, ..Device::plain(id) },
        ClientKind::Login => Device { absence: None, ..Device::plain(id) },
        ClientKind::Sensor | ClientKind::RoamingSensor => sensor(id),
        ClientKind::LingeringSensor => {
            Device { publishing: Publishing::Ahead, patience: Some(LINGERING), ..sensor(id) }
        }
        ClientKind::Impatient => Device {
            publishing: Publishing::Ahead,
            patience: rng.choice([3000, 5000, 5000, 10_000]),
            back_off: Some(1000),
            absence: Some((1000, 1000)),
            instance: rng.bool().then_some(instance),
            ..Device::with_will(id)
        },
        ClientKind::Abandoning => Device {
            publishing: if rng.bool() { Publishing::Ahead } else { Publishing::AfterConnack },
            abandons_socket: true,
            ..device(ClientKind::Impatient, id, instance, rng)
        },
    }
}

/// Lets clients of these kinds come `until` this time, `pace` apart on average.
pub(super) async fn send(
    world: &Arc<World>,
    kinds: &[ClientKind],
    pace: Ms,
    until: Ms,
) -> Vec<Client> {
    let (mut at, mut clients) = (now_ms(), Vec::new());
    // The balancer draws from the global generator, and the fleet has to be the same behind each.
    let rng = &mut Rng::with_seed(!world.setup.seed);
    while at < until {
        let kind = kinds[rng.usize(..kinds.len())];
        let count = if kind.is_sensor() { rng.u32(1..=5) } else { 1 };
        let period = [500, 1000, 2500][rng.usize(..3)];
        clients.push(Client { kind, times: (0..count).map(|step| at + step * period).collect() });
        at += rng.u32(1..2 * pace);
    }
    let live = |(id, client): (u32, &Client)| {
        let instance = rng.usize(..world.setup.instances);
        let number = world.brokers.lock().add_device(device(client.kind, id, instance, rng));
        let roams = client.kind == ClientKind::RoamingSensor;
        let visit =
            |at: &Ms| (*at, if roams { rng.usize(..world.setup.instances) } else { instance });
        let visits: Vec<_> = client.times.iter().map(visit).collect();
        async move {
            for (at, instance) in visits {
                sleep_ms(at - now_ms()).await;
                world.call_back(number, instance);
            }
        }
    };
    join_all((0..).zip(&clients).map(live)).await;
    clients
}

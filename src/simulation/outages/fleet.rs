//! The clients that come during an outage.

use crate::simulation::brokers::LinkEnd;
use crate::simulation::devices::{Device, Publishing};
use crate::simulation::threads::{Ms, now_ms, sleep_ms};
use crate::simulation::world::World;
use futures_util::future::join_all;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientKind {
    /// Tries once, with a wrong password.
    Stranger,
    /// Tries once, and waits for its CONNACK.
    Login,
    /// Publishes and closes, one to five times at the same instance.
    Sensor,
    /// Has a will, publishes behind its CONNECT, gives up after some seconds, and tries again under
    /// the same id: half of these devices at the same instance, and half at any.
    Impatient,
}

impl ClientKind {
    pub(super) const ALL: [Self; 4] = [Self::Stranger, Self::Login, Self::Sensor, Self::Impatient];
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

fn device(kind: ClientKind, id: u32, instance: usize) -> Device {
    match kind {
        ClientKind::Stranger => Device { expires_at: 0, absence: None, ..Device::plain(id) },
        ClientKind::Login => Device { absence: None, ..Device::plain(id) },
        ClientKind::Sensor => sensor(id),
        ClientKind::Impatient => Device {
            publishing: Publishing::Ahead,
            patience: fastrand::choice([3000, 5000, 5000, 10_000]),
            back_off: Some(1000),
            absence: Some((1000, 1000)),
            instance: fastrand::bool().then_some(instance),
            ..Device::with_will(id)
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
    while at < until {
        let kind = kinds[fastrand::usize(..kinds.len())];
        let count = if kind == ClientKind::Sensor { fastrand::u32(1..=5) } else { 1 };
        let period = [500, 1000, 2500][fastrand::usize(..3)];
        clients.push(Client { kind, times: (0..count).map(|step| at + step * period).collect() });
        at += fastrand::u32(1..2 * pace);
    }
    let live = |(id, client): (u32, &Client)| {
        let instance = fastrand::usize(..world.setup.instances);
        let number = world.brokers.lock().add_device(device(client.kind, id, instance));
        let times = client.times.clone();
        async move {
            for at in times {
                sleep_ms(at - now_ms()).await;
                world.call_back(number, instance);
            }
        }
    };
    join_all((0..).zip(&clients).map(live)).await;
    clients
}

//! The reference: a proxy that forwards TCP to the broker to which it has the fewest connections,
//! as HAProxy does with `leastconn`.
//!
//! If the brokers' ports follow a timeline, it also has HAProxy's health checks and retries, with
//! the settings of `outages::haproxy`.

use super::brokers::{BrokerSide, Link};
use super::devices::Publishing;
use super::logins::Answer;
use super::outages::haproxy::{CONNECT_TIMEOUT, DownSpans, RETRIES, TURN_AROUND};
use super::outages::timeline::{Port, PortState};
use super::threads::{now_ms, sleep_ms};
use super::worker::POLL_INTERVAL;
use super::world::{Balancer, ClientSide, World};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

#[derive(Default)]
struct Connections {
    /// By broker. One that its client has closed counts until the broker closes it, too.
    counts: Vec<u32>,
    /// Equal brokers take turns.
    last: usize,
    /// By the number of their link.
    joined: BTreeMap<usize, (usize, BrokerSide, ClientSide)>,
}

pub(super) struct PlainProxy {
    number: usize,
    connections: Mutex<Connections>,
    /// By broker: when the health checks have it down.
    pub(super) down_spans: Mutex<Vec<DownSpans>>,
}

impl PlainProxy {
    pub(super) fn start(world: &Arc<World>, number: usize) -> Arc<Self> {
        let counts = vec![0; world.setup.brokers];
        let proxy = Arc::new(Self {
            number,
            connections: Mutex::new(Connections { counts, ..Connections::default() }),
            down_spans: Mutex::new(vec![DownSpans::new(); world.setup.brokers]),
        });
        world.outside.spawn(Arc::clone(&proxy).follow_brokers(Arc::clone(world)));
        proxy
    }

    pub(super) async fn serve(self: Arc<Self>, world: Arc<World>, mut client: ClientSide) {
        let device = world.brokers.lock().devices[client.device];
        let Some((broker, answer)) = self.log_in(&world, &mut client).await else { return };
        let stays = device.publishing != Publishing::AheadAndCloses;
        let mut connections = self.connections.lock();
        match answer {
            Answer::Accepted(side) if client.connected(side.number) && stays => {
                connections.joined.insert(side.number, (broker, side, client));
            }
            Answer::Accepted(side) => {
                side.end(device.gives_up);
                connections.counts[broker] -= 1;
            }
            Answer::Refused(_) => connections.counts[broker] -= 1,
        }
    }

    /// Returns a broker and its answer, whether or not the client closes meanwhile.
    async fn log_in(&self, world: &World, client: &mut ClientSide) -> Option<(usize, Answer)> {
        let link = Link { began_at: now_ms(), ..Link::new(client.device, 0, self.number, 0) };
        let gives_up = world.brokers.lock().devices[client.device].gives_up;
        let client_end = client.give_up().shared();
        let mut connecting = pin!(self.connect(world));
        let broker = tokio::select! {
            biased;
            broker = &mut connecting => broker?,
            () = client_end.clone() => connecting.await?,
        };
        // What the client has sent ahead goes with its CONNECT.
        let mut login = world.send_connect(Link { broker, joined_at: Some(now_ms()), ..link });
        let answer = tokio::select! {
            biased;
            answer = login.answer() => answer,
            () = client_end => {
                login.end(gives_up);
                login.answer().await
            }
        };
        Some((broker, answer))
    }

    /// Returns the broker that has accepted a TCP connection.
    async fn connect(&self, world: &World) -> Option<usize> {
        let mut failed = None;
        for retries in (0..=RETRIES).rev() {
            let broker = self.pick(world.setup.balancer, failed)?;
            let start = now_ms() + u32::from(failed.is_none());
            let during = start..start + CONNECT_TIMEOUT;
            let (end, state) = match &world.brokers.lock().timeline {
                Some(timeline) => timeline.connect(broker, Port::Mqtt, during),
                None => (start, PortState::Open),
            };
            if end > now_ms() {
                sleep_ms(end - now_ms()).await;
            }
            if !matches!(state, PortState::Refused | PortState::Silent) {
                return Some(broker);
            }
            self.connections.lock().counts[broker] -= 1;
            failed = Some(broker);
            if state == PortState::Refused && retries > 0 {
                sleep_ms(TURN_AROUND).await;
            }
        }
        None
    }

    /// `failed`: the broker of the last attempt, which is only taken if no other one is up.
    fn pick(&self, balancer: Balancer, failed: Option<usize>) -> Option<usize> {
        let Connections { counts, last, .. } = &mut *self.connections.lock();
        let down_spans = self.down_spans.lock();
        *last = (1..=counts.len())
            .map(|step| (*last + step) % counts.len())
            .filter(|broker| !down_spans[*broker].iter().any(|span| span.contains(&now_ms())))
            .min_by_key(|broker| (Some(*broker) == failed, counts[*broker]))?;
        if matches!(balancer, Balancer::Skewed(percent) if fastrand::u8(..100) < percent) {
            *last = 0;
        }
        counts[*last] += 1;
        Some(*last)
    }

    async fn follow_brokers(self: Arc<Self>, world: Arc<World>) {
        loop {
            sleep_ms(POLL_INTERVAL).await;
            let ended = world.brokers.lock().take_ended(self.number);
            let mut connections = self.connections.lock();
            for (_, number) in ended {
                if let Some((broker, ..)) = connections.joined.remove(&number) {
                    connections.counts[broker] -= 1;
                }
            }
        }
    }

    pub(super) fn stop(&self) {
        let joined = std::mem::take(&mut self.connections.lock().joined);
        drop(joined);
    }
}

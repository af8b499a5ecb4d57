//! Stands in for the workers' event loop: takes a client to a broker, and executes orders to close it. It forwards no bytes.

use super::brokers::{BrokerSide, Link, broker_at};
use super::devices::Feed;
use super::threads::{Ms, SimulatedThread, charge, ms, now_ms, sleep_ms};
use super::world::{ClientSide, World};
use parking_lot::Mutex;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tidegate_brokers::pool::{PickRequest, Pool, Slot};
use tidegate_relay::relay::socketless::{
    SocketlessConnection, SocketlessListener, WILL_PROPAGATION,
};
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::event::ConnectFailure;
use tidegate_wire::mqtt::{Decoded, decode_connect};
use tokio::time::{Instant, sleep, sleep_until};

/// Measured: 120 to 200 µs.
const CONNECT_COST: Duration = Duration::from_micros(150);

/// How often the worker looks for orders, and for connections that a broker has ended.
const POLL_INTERVAL: Ms = 50;

const JOIN_TIMEOUT: Duration = Duration::from_secs(20);

/// Dropping it closes both sides, the broker's first.
struct Relayed {
    broker: BrokerSide,
    slot: Slot,
    connection: SocketlessConnection,
    client: ClientSide,
}

pub(super) struct Worker {
    world: Arc<World>,
    /// The number of its process.
    process: usize,
    thread: SimulatedThread,
    listener: Arc<SocketlessListener>,
    pool: Arc<Pool>,
    /// By the key in the registry.
    relayed: Mutex<Vec<Option<Relayed>>>,
}

impl Worker {
    pub(super) fn start(
        world: &Arc<World>,
        process: usize,
        thread: SimulatedThread,
        listener: SocketlessListener,
        pool: Arc<Pool>,
    ) -> Arc<Self> {
        let worker = Arc::new(Self {
            world: Arc::clone(world),
            process,
            thread,
            listener: Arc::new(listener),
            pool,
            relayed: Mutex::default(),
        });
        worker.thread.spawn(Arc::clone(&worker).follow_orders());
        worker
    }

    pub(super) fn accept(self: &Arc<Self>, client: ClientSide) {
        self.thread.spawn(Arc::clone(self).join(client, now_ms()));
    }

    /// Ends the thread and all its connections.
    pub(super) fn kill(&self) {
        self.thread.kill();
        let relayed = std::mem::take(&mut *self.relayed.lock());
        drop(relayed);
    }

    async fn join(self: Arc<Self>, mut client: ClientSide, began_at: Ms) {
        charge(CONNECT_COST);
        let (device, latency) = {
            let brokers = self.world.brokers.lock();
            (brokers.devices[client.device], brokers.latency)
        };
        let packet = device.connect(fastrand::u32(..));
        let Ok(Decoded::Complete { value: connect, .. }) = decode_connect(&packet, 1024) else {
            panic!("{packet:?} is no CONNECT");
        };
        let source = Ipv4Addr::from_bits(0xac10_0000 + u32::try_from(client.device).unwrap());
        let mut connection = self.listener.accept(SocketAddr::from((source, 40_000)), &connect);
        if device.has_tls && self.world.setup.handshake > 0 {
            sleep_ms(fastrand::u32(..=self.world.setup.handshake)).await;
        }
        if self.pool.admit(source.into(), || None, sleep).await.is_err() {
            return connection.conclude(None, false);
        }
        let mut waited = Duration::ZERO;
        if self.pool.has_open_endpoint() {
            waited += connection.release().await;
        }
        let (mut excluded, deadline) = (Vec::new(), Instant::now() + JOIN_TIMEOUT);
        while excluded.len() < self.pool.settings().attempts_max as usize {
            let request = PickRequest {
                excluded: &excluded,
                source: source.into(),
                route_key: None,
                allows_last_resort: false,
            };
            let Ok((mut slot, endpoint)) =
                self.pool.pick_until(&request, deadline, sleep_until).await
            else {
                break;
            };
            excluded.push(endpoint);
            // The TCP handshake.
            sleep_ms(1).await;
            waited += connection.release().await;
            let broker = broker_at(endpoint);
            if self.world.brokers.lock().down.contains(&broker) {
                slot.failed(ConnectFailure::Refused);
                continue;
            }
            let link = Link::new(client.device, broker, self.process, connection.key());
            let broker = BrokerSide::connect(
                &self.world.brokers,
                Link { began_at, waited: ms(waited), ..link },
            );
            sleep_ms(latency).await;
            if !broker.is_open() {
                slot.failed(ConnectFailure::ClosedBeforeConnack);
                continue;
            }
            slot.answered(Duration::from_millis(latency.into()));
            connection.conclude(Some(endpoint), device.feed != Some(Feed::BrokerMadeShare));
            client.connected(broker.number);
            return self.keep(Relayed { broker, slot, connection, client });
        }
        connection.conclude(None, false);
    }

    fn keep(self: &Arc<Self>, relayed: Relayed) {
        if let Some(reason) = relayed.connection.order() {
            return self.thread.spawn(close(relayed, reason));
        }
        relayed.connection.watch_host(|| relayed.broker.host_reading());
        let key = relayed.connection.key() as usize;
        let mut all = self.relayed.lock();
        if all.len() <= key {
            all.resize_with(key + 1, || None);
        }
        all[key] = Some(relayed);
    }

    fn take(&self, key: u32, is_meant: impl FnOnce(&mut Relayed) -> bool) -> Option<Relayed> {
        self.relayed.lock().get_mut(key as usize)?.take_if(is_meant)
    }

    async fn follow_orders(self: Arc<Self>) {
        loop {
            sleep_ms(POLL_INTERVAL).await;
            let ended = self.world.brokers.lock().take_ended(self.process);
            for (key, number) in ended {
                drop(self.take(key, |relayed| relayed.broker.number == number));
            }
            for key in self.listener.take_woken() {
                if let Some(relayed) = self.take(key, |_| true) {
                    self.keep(relayed);
                }
            }
        }
    }

    /// Moves the connections without TLS to the worker of a new process.
    pub(super) async fn move_to(&self, new: &Arc<Self>) {
        let count = u32::try_from(self.relayed.lock().len()).unwrap();
        for key in 0..count {
            let may_move = |relayed: &mut Relayed| {
                let has_tls = self.world.brokers.lock().devices[relayed.client.device].has_tls;
                !has_tls && relayed.broker.is_open() && relayed.connection.may_move()
            };
            if let Some(Relayed { broker, slot, connection, client }) = self.take(key, may_move) {
                let slot =
                    new.pool.adopt(slot.endpoint(), slot.why(), slot.pick_context()).unwrap();
                let connection = new.listener.adopt(&connection);
                broker.change(|link| (link.process, link.key) = (new.process, connection.key()));
                new.keep(Relayed { broker, slot, connection, client });
            }
            if key % 128 == 127 {
                sleep_ms(10).await;
            }
        }
    }
}

/// The client closes its side as soon as it is notified.
async fn close(relayed: Relayed, reason: CloseReason) {
    relayed.broker.change(|link| link.close = Some((now_ms(), reason)));
    let ticket = reason.is_planned().then(|| relayed.connection.expect_return(reason)).flatten();
    let Some(ticket) = ticket else {
        return;
    };
    sleep(WILL_PROPAGATION).await;
    let Relayed { broker, slot, connection, client } = relayed;
    broker.hold();
    connection.hold(ticket, broker, slot);
    drop(client);
}

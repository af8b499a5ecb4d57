//! Stands in for the workers' event loop and their sockets: runs the relay's search for a broker,
//! and executes orders to close a client. It forwards no bytes.

use super::brokers::{BrokerSide, Link, LinkEnd, broker_at};
use super::devices::{Feed, Publishing};
use super::incidents::BAD_PASSWORD;
use super::logins::{Answer, Login, NOT_AUTHORIZED, Refusal};
use super::outages::timeline::{Port, PortState};
use super::threads::{Ms, SimulatedThread, charge, ms, now_ms, sleep_ms, time_in_queue};
use super::world::{ClientSide, Listener, World};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;
use tidegate_brokers::pool::{LateAnswer, Pool, Slot};
use tidegate_relay::goodbye::Partings;
use tidegate_relay::relay::socketless::{
    SocketlessConnection, SocketlessListener, SocketlessPool, WILL_PROPAGATION,
};
use tidegate_relay::relay::{
    AttemptFailure, AuthenticationEnd, BrokerAnswer, BrokerLink, Dialer, FirstAnswer,
};
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::balance::WAIT_MAX;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::ConnectFailure;
use tidegate_tier::joining::client::{ClientEnd, SentAhead};
use tidegate_tier::joining::join::Verdict;
use tidegate_tier::wills::WillKey;
use tidegate_wire::mqtt::{Decoded, decode_connect};
use tokio::time::{Instant, sleep, sleep_until};

/// Measured: 120 to 200 µs.
const CONNECT_COST: Duration = Duration::from_micros(150);

/// How often the worker looks for orders, and for connections that a broker has ended.
pub(super) const POLL_INTERVAL: Ms = 50;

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
    /// The listener's pool, and then its fallback.
    pools: Vec<SocketlessPool>,
    /// The pool that a reload has given the listener instead.
    pub(super) new_pool: Mutex<Option<Arc<SocketlessPool>>>,
    /// By the key in the registry.
    relayed: Mutex<Vec<Option<Relayed>>>,
    is_dead: AtomicBool,
}

impl Worker {
    pub(super) fn start(
        world: &Arc<World>,
        process: usize,
        thread: SimulatedThread,
        listener: SocketlessListener,
        pools: Vec<SocketlessPool>,
    ) -> Arc<Self> {
        let worker = Arc::new(Self {
            world: Arc::clone(world),
            process,
            thread,
            listener: Arc::new(listener),
            pools,
            new_pool: Mutex::default(),
            relayed: Mutex::default(),
            is_dead: AtomicBool::new(false),
        });
        worker.thread.spawn(Arc::clone(&worker).follow_orders());
        worker
    }

    pub(super) fn pool(&self) -> &Arc<Pool> {
        &self.pools[0].pool
    }

    pub(super) fn accept(self: &Arc<Self>, client: ClientSide) {
        self.thread.spawn(Arc::clone(self).join(client, now_ms()));
    }

    /// Ends the thread and all its connections.
    pub(super) fn kill(&self) {
        self.thread.kill();
        self.is_dead.store(true, Relaxed);
        let relayed = std::mem::take(&mut *self.relayed.lock());
        drop(relayed);
    }

    async fn join(self: Arc<Self>, mut client: ClientSide, began_at: Ms) {
        charge(CONNECT_COST);
        let device = self.world.brokers.lock().devices[client.device];
        let packet = device.connect(fastrand::u32(..));
        let Ok(Decoded::Complete { value: connect, .. }) = decode_connect(&packet, 1024) else {
            panic!("{packet:?} is no CONNECT");
        };
        let source = Ipv4Addr::from_bits(0xac10_0000 + u32::try_from(client.device).unwrap());
        let mut connection = self.listener.accept(SocketAddr::from((source, 40_000)), &connect);
        if device.has_tls && self.world.setup.handshake > 0 {
            sleep_ms(fastrand::u32(..=self.world.setup.handshake)).await;
        }
        let search_from = (now_ms(), time_in_queue());
        let dialer = SimulatedDialer {
            world: &self.world,
            connect_timeout: self.pool().settings().connect_timeout,
            first_attempt_from: Mutex::new(self.pool().has_open_endpoint().then_some(search_from)),
            paced_from: Mutex::default(),
            key: connection.order_key(),
            link: Link { began_at, ..Link::new(client.device, 0, self.process, connection.key()) },
        };
        let client_end = async {
            if device.publishing == Publishing::AheadAndCloses {
                return ClientEnd::Closed(SentAhead::Publish);
            }
            client.give_up().await;
            ClientEnd::Closed(match device.gives_up {
                _ if device.publishing == Publishing::Ahead => SentAhead::Publish,
                LinkEnd::InOrder => SentAhead::Disconnect,
                _ => SentAhead::Nothing,
            })
        };
        let new_pool = self.new_pool.lock().clone();
        let pools = new_pool.as_deref().map_or(&self.pools[..], std::slice::from_ref);
        let is_mqtt = self.world.setup.listener == Listener::Mqtt;
        let found = {
            let client_end = client_end.shared();
            let mut found =
                connection.search(&connect, pools, &dialer, is_mqtt, client_end.clone()).await;
            if !is_mqtt && let Some((_, link)) = &mut found {
                link.forward_until_answer(client_end, device.gives_up).await;
            }
            found
        };
        let Some((slot, SimulatedLink { side: Some(broker), .. })) = found else {
            return connection.conclude(None, false);
        };

        connection.conclude(Some(slot.endpoint()), device.feed != Some(Feed::BrokerMadeShare));
        broker.change(|link| link.joined_at = link.joined_at.or_else(|| Some(now_ms())));
        if client.connected(broker.number) && device.publishing != Publishing::AheadAndCloses {
            self.keep(Relayed { broker, slot, connection, client });
        } else {
            broker.end(device.gives_up);
        }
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

    pub(super) fn is_dead(&self) -> bool {
        self.is_dead.load(Relaxed)
    }

    pub(super) fn has_records_of(&self, keeper: u32) -> bool {
        self.relayed.lock().iter().flatten().any(|one| one.connection.keeper() == Some(keeper))
    }

    /// Moves the connections to the worker of a new process. Those with TLS stand for records there.
    pub(super) async fn move_to(&self, new: &Arc<Self>, keeper: u32) {
        let count = u32::try_from(self.relayed.lock().len()).unwrap();
        for key in 0..count {
            let may_move =
                |relayed: &mut Relayed| relayed.broker.is_open() && relayed.connection.may_move();
            if !new.is_dead()
                && let Some(Relayed { broker, slot, connection, client }) = self.take(key, may_move)
            {
                let has_tls = self.world.brokers.lock().devices[client.device].has_tls;
                let slot = new.pool().adopt(slot.endpoint(), slot.why(), slot.pick_context());
                let keeper = connection.keeper().or_else(|| has_tls.then_some(keeper));
                let connection = new.listener.adopt(&connection, keeper);
                broker.change(|link| (link.process, link.key) = (new.process, connection.key()));
                new.keep(Relayed { broker, slot, connection, client });
            }
            if key % 128 == 127 {
                sleep_ms(10).await;
            }
        }
    }
}

struct SimulatedDialer<'a> {
    world: &'a World,
    connect_timeout: Duration,
    /// When the search began, and its time in the queue by then, until its first attempt is over.
    /// `None` if the client had to wait for a broker anyway.
    first_attempt_from: Mutex<Option<(Ms, Ms)>>,
    /// Since when it waits for its turn at a broker.
    paced_from: Mutex<Option<Ms>>,
    key: Option<WillKey>,
    /// The record of each attempt, without its broker.
    link: Link,
}

struct SimulatedLink {
    broker: usize,
    paced: Ms,
    login: Option<Login>,
    /// From the CONNACK on.
    side: Option<BrokerSide>,
    /// The broker has answered a `tcp` client.
    is_answered: bool,
    /// The pool has taken `login`, and drops it at the answer.
    is_watched: Option<Arc<()>>,
}

impl SimulatedLink {
    /// Waits for the broker's answer to a `tcp` client. Returns whether it is accepted. Cancel-safe.
    async fn await_answer(&mut self) -> bool {
        if !self.is_answered
            && let Some(login) = &mut self.login
            && let Answer::Accepted(side) = login.answer().await
        {
            self.side = Some(side);
        }
        self.is_answered = true;
        self.side.is_some()
    }

    /// A `tcp` client is joined before its answer, so its close is passed on.
    async fn forward_until_answer(&mut self, client_end: impl Future, gives_up: LinkEnd) {
        tokio::select! {
            biased;
            _ = self.await_answer() => return,
            _ = client_end => {}
        }
        self.login.iter().for_each(|login| login.end(gives_up));
        self.await_answer().await;
    }
}

impl SimulatedDialer<'_> {
    async fn connect(&self, broker: usize, deadline: Instant) -> Result<(), ConnectFailure> {
        let gives_up_at = deadline.min(Instant::now() + self.connect_timeout);
        let during = now_ms()..now_ms() + ms(gives_up_at - Instant::now());
        let (end, port) = {
            let brokers = self.world.brokers.lock();
            match &brokers.timeline {
                Some(timeline) => timeline.connect(broker, Port::Mqtt, during),
                None if brokers.unreachable.contains(&broker) => (during.end, PortState::Silent),
                None if brokers.down.contains(&broker) => (during.start, PortState::Refused),
                None => (during.start, PortState::Open),
            }
        };
        if port == PortState::Silent {
            sleep_until(gives_up_at).await;
            return Err(ConnectFailure::DialTimeout);
        }
        if end > now_ms() {
            sleep_ms(end - now_ms()).await;
        }
        if port == PortState::Refused { Err(ConnectFailure::TcpRefused) } else { Ok(()) }
    }
}

impl Dialer for SimulatedDialer<'_> {
    type Link = SimulatedLink;

    fn sleep_until(&self, at: Instant) -> impl Future<Output = ()> {
        // Before an attempt, only the wait for a turn has this deadline.
        if at == Instant::now() + WAIT_MAX {
            self.paced_from.lock().get_or_insert_with(now_ms);
        }
        sleep_until(at)
    }

    async fn reach(
        &self,
        endpoint: EndpointId,
        deadline: &mut Instant,
    ) -> Result<SimulatedLink, ConnectFailure> {
        let paced = self.paced_from.lock().take().map_or(0, |from| now_ms() - from);
        sleep_ms(1).await;
        let broker = broker_at(endpoint);
        if let Err(failure) = self.connect(broker, *deadline).await {
            *self.first_attempt_from.lock() = None;
            return Err(failure);
        }
        Ok(SimulatedLink {
            broker,
            paced,
            login: None,
            side: None,
            is_answered: false,
            is_watched: None,
        })
    }

    async fn upgrade(&self, _: &mut SimulatedLink, _: EndpointId) -> Result<(), ConnectFailure> {
        unreachable!("no simulated pool has WebSocket")
    }

    async fn exchange(&self, link: &mut SimulatedLink) -> Result<FirstAnswer, AttemptFailure> {
        let since = |(began_at, queued)| (now_ms() - began_at, time_in_queue() - queued);
        let (waited, queued) = self.first_attempt_from.lock().take().map_or((0, 0), since);
        let record = Link { broker: link.broker, waited, queued, paced: link.paced, ..self.link };
        let answer = |verdict| {
            let reply = Vec::new();
            FirstAnswer::Final(BrokerAnswer {
                verdict,
                reply,
                keep_alive_s: None,
                attached_bytes: 0,
            })
        };
        if self.world.setup.listener == Listener::Tcp {
            // What the client has sent ahead goes with its CONNECT.
            link.login =
                Some(self.world.send_connect(Link { joined_at: Some(now_ms()), ..record }));
            return Ok(answer(Verdict::Accepted));
        }
        let login = link.login.get_or_insert_with(|| self.world.send_connect(record));
        let verdict = match login.answer().await {
            Answer::Accepted(side) => {
                link.side = Some(side);
                Verdict::Accepted
            }
            Answer::Refused(Refusal::Connack(code @ (BAD_PASSWORD | NOT_AUTHORIZED))) => {
                self.world.brokers.lock().denials.push((now_ms(), self.link.device));
                Verdict::LoginDenied(code)
            }
            Answer::Refused(Refusal::Connack(code)) => {
                let kind = ConnectFailure::ConnackUnavailable(code);
                return Err(AttemptFailure { reply: vec![0x20, 3, 0, code, 0], ..kind.into() });
            }
            Answer::Refused(Refusal::Close) => {
                let kind = ConnectFailure::ClosedBeforeConnack;
                return Err(AttemptFailure { is_orderly_close: true, ..kind.into() });
            }
            Answer::Refused(Refusal::CloseUnread) => {
                return Err(ConnectFailure::ClosedUnread.into());
            }
        };
        Ok(answer(verdict))
    }

    async fn authenticate(&self, _: &mut SimulatedLink, _: bool) -> AuthenticationEnd {
        unreachable!("no simulated broker sends AUTH")
    }

    /// A simulated broker has a sensor's message with its login anyway.
    fn attach_packets(&self, _: &mut SimulatedLink) {}

    fn has_published(&self) -> bool {
        self.world.brokers.lock().devices[self.link.device].publishing != Publishing::AfterConnack
    }

    fn tcp_key(&self) -> Poll<Option<WillKey>> {
        Poll::Ready(self.key)
    }

    async fn read_tcp_key(&self) {}

    async fn read_connack(&self, link: &mut SimulatedLink, _: &mut Vec<u8>) -> bool {
        link.await_answer().await
    }

    fn send_requests(&self, _: &mut SimulatedLink) {
        unreachable!("no simulated device subscribes ahead")
    }

    fn count_retry(&self) {}
}

impl BrokerLink for SimulatedLink {
    fn cancel_will(&mut self) {
        self.login.iter().for_each(|login| login.end(LinkEnd::InOrder));
    }

    fn close_sending(&mut self) {
        self.login.iter().for_each(|login| login.end(LinkEnd::Cut));
    }

    fn reset_on_close(&mut self) {
        self.login.iter().for_each(Login::reset_on_close);
    }

    fn leave(&mut self, _: &Partings) {}

    fn late_answer(&mut self, has_client_ended: bool) -> LateAnswer {
        let mut login = self.login.take().expect("a CONNECT was sent");
        let open = Arc::clone(self.is_watched.insert(Arc::default()));
        Box::pin(async move {
            let answer = login.answer().await;
            drop(open);
            has_client_ended || !matches!(answer, Answer::Refused(Refusal::Close))
        })
    }

    fn has_closed(&self) -> bool {
        let is_over = |open| Arc::strong_count(open) == 1;
        self.login.as_ref().is_some_and(Login::has_answer)
            || self.is_watched.as_ref().is_some_and(is_over)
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

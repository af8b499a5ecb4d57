//! A tier with its brokers and devices, and what a test can do to it.

use super::brokers::{Brokers, FEED_INTERVAL, Link, LinkEnd, endpoint};
use super::devices::Device;
use super::logins::Login;
use super::network::Network;
use super::plain::PlainProxy;
use super::process::{self, Process};
use super::threads::{Ms, Scheduler, SimulatedThread, now_ms, sleep_ms};
use hyper::{Method, StatusCode};
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeSet;
use std::ops::{Range, RangeBounds, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tidegate_tier::balance::Eligibility;
use tidegate_tier::health::snapshot::EndpointSnapshot;
use tidegate_tier::members::view::MemberState;

#[derive(Clone, Debug)]
pub(super) struct Setup {
    pub(super) seed: u64,
    pub(super) instances: usize,
    pub(super) brokers: usize,
    /// How many of the last brokers are backups.
    pub(super) backups: usize,
    /// The pool has a fallback, whose only broker has the number after the pool's own.
    pub(super) has_fallback: bool,
    /// The health checks log in, and so find a broker that hangs or is full.
    pub(super) has_mqtt_probe: bool,
    /// Lines of TOML with dotted keys, for all instances.
    pub(super) settings: String,
    /// Lines of TOML with dotted keys, for the pool of all instances.
    pub(super) pool_settings: String,
    pub(super) has_zones: bool,
    pub(super) listener: Listener,
    /// The number of workers of each instance.
    pub(super) workers: u32,
    /// How many times as long as on an idle machine the instances' work takes.
    pub(super) slowness: f64,
    pub(super) delay: RangeInclusive<Ms>,
    pub(super) loss: f64,
    pub(super) broker_latency: Ms,
    /// The longest time from the start of a connection with TLS to its CONNECT.
    pub(super) handshake: Ms,
    /// A device that got no broker tries again after this time.
    pub(super) back_off: Range<Ms>,
    pub(super) balancer: Balancer,
}

/// The `protocol` of the instances' listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Listener {
    Mqtt,
    Tcp,
}

/// What the instances are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Balancer {
    Tier,
    Plain,
    /// Plain proxies with a planted fault, for tests of a judge: this percentage of the clients
    /// goes to the first broker.
    Skewed(u8),
}

impl Setup {
    /// Default settings, on idle machines behind one switch.
    pub(super) const fn new(seed: u64, instances: usize, brokers: usize) -> Self {
        Self {
            seed,
            instances,
            brokers,
            backups: 0,
            has_fallback: false,
            has_mqtt_probe: false,
            settings: String::new(),
            pool_settings: String::new(),
            has_zones: false,
            listener: Listener::Mqtt,
            workers: 4,
            slowness: 1.0,
            delay: 1..=2,
            loss: 0.0,
            broker_latency: 2,
            handshake: 0,
            back_off: 500..1500,
            balancer: Balancer::Tier,
        }
    }

    /// This setup with holds of 30 s.
    pub(super) fn holding(self) -> Self {
        Self { settings: format!("goodbye.hold = '30s'\n{}", self.settings), ..self }
    }

    /// This setup with a pool that closes the connections of a dead host.
    pub(super) fn closing_on_down(self) -> Self {
        Self { pool_settings: format!("on_down = 'close'\n{}", self.pool_settings), ..self }
    }

    /// Starts the instances, waits until they know each other, and runs the test.
    pub(super) fn run<F>(self, test: impl FnOnce(Arc<World>) -> F + Send + 'static) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        Scheduler::simulate(self.seed, |outside| async move {
            let world = World::new(self, outside);
            for instance in 0..world.setup.instances {
                if world.setup.balancer == Balancer::Tier {
                    world.start(instance).await;
                } else {
                    let proxy = PlainProxy::start(&world, instance);
                    world.proxies.lock().push(proxy);
                }
            }
            sleep_ms(1000).await;
            let result = test(Arc::clone(&world)).await;
            let processes = std::mem::take(&mut *world.processes.lock());
            processes
                .iter()
                .filter_map(|entry| entry.running.as_ref())
                .for_each(|process| process.kill());
            for proxy in &*world.proxies.lock() {
                proxy.stop();
            }
            result
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultKind {
    Kill(usize),
    Stall(usize),
    Partition,
    BrokerDeath,
}

#[derive(Clone, Debug)]
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    pub(super) during: RangeInclusive<Ms>,
}

/// A member that another one has taken for dead.
#[derive(Clone, Debug)]
pub(super) struct Loss {
    pub(super) at: Ms,
    pub(super) member: Arc<str>,
    /// The instance that says so.
    pub(super) observer: usize,
}

pub(super) struct ProcessEntry {
    pub(super) instance: usize,
    pub(super) running: Option<Arc<Process>>,
    /// When it got SIGTERM, and its connections at that time.
    pub(super) signal: Option<(Ms, usize)>,
    pub(super) exited_at: Option<Ms>,
}

pub(super) struct World {
    pub(super) setup: Setup,
    pub(super) outside: SimulatedThread,
    pub(super) network: Network,
    pub(super) brokers: Arc<Mutex<Brokers>>,
    /// By their numbers.
    pub(super) processes: Mutex<Vec<ProcessEntry>>,
    pub(super) faults: Mutex<Vec<Fault>>,
    pub(super) losses: Mutex<Vec<Loss>>,
    /// Devices that want a connection and have none.
    pub(super) away: AtomicUsize,
    /// Connections that devices have opened.
    pub(super) attempts: AtomicU32,
    /// The devices whose CONNACK has come while they, or their messages, waited for it.
    pub(super) served: Mutex<BTreeSet<usize>>,
    /// When a connection was closed without a CONNACK, and of which device.
    pub(super) refusals: Mutex<Vec<(Ms, usize)>>,
    pub(super) proxies: Mutex<Vec<Arc<PlainProxy>>>,
}

/// A device's socket. When it is dropped, the device comes back as its habit is.
pub(super) struct ClientSide {
    world: Arc<World>,
    pub(super) device: usize,
    stage: ClientStage,
}

#[derive(Clone, Copy)]
enum ClientStage {
    Waiting,
    /// With the number of its link.
    Connected(usize),
    /// The device has closed the socket, and has gone on without it.
    GivenUp,
}

impl ClientSide {
    /// The CONNACK arrives. `false`: the device has given up.
    pub(super) fn connected(&mut self, link: usize) -> bool {
        let is_waiting = matches!(self.stage, ClientStage::Waiting);
        if is_waiting {
            self.stage = ClientStage::Connected(link);
            self.world.away.fetch_sub(1, Relaxed);
            self.world.served.lock().insert(self.device);
        }
        is_waiting
    }

    /// Returns when the device closes its socket for lack of an answer.
    pub(super) async fn give_up(&mut self) {
        let patience = self.world.brokers.lock().devices[self.device].patience;
        let Some(patience) = patience else {
            return std::future::pending().await;
        };
        sleep_ms(patience).await;
        self.stage = ClientStage::GivenUp;
        self.try_again();
        if self.world.brokers.lock().devices[self.device].abandons_socket {
            std::future::pending::<()>().await;
        }
    }

    fn try_again(&self) {
        let own = self.world.brokers.lock().devices[self.device].back_off;
        self.come_back(own.map_or_else(|| self.world.setup.back_off.clone(), |ms| ms..ms + 1));
    }

    fn come_back(&self, after: impl RangeBounds<Ms>) {
        let (world, device, after) = (Arc::clone(&self.world), self.device, fastrand::u32(after));
        self.world.outside.spawn(async move {
            sleep_ms(after).await;
            let instance = world.brokers.lock().devices[device].instance;
            world.connect(device, instance);
        });
    }
}

impl Drop for ClientSide {
    fn drop(&mut self) {
        match self.stage {
            ClientStage::Waiting => {
                self.world.refusals.lock().push((now_ms(), self.device));
                self.world.brokers.lock().devices[self.device].on_refusal();
                self.try_again();
            }
            ClientStage::Connected(link) => {
                let mut brokers = self.world.brokers.lock();
                brokers.record_departure(link);
                if let Some((least, most)) = brokers.devices[self.device].absence {
                    drop(brokers);
                    self.world.away.fetch_add(1, Relaxed);
                    self.come_back(least..=most);
                }
            }
            ClientStage::GivenUp => {}
        }
    }
}

impl World {
    fn new(setup: Setup, outside: SimulatedThread) -> Arc<Self> {
        let network = Network::new(setup.delay.clone(), setup.loss);
        outside.spawn(network.clone().carry());
        let brokers = Arc::<Mutex<Brokers>>::default();
        brokers.lock().latency = setup.broker_latency;
        let feeding = Arc::clone(&brokers);
        outside.spawn(async move {
            loop {
                sleep_ms(FEED_INTERVAL).await;
                feeding.lock().feed();
            }
        });
        Arc::new(Self {
            setup,
            outside,
            network,
            brokers,
            processes: Mutex::default(),
            faults: Mutex::default(),
            losses: Mutex::default(),
            away: AtomicUsize::new(0),
            attempts: AtomicU32::new(0),
            served: Mutex::default(),
            refusals: Mutex::default(),
            proxies: Mutex::default(),
        })
    }

    // Devices.

    /// A new device connects: to this instance, or to any.
    pub(super) fn arrive(self: &Arc<Self>, device: Device, instance: Option<usize>) {
        let device = self.brokers.lock().add_device(device);
        self.away.fetch_add(1, Relaxed);
        self.connect(device, instance);
    }

    /// A device that would stay away connects to this instance.
    pub(super) fn call_back(self: &Arc<Self>, device: usize, instance: usize) {
        self.away.fetch_add(1, Relaxed);
        self.connect(device, Some(instance));
    }

    /// Disconnects for good one of the devices that have been connected for a second.
    pub(super) fn let_one_leave(&self) {
        let mut brokers = self.brokers.lock();
        let links = brokers.links.iter().enumerate();
        let settled =
            links.filter(|(_, link)| link.end.is_none() && link.accepted_at + 1000 <= now_ms());
        let settled: Vec<_> = settled.map(|(number, link)| (number, link.device)).collect();
        if let Some((number, device)) = fastrand::choice(settled) {
            brokers.devices[device].absence = None;
            brokers.end_by_broker(number, LinkEnd::InOrder);
        }
    }

    /// As with DNS round-robin, where a client that is refused tries the next address.
    fn connect(self: &Arc<Self>, device: usize, instance: Option<usize>) {
        let client = ClientSide { world: Arc::clone(self), device, stage: ClientStage::Waiting };
        self.attempts.fetch_add(1, Relaxed);
        if self.setup.balancer != Balancer::Tier {
            let number = instance.unwrap_or_else(|| fastrand::usize(..self.setup.instances));
            let proxy = Arc::clone(&self.proxies.lock()[number]);
            return self.outside.spawn(proxy.serve(Arc::clone(self), client));
        }
        let mut accepting = self.running(instance);
        accepting.retain(|process| process.accepts());
        if let Some(process) = fastrand::choice(accepting) {
            process.worker.accept(client);
        }
    }

    pub(super) fn send_connect(&self, link: Link) -> Login {
        Login::send(&self.brokers, &self.outside, Link { sent_at: now_ms(), ..link })
    }

    /// Lets devices arrive at this rate, and waits until all are connected.
    pub(super) async fn populate(
        self: &Arc<Self>,
        devices: impl IntoIterator<Item = (Device, Option<usize>)>,
        per_ms: usize,
    ) {
        for (index, (device, instance)) in devices.into_iter().enumerate() {
            self.arrive(device, instance);
            if (index + 1) % per_ms == 0 {
                sleep_ms(1).await;
            }
        }
        assert!(self.wait_until(60_000, || self.away.load(Relaxed) == 0).await, "all get in");
    }

    /// Asserts that holds have taken place, and have kept all wills from being published.
    pub(super) fn assert_all_wills_held(&self) {
        let links = &self.brokers.lock().links;
        assert!(links.iter().any(|link| link.was_held), "no will was held");
        assert_eq!(links.iter().filter(|link| link.will_at.is_some()).count(), 0, "wills");
    }

    // Processes.

    /// The running processes of one instance or of all, oldest first.
    pub(super) fn running(&self, instance: Option<usize>) -> Vec<Arc<Process>> {
        let processes = self.processes.lock();
        let meant =
            processes.iter().filter(|entry| instance.is_none_or(|only| only == entry.instance));
        meant.filter_map(|entry| entry.running.clone()).collect()
    }

    /// The process that has the instance's name and its admin API.
    pub(super) fn process(&self, instance: usize) -> Arc<Process> {
        self.running(Some(instance)).pop().expect("the instance runs")
    }

    fn next_number(&self, instance: usize) -> usize {
        let mut processes = self.processes.lock();
        processes.push(ProcessEntry { instance, running: None, signal: None, exited_at: None });
        processes.len() - 1
    }

    pub(super) async fn start(self: &Arc<Self>, instance: usize) {
        let process = Process::start(self, instance, self.next_number(instance)).await;
        self.register(instance, process);
    }

    pub(super) async fn upgrade(self: &Arc<Self>, instance: usize) {
        let process = self.process(instance).upgrade(instance, self.next_number(instance)).await;
        self.register(instance, process);
    }

    fn register(self: &Arc<Self>, instance: usize, process: Arc<Process>) {
        let (world, mut view) = (Arc::clone(self), process.cluster().view());
        self.outside.spawn(async move {
            let mut known = BTreeSet::new();
            while view.changed().await.is_ok() {
                let members = &view.borrow_and_update().members;
                let lost = members.iter().filter(|member| member.state == MemberState::Lost);
                let lost: BTreeSet<_> = lost.map(|member| Arc::clone(&member.id)).collect();
                let new = lost.difference(&known).cloned();
                world.losses.lock().extend(new.map(|member| Loss {
                    at: now_ms(),
                    member,
                    observer: instance,
                }));
                known = lost;
            }
        });
        let number = process.number;
        self.processes.lock()[number].running = Some(process);
    }

    pub(super) fn record_exit(&self, number: usize) {
        let ended = self.processes.lock().get_mut(number).map(|entry| {
            entry.exited_at.get_or_insert_with(now_ms);
            entry.running.take()
        });
        drop(ended);
    }

    /// SIGTERM. Returns when the process has ended.
    pub(super) async fn stop(&self, instance: usize) {
        let process = self.process(instance);
        self.processes.lock()[process.number].signal = Some((now_ms(), process.lifecycle.open()));
        process.stop().await;
    }

    // Faults.

    fn record_fault(&self, kind: FaultKind, lasts: Ms) {
        self.faults.lock().push(Fault { kind, during: now_ms()..=now_ms() + lasts });
    }

    pub(super) fn kill(&self, instance: usize) {
        self.record_fault(FaultKind::Kill(instance), 0);
        self.running(Some(instance)).iter().for_each(|process| process.kill());
    }

    pub(super) fn stall(&self, instance: usize, lasts: Ms) {
        self.record_fault(FaultKind::Stall(instance), lasts);
        for process in self.running(Some(instance)) {
            process.stall(Duration::from_millis(lasts.into()));
        }
    }

    /// Lets these instances reach only each other. Returns when that is over.
    pub(super) async fn partition(&self, instances: Range<usize>, lasts: Ms) {
        self.record_fault(FaultKind::Partition, lasts);
        self.network.0.lock().apart =
            instances.map(|instance| process::addr(instance).ip()).collect();
        sleep_ms(lasts).await;
        self.network.0.lock().apart.clear();
    }

    /// The brokers die with their connections.
    pub(super) fn kill_brokers(&self, brokers: Range<usize>) {
        self.record_fault(FaultKind::BrokerDeath, 0);
        brokers.for_each(|broker| self.brokers.lock().kill(broker));
    }

    pub(super) fn revive_brokers(&self) {
        self.brokers.lock().down.clear();
    }

    // Operators.

    /// Gives an order, such as `pools/brokers/level`. `None`: the instance has ended meanwhile.
    pub(super) async fn order(&self, instance: usize, route: &str) -> Option<(StatusCode, Value)> {
        let process = self.process(instance);
        process.request(Method::POST, format!("/api/v1/{route}"), Duration::from_secs(60)).await
    }

    /// An order about a broker, such as `empty`, that must be accepted.
    pub(super) async fn order_for(&self, broker: usize, command: &str) -> Value {
        let route = format!("endpoints/{}/{command}", endpoint(broker));
        let (status, body) = self.order(0, &route).await.unwrap();
        assert_eq!(status, StatusCode::OK, "{body}");
        body
    }

    /// Readers ask an instance for the clients of the tier again and again, and give up after 50
    /// ms. They end with its process.
    pub(super) fn start_readers(&self, instance: usize, count: usize) {
        const PATIENCE: Duration = Duration::from_millis(50);
        for reader in 0..count {
            let process = self.process(instance);
            self.outside.spawn(async move {
                while process.accepts() {
                    let target = format!("/api/v1/clients?tier&user=nobody-{reader}");
                    tokio::join!(
                        process.request(Method::GET, target, PATIENCE),
                        tokio::time::sleep(PATIENCE)
                    );
                }
            });
        }
    }

    // Waiting and looking.

    /// `false`: the time is up.
    pub(super) async fn wait_until(&self, limit: Ms, condition: impl Fn() -> bool) -> bool {
        let deadline = now_ms() + limit;
        while !condition() && now_ms() < deadline {
            sleep_ms(100).await;
        }
        condition()
    }

    /// Whether all devices that want to are connected, and no instance closes or holds anything.
    pub(super) fn is_quiet(&self) -> bool {
        let is_idle = |process: &Arc<Process>| {
            let closer = &process.lifecycle.closer;
            (process.accepts() || self.is_kept(process))
                && closer.goodbyes.holds.held() == 0
                && closer.jobs("").iter().all(|job| job.left == 0)
        };
        self.away.load(Relaxed) == 0 && self.running(None).iter().all(is_idle)
    }

    /// Waits until it has been quiet for half a second. `false`: the time is up.
    pub(super) async fn settle(&self, limit: Ms) -> bool {
        let deadline = now_ms() + limit;
        let mut quiet_since = now_ms();
        while now_ms() < deadline.min(quiet_since + 500) {
            sleep_ms(50).await;
            if !self.is_quiet() {
                quiet_since = now_ms();
            }
        }
        now_ms() < deadline
    }

    /// Whether every instance counts all others, and sends clients to every broker. With zones, a
    /// distant broker may never get the client that ends its trial.
    pub(super) fn is_whole(&self) -> bool {
        let is_used = |eligibility: Eligibility| {
            eligibility == Eligibility::Open
                || self.setup.has_zones && eligibility == Eligibility::Trial
        };
        let running = self.running(None);
        // An old process balances nothing, and `cluster` is the member that it no longer is.
        running.iter().filter(|process| !self.is_kept(process)).all(|process| {
            let snapshot = Arc::clone(&process.pool().snapshot().borrow());
            process.cluster().view().borrow().members() as usize == self.setup.instances
                && snapshot.endpoints.iter().all(|view| is_used(view.eligibility()))
        })
    }

    /// What [`Self::is_whole`] reads, a line for each process.
    pub(super) fn describe_views(&self) -> String {
        let describe = |process: &Arc<Process>| {
            let snapshot = Arc::clone(&process.pool().snapshot().borrow());
            let brokers: Vec<_> =
                snapshot.endpoints.iter().map(EndpointSnapshot::eligibility).collect();
            let (members, is_kept) =
                (process.cluster().view().borrow().members(), self.is_kept(process));
            format!(
                "\n  process {}, kept: {is_kept}, {members} members, {brokers:?}",
                process.number
            )
        };
        self.running(None).iter().map(describe).collect()
    }

    /// Whether it is an old process that runs for as long as it has clients.
    fn is_kept(&self, process: &Process) -> bool {
        !process.accepts()
            && self.processes.lock()[process.number].signal.is_none()
            && process.lifecycle.active_config.borrow().config.instance.handover_drain.is_zero()
    }

    /// The open connections of each instance to each broker.
    pub(super) fn counts(&self) -> Vec<Vec<u32>> {
        let mut counts = vec![vec![0; self.setup.brokers]; self.setup.instances];
        let processes = self.processes.lock();
        for link in self.brokers.lock().open_links() {
            counts[processes[link.process].instance][link.broker] += 1;
        }
        counts
    }

    /// How many connections the instances have begun to close so far.
    pub(super) fn closed(&self) -> usize {
        self.brokers.lock().links.iter().filter(|link| link.close.is_some()).count()
    }
}

/// The difference between the fullest broker and the emptiest. `counts` are by instance.
pub(super) fn spread(counts: &[Vec<u32>]) -> u32 {
    let totals =
        (0..counts[0].len()).map(|broker| counts.iter().map(|own| own[broker]).sum::<u32>());
    totals.clone().max().unwrap() - totals.min().unwrap()
}

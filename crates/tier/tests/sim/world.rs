//! The event loop, and how events reach an instance. Times count from the start of the simulation.

use crate::clients::{Attempt, Clients};
use crate::clock::Clock;
use crate::instance::{Instance, Process, endpoint, endpoint_index, name};
use crate::links::Links;
use crate::messaging::Traffic;
use crate::network::Network;
use crate::queue::Queue;
use crate::watch::Watch;
use crate::zones::Zones;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_tier::balance::{Affinity, PickerSettings, Policy};
use tidegate_tier::event::{PoolEvent, ProbeResult};
use tidegate_tier::health::outlier::OutlierSettings;
use tidegate_tier::health::probe_verdict::Thresholds;
use tidegate_tier::health::snapshot::EndpointState;
use tidegate_tier::members::protocol::Message;

/// Interval between samples of a [`Watch`].
const SAMPLE: Duration = Duration::from_millis(5);

/// Interval between probes of one endpoint, plus or minus a tenth.
const PROBE_INTERVAL_MS: u64 = 2000;

/// The parameters of a simulation. Defaults are those of the configuration.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub(crate) seed: u64,
    pub(crate) instances: usize,
    pub(crate) endpoints: usize,
    /// By endpoint.
    pub(crate) weights: Vec<u16>,
    pub(crate) picker: PickerSettings,
    pub(crate) outlier: OutlierSettings,
    pub(crate) thresholds: Thresholds,
    pub(crate) connack_timeout: Duration,
    /// Delay before a disconnected client returns.
    pub(crate) reconnect_ms: std::ops::Range<u64>,
    /// Without peers, each instance balances on its own.
    pub(crate) peers: bool,
    /// Members that probe each endpoint; `None`: all.
    pub(crate) probers: Option<u32>,
    /// Interval between comparisons of the endpoints, which reduce the share of slow ones. `None`:
    /// never.
    pub(crate) evaluate_every: Option<Duration>,
    pub(crate) counts_bytes: bool,
    pub(crate) strict: bool,
    /// `None`: one zone for all.
    pub(crate) zones: Option<Zones>,
}

impl Setup {
    pub(crate) fn new(instances: usize, endpoints: usize, seed: u64) -> Self {
        Self {
            seed,
            instances,
            endpoints,
            weights: vec![1; endpoints],
            picker: PickerSettings {
                is_affinity_strict: false,
                policy: Policy::LeastConnections,
                affinity: Affinity::None,
                max_connections: None,
                pending_max: None,
                join_rate: 1000,
                zone: None,
            },
            outlier: OutlierSettings::default(),
            thresholds: Thresholds::new(2, 3),
            connack_timeout: Duration::from_secs(5),
            reconnect_ms: 1000..5000,
            peers: true,
            probers: None,
            evaluate_every: None,
            counts_bytes: false,
            strict: false,
            zones: None,
        }
    }

    /// This setup without gossip, like other load balancers.
    pub(crate) fn local_only(mut self) -> Self {
        self.peers = false;
        self
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Behaviour {
    /// Answers within 2 ms.
    Healthy,
    /// Answers after a second.
    Slow,
    Dead,
    /// Accepts connections but never answers; a TCP probe succeeds.
    Silent,
    /// Accepts and closes connections; a TCP probe succeeds.
    Full,
    /// Healthy, but its probe reports an evacuation.
    Evacuating,
}

/// Work of a process at a time that it has set itself.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Task {
    /// Run the member protocol.
    Wake,
    /// Search for other members.
    Find,
    /// Apply the cluster view to the pool.
    ReadView,
    Probe {
        endpoint: usize,
        chain: Option<u64>,
    },
    /// Let the pool handle its timers.
    Timer,
    /// Clients without an endpoint try again.
    RetryWaiting,
    /// Serve clients that wait for capacity at their endpoint.
    ServeQueue,
    EvaluateSlowness,
}

#[derive(Debug)]
pub(crate) enum Event {
    Work {
        instance: usize,
        start: u64,
        task: Task,
    },
    Receive {
        from: usize,
        start: u64,
        sent_ms: u64,
        to: usize,
        message: Rc<Message>,
    },
    Answer {
        connection: usize,
        serial: u64,
    },
    Close {
        connection: usize,
        serial: u64,
    },
    Attempt(Attempt),
    /// The timer of a client that waits for a claim. It runs on a worker, so a stall of the control
    /// thread does not delay it.
    ClaimOver {
        instance: usize,
    },
    Sample,
}

#[derive(Debug)]
pub(crate) struct World {
    pub(crate) setup: Setup,
    pub(crate) now: Duration,
    pub(crate) rng: fastrand::Rng,
    pub(crate) queue: Queue<Event>,
    pub(crate) network: Network,
    pub(crate) instances: Vec<Instance>,
    pub(crate) behaviours: Vec<Behaviour>,
    /// From CONNECT to CONNACK, for healthy endpoints with an individual latency.
    pub(crate) latencies: BTreeMap<usize, Duration>,
    /// Behaviour towards a single instance, as with a proxy or a broken link between them.
    pub(crate) behaviour_overrides: BTreeMap<(usize, usize), Behaviour>,
    /// By instance.
    pub(crate) traffic: Vec<Traffic>,
    /// When an instance was last disconnected, suspended, killed or started.
    pub(crate) disturbed_at: Duration,
    /// Live, reachable members that were reported dead.
    pub(crate) false_deaths: u32,
    pub(crate) clients: Clients,
    pub(crate) watch: Option<Watch>,
    pub(crate) links: Links,
    pub(crate) events: u64,
}

impl World {
    /// Starts all instances, and gives them a second to find each other and to probe.
    pub(crate) fn new(setup: Setup) -> Self {
        let indices = 0..setup.instances;
        let mut world = Self::stopped(setup);
        for index in indices {
            world.start(index);
        }
        world.run_for(Duration::from_secs(1));
        world
    }

    #[expect(clippy::disallowed_methods, reason = "any instant does as a beginning")]
    pub(crate) fn stopped(setup: Setup) -> Self {
        let mut rng = fastrand::Rng::with_seed(setup.seed);
        let zero = Instant::now();
        let instances = (0..setup.instances).map(|index| Instance {
            index,
            name: Arc::from(name(index)),
            clock: Clock::new(zero, &mut rng),
            starts: 0,
            resolved: (0..setup.endpoints).collect(),
            paused_until: Duration::ZERO,
            process: None,
        });
        Self {
            instances: instances.collect(),
            now: Duration::ZERO,
            rng,
            queue: Queue::new(),
            network: Network::local(),
            behaviours: vec![Behaviour::Healthy; setup.endpoints],
            latencies: BTreeMap::new(),
            behaviour_overrides: BTreeMap::new(),
            traffic: vec![Traffic::default(); setup.instances],
            disturbed_at: Duration::ZERO,
            false_deaths: 0,
            clients: Clients::new(setup.instances, setup.endpoints),
            watch: None,
            links: Links::default(),
            events: 0,
            setup,
        }
    }

    pub(crate) fn run_for(&mut self, span: Duration) {
        let end = self.now + span;
        while let Some((at, event)) = self.queue.take(end) {
            debug_assert!(at >= self.now, "time does not go back");
            self.now = at;
            self.events += 1;
            self.handle(event);
            if self.setup.strict {
                self.check();
            }
        }
        self.now = end;
    }

    pub(crate) fn after(&mut self, span: Duration, event: Event) {
        self.queue.add(self.now + span, event);
    }

    pub(crate) fn random_us(&mut self, range: std::ops::Range<u64>) -> Duration {
        Duration::from_micros(self.rng.u64(range))
    }

    /// How an endpoint behaves towards this instance.
    pub(crate) fn behaviour(&self, instance: usize, endpoint: usize) -> Behaviour {
        let overridden = self.behaviour_overrides.get(&(instance, endpoint)).copied();
        overridden.unwrap_or(self.behaviours[endpoint])
    }

    /// If the event is for a suspended process: when that continues.
    fn paused(&self, event: &Event) -> Option<Duration> {
        let (Event::Work { instance, .. } | Event::Receive { to: instance, .. }) = event else {
            return None;
        };
        let until = self.instances[*instance].paused_until;
        (until > self.now).then_some(until)
    }

    fn handle(&mut self, event: Event) {
        if let Some(until) = self.paused(&event) {
            return self.queue.add(until, event);
        }
        match event {
            Event::Work { instance, start, task } => {
                // Otherwise that process has ended.
                if self.runs(instance, start) {
                    self.work(instance, task);
                }
            }
            Event::Receive { from, start, sent_ms, to, message } => {
                self.receive((from, start, sent_ms), to, &message);
            }
            Event::Answer { connection, serial } => self.on_answer(connection, serial),
            Event::Close { connection, serial } => self.close_if(connection, serial),
            Event::Attempt(attempt) => self.attempt(attempt),
            Event::ClaimOver { instance } => self.serve_claims(instance),
            Event::Sample => self.sample(),
        }
    }

    /// Schedules work of a process, plus the delay with which tasks wake.
    pub(crate) fn schedule(&mut self, instance: usize, span: Duration, task: Task) {
        let delay = span + self.random_us(20..300);
        self.later(instance, delay, task);
    }

    /// Schedules work of a process after exactly `span`, without the delay with which tasks wake.
    pub(crate) fn later(&mut self, instance: usize, span: Duration, task: Task) {
        let start = self.instances[instance].starts;
        self.after(span, Event::Work { instance, start, task });
    }

    fn work(&mut self, instance: usize, task: Task) {
        match task {
            Task::Wake => {
                // A delayed wake-up must not count as an outdated one.
                let now = self.now;
                if let Some((process, _)) = self.process(instance) {
                    process.wake_at = process.wake_at.map(|at| at.max(now));
                }
                self.wake(instance);
            }
            Task::Find => self.find(instance),
            Task::ReadView => self.apply_view(instance),
            Task::Probe { endpoint, chain } => self.probe(instance, endpoint, chain),
            Task::Timer => self.timer(instance),
            Task::RetryWaiting => self.retry_all_waiting(instance),
            Task::ServeQueue => self.tick_queue(instance),
            Task::EvaluateSlowness => self.evaluate_slowness(instance),
        }
    }

    pub(crate) fn runs(&self, instance: usize, start: u64) -> bool {
        let instance = &self.instances[instance];
        instance.process.is_some() && instance.starts == start
    }

    /// The process of a running instance, and the time on its clock.
    pub(crate) fn process(&mut self, instance: usize) -> Option<(&mut Process, Instant)> {
        let instance = &mut self.instances[instance];
        let now = instance.clock.at(self.now);
        instance.process.as_mut().map(|process| (process, now))
    }

    pub(crate) fn alive(&self) -> Vec<usize> {
        let alive = self.instances.iter().filter(|instance| instance.process.is_some());
        alive.map(|instance| instance.index).collect()
    }

    /// Applies an event to the pool of an instance, with its consequences.
    pub(crate) fn apply_event(&mut self, instance: usize, event: PoolEvent) {
        let Some((process, now)) = self.process(instance) else {
            return;
        };
        for id in process.apply(event, now) {
            let delay = self.random_us(100..1000);
            self.later(instance, delay, Task::Probe { endpoint: endpoint_index(id), chain: None });
        }
        self.flush(instance);
    }

    fn timer(&mut self, instance: usize) {
        let now = self.now;
        if let Some((process, at)) = self.process(instance)
            && process.timer_at.is_some_and(|at| at <= now)
        {
            process.timer_at = None;
            process.tick(at);
            self.flush(instance);
            self.retry_waiting(instance);
        }
    }

    /// Passes the DNS answer to an instance and probes new endpoints.
    pub(crate) fn resolve(&mut self, index: usize) {
        let targets = self.instances[index].targets(&self.setup.weights);
        let before: BTreeSet<usize> = match &self.instances[index].process {
            Some(process) => process
                .views()
                .iter()
                .filter(|view| view.state != EndpointState::Vanished)
                .map(|view| endpoint_index(view.id()))
                .collect(),
            None => return,
        };
        self.apply_event(index, PoolEvent::Resolved(targets));
        let resolved = self.instances[index].resolved.clone();
        for endpoint in resolved.difference(&before).copied() {
            let delay = self.random_us(100..5000);
            if let Some((process, _)) = self.process(index) {
                process.probe_chains[endpoint] += 1;
                let chain = Some(process.probe_chains[endpoint]);
                self.later(index, delay, Task::Probe { endpoint, chain });
            }
        }
        self.retry_waiting(index);
    }

    fn probe(&mut self, instance: usize, index: usize, chain: Option<u64>) {
        let known = self.instances[instance].resolved.contains(&index);
        let Some((process, _)) = self.process(instance) else {
            return;
        };
        let current = process.probe_chains[index];
        if !known || chain.is_some_and(|chain| chain != current) {
            return;
        }
        if !process.probes(endpoint(index)) {
            // Another member probes it, but that can change.
            return self.probe_again(instance, index, chain, false);
        }
        let result = match self.behaviour(instance, index) {
            Behaviour::Healthy | Behaviour::Slow | Behaviour::Silent | Behaviour::Full => {
                ProbeResult::Up(Duration::from_millis(1))
            }
            Behaviour::Dead => ProbeResult::Down("connection refused".to_owned()),
            Behaviour::Evacuating => ProbeResult::Draining("evacuated".to_owned()),
        };
        let bad = matches!(result, ProbeResult::Down(_));
        self.apply_event(instance, PoolEvent::Probed(endpoint(index), result));
        self.retry_waiting(instance);
        self.probe_again(instance, index, chain, bad);
    }

    fn probe_again(&mut self, instance: usize, index: usize, chain: Option<u64>, bad: bool) {
        if chain.is_some() {
            // Probe failing endpoints four times as often.
            let interval = if bad { PROBE_INTERVAL_MS / 4 } else { PROBE_INTERVAL_MS };
            let wait = self.random_us(interval * 900..interval * 1100);
            self.later(instance, wait, Task::Probe { endpoint: index, chain });
        }
    }

    pub(crate) fn watch(&mut self, endpoints: impl IntoIterator<Item = usize>) {
        let idle = self.watch.is_none();
        self.watch = Some(Watch::over(endpoints));
        if idle {
            self.after(SAMPLE, Event::Sample);
        }
    }

    fn sample(&mut self) {
        if let Some(watch) = &mut self.watch {
            watch.sample(&self.clients.totals);
            self.after(SAMPLE, Event::Sample);
        }
    }
}

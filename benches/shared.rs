//! Benchmarks of the state that the workers of an instance share: `cargo bench --bench shared
//! [SECONDS]`.
//!
//! The threads use no sockets, TLS or messages. So each row is an upper bound for an instance with
//! that many workers, reached only if all else cost nothing. The waits are those of one operation;
//! with more threads than cores, the longest ones are waits for a core.

#![expect(
    clippy::print_stdout,
    clippy::disallowed_methods,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "an instrument: it reads the clock, prints and rounds"
)]

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};
use tidegate_brokers::pool::{PickOutcome, PickRequest, Pool, ReportedClient, Settings, Suspects};
use tidegate_relay::listener::{
    self, ConnectionLimit, ListenerLimits, ListenerProtocol, SourceLimits,
};
use tidegate_relay::relay;
use tidegate_runtime::metrics::Metrics;
use tidegate_runtime::tasks::Tasks;
use tidegate_tier::endpoint::{EndpointId, Target};
use tidegate_tier::event::{PoolEvent, ProbeResult};
use tidegate_tier::health::probe_verdict::Thresholds;
use tidegate_tier::health::snapshot::EndpointState;
use tidegate_tier::joining::report::{AttemptFault, AttemptReport, AttemptResult};

const THREADS: [usize; 5] = [1, 2, 4, 8, 16];
const ENDPOINTS: u8 = 100;
/// Open connections of a worker.
const HELD: usize = 1000;
/// Messages between two clock reads, which would otherwise dominate the time.
const MESSAGES: u64 = 1000;

fn main() {
    let seconds = std::env::args().skip(1).find_map(|arg| arg.parse().ok()).unwrap_or(1.0);
    // `cargo test --benches` only checks that it works.
    let is_test = !std::env::args().any(|arg| arg == "--bench");
    let time = Duration::from_secs_f64(if is_test { 0.01 } else { seconds });
    println!(
        "| threads | what | a second | p50, µs | p99, µs | longest, µs |\n|---|---|---|---|---|---|"
    );
    let pool = pool();
    let connection_limit = ConnectionLimit::new(10_000_000);
    let limits = limits(&connection_limit);
    let registry = Metrics::new("", "", "");
    for threads in THREADS {
        measure("connections: limits, pick, CONNACK, end", threads, time, 1, |worker| {
            let mut held = VecDeque::new();
            let (pool, connection_limit, limits) =
                (Arc::clone(&pool), Arc::clone(&connection_limit), Arc::clone(&limits));
            let mut number = worker as u32;
            move || {
                number = number.wrapping_add(THREADS.len() as u32);
                let client = IpAddr::V4(Ipv4Addr::from_bits(0x0a00_0000 | number & 0xffff));
                held.push_back(connect(&pool, &connection_limit, &limits, client));
                if held.len() > HELD {
                    held.pop_front();
                }
            }
        });
    }
    for threads in THREADS {
        measure("messages: counters", threads, time, MESSAGES, |worker| {
            let tallies = registry.listeners.for_worker("mqtt", "emqx", worker);
            move || {
                for _ in 0..MESSAGES {
                    tallies.bytes_from_clients.add(256);
                    tallies.bytes_to_clients.add(4);
                }
            }
        });
    }
}

/// What a connection does with the pool and the listener's limits, in this order.
fn connect(
    pool: &Arc<Pool>,
    connection_limit: &Arc<ConnectionLimit>,
    limits: &Arc<ListenerLimits>,
    client: IpAddr,
) -> impl Sized + use<> {
    let admitted = limits.admit(client, connection_limit.try_acquire().expect("there is room"));
    let request =
        PickRequest { excluded: &[], source: client, route_key: None, allows_last_resort: false };
    let started = Instant::now();
    let picked = std::hint::black_box(pool.try_pick(started, &request, false));
    let slot = match picked.expect("all are eligible") {
        PickOutcome::Now(slot, endpoint) => {
            let took = Duration::from_millis(1);
            let report = AttemptReport {
                endpoint,
                started,
                took,
                result: AttemptResult::Accepted,
                fault: AttemptFault::Unknown,
                is_failed_login: false,
                login_took: Some(took),
            };
            let client = ReportedClient { address: client, id: None, credentials: None };
            slot.report(&report, client, &mut Suspects::default())
        }
        PickOutcome::Queued(_) | PickOutcome::Claimed(_) => None,
    };
    let slot = slot.expect("no client waits");
    (slot, admitted.expect("all may come"))
}

fn measure<W: FnMut()>(
    title: &str,
    threads: usize,
    time: Duration,
    units: u64,
    work: impl Fn(usize) -> W + Sync,
) {
    let (is_over, start) = (AtomicBool::new(false), Barrier::new(threads + 1));
    let (mut waits, mut took) = (Vec::new(), Duration::ZERO);
    std::thread::scope(|scope| {
        let (work, start, is_over) = (&work, &start, &is_over);
        let run = move |worker| {
            let mut step = work(worker);
            let mut waits: Vec<u32> = Vec::with_capacity(1 << 22);
            start.wait();
            let mut before = Instant::now();
            while !is_over.load(Relaxed) {
                step();
                let now = Instant::now();
                waits.push((now - before).as_nanos() as u32);
                before = now;
            }
            waits
        };
        let running: Vec<_> = (0..threads).map(|worker| scope.spawn(move || run(worker))).collect();
        start.wait();
        let begun = Instant::now();
        std::thread::sleep(time);
        is_over.store(true, Relaxed);
        took = begun.elapsed();
        for one in running {
            waits.extend(one.join().expect("no thread panics"));
        }
    });
    waits.sort_unstable();
    let rate = (waits.len() as u64 * units) as f64 / took.as_secs_f64();
    let micros = |share: f64| {
        let at = (waits.len() as f64 * share) as usize;
        f64::from(waits[at.min(waits.len() - 1)]) / 1000.0 / units as f64
    };
    println!(
        "| {threads} | {title} | {rate:.0} | {:.3} | {:.3} | {:.0} |",
        micros(0.5),
        micros(0.99),
        micros(1.0)
    );
}

/// A pool with its tasks, on the thread that would be the control thread.
fn pool() -> Arc<Pool> {
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(async {
            let (recheck, _unused) = tokio::sync::mpsc::channel(16);
            let settings = Settings { join_rate: 0, ..Settings::named("emqx") };
            let thresholds = Thresholds::new(1, 3);
            let pool = Pool::spawn(settings, thresholds, recheck, 1, &Tasks::default());
            let ids: Vec<_> = (1..=ENDPOINTS)
                .map(|last| EndpointId(SocketAddr::from(([10, 0, 0, last], 1883))))
                .collect();
            let targets = ids.iter().copied().map(Target::plain).collect();
            pool.events().send(PoolEvent::Resolved(targets)).await.expect("the pool runs");
            for id in ids {
                let up = ProbeResult::Up(Duration::from_millis(1));
                pool.events().send(PoolEvent::Probed(id, up)).await.expect("the pool runs");
            }
            while pool
                .report()
                .iter()
                .filter(|endpoint| endpoint.view.state == EndpointState::Up)
                .count()
                < usize::from(ENDPOINTS)
            {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            sender.send(pool).expect("somebody waits for it");
            std::future::pending::<()>().await;
        });
    });
    receiver.recv().expect("a pool")
}

/// With a limit per address, which has a table under a lock.
fn limits(connection_limit: &Arc<ConnectionLimit>) -> Arc<ListenerLimits> {
    let settings = listener::Settings {
        name: "mqtt".into(),
        bind: SocketAddr::from(([127, 0, 0, 1], 1883)),
        protocol: ListenerProtocol::Mqtt,
        pool: "emqx".into(),
        tls: None,
        routes: None,
        rules: Vec::new(),
        backlog: 4096,
        max_connections: None,
        max_connections_per_address: Some(1_000_000),
        source: SourceLimits::default(),
        lists: listener::ListFiles::default(),
        relay: relay::Settings::default(),
    };
    ListenerLimits::new(&settings, Arc::clone(connection_limit), Arc::default(), &Arc::default())
}

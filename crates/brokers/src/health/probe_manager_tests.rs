//! The probe manager and its checkers on paused time, with a prober that needs no socket.

use crate::health::outcome::ProbeOutcome;
use crate::health::probe_manager::*;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;
use tidegate_tier::endpoint::Target;
use tidegate_tier::event::ProbeResult;
use tidegate_tier::members::counts::EndpointList;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Returns the results of a script, then repeats the last one. Records the time of each probe.
#[derive(Clone, Default)]
struct Scripted {
    script: Arc<Vec<ScriptedResult>>,
    probed: Arc<Mutex<Vec<(EndpointId, Instant)>>>,
    api_checks: Arc<Mutex<Vec<Instant>>>,
}

#[derive(Clone, Copy, PartialEq)]
enum ScriptedResult {
    Up,
    Down,
    Local,
    Hang,
}

impl Prober for Scripted {
    async fn probe(&self, target: &Target, _: Duration) -> ProbeOutcome {
        let position = {
            let mut probed = self.probed.lock().unwrap();
            probed.push((target.id, Instant::now()));
            probed.iter().filter(|(id, _)| *id == target.id).count() - 1
        };
        let result = self.script.get(position).or_else(|| self.script.last()).copied();
        match result.unwrap_or(ScriptedResult::Up) {
            ScriptedResult::Up => ProbeResult::Up(Duration::ZERO).into(),
            ScriptedResult::Down => ProbeResult::Down("scripted".to_owned()).into(),
            ScriptedResult::Local => ProbeOutcome::Local("scripted".to_owned()),
            ScriptedResult::Hang => std::future::pending().await,
        }
    }

    /// Only that of the first broker is.
    async fn is_api_closed(&self, broker: EndpointId) -> bool {
        self.api_checks.lock().unwrap().push(Instant::now());
        broker == endpoint(1)
    }
}

struct Bench {
    api_checks: Arc<ApiChecks>,
    prober: Scripted,
    snapshot: watch::Sender<Arc<PoolSnapshot>>,
    events: mpsc::Receiver<PoolEvent>,
    recheck: mpsc::Sender<EndpointId>,
    settings: watch::Sender<Settings>,
    shared: watch::Sender<Option<ProberSet>>,
    tracker: TaskTracker,
    cancel: CancellationToken,
    started: Instant,
}

fn settings() -> Settings {
    Settings {
        interval: Duration::from_secs(10),
        fast_interval: Duration::from_secs(1),
        rise: 2,
        fall: 3,
        ..Settings::default()
    }
}

fn endpoint(last: u8) -> EndpointId {
    SocketAddr::from(([127, 0, 0, last], 1883)).into()
}

fn snapshot_of(endpoints: &[(u8, EndpointState)]) -> Arc<PoolSnapshot> {
    let now = Instant::now().into_std();
    let endpoints = endpoints
        .iter()
        .map(|(last, state)| EndpointSnapshot::new(Target::plain(endpoint(*last)), *state, now));
    Arc::new(PoolSnapshot {
        number: 1,
        pool: "emqx".to_owned(),
        endpoints: endpoints.collect(),
        routing: Arc::default(),
    })
}

fn up(lasts: impl IntoIterator<Item = u8>) -> Arc<PoolSnapshot> {
    snapshot_of(&lasts.into_iter().map(|last| (last, EndpointState::Up)).collect::<Vec<_>>())
}

impl Bench {
    fn start(script: &[ScriptedResult], first: Arc<PoolSnapshot>) -> Self {
        Self::start_shared(script, first, None)
    }

    fn start_shared(
        script: &[ScriptedResult],
        first: Arc<PoolSnapshot>,
        set: Option<ProberSet>,
    ) -> Self {
        let prober = Scripted { script: Arc::new(script.to_vec()), ..Scripted::default() };
        let (snapshot, snapshot_receiver) = watch::channel(first);
        let (events_sender, events) = mpsc::channel(1024);
        let (recheck, recheck_receiver) = mpsc::channel(1024);
        let (shared, shared_receiver) = watch::channel(set);
        let (settings, settings_receiver) = watch::channel(settings());
        let (tasks, api_checks) = (Tasks::default(), Arc::default());
        let manager = ProbeManager {
            dual_stack: DualStack::default(),
            pool: "emqx".to_owned(),
            settings: settings_receiver,
            snapshot: snapshot_receiver,
            events: events_sender,
            recheck: recheck_receiver,
            api_checks: Arc::clone(&api_checks),
            shared: shared_receiver,
            seed: 42,
        };
        let cloned = prober.clone();
        manager.spawn_with(move |_| cloned.clone(), &tasks);
        let Tasks { tracker, end: cancel, .. } = tasks;
        let started = Instant::now();
        Self {
            api_checks,
            prober,
            snapshot,
            events,
            recheck,
            settings,
            shared,
            tracker,
            cancel,
            started,
        }
    }

    fn probe_times(&self, last: u8) -> Vec<Duration> {
        let probed = self.prober.probed.lock().unwrap();
        let of_it = probed.iter().filter(|(id, _)| *id == endpoint(last));
        of_it.map(|(_, at)| *at - self.started).collect()
    }

    fn gaps(&self, last: u8) -> Vec<Duration> {
        self.probe_times(last).windows(2).map(|pair| pair[1].saturating_sub(pair[0])).collect()
    }

    fn take_events(&mut self) -> Vec<PoolEvent> {
        std::iter::from_fn(|| self.events.try_recv().ok()).collect()
    }
}

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn a_new_endpoint_is_probed_at_once() {
    let mut bench = Bench::start(&[], up([1]));
    sleep(SECOND / 10).await;
    assert_eq!(bench.probe_times(1), [Duration::ZERO]);
    let events = bench.take_events();
    assert_eq!(events, [PoolEvent::Probed(endpoint(1), ProbeResult::Up(Duration::ZERO))]);
    bench.snapshot.send_replace(up([1, 2]));
    sleep(SECOND / 10).await;
    assert_eq!(bench.probe_times(1).len(), 1, "the old one is left in peace");
    assert_eq!(bench.probe_times(2), [SECOND / 10]);
}

#[tokio::test(start_paused = true)]
async fn a_storm_of_clients_shares_fifty_checks_of_an_api_a_second() {
    let bench = Bench::start(&[], up([1, 2]));
    let client = async |number: u32| {
        sleep(SECOND * number / 2000).await;
        let (broker, asked_at) = (endpoint(1 + u8::from(number % 2 == 1)), Instant::now());
        assert_eq!(bench.api_checks.ask(broker, sleep).await, broker == endpoint(1));
        assert!(asked_at.elapsed() <= SECOND / 40, "{:?}", asked_at.elapsed());
        assert!(bench.prober.api_checks.lock().unwrap().last() >= Some(&asked_at), "it is fresh");
    };
    futures_util::future::join_all((0..2000).map(client)).await;
    let checks = bench.prober.api_checks.lock().unwrap().len();
    assert!(checks <= 2 * 52, "{checks}");

    bench.cancel.cancel();
    sleep(SECOND).await;
    assert!(!bench.api_checks.ask(endpoint(1), sleep).await, "no answer keeps no client away");
}

#[tokio::test(start_paused = true)]
async fn vanished_and_missing_endpoints_are_probed_no_more() {
    let bench = Bench::start(&[], up([1, 2, 3]));
    sleep(SECOND / 10).await;
    bench
        .snapshot
        .send_replace(snapshot_of(&[(1, EndpointState::Vanished), (3, EndpointState::Draining)]));
    sleep(60 * SECOND).await;
    assert_eq!(bench.probe_times(1).len(), 1);
    assert_eq!(bench.probe_times(2).len(), 1);
    assert!(bench.probe_times(3).len() >= 5, "a draining endpoint may come back");
    bench.snapshot.send_replace(up([1, 3]));
    sleep(SECOND / 10).await;
    assert_eq!(bench.probe_times(1).len(), 2, "it came back");
}

#[tokio::test(start_paused = true)]
async fn a_probe_that_sees_evacuations_goes_on_at_a_vanished_endpoint() {
    let bench = Bench::start(&[], snapshot_of(&[(1, EndpointState::Vanished)]));
    let client_id = "probe".to_owned();
    let login = crate::health::MqttLogin { version: 5, client_id, username: None, password: None };
    bench.settings.send_modify(|settings| settings.probe = crate::health::Probe::Mqtt(login));
    sleep(60 * SECOND).await;
    assert!(bench.probe_times(1).len() >= 5);
}

#[tokio::test(start_paused = true)]
async fn intervals_vary_by_a_tenth_and_phases_differ() {
    let bench = Bench::start(&[], up(1..=20));
    sleep(100 * SECOND).await;
    let mut seconds = Vec::new();
    for last in 1..=20 {
        let probed = bench.probe_times(last);
        seconds.push(probed[1].as_millis());
        assert!((SECOND..=10 * SECOND).contains(&probed[1]), "{probed:?}");
        for gap in &bench.gaps(last)[1..] {
            assert!((9 * SECOND..=11 * SECOND + SECOND / 100).contains(gap), "{gap:?}");
        }
    }
    seconds.sort_unstable();
    seconds.dedup();
    assert!(seconds.len() >= 18, "the second probes are spread: {seconds:?}");
}

#[tokio::test(start_paused = true)]
async fn a_change_is_probed_fast_until_it_is_settled() {
    let bench = Bench::start(&[ScriptedResult::Up, ScriptedResult::Down], up([1]));
    sleep(60 * SECOND).await;
    let gaps: Vec<_> = bench.gaps(1).iter().map(Duration::as_secs_f64).collect();
    for (position, gap) in gaps.iter().enumerate().skip(1) {
        let range = if position < 3 { 0.9..1.11 } else { 9.0..11.1 };
        assert!(range.contains(gap), "gap {position} of {gaps:?}");
    }
    assert!(gaps.len() >= 6, "{gaps:?}");
}

#[tokio::test(start_paused = true)]
async fn a_recheck_is_at_once_and_a_storm_is_a_few_probes() {
    let bench = Bench::start(&[], up([1, 2]));
    sleep(SECOND / 2).await;
    bench.recheck.send(endpoint(1)).await.unwrap();
    sleep(SECOND / 100).await;
    assert_eq!(bench.probe_times(1), [Duration::ZERO, SECOND / 2]);
    for _ in 0..1000 {
        bench.recheck.send(endpoint(1)).await.unwrap();
        sleep(SECOND / 1000).await;
    }
    let probed = bench.probe_times(1);
    let pause = settings().fast_interval / 5;
    assert!((5..=8).contains(&probed.len()), "a second of storm, a pause of {pause:?}: {probed:?}");
    assert!(bench.gaps(1).iter().all(|gap| *gap >= pause), "{probed:?}");
    assert_eq!(bench.probe_times(2).len(), 1, "the other one is left in peace");
    bench.recheck.send(endpoint(99)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn all_rechecks_during_one_pause_cause_one_probe() {
    let bench = Bench::start(&[], up([1]));
    let pause = settings().fast_interval / 5;
    for _ in 0..3 {
        sleep(pause / 4).await;
        bench.recheck.send(endpoint(1)).await.unwrap();
    }
    sleep(pause * 3).await;
    assert_eq!(bench.probe_times(1), [Duration::ZERO, pause]);
}

#[tokio::test(start_paused = true)]
async fn probing_continues_after_the_recheck_channel_closes() {
    let mut bench = Bench::start(&[], up([1]));
    bench.recheck = mpsc::channel(1).0;
    sleep(60 * SECOND).await;
    assert!(bench.probe_times(1).len() >= 5);
}

#[tokio::test(start_paused = true)]
async fn a_probe_that_could_not_be_made_is_not_reported() {
    let mut bench = Bench::start(&[ScriptedResult::Local], up([1]));
    sleep(60 * SECOND).await;
    assert!(bench.probe_times(1).len() >= 5);
    assert_eq!(bench.take_events(), []);
}

#[tokio::test(start_paused = true)]
async fn a_full_queue_makes_checkers_wait_and_cancel_ends_them() {
    let bench = Bench::start(&[], up(1..=20));
    // The queue of 1024 events is not read; 20 endpoints fill it in about 520 s.
    sleep(2000 * SECOND).await;
    let before: usize = (1..=20).map(|last| bench.probe_times(last).len()).sum();
    assert_eq!(before, 1024 + 20, "each checker holds one result in hand");
    bench.cancel.cancel();
    bench.tracker.close();
    timeout(SECOND, bench.tracker.wait()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn cancel_ends_a_probe_that_hangs() {
    let bench = Bench::start(&[ScriptedResult::Hang], up([1]));
    sleep(SECOND).await;
    bench.cancel.cancel();
    bench.tracker.close();
    timeout(SECOND, bench.tracker.wait()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn everything_ends_with_the_pool() {
    let Bench { snapshot, tracker, cancel, .. } = Bench::start(&[], up([1, 2]));
    drop(snapshot);
    tracker.close();
    timeout(SECOND, tracker.wait()).await.unwrap();
    assert!(!cancel.is_cancelled(), "removing a pool does not cancel others");
}

#[tokio::test(start_paused = true)]
async fn a_new_name_is_probed_at_once() {
    let bench = Bench::start(&[], up([1]));
    sleep(SECOND / 10).await;
    bench.snapshot.send_modify(|snapshot| {
        Arc::make_mut(snapshot).endpoints[0].target.name = "other.internal".to_owned();
    });
    sleep(SECOND / 10).await;
    assert_eq!(bench.probe_times(1), [Duration::ZERO, SECOND / 10]);
}

#[tokio::test(start_paused = true)]
async fn shared_probing_follows_the_set() {
    let all = EndpointList::new((1..=50).map(endpoint).collect());
    let peers = || (1..=5).map(|number| (format!("lb-{number}"), all.clone()));
    let cluster = ProberSet::new("lb-1".to_owned(), peers(), 1);
    let alone = ProberSet::new("lb-1".to_owned(), [], 1);
    let bench = Bench::start_shared(&[], up(1..=50), Some(cluster.clone()));
    sleep(SECOND / 10).await;
    let mine = |last: &u8| cluster.probes(endpoint(*last));
    for last in 1..=50 {
        assert_eq!(bench.probe_times(last).len(), usize::from(mine(&last)), "{last}");
    }
    bench.shared.send_replace(Some(alone));
    sleep(SECOND / 10).await;
    assert!((1..=50).all(|last| bench.probe_times(last).len() == 1), "the others are gone");
    bench.shared.send_replace(Some(cluster.clone()));
    sleep(60 * SECOND).await;
    for last in 1..=50 {
        assert_eq!(bench.probe_times(last).len() > 1, mine(&last), "{last}");
    }
}

#[tokio::test(start_paused = true)]
async fn new_settings_apply_at_once_with_an_immediate_probe() {
    let bench = Bench::start(&[], up([1]));
    sleep(Duration::from_secs(5)).await;
    let before = bench.probe_times(1).len();
    bench.settings.send_modify(|settings| settings.interval = Duration::from_secs(100));
    sleep(Duration::from_millis(1)).await;
    assert_eq!(bench.probe_times(1).len(), before + 1);
    // The second probe comes early, so that the endpoints do not stay in step.
    sleep(Duration::from_secs(200)).await;
    let settled = bench.probe_times(1).len();
    sleep(Duration::from_secs(1000)).await;
    let more = bench.probe_times(1).len() - settled;
    assert!((9..=11).contains(&more), "{more} in ten intervals");
}

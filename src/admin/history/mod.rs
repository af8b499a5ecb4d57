//! The last 24 hours of this instance and of its brokers, for the plots of the status page and
//! `tidegate top`.
//!
//! One task reads the counters every ten seconds. Brokers beyond [`ENDPOINTS_MAX`] have no history,
//! so the memory is bounded: 36 KB each, and 50 KB for the instance. A new process continues the
//! history of the old one.

mod export;
mod points;
mod recent;
mod ring;

use crate::running::old_members::OldMemberClients;
use crate::running::pool_set::PoolSet;
use parking_lot::Mutex;
use points::{ConnackLatency, EndpointPoint, InstancePoint, per_second};
pub(crate) use recent::Baseline;
use recent::{Baselines, EndpointCounts};
use ring::{COARSE, FINE, FINE_PER_COARSE, PointRing, STEP, Window};
use std::sync::Arc;
use std::time::Duration;
use tidegate_api::history::{EndpointHistory, HistoryQuery, HistoryView, InstanceHistory, Series};
use tidegate_brokers::pool::EndpointReport;
use tidegate_runtime::clock::wall_ms;
use tidegate_runtime::close_reason::{ByReason, CloseReason};
use tidegate_runtime::metrics::{Metrics, ProcessUsage};
use tidegate_runtime::timers::sleep_until;
use tidegate_tier::endpoint::EndpointId;
use tokio::time::Instant;

/// Brokers with a history, over all pools.
const ENDPOINTS_MAX: usize = 128;

/// Steps after which a broker that is gone has no point left.
const STEPS_PER_DAY: usize = COARSE * FINE_PER_COARSE;

#[derive(Debug)]
pub(crate) struct MetricHistory(Mutex<HistoryState>);

#[derive(Debug)]
struct HistoryState {
    /// Steps written so far.
    steps: usize,
    /// When the last step ended.
    at: Instant,
    instance: PointRing<InstancePoint>,
    endpoints: Vec<EndpointTrack>,
    baselines: Baselines,
}

/// The history of a broker.
#[derive(Debug)]
struct EndpointTrack {
    pool: String,
    endpoint: EndpointId,
    ring: PointRing<EndpointPoint>,
    /// The last step in which the pool had the broker.
    last: usize,
    counted: EndpointCounts,
}

/// Counters of the instance at the end of a step.
#[derive(Clone, Debug, Default)]
struct InstanceCounts {
    accepted: u64,
    closed: ByReason<u64>,
    bytes: u64,
    cpu: Duration,
}

impl Default for MetricHistory {
    fn default() -> Self {
        Self(Mutex::new(HistoryState {
            steps: 0,
            at: Instant::now(),
            instance: PointRing::new(),
            endpoints: Vec::new(),
            baselines: None,
        }))
    }
}

impl MetricHistory {
    /// Reads the counters at each step. Never returns.
    pub(crate) async fn record(
        self: Arc<Self>,
        metrics: Metrics,
        pools: PoolSet,
        old: OldMemberClients,
    ) {
        let (_, mut before) = read(&metrics);
        let first = Arc::new(Baseline::at(before.closed.clone()));
        self.0.lock().baselines = Some([Arc::clone(&first), first]);
        loop {
            let due = self.0.lock().due(Instant::now());
            sleep_until(due.into_std()).await;
            let (point, counts) = read(&metrics);
            let mut point = counts.since(&before, point);
            // Clients that an upgrade could not move are still clients of this instance.
            point.connections = point.connections.saturating_add(saturate_u32(old.connections()));
            before = counts;
            let pools = pools.now();
            let mut baseline = Baseline::at(before.closed.clone());
            let mut reports = Vec::new();
            for pool in pools.configured() {
                let counts = baseline.pools.entry(pool.name().to_owned()).or_default();
                for report in pool.report() {
                    counts.insert(report.view.id(), EndpointCounts::of(&report));
                    reports.push((pool.name(), report));
                }
            }
            let mut state = self.0.lock();
            state.record_step(due, point, reports.into_iter());
            state.baselines = state.baselines.take().map(|[_, newer]| [newer, Arc::new(baseline)]);
        }
    }

    /// The counters of one to two steps ago. `None`: the instance is just starting.
    pub(crate) fn baseline(&self) -> Option<Arc<Baseline>> {
        self.0.lock().baselines.as_ref().map(|[older, _]| Arc::clone(older))
    }

    pub(crate) fn view(&self, name: &str, query: HistoryQuery) -> HistoryView {
        let state = self.0.lock();
        let span = query.span.as_secs().div_ceil(STEP.as_secs());
        let steps = usize::try_from(span).unwrap_or(STEPS_PER_DAY).max(1);
        let is_fine = steps <= FINE;
        let per_point = if is_fine { 1 } else { FINE_PER_COARSE };
        let count = steps.div_ceil(per_point);
        let group = count.div_ceil(query.points.max(1));
        let window = Window { end: state.steps, count: count.div_ceil(group), group, is_fine };
        // The last minute is only known when it is over.
        let open = if is_fine { 0 } else { state.steps % FINE_PER_COARSE };
        let ago = state.at.elapsed() + STEP * u32::try_from(open).unwrap_or(0);
        HistoryView {
            until_ms: wall_ms().saturating_sub(u64::try_from(ago.as_millis()).unwrap_or(0)),
            step_s: (group * per_point) as u64 * STEP.as_secs(),
            instances: vec![state.instance(name, window)],
            endpoints: state.endpoints.iter().map(|track| track.view(window)).collect(),
            members: Vec::new(),
        }
    }
}

fn saturate_u32(number: impl TryInto<u32>) -> u32 {
    number.try_into().unwrap_or(u32::MAX)
}

/// Reads the current gauges, and the counters whose differences give the activity since an earlier
/// read.
fn read(metrics: &Metrics) -> (InstancePoint, InstanceCounts) {
    let totals = metrics.listeners.totals();
    let usage = ProcessUsage::read().unwrap_or_default();
    let closed = |reason| totals.iter().map(|total| total.closed[reason]).sum();
    let counts = InstanceCounts {
        accepted: totals.iter().map(|total| total.accepted).sum(),
        closed: ByReason(CloseReason::ALL.map(closed)),
        bytes: totals.iter().map(|total| total.bytes_from_clients + total.bytes_to_clients).sum(),
        cpu: usage.cpu,
    };
    let point = InstancePoint {
        steps: 1,
        connections: saturate_u32(totals.iter().map(|total| total.open).sum::<u64>()),
        memory_kb: saturate_u32(usage.resident_bytes / 1024),
        ..InstancePoint::default()
    };
    (point, counts)
}

impl InstanceCounts {
    /// What happened since `before`. A listener that a reload removes takes its counts along, so
    /// the sums can become smaller.
    fn since(&self, before: &Self, point: InstancePoint) -> InstancePoint {
        InstancePoint {
            connects: saturate_u32(self.accepted.saturating_sub(before.accepted)),
            refused: saturate_u32(self.closed.since(&before.closed).refused()),
            bytes: self.bytes.saturating_sub(before.bytes),
            cpu_ms: saturate_u32(self.cpu.saturating_sub(before.cpu).as_millis()),
            ..point
        }
    }
}

impl HistoryState {
    /// The end of the current step. The old process may have begun it.
    fn due(&self, now: Instant) -> Instant {
        let steps = now.saturating_duration_since(self.at).as_secs() / STEP.as_secs() + 1;
        self.at + STEP * u32::try_from(steps).unwrap_or(1)
    }

    fn record_step<'r>(
        &mut self,
        now: Instant,
        instance: InstancePoint,
        reports: impl Iterator<Item = (&'r str, EndpointReport)>,
    ) {
        self.skip(now.saturating_duration_since(self.at));
        let step = self.steps;
        self.instance.set(step, instance);
        let mut seen = vec![false; self.endpoints.len()];
        for (pool, report) in reports {
            let id = report.view.id();
            let is_same = |track: &EndpointTrack| track.endpoint == id && track.pool == pool;
            let index = match self.endpoints.iter().position(is_same) {
                Some(index) => index,
                None if self.endpoints.len() < ENDPOINTS_MAX => {
                    self.endpoints.push(EndpointTrack::new(pool, id, step));
                    seen.push(false);
                    self.endpoints.len() - 1
                }
                None => {
                    // Replaces the broker that has been gone the longest.
                    let tracks = self.endpoints.iter().enumerate();
                    let gone = tracks.filter(|(_, track)| track.last + 1 < step);
                    let Some((index, _)) = gone.min_by_key(|(_, track)| track.last) else {
                        continue;
                    };
                    self.endpoints[index] = EndpointTrack::new(pool, id, step);
                    index
                }
            };
            seen[index] = true;
            self.endpoints[index].record_step(step, &report);
        }
        for (track, _) in self.endpoints.iter_mut().zip(seen).filter(|(_, seen)| !seen) {
            // Its counts are kept: a pool that is removed and added again while it drains continues
            // with them.
            track.ring.set(step, EndpointPoint::default());
        }
        self.endpoints.retain(|track| step - track.last < STEPS_PER_DAY);
        (self.steps, self.at) = (step + 1, now);
    }

    /// Writes unknown points for the steps that were missed since the last one.
    fn skip(&mut self, since: Duration) {
        let steps = since.as_secs_f64() / STEP.as_secs_f64();
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "it is positive and bounded"
        )]
        let missed = (steps.round().min(STEPS_PER_DAY as f64) as usize).saturating_sub(1);
        for _ in 0..missed {
            self.instance.set(self.steps, InstancePoint::default());
            for track in &mut self.endpoints {
                track.ring.set(self.steps, EndpointPoint::default());
            }
            self.steps += 1;
        }
    }

    fn instance(&self, name: &str, window: Window) -> InstanceHistory {
        let points = self.instance.last(window);
        let rate = |of: fn(&InstancePoint) -> f64| -> Series<f64> {
            points.iter().map(|point| per_second(of(point), point.steps)).collect()
        };
        let known = |of: fn(&InstancePoint) -> u32| -> Series<u32> {
            points.iter().map(|point| (point.steps > 0).then(|| of(point))).collect()
        };
        let bytes = points.iter().map(|point| {
            let seconds = u64::from(point.steps) * STEP.as_secs();
            (seconds > 0).then(|| point.bytes.div_ceil(seconds))
        });
        InstanceHistory {
            instance: name.to_owned(),
            connections: known(|point| point.connections),
            connects_per_s: rate(|point| point.connects.into()),
            refused_per_s: rate(|point| point.refused.into()),
            bytes_per_s: bytes.collect(),
            cpu_percent: rate(|point| f64::from(point.cpu_ms) / 10.0),
            memory_mb: known(|point| point.memory_kb.div_ceil(1024)),
        }
    }
}

impl EndpointTrack {
    fn new(pool: &str, endpoint: EndpointId, step: usize) -> Self {
        let (pool, counted) = (pool.to_owned(), EndpointCounts::default());
        Self { pool, endpoint, ring: PointRing::new(), last: step, counted }
    }

    fn record_step(&mut self, step: usize, report: &EndpointReport) {
        let counts = EndpointCounts::of(report);
        let EndpointCounts { failures, answer_times: times, .. } = counts.since(&self.counted);
        let point = EndpointPoint {
            steps: 1,
            connections: saturate_u32(report.cluster),
            connects: times.count(),
            failures: saturate_u32(failures),
            latency: ConnackLatency::of(&times),
        };
        self.ring.set(step, point);
        (self.counted, self.last) = (counts, step);
    }

    fn view(&self, window: Window) -> EndpointHistory {
        let points = self.ring.last(window);
        let rate = |of: fn(&EndpointPoint) -> u32| -> Series<f64> {
            points.iter().map(|point| per_second(of(point).into(), point.steps)).collect()
        };
        let known = |point: &EndpointPoint| (point.steps > 0).then_some(point.connections);
        EndpointHistory {
            pool: self.pool.clone(),
            address: self.endpoint.to_string(),
            connections: points.iter().map(known).collect(),
            connects_per_s: rate(|point| point.connects),
            failures_per_s: rate(|point| point.failures),
            connack_median_ms: points.iter().map(|point| point.latency.median_ms()).collect(),
            connack_p99_ms: points.iter().map(|point| point.latency.p99_ms()).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tidegate_tier::balance::AnswerTimes;
    use tidegate_tier::endpoint::Target;
    use tidegate_tier::health::snapshot::{EndpointSnapshot, EndpointState};

    const MINUTE: HistoryQuery = HistoryQuery { span: Duration::from_secs(60), points: 6 };

    fn report(last: u8, picks_total: u64, answered_ms: &[u64]) -> EndpointReport {
        let mut answer_times = AnswerTimes::default();
        for ms in answered_ms {
            answer_times.record(Duration::from_millis(*ms));
        }
        let target = Target::plain(EndpointId(([10, 0, 0, last], 1883).into()));
        let view = EndpointSnapshot::new(target, EndpointState::Up, Instant::now().into_std());
        let mut report = EndpointReport { cluster: picks_total, ..EndpointReport::new(view) };
        (report.traffic.picks_total, report.traffic.answer_times) = (picks_total, answer_times);
        report
    }

    fn record_step(history: &MetricHistory, connections: u32, reports: Vec<EndpointReport>) {
        let point =
            InstancePoint { steps: 1, connections, connects: 20, ..InstancePoint::default() };
        let reports = reports.into_iter().map(|report| ("emqx", report));
        history.0.lock().record_step(Instant::now(), point, reports);
    }

    #[tokio::test(start_paused = true)]
    async fn each_step_has_what_happened_in_it() {
        let history = MetricHistory::default();
        tokio::time::advance(STEP).await;
        record_step(&history, 1, vec![report(1, 4, &[2, 2, 2, 2])]);
        tokio::time::advance(STEP).await;
        record_step(&history, 2, vec![report(1, 6, &[2, 2, 2, 2, 50, 50]), report(2, 0, &[])]);
        // The host was suspended.
        tokio::time::advance(3 * STEP).await;
        // The pool has dropped the first one and found it again.
        record_step(&history, 3, vec![report(1, 1, &[9])]);
        let view = history.view("lb-1", MINUTE);
        let instance = &view.instances[0];
        assert_eq!(instance.connections, [None, Some(1), Some(2), None, None, Some(3)]);
        assert_eq!(instance.connects_per_s[5], Some(2.0));
        let [one, other] = &*view.endpoints else { panic!("{view:?}") };
        assert_eq!(one.connects_per_s, [None, Some(0.4), Some(0.2), None, None, Some(0.1)]);
        let ms = one.connack_median_ms[2].unwrap();
        assert!((45..=55).contains(&ms), "{ms}");
        assert_eq!(one.connack_p99_ms[3], None);
        assert_eq!(other.connections, [None, None, Some(0), None, None, None]);
        let hour = HistoryQuery { span: Duration::from_secs(3600), points: 1 };
        let hour = history.view("lb-1", hour);
        assert_eq!((hour.step_s, hour.instances[0].connections.len()), (3600, 1));
        assert_eq!(hour.instances[0].connects_per_s, [Some(2.0)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pool_that_is_added_again_does_not_plot_its_past_connects() {
        let history = MetricHistory::default();
        for reports in [vec![report(1, 4, &[2; 4])], Vec::new(), vec![report(1, 5, &[2; 5])]] {
            tokio::time::advance(STEP).await;
            record_step(&history, 1, reports);
        }
        let view = history.view("lb-1", MINUTE);
        assert_eq!(view.endpoints[0].connects_per_s[3..], [Some(0.4), None, Some(0.1)]);
    }

    #[test]
    fn a_listener_that_is_removed_leaves_no_peak() {
        let before = InstanceCounts { accepted: 1000, bytes: 1 << 20, ..InstanceCounts::default() };
        let after = InstanceCounts { accepted: 10, bytes: 1 << 10, ..InstanceCounts::default() };
        let point = after.since(&before, InstancePoint::default());
        assert_eq!(point, InstancePoint::default());
    }

    #[tokio::test(start_paused = true)]
    async fn any_number_of_brokers_takes_bounded_memory_and_removed_ones_expire_after_a_day() {
        let history = MetricHistory::default();
        record_step(&history, 1, (0..=255).map(|last| report(last, 1, &[])).collect());
        assert_eq!(history.view("lb-1", MINUTE).endpoints.len(), ENDPOINTS_MAX);
        for _ in 0..2 {
            tokio::time::advance(STEP).await;
            record_step(&history, 1, vec![report(200, 1, &[])]);
        }
        let new = |history: &MetricHistory| {
            let endpoints = history.view("lb-1", MINUTE).endpoints;
            endpoints.iter().any(|endpoint| endpoint.address == "10.0.0.200:1883")
        };
        assert!(new(&history), "it takes the place of one that is gone");
        tokio::time::advance(Duration::from_secs(25 * 3600)).await;
        record_step(&history, 1, vec![report(200, 1, &[])]);
        record_step(&history, 1, vec![report(200, 1, &[])]);
        assert_eq!(history.view("lb-1", MINUTE).endpoints.len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn each_series_of_the_instance_has_the_unit_of_its_name() {
        let cpu = Duration::from_millis(2500);
        let mut counts =
            InstanceCounts { accepted: 30, bytes: 20_480, cpu, ..InstanceCounts::default() };
        counts.closed.0[CloseReason::NoEndpoint as usize] = 5;
        counts.closed.0[CloseReason::EndpointClosed as usize] = 7;
        let gauges = InstancePoint { steps: 1, memory_kb: 3072, ..InstancePoint::default() };
        let point = counts.since(&InstanceCounts::default(), gauges);
        let history = MetricHistory::default();
        history.0.lock().record_step(Instant::now(), point, std::iter::empty());
        let expected = InstanceHistory {
            instance: "lb-1".into(),
            connections: vec![Some(0)],
            connects_per_s: vec![Some(3.0)],
            refused_per_s: vec![Some(0.5)],
            bytes_per_s: vec![Some(2048)],
            cpu_percent: vec![Some(25.0)],
            memory_mb: vec![Some(3)],
        };
        let view = history.view("lb-1", HistoryQuery { span: STEP, points: 1 });
        assert_eq!(view.instances, [expected]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_view_covers_its_span_in_the_finest_steps_that_its_points_allow() {
        let history = MetricHistory::default();
        for (span_s, points, expected) in [
            (1, 120, (10, 1)),
            (100, 4, (30, 4)),
            (3600, 1440, (10, 360)),
            (3601, 1440, (60, 61)),
            (86_400, 120, (720, 120)),
        ] {
            let query = HistoryQuery { span: Duration::from_secs(span_s), points };
            let view = history.view("lb-1", query);
            assert_eq!((view.step_s, view.instances[0].connections.len()), expected, "{span_s}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_broker_displaces_only_the_one_that_has_been_gone_the_longest() {
        let history = MetricHistory::default();
        record_step(&history, 1, (0..128).map(|last| report(last, 1, &[])).collect());
        let has = |last: u8| {
            let view = history.view("lb-1", MINUTE);
            view.endpoint("emqx", &format!("10.0.0.{last}:1883")).is_some()
        };
        for (absent, expected) in [
            (&[5][..], [true, true, false]),
            (&[3, 5, 200], [true, true, false]),
            (&[3, 5], [true, false, true]),
        ] {
            let present = [200].into_iter().chain(0..128).filter(|last| !absent.contains(last));
            record_step(&history, 1, present.map(|last| report(last, 1, &[])).collect());
            assert_eq!([3, 5, 200].map(has), expected, "{absent:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_trickle_is_not_shown_as_no_traffic() {
        let history = MetricHistory::default();
        let counts = InstanceCounts { bytes: 270, ..InstanceCounts::default() };
        let point = counts.since(
            &InstanceCounts::default(),
            InstancePoint { steps: 1, ..InstancePoint::default() },
        );
        let mut state = history.0.lock();
        let due = state.due(Instant::now());
        state.record_step(due, point, std::iter::empty());
        let window = Window { end: state.steps, count: 1, group: 1, is_fine: true };
        assert_eq!(state.instance("", window).bytes_per_s, [Some(27)]);
    }
}

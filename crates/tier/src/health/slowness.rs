//! Reduces the share of endpoints that are slower, busier or more loaded than the others of their pool: they get fewer new connections, but
//! never none.
//!
//! Each is compared with the median of its pool: if all are slow, the cause is shared, and other endpoints would be no better. The best
//! endpoint always has its whole share.
//!
//! Shares change by quarters. A worse endpoint loses them within seconds, according to how much worse it is. One that is clearly better
//! again, or has no recent data, regains one at a time. Endpoints whose attempts fail are the task of `outlier`.

use crate::endpoint::EndpointId;
use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

/// Replies count for one to two of these periods.
const SPAN: Duration = Duration::from_secs(5);

/// Minimum number of replies in that time to evaluate an endpoint with its whole share, and a quarter of that for one with a quarter.
const ANSWERS_MIN: u32 = 20;

const DOWN_EVERY: Duration = Duration::from_secs(2);

const UP_EVERY: Duration = Duration::from_secs(10);

/// A latency within this much of the median is not slow. A connection lives for weeks, so a faster start gains less than unevenly loaded
/// brokers cost.
const LATENCY_SLACK_MS: f64 = 250.0;

/// The same for the share of clients that are refused as busy.
const BUSY_SLACK: f64 = 0.1;

/// An endpoint loses a quarter for each of these factors by which it exceeds the tolerated value. It keeps about the inverse.
const STEPS: [f64; 3] = [1.0, 1.6, 2.7];

/// To regain a quarter, an endpoint must be better than the threshold by this factor.
const RECOVERY_MARGIN: f64 = 1.25;

/// A load expires when this many reports are missing.
const LOADS_MISSED: u32 = 3;

/// The load that a broker reports, 0 or more. All brokers of a pool use the same unit.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct BrokerLoad {
    value: f64,
    /// As [`LATENCY_SLACK_MS`].
    slack: f64,
}

impl BrokerLoad {
    /// Percent of CPU. Even a broker without clients uses some.
    pub const fn percent(value: f64) -> Self {
        Self { value, slack: 15.0 }
    }

    /// A number of which 1 is little, such as the run queue per core.
    pub const fn number(value: f64) -> Self {
        Self { value, slack: 1.0 }
    }
}

/// The share of new connections that an endpoint gets, in quarters: one to four.
///
/// It does not multiply the weight. Under least connections and with clients that stay for days, an endpoint with a quarter would then get
/// none until the others have four times as many. Instead, each new connection counts `1 / share` times while the endpoint is degraded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShareFactor(u8);

impl Default for ShareFactor {
    fn default() -> Self {
        Self::WHOLE
    }
}

impl ShareFactor {
    /// The whole share.
    pub const WHOLE: Self = Self(4);

    #[cfg(test)]
    pub(crate) fn quarters(quarters: u8) -> Self {
        Self(quarters.clamp(1, 4))
    }

    /// The share as a number, 0.25 to 1.
    pub fn share(self) -> f64 {
        f64::from(self.0) / 4.0
    }

    /// The factor for an excess over the tolerated value, which is 1. A value that is not a number costs nothing.
    fn of(excess: f64) -> Self {
        let lost = |step: &f64| u8::from(excess > *step);
        Self(Self::WHOLE.0 - STEPS.iter().map(lost).sum::<u8>())
    }

    /// Relative to the best endpoint, rounded to a quarter.
    const fn relative_to(self, best: Self) -> Self {
        Self((self.0 * Self::WHOLE.0 + best.0 / 2) / best.0)
    }
}

/// The worst measure of an endpoint, with the median of its pool.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum SlownessCause {
    /// None, or no longer: its share increases again.
    Healthy,
    /// Milliseconds from CONNECT to CONNACK.
    Slow(f64, f64),
    /// Lower bound of the share of clients that it refuses as busy, 0 to 1.
    Busy(f64, f64),
    /// Its load.
    Loaded(f64, f64),
}

impl fmt::Display for SlownessCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Healthy => f.write_str("as good as the others"),
            Self::Slow(own, median) => {
                write!(f, "CONNACK after {own:.0} ms, the median is {median:.0} ms")
            }
            Self::Busy(own, median) => {
                let (own, median) = (own * 100.0, median * 100.0);
                write!(f, "busy for {own:.0} % of its clients or more, the median is {median:.0} %")
            }
            Self::Loaded(own, median) => write!(f, "load {own:.1}, the median is {median:.1}"),
        }
    }
}

/// An endpoint whose factor has changed.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ShareChange {
    /// The endpoint.
    pub endpoint: EndpointId,
    /// Its new factor.
    pub factor: ShareFactor,
    /// The reason.
    pub why: SlownessCause,
}

#[derive(Clone, Copy, Debug, Default)]
struct AnswerStats {
    accepted: u32,
    busy: u32,
    /// Sum of the logarithms of milliseconds, so that a few clients with logins of several seconds do not make their broker slow.
    log_ms: f64,
}

#[derive(Clone, Copy, Debug, Default)]
struct EndpointRecord {
    now: AnswerStats,
    before: AnswerStats,
    /// With the time when it expires.
    load: Option<(BrokerLoad, Instant)>,
    /// Its own factor. `published` is relative to the best endpoint.
    own: ShareFactor,
    published: ShareFactor,
    stepped_at: Option<Instant>,
}

/// The measures of an endpoint, or the median of a pool. `None`: there is too little data.
#[derive(Clone, Copy, Debug, Default)]
struct Measures {
    latency_ms: Option<f64>,
    busy: Option<f64>,
    load: Option<BrokerLoad>,
}

impl Measures {
    fn median(all: &[Self]) -> Self {
        Self {
            latency_ms: median(all, |one| one.latency_ms, |ms| *ms),
            busy: median(all, |one| one.busy, |share| *share),
            load: median(all, |one| one.load, |load| load.value),
        }
    }

    /// The greatest excess over the tolerated value.
    fn worst(&self, median: &Self) -> (f64, SlownessCause) {
        let beyond = |own: f64, median: f64, slack: f64| own / (2.0 * median).max(median + slack);
        let latency = self.latency_ms.zip(median.latency_ms).map(|(own, median)| {
            let excess = beyond(own, median, LATENCY_SLACK_MS);
            (excess, SlownessCause::Slow(own, median))
        });
        let load = self.load.zip(median.load).map(|(own, median)| {
            let excess = beyond(own.value, median.value, own.slack);
            (excess, SlownessCause::Loaded(own.value, median.value))
        });
        let busy = self.busy.zip(median.busy).map(|(own, median)| {
            // How many times fewer clients it accepts. Below the slack this drops to zero, because otherwise no endpoint could clearly
            // improve.
            let fewer = (1.0 - median) * (1.0 - BUSY_SLACK) / (1.0 - own);
            let excess = fewer.min((own - median) / BUSY_SLACK);
            (excess, SlownessCause::Busy(own, median))
        });
        let known = [latency, load, busy].into_iter().flatten();
        known.fold(
            (0.0, SlownessCause::Healthy),
            |worst, one| if one.0 > worst.0 { one } else { worst },
        )
    }
}

fn median<T: Copy>(
    all: &[Measures],
    measure: fn(&Measures) -> Option<T>,
    value: fn(&T) -> f64,
) -> Option<T> {
    let mut known: Vec<T> = all.iter().filter_map(measure).collect();
    known.sort_unstable_by(|a, b| value(a).total_cmp(&value(b)));
    // Of two, the better one.
    known.get(known.len().saturating_sub(1) / 2).copied()
}

impl EndpointRecord {
    fn measures(&self, now: Instant) -> Measures {
        let accepted = self.now.accepted.saturating_add(self.before.accepted);
        let busy = self.now.busy.saturating_add(self.before.busy);
        let answers = accepted.saturating_add(busy);
        let min = ANSWERS_MIN * u32::from(self.own.0) / u32::from(ShareFactor::WHOLE.0);
        let log_ms = (self.now.log_ms + self.before.log_ms) / f64::from(accepted);
        Measures {
            latency_ms: (accepted >= min).then(|| log_ms.exp()),
            busy: (answers >= min).then(|| share_at_least(busy, answers)),
            load: self.load.filter(|(_, expires_at)| now < *expires_at).map(|load| load.0),
        }
    }

    /// Changes the factor by a quarter, if that is due.
    fn step(&mut self, excess: f64, now: Instant) {
        let is_due = |every| {
            let waited = |at| now.saturating_duration_since(at) >= every;
            self.stepped_at.is_none_or(waited)
        };
        if ShareFactor::of(excess) < self.own {
            if is_due(DOWN_EVERY) {
                self.own.0 -= 1;
                self.stepped_at = Some(now);
            }
        } else if ShareFactor::of(excess * RECOVERY_MARGIN) > self.own && is_due(UP_EVERY) {
            self.own.0 += 1;
            self.stepped_at = Some(now);
        }
    }

    fn is_empty(&self) -> bool {
        let answers = [self.now, self.before];
        let is_silent = answers.iter().all(|span| span.accepted + span.busy == 0);
        is_silent
            && self.load.is_none()
            && self.published == ShareFactor::WHOLE
            && self.own == ShareFactor::WHOLE
    }
}

/// The lower end of the confidence interval for a share (Wilson 1927), for two standard deviations.
fn share_at_least(some: u32, all: u32) -> f64 {
    let (some, all) = (f64::from(some), f64::from(all));
    let spread = 2.0 * (some * (all - some) / all + 1.0).sqrt();
    (some + 2.0 - spread) / (all + 4.0)
}

/// Compares the endpoints of one pool and sets their shares.
#[derive(Clone, Debug, Default)]
pub struct Slowness {
    records: BTreeMap<EndpointId, EndpointRecord>,
    span_began: Option<Instant>,
}

impl Slowness {
    /// Records a reply to a CONNECT: the time it took, or that the endpoint has no capacity for the client (CONNACK 0x88, 0x89 or 0x97).
    pub fn record_answer(&mut self, endpoint: EndpointId, latency: Duration, is_busy: bool) {
        let answers = &mut self.records.entry(endpoint).or_default().now;
        if is_busy {
            // How fast a broker refuses does not show how fast it works.
            answers.busy = answers.busy.saturating_add(1);
        } else {
            answers.accepted = answers.accepted.saturating_add(1);
            answers.log_ms += (latency.as_secs_f64() * 1000.0).max(0.1).ln();
        }
    }

    /// Records the load that a broker reports. The next report is due after `every`.
    pub fn record_load(
        &mut self,
        endpoint: EndpointId,
        load: BrokerLoad,
        every: Duration,
        now: Instant,
    ) {
        // Invalid values from a broker must not enter the formulas.
        if load.value.is_finite() && load.value >= 0.0 {
            let expires_at = now + every.saturating_mul(LOADS_MISSED);
            self.records.entry(endpoint).or_default().load = Some((load, expires_at));
        }
    }

    /// Discards all loads.
    pub fn clear_loads(&mut self) {
        for record in self.records.values_mut() {
            record.load = None;
        }
    }

    /// Returns the endpoints whose factor has changed. Call it about once a second.
    pub fn evaluate(&mut self, now: Instant) -> Vec<ShareChange> {
        let all: Vec<Measures> = self.records.values().map(|one| one.measures(now)).collect();
        let median = Measures::median(&all);
        let mut worst = Vec::with_capacity(all.len());
        for (record, measures) in self.records.values_mut().zip(&all) {
            let (excess, why) = measures.worst(&median);
            record.step(excess, now);
            let is_healthy = ShareFactor::of(excess) == ShareFactor::WHOLE;
            worst.push(if is_healthy { SlownessCause::Healthy } else { why });
        }
        let best = self.records.values().map(|record| record.own).max();
        let best = best.unwrap_or(ShareFactor::WHOLE);
        let mut changed = Vec::new();
        for ((endpoint, record), why) in self.records.iter_mut().zip(worst) {
            let factor = record.own.relative_to(best);
            if factor != record.published {
                record.published = factor;
                let endpoint = *endpoint;
                changed.push(ShareChange { endpoint, factor, why });
            }
        }
        self.rotate(now);
        changed
    }

    /// Removes all data, and returns the endpoints with a reduced share.
    pub fn clear(&mut self) -> Vec<EndpointId> {
        let records = std::mem::take(&mut self.records).into_iter();
        let reduced = records.filter(|(_, record)| record.published != ShareFactor::WHOLE);
        reduced.map(|(endpoint, _)| endpoint).collect()
    }

    /// Whether there is no data and no reduced share.
    pub fn is_idle(&self) -> bool {
        self.records.is_empty()
    }

    /// Begins the next period when it is due, and removes endpoints without data.
    fn rotate(&mut self, now: Instant) {
        let began = *self.span_began.get_or_insert(now);
        if now.saturating_duration_since(began) < SPAN {
            return;
        }
        self.span_began = Some(now);
        for record in self.records.values_mut() {
            record.before = std::mem::take(&mut record.now);
            record.load = record.load.filter(|(_, expires_at)| now < *expires_at);
        }
        self.records.retain(|_, record| !record.is_empty());
    }
}

#[cfg(test)]
#[path = "slowness_tests.rs"]
mod tests;

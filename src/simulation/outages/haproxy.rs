//! HAProxy's settings and health checks, and a model of which clients it serves in a timeline.
//!
//! It has `balance leastconn`, `timeout connect 2s`, `retries 3` and `option redispatch 1`. The
//! model draws no lots. It considers every phase of the health checks and every choice between
//! brokers, and so tells what is certain. `scripts/testbed.sh outages` compares it with the real
//! HAProxy, and a test compares it with `plain`, which plays one of these ways.

use super::timeline::{CALM, Port, PortState, Timeline};
use crate::simulation::threads::Ms;
use serde::Serialize;
use std::ops::Range;

pub(in crate::simulation) const CONNECT_TIMEOUT: Ms = 2000;
pub(in crate::simulation) const RETRIES: u32 = 3;

/// The pause after a refused connect, which HAProxy calls turn-around.
pub(in crate::simulation) const TURN_AROUND: Ms = 1000;

/// The distance between the phases that are tried.
const PHASE_STEP: usize = 10;

/// The spans in which the health checks have a broker down.
pub(in crate::simulation) type DownSpans = Vec<Range<Ms>>;

/// The options of a `server` line, in HAProxy's words.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Check {
    /// `option httpchk` on the API's port, instead of a connect to the MQTT port.
    pub(super) is_http: bool,
    /// Also the timeout of a check.
    pub(super) inter: Ms,
    pub(super) fastinter: Option<Ms>,
    pub(super) rise: u32,
    pub(super) fall: u32,
}

impl Check {
    pub(super) const HTTP: Self =
        Self { is_http: true, inter: 2000, fastinter: None, rise: 2, fall: 3 };
    pub(super) const TCP: Self = Self { is_http: false, ..Self::HTTP };

    /// Returns when the check that begins `at` ends, and whether it passes.
    fn run(self, timeline: &Timeline, broker: usize, at: Ms) -> (Ms, bool) {
        let during = at..at + self.inter;
        if self.is_http {
            let (end, state) = timeline.request(broker, during);
            (end, state == PortState::Open)
        } else {
            let (end, state) = timeline.connect(broker, Port::Mqtt, during);
            (end, !matches!(state, PortState::Refused | PortState::Silent))
        }
    }

    /// For each phase of the checks, when one of them begins before any fault.
    pub(super) fn phases(self) -> impl ExactSizeIterator<Item = Ms> {
        let nexts = (CALM..CALM + self.inter).step_by(PHASE_STEP);
        nexts.map(move |next| next.checked_sub(self.inter).unwrap_or(next))
    }

    /// The spans in which the broker is down, if a check begins at `first`.
    pub(super) fn down_spans(self, timeline: &Timeline, broker: usize, first: Ms) -> DownSpans {
        let mut spans = Vec::new();
        let mut down_since = None;
        let mut contrary_checks = 0;
        let mut next = first;
        while next < timeline.end() || down_since.is_some() {
            let (end, has_passed) = self.run(timeline, broker, next);
            contrary_checks =
                if has_passed == down_since.is_some() { contrary_checks + 1 } else { 0 };
            match down_since {
                None if contrary_checks == self.fall => {
                    down_since = Some(end);
                    contrary_checks = 0;
                }
                Some(since) if contrary_checks == self.rise => {
                    spans.push(since..end);
                    down_since = None;
                    contrary_checks = 0;
                }
                _ => {}
            }
            // HAProxy counts the interval from the end of a check.
            next = end + self.fastinter.filter(|_| contrary_checks > 0).unwrap_or(self.inter);
        }
        spans
    }
}

/// What happens to a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Served,
    Lost,
    /// Chance decides.
    Either,
}

impl Fate {
    /// The fate of a client that may have any of these.
    pub(super) fn any_of(fates: impl Iterator<Item = Self>) -> Self {
        fates.reduce(|one, other| if one == other { one } else { Self::Either }).expect("a fate")
    }
}

/// A client's CONNECT at a broker, with all that the client has sent behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Delivery {
    pub(super) broker: usize,
    pub(super) reached_at: Ms,
    pub(super) accepted_at: Ms,
}

pub(super) struct Haproxy<'a> {
    timeline: &'a Timeline,
    phases: usize,
    /// By broker: the starts and the ends of its down spans in all phases, each sorted.
    down_spans: Vec<(Vec<Ms>, Vec<Ms>)>,
}

impl<'a> Haproxy<'a> {
    pub(super) fn new(timeline: &'a Timeline, brokers: usize, check: Check) -> Self {
        let of_broker = |broker| {
            let spans = check.phases().flat_map(|first| check.down_spans(timeline, broker, first));
            let (mut starts, mut ends): (Vec<_>, Vec<_>) =
                spans.map(|span| (span.start, span.end)).unzip();
            starts.sort_unstable();
            ends.sort_unstable();
            (starts, ends)
        };
        Self {
            timeline,
            phases: check.phases().len(),
            down_spans: (0..brokers).map(of_broker).collect(),
        }
    }

    /// The fate of a client that connects `at` this time. It makes no difference whether the client
    /// waits for its CONNACK.
    pub(super) fn fate(&self, at: Ms) -> Fate {
        let fate = |way: &Option<_>| if way.is_some() { Fate::Served } else { Fate::Lost };
        Fate::any_of(self.ways(at).iter().map(fate))
    }

    /// All that may become of a client that connects `at` this time. `None`: it is refused.
    pub(super) fn ways(&self, at: Ms) -> Vec<Option<Delivery>> {
        self.attempt(at, None, RETRIES)
    }

    fn is_surely_up(&self, broker: usize, at: Ms) -> bool {
        self.phases_down(broker, at) == 0
    }

    /// In how many phases of its checks the broker is down `at` this time.
    fn phases_down(&self, broker: usize, at: Ms) -> usize {
        let (starts, ends) = &self.down_spans[broker];
        starts.partition_point(|start| *start <= at) - ends.partition_point(|end| *end <= at)
    }

    /// `failed`: the broker of the last attempt, which is only taken if no other one is up.
    fn attempt(&self, at: Ms, failed: Option<usize>, retries: u32) -> Vec<Option<Delivery>> {
        let brokers = 0..self.down_spans.len();
        let surely_up: Vec<_> = brokers.clone().filter(|one| self.is_surely_up(*one, at)).collect();
        let has_other = surely_up.iter().any(|one| Some(*one) != failed);
        let choices = brokers
            .filter(|one| self.phases_down(*one, at) < self.phases)
            .filter(|one| !has_other || Some(*one) != failed);
        let ways = choices.flat_map(|broker| self.connect(broker, at, retries));
        ways.chain(surely_up.is_empty().then_some(None)).collect()
    }

    fn connect(&self, broker: usize, at: Ms, retries: u32) -> Vec<Option<Delivery>> {
        let (end, state) = self.timeline.connect(broker, Port::Mqtt, at..at + CONNECT_TIMEOUT);
        let served =
            |after| vec![Some(Delivery { broker, reached_at: end, accepted_at: end + after })];
        let pauses: &[Ms] = match state {
            PortState::Open => return served(0),
            PortState::Slow(delay) => return served(delay),
            PortState::Wrong => return vec![None],
            _ if retries == 0 => return vec![None],
            PortState::Silent => &[0],
            PortState::Refused if self.down_spans.len() == 1 => &[TURN_AROUND],
            // Whether it pauses before another broker depends on its version.
            PortState::Refused => &[0, TURN_AROUND],
        };
        pauses
            .iter()
            .flat_map(|pause| self.attempt(end + pause, Some(broker), retries - 1))
            .collect()
    }
}

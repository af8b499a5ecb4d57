//! Keeps a broker down until it has started.
//!
//! EMQX opens its MQTT port first, then its API, and may check passwords only a moment after that.
//! Until then it accepts every login, or denies every one. So there are two rules:
//!
//! 1. With the HTTP check, an API that refuses connections beside an open MQTT port is a start. For
//!    [`START_TIME`], the broker is down and no last resort. A timeout is no start, because a
//!    running broker has those.
//! 2. With any check, a broker that was down rises no sooner than behind HAProxy.

use crate::event::ProbeResult;
use crate::health::probe_verdict::ApiCheck;
use crate::members::peer::ReportedHealth;
use std::time::{Duration, Instant};

/// The longest time for which a broker counts as starting. Its API may never open, and a broker
/// that serves clients must not stay unused for that.
const START_TIME: Duration = Duration::from_secs(60);

/// Where a broker stands by rule 1. `until` is the end of [`START_TIME`].
#[derive(Clone, Copy, Debug, Default)]
enum Start {
    #[default]
    Unseen,
    /// The API has refused a probe, and has given no answer since.
    ApiClosed { until: Instant },
    /// The API has answered, and the broker is not up yet. Another refusal is another start.
    ApiOpened { until: Instant },
    /// The API has stayed closed for the whole time. Further refusals are no new start.
    Overdue,
}

impl Start {
    fn after(self, result: &ProbeResult, now: Instant) -> Self {
        use ProbeResult::{Down, PortOnly, Refused, Silent};
        let start = match (self, result) {
            (Self::Unseen | Self::ApiOpened { .. }, PortOnly(_)) => {
                Self::ApiClosed { until: now + START_TIME }
            }
            (_, PortOnly(_) | Silent(_) | Down(_) | Refused) => self,
            // Any other result is an answer of the API.
            _ => self.until().map_or(Self::Unseen, |until| Self::ApiOpened { until }),
        };
        match start {
            Self::ApiClosed { until } if now >= until => Self::Overdue,
            Self::ApiOpened { until } if now >= until => Self::Unseen,
            _ => start,
        }
    }

    const fn until(self) -> Option<Instant> {
        match self {
            Self::ApiClosed { until } | Self::ApiOpened { until } => Some(until),
            Self::Unseen | Self::Overdue => None,
        }
    }
}

/// Where a broker stands by rule 2.
#[derive(Clone, Copy, Debug, Default)]
enum Rise {
    /// The broker has not been down since it was last up.
    #[default]
    NotNeeded,
    Needed,
    /// The broker has given good answers without a break.
    AnsweringSince(Instant),
}

const fn is_good(result: &ProbeResult) -> bool {
    matches!(result, ProbeResult::Up(_) | ProbeResult::Accepted(_))
}

impl Rise {
    fn after(self, result: &ProbeResult, verdict: ReportedHealth, now: Instant) -> Self {
        let is_needed = match verdict {
            ReportedHealth::Down => true,
            ReportedHealth::Up | ReportedHealth::Unproven => false,
            _ => !matches!(self, Self::NotNeeded),
        };
        match self {
            _ if !is_needed => Self::NotNeeded,
            _ if !is_good(result) => Self::Needed,
            Self::AnsweringSince(_) => self,
            Self::NotNeeded | Self::Needed => Self::AnsweringSince(now),
        }
    }
}

/// A good answer at the MQTT port that has come too early to count.
#[derive(Clone, Debug)]
pub(super) struct EarlyAnswer {
    pub(super) result: ProbeResult,
    /// From then on, such an answer makes the broker up.
    pub(super) rises_at: Instant,
}

#[derive(Debug, Default)]
pub(super) struct BrokerStart {
    start: Start,
    rise: Rise,
    /// The result of the last probe, if it is one. Always `None` with the HTTP check.
    pub(super) early_answer: Option<EarlyAnswer>,
    /// The last failure had a cause of its own, such as an error status or a host that is gone.
    has_other_failure: bool,
    /// When a wait ends, so that a probe would change the verdict.
    pub(super) probe_at: Option<Instant>,
}

impl BrokerStart {
    /// Returns the result that the `verdict` is to take instead of this one. `None`: it is too
    /// early for a good one.
    pub(super) fn probed(
        &mut self,
        result: ProbeResult,
        verdict: ReportedHealth,
        rise_time: Duration,
        api_check: Option<ApiCheck>,
        now: Instant,
    ) -> Option<ProbeResult> {
        if result == ProbeResult::Refused {
            *self = Self::default();
        }
        self.start = api_check.map_or(Start::Unseen, |_| self.start.after(&result, now));
        self.rise = self.rise.after(&result, verdict, now);
        self.probe_at = self.start.until();
        self.early_answer = None;
        match (&result, self.rise, api_check) {
            (_, Rise::AnsweringSince(since), _) if now < since + rise_time => {
                let rises_at = since + rise_time;
                self.probe_at = Some(rises_at);
                self.early_answer = api_check.is_none().then_some(EarlyAnswer { result, rises_at });
                return None;
            }
            _ if is_good(&result) => *self = Self::default(),
            (ProbeResult::PortOnly(_) | ProbeResult::Silent(_), _, Some(check))
                if self.keeps_down() =>
            {
                self.has_other_failure = false;
                let why = format!("starting, or port {} is closed", check.port);
                return Some(ProbeResult::Down(why));
            }
            _ => self.has_other_failure = true,
        }
        Some(result)
    }

    /// Whether the broker is no last resort.
    pub(super) const fn keeps_down(&self) -> bool {
        self.start.until().is_some()
    }

    /// Whether the start is the cause to show to operators.
    pub(super) const fn is_starting(&self) -> bool {
        self.keeps_down() && !self.has_other_failure
    }

    pub(super) const fn is_rising(&self) -> bool {
        matches!(self.rise, Rise::AnsweringSince(_))
    }
}

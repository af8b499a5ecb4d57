//! Keeps a restarted broker down until its HTTP API answers again.
//!
//! EMQX opens its MQTT port first, then loads its authenticators, and opens its API last. Meanwhile
//! it denies valid logins, and many client libraries never retry after a denial. An open port with
//! a closed API would otherwise make the broker a last resort, which all clients of a pool of one
//! reach.
//!
//! An API that has never answered, or that fails while the MQTT port stays open, shows no start.

use crate::event::ProbeResult;
use std::time::{Duration, Instant};

/// The longest time for which a broker counts as starting. Its API may never come back, and a
/// broker that serves clients must not stay unused for that.
pub const START_TIME: Duration = Duration::from_secs(60);

const REASON: &str =
    "starting: its MQTT port is open again, and it stays down up to a minute until its API answers";

/// Follows the probes of one broker through a restart.
#[derive(Debug, Default)]
pub(super) enum StartWatch {
    /// The API has not answered yet, or has failed for too long beside an open port.
    #[default]
    Unanswered,
    /// The API has answered since the port was last found closed.
    Running,
    /// The API fails beside an open port. In a stop that is brief, because the port closes next.
    ApiClosed { since: Instant },
    /// The API had answered, and then a probe could not connect to the broker.
    Stopped,
    /// The port is open again, and the API does not answer.
    Starting {
        until: Instant,
        /// The last result that was withheld. It applies when the time is up.
        withheld: ProbeResult,
    },
}

impl StartWatch {
    /// Records a probe's result, and returns the result that the verdict is to use instead.
    /// `start_time` is zero for probes that ask no API. `is_down`: the verdict before this result.
    pub(super) fn probed(
        &mut self,
        result: ProbeResult,
        start_time: Duration,
        is_down: bool,
        now: Instant,
    ) -> ProbeResult {
        if start_time.is_zero() {
            *self = Self::Unanswered;
            return result;
        }
        match (&*self, &result) {
            // The verdict needs `rise` successes, and the API may close again between them.
            (Self::Stopped | Self::Starting { .. }, ProbeResult::Up(_)) if is_down => {}
            (
                _,
                ProbeResult::Up(_)
                | ProbeResult::Accepted(_)
                | ProbeResult::Draining(_)
                | ProbeResult::Full(_),
            ) => *self = Self::Running,
            (Self::Running, ProbeResult::PortOnly(_) | ProbeResult::Silent(_)) => {
                *self = Self::ApiClosed { since: now };
            }
            // The API has been dead for so long that a restart will hardly bring it back.
            (Self::ApiClosed { since }, _) if now >= *since + start_time => {
                *self = Self::Unanswered;
            }
            (Self::Unanswered, _)
            | (_, ProbeResult::Down(_))
            | (Self::ApiClosed { .. }, ProbeResult::PortOnly(_) | ProbeResult::Silent(_)) => {}
            (_, ProbeResult::Refused | ProbeResult::Unreachable(_)) => *self = Self::Stopped,
            (_, ProbeResult::PortOnly(_) | ProbeResult::Silent(_)) => {
                let until = self.ends_at().unwrap_or(now + start_time);
                *self = Self::Starting { until, withheld: result };
                return ProbeResult::Down(REASON.to_owned());
            }
        }
        result
    }

    /// The broker is up again, so its start is over.
    pub(super) fn finish(&mut self) {
        if matches!(self, Self::Stopped | Self::Starting { .. }) {
            *self = Self::Running;
        }
    }

    /// Ends a start that has taken too long, and returns the result that was withheld.
    pub(super) fn expire(&mut self, now: Instant) -> Option<ProbeResult> {
        match std::mem::take(self) {
            Self::Starting { until, withheld } if now >= until => Some(withheld),
            unchanged => {
                *self = unchanged;
                None
            }
        }
    }

    /// When [`Self::expire`] ends the start. `None`: the broker is not starting.
    pub(super) const fn ends_at(&self) -> Option<Instant> {
        match self {
            Self::Starting { until, .. } => Some(*until),
            Self::Unanswered | Self::Running | Self::ApiClosed { .. } | Self::Stopped => None,
        }
    }

    pub(super) const fn is_starting(&self) -> bool {
        self.ends_at().is_some()
    }
}

//! Whether a broker is still at a limit of its own, although it accepts a client now and then.
//!
//! A full broker fills each place that becomes free. That ends its streak of failures and its
//! ejection, and both take seconds to return. Without this memory, its problem would end each time.

use crate::event::ConnectFailure;
use crate::health::snapshot::FAILURE_STREAK_MIN;
use std::time::{Duration, Instant};

/// A limit ends after this time without a refusal. Otherwise failures of another kind, even weeks
/// later, would report the broker as full.
const PAUSE_MAX: Duration = Duration::from_secs(20);

/// The last refusal of a broker that has been found at a limit.
#[derive(Debug, Default)]
pub(super) struct LimitWatch {
    last: Option<(ConnectFailure, Instant)>,
}

impl LimitWatch {
    /// Records a failure that is the last of `streak` in a row. Only a streak shows a limit.
    pub(super) fn failed(&mut self, failure: ConnectFailure, streak: u32, now: Instant) {
        if streak >= FAILURE_STREAK_MIN {
            self.last = failure.may_be_limit().then_some((failure, now));
        } else {
            self.tick(now);
        }
    }

    /// Records a failure of a client that another broker has accepted, which confirms a limit.
    /// Other single failures do not: a client that is over its quota may retry for ever.
    pub(super) fn blamed(&mut self, failure: ConnectFailure, now: Instant) {
        if self.last.is_some() {
            self.last = failure.may_be_limit().then_some((failure, now));
        }
    }

    /// Forgets a refusal that is too old.
    pub(super) fn tick(&mut self, now: Instant) {
        self.last.take_if(|(_, at)| now >= *at + PAUSE_MAX);
    }

    /// When [`Self::tick`] forgets the last refusal.
    pub(super) fn ends_at(&self) -> Option<Instant> {
        self.last.map(|(_, at)| at + PAUSE_MAX)
    }

    /// How the broker has refused clients within [`PAUSE_MAX`].
    pub(super) fn refusal(&self) -> Option<ConnectFailure> {
        self.last.map(|(failure, _)| failure)
    }
}

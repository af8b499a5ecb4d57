//! How many attempts and how much time a client has left, and at which endpoints.
//!
//! No broker gets a second CONNECT while it may still hold the first one. It would take that for a takeover and publish the will, because
//! it may read the second CONNECT before the DISCONNECT that follows the first. So where `connack_timeout` asks for retries, a client leaves
//! an unanswered attempt only for another endpoint, and does not return until the broker has closed that connection.

use crate::relay::forward::stream::Stream;
use std::time::Duration;
use tidegate_brokers::pool::{Lease, Suspicion};
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::ConnectFailure;
use tokio::time::Instant;

pub(crate) struct Retries {
    /// The end of the search. It moves by the time that the client spends in a queue of ours.
    pub(super) deadline: Instant,
    /// The client gets no further attempt, even in a new search.
    is_over: bool,
    /// A wait for a broker has moved the deadline.
    has_waited: bool,
    attempts_max: u32,
    /// Attempts that count towards the limit, see [`Self::count`].
    counted: u32,
    /// Pauses between attempts.
    backoffs: u32,
    pub(super) round: Round,
    /// Endpoints that are not tried again.
    pub(super) excluded_for_good: Vec<EndpointId>,
    abandoned: Vec<AbandonedAttempt>,
}

/// Reset when all endpoints have failed and get another chance.
#[derive(Default)]
pub(super) struct Round {
    pub(super) excluded: Vec<EndpointId>,
    /// All eligible endpoints have failed: try the last resorts before retrying those.
    pub(super) allows_last_resort: bool,
    /// Busy brokers since the last pause.
    busy: u32,
    /// Failures that count against their endpoint only if another one accepts the client.
    pub(super) suspects: Vec<Suspect>,
}

pub(super) struct Suspect {
    pub(super) suspicion: Suspicion,
    /// The endpoint had answered no client at all, so the failure also counts if the client leaves.
    pub(super) is_silent: bool,
    /// The endpoint was busy or slow with the CONNECT, which another node of its cluster may have caused.
    pub(super) may_be_shared: bool,
}

/// A connection with an unanswered CONNECT. It stays open during the search, to show when the broker has closed it.
struct AbandonedAttempt {
    endpoint: EndpointId,
    stream: Stream,
    _source_port: Option<Lease>,
}

impl Retries {
    pub(super) fn new(attempts_max: u32, deadline: Instant) -> Self {
        Self {
            deadline,
            is_over: false,
            has_waited: false,
            attempts_max,
            counted: 0,
            backoffs: 0,
            round: Round::default(),
            excluded_for_good: Vec::new(),
            abandoned: Vec::new(),
        }
    }

    pub(super) const fn has_attempts(&self) -> bool {
        !self.is_over && self.counted < self.attempts_max
    }

    pub(super) fn has_time(&self) -> bool {
        Instant::now() < self.deadline
    }

    /// A broker has failed the client after a long wait, which does not use up the time for the search. Further waits do: brokers that all
    /// answer "busy" after a slow login would otherwise be tried for minutes.
    pub(super) fn record_wait(&mut self, time: Duration) {
        if !std::mem::replace(&mut self.has_waited, true) {
            self.deadline += time;
        }
    }

    /// No broker may get the CONNECT again.
    pub(super) const fn end(&mut self) {
        self.is_over = true;
    }

    pub(super) const fn has_paused(&self) -> bool {
        self.backoffs > 0
    }

    /// Whether so many brokers were busy that a pause is due.
    pub(super) const fn needs_pause(&self) -> bool {
        self.round.busy >= self.attempts_max
    }

    /// Uses up an attempt for this failure. A refused TCP connection costs only a round trip, and when a zone of brokers fails, the dead
    /// ones have the fewest connections and are tried first. Busy brokers do not count either, but `attempts_max` of them cause a pause.
    /// The deadline limits both.
    pub(super) fn count(&mut self, kind: ConnectFailure) {
        let is_free = kind == ConnectFailure::Refused && !self.has_paused();
        self.counted += u32::from(!is_free && !kind.is_busy());
        self.round.busy += u32::from(kind.is_busy());
    }

    /// The pause before endpoints are tried again: half a second longer each time, two seconds at most. A broker needs about that long to
    /// restart, and a refused client would come back sooner.
    pub(super) fn next_pause(&mut self) -> Duration {
        self.backoffs = (self.backoffs + 1).min(4);
        self.round.busy = 0;
        Duration::from_millis(500) * self.backoffs
    }

    /// Gives the endpoints another chance. Each has failed this client once, so none of them is to blame.
    pub(super) fn next_round(&mut self) {
        self.abandoned.retain(|attempt| !attempt.stream.peer_has_closed());
        let abandoned = self.abandoned.iter().map(|attempt| attempt.endpoint);
        let excluded = self.excluded_for_good.iter().copied().chain(abandoned).collect();
        self.round = Round { excluded, ..Round::default() };
    }

    /// Gives the client all of its attempts again.
    pub(super) fn start_over(&mut self) {
        self.counted = 0;
        self.excluded_for_good.clear();
        self.next_round();
    }

    /// The open attempt has timed out, and there is no other endpoint to try. Waiting on it takes the place of the next attempt. Returns
    /// the pause that would precede that one; `None`: the client has no further attempt.
    pub(super) fn wait_again(&mut self) -> Option<Duration> {
        if self.counted + 1 >= self.attempts_max {
            return None;
        }
        self.count(ConnectFailure::ConnackTimeout);
        self.next_round();
        Some(self.next_pause())
    }

    /// The client leaves an attempt whose CONNECT the broker has not answered.
    pub(super) fn abandon(&mut self, endpoint: EndpointId, stream: Stream, lease: Option<Lease>) {
        self.abandoned.push(AbandonedAttempt { endpoint, stream, _source_port: lease });
    }
}

//! The clients that wait for one endpoint, for its answer or for its capacity, and whether it has capacity for another CONNECT.
//!
//! Lack of capacity delays a client but never changes its endpoint: connections live for weeks, so an imbalance left by a storm would last.

use super::join_pace::{JoinPace, JoinRate};
use super::login_queue::LoginQueue;
use super::queue::TicketQueue;
use super::silence::Silence;

/// Limits on sending clients that do not depend on the endpoint itself.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Limits {
    pub(super) pending_max: Option<u32>,
    pub(super) join_rate: JoinRate,
    /// The least [`super::row::Row::answer_time`] of the proven endpoints. Only kept current while an endpoint is on trial.
    pub(super) quickest: f64,
}

/// See the module. Times are on the picker's clock.
#[derive(Clone, Debug)]
pub(super) struct EndpointBacklog {
    /// Unanswered CONNECTs.
    pub(super) pending: u32,
    /// Clients that wait for capacity.
    pub(super) queue: TicketQueue,
    /// When the current wait for an answer began.
    waiting_since: f64,
    /// When the endpoint last answered a client, if only with a refusal.
    pub(super) answered_at: f64,
    /// Seconds that its last accepted client waited for the CONNACK, where measured.
    pub(super) latency: f64,
    pub(super) silence: Silence,
    /// Boxed, because a pick visits all rows.
    pub(super) logins: Box<LoginQueue>,
    pub(super) pace: JoinPace,
}

impl EndpointBacklog {
    pub(super) fn new() -> Self {
        Self {
            pending: 0,
            queue: TicketQueue::default(),
            waiting_since: 0.0,
            answered_at: f64::NEG_INFINITY,
            latency: 0.0,
            silence: Silence::default(),
            logins: Box::default(),
            pace: JoinPace::new(),
        }
    }

    /// Clients that wait for an answer or for capacity.
    pub(super) fn clients(&self) -> u32 {
        self.pending + self.queue.len()
    }

    /// Whether the first of the queued clients, or else the one that has just been dispatched, may be sent now.
    pub(super) fn has_capacity(&self, now: f64, limits: &Limits) -> bool {
        let waited = self.queue.since().map_or(0.0, |since| now - since);
        self.pace.admits(self.queue.len().max(1), waited)
            && self.pending_max(now, limits).is_none_or(|max| f64::from(self.pending) < max)
    }

    /// The limit of the unanswered CONNECTs. One that an operator has set is the only one.
    pub(super) fn pending_max(&self, now: f64, limits: &Limits) -> Option<f64> {
        limits.pending_max.map(f64::from).or_else(|| self.logins.window(now))
    }

    pub(super) fn add_pending(&mut self, now: f64) {
        if self.pending == 0 {
            self.waiting_since = now;
        }
        self.pending += 1;
        self.silence.record_sent(now);
    }

    /// The endpoint has accepted or refused a client. Returns whether that ends its silence.
    pub(super) fn record_answer(&mut self, now: f64) -> bool {
        (self.waiting_since, self.answered_at) = (now, now);
        self.silence.end()
    }

    pub(super) fn remove_pending(&mut self) {
        self.pending = self.pending.saturating_sub(1);
        self.silence.record_left(self.pending);
    }

    /// Seconds for which the endpoint has had clients that wait, and has answered none.
    pub(super) fn stalled_for(&self, now: f64) -> f64 {
        if self.pending > 0 { now - self.waiting_since } else { 0.0 }
    }
}

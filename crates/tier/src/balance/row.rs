//! One endpoint as the picker sees it: whether it is eligible, and whether it has capacity for another unanswered CONNECT.
//!
//! The two are separate on purpose. Lack of capacity delays a client but never changes its endpoint: connections live for weeks, so an
//! imbalance left by a storm would last.

use super::join_cap::WAIT_MAX_S;
use super::queue::TicketQueue;
use super::{Eligibility, Listing, PickRefusal, PickerSettings};
use crate::endpoint::EndpointId;

/// Identifies a row while connections are counted on it, even if other rows come and go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotKey(pub(super) u32);

/// Unanswered CONNECTs on an endpoint whose last attempt failed, or that has not answered for a moment. The latter limits how many clients
/// a hung broker holds before its first timeout: it accepts connections, so nothing fails for seconds.
const PENDING_MAX_CAUTIOUS: u32 = 16;

/// Limits of that moment in seconds, for the fastest and the slowest endpoints.
const MOMENT_S: std::ops::RangeInclusive<f64> = 0.1..=2.5;

/// Unanswered CONNECTs beyond `pending_max` that an endpoint gets at the start of a storm, from all members together. A healthy endpoint
/// need not wait for its first answer to get more, and a slow one still answers them all before clients time out.
const HEAD_START: u32 = 384;

/// A wait is unusual if it is this many times the longest recent pause. The factor is large because in a storm all are slow.
const UNUSUAL_PAUSES: f64 = 4.0;

/// Seconds after which an endpoint on trial is silent: at least, and if it has never answered. Other clients wait for the one that tries it.
const SILENT_ON_TRIAL_MIN_S: f64 = 0.1;
const SILENT_ON_TRIAL_S: f64 = 0.5;

/// The same at least, if it is expected to work. A broker that has just started, or works off a stall, is slow with its first client.
const SILENT_EXPECTED_MIN_S: f64 = 1.0;

/// An endpoint keeps up while its latency is at most twice its best one plus this many seconds.
const KEEPS_UP_S: f64 = 0.1;

/// Clients leave a silent endpoint one at a time, this many seconds apart, until another endpoint is known to answer.
const LEAVE_INTERVAL_S: f64 = 0.2;

/// Further unanswered CONNECTs allowed with each answer while the endpoint keeps up: a storm reaches the brokers within two response times.
const GROWS_BY: u32 = 3;

/// Seconds without an answer from any good endpoint after which a last resort is tried.
const LAST_RESORT_AFTER_S: f64 = 1.0;

/// Time constant in seconds by which the longest pause fades. Only time with an unanswered CONNECT counts: an idle broker gets no faster.
const PAUSE_FADES_S: f64 = 10.0;

/// The precedence of an endpoint that is not eligible.
pub(super) const INELIGIBLE: u32 = u32::MAX;

/// The precedence, lowest first, is four times the priority plus these offsets. An endpoint that has had its part comes after the others of its
/// priority, because they share what it does not get. Unproven ones follow, still before the next priority: clients that
/// go to a backup stay there. Last resorts come after all priorities.
const CREDIT_SPENT: u32 = 1;
const UNPROVEN: u32 = 2;
pub(super) const LAST_RESORT: u32 = 1 << 18;

/// Most times its share that a recovered endpoint gets until it has caught up. As the emptiest one it would otherwise get every client.
const CATCHING_UP: f64 = 2.0;

const CREDIT_MAX: f64 = 2.0;

/// Among endpoints with equal counts, a member prefers the one where it has fewer than its part. So its own connections are spread like
/// those of the tier, and its death leaves no gap. Less than half a connection.
const SHAPE_MAX: f64 = 0.45;

/// Join cap tokens by which evenly used endpoints differ: no reason to wait.
const UNEVEN: f64 = 2.0;

/// Seconds after which a client no longer waits for its token. Queues are served every few milliseconds.
const OVERDUE_S: f64 = WAIT_MAX_S - 0.01;

/// Limits on unanswered CONNECTs that do not depend on the endpoint itself.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PendingLimits {
    pub(super) pending_max: u32,
    /// `pending_max` is only the start: the limit rises with each answer while clients wait.
    pub(super) grows: bool,
    pub(super) head_start: u32,
    pub(super) connack_timeout_s: f64,
    /// An open or degraded endpoint exists.
    pub(super) has_proven: bool,
    /// A last resort exists that can be tried when no good endpoint answers.
    pub(super) has_last_resort: bool,
}

/// The endpoints of the best priority, with which an endpoint is compared to see whether it alone is silent.
#[derive(Clone, Copy, Debug)]
pub(super) struct ComparisonGroup {
    pub(super) answered_at: f64,
    /// One of them has no unanswered CONNECT.
    pub(super) has_idle: bool,
    /// The longest recent time, in seconds, that clients of one of them waited without any answer.
    pub(super) pause: f64,
}

#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) id: EndpointId,
    pub(super) key: SlotKey,
    pub(super) eligibility: Eligibility,
    pub(super) weight: f64,
    pub(super) weight_inverse: f64,
    /// In this instance's zone, if it has one.
    pub(super) is_near: bool,
    /// Over the whole tier; infinite without a limit.
    pub(super) max_connections: f64,
    /// Own connections: queued, pending and established.
    pub(super) own: u32,
    /// Unanswered, and part of `own`.
    pub(super) pending: u32,
    /// Clients that wait for capacity here, also part of `own`.
    pub(super) queue: TicketQueue,
    /// When the current wait for an answer began, on the picker's clock.
    waiting_since: f64,
    answered_at: f64,
    /// The longest time, in seconds, that clients waited here without any answer. It fades; 0 before the first answer.
    pub(super) pause: f64,
    /// It does not answer while others do: clients are sent to those.
    silent: bool,
    /// It was silent and has not answered since.
    was_silent: bool,
    /// When a client last left it to find out whether an idle endpoint answers.
    last_left_at: f64,
    /// The precedence without temporary obstacles; [`INELIGIBLE`] if closed.
    base_precedence: u32,
    /// Its next turn among endpoints that are level; see [`super::table::RowTable::last_turn`].
    pub(super) next_turn: f64,
    /// Sum over the live peers' records.
    pub(super) peers: f64,
    /// Sum over the records of unresponsive peers, which is not part of `peers`.
    pub(super) unresponsive: f64,
    /// What the peers are expected to add beyond their records; see `share`.
    pub(super) expected: f64,
    /// Join cap tokens; negative while clients wait for theirs.
    pub(super) tokens: f64,
    /// Current value of smooth weighted round robin.
    pub(super) turn: f64,
    pub(super) hash: u64,
    /// Failed attempts since the last success.
    pub(super) failure_streak: u32,
    /// Unanswered CONNECTs allowed beyond `pending_max`. Each answer raises it while clients wait and the endpoint keeps up, and lowers it
    /// when the endpoint falls behind. `None`: no client waits, and the next storm begins with the head start.
    more: Option<u32>,
    /// Seconds from CONNECT to CONNACK, where measured: the last value and the best one.
    latency: f64,
    quickest: f64,
    /// The part of its share that it gets, if not all.
    pub(super) part: Option<f64>,
    /// Dispatches it may get under `part`; every dispatch of the pool adds to it.
    credit: f64,
    /// The current precedence. [`Row::update_precedence`] updates it at every change, so that a pick only reads it.
    pub(super) precedence: u32,
}

impl Row {
    /// Connections over the tier, as far as records show.
    pub(super) fn total(&self) -> f64 {
        f64::from(self.own) + self.peers
    }

    /// [`Row::total`] and the connections of unresponsive peers, for decisions that a false alarm must not change.
    pub(super) fn total_reported(&self) -> f64 {
        self.total() + self.unresponsive
    }

    /// What least connections compares: connections per weight, with the expected ones and half of the next.
    pub(super) fn load(&self) -> f64 {
        (self.total() + self.expected + 0.5) * self.weight_inverse
    }

    /// The same for a member that has `own` connections here, and `part` of all connections.
    pub(super) fn shaped_load(&self, own: f64, part: f64) -> f64 {
        let count = self.total() + self.expected;
        let shape = (0.5 * (own - part * count)).clamp(-SHAPE_MAX, SHAPE_MAX);
        (count + 0.5 + shape) * self.weight_inverse
    }

    /// Eligible at this precedence.
    pub(super) const fn belongs(&self, precedence: u32) -> bool {
        self.precedence == precedence
    }

    /// Call this whenever anything changes that eligibility depends on, except exclusions.
    pub(super) fn update_precedence(&mut self) {
        self.precedence = self.evaluate(&[]).unwrap_or(INELIGIBLE);
    }

    pub(super) fn evaluate(&self, excluded: &[EndpointId]) -> Result<u32, PickRefusal> {
        if self.base_precedence == INELIGIBLE {
            Err(PickRefusal::NoEndpoint)
        } else if !excluded.is_empty() && excluded.contains(&self.id) {
            Err(PickRefusal::Excluded)
        } else if self.total_reported() >= self.max_connections {
            Err(PickRefusal::Full)
        } else if self.silent {
            Err(PickRefusal::Pending)
        } else if self.part.is_some() && self.credit < 1.0 {
            Ok(CREDIT_SPENT | self.base_precedence)
        } else {
            Ok(self.base_precedence)
        }
    }

    fn window(&self, now: f64, limits: &PendingLimits) -> u32 {
        let moment = (UNUSUAL_PAUSES * self.pause).clamp(*MOMENT_S.start(), *MOMENT_S.end());
        let is_quiet = match self.eligibility {
            // A last resort has to have answered recently, even if it is idle.
            Eligibility::LastResort => now - self.answered_at > moment,
            _ => self.pending > 0 && now - self.waiting_since > moment,
        };
        if self.eligibility.is_on_trial() && limits.has_proven {
            1
        } else if self.eligibility.is_on_trial()
            || self.failure_streak > 0
            || self.was_silent
            || is_quiet
        {
            limits.pending_max.min(PENDING_MAX_CAUTIOUS)
        } else if limits.grows {
            let more = self.more.unwrap_or(limits.head_start);
            limits.pending_max.saturating_add(more)
        } else {
            limits.pending_max
        }
    }

    /// Whether the first of the waiting clients, or else the one that has just been dispatched, may be sent to it now. Each paid its token
    /// when the endpoint was chosen.
    pub(super) fn has_capacity(&self, now: f64, limits: &PendingLimits) -> bool {
        let is_paid = self.tokens + f64::from(self.queue.len().max(1)) >= 1.0 - UNEVEN;
        let is_overdue = || self.queue.since().is_some_and(|since| now - since >= OVERDUE_S);
        self.pending < self.window(now, limits) && (is_paid || is_overdue())
    }

    pub(super) fn add_pending(&mut self, now: f64) {
        if self.pending == 0 {
            self.waiting_since = now;
        }
        self.pending += 1;
    }

    pub(super) fn record_answer(&mut self, now: f64, limits: &PendingLimits) {
        let pause = (now - self.waiting_since).max(0.0);
        self.pause = pause.max(self.pause * (-pause / PAUSE_FADES_S).exp());
        (self.waiting_since, self.answered_at) = (now, now);
        let more = self.more.unwrap_or(limits.head_start);
        self.more = if self.latency > 2.0 * self.quickest + KEEPS_UP_S {
            let has_more = self.pending.saturating_sub(limits.pending_max);
            Some(more.min(has_more).saturating_sub(1))
        } else if self.queue.is_empty() {
            None
        } else {
            Some(more.saturating_add(GROWS_BY))
        };
        self.failure_streak = 0;
        (self.silent, self.was_silent) = (false, false);
        self.remove_pending();
    }

    /// Latency of the answer that is recorded next. An endpoint that slows down under load gets no more clients at once.
    pub(super) fn record_latency(&mut self, latency: f64) {
        self.latency = latency;
        self.quickest = self.quickest.min(latency);
    }

    pub(super) fn remove_pending(&mut self) {
        self.pending = self.pending.saturating_sub(1);
        // When no client waits for an answer, the next one tries the endpoint again.
        self.silent &= self.pending > 0;
    }

    /// The configured priority, lowest first. `None`: closed, or a last resort.
    pub(super) const fn priority(&self) -> Option<u32> {
        if self.base_precedence < LAST_RESORT { Some(self.base_precedence >> 2) } else { None }
    }

    /// Endpoints of the same group share new clients. The lowest one gets them.
    pub(super) const fn group(&self) -> u32 {
        self.precedence >> 1
    }

    pub(super) fn add_to(&self, others: &mut ComparisonGroup) {
        others.pause = others.pause.max(self.pause);
        if self.precedence < LAST_RESORT {
            others.answered_at = others.answered_at.max(self.answered_at);
            others.has_idle |= self.pending == 0 && self.precedence & UNPROVEN == 0;
        }
    }

    /// Whether it has stopped answering. If no other endpoint answers or is idle, all brokers are slow and clients wait, unless a last
    /// resort is left to try.
    pub(super) fn falls_silent(
        &self,
        now: f64,
        others: &ComparisonGroup,
        limits: &PendingLimits,
    ) -> bool {
        if others.answered_at > self.waiting_since || others.has_idle {
            self.is_stalled(now, self.patience(others, limits))
        } else {
            limits.has_last_resort
                && self.pending >= self.window(now, limits)
                && self.is_stalled(now, LAST_RESORT_AFTER_S)
        }
    }

    /// Seconds for which its clients wait without any answer while other endpoints would serve them. A broker that has worked keeps them
    /// for all of `connack_timeout`: if they left during a shorter stall, it would stay emptier than the others for weeks.
    fn patience(&self, others: &ComparisonGroup, limits: &PendingLimits) -> f64 {
        let (least, unknown) = match self.eligibility {
            Eligibility::Trial => (SILENT_ON_TRIAL_MIN_S, SILENT_ON_TRIAL_S),
            Eligibility::Expected => (SILENT_EXPECTED_MIN_S, SILENT_EXPECTED_MIN_S),
            _ => return limits.connack_timeout_s,
        };
        let usual = if self.pause > 0.0 { UNUSUAL_PAUSES * others.pause } else { unknown };
        usual.min(limits.connack_timeout_s / 2.0).max(least)
    }

    /// Whether it has clients that wait, and has answered none for `span` seconds.
    pub(super) fn is_stalled(&self, now: f64, span: f64) -> bool {
        self.pending > 0 && now - self.waiting_since >= span
    }

    /// More unanswered CONNECTs than a hung endpoint may keep.
    pub(super) const fn has_many_pending(&self) -> bool {
        self.pending > PENDING_MAX_CAUTIOUS
    }

    /// Whether a client with an unanswered CONNECT may leave this silent endpoint. If another endpoint has answered since, all may.
    /// Otherwise one at a time leaves to find out whether an idle one answers.
    pub(super) fn may_release(&mut self, now: f64, others: &ComparisonGroup) -> bool {
        if others.answered_at > self.waiting_since {
            return true;
        }
        let is_due = others.has_idle && now - self.last_left_at >= LEAVE_INTERVAL_S;
        if is_due {
            self.last_left_at = now;
        }
        is_due
    }

    /// It serves clients, and has no more unanswered CONNECTs than a hung endpoint may keep.
    pub(super) fn is_calm(&self) -> bool {
        self.precedence < LAST_RESORT
            && self.queue.is_empty()
            && self.pending <= PENDING_MAX_CAUTIOUS
    }

    pub(super) const fn head_start(members: u32) -> u32 {
        HEAD_START / members
    }

    /// Sends clients to other endpoints until this one answers.
    pub(super) fn mark_silent(&mut self) {
        (self.silent, self.was_silent) = (true, true);
        self.update_precedence();
    }

    pub(super) const fn is_silent(&self) -> bool {
        self.silent
    }

    /// The pool dispatched a client, to this endpoint or another. `weights`: sum over the eligible; `mean`: connections per weight;
    /// `backlog`: the least [`Row::backlog`] of the endpoints with a whole share.
    pub(super) fn earn(&mut self, weights: f64, mean: f64, backlog: f64) {
        let Some(part) = self.part else {
            return;
        };
        // A slow endpoint has more clients waiting than the others. If they have more, or many, a burst has begun, and its past says nothing
        // about this load.
        let own = f64::from(self.waiting().min(PENDING_MAX_CAUTIOUS)) * self.weight_inverse;
        let is_burst = backlog > own;
        let earned =
            if is_burst { 1.0 - self.credit.min(1.0) } else { part * self.weight / weights };
        self.credit = (self.credit + earned).min(CREDIT_MAX);
        let has_caught_up = self.total_reported() * self.weight_inverse >= mean;
        if part >= CATCHING_UP && has_caught_up {
            (self.part, self.credit) = (None, 0.0);
        }
        self.update_precedence();
    }

    /// Clients that wait for its answer or for its capacity.
    fn waiting(&self) -> u32 {
        self.pending + self.queue.len()
    }

    /// Waiting clients per weight, less the one that may just have been dispatched.
    pub(super) fn backlog(&self) -> f64 {
        f64::from(self.waiting().saturating_sub(1)) * self.weight_inverse
    }

    /// Pays for a dispatch. An endpoint that gets more than its part, because no other takes clients, owes nothing.
    pub(super) fn spend(&mut self) {
        self.credit = (self.credit - 1.0).max(0.0);
    }

    /// Open, degraded or unproven, and excluded for this client only.
    pub(super) fn is_only_excluded(&self, excluded: &[EndpointId]) -> bool {
        let is_good = self.eligibility.is_good() && !self.eligibility.is_on_trial();
        is_good && self.evaluate(excluded) == Err(PickRefusal::Excluded)
    }

    #[cfg(test)]
    pub(super) fn for_test() -> Self {
        let id = EndpointId(std::net::SocketAddr::from(([127, 0, 0, 1], 1883)));
        Self::new(id, SlotKey(0))
    }

    pub(super) fn new(id: EndpointId, key: SlotKey) -> Self {
        Self {
            id,
            key,
            eligibility: Eligibility::Closed,
            weight: 1.0,
            weight_inverse: 1.0,
            is_near: false,
            max_connections: f64::INFINITY,
            own: 0,
            pending: 0,
            queue: TicketQueue::default(),
            waiting_since: 0.0,
            answered_at: f64::NEG_INFINITY,
            pause: 0.0,
            silent: false,
            was_silent: false,
            last_left_at: f64::NEG_INFINITY,
            base_precedence: INELIGIBLE,
            next_turn: 0.0,
            peers: 0.0,
            unresponsive: 0.0,
            expected: 0.0,
            tokens: f64::INFINITY,
            turn: 0.0,
            hash: super::rendezvous::hash_endpoint(id),
            failure_streak: 0,
            more: None,
            latency: 0.0,
            quickest: f64::INFINITY,
            part: None,
            credit: 0.0,
            precedence: INELIGIBLE,
        }
    }

    pub(super) fn list(&mut self, listing: &Listing, settings: &PickerSettings) {
        let was_good = self.eligibility.is_good();
        self.weight = f64::from(listing.weight.max(1));
        self.weight_inverse = self.weight.recip();
        self.is_near = settings.zone.as_ref().is_some_and(|zone| zone.has(self.id.addr().ip()));
        let max = listing.max_connections.or(settings.max_connections);
        self.max_connections = max.map_or(f64::INFINITY, f64::from);
        self.eligibility = listing.eligibility;
        let priority = u32::from(listing.priority) << 2;
        self.base_precedence = match listing.eligibility {
            Eligibility::Closed => INELIGIBLE,
            Eligibility::LastResort => LAST_RESORT | priority,
            Eligibility::Unproven => UNPROVEN | priority,
            Eligibility::Trial
            | Eligibility::Expected
            | Eligibility::Degraded(_)
            | Eligibility::Open => priority,
        };
        self.part = match (listing.eligibility, self.part) {
            (Eligibility::Degraded(factor), _) => Some(factor.share()),
            (Eligibility::Open, Some(_)) => Some(CATCHING_UP),
            _ => None,
        };
        if self.eligibility == Eligibility::Closed || was_good && !self.eligibility.is_good() {
            self.queue.abandon();
        }
        self.update_precedence();
    }
}

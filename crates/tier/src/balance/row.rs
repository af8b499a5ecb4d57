//! One endpoint as the picker sees it: its connections, and whether it is eligible. `backlog` says
//! whether its clients have to wait.

use super::backlog::EndpointBacklog;
use super::failed_logins::FailedLogins;
use super::rate::Rate;
use super::ration::Ration;
use super::silence::Silence;
use super::{Eligibility, Listing, PickRefusal, PickerSettings};
use crate::endpoint::EndpointId;
use crate::joining::failover::STALL_MAX;

/// Identifies a row while connections are counted on it, even if other rows come and go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotKey(pub(super) u32);

/// Up to so many clients wait for an endpoint outside a burst.
const FEW_WAITING: u32 = 16;

/// The precedence of an endpoint that is not eligible.
pub(super) const INELIGIBLE: u32 = u32::MAX;

/// The precedence, lowest first, is four times the priority plus these offsets. An endpoint that
/// has had its part comes after the others of its priority, because they share what it does not
/// get. Unproven ones follow, still before the next priority: clients that go to a backup stay
/// there. A silent endpoint that has had its part comes after all priorities, so that backups take
/// over when all others have been silent for long: see [`Row::rank`]. Last resorts follow.
const CREDIT_SPENT: u32 = 1;
const UNPROVEN: u32 = 2;
pub(super) const SILENT: u32 = 1 << 18;
const LAST_RESORT: u32 = 1 << 19;

/// The largest bias, in connections, in favour of an endpoint where this member has fewer
/// connections than its part. So its own connections are spread like those of the tier, and its
/// death leaves no gap. It is less than half a connection, so that it only decides between
/// endpoints with equal counts.
const SHAPE_MAX: f64 = 0.45;

#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) id: EndpointId,
    pub(super) key: SlotKey,
    pub(super) eligibility: Eligibility,
    /// The priority of its listing, if the broker is up and not drained.
    pub(super) priority_if_up: Option<u16>,
    pub(super) weight: f64,
    pub(super) weight_inverse: f64,
    /// In this instance's zone, if it has one.
    pub(super) is_near: bool,
    /// Over the whole tier; infinite without a limit.
    pub(super) max_connections: f64,
    /// Own connections: queued, pending and established.
    pub(super) own: u32,
    /// `own` in the last record for the other members.
    pub(super) published: u32,
    /// Own connections that have ended and were not replaced. They fade within a second.
    pub(super) vacated: Rate,
    /// The clients that wait for this endpoint. They are included in `own`.
    pub(super) backlog: EndpointBacklog,
    /// The precedence without temporary obstacles; [`INELIGIBLE`] if closed.
    base_precedence: u32,
    /// The endpoint's next turn among endpoints that are level; see
    /// [`super::table::RowTable::last_turn`].
    pub(super) next_turn: f64,
    /// Sum over the live peers' records.
    pub(super) peers: f64,
    /// Sum over the records of unresponsive peers, which is not part of `peers`.
    pub(super) unresponsive: f64,
    /// What the peers are expected to add beyond their records; see `share`.
    pub(super) expected: f64,
    /// Current value of smooth weighted round robin.
    pub(super) turn: f64,
    pub(super) hash: u64,
    /// Failed attempts since the last success.
    pub(super) failure_streak: u32,
    pub(super) failed_logins: FailedLogins,
    pub(super) ration: Ration,
    /// The current precedence. [`Row::update_precedence`] updates it at every change, so that a
    /// pick only reads it.
    pub(super) precedence: u32,
}

impl Row {
    /// Connections over the tier, as far as records show.
    pub(super) fn total(&self) -> f64 {
        f64::from(self.own) + self.peers
    }

    /// [`Row::total`] and the connections of unresponsive peers, for decisions that a false alarm
    /// must not change.
    pub(super) fn total_reported(&self) -> f64 {
        self.total() + self.unresponsive
    }

    /// What least connections compares: connections per weight, with the expected ones and half of
    /// the next.
    pub(super) fn load(&self) -> f64 {
        (self.total() + self.expected + 0.5) * self.weight_inverse
    }

    /// [`Row::load`] with a small bias that evens out one member's own connections. That member has
    /// `own` connections here, and `part` of all connections.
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
        } else if self.is_silent() && (self.ration.is_spent() || self.backlog.is_at_pending_max()) {
            Ok(SILENT | self.base_precedence)
        } else if self.ration.is_spent() {
            Ok(CREDIT_SPENT | self.base_precedence)
        } else {
            Ok(self.base_precedence)
        }
    }

    /// Endpoints of the same group share new clients. The lowest one gets them.
    pub(super) const fn group(&self) -> u32 {
        (self.precedence & !SILENT) >> 1
    }

    /// The row's precedence without the guesses that move nobody to a backup: a smaller part, a
    /// missing proof, and a silence that may be a stall.
    pub(super) fn rank(&self, now: f64) -> u32 {
        let stall = if self.backlog.silence.has_lasted(STALL_MAX, now) { 0 } else { SILENT };
        self.precedence & !(CREDIT_SPENT | UNPROVEN | stall)
    }

    /// The priority of its listing. Higher for a last resort.
    pub(super) const fn priority(&self) -> u32 {
        self.base_precedence >> 2
    }

    /// Whether the endpoint serves clients, and few wait for it.
    pub(super) fn is_calm(&self) -> bool {
        self.precedence < SILENT
            && !self.is_silent()
            && self.backlog.queue.is_empty()
            && self.backlog.pending <= FEW_WAITING
    }

    /// Applies the passing of time to its unanswered CONNECTs. When it becomes silent, the clients
    /// that queue for it choose again.
    pub(super) fn review_silence(&mut self, now: f64) {
        let was_silent = self.is_silent();
        self.backlog.silence.review(now);
        if self.is_silent() && !was_silent {
            self.backlog.queue.abandon();
        }
        self.follow_silence();
    }

    /// Once a silence has lasted too long for a stall, lets the clients that have queued before
    /// then choose again, because a backup may now take them.
    pub(super) fn end_stall(&mut self, now: f64) {
        let EndpointBacklog { silence, queue, .. } = &mut self.backlog;
        if silence.has_lasted(STALL_MAX, now)
            && queue.since().is_some_and(|since| !silence.has_lasted(STALL_MAX, since))
        {
            queue.abandon();
        }
    }

    pub(super) fn follow_silence(&mut self) {
        self.ration.follow_silence(self.backlog.silence.part());
        self.update_precedence();
    }

    pub(super) fn follow_failed_logins(&mut self) {
        self.ration.follow_failed_logins(self.failed_logins.is_limited());
        self.update_precedence();
    }

    pub(super) const fn is_silent(&self) -> bool {
        self.backlog.silence.is_silent()
    }

    /// The pool dispatched a client, to this endpoint or another. `weights`: sum over the eligible;
    /// `mean`: connections per weight; `backlog`: the least [`Row::backlog_per_weight`] of the
    /// endpoints with a whole share.
    pub(super) fn earn(&mut self, weights: f64, mean: f64, backlog: f64) {
        if !self.ration.applies() {
            return;
        }
        // A slow endpoint has more clients waiting than the others. If they have more, or many, a
        // burst has begun.
        let own = f64::from(self.backlog.clients().min(FEW_WAITING)) * self.weight_inverse;
        let has_caught_up = self.total_reported() * self.weight_inverse >= mean;
        self.ration.earn(self.weight / weights, backlog > own, has_caught_up);
        self.update_precedence();
    }

    /// Waiting clients per weight, less the one that may just have been dispatched.
    pub(super) fn backlog_per_weight(&self) -> f64 {
        f64::from(self.backlog.clients().saturating_sub(1)) * self.weight_inverse
    }

    /// Open, degraded or unproven, not silent, and excluded for this client only.
    pub(super) fn is_only_excluded(&self, excluded: &[EndpointId]) -> bool {
        let is_good = self.eligibility.is_good()
            && self.eligibility != Eligibility::Trial
            && !self.is_silent();
        is_good && self.evaluate(excluded) == Err(PickRefusal::Excluded)
    }

    pub(super) fn new(id: EndpointId, key: SlotKey) -> Self {
        Self {
            id,
            key,
            eligibility: Eligibility::Closed,
            priority_if_up: None,
            weight: 1.0,
            weight_inverse: 1.0,
            is_near: false,
            max_connections: f64::INFINITY,
            own: 0,
            published: 0,
            vacated: Rate::default(),
            backlog: EndpointBacklog::new(),
            base_precedence: INELIGIBLE,
            next_turn: 0.0,
            peers: 0.0,
            unresponsive: 0.0,
            expected: 0.0,
            turn: 0.0,
            hash: 0,
            failure_streak: 0,
            failed_logins: FailedLogins::default(),
            ration: Ration::default(),
            precedence: INELIGIBLE,
        }
    }

    pub(super) fn list(&mut self, listing: &Listing, settings: &PickerSettings) {
        let was_good = self.eligibility.is_good();
        self.weight = f64::from(listing.weight.max(1));
        self.weight_inverse = self.weight.recip();
        self.hash = super::rendezvous::hash_endpoint(self.id, listing.name);
        self.is_near = settings.zone.as_ref().is_some_and(|zone| zone.has(self.id.addr().ip()));
        let max = listing.max_connections.or(settings.max_connections);
        self.max_connections = max.map_or(f64::INFINITY, f64::from);
        self.backlog.pending_max = settings.pending_max;
        self.eligibility = listing.eligibility;
        let is_up = listing.eligibility.is_good() || listing.keeps_sticky_clients;
        self.priority_if_up = is_up.then_some(listing.priority);
        let priority = u32::from(listing.priority) << 2;
        self.base_precedence = match listing.eligibility {
            Eligibility::Closed => INELIGIBLE,
            Eligibility::LastResort => LAST_RESORT | priority,
            Eligibility::Unproven => UNPROVEN | priority,
            Eligibility::Trial | Eligibility::Degraded(_) | Eligibility::Open => priority,
        };
        self.ration.follow(listing.eligibility);
        if self.eligibility == Eligibility::Closed {
            // A broker that was down has lost the CONNECTs that it could answer.
            self.backlog.silence = Silence::NONE;
            self.failed_logins = FailedLogins::default();
            self.follow_failed_logins();
        }
        if self.eligibility == Eligibility::Closed || was_good && !self.eligibility.is_good() {
            self.backlog.queue.abandon();
        }
        self.follow_silence();
    }
}

//! A connection's slot on an endpoint, which counts until it is dropped.

use super::sources::{self, Lease};
use super::{PickReason, Pool};
use crate::clock::now;
use parking_lot::MutexGuard;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_tier::balance::{Pick, PickContext, Picker, SlotKey};
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::{ClientKey, ConnectFailure, PoolEvent};

/// Counts as pending until [`Slot::established`], and as a connection until dropped. There is one per connection, so it stores a key
/// instead of the address.
#[derive(Debug)]
pub struct Slot {
    pool: Arc<Pool>,
    key: SlotKey,
    why: PickReason,
    stage: Stage,
    pick_context: PickContext,
    source: Option<sources::Index>,
}

const _: () = assert!(size_of::<Slot>() <= 32);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Pending,
    Established,
    Over,
}

impl Slot {
    pub(super) fn new(pool: Arc<Pool>, picked: &Pick) -> Self {
        Self {
            pool,
            key: picked.key,
            why: picked.why,
            stage: Stage::Pending,
            pick_context: picked.context,
            source: None,
        }
    }

    /// For a connection opened by another process, with its reason.
    pub(super) const fn adopted(
        pool: Arc<Pool>,
        key: SlotKey,
        why: PickReason,
        pick_context: PickContext,
    ) -> Self {
        Self { pool, key, why, stage: Stage::Established, pick_context, source: None }
    }

    /// Its endpoint, which the pick has returned, too. This locks the picker's mutex.
    pub fn endpoint(&self) -> EndpointId {
        self.pool.picker.lock().endpoint(self.key)
    }

    /// Why this endpoint was picked.
    pub const fn why(&self) -> PickReason {
        self.why
    }

    /// The load on the endpoints at that time.
    pub const fn pick_context(&self) -> PickContext {
        self.pick_context
    }

    /// The broker accepted the client after this time. A second call changes nothing.
    pub fn answered(&mut self, latency: Duration) {
        let is_new = self.mark_established();
        let now = now();
        let mut picker = self.pool.picker.lock();
        picker.record_latency(self.key, latency);
        let (endpoint, is_calm) = (picker.endpoint(self.key), picker.is_calm());
        if is_new {
            self.count(picker, now);
        } else {
            drop(picker);
        }
        self.pool.record_answer(endpoint, latency, is_calm);
    }

    /// The same, without a measured time.
    pub fn established(&mut self) {
        if self.mark_established() {
            let now = now();
            self.count(self.pool.picker.lock(), now);
        }
    }

    /// Marks a pending slot as established. Returns whether it was pending.
    fn mark_established(&mut self) -> bool {
        let was_pending = self.stage == Stage::Pending;
        if was_pending {
            self.stage = Stage::Established;
        }
        was_pending
    }

    fn count(&self, mut picker: MutexGuard<'_, Picker>, now: Instant) {
        let passed = picker
            .established(self.key, now)
            .is_passed_by(self.why)
            .then(|| picker.endpoint(self.key));
        drop(picker);
        if let Some(endpoint) = passed {
            self.pool.send_event(PoolEvent::TrialPassed(endpoint));
        }
        self.pool.freed(false);
    }

    /// How long a client waits for a reply before it may be sent to another endpoint.
    pub const BUSY_TIMEOUT: Duration = Picker::BUSY_TIMEOUT;

    /// Interval between calls of [`Slot::leave_if_stranded`].
    pub const STRANDED_POLL_INTERVAL: Duration = Duration::from_millis(250);

    /// Whether to send the client to another endpoint, because this one answers no client while others do. If so, the slot is released.
    pub fn leave_if_stranded(&mut self) -> bool {
        let now = now();
        let mut picker = self.pool.picker.lock();
        let released = picker.release_stranded(self.key, now);
        drop(picker);
        let Some(emptied) = released else {
            return false;
        };
        self.stage = Stage::Over;
        self.pool.freed(emptied);
        true
    }

    /// Whether another endpoint than this one and the `excluded` ones would take the client now, and is not stalled itself.
    pub fn has_alternative(&self, excluded: &[EndpointId]) -> bool {
        self.pool.picker.lock().has_alternative(self.key, excluded, now())
    }

    /// `connack_timeout` has passed, and the client waits on. It is reported as a failure, but does not count against the endpoint.
    pub fn record_overdue(&self) {
        let failure = ConnectFailure::ConnackTimeout;
        let mut picker = self.pool.picker.lock();
        picker.count_overdue(self.key);
        let endpoint = picker.endpoint(self.key);
        drop(picker);
        self.pool.record_overload(endpoint, failure);
        self.pool.send_event(PoolEvent::ConnectSuspected(endpoint, failure));
    }

    /// Keeps the leased port of the connection.
    pub fn keep(&mut self, lease: Lease) {
        self.source = lease.keep();
    }

    /// Whether the endpoint has accepted a client since then.
    pub fn has_accepted_since(&self, since: Instant) -> bool {
        let last = self.pool.picker.lock().last_success(self.key);
        last.is_some_and(|at| at >= since)
    }

    /// The attempt failed. After [`Slot::established`] this is not a failure, but the end of the connection.
    pub fn failed(self, failure: ConnectFailure) {
        if let Some(suspicion) = self.suspected(failure) {
            suspicion.confirm();
        }
    }

    /// The attempt failed, possibly because of the client. The slot is released at once, but only [`Suspicion::confirm`] counts the failure
    /// against the endpoint.
    pub fn suspected(mut self, failure: ConnectFailure) -> Option<Suspicion> {
        if self.stage != Stage::Pending {
            return None;
        }
        self.stage = Stage::Over;
        let mut picker = self.pool.picker.lock();
        let endpoint = picker.endpoint(self.key);
        // One failure on trial ejects for twice as long. An attempt from before the ejection, which a hung broker has delayed until now,
        // says nothing about the trial.
        let outdated = picker.is_on_trial(self.key) && self.why != PickReason::HalfOpen;
        let emptied = picker.suspected(self.key, failure);
        drop(picker);
        self.pool.freed(emptied);
        Some(Suspicion {
            pool: Arc::clone(&self.pool),
            endpoint,
            failure,
            client: None,
            outdated,
            confirmed: false,
        })
    }
}

/// A failed attempt that does not count against its endpoint yet. Dropped without a confirmation it never does, but it counts in the streak
/// of failures that is reported to operators.
pub struct Suspicion {
    pool: Arc<Pool>,
    endpoint: EndpointId,
    failure: ConnectFailure,
    client: Option<ClientKey>,
    outdated: bool,
    confirmed: bool,
}

impl Suspicion {
    /// Sets the client of the attempt.
    #[must_use]
    pub fn of(mut self, client: Option<ClientKey>) -> Self {
        self.client = client;
        self
    }

    /// The endpoint caused the failure.
    pub fn confirm(mut self) {
        self.confirmed = true;
        if self.failure != ConnectFailure::Local {
            self.pool.picker.lock().blame(self.endpoint);
        }
    }
}

impl Drop for Suspicion {
    fn drop(&mut self) {
        let (endpoint, failure) = (self.endpoint, self.failure);
        if failure == ConnectFailure::Local {
            return;
        }
        self.pool.send_event(match (self.confirmed, self.outdated) {
            (true, false) => PoolEvent::ConnectFailed(endpoint, failure, self.client),
            (true, true) => PoolEvent::ConnectFailedLate(endpoint, failure, self.client),
            (false, false) => PoolEvent::ConnectSuspected(endpoint, failure),
            (false, true) => return,
        });
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(source) = self.source {
            self.pool.sources.release(self.endpoint(), source);
        }
        if self.stage != Stage::Over {
            let emptied = self.pool.picker.lock().release(self.key, self.stage == Stage::Pending);
            self.pool.freed(emptied);
        }
    }
}

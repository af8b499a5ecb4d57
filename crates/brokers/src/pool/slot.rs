//! A connection's slot on an endpoint, which counts until it is dropped.

use super::late_answers::LateAnswer;
use super::sources::{self, Lease};
use super::{PickReason, PickRequest, Pool};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_runtime::clock::now;
use tidegate_tier::balance::{Pick, PickContext, SlotKey};
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::joining::failover::Destination;

/// Counts as pending until its broker has answered, and as a connection until dropped. There is one
/// per connection, so it stores a key instead of the address.
#[derive(Debug)]
pub struct Slot {
    pub(super) pool: Arc<Pool>,
    pub(super) key: SlotKey,
    why: PickReason,
    pub(super) stage: SlotStage,
    pick_context: PickContext,
    source: Option<sources::Index>,
}

const _: () = assert!(size_of::<Slot>() <= 32);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SlotStage {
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
            stage: SlotStage::Pending,
            pick_context: picked.context,
            source: None,
        }
    }

    /// A slot for an established connection that another process has opened and handed over. `why`
    /// and `pick_context` describe that process's pick.
    pub(super) const fn adopted(
        pool: Arc<Pool>,
        key: SlotKey,
        why: PickReason,
        pick_context: PickContext,
    ) -> Self {
        Self { pool, key, why, stage: SlotStage::Established, pick_context, source: None }
    }

    /// The endpoint on which this slot counts. This locks the picker's mutex, so prefer the
    /// endpoint that the pick has returned.
    pub fn endpoint(&self) -> EndpointId {
        self.pool.picker.lock().endpoint(self.key)
    }

    /// Why this endpoint was picked.
    pub const fn why(&self) -> PickReason {
        self.why
    }

    /// The load on the endpoints at the time of the pick.
    pub const fn pick_context(&self) -> PickContext {
        self.pick_context
    }

    /// The client leaves its unanswered CONNECT from `sent_at`. `keep` is called if the pool wants
    /// to see the answer.
    pub fn watch_for_late_answer(&self, sent_at: Instant, keep: impl FnOnce() -> LateAnswer) {
        self.pool.late_answers.watch(self.endpoint(), sent_at.into(), keep);
    }

    /// Whether another endpoint than this one and the `excluded` ones would take the client now,
    /// and has not stalled for `stalled_after`.
    pub fn has_alternative(&self, excluded: &[EndpointId], stalled_after: Duration) -> bool {
        self.pool.picker.lock().has_alternative(self.key, excluded, stalled_after, now())
    }

    /// Where the client would go if it left this broker.
    pub fn destination(&self, request: &PickRequest<'_>) -> Destination {
        self.pool.picker.lock().destination_from(self.key, request)
    }

    /// Since when no attempt of any client has reached the broker.
    pub fn unreachable_since(&self) -> Option<Instant> {
        self.pool.picker.lock().unreachable_since(self.key)
    }

    /// Keeps the leased port of the connection.
    pub fn keep(&mut self, lease: Lease) {
        self.source = lease.keep();
    }

    /// Counts the port of an adopted connection for the address that it has towards its broker.
    #[must_use]
    pub fn with_source(mut self, source: Option<IpAddr>) -> Self {
        if let Some(source) = source {
            self.source = self.pool.sources.adopt(self.endpoint(), source.to_canonical());
        }
        self
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        if let Some(source) = self.source {
            self.pool.sources.release(self.endpoint(), source);
        }
        if self.stage == SlotStage::Established && self.pool.sources.is_any_used_up() {
            self.pool.sources.record_close(self.endpoint(), self.source);
        }
        if self.stage != SlotStage::Over {
            let emptied =
                self.pool.picker.lock().release(self.key, self.stage == SlotStage::Pending);
            self.pool.freed(emptied);
        }
    }
}

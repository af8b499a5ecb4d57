//! Moves held wills to the new process. Without a cluster, it cannot ask the old one to release them.

use crate::pool::{HeldWill, PickContext, PickReason, WillKey};
use crate::running::pool_set::PoolSet;
use serde::{Deserialize, Serialize};
use std::os::fd::OwnedFd;
use std::time::Duration;
use tidegate_tier::endpoint::EndpointId;
use tokio::time::Instant;

/// A held will without its socket.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct WillState {
    pool: String,
    key: WillKey,
    /// The broker for which it counts.
    choice: Option<(EndpointId, PickReason, PickContext)>,
    // See `HeldWill` for the others.
    messages: Vec<u8>,
    sent: usize,
    goodbye_at: usize,
    pings: usize,
    keep_alive: Duration,
    rest: Duration,
}

impl WillState {
    pub(crate) fn of(pool: &str, key: WillKey, will: &HeldWill) -> Self {
        let slot = will.slot.as_ref();
        Self {
            pool: pool.to_owned(),
            key,
            choice: slot.map(|slot| (slot.endpoint(), slot.why(), slot.pick_context())),
            messages: will.messages.to_vec(),
            sent: will.sent,
            goodbye_at: will.goodbye_at,
            pings: will.pings,
            keep_alive: will.keep_alive,
            rest: will.until.saturating_duration_since(Instant::now().into_std()),
        }
    }

    /// Holds it in this process. If its pool does not exist here, its client cannot come back, so the connection just ends.
    pub(crate) fn hold(self, socket: OwnedFd, pools: &PoolSet) {
        let pools = pools.load();
        let Some(pool) = pools.get(&self.pool).map(|running| &running.pool) else {
            return;
        };
        let will = HeldWill {
            socket,
            messages: self.messages.into(),
            sent: self.sent,
            goodbye_at: self.goodbye_at,
            pings: self.pings,
            keep_alive: self.keep_alive,
            until: Instant::now().into_std() + self.rest,
            slot: self
                .choice
                .and_then(|(endpoint, why, context)| pool.adopt(endpoint, why, context)),
            permit: None,
        };
        pool.wills().hold(self.key, will);
    }
}

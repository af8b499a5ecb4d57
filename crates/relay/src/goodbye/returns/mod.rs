//! Follows the clients that were closed on purpose until they are back, on this member, on another
//! one, or in the new process of an upgrade.
//!
//! A process enters each client that it waits for into its table, and publishes a filter of the
//! keys. Whoever accepts a client with such a key reports this *comeback* to it. That tells `empty`
//! that a session has moved and a job that its clients get in, and it ends a hold.
//!
//! Reading order: `handle` (the table, and the way of a comeback), `hold_ends` (how a comeback
//! reaches a hold), `members` (tables on other members), `lookup` (clients on other members),
//! `request` (what is sent to them), `membership` (by which cluster), `link` (the table of the old
//! process of an upgrade), `waiters` (connections without a broker, which are found in the same way).

mod handle;
mod hold_ends;
mod hold_news;
mod link;
pub(super) mod lookup;
mod members;
mod membership;
mod request;
mod waiters;

pub(super) use handle::{ComebackSource, ReturnState};
pub use handle::{PendingRelease, Returns};
pub(super) use hold_ends::BACKLOG_TIME;
pub use hold_ends::RELEASE_TIMEOUT;
pub use hold_news::HoldNews;
pub use link::{LinkSocket, SuccessorLink};
pub(super) use lookup::ClientScan;
pub use lookup::is_just_lost;
pub use membership::Membership;
pub(super) use request::FoundClient;
pub(crate) use waiters::ListedConnection;

use std::sync::Arc;
use tidegate_runtime::tasks::Tasks;
use tokio::sync::mpsc;

impl Returns {
    /// An empty table, with the tasks that publish it and answer the other members.
    pub(super) fn spawn(scan: Arc<ClientScan>, tasks: &Tasks) -> Arc<Self> {
        let (to_members, requests) = mpsc::channel(handle::QUEUED_MAX);
        let (lookups, waiting) = mpsc::channel(lookup::WAITING_MAX);
        let returns = Self::new(tasks.clone(), to_members, lookups);
        tasks.spawn(Arc::clone(&returns).expire_entries());
        tasks.spawn(members::publish_filters(Arc::clone(&returns)));
        tasks.spawn(members::send_comebacks(Arc::clone(&returns), requests));
        tasks.spawn(lookup::answer_lookups(tasks.clone(), scan, waiting));
        returns
    }
}

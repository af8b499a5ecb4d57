//! Lists the connections that wait for a broker, and asks the members for theirs. The rule is in
//! [`tidegate_tier::joining::order`].

use super::{PendingRelease, Returns};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;
use tidegate_runtime::clock::now;
use tidegate_tier::joining::order::{LaterConnection, Waiter};
use tidegate_tier::wills::WillKey;
use tidegate_tier::wills::table::EntryNumber;
use tokio::sync::oneshot;

/// A connection that the whole tier can find, until this is dropped.
#[derive(Debug)]
pub(crate) struct ListedConnection {
    returns: Arc<Returns>,
    number: EntryNumber,
    superseded: oneshot::Receiver<()>,
}

impl ListedConnection {
    pub(crate) fn change<R>(&self, change: impl FnOnce(&mut Waiter) -> R) -> Option<R> {
        self.returns.state.lock().table.waiter(self.number).map(change)
    }

    /// Ready once, when a broker has accepted a later connection of the client.
    pub(crate) fn poll_superseded(&mut self, task: &mut Context<'_>) -> Poll<()> {
        if self.superseded.is_terminated() {
            return Poll::Pending;
        }
        Pin::new(&mut self.superseded).poll(task).map(drop)
    }
}

impl Drop for ListedConnection {
    fn drop(&mut self) {
        self.returns.change(|state| {
            state.waiters.remove(&self.number);
            state.table.finish(self.number, None, now());
        });
    }
}

impl Returns {
    pub(crate) fn list(
        self: &Arc<Self>,
        client: WillKey,
        arrived: Instant,
        waiter: Waiter,
    ) -> ListedConnection {
        let (supersede, superseded) = oneshot::channel();
        let number = self.change(|state| {
            let number = state.table.add_waiter(client, arrived, waiter);
            state.waiters.insert(number, supersede);
            number
        });
        ListedConnection { returns: Arc::clone(self), number, superseded }
    }

    /// Whether this process or a member may have listed a connection of the client.
    pub(crate) fn may_list(&self, client: WillKey) -> bool {
        let question = LaterConnection::Asks.to_comeback(client);
        self.holders.load().iter().any(|holder| holder.is_concerned(&question)) || {
            let state = self.state.lock();
            state.to_successor.is_some() || state.table.find(client).is_some()
        }
    }

    /// Sends the news of a connection to the earlier ones of its client. A question is only sent
    /// while the result is kept.
    pub(crate) fn tell_earlier(
        &self,
        client: WillKey,
        arrived: Instant,
        news: LaterConnection,
    ) -> PendingRelease {
        self.report(news.to_comeback(client), arrived)
    }

    /// This instance, and the members that may have waiting clients.
    pub(crate) fn instances_with_waiters(&self) -> usize {
        1 + self.holders.load().iter().filter(|holder| holder.is_responsive).count()
    }
}

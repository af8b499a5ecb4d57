//! Operators' orders (drains, weights, limits, bans) on this instance: one table, the same with and
//! without a cluster.
//!
//! The admin API writes to it and reads its own writes. The cluster's task sends what was written
//! here to the other members and merges what they send; without a cluster, nothing is sent.
//! Everything that follows orders watches [`Orders::view`].

use crate::clock::{WallClock, now, unix_ms};
use crate::timers;
use std::sync::Arc;
use std::time::Duration;
use tidegate_tier::orders::book::{OrderBook, OrdersView, StoredOrders};
use tidegate_tier::orders::{Order, OrderEntry, OrderLimitError, OrderSubject};
use tokio::sync::{Notify, watch};

/// The longest sleep between two checks for expired orders. Orders end by the wall clock, which may
/// be set forward during a sleep.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// The operators' orders of this instance, with notification of their changes. Clones share the
/// table.
#[derive(Clone)]
pub struct Orders(Arc<Inner>);

struct Inner {
    book: OrderBook,
    clock: WallClock,
    view: watch::Sender<Arc<OrdersView>>,
    written: Notify,
}

impl Orders {
    /// `member` is this instance's name; `former` are orders that outlived a restart.
    pub fn new(member: &str, former: Vec<Order>, clock: WallClock) -> Self {
        let book = OrderBook::new(member.into(), former, unix_ms(&clock));
        let view = watch::Sender::new(book.view());
        let written = Notify::new();
        Self(Arc::new(Inner { book, clock, view, written }))
    }

    /// Adds what was stored before a restart.
    pub fn restore(&self, stored: StoredOrders) {
        self.0.book.restore(stored, unix_ms(&self.0.clock));
        self.publish();
    }

    /// The table, for the cluster's task.
    pub fn book(&self) -> &OrderBook {
        &self.0.book
    }

    /// The orders as they are, and every change.
    pub fn view(&self) -> watch::Receiver<Arc<OrdersView>> {
        self.0.view.subscribe()
    }

    /// The orders as they are.
    pub fn now(&self) -> Arc<OrdersView> {
        Arc::clone(&self.0.view.borrow())
    }

    /// The time by which orders are dated, Unix milliseconds.
    pub fn wall_ms(&self) -> u64 {
        self.0.book.tier_ms(unix_ms(&self.0.clock))
    }

    /// Writes orders, all or none. They are in force on this instance when this returns, and on the
    /// others a moment later.
    ///
    /// # Errors
    /// [`OrderLimitError`].
    pub fn write(&self, entries: &[OrderEntry]) -> Result<(), OrderLimitError> {
        self.0.book.write(entries, unix_ms(&self.0.clock))?;
        self.publish();
        self.0.written.notify_one();
        entries.iter().for_each(log);
        Ok(())
    }

    /// Waits until something was written here. Cancel-safe.
    pub async fn written(&self) {
        self.0.written.notified().await;
    }

    /// Publishes the orders that the cluster's task has merged or expired.
    pub fn publish(&self) {
        let is_known = |held: &Arc<OrdersView>| Arc::ptr_eq(held, &self.0.book.view());
        // Most calls have nothing new.
        if is_known(&self.0.view.borrow()) {
            return;
        }
        // Read again under the lock, so that the later of two concurrent callers does not restore
        // an older view.
        self.0.view.send_if_modified(|held| {
            let new = self.0.book.view();
            let differs = !Arc::ptr_eq(held, &new);
            *held = new;
            differs
        });
    }

    /// Expires orders on an instance without a cluster. With one, the cluster's task does that.
    pub async fn expire(self) {
        loop {
            // There are no other members to send them to.
            drop(self.0.book.take_unsent());
            let next = self
                .now()
                .next_end_in(self.wall_ms())
                .map_or(POLL_INTERVAL_MAX, |next| next.min(POLL_INTERVAL_MAX));
            tokio::select! {
                biased;
                () = timers::sleep_until(now() + next) => {}
                () = self.written() => {}
            }
            if self.0.book.expire(unix_ms(&self.0.clock)) {
                self.publish();
            }
        }
    }
}

fn log(entry: &OrderEntry) {
    let OrderEntry { subject, on, .. } = entry;
    match subject {
        OrderSubject::Endpoint { pool, endpoint, action: what } => {
            crate::info!(pool, %endpoint, %what, on, "order written");
        }
        OrderSubject::NamedDrain { pool, endpoint, .. } => {
            crate::info!(pool, %endpoint, what = %"drain", on, "order written");
        }
        // Automatic bans are logged only at `debug`, because a flood has hundreds of sources. The
        // code that bans them logs some of them.
        OrderSubject::Ban { network, is_automatic: true } => {
            crate::debug!(%network, on, "ban written");
        }
        OrderSubject::Ban { network, .. } => crate::info!(%network, on, "ban written"),
        OrderSubject::NameBan(name) => crate::info!(kind = name.field().label(), on, "ban written"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tidegate_tier::endpoint::EndpointId;
    use tidegate_tier::orders::EndpointOverride;

    #[tokio::test(start_paused = true)]
    async fn a_drain_ends_when_its_time_is_over_and_the_others_outlive_a_restart() {
        let clock = crate::clock::paused_clock();
        let orders = Orders::new("a", Vec::new(), Arc::clone(&clock));
        let drain = |lasts| OrderEntry {
            subject: OrderSubject::Endpoint {
                pool: "emqx".into(),
                endpoint: EndpointId(([10, 0, 0, 1], 1883).into()),
                action: EndpointOverride::Drain,
            },
            on: true,
            lasts,
            reason: String::new(),
        };
        let mut view = orders.view();
        let check = async {
            let brief = drain(Some(Duration::from_millis(50)));
            orders.write(&[brief]).unwrap();
            assert_eq!(view.borrow_and_update().of_endpoints.len(), 1);
            view.wait_for(|view| view.of_endpoints.is_empty()).await.unwrap();
            assert_eq!(orders.book().take_unsent(), [], "nothing piles up");
        };
        tokio::select! {
            () = check => {}
            () = orders.clone().expire() => {}
        }
        orders.write(&[drain(None)]).unwrap();
        let former = Vec::clone(&orders.now().all);
        let again = Orders::new("a", former, clock);
        assert_eq!(again.now().of_endpoints.len(), 1);
    }
}

//! Counts the kept sessions of a [`super::table::WillTable`] by broker, so that a query need not
//! visit its entries.

use crate::endpoint::EndpointId;
use std::collections::BTreeMap;
use std::time::Instant;

/// Clients with kept sessions that were closed on a broker and are not back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionsAway {
    /// The clients that still have time to come back.
    pub awaited: usize,
    /// The clients whose time to come back is over.
    pub overdue: usize,
}

/// When a session's client should be back, and the number of its entry.
type SessionKey = (Instant, u64);

#[derive(Debug, Default)]
pub(super) struct SessionCounts {
    /// As of the last [`Self::advance`]. Brokers without a session have no entry.
    by_broker: BTreeMap<EndpointId, SessionsAway>,
    /// The sessions that are counted as awaited.
    awaited: BTreeMap<SessionKey, EndpointId>,
}

impl SessionCounts {
    pub(super) fn add(&mut self, key: SessionKey, broker: EndpointId) {
        self.awaited.insert(key, broker);
        self.by_broker.entry(broker).or_default().awaited += 1;
    }

    /// Removes a session that was added.
    pub(super) fn remove(&mut self, key: SessionKey, broker: EndpointId) {
        let away = self.by_broker.entry(broker).or_default();
        if self.awaited.remove(&key).is_some() {
            away.awaited -= 1;
        } else {
            away.overdue -= 1;
        }
        if *away == SessionsAway::default() {
            self.by_broker.remove(&broker);
        }
    }

    /// Counts the sessions that are due as overdue.
    pub(super) fn advance(&mut self, now: Instant) {
        while let Some(due) = self.awaited.first_entry().filter(|first| first.key().0 <= now) {
            let away = self.by_broker.entry(due.remove()).or_default();
            away.awaited -= 1;
            away.overdue += 1;
        }
    }

    /// Visits only the sessions that have fallen due since the last [`Self::advance`].
    pub(super) fn away(&self, broker: EndpointId, now: Instant) -> SessionsAway {
        let counted = self.by_broker.get(&broker).copied().unwrap_or_default();
        let due = self.awaited.range(..=(now, u64::MAX)).filter(|(_, on)| **on == broker).count();
        SessionsAway { awaited: counted.awaited - due, overdue: counted.overdue + due }
    }
}

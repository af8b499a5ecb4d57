//! Permits for long computations, such as a step of a TLS handshake: a few in each turn of the event loop, in the order of the requests.
//!
//! A permit is not returned. It ends with its turn, so its holder needs no further poll.

use std::collections::BTreeMap;

/// A place in the queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PermitTicket(u64);

#[derive(Debug, Default)]
pub(super) struct Permits {
    /// The keys that have no permit yet.
    waiting: BTreeMap<PermitTicket, u32>,
    last: PermitTicket,
    per_turn: usize,
    granted_in_turn: usize,
}

impl Permits {
    /// Requests a permit for `key`. `None`: it has one. From now on, a turn has `per_turn` of them.
    pub(super) fn request(&mut self, key: u32, per_turn: usize) -> Option<PermitTicket> {
        self.per_turn = per_turn;
        if self.waiting.is_empty() && self.granted_in_turn < per_turn {
            self.granted_in_turn += 1;
            return None;
        }
        self.last.0 += 1;
        self.waiting.insert(self.last, key);
        Some(self.last)
    }

    pub(super) fn is_waiting(&self, ticket: PermitTicket) -> bool {
        self.waiting.contains_key(&ticket)
    }

    /// In a long storm, the permits would otherwise all go to clients that have timed out.
    pub(super) fn cancel(&mut self, ticket: PermitTicket) {
        self.waiting.remove(&ticket);
    }

    #[inline]
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Appends the keys that get a permit in the new turn.
    #[inline]
    pub(super) fn begin_turn(&mut self, keys: &mut Vec<u32>) {
        self.granted_in_turn = 0;
        if self.has_waiting() {
            self.grant_waiting(keys);
        }
    }

    // Not inlined, because most turns have nothing to grant.
    #[inline(never)]
    fn grant_waiting(&mut self, keys: &mut Vec<u32>) {
        self.granted_in_turn = self.per_turn.min(self.waiting.len());
        for _ in 0..self.granted_in_turn {
            keys.extend(self.waiting.pop_first().map(|(_, key)| key));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Reactor;
    use super::super::waker::Waker;
    use futures_util::FutureExt as _;
    use proptest::prelude::*;
    use std::sync::Arc;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn a_permit_reports_the_time_in_the_queue() {
        let reactor = Arc::new(Reactor::new().unwrap());
        let waker = Waker { reactor: Arc::clone(&reactor), key: 0 };
        assert_eq!(waker.permit(1).await, Duration::ZERO);
        let mut second = Box::pin(waker.permit(1));
        assert_eq!((&mut second).now_or_never(), None);
        tokio::time::advance(Duration::from_secs(20)).await;
        reactor.unpark(&mut Vec::new());
        assert_eq!(second.await, Duration::from_secs(20));
    }

    proptest! {
        #[test]
        fn each_turn_grants_its_permits_to_the_earliest_that_still_wait(
            per_turn in 1..4_usize,
            turns in prop::collection::vec((0..8_usize, 0..8_usize), 1..20),
        ) {
            let reactor = Arc::new(Reactor::new().unwrap());
            let (mut keys, mut waiting) = (0_u32.., Vec::new());
            for (arrivals, leaver) in turns {
                let mut woken = Vec::new();
                reactor.unpark(&mut woken);
                for key in keys.by_ref().take(arrivals) {
                    let waker = Waker { reactor: Arc::clone(&reactor), key };
                    waiting.push((key, Box::pin(async move { waker.permit(per_turn).await })));
                }
                let earliest: Vec<_> = waiting.iter().take(per_turn).map(|(key, _)| *key).collect();
                let waited = per_turn.min(waiting.len() - arrivals);
                prop_assert_eq!(&woken[..], &earliest[..waited]);
                let mut granted = Vec::new();
                waiting.retain_mut(|(key, permit)| {
                    let is_granted = permit.now_or_never().is_some();
                    granted.extend(is_granted.then_some(*key));
                    !is_granted
                });
                prop_assert_eq!(granted, earliest);
                if leaver < waiting.len() {
                    drop(waiting.remove(leaver));
                }
                prop_assert_eq!(reactor.wakeups.lock().permits.has_waiting(), !waiting.is_empty());
            }
        }
    }
}

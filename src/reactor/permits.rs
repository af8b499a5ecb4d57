//! Permits for long computations, such as a step of a TLS handshake: a few in each turn of the event loop, in the order of the requests.
//!
//! A permit is not returned. It ends with its turn, so its holder needs no further poll, and one that nobody takes costs only that turn.

use std::collections::VecDeque;

/// A place in the queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct PermitTicket(u64);

#[derive(Debug, Default)]
pub(super) struct Permits {
    /// The keys of the last tickets, which have no permit yet.
    waiting: VecDeque<u32>,
    issued: u64,
    per_turn: usize,
    granted_in_turn: usize,
}

impl Permits {
    /// Requests a permit for `key`. From now on, a turn has `per_turn` of them.
    pub(super) fn request(&mut self, key: u32, per_turn: usize) -> PermitTicket {
        self.per_turn = per_turn;
        if self.waiting.is_empty() && self.granted_in_turn < per_turn {
            self.granted_in_turn += 1;
        } else {
            self.waiting.push_back(key);
        }
        self.issued += 1;
        PermitTicket(self.issued)
    }

    pub(super) fn is_granted(&self, ticket: PermitTicket) -> bool {
        ticket.0 + self.waiting.len() as u64 <= self.issued
    }

    #[inline]
    pub(super) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Appends the keys that get a permit in the new turn.
    #[inline]
    pub(super) fn begin_turn(&mut self, keys: &mut Vec<u32>) {
        self.granted_in_turn = self.per_turn.min(self.waiting.len());
        if self.granted_in_turn > 0 {
            keys.extend(self.waiting.drain(..self.granted_in_turn));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn each_turn_grants_its_permits_to_the_earliest_requests(
            per_turn in 1..4_usize,
            arrivals in prop::collection::vec(0..8_u32, 1..20),
        ) {
            let mut permits = Permits::default();
            let (mut tickets, mut granted) = (Vec::new(), 0);
            for count in arrivals {
                let mut woken = Vec::new();
                permits.begin_turn(&mut woken);
                let earliest = (0_u32..).take(tickets.len()).skip(granted).take(per_turn);
                prop_assert_eq!(woken, earliest.collect::<Vec<_>>());
                for _ in 0..count {
                    let key = u32::try_from(tickets.len()).unwrap();
                    tickets.push(permits.request(key, per_turn));
                }
                granted = tickets.len().min(granted + per_turn);
                for (number, ticket) in tickets.iter().enumerate() {
                    prop_assert_eq!(permits.is_granted(*ticket), number < granted);
                }
                prop_assert_eq!(permits.has_waiting(), granted < tickets.len());
            }
        }
    }
}

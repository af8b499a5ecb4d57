//! Keeps the connections of one client id in their order of arrival.
//!
//! A broker ends a client's former connection when it accepts the next one. A sensor that has
//! published and closed several times during an outage would therefore lose most of its messages,
//! and might end with an old value, if its connections reached the brokers together.
//!
//! Only a connection that has published and closed holds up later ones. It leaves when it has a
//! broker, or when its CONNECT has been unanswered for a second.

use super::client::LAST_ATTEMPT_AFTER;
use super::logins::FAILED_AFTER;
use crate::event::ClientKey;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// For how long after its CONNECT a connection can hold up others: its last attempt, the repeated
/// SYN of that, and a second for the answer. One that takes longer sits in a queue of ours, which
/// must not keep its device from the other brokers.
const HOLD_UP_MAX: Duration = LAST_ATTEMPT_AFTER.saturating_add(Duration::from_secs(2));

/// A connection that has closed stops waiting this long before its time for attempts ends. Where
/// logins take longer than a client id's connections are apart, the line would otherwise grow until
/// it loses them. They then go at the intervals at which they came, as behind a plain proxy.
pub const LAST_CHANCE: Duration = Duration::from_millis(500);

/// Whether a later connection of the client id may stop waiting before this one has its answer.
/// `waited` is the time since its CONNECT came.
///
/// Such a connection sends its packets with its CONNECT, as through a plain proxy. They would
/// otherwise follow a round trip after the login, when the next login may have ended the session.
/// A second broker gets them only if the first has closed unread, which is assumed of a reset within
/// 100 ms. So a message can arrive twice only if a broker crashes in the middle of that login.
pub fn may_be_overtaken(waited: Duration) -> bool {
    waited + FAILED_AFTER + LAST_CHANCE >= LAST_ATTEMPT_AFTER
}

/// Where a connection stands among those of its client id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    client: ClientKey,
    arrived: Instant,
    /// Decides between connections of the same instant.
    ticket: u64,
}

impl Rank {
    /// The rank of a connection that holds up nobody.
    pub const fn new(client: ClientKey, arrived: Instant) -> Self {
        Self { client, arrived, ticket: u64::MAX }
    }
}

/// The connections that hold up others, each with what wakes those.
#[derive(Debug)]
pub struct ArrivalOrder<S> {
    holders: BTreeMap<Rank, S>,
    tickets: u64,
}

impl<S> Default for ArrivalOrder<S> {
    fn default() -> Self {
        Self { holders: BTreeMap::new(), tickets: 0 }
    }
}

impl<S> ArrivalOrder<S> {
    /// Lets a connection hold up the later ones. Returns its rank from now on.
    pub fn enter(&mut self, rank: Rank, signal: S) -> Rank {
        self.tickets += 1;
        let rank = Rank { ticket: self.tickets, ..rank };
        self.holders.insert(rank, signal);
        rank
    }

    /// The connection holds up nobody any more.
    pub fn leave(&mut self, rank: Rank) -> Option<S> {
        self.holders.remove(&rank)
    }

    /// Whether nobody is held up.
    pub fn is_empty(&self) -> bool {
        self.holders.is_empty()
    }

    /// The connection for which this one has to wait, and until when at most. It is the nearest, so
    /// that each departure wakes only the next. Ask again after that.
    ///
    /// `extended_to`: closed clients have until then, because a broker has begun to answer.
    pub fn earlier_connection(
        &self,
        rank: Rank,
        extended_to: Option<Instant>,
        now: Instant,
    ) -> Option<(&S, Instant)> {
        let (earlier, signal) = self.holders.range(..rank).next_back()?;
        let usual = earlier.arrived + HOLD_UP_MAX;
        let until = extended_to.map_or(usual, |extended| extended.max(usual));
        (earlier.client == rank.client && now < until).then_some((signal, until))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::start;

    #[test]
    fn a_connection_waits_for_the_earlier_ones_of_its_client_id_alone() {
        let start = start();
        let at = |seconds| start + Duration::from_secs(seconds);
        let rank = |id, seconds| Rank::new(ClientKey::of(id).unwrap(), at(seconds));
        let mut order = ArrivalOrder::default();
        // A close can be read later than that of a later connection.
        let [second, first, twin] = [(2, "second"), (1, "first"), (2, "twin")]
            .map(|(seconds, name)| order.enter(rank("meter", seconds), name));
        let ahead = |order: &ArrivalOrder<&'static str>, rank| {
            order.earlier_connection(rank, None, at(3)).map(|(name, _)| *name)
        };
        let expected = [None, Some("first"), Some("second"), Some("twin")];
        assert_eq!([first, second, twin, rank("meter", 2)].map(|one| ahead(&order, one)), expected);
        for other in ["pump", "valve", "door", "lamp"] {
            assert_eq!(ahead(&order, rank(other, 3)), None);
        }
        assert_eq!(ahead(&order, rank("meter", 0)), None);

        order.leave(second);
        assert_eq!(ahead(&order, twin), Some("first"));
        order.leave(first);
        assert_eq!(ahead(&order, twin), None);
        order.leave(twin);
        assert!(order.is_empty());
    }

    #[test]
    fn a_connection_may_be_overtaken_from_a_second_before_the_last_chance_of_the_next() {
        let waits_ms = [0, 6499, 6500, 7500];
        let found = waits_ms.map(|ms| may_be_overtaken(Duration::from_millis(ms)));
        assert_eq!(found, [false, false, true, true]);
    }

    #[test]
    fn a_connection_holds_up_others_for_ten_seconds_or_while_it_waits_for_a_broker_that_answers() {
        let start = start();
        let at = |ms| start + Duration::from_millis(ms);
        let rank = |ms| Rank::new(ClientKey::of("meter").unwrap(), at(ms));
        let mut order = ArrivalOrder::default();
        order.enter(rank(0), ());
        assert_eq!(order.earlier_connection(rank(5000), None, at(9999)), Some((&(), at(10_000))));
        assert_eq!(order.earlier_connection(rank(5000), None, at(10_000)), None);
        let extended = order.earlier_connection(rank(5000), Some(at(12_000)), at(10_000));
        assert_eq!(extended, Some((&(), at(12_000))));
    }
}

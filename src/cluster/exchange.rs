//! Queries of the admin API to other members, such as which one has a client. This layer does not read them. A query is repeated until it
//! is answered, and processed once. No I/O.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// When a query is sent again to members that have not replied, measured from the first time.
const RETRANSMIT_AFTER: [Duration; 3] =
    [Duration::from_millis(60), Duration::from_millis(200), Duration::from_millis(600)];

/// How long a query waits for replies.
pub const REPLY_TIMEOUT: Duration = Duration::from_millis(1500);

/// Maximum number of our own queries at once; more are refused. The admin API has as many connections, so readers never block an operator.
const IN_FLIGHT_MAX: usize = 64;

/// Maximum number of other members' queries that are remembered, with their replies.
const RECEIVED_MAX: usize = 64;

/// Identifies a query of one member.
pub type QueryId = u64;

#[derive(Clone, Debug)]
struct SentQuery<R> {
    text: Vec<u8>,
    replies: R,
    /// Members that have not replied.
    waiting_for: Vec<SocketAddr>,
    at: Instant,
    timeout: Duration,
    attempts: usize,
}

#[derive(Clone, Debug)]
struct ReceivedQuery {
    from: SocketAddr,
    id: QueryId,
    reply: Option<Vec<u8>>,
}

/// What to do with a received query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryStatus {
    /// Process it.
    New,
    /// Nothing, because it is being processed.
    InProgress,
    /// Send the reply again, because it was lost.
    Replied(Vec<u8>),
}

/// See the module. `R`: where the replies to a query go.
#[derive(Clone, Debug)]
pub struct QueryExchange<R> {
    next: QueryId,
    sent: BTreeMap<QueryId, SentQuery<R>>,
    received: VecDeque<ReceivedQuery>,
}

impl<R> QueryExchange<R> {
    /// `first` is random, so that a restarted instance does not reuse ids.
    pub const fn new(first: QueryId) -> Self {
        Self { next: first, sent: BTreeMap::new(), received: VecDeque::new() }
    }

    /// Starts a query to these members, which have `timeout` to reply. `None`: there are too many already.
    pub fn query(
        &mut self,
        text: Vec<u8>,
        (to, timeout): (Vec<SocketAddr>, Duration),
        replies: R,
        now: Instant,
    ) -> Option<QueryId> {
        if self.sent.len() >= IN_FLIGHT_MAX {
            return None;
        }
        let id = self.next;
        self.next = self.next.wrapping_add(1);
        let sent = SentQuery { text, replies, waiting_for: to, at: now, timeout, attempts: 0 };
        self.sent.insert(id, sent);
        Some(id)
    }

    /// The queries to send now, with their receivers.
    pub fn due(&mut self, now: Instant) -> Vec<(QueryId, Vec<u8>, Vec<SocketAddr>)> {
        let mut due = Vec::new();
        for (id, sent) in &mut self.sent {
            if sent.next_at().is_some_and(|at| at <= now) {
                sent.attempts += 1;
                due.push((*id, sent.text.clone(), sent.waiting_for.clone()));
            }
        }
        due
    }

    /// When to call [`Self::due`] and [`Self::expire`] next.
    pub fn next_wake(&self) -> Option<Instant> {
        let wakes = self.sent.values();
        wakes.map(SentQuery::next_wake).min()
    }

    /// A member has replied. `None`: no reply from it was expected.
    pub fn on_reply(&mut self, id: QueryId, from: SocketAddr) -> Option<&R> {
        let sent = self.sent.get_mut(&id)?;
        let before = sent.waiting_for.len();
        sent.waiting_for.retain(|addr| *addr != from);
        (before != sent.waiting_for.len()).then_some(&sent.replies)
    }

    /// Removes the queries that all members have answered or whose time is up, which drops their `R`, and returns their ids.
    pub fn expire(&mut self, now: Instant) -> Vec<QueryId> {
        let is_over = |sent: &SentQuery<R>| sent.waiting_for.is_empty() || sent.deadline() <= now;
        let expired = self.sent.iter().filter(|(_, sent)| is_over(sent));
        let expired: Vec<_> = expired.map(|(id, _)| *id).collect();
        self.sent.retain(|id, _| !expired.contains(id));
        expired
    }

    /// Another member's query has arrived.
    pub fn on_query(&mut self, from: SocketAddr, id: QueryId) -> QueryStatus {
        let mut received = self.received.iter();
        if let Some(received) = received.find(|received| (received.from, received.id) == (from, id))
        {
            return received.reply.clone().map_or(QueryStatus::InProgress, QueryStatus::Replied);
        }
        if self.received.len() >= RECEIVED_MAX {
            self.received.pop_front();
        }
        let reply = None;
        self.received.push_back(ReceivedQuery { from, id, reply });
        QueryStatus::New
    }

    /// A query that could not be queued counts as new when it is repeated.
    pub fn forget(&mut self, from: SocketAddr, id: QueryId) {
        self.received.retain(|received| (received.from, received.id) != (from, id));
    }

    /// Stores a reply, in case it gets lost.
    pub fn store_reply(&mut self, from: SocketAddr, id: QueryId, reply: &[u8]) {
        let mut received = self.received.iter_mut();
        if let Some(received) = received.find(|received| (received.from, received.id) == (from, id))
        {
            received.reply = Some(reply.to_vec());
        }
    }
}

impl<R> SentQuery<R> {
    fn deadline(&self) -> Instant {
        self.at + self.timeout
    }

    fn next_wake(&self) -> Instant {
        let deadline = self.deadline();
        self.next_at().map_or(deadline, |next| next.min(deadline))
    }

    /// When it is sent next. `None`: it was sent often enough.
    fn next_at(&self) -> Option<Instant> {
        match self.attempts {
            0 => Some(self.at),
            attempts => RETRANSMIT_AFTER.get(attempts - 1).map(|after| self.at + *after),
        }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]
mod tests {
    use crate::cluster::exchange::*;

    fn member(last: u8) -> SocketAddr {
        SocketAddr::from(([10, 0, 0, last], 7946))
    }

    #[test]
    fn a_query_is_retransmitted_to_a_silent_member_until_it_times_out() {
        let start = Instant::now();
        let mut exchange = QueryExchange::new(7);
        let both = vec![member(1), member(2)];
        let id = exchange.query(b"who".to_vec(), (both.clone(), REPLY_TIMEOUT), (), start).unwrap();
        assert_eq!(exchange.due(start), [(id, b"who".to_vec(), both)]);
        assert!(exchange.on_reply(id, member(1)).is_some());
        assert!(exchange.on_reply(id, member(1)).is_none(), "twice");
        assert!(exchange.on_reply(id + 1, member(2)).is_none());
        let mut sent = 0;
        while let Some(at) = exchange.next_wake() {
            for (_, _, to) in exchange.due(at) {
                assert_eq!(to, [member(2)]);
                sent += 1;
            }
            if !exchange.expire(at).is_empty() {
                assert_eq!(at, start + REPLY_TIMEOUT);
            }
        }
        assert_eq!(sent, RETRANSMIT_AFTER.len());
    }

    #[test]
    fn a_query_that_arrives_twice_is_processed_once() {
        let mut exchange = QueryExchange::<()>::new(0);
        assert_eq!(exchange.on_query(member(1), 5), QueryStatus::New);
        assert_eq!(exchange.on_query(member(2), 5), QueryStatus::New);
        assert_eq!(exchange.on_query(member(1), 5), QueryStatus::InProgress);
        exchange.forget(member(1), 5);
        assert_eq!(exchange.on_query(member(1), 5), QueryStatus::New);
        exchange.store_reply(member(1), 5, b"here");
        assert_eq!(exchange.on_query(member(1), 5), QueryStatus::Replied(b"here".to_vec()));
        for id in 0..1000 {
            exchange.on_query(member(3), id);
        }
        assert_eq!(exchange.received.len(), RECEIVED_MAX);
    }

    #[test]
    fn the_number_of_queries_in_flight_is_limited() {
        let now = Instant::now();
        let mut exchange = QueryExchange::new(u64::MAX);
        let mut query = |to| exchange.query(Vec::new(), (to, REPLY_TIMEOUT), (), now);
        for _ in 0..IN_FLIGHT_MAX {
            assert!(query(vec![member(1)]).is_some());
        }
        assert_eq!(query(vec![member(1)]), None);
        assert_eq!(exchange.expire(now + REPLY_TIMEOUT).len(), IN_FLIGHT_MAX);
        assert!(exchange.query(Vec::new(), (vec![], REPLY_TIMEOUT), (), now).is_some());
        assert_eq!(exchange.expire(now).len(), 1, "an answer is not required");
    }
}

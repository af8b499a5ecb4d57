//! Keeps the connections of one client in order, in the whole tier.
//!
//! A broker ends a client's former connection when it accepts the next one. Connections that have
//! waited in an outage would reach the brokers together, so a sensor would lose values, and a device
//! would be thrown out by an attempt that it has given up. A sensor that closes late and a device
//! that gives up send the same bytes, so only the client's next connection tells them apart.
//!
//! | an earlier connection that waits | when a later one looks for it |
//! |---|---|
//! | has published, or its CONNECT is at a broker | goes first |
//! | has published nothing, or the later one can wait no longer | waits for the later one's answer |
//! | has no broker when one accepts a later, connected client | is closed |
//!
//! [`ArrivalOrder`] has the closed sensors of one instance. A connection that has waited for a
//! while is also *listed*: it is a [`Waiter`] in [`crate::wills::table`], whose filter tells the
//! other members whom to ask. Only later connections ask, and each question also tells the earlier
//! ones what to do. A member that does not answer in [`ASK_TIMEOUT`] is passed over.

use crate::wills::{ClientKeys, Comeback, ComebackStage, WillKey};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long a connection waits for a member's answer, and for the first bytes of a `tcp` client.
pub const ASK_TIMEOUT: Duration = Duration::from_millis(200);

/// What the other connections of its client mean for a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OrderTurn {
    /// The connection may go on.
    #[default]
    Free,
    /// An earlier connection goes first. The lead is that of the earliest one.
    AfterEarlier(Lead),
    /// A later connection goes first. A wrong password must cancel nobody, so its answer decides.
    AfterLater,
    /// A broker has accepted a later connection, which this one would throw out.
    Superseded,
}

impl OrderTurn {
    /// The turn after a question that took `round_trip`, and found an earlier connection that was
    /// `lead_ms` ahead. The asker seems younger by the time that its question was under way, so
    /// two connections of the same moment could otherwise wait for each other.
    pub fn of_answer(lead_ms: Option<u32>, round_trip: Duration) -> Self {
        let doubt_ms = u32::try_from(round_trip.as_millis() + 1).unwrap_or(u32::MAX);
        let lead =
            lead_ms.map(|most_ms| Lead { least_ms: most_ms.saturating_sub(doubt_ms), most_ms });
        lead.filter(|lead| lead.least_ms > 0).map_or(Self::Free, Self::AfterEarlier)
    }
}

/// How much earlier another connection has arrived, as far as a question can tell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lead {
    least_ms: u32,
    most_ms: u32,
}

impl Lead {
    /// Whether this is the lead of a later connection than the `former` one was, which has left.
    pub const fn is_below(self, former: Self) -> bool {
        self.most_ms < former.least_ms
    }
}

/// What a connection tells the earlier ones of its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LaterConnection {
    /// The connection asks whether it may go on.
    Asks,
    /// The connection can wait no longer, and sends its CONNECT now.
    Passes,
    /// A broker has accepted the connection, and its client is still there.
    Accepted,
    /// The connection's search has ended in any other way.
    Ended,
}

impl LaterConnection {
    /// The message for the members. It is a comeback that no hold matches, so that a member of any
    /// release can read the batch in which it travels.
    pub fn to_comeback(self, client: WillKey) -> Comeback {
        let login = (self == Self::Passes).then_some(client);
        let stage = match self {
            Self::Asks | Self::Passes => ComebackStage::Connecting,
            Self::Accepted => ComebackStage::Accepted,
            Self::Ended => ComebackStage::NotAccepted,
        };
        Comeback { keys: ClientKeys { id: Some(client), login, ..ClientKeys::default() }, stage }
    }

    /// The reverse of [`Self::to_comeback`].
    pub const fn of(comeback: &Comeback) -> Self {
        match comeback.stage {
            ComebackStage::Connecting if comeback.keys.login.is_some() => Self::Passes,
            ComebackStage::Connecting => Self::Asks,
            ComebackStage::Accepted => Self::Accepted,
            _ => Self::Ended,
        }
    }
}

/// A listed connection, as the later ones of its client see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Waiter {
    has_published: bool,
    is_at_broker: bool,
    turn: OrderTurn,
    /// The lead over the newest connection that this one has let go first.
    yielded_by: Duration,
}

impl Waiter {
    /// `is_at_broker`: a broker has its CONNECT.
    pub const fn new(has_published: bool, is_at_broker: bool) -> Self {
        Self { has_published, is_at_broker, turn: OrderTurn::Free, yielded_by: Duration::ZERO }
    }

    /// What the later connections have ordered.
    pub const fn turn(self) -> OrderTurn {
        self.turn
    }

    /// The client turns out to have a message, which goes before the later connections.
    pub fn record_published(&mut self) {
        if !std::mem::replace(&mut self.has_published, true) && self.turn == OrderTurn::AfterLater {
            self.turn = OrderTurn::Free;
        }
    }

    /// The CONNECT goes to a broker if this returns [`OrderTurn::Free`].
    pub fn begin_login(&mut self) -> OrderTurn {
        self.is_at_broker = self.turn == OrderTurn::Free;
        self.turn
    }

    /// The broker that had the CONNECT has failed.
    pub const fn leave_broker(&mut self) {
        self.is_at_broker = false;
    }

    /// Takes the news of a connection that seems to be `lead` younger. Returns whether this one
    /// goes first.
    ///
    /// No device gives up within [`ASK_TIMEOUT`]. A smaller lead may be only the time that the
    /// news was under way, even from this very connection, by way of the new process of an upgrade.
    pub fn meet(&mut self, later: LaterConnection, lead: Duration) -> bool {
        let is_newest = lead + ASK_TIMEOUT >= self.yielded_by;
        self.turn = match later {
            _ if lead <= ASK_TIMEOUT || self.turn == OrderTurn::Superseded => self.turn,
            LaterConnection::Accepted => OrderTurn::Superseded,
            LaterConnection::Passes => self.yield_to(lead),
            LaterConnection::Asks if !self.has_published => self.yield_to(lead),
            // One that has passed and asks again has failed, and waits for this one.
            LaterConnection::Asks | LaterConnection::Ended if is_newest => {
                self.yielded_by = Duration::ZERO;
                OrderTurn::Free
            }
            LaterConnection::Asks | LaterConnection::Ended => self.turn,
        };
        self.is_at_broker || self.has_published && self.turn != OrderTurn::Superseded
    }

    fn yield_to(&mut self, lead: Duration) -> OrderTurn {
        self.yielded_by = self.yielded_by.max(lead);
        OrderTurn::AfterLater
    }
}

/// Where a connection stands among those of its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    client: WillKey,
    arrived: Instant,
    /// Decides between connections of the same instant.
    ticket: u64,
}

impl Rank {
    /// The rank of a connection that holds up nobody.
    pub const fn new(client: WillKey, arrived: Instant) -> Self {
        Self { client, arrived, ticket: u64::MAX }
    }
}

/// The connections of one instance that have published and closed, each with what wakes the
/// connections that it holds up.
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

    /// The connection for which this one has to wait. It is the nearest, so that each departure
    /// wakes only the next. Ask again after that.
    pub fn earlier_connection(&self, rank: Rank) -> Option<&S> {
        let (earlier, signal) = self.holders.range(..rank).next_back()?;
        (earlier.client == rank.client).then_some(signal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::start;
    use LaterConnection::{Accepted, Asks, Ended, Passes};

    #[test]
    fn a_connection_waits_for_the_earlier_ones_of_its_client_id_alone() {
        let start = start();
        let at = |seconds| start + Duration::from_secs(seconds);
        let rank = |id, seconds| Rank::new(WillKey::of_id(id).unwrap(), at(seconds));
        let mut order = ArrivalOrder::default();
        // A close can be read later than that of a later connection.
        let [second, first, twin] = [(2, "second"), (1, "first"), (2, "twin")]
            .map(|(seconds, name)| order.enter(rank("meter", seconds), name));
        let ahead =
            |order: &ArrivalOrder<&'static str>, rank| order.earlier_connection(rank).copied();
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
    fn the_news_of_later_connections_decides_who_goes_first() {
        for (has_published, news, turn, goes_first) in [
            (true, &[Asks][..], OrderTurn::Free, true),
            (false, &[Asks], OrderTurn::AfterLater, false),
            (true, &[Asks, Passes], OrderTurn::AfterLater, true),
            (false, &[Asks, Ended], OrderTurn::Free, false),
            (true, &[Passes, Ended], OrderTurn::Free, true),
            (true, &[Passes, Asks], OrderTurn::Free, true),
            (true, &[Passes, Accepted], OrderTurn::Superseded, false),
            (false, &[Accepted, Asks, Ended], OrderTurn::Superseded, false),
        ] {
            let mut waiter = Waiter::new(has_published, false);
            let answers: Vec<_> =
                news.iter().map(|later| waiter.meet(*later, Duration::from_secs(3))).collect();
            assert_eq!((waiter.turn(), answers.last()), (turn, Some(&goes_first)), "{news:?}");
        }
    }

    #[test]
    fn only_the_end_of_the_newest_connection_lets_an_earlier_one_go_on() {
        let mut waiter = Waiter::new(false, false);
        for (news, lead_ms, turn) in [
            (Asks, 8000, OrderTurn::AfterLater),
            (Asks, 4000, OrderTurn::AfterLater),
            (Ended, 4000, OrderTurn::AfterLater),
            (Ended, 7990, OrderTurn::Free),
        ] {
            waiter.meet(news, Duration::from_millis(lead_ms));
            assert_eq!(waiter.turn(), turn);
        }
    }

    #[test]
    fn a_connect_at_a_broker_goes_first_and_gets_no_other_broker_once_it_is_superseded() {
        let mut waiter = Waiter::new(false, false);
        assert_eq!(waiter.begin_login(), OrderTurn::Free);
        assert!(waiter.meet(Asks, Duration::from_secs(3)));
        waiter.meet(Accepted, Duration::from_secs(3));
        waiter.leave_broker();
        assert_eq!(waiter.begin_login(), OrderTurn::Superseded);
        assert!(!waiter.meet(Asks, Duration::from_secs(4)));
    }

    #[test]
    fn a_connection_neither_waits_for_itself_nor_ends_itself_when_its_news_comes_back() {
        let transit = Duration::from_millis(40);
        let mut waiter = Waiter::new(true, false);
        for news in [Asks, Passes, Accepted] {
            waiter.meet(news, transit);
            assert_eq!(waiter.turn(), OrderTurn::Free);
        }
        assert_eq!(OrderTurn::of_answer(Some(41), transit), OrderTurn::Free);
        assert!(matches!(OrderTurn::of_answer(Some(42), transit), OrderTurn::AfterEarlier(_)));
        assert_eq!(OrderTurn::of_answer(None, transit), OrderTurn::Free);
    }

    #[test]
    fn each_news_survives_its_way_as_a_comeback() {
        for news in [Asks, Passes, Accepted, Ended] {
            let sent = news.to_comeback(WillKey::of_id("meter").unwrap()).by_id().unwrap();
            assert_eq!(LaterConnection::of(&sent), news);
        }
    }
}

//! When a client's CONNECT was read, and its place among the connections of that client. Both
//! outlast a change to the fallback pool. The rule is in [`tidegate_tier::joining::order`].

use crate::goodbye::{ListedConnection, PendingRelease, Returns};
use parking_lot::Mutex;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;
use tidegate_brokers::pool::{ClientLine, Place, Pool};
use tidegate_runtime::clock::now;
use tidegate_tier::joining::client::ClientState;
use tidegate_tier::joining::join::Visibility;
use tidegate_tier::joining::order::{LaterConnection, OrderTurn, Rank, Waiter};
use tidegate_tier::wills::WillKey;
use tokio_util::sync::CancellationToken;

pub(crate) struct ClientArrival {
    pub(super) at: Instant,
    pub(super) line: Arc<ClientLine>,
    /// Never contended: only the client's own task uses it. The usual client has none.
    place: Mutex<Option<Box<OrderPlace>>>,
}

/// What the other connections of a client know of this one. Dropping it lets them go on.
#[derive(Debug, Default)]
pub(crate) struct OrderPlace {
    client: ClientState,
    is_aside: bool,
    here: Option<Place>,
    listed: Option<ListedConnection>,
    /// The question that was sent with the listing. Nobody waits for its answer.
    introduction: Option<PendingRelease>,
    asked: Option<AskedEarlier>,
}

/// The earlier connections may be waiting for this one, so they are told of its end.
#[derive(Debug)]
struct AskedEarlier {
    returns: Arc<Returns>,
    client: WillKey,
    arrived: Instant,
    end: LaterConnection,
}

impl Drop for AskedEarlier {
    fn drop(&mut self) {
        drop(self.returns.tell_earlier(self.client, self.arrived, self.end));
    }
}

impl ClientArrival {
    /// `pool` is the one that the listener and its rules have chosen.
    pub(crate) fn now(pool: &Pool) -> Self {
        Self { at: now(), line: Arc::clone(&pool.line), place: Mutex::default() }
    }

    /// What an earlier search has found out about the client.
    pub(super) fn client(&self) -> (ClientState, Visibility) {
        match self.place.lock().as_deref() {
            Some(place) if place.is_aside => (place.client, Visibility::Aside),
            Some(place) if place.listed.is_some() => (place.client, Visibility::Listed),
            Some(place) => (place.client, Visibility::Unlisted),
            None => (ClientState::Connected, Visibility::Unlisted),
        }
    }

    fn change<R>(&self, change: impl FnOnce(&mut OrderPlace) -> R) -> R {
        change(self.place.lock().get_or_insert_default())
    }

    /// `None`: the connection is not listed.
    pub(super) fn change_waiter<R>(&self, change: impl FnOnce(&mut Waiter) -> R) -> Option<R> {
        self.place.lock().as_ref()?.listed.as_ref()?.change(change)
    }

    /// The client has published and closed.
    pub(super) fn record_published(&self, client: Option<WillKey>) {
        self.change_waiter(Waiter::record_published);
        self.change(|place| {
            place.client = ClientState::Published;
            if place.here.is_none() && !place.is_aside {
                place.here = client.map(|client| self.line.enter(Rank::new(client, self.at)));
            }
        });
    }

    /// Lets the whole tier find the connection. One that is still open also tells the earlier ones
    /// of itself, so that they do not go first when the outage ends.
    pub(super) fn list(&self, returns: &Arc<Returns>, client: WillKey, waiter: Waiter) {
        let is_open = self.client().0 != ClientState::Published;
        let introduction = (is_open && returns.may_list(client))
            .then(|| self.ask(returns, client, LaterConnection::Asks));
        self.change(|place| {
            place.introduction = introduction;
            place.listed = Some(returns.list(client, self.at, waiter));
        });
    }

    /// Lets all other connections pass, also the earlier ones that wait for this one's answer.
    pub(super) fn step_aside(&self) {
        self.change(|place| {
            *place = OrderPlace { client: place.client, is_aside: true, ..OrderPlace::default() };
        });
    }

    /// What the later connections have ordered.
    pub(super) fn own_turn(&self) -> OrderTurn {
        self.change_waiter(|waiter| waiter.turn()).unwrap_or_default()
    }

    pub(super) fn poll_superseded(&self, task: &mut Context<'_>) -> Poll<()> {
        let mut place = self.place.lock();
        let listed = place.as_mut().and_then(|place| place.listed.as_mut());
        listed.map_or(Poll::Pending, |listed| listed.poll_superseded(task))
    }

    /// See [`ClientLine::earlier_connection`].
    pub(super) fn earlier_here(&self, client: WillKey) -> Option<CancellationToken> {
        let own = self.place.lock().as_ref().and_then(|place| Some(place.here.as_ref()?.rank()));
        self.line.earlier_connection(own.unwrap_or_else(|| Rank::new(client, self.at)))
    }

    /// Sends a question to the earlier connections of the client.
    pub(super) fn ask(
        &self,
        returns: &Arc<Returns>,
        client: WillKey,
        question: LaterConnection,
    ) -> PendingRelease {
        self.change(|place| {
            place.asked.get_or_insert_with(|| AskedEarlier {
                returns: Arc::clone(returns),
                client,
                arrived: self.at,
                end: LaterConnection::Ended,
            });
        });
        returns.tell_earlier(client, self.at, question)
    }

    /// Ends the earlier connections of the client that have no broker.
    pub(super) fn supersede_earlier(&self, returns: &Returns, client: WillKey) {
        let asked = self.place.lock().as_mut().and_then(|place| place.asked.take());
        match asked {
            Some(mut asked) => asked.end = LaterConnection::Accepted,
            None => drop(returns.tell_earlier(client, self.at, LaterConnection::Accepted)),
        }
    }

    /// Whether other connections of the client may be waiting for this one.
    pub(super) fn is_awaited(&self) -> bool {
        let place = self.place.lock();
        place
            .as_ref()
            .is_some_and(|it| it.here.is_some() || it.listed.is_some() || it.asked.is_some())
    }

    /// What holds up the later connections, if anything does.
    pub(crate) fn into_place(self) -> Option<Box<OrderPlace>> {
        self.place.into_inner()
    }
}

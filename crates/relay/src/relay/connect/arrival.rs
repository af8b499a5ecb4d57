//! When a client's CONNECT was read, and its place among the connections of its client id. Both
//! outlast a change to the fallback pool.

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Instant;
use tidegate_brokers::pool::{ClientLine, Place, Pool};
use tidegate_runtime::clock::now;
use tidegate_tier::event::ClientKey;
use tidegate_tier::joining::client::ClientState;
use tidegate_tier::joining::order::Rank;
use tokio_util::sync::CancellationToken;

pub(crate) struct ClientArrival {
    pub(super) at: Instant,
    line: Arc<ClientLine>,
    /// Never contended: only the client's own task uses it.
    standing: Mutex<Standing>,
}

enum Standing {
    /// The client has not published and closed.
    Open,
    /// It has, and the later connections of its client id wait for it.
    HoldsUp(Box<Place>),
    /// It has, and nobody waits for it.
    Aside,
}

impl ClientArrival {
    /// `pool` is the one that the listener and its rules have chosen. Equal client ids in other
    /// pools may be those of other tenants.
    pub(crate) fn now(pool: &Pool) -> Self {
        let line = Arc::clone(&pool.line);
        Self { at: now(), line, standing: Mutex::new(Standing::Open) }
    }

    /// What an earlier search has found out about the client.
    pub(super) fn client(&self) -> ClientState {
        match *self.standing.lock() {
            Standing::Open => ClientState::Connected,
            Standing::HoldsUp(_) | Standing::Aside => ClientState::Published,
        }
    }

    /// The client has published and closed. It holds up the connections with the id `key`.
    pub(super) fn record_published(&self, key: Option<ClientKey>) {
        let mut standing = self.standing.lock();
        if !matches!(*standing, Standing::HoldsUp(_)) {
            let place = key.map(|key| self.line.enter(Rank::new(key, self.at)));
            *standing = place.map(Box::new).map_or(Standing::Aside, Standing::HoldsUp);
        }
    }

    /// Lets the later connections pass.
    pub(super) fn step_aside(&self) {
        let mut standing = self.standing.lock();
        if matches!(*standing, Standing::HoldsUp(_)) {
            *standing = Standing::Aside;
        }
    }

    /// What holds up the later connections, if the client does.
    pub(crate) fn into_place(self) -> Option<Box<Place>> {
        match self.standing.into_inner() {
            Standing::HoldsUp(place) => Some(place),
            Standing::Open | Standing::Aside => None,
        }
    }

    /// See [`ClientLine::earlier_connection`].
    pub(super) fn earlier_connection(
        &self,
        pool: &Pool,
        key: impl FnOnce() -> Option<ClientKey>,
    ) -> Option<(CancellationToken, Instant)> {
        if !self.line.is_any() {
            return None;
        }
        let rank = match &*self.standing.lock() {
            Standing::HoldsUp(place) => place.rank(),
            Standing::Open | Standing::Aside => Rank::new(key()?, self.at),
        };
        self.line.earlier_connection(rank, pool.outage().closed_clients_until)
    }
}

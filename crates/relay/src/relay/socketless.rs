//! A connection without sockets, for the simulation. It is in a real registry, and runs the relay's
//! search for a broker and its steps towards the holds.

use super::buffered::BufferCharge;
use super::connect::arrival::ClientArrival;
use super::connect::comeback::ComebackState;
use super::connect::dialer::{Dialer, FoundBroker};
use super::connect::pending_client::route_key;
use super::connect::route::may_fall_back;
use super::connect::search::BrokerSearch;
use super::connect::surroundings::SearchingClient;
use super::connection::Connection;
use super::details::ConnectionOrigin;
use super::forward::layers::TransportLayers;
use super::registry::ConnectionRegistry;
use super::settings::Settings;
use super::worker_clock::WorkerClock;
use crate::goodbye::{Goodbyes, HeldConnection, HeldSocket, HoldTicket};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_brokers::pool::{Pool, Slot};
use tidegate_runtime::clock::now;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::closing::down::HostReading;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::health::served::CredentialsKey;
use tidegate_tier::joining::client::ClientEnd;
use tidegate_tier::joining::join::Verdict;
use tidegate_tier::wills::{ComebackStage, WillKey};
use tidegate_wire::mqtt::{Connect, Framer};

/// How long the relay waits before it tells a client to leave.
pub const WILL_PROPAGATION: Duration = super::forward::goodbye::WILL_PROPAGATION;

/// What the connections of a process share.
pub struct SocketlessListener {
    /// The connections of the process's worker.
    pub registry: Arc<ConnectionRegistry>,
    /// The clock of the worker that has the registry.
    pub clock: WorkerClock,
    /// The listener and the pool.
    pub origin: Arc<ConnectionOrigin>,
    /// What goes on after the planned closes of the process.
    pub goodbyes: Arc<Goodbyes>,
}

/// A pool that can serve the listener's clients.
pub struct SocketlessPool {
    /// The pool.
    pub pool: Arc<Pool>,
    /// The origin of the connections that it serves.
    pub origin: Arc<ConnectionOrigin>,
}

/// Leaves the registry when it is dropped.
pub struct SocketlessConnection {
    listener: Arc<SocketlessListener>,
    connection: Arc<Connection>,
    comeback: ComebackState,
}

impl SocketlessListener {
    fn enter(self: &Arc<Self>, peer: SocketAddr, accepted: Instant) -> SocketlessConnection {
        let connection = self.registry.enter(|waker| {
            Connection::new(waker, Arc::clone(&self.origin), peer, accepted, &self.clock)
        });
        SocketlessConnection {
            listener: Arc::clone(self),
            connection,
            comeback: ComebackState::default(),
        }
    }

    /// Registers a client whose CONNECT has been read.
    pub fn accept(
        self: &Arc<Self>,
        peer: SocketAddr,
        connect: &Connect<'_>,
    ) -> SocketlessConnection {
        let accepted = self.enter(peer, now());
        let mut details = accepted.connection.details();
        details.record_connect(connect);
        details.record_will(connect, &self.goodbyes);
        drop(details);
        accepted
    }

    /// Takes over a connection of another process. `keeper`: it stands for a record of that one.
    pub fn adopt(
        self: &Arc<Self>,
        old: &SocketlessConnection,
        keeper: Option<u32>,
    ) -> SocketlessConnection {
        let adopted = self.enter(old.connection.peer, old.connection.accepted);
        let ConnectionOrigin { listener, pool, rule, instead_of, .. } =
            ConnectionOrigin::clone(&self.origin);
        adopted.connection.set_origin(&Arc::new(ConnectionOrigin {
            listener,
            pool,
            rule,
            instead_of,
            keeper,
        }));
        adopted.connection.restore_details(&old.connection.details());
        adopted
    }

    /// The keys of the connections that have got an order since the last call.
    pub fn take_woken(&self) -> Vec<u32> {
        let mut keys = Vec::new();
        self.registry.reactor().unpark(&mut keys);
        keys
    }
}

impl SocketlessConnection {
    /// The connection's index in the registry.
    pub fn key(&self) -> u32 {
        self.connection.waker.key
    }

    /// The reason for which the connection is to be closed, if that was ordered.
    pub fn order(&self) -> Option<CloseReason> {
        self.connection.clear_scheduled();
        self.connection.order()
    }

    /// Answers the closer's question about the broker's host, if there is one.
    pub fn watch_host(&self, reading: impl FnOnce() -> HostReading) {
        if self.connection.take_host_request() {
            self.connection.host.record(reading());
        }
    }

    /// The key under which the client's connections keep their order.
    pub fn order_key(&self) -> Option<WillKey> {
        self.connection.details().order_key(&self.listener.origin)
    }

    /// See [`ConnectionOrigin::keeper`].
    pub fn keeper(&self) -> Option<u32> {
        self.connection.origin().keeper
    }

    /// Whether an upgrade may move the connection.
    pub fn may_move(&self) -> bool {
        self.connection.request_migration();
        self.connection.should_migrate()
    }

    /// Searches for a broker, with the default settings of a listener. `pools` are the listener's
    /// pool and its fallbacks, in order. `None`: no broker has accepted the client, or on a `tcp`
    /// listener, has got its bytes.
    pub async fn search<D: Dialer>(
        &self,
        connect: &Connect<'_>,
        pools: &[SocketlessPool],
        dialer: &D,
        is_mqtt: bool,
        client_end: impl Future<Output = ClientEnd> + Clone,
    ) -> Option<(Slot, D::Link)> {
        let arrival = ClientArrival::now(&pools[0].pool);
        for (index, SocketlessPool { pool, origin }) in pools.iter().enumerate() {
            if !pool.fallback().accepts_client() && pool.fallback().takes_over() {
                continue;
            }
            let settings = pool.settings();
            let route_key = route_key(settings.affinity, connect);
            let searcher = SearchingClient {
                dialer,
                connection: &self.connection,
                origin,
                goodbyes: &self.listener.goodbyes,
                comeback: &self.comeback,
                arrival: &arrival,
                pool,
                settings: &settings,
                has_fallback: index + 1 < pools.len(),
                join_timeout: Settings::default().join_timeout,
                peer: self.connection.peer,
                credentials: CredentialsKey::of(connect.username, connect.password),
                route_key: route_key.as_deref(),
                is_mqtt,
                has_own_request: false,
                started: tokio::time::Instant::now(),
            };
            match BrokerSearch::new(&searcher).run(client_end.clone()).await {
                Ok(FoundBroker { slot, link, answer, .. }) => {
                    self.connection.set_origin(origin);
                    return (answer.verdict == Verdict::Accepted).then_some((slot, link));
                }
                Err(refusal)
                    if may_fall_back(refusal.end.reason) && pool.fallback().takes_over() => {}
                Err(_) => break,
            }
        }
        None
    }

    /// `broker` has accepted the client, or none has.
    pub fn conclude(&mut self, broker: Option<EndpointId>, has_subscribed: bool) {
        let mut details = self.connection.details();
        details.endpoint = broker;
        if has_subscribed {
            details.set_subscribed();
        }
        drop(details);
        let SocketlessListener { goodbyes, origin, .. } = &*self.listener;
        let stage = broker.map(|_| ComebackStage::Accepted);
        std::mem::take(&mut self.comeback).report(
            stage,
            &goodbyes.returns,
            origin,
            &self.connection,
        );
    }

    /// Begins a planned close. `None`: its will is not held.
    pub fn expect_return(&self, reason: CloseReason) -> Option<HoldTicket> {
        self.connection.expect_return(&self.listener.goodbyes, reason, true)
    }

    /// The client has gone.
    pub fn hold(self, ticket: HoldTicket, socket: impl HeldSocket, slot: Slot) {
        let details = self.connection.details();
        let held = HeldConnection {
            socket,
            transport: Box::new(TransportLayers::default()),
            keep_alive: Duration::from_secs(details.keep_alive_s.into()),
            position: Framer::begin(),
            lost: details.lost_in_hold(),
            slot: Some(slot),
            permit: None,
        };
        drop(details);
        self.connection.hold(ticket, held);
    }
}

impl Drop for SocketlessConnection {
    fn drop(&mut self) {
        self.listener.registry.leave(self.key(), &mut BufferCharge::default(), None);
    }
}

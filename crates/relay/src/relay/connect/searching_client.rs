//! A client that looks for a broker of one pool, and what happens if it closes meanwhile.

use super::arrival::ClientArrival;
use super::comeback::ComebackState;
use super::dialer::{ClientEnd, Dialer};
use crate::goodbye::Goodbyes;
use crate::relay::connection::Connection;
use crate::relay::details::ConnectionOrigin;
use parking_lot::Mutex;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tidegate_brokers::pool::{Pool, Settings as PoolSettings};
use tidegate_tier::event::ClientKey;
use tidegate_tier::health::served::CredentialsKey;
use tidegate_tier::joining::client::{ClientState, SearchStage, SentAhead};
use tidegate_tier::joining::logins::FAILED_AFTER;
use tidegate_tier::joining::order::may_be_overtaken;
use tokio::time::Instant;

pub(crate) struct SearchingClient<'a, D> {
    pub(crate) dialer: &'a D,
    pub(crate) connection: &'a Connection,
    pub(crate) origin: &'a Arc<ConnectionOrigin>,
    pub(crate) goodbyes: &'a Goodbyes,
    pub(crate) comeback: &'a ComebackState,
    pub(crate) arrival: &'a ClientArrival,
    pub(crate) pool: &'a Arc<Pool>,
    pub(crate) settings: &'a PoolSettings,
    pub(crate) has_fallback: bool,
    pub(crate) join_timeout: Duration,
    pub(crate) peer: SocketAddr,
    pub(crate) credentials: Option<CredentialsKey>,
    /// What affinity hashes.
    pub(crate) route_key: Option<&'a [u8]>,
    /// `false` on a `tcp` listener.
    pub(crate) is_mqtt: bool,
    /// When the search in this pool began.
    pub(crate) started: Instant,
    /// Never contended: the search and the reader of the client run in one task.
    pub(crate) state: Mutex<SearchState>,
}

/// The search sets `stage`, and [`SearchingClient::client_gone`] sets the rest.
#[derive(Clone, Copy, Default)]
pub(crate) struct SearchState {
    pub(super) stage: SearchStage,
    pub(super) client: ClientState,
    /// The client's close has counted as a failed login, so the broker's answer does not count.
    pub(super) is_login_counted: bool,
}

impl SearchState {
    pub(crate) fn after(arrival: &ClientArrival) -> Self {
        Self { client: arrival.client(), ..Self::default() }
    }
}

impl<D: Dialer> SearchingClient<'_, D> {
    pub(super) fn client(&self) -> ClientState {
        self.state.lock().client
    }

    pub(super) fn is_connected(&self) -> bool {
        self.client() == ClientState::Connected
    }

    /// Whether the client's packets go with its CONNECT. Not in a pool with a fallback, which takes
    /// a client away from a broker that may still process them.
    pub(super) fn sends_packets_ahead(&self, now: Instant) -> bool {
        may_be_overtaken(now - self.arrival.at)
            && self.client() == ClientState::Published
            && !self.has_fallback
    }

    /// Moves on to `stage`, and returns the state before that.
    pub(super) fn enter(&self, stage: SearchStage) -> SearchState {
        let mut current = self.state.lock();
        SearchState { stage: std::mem::replace(&mut current.stage, stage), ..*current }
    }

    /// Follows the client from its close, which is `end`. Returns when it waits no longer.
    pub(super) async fn client_gone(&self, end: impl Future<Output = ClientEnd>) {
        let end = end.await;
        let closed_at = Instant::now();
        let client = self.record_close(end, closed_at);
        if matches!(client, ClientState::GivenUp(_)) {
            // The search has been polled before this future, and has to see the new state.
            let wake = poll_fn(|task| {
                task.waker().wake_by_ref();
                Poll::Ready(())
            });
            wake.await;
        }
        loop {
            // Time in a queue of ours does not count.
            let from = self.connect_sent_at().map_or_else(Instant::now, |at| at.max(closed_at));
            let until = from + client.patience();
            if until <= Instant::now() {
                return;
            }
            self.dialer.sleep_until(until).await;
        }
    }

    fn record_close(&self, end: ClientEnd, now: Instant) -> ClientState {
        let waited = self.connect_sent_at().map_or(Duration::ZERO, |sent_at| now - sent_at);
        self.pool.record_failed_login(waited);
        let mut state = self.state.lock();
        state.is_login_counted = waited > FAILED_AFTER;
        state.client = match end {
            ClientEnd::Reset => ClientState::Gone,
            _ if state.client == ClientState::Published => ClientState::Published,
            ClientEnd::Closed(early) => {
                ClientState::closed(early, now - self.arrival.at, state.stage)
            }
        };
        if state.client == ClientState::Published {
            self.arrival.record_published(self.client_key().filter(|_| waited < FAILED_AFTER));
        }
        state.client
    }

    fn connect_sent_at(&self) -> Option<Instant> {
        match self.state.lock().stage {
            SearchStage::AwaitingConnack(sent_at) => Some(sent_at.into()),
            _ => None,
        }
    }

    /// Returns when the client has given up, and what it has sent before. Needs no waker,
    /// because [`Self::client_gone`] wakes the task.
    pub(super) fn given_up(&self) -> impl Future<Output = SentAhead> {
        poll_fn(|_| match self.client() {
            ClientState::GivenUp(sent) => Poll::Ready(sent),
            _ => Poll::Pending,
        })
    }

    pub(super) fn release_will(&self) -> impl Future<Output = Duration> {
        let sleep_until = |at| self.dialer.sleep_until(at);
        self.comeback.release(&self.goodbyes.returns, self.origin, self.connection, sleep_until)
    }

    pub(super) fn sleep(&self, span: Duration) -> impl Future<Output = ()> {
        self.dialer.sleep_until(Instant::now() + span)
    }

    /// Waits for `event`: until `end`, or only until `end_if_closed` if the client has closed by
    /// then. Returns whether it has come.
    pub(super) async fn wait_for(
        &self,
        event: impl Future<Output = ()>,
        end: Instant,
        end_if_closed: Instant,
    ) -> bool {
        let timeout = async {
            self.dialer.sleep_until(end.min(end_if_closed)).await;
            if self.is_connected() {
                self.dialer.sleep_until(end).await;
            }
        };
        tokio::select! {
            biased;
            () = event => true,
            () = timeout => false,
        }
    }

    pub(super) fn client_key(&self) -> Option<ClientKey> {
        self.connection.details().client_id.as_deref().and_then(ClientKey::of)
    }
}

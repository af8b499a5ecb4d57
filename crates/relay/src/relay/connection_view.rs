//! A connection as operators see it: open, or one of the last that ended.

use super::connection::{Connection, RevocationState};
use super::details::{ConnectionOrigin, Details, TlsVersion};
use super::identity::ShownCertificate;
use super::worker_clock::WorkerClock;
use crate::goodbye::Holds;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_brokers::pool::{PickContext, PickReason};
use tidegate_runtime::client_class::ClientClass;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::joining::report::FailedAttempt;
use tidegate_tier::orders::name_bans::{BannedField, NameBanSet};
use tidegate_tier::rules::ClientFacts;
use tidegate_tier::wills::{ClientKeys, WillKey};

/// How a connection ended.
#[derive(Clone, Debug)]
pub struct CloseRecord {
    /// The reason.
    pub reason: CloseReason,
    /// The error behind the close reason.
    pub cause: Option<Box<str>>,
    /// The time.
    pub at: Instant,
}

/// A connection that is to be closed later.
#[derive(Debug)]
pub struct ChosenConnection {
    pub(super) connection: Arc<Connection>,
}

impl ChosenConnection {
    /// The connection's index in its worker's registry.
    pub fn key(&self) -> u32 {
        self.connection.waker.key
    }

    /// The connection's listener and its pool.
    pub fn origin(&self) -> &ConnectionOrigin {
        self.connection.origin()
    }

    /// Whether the connection's client has made a TLS handshake with this instance.
    pub fn has_tls(&self) -> bool {
        self.connection.details().tls.is_some()
    }

    /// Has the connection's worker check the client's certificate against the current revocation
    /// lists.
    pub fn ask_revocation(&self) {
        self.connection.request_recheck();
    }

    /// The result of [`Self::ask_revocation`].
    pub fn revocation(&self) -> RevocationState {
        self.connection.revocation()
    }

    /// The key of the connection's pool and broker.
    pub fn broker_key(&self) -> Option<WillKey> {
        self.connection.details().broker_key(self.origin())
    }

    /// The broker of a connection that is forwarded unread. `None`: its CONNECT was read.
    pub fn unread_endpoint(&self) -> Option<EndpointId> {
        let details = self.connection.details();
        details.endpoint.filter(|_| details.level.is_none())
    }

    /// The key of the connection's client id, by which the client's return is recognised, and when
    /// the connection began.
    pub fn client_key(&self) -> Option<(WillKey, Instant)> {
        let id = self.connection.details().keys(self.connection.origin()).id?;
        Some((id, self.connection.accepted))
    }
}

/// A connection while it is being inspected. Its worker waits if it changes state meanwhile, so
/// copy only what you need.
#[derive(Debug)]
pub struct ConnectionView<'a> {
    pub(super) connection: &'a Arc<Connection>,
    details: &'a Details,
    ending: Option<&'a CloseRecord>,
    now: Instant,
    tick: u32,
}

/// The clocks, read once for several views.
#[derive(Clone, Copy)]
pub(super) struct ViewTime {
    now: Instant,
    tick: u32,
}

impl ViewTime {
    pub(super) fn read(clock: &WorkerClock) -> Self {
        let now = tidegate_runtime::clock::now();
        Self { now, tick: clock.at(now) }
    }

    /// Shows a connection to `visitor`, under the lock of its details.
    pub(super) fn view<R>(
        self,
        connection: &Arc<Connection>,
        ending: Option<&CloseRecord>,
        visitor: impl FnOnce(&ConnectionView<'_>) -> R,
    ) -> R {
        let Self { now, tick } = self;
        visitor(&ConnectionView { connection, details: &connection.details(), ending, now, tick })
    }
}

impl ConnectionView<'_> {
    /// Remembers the connection for [`super::ConnectionRegistry::close_chosen`].
    pub fn choose(&self) -> ChosenConnection {
        ChosenConnection { connection: Arc::clone(self.connection) }
    }

    /// Has the connection's worker find out whether the broker's host has been silent for `grace`.
    /// Repeat it for a newer result.
    pub fn ask_host(&self, grace: Duration) {
        self.connection.request_host_watch(Some(grace));
    }

    /// Ends what [`Self::ask_host`] has begun.
    pub fn stop_asking_host(&self) {
        self.connection.request_host_watch(None);
    }

    /// Whether [`Self::ask_host`] is in force.
    pub fn is_host_asked(&self) -> bool {
        self.connection.host.is_asked()
    }

    /// The last result of [`Self::ask_host`].
    pub fn is_host_silent(&self) -> bool {
        self.connection.host.is_silent()
    }

    /// Whether [`ChosenConnection::ask_revocation`] has found the client's certificate revoked.
    pub fn is_revoked(&self) -> bool {
        self.connection.revocation() == RevocationState::Revoked
    }

    /// Whether the connection has an order to close.
    pub fn is_closing(&self) -> bool {
        self.connection.has_close_order()
    }

    /// When the connection was accepted.
    pub fn accepted(&self) -> Instant {
        self.connection.accepted
    }

    /// The client's address.
    pub fn client(&self) -> SocketAddr {
        self.details.client(self.connection.peer)
    }

    /// The client id, truncated if long; `None` before the CONNECT.
    pub fn client_id(&self) -> Option<&str> {
        self.details.client_id.as_deref()
    }

    /// The facts that the rules of a listener match on, such as its user name.
    pub fn facts(&self) -> ClientFacts<'_> {
        self.details.facts(self.connection.peer)
    }

    /// The first name of the client that is banned.
    pub fn banned_name(&self, banned: &NameBanSet) -> Option<(BannedField, &str)> {
        self.details.banned_name(banned)
    }

    /// The beginning of a name that was too long to keep. `None`: the name is whole.
    pub fn cut_name(&self, field: BannedField) -> Option<&str> {
        self.details.name(field).filter(|_| field.is_cut(self.details.identity.doubts()))
    }

    /// The names of the client's certificate, also if it was refused.
    pub fn certificate(&self) -> ShownCertificate<'_> {
        self.details.identity.certificate()
    }

    /// A number that is equal for the connections of one client that have ended for this reason.
    pub fn repetition_key(&self, reason: CloseReason) -> u64 {
        self.details.end_keys(self.connection.peer, reason).repetition
    }

    /// The connection's index in its worker's registry.
    pub fn key(&self) -> usize {
        self.connection.waker.key as usize
    }

    /// The connection's listener and pool.
    pub fn origin(&self) -> &ConnectionOrigin {
        self.connection.origin()
    }

    /// MQTT protocol level: 3, 4 or 5, with a bridge bit.
    pub const fn level(&self) -> Option<u8> {
        self.details.level
    }

    /// What a disconnect means for the client. `None` before the CONNECT, and for other protocols.
    pub fn class(&self) -> Option<ClientClass> {
        self.details.class()
    }

    /// For how much longer the client's will is held after a planned close.
    pub fn will_held_for(&self, holds: &Holds) -> Option<Duration> {
        holds.held_for(self.details.will.as_ref()?.login?)
    }

    /// The keys of the holds that the connection may end.
    pub fn comeback_keys(&self) -> ClientKeys {
        self.details.comeback_keys(self.origin())
    }

    /// "TLSv1.3"; `None` without TLS.
    pub fn tls(&self) -> Option<&'static str> {
        self.details.tls.map(TlsVersion::name)
    }

    /// The broker that serves or refused the client.
    pub const fn endpoint(&self) -> Option<EndpointId> {
        self.details.endpoint
    }

    /// The pool and the broker that serves it, or has left it waiting for an answer.
    pub fn place(&self) -> Option<(&str, EndpointId)> {
        match &self.details.awaited {
            Some(awaited) => Some((&awaited.origin.pool, awaited.endpoint)),
            None => Some((&self.origin().pool, self.endpoint()?)),
        }
    }

    /// Whether this is an MQTT client that a broker has accepted.
    pub const fn is_accepted(&self) -> bool {
        self.details.is_accepted()
    }

    /// Whether this is an MQTT client that a broker has accepted and that has stayed connected.
    /// Others may not be legitimate.
    pub fn is_settled(&self) -> bool {
        /// Brokers also accept some connections of a flood, but those are soon replaced by new
        /// ones.
        const AGE_MIN: Duration = Duration::from_secs(3);
        self.is_accepted()
            && self.now.saturating_duration_since(self.connection.accepted) >= AGE_MIN
    }

    /// Why that broker was chosen, and the load at that time.
    pub const fn pick_reason(&self) -> Option<(PickReason, PickContext)> {
        match self.details.why {
            Some(why) => Some((why, self.details.scene)),
            None => None,
        }
    }

    /// Brokers that failed the client before.
    pub fn tried(&self) -> &[FailedAttempt] {
        self.details.tried.as_deref().map_or(&[], Vec::as_slice)
    }

    /// The code of the CONNACK that refused the client.
    pub const fn connack(&self) -> Option<u8> {
        self.details.connack
    }

    /// Milliseconds from the CONNECT to the CONNACK.
    pub const fn join_ms(&self) -> u32 {
        self.details.join_ms
    }

    /// The client's keep-alive; 0 means that it sends no pings.
    pub const fn keep_alive_s(&self) -> u16 {
        self.details.keep_alive_s
    }

    /// Application bytes from the client and to it.
    pub fn bytes(&self) -> (u64, u64) {
        let Connection { from_client, to_client, .. } = &**self.connection;
        (from_client.get(), to_client.get())
    }

    /// From accept until now, or until its end.
    pub fn age(&self) -> Duration {
        let until = self.ending.map_or(self.now, |ending| ending.at);
        until.saturating_duration_since(self.connection.accepted)
    }

    /// Time since bytes were last forwarded, with a resolution of 250 ms.
    pub fn idle_time(&self) -> Duration {
        let ticks = self.tick.saturating_sub(self.connection.active_at());
        WorkerClock::TICK * ticks
    }

    /// Time since the client's last byte, with the same resolution.
    pub fn quiet_time(&self) -> Duration {
        self.connection.quiet_time(self.tick)
    }

    /// How the connection ended; `None` while it is open.
    pub const fn ending(&self) -> Option<&CloseRecord> {
        self.ending
    }
}

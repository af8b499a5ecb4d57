//! Answers the questions of a client's [`Join`](tidegate_tier::joining::join::Join), and passes its
//! news on.

use super::arrival::ClientArrival;
use super::comeback::{ComebackState, report_unserved};
use super::dialer::{BrokerLink, Dialer};
use crate::goodbye::Goodbyes;
use crate::goodbye::waiting_room::Seat;
use crate::relay::connection::Connection;
use crate::relay::details::{AwaitedBroker, ConnectionOrigin, Details};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_brokers::pool::fallback::BrokerRequest;
use tidegate_brokers::pool::{
    PickRequest, Pool, ReportedClient, Settings as PoolSettings, Slot, Suspects, Transport,
};
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::ClientKey;
use tidegate_tier::health::served::CredentialsKey;
use tidegate_tier::joining::failover::Destination;
use tidegate_tier::joining::join::{JoinNotice, JoinSettings, ProbeState, Surroundings};
use tidegate_tier::joining::order::{OrderTurn, Waiter};
use tidegate_tier::joining::outage::OutageWait;
use tidegate_tier::joining::report::Progress;
use tidegate_tier::joining::stops::TurnTicket;

/// A client that looks for a broker of one pool.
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
    /// See [`JoinSettings::has_own_request`].
    pub(crate) has_own_request: bool,
    /// When the search in this pool began.
    pub(crate) started: tokio::time::Instant,
}

impl<D: Dialer> SearchingClient<'_, D> {
    pub(super) fn join_settings(&self) -> JoinSettings {
        JoinSettings {
            join_timeout: self.join_timeout,
            connack_timeout: self.settings.connack_timeout,
            answer_time: self.settings.answer_time(),
            attempts_max: self.settings.attempts_max,
            has_websocket: matches!(self.settings.transport, Transport::Ws(_)),
            has_own_request: self.has_own_request,
            has_fallback: self.has_fallback,
            is_fallback: self.origin.instead_of.is_some(),
            is_mqtt: self.is_mqtt,
            has_password: self.credentials.is_some(),
        }
    }

    pub(super) const fn pick_request<'r>(
        &'r self,
        excluded: &'r [EndpointId],
        allows_last_resort: bool,
    ) -> PickRequest<'r> {
        let (source, route_key) = (self.peer.ip(), self.route_key);
        PickRequest { excluded, source, route_key, allows_last_resort }
    }

    pub(super) fn sleep(&self, span: Duration) -> impl Future<Output = ()> {
        self.dialer.sleep_until(tokio::time::Instant::now() + span)
    }

    pub(super) fn client_key(&self) -> Option<ClientKey> {
        self.connection.details().client_id.as_deref().and_then(ClientKey::of)
    }

    pub(super) fn reported<'d>(&self, details: &'d Details) -> ReportedClient<'d> {
        let (address, credentials) = (details.client(self.connection.peer).ip(), self.credentials);
        ReportedClient { address, id: details.client_id.as_deref(), credentials }
    }

    pub(super) fn report_unserved(&self) {
        report_unserved(&self.goodbyes.returns, self.origin, self.connection);
    }
}

/// What one search holds of its pool.
pub(super) struct PoolAccess<'a, D: Dialer> {
    searcher: &'a SearchingClient<'a, D>,
    /// Only in a pool with a fallback.
    pub(super) request: Option<BrokerRequest<'a>>,
    pub(super) slot: Option<(Slot, EndpointId)>,
    pub(super) suspects: Suspects,
    /// Connections with an unanswered CONNECT. They stay open to show when their brokers close.
    pub(super) abandoned: Vec<(EndpointId, D::Link)>,
    /// Set once the client has waited in an outage.
    seat: Option<Seat>,
}

impl<'a, D: Dialer> PoolAccess<'a, D> {
    pub(super) fn new(searcher: &'a SearchingClient<'a, D>) -> Self {
        let begin = || searcher.pool.fallback().begin_request(searcher.peer, searcher.client_key());
        Self {
            searcher,
            request: searcher.has_fallback.then(begin),
            slot: None,
            suspects: Suspects::default(),
            abandoned: Vec::new(),
            seat: None,
        }
    }

    fn slot(&self) -> Option<&Slot> {
        self.slot.as_ref().map(|(slot, _)| slot)
    }

    fn record_progress(&mut self, progress: Progress) {
        let Some((slot, endpoint)) = &mut self.slot else { return };
        let mut details = self.searcher.connection.details();
        slot.record_progress(progress, self.searcher.reported(&details));
        match progress {
            Progress::Unanswered(_) | Progress::Challenged(_) => {
                let origin = Arc::clone(self.searcher.origin);
                details.awaited = Some(Box::new(AwaitedBroker { endpoint: *endpoint, origin }));
            }
            Progress::Reached(_) => details.awaited = None,
            _ => {}
        }
    }
}

impl<D: Dialer> Surroundings for PoolAccess<'_, D> {
    fn notify(&mut self, notice: JoinNotice) {
        let searcher = self.searcher;
        match notice {
            JoinNotice::Attempt(progress) => self.record_progress(progress),
            JoinNotice::Fallback(report) => self.request.iter().for_each(|own| own.report(report)),
            JoinNotice::NobodyToBlame => self.suspects = Suspects::default(),
            JoinNotice::Unserved => searcher.report_unserved(),
            JoinNotice::Published => searcher.arrival.record_published(searcher.order_key()),
            JoinNotice::Listed { is_at_broker } => searcher.list(is_at_broker),
            JoinNotice::LeftBroker => {
                searcher.arrival.change_waiter(Waiter::leave_broker);
            }
            JoinNotice::Accepted => searcher.supersede_earlier(),
            JoinNotice::StepsAside => searcher.arrival.step_aside(),
        }
    }

    fn outage(&self) -> OutageWait {
        self.searcher.pool.outage()
    }

    fn has_admission(&self) -> bool {
        self.searcher.pool.intake_counts().is_some()
    }

    fn has_open_broker(&self) -> bool {
        self.searcher.pool.has_open_endpoint()
    }

    fn expects_returns(&self) -> bool {
        self.searcher.goodbyes.returns.is_any()
    }

    fn take_room_to_wait(&mut self) -> bool {
        if self.seat.is_none() {
            self.seat = self.searcher.goodbyes.waiting_room.take_seat();
        }
        self.seat.is_some()
    }

    fn is_releasing(&self) -> bool {
        self.searcher.pool.is_releasing()
    }

    fn needs_look(&self) -> bool {
        self.searcher.needs_look()
    }

    fn is_awaited(&self) -> bool {
        self.searcher.arrival.is_awaited()
    }

    fn begin_login(&mut self) -> OrderTurn {
        self.searcher.arrival.change_waiter(Waiter::begin_login).unwrap_or_default()
    }

    fn is_turn_of_stopped(&mut self, ticket: &mut Option<TurnTicket>, now: Instant) -> bool {
        self.searcher.pool.is_turn_of_stopped(ticket, now)
    }

    fn may_be_stopping(&self, at: Instant) -> bool {
        self.searcher.pool.may_be_stopping(at)
    }

    fn unfit_for_retry(&mut self, excluded: &[EndpointId]) -> Vec<EndpointId> {
        self.searcher.pool.unfit_for_retry(excluded)
    }

    fn brokers_with_connect(&mut self) -> Vec<EndpointId> {
        self.abandoned.retain(|(_, link)| !link.has_closed());
        self.abandoned.iter().map(|(endpoint, _)| *endpoint).collect()
    }

    fn probe_state(&self, endpoint: EndpointId, now: Instant) -> ProbeState {
        self.searcher.pool.probe_state(endpoint, now)
    }

    fn has_answered_since(&self, endpoint: EndpointId, since: Instant) -> bool {
        self.searcher.pool.has_answered_since(endpoint, since)
    }

    fn has_alternative(&self, excluded: &[EndpointId], stalled_after: Duration) -> bool {
        self.slot().is_some_and(|slot| slot.has_alternative(excluded, stalled_after))
    }

    fn destination(&self, excluded: &[EndpointId]) -> Destination {
        let request = self.searcher.pick_request(excluded, false);
        self.slot().map_or(Destination::SamePriority, |slot| slot.destination(&request))
    }

    fn unreachable_since(&self) -> Option<Instant> {
        self.slot()?.unreachable_since()
    }

    fn restart_time(&self) -> Duration {
        self.searcher.pool.restart_time()
    }

    fn allows_retry(&self) -> bool {
        self.searcher.pool.allows_retry()
    }

    fn judge_close(&mut self) -> bool {
        let details = self.searcher.connection.details();
        let facts = details.facts(self.searcher.peer);
        let login = facts.username.or(facts.client_id).unwrap_or_default();
        self.searcher.pool.judge_close(facts.address.ip(), login)
    }

    fn expects_fallback(&self) -> bool {
        self.request.is_some_and(|request| request.expects_fallback(self.searcher.pool))
    }

    fn has_fallen_back(&self) -> bool {
        self.searcher.pool.fallback().takes_over()
    }
}

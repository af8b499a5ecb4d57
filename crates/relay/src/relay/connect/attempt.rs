//! One attempt at one broker: how long the client waits, and what the broker gets if it stops.
//!
//! A missing CONNACK does not show whether the broker hangs or the login is slow. So the CONNECT
//! stays where it is, as behind a plain proxy, unless an operator has set `connack_timeout`.

use super::comeback::report_unserved;
use super::dialer::{AttemptFailure, BrokerAnswer, BrokerLink, Dialer};
use super::searching_client::SearchingClient;
use crate::relay::details::AwaitedBroker;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tidegate_brokers::pool::{Slot, Transport};
use tidegate_tier::balance::{SILENT_AFTER, WAIT_MAX};
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::{ClientKey, ConnectFailure};
use tidegate_tier::joining::attempts::Attempts;
use tidegate_tier::joining::client::{ClientState, LoginEnd, SearchStage, SentAhead};
use tidegate_tier::joining::failover::AttemptEnd;
use tidegate_tier::joining::logins::FAILED_AFTER;
use tokio::time::Instant;

/// The pool and the jobs learn of a waiting client only after this time, which most never reach.
const SHOWN_AFTER: Duration = Duration::from_millis(250);

/// What is left of a client's search.
pub(super) struct SearchLimits<L> {
    pub(super) attempts: Attempts,
    /// The end of `join_timeout`. It moves by the time that the client spends in a queue of ours.
    pub(super) deadline: Instant,
    /// Connections with an unanswered CONNECT. They stay open to show when their brokers close.
    pub(super) abandoned: Vec<(EndpointId, L)>,
}

impl<L: BrokerLink> SearchLimits<L> {
    pub(super) fn next_round(&mut self) {
        self.abandoned.retain(|(_, link)| !link.has_closed());
        self.attempts.next_round(self.abandoned.iter().map(|(endpoint, _)| *endpoint));
    }
}

/// A broker has accepted the client, or denied its login.
pub(super) struct Answered<L> {
    pub(super) link: L,
    pub(super) answer: BrokerAnswer,
    pub(super) at: Instant,
    /// The time of the attempt, without that for the release of a held will and the API's check.
    pub(super) latency: Duration,
}

type Outcome<L> = Result<Answered<L>, (AttemptEnd, AttemptFailure)>;

/// A client at one broker.
pub(super) struct Attempt<'a, D> {
    pub(super) searcher: &'a SearchingClient<'a, D>,
    pub(super) slot: &'a Slot,
    pub(super) endpoint: EndpointId,
    pub(super) started: Instant,
    /// This is the client's first attempt, and not at a fallback pool.
    pub(super) is_first: bool,
}

impl<D: Dialer> Attempt<'_, D> {
    pub(super) async fn run(&self, limits: &mut SearchLimits<D::Link>) -> Outcome<D::Link> {
        let SearchingClient { pool, settings, .. } = self.searcher;
        let unread = |kind: ConnectFailure| (AttemptEnd::before_connect(kind), kind.into());
        let opened = self.open(limits).await;
        let may_be_stopping = self.record_opening(opened.as_ref().err());
        let mut link = opened.map_err(unread)?;
        let mut waited = Duration::ZERO;
        if limits.attempts.has_met_closed_port() || may_be_stopping {
            // Boxed because hardly any client waits there.
            waited = Box::pin(self.check_api(&mut limits.attempts)).await.map_err(unread)?;
        }
        waited += self.searcher.release_will().await;
        let sent_at = Instant::now();
        if self.searcher.sends_packets_ahead(sent_at) {
            self.searcher.dialer.attach_packets(&mut link);
        }
        let answer = self.exchange(&mut link, sent_at, limits).await;
        let state = self.searcher.enter(SearchStage::Connecting);
        let Some(answer) = answer else {
            limits.abandoned.push((self.endpoint, link));
            let kind = timed_out(ConnectFailure::ConnackTimeout, settings.answer_time(), sent_at);
            return Err((AttemptEnd::NoConnack, kind.into()));
        };
        let answered_at = Instant::now();
        let has_given_up = matches!(state.client, ClientState::GivenUp(_));
        match &answer {
            Err(failure) if has_given_up && failure.reply.is_empty() => {
                pool.record_late_answer(self.endpoint);
                return Err((AttemptEnd::ClientLeft, failure.kind.into()));
            }
            _ if state.is_login_counted => {}
            Ok(answer) if answer.is_accepted() => pool.record_login(answered_at.into_std()),
            Err(failure) if !failure.kind.is_refusal() => {}
            Ok(_) | Err(_) => pool.record_failed_login(answered_at - sent_at),
        }
        let answer = answer.map_err(|failure| {
            let after = answered_at - sent_at;
            (AttemptEnd::after_connect(failure.kind, failure.is_orderly_close, after), failure)
        })?;
        let latency = (answered_at - self.started).saturating_sub(waited);
        Ok(Answered { link, answer, at: answered_at, latency })
    }

    /// Opens the connection to the broker, with its handshakes: all that comes before the CONNECT.
    async fn open(&self, limits: &mut SearchLimits<D::Link>) -> Result<D::Link, ConnectFailure> {
        let dialer = self.searcher.dialer;
        let mut link = dialer.reach(self.endpoint, &mut limits.deadline).await?;
        if matches!(self.searcher.settings.transport, Transport::Ws(_)) {
            // Boxed because connections to brokers without WebSocket would be as large.
            let upgraded = Box::pin(self.upgrade(&mut link, limits)).await;
            self.searcher.enter(SearchStage::Connecting);
            upgraded?;
        }
        Ok(link)
    }

    /// Returns whether the pool's brokers may be stopping.
    fn record_opening(&self, failure: Option<&ConnectFailure>) -> bool {
        let started = self.started.into_std();
        let mut stops = self.searcher.pool.stops.lock();
        match failure {
            None => stops.record_reached(self.endpoint, started),
            Some(ConnectFailure::TcpRefused) => stops.record_refused(self.endpoint, started),
            Some(_) => {}
        }
        stops.are_recent(started)
    }

    /// A broker whose API has closed stops or starts, and counts as one that refuses connections.
    /// Returns the time of the check.
    async fn check_api(&self, attempts: &mut Attempts) -> Result<Duration, ConnectFailure> {
        let began = Instant::now();
        let sleep = |span| self.searcher.sleep(span);
        if self.searcher.pool.has_api_closed(self.endpoint, sleep).await {
            attempts.record_closed_api();
            return Err(ConnectFailure::TcpRefused);
        }
        Ok(began.elapsed())
    }

    async fn upgrade(
        &self,
        link: &mut D::Link,
        limits: &mut SearchLimits<D::Link>,
    ) -> Result<(), ConnectFailure> {
        let mut open = OpenRequest::new(self, link, SearchStage::AwaitingUpgrade, Instant::now());
        tokio::select! {
            biased;
            upgraded = self.searcher.dialer.upgrade(open.link, self.endpoint) => {
                open.state = RequestState::Answered;
                upgraded
            }
            () = self.wait(open.stage, open.sent_at, limits) => Err(ConnectFailure::ConnackTimeout),
        }
    }

    /// Sends the CONNECT and reads the answer. `None`: the wait for it is over.
    async fn exchange(
        &self,
        link: &mut D::Link,
        sent_at: Instant,
        limits: &mut SearchLimits<D::Link>,
    ) -> Option<Result<BrokerAnswer, AttemptFailure>> {
        let stage = SearchStage::AwaitingConnack(sent_at.into_std());
        let mut open = OpenRequest::new(self, link, stage, sent_at);
        let mut wait = pin!(self.wait(stage, sent_at, limits));
        loop {
            tokio::select! {
                biased;
                answer = self.searcher.dialer.exchange(open.link) => {
                    let is_accepted = answer.as_ref().is_ok_and(BrokerAnswer::is_accepted);
                    if !is_accepted && open.state == RequestState::Sent {
                        self.record_failed_login();
                    }
                    open.state = RequestState::Answered;
                    return Some(answer);
                }
                sent = self.searcher.given_up(), if open.state == RequestState::Sent => {
                    if sent == SentAhead::Requests {
                        self.searcher.dialer.send_requests(open.link);
                    }
                    open.close_sending(LoginEnd::of_given_up(sent, self.is_first));
                }
                () = &mut wait => return None,
            }
        }
    }

    /// Returns when the client stops waiting for the answer to a request from `sent_at`.
    async fn wait(&self, stage: SearchStage, sent_at: Instant, limits: &mut SearchLimits<D::Link>) {
        let SearchingClient { dialer, pool, settings, goodbyes, origin, connection, .. } =
            self.searcher;
        let mut answer_by = match settings.connack_timeout {
            Some(timeout) => limits.deadline.min(sent_at + timeout),
            None => sent_at + WAIT_MAX,
        };
        dialer.sleep_until(answer_by.min(sent_at + SHOWN_AFTER)).await;
        self.slot.record_unanswered(sent_at);
        let awaited = AwaitedBroker { endpoint: self.endpoint, origin: Arc::clone(origin) };
        connection.details().awaited = Some(Box::new(awaited));
        dialer.sleep_until(answer_by.min(sent_at + FAILED_AFTER)).await;
        report_unserved(&goodbyes.returns, origin, connection);
        self.searcher.arrival.step_aside();
        let Some(timeout) = settings.connack_timeout else {
            dialer.sleep_until(sent_at + SILENT_AFTER).await;
            if !pool.has_answered_since(self.endpoint, sent_at) {
                // The request for a WebSocket can be repeated elsewhere without harm. A client that
                // was refused also has the first broker's answer to fall back on.
                let has_other = limits.attempts.was_refused() || self.has_alternative(limits);
                if stage == SearchStage::AwaitingUpgrade && has_other {
                    return;
                }
                self.slot.count_overdue();
            }
            return dialer.sleep_until(answer_by).await;
        };
        loop {
            dialer.sleep_until(answer_by).await;
            // Wait on only if no other broker can be tried. Each further wait costs the client one
            // of its attempts.
            let has_other = !limits.attempts.was_refused() && self.has_alternative(limits);
            if has_other || Instant::now() >= limits.deadline || !self.searcher.is_connected() {
                return;
            }
            let Some(pause) = limits.attempts.wait_again() else { return };
            limits.next_round();
            self.slot.record_overdue();
            answer_by = limits.deadline.min(Instant::now() + pause + timeout);
        }
    }

    fn record_failed_login(&self) {
        let by_address = || ClientKey::of(&self.searcher.peer.ip().to_string());
        let client =
            self.searcher.client_key().or_else(by_address).expect("an address is not empty");
        self.slot.record_failed_login(self.searcher.credentials, client);
    }

    fn has_alternative(&self, limits: &SearchLimits<D::Link>) -> bool {
        let stalled_after = self.searcher.settings.answer_time() / 2;
        self.slot.has_alternative(limits.attempts.excluded(), stalled_after)
    }
}

/// Classifies a timeout. It counts against the broker only if the client's deadline has left the
/// broker at least half of `timeout`. Otherwise it is a local failure.
pub(super) fn timed_out(kind: ConnectFailure, timeout: Duration, since: Instant) -> ConnectFailure {
    if since.elapsed() * 2 >= timeout { kind } else { ConnectFailure::Local }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RequestState {
    Sent,
    /// The client's close has been passed on.
    Ended(LoginEnd),
    /// The broker has answered, or closed.
    Answered,
}

/// A request at a broker. If it is dropped without an answer, as when the client goes to a
/// fallback, the will of a CONNECT is cancelled, and the pool watches for the answer.
struct OpenRequest<'a, D: Dialer> {
    attempt: &'a Attempt<'a, D>,
    link: &'a mut D::Link,
    stage: SearchStage,
    sent_at: Instant,
    state: RequestState,
}

impl<'a, D: Dialer> OpenRequest<'a, D> {
    fn new(
        attempt: &'a Attempt<'a, D>,
        link: &'a mut D::Link,
        stage: SearchStage,
        now: Instant,
    ) -> Self {
        attempt.searcher.enter(stage);
        Self { attempt, link, stage, sent_at: now, state: RequestState::Sent }
    }

    fn close_sending(&mut self, end: LoginEnd) {
        if end == LoginEnd::Disconnect {
            self.link.cancel_will();
        }
        self.link.close_sending();
        self.attempt.record_failed_login();
        self.state = RequestState::Ended(end);
    }
}

impl<D: Dialer> Drop for OpenRequest<'_, D> {
    fn drop(&mut self) {
        let Attempt { searcher, slot, .. } = *self.attempt;
        let was_shown = searcher.connection.details().awaited.take().is_some();
        if self.state == RequestState::Answered || !searcher.is_mqtt {
            return;
        }
        match (self.state, self.stage) {
            (RequestState::Sent, SearchStage::AwaitingUpgrade) => {
                self.close_sending(LoginEnd::Close);
            }
            (RequestState::Sent, _) => self.close_sending(LoginEnd::Disconnect),
            (RequestState::Ended(LoginEnd::Reset), _) => self.link.reset_on_close(),
            _ => {}
        }
        self.link.leave(&searcher.goodbyes.partings);
        if !was_shown {
            slot.record_unanswered(self.sent_at);
        }
        slot.watch_for_late_answer(self.sent_at, || {
            self.link.late_answer(!searcher.is_connected())
        });
    }
}

//! The search for a broker: picks one, makes an attempt, and does what [`next_step`] decides.

use super::attempt::{Answered, Attempt, SearchLimits};
use super::comeback::report_unserved;
use super::dialer::{AttemptFailure, BrokerVerdict, ClientEnd, Dialer, FoundBroker};
use super::pending_client::JoinRefusal;
use super::searching_client::SearchingClient;
use crate::relay::details::FailedAttempt;
use crate::relay::end::ConnectionEnd;
use std::time::Duration;
use tidegate_brokers::pool::fallback::BrokerRequest;
use tidegate_brokers::pool::{PickError, PickReason, PickRequest, Slot, Suspicion};
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::ConnectFailure;
use tidegate_tier::health::unserved::{self, UnservedCause};
use tidegate_tier::joining::attempts::{Attempts, NoBrokerStep};
use tidegate_tier::joining::client::{ClientState, LAST_ATTEMPT_AFTER, SearchStage};
use tidegate_tier::joining::failover::{
    AttemptEnd, Destination, NextStep, PROMPT, RETRY_PAUSE, Situation, next_step,
};
use tidegate_tier::joining::logins::FAILED_AFTER;
use tidegate_tier::joining::order::LAST_CHANCE;
use tidegate_tier::joining::stops::{TurnTicket, turn_wait};
use tokio::time::Instant;

type SearchResult<L> = Result<FoundBroker<L>, JoinRefusal>;

/// The answers of the brokers that have refused the client.
#[derive(Default)]
struct Refusals {
    /// The last answer, which the client gets if no broker accepts it. Empty for a close.
    reply: Vec<u8>,
    code: Option<u8>,
    /// The first refusal came from a half-open broker. The retry then needs no budget: while many
    /// clients are refused and the budget is spent, the trial could never fail and eject the
    /// broker again.
    is_of_trial: bool,
    /// How many brokers have read the CONNECT, and closed without a reply.
    closes: u16,
    /// The last broker that closed without a reply has refused only this client, as far as the
    /// pool can tell.
    is_of_client: bool,
}

pub(crate) struct BrokerSearch<'a, D: Dialer> {
    searcher: &'a SearchingClient<'a, D>,
    limits: SearchLimits<D::Link>,
    /// From then on, a client that has closed begins no attempt. It moves by the time that the
    /// client waits for `admission`.
    end_if_closed: Instant,
    /// The number of attempts so far.
    begun: u16,
    /// A slow failure has moved the deadline, which happens only once.
    has_moved_deadline: bool,
    /// The attempts were broken off for the wait in an outage, which may be over already.
    has_met_outage: bool,
    /// The failed attempts, oldest first.
    tried: Vec<FailedAttempt>,
    refusals: Refusals,
    /// Failures that count against their brokers only if another one accepts the client.
    suspects: Vec<Suspicion>,
    /// The open attempt, and its start.
    current: Option<(Slot, Instant)>,
    /// Why the pool had no broker.
    pick_error: Option<PickError>,
    ticket: Option<TurnTicket>,
}

impl<'a, D: Dialer> BrokerSearch<'a, D> {
    pub(crate) fn new(searcher: &'a SearchingClient<'a, D>) -> Self {
        let attempts = Attempts::new(searcher.settings.attempts_max);
        let deadline = searcher.started + searcher.join_timeout;
        Self {
            searcher,
            limits: SearchLimits { attempts, deadline, abandoned: Vec::new() },
            end_if_closed: searcher.arrival.at + LAST_ATTEMPT_AFTER,
            begun: 0,
            has_moved_deadline: false,
            has_met_outage: false,
            tried: Vec::new(),
            refusals: Refusals::default(),
            suspects: Vec::new(),
            current: None,
            pick_error: None,
            ticket: None,
        }
    }

    /// Searches until a broker answers, the client has gone, or the pool's fallback takes over.
    pub(crate) async fn run(
        &mut self,
        client_end: impl Future<Output = ClientEnd>,
    ) -> SearchResult<D::Link> {
        let searcher = self.searcher;
        let request = (searcher.has_fallback)
            .then(|| searcher.pool.fallback().begin_request(searcher.peer, searcher.client_key()));
        let falls_back = async {
            let Some(request) = &request else { return std::future::pending().await };
            request
                .wait_for_fallback(|span| searcher.sleep(span), || searcher.is_connected())
                .await;
            // Such a client stays with the broker that may have its CONNECT.
            if searcher.client() == ClientState::Published
                && searcher.arrival.at.elapsed() >= LAST_ATTEMPT_AFTER
            {
                std::future::pending::<()>().await;
            }
        };
        let mut outcome = tokio::select! {
            // Poll the broker's answer first, so that a client that has sent CONNECT and DISCONNECT
            // at once is served.
            biased;
            outcome = self.serve(request.as_ref()) => outcome,
            () = searcher.client_gone(client_end) => Err(CloseReason::ClientGone.into()),
            () = falls_back => Err(match searcher.client() {
                ClientState::GivenUp(_) => CloseReason::ClientGone.into(),
                _ => CloseReason::NoEndpoint.into(),
            }),
        };
        if let Some((slot, started)) = self.current.take() {
            let stage = searcher.state.lock().stage;
            self.record_abandoned(&slot, started, stage == SearchStage::Connecting);
        }
        self.record_attempts();
        match (&request, &mut outcome) {
            (Some(request), Ok(found)) if found.answer.is_accepted() => request.served(),
            (Some(request), Ok(found)) if request.record_denial() => {
                // The job that has closed the client would otherwise see only that it got in.
                report_unserved(&searcher.goodbyes.returns, searcher.origin, searcher.connection);
                let reply = std::mem::take(&mut found.answer.reply);
                outcome = Err(JoinRefusal { end: CloseReason::ConnectFailed.into(), reply });
            }
            (Some(request), Err(refusal)) if is_an_outage(refusal) || !self.tried.is_empty() => {
                request.unserved(UnservedCause::Failed, searcher.is_connected());
            }
            _ => {}
        }
        outcome
    }

    /// Whether two brokers, or all that were tried, have read the CONNECT and closed.
    pub(crate) const fn all_closed_without_reply(&self) -> bool {
        let closes = self.refusals.closes;
        closes > 1 || closes > 0 && closes == self.begun
    }

    /// Whether the brokers close the connections of this one client, and not those of all.
    pub(crate) const fn is_refused(&self) -> bool {
        self.refusals.is_of_client && self.all_closed_without_reply()
    }

    /// Whether the client got no broker because of the pool's `max_connections` or `pending_max`.
    pub(crate) fn has_met_limit(&self) -> bool {
        self.begun == 0 && self.pick_error.is_some_and(|error| error != PickError::NoEndpoint)
    }

    /// Waits for a broker and for `admission`, and tries the brokers. In that order, because all
    /// clients that have waited in an outage go on at the same moment.
    async fn serve(&mut self, request: Option<&BrokerRequest<'_>>) -> SearchResult<D::Link> {
        loop {
            // Boxed because hardly any client waits there.
            if let Some(until) = self.outage_wait()
                && !Box::pin(self.wait_out_outage(until)).await
            {
                self.pick_error = Some(PickError::NoEndpoint);
                return Err(self.refusal());
            }
            self.wait_for_admission().await?;
            let outcome = self.try_pool(request).await;
            let waits = outcome.as_ref().is_err_and(is_an_outage)
                && (std::mem::take(&mut self.has_met_outage) || self.outage_wait().is_some());
            if !waits {
                return outcome;
            }
        }
    }

    /// Until when the client waits for a broker, if the pool has none and it may.
    fn outage_wait(&self) -> Option<Instant> {
        let until = self.searcher.pool.outage_wait()?;
        // With a fallback, `try_pool` does the waiting.
        let may_wait = !self.searcher.has_fallback
            && self.limits.attempts.may_outlast_outage(self.searcher.client())
            && Instant::now() < self.last_start();
        may_wait.then(|| until.min(self.limits.deadline))
    }

    /// Returns whether the search goes on.
    async fn wait_out_outage(&mut self, mut until: Instant) -> bool {
        let SearchingClient { pool, goodbyes, origin, connection, .. } = *self.searcher;
        self.searcher.enter(SearchStage::Queued);
        report_unserved(&goodbyes.returns, origin, connection);
        let is_over = loop {
            if self.searcher.wait_for(pool.outage_over(), until, self.end_if_closed()).await {
                break true;
            }
            // A broker may have begun to answer meanwhile.
            let Some(later) = self.outage_wait() else { break false };
            until = later;
        };
        self.limits.attempts.start_over();
        self.next_round();
        is_over || self.limits.attempts.outlasts_stall
    }

    async fn wait_for_admission(&mut self) -> Result<(), ConnectionEnd> {
        let searcher = self.searcher;
        let queued_at = searcher.settings.admission.map(|_| Instant::now());
        let client_id = || searcher.connection.details().client_id.clone();
        let admitted =
            searcher.pool.admit(searcher.peer.ip(), client_id, |span| searcher.sleep(span));
        admitted.await.map_err(|error| ConnectionEnd::with(CloseReason::Overloaded, error))?;
        searcher.enter(SearchStage::Connecting);
        let waited = queued_at.map_or(Duration::ZERO, |at| at.elapsed());
        self.limits.deadline += waited;
        self.end_if_closed += waited;
        Ok(())
    }

    /// The end of the time in which the client may begin an attempt.
    fn last_start(&self) -> Instant {
        let deadline = self.limits.deadline;
        if self.searcher.is_connected() { deadline } else { deadline.min(self.end_if_closed()) }
    }

    /// The same for a client that has closed, without regard to `join_timeout`.
    fn end_if_closed(&self) -> Instant {
        let of_pool = self.searcher.pool.closed_clients_until();
        of_pool.map_or(self.end_if_closed, |until| until.max(self.end_if_closed))
    }

    /// Tries the brokers. In a pool with a fallback, the client then stays until a broker is back
    /// or the fallback takes over.
    async fn try_pool(&mut self, request: Option<&BrokerRequest<'_>>) -> SearchResult<D::Link> {
        let searcher = self.searcher;
        loop {
            // End the hold before the pick, because the held connection may have the last place at
            // a broker. Do so only if a broker is open, so that a client that finds none keeps its
            // will.
            if searcher.goodbyes.returns.is_any() && searcher.pool.has_open_endpoint() {
                searcher.release_will().await;
            }
            let outcome = self.try_brokers().await;
            let Some(request) = request.filter(|_| outcome.as_ref().is_err_and(is_an_outage))
            else {
                return outcome;
            };
            let is_final = unserved::is_rejected(self.failures()) || self.limits.attempts.is_over();
            if is_final {
                searcher.sleep(unserved::REJECTION_DELAY).await;
            }
            request.unserved(UnservedCause::of(self.failures()), searcher.is_connected());
            let is_useless = is_final && !request.expects_fallback(searcher.pool);
            if is_useless || !self.is_waiting() || Instant::now() >= self.last_start() {
                return outcome;
            }
            searcher.sleep(unserved::REPORT_INTERVAL).await;
            self.limits.attempts.start_over();
            self.next_round();
        }
    }

    async fn try_brokers(&mut self) -> SearchResult<D::Link> {
        while self.limits.attempts.has_next(self.searcher.client()) {
            let now = Instant::now();
            self.has_met_outage = self.outage_wait().is_some();
            if self.has_met_outage || now >= self.last_start() {
                break;
            }
            if let Some(wait) = self.wait_for_predecessor(now) {
                // Boxed because hardly any client waits there.
                Box::pin(wait).await;
                self.limits.deadline += now.elapsed();
                continue;
            }
            if let Some(until) = self.wait_for_stopped_broker(now) {
                self.searcher.dialer.sleep_until(until).await;
                continue;
            }
            match self.pick().await {
                Ok((slot, endpoint)) => {
                    let started = Instant::now();
                    self.limits.deadline += started - now;
                    if let Some(found) = self.try_one(slot, endpoint, started).await {
                        return Ok(found);
                    }
                }
                Err(error) => match self.limits.attempts.record_no_broker() {
                    NoBrokerStep::AskAgain => {}
                    NoBrokerStep::Pause(_) if self.outage_wait().is_some() => {}
                    NoBrokerStep::Pause(pause) => {
                        let until = self.last_start().min(Instant::now() + pause);
                        self.searcher.dialer.sleep_until(until).await;
                        self.next_round();
                    }
                    NoBrokerStep::GiveUp => {
                        self.pick_error = Some(error);
                        break;
                    }
                },
            }
        }
        Err(self.refusal())
    }

    /// `None`: no earlier connection of the client's id holds it up.
    fn wait_for_predecessor(&self, now: Instant) -> Option<impl Future<Output = ()> + use<'a, D>> {
        let searcher = self.searcher;
        let (has_left, until) =
            searcher.arrival.predecessor(searcher.pool, || searcher.client_key())?;
        let last_chance = self.end_if_closed() - LAST_CHANCE;
        (now < last_chance || searcher.is_connected()).then_some(async move {
            searcher.wait_for(has_left.cancelled(), until, last_chance).await;
        })
    }

    /// Until when the client waits because it has the turn of a broker that has just stopped.
    fn wait_for_stopped_broker(&mut self, now: Instant) -> Option<Instant> {
        let SearchingClient { pool, credentials, arrival, join_timeout, .. } = *self.searcher;
        let until = arrival.at + turn_wait(join_timeout);
        let waits = credentials.is_some()
            && now < until
            && !self.limits.attempts.was_refused()
            && pool.is_turn_of_stopped(&mut self.ticket, now.into_std());
        waits.then_some(until)
    }

    fn is_waiting(&self) -> bool {
        self.limits.attempts.is_waiting(self.searcher.client())
    }

    fn pick_request(&self) -> PickRequest<'_> {
        PickRequest {
            excluded: self.limits.attempts.excluded(),
            source: self.searcher.peer.ip(),
            route_key: self.searcher.route_key,
            allows_last_resort: self.limits.attempts.allows_last_resort(),
        }
    }

    async fn pick(&self) -> Result<(Slot, EndpointId), PickError> {
        let SearchingClient { pool, dialer, .. } = *self.searcher;
        let mut request = self.pick_request();
        let unfit =
            (self.limits.attempts.was_refused()).then(|| pool.unfit_for_retry(request.excluded));
        request.excluded = unfit.as_deref().unwrap_or(request.excluded);
        pool.pick_until(&request, self.last_start(), |at| dialer.sleep_until(at)).await
    }

    /// Begins another round over the brokers. Every broker has failed this client once, so none of
    /// them is to blame.
    fn next_round(&mut self) {
        self.suspects.clear();
        self.limits.next_round();
    }

    async fn try_one(
        &mut self,
        slot: Slot,
        endpoint: EndpointId,
        started: Instant,
    ) -> Option<FoundBroker<D::Link>> {
        self.begun = self.begun.saturating_add(1);
        if self.begun > 1 {
            self.searcher.dialer.count_retry();
        }
        let is_first = self.begun == 1 && self.searcher.origin.instead_of.is_none();
        let (slot, _) = self.current.insert((slot, started));
        let attempt = Attempt { searcher: self.searcher, slot, endpoint, started, is_first };
        let outcome = attempt.run(&mut self.limits).await;
        let (mut slot, _) = self.current.take().expect("no other function takes it meanwhile");
        let (end, failure) = match outcome {
            Ok(Answered { link, answer, at, latency }) => {
                slot.answered(
                    latency,
                    answer.is_accepted(),
                    self.searcher.credentials,
                    at.into_std(),
                );
                match answer.verdict {
                    BrokerVerdict::LoginDenied(code) => self.refusals.code = Some(code),
                    _ if latency <= PROMPT => self.suspects.drain(..).for_each(Suspicion::confirm),
                    BrokerVerdict::Accepted => {}
                }
                return Some(FoundBroker { slot, endpoint, link, answer });
            }
            Err(failed) => failed,
        };
        let step = next_step(end, &self.situation(&slot, started, end));
        self.record_failure(slot, started, end, failure, step);
        self.limits.attempts.record(endpoint, end, step);
        if step == NextStep::RetrySameBroker {
            self.searcher.dialer.sleep_until(started + RETRY_PAUSE).await;
            self.suspects.clear();
        }
        None
    }

    fn situation(&self, slot: &Slot, started: Instant, end: AttemptEnd) -> Situation {
        let SearchingClient { pool, settings, join_timeout, .. } = *self.searcher;
        let destination = slot.destination(&self.pick_request());
        let mut unreachable_for =
            join_timeout.saturating_sub(self.limits.deadline - Instant::now());
        if end.may_be_restart() && destination != Destination::SamePriority {
            unreachable_for = unreachable_for.max(slot.record_unreachable(started));
        }
        Situation {
            destination,
            unreachable_for,
            restart_time: pool.restart_time(),
            join_timeout,
            has_connack_timeout: settings.connack_timeout.is_some(),
            has_retry_budget: slot.why() == PickReason::HalfOpen || pool.allows_retry(),
            is_first_attempt: self.begun == 1,
            was_refused: self.limits.attempts.was_refused(),
        }
    }

    /// Releases the slot of a failed attempt, and reports the failure to the pool.
    fn record_failure(
        &mut self,
        slot: Slot,
        started: Instant,
        end: AttemptEnd,
        failure: AttemptFailure,
        step: NextStep,
    ) {
        let SearchingClient { pool, settings, has_fallback, .. } = *self.searcher;
        let endpoint = slot.endpoint();
        let kind = failure.kind;
        let mut is_of_client = false;
        match end {
            AttemptEnd::ClientLeft => return self.record_abandoned(&slot, started, false),
            AttemptEnd::Reset if step == NextStep::RetrySameBroker => {}
            AttemptEnd::Reset | AttemptEnd::BrokerBusy | AttemptEnd::LateRefusal => {
                is_of_client = self.record_refusal(&slot, end, failure);
            }
            // With a fallback, `try_pool` does the waiting.
            AttemptEnd::ConnectTimeout | AttemptEnd::NoConnack => {
                self.limits.attempts.outlasts_stall |=
                    kind == ConnectFailure::DialTimeout && !has_fallback;
            }
            // A broker may stall, and then fail. One such wait does not use up `join_timeout`.
            AttemptEnd::TcpRefused | AttemptEnd::ClosedUnread | AttemptEnd::SetupFailed => {
                if started.elapsed() > PROMPT
                    && settings.connack_timeout.is_none()
                    && !std::mem::replace(&mut self.has_moved_deadline, true)
                {
                    self.limits.deadline += started.elapsed();
                }
            }
        }
        let suspicion =
            if is_of_client { slot.refused(kind, started) } else { slot.suspected(kind, started) };
        pool.record_overload(kind);
        self.tried.push(FailedAttempt { endpoint, failure: kind });
        match suspicion.map(|suspicion| suspicion.of(self.searcher.client_key())) {
            Some(suspicion) if kind.blames_at_once() => suspicion.confirm(),
            suspicion => self.suspects.extend(suspicion),
        }
        let attempt = self.begun;
        tidegate_runtime::debug!(pool = pool.name(), %endpoint, failure = kind.label(), attempt, "attempt to join a client failed");
    }

    /// Returns whether the broker has closed the connection because of this one client.
    fn record_refusal(&mut self, slot: &Slot, end: AttemptEnd, failure: AttemptFailure) -> bool {
        let SearchingClient { pool, connection, peer, .. } = *self.searcher;
        let refusals = &mut self.refusals;
        if !self.limits.attempts.was_refused() {
            refusals.is_of_trial = slot.why() == PickReason::HalfOpen;
        } else if !refusals.is_of_trial {
            pool.record_refused_retry();
        }
        if end != AttemptEnd::LateRefusal {
            slot.mark_refusal();
        }
        refusals.reply = failure.reply;
        refusals.code = match failure.kind {
            ConnectFailure::ConnackUnavailable(code) => Some(code),
            _ => None,
        };
        if failure.is_orderly_close {
            let details = connection.details();
            let facts = details.facts(peer);
            let login = facts.username.or(facts.client_id).unwrap_or_default();
            refusals.is_of_client = pool.judge_close(facts.address.ip(), login);
            refusals.closes += 1;
        }
        failure.is_orderly_close && refusals.is_of_client
    }

    /// The client has left an attempt. Operators see that, but the broker is not blamed.
    /// `was_connecting`: the client was waiting for TCP or TLS, which no other code counts.
    fn record_abandoned(&mut self, slot: &Slot, started: Instant, was_connecting: bool) {
        if started.elapsed() >= FAILED_AFTER {
            slot.record_given_up();
            if was_connecting {
                slot.count_overdue();
            }
            let failure = ConnectFailure::ConnackTimeout;
            self.tried.push(FailedAttempt { endpoint: slot.endpoint(), failure });
        }
    }

    fn failures(&self) -> impl Iterator<Item = ConnectFailure> {
        self.tried.iter().map(|tried| tried.failure)
    }

    /// The result of a search in which no broker has accepted the client.
    fn refusal(&self) -> JoinRefusal {
        let reply = self.refusals.reply.clone();
        let end = match (self.tried.last(), self.pick_error) {
            _ if !self.is_waiting() && reply.is_empty() => CloseReason::ClientGone.into(),
            (Some(FailedAttempt { endpoint, failure }), _) => {
                let cause = format!("{endpoint}: {}", failure.label());
                ConnectionEnd::with(CloseReason::ConnectFailed, cause)
            }
            (None, Some(error)) => ConnectionEnd::with(CloseReason::NoEndpoint, error),
            (None, None) => CloseReason::NoEndpoint.into(),
        };
        JoinRefusal { end, reply }
    }

    /// Stores the number of attempts and the last failures, for `tidegate why` and the access log.
    fn record_attempts(&self) {
        const KEPT_MAX: usize = 8;
        let mut details = self.searcher.connection.details();
        details.attempts = details.attempts.saturating_add(self.begun);
        details.connack = self.refusals.code;
        if !self.tried.is_empty() {
            let kept = &self.tried[self.tried.len().saturating_sub(KEPT_MAX)..];
            details.tried = Some(Box::new(kept.into()));
        }
    }
}

const fn is_an_outage(refusal: &JoinRefusal) -> bool {
    matches!(refusal.end.reason, CloseReason::NoEndpoint | CloseReason::ConnectFailed)
}

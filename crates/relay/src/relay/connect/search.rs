//! Tries one endpoint after the other until one answers, or until the deadline or the limit of attempts.

use super::attempt::{Attempt, AttemptFailure, BrokerAnswer};
use super::pending_client::JoinRefusal;
use super::retries::{Retries, Suspect};
use crate::relay::connection::FailedAttempt;
use crate::relay::context::ListenerContext;
use crate::relay::end::ConnectionEnd;
use crate::relay::forward::stream::Stream;
use std::time::Duration;
use tidegate_brokers::pool::{PickError, PickRequest, Slot};
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::{ClientKey, ConnectFailure};
use tidegate_tier::health::outlier::CONNACK_TIMEOUT_DIVISOR;
use tokio::time::Instant;

/// An endpoint that was busy or slow for a client is only to blame if the next one accepts the client within this time. After a longer wait,
/// the cause may have been common to both, such as a hung node that holds the locks of their cluster.
const PROMPT: Duration = Duration::from_secs(1);

pub(crate) struct FoundBroker {
    pub(crate) slot: Slot,
    pub(crate) endpoint: EndpointId,
    pub(crate) stream: Stream,
    pub(crate) answer: BrokerAnswer,
}

pub(crate) struct BrokerSearch<'a> {
    context: &'a ListenerContext,
    attempt: &'a Attempt<'a>,
    attempts: u32,
    /// Attempts that the broker refused by closing after the CONNECT.
    refusals: u32,
    /// The last of them refused only this client, as far as the pool can tell.
    is_refused: bool,
    /// A broker has closed, and may have read the CONNECT.
    was_read: bool,
    retries: Retries,
    /// A broker may have received the CONNECT, or was so slow that the client may have reconnected elsewhere.
    may_have_arrived: bool,
    /// Failures, oldest first.
    tried: Vec<FailedAttempt>,
    /// The last CONNACK of a broker that could not serve the client. The client gets it if no other broker is found.
    last_reply: Vec<u8>,
    current: Option<(Slot, Instant)>,
    /// Why the pool had no endpoint.
    pick_error: Option<PickError>,
}

impl<'a> BrokerSearch<'a> {
    pub(crate) fn new(
        context: &'a ListenerContext,
        attempt: &'a Attempt<'a>,
        started: Instant,
    ) -> Self {
        let deadline = started + context.settings.join_timeout;
        Self {
            context,
            attempt,
            attempts: 0,
            refusals: 0,
            is_refused: false,
            was_read: false,
            retries: Retries::new(attempt.pool.attempts_max, deadline),
            may_have_arrived: false,
            tried: Vec::new(),
            last_reply: Vec::new(),
            current: None,
            pick_error: None,
        }
    }

    /// The code of the last CONNACK, if its broker could not serve the client.
    pub(crate) fn last_code(&self) -> Option<u8> {
        match self.tried.last()?.failure {
            ConnectFailure::ConnackUnavailable(code) => Some(code),
            _ => None,
        }
    }

    /// Records the number of attempts in the connection's details, and the endpoints that failed the client, or the last of them.
    pub(crate) fn record_attempts(&self) {
        const KEPT_MAX: usize = 8;
        let mut details = self.attempt.connection.details();
        let attempts = u16::try_from(self.attempts).unwrap_or(u16::MAX);
        details.attempts = details.attempts.saturating_add(attempts);
        if !self.tried.is_empty() {
            let kept = &self.tried[self.tried.len().saturating_sub(KEPT_MAX)..];
            details.tried = Some(Box::new(kept.into()));
        }
    }

    /// The failures so far.
    pub(crate) fn failures(&self) -> impl Iterator<Item = ConnectFailure> {
        self.tried.iter().map(|tried| tried.failure)
    }

    /// Tries all endpoints once more.
    pub(crate) fn start_over(&mut self) {
        self.retries.start_over();
    }

    /// Whether the brokers refused the CONNECT by closing without a reply: two of them, or each that was tried.
    pub(crate) const fn all_closed_without_reply(&self) -> bool {
        self.refusals > 1 || self.refusals > 0 && self.refusals == self.attempts
    }

    /// Whether they refuse this one client, and do not fail all.
    pub(crate) const fn is_refused(&self) -> bool {
        self.is_refused && self.all_closed_without_reply()
    }

    /// Whether `join_timeout` leaves time for another search.
    pub(crate) fn has_time(&self) -> bool {
        self.retries.has_time()
    }

    /// The client has spent this time in a queue of ours, which `join_timeout` does not count.
    pub(crate) fn record_queued(&mut self, time: Duration) {
        self.retries.deadline += time;
    }

    /// Tries endpoints until one answers. A client that has closed its sending side gets the result of one attempt and no second one,
    /// because it may be gone. A refused TCP connection does not count as an attempt here.
    pub(crate) async fn run(&mut self) -> Result<FoundBroker, JoinRefusal> {
        let route_key =
            self.attempt.connect_info.and_then(|connect_info| connect_info.route_key.as_deref());
        while self.retries.has_attempts() {
            let now = Instant::now();
            let deadline = self.retries.deadline;
            if now >= deadline {
                break;
            }
            if self.attempt.has_client_ended()
                && (self.may_have_arrived || self.retries.has_paused())
            {
                self.give_up();
                return Err(CloseReason::ClientGone.into());
            }
            if self.retries.needs_pause() {
                self.backoff(deadline).await;
                continue;
            }
            let round = &self.retries.round;
            let request = PickRequest {
                excluded: &round.excluded,
                source: self.attempt.peer.ip(),
                route_key,
                allows_last_resort: round.allows_last_resort,
            };
            let waker = &self.attempt.connection.waker;
            let sleep_until = |at| waker.sleep_until(at);
            let pool = &self.context.pool;
            let (slot, endpoint) = match pool.pick_until(&request, deadline, sleep_until).await {
                Ok(picked) => picked,
                Err(_) if !round.allows_last_resort && !round.excluded.is_empty() => {
                    self.retries.round.allows_last_resort = true;
                    continue;
                }
                Err(error) if round.excluded.len() == self.retries.excluded_for_good.len() => {
                    self.pick_error = Some(error);
                    break;
                }
                Err(_) => {
                    // Every endpoint has failed this client once, so none of them is to blame, even if it leaves during the pause.
                    self.retries.round.suspects.clear();
                    self.backoff(deadline).await;
                    self.retries.next_round();
                    continue;
                }
            };
            let started = Instant::now();
            self.record_queued(started - now);
            if let Some(found) = self.try_one(slot, endpoint, started).await {
                return Ok(found);
            }
        }
        if self.attempt.has_client_ended() {
            self.give_up();
            return Err(CloseReason::ClientGone.into());
        }
        Err(self.refusal(if self.attempts == 0 {
            CloseReason::NoEndpoint
        } else {
            CloseReason::ConnectFailed
        }))
    }

    async fn try_one(
        &mut self,
        slot: Slot,
        endpoint: EndpointId,
        started: Instant,
    ) -> Option<FoundBroker> {
        self.attempts += 1;
        if self.attempts > 1 {
            self.context.tallies.retries.add(1);
        }
        let (slot, _) = self.current.insert((slot, started));
        let answer = self.attempt.run(endpoint, slot, started, &mut self.retries).await;
        let Some((mut slot, _)) = self.current.take() else {
            unreachable!("only this function takes it");
        };
        match answer {
            Ok((stream, answer, lease)) => {
                if let Some(lease) = lease {
                    slot.keep(lease);
                }
                let latency = started.elapsed().saturating_sub(answer.waited);
                slot.answered(latency);
                self.judge_suspicions(latency);
                Some(FoundBroker { slot, endpoint, stream, answer })
            }
            Err(failure) => {
                self.record_failure(failure, slot, endpoint, started);
                None
            }
        }
    }

    /// Another endpoint has answered the client after `latency`.
    fn judge_suspicions(&mut self, latency: Duration) {
        for Suspect { suspicion, may_be_shared, .. } in self.retries.round.suspects.drain(..) {
            if may_be_shared && latency > PROMPT {
                suspicion.dismiss();
            } else {
                suspicion.confirm();
            }
        }
    }

    fn record_failure(
        &mut self,
        failure: AttemptFailure,
        slot: Slot,
        endpoint: EndpointId,
        started: Instant,
    ) {
        let AttemptFailure { kind, reply, is_final, is_refusal, was_read } = failure;
        let pool = &self.context.pool;
        let is_unanswered = self.attempt.progress.sent.lock().take().is_some();
        self.may_have_arrived |= kind != ConnectFailure::Refused;
        self.retries.count(kind);
        let took = started.elapsed();
        if took > PROMPT && !kind.is_slowness() && self.attempt.pool.retry_after().is_none() {
            self.retries.record_wait(took);
        }
        pool.record_overload(endpoint, kind);
        let is_silent =
            kind == ConnectFailure::ConnackTimeout && !slot.has_accepted_since(started.into_std());
        self.tried.push(FailedAttempt { endpoint, failure: kind });
        if is_refusal {
            self.is_refused = self.judge_close();
        }
        let is_of_client = is_refusal && self.is_refused;
        let suspicion = if is_of_client { slot.refused(kind) } else { slot.suspected(kind) };
        if let Some(suspicion) = suspicion {
            let may_be_shared = kind.is_busy() || is_unanswered;
            self.blame(Suspect { suspicion, is_silent, may_be_shared });
        }
        let attempt = self.attempts;
        tidegate_runtime::debug!(pool = pool.name(), %endpoint, failure = kind.label(), attempt, "attempt to join a client failed");
        let round = &mut self.retries.round;
        round.excluded.push(endpoint);
        // One more broker shows whether the first was at fault. Each further one would only check the same password again.
        if self.was_read && (was_read || is_unanswered || !reply.is_empty()) {
            self.retries.end();
        } else if was_read {
            round.excluded.extend(pool.closing_endpoints(&round.excluded));
        } else if kind.is_busy() {
            // A busy broker may accept the client after a pause. At a silent one, the CONNECT would stay for as long as that hangs.
            round.excluded.extend(pool.silent_endpoints());
        }
        self.was_read |= was_read;
        self.refusals += u32::from(is_refusal);
        if is_final {
            self.retries.excluded_for_good.push(endpoint);
        }
        if !reply.is_empty() {
            self.last_reply = reply;
        }
    }

    fn refusal(&self, reason: CloseReason) -> JoinRefusal {
        let end = match self.tried.last() {
            Some(FailedAttempt { endpoint, failure }) if reason == CloseReason::ConnectFailed => {
                ConnectionEnd::with(reason, format!("{endpoint}: {}", failure.label()))
            }
            _ => match self.pick_error {
                Some(error) if reason == CloseReason::NoEndpoint => {
                    ConnectionEnd::with(reason, error)
                }
                _ => reason.into(),
            },
        };
        JoinRefusal { end, reply: self.last_reply.clone() }
    }

    async fn backoff(&mut self, deadline: Instant) {
        let again = Instant::now() + self.retries.next_pause();
        let waker = &self.attempt.connection.waker;
        waker.sleep_until(again.min(deadline)).await;
    }

    fn judge_close(&self) -> bool {
        let details = self.attempt.connection.details();
        let facts = details.facts(self.attempt.peer);
        let login = facts.username.or(facts.client_id).unwrap_or_default();
        self.context.pool.judge_close(facts.address.ip(), login)
    }

    fn blame(&mut self, mut suspect: Suspect) {
        let details = self.attempt.connection.details();
        let client = details.client_id.as_deref().and_then(ClientKey::of);
        drop(details);
        suspect.suspicion = suspect.suspicion.of(client);
        if suspect.suspicion.failure().may_be_the_clients_fault() {
            self.retries.round.suspects.push(suspect);
        } else {
            suspect.suspicion.confirm();
        }
    }

    /// The client closed during an attempt. Where tidegate would have left the broker, clients with shorter timeouts must not hide that it
    /// hangs. A CONNECT that would have stayed is no failure of the broker: the pool watches for its answer.
    pub(crate) fn abandon(&mut self) {
        let pool = self.attempt.pool;
        if let Some((slot, since)) = self.current.take()
            && since.elapsed() * CONNACK_TIMEOUT_DIVISOR >= pool.connack_timeout
        {
            let failure = ConnectFailure::ConnackTimeout;
            self.tried.push(FailedAttempt { endpoint: slot.endpoint(), failure });
            let would_stay =
                pool.retry_after().is_none() && self.attempt.progress.sent.lock().is_some();
            if !would_stay
                && !slot.has_accepted_since(since.into_std())
                && let Some(suspicion) = slot.suspected(failure)
            {
                self.blame(Suspect { suspicion, is_silent: true, may_be_shared: false });
            }
        }
        self.give_up();
    }

    /// The client has left, so no other endpoint can accept it. Endpoints that answered no client at all are blamed anyway.
    fn give_up(&mut self) {
        for Suspect { suspicion, is_silent, .. } in self.retries.round.suspects.drain(..) {
            if is_silent {
                suspicion.confirm();
            }
        }
    }
}

//! Tries one endpoint after the other until one answers, or until the deadline or the limit of attempts.

use super::attempt::{Attempt, AttemptFailure, BrokerAnswer};
use super::pending_client::JoinRefusal;
use super::retries::Retries;
use crate::close_reason::CloseReason;
use crate::pool::{PickError, PickRequest, Slot};
use crate::relay::connection::FailedAttempt;
use crate::relay::context::ListenerContext;
use crate::relay::end::ConnectionEnd;
use crate::relay::forward::stream::Stream;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::event::{ClientKey, ConnectFailure};
use tidegate_tier::health::outlier::CONNACK_TIMEOUT_DIVISOR;
use tokio::time::Instant;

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
    pub(crate) fn new(context: &'a ListenerContext, attempt: &'a Attempt<'a>) -> Self {
        Self {
            context,
            attempt,
            attempts: 0,
            refusals: 0,
            retries: Retries::new(attempt.pool.attempts_max),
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
            details.tried = Some(self.tried[self.tried.len().saturating_sub(KEPT_MAX)..].into());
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

    /// Whether every broker refused the CONNECT by closing without a reply.
    pub(crate) const fn all_closed_without_reply(&self) -> bool {
        self.attempts > 0 && self.refusals == self.attempts
    }

    /// Tries endpoints until one answers. A client that has closed its sending side gets the result of one attempt and no second one,
    /// because it may be gone. A refused TCP connection does not count as an attempt here.
    pub(crate) async fn run(&mut self) -> Result<FoundBroker, JoinRefusal> {
        let deadline = Instant::now() + self.context.settings.join_timeout;
        let route_key =
            self.attempt.connect_info.and_then(|connect_info| connect_info.route_key.as_deref());
        while self.retries.has_attempts() && Instant::now() < deadline {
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
                    self.retries.round.suspicions.clear();
                    self.backoff(deadline).await;
                    self.retries.next_round();
                    continue;
                }
            };
            if let Some(found) = self.try_one(slot, endpoint, deadline).await {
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
        deadline: Instant,
    ) -> Option<FoundBroker> {
        self.attempts += 1;
        if self.attempts > 1 {
            self.context.tallies.retries.add(1);
        }
        let (slot, started) = self.current.insert((slot, Instant::now()));
        let answer = self.attempt.run(endpoint, slot, *started, deadline, &mut self.retries).await;
        let Some((mut slot, since)) = self.current.take() else {
            unreachable!("only this function takes it");
        };
        match answer {
            Ok((stream, answer, lease)) => {
                if let Some(lease) = lease {
                    slot.keep(lease);
                }
                slot.answered(since.elapsed().saturating_sub(answer.waited));
                for (suspicion, _) in self.retries.round.suspicions.drain(..) {
                    suspicion.confirm();
                }
                Some(FoundBroker { slot, endpoint, stream, answer })
            }
            Err(AttemptFailure { kind, reply, is_final, is_refusal, is_stranded }) => {
                self.refusals += u32::from(is_refusal);
                // A client that is moved off an unresponsive endpoint keeps its attempts and its second chance.
                self.may_have_arrived |= !is_stranded && kind != ConnectFailure::Refused;
                if !is_stranded {
                    self.retries.count(kind);
                    self.context.pool.record_overload(endpoint, kind);
                }
                let is_silent = kind == ConnectFailure::ConnackTimeout
                    && !slot.has_accepted_since(since.into_std());
                self.blame(slot, kind, is_silent);
                let (pool, attempt) = (self.context.pool.name(), self.attempts);
                tracing::debug!(pool, %endpoint, failure = kind.label(), attempt, "attempt to join a client failed");
                self.retries.round.excluded.push(endpoint);
                if is_final {
                    self.retries.excluded_for_good.push(endpoint);
                }
                if !reply.is_empty() {
                    self.last_reply = reply;
                }
                None
            }
        }
    }

    fn refusal(&mut self, reason: CloseReason) -> JoinRefusal {
        let end = match self.tried.last() {
            Some(FailedAttempt { endpoint, failure }) if reason == CloseReason::ConnectFailed => {
                ConnectionEnd::with(reason, format!("{endpoint}: {}", failure.label()))
            }
            _ => match self.pick_error.take() {
                Some(error) if reason == CloseReason::NoEndpoint => {
                    ConnectionEnd::with(reason, error)
                }
                _ => reason.into(),
            },
        };
        JoinRefusal { end, reply: std::mem::take(&mut self.last_reply) }
    }

    async fn backoff(&mut self, deadline: Instant) {
        let again = Instant::now() + self.retries.next_pause();
        let waker = &self.attempt.connection.waker;
        waker.sleep_until(again.min(deadline)).await;
    }

    fn blame(&mut self, slot: Slot, kind: ConnectFailure, is_silent: bool) {
        self.tried.push(FailedAttempt { endpoint: slot.endpoint(), failure: kind });
        let Some(suspicion) = slot.suspected(kind) else {
            return;
        };
        let details = self.attempt.connection.details();
        let client = details.client_id.as_deref().and_then(ClientKey::of);
        drop(details);
        let suspicion = suspicion.of(client);
        if kind.may_be_the_clients_fault() {
            self.retries.round.suspicions.push((suspicion, is_silent));
        } else {
            suspicion.confirm();
        }
    }

    /// The client closed during an attempt. Clients with shorter timeouts than tidegate's must not hide a broker that hangs.
    pub(crate) fn abandon(&mut self) {
        if let Some((slot, since)) = self.current.take()
            && since.elapsed() * CONNACK_TIMEOUT_DIVISOR >= self.attempt.pool.connack_timeout
            && !slot.has_accepted_since(since.into_std())
        {
            self.blame(slot, ConnectFailure::ConnackTimeout, true);
        }
        self.give_up();
    }

    /// The client has left, so no other endpoint can accept it. Endpoints that answered no client at all are blamed anyway.
    fn give_up(&mut self) {
        for (suspicion, is_silent) in self.retries.round.suspicions.drain(..) {
            if is_silent {
                suspicion.confirm();
            }
        }
    }
}

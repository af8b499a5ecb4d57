//! How long a client waits for a broker that has accepted its TCP connection, and what the broker gets if the client stops waiting.
//!
//! A missing CONNACK does not show whether the broker hangs or the login is slow, and the broker may still accept the client. A second
//! CONNECT anywhere in its cluster would double the logins, and one of the two would take over the other's session. So the CONNECT stays
//! where it is, as behind a plain proxy, and only later clients go elsewhere. An operator who changes `connack_timeout` asks for retries.

use super::pending_client::{Progress, SentConnect};
use super::retries::Retries;
use crate::relay::connection::{AwaitedBroker, Connection};
use crate::relay::context::ListenerContext;
use crate::relay::forward::stream::Stream;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tidegate_brokers::pool::{Settings as PoolSettings, Slot};
use tidegate_tier::balance::{SILENT_AFTER, WAIT_MAX};
use tidegate_wire::buffers::with_scratch;
use tidegate_wire::mqtt::DISCONNECT;
use tokio::time::Instant;

/// From then on, jobs that close a broker's connections find the waiting client. Most are answered sooner, and save that allocation.
const SHOWN_AFTER: Duration = Duration::from_millis(250);

/// What the broker is to answer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Request {
    /// The request for a WebSocket, which can be repeated elsewhere without harm.
    Upgrade,
    Connect,
}

/// The client has stopped waiting.
pub(super) struct Unanswered;

/// A CONNECT without an answer. If it is dropped like that, the broker gets a DISCONNECT. Otherwise a broker that is only slow would accept
/// the client later, and publish its will when the connection ends.
pub(super) struct OpenConnect<'a> {
    pub(super) stream: &'a mut Stream,
    progress: &'a Progress,
    slot: &'a Slot,
    sent_at: Instant,
    is_answered: bool,
}

impl<'a> OpenConnect<'a> {
    pub(super) fn new(
        stream: &'a mut Stream,
        progress: &'a Progress,
        slot: &'a Slot,
        sent_at: Instant,
    ) -> Self {
        *progress.sent.lock() = Some(SentConnect { at: sent_at, slot: slot.key() });
        Self { stream, progress, slot, sent_at, is_answered: false }
    }

    /// The broker has answered, or closed.
    pub(super) fn answered(mut self) {
        self.is_answered = true;
        *self.progress.sent.lock() = None;
    }
}

impl Drop for OpenConnect<'_> {
    fn drop(&mut self) {
        if self.is_answered {
            return;
        }
        // A broker that has not taken the whole CONNECT knows no will.
        if self.stream.unsent() == 0 {
            let _gone =
                with_scratch(|scratch| self.stream.poll_send_copy(DISCONNECT, &mut scratch.sealed));
        }
        // The socket may outlive this connection, so it must not wake the worker any more, and its end must be sent now.
        let socket = self.stream.socket();
        socket.unwatch();
        let _failed = socket.shut_down();
        self.slot.watch_for_late_answer(self.sent_at, || socket.duplicate());
    }
}

/// A connection that shows which broker it waits for. The wait also ends by cancellation, when the client goes to a fallback.
struct Shown<'a>(&'a Connection);

impl Drop for Shown<'_> {
    fn drop(&mut self) {
        self.0.details().awaited = None;
    }
}

/// A client at one broker.
pub(super) struct BrokerWait<'a> {
    pub(super) connection: &'a Connection,
    pub(super) context: &'a ListenerContext,
    pub(super) pool: &'a PoolSettings,
    pub(super) progress: &'a Progress,
    pub(super) slot: &'a Slot,
}

impl BrokerWait<'_> {
    /// Waits for `exchange`, the broker's answer to a request that was sent at `sent_at`.
    pub(super) async fn for_answer<T>(
        &self,
        request: Request,
        exchange: impl Future<Output = T>,
        sent_at: Instant,
        retries: &mut Retries,
    ) -> Result<T, Unanswered> {
        let mut exchange = pin!(exchange);
        let mut marks = [SHOWN_AFTER, SILENT_AFTER].as_slice();
        let mut answer_by = match self.pool.retry_after() {
            Some(timeout) => retries.deadline.min(sent_at + timeout),
            None => sent_at + WAIT_MAX,
        };
        let mut shown = None;
        loop {
            let mark = marks.first().copied().filter(|after| sent_at + *after <= answer_by);
            let by = mark.map_or(answer_by, |after| sent_at + after);
            if let Ok(answer) = self.connection.waker.timeout_at(by, exchange.as_mut()).await {
                break Ok(answer);
            }
            let Some(mark) = mark else {
                match self.wait_again(retries) {
                    Some(later) => answer_by = later,
                    None => break Err(Unanswered),
                }
                continue;
            };
            marks = &marks[1..];
            if mark == SHOWN_AFTER {
                shown.get_or_insert_with(|| self.show_waiting());
            } else if self.slot.check_silence(sent_at) && self.pool.retry_after().is_none() {
                if request == Request::Upgrade && self.has_alternative(retries) {
                    break Err(Unanswered);
                }
                self.slot.count_overdue();
            }
        }
    }

    fn show_waiting(&self) -> Shown<'_> {
        let origin = Arc::clone(&self.context.origin);
        let awaited = AwaitedBroker { endpoint: self.slot.endpoint(), origin };
        self.connection.details().awaited = Some(Box::new(awaited));
        Shown(self.connection)
    }

    fn has_alternative(&self, retries: &Retries) -> bool {
        self.slot.has_alternative(&retries.round.excluded, self.pool.connack_timeout / 2)
    }

    /// The time for an answer is over. With retries and no other endpoint to try, the client spends its further attempts on waiting here.
    /// Returns until when.
    fn wait_again(&self, retries: &mut Retries) -> Option<Instant> {
        let Some(timeout) = self.pool.retry_after() else {
            retries.end();
            return None;
        };
        if self.has_alternative(retries)
            || !retries.has_time()
            || self.progress.has_ended.load(Relaxed)
        {
            return None;
        }
        let pause = retries.wait_again()?;
        self.slot.record_overdue();
        Some(retries.deadline.min(Instant::now() + pause + timeout))
    }
}

//! Relays an enhanced authentication (MQTT 5.0 §4.12) up to the CONNACK.
//!
//! The client's packets go on as they come. Any but the AUTH packets also stay in its `leftover`,
//! where the forwarding counts and inspects them like those of any client that has not waited.

use super::client_side::WaitingClient;
use super::dialer::{AuthenticationEnd, BrokenAuthentication, BrokerAnswer};
use crate::relay::forward::packets::PacketLimiter;
use crate::relay::forward::stream::Stream;
use std::ops::ControlFlow::{self, Break, Continue};
use std::pin::pin;
use std::task::{Context, Poll, ready};
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::joining::client::{ClientEnd, SentAhead};
use tidegate_wire::buffers::with_scratch;
use tidegate_wire::mqtt::{Decoded, EarlyPacket, FirstReply, Version, decode_first_reply};

/// The limit for one packet of the broker, and for what is read from the client before the CONNACK.
/// The data of an AUTH packet has 64 KiB at most.
const BYTES_MAX: usize = 128 * 1024;

type Progress = Poll<ControlFlow<AuthenticationEnd>>;

pub(super) struct Authentication<'a> {
    pub(super) broker: &'a mut Stream,
    /// What the broker has sent, and the client has not got.
    pub(super) received: &'a mut Vec<u8>,
    /// How much of the client's `leftover` the broker has got. It ends between two packets.
    pub(super) relayed: &'a mut usize,
    pub(super) limiter: Option<Box<PacketLimiter>>,
    pub(super) reads_client: bool,
}

impl Authentication<'_> {
    pub(super) fn poll(
        &mut self,
        client: &mut WaitingClient<'_>,
        task: &mut Context<'_>,
    ) -> Poll<AuthenticationEnd> {
        client.serve_recheck();
        while self.reads_client {
            match self.poll_client(client, task) {
                Poll::Ready(Continue(())) => {}
                Poll::Ready(Break(end)) => return Poll::Ready(end),
                Poll::Pending => break,
            }
        }
        loop {
            if let Break(end) = ready!(self.poll_broker(client, task)) {
                return Poll::Ready(end);
            }
        }
    }

    /// Like the broker, the client is only read when the other side has taken everything.
    fn poll_client(&mut self, client: &mut WaitingClient<'_>, task: &mut Context<'_>) -> Progress {
        if ready!(self.broker.poll_flush()).is_err() {
            return self.broken(CloseReason::EndpointError, "in the enhanced authentication");
        }
        let new = EarlyPacket::whole(client.leftover.get(*self.relayed..).unwrap_or_default());
        if !new.is_empty() {
            let (allowed, breach) =
                self.limiter.as_mut().map_or((new.len(), None), |it| it.check_quietly(new));
            let _gone =
                with_scratch(|it| self.broker.poll_send_copy(&new[..allowed], &mut it.sealed));
            *self.relayed += allowed;
            return match breach {
                Some(breach) => {
                    *self.received = breach.connack().to_vec();
                    self.broken(CloseReason::PacketRefused, breach.label())
                }
                None => Poll::Ready(Continue(())),
            };
        }
        if client.leftover.len() >= BYTES_MAX {
            return Poll::Pending;
        }
        let end = match ready!(client.poll_read(task)) {
            Ok(0) => ClientEnd::Closed,
            Ok(_) => return Poll::Ready(Continue(())),
            Err(_) => ClientEnd::Reset,
        };
        self.broker.close_sending_now();
        Poll::Ready(Break(AuthenticationEnd::ClientEnded(end(SentAhead::of(client.leftover)))))
    }

    fn poll_broker(&mut self, client: &mut WaitingClient<'_>, task: &mut Context<'_>) -> Progress {
        if ready!(client.stream.poll_flush()).is_err() {
            return self.broken(CloseReason::ClientError, "in its enhanced authentication");
        }
        let reason = match decode_first_reply(self.received, Version::V5, BYTES_MAX) {
            Ok(Decoded::Complete { value: FirstReply::Connack(connack), .. }) => {
                // The rest of `leftover` must not overtake what is buffered.
                let _gone = ready!(self.broker.poll_flush());
                let verdict = client.guard.connection.details().record_connack(&connack);
                let keep_alive_s = connack.properties.server_keep_alive();
                let attached_bytes = *self.relayed - self.forget_auth_packets(client);
                let reply = std::mem::take(self.received);
                let answer = BrokerAnswer { verdict, reply, keep_alive_s, attached_bytes };
                return Poll::Ready(Break(AuthenticationEnd::Connack(answer)));
            }
            Ok(Decoded::Complete { value: FirstReply::Auth, consumed }) => {
                let packet = &self.received[..consumed];
                let _gone = with_scratch(|it| client.stream.poll_send_copy(packet, &mut it.sealed));
                client.guard.count_to_client(consumed);
                self.received.drain(..consumed);
                return Poll::Ready(Continue(()));
            }
            Ok(Decoded::Incomplete { .. }) => {
                match ready!(pin!(self.broker.read_into(self.received)).poll(task)) {
                    Ok(0) => CloseReason::EndpointClosed,
                    Ok(_) => return Poll::Ready(Continue(())),
                    Err(_) => CloseReason::EndpointError,
                }
            }
            // Such as a DISCONNECT.
            Err(_) => CloseReason::EndpointClosed,
        };
        let reason = if self.reads_client { reason } else { CloseReason::ClientClosed };
        self.broken(reason, "the enhanced authentication has ended without a CONNACK")
    }

    /// The CONNACK has answered them, so the client waits for nothing. Returns their length.
    fn forget_auth_packets(&self, client: &mut WaitingClient<'_>) -> usize {
        let mut length = 0;
        while let Ok(Decoded::Complete { value: FirstReply::Auth, consumed }) =
            decode_first_reply(&client.leftover[length..*self.relayed], Version::V5, usize::MAX)
        {
            length += consumed;
        }
        client.leftover.drain(..length);
        client.guard.count_from_client(length);
        length
    }

    fn broken(&mut self, reason: CloseReason, cause: &'static str) -> Progress {
        let reply = std::mem::take(self.received);
        Poll::Ready(Break(AuthenticationEnd::Broken(BrokenAuthentication { reason, cause, reply })))
    }
}

//! Held wills in the hand-over of an earlier release, for an instance without a cluster.
//!
//! That release takes the connection itself. TLS cannot move, so everything that may still be sent
//! is encrypted in advance, and what the broker sends cannot be decoded. Later releases leave the
//! connection where it is: see [`super::link`].

use super::{BrokerTransport, HeldConnection, HoldTicket, LostMessages, SocketReader, Wills};
use serde::{Deserialize, Serialize};
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_brokers::pool::{PickContext, PickReason, Pool, Transport};
use tidegate_runtime::clock::now;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::wills::{ClientKeys, ClosedClient, WillKey};
use tidegate_wire::buffers::ReadBuffers;
use tidegate_wire::mqtt::Framer;

/// A held will without its socket. Its fields are its format in the hand-over.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SealedWill {
    /// The name of the client's pool.
    pub pool: String,
    /// The client's login.
    key: WillKey,
    /// The broker for which it counts.
    choice: Option<(EndpointId, PickReason, PickContext)>,
    /// As many PINGREQs as the hold needs, then a DISCONNECT and the end of TLS.
    messages: Vec<u8>,
    /// How much of that was sent.
    sent: usize,
    /// Where the DISCONNECT begins.
    goodbye_at: usize,
    /// The number of PINGREQs, all of the same length.
    pings: usize,
    keep_alive: Duration,
    rest: Duration,
    /// The format lacks this, so it is taken from the pool.
    #[serde(skip)]
    is_websocket: bool,
}

/// A held will on its way to another process. Dropping it publishes the will, unless that process
/// has the socket.
#[derive(Debug)]
pub struct ExportedWill {
    /// What the other process needs.
    pub state: SealedWill,
    connection: HeldConnection,
    ticket: HoldTicket,
}

impl ExportedWill {
    /// Confirms that the other process has taken the will, so that no outcome is counted here.
    pub fn confirm(mut self) {
        self.ticket.outcome = None;
    }
}

impl AsFd for ExportedWill {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.connection.socket.as_fd()
    }
}

pub(super) fn export(mut connection: HeldConnection, ticket: HoldTicket, until: Instant) {
    let wills = Arc::clone(&ticket.wills);
    let Some((pool, key)) = wills.state.lock().table.login_of(ticket.number) else {
        return;
    };
    let (rest, keep_alive) = (until.saturating_duration_since(now()), connection.keep_alive);
    let needed = rest.as_secs().checked_div(keep_alive.as_secs()).map_or(0, |pings| pings + 2);
    let pings = (0..needed).map(|_| connection.transport.ping());
    let pings: Vec<_> = pings.filter(|ping| !ping.is_empty()).collect();
    let mut messages = pings.concat();
    let goodbye_at = messages.len();
    messages.extend(connection.transport.disconnect());
    messages.extend(connection.transport.end());
    let choice =
        connection.slot.as_ref().map(|slot| (slot.endpoint(), slot.why(), slot.pick_context()));
    let state = SealedWill {
        pool,
        key,
        choice,
        messages,
        sent: 0,
        goodbye_at,
        pings: pings.len(),
        keep_alive,
        rest,
        is_websocket: connection.transport.is_websocket(),
    };
    wills.state.lock().exported.push(ExportedWill { state, connection, ticket });
    wills.signals.exported.notify_one();
}

impl Wills {
    /// Takes up to `max` held connections for a process of an earlier release. From the first call
    /// on, all holds wait for that. Cancel-safe.
    pub async fn export(&self, max: usize) -> Vec<ExportedWill> {
        self.signals.exporting.cancel();
        loop {
            let taken: Vec<_> = {
                let exported = &mut self.state.lock().exported;
                exported.drain(..max.min(exported.len())).collect()
            };
            if !taken.is_empty() {
                return taken;
            }
            self.signals.exported.notified().await;
        }
    }

    /// Holds a connection from a process of an earlier release. `pool`: its pool, if that exists
    /// here.
    pub fn import(self: &Arc<Self>, will: SealedWill, socket: OwnedFd, pool: Option<&Arc<Pool>>) {
        let keys = ClientKeys { login: Some(will.key), ..ClientKeys::default() };
        let Some(ticket) =
            self.expect(&will.pool, ClosedClient { keys, ..ClosedClient::default() }, None)
        else {
            return;
        };
        let slot = pool
            .zip(will.choice)
            .and_then(|(pool, (endpoint, why, context))| pool.adopt(endpoint, why, context))
            .map(|slot| slot.with_port_of(&socket));
        let (keep_alive, rest, position) = (will.keep_alive, will.rest, Framer::untracked());
        let is_websocket =
            pool.is_some_and(|pool| matches!(pool.settings().transport, Transport::Ws(_)));
        let transport = Box::new(SealedWill { is_websocket, ..will });
        ticket.hold(
            HeldConnection {
                socket,
                transport,
                keep_alive,
                position,
                lost: LostMessages::None,
                slot,
                permit: None,
            },
            rest,
        );
    }
}

impl SealedWill {
    fn take_until(&mut self, end: usize) -> Vec<u8> {
        let start = std::mem::replace(&mut self.sent, end);
        self.messages.get(start..end).unwrap_or_default().to_vec()
    }
}

impl BrokerTransport for SealedWill {
    fn ping(&mut self) -> Vec<u8> {
        let ping_bytes = self.goodbye_at.checked_div(self.pings).unwrap_or(0).max(1);
        let end = (self.sent / ping_bytes + 1) * ping_bytes;
        if end <= self.goodbye_at { self.take_until(end) } else { Vec::new() }
    }

    /// TLS numbers its records, so the unused pings have to precede the DISCONNECT.
    fn disconnect(&mut self) -> Vec<u8> {
        self.take_until(self.messages.len())
    }

    /// The end of TLS was encrypted behind the DISCONNECT, and cannot be sent without it.
    fn end(&mut self) -> Vec<u8> {
        Vec::new()
    }

    fn is_websocket(&self) -> bool {
        self.is_websocket
    }

    fn read(
        &mut self,
        socket: SocketReader<'_>,
        inbound: &mut ReadBuffers,
        _: &mut Vec<u8>,
    ) -> io::Result<Range<usize>> {
        socket(inbound.plain()).map(|_| 0..0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As c892cfc writes it, after the first of three pings.
    const RELEASED: &str = r#"{"pool":"p","key":77,"choice":["127.0.0.11:1883","OnlyOne",{"there":0,"mean":0.0}],"messages":[192,0,192,0,192,0,224,0],"sent":2,"goodbye_at":6,"pings":3,"keep_alive":{"secs":20,"nanos":0},"rest":{"secs":29,"nanos":5}}"#;

    #[test]
    fn a_will_of_the_earlier_release_is_read_and_written_unchanged_and_all_its_bytes_are_sent() {
        let mut will: SealedWill = serde_json::from_str(RELEASED).unwrap();
        assert_eq!(serde_json::to_string(&will).unwrap(), RELEASED);
        assert_eq!(will.ping(), b"\xc0\0");
        assert_eq!(will.clone().disconnect(), b"\xc0\0\xe0\0");
        assert_eq!([will.ping(), will.ping()].concat(), b"\xc0\0");
        assert_eq!(will.end(), b"");
    }
}

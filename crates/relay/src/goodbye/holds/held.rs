//! One held connection: keeps it alive, discards what the broker sends, and ends it.
//!
//! Nothing is acknowledged, so a broker sends messages with QoS 1 and 2 again when the client is
//! back.
//!
//! Two kinds of message would be lost, so the first one ends the hold with the will. One has QoS 0
//! and is for a persistent session, for which the broker might have queued it. The other is for a
//! clean session that has subscribed to nothing: the broker has then subscribed it, perhaps to a
//! share group in which another client could have had the message.

use super::HoldTicket;
use crate::goodbye::broker_socket::{BrokerInput, BrokerSocket, LostMessages};
use crate::goodbye::transport::{BoxedPermit, BrokerTransport, HeldSocket};
use std::future::poll_fn;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_brokers::pool::Slot;
use tidegate_runtime::clock::now;
use tidegate_tier::wills::HoldEnding;
use tidegate_tier::wills::table::HoldOutcome;
use tidegate_wire::mqtt::Framer;
use tokio::task::yield_now;
use tokio::time::{sleep_until, timeout};

/// How long a CONNECT waits for the broker to close. Leaves the rest of [`crate::goodbye::RELEASE_TIMEOUT`]
/// for the round trip between members.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(150);

/// How much longer a slow broker is read. A closed socket would answer its next packet with a
/// reset, which discards our DISCONNECT.
const LINGER: Duration = Duration::from_secs(5);

/// A broker's connection without its client. The broker has only got whole packets.
#[derive(Debug)]
pub struct HeldConnection<S = OwnedFd> {
    /// The non-blocking socket to the broker.
    pub socket: S,
    /// The layers between MQTT and the socket, such as TLS and WebSocket.
    pub transport: Box<dyn BrokerTransport>,
    /// The interval of the pings to the broker. Zero: the broker expects none.
    pub keep_alive: Duration,
    /// The position in the broker's packets, if known.
    pub position: Framer,
    /// The messages that the hold would lose. The first of them ends the hold, with the will.
    pub lost: LostMessages,
    /// The broker counts the connection, and so does the tier: a broker is not empty as long as it
    /// may publish a will.
    pub slot: Option<Slot>,
    /// The socket counts towards the limit of connections of this instance, which follows from
    /// that of open files.
    pub permit: Option<BoxedPermit>,
}

enum KeptUntil {
    Ending(HoldEnding),
    BrokerClosed,
}

impl HoldTicket {
    /// The client has left: holds its broker's connection.
    pub fn hold(mut self, connection: HeldConnection<impl HeldSocket>) {
        let until = self.begin();
        let returns = Arc::clone(&self.returns);
        returns.tasks.spawn_to_completion(connection.run(self, until));
    }
}

impl<S: HeldSocket> HeldConnection<S> {
    async fn run(self, mut ticket: HoldTicket, until: Instant) {
        let Self { socket, transport, keep_alive, position, lost, slot, permit: _permit } = self;
        let Ok(mut broker) = BrokerSocket::open(socket, transport, position, lost) else {
            return;
        };
        let ending = match keep(&mut broker, &mut ticket, keep_alive, until).await {
            KeptUntil::Ending(ending) => ending,
            KeptUntil::BrokerClosed => {
                ticket.outcome = Some(HoldOutcome::Lost);
                return;
            }
        };
        broker.end(ending == HoldEnding::Disconnect);
        let mut has_closed = timeout(CLOSE_TIMEOUT, broker.read_to_end()).await.is_ok();
        // Release the slot before the returning client picks a broker, or its old connection would
        // count against this one.
        drop(slot);
        if !has_closed {
            ticket.release_waiters();
            has_closed = timeout(LINGER, broker.read_to_end()).await.is_ok();
        }
        let is_confirmed = has_closed && broker.has_read_disconnect();
        ticket.outcome = Some(match ending {
            HoldEnding::Will => HoldOutcome::Published,
            HoldEnding::Disconnect if is_confirmed => HoldOutcome::Released,
            HoldEnding::Disconnect => HoldOutcome::Lost,
        });
    }
}

async fn keep(
    broker: &mut BrokerSocket<impl HeldSocket>,
    ticket: &mut HoldTicket,
    keep_alive: Duration,
    until: Instant,
) -> KeptUntil {
    let (returns, number) = (Arc::clone(&ticket.returns), ticket.number);
    // Ping at once, because the last packet of the client may be as old as its keep-alive.
    let mut ping_at = (!keep_alive.is_zero()).then(now);
    let mut expires_at = Some(until);
    loop {
        let wake_at = ping_at.into_iter().chain(expires_at).min();
        tokio::select! {
            // Check for the end of the hold first, because a returning client may be waiting
            // for it.
            biased;
            ending = poll_fn(|task| ticket.poll_ending(task)) => {
                return if broker.has_ended() { KeptUntil::BrokerClosed } else { KeptUntil::Ending(ending) };
            }
            () = sleep_until(wake_at.unwrap_or(until).into()), if wake_at.is_some() => {
                if expires_at.take_if(|at| *at <= now()).is_some() {
                    returns.doubt(number);
                } else {
                    broker.ping();
                    ping_at = Some(now() + keep_alive);
                }
            }
            received = poll_fn(|task| broker.poll_transfer(task)) => {
                match received {
                    BrokerInput::End => return KeptUntil::BrokerClosed,
                    BrokerInput::Bytes => {}
                    // After a stall of this process, the client may be back without our
                    // knowing. Let the hold expire, so that the members are asked before the
                    // will is published.
                    BrokerInput::Unrepeatable if returns.state.lock().holds.stall.has_stalled(now()) => {
                        expires_at = expires_at.map(|at| at.min(now()));
                    }
                    BrokerInput::Unrepeatable => drop(returns.end_hold(number, HoldEnding::Will)),
                }
                yield_now().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::goodbye::testing::{Letters, VirtualSocket, received};
    use crate::goodbye::{Holds, Returns};
    use tidegate_runtime::tasks::Tasks;
    use tidegate_tier::wills::table::EntryNumber;
    use tidegate_tier::wills::{ClientKeys, ClosedClient, WillKey};
    use tokio::io::{AsyncReadExt as _, DuplexStream, duplex};

    const HOLD: Duration = Duration::from_secs(30);

    fn holds() -> Arc<Holds> {
        Holds::spawn(Returns::spawn(Arc::new(|_| {}), &Tasks::default()), Box::new(|| false))
    }

    /// Begins a hold, and returns its number and the broker's end.
    fn hold(holds: &Holds, keep_alive_s: u64, is_websocket: bool) -> (EntryNumber, DuplexStream) {
        let keys = ClientKeys { id: WillKey::of_id("meter"), ..ClientKeys::default() };
        let client = ClosedClient { keys, is_retained: false, has_delay: false };
        let (socket, broker) = duplex(64);
        let connection = HeldConnection {
            socket: VirtualSocket(socket),
            transport: Letters::boxed(is_websocket),
            keep_alive: Duration::from_secs(keep_alive_s),
            position: Framer::begin(),
            lost: LostMessages::None,
            slot: None,
            permit: None,
        };
        let ticket = holds
            .expect(
                "pool",
                client,
                now(),
                HOLD,
                "10.0.0.1:1883".parse::<std::net::SocketAddr>().unwrap().into(),
            )
            .unwrap();
        let number = ticket.number;
        ticket.hold(connection);
        (number, broker)
    }

    #[tokio::test(start_paused = true)]
    async fn a_hold_pings_at_once_and_then_in_each_keep_alive_until_it_ends() {
        let holds = holds();
        for (keep_alive_s, expected) in
            [(8, "p0 p8 p16 p24 e30.05 .30.05"), (60, "p0 e30.05 .30.05"), (0, "e30.05 .30.05")]
        {
            let (_, mut broker) = hold(&holds, keep_alive_s, false);
            assert_eq!(received(&mut broker).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_websocket_broker_has_a_second_to_close_first() {
        for (is_websocket, ending, expected) in [
            (true, HoldEnding::Disconnect, "d0 e1 .1"),
            (true, HoldEnding::Will, "?0 c0.5 e1.5 .1.5"),
            (false, HoldEnding::Will, "e0 .0"),
            (false, HoldEnding::Disconnect, "d0 e0 .0"),
        ] {
            let holds = holds();
            let (number, mut broker) = hold(&holds, 0, is_websocket);
            holds.returns.end_hold(number, ending);
            assert_eq!(received(&mut broker).await, expected, "{is_websocket} {ending:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_hold_over_websocket_is_over_as_soon_as_the_broker_closes() {
        let holds = holds();
        let (number, mut broker) = hold(&holds, 0, true);
        holds.returns.end_hold(number, HoldEnding::Disconnect);
        assert_eq!(broker.read_u8().await.unwrap(), b'd');
        drop(broker);
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(holds.held(), 0);
    }
}

//! A broker's connection without its client: discards what the broker sends, and ends in order.

use super::transport::{BrokerTransport, HeldSocket};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Instant;
use tidegate_runtime::clock::now;
use tidegate_tier::closing::goodbye::FirstClose;
use tidegate_wire::buffers::with_scratch;
use tidegate_wire::mqtt::{Framer, PacketPart};
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::task::yield_now;
use tokio::time::timeout_at;

/// The most unsent bytes before the connection counts as ended. They pile up if a broker sends
/// WebSocket pings and does not read the answers.
const UNSENT_BYTES_MAX: usize = 64 * 1024;

/// Which messages are lost if the broker sends them into a held connection, although they might
/// have been delivered after a plain close.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LostMessages {
    /// No message, because the client's subscriptions end with its connection.
    None,
    /// Messages with QoS 0, because the client has a persistent session. The broker may queue them
    /// for an absent client, or give them to another member of a share group that the session
    /// joined earlier.
    AtMostOnce,
    /// Every message, because the client has subscribed to nothing. A message is then from a
    /// subscription that the broker made for it, perhaps in a share group.
    All,
}

impl LostMessages {
    const fn include(self, part: &PacketPart<'_>) -> bool {
        match self {
            Self::None => false,
            Self::AtMostOnce => part.is_publish_at_most_once(),
            Self::All => part.is_publish(),
        }
    }
}

pub(super) struct BrokerSocket<S: HeldSocket> {
    socket: S::Stream,
    transport: Box<dyn BrokerTransport>,
    position: Framer,
    lost: LostMessages,
    /// The broker has sent a DISCONNECT, as it does when it finds the session taken over before it
    /// reads ours.
    has_disconnected: bool,
    unsent: Vec<u8>,
    sending: Sending,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Sending {
    Open,
    /// Nothing follows what is unsent, and the broker has until this time to close.
    Parting(Instant),
    /// The end of the stream follows what is unsent.
    Closing,
    Closed,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Received {
    Bytes,
    /// Bytes with a message that is now lost, because the broker will not send it again.
    Unrepeatable,
    End,
}

impl<S: HeldSocket> BrokerSocket<S> {
    /// `position` is in the packets from the broker, of which those in `lost` are reported.
    pub(super) fn open(
        socket: S,
        transport: Box<dyn BrokerTransport>,
        position: Framer,
        lost: LostMessages,
    ) -> io::Result<Self> {
        Ok(Self {
            socket: socket.open()?,
            transport,
            position,
            lost,
            has_disconnected: false,
            unsent: Vec::new(),
            sending: Sending::Open,
        })
    }

    /// A connection that is not held, so that its packets do not matter.
    pub(super) fn discarding(socket: S, transport: Box<dyn BrokerTransport>) -> io::Result<Self> {
        Self::open(socket, transport, Framer::untracked(), LostMessages::None)
    }

    /// Whether the broker has ended the connection, even if that has not been read yet.
    pub(super) fn has_ended(&self) -> bool {
        S::has_ended(&self.socket)
    }

    /// Queues a PINGREQ.
    pub(super) fn ping(&mut self) {
        self.unsent.extend(self.transport.ping());
    }

    /// Begins the end of the connection, with a DISCONNECT if that is to cancel the will.
    pub(super) fn end(&mut self, cancels_will: bool) {
        if cancels_will {
            self.unsent.extend(self.transport.disconnect());
        }
        self.begin_close(FirstClose::of(self.transport.is_websocket(), cancels_will));
    }

    /// Whether a broker that has closed did so for our DISCONNECT.
    pub(super) fn has_read_disconnect(&self) -> bool {
        self.unsent.is_empty() && !self.has_disconnected
    }

    /// Gives the broker its time to close, and otherwise ends the stream.
    pub(super) async fn part(&mut self) {
        self.begin_close(FirstClose::Broker);
        if !self.is_closed_by_broker().await {
            // The socket is closed next, whether or not it takes the last bytes.
            let _best_effort = poll_fn(|task| Poll::Ready(self.send(task))).await;
        }
    }

    /// Sends what is unsent, and reads until the broker closes the connection. Cancel-safe.
    pub(super) async fn read_to_end(&mut self) {
        if !self.is_closed_by_broker().await {
            self.transfer_to_end().await;
        }
    }

    fn begin_close(&mut self, first: FirstClose) {
        self.sending = match first {
            FirstClose::Broker => Sending::Parting(now() + FirstClose::BROKER_TIME),
            FirstClose::Tidegate => {
                self.unsent.extend(self.transport.end());
                Sending::Closing
            }
        };
    }

    /// Waits for a broker that is to close first. If it does not, tidegate begins to. Cancel-safe.
    async fn is_closed_by_broker(&mut self) -> bool {
        let Sending::Parting(until) = self.sending else {
            return false;
        };
        let has_closed = timeout_at(until.into(), self.transfer_to_end()).await.is_ok();
        if !has_closed {
            self.begin_close(FirstClose::Tidegate);
        }
        has_closed
    }

    async fn transfer_to_end(&mut self) {
        while poll_fn(|task| self.poll_transfer(task)).await != Received::End {
            yield_now().await;
        }
    }

    /// Sends what it can, and reads once.
    pub(super) fn poll_transfer(&mut self, task: &mut Context<'_>) -> Poll<Received> {
        if self.send(task).is_err() || self.unsent.len() > UNSENT_BYTES_MAX {
            return Poll::Ready(Received::End);
        }
        let Self { socket, transport, position, lost, has_disconnected, unsent, sending } = self;
        let mut read = |buffer: &mut [u8]| {
            let mut buffer = ReadBuf::new(buffer);
            match Pin::new(&mut *socket).poll_read(task, &mut buffer) {
                Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
                Poll::Ready(Ok(())) if buffer.filled().is_empty() => {
                    Err(io::ErrorKind::UnexpectedEof.into())
                }
                Poll::Ready(result) => result.map(|()| buffer.filled().len()),
            }
        };
        with_scratch(|scratch| {
            let mut replies = Vec::new();
            let packets = match transport.read(&mut read, &mut scratch.inbound, &mut replies) {
                Ok(packets) => packets,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Pending,
                Err(_) => return Poll::Ready(Received::End),
            };
            if *sending == Sending::Open {
                unsent.extend(replies);
            }
            let mut is_lost = false;
            position.pass_parts(&scratch.inbound.plain()[packets], |part| {
                is_lost |= lost.include(&part);
                *has_disconnected |= part.is_disconnect();
            });
            Poll::Ready(if is_lost { Received::Unrepeatable } else { Received::Bytes })
        })
    }

    fn send(&mut self, task: &mut Context<'_>) -> io::Result<()> {
        while !self.unsent.is_empty() {
            let Poll::Ready(sent) = Pin::new(&mut self.socket).poll_write(task, &self.unsent)
            else {
                return Ok(());
            };
            self.unsent.drain(..sent?);
        }
        if self.sending == Sending::Closing {
            self.sending = Sending::Closed;
            // A shutdown never waits. Its error is ignored, because the broker may have closed
            // since it read the last bytes.
            drop(Pin::new(&mut self.socket).poll_shutdown(task));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::goodbye::testing::{Letters, VirtualSocket, received};
    use tokio::io::{AsyncWriteExt as _, duplex};

    #[tokio::test(start_paused = true)]
    async fn a_parting_connection_is_read_and_ends_after_a_second() {
        let (socket, mut broker) = duplex(64);
        let transport = Box::new(Letters { is_websocket: true });
        let mut parting = BrokerSocket::discarding(VirtualSocket(socket), transport).unwrap();
        let busy_broker = async {
            broker.write_all(&[0; 1000]).await.unwrap();
            received(&mut broker).await
        };
        assert_eq!(tokio::join!(parting.part(), busy_broker).1, "e1 .1");
    }
}

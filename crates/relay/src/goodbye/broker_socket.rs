//! A broker's connection without its client: discards what the broker sends, and ends in order.

use super::transport::{BrokerTransport, HeldSocket};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tidegate_runtime::clock::now;
use tidegate_tier::closing::goodbye::{FirstClose, WithoutPong};
use tidegate_wire::buffers::with_scratch;
use tidegate_wire::mqtt::{Framer, PacketPart};
use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};
use tokio::task::yield_now;
use tokio::time::{timeout, timeout_at};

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
    /// A close frame follows if the broker answers a ping before this time.
    AwaitingPong(Instant, WithoutPong),
    /// Nothing follows what is unsent, and the broker has until this time to close.
    AwaitingClose(Instant),
    /// The end of the stream follows what is unsent.
    Closing,
    Closed,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BrokerInput {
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
        self.begin_close(
            FirstClose::of(self.transport.is_websocket(), cancels_will, true),
            WithoutPong::CloseFrame,
        );
    }

    /// Whether a broker that has closed did so for our DISCONNECT.
    pub(super) fn has_read_disconnect(&self) -> bool {
        self.unsent.is_empty() && !self.has_disconnected
    }

    /// Gives the broker its time to close. Otherwise ends the stream, and reads for `linger`.
    pub(super) async fn part(
        &mut self,
        first: FirstClose,
        without_pong: WithoutPong,
        linger: Duration,
    ) {
        self.begin_close(first, without_pong);
        if !self.is_closed_by_broker().await {
            // Even a timeout of zero sends the end, as far as the socket takes it.
            let _late = timeout(linger, self.transfer_to_end()).await;
        }
    }

    /// Sends what is unsent, and reads until the broker closes the connection. Cancel-safe.
    pub(super) async fn read_to_end(&mut self) {
        if !self.is_closed_by_broker().await {
            self.transfer_to_end().await;
        }
    }

    fn begin_close(&mut self, first: FirstClose, without_pong: WithoutPong) {
        self.sending = match first {
            FirstClose::BrokerAfterDisconnect => {
                Sending::AwaitingClose(now() + FirstClose::BROKER_TIME)
            }
            FirstClose::BrokerAfterCloseFrame => {
                self.unsent.extend(self.transport.websocket_ping());
                Sending::AwaitingPong(now() + without_pong.after(), without_pong)
            }
            FirstClose::Tidegate => self.end_stream(),
        };
    }

    fn end_stream(&mut self) -> Sending {
        self.unsent.extend(self.transport.end());
        Sending::Closing
    }

    fn send_close_frame(&mut self) -> Sending {
        self.unsent.extend(self.transport.close_frame());
        Sending::AwaitingClose(now() + FirstClose::BROKER_TIME)
    }

    /// Waits for a broker that is to close first. If it does not, tidegate begins to. Cancel-safe.
    async fn is_closed_by_broker(&mut self) -> bool {
        while let Sending::AwaitingPong(until, _) | Sending::AwaitingClose(until) = self.sending {
            let received = timeout_at(until.into(), poll_fn(|task| self.poll_transfer(task))).await;
            if received == Ok(BrokerInput::End) {
                return true;
            }
            let is_late = received.is_err() || now() >= until;
            self.sending = match self.sending {
                Sending::AwaitingPong(..) if !self.transport.awaits_pong() => {
                    self.send_close_frame()
                }
                Sending::AwaitingPong(_, WithoutPong::CloseFrame) if is_late => {
                    self.send_close_frame()
                }
                _ if is_late => self.end_stream(),
                waiting => waiting,
            };
            yield_now().await;
        }
        false
    }

    async fn transfer_to_end(&mut self) {
        while poll_fn(|task| self.poll_transfer(task)).await != BrokerInput::End {
            yield_now().await;
        }
    }

    /// Sends what it can, and reads once.
    pub(super) fn poll_transfer(&mut self, task: &mut Context<'_>) -> Poll<BrokerInput> {
        if self.send(task).is_err() || self.unsent.len() > UNSENT_BYTES_MAX {
            return Poll::Ready(BrokerInput::End);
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
                Err(_) => return Poll::Ready(BrokerInput::End),
            };
            if matches!(sending, Sending::Open | Sending::AwaitingPong(..)) {
                unsent.extend(replies);
            }
            let mut is_lost = false;
            position.pass_parts(&scratch.inbound.plain()[packets], |part| {
                is_lost |= lost.include(&part);
                *has_disconnected |= part.is_disconnect();
            });
            Poll::Ready(if is_lost { BrokerInput::Unrepeatable } else { BrokerInput::Bytes })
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
    use tokio::time::sleep_until;

    /// What a broker gets that sends these bytes at these milliseconds and never closes, and for
    /// how many milliseconds the connection lasts.
    async fn parting(
        first: FirstClose,
        without_pong: WithoutPong,
        linger: Duration,
        sends: &[(u64, &[u8])],
    ) -> (String, u128) {
        let (socket, broker) = duplex(64);
        let (mut reader, mut writer) = tokio::io::split(broker);
        let mut socket =
            BrokerSocket::discarding(VirtualSocket(socket), Letters::boxed(true)).unwrap();
        let began = now();
        let part = async {
            socket.part(first, without_pong, linger).await;
            (now() - began).as_millis()
        };
        let send = async {
            for (at_ms, bytes) in sends {
                sleep_until((began + Duration::from_millis(*at_ms)).into()).await;
                writer.write_all(bytes).await.unwrap();
            }
        };
        let (lasted_ms, (), letters) = tokio::join!(part, send, received(&mut reader));
        (letters, lasted_ms)
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_disconnect_a_busy_broker_is_read_and_has_a_second_to_close() {
        let busy = [(0, &[0; 1000][..])];
        for (linger_s, lasted_ms) in [(0, 1000), (30, 31_000)] {
            let linger = Duration::from_secs(linger_s);
            let outcome =
                parting(FirstClose::BrokerAfterDisconnect, WithoutPong::CloseFrame, linger, &busy)
                    .await;
            assert_eq!(outcome, ("e1 .1".to_owned(), lasted_ms));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_close_frame_waits_for_the_pong_if_the_last_packets_may_be_unread() {
        for (may_be_unread, answer, expected) in [
            (false, b"!", "?0 c0.2 e1.2 .1.2"),
            (true, b"!", "?0 c0.2 e1.2 .1.2"),
            (false, b"m", "?0 c0.5 e1.5 .1.5"),
            (true, b"m", "?0 e2 .2"),
        ] {
            let sends = [(100, &b"m"[..]), (200, answer)];
            let without_pong = WithoutPong::of(may_be_unread);
            let outcome =
                parting(FirstClose::BrokerAfterCloseFrame, without_pong, Duration::ZERO, &sends)
                    .await;
            assert_eq!(outcome.0, expected);
        }
    }
}

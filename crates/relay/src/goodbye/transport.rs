//! The socket and the layers of a broker's connection that has outlived its client.

use rustix::event::{PollFd, PollFlags, Timespec};
use std::fmt::Debug;
use std::io;
use std::ops::Range;
use std::os::fd::OwnedFd;
use tidegate_wire::buffers::ReadBuffers;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

/// A permit of the connection limit, released on drop.
pub type BoxedPermit = Box<dyn Debug + Send + Sync>;

/// Reads a socket once. The end of the stream is an error.
pub type SocketReader<'a> = &'a mut dyn FnMut(&mut [u8]) -> io::Result<usize>;

/// The layers between MQTT and a broker's socket. What is returned must be sent in that order.
pub trait BrokerTransport: Debug + Send {
    /// The bytes of a PINGREQ. Empty if there can be none.
    fn ping(&mut self) -> Vec<u8>;

    /// The bytes of a DISCONNECT.
    fn disconnect(&mut self) -> Vec<u8>;

    /// The bytes of a WebSocket's ping frame.
    fn websocket_ping(&mut self) -> Vec<u8>;

    /// Whether the pong for [`Self::websocket_ping`] is still to be read.
    fn awaits_pong(&mut self) -> bool;

    /// The bytes of a WebSocket's close frame.
    fn close_frame(&mut self) -> Vec<u8>;

    /// The last bytes before the end of the stream, such as the `close_notify` of TLS.
    fn end(&mut self) -> Vec<u8>;

    /// Whether the packets are sent in a WebSocket.
    fn is_websocket(&self) -> bool;

    /// Reads once. Returns the part of [`ReadBuffers::plain`] that has MQTT packets, and appends to
    /// `replies` what the layers answer.
    ///
    /// # Errors
    /// The socket's error, or any other error if the broker has ended the connection.
    fn read(
        &mut self,
        socket: SocketReader<'_>,
        inbound: &mut ReadBuffers,
        replies: &mut Vec<u8>,
    ) -> io::Result<Range<usize>>;
}

/// The socket of a held connection: a descriptor, or one of the simulation.
pub trait HeldSocket: Send + 'static {
    /// The socket while it is held.
    type Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin;

    /// Turns the socket into a stream. Call it on the thread that will read the stream.
    fn open(self) -> io::Result<Self::Stream>;

    /// Whether the broker has ended the connection, even if that has not been read yet.
    fn has_ended(stream: &Self::Stream) -> bool;
}

impl HeldSocket for OwnedFd {
    type Stream = TcpStream;

    fn open(self) -> io::Result<TcpStream> {
        TcpStream::from_std(self.into())
    }

    fn has_ended(stream: &TcpStream) -> bool {
        let mut polled = [PollFd::new(stream, PollFlags::RDHUP)];
        rustix::event::poll(&mut polled, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
    }
}

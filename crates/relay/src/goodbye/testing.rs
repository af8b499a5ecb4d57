//! A broker's connection for tests on a paused clock.

use super::{BrokerTransport, HeldSocket, SocketReader};
use std::io;
use std::ops::Range;
use std::time::Duration;
use tidegate_runtime::clock::now;
use tidegate_wire::buffers::ReadBuffers;
use tokio::io::{AsyncRead, AsyncReadExt as _, DuplexStream};
use tokio::time::timeout;

pub(super) struct VirtualSocket(pub(super) DuplexStream);

impl HeldSocket for VirtualSocket {
    type Stream = DuplexStream;

    fn open(self) -> io::Result<DuplexStream> {
        Ok(self.0)
    }

    fn has_ended(_: &DuplexStream) -> bool {
        false
    }
}

/// Sends one letter for each packet or frame, and one before the end of the stream. `?` is a
/// WebSocket ping, and `!` the pong.
#[derive(Debug)]
pub(super) struct Letters {
    is_websocket: bool,
    awaits_pong: bool,
}

impl Letters {
    pub(super) fn boxed(is_websocket: bool) -> Box<dyn BrokerTransport> {
        Box::new(Self { is_websocket, awaits_pong: false })
    }
}

impl BrokerTransport for Letters {
    fn ping(&mut self) -> Vec<u8> {
        b"p".to_vec()
    }

    fn disconnect(&mut self) -> Vec<u8> {
        b"d".to_vec()
    }

    fn websocket_ping(&mut self) -> Vec<u8> {
        self.awaits_pong = true;
        b"?".to_vec()
    }

    fn awaits_pong(&mut self) -> bool {
        self.awaits_pong
    }

    fn close_frame(&mut self) -> Vec<u8> {
        b"c".to_vec()
    }

    fn end(&mut self) -> Vec<u8> {
        b"e".to_vec()
    }

    fn is_websocket(&self) -> bool {
        self.is_websocket
    }

    fn read(
        &mut self,
        socket: SocketReader<'_>,
        _: &mut ReadBuffers,
        _: &mut Vec<u8>,
    ) -> io::Result<Range<usize>> {
        let mut letter = [0];
        socket(&mut letter)?;
        self.awaits_pong &= letter != *b"!";
        Ok(0..0)
    }
}

/// The letters that the broker gets up to the end of the stream, which is `.`, each with its
/// second.
pub(super) async fn received(broker: &mut (impl AsyncRead + Unpin)) -> String {
    let begun = now();
    let mut letters = Vec::new();
    loop {
        let read =
            timeout(Duration::from_secs(60), broker.read_u8()).await.expect("the stream ends");
        let letter = read.map_or('.', char::from);
        letters.push(format!("{letter}{}", (now() - begun).as_secs_f64()));
        assert!(letters.len() < 10, "{letters:?}");
        if letter == '.' {
            return letters.join(" ");
        }
    }
}

//! A broker's connection for tests on a paused clock.

use super::{BrokerTransport, HeldSocket, SocketReader};
use std::io;
use std::ops::Range;
use std::time::Duration;
use tidegate_runtime::clock::now;
use tidegate_wire::buffers::ReadBuffers;
use tokio::io::{AsyncReadExt as _, DuplexStream};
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

/// Sends one letter for each packet, and one before the end of the stream.
#[derive(Debug)]
pub(super) struct Letters {
    pub(super) is_websocket: bool,
}

impl BrokerTransport for Letters {
    fn ping(&mut self) -> Vec<u8> {
        b"p".to_vec()
    }

    fn disconnect(&mut self) -> Vec<u8> {
        b"d".to_vec()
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
        socket(&mut [0]).map(|_| 0..0)
    }
}

/// The letters that the broker gets up to the end of the stream, which is `.`, each with its
/// second.
pub(super) async fn received(broker: &mut DuplexStream) -> String {
    let begun = now();
    let mut letters = Vec::new();
    loop {
        let read =
            timeout(Duration::from_secs(60), broker.read_u8()).await.expect("the stream ends");
        let letter = read.map_or('.', char::from);
        letters.push(format!("{letter}{}", (now() - begun).as_secs()));
        assert!(letters.len() < 10, "{letters:?}");
        if letter == '.' {
            return letters.join(" ");
        }
    }
}

//! TLS and WebSocket between the application's bytes and a socket.

use super::framing::{Framing, FramingEnd};
use crate::goodbye::{BrokerTransport, SocketReader};
use std::io;
use std::ops::Range;
use tidegate_tls::TlsState;
use tidegate_wire::buffers::ReadBuffers;
use tidegate_wire::mqtt::{DISCONNECT, PINGREQ};
use tidegate_wire::websocket::SourceBacklog;

/// One pointer for both layers, because most connections have neither.
#[derive(Debug, Default)]
pub(crate) struct TransportLayers(pub(super) Option<Box<Layers>>);

#[derive(Debug, Default)]
pub(super) struct Layers {
    /// TLS that is terminated here.
    pub(super) tls: Option<Box<TlsState>>,
    /// WebSocket frames inside TLS.
    pub(super) framing: Option<Box<Framing>>,
}

impl TransportLayers {
    pub(super) fn tls(&mut self) -> Option<&mut TlsState> {
        self.0.as_mut()?.tls.as_deref_mut()
    }

    pub(super) fn framing(&mut self) -> Option<&mut Framing> {
        self.0.as_mut()?.framing.as_deref_mut()
    }

    pub(super) fn layers(&mut self) -> &mut Layers {
        self.0.get_or_insert_default()
    }

    /// Encrypts the bytes if there is TLS.
    pub(super) fn seal(&mut self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        let Some(tls) = self.tls() else {
            return Ok(bytes.to_vec());
        };
        let mut sealed = Vec::new();
        let end = tls.seal(bytes, &mut sealed, 0)?;
        sealed.truncate(end);
        Ok(sealed)
    }

    /// The closing messages of WebSocket and TLS.
    pub(super) fn seal_end(&mut self) -> io::Result<Vec<u8>> {
        let closing = self.framing().map_or_else(Vec::new, Framing::close_with_stream);
        let mut end = if closing.is_empty() { closing } else { self.seal(&closing)? };
        if let Some(tls) = self.tls() {
            tls.send_close_notify(&mut end);
        }
        Ok(end)
    }

    /// Empty if TLS has failed, which the next read reports.
    fn seal_packet(&mut self, packet: &[u8]) -> Vec<u8> {
        let framed = self.framing().map(|framing| framing.wrap_copy(packet, SourceBacklog::Empty));
        self.seal(framed.as_deref().unwrap_or(packet)).unwrap_or_default()
    }
}

impl BrokerTransport for TransportLayers {
    fn ping(&mut self) -> Vec<u8> {
        self.seal_packet(PINGREQ)
    }

    fn disconnect(&mut self) -> Vec<u8> {
        self.seal_packet(DISCONNECT)
    }

    fn websocket_ping(&mut self) -> Vec<u8> {
        let frame = self.framing().and_then(Framing::ping).unwrap_or_default();
        self.seal(&frame).unwrap_or_default()
    }

    fn awaits_pong(&mut self) -> bool {
        self.framing().is_some_and(|framing| framing.is_ping_pending())
    }

    fn close_frame(&mut self) -> Vec<u8> {
        let frame = self.framing().map(Framing::close).unwrap_or_default();
        self.seal(&frame).unwrap_or_default()
    }

    fn end(&mut self) -> Vec<u8> {
        self.seal_end().unwrap_or_default()
    }

    fn is_websocket(&self) -> bool {
        self.0.as_ref().is_some_and(|layers| layers.framing.is_some())
    }

    fn read(
        &mut self,
        socket: SocketReader<'_>,
        inbound: &mut ReadBuffers,
        replies: &mut Vec<u8>,
    ) -> io::Result<Range<usize>> {
        let ended = || io::Error::from(io::ErrorKind::UnexpectedEof);
        let length = match self.tls() {
            None => socket(&mut inbound.plain()[..ReadBuffers::READ_BYTES])?,
            Some(tls) => {
                if tls.peer_closed() || tls.take_failure().is_some() {
                    return Err(ended());
                }
                let length = socket(&mut tls.read_buffer(inbound)[..ReadBuffers::READ_BYTES])?;
                tls.open(inbound, length, replies)?.plain
            }
        };
        let Some(framing) = self.framing() else {
            return Ok(0..length);
        };
        let (packets, pongs) = framing.open(&mut inbound.plain()[..length]);
        if !matches!(framing.take_end(), FramingEnd::No) {
            return Err(ended());
        }
        if !pongs.is_empty() {
            replies.extend(self.seal(&pongs)?);
        }
        Ok(packets)
    }
}

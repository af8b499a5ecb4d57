//! What a socket has not taken yet: one bounded buffer that exists only while the peer is slow, or
//! a pipe during a bulk transfer.

use super::pipe::{Pipe, SpliceOutcome};
use crate::relay::socket::Socket;
use std::io;
use std::task::{Poll, ready};
use tidegate_wire::buffers::ensure_slice;

/// The size of a pointer, because idle connections have two.
#[derive(Debug)]
pub(crate) struct SendBuffer(Option<Box<Storage>>);

#[derive(Debug)]
enum Storage {
    /// The unsent rest of one read.
    Rest { bytes: Vec<u8>, sent: usize },
    /// Bytes that stay in the kernel.
    Pipe(Pipe),
}

impl SendBuffer {
    pub(crate) const fn empty() -> Self {
        Self(None)
    }

    /// Starts with bytes to send before anything else.
    pub(crate) fn starting_with(bytes: Vec<u8>) -> Self {
        if bytes.is_empty() {
            return Self(None);
        }
        Self(Some(Box::new(Storage::Rest { bytes, sent: 0 })))
    }

    /// Adds bytes to send last. Not after a pipe, because its content is unknown.
    pub(crate) fn append(&mut self, more: Vec<u8>) {
        match self.0.as_deref_mut() {
            Some(Storage::Rest { bytes, .. }) => {
                // Otherwise a pong of a few bytes would double the buffer of a slow peer.
                bytes.reserve_exact(more.len());
                bytes.extend_from_slice(&more);
            }
            Some(Storage::Pipe(_)) | None => *self = Self::starting_with(more),
        }
    }

    /// Moves the unsent bytes to `into`, to be sent with others, and returns their number.
    pub(crate) fn take_unsent(&mut self, into: &mut Vec<u8>) -> usize {
        match self.0.take().as_deref() {
            Some(Storage::Rest { bytes, sent }) => {
                let unsent = &bytes[*sent..];
                ensure_slice(into, 0, unsent.len()).copy_from_slice(unsent);
                unsent.len()
            }
            Some(Storage::Pipe(_)) | None => 0,
        }
    }

    /// Buffered memory in bytes.
    pub(crate) fn held(&self) -> usize {
        match self.0.as_deref() {
            None => 0,
            Some(Storage::Rest { bytes, .. }) => bytes.capacity(),
            Some(Storage::Pipe(pipe)) => pipe.buffered(),
        }
    }

    pub(crate) fn unsent(&self) -> usize {
        match self.0.as_deref() {
            None => 0,
            Some(Storage::Rest { bytes, sent }) => bytes.len() - sent,
            Some(Storage::Pipe(pipe)) => pipe.buffered(),
        }
    }

    /// Ready when everything has been sent.
    #[inline]
    pub(crate) fn poll_flush(&mut self, socket: &Socket) -> Poll<io::Result<()>> {
        if self.0.is_none() { Poll::Ready(Ok(())) } else { self.poll_flush_stored(socket) }
    }

    #[inline(never)]
    fn poll_flush_stored(&mut self, socket: &Socket) -> Poll<io::Result<()>> {
        match self.0.as_deref_mut() {
            None => {}
            Some(Storage::Rest { bytes, sent }) => {
                while *sent < bytes.len() {
                    *sent += ready!(socket.poll_write(&bytes[*sent..]))?;
                }
                self.0 = None;
            }
            Some(Storage::Pipe(pipe)) => ready!(pipe.poll_drain(socket))?,
        }
        Poll::Ready(Ok(()))
    }

    /// Sends `data` in one write and buffers the rest. Call it only after a ready
    /// [`Self::poll_flush`].
    pub(crate) fn poll_send(&mut self, socket: &Socket, data: &[u8]) -> io::Result<()> {
        debug_assert_eq!(self.unsent(), 0);
        // Returns an empty pipe.
        self.0 = None;
        let taken = match socket.poll_write(data) {
            Poll::Ready(taken) => taken?,
            Poll::Pending => 0,
        };
        if taken < data.len() {
            *self = Self::starting_with(data[taken..].to_vec());
        }
        Ok(())
    }

    /// Sends what the socket takes now, so that it shares a segment with what follows.
    pub(crate) fn try_send_corked(&mut self, socket: &Socket) -> io::Result<()> {
        if let Some(Storage::Rest { bytes, sent }) = self.0.as_deref_mut()
            && let Poll::Ready(taken) = socket.poll_write_corked(&bytes[*sent..])
        {
            *sent += taken?;
        }
        Ok(())
    }

    /// Moves up to `bytes_max` bytes from `source` into a pipe, for [`Self::poll_flush`] to send.
    /// The thread has `pipes` of them. Call it only after a ready [`Self::poll_flush`]. Errors
    /// are the source's.
    ///
    /// While the source has nothing, the pipe is returned.
    pub(crate) fn poll_splice(
        &mut self,
        source: &Socket,
        pipes: usize,
        bytes_max: usize,
    ) -> Poll<io::Result<SpliceOutcome>> {
        debug_assert_eq!(self.unsent(), 0);
        let mut storage = match self.0.take() {
            Some(storage) => storage,
            None => match Pipe::lend(pipes) {
                Some(pipe) => Box::new(Storage::Pipe(pipe)),
                None => return Poll::Ready(Ok(SpliceOutcome::Unknown)),
            },
        };
        let Storage::Pipe(pipe) = &mut *storage else {
            return Poll::Ready(Ok(SpliceOutcome::Unknown));
        };
        let moved = ready!(pipe.poll_fill(source, bytes_max))?;
        if moved != SpliceOutcome::Unknown {
            self.0 = Some(storage);
        }
        Poll::Ready(Ok(moved))
    }
}

#[cfg(test)]
mod tests {
    use crate::relay::forward::send_buffer::*;
    use std::io::{Read as _, Write as _};
    use std::net::{TcpListener, TcpStream};

    /// A socket on a reactor of its own, and its other end.
    fn pair() -> (Socket, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let far = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        (Socket::standalone(listener.accept().unwrap().0), far)
    }

    #[test]
    fn a_control_frame_adds_only_its_own_bytes_to_the_memory_of_a_slow_peer() {
        let mut buffer = SendBuffer::starting_with(vec![0; 30_000]);
        buffer.append(b"\x8a\0".to_vec());
        assert_eq!(buffer.held(), 30_002);
    }

    #[test]
    fn a_pipe_forwards_until_the_end_and_is_released_while_the_source_is_idle() {
        let (source, mut sender) = pair();
        let (target, mut receiver) = pair();
        let mut buffer = SendBuffer::empty();
        for round in 0..3_u8 {
            let sent = vec![round; 100_000];
            sender.write_all(&sent).unwrap();
            let mut moved = 0;
            while moved < sent.len() {
                let Poll::Ready(spliced) = buffer.poll_splice(&source, 1, usize::MAX) else {
                    assert!(buffer.0.is_none(), "an idle direction has no pipe");
                    source.fetch_events();
                    continue;
                };
                let SpliceOutcome::Bytes(length) = spliced.unwrap() else {
                    panic!("there is a pipe, and the source has not ended");
                };
                assert_eq!(buffer.held(), length);
                while buffer.poll_flush(&target).is_pending() {
                    target.fetch_events();
                }
                assert_eq!(buffer.held(), 0);
                moved += length;
            }
            let mut got = vec![9; sent.len()];
            receiver.read_exact(&mut got).unwrap();
            assert_eq!(got, sent);
        }
        drop(sender);
        let end = loop {
            match buffer.poll_splice(&source, 1, usize::MAX) {
                Poll::Ready(end) => break end.unwrap(),
                Poll::Pending => source.fetch_events(),
            }
        };
        assert_eq!(end, SpliceOutcome::Unknown, "a read tells that it is the end");
    }
}

//! The socket between a keeper and its instance: lines of JSON in whole packets.
//!
//! It passes from one process of the instance to the next, and a stream could be left in the middle
//! of a line. Sending never waits, because the other side may be suspended. Only the end of the
//! socket means that it has ended.

use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::os::fd::OwnedFd;
use std::task::{Context, Poll, ready};
use tokio::io::unix::AsyncFd;

/// Lines are collected up to this size.
const PACKET_BYTES: usize = 16 * 1024;

/// The longest line is a chain of certificates, which TLS limits to 64 KiB before base64.
const PACKET_BYTES_MAX: usize = 128 * 1024;

/// The two ends of a new socket.
pub fn socket_pair() -> io::Result<(OwnedFd, OwnedFd)> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(rustix::net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?)
}

#[derive(Debug)]
pub(in crate::relay) struct PacketSocket {
    socket: AsyncFd<OwnedFd>,
    unsent: VecDeque<Vec<u8>>,
    buffer: Vec<u8>,
}

#[derive(Debug, PartialEq, Eq)]
pub(in crate::relay) enum Transfer<T> {
    /// The messages of one packet that this release knows.
    Received(Vec<T>),
    /// Nothing is left to send.
    Flushed,
    Closed,
}

impl PacketSocket {
    #[expect(
        deprecated,
        reason = "the successor of `AsyncFd::new` is unsafe, and this owns its descriptor"
    )]
    pub(in crate::relay) fn new(socket: OwnedFd) -> io::Result<Self> {
        let buffer = vec![0; PACKET_BYTES_MAX];
        Ok(Self { socket: AsyncFd::new(socket)?, unsent: VecDeque::new(), buffer })
    }

    pub(in crate::relay) fn push(&mut self, message: &impl Serialize) {
        let mut line = serde_json::to_vec(message).expect("the messages have no maps");
        line.push(b'\n');
        match self.unsent.back_mut() {
            Some(packet) if packet.len() + line.len() <= PACKET_BYTES => packet.append(&mut line),
            _ => self.unsent.push_back(line),
        }
    }

    /// The packets that wait for the other side.
    pub(in crate::relay) fn backlog(&self) -> usize {
        self.unsent.len()
    }

    /// Sends and receives until there is something to report. Cancel-safe.
    pub(in crate::relay) async fn transfer<T: DeserializeOwned>(&mut self) -> Transfer<T> {
        poll_fn(|task| {
            if self.backlog() > 0 && self.poll_flush(task).is_ready() {
                return Poll::Ready(Transfer::Flushed);
            }
            let packet = ready!(self.poll_receive(task));
            let lines = packet.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
            let messages = lines.filter_map(|line| serde_json::from_slice(line).ok()).collect();
            Poll::Ready(if packet.is_empty() {
                Transfer::Closed
            } else {
                Transfer::Received(messages)
            })
        })
        .await
    }

    fn poll_flush(&mut self, task: &mut Context<'_>) -> Poll<()> {
        while self.backlog() > 0 {
            let Ok(mut ready) = ready!(self.socket.poll_write_ready(task)) else { break };
            if !send_all(self.socket.get_ref(), &mut self.unsent) {
                ready.clear_ready();
            }
        }
        Poll::Ready(())
    }

    /// The packet is empty at the end.
    fn poll_receive(&mut self, task: &mut Context<'_>) -> Poll<&[u8]> {
        while let Ok(mut ready) = ready!(self.socket.poll_read_ready(task)) {
            match rustix::net::recv(&self.socket, &mut self.buffer[..], RecvFlags::DONTWAIT) {
                Ok((bytes, _)) => return Poll::Ready(&self.buffer[..bytes]),
                Err(Errno::AGAIN) => ready.clear_ready(),
                // A peer that has left packets unread causes one reset. Its own are still there.
                Err(Errno::INTR | Errno::CONNRESET) => {}
                Err(_) => break,
            }
        }
        Poll::Ready(&[])
    }

    /// Sends what the socket takes now, and returns it.
    pub(in crate::relay) fn into_socket(mut self) -> OwnedFd {
        send_all(self.socket.get_ref(), &mut self.unsent);
        self.socket.into_inner()
    }
}

/// `false`: the socket is full. If the other side has ended, the next read shows that.
fn send_all(socket: &OwnedFd, unsent: &mut VecDeque<Vec<u8>>) -> bool {
    while let Some(packet) = unsent.front() {
        match rustix::net::send(socket, packet, SendFlags::DONTWAIT | SendFlags::NOSIGNAL) {
            Err(Errno::AGAIN) => return false,
            Err(Errno::INTR) => {}
            Ok(_) | Err(_) => drop(unsent.pop_front()),
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair() -> (PacketSocket, PacketSocket) {
        let (one, other) = socket_pair().unwrap();
        (PacketSocket::new(one).unwrap(), PacketSocket::new(other).unwrap())
    }

    #[tokio::test]
    async fn the_next_process_reads_on_where_the_former_one_has_stopped() {
        let (mut keeper, mut instance) = pair();
        (0..200_000_u32).for_each(|number| keeper.push(&number));
        let send = async move {
            assert_eq!(keeper.transfer::<u32>().await, Transfer::Flushed);
        };
        let receive = async move {
            let mut all = Vec::new();
            while let Transfer::<u32>::Received(numbers) = instance.transfer().await {
                all.extend(numbers);
                instance = PacketSocket::new(instance.into_socket()).unwrap();
            }
            all
        };
        assert!(tokio::join!(send, receive).1.into_iter().eq(0..200_000));
    }

    #[tokio::test]
    async fn an_unknown_message_is_skipped_and_the_last_ones_outlive_their_sender() {
        let (mut keeper, mut instance) = pair();
        instance.push(&"never read");
        assert_eq!(instance.transfer::<u32>().await, Transfer::Flushed);
        keeper.push(&"of a later release");
        keeper.push(&7);
        drop(keeper.into_socket());
        assert_eq!(instance.transfer::<u32>().await, Transfer::Received(vec![7]));
        assert_eq!(instance.transfer::<u32>().await, Transfer::Closed);
    }
}

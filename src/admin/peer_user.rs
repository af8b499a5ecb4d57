//! Finds the user of this host who has opened a connection to the admin API.
//!
//! The kernel looks up the peer's socket by its addresses (`sock_diag(7)`), which needs no
//! privilege and takes the same time with any number of connections. Reading `/proc/net/tcp` would
//! take seconds on a large instance.

use netlink_packet_core::{NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload};
use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::constants::{
    AF_INET, AF_INET6, IPPROTO_TCP, TCP_ESTABLISHED, TCP_FIN_WAIT1, TCP_FIN_WAIT2,
};
use netlink_packet_sock_diag::inet::{
    ExtensionFlags, InetRequest, InetResponseHeader, SocketId, StateFlags,
};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};
use std::io;
use std::net::SocketAddr;
use std::sync::OnceLock;
use tokio::net::TcpStream;

/// `INET_DIAG_NOCOOKIE`: the socket is identified by its addresses alone.
const NO_COOKIE: [u8; 8] = [0xff; 8];

/// The kernel reports this id for every user who has none in the user namespace of this process.
const OVERFLOW_UID: u32 = 65_534;

/// Room for the reply about one socket, which has less than 200 bytes.
const REPLY_BYTES_MAX: usize = 1024;

/// Who is at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerUser {
    /// Root, or the user of this process. Both can control the process anyway.
    Operator,
    /// Another user of this host.
    Other,
    /// The peer is on another host or has closed its socket, or the kernel cannot be asked.
    Unknown,
}

/// The other end of a connection. Its user is looked up once, when a request first depends on it.
#[derive(Clone, Debug)]
pub(super) struct AdminPeer {
    pub(super) addr: SocketAddr,
    /// The address and the inode of the accepted socket. `None`: the kernel has not named them.
    accepted: Option<(SocketAddr, u64)>,
    user: OnceLock<PeerUser>,
}

impl AdminPeer {
    pub(super) fn new(stream: &TcpStream, addr: SocketAddr) -> Self {
        let inode = rustix::fs::fstat(stream).ok().map(|status| status.st_ino);
        Self { addr, accepted: stream.local_addr().ok().zip(inode), user: OnceLock::new() }
    }

    pub(super) fn user(&self) -> PeerUser {
        *self.user.get_or_init(|| match self.user_id() {
            Ok(0) => PeerUser::Operator,
            Ok(OVERFLOW_UID) if !has_all_users() => PeerUser::Unknown,
            Ok(id) if id == rustix::process::geteuid().as_raw() => PeerUser::Operator,
            Ok(_) => PeerUser::Other,
            Err(error) => {
                tracing::debug!(%error, "cannot find the user of an admin connection");
                PeerUser::Unknown
            }
        })
    }

    fn user_id(&self) -> io::Result<u32> {
        let (local, inode) = self.accepted.ok_or(io::ErrorKind::NotConnected)?;
        let socket = look_up(self.addr, local)?;
        // A socket that its process has closed has no inode, and is reported as root's. Without a
        // connection, the kernel reports whichever socket listens on the peer's port. A peer that
        // has only ended its sending, as `nc -N` does, still has its socket.
        let is_connected = matches!(socket.state, TCP_ESTABLISHED | TCP_FIN_WAIT1 | TCP_FIN_WAIT2);
        if !is_connected || socket.inode == 0 {
            return Err(io::ErrorKind::NotConnected.into());
        }
        // After a reset, the same addresses may belong to a connection of another user. The
        // accepted socket is then no longer found under them.
        if u64::from(look_up(local, self.addr)?.inode) != inode {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        Ok(socket.uid)
    }
}

/// The TCP socket of this host with the address `from` that is connected to `to`.
fn look_up(from: SocketAddr, to: SocketAddr) -> io::Result<InetResponseHeader> {
    let kernel = rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    )?;
    rustix::net::send(&kernel, &request(from, to), SendFlags::empty())?;
    // The kernel has replied by the time that `send` returns.
    let mut reply = [0; REPLY_BYTES_MAX];
    let (length, _) = rustix::net::recv(&kernel, &mut reply, RecvFlags::DONTWAIT)?;
    let reply = NetlinkMessage::deserialize(&reply[..length]).map_err(io::Error::other)?;
    match reply.payload {
        NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(found)) => Ok(found.header),
        NetlinkPayload::Error(error) => Err(error.to_io()),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

fn request(from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let source_address = from.ip().to_canonical();
    let request = InetRequest {
        family: if source_address.is_ipv4() { AF_INET } else { AF_INET6 },
        protocol: IPPROTO_TCP,
        extensions: ExtensionFlags::empty(),
        states: StateFlags::all(),
        socket_id: SocketId {
            source_port: from.port(),
            destination_port: to.port(),
            source_address,
            destination_address: to.ip().to_canonical(),
            interface_id: 0,
            cookie: NO_COOKIE,
        },
    };
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST;
    let mut message = NetlinkMessage::new(header, SockDiagMessage::InetRequest(request).into());
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    bytes
}

/// Whether every user of the host has an id in the user namespace of this process.
fn has_all_users() -> bool {
    let map = std::fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    map.split_whitespace().eq(["0", "0", "4294967295"])
}

#[cfg(test)]
mod tests {
    use super::*;
    use socket2::{Domain, Socket, Type};
    use std::net::Shutdown;
    use std::time::Duration;
    use tokio::net::TcpListener;

    /// The client's end of a connection from this address, and the server's.
    async fn connection(
        listener: &TcpListener,
        from: SocketAddr,
    ) -> (Socket, TcpStream, AdminPeer) {
        let client = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        client.set_reuse_address(true).unwrap();
        client.bind(&from.into()).unwrap();
        client.connect(&listener.local_addr().unwrap().into()).unwrap();
        let (server, addr) = listener.accept().await.unwrap();
        let peer = AdminPeer::new(&server, addr);
        (client, server, peer)
    }

    fn any_port() -> SocketAddr {
        ([127, 0, 0, 1], 0).into()
    }

    /// A child that another test is starting may hold a copy of a closed socket for a moment.
    fn becomes_unknown(peer: &AdminPeer) -> bool {
        (0..1_000_000).any(|_| peer.clone().user() == PeerUser::Unknown)
    }

    #[tokio::test]
    async fn the_own_user_is_recognised_until_it_has_closed_its_socket() {
        let listener = TcpListener::bind(any_port()).await.unwrap();
        let (client, _server, peer) = connection(&listener, any_port()).await;
        assert_eq!(peer.clone().user(), PeerUser::Operator);
        client.shutdown(Shutdown::Write).unwrap();
        assert_eq!(peer.clone().user(), PeerUser::Operator);
        drop(client);
        assert!(becomes_unknown(&peer));
    }

    #[tokio::test]
    async fn a_reset_connection_does_not_get_the_user_of_the_next_one_with_its_addresses() {
        let listener = TcpListener::bind(any_port()).await.unwrap();
        let (client, _server, reset) = connection(&listener, any_port()).await;
        client.set_linger(Some(Duration::ZERO)).unwrap();
        drop(client);
        assert!(becomes_unknown(&reset));
        let (_client, _server, next) = connection(&listener, reset.addr).await;
        assert_eq!(next.user(), PeerUser::Operator);
        assert_eq!(reset.user(), PeerUser::Unknown);
    }
}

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

impl PeerUser {
    pub(super) fn of(stream: &TcpStream) -> Self {
        match user_id(stream) {
            Ok(0) => Self::Operator,
            Ok(OVERFLOW_UID) if !has_all_users() => Self::Unknown,
            Ok(id) if id == rustix::process::geteuid().as_raw() => Self::Operator,
            Ok(_) => Self::Other,
            Err(error) => {
                tracing::debug!(%error, "cannot find the user of an admin connection");
                Self::Unknown
            }
        }
    }
}

fn user_id(stream: &TcpStream) -> io::Result<u32> {
    let socket = look_up(stream.peer_addr()?, stream.local_addr()?)?;
    // A socket that its process has closed has no inode, and is reported as root's. Without a
    // connection, the kernel reports whichever socket listens on the peer's port. A peer that has
    // only ended its sending, as `nc -N` does, still has its socket.
    let is_connected = matches!(socket.state, TCP_ESTABLISHED | TCP_FIN_WAIT1 | TCP_FIN_WAIT2);
    if !is_connected || socket.inode == 0 {
        return Err(io::ErrorKind::NotConnected.into());
    }
    // Fails after a reset, when the peer's port may have gone to a connection of another user.
    stream.peer_addr()?;
    Ok(socket.uid)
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
    use std::net::Shutdown;
    use tokio::net::TcpListener;

    /// The client's end of a connection, and the server's.
    async fn connection() -> (std::net::TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        (client, listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn the_own_user_is_recognised_until_it_has_closed_its_socket() {
        let (client, server) = connection().await;
        assert_eq!(PeerUser::of(&server), PeerUser::Operator);
        client.shutdown(Shutdown::Write).unwrap();
        assert_eq!(PeerUser::of(&server), PeerUser::Operator);
        drop(client);
        // A child that another test is starting may hold a copy of the socket for a moment.
        let mut users = std::iter::repeat_with(|| PeerUser::of(&server)).take(1_000_000);
        assert!(users.any(|user| user == PeerUser::Unknown));
    }
}

//! Binds one socket per worker to the same port, so that the kernel spreads new connections without
//! a shared queue.

use super::settings::Settings;
use crate::relay;
use socket2::{Domain, Protocol, SockRef, Socket, Type};
use std::io;
use std::net::{SocketAddr, TcpListener};
use tidegate_runtime::local_addresses;
use tidegate_tier::sockets::buffers::BufferBound;

/// A listener's address cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error("listener {listener}: cannot bind {addr}{}", local_addresses::hint_on_port(.addr, .source))]
pub struct BindError {
    /// The listener.
    pub listener: String,
    /// The address that could not be bound.
    pub addr: SocketAddr,
    /// The system's error.
    pub source: io::Error,
}

/// Binds `count` sockets to one port. `is_port_ours`: another listener of this instance has the
/// port on another address. With `acme`, call [`listen`] once there is a certificate.
pub fn bind_all(
    settings: &Settings,
    count: usize,
    is_port_ours: bool,
) -> Result<Vec<TcpListener>, BindError> {
    let failed =
        |source| BindError { listener: settings.name.clone(), addr: settings.bind, source };
    let mut addr = settings.bind;
    // Two processes that both set SO_REUSEPORT share a port silently, and half of the clients reach
    // the wrong one. One bind without it makes a second instance on the same address fail at
    // start. That socket does not listen, or closing it would reset clients.
    if addr.port() != 0 && !is_port_ours {
        drop(bind(addr, false).map_err(failed)?);
    }
    let mut sockets = Vec::with_capacity(count);
    for _ in 0..count {
        let socket = bind(addr, true).map_err(failed)?;
        if !settings.has_acme() {
            listen(&socket, settings).map_err(failed)?;
        }
        addr = socket.local_addr().map_err(failed)?;
        sockets.push(socket);
    }
    Ok(sockets)
}

fn bind(addr: SocketAddr, share: bool) -> io::Result<TcpListener> {
    let socket =
        Socket::new(Domain::for_address(addr), Type::STREAM.nonblocking(), Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(share)?;
    if addr.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.bind(&addr.into())?;
    Ok(socket.into())
}

/// Listens on a bound socket with these settings. A second call changes them, and keeps the
/// connections in the queue.
pub fn listen(socket: &TcpListener, settings: &Settings) -> io::Result<()> {
    // Linux copies these options from the listening socket to every accepted one, which saves
    // system calls per connection.
    let socket = SockRef::from(socket);
    socket.set_tcp_nodelay(true)?;
    let idle = settings.relay.tcp_keepalive;
    if idle.is_zero() {
        relay::disable_keep_alive(&*socket)?;
    } else {
        relay::keep_alive(&*socket, idle)?;
    }
    relay::bound_unsent(&*socket, BufferBound::INITIAL.unsent(settings.relay.socket_buffer))?;
    socket.listen(i32::try_from(settings.backlog).unwrap_or(i32::MAX))
}

/// Whether two listeners share a port of the host: on the same address, or because one has all
/// addresses.
pub fn share_port(one: SocketAddr, other: SocketAddr) -> bool {
    let has_all = one.ip().is_unspecified() || other.ip().is_unspecified();
    one.port() == other.port() && (has_all || one.ip() == other.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(bind: &str) -> Settings {
        Settings::on(bind.parse().unwrap())
    }

    fn bind_all(settings: &Settings, count: usize) -> Result<Vec<TcpListener>, BindError> {
        super::bind_all(settings, count, false)
    }

    #[test]
    fn all_workers_share_one_port() {
        let sockets = bind_all(&settings("127.0.0.1:0"), 3).unwrap();
        let ports: Vec<_> =
            sockets.iter().map(|socket| socket.local_addr().unwrap().port()).collect();
        assert_eq!(ports, vec![ports[0]; 3]);
    }

    #[test]
    fn a_port_that_another_instance_shares_among_its_workers_is_taken() {
        let first = bind_all(&settings("127.0.0.1:0"), 2).unwrap();
        let addr = first[0].local_addr().unwrap().to_string();
        let error = bind_all(&settings(&addr), 2).unwrap_err();
        assert_eq!(error.source.kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn the_socket_that_tests_a_port_accepts_no_client() {
        let socket = bind(([127, 0, 0, 1], 0).into(), false).unwrap();
        let error = std::net::TcpStream::connect(socket.local_addr().unwrap()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[test]
    fn ipv6_leaves_the_ipv4_port_to_others() {
        if crate::listener::machine::lacks_ipv6() {
            return;
        }
        let is_left = |_| {
            let first = bind_all(&settings("[::]:0"), 1).unwrap();
            let port = first[0].local_addr().unwrap().port();
            bind_all(&settings(&format!("0.0.0.0:{port}")), 1).is_ok()
        };
        // A port that is free in IPv6 may be in use in IPv4. A socket for both would block every
        // one.
        assert!((0..10).any(is_left));
    }
}

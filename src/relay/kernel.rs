//! Socket options: keepalive, the size of kernel buffers, and when the other side closed.

use nix::sys::socket::getsockopt;
use rustix::net::sockopt::{
    set_socket_keepalive, set_socket_recv_buffer_size, set_tcp_keepcnt, set_tcp_keepidle,
    set_tcp_keepintvl, set_tcp_quickack, set_tcp_user_timeout,
};
use socket2::SockRef;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

/// Unanswered keepalive probes after which a peer counts as dead.
const PROBES: u32 = 3;

/// Size of the receive buffer in sixteenths of `socket_buffer`; the kernel adds as much again for its own bookkeeping. Brokers are near:
/// with a round trip of 1 ms, 208 KiB allow 200 MB/s per connection.
const RECEIVED_PARTS: usize = 13;

/// Sends the first keepalive probe after `idle`, and the next ones at intervals of a sixth of that (1 s to 60 s). Unacknowledged data has
/// the same time limit, so a dead peer is found after `idle` and three intervals, whatever was sent.
///
/// On Linux the user timeout (RFC 5482) overrides the number of probes (`tcp_keepalive_timer`), so it ends when the last probe has gone
/// unanswered. If it were shorter, one lost packet could close a connection.
pub fn keep_alive(socket: impl AsFd, idle: Duration) -> io::Result<()> {
    let interval = (idle / 6).clamp(Duration::from_secs(1), Duration::from_secs(60));
    set_socket_keepalive(&socket, true)?;
    set_tcp_keepidle(&socket, idle)?;
    set_tcp_keepintvl(&socket, interval)?;
    set_tcp_keepcnt(&socket, PROBES)?;
    let dead_after = idle + interval * PROBES;
    set_tcp_user_timeout(&socket, u32::try_from(dead_after.as_millis()).unwrap_or(u32::MAX))?;
    Ok(())
}

/// Reverts [`keep_alive`].
pub fn disable_keep_alive(socket: impl AsFd) -> io::Result<()> {
    set_socket_keepalive(&socket, false)?;
    clear_user_timeout(socket)
}

/// For connections with bulk transfers.
pub(super) fn bound_kernel_buffers(socket: impl AsFd, bytes: usize) -> io::Result<()> {
    bound_unsent(&socket, bytes)?;
    set_socket_recv_buffer_size(&socket, bytes / 16 * RECEIVED_PARTS)?;
    Ok(())
}

mod options {
    use nix::sys::socket::sockopt::GetStruct;
    use nix::{getsockopt_impl, libc};

    /// The beginning of `struct tcp_info`, whose length depends on the kernel and on the C library.
    #[derive(Clone, Copy)]
    pub(super) struct TcpInfo;

    getsockopt_impl!(TcpInfo, libc::IPPROTO_TCP, libc::TCP_INFO, [u32; 15], GetStruct<[u32; 15]>);
}

/// What the kernel knows of a connection whose other side has closed; `None` of one that is open.
pub(super) struct PeerClose {
    /// It did so with a reset.
    pub(super) is_reset: bool,
    /// How long ago the last bytes were sent from here. If there were none, since the connection was opened.
    pub(super) since_sent: Duration,
    /// How long ago its last segment came: its FIN.
    pub(super) since_received: Duration,
}

impl PeerClose {
    pub(super) fn of(socket: impl AsFd) -> io::Result<Option<Self>> {
        // States of the kernel's `tcp_states.h`.
        const CLOSE: u8 = 7;
        const CLOSE_WAIT: u8 = 8;
        let [first, .., last_sent_ms, _, _, last_ack_received_ms] =
            getsockopt(&socket, options::TcpInfo)?;
        let [state, ..] = first.to_ne_bytes();
        Ok(matches!(state, CLOSE | CLOSE_WAIT).then(|| Self {
            is_reset: state == CLOSE,
            since_sent: Duration::from_millis(last_sent_ms.into()),
            since_received: Duration::from_millis(last_ack_received_ms.into()),
        }))
    }
}

/// Sends the ACK now instead of with the next data.
pub(super) fn acknowledge(socket: impl AsFd) -> io::Result<()> {
    Ok(set_tcp_quickack(socket, true)?)
}

/// Disables the user timeout, so that tidegate detects dead peers itself. The kernel also counts the time in which a small window fills up
/// again and again (`tcp_ack_probe` resets the timer only if there is room for the whole next segment), so it would close slow readers.
pub(super) fn clear_user_timeout(socket: impl AsFd) -> io::Result<()> {
    Ok(set_tcp_user_timeout(socket, 0)?)
}

/// Limits the unsent bytes in the kernel's send buffer. The socket is writable again when half of them have been sent. Accepted sockets
/// inherit this from the listening one.
pub fn bound_unsent(socket: impl AsFd, bytes: usize) -> io::Result<()> {
    let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
    SockRef::from(&socket).set_tcp_notsent_lowat(bytes)
}

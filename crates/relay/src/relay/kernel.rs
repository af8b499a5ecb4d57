//! Socket options: keepalive, the size of kernel buffers, whether the other side answers, and when it closed.

use nix::sys::socket::{getsockopt, setsockopt};
use rustix::net::sockopt::{
    set_socket_keepalive, set_socket_recv_buffer_size, set_tcp_keepcnt, set_tcp_keepidle,
    set_tcp_keepintvl, set_tcp_quickack, set_tcp_user_timeout, tcp_user_timeout,
};
use socket2::SockRef;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;
use tidegate_tier::closing::down::{HostProbing, HostReading, Unacknowledged};

/// Unacknowledged keepalive probes after which a peer counts as dead.
const PROBES: u32 = 3;

/// The receive buffer is bounded only for peers whose least round trip is shorter. For them the default allows 100 MB/s or more, and the
/// kernel would grow the buffer to many megabytes. A distant peer needs those, and a bound cannot be lifted again reliably.
const NEAR_ROUND_TRIP: Duration = Duration::from_millis(2);

/// Size of the receive buffer in sixteenths of `socket_buffer`; the kernel adds as much again for its own bookkeeping.
const RECEIVED_PARTS: usize = 13;

/// The most that Linux accepts (include/net/tcp.h, `MAX_TCP_KEEPCNT`).
const PROBES_MAX: u32 = 127;

/// The longest idle time that Linux accepts (`MAX_TCP_KEEPIDLE`). It has the same limit for the interval.
const IDLE_MAX: Duration = Duration::from_secs(32_767);

/// Without a user timeout, Linux retransmits for at least this long (`tcp_retries2` of 15: 924 s).
const RETRANSMISSION_TIME: Duration = Duration::from_secs(900);

/// When the kernel probes a peer, and when it gives up on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TcpKeepalive {
    idle: Duration,
    interval: Duration,
    probes: u32,
    /// The limit for unacknowledged data (RFC 5482); zero: the kernel's own. On Linux it overrides the number of probes
    /// (`tcp_keepalive_timer`), so it must not end before the last probe has gone unanswered: one lost packet could close a connection.
    user_timeout: Duration,
}

impl TcpKeepalive {
    /// Sends the first probe after `idle`, and the next ones at intervals of a sixth of that (1 s to 60 s). Unacknowledged data has the
    /// same time limit, so a dead peer is found after `idle` and three intervals, whatever was sent.
    pub(super) fn after(idle: Duration) -> Self {
        let interval = (idle / 6).clamp(Duration::from_secs(1), Duration::from_secs(60));
        // Beyond the kernel's limit the probes begin earlier, but the peer has all of its time to answer.
        let user_timeout = idle + interval * PROBES;
        Self { idle: idle.min(IDLE_MAX), interval, probes: PROBES, user_timeout }
    }

    /// The same for a peer that may answer nothing for `silence`. The probes begin as early and are at most `idle` apart, because they also
    /// keep NAT and balancers on the way from forgetting the connection.
    ///
    /// The user timeout is used only to extend the kernel's own limit. A shorter one would close a slow reader whose window stays closed,
    /// even while it answers the kernel and sends pings.
    pub(super) fn allowing(self, silence: Duration) -> Self {
        let probing_s = silence.saturating_sub(self.idle).as_secs() + 1;
        let interval_s =
            probing_s.div_ceil(PROBES.into()).min(self.idle.as_secs()).max(self.interval.as_secs());
        let probes = u32::try_from(probing_s.div_ceil(interval_s)).unwrap_or(u32::MAX);
        let needs_user_timeout = silence > RETRANSMISSION_TIME || probes > PROBES_MAX;
        Self {
            idle: self.idle,
            interval: Duration::from_secs(interval_s),
            probes: probes.clamp(PROBES, PROBES_MAX),
            user_timeout: if needs_user_timeout { silence } else { Duration::ZERO },
        }
    }

    /// For [`set_probes`]. It has as many probes as possible, so that tidegate closes the connections at its rate, and not the kernel all at once.
    ///
    /// It probes at least as often as the `usual` one, whose user timeout stays in force and counts on that.
    pub(super) fn of_host(probing: HostProbing, usual: Option<Self>) -> Self {
        Self {
            idle: usual.map_or(Duration::MAX, |usual| usual.idle).min(probing.idle()),
            interval: usual.map_or(Duration::MAX, |usual| usual.interval).min(probing.interval()),
            probes: PROBES_MAX,
            user_timeout: Duration::ZERO,
        }
    }

    pub(super) fn apply(self, socket: impl AsFd) -> io::Result<()> {
        set_socket_keepalive(&socket, true)?;
        // The limits first: a new idle time that has passed already makes the kernel check them at once.
        let user_timeout_ms = i32::try_from(self.user_timeout.as_millis()).unwrap_or(i32::MAX);
        set_tcp_keepcnt(&socket, self.probes)?;
        set_tcp_user_timeout(&socket, user_timeout_ms.unsigned_abs())?;
        set_tcp_keepintvl(&socket, self.interval)?;
        set_tcp_keepidle(&socket, self.idle)?;
        Ok(())
    }
}

/// Changes when the kernel probes, or turns that off. The user timeout stays as it is.
pub(super) fn set_probes(socket: impl AsFd, keepalive: Option<TcpKeepalive>) -> io::Result<()> {
    // Off meanwhile, so that the kernel never judges the probes that are out by a mixture of both settings.
    set_socket_keepalive(&socket, false)?;
    if let Some(TcpKeepalive { idle, interval, probes, .. }) = keepalive {
        set_tcp_keepcnt(&socket, probes)?;
        set_tcp_keepintvl(&socket, interval)?;
        set_socket_keepalive(&socket, true)?;
        // Last, because only this option counts the silence so far, and probes at once if that is long enough.
        set_tcp_keepidle(&socket, idle)?;
    }
    Ok(())
}

/// How long the other side has been silent, and what waits for its acknowledgement.
pub(super) fn host_reading(socket: impl AsFd) -> io::Result<HostReading> {
    let [first, _, pause_us, .., last_sent_ms, _, last_data_received_ms, last_ack_received_ms] =
        getsockopt(&socket, options::TcpInfo)?;
    let [_state, _congestion, retransmissions, probes] = first.to_ne_bytes();
    let unanswered = match retransmissions {
        0 => Unacknowledged::Probes(probes),
        count => Unacknowledged::Retransmissions {
            count,
            ago: Duration::from_millis(last_sent_ms.into()),
            pause: Duration::from_micros(pause_us.into()),
        },
    };
    let silent_ms = last_data_received_ms.min(last_ack_received_ms);
    Ok(HostReading { silent_for: Duration::from_millis(silent_ms.into()), unanswered })
}

/// Probes the peer after `idle`, and closes the connection if it answers nothing for one and a half times as long.
pub fn keep_alive(socket: impl AsFd, idle: Duration) -> io::Result<()> {
    TcpKeepalive::after(idle).apply(socket)
}

/// For a socket that is about to be closed. A user timeout also applies after that, in place of the kernel's limit of about 100 s
/// (`tcp_orphan_retries`). With a long one, the socket of a dead peer would stay for hours, with its buffer and counted by no limit.
pub(super) fn clear_long_user_timeout(socket: impl AsFd) -> io::Result<()> {
    let timeout = Duration::from_millis(tcp_user_timeout(&socket)?.into());
    if timeout > RETRANSMISSION_TIME { clear_user_timeout(socket) } else { Ok(()) }
}

/// Reverts [`keep_alive`].
pub fn disable_keep_alive(socket: impl AsFd) -> io::Result<()> {
    set_socket_keepalive(&socket, false)?;
    clear_user_timeout(socket)
}

/// For connections with bulk transfers.
pub(super) fn bound_kernel_buffers(socket: impl AsFd, bytes: usize) -> io::Result<()> {
    bound_unsent(&socket, bytes)?;
    let [.., least_round_trip_us] = getsockopt(&socket, options::TcpInfoToMinRtt)?;
    if Duration::from_micros(least_round_trip_us.into()) < NEAR_ROUND_TRIP {
        let received = bytes / 16 * RECEIVED_PARTS;
        set_socket_recv_buffer_size(&socket, received)?;
        // A fixed buffer ends the kernel's tuning, and the window would stay as small as it is now.
        setsockopt(&socket, options::WindowClamp, &received)?;
    }
    Ok(())
}

/// How many bytes a write could pass to the kernel now, at least. `unsent_max` is the socket's limit from [`bound_unsent`].
pub(super) fn send_room(socket: impl AsFd, unsent_max: usize) -> io::Result<usize> {
    let [_, _, _, buffer_size, _, queued] = getsockopt(&socket, options::MemoryInfo)?;
    // The kernel counts its own bookkeeping against the buffer.
    let in_buffer = buffer_size.saturating_sub(queued) as usize / 8 * 7;
    let below_limit = unsent_max.saturating_sub(queued as usize);
    if below_limit >= in_buffer.min(unsent_max / 4) {
        return Ok(in_buffer.min(below_limit));
    }
    // The bytes that are under way are queued, too. On a long link they are most of the queue, and worth a second system call.
    let [.., unsent, _] = getsockopt(&socket, options::TcpInfoToMinRtt)?;
    Ok(in_buffer.min(unsent_max.saturating_sub(unsent as usize)))
}

mod options {
    use nix::sys::socket::sockopt::{GetStruct, SetUsize};
    use nix::{getsockopt_impl, libc, setsockopt_impl};

    /// The beginning of `struct tcp_info`, whose length depends on the kernel and on the C library.
    #[derive(Clone, Copy)]
    pub(super) struct TcpInfo;

    getsockopt_impl!(TcpInfo, libc::IPPROTO_TCP, libc::TCP_INFO, [u32; 15], GetStruct<[u32; 15]>);

    /// The same up to `tcpi_min_rtt`, which Linux has had since 4.6.
    #[derive(Clone, Copy)]
    pub(super) struct TcpInfoToMinRtt;

    getsockopt_impl!(
        TcpInfoToMinRtt,
        libc::IPPROTO_TCP,
        libc::TCP_INFO,
        [u32; 38],
        GetStruct<[u32; 38]>
    );

    /// The first numbers of `SO_MEMINFO`, up to `SK_MEMINFO_WMEM_QUEUED`. Linux has had it since 4.12.
    #[derive(Clone, Copy)]
    pub(super) struct MemoryInfo;

    getsockopt_impl!(MemoryInfo, libc::SOL_SOCKET, libc::SO_MEMINFO, [u32; 6], GetStruct<[u32; 6]>);

    #[derive(Clone, Copy)]
    pub(super) struct WindowClamp;

    setsockopt_impl!(WindowClamp, libc::IPPROTO_TCP, libc::TCP_WINDOW_CLAMP, usize, SetUsize);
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

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::net::sockopt::{tcp_keepcnt, tcp_keepidle, tcp_keepintvl};
    use std::net::TcpListener;

    /// Reads the options back, because the kernel refuses values out of its range.
    #[test]
    fn the_kernel_gives_up_on_a_silent_peer_soon_after_the_allowed_time_and_never_before() {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let seconds = Duration::from_secs;
        for idle in [1, 25, 60].map(seconds) {
            for silence in [1, 25, 61, 100, 460, 900, 901, 1810, 7200, 655_950].map(seconds) {
                let keepalive = TcpKeepalive::after(idle).allowing(silence);
                keepalive.apply(&socket).unwrap();
                let (interval, probes) =
                    (tcp_keepintvl(&socket).unwrap(), tcp_keepcnt(&socket).unwrap());
                let (if_idle, with_pending_data) = match tcp_user_timeout(&socket).unwrap() {
                    0 => (idle + interval * probes, RETRANSMISSION_TIME),
                    ms => (Duration::from_millis(ms.into()), Duration::from_millis(ms.into())),
                };
                assert!(if_idle >= silence && with_pending_data >= silence, "{keepalive:?}");
                assert!(if_idle <= silence.max(idle) + interval * PROBES, "{keepalive:?}");
                assert_eq!(tcp_keepidle(&socket).unwrap(), idle);
                assert!(interval <= idle && probes >= PROBES, "{keepalive:?}");
            }
        }
    }

    #[test]
    fn the_kernel_accepts_the_longest_idle_time_of_a_configuration() {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let day = Duration::from_secs(86_400);
        for keepalive in [TcpKeepalive::after(day), TcpKeepalive::after(day).allowing(7 * day)] {
            keepalive.apply(&socket).unwrap();
            assert_eq!(tcp_keepidle(&socket).unwrap(), IDLE_MAX);
            assert!(Duration::from_millis(tcp_user_timeout(&socket).unwrap().into()) > day);
        }
    }

    /// A socket without a connection has no round trip yet, which counts as a long one.
    #[test]
    fn the_receive_buffer_is_bounded_only_for_a_peer_that_is_known_to_be_near() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let is_bounded = |socket: SockRef<'_>| {
            bound_kernel_buffers(&*socket, 16 * 1024).unwrap();
            assert_eq!(socket.tcp_notsent_lowat().unwrap(), 16 * 1024);
            socket.recv_buffer_size().unwrap() == 2 * 13 * 1024
        };
        let unconnected = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None);
        assert!(!is_bounded((&unconnected.unwrap()).into()));
        // A busy machine can stretch a single handshake.
        let connect = || std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        assert!((0..20).any(|_| is_bounded((&connect()).into())));
    }

    #[test]
    fn the_kernel_takes_as_much_as_it_has_reported_room_for() {
        for (buffer_size, unsent_max) in [(40_000, 1 << 20), (200_000, 65_536), (200_000, 262_144)]
        {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let stream = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
            let socket = SockRef::from(&stream);
            socket.set_nonblocking(true).unwrap();
            socket.set_send_buffer_size(buffer_size).unwrap();
            bound_unsent(&stream, unsent_max).unwrap();
            let mut taken = 0;
            // Nobody reads, so the room ends.
            while let room @ 1.. = send_room(&stream, unsent_max).unwrap() {
                assert_eq!(socket.send(&vec![0; room]).unwrap(), room);
                taken += room;
            }
            assert!(taken >= buffer_size.min(unsent_max), "{taken}");
        }
    }

    #[test]
    fn a_closed_socket_keeps_only_a_short_user_timeout() {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let usual = TcpKeepalive::after(Duration::from_secs(60));
        for (keepalive, left_ms) in
            [(usual, 90_000), (usual.allowing(Duration::from_secs(1810)), 0)]
        {
            keepalive.apply(&socket).unwrap();
            clear_long_user_timeout(&socket).unwrap();
            assert_eq!(tcp_user_timeout(&socket).unwrap(), left_ms);
        }
    }
}

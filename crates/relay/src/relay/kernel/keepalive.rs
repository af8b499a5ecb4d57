//! The socket options of TCP keepalive: when a peer is probed, and when the kernel gives up on it.

use super::info::host_reading;
use rustix::net::sockopt::{
    set_socket_keepalive, set_tcp_keepcnt, set_tcp_keepidle, set_tcp_keepintvl,
    set_tcp_user_timeout, tcp_user_timeout,
};
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;
use tidegate_tier::closing::down::HostProbing;
use tidegate_tier::sockets::keepalive::{KeepaliveTiming, KeepaliveTurn, PROBES};

/// How far the kernel's own times lie behind those of a paced socket. They only run out if the
/// process stands still.
const KERNEL_DELAY: Duration = Duration::from_secs(600);

/// The most that Linux accepts (include/net/tcp.h, `MAX_TCP_KEEPCNT`).
const PROBES_MAX: u32 = 127;

/// The longest idle time that Linux accepts (`MAX_TCP_KEEPIDLE`). It has the same limit for the
/// interval.
const IDLE_MAX: Duration = Duration::from_secs(32_767);

/// Without a user timeout, Linux retransmits for at least this long (`tcp_retries2` of 15: 924 s).
const RETRANSMISSION_TIME: Duration = Duration::from_secs(900);

/// Who starts the probes of a socket. [`tidegate_tier::sockets::keepalive`] says why the kernel
/// cannot do it for all.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProbeStarter {
    Kernel,
    /// By [`TcpKeepalive::take_turn`].
    Worker,
}

/// When the kernel probes a peer, and when it gives up on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TcpKeepalive {
    idle: Duration,
    interval: Duration,
    probes: u32,
    /// The limit for unacknowledged data (RFC 5482); zero: the kernel's own. On Linux it overrides
    /// the number of probes (`tcp_keepalive_timer`), so it must not end before the last probe
    /// has gone unanswered: one lost packet could close a connection.
    user_timeout: Duration,
}

impl TcpKeepalive {
    /// Sends the first probe after `idle`, and the next ones at intervals of a sixth of that (1 s
    /// to 60 s). Unacknowledged data has the same time limit, so a dead peer is found after
    /// `idle` and three intervals, whatever was sent.
    pub(crate) fn after(idle: Duration) -> Self {
        let interval = (idle / 6).clamp(Duration::from_secs(1), Duration::from_secs(60));
        // Beyond the kernel's limit the probes begin earlier, but the peer has all of its time to
        // answer.
        let user_timeout = idle + interval * PROBES;
        Self { idle: idle.min(IDLE_MAX), interval, probes: PROBES, user_timeout }
    }

    /// This keepalive, adapted to a peer that may answer nothing for `silence`. The probes begin as
    /// early and are at most `idle` apart, because they also keep NAT and balancers on the way from
    /// forgetting the connection.
    ///
    /// The user timeout is used only to extend the kernel's own limit. A shorter one would close a
    /// slow reader whose window stays closed, even while it answers the kernel and sends pings.
    pub(crate) fn allowing(self, silence: Duration) -> Self {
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

    /// The keepalive of a broker's socket. Unless the operator has set `idle`, a silent broker gets
    /// as long as the kernel gives unacknowledged data. That limit is never extended, because the
    /// messages to a dead host are lost until then.
    pub(crate) fn of_broker(idle: Duration, is_set: bool) -> Self {
        let keepalive = Self::after(idle);
        if !is_set {
            keepalive.allowing(RETRANSMISSION_TIME).without_user_timeout()
        } else if keepalive.user_timeout > RETRANSMISSION_TIME {
            keepalive.without_user_timeout()
        } else {
            keepalive
        }
    }

    /// The keepalive that tests whether the host of a broker that is down still answers, for
    /// [`set_probes`]. It allows as many probes as possible, so that tidegate closes the
    /// connections at its rate, and not the kernel all at once.
    ///
    /// Probes are at least as frequent as with the `usual` keepalive, whose user timeout stays in
    /// force and relies on that.
    pub(crate) fn of_host(probing: HostProbing, usual: Option<Self>) -> Self {
        Self {
            idle: usual.map_or(Duration::MAX, |usual| usual.idle).min(probing.idle()),
            interval: usual.map_or(Duration::MAX, |usual| usual.interval).min(probing.interval()),
            probes: PROBES_MAX,
            user_timeout: usual.map_or(Duration::ZERO, |usual| usual.user_timeout),
        }
    }

    /// The options for a socket whose probes `starter` starts.
    pub(crate) fn started_by(self, starter: ProbeStarter) -> Self {
        match starter {
            ProbeStarter::Kernel => self,
            ProbeStarter::Worker => Self {
                idle: (self.idle + KERNEL_DELAY).min(IDLE_MAX),
                interval: (self.interval + KERNEL_DELAY).min(IDLE_MAX),
                ..self
            },
        }
    }

    /// Leaves the limit for unacknowledged data to the kernel. [`Self::take_turn`] needs this after
    /// [`clear_user_timeout`], which it must not undo.
    pub(crate) const fn without_user_timeout(self) -> Self {
        Self { user_timeout: Duration::ZERO, ..self }
    }

    /// Starts a probe if one is due. The kernel still counts the probes, and gives up in place of
    /// one too many.
    pub(crate) fn take_turn(self, socket: impl AsFd) -> io::Result<KeepaliveTurn> {
        let Self { idle, interval, user_timeout, .. } = self;
        let turn = KeepaliveTiming { idle, interval, user_timeout }.turn(host_reading(&socket)?);
        if !turn.is_probe {
            set_tcp_keepidle(&socket, self.started_by(ProbeStarter::Worker).idle)?;
            return Ok(turn);
        }
        if !turn.user_timeout.is_zero() {
            set_user_timeout(&socket, turn.user_timeout)?;
        }
        // An idle time that has passed makes the kernel probe at once. It then waits for its long
        // interval, so the next turn comes first.
        set_tcp_keepidle(&socket, idle)?;
        Ok(turn)
    }

    pub(crate) fn apply(self, socket: impl AsFd) -> io::Result<()> {
        set_socket_keepalive(&socket, true)?;
        // The limits first: a new idle time that has passed already makes the kernel check them at
        // once.
        set_tcp_keepcnt(&socket, self.probes)?;
        set_user_timeout(&socket, self.user_timeout)?;
        set_tcp_keepintvl(&socket, self.interval)?;
        set_tcp_keepidle(&socket, self.idle)?;
        Ok(())
    }
}

fn set_user_timeout(socket: impl AsFd, timeout: Duration) -> io::Result<()> {
    let timeout_ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
    Ok(set_tcp_user_timeout(socket, timeout_ms.unsigned_abs())?)
}

/// Changes when the kernel probes, or turns that off. The user timeout stays as it is.
pub(crate) fn set_probes(socket: impl AsFd, keepalive: Option<TcpKeepalive>) -> io::Result<()> {
    // Off meanwhile, so that the kernel never judges the probes that are out by a mixture of both
    // settings.
    set_socket_keepalive(&socket, false)?;
    if let Some(TcpKeepalive { idle, interval, probes, .. }) = keepalive {
        set_tcp_keepcnt(&socket, probes)?;
        set_tcp_keepintvl(&socket, interval)?;
        set_socket_keepalive(&socket, true)?;
        // Last, because only this option counts the silence so far, and probes at once if that is
        // long enough.
        set_tcp_keepidle(&socket, idle)?;
    }
    Ok(())
}

/// For a listener. Its connections are closed if they acknowledge no data for one and a half times
/// `idle`. Their probes begin when their worker first checks them, after `idle`.
pub fn keep_alive(socket: impl AsFd, idle: Duration) -> io::Result<()> {
    TcpKeepalive::after(idle).started_by(ProbeStarter::Worker).apply(socket)
}

/// For a socket that is about to be closed. A user timeout also applies after that, in place of the
/// kernel's limit of about 100 s (`tcp_orphan_retries`). With a long one, the socket of a dead peer
/// would stay for hours, with its buffer and counted by no limit.
pub(crate) fn clear_long_user_timeout(socket: impl AsFd) -> io::Result<()> {
    let timeout = Duration::from_millis(tcp_user_timeout(&socket)?.into());
    if timeout > RETRANSMISSION_TIME { clear_user_timeout(socket) } else { Ok(()) }
}

/// Reverts [`keep_alive`].
pub fn disable_keep_alive(socket: impl AsFd) -> io::Result<()> {
    set_socket_keepalive(&socket, false)?;
    clear_user_timeout(socket)
}

/// Disables the user timeout, so that tidegate detects dead peers itself. The kernel also counts
/// the time in which a small window fills up again and again (`tcp_ack_probe` resets the timer only
/// if there is room for the whole next segment), so it would close slow readers.
pub(crate) fn clear_user_timeout(socket: impl AsFd) -> io::Result<()> {
    Ok(set_tcp_user_timeout(socket, 0)?)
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
    fn a_broker_gets_no_longer_than_the_kernel_gives_unacknowledged_data() {
        for (idle_s, is_set, user_timeout_s, if_silent_s) in [
            (60, false, 0, 900..=960),
            (25, false, 0, 900..=925),
            (60, true, 90, 90..=90),
            (7200, true, 0, 7380..=7380),
        ] {
            let keepalive = TcpKeepalive::of_broker(Duration::from_secs(idle_s), is_set);
            let TcpKeepalive { idle, interval, probes, user_timeout } = keepalive;
            assert_eq!(user_timeout.as_secs(), user_timeout_s, "{keepalive:?}");
            assert!(if_silent_s.contains(&(idle + interval * probes).as_secs()), "{keepalive:?}");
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

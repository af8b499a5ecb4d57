//! Asks the host of a broker that is down whether it is still there, on one connection.
//!
//! The closer asks, the connection's worker looks at the socket, and the closer reads the result.
//! The kernel counts the probes, so a busy worker cannot make a host look silent.
//! `tidegate_tier::closing::down` has the rule.

use super::kernel::info::host_reading;
use super::kernel::keepalive::{ProbeStarter, TcpKeepalive, set_probes};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU16, Ordering::Relaxed};
use std::time::Duration;
use tidegate_tier::closing::down::{HostProbing, HostReading};

/// The bit of [`HostWatch::probing`] for a silent host. A grace has at most 3600 s.
const SILENT: u16 = 1 << 15;

/// The watch on a broker's host, for one connection. It takes four bytes, because every connection
/// has one.
#[derive(Debug, Default)]
pub(super) struct HostWatch {
    /// `on_down_grace` in seconds, and at least 1, while the host is asked. Otherwise 0. Only the
    /// closer writes it.
    grace_s: AtomicU16,
    /// The grace for which the socket's keepalive is set, or 0 if it has its usual one, and
    /// [`SILENT`]. Only the worker writes it.
    probing: AtomicU16,
}

impl HostWatch {
    /// `None` ends the watch. The connection's worker has to be woken afterwards.
    pub(super) fn set_grace(&self, grace: Option<Duration>) {
        let seconds = grace.map_or(0, |grace| grace.as_millis().div_ceil(1000).max(1));
        self.grace_s.store(u16::try_from(seconds).unwrap_or(u16::MAX).min(!SILENT), Relaxed);
    }

    /// The grace, while the host is asked.
    pub(super) fn grace_s(&self) -> u16 {
        self.grace_s.load(Relaxed)
    }

    /// For a record: what its old process has found.
    pub(super) fn set_silent(&self, is_silent: bool) {
        self.probing.store(if is_silent { SILENT } else { 0 }, Relaxed);
    }

    pub(super) fn is_asked(&self) -> bool {
        self.grace_s.load(Relaxed) > 0
    }

    /// Whether the host was silent when it was last asked.
    pub(super) fn is_silent(&self) -> bool {
        self.is_asked() && self.probing.load(Relaxed) & SILENT != 0
    }

    /// Does what the closer has requested. `usual` is the keepalive of the broker's socket while
    /// nobody asks.
    pub(super) fn serve(
        &self,
        socket: impl AsFd,
        usual: Option<TcpKeepalive>,
        starter: ProbeStarter,
    ) {
        let grace_s = self.grace_s.load(Relaxed);
        if grace_s == 0 {
            return self.stop(socket, usual, starter);
        }
        if self.probing_grace_s() != grace_s {
            self.probing.store(grace_s, Relaxed);
            self.resume(&socket, usual, starter);
        }
        // If the socket has failed, the next read reports it.
        if let Ok(reading) = host_reading(&socket) {
            self.record(reading);
        }
    }

    pub(super) fn record(&self, reading: HostReading) {
        let is_silent = probing(self.grace_s.load(Relaxed))
            .is_some_and(|probing| probing.finds_silent(reading));
        self.probing.store(self.probing_grace_s() | if is_silent { SILENT } else { 0 }, Relaxed);
    }

    fn probing_grace_s(&self) -> u16 {
        self.probing.load(Relaxed) & !SILENT
    }

    /// The keepalive that is in force for the broker's socket.
    pub(super) fn keepalive(&self, usual: Option<TcpKeepalive>) -> Option<TcpKeepalive> {
        probing(self.probing_grace_s())
            .map(|probing| TcpKeepalive::of_host(probing, usual))
            .or(usual)
    }

    /// Goes on probing after the socket's keepalive has been set for another reason.
    pub(super) fn resume(
        &self,
        socket: impl AsFd,
        usual: Option<TcpKeepalive>,
        starter: ProbeStarter,
    ) {
        if let Some(probing) = probing(self.probing_grace_s()) {
            let keepalive = TcpKeepalive::of_host(probing, usual).started_by(starter);
            let _failed = set_probes(socket, Some(keepalive));
        }
    }

    /// Gives the socket its usual keepalive again.
    pub(super) fn stop(
        &self,
        socket: impl AsFd,
        usual: Option<TcpKeepalive>,
        starter: ProbeStarter,
    ) {
        if self.probing_grace_s() > 0 {
            let _failed = set_probes(socket, usual.map(|usual| usual.started_by(starter)));
        }
        self.reset();
    }

    /// The connection has a new socket to a broker.
    pub(super) fn reset(&self) {
        self.probing.store(0, Relaxed);
    }
}

fn probing(grace_s: u16) -> Option<HostProbing> {
    (grace_s > 0).then(|| HostProbing::new(Duration::from_secs(grace_s.into())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::net::sockopt::{socket_keepalive, tcp_keepcnt, tcp_keepidle, tcp_user_timeout};
    use std::net::TcpListener;

    #[test]
    fn asking_keeps_the_kernels_time_limit_and_leaves_nothing_behind() {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let options = || {
            let probes = (tcp_keepidle(&socket).unwrap().as_secs(), tcp_keepcnt(&socket).unwrap());
            (
                socket_keepalive(&socket).unwrap().then_some(probes),
                tcp_user_timeout(&socket).unwrap(),
            )
        };
        for usual in [None, Some(TcpKeepalive::after(Duration::from_secs(60)))] {
            usual.inspect(|usual| usual.apply(&socket).unwrap());
            let before = options();
            let watch = HostWatch::default();
            watch.set_grace(Some(Duration::from_secs(10)));
            watch.serve(&socket, usual, ProbeStarter::Kernel);
            assert_eq!(options(), (Some((3, 127)), before.1));
            watch.set_grace(Some(Duration::from_secs(3600)));
            watch.serve(&socket, usual, ProbeStarter::Kernel);
            assert_eq!(options().0, Some((if usual.is_some() { 60 } else { 1200 }, 127)));
            watch.set_grace(None);
            watch.serve(&socket, usual, ProbeStarter::Kernel);
            assert_eq!(options(), before);
        }
    }
}

//! Finds peers that are gone without closing, or that do not read.
//!
//! A device may sleep for as long as its broker allows, and a broker can extend a keep-alive
//! without a packet that a proxy sees. So the broker enforces keep-alives, and the default of
//! `tcp_keepalive` gives a client at least two hours. A broker gets what the kernel gives
//! unacknowledged data, because the messages to a dead host are lost meanwhile. A subscriber may read
//! very slowly for as long as its keep-alive allows. Values that the operator has set apply as they
//! are.
//!
//! A client that does not read stays if its broker reads nothing either, because its pings cannot
//! get through. If more waits for a device that answers nothing than its buffer holds, the kernel
//! gives up after about 15 minutes (`net.ipv4.tcp_retries2`), whatever the keep-alive is.

use super::Relay;
use crate::reactor::Side;
use crate::relay::admission::Admission;
use crate::relay::end::ConnectionEnd;
use crate::relay::idle;
use crate::relay::keeper::messages::RecordChange;
use crate::relay::kernel::info::{SocketMemory, is_retransmitting};
use crate::relay::kernel::keepalive::{ProbeStarter, TcpKeepalive, clear_long_user_timeout};
use crate::relay::kernel::reset_on_close;
use crate::relay::memory_pressure::HoldingConnection;
use crate::relay::settings::Settings;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::sockets::keepalive::KeepaliveTurn;
use tidegate_tier::sockets::memory::{BufferHolder, PAGE_BYTES};

/// A client that has taken nothing for this long is shown to operators.
const STALLED_AFTER: Duration = Duration::from_secs(10);

/// The least time for which a client may leave probes unanswered. Without a limit, the connections
/// of dead devices would pile up. Linux by itself sends no probe before this time.
const CLIENT_SILENCE_MIN: Duration = Duration::from_secs(2 * 3600);

/// What detects a peer that is gone without closing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeadPeerWatch {
    /// Nothing yet: most connections are too short to be worth the system calls.
    Off,
    /// The kernel's timeouts.
    Kernel,
    /// tidegate, by what a slow peer reads. The kernel's timeouts know less about that.
    Userspace,
}

impl Relay {
    /// Sets the kernel's timeouts of both sides. Until then the client's socket has those of the
    /// listener, or of the process that it came from.
    #[inline(never)]
    pub(super) fn enable_keep_alive(&mut self) {
        let before = std::mem::replace(&mut self.watch, DeadPeerWatch::Kernel);
        let Some((of_client, of_broker)) = self.client_keep_alive().zip(self.broker_keep_alive())
        else {
            return;
        };
        let starter = self.probe_starter();
        self.client.keep_alive(of_client.started_by(starter));
        self.broker.keep_alive(of_broker.started_by(starter));
        self.guard.connection.host.resume(self.broker.socket(), Some(of_broker), starter);
        if before == DeadPeerWatch::Off {
            self.schedule_turn(Side::Client);
            self.schedule_turn(Side::Broker);
        }
    }

    /// Does what the closer has requested of the broker's host.
    #[inline(never)]
    pub(super) fn serve_host_watch(&self) {
        let host = &self.guard.connection.host;
        let usual = self.broker_keep_alive();
        let before = host.keepalive(usual);
        host.serve(self.broker.socket(), usual, self.probe_starter());
        self.guard.report(RecordChange::HostSilent(host.is_silent()));
        if host.keepalive(usual) != before {
            self.schedule_turn(Side::Broker);
        }
    }

    /// Starts the probe of one side if it is due. `None`: this side needs no further turn.
    pub(crate) fn take_keep_alive_turn(&self, side: Side) -> Option<KeepaliveTurn> {
        let (stream, mut keepalive) = match side {
            Side::Client => (&self.client, self.client_keep_alive()?),
            Side::Broker => {
                (&self.broker, self.guard.connection.host.keepalive(self.broker_keep_alive())?)
            }
        };
        if self.watch == DeadPeerWatch::Userspace {
            keepalive = keepalive.without_user_timeout();
        }
        keepalive.take_turn(stream.socket()).ok()
    }

    fn schedule_turn(&self, side: Side) {
        self.guard.context.registry.keepalive.schedule(self.guard.connection.waker.key, side);
    }

    pub(super) fn probe_starter(&self) -> ProbeStarter {
        self.guard.context.registry.keepalive.starter(self.guard.connection.waker.key)
    }

    /// The time until the first probe. `None`: there are no probes.
    fn probes_after(&self) -> Option<Duration> {
        let idle_s = self.keep_alive_s.filter(|_| self.watch != DeadPeerWatch::Off)?;
        Some(Duration::from_secs(idle_s.get().into()))
    }

    fn client_keep_alive(&self) -> Option<TcpKeepalive> {
        let keepalive = TcpKeepalive::after(self.probes_after()?);
        let silence =
            silence_despite_probes(&self.guard.context.settings, self.mqtt_keep_alive_s());
        Some(silence.map_or(keepalive, |silence| keepalive.allowing(silence)))
    }

    /// The keepalive of the broker's socket while its host is not asked.
    pub(super) fn broker_keep_alive(&self) -> Option<TcpKeepalive> {
        let is_set = self.guard.context.settings.is_tcp_keepalive_set;
        Some(TcpKeepalive::of_broker(self.probes_after()?, is_set))
    }

    /// The connection has ended, so the kernel need not wait for the client's keep-alive any
    /// longer.
    pub(super) fn end_keep_alive(&self) {
        if self.watch != DeadPeerWatch::Off {
            let _failed = clear_long_user_timeout(self.client.socket());
            let _failed = clear_long_user_timeout(self.broker.socket());
        }
    }

    /// While one side takes nothing, the other one is not read, so a reset would go unnoticed.
    /// Returns the end if a side is too slow.
    pub(super) fn check_stalled_sides(
        &mut self,
        admitted: Option<&impl Admission>,
    ) -> Option<ConnectionEnd> {
        let sides = [
            (&self.client, &self.up, &self.broker, CloseReason::ClientError),
            (&self.broker, &self.down, &self.client, CloseReason::EndpointError),
        ];
        let failed = sides.map(|(source, direction, sink, reason)| {
            let is_unread = sink.unsent() > 0 && !direction.has_ended();
            Some((reason, is_unread.then(|| source.failure())??))
        });
        for (reason, error) in failed.into_iter().flatten() {
            // Forward what this side sent before, as far as the other one takes it: even after an
            // orderly close, a client's kernel sends a reset as soon as the broker
            // sends something.
            self.record_failure(reason, error);
            if self.is_mqtt() {
                self.drop_slot();
            }
        }
        for stream in [&self.client, &self.broker] {
            if stream.unsent() > 0 {
                stream.retry_write();
                self.watch = DeadPeerWatch::Userspace;
            }
        }
        let is_stalled = self.client.unsent() > 0 && self.guard.is_slow_for(STALLED_AFTER);
        self.guard.connection.is_stalled.store(is_stalled, Relaxed);
        self.is_too_slow(admitted).then(|| CloseReason::SlowConsumer.into())
    }

    /// Whether a side has read nothing for `slow_timeout`, and that is a reason to close.
    fn is_too_slow(&self, admitted: Option<&impl Admission>) -> bool {
        let settings = &self.guard.context.settings;
        let is_unread = self.is_paused() && self.client.unsent() + self.broker.unsent() == 0;
        if settings.slow_timeout.is_zero()
            || is_unread
            || !self.guard.is_slow_for(settings.slow_timeout)
        {
            return false;
        }
        let is_memory_short = admitted.is_some_and(Admission::is_memory_short);
        // The pings of a client wait behind the data that its broker does not read, so its silence
        // says nothing.
        let is_broker_slow = self.broker.unsent() > 0 && self.client.unsent() == 0;
        // A client that acknowledges nothing may be asleep, and the kernel limits that.
        let may_sleep = !settings.is_tcp_keepalive_set && is_retransmitting(self.client.socket());
        let keep_alive_s =
            if is_broker_slow || may_sleep { Some(0) } else { self.mqtt_keep_alive_s() };
        silence_while_slow(settings, keep_alive_s, is_memory_short)
            .is_some_and(|silence| silence.is_zero() || self.guard.is_idle_for(silence))
    }

    /// What is buffered for the connection, in the process and in the kernel. `None`: it is idle,
    /// or about to end anyway.
    pub(crate) fn buffer_holder(&self) -> Option<BufferHolder<HoldingConnection>> {
        let Self { client, broker, up, down, guard, .. } = self;
        let in_kernel = [client, broker].map(|stream| {
            SocketMemory::of(stream.socket()).map_or(0, |memory| memory.received + memory.queued)
        });
        let bytes = (client.held() + broker.held() + in_kernel[0] + in_kernel[1]) as u64;
        // A short message for each of many sleeping devices takes half as much memory again as
        // their connections.
        let is_waiting = bytes > PAGE_BYTES || bytes > 0 && is_retransmitting(client.socket());
        (is_waiting && !guard.connection.has_close_order()).then(|| BufferHolder {
            connection: HoldingConnection(Arc::clone(&guard.connection)),
            bytes: bytes.next_multiple_of(PAGE_BYTES),
            is_quick: up.buffers.has_quick_receiver(client, guard)
                || down.buffers.has_quick_receiver(broker, guard),
        })
    }

    /// After an orderly close, the kernel would keep the data for a slow receiver for minutes, and
    /// no memory would be freed.
    #[cold]
    pub(super) fn drop_unsent(&self) {
        if !self.guard.context.registry.pressure.is_tight() {
            return;
        }
        for socket in [self.client.socket(), self.broker.socket()] {
            if is_retransmitting(socket)
                || !SocketMemory::of(socket).is_ok_and(|memory| memory.queued as u64 <= PAGE_BYTES)
            {
                let _failed = reset_on_close(socket);
            }
        }
    }

    /// The broker's Server Keep Alive, or else the client's. `None` on a `tcp` listener.
    fn mqtt_keep_alive_s(&self) -> Option<u16> {
        self.is_mqtt().then(|| self.guard.connection.details().keep_alive_s)
    }
}

/// How long a client may leave TCP keepalive probes unanswered. `None`: `tcp_keepalive` alone
/// decides.
fn silence_despite_probes(settings: &Settings, keep_alive_s: Option<u16>) -> Option<Duration> {
    let by_keep_alive = idle::allowed_silence(settings, keep_alive_s).unwrap_or_default();
    (!settings.is_tcp_keepalive_set).then_some(by_keep_alive.max(CLIENT_SILENCE_MIN))
}

/// How long a slow connection may forward nothing in either direction. `None`: without a keep-alive
/// there is no limit, as behind a plain proxy.
///
/// A slow reader's kernel can take minutes to report room, and only its pings show that it is
/// alive. But its buffers are not worth refusing new clients for.
fn silence_while_slow(
    settings: &Settings,
    keep_alive_s: Option<u16>,
    is_memory_short: bool,
) -> Option<Duration> {
    if settings.is_slow_timeout_set || is_memory_short {
        return Some(Duration::ZERO);
    }
    idle::allowed_silence(settings, keep_alive_s)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_that_is_set_overrides_the_keep_alive_only_for_its_own_timeout() {
        let limit = Some(Duration::from_secs(100));
        let slow = Settings { is_slow_timeout_set: true, ..Settings::default() };
        assert_eq!(silence_while_slow(&slow, Some(60), false), Some(Duration::ZERO));
        assert_eq!(silence_despite_probes(&slow, Some(60)), Some(CLIENT_SILENCE_MIN));
        let probes = Settings { is_tcp_keepalive_set: true, ..Settings::default() };
        assert_eq!(silence_while_slow(&probes, Some(60), false), limit);
        assert_eq!(silence_despite_probes(&probes, Some(60)), None);
    }

    #[test]
    fn without_a_keep_alive_a_peer_that_answers_stays_and_another_one_gets_two_hours() {
        let settings = Settings::default();
        for keep_alive_s in [Some(0), None] {
            assert_eq!(silence_while_slow(&settings, keep_alive_s, false), None);
            let silence = silence_despite_probes(&settings, keep_alive_s);
            assert_eq!(silence, Some(Duration::from_secs(7200)));
        }
    }

    #[test]
    fn a_client_that_answers_no_probe_gets_two_hours_or_its_keep_alive_if_that_is_longer() {
        for (keep_alive_s, expected_s) in [(10, 7200), (1800, 7200), (7200, 10_810)] {
            let silence = silence_despite_probes(&Settings::default(), Some(keep_alive_s));
            assert_eq!(silence, Some(Duration::from_secs(expected_s)), "{keep_alive_s}");
        }
    }

    #[test]
    fn the_keep_alive_protects_no_slow_connection_while_memory_is_short() {
        for keep_alive_s in [Some(60), Some(0), None] {
            let silence =
                |is_short| silence_while_slow(&Settings::default(), keep_alive_s, is_short);
            assert_ne!(silence(false), Some(Duration::ZERO));
            assert_eq!(silence(true), Some(Duration::ZERO));
        }
    }
}

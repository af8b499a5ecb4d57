//! The operator's limits for what a client sends (`listeners.mqtt.limits`), once it has a broker.
//!
//! Every read is checked before it is forwarded, and nothing is held back. A client that sends too
//! much is not read for a while. One that violates a rule is disconnected, with the reason if its
//! protocol allows that. Connections without limits do not have this state.

use super::stream::Stream;
use crate::reactor::waker::Timer;
use crate::relay::connection::Connection;
use crate::relay::guard::ConnectionGuard;
use crate::relay::position::LimiterPosition;
use crate::relay::settings::Settings;
use std::num::NonZeroU32;
use std::sync::Arc;
use tidegate_wire::mqtt::Version;
use tidegate_wire::mqtt::inspection::{
    Breach, Framer, InspectionAction, PacketInspector, PacketLimits,
};
use tidegate_wire::websocket::SourceBacklog;
use tokio::time::Instant;

/// Enforces the operator's packet limits on one client. Every read is checked before it is
/// forwarded.
#[derive(Debug)]
pub(crate) struct PacketLimiter {
    limits: Arc<PacketLimits>,
    inspector: PacketInspector,
    /// Until this is over, the client is not read.
    pause: Option<Timer>,
    breach: Option<Breach>,
}

impl PacketLimiter {
    /// Starts after the CONNECT; `None` if there are no limits.
    pub(crate) fn of(guard: &ConnectionGuard) -> Option<Box<Self>> {
        Self::new(&guard.context.settings, &guard.connection)
    }

    /// What the limits allow of all that a client has sent behind its CONNECT before it has gone.
    pub(crate) fn allowed<'b>(
        bytes: &'b [u8],
        settings: &Settings,
        connection: &Connection,
    ) -> &'b [u8] {
        let Some(mut limiter) = Self::new(settings, connection) else { return bytes };
        &bytes[..limiter.check_quietly(bytes).0]
    }

    /// Returns how many of the client's bytes may be forwarded, and the rule that the rest violates.
    /// It neither counts nor pauses, because the same bytes are checked again after the CONNACK.
    pub(crate) fn check_quietly(&mut self, bytes: &[u8]) -> (usize, Option<Breach>) {
        let verdict = self.inspector.evaluate(&self.limits, bytes, Instant::now().into_std());
        match verdict.action {
            InspectionAction::Close(breach) if !self.limits.shadow => (verdict.pass, Some(breach)),
            _ => (verdict.pass, None),
        }
    }

    fn new(settings: &Settings, connection: &Connection) -> Option<Box<Self>> {
        let limits = settings.mqtt.limits.as_ref()?;
        let level = connection.details().level?;
        let version = match level & 0x7f {
            3 => Version::V31,
            4 => Version::V311,
            _ => Version::V5,
        };
        Some(Box::new(Self {
            limits: Arc::clone(limits),
            inspector: PacketInspector::new(version, Instant::now().into_std()),
            pause: None,
            breach: None,
        }))
    }

    /// Continues where another process stopped. A pause is not carried over.
    pub(crate) fn resume(&mut self, position: &LimiterPosition) {
        let now = Instant::now().into_std();
        self.inspector.resume(position.client, now);
    }

    /// `broker`: the position in the packets of the other side, if they are followed.
    pub(crate) fn position(&self, broker: Option<Framer>) -> LimiterPosition {
        LimiterPosition {
            client: self.inspector.position(),
            broker: broker.unwrap_or_else(Framer::begin),
        }
    }

    /// Returns how many of the client's bytes may be forwarded.
    pub(crate) fn check(&mut self, bytes: &[u8], guard: &ConnectionGuard) -> usize {
        let now = Instant::now();
        let verdict = self.inspector.evaluate(&self.limits, bytes, now.into_std());
        self.apply(verdict.action, now, guard);
        verdict.pass
    }

    fn apply(&mut self, action: InspectionAction, now: Instant, guard: &ConnectionGuard) {
        match action {
            InspectionAction::Continue => {}
            InspectionAction::Wait(_) | InspectionAction::Close(_) if self.limits.shadow => {
                record_shadowed(action, guard);
            }
            InspectionAction::Wait(span) => {
                guard.context.tallies.packets_delayed.add(1);
                self.pause = Some(guard.connection.waker.pause(now + span));
                guard.postpone_idle(span);
            }
            InspectionAction::Close(breach) => self.breach = Some(breach),
        }
    }

    /// Bytes of the current packet that can be forwarded without a check, at most what the client
    /// may send in a second: a longer pause after them would also hold back its pings.
    pub(crate) fn spliceable(&self) -> usize {
        let at_once = self.limits.bytes_per_second.filter(|_| !self.limits.shadow);
        let at_once = at_once.map_or(u32::MAX, NonZeroU32::get);
        self.inspector.skippable().min(at_once as usize)
    }

    /// Counts bytes that were forwarded without a check.
    pub(crate) fn skip(&mut self, bytes: usize, guard: &ConnectionGuard) {
        let now = Instant::now();
        let action = self.inspector.skip(&self.limits, bytes, now.into_std());
        self.apply(action, now, guard);
    }

    pub(crate) fn holds_back(&mut self) -> bool {
        if self.pause.as_ref().is_some_and(Timer::is_over) {
            self.pause = None;
        }
        self.pause.is_some()
    }

    /// Whether the client has been paused since its last read, so that what it has sent since is
    /// unknown.
    pub(crate) const fn is_paused(&self) -> bool {
        self.pause.is_some()
    }

    /// The backlog of a client. It counts as empty during a pause, in which the client is not read.
    pub(crate) fn backlog(limiter: Option<&Self>, client: &Stream) -> SourceBacklog {
        if limiter.is_some_and(Self::is_paused) { SourceBacklog::Empty } else { client.backlog() }
    }

    pub(crate) const fn breach(&self) -> Option<Breach> {
        self.breach
    }
}

/// In shadow mode violations are only counted and logged.
fn record_shadowed(action: InspectionAction, guard: &ConnectionGuard) {
    guard.context.tallies.packets_excused.add(1);
    let InspectionAction::Close(breach) = action else {
        return;
    };
    let connection = &guard.connection;
    let details = connection.details();
    tidegate_runtime::info!(
        target: "tidegate::access",
        instance = tidegate_runtime::log::instance(),
        listener = %connection.origin().listener,
        client = %details.client(connection.peer),
        client_id = details.client_id.as_deref(),
        breach = breach.label(),
        "packet rule violated; connection kept because of mqtt.limits.shadow"
    );
}

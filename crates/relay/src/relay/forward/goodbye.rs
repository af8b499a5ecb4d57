//! A planned close: an instance drains, a broker is emptied, an operator kicks a client.
//!
//! 1. If the client's will is to be held, the other members get time to learn that, and the packet
//!    that the client is sending is forwarded to its end.
//! 2. The broker's last packet is forwarded to its end. Then the client sees the end of the stream.
//! 3. What the client still sends reaches its broker, until it closes, is back, or a second has
//!    passed. Unless the connection is held, this also ends when the broker sends more, which is
//!    lost. It ends at once for a client that may be in a share group, as is any that gets
//!    messages: a broker can add it unseen. So it does if there is a will, which must come before
//!    the client is back.
//! 4. The broker gets a DISCONNECT if the client has no will, so that it sees no failure. Otherwise
//!    its connection is held ([`crate::goodbye::Holds`]), or ends. A WebSocket broker closes first
//!    ([`crate::goodbye::Partings`]).
//!
//! For a DISCONNECT or a hold, both directions are followed packet by packet, see
//! [`Boundaries::of`]. [`ClosingConnection`] decides the steps; this file takes them, and keeps the
//! time.

use super::Relay;
use super::direction::{BrokerGoodbye, RelayPath};
use super::gate::PacketGate;
use crate::goodbye::{Goodbyes, HeldConnection, HeldSocket, HoldTicket, LostMessages, Settings};
use crate::relay::admission::Admission;
use crate::relay::connection::Connection;
use crate::relay::details::{ConnectionOrigin, Details};
use crate::relay::identity::NameField;
use crate::relay::keeper::messages::RecordChange;
use crate::relay::position::Boundaries;
use crate::relay::worker_clock::WorkerClock;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::closing::goodbye::{
    CloseKind, CloseStep, ClosingConnection, Flow, HoldStage, PacketPosition,
};
use tidegate_tier::closing::return_time;
use tidegate_tier::wills::ClosedClient;
use tidegate_tier::wills::table::HoldOutcome;
use tidegate_wire::buffers::with_scratch;
use tidegate_wire::mqtt::inspection::Framer;
use tidegate_wire::mqtt::{self, DISCONNECT, Subscription};

/// Time for the client to take the rest of a packet, and then to notice the end.
const STEP_TIME: Duration = Duration::from_secs(1);

/// Time for the other members to learn that the will is held, before the client is notified: it may
/// be back within a millisecond.
pub(crate) const WILL_PROPAGATION: Duration = Duration::from_millis(250);

impl Boundaries {
    /// The positions in both streams when forwarding begins: after the CONNECT and before the
    /// CONNACK.
    ///
    /// Following packets rules out most splicing, so an MQTT 3.x client is followed only if its
    /// will may be held, or if it has none and its broker needs a DISCONNECT to close first.
    pub(crate) fn of(details: &Details, goodbyes: &Goodbyes, is_broker_websocket: bool) -> Self {
        let has_will = details.session_and_will.will_delay_s().is_some();
        let is_followed = details.is_mqtt_5()
            || if has_will { goodbyes.holds_wills() } else { is_broker_websocket };
        let begin = is_followed.then(Framer::begin);
        Self { client: begin, broker: begin }
    }
}

/// A planned close that has begun. Times are ticks of the worker.
#[derive(Debug)]
pub(super) struct Leaving {
    /// The client is not notified before this.
    notify_at: u32,
    /// The end of the current step.
    leave_by: u32,
    goodbye: BrokerGoodbye,
    has_will: bool,
    hold: Option<PlannedHold>,
}

#[derive(Debug)]
struct PlannedHold {
    ticket: HoldTicket,
    /// The tick by which the client's last packet has to reach the broker.
    complete_by: u32,
    to_broker: PacketGate,
    /// Lets only whole packets through to the client. `None` until the client may be notified.
    to_client: Option<PacketGate>,
}

impl Leaving {
    pub(super) fn gate(&mut self, path: RelayPath) -> Option<&mut PacketGate> {
        let hold = self.hold.as_mut()?;
        match path {
            RelayPath::ToBroker => Some(&mut hold.to_broker),
            RelayPath::ToClient => hold.to_client.as_mut(),
        }
    }

    /// Whether everything that was read has been forwarded.
    pub(super) fn withholds_nothing(&self) -> bool {
        let gates =
            self.hold.iter().flat_map(|hold| hold.to_client.iter().chain([&hold.to_broker]));
        gates.into_iter().all(PacketGate::is_empty)
    }
}

impl Details {
    /// Records a subscription of the client. A member of a share group is neither held nor waited
    /// for: it would get messages that another member could have had.
    pub(crate) fn subscribe(&mut self, subscription: Subscription) {
        self.set_subscribed();
        if subscription == Subscription::MayBeShared {
            self.is_sharing = true;
            // Drop the record of a will, so that it is not held. The record of a client without a
            // will stays, because it may still end the hold of an earlier connection.
            self.will.take_if(|record| record.topic.is_some());
        }
    }

    /// The messages that a hold of this client would lose.
    pub(crate) fn lost_in_hold(&self) -> LostMessages {
        if self.session_and_will.has_session() {
            LostMessages::AtMostOnce
        } else if self.will.as_ref().is_none_or(|will| will.may_have_subscribed) {
            LostMessages::None
        } else {
            LostMessages::All
        }
    }

    pub(crate) fn is_mqtt_5(&self) -> bool {
        self.level.is_some_and(|level| level & 0x7f == 5)
    }

    /// Describes the client for the table of holds. `None`: its will is not to be held, or it has
    /// none.
    fn to_hold(&self, settings: &Settings, origin: &ConnectionOrigin) -> Option<ClosedClient> {
        let (record, client_id) = (self.will.as_ref()?, self.client_id.as_deref()?);
        let will = record.topic.as_ref()?;
        let is_held = record.login.is_some()
            && settings.holds(&will.text, client_id, self.identity.get(NameField::User));
        is_held.then(|| ClosedClient {
            keys: self.keys(origin),
            is_retained: will.is_retained,
            has_delay: will.has_delay,
        })
    }
}

impl Connection {
    /// Tells the holds that a planned close begins. `None`: the will is not going to be held.
    pub(crate) fn expect_return(
        &self,
        goodbyes: &Goodbyes,
        reason: CloseReason,
        can_hold: bool,
    ) -> Option<HoldTicket> {
        let ordered_ms = self.details().will.as_ref().and_then(|will| will.ordered_hold_ms);
        let (client, span) = match ordered_ms.filter(|_| can_hold) {
            Some(ms) => {
                let ordered =
                    Settings { hold: Duration::from_millis(ms.into()), ..Settings::default() };
                (self.details().to_hold(&ordered, self.origin())?, ordered.hold)
            }
            None => self.decide_hold(goodbyes, reason, can_hold)?,
        };
        let endpoint = self.details().endpoint?;
        goodbyes.holds.expect(&self.origin().pool, client, self.accepted, span, endpoint)
    }

    /// Begins to wait for the client's session, and decides for how long its will is held. For a
    /// connection of an old process, its record does so.
    pub(crate) fn decide_hold(
        &self,
        goodbyes: &Goodbyes,
        reason: CloseReason,
        can_hold: bool,
    ) -> Option<(ClosedClient, Duration)> {
        let settings = goodbyes.settings();
        let details = self.details();
        let client = details.to_hold(&settings, self.origin()).filter(|_| can_hold);
        let is_awaited = reason == CloseReason::Emptied && details.session_and_will.has_session();
        let keys = details.keys(self.origin());
        let session = details.endpoint.filter(|_| is_awaited && keys.id.is_some());
        drop(details);
        if let Some(endpoint) = session.filter(|_| !goodbyes.holds.is_mirrored()) {
            let time = return_time(settings.hold);
            goodbyes.returns.expect_session(keys, endpoint, self.accepted, time);
        }
        let is_admitted =
            || reason != CloseReason::Drained || goodbyes.holds.admits(&self.origin().pool);
        Some((client.filter(|_| is_admitted())?, settings.hold))
    }

    /// The client has left: passes its broker's connection to the holds.
    pub(crate) fn hold(&self, ticket: HoldTicket, held: HeldConnection<impl HeldSocket>) {
        self.details().set_held();
        let keys = self.details().comeback_keys(self.origin());
        ticket.report_departure(keys, self.accepted);
        ticket.hold(held);
    }
}

/// The reason code for an MQTT 5.0 client (§3.14.2.1). `None`: closing the connection is enough.
const fn reason_code(reason: CloseReason) -> Option<u8> {
    const SERVER_SHUTTING_DOWN: u8 = 0x8b;
    const KEEP_ALIVE_TIMEOUT: u8 = 0x8d;
    const ADMINISTRATIVE_ACTION: u8 = 0x98;
    const USE_ANOTHER_SERVER: u8 = 0x9c;
    match reason {
        CloseReason::Drained
        | CloseReason::Emptied
        | CloseReason::Levelled
        | CloseReason::TlsKeyLimit => Some(SERVER_SHUTTING_DOWN),
        CloseReason::Kicked => Some(ADMINISTRATIVE_ACTION),
        CloseReason::EndpointDown => Some(USE_ANOTHER_SERVER),
        CloseReason::IdleTimeout => Some(KEEP_ALIVE_TIMEOUT),
        _ => None,
    }
}

impl Relay {
    /// Begins or continues a planned close. `false`: its time is up.
    ///
    /// Until the client leaves, what it sends still reaches its broker; closing the socket at once
    /// would discard that.
    pub(super) fn has_time_to_leave(&mut self, reason: CloseReason) -> bool {
        let now = self.guard.context.clock.now();
        let is_incomplete =
            !self.up.is_between_packets() && !self.up.has_ended() || self.broker.unsent() > 0;
        let Some(leaving) = &mut self.leaving else {
            self.begin_leaving(reason, now);
            return true;
        };
        if let Some(hold) = leaving.hold.as_ref().filter(|_| is_incomplete) {
            let later = now.saturating_add(WorkerClock::ticks(STEP_TIME));
            leaving.leave_by = leaving.leave_by.max(later.min(hold.complete_by));
        }
        now < leaving.leave_by
    }

    fn begin_leaving(&mut self, reason: CloseReason, now: u32) {
        if !self.guard.has_end() {
            self.phase.close(reason);
        }
        let (connection, goodbyes) = (&self.guard.connection, &self.guard.context.goodbyes);
        let (settings, position) = (goodbyes.settings(), self.up.position());
        let has_will = connection.details().session_and_will.will_delay_s().is_some();
        let ticket = connection.expect_return(goodbyes, reason, position.is_some());
        let hold = ticket.zip(position).map(|(ticket, position)| PlannedHold {
            ticket,
            complete_by: now.saturating_add(WorkerClock::ticks(settings.hold)),
            to_broker: PacketGate::new(position),
            to_client: None,
        });
        let (goodbye, notify_at, first_check) = match hold {
            Some(_) => (
                BrokerGoodbye::Hold,
                now.saturating_add(WorkerClock::ticks(WILL_PROPAGATION)),
                WILL_PROPAGATION,
            ),
            None if has_will || !self.up.is_followed() => (BrokerGoodbye::End, now, STEP_TIME),
            None => (BrokerGoodbye::Disconnect, now, STEP_TIME),
        };
        let leave_by = notify_at.saturating_add(WorkerClock::ticks(STEP_TIME));
        self.leaving = Some(Box::new(Leaving { notify_at, leave_by, goodbye, has_will, hold }));
        if goodbye == BrokerGoodbye::Hold {
            // In the instance, the hold has taken a slot of its own.
            self.guard.report(RecordChange::SlotReleased);
        } else if self.is_mqtt() {
            self.release_slot();
        }
        // After `first_check`, the connection is polled in every tick.
        self.guard.close_after(first_check);
    }

    /// What the broker is to be sent.
    pub(super) fn goodbye(&self) -> BrokerGoodbye {
        self.leaving.as_ref().map_or(BrokerGoodbye::End, |leaving| leaving.goodbye)
    }

    /// Takes the steps that are possible now. `true`: the connection is to end, because the client
    /// has left, is back, or must not be waited for.
    pub(super) fn continue_leaving(&mut self) -> bool {
        let (Some(leaving), Some(reason)) = (&mut self.leaving, self.guard.connection.order())
        else {
            return false;
        };
        let is_back = leaving.hold.as_mut().is_some_and(|hold| {
            let waker = Waker::from(Arc::clone(&self.guard.connection));
            hold.ticket.poll_ending(&mut Context::from_waker(&waker)).is_ready()
        });
        while let Some(leaving) = &self.leaving {
            let connection = ClosingConnection {
                kind: self.close_kind(leaving, is_back),
                up: self.up.flow(),
                down: self.flow_to_client(),
                has_backlog: self.client.unsent() > 0,
            };
            match connection.next_step() {
                CloseStep::Gate => self.close_gates(),
                CloseStep::Notify => self.notify(reason),
                CloseStep::CutOff => {
                    self.up.cut_off();
                    self.drive(RelayPath::ToBroker);
                }
                CloseStep::Dismiss => {
                    self.send_close();
                    return true;
                }
                CloseStep::Hold => return true,
                CloseStep::Wait => break,
            }
        }
        false
    }

    /// A WebSocket shows the inside of a packet even if the direction does not follow packets.
    fn flow_to_client(&self) -> Flow {
        let flow = self.down.flow();
        if self.client.is_inside_message() {
            return Flow { position: PacketPosition::Inside, ..flow };
        }
        flow
    }

    fn close_kind(&self, leaving: &Leaving, is_back: bool) -> CloseKind {
        let connection = &self.guard.connection;
        let Some(hold) = &leaving.hold else {
            let loses_messages = self.down.has_messages() || connection.details().is_sharing;
            return CloseKind::Plain {
                // The event loop polls again if there is more to read.
                has_unread: connection.is_scheduled(),
                is_urgent: self.is_mqtt() && (leaving.has_will || loses_messages),
            };
        };
        let stage = if hold.to_broker.is_final {
            HoldStage::Gated
        } else if self.guard.context.clock.now() < leaving.notify_at {
            HoldStage::Announcing
        } else {
            HoldStage::Announced
        };
        CloseKind::Held { stage, is_decided: is_back || self.has_message_for_hold() }
    }

    /// Whether the broker has sent something that the client no longer gets, and that may end the
    /// hold.
    fn has_message_for_hold(&self) -> bool {
        self.down.has_ended()
            && self.broker.unsent() == 0
            && self.guard.connection.details().lost_in_hold() != LostMessages::None
            && self.broker.has_input()
    }

    fn close_gates(&mut self) {
        if let Some(hold) = self.leaving.as_mut().and_then(|leaving| leaving.hold.as_mut()) {
            hold.to_broker.is_final = true;
            hold.to_client = self.down.position().map(PacketGate::new);
        }
    }

    /// Ends the stream to the client, which then has a whole step to notice that.
    fn notify(&mut self, reason: CloseReason) {
        let later =
            self.guard.context.clock.now().saturating_add(WorkerClock::ticks(STEP_TIME) - 1);
        if let Some(leaving) = &mut self.leaving {
            leaving.leave_by = leaving.leave_by.max(later);
        }
        self.send_reason(reason);
        self.down.cut_off();
        self.drive(RelayPath::ToClient);
    }

    /// Sends the client the reason for the end, if the operator wants that.
    pub(super) fn send_reason(&mut self, reason: CloseReason) {
        if self.guard.context.goodbyes.settings().disconnect {
            self.send_disconnect(reason_code(reason));
        }
    }

    /// Sends the client a DISCONNECT if it understands one, and if it is between two packets.
    pub(super) fn send_disconnect(&mut self, code: Option<u8>) {
        let Some(code) = code.filter(|_| self.client.unsent() == 0 && !self.down.has_ended())
        else {
            return;
        };
        let can_send = self.down.is_followed()
            && self.down.is_between_packets()
            && self.guard.connection.details().is_mqtt_5();
        if can_send {
            let packet = mqtt::disconnect(code);
            let _gone =
                with_scratch(|scratch| self.client.poll_send_copy(&packet, &mut scratch.sealed));
        }
    }

    /// Ends or holds the broker's connection after a planned close, once the client has left or its
    /// time is up.
    pub(super) fn close_or_hold_broker(&mut self, admitted: Option<&impl Admission>) {
        let Some(leaving) = self.leaving.take() else {
            return;
        };
        let planned = if self.broker.unsent() == 0 { leaving.goodbye } else { BrokerGoodbye::End };
        let goodbye = self.up.goodbye(planned);
        if goodbye == BrokerGoodbye::Disconnect {
            // Best effort: without a will, closing the connection has the same effect.
            let _gone =
                with_scratch(|scratch| self.broker.poll_send_copy(DISCONNECT, &mut scratch.sealed));
        }
        let Some(PlannedHold { mut ticket, to_client, .. }) = leaving.hold else {
            return;
        };
        let position = to_client.map(|gate| gate.read()).or_else(|| self.down.position());
        if goodbye == BrokerGoodbye::Hold
            && let Some(connection) = self.detach_broker(position, admitted)
        {
            return self.guard.connection.hold(ticket, connection);
        }
        // Close the broker's connection and free its slot before the ticket is dropped, which lets
        // the client's next CONNECT go on. The will must come before that CONNECT. A WebSocket
        // broker's close takes one round trip more, which the upgrade before that CONNECT takes, too.
        if !self.broker.is_left_to_broker(true) {
            let _best_effort = self.broker.poll_shutdown();
        }
        self.slot = None;
        ticket.outcome = (!self.disconnect_sent()).then_some(HoldOutcome::Published);
    }

    /// Takes the broker's connection out of the relay, to hold it. `position`: where the bytes read
    /// from the broker end within its packets. `None`: the connection cannot be held after all.
    fn detach_broker(
        &mut self,
        position: Option<Framer>,
        admitted: Option<&impl Admission>,
    ) -> Option<HeldConnection> {
        let details = self.guard.connection.details();
        // The client may have joined a share group since the close began.
        details.will.as_ref()?;
        let (keep_alive_s, lost) = (details.keep_alive_s, details.lost_in_hold());
        drop(details);
        // On a full instance, waiting clients have priority for the permit.
        let permit = admitted?.try_acquire_permit()?;
        let (socket, layers) = self.broker.detach().ok()?;
        Some(HeldConnection {
            socket,
            transport: Box::new(layers),
            keep_alive: Duration::from_secs(keep_alive_s.into()),
            position: position.unwrap_or_else(Framer::untracked),
            lost,
            slot: self.slot.take(),
            permit: Some(permit),
        })
    }

    /// Whether the last packet to the broker was a DISCONNECT, from the client or on its behalf.
    pub(super) fn disconnect_sent(&self) -> bool {
        self.up.ended_with_disconnect()
    }
}

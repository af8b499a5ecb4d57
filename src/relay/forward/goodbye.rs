//! A planned close: an instance drains, a broker is emptied, an operator kicks a client.
//!
//! 1. The broker's last packet is forwarded to its end. Then an MQTT 5.0 client gets a DISCONNECT with the reason, others just the end.
//! 2. What the client still sends reaches its broker, until it closes or a second has passed.
//! 3. The broker gets a DISCONNECT, so that it sees no failure. If the client has a will, the connection is held instead
//!    ([`crate::pool::held_wills`]), because the broker would forget the will.
//!
//! For this, both directions are followed packet by packet. MQTT 3.x clients without a will are not followed: a broker treats the end of
//! their connection like a DISCONNECT.

use super::Relay;
use super::stream::Stream;
use crate::close_reason::CloseReason;
use crate::pool::HeldWill;
use crate::relay::admission::Admission;
use crate::relay::connection::Details;
use serde::{Deserialize, Serialize};
use std::io;
use std::time::Duration;
use tidegate_wire::buffers::with_scratch;
use tidegate_wire::mqtt::guard::Framer;
use tidegate_wire::mqtt::{self, DISCONNECT, PINGREQ};
use tokio::time::Instant;

/// Where both sides are within their packets; `None`: not followed.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Boundaries {
    pub(crate) client: Option<Framer>,
    pub(crate) broker: Option<Framer>,
}

impl Boundaries {
    /// After the CONNECT and before the CONNACK.
    pub(crate) fn of(details: &Details) -> Self {
        let is_followed = details.is_mqtt_5() || details.session_and_will.will_delay_s().is_some();
        let begin = is_followed.then(Framer::begin);
        Self { client: begin, broker: begin }
    }
}

/// What the broker is sent after a planned close, once the client has left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum BrokerGoodbye {
    /// Only the end of the connection.
    #[default]
    End,
    /// A DISCONNECT.
    Disconnect,
    /// Nothing yet: the connection is held for this many milliseconds. Not a `Duration`, because every connection stores it.
    Hold(u32),
}

impl BrokerGoodbye {
    /// `hold`: `goodbye.hold`. A will with a delay of its own is held for the rest of that time only.
    fn of(details: &Details, hold: Duration) -> Self {
        let Some(delay_s) = details.session_and_will.will_delay_s() else {
            return Self::Disconnect;
        };
        let rest = hold.saturating_sub(Duration::from_secs(delay_s.into()));
        match u32::try_from(rest.as_millis()) {
            Ok(0) => Self::End,
            rest => Self::Hold(rest.unwrap_or(u32::MAX)),
        }
    }
}

impl Details {
    /// A held member of a share group would get messages that another member could have had.
    pub(crate) const fn never_hold(&mut self) {
        self.will_key = None;
    }

    pub(crate) fn is_mqtt_5(&self) -> bool {
        self.level.is_some_and(|level| level & 0x7f == 5)
    }
}

/// The reason code for an MQTT 5.0 client (§3.14.2.1). `None`: closing the connection is enough.
const fn reason_code(reason: CloseReason) -> Option<u8> {
    const SERVER_SHUTTING_DOWN: u8 = 0x8b;
    const KEEP_ALIVE_TIMEOUT: u8 = 0x8d;
    const ADMINISTRATIVE_ACTION: u8 = 0x98;
    const USE_ANOTHER_SERVER: u8 = 0x9c;
    match reason {
        CloseReason::Drained | CloseReason::Emptied | CloseReason::Levelled => {
            Some(SERVER_SHUTTING_DOWN)
        }
        CloseReason::Kicked => Some(ADMINISTRATIVE_ACTION),
        CloseReason::EndpointDown => Some(USE_ANOTHER_SERVER),
        CloseReason::IdleTimeout => Some(KEEP_ALIVE_TIMEOUT),
        _ => None,
    }
}

impl Relay {
    /// Decides what the broker will be sent. If the will has to be held, the client's next CONNECT waits from now on.
    pub(super) fn plan_goodbye(&mut self) {
        let context = &self.guard.context;
        if !context.parse_mqtt || !self.up.is_followed() {
            return;
        }
        let details = self.guard.connection.details();
        let goodbye = BrokerGoodbye::of(&details, context.pool.settings().hold);
        let key = details.will_key;
        drop(details);
        self.goodbye = match (goodbye, key) {
            (BrokerGoodbye::Hold(_), None) => BrokerGoodbye::End,
            (BrokerGoodbye::Hold(_), Some(key)) => {
                if context.pool.wills().expect(key) {
                    context.pool.changed().notify_one();
                }
                goodbye
            }
            _ => goodbye,
        };
    }

    /// Sends the client the reason for the end, if the operator wants that.
    pub(super) fn send_reason(&mut self, reason: CloseReason) {
        if self.guard.context.pool.settings().disconnect {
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
            && !self.down.is_authenticating()
            && self.guard.connection.details().is_mqtt_5();
        if can_send {
            let packet = mqtt::disconnect(code);
            let _gone =
                with_scratch(|scratch| self.client.poll_send_copy(&packet, &mut scratch.sealed));
        }
    }

    /// Ends or holds the broker connection after a planned close, once the client has left or its time is up.
    pub(super) fn close_or_hold_broker(&mut self, admitted: Option<&impl Admission>) {
        let planned = if self.broker.unsent() == 0 { self.goodbye } else { BrokerGoodbye::End };
        match self.up.goodbye(planned) {
            BrokerGoodbye::End => {}
            // Best effort: without a will, closing the connection has the same effect.
            BrokerGoodbye::Disconnect => {
                let _gone = with_scratch(|scratch| {
                    self.broker.poll_send_copy(DISCONNECT, &mut scratch.sealed)
                });
            }
            BrokerGoodbye::Hold(ms) => {
                let details = self.guard.connection.details();
                let (key, keep_alive_s) = (details.will_key, details.keep_alive_s);
                drop(details);
                let hold = Duration::from_millis(ms.into());
                let keep_alive = Duration::from_secs(keep_alive_s.into());
                // On a full instance, waiting clients have priority for the permit.
                if let Some(permit) = admitted.and_then(Admission::try_acquire_permit)
                    && let Some(key) = key
                    && let Ok(mut will) = held_will(&mut self.broker, hold, keep_alive)
                {
                    will.slot = self.slot.take();
                    will.permit = Some(permit);
                    self.guard.context.pool.wills().hold(key, will);
                    self.goodbye = BrokerGoodbye::End;
                }
            }
        }
        self.cancel_goodbye();
    }

    /// Nothing will be held: the broker has been sent what it needs, or the connection continues in another process.
    pub(super) fn cancel_goodbye(&mut self) {
        if let BrokerGoodbye::Hold(_) = std::mem::take(&mut self.goodbye)
            && let Some(key) = self.guard.connection.details().will_key
        {
            self.guard.context.pool.wills().forget(key);
        }
    }

    /// Whether the last packet to the broker was a DISCONNECT, from the client or on its behalf.
    pub(super) fn disconnect_sent(&self) -> bool {
        self.up.ended_with_disconnect()
    }
}

/// Takes the socket out of the event loop.
fn held_will(broker: &mut Stream, hold: Duration, keep_alive: Duration) -> io::Result<HeldWill> {
    // A broker waits for one and a half keep-alives, and the client may have been silent for one.
    let needs_pings = !keep_alive.is_zero() && keep_alive / 2 < hold;
    let pings = if needs_pings { hold.as_secs() / keep_alive.as_secs().max(1) + 2 } else { 0 };
    let pings = usize::try_from(pings).unwrap_or(0);
    let mut messages = Vec::new();
    for _ in 0..pings {
        messages.extend(broker.seal_for_later(PINGREQ)?);
    }
    let goodbye_at = messages.len();
    messages.extend(broker.seal_for_later(DISCONNECT)?);
    messages.extend(broker.seal_end()?);
    let socket = broker.socket().duplicate()?;
    broker.socket().unwatch();
    Ok(HeldWill {
        socket,
        messages: messages.into(),
        sent: 0,
        goodbye_at,
        pings,
        keep_alive,
        until: Instant::now().into_std() + hold,
        slot: None,
        permit: None,
    })
}

//! The clients: what they send in their CONNECT, and how they behave after they have lost their
//! connection.

use super::brokers::LinkEnd;
use super::threads::Ms;

/// What differs in the next CONNECT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Nothing,
    Password,
    ClientId,
    /// The device's token expires while it is connected, and it gets a new one only after a
    /// refusal.
    TokenWhenRefused,
}

/// Messages that the broker sends the device all the time, and that are lost if only a hold
/// receives them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Feed {
    /// The device's part of a share group to which the broker has added it, without a SUBSCRIBE.
    BrokerMadeShare,
    /// With QoS 0, to a kept session. The broker would queue them for an absent client.
    AtMostOnce,
}

/// When a device sends its first message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Publishing {
    AfterConnack,
    /// Right behind its CONNECT, and it then waits for the CONNACK.
    Ahead,
    /// Right behind its CONNECT, and it closes at once: a sensor.
    AheadAndCloses,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DeviceWill {
    /// The topic of the will, which is retained.
    pub(super) topic: u32,
    pub(super) delay_s: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent habits")]
pub(super) struct Device {
    /// Unique within its tenant.
    pub(super) id: u32,
    /// The device's user name. The brokers keep the ids and topics of tenants apart.
    pub(super) tenant: u8,
    /// A device of another tenant has its id and its topic.
    pub(super) has_twin: bool,
    pub(super) will: Option<DeviceWill>,
    pub(super) keeps_session: bool,
    pub(super) change: Change,
    pub(super) feed: Option<Feed>,
    /// The device's connection cannot move to a new process.
    pub(super) has_tls: bool,
    /// The least and the most time until it is back. `None`: it stays away.
    pub(super) absence: Option<(Ms, Ms)>,
    /// The device gives up an attempt after this time. `None`: it waits for ever.
    pub(super) patience: Option<Ms>,
    /// How it ends an attempt that it gives up. Paho's `disconnect()` sends a DISCONNECT first.
    pub(super) gives_up: LinkEnd,
    /// The device sends no FIN when it gives up: it restarts, or leaves the socket open.
    pub(super) abandons_socket: bool,
    pub(super) publishing: Publishing,
    /// After an attempt that has failed, the device waits this long instead of the setup's time.
    pub(super) back_off: Option<Ms>,
    /// The only instance to which it comes back. `None`: any.
    pub(super) instance: Option<usize>,
    /// From then on, every broker refuses its password.
    pub(super) expires_at: Ms,
    /// The device's password, unless that changes with each CONNECT.
    pub(super) token: u32,
}

impl Device {
    /// Without a will. It is back after one to five seconds, as with most client libraries.
    pub(super) const fn plain(id: u32) -> Self {
        Self {
            id,
            tenant: 0,
            has_twin: false,
            will: None,
            keeps_session: false,
            change: Change::Nothing,
            feed: None,
            has_tls: true,
            absence: Some((1000, 5000)),
            patience: None,
            gives_up: LinkEnd::Cut,
            abandons_socket: false,
            publishing: Publishing::AfterConnack,
            back_off: None,
            instance: None,
            expires_at: Ms::MAX,
            token: 0,
        }
    }

    /// With a will on a topic of its own.
    pub(super) const fn with_will(id: u32) -> Self {
        Self { will: Some(DeviceWill { topic: id, delay_s: 0 }), ..Self::plain(id) }
    }

    pub(super) fn on_disconnect(&mut self) {
        if self.change == Change::TokenWhenRefused {
            self.expires_at = 0;
        }
    }

    pub(super) fn on_refusal(&mut self) {
        if self.change == Change::TokenWhenRefused && self.expires_at == 0 {
            self.expires_at = Ms::MAX;
            self.token += 1;
        }
    }

    /// The device's CONNECT of MQTT 5.0. `attempt` differs each time.
    pub(super) fn connect(&self, attempt: u32) -> Vec<u8> {
        let varying = |change| if self.change == change { attempt } else { 0 };
        let text =
            |text: String| [&[0, u8::try_from(text.len()).unwrap()], text.as_bytes()].concat();
        let flags =
            0xc0 | if self.will.is_some() { 0x24 } else { 0 } | u8::from(!self.keeps_session) << 1;
        let mut body = [&b"\0\x04MQTT\x05"[..], &[flags, 0, 60]].concat();
        let session_expiry: &[u8] =
            if self.keeps_session { &[5, 0x11, 0, 0, 14, 16] } else { &[0] };
        body.extend(session_expiry);
        body.extend(text(format!("device-{}-{}", self.id, varying(Change::ClientId))));
        if let Some(DeviceWill { topic, delay_s }) = self.will {
            body.extend([5, 0x18, 0, 0, 0, delay_s]);
            body.extend(text(format!("status/{topic}")));
            body.extend(text("offline".to_owned()));
        }
        body.extend(text(format!("tenant-{}", self.tenant)));
        body.extend(text(format!("token-{}", self.token ^ varying(Change::Password))));
        [&[0x10, u8::try_from(body.len()).unwrap()], &body[..]].concat()
    }
}

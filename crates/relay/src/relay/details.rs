//! What is known about a connection: its listener, its client and its broker. `connection` shares
//! it between threads.

use super::identity::{ClientNames, NameField};
use crate::goodbye::Goodbyes;
use serde::{Deserialize, Serialize};
use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};
use tidegate_api::client_query::ID_BYTES;
use tidegate_brokers::pool::{PickContext, PickReason};
use tidegate_runtime::client_class::ClientClass;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::admission::source::{Prefixes, SourceKey};
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::ends::EndKeys;
use tidegate_tier::joining::join::Verdict;
use tidegate_tier::joining::report::FailedAttempt;
use tidegate_tier::orders::name_bans::{BannedField, NameBanSet};
use tidegate_tier::rules::{ClientFacts, NameDoubt};
use tidegate_tier::wills::{ClientKeys, Tenant, TenantNames, WillKey};
use tidegate_wire::mqtt::{Connack, Connect, Will};
use tidegate_wire::websocket::CloseCode;

/// The listener and the pool of a connection, and how that pool was selected.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ConnectionOrigin {
    /// The listener's name.
    pub listener: String,
    /// The pool's name.
    pub pool: String,
    /// The rule of the listener that selected the pool.
    pub rule: Option<String>,
    /// The client's original pool, if this one serves it as a fallback.
    pub instead_of: Option<String>,
    /// For a record: the number of the old process that has the connection.
    pub keeper: Option<u32>,
}

/// What is learned about a connection over time. Locked when the connection changes state, never
/// per message.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Details {
    /// The client's address as reported by a balancer, in a PROXY header or a forwarding header.
    pub(super) told_client: Option<Box<SocketAddr>>,
    pub(super) client_id: Option<Box<str>>,
    /// The broker has chosen the client id.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_name_assigned: bool,
    /// MQTT protocol level.
    pub(super) level: Option<u8>,
    #[serde(default)]
    pub(super) session_and_will: SessionAndWill,
    /// For a client whose will may be held, or that may end the hold of one.
    #[serde(flatten)]
    pub(super) will: Option<Box<WillRecord>>,
    /// Always false, and only sent because 0.9.0 requires it. The next release can delete it.
    #[serde(skip_deserializing)]
    pub(super) is_will_unknown: bool,
    /// The client may be a member of a share group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_sharing: bool,
    #[serde(skip)]
    pub(super) tls: Option<TlsVersion>,
    pub(super) identity: ClientNames,
    pub(super) endpoint: Option<EndpointId>,
    /// While the client has no endpoint: the broker for whose answer it has been waiting for a
    /// while.
    #[serde(skip)]
    pub(super) awaited: Option<Box<AwaitedBroker>>,
    pub(super) why: Option<PickReason>,
    /// The load of the endpoints at that time.
    pub(super) scene: PickContext,
    /// Endpoints that failed the client before. Only the last ones if there were many.
    #[expect(
        clippy::box_collection,
        reason = "half the size of a boxed slice, in every connection"
    )]
    pub(super) tried: Option<Box<Vec<FailedAttempt>>>,
    /// From the CONNECT to the CONNACK, in milliseconds.
    pub(super) join_ms: u32,
    pub(super) keep_alive_s: u16,
    pub(super) attempts: u16,
    /// The code of the CONNACK that refused the client.
    pub(super) connack: Option<u8>,
    /// The close code of the client's WebSocket.
    #[serde(skip)]
    pub(super) close_code: Option<CloseCode>,
    /// Another thread has ordered to close the connection for this reason.
    #[serde(skip)]
    pub(super) order: Option<CloseReason>,
}

/// A broker that has not answered a client yet.
#[derive(Clone, Debug)]
pub(super) struct AwaitedBroker {
    pub(super) endpoint: EndpointId,
    /// The pool is not final: the client may still go to a fallback.
    pub(super) origin: Arc<ConnectionOrigin>,
}

/// What a hold needs to know about a client.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct WillRecord {
    /// The hash of the client's login. `None`: a later CONNECT would not show that it is the same
    /// client, because it has no client id, or uses enhanced authentication.
    #[serde(rename = "will_key")]
    pub(super) login: Option<WillKey>,
    /// The topic of the client's will. The field is required in a hand-over, so that a connection
    /// without it has no record and is not held.
    #[serde(rename = "will_topic", deserialize_with = "Option::deserialize")]
    pub(super) topic: Option<WillTopic>,
    /// The client has found a hold, so it replaces no other client with the same will topic.
    #[serde(rename = "will_is_known", default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_known: bool,
    /// The client has sent a SUBSCRIBE, or resumed a session.
    pub(super) may_have_subscribed: bool,
    /// The connection has ended, and that of its broker is held.
    #[serde(skip)]
    pub(super) is_held: bool,
    /// In an old process: for how long its instance has decided to hold the will, in milliseconds.
    #[serde(skip)]
    pub(super) ordered_hold_ms: Option<u32>,
}

/// Where a client's will would be published.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct WillTopic {
    pub(super) key: WillKey,
    /// The topic, truncated like a client id. It is kept because a reload may add exceptions for
    /// it.
    pub(super) text: Box<str>,
    pub(super) is_retained: bool,
    /// Whether the will has a delay, whatever the session expiry is: Mosquitto also delays the
    /// will of a session that has ended.
    pub(super) has_delay: bool,
}

impl WillTopic {
    pub(super) fn of(will: &Will<'_>) -> Self {
        Self {
            key: WillKey::of_topic(will.topic),
            text: displayed_id(will.topic),
            is_retained: will.retain,
            has_delay: will.properties.will_delay_interval() > Some(0),
        }
    }
}

/// The TLS version of a connection. It takes one byte, because every connection stores it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TlsVersion {
    V12,
    V13,
}

impl TlsVersion {
    /// `name`: as the PROXY protocol writes it. There are no others.
    pub(super) fn of(name: &str) -> Self {
        if name == Self::V12.name() { Self::V12 } else { Self::V13 }
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::V12 => "TLSv1.2",
            Self::V13 => "TLSv1.3",
        }
    }
}

/// Whether a client has a persistent session and a will. Packed into one number, because every
/// connection stores it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct SessionAndWill(u32);

impl SessionAndWill {
    const SESSION: u32 = 1 << 31;

    pub(super) fn new(keeps_session: bool, will_delay_s: Option<u32>) -> Self {
        // 0 stands for no will. The longest delays are 68 years.
        let will = will_delay_s.map_or(0, |delay_s| delay_s.min(Self::SESSION - 2) + 1);
        Self(if keeps_session { will | Self::SESSION } else { will })
    }

    /// Whether the session outlives the connection.
    pub(super) const fn has_session(self) -> bool {
        self.0 & Self::SESSION != 0
    }

    /// Seconds from the loss of the connection until the broker publishes the will. `None`: there
    /// is no will.
    pub(super) fn will_delay_s(self) -> Option<u32> {
        (self.0 & !Self::SESSION).checked_sub(1)
    }
}

impl Details {
    /// The client's address; `peer` is the other end of its socket.
    pub(super) fn client(&self, peer: SocketAddr) -> SocketAddr {
        self.told_client.as_deref().copied().unwrap_or(peer)
    }

    /// The facts that the rules of a listener match on; `peer` is the other end of its socket.
    pub(super) fn facts(&self, peer: SocketAddr) -> ClientFacts<'_> {
        ClientFacts {
            client_id: self.client_id.as_deref().filter(|_| !self.is_name_assigned),
            username: self.identity.get(NameField::User),
            cn: self.identity.get(NameField::Certificate),
            sni: self.identity.get(NameField::Server),
            doubts: self.identity.doubts(),
            address: self.client(peer),
            is_mqtt: self.level.is_some(),
        }
    }

    /// The name that a ban of this field is compared with. It may be cut.
    pub(super) fn name(&self, field: BannedField) -> Option<&str> {
        match field {
            BannedField::CommonName => self.identity.get(NameField::Certificate),
            BannedField::ClientId => self.client_id.as_deref(),
            BannedField::Username => self.identity.get(NameField::User),
        }
    }

    /// The first name of the client that is banned.
    pub(super) fn banned_name(&self, banned: &NameBanSet) -> Option<(BannedField, &str)> {
        banned.find(|field| self.name(field), || self.identity.doubts())
    }

    /// Whether this is an MQTT client that a broker has accepted.
    pub(super) const fn is_accepted(&self) -> bool {
        self.level.is_some() && self.endpoint.is_some() && self.connack.is_none()
    }

    /// `None` before the CONNECT, and for other protocols.
    pub(super) fn class(&self) -> Option<ClientClass> {
        Some(ClientClass::new(
            self.level?,
            self.session_and_will.has_session(),
            self.session_and_will.will_delay_s(),
        ))
    }

    /// What the client is recognised by when it comes back.
    pub(super) fn keys(&self, origin: &ConnectionOrigin) -> ClientKeys {
        let names = self.tenant_names(origin);
        ClientKeys {
            id: self.client_id.as_deref().and_then(WillKey::of_id),
            login: self.will.as_ref().and_then(|will| will.login),
            topic: self.will.as_ref().and_then(|will| Some(will.topic.as_ref()?.key)),
            tenant: Some(Tenant::of(names)),
            broker: None,
        }
    }

    fn tenant_names<'a>(&'a self, origin: &'a ConnectionOrigin) -> TenantNames<'a> {
        TenantNames {
            user: self.identity.get(NameField::User),
            certificate: self.identity.get(NameField::Certificate),
            server: self.identity.get(NameField::Server),
            pool: origin.instead_of.as_ref().unwrap_or(&origin.pool),
        }
    }

    /// See [`Tenant::order_key`]. A client id that was cut may be that of another client, too.
    pub(super) fn order_key(&self, origin: &ConnectionOrigin) -> Option<WillKey> {
        let is_whole = !self.identity.doubts().has(NameDoubt::ClientIdCut);
        let names = self.tenant_names(origin);
        Tenant::of(names).order_key(self.client_id.as_deref().filter(|_| is_whole)?, names.pool)
    }

    /// Whose end it is, for the memory of ended connections. A client without an id is known by its
    /// address and its certificate.
    pub(super) fn end_keys(&self, peer: SocketAddr, reason: CloseReason) -> EndKeys {
        /// All workers have the same, so that their ends can be compared.
        static KEY: LazyLock<SourceKey> =
            LazyLock::new(|| SourceKey(RandomState::new().hash_one(())));
        let address = KEY.address(self.client(peer).ip(), Prefixes { v4: 32, v6: 64 });
        let client = match self.client_id.as_deref() {
            None | Some("") => {
                let certificate = self.identity.certificate();
                let serial = certificate.serial.or(certificate.unverified_serial);
                SourceKey(address).client_id(serial.unwrap_or_default().as_bytes())
            }
            Some(id) => KEY.client_id(id.as_bytes()),
        };
        EndKeys { repetition: client.wrapping_add(reason as u64), address }
    }

    /// See [`ClientKeys::broker`].
    pub(super) fn broker_key(&self, origin: &ConnectionOrigin) -> Option<WillKey> {
        let address = self.endpoint?.to_string();
        Some(WillKey::of([Some(origin.pool.as_bytes()), Some(address.as_bytes())]))
    }

    /// The keys of the holds that the connection may end, once a broker has accepted it.
    pub(super) fn comeback_keys(&self, origin: &ConnectionOrigin) -> ClientKeys {
        let (keys, is_known) =
            (self.keys(origin), self.will.as_ref().is_some_and(|will| will.is_known));
        ClientKeys { topic: keys.topic.filter(|_| !is_known), ..keys }
    }

    /// See [`WillRecord::is_known`].
    pub(super) fn set_known(&mut self) {
        if let Some(will) = &mut self.will {
            will.is_known = true;
        }
    }

    /// See [`WillRecord::is_held`].
    pub(super) fn set_held(&mut self) {
        if let Some(will) = &mut self.will {
            will.is_held = true;
        }
    }

    /// See [`WillRecord::may_have_subscribed`].
    pub(super) fn set_subscribed(&mut self) {
        if let Some(will) = &mut self.will {
            will.may_have_subscribed = true;
        }
    }

    pub(super) fn record_connect(&mut self, connect: &Connect<'_>) {
        self.set_client_id(connect.client_id);
        self.level = Some(connect.level());
        self.keep_alive_s = connect.keep_alive;
        self.session_and_will =
            SessionAndWill::new(connect.keeps_session(), connect.will_delay_s());
        if let Some(user) = connect.username {
            self.identity.set(NameField::User, &String::from_utf8_lossy(user));
        }
    }

    /// Keeps what the CONNACK says about the client.
    pub(super) fn record_connack(&mut self, connack: &Connack<'_>) -> Verdict {
        if let Some(client_id) = connack.properties.assigned_client_identifier() {
            self.set_client_id(client_id);
            self.is_name_assigned = true;
        }
        if connack.session_present {
            self.set_subscribed();
        }
        if connack.is_accepted() { Verdict::Accepted } else { Verdict::LoginDenied(connack.code) }
    }

    /// Adds the [`WillRecord`], if a hold may need it, or a process that waits for the client.
    pub(super) fn record_will(&mut self, connect: &Connect<'_>, goodbyes: &Goodbyes) {
        let may_be_held = connect.will.is_some() && goodbyes.holds_wills();
        if !may_be_held && !goodbyes.returns.is_any() {
            return;
        }
        let Connect { client_id, username, password, .. } = *connect;
        let common_name = self.identity.get(NameField::Certificate).map(str::as_bytes);
        let is_identified =
            !client_id.is_empty() && !connect.properties.has_authentication_method();
        self.will = Some(Box::new(WillRecord {
            login: is_identified
                .then(|| WillKey::of([Some(client_id), username, password, common_name])),
            topic: connect.will.as_ref().map(WillTopic::of),
            is_known: false,
            may_have_subscribed: false,
            is_held: false,
            ordered_hold_ms: None,
        }));
    }

    pub(super) fn set_client_id(&mut self, client_id: &[u8]) {
        self.client_id = Some(displayed_id(client_id));
        self.identity.doubt(NameDoubt::ClientIdCut, client_id.len() > ID_BYTES);
    }
}

/// A client id for display: at most [`ID_BYTES`], with invalid UTF-8 replaced.
fn displayed_id(client_id: &[u8]) -> Box<str> {
    let Some(kept) = client_id.get(..ID_BYTES) else {
        return String::from_utf8_lossy(client_id).into();
    };
    // Leave out a character that was cut in half.
    let halved = match std::str::from_utf8(kept) {
        Err(error) if error.error_len().is_none() => kept.len() - error.valid_up_to(),
        _ => 0,
    };
    String::from_utf8_lossy(&kept[..ID_BYTES - halved]).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ends_are_repetitions_if_client_and_reason_are_the_same() {
        let key = |id: Option<&str>, serial: &str, host: u8, reason| {
            let mut details = Details { client_id: id.map(Into::into), ..Details::default() };
            details.identity.set(NameField::UnverifiedSerial, serial);
            details.end_keys(([10, 0, 0, host], fastrand::u16(..)).into(), reason).repetition
        };
        let [failed, closed] = [CloseReason::TlsFailed, CloseReason::ClientClosed];
        assert_eq!(key(Some("a"), "", 1, closed), key(Some("a"), "", 2, closed));
        assert_ne!(key(Some("a"), "", 1, closed), key(Some("b"), "", 1, closed));
        assert_ne!(key(Some("a"), "", 1, closed), key(Some("a"), "", 1, failed));
        assert_eq!(key(None, "01", 1, failed), key(None, "01", 1, failed));
        assert_ne!(key(None, "01", 1, failed), key(None, "02", 1, failed));
        // A copy of a device's names does not displace that device.
        assert_ne!(key(None, "01", 1, failed), key(None, "01", 2, failed));
    }

    #[test]
    fn a_displayed_client_id_is_valid_utf8_and_truncated() {
        let umlauts = "\u{fc}".repeat(200);
        let odd = [b"x", umlauts.as_bytes()].concat();
        for (client_id, expected) in [
            (&b""[..], String::new()),
            (b"meter", "meter".into()),
            (b"a\xffb", "a\u{fffd}b".into()),
            (b"half \xc3", "half \u{fffd}".into()),
            (umlauts.as_bytes(), "\u{fc}".repeat(128)),
            (&odd, format!("x{}", "\u{fc}".repeat(127))),
            (&[b'y'; 300], "y".repeat(256)),
        ] {
            assert_eq!(&*displayed_id(client_id), expected, "{client_id:02x?}");
        }
    }
}

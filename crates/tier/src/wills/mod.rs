//! When the hold of a will ends, and how. A hold keeps a broker's connection open after a planned
//! close, until the client is back.
//!
//! What subscribers learn last about a client must be true. So in doubt, the will is published
//! before the client is back, and never after that.
//!
//! | a CONNECT has | the hold ends |
//! |---|---|
//! | its client id, credentials and will topic | with a DISCONNECT, before the CONNECT goes on |
//! | its client id or the topic of its retained will, and another [`Tenant`] | with the will, at once |
//! | its client id, and anything else differs | with the will, before the CONNECT goes on |
//! | the same, if the will has a delay or the CONNECT has no will | with a DISCONNECT, once a broker has accepted the client |
//! | another client id, and the topic of its retained will | the same |
//!
//! A client id matches any connection that is younger than the closed one. A topic is weaker
//! evidence, because devices may share it. It matches only a connection that came after the close
//! began and found no hold of its own, and it cancels one will.
//!
//! A will can still follow its client's return. The client may return without a will and as another
//! tenant, or with a new id while its will is not retained. The holder may be cut off from the
//! tier, or stall while the client returns as another tenant or twice with a new id. Either member
//! may be killed while the return is reported, or the report may be lost while the new member
//! stalls for over 6 s. And a client with a delayed will may return to another cluster of brokers
//! between the end of the hold and that of the delay.
//!
//! Reading order: [`ClosedClient::ending`] (this rule), [`table`] (the holds of one instance),
//! [`filter`] (what it publishes about them), [`holders`] (which members to query), [`load`] (how
//! many closes get a hold).

pub mod filter;
pub mod holders;
pub mod load;
pub mod sessions;
pub mod table;

use serde::{Deserialize, Serialize};
use std::num::NonZeroU64;
use xxhash_rust::xxh3::Xxh3Default;

/// A hash of something by which a client is recognised. It is the same in all processes and
/// releases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct WillKey(pub NonZeroU64);

impl WillKey {
    /// The key of a client id. `None`: the id is empty, so it identifies no client.
    pub fn of_id(client_id: &str) -> Option<Self> {
        (!client_id.is_empty()).then(|| Self::of([Some(client_id.as_bytes())]))
    }

    /// The key of a will's topic.
    pub fn of_topic(topic: &[u8]) -> Self {
        Self::of([None, Some(topic)])
    }

    /// The key of these parts, in order.
    pub fn of<const PARTS: usize>(parts: [Option<&[u8]>; PARTS]) -> Self {
        let mut hasher = Xxh3Default::new();
        for part in parts {
            // Hash the length, too, so that the same text divided differently among the parts gives
            // another key.
            let length = part.map_or(u64::MAX, |part| part.len() as u64);
            hasher.update(&length.to_le_bytes());
            hasher.update(part.unwrap_or_default());
        }
        Self(NonZeroU64::new(hasher.digest()).unwrap_or(NonZeroU64::MIN))
    }
}

/// The tenant to which a client belongs. Brokers may keep the clients of their tenants apart, so
/// that equal client ids and topics mean nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Tenant(WillKey, Option<WillKey>);

/// What a client says about its [`Tenant`].
#[derive(Clone, Copy, Debug, Default)]
pub struct TenantNames<'a> {
    /// The user name from the client's CONNECT.
    pub user: Option<&'a str>,
    /// The common name of its certificate.
    pub certificate: Option<&'a str>,
    /// The server name that it requested in TLS.
    pub server: Option<&'a str>,
    /// The pool that its listener chose for it.
    pub pool: &'a str,
}

impl Tenant {
    /// Identifies a tenant by user name and certificate, or, for a client that has neither, by
    /// server name and pool.
    pub fn of(names: TenantNames<'_>) -> Self {
        let [user, certificate, server] =
            [names.user, names.certificate, names.server].map(|name| name.map(str::as_bytes));
        if user.is_some() || certificate.is_some() {
            Self(WillKey::of([user, certificate]), None)
        } else {
            Self(WillKey::of([server]), Some(WillKey::of([Some(names.pool.as_bytes())])))
        }
    }

    /// The key under which the connections of this tenant's client keep their order. No hold or
    /// job has it. Equal names in another pool may be those of another cluster's client.
    pub fn order_key(self, client_id: &str, pool: &str) -> Option<WillKey> {
        let names = self.0.0.get().to_le_bytes();
        let parts = [client_id.as_bytes(), &names, pool.as_bytes()];
        (!client_id.is_empty()).then(|| WillKey::of(parts.map(Some)))
    }

    /// Whether only the pools differ, if anything. An unchanged client may have been sent to
    /// another pool on purpose.
    fn has_same_names(self, other: Self) -> bool {
        self.0 == other.0
    }
}

/// The hashes by which a client is recognised.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientKeys {
    /// The hash of the client id.
    pub id: Option<WillKey>,
    /// Client id, user name, password and the common name of its certificate. With the password,
    /// an attacker cannot suppress a will by a CONNECT that the broker then refuses.
    pub login: Option<WillKey>,
    /// The topic of its will.
    pub topic: Option<WillKey>,
    /// The client's tenant. If it is unknown on either side of a comparison, it is taken to be the
    /// same.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<Tenant>,
    /// The pool and the broker that have accepted the client, for the job that has moved it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub broker: Option<WillKey>,
}

impl ClientKeys {
    fn is_other_tenant(&self, other: &Self) -> bool {
        self.tenant.zip(other.tenant).is_some_and(|(own, other)| own != other)
    }

    /// The key of the client's session: its id within its tenant, whichever pool serves it.
    fn session(&self) -> Option<WillKey> {
        let id = self.id?.0.get().to_le_bytes();
        let tenant = self.tenant.map(|tenant| tenant.0.0.get().to_le_bytes());
        Some(WillKey::of([Some(&id[..]), tenant.as_ref().map(|tenant| &tenant[..])]))
    }

    fn is_same_client(&self, other: &Self) -> bool {
        is_same(self.id, other.id) || is_same(self.login, other.login)
    }
}

fn is_same(one: Option<WillKey>, other: Option<WillKey>) -> bool {
    one.is_some() && one == other
}

/// A client that was closed on purpose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClosedClient {
    /// What the client is recognised by.
    pub keys: ClientKeys,
    /// Whether the client's will is retained.
    pub is_retained: bool,
    /// The broker would publish its will some time after the end of the connection.
    pub has_delay: bool,
}

/// A connection that may be the return of a closed client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "ReceivedComeback")]
pub struct Comeback {
    /// The keys from the new connection's CONNECT.
    pub keys: ClientKeys,
    /// How far the new connection has come.
    pub stage: ComebackStage,
}

/// A [`Comeback`] from another process. 0.9.0 sends [`ComebackStage::Unserved`] and
/// [`ComebackStage::Denied`] as a refused comeback without keys, with the client id in a field of
/// its own. It reads the plain form, too, so the next release can delete this type.
#[derive(Deserialize)]
struct ReceivedComeback {
    keys: ClientKeys,
    stage: ComebackStage,
    unserved: Option<WillKey>,
    denied: Option<WillKey>,
}

impl From<ReceivedComeback> for Comeback {
    fn from(ReceivedComeback { keys, stage, unserved, denied }: ReceivedComeback) -> Self {
        unserved
            .map(Self::unserved)
            .or_else(|| denied.map(Self::denied))
            .unwrap_or(Self { keys, stage })
    }
}

impl Comeback {
    /// The client with this id has got no broker so far.
    pub fn unserved(id: WillKey) -> Self {
        let keys = ClientKeys { id: Some(id), ..ClientKeys::default() };
        Self { keys, stage: ComebackStage::Unserved }
    }

    /// A broker has refused the client with this id for who it is.
    pub fn denied(id: WillKey) -> Self {
        Self { stage: ComebackStage::Denied, ..Self::unserved(id) }
    }

    /// This comeback as it is reported to the holds of its client id. `None`: it has no id.
    pub fn by_id(self) -> Option<Self> {
        self.keys.id?;
        // Keep the topic only while the CONNECT waits, when it shows whether the will has changed.
        // At a later stage it would also end the holds of other clients with that topic.
        let topic = self.keys.topic.filter(|_| self.stage == ComebackStage::Connecting);
        Some(Self { keys: ClientKeys { topic, ..self.keys }, ..self })
    }

    /// This comeback as it is reported to the holds of its will's topic, if no hold knew its id.
    /// `None`: it has no will, or was refused.
    pub fn by_topic(self) -> Option<Self> {
        let keys = ClientKeys { id: None, login: None, ..self.keys };
        let by_topic = Self { keys, ..self };
        by_topic.searched_topic().map(|_| by_topic)
    }

    /// The topic by which this comeback may end a hold.
    fn searched_topic(&self) -> Option<WillKey> {
        self.keys.topic.filter(|_| match self.stage {
            ComebackStage::Connecting => self.keys.id.is_none(),
            ComebackStage::Accepted => true,
            ComebackStage::NotAccepted | ComebackStage::Unserved | ComebackStage::Denied => false,
        })
    }
}

/// How far a [`Comeback`] has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ComebackStage {
    /// The client's CONNECT waits for the end of the hold.
    Connecting,
    /// A broker has accepted it.
    Accepted,
    /// No broker has accepted it.
    #[serde(rename = "Refused")]
    NotAccepted,
    /// No broker has accepted it, or none has answered for a second. This only concerns the brake
    /// of a job, and ends no hold.
    Unserved,
    /// A broker has refused it for its password or the like. This only concerns the job that has
    /// closed it.
    Denied,
}

/// How a hold ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HoldEnding {
    /// The broker gets a DISCONNECT, and forgets the will.
    Disconnect,
    /// The connection just ends, and the broker publishes the will.
    Will,
}

impl ClosedClient {
    /// How this client's hold ends because of a comeback. `None`: it goes on.
    pub fn ending(&self, comeback: &Comeback) -> Option<HoldEnding> {
        let (own, new) = (&self.keys, &comeback.keys);
        let is_client = own.is_same_client(new);
        let knows_topics = own.id.is_some() && new.id.is_some();
        let is_unchanged = is_same(own.login, new.login)
            && (own.topic == new.topic || !knows_topics)
            && own.tenant.zip(new.tenant).is_none_or(|(own, new)| own.has_same_names(new));
        let replaces_will = self.is_retained && is_same(own.topic, comeback.searched_topic());
        match comeback.stage {
            ComebackStage::Connecting if is_unchanged => Some(HoldEnding::Disconnect),
            // In another tenant, this may be another device, and then the will must not be lost. If
            // it is the same device, the will must not arrive after its return. Publishing at once
            // is right for both.
            _ if own.is_other_tenant(new) && (is_client || replaces_will) => Some(HoldEnding::Will),
            // A changed client gets its will published before its CONNECT goes on. A will with a
            // delay stays held, because it would arrive after the new connection.
            ComebackStage::Connecting if is_client && !self.has_delay => Some(HoldEnding::Will),
            ComebackStage::Accepted if is_client || replaces_will => Some(HoldEnding::Disconnect),
            ComebackStage::NotAccepted if is_client => Some(HoldEnding::Will),
            _ => None,
        }
    }

    /// The keys by which a comeback can end its hold.
    fn lookup_keys(&self) -> ClientKeys {
        ClientKeys { topic: self.keys.topic.filter(|_| self.is_retained), ..self.keys }
    }
}

#[cfg(test)]
mod tests;

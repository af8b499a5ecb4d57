//! The protocol between a keeper and its instance, which may be many releases younger.
//!
//! **It only grows.** No message or field is removed, renamed or given another meaning, a new field
//! has a default, and either side skips a message that it does not know. So these types repeat
//! those of the program, and name reasons by their labels. `tests/fixtures/released` has samples.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};
use tidegate_runtime::clock::{now, wall_time};
use tidegate_runtime::metrics::NamedCounter;
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::wills::table::EntryNumber;
use tidegate_tier::wills::{ClientKeys, WillKey};

/// Rises when a keeper begins to need something of its instance. An instance serves all keepers up
/// to its own number.
pub const KEEPER_PROTOCOL: u32 = 1;

/// From the keeper. An `id` names one connection, and is never used again.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(in crate::relay) enum FromKeeper {
    /// A connection that a broker has accepted.
    Record {
        id: u64,
        record: Box<ClientRecord>,
    },
    /// All records for the [`ToKeeper::Resend`] with this number have been sent.
    Complete {
        number: u64,
    },
    /// The connections that could move at once have moved.
    Swept,
    /// No further connection will come: the last login has ended.
    Settled,
    Changed {
        id: u64,
        change: RecordChange,
    },
    /// The connection's sockets have moved.
    Moved {
        id: u64,
    },
    /// For the instance to count and log. A login that has failed has no `id`.
    Ended {
        id: Option<u64>,
        record: Box<ClientRecord>,
        end: RecordEnd,
    },
    /// An end from before the upgrade, for `why`.
    Remembered {
        record: Box<ClientRecord>,
        end: RecordEnd,
    },
    /// How far back those ends are complete.
    Reach {
        since: Moment,
        frequent_since: Option<Moment>,
    },
    /// The refusals of one source before the upgrade.
    Refused {
        client: IpAddr,
        listener: String,
        reason: String,
        count: u32,
        first: Moment,
        last: Moment,
    },
    /// The recent connections of one name before the upgrade.
    Connects {
        kind: String,
        name: String,
        connects: u32,
        refused: u32,
        bytes: u64,
        last: Moment,
        last_reason: String,
        last_refusal: Option<String>,
    },
    /// What the listeners' counters have gained since the last such message.
    Counted {
        counters: Vec<NamedCounter>,
    },
    Traffic {
        id: u64,
        traffic: ClientTraffic,
    },
    /// All clients that do not read.
    Stalled {
        ids: Vec<u64>,
    },
    /// Everything up to the [`ToKeeper::Ask`] with this number has been read and answered. The
    /// number zero answers nothing.
    Answered {
        number: u64,
        resident_bytes: u64,
        buffered_bytes: u64,
    },
    /// The certificates that a client has sent, its own first.
    Chain {
        id: u64,
        certificates: Vec<Base64>,
    },
    Hold(HoldMessage),
    /// The keeper has got SIGTERM.
    Retire,
}

/// From the instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::relay) enum ToKeeper {
    /// A new process has the socket, and needs all records and holds.
    Resend {
        number: u64,
    },
    Settings(KeeperSettings),
    /// With a `hold_ms` above zero, the client's will is to be held for that long.
    Close {
        id: u64,
        reason: String,
        hold_ms: u32,
    },
    /// Find out whether the broker's host has been silent for this long. Zero ends the watch.
    WatchHost {
        id: u64,
        grace_s: u16,
    },
    AskChain {
        id: u64,
    },
    /// Send the counters, and `with_traffic` also those of each connection that has had any.
    Ask {
        number: u64,
        with_traffic: bool,
    },
    EndHold {
        hold: EntryNumber,
        with_will: bool,
    },
    /// The instance stops now, and has logged the connections' ends.
    Exit,
}

/// The settings of the instance that a keeper applies by itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct KeeperSettings {
    /// `limits.memory`, if it is a part of what there is.
    pub memory_percent: Option<u8>,
    /// `limits.memory`, if it is a size.
    pub memory_bytes: Option<u64>,
    /// `limits.buffers_max`
    pub buffers_max: Option<usize>,
    /// The keeper's part of `drain.rate`, for the time without an instance.
    pub drain_rate: u32,
    /// `goodbye.disconnect`
    pub disconnect: bool,
    /// `log.level`
    pub log_level: String,
    /// `log.format`
    pub logs_json: bool,
}

/// All that the instance knows about a connection.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "a flat message")]
pub(in crate::relay) struct ClientRecord {
    pub(in crate::relay) listener: String,
    pub(in crate::relay) pool: String,
    pub(in crate::relay) rule: Option<String>,
    pub(in crate::relay) instead_of: Option<String>,
    pub(in crate::relay) peer: SocketAddr,
    /// The client's address, if a balancer has reported it.
    pub(in crate::relay) told_client: Option<SocketAddr>,
    pub(in crate::relay) accepted: Moment,
    pub(in crate::relay) traffic: ClientTraffic,
    pub(in crate::relay) client_id: Option<Box<str>>,
    pub(in crate::relay) is_name_assigned: bool,
    /// The text of [`crate::relay::identity::ClientNames`], whose positions never change.
    pub(in crate::relay) names: Option<Box<str>>,
    pub(in crate::relay) mqtt_level: Option<u8>,
    pub(in crate::relay) keep_alive_s: u16,
    pub(in crate::relay) has_session: bool,
    /// `None`: the client has no will.
    pub(in crate::relay) will_delay_s: Option<u32>,
    pub(in crate::relay) will: Option<WillFacts>,
    pub(in crate::relay) tls: Option<String>,
    /// The serial number and the issuer of each certificate that the client has sent. They rule out
    /// nearly all revocations, at a tenth of the size of a chain.
    pub(in crate::relay) certificates: Vec<[Base64; 2]>,
    pub(in crate::relay) endpoint: Option<EndpointId>,
    /// Why that broker was picked, its connections then, and the mean of all.
    pub(in crate::relay) pick: Option<(String, u32, f32)>,
    pub(in crate::relay) tried: Vec<(EndpointId, String)>,
    pub(in crate::relay) attempts: u16,
    pub(in crate::relay) join_ms: u32,
    pub(in crate::relay) connack: Option<u8>,
    pub(in crate::relay) close_code: Option<u16>,
    pub(in crate::relay) is_joined: bool,
    /// The login has ended after the upgrade, and has yet to be counted and logged.
    pub(in crate::relay) is_new: bool,
    /// The connection counts at its broker.
    pub(in crate::relay) has_slot: bool,
    /// The local address towards the broker.
    pub(in crate::relay) source: Option<IpAddr>,
    /// The hash and the limit of each source that the connection counts for.
    pub(in crate::relay) sources: Vec<(u64, u32)>,
    /// The reason of a close that has begun.
    pub(in crate::relay) order: Option<String>,
}

/// What a hold needs to know about a client.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "a flat message")]
pub(in crate::relay) struct WillFacts {
    pub(in crate::relay) login: Option<WillKey>,
    pub(in crate::relay) topic: Option<(WillKey, Box<str>)>,
    pub(in crate::relay) is_retained: bool,
    pub(in crate::relay) has_delay: bool,
    pub(in crate::relay) is_known: bool,
    pub(in crate::relay) is_held: bool,
}

/// The counters of one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::relay) struct ClientTraffic {
    /// From the client, and to it.
    pub(in crate::relay) bytes: [u64; 2],
    /// The last bytes in either direction.
    pub(in crate::relay) active: Moment,
    /// The client's last byte.
    pub(in crate::relay) heard: Moment,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::relay) enum RecordChange {
    /// The connection no longer counts at its broker.
    SlotReleased,
    /// The broker has closed first.
    ClosedByBroker,
    /// The answer to [`ToKeeper::WatchHost`].
    HostSilent(bool),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::relay) struct RecordEnd {
    pub(in crate::relay) reason: String,
    pub(in crate::relay) cause: Option<String>,
    pub(in crate::relay) at: Moment,
    /// The client has sent no byte, like the probe of a balancer.
    pub(in crate::relay) was_silent: bool,
}

/// See [`crate::goodbye::HoldNews`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::relay) enum HoldMessage {
    Running {
        hold: EntryNumber,
        pool: String,
        endpoint: EndpointId,
        keys: ClientKeys,
        is_retained: bool,
        has_delay: bool,
        connected: Moment,
        closed: Moment,
        until: Option<Moment>,
    },
    Closing {
        hold: EntryNumber,
    },
    /// `outcome` is `released`, `published` or `lost`.
    Ended {
        hold: EntryNumber,
        outcome: Option<String>,
    },
    Departed {
        keys: ClientKeys,
        connected: Moment,
        hold_ms: u64,
    },
    Session {
        keys: ClientKeys,
        endpoint: EndpointId,
        connected: Moment,
        due: Moment,
    },
}

/// A time in Unix microseconds. Unlike an age, it stays right while its message waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::relay) struct Moment(u64);

impl Moment {
    pub(in crate::relay) fn ago(span: Duration) -> Self {
        Self::of_wall(wall_time().saturating_sub(span))
    }

    fn of_wall(time: Duration) -> Self {
        Self(u64::try_from(time.as_micros()).unwrap_or(u64::MAX))
    }

    pub(in crate::relay) fn elapsed(self) -> Duration {
        wall_time().saturating_sub(Duration::from_micros(self.0))
    }

    pub(in crate::relay) fn instant(self) -> Instant {
        let (now, wall, own) = (now(), wall_time(), Duration::from_micros(self.0));
        let earlier = now.checked_sub(wall.saturating_sub(own));
        earlier.and_then(|at| at.checked_add(own.saturating_sub(wall))).unwrap_or(now)
    }
}

impl From<Instant> for Moment {
    fn from(at: Instant) -> Self {
        let (now, wall) = (now(), wall_time());
        Self::of_wall((wall + at.saturating_duration_since(now)).saturating_sub(now - at))
    }
}

/// Bytes that travel as text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(in crate::relay) struct Base64(pub(in crate::relay) Box<[u8]>);

impl From<&[u8]> for Base64 {
    fn from(bytes: &[u8]) -> Self {
        Self(bytes.into())
    }
}

impl From<Base64> for String {
    fn from(bytes: Base64) -> Self {
        STANDARD.encode(bytes.0)
    }
}

impl TryFrom<String> for Base64 {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        STANDARD.decode(text).map(|bytes| Self(bytes.into()))
    }
}

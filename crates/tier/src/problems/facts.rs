//! What one member knows at one time. Members send it to each other as JSON, so every field has a
//! default, and none may be renamed.

use super::problem::Problem;
use super::routing::RoutingFinding;
use crate::health::failure_kind::FailureKind;
use crate::health::service::SettingsProof;
use crate::health::snapshot::EndpointState;
use crate::joining::logins::FailingLogins;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// "Recent" facts are at most this old. With the intervals of those who ask, a problem ends within
/// 30 s of its cause.
pub const RECENT: Duration = Duration::from_secs(20);

/// A member names at most so many clients or addresses in one list.
pub const NAMES_MAX: usize = 50;

/// The facts of one member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberFacts {
    /// The name of the member's instance.
    pub name: String,
    /// The member shuts down, or a new process has taken over.
    pub is_ending: bool,
    /// The member's pools.
    pub pools: Vec<PoolCondition>,
    /// The member's limits and its configuration.
    pub instance: InstanceCondition,
    /// What the member sees of the other members.
    pub tier: TierCondition,
    /// What happened to the member's clients recently.
    pub clients: ClientCondition,
    /// Problems that need no comparison with other facts.
    pub stated: Vec<Problem>,
}

/// A pool on one member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolCondition {
    /// The pool's name.
    pub name: String,
    /// For how long no broker has served.
    pub outage_s: Option<u64>,
    /// The pool that serves its clients now.
    pub fallback: Option<String>,
    /// The pool's brokers are back, and have denied the clients that were to test them.
    pub denies_trial: bool,
    /// Why no client has got through for a long time, if ever.
    pub blocked: Option<ClientFailures>,
    /// Where the pool's brokers come from, and why that fails.
    pub discovery_error: Option<(String, String)>,
    /// Why `empty_vanished_after` does not empty the brokers that have left DNS.
    pub vanished_obstacle: Option<String>,
    /// Most of the pool's logins keep failing after a wait.
    pub failing_logins: Option<FailingLogins>,
    /// Clients that wait for `admission`.
    pub waiting: u64,
    /// Milliseconds since a broker last accepted a client.
    pub accepted_ago_ms: Option<u64>,
    /// Whether the brokers accept what this member sends them.
    pub proof: SettingsProof,
    /// Recent connections that got none of its brokers.
    pub unserved: u64,
    /// The pool's brokers do not form one cluster.
    pub split: Option<RoutingFinding>,
    /// The pool's brokers do not allow the routing probe.
    pub routing_obstacle: Option<RoutingFinding>,
    /// The brokers that have lost their clients and left DNS, and how many seconds ago.
    pub gone: Vec<(String, u64)>,
    /// The pool's brokers.
    pub brokers: Vec<BrokerCondition>,
}

/// A broker, as one member sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own in the JSON")]
pub struct BrokerCondition {
    /// The broker's address.
    pub address: String,
    /// The DNS name that resolved to it, or empty.
    pub name: String,
    /// The broker's state.
    pub state: Option<EndpointState>,
    /// The reason for the state, without times.
    pub why: String,
    /// The failure behind the state, if there is one.
    pub failure: Option<FailureKind>,
    /// No probe of this member has found it up yet.
    pub was_never_up: bool,
    /// Seconds in this state.
    pub for_s: u64,
    /// Higher for a backup.
    pub priority: u16,
    /// The member knows the broker only from the counts of others, whose DNS answers may be newer.
    pub is_elsewhere: bool,
    /// An operator drains the broker.
    pub is_drained: bool,
    /// The broker is at `max_connections`.
    pub is_full: bool,
    /// The broker leaves its clients unanswered at present, and accepts no probe's login.
    pub is_silent: bool,
    /// The broker's logins keep failing, while the other brokers accept clients.
    pub fails_logins: bool,
    /// The broker's connections over the tier.
    pub connections: u64,
    /// The last clients have all failed on it.
    pub failing: Option<ClientFailures>,
    /// How the broker refused the recent `failures`, if it is at a limit. Others may have got in
    /// between.
    pub refusal_at_limit: Option<ClientFailures>,
    /// Milliseconds since the broker last answered a client, if only with a refusal.
    pub answered_ago_ms: Option<u64>,
    /// Clients that the broker answered recently.
    pub answers: u64,
    /// The median time to a CONNACK of the broker's recent answers.
    pub connack_ms: u64,
    /// Recent attempts that failed.
    pub failures: u64,
    /// The clients that the broker refused recently, each once, the latest first.
    pub refused: Vec<RefusedLogin>,
}

/// Attempts of clients that failed in a row.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientFailures {
    /// How the last one failed.
    pub last: String,
    /// The kind of the last failure.
    pub kind: FailureKind,
    /// The likely cause if all brokers fail like this.
    pub hint: String,
    /// Seconds since the first one.
    pub for_s: u64,
}

/// A client that a broker has refused with a CONNACK.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RefusedLogin {
    /// The client id, or the client's address if it has none.
    pub client: String,
    /// The code of the CONNACK.
    pub code: u8,
    /// Milliseconds since the refusal.
    pub ago_ms: u64,
    /// Milliseconds since the first of its refusals in a row.
    pub first_ago_ms: u64,
    /// A broker has accepted this client or its credentials before.
    pub was_served: bool,
}

/// The limits and the configuration of an instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InstanceCondition {
    /// Open connections.
    pub connections: u64,
    /// The limit of open connections.
    pub connections_max: u64,
    /// The instance is at `limits.memory`.
    pub is_memory_short: bool,
    /// Recent connections that got no broker, because the host could open no connection to one.
    pub local_failures: u64,
    /// For how long the instance's file has differed from the configuration in force.
    pub file_differs_s: Option<u64>,
    /// Seconds since the instance started or reloaded.
    pub configured_s: u64,
}

/// How one member sees the others. Old processes are left out: they accept no clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TierCondition {
    /// For how long no other member has answered, although its seeds name some.
    pub alone_s: Option<u64>,
    /// The member receives at least one other instance.
    pub has_peers: bool,
    /// Another instance has this member's name.
    pub is_name_taken: bool,
    /// Silent members that are still wanted, and for how many seconds.
    pub lost: Vec<(String, u64)>,
    /// Silent members that no seed stands for.
    pub removed: Vec<String>,
    /// Addresses of seeds at which it finds no member.
    pub missing: Vec<MissingSeed>,
    /// Addresses of seeds at which it finds a member, or whose absence it can explain.
    pub accounted: Vec<String>,
    /// Members that send, but receive no member.
    pub deaf: Vec<String>,
    /// Members whose messages arrive only through others.
    pub indirect: Vec<String>,
    /// Members with other pools.
    pub differing: Vec<String>,
    /// Members that let other clients in, and for how many seconds.
    #[serde(rename = "other_guards")]
    pub other_access_control: Vec<(String, u64)>,
    /// Seeds and former members that send with an unknown key, by name if it is known, else by
    /// address.
    pub other_keys: Vec<String>,
    /// Instances that cannot be members for another reason, and that reason.
    pub incompatible: Vec<(String, String)>,
    /// How far the clocks of the others are ahead.
    pub clock_skew_ms: i64,
}

/// The address of a seed at which no member is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MissingSeed {
    /// The address.
    pub address: String,
    /// The member that was there last.
    pub name: Option<String>,
    /// Seconds since a member was last there, or since the seed is known.
    pub for_s: u64,
}

/// What happened to the clients of one member recently.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientCondition {
    /// Clients that a broker has accepted.
    pub accepted: u64,
    /// Clients that the brokers answer each second, by the last seconds.
    pub answered_per_second: u64,
    /// Clients in a long queue for their TLS handshakes now.
    pub awaiting_handshake: u64,
    /// Clients of brokers that have a long queue for `pending_max`.
    pub awaiting_login: u64,
    /// Connections that got no broker, by close reason.
    pub refusals: Vec<RefusalCount>,
    /// Clients that do not read what waits for them.
    pub stalled: Vec<String>,
    /// Client ids that two clients use.
    pub shared_ids: Vec<String>,
    /// Clients that were disconnected by their broker, and how often.
    pub dropped: Vec<(String, u64)>,
}

/// The refusals with one close reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RefusalCount {
    /// The close reason.
    pub reason: String,
    /// The close reason in a few words.
    pub summary: String,
    /// What to do about it.
    pub remedy: String,
    /// Who can change the cause of the refusals.
    pub origin: RefusalOrigin,
    /// Connections.
    pub count: u64,
    /// Some of the refused clients' addresses, the most frequent first.
    pub addresses: Vec<String>,
    /// Some of the clients among them that were served before.
    pub served_before: Vec<String>,
}

/// Where a refusal comes from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RefusalOrigin {
    /// The client does something wrong.
    #[default]
    Client,
    /// An operator keeps the client out.
    Order,
    /// The tier or its brokers cannot serve the client.
    Tier,
}

//! A problem, the causes in their order of harm, and which cause explains which.

use serde::{Deserialize, Serialize};
use strum::{EnumMessage, VariantArray};

/// The severity of a problem. The list is sorted in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// Good clients suffer: any client would be refused, clients were cut, or clients that were
    /// served before are refused.
    Error,
    /// Clients are served, but something needs attention.
    Warn,
}

impl Severity {
    /// All severities.
    pub const ALL: [Self; 2] = [Self::Error, Self::Warn];

    /// An error if the condition holds.
    pub const fn error_if(is_error: bool) -> Self {
        if is_error { Self::Error } else { Self::Warn }
    }
}

/// The section of the status page that shows more, in their order there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ProblemSection {
    /// The brokers of a pool, and its discovery.
    Brokers,
    /// The members of the tier.
    Instances,
    /// Who connects most often.
    Busiest,
    /// Operators' orders and bans.
    Orders,
    /// Listeners and their certificates.
    Listeners,
}

impl ProblemSection {
    /// All sections.
    pub const ALL: [Self; 5] =
        [Self::Brokers, Self::Instances, Self::Busiest, Self::Orders, Self::Listeners];
}

/// The cause of a problem. Among problems of one severity, an earlier one does more harm. The
/// manual lists each with its comment.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    EnumMessage,
    VariantArray,
)]
#[serde(rename_all = "snake_case")]
pub enum ProblemCause {
    /// A pool has no broker that takes clients.
    NoBroker,
    /// The brokers of a pool pass their health checks, but fail all clients.
    PoolBlocked,
    /// Brokers answer every CONNECT with a refusal.
    LoginsRefused,
    /// Most logins of a pool fail after a wait: their clients give up, or are refused late.
    LoginsTimeOut,
    /// All brokers of a pool are at a limit, that of the pool or their own.
    PoolFull,
    /// A certificate is not valid.
    CertificateInvalid,
    /// An instance is at or near its connection limit, or at its memory limit.
    InstanceFull,
    /// An instance cannot open connections to the brokers.
    LocalFailure,
    /// Brokers do not exchange messages with each other.
    BrokersSplit,
    /// A job that moves clients is paused, because they cannot reconnect elsewhere.
    JobPaused,
    /// Brokers are down, or fail all clients while others work.
    BrokerDown,
    /// Brokers have lost their clients and left DNS without a drain, as containers do when they
    /// crash.
    BrokerGone,
    /// Instances have stopped responding.
    InstanceLost,
    /// No instance is at the address of a seed.
    InstanceMissing,
    /// An instance sends to the others, and receives nothing from them.
    InstanceDeaf,
    /// Two instances have the same name.
    NameTaken,
    /// An instance has another gossip key.
    WrongKey,
    /// An instance has another clock or message format.
    Incompatible,
    /// An instance finds none of its seeds.
    Alone,
    /// The other instances cannot connect to a listener of an instance.
    Unreachable,
    /// An instance's configuration excludes it from the built-in DNS failover.
    Unlisted,
    /// Some brokers are at a limit of their own.
    BrokerFull,
    /// Brokers have opened their MQTT port, but not the API for health checks.
    BrokerStarting,
    /// Brokers fail some clients, those of some instances, or every login while other brokers work.
    BrokerFails,
    /// Clients are still on a backup, although a main broker is up.
    ClientsOnBackup,
    /// Brokers answer slowly.
    BrokerSlow,
    /// The brokers of a pool cannot be looked up.
    Discovery,
    /// Clients are refused because of a limit or of failing brokers.
    ClientsUnserved,
    /// Clients wait for `admission`, for their TLS handshakes, or for the brokers' logins.
    Storm,
    /// Clients are refused for a reason of their own.
    ClientsRefused,
    /// Subscribers do not read.
    StalledSubscriber,
    /// Two clients use the same client id.
    SharedClientId,
    /// Clients are disconnected again and again.
    ClientsDropped,
    /// Two instances reach each other only through others.
    Indirect,
    /// The tier has not got its automatic certificate, or cannot renew it.
    CertificateOrder,
    /// A certificate expires soon.
    CertificateExpires,
    /// Changed certificates, address lists or token files cannot be used.
    FilesRefused,
    /// A `deny_file` has become empty without a reload.
    DenyFileEmpty,
    /// A revocation list of a client CA, or a partition of it, is missing, so clients are refused.
    CrlMissing,
    /// Instances let different clients in: by their client CAs, revoked certificates, or use of
    /// address lists.
    AccessDiffers,
    /// Brokers do not allow the routing probe.
    RoutingProbeRefused,
    /// The brokers' API does not let tidegate ask about evacuations.
    ApiKeyRefused,
    /// The automatic certificate cannot be stored.
    CertificateUnstored,
    /// Runtime overrides cannot be saved.
    OrdersUnsaved,
    /// A configuration file is not active.
    FileNotInForce,
    /// Instances have different pools.
    PoolsDiffer,
    /// A clock is wrong.
    Clock,
    /// Brokers that DNS no longer lists have clients.
    BrokerVanished,
    /// An instance of another release has reported it.
    #[serde(other)]
    Other,
}

impl ProblemCause {
    /// All causes, the most harmful first.
    pub const ALL: &[Self] = Self::VARIANTS;

    /// What the cause means, for the manual.
    pub fn sentence(self) -> &'static str {
        self.get_documentation().unwrap_or_default()
    }
}

/// Whether the failure of a broker or an instance is so recent that it may still disturb the
/// others. By default, an Erlang cluster drops a silent node within two and a half minutes.
pub(super) fn is_young(for_s: Option<u64>) -> bool {
    for_s.is_none_or(|seconds| seconds < 180)
}

/// One cause, with all that it affects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// What kind of problem it is.
    pub cause: ProblemCause,
    /// Whether clients are refused or cut.
    pub level: Severity,
    /// Where the status page shows more.
    pub section: ProblemSection,
    /// What is wrong, with a count and examples.
    pub text: String,
    /// What to do, or where to look.
    pub advice: String,
    /// The members that have found it.
    pub seen_by: Vec<String>,
    /// The pool, if the problem concerns one.
    pub pool: Option<String>,
    /// The broker, or the first of several.
    pub broker: Option<String>,
    /// Seconds since the problem began, if known.
    pub for_s: Option<u64>,
    /// The brokers, instances or files that it is about. One more makes it a new problem for the
    /// log, so clients are never among them.
    #[serde(skip)]
    pub subjects: Vec<String>,
}

impl Problem {
    /// A problem that concerns no pool.
    pub fn new(cause: ProblemCause, level: Severity, text: String, advice: &str) -> Self {
        use ProblemCause as C;
        let section = match cause {
            C::NoBroker
            | C::PoolBlocked
            | C::LoginsRefused
            | C::LoginsTimeOut
            | C::PoolFull
            | C::BrokersSplit
            | C::RoutingProbeRefused
            | C::ApiKeyRefused
            | C::BrokerDown
            | C::BrokerGone
            | C::BrokerFull
            | C::BrokerStarting
            | C::BrokerFails
            | C::ClientsOnBackup
            | C::BrokerSlow
            | C::Discovery
            | C::BrokerVanished => ProblemSection::Brokers,
            C::StalledSubscriber | C::SharedClientId | C::ClientsDropped => ProblemSection::Busiest,
            C::CertificateInvalid
            | C::CertificateOrder
            | C::CertificateUnstored
            | C::CertificateExpires
            | C::FilesRefused
            | C::DenyFileEmpty
            | C::CrlMissing
            | C::ClientsUnserved
            | C::ClientsRefused => ProblemSection::Listeners,
            C::OrdersUnsaved | C::JobPaused => ProblemSection::Orders,
            _ => ProblemSection::Instances,
        };
        Self {
            cause,
            level,
            section,
            text,
            advice: advice.to_owned(),
            seen_by: Vec::new(),
            pool: None,
            broker: None,
            for_s: None,
            subjects: Vec::new(),
        }
    }

    /// Sets [`Self::subjects`].
    #[must_use]
    pub fn about(self, subjects: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { subjects: subjects.into_iter().map(Into::into).collect(), ..self }
    }

    pub(super) fn seen_by<'m>(self, members: impl IntoIterator<Item = &'m str>) -> Self {
        let mut seen_by: Vec<_> = members.into_iter().map(str::to_owned).collect();
        seen_by.sort();
        seen_by.dedup();
        Self { seen_by, ..self }
    }

    pub(super) fn lasting(self, for_s: Option<u64>) -> Self {
        Self { for_s, ..self }
    }

    fn stops_all(&self) -> bool {
        use ProblemCause as C;
        matches!(self.cause, C::NoBroker | C::PoolBlocked | C::PoolFull)
            || self.cause == C::LoginsRefused && self.level == Severity::Error
    }

    /// Whether refusals with this close reason, which would be a problem of this `level`, follow
    /// from this problem.
    pub(super) fn explains_refusals(&self, reason: &str, level: Severity) -> bool {
        use ProblemCause as C;
        let follows = match reason {
            "connect_refused" if self.cause == C::LoginsRefused => return self.level <= level,
            "no_endpoint" | "connect_failed" | "overloaded" => {
                self.stops_all()
                    || self.cause == C::LocalFailure
                    || self.cause == C::BrokerDown && is_young(self.for_s)
            }
            // Refused clients retry, and so run into the limits for sources.
            "connect_refused" | "source_rate" | "source_limit" | "address_limit" | "banned" => {
                self.stops_all()
            }
            "connection_limit" | "memory_limit" => self.cause == C::InstanceFull,
            "tls_failed" => self.cause == C::CertificateInvalid,
            _ => false,
        };
        follows && self.level == Severity::Error
    }

    /// Whether `other` follows from this one, so that an operator has nothing to do about it.
    /// `brokers` decides this within a pool.
    pub(super) fn explains(&self, other: &Self) -> bool {
        use ProblemCause as C;
        let stops_all = self.stops_all();
        let cuts_clients =
            matches!(self.cause, C::BrokerDown | C::InstanceLost) && is_young(self.for_s);
        match other.cause {
            // A wait for `admission` is the operator's own setting at work. Any other is a lack of
            // capacity, unless no broker serves.
            C::Storm if other.pool.is_none() => stops_all,
            C::Storm => stops_all || cuts_clients || self.cause == C::ClientsUnserved,
            C::ClientsDropped => stops_all || cuts_clients && self.cause == C::BrokerDown,
            C::Alone => {
                matches!(
                    self.cause,
                    C::InstanceLost
                        | C::InstanceMissing
                        | C::WrongKey
                        | C::Incompatible
                        | C::NameTaken
                )
            }
            // An instance that searches for local ports is slow itself, and measures that as the
            // time of its brokers.
            C::BrokerSlow if self.cause == C::LocalFailure => {
                other.seen_by.iter().all(|member| self.seen_by.contains(member))
            }
            // A broker that is cut off is degraded, and its cluster waits for it.
            C::BrokerSlow => self.cause == C::BrokersSplit && self.pool == other.pool,
            C::PoolsDiffer => self.cause == C::FileNotInForce,
            // A member without facts states its problems itself. The facts of the others describe
            // its pool better.
            C::Other if other.pool.is_some() => {
                let covers = other.level == Severity::Warn || stops_all;
                covers && self.cause != C::Other && other.pool == self.pool
            }
            _ => false,
        }
    }
}

//! What identifies a job, how fast it may close, and the phases that it goes through.

use std::time::{Duration, Instant};
use strum::{IntoStaticStr, VariantArray};
use xxhash_rust::xxh3::xxh3_64;

/// Why a job closes connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum JobCause {
    /// The instance stops.
    Drain,
    /// An old process is to end, with the connections that could not move.
    Upgrade,
    /// An operator empties a broker.
    Empty,
    /// An operator disconnects clients.
    Kick,
    /// An operator has banned addresses.
    Ban,
    /// A revocation list has revoked the certificates of connected clients.
    Revoked,
    /// Brokers have more than their share.
    Level,
    /// This instance has more than its share.
    Instances,
    /// Rules send the clients to another pool now.
    Rules,
    /// Clients come back from a fallback.
    Fallback,
    /// One client at a fallback is to try its own pool.
    FallbackTrial,
    /// A broker is down.
    EndpointDown,
    /// A pool is no longer configured.
    RemovedPool,
    /// Discovery no longer lists a broker.
    Vanished,
    /// A broker does not exchange messages with its cluster.
    CutOff,
    /// A broker is about to close its clients.
    Evacuating,
}

impl JobCause {
    /// All causes, in label order.
    pub const ALL: [Self; Self::VARIANTS.len()] =
        *Self::VARIANTS.first_chunk().expect("all of them");

    /// Whether the closes for this cause can wait while the tier is too busy to hold wills. The
    /// other causes have a deadline, or clients that are not served.
    pub const fn can_wait(self) -> bool {
        !matches!(
            self,
            Self::Drain
                | Self::Upgrade
                | Self::RemovedPool
                | Self::Ban
                | Self::Revoked
                | Self::EndpointDown
        )
    }

    /// Whether the job need not run, because its clients are served where they are. A client that
    /// is denied afterwards has then lost its connection through the job.
    pub const fn is_optional(self) -> bool {
        matches!(self, Self::Fallback | Self::Level | Self::Rules)
    }

    /// The pace of a job that no operator has started. A brake would protect nobody at a broker
    /// that is about to close its clients anyway.
    pub const fn automatic_pace(self, rate: u32) -> JobPace {
        match self {
            Self::Vanished | Self::Evacuating => JobPace::Rate(rate),
            _ => JobPace::Braked(rate),
        }
    }

    /// The most that a [braked](JobPace::Braked) job waits in all for closed clients that have not
    /// come back.
    pub const fn patience(self) -> Duration {
        match self {
            // The clients of a broker that is down get no messages while the job waits, so the wait
            // is short. It still covers a client that reconnects within a second.
            Self::EndpointDown => Duration::from_secs(3),
            _ => Duration::from_secs(30),
        }
    }

    /// The label in API and metrics, and in the tags that members exchange.
    pub fn label(self) -> &'static str {
        self.into()
    }
}

/// Identifies a job. The same request has the same key on every member.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobKey {
    /// The cause.
    pub cause: JobCause,
    /// The pool, if the job is limited to one.
    pub pool: Option<String>,
    /// The broker, or the clients that an operator has named.
    pub target: Option<String>,
}

impl JobKey {
    /// A job of the whole instance.
    pub const fn new(cause: JobCause) -> Self {
        Self { cause, pool: None, target: None }
    }

    /// A job of one pool.
    pub fn of_pool(cause: JobCause, pool: &str) -> Self {
        Self { pool: Some(pool.to_owned()), ..Self::new(cause) }
    }

    /// This key, narrowed to one broker or to some clients.
    #[must_use]
    pub fn with_target(self, target: &impl ToString) -> Self {
        Self { target: Some(target.to_string()), ..self }
    }

    /// A hash of the key in four bytes, by which members name the job to each other. It must be the
    /// same in every release. A collision is harmless: the two jobs share one rate, and only close
    /// more slowly.
    pub fn tag(&self) -> u32 {
        let [pool, target] = [&self.pool, &self.target].map(|part| part.as_deref().unwrap_or(""));
        let text = format!("{}\0{pool}\0{target}", self.cause.label());
        u32::try_from(xxh3_64(text.as_bytes()) >> 32).unwrap_or(0)
    }
}

/// How fast a job closes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobPace {
    /// At most this many per second over the tier.
    Rate(u32),
    /// At most this many per second over the tier, with a [`MoveBrake`](super::brake::MoveBrake),
    /// for a job whose clients could stay.
    Braked(u32),
    /// At most `rate` per second over the tier, but this member takes up to the whole rate if its
    /// share would miss the deadline.
    RateUntil {
        /// Connections per second.
        rate: u32,
        /// When the last connection should be closed.
        deadline: Instant,
    },
    /// Evenly over this time, whatever other jobs do.
    Spread(Duration),
}

/// What a job does now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum JobPhase {
    /// The job closes at its share of the rate.
    Closing,
    /// The job closes single connections, until a client has reached a half-open broker.
    Trial,
    /// Closed clients come back and do not get in: see [`super::brake`].
    Paused,
    /// The request has arrived before the drain of its broker.
    AwaitingDrain,
    /// The job's instance has taken its address out of the DNS answers for the tier's name, or has
    /// put it back, and resolvers may still have the former answer.
    AwaitingResolvers,
    /// The job has closed its connections, and checks that their clients come back.
    AwaitingClients,
    /// Clients did not come back, so no automatic job takes its place for a while.
    Resting,
    /// The job is finished or cancelled, and leaves the table.
    Ended,
}

impl JobPhase {
    /// The label in the API.
    pub fn label(self) -> &'static str {
        self.into()
    }

    /// [`Self::Closing`] as long as the condition holds.
    pub const fn closing_while(holds: bool) -> Self {
        if holds { Self::Closing } else { Self::Ended }
    }
}

/// How far a job has come, for the rule that decides its phase.
#[derive(Clone, Copy, Debug)]
pub struct JobProgress {
    /// The time.
    pub now: Instant,
    /// Connections that this member has yet to close.
    pub left: usize,
    /// Connections that the job has closed.
    pub closed: usize,
    /// The sum of [`JobVerdict::held`] on the other members.
    pub held_elsewhere: i64,
    /// No member has any connection left for it.
    pub is_finished: bool,
    /// The job is shown as paused.
    pub is_paused: bool,
}

/// What the rule of a job has decided for its next step.
#[derive(Clone, Copy, Debug)]
pub struct JobVerdict {
    /// What the job does next.
    pub phase: JobPhase,
    /// How many more wills this member holds than at the beginning of the job, if the other
    /// members need to know.
    pub held: i32,
}

impl From<JobPhase> for JobVerdict {
    fn from(phase: JobPhase) -> Self {
        Self { phase, held: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_are_a_contract_between_releases() {
        let key = JobKey::of_pool(JobCause::Empty, "emqx").with_target(&"10.0.0.11:1883");
        assert_eq!(key.tag(), 2_505_769_416);
    }
}

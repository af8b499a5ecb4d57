//! The limits that a connection counts towards, as far as they depend on what the client sends.

use crate::goodbye::BoxedPermit;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_wire::mqtt;

/// A permit for a connection of a listener; dropping it returns it.
pub trait Admission {
    /// A balancer has reported the client's address: the connection counts for that from now on.
    /// Fails with the limit that is exceeded.
    fn count_for(&mut self, client: IpAddr) -> Result<(), CloseReason>;

    /// An MQTT client has sent its names. Fails with the limit that is exceeded.
    fn identify(
        &mut self,
        client_id: &[u8],
        username: Option<&[u8]>,
    ) -> Result<(), NameLimitExceeded>;

    /// A broker has accepted the client, which confirms its names. This can still exceed a limit if
    /// other clients with the same name were joining at the same time.
    fn confirm_identity(&mut self) -> Result<(), NameLimitExceeded>;

    /// Acquires a permit of the instance for a broker connection that outlives its client. `None`:
    /// the instance is full.
    fn try_acquire_permit(&self) -> Option<BoxedPermit>;

    /// A permit of the instance that takes the place of this one, which is about to be dropped.
    fn pass_permit_on(&self) -> BoxedPermit;

    /// Whether `limits.memory` allows the TLS state of this client.
    fn admits_to_memory(&self) -> bool;

    /// Whether the instance refuses new clients because it has reached `limits.memory`.
    fn is_memory_short(&self) -> bool;

    /// The sources that the connection counts for, in case it moves to another process.
    fn counts_for(&self) -> Vec<CountedSource>;
}

/// A source with a limit that a connection counts for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountedSource {
    /// A hash that is the same in all processes.
    pub source: u64,
    /// The source's limit of connections.
    pub max: u32,
}

/// A limit that a client exceeds by its client id or user name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NameLimitExceeded {
    /// Which kind of limit.
    pub reason: CloseReason,
    /// What the limit applies to.
    pub label: &'static str,
}

impl NameLimitExceeded {
    pub(super) const fn refusal(&self) -> mqtt::ConnackRefusal {
        match self.reason {
            CloseReason::SourceRate => mqtt::ConnackRefusal::ConnectionRate,
            _ => mqtt::ConnackRefusal::Quota,
        }
    }
}

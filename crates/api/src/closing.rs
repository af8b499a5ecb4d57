//! `GET /api/v1/closing`: the jobs that close connections on purpose.

use super::lenient::Lenient;
use serde::{Deserialize, Serialize};
use tidegate_tier::closing::job::JobCause;
use tidegate_tier::endpoint::EndpointId;

/// A job on one instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct JobView {
    /// The instance.
    pub instance: String,
    /// Why the job closes: `drain`, `upgrade`, `empty`, `kick`, `ban`, `revoked`, `level`,
    /// `instances`, `rules`, `fallback`, `fallback_trial`, `endpoint_down`, `removed_pool`,
    /// `vanished`, `cut_off` or `evacuating`.
    pub cause: String,
    /// The pool, if it is limited to one.
    pub pool: Option<String>,
    /// The broker, or the clients that an operator has named.
    pub target: Option<String>,
    /// The close reason of its connections.
    pub reason: String,
    /// What the job does now: `closing`, `trial`, `paused`, `awaiting_drain`,
    /// `awaiting_resolvers`, `awaiting_clients` or `resting`.
    pub phase: String,
    /// Why the job is paused.
    pub why: Option<String>,
    /// The job closes only a few clients until those have got in again.
    pub awaits_first_clients: bool,
    /// The job is not paused, but closes no further client until closed ones have got in again, or
    /// its wait for them ends.
    pub is_waiting: bool,
    /// In a job that can pause: how many of the last 64 clients that came back have failed.
    pub unserved: usize,
    /// The most connections that it closes per second, over the tier.
    pub rate: u32,
    /// Connections that this instance has yet to close.
    pub left: usize,
    /// Connections that the job has closed.
    pub closed: usize,
    /// Seconds since the job was requested.
    pub age_s: u64,
}

impl JobView {
    /// Whether this job is an operator's `empty` of this broker.
    pub fn empties(&self, pool: &str, endpoint: EndpointId) -> bool {
        self.cause == JobCause::Empty.label()
            && self.pool.as_deref() == Some(pool)
            && self.target == Some(endpoint.to_string())
    }
}

/// The clients that one instance has closed to empty a broker, and that are not back.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct SessionsView {
    /// The instance.
    pub instance: String,
    /// The broker.
    pub endpoint: Lenient<EndpointId>,
    /// Clients with kept sessions that are not back, and still have time: 30 s, or `goodbye.hold`
    /// if that is longer.
    pub awaited: usize,
    /// Clients with kept sessions that are not back after that time. They are counted for ten
    /// minutes.
    pub overdue: usize,
    /// Closed clients that were forwarded unread, for ten minutes. Whether they have kept
    /// sessions, or are back, is unknown.
    pub unread: usize,
    /// All that have not tried to connect again, until 5 s after the last close.
    pub returning: usize,
    /// Closed clients whose next login was denied.
    pub denied: usize,
}

/// A member, for a command that waits until a broker is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ClosingMemberView {
    /// The member's name.
    pub member: String,
    /// The member's state, as in the list of members.
    pub state: String,
    /// The member's jobs are in the response.
    pub answered: bool,
    /// Some of them were left out.
    pub is_cut: bool,
    /// A record with the member's jobs is known, so it answers this query.
    pub reports_jobs: bool,
    /// The drained brokers to which it has connections, or had when it fell silent.
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub uses: Vec<EndpointId>,
}

/// A broker whose clients one instance cannot move, because it has too few local ports to the other
/// brokers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct PortShortageView {
    /// The instance.
    pub instance: String,
    /// The pool.
    pub pool: String,
    /// The broker.
    pub endpoint: Lenient<EndpointId>,
    /// The instance's connections to this broker, and to those that are being emptied.
    pub needed: u64,
    /// The instance's free ports to the other brokers that take clients.
    pub free: u64,
}

/// The old process of an upgrade, which still serves clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct OldProcessView {
    /// The instance that has replaced the process.
    pub instance: String,
    /// The process id; none if it is unknown, as for a process in another container.
    pub pid: Option<u32>,
    /// The name of the process as a member; none unless it is a member, as those of 0.9.0 are.
    pub member: Option<String>,
    /// Its release; none if it is unknown.
    pub version: Option<String>,
    /// Seconds since it was replaced; none if that is unknown.
    pub age_s: Option<u64>,
    /// Its clients; none while their number is unknown.
    pub connections: Option<u64>,
    /// `tidegate retire` or SIGTERM has ordered its end.
    pub retiring: bool,
    /// It does not answer, so orders have not reached its clients.
    pub silent: bool,
    /// It is of 0.9.0 and does not work for its instance, whose lists and counts leave its clients
    /// out.
    pub apart: bool,
}

/// What is under way.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ClosingView {
    /// The jobs that close connections on purpose.
    pub jobs: Vec<JobView>,
    /// For drained brokers: clients with kept sessions that `empty` has closed, and that are not
    /// back.
    pub sessions: Vec<SessionsView>,
    /// The brokers that are only emptied with `force`, for lack of local ports.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub port_shortages: Vec<PortShortageView>,
    /// The old processes that an order may miss: silent ones, and those of 0.9.0. It has reached
    /// those that are among the `members` that have answered.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub old_processes: Vec<OldProcessView>,
    /// All other old processes. Their clients are among those of their instances.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub working_old_processes: Vec<OldProcessView>,
    /// Jobs were left out, because the response to another member is limited.
    pub is_cut: bool,
    /// With `?tier`: all members, this one first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<ClosingMemberView>,
}

impl ClosingView {
    /// The old processes of both lists.
    pub fn all_old_processes(&self) -> impl Iterator<Item = &OldProcessView> {
        self.old_processes.iter().chain(&self.working_old_processes)
    }
}

/// Serializes the response to another member. If it is too long, drops the last jobs.
pub fn fitted(mut view: ClosingView, bytes_max: usize) -> Option<String> {
    loop {
        let text = serde_json::to_string(&view).ok()?;
        if text.len() <= bytes_max {
            return Some(text);
        }
        view.jobs.truncate(view.jobs.len().checked_sub(1)? * 3 / 4);
        view.is_cut = true;
    }
}

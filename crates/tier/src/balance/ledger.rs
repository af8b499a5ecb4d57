//! What the picker has counted on one endpoint, for health checks, failover and operators.

use super::AnswerTimes;
use super::failed_logins::LoginEvidence;
use crate::endpoint::EndpointId;
use crate::event::ConnectFailure;
use crate::joining::failover::Unreachable;
use std::time::Instant;

/// Totals of an endpoint that a pick does not read.
#[derive(Clone, Debug, Default)]
pub(super) struct Ledger {
    pub(super) picks_total: u64,
    pub(super) ejections_total: u64,
    pub(super) failures_total: [u64; ConnectFailure::LABELS.len()],
    pub(super) last_success: Option<Instant>,
    pub(super) answer_times: AnswerTimes,
    /// The endpoint has refused its last client.
    pub(super) has_refused: bool,
    /// When the last CONNECT was sent that the endpoint has left unanswered.
    pub(super) unanswered_at: Option<Instant>,
    /// When an attempt last failed there, or was given up after a wait.
    pub(super) failed_at: Option<Instant>,
    pub(super) unreachable: Option<Unreachable>,
    pub(super) login_evidence: LoginEvidence,
    /// The part of the row's own connections that has yet to be adopted.
    pub(super) reserved: u32,
}

/// What the picker counted on one endpoint.
#[derive(Clone, Debug, PartialEq)]
pub struct EndpointTraffic {
    /// The endpoint.
    pub id: EndpointId,
    /// Whether discovery lists it.
    pub listed: bool,
    /// Own connections: queued, pending and established.
    pub own: u32,
    /// The part of `own` that no broker has accepted yet.
    pub pending: u32,
    /// The part of `pending` that waits for capacity and has not been sent to the endpoint yet.
    pub queued: u32,
    /// How many CONNECTs since the endpoint's last answer are overdue, three at most. With any,
    /// the endpoint counts as silent.
    pub overdue: u8,
    /// When the last CONNECT was sent that the endpoint has left unanswered.
    pub unanswered_at: Option<Instant>,
    /// The peers' connections, by their last records.
    pub peers: u64,
    /// Clients sent to the endpoint since it was first listed.
    pub picks_total: u64,
    /// Ejections since it was first listed.
    pub ejections_total: u64,
    /// Failed attempts by [`ConnectFailure::index`].
    pub failures_total: [u64; ConnectFailure::LABELS.len()],
    /// Failed attempts since the last success, without `ConnectFailure::Local`.
    pub failures_in_row: u32,
    /// How long the endpoint took to answer clients.
    pub answer_times: AnswerTimes,
    /// When a connection was last established.
    pub last_success: Option<Instant>,
    /// If all logins fail at this endpoint: when another endpoint last accepted the credentials of
    /// one of them.
    pub logins_failed_at: Option<Instant>,
}

impl EndpointTraffic {
    /// The counts of an endpoint that the picker does not know.
    pub fn zero(id: EndpointId) -> Self {
        Self {
            id,
            listed: false,
            own: 0,
            pending: 0,
            queued: 0,
            overdue: 0,
            unanswered_at: None,
            peers: 0,
            picks_total: 0,
            ejections_total: 0,
            failures_total: [0; ConnectFailure::LABELS.len()],
            failures_in_row: 0,
            answer_times: AnswerTimes::default(),
            last_success: None,
            logins_failed_at: None,
        }
    }
}

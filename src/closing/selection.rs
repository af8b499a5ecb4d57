//! Finds the connections of a job in the workers' registries, and orders them closed.

use super::Closer;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tidegate_brokers::pool::Pool;
use tidegate_relay::relay::WorkerSlot;
use tidegate_relay::relay::{ChosenConnection, ConnectionView};
use tidegate_runtime::clock::now;
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::closing::job::JobCause;
use tidegate_tier::endpoint::EndpointId;

/// The shortest pause between two repeated selections.
const INTERVAL_MIN: Duration = Duration::from_millis(200);

/// The pause for each open connection: about a hundred times as long as it takes to visit one.
const INTERVAL_PER_CONNECTION: Duration = Duration::from_micros(20);

/// Which connections a job closes for as long as it lasts.
pub(super) enum Selector {
    /// The connections of one broker in one pool, also those that wait for its CONNACK. There may
    /// be hundreds of such jobs, so they are looked up.
    Endpoint { pool: String, endpoint: EndpointId, needs_silent_host: bool },
    /// Runs under the lock of a connection.
    Matching(Box<dyn Fn(&ConnectionView<'_>) -> bool + Send + Sync>),
}

impl Selector {
    pub(super) fn on_endpoint(pool: &Pool, endpoint: EndpointId) -> Self {
        Self::Endpoint { pool: pool.name().to_owned(), endpoint, needs_silent_host: false }
    }

    /// Selects the connections of a broker on which its host has stopped acknowledging.
    pub(super) fn with_silent_host(pool: &Pool, endpoint: EndpointId) -> Self {
        Self::Endpoint { pool: pool.name().to_owned(), endpoint, needs_silent_host: true }
    }
}

/// Runs before each step. `None`: the job keeps the connections that it has.
pub(super) type NextBatch = Box<dyn FnMut(&Closer) -> Option<VecDeque<SelectedConnection>> + Send>;

/// The connections of a job.
pub(super) enum Selection {
    /// A fixed list of connections, in this order. A client that comes back is not closed again.
    Once(VecDeque<SelectedConnection>),
    /// All that match while the job lasts.
    Repeated(Selector),
    /// None at first, and more whenever the job asks for them.
    Batches(NextBatch),
    /// These connections, with a function that runs before each step and may visit all connections.
    Watched(VecDeque<SelectedConnection>, NextBatch),
}

#[derive(Debug)]
pub(super) struct SelectedConnection {
    pub(super) worker: usize,
    pub(super) chosen: ChosenConnection,
}

/// Connections that are closed in the next step, by worker and key. A client may be back within a
/// millisecond, so the other members learn its id first.
pub(super) type AnnouncedCloses = BTreeMap<(usize, u32), (JobCause, SelectedConnection)>;

/// Whether `empty` closes the connection in the next step.
pub(super) fn is_being_emptied(announced: &AnnouncedCloses, chosen: &SelectedConnection) -> bool {
    matches!(announced.get(&(chosen.worker, chosen.chosen.key())), Some((JobCause::Empty, _)))
}

pub(super) const fn close_reason(cause: JobCause) -> CloseReason {
    match cause {
        JobCause::Drain | JobCause::Upgrade | JobCause::RemovedPool => CloseReason::Drained,
        JobCause::Empty | JobCause::Vanished | JobCause::CutOff | JobCause::Evacuating => {
            CloseReason::Emptied
        }
        JobCause::Kick => CloseReason::Kicked,
        JobCause::Ban => CloseReason::Banned,
        JobCause::Revoked => CloseReason::Revoked,
        JobCause::Level
        | JobCause::Instances
        | JobCause::Rules
        | JobCause::Fallback
        | JobCause::FallbackTrial => CloseReason::Levelled,
        JobCause::EndpointDown => CloseReason::EndpointDown,
    }
}

impl Closer {
    /// Visits the connections that have no order to close yet, with the index of their worker.
    pub(super) fn visit(&self, mut visitor: impl FnMut(usize, &ConnectionView<'_>)) {
        for (worker, WorkerSlot { registry, clock }) in self.worker_slots.iter().enumerate() {
            registry.scan(clock, 0, |connection| {
                if !connection.is_closing() {
                    visitor(worker, connection);
                }
                true
            });
        }
    }

    /// The matching connections.
    pub(super) fn select(
        &self,
        is_selected: impl Fn(&ConnectionView<'_>) -> bool,
    ) -> VecDeque<SelectedConnection> {
        let mut found = VecDeque::new();
        self.visit(|worker, connection| {
            if is_selected(connection) {
                found.push_back(SelectedConnection { worker, chosen: connection.choose() });
            }
        });
        found
    }

    /// The connections of each of these jobs. One visit serves all of them.
    pub(super) fn select_each(&self, jobs: &[&Selector]) -> Vec<VecDeque<SelectedConnection>> {
        if jobs.is_empty() {
            return Vec::new();
        }
        let mut by_endpoint = BTreeMap::<_, Vec<_>>::new();
        let mut others = Vec::new();
        for (index, selector) in jobs.iter().enumerate() {
            match selector {
                Selector::Endpoint { pool, endpoint, needs_silent_host } => {
                    by_endpoint.entry(*endpoint).or_default().push((
                        index,
                        pool,
                        *needs_silent_host,
                    ));
                }
                Selector::Matching(is_selected) => others.push((index, is_selected)),
            }
        }
        let mut found: Vec<_> = jobs.iter().map(|_| VecDeque::new()).collect();
        self.visit(|worker, connection| {
            let mut add = |index: usize| {
                found[index].push_back(SelectedConnection { worker, chosen: connection.choose() });
            };
            if let Some((own_pool, endpoint)) = connection.place() {
                for (index, pool, needs_silent_host) in
                    by_endpoint.get(&endpoint).into_iter().flatten()
                {
                    if *pool == own_pool && (!needs_silent_host || connection.is_host_silent()) {
                        add(*index);
                    }
                }
            }
            for (index, is_selected) in &others {
                if is_selected(connection) {
                    add(*index);
                }
            }
        });
        found
    }

    /// Keeps the cost of repeated selections near a hundredth of a core.
    pub(super) fn selection_interval(&self) -> Duration {
        let open: usize = self.worker_slots.iter().map(|slot| slot.registry.open()).sum();
        INTERVAL_MIN.max(INTERVAL_PER_CONNECTION * u32::try_from(open).unwrap_or(u32::MAX))
    }

    /// `false`: the connection has ended, or another job was first.
    pub(super) fn close(&self, cause: JobCause, connection: &SelectedConnection) -> bool {
        let registry = &self.worker_slots[connection.worker].registry;
        let reason = close_reason(cause);
        let is_emptied = reason == CloseReason::Emptied;
        let unread_on = is_emptied.then(|| connection.chosen.unread_endpoint()).flatten();
        let is_closed = registry.close_chosen(&connection.chosen, reason);
        if let Some(broker) = unread_on.filter(|_| is_closed) {
            self.unread.lock().record(broker, now());
        }
        is_closed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reasons are those of docs/troubleshooting.md.
    #[test]
    fn each_cause_has_its_close_reason_and_only_orders_keep_a_connection_from_an_upgrade() {
        let causes = |is_meant: &dyn Fn(JobCause) -> bool| {
            let meant = JobCause::ALL.into_iter().filter(|cause| is_meant(*cause));
            meant.map(JobCause::label).collect::<Vec<_>>().join(" ")
        };
        for (reason, expected) in [
            (CloseReason::Drained, "drain upgrade removed_pool"),
            (CloseReason::Emptied, "empty vanished cut_off evacuating"),
            (CloseReason::Kicked, "kick"),
            (CloseReason::Banned, "ban"),
            (CloseReason::Revoked, "revoked"),
            (CloseReason::Levelled, "level instances rules fallback fallback_trial"),
            (CloseReason::EndpointDown, "endpoint_down"),
        ] {
            assert_eq!(causes(&|cause| close_reason(cause) == reason), expected);
        }
    }
}

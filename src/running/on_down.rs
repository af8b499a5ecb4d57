//! Closes the connections of a broker that is down, after a grace period and at a limited rate, so that their clients connect to another
//! one. A host that fails does not close its connections. Reports of other members do not count: they may fail to reach a broker that
//! serves this instance's clients well.

use super::active_config::ConfigReceiver;
use super::pace::{ClosePacer, POLL_INTERVAL};
use crate::close_reason::CloseReason;
use crate::pool::{OnDown, Pool};
use crate::relay::ConnectionRegistry;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::health::snapshot::{EndpointState, PoolSnapshot};

/// How often to check for further connections of an endpoint after all were closed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

const FOR_EVER: Duration = Duration::from_secs(86400);

pub(crate) struct OnDownWatch {
    pub(crate) pool: Arc<Pool>,
    pub(crate) registries: Vec<Arc<ConnectionRegistry>>,
    pub(crate) active_config: ConfigReceiver,
}

impl OnDownWatch {
    pub(crate) async fn run(mut self) {
        let mut snapshots = self.pool.snapshot();
        let mut pace = ClosePacer::new(0);
        let mut closed = 0;
        loop {
            let snapshot = Arc::clone(&snapshots.borrow_and_update());
            let now = tokio::time::Instant::now();
            let settings = self.pool.settings();
            let (due, next) = match settings.on_down {
                OnDown::Close if has_alternative(&snapshot, &self.pool) => {
                    overdue(&snapshot, settings.on_down_grace, now.into_std())
                }
                OnDown::Close | OnDown::Keep => (Vec::new(), None),
            };
            pace.set(self.active_config.borrow_and_update().config.drain.rate);
            let closed_now = self.close_some(&due, pace.next(POLL_INTERVAL));
            closed += closed_now;
            let check_at = if closed_now > 0 {
                now + POLL_INTERVAL
            } else {
                self.log_closed(std::mem::take(&mut closed));
                // Clients may have been connecting to such an endpoint during the last check.
                let again = (!due.is_empty()).then_some(now + RECHECK_INTERVAL);
                match (again, next.map(tokio::time::Instant::from)) {
                    (Some(again), Some(next)) => again.min(next),
                    (one, other) => one.or(other).unwrap_or(now + FOR_EVER),
                }
            };
            tokio::select! {
                changed = snapshots.changed() => if changed.is_err() { return },
                // When this fails, there are no more reloads.
                Ok(()) = self.active_config.changed() => {}
                () = tokio::time::sleep_until(check_at) => {}
            }
        }
    }

    /// Closes up to `allowed` connections of these endpoints, and returns how many.
    fn close_some(&self, endpoints: &[EndpointId], allowed: usize) -> usize {
        let mut left = allowed;
        for endpoint in endpoints {
            for registry in &self.registries {
                let reason = CloseReason::EndpointDown;
                left -= registry.close_in_pool(self.pool.name(), Some(*endpoint), left, reason);
            }
        }
        allowed - left
    }

    fn log_closed(&self, connections: usize) {
        if connections > 0 {
            let pool = self.pool.name();
            tracing::warn!(pool, connections, "closed connections of endpoints that are down");
        }
    }
}

/// Clients without an alternative are better off where they are, and if the probes of all brokers fail, the probe is probably at fault.
fn has_alternative(snapshot: &PoolSnapshot, pool: &Pool) -> bool {
    pool.fallback().is_ready() || is_any_up(snapshot)
}

fn is_any_up(snapshot: &PoolSnapshot) -> bool {
    snapshot.endpoints.iter().any(|view| view.state == EndpointState::Up)
}

/// The endpoints whose connections have to be closed now, and when the next ones are due.
fn overdue(
    snapshot: &PoolSnapshot,
    grace: Duration,
    now: Instant,
) -> (Vec<EndpointId>, Option<Instant>) {
    let endpoints = &snapshot.endpoints;
    let dead = endpoints.iter().filter_map(|view| Some((view.id(), view.dead_since? + grace)));
    let (due, waiting): (Vec<_>, Vec<_>) = dead.partition(|(_, at)| *at <= now);
    (due.into_iter().map(|(id, _)| id).collect(), waiting.into_iter().map(|(_, at)| at).min())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tidegate_tier::endpoint::Target;
    use tidegate_tier::health::snapshot::EndpointSnapshot;

    const GRACE: Duration = Duration::from_secs(10);

    fn id(last: u8) -> EndpointId {
        EndpointId(([127, 0, 0, last], 1883).into())
    }

    fn snapshot(states: &[(EndpointState, u64, bool)], now: Instant) -> PoolSnapshot {
        let endpoints = (1..).zip(states).map(|(last, (state, age_s, is_doubtful))| {
            let since = now.checked_sub(Duration::from_secs(*age_s)).unwrap();
            EndpointSnapshot {
                dead_since: (*state == EndpointState::Down && !is_doubtful).then_some(since),
                ..EndpointSnapshot::new(Target::plain(id(last)), *state, since)
            }
        });
        PoolSnapshot { endpoints: endpoints.collect(), ..PoolSnapshot::default() }
    }

    #[test]
    fn an_endpoint_that_is_down_beyond_the_grace_is_due_while_another_is_up() {
        use EndpointState::{Down, Ejected, Up};
        let now = tokio::time::Instant::now().into_std() + Duration::from_secs(3600);
        for (states, due, next_s) in [
            (&[(Up, 99, false), (Down, 11, false)][..], &[2][..], None),
            (&[(Up, 99, false), (Down, 4, false)], &[], Some(6)),
            (&[(Down, 10, false), (Up, 99, false), (Down, 1, false)], &[1], Some(9)),
            // No alternative, reported by another member only, another state.
            (&[(Down, 99, false), (Down, 99, false)], &[], None),
            (&[(Up, 99, false), (Down, 99, true)], &[], None),
            (&[(Up, 99, false), (Ejected, 99, false)], &[], None),
        ] {
            let snapshot = snapshot(states, now);
            let is_alone = !is_any_up(&snapshot);
            let (found, next) =
                if is_alone { (Vec::new(), None) } else { overdue(&snapshot, GRACE, now) };
            let expected: Vec<_> = due.iter().map(|last| id(*last)).collect();
            assert_eq!(found, expected, "{states:?}");
            assert_eq!(next, next_s.map(|s| now + Duration::from_secs(s)));
        }
    }
}

//! When brokers are emptied that still run, but should not keep their clients: they are cut off from their cluster, or are being evacuated.

use super::vanished::Occupancy;
use crate::endpoint::EndpointId;
use crate::health::snapshot::{EndpointSnapshot, EndpointState};
use std::time::{Duration, Instant};

/// Why a broker reports that it is being evacuated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EvacuationKind {
    /// All its clients will be closed.
    Evacuation,
    /// It is a donor of a rebalance.
    Rebalance,
    /// Its API does not say, for this reason.
    Unknown(String),
}

/// Why such brokers keep their clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnfitObstacle {
    /// Backups do not count: if all other brokers report an evacuation, the report is probably wrong.
    #[error("no other broker is up")]
    NoOtherBroker,
    /// The clients would be closed, and then refused or sent back.
    #[error("max_connections leaves the other brokers no room for the clients")]
    NoRoom,
    /// A cluster that is overloaded drops the probe's messages, too. The few brokers that are left would not survive its clients.
    #[error("most clients of the pool would have to move")]
    MostClients,
}

/// The endpoints that have been cut off for `grace`, and have to be emptied now.
pub fn cut_off_to_empty(
    endpoints: &[Occupancy<'_>],
    grace: Duration,
    now: Instant,
) -> Result<Vec<EndpointId>, UnfitObstacle> {
    let cut_off = endpoints.iter().filter(|each| each.view.cut_off_since.is_some());
    let moving: u64 = cut_off.map(|each| each.connections).sum();
    if 2 * moving > endpoints.iter().map(|each| each.connections).sum() {
        return Err(UnfitObstacle::MostClients);
    }
    unfit_to_empty(endpoints, |view| view.cut_off_since, grace, now)
}

/// The endpoints that have to be emptied now. `unfit_since` is `None` for those that may keep their clients.
pub fn unfit_to_empty(
    endpoints: &[Occupancy<'_>],
    unfit_since: impl Fn(&EndpointSnapshot) -> Option<Instant>,
    grace: Duration,
    now: Instant,
) -> Result<Vec<EndpointId>, UnfitObstacle> {
    let unfit = endpoints.iter().filter(|each| each.connections > 0);
    let unfit = unfit.filter_map(|each| Some((each, unfit_since(each.view)?)));
    let Some(priority) = unfit.clone().map(|(each, _)| each.view.target.priority).max() else {
        return Ok(Vec::new());
    };
    let others = endpoints.iter().filter(|each| {
        each.view.state == EndpointState::Up
            && each.view.target.priority <= priority
            && unfit_since(each.view).is_none()
    });
    let room = others.map(Occupancy::room).reduce(u64::saturating_add);
    let needed: u64 = unfit.clone().map(|(each, _)| each.connections).sum();
    if room.ok_or(UnfitObstacle::NoOtherBroker)? < needed {
        return Err(UnfitObstacle::NoRoom);
    }
    Ok(unfit.filter(|(_, since)| now >= *since + grace).map(|(each, _)| each.view.id()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoint::Target;
    use crate::fixtures::{endpoint as id, start};
    use EndpointState::{Down, Draining, Up};
    use UnfitObstacle::{NoOtherBroker, NoRoom};

    #[test]
    fn brokers_that_are_cut_off_keep_their_clients_if_they_have_the_most() {
        let now = start();
        let views =
            [None, Some(now), Some(now)].into_iter().zip(0..).map(|(cut_off_since, last)| {
                EndpointSnapshot {
                    cut_off_since,
                    ..EndpointSnapshot::new(Target::plain(id(last)), Up, now)
                }
            });
        let views: Vec<_> = views.collect();
        let endpoints: Vec<_> =
            views.iter().map(|view| Occupancy { view, connections: 50, limit: None }).collect();
        assert_eq!(cut_off_to_empty(&endpoints[..2], Duration::ZERO, now), Ok(vec![id(1)]));
        assert_eq!(
            cut_off_to_empty(&endpoints, Duration::ZERO, now),
            Err(UnfitObstacle::MostClients)
        );
    }

    #[test]
    fn a_broker_is_emptied_after_its_grace_if_others_of_its_priority_have_room() {
        let (began, grace) = (start(), Duration::from_secs(5));
        for (brokers, limit, after_s, expected) in [
            (&[(Up, 0), (Draining, 0)][..], None, 5, Ok(vec![id(1)])),
            (&[(Up, 0), (Draining, 0)], None, 4, Ok(vec![])),
            (&[(Up, 0), (Draining, 0), (Draining, 0)], Some(150), 5, Ok(vec![id(1), id(2)])),
            (&[(Up, 0), (Draining, 0), (Draining, 0)], Some(149), 5, Err(NoRoom)),
            (&[(Draining, 0), (Draining, 0)], None, 5, Err(NoOtherBroker)),
            (&[(Down, 0), (Draining, 0)], None, 5, Err(NoOtherBroker)),
            (&[(Up, 1), (Draining, 0)], None, 5, Err(NoOtherBroker)),
            (&[(Down, 0)], Some(1), 5, Ok(vec![])),
        ] {
            let views = (0..).zip(brokers).map(|(last, (state, priority))| {
                let target = Target { priority: *priority, ..Target::plain(id(last)) };
                EndpointSnapshot::new(target, *state, began)
            });
            let views: Vec<_> = views.collect();
            let endpoints: Vec<_> =
                views.iter().map(|view| Occupancy { view, connections: 50, limit }).collect();
            let since = |view: &EndpointSnapshot| (view.state == Draining).then_some(began);
            let now = began + Duration::from_secs(after_s);
            assert_eq!(unfit_to_empty(&endpoints, since, grace, now), expected, "{brokers:?}");
        }
    }
}

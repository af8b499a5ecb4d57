//! When brokers are emptied that still run, but should not keep their clients: they are cut off
//! from their cluster, or are being evacuated.

use super::vanished::Occupancy;
use crate::endpoint::EndpointId;
use crate::health::routing::RoutingVerdict;
use crate::health::snapshot::{EndpointSnapshot, EndpointState};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Why a broker reports that it is being evacuated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EvacuationKind {
    /// All the broker's clients will be closed.
    Evacuation,
    /// The broker is a donor of a rebalance.
    Rebalance,
    /// The broker's API does not say, for this reason.
    Unknown(String),
}

/// What the API of a pool's brokers says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Evacuations {
    /// The kind of evacuation of each broker that reports one.
    pub kinds: BTreeMap<EndpointId, EvacuationKind>,
    /// The error with which the API has refused the pool's key. The queries about evacuations go
    /// on all the same.
    pub refused_key: Option<String>,
}

/// Why brokers that are cut off or being evacuated keep their clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnfitObstacle {
    /// No other broker of the same or a better priority is up. Backups do not count: if all other
    /// brokers report an evacuation, the report is probably wrong.
    #[error("no other broker is up")]
    NoOtherBroker,
    /// The clients would be closed, and then refused or sent back.
    #[error("max_connections leaves the other brokers no room for the clients")]
    NoRoom,
    /// The brokers that seem cut off have more than half of the clients. An overloaded cluster also
    /// drops the routing probe's messages, and the brokers that are left would not survive that
    /// many clients.
    #[error("most clients of the pool would have to move")]
    MostClients,
    /// At least as many brokers are cut off as are not. EMQX heals a split by restarting the side
    /// with fewer nodes, or either of two equal sides, so moved clients could lose their sessions
    /// on the other side.
    #[error("the other side of the split does not have more brokers")]
    NoMajority,
}

/// The endpoints that have been cut off for `grace`, and have to be emptied now.
pub fn cut_off_to_empty(
    endpoints: &[Occupancy<'_>],
    routing: &RoutingVerdict,
    grace: Duration,
    now: Instant,
) -> Result<Vec<EndpointId>, UnfitObstacle> {
    let cut_off = endpoints.iter().filter(|each| each.view.cut_off_since.is_some());
    if cut_off.clone().count() >= routing.heard().count().max(1) {
        return Err(UnfitObstacle::NoMajority);
    }
    let moving: u64 = cut_off.map(|each| each.connections).sum();
    if 2 * moving > endpoints.iter().map(|each| each.connections).sum() {
        return Err(UnfitObstacle::MostClients);
    }
    let mut due = unfit_to_empty(endpoints, |view| view.cut_off_since, grace, now)?;
    due.retain(|broker| !routing.healing.contains(broker));
    Ok(due)
}

/// The endpoints that have to be emptied now. `unfit_since` is `None` for those that may keep their
/// clients.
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
    use crate::health::routing::RoutingStanding;
    use EndpointState::{Down, Draining, Up};
    use UnfitObstacle::{MostClients, NoMajority, NoOtherBroker, NoRoom};

    #[test]
    fn only_the_side_with_fewer_brokers_and_no_more_clients_is_emptied_until_it_heals() {
        let now = start();
        // The connections of the brokers that are cut off, and of the others.
        for (cut_off, heard, is_healing, expected) in [
            (&[50][..], &[25, 25][..], false, Ok(vec![id(0)])),
            (&[50], &[25, 25], true, Ok(vec![])),
            (&[51], &[25, 25], false, Err(MostClients)),
            (&[0, 45], &[55], false, Err(NoMajority)),
            (&[10, 10], &[50, 50], false, Err(NoMajority)),
            (&[], &[], false, Ok(vec![])),
        ] {
            let healing = is_healing.then(|| id(0)).into_iter().collect();
            let mut routing = RoutingVerdict { healing, ..RoutingVerdict::default() };
            let mut views = Vec::new();
            for (last, connections) in (0..).zip(cut_off.iter().chain(heard)) {
                let mut view = EndpointSnapshot::new(Target::plain(id(last)), Up, now);
                if usize::from(last) < cut_off.len() {
                    view.cut_off_since = Some(now);
                } else {
                    routing.standings.insert(id(last), RoutingStanding::Heard);
                }
                views.push((view, *connections));
            }
            let endpoints: Vec<_> = views
                .iter()
                .map(|(view, connections)| Occupancy {
                    view,
                    connections: *connections,
                    limit: None,
                })
                .collect();
            let found = cut_off_to_empty(&endpoints, &routing, Duration::ZERO, now);
            assert_eq!(found, expected, "{cut_off:?} {heard:?}");
        }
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

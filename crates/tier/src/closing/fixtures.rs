//! A pool of a single member, for the tests of levelling.

use super::level_plan::{LevelEndpoint, LevelObstacle, LevelPlan, LevelTolerance};
use crate::balance::excess::EndpointLoad;
use crate::fixtures::endpoint as id;
use crate::health::snapshot::EndpointState;

/// `endpoints`: the state and the connections of each.
pub(super) fn pool(endpoints: &[(EndpointState, u32)]) -> Vec<LevelEndpoint> {
    let endpoint = |(index, (state, own)): (u8, &(EndpointState, u32))| {
        let load =
            EndpointLoad { own: *own, tier: (*own).into(), weight: 1, ..EndpointLoad::default() };
        LevelEndpoint::new(id(index), *state, load)
    };
    (0..).zip(endpoints).map(endpoint).collect()
}

pub(super) fn plan(endpoints: &[LevelEndpoint]) -> Result<LevelPlan, LevelObstacle> {
    LevelPlan::new(endpoints, LevelTolerance::default())
}

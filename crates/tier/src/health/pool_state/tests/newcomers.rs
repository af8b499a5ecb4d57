//! Endpoints whose first probe has not ended.

use super::*;
use Eligibility::{Closed, Open, Unproven};

const UP: ProbeResult = ProbeResult::Up(Duration::from_millis(1));

#[test]
fn the_endpoint_with_the_quickest_first_probe_does_not_get_all_clients() {
    let mut fixture = Fixture::up(0);
    fixture.resolve(3);
    assert_eq!(fixture.eligibilities(), [Unproven; 3]);
    fixture.probe(1, UP);
    assert_eq!(fixture.eligibilities(), [Open, Open, Open]);
    fixture.apply(PoolEvent::TrialPassed(id(2)));
    fixture.probe(3, ProbeResult::Down("refused".into()));
    assert_eq!(fixture.eligibilities(), [Open, Open, Closed]);
    assert_eq!(fixture.states(), ["up", "unproven", "down"]);
    assert!(!view_of(&fixture.state, id(2)).serves(), "readiness needs a probe");
}

#[test]
fn endpoints_that_are_added_to_proven_ones_wait_for_their_probes() {
    let mut fixture = Fixture::up(1);
    fixture.resolve(3);
    fixture.probe(2, UP);
    assert_eq!(fixture.eligibilities(), [Open, Open, Unproven]);
}

#[test]
fn endpoints_that_replace_all_others_begin_as_at_the_start() {
    let mut fixture = Fixture::up(1);
    fixture.apply(PoolEvent::Resolved(vec![Target::plain(id(2)), Target::plain(id(3))]));
    fixture.probe(2, UP);
    assert_eq!(fixture.eligibilities(), [Open, Open]);
}

#[test]
fn a_proven_backup_does_not_count() {
    let mut fixture = Fixture::up(1);
    let backup = Target { priority: 1, ..Target::plain(id(1)) };
    fixture.apply(PoolEvent::Resolved(vec![backup, Target::plain(id(2)), Target::plain(id(3))]));
    assert_eq!(fixture.eligibilities(), [Open, Unproven, Unproven]);
    fixture.probe(2, UP);
    assert_eq!(fixture.eligibilities(), [Open, Open, Open]);
}

//! The known causes for which a client fares worse than it is sure to behind HAProxy: one scenario
//! for each, whose harm may not grow.

use super::fleet::ClientKind;
use super::haproxy::Check;
use super::judge::Harm;
use super::scenario::Scenario;
use super::timeline::PortState;
use super::timeline::PortState::{Open, Refused, Silent};
use crate::simulation::seeds::assert_known_cause;
use crate::simulation::threads::Ms;
use crate::simulation::world::Balancer;

/// A cause, and the scenario that shows it.
struct Cause {
    name: &'static str,
    instances: usize,
    check: Check,
    /// The faults of the only broker, as for [`Scenario::in_a_row`].
    faults: &'static [(Ms, PortState, PortState)],
    kinds: &'static [ClientKind],
    harm: Harm,
}

impl Cause {
    /// `measured`: how many clients suffer the harm in a play, on average.
    #[track_caller]
    fn assert_no_worse_than(&self, measured: f64) {
        assert_known_cause(self.name, measured, |seed| {
            let scenario = Scenario::in_a_row(seed, (self.instances, 1), self.check, self.faults);
            let outcome = Scenario { kinds: self.kinds, ..scenario }.judge(Balancer::Tier);
            outcome.harms.get(&self.harm).map_or(0, Vec::len) as f64
        });
    }
}

/// A client pauses or waits for its earlier connection just then, and HAProxy's retry gets through.
#[test]
fn a_port_that_is_open_only_between_two_faults_is_missed() {
    let cause = Cause {
        name: "lost messages between two faults",
        instances: 1,
        check: Check::TCP,
        faults: &[(2500, Refused, Refused), (700, Open, Open), (20_000, Refused, Refused)],
        kinds: &[ClientKind::Sensor],
        harm: Harm::LostMessage,
    };
    cause.assert_no_worse_than(47.1);
}

/// HAProxy has given up by then, after 8 s.
#[test]
fn a_client_that_outlasts_a_network_fault_reaches_a_starting_broker() {
    let cause = Cause {
        name: "wrong passwords after a network fault",
        instances: 1,
        check: Check { inter: 5000, fall: 5, ..Check::HTTP },
        faults: &[(12_000, Silent, Silent), (5000, Refused, Open)],
        kinds: &[ClientKind::Stranger],
        harm: Harm::WrongPassword,
    };
    cause.assert_no_worse_than(50.1);
}

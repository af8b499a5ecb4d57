//! The known causes for which a client fares worse than it is sure to behind HAProxy: one scenario
//! for each, whose harm may not grow.

use super::fleet::ClientKind;
use super::haproxy::Check;
use super::judge::Harm;
use super::scenario::Scenario;
use super::tally::Measure;
use super::timeline::PortState;
use super::timeline::PortState::{Open, Refused, Silent, Slow};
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

/// A login holds up the sensor's next value for only a second.
#[test]
fn a_quick_login_overtakes_the_slow_one_before_it() {
    let cause = Cause {
        name: "old values after slow logins",
        instances: 1,
        check: Check::TCP,
        faults: &[(6000, Open, Slow(1700))],
        kinds: &[ClientKind::Sensor],
        harm: Harm::OldValue,
    };
    cause.assert_no_worse_than(3.6);
}

/// Connections keep their order only within one instance.
#[test]
fn an_attempt_that_waits_at_one_instance_throws_its_device_out_at_another() {
    let cause = Cause {
        name: "throw-outs by attempts at another instance",
        instances: 3,
        check: Check::HTTP,
        faults: &[(7000, Refused, Refused)],
        kinds: &[ClientKind::Impatient],
        harm: Harm::ThrownOut,
    };
    cause.assert_no_worse_than(3.0);
}

/// Connections keep their order only within one instance.
#[test]
fn the_values_of_sensors_that_change_instances_cross_in_a_restart() {
    let cause = Cause {
        name: "old values of sensors that change instances",
        instances: 2,
        check: Check::TCP,
        faults: &[(2500, Refused, Refused)],
        kinds: &[ClientKind::RoamingSensor],
        harm: Harm::OldValue,
    };
    cause.assert_no_worse_than(6.7);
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
    cause.assert_no_worse_than(49.8);
}

/// The tier's check also tests the MQTT port, and the broker rises only after a sensor's 8 s.
/// HAProxy never has it down.
#[test]
fn a_broker_whose_api_has_answered_throughout_rises_too_late_for_sensors() {
    let cause = Cause {
        name: "lost messages while the API answers",
        instances: 1,
        check: Check::HTTP,
        faults: &[(20_000, Open, Silent)],
        kinds: &[ClientKind::Sensor],
        harm: Harm::LostMessage,
    };
    cause.assert_no_worse_than(119.9);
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

/// A connection whose connect has not ended holds up the next one of its client only for a while.
#[test]
fn an_instance_sends_an_old_connect_after_a_newer_one_at_the_end_of_a_network_fault() {
    assert_known_cause("late CONNECTs after a network fault", 2.6, |seed| {
        let scenario = Scenario::in_a_row(seed, (1, 3), Check::HTTP, &[(9300, Silent, Silent)]);
        let kinds = &[ClientKind::Sensor, ClientKind::LingeringSensor, ClientKind::Impatient];
        Scenario { kinds, pace: 50, ..scenario }.tally(Balancer::Tier).get(Measure::LateConnects)
    });
}

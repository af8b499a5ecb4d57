//! What the two ports of each broker do over time, and what a TCP connect meets there.

use crate::simulation::threads::Ms;
use fastrand::Rng;
use serde::Serialize;
use std::ops::Range;

/// When Linux sends the SYN of a connect, from its start (RFC 6298 §5.5).
const SYN_TIMES: [Ms; 6] = [0, 1000, 3000, 7000, 15_000, 31_000];

/// No fault begins before this time, so that the first health checks find all brokers up.
pub(super) const CALM: Ms = 4000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::simulation) enum Port {
    Api,
    Mqtt,
}

/// What a new connection meets. Existing ones are not affected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::simulation) enum PortState {
    Open,
    Refused,
    /// The SYN is dropped.
    Silent,
    /// The good answer comes after this time.
    Slow(Ms),
    /// The API answers with status 500, and the MQTT port closes without reading.
    Wrong,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(in crate::simulation) struct Fault {
    pub(super) during: Range<Ms>,
    pub(super) brokers: Range<usize>,
    pub(super) api: PortState,
    pub(super) mqtt: PortState,
}

/// Faults in the order of time. Those of one broker do not overlap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(in crate::simulation) struct Timeline(pub(super) Vec<Fault>);

impl Timeline {
    pub(super) fn generate(rng: &mut Rng, brokers: usize) -> Self {
        let mut faults = Vec::new();
        let mut start = CALM + rng.u32(..2000);
        for _ in 0..rng.usize(1..=3) {
            let state = generate_state(rng);
            let (api, mqtt) = match rng.u8(..8) {
                0..3 => (state, state),
                3..6 => (state, PortState::Open),
                6 => (PortState::Open, state),
                _ => (state, generate_state(rng)),
            };
            let first = rng.usize(..brokers);
            let affected =
                if rng.bool() { 0..brokers } else { first..rng.usize(first..brokers) + 1 };
            let end = start + generate_length(rng);
            faults.push(Fault { during: start..end, brokers: affected, api, mqtt });
            start = end + if rng.bool() { 0 } else { rng.u32(..15_000) };
        }
        Self(faults)
    }

    pub(super) fn end(&self) -> Ms {
        self.0.last().map_or(0, |fault| fault.during.end)
    }

    pub(in crate::simulation) fn state(&self, broker: usize, port: Port, at: Ms) -> PortState {
        let mut faults = self.0.iter();
        match faults.find(|fault| fault.during.contains(&at) && fault.brokers.contains(&broker)) {
            None => PortState::Open,
            Some(fault) if port == Port::Api => fault.api,
            Some(fault) => fault.mqtt,
        }
    }

    /// Whether only the MQTT port takes connections, as while a broker starts or stops.
    pub(in crate::simulation) fn is_starting(&self, broker: usize, at: Ms) -> bool {
        self.state(broker, Port::Api, at) == PortState::Refused && self.takes_clients(broker, at)
    }

    pub(super) fn takes_clients(&self, broker: usize, at: Ms) -> bool {
        matches!(self.state(broker, Port::Mqtt, at), PortState::Open | PortState::Slow(_))
    }

    /// Returns when a connect that may last `during` this span ends, and what it meets then.
    /// `Silent`: it has timed out.
    pub(in crate::simulation) fn connect(
        &self,
        broker: usize,
        port: Port,
        during: Range<Ms>,
    ) -> (Ms, PortState) {
        let syns = SYN_TIMES.iter().map(|after| during.start + after).filter(|at| *at < during.end);
        syns.map(|at| (at, self.state(broker, port, at)))
            .find(|(_, state)| *state != PortState::Silent)
            .unwrap_or((during.end, PortState::Silent))
    }

    /// As [`Self::connect`], but returns when the API has answered. `Slow`: it has accepted the
    /// connection, and its answer comes too late.
    pub(super) fn request(&self, broker: usize, during: Range<Ms>) -> (Ms, PortState) {
        match self.connect(broker, Port::Api, during.clone()) {
            (at, PortState::Slow(delay)) if at + delay < during.end => {
                (at + delay, PortState::Open)
            }
            (_, slow @ PortState::Slow(_)) => (during.end, slow),
            ended => ended,
        }
    }
}

fn generate_state(rng: &mut Rng) -> PortState {
    match rng.u8(..10) {
        0..3 => PortState::Refused,
        3..6 => PortState::Silent,
        6..9 => PortState::Slow([300, 700, 1400, 1400, 1700, 2600, 6000][rng.usize(..7)]),
        _ => PortState::Wrong,
    }
}

/// Half a second to a minute. Most faults last about as long as a few health checks, because the
/// balancers differ most there.
fn generate_length(rng: &mut Rng) -> Ms {
    match rng.u8(..10) {
        0..3 => rng.u32(500..2500),
        3..8 => rng.u32(2500..10_000),
        _ => rng.u32(10_000..=60_000),
    }
}

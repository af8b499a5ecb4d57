//! What a health check of the tier finds in a timeline. It follows `health::tcp` and
//! `health::http` of `crates/brokers`, which need sockets.

use super::timeline::{Port, PortState, Timeline};
use crate::simulation::threads::Ms;
use std::ops::Range;
use std::time::Duration;
use tidegate_tier::event::ProbeResult;

/// Returns when a probe that may last `during` this span ends, and its result.
pub(in crate::simulation) fn probe(
    timeline: &Timeline,
    broker: usize,
    is_http: bool,
    during: Range<Ms>,
) -> (Ms, ProbeResult) {
    let (answered_at, api) = if is_http {
        timeline.request(broker, during.clone())
    } else {
        (during.start, PortState::Open)
    };
    let with_open_port = match api {
        PortState::Open => ProbeResult::Up(Duration::from_millis(1)),
        PortState::Refused => ProbeResult::PortOnly("port 18083 refuses the probe".to_owned()),
        PortState::Silent => return (answered_at, down("port 18083: connect timed out")),
        PortState::Wrong => return (answered_at, down("status 500")),
        PortState::Slow(_) => {
            return (answered_at, ProbeResult::Silent("response timed out".to_owned()));
        }
    };
    match timeline.connect(broker, Port::Mqtt, answered_at..during.end) {
        (end, PortState::Refused) => (end, ProbeResult::Refused),
        (end, PortState::Silent) => (end, down("connect timed out")),
        (end, _) => (end, with_open_port),
    }
}

fn down(why: &str) -> ProbeResult {
    ProbeResult::Down(why.to_owned())
}

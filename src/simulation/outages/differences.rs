//! The known kinds of outage in which the tier misses a client that HAProxy serves. Each is in
//! docs/limitations.md. A missed client that fits none of them fails the test.

use super::haproxy::Check;
use super::timeline::{Fault, PortState, Timeline};
use crate::simulation::threads::Ms;
use std::ops::Range;

/// HAProxy's four attempts take this long at most.
const RETRY_SPAN: Ms = 8000;

/// The least time to rise with the HTTP check, unless `interval` itself is short.
const RISE_MIN: Ms = 2000;

/// By broker, the spans in which an instance has had it down.
pub(super) type DownSpans = Vec<Vec<Range<Ms>>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Difference {
    /// Both ports were closed, so the broker really starts. The tier keeps clients off on purpose.
    Start,
    /// The MQTT port has failed. The tier's HTTP check tests that port, too, so the broker is down
    /// until it has risen. HAProxy's check only asks the API.
    MqttPortIsChecked,
    /// The TCP check has shorter times than HAProxy's, and each failed client brings the next check
    /// forward. So a broker is down after a shorter fault.
    TcpCheckIsQuicker,
    /// A short `fastinter` lets a broker rise sooner than [`RISE_MIN`].
    RiseHasMinimum,
}

impl Difference {
    /// Explains why a client that came `at` this time was missed. All brokers must have been down
    /// at once during its attempts, and one of them for a known reason.
    pub(super) fn of(at: Ms, down: &DownSpans, timeline: &Timeline, check: Check) -> Option<Self> {
        let falls = down.iter().flatten().map(|span| span.start.max(at));
        let closures = falls.filter(|time| *time <= at + RETRY_SPAN).filter_map(|time| {
            let spans = down.iter().map(|spans| spans.iter().find(|span| span.contains(&time)));
            spans.collect::<Option<Vec<_>>>()
        });
        let outages = closures.flat_map(|spans| spans.into_iter().enumerate());
        outages
            .filter_map(|(broker, span)| Self::of_outage(at, broker, span, timeline, check))
            .min()
    }

    fn of_outage(
        at: Ms,
        broker: usize,
        down: &Range<Ms>,
        timeline: &Timeline,
        check: Check,
    ) -> Option<Self> {
        // The failed checks in a row may reach back by this much, with timeouts and pauses.
        let failing_from = down.start.saturating_sub(2 * check.inter * check.fall);
        let faults = timeline.0.iter().filter(|fault| {
            fault.brokers.contains(&broker)
                && fault.during.start <= at.max(down.start) + RETRY_SPAN
                && fault.during.start < down.end
                && fault.during.end > failing_from
        });
        let rise_time = |inter| inter * (check.rise - 1);
        let is_rise_delayed = check.is_http
            && rise_time(check.fastinter.unwrap_or(check.inter))
                < rise_time(check.inter).min(RISE_MIN)
            && down.end <= at + RISE_MIN;
        let by_fault = faults.filter_map(|fault| Self::in_fault(fault, check)).min();
        by_fault.or_else(|| is_rise_delayed.then_some(Self::RiseHasMinimum))
    }

    fn in_fault(fault: &Fault, check: Check) -> Option<Self> {
        use PortState::{Open, Refused, Silent, Slow};
        match (fault.api, fault.mqtt) {
            (_, Refused | Silent) if !check.is_http => Some(Self::TcpCheckIsQuicker),
            (Refused, Refused) => Some(Self::Start),
            (Open | Slow(_), Refused | Silent) => Some(Self::MqttPortIsChecked),
            _ => None,
        }
    }
}

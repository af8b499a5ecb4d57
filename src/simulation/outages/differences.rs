//! The known kinds of outage in which the tier misses a client that HAProxy serves. Each is in
//! docs/limitations.md. A missed client that fits none of them fails the test.

use super::haproxy::{Check, Haproxy};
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

/// What is known about one instance after a play.
pub(super) struct Evidence<'a> {
    pub(super) timeline: &'a Timeline,
    pub(super) check: Check,
    pub(super) haproxy: &'a Haproxy<'a>,
    pub(super) down: &'a DownSpans,
}

impl Evidence<'_> {
    /// Explains why a client that came `at` this time was missed.
    pub(super) fn explain(&self, at: Ms) -> Option<Difference> {
        let falls = self.down.iter().flatten().map(|span| span.start.max(at));
        falls.filter(|time| *time <= at + RETRY_SPAN).filter_map(|time| self.closure(time)).min()
    }

    /// Why the pool was closed `at` this time. All brokers must have been down, and each that
    /// HAProxy is sure to have up needs a known reason.
    fn closure(&self, at: Ms) -> Option<Difference> {
        let mut reasons = Vec::new();
        for (broker, spans) in self.down.iter().enumerate() {
            let span = spans.iter().find(|span| span.contains(&at))?;
            match self.outage(broker, span, at) {
                None if self.haproxy.is_surely_up(broker, at) => return None,
                reason => reasons.extend(reason),
            }
        }
        reasons.into_iter().min()
    }

    /// Why a broker that was `down` in this span still was so `at` this time.
    fn outage(&self, broker: usize, down: &Range<Ms>, at: Ms) -> Option<Difference> {
        let Check { is_http, inter, fastinter, rise, fall } = self.check;
        // The failed checks in a row may reach back by this much, with timeouts and pauses.
        let failing_from = down.start.saturating_sub(2 * inter * fall);
        let faults = self.timeline.0.iter().filter(|fault| {
            fault.brokers.contains(&broker)
                && fault.during.start <= at
                && fault.during.end > failing_from
        });
        // The check that is under way, the wait for the next one, and those that `rise` needs.
        let is_overdue = at > faults.clone().next_back()?.during.end + inter * (rise + 1);
        if is_overdue {
            return None;
        }
        let rise_time = |inter| inter * (rise - 1);
        let is_rise_delayed = is_http
            && rise_time(fastinter.unwrap_or(inter)) < rise_time(inter).min(RISE_MIN)
            && down.end <= at + RISE_MIN;
        let by_fault = faults.filter_map(|fault| self.in_fault(fault)).min();
        by_fault.or_else(|| is_rise_delayed.then_some(Difference::RiseHasMinimum))
    }

    const fn in_fault(&self, fault: &Fault) -> Option<Difference> {
        use PortState::{Open, Refused, Silent, Slow};
        match (fault.api, fault.mqtt) {
            (_, Refused | Silent) if !self.check.is_http => Some(Difference::TcpCheckIsQuicker),
            (Refused, Refused) => Some(Difference::Start),
            (Open | Slow(_), Refused | Silent) => Some(Difference::MqttPortIsChecked),
            _ => None,
        }
    }
}

//! Compares what has become of each client with all that can become of it behind HAProxy.
//!
//! Only directed tests use this judge. In generated outages, any balancer that moves a connection
//! in time sometimes moves it into the next fault, so only a copy of HAProxy would pass them all.

use super::fleet::{Client, ClientKind};
use super::haproxy::{Delivery, Haproxy};
use super::scenario::Scenario;
use crate::simulation::brokers::{Brokers, Link};
use crate::simulation::threads::Ms;
use std::collections::BTreeMap;

/// A simulated instance takes this long at most to begin its connect. The model takes no time.
const DIAL_DELAY: Ms = 2;

/// What has happened behind the tier, and cannot happen behind HAProxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Harm {
    LostLogin,
    LostMessage,
    /// A sensor's last value has arrived, and an older one after it.
    OldValue,
    /// An attempt that a device had given up has taken over its session.
    ThrownOut,
    WrongPassword,
}

#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// How many connections of logins and sensors HAProxy is sure to serve.
    pub(super) owed: usize,
    /// Those of them that the tier has missed, and that only a starting broker could have served.
    /// The tier keeps clients off such a broker on purpose.
    pub(super) excused: usize,
    /// When the connections began that have suffered or done each harm.
    pub(super) harms: BTreeMap<Harm, Vec<Ms>>,
}

impl Outcome {
    fn record(&mut self, harm: Harm, at: Ms) {
        self.harms.entry(harm).or_default().push(at);
    }
}

pub(super) struct Judge<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) haproxy: Haproxy<'a>,
    pub(super) brokers: &'a Brokers,
}

impl Judge<'_> {
    pub(super) fn judge(&self, clients: &[Client]) -> Outcome {
        let mut joined = vec![Vec::new(); clients.len()];
        for link in self.brokers.links.iter().filter(|link| link.joined_at.is_some()) {
            joined[link.device].push(link);
        }
        let mut outcome = Outcome::default();
        for (Client { kind, times }, joined) in clients.iter().zip(&joined) {
            match kind {
                ClientKind::Stranger => self.judge_stranger(times[0], joined, &mut outcome),
                ClientKind::Login => {
                    self.judge_losses(Harm::LostLogin, times, joined, &mut outcome);
                }
                ClientKind::Sensor | ClientKind::RoamingSensor | ClientKind::LingeringSensor => {
                    self.judge_losses(Harm::LostMessage, times, joined, &mut outcome);
                    self.judge_last_value(times, joined, &mut outcome);
                }
                ClientKind::Impatient | ClientKind::Abandoning => {
                    self.judge_takeovers(joined, &mut outcome);
                }
            }
        }
        outcome
    }

    fn ways(&self, at: Ms) -> impl Iterator<Item = Option<Delivery>> {
        (at..=at + DIAL_DELAY).flat_map(|at| self.haproxy.ways(at))
    }

    /// The earliest and the latest time at which a broker behind HAProxy may accept a connection.
    fn accepted(&self, at: Ms) -> Option<(Ms, Ms)> {
        let times: Vec<_> = self.ways(at).flatten().map(|way| way.accepted_at).collect();
        Some((*times.iter().min()?, *times.iter().max()?))
    }

    /// Whether behind HAProxy a connection may be accepted after a `newer` one.
    fn may_be_overtaken(&self, older: Ms, newer: Ms) -> bool {
        let times = self.accepted(older).zip(self.accepted(newer));
        times.is_some_and(|((_, latest), (earliest, _))| earliest <= latest)
    }

    fn judge_stranger(&self, at: Ms, joined: &[&Link], outcome: &mut Outcome) {
        let timeline = &self.scenario.timeline;
        let gets_in = |way: Delivery| timeline.is_starting(way.broker, way.accepted_at);
        if !joined.is_empty() && !self.ways(at).flatten().any(gets_in) {
            outcome.record(Harm::WrongPassword, at);
        }
    }

    fn judge_losses(&self, harm: Harm, times: &[Ms], joined: &[&Link], outcome: &mut Outcome) {
        for &at in times.iter().filter(|at| self.ways(**at).all(|way| way.is_some())) {
            outcome.owed += 1;
            if joined.iter().any(|link| link.began_at == at) {
                continue;
            }
            if self.ways(at).flatten().any(|way| self.has_only_starting_brokers(way.reached_at)) {
                outcome.excused += 1;
            } else {
                outcome.record(harm, at);
            }
        }
    }

    fn has_only_starting_brokers(&self, at: Ms) -> bool {
        let Scenario { timeline, brokers, check, .. } = self.scenario;
        let mut open = (0..*brokers).filter(|broker| timeline.takes_clients(*broker, at));
        check.is_http && open.all(|broker| timeline.is_starting(broker, at))
    }

    fn judge_last_value(&self, times: &[Ms], joined: &[&Link], outcome: &mut Outcome) {
        let (Some(&last), Some(kept)) = (times.last(), joined.last()) else { return };
        let is_replaced = kept.began_at < last && joined.iter().any(|link| link.began_at == last);
        let is_sure = self.ways(last).all(|way| way.is_some())
            && !times.iter().any(|&older| older < last && self.may_be_overtaken(older, last));
        if is_replaced && is_sure {
            outcome.record(Harm::OldValue, last);
        }
    }

    /// Only a connection that has got its CONNACK can be thrown out.
    fn judge_takeovers(&self, joined: &[&Link], outcome: &mut Outcome) {
        for link in joined.iter().filter(|link| link.left_at.is_some()) {
            if let Some(old) = self.brokers.thrown_out_by(link)
                && !self.may_be_overtaken(old.began_at, link.began_at)
            {
                outcome.record(Harm::ThrownOut, old.began_at);
            }
        }
    }
}

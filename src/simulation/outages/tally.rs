//! What a fleet has suffered in an outage, behind any balancer, and what it must never suffer.

use super::fleet::{Client, ClientKind};
use super::scenario::{SEARCH_MAX, Scenario};
use crate::simulation::brokers::{Brokers, Link};
use crate::simulation::threads::Ms;
use crate::simulation::totals::Measured;
use std::collections::BTreeMap;
use strum::EnumIter;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, EnumIter)]
pub(super) enum Measure {
    Logins,
    LostLogins,
    /// From the start of each lost login to its end.
    SecondsUntilRefusals,
    Messages,
    LostMessages,
    /// Sensors whose last value has arrived, and an older one after it.
    OldValues,
    /// Sessions that an attempt has taken over which their own device had given up.
    ThrowOuts,
    /// Devices whose old CONNECT an instance has sent after a broker had accepted its newer one.
    LateConnects,
    Wills,
    WrongPasswords,
}

impl Measure {
    /// `None`: the total is only printed. A client that waits longer for a broker is refused later,
    /// which is the price of fewer losses.
    pub(super) const fn measured(self) -> Option<Measured> {
        Some(match self {
            Self::LostLogins => Measured::new(0.735, 11.65, 38),
            Self::LostMessages => Measured::new(0.787, 88.53, 113),
            Self::OldValues => Measured::new(0.627, 4.37, 154),
            Self::ThrowOuts => {
                Measured::new(1.512, 2.01, 66).because("given-up attempts wait for a broker")
            }
            Self::WrongPasswords => Measured::new(0.908, 1.09, 24),
            Self::Wills => Measured::new(1.479, 26.38, 247)
                .because("each attempt that reaches a broker has a will"),
            Self::Logins | Self::SecondsUntilRefusals | Self::Messages | Self::LateConnects => {
                return None;
            }
        })
    }
}

#[derive(Debug, Default)]
pub(super) struct Tally {
    counts: BTreeMap<Measure, f64>,
    /// The invariants that are broken, each with its device.
    pub(super) broken: Vec<(&'static str, usize)>,
}

/// What has become of one device's connections.
struct History<'a> {
    client: &'a Client,
    /// The connections that a broker has accepted, in that order.
    accepted: Vec<&'a Link>,
    /// When its connections were closed without a CONNACK.
    refusals: Vec<Ms>,
}

impl History<'_> {
    /// The connections whose CONNACK was passed on, or whose message was delivered.
    fn joined(&self) -> impl Iterator<Item = &Link> {
        self.accepted.iter().copied().filter(|link| link.joined_at.is_some())
    }

    /// How often the connection that began `at` this time has been joined to a broker.
    fn joins(&self, at: Ms) -> usize {
        self.joined().filter(|link| link.began_at == at).count()
    }

    fn lost(&self) -> impl Iterator<Item = Ms> {
        self.client.times.iter().copied().filter(|at| self.joins(*at) == 0)
    }

    fn has_old_value(&self) -> bool {
        let last = *self.client.times.last().expect("each client connects");
        self.joins(last) > 0 && self.joined().last().is_some_and(|kept| kept.began_at != last)
    }

    fn has_late_connect(&self) -> bool {
        self.accepted.iter().any(|old| {
            let mut newer = self.joined().filter(|new| new.began_at > old.began_at);
            newer.any(|new| new.process == old.process && new.accepted_at < old.sent_at)
        })
    }

    /// Each invariant with whether it holds.
    fn invariants(&self, scenario: &Scenario) -> [(&'static str, bool); 4] {
        let Client { kind, times } = self.client;
        let is_ended = |at: &Ms| *at <= times[0] + SEARCH_MAX;
        let mut ends = self.joined().map(|link| link.accepted_at).chain(self.refusals.clone());
        let tries_once = matches!(kind, ClientKind::Login | ClientKind::Stranger);
        let is_owed = !matches!(kind, ClientKind::Stranger | ClientKind::Impatient);
        [
            ("a client is served or refused in time", !tries_once || ends.any(|at| is_ended(&at))),
            ("no message arrives twice", self.joined().all(|link| self.joins(link.began_at) == 1)),
            (
                "nothing is lost once the checks have had time to find the brokers up",
                !is_owed || self.lost().all(|at| at < scenario.recovered_at()),
            ),
            (
                "a device that keeps trying is connected in the end",
                *kind != ClientKind::Impatient || self.joined().any(|link| link.end.is_none()),
            ),
        ]
    }
}

impl Tally {
    /// `refusals` are times with their devices.
    pub(super) fn of(
        scenario: &Scenario,
        clients: &[Client],
        brokers: &Brokers,
        refusals: &[(Ms, usize)],
    ) -> Self {
        let new = |client| History { client, accepted: Vec::new(), refusals: Vec::new() };
        let mut histories: Vec<_> = clients.iter().map(new).collect();
        for link in &brokers.links {
            histories[link.device].accepted.push(link);
        }
        for &(at, device) in refusals {
            histories[device].refusals.push(at);
        }
        let mut tally = Self::default();
        for (device, history) in histories.iter().enumerate() {
            tally.count(history, brokers);
            let broken = history.invariants(scenario).into_iter().filter(|(_, holds)| !holds);
            tally.broken.extend(broken.map(|(invariant, _)| (invariant, device)));
        }
        tally
    }

    pub(super) fn get(&self, measure: Measure) -> f64 {
        self.counts.get(&measure).copied().unwrap_or_default()
    }

    fn add(&mut self, measure: Measure, count: usize) {
        *self.counts.entry(measure).or_default() += count as f64;
    }

    fn count(&mut self, history: &History<'_>, brokers: &Brokers) {
        let Client { kind, times } = history.client;
        self.add(Measure::LateConnects, history.has_late_connect().into());
        match kind {
            ClientKind::Stranger => self.add(Measure::WrongPasswords, history.joined().count()),
            ClientKind::Login => {
                self.add(Measure::Logins, 1);
                self.add(Measure::LostLogins, history.lost().count());
                let waited = history.refusals.first().map_or(0, |at| at - times[0]);
                *self.counts.entry(Measure::SecondsUntilRefusals).or_default() +=
                    f64::from(waited) / 1000.0;
            }
            ClientKind::Sensor | ClientKind::RoamingSensor | ClientKind::LingeringSensor => {
                self.add(Measure::Messages, times.len());
                self.add(Measure::LostMessages, history.lost().count());
                self.add(Measure::OldValues, history.has_old_value().into());
            }
            ClientKind::Impatient => {
                // Only a connection that has got its CONNACK can be thrown out.
                let connected = history.joined().filter(|link| link.left_at.is_some());
                let thrown_out = connected.filter_map(|link| brokers.thrown_out_by(link));
                self.add(Measure::ThrowOuts, thrown_out.count());
                let wills = history.accepted.iter().filter_map(|link| link.will_at);
                self.add(Measure::Wills, wills.count());
            }
        }
    }
}

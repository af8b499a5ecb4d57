//! What a fleet has suffered in an outage, behind any balancer, and what it must never suffer.

use super::fleet::{Client, ClientKind, LINGERING};
use super::scenario::{SEARCH_MAX, Scenario};
use crate::simulation::brokers::{Brokers, Link};
use crate::simulation::threads::Ms;
use crate::simulation::totals::Measured;
use crate::simulation::world::Listener;
use std::collections::BTreeMap;
use strum::EnumIter;

const SLOW_LOGINS: &str = "a slow broker accepts a CONNECT after its device has given up";
const WILLS: &str = "each attempt that has published is delivered with its will";

/// Half of `join_timeout`.
const LOOK_MIN: Ms = 10_000;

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
    /// [`Self::measured`] for a tier with a member that is cut off.
    pub(super) const fn measured_with_member_cut_off(self) -> Option<Measured> {
        Some(match self {
            Self::LostLogins => Measured::new(0.745, 9.31, 41),
            Self::LostMessages => Measured::new(0.417, 89.45, 51),
            Self::OldValues => Measured::new(0.884, 6.54, 278),
            Self::ThrowOuts => Measured::new(2.025, 5.92, 178)
                .because("an attempt that has published waits where its device cannot find it"),
            Self::WrongPasswords => Measured::new(0.910, 0.89, 20),
            Self::Wills => Measured::new(1.737, 61.60, 350).because(WILLS),
            Self::Logins | Self::SecondsUntilRefusals | Self::Messages | Self::LateConnects => {
                return None;
            }
        })
    }

    /// `None`: the total is only printed. A client that waits longer for a broker is refused later,
    /// which is the price of fewer losses.
    pub(super) const fn measured(self) -> Option<Measured> {
        Some(match self {
            Self::LostLogins => Measured::new(0.746, 9.44, 39),
            Self::LostMessages => Measured::new(0.412, 90.41, 13),
            Self::OldValues => Measured::new(0.065, 1.72, 4),
            Self::ThrowOuts => Measured::new(1.208, 1.89, 21).because(SLOW_LOGINS),
            Self::WrongPasswords => Measured::new(0.913, 0.89, 22),
            Self::Wills => Measured::new(1.662, 57.01, 334).because(WILLS),
            Self::Logins | Self::SecondsUntilRefusals | Self::Messages | Self::LateConnects => {
                return None;
            }
        })
    }
}

#[derive(Debug, Default)]
pub(super) struct Tally {
    counts: BTreeMap<Measure, f64>,
    /// The invariants that are broken, each with what has become of its device.
    pub(super) broken: Vec<String>,
    /// The same for the devices that were thrown out.
    pub(super) thrown_out: Vec<String>,
    /// The same for the sensors that end with an old value, unless a slow login explains it.
    pub(super) sent_out_of_order: Vec<String>,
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

    fn describe(&self) -> String {
        let describe = |link: &&Link| {
            let Link { began_at, sent_at, accepted_at, process, broker, .. } = link;
            format!("{began_at} {sent_at} {accepted_at} via {process} to {broker}")
        };
        let links: Vec<_> = self.accepted.iter().map(describe).collect();
        format!("{:?}; begun, sent and accepted: {links:?}", self.client)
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
            newer.any(|new| new.accepted_at < old.sent_at)
        })
    }

    /// The connections that have got their CONNACK, each with the older one that has taken it over.
    fn throw_outs<'b>(&'b self, brokers: &'b Brokers) -> impl Iterator<Item = [&'b Link; 2]> {
        let connected = self.joined().filter(|link| link.left_at.is_some());
        connected.filter_map(|link| Some([link, brokers.thrown_out_by(link)?]))
    }

    /// Whether the last value has overtaken a slow login, as it does behind HAProxy and as the
    /// rules allow. Either it has waited for its whole time, or the slow login is that of a `tcp`
    /// client that was joined at once.
    fn has_overtaken_slow_login(&self, listener: Listener) -> bool {
        let last = self.joined().max_by_key(|link| link.began_at);
        let Some((last, kept)) = last.zip(self.joined().last()) else { return false };
        let waited = |link: &Link| link.sent_at - link.began_at;
        let was_joined_at_once = listener == Listener::Tcp && waited(kept) < LINGERING;
        kept.sent_at < last.sent_at && (was_joined_at_once || waited(last) >= LOOK_MIN)
    }

    /// The invariants that hold while the members reach each other, each with whether it does.
    fn invariants_of_order(&self, brokers: &Brokers) -> [(&'static str, bool); 2] {
        let kind = self.client.kind;
        let is_offline =
            |live: &Link| self.accepted.iter().any(|link| link.will_at > Some(live.accepted_at));
        [
            (
                "no device is thrown out by a CONNECT that was sent after it was accepted",
                !kind.keeps_trying()
                    || self.throw_outs(brokers).all(|[new, old]| old.sent_at <= new.accepted_at),
            ),
            (
                "no connected device ends as offline",
                !self.joined().filter(|link| link.end.is_none()).any(is_offline),
            ),
        ]
    }

    /// Each other invariant with whether it holds.
    fn invariants(&self, scenario: &Scenario) -> [(&'static str, bool); 4] {
        let Client { kind, times } = self.client;
        let is_ended = |at: &Ms| *at <= times[0] + SEARCH_MAX;
        let mut ends = self.joined().map(|link| link.accepted_at).chain(self.refusals.clone());
        let tries_once = matches!(kind, ClientKind::Login | ClientKind::Stranger);
        let is_owed = *kind != ClientKind::Stranger && !kind.keeps_trying();
        [
            ("a client is served or refused in time", !tries_once || ends.any(|at| is_ended(&at))),
            ("no message arrives twice", self.joined().all(|link| self.joins(link.began_at) == 1)),
            (
                "nothing is lost once the checks have had time to find the brokers up",
                !is_owed || self.lost().all(|at| at < scenario.recovered_at()),
            ),
            (
                "a device that keeps trying is connected in the end",
                !kind.keeps_trying() || self.joined().any(|link| link.end.is_none()),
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
        for history in &histories {
            tally.count(history, brokers);
            if history.client.kind.is_sensor()
                && history.has_old_value()
                && !history.has_overtaken_slow_login(scenario.listener)
            {
                tally.sent_out_of_order.push(history.describe());
            }
            let of_order =
                (!scenario.has_member_cut_off).then(|| history.invariants_of_order(brokers));
            let all =
                history.invariants(scenario).into_iter().chain(of_order.into_iter().flatten());
            let broken = all.filter(|(_, holds)| !holds);
            tally.broken.extend(
                broken.map(|(invariant, _)| format!("{invariant}: {}", history.describe())),
            );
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
            ClientKind::Impatient | ClientKind::Abandoning => {
                let count = history.throw_outs(brokers).count();
                self.add(Measure::ThrowOuts, count);
                self.thrown_out.extend((count > 0).then(|| history.describe()));
                let wills = history.accepted.iter().filter_map(|link| link.will_at);
                self.add(Measure::Wills, wills.count());
            }
        }
    }
}

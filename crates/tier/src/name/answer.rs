//! The addresses of the name, and why the others are left out. Every member computes them from its own view.

use super::reach::is_unreachable;
use super::report::NameReport;
use crate::members::view::{ClusterView, Member, MemberState};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

/// A member is clearly fuller if it is above the mean by this fraction, and by [`FULLER_BY_MIN`] clients.
const FULLER_BY: f64 = 0.05;

const FULLER_BY_MIN: f64 = 5.0;

/// A member gains clients if no other one gains more than this many times as many. A few may come from inside, such as a monitor.
const GAIN_RATIO_MAX: u32 = 8;

/// A member as the decision sees it.
#[derive(Clone, Debug)]
pub struct NameMember {
    /// Its name.
    pub id: Arc<str>,
    /// Whether it is alive.
    pub state: MemberState,
    /// Its clients.
    pub connections: u64,
    /// `None`: it has no `[name_server]`, or is lost.
    pub report: Option<NameReport>,
}

impl NameMember {
    /// The other members of a view, without those that have ended in order and the old processes of upgrades.
    ///
    /// The records of a new process follow its first message. Until then the member stays as it is in `former`, or is left out.
    pub fn others(view: &ClusterView, former: &[Self]) -> Vec<Self> {
        let current = |member: &Member| {
            if member.state.counts() && member.pools.is_empty() {
                let former = former.iter().find(|former| former.id == member.id)?;
                return former
                    .report
                    .is_some()
                    .then(|| Self { state: member.state, ..former.clone() });
            }
            Some(Self {
                id: Arc::clone(&member.id),
                state: member.state,
                connections: member.connections(),
                report: member.name_report(),
            })
        };
        let members = view.members.iter();
        let members =
            members.filter(|member| member.state != MemberState::Gone && !member.is_old_process());
        members.filter_map(current).collect()
    }
}

/// How fit an address is for new clients, the best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// Nothing speaks against it.
    Ready,
    /// Its member is clearly fuller than the others.
    Fuller,
    /// Its member has its share while the instances are levelled.
    Levelling,
    /// The other members cannot connect to one of its ports.
    Unreachable,
    /// Its member has no broker, or no room.
    NotReady,
    /// Its member stops.
    Leaving,
    /// Its member is silent.
    Lost,
    /// Its member answers for another name.
    OtherZone,
    /// Its member publishes no addresses.
    NoNameServer,
}

impl Standing {
    /// All values, in label order.
    pub const ALL: [Self; 9] = [
        Self::Ready,
        Self::Fuller,
        Self::Levelling,
        Self::Unreachable,
        Self::NotReady,
        Self::Leaving,
        Self::Lost,
        Self::OtherZone,
        Self::NoNameServer,
    ];

    /// The label in API and metrics.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Fuller => "fuller",
            Self::Levelling => "levelling",
            Self::Unreachable => "unreachable",
            Self::NotReady => "not_ready",
            Self::Leaving => "leaving",
            Self::Lost => "lost",
            Self::OtherZone => "other_zone",
            Self::NoNameServer => "no_name_server",
        }
    }
}

/// One address of a member, or a member without any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NameEntry {
    /// The member's name.
    pub member: Arc<str>,
    /// `None`: the member has none in this zone.
    pub address: Option<IpAddr>,
    /// The member's clients.
    pub connections: u64,
    /// See [`NameReport::arrivals`].
    pub arrivals: u32,
    /// What speaks against it.
    pub standing: Standing,
    /// The ports that make it [`Standing::Unreachable`].
    pub closed_ports: Vec<u16>,
    /// It is in the answer: it is ready, or there is no better one.
    pub is_listed: bool,
}

/// The decision, sorted by member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NameAnswer(pub Vec<NameEntry>);

impl NameAnswer {
    /// `members` include this one. `zone`: see [`super::report::zone_tag`].
    pub fn decide(zone: u32, members: &[NameMember]) -> Self {
        let mut entries: Vec<_> =
            members.iter().flat_map(|member| entries_of(member, zone, members)).collect();
        entries.sort_by(|a, b| (&a.member, a.address).cmp(&(&b.member, b.address)));
        // While any member serves, clients are better off without an address of their family than with one that refuses them.
        let best = entries.iter().map(|entry| entry.standing).min().unwrap_or(Standing::Ready);
        let worst_listed = best.clamp(Standing::Unreachable, Standing::Leaving);
        for is_v6 in [false, true] {
            let is_candidate = |entry: &&mut NameEntry| {
                entry.standing <= worst_listed
                    && entry.address.is_some_and(|address| address.is_ipv6() == is_v6)
            };
            list(&mut entries.iter_mut().filter(is_candidate).collect::<Vec<_>>());
        }
        Self(entries)
    }

    /// The addresses of the name, sorted.
    pub fn addresses(&self) -> Vec<IpAddr> {
        let listed = self.0.iter().filter(|entry| entry.is_listed);
        listed.filter_map(|entry| entry.address).collect::<BTreeSet<_>>().into_iter().collect()
    }
}

fn entries_of(member: &NameMember, zone: u32, all: &[NameMember]) -> Vec<NameEntry> {
    let entry = |address, standing| NameEntry {
        member: Arc::clone(&member.id),
        address,
        connections: member.connections,
        arrivals: member.report.as_ref().map_or(0, |report| report.arrivals),
        standing,
        closed_ports: Vec::new(),
        is_listed: false,
    };
    let report = match &member.report {
        _ if !member.state.counts() => return vec![entry(None, Standing::Lost)],
        None => return vec![entry(None, Standing::NoNameServer)],
        Some(report) if report.zone != zone => return vec![entry(None, Standing::OtherZone)],
        Some(report) => report,
    };
    let checks = || {
        let others = all.iter().filter(|other| other.id != member.id);
        let reports = others.filter_map(|other| other.report.as_ref());
        reports.filter(|report| report.zone == zone).map(|report| &report.reach)
    };
    let of_address = |address: &IpAddr| {
        let sockets = report.sockets().filter(|socket| socket.ip() == *address);
        let closed = sockets.filter(|socket| is_unreachable(*socket, &report.reach, checks()));
        let closed_ports: Vec<_> = closed.map(|socket| socket.port()).collect();
        let flaws = [
            (member.state == MemberState::Leaving, Standing::Leaving),
            (!report.is_ready, Standing::NotReady),
            (!closed_ports.is_empty(), Standing::Unreachable),
            (report.is_levelling, Standing::Levelling),
        ];
        let standing = flaws.into_iter().find_map(|(has, flaw)| has.then_some(flaw));
        NameEntry { closed_ports, ..entry(Some(*address), standing.unwrap_or(Standing::Ready)) }
    };
    report.addresses.iter().map(of_address).collect()
}

/// Lists the best addresses of one family.
fn list(family: &mut [&mut NameEntry]) {
    let best = family.iter().map(|entry| entry.standing).min();
    let is_doubtful = are_checks_doubtful(family);
    for entry in &mut *family {
        entry.is_listed = Some(entry.standing) == best || is_doubtful;
    }
    let is_by_load = best == Some(Standing::Ready) && !is_doubtful;
    let fuller = if is_by_load { fuller_members(family) } else { Vec::new() };
    for entry in family.iter_mut().filter(|entry| entry.is_listed && fuller.contains(&entry.member))
    {
        (entry.standing, entry.is_listed) = (Standing::Fuller, false);
    }
}

/// Whether the addresses that fail the members' checks are the majority, or the ones that have clients. Behind NAT without hairpinning,
/// those may be the ones that work, and the one that passes a private address.
fn are_checks_doubtful(family: &[&mut NameEntry]) -> bool {
    let count_and_most = |is_failing: bool| {
        let entries =
            family.iter().filter(|entry| (entry.standing == Standing::Unreachable) == is_failing);
        entries.fold((0, 0), |(count, most), entry| (count + 1, entry.connections.max(most)))
    };
    let ((failing, most_failing), (passing, most_passing)) =
        (count_and_most(true), count_and_most(false));
    failing > passing || most_failing / u64::from(GAIN_RATIO_MAX) > most_passing
}

/// The listed members that are left out for their load.
fn fuller_members(family: &[&mut NameEntry]) -> Vec<Arc<str>> {
    let ready: BTreeSet<_> = family.iter().map(|entry| &entry.member).collect();
    // The fullest first, with one address each.
    let mut listed: Vec<&NameEntry> =
        family.iter().filter(|entry| entry.is_listed).map(|entry| &**entry).collect();
    listed.dedup_by_key(|entry| &entry.member);
    listed.sort_by_key(|entry| Reverse(entry.connections));
    let mean =
        listed.iter().map(|entry| entry.connections).sum::<u64>() as f64 / listed.len() as f64;
    let is_fuller =
        |entry: &NameEntry| entry.connections as f64 > mean + (mean * FULLER_BY).max(FULLER_BY_MIN);
    let is_enough = |rest: &[&NameEntry]| {
        let addresses: BTreeSet<_> = rest.iter().map(|entry| entry.address).collect();
        addresses.len() >= 2 && 2 * rest.len() >= ready.len()
    };
    let may_go = |index: &usize| is_fuller(listed[*index]) && is_enough(&listed[index + 1..]);
    let (fuller, rest) = listed.split_at((0..listed.len()).take_while(may_go).count());
    // The rest get more clients. One that gains none may be empty because clients cannot reach it.
    let most = listed.iter().map(|entry| entry.arrivals).max().unwrap_or(0);
    let gains = |entry: &&NameEntry| entry.arrivals >= (most / GAIN_RATIO_MAX).max(1);
    let fuller = if rest.iter().all(gains) { fuller } else { &[] };
    fuller.iter().map(|entry| Arc::clone(&entry.member)).collect()
}

#[cfg(test)]
#[path = "answer_tests.rs"]
mod tests;

//! Which members should be there. The seeds name them, so an instance stays missing after the table
//! of members has forgotten it.
//!
//! A false alarm is as bad as silence. A seed need not be the address that its member advertises:
//! it may be a public address, a second one, or that of a proxy. So an address also counts as
//! present if any member answers a query there, or publishes it for the tier's name.

use super::vacancies::{Vacancies, Vacancy};
use super::view::{ClusterView, Member, MemberState};
use crate::sort::SharedSort as _;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// An address from the configuration is missing after this time. A restart of the process takes
/// less.
const MISSING_AFTER: Duration = Duration::from_secs(30);

/// An address from DNS is missing after this time. It is long, because DNS lists a pod before it
/// runs, and caches list it after it has ended.
const MISSING_IN_DNS_AFTER: Duration = Duration::from_secs(180);

/// An address is missing this long after a planned stop of its instance, which leaves time to
/// reboot the host.
const MISSING_AFTER_STOP: Duration = Duration::from_secs(600);

/// How often an address that no member advertises is queried. Two queries may get lost before it is
/// missing.
const QUERY_INTERVAL: Duration = Duration::from_secs(8);

/// A cache in front of the name servers may take this long to list a new member.
const LISTED_WITHIN: Duration = Duration::from_secs(60);

/// Where the address of a seed comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeedOrigin {
    /// The configuration has the address itself.
    Written,
    /// DNS has listed it, last in a look-up that began at this time.
    Dns(Instant),
}

/// The addresses of all seeds. A name whose look-up has failed keeps its last answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SeedAddresses {
    /// The addresses.
    pub origins: BTreeMap<SocketAddr, SeedOrigin>,
    /// When the last successful look-up began. `None`: there was none.
    pub looked_up_at: Option<Instant>,
    /// Counts the reloads. By a reload, an operator confirms that the seeds list all who are
    /// wanted.
    pub edition: u64,
}

/// Whether the instance at the address of a seed is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SeedState {
    /// The address belongs to this instance.
    Own,
    /// The instance is there, has only just fallen silent, or is listed as a lost member.
    Accounted,
    /// No member was seen there yet, but one may still start.
    Awaited,
    /// The instance has ended in order, and may still come back.
    Stopped,
    /// No member has been there since this time.
    Missing(Instant),
}

/// The address of a seed, and what is known about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExpectedMember {
    /// The address.
    pub address: SocketAddr,
    /// The member that was last seen there.
    pub name: Option<Arc<str>>,
    /// Whether the instance is there.
    pub state: SeedState,
}

/// The result of comparing the seeds with the members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attendance {
    /// One for each address of a seed, sorted.
    pub expected: Vec<ExpectedMember>,
    /// Lost members that commands do not wait for: the seeds no longer list them, or another
    /// member has their address.
    pub removed: Vec<Arc<str>>,
    /// The crashed instances that would otherwise go unreported: no seed stands for them, and they
    /// are in `removed` or the table of members has forgotten them.
    pub vacancies: Vec<Vacancy>,
    /// Lost members that are no problem, because no seed listed them at a reload after their loss.
    pub dismissed: BTreeSet<Arc<str>>,
    /// A verdict waits for a fresh look-up of the seeds.
    pub needs_lookup: bool,
}

impl Attendance {
    /// The missing ones, and since when.
    pub fn missing(&self) -> impl Iterator<Item = (&ExpectedMember, Instant)> {
        self.expected.iter().filter_map(|member| match member.state {
            SeedState::Missing(since) => Some((member, since)),
            _ => None,
        })
    }

    /// The addresses at which no member was seen yet.
    pub fn awaited(&self) -> impl Iterator<Item = SocketAddr> {
        let awaited = self.expected.iter().filter(|member| member.state == SeedState::Awaited);
        awaited.map(|member| member.address)
    }

    /// Whether this member is in [`Self::vacancies`].
    pub fn is_unreplaced(&self, name: &str) -> bool {
        self.vacancies.iter().any(|vacancy| *vacancy.name == *name)
    }

    /// Whether the tier lacks this lost member: nobody has replaced or dismissed it.
    pub fn is_lacking(&self, name: &str) -> bool {
        !self.dismissed.contains(name) && (!self.is_removed(name) || self.is_unreplaced(name))
    }

    /// The vacancies of instances that the table of members no longer has.
    pub fn forgotten(&self, view: &ClusterView) -> impl Iterator<Item = &Vacancy> {
        self.vacancies.iter().filter(|vacancy| is_forgotten(vacancy, view))
    }

    /// Whether this member is in [`Self::removed`].
    pub fn is_removed(&self, name: &str) -> bool {
        self.removed.iter().any(|removed| **removed == *name)
    }

    /// Whether the seeds name other instances, and all of those have ended in order.
    pub fn have_all_others_stopped(&self) -> bool {
        let mut others = self.expected.iter().filter(|one| one.state != SeedState::Own).peekable();
        others.peek().is_some() && others.all(|one| one.state == SeedState::Stopped)
    }
}

#[derive(Clone, Debug)]
struct SeedEntry {
    origin: SeedOrigin,
    /// The member that was last seen there.
    holder: Option<Arc<str>>,
    /// When a member was last seen at the address, or else when the address became a seed.
    seen_at: Instant,
    queried_at: Instant,
    has_stopped: bool,
}

/// Follows the members at the addresses of the seeds.
#[derive(Clone, Debug, Default)]
pub struct SeedRoster {
    seeds: BTreeMap<SocketAddr, SeedEntry>,
    looked_up_at: Option<Instant>,
    /// The members whose address DNS has listed at some time.
    named_by_dns: BTreeSet<Arc<str>>,
    /// The members that any seed has listed. Others may only be cut off, so commands wait for
    /// them.
    once_listed: BTreeSet<Arc<str>>,
    dismissed: BTreeSet<Arc<str>>,
    edition: u64,
    /// The last edition whose unlisted instances were dismissed.
    applied_edition: u64,
    vacancies: Vacancies,
}

impl SeedRoster {
    /// Takes the result of a look-up, or new settings.
    pub fn set_seeds(&mut self, addresses: &SeedAddresses, now: Instant) {
        self.looked_up_at = addresses.looked_up_at;
        self.edition = addresses.edition;
        self.seeds.retain(|address, _| addresses.origins.contains_key(address));
        for (address, origin) in &addresses.origins {
            let entry = self.seeds.entry(*address).or_insert_with(|| SeedEntry::new(*origin, now));
            entry.origin = *origin;
        }
    }

    /// After a reload, stops expecting the lost instances that no seed stands for.
    fn dismiss_unlisted(&mut self, view: &ClusterView) {
        let is_reloaded =
            std::mem::replace(&mut self.applied_edition, self.edition) != self.edition;
        let is_listed = |name: &str| self.seeds.values().any(|entry| entry.is_held_by(name));
        let lost = instances(view).filter(|member| member.state == MemberState::Lost);
        self.dismissed = lost
            .map(|member| Arc::clone(&member.id))
            .filter(|name| !is_listed(name) && (is_reloaded || self.dismissed.contains(name)))
            .collect();
        if is_reloaded {
            self.vacancies.dismiss_unless(is_listed);
        }
    }

    fn unlisted_vacancies(&self) -> impl Iterator<Item = &Vacancy> {
        self.vacancies.iter().filter(|vacancy| !self.is_listed(&vacancy.name))
    }

    fn is_listed(&self, name: &str) -> bool {
        self.seeds.values().any(|entry| entry.is_held_by(name))
    }

    /// The addresses to query now: `count_max` at most, of those at which no member was seen for a
    /// while.
    pub fn take_queries(&mut self, count_max: usize, now: Instant) -> Vec<SocketAddr> {
        let mut due = Vec::from_iter(&mut self.seeds);
        due.retain(|(_, entry)| now >= entry.seen_at.max(entry.queried_at) + QUERY_INTERVAL);
        due.order_by_key(|(_, entry)| entry.queried_at);
        due.truncate(count_max);
        for (_, entry) in &mut due {
            entry.queried_at = now;
        }
        due.into_iter().map(|(address, _)| *address).collect()
    }

    /// The member `name` has answered a query to this address.
    pub fn record_answer(&mut self, address: SocketAddr, name: &str, now: Instant) {
        if let Some(entry) = self.seeds.get_mut(&address) {
            entry.record_holder(name.into(), now);
        }
    }

    /// Compares the seeds with the members. `is_own`: whether an address is one of this instance.
    pub fn review(
        &mut self,
        view: &ClusterView,
        is_own: impl Fn(SocketAddr) -> bool,
        now: Instant,
    ) -> Attendance {
        let mut attendance = Attendance::default();
        for (address, entry) in &mut self.seeds {
            if is_own(*address) {
                entry.record_holder(Arc::clone(&view.own_id), now);
            } else {
                entry.observe(*address, view, now);
            }
            if matches!(entry.origin, SeedOrigin::Dns(_)) {
                self.named_by_dns.extend(entry.holder.clone());
            }
            self.once_listed.extend(entry.holder.clone());
            let state = entry.state(view, now);
            attendance.needs_lookup |= now >= entry.missing_at() && !entry.is_listed_since_due();
            let name = entry.holder.clone();
            attendance.expected.push(ExpectedMember { address: *address, name, state });
        }
        self.named_by_dns.retain(|name| instances(view).any(|member| member.id == *name));
        self.once_listed.retain(|name| instances(view).any(|member| member.id == *name));
        self.vacancies.observe(&instances(view), now);
        self.dismiss_unlisted(view);
        attendance.dismissed.clone_from(&self.dismissed);
        for member in instances(view) {
            if self.is_removed(member, view) {
                attendance.removed.push(Arc::clone(&member.id));
            } else {
                attendance.needs_lookup |= self.awaits_lookup(member, now);
            }
        }
        let unreported = self
            .unlisted_vacancies()
            .filter(|vacancy| attendance.is_removed(&vacancy.name) || is_forgotten(vacancy, view));
        attendance.vacancies = unreported.cloned().collect();
        attendance
    }

    fn is_removed(&self, member: &Member, view: &ClusterView) -> bool {
        if member.state != MemberState::Lost {
            return false;
        }
        let is_replaced = view.counting().any(|other| other.addr == member.addr);
        let is_fresh = self.looked_up_at >= Some(member.since);
        // Without any address, a name that replaces the seeds has not been resolved yet.
        let is_unlisted = !self.seeds.is_empty() && !self.seeds.contains_key(&member.addr);
        let is_struck_off = is_unlisted
            && self.dismissed.contains(&member.id)
            && self.once_listed.contains(&member.id);
        let has_left_dns = self.named_by_dns.contains(&member.id) && is_fresh;
        is_replaced || (is_struck_off || has_left_dns) && !self.is_listed(&member.id)
    }

    /// Whether the verdict on a member needs a fresh look-up of the seeds. DNS may drop a lost
    /// member at any time. A new one must be seen in DNS first, or its removal could not be
    /// noticed.
    fn awaits_lookup(&self, member: &Member, now: Instant) -> bool {
        let is_named = self.named_by_dns.contains(&member.id);
        match member.state {
            MemberState::Lost => is_named,
            MemberState::Alive => !is_named && now < member.since + LISTED_WITHIN,
            MemberState::Indirect | MemberState::Leaving | MemberState::Gone => false,
        }
    }
}

/// The members without the old processes of upgrades, which are never expected.
fn instances(view: &ClusterView) -> impl Iterator<Item = &Member> + Clone {
    view.members.iter().filter(|member| !member.is_old_process())
}

fn is_forgotten(vacancy: &Vacancy, view: &ClusterView) -> bool {
    instances(view).all(|member| member.id != vacancy.name)
}

/// Whether a member publishes this address for the tier's name. The port must match, too, because
/// it tells the instances of one host apart.
fn publishes(member: &Member, address: SocketAddr) -> bool {
    member.addr.port() == address.port()
        && member.name_report().is_some_and(|report| report.addresses.contains(&address.ip()))
}

impl SeedEntry {
    const fn new(origin: SeedOrigin, now: Instant) -> Self {
        Self { origin, holder: None, seen_at: now, queried_at: now, has_stopped: false }
    }

    fn is_held_by(&self, name: &str) -> bool {
        self.holder.as_deref() == Some(name)
    }

    fn record_holder(&mut self, name: Arc<str>, now: Instant) {
        self.holder = Some(name);
        self.seen_at = now;
        self.has_stopped = false;
    }

    fn observe(&mut self, address: SocketAddr, view: &ClusterView, now: Instant) {
        let running = || instances(view).filter(|member| member.state.counts());
        let present = running().find(|member| member.addr == address);
        if let Some(member) = present.or_else(|| running().find(|one| publishes(one, address))) {
            self.record_holder(Arc::clone(&member.id), now);
        } else if view.incompatible.iter().any(|(sender, _)| *sender == address) {
            // It runs with another key or clock, which is a problem of its own.
            self.seen_at = now;
        } else if let Some(state) = self.state_of_holder(view) {
            self.has_stopped = state == MemberState::Gone;
        }
    }

    fn state_of_holder(&self, view: &ClusterView) -> Option<MemberState> {
        instances(view).find(|member| self.is_held_by(&member.id)).map(|member| member.state)
    }

    fn missing_at(&self) -> Instant {
        self.seen_at
            + match self.origin {
                _ if self.has_stopped => MISSING_AFTER_STOP,
                SeedOrigin::Written => MISSING_AFTER,
                SeedOrigin::Dns(_) => MISSING_IN_DNS_AFTER,
            }
    }

    /// Whether the seeds have listed the address since it became due to be missing. An answer that
    /// DNS gave before, and that is only kept because look-ups fail, is no evidence that the member
    /// should be there.
    fn is_listed_since_due(&self) -> bool {
        match self.origin {
            SeedOrigin::Written => true,
            SeedOrigin::Dns(listed_at) => listed_at >= self.missing_at(),
        }
    }

    fn state(&self, view: &ClusterView, now: Instant) -> SeedState {
        let is_due = now >= self.missing_at() && self.is_listed_since_due();
        if self.state_of_holder(view) == Some(MemberState::Lost) {
            SeedState::Accounted
        } else if is_due {
            SeedState::Missing(self.seen_at)
        } else if self.has_stopped {
            SeedState::Stopped
        } else if self.is_held_by(&view.own_id) {
            SeedState::Own
        } else if self.holder.is_some() {
            SeedState::Accounted
        } else {
            SeedState::Awaited
        }
    }
}

#[cfg(test)]
#[path = "roster_tests.rs"]
mod tests;

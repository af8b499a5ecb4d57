//! Remembers the instances that have crashed, until each is back, replaced or dismissed.
//!
//! The seeds cannot show this: a container leaves DNS when it crashes, just as when it is removed.
//! Addresses cannot either, because containers that restart may swap them. So names decide.

use super::view::{Member, MemberState};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

/// An instance that was lost without a planned stop, and that no new one has replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Vacancy {
    /// The instance's name.
    pub name: Arc<str>,
    /// The instance's last gossip address.
    pub address: SocketAddr,
    /// When the instance was lost.
    pub since: Instant,
}

#[derive(Clone, Debug)]
struct OpenVacancy {
    vacancy: Vacancy,
    /// The instances that have a place of their own, so that their restart replaces nobody.
    peers: BTreeSet<Arc<str>>,
}

#[derive(Clone, Debug)]
struct KnownInstance {
    joined_at: Instant,
    was_serving: bool,
}

/// The vacancies of a tier. Each new name fills one, so they never outnumber its largest size.
#[derive(Clone, Debug, Default)]
pub(super) struct Vacancies {
    known: BTreeMap<Arc<str>, KnownInstance>,
    /// The oldest comes first.
    open: Vec<OpenVacancy>,
}

impl Vacancies {
    pub(super) fn iter(&self) -> impl Iterator<Item = &Vacancy> {
        self.open.iter().map(|open| &open.vacancy)
    }

    /// Stops expecting the crashed instances that no seed stands for.
    pub(super) fn dismiss_unless(&mut self, is_listed: impl Fn(&str) -> bool) {
        self.open.retain(|open| is_listed(&open.vacancy.name));
    }

    /// Takes the current states of all other instances.
    pub(super) fn observe<'v>(
        &mut self,
        instances: &(impl Iterator<Item = &'v Member> + Clone),
        now: Instant,
    ) {
        for member in instances.clone() {
            let new = KnownInstance { joined_at: now, was_serving: false };
            let known = self.known.entry(Arc::clone(&member.id)).or_insert(new);
            let was_serving = std::mem::replace(&mut known.was_serving, serves(member));
            if member.state != MemberState::Lost {
                self.open.retain(|open| open.vacancy.name != member.id);
            } else if was_serving {
                self.add(member);
            }
        }
        self.known.retain(|name, _| instances.clone().any(|member| member.id == *name));
        for member in instances.clone().filter(|member| serves(member)) {
            self.fill_with(member);
        }
    }

    fn add(&mut self, lost: &Member) {
        // A replacement can join in the second that it takes to notice the loss.
        let silent_since = lost.last_message_at.unwrap_or(lost.since);
        let earlier = self.known.iter().filter(|(_, known)| known.joined_at <= silent_since);
        let absent = self.iter().map(|vacancy| &vacancy.name);
        let peers = earlier.map(|(name, _)| name).chain(absent).cloned().collect();
        let vacancy = Vacancy { name: Arc::clone(&lost.id), address: lost.addr, since: lost.since };
        self.open.push(OpenVacancy { vacancy, peers });
    }

    /// A new instance fills the vacancy at its address, or else the oldest.
    fn fill_with(&mut self, member: &Member) {
        let fitting =
            self.open.iter().enumerate().filter(|(_, open)| !open.peers.contains(&member.id));
        let Some((index, _)) = fitting.min_by_key(|(_, open)| open.vacancy.address != member.addr)
        else {
            return;
        };
        let replaced = self.open.remove(index).vacancy.name;
        for open in &mut self.open {
            open.peers.remove(&replaced);
            open.peers.insert(Arc::clone(&member.id));
        }
    }
}

/// Whether a member serves, so that its loss would be a crash. An instance that is killed while it
/// is leaving was meant to end.
const fn serves(member: &Member) -> bool {
    matches!(member.state, MemberState::Alive | MemberState::Indirect)
}

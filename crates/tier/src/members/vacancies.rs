//! Remembers the instances that have crashed, until each is back, replaced or removed.
//!
//! The seeds cannot show this: a container leaves DNS when it crashes, just as when it is removed.
//! Addresses cannot either, because containers that restart may swap them. So names decide.

use super::view::{Member, MemberState};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A replacement may run beside its predecessor for this long. After that, the tier has grown.
const OVERLAP_MAX: Duration = Duration::from_secs(600);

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
    /// The tier's usual size at the loss. `None`: the instance was too young to be part of it.
    usual_size: Option<usize>,
    /// The tier has that size without the instance, so its replacement has joined first.
    is_covered: bool,
}

#[derive(Clone, Debug)]
struct KnownInstance {
    joined_at: Instant,
    was_serving: bool,
    /// An operator has taken the instance out of the seeds.
    is_dismissed: bool,
}

/// The size of the tier apart from overlaps. It counts this instance, the others that serve, and the vacancies.
#[derive(Clone, Debug, Default)]
struct UsualSize {
    /// The present size, and since when it holds.
    current: Option<(usize, Instant)>,
    /// The last size that has outlasted an overlap.
    settled: Option<usize>,
    /// The most instances seen at once that had started long before this one.
    elders: usize,
}

impl UsualSize {
    fn record(&mut self, size: usize, elders: usize, now: Instant) {
        self.elders = self.elders.max(elders);
        match self.current {
            Some((current, since)) if current == size => {
                if now >= since + OVERLAP_MAX {
                    self.settled = Some(size);
                }
            }
            _ => self.current = Some((size, now)),
        }
    }

    /// Until a size has settled, this instance may itself be a replacement. It cannot tell that from a
    /// restart, so it only assumes it while an elder is left that would report a crash.
    fn get(&self, elders_left: usize) -> Option<usize> {
        self.settled.or_else(|| (elders_left > 0).then_some(self.elders))
    }
}

/// The vacancies of a tier. Each new name fills one, so they never outnumber its largest size.
#[derive(Clone, Debug, Default)]
pub(super) struct Vacancies {
    known: BTreeMap<Arc<str>, KnownInstance>,
    /// The oldest comes first.
    open: Vec<OpenVacancy>,
    usual_size: UsualSize,
}

impl Vacancies {
    pub(super) fn iter(&self) -> impl Iterator<Item = &Vacancy> {
        self.open.iter().filter(|open| !open.is_covered).map(|open| &open.vacancy)
    }

    /// Stops expecting an instance, whether it is lost already or still runs.
    pub(super) fn dismiss(&mut self, name: &str) {
        self.open.retain(|open| *open.vacancy.name != *name);
        if let Some(known) = self.known.get_mut(name) {
            known.is_dismissed = true;
        }
    }

    /// Expects the dismissed instances again that a seed stands for.
    pub(super) fn reinstate(&mut self, is_listed: impl Fn(&str) -> bool) {
        for (name, known) in &mut self.known {
            known.is_dismissed = known.is_dismissed && !is_listed(name);
        }
    }

    /// Takes the current states of all other instances.
    pub(super) fn observe<'v>(
        &mut self,
        instances: &(impl Iterator<Item = &'v Member> + Clone),
        own_generation: u64,
        now: Instant,
    ) {
        let serving = instances.clone().filter(|member| serves(member));
        let elders = serving.clone().filter(|member| is_elder(member, own_generation)).count();
        for member in instances.clone() {
            let new = KnownInstance { joined_at: now, was_serving: false, is_dismissed: false };
            let known = self.known.entry(Arc::clone(&member.id)).or_insert(new);
            let was_serving = std::mem::replace(&mut known.was_serving, serves(member));
            if member.state != MemberState::Lost {
                self.open.retain(|open| open.vacancy.name != member.id);
            } else if !std::mem::take(&mut known.is_dismissed) && was_serving {
                let is_old =
                    now >= known.joined_at + OVERLAP_MAX || is_elder(member, own_generation);
                self.add(member, self.usual_size.get(elders).filter(|_| is_old));
            }
        }
        self.known.retain(|name, _| instances.clone().any(|member| member.id == *name));
        for member in serving.clone() {
            self.fill_with(member);
        }
        let size = self.cover(1 + serving.count(), now);
        self.usual_size.record(size, elders, now);
    }

    /// Returns the tier's size. A cover is provisional at first, since the newcomer may be meant for another instance.
    fn cover(&mut self, serving: usize, now: Instant) -> usize {
        let mut size = serving + self.open.len();
        for open in &mut self.open {
            open.is_covered = open.usual_size.is_some_and(|usual| size > usual);
            size -= usize::from(open.is_covered);
        }
        self.open.retain(|open| !open.is_covered || now < open.vacancy.since + OVERLAP_MAX);
        size
    }

    fn add(&mut self, lost: &Member, usual_size: Option<usize>) {
        // A replacement can join in the second that it takes to notice the loss.
        let silent_since = lost.last_message_at.unwrap_or(lost.since);
        let earlier = self.known.iter().filter(|(_, known)| known.joined_at <= silent_since);
        let absent = self.iter().map(|vacancy| &vacancy.name);
        let peers = earlier.map(|(name, _)| name).chain(absent).cloned().collect();
        let vacancy = Vacancy { name: Arc::clone(&lost.id), address: lost.addr, since: lost.since };
        self.open.push(OpenVacancy { vacancy, peers, usual_size, is_covered: false });
    }

    /// A new instance fills the vacancy at its address, or else the oldest.
    fn fill_with(&mut self, member: &Member) {
        let fitting =
            self.open.iter().enumerate().filter(|(_, open)| !open.peers.contains(&member.id));
        let Some((index, _)) =
            fitting.min_by_key(|(_, open)| (open.is_covered, open.vacancy.address != member.addr))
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

/// A generation is the time of the start, in nanoseconds.
fn is_elder(member: &Member, own_generation: u64) -> bool {
    Duration::from_nanos(own_generation.saturating_sub(member.generation)) >= OVERLAP_MAX
}

/// An instance that is killed while it is leaving was meant to end.
const fn serves(member: &Member) -> bool {
    matches!(member.state, MemberState::Alive | MemberState::Indirect)
}

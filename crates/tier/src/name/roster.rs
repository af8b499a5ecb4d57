//! The members that the name knows, and the evidence about each of them.
//!
//! A member that sends no records may be dead, or this instance may be cut off from it while
//! clients reach both. So it stays in the roster, and its name server is queried. A TCP connection
//! would prove nothing: the kernel of a frozen process still accepts it.
//!
//! The query is for the TXT record `_tidegate` of the zone, by UDP, at the member's `addresses` and
//! at its gossip address. So all name servers need the same port, and behind a NAT without
//! hairpinning, `bind` has to include the gossip address. An instance that starts and receives no
//! member answers SERVFAIL for 3 s, and then lists only itself.

use super::answer::{Fitness, NameMember};
use super::reach::ReachReport;
use super::report::{NameReport, Readiness};
use crate::members::table::{LOST_KEPT, MEMBERS_MAX};
use crate::members::view::{ClusterView, Member, MemberState};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The time between two queries to one member.
pub const QUERY_INTERVAL: Duration = Duration::from_secs(1);

/// How long a query waits. The first one begins when a member is unresponsive, so a dead one leaves
/// the answer within 1.5 s.
pub const QUERY_TIMEOUT: Duration = Duration::from_millis(750);

/// A member that is not ready stays listed until another one has been ready beside it for this
/// long. Members notice the failure and the return of the brokers up to one probe interval apart. A
/// resolver would keep the short answer of that moment for the whole storm.
pub const SETTLE_TIME: Duration = Duration::from_secs(3);

/// How long a member that starts waits for the first of the others.
pub const START_TIME: Duration = Duration::from_secs(3);

/// The records of all members follow those of the first one within this time.
const MEETING_TIME: Duration = Duration::from_millis(200);

/// A member as the cluster shows it now.
#[derive(Clone, Debug)]
pub struct SeenMember {
    /// The member's name.
    pub id: Arc<str>,
    /// Whether the member is alive.
    pub state: MemberState,
    /// See [`Member::is_unresponsive`].
    pub is_unresponsive: bool,
    /// Where the member receives the messages of members. `None`: it is this instance.
    pub cluster_address: Option<IpAddr>,
    /// The member's records. `None`: it is lost, its process is new, or it does not receive this
    /// instance and so sends it only heartbeats.
    pub record: Option<SeenRecord>,
}

/// What the name needs of a member's records.
#[derive(Clone, Debug)]
pub struct SeenRecord {
    /// The number of the member's clients.
    pub connections: u64,
    /// What the member publishes for the name. `None`: it has no `[name_server]`.
    pub report: Option<NameReport>,
}

impl SeenMember {
    /// The instances of a view. The clients of an old process count for its instance.
    pub fn all_of(view: &ClusterView) -> Vec<Self> {
        let instances = view.members.iter().filter(|member| !member.is_old_process());
        instances.map(|member| Self::of(member, view.connections_kept_for(&member.id))).collect()
    }

    fn of(member: &Member, kept: u64) -> Self {
        Self {
            id: Arc::clone(&member.id),
            state: member.state,
            is_unresponsive: member.is_unresponsive,
            cluster_address: Some(member.addr.ip()),
            record: (!member.pools.is_empty()).then(|| SeenRecord {
                connections: member.connections().saturating_add(kept),
                report: member.name_report(),
            }),
        }
    }
}

/// A query to the name server of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateQuery {
    /// The member's name.
    pub member: Arc<str>,
    /// The member's addresses. A reply from any of them counts.
    pub addresses: Vec<IpAddr>,
    began: Instant,
}

/// A member that an old process passes to the new one. Its fields are its format in JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InheritedMember {
    id: String,
    zone: u32,
    addresses: Vec<IpAddr>,
    cluster_address: Option<IpAddr>,
    silent_s: u64,
    is_dead: bool,
}

/// What is known about whether a member lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Contact {
    /// The member's records arrive.
    Records,
    /// The member's records do not arrive, but no query has gone unanswered since its last message.
    Queried,
    /// The member has answered no query since this time.
    Silent(Instant),
    /// The member is lost and silent, and this instance had a working network meanwhile.
    Dead,
}

#[derive(Clone, Debug)]
struct KnownMember {
    state: MemberState,
    cluster_address: Option<IpAddr>,
    /// The member's clients, by its last records.
    connections: u64,
    report: Option<NameReport>,
    readiness: Readiness,
    contact: Contact,
    /// When the member's last message or reply arrived.
    received_at: Instant,
    queried_at: Option<Instant>,
    /// Since when the member is not ready while another member is.
    lagging_since: Option<Instant>,
}

impl KnownMember {
    const fn new(now: Instant) -> Self {
        Self {
            state: MemberState::Lost,
            cluster_address: None,
            connections: 0,
            report: None,
            readiness: Readiness::Unknown,
            contact: Contact::Queried,
            received_at: now,
            queried_at: None,
            lagging_since: None,
        }
    }

    fn is_in(&self, zone: u32) -> bool {
        self.report.as_ref().is_some_and(|report| report.zone == zone)
    }

    fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        let public = self.report.iter().flat_map(|report| &report.addresses);
        public.copied().chain(self.cluster_address)
    }

    fn observe(&mut self, seen: &SeenMember, now: Instant) {
        // Gossip alone shows a death late, so the queries decide.
        let has_only_gossip = seen.state == MemberState::Indirect && seen.is_unresponsive;
        self.state = if has_only_gossip { MemberState::Lost } else { seen.state };
        self.cluster_address = seen.cluster_address;
        if !seen.state.counts() || seen.is_unresponsive {
            self.lose_records();
            return;
        }
        self.received_at = now;
        let Some(record) = &seen.record else {
            self.lose_records();
            self.contact = Contact::Queried;
            return;
        };
        self.contact = Contact::Records;
        self.connections = record.connections;
        self.report.clone_from(&record.report);
        self.readiness = match &record.report {
            Some(report) => Readiness::of(seen.state, report),
            None => Readiness::Unknown,
        };
    }

    fn lose_records(&mut self) {
        if self.contact == Contact::Records {
            self.contact = Contact::Queried;
            if self.readiness == Readiness::Ready {
                self.readiness = Readiness::Unknown;
            }
        }
    }

    fn fitness(&self, now: Instant) -> Fitness {
        let has_settled = self.lagging_since.is_some_and(|since| now >= since + SETTLE_TIME);
        match self.readiness {
            Readiness::Ready if self.contact == Contact::Records => Fitness::Serves,
            Readiness::Ready => Fitness::Replies,
            Readiness::Leaving => Fitness::Unfit,
            Readiness::NotReady if has_settled => Fitness::Unfit,
            Readiness::NotReady | Readiness::Unknown => Fitness::Uncertain,
        }
    }

    /// The report without what may be outdated. A dead member has no addresses, as long as its
    /// return would be noticed.
    fn valid_report(&self, is_cut_off: bool) -> Option<NameReport> {
        let report = self.report.clone()?;
        match self.contact {
            Contact::Records => Some(report),
            Contact::Dead if !is_cut_off => None,
            Contact::Queried | Contact::Silent(_) | Contact::Dead => Some(NameReport {
                is_ready: self.readiness != Readiness::NotReady,
                is_levelling: false,
                reach: ReachReport::default(),
                ..report
            }),
        }
    }
}

/// All members that may serve clients, this instance included, and those that have died lately.
#[derive(Debug, Default)]
pub struct Roster {
    zone: u32,
    members: BTreeMap<Arc<str>, KnownMember>,
    complete_at: Option<Instant>,
    expects_others: bool,
    has_met_others: bool,
}

impl Roster {
    /// The instance starts. `expects_others`: it has seeds beside itself.
    pub fn start(&mut self, expects_others: bool, now: Instant) {
        self.expects_others = expects_others;
        self.complete_at.get_or_insert(if expects_others { now + START_TIME } else { now });
    }

    /// Whether this instance has met the others, or has waited long enough. Until then its answer
    /// would hide them.
    pub fn is_complete(&self, now: Instant) -> bool {
        self.complete_at.is_some_and(|at| now >= at)
    }

    /// Whether the instance may have started without a network: it has met none of the others, and
    /// has no broker. Its answer would have the one address that does not work. Once it has met
    /// another instance, it answers in any case, because resolvers avoid failing servers.
    pub const fn is_stranded(&self, has_broker: bool) -> bool {
        self.expects_others && !self.has_met_others && !has_broker
    }

    /// `seen` includes this instance. `probed_at`: when the latest probe began that a broker has
    /// answered.
    pub fn update(
        &mut self,
        zone: u32,
        seen: &[SeenMember],
        probed_at: Option<Instant>,
        now: Instant,
    ) {
        self.zone = zone;
        self.observe(seen, now);
        self.judge_silent(probed_at, now);
        let is_any_ready = self.is_any_ready();
        for known in self.members.values_mut() {
            let lags = is_any_ready && known.readiness == Readiness::NotReady;
            known.lagging_since = lags.then(|| known.lagging_since.unwrap_or(now));
        }
        if seen.iter().filter(|member| member.record.is_some()).count() > 1 {
            self.has_met_others = true;
            self.complete_at = self.complete_at.map(|at| at.min(now + MEETING_TIME));
        }
    }

    fn is_any_ready(&self) -> bool {
        self.members
            .values()
            .any(|known| known.is_in(self.zone) && known.readiness == Readiness::Ready)
    }

    fn observe(&mut self, seen: &[SeenMember], now: Instant) {
        // The cluster forgets a lost member after some minutes, also one that answers queries.
        self.members.retain(|id, known| {
            let is_seen = seen.iter().any(|member| member.id == *id);
            if !is_seen {
                known.state = MemberState::Lost;
                known.lose_records();
            }
            is_seen || known.is_in(self.zone)
        });
        for member in seen {
            if member.state == MemberState::Gone {
                self.members.remove(&member.id);
            } else if self.members.len() <= MEMBERS_MAX || self.members.contains_key(&member.id) {
                let entry = self.members.entry(Arc::clone(&member.id));
                entry.or_insert_with(|| KnownMember::new(now)).observe(member, now);
            }
        }
    }

    /// Declares lost and silent members dead, but only if this instance's own network has worked
    /// meanwhile. An instance without a network finds all others silent, and would list only the
    /// one address that does not work.
    fn judge_silent(&mut self, probed_at: Option<Instant>, now: Instant) {
        let received = self.members.values().filter(|known| known.contact == Contact::Records);
        let has_majority = 2 * received.count() > self.members.len();
        for known in self.members.values_mut() {
            if let (MemberState::Lost, Contact::Silent(since)) = (known.state, known.contact)
                && (has_majority || probed_at >= Some(since))
            {
                known.contact = Contact::Dead;
            }
        }
        self.members.retain(|_, known| {
            known.contact != Contact::Dead || now < known.received_at + LOST_KEPT
        });
    }

    /// The queries to send now. An address that has passed to another member says nothing about its
    /// former owner.
    pub fn take_queries(&mut self, now: Instant) -> Vec<StateQuery> {
        let received = self.members.values().filter(|known| known.contact == Contact::Records);
        let taken: Vec<_> = received.flat_map(KnownMember::addresses).collect();
        let mut queries = Vec::new();
        for (id, known) in &mut self.members {
            let is_due = known.queried_at.is_none_or(|at| now >= at + QUERY_INTERVAL);
            if is_due && known.contact != Contact::Records && known.is_in(self.zone) {
                known.queried_at = Some(now);
                let mut addresses: Vec<_> =
                    known.addresses().filter(|address| !taken.contains(address)).collect();
                addresses.sort_unstable();
                addresses.dedup();
                queries.push(StateQuery { member: Arc::clone(id), addresses, began: now });
            }
        }
        queries
    }

    /// `reply`: `None` if there was none within [`QUERY_TIMEOUT`].
    pub fn record_reply(&mut self, query: &StateQuery, reply: Option<Readiness>) {
        let known = self.members.get_mut(&query.member);
        let Some(known) = known.filter(|known| known.contact != Contact::Records) else {
            return;
        };
        if let Some(readiness) = reply {
            known.contact = Contact::Queried;
            known.readiness = readiness;
            known.received_at = known.received_at.max(query.began);
            return;
        }
        // A lack of brokers or of room may be over by now. A stop is final.
        if known.readiness != Readiness::Leaving {
            known.readiness = Readiness::Unknown;
        }
        if known.contact == Contact::Queried && query.began >= known.received_at {
            known.contact = Contact::Silent(query.began);
        }
    }

    /// The input of [`super::answer::NameAnswer::decide`].
    pub fn members(&self, now: Instant) -> Vec<NameMember> {
        // See `judge_silent`: a lost member stays silent, and does not become dead, while the own
        // network is in doubt.
        let is_unjudged = |known: &KnownMember| {
            matches!((known.state, known.contact), (MemberState::Lost, Contact::Silent(_)))
        };
        let is_cut_off = self.members.values().any(is_unjudged) && !self.is_any_ready();
        let mut members = Vec::new();
        for (id, known) in &self.members {
            // The records of a new member follow its first message.
            if known.state.counts() && known.contact != Contact::Records && known.report.is_none() {
                continue;
            }
            members.push(NameMember {
                id: Arc::clone(id),
                state: known.state,
                connections: if known.state.counts() { known.connections } else { 0 },
                report: known.valid_report(is_cut_off),
                fitness: known.fitness(now),
            });
        }
        members
    }

    /// The known members beside this one, for the process that takes over. `None`: they are not
    /// known here.
    pub fn export(&self, now: Instant) -> Option<Vec<InheritedMember>> {
        let others = self.members.iter().filter(|(_, known)| {
            known.cluster_address.is_some() && known.readiness != Readiness::Leaving
        });
        let inherited = others.filter_map(|(id, known)| {
            let report = known.report.as_ref()?;
            Some(InheritedMember {
                id: id.to_string(),
                zone: report.zone,
                addresses: report.addresses.clone(),
                cluster_address: known.cluster_address,
                silent_s: now.saturating_duration_since(known.received_at).as_secs(),
                is_dead: known.contact == Contact::Dead,
            })
        });
        (self.is_complete(now) && !self.members.is_empty()).then(|| inherited.collect())
    }

    /// Begins with the members of the old process, so there is no need to wait for them.
    pub fn inherit(&mut self, members: Vec<InheritedMember>, now: Instant) {
        self.complete_at = Some(now);
        self.has_met_others |= !members.is_empty();
        for member in members {
            let InheritedMember { id, zone, addresses, cluster_address, silent_s, is_dead } =
                member;
            let known = KnownMember {
                cluster_address,
                report: Some(NameReport { zone, addresses, ..NameReport::default() }),
                contact: if is_dead { Contact::Dead } else { Contact::Queried },
                ..KnownMember::new(now.checked_sub(Duration::from_secs(silent_s)).unwrap_or(now))
            };
            self.members.insert(id.into(), known);
        }
    }

    /// Forgets all members, because this instance no longer answers the name.
    pub fn clear(&mut self) {
        self.members.clear();
    }
}

#[cfg(test)]
#[path = "roster_tests.rs"]
mod tests;

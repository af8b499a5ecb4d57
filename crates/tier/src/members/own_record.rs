//! What this instance publishes: pushes of changes, heartbeats, and its complete record on request.
//! No I/O.

use crate::closing::rate::JobReport;
use crate::members::access_control::AccessDigest;
use crate::members::claims::Answer;
use crate::members::codec;
use crate::members::gossiped::{MemberStart, Readers};
use crate::members::peer::PoolFacts;
use crate::members::push_schedule::Push;
use crate::members::record::{
    Heartbeat, MemberPhase, MemberTag, MemberUpdate, PoolRecord, SinceLastHeard,
};
use crate::name::report::NameReport;
use crate::orders::Order;
use crate::wills::filter::KeyFilter;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// No instance has this many connects per second.
const RATE_MAX: f64 = 1e6;

/// One pool's report.
#[derive(Clone, Debug, PartialEq)]
pub struct PoolReport {
    /// Name in the configuration.
    pub pool: String,
    /// Fingerprint of the configuration that must be the same on all instances.
    pub fingerprint: u64,
    /// Fingerprint of the configuration of the pool's listeners, for display.
    pub listeners: u64,
    /// Counts, rate, health.
    pub facts: PoolFacts,
    /// The jobs that close connections, of all pools. One report of a member has them.
    pub jobs: Option<Vec<JobReport>>,
    /// What the member publishes for the tier's name. One report of a member has it.
    pub name: Option<NameReport>,
    /// The access control of all its listeners. One report of a member has it.
    pub access_control: Option<AccessDigest>,
}

impl PoolReport {
    /// A report that carries only a large filter of holds. In the record of a pool, the filter
    /// would be sent with every change of a count and every answer to a claim. Members take the
    /// filter from any record, and ignore a pool that they do not have. The fingerprints leave a
    /// sum of them unchanged.
    pub fn of_holds(will_keys: KeyFilter) -> Self {
        Self {
            pool: "(holds)".to_owned(),
            fingerprint: 0,
            listeners: 0,
            facts: PoolFacts { will_keys, ..PoolFacts::default() },
            jobs: None,
            name: None,
            access_control: None,
        }
    }

    fn into_record(self, version: u64) -> (String, PoolRecord) {
        let (fingerprint, facts) = (self.fingerprint, normalized(self.facts));
        let mut sections = PoolRecord::listeners_section(self.listeners);
        sections.extend(self.jobs.as_deref().map(PoolRecord::jobs_section));
        sections.extend(self.name.as_ref().and_then(codec::name_section));
        sections.extend(self.access_control.map(PoolRecord::access_control_section));
        (self.pool, PoolRecord { version, fingerprint, facts, sections })
    }
}

/// This instance's record.
#[derive(Clone, Debug)]
pub struct OwnRecord {
    id: Arc<str>,
    /// The fields that all messages share. The stamp is that of the last message.
    template: MemberUpdate,
    epoch: Instant,
    records: BTreeMap<String, PoolRecord>,
    /// Stamp of the last message that contained news.
    published_us: u64,
    /// Pools of which some member has a newer record than the last push, from an answer. The next
    /// push replaces it, even if the counts are back where they were.
    ahead: BTreeSet<String>,
}

impl OwnRecord {
    /// Has published nothing yet. `generation` is higher than that of any earlier start.
    pub fn new(
        id: Arc<str>,
        release: String,
        addr: SocketAddr,
        generation: u64,
        epoch: Instant,
    ) -> Self {
        let template = MemberUpdate {
            id: id.to_string(),
            generation,
            addr,
            release,
            commit: String::new(),
            phase: MemberPhase::Serving,
            complete: false,
            sent_us: 0,
            follows_us: None,
            pools: Vec::new(),
            orders: Vec::new(),
            heartbeat: None,
            answers: Vec::new(),
            sections: Vec::new(),
        };
        Self {
            id,
            template,
            epoch,
            records: BTreeMap::new(),
            published_us: 0,
            ahead: BTreeSet::new(),
        }
    }

    /// Sets the commit of the build.
    #[must_use]
    pub fn built_from(mut self, commit: String) -> Self {
        self.template.commit = commit;
        self
    }

    /// This instance's name.
    pub const fn id(&self) -> &Arc<str> {
        &self.id
    }

    /// The release of this binary, and its commit.
    pub fn build(&self) -> (&str, &str) {
        (&self.template.release, &self.template.commit)
    }

    /// The restart counter.
    pub const fn generation(&self) -> u64 {
        self.template.generation
    }

    /// The address that peers send to.
    pub const fn addr(&self) -> SocketAddr {
        self.template.addr
    }

    /// Sets a higher generation, because the tier knows one that is not below ours.
    pub const fn set_generation(&mut self, generation: u64) {
        self.template.generation = generation;
    }

    /// Changes the advertised address.
    pub const fn set_addr(&mut self, addr: SocketAddr) {
        self.template.addr = addr;
    }

    /// Enters a later phase; there is no way back.
    pub fn set_phase(&mut self, phase: MemberPhase) {
        self.template.phase = self.template.phase.max(phase);
    }

    /// Names of the pools, with the fingerprints of their configuration.
    pub fn fingerprints(&self) -> impl Iterator<Item = (&str, u64)> {
        self.records.iter().map(|(pool, record)| (pool.as_str(), record.fingerprint))
    }

    /// Our monotonic clock in microseconds, strictly growing, because it orders our records.
    fn next_stamp(&mut self, now: Instant) -> u64 {
        let elapsed = u64::try_from(now.saturating_duration_since(self.epoch).as_micros())
            .unwrap_or(u64::MAX);
        self.template.sent_us = elapsed.max(self.template.sent_us + 1);
        self.template.sent_us
    }

    /// When this instance made the record that a gossiped one with these readers answers. `None`:
    /// it is not among them.
    pub(super) fn answered_gossip(&self, readers: &Readers) -> Option<Instant> {
        let own = MemberStart::new(&self.id, self.generation());
        let (_, stamp_us) = readers.iter().find(|(reader, _)| *reader == own)?;
        Some(self.epoch + Duration::from_micros(self.template.sent_us.min(*stamp_us)))
    }

    /// The message of a push. `reports` are the current reports of all pools, `orders` are new
    /// ones. `None`: there is nothing new.
    pub fn push(
        &mut self,
        push: Push,
        reports: Vec<PoolReport>,
        orders: Vec<Order>,
        now: Instant,
    ) -> Option<MemberUpdate> {
        let gone = self.template.phase == MemberPhase::Gone;
        let reports = if gone { Vec::new() } else { reports };
        let refreshed = self.refresh(reports, now);
        let all = push == Push::All || refreshed.needs_all;
        let before_us = self.published_us;
        if all || refreshed.has_news || !orders.is_empty() {
            self.published_us = self.template.sent_us;
        } else if matches!(push, Push::Changes | Push::Deferred) && refreshed.changed.is_empty() {
            return None;
        }
        let every = all || push == Push::Repeat;
        let is_included =
            |(pool, _): &(&String, &PoolRecord)| every || refreshed.changed.contains(*pool);
        let pools: Vec<_> = self.records.iter().filter(is_included).map(owned).collect();
        let is_every = pools.len() == self.records.len();
        Some(MemberUpdate {
            complete: all,
            follows_us: Some(if is_every { 0 } else { before_us }),
            pools,
            orders,
            ..self.template.clone()
        })
    }

    /// Replaces all records, with the current time as version.
    fn refresh(&mut self, reports: Vec<PoolReport>, now: Instant) -> Refreshed {
        let version = self.next_stamp(now);
        let mut refreshed = Refreshed::default();
        let mut records = BTreeMap::new();
        for report in reports {
            let (pool, mut record) = report.into_record(version);
            let (mut has_news, mut is_faster) = (true, true);
            if let Some(old) = self.records.remove(&pool) {
                let counts = std::mem::take(&mut record.facts.counts);
                record.facts.counts = counts.share(&old.facts.counts);
                refreshed.needs_all |= record.facts.counts.list() != old.facts.counts.list();
                has_news = record.differs(&old) || self.ahead.contains(&pool);
                // A decaying rate is no news, because every reader computes the decay.
                is_faster = record.facts.rate > old.facts.rate;
            } else {
                refreshed.needs_all = true;
            }
            refreshed.has_news |= has_news;
            // Claims are repeated until they end.
            if has_news || is_faster || record.facts.last_claim().is_some() {
                refreshed.changed.insert(pool.clone());
            }
            records.insert(pool, record);
        }
        refreshed.needs_all |= !self.records.is_empty();
        self.records = records;
        self.ahead.clear();
        refreshed
    }

    /// Whether the last push contained claims.
    pub fn has_claims(&self) -> bool {
        self.records.values().any(|record| record.facts.last_claim().is_some())
    }

    /// Whether an answer has shown something that no push has yet.
    pub fn is_ahead(&self) -> bool {
        !self.ahead.is_empty()
    }

    /// Answers a member's claims with the current `reports` of their pools. The message is no news:
    /// other members miss nothing.
    pub fn answer(
        &mut self,
        answers: Vec<Answer>,
        reports: &[PoolReport],
        now: Instant,
    ) -> MemberUpdate {
        let version = self.next_stamp(now);
        let claimed = reports
            .iter()
            .filter(|report| answers.iter().any(|answer| answer.is_for(&report.pool)));
        let pools: Vec<_> = claimed.map(|report| report.clone().into_record(version)).collect();
        for (pool, record) in &pools {
            if self.records.get(pool).is_none_or(|pushed| record.differs(pushed)) {
                self.ahead.insert(pool.clone());
            }
        }
        // Reading a pool's facts marks them as sent, but this answer has only the claimed pools.
        for report in reports {
            let differs = |pushed: &PoolRecord| {
                pushed.facts.counts != report.facts.counts
                    || pushed.facts.source_usage != report.facts.source_usage
            };
            if self.records.get(&report.pool).is_some_and(differs) {
                self.ahead.insert(report.pool.clone());
            }
        }
        MemberUpdate { pools, answers, commit: String::new(), ..self.template.clone() }
    }

    /// The complete record, for a member that missed some of it.
    pub fn complete_record(&mut self, now: Instant) -> MemberUpdate {
        self.next_stamp(now);
        MemberUpdate {
            complete: true,
            follows_us: Some(0),
            pools: self.records.iter().map(owned).collect(),
            ..self.template.clone()
        }
    }

    /// Orders, for a member whose table differs.
    pub fn orders(&mut self, orders: &[Order], now: Instant) -> MemberUpdate {
        self.next_stamp(now);
        MemberUpdate { orders: orders.to_vec(), ..self.template.clone() }
    }

    /// A heartbeat. `orders` is the digest of the known orders, `silences` how long ago each other
    /// member was received.
    pub fn heartbeat(
        &mut self,
        orders: u64,
        silences: Vec<(MemberTag, SinceLastHeard)>,
        now: Instant,
    ) -> MemberUpdate {
        self.next_stamp(now);
        MemberUpdate {
            heartbeat: Some(Heartbeat { published_us: self.published_us, orders, silences }),
            commit: String::new(),
            ..self.template.clone()
        }
    }
}

fn owned((pool, record): (&String, &PoolRecord)) -> (String, PoolRecord) {
    (pool.clone(), record.clone())
}

#[derive(Debug, Default)]
struct Refreshed {
    /// Pools whose record has changed, even if only by its rate.
    changed: BTreeSet<String>,
    has_news: bool,
    /// Counts and health are not enough: a pool was added or removed, or its list of endpoints has
    /// changed.
    needs_all: bool,
}

/// Ensures what the codec and its readers rely on: health is sorted and only of counted endpoints,
/// and the rate is a finite number.
fn normalized(mut facts: PoolFacts) -> PoolFacts {
    let list = facts.counts.list();
    facts.reported_health.retain(|(endpoint, _)| list.position(*endpoint).is_some());
    facts.reported_health.sort_unstable();
    facts.reported_health.dedup_by_key(|(endpoint, _)| *endpoint);
    facts.rate = if facts.rate.is_finite() { facts.rate.clamp(0.0, RATE_MAX) } else { 0.0 };
    facts
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]
mod tests {
    use crate::fixtures::endpoint;
    use crate::members::own_record::*;
    use crate::members::peer::ReportedHealth;

    fn report(pool: &str, counts: &[u32]) -> PoolReport {
        PoolReport {
            pool: pool.to_owned(),
            fingerprint: 1,
            listeners: 0,
            jobs: None,
            name: None,
            access_control: None,
            facts: PoolFacts {
                counts: (1..).map(endpoint).zip(counts.iter().copied()).collect(),
                ..PoolFacts::default()
            },
        }
    }

    fn own_record(now: Instant) -> OwnRecord {
        OwnRecord::new("me".into(), "1".into(), ([10, 9, 0, 1], 1).into(), 7, now)
    }

    fn named(update: Option<MemberUpdate>) -> (bool, Vec<String>) {
        let update = update.expect("news");
        let pools = update.pools.into_iter().map(|(pool, _)| pool);
        (update.complete, pools.collect())
    }

    #[test]
    fn what_an_answer_has_read_of_another_pool_is_pushed() {
        let now = Instant::now();
        let mut with_clients = report("b", &[1]);
        with_clients.facts.source_usage.has_clients = true;
        for (other, is_ahead) in
            [(report("b", &[1]), false), (report("b", &[2]), true), (with_clients, true)]
        {
            let mut own_record = own_record(now);
            own_record.push(Push::All, vec![report("a", &[1]), report("b", &[1])], Vec::new(), now);
            own_record.answer(vec![Answer::new("a", 1)], &[report("a", &[1]), other], now);
            assert_eq!(own_record.is_ahead(), is_ahead);
        }
    }

    #[test]
    fn only_changed_pools_are_pushed() {
        let now = Instant::now();
        let mut own_record = own_record(now);
        let mut push = |reports| own_record.push(Push::Changes, reports, Vec::new(), now);
        let (a, b) = ("a".to_owned(), "b".to_owned());
        let all = (true, vec![a.clone(), b.clone()]);
        assert_eq!(named(push(vec![report("a", &[1]), report("b", &[1])])), all);
        assert_eq!(push(vec![report("a", &[1]), report("b", &[1])]), None);
        let news = push(vec![report("a", &[1]), report("b", &[2])]);
        assert_eq!(named(news), (false, vec![b.clone()]));
        let longer = push(vec![report("a", &[1, 0]), report("b", &[2])]);
        assert_eq!(named(longer), all, "another list of endpoints");
        assert_eq!(named(push(vec![report("b", &[2])])), (true, vec![b]), "a pool less");
    }

    #[test]
    fn a_heartbeat_names_the_last_news_and_the_complete_record_contains_it() {
        let now = Instant::now();
        let mut own_record = own_record(now);
        let news = own_record.push(Push::All, vec![report("a", &[1])], Vec::new(), now);
        let message = own_record.heartbeat(0, Vec::new(), now);
        let published_us = message.heartbeat.map(|heartbeat| heartbeat.published_us);
        assert_eq!(published_us, news.as_ref().map(|update| update.sent_us));
        let complete_record = own_record.complete_record(now);
        assert_eq!(complete_record.pools, news.expect("news").pools);
        assert!(Some(complete_record.sent_us) > published_us);
    }

    #[test]
    fn a_member_that_has_left_publishes_no_pools() {
        let now = Instant::now();
        let mut own_record = own_record(now);
        own_record.push(Push::All, vec![report("a", &[1])], Vec::new(), now);
        own_record.set_phase(MemberPhase::Gone);
        let goodbye = own_record.push(Push::All, vec![report("a", &[1])], Vec::new(), now);
        assert_eq!(named(goodbye), (true, Vec::new()));
    }

    #[test]
    fn facts_are_brought_into_the_order_that_readers_rely_on() {
        let mut facts = report("a", &[1, 2]).facts;
        facts.rate = f64::NAN;
        facts.reported_health = vec![
            (endpoint(2), ReportedHealth::Down),
            (endpoint(1), ReportedHealth::Full),
            (endpoint(9), ReportedHealth::Down),
        ];
        let facts = normalized(facts);
        assert_eq!(facts.rate.to_bits(), 0.0f64.to_bits());
        assert_eq!(
            facts.reported_health,
            [(endpoint(1), ReportedHealth::Full), (endpoint(2), ReportedHealth::Down)]
        );
    }
}

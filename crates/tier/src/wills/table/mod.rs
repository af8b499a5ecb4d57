//! The closed clients that one process waits for, over all pools: held wills, kept sessions on a
//! broker that is being emptied, and the clients that a braked job has moved. The table also lists
//! the connections that wait for a broker, for [`crate::joining::order`].

mod upgrade;

pub use upgrade::{AwaitedSession, KeyChange, RunningHold};

use super::filter::{FilterKey, KeyFilter, KeyFilterBuilder};
use super::load::HoldShare;
use super::sessions::{SessionCounts, SessionsAway};
use super::{ClientKeys, ClosedClient, Comeback, ComebackStage, HoldEnding, WillKey, is_same};
use crate::endpoint::EndpointId;
use crate::joining::order::{LaterConnection, OrderTurn, Waiter};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{BitOrAssign, Range};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a cancelled will waits for the broker's answer to its client. Without one it counts as
/// released.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a will that is due waits for the broker's answer to a client that may replace it.
const ATTEMPT_TIME: Duration = Duration::from_secs(1);

/// How long a lost hold waits for the report that came too late for it.
const LATE_REPORT_TIME: Duration = Duration::from_secs(2);

/// A connection seems younger by the time that its report was under way. One that began later than
/// this did not end the hold.
const TRANSIT_TIME: Duration = Duration::from_millis(500);

/// How long a session is remembered after its client was due.
const OVERDUE_FOR: Duration = Duration::from_secs(600);

/// How long the client of a braked job is followed.
pub const MOVE_TIME: Duration = Duration::from_secs(600);

/// Identifies an entry. Later entries have higher numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct EntryNumber(u64);

#[cfg(test)]
impl EntryNumber {
    pub(crate) const fn for_test(number: u64) -> Self {
        Self(number)
    }
}

/// A client has come back that a braked job has closed. Each stage is reported once at most, and
/// being accepted is the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MoveOutcome {
    /// The tag of the job.
    pub job: u32,
    /// From [`WillTable::add_move`].
    pub client: EntryNumber,
    /// Accepted, unserved or denied.
    pub stage: ComebackStage,
    /// The client's previous outcome.
    pub before: Option<ComebackStage>,
    /// See [`ClientKeys::broker`].
    pub broker: Option<WillKey>,
}

/// What became of a held will.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HoldOutcome {
    /// The broker has read a DISCONNECT.
    Released,
    /// The connection ended without one.
    Published,
    /// The broker ended the connection first, or did not confirm the DISCONNECT.
    Lost,
}

/// The holds of one pool: now, and their outcomes since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WillCounts {
    /// Held now, or about to be.
    pub held: usize,
    /// The client came back, and the will was not published.
    pub released: u64,
    /// The will was cancelled for a client that no broker then accepted.
    pub refused: u64,
    /// See [`HoldOutcome::Published`].
    pub published: u64,
    /// See [`HoldOutcome::Lost`].
    pub lost: u64,
}

/// What a table knew about a comeback.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recognition {
    /// The table waited for this client id, or has cancelled a will for its topic. So the client
    /// ends no other hold with the same will topic.
    pub is_known: bool,
    /// The client's will is cancelled.
    pub is_cancelled: bool,
    /// A waiting connection of the client goes first, and seems to be so much older.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lead_ms: Option<u32>,
}

impl BitOrAssign for Recognition {
    fn bitor_assign(&mut self, other: Self) {
        self.is_known |= other.is_known;
        self.is_cancelled |= other.is_cancelled;
        self.lead_ms = self.lead_ms.max(other.lead_ms);
    }
}

/// What has to be done about a comeback.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ComebackEffects {
    /// What the table knew.
    pub recognition: Recognition,
    /// Holds that end, now or since earlier, and how. A CONNECT waits for them.
    pub ending: Vec<(EntryNumber, HoldEnding)>,
    /// Holds that would end with the will if the comeback were fresh.
    pub doubtful: Vec<EntryNumber>,
    /// Waiting connections that have to end.
    pub superseded: Vec<EntryNumber>,
    /// The old process has to be informed.
    pub concerns_predecessor: bool,
}

#[derive(Debug)]
struct Entry {
    keys: ClientKeys,
    /// When the closed connection began. A comeback from before is an old message about an earlier
    /// connection.
    connected_at: Option<Instant>,
    /// When its close began. Only a later connection can replace it by its topic.
    closed_at: Option<Instant>,
    kind: EntryKind,
}

impl Entry {
    /// The keys by which a comeback finds the entry. Only its own tenant's client ends the wait for
    /// a session, because brokers may keep equal ids of different users apart.
    fn lookup_keys(&self) -> impl Iterator<Item = WillKey> + use<> {
        let keys = match self.kind {
            EntryKind::Session { .. } => [self.keys.session(), None, None],
            _ => [self.keys.id, self.keys.login, self.keys.topic],
        };
        keys.into_iter().flatten()
    }
}

#[derive(Debug)]
enum EntryKind {
    Hold(Hold),
    /// A hold of this pool has ended with a DISCONNECT, and the client waits for its broker's
    /// answer.
    Cancelled(Arc<str>),
    /// The broker has ended a hold at this time, perhaps because the client is back.
    Lost(Instant),
    Session {
        endpoint: EndpointId,
        due_at: Instant,
    },
    /// The job with this tag has closed the client.
    Moved {
        job: u32,
        outcome: Option<ComebackStage>,
    },
    Predecessor,
    Waiting(Waiter),
}

#[derive(Debug)]
struct Hold {
    pool: Arc<str>,
    client: ClosedClient,
    ending: Option<HoldEnding>,
    /// How far the client has come whose CONNECT cancelled the will.
    verdict: Option<ComebackStage>,
    /// When the latest connection began that ends the hold if a broker accepts it.
    attempt_at: Option<Instant>,
}

/// The closed clients that one process waits for, over all pools: held wills, kept sessions on a
/// broker that is being emptied, and the clients that a braked job has moved.
#[derive(Debug, Default)]
pub struct WillTable {
    /// Counts insertions and removals.
    version: u64,
    entries: BTreeMap<EntryNumber, Entry>,
    by_key: BTreeSet<(WillKey, EntryNumber)>,
    /// When entries are forgotten. Holds are not: their connections end them.
    expiries: BTreeSet<(Instant, EntryNumber)>,
    keys: KeyFilterBuilder,
    sessions: SessionCounts,
    moves: Vec<MoveOutcome>,
    counts: BTreeMap<Arc<str>, WillCounts>,
    /// The latest [`Hold::attempt_at`].
    attempt_at: Option<Instant>,
    /// Learns from the returns.
    pub share: HoldShare,
    /// `None`: no other process follows this table.
    changes: Option<Vec<KeyChange>>,
}

impl WillTable {
    /// Adds a hold, which stays until [`Self::finish`]. `lasted`: from the beginning of the
    /// connection to that of its close.
    pub fn add_hold(
        &mut self,
        pool: &str,
        client: ClosedClient,
        lasted: Option<Range<Instant>>,
    ) -> EntryNumber {
        let pool = self
            .counts
            .get_key_value(pool)
            .map_or_else(|| pool.into(), |(pool, _)| Arc::clone(pool));
        self.counts_of(&pool).held += 1;
        let kind =
            EntryKind::Hold(Hold { pool, client, ending: None, verdict: None, attempt_at: None });
        let (connected_at, closed_at) = lasted.map(|lasted| (lasted.start, lasted.end)).unzip();
        self.insert(Entry { keys: client.lookup_keys(), connected_at, closed_at, kind })
    }

    /// Whether a close of this pool that cannot wait gets a hold. If not, its will counts as
    /// published.
    pub fn admits(&mut self, pool: &str, now: Instant) -> bool {
        let is_admitted = self.share.admits(now);
        if !is_admitted {
            self.counts_of(&pool.into()).published += 1;
        }
        is_admitted
    }

    /// Adds a kept session whose client should be back by `due_at`.
    pub fn add_session(
        &mut self,
        ClientKeys { id, tenant, .. }: ClientKeys,
        endpoint: EndpointId,
        connected_at: Instant,
        due_at: Instant,
    ) {
        let keys = ClientKeys { id, tenant, ..ClientKeys::default() };
        let kind = EntryKind::Session { endpoint, due_at };
        let number =
            self.insert(Entry { keys, connected_at: Some(connected_at), closed_at: None, kind });
        self.sessions.add((due_at, number.0), endpoint);
        self.expiries.insert((due_at + OVERDUE_FOR, number));
    }

    /// Adds a client that the job with this tag is about to close.
    pub fn add_move(
        &mut self,
        job: u32,
        id: WillKey,
        connected_at: Instant,
        now: Instant,
    ) -> EntryNumber {
        let keys = ClientKeys { id: Some(id), ..ClientKeys::default() };
        let kind = EntryKind::Moved { job, outcome: None };
        let number =
            self.insert(Entry { keys, connected_at: Some(connected_at), closed_at: None, kind });
        self.expiries.insert((now + MOVE_TIME, number));
        number
    }

    /// Lists a connection that waits for a broker, until [`Self::finish`].
    pub fn add_waiter(&mut self, client: WillKey, arrived: Instant, waiter: Waiter) -> EntryNumber {
        let keys = ClientKeys { id: Some(client), ..ClientKeys::default() };
        let kind = EntryKind::Waiting(waiter);
        self.insert(Entry { keys, connected_at: Some(arrived), closed_at: None, kind })
    }

    /// The state of a connection from [`Self::add_waiter`].
    pub fn waiter(&mut self, number: EntryNumber) -> Option<&mut Waiter> {
        match &mut self.entries.get_mut(&number)?.kind {
            EntryKind::Waiting(waiter) => Some(waiter),
            _ => None,
        }
    }

    /// What has become of moved clients since the last call.
    pub fn take_moves(&mut self) -> Vec<MoveOutcome> {
        std::mem::take(&mut self.moves)
    }

    fn insert(&mut self, entry: Entry) -> EntryNumber {
        let (number, keys) = (EntryNumber(self.version), entry.keys);
        self.version += 1;
        self.by_key.extend(entry.lookup_keys().map(|key| (key, number)));
        FilterKey::of(keys.id, keys.topic).for_each(|key| self.keys.add(key));
        if let Some(changes) = &mut self.changes {
            changes.push(KeyChange::Added(number, keys));
        }
        self.entries.insert(number, entry);
        number
    }

    fn remove(&mut self, number: EntryNumber) -> Option<EntryKind> {
        let entry = self.entries.remove(&number)?;
        self.version += 1;
        for key in entry.lookup_keys() {
            self.by_key.remove(&(key, number));
        }
        let Entry { keys, kind, .. } = entry;
        FilterKey::of(keys.id, keys.topic).for_each(|key| self.keys.remove(key));
        if let Some(changes) = &mut self.changes {
            changes.push(KeyChange::Removed(number));
        }
        if let EntryKind::Session { endpoint, due_at } = kind {
            self.sessions.remove((due_at, number.0), endpoint);
        }
        if self.entries.is_empty() {
            self.expiries.clear();
        }
        Some(kind)
    }

    fn counts_of(&mut self, pool: &Arc<str>) -> &mut WillCounts {
        self.counts.entry(Arc::clone(pool)).or_default()
    }

    fn with_key(&self, key: Option<WillKey>) -> impl Iterator<Item = EntryNumber> {
        let all = |key| self.by_key.range((key, EntryNumber(0))..=(key, EntryNumber(u64::MAX)));
        key.into_iter().flat_map(all).map(|(_, number)| *number)
    }

    /// Applies a comeback whose connection began `at`. `is_fresh`: its client cannot have been
    /// accepted since it was sent.
    pub fn on_comeback(
        &mut self,
        comeback: &Comeback,
        at: Instant,
        is_fresh: bool,
    ) -> ComebackEffects {
        let mut found = self.found_by_id(&comeback.keys, at);
        if found.is_empty() {
            found.extend(self.found_by_topic(comeback, at));
        }
        let mut effects = ComebackEffects::default();
        for number in found {
            self.apply(number, comeback, at, is_fresh, &mut effects);
        }
        effects
    }

    fn found_by_id(&self, keys: &ClientKeys, at: Instant) -> BTreeSet<EntryNumber> {
        let lookups = [keys.id, keys.login, keys.session()];
        let mut found: BTreeSet<_> =
            lookups.into_iter().flat_map(|key| self.with_key(key)).collect();
        found.retain(|number| self.entries[number].connected_at.is_none_or(|began| began < at));
        // A client that has an entry of its own leaves those of other tenants alone.
        let tenant = |number: &EntryNumber| self.entries[number].keys.tenant;
        if keys.tenant.is_some() && found.iter().any(|number| tenant(number) == keys.tenant) {
            found.retain(|number| !self.entries[number].keys.is_other_tenant(keys));
        }
        found
    }

    /// The oldest hold of the client's tenant, or else of any. A client replaces one other: if many
    /// share a topic, the wills of those that stay away are still published.
    fn found_by_topic(&self, comeback: &Comeback, at: Instant) -> Option<EntryNumber> {
        let mut of_other_tenant = None;
        for number in self.with_key(comeback.searched_topic()) {
            let Entry { keys, closed_at, kind, .. } = &self.entries[&number];
            let is_open =
                matches!(kind, EntryKind::Hold(Hold { ending: None, .. }) | EntryKind::Predecessor);
            if !is_open || closed_at.is_some_and(|closed_at| at < closed_at) {
                continue;
            }
            if !keys.is_other_tenant(&comeback.keys) {
                return Some(number);
            }
            of_other_tenant.get_or_insert(number);
        }
        of_other_tenant
    }

    fn apply(
        &mut self,
        number: EntryNumber,
        comeback: &Comeback,
        at: Instant,
        is_fresh: bool,
        effects: &mut ComebackEffects,
    ) {
        let Some(Entry { keys, kind, closed_at, connected_at }) = self.entries.get_mut(&number)
        else {
            return;
        };
        let (stage, has_login) = (comeback.stage, is_same(keys.login, comeback.keys.login));
        let is_verdict = has_login && stage != ComebackStage::Connecting;
        effects.recognition.is_known |= keys.is_same_client(&comeback.keys);
        match kind {
            EntryKind::Predecessor => effects.concerns_predecessor = true,
            EntryKind::Waiting(waiter) => {
                let lead = connected_at.map_or(Duration::ZERO, |arrived| at - arrived);
                if waiter.meet(LaterConnection::of(comeback), lead) {
                    let lead_ms = u32::try_from(lead.as_millis()).ok();
                    effects.recognition.lead_ms = effects.recognition.lead_ms.max(lead_ms);
                }
                effects
                    .superseded
                    .extend((waiter.turn() == OrderTurn::Superseded).then_some(number));
            }
            EntryKind::Moved { .. } => self.apply_to_move(number, comeback),
            _ if matches!(stage, ComebackStage::Unserved | ComebackStage::Denied) => {}
            EntryKind::Session { .. } if stage == ComebackStage::Accepted => {
                drop(self.remove(number));
            }
            EntryKind::Lost(lost_at) => {
                self.share.record_return(*closed_at, at < *lost_at + TRANSIT_TIME);
                self.remove(number);
            }
            EntryKind::Cancelled(_) if is_verdict => self.settle(number, stage),
            EntryKind::Session { .. } | EntryKind::Cancelled(_) => {}
            EntryKind::Hold(hold) => {
                if is_verdict && hold.verdict.is_some() {
                    hold.verdict = Some(stage);
                }
                let ending = hold.client.ending(comeback);
                effects.recognition.is_known |= ending == Some(HoldEnding::Disconnect);
                match (hold.ending, ending) {
                    (None, Some(HoldEnding::Will)) if !is_fresh => effects.doubtful.push(number),
                    (None, Some(ending)) => {
                        hold.ending = Some(ending);
                        // Only a comeback with an id is followed by a verdict.
                        let awaits_verdict =
                            stage == ComebackStage::Connecting && comeback.keys.id.is_some();
                        hold.verdict = awaits_verdict.then_some(stage);
                    }
                    (None, None) => {
                        hold.attempt_at = Some(at);
                        self.attempt_at = self.attempt_at.max(hold.attempt_at);
                    }
                    (Some(_), _) => {}
                }
                effects.recognition.is_cancelled |=
                    has_login && hold.ending == Some(HoldEnding::Disconnect);
                effects.ending.extend(hold.ending.map(|ending| (number, ending)));
            }
        }
    }

    fn apply_to_move(&mut self, client: EntryNumber, comeback: &Comeback) {
        let Some(Entry { kind: EntryKind::Moved { job, outcome }, .. }) =
            self.entries.get_mut(&client)
        else {
            return;
        };
        let Comeback { keys: ClientKeys { broker, .. }, stage } = *comeback;
        let is_news = match stage {
            ComebackStage::Accepted | ComebackStage::Denied => *outcome != Some(stage),
            ComebackStage::Unserved => outcome.is_none(),
            ComebackStage::Connecting | ComebackStage::NotAccepted => false,
        };
        if is_news {
            let before = outcome.replace(stage);
            self.moves.push(MoveOutcome { job: *job, client, stage, before, broker });
        }
        if stage == ComebackStage::Accepted {
            self.remove(client);
        }
    }

    fn settle(&mut self, number: EntryNumber, verdict: ComebackStage) {
        if let Some(EntryKind::Cancelled(pool)) = self.remove(number) {
            let counts = self.counts_of(&pool);
            match verdict {
                ComebackStage::NotAccepted | ComebackStage::Unserved | ComebackStage::Denied => {
                    counts.refused += 1;
                }
                ComebackStage::Accepted | ComebackStage::Connecting => counts.released += 1,
            }
        }
    }

    /// Decides how a hold ends. Returns its pool, or `None` if that was decided before.
    pub fn end(&mut self, number: EntryNumber, ending: HoldEnding) -> Option<Arc<str>> {
        match &mut self.entries.get_mut(&number)?.kind {
            EntryKind::Hold(hold) if hold.ending.is_none() => {
                hold.ending = Some(ending);
                Some(Arc::clone(&hold.pool))
            }
            _ => None,
        }
    }

    /// Removes a hold whose connection has ended, a waiter, or an entry of the old process.
    /// Without an outcome, nothing is counted.
    pub fn finish(&mut self, number: EntryNumber, outcome: Option<HoldOutcome>, now: Instant) {
        let Some(Entry { kind, closed_at, .. }) = self.entries.get_mut(&number) else {
            return;
        };
        let EntryKind::Hold(Hold { pool, verdict, ending, .. }) = kind else {
            return drop(self.remove(number));
        };
        let (pool, verdict, ending) = (Arc::clone(pool), *verdict, *ending);
        let is_lost = outcome == Some(HoldOutcome::Lost);
        *kind =
            if is_lost { EntryKind::Lost(now) } else { EntryKind::Cancelled(Arc::clone(&pool)) };
        if outcome.is_some() && ending == Some(HoldEnding::Disconnect) {
            self.share.record_return(*closed_at, is_lost);
        }
        let counts = self.counts_of(&pool);
        counts.held -= 1;
        counts.published += u64::from(outcome == Some(HoldOutcome::Published));
        counts.lost += u64::from(is_lost);
        match (outcome, verdict.unwrap_or(ComebackStage::Accepted)) {
            (Some(HoldOutcome::Released), ComebackStage::Connecting) => {
                self.expiries.insert((now + VERDICT_TIMEOUT, number));
            }
            (Some(HoldOutcome::Released), verdict) => self.settle(number, verdict),
            (Some(HoldOutcome::Lost), _) if ending.is_none() => {
                self.expiries.insert((now + LATE_REPORT_TIME, number));
            }
            _ => drop(self.remove(number)),
        }
    }

    /// Forgets what has been waited for long enough.
    pub fn expire(&mut self, now: Instant) {
        self.sessions.advance(now);
        self.share.at(now);
        while let Some((_, number)) = self.expiries.first().copied().filter(|(at, _)| *at <= now) {
            self.expiries.pop_first();
            self.settle(number, ComebackStage::Accepted);
        }
    }

    /// Changes whenever an entry is added or removed.
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// Whether there is no entry.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The holds whose ending is not decided, oldest first.
    pub fn open_holds(&self) -> impl Iterator<Item = EntryNumber> {
        let is_open = |kind: &EntryKind| matches!(kind, EntryKind::Hold(Hold { ending: None, .. }));
        self.entries
            .iter()
            .filter(move |(_, entry)| is_open(&entry.kind))
            .map(|(number, _)| *number)
    }

    /// The client id and the topic by which a connection on another member would have ended an
    /// entry, each with the time after which that has to have begun.
    pub fn keys_of(&self, number: EntryNumber) -> [Option<(WillKey, Instant)>; 2] {
        self.entries.get(&number).map_or([None; 2], |entry| {
            [entry.keys.id.zip(entry.connected_at), entry.keys.topic.zip(entry.closed_at)]
        })
    }

    /// Until when the will of an open hold should wait for a client that is connecting.
    pub fn verdict_due_at(&self, number: EntryNumber) -> Option<Instant> {
        match self.entries.get(&number)?.kind {
            EntryKind::Hold(Hold { ending: None, attempt_at, .. }) => {
                Some(attempt_at? + ATTEMPT_TIME)
            }
            _ => None,
        }
    }

    /// Whether the will of any hold may have to wait for a client that is connecting now.
    pub fn awaits_verdict(&self, now: Instant) -> bool {
        self.attempt_at.is_some_and(|at| now < at + ATTEMPT_TIME)
    }

    /// The latest entry with this key.
    pub fn find(&self, key: WillKey) -> Option<EntryNumber> {
        self.with_key(Some(key)).last()
    }

    /// The counts of the pools that have had a hold.
    pub const fn counts(&self) -> &BTreeMap<Arc<str>, WillCounts> {
        &self.counts
    }

    /// The clients with kept sessions on this broker that are not back.
    pub fn sessions_away(&self, broker: EndpointId, now: Instant) -> SessionsAway {
        self.sessions.away(broker, now)
    }

    /// The filter for other members.
    pub fn key_filter(&mut self) -> KeyFilter {
        self.keys.filter()
    }
}

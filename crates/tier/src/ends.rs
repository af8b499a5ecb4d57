//! Which ended connections a worker remembers, for `tidegate why`.
//!
//! The latest ones all stay, because the diagnosis of problems counts them. Among those before, a
//! device in a reconnect loop must not displace the past of the others. So when room is short, the
//! clients with most ends lose their oldest, then the addresses with most, and only then everybody.
//! Neither has a fixed limit, because a whole fleet may be behind one address.
//!
//! The memory is thinned in batches, so that a single end costs no lookup.

use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasherDefault, Hasher};
use std::time::Instant;

/// So many ends with one [`EndKeys::repetition`] are not yet frequent.
const REPETITIONS_USUAL: usize = 4;

/// The ends of an address are frequent if they take more than one in this many places.
const ADDRESS_PART: usize = 8;

/// Ends of one client for one reason take at most one in this many places of an answer. A hundred
/// failed attempts would otherwise hide how the last good connection has ended.
const REPETITIONS_PART: usize = 5;

/// Whose end it is. Both are keyed hashes, which clients cannot make collide.
#[derive(Clone, Copy, Debug)]
pub struct EndKeys {
    /// The client together with the close reason. A device's many failed attempts then leave in
    /// place the end of its last good connection.
    pub repetition: u64,
    /// The client's address.
    pub address: u64,
}

/// How far back a memory is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndReach {
    /// For most clients.
    pub since: Instant,
    /// For the clients and addresses with most ends. It is never before `since`.
    pub frequent_since: Instant,
}

impl EndReach {
    /// The reach of two memories together.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            since: self.since.max(other.since),
            frequent_since: self.frequent_since.max(other.frequent_since),
        }
    }
}

/// The ended connections of one worker.
#[derive(Debug)]
pub struct EndMemory<T> {
    /// The oldest first.
    entries: Vec<Entry<T>>,
    /// How many of the latest ends stay, and how many earlier ones.
    places: usize,
    next_number: u64,
    reach: EndReach,
    began: Instant,
}

#[derive(Debug)]
struct Entry<T> {
    number: u64,
    keys: EndKeys,
    at: Instant,
    is_kept: bool,
    end: T,
}

impl<T> EndMemory<T> {
    /// Creates a memory for the latest `places` ends and as many earlier ones. Between two batches
    /// it holds up to half of `places` more.
    pub fn new(places: usize, now: Instant) -> Self {
        let reach = EndReach { since: now, frequent_since: now };
        Self { entries: Vec::new(), places: places.max(1), next_number: 0, reach, began: now }
    }

    /// Adds an end. Returns those that are forgotten, for the caller to drop outside its lock.
    pub fn push(&mut self, keys: EndKeys, at: Instant, end: T) -> Vec<T> {
        self.entries.push(Entry { number: self.next_number, keys, at, is_kept: true, end });
        self.next_number += 1;
        if self.entries.len() <= 2 * self.places + self.places / 2 {
            return Vec::new();
        }
        self.thin()
    }

    /// The ends with a number below `number`, each with its own number, the latest first.
    pub fn before(&self, number: u64) -> impl Iterator<Item = (u64, &T)> {
        let count = self.entries.partition_point(|entry| entry.number < number);
        self.entries[..count].iter().rev().map(|entry| (entry.number, &entry.end))
    }

    /// How far back the memory is complete.
    pub const fn reach(&self) -> EndReach {
        self.reach
    }

    /// The ends of the former process are remembered, too, and have this reach. What this memory
    /// has forgotten since its start stays forgotten.
    pub fn inherit(&mut self, former: EndReach) {
        let extend = |own: Instant, former| if own > self.began { own } else { former };
        self.reach = EndReach {
            since: extend(self.reach.since, former.since),
            frequent_since: extend(self.reach.frequent_since, former.frequent_since),
        };
    }

    #[cold]
    fn thin(&mut self) -> Vec<T> {
        let count = self.entries.len() - self.places;
        let earlier = &mut self.entries[..count];
        let places = self.places;
        let many = places.div_ceil(ADDRESS_PART);
        let mut by_address = KeyCounts::default();
        for entry in &*earlier {
            *by_address.entry(entry.keys.address).or_default() += 1;
        }
        let is_busy = |keys: EndKeys| by_address[&keys.address] > many;
        // Clients in a loop go first, or they would displace their neighbours at their address. A
        // loop with ever new ids shows only by its address, and must cost other addresses nothing.
        let frequent = [
            keep_latest(earlier, places, REPETITIONS_USUAL, |keys| keys.repetition, is_busy),
            keep_latest(earlier, places, many, |keys| keys.address, is_busy),
            keep_latest(earlier, places, REPETITIONS_USUAL, |keys| keys.repetition, |_| true),
        ];
        for entry in earlier.iter_mut().rev().filter(|entry| entry.is_kept).skip(places) {
            entry.is_kept = false;
            self.reach.since = self.reach.since.max(entry.at);
        }
        let latest = self.reach.frequent_since.max(self.reach.since);
        self.reach.frequent_since = frequent.into_iter().flatten().fold(latest, Instant::max);
        self.entries.extract_if(..count, |entry| !entry.is_kept).map(|entry| entry.end).collect()
    }
}

/// Keeps the latest ends of each key: as many as let all fit into `places`, but at least `usual`.
/// Returns the time of the latest end that it forgets.
fn keep_latest<T>(
    entries: &mut [Entry<T>],
    places: usize,
    usual: usize,
    key: impl Fn(EndKeys) -> u64,
    may_forget: impl Fn(EndKeys) -> bool,
) -> Option<Instant> {
    let mut counts = KeyCounts::with_capacity_and_hasher(entries.len(), BuildHasherDefault::new());
    // An end's rank is the number of later ones with its key.
    let mut ranks = Vec::with_capacity(entries.len());
    let mut ends_by_rank = vec![0; entries.len()];
    for entry in entries.iter().rev().filter(|entry| entry.is_kept) {
        let count = counts.entry(key(entry.keys)).or_default();
        ranks.push(*count);
        ends_by_rank[*count] += 1;
        *count += 1;
    }
    let mut total = 0;
    let first_without_room = ends_by_rank.into_iter().position(|ends: usize| {
        total += ends;
        total > places
    })?;
    let kept_max = first_without_room.max(usual);
    let mut latest = None;
    for (entry, rank) in entries.iter_mut().rev().filter(|entry| entry.is_kept).zip(ranks) {
        if rank >= kept_max && may_forget(entry.keys) {
            entry.is_kept = false;
            latest = latest.or(Some(entry.at));
        }
    }
    latest
}

/// Fills the places of an answer with ends, which are offered with the latest first. `K` is equal
/// for the ends of one client for one reason.
#[derive(Debug)]
pub struct AnswerPlaces<K> {
    left: usize,
    repetitions_max: usize,
    repetitions: BTreeMap<K, usize>,
    is_cut: bool,
}

impl<K: Ord> AnswerPlaces<K> {
    /// Creates an answer with room for `count` ends.
    pub const fn new(count: usize) -> Self {
        let repetitions_max = count.div_ceil(REPETITIONS_PART);
        Self { left: count, repetitions_max, repetitions: BTreeMap::new(), is_cut: false }
    }

    /// Returns whether the end gets a place.
    pub fn take(&mut self, repetition: K) -> bool {
        let count = self.repetitions.entry(repetition).or_default();
        let has_room = self.left > 0 && *count < self.repetitions_max;
        if has_room {
            *count += 1;
            self.left -= 1;
        }
        self.is_cut |= !has_room;
        has_room
    }

    /// Whether an end has got no place.
    pub const fn is_cut(&self) -> bool {
        self.is_cut
    }

    /// Whether further ends would change nothing.
    pub const fn is_done(&self) -> bool {
        self.left == 0 && self.is_cut
    }
}

type KeyCounts = HashMap<u64, usize, BuildHasherDefault<KeyHasher>>;

/// Passes on a key that is a hash already.
#[derive(Default)]
struct KeyHasher(u64);

impl Hasher for KeyHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxhash_rust::xxh3::xxh3_64_with_seed(bytes, self.0);
    }

    fn write_u64(&mut self, key: u64) {
        self.0 = key;
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]
mod tests {
    use super::*;
    use std::ops::Range;
    use std::time::Duration;

    const PLACES: u64 = 64;
    const NOISE: u64 = 1_000_000;

    /// A memory of clients' numbers, in which one connection ends each second.
    struct Fixture {
        memory: EndMemory<u64>,
        start: Instant,
        now: Instant,
    }

    impl Fixture {
        fn new() -> Self {
            let start = Instant::now();
            Self { memory: EndMemory::new(PLACES.try_into().unwrap(), start), start, now: start }
        }

        fn end(&mut self, client: u64, address: u64) {
            self.now += Duration::from_secs(1);
            self.memory.push(EndKeys { repetition: client, address }, self.now, client);
            assert!(self.memory.entries.len() as u64 <= PLACES * 5 / 2);
        }

        fn known(&self, clients: Range<u64>) -> Vec<u64> {
            let all = self.memory.before(u64::MAX).map(|(_, client)| *client);
            all.filter(|client| clients.contains(client)).collect()
        }
    }

    #[test]
    fn a_client_in_a_loop_displaces_nobody_even_at_its_own_address() {
        let mut fixture = Fixture::new();
        // One of them has reconnected now and then.
        let clients = || [0; 9].into_iter().chain(0..40);
        clients().for_each(|client| fixture.end(client, 1));
        (0..10_000).for_each(|_| fixture.end(NOISE, 1));
        assert_eq!(fixture.known(0..NOISE), clients().rev().collect::<Vec<_>>());
        assert_eq!(fixture.memory.reach().since, fixture.start);
    }

    #[test]
    fn many_clients_in_a_loop_displace_no_neighbour_at_their_address() {
        let mut fixture = Fixture::new();
        (0..20).for_each(|client| fixture.end(client, 1));
        (0..10_000).for_each(|number| fixture.end(NOISE + number % 8, 1));
        assert_eq!(fixture.known(0..NOISE).len(), 20);
    }

    #[test]
    fn an_address_with_ever_new_client_ids_displaces_only_its_own() {
        let mut fixture = Fixture::new();
        (0..56).for_each(|client| fixture.end(client, client));
        (0..10_000).for_each(|number| fixture.end(NOISE + number, NOISE));
        assert_eq!(fixture.known(0..NOISE).len(), 56);
        let reach = fixture.memory.reach();
        assert_eq!(reach.since, fixture.start);
        let noise = fixture.known(NOISE..u64::MAX).len() as u64;
        assert_eq!(fixture.now - reach.frequent_since, Duration::from_secs(noise));
    }

    #[test]
    fn ever_new_client_ids_cost_another_client_none_of_its_repeated_ends() {
        let mut fixture = Fixture::new();
        (0..7).for_each(|_| fixture.end(1, 1));
        (0..10_000).for_each(|number| fixture.end(NOISE + number, NOISE));
        assert_eq!(fixture.known(0..NOISE), [1; 7]);
    }

    #[test]
    fn the_oldest_of_many_clients_are_forgotten_and_the_reach_ends_there() {
        let mut fixture = Fixture::new();
        (0..1000).for_each(|client| fixture.end(client, client));
        let known = fixture.known(0..NOISE);
        let count = known.len() as u64;
        assert!(count >= 2 * PLACES, "{count}");
        assert_eq!(known, (1000 - count..1000).rev().collect::<Vec<_>>());
        let since = fixture.now.checked_sub(Duration::from_secs(count)).unwrap();
        assert_eq!(fixture.memory.reach(), EndReach { since, frequent_since: since });
    }

    #[test]
    fn repetitions_leave_places_in_an_answer_for_earlier_ends_of_another_kind() {
        let mut places = AnswerPlaces::new(10);
        let offered = [1; 50].into_iter().chain(2..20);
        let taken: Vec<_> = offered.filter(|repetition| places.take(*repetition)).collect();
        assert_eq!(taken, [1, 1, 2, 3, 4, 5, 6, 7, 8, 9]);
        assert!(places.is_cut());
    }

    #[test]
    fn a_client_that_is_alone_keeps_all_places() {
        let mut fixture = Fixture::new();
        let count = PLACES * 5 / 2 + 1;
        (0..count).for_each(|_| fixture.end(NOISE, 1));
        let numbers: Vec<_> = fixture.memory.before(u64::MAX).map(|(number, _)| number).collect();
        let first = count - PLACES - PLACES;
        assert_eq!(numbers, (first..count).rev().collect::<Vec<_>>());
        assert_eq!(fixture.memory.before(first + 1).count(), 1);
    }
}

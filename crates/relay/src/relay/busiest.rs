//! The client ids, user names, refused certificates and addresses that connect most often, in a
//! table of fixed size.
//!
//! It finds clients in a reconnect loop, which are rarely connected when an operator lists clients.
//! A name keeps its entry while it connects more often than the others in its row: each other name
//! decrements its count, with a probability that falls as the count grows (`HeavyKeeper`, USENIX
//! ATC 2018). So counts are never too high, and ten thousand clients that connect once displace no
//! frequent one.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::time::{Duration, Instant};
use strum::{IntoStaticStr, VariantArray};
use tidegate_api::client_query::{ID_BYTES, NAME_BYTES, beginning};
use tidegate_runtime::close_reason::CloseReason;
use tidegate_wire::network::Network;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Connections that ended within this time are counted.
pub const WINDOW: Duration = Duration::from_secs(600);

const ROW_ENTRIES: usize = 8;

/// Rows for each kind of name, over all workers. Each worker sees only its part of the connections.
/// A row of all three kinds takes 2.7 kB, without the names.
const ROWS_TOTAL: usize = 512;

/// The fewest rows of a worker. A client in a loop reaches all workers, and needs an entry in each.
const ROWS_MIN: usize = 16;

/// The most rows of a worker.
const ROWS_MAX: usize = 128;

/// The table is read in this many pieces, because its worker needs it whenever a connection ends.
pub(super) const PIECES: usize = 32;

/// What identifies a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum BusiestKind {
    /// The client's client id.
    ClientId,
    /// The client's user name.
    User,
    /// The client's address; an IPv6 address stands for its /64.
    Address,
    /// The common name of a certificate that was refused.
    UnverifiedCn,
}

impl BusiestKind {
    /// The label in the API.
    pub fn label(self) -> &'static str {
        self.into()
    }

    /// The index of the kind's rows. A client whose certificate is refused sends no user name, so
    /// these two share theirs.
    const fn table(self) -> usize {
        match self {
            Self::ClientId => 0,
            Self::User | Self::UnverifiedCn => 1,
            Self::Address => 2,
        }
    }
}

/// The connections of one name within [`WINDOW`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectStats {
    /// The kind of name.
    pub kind: BusiestKind,
    /// The client id, user name, common name or address.
    pub name: String,
    /// Connections, at least.
    pub connects: u32,
    /// The connections among `connects` that got no broker.
    pub refused: u32,
    /// Application bytes, both directions together.
    pub bytes: u64,
    /// How the last one ended.
    pub last_reason: CloseReason,
    /// The time since the last connection ended.
    pub last_ago: Duration,
    /// The reason of the last refusal.
    pub last_refusal: Option<CloseReason>,
}

/// An address that has been refused, and has connected recently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusedAddress {
    /// The address; an IPv6 address stands for its /64.
    pub name: String,
    /// The reason of the address' last refusal.
    pub reason: CloseReason,
    /// The address' refusals within [`WINDOW`], at least.
    pub refused: u32,
}

/// A connection that has ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct EndedConnection<'v> {
    pub(super) client_id: Option<&'v str>,
    pub(super) user: Option<&'v str>,
    pub(super) unverified_cn: Option<&'v str>,
    pub(super) address: IpAddr,
    pub(super) reason: CloseReason,
    pub(super) bytes: u64,
}

/// Counts of half a window.
#[derive(Clone, Copy, Debug, Default)]
struct HalfCounts {
    connects: u32,
    refused: u32,
    bytes: u64,
}

#[derive(Clone, Debug)]
struct Entry {
    hash: u64,
    kind: BusiestKind,
    name: String,
    /// The current half of a window, and the two before: ten to fifteen minutes.
    halves: [HalfCounts; 3],
    half: u64,
    last_reason: CloseReason,
    last_refusal: Option<CloseReason>,
    last: Instant,
}

/// The table of one worker.
#[derive(Debug)]
pub(super) struct BusiestClients {
    seed: u64,
    began: Instant,
    kinds: [Vec<[Entry; ROW_ENTRIES]>; 3],
    /// When the worker has last refused a client.
    refused_at: Option<Instant>,
}

impl HalfCounts {
    fn add(&mut self, other: Self) {
        self.connects = self.connects.saturating_add(other.connects);
        self.refused = self.refused.saturating_add(other.refused);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

impl Entry {
    const fn new(half: u64, now: Instant) -> Self {
        let none = HalfCounts { connects: 0, refused: 0, bytes: 0 };
        let last_reason = CloseReason::ClientClosed;
        Self {
            hash: 0,
            kind: BusiestKind::ClientId,
            name: String::new(),
            halves: [none; 3],
            half,
            last_reason,
            last_refusal: None,
            last: now,
        }
    }

    /// Forgets what is older than the window.
    fn rotate(&mut self, half: u64) {
        for _ in 0..half.saturating_sub(self.half).min(self.halves.len() as u64) {
            self.halves.rotate_right(1);
            self.halves[0] = HalfCounts::default();
        }
        self.half = half;
    }

    fn connects(&self) -> u32 {
        self.halves.iter().fold(0, |sum, half| sum.saturating_add(half.connects))
    }

    /// May decrement the count in favour of another name. `true`: the count is now zero.
    fn decay(&mut self) -> bool {
        const BASE: f64 = 1.08;
        let connects = self.connects();
        if connects > 0 && fastrand::f64() < BASE.powi(-i32::try_from(connects).unwrap_or(i32::MAX))
        {
            let oldest = self.halves.iter_mut().rev().find(|half| half.connects > 0);
            if let Some(oldest) = oldest {
                oldest.connects -= 1;
            }
        }
        self.connects() == 0
    }
}

/// The entry for a name: its own, a free one, or that of the rarest other name if its count decays
/// to zero.
fn entry_for(row: &mut [Entry; ROW_ENTRIES], hash: u64, half: u64) -> Option<&mut Entry> {
    if let Some(own) = row.iter().position(|entry| entry.hash == hash) {
        return Some(&mut row[own]);
    }
    for entry in row.iter_mut() {
        entry.rotate(half);
    }
    // On a tie, take the least recent one, so that a client in a loop has time to reconnect.
    let rarest = row.iter_mut().min_by_key(|entry| (entry.connects(), entry.last))?;
    (rarest.connects() == 0 || rarest.decay()).then_some(rarest)
}

impl BusiestClients {
    /// Clients must not know the seed.
    pub(super) fn new(seed: u64, workers: usize, now: Instant) -> Self {
        let count = (ROWS_TOTAL / workers).clamp(ROWS_MIN, ROWS_MAX);
        let empty = || std::array::from_fn(|_| Entry::new(0, now));
        let rows = || std::iter::repeat_with(empty).take(count).collect();
        Self { seed, began: now, kinds: [rows(), rows(), rows()], refused_at: None }
    }

    pub(super) fn record(&mut self, ended: EndedConnection<'_>, now: Instant) {
        if let Some(client_id) = ended.client_id.filter(|id| !id.is_empty()) {
            let hash = xxh3_64_with_seed(client_id.as_bytes(), self.seed);
            self.count(BusiestKind::ClientId, hash, ended, now, |name| {
                name.push_str(beginning(client_id, ID_BYTES));
            });
        }
        if let Some(user) = ended.user {
            let hash = xxh3_64_with_seed(user.as_bytes(), self.seed);
            self.count(BusiestKind::User, hash, ended, now, |name| {
                name.push_str(beginning(user, NAME_BYTES));
            });
        }
        if let Some(common_name) = ended.unverified_cn {
            // Another seed keeps it apart from an equal user name.
            let hash = xxh3_64_with_seed(common_name.as_bytes(), !self.seed);
            self.count(BusiestKind::UnverifiedCn, hash, ended, now, |name| {
                name.push_str(common_name);
            });
        }
        let address = ended.address.to_canonical();
        let hash = match address {
            IpAddr::V4(address) => xxh3_64_with_seed(&address.octets(), self.seed),
            IpAddr::V6(address) => xxh3_64_with_seed(&address.octets()[..8], self.seed),
        };
        self.count(BusiestKind::Address, hash, ended, now, |name| {
            // Writing to a string does not fail.
            match address {
                IpAddr::V4(address) => write!(name, "{address}").ok(),
                IpAddr::V6(_) => write!(name, "{}", Network::containing(address, 32, 64)).ok(),
            };
        });
    }

    fn count(
        &mut self,
        kind: BusiestKind,
        hash: u64,
        ended: EndedConnection<'_>,
        now: Instant,
        write_name: impl FnOnce(&mut String),
    ) {
        let half = self.half(now);
        let rows = &mut self.kinds[kind.table()];
        let index = usize::try_from(hash % rows.len() as u64).unwrap_or(0);
        let row = &mut rows[index];
        let Some(entry) = entry_for(row, hash, half) else {
            return;
        };
        if entry.hash != hash || entry.name.is_empty() {
            // Reuse the allocation.
            let mut name = std::mem::take(&mut entry.name);
            name.clear();
            write_name(&mut name);
            *entry = Entry { hash, kind, name, ..Entry::new(half, now) };
        }
        entry.rotate(half);
        let is_refused = ended.reason.is_refusal();
        let refused = is_refused.into();
        entry.halves[0].add(HalfCounts { connects: 1, refused, bytes: ended.bytes });
        (entry.last_reason, entry.last) = (ended.reason, now);
        if is_refused {
            entry.last_refusal = Some(ended.reason);
            self.refused_at = Some(now);
        }
    }

    /// The names in one of the [`PIECES`] that connected within the window, in no particular order.
    pub(super) fn stats(&self, piece: usize, now: Instant) -> impl Iterator<Item = ConnectStats> {
        let half = self.half(now);
        let rows = self.kinds.iter().flat_map(move |rows| rows.iter().skip(piece).step_by(PIECES));
        rows.flatten().filter_map(move |entry| {
            let mut counts = HalfCounts::default();
            // A worker may have begun the next half since `now` was read.
            let over = usize::try_from(half.saturating_sub(entry.half)).unwrap_or(usize::MAX);
            let kept = entry.halves.len().saturating_sub(over);
            entry.halves[..kept].iter().for_each(|half| counts.add(*half));
            (counts.connects > 0).then(|| ConnectStats {
                kind: entry.kind,
                name: entry.name.clone(),
                connects: counts.connects,
                refused: counts.refused.min(counts.connects),
                bytes: counts.bytes,
                last_reason: entry.last_reason,
                last_ago: now.saturating_duration_since(entry.last),
                last_refusal: entry.last_refusal,
            })
        })
    }

    /// The refused addresses whose last connection has ended within `span`. This copies no other
    /// entry, and reads none if the worker has refused nobody in that time.
    pub(super) fn refused_addresses(&self, span: Duration, now: Instant) -> Vec<RefusedAddress> {
        if self.refused_at.is_none_or(|at| now >= at + span) {
            return Vec::new();
        }
        let entries = self.kinds[BusiestKind::Address.table()].iter().flatten();
        let refused = entries.filter_map(|entry| {
            let reason = entry.last_refusal.filter(|_| now < entry.last + span)?;
            let refused =
                entry.halves.iter().fold(0_u32, |sum, half| sum.saturating_add(half.refused));
            (refused > 0).then(|| RefusedAddress { name: entry.name.clone(), reason, refused })
        });
        refused.collect()
    }

    fn half(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.began).as_secs() / (WINDOW.as_secs() / 2)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]
mod tests {
    use super::*;

    fn ended(client_id: &str) -> EndedConnection<'_> {
        EndedConnection {
            client_id: Some(client_id),
            user: None,
            unverified_cn: None,
            address: [10, 0, 0, 1].into(),
            reason: CloseReason::ClientClosed,
            bytes: 10,
        }
    }

    fn stats(busiest: &BusiestClients, now: Instant) -> Vec<ConnectStats> {
        (0..PIECES).flat_map(|piece| busiest.stats(piece, now)).collect()
    }

    fn of<'v>(all: &'v [ConnectStats], name: &str) -> Option<&'v ConnectStats> {
        all.iter().find(|stats| stats.name == name)
    }

    #[test]
    fn a_client_in_a_loop_is_found_among_many_that_come_once() {
        let start = Instant::now();
        let mut busiest = BusiestClients::new(7, 1, start);
        let at = |step: u32| start + Duration::from_millis(5) * step;
        for step in 0..100_000 {
            busiest.record(ended(&format!("meter-{step}")), at(step));
            if step % 400 == 0 {
                busiest.record(ended("loop"), at(step));
            }
        }
        let all = stats(&busiest, at(100_000));
        let found = of(&all, "loop").unwrap();
        assert!((200..=250).contains(&found.connects), "{found:?}");
        let others =
            all.iter().filter(|stats| stats.kind == BusiestKind::ClientId && stats.name != "loop");
        let most = others.map(|stats| stats.connects).max();
        assert_eq!(most, Some(1), "a count is never too high");
        assert_eq!(of(&all, "10.0.0.1").unwrap().connects, 100_250);
    }

    #[test]
    fn a_refused_certificate_does_not_count_for_the_user_of_its_name() {
        let start = Instant::now();
        let mut busiest = BusiestClients::new(7, 1, start);
        busiest.record(EndedConnection { user: Some("meter"), ..ended("") }, start);
        let refused = EndedConnection { reason: CloseReason::TlsFailed, ..ended("") };
        busiest.record(EndedConnection { unverified_cn: Some("meter"), ..refused }, start);
        let all = stats(&busiest, start);
        let named = all.iter().filter(|stats| stats.name == "meter");
        let mut found: Vec<_> = named.map(|stats| (stats.kind.label(), stats.refused)).collect();
        found.sort_unstable();
        assert_eq!(found, [("unverified_cn", 1), ("user", 0)]);
    }

    #[test]
    fn an_ipv6_prefix_is_one_source() {
        let start = Instant::now();
        let mut busiest = BusiestClients::new(7, 1, start);
        for address in ["2001:db8::1", "2001:db8::2"] {
            busiest
                .record(EndedConnection { address: address.parse().unwrap(), ..ended("") }, start);
        }
        assert_eq!(of(&stats(&busiest, start), "2001:db8::/64").unwrap().connects, 2);
    }

    #[test]
    fn connections_are_forgotten_after_ten_to_fifteen_minutes() {
        let start = Instant::now();
        let mut busiest = BusiestClients::new(7, 1, start);
        let refused = EndedConnection { reason: CloseReason::Banned, ..ended("a") };
        busiest.record(refused, start);
        busiest.record(ended("a"), start + WINDOW);
        let found = stats(&busiest, start + WINDOW);
        let both = of(&found, "a").unwrap();
        assert_eq!((both.connects, both.refused, both.bytes), (2, 1, 20));
        assert_eq!(both.last_reason, CloseReason::ClientClosed);
        assert_eq!(both.last_refusal, Some(CloseReason::Banned));
        let found = stats(&busiest, start + WINDOW * 3 / 2);
        assert_eq!(of(&found, "a").unwrap().connects, 1);
        assert_eq!(stats(&busiest, start + WINDOW * 5 / 2), []);
    }

    #[test]
    fn the_tables_of_many_workers_are_small_and_still_find_a_client_in_a_loop() {
        const WORKERS: usize = 96;
        let start = Instant::now();
        let mut busiest = BusiestClients::new(7, WORKERS, start);
        let bytes: usize = busiest.kinds.iter().map(|rows| size_of_val(rows.as_slice())).sum();
        assert!(WORKERS * bytes < 5_000_000, "{bytes} bytes for each");
        // One worker's part of a storm of 100 000 clients.
        for step in 0..1000 {
            let now = start + Duration::from_millis(step);
            busiest.record(ended(&format!("meter-{step}")), now);
            if step % 50 == 0 {
                busiest.record(ended("loop"), now);
            }
        }
        let all = stats(&busiest, start + Duration::from_secs(1));
        assert!(of(&all, "loop").is_some_and(|found| found.connects >= 10));
    }

    #[test]
    fn only_addresses_with_a_recent_refusal_are_copied() {
        let start = Instant::now();
        let span = Duration::from_secs(20);
        let mut busiest = BusiestClients::new(7, 1, start);
        let stranger = EndedConnection { reason: CloseReason::NotMqtt, ..ended("") };
        busiest.record(EndedConnection { address: [10, 0, 0, 2].into(), ..stranger }, start);
        for last in 0..=255 {
            let served = EndedConnection { address: [10, 0, 1, last].into(), ..ended("meter") };
            busiest.record(served, start + span);
        }
        busiest.record(stranger, start + span);
        let expected =
            RefusedAddress { name: "10.0.0.1".into(), reason: CloseReason::NotMqtt, refused: 1 };
        assert_eq!(busiest.refused_addresses(span, start + span), [expected]);
        assert_eq!(busiest.refused_addresses(span, start + 2 * span), []);
    }
}

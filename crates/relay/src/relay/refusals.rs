//! Clients that were refused lately, by a ban, an access list, a limit or a pool's admission.
//!
//! There is one record per source, so a flood from one address takes one entry. A record is kept
//! until ten minutes after the last refusal. If all entries of a row are in use, a new source is
//! not recorded.

use std::net::IpAddr;
use std::time::{Duration, Instant};
use tidegate_runtime::close_reason::CloseReason;
use tidegate_tier::admission::source_table::SourceTable;
use tidegate_tier::admission::{Prefixes, SourceKey};
use tidegate_wire::network::Network;

pub(super) const RETENTION: Duration = Duration::from_secs(600);

/// Rows of eight sources over all workers: 3 MiB at most.
const ROWS_TOTAL: usize = 8192;

/// The fewest rows of a worker. A source that retries reaches all workers.
const ROWS_MIN: usize = 128;

/// The most rows of a worker.
const ROWS_MAX: usize = 2048;

/// A household has a whole IPv6 /64.
pub(super) const SOURCE: Prefixes = Prefixes { v4: 32, v6: 64 };

#[derive(Clone, Copy, Debug, Default)]
struct Record {
    /// The last address within the prefix.
    client: Option<IpAddr>,
    reason: Option<CloseReason>,
    /// Index in the list of names.
    listener: u16,
    count: u32,
    first_ms: u64,
}

/// The refusals of one source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RefusalSummary {
    /// The last address that was refused.
    pub client: IpAddr,
    /// The listener of the last refusal.
    pub listener: String,
    /// The reason of the last refusal.
    pub reason: CloseReason,
    /// Refusals since `first`, at least.
    pub count: u32,
    /// Time since the first refusal.
    pub first: Duration,
    /// Time since the last refusal.
    pub last: Duration,
}

impl RefusalSummary {
    /// Adds the record of another worker for the same source.
    pub fn add(&mut self, other: &Self) {
        let (count, first) = (self.count.saturating_add(other.count), self.first.max(other.first));
        if other.last < self.last {
            self.clone_from(other);
        }
        (self.count, self.first) = (count, first);
    }
}

/// The clients that one worker has refused lately, with one record per source.
#[derive(Debug)]
pub struct RefusalTable {
    key: SourceKey,
    began: Instant,
    sources: SourceTable<Record>,
    listeners: Vec<String>,
}

impl RefusalTable {
    /// Starts empty. Clients must not know the seed.
    pub fn new(seed: u64, workers: usize, now: Instant) -> Self {
        Self {
            key: SourceKey(seed),
            began: now,
            sources: SourceTable::new((ROWS_TOTAL / workers).clamp(ROWS_MIN, ROWS_MAX)),
            listeners: Vec::new(),
        }
    }

    /// Whether this reason counts as a refusal.
    pub const fn is_refusal(reason: CloseReason) -> bool {
        matches!(
            reason,
            CloseReason::Banned
                | CloseReason::AddressDenied
                | CloseReason::AddressLimit
                | CloseReason::SourceRate
                | CloseReason::SourceLimit
                | CloseReason::ConnectionLimit
                | CloseReason::MemoryLimit
                | CloseReason::Overloaded
                | CloseReason::TlsFailed
        )
    }

    /// Records a refusal.
    pub fn record(&mut self, client: IpAddr, reason: CloseReason, listener: &str, now: Instant) {
        let now_ms = self.ms(now);
        let client = client.to_canonical();
        let source = self.key.address(client, SOURCE);
        let Some(entry) = self.sources.take(source, now_ms) else {
            return;
        };
        let (first_ms, count) = match entry.value {
            Record { first_ms, count, .. } if entry.held_until_ms > now_ms => (first_ms, count),
            _ => (now_ms, 0),
        };
        entry.held_until_ms = now_ms.saturating_add(ms(RETENTION));
        entry.value = Record {
            client: Some(client),
            reason: Some(reason),
            listener: position(&mut self.listeners, listener),
            count: count.saturating_add(1),
            first_ms,
        };
    }

    /// The refusals from a network, in no particular order.
    pub fn in_network(
        &self,
        network: Network,
        now: Instant,
    ) -> impl Iterator<Item = RefusalSummary> {
        let now_ms = self.ms(now);
        let held = self.sources.slots();
        let held = held.filter(move |entry| entry.held_until_ms > now_ms);
        held.filter_map(move |entry| {
            let Record { client, reason, listener, count, first_ms } = entry.value;
            let client = client?;
            let source = Network::containing(client, SOURCE.v4, SOURCE.v6);
            if !network.overlaps(source) {
                return None;
            }
            let last_ms = entry.held_until_ms - ms(RETENTION);
            let ago = |ms| Duration::from_millis(now_ms.saturating_sub(ms));
            let listener = self.listeners.get(usize::from(listener));
            Some(RefusalSummary {
                client,
                listener: listener.cloned().unwrap_or_default(),
                reason: reason?,
                count,
                first: ago(first_ms),
                last: ago(last_ms),
            })
        })
    }

    fn ms(&self, now: Instant) -> u64 {
        ms(now.saturating_duration_since(self.began))
    }
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The index of a name in `names`, to which it is added if necessary. The list stays short: there
/// are only as many names as configured listeners.
fn position(names: &mut Vec<String>, name: &str) -> u16 {
    let known = names.iter().position(|known| known == name);
    let position = known.unwrap_or_else(|| {
        names.push(name.to_owned());
        names.len() - 1
    });
    u16::try_from(position).unwrap_or(u16::MAX)
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "an arbitrary origin for virtual time")]
mod tests {
    use crate::relay::refusals::*;

    fn address(bits: u32) -> IpAddr {
        std::net::Ipv4Addr::from_bits(bits).into()
    }

    fn find(refused: &RefusalTable, network: &str, now: Instant) -> Vec<RefusalSummary> {
        refused.in_network(network.parse().unwrap(), now).collect()
    }

    #[test]
    fn a_source_is_one_record_until_ten_minutes_after_its_last_refusal() {
        let start = Instant::now();
        let mut refused = RefusalTable::new(7, 1, start);
        let at = |seconds| start + Duration::from_secs(seconds);
        let client = "2001:db8::1".parse().unwrap();
        refused.record(client, CloseReason::SourceRate, "mqtt", at(0));
        refused.record(client, CloseReason::Banned, "mqtts", at(300));
        let expected = RefusalSummary {
            client,
            listener: "mqtts".into(),
            reason: CloseReason::Banned,
            count: 2,
            first: Duration::from_secs(899),
            last: Duration::from_secs(599),
        };
        for network in ["2001:db8::1", "2001:db8::2", "2001:db8::/32"] {
            let found = find(&refused, network, at(899));
            assert_eq!(found, std::slice::from_ref(&expected), "{network}");
        }
        assert_eq!(find(&refused, "2001:db8:1::1", at(899)), []);
        assert_eq!(find(&refused, "2001:db8::1", at(900)), []);
        refused.record(client, CloseReason::Banned, "mqtt", at(1000));
        assert_eq!(find(&refused, "2001:db8::1", at(1000))[0].count, 1);
    }

    #[test]
    fn a_flood_evicts_no_record_and_takes_bounded_memory() {
        let start = Instant::now();
        let mut refused = RefusalTable::new(7, 1, start);
        let client = address(0x0a00_0001);
        refused.record(client, CloseReason::AddressLimit, "mqtt", start);
        assert!(refused.sources.bytes() < 1024, "the first refusal costs little");
        let mut rng = fastrand::Rng::with_seed(1);
        for step in 0..1_000_000 {
            let now = start + Duration::from_micros(step * 500);
            let other = address(rng.u32(0x0b00_0000..));
            refused.record(other, CloseReason::Banned, "mqtt", now);
        }
        let now = start + Duration::from_secs(599);
        assert_eq!(find(&refused, "10.0.0.1", now).len(), 1);
        assert!(refused.sources.bytes() <= 768 * 1024);
    }
}

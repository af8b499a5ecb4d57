//! The records that travel by gossip, over any chain of members. They are seconds old, so they only
//! serve members that have no better way.
//!
//! Each record names its *readers*: the members to which its maker has no direct path, as long as
//! they count or their gossip arrives, and a little longer. A record is renewed while it has
//! readers, so two members that only a chain connects keep answering each other. In a tier whose
//! paths all work, gossip costs nothing but its digests.
//!
//! Gossip goes on delivering the records of a dead member, and their stamps are from another clock.
//! So a record returns to each reader the stamp of that reader's last record. That proves, by the
//! reader's own clock, after which moment the maker was still alive.
//!
//! Each hop delays the counts by up to two seconds. Members that only gossip connects ignore each
//! other's connections when they choose a broker, and notice each other's death only after 10 to 15
//! s. Until then, those connections count towards `max_connections`.

use super::codec::{self, DecodeError};
use super::counts::KnownLists;
use super::record::{MemberTag, MemberUpdate};
use super::table::MEMBERS_MAX;
use super::timing::{GOSSIP_INTERVAL, GOSSIP_VALID_FOR};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Instant;

/// As text, and with the digest of a large tier, a record must fit into the 64 KiB of a gossip
/// message. That is enough for 2500 brokers.
const RECORD_BYTES_MAX: usize = 32 * 1024;

/// One start of a member. Its fields are its format on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MemberStart {
    pub(super) tag: MemberTag,
    pub(super) generation: u64,
}

impl MemberStart {
    pub(super) fn new(id: &str, generation: u64) -> Self {
        Self { tag: MemberTag::of(id), generation }
    }
}

/// The members for which a record is meant, each with the stamp of its last gossiped record that
/// has arrived, or 0.
pub type Readers = Vec<(MemberStart, u64)>;

/// What a member gossips.
#[derive(Clone, Debug, PartialEq)]
pub struct GossipedRecord {
    /// The member's counts, and the health of its brokers.
    pub update: MemberUpdate,
    /// The members for which the record is meant.
    pub readers: Readers,
}

impl GossipedRecord {
    /// Encodes the record, and leaves out pools until it fits. The first to go is a large filter of
    /// holds, whose name sorts first. `None`: the record is too large even without pools.
    pub fn encode(mut self) -> Option<Vec<u8>> {
        self.update.sections.push(codec::readers_section(&self.readers)?);
        loop {
            let bytes =
                codec::encode(&self.update, true).filter(|bytes| bytes.len() <= RECORD_BYTES_MAX);
            if bytes.is_some() || self.update.pools.is_empty() {
                return bytes;
            }
            self.update.complete = false;
            self.update.pools.drain(..self.update.pools.len().div_ceil(16));
        }
    }

    /// Decodes a record, and stores its lists of endpoints in `lists`.
    pub fn decode(bytes: &[u8], lists: &mut KnownLists) -> Result<Self, DecodeError> {
        let mut update = codec::decode(bytes, lists)?.update;
        let readers = codec::take_readers(&mut update.sections)?;
        Ok(Self { update, readers })
    }
}

/// The readers of this member's record, and when it is renewed.
#[derive(Clone, Debug, Default)]
pub(super) struct GossipSchedule {
    /// Each reader with the stamp of its last gossiped record, and the time until which it is
    /// named.
    readers: BTreeMap<MemberStart, (u64, Instant)>,
    renewed_at: Option<Instant>,
}

impl GossipSchedule {
    pub(super) fn add_reader(&mut self, reader: MemberStart, stamp_us: u64, now: Instant) {
        if self.readers.len() < MEMBERS_MAX {
            let known_us = self.readers.get(&reader).map_or(0, |(known_us, _)| *known_us);
            self.readers.insert(reader, (stamp_us.max(known_us), now + GOSSIP_VALID_FOR));
        }
    }

    /// The readers, if a record is due now.
    pub(super) fn take_due(
        &mut self,
        needs_gossip: impl Fn(MemberStart) -> bool,
        now: Instant,
    ) -> Option<Readers> {
        self.readers.retain(|reader, (_, until)| now < *until && needs_gossip(*reader));
        if self.renewed_at.is_some_and(|at| self.readers.is_empty() || now < at + GOSSIP_INTERVAL) {
            return None;
        }
        self.renewed_at = Some(now);
        Some(self.readers.iter().map(|(reader, (stamp_us, _))| (*reader, *stamp_us)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{endpoint, facts, start};
    use crate::members::own_record::OwnRecord;
    use crate::members::record::PoolRecord;

    fn record(pools: usize) -> GossipedRecord {
        let now = start();
        let mut update =
            OwnRecord::new("a".into(), "1".into(), endpoint(1).addr(), 7, now).complete_record(now);
        let pool = PoolRecord {
            version: 1,
            fingerprint: 1,
            facts: facts(100, 5000, &[]),
            sections: Vec::new(),
        };
        update.pools = (0..pools).map(|number| (number.to_string(), pool.clone())).collect();
        GossipedRecord { update, readers: vec![(MemberStart::new("b", 8), 9)] }
    }

    #[test]
    fn a_record_arrives_unchanged_or_with_as_many_pools_as_fit() {
        let [small, large] = [3, 500].map(|pools| {
            GossipedRecord::decode(&record(pools).encode().unwrap(), &mut KnownLists::default())
                .unwrap()
        });
        assert_eq!(small, record(3));
        assert!(small.update.complete && !large.update.complete);
        assert_eq!(large.readers, small.readers);
        assert!((28..=32).contains(&large.update.pools.len()), "{}", large.update.pools.len());
    }
}

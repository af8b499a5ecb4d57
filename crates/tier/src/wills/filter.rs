//! The keys of a member's holds as a Bloom filter, which it publishes to the other members.
//!
//! A member whose filter has a key is queried; the bits may turn out to be those of other clients.
//! The filter grows with the number of keys, so that this stays rare.

use super::WillKey;
use std::sync::Arc;

/// A third of the bits is set at most, so that fewer than one client id in a hundred is found by
/// mistake.
const SIZE_PER_SET_BIT: usize = 3;

const BYTES_MIN: usize = 64;

/// A larger filter would not share a datagram with a pool's record. This is enough for 190 retained
/// wills.
const SMALL_BYTES_MAX: usize = 512;

/// Twelve datagrams to each member. This is enough for 9000 retained wills; at 20 000, one client
/// id in eight is found.
const BYTES_MAX: usize = 16 * 1024;

/// A key, and what it stands for.
#[derive(Clone, Copy, Debug)]
pub enum FilterKey {
    /// A client id. A CONNECT waits for the query, so it has five bits.
    Id(WillKey),
    /// A will's topic. Only a CONNECT that has found no hold by its id waits for the query, so it
    /// has two.
    Topic(WillKey),
}

impl FilterKey {
    /// The keys for a client id and a topic, as far as they are given.
    pub fn of(id: Option<WillKey>, topic: Option<WillKey>) -> impl Iterator<Item = Self> {
        id.map(Self::Id).into_iter().chain(topic.map(Self::Topic))
    }

    /// The key's bits in a filter of this size. They are a contract between releases.
    fn bits(self, bytes: usize) -> impl Iterator<Item = usize> {
        let (key, count) = match self {
            Self::Id(key) => (key.0.get(), 5),
            Self::Topic(key) => (key.0.get(), 2),
        };
        let bit = move |index: u64| key.wrapping_add(index * (key >> 32 | 1)) % (bytes as u64 * 8);
        (0..count).map(move |index| usize::try_from(bit(index)).unwrap_or(0))
    }
}

/// The keys that a member may have. Clones share the bitmap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyFilter(Option<Arc<[u8]>>);

impl KeyFilter {
    /// Reads a bitmap of any size.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self((!bytes.is_empty()).then(|| bytes.into()))
    }

    /// For the wire. `None`: there is no key.
    pub fn as_bytes(&self) -> Option<&[u8]> {
        self.0.as_deref()
    }

    /// Whether the filter is too large to be sent with every change of a count. See
    /// [`crate::members::own_record::PoolReport::of_holds`].
    pub fn is_large(&self) -> bool {
        self.as_bytes().is_some_and(|bytes| bytes.len() > SMALL_BYTES_MAX)
    }

    /// Whether the member may have this key.
    pub fn may_have(&self, key: FilterKey) -> bool {
        self.as_bytes().is_some_and(|bytes| {
            key.bits(bytes.len()).all(|bit| bytes[bit / 8] >> (bit % 8) & 1 == 1)
        })
    }
}

/// Keeps the filter of a changing set. Takes no memory before the first key.
#[derive(Debug, Default)]
pub struct KeyFilterBuilder {
    /// The sum of `counts`.
    set_bits: usize,
    /// The bitmap at its largest size, and the number of keys for each of its bits.
    bitmap: Vec<u8>,
    counts: Vec<u32>,
    /// The filter that was built last, with `set_bits` at that time.
    built: Option<(KeyFilter, usize)>,
}

impl KeyFilterBuilder {
    /// Adds a key, which may be there already.
    pub fn add(&mut self, key: FilterKey) {
        self.bitmap.resize(BYTES_MAX, 0);
        self.counts.resize(BYTES_MAX * 8, 0);
        for bit in key.bits(BYTES_MAX) {
            self.counts[bit] += 1;
            self.bitmap[bit / 8] |= 1 << (bit % 8);
            self.set_bits += 1;
        }
        self.built = None;
    }

    /// Removes a key that was added. A large filter keeps it until a key is added or half of them
    /// are gone: closes come in steps, but clients return one by one, and each change is sent
    /// to all members.
    pub fn remove(&mut self, key: FilterKey) {
        for bit in key.bits(BYTES_MAX) {
            self.counts[bit] -= 1;
            if self.counts[bit] == 0 {
                self.bitmap[bit / 8] &= !(1 << (bit % 8));
            }
            self.set_bits -= 1;
        }
        self.built.take_if(|(filter, bits)| !filter.is_large() || self.set_bits <= *bits / 2);
    }

    /// The filter of the current set.
    pub fn filter(&mut self) -> KeyFilter {
        if self.set_bits == 0 {
            return KeyFilter::default();
        }
        let fold = || {
            // With a power of two, a key's bit is its bit in the largest bitmap, modulo the size.
            let size = (self.set_bits * SIZE_PER_SET_BIT / 8).next_power_of_two();
            let mut folded = vec![0; size.clamp(BYTES_MIN, BYTES_MAX)];
            for part in self.bitmap.chunks(folded.len()) {
                folded.iter_mut().zip(part).for_each(|(byte, other)| *byte |= other);
            }
            (KeyFilter::from_bytes(&folded), self.set_bits)
        };
        self.built.get_or_insert_with(fold).0.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(number: usize) -> impl Iterator<Item = FilterKey> {
        let name = number.to_string();
        FilterKey::of(WillKey::of_id(&name), Some(WillKey::of_topic(name.as_bytes())))
    }

    #[test]
    fn a_large_filter_changes_with_each_new_key_but_seldom_when_keys_go() {
        let mut builder = KeyFilterBuilder::default();
        (0..3200).flat_map(keys).for_each(|key| builder.add(key));
        let mut filters = vec![builder.filter()];
        for number in 0..3000 {
            keys(number).for_each(|key| builder.remove(key));
            filters.push(builder.filter());
        }
        filters.dedup();
        assert_eq!(filters.len(), 5, "with 3200, 1600, 800, 400 and 200 holds");
        keys(9999).for_each(|key| builder.add(key));
        assert!(keys(9999).all(|key| builder.filter().may_have(key)));
    }

    #[test]
    fn every_key_is_found_and_few_other_ids_at_any_size() {
        for (holds, percent_max) in [(1, 1), (50, 1), (1800, 1), (9000, 1), (20_000, 13)] {
            let mut builder = KeyFilterBuilder::default();
            (0..holds + 9).flat_map(keys).for_each(|key| builder.add(key));
            (holds..holds + 9).flat_map(keys).for_each(|key| builder.remove(key));
            let filter = KeyFilter::from_bytes(builder.filter().as_bytes().unwrap());
            assert!((0..holds).flat_map(keys).all(|key| filter.may_have(key)), "{holds}");
            let ids = (100_000..110_000).flat_map(|number| keys(number).take(1));
            let others = ids.filter(|id| filter.may_have(*id)).count();
            assert!(others <= percent_max * 100, "{others} of 10000 with {holds} holds");
            (0..holds).flat_map(keys).for_each(|key| builder.remove(key));
            assert_eq!(builder.filter().as_bytes(), None);
        }
    }
}

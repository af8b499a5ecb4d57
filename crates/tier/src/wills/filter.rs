//! The keys of a member's holds as a bitmap, which it publishes to the other members.
//!
//! A member whose bit is set is queried; the bit may turn out to be another client's. The bitmap grows with the number of keys, so that
//! this stays rare. Earlier releases read [`crate::members::will_filter`] instead.

use super::WillKey;
use std::sync::Arc;

/// About one key in sixteen finds the bit of another.
const BITS_PER_KEY: usize = 16;

const BYTES_MIN: usize = 64;

/// Every push of the record carries the filter. At this size, 15 000 keys set a fifth of the bits.
const BYTES_MAX: usize = 8 * 1024;

/// The keys that a member may have. Clones share the bitmap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyFilter(Option<Arc<[u8]>>);

fn bit_of(key: WillKey, bytes: usize) -> usize {
    usize::try_from(key.0.get() % (bytes as u64 * 8)).unwrap_or(0)
}

impl KeyFilter {
    /// Reads a bitmap of any size.
    pub fn from_bytes(bytes: &[u8]) -> Self {
        Self((!bytes.is_empty()).then(|| bytes.into()))
    }

    /// For the wire. `None`: there is no key.
    pub fn as_bytes(&self) -> Option<&[u8]> {
        self.0.as_deref()
    }

    /// Whether the member may have this key.
    pub fn may_have(&self, key: WillKey) -> bool {
        self.as_bytes().is_some_and(|bytes| {
            let bit = bit_of(key, bytes.len());
            bytes[bit / 8] >> (bit % 8) & 1 == 1
        })
    }
}

/// Keeps the filter of a changing set. Takes no memory before the first key.
#[derive(Debug, Default)]
pub struct KeyFilterBuilder {
    keys: usize,
    /// The bitmap at its largest size, and the number of keys for each of its bits.
    bitmap: Vec<u8>,
    counts: Vec<u32>,
    built: Option<KeyFilter>,
}

impl KeyFilterBuilder {
    /// Adds a key, which may be there already.
    pub fn add(&mut self, key: WillKey) {
        self.bitmap.resize(BYTES_MAX, 0);
        self.counts.resize(BYTES_MAX * 8, 0);
        let bit = bit_of(key, BYTES_MAX);
        self.counts[bit] += 1;
        self.bitmap[bit / 8] |= 1 << (bit % 8);
        self.keys += 1;
        self.built = None;
    }

    /// Removes a key that was added.
    pub fn remove(&mut self, key: WillKey) {
        let bit = bit_of(key, BYTES_MAX);
        self.counts[bit] -= 1;
        if self.counts[bit] == 0 {
            self.bitmap[bit / 8] &= !(1 << (bit % 8));
        }
        self.keys -= 1;
        self.built = None;
    }

    /// The filter of the current set.
    pub fn filter(&mut self) -> KeyFilter {
        if self.keys == 0 {
            return KeyFilter::default();
        }
        let fold = || {
            // With a power of two, a key's bit is its bit in the largest bitmap, modulo the size.
            let size = (self.keys * BITS_PER_KEY / 8).next_power_of_two();
            let mut folded = vec![0; size.clamp(BYTES_MIN, BYTES_MAX)];
            for part in self.bitmap.chunks(folded.len()) {
                folded.iter_mut().zip(part).for_each(|(byte, other)| *byte |= other);
            }
            KeyFilter::from_bytes(&folded)
        };
        self.built.get_or_insert_with(fold).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> WillKey {
        WillKey::of_id(&number.to_string()).unwrap()
    }

    #[test]
    fn every_key_is_found_and_few_others_at_any_size() {
        for (keys, percent_max) in [(1, 1), (50, 7), (2000, 7), (15_000, 22)] {
            let mut builder = KeyFilterBuilder::default();
            (0..keys + 9).for_each(|number| builder.add(key(number)));
            (keys..keys + 9).for_each(|number| builder.remove(key(number)));
            let filter = KeyFilter::from_bytes(builder.filter().as_bytes().unwrap());
            assert!((0..keys).all(|number| filter.may_have(key(number))), "{keys}");
            let others = (100_000..110_000).filter(|number| filter.may_have(key(*number))).count();
            assert!(others <= percent_max * 100, "{others} of 10000 with {keys} keys");
            (0..keys).for_each(|number| builder.remove(key(number)));
            assert_eq!(builder.filter().as_bytes(), None);
        }
    }
}

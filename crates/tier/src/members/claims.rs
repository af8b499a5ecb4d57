//! What members send each other to fill uneven endpoints together: claims, and answers to them.
//! `balance::claims` has the rules.
//!
//! A claim is part of its member's record. An answer is a record that is sent to the claiming
//! member alone, and names the claim that was received before the record was read.

use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use xxhash_rust::xxh3::xxh3_64;

/// The most claims in a record. A member makes one every few milliseconds, and each lasts 20 ms at
/// most.
pub const CLAIMS_MAX: usize = 32;

/// Clients that wait at a member for their endpoint. Its fields are its format on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// Higher than that of every claim that the member knew. Claims are served in this order, and
    /// by member name if they are equal.
    pub number: u64,
    /// The number of waiting clients. 0: a client that came alone is in the counts already, and
    /// the member only asks for answers.
    pub clients: u32,
    /// Whether the clients get, among equal endpoints, the one where their member has the fewest
    /// connections. Otherwise they get the first. Only the latter leads to the same counts in
    /// whatever order many claims are served.
    pub evens_member: bool,
}

/// The last claim in one pool that the sender has received from the receiver. Its fields are its
/// format on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    pool: u64,
    /// [`Claim::number`].
    pub number: u64,
}

impl Answer {
    /// Answers the claims of a pool up to this number.
    pub fn new(pool: &str, number: u64) -> Self {
        Self { pool: xxh3_64(pool.as_bytes()), number }
    }

    /// Adds `more` to `answers`, and keeps the highest number of each pool.
    pub fn merge(answers: &mut Vec<Self>, more: Vec<Self>) {
        answers.extend(more);
        answers.sort_unstable_by_key(|answer| (answer.pool, Reverse(answer.number)));
        answers.dedup_by_key(|answer| answer.pool);
    }

    /// Whether the answer is about this pool.
    pub fn is_for(&self, pool: &str) -> bool {
        self.pool == xxh3_64(pool.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use crate::members::claims::*;

    #[test]
    fn merged_answers_keep_the_highest_number_of_each_pool() {
        let mut answers = vec![Answer::new("a", 3), Answer::new("b", 9)];
        Answer::merge(&mut answers, vec![Answer::new("b", 4), Answer::new("a", 7)]);
        let number = |pool| answers.iter().find(|one| one.is_for(pool)).map(|one| one.number);
        assert_eq!(["a", "b", "c"].map(number), [Some(7), Some(9), None]);
        assert_eq!(answers.len(), 2);
    }
}

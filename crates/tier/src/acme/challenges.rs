//! The answers to the CA's HTTP-01 challenges (RFC 8555 §8.3). The CA may ask any instance, so every
//! member holds all of them, also those for other names than its own.

use super::{ATTEMPT_TIMEOUT_S, CLOCK_SLACK_S};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The answers of four orders with the most names. They fit into one message between members.
const ANSWERS_MAX: usize = 100;

/// A token of Let's Encrypt has 43 characters, and so has the thumbprint behind it.
const ANSWER_BYTES_MAX: usize = 172;

/// How long an answer is held: until its attempt is overdue.
const HELD_S: u64 = ATTEMPT_TIMEOUT_S + CLOCK_SLACK_S;

/// The published answers, `TOKEN.THUMBPRINT`, each with the time at which it is dropped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenges(BTreeMap<String, u64>);

impl Challenges {
    /// Whether the text has the form of an answer. Nothing else may be served, because a CA or a
    /// member could otherwise publish any page under our name.
    pub fn is_answer(text: &str) -> bool {
        let is_base64url = |part: &str| {
            !part.is_empty()
                && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        text.len() <= ANSWER_BYTES_MAX
            && text.split_once('.').is_some_and(|(a, b)| is_base64url(a) && is_base64url(b))
    }

    /// Adds the answers of an attempt of this member.
    pub fn publish(&mut self, answers: &[String], now: u64) {
        let until = now + HELD_S;
        self.merge(&Self(answers.iter().map(|answer| (answer.clone(), until)).collect()), now);
    }

    /// Adds the answers of another member, and drops old ones. Returns whether any was new.
    pub fn merge(&mut self, other: &Self, now: u64) -> bool {
        let is_current = |until: u64| now < until && until <= now + HELD_S + CLOCK_SLACK_S;
        self.0.retain(|_, until| is_current(*until));
        let before = self.0.clone();
        for (answer, until) in &other.0 {
            if is_current(*until) && Self::is_answer(answer) {
                let held = self.0.entry(answer.clone()).or_default();
                *held = (*held).max(*until);
            }
        }
        while self.0.len() > ANSWERS_MAX {
            let oldest = self.0.iter().min_by_key(|(_, until)| **until);
            let oldest = oldest.map(|(answer, _)| answer.clone()).unwrap_or_default();
            self.0.remove(&oldest);
        }
        self.0 != before
    }

    /// Whether all these answers are held.
    pub fn holds(&self, answers: &[String]) -> bool {
        answers.iter().all(|answer| self.0.contains_key(answer))
    }

    /// The answer for a token. An unknown token gets none, or a stranger's order would pass.
    pub fn answer(&self, token: &str, now: u64) -> Option<&str> {
        let mut current = self.0.iter().filter(|(_, until)| now < **until);
        let found = current.find(|(answer, _)| answer.split('.').next() == Some(token));
        found.map(|(answer, _)| answer.as_str())
    }
}

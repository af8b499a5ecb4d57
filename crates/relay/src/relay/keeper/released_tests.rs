//! A keeper may be many releases old, so every message that it has ever sent or read stays valid.

use super::messages::{FromKeeper, ToKeeper};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::HashSet;
use std::mem::discriminant;

const VERSION_1: &str = include_str!("../../../../../tests/fixtures/released/keeper-1.txt");

/// Further keys are allowed, because the other side ignores them.
fn includes(today: &Value, recorded: &Value) -> bool {
    match (today, recorded) {
        (Value::Object(today), Value::Object(recorded)) => recorded
            .iter()
            .all(|(key, value)| today.get(key).is_some_and(|own| includes(own, value))),
        (Value::Array(today), Value::Array(recorded)) if today.len() == recorded.len() => {
            today.iter().zip(recorded).all(|(own, value)| includes(own, value))
        }
        _ => today == recorded,
    }
}

/// Returns how many kinds of messages there were in this direction.
fn read_and_write<T: Serialize + DeserializeOwned>(direction: &str) -> usize {
    let mut kinds = HashSet::new();
    for text in VERSION_1.lines().filter_map(|line| line.strip_prefix(direction)) {
        let message: T = serde_json::from_str(text).expect(text);
        let today = serde_json::from_str(&serde_json::to_string(&message).unwrap()).unwrap();
        assert!(includes(&today, &serde_json::from_str(text).unwrap()), "{text}\n{today}");
        kinds.insert(discriminant(&message));
    }
    kinds.len()
}

#[test]
fn every_message_of_version_1_is_read_and_written_unchanged() {
    assert_eq!(read_and_write::<FromKeeper>("from "), 18);
    assert_eq!(read_and_write::<ToKeeper>("to "), 8);
}

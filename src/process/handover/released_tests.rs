//! The protocol still works with the last release, because an upgrade is a takeover between two
//! releases. That release wrote `tests/fixtures/released/handover.jsonl`.

use super::messages::{HandoverMessage, PROTOCOL};
use serde_json::{Value, json};
use std::collections::HashSet;

const LINES: &str = include_str!("../../../tests/fixtures/released/handover.jsonl");

/// Part of every failure message.
const RULE: &str = "THE HAND-OVER PROTOCOL 1 IS RELEASED, and this change breaks it: an upgrade would lose its clients, or what stands \
    there. Fields keep their names, places and values; a new one is optional (`#[serde(default)]`) at the end of a struct with names. The \
    other release does not know new lines and new words for old fields.";

/// The path of the first value that `today` lacks or changes. Additional keys are allowed, because
/// the release ignores them.
fn lost(released: &Value, today: &Value, at: &str) -> Option<String> {
    match (released, today) {
        (Value::Object(released), Value::Object(today)) => {
            released.iter().find_map(|(key, value)| {
                let at = format!("{at}.{key}");
                match today.get(key) {
                    Some(today) => lost(value, today, &at),
                    None => Some(at),
                }
            })
        }
        (Value::Array(released), Value::Array(today)) if released.len() == today.len() => {
            let pairs = released.iter().zip(today).enumerate();
            let mut lost = pairs
                .filter_map(|(index, (one, other))| lost(one, other, &format!("{at}[{index}]")));
            lost.next()
        }
        _ => (released != today).then(|| at.to_owned()),
    }
}

#[test]
fn every_message_of_the_last_release_is_read_and_written_unchanged() {
    assert_eq!(PROTOCOL, 1, "{RULE}");
    let mut kinds = HashSet::new();
    // The recording has no failed attempts, so it gets one of each kind that the release knows.
    let failures = json!(["Refused", "DialTimeout", "ClosedBeforeConnack", "ConnackTimeout", "TlsFailed", "Local",
        { "ConnackUnavailable": 136 }, { "NotMqtt": 72 }, { "UpgradeRefused": 404 }]);
    let failures = failures.as_array().unwrap().iter();
    let tried: Value =
        failures.map(|one| json!({ "endpoint": "10.0.0.9:1883", "failure": one })).collect();
    for line in LINES.lines() {
        let mut released: Value = serde_json::from_str(line).unwrap();
        if let Some(first) = released.pointer_mut("/Connections/0/details/tried") {
            first.clone_from(&tried);
        }
        let message: HandoverMessage = serde_json::from_str(&released.to_string())
            .unwrap_or_else(|error| panic!("{error}: {line}\n{RULE}"));
        if let HandoverMessage::Yours(state) = &message {
            assert!(!state.is_too_old());
        }
        // 0.9.0 sends `boundary`, but neither requires nor uses it. The next release can delete this.
        for state in
            released.get_mut("Connections").and_then(Value::as_array_mut).into_iter().flatten()
        {
            for side in ["client", "broker"] {
                if let Some(framing) = state["position"][side].as_object_mut() {
                    framing.remove("boundary");
                }
            }
        }
        // A value that is read wrongly is also written wrongly, so this compares every value.
        let today = serde_json::to_value(&message).unwrap();
        assert_eq!(lost(&released, &today, ""), None, "{line}\n{RULE}");
        kinds.insert(std::mem::discriminant(&message));
    }
    assert_eq!(kinds.len(), 9, "the fixture has a line for each `HandoverMessage`");
}

/// A field has to be optional for one release before the next can stop sending it.
#[test]
fn messages_are_read_without_the_fields_that_only_the_last_release_needs() {
    let mut removed = 0;
    for line in LINES.lines() {
        let mut message: Value = serde_json::from_str(line).unwrap();
        for (at, key) in [
            ("/Yours", "links_wills"),
            ("/Connections/0", "is_between_packets"),
            ("/Connections/0", "framed"),
            ("/Connections/0/details", "is_will_unknown"),
        ] {
            let fields = message.pointer_mut(at).and_then(Value::as_object_mut);
            removed += usize::from(fields.and_then(|fields| fields.remove(key)).is_some());
        }
        serde_json::from_str::<HandoverMessage>(&message.to_string()).unwrap();
    }
    assert_eq!(removed, 4);
}

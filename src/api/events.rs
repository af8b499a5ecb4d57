//! `GET /api/v1/events`: query, response, and the joined response of all members.

use super::members::{MemberResponse, QueryScope};
use super::url::parse_query;
use crate::log::journal::Event;
use serde_json::{Value, json};

/// The events that are requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventQuery {
    /// Those with a greater number.
    pub after: u64,
    /// Those since this time, in Unix milliseconds.
    pub since: u64,
    /// The last ones, at most this many.
    pub limit: usize,
}

/// `None`: the query is invalid.
pub(crate) fn parse_events(query: &str) -> Option<(QueryScope, EventQuery)> {
    let mut scope = QueryScope::default();
    let (mut after, mut since, mut limit) = (0, 0, 100);
    parse_query(query, |key, value| {
        match (key, value) {
            ("tier", None) => scope.tier = true,
            ("after", Some(number)) => after = number.parse().ok()?,
            ("since", Some(unix_ms)) => since = unix_ms.parse().ok()?,
            ("limit", Some(number)) => limit = number.parse().ok().filter(|limit| *limit > 0)?,
            _ => return None,
        }
        Some(())
    })
    .ok()?;
    // Event numbers are valid on one instance only.
    if scope.tier && after > 0 {
        return None;
    }
    let query = EventQuery { after, since, limit };
    Some((scope, query))
}

pub(crate) fn events(instance: &str, events: Vec<Event>) -> Value {
    let named = |event| {
        let mut event = serde_json::to_value(event).unwrap_or_default();
        event["instance"] = instance.into();
        event
    };
    json!({ "events": events.into_iter().map(named).collect::<Vec<_>>(), "is_cut": false })
}

/// The same as text, without the oldest events if it is too long.
pub(crate) fn fitted_events(instance: &str, mut kept: Vec<Event>, bytes_max: usize) -> String {
    let all = kept.len();
    loop {
        let mut response = events(instance, kept.clone());
        response["is_cut"] = (kept.len() < all).into();
        let text = response.to_string();
        if text.len() <= bytes_max || kept.is_empty() {
            return text;
        }
        kept.drain(..kept.len().div_ceil(4));
    }
}

/// Merges events by time, according to each instance's own clock.
pub(crate) fn merge_events(mut own: Value, others: &[MemberResponse], limit: usize) -> Value {
    let mut members = Vec::new();
    for other in others {
        let (events, status) = other.list("events");
        members.push(status);
        if let Some(all) = own["events"].as_array_mut() {
            all.extend_from_slice(events);
        }
    }
    if let Some(all) = own["events"].as_array_mut() {
        all.sort_by_key(|event| event["at_ms"].as_u64());
        all.drain(..all.len().saturating_sub(limit));
    }
    own["members"] = members.into();
    own
}

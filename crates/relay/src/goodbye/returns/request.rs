//! The requests about held wills that a member sends to the others, and their text.
//!
//! Times are sent as ages, because the members' clocks differ.

use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};
use tidegate_runtime::clock::now;
use tidegate_tier::wills::{ClientKeys, Comeback, ComebackStage, Tenant, WillKey};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum WillRequest {
    /// Connections that may end holds. The reply is what was recognised, once those holds have
    /// ended.
    Comebacks(Vec<AgedComeback>),
    /// Client ids and topics, each with an age in milliseconds. The reply is a list of
    /// [`FoundClient`] for the younger connections.
    Connected(Vec<(WillKey, u64)>),
}

impl WillRequest {
    /// Decodes a request. `None`: the text is about something else, or invalid.
    pub(super) fn decode(text: &str) -> Option<Self> {
        match text.split_once(' ')? {
            ("comebacks", list) => serde_json::from_str(list).ok().map(Self::Comebacks),
            ("connected", list) => serde_json::from_str(list).ok().map(Self::Connected),
            _ => None,
        }
    }

    pub(super) fn encode(&self) -> String {
        match self {
            Self::Comebacks(comebacks) => format!("comebacks {}", json(comebacks)),
            Self::Connected(clients) => format!("connected {}", json(clients)),
        }
    }
}

/// An entry of the reply to [`WillRequest::Connected`]: the id or topic of a connection, its
/// tenant, and its age in milliseconds. It has no field names, because there may be hundreds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::goodbye) struct FoundClient(
    pub(in crate::goodbye) WillKey,
    pub(in crate::goodbye) Option<Tenant>,
    pub(in crate::goodbye) u64,
);

impl FoundClient {
    pub(in crate::goodbye) const fn key(self) -> WillKey {
        self.0
    }

    /// Whether both entries have the same key and tenant, whatever their ages.
    pub(super) fn is_same_client(self, other: Self) -> bool {
        self.0 == other.0 && self.1 == other.1
    }

    /// This entry as it would be `ms` milliseconds later.
    pub(super) const fn older_by(self, ms: u64) -> Self {
        Self(self.0, self.1, self.2.saturating_add(ms))
    }

    /// `is_topic`: whether a key was asked for as a topic.
    pub(in crate::goodbye) fn comeback(self, is_topic: impl Fn(WillKey) -> bool) -> AgedComeback {
        let Self(key, tenant, age_ms) = self;
        let (id, topic) = if is_topic(key) { (None, Some(key)) } else { (Some(key), None) };
        let keys = ClientKeys { id, login: None, topic, tenant, broker: None };
        AgedComeback(Comeback { keys, stage: ComebackStage::Accepted }, age_ms)
    }
}

/// A comeback on its way to another process, with the milliseconds since its connection began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::goodbye) struct AgedComeback(pub(in crate::goodbye) Comeback, pub(super) u64);

impl AgedComeback {
    pub(super) fn new(comeback: Comeback, at: Instant) -> Self {
        Self(comeback, age_ms(at))
    }

    /// When the comeback's connection began, on this process's clock.
    pub(in crate::goodbye) fn at(self) -> Instant {
        now().checked_sub(Duration::from_millis(self.1)).unwrap_or_else(now)
    }
}

pub(super) fn age_ms(at: Instant) -> u64 {
    u64::try_from(now().saturating_duration_since(at).as_millis()).unwrap_or(u64::MAX)
}

pub(super) fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("numbers and lists of them are valid JSON")
}

#[cfg(test)]
mod tests {
    use super::*;
    use tidegate_tier::wills::TenantNames;

    fn key(number: u64) -> WillKey {
        WillKey(number.try_into().unwrap())
    }

    #[test]
    fn the_texts_are_a_contract_between_releases() {
        for (text, request) in [
            ("connected [[7,1500]]", WillRequest::Connected(vec![(key(7), 1500)])),
            ("comebacks []", WillRequest::Comebacks(Vec::new())),
        ] {
            assert_eq!(request.encode(), text);
            assert_eq!(WillRequest::decode(text), Some(request));
        }
    }

    #[test]
    fn unserved_and_denied_clients_are_sent_by_their_stage_and_read_in_both_forms() {
        for (comeback, stage, field) in [
            (Comeback::unserved(key(3)), "Unserved", "unserved"),
            (Comeback::denied(key(3)), "Denied", "denied"),
        ] {
            let request = WillRequest::Comebacks(vec![AgedComeback(comeback, 20)]);
            let today = format!(
                r#"comebacks [[{{"keys":{{"id":3,"login":null,"topic":null}},"stage":"{stage}"}},20]]"#
            );
            let released = format!(
                r#"comebacks [[{{"keys":{{"id":null,"login":null,"topic":null}},"stage":"Refused","{field}":3}},20]]"#
            );
            assert_eq!(request.encode(), today);
            for text in [today, released] {
                assert_eq!(WillRequest::decode(&text).as_ref(), Some(&request), "{text}");
            }
        }
    }

    #[test]
    fn a_comeback_arrives_unchanged() {
        let keys = ClientKeys { id: Some(key(3)), ..ClientKeys::default() };
        let comeback = AgedComeback(Comeback { keys, stage: ComebackStage::Connecting }, 20);
        let request = WillRequest::Comebacks(vec![comeback]);
        assert_eq!(WillRequest::decode(&request.encode()), Some(request));
    }

    #[test]
    fn the_longest_reply_about_connections_fits_and_arrives_unchanged() {
        let tenant = serde_json::from_str(&json(&[u64::MAX; 2])).unwrap();
        let anonymous = Tenant::of(TenantNames::default());
        for tenant in [tenant, anonymous] {
            let found = FoundClient(key(u64::MAX), Some(tenant), 1 << 39);
            let reply = vec![found; crate::goodbye::returns::lookup::FOUND_MAX];
            assert!(json(&reply).len() <= tidegate_gossip::REPLY_BYTES_MAX);
            assert_eq!(serde_json::from_str::<Vec<FoundClient>>(&json(&reply)).unwrap(), reply);
        }
    }

    #[test]
    fn other_texts_are_left_to_the_admin_api() {
        for text in ["/api/v1/status", "connected {", "wills", "news 1", ""] {
            assert_eq!(WillRequest::decode(text), None, "{text}");
        }
    }
}
